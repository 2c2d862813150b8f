//! Single faults of deletion, each with its cause arranged. `faults/overtaking_deletions.rs` has those of gaps.

use rumormill_core::gossip::Rule;
use rumormill_core::storage::Limits;
use rumormill_core::{Config, Member, Operation, Options, Strategy, Value};

use crate::support::{CALM, Protocol, Sim, limits};

const WRITER: usize = 0;
const PEER: usize = 1;

/// Two nodes that have converged.
fn pair(strategy: Strategy, protocol: Protocol, keys: usize) -> Sim {
    let mut options = Options::new(Config { strategy, max_message_bytes: 2_048, ..Config::default() });
    options.limits = Some(Limits { keys, text_bytes: 64, payload_bytes: 256, ..limits(2) });
    options.keeps_tombstones = false;
    options.protocol = protocol;

    let mut sim = Sim::with_options(2, 1, CALM, options);
    sim.run_for_ms(40_000);
    assert!(sim.nodes().all(Member::is_settled));
    sim
}

fn execute(sim: &mut Sim, operation: Operation<'_>) {
    sim.with(WRITER, |node, now| node.execute(now, operation)).unwrap();
}

fn put(key: i64) -> Operation<'static> {
    Operation::Put { key: Value::Int(key), value: Value::Int(key), ttl_ms: None }
}

#[test]
fn an_element_survives_an_author_that_adds_it_again_and_is_lost_during_the_catch_up() {
    const BACKLOG: i64 = 1_000;
    const ADD: Operation<'_> = Operation::SetAdd { set: "admins", element: "root" };

    for strategy in Strategy::ALL {
        let mut sim = pair(strategy, Protocol::Keyspace, 2 * BACKLOG as usize);
        execute(&mut sim, ADD);
        sim.fall_silent(60_000);

        // The restart leaves that entry in an ended epoch. A later addition must not remove the only such entry.
        sim.restart(WRITER, None);
        sim.fall_silent(60_000);

        // The addition after the backlog supersedes the one before it, so the start of the backlog has neither.
        sim.partition(&[WRITER]);
        execute(&mut sim, ADD);
        for key in 0..BACKLOG {
            execute(&mut sim, put(key));
        }
        execute(&mut sim, ADD);
        sim.run_for_ms(1_000);

        // The writer loses its data as soon as the start of the backlog has arrived.
        sim.heal();
        while sim.node(PEER).store().map.get(Value::Int(0)).is_none() {
            sim.step(u64::MAX).expect("the writer has a backlog");
        }
        sim.partition(&[WRITER]);
        sim.restart(WRITER, None);
        sim.run_for_ms(1_000);
        assert!(sim.node(PEER).store().map.len() < BACKLOG as usize, "{strategy:?}: the transfer must be incomplete");

        sim.heal();
        sim.fall_silent(60_000);
        assert!(sim.nodes().all(|node| node.set_contains("admins", "root")), "{strategy:?}");
    }
}

#[test]
fn a_node_that_has_purged_its_own_deletion_agrees_with_a_peer_that_keeps_it() {
    const SLOW: usize = 2;
    const KEY: Value<'_> = Value::Int(0);

    let ends_without_the_key = |strategy, without: &[Rule]| {
        let mut options = Options::new(Config { strategy, ..Config::default() });
        options.limits = Some(limits(3));
        options.keeps_tombstones = false;
        let mut sim = Sim::with_options(3, 1, CALM, options);
        options.keeps_tombstones = true;
        sim.start_with(PEER, options);
        sim.switch_off(without);

        execute(&mut sim, Operation::Delete { key: KEY });
        sim.fall_silent(60_000);
        assert_eq!([WRITER, PEER].map(|at| sim.node(at).store().map.tombstones()), [0, 1]);

        // A write with an older timestamp is new to the node that has purged the tombstone.
        sim.partition(&[PEER]);
        sim.set_clock(SLOW, Some(-60_000_000));
        sim.restart(SLOW, None);
        sim.with(SLOW, |node, now| node.execute(now, put(0))).unwrap();
        sim.run_for_ms(30_000);
        assert!(sim.node(WRITER).store().map.get(KEY).is_some(), "{strategy:?}");

        sim.heal();
        sim.run_for_ms(120_000);
        sim.is_silent() && sim.nodes().all(|node| node.store().map.get(KEY).is_none())
    };

    for strategy in Strategy::ALL {
        assert!(ends_without_the_key(strategy, &[]), "{strategy:?}");
        assert!(!ends_without_the_key(strategy, &[Rule::DeletedAgain]), "{strategy:?}");
    }
}

