//! `cjson`. `serde_json` would reject what scripts rely on: strings that are not UTF-8, and numbers such as `nan`.

use mlua::{Lua, LuaString, Table, Value};

use super::guard::{Buffer, DEPTH_MAX, Limits, OUT_OF_MEMORY};
use super::values::{format_number, number, type_name};

/// The values of a setting that is a switch.
const OFF: usize = 0;
const ON: usize = 1;
/// A third value of `encode_invalid_numbers`.
const AS_NULL: usize = 2;

/// Bounds the memory that scalars take for each byte of their JSON. The densest text is `0,0,…`, with two bytes for an
/// array slot of 16. While an array doubles, it has three slots for each element. Each table checks the memory itself.
const DECODED_BYTES_PER_BYTE: usize = 3 * 16 / 2;

/// A number from the table of settings in `libraries.lua`, which is absent until a script changes one.
fn setting(settings: Option<&Table>, name: &str, default: usize) -> usize {
    settings.and_then(|settings| settings.raw_get::<Option<usize>>(name).ok().flatten()).unwrap_or(default)
}

fn unserializable(value: &Value, why: &str) -> mlua::Error {
    mlua::Error::runtime(format!("Cannot serialise {}: {why}", type_name(value)))
}

pub(super) fn encode(lua: &Lua, limits: &Limits, (value, settings): (Value, Option<Table>)) -> mlua::Result<LuaString> {
    let mut encoder = Encoder { out: Buffer::new(lua, limits), limits, settings: settings.as_ref() };
    limits.with_memory(lua, 0, || encoder.encode_value(&value, 1))?;
    encoder.out.finish()
}

struct Encoder<'a> {
    out: Buffer<'a>,
    limits: &'a Limits,
    settings: Option<&'a Table>,
}

impl Encoder<'_> {
    fn encode_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.limits.check(1)?;
        match value {
            Value::Table(table) => self.encode_table(table, depth),
            Value::String(text) => self.encode_string(&text.as_bytes()),
            Value::Boolean(truth) => self.out.push(if *truth { b"true" } else { b"false" }),
            _ if let Some(number) = number(value) => self.encode_number(number),
            _ if value.is_nil() || value.is_null() => self.out.push(b"null"),
            _ => Err(unserializable(value, "type not supported")),
        }
    }

    fn encode_number(&mut self, number: f64) -> mlua::Result<()> {
        match setting(self.settings, "encode_invalid_numbers", OFF) {
            OFF if !number.is_finite() => Err(unserializable(&Value::Number(number), "must not be NaN or Inf")),
            AS_NULL if !number.is_finite() => self.out.push(b"null"),
            _ => self.out.push(format_number(number, setting(self.settings, "encode_number_precision", 14)).as_bytes()),
        }
    }

    fn encode_string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.out.push(b"\"")?;
        let needs_escape = |byte: &u8| matches!(byte, ..0x20 | b'"' | b'/' | b'\\' | 0x7f);
        for piece in text.split_inclusive(needs_escape) {
            let Some((last, plain)) = piece.split_last().filter(|(last, _)| needs_escape(last)) else {
                self.out.push(piece)?;
                continue;
            };
            self.out.push(plain)?;
            self.limits.check(1)?;
            match ESCAPES.iter().find(|(_, byte)| byte == last) {
                Some((letter, _)) => self.out.push(&[b'\\', *letter])?,
                None => self.out.push(format!("\\u{last:04x}").as_bytes())?,
            }
        }
        self.out.push(b"\"")
    }

    /// The length of a table that is encoded as an array, or 0.
    fn array_len(&self, table: &Table) -> mlua::Result<usize> {
        let mut last = 0;
        let mut items = 0_usize;
        for pair in table.pairs::<Value, bool>() {
            self.limits.check(1)?;
            let (key, _) = pair?;
            match number(&key) {
                Some(index) if index >= 1.0 && index.fract() == 0.0 => last = last.max(index as usize),
                _ => return Ok(0),
            }
            items += 1;
        }

        let ratio = setting(self.settings, "sparse_ratio", 2);
        let is_dense = ratio == 0 || last <= items.saturating_mul(ratio);
        if is_dense || last <= setting(self.settings, "sparse_safe", 10) {
            return Ok(last);
        }
        match setting(self.settings, "sparse_convert", OFF) {
            OFF => Err(mlua::Error::runtime("Cannot serialise table: excessively sparse array")),
            _ => Ok(0),
        }
    }

    fn encode_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        if depth > setting(self.settings, "encode_max_depth", DEPTH_MAX).min(DEPTH_MAX) {
            return Err(self.limits.too_deep(depth, format!("Cannot serialise, excessive nesting ({depth})")));
        }

        let len = self.array_len(table)?;
        if len > 0 {
            for index in 1..=len {
                self.out.push(if index == 1 { b"[" } else { b"," })?;
                self.encode_value(&table.raw_get(index)?, depth + 1)?;
            }
            return self.out.push(b"]");
        }

        self.out.push(b"{")?;
        let mut separator: &[u8] = b"";
        table.for_each(|key: Value, value: Value| {
            self.out.push(separator)?;
            separator = b",";
            self.encode_key(&key)?;
            self.encode_value(&value, depth + 1)
        })?;
        self.out.push(b"}")
    }

    fn encode_key(&mut self, key: &Value) -> mlua::Result<()> {
        if let Value::String(text) = key {
            self.encode_string(&text.as_bytes())?;
            return self.out.push(b":");
        }
        let number = number(key).ok_or_else(|| unserializable(key, "table key must be a number or string"))?;
        self.out.push(b"\"")?;
        self.encode_number(number)?;
        self.out.push(b"\":")
    }
}

