//! Tracks which nodes may still store the value of a deleted key, although their version vector covers the deletion.
//!
//! A node that has missed a purged tombstone receives only a skip for its dot. With the keyspace, it then asks
//! the others which of its values are dead. Until they have answered, it does not know of the deletion, which is
//! therefore lost if they all die. The lab cannot see when such a resync pass ends, so only the tombstone itself, or the
//! loss of the node's state, clears a value here.

use std::collections::HashMap;

use super::observe::{Dot, MapEntry};
use crate::settings::Micros;

/// The newest tombstone of a key that has reached a node.
#[derive(Clone, Copy, Debug)]
struct Tombstone {
    stamp_us: u64,
    /// When it arrived; 0 if it is known to be durable.
    since_us: Micros,
    /// `None` on the node that has deleted the key.
    dot: Option<Dot>,
}

/// What has reached one node of one key.
#[derive(Clone, Copy, Debug, Default)]
struct Key {
    has_value: bool,
    tombstone: Option<Tombstone>,
}

/// The writes and tombstones that have reached one node since it last lost its state.
#[derive(Clone, Debug, Default)]
pub(super) struct Tombstones {
    keys: HashMap<u64, Key>,
    /// By node and epoch, the highest dot that was skipped in place of a possible tombstone.
    skipped_to: HashMap<(usize, u64), u64>,
}

impl Tombstones {
    pub(super) fn note_value(&mut self, key: u64) {
        self.keys.entry(key).or_default().has_value = true;
    }

    /// Records the tombstones of a message, and the skips that may hide others.
    pub(super) fn note_received(&mut self, entries: &[MapEntry], purged: &[Dot], now: Micros) {
        for &MapEntry { dot, key, deleted_us } in entries {
            // A node ignores an old entry whose dot it has marked, even a tombstone that it never had.
            let may_be_marked = self.skipped_to.get(&(dot.node, dot.epoch)).is_some_and(|seq| dot.seq <= *seq);
            if !may_be_marked && let Some(stamp_us) = deleted_us {
                self.note_tombstone(key, Tombstone { stamp_us, since_us: now, dot: Some(dot) });
            }
        }

        for dot in purged {
            let skipped_to = self.skipped_to.entry((dot.node, dot.epoch)).or_default();
            *skipped_to = dot.seq.max(*skipped_to);
        }
    }

    /// Records a deletion that the node itself has acknowledged, and so has saved.
    pub(super) fn note_own_deletion(&mut self, key: u64, stamp_us: u64) {
        self.note_tombstone(key, Tombstone { stamp_us, since_us: 0, dot: None });
    }

    fn note_tombstone(&mut self, key: u64, tombstone: Tombstone) {
        let newest = &mut self.keys.entry(key).or_default().tombstone;
        if newest.is_none_or(|newest| newest.stamp_us < tombstone.stamp_us) {
            *newest = Some(tombstone);
        }
    }

    /// Drops the tombstones beyond the node's frontier for each node and epoch, which were delivered but not stored.
    pub(super) fn limit_to(&mut self, frontier: impl Fn(usize, u64) -> u64) {
        let is_stored =
            |tombstone: &Tombstone| tombstone.dot.is_none_or(|dot| dot.seq <= frontier(dot.node, dot.epoch));
        for key in self.keys.values_mut() {
            key.tombstone = key.tombstone.filter(is_stored);
        }
    }

    /// Whether the node may store a value of this key, and is missing the tombstone with this timestamp.
    pub(super) fn has_missed(&self, key: u64, stamp_us: u64) -> bool {
        let Key { has_value, tombstone } = self.keys.get(&key).copied().unwrap_or_default();
        has_value && tombstone.is_none_or(|newest| newest.stamp_us < stamp_us)
    }

    /// The times of arrival, so that the caller can account for a suspension.
    pub(super) fn arrivals(&mut self) -> impl Iterator<Item = &mut Micros> {
        self.keys.values_mut().filter_map(|key| key.tombstone.as_mut()).map(|tombstone| &mut tombstone.since_us)
    }

    /// Rolls back to the tombstones that had arrived by `until`, which survive on the disk. Any value may survive too.
    pub(super) fn forget_after(&mut self, until: Micros) {
        for key in self.keys.values_mut() {
            let durable = key.tombstone.filter(|tombstone| tombstone.since_us <= until);
            key.tombstone = durable.map(|tombstone| Tombstone { since_us: 0, ..tombstone });
        }
    }
}
