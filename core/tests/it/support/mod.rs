//! Clusters of heap nodes, with helpers for client operations and assertions. `rumormill-sim` provides the nodes,
//! network and time.

pub(crate) mod disk;
pub(crate) mod one;
pub(crate) mod wrapped;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::{Deref, DerefMut};
use std::panic::RefUnwindSafe;
use std::path::Path;

pub(crate) use rumormill_core::Protocol;
use rumormill_core::data_type::Application;
use rumormill_core::gossip::Rule;
use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Config, ConfigError, Member, Node, Options, Strategy};
pub(crate) use rumormill_sim::seeds::{assert_rare, reseed, sample, seeds};
use rumormill_sim::{Cluster, Delay, Delivery, Links, Seat, State};

/// The root of the repository.
pub(crate) fn repository() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// How a node is told of its members when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// `init` lists all members, as in Maelstrom.
    Listed,
    /// `init` lists only the node itself, as in the service and the library. The node is admitted by a member, or finds
    /// the members in its log.
    Alone,
}

impl Start {
    pub(crate) const ALL: [Self; 2] = [Self::Listed, Self::Alone];
}

/// The default options, except that a peer's change is confirmed before it is saved, as in the node and the service.
pub(crate) fn server_options(config: Config) -> Options {
    let mut options = Options::new(config);
    options.saves_before_sending = false;
    options
}

/// A node with these capacities, and otherwise [`server_options`].
pub(crate) fn node_with_limits<S: Application>(config: Config, limits: Limits) -> Result<Node<S>, ConfigError> {
    let mut options = server_options(config);
    options.limits = Some(limits);
    Node::with_options(options)
}

/// The options of a node that purges every confirmed tombstone, as other nodes do beyond the newest ones.
pub(crate) fn purging(config: Config, limits: Limits) -> Options {
    let mut options = server_options(config);
    options.limits = Some(limits);
    options.keeps_tombstones = false;
    options
}

/// The limits of a simulated node. They are small, so that thousands of nodes fit into memory.
pub(crate) fn limits(nodes: usize) -> Limits {
    Limits {
        nodes,
        rows: nodes * 4,
        known_peers: nodes,
        values: 8_192,
        set_text_bytes: 8_192,
        dense_values: 8_192,
        keys: 64,
        text_bytes: 16,
        store_text_bytes: 8_192,
        id_bytes: 8,
        rumors: 256,
        events: 32,
        payload_bytes: 1_024,
        staged_bytes: 0,
        held_replies: 0,
        changing_members: 1,
        clients: 1,
        relay: 1,
    }
}

/// SplitMix64, the test's own random generator, independent of those of the network and the nodes.
#[derive(Clone, Debug)]
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn new(seed: u64) -> Self {
        Self(reseed(seed))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        rumormill_core::id::mix(self.0)
    }

    /// A number in `0..bound`.
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    /// One of the items, which takes one draw.
    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len() as u64) as usize]
    }

    /// Shuffles the items, by the method of Fisher and Yates.
    pub(crate) fn shuffle<T>(&mut self, items: &mut [T]) {
        for at in (1..items.len()).rev() {
            let other = self.below(at as u64 + 1) as usize;
            items.swap(at, other);
        }
    }

    pub(crate) fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1_000) < per_mille
    }
}

/// Every message arrives once, after 100 ms.
pub(crate) const CALM: Links = Links {
    delay: Delay::Constant(100_000),
    loss: 0.0,
    duplicates: 0.0,
    bytes_per_second: None,
    delivery: Delivery::Precise,
};

/// Messages take up to 250 ms and overtake each other. Three in ten are lost, and one in ten is duplicated.
pub(crate) const HOSTILE: Links =
    Links { delay: Delay::Uniform { least_us: 1_000, most_us: 250_000 }, loss: 0.3, duplicates: 0.1, ..CALM };

