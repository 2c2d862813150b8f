//! The digest exchanges of strategy `rumor`, which repair what the pushes missed.

use super::{MAX_RETRY_INTERVAL_MS, Rumor, STALLED_AFTER_MS};
use crate::causality::Rows;
use crate::gossip::NEVER;
use crate::gossip::fanout::Draw;
use crate::gossip::outgoing::{MAX_UNREQUESTED_CHANGES, count_missing_changes};
use crate::gossip::peers::Reasons;
use crate::gossip::policy::{Observed, Policy as _};
use crate::gossip::rule::Rule;
use crate::gossip::shared::{SOURCE_TIMEOUT_MS, Shared};
use crate::header::Want;
use crate::id::NodeIndex;
use crate::output::Timer;
use crate::replicated::Lane;
use crate::storage::Storage;
use crate::time::Instant;

/// Under load, digests are exchanged once per this many intervals. The load has ended after as many without a change;
/// shorter gaps are common at a few changes per second.
const BUSY_INTERVALS: u64 = 5;
/// The limit of [`patience_ms`]. A repair after a partition may have to wait twice, and Maelstrom's final reads come
/// after 10 s.
const MAX_PATIENCE_MS: u64 = 3_600;
/// When idle, the interval between digest exchanges is the time since the last change divided by this.
const IDLE_BACKOFF_DIVISOR: u64 = 8;
/// After this long without a change, peers that already agree are polled too. See [`Rumor::ask_agreeing_peer`].
const POLL_AGREEING_AFTER_MS: u64 = 2_000;
/// After [`MAX_RETRY_INTERVAL_MS`] without a change, agreeing peers are still polled in one of this many rounds.
const POLL_AGREEING_ONE_IN: u32 = 8;
/// A digest grows with the cluster. Under load, a node therefore leaves out one exchange for each this many peers.
const PEERS_PER_SKIPPED_POLL: usize = 64;

impl<S: Storage> Rumor<S> {
    /// Starts a digest exchange with one peer that is not known to have this node's state.
    pub(super) fn anti_entropy(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.settle(shared) {
            return;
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
            self.set(Timer::AntiEntropy, now.plus_ms(delay_ms));
            return;
        }
        self.polls_to_skip = u8::try_from(shared.peer_count() / PEERS_PER_SKIPPED_POLL).unwrap_or(u8::MAX);
        let mut earliest = now.plus_ms(MAX_RETRY_INTERVAL_MS);
        let mut draw = Draw::default();
        let mut asked = false;
        if let Some(source) = shared.exclusive_source(now) {
            self.ask(shared, source);
            let next = now.plus_ms(shared.jittered(SOURCE_TIMEOUT_MS / 4));
            self.set(Timer::AntiEntropy, next);
            return;
        }
        // The fewer peers answer, the more rounds rely on the neighbours instead of a probe.
        let prefers_neighbour = shared.draw_probes() == 0;
        let is_stalled = now.ms_since(self.last_change) >= STALLED_AFTER_MS;
        // Former neighbours get a probe of their own, because they are far more likely to answer.
        let mut may_probe = [!prefers_neighbour || is_stalled; 2];
        while let Some(peer) = shared.draw(&mut draw) {
            // A stalled node also probes peers that agree, because one of them may be its only link to the others.
            let is_probe = if is_stalled { !shared.peers.is_neighbour(peer) } else { shared.peers.is_distant(peer) };
            if shared.agreement.contains(peer) && !(is_stalled && is_probe) {
                continue;
            }
            let at = shared.peers.next_digest(peer, shared.key(), self.last_change);
            earliest = earliest.min(at);
            if at <= now && (!is_probe || core::mem::take(&mut may_probe[usize::from(shared.peers.was_in_range(peer))]))
            {
                self.ask(shared, peer);
                asked = true;
                if !is_probe {
                    break;
                }
            }
        }
        let pause = self.pause_ms(shared, Lane::Push, now);
        if asked || prefers_neighbour {
            self.ask_agreeing_peer(shared, now);
        }
        let next = now.plus_ms(shared.jittered(pause));
        self.set(Timer::AntiEntropy, next.max(earliest));
    }

