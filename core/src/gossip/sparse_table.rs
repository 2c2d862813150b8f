//! A per-peer table that stores records only for the peers that need one.

use crate::id::NodeIndex;
use crate::storage::{Buf, PeerTable as _, Storage};

/// A record type with a default value.
pub(super) trait Unknown: Copy + 'static {
    /// The record of a peer about which nothing is known.
    const UNKNOWN: &'static Self;
}

/// Maps peers to records. Peers without a record share [`Unknown::UNKNOWN`], so records take memory only for peers that
/// this node has contact with and that have not left.
#[derive(Clone)]
pub(super) struct SparseTable<S: Storage, T: Unknown> {
    indices: S::PerPeer<u32>,
    records: S::PerNode<T>,
}

/// The record index of a peer without a record.
const NO_RECORD: u32 = u32::MAX;

impl<S: Storage, T: Unknown> SparseTable<S, T> {
    #[inline(always)]
    pub(super) fn uninit(nodes: usize) -> Self {
        Self { indices: S::PerPeer::for_items(nodes), records: S::PerNode::with_limit(nodes) }
    }

    /// Initializes the index for `nodes` nodes. Call once.
    pub(super) fn init(&mut self, nodes: usize) {
        self.indices.fill_with(nodes, NO_RECORD);
    }

    /// Grows the index to cover `known` nodes.
    pub(super) fn grow(&mut self, known: usize) {
        while self.indices.count() < known {
            self.indices.grow(NO_RECORD);
        }
    }

    pub(super) fn get(&self, peer: NodeIndex) -> &T {
        self.indices.item(peer.at()).and_then(|index| self.records.get(index as usize)).unwrap_or(T::UNKNOWN)
    }

    /// The record of a peer, created if necessary.
    pub(super) fn get_mut(&mut self, peer: NodeIndex) -> &mut T {
        // In this form, the compiler can prove for fixed storage that both indices are in range.
        let index = self.indices.item(peer.at()).unwrap_or(NO_RECORD) as usize;
        if index < self.records.len() {
            return &mut self.records[index];
        }

        self.indices.set_item(peer.at(), self.records.len() as u32);
        // Cannot fail: `records` has capacity for every node.
        let _ = self.records.push(*T::UNKNOWN);
        let last = self.records.len() - 1;
        &mut self.records[last]
    }

    /// The record of a peer, if it has one.
    pub(super) fn find_mut(&mut self, peer: NodeIndex) -> Option<&mut T> {
        let index = self.indices.item(peer.at())?;
        self.records.get_mut(index as usize)
    }

    /// Removes the record of a peer. O(nodes).
    pub(super) fn forget(&mut self, peer: NodeIndex) {
        let Some(index) = self.indices.item(peer.at()).filter(|index| *index != NO_RECORD) else { return };
        *self.indices.item_mut(peer.at()) = NO_RECORD;

        let Some((last, others)) = self.records.split_last_mut() else { return };
        // Move the last record into the freed slot.
        if let Some(freed) = others.get_mut(index as usize) {
            *freed = *last;
            let moved = (0..self.indices.count()).find(|at| self.indices.item(*at) == Some(others.len() as u32));
            if let Some(moved) = moved {
                *self.indices.item_mut(moved) = index;
            }
        }
        self.records.truncate(self.records.len() - 1);
    }

    /// All records, in unspecified order.
    pub(super) fn all(&self) -> impl Iterator<Item = &T> {
        self.records.iter()
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.records.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Heap;
    use std::vec::Vec;

    impl Unknown for u64 {
        const UNKNOWN: &'static Self = &0;
    }

    #[test]
    fn removing_a_record_preserves_the_others() {
        for dropped in 0..5 {
            let mut table = SparseTable::<Heap, u64>::uninit(8);
            table.init(4);
            table.grow(5);
            for peer in [3, 0, 4, 1] {
                *table.get_mut(NodeIndex(peer)) = u64::from(peer) + 10;
            }

            table.forget(NodeIndex(dropped));

            let found: Vec<u64> = (0..6).map(|peer| *table.get(NodeIndex(peer))).collect();
            let expected = |peer| if peer == dropped || peer == 2 || peer > 4 { 0 } else { u64::from(peer) + 10 };
            assert_eq!(found, (0..6).map(expected).collect::<Vec<_>>());
            assert_eq!(table.all().count(), if dropped == 2 { 4 } else { 3 });

            *table.get_mut(NodeIndex(dropped)) = 7;
            assert_eq!(*table.get(NodeIndex(dropped)), 7);
        }
    }
}
