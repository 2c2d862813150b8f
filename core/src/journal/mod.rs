//! Tracks what is on a node's disk and decides what to write next.
//!
//! The state is persisted as a *log*: batches of records, numbered from 1. A batch contains this node's changes since
//! the previous batch, plus any other state that the disk is missing. The disk is treated like a peer whose version
//! vector is known exactly: the missing entries are computed from that vector, so no queue is needed.
//!
//! Records are immutable, so the log accumulates superseded entries. When the log reaches a few times the size of the
//! state, the journal treats the disk as empty and rewrites the whole state (a *checkpoint*), interleaved with new
//! changes. Batches before a completed checkpoint are obsolete. Merging is idempotent and commutative, so a log with a
//! partial checkpoint or duplicate entries recovers to the same state.
//!
//! At most one batch is in flight. Writing it (`batch.rs`) advances the bookkeeping as if it were durable, and keeps a
//! copy of the previous values. The driver then confirms the batch, or rejects it, which restores that copy. What the
//! node may reveal, such as its incarnation, changes only with the confirmation.
//!
//! This module does no I/O and is independent of clients and peers.

mod batch;
mod demand;
mod places;
pub(crate) mod record;

use crate::causality::packed::pack;
use crate::causality::{Entry, RowId, Rows};
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;

use places::Places;
pub(crate) use record::{
    Clock, Clocks, Entries, Ids, Incarnation, KEYSPACE_VERSION, PLAIN_VERSION, RowName, TIMED_PLAIN_VERSION,
};
pub use record::{Record, Records};

/// Maximum delay before a peer's change is written, in milliseconds. A local change causes an earlier write.
const WRITE_DELAY_MS: u64 = 250;
/// After recovery, local changes are not written for this many milliseconds, or until all peers have reported which of
/// this node's dots they have. If the data came from a backup, the node can then start a new epoch instead of reusing a
/// dot.
const PEER_CHECK_TIMEOUT_MS: u64 = 1_000;
/// Once one peer has responded, the others are presumed down after `PEER_TIMEOUT_FACTOR` times its response time, but
/// no sooner than `MIN_PEER_TIMEOUT_MS` after its response, which lets them answer a repeated request.
const PEER_TIMEOUT_FACTOR: u64 = 4;
const MIN_PEER_TIMEOUT_MS: u64 = 250;
/// Delay before a write is retried on a full disk, in milliseconds.
const RETRY_INTERVAL_MS: u64 = 1_000;
/// Maximum bytes of state per batch, excluding local changes. It bounds their latency, because they wait for the whole
/// batch.
const BATCH_BYTES: usize = 256 << 10;
/// Freeing waits for the log beyond this size. The buffer is much larger, because it has to fit the longest key.
const PURGED_BYTES_MAX: usize = 1 << 20;
/// A checkpoint starts when the log exceeds this multiple of its size after the last checkpoint, plus
/// [`SLACK_BATCHES`].
const GROWTH_FACTOR: u64 = 3;
/// Additional log growth allowed before a checkpoint starts, in batches.
const SLACK_BATCHES: u64 = 4;

/// A batch that the driver has to write. See [`Member::poll_persist`](crate::Member::poll_persist).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Batch {
    /// The batch number. Numbers are consecutive.
    pub number: u64,
    /// Once this batch is durable, batches numbered below this value are obsolete. The driver may delete them at any
    /// time.
    pub forget_before: u64,
}

/// A batch that was handed to the driver and is not yet confirmed as durable.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    batch: Batch,
    incarnation: Incarnation,
    /// Whether the batch contains the last of the unsaved state.
    completes_save: bool,
    /// The number of nodes named in the log once the batch is durable.
    nodes: usize,
    /// The progress to restore if the batch is rejected.
    before: Progress,
}

/// The log's progress. Writing a batch updates it, and it is rolled back if the disk is full.
#[derive(Clone, Copy, Debug)]
struct Progress {
    /// The version of the vector up to which all frontiers were written.
    sealed: u64,
    /// The deadline for writing unsaved state; `None` if everything is saved.
    save_at: Option<Instant>,
    /// The oldest batch that recovery needs.
    first: u64,
    /// The first batch of the latest checkpoint.
    checkpoint: u64,
    /// Whether the checkpoint is incomplete.
    checkpointing: bool,
    /// The log has all rows that were dormant at this [`Rows::dormancy_version`]; 0 if it may be missing some.
    dormancy: u32,
    /// The size of all batches since the checkpoint started.
    bytes: u64,
    /// That size at the moment when the checkpoint was completed.
    checkpoint_bytes: u64,
}

