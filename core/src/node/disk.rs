//! The driver's interface to persistence, and the handling of replies that wait for the disk.

use super::{Member, Undone};
use crate::client::{Answer, Application, Problem, ReplyQueue};
use crate::journal::Batch;
use crate::output::{Sink, SinkFull};
use crate::replicated::Bound;
use crate::time::{Instant, Now};

/// The error for a client whose reply cannot be queued. The requested change may still take effect.
const REPLY_QUEUE_FULL: Problem =
    Problem::Own { code: Problem::CRASH, text: "this node's disk is too slow: the reply queue is full; retry later" };
/// The error for a client whose change would have reused a dot.
pub(super) const OLDER_DATA: Problem = Problem::Own {
    code: Problem::TEMPORARILY_UNAVAILABLE,
    text: "this node's data was older than its peers' copy; the write was not applied, so retry it",
};

/// Identifies a local change. Get it from [`Member::ticket`] and pass it to [`Member::is_durable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Ticket(u64);

/// # Disk
impl<S: Application> Member<S> {
    /// Writes the next batch of log records, if [`Config::durable`](crate::Config::durable) is on and a batch is due.
    /// Call this after each input, like [`Member::poll_transmit`], and after [`Member::handle_persisted`].
    ///
    /// The driver must write the batch atomically, make it durable, and then call [`Member::handle_persisted`]. Only
    /// one batch is in flight at a time; changes made in the meantime go into the next batch.
    ///
    /// O(length of the batch + rows). A batch has at most 256 KiB (or one longer entry), plus
    /// [`Limits::staged_bytes`](crate::storage::Limits::staged_bytes) and the member ids.
    ///
    /// # Errors
    /// The batch did not fit into the sink. It counts as not written, and the next call builds it again.
    pub fn poll_persist<W: Sink>(&mut self, now: Now, sink: &mut W) -> Result<Option<Batch>, SinkFull> {
        self.engine.write_batch(now, sink)
    }

    /// Reports that the batch with this number is durable, which makes its changes visible. Messages and another batch
    /// may be pending afterwards. Any number other than that of the last batch is ignored. O(changes in the batch).
    pub fn handle_persisted(&mut self, now: Now, number: u64) {
        let Self { engine, protocol, .. } = self;
        let mut queue = protocol.as_deref_mut().and_then(|protocol| protocol.queue.as_deref_mut());
        let is_known = engine.handle_persisted(now, number, |index, merged| {
            if let Some(queue) = &mut queue {
                queue.record_commit(index, merged);
            }
        });

        if is_known {
            self.measure_convergence(now.at);
            self.run_due_timers(now);
        }
    }

    /// Turns on [`Options::saves_before_sending`](crate::Options::saves_before_sending) in a running node that was
    /// created without it. Does nothing without a disk.
    pub fn save_before_sending(&mut self, now: Now) {
        if let Some(journal) = self.engine.journal.as_deref_mut() {
            journal.save_before_sending(now.at);
        }
    }

    /// Makes a batch due, even an empty one.
    #[doc(hidden)]
    pub fn request_batch(&mut self, now: Now) {
        if let Some(journal) = self.engine.journal.as_deref_mut() {
            journal.expedite(now.at);
        }
    }

    /// Takes back the batch in flight, if any. Its changes stay staged for the next one. For fixed storage only.
    #[doc(hidden)]
    pub fn cancel_batch(&mut self) {
        if let Some(journal) = self.engine.journal.as_deref_mut() {
            journal.cancel();
            self.engine.replica.return_staged();
        }
    }

    /// Call this when the incarnation has risen. Returns whether the new epoch has found no row. The next checkpoint
    /// then records that epoch anyway, so recovery fails until the node has more rows. The driver must stop after it.
    #[doc(hidden)]
    pub fn log_epoch_without_row(&mut self) -> bool {
        let gossip = &mut self.engine.gossip;
        let has_no_row = gossip.epoch() != gossip.incarnation();
        gossip.resume_epoch(gossip.incarnation());
        has_no_row
    }

    /// Rejects valid local changes with the error `why`, until this is called with `None` or a batch becomes durable.
    #[doc(hidden)]
    pub fn reject_changes(&mut self, why: Option<Bound>) {
        self.engine.close_if_full(|| why);
    }

    /// Makes [`Member::poll_refusal`] report a table that the driver has found to be full.
    #[doc(hidden)]
    pub fn note_refusal(&mut self, bound: Bound) {
        self.engine.full_tables.note(bound);
    }

    /// Returns a ticket for this node's latest change. Call it after [`Member::update`] or a similar method has made a
    /// change.
    #[must_use]
    pub fn ticket(&self) -> Ticket {
        Ticket(self.engine.replica.staged_index())
    }

