//! The one function that stores a write or a deletion on the heap, and the checks that precede it.

extern crate alloc;

use alloc::vec::Vec;

use super::budget::LOCAL_WRITE;
use super::cursor::EntryCursor;
use super::needs::CREDIT_OLD_VALUE;
use super::slot::text_len;
use super::{Decoded, LwwMap, Needs, Usage};
use crate::causality::{Causality, Dot};
use crate::id::Value;
use crate::keyspace::typed_entry::GenerationId;
use crate::replicated::entry_id::EntryId;
use crate::replicated::raw::Raw;
use crate::replicated::{Merged, Refused, Waiting};
use crate::storage::Storage;

/// A write or a deletion whose entry has been looked up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Edit<'a> {
    pub(crate) id: EntryId<'a>,
    pub(crate) cursor: EntryCursor,
    /// `None` is a deletion.
    pub(crate) value: Option<Raw<'a>>,
    pub(crate) stamp_us: u64,
}

impl<'a> Edit<'a> {
    #[inline(always)]
    pub(crate) fn decoded(&self) -> Decoded<'a, Raw<'a>> {
        Decoded { key: self.id.key, value: self.value, stamp_us: self.stamp_us }
    }
}

/// Whether an edit still has to be checked against the memory budget.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Pending,
    Granted,
}

impl<S: Storage> LwwMap<S> {
    /// Stores an edit under a dot, unless the map has a newer entry. The cursor must be current. Clients, peers and the
    /// log all change the map through this function.
    #[inline(always)]
    pub(crate) fn put(
        &mut self,
        causality: &mut Causality<S>,
        dot: Dot,
        edit: &Edit<'_>,
        admission: Admission,
    ) -> Result<Merged, Refused> {
        let is_admitted = admission == Admission::Granted;
        if !edit.id.is_root() {
            return self.put_keyspace_part(causality, dot, edit, is_admitted);
        }

        if !is_admitted {
            self.admit_root(causality, dot, edit)?;
        }

        let Some(at) = self.put_slot(causality, dot, edit.decoded(), edit.cursor.key.root)? else {
            return Ok(Merged::Superseded);
        };
        if edit.value.is_none() && causality.rows.is_immune(dot.row) {
            self.count_own_deletion();
        }
        self.settle_keyspace_after_write(causality, at, &edit.cursor.key);
        Ok(Merged::Applied)
    }

    /// Converts an entry of the wire, the log or the text API. `buffer` takes the bytes of a binary value.
    #[inline(always)]
    pub(crate) fn edit_of<'a>(
        &self,
        key: Value<'a>,
        value: Option<Value<'a>>,
        stamp_us: u64,
        buffer: &'a mut Vec<u8>,
    ) -> Edit<'a> {
        let id = self.entry_id(key);
        let value = value.map(|value| if self.uses_keyspace() { Raw::decode(value, buffer) } else { value.into() });
        Edit { id, cursor: self.locate(&id), value, stamp_us }
    }

    /// Whether the key and the value of an edit are within the string limit.
    #[inline]
    pub(crate) fn fits_edit(&self, id: &EntryId<'_>, value: Option<Raw<'_>>) -> bool {
        // JSON needs at most 6 bytes for each byte, so a short key is not encoded.
        let key_fits = id.encoded_len() <= self.text_bytes / 6 || id.with_text(|key| self.fits(key));
        key_fits && value.is_none_or(|value| self.fits(value))
    }

    /// [`LwwMap::count`] for an edit. Credits the overwritten value.
    #[inline(always)]
    pub(crate) fn count_edit(&self, needs: &mut Needs, edit: &Edit<'_>) {
        let Edit { id, cursor, .. } = edit;
        let size = self.value_size(edit.value);
        if id.is_root() {
            self.count_slot(needs, id.key, cursor.key.root, size, CREDIT_OLD_VALUE);
        } else {
            self.count_keyspace_part(needs, id, cursor, size.unwrap_or(0), CREDIT_OLD_VALUE);
        }
    }

    fn includes_edit(&self, causality: &Causality<S>, dot: Dot, edit: &Edit<'_>) -> bool {
        let stored = self.keyspace_record_at(&edit.id, &edit.cursor);
        stored.is_some_and(|stored| Self::is_older_than(causality, dot, &edit.decoded(), &stored))
    }

    /// Checks that a local edit of a slot fits into the budget. [`LwwMap::put_slot`] checks everything else.
    #[inline]
    fn admit_root(&self, causality: &Causality<S>, dot: Dot, edit: &Edit<'_>) -> Result<(), Refused> {
        let mut needs = Needs::default();
        self.count_edit(&mut needs, edit);
        let Err(full) = self.admit_needs(&needs, Usage::NONE, LOCAL_WRITE) else { return Ok(()) };

        // An edit that is too long or superseded is reported as such, even if the store is full.
        let would_be_stored = self.fits_edit(&edit.id, edit.value) && !self.includes_edit(causality, dot, edit);
        if would_be_stored { Err(Refused::Full(full)) } else { Ok(()) }
    }

    /// The most that a staged edit will be charged, whatever is freed until its merge. `previous` is the hash of the key
    /// and the generation of an earlier part in the same batch, which has paid for that generation.
    pub(crate) fn staged_charge(&self, edit: &Edit<'_>, previous: &mut Option<(u64, GenerationId)>) -> Usage {
        let Edit { id, cursor, .. } = edit;
        let size = self.size_of(edit.value);
        if id.is_root() {
            return Usage::entry(text_len(Some(id.key)), size);
        }

        let generation = (cursor.key.hash, id.generation);
        let is_generation_paid = *previous == Some(generation);
        *previous = Some(generation);

        let key_len = id.typed_key().len();
        let part = self.measure().part(key_len, id.name.len(), size);
        if is_generation_paid { part } else { part.plus(self.measure().generation(key_len)) }
    }

    /// Predicts what [`LwwMap::put`] would return for a local edit after the staged changes.
    pub(crate) fn check_edit(
        &self,
        causality: &Causality<S>,
        dot: Dot,
        edit: &Edit<'_>,
        (waiting, staged): (Waiting, Usage),
    ) -> Result<Merged, Refused> {
        if !self.fits_edit(&edit.id, None) {
            return Err(Refused::Unreadable);
        }
        self.validate(causality, &edit.decoded())?;

        let mut needs = Needs::default();
        self.count_edit(&mut needs, edit);
        if self.includes_edit(causality, dot, edit) {
            return Ok(Merged::Superseded);
        }

        self.admit_needs(&needs, staged, LOCAL_WRITE).map_err(Refused::Full)?;
        self.check_staged(needs, edit.value.is_some(), waiting)
    }
}
