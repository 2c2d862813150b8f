//! Holes: dots that this node has seen and does not store, although it does not know that they are dead.
//!
//! This is the state that the map needs at feature level 2. The engine decides when a hole opens and closes.

use super::LwwMap;
use crate::causality::{Dot, Range, RowId};
use crate::id::{Value, mix2};
use crate::replicated::chain::{Ends, Link, Linked};
use crate::replicated::typed_entry::{Class, TypedEntry};
use crate::storage::{Buf, Index, Limits, Part as _, Storage};

/// The queue in which a hole waits. Each queue is ordered by arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Queue {
    /// Skipped by a peer that has more to send. It closes when this node has caught up with that peer.
    Skipped,
    /// Waits for the next inquiry.
    Open,
    /// Part of the current inquiry.
    Listed,
    /// In the current page of the inquiry.
    Page,
    /// No reachable member has its entry, but an unreachable one may.
    Parked,
    /// Known to be dead. It closes in one of the next steps.
    Closing,
    /// Unused slots.
    Free,
}

/// The first slots of the table are the sentinels of the queues.
const QUEUES: u32 = Queue::Free as u32 + 1;

/// Identifies the generation whose root or head was evicted, so that a later write of its key closes the hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Anchor {
    /// The hash of the key with bit 1 set. Bit 0 is set for a head.
    pub(crate) key: u64,
    pub(crate) stamp_us: u64,
}

impl Anchor {
    const NONE: Self = Self { key: 0, stamp_us: 0 };

    /// The anchor of the entry under a key of the store; `None` for a part.
    pub(crate) fn of(key: Value<'_>, stamp_us: u64) -> Option<Self> {
        let typed = if let Value::Text(text) = key { TypedEntry::of(text) } else { None };
        match typed {
            None => Some(Self { key: key.hash() & !1 | 2, stamp_us }),
            Some(TypedEntry { class: Class::Head, key, id, .. }) => {
                Some(Self { key: Value::Text(key).hash() | 3, stamp_us: id.stamp_us })
            }
            Some(_) => None,
        }
    }

    const fn is_head(self) -> bool {
        self.key & 1 == 1
    }

    /// Whether this entry ends the generation of `other`, or is its anchor.
    const fn replaces(self, other: Self) -> bool {
        if self.is_head() {
            other.key == self.key && other.stamp_us == self.stamp_us
        } else {
            other.key & !1 == self.key && other.stamp_us <= self.stamp_us
        }
    }

    const fn index_hash(self, secret: u64) -> u64 {
        mix2(secret, self.key >> 1)
    }
}

#[derive(Clone, Copy)]
struct Hole {
    /// `seq` is the last dot and `note` the row.
    link: Link,
    after: u64,
    anchor: Anchor,
    /// The neighbours in its queue, which is circular.
    previous: u32,
    next: u32,
}

impl Linked for Hole {
    fn link(&self) -> &Link {
        &self.link
    }

    fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }
}

impl Hole {
    const fn unused(at: u32) -> Self {
        Self { link: Link::new(0, 0), after: 0, anchor: Anchor::NONE, previous: at, next: at }
    }

    const fn range(&self) -> Range {
        Range { row: RowId(self.link.note), after: self.after, last: self.link.seq }
    }
}

/// Disjoint ranges of dots, ordered within each row and indexed by key. There are at most as many as the map has slots.
#[derive(Clone)]
pub(crate) struct Holes<S: Storage> {
    slots: S::PerKey<Hole>,
    rows: S::PerRow<Ends>,
    by_key: S::KeyIndex,
    secret: u64,
    len: usize,
    /// How many holes that an inquiry had to settle were closed for lack of space.
    overflows: u64,
}

impl<S: Storage> Holes<S> {
    fn new(limits: &Limits, secret: u64) -> Self {
        let limit = limits.keys + QUEUES as usize;
        let mut slots = S::PerKey::with_limit(limit);
        (0..QUEUES).for_each(|at| _ = slots.push(Hole::unused(at)));
        Self {
            slots,
            rows: S::PerRow::with_limit(limits.rows),
            by_key: S::KeyIndex::with_limit(limit),
            secret,
            len: 0,
            overflows: 0,
        }
    }

