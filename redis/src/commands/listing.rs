//! Commands that visit a whole database: `KEYS`, `SCAN`, `FLUSHDB` and `FLUSHALL`.
//!
//! These handlers do so in one step, which transactions and scripts need. Otherwise `redis/steps.rs` runs the commands.

use core::fmt::NumBuffer;
use std::ops::Range;

use rumormill_cluster::front_end::access::Role;
use rumormill_cluster::front_end::{ScanIndex, position_of, type_name};
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, Kind, View};

use super::ranges::Copied;
use crate::budget::Rerun;
use crate::context::{Client, Context, DATABASES, Keyword, UnindexedKeys, integer};
use crate::error::{Cause, Error, Result};
use crate::glob::Pattern;
use crate::parser::Args;
use crate::reply::Replies;

/// The work of one step of `KEYS` or one page of `SCAN`, in units of about one key lookup.
pub(crate) const STEP_WORK: usize = 4_096;

pub(crate) fn parse_cursor(argument: &[u8]) -> Result<u64> {
    let cursor = str::from_utf8(argument).ok().and_then(|digits| digits.parse().ok());
    cursor.ok_or(Error::fixed("ERR invalid cursor"))
}

/// What a scan lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scanned {
    /// `SCAN`.
    Keys,
    /// `HSCAN`, `SSCAN` and `ZSCAN`, which have a key before their cursor.
    Members,
}

/// The options of a scan.
pub(crate) struct ScanOptions<'a> {
    pub(crate) pattern: Pattern<'a>,
    pub(crate) count: usize,
    kind: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    pub(crate) fn matching(pattern: Pattern<'a>) -> Self {
        Self { pattern, count: 10, kind: None }
    }

    pub(crate) fn parse(args: Args<'a>, scanned: Scanned) -> Result<Self> {
        // The options follow the cursor.
        let first = match scanned {
            Scanned::Keys => 2,
            Scanned::Members => 3,
        };
        if !(args.len() - first).is_multiple_of(2) {
            return Err(Error::SYNTAX);
        }

        let mut options = Self::matching(Pattern::ALL);
        for (option, value) in args.pairs(first) {
            match Keyword::new(option).bytes() {
                b"match" => options.pattern = Pattern(value),
                b"count" => match integer(value)? {
                    count @ 1.. => options.count = count as usize,
                    _ => return Err(Error::SYNTAX),
                },
                b"type" if scanned == Scanned::Keys => options.kind = Some(value),
                _ => return Err(Error::SYNTAX),
            }
        }
        Ok(options)
    }

    pub(crate) fn accepts(&self, kind: Kind) -> bool {
        self.kind.is_none_or(|wanted| wanted.eq_ignore_ascii_case(type_name(kind).as_bytes()))
    }
}

