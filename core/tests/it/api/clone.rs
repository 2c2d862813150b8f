//! A cloned node is independent of the original: the same inputs give the same outputs, and inputs of one do not change
//! the other.

use rumormill_core::data_type::Application;
use rumormill_core::storage::{Heap, Small, Tiny};
use rumormill_core::{Change, Config, Node, Now, Strategy, Value};
use rumormill_sim::{Joined as _, Machine as _};

use crate::support::reseed;

/// Returns the messages that a node sends during `rounds` timers.
fn lines<S: Application>(node: &mut Node<S>, from_ms: u64, rounds: u64) -> Vec<u8> {
    let mut out = Vec::new();
    for round in 0..rounds {
        let now = Now::monotonic_ms(from_ms + 100 * round);
        node.handle_timeout(now);
        while node.poll_transmit(now, &mut out).unwrap().is_some() {}
    }
    out
}

fn assert_same_output<S: Application>(strategy: Strategy) {
    let mut node = Node::<S>::new(Config { strategy, incarnation: 1, seed: reseed(7), ..Config::default() }).unwrap();
    node.join("n0", ["n0", "n1", "n2"], Now::monotonic_ms(0)).unwrap();
    node.update(Now::monotonic_ms(1), Change::Broadcast(Value::Int(5))).unwrap();
    node.update(Now::monotonic_ms(1), Change::Broadcast(Value::Text("five"))).unwrap();
    lines(&mut node, 2, 3);
    node.update(Now::monotonic_ms(400), Change::Add(3)).unwrap();

    let mut clone = node.clone();
    let untouched = node.clone();
    assert!(clone.update(Now::monotonic_ms(500), Change::Broadcast(Value::Int(6))).unwrap().is_some());
    assert_eq!(clone.store().set.len(), 3);
    assert_eq!(node.store().set.len(), 2);

    assert!(node.update(Now::monotonic_ms(500), Change::Broadcast(Value::Int(6))).unwrap().is_some());
    let output = lines(&mut node, 500, 50);
    assert!(!output.is_empty());
    assert_eq!(lines(&mut clone, 500, 50), output);
    assert_eq!(clone.digest(), node.digest());
    assert_eq!(clone.stats(), node.stats());
    assert_ne!(untouched.digest(), node.digest());
}

#[test]
fn a_cloned_node_is_identical_and_independent() {
    for strategy in Strategy::ALL {
        assert_same_output::<Tiny>(strategy);
        assert_same_output::<Small>(strategy);
        assert_same_output::<Heap>(strategy);
    }
}
