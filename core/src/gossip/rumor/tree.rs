//! The rule *Spanning tree*: how strategy `rumor` pushes while changes are rare.
//!
//! If every node pushes a rumor to K random peers, every node gets it K times. Under load that is cheap, because many
//! rumors share a message. A rare rumor pays for all of those copies alone.
//!
//! All nodes therefore derive the same random K-ary tree from a rumor's last dot, with its author as the root. Each
//! node pushes the rumor immediately, and only to its children, so n − 1 messages reach all members in log_K n hops.
//!
//! A tree has no spare copies, so one lost message leaves a subtree without the rumor. Three things repair that, and
//! make no member a single point of failure:
//!
//! - Every rumor has another tree, and every push repeats the recent rumors.
//! - A rumor that arrives outside its tree is a *repair*, which other members probably need too. It never ends at a
//!   leaf: a node without children for it pushes it to a random peer.
//! - Digest exchanges start some seconds after the last *wave*, which is a rumor that has come down its tree. A repair
//!   does not postpone them, or a cluster could wait twice after a partition.
//!
//! Trees need direct links between most members. A node that reaches only a few, as in a grid, does not use them.

use super::Rumor;
use crate::causality::Rows;
use crate::gossip::peers::LinkState;
use crate::gossip::policy::DotRange;
use crate::gossip::shared::Shared;
use crate::replicated::Lane;
use crate::storage::Storage;
use crate::time::Instant;

/// A smaller cluster stays under 30 messages per change with two copies for each member, which hide a lost message.
const MIN_MEMBERS: usize = 12;
/// A layout is sparse if a node has more silent peers than this for itself and for each responsive one. The margin keeps
/// both sides of most partitions on trees, where they send less.
const SILENT_PEERS_PER_MEMBER: usize = 2;
/// A burst may be this many intervals ahead of K rumors per interval before batching starts.
const BURST_INTERVALS: u64 = 5;
/// Digest exchanges start this many intervals after the last wave.
const PATIENCE_INTERVALS: u64 = 13;
/// The limit of that time. The exchanges must end before Maelstrom's final reads, which come after 10 s.
const MAX_PATIENCE_MS: u64 = 2_600;
/// An unanswered digest exchange is followed by the next one after this many intervals. During a partition, most are in
/// vain.
const RETRY_INTERVALS: u64 = 5;
/// The limit of that pause.
const MAX_RETRY_PAUSE_MS: u64 = 1_000;

/// The state of a node that may use trees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trees {
    /// The load as a leaky bucket, which drains at K rumors per interval. Above that rate, batched pushes to K peers
    /// cost fewer messages than trees. All nodes see the same rumors, and so switch at about the same time.
    drained_at: Instant,
    last_wave: Instant,
    /// Most peers do not answer, so most edges of a tree lead nowhere.
    is_sparse: bool,
    /// The trees may have missed a member since the last digest exchange, so a wave must not postpone the next one.
    pub(super) needs_exchange: bool,
}

impl Trees {
    /// Adds a rumor to the load.
    pub(super) fn count_rumor<S: Storage>(&mut self, shared: &Shared<S>, now: Instant) {
        let interval = shared.interval(Lane::Push);
        let cost_us = 1_000 * interval / u64::from(shared.round_size.max(1));
        let drained_at = Instant::from_micros(self.drained_at.max(now).as_micros().saturating_add(cost_us));
        self.drained_at = drained_at.min(now.plus_ms(2 * BURST_INTERVALS * interval));
    }

    /// Judges the layout by the links that have been used. O(peers).
    pub(super) fn survey_links<S: Storage>(&mut self, shared: &Shared<S>) {
        let links = || shared.peers_by_rank().map(|peer| shared.peers.link(peer));
        let responsive = links().filter(|link| link.state() == LinkState::Responsive).count();
        let silent = links().filter(|link| link.is_silent()).count();
        self.is_sparse = silent > SILENT_PEERS_PER_MEMBER * (responsive + 1);
    }

    /// How much longer a patient node waits before it confirms the last wave.
    ///
    /// The only known holder of a change may be isolated, and waits half as long. That is usually enough for the next
    /// wave to acknowledge the change, whereas an immediate exchange would add two messages to each.
    pub(super) fn patience_left_ms<S: Storage>(&self, shared: &Shared<S>, is_only_holder: bool, now: Instant) -> u64 {
        let patience_ms = (PATIENCE_INTERVALS * shared.interval(Lane::Push)).min(MAX_PATIENCE_MS);
        let patience_ms = if is_only_holder { patience_ms / 2 } else { patience_ms };
        patience_ms.saturating_sub(now.ms_since(self.last_wave))
    }

