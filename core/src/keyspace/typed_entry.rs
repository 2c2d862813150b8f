//! The encoding of [typed keys](crate::typed) in the store. `¦` stands for U+FDD0.
//!
//! | entry | key | value |
//! |---|---|---|
//! | root | the key itself | the string, with its TTL |
//! | head | `¦g` timestamp writer length key | the first increment, `h`, `s` or `z`, with its TTL |
//! | deadline override | the head's key and `t` | 0 (-1 for a draft) with the new TTL, or a deadline beyond the longest TTL |
//! | counter part | the head's key, `n` and its writer | that writer's total |
//! | field or member | the head's key, then `s` and its name or `b` and base64 | the string; empty in a set; a score |
//! | head of a field | the head's key, `f` timestamp writer 0, and the name as above | the first increment |
//! | increment of a field | the same, with its own writer for 0 | that writer's total; for a score, added to its base |
//!
//! An increment of a field's root has the root's timestamp and writer 0.
//!
//! The entry of a head is one microsecond older than the timestamp in its key. That marks a generation which *yields*
//! to a later root or tombstone of its key. Versions up to 0.2 wrote equal timestamps, and kept a generation that a
//! later deletion had not seen, so their heads do not yield. They store and forward the mark without interpreting it.
//!
//! Numbers in keys have a fixed number of base 32 digits. The parts of a root use the key that a head with the root's
//! timestamp and writer 0 would have. A key that is not plain text in database 0 is encoded `¦k`, the database, and
//! then `s` and its text or `b` and base64.
#![cfg_attr(not(feature = "alloc"), allow(dead_code, reason = "typed keys are read and written only on the heap"))]

use crate::id::{Value, fast_hash_bytes};
use crate::replicated::entry_id::EntryId;
pub(crate) use crate::replicated::entry_id::GenerationId;
use crate::replicated::reserved::{has_mark, plain};

/// Databases 0 to 15 belong to clients, and the last one to named counters with a TTL.
pub(crate) const DATABASES: usize = 17;

pub(crate) const HEAD_PREFIX: &str = "\u{fdd0}g";
pub(crate) const KEY_PREFIX: &str = "\u{fdd0}k";
/// The prefix of a value in base64.
pub(crate) const BASE64_PREFIX: &str = "\u{fdd0}b";
pub(crate) const STAMP_DIGITS: usize = 13;
pub(crate) const WRITER_DIGITS: usize = 7;
const LENGTH_DIGITS: usize = 5;
/// The length of a head's key without its typed key.
pub(crate) const HEADER_BYTES: usize = HEAD_PREFIX.len() + STAMP_DIGITS + WRITER_DIGITS + LENGTH_DIGITS;
pub(crate) const DIGITS: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";

/// The data type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "alloc"), allow(unreachable_pub, reason = "only `typed` exports it"))]
#[non_exhaustive]
pub enum Kind {
    /// A string or a counter.
    String,
    /// A map from fields to strings.
    Hash,
    /// A set of strings.
    Set,
    /// A set of strings, each with a score.
    SortedSet,
}

impl Kind {
    /// The type of a head with this stored value. `None` if the value marks the head as deleted.
    pub(crate) fn of_head(value: Value<'_>) -> Option<Self> {
        match plain(value) {
            Value::Int(_) => Some(Self::String),
            Value::Text("h") => Some(Self::Hash),
            Value::Text("s") => Some(Self::Set),
            Value::Text("z") => Some(Self::SortedSet),
            Value::Text(_) => None,
        }
    }

    /// The value of a new head of this type.
    #[cfg(feature = "alloc")]
    pub(crate) const fn head(self) -> Value<'static> {
        match self {
            Self::String => Value::Int(0),
            Self::Hash => Value::Text("h"),
            Self::Set => Value::Text("s"),
            Self::SortedSet => Value::Text("z"),
        }
    }
}

impl GenerationId {
    /// The generation of a head that the row with this hash wrote.
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) fn head(stamp_us: u64, row_hash: u64) -> Self {
        Self { stamp_us, writer: (row_hash % (1 << (5 * WRITER_DIGITS))).max(1) }
    }

    /// The timestamp of the entry that starts this generation, if this version has written it.
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) const fn anchor_stamp_us(self) -> u64 {
        if self.is_root() { self.stamp_us } else { self.stamp_us.saturating_sub(1) }
    }

    /// Whether the head with an entry of this timestamp yields to later roots and tombstones of its key.
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) fn yields(self, entry_stamp_us: u64) -> bool {
        self.stamp_us.checked_sub(1) == Some(entry_stamp_us)
    }
}

