//! Hashes every message and every log batch of 200 small clusters. A refactoring must leave these hashes unchanged.
//!
//! Each run has client requests, message loss, partitions and restarts. Its seed determines the nodes' strategies,
//! whether they have disks, whether the membership changes, and which nodes use the compact format. After an intended
//! change of behavior, copy the new hashes from the failure message; the transcripts often show the change.

mod commands;
mod keyspace;

use std::cell::RefCell;
use std::rc::Rc;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Batch, Config, Node, Now, Strategy, Transmit};
use rumormill_sim::{Cluster, Condition, Disk, Machine};

use crate::support::node_with_limits;
use crate::support::wrapped::{Wrapped, Wrapper, poll_compact};
use crate::support::{self, HOSTILE, Rng};

const SEEDS: u64 = 200;
/// The number of initial members. In some runs one more joins.
const NODES: usize = 4;
/// The number of samples. The runs of a sample share their strategies, whether they have disks, and whether the
/// membership changes.
const SAMPLES: usize = 12;

/// The hash of each sample.
const EXPECTED: [u64; SAMPLES] = [
    0x36caa23ca7a01bd2,
    0x3068941692732b61,
    0x9e4f07f87b62c78a,
    0x1180732ddce16a26,
    0x45cf617dc6be050a,
    0xba6e9ba7f59cbae8,
    0xdc7ef4cb55a8f027,
    0xc6752174bd3634ac,
    0xdc18e70cb7afc610,
    0x00efeb4158772e9d,
    0x64fb92fad302fcb0,
    0xdc9d49a9583a2b94,
];

/// FNV-1a.
#[derive(Debug)]
struct Hash(u64);

impl Hash {
    fn shared() -> Rc<RefCell<Self>> {
        Rc::new(RefCell::new(Self(0xcbf2_9ce4_8422_2325)))
    }

