//! `cmsgpack`: the subset of MessagePack that Redis supports, which has no binary or extension types.

use mlua::{Lua, LuaString, Table, Value};

use super::guard::{Buffer, DEPTH_MAX, Limits};
use super::packing::RESULTS_MAX;
use super::values::number;

/// As in Redis, a table at this depth is encoded as nil, which also ends a cycle.
const ENCODED_DEPTH_MAX: usize = 16;

// The first byte of each format. A `FIX` format has its length in the low bits. The other formats of a type are
// consecutive, and each doubles the width of the one before it.
const FIXMAP: u8 = 0x80;
const FIXARRAY: u8 = 0x90;
const FIXSTR: u8 = 0xa0;
const NIL: u8 = 0xc0;
const FALSE: u8 = 0xc2;
const TRUE: u8 = 0xc3;
const FLOAT_32: u8 = 0xca;
const FLOAT_64: u8 = 0xcb;
const UINT_8: u8 = 0xcc;
const UINT_64: u8 = 0xcf;
const INT_8: u8 = 0xd0;
const INT_64: u8 = 0xd3;
const STR_8: u8 = 0xd9;
const STR_16: u8 = 0xda;
const STR_32: u8 = 0xdb;
const ARRAY_16: u8 = 0xdc;
const ARRAY_32: u8 = 0xdd;
const MAP_16: u8 = 0xde;
const MAP_32: u8 = 0xdf;
const NEGATIVE_FIXINT: u8 = 0xe0;

/// Encodes the first `count` items of `values`, one after the other.
pub(super) fn pack(lua: &Lua, limits: &Limits, (values, count): (Table, usize)) -> mlua::Result<LuaString> {
    if count == 0 {
        return Err(mlua::Error::runtime("MessagePack pack needs input."));
    }
    let mut out = Buffer::new(lua, limits);
    for index in 1..=count {
        encode(&values.raw_get(index)?, 0, &mut out, limits)?;
    }
    out.finish()
}

/// Appends a marker, and the last `len` bytes of a number.
fn push_header(out: &mut Buffer<'_>, marker: u8, bits: u64, len: usize) -> mlua::Result<()> {
    out.push(&[marker])?;
    out.push(&bits.to_be_bytes()[8 - len..])
}

/// Appends the length of an array or map. `wide` is the marker for 16 bits, which that for 32 bits follows.
fn push_collection_header(out: &mut Buffer<'_>, len: usize, short: u8, wide: u8) -> mlua::Result<()> {
    match len {
        ..16 => out.push(&[short | len as u8]),
        16..0x1_0000 => push_header(out, wide, len as u64, 2),
        _ => push_header(out, wide + 1, len as u64, 4),
    }
}

fn encode_number(number: f64, out: &mut Buffer<'_>) -> mlua::Result<()> {
    let integer = number as i64;
    // The conversion saturates, so `i64::MAX` means that the number is too large.
    let is_integer = integer as f64 == number && integer != i64::MAX;
    if !is_integer {
        return match number as f32 {
            narrow if f64::from(narrow) == number => push_header(out, FLOAT_32, narrow.to_bits().into(), 4),
            _ => push_header(out, FLOAT_64, number.to_bits(), 8),
        };
    }
    if (-32..128).contains(&integer) {
        return out.push(&[integer as u8]);
    }

    // The narrowest of 1, 2, 4 and 8 bytes is used. A negative number needs one more bit, for its sign.
    let first_marker = if integer < 0 { INT_8 } else { UINT_8 };
    let needed_bits = if integer < 0 { (!integer as u64) << 1 } else { integer as u64 };
    let doublings = (0..3).find(|doublings| needed_bits >> (8 << doublings) == 0).unwrap_or(3_u8);
    push_header(out, first_marker + doublings, integer as u64, 1 << doublings)
}

/// A table whose keys are 1 to n becomes an array, and any other a map.
fn encode_table(table: &Table, depth: usize, out: &mut Buffer<'_>, limits: &Limits) -> mlua::Result<()> {
    let mut len = 0;
    let mut last_index = 0;
    table.for_each(|key: Value, _: bool| {
        let index = number(&key).filter(|index| *index >= 1.0 && index.fract() == 0.0);
        len += 1;
        last_index = last_index.max(index.map_or(usize::MAX, |index| index as usize));
        limits.check(1)
    })?;

    if last_index == len {
        push_collection_header(out, len, FIXARRAY, ARRAY_16)?;
        for index in 1..=len {
            encode(&table.raw_get(index)?, depth + 1, out, limits)?;
        }
        return Ok(());
    }

    push_collection_header(out, len, FIXMAP, MAP_16)?;
    table.for_each(|key: Value, value: Value| {
        encode(&key, depth + 1, out, limits)?;
        encode(&value, depth + 1, out, limits)
    })
}