    fn slot(&self, at: u32) -> &Hole {
        &self.slots[at as usize]
    }

    fn first_slot(&self, queue: Queue) -> Option<u32> {
        Some(self.slot(queue as u32).next).filter(|at| *at >= QUEUES)
    }

    /// The oldest hole of a queue.
    pub(crate) fn first(&self, queue: Queue) -> Option<Range> {
        self.first_slot(queue).map(|at| self.slot(at).range())
    }

    pub(crate) fn has_any(&self, queues: &[Queue]) -> bool {
        queues.iter().any(|queue| self.first_slot(*queue).is_some())
    }

    /// Moves the consecutive slots from `first` to `last` in front of `next`.
    fn splice(&mut self, first: u32, last: u32, next: u32) {
        let join = |slots: &mut [Hole], one: u32, other: u32| {
            slots[one as usize].next = other;
            slots[other as usize].previous = one;
        };
        let (before, after) = (self.slot(first).previous, self.slot(last).next);
        join(&mut self.slots, before, after);
        let previous = self.slot(next).previous;
        join(&mut self.slots, previous, first);
        join(&mut self.slots, last, next);
    }

    /// Moves the oldest hole of a queue to the end of another one.
    pub(crate) fn move_first(&mut self, from: Queue, to: Queue) {
        if let Some(at) = self.first_slot(from) {
            self.splice(at, at, to as u32);
        }
    }

    /// Moves all holes of a queue to the end of another one. O(1).
    pub(crate) fn move_all(&mut self, from: Queue, to: Queue) {
        if let Some(first) = self.first_slot(from) {
            self.splice(first, self.slot(from as u32).previous, to as u32);
        }
    }

    fn seek(&self, row: RowId, after: u64) -> Option<u32> {
        self.rows.get(row.at())?.seek(&self.slots, after)
    }

    /// The holes that overlap `range`, clipped to it and in order.
    pub(crate) fn within(&self, range: Range) -> impl Iterator<Item = (Range, Option<Anchor>)> {
        let first = self.seek(range.row, range.after).filter(|_| range.after < range.last);
        let holes = core::iter::successors(first, |at| Ends::next(&self.slots, *at)).map(|at| self.slot(at));
        holes.take_while(move |hole| hole.after < range.last).map(move |hole| {
            let clipped = Range { after: hole.after.max(range.after), last: hole.link.seq.min(range.last), ..range };
            (clipped, Some(hole.anchor).filter(|anchor| *anchor != Anchor::NONE))
        })
    }

    /// Stores a hole in front of `next`, unless the table is full.
    fn insert(&mut self, range: Range, anchor: Anchor, next: u32) {
        let unused = self.slots.len() as u32;
        let Some(tree) = self.rows.grown_to(range.row.at(), Ends::empty()) else { return };
        let free = Some(self.slots[Queue::Free as usize].next).filter(|at| *at >= QUEUES);
        let Some(at) = free.or_else(|| self.slots.push(Hole::unused(unused)).ok().map(|()| unused)) else { return };
        let hole = &mut self.slots[at as usize];
        (hole.link, hole.after, hole.anchor) = (Link::new(range.last, range.row.0), range.after, anchor);
        tree.insert(&mut self.slots, at);
        if anchor != Anchor::NONE {
            let Self { slots, by_key, secret, .. } = self;
            by_key.insert(anchor.index_hash(*secret), at, |at| slots[at as usize].anchor.index_hash(*secret));
        }
        self.splice(at, at, next);
        self.len += 1;
    }

    fn remove(&mut self, at: u32) {
        let Hole { link, anchor, .. } = *self.slot(at);
        if let Some(tree) = self.rows.get_mut(link.note as usize) {
            tree.remove(&mut self.slots, at);
        }
        if anchor != Anchor::NONE {
            let Self { slots, by_key, secret, .. } = self;
            by_key.remove(anchor.index_hash(*secret), at, |at| slots[at as usize].anchor.index_hash(*secret));
        }
        self.splice(at, at, Queue::Free as u32);
        self.len -= 1;
    }

