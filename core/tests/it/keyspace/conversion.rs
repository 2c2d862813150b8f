//! Members that open a log of the plain map with the keyspace, each on its own.

use super::*;

fn levels(sim: &Sim) -> Vec<u8> {
    sim.members().map(Member::feature_level).collect()
}

/// Three nodes with the plain map.
fn plain(strategy: Strategy, form: Form) -> Sim {
    let mut options = options(strategy, 100);
    options.feature_level = 0;
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], form, ..Setup::default() });
    sim.fall_silent(60_000);
    sim
}

fn convert(sim: &mut Sim, at: usize) {
    sim.options[at].feature_level = FEATURE_LEVEL_MAX;
    sim.restart(at);
}

#[test]
fn members_that_convert_different_logs_converge() {
    for (strategy, form) in each_strategy_with(Form::ALL) {
        let mut sim = plain(strategy, form);
        for at in 0..3 {
            sim.put(at, at as i64, None);
        }
        sim.add(2, "hits", 5);
        sim.run_for_ms(600_000);

        // n0 misses a deletion and a write, and the others miss a write of n0.
        convert(&mut sim, 0);
        sim.put(0, 4, None);
        sim.delete(1, 1);
        sim.put(2, 3, Some(60_000));
        sim.run_for_ms(5_000);
        convert(&mut sim, 1);
        sim.run_for_ms(5_000);
        convert(&mut sim, 2);

        sim.converge(30_000);
        assert_eq!(levels(&sim), [2; 3]);
        sim.assert_keys([0, 2, 3, 4]);

        // The deadline has reached the log, so these restarts do not extend it.
        for at in 0..3 {
            sim.run_for_ms(25_000);
            sim.restart(at);
        }
        sim.fall_silent(20_000);
        sim.assert_keys([0, 2, 4]);
        assert_eq!(sim.member(0).counter("hits"), Some(5));
    }
}

#[test]
fn logs_and_messages_of_a_disallowed_level_are_rejected() {
    assert_higher_level_is_rejected(0, 2);
}

fn assert_higher_level_is_rejected(allowed: u8, level: u8) {
    let mut options = options(Strategy::Rumor, 100);
    options.feature_level = level;
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], ..Setup::default() });
    sim.wait_for_switch();
    sim.put(0, 1, None);
    sim.fall_silent(10_000);

    // A node that is limited to the lower level cannot read the log.
    let disk = sim.backup(2);
    let mut limited = sim.options[2];
    limited.feature_level = allowed;
    let mut node = Node::<Heap>::with_options(limited).unwrap();
    let mut recovery = node.recover("n2", ["n0", "n1", "n2"]).unwrap();
    let read = disk.batches().try_for_each(|(number, batch)| recovery.read(number, batch));
    assert_eq!(read, Err(RecoveryError::Version { found: u64::from(level) + 1 }));

    // With an empty disk it starts, but exchanges no data with the others.
    sim.options[2] = limited;
    sim.restore(2, empty_disk(1));
    sim.put(2, 2, None);
    sim.run_for_ms(10_000);

    assert!(!sim.has(2, 1));
    assert!(!sim.has(0, 2));
    assert!(sim.member(2).stats().refused_unreadable > 0);
    assert!(sim.member(0).stats().refused_unreadable > 0);
}

#[test]
fn a_copy_from_before_the_switch_drops_deleted_keys() {
    let mut sim = plain(Strategy::Relay, Form::Compact);
    for key in 0..2 {
        sim.put(2, key, None);
    }
    sim.fall_silent(10_000);
    let old = sim.backup(2);

    for at in 0..3 {
        convert(&mut sim, at);
    }
    sim.converge(60_000);

    sim.delete(2, 0);
    sim.fall_silent(10_000);

    sim.restore(2, old);
    sim.put(2, 2, None);
    sim.fall_silent(60_000);

    assert_eq!(levels(&sim), [2; 3]);
    sim.assert_keys([1, 2]);
}

/// Three nodes that have switched to `level`. At level 0, node 1 received the changes of `write`, which must write
/// key 1. The 100 changes before them were lost with the other nodes' disks, so no node can ever mark their dots.
fn switched_with_a_lasting_gap(strategy: Strategy, level: u8, write: fn(&mut Sim)) -> Sim {
    println!("{strategy:?}, level {level}");
    let mut sim = plain(strategy, Form::Json);
    for _ in 0..100 {
        sim.put(0, 0, None);
    }
    sim.fall_silent(60_000);

    // n1 restarts with an empty disk. It is muted, so it cannot ask for the changes that it is missing.
    sim.crash(2);
    sim.mute(&[1]);
    sim.restore(1, empty_disk(1));
    write(&mut sim);
    sim.run_until_true(60_000, "the changes arrive", |sim| sim.has(1, 1));
    sim.crash(0);
    sim.run_for_ms(100);
    assert!(!sim.has(1, 0) && sim.member(1).stats().too_far_ahead > 0, "{}", sim.summary());

    sim.run_for_ms(1_000);
    sim.heal();
    convert(&mut sim, 1);
    for at in [0, 2] {
        sim.options[at].feature_level = level;
        sim.restore(at, empty_disk(2));
    }
    sim.wait_for_switch();
    sim.converge(60_000);
    sim
}

#[test]
fn keys_beyond_a_lasting_gap_reach_new_nodes_and_can_be_deleted() {
    for (strategy, level) in each_strategy_with([2]) {
        let mut sim = switched_with_a_lasting_gap(strategy, level, |sim| {
            sim.put(0, 3, Some(600_000));
            sim.put(0, 2, None);
            sim.put(0, 1, None);
        });

        let expired_us = sim.now_us() + 601_000_000;

        // Each node in turn loses its disk, and gets the keys from the others.
        for at in 0..3 {
            sim.run_for_ms(60_000);
            sim.restore(at, empty_disk(3));
            sim.converge(60_000);
            sim.assert_keys([1, 2, 3]);
        }

        sim.run_for_ms(5_000);
        for at in 0..3 {
            sim.restart(at);
        }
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
    for (strategy, level) in each_strategy_with([2]) {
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
fn the_longest_entry_with_notes_fits_the_shortest_message() {
    for (strategy, form) in each_strategy_with(Form::ALL) {
        let mut options = options(strategy, 100);
        options.config.max_message_bytes = min_message_bytes(&options);
        let mut sim = Sim::start(Setup { nodes: vec![options; 3], form, ..Setup::default() });
        sim.wait_for_switch();
        sim.delete(0, 1);
        sim.fall_silent(60_000);

        let key = "k".repeat(96);
        let value = "v".repeat(84);
        let put = Operation::Put { key: Value::Text(&key), value: Value::Text(&value), ttl_ms: Some(100_000_000) };
        sim.execute(0, put).unwrap();

        sim.restore(2, empty_disk(1));
        sim.run_until_true(60_000, "the entry arrives", |sim| sim.member(2).store().map.len() == 1);

        options.config.max_message_bytes -= 1;
        assert!(Node::<Heap>::with_options(options).is_err());
    }
}
