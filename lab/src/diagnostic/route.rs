//! Follows a value of a set from node to node, and explains a slow one by its hops and waits.

use std::collections::{BTreeMap, BTreeSet};

use super::{Event, Evidence, Example};
use crate::history::{Answer, Call, History, Op};
use crate::judgement::Slow;
use crate::settings::Micros;
use crate::trace::{End, Trace};

/// How nodes obtained the values that they return, but did not get from a client. The lab only looks for integers in
/// messages, so this is its proof that it can read a node's encoding.
#[derive(Default)]
pub(crate) struct Learning {
    /// The nodes that return a value which the lab saw in a message to them.
    pub from_messages: BTreeSet<usize>,
    /// Whether a node returns a value that the lab saw in no message to it. Some values then travel unseen.
    pub is_unexplained: bool,
    /// Whether a node got a value from a peer that had it from another node.
    pub is_forwarded: bool,
    /// The last message that brought its receiver a new value.
    pub latest: Option<usize>,
}

impl Learning {
    /// Considers the last read of each node.
    pub(crate) fn of(history: &History, trace: &Trace) -> Self {
        let (mut added, mut reads) = (BTreeSet::new(), BTreeMap::new());
        for op in &history.ops {
            if let Call::Add(value) = op.call {
                added.insert((value, op.node));
            } else if let Some(Answer::Elements(values)) = op.answer() {
                reads.insert(op.node, values);
            }
        }
        let mut unexplained = BTreeSet::new();
        for (node, values) in reads {
            // No client added a preloaded or an invented value.
            let is_added = |value: i64| added.range((value, 0)..=(value, usize::MAX)).next().is_some();
            let foreign =
                values.to_vec().into_iter().filter(|value| is_added(*value) && !added.contains(&(*value, node)));
            unexplained.extend(foreign.map(|value| (node, value)));
        }
        let mut learning = Self::default();
        for (at, message) in trace.messages.iter().enumerate() {
            let (node, has_arrived) = (message.to as usize, matches!(trace.journeys.end(at), Some((End::Arrived, _))));
            for (first, last) in trace.journeys.values(at).filter(|_| has_arrived).into_iter().flatten() {
                while let Some(&found) = unexplained.range((node, first)..=(node, last)).next() {
                    unexplained.remove(&found);
                    learning.from_messages.insert(node);
                    learning.is_forwarded |= !added.contains(&(found.1, message.from as usize));
                    learning.latest = Some(at);
                }
            }
        }
        Self { is_unexplained: !unexplained.is_empty(), ..learning }
    }

    /// Whether nodes learn values from each other, and only from messages in which the lab sees them.
    pub(crate) fn is_visible(&self) -> bool {
        !self.is_unexplained && !self.from_messages.is_empty()
    }
}

/// The messages that carried a value.
pub(crate) struct Spread<'a> {
    trace: &'a Trace,
    /// The first operation that added the value.
    pub add: &'a Op,
    /// Each message with its outcome, in order of sending.
    pub carriers: Vec<(usize, End)>,
    /// When each node first had the value, and the message that brought it, unless a client did.
    pub reached: BTreeMap<usize, (Micros, Option<usize>)>,
}

impl<'a> Spread<'a> {
    /// Ignores messages from a node that cannot have the value yet, in which the same integer means something else.
    pub(crate) fn of(history: &'a History, trace: &'a Trace, value: i64) -> Option<Self> {
        let adds = history.ops.iter().filter(|op| op.call == Call::Add(value) && op.may_have_happened());
        let add = adds.clone().next()?;
        let (mut reached, mut carriers) = (BTreeMap::new(), Vec::new());
        reached.extend(adds.rev().map(|op| (op.node, (op.invoked_us, None))));
        for (at, message) in trace.messages.iter().enumerate().filter(|(at, _)| trace.journeys.carried(*at, value)) {
            if reached.get(&(message.from as usize)).is_none_or(|(since_us, _)| *since_us > message.sent_us) {
                continue;
            }
            let (end, took_us) = trace.journeys.end(at)?;
            carriers.push((at, end));
            if end == End::Arrived {
                let arrival = (message.sent_us + took_us, Some(at));
                reached.entry(message.to as usize).and_modify(|first| *first = arrival.min(*first)).or_insert(arrival);
            }
        }
        Some(Self { trace, add, carriers, reached })
    }

    /// Whether a node that had the value from a peer sent it to a third node.
    pub(crate) fn is_forwarded(&self) -> bool {
        let mut sent = self.carriers.iter().map(|(at, _)| &self.trace.messages[*at]);
        sent.any(|sent| self.reached[&(sent.from as usize)].1.is_some() && sent.to as usize != self.add.node)
    }

    /// The messages by which the value first came to a node, each with the time for which its sender kept the value.
    pub(crate) fn hops(&self, mut node: usize) -> Vec<(usize, Micros)> {
        let mut hops = Vec::new();
        while let Some(&(_, Some(at))) = self.reached.get(&node)
            && hops.len() < self.reached.len()
        {
            let message = &self.trace.messages[at];
            node = message.from as usize;
            hops.push((at, message.sent_us.saturating_sub(self.reached[&node].0)));
        }
        hops.reverse();
        hops
    }
}

/// Describes the route of a value to its last node. `None` if the route is unknown, or took less than `min_ms` and so
/// does not explain the latency.
pub(crate) fn slow_value(history: &History, trace: &Trace, slow: &Slow, min_ms: f64) -> Option<Example> {
    let Slow { value, last_node, .. } = *slow;
    let spread = Spread::of(history, trace, value)?;
    let hops = spread.hops(last_node);
    let total_ms = spread.reached.get(&last_node)?.0.saturating_sub(spread.add.invoked_us) / 1_000;
    if hops.is_empty() || (total_ms as f64) < min_ms || Learning::of(history, trace).is_unexplained {
        return None;
    }
    let waited_ms = hops.iter().map(|(_, waited_us)| waited_us).sum::<Micros>() / 1_000;
    let network_ms = total_ms.saturating_sub(waited_ms);
    let mut evidence = Evidence::of_value(value).with([Event::Request(spread.add.index)]);
    for (number, (message, waited_us)) in (1..).zip(&hops) {
        evidence =
            evidence.noted(Event::Message(*message), format!("hop {number}, after waiting {} ms", waited_us / 1_000));
    }
    let route = if hops.len() == 1 { "1 hop".to_owned() } else { format!("{} hops", hops.len()) };
    let cause = if waited_ms > network_ms || (network_ms as f64) < min_ms && 4 * waited_ms > total_ms {
        Some(format!(
            "nodes kept {value} for {waited_ms} ms before forwarding it, and its {route} took {network_ms} ms. Send \
             batches more often, or over fewer hops."
        ))
    } else {
        (hops.len() > 1).then(|| {
            format!(
                "{value} needed {route}, which took {network_ms} ms, and waited {waited_ms} ms in nodes. Use shorter \
                 routes, such as a shallow tree; a node may ignore `topology`."
            )
        })
    };
    let text = format!("The slowest value, {value}, took {total_ms} ms from n{} to n{last_node}.", spread.add.node);
    // A fault can force a detour or a wait.
    Some(Example { text, evidence, cause: cause.filter(|_| trace.faults.is_empty()) })
}
