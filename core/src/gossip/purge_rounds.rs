//! Connects the GC rounds of the plain map (`plain/rounds.rs`) to what gossip knows: the view, convergence, and the
//! reports of peers.

use super::agreement::Agreement;
use super::{Gossip, Rule};
use crate::causality::{Dot, Rows};
use crate::header::{GcRound, Header};
use crate::id::NodeIndex;
use crate::plain::rounds::TombstoneGc;
use crate::replicated::{Product, Replica};
use crate::storage::Storage;

impl<S: Storage> Gossip<S> {
    /// The current era, with which new tombstones are tagged. Query it again after every view change.
    pub(crate) fn era(&mut self) -> u32 {
        let me = self.shared.me();
        let view = self.shared.view_name();
        let Some(gc) = self.shared.gc.as_deref_mut() else { return 0 };

        gc.refresh(me, view);
        gc.era()
    }

    /// The era with which the current view has started. Call [`Gossip::era`] first.
    pub(crate) fn first_era_of_view(&self) -> u32 {
        self.shared.gc.as_deref().map_or(0, TombstoneGc::first_era)
    }

    /// The latest era whose tombstones every member stores. Once the cluster has converged, that is any era. `sum` is
    /// this node's short digest.
    pub(crate) fn confirmed_era(&mut self, sum: u64) -> u32 {
        const ALL_ERAS: u32 = u32::MAX;

        self.shared.refresh(sum);
        let Some(gc) = self.shared.gc.as_deref() else { return ALL_ERAS };
        if self.shared.is_settled() || !self.follows(Rule::Cut) {
            return ALL_ERAS;
        }

        let rounds = if self.follows(Rule::SecondRound) { 2 } else { 1 };
        gc.purgeable_era(rounds)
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

impl<S: Product> Gossip<S> {
    /// See [`Outgoing::gc_round`](super::Outgoing::gc_round).
    #[inline]
    pub(super) fn gc_round(&self, replica: &Replica<S>) -> Option<(u32, &Agreement<S>)> {
        let map = &replica.store.map;
        let (round, reached) = self.shared.gc.as_deref()?.progress();
        // The keyspace does not use these rounds.
        let is_needed =
            !map.uses_keyspace() && (map.tombstones() > 0 || map.watermark().stamp_us > 0 || map.has_offsets());
        is_needed.then_some((round, reached))
    }

    /// If this node has everything the peer has reported, merges the peer's round state and returns true. O(rows) if
    /// anything was ever deleted, otherwise O(1).
    pub(super) fn join_gc_round(
        &mut self,
        from: NodeIndex,
        header: &Header<'_>,
        same_view: bool,
        replica: &Replica<S>,
    ) -> bool {
        let Some((GcRound { round, reached }, theirs)) = header.gc_round.zip(header.sum) else { return false };
        if self.shared.gc.is_none() {
            return false;
        }

        let rows = &replica.causality.rows;
        let shown = self.shared.peers.vector(from).unwrap_or(&[]);
        let covers = theirs.vector == rows.vector_hash() || rows.cover(shown, theirs.vector);
        if covers && same_view {
            let me = self.shared.me();
            let view = self.shared.view_name();
            if let Some(gc) = self.shared.gc.as_deref_mut() {
                gc.refresh(me, view);
                gc.join(me, from, round, reached);
            }
        }
        covers && self.follows(Rule::FloorsJoin)
    }
}
