//! Replaces a collection that is too large for one transaction, all or nothing.
//!
//! A *draft* is a generation with a short deadline, which its writer keeps renewing with a marked override. Reads and
//! other writes ignore it until an ordinary override publishes it. If the writer fails, it expires on every node.

use super::encoding::{Key, Name, OVERRIDE, ROOT, encode_value};
use super::error::TypeError;
use super::score::encode_score;
use super::transaction::Transaction;
use super::view::{Anchors, DRAFT_MARK, DRAFT_TTL_MS, Generation};
use crate::keyspace::map::{NO_DEADLINE, OpenKey};
use crate::keyspace::typed_entry::{Class, GenerationId, Kind};
use crate::replicated::Product;
use crate::replicated::raw::Raw;

impl<S: Product> Transaction<'_, S> {
    /// Adds fields to a draft, or to a new one, and renews it. A score is the bytes of a little-endian `f64`.
    /// Returns the draft's id, or `None` if it has expired or was replaced.
    ///
    /// # Errors
    /// The key has another type, so a node that does not know the mark would end it.
    pub fn write_draft<'f>(
        &mut self,
        key: &Key<'_>,
        (kind, draft): (Kind, Option<u64>),
        fields: impl Iterator<Item = (&'f [u8], &'f [u8])>,
    ) -> Result<Option<u64>, TypeError> {
        let key = &self.open(key);
        self.resolve(key, kind)?;

        let deadline_ms = self.now_ms().saturating_add(DRAFT_TTL_MS);
        let id = match draft.map(|stamp_us| GenerationId::head(stamp_us, self.writer())) {
            None => self.create(key, kind.head(), Some(deadline_ms)),
            Some(id) if self.has_draft(key, id) => id,
            Some(_) => return Ok(None),
        };
        self.write(key, (id, OVERRIDE), Raw::Int(DRAFT_MARK), self.clock.deadline_us(Some(deadline_ms)));

        for (name, value) in fields {
            let score = match value.try_into() {
                Ok(bytes) if kind == Kind::SortedSet => Some(encode_score(f64::from_le_bytes(bytes))),
                _ => None,
            };
            let value = encode_value(score.as_ref().map_or(value, AsRef::as_ref));
            self.write(key, (id, &Name::of(name)), value, NO_DEADLINE);
        }
        Ok(Some(id.stamp_us))
    }

    /// Makes a draft the key's only value. Does nothing if it has expired or was replaced.
    pub fn publish_draft(&mut self, key: &Key<'_>, draft: u64, deadline_ms: Option<u64>) {
        let key = &self.open(key);
        let id = GenerationId::head(draft, self.writer());
        if !self.has_draft(key, id) {
            return;
        }

        self.renew(key, id, deadline_ms);
        for other in self.generations(key, Anchors::RootAndHeads) {
            if other != id {
                self.end_generation(key, other);
            }
        }

        // A tombstone ends the earlier generations that are still in flight. The draft itself wins the tie with it.
        self.push(key, ROOT, None, draft, NO_DEADLINE);
    }

    /// Only the newest draft continues. Two that were published concurrently would end each other.
    fn has_draft(&self, key: &OpenKey<'_>, id: GenerationId) -> bool {
        let view = self.view();
        let is_draft = |head: &Generation| {
            !head.is_superseded && !view.is_expired(head) && view.is_draft(key, head.id, head.deadline_us)
        };
        view.select(key, Anchors::Heads, Class::ExpiredHead, is_draft).into_iter().max() == Some(id)
    }

    /// Deletes a draft before its deadline.
    pub fn discard_draft(&mut self, key: &Key<'_>, draft: u64) {
        self.end_generation(&self.open(key), GenerationId::head(draft, self.writer()));
    }
}