/// The databases that a `FLUSHDB` or `FLUSHALL` deletes, if the client may do so.
pub(crate) fn flushed_databases(client: &Client, args: Args<'_>) -> Result<Range<u8>> {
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

/// Appends the name of a key that passes the options, and counts it. Returns the work.
pub(crate) fn append_if_matching(
    view: View<'_, Heap>,
    key: &Key<'_>,
    options: &ScanOptions<'_>,
    names: &mut Replies,
    count: &mut usize,
) -> Result<usize> {
    let name = key.name().to_bytes();
    // The timer that hides an expired key may not have fired yet.
    let is_listed =
        || view.get(key).is_some_and(|found| options.accepts(found.kind()) && found.remaining_ms() != Some(0));
    if options.pattern.matches(&name)? && is_listed() {
        names.bulk(&name);
        *count += 1;
    }
    Ok(options.pattern.cost(&name))
}

pub(crate) fn keys(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let options = ScanOptions::matching(Pattern(args.get(1)));
    let view = cx.tx.view();
    let start = cx.out.len();
    let mut count = 0;
    for key in candidates(view) {
        let key = key.filter(|key| key.database() == cx.client.database);
        let cost = match key {
            Some(key) => append_if_matching(view, &key, &options, cx.out, &mut count)?,
            None => 1,
        };
        cx.time_limit.spend(cost)?;
    }
    cx.out.wrap_in_array(start, count);
    Ok(())
}

/// Replies to a `SCAN` from the keys of a complete index, and from `unindexed` keys, which are ordered by position.
pub(crate) fn scan_page(
    view: View<'_, Heap>,
    index: &ScanIndex,
    unindexed: &[(u64, Key<'_>)],
    database: u8,
    args: Args<'_>,
    out: &mut Replies,
) -> Result {
    let cursor = parse_cursor(args.get(1))?;
    let options = ScanOptions::parse(args, Scanned::Keys)?;

    // A page is a range of positions. It ends where either the unindexed or the indexed keys alone would fill it.
    let unindexed = &unindexed[unindexed.partition_point(|(position, _)| *position < cursor)..];
    let unindexed_end = unindexed.get(options.count.min(STEP_WORK) - 1).map(|(position, _)| position + 1);

    let mut names = Replies::new(out.limit / 2);
    let mut count = 0;
    let mut visited = 0;
    let mut work = 0;
    let mut failure = None;
    let index_cursor = index.page(view, database, cursor, |key| {
        if unindexed_end.is_some_and(|end| u64::from(position_of(key)) >= end) {
            return false;
        }
        match append_if_matching(view, key, &options, &mut names, &mut count) {
            Ok(cost) => {
                visited += 1;
                work += cost;
            }
            Err(error) => failure = Some(error),
        }
        visited < options.count && work < STEP_WORK && failure.is_none()
    });
    if let Some(error) = failure {
        return Err(error);
    }

    // The index returns the cursor 0 after its last key.
    let indexed_end = (index_cursor > 0).then_some(index_cursor);
    let next = [unindexed_end, indexed_end].into_iter().flatten().min();
    for (_, key) in unindexed.iter().take_while(|(position, _)| next.is_none_or(|next| *position < next)) {
        append_if_matching(view, key, &options, &mut names, &mut count)?;
    }
    names.check_size()?;

    out.array(2);
    out.bulk(next.unwrap_or(0).format_into(&mut NumBuffer::new()).as_bytes());
    out.array(count);
    out.bytes.append(&mut names.bytes);
    Ok(())
}

fn find_unindexed_keys(view: View<'_, Heap>, database: u8) -> UnindexedKeys {
    let mut keys: Vec<_> = view
        .uncommitted_keys()
        .into_iter()
        .filter(|key| key.database() == database && view.slot_of(key).is_none())
        .map(|key| (position_of(&key).into(), key.into_owned()))
        .collect();
    keys.sort_unstable();
    UnindexedKeys { database, keys }
}

pub(crate) fn scan(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let view = cx.tx.view();
    let database = cx.client.database;
    let cursor = parse_cursor(args.get(1))?;

    let Some(index) = cx.scan_index.as_deref_mut() else { return cx.run_again(Rerun::WithScanIndex) };
    let is_complete = index.build(view);
    if !is_complete {
        return cx.run_again(Rerun::WithScanIndex);
    }

    // A scan need not return keys that are created after its start.
    let is_new_scan = cursor == 0 || cx.unindexed_keys.as_ref().is_some_and(|keys| keys.database != database);
    if is_new_scan {
        cx.unindexed_keys = None;
    }
    let unindexed = cx.unindexed_keys.get_or_insert_with(|| find_unindexed_keys(view, database));
    scan_page(view, index, &unindexed.keys, database, args, cx.out)
}

pub(crate) fn flush(cx: &mut Context<'_, '_>, args: Args<'_>) -> Result {
    let databases = flushed_databases(cx.client, args)?;

    let mut keys = Vec::new();
    let mut copied = Copied::new(cx.scratch_bytes);
    for key in candidates(cx.tx.view()).flatten().filter(|key| databases.contains(&key.database())) {
        copied.add(key.as_str().as_bytes())?;
        keys.push(key.into_owned());
    }

    for key in keys {
        cx.time_limit.spend(1)?;
        cx.tx.discard(&key);
    }
    cx.out.ok();
    Ok(())
}
