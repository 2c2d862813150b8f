//! Many nodes join and leave, one after the other.

use super::*;
use crate::support::node_with_limits;

/// The number of concurrent members.
const MEMBERS: usize = 5;
/// The number of values added to measure the cost of one.
const VALUES: i64 = 20;

fn start_with_limits(cluster: &mut Sim, at: usize, ids: &[String], strategy: Strategy, limits: Limits) {
    cluster.start(at, |seat| {
        let mut node = node_with_limits(seat.config(with(strategy)), limits).unwrap();
        node.join(seat.id, ids.iter().map(String::as_str), seat.now).unwrap();
        node
    });
}

/// Messages and their total size.
#[derive(Clone, Copy, Debug)]
struct Traffic {
    messages: u64,
    bytes: u64,
}

impl Traffic {
    /// Everything that the cluster has sent so far.
    fn total(cluster: &Sim) -> Self {
        Self { messages: cluster.counts().sent, bytes: cluster.traffic().iter().map(|node| node.sent_bytes).sum() }
    }

    fn since(before: Self, cluster: &Sim) -> Self {
        let total = Self::total(cluster);
        Self { messages: total.messages - before.messages, bytes: total.bytes - before.bytes }
    }

    fn bytes_each(self) -> u64 {
        self.bytes / self.messages
    }
}

/// Returns the messages and bytes needed to replicate some values.
fn cost(cluster: &mut Sim, first: i64, members: &[usize]) -> Traffic {
    cluster.fall_silent(60_000);
    let before = Traffic::total(cluster);
    for value in 0..VALUES {
        broadcast(cluster, members[value as usize % members.len()], first + value);
        cluster.run_for_ms(3_000);
    }
    Traffic::since(before, cluster)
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

        for at in 0..MEMBERS {
            start_with_limits(&mut cluster, at, &ids[..MEMBERS], strategy, limits);
        }
        let mut present: Vec<usize> = (0..MEMBERS).collect();
        let initial = cost(&mut cluster, 0, &present);
        println!("{strategy:?}: {initial:?}");

        for joined in 1..=joins {
            let before = Traffic::total(&cluster);
            let new = MEMBERS + joined - 1;
            let old = present.remove(0);
            start_with_limits(&mut cluster, new, &ids[new..=new], strategy, limits);
            ask(&mut cluster, present[0], json!({"type": "join", "node_id": ids[new]}));
            cluster.run_for_ms(1_000);
            present.push(new);

            assert_eq!(ask(&mut cluster, old, json!({"type": "leave"}))["type"], "leave_ok");
            let has_left = run_until(&mut cluster, 500, 30_000, |cluster| members(cluster, old).len() == 1);
            assert!(has_left, "{strategy:?}: n{old} should have left\n{}", cluster.summary());
            cluster.crash(old);

            if joined % (joins / 10).max(1) == 0 {
                let join = Traffic::since(before, &cluster);
                println!("{strategy:?}: the last one cost {join:?}");
                // The new node receives all names once, and a few messages list all rows.
                assert!(strategy != Strategy::Relay || join.bytes <= 25_000 + 300 * joined as u64, "{join:?}");

                let started = std::time::Instant::now();
                let now = cost(&mut cluster, VALUES * joined as i64, &present);
                let each_us = started.elapsed().as_micros() as f64 / now.messages as f64;
                println!("{strategy:?}, {joined} joined and left: {now:?}, {each_us:.1} µs for each message");
                assert!(now.messages * 10 <= initial.messages * 11, "{strategy:?}: {now:?} instead of {initial:?}");
                // A digest rotates through the rows of past epochs, a few at a time.
                assert!(now.bytes_each() <= initial.bytes_each() + 100, "{strategy:?}: {now:?}, at first {initial:?}");
            }
        }

        for at in present {
            assert_eq!(values(&cluster, at), VALUES as usize * (1 + joins / (joins / 10).max(1)), "n{at}");
        }
    }
}
