//! The probes of strategy `rumor`. Its other timers leave distant peers out.
//!
//! Most distant peers stay distant, because they are down or several hops away. The search for the few that have come
//! back is therefore slow, and speeds up only when the node has a reason.

use super::{MAX_RETRY_INTERVAL_MS, Rumor, Timer, min_pause_ms};
use crate::gossip::Cause;
use crate::gossip::peers::LinkState;
use crate::gossip::policy::Policy as _;
use crate::gossip::shared::Shared;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// The pause is the time since the search started divided by this, which bounds how long a heal goes unnoticed.
const BACKOFF_DIVISOR: u64 = 4;
/// Outside a sweep, the pause is at least this long for each peer that is not distant, because those search too.
const PAUSE_PER_PEER_MS: u64 = 500;

/// The pace and the position of the search.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Search {
    /// The pause grows with the time since this instant.
    restarted_at: Instant,
    /// The end of the shortest pause after the last probe.
    earliest: Instant,
    /// A sweep lasts until every distant peer has been sent a message since this instant.
    sweep_from: Instant,
    /// Which kind of peer the next probe prefers. See [`Search::next_peer`].
    turn: u8,
}

/// The end of the shortest pause that begins `now`. O(peers).
#[inline(always)]
fn end_of_shortest_pause<S: Storage>(shared: &Shared<S>, now: Instant) -> Instant {
    let others = (shared.peer_count() - shared.distant_peers().count()) as u64;
    now.plus_ms((others * PAUSE_PER_PEER_MS).min(MAX_RETRY_INTERVAL_MS))
}

impl Search {
    /// Adapts the current pause to the peers that are still not distant. O(peers).
    pub(super) fn shorten_pause<S: Storage>(&mut self, shared: &Shared<S>, now: Instant) {
        self.earliest = self.earliest.min(end_of_shortest_pause(shared, now));
    }

    fn is_unswept<S: Storage>(&self, shared: &Shared<S>, peer: NodeIndex) -> bool {
        shared.peers.link(peer).sent_at() < Some(self.sweep_from)
    }

    /// The distant peer that has waited longest. One probe in three prefers former neighbours, which are the likeliest
    /// to answer, and one prefers members that are not known to agree, which have the most to gain. The third has no
    /// preference, because even a peer that agrees and was never heard may be the only link to the others.
    fn next_peer<S: Storage>(&self, shared: &Shared<S>) -> Option<NodeIndex> {
        shared.distant_peers().min_by_key(|peer| {
            let link = shared.peers.link(*peer);
            let is_preferred = match self.turn {
                0 => link.state() == LinkState::Lost,
                1 => !shared.agreement.contains(*peer),
                _ => false,
            };
            // `false` sorts first, so a sweep takes precedence over the preference.
            (!self.is_unswept(shared, *peer), !is_preferred, link.sent_at())
        })
    }
}

impl<S: Storage> Rumor<S> {
    /// Asks one distant peer for its digest. O(peers).
    pub(super) fn probe(&mut self, shared: &mut Shared<S>, now: Instant) {
        let Some(peer) = self.search.next_peer(shared) else { return };
        if self.stop_if_converged(shared) {
            return;
        }

        self.search.earliest = end_of_shortest_pause(shared, now);
        self.search.turn = (self.search.turn + 1) % 3;

        self.request_digest(shared, peer, Cause::Probe);
        self.arm_probe(shared, Some(peer), now);
    }

    /// Schedules a probe if a peer is distant. `queued` is a peer whose probe has not been sent yet. O(peers).
    pub(super) fn arm_probe(&mut self, shared: &mut Shared<S>, queued: Option<NodeIndex>, now: Instant) {
        let search = &self.search;
        let is_due = |peer| Some(peer) != queued && search.is_unswept(shared, peer);
        // The maximum is true if any distant peer is due, and `None` if no peer is distant.
        let Some(is_sweeping) = shared.distant_peers().map(is_due).max() else { return };

        let backoff_ms = now.ms_since(search.restarted_at) / BACKOFF_DIVISOR;
        let pause_ms = if is_sweeping { 0 } else { backoff_ms.max(search.earliest.ms_since(now)) };
        let pause_ms = pause_ms.max(min_pause_ms(shared)).min(MAX_RETRY_INTERVAL_MS);
        let delay_ms = shared.jittered(pause_ms);
        shared.timers.set(Timer::Probe, now.plus_ms(delay_ms));
    }

    /// Starts again with the shortest pause.
    #[inline]
    pub(super) fn restart_search(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.search.restarted_at = now;
        let at = now.plus_ms(min_pause_ms(shared)).max(self.search.earliest);
        shared.timers.advance(Timer::Probe, at);
    }

    /// Probes all distant peers that have not been sent a message since `from`: the first immediately, and the others at
    /// the shortest pause. O(peers).
    pub(super) fn sweep(&mut self, shared: &mut Shared<S>, from: Instant, now: Instant) {
        self.search.sweep_from = self.search.sweep_from.max(from);
        if shared.distant_peers().any(|peer| self.search.is_unswept(shared, peer)) {
            shared.timers.advance(Timer::Probe, now);
        }
    }
}
