//! Members come and go, as a program asks for it.

use super::{Member, UpdateError};
use crate::engine::Engine;
use crate::id::{NodeIndex, is_fit};
use crate::service::Application;
use crate::time::{Instant, Now};

/// The error as programs know it from version 0.1.0.
fn as_released(why: UpdateError) -> UpdateError {
    if matches!(why, UpdateError::FixedMembers | UpdateError::BadId { .. }) { UpdateError::Unreadable } else { why }
}

impl<S: Application> Member<S> {
    /// Makes a node a member of the cluster, as the request `join` does. The node may have started alone, with a list of members that names
    /// only itself: then it joins when a member writes to it. If it is a member already, it is only written to: it may have started again alone.
    ///
    /// # Errors
    /// [`UpdateError::FixedMembers`] on fixed storage, [`UpdateError::BadId`] for what cannot be the id of a node, and [`UpdateError::Full`] if
    /// there is no room for another one.
    pub fn add_member(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        self.change_member(now, id, true, 0)
    }

    /// As [`Member::add_member`], with [`UpdateError::Unreadable`] for the first two errors.
    ///
    /// # Errors
    /// The id cannot be that of a node, there is no room for another one, or the members of this storage cannot change.
    pub fn admit(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        self.admit_session(now, id, 0)
    }

    /// Like [`Member::admit`], for a node whose [session](Member::session) is known. A removal then covers that session
    /// even before the node has gossiped, so a message that is still in flight cannot undo the removal.
    ///
    /// # Errors
    /// The same as for [`Member::admit`].
    pub fn admit_session(&mut self, now: Now, id: &str, session: u64) -> Result<(), UpdateError> {
        self.change_member(now, id, true, session).map_err(as_released)
    }

    /// Ends the membership of a node, as the request `remove` does: for one that is gone for good. What only that node holds is lost. If it
    /// still runs, it learns of its removal when it writes to a member, and makes no change from then on. If it is no member, nothing happens.
    ///
    /// # Errors
    /// As [`Member::admit`], or the id is that of this node: see [`Member::leave`].
    pub fn expel(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        if id == self.id(self.me()) {
            return Err(UpdateError::Unreadable);
        }
        self.change_member(now, id, false, 0).map_err(as_released)
    }

    /// Ends the membership of a node that nobody has reached for a long time. If it still lives, it is a member again as soon as it reaches one,
    /// and brings what only it holds. Two halves of a cluster that have forgotten each other do not look for each other any more: they become one
    /// again with the first [`Member::admit`].
    ///
    /// # Errors
    /// There is no room for the change, or the members of this storage cannot change.
    pub fn forget(&mut self, now: Now, id: &str) -> Result<(), UpdateError> {
        if !S::MEMBERS_CHANGE {
            return Err(UpdateError::Unreadable);
        }
        self.engine.forget_member(id, now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    /// Drops the names and rows of 64 departed nodes at all members, and returns whether it did. Returns false at
    /// feature level 1. `docs/level-0.md` has the rules.
    ///
    /// # Errors
    /// A table is too full for the archive.
    #[doc(hidden)]
    #[deprecated(note = "archives can revive deleted keys; feature level 1 keeps departed nodes cheaply instead")]
    pub fn archive(&mut self, now: Now) -> Result<bool, UpdateError> {
        self.engine.archive(now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    /// Leaves the cluster, as the request `leave` does. From now on this node makes no change. When a member that stays holds all that this
    /// node holds, the node has no other member any more: then it can end.
    ///
    /// # Errors
    /// No other member stays, or the members of this storage cannot change.
    pub fn leave(&mut self, now: Now) -> Result<(), UpdateError> {
        if !S::MEMBERS_CHANGE || !self.engine.somebody_stays() {
            return Err(UpdateError::NoRow);
        }
        self.engine.leave(now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    fn change_member(&mut self, now: Now, id: &str, joins: bool, session: u64) -> Result<(), UpdateError> {
        let max_bytes = self.engine.limits.id_bytes;
        if !S::MEMBERS_CHANGE {
            return Err(UpdateError::FixedMembers);
        }
        if !is_fit(id, max_bytes) {
            return Err(UpdateError::BadId { max_bytes });
        }
        self.engine
            .change_member(id, joins, session, now.at)
            .map_err(|refused| UpdateError::new(refused, &self.engine.limits))
    }

    /// Whether this node has held, at some moment since its start, everything that a member held then. A driver that knows which members it
    /// reaches can tell by that whether the node has caught up with its cluster. At feature level 1 the node must also have dropped
    /// the values that the member knew to be deleted.
    #[must_use]
    pub fn has_caught_up_with(&self, member: NodeIndex) -> bool {
        self.engine.has_caught_up(member)
    }

    /// Whether other members hold all that this node held when this was asked for the first time, which was at `since`, and its own later
    /// changes: two of them, or one if no other answers. Then the process can end, and nothing is lost with it. While this is false, it asks
    /// them. Without other members it is true. O(members · rows).
    #[must_use]
    pub fn is_handed_over(&mut self, now: Now, since: Instant) -> bool {
        self.engine.is_handed_over(now, since)
    }

    /// How many changes of this node no other member is known to have.
    #[must_use]
    pub fn changes_only_here(&self) -> u64 {
        let Engine { replica, gossip, .. } = &self.engine;
        // A member that is known to hold the same state need not have acknowledged each change.
        let is_held = gossip.is_about(replica.sum().short()) && gossip.agreement().count() > 1;
        if is_held { replica.staged() } else { replica.last_seq().saturating_sub(gossip.most_own_acked()) }
    }

    /// The number of this node's latest change, for [`Member::copies`]. One that waits for the disk counts as well.
    #[must_use]
    pub fn latest_change(&self) -> u64 {
        self.engine.replica.last_seq()
    }

    /// How many members are known to hold this node's changes up to the one with this number, this node included. O(members).
    #[must_use]
    pub fn copies(&mut self, change: u64) -> usize {
        let Engine { replica, gossip, .. } = &mut self.engine;
        // A change that waits for the disk is no part of the state that others are known to hold.
        let is_staged = change > replica.own_seq() && change <= replica.last_seq();
        1 + if is_staged { 0 } else { gossip.holders(replica.sum().short(), change).count() }
    }

    /// Sends so many other members now what they lack, and asks them what they hold then. So [`Member::copies`] grows within a round trip, and
    /// does not wait for the next round of gossip. One more than needed is a good choice: with strategy `relay` one member answers only with its
    /// next flush. What is lost on the way has to be asked for again. O(members²).
    pub fn copy_now(&mut self, members: usize) {
        self.engine.gossip.copy_to(members, &self.engine.replica.causality.rows);
    }

    /// As [`Member::copy_now`] for one member, also one that has not answered for long: call it when a link to it is back. Nothing happens for
    /// this node, or for an index that no member has.
    pub fn copy_now_to(&mut self, member: NodeIndex) {
        self.engine.gossip.copy_to_one(member);
    }
}
