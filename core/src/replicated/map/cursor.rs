//! Looks a key up once, and keeps the result for the reads and writes that follow.
//!
//! A plain key has one entry, its *root*, which is in a slot. Generations, pages and versions belong to the keyspace.

use super::LwwMap;
use crate::id::Value;
use crate::keyspace::typed_entry::HEAD_PREFIX;
use crate::replicated::entry_id::EntryId;
use crate::storage::Storage;

/// What the indexes have for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    /// See [`LwwMap::secret_hash`].
    pub(crate) hash: u64,
    /// The slot of the key or of its tombstone.
    pub(crate) root: Option<u32>,
    /// The first generation that is listed by key.
    pub(crate) listed: Option<u32>,
    /// The location is valid while the indexes have this version.
    version: u64,
}

/// Where one entry of a key is stored, or would be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub(crate) generation: Option<u32>,
    /// The number of the stored entry, and the offset of a packed one in its page.
    pub(crate) at: Option<u32>,
    pub(crate) offset: u32,
    /// The position is valid while the pages have this version.
    pub(crate) version: u64,
}

/// The result of looking up an entry. After a change of the map it needs [`LwwMap::refresh`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryCursor {
    pub(crate) key: Location,
    pub(crate) position: Position,
}

impl<S: Storage> LwwMap<S> {
    /// Decodes a key of the wire, the log or the text API. With the plain map all keys are opaque.
    #[inline(always)]
    pub(crate) fn entry_id<'k>(&self, key: Value<'k>) -> EntryId<'k> {
        let part = match key {
            Value::Text(text) if self.uses_keyspace() && text.starts_with(HEAD_PREFIX) => EntryId::of_part(text),
            Value::Text(_) | Value::Int(_) => None,
        };
        part.unwrap_or(EntryId::root(key))
    }

    /// Searches the indexes for a key with this [hash](LwwMap::secret_hash).
    #[inline(always)]
    pub(crate) fn location(&self, key: Value<'_>, hash: u64) -> Location {
        let (listed, version) = match (self.keyspace_reader(), key) {
            (Some(reader), Value::Text(key)) => {
                (reader.first_listed(key.as_bytes(), hash), reader.packed.index_version)
            }
            _ => (None, 0),
        };
        Location { hash, root: self.find_hashed(key, hash), listed, version }
    }

    /// Finds an entry of the key at `key`.
    #[inline(always)]
    pub(crate) fn cursor(&self, key: Location, id: &EntryId<'_>) -> EntryCursor {
        let root = Position { generation: None, at: key.root, offset: 0, version: 0 };
        let position = if id.is_root() { root } else { self.keyspace_part_position(&key, id) };
        EntryCursor { key, position }
    }

    /// Looks up a key and one of its entries.
    #[inline(always)]
    pub(crate) fn locate(&self, id: &EntryId<'_>) -> EntryCursor {
        let location = self.location(id.key, self.secret_hash(id.key));
        self.cursor(location, id)
    }

    /// Repeats as much of a lookup as changes of the map have outdated.
    #[inline(always)]
    pub(crate) fn refresh(&self, id: &EntryId<'_>, cursor: &mut EntryCursor) {
        match self.keyspace_reader().filter(|reader| reader.packed.index_version == cursor.key.version) {
            Some(reader) if id.is_root() || reader.packed.page_version == cursor.position.version => {}
            Some(_) => cursor.position = self.keyspace_part_position(&cursor.key, id),
            None => *cursor = self.relocate(id, cursor.key.hash),
        }
    }

    #[inline(never)]
    fn relocate(&self, id: &EntryId<'_>, hash: u64) -> EntryCursor {
        self.cursor(self.location(id.key, hash), id)
    }
}
