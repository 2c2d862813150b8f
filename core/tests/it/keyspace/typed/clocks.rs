//! One wrong wall clock, and pauses.

use super::*;
use crate::support::seeds;

fn stamp_ms(sim: &Sim, at: usize, name: &str) -> u64 {
    sim.member(at).store().map.get(Value::Text(name)).unwrap().1 / 1_000
}

/// The time that a correct wall clock shows.
fn true_wall_ms(sim: &Sim) -> u64 {
    (rumormill_sim::EPOCH_US + sim.now_us()) / 1_000
}

/// Node 1 writes first and more often, and node 0 later, on the two sides of a partition.
fn assert_later_write_wins(sim: &mut Sim) {
    sim.heal();
    sim.partition(&[1]);
    sim.send(1, "set config old; set config old; set config old");
    sim.run_for_ms(500);
    sim.send(0, "set config new");

    sim.heal();
    sim.run_for_ms(10_000);
    sim.assert_shown("config", "new", "");
}

#[test]
fn a_clock_a_day_ahead_does_not_move_the_timestamps_of_others() {
    for command in ["incr other 1", "del other", "set other x 100"] {
        let mut sim = Sim::start(Setup { nodes: vec![options(Strategy::Relay, 100); 5], ..Setup::default() });
        sim.warm_up();

        sim.set_clock(4, Some(DAY_US));
        sim.send(4, "get other");
        sim.run_for_ms(100);
        sim.send(4, command);
        sim.run_for_ms(5_000);

        assert_later_write_wins(&mut sim);
        assert!(stamp_ms(&sim, 0, "config") <= true_wall_ms(&sim), "{command}");
    }
}

#[test]
fn later_writes_win_after_a_lone_node_has_written_a_day_ahead() {
    for command in ["incr other 1", "del other"] {
        for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
            sim.partition(&[2]);
            sim.set_clock(2, Some(DAY_US));
            sim.restart(2);
            sim.send(2, command);
            sim.heal();
            sim.run_for_ms(10_000);

            assert_later_write_wins(&mut sim);

            // Two days later, the timestamps follow the correct clocks again.
            sim.set_clock(2, Some(0));
            sim.run_for_ms(2 * DAY_US as u64 / 1_000);
            sim.send(0, "set fresh x");
            sim.run_for_ms(10);
            assert!(stamp_ms(&sim, 0, "fresh") <= true_wall_ms(&sim), "{command}");
        }
    }
}

#[test]
fn a_restarting_node_counts_its_downtime_whichever_clock_is_wrong() {
    let wrong = (0..3).flat_map(|at| [DAY_US, 20_000_000, -20_000_000, -DAY_US].map(|ahead_us| (at, ahead_us)));
    for (skewed, ahead_us) in wrong {
        for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
            sim.set_clock(skewed, Some(ahead_us));
            sim.send(0, "set s x 100000; del other");
            sim.run_for_ms(3_000);
            sim.send(2, "set saved x");
            sim.run_for_ms(1_000);

            sim.crash(2);
            sim.run_for_ms(50_000);
            sim.restart(2);

            // 99 s and then 101 s have passed since the write.
            sim.run_for_ms(45_000);
            assert_eq!(sim.show(2, "s"), "x expires", "n{skewed} is {ahead_us} µs ahead");
            sim.run_for_ms(2_000);
            assert_eq!(sim.show(2, "s"), "-", "n{skewed} is {ahead_us} µs ahead");
        }
    }
}

#[test]
fn a_node_that_is_slightly_ahead_of_its_relay_asks_a_second_peer_before_its_downtime() {
    for seed in seeds(20) {
        let nodes = vec![options(Strategy::Relay, 100); 3];
        let mut sim = Sim::start(Setup { nodes, seed, ..Setup::default() });
        sim.warm_up();
        sim.set_clock(2, Some(20_000_000));
        sim.send(0, "set s x 100000");
        sim.run_for_ms(3_000);
        sim.send(2, "set saved x");
        sim.run_for_ms(1_000);

        sim.crash(2);
        sim.run_for_ms(50_000);
        sim.restart(2);
        sim.run_for_ms(47_000);

        assert_eq!(sim.show(2, "s"), "-", "seed {seed}");
    }
}

