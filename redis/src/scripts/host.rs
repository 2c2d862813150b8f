//! The functions in Rust on which `sandbox.lua` and `libraries.lua` build.
//!
//! None of them calls back into Lua, so the native stack stays small. None takes or returns a list of arbitrary length
//! other than in a table, because `mlua` panics when it has to refer to 8,000 values at a time.

use mlua::chunk::ChunkMode;
use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, Table, Value};

use super::guard::{Buffer, Limits, OUT_OF_MEMORY};
use super::packing::{self, Item, PackError};
use super::values::excerpt;
use super::{json, msgpack, strings};
use crate::error::Error;
use crate::limits::SCRIPT_BYTES_MAX;

/// The chunk name of scripts.
pub(super) const SCRIPT_NAME: &str = "@user_script";
/// The frames that are searched for the script's line.
const FRAMES_MAX: usize = 8;

pub(super) fn sha1_hex(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

struct Host<'a> {
    lua: &'a Lua,
    limits: &'a Limits,
    functions: Table,
}

impl Host<'_> {
    fn add<A: FromLuaMulti + 'static, R: IntoLuaMulti + 'static>(
        &self,
        name: &str,
        function: fn(&Lua, &Limits, A) -> mlua::Result<R>,
    ) -> mlua::Result<()> {
        let limits = self.limits.clone();
        let checked = move |lua: &Lua, arguments| {
            limits.check(0)?;
            function(lua, &limits, arguments)
        };
        self.functions.raw_set(name, self.lua.create_function(checked)?)
    }
}

/// The functions by name. Each checks the limits first.
pub(super) fn functions(lua: &Lua, limits: &Limits) -> mlua::Result<Table> {
    let host = Host { lua, limits, functions: lua.create_table()? };
    host.add("check_limits", |_, _, ()| Ok(()))?;
    host.add("out_of_memory", |_, limits, ()| Err::<(), _>(limits.abort(OUT_OF_MEMORY)))?;
    host.add("message", |_, limits, error: Value| match error {
        Value::Error(error) => message(&error).map(Some).ok_or_else(|| limits.abort(OUT_OF_MEMORY)),
        _ => Ok(None),
    })?;
    host.add("line", |lua, _, ()| Ok(current_line(lua)))?;
    host.add("compile", |lua, limits, (source, name, environment): (LuaString, LuaString, Table)| {
        if source.as_bytes().len() > SCRIPT_BYTES_MAX {
            return Err(limits.abort(Error::SCRIPT_TOO_LARGE));
        }
        compile(lua, &source.as_bytes(), &excerpt(&name.as_bytes()), environment)
    })?;

    host.add("sha1hex", |_, _, text: LuaString| Ok(sha1_hex(&text.as_bytes())))?;
    host.add("log", |_, _, text: LuaString| {
        tracing::debug!("a script logs {:?}", excerpt(&text.as_bytes()));
        Ok(())
    })?;

    // The generator of `drand48`, so that a seed gives the numbers of Redis.
    host.add("next_random", |_, _, state: f64| {
        Ok(((state as u64).wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) % (1 << 48)) as f64)
    })?;
    host.functions.raw_set("seed", (getrandom::u64().map_err(mlua::Error::runtime)? >> 16) as f64)?;

    host.add("rep", |lua, limits, (text, count): (LuaString, f64)| {
        Buffer::new(lua, limits).repeat(&text.as_bytes(), count as usize)
    })?;
    host.add("find", strings::find)?;
    host.add("match", strings::first_match)?;
    host.add("next_match", strings::next_match)?;
    host.add("replace", strings::replace)?;

    host.add("json_encode", json::encode)?;
    host.add("json_decode", json::decode)?;
    host.functions.raw_set("null", Value::NULL)?;
    host.add("msgpack_pack", msgpack::pack)?;
    host.add("msgpack_unpack", msgpack::unpack)?;
    host.add("struct_pack", struct_pack)?;
    host.add("struct_unpack", struct_unpack)?;
    host.add("struct_size", |_, limits, format: LuaString| {
        packing::size(&format.as_bytes()).map_err(|error| pack_error(error, limits))
    })?;
    add_bit_functions(&host)?;
    Ok(host.functions)
}

/// Compiles source code. Bytecode is refused, because Lua does not verify it.
pub(super) fn compile(lua: &Lua, source: &[u8], name: &str, environment: Table) -> mlua::Result<Function> {
    lua.load(source).set_mode(ChunkMode::Text).set_name(name).set_environment(environment).into_function()
}

