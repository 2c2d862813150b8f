//! Catch-up and overload, with tokio's paused clock. Computation takes no time there, so all elapsed time is waiting.

use std::time::Duration;

use futures_util::stream::{self, Stream, StreamExt as _};
use rumormill_core::{Change, Strategy, Value};
use rumormill_store::node::Disk;
use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::{Node, key, until};
use crate::handle::Handle;
use crate::keyspace::Stored;
use crate::replica::Op;
use crate::test_support::load::{SECOND, Site, VALUE_BYTES, is_ready, throttled, write_for_a_second};

const SLOW_JOIN_BYTES: u32 = 4_000_000;

async fn keys(node: &Node) -> usize {
    node.handle.query(|member, _| member.store().map.len()).await.unwrap()
}

/// Writes keys of 20 bytes with values of 100 bytes.
async fn fill(node: &Node, keys: usize) {
    for first in (0..keys).step_by(4_000) {
        let filled = node.handle.query(move |member, now| {
            for key in (first..keys.min(first + 4_000)).map(|key| format!("{key:020}")) {
                let write = Change::Write { key: Value::Text(&key), value: Value::Text(&key.repeat(5)) };
                member.update(now, write).unwrap();
            }
        });
        filled.await.unwrap();
    }
}

/// Set `CATCH_UP_KEYS` to measure another size.
#[tokio::test(start_paused = true)]
async fn a_join_copies_the_store_once_without_waiting_for_timers() {
    let count = std::env::var("CATCH_UP_KEYS").map_or(40_000, |keys| keys.parse().unwrap());
    // `n0` becomes the relay as soon as it has joined.
    for (strategy, name) in [(Strategy::Relay, "n3"), (Strategy::Relay, "n0"), (Strategy::Rumor, "n3")] {
        let site = Site::new(strategy);
        let [one, two] = site.form([count; 2]).await;
        fill(&two, count).await;
        until("both have all keys", async || keys(&one).await == count).await;
        sleep(5 * SECOND).await;

        let started = Instant::now();
        let new = site.start_with(name, count, |_| {});
        until("the new node has all keys", async || keys(&new).await == count).await;
        let copied = started.elapsed();
        until("the new node is ready", async || is_ready(&new)).await;
        let ready = started.elapsed();

        let stats = new.handle.query(|member, _| member.stats()).await.unwrap();
        let messages = stats.gossip_messages_received;
        let duplicates = stats.entries_known;
        let seen = format!("{strategy:?} {name}: {copied:?}, ready {ready:?}, {messages} messages, {duplicates} twice");
        println!("{seen}");

        // The first two limits have a fixed part for the join, and a part per key for the transfer.
        let count = count as u64;
        assert!(ready < Duration::from_micros(150_000 + count), "{seen}");
        assert!(messages < 50 + count / 2_000, "{seen}");
        assert!(duplicates < count / 10, "{seen}");
    }
}

