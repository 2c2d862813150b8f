//! Computes the links that each kind of partition blocks.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use rand_xorshift::XorShiftRng;

use rumormill_sim::Cuts;

use super::{Fault, names};
use crate::settings::{PartitionKind, Planned};

/// Creates a partition of `kind` among at least two nodes, in a cluster of `seats` seats. The `victim` is isolated or
/// placed on the smaller side; a ring has no sides and ignores it.
pub(super) fn partition(
    kind: PartitionKind,
    order: Vec<usize>,
    seats: usize,
    victim: Option<usize>,
    one_way: bool,
    rng: &mut XorShiftRng,
) -> Fault {
    let order = shuffled(order, victim, rng);
    let nodes = order.len();
    match kind {
        PartitionKind::One => cut_off(seats, &order[..1], one_way),
        PartitionKind::Majority => cut_off(seats, &order[..nodes / 2], one_way),
        PartitionKind::MinorityThird => cut_off(seats, &order[..(nodes / 3).max(1)], one_way),
        PartitionKind::MajoritiesRing if one_way && nodes == 3 => ring(&order, Some(rng.random::<bool>().into())),
        PartitionKind::MajoritiesRing if one_way && nodes > 3 => ring(&order, Some(rng.random())),
        PartitionKind::MajoritiesRing => ring(&order, None),
    }
}

/// Isolates `apart` from the rest of a cluster of `seats` seats.
pub(super) fn cut_off(seats: usize, apart: &[usize], one_way: bool) -> Fault {
    let mut sorted = apart.to_vec();
    sorted.sort_unstable();
    let what = if one_way { "cannot send to the rest" } else { "isolated from the rest" };
    let label = format!("partition: {} {what}", names(&sorted));
    let exact = if one_way { Planned::OneWay(sorted) } else { Planned::Isolate(sorted) };
    Fault::Partition { cuts: Cuts::sides(seats, apart, one_way), exact, label }
}

/// Blocks one directed link.
pub(super) fn cut(from: usize, to: usize) -> Fault {
    Fault::Cut { link: (from, to), label: one_link(from, to) }
}

fn one_link(from: usize, to: usize) -> String {
    format!("partition: n{from} cannot send to n{to}")
}

/// Every node sees a majority, and no two nodes see the same one.
///
/// The nodes form a ring in random order, and each sees as many neighbours on both sides as a majority needs. For four
/// and five nodes this is exactly what Jepsen does, and it needs no link table even for ten thousand nodes. For larger
/// clusters Jepsen links nodes at random until each sees a majority; here nodes see the same number, or one more.
///
/// With three nodes, the neighbours on both sides would be the whole cluster. One of the three links is blocked
/// instead, and the middle node sees both others. Two nodes are isolated from each other.
///
/// With `one_way`, each link is blocked in one direction only, chosen by that seed.
pub(super) fn ring(order: &[usize], one_way: Option<u64>) -> Fault {
    let nodes = order.len();
    let exact = Planned::Ring(order.to_vec(), one_way);
    match *order {
        [first, middle, last] => {
            let mut cuts = Cuts::default();
            let (from, to) = if one_way.is_some_and(|choice| choice & 1 == 1) { (last, first) } else { (first, last) };
            cuts.add(from, to);
            if one_way.is_some() {
                return Fault::Partition { cuts, exact, label: one_link(from, to) };
            }

            cuts.add(to, from);
            let label = format!("partition: n{from} and n{to} see n{middle}, but not each other");
            Fault::Partition { cuts, exact, label }
        }
        [first, other] => cut_off(first.max(other) + 1, &[first], one_way.is_some()),
        _ => {
            // A majority is one more than half, and a node sees itself.
            let reach = (nodes / 2).div_ceil(2);
            let cuts = Cuts::ring(order, reach, one_way);
            let direction = if one_way.is_some() { ", other links blocked in one direction" } else { "" };
            let neighbours = if reach == 1 { "1 neighbour".to_owned() } else { format!("{reach} neighbours") };
            let label = format!(
                "partition: each node sees {neighbours} on either side in the ring {}{direction}",
                names(order)
            );
            Fault::Partition { cuts, exact, label }
        }
    }
}

