//! The handover of a leaving node's data to the remaining members, and catching up after a restart.

use super::backoff::retry_pause_ms;
use crate::causality::{RowId, Rows};
use crate::gossip::peers::Peers;
use crate::gossip::{Cause, Gossip, NEVER, Reasons, Timer, Want};
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// A peer heard within this time is a handover candidate.
const CANDIDATE_TIMEOUT_MS: u64 = 5_000;
/// A leaving node counts a peer as having its data only if the peer was heard within this time. A peer that has been
/// silent for longer may have restarted and lost its state.
const HOLDER_TIMEOUT_MS: u64 = 1_000;

impl<S: Storage> Gossip<S> {
    /// Whether this node, at some point since it started, had everything that `peer` had at that point.
    #[must_use]
    pub(crate) fn has_caught_up(&self, peer: NodeIndex) -> bool {
        self.shared.peers.has_caught_up(peer)
    }

    /// The highest number of this node's own changes that any peer has acknowledged.
    #[must_use]
    pub(crate) fn max_own_acked(&self) -> u64 {
        self.shared.peers_by_rank().map(|peer| self.shared.peers.own_acked(peer)).max().unwrap_or(0)
    }

    fn for_each_peer(&mut self, mut visit: impl FnMut(&mut Peers<S>, NodeIndex)) {
        let shared = &mut self.shared;
        for rank in 0..shared.ranks.len() as u32 {
            if let Some(peer) = shared.ranks.node(rank).filter(|peer| *peer != shared.me()) {
                visit(&mut shared.peers, peer);
            }
        }
    }

    /// O(peers).
    pub(crate) fn has_peer(&self, is_wanted: impl Fn(NodeIndex) -> bool) -> bool {
        self.shared.peers_by_rank().any(is_wanted)
    }

    /// Asks every peer for its digest. Used after a restart from disk. O(peers).
    pub(crate) fn ask_all(&mut self) {
        self.for_each_peer(|peers, peer| peers.enqueue(peer, Reasons::digest(Cause::Request, Want::Reply)));
    }

    /// Starts the handover that precedes leaving the cluster.
    pub(crate) fn begin_hand_over(&mut self) {
        self.shared.peers.begin_hand_over();
    }

    /// Whether enough remaining peers (those for which `stays` is true) are known to have each row up to its frontier
    /// in `held`.
    ///
    /// Two peers are required. One is enough if some time has passed after `since` and no other peer was heard
    /// recently. A peer counts only if this node has all changes that the peer is known to have made, because one of
    /// them could announce that the peer is leaving too. `confirms` is called only for peers that meet all other
    /// conditions; once that time has passed, one of them is enough to confirm. `sum` is this node's short digest.
    /// O(peers · rows).
    #[must_use]
    pub(crate) fn is_handed_over(
        &mut self,
        (sum, now): (u64, Instant),
        since: Instant,
        rows: &Rows<S>,
        held: &[u64],
        stays: impl Fn(NodeIndex) -> bool,
        confirms: impl FnMut(&NodeIndex) -> bool,
    ) -> bool {
        self.shared.refresh(sum);
        let shared = &self.shared;
        let staying = || shared.peers_by_rank().filter(|peer| stays(*peer));
        let is_early = now.ms_since(since) <= CANDIDATE_TIMEOUT_MS;
        let answers = |peer: &NodeIndex, ms| is_early || shared.peers.link(*peer).was_heard_within(ms, now);
        let candidates = staying().filter(|peer| answers(peer, CANDIDATE_TIMEOUT_MS)).count();

        // A peer that has not been heard for a while may have restarted and lost its state.
        let is_holder = |peer: &NodeIndex| self.stores_handover(*peer, rows, held) && answers(peer, HOLDER_TIMEOUT_MS);
        let holders = || staying().filter(is_holder);
        let confirmed = holders().filter(confirms).count();

        // A peer with a full disk responds but never confirms. It must not delay this node longer than a silent one.
        let copies = if is_early { confirmed } else { holders().count() };
        let is_done = confirmed > 0 && copies >= candidates.min(2);
        if !is_done {
            self.poll_for_handover(stays, now);
        }
        is_done
    }

    /// Whether a peer stores each row up to its frontier in `held`, and this node has the peer's own changes. O(rows).
    fn stores_handover(&self, peer: NodeIndex, rows: &Rows<S>, held: &[u64]) -> bool {
        let shared = &self.shared;
        if shared.agreement.contains(peer) || shared.peers.reported_same_state(peer) {
            return true;
        }

        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        let reported = |row: RowId| vector.get(row.at()).copied().unwrap_or(0);
        let has_changes_of_peer = rows.iter().all(|(id, row)| row.node != peer || reported(id) <= row.frontier);
        let peer_stores_all = (0..).map(RowId).zip(held).all(|(id, held)| *held <= reported(id));
        peer_stores_all && has_changes_of_peer
    }

    /// Asks each remaining peer for its digest after a pause without a message in either direction. The polls need their
    /// own timer, because the strategy has none once all members agree. O(peers).
    fn poll_for_handover(&mut self, stays: impl Fn(NodeIndex) -> bool, now: Instant) {
        let mut next = NEVER;
        self.for_each_peer(|peers, peer| {
            if !stays(peer) {
                return;
            }

            let link = peers.link(peer);
            let after_pause = |at: Instant| at.plus_ms(retry_pause_ms(link.unanswered()));
            let due = link.heard_at().max(link.sent_at()).map_or(now, after_pause);
            if due > now {
                next = next.min(due);
            } else {
                next = next.min(after_pause(now));
                peers.enqueue(peer, Reasons::digest(Cause::Handover, Want::Reply));
            }
        });

        debug_assert!(next >= now, "a handover that is not complete has a timer ahead");
        self.shared.timers.set(Timer::Handover, next);
    }
}
