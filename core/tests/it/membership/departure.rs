//! The moment at which a leaving node announces that it is gone.

use rumormill_core::replicated::Status;

use super::*;

fn own_status(cluster: &Sim, at: usize) -> Option<Status> {
    let replica = cluster.node(at).member().unwrap().replica();
    replica.store.members.status(replica.causality.members.me())
}

#[test]
fn a_write_that_waits_for_the_disk_is_handed_over_before_the_announcement() {
    for strategy in Strategy::ALL {
        let mut cluster = cluster(2, 2, Config { durable: true, ..with(strategy) }, 1);
        cluster.fall_silent(60_000);

        cluster.with_disk(0, |disk| disk.set_condition(Condition::Stands));
        broadcast(&mut cluster, 0, 1);
        ask(&mut cluster, 0, json!({"type": "leave"}));

        // The peer reports the same state, which does not include the write yet.
        broadcast(&mut cluster, 1, 2);
        cluster.run_for_ms(2_000);

        cluster.partition(&[0]);
        cluster.with_disk(0, |disk| disk.set_condition(Condition::Works));
        cluster.run_for_ms(40_000);
        let status = own_status(&cluster, 0);

        cluster.heal();
        cluster.run_for_ms(60_000);
        assert_eq!(status, Some(Status::Leaving), "{strategy:?}");
        assert_eq!(values(&cluster, 1), 2, "{strategy:?}");
        assert_eq!(members(&cluster, 1), ["n1"], "{strategy:?}");
    }
}

/// Restarts n0 of a pair without its data.
fn restart(cluster: &mut Sim, config: Config, incarnation: u64) {
    cluster.crash(0);
    cluster.start(0, |seat| {
        let config = Config { incarnation, ..seat.config(config) };
        let mut node = Node::with_options(purging(config, Heap::LIMITS)).unwrap();
        node.join("n0", ["n0", "n1"], seat.now).unwrap();
        node
    });
}

#[test]
fn a_departed_node_that_restarts_with_a_lower_incarnation_rejoins_with_its_writes() {
    for strategy in Strategy::ALL {
        let mut cluster = cluster(2, 2, with(strategy), 1);
        restart(&mut cluster, with(strategy), 1_000_000);
        broadcast(&mut cluster, 0, 1);
        cluster.fall_silent(60_000);
        ask(&mut cluster, 0, json!({"type": "leave"}));
        cluster.fall_silent(60_000);
        assert_eq!(members(&cluster, 1), ["n1"], "{strategy:?}");

        // The peer's first answer shows both the departure and the higher incarnation.
        restart(&mut cluster, with(strategy), 1_000);
        broadcast(&mut cluster, 0, 2);
        cluster.run_for_ms(60_000);

        for at in 0..2 {
            assert_eq!(members(&cluster, at), ["n0", "n1"], "{strategy:?}");
            assert_eq!(values(&cluster, at), 2, "{strategy:?}");
        }
    }
}

#[test]
fn a_node_leaves_although_its_peer_knows_a_higher_incarnation_of_it() {
    for strategy in Strategy::ALL {
        let mut cluster = cluster(2, 2, with(strategy), 1);
        restart(&mut cluster, with(strategy), 1_000_000);
        broadcast(&mut cluster, 0, 1);
        cluster.fall_silent(60_000);

        // As after a correction of its clock.
        restart(&mut cluster, with(strategy), 1_000);
        ask(&mut cluster, 0, json!({"type": "leave"}));
        cluster.fall_silent(60_000);

        assert_eq!(members(&cluster, 0), ["n0"], "{strategy:?}");
        assert_eq!(members(&cluster, 1), ["n1"], "{strategy:?}");
    }
}

#[test]
fn a_node_cannot_cancel_a_departure_that_it_has_announced() {
    for strategy in Strategy::ALL {
        let mut cluster = cluster(2, 2, with(strategy), 1);
        cluster.fall_silent(60_000);

        ask(&mut cluster, 0, json!({"type": "leave"}));
        let until_us = cluster.now_us() + 60_000_000;
        while members(&cluster, 1).len() > 1 {
            cluster.step(until_us).unwrap();
        }

        // The peer ignores the node from now on, but its confirmation has not arrived.
        assert_eq!(ask(&mut cluster, 0, json!({"type": "join", "node_id": "n0"}))["code"], 11, "{strategy:?}");
        assert_eq!(ask(&mut cluster, 0, json!({"type": "broadcast", "message": 1}))["code"], 11, "{strategy:?}");

        cluster.fall_silent(60_000);
        assert_eq!(own_status(&cluster, 0), Some(Status::Out), "{strategy:?}");
    }
}

#[test]
fn a_node_whose_announcement_is_lost_waits_for_the_end_of_the_partition() {
    for strategy in Strategy::ALL {
        let mut cluster = cluster(2, 2, with(strategy), 1);
        cluster.fall_silent(60_000);

        ask(&mut cluster, 0, json!({"type": "leave"}));
        let until_us = cluster.now_us() + 60_000_000;
        while own_status(&cluster, 0) != Some(Status::Out) {
            cluster.step(until_us).unwrap();
        }
        cluster.partition(&[0]);
        cluster.run_for_ms(600_000);

        // An operator stops the node once it lists only itself.
        assert_eq!(members(&cluster, 0), ["n0", "n1"], "{strategy:?}");

        cluster.heal();
        cluster.fall_silent(120_000);
        assert_eq!(members(&cluster, 0), ["n0"], "{strategy:?}");
        assert_eq!(members(&cluster, 1), ["n1"], "{strategy:?}");
    }
}

#[test]
fn a_leaving_node_rejects_writes_after_it_has_raised_its_incarnation() {
    let mut cluster = cluster(2, 2, Config::default(), 1);
    restart(&mut cluster, Config::default(), 1_000_000);
    broadcast(&mut cluster, 0, 1);
    cluster.fall_silent(60_000);

    restart(&mut cluster, Config::default(), 1_000);
    ask(&mut cluster, 0, json!({"type": "leave"}));
    while cluster.node(0).member().unwrap().incarnation() == 1_000 {
        cluster.step(u64::MAX).expect("the peer knows a higher incarnation");
    }

    // The write could miss the handover.
    let reply = ask(&mut cluster, 0, json!({"type": "broadcast", "message": 2}));
    assert_eq!(reply["type"], "error");
}
