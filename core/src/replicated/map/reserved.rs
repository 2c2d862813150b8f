//! The map's bookkeeping for reserved keys and expiring values, and the slot accessors that the engine needs for them.

use super::keyspace::budget::Live;
use super::keyspace::names::NameIndex;
use super::keyspace::totals::{self, Known, Totals};
use super::slot::Stored;
use super::{Handle, LwwMap};
use crate::causality::RowId;
use crate::id::Value;
#[cfg(feature = "alloc")]
use crate::replicated::keyspace::raw::Raw;
use crate::replicated::keyspace::typed_entry::{DATABASES, HEAD_PREFIX, database_in};
use crate::replicated::reserved::{ReservedKey, has_mark, may_be_named, plain, start_of};
use crate::storage::{Storage, Texts};

/// State derived from the reserved keys.
#[derive(Clone)]
pub(super) struct Reserved<S: Storage> {
    /// The number of visible reserved keys.
    pub(super) keys: u32,
    /// How many of them are roots of typed keys, by database.
    pub(super) roots: [u32; DATABASES],
    /// Whether a slot has had a key like that of a head or a part.
    pub(super) has_unpacked: bool,
    /// Whether feature level 2 charges entries as they are stored.
    #[cfg(feature = "alloc")]
    pub(super) prefers_packed: bool,
    pub(super) live: Live,
    /// Whether a value with a TTL was written since the last [`LwwMap::take_expiring_news`].
    has_expiring_news: bool,
    totals: Totals<S>,
    pub(super) names: NameIndex<S>,
    /// See [`LwwMap::part_generation`].
    pub(super) part_generation: u64,
}

/// What the bookkeeping needs to know about a value.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) has_value: bool,
    is_reserved: bool,
    int: Option<i64>,
    text_bytes: usize,
}

impl Shape {
    pub(super) const NOTHING: Self = Self { has_value: false, is_reserved: false, int: None, text_bytes: 0 };

    #[inline]
    pub(super) fn of<H>(value: &Stored<H>, texts: &impl Texts<Handle = H>) -> Self {
        let (bytes, int) = (value.bytes(texts), if let Stored::Int(int) = value { Some(*int) } else { None });
        let has_value = !matches!(value, Stored::Nothing(_));
        Self { has_value, is_reserved: has_mark(bytes), int, text_bytes: value.size(texts) }
    }

    fn size(self) -> Option<usize> {
        self.has_value.then_some(self.text_bytes)
    }
}

impl<S: Storage> Reserved<S> {
    /// Creates the bookkeeping for a store with capacity for `keys` keys.
    pub(super) fn new(keys: usize) -> Self {
        let (totals, names) = (Totals::new(keys), NameIndex::new(keys));
        Self {
            keys: 0,
            roots: [0; DATABASES],
            has_unpacked: false,
            #[cfg(feature = "alloc")]
            prefers_packed: false,
            live: Live::default(),
            has_expiring_news: false,
            totals,
            names,
            part_generation: 0,
        }
    }

    /// Records that the visible value of any key has changed. `secret` is the map's hash key. Returns the key if it may
    /// belong to a named counter or set.
    #[inline]
    pub(super) fn note<'k>(
        &mut self,
        key: &'k Stored<Handle<S>>,
        texts: &'k S::Texts,
        secret: u64,
        [before, after]: [Shape; 2],
    ) -> Option<Value<'k>> {
        let bytes = key.bytes(texts);
        self.live.replace(bytes.len(), before.size(), after.size());
        self.has_expiring_news |= after.is_reserved;
        if has_mark(bytes) {
            for keys in database_in(bytes).and_then(|it| self.roots.get_mut(it)).into_iter().chain([&mut self.keys]) {
                *keys = (*keys + u32::from(after.has_value)).saturating_sub(before.has_value.into());
            }
            self.has_unpacked |= bytes.starts_with(HEAD_PREFIX.as_bytes());
        }
        let key = may_be_named(bytes).then(|| key.get(texts))??;
        let (name, sign) = match ReservedKey::of(key) {
            Some(ReservedKey::Counter { name, .. }) => (name, 1),
            Some(ReservedKey::CounterOffset { name, .. }) => (name, -1),
            Some(ReservedKey::Element { .. } | ReservedKey::Unknown) | None => return Some(key),
        };
        let signed = |int: Option<i64>| int.map(|int| sign * i128::from(int));
        self.totals.note(totals::name(name, secret), signed(before.int), signed(after.int));
        Some(key)
    }
}

impl<S: Storage> LwwMap<S> {
    #[doc(hidden)]
    /// The key, value and timestamp in a slot, with any TTL prefix removed from the value.
    #[must_use]
    pub fn shown(&self, at: u32) -> Option<(Value<'_>, Value<'_>, u64)> {
        let (key, value, stamp_us) = self.slot(at).filter(|_| !self.is_gone(at))?;
        Some((key, plain(value?), stamp_us))
    }

    /// The key in a slot, if it is a string.
    #[inline]
    pub(crate) fn key_text(&self, at: u32) -> Option<&str> {
        if let Value::Text(text) = self.slots.get(at as usize)?.key.get(&self.texts)? { Some(text) } else { None }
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
        if_packed!(
            at,
            self.record(at).and_then(|it| Some((self.key_text_form(&it)?, it.value.map(Raw::start), it.stamp_us)))
        );
        let slot = self.slots.get(at as usize)?;
        Some((slot.key.get(&self.texts)?, self.value_start(at), slot.stamp_us))
    }

    #[doc(hidden)]
    /// The TTL with which a plain key was written. A renewal does not change it.
    #[must_use]
    pub fn written_ttl_ms(&self, key: Value<'_>) -> Option<u64> {
        self.ttl_us(self.find_slot(key)?).map(|ttl_us| ttl_us / 1_000)
    }

    /// The timestamp in a slot, unless it is a tombstone or free.
    #[cfg(feature = "alloc")]
    #[inline]
    pub(crate) fn value_stamp_us(&self, at: u32) -> Option<u64> {
        self.slots.get(at as usize).filter(|slot| !slot.is_tombstone()).map(|slot| slot.stamp_us)
    }

    #[inline]
    pub(crate) fn has_value(&self, at: u32) -> bool {
        if_packed!(at, self.record(at).is_some_and(|record| record.value.is_some()));
        self.slots.get(at as usize).is_some_and(|slot| !slot.is_tombstone())
    }

    /// Whether [`LwwMap::shown`] returns an entry.
    #[inline]
    pub(crate) fn is_shown(&self, at: u32) -> bool {
        self.has_value(at) && !self.is_gone(at)
    }

    #[doc(hidden)]
    /// The number of slots, including free slots.
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    #[doc(hidden)]
    /// The row and timestamp of the entry in a slot.
    #[must_use]
    pub fn written(&self, at: u32) -> Option<(RowId, u64)> {
        if_packed!(at, self.record(at).map(|record| (record.dot.row, record.stamp_us)));
        self.slots.get(at as usize).map(|slot| (slot.row(), slot.stamp_us))
    }

    #[doc(hidden)]
    /// Whether a value with a TTL was written since the last call.
    pub fn take_expiring_news(&mut self) -> bool {
        self.reserved.as_deref_mut().is_some_and(|reserved| core::mem::take(&mut reserved.has_expiring_news))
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

    /// The cached total of a counter.
    pub(crate) fn total(&self, name: &str) -> Known {
        self.reserved.as_deref().map_or(Known::Unknown, |reserved| reserved.totals.get(totals::name(name, self.key)))
    }
}
