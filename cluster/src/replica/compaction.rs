//! Shrinks the tables of keys when larger values need the memory of their free slots.

use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Node, ServiceApi as _};
use tokio::time::Instant;

use crate::keyspace::Keyspace;

/// A compaction starts when free slots make the store exceed its share by one part in this many, which is more than
/// the largest value. It then removes nearly all. Both keep compactions rare, because they restart the running scans.
const EXCESS_PARTS: usize = 24;
/// The slots that a step removes, unless writes are faster.
const BATCH_SIZE: usize = 2_048;
const STEP_INTERVAL: Duration = Duration::from_millis(1);

/// See the [module](self).
#[derive(Default)]
pub(super) struct Compaction {
    /// When the running compaction continues.
    next_step: Option<Instant>,
}

impl Compaction {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_step
    }

    /// Takes one step of a compaction, if one is running or needed. No reply of the core may be pending.
    pub(super) fn step(&mut self, node: &mut Node<Heap>, keyspace: &mut Keyspace) {
        let Some(member) = node.member_mut() else { return };
        let map = &member.store().map;
        let Some((budget, used)) = map.budget() else { return };

        let affordable_slots = budget.bytes.saturating_sub(used) / budget.entry_bytes;
        let tolerated_slots = budget.bytes / EXCESS_PARTS / budget.entry_bytes;
        let overdue = map.free_slots().saturating_sub(affordable_slots).saturating_sub(tolerated_slots);
        if overdue == 0 && self.next_step.is_none_or(|at| Instant::now() < at) {
            return;
        }

        let moved_keys = map.moved_keys();
        let has_compacted = member.compact_slots(BATCH_SIZE + overdue);
        // Under steady deletions, a few slots are always free.
        let continues = has_compacted && member.store().map.free_slots() >= BATCH_SIZE;
        self.next_step = continues.then(|| Instant::now() + STEP_INTERVAL);

        // A key may have moved to a slot that a running scan has passed, and the scan would miss it.
        if member.store().map.moved_keys() != moved_keys {
            keyspace.restart_scans();
        }
    }
}
