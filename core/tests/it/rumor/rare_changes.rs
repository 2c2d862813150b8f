//! The default strategy when changes are too rare to share messages. Nodes are 100 ms apart, and most tests have 25.

use rumormill_core::gossip::Rule;
use rumormill_core::{Change, Config, Options, Value};
use rumormill_sim::Cuts;

use crate::support::{CALM, Sim, for_seeds, limits, messages_during, sample, server_options};

pub(super) const NODES: usize = 25;

pub(super) fn options(spanning_trees: bool) -> Options {
    let mut options = server_options(Config::default());
    options.limits = Some(limits(NODES));
    options.spanning_trees = spanning_trees;
    options
}

pub(super) fn quiet_cluster(seed: u64, options: Options) -> Sim {
    let mut sim = Sim::with_options(NODES, seed, CALM, options);
    sim.run_for_ms(20_000);
    assert!(sim.is_silent());
    sim
}

pub(super) fn broadcast(sim: &mut Sim, at: usize, value: usize) {
    sim.with(at, |node, now| node.update(now, Change::Broadcast(Value::Int(value as i64)))).unwrap();
}

#[test]
fn an_isolated_value_reaches_every_node_within_1500_ms() {
    for_seeds(sample(4), |seed| {
        for without in [&[][..], &[Rule::Cycle]] {
            let mut sim = quiet_cluster(seed, options(false));
            sim.switch_off(without);

            let mut late = 0;
            for value in 0..NODES {
                broadcast(&mut sim, value, value);
                sim.run_for_ms(1_500);
                if !sim.is_converged() {
                    late += 1;
                }
            }

            assert_eq!(late == 0, without.is_empty(), "without {without:?}");
        }
    });
}

#[test]
fn about_half_of_the_values_reach_the_survivors_of_ten_crashes_within_a_second() {
    const SURVIVORS: usize = 15;
    const RUNS: usize = 4;
    const VALUES: usize = 100;

    let mut late = 0;
    for seed in 0..RUNS {
        let mut sim = quiet_cluster(seed as u64, options(false));
        for at in SURVIVORS..NODES {
            sim.crash(at);
        }
        for value in 0..VALUES {
            broadcast(&mut sim, value % SURVIVORS, value);
            sim.run_for_ms(1_000);
            if sim.nodes().any(|node| node.store().set.len() <= value) {
                late += 1;
            }
        }
    }

    // Seven in ten are late if the cycle includes doubtful peers.
    assert!(10 * late <= 6 * RUNS * VALUES, "{late} of {} values were late", RUNS * VALUES);
}

