//! Counts stale reads: main-phase reads that missed a change which some node had acknowledged before the read was
//! invoked.
//!
//! Eventual consistency permits stale reads, so this checker never fails a run. Changes lost with a killed process do
//! not make a read stale. Each data type defines what a read must return.

use super::view::View;
use super::{Checker, Figures, Found};

/// Wraps a data type's implementation of this checker.
pub(crate) const fn checker(run: fn(&View<'_>) -> Found) -> Checker {
    Checker { name: "staleness", meaning: "counts reads that miss a previously acknowledged change; never fails", run }
}

/// Builds the result from the number of reads and of stale reads.
pub(crate) fn findings((reads, stale): (usize, usize)) -> Found {
    Found { figures: Figures::Reads { reads, stale }, ..Found::default() }
}
