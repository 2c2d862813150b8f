//! Checks in gossip messages that incarnation numbers and sequence numbers are never reused, and that timestamps never
//! decrease from one change to the next.
//!
//! One change may have an older timestamp: a repeated deletion carries the timestamp of the late write that it removes.
//! Timestamps are not checked once clocks have been over a minute apart, or if nodes
//! delete entries on their own with the entries' timestamps.
//!
//! A node that restarts with its disk continues the sequence numbers of its previous incarnation, so it violates these
//! rules if it sent something that was not yet durable.

use std::collections::{BTreeMap, HashMap, HashSet};

use super::observe::{Change, Observed};

/// The maximum number of changes remembered. Beyond it, only incarnations are checked.
const CHANGES_MAX: usize = 1 << 20;
const RECENT_CHANGES: usize = 512;

/// The node, epoch and sequence number of a change.
type Dot = (usize, u64, u64);

#[derive(Debug)]
pub(super) struct Numbers {
    /// The process that first used each incarnation of a node.
    incarnations: HashMap<(usize, u64), usize>,
    /// The content of each change.
    changes: BTreeMap<Dot, u64>,
    /// Some of these changes, indexed by their content. Each is sent many times, and the lookup above is slow.
    recent: Vec<Option<Change>>,
    /// The timestamps of all changes.
    stamps: HashSet<u64>,
    /// Each timestamp under the first change that has shown it, which leaves out repeated deletions.
    first_stamps: BTreeMap<Dot, u64>,
    pub(super) stamps_may_decrease: bool,
}

/// A number that violates the rules.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reuse {
    /// The node that created the number, whichever node has forwarded it.
    pub(super) author: usize,
    pub(super) description: String,
}

impl Numbers {
    pub(super) fn new(stamps_may_decrease: bool) -> Self {
        Self {
            stamps_may_decrease,
            recent: vec![None; RECENT_CHANGES],
            incarnations: HashMap::new(),
            changes: BTreeMap::new(),
            stamps: HashSet::new(),
            first_stamps: BTreeMap::new(),
        }
    }

    /// Checks a message sent by process `process` of a node, and returns its violations.
    pub(super) fn check_message(&mut self, node: usize, process: usize, seen: &Observed) -> Vec<Reuse> {
        let mut violations = Vec::new();
        if let Some(incarnation) = seen.incarnation {
            let first = *self.incarnations.entry((node, incarnation)).or_insert(process);
            if first != process {
                let description = format!("incarnation {incarnation} was already used by an earlier process");
                violations.push(Reuse { author: node, description });
            }
        }

        for change in &seen.changes {
            if let Some(description) = self.check_change(change) {
                violations.push(Reuse { author: change.node, description });
            }
        }
        violations
    }

    /// Clears the records of a node that lost its disk and whose clock may be wrong. It may reuse an incarnation until
    /// its peers correct it.
    pub(super) fn forget(&mut self, node: usize) {
        self.incarnations.retain(|(other, _), _| *other != node);
        self.recent.fill(None);
        self.changes.retain(|(other, _, _), _| *other != node);
        self.first_stamps.retain(|(other, _, _), _| *other != node);
    }

    /// Checks one change. A change may be sent repeatedly, but always with the same content.
    fn check_change(&mut self, change: &Change) -> Option<String> {
        let Change { node, epoch, seq, content, .. } = *change;
        let recent = &mut self.recent[content as usize % RECENT_CHANGES];
        if matches!(recent, Some(recent) if recent == change) {
            return None;
        }

        let at = (node, epoch, seq);
        if let Some(known) = self.changes.get(&at) {
            let is_other = *known != content;
            return is_other.then(|| format!("change {seq} of n{node}@{epoch} previously had different content"));
        }
        if self.changes.len() >= CHANGES_MAX {
            return None;
        }

        *recent = Some(*change);
        self.changes.insert(at, content);
        if self.stamps_may_decrease {
            return None;
        }
        self.check_timestamp(change)
    }

