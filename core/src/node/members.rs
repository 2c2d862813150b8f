//! The API for changing the membership and for tracking how far changes have replicated.

use super::{Member, UpdateError};
use crate::client::Application;
use crate::engine::Engine;
use crate::id::{NodeIndex, is_valid_id};
use crate::time::{Instant, Now};

/// Maps an error to the variant that version 0.1.0 returned.
fn as_released(why: UpdateError) -> UpdateError {
    if matches!(why, UpdateError::FixedMembers | UpdateError::BadId { .. }) { UpdateError::Unreadable } else { why }
}

/// # Members
impl<S: Application> Member<S> {
    /// Adds a member, like the `join` request. The new node may have started with only itself in its member list; it
    /// joins when a member contacts it. An existing member is only contacted, in case it has restarted alone.
    ///
    /// # Errors
    /// [`UpdateError::FixedMembers`] on fixed storage, [`UpdateError::BadId`] for an invalid id, and
    /// [`UpdateError::Full`] if the member table is full.
    pub fn add_member(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        self.change_member(now, id, true, 0)
    }

    /// Like [`Member::add_member`], but returns [`UpdateError::Unreadable`] in place of the first two errors.
    ///
    /// # Errors
    /// The id is invalid, the member table is full, or the storage has a fixed membership.
    pub fn admit(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        self.admit_session(now, id, 0)
    }

    /// Like [`Member::admit`], for a node whose [incarnation](Member::incarnation) is known. If the node is later
    /// removed, a delayed message from that incarnation cannot add it back, even if the node had not gossiped before
    /// its removal.
    ///
    /// # Errors
    /// The same as for [`Member::admit`].
    #[doc(alias = "admit_incarnation")]
    pub fn admit_session(&mut self, now: Now, id: &str, incarnation: u64) -> Result<(), UpdateError> {
        self.change_member(now, id, true, incarnation).map_err(as_released)
    }

    /// Removes a member that is permanently gone, like the `remove` request. Data stored only on that node is lost. If
    /// the node is still running, it learns of its removal when it contacts a member, and then rejects changes.
    /// Removing a non-member has no effect.
    ///
    /// # Errors
    /// As [`Member::admit`], or `id` is this node's own id: use [`Member::leave`] instead.
    pub fn expel(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        if id == self.id(self.me()) {
            return Err(UpdateError::Unreadable);
        }
        self.change_member(now, id, false, 0).map_err(as_released)
    }

