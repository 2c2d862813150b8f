//! The switch to a higher feature level.

use super::*;

fn levels(sim: &Sim) -> Vec<u8> {
    sim.members().map(Member::feature_level).collect()
}

/// Three nodes, of which the last is limited to level 0.
fn mixed(strategy: Strategy, form: Form) -> Sim {
    let mut options = vec![options(strategy, 100); 3];
    options[2].feature_level = 0;
    let mut sim = Sim::start(Setup { nodes: options, form, ..Setup::default() });
    sim.fall_silent(60_000);
    sim
}

#[test]
fn the_last_member_triggers_the_switch_and_data_is_kept() {
    for (strategy, form) in each_strategy_with(Form::ALL) {
        let mut sim = mixed(strategy, form);
        for at in 0..3 {
            sim.put(at, at as i64, None);
        }
        sim.put(0, 3, Some(60_000));
        sim.add(2, "hits", 5);
        sim.run_for_ms(30_000);
        assert_eq!(levels(&sim), [0; 3]);
        assert_eq!(sim.member(0).supported_level(NodeIndex(2)), Some(0));

        sim.options[2].feature_level = if form == Form::Json { 1 } else { 2 };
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
    for (strategy, is_durable) in each_strategy_with([false, true]) {
        let mut options = options(strategy, 1_000);
        options.feature_level = 1;
        options.config.durable = is_durable;
        let mut sim = Sim::start(Setup { nodes: vec![options; 4], form: Form::Compact, ..Setup::default() });
        sim.wait_for_switch();

        // A rolling upgrade: one node restarts after every hundred writes.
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
    let mut sim = mixed(Strategy::Relay, Form::Json);
    sim.let_members_change();
    sim.crash(2);
    for at in 0..2 {
        sim.restart(at);
    }
    sim.run_for_ms(60_000);
    assert_eq!(levels(&sim), vec![0; 2]);
    assert_eq!(sim.member(0).supported_level(NodeIndex(2)), None);

    sim.with_member(0, |member, now| member.expel(now, "n2")).unwrap();
    sim.run_for_ms(5_000);
    assert_eq!(levels(&sim), [2; 2]);

    sim.restart(2);
    sim.run_for_ms(10_000);
    assert_eq!(sim.member(0).members().count(), 2, "a node that cannot switch should not be readmitted");
}

#[test]
fn a_late_announcement_of_a_member_that_was_rolled_back_causes_no_switch() {
    let mut sim = mixed(Strategy::Rumor, Form::Json);
    let earlier = sim.member(2).incarnation();
    sim.restart(2);
    sim.fall_silent(60_000);

    let announce_level_2 = |sim: &mut Sim, incarnation: u64| {
        let body = serde_json::json!({"type": "gossip", "inc": incarnation, "digest": {"~level@1": 0, "~level@2": 0}});
        let line = serde_json::json!({"src": "n2", "dest": "n0", "body": body});
        sim.deliver(0, line.to_string().as_bytes()).unwrap();
    };

    // A switch would cut off the running process, which is limited to level 0.
    announce_level_2(&mut sim, earlier);
    sim.put(1, 0, None);
    sim.run_for_ms(60_000);
    assert_eq!(levels(&sim), [0; 3]);

    // The same message counts if it comes from the running process.
    let current = sim.member(2).incarnation();
    announce_level_2(&mut sim, current);
    assert_eq!(sim.member(0).supported_level(NodeIndex(2)), Some(2));
}

#[test]
fn a_member_that_blocks_the_switch_is_asked_ever_less_often() {
    for strategy in Strategy::ALL {
        let mut sim = mixed(strategy, Form::Json);
        for at in 1..3 {
            sim.crash(at);
        }
        sim.restart(0);
        sim.run_for_ms(300_000);

        let before = sim.traffic()[2].addressed;
        sim.run_for_ms(300_000);
        let asked = sim.traffic()[2].addressed - before;
        // The survey and the strategy each send about one message per 30 s.
        assert!((10..=30).contains(&asked), "{strategy:?}: {asked} messages");

        sim.options[2].feature_level = FEATURE_LEVEL_MAX;
        for at in 1..3 {
            sim.restart(at);
        }
        sim.run_for_ms(10_000);
        assert_eq!(levels(&sim), [2; 3], "{strategy:?}");
    }
}

#[test]
fn logs_and_messages_of_a_disallowed_level_are_rejected() {
    for (allowed, level) in [(0, 1), (0, 2), (1, 2)] {
        assert_higher_level_is_rejected(allowed, level);
    }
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
    let mut sim = mixed(Strategy::Relay, Form::Compact);
    for key in 0..2 {
        sim.put(2, key, None);
    }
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
    let mut sim = mixed(strategy, Form::Json);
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

    sim.heal();
    sim.options[2].feature_level = level;
    for at in [0, 2] {
        sim.restore(at, empty_disk(2));
    }
    sim.wait_for_switch();
    sim.converge(60_000);
    sim
}

#[test]
fn keys_beyond_a_lasting_gap_reach_new_nodes_and_can_be_deleted() {
    for (strategy, level) in each_strategy_with([1, 2]) {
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
    for (strategy, level) in each_strategy_with([1, 2]) {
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
    let mut sim = Sim::start(Setup { nodes: vec![options(Strategy::Rumor, 10)], ..Setup::default() });
    sim.run_for_ms(10_000);
    assert_eq!(levels(&sim), [0]);

    sim.with_member(0, |member, now| member.hold_feature_level(now, true));
    sim.put(0, 1, None);
    sim.run_for_ms(10_000);
    assert_eq!(levels(&sim), [0]);

    sim.with_member(0, |member, now| member.hold_feature_level(now, false));
    assert_eq!(levels(&sim), [2]);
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
