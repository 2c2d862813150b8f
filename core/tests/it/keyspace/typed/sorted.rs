//! Sorted sets: a sliding-window limiter, and the index of large sets.

use rumormill_core::ServiceApi as _;

use super::*;
use crate::support::{Rng, seeds};

/// How a transaction ends.
#[derive(Clone, Copy, PartialEq)]
enum End {
    Commit,
    Abort,
}

impl Sim {
    /// Runs the commands, and checks that the ranking of `z` has what reading all its members returns. Returns their
    /// number.
    fn check_ranking(&mut self, at: usize, lines: &str, end: End) -> usize {
        self.with(at, |watched, now| {
            let (len, _) = watched.node.member_mut().unwrap().transact(now, |tx| {
                for line in lines.split_terminator('&') {
                    command(tx, line);
                }

                let members = tx.get(&key("z")).map_or_default(|found| found.scores());
                let mut expected: Vec<_> =
                    members.iter().map(|(name, score)| (*score, name.to_bytes().to_vec())).collect();
                expected.sort_by(|one, other| one.partial_cmp(other).unwrap());

                let ranking = tx.ranking(&key("z"), Kind::SortedSet).unwrap();
                let mut ranked = Vec::new();
                ranking.for_each(0..usize::MAX, |name, score| ranked.push((score, name.to_vec())));
                assert_eq!(ranked, expected);
                assert!(ranked.iter().enumerate().all(|(rank, (score, name))| ranking.rank(*score, name) == rank));

                if end == End::Abort {
                    tx.abort();
                }
                ranked.len()
            });
            len
        })
    }

    fn index_bytes(&self, at: usize) -> usize {
        self.member(at).store().map.order_bytes()
    }

    fn live_bytes(&self, at: usize) -> usize {
        self.member(at).keys(Now::monotonic_ms(0)).memory().unwrap().0
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_index_follows_local_remote_staged_and_aborted_writes() {
    // A seed takes seconds, so a campaign runs only the first ones.
    for seed in seeds(4).take(30) {
        println!("seed {seed}");
        let mut sim = Sim::three(Strategy::ALL[seed as usize % 2], 2_000);
        let mut rng = Rng::new(seed);
        let mut largest = 0;

        for _ in 0..1_500 {
            let at = rng.below(3) as usize;
            let name = rng.below(90);
            let score = rng.below(20) as f64 / 4.0 - 2.0;
            let line = match rng.below(400) {
                0 => "del z".into(),
                1..5 => "ztrim z -1.5".into(),
                5..70 => format!("zrem z m{name}"),
                70..220 => format!("zincr z m{name} {score}"),
                _ => format!("zadd z m{name} {score}"),
            };

            if rng.chance(500) {
                let end = if rng.chance(200) { End::Abort } else { End::Commit };
                let len = sim.check_ranking(at, &line, end);
                largest = largest.max(len);
            } else {
                sim.send(at, &line);
            }

            match rng.below(100) {
                0 => sim.partition(&[at]),
                1..4 => sim.heal(),
                4..40 => sim.run_for_ms(rng.below(30)),
                _ => {}
            }
        }

        sim.heal();
        sim.run_for_ms(40_000);
        for at in 0..3 {
            sim.check_ranking(at, "", End::Commit);
        }
        sim.assert_shown("z", &sim.show(0, "z"), "");
        assert!(largest > 40, "the set should grow large enough to need an index");
    }
}

#[test]
fn indexes_are_bounded_and_released_and_take_no_space_from_data() {
    const BYTES: usize = 100_000;
    let mut sim = Sim::three(Strategy::Rumor, 4_000);
    sim.budget = Some(StoreBudget { bytes: BYTES, headroom: 0, entry_bytes: 1, key_copies: 0, value_copies: 0 });
    sim.restart(0);

    let members: String = (0..100).map(|member| format!(" m{member} {member}")).collect();
    for set in 0..20 {
        sim.send(0, &format!("zadd z{set}{members}"));
    }
    sim.run_for_ms(1_000);
    let stored = sim.live_bytes(0);

    for set in 0..20 {
        assert_eq!(sim.send(0, &format!("ztrim z{set} -1")), "Ok(0)");
        assert!((5_000..=BYTES / 2).contains(&sim.index_bytes(0)), "{}", sim.index_bytes(0));
        assert_eq!(sim.live_bytes(0), stored);
    }

    for set in 0..20 {
        let ending = if set % 2 == 0 { format!("del z{set}") } else { format!("expire z{set} 99") };
        sim.send(1, &ending);
    }
    sim.run_for_ms(30_000);
    assert_eq!(sim.live_bytes(0), 0);
    assert_eq!(sim.index_bytes(0), 0);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn every_node_indexes_a_large_sorted_set_before_its_first_read() {
    const MEMBERS: usize = 9_000;
    let mut sim = Sim::three(Strategy::Rumor, 20_000);
    sim.budget = Some(StoreBudget { bytes: 1 << 24, headroom: 0, entry_bytes: 1, key_copies: 0, value_copies: 0 });
    for at in 0..3 {
        sim.restart(at);
    }

    for start in (0..MEMBERS).step_by(500) {
        let members: String = (start..start + 500).map(|member| format!(" m{member} {}", member % 97)).collect();
        sim.send(0, &format!("zadd z{members} & zincr z m7 1"));
        sim.run_for_ms(200);
    }

    sim.restart(2);
    sim.run_for_ms(2_000);
    for at in 0..3 {
        let before = sim.index_bytes(at);
        assert_eq!(sim.check_ranking(at, "", End::Commit), MEMBERS);
        assert!(
            before > 40 * MEMBERS && sim.index_bytes(at) == before,
            "n{at} should have its index before the first read, but used {before} bytes"
        );
    }
}

/// Pauses and partitions outlast the window, so that some nodes see the key expire or empty it while others add hits.
#[test]
#[ignore = "slow; the gate runs it"]
fn a_sliding_window_limiter_on_three_nodes_loses_no_hit() {
    const WINDOW_MS: u64 = 8_000;
    for seed in seeds(6) {
        let mut sim = Sim::three(Strategy::ALL[seed as usize % 2], 2_000);
        let mut rng = Rng::new(seed);
        let mut hits = Vec::new();

        for round in 0..12 {
            if rng.chance(500) {
                sim.partition(&[rng.below(3) as usize]);
            }
            for _ in 0..3 {
                let pauses_ms = [0, WINDOW_MS / 2, WINDOW_MS - rng.below(20)];
                sim.run_for_ms(rng.pick(&pauses_ms));
                for _ in 0..1 + rng.below(30) {
                    let deadline_ms = sim.now_us() / 1_000 + WINDOW_MS;
                    let hit = hits.len();
                    let limiter = format!(
                        "ztrim z {} & zadd z h{hit} {deadline_ms} & expire z {WINDOW_MS}",
                        deadline_ms - WINDOW_MS
                    );
                    sim.send(rng.below(3) as usize, &limiter);
                    hits.push(deadline_ms);
                    sim.run_for_ms(rng.below(3));
                }
            }

            sim.heal();
            sim.run_for_ms(WINDOW_MS / 2);

            let now_ms = sim.now_us() / 1_000;
            for at in 0..3 {
                let shown = sim.show(at, "z");
                for (hit, _) in hits.iter().enumerate().filter(|(_, deadline_ms)| **deadline_ms > now_ms + 1) {
                    assert!(
                        shown.contains(&format!("h{hit}=")),
                        "seed {seed}, round {round}: n{at} is missing hit {hit}"
                    );
                }
            }
        }
    }
}
