//! The theory of rumor mongering: every node that receives a value pushes it once, to K random peers.
//!
//! A node misses the value if none of the `K·p·n` pushes reaches it, where `p` is the fraction of nodes reached: `1 − p
//! = (1 − 1/n)^(Kpn) ≈ e^(−Kp)`. For `K ≤ 1` the only solution is `p = 0`: a chain of single pushes ends at the first
//! node that it revisits, after about `√(πn/2)` nodes, as in the birthday problem.
//!
//! While few nodes have the value, their number grows by a factor of K per round. Reaching the last nodes also takes a
//! logarithmic number of rounds, with a different base. The total therefore grows with `log n` for every K.

/// The share of the nodes that push alone reaches: the solution of p = 1 − e^(−Kp).
#[must_use]
pub(crate) fn final_share(fanout: f64) -> f64 {
    // Starting from above, the iteration converges to the largest solution. At K = 1 it converges too slowly.
    if fanout <= 1.0 {
        return 0.0;
    }
    (0..10_000).fold(1.0, |share: f64, _| 1.0 - (-fanout * share).exp())
}

/// Standard deviation of the share in one cluster of `nodes`, for K > 1.
///
/// If `X` nodes push, the number of nodes missed by `c·n = K·X` pushes has the variance `n·q·(1 − (1 + c)·q)` with
/// `q = e^(−c)` (the occupancy problem). A deviation of `X` changes the number of pushes, which changes `X` again: this
/// feedback divides deviations by `1 − K·q`.
#[must_use]
pub(crate) fn deviation(fanout: f64, nodes: usize) -> f64 {
    let share = final_share(fanout);
    let missed = 1.0 - share;
    let variance = missed * (1.0 - (1.0 + fanout * share) * missed) / nodes as f64;
    variance.max(0.0).sqrt() / (1.0 - fanout * missed)
}

/// The mean number of nodes that a chain of single pushes reaches.
#[must_use]
pub(crate) fn chain(nodes: usize) -> f64 {
    (std::f64::consts::PI * nodes as f64 / 2.0).sqrt()
}

/// The largest deviation from the theory that chance explains, for the mean coverage of `clusters` clusters: five
/// standard deviations of the mean, plus a correction for what the theory neglects.
///
/// A node does not draw from all peers. It excludes itself and the nodes known to have the value, which are the value's
/// path and its neighbours, about `K·log2 n` nodes. That acts like a fanout larger by the factor `1 + K·log2(n)/n`, and
/// `dp/dK = p·q / (1 − K·q)`.
#[must_use]
pub(crate) fn tolerance(fanout: f64, nodes: usize, clusters: usize) -> f64 {
    let share = final_share(fanout);
    let n = nodes as f64;
    let missed = 1.0 - share;
    let neglected = fanout * fanout * n.log2() / n * share * missed / (1.0 - fanout * missed);
    5.0 * deviation(fanout, nodes) / (clusters.max(1) as f64).sqrt() + neglected
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn final_share_matches_known_values() {
        for (fanout, known) in [(2.0, 0.7968), (3.0, 0.9405), (4.0, 0.9802), (5.0, 0.9930)] {
            let share = final_share(fanout);
            assert!((share - known).abs() < 1e-4, "K = {fanout}: {share}");
            assert!((share - (1.0 - (-fanout * share).exp())).abs() < 1e-12);
        }
        assert_eq!(final_share(1.0), 0.0);
    }

    #[test]
    fn deviation_matches_simulated_pushes() {
        use rand::{RngExt as _, SeedableRng as _};

        let seed = 5;
        let mut rng = rand_xorshift::XorShiftRng::seed_from_u64(seed);
        let nodes = 1_000;
        let clusters = 600;

        for fanout in [2_usize, 3] {
            let shares: Vec<f64> = (0..clusters)
                .map(|_| {
                    let mut has = vec![false; nodes];
                    let mut waiting = vec![0];
                    has[0] = true;
                    while waiting.pop().is_some() {
                        for _ in 0..fanout {
                            let to = rng.random_range(0..nodes);
                            if !has[to] {
                                has[to] = true;
                                waiting.push(to);
                            }
                        }
                    }
                    has.iter().filter(|has| **has).count() as f64 / nodes as f64
                })
                // Exclude chains that die out immediately, which is possible here because a peer may be drawn twice.
                .filter(|share| *share > 0.5)
                .collect();

            let mean = shares.iter().sum::<f64>() / shares.len() as f64;
            let variance = shares.iter().map(|share| (share - mean).powi(2)).sum::<f64>() / shares.len() as f64;
            let measured = variance.sqrt();
            let theory = deviation(fanout as f64, nodes);
            assert!((measured / theory - 1.0).abs() < 0.15, "seed {seed}, K = {fanout}: {measured} against {theory}");

            let off = (mean - final_share(fanout as f64)).abs();
            assert!(off < tolerance(fanout as f64, nodes, shares.len()), "seed {seed}, K = {fanout}: {off}");
        }
    }
}
