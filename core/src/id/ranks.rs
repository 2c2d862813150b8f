//! The order of the members.
//!
//! Every known node has an *index* ([`NodeIndex`]), which is stable while the process runs. A member also has a *rank*:
//! its position among the sorted ids of all members. Nodes with the same members agree on ranks, so messages identify
//! members by rank.

use super::NodeIndex;
use crate::storage::{Buf, Storage};

/// The rank of a non-member.
const NONE: u32 = u32::MAX;

/// Maps between node indices and ranks. Until membership changes, the two are equal and no memory is allocated.
#[derive(Clone)]
pub struct Ranks<S: Storage> {
    count: usize,
    /// `nodes` maps rank to index, and `ranks` maps index to rank. Both are empty until membership changes.
    nodes: S::Changing<u32>,
    ranks: S::Changing<u32>,
}

opaque_debug!(impl[S: Storage] Ranks<S>, "Ranks");

impl<S: Storage> Ranks<S> {
    /// Creates the ranks of `count` initial members.
    #[inline(always)]
    #[must_use]
    pub(crate) fn of(count: usize) -> Self {
        Self { count, nodes: S::Changing::with_limit(0), ranks: S::Changing::with_limit(0) }
    }

    /// The number of members.
    #[must_use]
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Whether a node is a member.
    #[must_use]
    pub(crate) fn contains(&self, node: NodeIndex) -> bool {
        self.rank(node).is_some()
    }

    /// The rank of a member.
    #[must_use]
    #[inline]
    pub(crate) fn rank(&self, node: NodeIndex) -> Option<u32> {
        if !S::MEMBERS_CHANGE {
            // With fixed membership, every known node is a member.
            return Some(node.0);
        }
        if self.ranks.is_empty() {
            return (node.at() < self.count).then_some(node.0);
        }
        self.ranks.get(node.at()).copied().filter(|rank| *rank != NONE)
    }

    /// The member with this rank.
    #[must_use]
    #[inline]
    pub fn node(&self, rank: u32) -> Option<NodeIndex> {
        if !S::MEMBERS_CHANGE {
            return Some(NodeIndex(rank));
        }
        if self.nodes.is_empty() {
            return ((rank as usize) < self.count).then_some(NodeIndex(rank));
        }
        self.nodes.get(rank as usize).copied().map(NodeIndex)
    }

    /// All members, in the order of their ranks.
    pub fn iter(&self) -> impl Iterator<Item = NodeIndex> {
        (0..self.count as u32).filter_map(|rank| self.node(rank))
    }

    /// The members' indices, ordered by rank. Empty while indices equal ranks.
    #[must_use]
    pub(crate) fn numbers(&self) -> &[u32] {
        &self.nodes
    }

    /// Allocates the tables for `limit` nodes and fills in the first `known`.
    pub(super) fn begin(&mut self, known: usize, limit: usize) {
        self.nodes = S::Changing::with_limit(limit);
        self.ranks = S::Changing::with_limit(limit);
        for node in 0..known as u32 {
            // Cannot fail: the tables have capacity for every node.
            let _ = self.nodes.push(node);
            let _ = self.ranks.push(node);
        }
    }

    /// Registers a new node as a non-member.
    pub(super) fn add_node(&mut self) {
        let _ = self.ranks.push(NONE);
    }

    /// Adds a node to the membership, or removes it. `is_before` returns whether a given member sorts before `node`.
    pub(super) fn set(&mut self, node: NodeIndex, is_member: bool, is_before: impl Fn(u32) -> bool) {
        if is_member {
            let place = self.nodes.partition_point(|other| is_before(*other));
            let _ = self.nodes.push(node.0);
            if let Some(moved) = self.nodes.get_mut(place..) {
                moved.rotate_right(1);
            }
        } else if let Some(place) = self.nodes.iter().position(|other| *other == node.0) {
            if let Some(moved) = self.nodes.get_mut(place..) {
                moved.rotate_left(1);
            }
            self.nodes.truncate(self.nodes.len() - 1);
        }
        self.count = self.nodes.len();

        // The ranks of all later members have shifted.
        self.ranks.fill(NONE);
        for (&node, rank) in self.nodes.iter().zip(0_u32..) {
            if let Some(place) = self.ranks.get_mut(node as usize) {
                *place = rank;
            }
        }
    }
}
