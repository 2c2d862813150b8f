//! Owned names and values.

use std::sync::Arc;

use rumormill_core::Value;
use rumormill_core::typed::{Bytes, Key, Kind};
use sha2::{Digest as _, Sha256};

/// The size of a version: the largest integer that JSON and SQL numbers represent exactly.
const VERSION_BITS: u32 = 53;

/// An owned key or value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    Int(i64),
    Text(Arc<str>),
}

impl Stored {
    pub(crate) fn as_value(&self) -> Value<'_> {
        match self {
            Self::Int(int) => Value::Int(*int),
            Self::Text(text) => Value::Text(text),
        }
    }

    /// A non-zero hash of the value. Users persist it, so it must never change.
    pub(crate) fn version(&self) -> u64 {
        let hash = match self {
            Self::Int(int) => Sha256::new_with_prefix([0]).chain_update(int.to_le_bytes()),
            Self::Text(text) => Sha256::new_with_prefix([1]).chain_update(text.as_bytes()),
        };
        version_of(hash)
    }
}

fn version_of(hash: Sha256) -> u64 {
    let hash = hash.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    (hash >> (u64::BITS - VERSION_BITS)).max(1)
}

/// The library's copy of a key's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cached {
    Plain(Stored),
    Binary(Arc<[u8]>),
    /// A hash, a set or a sorted set. The library reads its contents from the store.
    Collection(Kind),
}

impl Cached {
    pub(super) fn of_string(value: Bytes<'_>) -> Self {
        match value {
            Bytes::Integer(int) => Self::Plain(Stored::Int(int)),
            Bytes::Text(text) => Self::Plain(Stored::Text(text.into())),
            Bytes::Base64(_) => Self::Binary(value.to_bytes().into()),
        }
    }

    /// See [`Stored::version`].
    pub(super) fn version(&self) -> u64 {
        match self {
            Self::Plain(value) => value.version(),
            Self::Binary(bytes) => version_of(Sha256::new_with_prefix([2]).chain_update(bytes)),
            Self::Collection(Kind::SortedSet) => version_of(Sha256::new_with_prefix([3, 2])),
            Self::Collection(kind) => version_of(Sha256::new_with_prefix([3, u8::from(*kind == Kind::Hash)])),
        }
    }
}

/// A name in a list. An integer key sorts as its decimal string, directly after the equal string key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Name {
    pub(crate) bytes: Arc<[u8]>,
    pub(crate) is_int: bool,
}

impl Name {
    pub(crate) fn of_int(int: i64) -> Self {
        Self { bytes: int.to_string().as_bytes().into(), is_int: true }
    }

    pub(crate) fn of_bytes(bytes: &[u8]) -> Self {
        Self { bytes: bytes.into(), is_int: false }
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        str::from_utf8(&self.bytes).ok()
    }

    pub(crate) fn as_int(&self) -> Option<i64> {
        if self.is_int { self.as_text()?.parse().ok() } else { None }
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Self {
        Self::of_bytes(text.as_bytes())
    }
}

/// A collection that can be listed. All but `Sets` and `Fields` can be watched.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum List {
    /// The keys of a database.
    Keys(u8),
    Counters,
    Sets,
    /// The elements of the named set.
    Elements(Arc<str>),
    /// The fields or members of a key.
    Fields(Key<'static>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_stable_across_releases() {
        assert_eq!(Stored::Int(42).version(), 1_151_384_934_964_408);
        assert_eq!(Stored::Text("42".into()).version(), 8_235_026_922_546_192);
    }
}
