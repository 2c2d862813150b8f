//! Saves changes on demand, for a driver that reports when they are durable: those of the peers, and local ones that
//! have skipped staging.

use super::Journal;
use crate::causality::Dot;
use crate::storage::{Part as _, Storage};
use crate::time::Instant;

/// A batch is *complete* if the log has the whole state once that batch is durable.
#[derive(Clone)]
pub(super) struct Demand<S: Storage> {
    /// The number of the latest complete batch, and of the latest one that is durable.
    pub(super) written: u64,
    pub(super) durable: u64,
    /// During a checkpoint: for each row, the dot up to which the whole log has the state. Each batch starts with the
    /// entries beyond it, which would otherwise wait for the end of the checkpoint.
    pub(super) logged: Option<S::PerRow<u64>>,
    /// The local changes that have skipped staging and are in no batch yet, and those of the latest batch.
    pub(super) unstaged: Option<Unstaged>,
    pub(super) unstaged_before: Option<Unstaged>,
}

/// The local changes from a dot on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unstaged {
    pub(super) first: Dot,
    bytes: usize,
}

impl<S: Storage> Journal<S> {
    /// See [`ServiceApi::save_now`](crate::ServiceApi::save_now). A ticket is the first batch that can satisfy it.
    pub(crate) fn save_now(&mut self, now: Instant) -> u64 {
        self.start_demand();
        if self.has_whole_state() {
            return 0;
        }

        // A complete batch is in flight, and nothing has changed since it was written.
        if let Some(demand) = self.demand.as_deref()
            && self.progress.save_at.is_none()
            && demand.written > demand.durable
        {
            return demand.written;
        }

        self.expedite(now);
        self.next
    }

    fn start_demand(&mut self) {
        if self.demand.is_none() {
            let demand = Demand { written: 0, durable: 0, logged: None, unstaged: None, unstaged_before: None };
            self.demand = S::Chosen::new(demand);
        }
    }

    /// Records local changes that have skipped staging. They are written on demand, or as soon as a peer's.
    #[cfg(feature = "alloc")]
    pub(crate) fn note_unstaged(&mut self, first: Dot, bytes: usize, now: Instant) {
        self.start_demand();
        if let Some(demand) = self.demand.as_deref_mut() {
            demand.unstaged.get_or_insert(Unstaged { first, bytes: 0 }).bytes += bytes;
        }
        self.progress.save_at.get_or_insert(now.plus_ms(super::WRITE_DELAY_MS));
    }

    /// The bytes of the unstaged changes that wait for a batch.
    #[cfg(feature = "alloc")]
    pub(crate) fn unstaged_bytes(&self) -> usize {
        self.demand.as_deref().and_then(|demand| demand.unstaged).map_or(0, |unstaged| unstaged.bytes)
    }

    pub(crate) fn has_saved(&self, ticket: u64) -> bool {
        self.has_whole_state() || ticket <= self.demand.as_deref().map_or(0, |demand| demand.durable)
    }

    /// Leaves the unstaged changes of a batch that was not written to the next one.
    pub(super) fn return_unstaged(&mut self) {
        if let Some(demand) = self.demand.as_deref_mut()
            && let Some(Unstaged { first, bytes }) = demand.unstaged_before.take()
        {
            let later_bytes = demand.unstaged.map_or(0, |later| later.bytes);
            demand.unstaged = Some(Unstaged { first, bytes: bytes + later_bytes });
        }
    }

    /// Until the next checkpoint, only the last batch of the current one is complete.
    pub(super) fn reset_demand(&mut self) {
        if let Some(demand) = self.demand.as_deref_mut() {
            demand.written = demand.durable;
            demand.logged = None;
        }
    }
}
