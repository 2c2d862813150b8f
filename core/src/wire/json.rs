//! A strict scanner for JSON (RFC 8259). It accepts exactly what `serde_json` accepts, up to a bound on depth.
//!
//! The scanner is not recursive and has a defined result for every input. It copies nothing: strings stay escaped in
//! the line until they are needed.

mod string;

use super::double::overflows_a_double;
use super::fast;

pub use string::Str;

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum Malformed {
    /// The line is not JSON, or not UTF-8.
    Syntax {
        /// The byte offset at which the error was detected.
        at: usize,
    },
    /// Arrays and objects are nested more deeply than 32 levels.
    TooDeep,
    /// The line is JSON, but not a message: an object whose `body` is an object.
    NotAMessage,
    /// The message is not in the compact encoding, or uses a later version of it.
    NotCompact,
}

impl Malformed {
    /// A static description, for drivers that cannot format text.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Syntax { .. } => "it is not JSON",
            Self::TooDeep => "it is nested too deeply",
            Self::NotAMessage => "it is not an object with a body",
            Self::NotCompact => "it is not in this version's compact encoding",
        }
    }
}

impl core::fmt::Display for Malformed {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(self.reason())?;
        match self {
            Self::Syntax { at } => write!(f, ", seen at byte {at}"),
            Self::TooDeep => write!(f, ", at most {DEPTH_MAX} levels are read"),
            Self::NotAMessage | Self::NotCompact => Ok(()),
        }
    }
}

impl core::error::Error for Malformed {}

/// How deeply arrays and objects may be nested, counting the line's own object.
pub const DEPTH_MAX: u32 = 32;

type Scanned<T> = Result<T, Malformed>;

