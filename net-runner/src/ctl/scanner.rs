//! Splits JSON into parts that fit in memory: the fields of an object, and the items of its lists.
//!
//! This module only finds where a part ends. `serde_json` parses each part.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::io::{self, BufRead as _, BufReader};

use serde_json::{Map, Value};

use super::spool::{Reader, Spool};

/// The size limit of an item, and of an object without its lists. It is above what a node accepts.
const PART_BYTES: usize = 48 << 20;

#[derive(Debug)]
pub(super) enum Error {
    Truncated,
    Invalid,
    NotUtf8,
    TooLarge,
    Io(io::Error),
}

impl Display for Error {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Truncated => to.write_str("the line is truncated"),
            Self::Invalid => to.write_str("expected a JSON object"),
            Self::NotUtf8 => to.write_str("the input is not UTF-8 or UTF-16"),
            Self::TooLarge => write!(to, "an entry has more than {} MiB", PART_BYTES >> 20),
            Self::Io(error) => write!(to, "standard input: {error}"),
        }
    }
}

/// A valid JSON array that was left in the input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct List {
    /// The position after the opening bracket.
    position: u64,
    pub(super) len: usize,
}

impl List {
    pub(super) fn items(self, input: &Spool) -> impl Iterator<Item = Result<Value, Error>> {
        let mut scanner = Scanner::new(input, self.position);
        (0..self.len).map(move |_| {
            let item = scanner.item()?;
            scanner.consume_separator(b']')?;
            Ok(item)
        })
    }
}

#[derive(Default)]
pub(super) struct Object {
    /// The fields that are not arrays.
    pub(super) fields: Map<String, Value>,
    pub(super) lists: BTreeMap<String, List>,
}