/// The in-memory bookkeeping for a node's log.
#[derive(Clone)]
pub(crate) struct Journal<S: Storage> {
    /// The number of the next batch.
    next: u64,
    in_flight: Option<InFlight>,
    /// The number of known nodes when node names were last logged. Records refer to nodes by their position among those
    /// names.
    nodes: usize,
    places: Places<S>,
    /// The incarnation on disk, with the clock value that was written last.
    incarnation: Incarnation,
    /// Whether this process's incarnation is on disk. Until then it must not be revealed to anyone.
    has_logged_start: bool,
    /// For each row, the dot up to which the batches from `first` onwards contain the state.
    saved: S::PerRow<u64>,
    /// The value of `saved` before the batch in flight, for rollback.
    saved_before: S::PerRow<u64>,
    progress: Progress,
    /// When to retry after the disk was full.
    retry_at: Option<Instant>,
    /// Local changes are not written before this time: see [`PEER_CHECK_TIMEOUT_MS`].
    unchecked_until: Option<Instant>,
    batch_bytes: usize,
    /// Whether the driver requested a checkpoint while a batch was in flight.
    wants_checkpoint: bool,
    /// Like `wants_checkpoint`, but also restarts a checkpoint that is in progress.
    wants_restart: bool,
    /// See [`Options::saves_before_sending`](crate::Options::saves_before_sending).
    saves_before_sending: bool,
    /// Packed tombstones that were purged from memory but are still in the log. The first `purged_in_flight` bytes are
    /// part of the batch in flight.
    purged: S::StagedBytes,
    purged_in_flight: usize,
    /// Present once the driver has called [`Journal::save_now`].
    demand: Option<S::Chosen<demand::Demand<S>>>,
}

opaque_debug!(impl[S: Storage] Journal<S>, "Journal");

impl<S: Storage> Journal<S> {
    /// Creates the journal of an empty log.
    #[must_use]
    pub(crate) fn new(limits: &Limits, saves_before_sending: bool) -> Self {
        Self {
            next: 1,
            nodes: 0,
            places: Places::ALL,
            saved_before: S::PerRow::with_limit(limits.rows),
            in_flight: None,
            incarnation: Incarnation::default(),
            has_logged_start: false,
            saved: S::PerRow::with_limit(limits.rows),
            progress: Progress {
                sealed: 0,
                save_at: None,
                first: 1,
                checkpoint: 1,
                checkpointing: true,
                dormancy: 0,
                bytes: 0,
                checkpoint_bytes: 0,
            },
            retry_at: None,
            unchecked_until: None,
            batch_bytes: BATCH_BYTES.min(limits.staged_bytes),
            purged: S::StagedBytes::with_limit(limits.staged_bytes),
            purged_in_flight: 0,
            wants_checkpoint: false,
            wants_restart: false,
            saves_before_sending,
            demand: None,
        }
    }

    /// Resumes a recovered log. `next` is the number of the next batch, the pair comes from the last completed
    /// checkpoint (its first batch and its size), and `bytes` is the total size of all batches.
    pub(crate) fn recovered(
        &mut self,
        rows: &Rows<S>,
        next: u64,
        (first, checkpoint_bytes): (u64, u64),
        bytes: u64,
        nodes: usize,
    ) {
        self.nodes = nodes;
        self.next = next;
        self.progress.first = first;
        self.progress.checkpoint = first;
        self.progress.bytes = bytes;
        self.progress.checkpoint_bytes = checkpoint_bytes;

        // If no checkpoint was completed, start a new one.
        self.progress.checkpointing = checkpoint_bytes == 0;
        if self.progress.checkpointing {
            self.begin_checkpoint();
        } else {
            for (id, row) in rows.iter() {
                self.set_saved(id, row.frontier);
            }
        }
    }

    /// Whether `incarnation` must not be revealed yet. Until it is on disk, a restart after a crash could reuse its
    /// number.
    #[inline(always)]
    #[must_use]
    pub(crate) fn withholds(&self, incarnation: u64) -> bool {
        !self.has_logged_start || self.incarnation.incarnation != incarnation
    }

    /// The number of nodes named in the log.
    #[inline(always)]
    #[must_use]
    pub(crate) fn nodes(&self) -> usize {
        self.nodes
    }

    /// Makes the next batch due immediately.
    #[cold]
    pub(crate) fn expedite(&mut self, now: Instant) {
        self.progress.save_at = Some(now);
    }

