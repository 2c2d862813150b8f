//! The times that `bench_stats` reports, against the true ones.

use rumormill_core::storage::Limits;
use rumormill_core::{Config, Value};
use rumormill_sim::{Delay, Links};

use crate::support::{CALM, Sim, limits};

fn cluster(nodes: usize, links: Links) -> Sim {
    let mut sim = Sim::with_limits(nodes, 0, links, Config::default(), Limits { keys: 512, ..limits(nodes) });
    sim.run_for_ms(20_000);
    sim
}

fn write(sim: &mut Sim, at: usize, key: usize) {
    let reply = sim.ask(at, &format!(r#""type":"bench_write","key":{key},"value":1"#));
    assert_eq!(reply["body"]["type"], "bench_write_ok");
}

/// The median and the maximum that a node reports for `figure`.
fn reported_ms(sim: &mut Sim, at: usize, figure: &str) -> [u64; 2] {
    let reply = sim.ask(at, r#""type":"bench_stats""#);
    ["median", "max"].map(|kind| reply["body"][format!("{figure}_ms_{kind}")].as_u64().unwrap())
}

/// Writes new keys on random nodes. Returns for each node how long the writes of its peers took to become readable.
fn true_delays_ms(sim: &mut Sim, writes: usize, interval_us: u64) -> Vec<Vec<u64>> {
    let mut delays_ms = vec![Vec::new(); sim.len()];
    let mut missing = vec![Vec::new(); sim.len()];

    for key in 0..writes {
        let writer = sim.rng.below(missing.len() as u64) as usize;
        write(sim, writer, key);
        for at in (0..sim.len()).filter(|at| *at != writer) {
            missing[at].push((Value::Int(key as i64), sim.now_us()));
        }

        let until_us = sim.now_us() + if key + 1 < writes { interval_us } else { 20_000_000 };
        while let Some(at) = sim.step(until_us) {
            let arrived = missing[at].extract_if(.., |(key, _)| sim.node(at).store().map.get(*key).is_some());
            delays_ms[at].extend(arrived.map(|(_, written_us)| (sim.now_us() - written_us) / 1_000));
        }
        sim.run_until(until_us);
    }

    assert!(missing.iter().all(Vec::is_empty));
    delays_ms
}

#[test]
fn arrival_times_equal_the_true_delays() {
    for (nodes, per_second, writes) in [(5, 1, 20), (5, 50, 200), (25, 1, 20), (25, 50, 200)] {
        let mut sim = cluster(nodes, Links { delay: Delay::Uniform { least_us: 1_000, most_us: 100_000 }, ..CALM });

        for (at, mut delays_ms) in true_delays_ms(&mut sim, writes, 1_000_000 / per_second).into_iter().enumerate() {
            delays_ms.sort_unstable();
            let expected = [delays_ms[delays_ms.len() / 2], delays_ms[delays_ms.len() - 1]];
            assert_eq!(reported_ms(&mut sim, at, "arrival"), expected, "n{at} of {nodes}, {per_second} per second");
        }
    }
}

#[test]
fn a_late_write_counts_until_256_others_have_arrived() {
    let mut sim = cluster(2, CALM);
    sim.partition(&[0]);
    write(&mut sim, 0, 0);
    sim.run_for_ms(5_000);
    sim.heal();
    sim.converge(30_000);

    for key in 1..256 {
        write(&mut sim, 0, key);
    }
    sim.converge(30_000);
    assert!(reported_ms(&mut sim, 1, "arrival")[1] >= 5_000);

    write(&mut sim, 0, 256);
    sim.converge(30_000);
    assert!(reported_ms(&mut sim, 1, "arrival")[1] < 5_000);
}

#[test]
fn clock_skew_shifts_arrival_times_but_not_below_zero() {
    for (ahead_us, expected_ms) in [(Some(0), 100), (Some(40_000), 140), (Some(-500_000), 0), (None, 0)] {
        let mut sim = cluster(2, CALM);
        sim.set_clock(1, ahead_us);
        write(&mut sim, 0, 0);
        sim.converge(30_000);
        assert_eq!(reported_ms(&mut sim, 1, "arrival"), [expected_ms; 2], "{ahead_us:?}");
    }
}

#[test]
fn own_writes_that_return_after_a_restart_are_no_arrivals() {
    let mut sim = cluster(2, CALM);
    write(&mut sim, 0, 0);
    sim.converge(30_000);
    sim.restart(0, None);
    sim.converge(30_000);
    assert_eq!(reported_ms(&mut sim, 0, "arrival"), [0, 0]);
}

#[test]
fn a_write_behind_a_partition_counts_with_its_age() {
    let mut sim = cluster(3, CALM);
    sim.partition(&[0]);
    write(&mut sim, 0, 0);
    sim.run_for_ms(3_000);
    assert_eq!(reported_ms(&mut sim, 0, "confirmed"), [3_000; 2]);

    sim.heal();
    sim.fall_silent(60_000);
    let confirmed_ms = reported_ms(&mut sim, 0, "confirmed");
    sim.run_for_ms(3_000);
    assert_eq!(reported_ms(&mut sim, 0, "confirmed"), confirmed_ms);
}
