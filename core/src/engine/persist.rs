//! What the disk of a member is to be written, and what follows when it has it.
//!
//! *Durable, then visible.* A change of this node is staged, written by the driver, and merged into the state when the driver confirms it.
//! Then gossip hears of it. A driver that never confirms sees nothing of it.

use super::Engine;
use crate::gossip::DotRange;
use crate::journal::{Batch, Journal};
use crate::output::{Sink, SinkFull, Timer, Wakeup};
use crate::replicated::{Bound, Committed, Made, Merged, Product, Refused};
use crate::time::{Instant, Now};

/// What clients are told while the disk is full.
const NO_ROOM: &str = "the disk of this node has no room: it takes changes again when there is some";

impl<S: Product> Engine<S> {
    /// Writes the next batch for the disk, if one is due: see [`Member::poll_persist`](crate::Member::poll_persist).
    pub(crate) fn write_batch<W: Sink>(&mut self, now: Now, sink: &mut W) -> Result<Option<Batch>, SinkFull> {
        let own = (self.gossip.session(), self.gossip.epoch());
        if !self.journal.as_deref().is_some_and(|journal| journal.is_due(self.replica.staged() > 0, own.0, now.at)) {
            return Ok(None);
        }
        let clock = self.clock_record(now);
        let Some(journal) = self.journal.as_deref_mut() else { return Ok(None) };
        let batch = journal.write(&mut self.replica, own, clock, now.at, sink);
        self.stats.sink_full += u64::from(batch.is_err());
        batch.map(Some)
    }

    /// The batch with this number is durable: its changes become part of the state, one after the other, and `committed` is told the index of
    /// each and what merging it did. False if it is not the batch that is under way.
    pub(crate) fn handle_persisted(
        &mut self,
        now: Now,
        number: u64,
        mut committed: impl FnMut(u64, Result<Merged, Refused>),
    ) -> bool {
        if !self.journal.as_deref_mut().is_some_and(|journal| journal.confirm(number)) {
            return false;
        }
        self.stats.batches += 1;
        self.begin_input(now);
        let before = self.replica.own_seq();
        while let Some(Committed { dot, lane, merged }) = self.replica.merge_staged() {
            committed(self.replica.commit_index(), merged);
            self.announce(Made { dot, lane }, None, now.at);
        }
        let Self { journal, replica, .. } = self;
        if let Some((journal, own)) = journal.as_deref_mut().zip(replica.own_row()) {
            journal.merged_own(own, before, replica.own_seq());
            replica.close_to_changes(None);
            replica.set_saved(journal.is_saved());
        }
        self.follow_members(now.at);
        self.note_expiring(now.at);
        self.members_saved(now.at);
        if self.lacks_names()
            && let Some(journal) = self.journal.as_deref_mut()
        {
            journal.hurry(now.at);
        }
        self.go_on_leaving(now.at);
        self.note_settled();
        // A larger session may have waited for this. Before the next batch there is nothing that holds it up.
        self.gossip.postpone_session(Instant::ZERO);
        true
    }

    /// The disk has no room for the batch with this number, and surely has nothing of it. All changes that wait are undone, and no further one
    /// is taken until a batch is durable again. Gives the commit index before them, and why they were undone.
    pub(crate) fn handle_disk_full(&mut self, now: Now, number: u64) -> Option<(u64, Bound)> {
        const FULL: Bound = Bound::Disk(&NO_ROOM);
        if !self.journal.as_deref_mut().is_some_and(|journal| journal.reject(number, now.at)) {
            return None;
        }
        let undone_after = self.undo_staged();
        self.replica.close_to_changes(Some(FULL));
        self.replica.set_saved(false);
        self.go_on_leaving(now.at);
        undone_after.map(|index| (index, FULL))
    }

    /// The changes that no disk has are undone. Gives the commit index before them, if there were any.
    pub(super) fn undo_staged(&mut self) -> Option<u64> {
        let commit_index = self.replica.commit_index();
        let is_any = self.replica.staged() > 0;
        if is_any {
            self.replica.drop_staged();
        }
        is_any.then_some(commit_index)
    }

    /// Takes changes or not, for as long as the disk or `other` is full.
    pub(crate) fn close_if_full(&mut self, other: impl FnOnce() -> Option<Bound>) {
        if self.journal.is_some() {
            self.replica.close_to_changes(self.full_disk().or_else(other));
        }
    }

    /// The error for clients while the disk is full.
    pub(crate) fn full_disk(&self) -> Option<Bound> {
        self.journal.as_deref().is_some_and(Journal::is_full).then_some(Bound::Disk(&NO_ROOM))
    }

    /// Whether the disk knows of this process.
    #[inline]
    pub(crate) fn has_begun(&self) -> bool {
        self.journal.as_deref().is_none_or(Journal::has_begun)
    }

    /// Whether something waits for the disk: a batch that was polled, or one that has to be.
    pub(crate) fn is_waiting_for_disk(&self) -> bool {
        self.replica.staged() > 0 || self.journal.as_deref().is_some_and(Journal::is_waiting)
    }

    /// The log of the disk was read: see [`Journal::recovered`].
    pub(crate) fn go_on_with_log(&mut self, next: u64, whole: (u64, u64), bytes: u64, nodes: usize, now: Now) {
        let Self { journal, replica, gossip, .. } = self;
        let Some(journal) = journal.as_deref_mut() else { return };
        journal.recovered(&replica.causality.rows, next, whole, bytes, nodes);
        // A node that starts a new epoch cannot reuse a dot, whatever its peers know.
        if next > 1 && gossip.has_peers() && gossip.epoch() != gossip.session() {
            journal.wait_for_peers(now.at);
        }
    }

    /// A peer has said how much it knows of this node. When all have, a node that has come back may write its changes.
    #[inline]
    pub(super) fn heard_of_own_row(&mut self, now: Instant) {
        let Self { journal, gossip, .. } = self;
        if let Some(journal) = journal.as_deref_mut().filter(|journal| journal.waits_for_peers()) {
            if gossip.everybody_lists_own() {
                journal.heard_from_peers();
            } else {
                journal.heard_from_a_peer(now);
            }
        }
    }

    /// The disk lacks what a peer has brought.
    #[inline]
    pub(super) fn disk_lacks(&mut self, range: DotRange, now: Instant) {
        if let Some(journal) = self.journal.as_deref_mut() {
            journal.touched(range.row, range.from, now);
            if self.replica.causality.rows.is_dormant(range.row) {
                journal.touched_dormant();
            }
            self.replica.set_saved(false);
        }
    }

    /// Whether peers may have heard of this session. Before a disk has it they may not.
    pub(crate) fn is_session_saved(&self) -> bool {
        self.journal.as_deref().is_none_or(|journal| !journal.withholds(self.gossip.session()))
    }

    /// Whether no peer may hear of this session yet; or of a node that began alone, before its disk has the names of others. Else it could be
    /// killed and start again alone, while the others take it for one that knows everything.
    #[inline]
    pub(crate) fn withholds_gossip(&self) -> bool {
        self.lacks_names() || !self.is_session_saved()
    }

    /// Whether this node began alone, and its disk does not have the names of others yet.
    fn lacks_names(&self) -> bool {
        let members = &self.replica.causality.members;
        members.listed() == 1
            && members.known() > 1
            && self.journal.as_deref().is_some_and(|journal| journal.nodes() <= 1)
    }

    /// When the next batch is due.
    pub(super) fn next_batch(&self) -> Option<Wakeup> {
        let at = self.journal.as_deref()?.next_timeout(self.replica.staged() > 0)?;
        Some(Wakeup { at, why: Timer::Persist })
    }
}
