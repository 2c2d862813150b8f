//! The interface that a strategy implements, and its argument types.

use super::NEVER;
use super::observed::Observed;
use super::shared::Shared;
use crate::causality::{Dot, Row, RowId, Rows};
use crate::header::{Control, Want};
use crate::id::NodeIndex;
use crate::replicated::Lane;
use crate::storage::Storage;
use crate::time::Instant;

/// A range of new dots in one row, waiting to be pushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DotRange {
    /// The row.
    pub(crate) row: RowId,
    /// The range starts after this sequence number.
    pub(crate) from: u64,
    /// The last sequence number in the range.
    pub(crate) to: u64,
    /// The peer that sent the range; `None` for a local change.
    pub(crate) source: Option<NodeIndex>,
}

impl DotRange {
    /// The range of a single change.
    #[must_use]
    pub(crate) const fn dot(dot: Dot, source: Option<NodeIndex>) -> Self {
        Self { row: dot.row, from: dot.seq - 1, to: dot.seq, source }
    }

    /// Whether the range may be new to a peer: the peer did not send it and is not known to have it.
    #[must_use]
    pub(super) fn is_news_to(&self, peer: NodeIndex, vector: &[u64]) -> bool {
        self.source != Some(peer) && vector.get(self.row.at()).is_none_or(|known| *known < self.to)
    }
}

/// Describes a message that was just sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub to: NodeIndex,
    /// Whether the message has entries.
    pub data: bool,
    /// Whether the message is the last of a delta: a burst meant to carry everything the peer is believed to be
    /// missing.
    pub delta: bool,
    /// Whether the whole delta fit. If not, the rest is sent after the peer replies.
    pub full: bool,
    /// What the message requests.
    pub want: Want,
    /// This node's short digest.
    pub sum: u64,
    /// Whether the send queue is now empty.
    pub last: bool,
    /// Whether this message was the last attempt before the peer counts as distant.
    pub became_distant: bool,
}

/// The data that a peer is assumed to have because this node sent it, as a snapshot of this node's version vector.
#[derive(Clone, Copy, Debug)]
pub(super) struct Assumed<'a> {
    /// For each row, its frontier in each snapshot.
    pub frontiers: &'a [[u64; SNAPSHOTS]],
    /// The index of the peer's snapshot; `None` if nothing is assumed.
    pub at: Option<usize>,
    /// The peer's current epoch. The peer has all of its own changes from that epoch.
    pub epoch: Option<u64>,
    /// The peer refuses entries. Earlier data may never be acknowledged, so later data must not wait for it.
    pub refuses: bool,
}

/// How many snapshots of the version vector a strategy keeps.
pub(super) const SNAPSHOTS: usize = 4;

impl Assumed<'_> {
    /// Whether the peer refuses data that it was sent earlier. It is still sent newer changes.
    #[must_use]
    pub(super) fn is_stuck(&self) -> bool {
        self.refuses && self.at.is_some()
    }

    /// The frontier up to which the peer is assumed to have a row.
    #[must_use]
    pub(super) fn frontier(&self, peer: NodeIndex, id: RowId, row: &Row) -> u64 {
        if row.node == peer && Some(row.epoch) == self.epoch {
            return u64::MAX;
        }
        self.at.and_then(|at| self.frontiers.get(id.at())?.get(at).copied()).unwrap_or(0)
    }
}

/// What a strategy adds to a message to a peer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Offer<'a> {
    /// The rumors of the current push, which are sent before all other entries.
    ///
    /// A strategy needs either these or `assumed` to make progress with a peer whose store is full. Otherwise every
    /// message starts with the refused entries, and the newer changes that would free space are never sent.
    pub rumors: &'a [DotRange],
    /// The recent changes, including `rumors`. A message that the peer has not requested carries only these. If this is
    /// `None`, such a message carries all that the peer is missing by its last digest.
    pub recent: Option<&'a [DotRange]>,
    /// What the peer is assumed to have received in addition to what it has reported. `None` if the strategy never
    /// assumes delivery.
    pub assumed: Option<Assumed<'a>>,
    /// The delivery control fields of the header.
    pub control: Option<Control>,
}

/// The statistics of a strategy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    /// The number of rounds run.
    pub rounds: u64,
    /// The number of rumors dropped because the queue was full.
    pub forgotten: u64,
}

/// A dissemination strategy. It reacts to events by queuing messages in [`Shared::peers`], and never handles entries or
/// bytes.
pub(super) trait Policy<S: Storage> {
    /// Activates the strategy. From now on it may send to peers.
    fn start(&mut self, shared: &mut Shared<S>, reason: StartReason, now: Instant);
    /// Called when the fanout or interval has changed. Shortens armed timers immediately.
    fn apply_config(&mut self, shared: &mut Shared<S>, now: Instant);
    /// Called when a local change or a peer's entry has changed the state or version vector. Peers may be missing
    /// `range`. Never called on a node without peers. O(1).
    fn spread_change(&mut self, shared: &mut Shared<S>, lane: Lane, range: DotRange, now: Instant);
    /// Called after a peer's message was merged. O(1) for `rumor`; O(rows) for `relay`, which compares version vectors.
    fn handle_received(&mut self, shared: &mut Shared<S>, observed: Observed, rows: &Rows<S>, now: Instant);
    /// Called when a new incarnation of `member` has changed the view. The member may be this node.
    fn handle_view_change(&mut self, shared: &mut Shared<S>, member: NodeIndex, now: Instant);
    /// Returns the strategy's contribution to the message being built for `to`.
    fn offer(&self, shared: &Shared<S>, to: NodeIndex, now: Instant) -> Offer<'_>;
    /// Called after a message was written.
    fn handle_sent(&mut self, shared: &mut Shared<S>, sent: Sent, rows: &Rows<S>, now: Instant);
    /// The time after which a message that has had no visible effect counts as lost.
    fn loss_timeout_us(&self, peer: NodeIndex) -> u64;
    /// The earliest deadline that the strategy keeps in its own state instead of [`Shared::timers`].
    fn own_deadline(&self) -> Instant {
        NEVER
    }
    /// Runs each due timer once. O(peers), or O(peers · rows) for a relay's flush.
    fn timeout(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant);
    /// If all members are known to have this node's state, stops all timers and returns true.
    fn stop_if_converged(&mut self, shared: &mut Shared<S>) -> bool;
    /// Runs a round immediately: chooses `fanout` random peers and sends each what it is missing. Returns the number of
    /// peers chosen and the number of messages queued.
    fn round_now(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) -> (u64, u64);
    /// Called at the end of input. Sends everything pending once and stops all timers.
    fn finish(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant);
    fn counts(&self) -> Counts;
}

/// Why a strategy starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartReason {
    /// The first message after `init` has arrived.
    Heard,
    /// No message arrived within the startup timeout, so the node initiates gossip.
    Timeout,
    /// A running node switched strategies. Any peer may be missing any of its data.
    Replaced,
}
