//! Polls the peers after a diskless restart, until this node has all changes of its earlier incarnations that it can
//! reach. `engine/level0/restart.rs` then chooses the row for its new changes.

use super::{Gossip, NEVER};
use crate::causality::Sum;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// The hashes in the messages of a node that is polling. They match no state, so no peer counts the node as converged.
pub(crate) const RESTARTING: Sum = Sum { vector: 1, state: 1 };

const POLL_INTERVAL_MS: u64 = 400;
/// A peer counts as unreachable after this many polls without a response.
const UNANSWERED_POLLS_MAX: u8 = 5;
/// Polling ends after a minute of responses that decide nothing.
const POLLS_MAX: u8 = 150;

/// What a peer has reported since it learned of this node's incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Report {
    Missing,
    /// The peer is polling too, so its state says little about the past.
    Restarting,
    /// This node has everything that the peer had.
    Complete,
}

/// The result of polling.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reached {
    All,
    /// Some members are unreachable. This is the first of the peers that have reported their state.
    Part(NodeIndex),
    Nobody,
}

/// The progress of polling.
#[derive(Clone, Copy, Debug)]
pub(super) struct Polling {
    /// [`NEVER`] while no peer responds. Ordinary gossip keeps trying then, with its backoff.
    pub(super) next_at: Instant,
    unanswered: u8,
    /// 0 unless this node is polling.
    left: u8,
}

impl Polling {
    pub(super) const OFF: Self = Self { next_at: NEVER, unanswered: 0, left: 0 };
}

impl<S: Storage> Gossip<S> {
    pub(crate) fn begin_restart(&mut self) {
        self.polling.left = POLLS_MAX;
    }

    /// Whether this node is polling its peers. It sends no entries meanwhile.
    #[inline(always)]
    pub(crate) fn is_restarting(&self) -> bool {
        !S::MEMBERS_CHANGE && self.polling.left > 0
    }

    pub(crate) fn end_restart(&mut self) {
        self.polling = Polling::OFF;
        self.set_wake();
    }

    /// Records a message from a peer. `has_refused` is set if this node could not store its entries.
    pub(super) fn record_report(&mut self, from: NodeIndex, report: Report, has_refused: bool, now: Instant) {
        let report = self.shared.peers.record_report(from, report);
        let reached = self.reached();
        let polling = &mut self.polling;
        if has_refused {
            polling.left = polling.left.min(UNANSWERED_POLLS_MAX);
        }
        if report == Report::Missing || matches!(reached, Reached::Nobody) {
            polling.unanswered = 0;
        }
        if polling.next_at == NEVER || matches!(reached, Reached::All) {
            polling.next_at = now;
        }
        self.set_wake();
    }

    /// Polls the peers if that is due. Returns the result once it is final.
    pub(crate) fn poll_restart(&mut self, now: Instant) -> Option<Reached> {
        if !self.is_restarting() || now < self.polling.next_at {
            return None;
        }
        let (reached, has_timed_out) = (self.reached(), self.polling.unanswered >= UNANSWERED_POLLS_MAX);
        if has_timed_out && matches!(reached, Reached::Nobody) {
            self.polling.next_at = NEVER;
        } else if has_timed_out || matches!(reached, Reached::All) || self.polling.left == 1 {
            return Some(reached);
        } else {
            let Polling { unanswered, left, .. } = self.polling;
            self.polling =
                Polling { next_at: now.plus_ms(POLL_INTERVAL_MS), unanswered: unanswered + 1, left: left - 1 };
            self.request_reports();
        }
        self.set_wake();
        None
    }

    pub(crate) fn request_reports(&mut self) {
        for peer in (0..self.known_nodes() as u32).map(NodeIndex) {
            if self.shared.peers.report(peer) != Report::Complete {
                self.request_digest(peer);
            }
        }
    }

    /// The peers that have reported so far. O(peers).
    pub(crate) fn reached(&self) -> Reached {
        let (mut first, mut is_any_missing) = (None, false);
        for peer in self.shared.peers_by_rank() {
            match self.shared.peers.report(peer) {
                Report::Missing => is_any_missing = true,
                Report::Restarting => {}
                Report::Complete => first = first.or(Some(peer)),
            }
        }
        if is_any_missing { first.map_or(Reached::Nobody, Reached::Part) } else { Reached::All }
    }
}
