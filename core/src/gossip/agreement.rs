//! Tracks which members are known to have exactly this node's state.
//!
//! A node may become quiescent only when it knows that all members have its state. Asking each member would cost n
//! messages per node, so this knowledge is gossiped instead. Every message carries the set of members known to have the
//! sender's digest, and a receiver with the same digest merges that set into its own. Every node has the complete set
//! after O(log n) rounds.
//!
//! A restarted member may have lost its state, so a set is valid for one digest *and* one view. A set bit means that
//! the member, in the incarnation listed in the view, reported this digest together with this view. Two sets are merged
//! only if both digest and view are equal.

use crate::id::{NodeIndex, Ranks, mix2};
use crate::storage::{Buf, Storage};

/// A set of members, valid for one digest in one view.
#[derive(Clone)]
pub(crate) struct Agreement<S: Storage> {
    /// One bit per member, indexed by rank.
    bits: S::NodeBits,
    ranks: Ranks<S>,
    agreed: usize,
    /// The short digest that the members in the set have.
    sum: u64,
    /// The hash of the view for which the set is valid.
    view: u64,
}

opaque_debug!(impl[S: Storage] Agreement<S>, "Agreement");

impl<S: Storage> Agreement<S> {
    /// Creates an empty set for a cluster of `nodes` and the digest `sum`. Call [`Agreement::init`] before use.
    #[must_use]
    #[inline(always)]
    pub(crate) fn uninit(nodes: usize, sum: u64) -> Self {
        Self { bits: S::NodeBits::with_limit(nodes.div_ceil(64)), ranks: Ranks::of(nodes), agreed: 0, sum, view: 0 }
    }

    /// Resets the set to only `me` after a membership change.
    pub(crate) fn set_members(&mut self, ranks: &Ranks<S>, me: NodeIndex) {
        self.bits = S::NodeBits::with_limit(ranks.len().div_ceil(64));
        self.ranks = ranks.clone();
        self.agreed = 0;
        self.init(me);
    }

    /// Allocates the bits and inserts `me`.
    pub(crate) fn init(&mut self, me: NodeIndex) {
        self.bits.fill_to(self.nodes().div_ceil(64), 0);
        self.insert(me);
    }

    /// Resets the set to only `me` if the digest or the view has changed. Returns true if the set was reset.
    pub(crate) fn refresh(&mut self, me: NodeIndex, sum: u64, view: u64) -> bool {
        if self.sum == sum && self.view == view {
            return false;
        }

        self.sum = sum;
        self.view = view;
        self.reset(me);
        true
    }

    /// Resets the set to only `me`.
    pub(super) fn reset(&mut self, me: NodeIndex) {
        self.bits.fill(0);
        self.agreed = 0;
        self.insert(me);
    }

    pub(crate) fn insert(&mut self, node: NodeIndex) {
        if let Some(rank) = self.ranks.rank(node) {
            self.insert_rank(rank);
        }
    }

    fn insert_rank(&mut self, rank: u32) {
        if let Some(word) = self.bits.get_mut(rank as usize / 64) {
            let bit = 1 << (rank % 64);
            if *word & bit == 0 {
                *word |= bit;
                self.agreed += 1;
            }
        }
    }

    /// Removes a member that has reported a different digest or view.
    pub(super) fn remove(&mut self, node: NodeIndex) {
        let Some(rank) = self.ranks.rank(node) else { return };
        if let Some(word) = self.bits.get_mut(rank as usize / 64) {
            let bit = 1 << (rank % 64);
            if *word & bit != 0 {
                *word &= !bit;
                self.agreed -= 1;
            }
        }
    }

    /// Whether a member is known to have this node's state.
    #[must_use]
    pub(crate) fn contains(&self, node: NodeIndex) -> bool {
        let Some(rank) = self.ranks.rank(node) else { return false };
        self.bits.get(rank as usize / 64).is_some_and(|word| word >> (rank % 64) & 1 == 1)
    }

    /// The short digest that the members in the set are known to have.
    #[must_use]
    pub(super) fn sum(&self) -> u64 {
        self.sum
    }

    /// The hash of the view for which the set is valid.
    #[must_use]
    pub(crate) fn view(&self) -> u64 {
        self.view
    }

