//! Applies the rules of [`crate::lineage`] to gossip, to seals, and to the driver.

use std::sync::Arc;
use std::time::Duration;

use rumormill_core::replicated::{Status as Membership, evicted_incarnation};
use rumormill_core::storage::Heap;
use rumormill_core::{Instant, Member, Now, ServiceApi as _, Timer};

use super::Voter;
use crate::holds::Holds;
use crate::leader::OwnLine;
use crate::lineage::{Discard, Progress, Replacement, Verdict};
use crate::rule::Rule;
use crate::stamp::Stamp;
use crate::surroundings::Peer;
use crate::time::InstantExt as _;
use crate::wire::{Body, Rows, Seal, frontiers};

/// A peer gets at most one seal in this time, because each lists the whole version vector.
const SEAL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than the pause between two rounds of an idle primary.
const SEAL_REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// If a node has left or was removed: the number of that membership entry. Eviction does not count, because both sides
/// of a partition can evict.
pub(super) fn departure_of(member: &Member<Heap>, name: &str) -> Option<u64> {
    let number = member.replica().store.members.number(member.index_of(name)?);
    (Membership::of(number) == Some(Membership::Out) && evicted_incarnation(number).is_none()).then_some(number)
}

impl<R> Voter<R> {
    /// The stamp for gossip to a peer. A former member only gets the notice of its removal, which fits any line.
    pub fn stamp(&self, peer: &str, member: &Member<Heap>) -> Option<Stamp> {
        self.lineage.stamp(member).filter(|_| departure_of(member, peer).is_none())
    }

