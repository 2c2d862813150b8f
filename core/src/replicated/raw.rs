//! Values as the heap stores them, and the codec between them and the text of the wire, the log and the text API.
//!
//! A binary value is stored as its TTL prefix, if any, then [`MARKER`] and its bytes. Only canonical base64 is decoded,
//! so every value is encoded exactly as it was received.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use crate::id::{Value, begin_hash, continue_hash, hash_bytes};
use crate::keyspace::typed_entry::{
    BASE64_PREFIX, GenerationId, HEAD_PREFIX, HEADER_BYTES, STAMP_DIGITS, WRITER_DIGITS, put_digits,
};
use crate::replicated::entry_id::EntryId;
use crate::replicated::reserved::{TtlPrefix, has_mark, plain, start_of};

/// A binary value is encoded in pieces of this size to hash it. A multiple of 3 needs no padding.
const HASHED_PIECE_BYTES: usize = 3 << 12;
/// Precedes the bytes of a binary value. It does not occur in UTF-8.
const MARKER: u8 = 0xff;

/// A value of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Raw<'a> {
    Int(i64),
    /// UTF-8, which is validated only when it is borrowed as a string.
    Text(&'a [u8]),
    /// Encoded in base64. `prefix` has the TTL, or is empty.
    Binary {
        prefix: &'a [u8],
        bytes: &'a [u8],
    },
}

impl<'a> From<Value<'a>> for Raw<'a> {
    #[inline]
    fn from(value: Value<'a>) -> Self {
        match value {
            Value::Int(int) => Self::Int(int),
            Value::Text(text) => Self::Text(text.as_bytes()),
        }
    }
}

/// The TTL prefix and the digits of a value in base64.
#[inline]
fn split_base64(value: Value<'_>) -> Option<(&str, &str)> {
    let Value::Text(text) = value else { return None };
    let Value::Text(body) = plain(value) else { return None };
    Some((text.get(..text.len() - body.len())?, body.strip_prefix(BASE64_PREFIX)?))
}

impl<'a> Raw<'a> {
    /// Decodes an encoded value. `buffer` takes the bytes of a binary one.
    #[inline]
    pub(crate) fn decode(value: Value<'a>, buffer: &'a mut Vec<u8>) -> Self {
        let Some((prefix, digits)) = split_base64(value) else { return value.into() };
        buffer.clear();
        match BASE64.decode_vec(digits, buffer) {
            Ok(()) => Self::Binary { prefix: prefix.as_bytes(), bytes: buffer },
            Err(_) => value.into(),
        }
    }

    /// The [length](Raw::len) that an encoded value has once it is decoded, if its base64 is canonical. O(1).
    pub(crate) fn decoded_len(value: Value<'_>) -> usize {
        let Some((prefix, digits)) = split_base64(value) else { return Raw::from(value).len() };
        let padding = digits.bytes().rev().take(2).filter(|digit| *digit == b'=').count();
        prefix.len() + 1 + (digits.len() / 4 * 3).saturating_sub(padding)
    }

    /// The binary value whose [pieces](Raw::pieces) were stored.
    #[inline]
    pub(crate) fn binary(stored: &'a [u8]) -> Self {
        let (prefix, rest) = stored.split_at(stored.iter().position(|byte| *byte == MARKER).unwrap_or(0));
        Self::Binary { prefix, bytes: rest.get(1..).unwrap_or(&[]) }
    }

    /// The bytes to store, one piece after the other. An integer has none.
    #[inline]
    pub(crate) fn pieces(self) -> [&'a [u8]; 3] {
        match self {
            Self::Int(_) => [&[], &[], &[]],
            Self::Text(bytes) => [&[], &[], bytes],
            Self::Binary { prefix, bytes } => [prefix, &[MARKER], bytes],
        }
    }

    /// Copies the [pieces](Raw::pieces) to a place of their [length](Raw::len).
    #[inline]
    pub(crate) fn copy_to(self, place: &mut [u8]) {
        match self {
            Self::Int(_) => {}
            Self::Text(bytes) => place.copy_from_slice(bytes),
            Self::Binary { prefix, bytes } => {
                place[..prefix.len()].copy_from_slice(prefix);
                place[prefix.len()] = MARKER;
                place[prefix.len() + 1..].copy_from_slice(bytes);
            }
        }
    }

