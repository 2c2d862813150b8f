//! The digest exchanges of strategy `rumor`, which repair what the pushes missed.

use super::{MAX_RETRY_INTERVAL_MS, Rumor, Task};
use crate::causality::Rows;
use crate::gossip::fanout::Draw;
use crate::gossip::outgoing::{MAX_UNREQUESTED_CHANGES, count_missing_changes};
use crate::gossip::peers::{Link, LinkState, Reasons};
use crate::gossip::policy::{Observed, Policy as _};
use crate::gossip::rule::Rule;
use crate::gossip::shared::{SOURCE_TIMEOUT_MS, Shared};
use crate::gossip::{Cause, NEVER};
use crate::header::Want;
use crate::id::NodeIndex;
use crate::replicated::Lane;
use crate::storage::Storage;
use crate::time::Instant;

/// Under load, digests are exchanged once per this many intervals. The load has ended after as many without a change;
/// shorter gaps are common at a few changes per second.
pub(super) const BUSY_INTERVALS: u64 = 5;
/// The limit of [`patience_ms`]. A repair after a partition may have to wait twice, and Maelstrom's final reads come
/// after 10 s.
const MAX_PATIENCE_MS: u64 = 3_600;
/// When idle, the interval between digest exchanges is the time since the last change divided by this.
const IDLE_BACKOFF_DIVISOR: u64 = 8;
/// The members that agree after this many intervals without a change are expected to agree on the next state too.
const EXPECTATION_AFTER_INTERVALS: u64 = 100;
/// A node that expects more members to agree polls in every round for this long after a change.
const EAGER_MS: u64 = 10_000;
/// After this long without a change, the cluster counts as idle.
const IDLE_AFTER_MS: u64 = 60_000;
/// The shortest pause between polls of neighbours that agree. Most of these polls are in vain.
const MIN_POLL_PAUSE_MS: u64 = 1_000;
/// A neighbour that agrees has little to add if it was heard within a quarter of the time since the last change. These
/// are the limits of that time.
const MIN_REPOLL_MS: u64 = 2_000;
const MAX_REPOLL_MS: u64 = 60_000;
/// A digest grows with the cluster. Under load, a node therefore leaves out one exchange for each this many peers.
const PEERS_PER_SKIPPED_POLL: usize = 64;

impl<S: Storage> Rumor<S> {
    /// Starts a digest exchange with one peer that may answer, preferably one that is not known to have this node's
    /// state.
    pub(super) fn anti_entropy(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.settle(shared) {
            return;
        }
        if !self.is_armed(Task::Probe) {
            self.arm_probe(shared, None, now);
        }
        let left_ms = patience_ms(shared).saturating_sub(now.ms_since(self.last_change));
        let is_busy = self.last_push.is_some_and(|last| now.ms_since(last) <= shared.interval(Lane::Push));
        if is_busy && self.polls_to_skip > 0 {
            self.polls_to_skip -= 1;
            return self.arm_anti_entropy(shared, now);
        }
        if self.may_wait() && left_ms > 0 {
            // The timer keeps running, so that a node that loses its patience polls as soon as one under load would.
            let interval = shared.interval(Lane::Push);
            let delay_ms = left_ms.min((BUSY_INTERVALS - 1) * interval) + shared.jittered(interval);
            self.set(Task::Exchange, now.plus_ms(delay_ms));
            return;
        }
        self.polls_to_skip = u8::try_from(shared.peer_count() / PEERS_PER_SKIPPED_POLL).unwrap_or(u8::MAX);
        if let Some(source) = shared.exclusive_source(now) {
            self.ask(shared, source, Cause::Exchange);
            let next = now.plus_ms(shared.jittered(SOURCE_TIMEOUT_MS / 4));
            self.set(Task::Exchange, next);
            return;
        }
        let mut pause = self.pause_ms(shared, Lane::Push, now);
        let peer = if shared.peers_by_rank().any(|peer| shared.is_undecided(peer)) {
            let is_due = |shared: &Shared<S>, peer| shared.peers.link(peer).next_digest(shared.key()) <= now;
            shared.pick(|shared, peer| shared.is_undecided(peer) && is_due(shared, peer))
        } else {
            pause = pause.max(MIN_POLL_PAUSE_MS);
            self.wait_for_distant_members(shared, now)
        };
        if let Some(peer) = peer {
            let cause = if shared.is_undecided(peer) { Cause::Exchange } else { Cause::Poll };
            self.ask(shared, peer, cause);
        }
        self.set(Task::Exchange, now.plus_ms(shared.jittered(pause)));
    }

