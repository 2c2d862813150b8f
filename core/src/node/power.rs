//! The two waits of a node that wakes, makes changes and powers down again.

use super::Member;
use crate::client::Application;
use crate::engine::{Engine, StartRisk};
use crate::gossip::Turn;
use crate::id::NodeIndex;
use crate::time::{Instant, Now};

/// # Waking and powering down
///
/// Both calls take `stay_on`, the ids of the members that keep the data while this node is off, such as a gateway. They
/// wait for all of these members and for no other, and stay false if an id is not a member's. Pass the same list in
/// every start. Make the call that you are waiting for after each input, before you poll messages and the timer.
///
/// A call that returns false asks the members that it is waiting for, whatever the gossip interval, and retries with a
/// backoff from 200 ms to 8 s. While they answer, the node sends nothing to peers that it has not heard.
///
/// Make the first call directly after joining. That saves a message to each sleeping peer, and keeps a diskless node
/// from taking its previous counter total from a neighbour that is out of date.
///
/// The members may be several hops away. Their confirmation travels back from neighbour to neighbour, and a change or a
/// start of any member makes it begin again. If your cluster never pauses for that long, list a member within range.
impl<S: Application> Member<S> {
    /// Whether this node has received everything that the members in `stay_on` had when it started. From then on, a
    /// write or deletion replaces their value of its key, even without a wall clock. O(members).
    ///
    /// The proof is a message with the same state as this node's. Changes that this node makes meanwhile have to reach
    /// the members first, so leave a round trip between them.
    ///
    /// Wait for this before any change. A node that is behind may otherwise take a slot that its peers have already
    /// filled, after which their states can never become equal. Once this has returned true, no change gets
    /// [`UpdateError::NotCaughtUp`](crate::UpdateError::NotCaughtUp), and none waits for a peer before it is logged.
    ///
    /// A node that relies on no other passes an empty list. Its disk then stands for its data. Without a disk, it waits
    /// for any one peer, unless it would refuse no change anyway.
    #[must_use]
    pub fn may_overwrite(&mut self, now: Now, stay_on: &[&str]) -> bool {
        let has_matched_all = self.wait_for(now, stay_on, Self::has_matched);
        let has_source = self.engine.journal.is_some() || self.lists_a_peer(stay_on);
        let has_data = has_matched_all && (has_source || self.wait_for_any_peer(now));
        if !has_data || self.engine.gossip.is_restarting() {
            return false;
        }
        self.engine.start_risk = StartRisk::None;

        let log_waits_until = self.engine.journal.as_deref().and_then(|journal| journal.waits_for_peers_until(now.at));
        if let Some(until) = log_waits_until {
            self.engine.gossip.wait_until(until);
        }
        log_waits_until.is_none()
    }

    /// Whether this node can lose power without losing a change: the members in `stay_on` have all changes that it has
    /// made since it started, and its disk, if there is one, has its whole state. O(members).
    ///
    /// The changes survive a power cut of those members if they have a disk, unless they have turned off
    /// [`Options::saves_before_sending`](crate::Options::saves_before_sending).
    ///
    /// A node with a disk may pass an empty list, and sends the rest after its next start. A node without a disk may
    /// withhold its changes until it has caught up with `stay_on`. If you give up waiting, call [`Member::finish`] and
    /// send the remaining messages.
    #[must_use]
    pub fn may_power_down(&mut self, now: Now, stay_on: &[&str]) -> bool {
        let is_confirmed = self.wait_for(now, stay_on, Self::is_confirmed_by);

        let is_kept = match self.engine.journal.as_deref_mut() {
            Some(journal) => {
                journal.flush(now.at);
                journal.has_whole_state()
            }
            None => self.lists_a_peer(stay_on),
        };

        is_confirmed && is_kept && self.engine.replica.staged() == 0
    }

    /// Whether a member has all changes of this start.
    fn is_confirmed_by(&self, member: NodeIndex) -> bool {
        let Engine { replica, stats, .. } = &self.engine;

        // An acknowledgement names only dots. It proves nothing if an earlier start may have used the same dots, or if
        // this start has left changes in another row. Equal states are proof in any case.
        let has_unique_dots = replica.continued_seq == 0 && stats.impostors == 0 && stats.sessions_taken == 0;
        // Nor does it prove a deletion, whose dot arrives as a skip if a member on the way has evicted the tombstone.
        let proves_changes = has_unique_dots && !replica.has_deleted;
        let has_acknowledged = proves_changes && self.engine.acknowledged_by(member) >= replica.own_seq();
        let has_committed_changes = has_acknowledged || self.agrees_with(member);

        // After a start, staged changes wait for the member's report.
        has_committed_changes && (replica.staged() == 0 || self.has_state_of(member))
    }