/// A JSON value borrowed from the line. Arrays and objects are validated but left unparsed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Token<'a> {
    /// An integer in the range of `i64`.
    Int(i64),
    /// An integer that fits in `u64` but not in `i64`.
    Big(u64),
    /// Any other number, as text.
    Number(&'a str),
    /// A string.
    Text(Str<'a>),
    /// `true` or `false`.
    Bool(bool),
    /// `null`.
    Null,
    /// An array, with its brackets.
    Array(&'a str),
    /// An object, with its braces.
    Object(&'a str),
}

/// Receives the integers in an array or object while the scanner validates it.
pub(super) trait Recorder {
    /// Starts a possibly empty run of integers at offset `at`. Each integer is preceded by a comma.
    fn begin(&mut self, at: usize);
    /// The next integer of the run. It has at most seven digits and ends before byte `end`.
    fn push(&mut self, int: i64, end: usize);
    /// Ends the run.
    fn end(&mut self);
}

/// A recorder that discards everything.
impl Recorder for () {
    #[inline(always)]
    fn begin(&mut self, _: usize) {}

    #[inline(always)]
    fn push(&mut self, _: i64, _: usize) {}

    #[inline(always)]
    fn end(&mut self) {}
}

/// A cursor over one line.
#[derive(Clone, Debug)]
pub struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    /// A cursor at the start of `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    /// The number of bytes consumed.
    #[must_use]
    pub const fn position(&self) -> usize {
        self.at
    }

    /// Skips already validated text up to offset `at`. Never moves backwards.
    #[inline]
    pub(super) fn advance_to(&mut self, at: usize) {
        self.at = self.at.max(at);
    }

    /// Returns the next byte, or 0 at the end. This is unambiguous because a zero byte is never valid in JSON.
    #[inline]
    pub(super) fn peek(&self) -> u8 {
        match self.bytes.get(self.at) {
            Some(byte) => *byte,
            None => 0,
        }
    }

    /// Skips white space.
    #[inline]
    pub fn white(&mut self) {
        while matches!(self.peek(), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
    }

    /// Consumes `byte` if it is next, and returns whether it was.
    #[inline]
    pub fn eat(&mut self, byte: u8) -> bool {
        let here = self.peek() == byte && byte != 0;
        self.at += usize::from(here);
        here
    }

    /// Consumes `byte`.
    ///
    /// # Errors
    /// The next byte is different.
    #[inline]
    pub fn expect(&mut self, byte: u8) -> Scanned<()> {
        if self.eat(byte) { Ok(()) } else { Err(self.syntax_error()) }
    }

    /// Skips whitespace up to the end of the line.
    ///
    /// # Errors
    /// Other characters remain.
    pub fn end(&mut self) -> Scanned<()> {
        self.white();
        if self.at == self.bytes.len() { Ok(()) } else { Err(self.syntax_error()) }
    }

    fn syntax_error(&self) -> Malformed {
        Malformed::Syntax { at: self.at }
    }

    fn text(&self, from: usize, to: usize) -> Scanned<&'a str> {
        let bytes = self.bytes.get(from..to).ok_or(Malformed::Syntax { at: from })?;
        core::str::from_utf8(bytes).map_err(|error| Malformed::Syntax { at: from + error.valid_up_to() })
    }

    /// Reads a key, its colon and the surrounding whitespace.
    ///
    /// # Errors
    /// The input does not continue with a key and a colon.
    #[inline]
    pub fn key(&mut self) -> Scanned<Str<'a>> {
        self.white();
        let key = self.string()?;
        self.white();
        self.expect(b':')?;
        self.white();
        Ok(key)
    }

    /// Reads a string.
    ///
    /// # Errors
    /// The input does not continue with a valid string.
    #[inline]
    pub fn string(&mut self) -> Scanned<Str<'a>> {
        self.expect(b'"')?;
        let start = self.at;
        let mut escaped = false;
        let mut high = false;
        loop {
            match STRING[usize::from(self.peek())] {
                Byte::Plain => self.at += 1,
                Byte::High => {
                    high = true;
                    self.at += 1;
                }
                Byte::Quote => break,
                Byte::Escape => {
                    escaped = true;
                    self.escape()?;
                }
                Byte::Refused => return Err(self.syntax_error()),
            }
        }
        let raw = self.bytes.get(start..self.at).unwrap_or(&[]);
        if high {
            self.text(start, self.at)?;
        }
        self.at += 1;
        Ok(Str { raw, escaped })
    }

    fn escape(&mut self) -> Scanned<()> {
        self.at += 1;
        match self.peek() {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => {
                self.at += 1;
                Ok(())
            }
            b'u' => {
                let high = self.unicode()?;
                match high {
                    0xd800..=0xdbff => {
                        self.expect(b'\\')?;
                        if self.peek() != b'u' || !(0xdc00..=0xdfff).contains(&self.unicode()?) {
                            return Err(self.syntax_error());
                        }
                        Ok(())
                    }
                    0xdc00..=0xdfff => Err(self.syntax_error()),
                    _ => Ok(()),
                }
            }
            _ => Err(self.syntax_error()),
        }
    }

    /// Reads the `u` of an escape and its four hexadecimal digits.
    fn unicode(&mut self) -> Scanned<u32> {
        let digits = self.bytes.get(self.at + 1..self.at + 5).ok_or(self.syntax_error())?;
        let mut code = 0;
        for digit in digits {
            code = code * 16 + char::from(*digit).to_digit(16).ok_or(self.syntax_error())?;
        }
        self.at += 5;
        Ok(code)
    }

    /// Reads any value. `depth` is the number of enclosing arrays and objects.
    ///
    /// # Errors
    /// The value is invalid JSON or nested too deeply.
    #[inline]
    pub fn value(&mut self, depth: u32) -> Scanned<Token<'a>> {
        self.recorded_value(depth, &mut ())
    }

    /// Reads a value like [`Scanner::value`], and reports its integers to `recorder`.
    ///
    /// # Errors
    /// As [`Scanner::value`].
    #[cfg_attr(feature = "fast", inline)]
    #[cfg_attr(not(feature = "fast"), inline(never))]
    pub(super) fn recorded_value(&mut self, depth: u32, recorder: &mut impl Recorder) -> Scanned<Token<'a>> {
        match self.peek() {
            b'"' => Ok(Token::Text(self.string()?)),
            b'-' | b'0'..=b'9' => self.number(),
            first @ (b'{' | b'[') => {
                let start = self.at;
                self.container(depth, recorder)?;
                let text = self.text(start, self.at)?;
                Ok(if first == b'{' { Token::Object(text) } else { Token::Array(text) })
            }
            _ => self.literal(),
        }
    }

    fn literal(&mut self) -> Scanned<Token<'a>> {
        let rest = self.bytes.get(self.at..).unwrap_or(&[]);
        for (word, token) in [("true", Token::Bool(true)), ("false", Token::Bool(false)), ("null", Token::Null)] {
            if rest.starts_with(word.as_bytes()) {
                self.at += word.len();
                return Ok(token);
            }
        }
        Err(self.syntax_error())
    }

    #[inline]
    fn number(&mut self) -> Scanned<Token<'a>> {
        match self.short_integer() {
            Some(int) => Ok(Token::Int(int)),
            None => self.any_number(),
        }
    }

    /// Fast path for an unsigned integer of one to seven digits. For any other value, returns `None` and consumes
    /// nothing.
    #[inline]
    pub(super) fn short_integer(&mut self) -> Option<i64> {
        let (int, len) = fast::short_integer(self.bytes.get(self.at..)?)?;
        self.at += len;
        Some(int)
    }

    fn any_number(&mut self) -> Scanned<Token<'a>> {
        let start = self.at;
        let negative = self.eat(b'-');
        let digits = self.at;
        let mut magnitude: u64 = 0;
        while let digit @ b'0'..=b'9' = self.peek() {
            magnitude = magnitude.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
            self.at += 1;
        }
        let count = self.at - digits;
        if count == 0 || (count > 1 && self.bytes.get(digits) == Some(&b'0')) {
            return Err(self.syntax_error());
        }
        if matches!(self.peek(), b'.' | b'e' | b'E') || count > 18 || (negative && magnitude == 0) {
            return self.unusual_number(start, count);
        }
        let magnitude = magnitude.cast_signed();
        Ok(Token::Int(if negative { -magnitude } else { magnitude }))
    }

    /// Reads the rest of a number that is not a plain integer of up to 18 digits. Its integer part was read already.
    #[cold]
    fn unusual_number(&mut self, start: usize, digits: usize) -> Scanned<Token<'a>> {
        let mut exponent = false;
        if self.eat(b'.') {
            self.digits()?;
        }
        if self.eat(b'e') || self.eat(b'E') {
            exponent = true;
            let _ = self.eat(b'+') || self.eat(b'-');
            self.digits()?;
        }
        let text = self.text(start, self.at)?;
        if let Ok(int) = text.parse::<i64>()
            && text != "-0"
        {
            return Ok(Token::Int(int));
        }
        if let Ok(big) = text.parse::<u64>() {
            return Ok(Token::Big(big));
        }
        // Like `serde_json`, reject a number that overflows a double.
        let may_overflow = exponent || digits > 308;
        if may_overflow && overflows_a_double(text.as_bytes()) {
            return Err(Malformed::Syntax { at: start });
        }
        Ok(Token::Number(text))
    }

    fn digits(&mut self) -> Scanned<()> {
        let start = self.at;
        while self.peek().is_ascii_digit() {
            self.at += 1;
        }
        if self.at == start { Err(self.syntax_error()) } else { Ok(()) }
    }

    /// Skips a run of comma-prefixed integers, which make up most of a gossip message. Returns true if it stopped after
    /// a comma, at another kind of value.
    #[inline]
    fn more_integers(&mut self, recorder: &mut impl Recorder) -> bool {
        recorder.begin(self.at);
        let mut has_more = false;
        while self.eat(b',') {
            self.white();
            let Some(int) = self.short_integer() else {
                has_more = true;
                break;
            };
            recorder.push(int, self.at);
        }
        recorder.end();
        has_more
    }

    /// Validates and skips an array or object. `depth` is the number of enclosing arrays and objects.
    fn container(&mut self, depth: u32, recorder: &mut impl Recorder) -> Scanned<()> {
        let mut open = Open::default();
        loop {
            // A value begins here.
            match self.peek() {
                b'{' => {
                    open.push(true, depth)?;
                    self.at += 1;
                    self.white();
                    if self.peek() != b'}' {
                        self.key()?;
                        continue;
                    }
                }
                b'[' => {
                    open.push(false, depth)?;
                    self.at += 1;
                    self.white();
                    if self.peek() != b']' {
                        continue;
                    }
                }
                b'"' => {
                    self.string()?;
                }
                b'-' | b'0'..=b'9' => {
                    self.number()?;
                    if open.is_array() && self.more_integers(recorder) {
                        continue;
                    }
                }
                _ => {
                    self.literal()?;
                }
            }
            // A value has ended here, or an empty container is about to end.
            loop {
                self.white();
                match self.peek() {
                    b'}' if open.is_object() => open.pop(),
                    b']' if open.is_array() => open.pop(),
                    b',' if open.is_object() => {
                        self.at += 1;
                        self.key()?;
                        break;
                    }
                    b',' if open.is_array() => {
                        self.at += 1;
                        self.white();
                        break;
                    }
                    _ => return Err(self.syntax_error()),
                }
                self.at += 1;
                if open.depth == 0 {
                    return Ok(());
                }
            }
        }
    }
}

