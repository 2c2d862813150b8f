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

/// The depth of a value outside any array or object. Also used to rescan a value whose depth was already checked.
pub(super) const TOP_LEVEL: u32 = 0;

/// An integer with this many digits always fits in `i64`.
const I64_SAFE_DIGITS: usize = 18;
/// A number with this many integer digits and no exponent always fits in `f64`.
const F64_SAFE_DIGITS: usize = 308;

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
pub(crate) struct Scanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Scanner<'a> {
    /// A cursor at the start of `bytes`.
    #[must_use]
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, at: 0 }
    }

    /// The number of bytes consumed.
    #[must_use]
    pub(crate) const fn position(&self) -> usize {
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
    pub(crate) fn white(&mut self) {
        while matches!(self.peek(), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
    }

    /// Consumes `byte` if it is next, and returns whether it was.
    #[inline]
    pub(crate) fn eat(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte && byte != 0;
        self.at += usize::from(is_next);
        is_next
    }

    /// Consumes `byte`.
    ///
    /// # Errors
    /// The next byte is different.
    #[inline]
    pub(crate) fn expect(&mut self, byte: u8) -> Scanned<()> {
        self.eat(byte).ok_or_else(|| self.syntax_error())
    }

    /// Skips whitespace up to the end of the line.
    ///
    /// # Errors
    /// Other characters remain.
    pub(crate) fn end(&mut self) -> Scanned<()> {
        self.white();
        if self.at == self.bytes.len() { Ok(()) } else { Err(self.syntax_error()) }
    }

    fn syntax_error(&self) -> Malformed {
        Malformed::Syntax { at: self.at }
    }

    fn validate_utf8(&self, from: usize, to: usize) -> Scanned<&'a str> {
        let bytes = self.bytes.get(from..to).ok_or(Malformed::Syntax { at: from })?;
        core::str::from_utf8(bytes).map_err(|error| Malformed::Syntax { at: from + error.valid_up_to() })
    }

    /// Reads a key, its colon and the surrounding whitespace.
    ///
    /// # Errors
    /// The input does not continue with a key and a colon.
    #[inline]
    pub(crate) fn key(&mut self) -> Scanned<Str<'a>> {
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
    pub(crate) fn string(&mut self) -> Scanned<Str<'a>> {
        self.expect(b'"')?;

        let start = self.at;
        let mut escaped = false;
        let mut has_non_ascii = false;
        loop {
            match BYTE_CLASSES[usize::from(self.peek())] {
                ByteClass::Plain => self.at += 1,
                ByteClass::NonAscii => {
                    has_non_ascii = true;
                    self.at += 1;
                }
                ByteClass::Quote => break,
                ByteClass::Escape => {
                    escaped = true;
                    self.skip_escape()?;
                }
                ByteClass::Invalid => return Err(self.syntax_error()),
            }
        }

        let raw = self.bytes.get(start..self.at).unwrap_or(&[]);
        if has_non_ascii {
            self.validate_utf8(start, self.at)?;
        }

        // Consume the closing quote.
        self.at += 1;
        Ok(Str { raw, escaped })
    }

    /// Validates and skips an escape, starting at its backslash.
    fn skip_escape(&mut self) -> Scanned<()> {
        self.at += 1;
        match self.peek() {
            b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => {
                self.at += 1;
                Ok(())
            }
            // Surrogates are only valid in pairs: a high one, then a low one.
            b'u' => match self.read_code_unit()? {
                0xd800..=0xdbff => self.expect_low_surrogate(),
                0xdc00..=0xdfff => Err(self.syntax_error()),
                _ => Ok(()),
            },
            _ => Err(self.syntax_error()),
        }
    }

    #[inline(always)]
    fn expect_low_surrogate(&mut self) -> Scanned<()> {
        self.expect(b'\\')?;
        if self.peek() != b'u' {
            return Err(self.syntax_error());
        }

        match self.read_code_unit()? {
            0xdc00..=0xdfff => Ok(()),
            _ => Err(self.syntax_error()),
        }
    }

    /// Reads the `u` of an escape and its four hexadecimal digits.
    fn read_code_unit(&mut self) -> Scanned<u32> {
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
    pub(crate) fn value(&mut self, depth: u32) -> Scanned<Token<'a>> {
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
            b'-' | b'0'..=b'9' => self.read_number(),
            first @ (b'{' | b'[') => {
                let start = self.at;
                self.skip_container(depth, recorder)?;
                let text = self.validate_utf8(start, self.at)?;
                Ok(if first == b'{' { Token::Object(text) } else { Token::Array(text) })
            }
            _ => self.read_literal(),
        }
    }

    fn read_literal(&mut self) -> Scanned<Token<'a>> {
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
    fn read_number(&mut self) -> Scanned<Token<'a>> {
        match self.short_integer() {
            Some(int) => Ok(Token::Int(int)),
            None => self.read_any_number(),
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

    fn read_any_number(&mut self) -> Scanned<Token<'a>> {
        let start = self.at;
        let negative = self.eat(b'-');

        // The magnitude is only used if it has too few digits to wrap.
        let first_digit = self.at;
        let mut magnitude: u64 = 0;
        while let digit @ b'0'..=b'9' = self.peek() {
            magnitude = magnitude.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
            self.at += 1;
        }

        let digits = self.at - first_digit;
        let has_leading_zero = digits > 1 && self.bytes.get(first_digit) == Some(&b'0');
        if digits == 0 || has_leading_zero {
            return Err(self.syntax_error());
        }

        let has_fraction_or_exponent = matches!(self.peek(), b'.' | b'e' | b'E');
        let is_negative_zero = negative && magnitude == 0;
        if has_fraction_or_exponent || digits > I64_SAFE_DIGITS || is_negative_zero {
            return self.read_unusual_number(start, digits);
        }

        let magnitude = magnitude.cast_signed();
        Ok(Token::Int(if negative { -magnitude } else { magnitude }))
    }

    /// Reads the rest of a number that is not a plain integer of up to 18 digits. Its integer part was read already.
    #[cold]
    fn read_unusual_number(&mut self, start: usize, digits: usize) -> Scanned<Token<'a>> {
        if self.eat(b'.') {
            self.skip_digits()?;
        }

        let has_exponent = matches!(self.peek(), b'e' | b'E');
        if has_exponent {
            self.at += 1;
            if matches!(self.peek(), b'+' | b'-') {
                self.at += 1;
            }
            self.skip_digits()?;
        }

        let text = self.validate_utf8(start, self.at)?;
        if let Ok(int) = text.parse::<i64>()
            && text != "-0"
        {
            return Ok(Token::Int(int));
        }
        if let Ok(big) = text.parse::<u64>() {
            return Ok(Token::Big(big));
        }

        // Like `serde_json`, reject a number that overflows a double.
        let may_overflow = has_exponent || digits > F64_SAFE_DIGITS;
        if may_overflow && overflows_a_double(text.as_bytes()) {
            return Err(Malformed::Syntax { at: start });
        }
        Ok(Token::Number(text))
    }

    fn skip_digits(&mut self) -> Scanned<()> {
        let start = self.at;
        while self.peek().is_ascii_digit() {
            self.at += 1;
        }
        if self.at == start { Err(self.syntax_error()) } else { Ok(()) }
    }

    /// Skips a run of comma-prefixed integers, which make up most of a gossip message. Returns true if it stopped after
    /// a comma, at another kind of value.
    #[inline]
    fn skip_integer_run(&mut self, recorder: &mut impl Recorder) -> bool {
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
    fn skip_container(&mut self, depth: u32, recorder: &mut impl Recorder) -> Scanned<()> {
        let mut open = OpenContainers::default();
        loop {
            // A value begins here.
            match self.peek() {
                b'{' => {
                    open.push(Container::Object, depth)?;
                    self.at += 1;
                    self.white();
                    if self.peek() != b'}' {
                        self.key()?;
                        continue;
                    }
                }
                b'[' => {
                    open.push(Container::Array, depth)?;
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
                    self.read_number()?;
                    if open.is_array() {
                        let is_at_next_value = self.skip_integer_run(recorder);
                        if is_at_next_value {
                            continue;
                        }
                    }
                }
                _ => {
                    self.read_literal()?;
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

                // Consume the closing bracket or brace.
                self.at += 1;
                if open.depth == 0 {
                    return Ok(());
                }
            }
        }
    }
}

#[derive(Clone, Copy)]
enum Container {
    Array = 0,
    Object = 1,
}

/// The stack of open containers, one bit each: 1 for an object, 0 for an array.
#[derive(Default)]
struct OpenContainers {
    objects: u64,
    depth: u32,
}

impl OpenContainers {
    fn push(&mut self, container: Container, outer_depth: u32) -> Scanned<()> {
        if outer_depth + self.depth >= DEPTH_MAX {
            return Err(Malformed::TooDeep);
        }

        self.objects = self.objects << 1 | container as u64;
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
enum ByteClass {
    Plain,
    NonAscii,
    Quote,
    Escape,
    /// A control character, or the end of the line.
    Invalid,
}

static BYTE_CLASSES: [ByteClass; 256] = {
    let mut table = [ByteClass::Plain; 256];

    let mut control = 0;
    while control < 0x20 {
        table[control] = ByteClass::Invalid;
        control += 1;
    }

    let mut high = 0x80;
    while high < 0x100 {
        table[high] = ByteClass::NonAscii;
        high += 1;
    }

    table[b'"' as usize] = ByteClass::Quote;
    table[b'\\' as usize] = ByteClass::Escape;
    table
};
