//! Owned names and values.

use std::sync::Arc;

use rumormill_core::Value;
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
    pub fn of(value: Value<'_>) -> Self {
        match value {
            Value::Int(int) => Self::Int(int),
            Value::Text(text) => Self::Text(text.into()),
        }
    }

    pub fn as_value(&self) -> Value<'_> {
        match self {
            Self::Int(int) => Value::Int(*int),
            Self::Text(text) => Value::Text(text),
        }
    }

    /// A non-zero hash of the value. Users persist it, so it must never change.
    pub fn version(&self) -> u64 {
        let hash = match self {
            Self::Int(int) => Sha256::new_with_prefix([0]).chain_update(int.to_le_bytes()),
            Self::Text(text) => Sha256::new_with_prefix([1]).chain_update(text.as_bytes()),
        };
        let hash = hash.finalize().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        (hash >> (u64::BITS - VERSION_BITS)).max(1)
    }
}

/// A name in a list. An integer key sorts as its decimal string, directly after the equal string key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Name {
    pub text: Arc<str>,
    pub is_int: bool,
}

impl Name {
    pub fn of(key: Value<'_>) -> Self {
        match key {
            Value::Int(int) => Self { text: int.to_string().into(), is_int: true },
            Value::Text(text) => text.into(),
        }
    }

    pub fn as_key(&self) -> Value<'_> {
        match self.text.parse() {
            Ok(int) if self.is_int => Value::Int(int),
            _ => Value::Text(&self.text),
        }
    }
}

impl From<&str> for Name {
    fn from(text: &str) -> Self {
        Self { text: text.into(), is_int: false }
    }
}

/// A collection that can be listed and watched.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum List {
    Keys,
    Counters,
    Sets,
    /// The elements of the named set.
    Elements(Arc<str>),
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
