//! The switch to a higher feature level.

use super::*;
use crate::support::reseed;

fn levels(sim: &Sim) -> Vec<u8> {
    sim.nodes().map(|watched| watched.node.member().unwrap().feature_level()).collect()
}

/// Three nodes, of which the last is limited to level 0.
fn mixed(strategy: Strategy, is_compact: bool) -> Sim {
    let mut options = vec![options(strategy, 100); 3];
    options[2].feature_level = 0;
    let mut sim = Sim::start_with(options, LAN, 1, is_compact);
    sim.fall_silent(60_000);
    sim
}

#[test]
fn the_last_member_triggers_the_switch_and_data_is_kept() {
    for (strategy, is_compact) in Strategy::ALL.into_iter().flat_map(|strategy| [(strategy, false), (strategy, true)]) {
        let mut sim = mixed(strategy, is_compact);
        (0..3).for_each(|at| sim.put(at, at as i64, None));
        sim.put(0, 3, Some(60_000));
        sim.add(2, "hits", 5);
        sim.run_for_ms(30_000);
        assert_eq!(levels(&sim), [0; 3]);
        assert_eq!(sim.member(0).supported_level(NodeIndex(2)), Some(0));
        sim.options[2].feature_level = 1 + u8::from(is_compact);
        sim.restart(2);
        sim.delete(1, 1);
        sim.wait_for_switch();
        sim.assert_keys([0, 2, 3]);
        sim.run_for_ms(30_000);
        assert!(!sim.has(0, 3), "a key should keep its deadline across the switch");
        sim.fall_silent(60_000);
        sim.assert_keys([0, 2]);
        assert_eq!(sim.member(0).counter("hits"), Some(5));
    }
}

#[test]
fn a_cluster_switches_from_level_1_to_2_under_load() {
    for (strategy, is_durable) in Strategy::ALL.into_iter().flat_map(|strategy| [(strategy, false), (strategy, true)]) {
        let mut options = options(strategy, 1_000);
        (options.feature_level, options.config.durable) = (1, is_durable);
        let mut sim = Sim::start_with(vec![options; 4], LAN, 1, true);
        sim.wait_for_switch();
        for key in 0..400 {
            let at = key as usize / 100;
            if key % 100 == 0 {
                assert_eq!(levels(&sim), [1; 4]);
                sim.options[at].feature_level = 2;
                sim.restart(at);
            }
            sim.put((at + 3) % 4, key, None);
            sim.run_for_ms(50);
        }
        assert_eq!(levels(&sim), [2; 4]);
        sim.fall_silent(60_000);
        sim.assert_keys(0..400);
    }
}

#[test]
fn a_member_that_is_down_blocks_the_switch_until_it_is_removed() {
    let mut sim = mixed(Strategy::Relay, false);
    sim.let_members_change();
    sim.crash(2);
    (0..2).for_each(|at| sim.restart(at));
    sim.run_for_ms(60_000);
    assert_eq!((levels(&sim), sim.member(0).supported_level(NodeIndex(2))), (vec![0; 2], None));
    sim.with(0, |watched, now| watched.node.member_mut().unwrap().expel(now, "n2")).unwrap();
    sim.run_for_ms(5_000);
    assert_eq!(levels(&sim), [2; 2]);
    sim.restart(2);
    sim.run_for_ms(10_000);
    assert_eq!(sim.member(0).members().count(), 2, "a node that cannot switch should not be readmitted");
}

#[test]
fn a_member_that_blocks_the_switch_is_asked_ever_less_often() {
    for strategy in Strategy::ALL {
        let mut sim = mixed(strategy, false);
        (1..3).for_each(|at| sim.crash(at));
        sim.restart(0);
        sim.run_for_ms(300_000);
        let before = sim.traffic()[2].addressed;
        sim.run_for_ms(300_000);
        let asked = sim.traffic()[2].addressed - before;
        // The survey and the strategy each send about one message per 30 s.
        assert!((10..=30).contains(&asked), "{strategy:?}: {asked} messages");
        sim.options[2].feature_level = FEATURE_LEVEL_MAX;
        (1..3).for_each(|at| sim.restart(at));
        sim.run_for_ms(10_000);
        assert_eq!(levels(&sim), [2; 3], "{strategy:?}");
    }
}

#[test]
fn logs_and_messages_of_a_disallowed_level_are_rejected() {
    [(0, 1), (0, 2), (1, 2)].into_iter().for_each(|(allowed, level)| refuses(allowed, level));
}

fn refuses(allowed: u8, level: u8) {
    let mut options = options(Strategy::Rumor, 100);
    options.feature_level = level;
    let mut sim = Sim::start_with(vec![options; 3], LAN, 1, false);
    sim.wait_for_switch();
    sim.put(0, 1, None);
    sim.fall_silent(10_000);
    let (disk, mut limited) = (sim.backup(2), sim.options[2]);
    limited.feature_level = allowed;
    let mut node = Node::<Heap>::with_options(limited).unwrap();
    let mut recovery = node.recover("n2", ["n0", "n1", "n2"]).unwrap();
    let read = disk.batches().try_for_each(|(number, batch)| recovery.read(number, batch));
    assert_eq!(read, Err(RecoveryError::Version { found: u64::from(level) + 1 }));

    sim.options[2] = limited;
    sim.restore(2, Disk::new(2_000, reseed(1)));
    sim.put(2, 2, None);
    sim.run_for_ms(10_000);
    assert!(!sim.has(2, 1) && !sim.has(0, 2));
    assert!(sim.member(2).stats().refused_unreadable > 0 && sim.member(0).stats().refused_unreadable > 0);
}

