//! The `relay` strategy in simulated time: it survives the same faults as `rumor`, and causes no message storms.

mod late_messages;
mod latency;
mod rules;
mod sites;

use rumormill_core::config::control_bytes;
use rumormill_core::storage::Limits;
use rumormill_core::{Config, Options, Strategy};
use rumormill_sim::{Delay, Links, State};

use crate::support::{CALM, HOSTILE, Rng, Silence, Sim, abuse, for_lossy_seeds, for_seeds, limits, operate, sample};

const RELAY: Config = Config {
    workload: None,
    strategy: Strategy::Relay,
    fanout: 2,
    gossip_interval_ms: Some(460),
    incarnation: 0,
    seed: 0,
    max_message_bytes: 1 << 20,
    max_clock_ahead_ms: 60_000,
    events: false,
    durable: false,
};

/// Runs operations under partitions, and asserts that the cluster then converges and falls silent.
fn survive_with(mut sim: Sim, seed: u64, ops: u64) -> Silence {
    let total = abuse(&mut sim, ops, 40_000, |rng| rng.below(3));

    sim.heal();
    sim.converge(120_000);
    sim.assert_equal_states();
    assert_eq!(sim.node(0).store().counter.value(), total, "seed {seed}");

    let silence = sim.fall_silent_despite_loss();
    sim.assert_equal_states();
    silence
}

fn survive(nodes: usize, seed: u64, links: Links, config: Config, ops: u64) -> Silence {
    survive_with(Sim::new(nodes, seed, links, config), seed, ops)
}

