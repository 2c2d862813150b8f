//! The index behind `SCAN`: the keys of each database, ordered by a fixed hash of their names.
//!
//! A cursor is a position in that order. It therefore needs no state and is valid on every node, and a scan returns
//! each key that exists throughout exactly once. The index is built on first use, and released when it is idle.

use std::collections::BTreeSet;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{COUNTER_DATABASE, Key, View};
use rumormill_core::{Instant as CoreInstant, Member, Now, ServiceApi as _, Value};
use tokio::time::Instant;

/// Slots that one step of the build visits.
const BUILD_BATCH_SIZE: u32 = 4_096;
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The position of a key in a scan. All nodes of a cluster must agree on it, so the function must not change.
pub fn position_of(key: &Key<'_>) -> u32 {
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
        (product >> 64) as u64 ^ product as u64
    };

    let name = key.as_str().as_bytes();
    let (words, rest) = name.as_chunks::<8>();
    let hash = words.iter().fold(!(name.len() as u64), |hash, word| mix(hash, u64::from_le_bytes(*word)));
    let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    (mix(mix(hash, last), 0) >> 32) as u32
}

/// An entry of the index has a key's position in its upper half, and the key's slot in its lower half.
fn entry(position: u32, slot: u32) -> u64 {
    u64::from(position) << 32 | u64::from(slot)
}

/// The key that an entry stands for, unless its slot has been reused.
fn key_of<'a>(view: View<'a, Heap>, database: u8, entry: u64) -> Option<Key<'a>> {
    view.key_in(entry as u32).filter(|key| key.database() == database && u64::from(position_of(key)) == entry >> 32)
}

/// The keys of each database, in the order of `SCAN`.
#[derive(Debug, Default)]
pub struct ScanIndex {
    databases: [BTreeSet<u64>; COUNTER_DATABASE as usize],
    /// The slots that the build has visited; `u32::MAX` once it is complete.
    built_slots: u32,
    /// `None` while the index is released.
    used_at: Option<Instant>,
}

impl ScanIndex {
    /// Whether [`ScanIndex::update`] needs the store's events.
    pub(super) fn is_active(&self) -> bool {
        self.used_at.is_some()
    }

    /// Updates the key to which a changed entry of the store belongs.
    pub(super) fn update(&mut self, member: &Member<Heap>, stored_key: Value<'_>) {
        if !self.is_active() {
            return;
        }
        let Some(key) = Key::of_entry(stored_key) else { return };
        let database = key.database();
        let position = position_of(&key);
        let Some(entries) = self.databases.get_mut(usize::from(database)) else { return };

        // Slots do not depend on the time.
        let view = member.keys(Now { at: CoreInstant::ZERO, wall_us: None });

        // The key's previous slot is unknown, so all outdated entries of its position are removed.
        let same_position = entry(position, 0)..=entry(position, u32::MAX);
        entries.extract_if(same_position, |entry| key_of(view, database, *entry).is_none()).for_each(drop);
        if let Some(slot) = view.slot_of(&key) {
            entries.insert(entry(position, slot));
        }
    }

    /// Releases the index. The next scan builds it again.
    pub(super) fn clear(&mut self) {
        if self.is_active() {
            let released = std::mem::take(self);
            // Freeing the index of millions of keys would stall the node.
            tokio::task::spawn_blocking(move || drop(released));
        }
    }

    pub(super) fn release_if_idle(&mut self) {
        if self.used_at.is_some_and(|used_at| used_at.elapsed() >= IDLE_TIMEOUT) {
            self.clear();
        }
    }

    /// Indexes the next batch of slots, and returns whether the index is complete.
    pub fn build(&mut self, view: View<'_, Heap>) -> bool {
        self.used_at = Some(Instant::now());
        let end = view.slots().min(self.built_slots.saturating_add(BUILD_BATCH_SIZE));
        for (slot, key) in (self.built_slots..end).filter_map(|slot| Some((slot, view.key_in(slot)?))) {
            if let Some(entries) = self.databases.get_mut(usize::from(key.database())) {
                entries.insert(entry(position_of(&key), slot));
            }
        }

        self.built_slots = if end == view.slots() { u32::MAX } else { end };
        self.built_slots == u32::MAX
    }

    /// Visits keys from `cursor` on until `visit` returns false, and then the remaining keys of the same position.
    /// Returns the next cursor, or 0 at the end. The index must be complete.
    pub fn page(
        &self,
        view: View<'_, Heap>,
        database: u8,
        cursor: u64,
        mut visit: impl FnMut(&Key<'_>) -> bool,
    ) -> u64 {
        let Some(entries) = self.databases.get(usize::from(database)) else { return 0 };
        let Ok(cursor) = u32::try_from(cursor) else { return 0 };

        let mut last_position = None;
        for &entry in entries.range(entry(cursor, 0)..) {
            let position = entry >> 32;
            if last_position.is_some_and(|last| last < position) {
                return position;
            }

            let Some(key) = key_of(view, database, entry) else { continue };
            let wants_more = visit(&key);
            if !wants_more {
                last_position = Some(position);
            }
        }
        0
    }
}
