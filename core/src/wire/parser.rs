//! The bounded parser: turns a line into a [`Message`] in one pass, without recursion, copies or allocation.
//!
//! A message has one slot for each known field, and borrows its strings from the line. Other fields are validated and
//! skipped. The tokens come from [`super::json`], which limits nesting to 32 levels.

use super::fast::Layouts;
use super::json::{Malformed, Scanner, Token};
use super::message::Message;
use super::names::{Envelope, Key, Kind};

/// Parses lines. Its only state is a cache, which never changes a result.
#[derive(Clone, Debug, Default)]
pub struct Parser {
    layouts: Layouts,
}

impl Parser {
    /// Reads a line into `message`. A line with the layout of a recent one is only compared with it. O(length of the
    /// line).
    ///
    /// # Errors
    /// As [`Message::decode`].
    #[inline]
    pub fn decode<'a>(&mut self, line: &'a [u8], message: &mut Message<'a>) -> Result<(), Malformed> {
        if !self.layouts.read(line, message) {
            message.decode(line)?;
            self.layouts.learn(line, message);
        }
        Ok(())
    }
}

impl<'a> Message<'a> {
    /// Reads a line into this message, which is cleared first. O(length of the line).
    ///
    /// # Errors
    /// The line is not JSON, is nested too deeply, or has no body. The contents of the message are then undefined.
    pub fn decode(&mut self, line: &'a [u8]) -> Result<(), Malformed> {
        self.clear();
        let mut scanner = Scanner::new(line);
        scanner.white();
        if !scanner.eat(b'{') {
            // Scan the line anyway, to distinguish invalid JSON from JSON that is not a message.
            scanner.value(0)?;
            scanner.end()?;
            return Err(Malformed::NotAMessage);
        }
        let mut has_body = false;
        // For duplicate fields the first wins. For duplicate bodies the first object wins.
        let mut seen: heapless::Vec<Envelope, 3> = heapless::Vec::new();
        scanner.white();
        if !scanner.eat(b'}') {
            loop {
                let key = scanner.key()?;
                match Envelope::find(key) {
                    Some(part) if seen.contains(&part) => {
                        self.duplicate_envelope_field = self.duplicate_envelope_field.or(Some(part.name()));
                        if part == Envelope::Body && !has_body {
                            has_body = self.part(part, &mut scanner)?;
                        } else {
                            scanner.value(1)?;
                        }
                    }
                    Some(part) => {
                        // Cannot fail: `seen` has capacity for every part.
                        let _ = seen.push(part);
                        has_body |= self.part(part, &mut scanner)?;
                    }
                    None => {
                        scanner.value(1)?;
                    }
                }
                scanner.white();
                if scanner.eat(b'}') {
                    break;
                }
                scanner.expect(b',')?;
            }
        }
        scanner.end()?;
        if has_body { Ok(()) } else { Err(Malformed::NotAMessage) }
    }

    fn clear(&mut self) {
        self.src = None;
        self.dest = None;
        self.type_name = None;
        self.kind = None;
        self.msg_id = None;
        self.is_reply = false;
        self.twice = 0;
        self.duplicate_envelope_field = None;
        self.fields.clear();
    }

    /// Reads a part of the envelope. Returns true if it was `body` and its value is an object.
    fn part(&mut self, part: Envelope, scanner: &mut Scanner<'a>) -> Result<bool, Malformed> {
        if part == Envelope::Body && scanner.eat(b'{') {
            self.body(scanner)?;
            return Ok(true);
        }
        let token = scanner.value(1)?;
        let text = if let Token::Text(text) = token { Some(text) } else { None };
        match part {
            Envelope::Src => self.src = text,
            Envelope::Dest => self.dest = text,
            Envelope::Body => {}
        }
        Ok(false)
    }

    /// Reads the body. Its opening brace was read already.
    fn body(&mut self, scanner: &mut Scanner<'a>) -> Result<(), Malformed> {
        scanner.white();
        if scanner.eat(b'}') {
            return Ok(());
        }
        loop {
            let key = Key::find(scanner.key()?);
            let token = if key == Some(Key::Data) && self.written(Key::Data).is_none() {
                self.tape.value(scanner, 2)?
            } else {
                scanner.value(2)?
            };
            if let Some(key) = key {
                self.set(key, token);
            }
            scanner.white();
            if scanner.eat(b'}') {
                return Ok(());
            }
            scanner.expect(b',')?;
        }
    }

    #[inline]
    fn set(&mut self, key: Key, token: Token<'a>) {
        match (key, token) {
            (Key::Type, Token::Text(name)) if self.type_name.is_none() && self.written(Key::Type).is_none() => {
                self.type_name = Some(name);
                self.kind = Kind::find(name);
                return;
            }
            (Key::MsgId, Token::Int(id)) if self.msg_id.is_none() && self.written(Key::MsgId).is_none() => {
                self.msg_id = Some(id);
                return;
            }
            (Key::InReplyTo, _) => {
                self.is_reply |= !matches!(token, Token::Null);
                return;
            }
            _ => {}
        }
        let known = match key {
            Key::Type => self.type_name.is_some(),
            Key::MsgId => self.msg_id.is_some(),
            _ => false,
        };
        if known || self.written(key).is_some() {
            self.twice |= 1 << key as u64;
        } else {
            // Cannot fail: `fields` has capacity for every key.
            let _ = self.fields.push((key, token));
        }
    }
}
