//! The id of an entry of the map. A plain key has one entry, its *root*. Only the keyspace has heads and parts.
#![cfg_attr(not(feature = "alloc"), allow(dead_code, reason = "entries are looked up by id only on the heap"))]

use crate::id::Value;

/// Names one lifetime of a key. A later generation compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GenerationId {
    pub(crate) stamp_us: u64,
    /// A non-zero hash of the row that wrote the head; 0 for a root.
    pub(crate) writer: u64,
}

impl GenerationId {
    pub(crate) const NONE: Self = Self::root(0);

    pub(crate) const fn root(stamp_us: u64) -> Self {
        Self { stamp_us, writer: 0 }
    }

    pub(crate) const fn is_root(self) -> bool {
        self.writer == 0
    }
}

/// Identifies an entry of the map. Only the wire, the log and the text API encode it as one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryId<'a> {
    /// The key of a root. For a head or a part, the typed key, encoded as its root.
    pub(crate) key: Value<'a>,
    /// [`GenerationId::NONE`] for a root.
    pub(crate) generation: GenerationId,
    /// What the encoded key has after the key of the head. Empty for a root or a head.
    pub(crate) name: &'a [u8],
}

impl<'a> EntryId<'a> {
    /// The entry in the slot of a key.
    #[inline]
    pub(crate) const fn root(key: Value<'a>) -> Self {
        Self { key, generation: GenerationId::NONE, name: &[] }
    }

    #[inline]
    pub(crate) const fn is_root(&self) -> bool {
        self.name.is_empty() && self.generation.is_root()
    }
}
