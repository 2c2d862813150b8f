//! Process start and exit times, which determine when a node was up and which reads came from the same process.

use std::collections::{BTreeMap, BTreeSet};

use crate::settings::Micros;
use crate::trace::{FaultChange, NEVER, Step, Trace, Violation};

/// A start or an exit of a process.
struct Change {
    at_us: Micros,
    is_start: bool,
}

/// The process starts and exits of each node that has any.
#[derive(Default)]
pub(crate) struct Uptime {
    /// In time order.
    changes: BTreeMap<usize, Vec<Change>>,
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
        let mut changes: BTreeMap<usize, Vec<Change>> = BTreeMap::new();
        let mut record = |node, change| changes.entry(node).or_default().push(change);

        for event in &trace.faults {
            let at_us = event.at_us;
            match event.what {
                FaultChange::Kill { node } => record(node, Change { at_us, is_start: false }),
                FaultChange::Restart { node } => record(node, Change { at_us, is_start: true }),
                FaultChange::Member { node, step: Step::Joined } => {
                    joined.insert(node, at_us);
                }
                FaultChange::Member { node, step: Step::Left | Step::Dies } => {
                    gone.insert(node);
                    record(node, Change { at_us, is_start: false });
                }
                _ => {}
            }
        }
        for complaint in trace.complaints.iter().filter(|complaint| complaint.what == Violation::Exit) {
            record(complaint.node, Change { at_us: complaint.at_us, is_start: false });
        }

        for list in changes.values_mut() {
            list.sort_by_key(|change| change.at_us);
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
        let exits = || changes.iter().filter(|change| !change.is_start);
        if exits().any(|exit| (from..=until).contains(&exit.at_us)) {
            return None;
        }
        Some(exits().filter(|exit| exit.at_us < from).count())
    }

    /// Whether the process exited at or after this time.
    pub(crate) fn killed_since(&self, node: usize, at: Micros) -> bool {
        let Some(changes) = self.changes.get(&node) else { return false };
        changes.iter().any(|change| !change.is_start && change.at_us >= at)
    }

    /// Whether the process was up just after this time.
    pub(crate) fn alive_at(&self, node: usize, at: Micros) -> bool {
        if self.joined.get(&node).is_some_and(|joined| *joined > at || *joined == NEVER) {
            return false;
        }
        let Some(changes) = self.changes.get(&node) else { return true };
        changes.iter().rfind(|change| change.at_us <= at).is_none_or(|change| change.is_start)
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
