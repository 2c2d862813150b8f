//! The queue of tombstones, and the floor that remains when they are purged.

use super::{Kept, LwwMap, Said};
use crate::causality::{Causality, Entry};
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
    /// Forgets a key as this node did before a restart: the entry is the tombstone that it forgot. A newer entry of the key stays.
    pub fn forget_again(&mut self, causality: &Causality<S>, tombstone: &Entry<'_>) {
        let Some(said) = Said::of(tombstone) else { return };
        let Some(at) = self.find(said.key) else { return };
        if self.slots.get(at as usize).is_some_and(|slot| slot.stamp_us <= said.stamp_us) {
            self.remove(causality, at);
        }
    }

    /// The slot of the oldest tombstone, and its era.
    pub(crate) fn oldest_tombstone(&self) -> Option<(u32, u32)> {
        let at = self.tombstones.first;
        let Kept::Nothing(place) = self.slots.get(at as usize)?.value else { return None };
        Some((at, place.era))
    }

    /// Ends the present era, and returns it.
    pub(crate) fn end_era(&mut self) -> u32 {
        self.era = self.era.saturating_add(1);
        self.era - 1
    }

    /// The timestamp of a write or a deletion; `None` for entries of other data types.
    #[inline]
    pub(crate) fn stamp_of(entry: &Entry<'_>) -> Option<u64> {
        Said::of(entry).map(|said| said.stamp_us)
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
