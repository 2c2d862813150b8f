//! Membership changes that a full disk rolls back are retried, or have no effect.

use rumormill_core::{Change, Config, Strategy};
use rumormill_sim::Condition;
use serde_json::json;

use super::{Sim, ask, broadcast, cluster, members, start, start_alone, with};
use crate::support::for_seeds;

fn for_each_strategy_and_seed(run: impl Fn(Config, u64) + std::panic::RefUnwindSafe) {
    for strategy in Strategy::ALL {
        for_seeds(4, |seed| run(Config { durable: true, ..with(strategy) }, seed));
    }
}

fn set_disk(cluster: &mut Sim, at: usize, condition: Condition) {
    cluster.with_disk(at, |disk| disk.set_condition(condition));
}

/// Asserts that the first `count` nodes are the members, agree on a new value, and go quiet.
fn assert_agreement(cluster: &mut Sim, count: usize) {
    cluster.run_for_ms(5_000);
    broadcast(cluster, 1, 1);
    cluster.fall_silent(300_000);

    for at in 0..count {
        assert_eq!(members(cluster, at), cluster.ids()[..count]);
        assert!(cluster.node(at).is_settled());
    }
}

#[test]
fn a_request_that_is_rolled_back_has_no_effect() {
    let requests = [
        json!({"type": "leave"}),
        json!({"type": "remove", "node_id": "n2"}),
        json!({"type": "join", "node_id": "n3"}),
    ];
    for request in requests {
        for_each_strategy_and_seed(|config, seed| {
            let mut cluster = cluster(3, 3, config, seed);
            cluster.run_for_ms(10_000);

            set_disk(&mut cluster, 0, Condition::Full);
            ask(&mut cluster, 0, request.clone());
            cluster.run_for_ms(5_000);
            set_disk(&mut cluster, 0, Condition::Works);
            assert_agreement(&mut cluster, 3);
        });
    }
}

#[test]
fn the_answer_to_an_outdated_removal_is_retried_under_constant_writes() {
    for_each_strategy_and_seed(|config, seed| {
        let mut cluster = cluster(3, 3, config, seed);
        cluster.run_for_ms(10_000);

        // Only n1 meets the second incarnation of n0, so n2 removes the first.
        cluster.partition(&[2]);
        let ids = cluster.ids().to_vec();
        cluster.crash(0);
        start(&mut cluster, 0, &ids, config);
        cluster.run_for_ms(10_000);
        ask(&mut cluster, 2, json!({"type": "remove", "node_id": "n0"}));
        cluster.run_for_ms(1_000);

        set_disk(&mut cluster, 1, Condition::Full);
        cluster.heal();
        cluster.partition(&[0]);
        cluster.run_for_ms(60_000);
        set_disk(&mut cluster, 1, Condition::Works);

        // Each batch takes longer than the pause between writes, so some change is always staged.
        cluster.with_disk(1, |disk| disk.set_most_us(500_000));
        for _ in 0..10_000 {
            let _ = cluster.with(1, |node, now| node.member_mut().unwrap().update(now, Change::Add(1)));
            cluster.run_for_ms(2);
        }
        assert_eq!(members(&cluster, 2), ids);

        cluster.heal();
        assert_agreement(&mut cluster, 3);
    });
}

#[test]
fn the_entries_of_a_restart_with_a_longer_list_are_retried() {
    for_each_strategy_and_seed(|config, seed| {
        let mut cluster = cluster(3, 2, config, seed);
        cluster.run_for_ms(10_000);

        let ids = cluster.ids().to_vec();
        start_alone(&mut cluster, 2, config);
        cluster.crash(0);
        set_disk(&mut cluster, 0, Condition::Full);
        start(&mut cluster, 0, &ids, config);
        cluster.run_for_ms(10_000);

        set_disk(&mut cluster, 0, Condition::Works);
        assert_agreement(&mut cluster, 3);
    });
}
