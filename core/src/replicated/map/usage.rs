//! What entries are charged against the capacities and the budget.
#![cfg_attr(not(feature = "alloc"), allow(dead_code, reason = "only the heap packs entries"))]

use crate::keyspace::map::Stage;
use crate::keyspace::typed_entry::HEADER_BYTES;

/// What [`Measure::Packed`] charges a head or a part besides its name and value: its record and its dot.
const RECORD_BYTES: usize = 22;
/// A sixteenth of its name and value, up to this many bytes, pays for a part's share of a page.
const PAGE_BYTES: usize = 64;
/// A part is also charged what its typed key has beyond this, which bounds its size in messages and in the log.
const FREE_KEY_BYTES: usize = 128;

/// A number of entries, and the bytes of their strings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) entries: usize,
    /// The share of `bytes` that is in keys.
    pub(crate) key_bytes: usize,
    pub(crate) bytes: usize,
}

impl Usage {
    pub(crate) const NONE: Self = Self { entries: 0, key_bytes: 0, bytes: 0 };

    /// One entry with a key and a value of these sizes.
    #[inline]
    pub(crate) const fn entry(key_bytes: usize, value_bytes: usize) -> Self {
        Self { entries: 1, key_bytes, bytes: key_bytes + value_bytes }
    }

    #[inline]
    pub(crate) const fn plus(self, other: Self) -> Self {
        Self {
            entries: self.entries + other.entries,
            key_bytes: self.key_bytes + other.key_bytes,
            bytes: self.bytes + other.bytes,
        }
    }

    #[inline]
    pub(crate) const fn minus(self, other: Self) -> Self {
        Self {
            entries: self.entries.saturating_sub(other.entries),
            key_bytes: self.key_bytes.saturating_sub(other.key_bytes),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

/// How typed keys and binary values are charged. Either depends only on the entries, so replicas agree on what fits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Measure {
    /// As text: each head and part is an entry with its whole key, and binary values are in base64.
    TextForm,
    /// As they are stored: a generation is one entry with its key, and its head and parts are only bytes.
    Packed,
}

impl Measure {
    /// The charge of a generation without its entries.
    #[inline]
    pub(crate) const fn generation(self, key_len: usize) -> Usage {
        match self {
            Self::TextForm => Usage::NONE,
            Self::Packed => Usage::entry(key_len, 0),
        }
    }

    /// The charge of a head or a part.
    #[inline]
    pub(crate) fn part(self, key_len: usize, name_len: usize, value_bytes: usize) -> Usage {
        let bytes = name_len + value_bytes;
        let overhead = RECORD_BYTES + (bytes / 16).min(PAGE_BYTES) + key_len.saturating_sub(FREE_KEY_BYTES);
        match self {
            Self::TextForm => Usage::entry(HEADER_BYTES + key_len + name_len, value_bytes),
            Self::Packed => Usage { bytes: bytes + overhead, ..Usage::NONE },
        }
    }

    /// An upper bound on the charge of staged changes that take `bytes` bytes in the log.
    #[inline(always)]
    pub(super) const fn staged(self, bytes: usize) -> usize {
        match self {
            Self::TextForm => bytes,
            Self::Packed => bytes + bytes / 16,
        }
    }
}

/// Sums over the packed entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PackedTotals {
    pub(crate) used: Usage,
    /// The share of `used` that is visible, and the share of tombstones.
    pub(crate) live: Usage,
    pub(crate) buried: Usage,
    /// The number of entries, and how many of them are tombstones.
    pub(crate) entries: usize,
    pub(crate) tombstones: usize,
    /// The heads and increments of fields that have a value.
    pub(crate) field_parts: usize,
    /// The terms of the visible entries in the fingerprint.
    pub(crate) term: u64,
    /// The number of entries in each stage.
    pub(crate) queued: [usize; Stage::ALL.len()],
}

impl PackedTotals {
    pub(crate) const NONE: Self = Self {
        used: Usage::NONE,
        live: Usage::NONE,
        buried: Usage::NONE,
        entries: 0,
        tombstones: 0,
        field_parts: 0,
        term: 0,
        queued: [0; Stage::ALL.len()],
    };
}
