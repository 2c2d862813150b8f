//! Commands on keys of any type.

use rumormill_cluster::front_end::type_name;
use rumormill_core::typed::Key;

use crate::context::{Context, DATABASES, Keyword, integer};
use crate::error::{Error, Result};
use crate::parser::Args;

const NO_SUCH_KEY: Error = Error::fixed("ERR no such key");
const SAME_KEY: Error = Error::fixed("ERR source and destination objects are the same");

/// `DEL` and `UNLINK`.
pub(crate) fn del(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let mut deleted = 0_usize;
    for name in args.skip(1) {
        let existed = cx.tx.delete(&cx.key(name));
        deleted += usize::from(existed);
    }
    cx.out.count(deleted);
    Ok(())
}

/// `EXISTS` and `TOUCH`.
pub(crate) fn exists(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let existing = args.skip(1).filter(|name| cx.tx.get(&cx.key(name)).is_some()).count();
    cx.out.count(existing);
    Ok(())
}

pub(crate) fn kind(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let key = cx.key(args.get(1));
    cx.out.status(cx.tx.get(&key).map_or("none", |found| type_name(found.kind())).as_bytes());
    Ok(())
}

pub(crate) fn rename(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let from = cx.key(args.get(1));
    let to = cx.key(args.get(2));
    if cx.tx.get(&from).is_none() {
        return Err(NO_SUCH_KEY);
    }

    cx.tx.rename(&from, &to);
    cx.out.ok();
    Ok(())
}

pub(crate) fn renamenx(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let from = cx.key(args.get(1));
    let to = cx.key(args.get(2));
    cx.allow_local_check(args.get(2))?;
    if cx.tx.get(&from).is_none() {
        return Err(NO_SUCH_KEY);
    }

    let is_renamed = if cx.tx.get(&to).is_none() { cx.tx.rename(&from, &to) } else { false };
    cx.out.count(is_renamed);
    Ok(())
}

fn parse_database(argument: &[u8]) -> Result<u8> {
    let Ok(index) = i32::try_from(integer(argument)?) else {
        return Err(Error::new(format!("ERR value is out of range, value must between {} and {}", i32::MIN, i32::MAX)));
    };
    u8::try_from(index).ok().filter(|index| *index < DATABASES).ok_or(Error::fixed("ERR DB index is out of range"))
}

/// Whether the destination of a `COPY` or `MOVE` is missing. Like `NX`, this checks only this node.
fn is_vacant(cx: &Context<'_, '_>, key: &Key<'_>) -> Result<bool> {
    cx.allow_local_check(&key.name().to_bytes())?;
    Ok(cx.tx.get(key).is_none())
}

pub(crate) fn copy(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let mut words = args.skip(3);
    let mut database = cx.client.database;
    let mut replaces = false;
    while let Some(word) = words.next() {
        match Keyword::new(word).bytes() {
            b"replace" => replaces = true,
            b"db" => database = parse_database(words.next().ok_or(Error::SYNTAX)?)?,
            _ => return Err(Error::SYNTAX),
        }
    }

    let from = cx.key(args.get(1));
    let to = Key::new(database, args.get(2));
    if from == to {
        return Err(SAME_KEY);
    }

    let is_copied = if replaces || is_vacant(cx, &to)? { cx.tx.copy(&from, &to) } else { false };
    cx.out.count(is_copied);
    Ok(())
}

/// `MOVE`.
pub(crate) fn move_key(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let from = cx.key(args.get(1));
    let to = Key::new(parse_database(args.get(2))?, args.get(1));
    if from == to {
        return Err(SAME_KEY);
    }

    let is_moved = if is_vacant(cx, &to)? { cx.tx.rename(&from, &to) } else { false };
    cx.out.count(is_moved);
    Ok(())
}

pub(crate) fn dbsize(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    cx.out.count(cx.tx.view().len(cx.client.database));
    Ok(())
}