#[test]
fn five_nodes_survive_network_faults() {
    for_lossy_seeds(sample(200), |seed| survive(5, seed, HOSTILE, RELAY, 120));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn twenty_five_nodes_survive_network_faults() {
    for_lossy_seeds(sample(20), |seed| survive(25, seed, HOSTILE, RELAY, 300));
}

#[test]
fn five_nodes_with_small_messages_survive_network_faults() {
    let max_message_bytes = 512 + control_bytes(&limits(5));
    for_lossy_seeds(sample(100), |seed| survive(5, seed, HOSTILE, Config { max_message_bytes, ..RELAY }, 120));
}

#[test]
fn twenty_five_nodes_with_small_messages_survive_faults() {
    for_lossy_seeds(sample(20), |seed| survive(25, seed, HOSTILE, Config { max_message_bytes: 1_300, ..RELAY }, 300));
}

#[test]
fn nodes_with_one_known_peer_survive_network_faults() {
    for_lossy_seeds(sample(50), |seed| {
        let tight = Limits { known_peers: 1, rumors: 2, ..limits(5) };
        survive_with(Sim::with_limits(5, seed, HOSTILE, RELAY, tight), seed, 100)
    });
}

#[test]
fn mixed_strategies_survive_network_faults() {
    for_lossy_seeds(sample(100), |seed| {
        let mut sim = Sim::new(5, seed, HOSTILE, RELAY);

        // The bits of the seed select the nodes that use `rumor`.
        for at in (0..5).filter(|at| seed >> at & 1 == 1) {
            sim.ask(at, r#""type":"configure","strategy":"rumor""#);
        }

        survive_with(sim, seed, 120)
    });
}

#[test]
fn switching_strategy_at_runtime_loses_nothing() {
    for_lossy_seeds(sample(50), |seed| {
        let mut sim = Sim::new(5, seed, HOSTILE, RELAY);
        let mut rng = Rng::new(seed);
        let mut total = 0;

        for op in 0..150 {
            sim.run_for_ms(40);
            total += operate(&mut sim, &mut rng, op);
            if op % 10 == 0 {
                let name = if rng.chance(500) { "rumor" } else { "relay" };
                sim.ask(rng.below(5) as usize, &format!(r#""type":"configure","strategy":"{name}""#));
            }
        }

        sim.converge(120_000);
        sim.assert_equal_states();
        assert_eq!(sim.node(0).store().counter.value(), total, "seed {seed}");
        sim.fall_silent_despite_loss()
    });
}

#[test]
fn the_same_seed_produces_the_same_bytes() {
    let history = |seed| {
        let mut sim = Sim::new(5, seed, HOSTILE, RELAY);
        abuse(&mut sim, 200, 20_000, |rng| rng.below(3));
        sim.run_for_ms(10_000);
        (sim.fingerprint(), sim.counts().sent)
    };

    assert_eq!(history(7), history(7));
    assert_ne!(history(7), history(8));
}

#[test]
fn a_quiet_cluster_stays_quiet() {
    let mut sim = Sim::new(25, 3, CALM, RELAY);
    sim.run_for_ms(10_000);
    sim.broadcast(4, 1);
    sim.converge(10_000);
    sim.fall_silent(20_000);

    assert_eq!(sim.count_messages_for_ms(3_600_000), 0);
    assert!(sim.nodes().all(rumormill_core::Member::is_settled));
}

/// What a load has cost.
struct Cost {
    messages_per_op: f64,
    /// The time from the end of the load to the last message.
    last_message_ms: u64,
}

/// Applies 100 operations per second, half broadcasts and half reads, and waits for silence.
fn load(sim: &mut Sim, seed: u64, secs: u64) -> Cost {
    let mut rng = Rng::new(seed);
    let nodes = sim.len() as u64;
    let mut op = 0;
    let start = sim.now_us();
    while sim.now_us() < start + secs * 1_000_000 {
        let due = sim.now_us() + rng.below(20_000);
        sim.run_until(due);
        op += 1;
        if rng.chance(500) {
            sim.broadcast((op % nodes) as usize, op);
        }
    }

    let end = sim.now_us();
    sim.converge(5_000);
    sim.fall_silent(20_000);

    // Maelstrom ends with a read on each node.
    let ops = op + nodes;
    Cost { messages_per_op: sim.counts().sent as f64 / ops as f64, last_message_ms: (sim.last_sent_us() - end) / 1_000 }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn twenty_five_nodes_at_rate_100_meet_the_targets() {
    for seed in 0..5 {
        for (interval_ms, max) in [(460, 1.0), (1_730, 0.38)] {
            let mut sim = Sim::new(25, seed, CALM, Config { gossip_interval_ms: Some(interval_ms), ..RELAY });
            let Cost { messages_per_op, last_message_ms } = load(&mut sim, seed, 20);

            eprintln!(
                "seed {seed}, {interval_ms} ms: {messages_per_op:.3} messages per op, last after {last_message_ms} ms"
            );
            assert!(messages_per_op <= max);
            assert!(last_message_ms <= 3_000 + u64::from(interval_ms));
        }
    }
}

#[test]
fn two_consecutive_restarts_lose_no_sent_data() {
    for_seeds(sample(50), |seed| {
        let mut sim = Sim::new(5, seed, CALM, RELAY);
        let mut rng = Rng::new(seed);

        for op in 0..60 {
            let at = rng.below(5) as usize;
            sim.broadcast(at, op);
            sim.add(at, 1);
            sim.run_for_ms(2_000);
            if op % 20 == 10 {
                let victim = if seed % 2 == 0 { 0 } else { rng.below(5) as usize };
                sim.restart(victim, None);
                sim.run_for_ms(rng.below(1_500));
                if op < 40 {
                    sim.restart(victim, None);
                }
            }
        }

        sim.converge(20_000);
        sim.assert_equal_states();
        assert_eq!(sim.node(2).store().counter.value(), 60, "seed {seed}");
        assert_eq!(State::of(sim.node(2)).set.len(), 60, "seed {seed}");
        sim.fall_silent(60_000);
    });
}

#[test]
fn a_restart_in_a_quiet_cluster_catches_up_despite_loss() {
    for_lossy_seeds(sample(50), |seed| {
        let mut sim = Sim::new(5, seed, CALM, RELAY);
        for value in 0..20 {
            sim.broadcast(value % 5, value);
        }
        sim.converge(20_000);
        sim.fall_silent(60_000);

        *sim.links_mut() = HOSTILE;
        sim.restart((seed % 5) as usize, None);

        sim.converge(120_000);
        sim.assert_equal_states();
        sim.fall_silent_despite_loss()
    });
}

#[test]
fn probes_of_a_dead_member_back_off_from_twice_a_second() {
    for dead in [0, 4] {
        let mut sim = Sim::new(5, 11, CALM, RELAY);
        sim.run_for_ms(2_000);
        sim.partition(&[dead]);
        sim.broadcast(1, 1);
        sim.add(2, 1);
        sim.run_for_ms(60_000);

        let before = sim.sent_by();
        sim.run_for_ms(600_000);
        let late: Vec<u64> = sim.sent_by().iter().zip(&before).map(|(now, before)| now - before).collect();
        eprintln!("{dead} dead: {} messages in 600 s, by node {late:?}", late.iter().sum::<u64>());

        // Every 30 s, plus or minus a quarter, each node probes the dead node and either sends a random digest or polls
        // the root. The root answers three of them.
        let root = if dead == 0 { 1 } else { 0 };
        for (at, sent) in late.iter().enumerate() {
            let per_round = if at == root { 5 } else { 2 };
            assert!(*sent <= per_round * 600 / 22, "{late:?}");
        }

        sim.heal();
        sim.converge(60_000);
        sim.fall_silent(60_000);
    }
}

/// The load keeps more messages in flight than a node has send times, so no echo yields an exact round-trip time.
#[test]
fn nodes_back_off_beside_a_dead_member_on_links_far_slower_than_assumed() {
    let mut options = Options::new(Config { gossip_interval_ms: None, ..RELAY });
    options.limits = Some(limits(3));
    options.adaptive_interval = true;

    for_seeds(sample(20), |seed| {
        for delay_ms in [1_500, 2_500, 5_000] {
            let links = Links { delay: Delay::Constant(delay_ms * 1_000), ..CALM };
            let mut sim = Sim::with_options(3, seed, links, options);
            sim.partition(&[0]);
            busy(&mut sim, &mut Rng::new(seed), 10_000);
            sim.run_for_ms(600_000);

            let sent = sim.count_messages_for_ms(600_000);
            // Each of three nodes sends at most a probe, a digest and an answer every 30 s, plus or minus a quarter.
            assert!(sent <= 3 * 3 * 600 / 22, "seed {seed}, {delay_ms} ms: {sent} messages");
        }
    });
}

#[test]
fn offers_to_a_full_member_back_off() {
    let mut sim = Sim::new(5, 17, CALM, RELAY);
    let full = Limits { values: 10, ..limits(5) };
    sim.replace(4, full);
    for value in 0..30 {
        sim.broadcast(value % 4, value);
    }
    sim.run_for_ms(600_000);
    assert_eq!(sim.node(4).store().set.len(), 10);

    let sent = sim.count_messages_for_ms(600_000);

    // A pull is a request, the missing entries and their acknowledgement. The full node pulls its gaps from each of
    // four peers every 64 timeouts of 300 ms.
    let gap_messages = 4 * 3 * 600_000_u64.div_ceil(64 * 300);
    // Every 30 s, it also pulls from its relay and from a random peer, and answers one message from each peer and a
    // second one from the relay.
    let periodic_messages = (2 * 3 + 5 * 2) * 600 / 30;
    let max = gap_messages + periodic_messages;
    assert!(sent <= max, "{sent} messages, {max} allowed");
    assert!(sim.nodes().take(4).all(|node| node.store().set.len() == 30));
}

/// The limit on messages per second from a node to one peer, with T = 460 ms and a round trip of 200 ms.
/// docs/internals/gossip.md derives a bound of 28. At most 9 are observed.
const LINK_MAX: usize = 12;

#[test]
fn no_fault_causes_a_storm() {
    let nodes = 25;
    let mut rng = Rng::new(21);
    let mut link = 0;
    let mut node = 0;
    for seed in 0..sample(12) {
        let lossy = Links { loss: 0.1, ..CALM };
        let mut sim = Sim::new(nodes, seed, if seed % 3 == 0 { lossy } else { CALM }, RELAY);
        sim.keep_log();

        // Partitions of all lengths, in one direction or both, with and without the relay. Some end just as suspicion
        // starts.
        for step in 0..12 {
            let side: Vec<usize> = (0..nodes).filter(|at| *at == step % 3 || rng.chance(200)).collect();
            sim.partition_or_mute(&side, &mut rng, 500);
            let ms = 300 + rng.below(2_500);
            busy(&mut sim, &mut rng, ms);
            if rng.chance(700) {
                sim.heal();
            }
            if rng.chance(200) {
                sim.restart(side[0], None);
            }
            busy(&mut sim, &mut rng, 200);
        }

        link = link.max(sim.worst_second(|from, to| (from, to)));
        node = node.max(sim.worst_second(|from, _| from));
    }

    eprintln!("in the worst second: {link} messages from one node to another, {node} from one node");
    assert!(link <= LINK_MAX && node <= LINK_MAX * (nodes - 1), "{link} on a link, {node} from a node");
}

/// Load of 100 operations per second, half of them broadcasts.
fn busy(sim: &mut Sim, rng: &mut Rng, ms: u64) {
    let end = sim.now_us() + ms * 1_000;
    while sim.now_us() < end {
        let due = sim.now_us() + rng.below(40_000);
        sim.run_until(due);
        let at = rng.below(sim.len() as u64) as usize;
        let value = sim.now_us();
        sim.broadcast(at, value);
    }
}

#[test]
fn uplinks_that_wait_for_the_relays_digest_are_paced() {
    let mut sim = Sim::new(3, 1, CALM, RELAY);
    sim.mute(&[0]);
    sim.keep_log();
    // Soon there are too many changes to send them to a relay whose state is unknown.
    for value in 0..4_000 {
        sim.broadcast(1, value);
        sim.run_for_ms(if value < 2_000 { 0 } else { 1 });
    }

    let link = sim.worst_second(|from, to| (from, to));
    assert!(link <= LINK_MAX, "{link} on a link");
}

#[test]
fn the_relay_role_rotates_without_a_burst() {
    let near = Links { delay: Delay::Constant(10_000), ..CALM };
    let mut sim = Sim::new(10, 4, near, Config { gossip_interval_ms: Some(100), ..RELAY });
    let mut rng = Rng::new(4);

    let mut op = 0_u64;
    let mut busiest_second = 0;
    let mut total = 0;

    // 64 flushes take 6.4 s, so every node is the relay once.
    for _ in 0..70 {
        let before = sim.counts().sent;
        for _ in 0..100 {
            sim.run_for_ms(10);
            op += 1;
            sim.broadcast(rng.below(10) as usize, op);
        }
        busiest_second = busiest_second.max(sim.counts().sent - before);
        total = sim.counts().sent;
    }

    let max = *sim.sent_by().iter().max().unwrap();
    eprintln!("{total} messages, {max} by the busiest node, {busiest_second} in the busiest second");
    // The first two nodes together are the relay for 13 of the 70 s.
    assert!(max * 4 < total, "{:?}", sim.sent_by());
    // No second has 20 % more messages than the mean.
    assert!(busiest_second * 70 * 10 < total * 12);

    sim.converge(2_000);
    sim.fall_silent(20_000);
}

#[test]
fn a_root_with_few_known_peers_sends_few_duplicates() {
    let run = |known_peers| {
        let mut sim = Sim::with_limits(40, 9, CALM, RELAY, Limits { known_peers, ..limits(40) });
        load(&mut sim, 9, 20);
        sim
    };

    let mut all = run(40);
    let mut few = run(2);

    let [messages_all, messages_few] = [all.counts().sent, few.counts().sent];
    assert!(messages_few * 20 < messages_all * 21, "5 % more messages are allowed: {messages_few}, {messages_all}");
    let [longest_all, longest_few] = [all.take_longest(), few.take_longest()];
    assert!(longest_few * 2 < longest_all * 3, "50 % longer messages are allowed: {longest_few}, {longest_all}");
}