    fn add(&mut self, bytes: &[u8]) {
        let length = (bytes.len() as u64).to_be_bytes();
        for byte in length.iter().chain(bytes) {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}

/// A node that adds all its output to the hash of its run.
struct Recorded {
    node: Node<Heap>,
    hash: Rc<RefCell<Hash>>,
    is_compact: bool,
}

impl Recorded {
    fn record(&self, now: Now, what: &impl std::fmt::Debug, bytes: &[u8]) {
        let mut hash = self.hash.borrow_mut();
        hash.add(format!("{} {what:?}", now.at.as_micros()).as_bytes());
        hash.add(bytes);
    }
}

impl Wrapper for Recorded {
    type Inner = Node<Heap>;

    fn inner(&self) -> &Node<Heap> {
        &self.node
    }

    fn inner_mut(&mut self) -> &mut Node<Heap> {
        &mut self.node
    }

    fn poll_transmit(&mut self, now: Now, line: &mut Vec<u8>) -> Option<Transmit> {
        let sent = if self.is_compact {
            poll_compact(&mut self.node, now, line)
        } else {
            Machine::poll_transmit(&mut self.node, now, line)
        };
        self.record(now, &sent, line);
        while let Some(event) = self.node.poll_event().map(|event| format!("{event:?}")) {
            self.hash.borrow_mut().add(event.as_bytes());
        }
        sent
    }

    fn poll_persist(&mut self, now: Now, bytes: &mut Vec<u8>) -> Option<Batch> {
        let batch = Machine::poll_persist(&mut self.node, now, bytes);
        self.record(now, &batch, bytes);
        batch
    }
}

/// One small cluster.
struct Run {
    cluster: Cluster<Wrapped<Recorded>>,
    hash: Rc<RefCell<Hash>>,
    rng: Rng,
    seed: u64,
    asked: u64,
}

impl Run {
    fn new(seed: u64, hash: &Rc<RefCell<Hash>>) -> Self {
        let cluster = Cluster::vacant((0..=NODES).map(|at| format!("n{at}")), HOSTILE, seed);
        let mut run = Self { cluster, hash: Rc::clone(hash), rng: Rng(seed), seed, asked: 0 };
        run.cluster.let_members_change();

        for at in 0..=NODES {
            if run.is_durable() {
                run.cluster.set_disk(at, Disk::new(30_000, seed ^ at as u64));
            }
        }
        for at in 0..NODES {
            run.start(at);
        }
        run
    }

    fn is_durable(&self) -> bool {
        self.seed / 3 % 2 == 1
    }

    fn members_change(&self) -> bool {
        self.seed / 6 % 2 == 1
    }

    /// Starts a node with the initial member list, or an additional node that knows only itself.
    fn start(&mut self, at: usize) {
        let strategy = match self.seed % 3 {
            0 => Strategy::Rumor,
            1 => Strategy::Relay,
            _ => Strategy::ALL[at % 2],
        };

        let config = Config { strategy, durable: self.is_durable(), events: true, ..Config::default() };
        let is_compact = (self.seed / SAMPLES as u64 + at as u64).is_multiple_of(3);
        let list = if at < NODES { r#""n0","n1","n2","n3""# } else { r#""n4""# };
        let hash = Rc::clone(&self.hash);

        self.cluster.start(at, |seat| {
            let mut node = node_with_limits(seat.config(config), limits()).unwrap();
            let body = format!(r#"{{"type":"init","msg_id":1,"node_id":"{}","node_ids":[{list}]}}"#, seat.id);
            let init = format!(r#"{{"src":"c0","dest":"{}","body":{body}}}"#, seat.id);
            node.handle_line(seat.now, init.as_bytes()).unwrap();
            Wrapped(Recorded { node, hash, is_compact })
        });
    }

    /// Sends a client request, and adds the reply to the hash.
    fn ask(&mut self, at: usize, body: &str) {
        self.asked += 1;
        let line = format!(r#"{{"src":"c1","dest":"n{at}","body":{{{body},"msg_id":{}}}}}"#, self.asked);
        let refused = self.cluster.deliver(at, line.as_bytes()).err();
        self.hash.borrow_mut().add(format!("{refused:?}").as_bytes());
    }

    fn operate(&mut self) {
        let at = self.rng.below(NODES as u64) as usize;
        let key = self.rng.below(6);
        let value = self.asked;
        let body = match self.rng.below(24) {
            0..=5 => format!(r#""type":"broadcast","message":{value}"#),
            6 => format!(r#""type":"broadcast","message":"text {value}""#),
            7 | 8 => format!(r#""type":"add","delta":{}"#, value as i64 - 9),
            9..=11 => format!(r#""type":"write","key":"k{key}","value":{value}"#),
            12 | 13 => format!(r#""type":"kv_delete","key":"k{key}""#),
            14 => format!(r#""type":"txn","txn":[["r","k{key}",null],["w","k{key}",{value}],["w",{key},"v"]]"#),
            15 => format!(r#""type":"kv_read","key":"k{key}""#),
            16 => format!(r#""type":"bench_write","key":"k{key}","value":{value}"#),
            17 => format!(r#""type":"gossip_sync","messages":[{key},{value},"x"]"#),
            18 => format!(r#""type":"configure","fanout":{},"gossip_interval_ms":{}"#, 1 + key % 3, 50 + 100 * key),
            19 if key == 0 => r#""type":"configure","strategy":"relay""#.to_owned(),
            19 => r#""type":"gossip_round""#.to_owned(),
            20 => r#""type":"generate""#.to_owned(),
            21 => r#""type":"members""#.to_owned(),
            22 => r#""type":"bench_report""#.to_owned(),
            _ => r#""type":"read""#.to_owned(),
        };
        self.ask(at, &body);
    }

    /// Injects faults between requests.
    fn disturb(&mut self) {
        let at = self.rng.below(NODES as u64) as usize;
        match self.rng.below(12) {
            0 => self.start(at),
            1 | 2 => self.cluster.partition(&[at]),
            3 => self.cluster.mute(&[at, 0]),
            4..=6 => self.cluster.heal(),
            7 => self.cluster.with_disk(at, |disk| disk.set_condition(Condition::Full)),
            8 => self.repair_disks(),
            9 if self.members_change() => {
                self.start(NODES);
                self.ask(at, r#""type":"join","node_id":"n4""#);
            }
            10 if self.members_change() => self.ask(at, r#""type":"leave""#),
            11 if self.members_change() => self.ask(at, r#""type":"remove","node_id":"n1""#),
            _ => {}
        }
    }

    fn repair_disks(&mut self) {
        for at in 0..NODES {
            self.cluster.with_disk(at, |disk| disk.set_condition(Condition::Works));
        }
    }

    fn go(mut self) {
        for _ in 0..12 {
            for _ in 0..5 {
                self.operate();
            }
            let ms = self.rng.below(400);
            self.cluster.run_for_ms(ms);
            self.disturb();
        }

        self.cluster.heal();
        self.repair_disks();
        self.cluster.run_for_ms(4_000);
    }
}

fn limits() -> Limits {
    Limits { staged_bytes: 2_048, held_replies: 16, rows: 64, changing_members: 1, ..support::limits(NODES + 2) }
}

#[test]
fn messages_and_log_batches_are_byte_identical() {
    let hashes: [u64; SAMPLES] = std::array::from_fn(|sample| {
        let hash = Hash::shared();
        for seed in (sample as u64..SEEDS).step_by(SAMPLES) {
            Run::new(seed, &hash).go();
        }
        let Hash(hash) = *hash.borrow();
        hash
    });

    assert!(hashes == EXPECTED, "the hashes are now {hashes:#018x?}");
}
