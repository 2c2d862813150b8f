//! Process start and exit times, which determine when a node was up and which reads came from the same process.

use std::collections::{BTreeMap, BTreeSet};

use crate::settings::Micros;
use crate::trace::{FaultChange, Misdeed, NEVER, Step, Trace};

/// Starts and ends of processes, for each node that has any.
#[derive(Default)]
pub(crate) struct Lives {
    /// The time of each change, and whether the process started then; in order of time.
    changes: BTreeMap<usize, Vec<(Micros, bool)>>,
    /// When nodes joined that were no members at the start. [`NEVER`] for one that never did.
    joined: BTreeMap<usize, Micros>,
    /// Nodes that left, or died for good.
    gone: BTreeSet<usize>,
}

impl Lives {
    /// The lives of the nodes of a run with so many first nodes, and room for so many in all.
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

    /// Whether a node was a member at this time, or was about to leave. A node that died for good counts until its death.
    pub(crate) fn is_member_at(&self, node: usize, at: Micros) -> bool {
        let has_joined = self.joined.get(&node).is_none_or(|joined| *joined <= at);
        has_joined && (!self.gone.contains(&node) || self.alive_at(node, at))
    }

    /// Whether a node is a member in the end whose process is down.
    pub(crate) fn is_away(&self, node: usize) -> bool {
        self.is_member_at(node, Micros::MAX - 1) && !self.alive_at_end(node)
    }

    /// The number of the process life in which an operation began and ended. `None` when the process ended in between.
    pub(crate) fn life(&self, node: usize, from: Micros, until: Micros) -> Option<usize> {
        let Some(changes) = self.changes.get(&node) else { return Some(0) };
        let ends = |at: Micros| changes.iter().filter(|&&(when, up)| !up && when < at).count();
        let life = ends(from);
        let meanwhile = changes.iter().any(|&(when, up)| !up && from <= when && when <= until);
        (!meanwhile).then_some(life)
    }

    /// Whether the process ended at or after this time.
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

    /// Whether the process was up in the end.
    pub(crate) fn alive_at_end(&self, node: usize) -> bool {
        self.alive_at(node, Micros::MAX)
    }

    /// Whether no process ever ended, and no node joined.
    pub(crate) fn is_quiet(&self) -> bool {
        self.changes.is_empty() && self.joined.is_empty()
    }
}
