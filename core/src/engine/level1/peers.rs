//! The state that feature level 1 keeps for each other member.

use super::check_in::Attendance;
use super::resync::Debt;
use crate::gossip::Gossip;
use crate::id::{Members, NodeIndex};
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) node: NodeIndex,
    /// The incarnation that the other fields describe. When the peer restarts, all of them but `debt` are reset.
    session: Option<u64>,
    /// The highest feature level that the peer supports; `None` until it was heard.
    pub(super) level: Option<u8>,
    /// When the peer was last told to switch.
    pub(super) greeted_at: Option<Instant>,
    /// The peer's wall clock in microseconds, and when it was received.
    pub(super) wall: Option<(u64, Instant)>,
    pub(super) attendance: Attendance,
    pub(super) debt: Debt,
}

impl Peer {
    fn new(node: NodeIndex, session: Option<u64>, debt: Debt) -> Self {
        Self { node, session, level: None, greeted_at: None, wall: None, attendance: Attendance::default(), debt }
    }
}

/// The other members, ordered by index. Former members take no space.
#[derive(Clone)]
pub(super) struct Peers<S: Storage> {
    peers: S::Changing<Peer>,
    /// The hash of the view that `peers` reflects.
    view: Option<u64>,
}

impl<S: Storage> Peers<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { peers: S::Changing::with_limit(limits.nodes), view: None }
    }

    /// Updates the table if the members or their incarnations have changed. Otherwise returns false, in O(1).
    pub(super) fn refresh(&mut self, members: &Members<S>, gossip: &Gossip<S>) -> bool {
        if self.view.replace(gossip.view_name()) == self.view {
            return false;
        }
        let mut kept = 0;
        for at in 0..self.peers.len() {
            let peer = self.peers[at];
            if members.ranks().contains(peer.node) {
                let session = gossip.session_of(peer.node);
                self.peers[kept] = if session == peer.session {
                    peer
                } else {
                    Peer::new(peer.node, session, peer.debt.carried_over())
                };
                kept += 1;
            }
        }
        self.peers.truncate(kept);
        for node in members.ranks().iter().filter(|node| *node != members.me()) {
            if let Err(at) = self.position(node)
                && self.peers.push(Peer::new(node, gossip.session_of(node), Debt::default())).is_ok()
            {
                self.peers[at..].rotate_right(1);
            }
        }
        true
    }

    fn position(&self, node: NodeIndex) -> Result<usize, usize> {
        self.peers.binary_search_by_key(&node, |peer| peer.node)
    }

    pub(super) fn get(&self, node: NodeIndex) -> Option<&Peer> {
        self.peers.get(self.position(node).ok()?)
    }

    pub(super) fn get_mut(&mut self, node: NodeIndex) -> Option<&mut Peer> {
        let at = self.position(node).ok()?;
        self.peers.get_mut(at)
    }

    pub(super) fn all(&self) -> &[Peer] {
        &self.peers
    }

    pub(super) fn all_mut(&mut self) -> &mut [Peer] {
        &mut self.peers
    }
}
