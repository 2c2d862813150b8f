//! Predicts what the store will charge for a collection, so that a caller can check its space before the first write.

use super::encoding::{Key, Name, encode_value};
use super::score::encode_score;
use super::view::View;
use crate::id::Value;
use crate::keyspace::typed_entry::GenerationId;
use crate::replicated::entry_id::EntryId;
use crate::storage::Storage;

/// What new entries add to the store.
#[derive(Clone, Copy)]
pub(super) struct Charge {
    pub(super) entries: usize,
    /// The share of `bytes` that is in keys.
    pub(super) key_bytes: usize,
    pub(super) bytes: usize,
}

impl Charge {
    pub(super) const NONE: Self = Self { entries: 0, key_bytes: 0, bytes: 0 };

    /// Adds a result of `LwwMap::charge_of`.
    #[inline]
    pub(super) fn add(&mut self, [entries, key_bytes, bytes]: [usize; 3]) {
        self.entries += entries;
        self.key_bytes += key_bytes;
        self.bytes += bytes;
    }
}

impl<S: Storage> View<'_, S> {
    /// What new fields of `key` add to its [charges](super::Found::charges). A member of a set has an empty value.
    /// Returns `None` if one is too long for the store.
    pub fn charges_of_fields<'f>(
        &self,
        key: &Key<'_>,
        fields: impl Iterator<Item = (&'f [u8], impl AsRef<[u8]>)>,
    ) -> Option<[usize; 3]> {
        // All heads have keys of the same length.
        let generation = GenerationId::head(1, 1);
        let mut sum = Charge::NONE;
        for (name, value) in fields {
            let name = Name::of(name);
            let value = encode_value(value.as_ref());
            let id = EntryId { key: Value::Text(key.as_str()), generation, name: &name };
            if !self.map.fits_edit(&id, Some(value)) {
                return None;
            }
            sum.add(self.map.charge_of(&id, value));
        }

        let Charge { entries, key_bytes, bytes } = sum;
        Some([entries, bytes, self.map.budget().map_or(bytes, |(budget, _)| budget.cost(entries, key_bytes, bytes))])
    }

    /// [`View::charges_of_fields`] for a sorted set.
    pub fn charges_of_scores<'f>(
        &self,
        key: &Key<'_>,
        members: impl Iterator<Item = (&'f [u8], f64)>,
    ) -> Option<[usize; 3]> {
        self.charges_of_fields(key, members.map(|(name, score)| (name, encode_score(score))))
    }
}
