//! Eviction for the library's maps.

use std::time::Duration;

use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Builder, Node};
use tempfile::TempDir;
use tokio::time::sleep;

use super::MINUTE;

/// About 90 of these fit into the smallest budget.
const VALUE_BYTES: usize = 30_000;

async fn cache(builder: Builder) -> Node {
    let node = builder.max_memory("32MiB").eviction("allkeys-lru").start().await.unwrap();
    node.joined(MINUTE).await.unwrap();
    node
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_another_member_reads_is_not_evicted() {
    let network = Network::new();
    let reader = cache(network.builder("one")).await;
    let writer = cache(network.builder("two")).await;
    let pages = writer.map::<String>("pages");
    let value = "v".repeat(VALUE_BYTES);
    pages.insert("read", &value).await.unwrap();
    pages.insert("unread", &value).await.unwrap();
    // A named counter is never evicted, although nobody uses this one again.
    writer.counter("hits").add(1).await.unwrap();
    network.settled().await;

    for number in 0..500 {
        pages.insert(&number.to_string(), &value).await.unwrap();
        assert!(reader.map::<String>("pages").get("read").unwrap().is_some(), "{number}");
        sleep(Duration::from_millis(20)).await;
    }

    assert!(!pages.contains_key("unread") && (80..100).contains(&pages.len()), "{}", pages.len());
    assert_eq!(reader.counter("hits").get(), 1);
}

#[tokio::test]
async fn writes_wait_in_order_for_the_disk_to_commit_evictions() {
    let folder = TempDir::new().unwrap();
    let node = cache(Network::new().builder("one").data_dir(folder.path())).await;
    let pages = node.map::<String>("pages");
    let value = "v".repeat(VALUE_BYTES);

    let write = |number: u32| [pages.insert(&number.to_string(), &value), pages.insert("last", &number.to_string())];
    // A write is queued when it is created, so `collect` starts all of them before the first is awaited.
    for write in (0..400).flat_map(write).collect::<Vec<_>>() {
        // This test runs in real time, and the default timeout of 4 s would have to cover all 800 writes.
        write.within(MINUTE).await.unwrap();
    }

    assert_eq!(pages.get("last").unwrap().as_deref(), Some("399"));
    assert!(pages.contains_key("399") && (70..100).contains(&pages.len()), "{}", pages.len());
}
