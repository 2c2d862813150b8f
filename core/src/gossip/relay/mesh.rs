//! Mesh polls: changes reach every node to which some path of working links leads.
//!
//! The relay tree alone cannot ensure this, because a node that does not write never notices that its relay is
//! unreachable. A node that suspects a peer therefore *polls* all of its peers: it sends its digest and requests a
//! reply, and each side pulls what it is missing. A node that knows of a failed link marks its polls as *alerts*, and
//! the receiver of an alert polls its own peers. An alerted node thus either reaches all members or alerts all of its
//! neighbours.
//!
//! Only first-hand evidence of a failed link causes alerts, so they end when the links recover. On the wire, an alert
//! is a random digest that requests a reply. Nodes without mesh polls answer it and pull, and their random digests
//! count as alerts.

use super::delivery::{NEVER, after};
use super::{Cause, MAX_RETRY_INTERVAL_US, Relay, Want};
use crate::causality::{RowId, Rows};
use crate::gossip::observed::Observed;
use crate::gossip::shared::Shared;
use crate::id::NodeIndex;
use crate::storage::{Buf as _, Storage};
use crate::time::Instant;

/// The maximum number of peers per round. Larger clusters are polled in rotation, which keeps the total traffic linear
/// in the number of members.
const POLLS_PER_ROUND: usize = 6;

/// The state of mesh polls. Fixed storage omits it. The rounds use the timer of the random digests that they replace.
#[derive(Clone)]
pub(super) struct Mesh<S: Storage> {
    /// For each node, the ordinal of the oldest poll that the node has not echoed, or 0 for none.
    unanswered: S::Changing<u32>,
    /// The index in the member list of the peer that was polled last.
    cursor: u32,
    polled_at: Option<Instant>,
    /// An alert or a new suspicion requires another round.
    is_alerted: bool,
}

impl<S: Storage> Mesh<S> {
    #[inline(always)]
    pub(super) fn new(nodes: usize, me: NodeIndex) -> Self {
        Self { unanswered: S::Changing::with_limit(nodes), cursor: me.0, polled_at: None, is_alerted: false }
    }
}

impl<S: Storage> Relay<S> {
    /// Whether this node uses mesh polls. The service and the library always set one of the two options; other drivers
    /// count messages, and would pay for the polls in every partition.
    #[inline(always)]
    pub(super) fn has_mesh(&self, shared: &Shared<S>) -> bool {
        self.mesh.is_some() && (shared.adaptive_interval || shared.fast_transfers.is_on())
    }

    /// Whether a message is an alert that this node handles as such.
    #[inline(always)]
    pub(super) fn is_alert(&self, shared: &Shared<S>, observed: &Observed) -> bool {
        self.has_mesh(shared) && observed.want == Want::Reply && observed.control.is_some_and(|control| control.random)
    }

    /// The minimum time between two rounds. A poll that is unanswered for this long indicates a failed link.
    pub(super) fn mesh_interval_us(&self) -> u64 {
        (self.ack_timeout_us() * 3 / 4).max(self.path.rto_us())
    }

    /// Requires a round of polls.
    #[inline(always)]
    pub(super) fn alert(&mut self) {
        if let Some(mesh) = self.mesh.as_deref_mut() {
            mesh.is_alerted = true;
        }
    }

    /// Records an alert, and the answer to a poll. Only an echo shows that the link works in both directions, but a
    /// peer with another strategy sends none.
    #[inline(always)]
    pub(super) fn handle_mesh(&mut self, observed: &Observed) {
        let Some(mesh) = self.mesh.as_deref_mut() else { return };
        mesh.is_alerted |= observed.control.is_some_and(|control| control.random);

        if let Some(ord) = mesh.unanswered.get_mut(observed.from.at())
            && observed.control.is_none_or(|control| control.echoed.is_some_and(|echo| echo.ord >= *ord))
        {
            *ord = 0;
        }
    }

