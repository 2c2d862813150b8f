//! How deletions are forgotten, and what keeps them in force afterwards.

use super::{LwwMap, Said, Slot};
use crate::causality::{Causality, Dot, Entry, RowId};
use crate::replicated::{At, Replicated};
use crate::storage::Storage;

/// What is left of all tombstones that were forgotten: the largest stamp among them.
///
/// An entry at or below the floor whose key is not there was deleted, if its dot counts as applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GcWatermark {
    /// In microseconds; 0 if no tombstone was forgotten.
    pub stamp_us: u64,
}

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
    /// Forgets a key as this node did before a restart: the entry is the tombstone that it forgot. A newer entry of the key stays.
    pub fn forget_again(&mut self, causality: &Causality<S>, tombstone: &Entry<'_>) {
        let Some(said) = Said::of(tombstone) else { return };
        let Some(at) = self.find(said.key) else { return };
        let Some(slot) = self.slots.get(at as usize).filter(|slot| slot.stamp_us <= said.stamp_us) else { return };
        if slot.is_tombstone() {
            self.tombstones.take(&mut self.slots, at);
        } else {
            self.take_value(causality, at);
        }
        self.free(at);
    }

    #[doc(hidden)]
    /// See [`GcWatermark`].
    #[must_use]
    pub fn watermark(&self) -> GcWatermark {
        self.watermark
    }

    #[doc(hidden)]
    /// Takes a floor, if it is higher than the present one.
    pub fn raise_watermark(&mut self, watermark: GcWatermark) {
        self.watermark = self.watermark.max(watermark);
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

    #[doc(hidden)]
    /// The deletion of what an entry writes, with the same stamp. `None` if it writes nothing.
    #[must_use]
    pub fn deletion_of<'a>(entry: &Entry<'a>) -> Option<Entry<'a>> {
        let Said { key, value, stamp_us } = Said::of(entry)?;
        value.map(|_| Self::delete(key, stamp_us))
    }

    #[doc(hidden)]
    /// From now on tombstones are of this era. Eras only grow.
    pub fn begin_era(&mut self, era: u32) {
        self.era = era;
    }
}
