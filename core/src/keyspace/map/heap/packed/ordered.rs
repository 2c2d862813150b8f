//! Lists of packed entries, each ordered by a number. An item takes about eight bytes.
//!
//! All lists are one sorted sequence of *positions*. Those in a chunk have the same upper half, which is stored once.
//!
//! ```text
//! │ list: 32 bits │ number: 64 bits │ entry: 32 bits │
//! │     group: 64 bits     │      item: 64 bits      │
//! ```

extern crate alloc;

use alloc::vec::Vec;

use super::chunks::{CHUNK_ITEMS, Chunk, Chunks, STEP};

/// A section with more chunks is split.
const SECTION_CHUNKS: usize = if cfg!(test) { 8 } else { 512 };
/// The items in a cache line.
const LINE_ITEMS: usize = 8;

/// A list, a number and an entry. The upper half is its *group*, and the lower half its *item*.
fn position(list: u32, number: u64, at: u32) -> u128 {
    u128::from(list) << 96 | u128::from(number) << 32 | u128::from(at)
}

/// Neither a section nor a chunk is ever empty.
#[derive(Clone)]
struct Section {
    /// The start of the first chunk.
    start: u128,
    chunks: Vec<Chunk>,
}

/// A section, and the index of a chunk in it.
#[derive(Clone, Copy)]
struct Path {
    section: usize,
    index: usize,
}

/// The last node that satisfies `is_before`.
#[inline(always)]
fn floor<T>(nodes: &[T], is_before: impl Fn(&T) -> bool) -> Option<usize> {
    // New dots mostly go to the end.
    let after = if is_before(nodes.last()?) { nodes.len() } else { nodes.partition_point(is_before) };
    after.checked_sub(1)
}

/// A B-tree of three levels. Binary searches of its arrays take a third of the instructions of a `BTreeMap` range
/// query. Only a split of the root's children moves more than a section, once in thousands of insertions.
#[derive(Clone, Default)]
pub(super) struct Ordered {
    sections: Vec<Section>,
    memory: Chunks,
}

impl Ordered {
    /// The last chunk that starts at or before a position.
    #[inline(always)]
    fn find(&self, position: u128) -> Option<Path> {
        let section = floor(&self.sections, |section| section.start <= position)?;
        let index = floor(&self.sections[section].chunks, |chunk| chunk.start <= position)?;
        Some(Path { section, index })
    }

    pub(super) fn insert(&mut self, list: u32, number: u64, at: u32) {
        let position = position(list, number, at);
        let group = position >> 64;
        let item = position as u64;

        let found = self.find(position);
        let Some(path) = found else { return self.add_chunk(None, group << 64, &[item]) };
        let chunk = &mut self.sections[path.section].chunks[path.index];
        if chunk.start >> 64 != group {
            return self.add_chunk(found, group << 64, &[item]);
        }

        let items = self.memory.items(chunk);
        let is_last = items.last().is_none_or(|last| *last < item);
        let index = if is_last { items.len() } else { items.partition_point(|other| *other < item) };
        if chunk.len() < chunk.capacity() {
            return self.memory.insert(chunk, index, item);
        }

        // The chunk is full, so it grows or splits.
        let items = [&items[..index], &[item], &items[index..]].concat();
        if items.len() <= CHUNK_ITEMS {
            return self.rewrite(path, &items);
        }

        // Appending leaves full chunks behind.
        let (lower, upper) = items.split_at(if is_last { CHUNK_ITEMS } else { CHUNK_ITEMS / 2 });
        self.rewrite(path, lower);
        self.add_chunk(found, group << 64 | u128::from(lower[lower.len() - 1] + 1), upper);
    }

    /// Replaces the items of a chunk, and adapts its capacity.
    fn rewrite(&mut self, Path { section, index }: Path, items: &[u64]) {
        let old = self.sections[section].chunks[index];
        self.release(old);
        self.sections[section].chunks[index] = self.memory.add(old.start, items);
    }

    /// Frees the memory of a chunk, and corrects the offset of the chunk that moves there.
    fn release(&mut self, chunk: Chunk) {
        let Some(moved_start) = self.memory.release(chunk) else { return };
        if let Some(Path { section, index }) = self.find(moved_start) {
            self.sections[section].chunks[index].offset = chunk.offset;
        }
    }

    /// Adds a chunk after another one, or as the first.
    #[cold]
    fn add_chunk(&mut self, after: Option<Path>, start: u128, items: &[u64]) {
        let section = after.map_or(0, |path| path.section);
        let index = after.map_or(0, |path| path.index + 1);
        let chunk = self.memory.add(start, items);
        let Some(Section { start, chunks }) = self.sections.get_mut(section) else {
            return self.sections.push(Section { start, chunks: [chunk].into() });
        };
        chunks.insert(index, chunk);
        *start = chunks[0].start;

        if chunks.len() >= SECTION_CHUNKS {
            let upper = chunks.split_off(SECTION_CHUNKS / 2);
            chunks.shrink_to_fit();
            self.sections.insert(section + 1, Section { start: upper[0].start, chunks: upper });
        }
    }

