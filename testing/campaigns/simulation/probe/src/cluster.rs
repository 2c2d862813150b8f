//! The simulated cluster of a scenario.

use rumormill_core::data_type::Application;
use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Member, Strategy};
use rumormill_sim::{Delay, Frame, Links, Speaker};

use crate::scenario::Scenario;

const FRAME_BYTES: usize = 222;
/// The heap's capacities on a radio. Its default strings would not fit into a frame.
const SENSOR: Limits =
    Limits { nodes: 25, rows: 100, known_peers: 25, values: 64, keys: 2_500, rumors: 8, id_bytes: 3, ..Limits::LEAST };

pub(crate) struct Cluster<S: Application> {
    scenario: Scenario,
    sim: rumormill_sim::Cluster<Speaker<S>>,
    /// For each node, whether it is waiting for node 0 to confirm its changes.
    waiting: Vec<bool>,
}

/// What the writers have sent since the start.
pub(crate) struct Sent {
    pub(crate) messages: u64,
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
        let ids = (0..scenario.nodes).map(|at| format!("s{at:0digits$}"));
        let mut sim = rumormill_sim::Cluster::vacant(ids, links, seed);
        if scenario.overhears {
            sim.let_nodes_overhear();
        }

        let mut cluster = Self { scenario, sim, waiting: vec![false; scenario.nodes] };
        cluster.partition(|_| true);
        (0..scenario.nodes).for_each(|at| cluster.start(at));
        cluster
    }

    pub(crate) fn start(&mut self, at: usize) {
        let Scenario { is_radio, is_fixed, relay_ms, .. } = self.scenario;
        let mut config = Config::default();
        if relay_ms > 0 {
            config.strategy = Strategy::Relay;
            config.gossip_interval_ms = Some(relay_ms);
        }
        if is_radio {
            self.sim.set_clock(at, None);
        }
        let limits = if is_radio && !is_fixed { SENSOR } else { S::LIMITS };
        let is_compact: fn(&str) -> bool = if is_radio { |_| true } else { |_| false };

        let ids = self.sim.ids().to_vec();
        self.sim.start(at, |seat| {
            let config = Config { incarnation: seat.life, seed: seat.seed, ..config };
            let member = Member::join_with_limits(config, limits, seat.id, ids.iter().map(String::as_str), seat.now);
            Speaker::new(member.expect("the settings are valid"), is_compact, FRAME_BYTES)
        });
    }

    pub(crate) fn crash(&mut self, at: usize) {
        self.sim.crash(at);
    }

    /// Leaves only those links of the layout whose ends are on the same side.
    pub(crate) fn partition(&mut self, side: impl Fn(usize) -> bool) {
        let (Scenario { nodes, in_range, .. }, cuts) = (self.scenario, self.sim.cuts_mut());
        cuts.clear();
        for from in 0..nodes {
            (0..nodes).filter(|to| side(from) != side(*to) || !in_range(from, *to)).for_each(|to| cuts.add(from, to));
        }
    }

    pub(crate) fn member(&self, at: usize) -> &Member<S> {
        self.sim.node(at)
    }

    pub(crate) fn update(&mut self, at: usize, change: Change<'_>) {
        self.sim.with(at, |node, now| node.update(now, change)).expect("the storage has capacity");
    }

    /// Makes a change. The node calls `may_power_down` before it sends, and after each input until that returns true.
    pub(crate) fn update_and_wait(&mut self, at: usize, change: Change<'_>) {
        self.poll_wait(at, Some(change));
    }

    fn poll_wait(&mut self, at: usize, change: Option<Change<'_>>) {
        let gateway = self.sim.ids()[0].clone();
        let is_over = self.sim.with(at, |node, now| {
            if let Some(change) = change {
                node.update(now, change).expect("the storage has capacity");
            }
            node.may_power_down(now, &[&gateway])
        });
        self.waiting[at] = !is_over;
    }

    pub(crate) fn is_waiting(&self, at: usize) -> bool {
        self.waiting[at]
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.sim.now_us() / 1_000
    }

    pub(crate) fn sent(&self) -> Sent {
        let writers = &self.sim.traffic()[..self.scenario.writers()];
        let messages = writers.iter().map(|node| node.sent).sum();
        let bytes: u64 = writers.iter().map(|node| node.sent_bytes).sum();

        // A radio does not carry the simulator's framing.
        let framing = if self.scenario.is_radio { Frame::len(&self.sim.ids()[0]) as u64 } else { 0 };
        Sent { messages, bytes: bytes - messages * framing }
    }

    pub(crate) fn run_for_ms(&mut self, ms: u64) {
        let end_us = self.sim.now_us() + ms * 1_000;
        while let Some(at) = self.sim.step(end_us) {
            if self.waiting[at] {
                self.poll_wait(at, None);
            }
        }
        self.sim.run_until(end_us);
    }
}
