//! Simulated nodes on a faulty network must converge for every seed.

use rumormill_core::config::min_message_bytes;
use rumormill_core::{Config, Instant, Now, Strategy};
use rumormill_sim::{Delay, Links, State};

use crate::support::{CALM, HOSTILE, Rng, Sim, abuse, for_seeds, limits, sample};

/// Runs operations under faults and heals the network. Then checks convergence under continued message loss, equal
/// states, and quiescence.
fn survive(nodes: usize, seed: u64, links: Links, config: Config, ops: u64) {
    let mut sim = Sim::new(nodes, seed, links, config);
    let total = abuse(&mut sim, ops, 40_000, |rng| u64::from(rng.chance(600)));

    sim.heal();
    sim.converge(60_000);
    sim.assert_equal_states();
    assert_eq!(sim.node(0).store().counter.value(), total, "seed {seed}");
    let sets = sim.node(0).store().set.len();
    assert!(sets > 0);

    sim.fall_silent(300_000);
    sim.assert_equal_states();
    assert!(
        sim.nodes().all(|node| node.stats().repairs == 0 || links.loss > 0.0),
        "no repair should be needed without loss"
    );
}

#[test]
fn five_nodes_survive_network_faults() {
    for_seeds(sample(200), |seed| survive(5, seed, HOSTILE, Config::default(), 120));
}