/// The stack of open containers, one bit each: 1 for an object, 0 for an array.
#[derive(Default)]
struct Open {
    objects: u64,
    depth: u32,
}

impl Open {
    fn push(&mut self, object: bool, around: u32) -> Scanned<()> {
        if around + self.depth >= DEPTH_MAX {
            return Err(Malformed::TooDeep);
        }
        self.objects = self.objects << 1 | u64::from(object);
        self.depth += 1;
        Ok(())
    }

    fn pop(&mut self) {
        self.objects >>= 1;
        self.depth -= 1;
    }

    fn is_object(&self) -> bool {
        self.depth > 0 && self.objects & 1 == 1
    }

    fn is_array(&self) -> bool {
        self.depth > 0 && self.objects & 1 == 0
    }
}

/// The meaning of a byte inside a string.
#[derive(Clone, Copy)]
enum Byte {
    Plain,
    /// Part of a non-ASCII character.
    High,
    Quote,
    Escape,
    Refused,
}

static STRING: [Byte; 256] = {
    let mut table = [Byte::Plain; 256];
    let mut control = 0;
    while control < 0x20 {
        table[control] = Byte::Refused;
        control += 1;
    }
    let mut high = 0x80;
    while high < 0x100 {
        table[high] = Byte::High;
        high += 1;
    }
    table[b'"' as usize] = Byte::Quote;
    table[b'\\' as usize] = Byte::Escape;
    table
};
