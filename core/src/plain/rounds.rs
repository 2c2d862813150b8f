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
//! at the start of round r + 2. See `docs/internals/deletion.md` for the deletion rules.
//!
//! Like agreement, rounds are valid for one view and restart when the view changes.

use crate::gossip::Agreement;
use crate::header::Holders;
use crate::id::{NodeIndex, Ranks};
use crate::storage::Storage;

/// The GC round state of one node.
#[derive(Clone)]
pub(crate) struct TombstoneGc<S: Storage> {
    /// The members whose data from the start of this round this node has. The set's `sum` is the round number.
    reached: Agreement<S>,
    round: u32,
    /// The number of rounds started, across all views.
    era: u32,
}

impl<S: Storage> TombstoneGc<S> {
    /// Creates the state for a cluster of `nodes`. Call [`TombstoneGc::init`] before use.
    #[inline(always)]
    pub(crate) fn uninit(nodes: usize) -> Self {
        Self { reached: Agreement::uninit(nodes, 0), round: 0, era: 1 }
    }

    /// Initializes the set of reached members to only `me`.
    pub(crate) fn init(&mut self, me: NodeIndex) {
        self.reached.init(me);
    }

    /// Restarts at round 0 after a membership change, which changes the view.
    pub(crate) fn set_members(&mut self, ranks: &Ranks<S>, me: NodeIndex, view: u64) {
        self.reached.set_members(ranks, me);
        self.begin(me, 0, view);
    }

    /// Restarts at round 0 if the view has changed.
    pub(crate) fn refresh(&mut self, me: NodeIndex, view: u64) {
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
    pub(crate) fn join(&mut self, me: NodeIndex, from: NodeIndex, round: u32, holders: Holders<'_>) {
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
    pub(crate) fn progress(&self) -> (u32, &Agreement<S>) {
        (self.round, &self.reached)
    }

    /// The current era, with which new tombstones are tagged.
    pub(crate) fn era(&self) -> u32 {
        self.era
    }

    /// The era of round 0 in the current view.
    pub(crate) fn first_era(&self) -> u32 {
        self.era.saturating_sub(self.round)
    }

    /// The latest era whose tombstones can be purged, or 0 if there is none. Such tombstones existed at the start of a
    /// round that was followed by `rounds` more rounds.
    pub(crate) fn purgeable_era(&self, rounds: u32) -> u32 {
        if self.round < rounds { 0 } else { self.era.saturating_sub(rounds + 1) }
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