    /// The shortest pause after an unanswered digest exchange.
    pub(super) fn retry_pause_ms<S: Storage>(shared: &Shared<S>) -> u64 {
        (RETRY_INTERVALS * shared.interval(Lane::Push)).min(MAX_RETRY_PAUSE_MS)
    }
}

impl<S: Storage> Rumor<S> {
    /// The state of the trees, if this node uses them while the load is low.
    #[inline(always)]
    pub(super) fn allowed_trees(&self, shared: &Shared<S>) -> Option<&Trees> {
        self.trees.as_deref().filter(|_| shared.allows_trees() && shared.ranks.len() >= MIN_MEMBERS)
    }

    /// The state of the trees, if a rumor that arrives now follows its tree.
    #[inline(always)]
    pub(super) fn trees_in_use(&self, shared: &Shared<S>, now: Instant) -> Option<&Trees> {
        let trees = self.allowed_trees(shared)?;
        let is_load_low = trees.drained_at <= now.plus_ms(BURST_INTERVALS * shared.interval(Lane::Push));
        (is_load_low && !trees.is_sparse).then_some(trees)
    }

    #[inline(always)]
    pub(super) fn uses_trees(&self, shared: &Shared<S>, now: Instant) -> bool {
        self.trees_in_use(shared, now).is_some()
    }

    /// Queues the push in progress along the tree of each of its rumors. O(rumors · (K + depth + unhealthy peers)).
    pub(super) fn queue_along_trees(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        let Some(my_rank) = shared.ranks.rank(shared.me()) else { return };
        let mut has_wave = false;
        let mut has_repair = false;
        let mut has_receiver = false;

        for rumor in self.rumors_in_push() {
            let Some(tree) = Tree::of(rumor, shared, rows) else { continue };
            let mine = tree.place_of(my_rank);
            has_receiver |= self.queue_children(shared, &tree, mine, now);

            let source = rumor.source.and_then(|source| shared.ranks.rank(source));
            let is_wave = mine == Tree::ROOT || source.is_none_or(|rank| tree.pushes_to(tree.place_of(rank), mine));
            has_wave |= is_wave;
            has_repair |= !is_wave;
        }

        if has_repair && !has_receiver {
            let peer_count = shared.peer_count();
            let Shared { fanout, rng, peers, agreement, .. } = shared;
            fanout.choose(1, peer_count, rng, |peer| {
                peers.link(peer).state().is_healthy() && self.try_queue_push(peers, agreement, peer)
            });
        }

        if has_wave && let Some(trees) = self.trees.as_deref_mut() {
            trees.last_wave = now;
            self.is_patient = !trees.needs_exchange;
        }
    }

    /// Queues the push in progress for the children of the place `mine`. This node also takes the place of a child that
    /// may not answer. Returns whether any message was queued.
    fn queue_children(&self, shared: &mut Shared<S>, tree: &Tree, mine: u64, now: Instant) -> bool {
        let mut has_receiver = false;
        let mut next = tree.first_child(mine);
        while let Some(place) = next {
            let Some(peer) = shared.ranks.node(tree.rank_at(place)) else { break };
            has_receiver |= self.try_queue_push(&mut shared.peers, &shared.agreement, peer);

            let link = shared.peers.link(peer);
            let forwards = link.state().is_healthy() && !link.is_failing(now);
            let adopted = if forwards { None } else { tree.first_child(place) };
            next = adopted.or_else(|| tree.next_after_subtree(place, mine));
        }
        has_receiver
    }
}

/// The members in the order of a heap. The root has place 0, and a random offset and stride permute the others.
#[derive(Clone, Copy, Debug)]
struct Tree {
    root: u64,
    /// The number of members besides the root; at least 1.
    others: u64,
    arity: u64,
    offset: u64,
    stride: u64,
    /// The inverse of `stride`, modulo `others`.
    inverse: u64,
}

impl Tree {
    const ROOT: u64 = 0;

    /// The tree of a rumor, or `None` on a node without peers.
    fn of<S: Storage>(rumor: &DotRange, shared: &Shared<S>, rows: &Rows<S>) -> Option<Self> {
        let row = rows.get(rumor.row);
        let root = shared.ranks.rank(row.node).unwrap_or(0);
        Self::new(shared.ranks.len() as u32, root, shared.round_size, row.term(rumor.to))
    }

