//! Reads the entry in a slot, and hashes keys for the index.

use super::slot::Stored;
use super::{Decoded, LwwMap};
use crate::causality::{Dot, Entry, RowId};
use crate::id::Value;
#[cfg(feature = "alloc")]
use crate::replicated::raw::Raw;
use crate::replicated::reserved::{plain, start_of};
use crate::storage::{Storage, Texts as _};

impl<S: Storage> LwwMap<S> {
    /// The key, value and timestamp in a slot, with any TTL prefix removed from the value.
    #[must_use]
    pub(crate) fn shown(&self, at: u32) -> Option<(Value<'_>, Value<'_>, u64)> {
        let (key, value, stamp_us) = self.slot(at)?;
        if self.is_gone_in_keyspace(at) {
            return None;
        }
        Some((key, plain(value?), stamp_us))
    }

    /// The key in a slot, if it is a string.
    #[inline]
    pub(crate) fn key_text(&self, at: u32) -> Option<&str> {
        let slot = self.slots.get(at as usize)?;
        match slot.key.get(&self.texts)? {
            Value::Text(text) => Some(text),
            Value::Int(_) => None,
        }
    }

    /// The value in a slot, with a long string truncated as by [`start_of`]. O(1).
    #[inline]
    pub(super) fn value_start(&self, at: u32) -> Option<Value<'_>> {
        match &self.slots.get(at as usize)?.value {
            #[cfg(feature = "alloc")]
            value @ Stored::Binary(..) => value.raw(&self.texts).map(Raw::start),
            Stored::Text(handle) => Some(Value::Text(start_of(self.texts.bytes(handle)))),
            value => value.get(&self.texts),
        }
    }

    /// Like [`LwwMap::slot`], but on the heap the value is only its [start](LwwMap::value_start). O(length of the key).
    #[inline(always)]
    pub(crate) fn outline(&self, at: u32) -> Option<(Value<'_>, Option<Value<'_>>, u64)> {
        if !S::ADJUSTABLE {
            return self.slot(at);
        }
        if_in_keyspace!(at, {
            let record = self.record(at)?;
            Some((self.key_text_form(&record)?, record.value.map(Raw::start), record.stamp_us))
        });

        let slot = self.slots.get(at as usize)?;
        Some((slot.key.get(&self.texts)?, self.value_start(at), slot.stamp_us))
    }

    /// The timestamp in a slot, unless it is a tombstone or free.
    #[cfg(feature = "alloc")]
    #[inline]
    pub(crate) fn value_stamp_us(&self, at: u32) -> Option<u64> {
        self.slots.get(at as usize).filter(|slot| !slot.is_tombstone()).map(|slot| slot.stamp_us)
    }

    #[inline]
    pub(crate) fn has_value(&self, at: u32) -> bool {
        if_in_keyspace!(at, self.record(at).is_some_and(|record| record.value.is_some()));
        self.slots.get(at as usize).is_some_and(|slot| !slot.is_tombstone())
    }

    /// Whether [`LwwMap::shown`] returns an entry.
    #[inline]
    pub(crate) fn is_shown(&self, at: u32) -> bool {
        self.has_value(at) && !self.is_gone_in_keyspace(at)
    }

    /// The number of slots, including free slots.
    #[must_use]
    pub(crate) fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    /// The row and timestamp of the entry in a slot.
    #[must_use]
    pub(crate) fn written(&self, at: u32) -> Option<(RowId, u64)> {
        if_in_keyspace!(at, self.record(at).map(|record| (record.dot.row, record.stamp_us)));
        self.slots.get(at as usize).map(|slot| (slot.row(), slot.stamp_us))
    }

    /// The dot of the entry in a slot.
    pub(crate) fn dot(&self, at: u32) -> Option<Dot> {
        if_in_keyspace!(at, self.keyspace_reader()?.record(at).map(|record| record.dot));
        self.slots.get(at as usize).map(|slot| Dot { row: slot.row(), seq: slot.link.seq })
    }

    /// The slot of the entry with this dot. O(log keys).
    pub(crate) fn slot_of(&self, dot: Dot) -> Option<u32> {
        #[cfg(feature = "alloc")]
        if let Some((_, at)) = self.first_keyspace_entry(dot.row, dot.seq).filter(|(seq, _)| *seq == dot.seq) {
            return Some(at);
        }

        let at = self.ends.get(dot.row.at())?.floor(&self.slots, dot.seq)?;
        (self.dot(at) == Some(dot)).then_some(at)
    }

    #[doc(hidden)]
    /// Hashes a key with the map's secret, so that peers cannot predict the result.
    #[must_use]
    #[inline]
    pub fn secret_hash(&self, key: Value<'_>) -> u64 {
        key.index_hash(self.key)
    }

    /// [`LwwMap::secret_hash`] for the bytes of a string.
    #[cfg(feature = "alloc")]
    #[inline]
    pub(crate) fn secret_hash_bytes(&self, key: &[u8]) -> u64 {
        crate::id::index_hash_bytes(self.key, key)
    }

    /// Whether the map stores exactly this key, value and timestamp, under any dot.
    pub(crate) fn holds(&self, entry: &Entry<'_>) -> bool {
        let Some(Decoded { key, value, stamp_us }) = Decoded::of(entry) else { return false };
        self.find(key).and_then(|at| self.slot(at)) == Some((key, value, stamp_us))
    }
}
