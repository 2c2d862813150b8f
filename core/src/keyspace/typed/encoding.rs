//! Converts between arbitrary bytes and the text of keys and entries. `keyspace/typed_entry.rs` has the format.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::id::{Value, json_len};
use crate::keyspace::typed_entry::{BASE64_PREFIX, DATABASES, DIGITS, GenerationId, KEY_PREFIX, database_of};
use crate::replicated::entry_id::EntryId;
use crate::replicated::raw::{Raw, decode_base64, push_utf8};
use crate::replicated::{KeyText, is_reserved};

/// The database of named counters that have a TTL. Clients use the databases below it.
pub const COUNTER_DATABASE: u8 = DATABASES as u8 - 1;

/// Text up to this length is stored unchanged, however many of its characters JSON has to escape.
const ALWAYS_PLAIN_BYTES: usize = 1 << 16;

/// A key in one of the databases, in its stored form. Borrows its name if that is plain text in database 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key<'a>(pub(super) Cow<'a, str>);

impl<'a> Key<'a> {
    /// The key with this name. A database above [`COUNTER_DATABASE`] counts as that one.
    #[must_use]
    #[inline]
    pub fn new(database: u8, name: &'a [u8]) -> Self {
        match core::str::from_utf8(name) {
            Ok(text) if database == 0 && !is_reserved(Value::Text(text)) => Self(Cow::Borrowed(text)),
            Ok(_) | Err(_) => Self::with_prefix(database, name),
        }
    }

    #[inline(never)]
    fn with_prefix(database: u8, name: &[u8]) -> Self {
        let name = Name::of(name);
        let mut text = String::with_capacity(KEY_PREFIX.len() + 1 + name.len());
        text.push_str(KEY_PREFIX);
        text.push(DIGITS[usize::from(database.min(COUNTER_DATABASE))].into());
        push_utf8(&mut text, &name);
        Self(Cow::Owned(text))
    }

    /// The key to which an entry of the store belongs, as reported by a [raw event](crate::Options::raw_events). `None`
    /// for integer keys, and for the entries of named counters without a TTL and of named sets.
    #[must_use]
    pub fn of_entry(key: Value<'a>) -> Option<Self> {
        let Value::Text(text) = key else { return None };
        let text = EntryId::of_part(text).map_or(text, |id| id.typed_key());
        database_of(text).map(|_| Self(Cow::Borrowed(text)))
    }

    /// The name of the field or member to which an entry of the store belongs, if it belongs to one.
    #[must_use]
    pub fn field_of_entry(key: Value<'a>) -> Option<Bytes<'a>> {
        let Value::Text(text) = key else { return None };
        let name = EntryId::of_part(text)?.member()?;
        text.get(text.len() - name.len()..).map(Bytes::of_name)
    }

    /// The key's database.
    #[must_use]
    pub fn database(&self) -> u8 {
        database_of(&self.0).unwrap_or(0) as u8
    }

    /// The key's name.
    #[must_use]
    pub fn name(&self) -> Bytes<'_> {
        match self.0.strip_prefix(KEY_PREFIX) {
            Some(rest) => Bytes::of_name(rest.get(1..).unwrap_or("")),
            None => Bytes::Text(&self.0),
        }
    }

    /// The stored form, which [`Key::of_entry`] accepts. It starts with U+FDD0 unless it is the name itself.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// A key that borrows nothing.
    #[must_use]
    pub fn into_owned(self) -> Key<'static> {
        Key(Cow::Owned(self.0.into_owned()))
    }
}

/// The key with this stored form.
pub(crate) const fn text_form(text: &str) -> Key<'_> {
    Key(Cow::Borrowed(text))
}

/// The encoding of a named counter's key. `None` if the name is too long for a counter.
pub(crate) fn counter_key(name: &str) -> Option<KeyText> {
    let mut text = KeyText::try_from(KEY_PREFIX).ok()?;
    text.push(DIGITS[usize::from(COUNTER_DATABASE)].into()).ok()?;
    text.push('s').ok()?;
    text.push_str(name).ok()?;
    Some(text)
}

/// A string, as entries encode it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bytes<'a> {
    /// A counter, or a value that was written as an integer. Its bytes are its decimal digits.
    Integer(i64),
    /// UTF-8 text.
    Text(&'a str),
    /// Standard base64 with padding.
    Base64(&'a str),
}

impl<'a> Bytes<'a> {
    /// Decodes a stored value without its TTL prefix.
    #[must_use]
    #[inline]
    pub(crate) fn of_value(value: Value<'a>) -> Self {
        match value {
            Value::Int(int) => Self::Integer(int),
            Value::Text(text) => text.strip_prefix(BASE64_PREFIX).map_or(Self::Text(text), Self::Base64),
        }
    }

    /// Decodes a [`Name`].
    pub(super) fn of_name(text: &'a str) -> Self {
        text.strip_prefix('b').map_or_else(|| Self::Text(text.get(1..).unwrap_or("")), Self::Base64)
    }

    /// The bytes. Borrows text.
    #[must_use]
    #[inline]
    pub fn to_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Integer(int) => int.to_string().into_bytes().into(),
            Self::Text(text) => text.as_bytes().into(),
            Self::Base64(text) => decode_base64(text.as_bytes()),
        }
    }

    /// The bytes as text; `None` if they are not UTF-8.
    #[must_use]
    pub fn to_text(self) -> Option<Cow<'a, str>> {
        match self {
            Self::Text(text) => Some(text.into()),
            Self::Integer(_) | Self::Base64(_) => String::from_utf8(self.to_bytes().into_owned()).ok().map(Cow::Owned),
        }
    }
}

