//! Commands on hashes and sets, and those that sorted sets share with them. A set is a hash without values.

use rumormill_core::typed::{Found, Kind, TypeError};

use super::listing::{ScanOptions, Scanned, parse_cursor};
use super::scores::format_score;
use super::strings::decimal;
use crate::context::{Context, find, integer};
use crate::error::{Error, Result};
use crate::parser::Args;

fn set_fields(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result<usize> {
    if !args.len().is_multiple_of(2) {
        return Err(Error::arity(args.get(0)));
    }
    Ok(cx.tx.set_fields(&cx.key(args.get(1)), args.pairs(2))?)
}

pub(crate) fn hset(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let added = set_fields(cx, args)?;
    cx.out.count(added);
    Ok(())
}

pub(crate) fn hmset(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    set_fields(cx, args)?;
    cx.out.ok();
    Ok(())
}

pub(crate) fn hsetnx(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.allow_local_check(args.get(1))?;
    let key = cx.key(args.get(1));
    let has_field = find(cx.tx, &key, Kind::Hash)?.is_some_and(|hash| hash.contains(args.get(2)));
    if !has_field {
        return hset(cx, args);
    }
    cx.out.integer(0);
    Ok(())
}

/// Translates the error of an increment of a field.
fn field_error(error: TypeError) -> Error {
    match error {
        TypeError::NotAnInteger => Error::fixed("ERR hash value is not an integer"),
        TypeError::NotANumber => Error::fixed("ERR hash value is not a float"),
        other => other.into(),
    }
}

pub(crate) fn hincrby(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let sum = cx.tx.increment_field(&cx.key(args.get(1)), args.get(2), integer(args.get(3))?);
    cx.out.integer(sum.map_err(field_error)?);
    Ok(())
}

pub(crate) fn hincrbyfloat(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let delta = decimal(args.get(3), "ERR value is NaN or Infinity")?;
    let sum = cx.tx.increment_field_decimal(&cx.key(args.get(1)), args.get(2), delta);
    cx.out.bulk(sum.map_err(field_error)?.to_string().as_bytes());
    Ok(())
}

pub(crate) fn hstrlen(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let value = find(cx.tx, &key, Kind::Hash)?.and_then(|hash| hash.field_bytes(args.get(2)));
    cx.out.count(value.map_or(0, |value| value.len()));
    Ok(())
}

pub(crate) fn smove(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.allow_local_check(args.get(1))?;
    let from = cx.key(args.get(1));
    let to = cx.key(args.get(2));
    let member = args.get(3);

    let is_member = match find(cx.tx, &from, Kind::Set)? {
        Some(source) => {
            // The type of the destination matters only if the source exists.
            find(cx.tx, &to, Kind::Set)?;
            source.contains(member)
        }
        None => false,
    };

    if is_member && from != to {
        cx.tx.remove(&from, Kind::Set, [member])?;
        cx.tx.add_members(&to, [member])?;
    }
    cx.out.count(is_member);
    Ok(())
}

pub(crate) fn sadd(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let added = cx.tx.add_members(&cx.key(args.get(1)), args.skip(2))?;
    cx.out.count(added);
    Ok(())
}

/// `HDEL`, `SREM` and `ZREM`.
pub(crate) fn remove(cx: &mut Context<'_, '_>, args: Args<'_>, kind: Kind) -> Result {
    let removed = cx.tx.remove(&cx.key(args.get(1)), kind, args.skip(2))?;
    cx.out.count(removed);
    Ok(())
}

/// `HGET`, and the items of `HMGET`.
pub(crate) fn hget(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    let hash = find(cx.tx, &key, Kind::Hash)?;
    for name in args.skip(2) {
        cx.out.value(hash.as_ref().and_then(|hash| hash.field_bytes(name)));
    }
    Ok(())
}

pub(crate) fn hmget(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.out.array(args.len() - 2);
    hget(cx, args)
}

/// `HEXISTS` and `SISMEMBER`, and the items of `SMISMEMBER`.
pub(crate) fn contains(cx: &mut Context<'_, '_>, args: Args<'_>, kind: Kind) -> Result {
    let key = cx.key(args.get(1));
    let found = find(cx.tx, &key, kind)?;
    for name in args.skip(2) {
        cx.out.count(found.as_ref().is_some_and(|found| found.contains(name)));
    }
    Ok(())
}

pub(crate) fn smismember(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    cx.out.array(args.len() - 2);
    contains(cx, args, Kind::Set)
}

/// `HLEN`, `SCARD` and `ZCARD`.
pub(crate) fn len(cx: &mut Context<'_, '_>, args: Args<'_>, kind: Kind) -> Result {
    let key = cx.key(args.get(1));
    cx.out.count(cx.tx.count_members(&key, kind)?);
    Ok(())
}

/// What a command lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    Pairs,
    Fields,
    Values,
    Members,
}

/// `HGETALL`, `HKEYS`, `HVALS` and `SMEMBERS`.
pub(crate) fn list(cx: &mut Context<'_, '_>, args: Args<'_>, contents: Contents) -> Result {
    let key = cx.key(args.get(1));
    let kind = if contents == Contents::Members { Kind::Set } else { Kind::Hash };
    let found = find(cx.tx, &key, kind)?;

    let len = found.as_ref().map_or(0, Found::len);
    match contents {
        Contents::Pairs => cx.out.map(len),
        Contents::Fields | Contents::Values => cx.out.array(len),
        Contents::Members => cx.out.set(len),
    }

    for [name, value] in found.iter().flat_map(Found::iter_fields) {
        cx.out.check_size()?;
        if contents != Contents::Values {
            cx.out.value(Some(name));
        }
        if matches!(contents, Contents::Pairs | Contents::Values) {
            cx.out.value(Some(value));
        }
    }
    Ok(())
}

/// `HSCAN`, `SSCAN` and `ZSCAN`.
pub(crate) fn scan(cx: &mut Context<'_, '_>, args: Args<'_>, kind: Kind) -> Result {
    let key = cx.key(args.get(1));
    let cursor = parse_cursor(args.get(2))?;
    // Like Redis, this does not look at the options of a missing key.
    let Some(found) = find(cx.tx, &key, kind)? else {
        cx.out.array(2);
        cx.out.bulk(b"0");
        cx.out.array(0);
        return Ok(());
    };

    let ScanOptions { pattern, count, .. } = ScanOptions::parse(args, Scanned::Members)?;
    let (page, next) = found.scan_bytes(cursor, count);
    cx.out.array(2);
    cx.out.bulk(next.to_string().as_bytes());

    let start = cx.out.len();
    let mut items = 0;
    for [name, value] in page {
        cx.time_limit.spend(pattern.cost(&name))?;
        if !pattern.matches(&name)? {
            continue;
        }

        cx.out.bulk(&name);
        items += 1;
        if kind == Kind::Hash {
            cx.out.value(Some(value));
            items += 1;
        } else if kind == Kind::SortedSet {
            cx.out.bulk(format_score(found.score(&name).unwrap_or(0.0)).as_bytes());
            items += 1;
        }
    }
    cx.out.wrap_in_array(start, items);
    Ok(())
}
