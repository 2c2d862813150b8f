//! One node in the virtual time of `rumormill-sim`, whose peers are scripted lines.

use rumormill_core::gossip::Rule;
use rumormill_core::id::{hash_bytes, mix2};
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Config, Node, Now, Strategy, Transmit};
use rumormill_sim::{EPOCH_US, Fate, Joined as _, Machine as _, Nodes};
use serde_json::Value as Json;

use super::node_with_limits;
use crate::support::reseeded;

/// A message to a peer.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) at_ms: u64,
    pub(crate) to: String,
    pub(crate) body: Json,
    pub(crate) bytes: usize,
}

impl Sent {
    /// Whether the message claims that all members agree.
    pub(crate) fn says_all(&self) -> bool {
        self.body["agree"].as_str().is_some_and(|agree| agree.ends_with(":all"))
    }

    /// The chunks of entries as text; empty if there are none.
    pub(crate) fn data(&self) -> String {
        self.body.get("data").map_or_default(Json::to_string)
    }
}

/// The node under test, with a record of all that it has sent to peers.
pub(crate) struct One {
    nodes: Nodes<Node<Heap>>,
    pub(crate) now_us: u64,
    pub(crate) sent: Vec<Sent>,
    /// The node's id, which is empty until it has joined.
    me: String,
    msg_id: u64,
    /// The rules to disable once the node has joined.
    without: Vec<Rule>,
}

/// The default configuration, with this incarnation and strategy.
pub(crate) fn config(incarnation: u64, strategy: Strategy) -> Config {
    Config { incarnation, strategy, seed: 1, ..Config::default() }
}

/// The hash of the view with these incarnations.
pub(crate) fn view(incarnations: &[(&str, u64)]) -> String {
    let term = |(id, incarnation): &(&str, u64)| mix2(hash_bytes(id.as_bytes()), incarnation + 1);
    let hash = incarnations.iter().map(term).fold(0, u64::wrapping_add);
    format!("{hash:016x}")
}

impl One {
    pub(crate) fn new(config: Config, without: &[Rule]) -> Self {
        Self::with_limits(config, Heap::LIMITS, without)
    }

    pub(crate) fn with_limits(config: Config, limits: Limits, without: &[Rule]) -> Self {
        Self::with_node(node_with_limits(reseeded(config), limits).unwrap(), without)
    }

    /// A node that keeps no tombstones.
    pub(crate) fn purging(config: Config, without: &[Rule]) -> Self {
        Self::with_node(Node::with_options(super::purging(reseeded(config), Heap::LIMITS)).unwrap(), without)
    }

    pub(crate) fn with_node(node: Node<Heap>, without: &[Rule]) -> Self {
        let mut nodes = Nodes::new(1);
        // A device without a clock, unless a test gives it one.
        nodes.set_clock(0, None);
        nodes.start(0, node);

        Self { nodes, now_us: 0, sent: Vec::new(), me: String::new(), msg_id: 1_000, without: without.to_vec() }
    }

    /// Joins the cluster, after which the node sends messages.
    pub(crate) fn join(&mut self, me: &str, ids: &[&str]) {
        self.with(|node, now| node.join(me, ids.iter().copied(), now).map(drop)).unwrap();
        self.on_joined(me);
    }

    fn on_joined(&mut self, me: &str) {
        me.clone_into(&mut self.me);

        let without = self.without.clone();
        self.with(|node, _| {
            for rule in without {
                node.switch_off(rule);
            }
        });

        self.drain();
    }

    pub(crate) fn node(&self) -> &Node<Heap> {
        self.nodes.get(0).unwrap()
    }

    /// Calls `change` on the node without polling its messages.
    pub(crate) fn with<R>(&mut self, change: impl FnOnce(&mut Node<Heap>, Now) -> R) -> R {
        self.nodes.with(self.now_us, 0, change).unwrap()
    }

    /// Sets the device's wall clock, given as its time at the start of the test.
    pub(crate) fn set_wall(&mut self, wall_us: u64) {
        self.nodes.set_clock(0, Some(wall_us as i64 - EPOCH_US as i64));
    }

    /// Handles the lines, one per millisecond. Returns the replies.
    pub(crate) fn lines(&mut self, lines: &str) -> Vec<Json> {
        let lines = lines.lines().map(str::trim).filter(|line| !line.is_empty());
        lines.filter_map(|line| self.line(line)).collect()
    }

