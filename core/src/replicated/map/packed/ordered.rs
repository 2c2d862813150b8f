//! Lists of packed entries, each ordered by a number. An item takes about eight bytes.

extern crate alloc;

use alloc::vec::Vec;

const CHUNK_ITEMS: usize = 128;
/// A section with more chunks is split.
const SECTION_CHUNKS: usize = if cfg!(test) { 8 } else { 512 };
/// The capacity of a chunk changes in steps of this many items.
const STEP: usize = 16;
/// The items in a cache line.
const LINE_ITEMS: usize = 8;

/// A list, a number and an entry. The upper half is its *group*, and the lower half its *item*.
fn position(list: u32, number: u64, at: u32) -> u128 {
    u128::from(list) << 96 | u128::from(number) << 32 | u128::from(at)
}

/// Sorted contents, none of which is below `start`. It is never empty.
#[derive(Clone)]
struct Node<T> {
    start: u128,
    contents: Vec<T>,
}

/// Items of the group of its start.
type Chunk = Node<u64>;
/// Has the start of its first chunk.
type Section = Node<Chunk>;

/// The last node that starts at or before a position.
#[inline(always)]
fn floor<T>(nodes: &[Node<T>], position: u128) -> Option<usize> {
    // New dots mostly go to the end.
    let after =
        if nodes.last()?.start <= position { nodes.len() } else { nodes.partition_point(|it| it.start <= position) };
    after.checked_sub(1)
}

/// A B-tree of three levels. Binary searches of its arrays take a third of the instructions of a `BTreeMap` range query.
/// Only a split of the root's children moves more than a section, once in thousands of insertions.
#[derive(Clone, Default)]
pub(super) struct Ordered(Vec<Section>);

impl Ordered {
    /// The section and the index of the last chunk that starts at or before a position.
    #[inline(always)]
    fn find(&self, position: u128) -> Option<(usize, usize)> {
        let section = floor(&self.0, position)?;
        Some((section, floor(&self.0[section].contents, position)?))
    }

    pub(super) fn insert(&mut self, list: u32, number: u64, at: u32) {
        let position = position(list, number, at);
        let (found, group, item) = (self.find(position), position >> 64, position as u64);
        let chunk = found.map(|(section, index)| &mut self.0[section].contents[index]);
        let Some(Chunk { contents: chunk, .. }) = chunk.filter(|chunk| chunk.start >> 64 == group) else {
            return self.add_chunk(found, Chunk { start: group << 64, contents: [item].into() });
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
        let start = group << 64 | u128::from(chunk.last().map_or(0, |last| last + 1));
        chunk.shrink_to_fit();
        upper.shrink_to(upper.len() + STEP);
        self.add_chunk(found, Chunk { start, contents: upper });
    }

    /// Adds a chunk after another one, or as the first.
    #[cold]
    fn add_chunk(&mut self, after: Option<(usize, usize)>, chunk: Chunk) {
        let (section, index) = after.map_or((0, 0), |(section, index)| (section, index + 1));
        let Some(Section { start, contents: chunks }) = self.0.get_mut(section) else {
            return self.0.push(Section { start: chunk.start, contents: [chunk].into() });
        };
        chunks.insert(index, chunk);
        *start = chunks[0].start;
        if chunks.len() >= SECTION_CHUNKS {
            let contents = chunks.split_off(SECTION_CHUNKS / 2);
            chunks.shrink_to_fit();
            self.0.insert(section + 1, Section { start: contents[0].start, contents });
        }
    }

    pub(super) fn remove(&mut self, list: u32, number: u64, at: u32) {
        let position = position(list, number, at);
        let Some((section, index)) = self.find(position) else { return };
        let (Chunk { start, contents: chunk }, item) = (&mut self.0[section].contents[index], position as u64);
        // Unlike the loads of a binary search, these do not depend on each other, so their cache misses overlap.
        let lines = chunk.as_chunks::<LINE_ITEMS>().0.iter().filter(|[.., last]| *last < item).count();
        let found = chunk[lines * LINE_ITEMS..].iter().position(|other| *other == item);
        let Some(found) = found.filter(|_| *start >> 64 == position >> 64) else { return };
        chunk.remove(lines * LINE_ITEMS + found);
        if chunk.capacity() >= chunk.len() + 2 * STEP {
            chunk.shrink_to(chunk.len() + STEP / 2);
        }
        if chunk.is_empty() || chunk.len() <= 2 * STEP && chunk.len().is_power_of_two() {
            self.compact(section, index);
        }
    }

    /// Joins a small chunk with its neighbours, and then its section.
    #[cold]
    fn compact(&mut self, section: usize, index: usize) {
        let Section { start, contents: chunks } = &mut self.0[section];
        join(chunks, index, CHUNK_ITEMS - 2 * STEP, |one, other| one >> 64 == other >> 64);
        if chunks.capacity() > 4 * chunks.len() {
            chunks.shrink_to(2 * chunks.len());
        }
        *start = chunks.first().map_or(*start, |first| first.start);
        join(&mut self.0, section, SECTION_CHUNKS / 2, |_, _| true);
    }

    /// The numbers and entries of a list that are not below the given ones.
    pub(super) fn items_from(&self, list: u32, number: u64, at: u32) -> ListItems<'_> {
        let position = position(list, number, at);
        let Some((section, index)) = self.find(position) else {
            return ListItems { list, group: 0, items: &[], chunks: &[], sections: &self.0 };
        };
        let chunks = &self.0[section].contents;
        let (group, items) = (chunks[index].start >> 64, &chunks[index].contents);
        let items = &items[items.partition_point(|item| group << 64 | u128::from(*item) < position)..];
        ListItems { list, group: group as u64, items, chunks: &chunks[index + 1..], sections: &self.0[section + 1..] }
    }
}

