//! Commands on strings and counters.

use std::borrow::Cow;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Decimal, Found, Key, Kind, Transaction, TypeError};

use super::expiry::Unit;
use super::scores::{NOT_A_FLOAT, parse_score};
use crate::context::{Context, Keyword, find, integer};
use crate::error::{Error, Result};
use crate::parser::{Args, REDIS_ARGUMENT_BYTES_MAX};

#[inline]
fn string<'a>(tx: &'a Transaction<'_, Heap>, key: &Key<'_>) -> Result<Option<Cow<'a, [u8]>>> {
    Ok(find(tx, key, Kind::String)?.and_then(|found| found.string_bytes()))
}

#[inline]
pub(crate) fn get(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    cx.out.value(string(cx.tx, &key)?);
    Ok(())
}

pub(crate) fn mget(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.out.array(args.len() - 1);
    for name in args.skip(1) {
        let key = cx.key(name);
        cx.out.value(cx.tx.get(&key).and_then(|found| found.string_bytes()));
    }
    Ok(())
}

pub(crate) fn strlen(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    cx.out.count(find(cx.tx, &key, Kind::String)?.map_or(0, |found| found.string_len()));
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Set,
    Getex,
}

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct Options<'a> {
    /// Writes only a missing key.
    nx: bool,
    /// Writes only an existing key.
    xx: bool,
    /// Replies with the old value.
    get: bool,
    keep_ttl: bool,
    persist: bool,
    expiry: Option<(Unit, &'a [u8])>,
}

impl<'a> Options<'a> {
    fn parse(mut words: impl Iterator<Item = &'a [u8]>, syntax: Syntax) -> Result<Self> {
        let is_set = syntax == Syntax::Set;
        let mut options = Self::default();
        while let Some(word) = words.next() {
            match Keyword::new(word).bytes() {
                b"nx" if is_set && !options.xx => options.nx = true,
                b"xx" if is_set && !options.nx => options.xx = true,
                b"get" if is_set => options.get = true,
                b"keepttl" if is_set => options.keep_ttl = true,
                b"persist" if !is_set => options.persist = true,
                other => {
                    let unit = Unit::of_option(other).ok_or(Error::SYNTAX)?;
                    let amount = words.next().ok_or(Error::SYNTAX)?;
                    // An expiry may be repeated, but only in the same unit.
                    if options.expiry.is_some_and(|(earlier, _)| earlier != unit) {
                        return Err(Error::SYNTAX);
                    }
                    options.expiry = Some((unit, amount));
                }
            }
        }

        let is_contradictory = options.expiry.is_some() && (options.keep_ttl || options.persist);
        if is_contradictory { Err(Error::SYNTAX) } else { Ok(options) }
    }

    fn deadline_ms(&self, cx: &Context<'_, '_>, args: Args<'_>) -> Result<Option<u64>> {
        self.expiry.map(|(unit, amount)| unit.deadline_ms(cx, args, amount, 1)).transpose()
    }
}

/// Writes a string if the options' conditions hold, and returns whether they did. Replies only for the option `GET`.
#[inline]
fn write(cx: &mut Context<'_, '_>, args: Args<'_>, value: &[u8], options: &Options<'_>) -> Result<bool> {
    let key = cx.key(args.get(1));
    let mut deadline_ms = options.deadline_ms(cx, args)?;

    // Limiters open a window this way. Concurrent windows are summed, so nothing depends on a single winner.
    let creates_counter = options.nx && value == b"0";
    if options.nx && !creates_counter {
        cx.allow_local_check(args.get(1))?;
    }

    if options.get {
        cx.out.value(string(cx.tx, &key)?);
    }

    if options.nx || options.xx || options.keep_ttl {
        match cx.tx.get(&key) {
            Some(_) if options.nx => return Ok(false),
            None if options.xx => return Ok(false),
            Some(found) if options.keep_ttl => deadline_ms = found.deadline_ms(),
            Some(_) | None => {}
        }
    }

    if creates_counter {
        cx.tx.create_counter(&key, 0, deadline_ms);
    } else {
        cx.tx.set(&key, value, deadline_ms);
    }
    Ok(true)
}

pub(crate) fn set(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let options = Options::parse(args.skip(3), Syntax::Set)?;
    let is_written = write(cx, args, args.get(2), &options)?;
    if options.get {
        return Ok(());
    }

    if is_written {
        cx.out.ok();
    } else {
        cx.out.null();
    }
    Ok(())
}

/// `SETEX` and `PSETEX`.
pub(crate) fn setex(cx: &mut Context<'_, '_>, args: Args<'_>, unit: Unit) -> Result {
    write(cx, args, args.get(3), &Options { expiry: Some((unit, args.get(2))), ..Options::default() })?;
    cx.out.ok();
    Ok(())
}

pub(crate) fn setnx(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let is_written = write(cx, args, args.get(2), &Options { nx: true, ..Options::default() })?;
    cx.out.count(is_written);
    Ok(())
}

pub(crate) fn getset(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    write(cx, args, args.get(2), &Options { get: true, ..Options::default() })?;
    Ok(())
}

pub(crate) fn mset(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity(args.get(0)));
    }
    for (name, value) in args.pairs(1) {
        cx.tx.set(&cx.key(name), value, None);
    }
    cx.out.ok();
    Ok(())
}

