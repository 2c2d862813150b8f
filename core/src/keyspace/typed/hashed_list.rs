//! A list whose items are found by hash. Most transactions write one entry, so only a long list gets an index.

extern crate alloc;

use alloc::vec::Vec;

use hashbrown::HashTable;

/// A list up to this length is searched linearly.
const UNINDEXED_ITEMS_MAX: usize = 8;
/// A list that is emptied keeps the capacity for this many items.
pub(super) const KEPT_ITEMS: usize = 4_096;

#[derive(Clone, Debug)]
pub(super) struct HashedList<T> {
    /// Each item with its hash.
    items: Vec<(u64, T)>,
    /// Empty while the list is short.
    index: HashTable<u32>,
}

impl<T> Default for HashedList<T> {
    fn default() -> Self {
        Self { items: Vec::new(), index: HashTable::new() }
    }
}

impl<T> HashedList<T> {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The number of an item with this hash that passes a test.
    #[inline(always)]
    pub(super) fn find(&self, hash: u64, mut test: impl FnMut(&T) -> bool) -> Option<u32> {
        let mut matches = |(item_hash, item): &(u64, T)| *item_hash == hash && test(item);
        if self.items.len() <= UNINDEXED_ITEMS_MAX {
            return self.items.iter().position(matches).map(|at| at as u32);
        }
        self.index.find(hash, |at| matches(&self.items[*at as usize])).copied()
    }

    /// Appends an item, and returns its number.
    #[inline(always)]
    pub(super) fn push(&mut self, hash: u64, item: T) -> u32 {
        self.items.push((hash, item));
        if self.items.len() > UNINDEXED_ITEMS_MAX {
            self.extend_index();
        }
        self.items.len() as u32 - 1
    }

    #[inline(never)]
    fn extend_index(&mut self) {
        for at in self.index.len()..self.items.len() {
            self.index.insert_unique(self.items[at].0, at as u32, |at| self.items[*at as usize].0);
        }
    }

    #[inline]
    pub(super) fn clear(&mut self) {
        self.items.clear();
        if !self.index.is_empty() {
            self.clear_index();
        }
    }

    #[inline(never)]
    fn clear_index(&mut self) {
        // Clearing a table costs as much as its capacity, so one large transaction must not slow down all later ones.
        if self.index.capacity() > 8 * self.index.len().max(16) || self.index.len() > 16 * KEPT_ITEMS {
            self.index = HashTable::new();
        }
        self.index.clear();
        self.items.shrink_to(KEPT_ITEMS);
    }
}

impl<T> core::ops::Index<u32> for HashedList<T> {
    type Output = T;

    #[inline]
    fn index(&self, at: u32) -> &T {
        &self.items[at as usize].1
    }
}

impl<T> core::ops::IndexMut<u32> for HashedList<T> {
    #[inline]
    fn index_mut(&mut self, at: u32) -> &mut T {
        &mut self.items[at as usize].1
    }
}
