//! Per-node statistics: requests, messages, kills, pauses, and whether the node ended with all data.

use std::collections::{BTreeMap, BTreeSet};

use super::Run;
use super::timeline::Interval;
use crate::history::{Answer, Call, Micro, Phase};
use crate::settings::FaultKind;
use crate::trace::{FaultChange, FaultEvent, Step};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    /// The client requests that it answered, excluding the final inspection.
    pub(super) answered: usize,
    /// Messages sent to other nodes.
    pub(super) sent: usize,
    pub(super) killed: usize,
    pub(super) paused: usize,
    pub(super) end: FinalState,
}

/// A node's state according to its final reads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum FinalState {
    /// The workload has no state, or the node was not read.
    #[default]
    Unknown,
    /// The node left the cluster.
    Left,
    /// The node died permanently.
    Removed,
    /// The node did not answer after the heal.
    Silent,
    /// The node returned everything that any node returned, or agreed with the most nodes.
    All,
    /// The node was missing these values, which other nodes returned.
    Missing(Vec<String>),
    /// The node disagreed with most nodes on these keys.
    Others(Vec<String>),
    /// The node returned this total, and most others a different one.
    Total(i64),
}

/// The statistics of all nodes, in order.
pub(super) fn nodes(run: &Run<'_>, faults: &[Interval]) -> Vec<Node> {
    let mut nodes = vec![Node::default(); started(run)];
    for op in run.history.counted().filter(|op| op.answer().is_some()) {
        if let Some(node) = nodes.get_mut(op.node) {
            node.answered += 1;
        }
    }
    for message in &run.trace.messages {
        if let Some(node) = nodes.get_mut(message.from as usize) {
            node.sent += 1;
        }
    }
    for fault in faults {
        let Some(node) = fault.node.and_then(|node| nodes.get_mut(node)) else { continue };
        node.killed += usize::from(matches!(fault.kind, FaultKind::Kill | FaultKind::KillDisk));
        node.paused += usize::from(fault.kind == FaultKind::Pause);
    }

    if run.settings.workload.is_replicated() {
        fill_final_states(run, &mut nodes);
    }
    for event in &run.trace.faults {
        let FaultChange::Member { node, step } = event.what else { continue };
        let end = match step {
            Step::Left => FinalState::Left,
            Step::Dies => FinalState::Removed,
            Step::Starts | Step::Joined | Step::Leaves | Step::Removed => continue,
        };
        if let Some(node) = nodes.get_mut(node) {
            node.end = end;
        }
    }
    nodes
}

/// The number of nodes up to the last one that ever started.
fn started(run: &Run<'_>) -> usize {
    let joined =
        |event: &FaultEvent| if let FaultChange::Member { node, .. } = event.what { Some(node + 1) } else { None };
    run.trace.faults.iter().filter_map(joined).max().unwrap_or(0).max(run.settings.nodes)
}

/// The nodes' last replies after the heal.
#[derive(Default)]
struct Shown {
    asked: BTreeSet<usize>,
    values: BTreeMap<usize, BTreeSet<i64>>,
    totals: BTreeMap<usize, i64>,
    /// Each key's version on each node; `None` if the key has no value.
    keys: BTreeMap<u64, BTreeMap<usize, Option<Version>>>,
}

/// Identifies the write that a read has returned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Version {
    Stamp(u64),
    /// A transaction returns no timestamp, but each value is written only once per key.
    Value(i64),
}

fn fill_final_states(run: &Run<'_>, nodes: &mut [Node]) {
    let shown = shown(run);
    let mut set = |node: usize, end: FinalState| {
        if let Some(node) = nodes.get_mut(node) {
            node.end = end;
        }
    };

    // A node that was read counts as silent, unless one of the following steps finds its reply.
    for node in &shown.asked {
        set(*node, FinalState::Silent);
    }

    let all: BTreeSet<i64> = shown.values.values().flatten().copied().collect();
    for (node, values) in &shown.values {
        let missing: Vec<String> = all.difference(values).map(ToString::to_string).collect();
        set(*node, if missing.is_empty() { FinalState::All } else { FinalState::Missing(missing) });
    }

    let usual = most_frequent(&shown.totals);
    for (node, total) in &shown.totals {
        set(*node, if Some(*total) == usual { FinalState::All } else { FinalState::Total(*total) });
    }

    let mut others: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for (key, versions) in &shown.keys {
        let usual = most_frequent(versions);
        for (node, version) in versions {
            let others = others.entry(*node).or_default();
            if Some(*version) != usual {
                others.push(format!("k{key}"));
            }
        }
    }
    for (node, others) in others {
        set(node, if others.is_empty() { FinalState::All } else { FinalState::Others(others) });
    }
}

