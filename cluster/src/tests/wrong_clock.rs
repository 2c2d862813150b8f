//! Restarts with a wrong wall clock. The node starts with only its own name, and finds its members in its log.

use std::time::Duration;

use rumormill_store::node::Disk;
use tempfile::TempDir;
use tokio::time::sleep;

use super::{Cluster, Node, in_seconds};
use crate::clock::Clock;
use crate::keyspace::Stored;
use crate::replica::Op;

const SESSION: &str = "sessions/ada";
const TTL: Duration = Duration::from_mins(30);

/// Restarts one of three nodes once for each clock error, and checks that a key keeps its deadline on all of them.
async fn restart_with(errors_s: &[i64]) {
    let folder = TempDir::new().unwrap();
    let cluster = Cluster::default();
    let true_clock = Clock::simulated(in_seconds(0));
    let start = |name: &str, error_s: i64| {
        cluster.start_with(name, if name == "n1" { &[] } else { &["n1"] }, |config| {
            let wall_us = true_clock.wall_us().saturating_add_signed(error_s * 1_000_000);
            config.core.limits = None;
            config.core.config.incarnation = wall_us;
            config.core.config.gossip_interval_ms = Some(350);
            config.is_embedded = true;
            config.clock = Clock::simulated(wall_us);
            config.disk = Disk::new(Some(folder.path().into()));
        })
    };

    let mut nodes: [Node; 3] = ["n1", "n2", "n3"].map(|name| start(name, 0));
    sleep(Duration::from_secs(5)).await;
    let put = Op::Put { key: SESSION.into(), value: Stored::Int(1), ttl_ms: Some(TTL.as_millis() as u64) };
    nodes[0].handle.execute(put).await.unwrap();
    let written_at = tokio::time::Instant::now();

    for error_s in errors_s {
        sleep(Duration::from_secs(2)).await;
        nodes[2].stop().await;
        nodes[2] = start("n3", *error_s);
    }
    sleep(Duration::from_secs(20)).await;

    let expected = TTL.saturating_sub(written_at.elapsed());
    let ttls = nodes.each_ref().map(|node| node.handle.index().ttl(SESSION));
    for node in nodes {
        node.stop().await;
    }

    let is_kept = |ttl: &Option<Duration>| ttl.is_some_and(|ttl| ttl.abs_diff(expected) < Duration::from_secs(10));
    assert!(ttls.iter().all(is_kept), "{ttls:?} should be about {expected:?}");
}

#[tokio::test(start_paused = true)]
async fn a_restart_with_a_clock_that_is_ahead_expires_no_key() {
    restart_with(&[7_200]).await;
}

#[tokio::test(start_paused = true)]
async fn a_restart_that_corrects_a_slow_clock_expires_no_key() {
    restart_with(&[-7_200, 0]).await;
}
