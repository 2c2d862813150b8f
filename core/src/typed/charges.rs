//! Predicts what the store will charge for a collection, so that a caller can check its space before the first write.

use super::encoding::{Key, Name, encode_value};
use super::score::encode_score;
use super::view::View;
use crate::id::Value;
use crate::replicated::entry_id::EntryId;
use crate::replicated::keyspace::typed_entry::GenerationId;
use crate::storage::Storage;

impl<S: Storage> View<'_, S> {
    #[doc(hidden)]
    /// What new fields of `key` add to its [charges](super::Found::charges). A member of a set has an empty value. Returns
    /// `None` if one is too long for the store.
    pub fn charges_of_fields<'f>(
        &self,
        key: &Key<'_>,
        fields: impl Iterator<Item = (&'f [u8], impl AsRef<[u8]>)>,
    ) -> Option<[usize; 3]> {
        let mut sum = [0; 3];
        for (name, value) in fields {
            let (name, value) = (Name::of(name), encode_value(value.as_ref()));
            let id = EntryId { key: Value::Text(key.as_str()), generation: GenerationId::head(1, 1), name: &name };
            if !self.map.fits_edit(&id, Some(value)) {
                return None;
            }
            let charge = self.map.charge_of(&id, value);
            sum = core::array::from_fn(|at| sum[at] + charge[at]);
        }
        let [entries, key_bytes, bytes] = sum;
        Some([entries, bytes, self.map.budget().map_or(bytes, |(budget, _)| budget.cost(entries, key_bytes, bytes))])
    }

    #[doc(hidden)]
    /// [`View::charges_of_fields`] for a sorted set.
    pub fn charges_of_scores<'f>(
        &self,
        key: &Key<'_>,
        members: impl Iterator<Item = (&'f [u8], f64)>,
    ) -> Option<[usize; 3]> {
        self.charges_of_fields(key, members.map(|(name, score)| (name, encode_score(score))))
    }
}
