//! A hash index whose resident memory is proportional to its contents.

use super::heap_buf::HeapBuf;
use super::{Buf, Index};

/// The end of a chain.
const NONE: u32 = u32::MAX;
/// A smaller table stays in the first-level cache, and needs no prefetch.
const CACHED_SLOTS: usize = 512;

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The lower half of the slot's hash.
    hash: u32,
    /// The next slot in the same bucket.
    next: u32,
}

/// A chained hash table that grows by linear hashing: an insertion splits at most one bucket, so none waits for a
/// rehash. It uses 12 bytes per slot, and does not touch the reserved memory beyond the highest slot.
#[derive(Clone, Debug)]
pub struct LinearIndex {
    /// The first slot of each bucket.
    buckets: HeapBuf<u32>,
    /// Indexed by slot.
    entries: HeapBuf<Entry>,
    len: usize,
}

impl LinearIndex {
    #[inline]
    fn bucket(&self, hash: u32) -> usize {
        let mask = self.buckets.len().next_power_of_two() - 1;
        let bucket = hash as usize & mask;
        // A bucket that does not exist yet is still part of the one that it will be split from.
        if bucket < self.buckets.len() { bucket } else { bucket & (mask >> 1) }
    }

    fn chain(&self, hash: u32) -> impl Iterator<Item = (u32, Entry)> {
        let entry = |slot: u32| Some((slot, *self.entries.get(slot as usize)?));
        let first = self.buckets.get(self.bucket(hash)).and_then(|slot| entry(*slot));
        core::iter::successors(first, move |(_, previous)| entry(previous.next))
    }

    #[inline(always)]
    fn find_from(&self, mut slot: u32, hash: u32, mut is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        loop {
            let entry = self.entries.get(slot as usize)?;
            if entry.hash == hash && is_it(slot) {
                return Some(slot);
            }
            slot = entry.next;
        }
    }

    /// Continues a search that has found `slot`.
    #[inline(always)]
    pub(crate) fn find_after(&self, slot: u32, is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        let Entry { hash, next } = *self.entries.get(slot as usize)?;
        self.find_from(next, hash, is_it)
    }

    fn link(&mut self, hash: u32, slot: u32) {
        let bucket = self.bucket(hash);
        let next = core::mem::replace(&mut self.buckets[bucket], slot);
        self.entries[slot as usize] = Entry { hash, next };
    }

    /// Adds a bucket, and redistributes the bucket that it splits.
    fn split(&mut self) {
        let added = self.buckets.len();
        let pushed = self.buckets.push(NONE);
        if pushed.is_err() || added == 0 {
            return;
        }

        // The two buckets differ only in the highest bit.
        let split = added - (1 << added.ilog2());
        let first = core::mem::replace(&mut self.buckets[split], NONE);
        self.relink(first);
    }

    /// Distributes the chain that starts at `slot`.
    fn relink(&mut self, mut slot: u32) {
        while let Some(&Entry { hash, next }) = self.entries.get(slot as usize) {
            self.link(hash, slot);
            slot = next;
        }
    }
}

impl Index for LinearIndex {
    fn with_limit(limit: usize) -> Self {
        Self { buckets: HeapBuf::with_limit(limit), entries: HeapBuf::with_limit(2 * limit), len: 0 }
    }

    #[inline(always)]
    fn find(&self, hash: u64, is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        self.find_from(*self.buckets.get(self.bucket(hash as u32))?, hash as u32, is_it)
    }

    #[inline]
    fn prefetch(&self, hashes: &[u64]) {
        if self.len < CACHED_SLOTS {
            return;
        }

        let first = |hash: &u64| self.buckets.get(self.bucket(*hash as u32)).copied().unwrap_or(NONE);
        // An index that is out of range is clamped, because a mispredicted branch would end the overlap of the loads.
        let last = self.entries.len().saturating_sub(1);
        let next = |slot: u32| self.entries.get(last.min(slot as usize)).map_or(NONE, |entry| entry.next);
        for depth in 0..3 {
            let reached = hashes.iter().map(|hash| (0..depth).fold(first(hash), |slot, _| next(slot)));
            core::hint::black_box(reached.fold(0, u32::wrapping_add));
        }
    }

    fn insert(&mut self, hash: u64, slot: u32, _hash_of: impl Fn(u32) -> u64) -> bool {
        if self.len == self.buckets.limit() {
            return false;
        }
        let entry = self.entries.grown_to(slot as usize, Entry { hash: 0, next: NONE });
        if entry.is_none() {
            return false;
        }

        self.len += 1;
        if self.len > self.buckets.len() {
            self.split();
        }
        self.link(hash as u32, slot);
        true
    }

    fn remove(&mut self, hash: u64, slot: u32, _hash_of: impl Fn(u32) -> u64) {
        let Some(&Entry { next, .. }) = self.entries.get(slot as usize) else { return };
        let bucket = self.bucket(hash as u32);
        let previous = self.chain(hash as u32).find(|(_, entry)| entry.next == slot);
        match previous {
            Some((previous, _)) => self.entries[previous as usize].next = next,
            None if self.buckets.get(bucket) == Some(&slot) => self.buckets[bucket] = next,
            None => return,
        }
        self.len -= 1;
    }

    fn try_grow(&mut self, limit: usize) -> bool {
        // The buckets come last, because their limit is that of the index.
        self.entries.try_grow(2 * limit) && self.buckets.try_grow(limit)
    }

    fn shrink_to(&mut self, slots: usize) {
        while self.buckets.len() > slots.max(1)
            && let Some(&first) = self.buckets.last()
        {
            self.buckets.truncate(self.buckets.len() - 1);
            self.relink(first);
        }

        self.buckets.shrink_to(slots.max(1));
        self.entries.shrink_to(slots.max(1));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::id::mix2;

    proptest! {
        #[test]
        fn an_index_finds_exactly_its_slots(
            limit in 0_usize..40,
            distinct_hashes in 1_u64..80,
            steps in prop::collection::vec((0_u32..80, any::<bool>()), 0..200),
        ) {
            let hash = |slot: u32| mix2(1, u64::from(slot) % distinct_hashes);
            let mut index = LinearIndex::with_limit(limit);
            let mut model = std::collections::BTreeSet::new();
            for (slot, inserts) in steps {
                if !inserts {
                    index.remove(hash(slot), slot, hash);
                    model.remove(&slot);
                    index.shrink_to(model.last().map_or(0, |last| *last as usize + 1));
                } else if !model.contains(&slot) {
                    let fits = model.len() < limit && (slot as usize) < 2 * limit;
                    prop_assert_eq!(index.insert(hash(slot), slot, hash), fits);
                    model.extend(fits.then_some(slot));
                }
            }
            for slot in 0..80 {
                prop_assert_eq!(index.find(hash(slot), |found| found == slot), model.get(&slot).copied());
            }
        }
    }
}
