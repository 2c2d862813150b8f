//! The map's part of the plain map's rules: recognizes writes whose tombstones were purged, and changes tentative writes.

use crate::causality::{Causality, Dot, Entry, RowId};
use crate::replicated::map::slot::Slot;
use crate::replicated::map::{Decoded, LwwMap};
use crate::replicated::{At, Replicated};
use crate::storage::Storage;

impl<S: Storage> LwwMap<S> {
    /// Whether this is a plain map, and a member has purged a tombstone.
    #[inline(always)]
    pub(crate) fn has_purged_plain_tombstones(&self) -> bool {
        Self::IS_THERE && !self.uses_keyspace() && self.watermark.stamp_us > 0
    }

    /// Where [`LwwMap::queued_tombstone`] begins.
    pub(crate) const fn oldest_tombstone_slot(&self) -> u32 {
        self.tombstones.first
    }

    #[doc(hidden)]
    /// The number of tombstones whose dots no digest of this node shows. O(tombstones). The plain map only.
    #[must_use]
    pub fn tombstones_behind_gaps(&self, causality: &Causality<S>) -> usize {
        let first = self.queued_tombstone(self.tombstones.first);
        let tombstones = core::iter::successors(first, |(_, place)| self.queued_tombstone(place.after));
        tombstones.filter(|(dot, _)| causality.rows.is_beyond_frontier(*dot)).count()
    }

    #[doc(hidden)]
    /// Whether an entry may be older than a purged tombstone: its timestamp is at or below the GC watermark, and the
    /// map has nothing newer for its key. O(1) if nothing has been purged.
    #[must_use]
    pub fn may_be_deleted(&self, causality: &Causality<S>, dot: Dot, entry: &Entry<'_>) -> bool {
        if !Self::IS_THERE || self.watermark.stamp_us == 0 || !<Self as Replicated<S>>::owns(entry.tag) {
            return false;
        }
        let Some(decoded) = Decoded::of(entry).filter(|decoded| decoded.stamp_us <= self.watermark.stamp_us) else {
            return false;
        };

        // An absent key suggests a purged deletion. So does an older tombstone, which may have arrived after the purge.
        // An older value normally means that the entry is simply new here. The exception is an entry that this node
        // wrote: it must have been stored once, and then removed.
        let suggests_purge = |slot: &Slot<_>| slot.is_tombstone() || causality.rows.is_immune(dot.row);
        let slot = self.find(decoded.key).and_then(|at| self.slots.get(at as usize));
        slot.is_none_or(|slot| suggests_purge(slot) && !self.is_superseded(causality, dot, &decoded, slot))
    }

    /// The slot and the dot of the first value in `(after, last]` that is at or below the GC watermark.
    pub(crate) fn next_value_below_watermark(&self, row: RowId, after: u64, last: u64) -> Option<(u32, Dot)> {
        let mut next = self.seek(row, after);
        while let Some(At { slot: at, .. }) = next.filter(|at| self.seq(*at) <= last) {
            let slot = self.slots.get(at as usize)?;
            if !slot.is_tombstone() && slot.stamp_us <= self.watermark.stamp_us {
                return Some((at, Dot { row, seq: slot.link.seq }));
            }
            next = self.next(At::slot(at));
        }
        None
    }

    /// Replaces a value with a tombstone that has the same dot and timestamp.
    pub(crate) fn bury_value(&mut self, causality: &Causality<S>, at: u32) {
        self.take_value(causality, at);
        self.queue_tombstone(at);
    }

    /// Assigns a later timestamp to an entry that no peer has seen.
    pub(crate) fn restamp(&mut self, causality: &mut Causality<S>, at: u32, stamp_us: u64) {
        let before = self.term(at, causality);
        if let Some(slot) = self.slots.get_mut(at as usize)
            && causality.clock.is_possible(stamp_us)
        {
            slot.stamp_us = stamp_us;
            let _ = causality.clock.observe(stamp_us);
        }

        let after = self.term(at, causality);
        self.fingerprint = self.fingerprint.wrapping_sub(before).wrapping_add(after);
    }

    /// Frees a value that no peer has seen.
    pub(crate) fn discard(&mut self, causality: &Causality<S>, at: u32) {
        self.take_value(causality, at);
        self.free(at);
    }

    /// Called before a peer's entry is merged while this node's only immune row is tentative. A write in that row must
    /// beat those of the node's earlier incarnations, although a node without a wall clock has restarted its timestamps.
    /// Without a plausible one, it must also beat those of other nodes, none of which can have seen it.
    pub(crate) fn keep_tentative_write(&mut self, causality: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) {
        if !Self::IS_THERE || !<Self as Replicated<S>>::owns(entry.tag) {
            return;
        }

        let Some(Decoded { key, stamp_us, .. }) = Decoded::of(entry) else { return };
        let Some(at) = self.find(key) else { return };
        let Some(slot) = self.slots.get(at as usize) else { return };

        let is_from_this_node = causality.rows.get(dot.row).node == causality.members.me();
        // A tombstone may stand for an expiry or for the removal of an element, which a later write has to beat.
        let clock = &causality.clock;
        let is_unordered_write = !clock.is_plausible(clock.wall_us()) && !slot.is_tombstone();
        let must_win = causality.rows.is_immune(slot.row()) && (is_from_this_node || is_unordered_write);
        if must_win && slot.stamp_us <= stamp_us {
            self.restamp(causality, at, stamp_us.saturating_add(1));
        }
    }
}
