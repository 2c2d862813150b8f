//! For writes that wait until other members have them.

use super::{Gossip, Reasons, Want};
use crate::causality::Rows;
use crate::id::NodeIndex;
use crate::replicated::Lane;
use crate::storage::Storage;

/// A message with all that its receiver lacks, which has to answer.
fn copy() -> Reasons {
    Reasons { lane: Some(Lane::Push), rumors: true, delta: true, want: Want::Reply, ..Reasons::default() }
}

impl<S: Storage> Gossip<S> {
    /// The peers that are known to hold this node's own changes up to the dot `seq`. `sum` is this node's digest in short. O(peers).
    pub fn holders(&mut self, sum: u64, seq: u64) -> impl Iterator<Item = NodeIndex> {
        self.shared.refresh(sum);
        let shared = &self.shared;
        let has = move |peer| shared.agreement.contains(peer) || shared.peers.own_acked(peer) >= seq;
        shared.peers_by_rank().filter(move |peer| has(*peer))
    }

    /// Queues a message with all that it lacks for up to `most` peers, which are also asked what they hold then. Those that were heard last
    /// come first, so that no dead one is waited for. O(peers · most).
    pub fn copy_to(&mut self, most: usize, rows: &Rows<S>) {
        let shared = &mut self.shared;
        let mut before = None;
        for _ in 0..most {
            // Each is found by its place in the order of (time, index), without a list of all.
            let place = |peer| (shared.peers.heard_at(peer), peer);
            let next =
                shared.peers_by_rank().map(place).filter(|place| before.is_none_or(|before| *place < before)).max();
            let Some((_, peer)) = next else { return };
            before = next;
            if shared.lacks(peer, rows) {
                shared.peers.want_to_send(peer, copy());
            }
        }
    }

    /// Queues a message with all that it lacks for one peer, also if that is suspected. Nothing happens if it is no peer.
    pub(crate) fn copy_to_one(&mut self, peer: NodeIndex) {
        if peer != self.shared.me() && self.shared.ranks.contains(peer) {
            self.shared.peers.want_to_send(peer, copy());
        }
    }
}
