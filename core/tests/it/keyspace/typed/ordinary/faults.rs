//! Starts and ends the faults of ordinary operation.

use super::*;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    WrongClock(usize),
    /// The second after a wrong clock was corrected, which is another jump.
    CorrectedClock,
    Stopped(usize),
    Paused(usize),
    /// No messages pass between these two bit sets of nodes.
    Cut(u64, u64),
}

pub(super) struct ActiveFault {
    fault: Fault,
    start_ms: u64,
    end_ms: u64,
}

impl World {
    fn note_start(&mut self, at: usize, stopped_ms: u64) {
        self.record(format_args!("n{at} starts"));
        self.states[at] = State::Running;
        self.is_ready[at] = false;
        self.overflows[at] = 0;
        if self.jump.is_some_and(|(node, ahead_us)| node == at && ahead_us < 0) {
            self.uncounted.push(stopped_ms..self.now_ms());
        }
    }

    /// A node that is killed at the end of a pause has written nothing to its disk since the pause began.
    fn last_ran_ms(&self, at: usize, killed_ms: u64) -> u64 {
        let pauses = self.pauses.iter().rev().filter(|(node, _)| *node == at);
        pauses.fold(killed_ms, |ms, (_, pause)| if pause.end == ms { pause.start } else { ms })
    }

    fn kill(&mut self, at: usize) {
        self.sim.crash(at);
        self.states[at] = State::Down;

        // What a node has just received may not be on its disk.
        let now_ms = self.now_ms();
        for session in &mut self.sessions {
            session.seen_ms[at].take_if(|ms| *ms + 500 > now_ms);
        }
    }

    /// Blocks exactly the links that the active faults name.
    fn cut_links(&mut self) {
        self.sim.heal();
        let nodes = self.sim.len();
        let contains = |side: u64, at: usize| side >> at & 1 == 1;

        for active in &self.faults {
            let Fault::Cut(one, other) = active.fault else { continue };
            for (from, to) in (0..nodes * nodes).map(|pair| (pair / nodes, pair % nodes)) {
                if contains(one, from) && contains(other, to) || contains(other, from) && contains(one, to) {
                    self.sim.cuts_mut().add(from, to);
                }
            }
        }
    }

    /// Starts a node from an old copy of its disk, if the other nodes have all that it stores.
    fn restore_backup(&mut self, at: usize) {
        let digest = self.sim.member(at).digest();
        let all_agree =
            self.sim.members().all(|member| member.digest() == digest && member.deletion_stats().holes == 0);
        if !self.faults.is_empty() || !all_agree {
            return;
        }

        // The others write what they have received within 250 ms.
        self.sim.run_for_ms(300);
        self.sim.restore(at, self.backups[at].disk.clone());
        self.note_start(at, self.backups[at].taken_at_ms);
        for session in &mut self.sessions {
            session.seen_ms[at] = None;
        }
    }

    /// Returns how far the clock is ahead.
    pub(super) fn skew_clock(&mut self, at: usize) -> i64 {
        let ahead_us = self.rng.pick(&[DAY_US, 3_000_000, -DAY_US]);
        self.sim.set_clock(at, Some(ahead_us));
        self.record(format_args!("the clock of n{at} is {ahead_us} µs ahead"));
        ahead_us
    }

    pub(super) fn start_fault(&mut self) {
        let nodes = self.sim.len();
        let Some(at) = self.pick(nodes) else { return };
        let other = (at + 1 + self.rng.below(nodes as u64 - 1) as usize) % nodes;

        // Overlapping faults have a wrong clock of their own, which `run` sets.
        let kinds = if self.scenario == Scenario::SingleFaults { 13 } else { 12 };
        let fault = match self.rng.below(kinds) {
            0..3 => Fault::Stopped(at),
            3 | 4 => Fault::Paused(at),
            5 | 6 => Fault::Cut(1 << at, 1 << other),
            7..10 => {
                let side = ((self.rng.next() % (1 << nodes)) | (1 << at)) & !(1 << other);
                Fault::Cut(side, (1 << nodes) - 1 - side)
            }
            10 => {
                self.backups[at] = Backup { disk: self.sim.backup(at), taken_at_ms: self.now_ms() };
                return;
            }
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
        self.track(fault, lasts_ms);
        self.cut_links();
    }

    fn track(&mut self, fault: Fault, lasts_ms: u64) {
        let start_ms = self.now_ms();
        self.faults.push(ActiveFault { fault, start_ms, end_ms: start_ms + lasts_ms });
    }

    /// Ends the faults that are due by `until_ms`.
    pub(super) fn end_faults(&mut self, until_ms: u64) {
        while let Some(place) = self.faults.iter().position(|active| active.end_ms <= until_ms) {
            let ActiveFault { fault, start_ms, .. } = self.faults.remove(place);
            self.cut_links();

            match fault {
                Fault::WrongClock(at) => {
                    self.sim.set_clock(at, Some(0));
                    self.track(Fault::CorrectedClock, 1_000);
                }
                Fault::Stopped(at) => {
                    self.sim.restart(at);
                    if self.rng.chance(300) {
                        // Killed in the middle of its catch-up.
                        let ms = self.rng.below(600);
                        self.sim.run_for_ms(ms);
                        self.sim.restart(at);
                    }
                    self.note_start(at, self.last_ran_ms(at, start_ms));
                }
                Fault::Paused(at) => {
                    if self.jump.is_some_and(|(_, ahead_us)| ahead_us.abs() < DAY_US) {
                        self.uncounted.push(start_ms..self.now_ms());
                    }
                    self.pauses.push((at, start_ms..self.now_ms()));
                    self.sim.resume(at);
                    self.states[at] = State::Running;
                }
                Fault::Cut(..) | Fault::CorrectedClock => {}
            }
        }
    }
}
