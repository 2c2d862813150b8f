//! Per-node statistics: requests, messages, kills, pauses, and whether the node ended with all data.

use std::collections::{BTreeMap, BTreeSet};

use super::Run;
use super::timeline::Interval;
use crate::history::{Answer, Call, Phase};
use crate::settings::FaultKind;
use crate::trace::{FaultChange, FaultEvent, Step};

/// The figures of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Node {
    /// Requests of clients that it answered, without those of the lab in the end.
    pub(super) answered: usize,
    /// Messages to other nodes.
    pub(super) sent: usize,
    pub(super) killed: usize,
    pub(super) paused: usize,
    pub(super) end: Holds,
}

/// What a node showed when it was asked for the last time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Holds {
    /// Nodes of this workload hold nothing, or nobody asked.
    #[default]
    Unknown,
    /// It was no member any more, because it had left.
    Left,
    /// It was no member any more, because it had died for good.
    Removed,
    /// It gave no answer after the heal.
    Silent,
    /// All that any node showed, or the same as most nodes.
    All,
    /// It lacked these values, which other nodes showed.
    Lacks(Vec<String>),
    /// For these keys it showed something else than most nodes.
    Others(Vec<String>),
    /// It showed this total, and most others another one.
    Total(i64),
}

/// All nodes in order.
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
        ends(run, &mut nodes);
    }
    for event in &run.trace.faults {
        let FaultChange::Member { node, step } = event.what else { continue };
        let end = match step {
            Step::Left => Holds::Left,
            Step::Dies => Holds::Removed,
            Step::Starts | Step::Joined | Step::Leaves | Step::Removed => continue,
        };
        nodes.get_mut(node).into_iter().for_each(|node| node.end = end.clone());
    }
    nodes
}

/// The number of nodes up to the last one that ever started.
fn started(run: &Run<'_>) -> usize {
    let joined =
        |event: &FaultEvent| if let FaultChange::Member { node, .. } = event.what { Some(node + 1) } else { None };
    run.trace.faults.iter().filter_map(joined).max().unwrap_or(0).max(run.settings.nodes)
}

/// What the nodes showed last, after the heal.
#[derive(Default)]
struct Shown {
    asked: BTreeSet<usize>,
    values: BTreeMap<usize, BTreeSet<i64>>,
    totals: BTreeMap<usize, i64>,
    /// The stamp of each key, or nothing for a key without a value.
    keys: BTreeMap<u64, BTreeMap<usize, Option<u64>>>,
}

fn ends(run: &Run<'_>, nodes: &mut [Node]) {
    let shown = shown(run);
    let mut set = |node: usize, end: Holds| {
        if let Some(node) = nodes.get_mut(node) {
            node.end = end;
        }
    };
    shown.asked.iter().for_each(|node| set(*node, Holds::Silent));
    let all: BTreeSet<i64> = shown.values.values().flatten().copied().collect();
    for (node, values) in &shown.values {
        let lacks: Vec<String> = all.difference(values).map(ToString::to_string).collect();
        set(*node, if lacks.is_empty() { Holds::All } else { Holds::Lacks(lacks) });
    }
    let usual = most_frequent(&shown.totals);
    for (node, total) in &shown.totals {
        set(*node, if Some(*total) == usual { Holds::All } else { Holds::Total(*total) });
    }
    let mut others: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for (key, stamps) in &shown.keys {
        let usual = most_frequent(stamps);
        for (node, stamp) in stamps {
            let others = others.entry(*node).or_default();
            others.extend((Some(*stamp) != usual).then(|| format!("k{key}")));
        }
    }
    for (node, others) in others {
        set(node, if others.is_empty() { Holds::All } else { Holds::Others(others) });
    }
}

/// What most nodes showed. Of equal numbers the larger wins.
fn most_frequent<T: Copy + Ord>(shown: &BTreeMap<usize, T>) -> Option<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    shown.values().for_each(|what| *counts.entry(*what).or_default() += 1);
    counts.into_iter().max_by_key(|(_, nodes)| *nodes).map(|(what, _)| what)
}

fn shown(run: &Run<'_>) -> Shown {
    let mut shown = Shown::default();
    for op in run.history.ops.iter().filter(|op| op.phase != Phase::Main) {
        shown.asked.insert(op.node);
        let Some(answer) = op.answer() else { continue };
        if let Call::KvRead(key) = op.call {
            let stamp = if let Answer::Value(_, stamp) = answer { Some(*stamp) } else { None };
            shown.keys.entry(key).or_default().insert(op.node, stamp);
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

    fn ended(workload: Workload, asked: &[(usize, Call, Option<Answer>)]) -> Vec<Holds> {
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
                None => Outcome::Info { why: "no reply".to_owned() },
            },
        };
        sample.history = History { ops: asked.iter().enumerate().map(op).collect() };
        nodes(&sample.run(), &[]).into_iter().map(|node| node.end).collect()
    }

    #[test]
    fn a_node_lacks_what_another_node_shows_in_the_end() {
        let read = |node, values: &[i64]| (node, Call::Read, Some(Answer::Elements(values.to_vec().into())));
        let ended =
            ended(Workload::Broadcast, &[read(0, &[1]), read(0, &[1, 2]), read(1, &[2]), (2, Call::Read, None)]);
        let expected = [Holds::All, Holds::Lacks(vec!["1".to_owned()]), Holds::Silent, Holds::Unknown, Holds::Unknown];
        assert_eq!(ended, expected);
    }

    #[test]
    fn a_node_with_another_total_or_stamp_than_most_is_named() {
        let total = |node, total| (node, Call::Read, Some(Answer::Total(total)));
        assert_eq!(
            ended(Workload::PnCounter, &[total(0, 5), total(1, 4), total(2, 5)])[..3],
            [Holds::All, Holds::Total(4), Holds::All]
        );
        let key = |node, stamp| (node, Call::KvRead(7), Some(Answer::Value(1, stamp)));
        let ended = ended(Workload::Kv, &[key(0, 9), key(1, 9), (2, Call::KvRead(7), Some(Answer::Missing))]);
        assert_eq!(ended[..3], [Holds::All, Holds::All, Holds::Others(vec!["k7".to_owned()])]);
    }
}
