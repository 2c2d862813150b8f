//! Holes: dots that this node has seen and does not store, although it does not know that they are dead.
//!
//! The engine decides when a hole opens and closes. Lack of
//! space never closes one: it widens holes instead, which can then also span dead dots and stored entries.
//!
//! A *listing* hands the new holes to an *inquiry*, which asks all members about them. A hole is *unlisted* until then.

mod anchors;
#[cfg(feature = "alloc")]
mod dot_set;
#[cfg(not(feature = "alloc"))]
mod no_dot_set;

use crate::causality::{Dot, Range, RowId};
use crate::id::Value;
use crate::replicated::Replicated as _;
use crate::replicated::map::LwwMap;
use crate::storage::{Limits, Storage};
pub(crate) use anchors::Anchor;
use anchors::Anchors;
#[cfg(feature = "alloc")]
pub(crate) use dot_set::DotSet;
#[cfg(not(feature = "alloc"))]
pub(crate) use no_dot_set::DotSet;

/// The memory limit of a set of dots grants this much to each entry that the store can hold.
const BYTES_PER_DOT: usize = 6;
/// The string space that the smallest member of a collection is charged.
const MEMBER_BYTES: usize = 24;
/// See [`Holes::first_step`].
const ANCHORS_PER_STEP: usize = 8;

const FIRST: Dot = Dot { row: RowId(0), seq: 0 };

/// The parts of `range` outside `others`, which lie within it and ascend.
fn without(range: Range, others: impl Iterator<Item = Range>) -> impl Iterator<Item = Range> {
    // An empty range at the end yields the gap after the last of the others.
    let gaps = others.chain([Range { after: range.last, ..range }]).scan(range.after, |after, other| {
        Some(Range { after: core::mem::replace(after, other.last), last: other.after, ..other })
    });
    gaps.filter(|gap| gap.after < gap.last)
}

#[derive(Clone)]
pub(crate) struct Holes<S: Storage> {
    /// All holes. Only this set decides whether a dot is reported as dead.
    unknown: DotSet,
    /// At least the holes that have opened since the last listing. No member has answered for them.
    unlisted: DotSet,
    /// At most the unlisted holes that close once this node has caught up with the peers that skipped them.
    skipped: DotSet,
    /// Whether this node has caught up with those peers.
    trusts_skipped: bool,
    /// Whether any unlisted hole needs an inquiry.
    has_open: bool,
    /// Whether the next listing also has the holes that were listed before.
    relists: bool,
    anchors: Anchors<S>,
    /// How often a hole was widened, kept open, or lost its anchor for lack of space.
    overflows: u64,
}

impl<S: Storage> Holes<S> {
    pub(super) fn new(limits: &Limits, secret: u64) -> Self {
        let entries = limits.keys.max(limits.store_text_bytes / MEMBER_BYTES);
        let empty = || DotSet::new(entries.saturating_mul(BYTES_PER_DOT));
        Self {
            unknown: empty(),
            unlisted: empty(),
            skipped: empty(),
            trusts_skipped: false,
            has_open: false,
            relists: false,
            anchors: Anchors::new(limits, secret),
            overflows: 0,
        }
    }

    #[cfg(all(feature = "ablation", feature = "alloc"))]
    pub(crate) fn set_max_bytes(&mut self, max_bytes: usize) {
        for set in [&mut self.unknown, &mut self.unlisted, &mut self.skipped] {
            set.set_max_bytes(max_bytes);
        }
    }

    /// The holes that overlap `range`, clipped to it and in order. For a range with stored entries, use
    /// [`LwwMap::keyspace_holes_within`].
    pub(crate) fn within(&self, range: Range) -> impl Iterator<Item = Range> {
        self.unknown.within(range)
    }

    /// The first hole in `range` that has been open since before the last listing.
    pub(crate) fn first_listed(&self, range: Range) -> Option<Range> {
        self.within(range).find_map(|hole| without(hole, self.unlisted.within(hole)).next())
    }

    /// A hole that can close without an inquiry. On a node without peers, all can.
    pub(crate) fn first_dead(&self, is_alone: bool) -> Option<Range> {
        let dead = if is_alone { &self.unknown } else { self.trusts_skipped.then_some(&self.skipped)? };
        dead.after(FIRST).next()
    }

    /// A start of `range` with few enough anchors to be closed in one step.
    pub(crate) fn first_step(&self, range: Range) -> Range {
        let last = self.anchors.within(range).nth(ANCHORS_PER_STEP).map_or(range.last, |(seq, _)| seq);
        Range { last, ..range }
    }

