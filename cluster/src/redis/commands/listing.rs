//! Commands that visit a whole database: `KEYS`, `SCAN`, `FLUSHDB` and `FLUSHALL`.
//!
//! These handlers do so in one step, which transactions and scripts need. Otherwise `redis/slices.rs` runs the commands.

use std::ops::Range;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, Kind, View};

use crate::http::access::Role;
use crate::keyspace::scan::position_of;
use crate::keyspace::type_name;
use crate::redis::context::{Client, Context, DATABASES, Keyword, integer};
use crate::redis::error::{Cause, Error, Result};
use crate::redis::glob::Pattern;
use crate::redis::parser::Args;

pub(in crate::redis) fn parse_cursor(argument: &[u8]) -> Result<u64> {
    let cursor = str::from_utf8(argument).ok().and_then(|digits| digits.parse().ok());
    cursor.ok_or(Error::fixed("ERR invalid cursor"))
}

/// The options of `SCAN`, `HSCAN` and `SSCAN`.
pub(in crate::redis) struct ScanOptions<'a> {
    pub(in crate::redis) pattern: Pattern<'a>,
    pub(in crate::redis) count: usize,
    kind: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    pub(in crate::redis) fn matching(pattern: Pattern<'a>) -> Self {
        Self { pattern, count: 10, kind: None }
    }

    /// The options start at the index `first`, which is 2 for `SCAN`.
    pub(in crate::redis) fn parse(args: Args<'a>, first: usize) -> Result<Self> {
        if !(args.len() - first).is_multiple_of(2) {
            return Err(Error::SYNTAX);
        }
        let mut options = Self::matching(Pattern::ALL);
        for (option, value) in args.pairs(first) {
            match Keyword::new(option).bytes() {
                b"match" => options.pattern = Pattern::new(value)?,
                b"count" if integer(value)? > 0 => options.count = integer(value)? as usize,
                b"type" if first == 2 => options.kind = Some(value),
                _ => return Err(Error::SYNTAX),
            }
        }
        Ok(options)
    }

    pub(in crate::redis) fn accepts(&self, kind: Kind) -> bool {
        self.kind.is_none_or(|wanted| wanted.eq_ignore_ascii_case(type_name(kind).as_bytes()))
    }
}

/// The databases that a `FLUSHDB` or `FLUSHALL` deletes, if the client may do so.
pub(in crate::redis) fn flushed_databases(client: &Client, args: Args<'_>) -> Result<Range<u8>> {
    let has_mode = args.len() == 2 && matches!(Keyword::new(args.get(1)).bytes(), b"async" | b"sync");
    if args.len() > 1 && !has_mode {
        return Err(Error::SYNTAX);
    }
    let is_all = args.get(0).eq_ignore_ascii_case(b"flushall");
    let databases = if is_all { 0..DATABASES } else { client.database..client.database + 1 };
    if databases.contains(&0) && client.role < Some(Role::Admin) {
        return Err(Error::fixed(
            "NOPERM database 0 also stores the keys of HTTP and library clients, so flushing it needs the role admin; \
             keep a cache in another database",
        )
        .caused_by(Cause::Denied));
    }
    Ok(databases)
}

/// Every key that may exist in a transaction, once. Yields `None` for a slot without one, so that the work is visible.
fn candidates(view: View<'_, Heap>) -> impl Iterator<Item = Option<Key<'_>>> {
    let uncommitted = view.uncommitted_keys();
    let first = uncommitted.clone().into_iter().map(Some);
    first.chain((0..view.slots()).map(move |slot| view.key_in(slot).filter(|key| !uncommitted.contains(key))))
}

/// Replies with all matching keys from a position of `SCAN` on.
fn list(cx: &mut Context<'_, '_>, options: &ScanOptions<'_>, cursor: u64) -> Result {
    let (view, start, mut count) = (cx.tx.view(), cx.out.len(), 0);
    for key in candidates(view) {
        cx.time_limit.spend(1)?;
        let Some(key) = key.filter(|key| key.database() == cx.client.database) else { continue };
        let name = key.name().to_bytes();
        cx.time_limit.spend(options.pattern.cost(&name))?;
        if options.pattern.matches(&name)
            && (cursor == 0 || u64::from(position_of(&key)) >= cursor)
            && view.get(&key).is_some_and(|found| options.accepts(found.kind()))
        {
            cx.out.bulk(&name);
            count += 1;
        }
    }
    cx.out.wrap_in_array(start, count);
    Ok(())
}

pub(in crate::redis) fn keys(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    list(cx, &ScanOptions::matching(Pattern::new(args.get(1))?), 0)
}

/// Returns the whole remainder of the scan, because the index lacks the transaction's writes.
pub(in crate::redis) fn scan(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let (cursor, options) = (parse_cursor(args.get(1))?, ScanOptions::parse(args, 2)?);
    cx.out.array(2);
    cx.out.bulk(b"0");
    list(cx, &options, cursor)
}

pub(in crate::redis) fn flush(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let databases = flushed_databases(cx.client, args)?;
    let keys = candidates(cx.tx.view()).flatten().filter(|key| databases.contains(&key.database()));
    for key in keys.map(Key::into_owned).collect::<Vec<_>>() {
        cx.time_limit.spend(1)?;
        cx.tx.discard(&key);
    }
    cx.out.ok();
    Ok(())
}
