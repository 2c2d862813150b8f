//! Encodes replies in RESP2 or RESP3.

use core::fmt::NumBuffer;
use std::borrow::Cow;

use super::error::{Error, Result};

const LARGE_VALUE_BYTES: usize = 16 << 10;
/// An upper bound on the header and the line break of a string.
const FRAMING_BYTES: usize = 16;
const EMPTY_STRING_BYTES: usize = 6;

/// Encoded replies.
#[derive(Debug, Default)]
pub(super) struct Replies {
    pub(super) bytes: Vec<u8>,
    pub(super) is_resp3: bool,
    /// Strings that would make `bytes` longer than this are dropped, and [`Replies::check_size`] fails.
    pub(super) limit: usize,
    /// The size of the strings that the current reply has dropped.
    dropped: usize,
}

impl Replies {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// # Errors
    /// The current reply has exceeded the limit, and must be replaced.
    pub(super) fn check_size(&self) -> Result {
        if self.dropped > 0 || self.len() > self.limit { Err(Error::BUFFERS_FULL) } else { Ok(()) }
    }

    /// A lower bound on the size of the reply from `start` on, which has exceeded the limit.
    pub(super) fn needed(&self, start: usize) -> usize {
        self.len().saturating_add(self.dropped).max(self.limit + 1).saturating_sub(start)
    }

    /// Discards everything from `start` on.
    pub(super) fn truncate(&mut self, start: usize) {
        self.bytes.truncate(start);
        self.dropped = 0;
    }

    /// Replaces everything from `start` on by an error.
    pub(super) fn replace(&mut self, start: usize, error: &Error) {
        self.truncate(start);
        self.line(b'-', error.text.as_bytes());
    }

    pub(super) fn status(&mut self, text: &[u8]) {
        self.line(b'+', text);
    }

    /// Appends a status or an error. Line breaks become spaces, so that a client's text cannot forge a reply.
    pub(super) fn line(&mut self, marker: u8, text: &[u8]) {
        self.bytes.push(marker);
        self.bytes.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
        self.bytes.extend_from_slice(b"\r\n");
    }

    #[inline]
    pub(super) fn ok(&mut self) {
        self.bytes.extend_from_slice(b"+OK\r\n");
    }

    pub(super) fn null(&mut self) {
        self.bytes.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub(super) fn null_array(&mut self) {
        self.bytes.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    #[inline]
    pub(super) fn integer(&mut self, value: i64) {
        self.header(b':', value);
    }

    pub(super) fn count(&mut self, count: impl Into<usize>) {
        self.integer(count.into() as i64);
    }

    #[inline]
    pub(super) fn bulk(&mut self, bytes: &[u8]) {
        if self.dropped > 0 || self.len() + bytes.len() > self.limit {
            self.dropped = self.dropped.saturating_add(bytes.len() + EMPTY_STRING_BYTES);
            return;
        }

        // Doubling a buffer for one large value, and shrinking it afterwards, would fragment the heap.
        if bytes.len() > LARGE_VALUE_BYTES.max(self.len()) {
            self.bytes.reserve_exact(bytes.len() + FRAMING_BYTES);
        }
        self.header(b'$', bytes.len() as i64);
        self.bytes.extend_from_slice(bytes);
        self.bytes.extend_from_slice(b"\r\n");
    }

    /// Appends a text for people, which RESP3 clients print unquoted.
    pub(super) fn verbatim(&mut self, text: &str) {
        self.verbatim_as(*b"txt", text.as_bytes());
    }

    pub(super) fn verbatim_as(&mut self, format: [u8; 3], text: &[u8]) {
        if !self.is_resp3 || self.len() + text.len() > self.limit {
            return self.bulk(text);
        }
        self.header(b'=', text.len() as i64 + 4);
        for part in [&format[..], b":", text, b"\r\n"] {
            self.bytes.extend_from_slice(part);
        }
    }

    /// Appends a stored string, or null.
    #[inline]
    pub(super) fn value(&mut self, value: Option<Cow<'_, [u8]>>) {
        match value {
            None => self.null(),
            Some(bytes) => self.bulk(&bytes),
        }
    }

    pub(super) fn array(&mut self, len: usize) {
        self.header(b'*', len as i64);
    }

    pub(super) fn set(&mut self, len: usize) {
        self.header(if self.is_resp3 { b'~' } else { b'*' }, len as i64);
    }

    pub(super) fn map(&mut self, pairs: usize) {
        if self.is_resp3 { self.header(b'%', pairs as i64) } else { self.array(2 * pairs) }
    }

    /// Turns the `len` items from `start` on into an array.
    pub(super) fn wrap_in_array(&mut self, start: usize, len: usize) {
        self.bytes.splice(start..start, format!("*{len}\r\n").into_bytes());
    }

    #[inline]
    fn header(&mut self, marker: u8, number: i64) {
        self.bytes.push(marker);
        self.bytes.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
        self.bytes.extend_from_slice(b"\r\n");
    }
}
