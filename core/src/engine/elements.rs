//! Lists the elements of a named set.

use super::Engine;
use crate::replicated::{Named, Product, ReservedKey};

/// Sets with up to this many entries are sorted on the stack.
const SMALL_SET: usize = 64;

impl<S: Product> Engine<S> {
    /// The elements of a set, each once, in the order of their slots. That is mostly the order of insertion.
    pub(crate) fn elements<'s>(&'s self, set: &'s str) -> impl Iterator<Item = &'s str> {
        let map = &self.replica.store.map;

        // A small set is found through the index and sorted. Otherwise all slots are scanned.
        let mut small = heapless::Vec::<u32, SMALL_SET>::new();
        let mut is_small = false;
        if S::ADJUSTABLE {
            let collected = map.named(Named::Set(set)).try_for_each(|at| small.push(at));
            is_small = collected.is_ok();
        }
        if is_small {
            small.sort_unstable();
        }

        let count = if is_small { small.len() as u32 } else { map.slots() };
        (0..count).filter_map(move |step| {
            let at = if is_small { *small.get(step as usize)? } else { step };
            let (key, Some(_), _) = map.outline(at)? else { return None };
            let Some(ReservedKey::Element { set: found, element, .. }) = ReservedKey::of(key) else { return None };
            // An element has an entry for each of its writers.
            let is_first_entry = || self.first_slot_of(&Named::Element { set, element }) == Some(at);
            (found == set && is_first_entry()).then_some(element)
        })
    }
}
