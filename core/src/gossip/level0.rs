//! GC rounds of feature level 0: which tombstones no node needs any more, while the state changes all the time and nobody is ever settled.
//!
//! All members go through *rounds* together. A node that begins a round states: what I hold now is what you have to hold
//! before the next round. The members of which a node knows that it holds all that they held when they began the present
//! round are a set. It is sent with messages, and spreads as [`Agreement`] does: a receiver that holds everything that the
//! sender has shown also holds what the sender holds, and joins the two sets. When the set is complete, the next round begins.
//!
//! So a node that begins round r + 1 holds what anybody held when round r began. And a node that begins round r + 2 knows that
//! *all* hold what it held itself when round r began, and that it holds every write that a member made before it saw
//! that. A tombstone that was here when round r began can go when round r + 2 begins. `docs/replication.md` has the rules
//! of deletion.
//!
//! Rounds belong to a view, as agreement does, and begin again with each view.

use super::agreement::Agreement;
use super::{Gossip, Rule};
use crate::header::{GcRound, Header, Holders};
use crate::id::{NodeIndex, Ranks};
use crate::replicated::{Product, Replica};
use crate::storage::Storage;

/// The rounds of one node.
#[derive(Clone)]
pub(super) struct TombstoneGc<S: Storage> {
    /// The members whose holdings at the beginning of this round this node holds. Its sum is the number of the round.
    reached: Agreement<S>,
    round: u32,
    /// Counts the beginnings of rounds over all views.
    era: u32,
}

impl<S: Storage> TombstoneGc<S> {
    /// Rounds among `nodes`. [`TombstoneGc::fill`] has to follow.
    #[inline(always)]
    pub(super) fn unfilled(nodes: usize) -> Self {
        Self { reached: Agreement::unfilled(nodes, 0), round: 0, era: 1 }
    }

    /// Begins with `me` alone.
    pub(super) fn fill(&mut self, me: NodeIndex) {
        self.reached.fill(me);
    }

    /// Members have come or gone: rounds begin again, since the view has changed.
    pub(super) fn set_members(&mut self, ranks: &Ranks<S>, me: NodeIndex, view: u64) {
        self.reached.set_members(ranks, me);
        self.begin(me, 0, view);
    }

    /// If the view has changed, rounds begin again.
    pub(super) fn refresh(&mut self, me: NodeIndex, view: u64) {
        if self.reached.view() != view {
            self.begin(me, 0, view);
        }
    }

    fn begin(&mut self, me: NodeIndex, round: u32, view: u64) {
        (self.round, self.era) = (round, self.era.saturating_add(1));
        self.reached.refresh(me, round.into(), view);
    }

