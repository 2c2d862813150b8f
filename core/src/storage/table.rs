//! Tables with one item per member.

use super::Buf;

/// A table with one item per member. In a large cluster a node modifies few items, so a storage that runs many nodes in
/// one process may store only the modified ones. Every [`Buf`] implements this trait by storing all items.
pub trait PeerTable<T: Copy + 'static>: Clone {
    /// An empty table for `limit` items.
    fn for_items(limit: usize) -> Self;
    /// Fills an empty table with copies of `item`, once.
    fn fill_with(&mut self, len: usize, item: T);
    /// Fills an empty table, once. `make` computes each item from `context` and the item's index. It may also be called
    /// later with a clone of `context`, and must then return the same item.
    fn fill_from<C: Clone + 'static>(&mut self, len: usize, context: &C, make: impl Fn(&C, u32) -> T + Copy + 'static);
    /// Appends an item unless the table is full.
    fn grow(&mut self, item: T);
    /// The number of items.
    fn count(&self) -> usize;
    /// Returns a copy of an item.
    fn item(&self, at: usize) -> Option<T>;
    /// Returns an item for modification.
    ///
    /// # Panics
    /// If `at` is out of range.
    fn item_mut(&mut self, at: usize) -> &mut T;
    /// Replaces an item. Does nothing if `at` is out of range.
    #[inline(always)]
    fn set_item(&mut self, at: usize, item: T) {
        if at < self.count() {
            *self.item_mut(at) = item;
        }
    }
    /// Swaps two items.
    fn swap_items(&mut self, one: usize, other: usize);
    /// Iterates over the possibly modified items with their indices, starting at `first` and wrapping around.
    fn touched_from(&self, first: u32) -> impl Iterator<Item = (u32, T)>;
    /// Iterates over the possibly modified items.
    fn all_touched(&self) -> impl Iterator<Item = &T>;
}

impl<T: Copy + 'static, B: Buf<T>> PeerTable<T> for B {
    #[inline(always)]
    fn for_items(limit: usize) -> Self {
        Self::with_limit(limit)
    }

    #[inline(always)]
    fn fill_with(&mut self, len: usize, item: T) {
        self.fill_to(len, item);
    }

    #[inline(always)]
    fn fill_from<C: Clone + 'static>(&mut self, len: usize, context: &C, make: impl Fn(&C, u32) -> T + Copy + 'static) {
        for at in 0..len as u32 {
            // Cannot fail: the table has capacity for every item.
            let _ = self.push(make(context, at));
        }
    }

    fn grow(&mut self, item: T) {
        // Cannot fail: the table has capacity for every node.
        let _ = self.push(item);
    }

    #[inline(always)]
    fn count(&self) -> usize {
        self.len()
    }

    #[inline(always)]
    fn item(&self, at: usize) -> Option<T> {
        self.get(at).copied()
    }

    #[inline(always)]
    fn item_mut(&mut self, at: usize) -> &mut T {
        &mut self[at]
    }

    #[inline(always)]
    fn swap_items(&mut self, one: usize, other: usize) {
        super::swap(self, one, other);
    }

    #[inline(always)]
    fn touched_from(&self, first: u32) -> impl Iterator<Item = (u32, T)> {
        let len = self.len() as u32;
        (0..len).filter_map(move |step| {
            let at = (first % len + step) % len;
            Some((at, *self.get(at as usize)?))
        })
    }

    #[inline(always)]
    fn all_touched(&self) -> impl Iterator<Item = &T> {
        self.iter()
    }
}