    /// Only distant members are not known to agree, and their agreement arrives through the other peers. Returns the one
    /// to poll, if any. O(peers).
    fn wait_for_distant_members(&mut self, shared: &mut Shared<S>, now: Instant) -> Option<NodeIndex> {
        let quiet_ms = now.ms_since(self.last_change);
        let is_resting = self.compare_with_expectation(shared, quiet_ms);
        // A member has left or returned, or it has moved and only a link that was never used leads to it.
        if quiet_ms >= IDLE_AFTER_MS && !is_resting {
            self.sweep(shared, self.last_change.plus_ms(quiet_ms / 2), now);
        }
        if draws_poll(shared, is_resting, quiet_ms) { peer_to_poll(shared, quiet_ms, now) } else { None }
    }

    /// Records the members that agree, if this state has lasted. Returns whether they are the same as the last time.
    ///
    /// If so, the rest were missing the last time too, and waiting for them would multiply the cost of every change.
    /// Their number alone would not do: a sensor that has woken could take the place of the gateway that it waits for.
    fn compare_with_expectation(&mut self, shared: &Shared<S>, quiet_ms: u64) -> bool {
        let agreed = shared.agreement.fingerprint();
        if quiet_ms >= EXPECTATION_AFTER_INTERVALS * shared.interval(Lane::Push) {
            self.next_expected = agreed;
        }
        agreed == self.expected
    }

    /// If `from` has just completed the agreement and some members are distant, passes that on like a rumor. The
    /// neighbours would otherwise learn it by polling, one slow hop at a time.
    pub(super) fn announce_convergence(&self, shared: &mut Shared<S>, from: NodeIndex) {
        if shared.is_settled() && self.is_armed(Task::Exchange) && shared.distant_peers().next().is_some() {
            let (mut left, mut draw) = (shared.round_size, Draw::default());
            while left > 0
                && let Some(peer) = shared.draw(&mut draw)
            {
                if peer != from && shared.is_neighbour(peer) {
                    shared.peers.enqueue(peer, Reasons { cause: Cause::Converged, ..Reasons::default() });
                    left -= 1;
                }
            }
        }
    }

    pub(super) fn ask(&mut self, shared: &mut Shared<S>, peer: NodeIndex, cause: Cause) {
        self.rounds += 1;
        shared.peers.enqueue(peer, Reasons::digest(cause, Want::Reply));
    }

    /// Answers a request from a peer whose state or view differs.
    pub(super) fn answer_digest(
        shared: &mut Shared<S>,
        observed: &Observed,
        answer: Reasons,
        rows: &Rows<S>,
        now: Instant,
    ) {
        let Observed { from, can_pull, want, .. } = *observed;
        // During the pause after a burst, the answer could carry none of the entries that the peer wants.
        if want == Want::Gap && shared.has_flow_control() && !shared.peers.may_burst(from, now) {
            return;
        }
        // With equal version vectors, either node may hold the entry that the other is missing. This node's own polls
        // cannot be relied on to fetch it, because each answer postpones them.
        let can_pull = can_pull || shared.peers.is_diverged(from);
        let elsewhere = shared.exclusive_source(now).is_some_and(|source| source != from);
        // Two nodes with full stores miss each other's entries forever. If each answered a request with another
        // request, they would exchange messages nonstop. So do not answer a gap request with a request unless it
        // brought new entries.
        let gains = want == Want::Reply || observed.news;
        let want = if can_pull && gains && !elsewhere { Want::Gap } else { Want::Nothing };
        if want == Want::Gap && observed.far_behind && shared.has_flow_control() {
            shared.record_transfer_request(from, now);
        }
        // A peer that is far behind, but has not asked for entries, may already be receiving them from another node.
        let vector = shared.peers.vector(from).unwrap_or(&[]);
        let may_have_source = observed.want == Want::Reply
            && shared.has_flow_control()
            && count_missing_changes(rows, vector, shared.peers.is_missing_dormant(from)) > MAX_UNREQUESTED_CHANGES;
        // Offer them only once per state, or two nodes with full stores would keep offering to each other forever.
        let offers = may_have_source && want == Want::Nothing && !shared.peers.link(from).was_sent(shared.key());
        // A request with entries is usually a push or a tick, which asks only to test the link.
        let delta = !(offers || may_have_source && observed.data);
        shared.peers.enqueue(from, Reasons { delta, want: if offers { Want::Reply } else { want }, ..answer });
    }

