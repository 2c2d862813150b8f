//! Remembers which peers have supplied the changes that wait for the disk, so that no push returns to its source.

use crate::id::NodeIndex;
use crate::storage::{Buf as _, Limits, Storage};

#[derive(Clone, Copy)]
struct StagedSource {
    /// The change's [index](crate::replicated::Replica::staged_index).
    index: u64,
    peer: NodeIndex,
}

/// The sources of up to [`Limits::rumors`] staged changes, by ascending index.
#[derive(Clone)]
pub(super) struct StagedSources<S: Storage>(S::PerRumor<StagedSource>);

impl<S: Storage> StagedSources<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self(S::PerRumor::with_limit(limits.rumors))
    }

    pub(super) fn record(&mut self, index: u64, peer: NodeIndex) {
        // If the table is full, the peer may get its own change back, which is harmless.
        let _ = self.0.push(StagedSource { index, peer });
    }

    pub(super) fn get(&self, index: u64) -> Option<NodeIndex> {
        let at = self.0.binary_search_by_key(&index, |source| source.index).ok()?;
        Some(self.0[at].peer)
    }

    /// Drops the sources of the changes that were committed or rolled back.
    pub(super) fn drop_up_to(&mut self, commit_index: u64) {
        let dropped = self.0.partition_point(|source| source.index <= commit_index);
        self.0.copy_within(dropped.., 0);
        self.0.truncate(self.0.len() - dropped);
    }
}
