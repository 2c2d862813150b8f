//! The reply to Maelstrom's `read` on nodes without a configured workload.

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Config, Node};
use rumormill_sim::{Cluster, Delay, Disk, Links};
use serde_json::{Value as Json, json};

use crate::support::for_seeds;
use crate::support::one::One;
use crate::support::server_options;

type Sim = Cluster<Node<Heap>>;

const NODES: usize = 4;
/// Maelstrom numbers the messages of a run from 0. This is the last `init`, if all others have been answered.
const LAST_FIRST_START_ID: u64 = 2 * (NODES as u64 - 1);
/// The earliest `init` after each node has answered `init` and `topology`.
const RESTART_ID: u64 = 4 * NODES as u64;
const REQUEST_ID: u64 = 1_000;
const TEMPORARILY_UNAVAILABLE: u64 = 11;

#[derive(Clone, Copy, Debug)]
enum Workload {
    Broadcast,
    GSet,
    Counter,
}

impl Workload {
    const ALL: [Self; 3] = [Self::Broadcast, Self::GSet, Self::Counter];

    fn change(self, number: u64) -> Json {
        match self {
            Self::Broadcast => json!({"type": "broadcast", "message": number}),
            Self::GSet => json!({"type": "add", "element": number}),
            Self::Counter => json!({"type": "add", "delta": 1}),
        }
    }

    /// The number of changes in a reply to `read`, if the reply has this workload's form.
    fn count(self, reply: &Json) -> Option<u64> {
        match self {
            Self::Broadcast => Some(reply["messages"].as_array()?.len() as u64),
            Self::GSet => Some(reply["value"].as_array()?.len() as u64),
            Self::Counter => reply["value"].as_u64(),
        }
    }
}

/// Nodes with disks, whose messages are reordered and lost.
fn cluster(seed: u64, init_id: u64) -> Sim {
    let links = Links { delay: Delay::Uniform { least_us: 1_000, most_us: 300_000 }, loss: 0.3, ..Links::default() };
    let mut cluster = Sim::vacant((0..NODES).map(|at| format!("n{at}")), links, seed);
    for at in 0..NODES {
        cluster.set_disk(at, Disk::new(1_000, seed));
    }
    start_all(&mut cluster, init_id);
    cluster
}

fn start_all(cluster: &mut Sim, init_id: u64) {
    let ids = cluster.ids().to_vec();
    for at in 0..NODES {
        cluster.start(at, |seat| {
            let mut options = server_options(seat.config(Config { durable: true, ..Config::default() }));
            options.limits = Some(Limits { nodes: NODES, values: 1_024, keys: 64, ..Heap::LIMITS });
            let mut node = Node::with_options(options).unwrap();

            let init = json!({"type": "init", "node_id": seat.id, "node_ids": ids});
            node.handle_line(seat.now, line(init_id, seat.id, init).as_bytes()).unwrap();
            node
        });
    }
    cluster.run_for_ms(100);
}

/// A request in Maelstrom's envelope.
fn line(id: u64, dest: &str, mut body: Json) -> String {
    body["msg_id"] = json!(1);
    json!({"id": id, "src": "c1", "dest": dest, "body": body}).to_string()
}

/// Returns the body of the reply, or null if it waits for the disk.
fn ask(cluster: &mut Sim, at: usize, body: Json) -> Json {
    let line = line(REQUEST_ID, &cluster.ids()[at], body);
    let reply = cluster.deliver(at, line.as_bytes()).unwrap();
    reply.map_or(Json::Null, |reply| serde_json::from_str::<Json>(&reply).unwrap()["body"].take())
}

fn read_all(cluster: &mut Sim) -> Vec<Json> {
    (0..NODES).map(|at| ask(cluster, at, json!({"type": "read"}))).collect()
}

#[test]
fn a_read_that_begins_a_run_gets_the_reply_of_a_counter() {
    for reply in read_all(&mut cluster(1, LAST_FIRST_START_ID)) {
        assert_eq!(Workload::Counter.count(&reply), Some(0), "{reply}");
    }
}

#[test]
fn a_read_without_any_evidence_is_refused_after_a_restart() {
    for reply in read_all(&mut cluster(1, RESTART_ID)) {
        assert_eq!(reply["code"], TEMPORARILY_UNAVAILABLE, "{reply}");
    }
}

#[test]
fn after_a_restart_no_read_gets_the_reply_of_another_workload() {
    const CHANGES: u64 = 20;

    for_seeds(10, |seed| {
        for workload in Workload::ALL {
            let mut rng = XorShiftRng::seed_from_u64(seed);
            let mut cluster = cluster(seed, RESTART_ID);

            // Only two nodes get requests that reveal the workload.
            for number in 0..CHANGES {
                ask(&mut cluster, rng.random_range(0..2), workload.change(number));
                cluster.run_for_ms(rng.random_range(0..150));

                for reply in read_all(&mut cluster) {
                    let is_refused = reply["code"] == TEMPORARILY_UNAVAILABLE;
                    assert!(is_refused || workload.count(&reply).is_some(), "{workload:?}: {reply}");
                }
            }
            cluster.run_for_ms(60_000);
            let before_restart = read_all(&mut cluster);

            // Afterwards, the disks have the only evidence.
            for at in 0..NODES {
                cluster.crash(at);
            }
            start_all(&mut cluster, RESTART_ID);

            for reply in before_restart.into_iter().chain(read_all(&mut cluster)) {
                assert_eq!(workload.count(&reply), Some(CHANGES), "{workload:?}: {reply}");
            }
        }
    });
}

#[test]
fn a_value_behind_a_gap_does_not_reveal_the_workload() {
    let mut one = One::new(Config::default(), &[]);
    one.join("n1", &["n1", "n2"]);
    let read = line(REQUEST_ID, "n1", json!({"type": "read"}));

    // The missing first change could be the mark of `g-set`.
    one.receive("n2", r#""inc":1,"data":[["n2@1",1,20]]"#);
    assert_eq!(one.values(), 1);
    assert_eq!(one.line(&read).unwrap()["body"]["code"], TEMPORARILY_UNAVAILABLE);

    one.receive("n2", r#""inc":1,"data":[["n2@1",0,10]]"#);
    assert_eq!(one.line(&read).unwrap()["body"]["messages"], json!([20, 10]));
}

#[test]
fn a_rejected_element_leaves_no_trace() {
    let mut one = One::new(Config::default(), &[]);
    one.join("n1", &["n1"]);

    let reply = one.line(&line(REQUEST_ID, "n1", json!({"type": "add", "element": [1]}))).unwrap();

    assert_eq!(reply["body"]["code"], 12);
    assert_eq!(one.node().member().unwrap().store().map.len(), 0);
}
