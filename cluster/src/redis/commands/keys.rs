//! Commands on keys of any type.

use crate::keyspace::type_name;
use crate::redis::context::Context;
use crate::redis::error::{Error, Result};
use crate::redis::parser::Args;

/// `RENAME` blocks the node for a few microseconds per member.
const RENAMED_MEMBERS_MAX: usize = 100_000;

/// `DEL` and `UNLINK`.
pub(in crate::redis) fn del(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let deleted = args.skip(1).filter(|name| cx.tx.delete(&cx.key(name))).count();
    cx.out.count(deleted);
    Ok(())
}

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

pub(in crate::redis) fn rename(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let (from, to) = (cx.key(args.get(1)), cx.key(args.get(2)));
    if from != to && cx.tx.get(&from).is_some_and(|found| found.len_at_most() > RENAMED_MEMBERS_MAX) {
        return Err(Error::new(format!(
            "ERR RENAME copies the key, so it takes at most {RENAMED_MEMBERS_MAX} fields or members; build the key under \
             its final name, or store its name in another key"
        ))
        .into_fatal());
    }
    if !cx.tx.rename(&from, &to) {
        return Err(Error::fixed("ERR no such key"));
    }
    cx.out.ok();
    Ok(())
}

pub(in crate::redis) fn dbsize(cx: &mut Context<'_, '_>, _: Args<'_>) -> Result {
    cx.out.count(cx.tx.view().len(cx.client.database));
    Ok(())
}
