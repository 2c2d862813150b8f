//! Finds a node that keeps resending values on a timer, although they have arrived.
//!
//! With a pause of seconds, a run has only a few copies of each message. The proof is therefore that several messages
//! are repeated, and that the repetition of none has ended.

use std::collections::{BTreeMap, BTreeSet};

use super::journeys::End;
use super::{PeerMessage, Trace};
use crate::settings::{Micros, SECOND};

/// A correct node acknowledges a value within this time of its arrival, even if a heal has just flooded it.
pub(crate) const BACKLOG_US: Micros = 5 * SECOND;
/// Periodic gossip repeats only its newest state, and perhaps a heartbeat. Retries repeat at least this many messages.
const MIN_REPEATED: usize = 3;
/// Copies with a shorter pause look like a forwarding loop.
const MIN_PAUSE_US: Micros = SECOND / 10;
/// A copy that is sent this soon after the same values arrived may have been forwarded.
const FORWARDING_US: Micros = SECOND / 50;
/// An acknowledgement is sent within this time, and a timer is at most this late.
const SLACK_US: Micros = SECOND;
/// The factor by which a pause may exceed the previous one.
const MAX_BACKOFF: f64 = 4.0;

/// The ranges of the values in a message.
type Content = Vec<(i64, i64)>;

/// The messages that a node keeps resending to a peer.
pub(crate) struct Repeats {
    pub from: usize,
    pub to: usize,
    /// The number of different messages.
    pub count: usize,
    /// The first value of the oldest of them.
    pub value: i64,
    /// The copies of that message that have arrived, as indices into [`Trace::messages`].
    pub copies: Vec<usize>,
    /// The time between its last two copies.
    pub pause_us: Micros,
}

/// The messages of a run up to the final reads.
#[derive(Default)]
struct Traffic {
    /// By sender and receiver, the indices of the messages with each content.
    sent: BTreeMap<(u32, u32), BTreeMap<Content, Vec<usize>>>,
    /// When a node has received each content.
    arrivals: BTreeMap<(u32, Content), BTreeSet<Micros>>,
    /// The sender, the receiver and the time of each dropped message.
    drops: BTreeSet<(u32, u32, Micros)>,
}

impl Trace {
    /// The first link on which values are resent without end. `None` also if not all messages were recorded.
    pub(crate) fn endless_repeats(&self) -> Option<Repeats> {
        let traffic = self.traffic()?;
        traffic.sent.values().find_map(|contents| self.repeats_on_link(&traffic, contents))
    }

    /// Whether the repeated message is a request, and the peer replies to none. Only that tells retries from a
    /// forwarding loop whose nodes send on a timer.
    pub(crate) fn is_never_acknowledged(&self, repeats: &Repeats) -> bool {
        let entries = &self.journeys.log.entries;
        let first = entries.iter().find(|entry| entry.message == repeats.copies.first().copied());
        let is_request = first.is_some_and(|entry| entry.json()["msg_id"].is_i64());

        let way_back = (Some(repeats.to), Some(repeats.from));
        let mut from_peer = entries.iter().filter(|entry| (entry.from.server(), entry.to.server()) == way_back);
        is_request && from_peer.all(|entry| entry.json()["in_reply_to"].is_null())
    }

    fn traffic(&self) -> Option<Traffic> {
        let mut traffic = Traffic::default();
        for (at, message) in self.messages.iter().enumerate().take_while(|(_, sent)| sent.sent_us < self.final_us) {
            let PeerMessage { from, to, sent_us, .. } = *message;
            let content: Content = self.journeys.values(at)?.collect();
            let arrived_us = self.arrived_us(at);
            if arrived_us.is_none() {
                traffic.drops.insert((from, to, sent_us));
            }
            if content.is_empty() {
                continue;
            }

            traffic.arrivals.entry((to, content.clone())).or_default().extend(arrived_us);
            traffic.sent.entry((from, to)).or_default().entry(content).or_default().push(at);
        }
        Some(traffic)
    }

    fn arrived_us(&self, message: usize) -> Option<Micros> {
        let (end, took_us) = self.journeys.end(message)?;
        (end == End::Arrived).then(|| self.messages[message].sent_us + took_us)
    }

    fn repeats_on_link(&self, traffic: &Traffic, contents: &BTreeMap<Content, Vec<usize>>) -> Option<Repeats> {
        let mut repeated = Vec::new();
        for (content, sent) in contents {
            let copies: Vec<usize> =
                sent.iter().copied().filter(|at| self.could_be_acknowledged(traffic, *at)).collect();
            let [first, .., last] = copies[..] else { continue };
            if self.messages[last].sent_us < self.messages[first].sent_us + BACKLOG_US {
                continue;
            }

            // A node that has stopped repeating one message will stop repeating the others too.
            let pause_us = self.pause_if_ongoing(sent)?;
            let forwarded = copies.iter().filter(|at| self.may_be_forwarded(traffic, content, **at)).count();
            if pause_us >= MIN_PAUSE_US && 2 * forwarded < copies.len() {
                let PeerMessage { from, to, .. } = self.messages[first];
                let (value, _) = content[0];
                repeated.push(Repeats { from: from as usize, to: to as usize, count: 1, value, copies, pause_us });
            }
        }

        let count = repeated.len();
        let oldest = repeated.into_iter().min_by_key(|repeats| repeats.copies[0])?;
        (count >= MIN_REPEATED).then_some(Repeats { count, ..oldest })
    }

    /// Whether a message has arrived, and the network has dropped nothing that may have been its acknowledgement.
    fn could_be_acknowledged(&self, traffic: &Traffic, message: usize) -> bool {
        let PeerMessage { from, to, .. } = self.messages[message];
        let Some(arrived_us) = self.arrived_us(message) else { return false };
        traffic.drops.range((to, from, arrived_us)..=(to, from, arrived_us + SLACK_US)).next().is_none()
    }

    fn may_be_forwarded(&self, traffic: &Traffic, content: &Content, message: usize) -> bool {
        let PeerMessage { from, sent_us, .. } = self.messages[message];
        let arrivals = traffic.arrivals.get(&(from, content.clone()));
        arrivals.is_some_and(|times| times.range(sent_us.saturating_sub(FORWARDING_US)..=sent_us).next().is_some())
    }

    /// The last pause between some messages, unless another one was overdue at the final reads.
    fn pause_if_ongoing(&self, sent: &[usize]) -> Option<Micros> {
        let mut times = sent.iter().rev().map(|at| self.messages[*at].sent_us);
        let last_us = times.next()?;
        let previous_us = times.next()?;
        let pause_us = last_us - previous_us;

        let earlier_pause_us = times.next().map_or(pause_us, |earlier_us| previous_us - earlier_us);
        let backoff = (pause_us as f64 / earlier_pause_us.max(1) as f64).clamp(1.0, MAX_BACKOFF);
        let next_us = last_us + (pause_us as f64 * backoff) as Micros;
        (next_us + SLACK_US >= self.final_us).then_some(pause_us)
    }
}
