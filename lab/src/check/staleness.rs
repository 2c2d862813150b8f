//! Counts stale reads: main-phase reads that missed a change which some node had acknowledged before the read was
//! invoked.
//!
//! Eventual consistency permits stale reads, so this checker never fails a run. Changes lost with a killed process do
//! not make a read stale. Each data type defines what a read must return.
//!
//! Maelstrom does not count stale reads.

use super::view::View;
use super::{Checker, Figures, Found};

/// Wraps a data type's implementation of this checker.
pub(crate) const fn checker(run: fn(&View<'_>) -> Found) -> Checker {
    Checker { name: "staleness", run }
}

/// The reads of the main phase, and the stale ones among them.
#[derive(Debug, Default)]
pub(crate) struct ReadCounts {
    pub(super) reads: usize,
    pub(super) stale: usize,
}

impl ReadCounts {
    pub(crate) fn record(&mut self, is_stale: bool) {
        self.reads += 1;
        self.stale += usize::from(is_stale);
    }

    pub(crate) fn findings(self) -> Found {
        Found { figures: Figures::Reads(self), ..Found::default() }
    }
}
