//! Compares the golden vectors of `docs/internals/wire.md` and `golden.txt` with the messages that nodes write.

use rumormill_core::storage::Heap;
use rumormill_core::{Config, Node, Now, Strategy};
use rumormill_sim::Machine as _;

/// A node of the cluster `n1` to `n3`, with its clock.
struct Driven {
    node: Node<Heap>,
    now_ms: u64,
}

impl Driven {
    fn new(id: &str) -> Self {
        Self::with(id, Strategy::Rumor)
    }

    fn with(id: &str, strategy: Strategy) -> Self {
        let mut node = Node::new(Config { strategy, incarnation: 7, seed: 1, ..Config::default() }).unwrap();
        let body = format!(r#"{{"type":"init","msg_id":1,"node_id":"{id}","node_ids":["n1","n2","n3"]}}"#);
        let init = format!(r#"{{"src":"c0","dest":"{id}","body":{body}}}"#);
        node.handle_line(Now::monotonic_ms(0), init.as_bytes()).unwrap();

        let mut driven = Self { node, now_ms: 0 };
        assert_eq!(driven.drain().len(), 1);
        driven
    }

    fn now(&self) -> Now {
        Now::monotonic_ms(self.now_ms)
    }

    /// Handles a line and returns the resulting messages.
    fn line(&mut self, line: &str) -> Vec<String> {
        self.node.handle_line(self.now(), line.as_bytes()).unwrap();
        self.drain()
    }

    /// Sends a client request, and returns the messages that follow the reply.
    fn ask(&mut self, body: &str) -> Vec<String> {
        let lines = self.line(&format!(r#"{{"src":"c1","dest":"n1","body":{{{body},"msg_id":9}}}}"#));
        assert!(lines[0].contains("_ok"));
        lines[1..].to_vec()
    }

    fn drain(&mut self) -> Vec<String> {
        let mut lines = Vec::new();
        loop {
            let mut line = Vec::new();
            if self.node.poll_transmit(self.now(), &mut line).unwrap().is_none() {
                return lines;
            }
            lines.push(String::from_utf8(line).unwrap());
        }
    }

    /// Advances time until a message is sent.
    fn wait(&mut self) -> Vec<String> {
        loop {
            self.now_ms = self.node.poll_timeout().unwrap().at.as_micros().div_ceil(1_000);
            self.node.handle_timeout(self.now());
            let lines = self.drain();
            if !lines.is_empty() {
                return lines;
            }
        }
    }
}

fn assert_golden(name: &str, lines: &[String]) {
    super::assert_golden(name, &lines.concat());
}

#[test]
fn a_broadcast_matches_the_documentation() {
    let mut node = Driven::new("n1");
    assert_golden("broadcast", &node.ask(r#""type":"broadcast","message":42"#));
}

#[test]
fn counter_replication_matches_the_documentation() {
    let mut node = Driven::new("n1");
    assert!(node.ask(r#""type":"add","delta":5"#).is_empty());
    assert!(node.ask(r#""type":"add","delta":-2"#).is_empty());
    assert_golden("counter", &node.wait());
}

#[test]
fn a_superseded_write_is_skipped_and_agreement_reported() {
    let mut node = Driven::new("n1");
    assert_eq!(node.ask(r#""type":"write","key":"k","value":"old""#).len(), 2);
    assert_eq!(node.ask(r#""type":"write","key":"k","value":"new""#).len(), 0);
    assert_eq!(node.wait().len(), 2, "the second write should be pushed");

    let asked = node.wait();
    assert_golden("write", &asked);

    let receiver = if asked[0].contains(r#""dest": "n2""#) { "n2" } else { "n3" };
    let mut peer = Driven::new(receiver);
    let answer = peer.line(&asked[0]);
    assert_golden("answer", &answer[..1]);
    assert_eq!(peer.node.digest(), node.node.digest());
}

#[test]
fn a_deletion_matches_the_documentation() {
    let mut node = Driven::new("n1");
    assert_eq!(node.ask(r#""type":"write","key":"k","value":"old""#).len(), 2);
    assert_eq!(node.ask(r#""type":"kv_delete","key":"k""#).len(), 0);
    assert_eq!(node.wait().len(), 2, "the deletion should be pushed");
    assert_golden("delete", &node.wait());
}

/// Delivers the lines addressed to `id` at the given time, and returns the resulting messages.
fn delivered(to: &mut Driven, at_ms: u64, lines: &[String], id: &str) -> Vec<String> {
    to.now_ms = at_ms;
    let dest = format!(r#""dest": "{id}""#);
    let mut output = Vec::new();
    for line in lines.iter().filter(|line| line.contains(&dest)) {
        output.extend(to.line(line));
    }
    output
}

/// Returns all messages, in order, until the nodes are quiescent. Each message takes 100 ms.
fn until_silent(nodes: &mut [Driven; 3], output: Vec<String>) -> Vec<(u64, String)> {
    let mut in_flight: Vec<(u64, String)> = output.into_iter().map(|line| (100, line)).collect();
    let mut all = Vec::new();
    loop {
        let timers = nodes.iter().filter_map(|node| Some(node.node.poll_timeout()?.at.as_micros().div_ceil(1_000)));
        let Some(at_ms) = timers.chain(in_flight.iter().map(|(at_ms, _)| *at_ms)).min() else { return all };
        assert!(at_ms < 20_000);

        let due: Vec<String> = in_flight.extract_if(.., |(due_ms, _)| *due_ms <= at_ms).map(|(_, line)| line).collect();

        for (node, id) in nodes.iter_mut().zip(["n1", "n2", "n3"]) {
            let mut lines = delivered(node, at_ms, &due, id);
            node.now_ms = at_ms;
            node.node.handle_timeout(node.now());
            lines.extend(node.drain());
            in_flight.extend(lines.iter().map(|line| (at_ms + 100, line.clone())));
            all.extend(lines.into_iter().map(|line| (at_ms, line)));
        }
    }
}

#[test]
fn a_relay_exchange_matches_the_documentation() {
    let mut nodes = ["n1", "n2", "n3"].map(|id| Driven::with(id, Strategy::Relay));
    let client = r#"{"src":"c1","dest":"n2","body":{"type":"broadcast","message":42,"msg_id":9}}"#;
    let uplink = nodes[1].line(client)[1..].to_vec();
    assert_golden("uplink", &uplink);

    let output = until_silent(&mut nodes, uplink);
    let at = |at_ms: u64| -> Vec<String> {
        output.iter().filter(|(reported_ms, _)| *reported_ms == at_ms).map(|(_, line)| line.clone()).collect()
    };
    let mut moments: Vec<u64> = output.iter().map(|(at_ms, _)| *at_ms).collect();
    moments.dedup();

    for (name, at_ms) in ["flush", "session", "view", "acknowledgement", "stable"].iter().zip(&moments) {
        assert_golden(name, &at(*at_ms));
    }
    assert_eq!(moments.len(), 5, "{output:?}");
    assert!(nodes.iter().all(|node| node.node.is_settled()));
}
