//! Applies the rules of [`super::lineage`] to gossip, to seals, and to the replica task.

use std::sync::Arc;
use std::time::Duration;

use rumormill_core::replicated::{Status as Membership, evicted_incarnation};
use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, ServiceApi as _};
use rumormill_quorum::stamp::Stamp;
use tokio::time::Instant;

use super::Quorum;
use super::leader::OwnLine;
use super::lineage::{Discard, Progress, Replacement, Verdict};
use super::wire::{Message, Rows, Seal, frontiers};
use crate::status::{CatchUp, Peer};

/// A peer gets at most one seal in this time, because each lists the whole version vector.
const SEAL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than the pause between two rounds of an idle primary.
const SEAL_REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// If a node has left or was removed: the number of that membership entry. Eviction does not count, because both sides
/// of a partition can evict.
pub(crate) fn departure_of(member: &Member<Heap>, name: &str) -> Option<u64> {
    let number = member.replica().store.members.number(member.index_of(name)?);
    (Membership::of(number) == Some(Membership::Out) && evicted_incarnation(number).is_none()).then_some(number)
}

impl Quorum {
    /// The stamp for gossip to a peer. A former member only gets the notice of its removal, which fits any line.
    pub(crate) fn stamp(&self, peer: &str, member: &Member<Heap>) -> Option<Stamp> {
        self.lineage.stamp(member).filter(|_| departure_of(member, peer).is_none())
    }

    /// Rule *Fence*: returns a message of gossip without its stamp, unless it must be dropped.
    pub(crate) fn admit<'m>(&mut self, peer: &Arc<str>, message: &'m [u8], member: &Member<Heap>) -> Option<&'m [u8]> {
        let (stamp, gossip) = Stamp::split(message);
        if let Some(Stamp { line, incarnation, .. }) = stamp {
            // The core merges nothing from a removed incarnation, and answers with the notice. After a discard, the
            // sender would be a member again.
            if departure_of(member, peer).is_some_and(|removal| removal > Membership::In.number(incarnation)) {
                return Some(gossip);
            }

            let is_new = || self.record.voters.rank == (0, 0) && member.all_rows().all(|row| row.highest() == 0);
            if self.lineage.line().is_none() && is_new() {
                self.lineage.start_in(line);
            }
        }

        match self.lineage.screen(peer, stamp) {
            // After a crash, the log would otherwise have the data of one line, and the record would name another.
            Verdict::Merge if self.is_changing_line() => {}
            Verdict::Merge => return Some(gossip),
            Verdict::Earlier => self.answer_outdated(peer, member),
            // Gossip cannot ask for the seal, because the core does not answer what it has not received.
            Verdict::Later => self.send(peer, &Message::WantSeal),
        }
        None
    }

    fn is_changing_line(&self) -> bool {
        let (saved, current) = (self.saver.saved.descent.line_id(), self.lineage.descent().line_id());
        saved.is_some() && saved != current
    }

    /// Whether a peer is in an earlier line, so that this node needs nothing from it.
    pub(crate) fn is_ahead_of(&self, peer: &str) -> bool {
        self.lineage.is_outdated(peer)
    }

    pub(super) fn answer_outdated(&mut self, peer: &Arc<str>, member: &Member<Heap>) {
        if self.status.replica().members.contains(peer) {
            self.lineage.note_outdated(peer);
        }
        self.send_seal(peer, member);
    }

    /// Sends what this node's line stores, if this node has all the data with which that line has started.
    pub(super) fn send_seal(&mut self, peer: &Arc<str>, member: &Member<Heap>) {
        let led = self.leader.as_ref().and_then(|leader| leader.line.as_ref());
        let Some(line) = led.or(self.lineage.sealable()).cloned() else { return };

        self.sealed_at.retain(|_, at| at.elapsed() < SEAL_INTERVAL);
        if !self.sealed_at.contains_key(peer) {
            self.sealed_at.insert(Arc::clone(peer), Instant::now());
            self.send(peer, &Message::Seal(Seal { line, frontiers: frontiers(member, Rows::All) }));
        }
    }

    pub(super) fn receive_seal(&mut self, from: &Arc<str>, seal: Seal, member: &Member<Heap>) {
        let term = seal.line.id.term;
        let is_later = self.lineage.receive_seal(from, seal, member);
        if is_later {
            // Rule *Fencing*: a former primary must not run another command, least of all in the new line.
            self.leader.take_if(|leader| leader.term < term);
            self.record.term = self.record.term.max(term);
            self.follower.is_due = true;
        }
    }

    /// While a new replica gets no rounds, asks the members what their line stores.
    pub(super) fn request_seals(&mut self) {
        let is_due = |at: Instant| at.elapsed() >= SEAL_REQUEST_INTERVAL;
        if !self.lineage.is_incomplete() || !is_due(self.round_at) || !is_due(self.seals_requested_at) {
            return;
        }

        self.seals_requested_at = Instant::now();
        let members = Arc::clone(&self.status.replica().members);
        for name in members.iter().filter(|name| **name != self.status.name) {
            self.send(name, &Message::WantSeal);
        }
    }

    /// Updates the line and the base after any input.
    pub(super) fn update_line(&mut self, member: &mut Member<Heap>, now: Now) {
        let has_caught_up = || self.status.replica().catch_up != CatchUp::Behind;
        let copied_term =
            self.lineage.poll_copy(member, now, |member| has_caught_up() && member.deletion_stats().holes == 0);

        let progress = Progress {
            voters: &self.record.voters,
            led: self.leader.as_ref().and_then(|leader| leader.line.as_ref()),
            stored_term: copied_term.or(self.follower.stored_term()),
            // A second replica in memory would exceed the budget.
            can_keep_both: self.saver.folder().is_some() && !self.status.replica().is_disk_full,
        };
        let has_replaced_old = self.lineage.update(progress, member);
        if has_replaced_old {
            self.saver.swap_logs();
        }

        let (status, voters) = (&self.status, &self.record.voters);
        self.lineage.restore_if(|term| {
            let peers = status.peers();
            let connected = |name: &str| peers.peers.get(name).filter(|peer| peer.is_connected);
            let base_of = |peer: &Peer| Some(peer.metadata.as_ref()?.ballot.as_ref()?.standing.as_ref()?.base);
            let has_source = peers.peers.values().any(|peer| peer.is_connected && base_of(peer) >= Some(term));
            !has_source && voters.has_quorum(|name| name == &*status.name || connected(name).is_some(), |_| None)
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
    pub(crate) fn has_old_replica(&self) -> bool {
        self.lineage.old_frontiers().is_some()
    }

    /// How the replica has to be replaced now, if at all.
    pub(crate) fn due_replacement(&self) -> Option<&Replacement> {
        // A swap renames the log that a discard would create.
        self.lineage.due().filter(|_| !self.saver.is_swapping())
    }

    /// Drops a discard that a full disk prevents. The next seal makes it due again.
    pub(crate) fn postpone_discard(&mut self) {
        self.lineage.cancel_due();
    }

    /// Call it before an empty replica replaces `member`.
    pub(crate) fn note_discard(&mut self, discard: Discard, member: &Member<Heap>) {
        self.lineage.discard(discard, member);
        self.forget_replica();
    }

    /// Call it when the old replica is in use again.
    pub(crate) fn note_restore(&mut self) {
        self.lineage.restore();
        self.forget_replica();
    }

    /// The writes that wait for a confirmation fail, and so does a claim that has merged votes.
    fn forget_replica(&mut self) {
        self.leader = None;
        self.follower.forget_replica();
        self.holds = super::Holds::default();
    }
}