/// The position within a JSON value that is read in several buffers.
#[derive(Default)]
struct Nesting {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Nesting {
    /// Advances to the byte that follows the value, and returns its index if it is in `buffer`.
    fn advance(&mut self, buffer: &[u8], is_by_line: bool) -> Option<usize> {
        for (at, byte) in buffer.iter().enumerate() {
            match byte {
                b'\n' if is_by_line => return Some(at),
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_in_string,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b',' | b':' | b']' | b'}' if self.depth == 0 => return Some(at),
                b'[' | b'{' => self.depth += 1,
                b']' | b'}' => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}

pub(super) struct Scanner<'a> {
    reader: BufReader<Reader<'a>>,
    position: u64,
    /// Whether a newline ends the input until [`Scanner::next_line`] is called.
    is_by_line: bool,
    part: Vec<u8>,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(input: &'a Spool, position: u64) -> Self {
        Self { reader: BufReader::new(input.reader(position)), position, is_by_line: false, part: Vec::new() }
    }

    pub(super) fn by_line(input: &'a Spool) -> Self {
        Self { is_by_line: true, ..Self::new(input, 0) }
    }

    fn peek_byte(&mut self) -> Result<Option<u8>, Error> {
        Ok(self.reader.fill_buf().map_err(Error::Io)?.first().copied())
    }

    fn consume(&mut self, count: usize) {
        self.reader.consume(count);
        self.position += count as u64;
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, Error> {
        loop {
            match self.peek_byte()? {
                Some(b'\n') if self.is_by_line => return Ok(None),
                Some(byte) if byte.is_ascii_whitespace() => self.consume(1),
                next => return Ok(next),
            }
        }
    }

    fn expect(&mut self, byte: u8) -> Result<(), Error> {
        if self.accept(byte)? { Ok(()) } else { Err(Error::Invalid) }
    }

    /// Consumes the next byte if it is `byte`.
    fn accept(&mut self, byte: u8) -> Result<bool, Error> {
        let is_next = self.peek()?.ok_or(Error::Truncated)? == byte;
        if is_next {
            self.consume(1);
        }
        Ok(is_next)
    }

    /// Consumes the comma or the closing bracket after an item. Returns whether it was a comma.
    fn consume_separator(&mut self, close: u8) -> Result<bool, Error> {
        let is_comma = self.accept(b',')?;
        if !is_comma {
            self.expect(close)?;
        }
        Ok(is_comma)
    }

    /// Consumes the rest of a line, which must be blank. Returns false at the end of the input.
    pub(super) fn next_line(&mut self) -> Result<bool, Error> {
        if self.peek()?.is_some() {
            return Err(Error::Invalid);
        }
        let has_newline = self.peek_byte()?.is_some();
        if has_newline {
            self.consume(1);
        }
        Ok(has_newline)
    }

    /// Parses a value that a comma, colon or closing bracket follows, and subtracts its size from `free_bytes`.
    fn value(&mut self, free_bytes: &mut usize) -> Result<Value, Error> {
        let mut nesting = Nesting::default();
        self.part.clear();
        loop {
            let buffer = self.reader.fill_buf().map_err(Error::Io)?;
            if buffer.is_empty() {
                return Err(Error::Truncated);
            }

            let end = nesting.advance(buffer, self.is_by_line);
            let delimiter = end.map(|end| buffer[end]);
            let count = end.unwrap_or(buffer.len());
            *free_bytes = free_bytes.checked_sub(count).ok_or(Error::TooLarge)?;
            self.part.extend_from_slice(&buffer[..count]);
            self.consume(count);

            match delimiter {
                Some(b'\n') => return Err(Error::Truncated),
                Some(_) => break,
                None => {}
            }
        }

        let text = str::from_utf8(&self.part).map_err(|_| Error::NotUtf8)?;
        serde_json::from_str(text).map_err(|_| Error::Invalid)
    }

    /// Parses an item of a list. Each has the whole size limit to itself.
    fn item(&mut self) -> Result<Value, Error> {
        let mut free_bytes = PART_BYTES;
        self.value(&mut free_bytes)
    }

    /// Validates an array without keeping its items.
    pub(super) fn list(&mut self) -> Result<List, Error> {
        self.expect(b'[')?;
        let mut list = List { position: self.position, len: 0 };
        let mut has_more = !self.accept(b']')?;
        while has_more {
            self.item()?;
            list.len += 1;
            has_more = self.consume_separator(b']')?;
        }
        Ok(list)
    }

    pub(super) fn object(&mut self) -> Result<Object, Error> {
        self.expect(b'{')?;
        let mut object = Object::default();
        let mut free_bytes = PART_BYTES;
        let mut has_more = !self.accept(b'}')?;
        while has_more {
            let Value::String(name) = self.value(&mut free_bytes)? else { return Err(Error::Invalid) };
            self.expect(b':')?;
            if self.peek()? == Some(b'[') {
                object.lists.insert(name, self.list()?);
            } else {
                object.fields.insert(name, self.value(&mut free_bytes)?);
            }
            has_more = self.consume_separator(b'}')?;
        }
        Ok(object)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Write as _;

    use super::*;

    /// Parses an object and reads its lists.
    fn scan(text: &[u8]) -> Result<Value, Error> {
        let mut input = Spool::default();
        input.write_all(text).unwrap();
        let mut scanner = Scanner::new(&input, 0);
        let Object { mut fields, lists } = scanner.object()?;
        scanner.next_line()?;
        for (name, list) in lists {
            fields.insert(name, list.items(&input).collect::<Result<_, _>>()?);
        }
        Ok(fields.into())
    }

    #[test]
    fn the_scanner_matches_serde_json_after_any_byte_change() {
        let text = r#" {"a\\" : [ {"x":["]\"",{}]} , -1.5e3,"é,", [] ], "b":[ ],"c:":{"d":"}"},"e":null} "#.as_bytes();
        assert!(scan(text).is_ok());
        for at in 0..text.len() {
            let replaced = b"{}[],:\"\\ \n1x\xff".map(|byte| [&text[..at], &[byte], &text[at + 1..]].concat());
            for text in replaced.into_iter().chain([text[..at].to_vec(), [&text[..at], &text[at + 1..]].concat()]) {
                let expected = serde_json::from_slice(&text).ok().filter(Value::is_object);
                assert_eq!(scan(&text).ok(), expected, "{}", text.escape_ascii());
            }
        }
    }

    #[test]
    fn a_string_beyond_the_limit_is_rejected() {
        let text = format!(r#"{{"value":"{}"}}"#, "x".repeat(PART_BYTES));
        assert_matches!(scan(text.as_bytes()), Err(Error::TooLarge));
    }
}
