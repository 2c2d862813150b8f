//! The API for tracking how far changes have replicated.

use super::Member;
use crate::client::Application;
use crate::engine::Engine;
use crate::id::NodeIndex;
use crate::time::{Instant, Now};

/// # Copies on other members
impl<S: Application> Member<S> {
    /// Whether this node has caught up with `member` at least once since this node started, that is, stored everything
    /// that the member had at the time. With the keyspace the node must also have dropped the values that the member
    /// knew to be deleted. A driver that knows which members are reachable can use this to decide whether the node is
    /// ready; a device uses [`Member::may_overwrite`].
    ///
    /// The member may be out of range. With the keyspace or with more than 256 members, such a member counts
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
        let has_agreeing_peer = gossip.is_for_digest(replica.sum().short()) && gossip.agreement().count() > 1;
        if has_agreeing_peer {
            return replica.staged();
        }

        replica.last_seq().saturating_sub(gossip.max_own_acked())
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
        if is_staged {
            return 1;
        }

        let peers = gossip.holders(replica.sum().short(), change).count();
        1 + peers
    }

    /// Immediately sends `members` peers the changes they are missing, and asks them to acknowledge. [`Member::copies`]
    /// then increases within one round trip instead of waiting for the next gossip round.
    ///
    /// Ask for one more peer than needed: with the `relay` strategy, one member only replies with its next flush. Lost
    /// messages are not retried, so call this again if necessary. O(members²).
    pub fn copy_now(&mut self, members: usize) {
        self.engine.gossip.copy_to(members, &self.engine.replica.causality.rows);
    }
}