#[test]
fn two_peers_measure_the_downtime_of_a_node_whose_clock_has_gone_back() {
    for (ahead_us, is_peer_down) in [(0, false), (DAY_US, false), (DAY_US, true)] {
        for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
            sim.send(0, "set s x 100000; del other");
            sim.run_for_ms(4_000);

            sim.crash(2);
            sim.set_clock(2, Some(-DAY_US));
            sim.set_clock(0, Some(ahead_us));
            if is_peer_down {
                sim.crash(1);
            }

            sim.run_for_ms(50_000);
            sim.restart(2);
            sim.run_for_ms(45_000);
            assert_eq!(sim.show(2, "s"), "x expires", "one peer's skewed clock should not shorten a TTL");
            sim.run_for_ms(1_100);
            // With only one peer to ask, the downtime does not count.
            assert_eq!(sim.show(2, "s"), if is_peer_down { "x expires" } else { "-" });
        }
    }
}

#[test]
fn a_downtime_does_not_shorten_the_ttl_of_a_later_write() {
    for restarts_again in [false, true] {
        for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
            sim.crash(2);
            sim.set_clock(2, Some(-DAY_US));
            sim.run_for_ms(100_000);

            sim.partition(&[2]);
            sim.restart(2);
            sim.run_for_ms(2_000);
            sim.send(2, "set s x 60000");
            sim.run_for_ms(1_000);
            if restarts_again {
                sim.restart(2);
            }

            sim.heal();
            sim.run_for_ms(40_000);
            sim.assert_shown("s", "x expires", "after the heal");
        }
    }
}

#[test]
fn a_node_that_is_ahead_counts_its_downtime_after_a_run_with_only_one_peer() {
    for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
        sim.set_clock(2, Some(20_000_000));
        // A starting node asks all peers, and so learns both clocks. Later it may hear only its relay.
        sim.restart(2);
        sim.run_for_ms(1_000);
        sim.send(0, "set s x 100000; del other");

        for (crashed, downtime_ms) in [(1, 0), (2, 10_000), (2, 30_000)] {
            sim.run_for_ms(9_000);
            sim.send(2, "set saved x");
            sim.run_for_ms(1_000);
            sim.crash(crashed);
            sim.run_for_ms(downtime_ms);
            sim.restart(2);
        }

        sim.run_for_ms(29_000);
        assert_eq!(sim.show(2, "s"), "x expires");
        sim.run_for_ms(1_100);
        assert_eq!(sim.show(2, "s"), "-");
    }
}

const LOCK_TTL_MS: u64 = 1_800_000;
const FAST_US: i64 = 7_200_000_000;

/// A cluster in which every node stores a lock, and the time at which that expires.
fn cluster_with_lock(strategy: Strategy, nodes: usize, seed: u64) -> (Sim, u64) {
    let mut sim = Sim::start(Setup { nodes: vec![options(strategy, 100); nodes], seed, ..Setup::default() });
    sim.has_timed_incarnations = true;
    sim.warm_up();

    let deadline_us = sim.now_us() + LOCK_TTL_MS * 1_000;
    sim.send(0, &format!("set lock ada {LOCK_TTL_MS}"));
    sim.run_for_ms(5_000);
    (sim, deadline_us)
}

/// Restarts nodes together, after 20 s and with clocks that are this far ahead.
fn restart_ahead(sim: &mut Sim, nodes: &[usize], ahead_us: i64) {
    for &at in nodes {
        sim.crash(at);
        sim.set_clock(at, Some(ahead_us));
    }
    sim.run_for_ms(20_000);
    for &at in nodes {
        sim.restart(at);
    }
    sim.run_for_ms(10_000);
}