/// The letter after a backslash, and the byte that it stands for.
const ESCAPES: [(u8, u8); 8] =
    [(b'"', b'"'), (b'\\', b'\\'), (b'/', b'/'), (b'b', 8), (b'f', 12), (b'n', b'\n'), (b'r', b'\r'), (b't', b'\t')];

pub(super) fn decode(lua: &Lua, limits: &Limits, (text, settings): (LuaString, Option<Table>)) -> mlua::Result<Value> {
    let text = text.as_bytes();
    if matches!(&text[..], [0, _, ..] | [_, 0, ..]) {
        return Err(mlua::Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }

    let mut decoder = Decoder { lua, limits, settings: settings.as_ref(), text: &text, start: 0, at: 0 };
    let first = decoder.next_token()?;
    let scalar_bytes = text.len().saturating_mul(DECODED_BYTES_PER_BYTE);
    let value = limits.with_memory(lua, scalar_bytes, || decoder.decode_value(first, 1))?;
    match decoder.next_token()? {
        Token::End => Ok(value),
        other => Err(decoder.unexpected("the end", &other)),
    }
}

enum Token {
    Scalar(Value),
    /// One of `{}[],:`.
    Mark(u8),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    lua: &'a Lua,
    limits: &'a Limits,
    settings: Option<&'a Table>,
    text: &'a [u8],
    /// Where the latest token starts, or where it is invalid.
    start: usize,
    at: usize,
}

impl<'a> Decoder<'a> {
    fn rest(&self) -> &'a [u8] {
        self.text.get(self.at..).unwrap_or_default()
    }

    /// The rest of a string up to its next escape.
    fn plain_text(&self) -> &'a [u8] {
        self.rest().split(|byte| matches!(byte, 0 | b'"' | b'\\')).next().unwrap_or_default()
    }

    fn unexpected(&self, expected: &str, token: &Token) -> mlua::Error {
        let found = match token {
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(_) => "T_NULL",
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        };
        mlua::Error::runtime(format!("Expected {expected} but found {found} at character {}", self.start + 1))
    }

    fn next_token(&mut self) -> mlua::Result<Token> {
        self.limits.check(1)?;
        self.at += self.rest().iter().take_while(|byte| b" \t\n\r".contains(byte)).count();
        self.start = self.at;

        let (token, len) = match self.rest() {
            [] | [0, ..] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b',' | b':'), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => return self.decode_string(),
            rest if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            rest if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            rest if rest.starts_with(b"null") => (Token::Scalar(Value::NULL), 4),
            rest @ [first, ..] => match leading_number(rest) {
                Some(number) if number.is_json || setting(self.settings, "decode_invalid_numbers", ON) == ON => {
                    (Token::Scalar(Value::Number(number.value)), number.len)
                }
                _ if matches!(first, b'+' | b'-' | b'0'..=b'9') => (Token::Invalid("invalid number"), 0),
                _ => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += len;
        Ok(token)
    }

    fn decode_string(&mut self) -> mlua::Result<Token> {
        self.at += 1;

        // A string without escapes needs no buffer.
        let plain = self.plain_text();
        if self.rest().get(plain.len()) == Some(&b'"') {
            self.at += plain.len() + 1;
            return Ok(Token::Scalar(Value::String(self.lua.create_string(plain)?)));
        }

        let mut out = Buffer::new(self.lua, self.limits);
        let why = loop {
            let plain = self.plain_text();
            out.push(plain)?;
            self.at += plain.len();

            let escape_len = match self.rest() {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(Token::Scalar(Value::String(out.finish()?)));
                }
                escape @ [b'\\', b'u', ..] => {
                    let Some(character) = unicode_escape(escape) else { break "invalid unicode escape code" };
                    out.push(character.encode_utf8(&mut [0; 4]).as_bytes())?;
                    6 * character.len_utf16()
                }
                [b'\\', rest @ ..] => {
                    let escape = ESCAPES.iter().find(|(letter, _)| Some(letter) == rest.first());
                    let Some((_, byte)) = escape else { break "invalid escape code" };
                    out.push(&[*byte])?;
                    2
                }
                _ => break "unexpected end of string",
            };
            self.at += escape_len;
            self.limits.check(1)?;
        };
        self.start = self.at;
        Ok(Token::Invalid(why))
    }

    fn decode_value(&mut self, first: Token, depth: usize) -> mlua::Result<Value> {
        let (closing, separators) = match first {
            Token::Scalar(value) => return Ok(value),
            Token::Mark(b'[') => (b']', "comma or array end"),
            Token::Mark(b'{') => (b'}', "comma or object end"),
            other => return Err(self.unexpected("value", &other)),
        };
        if depth > setting(self.settings, "decode_max_depth", DEPTH_MAX).min(DEPTH_MAX) {
            let why = format!("Found too many nested data structures ({depth}) at character {}", self.at);
            return Err(self.limits.too_deep(depth, why));
        }
        if self.limits.free_memory(self.lua) == 0 {
            return Err(self.limits.abort(OUT_OF_MEMORY));
        }

        let table = self.lua.create_table()?;
        let mut token = self.next_token()?;
        if matches!(token, Token::Mark(mark) if mark == closing) {
            return Ok(Value::Table(table));
        }
        for index in 1.. {
            if closing == b']' {
                table.raw_seti(index, self.decode_value(token, depth + 1)?)?;
            } else {
                let (key, first) = self.decode_key(token)?;
                table.raw_set(key, self.decode_value(first, depth + 1)?)?;
            }
            token = match self.next_token()? {
                Token::Mark(b',') => self.next_token()?,
                Token::Mark(mark) if mark == closing => break,
                other => return Err(self.unexpected(separators, &other)),
            };
        }
        Ok(Value::Table(table))
    }

    /// The key of an object's member, and the first token of its value.
    fn decode_key(&mut self, token: Token) -> mlua::Result<(LuaString, Token)> {
        let Token::Scalar(Value::String(key)) = token else { return Err(self.unexpected("object key string", &token)) };
        match self.next_token()? {
            Token::Mark(b':') => Ok((key, self.next_token()?)),
            other => Err(self.unexpected("colon", &other)),
        }
    }
}

