//! Writes that skip staging, so that the disks of the other members can save them while this node's disk does.
//!
//! Such a write is merged and announced at once, and is never rolled back. A crash can lose it although peers have it.
//! No dot is reused nevertheless, because each start of the keyspace begins a new epoch.

use crate::causality::Dot;
use crate::engine::Engine;
use crate::journal::Journal;
use crate::replicated::Product;
use crate::time::Instant;

/// A larger write is always staged, so that a disk without space for it rejects only that write.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// Once this much waits for the next batch, writes are staged again, and so wait for the disk.
const BACKLOG_BYTES_MAX: usize = 2 << 20;

impl<S: Product> Engine<S> {
    /// See [`ServiceApi::skip_staging`](crate::ServiceApi::skip_staging).
    pub(in crate::keyspace) fn skip_staging(&mut self, is_allowed: bool) {
        if let Some(state) = self.keyspace.as_deref_mut() {
            state.may_skip_staging = is_allowed;
        }
    }

    /// Runs an atomic `write` of about this many bytes, without staging if that is allowed.
    #[inline]
    pub(super) fn unstaged_if_allowed<T>(
        &mut self,
        bytes: usize,
        now: Instant,
        write: impl FnOnce(&mut Self) -> T,
    ) -> T {
        // Without space to log the entries that it frees, a write could fail halfway.
        let keeps_up = |journal: &Journal<S>| journal.unstaged_bytes() < BACKLOG_BYTES_MAX && !journal.is_crowded();
        let is_allowed = self.keyspace.as_deref().is_some_and(|state| state.may_skip_staging)
            && bytes <= WRITE_BYTES_MAX
            && self.replica.is_stage_idle()
            && self.journal.as_deref().is_some_and(keeps_up);
        let first =
            self.replica.own_row().filter(|_| is_allowed).map(|row| Dot { row, seq: self.replica.own_seq() + 1 });

        if first.is_some() {
            self.replica.skip_stage(true);
        }
        let written = write(self);
        if let Some(first) = first {
            self.end_unstaged_write(first, bytes, now);
        }
        written
    }

    fn end_unstaged_write(&mut self, first: Dot, bytes: usize, now: Instant) {
        self.replica.skip_stage(false);
        if let Some(journal) = self.journal.as_deref_mut()
            && self.replica.own_seq() >= first.seq
        {
            journal.note_unstaged(first, bytes, now);
            self.replica.set_saved(false);
        }
    }
}
