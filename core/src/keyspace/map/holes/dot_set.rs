//! A compressed set of dots with a memory limit. At that limit it gains dots that were not inserted, but never loses
//! one.
//!
//! A running node opens and closes a few holes all the time, and must not allocate for that. The set therefore starts
//! as a list in reserved memory, and moves to compressed blocks only when that is full.

extern crate alloc;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

use crate::causality::packed::{Unpacker, varint};
use crate::causality::{Dot, Range, RowId};

/// Maximum number of ranges in the list.
const LIST_RANGES: usize = 1_024;
/// Maximum number of ranges in a block. An edit rewrites one block.
const BLOCK_RANGES: usize = 64;
/// The memory of a block without its ranges: its share of the tree, and its allocation.
const BLOCK_OVERHEAD_BYTES: usize = 72;

/// The row and the last dot of a block.
type BlockKey = (u32, u64);

/// Disjoint ranges in blocks. A range is a varint with twice its distance from the previous one. If that is odd, its
/// length follows; otherwise it has one dot. Sequence numbers are below 2⁶³.
#[derive(Clone)]
pub(crate) struct DotSet {
    /// All ranges in order, while there is no block. Otherwise empty.
    list: Vec<Range>,
    blocks: BTreeMap<BlockKey, Box<[u8]>>,
    /// The number of ranges in the blocks, and their memory.
    ranges: usize,
    bytes: usize,
    /// From this size on the number of ranges stops growing, except for the first one of each row.
    max_bytes: usize,
}

fn decode(row: u32, block: &[u8]) -> impl Iterator<Item = Range> {
    let mut reader = Unpacker::new(block);
    let mut last = 0;
    core::iter::from_fn(move || {
        let distance = reader.varint()?;
        let after = last + distance / 2;
        let len = if distance % 2 == 1 { reader.varint()? } else { 1 };
        last = after + len;
        Some(Range { row: RowId(row), after, last })
    })
}

fn encode(ranges: &[Range]) -> Box<[u8]> {
    let mut block = Vec::with_capacity(4 * BLOCK_RANGES);
    let mut put = |number| {
        let (bytes, len) = varint(number);
        block.extend_from_slice(&bytes[..len]);
    };

    let mut previous = 0;
    for Range { after, last, .. } in ranges {
        let len = last - after;
        put((after - previous) << 1 | u64::from(len > 1));
        if len > 1 {
            put(len);
        }
        previous = *last;
    }
    block.as_slice().into()
}

/// Removes the ranges of `sorted` that touch `new` from index `start` on, and widens `new` to include them.
fn absorb(sorted: &mut Vec<Range>, start: usize, new: &mut Range) {
    let end = sorted.partition_point(|old| (old.row.0, old.after) <= (new.row.0, new.last));
    for old in sorted.drain(start..end) {
        new.after = new.after.min(old.after);
        new.last = new.last.max(old.last);
    }
}

/// The index of the first range of `sorted` that is not entirely before `new`, or adjacent to it.
fn first_touching(sorted: &[Range], new: Range) -> usize {
    sorted.partition_point(|old| (old.row.0, old.last) < (new.row.0, new.after))
}

/// Removes the dots of `range` from `sorted`, which grows by at most one range.
fn subtract(sorted: &mut Vec<Range>, range: Range) {
    let start = sorted.partition_point(|old| (old.row.0, old.last) <= (range.row.0, range.after));
    let end = sorted.partition_point(|old| (old.row.0, old.after) < (range.row.0, range.last));
    if start >= end {
        return;
    }

    let rest = [Range { last: range.after, ..sorted[start] }, Range { after: range.last, ..sorted[end - 1] }];
    sorted.drain(start..end);
    for kept in rest.into_iter().rev().filter(|kept| kept.after < kept.last) {
        sorted.insert(start, kept);
    }
}

impl DotSet {
    pub(crate) fn new(max_bytes: usize) -> Self {
        let list = Vec::with_capacity(Self::list_limit(max_bytes));
        Self { list, blocks: BTreeMap::new(), ranges: 0, bytes: 0, max_bytes }
    }

    fn list_limit(max_bytes: usize) -> usize {
        LIST_RANGES.min(max_bytes / size_of::<Range>())
    }

