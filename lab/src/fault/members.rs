//! Random membership changes: which node joins, leaves or dies permanently, and when.

use std::collections::VecDeque;

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_core::storage::{Heap, Storage as _};

use super::active::ActiveFaults;
use crate::settings::{FaultKind, FaultPlan, Micros, Planned};

/// The minimum number of new node ids, even in small clusters.
const NAMES_MIN: usize = 16;
/// The maximum time between a member's `join` request and its death.
const DIES_AFTER_US: Micros = 100_000;

/// The number of nodes that can join during a run. With random joins, the total never exceeds the node's default
/// capacity.
#[must_use]
pub(crate) fn newcomers(plan: &FaultPlan, nodes: usize) -> usize {
    let joined = |what: &Planned| if let Planned::Join(node, _) = what { Some(node + 1) } else { None };
    let planned = plan.schedule.iter().filter_map(|event| joined(&event.what)).max().unwrap_or(0);

    let is_random = plan.schedule.is_empty() && plan.kinds.contains(&FaultKind::Membership);
    let names = if is_random { (2 * nodes).max(NAMES_MIN).min(Heap::LIMITS.nodes.saturating_sub(nodes)) } else { 0 };
    planned.saturating_sub(nodes).max(names)
}

/// Schedules random membership changes.
///
/// It picks awkward moments: two changes at the same time, or a join through a member that dies right after replying.
/// The cluster keeps more than half of its initial size, and at least two members.
#[derive(Debug)]
pub(super) struct Turnover {
    rng: XorShiftRng,
    interval_us: Micros,
    due_us: Micros,
    min_members: usize,
    seats: usize,
    /// The remaining events of the current change, in time order.
    rest: VecDeque<(Micros, Planned)>,
}

impl Turnover {
    pub(super) fn new(plan: &FaultPlan, nodes: usize, seed: u64, start_us: Micros) -> Self {
        let mut turnover = Self {
            rng: XorShiftRng::seed_from_u64(seed ^ u64::from_be_bytes(*b" members")),
            interval_us: plan.interval_us,
            due_us: start_us,
            min_members: (nodes / 2 + 1).max(2),
            seats: nodes + plan.newcomers,
            rest: VecDeque::new(),
        };
        turnover.schedule_next();
        turnover
    }

    pub(super) fn due_us(&self) -> Micros {
        self.rest.front().map_or(self.due_us, |(at_us, _)| (*at_us).min(self.due_us))
    }

    /// Returns the next event that is due. `None` if no change is possible now.
    pub(super) fn fire(&mut self, active: &ActiveFaults) -> Option<Planned> {
        if self.rest.front().is_some_and(|(at_us, _)| *at_us <= self.due_us) {
            return self.rest.pop_front().map(|(_, what)| what);
        }

        let now = self.due_us;
        self.schedule_next();

        let mut staying: Vec<usize> = active.staying().collect();
        let can_go = staying.len().saturating_sub(self.min_members);
        let new = active.next_new().filter(|new| *new < self.seats);

        // Half of the draws are joins. A change that is not possible now becomes a replacement.
        let twice = self.rng.random_range(0..3) == 0;
        match self.rng.random_range(0..6) {
            0..3 if new.is_some() => self.join(now, new?, twice, &mut staying, can_go),
            3 if can_go > 0 => {
                let first = self.take_random(&mut staying)?;
                if twice
                    && can_go > 1
                    && let Some(second) = self.take_random(&mut staying)
                {
                    self.rest.push_back((now, Planned::Leave(second)));
                }
                Some(Planned::Leave(first))
            }
            4 if can_go > 0 => self.take_random(&mut staying).map(Planned::Remove),
            _ if staying.len() > 1 => self.take_random(&mut staying).map(Planned::Replace),
            _ => None,
        }
    }

    /// Joins one node, two at the same time, or one through a member that dies soon afterwards.
    fn join(
        &mut self,
        now: Micros,
        new: usize,
        twice: bool,
        staying: &mut Vec<usize>,
        can_go: usize,
    ) -> Option<Planned> {
        if twice && new + 1 < self.seats {
            self.rest.push_back((now, Planned::Join(new + 1, None)));
        }
        if twice || staying.len() < 2 || self.rng.random_range(0..2) == 0 {
            return Some(Planned::Join(new, None));
        }

        let through = self.take_random(staying)?;
        let dies = if can_go > 0 { Planned::Remove(through) } else { Planned::Replace(through) };
        let delay_us = self.rng.random_range(1..DIES_AFTER_US);
        self.rest.push_back((now + delay_us, dies));
        Some(Planned::Join(new, Some(through)))
    }

    fn take_random(&mut self, nodes: &mut Vec<usize>) -> Option<usize> {
        if nodes.is_empty() {
            return None;
        }
        let at = self.rng.random_range(0..nodes.len());
        Some(nodes.swap_remove(at))
    }

    /// Adds a random gap, uniform in [0, 2 · interval) but never 0.
    fn schedule_next(&mut self) {
        let gap = self.rng.random_range(0..self.interval_us.saturating_mul(2).max(1));
        self.due_us = self.due_us.saturating_add(gap.max(1));
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Fault, Nemesis};
    use super::*;
    use crate::settings::SECOND;

    #[test]
    fn cluster_keeps_a_majority_and_ids_are_fresh() {
        for (nodes, seed) in [3, 5, 25].into_iter().flat_map(|nodes| (0..50).map(move |seed| (nodes, seed))) {
            let kinds = vec![FaultKind::Membership, FaultKind::Kill, FaultKind::Pause];
            let mut plan = FaultPlan { kinds, interval_us: SECOND, ..FaultPlan::default() };
            plan.newcomers = newcomers(&plan, nodes);
            assert!(nodes + plan.newcomers <= Heap::LIMITS.nodes);

            let mut nemesis = Nemesis::new(&plan, nodes, seed, 0);
            let mut members: Vec<usize> = (0..nodes).collect();
            let mut last = nodes - 1;
            while let Some(due_us) = nemesis.poll_timeout().filter(|due_us| *due_us < 100 * SECOND) {
                match nemesis.poll(due_us) {
                    Some(Fault::Join(node, _)) => {
                        assert!(node > last || !members.contains(&node), "n{node} is not new, seed {seed}");
                        assert!(node < nodes + plan.newcomers, "n{node} exceeds the planned newcomers, seed {seed}");
                        last = last.max(node);
                        members.push(node);
                        nemesis.has_joined(node);
                    }
                    Some(Fault::Leave(node) | Fault::Remove(node)) => members.retain(|member| *member != node),
                    _ => {}
                }
                assert!(members.len() > nodes / 2 && members.len() >= 2, "{members:?}, seed {seed}");
            }

            assert!(last >= nodes, "a new node should have joined, seed {seed}");
        }
    }
}