    /// Records a change of the state or the view, which all members now have to agree on.
    #[inline]
    pub(super) fn note_change(&mut self, now: Instant) {
        (self.last_change, self.expected) = (now, self.next_expected);
    }

    /// Keeps anti-entropy running on a node that has not converged.
    pub(super) fn keep_polling(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.started && shared.keeps(Rule::Asking) {
            self.arm_anti_entropy(shared, now);
        } else {
            self.set(Task::Exchange, NEVER);
        }
    }

    /// Schedules a digest exchange unless an earlier one is scheduled. See [`Rumor::pause_ms`].
    pub(super) fn arm_anti_entropy(&mut self, shared: &mut Shared<S>, now: Instant) {
        if !shared.has_peers() {
            return;
        }
        let pause = self.pause_ms(shared, Lane::Push, now);
        let at = now.plus_ms(shared.jittered(pause));
        self.advance(Task::Exchange, at);
    }

    /// The interval between digest exchanges.
    ///
    /// While changes arrive, it is [`BUSY_INTERVALS`] intervals because pushes deliver most of them. It then drops to
    /// one interval and grows with the time since the last change, because a peer that still differs is either
    /// unreachable or unable to store the missing data.
    pub(super) fn pause_ms(&self, shared: &Shared<S>, lane: Lane, now: Instant) -> u64 {
        let interval = shared.interval(lane);
        let quiet = now.ms_since(self.last_change);
        if lane == Lane::Push && quiet < BUSY_INTERVALS * interval {
            return interval.max(BUSY_INTERVALS * interval - quiet);
        }
        interval.max((quiet / IDLE_BACKOFF_DIVISOR).min(MAX_RETRY_INTERVAL_MS))
    }
}

/// Decides whether to poll a peer that agrees in this round.
///
/// Polls never end, because a neighbour that has converged says so only once. But the more members are neighbours, the
/// likelier it is that the others are down, and that the probes will notice their return.
fn draws_poll<S: Storage>(shared: &mut Shared<S>, is_resting: bool, quiet_ms: u64) -> bool {
    let mut draws_other = || shared.draw(&mut Draw::default()).is_some_and(|peer| !shared.is_neighbour(peer));
    if is_resting {
        quiet_ms >= IDLE_AFTER_MS && draws_other() && draws_other()
    } else {
        quiet_ms < EAGER_MS || draws_other()
    }
}

/// The neighbour that has waited longest for a message, among those that were not heard lately. O(peers).
fn peer_to_poll<S: Storage>(shared: &mut Shared<S>, quiet_ms: u64, now: Instant) -> Option<NodeIndex> {
    // A peer that has hardly been tried is rarely in range, but may be the only link to the others.
    let tries_unknown = shared.once_in(3);
    let repoll_ms = (quiet_ms / 4).clamp(MIN_REPOLL_MS, MAX_REPOLL_MS);
    let is_worth_asking = |link: &Link| {
        (link.state().is_neighbour() || tries_unknown && link.state() == LinkState::Unknown)
            && !link.was_heard_within(repoll_ms - 1, now)
    };
    let link = |peer: &NodeIndex| shared.peers.link(*peer);
    shared.peers_by_rank().filter(|peer| is_worth_asking(link(peer))).min_by_key(|peer| link(peer).sent_at())
}

/// How long after the last change a patient node starts to exchange digests. Agreement costs more in a larger cluster,
/// so that one waits longer. With a fanout of 1, most members depend on the exchanges.
fn patience_ms<S: Storage>(shared: &Shared<S>) -> u64 {
    let interval = shared.interval(Lane::Push);
    let intervals = if shared.round_size > 1 { shared.ranks.len() as u64 * 3 / 4 } else { 0 };
    (intervals * interval).min(MAX_PATIENCE_MS).max((BUSY_INTERVALS - 1) * interval)
}
