//! Layout prediction: decodes a line by matching it against the layout of an earlier line.
//!
//! A client's lines all come from one encoder, so two requests of the same type differ only in a few numbers and the
//! sender. A [`Layout`] is a line with holes for those parts. Matching a line only requires comparing the text between
//! the holes. A line that does not match goes to the scanner. Both paths produce the same message, which the fuzz
//! target `decode` verifies.

use super::super::json::{Scanner, Str, Token};
use super::super::message::Message;
use super::super::names::{Key, Kind};
use super::bytes::same;
use super::shape::{LINE, Place, Shape, integer_len, is_plain};

/// Caches the two most recent line layouts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Layouts {
    layouts: [Layout; 2],
    last: usize,
}

impl Layouts {
    /// Reads a line into `message`. Returns false if no cached layout matches. O(length of the line).
    #[inline]
    pub(crate) fn read<'a>(&mut self, line: &'a [u8], message: &mut Message<'a>) -> bool {
        self.layouts[self.last].read_by_shape(line, message) || self.read_slow(line, message)
    }

    /// Reads a line that does not match the shape of the previous line.
    #[inline(never)]
    fn read_slow<'a>(&mut self, line: &'a [u8], message: &mut Message<'a>) -> bool {
        let other = 1 - self.last;
        if self.layouts[other].read_by_shape(line, message) {
            self.last = other;
            return true;
        }

        for at in [self.last, other] {
            if self.layouts[at].read(line, message) {
                self.last = at;
                return true;
            }
        }
        false
    }

    /// Caches the layout of a scanned line in place of the older layout.
    #[inline(never)]
    pub(crate) fn learn<'a>(&mut self, line: &'a [u8], message: &Message<'a>) {
        if message.is_predictable()
            && let Some(layout) = Layout::learn(line, message)
        {
            self.last = 1 - self.last;
            self.layouts[self.last] = layout;
        }
    }
}

impl<'a> Message<'a> {
    /// Replaces the message's contents with these parts. The line must have no duplicate fields.
    #[inline]
    fn set_all(
        &mut self,
        src: Option<Str<'a>>,
        dest: Option<Str<'a>>,
        type_name: Option<Str<'a>>,
        kind: Option<Kind>,
        msg_id: Option<i64>,
        field: Option<(Key, Token<'a>)>,
    ) {
        self.src = src;
        self.dest = dest;
        self.type_name = type_name;
        self.kind = kind;
        self.msg_id = msg_id;
        self.is_reply = false;
        self.duplicates = 0;
        self.duplicate_envelope_field = None;

        self.fields.clear();
        if let Some(field) = field {
            // Cannot fail: `fields` has capacity for every key.
            let _ = self.fields.push(field);
        }
    }

    /// Whether the layout of the line can be learned: no field is a duplicate, and besides `type` and `msg_id` the body
    /// has at most one known field, which is an integer.
    fn is_predictable(&self) -> bool {
        !self.has_duplicate()
            && !self.is_reply
            && self.fields.len() <= 1
            && self.fields.iter().all(|(_, token)| matches!(token, Token::Int(_)))
    }
}

/// The part of the message that a hole contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hole {
    /// No hole: the line ends here.
    End,
    /// An integer in the envelope, or the integer value of an unknown key.
    Ignored,
    /// The value of `msg_id`.
    MsgId,
    /// The value of [`Layout::field`].
    Field,
    /// The value of `src`.
    Src,
}

/// A piece of literal text and the hole after it.
#[derive(Clone, Copy, Debug)]
struct Segment {
    /// The position of the literal text in the cached line.
    text: Place,
    hole: Hole,
}

const MAX_SEGMENTS: usize = 6;

/// The position of a string that is the same in every matching line, because it lies in a segment's literal text.
#[derive(Clone, Copy, Debug, Default)]
struct Fixed {
    segment: u8,
    offset: u8,
    len: u8,
}

/// The positions of a message's parts within a line. A missing part has an empty range.
#[derive(Clone, Copy, Debug, Default)]
struct Parts {
    src: Place,
    dest: Place,
    type_name: Place,
    msg_id: Place,
    field: Place,
}

/// The start offset of each segment in a line.
type Starts = [u8; MAX_SEGMENTS];