/// All nodes in random order, the victim first.
fn shuffled(mut order: Vec<usize>, victim: Option<usize>, rng: &mut XorShiftRng) -> Vec<usize> {
    order.shuffle(rng);
    if let Some(at) = order.iter().position(|&node| Some(node) == victim) {
        order.swap(0, at);
    }
    order
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng as _;

    use super::*;

    /// Whether a partition blocks only one direction of its links.
    const ONE_WAY: bool = true;
    const BOTH_WAYS: bool = false;

    #[test]
    fn ring_gives_each_node_a_distinct_majority() {
        for nodes in 3..=60 {
            for seed in 0..20 {
                let (cuts, _) = draw_partition(PartitionKind::MajoritiesRing, nodes, None, BOTH_WAYS, seed);

                let majority = nodes / 2 + 1;
                let seen: BTreeSet<_> = (0..nodes).map(|node| heard_by(&cuts, nodes, node)).collect();
                assert_eq!(seen.len(), nodes, "each node should hear a different set; {nodes} nodes, seed {seed}");
                for seen in &seen {
                    let max = if nodes == 3 { 3 } else { majority + 1 };
                    assert!((majority..=max).contains(&seen.len()), "{seen:?} of {nodes} nodes, seed {seed}");
                }

                assert!(cuts.count() > 0);
                for (from, to) in pairs(nodes) {
                    let symmetric = cuts.is_cut(from, to) == cuts.is_cut(to, from);
                    assert!(symmetric, "{from} and {to} of {nodes} nodes, seed {seed}");
                }
            }
        }
    }

    #[test]
    fn ring_of_four_or_five_gives_exact_majorities() {
        for nodes in [4, 5] {
            let (cuts, _) = draw_partition(PartitionKind::MajoritiesRing, nodes, None, BOTH_WAYS, 1);
            for node in 0..nodes {
                assert_eq!(heard_by(&cuts, nodes, node).len(), 3, "{node} of {nodes}");
            }
        }
    }

    #[test]
    fn one_way_ring_blocks_one_direction() {
        for nodes in 3..=60 {
            for seed in 0..20 {
                let (one, _) = draw_partition(PartitionKind::MajoritiesRing, nodes, None, ONE_WAY, seed);
                let (both, _) = draw_partition(PartitionKind::MajoritiesRing, nodes, None, BOTH_WAYS, seed);
                assert_eq!(one.count() * 2, both.count(), "{nodes} nodes, seed {seed}");
                for (from, to) in pairs(nodes) {
                    let both_directions = one.is_cut(from, to) && one.is_cut(to, from);
                    assert!(!both_directions, "{from} and {to} of {nodes} nodes, seed {seed}");
                }
            }
        }
    }

    #[test]
    fn smaller_side_has_the_right_size_and_is_isolated() {
        let cluster_sizes = [2, 3, 4, 5, 6, 25];
        // The size of the smaller side in each of these clusters.
        let kinds = [
            (PartitionKind::One, [1, 1, 1, 1, 1, 1]),
            (PartitionKind::Majority, [1, 1, 2, 2, 3, 12]),
            (PartitionKind::MinorityThird, [1, 1, 1, 1, 2, 8]),
        ];
        for (kind, sizes) in kinds {
            for (nodes, size) in cluster_sizes.into_iter().zip(sizes) {
                for one_way in [BOTH_WAYS, ONE_WAY] {
                    for seed in 0..20 {
                        let (cuts, label) = draw_partition(kind, nodes, None, one_way, seed);
                        let context = format!("{label}; {nodes} nodes, one way: {one_way}, seed {seed}");
                        let directions = if one_way { 1 } else { 2 };
                        assert_eq!(cuts.count(), size * (nodes - size) * directions, "{context}");
                        let unheard = (0..nodes).filter(|&node| is_unheard(&cuts, nodes, node, size));
                        assert!(unheard.count() >= size, "{context}");
                    }
                }
            }
        }
    }

    #[test]
    fn victim_is_on_the_smaller_side() {
        for kind in [PartitionKind::One, PartitionKind::Majority, PartitionKind::MinorityThird] {
            for seed in 0..50 {
                let (cuts, label) = draw_partition(kind, 7, Some(4), ONE_WAY, seed);
                assert!((0..7).any(|to| cuts.is_cut(4, to)), "{label}, seed {seed}");
                assert!((0..7).all(|from| !cuts.is_cut(from, 4)), "{label}, seed {seed}");
            }
        }
    }

    #[test]
    fn random_victims_are_uniform() {
        let mut cut_off = [0; 5];
        for seed in 0..1_000 {
            let (cuts, _) = draw_partition(PartitionKind::One, 5, None, ONE_WAY, seed);
            let node = (0..5).position(|from| (0..5).any(|to| cuts.is_cut(from, to)));
            cut_off[node.expect("one node should be isolated")] += 1;
        }

        // Each node is expected 200 times.
        assert!(cut_off.iter().all(|times| (140..260).contains(times)), "{cut_off:?} of 1000 seeds");
    }

    #[test]
    fn every_kind_separates_two_nodes() {
        for kind in PartitionKind::ALL {
            let (cuts, label) = draw_partition(kind, 2, None, BOTH_WAYS, 5);
            assert!(cuts.is_cut(0, 1) && cuts.is_cut(1, 0), "{label}");
        }
    }

    #[test]
    fn label_names_the_isolated_nodes() {
        let label = |kind, nodes, one_way| draw_partition(kind, nodes, Some(1), one_way, 2).1;
        assert_eq!(label(PartitionKind::One, 3, BOTH_WAYS), "partition: n1 isolated from the rest");
        let one_way = "partition: n1 cannot send to the rest";
        assert_eq!(label(PartitionKind::One, 3, ONE_WAY), one_way);
        assert_eq!(label(PartitionKind::MinorityThird, 6, BOTH_WAYS), "partition: n1 n2 isolated from the rest");
        let ring = "partition: n1 and n0 see n2, but not each other";
        assert_eq!(label(PartitionKind::MajoritiesRing, 3, BOTH_WAYS), ring);
        let ring = "partition: each node sees 1 neighbour on either side in the ring n1 n2 n4 n0 n3";
        assert_eq!(label(PartitionKind::MajoritiesRing, 5, BOTH_WAYS), ring);
        assert!(label(PartitionKind::Majority, 10_000, BOTH_WAYS).ends_with("and 4900 more isolated from the rest"));
    }

    #[test]
    fn ring_scales_to_ten_thousand_nodes() {
        let (cuts, _) = draw_partition(PartitionKind::MajoritiesRing, 10_000, None, BOTH_WAYS, 1);

        // Each node reaches 5,000 of the 9,999 others.
        assert_eq!(cuts.count(), 10_000 * (9_999 - 5_000));
    }

    fn draw_partition(
        kind: PartitionKind,
        nodes: usize,
        victim: Option<usize>,
        one_way: bool,
        seed: u64,
    ) -> (Cuts, String) {
        let mut rng = XorShiftRng::seed_from_u64(seed);
        match partition(kind, (0..nodes).collect(), nodes, victim, one_way, &mut rng) {
            Fault::Partition { cuts, label, .. } => (cuts, label),
            other => panic!("a partition of {nodes} nodes is {other:?}"),
        }
    }

    fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
        (0..nodes).flat_map(move |from| (0..nodes).map(move |to| (from, to)))
    }

    fn heard_by(cuts: &Cuts, nodes: usize, node: usize) -> BTreeSet<usize> {
        (0..nodes).filter(|&from| !cuts.is_cut(from, node)).collect()
    }

    /// Whether no message from the node reaches any node outside a side of `size` nodes.
    fn is_unheard(cuts: &Cuts, nodes: usize, node: usize, size: usize) -> bool {
        (0..nodes).filter(|&to| cuts.is_cut(node, to)).count() == nodes - size
    }
}