fn encode(value: &Value, depth: usize, out: &mut Buffer<'_>, limits: &Limits) -> mlua::Result<()> {
    limits.check(1)?;
    match value {
        Value::Boolean(truth) => out.push(&[if *truth { TRUE } else { FALSE }]),
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() as u64 {
                len @ ..32 => out.push(&[FIXSTR | len as u8])?,
                len @ 32..0x100 => push_header(out, STR_8, len, 1)?,
                len @ 0x100..0x1_0000 => push_header(out, STR_16, len, 2)?,
                len => push_header(out, STR_32, len, 4)?,
            }
            out.push(&text)
        }
        Value::Table(table) if depth < ENCODED_DEPTH_MAX => encode_table(table, depth, out, limits),
        _ if let Some(number) = number(value) => encode_number(number, out),
        _ => out.push(&[NIL]),
    }
}

/// Decodes at most `limit` values from an offset on. Returns them, their number, and the next offset or -1.
pub(super) fn unpack(
    lua: &Lua,
    limits: &Limits,
    (data, limit, offset): (LuaString, Option<i64>, Option<i64>),
) -> mlua::Result<(Table, usize, i64)> {
    let data = data.as_bytes();
    let offset = offset.unwrap_or(0);
    let invalid = |_| {
        mlua::Error::runtime(format!("Invalid request to unpack with offset of {offset} and limit of {}.", data.len()))
    };
    let limit = usize::try_from(limit.unwrap_or(i32::MAX.into())).map_err(invalid)?;
    let start = usize::try_from(offset).map_err(invalid)?;
    let too_far = || mlua::Error::runtime(format!("Start offset {offset} greater than input length {}.", data.len()));
    let mut decoder = Decoder { lua, limits, rest: data.get(start..).ok_or_else(too_far)? };

    let values = lua.create_table()?;
    let mut count = 0;
    while count < limit && !decoder.rest.is_empty() {
        count += 1;
        if count > RESULTS_MAX {
            return Err(mlua::Error::runtime(
                "too many return values at once; use unpack_one or unpack_limit instead.",
            ));
        }
        values.raw_seti(count, decoder.decode_value(1)?)?;
    }

    let next_offset = if decoder.rest.is_empty() { -1 } else { (data.len() - decoder.rest.len()) as i64 };
    Ok((values, count, next_offset))
}

struct Decoder<'a> {
    lua: &'a Lua,
    limits: &'a Limits,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn take(&mut self, len: usize) -> mlua::Result<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(|| mlua::Error::runtime("Missing bytes in input."))
    }

    fn take_bits(&mut self, len: usize) -> mlua::Result<u64> {
        Ok(self.take(len)?.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
    }

    fn decode_value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.limits.check(1)?;
        let marker = self.take_bits(1)? as u8;
        let len = match marker {
            FIXMAP..FIXSTR => u64::from(marker & 0x0f),
            FIXSTR..NIL => u64::from(marker & 0x1f),
            STR_8 => self.take_bits(1)?,
            STR_16 | ARRAY_16 | MAP_16 => self.take_bits(2)?,
            STR_32 | ARRAY_32 | MAP_32 => self.take_bits(4)?,
            _ => return self.decode_scalar(marker),
        } as usize;

        if matches!(marker, FIXSTR..NIL | STR_8..=STR_32) {
            return Ok(Value::String(self.lua.create_string(self.take(len)?)?));
        }

        if depth > DEPTH_MAX {
            return Err(self.limits.too_deep(depth, format!("Found too many nested data structures ({depth})")));
        }
        let is_map = matches!(marker, FIXMAP..FIXARRAY | MAP_16 | MAP_32);
        let table = self.lua.create_table()?;
        for index in 1..=len {
            let key = if is_map { self.decode_value(depth + 1)? } else { Value::Number(index as f64) };
            table.raw_set(key, self.decode_value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn decode_scalar(&mut self, marker: u8) -> mlua::Result<Value> {
        Ok(Value::Number(match marker {
            NIL => return Ok(Value::Nil),
            FALSE | TRUE => return Ok(Value::Boolean(marker == TRUE)),
            ..FIXMAP | NEGATIVE_FIXINT.. => f64::from(marker as i8),
            FLOAT_32 => f32::from_bits(self.take_bits(4)? as u32).into(),
            FLOAT_64 => f64::from_bits(self.take_bits(8)?),
            UINT_8..=UINT_64 => self.take_bits(1 << (marker - UINT_8))? as f64,
            INT_8..=INT_64 => {
                let len = 1 << (marker - INT_8);
                let bits = self.take_bits(len)?;
                // The two shifts extend the sign.
                let unused = 64 - 8 * len;
                ((bits << unused) as i64 >> unused) as f64
            }
            _ => return Err(mlua::Error::runtime("Bad data format in input.")),
        }))
    }
}