    /// Handles a line, one millisecond after the last input.
    pub(crate) fn line(&mut self, line: &str) -> Option<Json> {
        let next_us = self.now_us + 1_000;
        self.run_until(next_us);

        let fate = self.nodes.handle_line(self.now_us, 0, line.as_bytes());
        assert_eq!(fate, Fate::Taken, "{line}");
        let reply = self.drain();

        // The line may have been `init`.
        if self.me.is_empty() && self.node().member().is_some() {
            let members = &self.node().replica().causality.members;
            let me = members.id(members.me()).to_owned();
            self.on_joined(&me);
        }
        reply
    }

    /// Handles a message from a peer. `body` is the text after the type.
    pub(crate) fn receive(&mut self, src: &str, body: &str) {
        let line = format!(r#"{{"src":"{src}","dest":"{}","body":{{"type":"gossip",{body}}}}}"#, self.me);
        let reply = self.line(&line);
        assert!(reply.is_none(), "the node should not reply to {line}");
    }

    /// Handles a client request. Returns the body of the reply.
    pub(crate) fn ask(&mut self, body: &str) -> Json {
        self.msg_id += 1;
        let line = format!(r#"{{"src":"c1","dest":"{}","body":{{{body},"msg_id":{}}}}}"#, self.me, self.msg_id);
        let reply = self.line(&line).unwrap_or_else(|| panic!("no reply to {line}"));
        reply["body"].clone()
    }

    /// Makes a local change, and polls the messages that it causes.
    pub(crate) fn update(&mut self, change: Change<'_>) {
        self.with(|node, now| node.update(now, change)).unwrap();
        self.drain();
    }

    /// Records the node's messages to peers. Returns its last reply to a client, if any.
    fn drain(&mut self) -> Option<Json> {
        let mut reply = None;
        let mut line = Vec::new();
        while let Some(sent) = self.nodes.poll_transmit(self.now_us, 0, &mut line) {
            let message: Json = serde_json::from_str(str::from_utf8(&line).unwrap()).unwrap();
            match sent {
                Transmit::Reply => reply = Some(message),
                Transmit::Gossip(_) => self.sent.push(Sent {
                    at_ms: self.now_us / 1_000,
                    to: message["dest"].as_str().unwrap().to_owned(),
                    body: message["body"].clone(),
                    bytes: line.len(),
                }),
            }
        }
        reply
    }

    fn run_until(&mut self, until_us: u64) {
        while let Some((due_us, _)) = self.nodes.poll_timeout()
            && due_us <= until_us
        {
            self.now_us = self.now_us.max(due_us);
            self.nodes.handle_timeout(self.now_us, 0);
            self.drain();
        }
        self.now_us = until_us;
    }

    pub(crate) fn run_for_ms(&mut self, ms: u64) {
        self.run_until(self.now_us + ms * 1_000);
    }

    /// The messages that were sent to a peer.
    pub(crate) fn sent_to(&self, peer: &str) -> Vec<Sent> {
        self.sent.iter().filter(|sent| sent.to == peer).cloned().collect()
    }

    /// The number of bytes sent.
    pub(crate) fn bytes(&self) -> usize {
        self.sent.iter().map(|sent| sent.bytes).sum()
    }

    /// The current incarnation.
    pub(crate) fn incarnation(&self) -> u64 {
        self.node().gossip().incarnation()
    }

    /// The hash of the node's view.
    pub(crate) fn view(&self) -> String {
        format!("{:016x}", self.node().gossip().view_name())
    }

    /// The digest as messages carry it.
    pub(crate) fn sum(&self) -> String {
        let sum = self.node().digest();
        format!("{:016x}{:016x}", sum.vector, sum.state)
    }

    /// The number of values in the set.
    pub(crate) fn values(&self) -> usize {
        self.node().store().set.len()
    }

    /// The number of rows in use.
    pub(crate) fn rows(&self) -> usize {
        self.node().replica().causality.rows.len()
    }

    /// The frontier of a row.
    pub(crate) fn frontier(&self, node: &str, epoch: u64) -> u64 {
        let causality = &self.node().replica().causality;
        let node = causality.members.find(node).unwrap();
        causality.rows.find(node, epoch).map_or(0, |row| causality.rows.get(row).frontier)
    }
}