/// Removes a node if it is empty. Otherwise joins it with the neighbours whose starts allow that, up to a length.
fn join<T>(nodes: &mut Vec<Node<T>>, index: usize, len_max: usize, may_join: impl Fn(u128, u128) -> bool) {
    if nodes[index].contents.is_empty() {
        nodes.remove(index);
        return;
    }
    for later in [index + 1, index] {
        if let Some([.., previous, node]) = nodes.get_mut(..=later)
            && previous.contents.len() + node.contents.len() <= len_max
            && may_join(previous.start, node.start)
        {
            previous.contents.reserve_exact(node.contents.len());
            previous.contents.append(&mut node.contents);
            nodes.remove(later);
        }
    }
}

/// The remaining numbers and entries of a list.
pub(crate) struct ListItems<'a> {
    list: u32,
    group: u64,
    items: &'a [u64],
    chunks: &'a [Chunk],
    sections: &'a [Section],
}

impl Iterator for ListItems<'_> {
    type Item = (u64, u32);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.items.is_empty() {
            if self.chunks.is_empty() {
                self.chunks = &self.sections.split_off_first()?.contents;
            }
            let chunk = self.chunks.split_off_first()?;
            (self.group, self.items) = ((chunk.start >> 64) as u64, &chunk.contents);
        }
        let item = *self.items.split_off_first()?;
        (self.group >> 32 == u64::from(self.list)).then_some((self.group << 32 | item >> 32, item as u32))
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
            let expected = model.range(item..).take(3).filter(|it| it.0 == item.0).map(|it| (it.1, it.2));
            assert!(lists.items_from(item.0, item.1, item.2).take(3).eq(expected), "step {step}");
            if step < 15_000 && model.insert(item) {
                lists.insert(item.0, item.1, item.2);
            } else if let Some(next) =
                model.iter().nth(random as usize % 97).copied().filter(|_| step % 2 == 0).or(next)
            {
                model.remove(&next);
                lists.remove(next.0, next.1, next.2);
            }
            let chunks: usize = lists.0.iter().map(|section| section.contents.len()).sum();
            assert!(chunks <= 8 + model.len() / STEP, "{chunks} chunks for {} items", model.len());
        }
    }
}