/// A cluster of diskless nodes. It dereferences to the simulator's [`Cluster`].
pub(crate) struct Sim {
    cluster: Cluster<Member<Heap>>,
    pub(crate) rng: Rng,
    /// Rules that are disabled on all nodes, even after a restart.
    without: Vec<Rule>,
    options: Vec<Options>,
    /// The id of the last client request.
    msg_id: u64,
}

impl Deref for Sim {
    type Target = Cluster<Member<Heap>>;

    fn deref(&self) -> &Self::Target {
        &self.cluster
    }
}

impl DerefMut for Sim {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.cluster
    }
}

/// Creates the node for this seat, in the incarnation from its configuration.
fn joined(seat: Seat<'_>, options: Options) -> Member<Heap> {
    Member::join_with_options(options, seat.id, seat.ids(), seat.now).unwrap()
}

impl Sim {
    pub(crate) fn new(nodes: usize, seed: u64, links: Links, config: Config) -> Self {
        Self::with_limits(nodes, seed, links, config, limits(nodes))
    }

    pub(crate) fn with_limits(nodes: usize, seed: u64, links: Links, config: Config, limits: Limits) -> Self {
        let mut options = server_options(config);
        options.limits = Some(limits);
        Self::with_options(nodes, seed, links, options)
    }

    pub(crate) fn with_options(nodes: usize, seed: u64, links: Links, options: Options) -> Self {
        let seed = reseed(seed);
        let mut options = vec![options; nodes];
        for (at, options) in (0..).zip(&mut options) {
            options.config.seed = seed ^ at;
            options.config.incarnation = 1_000_000 + at;
        }

        let cluster = Cluster::new(nodes, links, seed, |seat| joined(seat, options[seat.at]));
        Self { cluster, rng: Rng(seed), without: Vec::new(), options, msg_id: 0 }
    }

    /// Replaces a node by one with these options.
    pub(crate) fn start_with(&mut self, at: usize, options: Options) {
        self.cluster.start(at, |seat| joined(seat, options));
        let without = self.without.clone();
        self.switch_off_at(at, &without);
    }

    /// Disables rules on all nodes, including those that start later.
    pub(crate) fn switch_off(&mut self, rules: &[Rule]) {
        self.without.extend_from_slice(rules);
        for at in 0..self.len() {
            self.switch_off_at(at, rules);
        }
    }

    fn switch_off_at(&mut self, at: usize, rules: &[Rule]) {
        self.with(at, |node, _| {
            for rule in rules {
                node.switch_off(*rule);
            }
        });
    }

    /// Crashes and restarts the process. Its state is lost, and it starts a new epoch unless `incarnation` says
    /// otherwise.
    pub(crate) fn restart(&mut self, at: usize, incarnation: Option<u64>) {
        let config = &mut self.options[at].config;
        config.incarnation = incarnation.unwrap_or(config.incarnation + 1_000);
        self.start_with(at, self.options[at]);
    }

    /// Replaces a node by one with other capacities, from the start.
    pub(crate) fn replace(&mut self, at: usize, limits: Limits) {
        let mut options = self.options[at];
        options.limits = Some(limits);
        self.start_with(at, options);
    }

    /// Partitions `side` from the other nodes. With the given chance, only the messages from `side` are blocked.
    pub(crate) fn partition_or_mute(&mut self, side: &[usize], rng: &mut Rng, mute_per_mille: u64) {
        if rng.chance(mute_per_mille) { self.mute(side) } else { self.partition(side) }
    }

