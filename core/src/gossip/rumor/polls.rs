//! The polls of strategy `rumor`. When only distant members are not known to agree, their agreement can arrive only
//! through the neighbours, so the node asks those.
//!
//! Polling for a member that stays down would multiply the cost of every change. A node therefore remembers which
//! members agreed on the previous state, and *rests* once the same members agree on the current one.
//!
//! | the node | polls in a round |
//! |---|---|
//! | is not resting, within [`EAGER_MS`] of a change | always |
//! | is not resting, after that | with probability p |
//! | is resting, within [`IDLE_AFTER_MS`] of a change | never |
//! | is resting, after that | with probability p² |
//!
//! p is the share of peers that are not neighbours. If it is small, those peers are probably down rather than out of
//! range, and the probes will notice their return. Polls never end, because a neighbour announces convergence only once.

use super::Rumor;
use crate::gossip::Cause;
use crate::gossip::fanout::Draw;
use crate::gossip::peers::Link;
use crate::gossip::shared::Shared;
use crate::id::NodeIndex;
use crate::replicated::Lane;
use crate::storage::Storage;
use crate::time::Instant;

/// The members that agree after this many intervals without a change are expected to agree on the next state too. An
/// earlier record could omit a member that is only slow.
const EXPECTATION_AFTER_INTERVALS: u64 = 100;
/// A node that is not resting polls in every round for this long after a change.
const EAGER_MS: u64 = 10_000;
/// After this long without a change, the cluster counts as idle.
const IDLE_AFTER_MS: u64 = 60_000;

/// The members that are expected to agree, as fingerprints of the agreement set. Their number alone would not do: a
/// sensor that has woken could take the place of the gateway that it waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expectation {
    current: u32,
    /// Becomes `current` with the next change.
    next: u32,
}

impl Expectation {
    /// Expects all members, so the node does not rest.
    pub(super) const ALL: Self = Self { current: u32::MAX, next: u32::MAX };

    pub(super) const fn begin_state(&mut self) {
        self.current = self.next;
    }
}

impl<S: Storage> Rumor<S> {
    /// Runs one round, which polls at most one peer. `pause_ms` is the time between rounds. O(peers).
    pub(super) fn wait_for_distant_members(&mut self, shared: &mut Shared<S>, pause_ms: u64, now: Instant) {
        let quiet_ms = now.ms_since(self.last_change);
        let agreed = shared.agreement.fingerprint();
        if quiet_ms >= EXPECTATION_AFTER_INTERVALS * shared.interval(Lane::Push) {
            self.expectation.next = agreed;
        }

        let is_resting = agreed == self.expectation.current;
        let is_idle = quiet_ms >= IDLE_AFTER_MS;
        if is_idle && !is_resting {
            // A member has left or returned, or it has moved and only a link that was never used leads to it. A sweep
            // thus follows whenever the idle time has doubled.
            self.sweep(shared, self.last_change.plus_ms(quiet_ms / 2), now);
        }

        // This is the table above. A random peer is not a neighbour with probability p.
        let draws = match is_resting {
            false if quiet_ms < EAGER_MS => 0,
            false => 1,
            true if !is_idle => return,
            true => 2,
        };
        for _ in 0..draws {
            let drawn = shared.draw(&mut Draw::default());
            if drawn.is_none_or(|peer| shared.is_neighbour(peer)) {
                return;
            }
        }

        if let Some(peer) = peer_to_poll(shared, pause_ms, now) {
            self.request_digest(shared, peer, Cause::Poll);
        }
    }
}

/// The peer that may answer and has waited longest for a message. A peer that was heard in the last two rounds has
/// little to add. O(peers).
fn peer_to_poll<S: Storage>(shared: &Shared<S>, pause_ms: u64, now: Instant) -> Option<NodeIndex> {
    let is_worth_asking = |link: &Link| !link.state().is_distant() && !link.was_heard_within(2 * pause_ms, now);
    let link = |peer: &NodeIndex| shared.peers.link(*peer);
    shared.peers_by_rank().filter(|peer| is_worth_asking(link(peer))).min_by_key(|peer| link(peer).sent_at())
}