    /// Evicts a member that has been unreachable for a long time. If the node is still running, it rejoins with its
    /// data as soon as it reaches a member. Two sides of a partition that have evicted each other stop trying to
    /// reconnect; one call to [`Member::admit`] merges them again.
    ///
    /// # Errors
    /// A table or the disk is full, or the storage has a fixed membership.
    pub fn forget(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        if !S::MEMBERS_CHANGE {
            return Err(UpdateError::Unreadable);
        }
        self.engine.evict_member(id, now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    /// Drops the names and rows of 64 departed nodes at all members, and returns whether it did. Returns false at
    /// feature level 1. `docs/internals/level-0.md` has the rules.
    ///
    /// # Errors
    /// A table is too full for the archive.
    #[doc(hidden)]
    #[deprecated(note = "archives can revive deleted keys; feature level 1 keeps departed nodes cheaply instead")]
    pub fn archive(&mut self, now: Now) -> Result<bool, UpdateError> {
        self.engine.archive(now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    /// Leaves the cluster, like the `leave` request. From now on this node rejects changes. Once a remaining member
    /// stores all of its data, this node's member list shrinks to itself and the process can exit.
    ///
    /// # Errors
    /// No other member would remain, or the storage has a fixed membership.
    pub fn leave(&mut self, now: Now) -> Result<(), UpdateError> {
        if !S::MEMBERS_CHANGE || !self.engine.has_remaining_peer() {
            return Err(UpdateError::NoRow);
        }
        self.engine.leave(now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    fn change_member(&mut self, now: Now, id: &str, joins: bool, incarnation: u64) -> Result<(), UpdateError> {
        let max_bytes = self.engine.limits.id_bytes;
        if !S::MEMBERS_CHANGE {
            return Err(UpdateError::FixedMembers);
        }
        if !is_valid_id(id, max_bytes) {
            return Err(UpdateError::BadId { max_bytes });
        }
        self.engine
            .change_member(id, joins, incarnation, now.at)
            .map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    /// Whether this node has caught up with `member` at least once since this node started, that is, stored everything
    /// that the member had at the time. At feature level 1 the node must also have dropped the values that the member
    /// knew to be deleted. A driver that knows which members are reachable can use this to decide whether the node is
    /// ready; a device uses [`Member::may_overwrite`].
    ///
    /// The member may be out of range. At feature level 1 or with more than 256 members, such a member counts
    /// only while it [agrees](crate::Standing::agrees).
    #[must_use]
    pub fn has_caught_up_with(&self, member: NodeIndex) -> bool {
        self.engine.has_caught_up(member) || self.has_state_of(member)
    }

    /// Whether the process can exit without losing data. `since` is the time of the first call.
    ///
    /// Returns true once two other members (or one, if no other responds) store everything this node had at the first
    /// call, plus its own later changes. Until then, each call queries the members. Always true for a node without
    /// peers. O(members · rows).
    #[must_use]
    pub fn is_handed_over(&mut self, now: Now, since: Instant) -> bool {
        self.engine.is_handed_over(now, since)
    }

    /// The number of this node's changes that no other member is known to store. That member may power down next, so a
    /// device waits for [`Member::may_power_down`] instead.
    #[must_use]
    pub fn changes_only_here(&self) -> u64 {
        let Engine { replica, gossip, .. } = &self.engine;
        // A member with the same state has all changes, even if it has not acknowledged each one.
        let is_held = gossip.is_for_digest(replica.sum().short()) && gossip.agreement().count() > 1;
        if is_held { replica.staged() } else { replica.last_seq().saturating_sub(gossip.max_own_acked()) }
    }

    /// The sequence number of this node's latest change, including staged changes. Pass it to [`Member::copies`].
    #[must_use]
    pub fn latest_change(&self) -> u64 {
        self.engine.replica.last_seq()
    }

    /// How many members, including this node, are known to store this node's changes up to the sequence number
    /// `change`. O(members).
    #[must_use]
    pub fn copies(&mut self, change: u64) -> usize {
        let Engine { replica, gossip, .. } = &mut self.engine;
        // A staged change is not in the state yet, so no peer can have it.
        let is_staged = change > replica.own_seq() && change <= replica.last_seq();
        1 + if is_staged { 0 } else { gossip.holders(replica.sum().short(), change).count() }
    }

    /// Immediately sends `members` peers the changes they are missing, and asks them to acknowledge. [`Member::copies`]
    /// then increases within one round trip instead of waiting for the next gossip round.
    ///
    /// Ask for one more peer than needed: with the `relay` strategy, one member only replies with its next flush. Lost
    /// messages are not retried, so call this again if necessary. O(members²).
    pub fn copy_now(&mut self, members: usize) {
        self.engine.gossip.copy_to(members, &self.engine.replica.causality.rows);
    }

    /// Like [`Member::copy_now`] for a single member, even one that has long been unresponsive. Call it when a
    /// connection to the member is restored. Does nothing for this node itself or for an unknown index.
    pub fn copy_now_to(&mut self, member: NodeIndex) {
        self.engine.gossip.copy_to_one(member);
    }

    #[doc(hidden)]
    /// The sequence number up to which another member is known to store this node's changes. O(1).
    #[must_use]
    pub fn acknowledged_by(&self, member: NodeIndex) -> u64 {
        let Engine { replica, gossip, .. } = &self.engine;
        gossip.acknowledged_by(member, replica.sum().short(), replica.own_seq())
    }

    #[doc(hidden)]
    /// Asks a member for its digest, which updates [`Member::acknowledged_by`]. With the `relay` strategy, most members
    /// otherwise talk only to their relay.
    pub fn request_digest(&mut self, member: NodeIndex) {
        self.engine.gossip.request_digest(member);
    }

    #[doc(hidden)]
    /// Reports that a reliable transport is still transmitting a message to a member, so that its entries are not sent
    /// again. Call it after each message to the member, and then twice per second. Needs
    /// [`Options::fast_transfers`](crate::Options::fast_transfers).
    pub fn note_transmitting(&mut self, now: Now, member: NodeIndex) {
        self.engine.gossip.note_transmitting(member, now.at);
    }
}
