//! The documented limits that a search recognizes. docs/guarantees.md#limits describes them.
//!
//! In most, a write escapes a deletion: the members purge the tombstone, because nothing shows that the write can still
//! arrive. The search marks such a write when it arrives, and from then on lets it survive. All other invariants still
//! apply, so the nodes must converge on it. The exception is [`Limit::SkippedDeletion`], which excuses only one node, and
//! only while that node is missing a later write.

use std::fmt;

use super::sets::NodeSet;

/// The reason why a write may survive its deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Limit {
    DeadSender,
    RemovedSender,
    UnsavedDeletion,
    LateCopy,
    SkippedDeletion,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DeadSender => "a dead process's late write reaches a node that has restarted without the deletion",
            Self::RemovedSender => "a removed node's write, which the deleting node never saw, arrives after the purge",
            Self::UnsavedDeletion => "a crash keeps a write that was waiting for the disk, but not its deletion",
            Self::LateCopy => "a late copy of a deleted value beats an older write that has survived the deletion",
            Self::SkippedDeletion => "a deleted value shows until the write that replaced its deletion arrives",
        })
    }
}

/// The events in the life of a write by which the limits are recognized.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Fate {
    /// For a deletion, the nodes that had it and lost it in a crash.
    pub(super) lost_by: NodeSet,
    /// For a deletion that a value has replaced, the nodes that have received only a skip for it, which names no key.
    pub(super) skipped_by: NodeSet,
    /// For a value, whether it has become visible on a node that had skipped its deletion.
    pub(super) is_shown_after_skip: bool,
    /// For a value, whether it was deleted by a node that had not applied it.
    pub(super) is_deleted_unseen: bool,
    /// For a value, whether its author received its deletion while the value was waiting for the disk.
    pub(super) is_deleted_while_staged: bool,
    /// For a value, the limit by which it has escaped its deletion.
    pub(super) escape: Option<Limit>,
}

impl Fate {
    /// Packs the fate into one integer, which is 0 if nothing has happened.
    pub(super) fn word(self) -> u64 {
        let escape = self.escape.map_or(0, |limit| limit as u64 + 1);
        let flags = u64::from(self.is_shown_after_skip) << 2
            | u64::from(self.is_deleted_while_staged) << 1
            | u64::from(self.is_deleted_unseen);
        u64::from(self.skipped_by.bits()) << 32 | u64::from(self.lost_by.bits()) << 16 | flags << 8 | escape
    }
}
