//! The state that the keyspace keeps for each other member. Most of it belongs to one of four conversations:
//!
//! | conversation | this node asks the peer | so that it can |
//! |---|---|---|
//! | *check-in* | Do you have all my changes, and which do you have? | free tombstones and expired values |
//! | *resync pass* | Which of the values that I store are dead? | apply deletions whose tombstones it has missed |
//! | *inquiry* | What has become of my *holes*? | restore the changes that it has dropped without confirmation |
//! | *handover* | Do you know all my deletions? | depart |
//!
//! A *task* records that this node needs a resync pass. Tasks are numbered in order, and so are inquiries. A pass or
//! inquiry that is already running may have passed the entries in question. Whatever waits for one therefore stores a
//! number, and is done when the number of the last completed one has reached it.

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
    /// The start of the member's *outage*, which lasts until it is heard again. Check-ins do not wait for it meanwhile.
    pub(super) unreachable_since: Option<Instant>,
    /// Whether the member has confirmed this node's latest check-in.
    pub(super) has_confirmed: bool,
    pub(super) deferred: Option<DeferredConfirmation>,
}

/// The response to a member's own check-in, while it waits for this node's disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeferredConfirmation {
    /// The id of the request.
    pub(super) id: u32,
    /// The last change that was staged when the request arrived.
    pub(super) staged_index: u64,
}

impl CheckInState {
    pub(super) fn is_unreachable(&self) -> bool {
        self.unreachable_since.is_some()
    }
}

/// The latest tasks at some moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tasks {
    /// The one that needs a pass with this peer.
    pub(super) with_peer: u64,
    /// The one that is not tied to a peer.
    pub(super) with_any: u64,
}

/// Tracks whether this node needs a pass with one peer. Tasks are identified by their numbers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ResyncState {
    /// The latest task that only a pass with this peer can complete.
    pub(super) due: u64,
    /// Tasks up to this number are completed with this peer, by a finished pass or by an equal digest.
    pub(super) completed: u64,
    /// The tasks at the time when this node caught up with the peer. The node is not ready until they are completed.
    pub(super) required: Option<Tasks>,
    /// Whether the peer was heard since it last failed to answer.
    pub(super) is_reachable: bool,
    /// When the next pass is due because this node refuses the peer's entries.
    pub(super) full_pass_at: Option<Instant>,
    /// Until then, entries that do not fit are only deferred, because that pass is expected to free space.
    pub(super) defers_until: Option<Instant>,
    /// Since when all digests of the peer have differed from this node's. A long difference causes a task.
    pub(super) differs_since: Option<Instant>,
    pub(super) stuck: Option<Stuck>,
}

impl ResyncState {
    pub(super) fn is_full_pass_due(&self, now: Instant) -> bool {
        self.is_reachable && self.full_pass_at.is_some_and(|at| at <= now)
    }

    /// What remains when the peer restarts. A task must stay, because this node has still missed the deletion.
    fn carried_over(self) -> Self {
        Self { due: self.due, completed: self.completed, ..Self::default() }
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

/// The task and the inquiry after which this node has all writes and deletions of a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repair {
    pub(super) task: u64,
    pub(super) inquiry: u64,
}

/// Whether a peer has sent the changes that this node missed while it was suspended. They may renew expired keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Renewals {
    /// The peer has not been heard since.
    Unknown,
    Missing,
    Received,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Peer {
    pub(super) node: NodeIndex,
    /// The incarnation that the other fields describe. When the peer restarts, all but `resync` and its clock are
    /// reset.
    incarnation: Option<u64>,

    // Deadlines: `wall_clocks.rs` and `uptime.rs`.
    /// The peer's wall clock minus this node's monotonic clock.
    pub(super) wall_offset_us: Option<i64>,
    pub(super) renewals: Renewals,

    // Deletions: `check_in.rs`, `outages.rs` and `resync.rs`.
    pub(super) check_in: CheckInState,
    /// A hash of the outages in the peer's last confirmation; `None` if they did not include all of this node's. While
    /// it stays the same, the peer has sent no entries to the unreachable members.
    pub(super) outages: Option<u64>,
    pub(super) resync: ResyncState,

    // Holes: `holes.rs` and `inquiry.rs`.
    /// The peer has skipped superseded changes, and may not have sent their successors yet. They are holes until this
    /// node has caught up with the peer.
    pub(super) has_skipped: bool,
    /// Whether the current inquiry asks the peer.
    pub(super) is_asked: bool,
    /// The id of the last request about holes that the peer did not answer in time.
    pub(super) abandoned_request: Option<u32>,
    /// The inquiry that has to complete before this node counts as caught up with the peer.
    pub(super) required_inquiry: u64,
    /// The last inquiry in which the peer has answered for all holes.
    pub(super) answered_inquiry: u64,

    // Succession: `handover.rs`.
    /// The repair that the driver or the peer's handover has requested.
    pub(super) repair: Option<Repair>,
    /// Present once this node departs.
    pub(super) sent_handover: Option<SentRequest>,
    /// Present once the peer departs.
    pub(super) received_handover: Option<ReceivedRequest>,
}

impl Peer {
    fn new(node: NodeIndex, incarnation: Option<u64>) -> Self {
        Self {
            node,
            incarnation,
            wall_offset_us: None,
            renewals: Renewals::Unknown,
            check_in: CheckInState::default(),
            outages: None,
            resync: ResyncState::default(),
            has_skipped: false,
            is_asked: false,
            abandoned_request: None,
            required_inquiry: 0,
            answered_inquiry: 0,
            repair: None,
            sent_handover: None,
            received_handover: None,
        }
    }

    /// The state for another incarnation of the peer.
    fn restarted(&self, incarnation: Option<u64>) -> Self {
        Self {
            resync: self.resync.carried_over(),
            wall_offset_us: self.wall_offset_us,
            ..Self::new(self.node, incarnation)
        }
    }

    /// Whether the peer's process had started at this time, according to its wall clock then. That is always true of
    /// one that counts its starts.
    pub(super) fn has_started_by(&self, wall_us: u64) -> bool {
        self.incarnation.is_some_and(|started_us| started_us <= wall_us)
    }

    /// Whether an inquiry should ask the peer. One that departs may never catch up, and so never confirm a check-in.
    pub(super) fn answers_inquiries(&self) -> bool {
        let is_departing = self.received_handover.is_some();
        self.check_in.has_confirmed || (is_departing && !self.check_in.is_unreachable())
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
        let view = Some(gossip.view_name());
        if view == self.view {
            return false;
        }
        self.view = view;

        // Remove the former members, and reset those that have restarted.
        let mut kept = 0;
        for at in 0..self.peers.len() {
            let peer = self.peers[at];
            if members.ranks().contains(peer.node) {
                let incarnation = gossip.incarnation_of(peer.node);
                self.peers[kept] = if incarnation == peer.incarnation { peer } else { peer.restarted(incarnation) };
                kept += 1;
            }
        }
        self.peers.truncate(kept);

        // Insert the new members in order.
        for node in members.ranks().iter().filter(|node| *node != members.me()) {
            let Err(at) = self.position(node) else { continue };
            if self.peers.push(Peer::new(node, gossip.incarnation_of(node))).is_ok() {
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
