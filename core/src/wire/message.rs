//! A decoded message: its envelope and its body fields.

#[cfg(test)]
mod tests;

use super::chunks::Chunks;
use super::fast::Tape;
use super::json::{Str, Token};
use super::names::{Key, Kind};

/// A decoded message that borrows from its line.
#[derive(Debug, Default)]
pub struct Message<'a> {
    /// The sender's id; `None` if it is missing or not a string.
    pub src: Option<Str<'a>>,
    /// The receiver's id; `None` if it is missing or not a string.
    pub dest: Option<Str<'a>>,
    /// `type`, as text.
    pub type_name: Option<Str<'a>>,
    /// `type`, if this node supports it.
    pub kind: Option<Kind>,
    /// `msg_id`, if it is an integer.
    pub msg_id: Option<i64>,
    /// Whether the message has a non-null `in_reply_to`.
    pub is_reply: bool,
    /// The fields that occur twice in the body, one bit each.
    pub(super) duplicates: u64,
    pub(super) duplicate_envelope_field: Option<&'static str>,
    pub(super) fields: heapless::Vec<(Key, Token<'a>), { Key::ALL.len() }>,
    /// Integers cached from the `data` array, for decoding its entries.
    pub(super) tape: Tape,
}

impl PartialEq for Message<'_> {
    fn eq(&self, other: &Self) -> bool {
        let fields = |of: &Self| (of.src, of.dest, of.type_name, of.kind, of.msg_id, of.is_reply, of.duplicates);
        fields(self) == fields(other)
            && self.fields.len() == other.fields.len()
            && self.fields.iter().all(|(key, token)| other.written(*key) == Some(*token))
    }
}

impl<'a> Message<'a> {
    /// Creates an empty message.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            src: None,
            dest: None,
            type_name: None,
            kind: None,
            msg_id: None,
            is_reply: false,
            duplicates: 0,
            duplicate_envelope_field: None,
            fields: heapless::Vec::new(),
            tape: Tape::new(),
        }
    }

    /// Returns an optional body field. A `null` field is treated as absent.
    #[must_use]
    #[inline]
    pub fn get(&self, key: Key) -> Option<Token<'a>> {
        self.written(key).filter(|token| !matches!(token, Token::Null))
    }

    /// The entries in `data`, if that is a list.
    #[must_use]
    #[inline(never)]
    pub fn chunks(&self) -> Option<Chunks<'_>> {
        match self.written(Key::Data)? {
            Token::Array(data) => Some(Chunks::with_cache(data, self.tape.kept())),
            Token::Int(_)
            | Token::Big(_)
            | Token::Number(_)
            | Token::Text(_)
            | Token::Bool(_)
            | Token::Null
            | Token::Object(_) => None,
        }
    }

    /// Returns a body field, even if it is `null`.
    #[inline]
    pub(super) fn written(&self, key: Key) -> Option<Token<'a>> {
        self.fields.iter().find(|(name, _)| *name == key).map(|(_, token)| *token)
    }

    /// Whether any field is a duplicate.
    #[inline]
    pub(crate) fn has_duplicate(&self) -> bool {
        self.duplicates != 0 || self.duplicate_envelope_field.is_some()
    }

    /// The name of a part of the envelope that occurs twice.
    #[must_use]
    pub fn duplicate_envelope_field(&self) -> Option<&'static str> {
        self.duplicate_envelope_field
    }

    /// Returns a duplicated field that this message type uses, if any.
    #[must_use]
    pub fn duplicate_known_field(&self) -> Option<Key> {
        if self.duplicates == 0 {
            return None;
        }

        let fields_of_kind = self.kind.map_or(&[][..], Kind::fields);
        let is_duplicate = |key: &Key| (self.duplicates >> *key as u64) & 1 == 1;
        [Key::Type, Key::MsgId].iter().chain(fields_of_kind).copied().find(is_duplicate)
    }
}
