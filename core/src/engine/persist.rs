//! Writes batches for the disk, and commits their changes once they are durable.
//!
//! *Durable, then visible.* A local change is staged, written by the driver, and merged into the state when the driver
//! confirms the write. Only then is it gossiped. An unconfirmed change is never visible, unless the driver lets
//! it [skip staging](crate::ServiceApi).

use super::{Engine, KeyspaceState};
use crate::gossip::DotRange;
use crate::journal::{Batch, Journal};
use crate::output::{Sink, SinkFull, Timer, Wakeup};
use crate::replicated::{Accepted, Bound, Committed, Merged, Product, Refused};
use crate::time::{Instant, Now};

/// The error message for clients while the disk is full.
const DISK_FULL: &str = "this node's disk is full; free some space to resume writes";

impl<S: Product> Engine<S> {
    /// Writes the next batch for the disk, if one is due: see [`Member::poll_persist`](crate::Member::poll_persist).
    pub(crate) fn write_batch<W: Sink>(&mut self, now: Now, sink: &mut W) -> Result<Option<Batch>, SinkFull> {
        let incarnation = self.gossip.incarnation();
        let epoch = self.gossip.epoch();
        let is_due = |journal: &Journal<S>| journal.is_due(self.replica.staged() > 0, incarnation, now.at);
        if !self.journal.as_deref().is_some_and(is_due) {
            return Ok(None);
        }

        let clocks = self.keyspace_clock_records(now).or_else(|| self.plain_clock_records(now));
        let times = (clocks, self.plain.expiry.as_deref().map(|expiry| &expiry.deadlines));
        let Some(journal) = self.journal.as_deref_mut() else { return Ok(None) };
        let transactions = self.keyspace.as_deref().map_or(&[][..], KeyspaceState::large_keyspace_transactions);
        let batch = journal.write(&mut self.replica, (incarnation, epoch), times, transactions, now.at, sink);
        self.stats.sink_full += u64::from(batch.is_err());
        batch.map(Some)
    }

    /// Commits the batch with this number: merges its changes in order, and calls `committed` with the index and merge
    /// result of each. Returns false if this is not the batch in flight.
    pub(crate) fn handle_persisted(
        &mut self,
        now: Now,
        number: u64,
        committed: impl FnMut(u64, Result<Merged, Refused>),
    ) -> bool {
        let is_first = !self.has_logged_start();
        let Some(journal) = self.journal.as_deref_mut() else { return false };
        let was_in_flight = journal.confirm(number);
        if !was_in_flight {
            return false;
        }

        if is_first && journal.waits_for_peers() {
            // The requests could not be sent before this batch, so a slow disk must not use up the wait.
            journal.wait_for_peers(now.at);
            self.gossip.expect_answers(now.at);
        }

        self.stats.batches += 1;
        self.begin_input(now);
        self.commit_durable_changes(now.at, committed);

        self.sync_membership(now.at);
        // The disk has space again for the membership entries that it has rejected or rolled back.
        self.publish_view(now.at);
        self.schedule_expiry_scan(now.at);
        self.confirm_membership_saved(now.at);
        // Gossip is withheld until the peers' names are durable.
        if self.has_unsaved_peer_names()
            && let Some(journal) = self.journal.as_deref_mut()
        {
            journal.expedite(now.at);
        }

        self.advance_departure(now.at);
        self.check_convergence();

        // An incarnation change may have been waiting for this batch. It can proceed before the next batch starts.
        self.gossip.postpone_incarnation(Instant::ZERO);
        true
    }

    /// Merges and announces the changes of a durable batch. Accepts changes again if the disk was full.
    #[inline]
    fn commit_durable_changes(&mut self, now: Instant, mut committed: impl FnMut(u64, Result<Merged, Refused>)) {
        let seq_before = self.replica.own_seq();
        while let Some(Committed { dot, lane, merged }) = self.replica.merge_staged() {
            committed(self.replica.commit_index(), merged);
            #[cfg(feature = "alloc")]
            {
                self.restore_keyspace_deadline(dot);
                self.replica.store.map.follow_commit_in_keyspace(dot);
            }

            let source = self.staged_sources.as_deref().and_then(|sources| sources.get(self.replica.commit_index()));
            self.announce(Accepted { dot, lane }, source, now);
        }
        if let Some(sources) = self.staged_sources.as_deref_mut() {
            sources.drop_up_to(self.replica.commit_index());
        }

        let Self { journal, replica, .. } = self;
        if let Some(journal) = journal.as_deref_mut()
            && let Some(own_row) = replica.own_row()
        {
            journal.merged_own(own_row, seq_before, replica.own_seq());
            replica.close_to_changes(None);
            replica.set_saved(journal.has_whole_state());
        }
    }

