//! The plain map with the default options: resets of counters, removals and TTLs across restarts, and the space of tombstones.
//!
//! This file has the cluster that the tests share. Like the programs, its nodes take their incarnations from their wall
//! clocks.

mod counters;
mod expiry;
mod removals;
mod space;

use std::ops::{Deref, DerefMut};

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Config, Member, Node, Operation, OperationError, Options, Receipt, Strategy, Value};
use rumormill_sim::{Cluster, Disk, Links};

use crate::support::{CALM, limits, reseed, server_options};

const KEYS: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Storage {
    Memory,
    Disk,
}

struct Nodes {
    cluster: Cluster<Node<Heap>>,
    options: Options,
}

impl Deref for Nodes {
    type Target = Cluster<Node<Heap>>;

    fn deref(&self) -> &Self::Target {
        &self.cluster
    }
}

impl DerefMut for Nodes {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.cluster
    }
}

impl Nodes {
    fn new(count: usize, storage: Storage) -> Self {
        Self::with_links(count, storage, Strategy::Rumor, CALM, 1)
    }

    fn with_links(count: usize, storage: Storage, strategy: Strategy, links: Links, seed: u64) -> Self {
        let durable = storage == Storage::Disk;
        let mut options = server_options(Config { strategy, durable, ..Config::default() });
        options.limits = Some(Limits {
            keys: KEYS,
            rows: 512,
            text_bytes: 96,
            store_text_bytes: 1 << 16,
            staged_bytes: 1 << 16,
            held_replies: 1_024,
            ..limits(count)
        });

        let ids = (0..count).map(|at| format!("n{at}"));
        let mut nodes = Self { cluster: Cluster::vacant(ids, links, reseed(seed)), options };
        for at in 0..count {
            if durable {
                nodes.set_disk(at, Disk::new(2_000, reseed(seed)));
            }
            nodes.restart(at);
        }

        nodes.converge(120_000);
        nodes
    }

    /// Starts a node. A process that was running is killed.
    fn restart(&mut self, at: usize) {
        let mut options = self.options;
        self.crash(at);
        self.start(at, |seat| {
            options.config = Config { incarnation: seat.now.wall_us.unwrap_or(0), ..seat.config(options.config) };
            let mut node = Node::with_options(options).unwrap();

            let body = serde_json::json!({"type": "init", "msg_id": 1, "node_id": seat.id, "node_ids": Vec::from_iter(seat.ids())});
            let init = serde_json::json!({"src": "c0", "dest": seat.id, "body": body});
            node.handle_line(seat.now, init.to_string().as_bytes()).unwrap();
            node
        });

        // A Maelstrom node stays silent until its first request.
        self.with(at, |node, now| _ = node.member_mut().unwrap().read_key(now, Value::Int(0)));
    }

    fn member(&self, at: usize) -> &Member<Heap> {
        self.node(at).member().unwrap()
    }

    fn members(&self) -> impl Iterator<Item = &Member<Heap>> {
        self.nodes().map(|node| node.member().unwrap())
    }

    fn try_execute(&mut self, at: usize, operation: Operation<'_>) -> Result<Receipt, OperationError> {
        self.with(at, |node, now| node.member_mut().unwrap().execute(now, operation))
    }

    fn execute(&mut self, at: usize, operation: Operation<'_>) -> Receipt {
        self.try_execute(at, operation).unwrap()
    }
}
