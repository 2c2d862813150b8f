//! Converts between Lua values and commands or replies, by the rules of Redis.

use std::borrow::Cow;

use mlua::{BorrowedBytes, Lua, LuaString, Table, Value};
use rumormill_core::typed::parse_integer;

use super::guard::{DEPTH_MAX, Limits};
use crate::error::{Error, Result};
use crate::parser::{ARGUMENT_BYTES_MAX, Args, Commands};
use crate::reply::Replies;

/// The digits with which any float survives a conversion to text.
const EXACT_DIGITS: usize = 17;

/// `mlua` presents a number without a fraction as an integer.
pub(super) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// The result of Lua's `type`.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value.type_name() {
        "integer" => "number",
        "lightuserdata" => "userdata",
        name => name,
    }
}

/// Formats a number with some significant digits, as `%g` does in C.
pub(super) fn format_number(number: f64, digits: usize) -> String {
    if number.fract() == 0.0 && number != 0.0 && number.abs() < 10_f64.powi(digits as i32) {
        return (number as i64).to_string();
    }

    let scientific = format!("{number:.*e}", digits.saturating_sub(1));
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return scientific.to_lowercase() };
    let trim = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    match exponent.parse().unwrap_or(0) {
        exponent if (-4..digits as i32).contains(&exponent) => {
            trim(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize))
        }
        exponent => format!("{}e{exponent:+03}", trim(mantissa)),
    }
}

/// An argument of a command.
enum Word {
    Text(BorrowedBytes),
    Number(String),
}

impl Word {
    fn of(argument: &Value) -> Result<Self> {
        match argument {
            Value::String(text) => match text.as_bytes() {
                text if text.len() <= ARGUMENT_BYTES_MAX => Ok(Self::Text(text)),
                _ => Err(Error::REQUEST_TOO_LARGE),
            },
            other if let Some(number) = number(other) => Ok(Self::Number(format_number(number, EXACT_DIGITS))),
            _ => Err(Error::fixed("ERR Lua redis lib command arguments must be strings or integers")),
        }
    }
}

impl AsRef<[u8]> for Word {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Text(text) => text,
            Self::Number(text) => text.as_bytes(),
        }
    }
}

/// The command that a script has passed to `redis.call`. It replaces the contents of `buffer`.
pub(super) fn to_command(
    arguments: impl ExactSizeIterator<Item = Value>,
    buffer: &mut Commands,
    bytes_max: usize,
) -> Result<Args<'_>> {
    buffer.clear();
    if arguments.len() == 0 {
        return Err(Error::fixed("ERR Please specify at least one argument for this redis lib call"));
    }

    // The words are converted one at a time, because `mlua` can refer to only 8,000 values at once.
    let mut failure = None;
    let words = arguments.map_while(|argument| match Word::of(&argument) {
        Ok(word) => Some(word),
        Err(error) => {
            failure = Some(error);
            None
        }
    });
    buffer.push(words, bytes_max);

    match failure {
        Some(error) => Err(error),
        None => buffer.get(0).ok_or(Error::WORKSPACE_FULL),
    }
}

/// Takes one reply from the start of `resp`, which this server has encoded.
pub(super) fn from_reply(lua: &Lua, resp: &mut &[u8]) -> mlua::Result<Value> {
    let end = resp.iter().position(|byte| *byte == b'\r').unwrap_or(0);
    let Some((marker, text)) = take_line(resp, end).split_first() else { return Ok(Value::Nil) };
    let number = parse_integer(text).unwrap_or(0);

    let tagged = |tag: &str, value: Value| lua.create_table_from([(tag, value)]).map(Value::Table);
    match (marker, usize::try_from(number)) {
        (b'+', _) => tagged("ok", Value::String(lua.create_string(text)?)),
        (b'-', _) => tagged("err", Value::String(lua.create_string(text)?)),
        (b':', _) => Ok(Value::Number(number as f64)),
        (b',', _) => tagged("double", Value::Number(String::from_utf8_lossy(text).parse().unwrap_or(f64::NAN))),
        (b'_', _) => Ok(Value::Nil),
        (b'$', Ok(len)) => Ok(Value::String(lua.create_string(take_line(resp, len))?)),
        (b'=', Ok(len)) => {
            let parts = take_line(resp, len).splitn(2, |byte| *byte == b':').map(LuaString::wrap);
            tagged("verbatim_string", Value::Table(lua.create_table_from(["format", "string"].into_iter().zip(parts))?))
        }
        (b'*', Ok(len)) => {
            let items = lua.create_table_with_capacity(len, 0)?;
            for index in 1..=len {
                items.raw_seti(index, from_reply(lua, resp)?)?;
            }
            Ok(Value::Table(items))
        }
        (b'%' | b'~', Ok(len)) => {
            let is_map = *marker == b'%';
            let items = lua.create_table()?;
            for _ in 0..len {
                let key = from_reply(lua, resp)?;
                let value = if is_map { from_reply(lua, resp)? } else { Value::Boolean(true) };
                items.raw_set(key, value)?;
            }
            tagged(if is_map { "map" } else { "set" }, Value::Table(items))
        }
        _ => Ok(Value::Boolean(false)),
    }
}

