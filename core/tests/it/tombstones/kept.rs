//! A node with `Options::keeps_tombstones` keeps its newest tombstones, in space of their own.

mod faults;
mod space;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Change, Config, Member, Node, Options, Protocol, Strategy, Value};
use rumormill_sim::{Cluster, Disk, Joined as _};
use serde_json::{Value as Json, json};

use crate::support::{CALM, limits, reseed, server_options};

const KEYS: usize = 64;
/// The most tombstones that have space of their own.
const KEPT: usize = 4 * KEYS;
/// More deletions than a node keeps.
const MANY: i64 = 300;
/// Far more than a calm cluster needs to converge.
const RECOVERY_MS: u64 = 60_000;

/// The options of the program `rumormill`, with a small store.
fn options(strategy: Strategy) -> Options {
    let mut options = server_options(Config { strategy, gossip_interval_ms: Some(20), ..Config::default() });
    options.limits = Some(Limits { keys: KEYS, rows: 64, staged_bytes: 4_096, held_replies: 64, ..limits(3) });
    options
}

fn with_limits(mut options: Options, change: impl FnOnce(&mut Limits)) -> Options {
    change(options.limits.as_mut().unwrap());
    options
}

fn with_disk(mut options: Options) -> Options {
    options.config.durable = true;
    options
}

/// Nodes that can restart with other options. Each has a disk if the first options ask for one.
struct Nodes {
    cluster: Cluster<Node<Heap>>,
}

impl Nodes {
    fn new(count: usize, options: Options) -> Self {
        let ids = (0..count).map(|at| format!("n{at}"));
        let mut nodes = Self { cluster: Cluster::vacant(ids, CALM, reseed(1)) };
        for at in 0..count {
            if options.config.durable {
                nodes.cluster.set_disk(at, Disk::new(1_000, reseed(1)));
            }
            nodes.start(at, options);
        }

        nodes.settle();
        nodes
    }

    fn start(&mut self, at: usize, options: Options) {
        self.cluster.start(at, |seat| seat.node_with_options(options));
    }

    fn settle(&mut self) {
        self.cluster.run_for_ms(RECOVERY_MS);
    }

    fn member(&self, at: usize) -> &Member<Heap> {
        self.cluster.node(at).member().unwrap()
    }

    /// Returns whether the node has accepted the change.
    fn try_update(&mut self, at: usize, change: Change<'_>) -> bool {
        self.cluster.with(at, |node, now| node.member_mut().unwrap().update(now, change).is_ok())
    }

    fn write(&mut self, at: usize, key: i64, value: i64) {
        assert!(self.try_update(at, write(key, value)), "n{at} has rejected the key {key}");
    }

    fn delete(&mut self, at: usize, key: i64) {
        assert!(self.try_update(at, Change::Delete { key: Value::Int(key) }), "n{at} has not deleted the key {key}");
    }

    /// Creates and deletes each key, with time for the disk and the peers in between.
    fn churn(&mut self, at: usize, keys: impl IntoIterator<Item = i64>) {
        for key in keys {
            self.write(at, key, 1);
            self.cluster.run_for_ms(50);
            self.delete(at, key);
            self.cluster.run_for_ms(50);
        }
    }

    /// Sends a request to a node without a disk, and returns the body of its reply.
    fn ask(&mut self, at: usize, mut body: Json) -> Json {
        body["msg_id"] = json!(1);
        let line = json!({"src": "c1", "dest": format!("n{at}"), "body": body});

        let reply = self.cluster.deliver(at, line.to_string().as_bytes()).unwrap().unwrap();
        serde_json::from_str::<Json>(&reply).unwrap()["body"].take()
    }

    fn read(&self, at: usize, key: i64) -> Option<Value<'_>> {
        self.member(at).store().map.get(Value::Int(key)).map(|(value, _)| value)
    }

    /// The number of tombstones on each running node.
    fn tombstones(&self) -> Vec<usize> {
        self.cluster.nodes().map(|node| node.store().map.tombstones()).collect()
    }
}

fn write(key: i64, value: i64) -> Change<'static> {
    Change::Write { key: Value::Int(key), value: Value::Int(value) }
}

