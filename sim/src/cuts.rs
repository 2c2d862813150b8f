//! Network partitions, stored in O(nodes) memory although there are O(nodes²) links.

use std::collections::HashSet;

/// The blocked directed links: at most one partition, plus individual links.
///
/// [`Cuts::sides`] and [`Cuts::ring`] create a partition of the whole cluster. [`Cuts::add`] blocks further links, and
/// [`Cuts::clear`] heals everything.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cuts {
    shape: Shape,
    /// Blocked links that the partition does not cover.
    links: HashSet<(usize, usize)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
enum Shape {
    #[default]
    Whole,
    /// Two sides that do not receive messages from each other.
    Sides {
        /// For each node, whether it is on the isolated side.
        apart: Vec<bool>,
        /// Only messages from the isolated side are dropped.
        one_way: bool,
    },
    /// Each node receives messages only from its neighbours in a ring.
    Ring {
        /// Each node's position in the ring, or `None` if it is not in the ring.
        place: Vec<Option<usize>>,
        /// The number of nodes in the ring.
        nodes: usize,
        /// The number of reachable neighbours on each side.
        reach: usize,
        /// For one-way blocking: the seed that picks each link's direction.
        one_way: Option<u64>,
    },
}

impl Cuts {
    /// Partitions `apart` from the rest of `nodes`. With `one_way`, only messages from `apart` are blocked.
    #[must_use]
    pub fn sides(nodes: usize, apart: &[usize], one_way: bool) -> Self {
        let mut side = vec![false; nodes];
        for &node in apart {
            if let Some(place) = side.get_mut(node) {
                *place = true;
            }
        }
        Self { shape: Shape::Sides { apart: side, one_way }, links: HashSet::new() }
    }

    /// Blocks all links except those between each node and its `reach` neighbours on either side in the ring `order`,
    /// which lists every node once. With `one_way`, each link is blocked in one direction only, chosen by that seed.
    #[must_use]
    pub fn ring(order: &[usize], reach: usize, one_way: Option<u64>) -> Self {
        let mut place = vec![None; order.iter().max().map_or(0, |last| last + 1)];
        for (at, &node) in order.iter().enumerate() {
            place[node] = Some(at);
        }
        Self { shape: Shape::Ring { place, nodes: order.len(), reach, one_way }, links: HashSet::new() }
    }

    /// Returns whether messages from `from` to `to` are blocked, in O(1). A node can always reach itself, and indices
    /// outside the cluster are never blocked.
    #[inline]
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        self.shape.is_cut(from, to) || (!self.links.is_empty() && self.links.contains(&(from, to)))
    }

    /// Returns the number of blocked directed links, in O(nodes).
    #[must_use]
    pub fn count(&self) -> usize {
        self.shape.count() + self.links.len()
    }

    /// Returns whether no link is blocked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// Blocks one more directed link.
    pub fn add(&mut self, from: usize, to: usize) {
        if from != to && !self.shape.is_cut(from, to) {
            self.links.insert((from, to));
        }
    }

    /// Unblocks a link blocked by [`Cuts::add`]. Links blocked by a partition are unaffected.
    pub fn remove(&mut self, from: usize, to: usize) {
        self.links.remove(&(from, to));
    }

    /// Unblocks all links.
    pub fn clear(&mut self) {
        *self = Self::default();
    }
}

impl Shape {
    #[inline]
    fn is_cut(&self, from: usize, to: usize) -> bool {
        match self {
            Self::Whole => false,
            Self::Sides { apart, one_way } => match (apart.get(from), apart.get(to)) {
                (Some(&is_sender_apart), Some(&is_receiver_apart)) => {
                    is_sender_apart != is_receiver_apart && (is_sender_apart || !one_way)
                }
                (None, _) | (_, None) => false,
            },
            Self::Ring { place, nodes, reach, one_way } => match (place.get(from), place.get(to)) {
                (Some(&Some(from)), Some(&Some(to))) => {
                    let distance = from.abs_diff(to);
                    let is_out_of_reach = distance.min(nodes - distance) > *reach;
                    let blocks_this_direction = |seed| (from < to) == goes_up(seed, from.min(to), from.max(to));
                    is_out_of_reach && one_way.is_none_or(blocks_this_direction)
                }
                (None | Some(None), _) | (_, None | Some(None)) => false,
            },
        }
    }

    fn count(&self) -> usize {
        match self {
            Self::Whole => 0,
            Self::Sides { apart, one_way } => {
                let isolated = apart.iter().filter(|&&is_apart| is_apart).count();
                let directions = if *one_way { 1 } else { 2 };
                isolated * (apart.len() - isolated) * directions
            }
            Self::Ring { place: _, nodes, reach, one_way } => {
                let directed = nodes * nodes.saturating_sub(1 + 2 * reach);
                if one_way.is_some() { directed / 2 } else { directed }
            }
        }
    }
}

