//! The order of changes: dots, version vectors, digests, hybrid logical clocks.
//!
//! Every local change gets a *dot*: (node, epoch, sequence number). One node in one epoch is a *row*; the version
//! vector has one frontier per row. This module does not know which change a dot identifies.

mod clock;
mod digest;
mod dormant;
mod entry;
#[doc(hidden)]
pub mod packed;
mod rows;

pub(crate) use clock::HybridClock;
pub use digest::Sum;
pub use entry::{Arg, Entry, Tag};
pub(crate) use rows::{Mark, Rows};
pub use rows::{Row, RowId, RowRefused, WINDOW};

use crate::id::Members;
use crate::storage::{Limits, Storage};

/// The id of a change: the `seq`-th change of a row, counted from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Dot {
    /// The node and epoch that made the change.
    pub row: RowId,
    /// The sequence number within the row.
    pub seq: u64,
}

/// The dots of a row in `(after, last]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Range {
    pub(crate) row: RowId,
    pub(crate) after: u64,
    pub(crate) last: u64,
}

impl Range {
    pub(crate) const fn of(dot: Dot) -> Self {
        Self { row: dot.row, after: dot.seq.saturating_sub(1), last: dot.seq }
    }
}

/// Members, version vector and clock: the context available to a data type when it merges an entry.
#[derive(Clone)]
pub struct Causality<S: Storage> {
    #[doc(hidden)]
    /// The cluster.
    pub members: Members<S>,
    #[doc(hidden)]
    /// The version vector.
    pub rows: Rows<S>,
    #[doc(hidden)]
    /// Issues timestamps for last-writer-wins.
    pub clock: HybridClock,
}

opaque_debug!(impl[S: Storage] Causality<S>, "Causality");

impl<S: Storage> Causality<S> {
    #[doc(hidden)]
    /// Creates the empty initial state. Timestamps more than `max_clock_ahead_us` ahead of the wall clock do not
    /// advance the clock.
    #[inline(always)]
    #[must_use]
    pub fn new(limits: &Limits, max_clock_ahead_us: u64) -> Self {
        Self {
            members: Members::new(limits.nodes, limits.id_bytes),
            rows: Rows::new(limits.rows),
            clock: HybridClock::new(max_clock_ahead_us),
        }
    }

    /// Looks up a row by name (`n1` or `n1@7`) without creating it. O(log members + log rows).
    #[must_use]
    pub fn find_row(&self, name: &str) -> Option<RowId> {
        let (node, incarnation) = self.members.find_row(name)?;
        self.rows.find(node, incarnation)
    }

    /// Returns the node id and epoch of a row.
    #[must_use]
    pub fn name(&self, row: RowId) -> (&str, u64) {
        let row = self.rows.get(row);
        (self.members.id(row.node), row.epoch)
    }
}
