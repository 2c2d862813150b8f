//! The bounded parser: turns a line into a [`Message`] in one pass, without recursion, copies or allocation.
//!
//! A message has one slot for each known field, and borrows its strings from the line. Other fields are validated and
//! skipped. The tokens come from [`super::json`], which limits nesting to 32 levels.

use super::fast::Layouts;
use super::json::{Malformed, Scanner, TOP_LEVEL, Token};
use super::message::Message;
use super::names::{Envelope, Key, Kind};

/// The depth of a value in the envelope.
const ENVELOPE_DEPTH: u32 = 1;
/// The depth of a value in the body.
const BODY_DEPTH: u32 = 2;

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
        let has_known_layout = self.layouts.read(line, message);
        if !has_known_layout {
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
            scanner.value(TOP_LEVEL)?;
            scanner.end()?;
            return Err(Malformed::NotAMessage);
        }

        let has_body = self.read_envelope(&mut scanner)?;
        scanner.end()?;
        has_body.ok_or(Malformed::NotAMessage)
    }

    /// Reads the envelope. Its opening brace was read already. Returns whether it has a body that is an object.
    #[inline(always)]
    fn read_envelope(&mut self, scanner: &mut Scanner<'a>) -> Result<bool, Malformed> {
        scanner.white();
        if scanner.eat(b'}') {
            return Ok(false);
        }

        let mut has_body = false;
        let mut seen: heapless::Vec<Envelope, 3> = heapless::Vec::new();
        loop {
            let key = scanner.key()?;
            match Envelope::find(key) {
                // For duplicate fields the first wins. For duplicate bodies the first object wins.
                Some(part) if seen.contains(&part) => {
                    self.duplicate_envelope_field = self.duplicate_envelope_field.or(Some(part.name()));
                    if part == Envelope::Body && !has_body {
                        has_body = self.read_envelope_part(part, scanner)?;
                    } else {
                        scanner.value(ENVELOPE_DEPTH)?;
                    }
                }
                Some(part) => {
                    // Cannot fail: `seen` has capacity for every part.
                    let _ = seen.push(part);
                    let is_body = self.read_envelope_part(part, scanner)?;
                    has_body |= is_body;
                }
                None => {
                    scanner.value(ENVELOPE_DEPTH)?;
                }
            }

            scanner.white();
            if scanner.eat(b'}') {
                return Ok(has_body);
            }
            scanner.expect(b',')?;
        }
    }

    fn clear(&mut self) {
        self.src = None;
        self.dest = None;
        self.type_name = None;
        self.kind = None;
        self.msg_id = None;
        self.is_reply = false;
        self.duplicates = 0;
        self.duplicate_envelope_field = None;
        self.fields.clear();
    }

    /// Reads a part of the envelope. Returns true if it was `body` and its value is an object.
    fn read_envelope_part(&mut self, part: Envelope, scanner: &mut Scanner<'a>) -> Result<bool, Malformed> {
        if part == Envelope::Body && scanner.eat(b'{') {
            self.read_body(scanner)?;
            return Ok(true);
        }

        let token = scanner.value(ENVELOPE_DEPTH)?;
        let text = if let Token::Text(text) = token { Some(text) } else { None };
        match part {
            Envelope::Src => self.src = text,
            Envelope::Dest => self.dest = text,
            Envelope::Body => {}
        }
        Ok(false)
    }

    /// Reads the body. Its opening brace was read already.
    fn read_body(&mut self, scanner: &mut Scanner<'a>) -> Result<(), Malformed> {
        scanner.white();
        if scanner.eat(b'}') {
            return Ok(());
        }

        loop {
            let key = Key::find(scanner.key()?);
            let is_first_data = key == Some(Key::Data) && self.written(Key::Data).is_none();
            let token = if is_first_data {
                // The tape caches integers, so that merging the entries does not parse them again.
                self.tape.value(scanner, BODY_DEPTH)?
            } else {
                scanner.value(BODY_DEPTH)?
            };
            if let Some(key) = key {
                self.store_field(key, token);
            }

            scanner.white();
            if scanner.eat(b'}') {
                return Ok(());
            }
            scanner.expect(b',')?;
        }
    }

    /// Stores a body field, or records that it is a duplicate. A well-typed `type` or `msg_id` has its own slot.
    #[inline]
    fn store_field(&mut self, key: Key, token: Token<'a>) {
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

        let is_in_own_slot = match key {
            Key::Type => self.type_name.is_some(),
            Key::MsgId => self.msg_id.is_some(),
            _ => false,
        };
        let is_duplicate = is_in_own_slot || self.written(key).is_some();
        if is_duplicate {
            self.duplicates |= 1 << key as u64;
        } else {
            // Cannot fail: `fields` has capacity for every key.
            let _ = self.fields.push((key, token));
        }
    }
}
