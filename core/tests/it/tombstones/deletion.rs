//! Deleted keys stay deleted, and their tombstones are purged once no member needs them. Each rule of
//! `docs/internals/deletion.md` is also disabled once, to show why it is needed.

use rumormill_core::gossip::Rule;
use rumormill_core::replicated::{GcWatermark, Replica};
use rumormill_core::storage::{Limits, Storage as _, Tiny};
use rumormill_core::{Change, Config, Strategy, Value};
use rumormill_sim::{Delay, Joined as _, Links};

use crate::support::one::{One, config, view};
use crate::support::{CALM, Sim, limits, purging};

const KEY: Value<'_> = Value::Text("k");

fn settings(strategy: Strategy) -> Config {
    let gossip_interval_ms = (strategy == Strategy::Relay).then_some(460);
    Config { strategy, gossip_interval_ms, ..Config::default() }
}

fn cluster(strategy: Strategy, without: &[Rule]) -> Sim {
    let mut sim = Sim::with_options(3, 7, CALM, purging(settings(strategy), limits(3)));
    sim.switch_off(without);
    sim.run_for_ms(1_000);
    sim
}

const WRITE: Change<'_> = Change::Write { key: KEY, value: Value::Int(1) };

fn write(sim: &mut Sim, at: usize) {
    sim.with(at, |node, now| node.update(now, WRITE)).unwrap();
}

