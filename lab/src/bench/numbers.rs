//! Checks in gossip messages that session numbers and sequence numbers are never reused, and that timestamps never
//! decrease from one change to the next.
//!
//! One change may have an older timestamp: a repeated deletion carries the timestamp of the late write that it removes.
//! Timestamps are not checked if a clock that is wrong by minutes or more can be corrected during the run, or if nodes
//! delete entries on their own with the entries' timestamps.
//!
//! A node that restarts with its disk continues the sequence numbers of its previous incarnation, so it violates these
//! rules if it sent something that was not yet durable.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::observe::{Change, Seen};

/// The most changes that are remembered. Beyond that only sessions are watched.
const CHANGES_MAX: usize = 1 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Numbers {
    /// The process of a node that showed a session first.
    sessions: HashMap<(usize, u64), usize>,
    /// Changes by node, life and number.
    changes: BTreeMap<(usize, u64, u64), (u64, Option<u64>)>,
    /// The stamps of all changes.
    stamps: HashSet<u64>,
    stamps_go_back: bool,
}

impl Numbers {
    pub(super) fn new(stamps_go_back: bool) -> Self {
        Self { stamps_go_back, ..Self::default() }
    }

    /// The process `process` of a node sends a message. Gives what is wrong with its numbers, in words.
    pub(super) fn sends(&mut self, node: usize, process: usize, seen: &Seen) -> Option<String> {
        let mut wrong = None;
        if let Some(session) = seen.incarnation {
            let first = *self.sessions.entry((node, session)).or_insert(process);
            if first != process {
                wrong = Some(format!("session {session} was already used by an earlier process"));
            }
        }
        seen.changes.iter().filter_map(|change| self.shows(change)).last().or(wrong)
    }

    /// A node has lost its disk, and its clock may be wrong. So it may take a session that it has had, until its peers tell it.
    pub(super) fn forget(&mut self, node: usize) {
        self.sessions.retain(|(other, _), _| *other != node);
        self.changes.retain(|(other, _, _), _| *other != node);
    }

    /// A message has a change. The same one may come again, with the same content.
    fn shows(&mut self, change: &Change) -> Option<String> {
        let Change { node, life, seq, content, stamp_us } = *change;
        let at = (node, life, seq);
        if let Some((before, _)) = self.changes.get(&at) {
            let is_other = *before != content;
            return is_other.then(|| format!("change {seq} of n{node}@{life} previously had different content"));
        }
        if self.changes.len() >= CHANGES_MAX {
            return None;
        }
        self.changes.insert(at, (content, stamp_us));
        let stamp_us = stamp_us.filter(|_| !self.stamps_go_back)?;
        if !self.stamps.insert(stamp_us) {
            // The stamp of another change.
            return None;
        }
        let stamp = |(at, (_, stamp_us)): (&(usize, u64, u64), &(u64, Option<u64>))| Some((at.2, (*stamp_us)?));
        let earlier = self.changes.range((node, life, 0)..at).next_back().and_then(stamp);
        let later = self.changes.range((node, life, seq + 1)..=(node, life, u64::MAX)).next().and_then(stamp);
        // The writes of one transaction have one stamp.
        let is_behind =
            |(other, other_us): &(u64, u64)| *other_us != stamp_us && (*other < seq) != (*other_us < stamp_us);
        let (other, other_us) = earlier.into_iter().chain(later).find(is_behind)?;
        Some(format!("change {seq} of n{node}@{life} has timestamp {stamp_us}, and change {other} has {other_us}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(seq: u64, content: u64, stamp_us: Option<u64>) -> Seen {
        let change = Change { node: 1, life: 7, seq, content, stamp_us };
        Seen { incarnation: Some(7), changes: vec![change], ..Seen::default() }
    }

    #[test]
    fn a_number_with_another_content_is_noticed_whoever_sends_it() {
        let mut numbers = Numbers::default();
        assert_eq!(numbers.sends(1, 0, &change(1, 42, None)), None);
        assert_eq!(numbers.sends(2, 0, &change(1, 42, None)), None);
        let said = numbers.sends(2, 0, &change(1, 43, None)).unwrap();
        assert!(said.contains("change 1 of n1@7 previously had different content"), "{said}");
    }

    #[test]
    fn stamps_never_go_back_in_whatever_order_the_changes_come() {
        let mut numbers = Numbers::default();
        for (seq, stamp_us) in [(5, 50), (1, 10), (3, 30)] {
            assert_eq!(numbers.sends(1, 0, &change(seq, seq, Some(stamp_us))), None);
        }
        assert!(numbers.sends(1, 0, &change(4, 4, Some(29))).is_some());
        assert!(numbers.sends(1, 0, &change(2, 2, Some(31))).is_some());
    }

    #[test]
    fn a_key_that_is_deleted_again_has_the_stamp_of_the_write() {
        let mut numbers = Numbers::default();
        for (node, seq, stamp_us) in [(2, 1, 20), (1, 1, 30), (1, 2, 20)] {
            let change = Change { node, life: 7, seq, content: seq, stamp_us: Some(stamp_us) };
            assert_eq!(numbers.sends(1, 0, &Seen { changes: vec![change], ..Seen::default() }), None);
        }
        assert!(numbers.sends(1, 0, &change(3, 3, Some(19))).is_some());
    }

    #[test]
    fn a_session_belongs_to_one_process() {
        let mut numbers = Numbers::default();
        assert_eq!(numbers.sends(1, 0, &change(1, 1, None)), None);
        assert_eq!(numbers.sends(2, 1, &change(1, 1, None)), None);
        assert!(numbers.sends(1, 1, &change(1, 1, None)).is_some());
    }
}
