//! Support for writes that wait until they are replicated to other members.

use crate::causality::{RowId, Rows};
use crate::gossip::{Cause, Gossip, Reasons, Want};
use crate::id::NodeIndex;
use crate::storage::{HeapFlag, Storage};
use crate::time::Instant;

/// Requests a message that carries everything the receiver is missing and asks for a reply.
pub(super) const fn copy(cause: Cause) -> Reasons {
    Reasons { rumors: true, delta: true, ..Reasons::digest(cause, Want::Reply) }
}

impl<S: Storage> Gossip<S> {
    /// The peers known to have this node's own changes up to sequence number `seq`. `sum` is this node's short digest.
    /// O(peers).
    pub(crate) fn holders(&mut self, sum: u64, seq: u64) -> impl Iterator<Item = NodeIndex> {
        self.shared.refresh(sum);
        let shared = &self.shared;
        let has = move |peer| shared.agreement.contains(peer) || shared.peers.own_acked(peer) >= seq;
        shared.peers_by_rank().filter(move |peer| has(*peer))
    }

    /// Queues a message for up to `max` peers that carries what each is missing and asks for its digest. The most
    /// recently heard peers come first, so that the write does not wait for a dead peer. O(peers · max).
    pub(crate) fn copy_to(&mut self, max: usize, rows: &Rows<S>) {
        let shared = &mut self.shared;
        let mut previous = None;
        for _ in 0..max {
            // Select the next peer in descending (last heard, index) order, which avoids allocating a sorted list.
            let keys = shared.peers_by_rank().map(|peer| (shared.peers.link(peer).heard_at(), peer));
            let next = keys.filter(|key| previous.is_none_or(|previous| *key < previous)).max();
            let Some((_, peer)) = next else { return };
            previous = next;

            if shared.is_missing_data(peer, rows) {
                shared.peers.enqueue(peer, copy(Cause::Request));
            }
        }
    }

    /// How many of this node's `own` changes a peer is known to have. `sum` is this node's short digest.
    pub(crate) fn acknowledged_by(&self, peer: NodeIndex, sum: u64, own: u64) -> u64 {
        let agrees = self.is_for_digest(sum) && self.agreement().contains(peer);
        if agrees { own } else { self.shared.peers.own_acked(peer) }
    }

    /// The highest frontier of `row` that a peer has reported. O(peers).
    pub(crate) fn highest_reported(&self, row: RowId) -> u64 {
        let reported = |peer| self.shared.peers.vector(peer)?.get(row.at()).copied();
        self.shared.peers_by_rank().filter_map(reported).max().unwrap_or(0)
    }

    /// Records that the transport is still transmitting entries to `peer`. Does nothing if `peer` is not a member.
    pub(crate) fn note_transmitting(&mut self, peer: NodeIndex, now: Instant) {
        if peer != self.shared.me() && self.shared.ranks.contains(peer) {
            self.shared.peers.record_transmitting(peer, now);
        }
    }

    /// Queues a request for the digest of `peer`. Does nothing if `peer` is this node or is not a member.
    pub(crate) fn request_digest(&mut self, peer: NodeIndex) {
        self.request(peer, Reasons::digest(Cause::Request, Want::Reply));
    }

    /// Queues a request for the digest of each member that meets a condition. O(nodes).
    pub(in crate::gossip) fn request_digests(&mut self, cause: Cause, is_wanted: impl Fn(&Self, NodeIndex) -> bool) {
        for peer in (0..self.known_nodes() as u32).map(NodeIndex) {
            if is_wanted(self, peer) {
                self.request(peer, Reasons::digest(cause, Want::Reply));
            }
        }
    }

    pub(in crate::gossip) fn request(&mut self, peer: NodeIndex, why: Reasons) {
        if peer != self.shared.me() && self.shared.ranks.contains(peer) {
            self.shared.peers.enqueue(peer, why);
        }
    }

    /// Queues a message with everything `peer` is missing, even if the peer is suspected. Does nothing if `peer` is
    /// this node or is not a member.
    pub(crate) fn copy_to_one(&mut self, peer: NodeIndex) {
        self.request(peer, copy(Cause::Request));
    }

    pub(crate) fn keep_relay_role(&mut self, keeps: bool) {
        self.shared.keeps_relay_role = HeapFlag::new(keeps);
    }
}
