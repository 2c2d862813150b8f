//! Lists the elements of a named set.

use super::Engine;
use crate::replicated::{Named, Product, ReservedKey};

/// Sets with up to this many entries are sorted on the stack.
const SMALL_SET: usize = 64;

impl<S: Product> Engine<S> {
    /// The elements of a set, each once. A small set is mostly in the order of insertion, and a larger one in no
    /// particular order. O(entries of the set · log keys) on the heap.
    pub(crate) fn elements<'s>(&'s self, set: &'s str) -> impl Iterator<Item = &'s str> {
        let map = &self.replica.store.map;

        let mut slots = map.named(Named::Set(set));
        let mut first: heapless::Vec<u32, SMALL_SET> = slots.by_ref().take(SMALL_SET).collect();
        first.sort_unstable();

        first.into_iter().chain(slots).filter_map(move |at| {
            let (key, ..) = map.outline(at)?;
            let Some(ReservedKey::Element { element, .. }) = ReservedKey::of(key) else { return None };
            // An element has an entry for each of its writers.
            let is_first_entry = self.first_slot_of(&Named::Element { set, element }) == Some(at);
            is_first_entry.then_some(element)
        })
    }
}