#[test]
fn five_nodes_survive_faults_with_512_byte_messages() {
    let config = Config { max_message_bytes: 512, ..Config::default() };
    assert!(min_message_bytes(&limits(5)) <= 512);
    for_seeds(sample(100), |seed| survive(5, seed, HOSTILE, config, 120));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn twenty_five_nodes_survive_faults_with_1100_byte_messages() {
    let config = Config { max_message_bytes: 1_100, ..Config::default() };
    for_seeds(sample(20), |seed| survive(25, seed, HOSTILE, config, 300));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn twenty_five_nodes_survive_network_faults() {
    for_seeds(sample(20), |seed| survive(25, seed, HOSTILE, Config::default(), 300));
}

#[test]
fn two_nodes_with_one_known_peer_survive_network_faults() {
    for_seeds(sample(50), |seed| {
        let tight = rumormill_core::storage::Limits { known_peers: 1, rumors: 2, ..limits(4) };
        let mut sim = Sim::with_limits(4, seed, HOSTILE, Config::default(), tight);
        let total = abuse(&mut sim, 100, 40_000, |rng| u64::from(rng.chance(600)));

        sim.heal();
        sim.converge(60_000);
        sim.assert_equal_states();
        assert_eq!(sim.node(0).store().counter.value(), total);
        sim.fall_silent(300_000);
    });
}

#[test]
fn the_same_seed_produces_the_same_bytes() {
    let history = |seed| {
        let mut sim = Sim::new(5, seed, HOSTILE, Config::default());
        abuse(&mut sim, 200, 20_000, |rng| u64::from(rng.chance(600)));
        sim.run_for_ms(10_000);
        (sim.fingerprint(), sim.counts().sent)
    };

    assert_eq!(history(7), history(7));
    assert_ne!(history(7), history(8));
}

#[test]
fn a_counter_converges_within_1_s_of_the_last_increment() {
    for_seeds(sample(50), |seed| {
        let mut sim = Sim::new(5, seed, CALM, Config::default());
        for op in 0..1_000 {
            sim.add(op % 5, 1);
            sim.run_for_ms(5);
        }

        let took_ms = sim.converge(1_000);
        assert!(took_ms < 1_000);
        assert!(sim.nodes().all(|node| node.store().counter.value() == 1_000));

        sim.fall_silent(10_000);
        let status = sim.ask(3, r#""type":"gossip_status""#);
        assert_eq!(status["body"]["peers_synced"], 4);
    });
}

#[test]
fn a_quiet_cluster_stays_quiet() {
    let mut sim = Sim::new(25, 3, CALM, Config::default());
    sim.broadcast(4, 1);
    sim.converge(10_000);
    sim.fall_silent(20_000);

    assert_eq!(sim.count_messages_for_ms(3_600_000), 0);
    assert!(sim.nodes().all(rumormill_core::Member::is_settled));
}

#[test]
fn probes_of_a_dead_member_back_off() {
    let mut sim = Sim::new(5, 11, CALM, Config::default());
    sim.partition(&[4]);
    sim.broadcast(0, 1);
    sim.add(1, 1);
    sim.run_for_ms(10_000);
    sim.run_for_ms(60_000);

    let sent_by_live = |sim: &Sim| sim.sent_by()[..4].iter().sum::<u64>();
    let before = sent_by_live(&sim);
    sim.run_for_ms(600_000);
    let late = (sent_by_live(&sim) - before) as f64 / 4.0 / 600.0;
    assert!(late <= 2.2 / 30.0, "{late} messages a second from each node to a dead one");

    sim.heal();
    sim.converge(32_000);
    sim.fall_silent(60_000);
}

#[test]
fn a_dead_member_is_probed_at_most_twice_a_second() {
    let mut sim = Sim::new(2, 11, CALM, Config::default());
    sim.partition(&[1]);
    sim.broadcast(0, 1);
    sim.run_for_ms(1_000);

    for second in 1..20 {
        let before = sim.sent_by();
        sim.run_for_ms(1_000);
        let sent: Vec<u64> = sim.sent_by().iter().zip(&before).map(|(now, before)| now - before).collect();
        assert!(sent.iter().all(|sent| *sent <= 2), "second {second}: {sent:?} messages");
    }
}

#[test]
fn a_restart_loses_no_sent_data() {
    for_seeds(sample(50), |seed| {
        let mut sim = Sim::new(5, seed, CALM, Config::default());
        let mut rng = Rng::new(seed);

        for op in 0..60 {
            let at = rng.below(5) as usize;
            sim.broadcast(at, op);
            sim.add(at, 1);
            sim.run_for_ms(2_000);
            if op % 20 == 10 {
                let victim = rng.below(5) as usize;
                sim.restart(victim, None);
            }
        }

        sim.converge(20_000);
        sim.assert_equal_states();
        assert_eq!(sim.node(2).store().counter.value(), 60, "seed {seed}");
        assert_eq!(sim.node(2).store().set.len(), 60, "seed {seed}");
        sim.fall_silent(60_000);
    });
}

#[test]
fn a_restart_in_a_quiet_cluster_catches_up_despite_loss() {
    for_seeds(sample(50), |seed| {
        let mut sim = Sim::new(5, seed, CALM, Config::default());
        for value in 0..20 {
            sim.broadcast(value % 5, value);
        }
        sim.converge(20_000);
        sim.fall_silent(60_000);

        *sim.links_mut() = HOSTILE;
        sim.restart(2, None);

        sim.converge(120_000);
        sim.assert_equal_states();
        sim.fall_silent(300_000);
    });
}

#[test]
fn a_reused_incarnation_is_detected_and_loses_nothing() {
    for strategy in Strategy::ALL {
        for incarnation in [None, Some(1_000_000)] {
            let mut sim = Sim::new(3, 5, CALM, Config { strategy, ..Config::default() });
            sim.broadcast(0, 1);
            sim.converge(10_000);
            sim.fall_silent(20_000);

            sim.restart(0, incarnation);
            // Under the old incarnation, this change would reuse a dot that peers already have.
            sim.broadcast(0, 2);

            sim.converge(60_000);
            sim.fall_silent(60_000);
            sim.assert_equal_states();
            assert_eq!(State::of(sim.node(0)).set.len(), 2, "{strategy:?}, {incarnation:?}");
        }
    }
}

/// 100 operations per second for 20 s, half broadcasts and half reads, as in Gossip Glomers 3d and 3e.
#[test]
fn twenty_five_nodes_at_rate_100_meet_the_rumor_targets() {
    for seed in 0..sample(10) {
        let mut sim = Sim::new(25, seed, CALM, Config::default());
        let mut rng = Rng::new(seed);
        let mut delays = Vec::new();
        let mut waiting = Vec::new();
        let mut ops = 0;

        while sim.now_us() < 20_000_000 {
            let due = sim.now_us() + rng.below(20_000);
            sim.run_until(due);
            ops += 1;
            if rng.chance(500) {
                sim.broadcast(ops as usize % 25, ops);
                waiting.push(Waiting { value: ops, since_us: sim.now_us(), reached: 0 });
            }
            settle_waiting(&sim, &mut waiting, &mut delays);
        }

        while !waiting.is_empty() {
            sim.run_for_ms(10);
            settle_waiting(&sim, &mut waiting, &mut delays);
        }
        sim.fall_silent(10_000);

        delays.sort_unstable();
        let median = delays[delays.len() / 2];
        let max = delays[delays.len() - 1];
        // Maelstrom adds a `topology` request and a final read for each node.
        let per_op = sim.counts().sent as f64 / (ops + 50) as f64;
        let last_ms = sim.last_sent_us() / 1_000 - 20_000;
        let figures = format!("seed {seed}: {per_op:.2} messages per operation, true median {median} ms, max {max} ms");
        eprintln!("{figures}, last message {last_ms} ms after");
        assert!(per_op < 8.0 && median < 1_000 && max < 2_000, "{figures}");
    }
}

/// A broadcast that some nodes are still missing.
struct Waiting {
    value: u64,
    since_us: u64,
    /// The nodes before this index are known to have the value.
    reached: usize,
}

/// Records the delay, in milliseconds, of each broadcast that all nodes have, and stops waiting for it.
fn settle_waiting(sim: &Sim, waiting: &mut Vec<Waiting>, delays: &mut Vec<u64>) {
    for broadcast in waiting.iter_mut() {
        let value = rumormill_core::Value::Int(broadcast.value as i64);
        while broadcast.reached < sim.len() && sim.node(broadcast.reached).store().set.contains(value) {
            broadcast.reached += 1;
        }
        if broadcast.reached == sim.len() {
            delays.push((sim.now_us() - broadcast.since_us) / 1_000);
        }
    }

    waiting.retain(|broadcast| broadcast.reached < sim.len());
}

/// If there are as many peers as the fanout, every tick reaches all of them. The next change must not wait for the
/// pause after which the same state may be sent again.
#[test]
fn the_counter_keeps_its_tick_when_the_fanout_reaches_all_peers() {
    let mut sim = Sim::new(3, 9, CALM, Config::default());
    sim.add(0, 1);
    // Each addition directly follows a tick. An exchange that takes the place of the next tick then carries it too.
    sim.run_for_ms(100);

    for _ in 0..20 {
        sim.add(0, 1);
        let sent = sim.traffic()[0].sent;
        sim.run_for_ms(100);
        assert!(sim.traffic()[0].sent >= sent + 2, "both peers should get a message by {} ms", sim.now_us() / 1_000);
    }

    sim.converge(10_000);
}

#[test]
fn frozen_or_jumping_time_causes_no_panic() {
    let mut sim = Sim::new(3, 1, CALM, Config::default());
    sim.broadcast(0, 1);

    for at in 0..3 {
        sim.with(at, |node, _| {
            node.handle_timeout(Now { at: Instant::from_millis(u64::MAX), wall_us: Some(u64::MAX) });
            node.handle_timeout(Now { at: Instant::ZERO, wall_us: None });
        });
    }
}

/// A cluster with a full member can never converge, but its messages must still back off.
#[test]
fn offers_to_a_full_member_back_off() {
    let mut sim = Sim::new(5, 17, CALM, Config::default());
    let full = rumormill_core::storage::Limits { values: 10, ..limits(5) };
    sim.replace(4, full);
    for value in 0..30 {
        sim.broadcast(value % 4, value);
    }
    sim.run_for_ms(600_000);
    assert_eq!(sim.node(4).store().set.len(), 10);
    assert!(sim.node(4).stats().refused_full > 0);

    let sent = sim.count_messages_for_ms(600_000);
    // Each of five nodes exchanges digests every 30 s: a request, a response and the missing entries.
    let max = 5 * 3 * 600 / 22;
    assert!(sent <= max, "{sent} messages, {max} allowed");
    assert!(sim.nodes().take(4).all(|node| node.store().set.len() == 30));
}

/// Each node stores values that do not fit on the other, and resends them only with increasing backoff.
#[test]
fn two_full_members_back_off_their_requests() {
    let links = Links { delay: Delay::Constant(1_000), ..CALM };
    let full = rumormill_core::storage::Limits { values: 12, ..limits(3) };
    let mut sim = Sim::with_limits(3, 17, links, Config::default(), full);

    for value in 0..12 {
        for at in 0..2 {
            sim.broadcast(at, 500 * at + value);
        }
    }

    for second in 0..60 {
        let sent = sim.count_messages_for_ms(1_000);
        assert!(sent < 100, "{sent} messages in second {second}");
    }

    assert!(sim.nodes().take(2).all(|node| node.stats().refused_full > 0));
}
