//! The memory of the chunks of [`Ordered`](super::Ordered): one array without gaps for each capacity.
//!
//! Chunks take a third of a store of small members. As separate allocations, they would stay with the allocator after
//! the members are deleted, where the strings that replace them cannot use the space.

extern crate alloc;

use alloc::vec::Vec;

pub(super) const CHUNK_ITEMS: usize = 128;
/// The capacity of a chunk changes in steps of this many items.
pub(super) const STEP: usize = 16;
/// The items follow the start of their chunk, by which it is found when they move.
const HEADER_WORDS: usize = 2;
/// An array may always keep this much unused capacity.
const SPARE_WORDS: usize = 4_096;

/// Sorted items of the group of `start`, none of which is below it.
#[derive(Clone, Copy)]
pub(super) struct Chunk {
    pub(super) start: u128,
    /// The index of the first item in its array.
    pub(super) offset: usize,
    len: u8,
    /// The array of [`Chunks`] that has the items, which determines the capacity.
    array: u8,
}

impl Chunk {
    pub(super) const fn len(&self) -> usize {
        self.len as usize
    }

    pub(super) const fn capacity(&self) -> usize {
        (self.array as usize + 1) * STEP
    }
}

#[derive(Clone, Default)]
pub(super) struct Chunks([Vec<u64>; CHUNK_ITEMS / STEP]);

impl Chunks {
    #[inline(always)]
    pub(super) fn items(&self, chunk: &Chunk) -> &[u64] {
        &self.0[chunk.array as usize][chunk.offset..][..chunk.len()]
    }

    #[inline(always)]
    fn items_mut(&mut self, chunk: &Chunk) -> &mut [u64] {
        &mut self.0[chunk.array as usize][chunk.offset..][..chunk.len()]
    }

    /// The chunk must have unused capacity.
    #[inline(always)]
    pub(super) fn insert(&mut self, chunk: &mut Chunk, index: usize, item: u64) {
        chunk.len += 1;
        let items = self.items_mut(chunk);
        if index + 1 < items.len() {
            items.copy_within(index..items.len() - 1, index + 1);
        }
        items[index] = item;
    }

    #[inline(always)]
    pub(super) fn remove(&mut self, chunk: &mut Chunk, index: usize) {
        self.items_mut(chunk).copy_within(index + 1.., index);
        chunk.len -= 1;
    }

    /// Stores 1 to [`CHUNK_ITEMS`] items.
    pub(super) fn add(&mut self, start: u128, items: &[u64]) -> Chunk {
        let array = (items.len() - 1) / STEP;
        let words = &mut self.0[array];
        let chunk = Chunk { start, offset: words.len() + HEADER_WORDS, len: items.len() as u8, array: array as u8 };
        let end = chunk.offset + chunk.capacity();
        if end > words.capacity() {
            words.reserve_exact(end + end / 16 - words.len());
        }

        words.extend([(start >> 64) as u64, start as u64]);
        words.extend_from_slice(items);
        words.resize(end, 0);
        chunk
    }

    /// Frees a chunk. Returns the start of the one whose items have moved to its offset.
    pub(super) fn release(&mut self, chunk: Chunk) -> Option<u128> {
        // The last chunk of the array fills the gap.
        let words = &mut self.0[chunk.array as usize];
        let gap = chunk.offset - HEADER_WORDS;
        let last = words.len() - chunk.capacity() - HEADER_WORDS;
        words.copy_within(last.., gap);
        words.truncate(last);

        if words.capacity() > last + last / 8 + SPARE_WORDS {
            words.shrink_to(last + last / 16 + SPARE_WORDS / 2);
        }
        (gap < last).then(|| u128::from(words[gap]) << 64 | u128::from(words[gap + 1]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_remaining_chunk_does_not_keep_the_memory_of_the_others() {
        let mut chunks = Chunks::default();
        let all: Vec<_> = (0..1_000).map(|at| chunks.add(at << 60, &[at as u64; CHUNK_ITEMS])).collect();
        for chunk in all[..999].iter().rev() {
            assert_eq!(chunks.release(*chunk), Some(999 << 60));
        }
        assert_eq!(chunks.items(&all[0]), [999; CHUNK_ITEMS]);
        assert!(chunks.0.iter().map(Vec::capacity).sum::<usize>() < 2 * SPARE_WORDS);
    }
}