    /// Sends a client request without delay. Returns the reply as JSON.
    pub(crate) fn ask(&mut self, at: usize, body: &str) -> serde_json::Value {
        self.msg_id += 1;
        let line = format!(r#"{{"src":"c1","dest":"n{at}","body":{{{body},"msg_id":{}}}}}"#, self.msg_id);
        let reply = self.deliver(at, line.as_bytes()).unwrap().unwrap_or_else(|| panic!("no reply to {line}"));
        serde_json::from_str(&reply).unwrap()
    }

    /// Sends a `broadcast` request, which the node may refuse.
    pub(crate) fn broadcast(&mut self, at: usize, value: impl Display) {
        self.ask(at, &format!(r#""type":"broadcast","message":{value}"#));
    }

    /// Sends an `add` request, which the node may refuse.
    pub(crate) fn add(&mut self, at: usize, delta: i64) {
        self.ask(at, &format!(r#""type":"add","delta":{delta}"#));
    }

    /// How many of the changes of the current incarnation of `writer` are on node `at`.
    pub(crate) fn frontier(&self, at: usize, writer: usize) -> u64 {
        let rows = &self.node(at).replica().causality.rows;
        let row = rows.find(self.node(writer).me(), self.node(writer).incarnation());
        row.map_or(0, |row| rows.get(row).frontier)
    }

    /// Runs for `ms` milliseconds, and returns how many messages the nodes have sent meanwhile.
    pub(crate) fn count_messages_for_ms(&mut self, ms: u64) -> u64 {
        messages_during(self, |sim| sim.run_for_ms(ms))
    }

    /// How many messages each node has sent.
    pub(crate) fn sent_by(&self) -> Vec<u64> {
        self.traffic().iter().map(|node| node.sent).collect()
    }

    /// Returns the most messages of one group within any second. `group_of` assigns the groups by sender and receiver.
    /// Needs [`Cluster::keep_log`].
    pub(crate) fn worst_second<K: Ord>(&self, group_of: impl Fn(usize, usize) -> K) -> usize {
        let mut times_us: BTreeMap<K, Vec<u64>> = BTreeMap::new();
        for sent in self.log() {
            times_us.entry(group_of(sent.from, sent.to)).or_default().push(sent.at_us);
        }

        times_us.values().map(|times_us| most_within_a_second(times_us)).max().unwrap_or(0)
    }

    /// Asserts that a converged cluster falls silent within 300 s, unless loss alone keeps a poll going.
    ///
    /// A poll is repeated every 30 s, and [`HOSTILE`] loses half of the round trips, so some seeds exceed any deadline.
    /// Such a cluster must have backed off, and must fall silent as soon as the loss ends.
    #[must_use]
    pub(crate) fn fall_silent_despite_loss(&mut self) -> Silence {
        const TWO_POLLS_MS: u64 = 75_000;

        self.run_for_ms(300_000 - TWO_POLLS_MS);
        let messages = self.count_messages_for_ms(TWO_POLLS_MS);
        if self.is_silent() {
            return Silence::DespiteLoss;
        }

        assert!(messages <= 4 * self.len() as u64, "{messages} messages in {TWO_POLLS_MS} ms: {}", self.summary());
        self.links_mut().loss = 0.0;
        self.fall_silent(TWO_POLLS_MS);
        Silence::AfterLossEnded
    }

    /// Asserts that all nodes have the same state, not just the same digest.
    pub(crate) fn assert_equal_states(&self) {
        let first = State::of(self.node(0));
        for (at, node) in self.nodes().enumerate() {
            let state = State::of(node);
            assert!(state == first, "n{at} differs: {}: {}", state.against(&first), self.summary());
            assert_eq!(node.digest(), self.node(0).digest());
        }
    }
}

/// The largest number of these ascending times that fall within one second.
fn most_within_a_second(times_us: &[u64]) -> usize {
    let count_from = |first: usize| {
        let end_us = times_us[first] + 1_000_000;
        times_us[first..].iter().take_while(|at_us| **at_us < end_us).count()
    };
    (0..times_us.len()).map(count_from).max().unwrap_or(0)
}

/// Each strategy with each of these cases.
pub(crate) fn each_strategy_with<T>(cases: impl IntoIterator<Item = T> + Clone) -> impl Iterator<Item = (Strategy, T)> {
    Strategy::ALL.into_iter().flat_map(move |strategy| cases.clone().into_iter().map(move |case| (strategy, case)))
}

/// The number of messages between nodes while `run` runs.
pub(crate) fn messages_during(sim: &mut Sim, run: impl FnOnce(&mut Sim)) -> u64 {
    let before = sim.counts().sent;
    run(sim);
    sim.counts().sent - before
}

/// Runs a broadcast, an addition or a write at a random node. Returns the number that it adds to the counter.
pub(crate) fn operate(sim: &mut Sim, rng: &mut Rng, op: u64) -> i128 {
    let at = rng.below(sim.len() as u64) as usize;
    match rng.below(8) {
        0..=3 => {
            let value = if rng.chance(700) { format!("{op}") } else { format!("\"v{}\"", rng.below(60)) };
            sim.ask(at, &format!(r#""type":"broadcast","message":{value}"#));
        }
        4 | 5 => {
            let delta = rng.below(200) as i64 - 100;
            sim.ask(at, &format!(r#""type":"add","delta":{delta}"#));
            return i128::from(delta);
        }
        _ => {
            let key = rng.below(10);
            sim.ask(at, &format!(r#""type":"write","key":"k{key}","value":{op}"#));
        }
    }
    0
}

/// When a cluster on lossy links has fallen silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Silence {
    DespiteLoss,
    AfterLossEnded,
}

/// Runs a test for `count` seeds, and reports the one that fails.
pub(crate) fn for_seeds(count: u64, run: impl Fn(u64) + RefUnwindSafe) {
    map_seeds(count, run);
}

/// Like [`for_seeds`], and asserts that loss rarely keeps the cluster from falling silent.
pub(crate) fn for_lossy_seeds(count: u64, run: impl Fn(u64) -> Silence + RefUnwindSafe) {
    let is_met = map_seeds(count, run).into_iter().map(|silence| silence == Silence::AfterLossEnded);
    assert_rare("loss has kept the polls or probes from ending", 0.02, is_met);
}

fn map_seeds<T>(count: u64, run: impl Fn(u64) -> T + RefUnwindSafe) -> Vec<T> {
    let run_and_report = |seed| {
        std::panic::catch_unwind(|| run(seed)).unwrap_or_else(|panic| {
            eprintln!("failing seed: {seed}");
            std::panic::resume_unwind(panic)
        })
    };
    seeds(count).map(run_and_report).collect()
}

/// Runs mixed operations on random nodes, with changing partitions, some of them one-way. `partitions` draws the number
/// of concurrent partitions; with several, reachability is not transitive. Returns the expected value of the counter.
pub(crate) fn abuse(sim: &mut Sim, ops: u64, mean_gap_us: u64, partitions: impl Fn(&mut Rng) -> u64) -> i128 {
    let mut rng = Rng(sim.rng.next());
    let mut total = 0;
    let mut repartition_at_us = sim.now_us();

    for op in 0..ops {
        let at_us = sim.now_us() + rng.below(2 * mean_gap_us);
        sim.run_until(at_us);

        if sim.now_us() >= repartition_at_us {
            repartition_at_us = sim.now_us() + rng.below(4_000_000);
            sim.heal();
            for _ in 0..partitions(&mut rng) {
                let side: Vec<usize> = (0..sim.len()).filter(|_| rng.chance(400)).collect();
                sim.partition_or_mute(&side, &mut rng, 250);
            }
        }

        total += operate(sim, &mut rng, op);
    }
    total
}

/// The configuration of a property test, with a sample of the usual cases.
pub(crate) fn seeded() -> proptest::test_runner::Config {
    let usual = proptest::test_runner::Config::default();
    let cases = sample(usual.cases.into()) as u32;
    let rng_seed = proptest::test_runner::RngSeed::Fixed(reseed(0));
    proptest::test_runner::Config { cases, rng_seed, failure_persistence: None, max_shrink_iters: 2_000, ..usual }
}

/// A node's configuration with its seed for this run.
pub(crate) fn reseeded(config: Config) -> Config {
    Config { seed: reseed(config.seed), ..config }
}
