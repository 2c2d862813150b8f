//! Deletion through the library: kept tombstones, freeing space, deadlines and counter resets.

use std::time::Duration;

use rumormill_cluster::Node;
use rumormill_cluster::test_util::Network;
use tempfile::TempDir;
use tokio::time::sleep;

use super::{MINUTE, SECOND, joined};

/// The sum of all series of a metric.
async fn metric(node: &Node, name: &str) -> u64 {
    let metrics = node.metrics().await.unwrap();
    let series = metrics.lines().filter_map(|line| line.strip_prefix("rumormill_")?.strip_prefix(name));
    let values: Vec<u64> = series
        .filter(|rest| rest.starts_with([' ', '{']))
        .filter_map(|rest| rest.rsplit(' ').next()?.parse().ok())
        .collect();
    assert!(!values.is_empty(), "{name} is not in\n{metrics}");
    values.iter().sum()
}

/// Three members, each with capacity for 100 keys.
async fn small_cluster(network: &Network) -> [Node; 3] {
    let start = async |name| joined(network.builder(name).max_keys(100)).await;
    let nodes = [start("a").await, start("b").await, start("c").await];
    sleep(5 * SECOND).await;
    nodes
}

#[tokio::test(start_paused = true)]
async fn the_late_write_of_a_crashed_process_does_not_undo_a_confirmed_deletion() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let [a, b] = network.start(["a", "b"]).await;
    let writer = joined(network.builder("writer").data_dir(folder.path())).await;
    a.map::<u8>("map").insert("key", &1).copies(3).await.unwrap();

    // These writes reach only the disk of a process that then crashes.
    network.cut_off(&writer);
    writer.map::<u8>("map").insert("key", &2).await.unwrap();
    writer.map::<u8>("map").insert("witness", &2).await.unwrap();
    network.kill(&writer);
    network.heal_all();
    sleep(SECOND).await;

    // Its successor has no disk, and confirms the deletion like all other members.
    let successor = joined(network.builder("writer")).await;
    a.map::<u8>("map").remove("key").copies(3).await.unwrap();
    sleep(5 * MINUTE).await;
    network.kill(&successor);

    let writer = joined(network.builder("writer").data_dir(folder.path())).await;
    sleep(MINUTE).await;

    for node in [a, b, writer] {
        let map = node.map::<u8>("map");
        assert_eq!(map.get("witness").unwrap(), Some(2), "the late writes should have reached {}", node.name());
        assert_eq!(map.get("key").unwrap(), None, "{}", node.name());
    }
}

/// Writes and deletes more keys than a store for 100 keys has space for, and waits for all confirmations.
async fn churn(node: &Node) {
    let map = node.map::<u8>("churn");
    for key in 0..200 {
        map.insert(&key.to_string(), &1).await.unwrap();
        map.remove(&key.to_string()).await.unwrap();
        sleep(SECOND).await;
    }
    sleep(MINUTE).await;
}