    /// Opens a hole, in place of any that it overlaps, or extends the queue's newest hole. In a full table the oldest
    /// hole of the least important queue closes. A skipped hole displaces no hole of another kind.
    pub(crate) fn open(&mut self, range: Range, anchor: Option<Anchor>, queue: Queue) {
        const BY_IMPORTANCE: [Queue; 5] = [Queue::Closing, Queue::Skipped, Queue::Parked, Queue::Listed, Queue::Open];
        if range.after >= range.last {
            return;
        }
        self.close(range);
        let newest = self.slot(queue as u32).previous;
        let Hole { link, anchor: newest_anchor, .. } = &mut self.slots[newest as usize];
        let follows = newest >= QUEUES && (link.note, link.seq) == (range.row.0, range.after);
        if follows && anchor.is_none() && *newest_anchor == Anchor::NONE {
            link.seq = range.last;
            return;
        }
        if self.slots.room() == 0 && self.first_slot(Queue::Free).is_none() {
            let mut lesser = BY_IMPORTANCE.iter().take(if queue == Queue::Skipped { 2 } else { usize::MAX });
            let oldest = lesser.find_map(|queue| self.first_slot(*queue));
            self.overflows += u64::from(queue != Queue::Skipped && !self.has_any(&[Queue::Closing, Queue::Skipped]));
            oldest.into_iter().for_each(|at| self.remove(at));
        }
        self.insert(range, anchor.unwrap_or(Anchor::NONE), queue as u32);
    }

    /// Removes the dots of `range` from all holes. O(log holes) for each hole that overlaps it.
    pub(crate) fn close(&mut self, range: Range) {
        // Each iteration removes a hole, or moves its start beyond the range.
        while let Some(at) = self.seek(range.row, range.after).filter(|at| self.slot(*at).after < range.last) {
            let hole = *self.slot(at);
            let next = if hole.link.seq > range.last {
                self.slots[at as usize].after = range.last;
                at
            } else {
                self.remove(at);
                hole.next
            };
            if hole.after < range.after {
                self.insert(Range { last: range.after, ..hole.range() }, Anchor::NONE, next);
            }
        }
    }

    fn find(&self, anchor: Anchor, mut is_it: impl FnMut(&Hole) -> bool) -> Option<u32> {
        self.by_key.find(anchor.index_hash(self.secret), |at| is_it(self.slot(at)))
    }

    /// Closes the holes of the generations that a write or deletion ends.
    pub(crate) fn close_replaced(&mut self, key: Value<'_>, stamp_us: u64) {
        let Some(new) = (self.len > 0).then(|| Anchor::of(key, stamp_us)).flatten() else { return };
        while let Some(at) = self.find(new, |hole| new.replaces(hole.anchor)) {
            self.remove(at);
        }
    }

    /// Visits the row and the timestamp of each evicted head of a typed key.
    #[cfg(feature = "alloc")]
    pub(crate) fn for_each_head(&self, key: &str, mut visit: impl FnMut(RowId, u64)) {
        let Some(root) = (self.len > 0).then(|| Anchor::of(Value::Text(key), 0)).flatten() else { return };
        self.find(root, |hole| {
            if hole.anchor.key == root.key | 1 {
                visit(hole.range().row, hole.anchor.stamp_us);
            }
            false
        });
    }
}

impl<S: Storage> LwwMap<S> {
    /// Switches from feature level 1 to 2.
    pub(crate) fn enable_level_2(&mut self, limits: &Limits) {
        self.text_bytes = limits.text_bytes;
        self.holes = S::Chosen::new(Holes::new(limits, self.key));
    }

    #[inline(always)]
    pub(crate) fn is_level_2(&self) -> bool {
        self.holes.is_some()
    }

    /// The feature level in force.
    #[inline(always)]
    pub(crate) fn feature_level(&self) -> u8 {
        u8::from(self.is_level_1()) + u8::from(self.is_level_2())
    }