/// The text of an error of the interpreter or of a function in Rust. `None` if the memory is exhausted.
pub(super) fn message(error: &mlua::Error) -> Option<String> {
    match error {
        mlua::Error::MemoryError(_) => None,
        mlua::Error::CallbackError { cause, .. } => message(cause),
        mlua::Error::BadArgument { cause, .. } if message(cause).is_none() => None,
        mlua::Error::RuntimeError(text) | mlua::Error::SyntaxError { message: text, .. } => {
            Some(excerpt(text.as_bytes()).into_owned())
        }
        other => Some(excerpt(other.to_string().as_bytes()).into_owned()),
    }
}

/// The line at which the script is running. A tail call hides it.
fn current_line(lua: &Lua) -> Option<usize> {
    (1..=FRAMES_MAX).find_map(|level| {
        let is_script = |frame: &mlua::debug::Debug<'_>| frame.source().source.as_deref() == Some(SCRIPT_NAME);
        lua.inspect_stack(level, |frame| if is_script(frame) { frame.current_line() } else { None }).flatten()
    })
}

/// Rounds a number, and returns its lowest 32 bits.
fn to_bits(number: f64) -> i32 {
    // In this range a float has no fraction, and its lowest bits are those of the integer.
    (number + (3_u64 << 51) as f64).to_bits() as i32
}

fn add_bit_functions(host: &Host<'_>) -> mlua::Result<()> {
    fn shift(count: f64) -> u32 {
        to_bits(count) as u32 % 32
    }
    host.add("tobit", |_, _, x: f64| Ok(to_bits(x)))?;
    host.add("bnot", |_, _, x: f64| Ok(!to_bits(x)))?;
    host.add("bswap", |_, _, x: f64| Ok(to_bits(x).swap_bytes()))?;
    host.add("band", |_, _, (x, y): (f64, f64)| Ok(to_bits(x) & to_bits(y)))?;
    host.add("bor", |_, _, (x, y): (f64, f64)| Ok(to_bits(x) | to_bits(y)))?;
    host.add("bxor", |_, _, (x, y): (f64, f64)| Ok(to_bits(x) ^ to_bits(y)))?;
    host.add("lshift", |_, _, (x, n): (f64, f64)| Ok(to_bits(x) << shift(n)))?;
    host.add("rshift", |_, _, (x, n): (f64, f64)| Ok((to_bits(x) as u32 >> shift(n)) as i32))?;
    host.add("arshift", |_, _, (x, n): (f64, f64)| Ok(to_bits(x) >> shift(n)))?;
    host.add("rol", |_, _, (x, n): (f64, f64)| Ok(to_bits(x).rotate_left(shift(n))))?;
    host.add("ror", |_, _, (x, n): (f64, f64)| Ok(to_bits(x).rotate_right(shift(n))))?;
    host.add("tohex", |_, _, (x, digits): (f64, Option<f64>)| {
        let x = to_bits(x);
        let digits = digits.map_or(8, to_bits);
        let mut hex = if digits < 0 { format!("{x:08X}") } else { format!("{x:08x}") };
        Ok(hex.split_off(8 - digits.unsigned_abs().min(8) as usize))
    })
}

fn pack_error(error: PackError, limits: &Limits) -> mlua::Error {
    match error {
        PackError::Invalid(why) => mlua::Error::runtime(why),
        PackError::TooLarge => limits.abort(OUT_OF_MEMORY),
    }
}

fn struct_pack(lua: &Lua, limits: &Limits, (format, values): (LuaString, Table)) -> mlua::Result<LuaString> {
    let mut index = 0_usize;
    let packed = packing::pack(&format.as_bytes(), Buffer::new(lua, limits).limit, |is_text| {
        index += 1;
        if is_text {
            values.raw_get::<LuaString>(index).ok().map(|text| Item::Text(text.as_bytes()))
        } else {
            values.raw_get(index).ok().map(Item::Number)
        }
    });
    lua.create_string(packed.map_err(|error| pack_error(error, limits))?)
}

/// Returns the values followed by the next position, and their number.
fn struct_unpack(
    lua: &Lua,
    limits: &Limits,
    (format, data, position): (LuaString, LuaString, Option<f64>),
) -> mlua::Result<(Table, usize)> {
    let position = position.unwrap_or(1.0) as usize;
    let start = position.checked_sub(1).ok_or_else(|| mlua::Error::runtime("offset must be 1 or greater"))?;
    let data = data.as_bytes();
    let (items, end) = packing::unpack(&format.as_bytes(), &data, start).map_err(|error| pack_error(error, limits))?;

    let values = lua.create_table()?;
    for item in items.iter().chain([&Item::Number(end as f64 + 1.0)]) {
        match item {
            Item::Number(number) => values.raw_push(*number)?,
            Item::Text(text) => values.raw_push(LuaString::wrap(text))?,
        }
    }
    Ok((values, items.len() + 1))
}