    /// Splits a hole so that each anchor has its own range.
    pub(crate) fn split_at_anchors(&self, mut rest: Range) -> impl Iterator<Item = (Range, Option<Anchor>)> {
        let mut anchors = self.anchors.within(rest).peekable();
        core::iter::from_fn(move || {
            let (last, anchor) = match anchors.next_if(|(seq, _)| *seq == rest.after + 1) {
                Some((seq, anchor)) => (seq, Some(anchor)),
                None => (anchors.peek().map_or(rest.last, |(seq, _)| seq - 1), None),
            };
            let after = core::mem::replace(&mut rest.after, last);
            (after < last).then_some((Range { after, last, ..rest }, anchor))
        })
    }

    fn insert(&mut self, range: Range) {
        let is_exact = self.unknown.insert(range);
        self.overflows += u64::from(!is_exact);
        self.unlisted.insert(range);
    }

    /// Opens a hole for the next inquiry. `anchor` belongs to its last dot.
    pub(crate) fn open(&mut self, range: Range, anchor: Option<Anchor>) {
        self.insert(range);
        self.remove_skipped(range);
        self.has_open = true;

        if let Some(anchor) = anchor {
            let has_kept_all = self.anchors.insert(Dot { row: range.row, seq: range.last }, anchor);
            self.overflows += u64::from(!has_kept_all);
        }
    }

    /// Opens a hole for dots that a peer has skipped, and whose successors have not arrived yet.
    pub(crate) fn open_skipped(&mut self, range: Range) {
        self.insert(range);
        self.trusts_skipped = false;

        // Skipped holes close without an inquiry, so their set must never have additional dots.
        let is_exact = self.skipped.insert(range);
        if !is_exact {
            self.clear_skipped();
        }
    }

    fn remove_skipped(&mut self, range: Range) {
        let is_removed = self.skipped.remove(range);
        if !is_removed {
            self.clear_skipped();
        }
    }

    /// Leaves all skipped holes to an inquiry.
    fn clear_skipped(&mut self) {
        self.has_open |= !self.skipped.is_empty();
        self.skipped.clear();
    }

    /// Lets the skipped holes close.
    pub(crate) fn trust_skipped(&mut self) {
        self.trusts_skipped = true;
    }

    /// Leaves the skipped holes to an inquiry, unless they are already closing.
    pub(crate) fn distrust_skipped(&mut self) {
        if !self.trusts_skipped {
            self.clear_skipped();
        }
    }

    /// Includes all holes in the next listing.
    pub(crate) fn relist(&mut self) {
        self.relists = !self.unknown.is_empty();
    }

    /// Whether the next listing would have any holes.
    pub(crate) fn has_unlisted(&self) -> bool {
        self.relists || !self.unlisted.is_empty()
    }

    /// Like [`Holes::has_unlisted`], but ignores the skipped holes.
    pub(crate) fn needs_inquiry(&self) -> bool {
        self.relists || self.has_open
    }

    /// Fills `listed` with the holes that the members have to be asked about. O(blocks).
    pub(crate) fn list_into(&mut self, listed: &mut DotSet) {
        self.distrust_skipped();
        listed.copy_from(if self.relists { &self.unknown } else { &self.unlisted });

        self.has_open = false;
        self.relists = false;
        self.unlisted.clear();
    }

    /// Closes the holes in `range`, unless that needs space that the set does not have.
    pub(crate) fn close(&mut self, range: Range) {
        self.anchors.remove(range);
        self.remove_skipped(range);
        let is_closed = self.unknown.remove(range);
        if is_closed {
            self.unlisted.remove(range);
        } else {
            self.overflows += 1;
        }

        if self.unknown.is_empty() {
            self.unlisted.clear();
            self.relists = false;
        }
        self.has_open &= !self.unlisted.is_empty();
    }

    /// Closes the holes of the generations that a write or deletion ends.
    pub(crate) fn close_replaced(&mut self, key: Value<'_>, stamp_us: u64) {
        // Each iteration removes an anchor.
        while let Some(dot) = self.anchors.replaced_by(key, stamp_us) {
            self.close(Range::of(dot));
        }
    }

    /// Visits the row and the timestamp of each evicted head of a typed key.
    #[cfg(feature = "alloc")]
    pub(crate) fn for_each_head(&self, key: &str, visit: impl FnMut(RowId, u64)) {
        self.anchors.for_each_head(key, visit);
    }
}

impl<S: Storage> LwwMap<S> {
    /// The number of anchors and blocks that record holes, and the number of overflows.
    pub(in crate::keyspace) fn hole_counts(&self) -> (u64, u64) {
        let Some(holes) = self.holes.as_deref() else { return (0, 0) };
        ((holes.anchors.len() + holes.unknown.blocks()) as u64, holes.overflows)
    }

