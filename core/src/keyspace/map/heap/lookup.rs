//! Looks up typed keys, their generations and their parts.

use super::packed::Record;
use crate::id::Value;
use crate::keyspace::typed_entry::GenerationId;
use crate::replicated::entry_id::EntryId;
use crate::replicated::map::LwwMap;
use crate::replicated::map::cursor::{EntryCursor, Location, Position};
use crate::storage::Storage;

/// A typed key that has been looked up. It is valid until the entries of the map change.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OpenKey<'k> {
    pub(crate) text: &'k str,
    pub(crate) location: Location,
}

impl<'k> OpenKey<'k> {
    /// The id of one of the key's entries.
    #[inline(always)]
    pub(crate) fn entry(&self, (generation, name): (GenerationId, &'k [u8])) -> EntryId<'k> {
        EntryId { key: Value::Text(self.text), generation, name }
    }
}

impl<S: Storage> LwwMap<S> {
    #[inline(always)]
    pub(in crate::keyspace) fn open<'k>(&self, text: &'k str) -> OpenKey<'k> {
        OpenKey { text, location: self.location(Value::Text(text), self.secret_hash(Value::Text(text))) }
    }

    /// Whether a current location is that of this key. A missing key is recognized by its secret hash.
    #[inline]
    pub(in crate::keyspace) fn is_at(&self, location: &Location, key: &str) -> bool {
        if let Some(slot) = location.root.and_then(|at| self.slots.get(at as usize)) {
            slot.key.is(Value::Text(key), &self.texts)
        } else if let Some((reader, listed)) = self.keyspace_reader().zip(location.listed) {
            reader.is_listed(listed, key.as_bytes())
        } else {
            location.hash == self.secret_hash_bytes(key.as_bytes())
        }
    }

    /// The number of one of a key's generations.
    #[inline]
    pub(in crate::keyspace) fn generation_of(&self, key: &OpenKey<'_>, id: GenerationId) -> Option<u32> {
        let reader = self.keyspace_reader()?;
        let listed = reader.listed(key.location.listed).find(|(_, state)| state.id() == id);
        listed.map(|(at, _)| at).or_else(|| reader.unlisted(key.text.as_bytes(), key.location.hash, id))
    }

    /// Finds a head or a part of a key that has been looked up.
    pub(crate) fn keyspace_part_position(&self, key: &Location, id: &EntryId<'_>) -> Position {
        let generation = self.generation_of(&OpenKey { text: id.typed_key(), location: *key }, id.generation);
        let found = generation.and_then(|generation| self.keyspace_reader()?.search(generation, id.name));
        let version = self.keyspace_reader().map_or(0, |reader| reader.packed.page_version);
        match found {
            Some((at, offset)) => Position { generation, at: Some(at), offset, version },
            None => Position { generation, at: None, offset: 0, version },
        }
    }

    /// The entry at a cursor, even if it is hidden.
    #[inline(always)]
    pub(crate) fn keyspace_record_at(&self, id: &EntryId<'_>, cursor: &EntryCursor) -> Option<Record<'_>> {
        match cursor.position.at? {
            at if Self::is_packed(at) => self.keyspace_reader()?.record_at(at, cursor.position.offset, id.generation),
            at => self.slot_record(at),
        }
    }

    /// The entry under a key of the store, even if it is hidden.
    pub(crate) fn keyspace_record_of(&self, key: Value<'_>) -> Option<Record<'_>> {
        let id = self.entry_id(key);
        self.keyspace_record_at(&id, &self.locate(&id))
    }
}
