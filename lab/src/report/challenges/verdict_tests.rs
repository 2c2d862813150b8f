//! The verdict of a challenge for each kind of node, on an idle and on an overloaded machine.

use super::super::testing::Sample;
use super::*;
use crate::check::testing::Run;
use crate::history::{Answer, Call};
use crate::trace::{End, NEVER, Violation};

const NODES: usize = 25;
const LOAD_MS: Micros = 10_000;
const FINAL_MS: Micros = 20_000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Node {
    Correct,
    /// Values take a second to spread.
    Slow,
    /// Replies are so late that most operations never run.
    Waiting,
    /// Most operations never run, because n0 sends without a pause.
    Flooding,
    /// n1 never gets the value 0.
    Lossy,
    /// n1 exits after the load.
    Crashed,
    /// n1 stops answering after the load.
    Hanging,
    /// n1 answers reads, but no `broadcast`.
    HangingOnWrites,
    /// n1 answers its final read with an error.
    Rejecting,
}

/// A run with the settings of challenge 3d, in which n0 gets the values and n2 the reads.
fn run_of(kind: Node) -> Run {
    let mut run = Run::new(Workload::Broadcast, NODES);
    run.settings = Settings {
        concurrency: NODES,
        rate: 100.0,
        latency_us: 100_000,
        time_limit_us: 20 * SECOND,
        falls_silent: false,
        ..run.settings
    };

    // Each round has one add and one read. A slow node's reads miss the values of the last second.
    let interval_ms = if matches!(kind, Node::Waiting | Node::Flooding) { 1_000 } else { 20 };
    let values_in_transit = if kind == Node::Slow { 50 } else { 0 };
    let mut values = Vec::new();
    for (value, at_ms) in (0..).zip((0..LOAD_MS).step_by(interval_ms)) {
        let reply_ms = at_ms + interval_ms as Micros - 3;
        values.push(value);
        run.add(0, at_ms, reply_ms, value);
        run.read(2, reply_ms + 1, reply_ms + 2, &values[..values.len().saturating_sub(values_in_transit)]);
    }

    if kind == Node::HangingOnWrites {
        run.info(1, LOAD_MS, Call::Add(-1));
        run.info(1, LOAD_MS + 5_000, Call::Add(-2));
    }
    if kind == Node::Flooding {
        for _ in 0..6_000 {
            run.send(LOAD_MS - 1, (0, 1), r#"{"type":"tick"}"#, End::Arrived);
        }
    }

    for node in 0..NODES {
        match (kind, node) {
            (Node::Lossy, 1) => {
                run.trace.arrivals.get_mut(&0).unwrap()[node] = NEVER;
                run.read(node, FINAL_MS, FINAL_MS + 1, &values[1..])
            }
            (Node::Crashed, 1) => {
                run.complain(LOAD_MS, node, Violation::Exit, "status 1");
                run.info(node, FINAL_MS, Call::Read)
            }
            (Node::Hanging, 1) => {
                run.complain(FINAL_MS, node, Violation::Silent, "no reply");
                run.info(node, FINAL_MS, Call::Read)
            }
            (Node::Rejecting, 1) => run.fail(node, FINAL_MS, Call::Read),
            _ => run.read(node, FINAL_MS, FINAL_MS + 1, &values),
        };
    }
    run
}

#[test]
fn each_kind_of_node_gets_its_verdict() {
    let table = [
        // The node, its verdicts on an idle and on an overloaded machine, and the reason.
        (Node::Correct, "passed", "passed", ""),
        (Node::Slow, "not passed", "not judged", "≥ 400 ms"),
        (Node::Waiting, "passed", "passed", ""),
        (Node::Flooding, "not passed", "not passed", "flooded"),
        (Node::Lossy, "not passed", "not passed", "n1 was still missing"),
        (Node::Crashed, "not passed", "not passed", "n1 exited"),
        (Node::Hanging, "not passed", "not judged", "no final read"),
        (Node::HangingOnWrites, "not passed", "not judged", "n1 answered no `broadcast`"),
        (Node::Rejecting, "not passed", "not passed", "no final read"),
    ];

    for (kind, idle, overloaded, reason) in table {
        for (stall_us, verdict) in [(0, idle), (2 * SECOND, overloaded)] {
            let mut run = run_of(kind);
            run.trace.lateness.worst_us = stall_us;

            let text = Sample::judged(run).report().challenges_with_reasons();
            let line = text.lines().next().unwrap();
            let is_right = line.starts_with(&format!("Gossip Glomers 3d: {verdict}")) && line.contains(reason);
            assert!(is_right, "{kind:?}, stalled for {stall_us} µs: {text}");
        }
    }
}

#[test]
fn a_hanging_node_passes_no_limit() {
    for kind in [Node::Hanging, Node::HangingOnWrites] {
        let sample = Sample::judged(run_of(kind));
        assert!(limits(&sample.run()).iter().all(|limit| limit.word() != "passed"), "{kind:?}");
    }
}

#[test]
fn a_hanging_log_fails_although_its_peer_returns_every_message() {
    let mut run = Run::new(Workload::Kafka, 2);
    let poll = Call::Poll(vec![(3, 0)]);
    run.ok(0, 100, 101, Call::Send { key: 3, value: 7 }, Answer::Offset(0));
    run.ok(0, FINAL_MS, FINAL_MS + 1, poll.clone(), Answer::Messages(vec![(3, vec![(0, 7)])]));
    run.info(1, FINAL_MS, poll);

    let text = Sample::judged(run).report().challenges_with_reasons();
    assert!(text.contains("5b: not passed: 1 node answered no final read"), "{text}");
}
