//! A node includes only the components that its storage declares.

use rumormill_core::data_type::Application;
use rumormill_core::storage::{Heap, Limits, Storage, Tiny};
use rumormill_core::{
    Bound, Change, Config, ConfigError, JoinError, Member, Node, Now, Rejected, Strategy, Transmit, UpdateError, Value,
    fixed_storage,
};

use crate::support::reseeded;

fixed_storage! {
    /// A node with only the counter: no set, store, clients or strategy `relay`.
    struct Counting { nodes: 4, rows: 8, known_peers: 2, id_bytes: 8, rumors: 4, ..Limits::LEAST }
}

fixed_storage! {
    /// A node that answers clients but cannot change its strategy.
    struct Plain { relay: 0, ..Tiny::LIMITS }
}

fixed_storage! {
    /// The capacities of the broadcast node in `firmware`, with clients.
    pub(crate) struct Broadcast { nodes: 8, rows: 12, values: 64, rumors: 4, clients: 1, ..Limits::LEAST }
    impl { const COUNTER: bool = false; }
}

fn config() -> Config {
    reseeded(Config { incarnation: 1, max_message_bytes: 1_024, ..Config::default() })
}

/// Delivers all pending messages from one node to the other. Returns their number.
fn deliver<S: Application, T: Application>(from: &mut Member<S>, to: &mut Member<T>, now: Now) -> usize {
    let mut line = Vec::new();
    let mut count = 0;
    while let Some(Transmit::Gossip(_)) = from.poll_transmit(now, &mut line).unwrap() {
        to.handle_line(now, line.trim_ascii_end()).unwrap();
        line.clear();
        count += 1;
    }
    count
}

/// Lets two nodes gossip for `ms` milliseconds. Returns the number of messages.
fn speak<S: Application, T: Application>(one: &mut Member<S>, other: &mut Member<T>, now: &mut Now, ms: u64) -> usize {
    let end = now.at.plus_ms(ms);
    let mut count = 0;
    while now.at < end {
        count += deliver(one, other, *now);
        count += deliver(other, one, *now);
        now.at = now.at.plus_ms(10);
        one.handle_timeout(*now);
        other.handle_timeout(*now);
    }
    count
}

#[test]
fn a_counter_only_node_converges_with_a_full_node() {
    let mut now = Now::monotonic_ms(0);
    let mut small = Member::<Counting>::join(config(), "a", ["a", "b"], now).unwrap();
    let mut whole = Member::<Tiny>::join(config(), "b", ["a", "b"], now).unwrap();
    assert!(4 * size_of_val(&small) < size_of_val(&whole), "{} bytes", size_of_val(&small));

    small.update(now, Change::Add(5)).unwrap();
    whole.update(now, Change::Add(-12)).unwrap();
    speak(&mut small, &mut whole, &mut now, 10_000);

    assert_eq!(small.store().counter.value(), -7);
    assert_eq!(whole.store().counter.value(), -7);
    assert!(small.is_settled());
    assert!(whole.is_settled());
    assert!(small.digest() == whole.digest());
    assert_eq!(speak(&mut small, &mut whole, &mut now, 60_000), 0);
}

#[test]
fn a_node_rejects_unsupported_data_types_and_continues() {
    let mut now = Now::monotonic_ms(0);
    let mut small = Member::<Counting>::join(config(), "a", ["a", "b"], now).unwrap();

    for change in [Change::Broadcast(Value::Int(1)), Change::Write { key: Value::Int(1), value: Value::Int(2) }] {
        let refused = small.update(now, change).unwrap_err();
        assert_eq!(refused.to_string(), "this node does not support the change's data type");
    }

    // A peer's entry for a missing data type is treated like an entry for a full table.
    let mut whole = Member::<Tiny>::join(config(), "b", ["a", "b"], now).unwrap();
    whole.update(now, Change::Broadcast(Value::Int(1))).unwrap();
    whole.update(now, Change::Add(3)).unwrap();
    speak(&mut small, &mut whole, &mut now, 10_000);

    assert_eq!(small.store().counter.value(), 3);
    assert!(small.stats().refused_full > 0);
    assert!(!small.is_settled());
    assert!(!whole.is_settled());
    assert!(small.poll_refusal().is_some());

    // This node does not serve clients. Pending gossip would be mistaken for a reply.
    deliver(&mut small, &mut whole, now);
    let request = br#"{"src":"c1","dest":"a","body":{"type":"read","msg_id":1}}"#;
    assert_eq!(small.handle_line(now, request), Err(Rejected::Unanswerable));
    assert_eq!(small.poll_transmit(now, &mut Vec::new()), Ok(None));
}