/// How heads and parts are grouped. Code compares classes, so their order matters: a lookup of heads includes the
/// classes up to the given one, those up to `Override` can have a TTL, and those from `Member` on belong to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Any head. In a lookup, only a visible one.
    Head = 1,
    ExpiredHead,
    /// The head of a hash or set without members.
    EmptyHead,
    /// A deadline override.
    Override,
    /// One writer's total of a counter.
    Count,
    /// A member, or the root of a field.
    Member,
    /// A head or an increment of a field.
    Field,
}

impl Class {
    /// The class of a valid entry, from what its key has after the key of its head.
    #[inline]
    pub(crate) const fn of_name(name: &[u8]) -> Self {
        match name {
            [] => Self::Head,
            [b't', ..] => Self::Override,
            [b'n', ..] => Self::Count,
            [b'f', ..] => Self::Field,
            _ => Self::Member,
        }
    }

    /// Whether [`Class::of_name`] returns this class. For a constant class it is a single comparison.
    #[inline(always)]
    pub(crate) fn has_name(self, name: &[u8]) -> bool {
        match self {
            Self::Count => matches!(name, [b'n', ..]),
            Self::Field => matches!(name, [b'f', ..]),
            _ => Self::of_name(name) == self,
        }
    }
}

/// Whether the valid entry with this after the key of its head makes a field or member exist.
#[inline]
pub(crate) fn is_member(suffix: &[u8]) -> bool {
    match suffix {
        [b'f', ..] => suffix.get(..FieldTag::BYTES).is_some_and(|tag| tag.ends_with(&[b'0'; WRITER_DIGITS])),
        _ => Class::of_name(suffix) == Class::Member,
    }
}

/// What the key of a [`Class::Field`] part has between the key of its generation's head and its name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldTag {
    /// The root or head of the field.
    pub(crate) anchor: GenerationId,
    /// The writer of an increment; 0 for the head itself.
    pub(crate) writer: u64,
}

impl FieldTag {
    const BYTES: usize = 1 + STAMP_DIGITS + 2 * WRITER_DIGITS;

    pub(crate) fn of(suffix: &[u8]) -> Option<Self> {
        let (stamp_us, rest) = number::<STAMP_DIGITS>(suffix.strip_prefix(b"f")?)?;
        let (anchor_writer, rest) = number::<WRITER_DIGITS>(rest)?;
        let (writer, name) = number::<WRITER_DIGITS>(rest)?;
        let tag = Self { anchor: GenerationId { stamp_us, writer: anchor_writer }, writer };

        let has_name = matches!(name, [b's' | b'b', ..]);
        let is_head_without_writer = tag.is_head() && tag.anchor.is_root();
        (has_name && !is_head_without_writer).then_some(tag)
    }

    pub(crate) const fn is_head(self) -> bool {
        self.writer == 0
    }

    #[cfg(feature = "alloc")]
    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let mut tag = [b'f'; Self::BYTES];
        put_digits(&mut tag[1..][..STAMP_DIGITS], self.anchor.stamp_us);
        put_digits(&mut tag[1 + STAMP_DIGITS..][..WRITER_DIGITS], self.anchor.writer);
        put_digits(&mut tag[Self::BYTES - WRITER_DIGITS..], self.writer);
        tag
    }
}

/// The encoded name in what the key of a member or of a field's part has after the key of its generation's head.
#[inline]
pub(crate) fn name_in(suffix: &[u8]) -> &[u8] {
    if suffix.starts_with(b"f") { suffix.get(FieldTag::BYTES..).unwrap_or(&[]) } else { suffix }
}

impl<'a> EntryId<'a> {
    /// Decodes the key of a head or a part.
    pub(crate) fn of_part(text: &'a str) -> Option<Self> {
        let (generation, key_bytes) = header_of(text.as_bytes())?;
        let (key, name) = text.get(HEADER_BYTES..)?.split_at_checked(key_bytes)?;

        let is_valid = match name.as_bytes() {
            [] => !generation.is_root(),
            [b't'] | [b'n' | b's' | b'b', ..] => true,
            name => FieldTag::of(name).is_some(),
        };
        if !is_valid || database_of(key).is_none() {
            return None;
        }
        Some(Self { key: Value::Text(key), generation, name: name.as_bytes() })
    }

