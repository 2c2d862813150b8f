//! Chooses the faults of a run.
//!
//! Independent faults seldom reach the states that matter, so most episodes aim at one of them, and then add random
//! faults. A run stays within the guarantee: only one of at least three voters loses its storage at a time.

use rumormill_sim::{Condition, Micros};

use super::network::Cut;
use super::outside::Milestone;
use super::process::Process;
use super::setup::{MS, SEATS, SECOND, Seat};
use super::world::World;

const EPISODES_PER_RUN: usize = 3;
/// Covers the detection of a failure, and the wait of a candidate.
const FAILOVER_US: Micros = 12 * SECOND;

pub(super) struct Nemesis<'w> {
    world: &'w mut World,
    /// The cluster has settled since a machine last lost its storage or left.
    may_lose: bool,
}

impl<'w> Nemesis<'w> {
    /// Runs the clients and the faults of a whole run.
    pub(super) fn run(world: &'w mut World) {
        world.client_interval_us = Some(world.outside.dice.pick(&[100 * MS, 300 * MS]));
        world.settle();

        let mut nemesis = Self { world, may_lose: true };
        for _ in 0..EPISODES_PER_RUN {
            nemesis.wait(SECOND);
            let episode = nemesis.world.outside.dice.pick(&[
                Self::mix_faults,
                Self::mix_faults,
                Self::restart_all,
                Self::abandon_take_over,
                Self::abandon_take_over,
                Self::disturb_fetch,
                Self::promote_laggard,
                Self::disturb_newcomer,
                Self::pause_primary,
                Self::shrink,
            ]);
            // Only two voters can be dissolved.
            let splits_pair = nemesis.world.installed().len() == 2 && nemesis.one_in(2);
            if splits_pair {
                nemesis.shrink();
            } else {
                episode(&mut nemesis);
            }
            nemesis.recover();
        }
    }

    fn one_in(&mut self, cases: u64) -> bool {
        self.world.outside.dice.one_in(cases)
    }

    /// Runs for a random time below `limit_us`.
    fn wait(&mut self, limit_us: Micros) {
        let duration_us = self.world.outside.dice.below(limit_us);
        self.world.run(duration_us);
    }

    fn any(&mut self) -> Seat {
        let installed = self.world.installed();
        self.world.outside.dice.pick(&installed)
    }

    fn others(&self, except: &[Seat]) -> Vec<Seat> {
        self.world.installed().into_iter().filter(|seat| !except.contains(seat)).collect()
    }

    /// Another node than `seat`, unless there is none.
    fn other_than(&mut self, seat: Seat) -> Seat {
        let others = self.others(&[seat]);
        if others.is_empty() { seat } else { self.world.outside.dice.pick(&others) }
    }

    /// A primary, or else any node.
    fn primary(&mut self) -> Seat {
        self.world.primaries().last().copied().unwrap_or_else(|| self.any())
    }

    /// Whether a machine may lose its storage now. It uses that permission up.
    fn take_loss(&mut self) -> bool {
        let has_three_voters = self.world.installed().len() >= 3;
        has_three_voters && std::mem::take(&mut self.may_lose)
    }

    fn may_crash(&mut self) -> bool {
        self.world.outside.setup.has_disks || self.take_loss()
    }

    /// Crashes a node, or isolates it if the cluster could not bear the loss.
    fn crash(&mut self, seat: Seat) {
        if self.may_crash() { self.world.crash(seat) } else { self.world.isolate(&[seat], Cut::Everything) }
    }

    fn crash_within(&mut self, seat: Seat, steps: u64) {
        if self.may_crash() {
            let steps = 1 + self.world.outside.dice.below(steps);
            self.world.crash_after(seat, steps);
        }
    }

    /// Heals the cluster. The next episode sometimes starts before it has settled.
    fn recover(&mut self) {
        self.world.heal();
        if self.one_in(3) {
            return self.wait(3 * SECOND);
        }
        for _ in 0..40 {
            self.world.run(250 * MS);
            if self.world.is_settled() {
                self.may_lose = true;
                return;
            }
        }
    }

    fn inject_fault(&mut self) {
        let seat = if self.one_in(2) { self.primary() } else { self.any() };
        let other = self.other_than(seat);
        match self.world.outside.dice.below(13) {
            0 => self.crash(seat),
            1 | 2 => self.crash_within(seat, 40),
            3 if self.take_loss() => self.world.wipe(seat),
            4 => self.world.pause(seat),
            5 => self.world.isolate(&[seat], Cut::Everything),
            6 => self.world.isolate(&[seat, other], Cut::Everything),
            7 => self.world.cut(&[seat], &[other], Cut::Everything),
            8 => self.world.isolate(&[seat], Cut::Gossip),
            9 => self.world.set_disk(seat, Condition::Full),
            10 => self.world.set_disk(seat, Condition::Stands),
            11 if self.world.outside.setup.has_disks && self.one_in(2) => self.world.resign(seat),
            11 => self.world.act(seat, Process::request_failover),
            _ => self.world.start(seat),
        }
    }

    fn maybe_inject_fault(&mut self) {
        if self.one_in(3) {
            self.inject_fault();
        }
    }

    fn mix_faults(&mut self) {
        for _ in 0..3 {
            self.inject_fault();
            self.wait(6 * SECOND);
        }
    }

