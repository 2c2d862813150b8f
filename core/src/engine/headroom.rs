//! Lets a full store grow for the entries of peers: see [`Options::store_headroom`](crate::Options::store_headroom).
//!
//! With the plain map, two members that have filled their stores with different keys would refuse each other's keys,
//! and differ until enough of those are deleted. The capacities therefore limit only a node's own writes.
//!
//! Recovery grows the store too, with either protocol, because a log can have more than the capacities allow.

use super::Engine;
use crate::replicated::{Bound, Headroom, Product, Space};
use crate::storage::Limits;

/// The store grows until it holds this many full stores, such as those of the sides of a partition.
const FULL_STORES_MAX: usize = 5;

/// Adds one more `capacity` to `headroom`, as far as a table of at most `table_max` allows. `kept` is the most
/// that tombstones can have of it.
fn next_headroom(headroom: usize, capacity: usize, kept: usize, table_max: usize) -> usize {
    let headroom_max = capacity.saturating_mul(FULL_STORES_MAX).saturating_add(kept).min(table_max) - capacity;
    headroom_max.min(headroom + capacity)
}

impl<S: Product> Engine<S> {
    /// Adds headroom to the capacity that is `full`. Returns false if it has reached its maximum, or the memory is not
    /// available.
    #[cold]
    pub(crate) fn try_grow_store(&mut self, full: Bound) -> bool {
        if !self.allows_headroom.is_on() {
            return false;
        }

        let Limits { keys, store_text_bytes, .. } = *self.limits;
        let map = &self.replica.store.map;
        // A peer or an earlier process may have given that much to tombstones, whatever this node's options are.
        let kept = Space::for_all_tombstones(&self.limits);
        let mut headroom = map.headroom();
        if matches!(full, Bound::Keys(_)) {
            headroom.keys = next_headroom(headroom.keys, keys, kept.keys, Limits::MOST.keys);
        } else if map.needs_string_space(full) {
            headroom.text_bytes =
                next_headroom(headroom.text_bytes, store_text_bytes, kept.text_bytes, Limits::MOST.store_text_bytes);
        }
        headroom != map.headroom() && self.try_grow_tables(headroom)
    }

    /// Gives the tombstones that take the capacity which is `full` more space of their own. Returns false if there are
    /// none, that space has reached its maximum, or the memory is not available.
    #[cold]
    pub(crate) fn try_grow_kept_space(&mut self, full: Bound) -> bool {
        let map = &self.replica.store.map;
        let Some(space) = map.wanted_kept_space(full) else { return false };

        let mut headroom = map.headroom();
        headroom.keys = headroom.keys.max(space.keys);
        headroom.text_bytes = headroom.text_bytes.max(space.text_bytes);
        let has_grown = headroom == map.headroom() || self.try_grow_tables(headroom);
        if has_grown {
            self.replica.store.map.set_kept_space(space);
        }
        has_grown
    }

    fn try_grow_tables(&mut self, headroom: Headroom) -> bool {
        // The map comes last, so that it never has a slot that the other tables cannot track.
        let slots = self.limits.keys + headroom.keys;
        self.plain.expiry.as_deref_mut().is_none_or(|expiry| expiry.deadlines.try_grow(slots))
            && self.replica.store.map.try_grow(&self.limits, headroom)
    }
}
