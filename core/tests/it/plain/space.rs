//! While a member is down, tombstones have space of their own, which grows up to a limit.

use rumormill_core::{Bound, OperationErrorKind};

use super::*;

/// Four times the capacity.
const TOMBSTONES_MAX: usize = 4 * KEYS;

impl Nodes {
    fn try_put(&mut self, key: usize) -> Result<Receipt, OperationError> {
        let result =
            self.try_execute(0, Operation::Put { key: Value::Int(key as i64), value: Value::Int(1), ttl_ms: None });
        self.run_for_ms(5);
        result
    }

    /// Writes and deletes each key on the first node.
    fn churn(&mut self, keys: std::ops::Range<usize>) {
        for key in keys {
            self.try_put(key).unwrap();
            self.execute(0, Operation::Delete { key: Value::Int(key as i64) });
        }
        self.run_for_ms(1_000);
    }

    fn ask(&mut self, body: &str) -> serde_json::Value {
        let line = format!(r#"{{"src":"c1","dest":"n0","body":{{"msg_id":1,{body}}}}}"#);
        let reply = self.deliver(0, line.as_bytes()).unwrap().unwrap();
        serde_json::from_str::<serde_json::Value>(&reply).unwrap()["body"].take()
    }
}

#[test]
fn deleted_keys_take_no_capacity_while_a_member_is_down() {
    for storage in [Storage::Memory, Storage::Disk] {
        let mut nodes = Nodes::new(3, storage);
        nodes.crash(2);
        nodes.churn(KEYS..KEYS + TOMBSTONES_MAX);

        for key in 0..KEYS {
            nodes.try_put(key).unwrap();
        }
        let refused = nodes.try_put(usize::MAX / 2).unwrap_err();
        assert_eq!(refused.kind(), OperationErrorKind::Full(Bound::Keys(KEYS)), "{storage:?}");

        // Each member takes all of it from its disk or from a peer.
        nodes.run_for_ms(10_000);
        nodes.restart(0);
        nodes.restart(2);
        nodes.fall_silent(120_000);
        for member in nodes.members() {
            let map = &member.store().map;
            assert_eq!((map.len(), map.tombstones()), (KEYS, TOMBSTONES_MAX), "{storage:?}");
        }
    }
}

#[test]
fn the_keyspace_opens_a_log_with_that_many_tombstones() {
    let mut nodes = Nodes::new(2, Storage::Disk);
    nodes.crash(1);
    nodes.churn(KEYS..KEYS + TOMBSTONES_MAX);
    for key in 0..KEYS {
        nodes.try_put(key).unwrap();
    }
    nodes.run_for_ms(1_000);

    nodes.options.protocol = rumormill_core::Protocol::Keyspace;
    nodes.restart(0);

    assert_eq!(nodes.member(0).store().map.len(), KEYS);
}

#[test]
fn a_transaction_uses_the_space_too_and_evicts_at_its_limit() {
    let mut nodes = Nodes::new(2, Storage::Memory);
    nodes.crash(1);
    let write_two = r#""type":"txn","txn":[["w",-1,1],["w",-2,1]]"#;

    // The tombstones fill their first space, which is a quarter of the capacity, and the capacity.
    nodes.churn(0..KEYS / 4 + KEYS);
    assert_eq!(nodes.ask(write_two)["type"], "txn_ok");

    // The two keys are the only live ones.
    nodes.churn(KEYS / 4 + KEYS..TOMBSTONES_MAX + KEYS - 2);
    assert_eq!(nodes.ask(r#""type":"txn","txn":[["w",-3,1],["w",-4,1]]"#)["type"], "txn_ok");
    assert_eq!(nodes.member(0).store().map.tombstones(), TOMBSTONES_MAX + KEYS - 4);
}

#[test]
fn a_node_that_is_created_in_place_has_its_whole_capacity() {
    let now = rumormill_core::Now::monotonic_ms(0);
    let mut place = None;
    let node = Node::<Heap>::new_in(&mut place, Config::default()).unwrap();
    let member = node.join("n0", ["n0"], now).unwrap();

    let capacity = member.limits().keys;
    let put = |key: &i64| Operation::Put { key: Value::Int(*key), value: Value::Int(1), ttl_ms: None };
    let accepted = (0..=capacity as i64).take_while(|key| member.execute(now, put(key)).is_ok()).count();

    assert_eq!(accepted, capacity);
}
