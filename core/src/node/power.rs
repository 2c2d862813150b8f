//! The two waits of a node that wakes, makes changes and powers down again.

use super::Member;
use crate::id::NodeIndex;
use crate::service::Application;
use crate::time::{Instant, Now};

/// # Waking and powering down
///
/// Both calls take `stay_on`, the ids of the members that keep the data while this node is off, such as a gateway. They
/// wait for all of these members and for no other, and stay false if an id is not a member's. Pass the same list in
/// every start. Make the call that you are waiting for after each input, before [`Member::poll_timeout`].
///
/// Without a disk, make the first call directly after joining. It keeps the node from taking its previous counter total
/// from a neighbour that is out of date.
///
/// The members may be several hops away. Their confirmation travels back from neighbour to neighbour, and a change or a
/// start of any member makes it begin again. If your cluster never pauses for that long, list a member within range.
impl<S: Application> Member<S> {
    /// Whether this node has received everything that the members in `stay_on` had when it started. From then on, a
    /// write or deletion replaces their value of its key, even without a wall clock. O(`stay_on`).
    ///
    /// Also wait for this before a change that depends on the state, and before the first change of a custom data type.
    #[must_use]
    pub fn may_overwrite(&mut self, now: Now, stay_on: &[&str]) -> bool {
        self.catch_up(now, stay_on) && !self.engine.gossip.is_restarting()
    }

    /// Whether this node can lose power without losing a change: the members in `stay_on` have all changes that it has
    /// made since it started, and so has its disk if there is one. O(`stay_on`).
    ///
    /// A node with a disk may pass an empty list, and sends the rest after its next start. A node without a disk may
    /// withhold its changes until it has caught up with `stay_on`. If you give up waiting, call [`Member::finish`] and
    /// send the remaining messages.
    #[must_use]
    pub fn may_power_down(&mut self, now: Now, stay_on: &[&str]) -> bool {
        self.catch_up(now, stay_on);
        let engine = &self.engine;
        // An acknowledgement names only dots. It proves nothing if an earlier start may have used the same dots, or if
        // this start has left changes in another row. Equal states are proof in any case.
        let has_unique_dots =
            engine.replica.continued_seq == 0 && engine.stats.impostors == 0 && engine.stats.sessions_taken == 0;
        let has_changes = |member| {
            has_unique_dots && self.acknowledged_by(member) >= engine.replica.own_seq()
                || self.standing(member, now.at).agrees
        };
        let has_keeper = engine.journal.is_some() || stay_on.iter().any(|id| *id != self.id(self.me()));
        has_keeper && engine.replica.staged() == 0 && self.is_true_of_all(stay_on, has_changes)
    }

    /// Whether this node has everything that a member had at some time after it learned of this start.
    pub(super) fn has_state_of(&self, member: NodeIndex) -> bool {
        let engine = &self.engine;
        self.standing(member, Instant::ZERO).agrees
            || engine.gossip.has_complete_report(member) && (!engine.is_level_1() || engine.has_caught_up(member))
    }

    /// Returns whether this node has caught up with `stay_on`, and keeps it from continuing an earlier row until then.
    /// A neighbour that has slept may have an outdated copy of that row.
    fn catch_up(&mut self, now: Now, stay_on: &[&str]) -> bool {
        let has_caught_up = self.is_true_of_all(stay_on, |member| self.has_state_of(member));
        // Two listed members that restart together must not wait for each other.
        let is_listed = stay_on.contains(&self.id(self.me()));
        self.engine.gossip.hold_restart(!has_caught_up && !is_listed, now.at);
        has_caught_up
    }

    fn is_true_of_all(&self, ids: &[&str], condition: impl Fn(NodeIndex) -> bool) -> bool {
        ids.iter().all(|id| self.engine.replica.causality.members.find(id).is_some_and(&condition))
    }
}
