//! The memory budget, by counting entries. `testing/campaigns/service/memory` measures resident memory.

use std::time::Duration;

use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Builder, Error, Node};
use tempfile::TempDir;
use tokio::time::sleep;

use super::MINUTE;

/// The store's share of the smallest budget.
const STORE_BYTES: usize = 6 << 20;
const VALUE_BYTES: usize = 30_000;
/// The library stores a key such as `m/007` and its value twice.
const ENTRY_COST: usize = 320 + 2 * (5 + VALUE_BYTES);

async fn joined(builder: Builder) -> Node {
    let node = builder.max_memory("32MiB").start().await.unwrap();
    node.joined(MINUTE).await.unwrap();
    node
}

/// Inserts large values until one is rejected. Returns their number and the error.
async fn fill(node: &Node, name: &str) -> (usize, Error) {
    let map = node.map::<String>(name);
    let value = "v".repeat(VALUE_BYTES);
    for count in 0..1_000 {
        if let Err(error) = map.insert(&format!("{count:03}"), &value).await {
            return (count, error);
        }
    }
    panic!("the budget should limit the store");
}

#[tokio::test(start_paused = true)]
async fn keys_and_strings_share_the_budget_and_a_full_node_recovers() {
    let node = joined(Network::new().builder("one")).await;
    let (count, error) = fill(&node, "m").await;
    assert_eq!(count, STORE_BYTES / ENTRY_COST);
    assert!(matches!(error, Error::Full { .. }) && error.to_string().contains("Builder::max_memory"), "{error}");

    // Small entries still fit into the rest.
    let small = node.map::<u8>("s");
    let mut added = 0;
    while small.insert(&format!("{added:03}"), &1).await.is_ok() {
        added += 1;
    }
    assert_eq!(added, STORE_BYTES % ENTRY_COST / (320 + 2 * 5));
    assert!(node.counter("c").add(1).await.is_err());

    // Overwriting needs no space, and three removals make space for three entries.
    let map = node.map::<String>("m");
    map.insert("000", &"w".repeat(VALUE_BYTES)).await.unwrap();
    for key in ["000", "001", "002"] {
        map.remove(key).await.unwrap();
    }
    assert_eq!(fill(&node, "n").await.0, 3);
}

#[tokio::test(start_paused = true)]
async fn concurrent_writes_to_a_nearly_full_cluster_converge() {
    let network = Network::new();
    let one = joined(network.builder("one")).await;
    let two = joined(network.builder("two")).await;
    let (count, _) = fill(&one, "m").await;
    one.map::<String>("m").remove("000").await.unwrap();
    network.settled().await;

    // Each side takes the one free place.
    network.cut_off(&two);
    assert_eq!(fill(&one, "a").await.0, 1);
    assert_eq!(fill(&two, "b").await.0, 1);

    network.heal_all();
    sleep(Duration::from_secs(30)).await;
    for node in [one, two] {
        assert_eq!(["m", "a", "b"].map(|name| node.map::<String>(name).len()), [count - 1, 1, 1]);
        assert!(node.is_ready());
    }
}

#[tokio::test]
async fn a_restart_recounts_memory_and_names_the_option_if_full() {
    let folder = TempDir::new().unwrap();
    let builder = || Network::new().builder("one").data_dir(folder.path());
    let node = joined(builder()).await;
    let (count, _) = fill(&node, "m").await;
    assert_eq!(count, STORE_BYTES / ENTRY_COST);
    node.stop().await.unwrap();

    let why = builder().max_keys(10).start().await.unwrap_err().to_string();
    assert!(why.ends_with("raise Builder::max_keys"), "{why}");

    let node = joined(builder()).await;
    assert_eq!(node.map::<String>("m").len(), count);
    assert_eq!(fill(&node, "n").await.0, 0);
}

#[tokio::test]
async fn pipelined_deletions_succeed_in_a_full_store_with_a_disk() {
    let folder = TempDir::new().unwrap();
    let node =
        joined(Network::new().builder("one").data_dir(folder.path()).max_store_text_bytes(3 * (5 + VALUE_BYTES))).await;
    let (count, error) = fill(&node, "m").await;
    assert!(count == 3 && error.to_string().contains("Builder::max_store_text_bytes"), "{count} {error}");

    let map = node.map::<String>("m");
    for removal in ["000", "001", "002"].map(|key| map.remove(key)) {
        removal.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn only_live_data_counts_as_used_while_a_member_is_down() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    sleep(Duration::from_secs(5)).await;
    network.kill(&two);

    let map = one.map::<String>("m");
    for key in ["a", "b", "b"] {
        map.insert(key, "value").await.unwrap();
    }
    map.remove("a").await.unwrap();
    map.insert_with_ttl("c", "value", Duration::from_secs(1)).await.unwrap();
    one.counter("reset").add(1).await.unwrap();
    one.counter("reset").reset().await.unwrap();
    sleep(Duration::from_secs(3)).await;

    // Only `m/b` is live. It has 8 bytes with its value.
    let metrics = one.metrics().await.unwrap();
    assert!(!metrics.contains("\nrumormill_kept_tombstones 0\n"), "{metrics}");
    for (table, used) in [("keys", 1), ("text_bytes", 8), ("memory_bytes", 320 + 2 * 8)] {
        assert!(metrics.contains(&format!("rumormill_used{{table=\"store_{table}\"}} {used}\n")), "{metrics}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_invalid_budget_is_rejected() {
    for (size, part) in [("lots", "not a size"), ("512", "minimum of 32MiB")] {
        let why = Network::new().builder("one").max_memory(size).start().await.unwrap_err().to_string();
        assert!(why.contains("MAX_MEMORY") && why.contains(part), "{why}");
    }
}
