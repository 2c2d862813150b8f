//! A node with a simulated disk, which is a map from batch number to bytes that the test controls.

use std::collections::BTreeMap;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Batch, Config, Member, Node, Now, Strategy};

use super::node_with_limits;
use crate::support::{Start, reseeded};

/// The configuration of the node under test.
pub(crate) const DURABLE: Config = Config {
    incarnation: 1_000,
    durable: true,
    workload: None,
    strategy: Strategy::Rumor,
    fanout: 2,
    gossip_interval_ms: None,
    seed: 7,
    max_message_bytes: 1 << 20,
    max_clock_ahead_ms: 60_000,
    events: false,
};

/// The initial wall time, in microseconds.
pub(crate) const WALL_US: u64 = 1_700_000_000_000_000;

pub(crate) fn limits() -> Limits {
    Limits { staged_bytes: 600, held_replies: 64, rows: 64, ..super::limits(3) }
}

/// The stored batches, by number.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk(pub(crate) BTreeMap<u64, Vec<u8>>);

impl Disk {
    /// Stores a batch and drops the obsolete ones.
    pub(crate) fn keep(&mut self, batch: Batch, bytes: Vec<u8>) {
        self.0.insert(batch.number, bytes);
        self.0.retain(|number, _| *number >= batch.forget_before);
    }

    /// The total size of all batches.
    pub(crate) fn size(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }
}

/// The time `ms` after the start of a test, with a wall clock.
pub(crate) fn at(ms: u64) -> Now {
    Now { at: rumormill_core::Instant::from_millis(ms), wall_us: Some(WALL_US + ms * 1_000) }
}

/// Recovers node `n1` from the disk.
pub(crate) fn node(disk: &Disk, incarnation: u64, ids: &str, now: Now) -> Node<Heap> {
    node_with(limits(), disk, incarnation, ids, now)
}

/// Like [`node`], with other limits.
pub(crate) fn node_with(limits: Limits, disk: &Disk, incarnation: u64, ids: &str, now: Now) -> Node<Heap> {
    let config = reseeded(Config { incarnation, ..DURABLE });
    let node = node_with_limits(config, limits).unwrap();
    recovered(node, disk, ids, now)
}

/// Initializes a new node as `n1` and recovers it from the disk.
pub(crate) fn recovered(mut node: Node<Heap>, disk: &Disk, ids: &str, now: Now) -> Node<Heap> {
    let init =
        format!(r#"{{"src":"c0","dest":"n1","body":{{"type":"init","msg_id":1,"node_id":"n1","node_ids":{ids}}}}}"#);
    node.handle_line(now, init.as_bytes()).unwrap();

    let mut recovery = node.recovery().expect("a durable node starts with recovery");
    for (number, batch) in &disk.0 {
        recovery.read(*number, batch).unwrap();
    }
    recovery.finish(now).unwrap();
    node
}

/// Returns a node that has answered `init` and has persisted its incarnation, 5.
pub(crate) fn begun(limits: Limits, disk: &mut Disk, ids: &str) -> Node<Heap> {
    let mut node = node_with(limits, disk, 5, ids, at(0));
    sync(&mut node, disk, at(0));
    drain_output(&mut node, at(0));
    node
}

/// Like [`begun`], in a cluster with these peers. Also returns the `node_ids` with which the node starts again.
pub(crate) fn begun_as(start: Start, disk: &mut Disk, peers: &[&str]) -> (Node<Heap>, String) {
    let listed = if start == Start::Listed { peers } else { &[] };
    let ids = format!("{:?}", [&["n1"], listed].concat());
    let mut node = begun(limits(), disk, &ids);

    for peer in &peers[listed.len()..] {
        node.member_mut().unwrap().add_member(at(0), peer).unwrap();
        sync(&mut node, disk, at(0));
    }
    (node, ids)
}

/// The node `n2`, which has no disk.
pub(crate) fn peer() -> Member<Heap> {
    let config = Config { incarnation: 3, durable: false, ..DURABLE };
    Member::join_with_limits(reseeded(config), limits(), "n2", ["n1", "n2"], at(0)).unwrap()
}

/// Writes the next batch if one is due, and returns its number.
pub(crate) fn write(node: &mut Node<Heap>, disk: &mut Disk, now: Now) -> Option<u64> {
    let mut bytes = Vec::new();
    let batch = node.poll_persist(now, &mut bytes).unwrap()?;
    disk.keep(batch, bytes);
    Some(batch.number)
}

/// Writes all batches that are due, and confirms them.
pub(crate) fn sync(node: &mut Node<Heap>, disk: &mut Disk, now: Now) {
    while let Some(number) = write(node, disk, now) {
        node.handle_persisted(now, number);
    }
}

/// Returns all lines that the node has to send.
pub(crate) fn drain_output(node: &mut Node<Heap>, now: Now) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = Vec::new();
    while node.poll_transmit(now, &mut line).unwrap().is_some() {
        lines.push(str::from_utf8(&line).unwrap().to_owned());
        line.clear();
    }
    lines
}

/// Sends a client request and returns the node's immediate output.
pub(crate) fn ask(node: &mut Node<Heap>, now: Now, body: &str) -> Vec<String> {
    let line = format!(r#"{{"src":"c1","dest":"n1","body":{{{body},"msg_id":9}}}}"#);
    node.handle_line(now, line.as_bytes()).unwrap();
    drain_output(node, now)
}

/// Delivers one entry from a peer, with the sequence number `seq + 1` in that peer's epoch 7.
pub(crate) fn receive(node: &mut Node<Heap>, now: Now, from: &str, seq: u64, entry: &str) {
    let digest = format!(r#"{{"{from}@7":{}}}"#, seq + 1);
    let data = format!(r#"[["{from}@7",{seq},{entry}]]"#);
    let body = format!(r#"{{"type":"gossip","inc":7,"digest":{digest},"data":{data}}}"#);
    let line = format!(r#"{{"src":"{from}","dest":"n1","body":{body}}}"#);
    node.handle_line(now, line.as_bytes()).unwrap();
}

/// Delivers a peer's digest that reports `n1` in this epoch, with this frontier.
pub(crate) fn shows(node: &mut Node<Heap>, now: Now, from: &str, epoch: u64, frontier: u64) {
    let body = format!(r#"{{"type":"gossip","inc":7,"digest":{{"n1@{epoch}":{frontier}}}}}"#);
    let line = format!(r#"{{"src":"{from}","dest":"n1","body":{body}}}"#);
    node.handle_line(now, line.as_bytes()).unwrap();
}

/// Exchanges the pending messages of both nodes once.
pub(crate) fn talk_once(node: &mut Node<Heap>, peer: &mut Member<Heap>, ms: u64) {
    talk_with_loss(node, peer, ms, |_| false);
}

/// Like `talk_once`, but drops some lines to the peer.
pub(crate) fn talk_with_loss(node: &mut Node<Heap>, peer: &mut Member<Heap>, ms: u64, is_lost: fn(&str) -> bool) {
    node.handle_timeout(at(ms));
    peer.handle_timeout(at(ms));

    for line in drain_output(node, at(ms)).iter().filter(|line| !is_lost(line)) {
        // The peer rejects replies to clients.
        let _ = peer.handle_line(at(ms), line.trim_end().as_bytes());
    }

    let mut line = Vec::new();
    while peer.poll_transmit(at(ms), &mut line).unwrap().is_some() {
        node.handle_line(at(ms), line.trim_ascii_end()).unwrap();
        line.clear();
    }
}
