//! Bounds the steps of long operations, so that the replica task can do its other work in between.

use std::ops::Range;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _, Value};

const STEP_ENTRIES: usize = 1_024;
pub(crate) const STEP_BYTES: usize = 1 << 20;

/// The strings that a scan reads, and that therefore count against its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    Keys,
    /// The keys and their values.
    Values,
}

/// The work that is left for one step.
#[derive(Debug)]
pub struct Budget {
    entries: usize,
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { entries: STEP_ENTRIES, bytes: STEP_BYTES }
    }
}

impl Budget {
    pub fn is_spent(&self) -> bool {
        self.entries == 0 || self.bytes == 0
    }

    pub fn spend(&mut self, entries: usize, bytes: usize) {
        self.entries = self.entries.saturating_sub(entries);
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// The slots from `first` on that one step can visit.
    pub(crate) fn slots(member: &Member<Heap>, first: u32, reading: Reading) -> Range<u32> {
        let map = &member.store().map;
        let mut budget = Self::default();
        let mut end = first;
        while end < slot_count(member) && !budget.is_spent() {
            let occupant = map.occupant(end);
            let bytes = occupant.map_or(0, |occupant| match (occupant.key, occupant.charges) {
                (_, [_, string_bytes, _]) if reading == Reading::Values && !occupant.is_head => string_bytes,
                (Value::Text(key), _) => key.len(),
                (Value::Int(_), _) => 0,
            });

            // A store of only strings uses only the even slots.
            let counts = occupant.is_some() || end.is_multiple_of(2);
            budget.spend(counts.into(), bytes);
            end += 1;
        }
        first..end
    }
}

/// How many steps an operation may take at once after it has waited for its turn. On a node that is busy with slow
/// commands, it would otherwise get almost no time, and start over after each large transaction.
pub(super) fn steps_after(waited: Duration) -> usize {
    (waited.as_millis() / 2).clamp(1, 64) as usize
}

/// The number of slots that a scan of the store has to visit.
pub(crate) fn slot_count(member: &Member<Heap>) -> u32 {
    member.keys(Now { at: Instant::ZERO, wall_us: None }).slots()
}

/// Drops a collection of `len` items, on another thread if that would take longer than a step.
pub(super) fn release(len: usize, collection: impl Send + 'static) {
    if len > 64 * STEP_ENTRIES
        && let Ok(runtime) = tokio::runtime::Handle::try_current()
    {
        runtime.spawn_blocking(move || drop(collection));
    }
}
