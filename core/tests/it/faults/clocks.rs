//! Wall clocks that are wrong by an hour, a year or decades. Every acknowledged write must reach all nodes, and no node
//! may adopt a wrong clock. `lab/src/tests/clocks.rs` tests the same with disks.

use rumormill_core::{Change, Config, Strategy, Value};
use rumormill_sim::EPOCH_US;
use serde_json::json;

use crate::support::one::{One, config};
use crate::support::{CALM, Sim};

const HOUR_US: i64 = 3_600_000_000;
const YEAR_US: i64 = 365 * 24 * HOUR_US;
/// Clock offsets. After a battery failure, most clocks restart in 1970 or 2000.
const WRONG: [i64; 6] = [61_000_000, HOUR_US, 70 * YEAR_US, -HOUR_US, -24 * YEAR_US, -50 * YEAR_US];

/// Restarts a node with an incarnation from its clock, as real processes do, and waits until it accepts writes.
fn restart(sim: &mut Sim, at: usize, ahead_us: i64) {
    let incarnation = (EPOCH_US + sim.now_us()).saturating_add_signed(ahead_us);
    sim.set_clock(at, Some(ahead_us));
    sim.restart(at, Some(incarnation));
    sim.run_for_ms(2_000);

    // With an unset clock it needs a peer's report, which an idle cluster sends only on request.
    let deadline_us = sim.now_us() + 2_000_000;
    while !sim.with(at, |node, now| node.may_overwrite(now, &[])) {
        assert!(sim.now_us() < deadline_us, "{}", sim.summary());
        sim.run_for_ms(100);
    }
}

/// Makes a change of each kind, identified by `number`.
fn write(sim: &mut Sim, at: usize, number: i64) {
    sim.with(at, |node, now| {
        node.update(now, Change::Broadcast(Value::Int(number))).unwrap();
        node.update(now, Change::Add(1)).unwrap();
        node.update(now, Change::Write { key: Value::Int(number), value: Value::Int(number) }).unwrap();
        node.update(now, Change::Write { key: Value::Text("last"), value: Value::Int(number) }).unwrap();
    });
}

/// Asserts that all nodes have all changes up to `last`, and that the last write has won.
fn check(sim: &mut Sim, last: i64, how: &str) {
    let took_ms = sim.converge(5_000);

    for node in sim.nodes() {
        let store = node.store();
        for number in 1..=last {
            assert!(store.set.contains(Value::Int(number)), "{how}: {number}");
            assert_eq!(store.map.get(Value::Int(number)).map(|(value, _)| value), Some(Value::Int(number)), "{how}");
        }
        assert_eq!(store.map.get(Value::Text("last")).map(|(value, _)| value), Some(Value::Int(last)), "{how}");
        assert_eq!(store.counter.value(), last.into(), "{how}");
    }

    assert!(took_ms <= 2_000, "{how}: {took_ms} ms");
}

fn cases() -> impl Iterator<Item = (Strategy, i64, String)> {
    Strategy::ALL.into_iter().flat_map(|strategy| {
        WRONG
            .into_iter()
            .map(move |ahead_us| (strategy, ahead_us, format!("{strategy:?}, {} s ahead", ahead_us / 1_000_000)))
    })
}

#[test]
fn writes_made_with_a_wrong_clock_replicate() {
    for (strategy, ahead_us, how) in cases() {
        let mut sim = Sim::new(3, 1, CALM, Config { strategy, ..Config::default() });
        restart(&mut sim, 2, ahead_us);

        write(&mut sim, 2, 1);
        check(&mut sim, 1, &how);

        write(&mut sim, 0, 2);
        check(&mut sim, 2, &how);

        write(&mut sim, 2, 3);
        check(&mut sim, 3, &how);
    }
}

#[test]
fn writes_made_after_a_clock_correction_replicate() {
    for (strategy, ahead_us, how) in cases() {
        let mut sim = Sim::new(3, 2, CALM, Config { strategy, ..Config::default() });
        restart(&mut sim, 2, ahead_us);
        write(&mut sim, 2, 1);
        check(&mut sim, 1, &how);

        restart(&mut sim, 2, 0);
        write(&mut sim, 2, 2);
        check(&mut sim, 2, &how);
    }
}

#[test]
fn a_clock_jump_does_not_affect_other_nodes() {
    for (strategy, ahead_us, how) in cases() {
        let mut sim = Sim::new(3, 3, CALM, Config { strategy, ..Config::default() });
        sim.fall_silent(60_000);

        for (number, ahead_us) in (1..).zip([ahead_us, 0, ahead_us, 0]) {
            sim.set_clock(2, Some(ahead_us));
            write(&mut sim, 2, number);
            check(&mut sim, number, &how);
        }

        // Only writes made with the wrong clock have wrong timestamps.
        for at in 0..3 {
            sim.with(at, |node, now| {
                node.update(now, Change::Write { key: Value::Int(9), value: Value::Int(9) }).unwrap();
                let (_, stamp_us) = node.store().map.get(Value::Int(9)).unwrap();
                assert!(stamp_us.abs_diff(now.wall_us.unwrap()) < 60_000_000, "{how}, n{at}");
            });
        }
    }
}

/// A write with a future timestamp beats the writes of nodes that have not seen it, but any node that has can overwrite
/// it. Clocks advance by at most `--max-clock-ahead-ms`.
#[test]
fn a_future_dated_key_can_be_rewritten_and_deleted_repeatedly() {
    let mut one = One::new(config(100, Strategy::Rumor), &[]);
    one.set_wall(EPOCH_US);
    one.join("n0", &["n0", "n1", "n2"]);
    let ahead = EPOCH_US + 3_600_000_000;
    one.receive("n2", &format!(r#""inc":1,"digest":{{"n2@1":2}},"data":[["n2@1",0,["w","k","late",{ahead}],7]]"#));

    assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["value"], "late");

    for round in 0..3 {
        one.ask(&format!(r#""type":"write","key":"k","value":{round}"#));
        assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["value"], json!(round));
        one.ask(&format!(r#""type":"txn","txn":[["w","k","t{round}"],["w","l",{round}]]"#));
        assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["value"], json!(format!("t{round}")));
        assert_eq!(one.ask(r#""type":"kv_delete","key":"k""#)["type"], "kv_delete_ok");
        assert_eq!(one.ask(r#""type":"kv_read","key":"k""#)["code"], 20);
    }

    let ts = one.ask(r#""type":"write","key":"other","value":1"#)["ts"].as_f64().unwrap();
    assert!(ts < (EPOCH_US / 1_000_000 + 10) as f64, "{ts}: other keys should get the current time");
}