    /// If any purge is waiting for the next batch, makes that batch due as late as for a peer's change.
    pub(crate) fn schedule_purges(&mut self, now: Instant) {
        let has_unwritten_purges = self.purged.len() > self.purged_in_flight;
        if has_unwritten_purges {
            self.progress.save_at.get_or_insert(now.plus_ms(WRITE_DELAY_MS));
        }
    }

    /// Makes the next batch due immediately if any state or any purge is waiting for it.
    pub(crate) fn flush(&mut self, now: Instant) {
        self.schedule_purges(now);
        self.progress.save_at = self.progress.save_at.map(|at| at.min(now));
    }

    pub(crate) fn save_before_sending(&mut self, now: Instant) {
        self.saves_before_sending = true;
        self.flush(now);
    }

    /// Whether gossip has to wait, because its digest would confirm changes that are not durable.
    #[inline]
    pub(crate) fn withholds_digest(&self) -> bool {
        self.saves_before_sending && !self.has_whole_state()
    }

    /// Whether the disk has the first incarnation of this process.
    #[inline(always)]
    #[must_use]
    pub(crate) fn has_logged_start(&self) -> bool {
        self.has_logged_start
    }

    /// Whether the last write failed because the disk was full.
    #[must_use]
    pub(crate) fn is_full(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Whether a batch is in flight, due or scheduled.
    #[must_use]
    pub(crate) fn is_waiting(&self) -> bool {
        self.in_flight.is_some() || self.progress.save_at.is_some() || !self.has_logged_start
    }

    /// Delays local changes after recovery, because peers may have dots of this node that the disk is missing.
    pub(crate) fn wait_for_peers(&mut self, now: Instant) {
        self.unchecked_until = Some(now.plus_ms(PEER_CHECK_TIMEOUT_MS));
    }

    /// Whether local changes are delayed by [`Journal::wait_for_peers`].
    #[must_use]
    #[inline]
    pub(crate) fn waits_for_peers(&self) -> bool {
        self.unchecked_until.is_some()
    }

    /// When the wait of [`Journal::wait_for_peers`] times out, if that is after `now`.
    pub(crate) fn waits_for_peers_until(&self, now: Instant) -> Option<Instant> {
        self.unchecked_until.filter(|until| now < *until)
    }

    /// Like [`Journal::waits_for_peers`], but false once the wait has timed out.
    pub(crate) fn waits_for_peers_at(&self, now: Instant) -> bool {
        self.waits_for_peers_until(now).is_some()
    }

    /// Shortens the wait after a peer has reported which of this node's dots it has.
    pub(crate) fn heard_from_a_peer(&mut self, now: Instant) {
        let Some(until) = self.unchecked_until else { return };
        let waited_ms = PEER_CHECK_TIMEOUT_MS.saturating_sub(until.ms_since(now));
        let remaining_ms = ((PEER_TIMEOUT_FACTOR - 1) * waited_ms).max(MIN_PEER_TIMEOUT_MS);
        self.unchecked_until = Some(until.min(now.plus_ms(remaining_ms)));
    }

    /// Allows local changes to be written to the log. Called once all peers have reported which of this node's dots
    /// they have.
    pub(crate) fn heard_from_peers(&mut self) {
        self.unchecked_until = None;
    }

    /// Like [`Journal::heard_from_peers`], outside of an input: the timer makes the driver poll the batch.
    pub(crate) fn end_wait_for_peers(&mut self, now: Instant) {
        self.unchecked_until = self.unchecked_until.map(|until| until.min(now));
    }

    /// When the next batch is due if no input arrives; `None` while a batch is in flight. `changes` is whether local
    /// changes are staged.
    #[must_use]
    pub(crate) fn next_timeout(&self, changes: bool) -> Option<Instant> {
        if self.in_flight.is_some() {
            return None;
        }

        let changes_due_at = if changes { self.unchecked_until } else { None };
        self.retry_at.or([changes_due_at, self.progress.save_at].into_iter().flatten().min())
    }

    /// Whether a batch is due. `changes` is whether local changes are staged, and `incarnation` is the current one.
    #[must_use]
    #[inline]
    pub(crate) fn is_due(&self, changes: bool, incarnation: u64, now: Instant) -> bool {
        self.in_flight.is_none() && self.is_due_now(changes, incarnation, now)
    }

    /// Whether so many freed entries wait to be logged that a batch has to be written first.
    pub(crate) fn is_crowded(&self) -> bool {
        self.purged.len() > (self.purged.limit() / 2).min(PURGED_BYTES_MAX)
    }

    /// The bytes of freed entries, beyond the usual amount, that the next batches will log. Nothing more is freed while the
    /// disk is full.
    #[cfg(feature = "alloc")]
    pub(crate) fn purge_backlog(&self, expected_bytes: usize) -> usize {
        let excess_bytes = self.purged.len().saturating_sub(PURGED_BYTES_MAX);
        if self.is_full() { excess_bytes } else { excess_bytes + expected_bytes }
    }

    fn is_due_now(&self, changes: bool, incarnation: u64, now: Instant) -> bool {
        if let Some(retry_at) = self.retry_at {
            return retry_at <= now;
        }

        let may_write_changes = changes && !self.waits_for_peers_at(now);
        may_write_changes
            || self.is_crowded()
            || self.progress.checkpointing
            || self.withholds(incarnation)
            || self.progress.save_at.is_some_and(|at| at <= now)
    }

    /// Records that a remote entry changed the state, affecting the dots of `row` after `from`. The change is written
    /// within [`WRITE_DELAY_MS`].
    #[inline]
    pub(crate) fn touched(&mut self, row: RowId, from: u64, now: Instant) {
        for saved in [&mut self.saved, &mut self.saved_before] {
            if let Some(saved) = saved.get_mut(row.at()) {
                // During a repair, an entry can arrive for a dot that is already saved.
                *saved = (*saved).min(from);
            }
        }
        if let Some(logged) = self.demand.as_deref_mut().and_then(|demand| demand.logged.as_mut()?.get_mut(row.at())) {
            *logged = (*logged).min(from);
        }

        let delay_ms = if self.saves_before_sending { 0 } else { WRITE_DELAY_MS };
        self.progress.save_at.get_or_insert(now.plus_ms(delay_ms));
    }

    /// Records that a dormant row changed, so that the next batch scans all rows.
    pub(crate) fn touched_dormant(&mut self) {
        self.progress.dormancy = 0;
    }

    /// Whether a checkpoint has begun, and its last batch is not written yet.
    pub(crate) fn is_checkpointing(&self) -> bool {
        self.progress.checkpointing
    }

    /// Records that a tombstone is being purged while the log still contains it or an older entry of its key. Without
    /// this record, recovery could exceed the key capacity. Returns false if the buffer is full; the caller must then
    /// keep the tombstone for now.
    ///
    /// The record normally waits for the next batch. On a node that saves before sending, it makes that batch due.
    /// Such a node often loses power, and would start with tombstones whose slots its peers have given to new keys. It
    /// could then neither store those keys, nor converge in order to purge again.
    pub(crate) fn log_purge(&mut self, tombstone: &Entry<'_>) -> bool {
        self.log_purges([*tombstone].into_iter())
    }

    /// Like [`Journal::log_purge`], for several entries that must be in one batch.
    pub(crate) fn log_purges<'e>(&mut self, entries: impl Iterator<Item = Entry<'e>>) -> bool {
        let len_before = self.purged.len();
        for entry in entries {
            let fits = pack(&entry, |piece| self.purged.extend_all(piece));
            if !fits {
                self.purged.truncate(len_before);
                return false;
            }
        }

        if self.saves_before_sending {
            // A purge can happen in a call that does not know the time, so the deadline is the earliest possible one.
            self.flush(Instant::ZERO);
        }
        true
    }