/// Parses a decimal integer in its only canonical form: without `+`, spaces, leading zeros or `-0`.
#[must_use]
#[inline]
pub fn parse_integer(bytes: &[u8]) -> Option<i64> {
    match bytes {
        [b'0'] => Some(0),
        // So few digits cannot overflow.
        [b'1'..=b'9', ..] if bytes.len() <= 18 => {
            bytes.iter().try_fold(0, |int, digit| digit.is_ascii_digit().then(|| int * 10 + i64::from(digit - b'0')))
        }
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if bytes.len() <= 20 => {
            core::str::from_utf8(bytes).ok()?.parse().ok()
        }
        _ => None,
    }
}

/// The stored form of a value.
#[inline]
pub(super) fn encode_value(bytes: &[u8]) -> Raw<'_> {
    if bytes.len() <= ALWAYS_PLAIN_BYTES && bytes.is_ascii() {
        return Raw::Text(bytes);
    }

    // Long text is stored as binary if JSON's escapes would make it longer than its base64.
    let is_compact = |text: &str| text.len() <= ALWAYS_PLAIN_BYTES || json_len(text) <= text.len() / 3 * 4;
    match core::str::from_utf8(bytes) {
        Ok(text) if !is_reserved(Value::Text(text)) && is_compact(text) => Raw::Text(bytes),
        Ok(_) | Err(_) => Raw::Binary { prefix: &[], bytes },
    }
}

/// Decodes a [`Name`].
#[inline]
pub(super) fn decode_name(text_form: &[u8]) -> Cow<'_, [u8]> {
    text_form.strip_prefix(b"b").map_or_else(|| text_form.get(1..).unwrap_or(&[]).into(), decode_base64)
}

/// Identifies an entry within its key: the generation and the name of an [`EntryId`].
pub(super) type Part<'a> = (GenerationId, &'a [u8]);

pub(super) const ROOT: Part<'static> = (GenerationId::NONE, &[]);
/// The names of a head and of a deadline override.
pub(super) const HEAD: &[u8] = b"";
pub(super) const OVERRIDE: &[u8] = b"t";

/// An encoded name. A short one needs no allocation.
pub(super) struct Name {
    short: [u8; 96],
    long: Vec<u8>,
    len: usize,
}

impl Name {
    /// The only encoding of the name of a key, field or member.
    #[inline(always)]
    pub(super) fn of(name: &[u8]) -> Self {
        if name.is_ascii() || core::str::from_utf8(name).is_ok() {
            Self::concat(b"s", name)
        } else {
            Self::concat(b"b", BASE64.encode(name).as_bytes())
        }
    }

    #[inline(always)]
    pub(super) fn concat(start: &[u8], rest: &[u8]) -> Self {
        let mut name = Self { short: [0; _], long: Vec::new(), len: start.len() + rest.len() };
        if let Some(short) = name.short.get_mut(..name.len) {
            short[..start.len()].copy_from_slice(start);
            short[start.len()..].copy_from_slice(rest);
        } else {
            name.long = [start, rest].concat();
        }
        name
    }
}

impl core::ops::Deref for Name {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.short.get(..self.len).unwrap_or(&self.long)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::keyspace::typed_entry::GenerationId;

    fn bytes() -> impl Strategy<Value = std::vec::Vec<u8>> {
        prop_oneof![
            any::<std::vec::Vec<u8>>(),
            "\u{fdd0}?[bgksx0-9]{0,4}\u{fdd0}?\\PC{0,3}".prop_map(String::into_bytes)
        ]
    }

    proptest! {
        #[test]
        fn keys_values_and_members_round_trip(name in bytes(), member in bytes(), database in 0..16_u8, stamp_us: u64) {
            let key = Key::new(database, &name);
            prop_assert_eq!((key.database(), &*key.name().to_bytes()), (database, &name[..]));

            let raw = encode_value(&name);
            let text_form = encode_value(&name).encode();
            prop_assert_eq!(&*Bytes::of_value(raw.as_value().unwrap_or(Value::Text(&text_form))).to_bytes(), &name[..]);

            let generation = GenerationId { stamp_us, writer: 7 };
            let text_form = Name::of(&member);
            let text = crate::replicated::raw::encode_full_key(key.as_str(), generation, &text_form);
            let id = EntryId { key: Value::Text(key.as_str()), generation, name: &text_form };
            prop_assert_eq!(EntryId::of_part(&text), Some(id));
            prop_assert_eq!(&*Key::field_of_entry(Value::Text(&text)).unwrap().to_bytes(), &member[..]);
            prop_assert_eq!(Key::of_entry(Value::Text(&text)), Some(key));
        }
    }
}