pub(crate) fn msetnx(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    if args.len().is_multiple_of(2) {
        return Err(Error::arity(args.get(0)));
    }
    args.pairs(1).try_for_each(|(name, _)| cx.allow_local_check(name))?;

    let are_missing = args.pairs(1).all(|(name, _)| cx.tx.get(&cx.key(name)).is_none());
    if are_missing {
        for (name, value) in args.pairs(1) {
            cx.tx.set(&cx.key(name), value, None);
        }
    }
    cx.out.count(are_missing);
    Ok(())
}

/// `GETRANGE` and `SUBSTR`.
pub(crate) fn getrange(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let first = integer(args.get(2))?;
    let last = integer(args.get(3))?;
    let value = string(cx.tx, &key)?.unwrap_or_default();

    // A negative offset counts from the end.
    let len = value.len() as i64;
    let absolute = |at: i64| if at < 0 { (at + len).max(0) as usize } else { at.min(len) as usize };
    let is_reversed = first < 0 && last < first;
    let range = if is_reversed { 0..0 } else { absolute(first)..value.len().min(absolute(last) + 1) };
    cx.out.bulk(value.get(range).unwrap_or_default());
    Ok(())
}

/// Writes a copy of a string with `patch` at an offset, or at its end, and replies with the new length.
fn edit(cx: &mut Context<'_, '_>, name: &[u8], offset: Option<usize>, patch: &[u8]) -> Result {
    cx.allow_local_check(name)?;
    let key = cx.key(name);
    let found = find(cx.tx, &key, Kind::String)?;
    let len = found.as_ref().map_or(0, Found::string_len);
    let deadline_ms = found.as_ref().and_then(Found::deadline_ms);

    // An empty patch changes nothing, except that `APPEND` creates a missing key.
    if patch.is_empty() && (offset.is_some() || found.is_some()) {
        cx.out.count(len);
        return Ok(());
    }

    let start = offset.unwrap_or(len);
    let Some(end) = start.checked_add(patch.len()).filter(|end| *end <= REDIS_ARGUMENT_BYTES_MAX) else {
        return Err(Error::fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    };

    let mut value = found.and_then(|found| found.string_bytes()).unwrap_or_default().into_owned();
    cx.allow_value(end)?;
    value.resize(value.len().max(end), 0);
    value[start..end].copy_from_slice(patch);
    cx.tx.set(&key, &value, deadline_ms);
    cx.out.count(value.len());
    Ok(())
}

pub(crate) fn append(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    edit(cx, args.get(1), None, args.get(2))
}

pub(crate) fn setrange(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let offset = usize::try_from(integer(args.get(2))?).map_err(|_| Error::fixed("ERR offset is out of range"))?;
    edit(cx, args.get(1), Some(offset), args.get(3))
}

pub(crate) fn getdel(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.allow_local_check(args.get(1))?;
    get(cx, args)?;
    cx.tx.delete(&cx.key(args.get(1)));
    Ok(())
}

pub(crate) fn getex(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let options = Options::parse(args.skip(2), Syntax::Getex)?;
    let Some(found) = find(cx.tx, &key, Kind::String)? else {
        cx.out.null();
        return Ok(());
    };
    cx.out.value(found.string_bytes());

    let persists = options.persist && found.deadline_ms().is_some();
    let deadline_ms = options.deadline_ms(cx, args)?;
    if deadline_ms.is_some() || persists {
        cx.tx.set_deadline(&key, deadline_ms);
    }
    Ok(())
}

/// `INCR` and `DECR`, and the second half of `INCRBY` and `DECRBY`.
pub(crate) fn add(cx: &mut Context<'_, '_>, args: Args<'_>, delta: i64) -> Result {
    let sum = cx.tx.increment(&cx.key(args.get(1)), delta)?;
    cx.out.integer(sum);
    Ok(())
}

pub(crate) fn incrby(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    add(cx, args, integer(args.get(2))?)
}

pub(crate) fn decrby(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let delta = integer(args.get(2))?.checked_neg().ok_or(Error::fixed("ERR decrement would overflow"))?;
    add(cx, args, delta)
}

/// The increment of `INCRBYFLOAT` or `HINCRBYFLOAT`. `infinite` is the command's error for an infinity.
pub(super) fn decimal(argument: &[u8], infinite: &'static str) -> Result<Decimal> {
    Decimal::parse(argument).map_err(|error| match error {
        TypeError::NotANumber if parse_score(argument).is_ok_and(f64::is_infinite) => Error::fixed(infinite),
        TypeError::NotANumber => NOT_A_FLOAT,
        other => other.into(),
    })
}

pub(crate) fn incrbyfloat(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let delta = match decimal(args.get(2), "ERR increment would produce NaN or Infinity") {
        Ok(delta) => delta,
        Err(error) => {
            // Redis reports an invalid value before an invalid increment.
            if let Some(value) = string(cx.tx, &key)? {
                parse_score(&value)?;
            }
            return Err(error);
        }
    };

    let sum = cx.tx.increment_decimal(&key, delta);
    let sum = sum.map_err(|error| if error == TypeError::NotANumber { NOT_A_FLOAT } else { error.into() })?;
    cx.out.bulk(sum.to_string().as_bytes());
    Ok(())
}
