//! The encoding of named counters, named sets and expiring keys in the store.
//!
//! All three are ordinary entries of the store, so even boards that do not link their code store and replicate them.
//! Reserved keys and expiring values start with U+FDD0, a Unicode noncharacter, written here as `¦`.
//!
//! | | key | value |
//! |---|---|---|
//! | a counter | `¦c` name `¦` writer | what this writer has counted |
//! | the offset of such a part | `¦r` name `¦` writer | what a reset has subtracted from it |
//! | an element of a set | `¦s` set `¦` element `¦` writer | 1 |
//! | a key that expires | the key itself | `¦x30s` and the text, or `¦x30i` and the integer; `¦x250ms…` in milliseconds |
//!
//! A writer is a row name, such as `n1@7`. A counter's writer may end in `¦` and a number, its generation. Each key
//! has a single writer, so its last write is correct regardless of clocks. This module only defines the format; the
//! engine writes and deletes the keys.

use core::fmt::Write as _;

use super::Applied;
use crate::id::{Value, json_len};
use crate::storage::{Text, append};

/// The prefix of reserved keys.
pub(super) const MARK: &str = "\u{fdd0}";

/// The maximum length in bytes of a counter's name, or of a set's name and an element together, measured as JSON.
pub(crate) const NAMES_BYTES_MAX: usize = 160;

/// A buffer for building a reserved key.
pub(crate) type KeyText = heapless::String<{ NAMES_BYTES_MAX + crate::storage::ID_BYTES_MAX + 48 }>;

/// Whether a key, or a value, is reserved.
#[inline]
pub(crate) fn is_reserved(value: Value<'_>) -> bool {
    matches!(value, Value::Text(text) if has_mark(text.as_bytes()))
}

/// [`is_reserved`] for the bytes of a string.
#[inline]
pub(crate) fn has_mark(bytes: &[u8]) -> bool {
    bytes.starts_with(MARK.as_bytes())
}

/// Truncates a long string in O(1). The result still contains any TTL prefix, and is too long to be mistaken for an
/// integer.
#[inline]
pub(super) fn start_of(text: &[u8]) -> &str {
    const BYTES: usize = 44;
    let starts_character = |byte: &u8| byte & 0xc0 != 0x80;
    let end = text.get(..=BYTES).map_or(Some(text.len()), |start| start.iter().rposition(starts_character));
    end.and_then(|end| core::str::from_utf8(&text[..end]).ok()).unwrap_or("")
}

/// Whether a key starts like that of a counter part, an offset or an element.
#[inline]
pub(super) fn may_be_named(key: &[u8]) -> bool {
    matches!(key.strip_prefix(MARK.as_bytes()), Some([b'c' | b'r' | b's', ..]))
}

/// A decoded reserved key. Such keys appear in [`Options::raw_events`](crate::Options::raw_events) and
/// [`LwwMap::stored`](crate::LwwMap::stored).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReservedKey<'a> {
    /// One writer's part of a counter. The value is an integer.
    Counter {
        /// The name of the counter.
        name: &'a str,
        /// The writer of the part.
        writer: &'a str,
    },
    /// One writer's addition of an element. The element is in the set while any such key exists.
    Element {
        /// The name of the set.
        set: &'a str,
        /// The element.
        element: &'a str,
        /// The writer that added the element.
        writer: &'a str,
    },
    /// A reserved key that this version does not know.
    Unknown,
    /// What a reset has subtracted from the [`ReservedKey::Counter`] with the same name and writer.
    CounterOffset {
        /// The name of the counter.
        name: &'a str,
        /// The writer of the part.
        writer: &'a str,
    },
}

impl<'a> ReservedKey<'a> {
    /// Decodes a key; `None` if it is not reserved.
    #[must_use]
    pub fn of(key: Value<'a>) -> Option<Self> {
        let Value::Text(text) = key else { return None };
        let rest = text.strip_prefix(MARK)?;
        Some(Self::counter(rest).or_else(|| Self::element(rest)).unwrap_or(Self::Unknown))
    }

    fn counter(rest: &'a str) -> Option<Self> {
        let (name, writer) = rest.strip_prefix(['c', 'r'])?.split_once(MARK)?;
        Some(if rest.starts_with('c') { Self::Counter { name, writer } } else { Self::CounterOffset { name, writer } })
    }