    /// Handles a batch that was not written at all because the disk is full. Rolls back all staged changes, and rejects
    /// new changes until a batch is durable again. Returns the commit index before the rolled-back changes, and the
    /// error to report.
    pub(crate) fn handle_disk_full(&mut self, now: Now, number: u64) -> Option<(u64, Bound)> {
        const FULL: Bound = Bound::Disk(&DISK_FULL);

        let was_in_flight = self.journal.as_deref_mut()?.reject(number, now.at);
        if !was_in_flight {
            return None;
        }

        let undone_after = self.undo_staged();
        self.replica.close_to_changes(Some(FULL));
        self.replica.set_saved(false);
        self.advance_departure(now.at);
        undone_after.map(|index| (index, FULL))
    }

    /// Rolls back all staged changes. Returns the commit index before them, or `None` if there were none.
    pub(super) fn undo_staged(&mut self) -> Option<u64> {
        if self.replica.staged() == 0 {
            return None;
        }

        let commit_index = self.replica.commit_index();
        self.replica.drop_staged();
        Some(commit_index)
    }

    /// Rejects changes while the disk is full or `other` reports a full table, and accepts them otherwise.
    pub(crate) fn close_if_full(&mut self, other: impl FnOnce() -> Option<Bound>) {
        if self.journal.is_some() {
            self.replica.close_to_changes(self.full_disk().or_else(other));
        }
    }

    /// The error for clients while the disk is full.
    pub(crate) fn full_disk(&self) -> Option<Bound> {
        self.journal.as_deref().is_some_and(Journal::is_full).then_some(Bound::Disk(&DISK_FULL))
    }

    /// Whether the log has recorded the start of this process.
    #[inline]
    pub(crate) fn has_logged_start(&self) -> bool {
        self.journal.as_deref().is_none_or(Journal::has_logged_start)
    }

    /// Whether a batch is in flight or still has to be written.
    pub(crate) fn is_waiting_for_disk(&self) -> bool {
        self.replica.staged() > 0 || self.journal.as_deref().is_some_and(Journal::is_waiting)
    }

    /// Resumes the log after recovery: see [`Journal::recovered`].
    pub(crate) fn resume_log(&mut self, next: u64, whole: (u64, u64), bytes: u64, nodes: usize) {
        if let Some(journal) = self.journal.as_deref_mut() {
            journal.recovered(&self.replica.causality.rows, next, whole, bytes, nodes);
        }
    }

    /// Holds back local changes until the peers have confirmed that the recovered log is not an old copy.
    pub(crate) fn check_for_old_copy(&mut self, now: Instant) {
        let Self { journal, gossip, .. } = self;
        let Some(journal) = journal.as_deref_mut() else { return };

        // A node that starts a new epoch cannot reuse a dot, whatever its peers know.
        let continues_epoch = gossip.epoch() != gossip.incarnation();
        if gossip.has_peers() && continues_epoch {
            journal.wait_for_peers(now);
        }
    }

    /// Called when a peer has reported its frontier for this node's row. A restarted node may write its changes once
    /// all peers have reported.
    #[inline]
    pub(super) fn record_own_frontier_report(&mut self, now: Instant) {
        let Self { journal, gossip, .. } = self;
        if let Some(journal) = journal.as_deref_mut().filter(|journal| journal.waits_for_peers()) {
            if gossip.all_list_own_row() {
                journal.heard_from_peers();
            } else {
                journal.heard_from_a_peer(now);
            }
        }
    }

    /// Marks a range of dots as not yet written to disk.
    #[inline]
    pub(crate) fn mark_unsaved(&mut self, range: DotRange, now: Instant) {
        if let Some(journal) = self.journal.as_deref_mut() {
            journal.touched(range.row, range.from, now);
            if self.replica.causality.rows.is_dormant(range.row) {
                journal.touched_dormant();
            }
            self.replica.set_saved(false);
        }
    }

    /// Whether this incarnation is durable. Peers must not see it before that.
    pub(crate) fn is_incarnation_saved(&self) -> bool {
        self.journal.as_deref().is_none_or(|journal| !journal.withholds(self.gossip.incarnation()))
    }

    /// Whether gossip must be withheld: the incarnation is not durable yet, or this node started alone and its peers'
    /// names are not durable yet. Otherwise it could crash and restart alone while its peers assume that it is up to
    /// date. A driver can ask for the same until the peers' changes are durable.
    #[inline]
    pub(crate) fn withholds_gossip(&self) -> bool {
        self.has_unsaved_peer_names()
            || !self.is_incarnation_saved()
            || self.journal.as_deref().is_some_and(Journal::withholds_digest)
    }

    /// Whether this node started alone and has not written its peers' names to disk yet.
    fn has_unsaved_peer_names(&self) -> bool {
        let members = &self.replica.causality.members;
        let started_alone = members.listed() == 1;
        started_alone && members.known() > 1 && self.journal.as_deref().is_some_and(|journal| journal.nodes() <= 1)
    }

    /// When the next batch is due.
    pub(super) fn next_batch(&self) -> Option<Wakeup> {
        let at = self.journal.as_deref()?.next_timeout(self.replica.staged() > 0)?;
        Some(Wakeup { at, why: Timer::Persist })
    }
}
