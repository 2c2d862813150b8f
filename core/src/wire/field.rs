//! Typed access to request fields, with errors that explain what is wrong.

use super::iter::{Items, Pairs};
use super::json::{Str, Token};
use super::message::Message;
use super::names::Key;
use crate::id::Value;
use crate::storage::Text;

/// What is wrong with a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Why {
    /// The field is missing.
    Missing,
    /// The field occurs twice.
    Twice,
    /// The field has the wrong type. The string names the expected type.
    Not(&'static str),
    /// The integer is out of range.
    OutOfRange {
        /// The minimum allowed value.
        min: i64,
        /// The maximum allowed value.
        max: i64,
    },
    /// The string, list or payload is too long.
    TooLong {
        /// The maximum allowed length.
        max: usize,
        /// The unit, such as bytes.
        unit: &'static str,
    },
    /// A string inside the field is too long.
    TextTooLong {
        /// The maximum length in bytes.
        max: usize,
    },
    /// The field contains an invalid node id.
    NotAnId {
        /// The maximum length of an id in bytes.
        max: usize,
    },
    /// Adding the value would overflow the counter.
    Overflow,
    /// The timestamp is too far ahead of the local clock.
    ClockAhead {
        /// The limit in milliseconds.
        max_ms: u64,
    },
}

/// A required field is missing or invalid. The request changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadField {
    /// The field.
    pub(crate) key: Key,
    /// What is wrong with the field.
    pub(crate) why: Why,
}

/// An integer or a string, as it is written in the line.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Scalar<'a> {
    /// An integer.
    Int(i64),
    /// A string.
    Text(Str<'a>),
}

impl<'a> Scalar<'a> {
    /// The token as a scalar, if it is an integer in the range of `i64` or a string.
    #[must_use]
    #[inline]
    pub(crate) fn of(token: Token<'a>) -> Option<Self> {
        match token {
            Token::Int(int) => Some(Self::Int(int)),
            Token::Text(text) => Some(Self::Text(text)),
            Token::Big(_) | Token::Number(_) | Token::Bool(_) | Token::Null | Token::Array(_) | Token::Object(_) => {
                None
            }
        }
    }

    /// Converts to a [`Value`], unescaping into `scratch`. Returns `None` if the string does not fit there.
    #[must_use]
    #[inline]
    pub(crate) fn value<'s>(&self, scratch: &'s mut impl Text) -> Option<Value<'s>>
    where
        'a: 's,
    {
        match self {
            Self::Int(int) => Some(Value::Int(*int)),
            Self::Text(text) => text.unescape(scratch).map(Value::Text),
        }
    }
}

/// Converts the token to an integer in `min..=max`.
///
/// # Errors
/// The token is not an integer, or is out of range.
pub(crate) fn integer(token: Token<'_>, min: i64, max: i64) -> Result<i64, Why> {
    match token {
        Token::Int(int) if (min..=max).contains(&int) => Ok(int),
        Token::Int(_) | Token::Big(_) => Err(Why::OutOfRange { min, max }),
        Token::Number(text) if is_huge_integer(text) => Err(Why::OutOfRange { min, max }),
        Token::Number(_) | Token::Text(_) | Token::Bool(_) | Token::Null | Token::Array(_) | Token::Object(_) => {
            Err(Why::Not("an integer"))
        }
    }
}

/// Whether the text of a [`Token::Number`] is an integer beyond 64 bits.
#[inline(always)]
fn is_huge_integer(text: &str) -> bool {
    text.bytes().all(|byte| byte == b'-' || byte.is_ascii_digit()) && text != "-0"
}

impl<'a> Message<'a> {
    /// Returns a required field. It may be `null`, which requests such as `echo` accept as a value.
    ///
    /// # Errors
    /// The field is missing.
    #[inline]
    pub fn need(&self, key: Key) -> Result<Token<'a>, BadField> {
        self.written(key).ok_or(BadField { key, why: Why::Missing })
    }

    /// Returns a required integer or string field.
    ///
    /// # Errors
    /// The field is missing or has another type.
    #[inline]
    pub(crate) fn scalar(&self, key: Key) -> Result<Scalar<'a>, BadField> {
        Scalar::of(self.need(key)?).ok_or(BadField { key, why: Why::Not("a 64-bit integer or a string") })
    }

    /// Returns a required integer field.
    ///
    /// # Errors
    /// The field is missing, not an integer, or outside `min..=max`.
    pub(crate) fn int(&self, key: Key, min: i64, max: i64) -> Result<i64, BadField> {
        integer(self.need(key)?, min, max).map_err(|why| BadField { key, why })
    }

    /// Returns a required string field.
    ///
    /// # Errors
    /// The field is missing or has another type.
    pub(crate) fn text(&self, key: Key) -> Result<Str<'a>, BadField> {
        match self.need(key)? {
            Token::Text(text) => Ok(text),
            _ => Err(BadField { key, why: Why::Not("a string") }),
        }
    }

    /// Returns a required array field.
    ///
    /// # Errors
    /// The field is missing or has another type.
    pub(crate) fn list(&self, key: Key) -> Result<Items<'a>, BadField> {
        match self.need(key)? {
            Token::Array(array) => Ok(Items::new(array)),
            _ => Err(BadField { key, why: Why::Not("a list") }),
        }
    }

    /// Returns a required object field.
    ///
    /// # Errors
    /// The field is missing or has another type.
    pub(crate) fn object(&self, key: Key) -> Result<Pairs<'a>, BadField> {
        match self.need(key)? {
            Token::Object(object) => Ok(Pairs::new(object)),
            _ => Err(BadField { key, why: Why::Not("an object") }),
        }
    }
}
