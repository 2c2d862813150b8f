//! An empty node does not answer for a cluster that may have data.

use std::time::Duration;

use rumormill_quorum::ballot::PrimaryMode;
use serde_json::json;
use tokio::time::sleep;

use super::{Cluster, Node, all_have, key, targets, until};
use crate::replica::{Op, TEMPORARILY_UNAVAILABLE};
use crate::supervisor::Shutdown;
use crate::test_util::Network;

const MINUTE: Duration = Duration::from_mins(1);

fn is_ready(node: &Node) -> bool {
    node.handle.status().readiness().is_ok()
}

async fn kill(cluster: &Cluster, node: &Node) {
    cluster.network.kill(key(node.handle.name()));
    node.supervisor.shut_down(Shutdown::Kill);
    node.handle.status().stopped().await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_first_node_that_has_lost_its_data_waits_for_its_members() {
    let cluster = Cluster::default();
    let start_first = || cluster.start_with("n1", &[], |config| config.may_start_alone = false);
    let one = start_first();
    let two = cluster.start("n2", &["n1"]);
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;
    two.add(7).await;
    kill(&cluster, &one).await;
    sleep(MINUTE).await;

    cluster.network.heal(key("n1"));
    let one = start_first();

    until("the node answers", async || {
        let reply = one.ask(json!({"type": "read"})).await;
        assert!(reply["code"] == TEMPORARILY_UNAVAILABLE || reply["messages"] == json!([7]), "{reply}");
        reply["type"] == "read_ok"
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_first_seed_starts_no_cluster_while_another_seed_refuses_it() {
    let cluster = Cluster::default();
    let start = |name, seeds, cluster_name: &str| {
        cluster.start_with(name, seeds, |config| config.cluster_name = Some(cluster_name.into()))
    };
    let stranger = start("n2", &[], "staging");

    let one = start("n1", &["n1", "n2"], "production");
    sleep(MINUTE).await;
    assert!(!is_ready(&one));

    // The seed still has its data while it is down.
    kill(&cluster, &stranger).await;
    sleep(MINUTE).await;
    assert!(one.handle.status().readiness().unwrap_err().to_string().contains("--cluster-name differs"));

    // A seed that is empty itself shows that there is no cluster.
    cluster.network.heal(key("n2"));
    let two = start("n2", &["n1", "n2"], "production");
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn an_empty_node_becomes_the_primary_only_with_a_second_member() {
    for seeds in [&[][..], &["n1"], &["n1", "n2"]] {
        let cluster = Cluster::default();
        let one = cluster.start_with("n1", seeds, |config| {
            config.primary_mode = PrimaryMode::Majority;
            config.may_start_alone = false;
        });
        sleep(MINUTE).await;
        assert!(is_ready(&one) && !one.counts.is_primary(), "{seeds:?}");

        let _two = cluster.start("n2", &["n1"]);
        until("n1 is the primary", async || one.counts.is_primary() && is_ready(&one)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_can_join_another_node_to_one_that_waits_for_a_second_member() {
    let cluster = Cluster::default();
    let [one, two] = ["n1", "n2"].map(|name| {
        cluster.start_with(name, &[], |config| {
            config.primary_mode = PrimaryMode::Majority;
            config.may_start_alone = false;
        })
    });
    sleep(MINUTE).await;

    one.handle.execute(Op::Join { name: "n2".into() }).await.unwrap();
    one.handle.connect(targets(&["n2"]).remove(0)).await.unwrap();

    until("there is a primary", async || one.counts.has_primary() && two.counts.has_primary()).await;
}

#[tokio::test(start_paused = true)]
async fn the_watch_of_a_counter_starts_with_the_total_of_the_cluster() {
    let network = Network::new();
    let [first] = network.start(["first"]).await;
    first.counter("visits").add(7).await.unwrap();
    network.set_latency(Duration::from_millis(20));

    let second = network.builder("second").start().await.unwrap();

    assert_eq!(second.counter("visits").watch().next().await.unwrap(), 7);
}
