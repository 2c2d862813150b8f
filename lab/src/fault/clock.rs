//! The timer for one kind of fault. It alternately starts and stops the fault, at random intervals.

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;

use super::active::ActiveFaults;
use crate::settings::{ClockChange, DiskState, FaultPlan, Micros, PartitionKind, Planned};

/// The largest clock jump that peers still accept.
const JUMP_US: i64 = 50_000_000;
/// The largest jump of any clock: 40 years.
pub(super) const FAR_JUMP_US: i64 = 40 * 365 * 86_400_000_000;

/// The kinds of faults that start and stop. Loss and duplication are active from the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intermittent {
    Partition,
    Kill,
    Pause,
    KillDisk,
    DiskSlow,
    DiskStall,
    DiskFull,
    DiskFail,
    Clock,
    ClockYears,
}

/// A state machine that schedules the starts and stops of one kind of fault.
#[derive(Debug)]
pub(super) struct Clock {
    kind: Intermittent,
    /// A separate generator, so that adding another kind to the plan does not affect this one.
    rng: XorShiftRng,
    interval_us: Micros,
    due_us: Micros,
    /// The number of nodes that it kills or pauses at the same time.
    at_once: usize,
    /// The events that end the active fault.
    stop: Vec<Planned>,
    /// The remaining events that are due at `rest_us`, in reverse order.
    rest: Vec<Planned>,
    rest_us: Micros,
}

impl Clock {
    pub(super) fn new(kind: Intermittent, plan: &FaultPlan, seed: u64, start_us: Micros) -> Self {
        let mut clock = Self {
            kind,
            rng: XorShiftRng::seed_from_u64(seed ^ ((1 + kind as u64) << 56)),
            interval_us: plan.interval_us,
            due_us: start_us,
            at_once: plan.at_once,
            stop: Vec::new(),
            rest: Vec::new(),
            rest_us: start_us,
        };
        // As in Maelstrom, partitions start immediately. Kills and pauses start after a gap.
        if kind != Intermittent::Partition {
            clock.schedule_next();
        }
        clock
    }

    pub(super) fn due_us(&self) -> Micros {
        if self.rest.is_empty() { self.due_us } else { self.rest_us }
    }

    /// Returns the next event that is due, and schedules the following one. `None` if a fault should start but no node
    /// is eligible; the timer then retries after a gap.
    pub(super) fn fire(&mut self, active: &ActiveFaults) -> Option<Planned> {
        if let Some(next) = self.rest.pop() {
            return Some(next);
        }

        self.rest_us = self.due_us;
        self.schedule_next();

        // This turn ends the active fault if there is one, and otherwise starts the next.
        self.rest = std::mem::take(&mut self.stop);
        if let Some(stop) = self.rest.pop() {
            return Some(stop);
        }

        if self.kind == Intermittent::Partition {
            let partition = self.draw_partition(active.count())?;
            self.stop = vec![Planned::Heal];
            return Some(partition);
        }

        let nodes = self.pick_nodes(active);
        self.stop = nodes.iter().map(|&node| self.end(node)).collect();
        for node in nodes {
            let start = self.start(node);
            self.rest.extend(start);
        }
        self.rest.pop()
    }

    /// The events that start the fault on a node, in reverse order.
    fn start(&mut self, node: usize) -> Vec<Planned> {
        let disk = |state| vec![Planned::Disk(node, state)];
        match self.kind {
            Intermittent::Partition => Vec::new(),
            Intermittent::Kill => vec![Planned::Kill(node)],
            Intermittent::KillDisk => vec![Planned::LoseDisk(node), Planned::Kill(node)],
            Intermittent::Pause => vec![Planned::Pause(node)],
            Intermittent::DiskSlow => disk(DiskState::Slow),
            Intermittent::DiskStall => disk(DiskState::Stalls),
            Intermittent::DiskFull => disk(DiskState::Full),
            Intermittent::DiskFail => disk(DiskState::Fails),
            Intermittent::Clock => vec![Planned::Clock(node, self.draw_clock_change())],
            Intermittent::ClockYears => vec![Planned::Clock(node, self.draw_far_jump())],
        }
    }

    /// The event that ends the fault on a node.
    fn end(&self, node: usize) -> Planned {
        match self.kind {
            Intermittent::Partition => Planned::Heal,
            // A process exits when its disk has failed.
            Intermittent::Kill | Intermittent::KillDisk | Intermittent::DiskFail => Planned::Restart(node),
            Intermittent::Pause => Planned::Resume(node),
            Intermittent::DiskSlow | Intermittent::DiskStall | Intermittent::DiskFull => {
                Planned::Disk(node, DiskState::Works)
            }
            Intermittent::Clock | Intermittent::ClockYears => Planned::Clock(node, ClockChange::Right),
        }
    }

    /// Picks a random clock fault.
    fn draw_clock_change(&mut self) -> ClockChange {
        match self.rng.random_range(0..6) {
            0 => ClockChange::Rate(0.0),
            1 => ClockChange::Rate(0.5),
            2 => ClockChange::Rate(2.0),
            // Small jumps and large ones are equally likely.
            number => {
                let max_us = [100_000, 2_000_000, JUMP_US][number - 3];
                ClockChange::Jump(self.rng.random_range(-max_us..=max_us))
            }
        }
    }

    /// A jump of minutes, days or years.
    fn draw_far_jump(&mut self) -> ClockChange {
        let max_us = FAR_JUMP_US / [1, 1_000, 1_000_000][self.rng.random_range(0..3)];
        ClockChange::Jump(self.rng.random_range(-max_us..=max_us))
    }

    fn draw_partition(&mut self, nodes: usize) -> Option<Planned> {
        if nodes < 2 {
            return None;
        }

        let kind = PartitionKind::ALL[self.rng.random_range(0..PartitionKind::ALL.len())];
        Some(Planned::Partition(kind, None))
    }

    /// Picks `at_once` random nodes for a fault, among those that are up.
    fn pick_nodes(&mut self, active: &ActiveFaults) -> Vec<usize> {
        let mut up: Vec<_> = active.up().collect();
        let count = self.at_once.max(1).min(up.len());
        let mut picked = Vec::new();
        for _ in 0..count {
            let at = self.rng.random_range(0..up.len());
            picked.push(up.remove(at));
        }
        picked
    }

    /// Adds a random gap, uniform in [0, 2 · interval) but never 0, so that only finitely many faults are due at any
    /// time.
    fn schedule_next(&mut self) {
        let gap = self.rng.random_range(0..self.interval_us.saturating_mul(2).max(1));
        self.due_us = self.due_us.saturating_add(gap.max(1));
    }
}
