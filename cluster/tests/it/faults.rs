//! Regression tests for faults of the library, through its public API.

use std::assert_matches;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Builder, Error, Node};
use tempfile::TempDir;
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::{MINUTE, SECOND, log_to};

async fn joined(builder: Builder) -> Node {
    let node = builder.start().await.expect("the node should start");
    node.joined(2 * MINUTE).await.expect("the node should join");
    node
}

async fn status_of(node: &Node, path: &str) -> u16 {
    let request = Request::get(path).body(Body::empty()).expect("the request is valid");
    node.admin_service().oneshot(request).await.expect("infallible").status().as_u16()
}

fn reaches(node: &Node, name: &str) -> bool {
    node.members().iter().any(|member| member.name() == name && member.is_reachable())
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn writes_succeed_after_an_evicted_durable_member_returns() {
    // The fault needs the epoch change to fall between a staged write and a counter batch, which about one attempt in eight hits.
    // `RUMORMILL_ATTEMPTS=60` makes a miss unlikely, and takes minutes.
    let attempts =
        std::env::var("RUMORMILL_ATTEMPTS").map_or(12, |count| count.parse().expect("the value should be a number"));
    for attempt in 0..attempts {
        let network = Network::new();
        let folder = TempDir::new().unwrap();
        let one = joined(network.builder("one").forget_after(MINUTE)).await;
        let _two = joined(network.builder("two").forget_after(MINUTE)).await;
        let back = joined(network.builder("back").forget_after(MINUTE).data_dir(folder.path())).await;
        let map = back.map::<u32>("map");
        for value in 0..5_000 {
            let write = map.insert("key", &value);
            if value % 100 == 99 {
                write.await.expect("the write should succeed");
            } else {
                write.detach();
            }
        }
        network.settled().await;

        network.cut_off(&back);
        sleep(2 * MINUTE).await;
        assert_eq!(one.members().len(), 2, "the partitioned node should have been evicted");

        network.heal(&back);
        // It keeps writing and counting until it has rejoined.
        for step in (0..20_000).take_while(|_| one.members().len() < 3) {
            map.insert("key", &step).detach();
            back.counter(&format!("counter {}", step % 1_000)).add(1);
            if reaches(&back, "one") || reaches(&back, "two") {
                // The disk finishes its batch while the addition waits.
                std::thread::sleep(Duration::from_millis(3));
                tokio::task::yield_now().await;
            } else {
                // Unlike `sleep`, this does not wait for the disk.
                tokio::time::advance(Duration::from_millis(20)).await;
            }
        }

        sleep(MINUTE).await;
        assert_eq!(one.members().len(), 3, "the evicted node should have rejoined");

        let written = map.insert("later", &1).await;
        let shown = one.map::<u32>("map").get("later");
        assert!(written.is_ok(), "attempt {attempt}: {written:?}, although another member shows {shown:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn additions_rejected_out_of_order_all_fail() {
    let node = joined(Network::new().builder("one").max_keys(1)).await;
    node.map::<u8>("map").insert("the only key", &1).await.expect("the first key should fit");
    let counter = node.counter("counter");

    let first = counter.add(1);
    sleep(SECOND).await;
    assert_matches!(counter.add(1).await, Err(Error::Full { .. }));
    let first = first.await;
    assert!(first.is_err(), "the addition should fail, but returned {first:?}; the counter is {}", counter.get());
}

#[tokio::test(start_paused = true)]
async fn insert_then_remove_leaves_no_element_with_a_disk() {
    let folder = TempDir::new().unwrap();
    let node = joined(Network::new().builder("one").data_dir(folder.path())).await;
    let set = node.set_of::<u8>("set");

    set.insert(&1).detach();
    set.remove(&1).await.expect("the removal should succeed");
    sleep(SECOND).await;

    assert!(!set.contains(&1));
}

#[tokio::test(start_paused = true)]
async fn fill_then_clear_leaves_an_empty_set_with_a_disk() {
    let folder = TempDir::new().unwrap();
    let node = joined(Network::new().builder("one").data_dir(folder.path())).await;
    let set = node.set_of::<u8>("set");

    set.insert(&1).detach();
    set.clear().await.expect("the clear should succeed");
    sleep(SECOND).await;

    assert_eq!(set.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_counter_that_is_added_to_and_then_reset_is_zero() {
    let [node] = Network::new().start(["one"]).await;

    let mut wrong = 0;
    for round in 0..100 {
        let counter = node.counter(&format!("counter {round}"));
        counter.add(1);
        counter.reset().await.expect("the reset should succeed");
        sleep(SECOND).await;
        wrong += counter.get();
    }

    assert_eq!(wrong, 0, "all 100 counters should be 0 after the reset");
}

#[tokio::test(start_paused = true)]
async fn a_non_evicting_member_connects_after_another_is_killed() {
    let network = Network::new();
    let start = |name| network.builder(name).forget_after(Duration::MAX);
    let _a = joined(start("a")).await;
    let b = joined(start("b")).await;
    let c = joined(start("c")).await;
    sleep(MINUTE).await;

    network.kill(&c);
    sleep(MINUTE).await;
    let c = joined(start("c")).await;
    sleep(MINUTE).await;

    let live = status_of(&b, "/live").await;
    let ready = status_of(&b, "/ready").await;
    assert!(
        reaches(&b, "c") && reaches(&c, "b"),
        "not connected; b reports /live {live}, /ready {ready}, is_ready {}",
        b.is_ready()
    );
}

#[cfg(target_os = "linux")]
#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn reading_names_that_nobody_has_written_keeps_no_memory() {
    // Measures resident memory, because a counting allocator needs `unsafe`.
    fn resident_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").expect("/proc should be readable");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("VmRSS");
        line.trim().trim_end_matches(" kB").parse::<u64>().expect("the value should be a number") / 1_024
    }

    // Other tests allocate in this process too, so the test runs itself again in its own process.
    if std::env::var_os("RUN_ALONE").is_none() {
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        alone
            .args(["--ignored", "--exact", "faults::reading_names_that_nobody_has_written_keeps_no_memory"])
            .env("RUN_ALONE", "1");
        let output = String::from_utf8(crate::ports::run_child(&mut alone).await.stdout).unwrap();
        return assert!(output.contains("1 passed"), "{output}");
    }

    let [node] = Network::new().start(["one"]).await;
    type IsEmpty<'a> = &'a dyn Fn(&str) -> bool;
    let kinds: [(&str, IsEmpty<'_>); 3] = [
        ("counters", &|name| node.counter(name).get() == 0),
        ("maps", &|name| node.map::<u8>(name).is_empty()),
        ("sets", &|name| node.set_of::<u8>(name).is_empty()),
    ];

    let mut grown = Vec::new();
    for (kind, is_empty) in kinds {
        let before = resident_mib();
        for user in 0..300_000 {
            assert!(is_empty(&format!("{user:0150}")));
            if user % 1_000 == 0 {
                sleep(SECOND).await;
            }
        }
        grown.push((kind, resident_mib().saturating_sub(before)));
    }

    assert!(grown.iter().all(|(_, mib)| *mib < 40), "300,000 names should take under 40 MiB: {grown:?}");
}

#[tokio::test(start_paused = true)]
async fn the_ready_endpoint_fails_after_set_ready_false() {
    let [node] = Network::new().start(["one"]).await;
    assert_eq!(status_of(&node, "/ready").await, 200);

    node.set_ready(false);
    sleep(SECOND).await;
    assert!(!node.is_ready());
    assert_eq!(status_of(&node, "/ready").await, 503);
}

#[tokio::test(start_paused = true)]
#[ignore = "needs SMALL_DISK: a folder on an empty file system of a few MiB, which it fills"]
async fn is_ready_and_the_ready_endpoint_agree_with_a_full_disk() {
    let folder = std::env::var("SMALL_DISK").expect("SMALL_DISK");
    let node = joined(Network::new().builder("one").data_dir(folder)).await;
    let map = node.map::<String>("map");
    let value = "x".repeat(50_000);

    let mut key = 0;
    let why = loop {
        key += 1;
        if let Err(why) = map.insert(&key.to_string(), &value).await {
            break why;
        }
    };

    assert_matches!(why, Error::Full { table: "disk", .. });
    assert!(!node.is_ready());
    assert_eq!(status_of(&node, "/ready").await, 503);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_was_removed_does_not_report_a_full_table() {
    let network = Network::new();
    let [one, _two, three] = network.start(["one", "two", "three"]).await;
    one.remove_member("three").await.expect("the removal should succeed");
    sleep(MINUTE).await;

    let refused = [three.map::<u8>("map").insert("key", &1).await, three.counter("counter").add(1).await];
    assert!(refused.iter().all(|why| matches!(why, Err(Error::Stopped | Error::NotJoined(_)))), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn removing_an_empty_name_does_not_report_a_full_table() {
    let [one, _two] = Network::new().start(["one", "two"]).await;
    let removed = one.remove_member("").await;
    assert!(removed.is_ok() && one.members().len() == 2, "{removed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_key_with_the_longest_ttl_stays() {
    let [node] = Network::new().start(["one"]).await;
    let map = node.map::<u8>("map");
    map.insert_with_ttl("key", &1, Duration::MAX).await.expect("the write should succeed");
    sleep(MINUTE).await;
    assert!(map.contains_key("key"));
}

#[tokio::test(start_paused = true)]
async fn debug_of_a_node_does_not_print_the_stored_data() {
    let [node] = Network::new().start(["one"]).await;
    node.map::<String>("sessions").insert("token-1234", "private value").await.expect("the write should succeed");

    let shown = format!("{node:?}");
    assert!(
        !shown.contains("token-1234") && !shown.contains("private value"),
        "Debug leaks data: {} bytes",
        shown.len()
    );
}

#[tokio::test(start_paused = true)]
async fn settled_waits_for_an_addition_that_nobody_awaits() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;

    let mut early = 0;
    for round in 1..=100 {
        one.counter("counter").add(1);
        network.settled().await;
        early += u32::from(two.counter("counter").get() != round);
    }

    assert_eq!(early, 0, "`settled` should never return before the addition is replicated");
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_with_a_disk_can_be_started_again_immediately() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let mut node = joined(network.builder("one").data_dir(folder.path())).await;
    for round in 0..20 {
        node.map::<u8>("map").insert("key", &round).await.expect("the write should succeed");
        network.kill(&node);
        node = joined(network.builder("one").data_dir(folder.path())).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_restarted_from_disk_accepts_writes_immediately() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let [_other] = network.start(["other"]).await;
    let node = joined(network.builder("one").data_dir(folder.path())).await;
    node.map::<u8>("map").insert("key", &1).copies(2).await.expect("the write should succeed");
    node.stop().await.expect("the node should stop cleanly");

    let node = network.builder("one").data_dir(folder.path()).start().await.expect("the node should restart");
    let shown = node.map::<u8>("map").get("key");
    let written = node.map::<u8>("map").insert("key", &2).await;
    assert_matches!((&shown, &written), (Ok(Some(1)), Ok(())), "read: {shown:?}, write: {written:?}");
}

#[tokio::test(start_paused = true)]
async fn unobserved_failures_are_logged_once_a_minute() {
    let folder = TempDir::new().unwrap();
    let log = std::fs::File::create(folder.path().join("log")).unwrap();
    let _logs = log_to(tracing_subscriber::fmt().with_writer(log).finish());
    let node = joined(Network::new().builder("one").max_keys(1)).await;
    node.map::<u8>("map").insert("the only key", &1).await.unwrap();

    // These 70 s of failures span two minutes.
    for _ in 0..70 {
        node.counter("counter").add(1);
        sleep(SECOND).await;
    }

    let log = std::fs::read_to_string(folder.path().join("log")).unwrap();
    assert_eq!(log.matches("was not awaited").count(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_addition_after_a_reset_survives_it() {
    let [node] = Network::new().start(["one"]).await;
    let counter = node.counter("counter");
    counter.add(1);
    counter.reset().detach();
    counter.add(2).await.unwrap();
    assert_eq!(counter.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn additions_to_many_counters_need_no_yield() {
    let [node] = Network::new().start(["one"]).await;
    for name in 0..20_000 {
        node.counter(&name.to_string()).add(1);
    }
    node.map::<u8>("map").insert("key", &1).await.unwrap();

    assert_eq!((0..20_000).map(|name| node.counter(&name.to_string()).get()).sum::<i64>(), 20_000);
}

#[tokio::test(start_paused = true)]
async fn extreme_arguments_do_not_panic() {
    let network = Network::new();
    let node = network.builder("one").start().await.unwrap();
    node.joined(Duration::MAX).await.unwrap();

    let written = node.map::<u8>("map").insert("key", &1).copies(usize::MAX).within(Duration::MAX).await;
    assert_matches!(written, Err(Error::Unconfirmed { copies: 1, .. }));

    let counter = node.counter("counter");
    counter.add(i64::MAX);
    assert_matches!(counter.add(i64::MAX).await, Err(Error::Full { table: "counter", .. }));
    assert_eq!(counter.get(), i64::MAX);

    for builder in [network.builder("two").max_keys(usize::MAX), network.builder("two").max_text_bytes(usize::MAX)] {
        assert_matches!(builder.start().await, Err(Error::Options(_)));
    }
}
