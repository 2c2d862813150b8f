//! Starting, stopping and restarting a node, and what the other members see of it.

use std::assert_matches;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Node};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use crate::{MINUTE, SECOND, joined, log_to, member};

#[derive(Clone, Copy)]
enum Shutdown {
    Stop,
    Leave,
}

impl Shutdown {
    fn of(self, node: &Node) -> BoxFuture<'static, Result<(), Error>> {
        match self {
            Self::Stop => node.stop().boxed(),
            Self::Leave => node.leave().boxed(),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_future_of_a_shutdown_can_outlive_the_last_handle() {
    for (shutdown, members_afterwards) in [(Shutdown::Stop, 2), (Shutdown::Leave, 1)] {
        let network = Network::new();
        let [one, two] = network.start(["one", "two"]).await;
        network.set_latency(SECOND / 10);
        two.map::<u8>("map").insert("last", &1).detach();

        let stopping = shutdown.of(&two);
        drop(two);
        sleep(SECOND).await;
        tokio::spawn(stopping).await.unwrap().unwrap();

        assert_eq!(one.map::<u8>("map").get("last").unwrap(), Some(1));
        assert_eq!(one.members().len(), members_afterwards);
    }
}

#[tokio::test(start_paused = true)]
async fn a_dropped_shutdown_continues_only_if_it_was_polled() {
    let [one, two] = Network::new().start(["one", "two"]).await;

    drop(two.leave());
    assert!(timeout(MINUTE, two.stopped()).await.is_err());

    assert!(two.leave().now_or_never().is_none());
    timeout(MINUTE, two.stopped()).await.unwrap();
    assert_eq!(one.members().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_start_leaves_no_node() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let builder = network.builder("one").data_dir(folder.path());

    // The future is dropped while it reads the directory, or else its node is.
    drop(builder.clone().start().now_or_never());
    sleep(MINUTE).await;

    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
    joined(builder).await.stop().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_takes_at_most_ten_seconds_if_no_member_responds() {
    for shutdown in [Shutdown::Stop, Shutdown::Leave] {
        let network = Network::new();
        let [_one, two] = network.start(["one", "two"]).await;
        network.set_latency(MINUTE);
        two.map::<u8>("map").insert("last", &1).copies(1).await.unwrap();

        let started = Instant::now();
        let outcome = shutdown.of(&two).await;

        assert_matches!(outcome, Err(Error::Unconfirmed { .. }));
        assert!(started.elapsed() <= 10 * SECOND, "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_reads_its_disk_immediately_and_is_ready_alone_after_30_seconds() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let [one, two] = ["one", "two"].map(|name| network.builder(name).data_dir(folder.path()));
    let first = joined(one).await;
    let second = joined(two.clone()).await;
    second.map::<u8>("map").insert("key", &1).await.unwrap();
    network.kill(&second);
    network.kill(&first);

    let second = two.start().await.unwrap();
    let started = Instant::now();
    assert_eq!(second.map::<u8>("map").get("key").unwrap(), Some(1));
    assert!(!second.is_ready());
    assert_eq!(member(&second, "one").generation(), 0);

    second.joined(MINUTE).await.unwrap();
    assert!((30..32).contains(&started.elapsed().as_secs()) && second.is_ready(), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_left_joins_again_as_a_new_member() {
    let network = Network::new();
    let folder = TempDir::new().unwrap();
    let [one] = network.start(["one"]).await;
    let builder = network.builder("two").data_dir(folder.path());
    joined(builder.clone()).await.leave().await.unwrap();
    assert_eq!(one.members().len(), 1);

    joined(builder).await.map::<u8>("map").insert("key", &1).copies(2).await.unwrap();
    assert_eq!(one.members().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_watcher_notices_a_quick_restart_by_the_generation() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    sleep(SECOND).await;
    let mut changes = one.watch_members();
    let before = changes.next().await.unwrap();
    assert_eq!(before[1].generation(), member(&two, "two").generation());

    network.cut_off(&two);
    network.heal(&two);
    sleep(MINUTE).await;
    assert_eq!(one.members(), before, "a new connection is no restart");

    network.kill(&two);
    let two = joined(network.builder("two")).await;
    sleep(SECOND).await;
    let after = timeout(MINUTE, changes.next()).await.unwrap().unwrap();
    assert!(after[0] == before[0] && after[1].is_ready() && after[1].address() == before[1].address());
    assert_ne!(after[1].generation(), before[1].generation());
    assert_eq!(after[1].generation(), member(&two, "two").generation());
}

#[tokio::test(start_paused = true)]
async fn changed_labels_reach_all_members_within_their_limit() {
    let network = Network::new();
    let one = joined(network.builder("one").label("zone", "a").label("load", "0")).await;
    let [two, three] = network.start(["two", "three"]).await;
    network.cut_off(&three);

    one.set_label("load", "7").unwrap();
    one.set_label("shards", "0-3").unwrap();
    one.remove_label("zone");
    assert_matches!(one.set_label("load", "x".repeat(1_024)), Err(Error::Options(_)));

    let has_them = |node: &Node| member(node, "one").labels().eq([("load", "7"), ("shards", "0-3")]);
    sleep(Duration::from_millis(1)).await;
    assert!(has_them(&one) && has_them(&two) && !has_them(&three));

    network.heal(&three);
    sleep(MINUTE).await;
    assert!(has_them(&three));

    let too_large = network.builder("four").label("load", "x".repeat(1_024)).start().await;
    assert_matches!(too_large, Err(Error::Options(_)));
}

/// A log that panics at the first admission of a member. It is the only code of the program that a node's tasks run.
struct BrokenLog;

impl io::Write for BrokenLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
        let is_admission = String::from_utf8_lossy(line).contains("admitting");
        if is_admission {
            let has_panicked = HAS_PANICKED.swap(true, Ordering::Relaxed);
            assert!(has_panicked, "the log is broken");
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_task_that_fails_stops_its_node() {
    let _logs = log_to(tracing_subscriber::fmt().with_writer(|| BrokenLog).finish());
    let network = Network::new();
    let [one] = network.start(["one"]).await;

    let _two = network.builder("two").start_empty().await.unwrap();
    timeout(MINUTE, one.stopped()).await.unwrap();

    for outcome in [one.map::<u8>("map").insert("key", &1).await, one.stop().await] {
        assert_matches!(&outcome, Err(Error::Internal(why)) if why.contains("the log is broken"));
    }
}
