//! Iterators over validated JSON arrays and objects.

use super::json::{Scanner, Str, TOP_LEVEL, Token};

/// The items of a validated JSON array.
#[derive(Clone, Debug)]
pub struct Items<'a> {
    scanner: Scanner<'a>,
}

impl<'a> Items<'a> {
    /// Iterates over `array`, the text of a [`Token::Array`].
    #[must_use]
    pub fn new(array: &'a str) -> Self {
        let mut scanner = Scanner::new(array.as_bytes());
        let _ = scanner.eat(b'[');
        Self { scanner }
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Token<'a>;

    #[inline]
    fn next(&mut self) -> Option<Token<'a>> {
        self.scanner.white();
        if self.scanner.eat(b',') {
            self.scanner.white();
        }
        if self.scanner.peek() == b']' {
            return None;
        }

        self.scanner.value(TOP_LEVEL).ok()
    }
}

/// The keys and values of a validated JSON object.
#[derive(Clone, Debug)]
pub struct Pairs<'a> {
    scanner: Scanner<'a>,
}

impl<'a> Pairs<'a> {
    /// Iterates over `object`, the text of a [`Token::Object`].
    #[must_use]
    pub fn new(object: &'a str) -> Self {
        let mut scanner = Scanner::new(object.as_bytes());
        let _ = scanner.eat(b'{');
        Self { scanner }
    }
}

/// The number that Maelstrom gives each message of a run, from the envelope of a decoded line. O(length of the line).
#[must_use]
pub fn envelope_id(line: &[u8]) -> Option<i64> {
    let envelope = str::from_utf8(line).unwrap_or_default().trim_ascii_start();
    Pairs::new(envelope).find_map(|pair| match pair {
        (key, Token::Int(id)) if key.is("id") => Some(id),
        _ => None,
    })
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (Str<'a>, Token<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.scanner.white();
        let _ = self.scanner.eat(b',');
        self.scanner.white();
        if self.scanner.peek() == b'}' {
            return None;
        }

        let key = self.scanner.key().ok()?;
        let value = self.scanner.value(TOP_LEVEL).ok()?;
        Some((key, value))
    }
}
