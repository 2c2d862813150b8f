//! What the deletion rules of feature level 0 and archives need from the map. See `engine/reclaim`.

use super::{Decoded, GcWatermark, LwwMap, Slot};
use crate::causality::{Causality, Dot, Entry, RowId, Rows};
use crate::replicated::chain::Link;
use crate::replicated::{At, Replicated};
use crate::storage::Storage;

impl<S: Storage> LwwMap<S> {
    #[doc(hidden)]
    /// Purges the tombstones of all eras up to `era` and frees their slots. The caller defines what an era is, and must
    /// ensure that no write older than these tombstones arrives afterwards.
    ///
    /// `may_go` is called with each slot and its entry, and stops the purge by returning false. Returns the latest
    /// purged timestamp. Each purged tombstone costs as much as superseding an entry.
    pub fn forget(&mut self, era: u32, mut may_go: impl FnMut(u32, &Entry<'_>) -> bool) -> GcWatermark {
        self.purge_up_to(era, |slot, _, tombstone| may_go(slot, tombstone))
    }

    /// Like [`LwwMap::forget`], and also passes the dot of each tombstone to `may_go`.
    pub(crate) fn purge_up_to(
        &mut self,
        era: u32,
        mut may_go: impl FnMut(u32, Dot, &Entry<'_>) -> bool,
    ) -> GcWatermark {
        let mut watermark = GcWatermark::default();
        // Bounded by the number of tombstones: each iteration removes one from the queue.
        while let Some(slot) = self.slots.get_mut(self.tombstones.first as usize) {
            if slot.place_mut().is_none_or(|place| place.era > era) {
                break;
            }

            let at = self.tombstones.first;
            let dot = Dot { row: slot.row(), seq: slot.link.seq };
            let stamp_us = slot.stamp_us;
            let Some((key, ..)) = self.slot(at) else { break };
            let may_purge = may_go(at, dot, &Self::delete(key, stamp_us));
            if !may_purge {
                break;
            }

            watermark = watermark.max(GcWatermark { stamp_us });
            self.tombstones.take(&mut self.slots, at);
            self.free(at);
        }
        watermark
    }

    /// Like [`LwwMap::begin_era`]. If that ends an era, its delayed tombstones return to it, unless they are still
    /// behind a gap. O(tombstones of that era).
    pub(crate) fn advance_era(&mut self, era: u32, rows: &Rows<S>) {
        let ended = core::mem::replace(&mut self.era, era);
        if era <= ended {
            return;
        }

        let mut at = self.tombstones.last;
        while let Some(slot) = self.slots.get_mut(at as usize) {
            let dot = Dot { row: slot.row(), seq: slot.link.seq };
            let Some(place) = slot.place_mut().filter(|place| place.era >= ended) else { break };

            if !rows.is_beyond_frontier(dot) {
                place.era = ended;
            }
            at = place.before;
        }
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

    #[doc(hidden)]
    /// Replaces the values in `(from, to]` that are at or below the GC watermark with tombstones. Called when a peer
    /// with the same version vector has no entries in that range, which proves that they were deleted. Returns the
    /// sequence number before the first replaced value, if any. O(log entries) per value.
    pub fn infer_deletions(&mut self, causality: &Causality<S>, row: RowId, from: u64, to: u64) -> Option<u64> {
        self.infer_each_deletion(causality, row, from, to, |_| {})
    }

    /// Like [`LwwMap::infer_deletions`], and calls `deleted` with the dot of each replaced value. The tombstone keeps
    /// that dot.
    pub(crate) fn infer_each_deletion(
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
                self.tombstones.add(&mut self.slots, at, self.era);
            }
        }
        before_first
    }

    /// Moves the entry in a slot to another dot. A tombstone is queued again as if it were new.
    pub(crate) fn move_to(&mut self, causality: &Causality<S>, at: u32, dot: Dot) {
        if_in_keyspace!(at, self.move_packed(causality, at, dot));

        let before = self.term(at, causality);
        self.unlink(at);
        if let Some(slot) = self.slots.get_mut(at as usize) {
            slot.link = Link::new(dot.seq, dot.row.0);
        }
        self.link(at, dot);

        let after = self.term(at, causality);
        self.fingerprint = self.fingerprint.wrapping_sub(before).wrapping_add(after);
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
    pub(crate) fn keep_tentative_write(&mut self, causality: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) {
        if !Self::IS_THERE || !<Self as Replicated<S>>::owns(entry.tag) {
            return;
        }
        let is_from_this_node = causality.rows.get(dot.row).node == causality.members.me();
        if !is_from_this_node {
            return;
        }

        let Some(Decoded { key, stamp_us, .. }) = Decoded::of(entry) else { return };
        let Some(at) = self.find(key) else { return };
        let Some(slot) = self.slots.get(at as usize) else { return };

        let is_tentative = causality.rows.is_immune(slot.row());
        if is_tentative && slot.stamp_us <= stamp_us {
            self.restamp(causality, at, stamp_us.saturating_add(1));
        }
    }

    /// Whether the map stores exactly this key, value and timestamp, under any dot.
    pub(crate) fn holds(&self, entry: &Entry<'_>) -> bool {
        let Some(Decoded { key, value, stamp_us }) = Decoded::of(entry) else { return false };
        self.find(key).and_then(|at| self.slot(at)) == Some((key, value, stamp_us))
    }
}
