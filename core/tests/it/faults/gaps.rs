//! A writer is lost before it has repeated a lost message, so its row keeps a gap. The other nodes must agree on the
//! entries behind that gap, also on those that are too far ahead to be marked.

use rumormill_core::causality::WINDOW;
use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Strategy, Value};
use rumormill_sim::Joined as _;
use serde_json::{Value as Json, json};

use crate::support::one::{One, config, view};
use crate::support::{CALM, Sim, limits};

const WRITER: usize = 0;
const RECEIVER: usize = 1;
const KEY: Value<'_> = Value::Text("k");
const KEY_BYTES: usize = 60;

/// Three converged nodes that have [`KEY`], which is the first change of [`WRITER`].
fn cluster(strategy: Strategy, max_message_bytes: usize) -> Sim {
    let config = Config { strategy, gossip_interval_ms: Some(20), max_message_bytes, ..Config::default() };
    let limits = Limits { keys: 256, text_bytes: KEY_BYTES, ..limits(3) };
    let mut sim = Sim::with_limits(3, 1, CALM, config, limits);

    write(&mut sim, WRITER, KEY);
    sim.converge(10_000);
    sim
}

fn write(sim: &mut Sim, at: usize, key: Value<'_>) {
    sim.with(at, |node, now| node.update(now, Change::Write { key, value: Value::Int(1) })).unwrap();
}

/// Delivers one entry of the row of [`WRITER`] to [`RECEIVER`].
fn deliver_entry(sim: &mut Sim, seq: u64, entry: &Json) {
    let incarnation = sim.node(WRITER).incarnation();
    let data = json!([[format!("n{WRITER}@{incarnation}"), seq - 1, entry]]);
    let body = json!({"type": "gossip", "inc": incarnation, "data": data});
    let line = json!({"src": format!("n{WRITER}"), "dest": format!("n{RECEIVER}"), "body": body});

    sim.deliver(RECEIVER, line.to_string().as_bytes()).unwrap();
}

fn stamp_of_key(sim: &Sim) -> u64 {
    sim.node(RECEIVER).store().map.get(KEY).unwrap().1
}

#[test]
fn entries_behind_a_gap_do_not_crowd_out_the_repair() {
    // The first change is `KEY`, and the second is lost. The marked entries fill several messages, and the last five
    // entries are not marked.
    let behind_gap = 3..=WINDOW + 7;

    for strategy in Strategy::ALL {
        let mut sim = cluster(strategy, 2_048);
        let stamp_us = stamp_of_key(&sim);
        sim.partition(&[WRITER]);
        for seq in behind_gap.clone() {
            deliver_entry(&mut sim, seq, &json!(["w", format!("{seq:0KEY_BYTES$}"), 1, stamp_us + seq]));
        }

        sim.restart(WRITER, None);
        sim.heal();
        sim.run_for_ms(60_000);

        let keys: Vec<usize> = sim.nodes().map(|node| node.store().map.len()).collect();
        assert_eq!(keys, [1 + behind_gap.clone().count(); 3], "{strategy:?}");
    }
}

#[test]
fn nodes_agree_on_a_key_whose_deletion_is_too_far_ahead_although_writes_continue() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(strategy, 1 << 20);
        let deletion = json!(["d", "k", stamp_of_key(&sim) + 1]);
        sim.partition(&[WRITER]);

        // A write in each tenth of the latency keeps the version vectors apart, so no repair starts.
        for step in 0..1_500 {
            write(&mut sim, 1 + step % 2, Value::Text("busy"));
            sim.run_for_ms(10);
            if step == 20 {
                deliver_entry(&mut sim, 1 + 100, &deletion);
                sim.restart(WRITER, None);
                sim.heal();
            }
        }

        let has_key: Vec<bool> = sim.nodes().map(|node| node.store().map.get(KEY).is_some()).collect();
        assert_eq!(has_key, [has_key[RECEIVER]; 3], "{strategy:?}");
    }
}

#[test]
fn a_full_set_does_not_block_the_later_deletions_of_a_peer() {
    for strategy in Strategy::ALL {
        let config = Config { strategy, ..Config::default() };
        let mut sim = Sim::with_limits(2, 1, CALM, config, Limits { values: 1, ..limits(2) });
        write(&mut sim, WRITER, KEY);

        // Each node takes the last place of its set, and from then on refuses the value of the other.
        sim.broadcast(WRITER, 1);
        sim.broadcast(RECEIVER, 2);
        (0..100).for_each(|_| write(&mut sim, WRITER, Value::Text("busy")));
        sim.run_for_ms(5_000);
        assert!(sim.node(RECEIVER).store().map.get(KEY).is_some(), "{strategy:?}");

        sim.with(WRITER, |node, now| node.update(now, Change::Delete { key: KEY })).unwrap();
        sim.run_for_ms(5_000);

        assert!(sim.node(RECEIVER).store().map.get(KEY).is_none(), "{strategy:?}");
    }
}

/// A released node applies such a deletion on arrival, and a log can have it from that time.
#[test]
fn a_deletion_that_is_too_far_ahead_is_applied_once_its_sender_has_the_same_vector() {
    let mut one = One::new(config(1, Strategy::Rumor), &[]);
    one.join("n1", &["n1", "n2", "n3"]);
    one.receive("n3", r#""inc":6,"data":[["n3@6",0,["w","k",1,7]]],"msg_id":1"#);

    let view = view(&[("n1", 1), ("n2", 5), ("n3", 6)]);
    let deletion_with =
        |sum: &str| format!(r#""inc":5,"sum":"{sum}","agree":"{view}","data":[["n3@6",99,["d","k",8]]]"#);
    // A sum consists of the hash of the version vector and that of the state.
    let other_hash = "1".repeat(16);
    let same_vector = format!("{}{other_hash}", &one.sum()[..16]);

    one.receive("n2", &deletion_with(&other_hash.repeat(2)));
    assert!(one.node().store().map.get(KEY).is_some());

    one.receive("n2", &deletion_with(&same_vector));
    assert!(one.node().store().map.get(KEY).is_none());
}
