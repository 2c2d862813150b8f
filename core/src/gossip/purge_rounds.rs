//! GC rounds with the plain map. They determine which tombstones can be purged while continuous writes keep the cluster
//! from converging.
//!
//! All members go through *rounds* together. A node finishes a round when it has everything that each member had at the
//! start of that round. It tracks the members for which this is true in a set, which is gossiped like [`Agreement`]: a
//! receiver that has all of the sender's data merges the sender's set into its own. When the set is complete, the next
//! round starts.
//!
//! A node that starts round r + 1 therefore has everything that any member had at the start of round r. A node that
//! starts round r + 2 knows that *all* members have what it had at the start of round r, and that it has every write
//! that a member made before receiving that data. A tombstone that existed at the start of round r can thus be purged
//! at the start of round r + 2. See `docs/internals/plain-map.md` for the deletion rules.
//!
//! Like agreement, rounds are valid for one view and restart when the view changes.

use super::agreement::Agreement;
use super::{Gossip, Rule};
use crate::causality::{Dot, Rows};
use crate::header::{GcRound, Header, Holders};
use crate::id::{NodeIndex, Ranks};
use crate::replicated::{Product, Replica};
use crate::storage::Storage;

/// The GC round state of one node.
#[derive(Clone)]
pub(super) struct TombstoneGc<S: Storage> {
    /// The members whose data from the start of this round this node has. The set's `sum` is the round number.
    reached: Agreement<S>,
    round: u32,
    /// The number of rounds started, across all views.
    era: u32,
}

impl<S: Storage> TombstoneGc<S> {
    /// Creates the state for a cluster of `nodes`. Call [`TombstoneGc::init`] before use.
    #[inline(always)]
    pub(super) fn uninit(nodes: usize) -> Self {
        Self { reached: Agreement::uninit(nodes, 0), round: 0, era: 1 }
    }

    /// Initializes the set of reached members to only `me`.
    pub(super) fn init(&mut self, me: NodeIndex) {
        self.reached.init(me);
    }

    /// Restarts at round 0 after a membership change, which changes the view.
    pub(super) fn set_members(&mut self, ranks: &Ranks<S>, me: NodeIndex, view: u64) {
        self.reached.set_members(ranks, me);
        self.begin(me, 0, view);
    }

    /// Restarts at round 0 if the view has changed.
    pub(super) fn refresh(&mut self, me: NodeIndex, view: u64) {
        if self.reached.view() != view {
            self.begin(me, 0, view);
        }
    }

    fn begin(&mut self, me: NodeIndex, round: u32, view: u64) {
        self.round = round;
        self.era = self.era.saturating_add(1);
        self.reached.refresh(me, round.into(), view);
    }

    /// Merges the round state reported by peer `from`. The peer must have the same view, and this node must have all of
    /// its data.
    pub(super) fn join(&mut self, me: NodeIndex, from: NodeIndex, round: u32, holders: Holders<'_>) {
        let view = self.reached.view();
        if round.checked_sub(1) == Some(self.round) {
            // The peer has finished the current round and this node has all of its data, so this node has finished it
            // too.
            self.begin(me, round, view);
        }
        if round != self.round {
            return;
        }

        self.reached.insert(from);
        match holders {
            Holders::Listed(digits) => self.reached.join(digits.iter()),
            Holders::Sender | Holders::All => {}
        }

        if self.reached.is_complete() {
            self.begin(me, self.round.saturating_add(1), view);
        }
    }

    /// The current round and the members reached in it.
    pub(super) fn progress(&self) -> (u32, &Agreement<S>) {
        (self.round, &self.reached)
    }

    /// The current era, with which new tombstones are tagged.
    pub(super) fn era(&self) -> u32 {
        self.era
    }

    /// The era of round 0 in the current view.
    pub(super) fn first_era(&self) -> u32 {
        self.era.saturating_sub(self.round)
    }

