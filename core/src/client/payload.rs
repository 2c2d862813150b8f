//! Client data that a reply echoes. It is copied to a buffer, because the request line is gone by the time the reply is
//! polled.

use crate::output::{Sink, SinkFull};
use crate::storage::Buf;
use crate::wire::json::Scanner;
use crate::wire::{Out, Token};

/// A payload buffer as a sink.
pub(super) struct PayloadSink<'b, B>(pub(super) &'b mut B);

impl<B: Buf<u8>> Sink for PayloadSink<'_, B> {
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        let fits = self.0.extend_all(bytes);
        fits.ok_or(SinkFull)
    }
}

/// Writes a client's JSON value unchanged, except for normalizing its whitespace.
pub(super) fn write_token<W: Sink>(out: &mut Out<'_, W>, token: Token<'_>) {
    match token {
        Token::Int(int) => out.int(int),
        Token::Big(big) => out.unsigned(big),
        Token::Number(text) => out.str(text),
        Token::Text(text) => write_raw_string(out, text.raw()),
        Token::Bool(true) => out.str("true"),
        Token::Bool(false) => out.str("false"),
        Token::Null => out.str("null"),
        Token::Array(text) | Token::Object(text) => write_respaced(out, text),
    }
}

fn write_raw_string<W: Sink>(out: &mut Out<'_, W>, raw: &[u8]) {
    out.raw(b"\"");
    out.raw(raw);
    out.raw(b"\"");
}

/// Writes validated JSON with one space after each comma and colon, and no other whitespace.
fn write_respaced<W: Sink>(out: &mut Out<'_, W>, text: &str) {
    let mut rest = text.as_bytes();
    while let Some((byte, after)) = rest.split_first() {
        match byte {
            b'"' => {
                // A string is copied whole, because it may contain commas, colons and spaces.
                let mut scanner = Scanner::new(rest);
                let Ok(string) = scanner.string() else { return };
                write_raw_string(out, string.raw());
                rest = rest.get(scanner.position()..).unwrap_or(&[]);
                continue;
            }
            b',' => out.raw(b", "),
            b':' => out.raw(b": "),
            b' ' | b'\t' | b'\n' | b'\r' => {}
            other => out.raw(&[*other]),
        }
        rest = after;
    }
}
