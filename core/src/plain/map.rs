//! The map's part of the plain map's rules: purges tombstones by era, recognizes writes that they had deleted, and
//! changes tentative writes.

use crate::causality::{Causality, Dot, Entry, RowId, Rows};
use crate::replicated::map::slot::Slot;
use crate::replicated::map::{Decoded, GcWatermark, LwwMap};
use crate::replicated::{At, Replicated};
use crate::storage::Storage;

/// What [`LwwMap::purge_up_to`] does with a tombstone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purge {
    Now,
    /// Keeps this tombstone, and continues with the next.
    Skip,
    /// Keeps this tombstone and all later ones.
    Stop,
}

impl<S: Storage> LwwMap<S> {
    /// Purges the tombstones of all eras up to `era` and frees their slots, but leaves as many as the map keeps. The
    /// caller must ensure that no write older than these tombstones arrives afterwards.
    ///
    /// `decide` is called with the slot, the dot and the entry of each tombstone. Returns the latest purged timestamp.
    /// Each purged tombstone costs as much as superseding an entry.
    pub(crate) fn purge_up_to(
        &mut self,
        era: u32,
        mut decide: impl FnMut(u32, Dot, &Entry<'_>) -> Purge,
    ) -> GcWatermark {
        let mut watermark = GcWatermark::default();
        let mut next = self.tombstones.first;

        while self.surplus_tombstones() > 0
            && let Some((dot, place)) = self.queued_tombstone(next).filter(|(_, place)| place.era <= era)
        {
            let at = next;
            next = place.after;

            let Some((key, _, stamp_us)) = self.slot(at) else { break };
            match decide(at, dot, &Self::delete(key, stamp_us)) {
                Purge::Now => {}
                Purge::Skip => continue,
                Purge::Stop => break,
            }

            watermark = watermark.max(GcWatermark { stamp_us });
            self.unqueue_tombstone(at);
            self.free(at);
        }
        watermark
    }

    /// Like [`LwwMap::begin_era`]. If that ends an era, the tombstones that are in the frontier now belong to it, even
    /// if they were assigned to a later one. Those behind a gap get at least `min_era_behind_gap`.
    /// O(tombstones of those eras).
    #[inline]
    pub(crate) fn advance_era(&mut self, era: u32, min_era_behind_gap: u32, rows: &Rows<S>) {
        let ended = core::mem::replace(&mut self.era, era);
        if era > ended {
            self.close_era(ended, min_era_behind_gap, rows);
        }
    }

    fn close_era(&mut self, ended: u32, min_era_behind_gap: u32, rows: &Rows<S>) {
        let mut next = self.tombstones.last;

        while let Some((dot, place)) = self.queued_tombstone(next).filter(|(_, place)| place.era >= ended) {
            let at = next;
            next = place.before;

            let era = if rows.is_beyond_frontier(dot) { place.era.max(min_era_behind_gap) } else { ended };
            if era > ended {
                // At the end of the queue, the tombstone delays no other, and the next call finds it again.
                self.tombstones.take(&mut self.slots, at);
                self.tombstones.add(&mut self.slots, at, era);
            } else if let Some(place) = self.slots.get_mut(at as usize).and_then(Slot::place_mut) {
                place.era = ended;
            }
        }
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

    /// Replaces the values in `(from, to]` that are at or below the GC watermark with tombstones. Called when a peer
    /// with the same version vector has no entries in that range, which proves that they were deleted.
    ///
    /// Calls `deleted` with the dot of each replaced value, which the tombstone keeps. Returns the sequence number
    /// before the first one, if any. O(log entries) per value.
    pub(crate) fn infer_deletions(
        &mut self,
        causality: &Causality<S>,
        row: RowId,
        from: u64,
        to: u64,
        mut deleted: impl FnMut(Dot),
    ) -> Option<u64> {
        if !Self::IS_THERE || self.watermark.stamp_us == 0 {
            return None;
        }

        let mut before_first = None;
        let mut next = self.seek(row, from);
        while let Some(At { slot: at, .. }) = next.filter(|at| self.seq(*at) <= to) {
            next = self.next(At::slot(at));
            let Some(slot) = self.slots.get(at as usize) else { break };
            if !slot.is_tombstone() && slot.stamp_us <= self.watermark.stamp_us {
                before_first = before_first.or(slot.link.seq.checked_sub(1));
                deleted(Dot { row, seq: slot.link.seq });
                self.take_value(causality, at);
                self.queue_tombstone(at);
            }
        }
        before_first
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
    /// Without a wall clock, it must also beat those of other nodes, none of which can have seen it.
    pub(crate) fn keep_tentative_write(&mut self, causality: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) {
        if !Self::IS_THERE || !<Self as Replicated<S>>::owns(entry.tag) {
            return;
        }

        let Some(Decoded { key, stamp_us, .. }) = Decoded::of(entry) else { return };
        let Some(at) = self.find(key) else { return };
        let Some(slot) = self.slots.get(at as usize) else { return };

        let is_from_this_node = causality.rows.get(dot.row).node == causality.members.me();
        // A tombstone may stand for an expiry or for the removal of an element, which a later write has to beat.
        let is_unordered_write = causality.clock.wall_us().is_none() && !slot.is_tombstone();
        let must_win = causality.rows.is_immune(slot.row()) && (is_from_this_node || is_unordered_write);
        if must_win && slot.stamp_us <= stamp_us {
            self.restamp(causality, at, stamp_us.saturating_add(1));
        }
    }
}
