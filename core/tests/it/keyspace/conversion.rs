//! Members that open a log of the plain map with the keyspace, each on its own.

use super::*;

/// Three nodes with the plain map.
fn plain(strategy: Strategy, form: Form) -> Sim {
    let mut options = options(strategy, 100);
    options.protocol = Protocol::PlainMap;
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], form, ..Setup::default() });
    sim.fall_silent(60_000);
    sim
}

fn convert(sim: &mut Sim, at: usize) {
    sim.options[at].protocol = Protocol::Keyspace;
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
fn a_conversion_keeps_the_deadlines_of_the_plain_map() {
    let mut sim = plain(Strategy::Rumor, Form::Json);
    sim.put(0, 1, Some(100_000));
    sim.run_for_ms(60_000);

    (0..3).for_each(|at| convert(&mut sim, at));

    sim.run_for_ms(39_000);
    sim.assert_keys([1]);
    sim.run_for_ms(6_000);
    sim.assert_keys([]);
}

/// Reads a node's disk with the plain map.
fn read_as_plain_map(disk: &Disk, mut options: Options) -> Result<(), RecoveryError> {
    options.protocol = Protocol::PlainMap;
    let mut node = Node::<Heap>::with_options(options).unwrap();
    let mut recovery = node.recover("n0", ["n0", "n1", "n2"]).unwrap();
    disk.batches().try_for_each(|(number, batch)| recovery.read(number, batch))
}

#[test]
fn only_the_keyspace_converts_a_log_and_the_plain_map_then_refuses_it() {
    let mut sim = plain(Strategy::Rumor, Form::Json);
    sim.put(0, 1, Some(600_000));
    sim.run_for_ms(1_000);

    sim.restart(0);
    sim.compact_log(0);
    sim.run_for_ms(1_000);
    assert_eq!(read_as_plain_map(&sim.backup(0), sim.options[0]), Ok(()));

    convert(&mut sim, 0);
    sim.run_for_ms(1_000);
    assert_eq!(read_as_plain_map(&sim.backup(0), sim.options[0]), Err(RecoveryError::Version { found: 3 }));
}

#[test]
fn a_crash_at_any_step_of_the_conversion_loses_no_key_and_no_ttl() {
    const KEYS: i64 = 60;
    const TTL_MS: u64 = 100_000;
    let expires = |key: i64| key % 2 == 1;

    // Small batches make the converting checkpoint span many of them.
    let mut options = options(Strategy::Rumor, 100);
    options.limits = options.limits.map(|limits| Limits { staged_bytes: 600, ..limits });
    options.protocol = Protocol::PlainMap;

    let mut crashes_in_checkpoint = 0;
    for steps in 0..30 {
        // All runs have one seed, so that they crash at each step of the same conversion.
        let mut sim = Sim::start(Setup { nodes: vec![options], ..Setup::default() });
        // The machine's monotonic clock is far beyond the TTL, which must not count.
        sim.run_for_ms(10 * TTL_MS);
        for key in 0..KEYS {
            sim.put(0, key, expires(key).then_some(TTL_MS));
            sim.run_for_ms(10);
        }
        let last_plain_batch = sim.backup(0).batches().map(|(number, _)| number).max();

        convert(&mut sim, 0);
        let converted_us = sim.now_us();
        for _ in 0..steps {
            sim.step(converted_us + 1_000_000);
        }
        let mut is_busy = false;
        sim.with_disk(0, |disk| is_busy = disk.is_busy());
        let has_new_batch = sim.backup(0).batches().map(|(number, _)| number).max() > last_plain_batch;
        crashes_in_checkpoint += usize::from(is_busy && has_new_batch);
        sim.restart(0);

        // The crash is at most a second after the first start, and the TTLs count from one of the two.
        sim.run_until(converted_us + (TTL_MS - 1_000) * 1_000);
        sim.assert_keys(0..KEYS);
        sim.restart(0);
        sim.run_for_ms(3_000);
        sim.assert_keys((0..KEYS).filter(|key| !expires(*key)));
    }
    assert!(crashes_in_checkpoint > 0, "some crash should interrupt the checkpoint");
}

#[test]
fn members_with_different_protocols_reject_each_others_messages() {
    for (protocol, other_protocol) in
        [(Protocol::PlainMap, Protocol::Keyspace), (Protocol::Keyspace, Protocol::PlainMap)]
    {
        let mut other = options(Strategy::Rumor, 100);
        other.protocol = other_protocol;
        let mut own = other;
        own.protocol = protocol;
        let mut sim = Sim::start(Setup { nodes: vec![own, other], ..Setup::default() });

        let messages = sim.record_messages(1, 0, |sim| {
            sim.put(1, 1, None);
            sim.run_for_ms(10_000);
        });

        let latest = messages.last().unwrap().to_string();
        assert_eq!(sim.deliver(0, latest.as_bytes()), Err(Rejected::OtherProtocol), "{protocol:?}");
        assert!(!sim.has(0, 1), "{protocol:?}");
    }
}

#[test]
fn a_message_with_an_unknown_level_is_of_another_protocol() {
    let mut sim = Sim::start(Setup { nodes: vec![options(Strategy::Rumor, 100); 2], ..Setup::default() });
    sim.warm_up();
    let incarnation = sim.member(1).incarnation() + 1;
    sim.crash(1);

    for (level, expected) in [(1, Err(Rejected::OtherProtocol)), (2, Ok(())), (3, Err(Rejected::OtherProtocol))] {
        let body = format!(r#"{{"type":"gossip","inc":[{incarnation},{level},0],"digest":{{}}}}"#);
        let line = format!(r#"{{"src":"n1","dest":"n0","body":{body}}}"#);

        assert_eq!(sim.deliver(0, line.as_bytes()).map(drop), expected, "level {level}");
    }
}

#[test]
fn the_member_list_at_the_start_is_limited_with_either_protocol() {
    for protocol in Protocol::ALL {
        let mut options = options(Strategy::Rumor, 100);
        options.limits = options.limits.map(|limits| Limits { nodes: 2, ..limits });
        options.protocol = protocol;
        let ids = ["n0", "n1", "n2"];
        let now = Now::monotonic_ms(0);
        let too_many = Some(rumormill_core::JoinError::TooManyNodes { max: 2 });
        let mut node = Node::<Heap>::with_options(options).unwrap();

        assert_eq!(Member::<Heap>::join_with_options(options, "n0", ids, now).err(), too_many, "{protocol:?}");
        assert_eq!(node.join("n0", ids, now).err(), too_many, "{protocol:?}");
        assert_eq!(node.recover("n0", ids).err(), too_many, "{protocol:?}");

        let init = r#"{"type":"init","msg_id":1,"node_id":"n0","node_ids":["n0","n1","n2"]}"#;
        node.handle_line(now, format!(r#"{{"src":"c0","dest":"n0","body":{init}}}"#).as_bytes()).unwrap();
        let mut reply = Vec::new();
        node.poll_transmit(now, &mut reply).unwrap();
        let reply: serde_json::Value = serde_json::from_slice(&reply).unwrap();
        assert_eq!(reply["body"]["code"], 11, "{protocol:?}");
    }
}

#[test]
fn a_copy_from_before_the_conversion_drops_deleted_keys() {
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

    sim.assert_keys([1, 2]);
}

/// Three nodes that have the keyspace. With the plain map, node 1 received the changes of `write`, which must
/// write key 1. The 100 changes before them were lost with the other nodes' disks, so no node can ever mark their dots.
fn converted_with_a_lasting_gap(strategy: Strategy, write: fn(&mut Sim)) -> Sim {
    println!("{strategy:?}");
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
        sim.options[at].protocol = Protocol::Keyspace;
        sim.restore(at, empty_disk(2));
    }
    sim.warm_up();
    sim
}

#[test]
fn keys_beyond_a_lasting_gap_reach_new_nodes_and_can_be_deleted() {
    for strategy in Strategy::ALL {
        let mut sim = converted_with_a_lasting_gap(strategy, |sim| {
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
    for strategy in Strategy::ALL {
        let mut sim = converted_with_a_lasting_gap(strategy, |sim| {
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
        sim.warm_up();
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