#[test]
fn a_shorter_interval_also_advances_the_next_probe() {
    let mut sim = Sim::new(2, 0, CALM, Config::default());
    sim.crash(1);
    broadcast(&mut sim, 0, 1);
    sim.run_for_ms(5_000);
    sim.ask(0, r#""type":"configure","gossip_interval_ms":60000"#);
    sim.run_for_ms(5_000);

    sim.ask(0, r#""type":"configure","gossip_interval_ms":100"#);
    assert!(sim.count_messages_for_ms(1_000) > 0);
}

#[test]
fn the_pushes_of_a_patient_node_rarely_ask_for_an_answer() {
    let mut sim = quiet_cluster(0, options(false));
    let messages = messages_during(&mut sim, |sim| {
        for value in 0..100 {
            broadcast(sim, value % NODES, value);
            sim.run_for_ms(2_000);
        }
    });
    assert!(messages <= 5_700, "{messages} messages");
}

#[test]
fn all_nodes_catch_up_within_7_s_of_a_heal() {
    check_catch_up(quiet_cluster, |sim| 1 + sim.rng.below(15_000_000), broadcast);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn sides_that_have_never_met_catch_up_within_7_s_of_a_heal() {
    check_catch_up(|seed, options| Sim::with_options(NODES, seed, CALM, options), |_| 60_000_000, broadcast);
}

#[test]
fn overwritten_and_deleted_keys_catch_up_within_7_s_of_a_heal() {
    check_catch_up(
        quiet_cluster,
        |sim| 1 + sim.rng.below(15_000_000),
        |sim, at, value| {
            let [key, value] = [sim.rng.below(4) as usize, value].map(|int| Value::Int(int as i64));
            let change = if sim.rng.chance(300) { Change::Delete { key } } else { Change::Write { key, value } };
            sim.with(at, |node, now| node.update(now, change)).unwrap();
        },
    );
}

/// Writes during a partition of `partition_us`, and asserts that all nodes have the writes within 7 s of the heal,
/// with and without spanning trees.
fn check_catch_up(
    cluster: fn(u64, Options) -> Sim,
    partition_us: fn(&mut Sim) -> u64,
    write: fn(&mut Sim, usize, usize),
) {
    for_seeds(10, |case| {
        let uses_trees = case % 2 == 1;
        let seed = case / 2;
        let mut sim = cluster(seed, options(uses_trees));
        let mut order: Vec<usize> = (0..NODES).collect();
        order.sort_by_cached_key(|_| sim.rng.next());
        // How many nodes are partitioned from the others, and how many write. With none apart, the nodes form a ring.
        let (apart, writers) = [(1, 1), (1, NODES), (12, NODES), (0, NODES)][seed as usize % 4];
        *sim.cuts_mut() =
            if apart > 0 { Cuts::sides(NODES, &order[..apart], false) } else { Cuts::ring(&order, 6, None) };

        let max_gap_ms = [8_000, 4_000, 2_000, 800, 200][seed as usize % 5];
        let heal_us = sim.now_us() + partition_us(&mut sim);
        let mut changes = 0;
        let mut values = 0;
        while sim.now_us() < heal_us {
            let at = order[sim.rng.below(writers as u64) as usize];
            let before = sim.node(at).store().set.len();
            write(&mut sim, at, changes);
            changes += 1;
            values += sim.node(at).store().set.len() - before;
            let next_us = sim.now_us() + 1_000 * sim.rng.below(max_gap_ms);
            sim.run_until(next_us.min(heal_us));
        }

        sim.heal();
        let took_ms = sim.converge(7_000);
        println!("seed {seed}: {took_ms} ms, with trees: {uses_trees}");
        assert!(sim.nodes().all(|node| node.store().set.len() == values));
    });
}

#[test]
fn a_node_that_waits_for_copies_does_not_wait_out_the_patience() {
    for_seeds(sample(20), |seed| {
        let mut sim = quiet_cluster(seed, options(false));
        // Before it powers down, even if its pushes are lost.
        sim.partition(&[3]);
        broadcast(&mut sim, 3, 1);
        sim.run_for_ms(150);
        sim.heal();
        sim.run_for_ms(2_500);
        assert_eq!(sim.node(3).changes_only_here(), 0);

        broadcast(&mut sim, 4, 2);
        sim.with(4, |node, _| node.copy_now(NODES));
        sim.run_for_ms(250);
        assert_eq!(sim.with(4, |node, _| node.copies(node.latest_change())), NODES);

        broadcast(&mut sim, 5, 3);
        let since = sim.with(5, |_, now| now.at);
        let mut is_handed_over = false;
        for _ in 0..6 {
            sim.run_for_ms(100);
            is_handed_over = sim.with(5, |node, now| node.is_handed_over(now, since));
            if is_handed_over {
                break;
            }
        }
        assert!(is_handed_over);
    });
}

#[test]
fn a_dead_member_of_eight_costs_at_most_twice_the_bytes() {
    let [all, one_dead] = [8, 7].map(|alive| {
        let mut sim = Sim::new(8, 1, rumormill_sim::Links { loss: 0.2, ..CALM }, Config::default());
        sim.run_for_ms(60_000);
        for at in alive..8 {
            sim.crash(at);
        }

        for value in 0..30 {
            broadcast(&mut sim, value % alive, value);
            sim.run_for_ms(60_000);
            assert!(sim.is_converged());
        }

        sim.traffic().iter().map(|traffic| traffic.addressed_bytes).sum::<u64>()
    });
    assert!(one_dead <= 2 * all, "{one_dead} bytes against {all}");
}
