//! `cmsgpack`: the subset of MessagePack that Redis supports, which has no binary or extension types.

use mlua::{Lua, LuaString, Table, Value};

use super::guard::{Buffer, DEPTH_MAX, Limits};
use super::packing::RESULTS_MAX;
use super::values::number;

/// As in Redis, a table at this depth is encoded as nil, which also ends a cycle.
const ENCODED_DEPTH_MAX: usize = 16;

/// Encodes the first `count` items of `values`, one after the other.
pub(super) fn pack(lua: &Lua, limits: &Limits, (values, count): (Table, usize)) -> mlua::Result<LuaString> {
    if count == 0 {
        return Err(mlua::Error::runtime("MessagePack pack needs input."));
    }
    let mut out = Buffer::new(lua, limits);
    (1..=count).try_for_each(|index| encode(&values.raw_get(index)?, 0, &mut out, limits))?;
    out.finish()
}

/// Appends a marker, and the last `len` bytes of a number.
fn header(out: &mut Buffer<'_>, marker: u8, bits: u64, len: usize) -> mlua::Result<()> {
    out.push(&[marker])?;
    out.push(&bits.to_be_bytes()[8 - len..])
}

/// Appends the length of an array or map. `wide` is the marker for 16 bits, which that for 32 bits follows.
fn collection_header(out: &mut Buffer<'_>, len: usize, short: u8, wide: u8) -> mlua::Result<()> {
    match len {
        ..16 => out.push(&[short | len as u8]),
        16..0x1_0000 => header(out, wide, len as u64, 2),
        _ => header(out, wide + 1, len as u64, 4),
    }
}

fn encode_number(number: f64, out: &mut Buffer<'_>) -> mlua::Result<()> {
    let integer = number as i64;
    if integer as f64 != number || integer == i64::MAX {
        return match number as f32 {
            narrow if f64::from(narrow) == number => header(out, 0xca, narrow.to_bits().into(), 4),
            _ => header(out, 0xcb, number.to_bits(), 8),
        };
    }
    if (-32..128).contains(&integer) {
        return out.push(&[integer as u8]);
    }
    let (first_marker, magnitude) = if integer < 0 { (0xd0, (!integer as u64) << 1) } else { (0xcc, integer as u64) };
    let order = (0..3).find(|order| magnitude >> (8 << order) == 0).unwrap_or(3_u8);
    header(out, first_marker + order, integer as u64, 1 << order)
}

fn encode(value: &Value, depth: usize, out: &mut Buffer<'_>, limits: &Limits) -> mlua::Result<()> {
    limits.check(1)?;
    match value {
        Value::Boolean(truth) => out.push(&[0xc2 + u8::from(*truth)]),
        Value::String(text) => {
            let text = text.as_bytes();
            match text.len() as u64 {
                len @ ..32 => out.push(&[0xa0 | len as u8])?,
                len @ 32..0x100 => header(out, 0xd9, len, 1)?,
                len @ 0x100..0x1_0000 => header(out, 0xda, len, 2)?,
                len => header(out, 0xdb, len, 4)?,
            }
            out.push(&text)
        }
        Value::Table(table) if depth < ENCODED_DEPTH_MAX => {
            let (mut len, mut last) = (0, 0);
            table.for_each(|key: Value, _: bool| {
                let index = number(&key).filter(|index| *index >= 1.0 && index.fract() == 0.0);
                (len, last) = (len + 1, last.max(index.map_or(usize::MAX, |index| index as usize)));
                limits.check(1)
            })?;
            if last == len {
                collection_header(out, len, 0x90, 0xdc)?;
                return (1..=len).try_for_each(|index| encode(&table.raw_get(index)?, depth + 1, out, limits));
            }
            collection_header(out, len, 0x80, 0xde)?;
            table.for_each(|key, value| [key, value].iter().try_for_each(|item| encode(item, depth + 1, out, limits)))
        }
        _ if let Some(number) = number(value) => encode_number(number, out),
        _ => out.push(&[0xc0]),
    }
}

/// Decodes at most `limit` values from an offset on. Returns them, their number, and the next offset or -1.
pub(super) fn unpack(
    lua: &Lua,
    limits: &Limits,
    (data, limit, offset): (LuaString, Option<i64>, Option<i64>),
) -> mlua::Result<(Table, usize, i64)> {
    let (data, offset) = (data.as_bytes(), offset.unwrap_or(0));
    let (Ok(limit), Ok(start)) = (usize::try_from(limit.unwrap_or(i32::MAX.into())), usize::try_from(offset)) else {
        let why = format!("Invalid request to unpack with offset of {offset} and limit of {}.", data.len());
        return Err(mlua::Error::runtime(why));
    };
    let too_far = || mlua::Error::runtime(format!("Start offset {offset} greater than input length {}.", data.len()));
    let mut decoder = Decoder { lua, limits, rest: data.get(start..).ok_or_else(too_far)? };
    let (values, mut count) = (lua.create_table()?, 0);
    while count < limit && !decoder.rest.is_empty() {
        count += 1;
        if count > RESULTS_MAX {
            return Err(mlua::Error::runtime(
                "too many return values at once; use unpack_one or unpack_limit instead.",
            ));
        }
        values.raw_seti(count, decoder.value(1)?)?;
    }
    Ok((values, count, if decoder.rest.is_empty() { -1 } else { (data.len() - decoder.rest.len()) as i64 }))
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

    fn bits(&mut self, len: usize) -> mlua::Result<u64> {
        Ok(self.take(len)?.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.limits.check(1)?;
        let marker = self.bits(1)? as u8;
        let len = match marker {
            0x80..=0x9f => u64::from(marker & 0x0f),
            0xa0..=0xbf => u64::from(marker & 0x1f),
            0xd9..=0xdb => self.bits(1 << (marker - 0xd9))?,
            0xdc..=0xdf => self.bits(2 << (marker & 1))?,
            _ => return self.scalar(marker),
        } as usize;
        if matches!(marker, 0xa0..=0xdb) {
            return Ok(Value::String(self.lua.create_string(self.take(len)?)?));
        }
        if depth > DEPTH_MAX {
            return Err(self.limits.too_deep(depth, format!("Found too many nested data structures ({depth})")));
        }
        let table = self.lua.create_table()?;
        for index in 1..=len {
            let is_map = matches!(marker, 0x80..=0x8f | 0xde | 0xdf);
            let key = if is_map { self.value(depth + 1)? } else { Value::Number(index as f64) };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn scalar(&mut self, marker: u8) -> mlua::Result<Value> {
        Ok(Value::Number(match marker {
            0xc0 => return Ok(Value::Nil),
            0xc2 | 0xc3 => return Ok(Value::Boolean(marker == 0xc3)),
            ..0x80 | 0xe0.. => f64::from(marker as i8),
            0xca => f32::from_bits(self.bits(4)? as u32).into(),
            0xcb => f64::from_bits(self.bits(8)?),
            0xcc..=0xcf => self.bits(1 << (marker - 0xcc))? as f64,
            0xd0..=0xd3 => {
                let len = 1 << (marker - 0xd0);
                ((self.bits(len)? << (64 - 8 * len)) as i64 >> (64 - 8 * len)) as f64
            }
            _ => return Err(mlua::Error::runtime("Bad data format in input.")),
        }))
    }
}
