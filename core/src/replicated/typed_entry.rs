//! The encoding of [typed keys](crate::typed) in the store. `¦` stands for U+FDD0.
//!
//! | entry | key | value |
//! |---|---|---|
//! | root | the key itself | the string, with its TTL |
//! | head | `¦g` timestamp writer length key | the first increment, `h` or `s`, with its TTL |
//! | deadline override | the head's key and `t` | 0 with the new TTL, or a deadline beyond the longest TTL |
//! | counter part | the head's key, `n` and its writer | that writer's total |
//! | field or member | the head's key, then `s` and its name or `b` and base64 | the string; empty in a set |
//!
//! Numbers in keys have a fixed number of base 32 digits. The parts of a root use the key that a head with the root's
//! timestamp and writer 0 would have. A key that is not plain text in database 0 is spelled `¦k`, the database, and
//! then `s` and its text or `b` and base64.

use super::reserved::{MARK, plain};
use crate::id::Value;

/// Databases 0 to 15 belong to clients, and the last one to named counters with a TTL.
pub(crate) const DATABASES: usize = 17;

pub(crate) const HEAD_PREFIX: &str = "\u{fdd0}g";
pub(crate) const KEY_PREFIX: &str = "\u{fdd0}k";
pub(crate) const STAMP_DIGITS: usize = 13;
pub(crate) const WRITER_DIGITS: usize = 7;
pub(crate) const LENGTH_DIGITS: usize = 5;
const DIGITS: &[u8; 32] = b"0123456789abcdefghijklmnopqrstuv";

/// The data type of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// A string or a counter.
    String,
    /// A map from fields to strings.
    Hash,
    /// A set of strings.
    Set,
}

impl Kind {
    /// The type of a head with this stored value. `None` if the value marks the head as deleted.
    pub(crate) fn of_head(value: Value<'_>) -> Option<Self> {
        match plain(value) {
            Value::Int(_) => Some(Self::String),
            Value::Text("h") => Some(Self::Hash),
            Value::Text("s") => Some(Self::Set),
            Value::Text(_) => None,
        }
    }
}

/// Names one lifetime of a key. A later generation compares greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GenerationId {
    pub(crate) stamp_us: u64,
    /// A non-zero hash of the row that wrote the head; 0 for a root.
    pub(crate) writer: u64,
}

impl GenerationId {
    pub(crate) const fn root(stamp_us: u64) -> Self {
        Self { stamp_us, writer: 0 }
    }

    /// The generation of a head that the row with this hash wrote.
    #[cfg(feature = "alloc")]
    pub(crate) fn head(stamp_us: u64, row_hash: u64) -> Self {
        Self { stamp_us, writer: (row_hash % (1 << (5 * WRITER_DIGITS))).max(1) }
    }

    pub(crate) const fn is_root(self) -> bool {
        self.writer == 0
    }
}

/// How heads and parts are grouped in indexes. Heads come first, so that one range finds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Head = 1,
    ExpiredHead,
    /// The head of a hash or set without members.
    EmptyHead,
    Override,
    Count,
    Member,
}

/// The decoded key of a head or a part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TypedEntry<'a> {
    /// The typed key, spelled as its root.
    pub(crate) key: &'a str,
    pub(crate) id: GenerationId,
    /// [`Class::Head`] for every head.
    pub(crate) class: Class,
    /// The key of the head.
    pub(crate) head: &'a str,
}

impl<'a> TypedEntry<'a> {
    #[inline]
    pub(crate) fn of(text: &'a str) -> Option<Self> {
        let (stamp_us, rest) = number(text.strip_prefix(HEAD_PREFIX)?, STAMP_DIGITS)?;
        let (writer, rest) = number(rest, WRITER_DIGITS)?;
        let (length, rest) = number(rest, LENGTH_DIGITS)?;
        let (key, suffix) = rest.split_at_checked(usize::try_from(length).ok()?)?;
        let class = match suffix.as_bytes() {
            [] if writer != 0 => Class::Head,
            [b't'] => Class::Override,
            [b'n', ..] => Class::Count,
            [b's' | b'b', ..] => Class::Member,
            _ => return None,
        };
        database_of(key)?;
        Some(Self { key, id: GenerationId { stamp_us, writer }, class, head: text.get(..text.len() - suffix.len())? })
    }
}

/// The database of a root's key; `None` for all other reserved keys.
#[inline]
pub(crate) fn database_of(key: &str) -> Option<usize> {
    if !key.starts_with(MARK) {
        return Some(0);
    }
    let (database, name) = number(key.strip_prefix(KEY_PREFIX)?, 1)?;
    Some(database as usize).filter(|database| *database < DATABASES && name.starts_with(['s', 'b']))
}

/// Splits off a number of `digits` base 32 digits.
#[inline]
fn number(text: &str, digits: usize) -> Option<(u64, &str)> {
    // A table, because branches on random digits are mispredicted.
    const VALUES: [u8; 256] = {
        let (mut values, mut digit) = ([u8::MAX; 256], 0);
        while digit < DIGITS.len() {
            values[DIGITS[digit] as usize] = digit as u8;
            digit += 1;
        }
        values
    };
    let (digits, rest) = text.split_at_checked(digits)?;
    let values = digits.bytes().map(|byte| VALUES[usize::from(byte)]);
    let (number, all) = values.fold((0, 0), |(number, all), value| (number << 5 | u128::from(value), all | value));
    Some((u64::try_from(number).ok().filter(|_| all < 32)?, rest))
}

/// The lowest `count` base 32 digits of a number.
#[cfg(feature = "alloc")]
pub(crate) fn digits(number: u64, count: usize) -> impl Iterator<Item = char> {
    (0..count).rev().map(move |place| char::from(DIGITS[(number >> (5 * place)) as usize & 31]))
}
