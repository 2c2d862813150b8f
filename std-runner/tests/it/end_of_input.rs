//! What the node sends when its input ends, with and without running peers.

use std::collections::HashSet;

use crate::support::{Finished, Line, Node};

/// With this interval, no timer fires during a test.
const NO_TIMERS: [&str; 2] = ["--gossip-interval-ms", "60000"];
const WARNING: &str = "may be missing acknowledged changes";

/// Closes the input. `rest` has all lines that the node has sent to its peers.
fn finish(mut node: Node) -> Finished {
    let earlier = std::mem::take(&mut node.peer_lines);
    let mut finished = node.finish();
    assert!(finished.status.success(), "{finished:?}");
    finished.rest.splice(..0, earlier);
    finished
}

/// The sorted receivers of the lines that contain `text`.
fn receivers<'a>(lines: &'a [Line], text: &str) -> Vec<&'a str> {
    let mut receivers = Vec::from_iter(lines.iter().filter(|line| line.text.contains(text)).map(|line| &*line.dest));
    receivers.sort_unstable();
    receivers
}

/// Starts `n2` of three members.
fn start_peer() -> Node {
    let mut peer = Node::spawn(&NO_TIMERS);
    peer.expect_source("n2");
    ask_peer(&mut peer, r#""type":"init","node_id":"n2","node_ids":["n1","n2","n3"]"#);
    peer
}

fn ask_peer(peer: &mut Node, fields: &str) -> Line {
    peer.send(&format!(r#"{{"src":"c1","dest":"n2","body":{{{fields},"msg_id":1}}}}"#));
    peer.reply()
}

fn deliver(lines: &[Line], id: &str, node: &mut Node) {
    lines.iter().filter(|line| line.dest == id).for_each(|line| node.send(&line.text));
}

/// Starts `n1`, which has received a push from `n2`, and nothing from `n3`.
fn with_running_peer() -> Node {
    let mut peer = start_peer();
    ask_peer(&mut peer, r#""type":"broadcast","message":"hello""#);
    peer.wait_for_peer_lines(2);

    let mut node = Node::start(3, &NO_TIMERS);
    deliver(&peer.peer_lines, "n1", &mut node);
    node
}

#[test]
fn a_piped_broadcast_goes_to_k_peers_once() {
    for fanout in [1, 2, 5] {
        let mut node = Node::start(10, &NO_TIMERS);
        node.ask(&format!(r#""type":"configure","fanout":{fanout}"#));
        node.ask(r#""type":"broadcast","message":42"#);

        let finished = finish(node);
        let peers: HashSet<_> = receivers(&finished.rest, r#""value": 42"#).into_iter().collect();
        assert_eq!((finished.rest.len(), peers.len()), (fanout, fanout), "{:#?}", finished.rest);
        assert_eq!(finished.stderr, "");
    }
}

#[test]
fn piped_gossip_does_not_return_to_its_source() {
    for (members, messages) in [(2, 0), (3, 1), (10, 2)] {
        let mut node = Node::start(members, &NO_TIMERS);
        node.send(r#"{"src":"n2","dest":"n1","body":{"type":"gossip","value":42}}"#);

        let lines = finish(node).rest;
        assert_eq!(lines.len(), messages, "{lines:#?}");
        assert!(lines.iter().all(|line| line.dest != "n2"), "{lines:#?}");
    }
}

#[test]
fn the_broadcast_of_a_member_is_acknowledged_and_does_not_return_to_it() {
    let directory = format!("{}/member-broadcast", env!("CARGO_TARGET_TMPDIR"));
    for disk in [&[][..], &["--data-dir", &directory]] {
        for (members, expected) in [(2, &[][..]), (3, &["n3"])] {
            let _ = std::fs::remove_dir_all(&directory);
            let mut node = Node::start(members, &[&NO_TIMERS, disk].concat());
            node.send(r#"{"src":"n2","dest":"n1","body":{"type":"broadcast","msg_id":7,"message":"news"}}"#);

            let lines = finish(node).rest;
            assert_eq!(receivers(&lines, "broadcast_ok"), ["n2"]);
            assert_eq!(receivers(&lines, "news"), expected, "{disk:?}");
        }
    }
}

#[test]
fn a_pending_push_goes_out_and_is_repeated_to_running_peers() {
    let mut node = with_running_peer();
    node.ask(r#""type":"broadcast","message":"second""#);
    node.ask(r#""type":"broadcast","message":"third""#);
    assert!(receivers(&node.peer_lines, "second").is_empty(), "{:#?}", node.peer_lines);

    let finished = finish(node);
    for value in [r#""second""#, r#""third""#] {
        assert_eq!(receivers(&finished.rest, value), ["n2", "n2", "n2", "n2", "n2", "n2", "n3"], "{value}");
    }
    assert_eq!(finished.stderr.matches(WARNING).count(), 1, "{}", finished.stderr);
}

#[test]
fn there_is_no_warning_if_the_running_peers_have_everything() {
    assert_eq!(finish(with_running_peer()).stderr, "");
}

#[test]
fn a_peer_that_was_never_heard_receives_broadcasts_and_additions() {
    for count in [1, 2, 40, 600] {
        let mut node = Node::start(3, &NO_TIMERS);
        for value in 0..count {
            node.ask(&format!(r#""type":"broadcast","message":{value}"#));
            node.ask(r#""type":"add","delta":1"#);
        }

        let mut peer = start_peer();
        deliver(&finish(node).rest, "n2", &mut peer);
        assert_eq!(ask_peer(&mut peer, r#""type":"gossip_stats""#).integer("unique_messages"), count);
        assert_eq!(ask_peer(&mut peer, r#""type":"gossip_status""#).integer("local_value"), count);
    }
}

#[test]
fn a_backlog_beyond_the_pushes_is_reported_although_no_peer_was_heard() {
    let mut node = Node::start(3, &NO_TIMERS);
    for value in 0..1_000 {
        node.ask(&format!(r#""type":"broadcast","message":"{value:0200}""#));
    }

    let log = finish(node).stderr;
    assert_eq!(log.matches(WARNING).count(), 1, "{log}");
}

/// Adds `count` strings of 200 bytes to the set, starting with the number `first`.
fn add_long_values(node: &mut Node, first: usize, count: usize) {
    let values = Vec::from_iter((first..first + count).map(|value| format!("{value:0200}")));
    node.ask(&format!(r#""type":"gossip_sync","messages":{values:?}"#));
}

#[test]
fn the_whole_backlog_reaches_a_peer_in_messages_of_any_size() {
    for strategy in ["rumor", "relay"] {
        // The short messages are more than a burst can count.
        for message_bytes in ["2000", "1048576"] {
            let options = ["--strategy", strategy, "--max-message-bytes", message_bytes];
            let mut node = Node::start(3, &[&NO_TIMERS[..], &options].concat());
            add_long_values(&mut node, 0, 3_000);

            let mut peer = start_peer();
            deliver(&finish(node).rest, "n2", &mut peer);
            let received = ask_peer(&mut peer, r#""type":"gossip_stats""#).integer("unique_messages");
            assert_eq!(received, 3_000, "{options:?}");
        }
    }
}

#[test]
fn an_addition_is_sent_although_earlier_pushes_have_filled_the_window() {
    let mut node = Node::start(3, &NO_TIMERS);
    add_long_values(&mut node, 0, 200);
    node.wait_for_peer_lines(2);
    add_long_values(&mut node, 200, 200);
    node.ask(r#""type":"add","delta":7"#);

    let mut peer = start_peer();
    deliver(&finish(node).rest, "n2", &mut peer);
    assert_eq!(ask_peer(&mut peer, r#""type":"gossip_status""#).integer("local_value"), 7);
}

#[test]
fn a_pending_counter_change_is_pushed_at_end_of_input() {
    let mut node = Node::start(3, &["--workload", "pn-counter", "--gossip-interval-ms", "60000"]);
    node.ask(r#""type":"add","delta":5"#);
    let finished = node.finish();
    assert!(finished.status.success(), "{finished:?}");
    let dests: Vec<&str> = finished.rest.iter().filter(|l| l.kind() == "replicate").map(|l| &*l.dest).collect();
    assert_eq!(dests.len(), 2, "{:#?}", finished.rest);
    assert_eq!(HashSet::from_iter(dests), HashSet::from(["n2", "n3"]));
}
