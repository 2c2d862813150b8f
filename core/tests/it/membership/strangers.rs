//! The removal of nodes that the receiver of the request has never heard of.

use super::*;

fn remove_strangers(cluster: &mut Sim) {
    for number in 0..Heap::LIMITS.nodes {
        ask(cluster, 0, json!({"type": "remove", "node_id": format!("stranger{number}")}));
    }
}

#[test]
fn removing_strangers_from_a_cluster_that_agrees_changes_nothing() {
    let mut cluster = cluster(3, 3, Config::default(), 1);
    cluster.fall_silent(60_000);
    let before = cluster.node(0).member().unwrap().digest();

    remove_strangers(&mut cluster);

    assert_eq!(cluster.node(0).member().unwrap().digest(), before);
}

#[test]
fn removing_strangers_while_a_member_is_down_does_not_block_a_join() {
    for durable in [false, true] {
        let config = Config { durable, ..Config::default() };
        let mut cluster = cluster(4, 3, config, 1);
        cluster.crash(2);

        remove_strangers(&mut cluster);
        cluster.run_for_ms(1_000);
        start_alone(&mut cluster, 3, config);
        ask(&mut cluster, 0, json!({"type": "join", "node_id": "n3"}));
        cluster.run_for_ms(30_000);

        assert_eq!(members(&cluster, 3), ["n0", "n1", "n2", "n3"], "durable: {durable}");
    }
}

#[test]
fn a_node_that_only_another_member_lists_is_removed() {
    let mut cluster = cluster(3, 2, Config::default(), 1);
    let all = cluster.ids().to_vec();
    start(&mut cluster, 1, &all, Config::default());

    ask(&mut cluster, 0, json!({"type": "remove", "node_id": "n2"}));
    cluster.run_for_ms(60_000);

    assert_eq!(members(&cluster, 1), ["n0", "n1"]);
}