/// A line with holes.
#[derive(Clone, Debug, Default)]
struct Layout {
    segments: heapless::Vec<Segment, MAX_SEGMENTS>,
    kind: Option<Kind>,
    /// The known field of the body besides `type` and `msg_id`, if there is one.
    field: Option<Key>,
    dest: Fixed,
    type_name: Fixed,
    /// The shape of the cached line; `parts` has the positions of its parts.
    shape: Shape,
    parts: Parts,
    /// The length of the last line that matched the layout but not the shape.
    missed_len: u8,
}

impl Layout {
    /// Decodes the line if it matches the cached shape: the same literal text, and holes of the same lengths.
    #[inline]
    fn read_by_shape<'a>(&self, line: &'a [u8], message: &mut Message<'a>) -> bool {
        if !self.shape.fits(line) {
            return false;
        }
        self.fill_message(line, self.parts, message)
    }

    /// Decodes the line if it matches the layout. Holes may have any length.
    fn read<'a>(&mut self, line: &'a [u8], message: &mut Message<'a>) -> bool {
        let Some(starts) = self.starts(line) else { return false };
        let parts = self.parts(&starts);
        let is_filled = self.fill_message(line, parts, message);
        if !is_filled {
            return false;
        }

        // Update the shape only after two consecutive misses with the same length. If two lengths alternated,
        // rebuilding the shape each time would cost more than it saves.
        let len = line.len() as u8;
        if self.missed_len == len {
            self.remember(line, &starts);
        }
        self.missed_len = len;
        true
    }

    /// Fills `message` from a matching line whose parts are at the given positions.
    #[inline]
    fn fill_message<'a>(&self, line: &'a [u8], parts: Parts, message: &mut Message<'a>) -> bool {
        // `Some(None)` stands for a part that the layout does not have.
        let integer = |place: Place| if place.is_empty() { Some(None) } else { place.integer(line).map(Some) };
        let (Some(msg_id), Some(field)) = (integer(parts.msg_id), integer(parts.field)) else {
            return false;
        };

        let text = |place: Place| place.of(line).map(|raw| Str { raw, escaped: false });
        let src = if parts.src.is_empty() { None } else { text(parts.src) };
        let dest = text(parts.dest);
        let type_name = text(parts.type_name);
        message.set_all(src, dest, type_name, self.kind, msg_id, self.field.zip(field.map(Token::Int)));
        true
    }

    /// Returns the start offset of each segment, or `None` if the line does not match.
    fn starts(&self, line: &[u8]) -> Option<Starts> {
        if line.len() > LINE {
            return None;
        }

        let mut starts = Starts::default();
        let mut rest = line;
        for (segment, start) in self.segments.iter().zip(&mut starts) {
            *start = (line.len() - rest.len()) as u8;
            let literal = self.shape.literal(segment.text)?;
            let (text, after) = rest.split_at_checked(literal.len())?;
            if !same(text, literal) {
                return None;
            }

            let hole_len = match segment.hole {
                Hole::End => return after.is_empty().then_some(starts),
                // An empty `src` would be mistaken for a missing one.
                Hole::Src => after.iter().position(|byte| !is_plain(*byte)).filter(|len| *len > 0)?,
                // A fraction or exponent is rejected later, because it does not match the next literal.
                Hole::Ignored | Hole::MsgId | Hole::Field => integer_len(after)?,
            };
            rest = after.get(hole_len..)?;
        }
        None
    }

    /// Locates the parts of a line whose segments start at `starts`.
    fn parts(&self, starts: &Starts) -> Parts {
        let fixed = |fixed: Fixed| {
            let start = starts.get(usize::from(fixed.segment)).map_or(0, |start| start + fixed.offset);
            Place::new(usize::from(start), usize::from(start) + usize::from(fixed.len))
        };

        let mut parts = Parts { dest: fixed(self.dest), type_name: fixed(self.type_name), ..Parts::default() };
        for (hole, place) in self.holes(starts) {
            match hole {
                Hole::Src => parts.src = place,
                Hole::MsgId => parts.msg_id = place,
                Hole::Field => parts.field = place,
                Hole::Ignored | Hole::End => {}
            }
        }
        parts
    }

    /// Locates the holes of a line whose segments start at `starts`.
    fn holes(&self, starts: &Starts) -> impl Iterator<Item = (Hole, Place)> {
        let between = self.segments.iter().zip(starts.windows(2)).take_while(|(segment, _)| segment.hole != Hole::End);
        between.map(|(segment, ends)| {
            let start = usize::from(ends[0]) + segment.text.len();
            (segment.hole, Place::new(start, usize::from(ends[1])))
        })
    }

    /// Caches the shape of a matching line whose segments start at `starts`.
    fn remember(&mut self, line: &[u8], starts: &Starts) {
        self.parts = self.parts(starts);
        let holes: heapless::Vec<(Hole, Place), MAX_SEGMENTS> = self.holes(starts).collect();

        self.shape.take(line);
        for (hole, place) in holes {
            match hole {
                Hole::Ignored | Hole::MsgId | Hole::Field => self.shape.open_integer(place),
                Hole::Src => self.shape.open_text(place),
                Hole::End => {}
            }
        }

        for (segment, start) in self.segments.iter_mut().zip(starts) {
            segment.text = segment.text.moved_to(*start);
        }
    }

    /// Derives a layout from a line that was decoded into `message`. Returns `None` unless the line is an object with a
    /// body and all other values are integers or plain strings.
    fn learn(line: &[u8], message: &Message<'_>) -> Option<Self> {
        if line.len() > LINE {
            return None;
        }

        let mut layout = Self { kind: message.kind, ..Self::default() };
        let mut lexer = Lexer { scanner: Scanner::new(line), layout: &mut layout, starts: Starts::default(), done: 0 };
        lexer.read_object(Object::Envelope)?;
        lexer.scanner.end().ok()?;
        lexer.add_hole(line.len(), line.len(), Hole::End)?;

        let starts = lexer.starts;
        if layout.dest.len == 0 || layout.type_name.len == 0 {
            return None;
        }
        layout.remember(line, &starts);
        Some(layout)
    }
}

