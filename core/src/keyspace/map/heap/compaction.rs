//! Moves keys from the end of the tables into free slots, so that the tables can return their memory.
//!
//! A scan in several steps could miss a key that moves. Only the driver starts a compaction, and its scans start again
//! when [`LwwMap::moved_keys`] has changed.

use crate::replicated::map::LwwMap;
use crate::replicated::map::slot::{Stored, owner};
use crate::storage::{Index as _, Storage, Texts as _};

impl<S: Storage> LwwMap<S> {
    #[doc(hidden)]
    /// How often a key has changed its slot.
    #[must_use]
    pub fn moved_keys(&self) -> u64 {
        self.keyspace_reader().map_or(0, |reader| reader.packed.moved_keys)
    }

    /// Removes up to `count` free slots from each table, and returns whether there were any.
    pub(in crate::keyspace) fn compact(&mut self, count: usize) -> bool {
        let before = self.free_slots();
        for _ in 0..count.min(self.free.len as usize) {
            let last = self.slots() - 1;
            if !self.slots[last as usize].is_free() {
                self.move_slot(last, self.free.first);
            }
            self.drop_last_slot();
        }

        if let Some(mut editor) = self.editor() {
            editor.compact(count);
        }
        self.free_slots() < before
    }

    /// Moves an entry to a free slot. It keeps its position in every tree and queue.
    fn move_slot(&mut self, from: u32, to: u32) {
        let mut slot = self.slots[from as usize].clone();
        let Some(key) = slot.key.get(&self.texts) else { return };
        let hash = self.secret_hash(key);
        let row = slot.row();
        let is_tombstone = slot.is_tombstone();

        // Point the indexes and the arena to the new slot.
        self.index.remove(hash, from, |_| 0);
        let is_indexed = self.index.insert(hash, to, |_| 0);
        debug_assert!(is_indexed, "the index must have space after the removal");
        if !is_tombstone && let Some(reserved) = self.reserved.as_deref_mut() {
            reserved.names.move_slot(key, from, to);
        }
        for (stored, is_value) in [(&mut slot.key, false), (&mut slot.value, true)] {
            if let Some(handle) = stored.handle_mut() {
                self.texts.set_owner(handle, owner(to, is_value));
            }
        }

        self.free.take(&mut self.slots, to);
        self.slots[to as usize] = slot;
        self.ends[row.at()].move_entry(&mut self.slots, from, to);
        if is_tombstone {
            self.tombstones.note_moved(&mut self.slots, to);
        }

        let vacated = &mut self.slots[from as usize];
        vacated.key = Stored::NOTHING;
        vacated.value = Stored::NOTHING;
        self.free.add(&mut self.slots, from, 0);

        if let Some(lifetimes) = self.lifetimes.as_deref_mut() {
            lifetimes.move_slot(from, to);
            lifetimes.packed.moved_keys += 1;
        }
        self.invalidate_keyspace_cursors();
    }
}