#[tokio::test(start_paused = true)]
async fn kept_tombstones_give_way_to_writes() {
    let network = Network::new();
    let nodes = small_cluster(&network).await;
    churn(&nodes[0]).await;
    for node in &nodes {
        // A store keeps tombstones in a quarter of its capacity.
        assert_eq!((metric(node, "kept_tombstones").await, metric(node, "tombstones").await), (25, 0));
        assert_eq!((metric(node, "keys").await, metric(node, "used").await), (0, 0));
    }

    for key in 0..100 {
        nodes[0].map::<u8>("live").insert(&key.to_string(), &1).await.unwrap();
    }
    sleep(MINUTE).await;

    for node in &nodes {
        assert_eq!(node.map::<u8>("live").len(), 100, "{}", node.name());
        assert!(node.is_ready(), "{}", node.name());
        assert_eq!(metric(node, "kept_tombstones").await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn kept_tombstones_cause_no_eviction_of_live_keys() {
    let node = joined(Network::new().builder("cache").max_keys(100).eviction("allkeys-lru")).await;
    // Eviction starts at 90 keys, which these would exceed together with 25 tombstones.
    for key in 0..80 {
        node.map::<u8>("live").insert(&key.to_string(), &1).await.unwrap();
    }

    churn(&node).await;

    assert!(metric(&node, "kept_tombstones").await > 10);
    assert_eq!(node.map::<u8>("live").len(), 80);
    assert_eq!(metric(&node, "redis_evicted_keys_total").await, 0);
}

#[tokio::test(start_paused = true)]
async fn ttl_keys_cycle_through_a_small_store_with_a_member_down() {
    let network = Network::new();
    let [a, b, c] = small_cluster(&network).await;
    let sessions = a.map::<u8>("sessions");
    sessions.insert("logged out", &1).copies(3).await.unwrap();
    let mut changes = c.map::<u8>("sessions").watch();
    assert_eq!(changes.next().await.unwrap().value.unwrap(), Some(1));

    // Ten times the store's capacity passes through it while `c` misses a deletion.
    network.cut_off(&c);
    sessions.remove("logged out").await.unwrap();
    for key in 0..1_000 {
        sessions.insert_with_ttl(&key.to_string(), &1, SECOND).await.unwrap();
        sleep(SECOND / 20).await;
    }
    sessions.insert("live", &1).await.unwrap();

    network.heal(&c);
    let deleted = async { while changes.next().await.unwrap().key != "logged out" {} };
    tokio::time::timeout(MINUTE, deleted).await.expect("the watch should report the deletion");

    sleep(MINUTE).await;
    for node in [a, b, c] {
        let keys: Vec<_> = node.map::<u8>("sessions").iter().map(|entry| entry.unwrap().0).collect();
        assert_eq!(keys, ["live"], "{}", node.name());
    }
}

/// Two members write 60 keys each at the same time.
async fn overfill(nodes: &[Node; 3], ttl: Duration) {
    for node in &nodes[..2] {
        for key in 0..60 {
            node.map::<u8>("sessions").insert_with_ttl(&format!("{} {key}", node.name()), &1, ttl).detach();
        }
    }
    sleep(10 * SECOND).await;
    assert!(nodes.iter().all(|node| node.map::<u8>("sessions").len() == 100));
}

async fn assert_empty_and_writable(nodes: &[Node; 3]) {
    for node in nodes {
        node.map::<u8>("new").insert(node.name(), &1).await.unwrap();
        assert_eq!(node.map::<u8>("sessions").len(), 0, "{}", node.name());
        assert!(node.is_ready(), "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn an_overfilled_cluster_recovers_when_all_keys_have_expired() {
    let network = Network::new();
    let nodes = small_cluster(&network).await;
    overfill(&nodes, MINUTE).await;
    sleep(2 * MINUTE).await;
    assert_empty_and_writable(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn an_overfilled_cluster_recovers_when_all_keys_are_removed() {
    let network = Network::new();
    let nodes = small_cluster(&network).await;
    overfill(&nodes, 1_000 * MINUTE).await;

    for node in &nodes {
        let map = node.map::<u8>("sessions");
        for entry in map.iter() {
            map.remove(&entry.unwrap().0).await.unwrap();
        }
    }
    sleep(MINUTE).await;

    assert_empty_and_writable(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn a_millisecond_deadline_survives_restarts_and_joins() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let start = async || joined(network.builder("one").data_dir(folder.path())).await;
    let one = start().await;
    let map = one.map::<u8>("map");
    map.insert_with_ttl("long", &1, MINUTE).await.unwrap();
    map.insert_with_ttl("short", &1, SECOND / 4).await.unwrap();

    sleep(Duration::from_millis(240)).await;
    assert!(map.contains_key("short"));
    sleep(Duration::from_millis(20)).await;
    assert!(!map.contains_key("short"));

    // Neither the restart nor the join after half a minute restarts the TTL.
    sleep(30 * SECOND).await;
    one.stop().await.unwrap();
    let nodes = [start().await, joined(network.builder("two")).await];
    sleep(25 * SECOND).await;
    assert!(nodes.iter().all(|node| node.map::<u8>("map").contains_key("long")));
    sleep(10 * SECOND).await;
    assert!(!nodes.iter().any(|node| node.map::<u8>("map").contains_key("long")));
}

#[tokio::test(start_paused = true)]
async fn the_last_member_to_stop_persists_received_writes() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let last = joined(network.builder("last").data_dir(folder.path())).await;
    let writer = joined(network.builder("writer")).await;
    sleep(5 * SECOND).await;

    writer.map::<u8>("map").insert("key", &1).copies(2).await.unwrap();
    network.kill(&writer);
    sleep(SECOND / 100).await;
    last.stop().await.unwrap();

    let last = network.builder("last").data_dir(folder.path()).start().await.unwrap();
    assert_eq!(last.map::<u8>("map").get("key").unwrap(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_reset_removes_what_it_has_seen_while_another_member_counts() {
    let network = Network::new();
    let nodes = small_cluster(&network).await;
    let [a, b, _] = &nodes;
    b.counter("hits").add(100).copies(3).await.unwrap();

    network.cut_off(b);
    b.counter("hits").add(1).await.unwrap();
    a.counter("hits").reset().await.unwrap();
    assert_eq!(a.counter("hits").get(), 0);

    network.heal(b);
    network.settled().await;
    assert_eq!(nodes.each_ref().map(|node| node.counter("hits").get()), [1; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn departed_instances_add_little_to_the_cost_of_a_join() {
    async fn entries_of_join_after(instances: u32) -> u64 {
        let network = Network::new();
        let start = async |name: &str| joined(network.builder(name).forget_after(MINUTE)).await;
        let first = start("first").await;
        for instance in 0..instances {
            let node = start(&format!("web-{instance}")).await;
            node.counter("starts").add(1).await.unwrap();
            node.leave().await.unwrap();
        }
        sleep(5 * MINUTE).await;

        for user in 0..7_000 {
            first.counter(&format!("user {user}")).add(1).await.unwrap();
        }

        let new = start("new").await;
        assert_eq!(new.counter("user 6999").get(), 1);
        metric(&new, "entries_applied_total").await + metric(&new, "entries_known_total").await
    }

    let before = entries_of_join_after(0).await;
    let after = entries_of_join_after(70).await;
    assert!(after < before + before / 4, "{before} entries before, {after} after");
}