    /// The number of bytes to store.
    #[inline]
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Int(_) => 0,
            Self::Text(bytes) => bytes.len(),
            Self::Binary { prefix, bytes } => prefix.len() + 1 + bytes.len(),
        }
    }

    /// The length of the encoded value; 0 for an integer.
    #[inline]
    pub(crate) fn encoded_len(self) -> usize {
        match self {
            Self::Int(_) | Self::Text(_) => self.len(),
            Self::Binary { prefix, bytes } => prefix.len() + BASE64_PREFIX.len() + bytes.len().div_ceil(3) * 4,
        }
    }

    /// The encoded value, unless it is binary. O(length).
    #[inline]
    pub(crate) fn as_value(self) -> Option<Value<'a>> {
        match self {
            Self::Int(int) => Some(Value::Int(int)),
            Self::Text(bytes) => core::str::from_utf8(bytes).ok().map(Value::Text),
            Self::Binary { .. } => None,
        }
    }

    /// The text of a binary value.
    pub(crate) fn encode(self) -> String {
        let [prefix, _, bytes] = self.pieces();
        let mut text = String::with_capacity(self.encoded_len());
        push_utf8(&mut text, prefix);
        text.push_str(BASE64_PREFIX);
        BASE64.encode_string(bytes, &mut text);
        text
    }

    /// The encoded value. `text` takes that of a binary one. O(length).
    #[inline]
    pub(crate) fn encode_into(self, text: &'a mut String) -> Option<Value<'a>> {
        let Self::Binary { .. } = self else { return self.as_value() };
        // The previous value may be large too.
        drop(core::mem::take(text));
        *text = self.encode();
        Some(Value::Text(text))
    }

    /// Adds a TTL to a value that has none. `buffer` takes the bytes that change.
    pub(crate) fn with_ttl(self, ttl_ms: u64, buffer: &'a mut Vec<u8>) -> Self {
        let int = if let Self::Int(int) = self { Some(int) } else { None };
        buffer.clear();
        buffer.extend_from_slice(TtlPrefix::encode(ttl_ms, int, &mut [0; TtlPrefix::BYTES_MAX]));

        match self {
            Self::Binary { bytes, .. } => return Self::Binary { prefix: buffer, bytes },
            Self::Text(bytes) => buffer.extend_from_slice(bytes),
            Self::Int(_) => {}
        }
        Self::Text(buffer)
    }

    /// [`Value::hash`] of the encoded value.
    pub(crate) fn hash(self) -> u64 {
        match self {
            Self::Int(int) => Value::Int(int).hash(),
            Self::Text(bytes) => hash_bytes(bytes),
            Self::Binary { prefix, bytes } => {
                let mut pieces = bytes.chunks(HASHED_PIECE_BYTES);
                let mut text = Self::Binary { prefix, bytes: pieces.next().unwrap_or(&[]) }.encode();
                let mut hash = begin_hash(self.encoded_len());
                for piece in pieces {
                    // The hash takes whole words, so the remaining digits wait for the next piece.
                    let hashed_bytes = text.len() / 8 * 8;
                    hash = continue_hash(hash, &text.as_bytes()[..hashed_bytes]);
                    text.drain(..hashed_bytes);
                    BASE64.encode_string(piece, &mut text);
                }
                continue_hash(hash, text.as_bytes())
            }
        }
    }

    /// As much of the value as has its TTL, its type and any number. O(1).
    #[inline]
    pub(crate) fn start(self) -> Value<'a> {
        match self {
            Self::Int(int) => Value::Int(int),
            Self::Text(bytes) | Self::Binary { prefix: bytes, .. } => Value::Text(start_of(bytes)),
        }
    }

    /// The TTL with which the value was written.
    #[inline]
    pub(crate) fn ttl_us(self) -> Option<u64> {
        let (Self::Text(bytes) | Self::Binary { prefix: bytes, .. }) = self else { return None };
        TtlPrefix::of(bytes).map(|prefix| prefix.ttl_ms * 1_000)
    }

    /// The value without its TTL. O(length of the prefix).
    #[inline]
    pub(crate) fn plain(self) -> Self {
        match self {
            Self::Text(bytes) if has_mark(bytes) => match TtlPrefix::of(bytes) {
                Some(TtlPrefix { int: Some(int), .. }) => Self::Int(int),
                Some(prefix) => Self::Text(&bytes[prefix.len..]),
                None => self,
            },
            Self::Binary { bytes, .. } => Self::Binary { prefix: &[], bytes },
            Self::Int(_) | Self::Text(_) => self,
        }
    }

    /// Whether a value without a TTL is encoded in base64.
    pub(crate) fn is_base64(self) -> bool {
        match self {
            Self::Int(_) => false,
            Self::Text(bytes) => bytes.starts_with(BASE64_PREFIX.as_bytes()),
            Self::Binary { .. } => true,
        }
    }

    /// What a client reads from a value without a TTL.
    #[inline]
    pub(crate) fn to_bytes(self) -> Cow<'a, [u8]> {
        match self {
            Self::Int(int) => int.to_string().into_bytes().into(),
            Self::Text(bytes) => bytes.strip_prefix(BASE64_PREFIX.as_bytes()).map_or(bytes.into(), decode_base64),
            Self::Binary { bytes, .. } => bytes.into(),
        }
    }
}

