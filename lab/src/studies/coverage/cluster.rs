//! Nodes, a network and a clock, tracking which nodes store the value. Unlike a run, the cluster has no clients, faults
//! or checkers.

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_core::gossip::Rule;
use rumormill_core::storage::Limits;
use rumormill_core::{Config, Member, Options};
use rumormill_sim::{Crowd, EPOCH_US};

use super::Case;
use crate::net;
use crate::settings::{Micros, NetworkMode, Settings};
use crate::sim::{Program, limits_for};

/// The value that spreads.
const VALUE: i64 = 7;

/// A cluster in virtual time.
pub(super) struct Cluster {
    nodes: rumormill_sim::Cluster<Member<Crowd>>,
    holds: Vec<bool>,
    arrivals: Vec<Micros>,
    origin: usize,
    events: u64,
}

impl Cluster {
    /// Creates a cluster whose nodes have just been initialized.
    pub(super) fn new(case: Case, interval_ms: Option<u32>, program: &Program) -> Result<Self, String> {
        let settings = Settings {
            nodes: case.nodes,
            latency_us: case.latency_us,
            network: NetworkMode::Precise,
            seed: case.seed,
            writers: 1,
            ..Settings::default()
        };

        // There is one value from one node, so tables are small.
        let small = Limits {
            rows: 4,
            values: 16,
            dense_values: 64,
            keys: 1,
            store_text_bytes: 0,
            payload_bytes: 64,
            ..limits_for(&settings)
        };
        let limits = Limits { nodes: case.nodes, ..program.limits.unwrap_or(small) };
        let config = Config {
            fanout: case.fanout,
            gossip_interval_ms: interval_ms,
            seed: case.seed,
            incarnation: EPOCH_US / 1_000,
            ..program.config
        };

        let mut options = Options::new(config);
        options.limits = Some(limits);
        options.spanning_trees = true;

        let ids = (0..case.nodes).map(|node| settings.id(node));
        let mut nodes = rumormill_sim::Cluster::vacant(ids, net::links(&settings), case.seed);
        let mut first = None;
        for at in 0..case.nodes {
            nodes.try_start(at, |seat| {
                let joined = match &first {
                    Some(first) => Member::join_beside(options, first, seat.id, seat.now),
                    None => Member::join_with_options(options, seat.id, seat.ids(), seat.now),
                };
                let member = joined.map_err(|why| format!("the built-in node {}: {why}", seat.id))?;
                first.get_or_insert_with(|| member.clone());
                Ok::<_, String>(member)
            })?;
        }

        let mut rng = XorShiftRng::seed_from_u64(case.seed ^ 0x6f72_6967_696e);
        Ok(Self {
            nodes,
            holds: vec![false; case.nodes],
            arrivals: Vec::new(),
            origin: rng.random_range(0..case.nodes),
            events: case.nodes as u64,
        })
    }

    pub(super) fn switch_off(&mut self, rule: Rule) {
        for at in 0..self.nodes.len() {
            self.nodes.with(at, |node, _| node.switch_off(rule));
        }
    }

    /// Broadcasts the value at the origin node, and returns the time.
    pub(super) fn broadcast(&mut self) -> Micros {
        let at = self.origin;
        let line = format!(
            r#"{{"id":0,"src":"c1","dest":"n{at}","body":{{"type":"broadcast","message":{VALUE},"msg_id":1}}}}"#
        );
        // This request is valid, so the node never rejects it.
        let _ = self.nodes.deliver(at, line.as_bytes());
        self.note_event(at);
        self.nodes.now_us()
    }

    /// Runs all events up to `until`, and advances the clock to that time.
    pub(super) fn run_until(&mut self, until: Micros) {
        self.run_while(until + 1, |_| true);
        self.nodes.run_until(until);
    }

    /// Runs events before `until` while `keep_running` returns true.
    pub(super) fn run_while(&mut self, until: Micros, keep_running: impl Fn(&Self) -> bool) {
        while keep_running(self) {
            let Some(at) = self.nodes.step(until - 1) else { return };
            self.note_event(at);

            // Treat all messages that arrive at the same time as one step.
            while self.nodes.next_arrival_us() == Some(self.nodes.now_us()) {
                let Some(at) = self.nodes.step(self.nodes.now_us()) else { break };
                self.note_event(at);
            }
        }
    }

    fn note_event(&mut self, at: usize) {
        self.events += 1;
        if !self.holds[at] && !self.nodes.node(at).store().set.is_empty() {
            self.holds[at] = true;
            self.arrivals.push(self.nodes.now_us());
        }
    }

    /// The number of nodes that store the value.
    pub(super) fn reached(&self) -> usize {
        self.arrivals.len()
    }

    /// When the nodes got the value, in order.
    pub(super) fn arrivals(&self) -> &[Micros] {
        &self.arrivals
    }

    /// Messages between nodes so far.
    pub(super) fn messages(&self) -> u64 {
        self.nodes.counts().sent
    }

    /// When the last message was sent.
    pub(super) fn last_message_us(&self) -> Micros {
        self.nodes.last_sent_us()
    }

    /// Whether any message is in flight.
    pub(super) fn is_under_way(&self) -> bool {
        self.nodes.is_under_way()
    }

    /// Whether no message is in flight and no timer is armed.
    pub(super) fn is_silent(&mut self) -> bool {
        self.nodes.is_silent()
    }

    /// Lines and timers handled so far.
    pub(super) fn events(&self) -> u64 {
        self.events
    }
}
