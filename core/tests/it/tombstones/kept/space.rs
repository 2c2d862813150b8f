//! Kept tombstones take nothing from the capacities, and add nothing to them.

use rumormill_core::Strategy;
use serde_json::{Value as Json, json};

use super::{KEPT, KEYS, MANY, Nodes, options, with_disk, with_limits, write};
use crate::support::{Rng, for_seeds};

/// Writes new keys to `n0` until it rejects one, and returns how many it has accepted.
fn fill(nodes: &mut Nodes) -> usize {
    let mut accepted = 0;
    while nodes.try_update(0, write(1_000 + accepted as i64, 1)) {
        accepted += 1;
        nodes.cluster.run_for_ms(50);
    }
    accepted
}

#[test]
fn a_restarted_node_accepts_all_keys_while_a_member_is_down() {
    let options = with_disk(options(Strategy::Rumor));
    let mut nodes = Nodes::new(3, options);
    nodes.churn(0, 0..MANY);
    nodes.settle();

    nodes.cluster.crash(2);
    nodes.start(0, options);
    nodes.settle();

    assert_eq!(nodes.tombstones(), [KEPT; 2]);
    assert_eq!(fill(&mut nodes), KEYS);
}

#[test]
fn a_node_without_the_option_opens_the_log_of_a_full_store() {
    let mut options = with_disk(options(Strategy::Rumor));
    let mut nodes = Nodes::new(1, options);
    nodes.churn(0, 0..MANY);
    assert_eq!(fill(&mut nodes), KEYS);

    options.keeps_tombstones = false;
    nodes.start(0, options);
    nodes.settle();

    assert_eq!(nodes.member(0).store().map.len(), KEYS);
    assert_eq!(nodes.tombstones(), [0]);
}

#[test]
fn a_full_store_rejects_a_write_to_a_deleted_key_but_not_its_repeated_deletion() {
    let mut nodes = Nodes::new(1, options(Strategy::Rumor));
    nodes.churn(0, 0..1);
    assert_eq!(fill(&mut nodes), KEYS);

    assert_eq!(nodes.ask(0, json!({"type": "write", "key": 0, "value": 1}))["code"], 11);
    assert_eq!(nodes.ask(0, json!({"type": "kv_delete", "key": 0}))["type"], "kv_delete_ok");
}

#[test]
fn a_full_store_repeats_a_purged_deletion_for_a_peer_that_has_missed_it() {
    let mut nodes = Nodes::new(2, options(Strategy::Rumor));
    nodes.churn(0, 0..=KEPT as i64);
    nodes.settle();
    assert_eq!(fill(&mut nodes), KEYS);

    // The first change of `n0` has written the key 0, whose tombstone is the only purged one.
    let body = json!({"type": "gossip", "inc": 1, "data": [["n0@1", 0, ["w", 0, 1, 7]]]});
    nodes.cluster.deliver(0, json!({"src": "n1", "dest": "n0", "body": body}).to_string().as_bytes()).unwrap();
    assert_eq!(nodes.member(0).stats().deleted_again, 1);

    nodes.settle();
    assert_eq!(nodes.tombstones(), [KEPT; 2]);
    assert!(!nodes.try_update(0, write(-1, 1)), "the headroom is closed again");
}

#[test]
fn tombstones_are_evicted_only_when_a_write_needs_their_space() {
    let mut nodes = Nodes::new(2, options(Strategy::Rumor));
    nodes.write(0, -1, 1);
    nodes.settle();
    nodes.cluster.partition(&[1]);

    nodes.delete(0, -1);
    nodes.churn(0, 1..(KEPT + KEYS) as i64);
    assert_eq!(nodes.tombstones()[0], KEPT + KEYS);
    assert_eq!(nodes.member(0).store().map.room(), KEYS);

    assert_eq!(fill(&mut nodes), KEYS);
    assert_eq!(nodes.tombstones()[0], KEPT, "evicting more would not help");

    nodes.cluster.heal();
    nodes.settle();
    assert!(nodes.cluster.is_converged());
    assert_eq!([0, 1].map(|at| nodes.read(at, -1)), [None; 2]);
}

#[test]
fn a_node_leaves_only_once_its_evicted_deletions_have_reached_a_member() {
    let mut nodes = Nodes::new(2, options(Strategy::Rumor));
    nodes.write(0, -1, 1);
    nodes.settle();
    nodes.cluster.partition(&[1]);
    nodes.delete(0, -1);
    nodes.churn(0, 0..(KEPT + KEYS) as i64);

    nodes.cluster.with(0, |node, now| node.member_mut().unwrap().leave(now)).unwrap();
    nodes.cluster.heal();
    nodes.settle();

    assert_eq!(nodes.member(1).members().count(), 1);
    assert_eq!(nodes.read(1, -1), None);
}

/// A write, a deletion or a transaction. Keys and values have many lengths, so that either capacity can be the limit.
fn random_request(rng: &mut Rng) -> Json {
    let random_key = |rng: &mut Rng| {
        let number = rng.below(24);
        "k".repeat(number as usize % 12) + &number.to_string()
    };
    let random_value = |rng: &mut Rng| "v".repeat(rng.below(16) as usize);

    match rng.below(4) {
        0 => json!({"type": "kv_delete", "key": random_key(rng)}),
        1 => json!({"type": "write", "key": random_key(rng), "value": random_value(rng)}),
        _ => {
            let writes: Vec<Json> = (0..3).map(|_| json!(["w", random_key(rng), random_value(rng)])).collect();
            json!({"type": "txn", "txn": writes})
        }
    }
}

/// A node without peers purges each tombstone immediately, so it shows what the capacities allow.
#[test]
fn a_nearly_full_store_accepts_the_same_writes_as_one_without_tombstones() {
    for_seeds(8, |seed| {
        let mut rng = Rng::new(seed);
        let mut options = with_limits(options(Strategy::Rumor), |limits| {
            limits.keys = rng.pick(&[12, 16, 40]);
            limits.store_text_bytes = rng.pick(&[40, 120, 200]);
        });
        let mut keeping = Nodes::new(1, options);
        options.keeps_tombstones = false;
        let mut purging = Nodes::new(1, options);

        let mut rejected = 0;
        for _ in 0..1_000 {
            let request = random_request(&mut rng);
            let [reply, expected] = [&mut keeping, &mut purging].map(|nodes| {
                let reply = nodes.ask(0, request.clone());
                nodes.cluster.run_for_ms(1_000);
                reply
            });

            // The deletion of an unknown key needs space only if its tombstone is not stored yet.
            let is_spared = request["type"] == "kv_delete" && reply["type"] == "kv_delete_ok";
            assert!(reply["type"] == expected["type"] || is_spared, "{request}: {reply} instead of {expected}");
            rejected += usize::from(expected["type"] == "error");
        }
        assert!(rejected > 0, "the store was never full");
    });
}
