//! Looks a key up once, and keeps the result for the reads and writes that follow.

use super::packed::Record;
use crate::id::Value;
use crate::replicated::keyspace::typed_entry::{EntryId, GenerationId, HEAD_PREFIX};
use crate::replicated::map::LwwMap;
use crate::storage::Storage;

/// What the indexes have for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// See [`LwwMap::secret_hash`].
    pub(crate) hash: u64,
    /// The slot of the key or of its tombstone.
    pub(crate) root: Option<u32>,
    /// The first generation that is listed by key.
    pub(super) listed: Option<u32>,
    /// The location is valid while the indexes have this version.
    version: u64,
}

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

/// Where one entry of a key is stored, or would be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(super) generation: Option<u32>,
    /// The number of the stored entry, and the offset of a packed one in its page.
    pub(super) at: Option<u32>,
    offset: u32,
    /// The position is valid while the pages have this version.
    version: u64,
}

/// The result of looking up an entry. After a change of the map it needs [`LwwMap::refresh`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryCursor {
    pub(crate) key: Location,
    pub(crate) position: Position,
}

impl<S: Storage> LwwMap<S> {
    /// Decodes a key of the wire, the log or the text API. At feature level 0 all keys are opaque.
    #[inline(always)]
    pub(crate) fn entry_id<'k>(&self, key: Value<'k>) -> EntryId<'k> {
        let part = match key {
            Value::Text(text) if self.is_level_1() && text.starts_with(HEAD_PREFIX) => EntryId::of_part(text),
            Value::Text(_) | Value::Int(_) => None,
        };
        part.unwrap_or(EntryId::root(key))
    }

    #[inline(always)]
    pub(crate) fn open<'k>(&self, text: &'k str) -> OpenKey<'k> {
        OpenKey { text, location: self.location(Value::Text(text), self.secret_hash(Value::Text(text))) }
    }

    /// Searches the indexes for a key with this [hash](LwwMap::secret_hash).
    #[inline(always)]
    fn location(&self, key: Value<'_>, hash: u64) -> Location {
        let (listed, version) = match (self.packed(), key) {
            (Some(reader), Value::Text(key)) => {
                (reader.first_listed(key.as_bytes(), hash), reader.packed.index_version)
            }
            _ => (None, 0),
        };
        Location { hash, root: self.find_hashed(key, hash), listed, version }
    }

    /// Whether a current location is that of this key. A missing key is recognized by its secret hash.
    #[inline]
    pub(crate) fn is_at(&self, location: &Location, key: &str) -> bool {
        match (location.root.and_then(|at| self.slots.get(at as usize)), self.packed().zip(location.listed)) {
            (Some(slot), _) => slot.key.is(Value::Text(key), &self.texts),
            (None, Some((reader, listed))) => reader.is_listed(listed, key.as_bytes()),
            (None, None) => location.hash == self.secret_hash_bytes(key.as_bytes()),
        }
    }

    /// The number of one of a key's generations.
    #[inline]
    pub(crate) fn generation_of(&self, key: &OpenKey<'_>, id: GenerationId) -> Option<u32> {
        let reader = self.packed()?;
        let listed = reader.listed(key.location.listed).find(|(_, it)| it.id() == id);
        listed.map(|(at, _)| at).or_else(|| reader.unlisted(key.text.as_bytes(), key.location.hash, id))
    }

    /// Finds an entry of the key at `key`.
    #[inline(always)]
    pub(crate) fn cursor(&self, key: Location, id: &EntryId<'_>) -> EntryCursor {
        let root = Position { generation: None, at: key.root, offset: 0, version: 0 };
        EntryCursor { key, position: if id.is_root() { root } else { self.part_position(&key, id) } }
    }

    fn part_position(&self, key: &Location, id: &EntryId<'_>) -> Position {
        let generation = self.generation_of(&OpenKey { text: id.typed_key(), location: *key }, id.generation);
        let found = self.packed().zip(generation).and_then(|(reader, it)| reader.search(it, id.name));
        let version = self.packed().map_or(0, |reader| reader.packed.page_version);
        let (at, offset) = found.map_or_else(|| (self.unpacked(id), 0), |(at, offset)| (Some(at), offset));
        Position { generation, at, offset, version }
    }

    /// The slot of a head or a part that was stored as an opaque key at feature level 0.
    #[inline]
    fn unpacked(&self, id: &EntryId<'_>) -> Option<u32> {
        self.reserved.as_deref().filter(|it| it.has_unpacked).and_then(|_| id.with_text(|key| self.find_slot(key)))
    }

    /// Looks up a key and one of its entries.
    #[inline(always)]
    pub(crate) fn locate(&self, id: &EntryId<'_>) -> EntryCursor {
        self.cursor(self.location(id.key, self.secret_hash(id.key)), id)
    }

    /// Repeats as much of a lookup as changes of the map have outdated.
    #[inline(always)]
    pub(crate) fn refresh(&self, id: &EntryId<'_>, cursor: &mut EntryCursor) {
        match self.packed().filter(|reader| reader.packed.index_version == cursor.key.version) {
            Some(reader) if id.is_root() || reader.packed.page_version == cursor.position.version => {}
            Some(_) => cursor.position = self.part_position(&cursor.key, id),
            None => *cursor = self.relocate(id, cursor.key.hash),
        }
    }

    #[inline(never)]
    fn relocate(&self, id: &EntryId<'_>, hash: u64) -> EntryCursor {
        self.cursor(self.location(id.key, hash), id)
    }

    /// The entry at a cursor, even if it is hidden.
    #[inline(always)]
    pub(crate) fn record_at(&self, id: &EntryId<'_>, cursor: &EntryCursor) -> Option<Record<'_>> {
        match cursor.position.at? {
            at if Self::is_packed(at) => self.packed()?.record_at(at, cursor.position.offset, id.generation),
            at => self.slot_record(at),
        }
    }

    /// The entry under a key of the store, even if it is hidden.
    pub(crate) fn record_of(&self, key: Value<'_>) -> Option<Record<'_>> {
        let id = self.entry_id(key);
        self.record_at(&id, &self.locate(&id))
    }
}
