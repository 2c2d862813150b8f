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
    /// The incarnation that the other fields describe. When the peer restarts, all but `debt` and its clock are reset.
    session: Option<u64>,
    /// The highest feature level that the peer supports; `None` until it was heard.
    pub(super) level: Option<u8>,
    /// When the peer was last told to switch.
    pub(super) greeted_at: Option<Instant>,
    /// The peer's wall clock minus this node's monotonic clock.
    pub(super) wall_offset_us: Option<i64>,
    pub(super) attendance: Attendance,
    pub(super) debt: Debt,
    /// Whether holes wait for this node to catch up with the peer.
    pub(super) has_skipped: bool,
    /// Whether the current inquiry asks the peer.
    pub(super) is_asked: bool,
    /// The inquiry that has to complete before this node counts as caught up with the peer.
    pub(super) required_inquiry: u64,
    /// A hash of the outages in the peer's last confirmation; `None` if they did not include all of this node's.
    pub(super) outages: Option<u64>,
}

impl Peer {
    fn new(node: NodeIndex, session: Option<u64>) -> Self {
        Self {
            node,
            session,
            level: None,
            greeted_at: None,
            wall_offset_us: None,
            attendance: Attendance::default(),
            debt: Debt::default(),
            has_skipped: false,
            is_asked: false,
            required_inquiry: 0,
            outages: None,
        }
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
                    let (debt, wall_offset_us) = (peer.debt.carried_over(), peer.wall_offset_us);
                    Peer { debt, wall_offset_us, ..Peer::new(peer.node, session) }
                };
                kept += 1;
            }
        }
        self.peers.truncate(kept);
        for node in members.ranks().iter().filter(|node| *node != members.me()) {
            if let Err(at) = self.position(node)
                && self.peers.push(Peer::new(node, gossip.session_of(node))).is_ok()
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
