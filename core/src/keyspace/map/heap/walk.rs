//! Encodes the entries of a row for the wire and the log, and decodes each of them once.

extern crate alloc;

use alloc::string::String;
use alloc::vec::Vec;

use super::packed::ListItems;
use super::prefetch::PREFETCH_KEYS_MAX;
use crate::causality::{Entry, RowId};
use crate::id::Value;
use crate::replicated::chain::Ends;
use crate::replicated::map::LwwMap;
use crate::replicated::raw::encode_full_key_into;
use crate::storage::Storage;

/// A position in the slots and the packed entries of a row.
pub(crate) struct Walk<'a, S: Storage> {
    map: &'a LwwMap<S>,
    /// The sequence numbers and the numbers of the next slot and of the next packed entry.
    slot: Option<(u64, u32)>,
    part: Option<(u64, u32)>,
    later_parts: ListItems<'a>,
    /// How many packed entries have been taken.
    taken_parts: usize,
    key: Vec<u8>,
    value: String,
}

impl<S: Storage> LwwMap<S> {
    /// Starts at the first entry of a row after a sequence number. `None` with the plain map, which stores only text.
    #[inline]
    pub(crate) fn walk_keyspace(&self, row: RowId, after: u64) -> Option<Walk<'_, S>> {
        let mut later_parts = self.keyspace_reader()?.packed.row_after(row.0, after);
        let slot = self.with_seq(self.ends.get(row.at()).and_then(|ends| ends.seek(&self.slots, after)));
        Some(Walk {
            map: self,
            slot,
            part: later_parts.next(),
            later_parts,
            taken_parts: 0,
            key: Vec::new(),
            value: String::new(),
        })
    }

    #[inline]
    fn with_seq(&self, slot: Option<u32>) -> Option<(u64, u32)> {
        slot.and_then(|at| Some((self.slots.get(at as usize)?.link.seq, at)))
    }
}

impl<S: Storage> Walk<'_, S> {
    /// The sequence number and the number of the next entry.
    #[inline]
    pub(crate) fn peek(&self) -> Option<(u64, u32)> {
        match (self.slot, self.part) {
            (Some(slot), Some(part)) => Some(slot.min(part)),
            (slot, part) => slot.or(part),
        }
    }

    /// Called for each packed entry. Loads it and the later ones, a batch at a time.
    #[inline]
    fn prefetch_parts(&mut self, at: u32) {
        // Many walks end after their first entry, so the batches start with the second.
        let starts_batch = self.taken_parts % PREFETCH_KEYS_MAX == 1;
        if starts_batch && let Some(reader) = self.map.keyspace_reader() {
            let later = self.later_parts.clone().map(|(_, at)| at);
            reader.prefetch_records(core::iter::once(at).chain(later));
        }
        self.taken_parts += 1;
    }

    /// Advances past the entry that [`Walk::peek`] has returned, and returns it with its deadline.
    pub(crate) fn take(&mut self, at: u32) -> Option<(Entry<'_>, Option<u64>)> {
        let map = self.map;
        if LwwMap::<S>::is_packed(at) {
            self.prefetch_parts(at);
        }
        let record = map.record(at)?;

        let (key, deadline_us) = if LwwMap::<S>::is_packed(at) {
            self.part = self.later_parts.next();
            let reader = map.keyspace_reader()?;
            encode_full_key_into(&mut self.key, reader.key(reader.generation_at(at)?), record.id, record.name);
            (Value::Text(core::str::from_utf8(&self.key).ok()?), map.packed_deadline(&record))
        } else {
            self.slot = map.with_seq(Ends::next(&map.slots, at));
            (map.slots.get(at as usize)?.key.get(&map.texts)?, map.deadline(at))
        };

        let value = if let Some(value) = record.value { Some(value.encode_into(&mut self.value)?) } else { None };
        Some((LwwMap::<S>::entry_of(key, value, record.stamp_us), deadline_us))
    }
}