    /// Kills and restarts all nodes, one after another, while the primary has unanswered commands.
    fn restart_all(&mut self) {
        if !self.world.outside.setup.has_disks {
            return self.mix_faults();
        }

        let primary = self.primary();
        if self.one_in(2) {
            self.world.isolate(&[primary], Cut::Gossip);
            self.wait(SECOND);
        }
        for _ in 0..4 {
            self.world.act(primary, Process::run_command);
        }

        let mut seats = self.world.installed();
        let first = self.world.outside.dice.below(seats.len() as u64) as usize;
        seats.rotate_left(first);
        let (gap_us, overlaps) = (self.world.outside.dice.pick(&[5 * MS, 200 * MS, SECOND]), self.one_in(2));
        for &seat in &seats {
            self.world.crash(seat);
            self.wait(gap_us);
            if !overlaps {
                self.world.start(seat);
            }
        }
        self.world.isolate(&[primary], Cut::Nothing);
        for seat in seats.into_iter().rev() {
            self.world.start(seat);
            self.wait(3 * gap_us);
        }
    }

    /// Cuts the primary off while it runs commands, and returns it with the node that takes over.
    fn depose_primary(&mut self) -> Option<(Seat, Seat)> {
        let primary = self.primary();
        self.world.isolate(&[primary], Cut::Everything);
        self.world.act(primary, Process::run_command);
        Some((primary, self.world.await_milestone(FAILOVER_US, Milestone::TakeOver)?))
    }

    /// Lets a former primary discard its replica for a line that only its leader has, and then takes that leader away.
    fn abandon_take_over(&mut self) {
        let Some((former, successor)) = self.depose_primary() else { return };
        self.world.isolate(&[successor], Cut::Everything);
        self.world.cut(&[successor], &[former], Cut::Nothing);
        self.world.await_milestone(4 * SECOND, Milestone::Discard);

        self.world.isolate(&[former], Cut::Nothing);
        match self.world.outside.dice.below(3) {
            0 if self.take_loss() => self.world.wipe(successor),
            1 => self.crash(successor),
            _ => {}
        }
        self.world.isolate(&[successor], Cut::Everything);
        self.maybe_inject_fault();
        self.world.await_milestone(FAILOVER_US, Milestone::Restore);
        self.maybe_inject_fault();
        self.wait(4 * SECOND);
    }

    /// Lets a former primary return to a confirmed line, and disturbs what follows.
    fn disturb_fetch(&mut self) {
        let Some((former, successor)) = self.depose_primary() else { return };
        self.wait(2 * SECOND);

        if self.one_in(2) {
            // The former primary may become a claimant before any gossip has told it of the later line.
            self.world.isolate(&[former], Cut::Gossip);
            self.world.isolate(&[successor], Cut::Everything);
            self.world.await_milestone(FAILOVER_US, Milestone::TakeOver);
        } else {
            self.world.isolate(&[former], Cut::Nothing);
            self.world.await_milestone(4 * SECOND, Milestone::Discard);
            self.crash_within(former, 60);
        }
        self.maybe_inject_fault();
        self.wait(4 * SECOND);
    }

    /// Keeps the data from the preferred successor, and then takes the primary away.
    fn promote_laggard(&mut self) {
        let primary = self.primary();
        let Some(&laggard) = self.others(&[primary]).first() else { return };
        self.world.isolate(&[laggard], Cut::Gossip);
        self.world.run(SECOND);
        self.wait(2 * SECOND);

        // The transfer may stop halfway.
        if self.one_in(2) {
            self.world.isolate(&[laggard], Cut::Nothing);
            self.wait(4 * self.world.outside.setup.delay_us + 50 * MS);
            self.world.isolate(&[laggard], Cut::Gossip);
        }

        self.world.isolate(&[primary], Cut::Everything);
        if let Some(&holder) = self.others(&[primary, laggard]).first()
            && self.one_in(2)
            && self.take_loss()
        {
            self.world.wipe(holder);
            self.world.cut(&[laggard], &[holder], Cut::Nothing);
            self.wait(SECOND);
            self.world.start(holder);
        }
        self.world.await_milestone(FAILOVER_US, Milestone::TakeOver);
        self.wait(SECOND);
    }

    /// Adds a node, which may write before it joins, or crash around its first line, beside a primary that is cut off.
    fn disturb_newcomer(&mut self) {
        let Some(newcomer) = (0..SEATS).find(|seat| !self.world.installed().contains(seat)) else {
            return self.shrink();
        };
        self.may_lose = false;
        let primary = self.primary();
        if self.one_in(2) {
            self.world.isolate(&[primary, newcomer], Cut::Everything);
            self.world.act(primary, Process::run_command);
        }

        self.world.start(newcomer);
        if newcomer >= self.world.outside.setup.first_library && !self.one_in(3) {
            self.world.act(newcomer, Process::run_write);
        }
        self.world.await_milestone(3 * SECOND, Milestone::FirstLine);
        if self.world.outside.setup.has_disks {
            self.crash_within(newcomer, 20);
        }
        self.wait(FAILOVER_US);
    }

    fn pause_primary(&mut self) {
        let primary = self.primary();
        self.world.act(primary, Process::run_command);
        self.wait(2 * self.world.outside.setup.delay_us);
        self.world.pause(primary);
        self.wait(FAILOVER_US);
        self.world.start(primary);
        self.maybe_inject_fault();
        self.wait(2 * SECOND);
    }

    /// Lets the last node leave, or removes it.
    fn shrink(&mut self) {
        let installed = self.world.installed();
        let &[.., _, last] = &installed[..] else { return self.disturb_newcomer() };
        if !self.world.is_settled() || !self.may_lose {
            return self.mix_faults();
        }

        let other = self.other_than(last);
        if self.one_in(4) && self.take_loss() {
            self.world.remove(last, other);
            // The operator waits for the answer.
            self.world.run(SECOND);
        } else {
            self.may_lose = false;
            if self.one_in(2) && self.world.outside.setup.has_disks {
                self.world.crash(other);
                self.wait(2 * SECOND);
            }
            self.world.request_leave(last);
            self.wait(SECOND);
        }
        self.maybe_inject_fault();
        self.wait(5 * SECOND);
    }
}
