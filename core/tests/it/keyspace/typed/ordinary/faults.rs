//! Starts and ends the faults of ordinary operation.

use super::*;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    WrongClock(usize),
    /// The second after a wrong clock was corrected, which is another jump.
    CorrectedClock,
    Stopped(usize),
    Paused(usize),
    /// The nodes of this bit set are cut off from those of the second.
    Cut(u64, u64),
}

impl World {
    fn note_start(&mut self, at: usize, stopped_ms: u64) {
        self.record(format_args!("n{at} starts"));
        (self.states[at], self.is_ready[at], self.overflows[at]) = (State::Running, false, 0);
        if self.jump.is_some_and(|(node, ahead_us)| node == at && ahead_us < 0) {
            self.uncounted.push(stopped_ms..self.now_ms());
        }
    }

    fn kill(&mut self, at: usize) {
        self.sim.crash(at);
        self.states[at] = State::Down;
        // What a node has just received may not be on its disk.
        let now_ms = self.now_ms();
        self.sessions.iter_mut().for_each(|session| _ = session.seen_ms[at].take_if(|ms| *ms + 500 > now_ms));
    }

    fn cut_links(&mut self) {
        self.sim.heal();
        let nodes = self.sim.len();
        for (fault, ..) in &self.faults {
            let Fault::Cut(one, other) = fault else { continue };
            for (from, to) in (0..nodes * nodes).map(|pair| (pair / nodes, pair % nodes)) {
                if (one >> from & other >> to | other >> from & one >> to) & 1 == 1 {
                    self.sim.cuts_mut().add(from, to);
                }
            }
        }
    }

    /// Starts a node from an old copy of its disk, if the other nodes have all that it stores.
    fn restore_backup(&mut self, at: usize) {
        let digest = self.sim.member(at).digest();
        let mut members = self.sim.nodes().map(|watched| watched.node.member().unwrap());
        if !self.faults.is_empty() || !members.all(|it| it.digest() == digest && it.deletion_stats().holes == 0) {
            return;
        }
        drop(members);
        // The others write what they have received within 250 ms.
        self.sim.run_for_ms(300);
        self.sim.restore(at, self.backups[at].0.clone());
        self.note_start(at, self.backups[at].1);
        self.sessions.iter_mut().for_each(|session| session.seen_ms[at] = None);
    }

    /// Returns how far the clock is ahead.
    pub(super) fn skew_clock(&mut self, at: usize) -> i64 {
        let ahead_us = [DAY_US, 3_000_000, -DAY_US][self.rng.below(3) as usize];
        self.sim.set_clock(at, Some(ahead_us));
        self.record(format_args!("the clock of n{at} is {ahead_us} µs ahead"));
        ahead_us
    }

    pub(super) fn start_fault(&mut self) {
        let (nodes, Some(at)) = (self.sim.len(), self.pick(self.sim.len())) else { return };
        let other = (at + 1 + self.rng.below(nodes as u64 - 1) as usize) % nodes;
        let fault = match self.rng.below(12 + u64::from(self.scenario == Scenario::SingleFaults)) {
            0..3 => Fault::Stopped(at),
            3 | 4 => Fault::Paused(at),
            5 | 6 => Fault::Cut(1 << at, 1 << other),
            7..10 => {
                let side = ((self.rng.next() % (1 << nodes)) | (1 << at)) & !(1 << other);
                Fault::Cut(side, (1 << nodes) - 1 - side)
            }
            10 => return self.backups[at] = (self.sim.backup(at), self.now_ms()),
            12 => Fault::WrongClock(at),
            _ => return self.restore_backup(at),
        };
        match fault {
            Fault::WrongClock(at) => _ = self.skew_clock(at),
            Fault::Stopped(at) => self.kill(at),
            Fault::Paused(at) => {
                self.sim.pause(at);
                self.states[at] = State::Suspended;
            }
            Fault::Cut(..) | Fault::CorrectedClock => {}
        }
        let lasts_ms = if self.rng.chance(750) { TTL_MS + self.rng.below(7_000) } else { self.rng.below(TTL_MS) };
        self.record(format_args!("{fault:?} for {lasts_ms} ms"));
        self.faults.push((fault, self.now_ms(), self.now_ms() + lasts_ms));
        self.cut_links();
    }

    pub(super) fn end_faults(&mut self, until_ms: u64) {
        while let Some(place) = self.faults.iter().position(|(.., end_ms)| *end_ms <= until_ms) {
            let (fault, start_ms, _) = self.faults.remove(place);
            self.cut_links();
            match fault {
                Fault::WrongClock(at) => {
                    self.sim.set_clock(at, Some(0));
                    self.faults.push((Fault::CorrectedClock, self.now_ms(), self.now_ms() + 1_000));
                }
                Fault::Stopped(at) => {
                    self.sim.restart(at);
                    if self.rng.chance(300) {
                        // Killed in the middle of its catch-up.
                        let ms = self.rng.below(600);
                        self.sim.run_for_ms(ms);
                        self.sim.restart(at);
                    }
                    self.note_start(at, start_ms);
                }
                Fault::Paused(at) => {
                    if self.jump.is_some_and(|(_, ahead_us)| ahead_us.abs() < DAY_US) {
                        self.uncounted.push(start_ms..self.now_ms());
                    }
                    self.sim.resume(at);
                    self.states[at] = State::Running;
                }
                Fault::Cut(..) | Fault::CorrectedClock => {}
            }
        }
    }
}
