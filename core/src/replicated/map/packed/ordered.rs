//! Lists of packed entries, each ordered by a number. An item takes about eight bytes.

extern crate alloc;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};

const CHUNK_ITEMS: usize = 128;
/// The capacity of a chunk changes in steps of this many items.
const STEP: usize = 16;
/// The items in a cache line.
const LINE_ITEMS: usize = 8;

/// A list and the upper half of a number, then the lower half of the number and an entry.
type Position = (u64, u64);

fn position(list: u32, number: u64, at: u32) -> Position {
    (u64::from(list) << 32 | number >> 32, number << 32 | u64::from(at))
}

/// Sorted chunks under their lower bounds. None is empty, and the items of one share the first half of their position.
#[derive(Clone, Default)]
pub(super) struct Ordered(BTreeMap<Position, Vec<u64>>);

impl Ordered {
    fn chunk_mut(&mut self, (group, item): Position) -> Option<(&Position, &mut Vec<u64>)> {
        self.0.range_mut(..=(group, item)).next_back().filter(|(start, _)| start.0 == group)
    }

    pub(super) fn insert(&mut self, list: u32, number: u64, at: u32) {
        let (group, item) = position(list, number, at);
        let Some((_, chunk)) = self.chunk_mut((group, item)) else {
            self.0.insert((group, 0), [item].into());
            return;
        };
        let is_last = chunk.last().is_none_or(|last| *last < item);
        let index = if is_last { chunk.len() } else { chunk.partition_point(|other| *other < item) };
        if chunk.len() < CHUNK_ITEMS {
            chunk.reserve_exact(if chunk.len() == chunk.capacity() { STEP } else { 0 });
            return chunk.insert(index, item);
        }
        // Appending leaves full chunks behind.
        let mut upper = chunk.split_off(if is_last { CHUNK_ITEMS } else { CHUNK_ITEMS / 2 });
        match index.checked_sub(chunk.len()) {
            Some(index) => upper.insert(index, item),
            None => chunk.insert(index, item),
        }
        let start = chunk.last().map_or(0, |last| last + 1);
        chunk.shrink_to_fit();
        upper.shrink_to(upper.len() + STEP);
        self.0.insert((group, start), upper);
    }

    pub(super) fn remove(&mut self, list: u32, number: u64, at: u32) {
        let (group, item) = position(list, number, at);
        let Some((&start, chunk)) = self.chunk_mut((group, item)) else { return };
        // Unlike the loads of a binary search, these do not depend on each other, so their cache misses overlap.
        let line = chunk.iter().step_by(LINE_ITEMS).filter(|first| **first <= item).count().saturating_sub(1);
        let Some(index) = (line * LINE_ITEMS..chunk.len()).take(LINE_ITEMS).find(|at| chunk[*at] == item) else {
            return;
        };
        chunk.remove(index);
        if chunk.capacity() >= chunk.len() + 2 * STEP {
            chunk.shrink_to(chunk.len() + STEP / 2);
        }
        if chunk.is_empty() {
            self.0.remove(&start);
        } else if chunk.len() <= 2 * STEP && chunk.len().is_power_of_two() {
            let next = self.0.range((Excluded(start), Unbounded)).next().map(|(next, _)| *next);
            next.into_iter().chain([start]).for_each(|start| self.join_previous(start));
        }
    }

    /// Moves the items of a chunk to its predecessor, if they easily fit.
    fn join_previous(&mut self, start: Position) {
        let mut chunks = self.0.range_mut((start.0, 0)..=start).rev().map(|(_, chunk)| chunk);
        if let Some((chunk, previous)) = chunks.next().zip(chunks.next())
            && previous.len() + chunk.len() <= CHUNK_ITEMS - 2 * STEP
        {
            previous.reserve_exact(chunk.len());
            previous.append(chunk);
            self.0.remove(&start);
        }
    }

    /// The first number and entry of a list that are not below the given ones.
    pub(super) fn first_from(&self, list: u32, number: u64, at: u32) -> Option<(u64, u32)> {
        let (group, item) = position(list, number, at);
        let chunk = self.0.range((group, 0)..=(group, item)).next_back();
        let within = chunk.and_then(|(_, chunk)| chunk.get(chunk.partition_point(|other| *other < item)));
        let (group, item) = within.map(|item| (group, *item)).or_else(|| {
            let (start, chunk) = self.0.range((Excluded((group, item)), Unbounded)).next()?;
            Some((start.0, *chunk.first()?))
        })?;
        (group >> 32 == u64::from(list)).then_some((group << 32 | item >> 32, item as u32))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::id::mix;

    #[test]
    fn the_lists_match_a_btree_and_stay_dense_while_they_grow_and_shrink() {
        let (mut lists, mut model) = (Ordered::default(), BTreeSet::<(u32, u64, u32)>::new());
        for step in 0..30_000 {
            let random = mix(step);
            let number = [step, (1 << 32) - 500 + (random >> 8) % 1_000, u64::MAX - step][random as usize % 3];
            let item = ((random >> 32) as u32 % 2, number, (random >> 40) as u32 % 3);
            let next = model.range(item..).next().copied();
            let expected = next.filter(|next| next.0 == item.0).map(|(_, number, at)| (number, at));
            assert_eq!(lists.first_from(item.0, item.1, item.2), expected);
            if step < 15_000 && model.insert(item) {
                lists.insert(item.0, item.1, item.2);
            } else if let Some(next) =
                model.iter().nth(random as usize % 97).copied().filter(|_| step % 2 == 0).or(next)
            {
                model.remove(&next);
                lists.remove(next.0, next.1, next.2);
            }
            assert!(lists.0.len() <= 8 + model.len() / STEP, "{} chunks for {} items", lists.0.len(), model.len());
        }
    }
}
