//! Fanout selection: the K peers that get a push. `Rumor::push` in `rumor.rs` decides which are eligible. It first
//! tries the successors on the rumors' cycles, if K > 1, and draws the rest at random.

use rand_core::Rng;

use crate::id::NodeIndex;
use crate::storage::{PeerTable as _, Storage};

/// A round draws at most this many peers beyond its fanout, which keeps it at O(K) if few peers are eligible.
const SPARE_DRAWS: usize = 32;

/// A permutation of all peers, shuffled incrementally as peers are drawn (Fisher-Yates, as given by Durstenfeld, 1964).
#[derive(Clone)]
pub struct Fanout<S: Storage> {
    order: S::PerPeer<u32>,
}

opaque_debug!(impl[S: Storage] Fanout<S>, "Fanout");

/// The state of one sampling pass: the number of peers drawn so far.
#[derive(Clone, Copy, Debug, Default)]
pub struct Draw(usize);

impl<S: Storage> Fanout<S> {
    /// Offers distinct random peers, out of `peers`, to `accept` until it has accepted `k`. Returns how many it has.
    pub(super) fn choose(
        &mut self,
        k: u8,
        peers: usize,
        rng: &mut impl Rng,
        mut accept: impl FnMut(NodeIndex) -> bool,
    ) -> u8 {
        let max_draws = usize::from(k) + SPARE_DRAWS;
        let mut drawn = Draw::default();
        let mut chosen = 0;
        while chosen < k && drawn.0 < max_draws {
            let Some(peer) = self.draw(&mut drawn, peers, rng) else { break };
            let is_accepted = accept(peer);
            if is_accepted {
                chosen += 1;
            }
        }
        chosen
    }

    /// Draws uniformly from those of the `peers` peers that this pass has not drawn yet. Returns `None` when none is
    /// left.
    pub fn draw(&mut self, drawn: &mut Draw, peers: usize, rng: &mut impl Rng) -> Option<NodeIndex> {
        let left = peers.checked_sub(drawn.0).filter(|left| *left > 0)?;
        let offset = below(rng, left as u32);
        let pick = drawn.0 + offset as usize;
        let peer = self.order.item(pick)?;

        // The peers that this pass has drawn are at the front.
        self.order.swap_items(drawn.0, pick);
        drawn.0 += 1;
        Some(NodeIndex(peer))
    }

    /// Creates an empty permutation with capacity for `nodes`.
    #[must_use]
    #[inline(always)]
    pub fn uninit(nodes: usize) -> Self {
        Self { order: S::PerPeer::for_items(nodes) }
    }

    /// Adds all `nodes` except `me`. Call once.
    pub fn init(&mut self, nodes: usize, me: NodeIndex) {
        self.order.fill_from(nodes.saturating_sub(1), &me, |me, at| at + u32::from(at >= me.0));
    }

    /// Replaces the peers to sample from.
    pub(super) fn set(&mut self, peers: impl Iterator<Item = NodeIndex>) {
        for (at, peer) in peers.enumerate() {
            if at < self.order.count() {
                *self.order.item_mut(at) = peer.0;
            } else {
                self.order.grow(peer.0);
            }
        }
    }
}

/// The first ranks that follow `rank` on a cycle through all `count` ranks. Nodes with the same `seed` draw the same
/// cycle. O(√count).
///
/// The stride is random, and taken modulo a prime, so that every stride is possible and visits all ranks.
pub(super) fn cycle(rank: u32, count: u32, seed: u64) -> impl Iterator<Item = u32> {
    let is_prime =
        |n: &u32| (2..*n).take_while(|divisor| divisor * divisor <= *n).all(|divisor| !n.is_multiple_of(divisor));
    let prime = (count.max(2)..u32::MAX).find(is_prime).unwrap_or(count);
    let stride = 1 + (((seed >> 32) * u64::from(prime - 1)) >> 32) as u32;

    // The positions from `count` on are skipped, which favours their neighbours. So the ranks are rotated at random.
    let rotation = (seed as u32).checked_rem(count).unwrap_or(0);
    let start = (rank + count - rotation).checked_rem(count).unwrap_or(0);

    let step = move |at: &u32| (at + stride).checked_rem(prime).filter(|next| *next != start);
    let positions = core::iter::successors(step(&start), step).filter(move |at| *at < count);
    positions.filter_map(move |at| (at + rotation).checked_rem(count)).take(SPARE_DRAWS)
}

