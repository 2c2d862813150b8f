//! Follows a value of a set from node to node, and explains a slow one by its hops and waits.

use std::collections::{BTreeMap, BTreeSet};

use super::{Event, Evidence, Example};
use crate::history::{Answer, Call, History, Op};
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
        // Pairs of a value and a node that got it from a client.
        let mut added = BTreeSet::new();
        let mut reads = BTreeMap::new();
        for op in &history.ops {
            if let Call::Add(value) = op.call {
                added.insert((value, op.node));
            } else if let Some(Answer::Elements(values)) = op.answer() {
                reads.insert(op.node, values);
            }
        }

        // Pairs of a node and a value that it must have learned from a peer.
        let mut unexplained = BTreeSet::new();
        for (node, values) in reads {
            // No client added a preloaded or an invented value.
            let is_added = |value: i64| added.range((value, 0)..=(value, usize::MAX)).next().is_some();
            let foreign =
                values.to_vec().into_iter().filter(|value| is_added(*value) && !added.contains(&(*value, node)));
            unexplained.extend(foreign.map(|value| (node, value)));
        }

        // The first message that delivered such a value explains it.
        let mut learning = Self::default();
        for (at, message) in trace.messages.iter().enumerate() {
            if !matches!(trace.journeys.end(at), Some((End::Arrived, _))) {
                continue;
            }
            let node = message.to as usize;
            for (first, last) in trace.journeys.values(at).into_iter().flatten() {
                while let Some(&(_, value)) = unexplained.range((node, first)..=(node, last)).next() {
                    unexplained.remove(&(node, value));
                    learning.from_messages.insert(node);
                    learning.is_forwarded |= !added.contains(&(value, message.from as usize));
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
    /// In order of sending.
    pub carriers: Vec<Carrier>,
    /// The value's first arrival at each node that it has reached.
    pub reached: BTreeMap<usize, Arrival>,
}

/// A message with the value.
#[derive(Clone, Copy)]
pub(crate) struct Carrier {
    pub message: usize,
    pub from: usize,
    pub to: usize,
    pub end: End,
}

#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub at_us: Micros,
    /// The message that brought the value; `None` if a client did.
    pub message: Option<usize>,
}

/// One step of a value's route.
pub(crate) struct Hop {
    pub message: usize,
    /// How long the sender kept the value.
    waited_us: Micros,
}

impl<'a> Spread<'a> {
    /// Ignores messages from a node that cannot have the value yet, in which the same integer means something else.
    pub(crate) fn of(history: &'a History, trace: &'a Trace, value: i64) -> Option<Self> {
        let adds = history.ops.iter().filter(|op| op.call == Call::Add(value) && op.may_have_happened());
        let add = adds.clone().next()?;
        // In reverse, so that each node's first add remains.
        let mut reached = BTreeMap::new();
        reached.extend(adds.rev().map(|op| (op.node, Arrival { at_us: op.invoked_us, message: None })));

        let mut carriers = Vec::new();
        for (message, sent) in trace.messages.iter().enumerate().filter(|(at, _)| trace.journeys.carried(*at, value)) {
            let from = sent.from as usize;
            let to = sent.to as usize;
            if reached.get(&from).is_none_or(|arrival| arrival.at_us > sent.sent_us) {
                continue;
            }

            let (end, took_us) = trace.journeys.end(message)?;
            carriers.push(Carrier { message, from, to, end });
            if end == End::Arrived {
                let at_us = sent.sent_us + took_us;
                if reached.get(&to).is_none_or(|first| at_us < first.at_us) {
                    reached.insert(to, Arrival { at_us, message: Some(message) });
                }
            }
        }
        Some(Self { trace, add, carriers, reached })
    }

    /// Whether a node that had the value from a peer sent it to a third node.
    pub(crate) fn is_forwarded(&self) -> bool {
        self.carriers.iter().any(|sent| self.reached[&sent.from].message.is_some() && sent.to != self.add.node)
    }

    /// The route by which the value first came to a node.
    pub(crate) fn hops(&self, mut node: usize) -> Vec<Hop> {
        let mut hops = Vec::new();
        while let Some(&Arrival { message: Some(message), .. }) = self.reached.get(&node)
            && hops.len() < self.reached.len()
        {
            let sent = &self.trace.messages[message];
            node = sent.from as usize;
            hops.push(Hop { message, waited_us: sent.sent_us.saturating_sub(self.reached[&node].at_us) });
        }
        hops.reverse();
        hops
    }
}

/// Describes the route of a value to its last node. `None` if the route is unknown, or took less than `min_ms` and so
/// does not explain the latency.
pub(crate) fn slow_value(
    history: &History,
    trace: &Trace,
    value: i64,
    last_node: usize,
    min_ms: f64,
) -> Option<Example> {
    let spread = Spread::of(history, trace, value)?;
    let hops = spread.hops(last_node);
    let total_ms = spread.reached.get(&last_node)?.at_us.saturating_sub(spread.add.invoked_us) / 1_000;
    if hops.is_empty() || (total_ms as f64) < min_ms || Learning::of(history, trace).is_unexplained {
        return None;
    }

    let mut evidence = Evidence::of_value(value).with([Event::Request(spread.add.index)]);
    for (number, hop) in (1..).zip(&hops) {
        let note = format!("hop {number}, after waiting {} ms", hop.waited_us / 1_000);
        evidence = evidence.noted(Event::Message(hop.message), note);
    }

    // A fault can force a detour or a wait.
    let cause = if trace.faults.is_empty() { explain_delay(value, &hops, total_ms, min_ms) } else { None };
    let text = format!("The slowest value, {value}, took {total_ms} ms from n{} to n{last_node}.", spread.add.node);
    Some(Example { text, evidence, cause })
}

/// Blames a latency above `limit_ms` on the waits in nodes or on the number of hops.
fn explain_delay(value: i64, hops: &[Hop], total_ms: u64, limit_ms: f64) -> Option<String> {
    let waited_ms = hops.iter().map(|hop| hop.waited_us).sum::<Micros>() / 1_000;
    let network_ms = total_ms.saturating_sub(waited_ms);
    let are_waits_decisive = (network_ms as f64) < limit_ms && 4 * waited_ms > total_ms;

    let route = if hops.len() == 1 { "1 hop".to_owned() } else { format!("{} hops", hops.len()) };
    if waited_ms > network_ms || are_waits_decisive {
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
    }
}
