//! A writer is lost before it has repeated a lost message, so its row keeps a gap. The other nodes must agree on the
//! entries behind that gap, also on those that are too far ahead to be marked.

use rumormill_core::causality::WINDOW;
use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Strategy, Value};
use serde_json::{Value as Json, json};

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
