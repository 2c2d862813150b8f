//! Whole nodes on an in-memory network.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::stream::{self, StreamExt as _};
use rumormill_core::Options;
use rumormill_core::storage::{Heap, Limits, Small, Storage as _};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::config::Config;
use crate::config::address::{Seed, Target};
use crate::counts::Counts;
use crate::error::Error;
use crate::handle::Handle;
use crate::identity::Identity;
use crate::supervisor::{Shutdown, Supervisor};
use crate::transport::memory::Network;
use crate::transport::{Key, Transport};

pub const SECRET: &str = "a secret that only a test uses";

/// An in-memory cluster. Node `n5` uses port 5.
#[derive(Debug, Default)]
pub struct Cluster {
    pub network: Network,
}

#[derive(Debug)]
pub struct Node {
    pub supervisor: Supervisor,
    pub handle: Handle,
    pub counts: Arc<Counts>,
}

pub fn port(name: &str) -> u16 {
    name.trim_start_matches('n').parse().unwrap()
}

pub fn key(name: &str) -> Key {
    Identity::derived(SECRET, "any").unwrap().key_of(name).unwrap()
}

/// The addresses of these nodes in a [`Cluster`].
pub fn targets(names: &[&str]) -> Vec<Target> {
    let target = |name: &&str| Target { name: (*name).into(), host: Some(format!("127.0.0.1:{}", port(name)).into()) };
    names.iter().map(target).collect()
}

/// A node with small tables.
pub fn small_config(name: &str) -> Config {
    let incarnation = in_seconds(0);
    let mut options =
        Options::new(rumormill_core::Config { gossip_interval_ms: Some(20), incarnation, ..Default::default() });

    let Limits { staged_bytes, held_replies, changing_members, clients, relay, .. } = Heap::LIMITS;
    options.limits = Some(Limits { staged_bytes, held_replies, changing_members, clients, relay, ..Small::LIMITS });

    Config { hand_over_timeout: Duration::from_secs(20), ..Config::new(name, options) }
}

impl Cluster {
    /// Starts a node after `change` has adjusted its configuration.
    pub fn start_with(&self, name: &str, joins: &[&str], change: impl FnOnce(&mut Config)) -> Node {
        let mut config = Config { seeds: targets(joins).into_iter().map(Seed::Node).collect(), ..small_config(name) };
        change(&mut config);
        Node::start(config, Identity::derived(SECRET, name).unwrap(), self.network.node(key(name), port(name)))
    }

    pub fn start(&self, name: &str, joins: &[&str]) -> Node {
        self.start_with(name, joins, |_| {})
    }
}

impl Node {
    pub fn start(config: Config, identity: Identity, transport: impl Transport) -> Self {
        let identity = tokio::sync::watch::channel(identity).1;
        let supervisor = Supervisor::start(config.recover().unwrap(), identity, transport).unwrap();
        let handle = supervisor.handle().clone();
        Self { counts: Arc::clone(handle.counts()), handle, supervisor }
    }

    /// Sends a request of the line protocol, and returns the body of the reply.
    pub async fn ask(&self, mut body: Value) -> Value {
        body["msg_id"] = 1.into();
        let line = json!({"src": "c1", "dest": self.handle.name(), "body": body}).to_string();

        let reply = self.handle.clone().lines(stream::iter([line])).concat().await;
        serde_json::from_slice::<Value>(&reply).unwrap()["body"].take()
    }

    /// Shuts the node down gracefully. It may have no peer to hand its writes over to.
    pub async fn stop(&self) {
        self.supervisor.shut_down(Shutdown::Stop);
        let outcome = self.handle.status().stopped().await;
        assert_matches!(outcome, Ok(()) | Err(Error::Unconfirmed { .. }));
    }

    /// Adds a value to the grow-only set.
    pub async fn add(&self, value: i64) {
        assert_eq!(self.ask(json!({"type": "broadcast", "message": value})).await["type"], "broadcast_ok");
    }

    /// The grow-only set, sorted.
    pub async fn values(&self) -> Vec<i64> {
        let read = |member: &mut rumormill_core::Member<Heap>, _| {
            member.store().set.values().map(crate::keyspace::json::value).filter_map(|value| value.as_i64()).collect()
        };
        let mut values: Vec<i64> = self.handle.query(read).await.unwrap();
        values.sort_unstable();
        values
    }

    /// The number of commands in the replica task's queue for writes.
    pub fn queued_writes(&self) -> usize {
        let commands = &self.handle.0.commands;
        commands.max_capacity() - commands.capacity()
    }

    /// Whether the index for the library's readers has this key.
    pub fn is_indexed(&self, key: &str) -> bool {
        self.handle.index().get(key).is_some()
    }

    pub fn members(&self) -> Vec<String> {
        self.handle.status().replica().members.iter().map(ToString::to_string).collect()
    }
}

/// Waits until a condition holds.
pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < Duration::from_mins(1), "timed out after a minute waiting until: {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until each node has exactly these members and values.
pub async fn all_have(nodes: &[&Node], members: &[&str], values: &[i64]) {
    for node in nodes {
        let name = node.handle.name();
        until(&format!("{name} has members {members:?}"), async || node.members() == members).await;
        until(&format!("{name} has values {values:?}"), async || node.values().await == values).await;
    }
}

/// The time `ahead` seconds from now, in microseconds since 1970.
pub fn in_seconds(ahead: u64) -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    (now + Duration::from_secs(ahead)).as_micros() as u64
}
