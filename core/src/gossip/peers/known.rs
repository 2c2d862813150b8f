//! The known part of one peer's version vector.

use crate::causality::{Row, RowId};
use crate::id::NodeIndex;
use crate::storage::{Buf, Storage};

/// A cache slot for one peer's version vector. `used` orders the slots for LRU eviction.
#[derive(Clone)]
pub(super) struct Known<S: Storage> {
    pub(super) peer: Option<NodeIndex>,
    pub(super) used: u64,
    pub(super) frontiers: S::PerRow<u64>,
}

impl<S: Storage> Known<S> {
    pub(super) fn new(rows: usize) -> Self {
        Self { peer: None, used: 0, frontiers: S::PerRow::with_limit(rows) }
    }

    pub(super) fn clear(&mut self) {
        self.frontiers.clear();
    }

    pub(super) fn learn(&mut self, row: RowId, frontier: u64) {
        if let Some(known) = self.frontiers.grown_to(row.at(), 0) {
            *known = (*known).max(frontier);
        }
    }

    pub(super) fn holds(&self, id: RowId, row: &Row) -> bool {
        self.frontiers.get(id.at()).copied().unwrap_or(0) >= row.frontier
    }
}
