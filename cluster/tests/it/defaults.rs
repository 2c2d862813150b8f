//! What a diskless instance promises without options: it answers only with the cluster's data, and its awaited writes
//! survive it.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Node};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::{MINUTE, SECOND, joined, member};

const LATENCY: Duration = Duration::from_millis(20);
const FILES: usize = 400;
const FILE_BYTES: usize = 50_000;

#[tokio::test(start_paused = true)]
async fn a_new_instance_never_reports_a_stored_key_as_missing() {
    let network = Network::new();
    let [first] = network.start(["first"]).await;
    first.map::<bool>("banned").insert("eve", &true).await.unwrap();
    first.set_of::<String>("revoked").insert("token").await.unwrap();
    first.counter("seats").add(100).await.unwrap();
    network.set_latency(LATENCY);

    let second = network.builder("second").start().await.unwrap();

    let banned = second.map::<bool>("banned");
    assert_eq!((banned.contains_key("eve"), banned.len()), (true, 1));
    assert!(second.set_of::<String>("revoked").contains("token"));
    assert_eq!(second.counter("seats").get(), 100);
    second.joined(MINUTE).await.unwrap();
    assert!(second.is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_start_that_cannot_get_the_data_fails_with_the_cause_and_can_be_repeated() {
    let network = Network::new();
    let [first] = network.start(["first"]).await;
    first.counter("seats").add(100).await.unwrap();
    network.cut_off(&first);

    let started = Instant::now();
    let refused = network.builder("second").start().await;
    assert_matches!(refused, Err(Error::NotJoined(why)) if why.contains("it asks first"));
    assert_eq!(started.elapsed().as_secs(), 60);

    network.heal(&first);
    let second = network.builder("second").start().await.unwrap();
    assert_eq!(second.counter("seats").get(), 100);
}

/// Returns a network on which the transfer of its only node's data takes minutes, and that node.
async fn network_with_a_long_transfer() -> (Network, Node) {
    let network = Network::new();
    let [first] = network.start(["first"]).await;
    let (files, contents) = (first.map::<String>("files"), "x".repeat(FILE_BYTES));
    for number in 0..FILES {
        files.insert(&number.to_string(), &contents).await.unwrap();
    }
    network.set_latency(SECOND);
    (network, first)
}

#[tokio::test(start_paused = true)]
async fn a_start_waits_for_as_long_as_data_arrives() {
    let (network, _first) = network_with_a_long_transfer().await;

    let started = Instant::now();
    let second = network.builder("second").start().await.unwrap();

    assert!(started.elapsed() > MINUTE, "the transfer should outlast the timeout: {:?}", started.elapsed());
    assert_eq!(second.map::<String>("files").len(), FILES);
}

#[tokio::test(start_paused = true)]
async fn a_start_with_a_part_of_the_first_transfer_on_disk_waits_for_the_rest() {
    let (network, _first) = network_with_a_long_transfer().await;
    let folder = TempDir::new().unwrap();
    let builder = || network.builder("second").data_dir(folder.path());
    let interrupted = builder().start_empty().await.unwrap();
    while interrupted.map::<String>("files").len() < FILES / 10 {
        sleep(SECOND).await;
    }
    network.kill(&interrupted);

    let second = builder().start().await.unwrap();

    assert_eq!(second.map::<String>("files").len(), FILES);
}

#[tokio::test(start_paused = true)]
async fn the_writes_of_others_do_not_prolong_a_start_with_too_few_members() {
    let network = Network::new();
    let [first] = network.start(["first"]).await;
    let writes = async {
        for number in 0..150 {
            first.map::<bool>("seen").insert(&number.to_string(), &true).await.unwrap();
            sleep(SECOND).await;
        }
    };

    tokio::select! {
        refused = network.builder("second").expect_members(3).start() => {
            assert_matches!(refused, Err(Error::NotJoined(_)));
        }
        () = writes => panic!("the start should have failed"),
    }
}

#[tokio::test(start_paused = true)]
async fn a_program_that_warms_up_right_after_its_start_is_never_announced_as_ready() {
    let network = Network::new();
    let [first] = network.start(["first"]).await;
    let is_announced = || first.members().iter().any(|member| member.name() == "second" && member.is_ready());

    let second = network.builder("second").start().await.unwrap();
    // On a runtime with several threads, the node's tasks run between these two calls.
    sleep(Duration::from_millis(5)).await;
    assert!(second.is_ready() && !is_announced());
    second.set_ready(false);
    sleep(SECOND).await;
    assert!(!is_announced());

    second.set_ready(true);
    sleep(SECOND).await;
    assert!(is_announced());
}

#[tokio::test(start_paused = true)]
async fn instances_that_expect_each_other_start_concurrently() {
    let network = Network::new();
    let start = |name| network.builder(name).expect_members(3).start();

    let (one, two, three) = tokio::try_join!(start("one"), start("two"), start("three")).unwrap();

    network.settled().await;
    assert!([one, two, three].iter().all(|node| node.members().len() == 3));
}

#[tokio::test(start_paused = true)]
async fn the_reads_that_can_fail_do_so_while_a_node_is_without_its_data() {
    let network = Network::new();
    let [first] = network.start(["first"]).await;
    first.map::<bool>("banned").insert("eve", &true).await.unwrap();
    network.set_latency(LATENCY);

    let second = network.builder("second").start_empty().await.unwrap();
    let banned = second.map::<bool>("banned");
    let key = banned.key("eve");

    assert_matches!(banned.get_bytes("eve"), Err(Error::NotJoined(_)));
    assert_matches!(banned.iter().collect::<Vec<_>>()[..], [Err(Error::NotJoined(_))]);
    assert_matches!(key.value().await, Err(Error::NotJoined(_)));
    assert_matches!(key.get().await, Err(Error::NotJoined(_)));
    while matches!(banned.get("eve"), Err(Error::NotJoined(_))) {
        assert_matches!(key.persist().await, Err(Error::NotJoined(_)) | Ok(true));
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(banned.get("eve").unwrap(), Some(true));
}

#[tokio::test(start_paused = true)]
async fn an_instance_without_seeds_answers_from_its_start() {
    let node = Network::new().builder("first").start().await.unwrap();

    assert_eq!(node.map::<bool>("banned").get("eve").unwrap(), None);
    assert_eq!(node.key("visits").increment(1).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_awaited_write_is_on_a_second_member_unless_it_asks_for_one_copy() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    network.set_latency(LATENCY);
    let (here, there) = (one.map::<bool>("orders"), two.map::<bool>("orders"));

    here.insert("default", &true).await.unwrap();
    assert_eq!(there.get("default").unwrap(), Some(true));

    here.insert("local", &true).copies(1).await.unwrap();
    assert_eq!(there.get("local").unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_write_succeeds_when_the_only_other_member_crashes() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    network.set_latency(LATENCY);
    let orders = one.map::<bool>("orders");

    let waiting = tokio::spawn(orders.insert("during", &true));
    sleep(LATENCY / 2).await;
    network.kill(&two);
    waiting.await.unwrap().unwrap();

    assert!(!member(&one, "two").is_reachable());
    let started = Instant::now();
    orders.insert("after", &true).await.unwrap();
    assert_eq!(started.elapsed(), Duration::ZERO, "the paused clock advances only while the write waits");
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_connected_member_does_not_confirm_in_time_is_unconfirmed() {
    let network = Network::new();
    let [one, _two] = network.start(["one", "two"]).await;
    sleep(SECOND).await;
    network.set_latency(MINUTE);

    let written = one.map::<bool>("orders").insert("slow", &true).within(SECOND).await;

    assert_matches!(written, Err(Error::Unconfirmed { copies: 1, .. }));
}

#[tokio::test(start_paused = true)]
async fn a_bulk_load_may_await_all_of_its_writes_together() {
    // More than the node tracks copies for, and fewer than it queues.
    const WRITES: usize = 12_000;
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    network.set_latency(LATENCY);
    let numbers = one.map::<usize>("numbers");

    let results = join_all((0..WRITES).map(|number| numbers.insert(&number.to_string(), &number))).await;

    assert_eq!(results.iter().filter(|result| result.is_ok()).count(), WRITES);
    assert_eq!(two.map::<usize>("numbers").len(), WRITES);
}

#[tokio::test(start_paused = true)]
async fn a_write_succeeds_when_the_only_other_member_is_too_full_to_store_it() {
    const SMALL_CAPACITY: usize = 20;
    let network = Network::new();
    let [large] = network.start(["large"]).await;
    let small = joined(network.builder("small").max_keys(SMALL_CAPACITY)).await;
    let numbers = large.map::<usize>("numbers");

    for number in 0..2 * SMALL_CAPACITY {
        numbers.insert(&number.to_string(), &number).await.unwrap();
    }
    numbers.remove("0").await.unwrap();

    assert!(!small.is_ready(), "the small member should be missing entries");
}

#[tokio::test(start_paused = true)]
async fn a_write_in_flight_succeeds_if_a_stop_hands_it_over() {
    let network = Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    network.set_latency(LATENCY);

    let written = one.map::<bool>("orders").insert("last", &true);
    one.stop().await.unwrap();

    written.await.unwrap();
    assert_eq!(two.map::<bool>("orders").get("last").unwrap(), Some(true));
}

#[tokio::test(start_paused = true)]
async fn a_new_instance_answers_once_the_network_has_settled() {
    // `settled` polls, so the latency decides in which phase of the join it finds equal states.
    for latency in (0..200).step_by(7).map(Duration::from_millis) {
        let network = Network::new();
        let [first, _second, _third] = network.start(["first", "second", "third"]).await;
        first.map::<bool>("banned").insert("eve", &true).await.unwrap();
        network.set_latency(latency);

        let newcomer = network.builder("newcomer").start().await.unwrap();
        network.settled().await;

        assert_eq!(newcomer.map::<bool>("banned").get("eve").unwrap(), Some(true));
    }
}
