//! Storage on the heap. Its capacities are chosen at the start, and all memory is reserved then.

extern crate alloc;

use super::arena::{Arena, HeapScratch};
use super::heap_buf::{GrowingBuf, HeapBuf};
use super::{ID_BYTES_MAX, Index, Limits, Storage};

/// Tables with one item per row or node name reserve memory for at most this many, and grow beyond that. Rows and
/// names accumulate over the lifetime of a cluster, so their limits can be far larger than what is ever used.
const HISTORY_RESERVED: usize = 1 << 14;

/// Storage for a server: its capacities are chosen at the start.
///
/// By default it has room for 256 nodes, 2,048 rows, 1,048,576 values with 16 MiB of strings, 65,536 keys with 32 MiB
/// of strings, and strings of 256 bytes. [`Member::join_with_limits`](crate::Member::join_with_limits) takes other
/// capacities. Memory that is reserved is not touched before it is used, so a node with room for a million values that
/// holds few of them takes little. Only a node that has seen more than 16,384 rows or node names allocates again.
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
    type KeyIndex = HeapIndex<2>;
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

/// A table of slot numbers (`hashbrown`), with room for all slots from the start.
///
/// `TIMES` is 2 if slots are removed, and else 1. A removed slot may leave a mark in the table. When marks have taken all
/// of the free room, a table with twice the room that it needs is put in order in place; a smaller one would take new
/// memory for that.
#[derive(Debug)]
pub struct HeapIndex<const TIMES: usize = 1> {
    table: hashbrown::HashTable<u32>,
    limit: usize,
}

impl<const TIMES: usize> Clone for HeapIndex<TIMES> {
    /// The clone of a `HashTable` has as many places as the original, unless that was made without any.
    fn clone(&self) -> Self {
        let clone = Self { table: self.table.clone(), limit: self.limit };
        debug_assert!(clone.table.capacity() >= self.limit, "a cloned index has room for all its slots");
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
    fn an_index_from_which_slots_are_removed_never_takes_new_memory() {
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
    fn a_cloned_index_has_room_for_as_many_slots_as_the_original() {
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