/// As [`write`]. Returns copies of the messages with the write, to be delivered later.
fn write_and_copy(sim: &mut Sim, from: usize) -> Vec<(usize, String)> {
    let now = sim.with(from, |_, now| now);
    let mut node = sim.node(from).clone();
    node.update(now, WRITE).unwrap();
    node.finish(now);
    write(sim, from);

    let mut lines = Vec::new();
    let mut line = Vec::new();
    while node.poll_transmit(now, &mut line).unwrap().is_some() {
        let text = String::from_utf8(line.clone()).unwrap();
        let to = (0..sim.len()).find(|to| text.contains(&format!(r#""dest": "n{to}""#))).unwrap();
        lines.push((to, text));
        line.clear();
    }

    assert!(lines.iter().any(|(_, line)| line.contains(r#"["w", "k""#)), "{lines:?}");
    lines
}

fn delete(sim: &mut Sim, at: usize) {
    sim.with(at, |node, now| node.update(now, Change::Delete { key: KEY })).unwrap();
}

fn tombstones(sim: &Sim) -> Vec<usize> {
    sim.nodes().map(|node| node.store().map.tombstones()).collect()
}

/// Runs for two minutes, and returns whether all nodes have converged without the key.
fn ends_without_the_key(sim: &mut Sim) -> bool {
    sim.run_for_ms(120_000);
    sim.is_converged() && sim.nodes().all(|node| node.store().map.get(KEY).is_none())
}

#[test]
fn tombstones_are_purged_after_convergence() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(strategy, &[]);
        write(&mut sim, 0);
        sim.run_for_ms(1_000);

        delete(&mut sim, 1);
        assert!(sim.node(1).store().map.tombstones() == 1);
        assert!(sim.node(1).store().map.is_empty());

        sim.converge(10_000);
        sim.run_for_ms(5_000);
        assert_eq!(tombstones(&sim), [0; 3], "{strategy:?}");
        assert!(sim.nodes().all(|node| node.store().map.room() == limits(3).keys));
    }
}

#[test]
fn a_lone_node_purges_immediately() {
    let mut one = One::purging(config(1, Strategy::Rumor), &[]);
    one.join("n1", &["n1"]);
    one.update(Change::Write { key: KEY, value: Value::Int(1) });
    one.update(Change::Delete { key: KEY });
    assert_eq!(one.node().store().map.len(), 0);
    assert_eq!(one.node().store().map.tombstones(), 0);
}

/// Clients write and delete six times as many fresh keys as the stores hold, and the nodes never agree meanwhile.
fn churn_under_load(strategy: Strategy, nodes: usize) {
    // Strategy `relay` repairs a lost message only when the load drops.
    let loss = if strategy == Strategy::Relay { 0.0 } else { 0.02 };
    let links = Links { delay: Delay::Uniform { least_us: 20_000, most_us: 180_000 }, loss, ..CALM };
    let limits = Limits { keys: 500, ..limits(nodes) };
    let mut sim = Sim::with_options(nodes, 3, links, purging(settings(strategy), limits));

    for second in 0..60 {
        for op in 0..100 {
            let number = second * 50 + op / 2;
            let at = (number as usize * 7 + op as usize) % nodes;
            let key = Value::Int(number);
            let change =
                if op % 2 == 0 { Change::Write { key, value: Value::Int(op) } } else { Change::Delete { key } };
            sim.with(at, |node, now| node.update(now, change)).unwrap();
            sim.run_for_ms(10);
        }
    }

    let settled_at = sim.converge(20_000);
    // The last exchanges must arrive. Each one that is lost delays the purge by up to a second.
    sim.links_mut().loss = 0.0;
    sim.run_for_ms(5_000);

    assert_eq!(tombstones(&sim), vec![0; nodes], "{strategy:?}, equal after {settled_at} ms");
    assert!(sim.nodes().all(|node| node.store().map.is_empty()));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn stores_accept_new_keys_under_constant_load() {
    for strategy in Strategy::ALL {
        for nodes in [5, 25] {
            churn_under_load(strategy, nodes);
        }
    }
}

/// Delays a write from `n0` until the key has been deleted and all nodes have purged the tombstone. `meanwhile` runs at
/// that point. Returns whether the key stays deleted.
fn stays_deleted(strategy: Strategy, without: &[Rule], meanwhile: impl Fn(&mut Sim)) -> bool {
    let mut sim = cluster(strategy, without);
    let late = write_and_copy(&mut sim, 0);
    sim.run_for_ms(1_000);

    delete(&mut sim, 1);
    sim.run_for_ms(30_000);
    assert_eq!(tombstones(&sim), [0; 3]);

    meanwhile(&mut sim);
    for (to, line) in late {
        sim.deliver(to, line.as_bytes()).unwrap();
    }
    ends_without_the_key(&mut sim)
}

#[test]
fn a_late_write_of_a_deleted_key_changes_nothing() {
    for strategy in Strategy::ALL {
        assert!(stays_deleted(strategy, &[], |_| {}));
        assert!(!stays_deleted(strategy, &[Rule::Floor], |_| {}), "{strategy:?}");
    }
}

#[test]
fn a_node_that_lost_its_state_revives_no_deleted_key() {
    // The restarted nodes receive the late message first.
    let restart = |sim: &mut Sim| {
        sim.restart(1, None);
        sim.restart(2, None);
    };

    for strategy in Strategy::ALL {
        assert!(stays_deleted(strategy, &[], restart));
        assert!(!stays_deleted(strategy, &[Rule::DeletedAgain], restart), "{strategy:?}");
    }
}

#[test]
fn a_purge_outlives_the_processes_that_made_it() {
    let all_in_turn = |sim: &mut Sim| {
        for at in 0..3 {
            sim.restart(at, None);
            sim.run_for_ms(40_000);
        }
    };

    for strategy in Strategy::ALL {
        assert!(stays_deleted(strategy, &[], all_in_turn));
        assert!(!stays_deleted(strategy, &[Rule::FloorsJoin], all_in_turn), "{strategy:?}");
    }
}

#[test]
fn a_late_write_from_a_past_epoch_is_not_revived() {
    let stays_deleted = |strategy, without: &[Rule]| {
        let mut sim = cluster(strategy, without);

        // No peer receives this write before its author loses its state.
        sim.partition(&[0]);
        let late = write_and_copy(&mut sim, 0);
        sim.restart(0, None);
        sim.heal();
        sim.run_for_ms(1_000);

        delete(&mut sim, 1);
        sim.run_for_ms(60_000);
        assert_eq!(tombstones(&sim), [0; 3]);

        for (to, line) in late {
            sim.deliver(to, line.as_bytes()).unwrap();
        }
        ends_without_the_key(&mut sim)
    };

    for strategy in Strategy::ALL {
        assert!(stays_deleted(strategy, &[]));
        assert!(!stays_deleted(strategy, &[Rule::PastLives]), "{strategy:?}");
    }
}

#[test]
fn a_returning_member_learns_of_the_deletion() {
    let stays_deleted = |strategy, without: &[Rule]| {
        let mut sim = cluster(strategy, without);

        sim.partition(&[2]);
        write(&mut sim, 2);
        // The clock of `n0` has observed none of that, and is later.
        sim.run_for_ms(1_000);
        delete(&mut sim, 0);
        sim.run_for_ms(600_000);

        sim.heal();
        ends_without_the_key(&mut sim)
    };

    for strategy in Strategy::ALL {
        assert!(stays_deleted(strategy, &[]));
        assert!(!stays_deleted(strategy, &[Rule::Cut]), "{strategy:?}");
    }
}

/// `n1` deletes a key while an earlier write from `n3` is still in flight. `n2` has seen the deletion. Returns whether
/// the key exists after the write has arrived.
fn overtaken(without: &[Rule]) -> bool {
    let mut one = One::purging(config(1, Strategy::Rumor), without);
    one.join("n1", &["n1", "n2", "n3"]);
    let view = view(&[("n1", 1), ("n2", 5), ("n3", 6)]);
    let nothing = "0".repeat(32);
    for (peer, incarnation) in [("n2", 5), ("n3", 6)] {
        one.receive(peer, &format!(r#""inc":{incarnation},"sum":"{nothing}","agree":"{view}","msg_id":1"#));
    }

    one.update(Change::Delete { key: KEY });

    // Only one of the peers agrees.
    let sum = one.sum();
    one.receive("n2", &format!(r#""inc":5,"sum":"{sum}","agree":"{view}","digest":{{"n1@1":1}},"msg_id":2"#));
    assert_eq!(one.node().store().map.tombstones(), usize::from(without.is_empty()));

    let data = r#"[["n3@6",0,["w","k",7,0]]]"#;
    one.receive(
        "n3",
        &format!(r#""inc":6,"sum":"{sum}","agree":"{view}","digest":{{"n3@6":1}},"data":{data},"msg_id":2"#),
    );
    one.node().store().map.get(KEY).is_some()
}

#[test]
fn a_tombstone_waits_for_concurrent_writes() {
    assert!(!overtaken(&[]));
    assert!(overtaken(&[Rule::Cut]));
}

#[test]
fn a_floor_from_before_a_restart_still_applies() {
    let mut one = One::purging(config(1, Strategy::Rumor), &[]);
    one.join("n1", &["n1"]);
    one.update(Change::Write { key: KEY, value: Value::Int(1) });
    one.update(Change::Delete { key: KEY });
    let floor = one.node().replica().watermark();
    assert!(floor.stamp_us > 0);

    let mut replica = Replica::<Tiny>::new(&Tiny::LIMITS, 0);
    replica.restore_watermark(floor);
    assert_eq!(replica.watermark(), floor);

    replica.restore_watermark(GcWatermark { stamp_us: 1 });
    assert_eq!(replica.watermark(), floor, "a lower floor should be ignored");
}