    #[cfg(feature = "ablation")]
    pub(super) fn set_max_bytes(&mut self, max_bytes: usize) {
        self.max_bytes = max_bytes;
    }

    pub(crate) fn clear(&mut self) {
        self.list.clear();
        self.blocks.clear();
        self.ranges = 0;
        self.bytes = 0;
    }

    /// Replaces the dots by those of `other`. O(blocks).
    pub(super) fn copy_from(&mut self, other: &Self) {
        self.list.clone_from(&other.list);
        self.blocks.clone_from(&other.blocks);
        self.ranges = other.ranges;
        self.bytes = other.bytes;
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges() == 0
    }

    #[inline]
    pub(crate) fn ranges(&self) -> usize {
        self.list.len() + self.ranges
    }

    /// The memory beyond what is reserved.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The list counts as the blocks that its ranges would fill.
    pub(super) fn blocks(&self) -> usize {
        let rows = self.list.chunk_by(|one, next| one.row == next.row);
        self.blocks.len() + rows.map(|of_row| of_row.len().div_ceil(BLOCK_RANGES)).sum::<usize>()
    }

    /// The ranges that end after `dot`, ordered by row and sequence number.
    pub(crate) fn after(&self, dot: Dot) -> impl Iterator<Item = Range> {
        let blocks = self.blocks.range((Excluded((dot.row.0, dot.seq)), Unbounded));
        let ranges = blocks.flat_map(|((row, _), block)| decode(*row, block));
        let of_blocks = ranges.skip_while(move |range| range.row == dot.row && range.last <= dot.seq);

        let start = self.list.partition_point(|range| (range.row.0, range.last) <= (dot.row.0, dot.seq));
        self.list[start..].iter().copied().chain(of_blocks)
    }

    /// The ranges that overlap `range`, clipped to it and in order.
    pub(super) fn within(&self, Range { row, after, last }: Range) -> impl Iterator<Item = Range> {
        let clip = move |range: Range| Range { after: range.after.max(after), last: range.last.min(last), ..range };
        let clipped = self.after(Dot { row, seq: after }).map(clip);
        clipped.take_while(move |range| range.row == row && range.after < range.last)
    }

    /// The first block of a row that ends at or after `seq`.
    fn block_from(&self, row: RowId, seq: u64) -> Option<BlockKey> {
        self.blocks.range((row.0, seq)..=(row.0, u64::MAX)).next().map(|(key, _)| *key)
    }

    /// Removes a block, and returns its ranges.
    fn unpack(&mut self, key: Option<BlockKey>) -> Vec<Range> {
        let mut ranges = Vec::with_capacity(BLOCK_RANGES + 1);
        let Some(key) = key else { return ranges };
        if let Some(((row, _), block)) = self.blocks.remove_entry(&key) {
            ranges.extend(decode(row, &block));
            self.ranges -= ranges.len();
            self.bytes -= block.len() + BLOCK_OVERHEAD_BYTES;
        }
        ranges
    }

    /// Stores ranges of one row as a block, or as several if they are too many.
    fn pack(&mut self, ranges: &[Range]) {
        let Some(last) = ranges.last() else { return };
        if ranges.len() > BLOCK_RANGES {
            for half in ranges.chunks(ranges.len().div_ceil(2)) {
                self.pack(half);
            }
            return;
        }

        let block = encode(ranges);
        self.ranges += ranges.len();
        self.bytes += block.len() + BLOCK_OVERHEAD_BYTES;
        self.blocks.insert((last.row.0, last.last), block);
    }

    /// Prepares an edit that adds at most one range, and returns whether it goes to the list. Moves a full list into
    /// blocks.
    fn try_use_list(&mut self) -> bool {
        if self.blocks.is_empty() && self.list.len() < Self::list_limit(self.max_bytes) {
            return true;
        }

        let mut list = core::mem::take(&mut self.list);
        for of_row in list.chunk_by(|one, next| one.row == next.row) {
            self.pack(of_row);
        }
        list.clear();
        self.list = list;
        false
    }