#[test]
fn a_node_without_the_counter_shares_the_set_and_refuses_additions() {
    let mut now = Now::monotonic_ms(0);
    let mut small = Member::<Broadcast>::join(config(), "a", ["a", "b"], now).unwrap();
    let mut whole = Member::<Tiny>::join(config(), "b", ["a", "b"], now).unwrap();
    assert_eq!(small.update(now, Change::Add(1)), Err(UpdateError::Full(Bound::NotThere)));

    small.update(now, Change::Broadcast(Value::Int(1))).unwrap();
    whole.update(now, Change::Broadcast(Value::Int(2))).unwrap();
    speak(&mut small, &mut whole, &mut now, 10_000);
    assert!(small.is_settled());
    assert!(whole.is_settled());
    assert!(small.digest() == whole.digest());

    whole.update(now, Change::Add(3)).unwrap();
    whole.update(now, Change::Broadcast(Value::Int(3))).unwrap();
    speak(&mut small, &mut whole, &mut now, 10_000);
    assert_eq!(small.store().set.len(), 3);
    assert_eq!(small.store().counter.value(), 0);
    assert_eq!(small.poll_refusal(), Some(Bound::NotThere));
    assert_eq!(whole.store().counter.value(), 3);
    assert!(!small.is_settled());
    assert!(!whole.is_settled());
}

#[test]
fn a_node_with_only_the_set_rejects_the_requests_of_other_data_types() {
    let now = Now::monotonic_ms(0);
    let mut member = Member::<Broadcast>::join(config(), "a", ["a"], now).unwrap();
    let mut ask = |fields: &str| {
        let line = format!(r#"{{"src":"c1","dest":"a","body":{{"msg_id":1,"type":{fields}}}}}"#);
        member.handle_line(now, line.as_bytes()).unwrap();
        let mut reply = Vec::new();
        member.poll_transmit(now, &mut reply).unwrap();
        String::from_utf8(reply).unwrap()
    };

    assert!(ask(r#""broadcast","message":7"#).contains("broadcast_ok"));
    for request in [r#""add","delta":1"#, r#""write","key":1,"value":2"#, r#""txn","txn":[["r",1,null]]"#] {
        let reply = ask(request);
        assert!(reply.contains("this node does not support the change's data type"), "{reply}");
    }
    assert!(ask(r#""read""#).contains(r#""messages": [7]"#));
}

#[test]
fn an_unavailable_strategy_cannot_be_selected() {
    let relay = Config { strategy: Strategy::Relay, ..config() };
    let refused = Member::<Counting>::join(relay, "a", ["a"], Now::monotonic_ms(0)).unwrap_err();
    assert_eq!(refused, JoinError::Config(ConfigError::NoStrategy));

    let mut node = Node::<Plain>::new(config()).unwrap();
    node.join("a", ["a"], Now::monotonic_ms(0)).unwrap();
    let mut ask = |strategy: &str| {
        let body = format!(r#"{{"type":"configure","msg_id":1,"strategy":"{strategy}"}}"#);
        let line = format!(r#"{{"src":"c1","dest":"a","body":{body}}}"#);
        node.handle_line(Now::monotonic_ms(1), line.as_bytes()).unwrap();
        let mut reply = Vec::new();
        node.poll_transmit(Now::monotonic_ms(1), &mut reply).unwrap();
        String::from_utf8(reply).unwrap()
    };

    assert!(ask("relay").contains(r#"strategy must be \"rumor\" on this node"#), "{}", ask("relay"));
    assert!(ask("rumor").contains("configure_ok"));
    assert!(size_of::<Node<Plain>>() + 1_000 < size_of::<Node<Tiny>>());
}

#[test]
fn a_heap_table_with_zero_capacity_is_full() {
    let limits = Limits { values: 0, keys: 0, ..Heap::LIMITS };
    let mut member =
        Member::<Heap>::join_with_limits(Config::default(), limits, "a", ["a"], Now::monotonic_ms(0)).unwrap();

    let refused = [
        Change::Broadcast(Value::Int(1)),
        Change::Broadcast(Value::Text("b")),
        Change::Write { key: Value::Int(1), value: Value::Int(2) },
    ]
    .map(|change| member.update(Now::monotonic_ms(1), change).unwrap_err());
    let full = [Bound::Values(0), Bound::Values(0), Bound::Keys(0)].map(UpdateError::Full);
    assert_eq!(refused, full);

    member.update(Now::monotonic_ms(1), Change::Add(1)).unwrap();
}
