//! Faults that undo a deletion or lose a key once a tombstone is purged. Each test also runs without the option, which
//! shows that it arranges its fault.

use rumormill_core::{Options, Strategy, Value};
use rumormill_sim::{Condition, Delay};
use serde_json::json;

use super::{KEPT, Nodes, options, with_disk, with_limits, write};

const KEY: i64 = -1;
const BUSY_KEY: i64 = -2;

/// Asserts that `holds` returns true only if the nodes keep their tombstones.
fn assert_needs_kept_tombstones(mut options: Options, holds: impl Fn(Options) -> bool) {
    assert!(holds(options));

    options.keeps_tombstones = false;
    assert!(!holds(options), "the test no longer arranges its fault");
}

#[test]
fn a_node_that_crashes_before_saving_a_deletion_drops_the_key_although_writes_continue() {
    assert_needs_kept_tombstones(with_disk(options(Strategy::Rumor)), |options| {
        let mut nodes = Nodes::new(2, options);
        nodes.write(0, KEY, 1);
        nodes.write(1, BUSY_KEY, 0);
        nodes.settle();

        // `n1` confirms the deletion, but cannot save it.
        nodes.cluster.with_disk(1, |disk| disk.set_condition(Condition::Full));
        nodes.delete(0, KEY);
        nodes.cluster.run_for_ms(2_000);
        assert_eq!(nodes.member(0).stats().tombstones, 0);
        nodes.cluster.crash(1);
        nodes.cluster.with_disk(1, |disk| disk.set_condition(Condition::Works));

        // A write in each tenth of the latency keeps the version vectors apart.
        for step in 0..1_000 {
            nodes.write(0, BUSY_KEY, step);
            nodes.cluster.run_for_ms(10);
            if step == 20 {
                nodes.start(1, options);
            }
            if step >= 20 {
                // The node rejects writes while its first ones wait for the answer of its peer.
                nodes.try_update(1, write(BUSY_KEY, step));
            }
        }
        nodes.read(1, KEY).is_none()
    });
}

#[test]
fn a_key_survives_if_its_writer_crashes_during_the_catch_up_of_a_peer() {
    const BACKLOG: i64 = 300;
    let mut options = with_limits(options(Strategy::Relay), |limits| limits.keys = 1_024);
    options.config.max_message_bytes = 2_048;

    assert_needs_kept_tombstones(options, |options| {
        let mut nodes = Nodes::new(3, options);
        nodes.write(0, KEY, 1);
        (0..BACKLOG).for_each(|key| nodes.write(0, key, 1));
        nodes.delete(0, BACKLOG);
        nodes.settle();

        // The start of the backlog only says that the old value is superseded. The new value is in its middle.
        nodes.cluster.partition(&[2]);
        nodes.cluster.crash(1);
        nodes.write(0, KEY, 2);
        (BACKLOG + 1..2 * BACKLOG).for_each(|key| nodes.write(0, key, 1));
        nodes.settle();
        nodes.start(1, options);
        let deadline_us = nodes.cluster.now_us() + 60_000_000;
        while nodes.read(1, 0).is_none() {
            nodes.cluster.step(deadline_us).expect("the catch-up starts");
        }

        nodes.cluster.crash(0);
        nodes.cluster.partition(&[0]);
        nodes.cluster.run_for_ms(1_000);
        nodes.start(0, options);
        nodes.cluster.heal();
        nodes.settle();
        (0..3).all(|at| nodes.read(at, KEY) == Some(Value::Int(1)))
    });
}

#[test]
fn a_late_write_of_a_dead_process_does_not_undo_a_deletion_on_a_restarted_node() {
    assert_needs_kept_tombstones(options(Strategy::Rumor), |options| {
        let mut nodes = Nodes::new(2, options);

        // The write exists only in a delayed message, because its author crashes.
        let mut late_write = Vec::new();
        let (mut author, now) = nodes.cluster.with(0, |node, now| (node.member().unwrap().clone(), now));
        author.update(now, write(KEY, 1)).unwrap();
        author.finish(now);
        author.poll_transmit(now, &mut late_write).unwrap();
        nodes.start(0, options);
        nodes.settle();

        nodes.delete(0, KEY);
        nodes.settle();

        nodes.start(1, options);
        nodes.cluster.deliver(1, &late_write).unwrap();
        nodes.settle();
        (0..2).all(|at| nodes.read(at, KEY).is_none())
    });
}

#[test]
fn nodes_do_not_trade_repairs_while_a_repeated_deletion_waits_for_the_disk() {
    const STALL_MS: u64 = 5_000;
    let mut options = with_disk(options(Strategy::Relay));
    options.config.gossip_interval_ms = Some(500);
    let mut nodes = Nodes::new(3, options);
    nodes.write(0, KEY, 1);
    nodes.churn(0, 0..=KEPT as i64);
    nodes.settle();

    // After `n0` has reused dots, a peer can skip its write. `n1` then infers a deletion, and keeps that tombstone.
    let sum = format!("{:016x}{:016x}", nodes.member(1).digest().vector, 0);
    let body = json!({"type": "gossip", "inc": 1, "sum": sum, "data": [["n0@1", 0, [1]]]});
    nodes.cluster.deliver(1, json!({"src": "n2", "dest": "n1", "body": body}).to_string().as_bytes()).unwrap();
    assert_eq!(nodes.read(1, KEY), None);

    nodes.cluster.with_disk(0, |disk| disk.set_condition(Condition::Stands));
    nodes.cluster.links_mut().delay = Delay::Constant(1_000);
    let deadline_us = nodes.cluster.now_us() + 60_000_000;
    while nodes.member(0).stats().deleted_again == 0 {
        nodes.cluster.step(deadline_us).expect("a repair brings the tombstone back");
    }

    let sent_before = nodes.cluster.counts().sent;
    nodes.cluster.run_for_ms(STALL_MS);

    // Repairs that answer each other send hundreds of messages, each with the whole state.
    let sent = nodes.cluster.counts().sent - sent_before;
    assert!(sent < STALL_MS / 100, "{sent} messages");

    nodes.cluster.with_disk(0, |disk| disk.set_condition(Condition::Works));
    nodes.settle();
    assert!(nodes.cluster.is_converged() && nodes.read(0, KEY).is_none());
}