/// Lets a node join over a slow link. Returns the bytes that all nodes have sent, and the time until it was ready.
async fn join_slowly(site: &Site, members: &[&str], name: &str, values: i64, bits_per_second: u32) -> (u64, Duration) {
    let nodes: Vec<_> = members.iter().map(|name| site.start_with(name, 10_000, |_| {})).collect();
    sleep(10 * SECOND).await;

    let filled = nodes[0].handle.query(move |member, now| {
        let value = "x".repeat(SLOW_JOIN_BYTES as usize / values as usize);
        for key in 0..values {
            member.update(now, Change::Write { key: Value::Int(key), value: Value::Text(&value) }).unwrap();
        }
    });
    filled.await.unwrap();
    sleep(10 * SECOND).await;

    site.cluster.network.set_bandwidth(key(name), (bits_per_second / 8).into());
    let started = Instant::now();
    let before = site.cluster.network.sent_bytes();
    let new = site.start_with(name, 10_000, |_| {});
    while !is_ready(&new) && started.elapsed() < 300 * SECOND {
        sleep(SECOND / 2).await;
    }
    let took = started.elapsed();
    assert_eq!(keys(&new).await, values as usize);

    // Copies that are still queued count too.
    sleep(60 * SECOND).await;
    (site.cluster.network.sent_bytes() - before, took)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_join_over_a_slow_link_transfers_the_data_once() {
    let one = &["n2"][..];
    let three = &["n2", "n1", "n4"][..];
    let mut failures = Vec::new();

    for strategy in Strategy::ALL {
        // `n0` becomes the relay as soon as it has joined.
        for case @ (members, name, values, bits_per_second) in [
            (one, "n3", 4, 2_000_000),
            (one, "n3", 4, 512_000),
            (three, "n3", 4, 2_000_000),
            (three, "n0", 4, 512_000),
            (three, "n3", 400, 512_000),
        ] {
            // With `rumor`, chance decides how many members start to send at the same time.
            if strategy == Strategy::Rumor && members.len() > 1 {
                continue;
            }

            let (sent, took) = join_slowly(&Site::new(strategy), members, name, values, bits_per_second).await;
            let seen = format!("{strategy:?} {case:?}: {sent} bytes, ready after {took:?}");
            println!("{seen}");

            // All members send to a new relay at the same moment, before they know of each other.
            let first_messages = if name == "n0" { members.len() as u64 - 1 } else { 0 };
            let sent = sent - first_messages * u64::from(SLOW_JOIN_BYTES) / values as u64;

            // The traffic may exceed the data by 30 %, and the time allows 11 bits for each byte.
            let bytes_max = u64::from(SLOW_JOIN_BYTES) * 13 / 10;
            let time_max = 11 * SLOW_JOIN_BYTES * SECOND / bits_per_second;
            if sent > bytes_max || took > time_max {
                failures.push(seen);
            }
        }
    }
    assert_eq!(failures, [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_slow_member_throttles_the_writer_and_has_bounded_lag() {
    let site = Site::new(Strategy::Relay);
    let [one, two, slow] = site.form([30_000; 3]).await;
    // Each of its two connections carries a fifth of the offered load.
    site.cluster.network.set_bandwidth(key("n3"), 200 * VALUE_BYTES as u64);

    let mut written = 0;
    let mut seconds = Vec::new();
    for _ in 0..20 {
        let rate = write_for_a_second(&two, &mut written).await;
        let lag = written - keys(&slow).await;
        seconds.push((rate, lag));
        assert!(two.handle.readiness().await.is_ok());
    }

    until("all keys are replicated", async || keys(&one).await == written && keys(&slow).await == written).await;
    sleep(2 * SECOND).await;
    assert_eq!(write_for_a_second(&two, &mut written).await, 1_000, "back-pressure should have been lifted");

    // Without back-pressure, the lag would grow by at least 600 keys per second.
    assert!(seconds.iter().all(|(rate, lag)| *rate >= 20 && *lag < 6_000), "{seconds:?}");
}

fn request_lines(bodies: &[Json]) -> impl Stream<Item = String> + use<> {
    let line = |body: &Json| {
        let mut line = json!({"src": "c1", "dest": "n2", "body": body});
        line["body"]["msg_id"] = 1.into();
        line.to_string()
    };
    stream::iter(bodies.iter().map(line).collect::<Vec<_>>())
}

/// One field of the reply to each request of a pipeline.
async fn replies(handle: &Handle, field: &str, bodies: &[Json]) -> Vec<Json> {
    let field = |line: Vec<u8>| serde_json::from_slice::<Json>(&line).unwrap()["body"][field].take();
    handle.clone().lines(request_lines(bodies)).map(field).collect().await
}

#[tokio::test(start_paused = true)]
async fn reads_do_not_wait_for_a_slow_member_and_the_health_names_it() {
    let (handle, _cluster) = throttled().await;
    let started = Instant::now();

    let reads = [json!({"type": "kv_read", "key": "0"}), json!({"type": "txn", "txn": [["r", 1, null]]})];
    assert_eq!(replies(&handle, "type", &reads).await, ["kv_read_ok", "txn_ok"]);
    assert_eq!(handle.read(|member, _| member.store().map.get(Value::Text("queued 499")).is_some()).await, Ok(false));

    let health = handle.health().await;
    assert_eq!(health.problem, None);
    assert!(health.to_string().ends_with("writes are slowed down because member n3 cannot keep up"), "{health}");

    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_stays_in_order_under_backpressure() {
    let (handle, _cluster) = throttled().await;
    let read = json!({"type": "kv_read", "key": "k"});
    let write = |value| json!({"type": "write", "key": "k", "value": value});

    // No read overtakes the write before it.
    let bodies: Vec<_> = (0..100).flat_map(|value| [write(value), read.clone(), read.clone()]).collect();
    let started = Instant::now();
    let values = replies(&handle, "value", &bodies).await;
    assert_eq!(values, (0..100).flat_map(|value| [Json::Null, value.into(), value.into()]).collect::<Vec<_>>());
    assert!(started.elapsed() > SECOND / 2, "the writes should have been delayed");

    // Once the back-pressure has ended, no write overtakes the read before it.
    sleep(30 * SECOND).await;
    for value in 100..150 {
        assert_eq!(replies(&handle, "value", &[read.clone(), write(value)]).await[0], value - 1);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn dead_full_or_joining_members_cause_no_backpressure() {
    let site = Site::new(Strategy::Relay);
    let [_silent, writer, _cut_off, _full] = site.form([20_000, 20_000, 20_000, 1_500]).await;

    let mut written = 0;
    let mut joining = None;
    for second in 0..12 {
        if second == 2 {
            site.cluster.network.set_bandwidth(key("n1"), 0);
            site.cluster.network.cut_off(key("n3"));
            site.cluster.network.set_bandwidth(key("n5"), 100 * VALUE_BYTES as u64);
            joining = Some(site.start_with("n5", 20_000, |_| {}));
        }
        assert_eq!(write_for_a_second(&writer, &mut written).await, 1_000, "in second {second}");
    }

    assert!((1..written / 2).contains(&keys(&joining.unwrap()).await), "n5 should still be catching up");
}

#[tokio::test(start_paused = true)]
async fn writes_that_are_queued_together_share_one_sync() {
    let folder = tempfile::tempdir().unwrap();
    let node = Site::new(Strategy::Relay).start_with("n2", 20_000, |config| {
        config.disk = Disk::new(Some(folder.path().into()));
        config.seeds = Vec::new();
    });
    let put = |key: i64| Op::Put { key: key.to_string(), value: Stored::Int(key), ttl_ms: None };
    node.handle.execute(put(0)).await.unwrap();

    // The query is queued behind the writes, so a disk write can start between them only if the batch ends.
    let _writes: Vec<_> = (0..2_000).map(|key| node.handle.try_submit(put(key)).unwrap()).collect();
    let staged = node.handle.query(|member, _| member.replica().staged()).await.unwrap();

    assert_eq!(staged, 2_000);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_writes_is_committed_in_bounded_batches() {
    let folder = TempDir::new().unwrap();
    let node = Site::new(Strategy::Relay).start_with("n2", 20_000, |config| {
        config.disk = Disk::new(Some(folder.path().into()));
        config.seeds = Vec::new();
    });
    let put = |key: i64| Op::Put { key: key.to_string(), value: Stored::Int(key), ttl_ms: None };
    node.handle.execute(put(0)).await.unwrap();

    let _writes: Vec<_> = (0..16_000).map(|key| node.handle.try_submit(put(key)).unwrap()).collect();
    let staged = node.handle.query(|member, _| member.replica().staged()).await.unwrap();

    // This is `BACKLOG_CHANGES`, about half of the flood.
    assert!(staged <= 8_192, "{staged}");

    node.stop().await;
}