    /// Polls a neighbour that agrees if all peers that do not are silent, because it may know that they agree too.
    /// Otherwise a node with no direct link to some members, such as a sensor behind a gateway, would poll them forever.
    pub(super) fn ask_agreeing_peer(&mut self, shared: &mut Shared<S>, now: Instant) {
        let quiet = now.ms_since(self.last_change);
        let may_answer =
            |peer| !shared.peers.is_silent(peer) && (quiet < STALLED_AFTER_MS || shared.peers.was_in_range(peer));
        if quiet < POLL_AGREEING_AFTER_MS
            || shared.peers_by_rank().any(|peer| !shared.agreement.contains(peer) && may_answer(peer))
        {
            return;
        }
        // The more members are neighbours, the likelier it is that the others are down, and that polls are in vain.
        if quiet >= MAX_RETRY_INTERVAL_MS
            && shared.draw(&mut Draw::default()).is_some_and(|peer| shared.peers.is_neighbour(peer))
            && !shared.once_in(POLL_AGREEING_ONE_IN)
        {
            return;
        }
        // A neighbour that was heard recently has little to add.
        let is_stale = |at| now.ms_since(at) >= (quiet / 2).min(MAX_RETRY_INTERVAL_MS);
        let mut draw = Draw::default();
        while let Some(peer) = shared.draw(&mut draw) {
            let peers = &shared.peers;
            if shared.agreement.contains(peer) && peers.is_neighbour(peer) && peers.heard_at(peer).is_none_or(is_stale)
            {
                self.ask(shared, peer);
                return;
            }
        }
    }

    /// If `from` has just completed the agreement and some members are distant, passes that on like a rumor. The
    /// neighbours would otherwise learn it by polling, one slow hop at a time.
    pub(super) fn announce_convergence(&self, shared: &mut Shared<S>, from: NodeIndex) {
        if shared.is_settled() && self.is_armed(Timer::AntiEntropy) && shared.peers.any_distant() {
            let (mut left, mut draw) = (shared.round_size, Draw::default());
            while left > 0
                && let Some(peer) = shared.draw(&mut draw)
            {
                if peer != from && shared.peers.is_neighbour(peer) {
                    shared.peers.enqueue(peer, Reasons::default());
                    left -= 1;
                }
            }
        }
    }

    fn ask(&mut self, shared: &mut Shared<S>, peer: NodeIndex) {
        self.rounds += 1;
        let why = Reasons { lane: Some(Lane::Push), rumors: false, delta: false, want: Want::Reply, burst: 0 };
        shared.peers.enqueue(peer, why);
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
        let elsewhere = shared.exclusive_source(now).is_some_and(|source| source != from);
        // Two nodes with full stores miss each other's entries forever. If each answered a request with another
        // request, they would exchange messages nonstop. So do not answer a gap request with a request unless it
        // brought new entries.
        let gains = want == Want::Reply || observed.news;
        let want = if can_pull && gains && !elsewhere { Want::Gap } else { Want::Nothing };
        if want == Want::Gap && observed.far_behind && shared.has_flow_control() {
            shared.record_transfer_request(from, now);
        }
        // A peer that is far behind may already be receiving the data from another node, so offer it first. Offer
        // only once per state, or two nodes with full stores would keep offering to each other forever.
        let vector = shared.peers.vector(from).unwrap_or(&[]);
        let offers = observed.want == Want::Reply
            && want == Want::Nothing
            && shared.has_flow_control()
            && !shared.peers.was_sent(from, shared.key())
            && count_missing_changes(rows, vector, shared.peers.is_missing_dormant(from)) > MAX_UNREQUESTED_CHANGES;
        let answer =
            if offers { Reasons { delta: false, want: Want::Reply, ..answer } } else { Reasons { want, ..answer } };
        shared.peers.enqueue(from, answer);
    }

    /// Keeps anti-entropy running on a node that has not converged.
    pub(super) fn keep_polling(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.started && shared.keeps(Rule::Asking) {
            self.arm_anti_entropy(shared, now);
        } else {
            self.set(Timer::AntiEntropy, NEVER);
        }
    }

    /// Schedules a digest exchange unless an earlier one is scheduled. See [`Rumor::pause_ms`].
    pub(super) fn arm_anti_entropy(&mut self, shared: &mut Shared<S>, now: Instant) {
        if !shared.has_peers() {
            return;
        }
        let pause = self.pause_ms(shared, Lane::Push, now);
        let at = now.plus_ms(shared.jittered(pause));
        self.advance(Timer::AntiEntropy, at);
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

/// How long after the last change a patient node starts to exchange digests. Agreement costs more in a larger cluster,
/// so that one waits longer. With a fanout of 1, most members depend on the exchanges.
fn patience_ms<S: Storage>(shared: &Shared<S>) -> u64 {
    let interval = shared.interval(Lane::Push);
    let intervals = if shared.round_size > 1 { shared.ranks.len() as u64 * 3 / 4 } else { 0 };
    (intervals * interval).min(MAX_PATIENCE_MS).max((BUSY_INTERVALS - 1) * interval)
}