    fn new(members: u32, root: u32, arity: u8, seed: u64) -> Option<Self> {
        let others = u64::from(members.checked_sub(1)?);
        let first_stride = (seed >> 32).checked_rem(others)?;
        let (stride, inverse) = (first_stride..).find_map(|stride| Some((stride, inverse(stride, others)?)))?;
        let offset = (seed & u64::from(u32::MAX)) % others;
        Some(Self { root: root.into(), others, arity: arity.max(1).into(), offset, stride, inverse })
    }

    /// The rank of the member at a place other than the root's.
    fn rank_at(&self, place: u64) -> u32 {
        let distance = 1 + (self.offset + (place - 1) * self.stride) % self.others;
        ((self.root + distance) % (self.others + 1)) as u32
    }

    fn place_of(&self, rank: u32) -> u64 {
        let members = self.others + 1;
        match (u64::from(rank) + members - self.root) % members {
            0 => Self::ROOT,
            distance => 1 + (distance - 1 + self.others - self.offset) * self.inverse % self.others,
        }
    }

    fn parent(&self, place: u64) -> Option<u64> {
        Some(place.checked_sub(1)? / self.arity)
    }

    /// Whether a wave can get from the place `sender` to `receiver` in one hop. An ancestor may have taken the place of
    /// the parent. The root counts only as a parent, because most repairs come from there.
    fn pushes_to(&self, sender: u64, receiver: u64) -> bool {
        let parent = self.parent(receiver);
        let mut ancestors = core::iter::successors(parent, |place| self.parent(*place));
        parent == Some(sender) || (sender != Self::ROOT && ancestors.any(|place| place == sender))
    }

    fn first_child(&self, place: u64) -> Option<u64> {
        Some(place * self.arity + 1).filter(|child| *child <= self.others)
    }

    /// In a depth-first walk below `top`, the place that follows `place` and its descendants.
    fn next_after_subtree(&self, place: u64, top: u64) -> Option<u64> {
        let mut path = core::iter::successors(Some(place), |place| self.parent(*place)).take_while(|at| *at != top);
        let has_next_sibling = |at: &u64| !at.is_multiple_of(self.arity) && *at < self.others;
        path.find(has_next_sibling).map(|at| at + 1)
    }
}

/// The inverse of `number` modulo `modulus`, if the two are coprime. This is the extended Euclidean algorithm.
fn inverse(number: u64, modulus: u64) -> Option<u64> {
    let mut remainders = [modulus.cast_signed(), (number % modulus).cast_signed()];
    let mut factors = [0, 1];
    while remainders[1] != 0 {
        let quotient = remainders[0] / remainders[1];
        remainders = [remainders[1], remainders[0] - quotient * remainders[1]];
        factors = [factors[1], factors[0] - quotient * factors[1]];
    }
    (remainders[0] == 1).then(|| factors[0].rem_euclid(modulus.cast_signed()).cast_unsigned())
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::collections::BTreeSet;
    use std::vec::Vec;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_member_has_one_place(members in 2_u32..300, root: u32, seed: u64) {
            let root = root % members;
            let tree = Tree::new(members, root, 2, seed).unwrap();

            prop_assert_eq!(tree.place_of(root), Tree::ROOT);
            for place in 1..u64::from(members) {
                prop_assert!(tree.rank_at(place) < members);
                prop_assert_eq!(tree.place_of(tree.rank_at(place)), place);
            }
        }

        #[test]
        fn a_walk_that_adopts_every_child_visits_each_descendant_once(members in 2_u32..300, arity in 1_u8..6, top: u64) {
            let tree = Tree::new(members, 0, arity, 0).unwrap();
            let top = top % u64::from(members);
            let step = |place: &u64| tree.first_child(*place).or_else(|| tree.next_after_subtree(*place, top));
            let ancestors = |place| core::iter::successors(tree.parent(place), |place| tree.parent(*place));
            let descendants: Vec<u64> = (1..members.into()).filter(|place| ancestors(*place).any(|at| at == top)).collect();

            let mut visited: Vec<u64> = core::iter::successors(tree.first_child(top), step).take(300).collect();

            visited.sort_unstable();
            prop_assert_eq!(visited, descendants);
        }
    }

    #[test]
    fn any_peer_can_be_the_first_child_of_the_root() {
        let first_child = |dot| Tree::new(25, 3, 2, crate::id::mix(dot)).unwrap().rank_at(1);

        let children: BTreeSet<u32> = (0..1_000).map(first_child).collect();

        assert_eq!(children, (0..25).filter(|rank| *rank != 3).collect());
    }
}