    /// Confirms that a batch is durable. Returns false if `number` is not the batch in flight.
    pub(crate) fn confirm(&mut self, number: u64) -> bool {
        let Some(InFlight { incarnation, nodes, .. }) =
            self.in_flight.take_if(|in_flight| in_flight.batch.number == number)
        else {
            return false;
        };

        self.incarnation = incarnation;
        self.has_logged_start = true;
        self.retry_at = None;
        self.nodes = nodes;
        if let Some(demand) = self.demand.as_deref_mut() {
            demand.durable = demand.written;
        }
        self.drop_logged_purges();

        let slack_bytes = SLACK_BATCHES * self.batch_bytes as u64;
        self.wants_checkpoint |= self.progress.bytes > GROWTH_FACTOR * self.progress.checkpoint_bytes + slack_bytes;
        self.begin_deferred_checkpoint();
        true
    }

    /// Keeps only the tombstones that were purged while the confirmed batch was in flight.
    fn drop_logged_purges(&mut self) {
        let logged = core::mem::take(&mut self.purged_in_flight);
        let len = self.purged.len();
        self.purged.copy_within(logged..len, 0);
        self.purged.truncate(len - logged);
        if S::ADJUSTABLE && len > 2 * PURGED_BYTES_MAX {
            self.purged.shrink_to(len - logged);
        }
    }