/// Returns a random number below `bound`, using Lemire's multiplication method (2019). The rejection step is omitted
/// because the bias is below 2^-12 for supported cluster sizes.
pub(super) fn below(rng: &mut impl Rng, bound: u32) -> u32 {
    let random = rng.next_u32();
    ((u64::from(random) * u64::from(bound)) >> 32) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Small;
    use rand_core::SeedableRng;
    use rand_xorshift::XorShiftRng;

    #[test]
    fn a_round_chooses_k_eligible_peers_in_a_bounded_number_of_draws() {
        crate::fixed_storage! {
            struct Many { nodes: 65, rows: 70, ..crate::storage::Tiny::LIMITS }
        }
        let mut rng = XorShiftRng::seed_from_u64(3);
        let mut fanout = Fanout::<Many>::uninit(65);
        fanout.init(65, NodeIndex(0));
        for (one_in, expected) in [(1, (3, 3)), (4, (3, 12)), (20, (1, 3 + SPARE_DRAWS))] {
            let mut offered = std::collections::BTreeSet::new();
            let chosen = fanout.choose(3, 64, &mut rng, |peer| offered.insert(peer) && offered.len() % one_in == 0);
            assert_eq!((chosen, offered.len()), expected);
        }
    }

    #[test]
    fn a_pass_draws_every_peer_once_and_never_this_node() {
        let mut rng = XorShiftRng::seed_from_u64(1);
        let mut fanout = Fanout::<Small>::uninit(25);
        fanout.init(25, NodeIndex(7));
        for _ in 0..50 {
            let mut draw = Draw::default();
            let mut drawn: std::vec::Vec<u32> =
                core::iter::from_fn(|| fanout.draw(&mut draw, 24, &mut rng)).map(|peer| peer.0).collect();
            drawn.sort_unstable();
            assert_eq!(drawn, (0..25).filter(|peer| *peer != 7).collect::<std::vec::Vec<_>>());
        }
    }

    #[test]
    fn the_first_two_drawn_are_uniform_over_all_pairs() {
        let mut rng = XorShiftRng::seed_from_u64(2);
        let mut fanout = Fanout::<Small>::uninit(5);
        fanout.init(5, NodeIndex(0));

        let mut counts = [[0_u32; 5]; 5];
        for _ in 0..12_000 {
            let mut draw = Draw::default();
            let first = fanout.draw(&mut draw, 4, &mut rng).unwrap();
            let second = fanout.draw(&mut draw, 4, &mut rng).unwrap();
            counts[first.at()][second.at()] += 1;
        }

        for (first, row) in counts.iter().enumerate().skip(1) {
            for (second, count) in row.iter().enumerate().skip(1) {
                // 1,000 expected, standard deviation 30.
                assert!(if first == second { *count == 0 } else { (850..1_150).contains(count) }, "{counts:?}");
            }
        }
    }

    #[test]
    fn successors_form_one_cycle_through_all_ranks() {
        for (count, seed) in (2..130).flat_map(|count| (0..8).map(move |seed| (count, crate::id::mix(seed)))) {
            let next = |rank: &u32| cycle(*rank, count, seed).next().filter(|next| *next != 0);
            let visited = core::iter::successors(Some(0), next).take(200).count();
            assert_eq!(visited, count as usize, "seed {seed}");
        }
        assert_eq!(cycle(0, 1, 7).next(), None);
    }
}
