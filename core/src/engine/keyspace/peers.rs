//! The state that feature level 1 keeps for each other member.

use super::handover::{ReceivedRequest, SentRequest};
use crate::causality::Sum;
use crate::gossip::Gossip;
use crate::id::{Members, NodeIndex};
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;

/// The check-in state of one member.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CheckInState {
    /// Requests sent since the member was last heard.
    pub(super) unanswered: u8,
    pub(super) unreachable_since: Option<Instant>,
    pub(super) has_confirmed: bool,
    /// A request from the member that waits for this node's disk: its id, and the commit index at which to confirm it.
    pub(super) deferred: Option<(u32, u64)>,
}

impl CheckInState {
    pub(super) fn is_unreachable(&self) -> bool {
        self.unreachable_since.is_some()
    }
}

/// Tracks whether this node needs a pass with one peer. Tasks are identified by their numbers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResyncState {
    /// The latest task that only a pass with this peer can complete.
    pub(super) due: u64,
    /// Tasks up to this number are completed with this peer, by a finished pass or by an equal digest.
    pub(super) completed: u64,
    /// This peer's `due` and `Resync::due` at the time when this node caught up with the peer. The node is not ready
    /// until both are completed.
    pub(super) required: Option<(u64, u64)>,
    /// Whether the peer was heard since it last failed to answer.
    pub(super) is_reachable: bool,
    /// When the next pass is due because this node refuses the peer's entries.
    pub(super) full_pass_at: Option<Instant>,
    /// Until then, entries that do not fit are only deferred, because that pass is expected to free space.
    pub(super) defers_until: Option<Instant>,
    pub(super) differs_since: Option<Instant>,
    pub(super) stuck: Option<Stuck>,
}

impl ResyncState {
    pub(super) fn is_full_pass_due(&self, now: Instant) -> bool {
        self.is_reachable && self.full_pass_at.is_some_and(|at| at <= now)
    }
}

/// The peer has the same version vector and a different state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stuck {
    /// This node's digest, unchanged since the time in `since`.
    pub(super) sum: Sum,
    pub(super) since: Instant,
    /// The task recorded for this mismatch, once it has lasted `STUCK_PASS_AFTER_MS`.
    pub(super) task: Option<u64>,
}

impl ResyncState {
    /// What remains when the peer restarts.
    pub(super) fn carried_over(self) -> Self {
        Self { due: self.due, completed: self.completed, ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) node: NodeIndex,
    /// The incarnation that the other fields describe. When the peer restarts, all but `resync` and its clock are
    /// reset.
    incarnation: Option<u64>,
    /// The highest feature level that the peer supports; `None` until it was heard.
    pub(super) level: Option<u8>,
    /// When the peer was last told to switch.
    pub(super) greeted_at: Option<Instant>,
    /// The peer's wall clock minus this node's monotonic clock.
    pub(super) wall_offset_us: Option<i64>,
    pub(super) check_in: CheckInState,
    pub(super) resync: ResyncState,
    /// Whether holes wait for this node to catch up with the peer.
    pub(super) has_skipped: bool,
    /// Whether this node has caught up with the peer since its last suspension; `None` until the peer is heard.
    pub(super) has_sent_renewals: Option<bool>,
    /// Whether the current inquiry asks the peer.
    pub(super) is_asked: bool,
    /// The last request about holes that the peer did not answer in time.
    pub(super) abandoned_request: Option<u32>,
    /// The inquiry that has to complete before this node counts as caught up with the peer.
    pub(super) required_inquiry: u64,
    /// The last inquiry in which the peer has answered for all holes.
    pub(super) answered_inquiry: u64,
    /// The task and the inquiry that complete the repair which the driver or a handover has requested.
    pub(super) repair: Option<(u64, u64)>,
    /// A hash of the outages in the peer's last confirmation; `None` if they did not include all of this node's.
    pub(super) outages: Option<u64>,
    pub(super) sent_handover: Option<SentRequest>,
    pub(super) received_handover: Option<ReceivedRequest>,
}

impl Peer {
    fn new(node: NodeIndex, incarnation: Option<u64>) -> Self {
        Self {
            node,
            incarnation,
            level: None,
            greeted_at: None,
            wall_offset_us: None,
            check_in: CheckInState::default(),
            resync: ResyncState::default(),
            has_skipped: false,
            has_sent_renewals: None,
            is_asked: false,
            abandoned_request: None,
            required_inquiry: 0,
            answered_inquiry: 0,
            repair: None,
            outages: None,
            sent_handover: None,
            received_handover: None,
        }
    }

    /// Whether an inquiry should ask the peer. One that departs may never catch up, and so never confirm a check-in.
    pub(super) fn answers_inquiries(&self) -> bool {
        self.check_in.has_confirmed || self.received_handover.is_some() && !self.check_in.is_unreachable()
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
                let incarnation = gossip.incarnation_of(peer.node);
                self.peers[kept] = if incarnation == peer.incarnation {
                    peer
                } else {
                    let (resync, wall_offset_us) = (peer.resync.carried_over(), peer.wall_offset_us);
                    Peer { resync, wall_offset_us, ..Peer::new(peer.node, incarnation) }
                };
                kept += 1;
            }
        }
        self.peers.truncate(kept);
        for node in members.ranks().iter().filter(|node| *node != members.me()) {
            if let Err(at) = self.position(node)
                && self.peers.push(Peer::new(node, gossip.incarnation_of(node))).is_ok()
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