    /// Records that the local changes with dots in `(from, to]`, which are already in the log, were merged into the
    /// state.
    pub(crate) fn merged_own(&mut self, row: RowId, from: u64, to: u64) {
        // If a checkpoint starts with the next batch, it replaces the part of the log that contains these changes.
        // Leave them marked as unsaved, so that the checkpoint writes them again.
        if !self.next_batch_starts_checkpoint() && self.saved_up_to(row) >= from {
            self.set_saved(row, to);
        }
    }

    /// Whether the disk has all of the state.
    #[must_use]
    pub(crate) fn has_whole_state(&self) -> bool {
        self.progress.save_at.is_none() && self.in_flight.is_none_or(|in_flight| !in_flight.completes_save)
    }

    /// Rolls back the batch in flight because the disk was full. Returns false if `number` is not the batch in flight.
    pub(crate) fn reject(&mut self, number: u64, now: Instant) -> bool {
        let is_in_flight = self.in_flight.is_some_and(|in_flight| in_flight.batch.number == number);
        if is_in_flight {
            self.cancel();
            self.retry_at = Some(now.plus_ms(RETRY_INTERVAL_MS));
        }
        is_in_flight
    }

    /// Rolls back the batch in flight, if any.
    pub(crate) fn cancel(&mut self) {
        if let Some(InFlight { before, batch, .. }) = self.in_flight.take() {
            self.undo(before);
            self.purged_in_flight = 0;
            self.next = batch.number;
            self.begin_deferred_checkpoint();
        }
    }

    /// Starts a checkpoint that was deferred while a batch was in flight.
    fn begin_deferred_checkpoint(&mut self) {
        let wants_checkpoint = core::mem::take(&mut self.wants_checkpoint);
        let wants_restart = core::mem::take(&mut self.wants_restart);
        if wants_restart {
            self.restart();
        } else if wants_checkpoint && !self.progress.checkpointing {
            self.begin_checkpoint();
        }
    }

    /// Rolls back an unwritten batch. Its contents go into the next batch, and a checkpoint resumes where it was.
    #[cold]
    fn undo(&mut self, before: Progress) {
        self.reset_demand();
        self.return_unstaged();
        self.saved.clear();
        self.saved.extend_all(&self.saved_before);

        // A peer's change may have set a deadline while the batch was in flight.
        let save_at = before.save_at.or(self.progress.save_at);
        self.progress = Progress { save_at, dormancy: 0, ..before };
    }

    /// Starts a checkpoint unless one is in progress. If a batch is in flight, the checkpoint starts once that batch is
    /// confirmed or rejected.
    pub(crate) fn compact(&mut self) {
        if self.in_flight.is_some() {
            self.wants_checkpoint = true;
        } else if !self.progress.checkpointing {
            self.begin_checkpoint();
        }
    }

    /// Starts a new checkpoint with the next batch, even if one is in progress. A batch in flight is not part of the
    /// new checkpoint.
    pub(crate) fn restart(&mut self) {
        if self.in_flight.is_some() {
            self.wants_restart = true;
        } else {
            self.begin_checkpoint();
            self.reset_demand();
        }
    }

    /// Treats the log as empty from here on, so that the whole state is rewritten.
    #[cold]
    fn begin_checkpoint(&mut self) {
        // During a checkpoint, `saved` no longer describes the whole log.
        if let Some(demand) = self.demand.as_deref_mut()
            && !self.progress.checkpointing
        {
            let mut logged = S::PerRow::with_limit(self.saved.limit());
            logged.extend_all(&self.saved);
            demand.logged = Some(logged);
        }

        self.progress.checkpointing = true;
        self.progress.checkpoint = self.next;
        self.progress.bytes = 0;
        self.progress.sealed = 0;
        self.saved.clear();
    }

    fn next_batch_starts_checkpoint(&self) -> bool {
        self.progress.checkpointing && self.next == self.progress.checkpoint
    }

    fn saved_up_to(&self, row: RowId) -> u64 {
        self.saved.get(row.at()).copied().unwrap_or(0)
    }

    fn set_saved(&mut self, row: RowId, to: u64) {
        if let Some(saved) = self.saved.grown_to(row.at(), 0) {
            *saved = to;
        }
    }
}
