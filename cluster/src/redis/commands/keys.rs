//! Commands on keys of any type.

use rumormill_core::typed::Key;

use crate::keyspace::type_name;
use crate::redis::context::{Context, DATABASES, Keyword, integer};
use crate::redis::error::{Error, Result};
use crate::redis::parser::Args;

/// `DEL` and `UNLINK`.
pub(in crate::redis) fn del(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let deleted = args.skip(1).filter(|name| cx.tx.delete(&cx.key(name))).count();
    cx.out.count(deleted);
    Ok(())
}

/// `EXISTS` and `TOUCH`.
pub(in crate::redis) fn exists(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let existing = args.skip(1).filter(|name| cx.tx.get(&cx.key(name)).is_some()).count();
    cx.out.count(existing);
    Ok(())
}

pub(in crate::redis) fn kind(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    cx.out.status(cx.tx.get(&key).map_or("none", |found| type_name(found.kind())).as_bytes());
    Ok(())
}

/// `RENAME`, and with `is_nx` `RENAMENX`.
pub(in crate::redis) fn rename(cx: &mut Context<'_, '_>, args: Args<'_>, is_nx: bool) -> Result {
    let (from, to) = (cx.key(args.get(1)), cx.key(args.get(2)));
    if is_nx {
        cx.allow_local_check(args.get(2))?;
    }
    if cx.tx.get(&from).is_none() {
        return Err(Error::fixed("ERR no such key"));
    }
    let is_renamed = !(is_nx && cx.tx.get(&to).is_some()) && cx.tx.rename(&from, &to);
    if is_nx {
        cx.out.count(is_renamed);
    } else {
        cx.out.ok();
    }
    Ok(())
}

fn database(argument: &[u8]) -> Result<u8> {
    let Ok(index) = i32::try_from(integer(argument)?) else {
        return Err(Error::new(format!("ERR value is out of range, value must between {} and {}", i32::MIN, i32::MAX)));
    };
    u8::try_from(index).ok().filter(|index| *index < DATABASES).ok_or(Error::fixed("ERR DB index is out of range"))
}

/// Whether `COPY` or `MOVE` takes effect.
fn may_copy(cx: &Context<'_, '_>, from: &Key<'_>, to: &Key<'_>, replaces: bool) -> Result<bool> {
    if from == to {
        return Err(Error::fixed("ERR source and destination objects are the same"));
    } else if !replaces {
        cx.allow_local_check(&to.name().to_bytes())?;
    }
    Ok(replaces || cx.tx.get(to).is_none())
}

pub(in crate::redis) fn copy(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let (mut words, mut target, mut replaces) = (args.skip(3), cx.client.database, false);
    while let Some(word) = words.next() {
        match Keyword::new(word).bytes() {
            b"replace" => replaces = true,
            b"db" => target = database(words.next().ok_or(Error::SYNTAX)?)?,
            _ => return Err(Error::SYNTAX),
        }
    }
    let (from, to) = (cx.key(args.get(1)), Key::new(target, args.get(2)));
    let is_copied = may_copy(cx, &from, &to, replaces)? && cx.tx.copy(&from, &to);
    cx.out.count(is_copied);
    Ok(())
}

/// `MOVE`.
pub(in crate::redis) fn move_key(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let (from, to) = (cx.key(args.get(1)), Key::new(database(args.get(2))?, args.get(1)));
    let is_moved = may_copy(cx, &from, &to, false)? && cx.tx.rename(&from, &to);
    cx.out.count(is_moved);
    Ok(())
}

pub(in crate::redis) fn dbsize(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    cx.out.count(cx.tx.view().len(cx.client.database));
    Ok(())
}