    /// Whether a change is durable, and therefore visible. Always true without
    /// [`Config::durable`](crate::Config::durable). O(1).
    ///
    /// Check after each call to [`Member::handle_persisted`] and [`Member::handle_disk_full`], which change the result.
    ///
    /// # Errors
    /// The change was rolled back. A durable change can also get this error if the disk has been full twice since.
    pub fn is_durable(&self, change: Ticket) -> Result<bool, Undone> {
        let replica = &self.engine.replica;
        if replica.is_undone(change.0) { Err(Undone) } else { Ok(change.0 <= replica.commit_index()) }
    }

    /// Reports that the disk is full and that no part of the batch with this number was written. All staged changes are
    /// rolled back, and their requests get error 11. New changes get the same error until a batch is durable again. The
    /// next batch is due after one second.
    pub fn handle_disk_full(&mut self, now: Now, number: u64) {
        let rolled_back = self.engine.handle_disk_full(now, number);
        if let Some((commit_index, bound)) = rolled_back {
            self.refuse_after(commit_index, Problem::Full(bound));
        }
    }

    /// Fails the requests whose changes after `commit_index` were rolled back.
    #[cold]
    pub(super) fn refuse_after(&mut self, commit_index: u64, why: Problem) {
        if let Some(queue) = self.queue_mut() {
            queue.refuse_after(commit_index, why);
        }
    }

    /// Requests a checkpoint: the next batches contain the whole state, so that all earlier batches can be deleted. The
    /// node does this automatically when the log grows long. A driver calls this when it is low on disk space.
    pub fn compact_log(&mut self) {
        if let Some(journal) = self.engine.journal.as_deref_mut() {
            journal.compact();
        }
    }

    /// Restarts the log: the next batches contain the whole state, even if a checkpoint was already in progress. For a
    /// driver that switches to an empty location. No batch may be in flight.
    pub fn restart_log(&mut self) {
        if let Some(journal) = self.engine.journal.as_deref_mut() {
            journal.restart();
        }
    }

    /// Whether a batch is in flight or still has to be polled. On shutdown, a driver waits until this is false.
    #[must_use]
    pub fn is_waiting_for_disk(&self) -> bool {
        self.engine.is_waiting_for_disk()
    }

    /// Whether the buffers for staged changes or their replies are full. A driver can pause reading requests, which
    /// would otherwise get error 11.
    #[must_use]
    pub fn is_backlogged(&mut self) -> bool {
        if self.engine.replica.is_stage_full() {
            return true;
        }

        let Some(queue) = self.queue_mut() else { return false };
        let full = queue.make_space();
        full.is_some()
    }

    /// Whether this incarnation is durable. Peers must not see it before that.
    #[doc(hidden)]
    #[must_use]
    pub fn is_incarnation_saved(&self) -> bool {
        self.engine.is_incarnation_saved()
    }

    /// The replies that wait for the disk.
    #[inline]
    fn queue_mut(&mut self) -> Option<&mut ReplyQueue<S>> {
        self.protocol.as_deref_mut()?.queue.as_deref_mut()
    }

    /// Called before a request. Rejects changes unless the reply queue has space.
    pub(super) fn reserve_reply_space(&mut self) {
        let Self { engine, protocol, .. } = self;
        engine.close_if_full(|| protocol.as_deref_mut()?.queue.as_deref_mut()?.make_space());
    }

    /// Called after a request. Queues the reply if the request staged changes, or if the reply contains an incarnation
    /// that is not durable yet. `from` is the index of the last change before the request.
    pub(super) fn queue_reply_until_durable(&mut self, from: u64, now: Instant) {
        let until = self.engine.replica.staged_index();
        let has_staged_changes = until > from;
        let must_wait =
            has_staged_changes || (self.reply.answer.names_incarnation() && !self.engine.has_logged_start());
        if !must_wait {
            return;
        }

        let Some(protocol) = self.protocol.as_deref_mut() else { return };
        let is_queued = match protocol.queue.as_deref_mut() {
            Some(queue) => queue.push(&self.reply, &protocol.payload, (from, until), now),
            None => false,
        };

        if is_queued {
            self.reply_waits = false;
        } else {
            self.reply.answer = Answer::Error(REPLY_QUEUE_FULL);
            self.engine.stats.errors_sent += 1;
        }
    }

    /// If a queued reply is ready, makes it the next reply to be polled and returns true.
    #[inline(always)]
    pub(super) fn take_durable_reply(&mut self, now: Instant) -> bool {
        if !self.engine.replica.is_staging() {
            return false;
        }
        self.release_next_reply(now)
    }

    /// Releases the first ready reply that has not timed out, and drops those before it.
    fn release_next_reply(&mut self, now: Instant) -> bool {
        let commit_index = self.engine.replica.commit_index();
        let has_logged_start = self.engine.has_logged_start();
        let Some(protocol) = self.protocol.as_deref_mut() else { return false };
        let Some(queue) = protocol.queue.as_deref_mut() else { return false };

        // Bounded by the number of queued replies.
        while queue.is_ready(commit_index, has_logged_start) {
            let is_in_time = queue.release(&mut self.reply, &mut protocol.payload, now);
            if is_in_time {
                return true;
            }
            self.engine.stats.replies_late += 1;
        }
        false
    }
}
