//! What the map knows of reserved keys and of values that expire, and what others need to see of its slots to handle them.

use super::LwwMap;
use super::names::NameIndex;
use super::slot::Kept;
use super::totals::{self, Known, Totals};
use crate::causality::RowId;
use crate::id::Value;
use crate::replicated::reserved::{ReservedKey, is_reserved, plain};
use crate::storage::Storage;

/// What is known of the reserved keys.
#[derive(Clone)]
pub(super) struct Reserved<S: Storage> {
    /// How many visible ones there are.
    pub(super) keys: u32,
    /// Whether a value that expires was written since that was last asked.
    has_expiring_news: bool,
    totals: Totals<S>,
    pub(super) names: NameIndex<S>,
    /// See [`LwwMap::part_generation`].
    pub(super) part_generation: u64,
}

/// What a key had before a change, as far as it matters here.
#[derive(Clone, Copy)]
pub(super) struct Before {
    has_value: bool,
    int: Option<i64>,
}

impl Before {
    pub(super) const NOTHING: Self = Self { has_value: false, int: None };

    pub(super) fn of<H>(value: &Kept<H>) -> Self {
        match value {
            Kept::Int(int) => Self { has_value: true, int: Some(*int) },
            Kept::Text(_) => Self { has_value: true, int: None },
            Kept::Nothing(_) => Self::NOTHING,
        }
    }
}

impl<S: Storage> Reserved<S> {
    /// For a store with room for so many keys.
    pub(super) fn new(keys: usize) -> Self {
        let (totals, names) = (Totals::new(keys), NameIndex::new(keys));
        Self { keys: 0, has_expiring_news: false, totals, names, part_generation: 0 }
    }

    /// A key, reserved or not, has this visible value now. `secret` is the key of the map's hashes.
    #[inline]
    pub(super) fn note(&mut self, key: Value<'_>, secret: u64, before: Before, value: Option<Value<'_>>) {
        self.has_expiring_news |= value.is_some_and(is_reserved);
        if !is_reserved(key) {
            return;
        }
        self.keys = (self.keys + u32::from(value.is_some())).saturating_sub(before.has_value.into());
        let part = if let Some(Value::Int(part)) = value { Some(part) } else { None };
        let (name, sign) = match ReservedKey::of(key) {
            Some(ReservedKey::Counter { name, .. }) => (name, 1),
            Some(ReservedKey::CounterOffset { name, .. }) => (name, -1),
            Some(ReservedKey::Element { .. } | ReservedKey::Unknown) | None => return,
        };
        let signed = |int: Option<i64>| int.map(|int| sign * i128::from(int));
        self.totals.note(totals::name(name, secret), signed(before.int), signed(part));
    }
}

impl<S: Storage> LwwMap<S> {
    #[doc(hidden)]
    /// Key, value and stamp of a slot, as programs see them that know nothing of values that expire.
    #[must_use]
    pub fn shown(&self, at: u32) -> Option<(Value<'_>, Value<'_>, u64)> {
        let (key, value, stamp_us) = self.slot(at).filter(|_| !self.is_gone(at))?;
        Some((key, plain(value?), stamp_us))
    }

    #[doc(hidden)]
    /// How many slots there are, used or not.
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.slots.len() as u32
    }

    #[doc(hidden)]
    /// The dot's row and the stamp of what a slot holds.
    #[must_use]
    pub fn written(&self, at: u32) -> Option<(RowId, u64)> {
        self.slots.get(at as usize).map(|slot| (slot.row(), slot.stamp_us))
    }

    #[doc(hidden)]
    /// Whether a value that expires was written since the last call.
    pub fn take_expiring_news(&mut self) -> bool {
        self.reserved.as_deref_mut().is_some_and(|reserved| core::mem::take(&mut reserved.has_expiring_news))
    }

    #[doc(hidden)]
    /// A hash of a key that nobody else can compute.
    #[must_use]
    pub fn secret_hash(&self, key: Value<'_>) -> u64 {
        key.keyed_hash(self.key)
    }

    /// The total of a counter, if it is kept.
    pub(crate) fn total(&self, name: &str) -> Known {
        self.reserved.as_deref().map_or(Known::Unknown, |reserved| reserved.totals.get(totals::name(name, self.key)))
    }
}