    /// Compares a new change's timestamp with those of the nearest known changes in its row.
    fn check_timestamp(&mut self, change: &Change) -> Option<String> {
        let Change { node, epoch, seq, .. } = *change;
        let stamp_us = change.stamp_us?;
        let is_new_stamp = self.stamps.insert(stamp_us);
        if !is_new_stamp {
            return None;
        }

        self.first_stamps.insert((node, epoch, seq), stamp_us);

        let earlier = self.first_stamps.range((node, epoch, 0)..(node, epoch, seq)).next_back();
        let later = self.first_stamps.range((node, epoch, seq + 1)..=(node, epoch, u64::MAX)).next();
        let is_out_of_order = |((_, _, other), other_us): &(&Dot, &u64)| (*other < seq) != (**other_us < stamp_us);
        let ((_, _, other), other_us) = earlier.into_iter().chain(later).find(is_out_of_order)?;
        Some(format!("change {seq} of n{node}@{epoch} has timestamp {stamp_us}, and change {other} has {other_us}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(seq: u64, content: u64, stamp_us: Option<u64>) -> Observed {
        let change = Change { node: 1, epoch: 7, seq, content, stamp_us };
        Observed { incarnation: Some(7), changes: vec![change], ..Observed::default() }
    }

    #[test]
    fn reused_number_is_detected_from_any_sender() {
        let mut numbers = Numbers::new(false);
        assert_eq!(numbers.check_message(1, 0, &change(1, 42, None)), []);
        assert_eq!(numbers.check_message(2, 0, &change(1, 42, None)), []);
        let description = "change 1 of n1@7 previously had different content".to_owned();
        assert_eq!(numbers.check_message(2, 0, &change(1, 43, None)), [Reuse { author: 1, description }]);
    }

    #[test]
    fn decreasing_stamps_are_detected_in_any_order() {
        let mut numbers = Numbers::new(false);
        for (seq, stamp_us) in [(5, 50), (1, 10), (3, 30)] {
            assert_eq!(numbers.check_message(1, 0, &change(seq, seq, Some(stamp_us))), []);
        }
        assert_eq!(numbers.check_message(1, 0, &change(4, 4, Some(29))).len(), 1);
        assert_eq!(numbers.check_message(1, 0, &change(2, 2, Some(31))).len(), 1);
    }

    #[test]
    fn repeated_deletion_may_reuse_the_writes_stamp() {
        let mut numbers = Numbers::new(false);
        for (node, seq, stamp_us) in [(2, 1, 20), (1, 1, 30), (1, 2, 20)] {
            let change = Change { node, epoch: 7, seq, content: seq, stamp_us: Some(stamp_us) };
            assert_eq!(numbers.check_message(1, 0, &Observed { changes: vec![change], ..Observed::default() }), []);
        }
        assert_eq!(numbers.check_message(1, 0, &change(3, 3, Some(19))).len(), 1);
    }

    #[test]
    fn a_change_is_not_compared_with_a_repeated_deletion_that_has_overtaken_it() {
        let mut numbers = Numbers::new(false);
        for (seq, stamp_us) in [(1, 20), (4, 20), (5, 50), (2, 30)] {
            assert_eq!(numbers.check_message(1, 0, &change(seq, seq, Some(stamp_us))), []);
        }
        assert_eq!(numbers.check_message(1, 0, &change(3, 3, Some(51))).len(), 1);
    }

    #[test]
    fn an_incarnation_belongs_to_one_process() {
        let mut numbers = Numbers::new(false);
        assert_eq!(numbers.check_message(1, 0, &change(1, 1, None)), []);
        assert_eq!(numbers.check_message(2, 1, &change(1, 1, None)), []);
        assert_eq!(numbers.check_message(1, 1, &change(1, 1, None)).len(), 1);
    }
}