/// Decodes `\uXXXX`, or two of them for a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let digits = escape.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}

struct LeadingNumber {
    value: f64,
    /// The bytes that it takes in the text.
    len: usize,
    /// Whether it starts as JSON requires.
    is_json: bool,
}

/// The number at the start of a text, as C reads it.
fn leading_number(text: &[u8]) -> Option<LeadingNumber> {
    let digits_end = |from: usize| from + text.iter().skip(from).take_while(|byte| byte.is_ascii_digit()).count();
    let is_at = |at: usize, bytes: &[u8]| text.get(at).is_some_and(|byte| bytes.contains(byte));
    let start = usize::from(is_at(0, b"+-"));
    let starts_with = |word: &str| {
        text.get(start..start + word.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(word.as_bytes()))
    };
    let parse = |end: usize| str::from_utf8(text.get(..end)?).ok()?.parse::<f64>().ok();

    if let Some(word) = ["infinity", "inf", "nan"].into_iter().find(|word| starts_with(word)) {
        let len = start + word.len();
        return Some(LeadingNumber { value: parse(len)?, len, is_json: false });
    }

    let hex = text.iter().skip(start + 2).map_while(|byte| char::from(*byte).to_digit(16));
    if starts_with("0x") && hex.clone().next().is_some() {
        let magnitude = hex.clone().fold(0.0, |sum, digit| sum * 16.0 + f64::from(digit));
        let value = if is_at(0, b"-") { -magnitude } else { magnitude };
        return Some(LeadingNumber { value, len: start + 2 + hex.count(), is_json: false });
    }

    let mut end = digits_end(start);
    if end == 0 {
        return None;
    }
    let has_leading_zero = starts_with("0") && end > start + 1;
    let is_json = !is_at(0, b"+") && !has_leading_zero;

    if is_at(end, b".") {
        end = digits_end(end + 1);
    }
    let exponent = end + 1 + usize::from(is_at(end + 1, b"+-"));
    if is_at(end, b"eE") && digits_end(exponent) > exponent {
        end = digits_end(exponent);
    }
    Some(LeadingNumber { value: parse(end)?, len: end, is_json })
}
