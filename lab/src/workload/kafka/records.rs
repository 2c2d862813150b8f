//! Collects the observations of a run by key.

use std::collections::{BTreeMap, BTreeSet};

use crate::check::view::View;
use crate::history::{Answer, Call, Op, Outcome};
use crate::settings::Micros;

/// A message that a client sent.
pub(super) struct Sent<'a> {
    pub(super) op: &'a Op,
    /// Its offset, from the acknowledgement or from a poll.
    pub(super) offset: Option<i64>,
    pub(super) is_acknowledged: bool,
    /// Whether it definitely failed.
    pub(super) has_failed: bool,
    /// When the first poll that returned it completed.
    pub(super) polled_us: Option<Micros>,
}

/// What a poll returned for one key.
pub(super) struct Polled<'a> {
    pub(super) op: &'a Op,
    pub(super) key: u64,
    /// The requested offset.
    pub(super) from: Option<i64>,
    /// Offsets and messages, in the order of the reply.
    pub(super) list: &'a [(i64, i64)],
    /// A poll and its commit are one operation, so if the commit does not succeed, the messages count as unread.
    pub(super) failed_commit: Option<&'a Op>,
}

/// All observations of a run.
pub(super) struct Records<'a> {
    pub(super) view: &'a View<'a>,
    /// For each key: its occupied offsets, and the messages that were seen at each.
    pub(super) logs: BTreeMap<u64, BTreeMap<i64, BTreeSet<i64>>>,
    /// The rank of each occupied offset within its key.
    ranks: BTreeMap<(u64, i64), usize>,
    /// By key and message.
    pub(super) sent: BTreeMap<(u64, i64), Sent<'a>>,
    pub(super) polls: Vec<Polled<'a>>,
}

impl<'a> Records<'a> {
    pub(super) fn new(view: &'a View<'a>) -> Self {
        let mut records =
            Self { view, logs: BTreeMap::new(), ranks: BTreeMap::new(), sent: BTreeMap::new(), polls: Vec::new() };
        for op in &view.history.ops {
            records.add(op);
        }

        let places =
            records.logs.iter().flat_map(|(key, log)| log.keys().enumerate().map(|(at, offset)| ((*key, *offset), at)));
        records.ranks = places.collect();
        records.find_in_polls();
        records
    }

    fn add(&mut self, op: &'a Op) {
        match (&op.call, &op.outcome) {
            (Call::Send { key, value }, outcome) => {
                let offset = if let Some(Answer::Offset(offset)) = op.answer() { Some(*offset) } else { None };
                if let Some(offset) = offset {
                    self.occupy(*key, offset, *value);
                }

                let is_acknowledged = offset.is_some();
                let has_failed = matches!(outcome, Outcome::Fail { .. });
                self.sent.insert((*key, *value), Sent { op, offset, is_acknowledged, has_failed, polled_us: None });
            }
            (Call::Poll(asked), Outcome::Ok { answer: Answer::Messages(messages) }) => {
                for (key, list) in messages {
                    for (offset, value) in list {
                        self.occupy(*key, *offset, *value);
                    }
                    let from = asked.iter().find(|(asked, _)| asked == key).map(|(_, offset)| *offset);
                    self.polls.push(Polled { op, key: *key, from, list, failed_commit: None });
                }
            }
            // A commit that was not sent, because the node was down, does not count.
            (Call::Commit(_), Outcome::Fail { code: 0.., .. } | Outcome::Info { .. }) => {
                let mut own = self.polls.iter_mut().rev().filter(|poll| poll.op.client == op.client).peekable();
                let latest = own.peek().map(|poll| poll.op.index);
                for poll in own.take_while(|poll| Some(poll.op.index) == latest) {
                    poll.failed_commit = Some(op);
                }
            }
            _ => {}
        }
    }

    fn occupy(&mut self, key: u64, offset: i64, value: i64) {
        self.logs.entry(key).or_default().entry(offset).or_default().insert(value);
    }

    /// Completes each sent message with what the polls show of it.
    fn find_in_polls(&mut self) {
        for poll in self.polls.iter().filter(|poll| poll.failed_commit.is_none()) {
            for (offset, value) in poll.list {
                let Some(sent) = self.sent.get_mut(&(poll.key, *value)) else { continue };
                sent.offset.get_or_insert(*offset);
                let ended_us = poll.op.completed_us;
                sent.polled_us = Some(sent.polled_us.map_or(ended_us, |before| before.min(ended_us)));
            }
        }
    }

    /// The number of occupied offsets in `(from, to]`. Negative if `to` precedes `from`.
    pub(super) fn step(&self, key: u64, from: i64, to: i64) -> i64 {
        let rank = |offset| self.ranks.get(&(key, offset)).map(|rank| *rank as i64);
        rank(to).zip(rank(from)).map_or(1, |(to, from)| to - from)
    }

    /// The sends of the messages that were seen at an offset.
    pub(super) fn sends(&self, key: u64, offset: i64) -> impl Iterator<Item = &'a Op> {
        let values = self.logs.get(&key).and_then(|log| log.get(&offset)).into_iter().flatten();
        values.filter_map(move |value| Some(self.sent.get(&(key, *value))?.op))
    }

    /// The first poll that returned a matching offset and message of a key.
    pub(super) fn poll_with(&self, key: u64, matches: impl Fn(&(i64, i64)) -> bool) -> Option<usize> {
        self.polls.iter().find(|poll| poll.key == key && poll.list.iter().any(&matches)).map(|poll| poll.op.index)
    }

    /// Lists the occupied offsets strictly between two offsets.
    pub(super) fn between(&self, key: u64, from: i64, to: i64) -> String {
        let inside = self.logs.get(&key).into_iter().flat_map(|log| log.range(from.saturating_add(1)..to));
        let all: Vec<String> = inside.map(|(offset, _)| offset.to_string()).take(4).collect();
        if all.len() > 3 { format!("{}, …", all[..3].join(", ")) } else { all.join(", ") }
    }

    pub(super) fn place(&self, op: &Op) -> String {
        self.view.place(op)
    }
}