/// Picks the blocked direction of a link from the low bit of a hash, so that no table is needed.
#[inline]
fn goes_up(choice: u64, low: usize, high: usize) -> bool {
    let mut mixed = choice ^ (low as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (high as u64).rotate_left(32);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) & 1 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last argument of [`Cuts::sides`].
    const ONE_WAY: bool = true;
    const BOTH_WAYS: bool = false;

    #[test]
    fn sides_block_only_links_between_them() {
        let cuts = Cuts::sides(5, &[1, 4], BOTH_WAYS);
        let cut = [(0, 1), (1, 0), (0, 4), (4, 0), (1, 2), (2, 1), (1, 3), (3, 1), (2, 4), (4, 2), (3, 4), (4, 3)];
        assert_eq!(listed(&cuts, 5), HashSet::from(cut));
        assert_eq!(cuts.count(), 12);
    }

    #[test]
    fn one_way_blocks_only_the_isolated_sides_output() {
        let cuts = Cuts::sides(4, &[2], ONE_WAY);
        assert_eq!(listed(&cuts, 4), HashSet::from([(2, 0), (2, 1), (2, 3)]));
        assert_eq!(cuts.count(), 3);
    }

    #[test]
    fn ring_connects_only_neighbours() {
        let cuts = Cuts::ring(&[1, 2, 0, 3, 4], 1, None);
        let cut: HashSet<_> = [(1, 0), (1, 3), (2, 3), (2, 4), (0, 4)].into_iter().flat_map(both_ways).collect();
        assert_eq!(listed(&cuts, 5), cut);
        assert_eq!(cuts.count(), 10);
    }

    #[test]
    fn one_way_ring_blocks_one_unbiased_direction() {
        let order: Vec<_> = (0..100).collect();
        let both = Cuts::ring(&order, 25, None);
        let one = Cuts::ring(&order, 25, Some(7));

        let mut up = 0;
        for from in 0..100 {
            for to in 0..100 {
                let directions = usize::from(one.is_cut(from, to)) + usize::from(one.is_cut(to, from));
                assert_eq!(directions, usize::from(both.is_cut(from, to)), "{from} {to}");
                up += usize::from(from < to && one.is_cut(from, to));
            }
        }

        assert_eq!(one.count(), listed(&one, 100).len());
        assert_eq!(one.count() * 2, both.count());
        let share = up as f64 / one.count() as f64;
        assert!((0.45..0.55).contains(&share), "{share} of the links are cut upwards");
    }

    #[test]
    fn single_links_add_to_a_partition_and_count_once() {
        let mut cuts = Cuts::sides(4, &[0], BOTH_WAYS);

        // Only the first is new: the others are a repetition, a link of the partition, and no link at all.
        for (from, to) in [(1, 2), (1, 2), (0, 3), (2, 2)] {
            cuts.add(from, to);
        }
        assert_eq!(cuts.count(), 2 * 3 + 1);
        assert!(cuts.is_cut(1, 2) && !cuts.is_cut(2, 1) && cuts.is_cut(3, 0) && !cuts.is_cut(2, 2));

        // A link of the partition cannot be removed alone.
        cuts.remove(1, 2);
        cuts.remove(3, 0);
        assert!(!cuts.is_cut(1, 2) && cuts.is_cut(3, 0));

        cuts.clear();
        assert!(cuts.is_empty());
        assert!(listed(&cuts, 4).is_empty());
    }

    #[test]
    fn count_matches_blocked_links_in_every_shape() {
        for nodes in 1..20 {
            let order: Vec<_> = (0..nodes).rev().collect();
            for one_way in [BOTH_WAYS, ONE_WAY] {
                for small in 0..=nodes {
                    let cuts = Cuts::sides(nodes, &order[..small], one_way);
                    assert_eq!(cuts.count(), listed(&cuts, nodes).len(), "{small} of {nodes}, one way: {one_way}");
                }
                for reach in 0..nodes {
                    let cuts = Cuts::ring(&order, reach, one_way.then_some(3));
                    assert_eq!(cuts.count(), listed(&cuts, nodes).len(), "{reach} in {nodes}, one way: {one_way}");
                }
            }
        }
    }

    #[test]
    fn unknown_indices_are_never_blocked() {
        let sides = Cuts::sides(5, &[0], BOTH_WAYS);
        let ring = Cuts::ring(&[0, 1, 2, 3, 4], 1, None);

        for cuts in [sides, ring, Cuts::default()] {
            assert!(!cuts.is_cut(0, 5) && !cuts.is_cut(5, 0) && !cuts.is_cut(7, 8));
        }
    }

    fn listed(cuts: &Cuts, nodes: usize) -> HashSet<(usize, usize)> {
        let links = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        links.filter(|&(from, to)| cuts.is_cut(from, to)).collect()
    }

    fn both_ways((from, to): (usize, usize)) -> [(usize, usize); 2] {
        [(from, to), (to, from)]
    }
}