/// The most frequent result. Ties go to the larger one.
fn most_frequent<T: Copy + Ord>(shown: &BTreeMap<usize, T>) -> Option<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    for result in shown.values() {
        *counts.entry(*result).or_default() += 1;
    }
    counts.into_iter().max_by_key(|(_, nodes)| *nodes).map(|(what, _)| what)
}

fn shown(run: &Run<'_>) -> Shown {
    let mut shown = Shown::default();
    for op in run.history.ops.iter().filter(|op| op.phase != Phase::Main) {
        shown.asked.insert(op.node);
        let Some(answer) = op.answer() else { continue };
        if let Call::KvRead(key) = op.call {
            let stamp = if let Answer::Value(_, stamp) = answer { Some(Version::Stamp(*stamp)) } else { None };
            shown.keys.entry(key).or_default().insert(op.node, stamp);
        } else if let Answer::Txn(micros) = answer {
            for micro in micros {
                let Micro::Read(key, value) = micro else { continue };
                shown.keys.entry(*key).or_default().insert(op.node, value.map(Version::Value));
            }
        } else if let Answer::Elements(elements) = answer {
            shown.values.insert(op.node, elements.with(|values| values.iter().copied().collect()));
        } else if let Answer::Total(total) = answer {
            shown.totals.insert(op.node, *total);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{History, Op, Outcome};
    use crate::report::testing;
    use crate::settings::Workload;

    /// The final state of each of five nodes, from final reads: a node, its request, and its reply if there was one.
    fn ended(workload: Workload, asked: &[(usize, Call, Option<Answer>)]) -> Vec<FinalState> {
        let mut sample = testing::empty_run();
        sample.settings.workload = workload;

        let op = |(index, (node, call, answer)): (usize, &(usize, Call, Option<Answer>))| Op {
            index,
            client: 0,
            node: *node,
            phase: Phase::Final,
            call: call.clone(),
            invoked_us: 0,
            completed_us: 1,
            outcome: match answer.clone() {
                Some(answer) => Outcome::Ok { answer },
                None => Outcome::Info { why: "no reply".into() },
            },
        };

        sample.history = History { ops: asked.iter().enumerate().map(op).collect() };
        nodes(&sample.run(), &[]).into_iter().map(|node| node.end).collect()
    }

    #[test]
    fn missing_values_are_listed_per_node() {
        let read = |node, values: &[i64]| (node, Call::Read, Some(Answer::Elements(values.to_vec().into())));
        let ended =
            ended(Workload::Broadcast, &[read(0, &[1]), read(0, &[1, 2]), read(1, &[2]), (2, Call::Read, None)]);

        let expected = [
            FinalState::All,
            FinalState::Missing(vec!["1".to_owned()]),
            FinalState::Silent,
            FinalState::Unknown,
            FinalState::Unknown,
        ];
        assert_eq!(ended, expected);
    }

    #[test]
    fn minority_total_or_timestamp_is_reported() {
        let total = |node, total| (node, Call::Read, Some(Answer::Total(total)));
        assert_eq!(
            ended(Workload::PnCounter, &[total(0, 5), total(1, 4), total(2, 5)])[..3],
            [FinalState::All, FinalState::Total(4), FinalState::All]
        );

        let key = |node, stamp| (node, Call::KvRead(7), Some(Answer::Value(1, stamp)));
        let ended = ended(Workload::Kv, &[key(0, 9), key(1, 9), (2, Call::KvRead(7), Some(Answer::Missing))]);
        assert_eq!(ended[..3], [FinalState::All, FinalState::All, FinalState::Others(vec!["k7".to_owned()])]);
    }

    #[test]
    fn the_reads_of_final_transactions_count_as_replies() {
        let read = |node, value| {
            (node, Call::Txn(vec![Micro::Read(7, None)]), Some(Answer::Txn(vec![Micro::Read(7, Some(value))])))
        };
        let ended = ended(Workload::TxnRwRegister, &[read(0, 2), read(1, 2), read(2, 1)]);
        assert_eq!(ended[..3], [FinalState::All, FinalState::All, FinalState::Others(vec!["k7".to_owned()])]);
    }
}