    #[inline]
    pub(in crate::keyspace) const fn is_head(&self) -> bool {
        self.name.is_empty() && !self.generation.is_root()
    }

    /// The key; empty if it is an integer.
    #[inline]
    pub(crate) const fn typed_key(&self) -> &'a str {
        if let Value::Text(text) = self.key { text } else { "" }
    }

    /// The encoded name of the field or member to which the entry belongs.
    #[inline]
    pub(in crate::keyspace) fn member(&self) -> Option<&'a [u8]> {
        (Class::of_name(self.name) >= Class::Member).then(|| name_in(self.name))
    }

    /// The length of the encoded key.
    #[inline]
    pub(crate) const fn encoded_len(&self) -> usize {
        self.typed_key().len() + if self.is_root() { 0 } else { HEADER_BYTES + self.name.len() }
    }
}

/// The generation that the key of a head or a part names, and the length of its typed key.
#[inline]
fn header_of(entry_key: &[u8]) -> Option<(GenerationId, usize)> {
    let (stamp_us, rest) = number::<STAMP_DIGITS>(entry_key.strip_prefix(HEAD_PREFIX.as_bytes())?)?;
    let (writer, rest) = number::<WRITER_DIGITS>(rest)?;
    let (key_bytes, _) = number::<LENGTH_DIGITS>(rest)?;
    Some((GenerationId { stamp_us, writer }, usize::try_from(key_bytes).ok()?))
}

/// The typed key in the encoded key of a head or a part. Any other key is returned as it is.
#[cfg(feature = "alloc")]
#[inline]
pub(in crate::keyspace) fn typed_key_in(entry_key: &[u8]) -> &[u8] {
    header_of(entry_key).and_then(|(_, key_bytes)| entry_key.get(HEADER_BYTES..)?.get(..key_bytes)).unwrap_or(entry_key)
}

/// The position of a field or member in a scan, from its encoded name. It is the same on all nodes.
#[inline]
pub(crate) fn scan_position(suffix: &[u8]) -> u32 {
    (fast_hash_bytes(0, suffix) >> 32) as u32
}

/// The database of a root's key; `None` for all other reserved keys.
#[inline]
pub(crate) fn database_of(key: &str) -> Option<usize> {
    database_in(key.as_bytes())
}

/// [`database_of`] for the bytes of a key.
#[inline]
pub(crate) fn database_in(key: &[u8]) -> Option<usize> {
    if !has_mark(key) {
        return Some(0);
    }
    let (database, name) = number::<1>(key.strip_prefix(KEY_PREFIX.as_bytes())?)?;
    let database = database as usize;
    (database < DATABASES && matches!(name, [b's' | b'b', ..])).then_some(database)
}

/// Splits off a number of `N` base 32 digits.
#[inline]
fn number<const N: usize>(text: &[u8]) -> Option<(u64, &[u8])> {
    // A table, because branches on random digits are mispredicted.
    const VALUES: [u8; 256] = {
        let mut values = [u8::MAX; 256];
        let mut digit = 0;
        while digit < DIGITS.len() {
            values[DIGITS[digit] as usize] = digit as u8;
            digit += 1;
        }
        values
    };

    let (digits, rest) = text.split_first_chunk::<N>()?;
    let mut number = 0_u64;
    let mut digit_bits = 0;
    for digit in digits {
        let value = VALUES[usize::from(*digit)];
        number = number << 5 | u64::from(value);
        digit_bits |= value;
    }

    // Of 13 digits, the first has only four bits.
    let overflows = N * 5 > 64 && digits.first().is_some_and(|first| VALUES[usize::from(*first)] >= 16);
    let has_only_digits = digit_bits < 32;
    (has_only_digits && !overflows).then_some((number, rest))
}

/// Fills `text` with the lowest base 32 digits of a number.
#[cfg(feature = "alloc")]
#[inline(always)]
pub(crate) fn put_digits(text: &mut [u8], mut number: u64) {
    static PAIRS: [[u8; 2]; 1_024] = {
        let mut pairs = [[0; 2]; 1_024];
        let mut number = 0;
        while number < pairs.len() {
            pairs[number] = [DIGITS[number / 32], DIGITS[number % 32]];
            number += 1;
        }
        pairs
    };

    let (first, pairs) = text.as_rchunks_mut();
    for pair in pairs.iter_mut().rev() {
        *pair = PAIRS[number as usize % PAIRS.len()];
        number >>= 10;
    }
    first.fill(DIGITS[number as usize % 32]);
}
