//! Clusters under load, with tokio's paused clock.

use std::time::Duration;

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Options, Strategy};
use tokio::time::{Instant, sleep, sleep_until};

use super::nodes::{Cluster, Node, in_seconds, key};
use crate::clock::Clock;
use crate::config::Config;
use crate::handle::Handle;
use crate::keyspace::Stored;
use crate::replica::Op;

pub const SECOND: Duration = Duration::from_secs(1);
/// The overloading writer makes one write of this size per millisecond.
pub const VALUE_BYTES: usize = 500;

/// A cluster with a latency of 1 ms, whose seed is `n2`.
#[derive(Debug)]
pub struct Site {
    pub cluster: Cluster,
    clock: Clock,
    strategy: Strategy,
}

impl Site {
    pub fn new(strategy: Strategy) -> Self {
        let cluster = Cluster::default();
        cluster.network.set_latency(Duration::from_millis(1));
        Self { cluster, clock: Clock::simulated(in_seconds(0)), strategy }
    }

    pub fn start_with(&self, name: &str, keys: usize, change: impl FnOnce(&mut Config)) -> Node {
        self.cluster.start_with(name, &["n2"], |config| {
            let strategy = self.strategy;
            let incarnation = self.clock.wall_us();
            config.core = Options::new(rumormill_core::Config { strategy, incarnation, ..Default::default() });
            let store_text_bytes = keys * 1_000;
            config.core.limits = Some(Limits { keys, store_text_bytes, text_bytes: 1_000, values: 16, ..Heap::LIMITS });
            config.core.adaptive_interval = true;
            config.clock = Clock::simulated(self.clock.wall_us());
            change(config);
        })
    }

    /// Starts members with these capacities for keys. The second one is the seed.
    pub async fn form<const N: usize>(&self, keys: [usize; N]) -> [Node; N] {
        let nodes: [Node; N] = std::array::from_fn(|at| self.start_with(&format!("n{}", at + 1), keys[at], |_| {}));
        sleep(10 * SECOND).await;
        assert!(nodes.iter().all(is_ready));
        nodes
    }
}

pub fn is_ready(node: &Node) -> bool {
    node.handle.status().readiness().is_ok()
}

/// Offers one write per millisecond for a second, each after the previous one. Returns how many were made.
pub async fn write_for_a_second(node: &Node, next_key: &mut usize) -> usize {
    let end = Instant::now() + SECOND;
    let first = *next_key;
    while Instant::now() < end {
        let started = Instant::now();
        let value = Stored::Text("x".repeat(VALUE_BYTES).into());
        node.handle.execute(Op::Put { key: next_key.to_string(), value, ttl_ms: None }).await.unwrap();
        *next_key += 1;
        sleep_until(started + Duration::from_millis(1)).await;
    }
    *next_key - first
}

/// Starts a cluster in which `n2` has hundreds of writes waiting because of the slow member `n3`. Returns the
/// handle of `n2`, and a value that keeps the cluster running.
pub async fn throttled() -> (Handle, impl Sized) {
    let site = Site::new(Strategy::Relay);
    let nodes = site.form([30_000; 3]).await;
    site.cluster.network.set_bandwidth(key("n3"), 200 * VALUE_BYTES as u64);
    let handle = nodes[1].handle.clone();

    // The throttle starts once the lag has lasted for some seconds.
    let mut written = 0;
    for _ in 0..8 {
        write_for_a_second(&nodes[1], &mut written).await;
    }

    let value = Stored::Text("x".repeat(VALUE_BYTES).into());
    let put = |key: usize| Op::Put { key: format!("queued {key}"), value: value.clone(), ttl_ms: None };
    let writes: Vec<_> = (0..500).map(|key| handle.try_submit(put(key)).unwrap()).collect();
    (handle, (nodes, writes))
}