    fn element(rest: &'a str) -> Option<Self> {
        let (set, rest) = rest.strip_prefix('s')?.split_once(MARK)?;
        let (element, writer) = rest.split_once(MARK)?;
        Some(Self::Element { set, element, writer })
    }
}

/// The id of the node in the writer of a reserved key.
pub(crate) fn writer_node(writer: &str) -> &str {
    writer.rsplit_once('@').map_or(writer, |(node, _)| node)
}

/// Whether a key is that of a counter part whose writer ends in a generation.
pub(crate) fn has_generation(key: Value<'_>) -> bool {
    matches!(ReservedKey::of(key), Some(ReservedKey::Counter { writer, .. }) if writer.contains(MARK))
}

/// The key of a counter part's offset, or of an offset's part. `None` for all other keys.
pub(crate) fn counterpart(key: Value<'_>) -> Option<KeyText> {
    let (kind, name, writer) = match ReservedKey::of(key)? {
        ReservedKey::Counter { name, writer } => ("r", name, writer),
        ReservedKey::CounterOffset { name, writer } => ("c", name, writer),
        ReservedKey::Element { .. } | ReservedKey::Unknown => return None,
    };

    let mut other = KeyText::new();
    for piece in [MARK, kind, name, MARK, writer] {
        other.push_str(piece).ok()?;
    }
    Some(other)
}

/// A counter, a set or an element of a set, regardless of its writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Named<'a> {
    Counter(&'a str),
    Set(&'a str),
    Element { set: &'a str, element: &'a str },
}

impl Named<'_> {
    /// Whether the names are short enough and free of the reserved character.
    pub(crate) fn is_allowed(&self) -> bool {
        let (one, other) = match *self {
            Self::Counter(name) | Self::Set(name) => (name, ""),
            Self::Element { set, element } => (set, element),
        };
        json_len(one) + json_len(other) <= NAMES_BYTES_MAX && !one.contains(MARK) && !other.contains(MARK)
    }

    /// Whether a key is a part of this counter, or an entry of this set or element.
    pub(crate) fn matches(&self, key: Value<'_>) -> bool {
        match ReservedKey::of(key) {
            Some(ReservedKey::Counter { name, .. }) => *self == Named::Counter(name),
            Some(ReservedKey::Element { set, element, .. }) => {
                *self == Named::Set(set) || *self == Named::Element { set, element }
            }
            Some(ReservedKey::CounterOffset { .. } | ReservedKey::Unknown) | None => false,
        }
    }

    /// The key that a node writes in an epoch. A `generation` above 0 tells apart its parts of one counter.
    pub(crate) fn key(&self, node: &str, epoch: u64, generation: u64) -> Option<KeyText> {
        let mut key = KeyText::new();
        match *self {
            Self::Counter(name) => write!(key, "{MARK}c{name}{MARK}{node}@{epoch}").ok()?,
            Self::Element { set, element } => write!(key, "{MARK}s{set}{MARK}{element}{MARK}{node}@{epoch}").ok()?,
            Self::Set(_) => return None,
        }
        if generation > 0 {
            write!(key, "{MARK}{generation}").ok()?;
        }
        Some(key)
    }
}

/// A value with a TTL, decoded from the form that [`LwwMap::stored`](crate::LwwMap::stored) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiring<'a> {
    /// The value without its TTL prefix.
    pub value: Value<'a>,
    /// The TTL in seconds, rounded up.
    pub ttl_s: u32,
    /// The TTL in milliseconds.
    pub ttl_ms: u64,
}

impl<'a> Expiring<'a> {
    /// The longest TTL in milliseconds, about 136 years.
    pub(crate) const TTL_MS_MAX: u64 = u32::MAX as u64 * 1_000;

    /// A value with a TTL, which is limited to [`Expiring::TTL_MS_MAX`].
    pub(crate) fn new(value: Value<'a>, ttl_ms: u64) -> Self {
        let ttl_ms = ttl_ms.min(Self::TTL_MS_MAX);
        Self { value, ttl_s: ttl_ms.div_ceil(1_000) as u32, ttl_ms }
    }

