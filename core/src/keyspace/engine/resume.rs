//! Resumes the keyspace from a log, and converts a log that it did not write.
//!
//! Every record version replays into the keyspace. A log of the plain map only has no clock records, and so no
//! deadlines: each of its TTLs starts again, as it did with every process of the plain map. A checkpoint then stores
//! the result. Until that is complete, the older batches stay, and each start converts them again.

use super::{Context, Engine};
use crate::causality::Dot;
use crate::journal::{Clock, Clocks};
use crate::replicated::Product;
use crate::time::Now;

impl<S: Product> Context<'_, S> {
    /// Raises all horizons and schedules a resync pass, because earlier deletions may have left no tombstone, either
    /// here or on a peer.
    fn distrust_history(&mut self) {
        for (row, state) in self.replica.causality.rows.iter() {
            self.replica.store.map.raise_horizon(Dot { row, seq: state.highest() });
        }
        self.state.resync.add_task_for_any_peer(self.now);
    }
}

impl<S: Product> Engine<S> {
    /// Applies a clock record during recovery.
    pub(crate) fn recover_keyspace_clock(&mut self, clock: Clock, is_first: bool) {
        // Values that have reached their deadline stay visible for now.
        let map = &mut self.replica.store.map;
        map.set_time(clock.uptime_us, false);

        // The entries before the first clock were written by the plain map. Their TTLs started with the conversion.
        if is_first {
            map.restart_keyspace_lifetimes();
        }
    }

    /// Resumes the uptime clock and schedules a resync pass. Called after recovery, once the new incarnation has
    /// started and the members are restored. A log of the plain map has no `clocks`. Does nothing without the keyspace.
    pub(crate) fn resume_keyspace(&mut self, clocks: Option<Clocks>, now: Now) {
        let Some(mut cx) = self.context(now.at) else { return };
        match clocks {
            Some(clocks) => cx.resume_uptime(clocks, now.wall_us),
            None => cx.start_uptime(),
        }
        cx.distrust_history();
    }

    /// Starts the checkpoint that converts a log of an older record version. The plain map refuses the log from then
    /// on.
    pub(crate) fn convert_log_to_keyspace(&mut self) {
        if let Some(journal) = self.journal.as_deref_mut() {
            journal.restart();
        }
    }
}