    /// The number of members known to have the state, including this node.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.agreed
    }

    /// A hash of which members are in the set. O(nodes / 64).
    pub(super) fn fingerprint(&self) -> u32 {
        self.bits.iter().fold(0, |hash, word| mix2(hash, *word)) as u32
    }

    /// The number of members in the cluster.
    #[must_use]
    pub(crate) fn nodes(&self) -> usize {
        self.ranks.len()
    }

    /// Whether all members are in the set.
    #[must_use]
    pub(crate) fn is_complete(&self) -> bool {
        self.agreed == self.nodes()
    }

    /// Inserts all members. Called when a peer with the same digest and view reports that it has converged.
    pub(super) fn join_all(&mut self) {
        (0..self.nodes() as u32).for_each(|rank| self.insert_rank(rank));
    }

    /// The set as bits: the first member is the lowest bit of the first word.
    #[must_use]
    pub(crate) fn words(&self) -> &[u64] {
        &self.bits
    }

    /// The number of hexadecimal digits that encode the set in a message. Each digit covers four members, lowest bit
    /// first.
    #[must_use]
    pub(crate) fn digits(&self) -> usize {
        self.nodes().div_ceil(4)
    }

    /// Merges a set, given as hexadecimal digits, from a peer with the same digest and view. Bits beyond the cluster
    /// size are ignored.
    pub(crate) fn join(&mut self, digits: impl Iterator<Item = u8>) {
        for (at, digit) in digits.take(self.digits()).enumerate() {
            for bit in (0..4).filter(|bit| digit >> bit & 1 == 1) {
                let rank = 4 * at + bit;
                if rank < self.nodes() {
                    self.insert_rank(rank as u32);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Heap, Small};
    use std::vec::Vec;

    #[test]
    fn a_set_round_trips_through_its_digits() {
        let mut a = Agreement::<Small>::uninit(30, 1);
        a.init(NodeIndex(3));
        a.insert(NodeIndex(29));
        a.insert(NodeIndex(16));

        let mut b = Agreement::<Small>::uninit(30, 1);
        b.init(NodeIndex(0));
        b.join((0..a.digits()).map(|at| (a.words()[at / 16] >> (4 * (at % 16)) & 15) as u8));

        let members =
            |of: &Agreement<Small>| (0..30).filter(|n| of.contains(NodeIndex(*n))).collect::<std::vec::Vec<_>>();
        assert_eq!(members(&b), [0, 3, 16, 29]);
        assert_eq!(b.count(), 4);
        assert!(!b.is_complete());

        b.join_all();
        assert!(b.is_complete());

        assert!(b.refresh(NodeIndex(0), 2, 0) && b.count() == 1);
        b.join_all();
        assert!(b.refresh(NodeIndex(0), 2, 7) && b.count() == 1, "a view change should reset the agreement");
        assert!(!b.refresh(NodeIndex(0), 2, 7));
    }

    fn of_three() -> Agreement<Small> {
        let mut agreement = Agreement::uninit(3, 1);
        agreement.init(NodeIndex(0));
        agreement
    }

    #[test]
    fn a_member_counts_once() {
        let mut agreement = of_three();
        for _ in 0..5 {
            agreement.insert(NodeIndex(1));
        }
        assert_eq!((agreement.count(), agreement.is_complete()), (2, false));
        agreement.insert(NodeIndex(2));
        assert!(agreement.is_complete());
    }

    #[test]
    fn removing_a_member_is_idempotent() {
        let mut agreement = of_three();
        agreement.join_all();
        for _ in 0..2 {
            agreement.remove(NodeIndex(1));
        }
        assert_eq!((agreement.count(), agreement.contains(NodeIndex(1))), (2, false));
    }

    #[test]
    fn bits_beyond_the_cluster_are_ignored() {
        let mut agreement = of_three();
        agreement.join([8, 15, 15].into_iter());
        assert_eq!((agreement.count(), agreement.is_complete()), (1, false));
    }

    #[test]
    fn a_state_change_leaves_only_this_node_in_agreement() {
        let mut agreement = of_three();
        agreement.join_all();
        assert!(agreement.refresh(NodeIndex(0), 2, 0));
        let left = [0, 1, 2].map(|node| agreement.contains(NodeIndex(node)));
        assert_eq!(left, [true, false, false]);
    }

    #[test]
    fn members_are_independent_across_words() {
        let nodes = 130;
        let mut agreement = Agreement::<Heap>::uninit(nodes, 1);
        agreement.init(NodeIndex(129));
        for node in [0, 63, 64, 127, 128] {
            agreement.insert(NodeIndex(node));
        }

        let members =
            |of: &Agreement<Heap>| (0..140).filter(|node| of.contains(NodeIndex(*node))).collect::<Vec<u32>>();
        assert_eq!(members(&agreement), [0, 63, 64, 127, 128, 129]);
        assert_eq!((agreement.count(), agreement.words().len(), agreement.digits()), (6, 3, 33));

        let mut other = Agreement::<Heap>::uninit(nodes, 1);
        other.init(NodeIndex(5));
        other.join((0..agreement.digits()).map(|at| (agreement.words()[at / 16] >> (4 * (at % 16)) & 15) as u8));
        assert_eq!(members(&other), [0, 5, 63, 64, 127, 128, 129]);

        for node in [64, 128] {
            other.remove(NodeIndex(node));
        }
        assert_eq!((members(&other), other.count()), (std::vec![0, 5, 63, 127, 129], 5));

        assert!(!other.is_complete());
        other.join_all();
        assert!(other.is_complete() && other.count() == nodes);
    }
}
