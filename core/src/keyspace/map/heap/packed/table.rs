//! A table whose items keep their numbers, and which returns its memory when the last ones are released.

extern crate alloc;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The table returns its memory in steps of this many items.
const SHRINK_STEP: usize = 1 << 13;
/// The free items that one call drops from the end.
const TRIM_BATCH_SIZE: usize = 64;
/// glibc gives an allocation of this size a mapping of its own, which grows without copying and can shrink.
const MAPPED_BYTES: usize = 33 << 20;

#[derive(Clone)]
pub(super) struct Table<T> {
    /// Includes released items.
    pub(super) items: Vec<T>,
    free: BTreeSet<u32>,
    /// The peak number of items since the memory was last returned.
    peak: usize,
}

impl<T> Table<T> {
    pub(super) const fn new() -> Self {
        Self { items: Vec::new(), free: BTreeSet::new(), peak: 0 }
    }

    /// The number of items in use.
    pub(super) fn used(&self) -> usize {
        self.items.len() - self.free.len()
    }

    /// Stores an item under the lowest free number, so that the end of the table drains.
    pub(super) fn insert(&mut self, item: T) -> u32 {
        if let Some(at) = self.free.pop_first() {
            self.items[at as usize] = item;
            return at;
        }

        if self.items.len() == self.items.capacity() && self.items.len() >= SHRINK_STEP {
            self.items.reserve(MAPPED_BYTES / size_of::<T>());
        }
        self.items.push(item);
        self.peak = self.peak.max(self.items.len());
        self.items.len() as u32 - 1
    }

    pub(super) fn release(&mut self, at: u32) {
        self.free.insert(at);
    }

    /// Drops some released items from the end. Returns the number of items if that has returned memory.
    #[inline]
    pub(super) fn trim(&mut self) -> Option<usize> {
        for _ in 0..TRIM_BATCH_SIZE {
            if self.free.last().is_none_or(|last| *last as usize + 1 < self.items.len()) {
                break;
            }
            self.free.pop_last();
            self.items.pop();
        }

        if self.items.len() + SHRINK_STEP > self.peak {
            return None;
        }
        self.peak = self.items.len();
        self.items.shrink_to(self.peak.max(1));
        Some(self.peak)
    }
}