    /// The latest era whose tombstones can be purged, or 0 if there is none. Such tombstones existed at the start of a
    /// round that was followed by `rounds` more rounds.
    pub(super) fn purgeable_era(&self, rounds: u32) -> u32 {
        if self.round < rounds { 0 } else { self.era.saturating_sub(rounds + 1) }
    }
}

impl<S: Storage> Gossip<S> {
    /// The current era, with which new tombstones are tagged. Query it again after every view change.
    pub fn era(&mut self) -> u32 {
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

    /// The latest era whose tombstones can be purged. Once the cluster has converged, those of all eras can. `sum` is
    /// this node's short digest.
    pub fn done_era(&mut self, sum: u64) -> u32 {
        const ALL_ERAS: u32 = u32::MAX;

        self.shared.refresh(sum);
        let Some(gc) = self.shared.gc.as_deref() else { return ALL_ERAS };
        if self.shared.is_settled() || !self.keeps(Rule::Cut) {
            return ALL_ERAS;
        }

        let rounds = if self.keeps(Rule::SecondRound) { 2 } else { 1 };
        gc.purgeable_era(rounds)
    }

    /// Whether `epoch` may have ended, because its member has started again. The view reaches every node, whereas only
    /// the member itself could report that it has continued the epoch.
    #[must_use]
    pub fn is_past(&self, node: NodeIndex, epoch: u64) -> bool {
        let is_me = node == self.shared.me();
        let present = if is_me { self.shared.own.epoch() } else { self.shared.epoch(node).unwrap_or(0) };
        self.keeps(Rule::PastLives) && epoch < present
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
        covers && self.keeps(Rule::FloorsJoin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::header::Digits;
    use crate::storage::Small;

    const NOBODY: Holders<'_> = Holders::Sender;

    fn gc() -> TombstoneGc<Small> {
        let mut gc = TombstoneGc::uninit(3);
        gc.init(NodeIndex(0));
        gc.refresh(NodeIndex(0), 7);
        gc
    }

    #[test]
    fn a_round_ends_when_all_members_are_reached_directly_or_through_others() {
        let mut gc = gc();
        let era = gc.era();
        gc.join(NodeIndex(0), NodeIndex(1), 0, NOBODY);
        assert_eq!((gc.progress().0, gc.progress().1.count()), (0, 2));
        gc.join(NodeIndex(0), NodeIndex(1), 0, Holders::Listed(Digits::Bits { words: &[0b110], count: 1 }));
        assert_eq!((gc.progress().0, gc.progress().1.count(), gc.era()), (1, 1, era + 1));
    }

    #[test]
    fn only_a_peer_exactly_one_round_ahead_advances_this_node() {
        let mut gc = gc();
        gc.join(NodeIndex(0), NodeIndex(1), 1, NOBODY);
        assert_eq!((gc.progress().0, gc.progress().1.count()), (1, 2));
        for round in [0, 3, u32::MAX] {
            gc.join(NodeIndex(0), NodeIndex(2), round, NOBODY);
            assert_eq!((gc.progress().0, gc.progress().1.count()), (1, 2), "round {round}");
        }
    }

    #[test]
    fn tombstones_can_be_purged_two_rounds_later() {
        let mut gc = gc();
        // The eras of tombstones created before round 0 and before round 1 of this view.
        let eras = [gc.era() - 1, gc.era()];
        let ahead = |gc: &mut TombstoneGc<Small>, round| gc.join(NodeIndex(0), NodeIndex(1), round, NOBODY);
        assert_eq!(gc.purgeable_era(2), 0);
        ahead(&mut gc, 1);
        assert_eq!(gc.purgeable_era(2), 0);
        ahead(&mut gc, 2);
        assert_eq!(gc.purgeable_era(2), eras[0]);
        ahead(&mut gc, 3);
        assert_eq!(gc.purgeable_era(2), eras[1]);
        gc.refresh(NodeIndex(0), 8);
        assert_eq!((gc.purgeable_era(2), gc.progress().0), (0, 0), "a view change should reset the GC rounds");
    }
}