/// Invalid base64 stands for itself.
pub(crate) fn decode_base64(digits: &[u8]) -> Cow<'_, [u8]> {
    BASE64.decode(digits).map_or(digits.into(), Cow::Owned)
}

/// Appends bytes that are known to be UTF-8.
#[inline]
pub(crate) fn push_utf8(text: &mut String, bytes: &[u8]) {
    text.push_str(core::str::from_utf8(bytes).unwrap_or(""));
}

/// Replaces `text` by the key of a head or a part. `name` is what follows the key of the head.
pub(crate) fn encode_full_key_into(text: &mut Vec<u8>, key: &[u8], id: GenerationId, name: &[u8]) {
    text.clear();
    text.reserve(HEADER_BYTES + key.len() + name.len());

    text.extend_from_slice(&[0; HEADER_BYTES]);
    let (prefix, numbers) = text[..HEADER_BYTES].split_at_mut(HEAD_PREFIX.len());
    prefix.copy_from_slice(HEAD_PREFIX.as_bytes());
    put_digits(&mut numbers[..STAMP_DIGITS], id.stamp_us);
    put_digits(&mut numbers[STAMP_DIGITS..][..WRITER_DIGITS], id.writer);
    put_digits(&mut numbers[STAMP_DIGITS + WRITER_DIGITS..], key.len() as u64);

    text.extend_from_slice(key);
    text.extend_from_slice(name);
}

/// [`encode_full_key_into`] a new string.
pub(crate) fn encode_full_key(key: &str, id: GenerationId, name: &[u8]) -> String {
    let mut text = Vec::new();
    encode_full_key_into(&mut text, key.as_bytes(), id, name);
    String::from_utf8(text).unwrap_or_default()
}

impl EntryId<'_> {
    /// Calls `body` with the key as entries encode it.
    #[inline(never)]
    pub(crate) fn with_text<T>(&self, body: impl FnOnce(Value<'_>) -> T) -> T {
        let part = (!self.is_root()).then(|| encode_full_key(self.typed_key(), self.generation, self.name));
        body(part.as_deref().map_or(self.key, Value::Text))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::replicated::Expiring;

    #[test]
    fn a_value_of_several_pieces_has_the_hash_of_its_encoding() {
        let bytes: Vec<u8> = (0..=250).cycle().take(2 * HASHED_PIECE_BYTES + 4).collect();
        for skipped in 0..8 {
            let raw = Raw::Binary { prefix: &b"a prefix"[skipped..], bytes: &bytes[skipped..] };
            assert_eq!(raw.hash(), hash_bytes(raw.encode().as_bytes()));
        }
    }

    proptest! {
        #[test]
        fn every_text_is_encoded_as_it_was_received_and_means_the_same(
            text in "(\u{fdd0}x0{0,2}[0-9]{1,3}m?[si])?(\u{fdd0}b)?([AQgw+/]{4}){0,14}(A|AA|AA==|AB==|AAA=|=|é|12)?",
        ) {
            let value = Value::Text(&text);
            let mut buffer = Vec::new();
            let raw = Raw::decode(value, &mut buffer);
            prop_assert_eq!((raw.encoded_len(), raw.hash()), (text.len(), value.hash()));
            prop_assert_eq!(raw.plain().to_bytes(), Raw::from(plain(value)).to_bytes());
            prop_assert_eq!(raw.plain().is_base64(), split_base64(value).is_some());
            let ttl_ms = |value| Expiring::of(value).map(|expiring| expiring.ttl_ms);
            prop_assert_eq!(ttl_ms(raw.start()), ttl_ms(value));
            prop_assert_eq!(raw.ttl_us(), ttl_ms(value).map(|ttl_ms| ttl_ms * 1_000));
            if raw.as_value() != Some(value) {
                let stored = raw.pieces().concat();
                prop_assert_eq!((Raw::binary(&stored), Raw::decoded_len(value)), (raw, stored.len()));
                prop_assert_eq!(&raw.encode(), &text);
            }
        }
    }
}