    /// An estimate of the memory that holes take.
    pub(crate) fn keyspace_hole_bytes(&self) -> usize {
        let Some(holes) = self.holes.as_deref() else { return 0 };
        holes.unknown.bytes() + holes.unlisted.bytes() + holes.skipped.bytes() + holes.anchors.bytes()
    }

    /// `None` if there is no hole.
    #[inline(always)]
    pub(crate) fn keyspace_holes(&self) -> Option<&Holes<S>> {
        self.holes.as_deref().filter(|holes| !holes.unknown.is_empty())
    }

    /// `None` with the plain map.
    #[inline(always)]
    pub(crate) fn keyspace_holes_mut(&mut self) -> Option<&mut Holes<S>> {
        self.holes.as_deref_mut()
    }

    /// The first hole in `range`, clipped to it.
    #[inline(always)]
    pub(in crate::keyspace) fn first_keyspace_hole(&self, range: Range) -> Option<Range> {
        self.keyspace_holes()?.within(range).next()
    }

    /// The holes in `range`, without the stored entries that they span.
    pub(crate) fn keyspace_holes_within(&self, range: Range) -> impl Iterator<Item = Range> {
        self.keyspace_holes().into_iter().flat_map(move |holes| holes.within(range)).flat_map(move |hole| {
            let stored = core::iter::successors(self.seek(hole.row, hole.after), |at| self.next(*at));
            let dots = stored.map(move |at| Range::of(Dot { row: hole.row, seq: self.seq(at) }));
            without(hole, dots.take_while(move |dot| dot.last <= hole.last))
        })
    }

    /// Closes the hole of an entry that was merged, and those of the generations that it ends.
    #[inline(always)]
    pub(crate) fn close_keyspace_holes(&mut self, dot: Dot, key: Value<'_>, stamp_us: u64) {
        if let Some(holes) = self.holes.as_deref_mut().filter(|holes| !holes.unknown.is_empty()) {
            holes.close(Range::of(dot));
            holes.close_replaced(key, stamp_us);
        }
    }
}

#[cfg(all(test, feature = "alloc"))]
mod tests {
    use std::vec::Vec;

    use super::*;
    use crate::storage::Heap;

    const ALL: Range = Range { row: RowId(0), after: 0, last: u64::MAX };

    fn table(keys: usize) -> Holes<Heap> {
        Holes::new(&Limits { keys, ..Heap::LIMITS }, 1)
    }

    fn dot(seq: u64) -> Range {
        Range::of(Dot { row: RowId(0), seq })
    }

    fn dots(holes: &Holes<Heap>) -> Vec<u64> {
        holes.within(ALL).flat_map(|hole| hole.after + 1..=hole.last).collect()
    }

    fn without_space() -> Holes<Heap> {
        Holes::new(&Limits { keys: 2, store_text_bytes: 0, ..Heap::LIMITS }, 1)
    }

    #[test]
    fn lack_of_space_closes_no_hole() {
        let mut holes = without_space();
        for (seq, key) in [(1, "a"), (3, "b"), (5, "c")] {
            holes.open(dot(seq), Anchor::of(Value::Text(key), 10));
        }
        assert_eq!((dots(&holes), holes.anchors.len(), holes.overflows), ([1, 2, 3, 4, 5].into(), 2, 3));
        holes.close(dot(3));
        assert_eq!((dots(&holes), holes.overflows), ([1, 2, 3, 4, 5].into(), 4), "a split should keep both halves");
    }

    #[test]
    fn widened_skips_do_not_close_the_hole_between_them() {
        let mut holes = without_space();
        holes.open(dot(2), None);
        [1, 3].into_iter().for_each(|seq| holes.open_skipped(dot(seq)));
        holes.trust_skipped();
        assert_eq!(holes.first_dead(false), None);
    }

    #[test]
    fn a_hole_that_reopens_during_an_inquiry_waits_for_the_next_one() {
        let mut holes = table(8);
        holes.open(Range { last: 2, ..ALL }, None);
        holes.list_into(&mut DotSet::new(0));
        holes.close(dot(1));
        holes.open(dot(1), None);
        assert_eq!((holes.first_listed(ALL), holes.needs_inquiry()), (Some(dot(2)), true));
    }

    #[test]
    fn a_write_closes_only_the_older_holes_of_its_key() {
        let mut holes = table(8);
        for (seq, key, stamp_us) in [(1, "a", 10), (2, "a", 30), (3, "b", 10)] {
            holes.open(dot(seq), Anchor::of(Value::Text(key), stamp_us));
        }
        holes.close_replaced(Value::Text("a"), 20);
        assert_eq!(dots(&holes), [2, 3]);
    }
}