    /// This node holds all that a peer in the same view has, and the peer has stated this.
    pub(super) fn join(&mut self, me: NodeIndex, from: NodeIndex, round: u32, holders: Holders<'_>) {
        let view = self.reached.view();
        if round.checked_sub(1) == Some(self.round) {
            // The peer holds what all held when the present round began, and this node holds what the peer holds.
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

    /// The present round, and the members that have been reached in it.
    pub(super) fn stated(&self) -> (u32, &Agreement<S>) {
        (self.round, &self.reached)
    }

    /// The present era. Tombstones that come now are of this era.
    pub(super) fn era(&self) -> u32 {
        self.era
    }

    /// The last era whose tombstones nobody needs any more; 0 for none. They were here when a round began, and `rounds` rounds
    /// have begun since.
    pub(super) fn done(&self, rounds: u32) -> u32 {
        if self.round < rounds { 0 } else { self.era.saturating_sub(rounds + 1) }
    }
}

impl<S: Storage> Gossip<S> {
    /// The present era: tombstones that come now are of this era. To be asked after each change of the view.
    pub fn era(&mut self) -> u32 {
        let (me, view) = (self.shared.me(), self.shared.view_name());
        self.shared.gc.as_deref_mut().map_or(0, |gc| {
            gc.refresh(me, view);
            gc.era()
        })
    }

    /// The last era whose tombstones nobody needs any more. `sum` is this node's digest in short. If all members hold the same, this is
    /// true for all of them.
    pub fn done_era(&mut self, sum: u64) -> u32 {
        self.shared.refresh(sum);
        let rounds = if self.keeps(Rule::SecondRound) { 2 } else { 1 };
        let gc = self.shared.gc.as_deref().filter(|_| !self.shared.is_settled() && self.keeps(Rule::Cut));
        gc.map_or(u32::MAX, |gc| gc.done(rounds))
    }

    /// Whether an epoch of a member is over: the member has stated a higher one.
    #[must_use]
    pub fn is_past(&self, node: NodeIndex, epoch: u64) -> bool {
        let is_me = node == self.shared.me();
        let present = if is_me { self.shared.own.epoch() } else { self.shared.peers.stated_epoch(node) };
        self.keeps(Rule::PastLives) && epoch < present
    }
}

impl<S: Product> Gossip<S> {
    /// If this node holds all that the peer has shown, joins what the peer states about its round, and returns true. O(rows)
    /// if anything was deleted, else O(1).
    pub(super) fn join_gc_round(
        &mut self,
        from: NodeIndex,
        header: &Header<'_>,
        same_view: bool,
        replica: &Replica<S>,
    ) -> bool {
        let Some((GcRound { round, epoch, reached }, theirs)) = header.gc_round.zip(header.sum) else { return false };
        if self.shared.gc.is_none() {
            return false;
        }
        self.shared.peers.set_stated_epoch(from, epoch);
        let rows = &replica.causality.rows;
        let shown = self.shared.peers.vector(from).unwrap_or(&[]);
        let covers = theirs.vector == rows.vector_hash() || rows.cover(shown, theirs.vector);
        if covers && same_view {
            let (me, view) = (self.shared.me(), self.shared.view_name());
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
        let mut gc = TombstoneGc::unfilled(3);
        gc.fill(NodeIndex(0));
        gc.refresh(NodeIndex(0), 7);
        gc
    }

    #[test]
    fn a_round_ends_when_all_members_are_reached_directly_or_through_others() {
        let mut gc = gc();
        let era = gc.era();
        gc.join(NodeIndex(0), NodeIndex(1), 0, NOBODY);
        assert_eq!((gc.stated().0, gc.stated().1.count()), (0, 2));
        gc.join(NodeIndex(0), NodeIndex(1), 0, Holders::Listed(Digits::Bits { words: &[0b110], count: 1 }));
        assert_eq!((gc.stated().0, gc.stated().1.count(), gc.era()), (1, 1, era + 1));
    }

    #[test]
    fn a_peer_that_is_one_round_ahead_takes_this_node_along_and_no_other_round_counts() {
        let mut gc = gc();
        gc.join(NodeIndex(0), NodeIndex(1), 1, NOBODY);
        assert_eq!((gc.stated().0, gc.stated().1.count()), (1, 2));
        for round in [0, 3, u32::MAX] {
            gc.join(NodeIndex(0), NodeIndex(2), round, NOBODY);
            assert_eq!((gc.stated().0, gc.stated().1.count()), (1, 2), "round {round}");
        }
    }

    #[test]
    fn what_was_here_when_a_round_began_is_done_when_the_second_round_after_it_begins() {
        let mut gc = gc();
        // The era in which a tombstone comes before round 0 of this view, and before round 1.
        let eras = [gc.era() - 1, gc.era()];
        let ahead = |gc: &mut TombstoneGc<Small>, round| gc.join(NodeIndex(0), NodeIndex(1), round, NOBODY);
        assert_eq!(gc.done(2), 0);
        ahead(&mut gc, 1);
        assert_eq!(gc.done(2), 0);
        ahead(&mut gc, 2);
        assert_eq!(gc.done(2), eras[0]);
        ahead(&mut gc, 3);
        assert_eq!(gc.done(2), eras[1]);
        gc.refresh(NodeIndex(0), 8);
        assert_eq!((gc.done(2), gc.stated().0), (0, 0), "another view");
    }
}