    /// Starts the rounds if this node is alerted or `suspects` a peer that it needs, and stops them on convergence.
    #[inline(always)]
    pub(super) fn schedule_mesh(&mut self, shared: &Shared<S>, suspects: bool, now: Instant) {
        let Some(mesh) = self.mesh.as_deref_mut() else { return };
        if shared.is_settled() {
            mesh.unanswered.clear();
            mesh.is_alerted = false;
            self.watch.digest_at = NEVER;
        } else if self.watch.digest_at == NEVER && (suspects || mesh.is_alerted) {
            self.expedite_mesh(now);
        }
    }

    /// Schedules the next round as early as allowed, and resets the backoff.
    pub(super) fn expedite_mesh(&mut self, now: Instant) {
        let interval_us = self.mesh_interval_us();
        let polled_at = self.mesh.as_deref().and_then(|mesh| mesh.polled_at);
        self.watch.digest_at = polled_at.map_or(now, |at| after(at, interval_us).max(now));
        self.watch.digest_pause_us = interval_us;
    }

    /// Runs a round of polls, or stops the rounds if there is no reason for one. O(peers + rows).
    pub(super) fn poll_mesh(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        let Some(mesh) = self.mesh.as_deref() else { return };
        let is_silent = |peer: NodeIndex| mesh.unanswered.get(peer.at()).is_some_and(|ord| *ord > 0);
        let has_failed_link = self.peers().any(|peer| is_silent(peer) || self.is_relevant(peer));
        self.watch.digest_at = NEVER;
        if shared.is_settled() || !(has_failed_link || mesh.is_alerted) {
            return;
        }

        // Idle peers would answer a request with the entries that the transfer is about to deliver.
        let is_receiving = shared.source(now).is_some_and(|source| self.is_behind(shared, rows, source));
        let want = if is_receiving { Want::Nothing } else { Want::Reply };

        let members = self.member_count();
        let cursor = mesh.cursor;
        let mut polls_left = POLLS_PER_ROUND;
        for at in (1..=members).map(|step| (cursor + step) % members) {
            if polls_left == 0 {
                break;
            }
            let Some(peer) = self.peer(at) else { continue };
            polls_left -= 1;

            Self::queue_digest(shared, peer, Cause::Exchange, want);
            let delivery = self.deliveries.get_mut(peer);
            // This flag makes the poll an alert.
            delivery.random = has_failed_link && !is_receiving;

            let Some(mesh) = self.mesh.as_deref_mut() else { return };
            mesh.cursor = at;
            mesh.polled_at = Some(now);
            mesh.is_alerted = false;
            if let Some(ord) = mesh.unanswered.grown_to(peer.at(), 0)
                && *ord == 0
                && !is_receiving
            {
                *ord = delivery.next_ord();
            }
        }

        let pause_us = self.watch.digest_pause_us.max(self.mesh_interval_us());
        self.watch.digest_pause_us = (pause_us * 3 / 2).min(MAX_RETRY_INTERVAL_US);
        self.watch.digest_at = after(now, pause_us);
    }

    /// Whether a bulk transfer from another node covers all rows in which `peer` is ahead. Polls show a gap to many
    /// peers, and each of them would send the same entries. O(rows).
    #[inline(always)]
    pub(super) fn awaits_transfer(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex, now: Instant) -> bool {
        if !self.has_mesh(shared) {
            return false;
        }
        let Some(source) = shared.source(now).filter(|source| *source != peer) else { return false };

        let is_ahead = |node, id: RowId, frontier| {
            shared.peers.vector(node).and_then(|vector| vector.get(id.at())).is_some_and(|theirs| *theirs > frontier)
        };
        let covers_unknown_rows = !self.delivery(peer).has_unknown_rows || self.delivery(source).has_unknown_rows;
        covers_unknown_rows
            && rows
                .awake(false)
                .all(|(id, row)| !is_ahead(peer, id, row.frontier) || is_ahead(source, id, row.frontier))
    }
}
