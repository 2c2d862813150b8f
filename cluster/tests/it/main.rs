//! Tests of the library's public API, mostly with tokio's paused clock.

#![allow(clippy::unwrap_used, reason = "these are tests")]

mod defaults;
mod deletion;
mod eviction;
mod faults;
mod key;
mod lifecycle;
mod member_eviction;
mod memory;
mod messages;
mod openapi;
mod ports;
mod promises;
mod quic;
#[path = "../../examples/rate_limit.rs"]
#[expect(dead_code, reason = "only the test of the example runs here")]
mod rate_limit;
mod scenarios;
mod service;
mod turnover;
mod typed;
mod watches;

use std::assert_matches;
use std::time::Duration;

use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Builder, Error, Map, Member, Node};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::{Instant, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

async fn joined(builder: Builder) -> Node {
    let node = builder.start().await.unwrap();
    node.joined(MINUTE).await.unwrap();
    node
}

fn member(node: &Node, name: &str) -> Member {
    node.members().into_iter().find(|member| member.name() == name).unwrap()
}

/// Sends the log of this thread to `subscriber` until the result is dropped.
fn log_to(subscriber: impl tracing::Subscriber + Send + Sync) -> impl Sized {
    let logs = tracing::subscriber::set_default(subscriber);
    // With a single subscriber, `tracing` lets another test's thread disable a call site for all threads.
    (logs, tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new()))
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Article {
    title: String,
}

fn article(title: &str) -> Article {
    Article { title: title.into() }
}

#[derive(Debug, PartialEq)]
struct ArticleChange {
    key: String,
    /// `None` for a removed key.
    title: Option<String>,
    version: u64,
}

async fn next(changes: &mut rumormill_cluster::Watch<rumormill_cluster::Change<Article>>) -> ArticleChange {
    let change = timeout(MINUTE, changes.next()).await.expect("a change should arrive within a minute").unwrap();
    let title = change.value.unwrap().map(|article| article.title);
    ArticleChange { key: change.key, title, version: change.version }
}

#[tokio::test(start_paused = true)]
async fn a_watch_reports_state_and_changes_and_reconcile_the_diff() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    let here: Map<Article> = one.map("articles");
    let there: Map<Article> = two.map("articles");
    for key in ["a", "b", "c"] {
        here.insert(key, &article(key)).await.unwrap();
    }
    network.settled().await;

    let mut changes = there.watch();
    let mut known = Vec::new();
    for key in ["a", "b", "c"] {
        let change = next(&mut changes).await;
        assert_eq!(change.key, key);
        assert_eq!(change.title.as_deref(), Some(key));
        known.push((change.key, change.version));
    }

    here.remove("a").await.unwrap();
    here.insert("b", &article("new")).await.unwrap();
    assert_eq!(next(&mut changes).await.title, None);
    assert_eq!(next(&mut changes).await.title.as_deref(), Some("new"));

    // A subscriber that was offline in the meantime.
    let mut changes = there.reconcile(known);
    assert_eq!(next(&mut changes).await.title, None);
    assert_eq!(next(&mut changes).await.title.as_deref(), Some("new"));
    assert!(timeout(MINUTE, changes.next()).await.is_err(), "the unchanged key c should not be reported");

    two.stop().await.unwrap();
    assert_matches!(changes.next().await, Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_diskless_worker_removes_nothing_before_meeting_a_member() {
    let network = Network::new();
    let [one] = network.start(["one"]).await;
    let articles = one.map::<Article>("articles");
    let mut changes = articles.reconcile([("gone", 5)]);
    assert!(timeout(MINUTE, changes.next()).await.is_err());

    let two = network.builder("two").start().await.unwrap();
    two.joined(MINUTE).await.unwrap();
    assert_eq!(next(&mut changes).await, ArticleChange { key: "gone".into(), title: None, version: 0 });
}

#[tokio::test(start_paused = true)]
async fn copies_are_confirmed_or_the_error_reports_their_count() {
    let network = Network::new();
    let [one, two, three] = network.start(["one", "two", "three"]).await;
    let orders = one.map::<u64>("orders");

    orders.insert("1", &100).copies(3).await.unwrap();
    assert_eq!(two.map::<u64>("orders").get("1").unwrap(), Some(100));

    let why = orders.insert("2", &200).copies(4).await.unwrap_err();
    assert!(matches!(why, Error::Unconfirmed { .. }) && !why.nothing_changed(), "expected Unconfirmed: {why}");

    network.cut_off(&one);
    let began = Instant::now();
    let why = orders.insert("3", &300).copies(2).within(Duration::from_secs(9)).await.unwrap_err();
    assert_matches!(why, Error::Unconfirmed { copies: 1, .. }, "{why}");
    assert_eq!(began.elapsed().as_secs(), 9);
    assert_eq!(orders.get("3").unwrap(), Some(300), "an unconfirmed write should remain applied");

    // The writer is killed right after the acknowledgement, and another member has the write.
    network.heal(&one);
    orders.insert("4", &400).copies(2).await.unwrap();
    network.kill(&one);
    network.settled().await;
    assert_eq!(three.map::<u64>("orders").get("4").unwrap(), Some(400));
}

#[tokio::test(start_paused = true)]
async fn an_unjoined_node_rejects_writes_and_lists_its_seeds() {
    let network = Network::new();
    let [one] = network.start(["one"]).await;
    network.cut_off(&one);
    let two = network.builder("two").start_empty().await.unwrap();

    let why = two.map::<u64>("numbers").insert("a", &1).await.unwrap_err();
    assert!(matches!(why, Error::NotJoined(_)) && why.nothing_changed(), "{why}");
    let why = two.joined(Duration::from_secs(5)).await.unwrap_err().to_string();
    assert!(why.contains("it asks one"), "{why}");
    assert!(!two.is_ready());

    network.heal(&one);
    two.joined(MINUTE).await.unwrap();
    two.map::<u64>("numbers").insert("a", &1).await.unwrap();

    let three = network.builder("three").expect_members(4).start_empty().await.unwrap();
    let why = three.joined(MINUTE).await.unwrap_err().to_string();
    assert!(why.contains("`expect_members` wants 4"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn type_mismatches_are_errors_and_map_names_do_not_overlap() {
    let network = Network::new();
    let [one] = network.start(["one"]).await;
    let flags = one.map::<Article>("flags");

    one.map::<Vec<u8>>("flags").insert("list", &vec![1]).await.unwrap();
    assert_matches!(flags.get("list"), Err(Error::Serde { .. }));
    assert!(flags.contains_key("list") && flags.iter().next().unwrap().is_err());
    let change = flags.watch().next().await.unwrap();
    assert!(change.value.is_err() && change.version == 0);

    one.map::<String>("flags/eu").insert("beta", "on").await.unwrap();
    one.map::<String>("flags").insert("eu/beta", "off").await.unwrap();
    assert_eq!(one.map::<String>("flags/eu").get("beta").unwrap().as_deref(), Some("on"));
    assert_eq!(one.map::<String>("flags/eu").len(), 1);

    let numbers = one.map::<u8>("numbers");
    for key in ["a", "b", "c", "d"] {
        numbers.insert(key, &key.as_bytes()[0]).await.unwrap();
    }
    let keys =
        |range: Vec<_>| range.into_iter().map(|entry: Result<(String, u8), _>| entry.unwrap().0).collect::<String>();
    assert_eq!(keys(numbers.iter().collect()), "abcd");
    assert_eq!(keys(numbers.range("b".."d").collect()), "bc");
    assert_eq!(keys(numbers.range("c"..="c").collect()), "c");
    let backwards = numbers.range("d".."b");
    assert_eq!(keys(backwards.collect()), "");

    let long = "x".repeat(70_000);
    assert_matches!(one.map::<String>("texts").insert("a", &long).await, Err(Error::TooLong { .. }));
    one.map::<String>("texts").insert("a", &long[..60_000]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn members_report_reachability_and_readiness() {
    let network = Network::new();
    let one = network.builder("one").label("http", "10.0.0.1:80").start().await.unwrap();
    let two = network.builder("two").start().await.unwrap();
    two.joined(MINUTE).await.unwrap();
    let mut changes = two.watch_members();

    // Whether `two` sees `one` as reachable, and as ready.
    const READY: (bool, bool) = (true, true);
    const NOT_READY: (bool, bool) = (true, false);
    const DOWN: (bool, bool) = (false, false);
    let shown = |members: &[Member]| -> Vec<_> {
        members.iter().map(|member| (member.name().to_owned(), (member.is_reachable(), member.is_ready()))).collect()
    };
    let expected = |state| vec![("one".to_owned(), state), ("two".to_owned(), READY)];
    let mut until = async |state| loop {
        let members = timeout(MINUTE, changes.next()).await.expect("members should change").unwrap();
        if shown(&members) == expected(state) {
            break;
        }
    };
    until(READY).await;
    assert_eq!(two.members()[0].label("http"), Some("10.0.0.1:80"));

    one.set_ready(false);
    until(NOT_READY).await;
    one.set_ready(true);
    until(READY).await;

    network.kill(&one);
    until(DOWN).await;
    assert_eq!(shown(&two.members()), expected(DOWN));

    two.remove_member("one").await.unwrap();
    assert_eq!(two.members().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn stop_reports_whether_writes_may_be_lost() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    let numbers = one.map::<u64>("numbers");

    numbers.insert("a", &1).detach();
    let stopped = tokio::spawn(one.stopped());
    one.stop().await.unwrap();
    stopped.await.unwrap();
    assert_matches!(numbers.insert("b", &2).await, Err(Error::Stopped));
    assert_eq!(two.map::<u64>("numbers").get("a").unwrap(), Some(1), "stop should hand over the write");
    assert_eq!(two.members().len(), 2);

    let one = network.builder("one").start().await.unwrap();
    one.joined(MINUTE).await.unwrap();
    one.leave().await.unwrap();
    network.settled().await;
    assert_eq!(two.members().len(), 1);

    two.map::<u64>("numbers").insert("c", &3).await.unwrap();
    assert_matches!(two.stop().await, Err(Error::Unconfirmed { .. }), "the only copy should be unconfirmed");
    assert_matches!(two.stop().await, Err(Error::Unconfirmed { .. }), "a second stop should fail too");
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_handle_stops_a_node_despite_watches() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    let map = one.map::<u64>("numbers");
    let ended = one.stopped();
    let mut changes = map.watch();

    // A map keeps its node running, and a watch does not.
    drop(one);
    map.insert("a", &1).await.unwrap();
    assert_eq!(changes.next().await.unwrap().key, "a");

    drop(map);
    timeout(MINUTE, ended).await.unwrap();
    assert!(changes.next().await.is_err());

    let unreachable = async || {
        while two.members().iter().any(|member| member.name() == "one" && member.is_reachable()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(MINUTE, unreachable()).await.expect("the node should become unreachable");
}

#[test]
fn only_start_needs_a_tokio_runtime() {
    let start = std::pin::pin!(Network::new().builder("one").start());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert_matches!(start.poll(&mut context), std::task::Poll::Ready(Err(Error::Options(_))));

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let [one]: [Node; 1] = runtime.block_on(async { Network::new().start(["one"]).await });
    futures_executor::block_on(async {
        one.joined(MINUTE).await.unwrap();
        one.map::<u64>("numbers").insert("a", &1).await.unwrap();
        assert!(one.map::<u64>("numbers").insert("a", &1).copies(2).await.is_err());
        assert_eq!(one.map::<u64>("numbers").watch().next().await.unwrap().key, "a");
    });
}

/// An unreachable member delays neither another member's start nor its shutdown.
#[tokio::test(start_paused = true)]
async fn an_unreachable_member_is_not_waited_for() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    network.kill(&two);

    let began = Instant::now();
    let three = network.builder("three").start().await.unwrap();
    three.joined(MINUTE).await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(2), "joined after {:?}", began.elapsed());

    three.map::<u64>("numbers").insert("a", &1).await.unwrap();
    let began = Instant::now();
    three.stop().await.unwrap();
    assert!(began.elapsed() < Duration::from_secs(2), "stopped after {:?}", began.elapsed());
    assert_eq!(one.map::<u64>("numbers").get("a").unwrap(), Some(1));
}

/// The next counter batch follows a disk write without a pause.
#[tokio::test(start_paused = true)]
async fn additions_during_a_flush_are_written_immediately_after() {
    let folder = TempDir::new().unwrap();
    let network = Network::new();
    let node = network.builder("one").data_dir(folder.path()).start().await.unwrap();
    node.joined(MINUTE).await.unwrap();
    let visits = node.counter("visits");

    let began = Instant::now();
    for _ in 0..20 {
        visits.add(1).detach();
        // Lets the node start the disk write.
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        visits.add(1).await.unwrap();
    }

    assert_eq!(visits.get(), 40);
    assert!(began.elapsed() < Duration::from_millis(400), "{:?}", began.elapsed());

    node.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn counters_and_sets_replicate_without_losing_additions() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    let here = one.counter("requests");
    let there = two.counter("requests");
    let mut totals = there.watch();
    assert_eq!(totals.next().await.unwrap(), 0);

    for _ in 0..1_000 {
        here.add(1);
        there.add(2);
    }
    here.add(5).copies(2).await.unwrap();
    there.add(0).await.unwrap();
    network.settled().await;
    assert_eq!((here.get(), there.get()), (3_005, 3_005));
    while timeout(MINUTE, totals.next()).await.expect("the final total should be reported").unwrap() != 3_005 {}

    // Additions made before the node has joined wait in memory.
    network.cut_off(&one);
    network.cut_off(&two);
    let three = network.builder("three").start_empty().await.unwrap();
    let early = three.counter("requests").add(-3_005);
    assert_matches!(early.await, Err(Error::Unconfirmed { copies: 0, .. }));

    network.heal(&one);
    network.heal(&two);
    three.joined(MINUTE).await.unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    network.settled().await;
    assert_eq!(here.get(), 0);

    here.add(7).await.unwrap();
    here.reset().await.unwrap();
    assert_eq!(here.get(), 0);

    let online = one.set_of::<String>("online");
    let ids = two.set_of::<u32>("ids");
    online.insert("ann").await.unwrap();
    online.insert("bob").await.unwrap();
    ids.insert(&5).await.unwrap();
    network.settled().await;
    let seen = two.set_of::<String>("online");
    assert!(seen.contains("ann") && seen.len() == 2);
    assert_eq!(seen.iter().map(Result::unwrap).collect::<Vec<_>>(), ["ann", "bob"]);
    assert_eq!(one.set_of::<u32>("ids").iter().map(Result::unwrap).collect::<Vec<_>>(), [5]);

    seen.remove("ann").await.unwrap();
    assert!(!seen.contains("ann"));
    seen.clear().await.unwrap();
    network.settled().await;
    assert!(online.is_empty());

    assert_matches!(one.set_of::<bool>("flags").insert(&true).await, Err(Error::Serde { .. }));
}

#[tokio::test(start_paused = true)]
async fn a_key_expires_after_its_ttl() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    one.map::<u64>("sessions").insert_with_ttl("a", &1, Duration::from_secs(30)).await.unwrap();
    network.settled().await;
    let sessions = two.map::<u64>("sessions");
    assert_eq!(sessions.get("a").unwrap(), Some(1));

    tokio::time::sleep(Duration::from_secs(29)).await;
    assert_eq!(sessions.get("a").unwrap(), Some(1));

    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(sessions.get("a").unwrap(), None);
}

#[tokio::test]
async fn an_invalid_environment_variable_is_named_in_the_error() {
    const NAME: &str = "RUMORMILL_NAME";
    if std::env::var_os(NAME).is_some() {
        let why = Node::from_env().network(&Network::new()).start().await.unwrap_err();
        println!("{why}");
        return;
    }

    for (name, value, part) in [
        ("RUMORMILL_PROFILE", "fast", "there is no profile fast"),
        ("RUMORMILL_FORGET_AFTER", "5", "after 60 s at the earliest"),
        ("RUMORMILL_LABEL", "zone=a,b", "a label has a name and a value"),
        ("RUMORMILL_MAX_MESSAGE_BYTES", "5", "max_message_bytes"),
    ] {
        // The test runs itself again, because a test cannot safely change its own environment.
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        let alone = alone.args(["--exact", "an_invalid_environment_variable_is_named_in_the_error", "--nocapture"]);
        let output = ports::run_child(alone.env(NAME, "n1").env(name, value)).await;
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && stdout.contains(part),
            "{stdout}{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

const SECRET: &str = "a secret that only a test uses";

#[tokio::test]
async fn a_restart_over_quic_recovers_stored_and_missed_writes() {
    let folder = TempDir::new().unwrap();
    let missing = folder.path().join("data");
    let ports = ports::Ports::reserve().await;
    let [first, second] = ports.addresses();
    let list = [format!("n1@{first}"), format!("n2@{second}")];
    let start = async |name: &str, listen| {
        let node =
            Node::builder(name).join(&list).listen(listen).secret(SECRET).data_dir(&missing).start().await.unwrap();
        node.joined(MINUTE).await.unwrap();
        node
    };

    let (one, two) = tokio::join!(start("n1", first), start("n2", second));
    one.map::<u64>("numbers").insert("a", &1).copies(2).await.unwrap();
    assert_eq!(two.map::<u64>("numbers").get("a").unwrap(), Some(1));

    two.stop().await.unwrap();
    one.map::<u64>("numbers").insert("b", &2).await.unwrap();
    one.counter("starts").add(3).await.unwrap();

    let two = start("n2", second).await;
    assert_eq!((two.map::<u64>("numbers").len(), two.counter("starts").get()), (2, 3));

    two.stop().await.unwrap();
    one.stop().await.unwrap();
}

#[tokio::test]
async fn a_killed_process_becomes_unreachable() {
    let ports = ports::Ports::<2>::reserve().await;
    let at = ports.addresses();
    let list = [format!("n0@{}", at[0]), format!("n1@{}", at[1])];
    let start = |name: &str, listen| Node::builder(name).join(&list).listen(listen).secret(SECRET).start();

    // A runtime of its own stands for the process of `n1`.
    let process = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let one = start("n0", at[0]).await.unwrap();
    let two = process.spawn(start("n1", at[1])).await.unwrap().unwrap();
    two.joined(MINUTE).await.unwrap();
    let mut members = one.watch_members();
    while members.next().await.unwrap().iter().filter(|member| member.is_reachable()).count() < 2 {}

    // All of its tasks end without closing their connections.
    process.shutdown_background();
    let is_gone = async { while members.next().await.unwrap().iter().all(rumormill_cluster::Member::is_reachable) {} };
    // The detector needs 4 s. The limit is well below QUIC's idle timeout of a minute, which would close the connection too.
    timeout(MINUTE / 2, is_gone).await.expect("the failure should be detected");
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_has_no_reachable_peers_and_owns_no_work() {
    let network = Network::new();
    let [one, two, _three] = network.start(["one", "two", "three"]).await;
    assert!(one.members().iter().all(rumormill_cluster::Member::is_ready));

    network.kill(&one);
    one.stopped().await;
    two.stop().await.unwrap();

    for node in [one, two] {
        let members = node.members();
        assert_eq!(members.len(), 3);
        assert!(members.iter().all(|member| !member.is_ready() && !member.is_reachable()), "{members:?}");
    }
}

/// A writer without a disk is killed right after each reply.
#[tokio::test(start_paused = true)]
async fn a_majority_write_survives_killing_the_writer() {
    let network = Network::new();
    let [one, two, mut writer] = network.start(["one", "two", "writer"]).await;

    for order in 0..100_u64 {
        let orders = writer.map::<u64>("orders");
        orders.insert(&order.to_string(), &order).copies(2).await.unwrap();
        network.kill(&writer);
        drop(orders);
        writer = network.builder("writer").start().await.unwrap();
        writer.joined(MINUTE).await.unwrap();
    }

    network.settled().await;
    for node in [one, two, writer] {
        let orders = node.map::<u64>("orders");
        let missing: Vec<u64> = (0..100).filter(|order| orders.get(&order.to_string()).unwrap().is_none()).collect();
        assert!(missing.is_empty(), "{} is missing {missing:?}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn the_test_network_delays_messages_and_splits_into_groups() {
    let network = Network::new();
    let [a, b, c, d] = network.start(["a", "b", "c", "d"]).await;
    network.set_latency(Duration::from_millis(150));
    let started = Instant::now();
    a.counter("votes").add(1).copies(2).await.unwrap();
    assert!(started.elapsed() >= Duration::from_millis(300), "a second copy should take one round trip");
    network.settled().await;

    network.partition(&[&[&a, &b]]);
    a.counter("votes").add(10);
    d.counter("votes").add(100);
    network.settled().await;
    let votes = || [&a, &b, &c, &d].map(|node| node.counter("votes").get());
    assert_eq!(votes(), [11, 11, 101, 101]);

    network.heal_all();
    network.settled().await;
    assert_eq!(votes(), [111; 4]);
}

#[tokio::test]
async fn the_builder_covers_every_environment_variable() {
    let folder = TempDir::new().unwrap();
    std::fs::write(folder.path().join("secret"), SECRET).unwrap();
    let builder = rumormill_cluster::Builder::default().name("n1").listen_all(["127.0.0.1:0".parse().unwrap()]);
    let builder =
        builder.secret_file(folder.path().join("secret")).profile("lan").strategy("rumor").max_text_bytes(1_000);

    for (wrong, part) in [
        (builder.clone().profile("fast"), "Allowed: adaptive"),
        (builder.clone().fanout(0), "fanout"),
        (builder.clone().key_file(folder.path().join("secret")), "private key is invalid"),
    ] {
        let why = wrong.start().await.unwrap_err().to_string();
        assert!(why.contains(part), "{why}");
    }

    let node = builder.start().await.unwrap();
    let written = node.map::<String>("map").insert("key", &"x".repeat(1_001)).await;
    assert_matches!(written, Err(Error::TooLong { max_bytes: 1_000, .. }));
}
