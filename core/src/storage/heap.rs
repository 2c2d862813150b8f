//! Heap storage. Capacities are chosen at startup, and all memory is reserved then.

extern crate alloc;

use super::arena::{Arena, HeapScratch};
use super::heap_buf::{GrowingBuf, HeapBuf};
use super::{ID_BYTES_MAX, Index, Limits, Storage};

/// Tables with one item per row or node name reserve memory for at most this many, and grow beyond that. Rows and
/// names accumulate over the lifetime of a cluster, so their limits can be far larger than what is ever used.
const HISTORY_RESERVED: usize = 1 << 14;

/// Storage for a server, with capacities chosen at startup.
///
/// The defaults are 256 nodes, 2,048 rows, 1,048,576 values with 16 MiB of strings, 65,536 keys with 32 MiB of strings,
/// and 256 bytes per string. [`Member::join_with_limits`](crate::Member::join_with_limits) accepts other capacities.
/// Reserved memory is not touched until it is used, so a mostly empty node needs little physical memory even with
/// capacity for a million values. A node allocates again only after it has seen more than 16,384 rows or node names,
/// when the store's strings need more than 256 MiB, or for the
/// [headroom](crate::Options::store_headroom) of a full store.
#[derive(Clone, Copy, Debug)]
pub struct Heap;

impl Storage for Heap {
    const LIMITS: Limits = Limits {
        nodes: 256,
        rows: 2_048,
        known_peers: 256,
        values: 1 << 20,
        set_text_bytes: 16 << 20,
        dense_values: 8 << 20,
        keys: 1 << 16,
        text_bytes: 256,
        store_text_bytes: 32 << 20,
        id_bytes: ID_BYTES_MAX,
        rumors: 1_024,
        events: 1_024,
        payload_bytes: 64 << 10,
        staged_bytes: 4 << 20,
        held_replies: 1 << 14,
        changing_members: 1,
        clients: 1,
        relay: 1,
    };
    const ADJUSTABLE: bool = true;
    type Chosen<T: Clone> = super::Present<T>;
    type PerNode<T: Clone> = GrowingBuf<T, HISTORY_RESERVED>;
    type PerPeer<T: Copy + 'static> = GrowingBuf<T, HISTORY_RESERVED>;
    type NodeBits = HeapBuf<u64>;
    type IdBytes = GrowingBuf<u8, { ID_BYTES_MAX * HISTORY_RESERVED }>;
    type PerRow<T: Clone> = GrowingBuf<T, HISTORY_RESERVED>;
    type PerCell<T: Clone> = GrowingBuf<T, { 2 * HISTORY_RESERVED }>;
    type PerKnown<T: Clone> = HeapBuf<T>;
    type PerValue<T: Clone> = HeapBuf<T>;
    type ValueIndex = HeapIndex;
    type DenseBits = HeapBuf<u64>;
    type SetText = HeapBuf<u8>;
    type PerKey<T: Clone> = HeapBuf<T>;
    type KeyIndex = super::LinearIndex;
    type Texts = Arena;
    type Scratch = HeapScratch;
    type PerRumor<T: Clone> = HeapBuf<T>;
    type PerEvent<T: Clone> = HeapBuf<T>;
    type Payload = HeapBuf<u8>;
    type StagedBytes = HeapBuf<u8>;
    type PerHeld<T: Clone> = HeapBuf<T>;
    type Durable<T: Clone> = alloc::boxed::Box<T>;
    type Keyed<T: Clone> = super::Present<T>;
    type Clients<T: Clone> = super::Present<T>;
    type Relay<T: Clone> = super::Present<T>;
    type Changing<T: Clone> = GrowingBuf<T, HISTORY_RESERVED>;
    type Own = ();
}

/// A `hashbrown` table of slot numbers, preallocated for all slots.
///
/// `TIMES` is the over-allocation factor: 2 if slots are ever removed, else 1. Removals can leave deletion markers.
/// When the markers use up the free buckets, a table with twice the needed capacity rehashes in place, whereas a
/// smaller table would reallocate.
#[derive(Debug)]
pub struct HeapIndex<const TIMES: usize = 1> {
    table: hashbrown::HashTable<u32>,
    limit: usize,
}

impl<const TIMES: usize> Clone for HeapIndex<TIMES> {
    /// A cloned `HashTable` has as many buckets as the original, unless the original was created with none.
    fn clone(&self) -> Self {
        let clone = Self { table: self.table.clone(), limit: self.limit };
        debug_assert!(clone.table.capacity() >= self.limit, "a cloned index must have capacity for all its slots");
        clone
    }
}

impl<const TIMES: usize> Index for HeapIndex<TIMES> {
    fn with_limit(limit: usize) -> Self {
        Self { table: hashbrown::HashTable::with_capacity(TIMES * limit), limit }
    }

    fn find(&self, hash: u64, mut is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        self.table.find(hash, |&slot| is_it(slot)).copied()
    }

    fn insert(&mut self, hash: u64, slot: u32, hash_of: impl Fn(u32) -> u64) -> bool {
        if self.table.len() == self.limit {
            return false;
        }
        self.table.insert_unique(hash, slot, |&other| hash_of(other));
        true
    }

    fn remove(&mut self, hash: u64, slot: u32, _hash_of: impl Fn(u32) -> u64) {
        if let Ok(found) = self.table.find_entry(hash, |&other| other == slot) {
            found.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::mix2;

    #[test]
    fn removals_never_cause_reallocation() {
        for limit in [1, 7, 56, 1_000, 14_336] {
            let hash = |slot| mix2(1, u64::from(slot));
            let mut index = HeapIndex::<2>::with_limit(limit);
            let reserved = index.table.allocation_size();
            for slot in 0..40 * limit as u32 {
                if let Some(old) = slot.checked_sub(limit as u32) {
                    index.remove(hash(old), old, hash);
                }
                assert!(index.insert(hash(slot), slot, hash));
            }
            assert_eq!((index.table.allocation_size(), index.table.len()), (reserved, limit));
        }
    }

    #[test]
    fn cloned_index_keeps_its_capacity() {
        let hash = |slot| mix2(1, u64::from(slot));
        let mut index = HeapIndex::<1>::with_limit(1_000);
        assert!(index.insert(hash(0), 0, hash));
        let mut clone = index.clone();
        let reserved = clone.table.capacity();
        assert!((1..1_000).all(|slot| clone.insert(hash(slot), slot, hash)));
        assert!(!clone.insert(hash(1_000), 1_000, hash));
        assert_eq!(clone.table.capacity(), reserved);
        assert!((0..1_000).all(|slot| clone.find(hash(slot), |found| found == slot) == Some(slot)));
        assert_eq!(index.find(hash(1), |found| found == 1), None);
    }
}
