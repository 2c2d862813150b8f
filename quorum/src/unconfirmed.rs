//! Which of the leader's data a quorum may be missing, so that a read of it has to wait (rule *Read index*).

use std::hash::{DefaultHasher, Hasher as _};

use rumormill_core::storage::Heap;
use rumormill_core::{Member, ServiceApi as _};

use crate::ballot::Frontiers;

/// Keys that share a slot wait for each other's changes.
const SLOTS: usize = 8_192;

fn slot_of(key: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish() as usize % SLOTS
}

/// The sequence number of this node's latest change of each key, or a later one.
#[derive(Debug)]
pub(crate) struct OwnChanges {
    slots: Box<[u64]>,
    /// The latest change whose keys are unknown, among those up to `known`.
    of_any_key: u64,
    /// The latest change whose keys are known.
    known: Option<u64>,
}

impl OwnChanges {
    pub(crate) fn new() -> Self {
        Self { slots: vec![0; SLOTS].into(), of_any_key: 0, known: None }
    }

    /// Records that the changes after `before`, up to `latest`, concern only these keys.
    pub(crate) fn note<'k>(&mut self, before: u64, latest: u64, keys: impl Iterator<Item = &'k [u8]>) {
        if self.known != Some(before) {
            self.of_any_key = before;
        }
        self.known = Some(latest);
        for key in keys {
            self.slots[slot_of(key)] = latest;
        }
    }

    /// Sequence numbers go back when a full disk rolls changes back, and are then used for other keys.
    pub(crate) fn note_latest(&mut self, latest: u64) {
        self.known.take_if(|known| *known > latest);
    }

    /// The latest change that may concern one of these keys. `latest` is that of any key.
    pub(crate) fn latest_of<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, latest: u64) -> u64 {
        if self.known != Some(latest) {
            return latest;
        }
        keys.map(|key| self.slots[slot_of(key)]).fold(self.of_any_key, u64::max).min(latest)
    }
}

/// The changes of other members, such as those that embed the library.
#[derive(Debug, Default)]
pub(crate) struct OtherChanges {
    rows: Frontiers,
    /// The first round that has included them.
    round_id: u64,
}

fn other_rows(member: &Member<Heap>) -> impl Iterator<Item = (u64, u64)> {
    let own = member.own_row().map(|row| row.hash);
    member.awake_rows().filter(move |row| Some(row.hash) != own).map(|row| (row.hash, row.highest()))
}

impl OtherChanges {
    fn are_current(&self, member: &Member<Heap>) -> bool {
        other_rows(member).eq(self.rows.iter().copied())
    }

    pub(crate) fn include_in_round(&mut self, round_id: u64, member: &Member<Heap>) {
        if !self.are_current(member) {
            *self = Self { rows: other_rows(member).collect(), round_id };
        }
    }

    pub(crate) fn are_confirmed(&self, confirmed_id: u64, member: &Member<Heap>) -> bool {
        self.round_id <= confirmed_id && self.are_current(member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> impl Iterator<Item = &[u8]> {
        [name.as_bytes()].into_iter()
    }

    #[test]
    fn a_change_of_unknown_keys_concerns_every_key() {
        let mut changes = OwnChanges::new();
        changes.note(0, 1, key("a"));
        assert_eq!([changes.latest_of(key("a"), 1), changes.latest_of(key("b"), 1)], [1, 0]);

        // Nobody reports the keys of change 2.
        assert_eq!(changes.latest_of(key("b"), 2), 2);
        changes.note(2, 3, key("a"));
        assert_eq!([changes.latest_of(key("a"), 3), changes.latest_of(key("b"), 3)], [3, 2]);
    }

    #[test]
    fn a_number_that_is_used_again_after_a_rollback_concerns_every_key() {
        let mut changes = OwnChanges::new();
        changes.note(0, 1, key("a"));

        changes.note_latest(0);

        assert_eq!(changes.latest_of(key("b"), 1), 1);
    }
}
