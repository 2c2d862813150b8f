//! The digest exchanges of strategy `rumor`, which repair what the pushes missed.

use super::tree::Trees;
use super::{MAX_RETRY_INTERVAL_MS, Rumor, Timer, min_pause_ms};
use crate::causality::Rows;
use crate::gossip::Cause;
use crate::gossip::fanout::Draw;
use crate::gossip::observed::Observed;
use crate::gossip::outgoing::{MAX_UNREQUESTED_CHANGES, count_missing_changes};
use crate::gossip::peers::Reasons;
use crate::gossip::policy::Policy as _;
use crate::gossip::rule::Rule;
use crate::gossip::shared::{SOURCE_TIMEOUT_MS, Shared};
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
/// A digest grows with the cluster. Under load, a node therefore leaves out one exchange for each this many peers.
const PEERS_PER_SKIPPED_EXCHANGE: usize = 64;

impl<S: Storage> Rumor<S> {
    /// Starts a digest exchange with a peer that may answer and is not known to agree. If there is none, only distant
    /// members are missing, and this node polls for their agreement.
    pub(super) fn run_anti_entropy(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.stop_if_converged(shared) {
            return;
        }
        if !shared.timers.is_armed(Timer::Probe) {
            self.arm_probe(shared, None, now);
        }
        if let Some(trees) = self.trees.as_deref_mut() {
            trees.survey_links(shared);
        }

        let interval = shared.interval(Lane::Push);
        let is_busy = self.last_push.is_some_and(|last| now.ms_since(last) <= interval);
        if is_busy && self.exchanges_to_skip > 0 {
            self.exchanges_to_skip -= 1;
            self.arm_anti_entropy(shared, now);
            return;
        }

        let patience_left_ms = self.patience_left_ms(shared, now);
        if patience_left_ms > 0 {
            // The timer keeps running, so that a node that loses its patience starts an exchange as soon as one under
            // load would.
            let last_interval_ms = shared.jittered(interval);
            let delay_ms = patience_left_ms.min((BUSY_INTERVALS - 1) * interval) + last_interval_ms;
            shared.timers.set(Timer::Exchange, now.plus_ms(delay_ms));
            return;
        }

        let has_reported = self.try_report(shared, now);
        if has_reported {
            return;
        }

        self.set_needs_exchange(false);
        self.exchanges_to_skip = u8::try_from(shared.peer_count() / PEERS_PER_SKIPPED_EXCHANGE).unwrap_or(u8::MAX);
        let pause_ms = self.exchange_or_poll(shared, now);
        let delay_ms = shared.jittered(pause_ms);
        shared.timers.set(Timer::Exchange, now.plus_ms(delay_ms));
    }

    /// How much longer this node postpones its exchanges.
    #[inline(always)]
    fn patience_left_ms(&self, shared: &Shared<S>, now: Instant) -> u64 {
        match self.trees_in_use(shared, now) {
            Some(trees) if self.is_patient => trees.patience_left_ms(shared, self.unacknowledged > 0, now),
            None if self.may_wait() => patience_ms(shared).saturating_sub(now.ms_since(self.last_change)),
            Some(_) | None => 0,
        }
    }

    /// Asks at most one peer for its digest. Returns the pause until the next round, in milliseconds.
    fn exchange_or_poll(&mut self, shared: &mut Shared<S>, now: Instant) -> u64 {
        // During a bulk transfer, any other peer would send the same entries again.
        if let Some(source) = shared.exclusive_source(now) {
            self.request_digest(shared, source, Cause::Exchange);
            return SOURCE_TIMEOUT_MS / 4;
        }

        let pause_ms = self.pause_ms(shared, Lane::Push, now);
        let has_undecided_peer = shared.peers_by_rank().any(|peer| shared.is_undecided(peer));
        if !has_undecided_peer {
            let pause_ms = pause_ms.max(min_pause_ms(shared));
            self.wait_for_distant_members(shared, pause_ms, now);
            return pause_ms;
        }

        let is_due = |shared: &Shared<S>, peer| shared.peers.link(peer).next_digest(shared.key()) <= now;
        let partner = shared.pick(|shared, peer| shared.is_undecided(peer) && is_due(shared, peer));
        if let Some(peer) = partner {
            self.request_digest(shared, peer, Cause::Exchange);
        }
        // An answer advances the timer again.
        if self.uses_trees(shared, now) { pause_ms.max(Trees::retry_pause_ms(shared)) } else { pause_ms }
    }

    /// If `from` has just completed the agreement and some members are distant, passes that on like a rumor. The
    /// neighbours would otherwise learn it by polling, one slow hop at a time.
    pub(super) fn announce_convergence(shared: &mut Shared<S>, from: NodeIndex) {
        if !Self::has_just_converged(shared) || shared.distant_peers().next().is_none() {
            return;
        }

        let mut left = shared.round_size;
        let mut draw = Draw::default();
        while left > 0 {
            let Some(peer) = shared.draw(&mut draw) else { break };
            if peer != from && shared.is_neighbour(peer) {
                shared.peers.enqueue(peer, Reasons { cause: Cause::Converged, ..Reasons::default() });
                left -= 1;
            }
        }
    }

