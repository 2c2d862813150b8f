//! Flow control: what is in flight to each peer.

use super::{Peer, Peers};
use crate::gossip::send_window::{Goal, SendWindow};
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

impl<S: Storage> Peers<S> {
    /// Whether a peer may be sent more entries: its send window is open and no pause after a burst is running.
    #[must_use]
    pub(in crate::gossip) fn may_send_entries(&self, peer: NodeIndex, now: Instant) -> bool {
        self.peers.get(peer).flow.may_send(now)
    }

    /// Whether a peer's send window has space or has timed out.
    #[must_use]
    pub(in crate::gossip) fn window_is_open(&self, peer: NodeIndex, now: Instant) -> bool {
        self.peers.get(peer).flow.window_is_open(now)
    }

    /// The number of bytes that may be in flight to a peer.
    #[must_use]
    pub(in crate::gossip) fn window(&self, peer: NodeIndex) -> usize {
        self.peers.get(peer).flow.window()
    }

    /// Whether a peer may be sent several messages back to back.
    #[must_use]
    pub(in crate::gossip) fn may_burst(&self, peer: NodeIndex, now: Instant) -> bool {
        self.peers.get(peer).flow.may_burst(now)
    }

    /// Records that a peer was sent `messages` messages back to back.
    pub(in crate::gossip) fn record_burst(&mut self, peer: NodeIndex, messages: u8, now: Instant) {
        self.peers.get_mut(peer).flow.record_burst(messages, now);
    }

    /// Records that a peer was sent entries. See `SendWindow::record_sent`.
    pub(in crate::gossip) fn record_entries_sent(
        &mut self,
        peer: NodeIndex,
        last: Goal,
        bytes: usize,
        messages: u8,
        truncated: bool,
        now: Instant,
    ) {
        self.peers.get_mut(peer).flow.record_sent(last, bytes, messages, truncated, now);
        if self.is_catching_up(peer) {
            // A transfer changes its row with each part, and progress shows only against the frontier before that part.
            let frontier = self.vector(peer).and_then(|vector| vector.get(last.row.at())).copied();
            self.peers.get_mut(peer).flow.record_frontier(last.row, frontier.unwrap_or(0));
        }
    }

    /// Whether the last answer to a peer was truncated, so that the peer will ask for more.
    pub(in crate::gossip) fn is_catching_up(&self, peer: NodeIndex) -> bool {
        self.peers.get(peer).flow.is_catching_up
    }

    pub(in crate::gossip) fn set_catching_up(&mut self, peer: NodeIndex, is_catching_up: bool) {
        self.peers.get_mut(peer).flow.is_catching_up = is_catching_up;
    }

    /// Checks whether the entries in flight to a peer have arrived. `echoed` is the ordinal that the peer's message
    /// echoes, or 0 for none.
    pub(in crate::gossip) fn check_acknowledgement(&mut self, peer: NodeIndex, echoed: u32, now: Instant) {
        let Peer { known, flow, .. } = *self.peers.get(peer);
        let Some(Goal { row, seq, ord }) = flow.goal() else { return };
        let known = known.and_then(|slot| self.known.get(slot as usize));
        let frontier = known.and_then(|known| known.frontiers.get(row.at())).copied();

        let flow = &mut self.peers.get_mut(peer).flow;
        let is_in_digest = frontier.is_some_and(|frontier| frontier >= seq);
        let is_echoed = ord > 0 && echoed >= ord;
        if is_in_digest || is_echoed {
            flow.record_arrival(now);
            return;
        }

        let has_advanced = flow.record_frontier(row, frontier.unwrap_or(0));
        if has_advanced && flow.is_catching_up {
            flow.restart_timeout(now);
        }
    }

    /// Ends the pause after a burst if nothing is in flight to the peer any more.
    pub(in crate::gossip) fn end_pause_if_acknowledged(&mut self, peer: NodeIndex) {
        self.peers.get_mut(peer).flow.end_pause_if_acknowledged();
    }

    /// See `SendWindow::record_transmitting`.
    pub(in crate::gossip) fn record_transmitting(&mut self, peer: NodeIndex, now: Instant) {
        self.peers.get_mut(peer).flow.record_transmitting(now);
    }

    /// Whether the transport is still transmitting entries to a peer.
    pub(in crate::gossip) fn is_transmitting(&self, peer: NodeIndex, now: Instant) -> bool {
        self.peers.get(peer).flow.is_transmitting(now)
    }

    /// Starts flow control again, unless the transport is still transmitting.
    pub(in crate::gossip) fn reset_window(&mut self, peer: NodeIndex, now: Instant) {
        if !self.is_transmitting(peer, now) {
            self.peers.get_mut(peer).flow = SendWindow::NEW;
        }
    }

    /// See `SendWindow::release_if_full`.
    pub(in crate::gossip) fn release_full_window(&mut self, peer: NodeIndex, now: Instant) {
        self.peers.get_mut(peer).flow.release_if_full(now);
    }

    /// Treats the entries in flight to a peer as lost.
    pub(in crate::gossip) fn record_loss(&mut self, peer: NodeIndex) {
        self.peers.get_mut(peer).flow.record_loss();
    }

    /// Whether a peer's send window is half full, so that an acknowledgement is needed soon.
    #[must_use]
    pub(in crate::gossip) fn is_half_full(&self, peer: NodeIndex) -> bool {
        self.peers.get(peer).flow.is_half_full()
    }
}