/// Takes `len` bytes and the line break after them.
fn take_line<'a>(resp: &mut &'a [u8], len: usize) -> &'a [u8] {
    resp.split_off(..len + 2).and_then(|line| line.get(..len)).unwrap_or_default()
}

/// The text in a field of a table, such as `err`.
pub(super) fn text_field(table: &Table, name: &str) -> Option<LuaString> {
    if let Ok(Value::String(text)) = table.raw_get(name) { Some(text) } else { None }
}

fn table_field(table: &Table, name: &str) -> Option<Table> {
    if let Ok(Value::Table(table)) = table.raw_get(name) { Some(table) } else { None }
}

/// The start of a script's text, for an error or the log.
pub(super) fn excerpt(text: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(text.get(..1_024).unwrap_or(text))
}

/// Appends the result of a script.
pub(super) struct Converter<'a> {
    pub(super) out: &'a mut Replies,
    pub(super) limits: &'a Limits,
    /// The script has chosen RESP3, so `false` is not null.
    pub(super) has_booleans: bool,
}

impl Converter<'_> {
    pub(super) fn append_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        match value {
            Value::Boolean(truth) if self.has_booleans && self.out.is_resp3 => {
                self.out.line(b'#', if *truth { b"t" } else { b"f" });
            }
            Value::Boolean(truth) if *truth || self.has_booleans => self.out.count(*truth),
            Value::Integer(integer) => self.out.integer(*integer),
            // As in Redis on x86, a number that is out of range becomes the smallest integer.
            Value::Number(number) if number.abs() < i64::MAX as f64 => self.out.integer(*number as i64),
            Value::Number(_) => self.out.integer(i64::MIN),
            Value::String(text) => self.out.bulk(&text.as_bytes()),
            Value::Table(_) if depth > DEPTH_MAX => {
                return Err(self.limits.abort(Error::RESULT_TOO_DEEP));
            }
            Value::Table(table) => self.append_table(table, depth)?,
            _ => self.out.null(),
        }

        self.out.check_size().map_err(|error| self.limits.abort(error))?;
        self.limits.check(1)
    }

    fn append_table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let len = table.sequence_values::<bool>().count();
        let mut entries = 0;
        table.for_each(|_: bool, _: bool| {
            entries += 1;
            Ok(())
        })?;

        // Most results are arrays, which have no entry that could be a tag.
        if entries > len {
            let is_scalar = self.append_tagged_scalar(table);
            if is_scalar {
                return Ok(());
            }
            if let Some(map) = table_field(table, "map") {
                self.out.map(map.pairs::<bool, bool>().count());
                return map.for_each(|key: Value, value: Value| {
                    self.append_value(&key, depth + 1)?;
                    self.append_value(&value, depth + 1)
                });
            }
            if let Some(set) = table_field(table, "set") {
                self.out.set(set.pairs::<bool, bool>().count());
                return set.for_each(|member: Value, _: Value| self.append_value(&member, depth + 1));
            }
        }

        self.out.array(len);
        for index in 1..=len {
            self.append_value(&table.raw_get(index)?, depth + 1)?;
        }
        Ok(())
    }

    /// Appends a table such as `{ok = text}`, and returns false if the table is none of those.
    fn append_tagged_scalar(&mut self, table: &Table) -> bool {
        let out = &mut *self.out;
        let resp3_line =
            |out: &mut Replies, marker, text: &[u8]| if out.is_resp3 { out.line(marker, text) } else { out.bulk(text) };
        if let Some(text) = text_field(table, "err") {
            out.line(b'-', &text.as_bytes());
        } else if let Some(text) = text_field(table, "ok") {
            out.status(&text.as_bytes());
        } else if let Some(double) = table.raw_get("double").ok().as_ref().and_then(number) {
            resp3_line(out, b',', format_number(double, EXACT_DIGITS).as_bytes());
        } else if let Some(digits) = text_field(table, "big_number") {
            resp3_line(out, b'(', &digits.as_bytes());
        } else if let Some(parts) = table_field(table, "verbatim_string")
            && let Some((format, text)) = text_field(&parts, "format").zip(text_field(&parts, "string"))
        {
            let format = format.as_bytes();
            out.verbatim_as(std::array::from_fn(|at| format.get(at).copied().unwrap_or(b' ')), &text.as_bytes());
        } else {
            return false;
        }
        true
    }
}
