//! The last messages of a node that shuts down. It cannot wait for answers, so it sends what peers have not confirmed.

use super::outgoing::MAX_UNREQUESTED_CHANGES;
use super::{Cause, Gossip, Reasons, Timer, Want};
use crate::causality::Rows;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// The maximum number of members that get a final message.
const MAX_FINAL_MESSAGES: usize = 8;

/// The members that may get a final message, in addition to the pending push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FinalReceivers {
    /// Every member.
    All,
    /// The members that are known to have started. Members that have never been heard are added only if the pushes
    /// have not carried all changes.
    Running,
}

impl<S: Storage> Gossip<S> {
    /// Makes a pending push due.
    pub(crate) fn advance_push(&mut self, now: Instant) {
        if self.shared.timers.is_armed(Timer::Push) {
            self.shared.timers.advance(Timer::Push, now);
        }
    }

    /// Queues a final delta for the first [`MAX_FINAL_MESSAGES`] of `receivers` that may be missing data.
    pub(super) fn queue_final_messages(
        &mut self,
        receivers: FinalReceivers,
        was_spreading_counter: bool,
        rows: &Rows<S>,
    ) {
        let includes_all = receivers == FinalReceivers::All;
        let includes_unheard =
            includes_all || self.has_outgrown_pushes(rows) || !self.has_passed_on_state(was_spreading_counter);

        let mut queued = 0;
        for rank in 0..self.shared.ranks.len() as u32 {
            let Some(peer) = self.shared.ranks.node(rank) else { continue };
            let is_receiver = includes_all || self.counts_as_running(peer, includes_unheard);
            if peer == self.shared.me() || !is_receiver || !self.shared.is_missing_data(peer, rows) {
                continue;
            }

            let reasons = Reasons { rumors: true, delta: true, ..Reasons::digest(Cause::Handover, Want::Nothing) };
            self.shared.peers.enqueue(peer, reasons);
            queued += 1;
            if queued == MAX_FINAL_MESSAGES {
                return;
            }
        }
    }

    /// Extends each queued final message to a burst with the peer's whole backlog.
    pub(crate) fn extend_final_messages(&mut self) {
        for peer in self.shared.ranks.iter() {
            if self.shared.peers.has_queued_rumors(peer) {
                let reasons = Reasons { delta: true, burst: Reasons::WHOLE_BACKLOG, ..Reasons::default() };
                self.shared.peers.enqueue(peer, reasons);
            }
        }
    }

    /// The number of running peers that may be missing some of this node's data. O(peers · rows).
    pub(crate) fn unconfirmed_peers(&self, rows: &Rows<S>) -> usize {
        let includes_unheard = self.has_outgrown_pushes(rows);
        let running = self.shared.peers_by_rank().filter(|peer| self.counts_as_running(*peer, includes_unheard));
        running.filter(|peer| self.shared.is_missing_data(*peer, rows)).count()
    }

    /// Whether the peer's incarnation is known, or, with `includes_unheard`, the peer has never been heard.
    ///
    /// False for a node of another implementation, which is heard without an incarnation, and cannot read a delta.
    fn counts_as_running(&self, peer: NodeIndex, includes_unheard: bool) -> bool {
        let is_unheard = self.shared.peers.link(peer).heard_at().is_none();
        self.shared.view.incarnation(peer).is_some() || (includes_unheard && is_unheard)
    }

    /// Whether this node has had more data than a push carries, in bytes or in changes.
    fn has_outgrown_pushes(&self, rows: &Rows<S>) -> bool {
        let changes = rows.iter().map(|(_, row)| row.frontier).fold(0, u64::saturating_add);
        self.sending.was_throttled || changes > MAX_UNREQUESTED_CHANGES
    }

    /// Whether a message with the current state is queued, or was sent to a peer that may answer. While the counter
    /// is spreading, earlier messages prove nothing: a push leaves out the additions that follow its first rumor.
    fn has_passed_on_state(&self, was_spreading_counter: bool) -> bool {
        let shared = &self.shared;
        let was_sent_state = |peer| shared.peers.link(peer).was_sent(shared.key()) && !shared.is_distant(peer);
        self.next_peer().is_some() || (!was_spreading_counter && self.has_peer(was_sent_state))
    }
}