#[test]
fn the_newest_tombstones_stay_and_older_ones_are_purged() {
    for strategy in Strategy::ALL {
        let mut nodes = Nodes::new(3, options(strategy));

        nodes.churn(0, 0..MANY);
        nodes.settle();

        assert!(nodes.cluster.is_converged() && nodes.cluster.is_silent(), "{strategy:?}");
        for at in 0..3 {
            let map = &nodes.member(at).store().map;
            let kept: Vec<i64> = (0..MANY).filter(|key| map.stamp_us(Value::Int(*key)).is_some()).collect();
            assert_eq!(kept, Vec::from_iter(MANY - KEPT as i64..MANY), "{strategy:?}, n{at}");
        }
    }
}

#[test]
fn the_oldest_tombstones_are_purged_first_after_a_catch_up() {
    for strategy in Strategy::ALL {
        let mut nodes = Nodes::new(3, options(strategy));
        // The writers take turns, so no order of rows is the order of the deletions.
        for key in 0..KEPT as i64 {
            nodes.churn(key as usize % 2, [key]);
        }
        nodes.settle();
        nodes.start(2, options(strategy));
        nodes.settle();

        nodes.churn(0, KEPT as i64..KEPT as i64 + 5);
        nodes.settle();

        let map = &nodes.member(2).store().map;
        let purged: Vec<i64> = (0..KEPT as i64).filter(|key| map.stamp_us(Value::Int(*key)).is_none()).collect();
        assert_eq!(purged, [0, 1, 2, 3, 4], "{strategy:?}");
    }
}

#[test]
fn stats_count_an_own_deletion_as_kept_once_all_members_have_confirmed_it() {
    let counts = |nodes: &mut Nodes, at| {
        let stats = nodes.ask(at, json!({"type": "stats"}))["stats"].take();
        json!({"waiting": stats["tombstones"], "kept": stats["kept_tombstones"]})
    };
    let mut nodes = Nodes::new(3, options(Strategy::Rumor));
    nodes.churn(0, 0..2);
    nodes.settle();
    assert_eq!(counts(&mut nodes, 0), json!({"waiting": 0, "kept": 2}));

    nodes.cluster.partition(&[2]);
    nodes.churn(0, 2..5);
    nodes.settle();
    assert_eq!(counts(&mut nodes, 0), json!({"waiting": 3, "kept": 2}));
    assert_eq!(counts(&mut nodes, 1), json!({"waiting": 0, "kept": 5}));

    nodes.cluster.heal();
    nodes.settle();
    assert_eq!(counts(&mut nodes, 0), json!({"waiting": 0, "kept": 5}));
}

#[test]
fn a_node_without_peers_reports_no_waiting_tombstone() {
    let mut nodes = Nodes::new(1, options(Strategy::Rumor));

    nodes.churn(0, 0..1);

    assert_eq!(nodes.member(0).stats().tombstones, 0);
    assert_eq!(nodes.member(0).store().map.kept_tombstones(), 1);
}

#[test]
fn a_node_without_the_option_purges_the_tombstones_that_it_fetches() {
    for strategy in Strategy::ALL {
        let mut nodes = Nodes::new(3, options(strategy));
        nodes.churn(0, 0..KEPT as i64);
        nodes.settle();
        (MANY..MANY + KEYS as i64).for_each(|key| nodes.write(1, key, 1));
        nodes.settle();

        let mut purging = options(strategy);
        purging.keeps_tombstones = false;
        nodes.start(2, purging);
        nodes.settle();

        assert!(nodes.cluster.is_converged() && nodes.cluster.is_silent(), "{strategy:?}");
        assert_eq!(nodes.tombstones(), [KEPT, KEPT, 0], "{strategy:?}");
        assert_eq!(nodes.member(2).store().map.len(), KEYS, "{strategy:?}");
    }
}

#[test]
fn a_full_store_with_kept_tombstones_is_converted_to_the_keyspace_whole() {
    let mut options = with_disk(options(Strategy::Rumor));
    let mut nodes = Nodes::new(3, options);
    nodes.churn(0, 0..KEPT as i64);
    for key in MANY..MANY + KEYS as i64 {
        nodes.write(1, key, 1);
        nodes.cluster.run_for_ms(50);
    }
    nodes.settle();

    options.protocol = Protocol::Keyspace;
    for at in 0..3 {
        nodes.start(at, options);
    }
    nodes.settle();

    assert_eq!([0, 1, 2].map(|at| nodes.member(at).store().map.len()), [KEYS; 3]);
    assert_eq!(nodes.tombstones(), [KEYS / 4; 3], "the keyspace keeps fewer");
}
