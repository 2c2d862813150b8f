//! Node and client ids, values, the member table (`members.rs`) and hashing (`hash.rs`).
//!
//! This module is independent of the messages that members exchange.

mod hash;
mod members;
mod ranks;
mod sort;

use crate::storage::ID_BYTES_MAX;

pub(crate) use hash::fast_hash_bytes;
use hash::hash_bytes_from;
#[cfg(feature = "alloc")]
pub(crate) use hash::{begin_hash, continue_hash};
pub use hash::{hash_bytes, mix, mix2};
pub use members::Members;
pub(crate) use members::{NotACluster, id_of_row, is_valid_id};
pub(crate) use ranks::Ranks;
pub(crate) use sort::heap_sort;

/// A node or client id, stored inline.
pub(crate) type Id = heapless::String<ID_BYTES_MAX>;

/// A node's process-local index. It is stable while the process runs, even after the node has left the cluster. The
/// initial members are indexed in the order of their ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct NodeIndex(pub u32);

impl NodeIndex {
    /// Converts to an index into per-node tables.
    #[must_use]
    pub const fn at(self) -> usize {
        self.0 as usize
    }
}

/// A broadcast value, set element, stored value or key: an integer or a string. The integer 1 and the string "1" are
/// distinct.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub enum Value<'a> {
    /// A 64-bit signed integer.
    Int(i64),
    /// A string, without its JSON quotes and escapes.
    Text(&'a str),
}

impl Value<'_> {
    /// A hash that is the same on every platform and in every version that shares the wire format.
    #[must_use]
    #[cfg_attr(feature = "fast", inline(always))]
    pub fn hash(&self) -> u64 {
        match self {
            Self::Int(int) => mix(int.cast_unsigned() ^ 0x9e6c_63d0_876a_3f6b),
            Self::Text(text) => hash_bytes(text.as_bytes()),
        }
    }

    /// A keyed hash for process-local tables. A peer that does not know `key` cannot choose colliding values to slow
    /// down lookups.
    #[must_use]
    pub(crate) fn keyed_hash(&self, key: u64) -> u64 {
        match self {
            Self::Int(int) => mix2(key, int.cast_unsigned()),
            Self::Text(text) => hash_bytes_from(key, text.as_bytes()),
        }
    }

    /// Like [`Value::keyed_hash`], but differs between platforms, so it must not determine the order of changes.
    #[inline(always)]
    pub(crate) fn index_hash(&self, key: u64) -> u64 {
        match self {
            Self::Text(text) if cfg!(target_pointer_width = "64") => fast_hash_bytes(key, text.as_bytes()),
            Self::Int(_) | Self::Text(_) => self.keyed_hash(key),
        }
    }
}

/// [`Value::index_hash`] for the bytes of a string.
#[cfg(feature = "alloc")]
#[inline]
pub(crate) fn index_hash_bytes(key: u64, bytes: &[u8]) -> u64 {
    if cfg!(target_pointer_width = "64") { fast_hash_bytes(key, bytes) } else { hash_bytes_from(key, bytes) }
}

/// The length of `text` in JSON, in bytes and without the quotes. Limits on strings and ids use this length, so they
/// also bound the space that a string takes in a message.
#[must_use]
pub fn json_len(text: &str) -> usize {
    text.bytes().map(|byte| escaped_len(byte) as usize).sum()
}

/// The encoded length of `byte` inside a JSON string.
#[must_use]
pub(crate) const fn escaped_len(byte: u8) -> u8 {
    match byte {
        b'"' | b'\\' | 0x08 | 0x09 | 0x0a | 0x0c | 0x0d => 2,
        0..=0x1f => 6,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyed_hash_spreads_colliding_values() {
        let crowded = |hash: u64| hash >> 52 == 0;
        let ints = (0..1 << 21).map(Value::Int).filter(|value| crowded(value.hash()));
        let texts: std::vec::Vec<_> = (0..1 << 21).map(|at| std::format!("{at}")).collect();
        let texts = texts.iter().map(|text| Value::Text(text)).filter(|value| crowded(value.hash()));
        let values: std::vec::Vec<_> = ints.chain(texts).collect();
        assert!(values.len() > 900);
        for key in [1, 2, u64::MAX] {
            let places: std::collections::BTreeSet<_> =
                values.iter().map(|value| value.keyed_hash(key) >> 52).collect();
            assert!(places.len() > 700, "the hashes should spread out, but hit only {} of 4,096 buckets", places.len());
        }
    }

    #[test]
    fn index_hash_depends_on_the_key_the_length_and_every_byte() {
        let mut texts = std::vec::Vec::new();
        for len in 0..50 {
            let changed = (0..len).map(|at| std::format!("{}x{}", "\0".repeat(at), "\0".repeat(len - at - 1)));
            texts.extend(changed.chain(["\0".repeat(len)]));
        }
        let hashes = [0, 1, u64::MAX].map(|key| texts.iter().map(move |text| Value::Text(text).index_hash(key)));
        let distinct: std::collections::BTreeSet<_> = hashes.into_iter().flatten().collect();
        assert_eq!(distinct.len(), 3 * texts.len());
    }

    #[test]
    fn json_len_counts_escapes() {
        assert_eq!(json_len("aä\"\n\u{1}"), 1 + 2 + 2 + 2 + 6);
    }
}