    /// Adds dots. Returns false if the set is full, and has therefore also added the smallest gap near them.
    pub(super) fn insert(&mut self, mut new: Range) -> bool {
        if new.after >= new.last {
            return true;
        }
        let uses_list = self.try_use_list();
        if uses_list {
            let start = first_touching(&self.list, new);
            absorb(&mut self.list, start, &mut new);
            self.list.insert(start, new);
            return true;
        }

        let row = new.row;
        let is_full = self.bytes >= self.max_bytes;

        let last_block = || self.blocks.range((row.0, 0)..(row.0, new.after)).next_back().map(|(key, _)| *key);
        let mut ranges = self.unpack(self.block_from(row, new.after).or_else(last_block));
        let start = first_touching(&ranges, new);
        let count_before = ranges.len();

        // Each iteration absorbs the ranges of one block that touch the new one.
        loop {
            absorb(&mut ranges, start, &mut new);

            let ends_in_block = ranges.len() > start;
            if ends_in_block || self.within(Range { last: new.last + 1, ..new }).next().is_none() {
                break;
            }
            ranges.extend(self.unpack(self.block_from(row, new.after)));
        }
        ranges.insert(start, new);

        // A full set makes up for an additional range by joining the two closest ones.
        let mut is_exact = true;
        if is_full
            && ranges.len() > count_before
            && let Some(at) = (1..ranges.len()).min_by_key(|at| ranges[*at].after - ranges[at - 1].last)
        {
            let joined = ranges.remove(at);
            ranges[at - 1].last = joined.last;
            is_exact = false;
        }
        self.pack(&ranges);
        is_exact
    }

    /// Removes dots. Returns false and keeps them if the set is full and would have to split a range.
    pub(super) fn remove(&mut self, range: Range) -> bool {
        if range.after >= range.last {
            return true;
        }
        let uses_list = self.try_use_list();
        if uses_list {
            subtract(&mut self.list, range);
            return true;
        }

        // Each iteration removes the dots from one block.
        loop {
            let first = self.after(Dot { row: range.row, seq: range.after }).next();
            let overlaps = |old: &Range| old.row == range.row && old.after.max(range.after) < range.last;
            let Some(first) = first.filter(overlaps) else { return true };
            let splits = first.after < range.after && range.last < first.last;
            if splits && self.bytes >= self.max_bytes {
                return false;
            }

            let mut ranges = self.unpack(self.block_from(range.row, first.last));
            subtract(&mut ranges, range);
            self.pack(&ranges);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn the_set_never_loses_a_dot_and_reports_when_it_gains_one(
            max_bytes in prop_oneof![Just(0), 150..500_usize, Just(4_000), Just(usize::MAX)],
            steps in prop::collection::vec(
                (0..4_u8, 0..2_u32, 0..1_500_u64, prop_oneof![200 => 0..4_u64, 1 => 0..900_u64]),
                0..900,
            ),
        ) {
            let mut set = DotSet::new(max_bytes);
            let mut model = BTreeSet::new();
            let mut is_exact = true;
            let dots = |it: Range| (it.after + 1..=it.last).map(move |seq| (it.row.0, seq));
            for (kind, row, after, len) in steps {
                let range = Range { row: RowId(row), after, last: after + len };
                is_exact &= if kind > 0 { set.insert(range) } else { set.remove(range) };
                dots(range).for_each(|dot| _ = if kind > 0 { model.insert(dot) } else { model.remove(&dot) });
                prop_assert!(kind == 0 || set.within(range).flat_map(dots).eq(dots(range)));
                prop_assert!(set.bytes <= max_bytes.saturating_mul(2).saturating_add(3 * BLOCK_OVERHEAD_BYTES));
            }
            let ranges: Vec<_> = set.after(Dot { row: RowId(0), seq: 0 }).collect();
            prop_assert!(ranges.is_sorted_by(|one, next| (one.row.0, one.last) < (next.row.0, next.after)));
            prop_assert_eq!(ranges.len(), set.ranges());
            let stored: BTreeSet<_> = ranges.into_iter().flat_map(dots).collect();
            prop_assert!(stored.is_superset(&model));
            prop_assert!(!is_exact || stored == model);
            prop_assert!(is_exact || max_bytes < usize::MAX);
        }
    }

    #[test]
    fn a_scattered_dot_takes_less_than_six_bytes() {
        for stride in [1, 7_919] {
            let mut set = DotSet::new(6 * 10_000);
            let dot = |at: u64| Dot { row: RowId(0), seq: 1 + at * stride % 10_000 * 1_000_000 };
            assert!((0..10_000).all(|at| set.insert(Range::of(dot(at)))));
        }
    }
}