#[test]
fn idle_nodes_free_a_deleted_counter_after_a_partition() {
    for strategy in Strategy::ALL {
        let mut sim = pair(strategy, Protocol::Keyspace, 64);
        execute(&mut sim, Operation::CounterAdd { name: "hits", delta: 1 });
        sim.fall_silent(60_000);

        // Nodes that agree send no gossip, so only a check-in can notice the heal.
        execute(&mut sim, Operation::CounterDelete { name: "hits" });
        while !sim.nodes().all(Member::is_settled) {
            sim.step(u64::MAX).expect("an unsettled node has a timer");
        }
        sim.partition(&[WRITER]);
        sim.run_for_ms(8_000);
        assert!(sim.nodes().any(|node| node.store().map.hidden() > 0), "{strategy:?}: a hidden entry must remain");

        // Blocked check-ins are 10 s apart.
        sim.heal();
        sim.run_for_ms(20_000);
        assert!(sim.nodes().all(|node| node.store().map.hidden() == 0), "{strategy:?}");
    }
}

#[test]
fn a_store_that_is_full_of_tombstones_accepts_a_key() {
    const KEYS: i64 = 4;
    let mut sim = pair(Strategy::Rumor, Protocol::PlainMap, KEYS as usize);

    sim.partition(&[PEER]);
    for key in 0..KEYS {
        execute(&mut sim, put(key));
        execute(&mut sim, Operation::Delete { key: Value::Int(key) });
    }
    let reply = sim.ask(WRITER, r#""type":"write","key":"new","value":1"#);

    assert_eq!(reply["body"]["type"], "write_ok");
}

#[test]
fn a_leaving_node_hands_over_a_deletion_whose_tombstone_it_has_evicted() {
    const KEYS: i64 = 4;

    for strategy in Strategy::ALL {
        let mut sim = pair(strategy, Protocol::PlainMap, KEYS as usize);
        execute(&mut sim, put(0));
        sim.fall_silent(60_000);

        sim.partition(&[PEER]);
        for key in 0..2 * KEYS {
            execute(&mut sim, Operation::Delete { key: Value::Int(key) });
        }
        sim.with(WRITER, rumormill_core::Member::leave).unwrap();
        sim.heal();
        sim.run_for_ms(120_000);

        assert_eq!(sim.node(PEER).store().map.get(Value::Int(0)), None, "{strategy:?}");
        assert_eq!(sim.node(PEER).members().count(), 1, "{strategy:?}");
    }
}

#[test]
fn a_node_leaves_after_it_has_evicted_the_deletion_of_a_key_that_no_peer_has() {
    const KEYS: i64 = 4;

    for strategy in Strategy::ALL {
        let mut sim = pair(strategy, Protocol::PlainMap, KEYS as usize);

        // The peer has nothing to repair, so it sends no entries.
        sim.partition(&[PEER]);
        execute(&mut sim, put(KEYS));
        execute(&mut sim, Operation::Delete { key: Value::Int(KEYS) });
        for key in 0..KEYS {
            execute(&mut sim, put(key));
        }
        sim.with(WRITER, rumormill_core::Member::leave).unwrap();
        sim.heal();
        sim.run_for_ms(120_000);

        assert_eq!(sim.node(PEER).members().count(), 1, "{strategy:?}");
    }
}
