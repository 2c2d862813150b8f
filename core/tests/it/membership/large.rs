//! Membership changes with large states and slow links.

use std::collections::BTreeSet;

use super::*;
use crate::support::seeds;

const BYTES_PER_SECOND: f64 = 200_000.0;

/// Five members that store `count` values. The sixth node has not started yet.
fn large(strategy: Strategy, seed: u64, count: i64) -> Sim {
    let mut cluster = cluster(6, 5, with(strategy), seed);
    for value in 0..count {
        broadcast(&mut cluster, 0, value);
    }
    cluster.converge(600_000);
    cluster.fall_silent(600_000);
    cluster.links_mut().bytes_per_second = Some(BYTES_PER_SECOND);
    cluster
}

/// Writes a value every 100 ms, on the members in turn, until `is_done`. Returns the duration in milliseconds, and the
/// most values that a member was missing.
fn load(cluster: &mut Sim, next: &mut i64, mut is_done: impl FnMut(&Sim, u64) -> bool) -> (u64, usize) {
    let mut ms = 0;
    let mut behind = 0;
    while !is_done(cluster, ms) {
        broadcast(cluster, *next as usize % 5, *next);
        *next += 1;
        cluster.run_for_ms(100);
        ms += 100;
        behind = (0..5).map(|at| *next as usize - values(cluster, at)).max().unwrap().max(behind);
    }
    (ms, behind)
}

/// `RUMORMILL_VALUES` sets the number of values. Prints the size and duration of the transfer to the new node.
#[test]
#[ignore = "slow; the gate runs it"]
fn joining_a_large_busy_cluster_transfers_the_data_about_once() {
    // The state has to span many windows, because the first ones may arrive twice.
    let count = std::env::var("RUMORMILL_VALUES").map_or(200_000, |count| count.parse().unwrap());
    for strategy in Strategy::ALL {
        for seed in 0..3 {
            let mut cluster = large(strategy, seed, count);
            let mut next = count;
            let (_, usual) = load(&mut cluster, &mut next, |_, ms| ms >= 10_000);

            start_alone(&mut cluster, 5, with(strategy));
            ask(&mut cluster, 2, json!({"type": "join", "node_id": "n5"}));
            cluster.keep_log();
            let state: usize = (0..next).map(|value| value.to_string().len() + 2).sum();
            let least_ms = (state as f64 / BYTES_PER_SECOND * 1_000.0) as u64;
            let until = next as usize;
            let (ms, behind) = load(&mut cluster, &mut next, |cluster, _| values(cluster, 5) >= until);

            let handed: usize = cluster.log().iter().filter(|sent| sent.to == 5).map(|sent| sent.bytes).sum();
            let shown = format!("{strategy:?} seed {seed}: {handed} bytes in {ms} ms for a state of {state} bytes");
            println!("{shown}, which take {least_ms} ms; others lacked up to {behind} values, usually {usual}");

            // A second member may have started a transfer too, in which case one window arrives twice.
            assert!(handed < state + state / 3 + (64 << 10), "{shown}");
            assert!(ms < 3 * least_ms + 2_000, "{shown}");
            assert!(behind <= usual + 10, "{shown}: others lagged by {behind} values, usually by {usual}");
        }
    }
}

/// The first window takes more than a second, and the newcomer's pushes or ticks ask all members for replies.
#[test]
#[ignore = "slow; the gate runs it"]
fn a_writing_newcomer_on_a_slow_link_keeps_one_source() {
    const VALUES: i64 = 50_000;
    for seed in seeds(16) {
        let mut cluster = large(Strategy::Rumor, seed, VALUES);
        let ticks = seed % 4 > 0;
        cluster.links_mut().bytes_per_second = Some(BYTES_PER_SECOND / 4.0);
        start_alone(&mut cluster, 5, Config::default());
        ask(&mut cluster, 2, json!({"type": "join", "node_id": "n5"}));

        // Until a part has arrived, the newcomer may ask several members.
        let has_part = run_until(&mut cluster, 100, 60_000, |cluster| values(cluster, 5) > 15_000);
        assert!(has_part);

        cluster.keep_log();
        for step in 0..60 {
            let change = if ticks { Change::Add(1) } else { Change::Broadcast(Value::Int(VALUES + step)) };
            cluster.with(5, |node, now| node.member_mut().unwrap().update(now, change)).unwrap();
            cluster.run_for_ms(50);
        }

        let parts = cluster.log().iter().filter(|sent| sent.to == 5 && sent.bytes > 10_000);
        let sources = BTreeSet::from_iter(parts.map(|sent| sent.from));
        assert_eq!(sources.len(), 1, "seed {seed}: parts from {sources:?}");
    }
}

/// With strategy `relay`, most members have never exchanged messages. When they do, each first asks what the other is
/// missing.
#[test]
fn members_that_never_met_do_not_exchange_shared_data() {
    for strategy in Strategy::ALL {
        let mut next = 40_000;
        let mut cluster = large(strategy, 1, next);
        load(&mut cluster, &mut next, |_, ms| ms >= 2_000);

        cluster.keep_log();
        // The relays fail one after another, and the others elect a new one each time.
        for at in 0..3 {
            cluster.crash(at);
            for _ in 0..100 {
                broadcast(&mut cluster, 3 + next as usize % 2, next);
                next += 1;
                cluster.run_for_ms(100);
            }
        }

        let longest = cluster.log().iter().map(|sent| sent.bytes).max().unwrap();
        assert!(longest < 10_000, "{strategy:?}: a message of {longest} bytes");
    }
}
