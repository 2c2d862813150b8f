//! Measures the CPU time, messages and memory of named counters and expiring keys, with five nodes in virtual time.
//!
//! ```sh
//! cargo run --release -p rumormill-sim --example by_name
//! ```
#![allow(clippy::unwrap_used)]

use std::time::Instant;

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Config, Member, Options, Strategy, Value};
use rumormill_sim::{Cluster, Delay, Delivery, Links};

const NODES: usize = 5;
const KEYS: u64 = 100_000;

fn cluster(nodes: usize) -> Cluster<Member<Heap>> {
    let links = Links {
        delay: Delay::Constant(500),
        loss: 0.0,
        duplicates: 0.0,
        bytes_per_second: None,
        delivery: Delivery::Precise,
    };
    Cluster::new(nodes, links, 1, |seat| {
        let strategy = if nodes > 1 { Strategy::Relay } else { Strategy::Rumor };
        let mut options = Options::new(Config { strategy, incarnation: 1 + seat.at as u64, ..Config::default() });
        options.limits = Some(Limits { keys: 2 * KEYS as usize, ..Heap::LIMITS });
        options.adaptive_interval = true;
        Member::join_with_options(options, seat.id, seat.ids(), seat.now).unwrap()
    })
}

/// Memory of this process in MiB, or NaN on a system other than Linux.
fn memory() -> f64 {
    let status = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: f64 = status.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(f64::NAN);
    pages * 4_096.0 / f64::from(1 << 20)
}

fn sent(cluster: &Cluster<Member<Heap>>) -> (u64, u64) {
    let traffic = cluster.traffic().iter();
    traffic.fold((0, 0), |(messages, bytes), node| (messages + node.sent, bytes + node.addressed_bytes))
}

/// Additions to one counter at every node, for ten seconds.
fn one_counter(per_second: u64) {
    let mut cluster = cluster(NODES);
    cluster.run_for_ms(2_000);
    let (before, began) = (sent(&cluster), Instant::now());
    let step_us = 1_000_000 / per_second;
    let start_us = cluster.now_us();
    for turn in 0..10 * per_second {
        for node in 0..NODES {
            cluster.with(node, |member, now| member.add_to_counter(now, "jobs", 1)).unwrap();
        }
        cluster.run_until(start_us + (turn + 1) * step_us);
    }
    let busy_ms = began.elapsed().as_secs_f64() * 100.0 / NODES as f64;
    cluster.converge(10_000);
    let after = sent(&cluster);
    let rate = |before: u64, after: u64| (after - before) as f64 / 10.0 / NODES as f64;
    println!(
        "{per_second:>6} additions per second at each of {NODES} nodes: {busy_ms:.1} ms of CPU, {:.0} messages and \
         {:.1} kB per second per node",
        rate(before.0, after.0),
        rate(before.1, after.1) / 1e3,
    );
    assert_eq!(cluster.node(0).counter("jobs"), Some(i128::from(10 * per_second) * NODES as i128));
}

fn many_counters() {
    let mut cluster = cluster(1);
    let (before, began) = (memory(), Instant::now());
    for number in 0..KEYS {
        cluster.with(0, |member, now| member.add_to_counter(now, &format!("counter/{number}"), 1)).unwrap();
    }
    let bytes = (memory() - before) * f64::from(1 << 20) / KEYS as f64;
    println!(
        "{KEYS} counters: {bytes:.0} bytes each, {:.1} µs to create one",
        began.elapsed().as_secs_f64() * 1e6 / KEYS as f64
    );
}

/// Keys renewed in rotation at a thousand per second, then left to expire.
fn leases() {
    const TTL_S: u32 = 150;
    let mut cluster = cluster(2);
    let write = |cluster: &mut Cluster<Member<Heap>>, number: u64| {
        let key = format!("here/{number}");
        let (key, value) = (Value::Text(&key), Value::Text("10.0.0.5:8080"));
        cluster.with(0, |member, now| member.write_with_ttl(now, key, value, TTL_S)).unwrap();
    };
    let before = memory();
    for number in 0..KEYS {
        write(&mut cluster, number);
    }
    cluster.run_for_ms(5_000);
    let bytes = (memory() - before) * f64::from(1 << 20) / KEYS as f64 / 2.0;
    let began = Instant::now();
    for number in 0..KEYS {
        write(&mut cluster, number);
        cluster.run_for_ms(1);
    }
    let busy_ms = began.elapsed().as_secs_f64() * 1e3 / (KEYS as f64 / 1e3) / 2.0;
    assert_eq!(cluster.node(1).store().map.len() as u64, KEYS, "renewed keys must not expire");
    println!(
        "{KEYS} expiring keys: {bytes:.0} bytes each; 1,000 renewals per second cost {busy_ms:.1} ms of CPU per \
         second per node"
    );
    let end_us = cluster.now_us();
    let mut latest_ms = 0;
    // The last key was written at `end_us`.
    while !cluster.node(1).store().map.is_empty() {
        let (gone, left) = ((cluster.now_us() - end_us) / 1_000, cluster.node(1).store().map.len() as u64);
        let due = KEYS.saturating_sub((KEYS + gone).saturating_sub(u64::from(TTL_S) * 1_000));
        if left > due {
            latest_ms = latest_ms.max(left - due);
        }
        cluster.run_for_ms(10);
    }
    println!("without renewals, each key expires on the other node at most {latest_ms} ms late");
}

fn main() {
    one_counter(100);
    one_counter(10_000);
    many_counters();
    leases();
}
