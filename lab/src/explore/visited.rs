//! The set of visited states, shared by all workers. Each state takes 16 bytes.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of tables. Each has its own lock, so that workers rarely contend.
const SHARDS: usize = 256;
const INITIAL_SLOTS: usize = 256;

/// A set of hashes, each with the largest budget with which it was offered.
#[derive(Debug)]
pub(super) struct Visited {
    shards: Box<[Mutex<Shard>]>,
    len: AtomicUsize,
    bytes: AtomicUsize,
}

/// Open addressing with linear probing. An entry is a hash whose lowest 8 bits are the budget; 0 marks a free slot.
#[derive(Debug)]
struct Shard {
    slots: Vec<u128>,
    used: usize,
}

impl Visited {
    pub(super) fn new() -> Self {
        let shard = || Mutex::new(Shard { slots: vec![0; INITIAL_SLOTS], used: 0 });
        let bytes = AtomicUsize::new(SHARDS * INITIAL_SLOTS * size_of::<u128>());
        Self { shards: (0..SHARDS).map(|_| shard()).collect(), len: AtomicUsize::new(0), bytes }
    }

    pub(super) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    /// The memory of all tables.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Offers a hash. True if it is new, or was only offered with a smaller budget before.
    pub(super) fn offer(&self, hash: u128, budget: u8) -> bool {
        let mut shard = self.shard(hash);
        let at = shard.find(hash);
        let entry = &mut shard.slots[at];
        if *entry != 0 {
            let has_larger_budget = budget > *entry as u8;
            if has_larger_budget {
                *entry = keyed(hash, budget);
            }
            return has_larger_budget;
        }

        *entry = keyed(hash, budget);
        shard.used += 1;
        self.len.fetch_add(1, Ordering::Relaxed);

        if shard.used * 4 > shard.slots.len() * 3 {
            self.bytes.fetch_add(shard.slots.len() * size_of::<u128>(), Ordering::Relaxed);
            shard.grow();
        }
        true
    }

    /// Whether the hash was offered.
    pub(super) fn contains(&self, hash: u128) -> bool {
        let shard = self.shard(hash);
        shard.slots[shard.find(hash)] != 0
    }

    fn shard(&self, hash: u128) -> MutexGuard<'_, Shard> {
        // A poisoned lock means that another worker panicked, which terminates the program.
        self.shards[(hash >> 120) as usize % SHARDS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The entry for a hash. It is never 0, because an all-zero hash gets a nonzero budget.
fn keyed(hash: u128, budget: u8) -> u128 {
    let key = hash & !0xff | u128::from(budget);
    if key == 0 { 1 } else { key }
}

impl Shard {
    /// The slot of a hash, or the free slot for it, which always exists.
    fn find(&self, hash: u128) -> usize {
        let mask = self.slots.len() - 1;
        let mut at = (hash >> 8) as usize & mask;
        while self.slots[at] != 0 && self.slots[at] >> 8 != hash >> 8 {
            at = (at + 1) & mask;
        }
        at
    }

    fn grow(&mut self) {
        let slots = vec![0; 2 * self.slots.len()];
        let old = std::mem::replace(&mut self.slots, slots);
        for entry in old.into_iter().filter(|entry| *entry != 0) {
            let at = self.find(entry);
            self.slots[at] = entry;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::hash;
    use super::*;

    #[test]
    fn hash_is_new_once_per_larger_budget() {
        let visited = Visited::new();
        let hashes: Vec<u128> = (0..200_000).map(|at| hash::word(0, at)).collect();

        for &hash in &hashes {
            assert!(visited.offer(hash, 3));
        }
        for &hash in &hashes {
            assert!(visited.contains(hash));
            assert!(!visited.offer(hash, 3));
        }
        for &hash in &hashes {
            assert!(!visited.offer(hash, 2));
            assert!(visited.offer(hash, 4));
        }

        assert_eq!(visited.len(), hashes.len());
        // An entry takes 16 bytes, and the tables are at least a quarter full.
        assert!((16 * hashes.len()..=64 * hashes.len()).contains(&visited.bytes()));
        assert!(!visited.contains(hash::word(1, 1)));
    }
}