#[test]
fn a_copy_from_before_the_switch_drops_deleted_keys() {
    let mut sim = mixed(Strategy::Relay, true);
    (0..2).for_each(|key| sim.put(2, key, None));
    sim.fall_silent(10_000);
    let old = sim.backup(2);
    sim.options[2].feature_level = 1;
    sim.restart(2);
    sim.wait_for_switch();
    sim.delete(2, 0);
    sim.fall_silent(10_000);
    sim.restore(2, old);
    sim.put(2, 2, None);
    sim.fall_silent(60_000);
    assert_eq!(levels(&sim), [1; 3]);
    sim.assert_keys([1, 2]);
}

/// Three nodes that have switched to `level`. At level 0, node 1 received the changes of `write`, which must write
/// key 1. The 100 changes before them were lost with the other nodes' disks, so no node can ever mark their dots.
fn switched_with_a_lasting_gap(strategy: Strategy, level: u8, write: fn(&mut Sim)) -> Sim {
    println!("{strategy:?}, level {level}");
    let mut sim = mixed(strategy, false);
    (0..100).for_each(|_| sim.put(0, 0, None));
    sim.fall_silent(60_000);
    sim.crash(2);
    sim.mute(&[1]);
    sim.restore(1, Disk::new(2_000, reseed(1)));
    write(&mut sim);
    sim.run_until_true(60_000, "the changes arrive", |sim| sim.has(1, 1));
    sim.crash(0);
    sim.run_for_ms(100);
    assert!(!sim.has(1, 0) && sim.member(1).stats().too_far_ahead > 0, "{}", sim.summary());
    sim.heal();
    sim.options[2].feature_level = level;
    [0, 2].into_iter().for_each(|at| sim.restore(at, Disk::new(2_000, reseed(2))));
    sim.wait_for_switch();
    sim.converge(60_000);
    sim
}

#[test]
fn keys_beyond_a_lasting_gap_reach_new_nodes_and_can_be_deleted() {
    for (strategy, level) in Strategy::ALL.into_iter().flat_map(|strategy| [(strategy, 1), (strategy, 2)]) {
        let mut sim = switched_with_a_lasting_gap(strategy, level, |sim| {
            [(3, Some(600_000)), (2, None), (1, None)].into_iter().for_each(|(key, ttl_ms)| sim.put(0, key, ttl_ms));
        });
        let expired_us = sim.now_us() + 601_000_000;
        for at in 0..3 {
            sim.run_for_ms(60_000);
            sim.restore(at, Disk::new(2_000, reseed(3)));
            sim.converge(60_000);
            sim.assert_keys([1, 2, 3]);
        }
        sim.run_for_ms(5_000);
        (0..3).for_each(|at| sim.restart(at));
        sim.converge(60_000);
        sim.assert_keys([1, 2, 3]);

        sim.crash(1);
        sim.delete(0, 2);
        sim.run_until(expired_us);
        sim.assert_keys([1]);
        sim.restart(1);
        sim.fall_silent(60_000);
        sim.assert_keys([1]);
    }
}

#[test]
fn a_counter_beyond_a_lasting_gap_stays_reset_when_a_member_returns() {
    for (strategy, level) in Strategy::ALL.into_iter().flat_map(|strategy| [(strategy, 1), (strategy, 2)]) {
        let mut sim = switched_with_a_lasting_gap(strategy, level, |sim| {
            sim.add(0, "hits", 5);
            sim.put(0, 1, None);
        });
        assert_eq!([0, 1, 2].map(|at| sim.member(at).counter("hits")), [Some(5); 3]);
        sim.run_for_ms(5_000);
        sim.crash(1);
        // The check-ins for this tombstone find the member unreachable, so it cannot have the reset.
        sim.delete(0, 2);
        sim.run_for_ms(60_000);
        sim.execute(0, Operation::CounterDelete { name: "hits" }).unwrap();
        sim.run_for_ms(60_000);
        sim.restart(1);
        sim.run_for_ms(60_000);
        assert_eq!([0, 1, 2].map(|at| sim.member(at).counter("hits")), [None; 3]);
    }
}

#[test]
fn a_lone_node_switches_on_its_first_key_unless_pinned() {
    let mut sim = Sim::start_with(vec![options(Strategy::Rumor, 10)], LAN, 1, false);
    sim.run_for_ms(10_000);
    assert_eq!(levels(&sim), [0]);
    sim.with(0, |watched, now| watched.node.member_mut().unwrap().hold_feature_level(now, true));
    sim.put(0, 1, None);
    sim.run_for_ms(10_000);
    assert_eq!(levels(&sim), [0]);
    sim.with(0, |watched, now| watched.node.member_mut().unwrap().hold_feature_level(now, false));
    assert_eq!(levels(&sim), [2]);
}

#[test]
fn the_longest_entry_with_notes_fits_the_shortest_message() {
    for (strategy, is_compact) in Strategy::ALL.into_iter().flat_map(|strategy| [(strategy, false), (strategy, true)]) {
        let mut options = options(strategy, 100);
        options.config.max_message_bytes = options.min_message_bytes(&options.limits.unwrap());
        let mut sim = Sim::start_with(vec![options; 3], LAN, 1, is_compact);
        sim.wait_for_switch();
        sim.delete(0, 1);
        sim.fall_silent(60_000);
        let (key, value) = ("k".repeat(96), "v".repeat(84));
        let put = Operation::Put { key: Value::Text(&key), value: Value::Text(&value), ttl_ms: Some(100_000_000) };
        sim.execute(0, put).unwrap();
        sim.restore(2, Disk::new(2_000, reseed(1)));
        sim.run_until_true(60_000, "the entry arrives", |sim| sim.member(2).store().map.len() == 1);

        options.config.max_message_bytes -= 1;
        assert!(Node::<Heap>::with_options(options).is_err());
    }
}