    /// The timer is armed until `stop_if_converged` has noticed the convergence.
    #[inline(always)]
    pub(super) fn has_just_converged(shared: &Shared<S>) -> bool {
        shared.is_settled() && shared.timers.is_armed(Timer::Exchange)
    }

    pub(super) fn request_digest(&mut self, shared: &mut Shared<S>, peer: NodeIndex, cause: Cause) {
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
        let Observed { from, want: requested, contents, missing, .. } = *observed;
        // During the pause after a burst, the answer could carry none of the entries that the peer wants.
        if requested == Want::Gap && shared.has_flow_control() && !shared.peers.may_burst(from, now) {
            return;
        }

        let pulls = Self::should_pull(shared, observed, now);
        if pulls && missing.is_far_behind() && shared.has_flow_control() {
            shared.record_transfer_request(from, now);
        }

        // A peer that is far behind, but has not asked for entries, may already be receiving them from another node.
        let vector = shared.peers.vector(from).unwrap_or(&[]);
        let may_have_source = requested == Want::Reply
            && shared.has_flow_control()
            && count_missing_changes(rows, vector, shared.peers.is_missing_dormant(from)) > MAX_UNREQUESTED_CHANGES;
        // Offer them only once per state, or two nodes with full stores would keep offering to each other forever.
        let only_offers = may_have_source && !pulls && !shared.peers.link(from).was_sent(shared.key());
        // A request with entries is usually a push or a tick, which asks only to test the link.
        let omits_delta = only_offers || (may_have_source && contents.has_entries);

        let want = if pulls {
            Want::Gap
        } else if only_offers {
            Want::Reply
        } else {
            Want::Nothing
        };
        shared.peers.enqueue(from, Reasons { delta: !omits_delta, want, ..answer });
    }

    /// Whether the answer to a request should in turn request the entries that this node is missing.
    #[inline]
    fn should_pull(shared: &Shared<S>, observed: &Observed, now: Instant) -> bool {
        // With equal version vectors, either node may store the entry that the other is missing. This node's own
        // exchanges cannot be relied on to fetch it, because each answer postpones them.
        let can_pull = observed.missing.can_pull || shared.peers.is_diverged(observed.from);
        let has_other_source = shared.exclusive_source(now).is_some_and(|source| source != observed.from);

        // Two nodes with full stores miss each other's entries forever. If each answered a request with another
        // request, they would exchange messages nonstop. So do not answer a gap request with a request unless it
        // brought new entries.
        let may_request = observed.want == Want::Reply || observed.contents.has_new_entries;
        can_pull && may_request && !has_other_source
    }

    /// Records a change of the state or the view, which all members now have to agree on.
    #[inline]
    pub(super) fn note_change(&mut self, now: Instant) {
        self.last_change = now;
        self.expectation.begin_state();
    }

    /// Keeps anti-entropy running on a node that has not converged.
    pub(super) fn keep_exchanging(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.started && shared.follows(Rule::Asking) {
            self.arm_anti_entropy(shared, now);
        } else {
            shared.timers.stop(Timer::Exchange);
        }
    }

    /// Schedules a digest exchange unless an earlier one is scheduled. See [`Rumor::pause_ms`].
    pub(super) fn arm_anti_entropy(&mut self, shared: &mut Shared<S>, now: Instant) {
        if !shared.has_peers() {
            return;
        }

        let pause_ms = self.pause_ms(shared, Lane::Push, now);
        let delay_ms = shared.jittered(pause_ms);
        shared.timers.advance(Timer::Exchange, now.plus_ms(delay_ms));
    }

    /// The interval between digest exchanges.
    ///
    /// While changes arrive, it is [`BUSY_INTERVALS`] intervals because pushes deliver most of them. It then drops to
    /// one interval and grows with the time since the last change, because a peer that still differs is either
    /// unreachable or unable to store the missing data.
    pub(super) fn pause_ms(&self, shared: &Shared<S>, lane: Lane, now: Instant) -> u64 {
        let interval = shared.interval(lane);
        let quiet_ms = now.ms_since(self.last_change);
        let busy_ms = BUSY_INTERVALS * interval;
        if lane == Lane::Push && quiet_ms < busy_ms {
            return interval.max(busy_ms - quiet_ms);
        }

        let backoff_ms = (quiet_ms / IDLE_BACKOFF_DIVISOR).min(MAX_RETRY_INTERVAL_MS);
        interval.max(backoff_ms)
    }
}

/// How long after the last change a patient node starts to exchange digests. Agreement costs more in a larger cluster,
/// so that one waits longer. With a fanout of 1, most members depend on the exchanges.
fn patience_ms<S: Storage>(shared: &Shared<S>) -> u64 {
    let interval = shared.interval(Lane::Push);
    let intervals = if shared.round_size > 1 { shared.ranks.len() as u64 * 3 / 4 } else { 0 };
    (intervals * interval).min(MAX_PATIENCE_MS).max((BUSY_INTERVALS - 1) * interval)
}
