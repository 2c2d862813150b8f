//! Saves the peers' changes on demand, for a driver that tells their author when they are durable.

use super::Journal;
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
}

impl<S: Storage> Journal<S> {
    /// See [`ServiceApi::save_now`](crate::ServiceApi::save_now). A ticket is the first batch that can satisfy it.
    pub(crate) fn save_now(&mut self, now: Instant) -> u64 {
        if self.demand.is_none() {
            self.demand = S::Chosen::new(Demand { written: 0, durable: 0, logged: None });
        }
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

    pub(crate) fn has_saved(&self, ticket: u64) -> bool {
        self.has_whole_state() || ticket <= self.demand.as_deref().map_or(0, |demand| demand.durable)
    }

    /// Until the next checkpoint, only the last batch of the current one is complete.
    pub(super) fn reset_demand(&mut self) {
        if let Some(demand) = self.demand.as_deref_mut() {
            demand.written = demand.durable;
            demand.logged = None;
        }
    }
}