    pub(super) fn remove(&mut self, list: u32, number: u64, at: u32) {
        let position = position(list, number, at);
        let Some(path) = self.find(position) else { return };
        let chunk = &mut self.sections[path.section].chunks[path.index];
        if chunk.start >> 64 != position >> 64 {
            return;
        }

        let item = position as u64;
        let items = self.memory.items(chunk);
        // Unlike the loads of a binary search, these do not depend on each other, so their cache misses overlap.
        let lines = items.as_chunks::<LINE_ITEMS>().0.iter().filter(|[.., last]| *last < item).count();
        let Some(found) = items[lines * LINE_ITEMS..].iter().position(|other| *other == item) else { return };
        self.memory.remove(chunk, lines * LINE_ITEMS + found);

        let len = chunk.len();
        if chunk.capacity() >= len + 2 * STEP && len > 0 {
            let items = self.memory.items(chunk).to_vec();
            self.rewrite(path, &items);
        }

        if len == 0 {
            self.remove_chunk(path);
            self.compact_section(path.section);
        } else if len <= 2 * STEP && len.is_power_of_two() {
            self.join_chunks(path);
            self.compact_section(path.section);
        }
    }

    fn remove_chunk(&mut self, Path { section, index }: Path) {
        self.release(self.sections[section].chunks[index]);
        self.sections[section].chunks.remove(index);
    }

    /// Joins a small chunk with its neighbours.
    #[cold]
    fn join_chunks(&mut self, Path { section, index }: Path) {
        for later in [index + 1, index] {
            if let Some([.., previous, chunk]) = self.sections[section].chunks.get(..=later)
                && previous.len() + chunk.len() <= CHUNK_ITEMS - 2 * STEP
                && previous.start >> 64 == chunk.start >> 64
            {
                let items = [self.memory.items(previous), self.memory.items(chunk)].concat();
                self.remove_chunk(Path { section, index: later });
                self.rewrite(Path { section, index: later - 1 }, &items);
            }
        }
    }

    /// Removes a section if it is empty, or joins a small one with its neighbours.
    #[cold]
    fn compact_section(&mut self, index: usize) {
        let Section { start, chunks } = &mut self.sections[index];
        let Some(first) = chunks.first() else {
            self.sections.remove(index);
            return;
        };
        *start = first.start;
        if chunks.capacity() > 4 * chunks.len() {
            chunks.shrink_to(2 * chunks.len());
        }

        for later in [index + 1, index] {
            if let Some([.., previous, section]) = self.sections.get_mut(..=later)
                && previous.chunks.len() + section.chunks.len() <= SECTION_CHUNKS / 2
            {
                previous.chunks.reserve_exact(section.chunks.len());
                previous.chunks.append(&mut section.chunks);
                self.sections.remove(later);
            }
        }
    }

    /// The numbers and entries of a list that are not below the given ones.
    pub(super) fn items_from(&self, list: u32, number: u64, at: u32) -> ListItems<'_> {
        let Self { sections, memory } = self;
        let position = position(list, number, at);
        let Some(Path { section, index }) = self.find(position) else {
            return ListItems { list, group: 0, items: &[], chunks: &[], sections, memory };
        };

        let chunks = &sections[section].chunks;
        let sections = &sections[section + 1..];
        let group = chunks[index].start >> 64;
        let items = memory.items(&chunks[index]);
        let items = &items[items.partition_point(|item| group << 64 | u128::from(*item) < position)..];
        ListItems { list, group: group as u64, items, chunks: &chunks[index + 1..], sections, memory }
    }
}

/// The remaining numbers and entries of a list.
#[derive(Clone)]
pub(crate) struct ListItems<'a> {
    list: u32,
    group: u64,
    items: &'a [u64],
    chunks: &'a [Chunk],
    sections: &'a [Section],
    memory: &'a Chunks,
}

impl Iterator for ListItems<'_> {
    type Item = (u64, u32);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.items.is_empty() {
            if self.chunks.is_empty() {
                self.chunks = &self.sections.split_off_first()?.chunks;
            }
            let chunk = self.chunks.split_off_first()?;
            self.group = (chunk.start >> 64) as u64;
            self.items = self.memory.items(chunk);
        }

        let item = *self.items.split_off_first()?;
        let is_in_list = self.group >> 32 == u64::from(self.list);
        let number = self.group << 32 | item >> 32;
        is_in_list.then_some((number, item as u32))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::id::mix;

    #[test]
    fn the_lists_match_a_btree_and_stay_dense_while_they_grow_and_shrink() {
        let mut lists = Ordered::default();
        let mut model = BTreeSet::<(u32, u64, u32)>::new();

        for step in 0..30_000 {
            let random = mix(step);
            let number = [step, (1 << 32) - 500 + (random >> 8) % 1_000, u64::MAX - step][random as usize % 3];
            let item = ((random >> 32) as u32 % 2, number, (random >> 40) as u32 % 3);
            let next = model.range(item..).next().copied();
            let expected = model.range(item..).take(3).filter(|it| it.0 == item.0).map(|it| (it.1, it.2));
            assert!(lists.items_from(item.0, item.1, item.2).take(3).eq(expected), "step {step}");

            // The lists grow in the first half of the steps, and shrink in the second.
            let is_inserted = step < 15_000 && !model.contains(&item);
            if is_inserted {
                model.insert(item);
                lists.insert(item.0, item.1, item.2);
            } else if let Some(next) =
                model.iter().nth(random as usize % 97).copied().filter(|_| step % 2 == 0).or(next)
            {
                model.remove(&next);
                lists.remove(next.0, next.1, next.2);
            }

            let chunks: usize = lists.sections.iter().map(|section| section.chunks.len()).sum();
            assert!(chunks <= 8 + model.len() / STEP, "{chunks} chunks for {} items", model.len());
        }
    }
}
