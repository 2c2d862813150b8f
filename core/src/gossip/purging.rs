//! What gossip knows that the plain map needs in order to purge tombstones, and to recognize what they had deleted.

use super::{Gossip, Rule};
use crate::causality::{Dot, Rows};
use crate::id::NodeIndex;
use crate::storage::Storage;

impl<S: Storage> Gossip<S> {
    /// Whether all members are known to have the state with this short digest.
    pub(crate) fn has_converged(&mut self, sum: u64) -> bool {
        self.shared.refresh(sum);
        self.shared.is_settled()
    }

    /// Whether `epoch` may have ended, because its member has started again. The view reaches every node, whereas only
    /// the member itself could report that it has continued the epoch.
    #[must_use]
    pub(crate) fn is_past(&self, node: NodeIndex, epoch: u64) -> bool {
        let is_me = node == self.shared.me();
        let present = if is_me { self.shared.own.epoch() } else { self.shared.epoch(node).unwrap_or(0) };
        self.follows(Rule::PastLives) && epoch < present
    }

    /// Whether the current process of some peer is known to have all dots of a row up to `dot`, and can therefore close
    /// any gap before it. O(members).
    pub(crate) fn has_supplier(&self, dot: Dot, rows: &Rows<S>) -> bool {
        let row = rows.get(dot.row);
        let is_author = |peer| peer == row.node && !self.is_past(peer, row.epoch);

        // This also covers an author that has restarted and continues its row, which the view does not show.
        let frontier_of = |peer| self.shared.peers.vector(peer)?.get(dot.row.at()).copied();
        let has_reported = |peer| frontier_of(peer).is_some_and(|frontier| frontier >= dot.seq);

        self.shared.peers_by_rank().any(|peer| is_author(peer) || has_reported(peer))
    }
}
