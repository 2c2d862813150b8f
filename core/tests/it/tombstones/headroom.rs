//! Stores that members have filled with different keys.

use rumormill_core::storage::Limits;
use rumormill_core::{Config, Options, Strategy};
use serde_json::Value as Json;

use crate::support::{CALM, Sim, for_seeds, limits};

const KEYS: usize = 16;
const RECOVERY_MS: u64 = 600_000;

/// What fills the stores.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Filling {
    Keys,
    Strings,
    ExpiringKeys,
}

fn options(nodes: usize, strategy: Strategy, filling: Filling) -> Options {
    let store_text_bytes = if filling == Filling::Strings { 120 } else { 8_192 };
    let mut options = Options::new(Config { strategy, ..Config::default() });
    options.limits = Some(Limits { keys: KEYS, text_bytes: 64, store_text_bytes, ..limits(nodes) });
    options
}

fn ask(sim: &mut Sim, at: usize, fields: &str) -> Json {
    sim.ask(at, fields)["body"].take()
}

fn write(sim: &mut Sim, at: usize, key: &str) -> Json {
    ask(sim, at, &format!(r#""type":"write","key":"{key}","value":1"#))
}

/// Writes to each node until it is full, before any message arrives. Returns the keys with their writers.
fn fill(sim: &mut Sim, filling: Filling) -> Vec<(usize, String)> {
    let request = if filling == Filling::ExpiringKeys { r#""kv_write","ttl":60"# } else { r#""write""# };

    let mut written = Vec::new();
    for at in 0..sim.len() {
        for number in 0..=KEYS {
            let key = format!("key-{at}-{number:06}");
            let reply = ask(sim, at, &format!(r#""type":{request},"key":"{key}","value":1"#));
            if reply["type"] == "error" {
                assert_eq!(reply["code"], 11, "{reply}");
                break;
            }
            written.push((at, key));
        }
    }
    written
}

fn delete(sim: &mut Sim, written: &[(usize, String)]) {
    for (at, key) in written {
        assert_eq!(ask(sim, *at, &format!(r#""type":"kv_delete","key":"{key}""#))["type"], "kv_delete_ok");
    }
}

fn assert_recovers(sim: &mut Sim) {
    sim.run_for_ms(RECOVERY_MS);
    sim.assert_equal_states();
    assert!(sim.is_silent());

    for at in 0..sim.len() {
        assert_eq!(sim.node(at).store().map.room(), KEYS);
        assert_eq!(write(sim, at, "new")["type"], "write_ok");
    }
}

#[test]
fn full_stores_recover_once_their_keys_are_deleted() {
    for_seeds(8, |seed| {
        let nodes = 2 + (seed % 4) as usize;
        let is_partitioned = seed % 8 >= 4;
        for strategy in Strategy::ALL {
            for filling in [Filling::Keys, Filling::Strings, Filling::ExpiringKeys] {
                println!("{strategy:?}, {filling:?}");
                let mut sim = Sim::with_options(nodes, seed, CALM, options(nodes, strategy, filling));
                if is_partitioned {
                    sim.partition(&[0]);
                }
                let written = fill(&mut sim, filling);
                sim.run_for_ms(10_000);

                if filling != Filling::ExpiringKeys {
                    delete(&mut sim, &written);
                }
                sim.run_for_ms(90_000);
                sim.heal();
                assert_recovers(&mut sim);
            }
        }
    });
}

#[test]
fn local_writes_do_not_use_the_headroom() {
    for (filling, limit) in [(Filling::Keys, "16"), (Filling::Strings, "120")] {
        let mut sim = Sim::with_options(2, 1, CALM, options(2, Strategy::Rumor, filling));
        let written = fill(&mut sim, filling);
        sim.fall_silent(RECOVERY_MS);
        delete(&mut sim, &written[..written.len() / 2]);
        sim.fall_silent(RECOVERY_MS);

        let refusal = write(&mut sim, 0, "new");
        assert!(refusal["text"].as_str().is_some_and(|text| text.contains(limit)), "{refusal}");

        let (_, stored) = written.last().unwrap();
        let transaction = format!(r#""type":"txn","txn":[["w","{stored}",2],["w","new",2]]"#);
        assert_eq!(ask(&mut sim, 0, &transaction)["code"], 11);
        assert_eq!(ask(&mut sim, 0, &format!(r#""type":"kv_read","key":"{stored}""#))["value"], 1);
        assert_eq!(write(&mut sim, 0, stored)["type"], "write_ok");
    }
}

#[test]
fn a_transaction_may_move_bytes_between_keys_of_an_overfull_store_but_not_add_any() {
    let mut sim = Sim::with_options(2, 1, CALM, options(2, Strategy::Rumor, Filling::Strings));
    ask(&mut sim, 0, r#""type":"txn","txn":[["w",1,"a long value"],["w",2,"b"]]"#);
    fill(&mut sim, Filling::Strings);
    sim.fall_silent(RECOVERY_MS);

    assert_eq!(ask(&mut sim, 0, r#""type":"txn","txn":[["w",1,"a"],["w",2,"a longer value"]]"#)["code"], 11);
    assert_eq!(ask(&mut sim, 0, r#""type":"kv_read","key":1"#)["value"], "a long value");

    assert_eq!(ask(&mut sim, 0, r#""type":"txn","txn":[["w",1,"a"],["w",2,"longer"]]"#)["type"], "txn_ok");
    assert_eq!(ask(&mut sim, 0, r#""type":"kv_read","key":2"#)["value"], "longer");

    // The bytes that the transaction has left over belong to the headroom again.
    assert_eq!(ask(&mut sim, 0, r#""type":"write","key":1,"value":"ab""#)["code"], 11);
}

#[test]
fn a_store_grows_to_five_times_its_capacity_and_the_space_of_tombstones_only_with_the_option() {
    for (store_headroom, stored) in [(true, (5 + 4) * KEYS), (false, KEYS)] {
        let mut options = options(10, Strategy::Rumor, Filling::Keys);
        options.store_headroom = store_headroom;
        options.keeps_tombstones = store_headroom;
        let mut sim = Sim::with_options(10, 1, CALM, options);
        fill(&mut sim, Filling::Keys);

        sim.run_for_ms(RECOVERY_MS);
        assert_eq!(sim.nodes().map(|node| node.store().map.len()).max(), Some(stored));
    }
}
