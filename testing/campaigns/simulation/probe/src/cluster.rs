//! The event loop. It replaces `rumormill_sim::Cluster`, which has no overhearing before 0.1.7.

use std::rc::Rc;

use rumormill_core::data_type::Application;
use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Member, Strategy, Transmit};
use rumormill_sim::{Delay, Fate, Frame, Links, Network, Nodes, Speaker};

use crate::scenario::Scenario;

const FRAME_BYTES: usize = 222;
/// The heap's capacities on a radio. Its default strings would not fit into a frame.
const SENSOR: Limits =
    Limits { nodes: 25, rows: 100, known_peers: 25, values: 64, keys: 2_500, rumors: 8, id_bytes: 3, ..Limits::LEAST };

pub(crate) struct Cluster<S: Application> {
    scenario: Scenario,
    seed: u64,
    ids: Vec<String>,
    nodes: Nodes<Speaker<S>>,
    /// Each message travels with the node that it is addressed to.
    network: Network<(usize, Rc<[u8]>)>,
    now_us: u64,
    /// For each node, whether it is waiting for node 0 to confirm its changes.
    waiting: Vec<bool>,
    /// The messages that the writers have sent.
    pub(crate) messages: u64,
    /// The size of those messages.
    pub(crate) bytes: u64,
}

impl<S: Application> Cluster<S> {
    pub(crate) fn new(scenario: Scenario, seed: u64) -> Self {
        let mut links = Links { loss: scenario.loss, ..Links::default() };
        if scenario.is_radio {
            links.delay = Delay::Uniform { least_us: 10_000, most_us: 30_000 };
        }
        // Ids of equal length sort like their indices.
        let digits = (scenario.nodes - 1).to_string().len().max(2);
        let ids = (0..scenario.nodes).map(|at| format!("s{at:0digits$}")).collect();
        let (nodes, network) = (Nodes::new(scenario.nodes), Network::new(scenario.nodes, links, seed));
        let waiting = vec![false; scenario.nodes];
        let mut cluster = Self { scenario, seed, ids, nodes, network, now_us: 0, waiting, messages: 0, bytes: 0 };
        cluster.partition(|_| true);
        (0..scenario.nodes).for_each(|at| cluster.start(at, 1));
        cluster
    }

    pub(crate) fn start(&mut self, at: usize, incarnation: u64) {
        let Scenario { is_radio, is_fixed, relay_ms, .. } = self.scenario;
        let mut config = Config { incarnation, seed: self.seed ^ at as u64, ..Config::default() };
        if relay_ms > 0 {
            config.strategy = Strategy::Relay;
            config.gossip_interval_ms = Some(relay_ms);
        }
        if is_radio {
            self.nodes.set_clock(at, None);
        }
        let (limits, ids) =
            (if is_radio && !is_fixed { SENSOR } else { S::LIMITS }, self.ids.iter().map(String::as_str));
        let member = Member::join_with_limits(config, limits, &self.ids[at], ids, self.nodes.clock(self.now_us, at));
        let is_compact: fn(&str) -> bool = if is_radio { |_| true } else { |_| false };
        self.nodes.start(at, Speaker::new(member.expect("the settings are valid"), is_compact, FRAME_BYTES));
        self.transmit(at);
    }

    pub(crate) fn crash(&mut self, at: usize) {
        self.nodes.crash(at);
    }

    /// Leaves only those links of the layout whose ends are on the same side.
    pub(crate) fn partition(&mut self, side: impl Fn(usize) -> bool) {
        let (Scenario { nodes, in_range, .. }, cuts) = (self.scenario, self.network.cuts_mut());
        cuts.clear();
        for from in 0..nodes {
            (0..nodes).filter(|to| side(from) != side(*to) || !in_range(from, *to)).for_each(|to| cuts.add(from, to));
        }
    }

    pub(crate) fn member(&self, at: usize) -> &Member<S> {
        self.nodes.get(at).expect("the node is running")
    }

    pub(crate) fn update(&mut self, at: usize, change: Change<'_>) {
        let done = self.nodes.with(self.now_us, at, |node, now| node.update(now, change));
        done.expect("the node is running").expect("the storage has capacity");
        self.transmit(at);
    }

    /// From its next input on, the node calls `may_power_down` until that returns true.
    pub(crate) fn begin_wait(&mut self, at: usize) {
        self.waiting[at] = true;
    }

    pub(crate) fn is_waiting(&self, at: usize) -> bool {
        self.waiting[at]
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_us / 1_000
    }

    /// At equal times, messages precede timers.
    pub(crate) fn run_for_ms(&mut self, ms: u64) {
        let end_us = self.now_us + ms * 1_000;
        loop {
            let arrival_us = self.network.poll_timeout().unwrap_or(u64::MAX);
            let (timer_us, at) = self.nodes.poll_timeout().unwrap_or((u64::MAX, 0));
            self.now_us = arrival_us.min(timer_us).min(end_us);
            if arrival_us == self.now_us {
                self.deliver();
            } else if timer_us == self.now_us {
                self.nodes.handle_timeout(self.now_us, at);
                self.transmit(at);
            } else {
                return;
            }
        }
    }

    fn deliver(&mut self) {
        let Some(arrival) = self.network.poll(self.now_us) else { return };
        let (to, line) = arrival.payload;
        if to == arrival.to {
            let fate = self.nodes.handle_line(self.now_us, to, &line);
            assert!(matches!(fate, Fate::Taken | Fate::Lost), "{fate:?}");
        } else {
            #[cfg(feature = "overhearing")]
            self.nodes.with(self.now_us, arrival.to, |node, now| {
                let (from, message) = Frame::open(&line).expect("only a radio overhears");
                node.handle_overheard(now, from, message).expect("the sender is a member");
            });
        }
        self.transmit(arrival.to);
    }

    fn transmit(&mut self, from: usize) {
        #[cfg(feature = "waits")]
        if self.waiting[from] {
            let is_over = self.nodes.with(self.now_us, from, |node, now| node.may_power_down(now, &[&self.ids[0]]));
            self.waiting[from] = is_over == Some(false);
        }
        let mut line = Vec::new();
        while let Some(Transmit::Gossip(peer)) = self.nodes.poll_transmit(self.now_us, from, &mut line) {
            let (to, bytes) = (peer.at(), Frame::open(&line).map_or(line.len(), |(_, message)| message.len()));
            if from < self.scenario.writers() {
                self.messages += 1;
                self.bytes += bytes as u64;
            }
            let payload = (to, Rc::from(line.trim_ascii_end()));
            let listeners = if self.scenario.overhears { self.scenario.nodes } else { 0 };
            for receiver in (0..listeners).filter(|at| *at != from && *at != to).chain([to]) {
                self.network.send(self.now_us, from, receiver, bytes, payload.clone());
            }
        }
    }
}
