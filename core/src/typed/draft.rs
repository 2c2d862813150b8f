//! Replaces a collection that is too large for one transaction, all or nothing.
//!
//! A *draft* is a generation with a short deadline, which its writer keeps renewing. It leaves the older generations
//! untouched, so readers see their union. If the writer fails, the draft expires on every node.

use super::encoding::{Key, Name, encode_value};
use super::error::TypeError;
use super::score::spell_score;
use super::transaction::Transaction;
use crate::replicated::typed_entry::{GenerationId, Kind};
use crate::replicated::{NO_DEADLINE, Product};

#[doc(hidden)]
impl<S: Product> Transaction<'_, S> {
    /// Adds fields to a draft, or to a new one, and sets its deadline. A score is the bytes of a little-endian `f64`.
    /// Returns the draft's id, or `None` if it has expired or was replaced.
    ///
    /// # Errors
    /// The key has another type, so a draft would end it.
    pub fn write_draft<'f>(
        &mut self,
        key: &Key<'_>,
        (kind, draft): (Kind, Option<u64>),
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])>,
        deadline_ms: u64,
    ) -> Result<Option<u64>, TypeError> {
        let key = &self.open(key);
        let resolved = self.resolve(key, kind)?;
        let id = match draft.map(|stamp_us| GenerationId::head(stamp_us, self.writer())) {
            None => self.create(key, kind.head(), Some(deadline_ms)),
            Some(id) if resolved.is_some_and(|it| it.newest.id == id) => id,
            Some(_) => return Ok(None),
        };
        self.renew(key, id, Some(deadline_ms));
        for (name, value) in fields {
            let score =
                value.try_into().ok().filter(|_| kind == Kind::SortedSet).map(|it| spell_score(f64::from_le_bytes(it)));
            self.write(
                key,
                (id, &Name::of(name)),
                encode_value(score.as_ref().map_or(value, AsRef::as_ref)),
                NO_DEADLINE,
            );
        }
        Ok(Some(id.stamp_us))
    }

    /// Makes a draft the key's only value. Does nothing if it has expired or was replaced.
    pub fn publish_draft(&mut self, key: &Key<'_>, draft: u64, deadline_ms: Option<u64>) {
        let (key, id) = (&self.open(key), GenerationId::head(draft, self.writer()));
        if self.view().resolve(key).is_some_and(|it| it.newest.id == id) {
            self.renew(key, id, deadline_ms);
            self.generations(key, true).into_iter().filter(|it| *it != id).for_each(|it| self.end_generation(key, it));
        }
    }

    /// Deletes a draft before its deadline.
    pub fn discard_draft(&mut self, key: &Key<'_>, draft: u64) {
        self.end_generation(&self.open(key), GenerationId::head(draft, self.writer()));
    }
}