    /// Decodes a stored value; `None` if it has no TTL.
    #[must_use]
    pub fn of(value: Value<'a>) -> Option<Self> {
        let Value::Text(text) = value else { return None };
        let TtlPrefix { ttl_ms, len, int } = TtlPrefix::of(text.as_bytes())?;
        Some(Self::new(int.map_or(Value::Text(text.get(len..)?), Value::Int), ttl_ms))
    }

    /// Encodes the value as it is stored. Returns false if it does not fit.
    pub(crate) fn write(&self, text: &mut impl Text) -> bool {
        let (int, rest) = match self.value {
            Value::Int(int) => (Some(int), ""),
            Value::Text(text) => (None, text),
        };

        let mut buffer = [0; TtlPrefix::BYTES_MAX];
        let Ok(prefix) = core::str::from_utf8(TtlPrefix::encode(self.ttl_ms, int, &mut buffer)) else { return false };
        append(text, format_args!("{prefix}{rest}"))
    }
}

/// What precedes a stored value that has a TTL.
pub(super) struct TtlPrefix {
    pub(super) ttl_ms: u64,
    /// The length of the prefix in bytes.
    pub(super) len: usize,
    /// The value, if it is an integer.
    pub(super) int: Option<i64>,
}

impl TtlPrefix {
    /// A power of two above the length of any prefix with its integer.
    pub(super) const BYTES_MAX: usize = 64;

    /// Encodes the prefix of a text, or a whole integer with its prefix, into the end of `buffer`.
    pub(super) fn encode(ttl_ms: u64, int: Option<i64>, buffer: &mut [u8; Self::BYTES_MAX]) -> &[u8] {
        fn prepend_number(mut number: u64, prepend: &mut impl FnMut(u8)) {
            while number >= 10 {
                prepend(b'0' + (number % 10) as u8);
                number /= 10;
            }
            prepend(b'0' + number as u8);
        }

        let mut start = Self::BYTES_MAX;
        let mut prepend = |byte| {
            start = (start - 1) % Self::BYTES_MAX;
            buffer[start] = byte;
        };

        if let Some(int) = int {
            prepend_number(int.unsigned_abs(), &mut prepend);
            if int < 0 {
                prepend(b'-');
            }
        }
        prepend(if int.is_some() { b'i' } else { b's' });

        let ttl_ms = ttl_ms.min(Expiring::TTL_MS_MAX);
        let is_whole_seconds = ttl_ms.is_multiple_of(1_000);
        if !is_whole_seconds {
            prepend(b'm');
        }
        prepend_number(if is_whole_seconds { ttl_ms / 1_000 } else { ttl_ms }, &mut prepend);

        prepend(b'x');
        MARK.bytes().rev().for_each(prepend);
        &buffer[start..]
    }

    /// Does not read a text value, so the caller need not validate it as UTF-8.
    #[cfg_attr(feature = "fast", inline)]
    pub(super) fn of(stored: &[u8]) -> Option<Self> {
        let digits = stored.strip_prefix(MARK.as_bytes())?.strip_prefix(b"x")?;

        let mut ttl = 0_i64;
        let mut rest = digits;
        while let [digit @ b'0'..=b'9', after @ ..] = rest {
            ttl = ttl.checked_mul(10)?.checked_add((digit - b'0').into())?;
            rest = after;
        }
        if rest.len() == digits.len() {
            return None;
        }

        let (ttl_ms, rest) = match rest {
            [b'm', rest @ ..] => (ttl.cast_unsigned().min(Expiring::TTL_MS_MAX), rest),
            _ => (u64::from(u32::try_from(ttl).ok()?) * 1_000, rest),
        };

        let (int, value) = match rest {
            [b's', text @ ..] => (None, text),
            // Deadline overrides and most heads of counters have a single digit.
            [b'i', digit @ b'0'..=b'9'] if cfg!(feature = "alloc") => (Some((digit - b'0').into()), &rest[1..]),
            [b'i', digits @ ..] => (Some(core::str::from_utf8(digits).ok()?.parse().ok()?), digits),
            _ => return None,
        };
        Some(Self { ttl_ms, len: stored.len() - value.len(), int })
    }
}

