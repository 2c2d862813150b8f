//! Eviction: instances come and go under new names, and an evicted one may still be running.

use std::time::Duration;

use rumormill_cluster::Node;
use rumormill_cluster::test_util::Network;
use tokio::time::{Instant, sleep};

use super::MINUTE;

/// The eviction timeout.
const AFTER: Duration = Duration::from_mins(2);

async fn start(network: &Network, name: &str) -> Node {
    let node = network.builder(name).forget_after(AFTER).start().await.unwrap();
    node.joined(MINUTE).await.unwrap();
    node
}

async fn start_all<const N: usize>(network: &Network, names: [&str; N]) -> [Node; N] {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(start(network, name).await);
    }
    nodes.try_into().unwrap()
}

fn members(node: &Node) -> Vec<String> {
    node.members().iter().map(|member| member.name().to_owned()).collect()
}

/// The time until a node has these members. Fails after an hour.
async fn until(node: &Node, names: &[&str]) -> Duration {
    let began = Instant::now();
    while members(node) != names {
        assert!(began.elapsed() < 60 * MINUTE, "{} has {:?}, not {names:?}", node.name(), members(node));
        sleep(Duration::from_millis(100)).await;
    }
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn only_a_killed_member_is_evicted_after_the_timeout() {
    let network = Network::new();
    let [one, two, three] = start_all(&network, ["one", "two", "three"]).await;
    three.map::<u64>("numbers").insert("a", &1).copies(2).await.unwrap();

    network.kill(&three);
    let took = until(&one, &["one", "two"]).await;
    assert!((AFTER..AFTER + MINUTE).contains(&took), "{took:?}");
    until(&two, &["one", "two"]).await;
    assert_eq!(two.map::<u64>("numbers").get("a").unwrap(), Some(1), "replicated data should survive eviction");

    // The same name without its data is a new member.
    let three = start(&network, "three").await;
    assert_eq!(three.map::<u64>("numbers").get("a").unwrap(), Some(1));
    sleep(2 * AFTER).await;
    assert_eq!(members(&one), ["one", "three", "two"], "reachable members should not be evicted");
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_node_evicts_nobody_and_returns_with_its_data() {
    let network = Network::new();
    let [one, two, three] = start_all(&network, ["one", "two", "three"]).await;

    network.cut_off(&three);
    three.map::<u64>("numbers").insert("there", &3).await.unwrap();
    three.counter("requests").add(3).await.unwrap();
    one.map::<u64>("numbers").insert("here", &1).await.unwrap();
    until(&one, &["one", "two"]).await;
    sleep(2 * AFTER).await;
    assert_eq!(members(&three).len(), 3, "an isolated node should not evict the majority");

    network.heal(&three);
    for node in [&one, &two, &three] {
        until(node, &["one", "three", "two"]).await;
    }
    network.settled().await;
    three.map::<u64>("numbers").insert("later", &4).await.unwrap();
    network.settled().await;

    for node in [one, two, three] {
        let numbers = node.map::<u64>("numbers");
        let found = ["here", "there", "later"].map(|key| numbers.get(key).unwrap());
        assert_eq!(found, [Some(1), Some(3), Some(4)], "{}", node.name());
        assert_eq!(node.counter("requests").get(), 3, "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_evicted_node_rejoins_and_catches_up() {
    let network = Network::new();
    let [one, two, three] = start_all(&network, ["one", "two", "three"]).await;
    network.cut_off(&three);
    until(&one, &["one", "two"]).await;
    one.map::<u64>("numbers").insert("missed", &1).await.unwrap();

    network.heal(&three);
    until(&two, &["one", "three", "two"]).await;
    network.settled().await;

    assert_eq!(three.map::<u64>("numbers").get("missed").unwrap(), Some(1));
}

#[tokio::test(start_paused = true)]
async fn two_partitioned_nodes_evict_nothing_without_a_third() {
    let network = Network::new();
    let [one, two] = start_all(&network, ["one", "two"]).await;

    network.kill(&two);
    sleep(3 * AFTER).await;
    assert_eq!(members(&one), ["one", "two"]);

    let three = start(&network, "three").await;
    until(&one, &["one", "three"]).await;
    until(&three, &["one", "three"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_configured_to_shrink_to_one_evicts_all_others() {
    let network = Network::new();
    let [one, others @ ..] = start_all(&network, ["one", "two", "three", "four", "five"]).await;

    for other in others {
        other.stop().await.unwrap();
    }

    assert_eq!(members(&one).len(), 5, "stopped members should not be evicted immediately");
    until(&one, &["one"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_without_the_option_lets_only_others_evict() {
    let network = Network::new();
    let [one] = network.start(["one"]).await;
    let [two, three] = start_all(&network, ["two", "three"]).await;

    // `two` has the option, and evicts for both.
    network.kill(&three);
    until(&one, &["one", "two"]).await;

    // None of the remaining members has it.
    network.kill(&two);
    let [_four, _five] = network.start(["four", "five"]).await;
    sleep(3 * AFTER).await;
    assert_eq!(members(&one), ["five", "four", "one", "two"]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn an_evicted_member_keeps_its_writes_after_heavy_turnover() {
    let instances = 130;
    let network = Network::new();
    let [one, two, three] = start_all(&network, ["one", "two", "three"]).await;
    three.counter("requests").add(1).copies(3).await.unwrap();

    network.cut_off(&three);
    three.map::<u64>("numbers").insert("there", &3).await.unwrap();
    three.counter("requests").add(2).await.unwrap();

    for number in 0..instances {
        let node = start(&network, &format!("web-{number}")).await;
        node.counter("requests").add(10).await.unwrap();
        node.leave().await.unwrap();
        if number == 0 {
            until(&one, &["one", "two"]).await;
        }
    }

    sleep(MINUTE).await;
    let four = start(&network, "four").await;
    network.heal(&three);
    for node in [&one, &two, &three, &four] {
        until(node, &["four", "one", "three", "two"]).await;
    }
    network.settled().await;

    for node in [one, two, three, four] {
        assert_eq!(node.map::<u64>("numbers").get("there").unwrap(), Some(3), "{}", node.name());
        assert_eq!(node.counter("requests").get(), 1 + 2 + 10 * instances, "{}", node.name());
    }
}
