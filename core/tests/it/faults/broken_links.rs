//! While a path of working links connects two nodes, a write reaches the other within 10 s, in simulated time.

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Member, Options, ServiceApi as _, Strategy, Value};
use rumormill_sim::{Delay, Links};

use crate::support::{CALM, Rng, Sim, for_seeds, limits, messages_during, sample};

const LIMIT_MS: u64 = 10_000;
const STEP_MS: u64 = 50;
const LOCAL_US: u64 = 200;
/// The additional delay between sites.
const LINK_US: u64 = 40_000;

/// The options of the service.
fn service() -> Options {
    let mut options = Options::new(Config { strategy: Strategy::Relay, ..Config::default() });
    options.adaptive_interval = true;
    options.fast_transfers = true;
    options
}

/// A quiescent cluster whose nodes are in the given sites.
fn cluster(sites: &[u64], seed: u64, mut options: Options) -> Sim {
    let nodes = sites.len();
    options.limits = Some(Limits { values: 1 << 16, dense_values: 1 << 16, ..limits(nodes) });
    let mut sim = Sim::with_options(nodes, seed, Links { delay: Delay::Constant(LOCAL_US), ..CALM }, options);

    let extra_us = |from: usize, to: usize| if sites[from] == sites[to] { 0 } else { LINK_US };
    for at in 0..nodes {
        for to in 0..nodes {
            sim.set_extra_delay(at, to, extra_us(at, to));
        }
    }

    for at in 0..nodes {
        sim.ask(at, r#""type":"read""#);
    }
    sim.fall_silent(30_000);

    for at in 0..nodes {
        let round_trip_us = |id: &str| Some(2 * (LOCAL_US + extra_us(at, id[1..].parse().ok()?)));
        sim.with(at, |node, now| node.set_round_trips(now, round_trip_us));
    }
    sim.fall_silent(30_000);
    sim
}

/// Blocks all links except those in `working`.
fn keep_links(sim: &mut Sim, working: &[(usize, usize)]) {
    let nodes = sim.len();
    for at in 0..nodes {
        sim.partition(&[at]);
    }
    for &(one, other) in working {
        sim.cuts_mut().remove(one, other);
        sim.cuts_mut().remove(other, one);
    }
}

/// Replaces the network by a random one that connects the `live` nodes: a chain or a tree, in some runs with further
/// links, and with links that work in one direction only.
fn break_links(sim: &mut Sim, rng: &mut Rng, live: &[usize]) {
    let mut order = live.to_vec();
    rng.shuffle(&mut order);

    let is_chain = rng.chance(500);
    let mut tree = Vec::new();
    for at in 1..order.len() {
        let parent = if is_chain { at - 1 } else { rng.below(at as u64) as usize };
        tree.push((order[at], order[parent]));
    }
    keep_links(sim, &tree);

    let per_mille = rng.pick(&[0, 0, 200, 500, 900]);
    for (&from, &to) in live.iter().flat_map(|from| live.iter().map(move |to| (from, to))) {
        if rng.chance(per_mille) {
            sim.cuts_mut().remove(from, to);
        }
    }
}

/// Broadcasts a value that no other write has, and returns the sequence number of the change.
fn write(sim: &mut Sim, at: usize) -> u64 {
    let change = Change::Broadcast(Value::Int((sim.node(at).replica().own_seq() * 32) as i64 + at as i64));
    sim.with(at, |node, now| node.update(now, change)).unwrap().unwrap().seq
}

/// A write that some readers are still missing.
struct PendingWrite {
    writer: usize,
    seq: u64,
    step: u64,
}

/// Makes `count` writes, `STEP_MS` apart, on the `writers` in turn. Returns the longest time until a write had reached
/// all `readers`.
fn slowest_write_ms(sim: &mut Sim, writers: &[usize], count: u64, readers: &[usize]) -> u64 {
    let mut pending = Vec::new();
    let mut slowest_ms = 0;

    for step in 0.. {
        if step < count {
            let writer = writers[step as usize % writers.len()];
            let seq = write(sim, writer);
            pending.push(PendingWrite { writer, seq, step });
        }

        let Some(&PendingWrite { writer, step: since, .. }) = pending.first() else { break };
        slowest_ms = slowest_ms.max((step + 1 - since) * STEP_MS);
        assert!(slowest_ms <= LIMIT_MS, "a write on n{writer} should reach all readers in time: {}", sim.summary());

        sim.run_for_ms(STEP_MS);
        pending.retain(|write| readers.iter().any(|at| sim.frontier(*at, write.writer) < write.seq));
    }
    slowest_ms
}

#[test]
fn a_node_without_writers_is_reached_through_a_third_node() {
    let lan = Config { strategy: Strategy::Relay, gossip_interval_ms: Some(100), ..Config::default() };
    let mut fixed = Options::new(lan);
    fixed.fast_transfers = true;
    for (options, writer, count) in [(service(), 0, 1), (service(), 1, 1), (service(), 0, 300), (fixed, 0, 1)] {
        let mut sim = cluster(&[0; 3], 1, options);
        keep_links(&mut sim, &[(0, 1), (1, 2)]);

        let slowest_ms = slowest_write_ms(&mut sim, &[writer], count, &[0, 1, 2]);
        assert!(slowest_ms <= 4_000, "{count} writes on n{writer}: {slowest_ms} ms");
    }
}

#[test]
fn writes_cross_every_connected_network_in_time() {
    let slowest_ms = std::sync::atomic::AtomicU64::new(0);
    for_seeds(sample(24), |seed| {
        let mut rng = Rng::new(seed);
        let nodes = 3 + rng.below(5) as usize;
        let sites: Vec<u64> = (0..nodes).map(|_| rng.below(1 + seed % 3)).collect();
        let mut sim = cluster(&sites, seed, service());
        let all: Vec<usize> = (0..nodes).collect();

        // Rotates the relay role.
        slowest_write_ms(&mut sim, &all, 1 + rng.below(2) * rng.below(200), &all);

        for _ in 0..3 {
            sim.run_for_ms(rng.pick(&[0, 5_000, 600_000]));
            // In three of four rounds, this is no node.
            let dead = rng.below(4 * nodes as u64) as usize;
            let live: Vec<usize> = all.iter().copied().filter(|at| *at != dead).collect();
            break_links(&mut sim, &mut rng, &live);

            for _ in 0..2 {
                let writers: Vec<usize> =
                    (0..=rng.below(3)).map(|_| live[rng.below(64) as usize % live.len()]).collect();
                let count = if rng.chance(700) { 1 } else { 240 };
                let ms = slowest_write_ms(&mut sim, &writers, count, &live);
                slowest_ms.fetch_max(ms, std::sync::atomic::Ordering::Relaxed);
                sim.run_for_ms(rng.pick(&[0, 2_000, 600_000]));
            }
        }

        sim.heal();
        sim.fall_silent(120_000);
        sim.assert_equal_states();
        assert!(sim.nodes().all(Member::is_settled));
    });
    eprintln!("the slowest write took {slowest_ms:?} ms");
}

#[test]
fn a_large_cluster_reaches_a_node_through_its_only_link() {
    let mut sim = cluster(&[0; 25], 1, service());

    sim.partition(&[20]);
    sim.cuts_mut().remove(20, 21);
    sim.cuts_mut().remove(21, 20);

    slowest_write_ms(&mut sim, &[0], 1, &(0..25).collect::<Vec<_>>());
}

#[test]
fn polls_stop_under_load_when_the_links_recover() {
    let all = [0, 1, 2, 3, 4];
    let load = |sim: &mut Sim| _ = slowest_write_ms(sim, &all, 200, &all);
    let mut sim = cluster(&[0; 5], 1, service());
    let before = messages_during(&mut sim, load);

    keep_links(&mut sim, &[(0, 1), (1, 2), (2, 3), (3, 4)]);
    load(&mut sim);

    sim.heal();
    load(&mut sim);
    let after = messages_during(&mut sim, load);
    assert!(after * 100 <= before * 105, "{before} messages before the fault, {after} after it");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_dead_member_causes_bounded_traffic() {
    for nodes in [5, 25] {
        let live: Vec<usize> = (0..nodes - 1).collect();
        let load = |sim: &mut Sim| _ = slowest_write_ms(sim, &live, 200, &live);
        let mut sim = cluster(&vec![0; nodes], 1, service());
        let healthy = messages_during(&mut sim, load);

        sim.partition(&[nodes - 1]);
        load(&mut sim);
        let busy = messages_during(&mut sim, load);

        sim.run_for_ms(300_000);
        let idle = sim.count_messages_for_ms(600_000);

        eprintln!("{nodes} nodes: {healthy} messages in 10 s, {busy} with a dead member, then {idle} in 600 s");
        // A node sends six polls and six replies per round: each 750 ms under load, and each 30 s when idle.
        assert!(busy <= healthy + nodes as u64 * 12 * 14);
        assert!(idle <= nodes as u64 * 14 * 20);
    }
}

#[test]
fn writes_are_fast_again_ten_seconds_after_all_nodes_have_stuttered() {
    const NODES: usize = 16;
    for_seeds(sample(3), |seed| {
        let mut sim = cluster(&[0; NODES], seed, service());
        let mut rng = Rng::new(seed);

        // As in the service, members have membership entries. A new relay then sends silent ones a notice.
        sim.let_members_change();
        for at in 1..NODES {
            let id = format!("n{at}");
            sim.with(0, |node, now| {
                node.forget(now, &id).unwrap();
                node.add_member(now, &id).unwrap();
            });
            sim.run_for_ms(1_000);
        }

        let all: Vec<_> = (0..NODES).collect();
        let writers: Vec<_> = (0..500).map(|_| rng.below(NODES as u64) as usize).collect();
        assert!(slowest_write_ms(&mut sim, &writers, 100, &all) <= 4 * STEP_MS);

        // Each node runs for 30 ms between pauses of 100 to 800 ms.
        let mut resumes_at_ms = [0; NODES];
        for ms in (0..8_000).step_by(10) {
            for (at, resumes_at_ms) in resumes_at_ms.iter_mut().enumerate() {
                if ms == *resumes_at_ms {
                    sim.resume(at);
                    if rng.chance(100) {
                        write(&mut sim, at);
                    }
                } else if ms == *resumes_at_ms + 30 {
                    sim.pause(at);
                    *resumes_at_ms = ms + 100 + 10 * rng.below(70);
                }
            }
            sim.run_for_ms(10);
        }

        for at in 0..NODES {
            sim.resume(at);
        }
        sim.run_for_ms(10_000);
        let slowest_ms = slowest_write_ms(&mut sim, &writers, 500, &all);
        assert!(slowest_ms <= 4 * STEP_MS, "a write took {slowest_ms} ms");
    });
}