    /// Like [`Member::has_state_of`], but only equal states count as proof.
    fn has_matched(&self, member: NodeIndex) -> bool {
        self.agrees_with(member) || (self.engine.gossip.has_equal_report(member) && self.has_state_of(member))
    }

    /// Whether this node has everything that a member had at some time after it learned of this start.
    pub(super) fn has_state_of(&self, member: NodeIndex) -> bool {
        if self.agrees_with(member) {
            return true;
        }

        let engine = &self.engine;
        engine.gossip.has_complete_report(member) && (!engine.uses_keyspace() || engine.has_caught_up(member))
    }

    /// Whether a member is known to have exactly this node's state.
    #[inline]
    fn agrees_with(&self, member: NodeIndex) -> bool {
        self.standing(member, Instant::ZERO).agrees
    }

    /// Returns whether `is_done` holds for all of `stay_on`, and asks the others.
    fn wait_for(&mut self, now: Now, stay_on: &[&str], is_done: fn(&Self, NodeIndex) -> bool) -> bool {
        self.withhold_until_reported(now, stay_on);

        let awaited = |node: &Self, id: &str| node.index_of_listed(id).filter(|member| !is_done(node, *member));
        let heard = stay_on.iter().filter_map(|id| {
            let (_, heard_at) = self.engine.gossip.last_heard(awaited(self, id)?);
            Some(heard_at)
        });
        let Some(heard_at) = heard.min() else {
            // No member is awaited, but the list may contain an id that is not a member's.
            return stay_on.iter().all(|id| self.index_of_listed(id).is_some());
        };

        let turn = self.advance_wait(heard_at, now);
        if turn.asks {
            for id in stay_on {
                if let Some(member) = awaited(self, id) {
                    self.engine.gossip.ask_awaited(member);
                }
            }
        }
        if turn.is_direct {
            let Engine { gossip, replica, .. } = &mut self.engine;
            gossip.skip_sleepers(|peer| stay_on.contains(&replica.causality.members.id(peer)));
        }
        false
    }

    /// Returns whether this node is past the risks of its start, or has matched a peer. Otherwise asks the peer that it
    /// has heard last, or all. O(members).
    fn wait_for_any_peer(&mut self, now: Now) -> bool {
        if !self.engine.is_at_risk() || self.engine.peers().any(|peer| self.has_matched(peer)) {
            return true;
        }

        let heard = self.engine.peers().filter_map(|peer| Some((self.engine.gossip.last_heard(peer).1?, peer)));
        let nearest = heard.max_by_key(|(heard_at, _)| *heard_at);
        let turn = self.advance_wait(nearest.map(|(heard_at, _)| heard_at), now);
        if turn.asks
            && let Some((_, peer)) = nearest
        {
            self.engine.gossip.ask_awaited(peer);
        }
        false
    }

    fn advance_wait(&mut self, heard_at: Option<Instant>, now: Now) -> Turn {
        let Engine { gossip, replica, start_risk, .. } = &mut self.engine;
        let turn = gossip.advance_wait(heard_at, replica.sum().short(), now.at);
        if turn.asks && heard_at.is_some() && *start_risk == StartRisk::Incarnation {
            gossip.bump_if_unnumbered(now.at);
        }
        turn
    }

    /// After a start, a node withholds its changes until its peers have reported its earlier ones. The members in
    /// `stay_on` have all that were confirmed, so their reports are required, and those of sleeping peers are not.
    fn withhold_until_reported(&mut self, now: Now, stay_on: &[&str]) {
        // Two listed members that restart together must not wait for each other.
        let relies_on_list = !stay_on.is_empty() && !stay_on.contains(&self.id(self.me()));
        let has_caught_up = self.is_true_of_all(stay_on, |member| self.has_state_of(member));

        let engine = &mut self.engine;
        engine.gossip.hold_restart(relies_on_list && !has_caught_up, now.at);

        let journal = engine.journal.as_deref_mut().filter(|journal| journal.waits_for_peers());
        let is_withholding = journal.is_some() || engine.gossip.is_restarting();
        let is_cleared_by_list = relies_on_list && has_caught_up;
        if is_cleared_by_list && is_withholding && engine.gossip.has_reports_of_neighbours() {
            match journal {
                Some(journal) => journal.end_wait_for_peers(now.at),
                None => engine.end_restart(engine.gossip.reached(), now.at),
            }
        }
    }

    fn lists_a_peer(&self, ids: &[&str]) -> bool {
        ids.iter().any(|id| *id != self.id(self.me()))
    }

    fn is_true_of_all(&self, ids: &[&str], condition: impl Fn(NodeIndex) -> bool) -> bool {
        ids.iter().all(|id| self.index_of_listed(id).is_some_and(&condition))
    }

    fn index_of_listed(&self, id: &str) -> Option<NodeIndex> {
        self.engine.replica.causality.members.find(id)
    }
}
