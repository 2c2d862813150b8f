//! Many nodes join and leave, one after the other.

use super::*;
use crate::support::reseed;

/// The number of concurrent members.
const MEMBERS: usize = 5;
/// The number of values added to measure the cost of one.
const VALUES: i64 = 20;

fn start_with_limits(cluster: &mut Sim, at: usize, ids: &[String], strategy: Strategy, limits: Limits) {
    cluster.start(at, |seat| {
        let mut node = Node::with_limits(seat.config(with(strategy)), limits).unwrap();
        node.join(seat.id, ids.iter().map(String::as_str), seat.now).unwrap();
        node
    });
}

/// Returns the total messages and bytes sent so far.
fn sent(cluster: &Sim) -> (u64, u64) {
    (cluster.counts().sent, cluster.traffic().iter().map(|node| node.sent_bytes).sum())
}

/// Returns the messages and bytes needed to replicate some values.
fn cost(cluster: &mut Sim, first: i64, members: &[usize]) -> (u64, u64) {
    cluster.fall_silent(60_000);
    let before = sent(cluster);
    for value in 0..VALUES {
        broadcast(cluster, members[value as usize % members.len()], first + value);
        cluster.run_for_ms(3_000);
    }
    let after = sent(cluster);
    (after.0 - before.0, after.1 - before.1)
}

/// `RUMORMILL_JOINS` sets how many nodes join and leave. Prints the message cost, and the run time, which grows because
/// each new node learns of all earlier ones.
#[test]
#[ignore = "slow; the gate runs it"]
fn message_count_and_size_do_not_grow_with_departures() {
    let joins = std::env::var("RUMORMILL_JOINS").map_or(150, |number| number.parse().unwrap());
    for strategy in Strategy::ALL {
        let nodes = joins + MEMBERS;
        let limits = Limits { nodes, rows: 2 * nodes, known_peers: 16, values: 1 << 16, ..Heap::LIMITS };
        let links = Links { delay: Delay::Constant(5_000), ..Links::default() };
        // All ids have the same length, so that they do not affect message sizes.
        let mut cluster = Sim::vacant((0..nodes).map(|at| format!("n{at:05}")), links, reseed(1));
        cluster.let_members_change();
        let ids = cluster.ids().to_vec();
        (0..MEMBERS).for_each(|at| start_with_limits(&mut cluster, at, &ids[..MEMBERS], strategy, limits));
        let mut present: Vec<usize> = (0..MEMBERS).collect();
        let (messages, bytes) = cost(&mut cluster, 0, &present);
        println!("{strategy:?}: {messages} messages, {bytes} bytes");
        for joined in 1..=joins {
            let before = sent(&cluster);
            let (new, old) = (MEMBERS + joined - 1, present.remove(0));
            start_with_limits(&mut cluster, new, &ids[new..=new], strategy, limits);
            ask(&mut cluster, present[0], json!({"type": "join", "node_id": ids[new]}));
            cluster.run_for_ms(1_000);
            present.push(new);
            assert_eq!(ask(&mut cluster, old, json!({"type": "leave"}))["type"], "leave_ok");
            let has_left = (0..60).any(|_| {
                cluster.run_for_ms(500);
                members(&cluster, old).len() == 1
            });
            assert!(has_left, "{strategy:?}: n{old} should have left\n{}", cluster.summary());
            cluster.crash(old);
            if joined % (joins / 10).max(1) == 0 {
                let after = sent(&cluster);
                let join = (after.0 - before.0, after.1 - before.1);
                println!("{strategy:?}: the last one cost {} messages, {} bytes", join.0, join.1);
                // The new node receives all names once, and a few messages list all rows.
                assert!(strategy != Strategy::Relay || join.1 <= 25_000 + 300 * joined as u64, "{} bytes", join.1);
                let began = std::time::Instant::now();
                let (now, long) = cost(&mut cluster, VALUES * joined as i64, &present);
                let each = began.elapsed().as_micros() as f64 / now as f64;
                println!("{strategy:?}, {joined} joined and left: {now} messages, {long} bytes, {each:.1} µs for each");
                assert!(now * 10 <= messages * 11, "{strategy:?}: {now} messages instead of {messages}");
                // A digest rotates through the rows of past epochs, a few at a time.
                assert!(long / now <= bytes / messages + 100, "{strategy:?}: {} bytes each", long / now);
            }
        }
        for at in present {
            assert_eq!(values(&cluster, at), VALUES as usize * (1 + joins / (joins / 10).max(1)), "n{at}");
        }
    }
}
