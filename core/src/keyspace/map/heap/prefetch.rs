//! Loads the entries of several keys into the processor's cache together.
//!
//! A lookup is a chain of cache misses: bucket, index entry, slot, strings. Taking the same step for all keys before
//! the next one lets the processor overlap their misses. Safe Rust has no prefetch instruction, so the memory is read.

use crate::keyspace::typed_entry::typed_key_in;
use crate::replicated::chain::Linked;
use crate::replicated::map::LwwMap;
use crate::storage::{Index as _, Storage};

/// The number of keys that one call of [`View::prefetch`](crate::typed::View::prefetch) handles.
pub const PREFETCH_KEYS_MAX: usize = 32;
const CACHE_LINE_BYTES: usize = 64;
/// The hardware prefetches the rest of a longer value.
const VALUE_LINES: usize = 3;

/// Evaluates all items, although their values are not needed.
#[inline]
pub(super) fn load(items: impl Iterator<Item = u32>) {
    core::hint::black_box(items.fold(0, u32::wrapping_add));
}

/// Loads the cache lines of the first `len_max` bytes.
#[inline]
pub(in crate::keyspace) fn load_lines(bytes: &[u8], len_max: usize) {
    load(bytes[..bytes.len().min(len_max)].iter().step_by(CACHE_LINE_BYTES).map(|byte| u32::from(*byte)));
}

/// Loads the parents and children of some items of a tree.
pub(in crate::keyspace) fn load_neighbours<T: Linked>(items: &[T], of: &[u32]) {
    // A missing neighbour is clamped, because a mispredicted branch would end the overlap of the loads.
    let last = items.len().saturating_sub(1);
    let neighbours = of.iter().filter_map(|at| items.get(*at as usize)).flat_map(|item| item.link().neighbours());
    load(neighbours.map(|at| items.get(last.min(at as usize)).map_or(0, |item| item.link().note)));
}

impl<S: Storage> LwwMap<S> {
    /// Prepares for merging up to [`PREFETCH_KEYS_MAX`] entries, given their encoded keys.
    #[inline(never)]
    pub(crate) fn prefetch_keyspace_entries<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        let mut hashes = heapless::Vec::<_, PREFETCH_KEYS_MAX>::new();
        let mut previous: &[u8] = &[];
        for key in keys.take(PREFETCH_KEYS_MAX).map(typed_key_in) {
            // The parts of a collection often follow each other.
            if !key.is_empty() && key != previous {
                let _ = hashes.push(self.secret_hash_bytes(key));
                previous = key;
            }
        }

        if hashes.len() > 1 {
            self.prefetch(&hashes, true);
        }
    }

    /// `hashes` come from [`LwwMap::secret_hash`]. `writes` includes the slots that an overwrite relinks.
    pub(in crate::keyspace) fn prefetch(&self, hashes: &[u64], writes: bool) {
        self.index.prefetch(hashes);
        if let Some(reader) = self.keyspace_reader() {
            reader.prefetch(hashes);
        }

        let all = hashes.iter().take(PREFETCH_KEYS_MAX).filter_map(|hash| self.index.find(*hash, |_| true));
        let found: heapless::Vec<u32, PREFETCH_KEYS_MAX> = all.collect();
        let slots = || found.iter().filter_map(|at| self.slots.get(*at as usize));
        // A slot can span two cache lines.
        load(slots().map(|slot| slot.link.note ^ slot.key.bytes(&self.texts).len() as u32));
        load(found.iter().map(|at| self.is_hidden_in_keyspace(*at).into()));

        let byte = |bytes: &[u8], at: usize| {
            bytes.get(at.min(bytes.len().saturating_sub(1))).map_or(0, |byte| u32::from(*byte))
        };
        load(slots().map(|slot| {
            let key = slot.key.bytes(&self.texts);
            let value = slot.value.bytes(&self.texts);
            let value_lines: u32 = (0..VALUE_LINES).map(|line| byte(value, line * CACHE_LINE_BYTES)).sum();
            value_lines + byte(key, 0) + byte(key, usize::MAX)
        }));

        if writes {
            load_neighbours(&self.slots, &found);
            if let Some(lifetimes) = self.lifetimes.as_deref() {
                lifetimes.prefetch(&found);
            }
        }
    }
}
