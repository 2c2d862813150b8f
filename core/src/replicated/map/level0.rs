//! What the deletion rules of feature level 0 and archives need from the map. See `engine/level0`.

use super::{GcWatermark, LwwMap, Said, Slot};
use crate::causality::{Causality, Dot, Entry, RowId};
use crate::replicated::chain::Link;
use crate::replicated::{At, Replicated};
use crate::storage::Storage;

impl<S: Storage> LwwMap<S> {
    #[doc(hidden)]
    /// Forgets the tombstones of all eras up to `era`: their keys' places are free. No write that is older than one of them may turn up
    /// afterwards. An era is a number that only the caller gives a meaning. `may_go` is told each slot and its entry, and ends it with
    /// false. Returns the largest stamp among them. O(tombstones forgotten), each as an entry that is superseded.
    pub fn forget(&mut self, era: u32, mut may_go: impl FnMut(u32, &Entry<'_>) -> bool) -> GcWatermark {
        let mut watermark = GcWatermark::default();
        // Bounded by the number of tombstones: each turn takes one out of the line.
        while let Some(slot) = self.slots.get_mut(self.tombstones.first as usize) {
            if slot.place_mut().is_none_or(|place| place.era > era) {
                break;
            }
            let (at, stamp_us) = (self.tombstones.first, slot.stamp_us);
            if !self.slot(at).is_some_and(|(key, ..)| may_go(at, &Self::delete(key, stamp_us))) {
                break;
            }
            watermark = watermark.max(GcWatermark { stamp_us });
            self.tombstones.take(&mut self.slots, at);
            self.free(at);
        }
        watermark
    }

    #[doc(hidden)]
    /// Whether an entry may be older than a deletion that was forgotten here: it is not above the floor, and nothing
    /// newer of its key is here. O(1) while nothing was forgotten.
    #[must_use]
    pub fn may_be_deleted(&self, causality: &Causality<S>, dot: Dot, entry: &Entry<'_>) -> bool {
        if !Self::IS_THERE || self.watermark.stamp_us == 0 || !<Self as Replicated<S>>::owns(entry.tag) {
            return false;
        }
        let Some(said) = Said::of(entry).filter(|said| said.stamp_us <= self.watermark.stamp_us) else { return false };
        // A tombstone that stands may be older than the forgotten one: it may be that of another write that turned up. A value that
        // is older than the entry proves nothing, unless this node itself has made the entry: then it has held it.
        let proves = |slot: &Slot<_>| slot.is_tombstone() || causality.rows.is_immune(dot.row);
        let slot = self.find(said.key).and_then(|at| self.slots.get(at as usize));
        slot.is_none_or(|slot| proves(slot) && !Self::is_superseded(causality, dot, &said, slot))
    }

    #[doc(hidden)]
    /// A peer with the same version vector has no entries for the dots of `(from, to]`. So what this node holds there, at or below its
    /// floor, was deleted: a tombstone takes its place. O(log entries) for each. Gives the dot before the first of them, if there is one.
    pub fn bury(&mut self, causality: &Causality<S>, row: RowId, from: u64, to: u64) -> Option<u64> {
        self.bury_each(causality, row, from, to, |_| {})
    }

    /// As [`LwwMap::bury`]. `buried` is told the dot of each value, which its tombstone has now.
    pub(crate) fn bury_each(
        &mut self,
        causality: &Causality<S>,
        row: RowId,
        from: u64,
        to: u64,
        mut buried: impl FnMut(Dot),
    ) -> Option<u64> {
        let mut before_first = None;
        let mut next = if !Self::IS_THERE || self.watermark.stamp_us == 0 { None } else { self.seek(row, from) };
        while let Some(At { slot: at, .. }) = next.filter(|at| self.seq(*at) <= to) {
            next = self.next(At::slot(at));
            let Some(slot) = self.slots.get(at as usize) else { break };
            if !slot.is_tombstone() && slot.stamp_us <= self.watermark.stamp_us {
                before_first = before_first.or(slot.link.seq.checked_sub(1));
                buried(Dot { row, seq: slot.link.seq });
                self.take_value(causality, at);
                self.tombstones.add(&mut self.slots, at, self.era);
            }
        }
        before_first
    }

    /// Gives the entry in a slot another dot. A tombstone counts as one that has just come.
    pub(crate) fn move_to(&mut self, causality: &Causality<S>, at: u32, dot: Dot) {
        let before = self.term(at, causality);
        self.unlink(at);
        if let Some(slot) = self.slots.get_mut(at as usize) {
            slot.link = Link::new(dot.seq, dot.row.0);
        }
        self.link(at, dot);
        self.fingerprint = self.fingerprint.wrapping_sub(before).wrapping_add(self.term(at, causality));
    }

    /// Whether the map holds just what an entry says, under whichever dot.
    pub(crate) fn holds(&self, entry: &Entry<'_>) -> bool {
        let Some(Said { key, value, stamp_us }) = Said::of(entry) else { return false };
        self.find(key).and_then(|at| self.slot(at)) == Some((key, value, stamp_us))
    }
}