/// Strips the TTL prefix from a value, if it has one.
#[inline]
pub(crate) fn plain(value: Value<'_>) -> Value<'_> {
    if is_reserved(value) { Expiring::of(value).map_or(value, |expiring| expiring.value) } else { value }
}

impl<'a> Applied<'a> {
    /// Strips the TTL prefix from a change's value. Returns `None` for a change to a reserved key.
    pub(crate) fn plain(self) -> Option<Self> {
        match self {
            Self::Written { key, .. } | Self::Deleted { key } if is_reserved(key) => None,
            Self::Written { key, value } => Some(Self::Written { key, value: plain(value) }),
            other => Some(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::string::String;

    fn stored(value: Value<'_>, ttl_ms: u64) -> String {
        let mut text = heapless::String::<128>::new();
        assert!(Expiring::new(value, ttl_ms).write(&mut text));
        text.as_str().into()
    }

    proptest! {
        #[test]
        fn keys_and_values_round_trip(name in "[^\u{fdd0}]{0,12}", element in "[^\u{fdd0}]{0,12}", int: i64, ttl_s: u32, epoch in 0_u64..1 << 53) {
            let writer = std::format!("n1@{epoch}");
            let key = Named::Counter(&name).key("n1", epoch, 0).unwrap();
            prop_assert_eq!(ReservedKey::of(Value::Text(&key)), Some(ReservedKey::Counter { name: &name, writer: &writer }));
            let key = Named::Element { set: &name, element: &element }.key("n1", epoch, 0).unwrap();
            let expected = ReservedKey::Element { set: &name, element: &element, writer: &writer };
            prop_assert_eq!(ReservedKey::of(Value::Text(&key)), Some(expected));
            for (value, less_ms) in [(Value::Int(int), 0), (Value::Text(&name), 0), (Value::Int(int), 1), (Value::Text(&name), 999)] {
                let ttl_ms = (u64::from(ttl_s) * 1_000).saturating_sub(less_ms);
                let text = stored(value, ttl_ms);
                prop_assert_eq!(Expiring::of(Value::Text(&text)), Some(Expiring { value, ttl_s, ttl_ms }));
                prop_assert_eq!(plain(Value::Text(&text)), value);
            }
        }

        #[test]
        fn decoding_arbitrary_text_does_not_panic(text in "\u{fdd0}?[crsxim0-9]{0,4}\\PC{0,6}\u{fdd0}?\\PC{0,3}") {
            let value = Value::Text(&text);
            prop_assert_eq!(ReservedKey::of(value).is_some(), is_reserved(value));
            prop_assert!(Expiring::of(value).is_none() || is_reserved(value));
        }
    }

    #[test]
    fn only_a_complete_prefix_within_its_range_is_a_ttl() {
        let ttl_ms = |text| Expiring::of(Value::Text(&std::format!("{MARK}x{text}"))).map(|it| it.ttl_ms);
        assert_eq!(["007s", "7mi-1", "4294967295s"].map(ttl_ms), [7_000, 7, Expiring::TTL_MS_MAX].map(Some));
        assert_eq!(ttl_ms("9223372036854775807ms"), Some(Expiring::TTL_MS_MAX));
        for text in ["s", "ms", "7", "7m", "7i", "7i1.5", "+7s", "7é", "4294967296s", "9223372036854775808ms"] {
            assert_eq!(ttl_ms(text), None, "{text}");
        }
    }

    #[test]
    fn longest_reserved_key_fits_in_256_bytes() {
        let name = "n".repeat(NAMES_BYTES_MAX);
        let id = "i".repeat(crate::storage::ID_BYTES_MAX);
        let (set, element) = name.split_at(40);
        for named in [Named::Counter(&name), Named::Element { set, element }] {
            assert!(named.is_allowed());
            assert!(named.key(&id, crate::storage::INCARNATION_MAX, 0).unwrap().len() <= 256);
        }
        let longer = "n".repeat(NAMES_BYTES_MAX + 1);
        assert!(!Named::Counter(&longer).is_allowed() && !Named::Element { set: &name, element: "e" }.is_allowed());
        assert!(!Named::Counter("a\u{fdd0}").is_allowed());
    }
}
