//! The entries with which a record of purged entries describes ranges of dots: holes, from record version 3 on, and
//! large transactions.

use crate::causality::{Arg, Causality, Entry, Range, Tag};
use crate::journal::record::{Entries, NUMBER_MAX};
use crate::keyspace::map::Anchor;
use crate::replicated::{Product, Replica};
use crate::storage::Storage;

/// Precedes the `OPEN` of an evicted root or head.
const ANCHOR: Tag = Tag(b'a');
const OPEN: Tag = Tag(b'h');
const CLOSE: Tag = Tag(b'c');
const TRANSACTION: Tag = Tag(b't');

fn range_entry<S: Storage>(tag: Tag, causality: &Causality<S>, range: Range) -> Entry<'_> {
    let (node, incarnation) = causality.name(range.row);
    Entry::three(tag, [Arg::Row { node, incarnation }, Arg::unsigned(range.after), Arg::unsigned(range.last)])
}

/// The entries that open a hole.
pub(crate) fn opening<S: Storage>(
    causality: &Causality<S>,
    range: Range,
    anchor: Option<Anchor>,
) -> impl Iterator<Item = Entry<'_>> {
    let anchor = anchor.map(|anchor| Entry::two(ANCHOR, [Arg::Big(anchor.key), Arg::unsigned(anchor.stamp_us)]));
    anchor.into_iter().chain([range_entry(OPEN, causality, range)])
}

/// The entry that closes the holes in a range.
pub(crate) fn closing<S: Storage>(causality: &Causality<S>, range: Range) -> Entry<'_> {
    range_entry(CLOSE, causality, range)
}

/// The entry that states the bounds of a transaction.
pub(crate) fn transaction<S: Storage>(causality: &Causality<S>, range: Range) -> Entry<'_> {
    range_entry(TRANSACTION, causality, range)
}

/// Decodes a [`range_entry`], and adds its row if that is new.
fn read_range<S: Storage>(causality: &mut Causality<S>, entry: &Entry<'_>) -> Option<Range> {
    let [Arg::Row { node, incarnation }, after, last] = *entry.args() else { return None };
    let after = after.as_unsigned()?;
    let last = last.as_unsigned()?;
    let row = causality.rows.find_or_add(causality.members.find(node)?, incarnation, node).ok()?;
    (after < last && last <= NUMBER_MAX).then_some(Range { row, after, last })
}

/// Replays a record of purged entries in order. All holes need an inquiry afterwards. Returns the bounds of a
/// transaction, if the record states them.
pub(crate) fn replay<S: Product>(
    Replica { causality, store, .. }: &mut Replica<S>,
    entries: Entries<'_>,
) -> Option<Range> {
    let mut anchor = None;
    let mut transaction = None;
    for (_, entry) in entries {
        match (store.map.keyspace_holes_mut(), entry.tag, entry.args()) {
            (_, TRANSACTION, _) if S::ADJUSTABLE => transaction = read_range(causality, &entry),
            (Some(_), ANCHOR, [key, stamp]) => {
                anchor = key.as_unsigned().zip(stamp.as_unsigned()).map(|(key, stamp_us)| Anchor { key, stamp_us });
            }
            (Some(holes), OPEN, _) => {
                if let Some(range) = read_range(causality, &entry) {
                    holes.open(range, anchor.take());
                }
            }
            (Some(holes), CLOSE, _) => {
                if let Some(range) = read_range(causality, &entry) {
                    holes.close(range);
                }
            }
            _ => store.map.replay_purge(causality, &entry),
        }
    }
    transaction
}