    /// Rule *Fence*: returns a message of gossip without its stamp, unless it must be dropped.
    pub fn screen_gossip<'m>(
        &mut self,
        peer: &Arc<str>,
        message: &'m [u8],
        member: &mut Member<Heap>,
        now: Instant,
    ) -> Option<&'m [u8]> {
        let (stamp, gossip) = Stamp::split(message);
        if let Some(Stamp { line, incarnation, .. }) = stamp {
            // The core merges nothing from a removed incarnation, and answers with the notice. After a discard, the
            // sender would be a member again.
            if departure_of(member, peer).is_some_and(|removal| removal > Membership::In.number(incarnation)) {
                return Some(gossip);
            }

            // Rule *Cover*: no row shows a change that waits for the disk, but its reply may need no quorum.
            let is_empty = || member.latest_change() == 0 && member.all_rows().all(|row| row.highest() == 0);
            let is_new = || self.record.voters.rank == (0, 0) && is_empty();
            if self.lineage.line().is_none() && (is_new() || !Rule::Cover.is_on()) {
                self.lineage.start_in(line);
            }
        }

        match self.lineage.screen(peer, stamp) {
            // After a crash, the log would otherwise have the data of one line, and the record would name another.
            Verdict::Merge if self.is_changing_line() && Rule::Fence.is_on() => {}
            Verdict::Merge => {
                // The line or the replica can be newer than the last call of `advance`.
                self.apply_window_rule(member);
                return Some(gossip);
            }
            Verdict::Earlier => self.answer_outdated(peer, member, now),
            // Gossip cannot ask for the seal, because the core does not answer what it has not received.
            Verdict::Later => self.send(Arc::clone(peer), Body::WantSeal),
        }
        None
    }

    /// Whether a restart could load another line than the current one.
    fn is_changing_line(&self) -> bool {
        let current = self.lineage.descent().line_id();
        self.saver.candidates().filter_map(|saved| saved.descent.line_id()).any(|line| Some(line) != current)
    }

    /// Whether a peer is in an earlier line, so that this node needs nothing from it.
    pub fn is_ahead_of(&self, peer: &str) -> bool {
        self.lineage.is_outdated(peer)
    }

    pub(super) fn answer_outdated(&mut self, peer: &Arc<str>, member: &Member<Heap>, now: Instant) {
        if self.replica.members.contains(peer) {
            self.lineage.note_outdated(peer);
        }
        self.send_seal(peer, member, now);
    }

    /// Sends what this node's line stores, if this node has all the data with which that line has started.
    pub(super) fn send_seal(&mut self, peer: &Arc<str>, member: &Member<Heap>, now: Instant) {
        let led = self.role.leader().and_then(|leader| leader.line.as_ref());
        let Some(line) = led.or(self.lineage.sealable()).cloned() else { return };

        self.sealed_at.retain(|_, at| now.since(*at) < SEAL_INTERVAL);
        if !self.sealed_at.contains_key(peer) {
            self.sealed_at.insert(Arc::clone(peer), now);
            self.send(Arc::clone(peer), Body::Seal(Seal { line, frontiers: frontiers(member, Rows::All) }));
        }
    }

    pub(super) fn receive_seal(&mut self, from: &Arc<str>, seal: Seal, member: &Member<Heap>) {
        let term = seal.line.id.term;
        let is_later = self.lineage.receive_seal(from, seal, member);
        if is_later {
            // Rule *Stale term*: a former primary must not run another command, least of all in the new line.
            if self.role.leader().is_some_and(|leader| leader.term < term) {
                self.role.step_down();
            }
            self.record.term = self.record.term.max(term);
            self.follower.is_due = true;
        }
    }

    /// While a new replica gets no rounds, asks the members what their line stores.
    pub(super) fn request_seals(&mut self, now: Instant) {
        let is_due = |at: Instant| now.since(at) >= SEAL_REQUEST_INTERVAL;
        if !self.lineage.is_incomplete() || !is_due(self.round_at) || !is_due(self.seals_requested_at) {
            return;
        }

        self.seals_requested_at = now;
        let others: Vec<_> = self.replica.members.iter().filter(|name| **name != self.config.name).cloned().collect();
        for name in others {
            self.send(name, Body::WantSeal);
        }
    }

    /// Updates the line and the base after any input.
    pub(super) fn update_line(&mut self, member: &mut Member<Heap>, now: Now) {
        let has_caught_up = !self.replica.is_catching_up;
        let copied_term =
            self.lineage.poll_copy(member, now, |member| has_caught_up && member.deletion_stats().holes == 0);

        let progress = Progress {
            voters: &self.record.voters,
            led: self.role.leader().and_then(|leader| leader.line.as_ref()),
            stored_term: copied_term.or(self.follower.stored_term()),
            // A second replica in memory would exceed the budget.
            can_keep_both: self.config.has_disk && !self.replica.is_disk_full,
        };
        let has_replaced_old = self.lineage.update(progress, member);
        if has_replaced_old {
            self.saver.swap_logs();
        }

        let peers = &self.surroundings.peers;
        self.lineage.restore_if(now.at, |term| {
            let base_of = |peer: &Peer| Some(peer.ballot.as_ref()?.standing.as_ref()?.base);
            let has_source = peers.values().any(|peer| peer.is_connected && base_of(peer) >= Some(term));
            let is_present =
                |name: &str| *name == *self.config.name || peers.get(name).is_some_and(|peer| peer.is_connected);
            !has_source && self.record.voters.has_quorum(is_present, |_| None)
        });
    }

    pub(super) fn own_line(&self) -> OwnLine {
        let is_saved = self.saver.saved.descent.line_id() == self.lineage.line().map(|line| line.id);
        OwnLine { term: self.lineage.term(), is_saved }
    }

    /// Whether the replica is new, and is missing data that this node has served before.
    pub fn is_refetching(&self) -> bool {
        self.lineage.is_incomplete()
    }

    /// Whether an old replica is set aside, and may be needed again.
    pub fn has_old_replica(&self) -> bool {
        self.lineage.old_frontiers().is_some()
    }

    /// How the replica has to be replaced once no batch of the log is in flight, if at all.
    pub fn due_replacement(&self) -> Option<&Replacement> {
        // A swap renames the log that a discard would create.
        self.lineage.due().filter(|_| !self.saver.is_swapping())
    }

    /// Whether the next batch of the core's log may start.
    pub fn may_write_log(&self) -> bool {
        // Rule *Fence*: if the log had the data of a first line before the record, a crash would leave that data
        // without a line, and its late commands would be merged everywhere.
        let descent = self.lineage.descent();
        let is_first_line_unsaved =
            descent.line.is_some() && descent.base == 0 && self.saver.saved.descent.line.is_none();

        // A replacement waits for the disk to be idle.
        self.due_replacement().is_none() && !is_first_line_unsaved
    }

    /// When the core's next timer is due, unless that is for a batch that has to wait. The end of that wait is an
    /// input.
    pub fn core_timeout(&self, member: &Member<Heap>) -> Option<Instant> {
        let wakeup = member.poll_timeout()?;
        (wakeup.why != Timer::Persist || self.may_write_log()).then_some(wakeup.at)
    }

    /// Drops a discard that a full disk prevents. The next seal makes it due again.
    pub fn postpone_discard(&mut self) {
        self.lineage.cancel_due();
    }

    /// Call it before an empty replica replaces `member`.
    pub fn note_discard(&mut self, discard: Discard, member: &Member<Heap>, now: Instant) {
        self.lineage.discard(discard, member, now);
        self.forget_replica();
    }

    /// Call it when the old replica is in use again.
    pub fn note_restore(&mut self) {
        self.lineage.restore();
        self.forget_replica();
    }

    /// The writes that wait for a confirmation fail, and so does a claim that has merged votes.
    fn forget_replica(&mut self) {
        self.role.step_down();
        self.follower.forget_replica();
        self.holds = Holds::new();
    }
}
