//! Looks up body fields by name, for message types that this crate does not know.

use super::iter::Pairs;
use super::json::{Str, Token};

/// The body of a message.
#[derive(Clone, Debug)]
pub struct Body<'a> {
    fields: Pairs<'a>,
}

impl<'a> Body<'a> {
    /// Finds the body of an already decoded line. Returns `None` if there is none. O(length of the line).
    #[must_use]
    pub fn of(line: &'a [u8]) -> Option<Self> {
        let line = core::str::from_utf8(line).ok()?;

        // If `body` is duplicated, the first one that is an object wins, as in `Message::decode`.
        let body = |(name, token): (Str<'_>, Token<'a>)| match token {
            Token::Object(object) if name.is("body") => Some(object),
            _ => None,
        };
        let object = Pairs::new(line.trim_ascii_start()).find_map(body)?;
        Some(Self { fields: Pairs::new(object) })
    }

    /// Returns the named field, even if it is `null`, or `None` if it is missing. O(length of the body).
    ///
    /// # Errors
    /// The field occurs twice.
    pub fn get(&self, name: &str) -> Result<Option<Token<'a>>, Duplicate> {
        let mut found = self.fields.clone().filter(|(key, _)| key.is(name)).map(|(_, token)| token);
        let first = found.next();
        let second = found.next();
        if second.is_some() { Err(Duplicate) } else { Ok(first) }
    }
}

/// A field occurs twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Duplicate;

#[cfg(test)]
mod tests {
    use super::*;

    fn body(line: &str) -> Option<Body<'_>> {
        Body::of(line.as_bytes())
    }

    #[test]
    fn fields_are_found_by_name_wherever_the_body_is() {
        let line = r#" {"src": "c1", "x": {"a": 1}, "body": 3, "body": {"a": 5, "b\u0063": null}, "dest": "n1"}"#;
        let body = body(line).unwrap();
        assert_eq!(body.get("a"), Ok(Some(Token::Int(5))));
        assert_eq!(body.get("bc"), Ok(Some(Token::Null)));
        assert_eq!(body.get("dest"), Ok(None));
    }

    #[test]
    fn a_duplicate_field_is_an_error_but_a_missing_body_is_not() {
        assert_eq!(body(r#"{"body": {"a": 1, "\u0061": 2}}"#).unwrap().get("a"), Err(Duplicate));
        assert!(body(r#"{"body": [1]}"#).is_none());
        assert!(body("").is_none());
    }
}