/// Every node keeps the lock until its deadline, and none for more than `late_ms` beyond it.
fn assert_lock_lasts(sim: &mut Sim, deadline_us: u64, late_ms: u64, context: &str) {
    sim.run_until(deadline_us - 100_000);
    sim.assert_shown("lock", "ada expires", context);
    sim.run_for_ms(200 + late_ms);
    sim.assert_shown("lock", "-", context);
}

#[test]
fn one_running_member_outweighs_all_that_restart_with_fast_clocks() {
    for (strategy, seed) in each_strategy_with(seeds(6)) {
        let nodes = [3, 5][seed as usize % 2];
        let (mut sim, deadline_us) = cluster_with_lock(strategy, nodes, seed);
        let running = seed as usize % nodes;

        restart_ahead(&mut sim, &Vec::from_iter((0..nodes).filter(|at| *at != running)), FAST_US);

        assert_lock_lasts(&mut sim, deadline_us, 0, &format!("{strategy:?}, seed {seed}"));
    }
}

#[test]
fn a_running_member_whose_clock_is_behind_confirms_no_downtime() {
    let (mut sim, deadline_us) = cluster_with_lock(Strategy::Rumor, 3, 1);
    restart_ahead(&mut sim, &[1, 2], FAST_US);

    // The median is now fast, so the clock of node 0 precedes the time that the others have saved.
    restart_ahead(&mut sim, &[1, 2], 2 * FAST_US);

    assert_lock_lasts(&mut sim, deadline_us, 20_000, "the second downtime may not count");
}

#[test]
fn a_member_that_has_restarted_earlier_counts_as_running() {
    let (mut sim, deadline_us) = cluster_with_lock(Strategy::Rumor, 3, 1);
    restart_ahead(&mut sim, &[0], 0);

    restart_ahead(&mut sim, &[1, 2], FAST_US);

    assert_lock_lasts(&mut sim, deadline_us, 0, "");
}

#[test]
fn a_rolling_restart_with_fast_clocks_keeps_a_deadline() {
    for (strategy, jumps_before) in each_strategy_with([false, true]) {
        let (mut sim, deadline_us) = cluster_with_lock(strategy, 3, 1);
        if jumps_before {
            (0..3).for_each(|at| sim.set_clock(at, Some(FAST_US)));
            sim.run_for_ms(2_000);
        }

        for at in 0..3 {
            restart_ahead(&mut sim, &[at], FAST_US);
        }

        assert_lock_lasts(&mut sim, deadline_us, 0, &format!("{strategy:?}, {jumps_before}"));
    }
}

#[test]
fn members_that_all_restart_count_their_downtime_even_if_one_stays_down() {
    for restarted in [&[0, 1, 2][..], &[0, 1]] {
        let (mut sim, deadline_us) = cluster_with_lock(Strategy::Rumor, 3, 1);
        sim.crash(2);

        restart_ahead(&mut sim, restarted, 0);

        sim.send(0, "set later x");
        sim.run_for_ms(1_000);
        assert_eq!(sim.show(1, "later"), "x");
        sim.run_until(deadline_us - 100_000);
        assert_eq!(sim.show(1, "lock"), "ada expires");
        sim.run_for_ms(200);
        assert_eq!(sim.show(1, "lock"), "-");
    }
}

#[test]
fn an_expired_key_does_not_return_after_a_restart_with_an_earlier_clock() {
    for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
        sim.send(0, "set s x 3000");
        sim.run_for_ms(500);
        sim.partition(&[2]);
        sim.run_for_ms(3_000);

        sim.crash(2);
        sim.set_clock(2, Some(-DAY_US));
        sim.restart(2);
        sim.run_for_ms(10);

        assert_eq!(sim.show(2, "s"), "-");
    }
}

#[test]
fn a_paused_node_cannot_renew_an_expired_or_rewritten_session() {
    let mut sim = Sim::three(Strategy::Relay, 100);
    sim.send(0, "set before x 3000");
    sim.run_for_ms(100);

    sim.pause(2);
    sim.send(0, "set during x 3000");
    sim.run_for_ms(10_000);

    sim.resume(2);
    assert_eq!(sim.try_run(2, "expire before 100000 & expire during 100000").unwrap(), ["false"; 2]);
}