    /// The number of holes, and of those that were closed for lack of space.
    pub(crate) fn hole_counts(&self) -> (u64, u64) {
        self.holes.as_deref().map_or((0, 0), |holes| (holes.len as u64, holes.overflows))
    }

    /// `None` if there is no hole.
    #[inline(always)]
    pub(crate) fn holes(&self) -> Option<&Holes<S>> {
        self.holes.as_deref().filter(|holes| holes.len > 0)
    }

    /// `None` below feature level 2.
    #[inline(always)]
    pub(crate) fn holes_mut(&mut self) -> Option<&mut Holes<S>> {
        self.holes.as_deref_mut()
    }

    /// The first hole in `range`, clipped to it.
    #[inline(always)]
    pub(crate) fn first_hole(&self, range: Range) -> Option<Range> {
        self.holes()?.within(range).next().map(|(hole, _)| hole)
    }

    /// Closes the hole of an entry that was merged, and those of the generations that it ends.
    #[inline(always)]
    pub(super) fn close_holes(&mut self, dot: Dot, key: Value<'_>, stamp_us: u64) {
        if let Some(holes) = self.holes.as_deref_mut().filter(|holes| holes.len > 0) {
            holes.close(Range::of(dot));
            holes.close_replaced(key, stamp_us);
        }
    }
}

#[cfg(all(test, feature = "alloc"))]
mod tests {
    use std::collections::BTreeSet;
    use std::vec::Vec;

    use proptest::prelude::*;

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
        holes.within(ALL).flat_map(|(hole, _)| hole.after + 1..=hole.last).collect()
    }

    proptest! {
        #[test]
        fn the_table_is_a_set_of_dots_and_each_hole_is_in_one_queue(
            steps in prop::collection::vec((0..4_u8, 0..40_u64, 1..8_u64), 0..80),
        ) {
            let (mut holes, mut model) = (table(64), BTreeSet::new());
            for (kind, after, len) in steps {
                let range = Range { after, last: after + len, ..ALL };
                match kind {
                    0 => holes.open(range, None, Queue::Open),
                    1 => holes.open(range, None, Queue::Skipped),
                    _ => holes.close(range),
                }
                (after + 1..=after + len).for_each(|seq| _ = if kind < 2 { model.insert(seq) } else { model.remove(&seq) });
                prop_assert!(dots(&holes).iter().eq(&model));
            }
            holes.move_all(Queue::Skipped, Queue::Open);
            while let Some(first) = holes.first(Queue::Open) {
                holes.close(first);
            }
            prop_assert_eq!((holes.len, dots(&holes)), (0, Vec::new()));
        }
    }

    #[test]
    fn a_full_table_drops_skipped_holes_before_parked_ones() {
        let mut holes = table(3);
        for (seq, queue) in [(1, Queue::Open), (2, Queue::Parked), (3, Queue::Skipped), (4, Queue::Open)] {
            holes.open(dot(seq), None, queue);
        }
        assert_eq!(dots(&holes), [1, 2, 4]);
        holes.open(dot(5), None, Queue::Skipped);
        assert_eq!(dots(&holes), [1, 2, 4]);
        holes.open(dot(6), None, Queue::Open);
        assert_eq!((dots(&holes), holes.overflows), ([1, 4, 6].into(), 1));
    }

    #[test]
    fn consecutive_dots_share_a_slot_unless_one_is_a_root() {
        let mut holes = table(3);
        for seq in 1..=9 {
            holes.open(dot(seq), Anchor::of(Value::Text("a"), 10).filter(|_| seq == 5), Queue::Open);
        }
        assert_eq!((dots(&holes), holes.len, holes.overflows), ((1..=9).collect(), 3, 0));
    }

    #[test]
    fn a_write_closes_only_the_older_holes_of_its_key() {
        let mut holes = table(8);
        for (seq, key, stamp_us) in [(1, "a", 10), (2, "a", 30), (3, "b", 10)] {
            holes.open(dot(seq), Anchor::of(Value::Text(key), stamp_us), Queue::Open);
        }
        holes.close_replaced(Value::Text("a"), 20);
        assert_eq!(dots(&holes), [2, 3]);
    }
}
