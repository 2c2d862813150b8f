//! Process start and exit times, which determine when a node was up and which reads came from the same process.

use std::collections::{BTreeMap, BTreeSet};

use crate::settings::Micros;
use crate::trace::{FaultChange, Misdeed, NEVER, Step, Trace};

/// The process starts and exits of each node that has any.
#[derive(Default)]
pub(crate) struct Uptime {
    /// The time of each transition, and whether it is a start; in time order.
    changes: BTreeMap<usize, Vec<(Micros, bool)>>,
    /// When each node that was not an initial member joined. [`NEVER`] if it never did.
    joined: BTreeMap<usize, Micros>,
    /// Nodes that left or died permanently.
    gone: BTreeSet<usize>,
}

impl Uptime {
    /// Derives the uptime of a run with `nodes` initial nodes and `seats` nodes in total.
    pub(crate) fn new(trace: &Trace, nodes: usize, seats: usize) -> Self {
        let mut joined: BTreeMap<usize, Micros> = (nodes..seats).map(|node| (node, NEVER)).collect();
        let mut gone = BTreeSet::new();
        let mut changes: BTreeMap<usize, Vec<(Micros, bool)>> = BTreeMap::new();
        for event in &trace.faults {
            match event.what {
                FaultChange::Kill { node } => changes.entry(node).or_default().push((event.at_us, false)),
                FaultChange::Restart { node } => changes.entry(node).or_default().push((event.at_us, true)),
                FaultChange::LoseDisk { .. }
                | FaultChange::Disk { .. }
                | FaultChange::Partition { .. }
                | FaultChange::Heal
                | FaultChange::Pause { .. }
                | FaultChange::Resume { .. }
                | FaultChange::Loss { .. }
                | FaultChange::Duplicate { .. }
                | FaultChange::Clock { .. }
                | FaultChange::Configure { .. } => {}
                FaultChange::Member { node, step } => match step {
                    Step::Starts | Step::Leaves | Step::Removed => {}
                    Step::Joined => drop(joined.insert(node, event.at_us)),
                    Step::Left | Step::Dies => {
                        gone.insert(node);
                        changes.entry(node).or_default().push((event.at_us, false));
                    }
                },
            }
        }
        for complaint in trace.complaints.iter().filter(|complaint| complaint.what == Misdeed::Exit) {
            changes.entry(complaint.node).or_default().push((complaint.at_us, false));
        }
        for list in changes.values_mut() {
            list.sort_by_key(|&(at, _)| at);
        }
        Self { changes, joined, gone }
    }

    /// Whether a node was a member, or was leaving, at this time. A node that died permanently counts until its death.
    pub(crate) fn is_member_at(&self, node: usize, at: Micros) -> bool {
        let has_joined = self.joined.get(&node).is_none_or(|joined| *joined <= at);
        has_joined && (!self.gone.contains(&node) || self.alive_at(node, at))
    }

    /// Whether a node ends the run as a member whose process is down.
    pub(crate) fn is_down_at_end(&self, node: usize) -> bool {
        self.is_member_at(node, Micros::MAX - 1) && !self.alive_at_end(node)
    }

    /// The index of the incarnation that spans `from` to `until`. `None` if the process exited in between.
    pub(crate) fn incarnation(&self, node: usize, from: Micros, until: Micros) -> Option<usize> {
        let Some(changes) = self.changes.get(&node) else { return Some(0) };
        let ends = |at: Micros| changes.iter().filter(|&&(when, up)| !up && when < at).count();
        let incarnation = ends(from);
        let meanwhile = changes.iter().any(|&(when, up)| !up && from <= when && when <= until);
        (!meanwhile).then_some(incarnation)
    }

    /// Whether the process exited at or after this time.
    pub(crate) fn killed_since(&self, node: usize, at: Micros) -> bool {
        self.changes.get(&node).is_some_and(|changes| changes.iter().any(|&(when, up)| !up && when >= at))
    }

    /// Whether the process was up just after this time.
    pub(crate) fn alive_at(&self, node: usize, at: Micros) -> bool {
        if self.joined.get(&node).is_some_and(|joined| *joined > at || *joined == NEVER) {
            return false;
        }
        let Some(changes) = self.changes.get(&node) else { return true };
        changes.iter().rev().find(|&&(when, _)| when <= at).is_none_or(|&(_, up)| up)
    }

    /// Whether the process was up at the end of the run.
    pub(crate) fn alive_at_end(&self, node: usize) -> bool {
        self.alive_at(node, Micros::MAX)
    }

    /// Whether no process ever exited and no node joined.
    pub(crate) fn is_quiet(&self) -> bool {
        self.changes.is_empty() && self.joined.is_empty()
    }
}