/// The two JSON objects of a predictable line.
#[derive(Clone, Copy, PartialEq)]
enum Object {
    Envelope,
    Body,
}

/// Splits a line into segments and holes. The line must be valid JSON of at most [`LINE`] bytes.
struct Lexer<'a, 'l> {
    scanner: Scanner<'a>,
    layout: &'l mut Layout,
    starts: Starts,
    /// The offset up to which the line has been added to the layout.
    done: usize,
}

impl Lexer<'_, '_> {
    fn read_object(&mut self, object: Object) -> Option<()> {
        self.scanner.white();
        self.scanner.expect(b'{').ok()?;
        loop {
            let key = self.scanner.key().ok()?;
            let start = self.scanner.position();
            if object == Object::Envelope && key.is("body") {
                self.read_object(Object::Body)?;
            } else {
                let token = self.scanner.value(0).ok()?;
                self.add_value(object, key, token, start)?;
            }

            self.scanner.white();
            if self.scanner.eat(b'}') {
                return Some(());
            }
            self.scanner.expect(b',').ok()?;
        }
    }

    /// Makes the value that was just read a hole, or leaves it in the literal text. `None` if it cannot be predicted.
    fn add_value(&mut self, object: Object, key: Str<'_>, token: Token<'_>, start: usize) -> Option<()> {
        let end = self.scanner.position();
        match token {
            Token::Int(_) if object == Object::Body => match Key::find(key) {
                None => self.add_hole(start, end, Hole::Ignored),
                Some(Key::MsgId) => self.add_hole(start, end, Hole::MsgId),
                Some(key) => {
                    self.layout.field = Some(key);
                    self.add_hole(start, end, Hole::Field)
                }
            },
            Token::Int(_) => self.add_hole(start, end, Hole::Ignored),
            Token::Text(text) if text.raw().iter().copied().all(is_plain) && !text.raw().is_empty() => {
                // The quotes belong to the literal text.
                let segment = self.layout.segments.len() as u8;
                let fixed = Fixed { segment, offset: (start + 1 - self.done) as u8, len: text.raw().len() as u8 };
                match (object, key.raw()) {
                    (Object::Envelope, b"src") => self.add_hole(start + 1, end - 1, Hole::Src),
                    (Object::Envelope, b"dest") => {
                        self.layout.dest = fixed;
                        Some(())
                    }
                    (Object::Body, b"type") => {
                        self.layout.type_name = fixed;
                        Some(())
                    }
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Ends the current segment with a hole.
    fn add_hole(&mut self, start: usize, end: usize, hole: Hole) -> Option<()> {
        *self.starts.get_mut(self.layout.segments.len())? = self.done as u8;
        self.layout.segments.push(Segment { text: Place::new(self.done, start), hole }).ok()?;
        self.done = end;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Parser;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_predicted_line_matches_the_scanner(
            src in "[a-z]{1,3}[0-9]{0,2}",
            numbers in prop::collection::vec((any::<i64>(), any::<u32>(), any::<i16>()), 1..5),
            spaced: bool,
        ) {
            let mut parser = Parser::default();
            for (message, msg_id, id) in numbers {
                let mut line = std::format!(
                    r#"{{"id":{id},"src":"{src}","dest":"n1","body":{{"type":"broadcast","message":{message},"msg_id":{msg_id}}}}}"#
                );
                if spaced {
                    line = line.replace(':', ": ").replace(',', " , ");
                }
                let mut predicted = Message::new();
                let mut scanned = Message::new();
                prop_assert!(parser.decode(line.as_bytes(), &mut predicted).is_ok());
                prop_assert!(scanned.decode(line.as_bytes()).is_ok());
                prop_assert_eq!(predicted, scanned);
            }
        }

        #[test]
        fn optional_parts_are_distinguished(
            parts in prop::collection::vec((0_u8..3, any::<bool>(), any::<bool>(), 0_u8..20), 1..12),
        ) {
            let mut parser = Parser::default();
            for (src, msg_id, field, int) in parts {
                let src = ["", r#""src":"","#, r#""src":"c1","#][usize::from(src)];
                let msg_id = if msg_id { std::format!(r#","msg_id":{int}"#) } else { std::string::String::new() };
                let field = if field { std::format!(r#","message":{int}"#) } else { std::string::String::new() };
                let line = std::format!(r#"{{{src}"dest":"n1","body":{{"type":"broadcast"{field}{msg_id}}}}}"#);
                for _ in 0..3 {
                    let mut predicted = Message::new();
                    let mut scanned = Message::new();
                    prop_assert_eq!(parser.decode(line.as_bytes(), &mut predicted), Ok(()));
                    prop_assert_eq!(scanned.decode(line.as_bytes()), Ok(()));
                    prop_assert_eq!(predicted, scanned);
                }
            }
        }

        #[test]
        fn a_line_with_one_changed_byte_matches_the_scanner(
            message in any::<i32>(),
            msg_id in 0_u32..2_000_000,
            changes in prop::collection::vec((any::<prop::sample::Index>(), prop::sample::select(&b"0129-.e\"\\c{}[],: \0\x7f\x80"[..])), 1..20),
        ) {
            let mut parser = Parser::default();
            let line = std::format!(
                r#"{{"id":{msg_id},"src":"c1","dest":"n1","body":{{"type":"broadcast","message":{message},"msg_id":{msg_id}}}}}"#
            );
            for (at, byte) in changes {
                let mut changed = line.clone().into_bytes();
                changed[at.index(line.len())] = byte;
                // Send the line three times, so that it is learned and then matched by shape.
                for line in [line.as_bytes(), line.as_bytes(), line.as_bytes(), &changed] {
                    let mut predicted = Message::new();
                    let mut scanned = Message::new();
                    let outcome = parser.decode(line, &mut predicted);
                    prop_assert_eq!(outcome, scanned.decode(line));
                    if outcome.is_ok() {
                        prop_assert_eq!(predicted, scanned);
                    }
                }
            }
        }
    }

    #[test]
    fn predictable_lines_have_unique_fields_and_one_integer() {
        for (fields, is_predictable) in [
            (r#""type":"read","msg_id":1"#, true),
            (r#""type":"add","msg_id":1,"delta":5"#, true),
            (r#""type":"add","msg_id":1,"delta":5,"element":5"#, false),
            (r#""type":"add","msg_id":1,"delta":"5""#, false),
            (r#""type":"add","msg_id":null,"x":1"#, false),
            (r#""type":"add","msg_id":1,"in_reply_to":5"#, false),
            (r#""type":"add","msg_id":1,"delta":5,"delta":5"#, false),
        ] {
            let line = std::format!(r#"{{"src":"c1","dest":"n1","body":{{{fields}}}}}"#);
            let mut message = Message::new();
            assert_eq!(message.decode(line.as_bytes()), Ok(()), "{fields}");
            assert_eq!(message.is_predictable(), is_predictable, "{fields}");
        }
    }
}
