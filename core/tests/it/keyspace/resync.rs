//! Deleted values stay deleted and acknowledged writes survive, whichever node returns.

use super::*;
use crate::support::seeds;

/// Runs until node 2 is ready, while node 0 keeps writing. Returns the milliseconds that took.
fn wait_under_load(sim: &mut Sim) -> u64 {
    sim.run_until_true(30_000, "the node is ready", |sim| {
        sim.put(0, -1, None);
        sim.is_ready(2, 0) || sim.is_ready(2, 1)
    })
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_stale_disk_is_not_ready_until_deleted_keys_are_dropped() {
    let stale = scale("RUMORMILL_STALE_KEYS", 3_000) as i64;
    for strategy in Strategy::ALL {
        for mut sim in Sim::three_of_each_start(strategy, 2 * stale as usize + 1_000) {
            for key in 0..2 * stale {
                sim.put(key as usize % 3, key, None);
                sim.run_for_ms(if key % 100 == 0 { 10 } else { 0 });
            }
            sim.fall_silent(60_000);
            let old = sim.backup(2);

            // The even keys are deleted, and their tombstones purged.
            for key in (0..2 * stale).step_by(2) {
                sim.delete(0, key);
                sim.run_for_ms(if key % 100 == 0 { 10 } else { 0 });
            }
            sim.fall_silent(60_000);
            assert_eq!(sim.member(0).store().map.tombstones(), 0);

            sim.restore(2, old);
            let took_ms = wait_under_load(&mut sim);
            println!("{strategy:?}: ready after {took_ms} ms of simulated time with {stale} stale keys");
            assert!((0..2 * stale).all(|key| sim.has(2, key) == (key % 2 == 1)), "{strategy:?}");

            sim.fall_silent(60_000);
            sim.assert_keys((-1..2 * stale).step_by(2));
        }
    }
}

#[test]
fn a_returning_node_drops_keys_with_evicted_tombstones() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 40);
        for key in 0..20 {
            sim.put(2, key, None);
        }
        sim.fall_silent(10_000);

        // The hundred later deletions overfill the store, which evicts the tombstones of keys 0 to 9.
        sim.partition(&[2]);
        sim.put(2, 20, None);
        for key in (0..10).chain(100..200) {
            sim.delete(0, key);
            sim.run_for_ms(20);
        }

        sim.heal();
        let mut tick = 0;
        sim.run_until_true(8_000, "the keys are dropped under constant writes", |sim| {
            tick += 1;
            sim.put(tick % 3, 10, None);
            (0..10).all(|key| !sim.has(2, key))
        });

        sim.fall_silent(60_000);
        sim.assert_keys(10..21);
    }
}

#[test]
fn a_removed_node_with_a_disk_revives_no_deleted_key() {
    for strategy in Strategy::ALL {
        for mut sim in Sim::three_of_each_start(strategy, 100) {
            sim.let_members_change();
            for key in 0..5 {
                sim.put(2, key, None);
            }
            sim.fall_silent(10_000);

            sim.crash(2);
            sim.with_member(0, |member, now| member.expel(now, "n2")).unwrap();
            for key in 0..4 {
                sim.delete(0, key);
            }
            sim.fall_silent(60_000);

            sim.restart(2);
            sim.run_for_ms(1_000);
            sim.fall_silent(60_000);

            assert_eq!(sim.member(0).members().count(), 3);
            sim.assert_keys([4]);
        }
    }
}

#[test]
fn writes_survive_an_old_copy_while_their_holder_is_down() {
    for strategy in Strategy::ALL {
        for mut sim in Sim::three_of_each_start(strategy, 100) {
            sim.put(0, 0, None);
            sim.add(0, "orders", 10);
            sim.fall_silent(10_000);
            let old = sim.backup(0);

            // Only n0 and n1 receive these writes.
            sim.partition(&[2]);
            for key in 1..11 {
                sim.put(0, key, None);
            }
            sim.add(0, "orders", 1_000);
            sim.run_until_true(10_000, "n1 has them", |sim| sim.member(1).counter("orders") == Some(1_010));

            // n0 loses them with its disk, and writes more while n1 is unreachable.
            sim.heal();
            sim.partition(&[1]);
            sim.restore(0, old);
            sim.run_for_ms(3_000);
            for key in 11..21 {
                sim.put(0, key, None);
            }
            sim.add(0, "orders", 1);
            sim.run_for_ms(1_000);

            sim.heal();
            sim.fall_silent(120_000);

            sim.assert_keys(0..21);
            assert_eq!([0, 1, 2].map(|at| sim.member(at).counter("orders")), [Some(1_011); 3]);
            assert_eq!([0, 1, 2].map(|at| sim.member(at).stats().impostors), [0; 3], "no dot should be reused");
        }
    }
}

#[test]
fn a_late_copy_does_not_revive_a_purged_key() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    sim.put(1, 7, None);
    sim.fall_silent(10_000);
    let incarnation = sim.member(1).incarnation();
    let stamp_us = sim.member(1).store().map.get(Value::Int(7)).unwrap().1;

    sim.delete(0, 7);
    sim.fall_silent(10_000);

    let data = format!(r#"[["n1@{incarnation}", 0, ["w", 7, 7, {stamp_us}]]]"#);
    let line =
        format!(r#"{{"src":"n1","dest":"n0","body":{{"type":"gossip","inc":[{incarnation},2,0],"data":{data}}}}}"#);
    let received = sim.member(0).stats().entries_known;
    sim.deliver(0, line.as_bytes()).unwrap();

    assert_eq!(sim.member(0).stats().entries_known, received + 1);
    assert!(!sim.has(0, 7));
}

#[test]
fn nodes_agree_when_only_some_have_a_writes_tombstone() {
    for strategy in Strategy::ALL {
        let mut options = vec![options(strategy, 1_000); 3];
        options[0] = super::options(strategy, 20);
        let mut sim = Sim::start(Setup { nodes: options, ..Setup::default() });
        sim.warm_up();

        // The deletion of key 1 is later than its write. Only the small store of n0 evicts the tombstone.
        sim.partition(&[2]);
        sim.put(2, 1, None);
        sim.run_for_ms(100);
        for key in 1..100 {
            sim.delete(1, key);
            sim.run_for_ms(20);
        }

        // The write can reach n1 only through n0.
        sim.heal();
        sim.cuts_mut().add(1, 2);
        sim.cuts_mut().add(2, 1);
        sim.run_until_true(40_000, "the write reaches the node without the tombstone", |sim| sim.has(0, 1));
        sim.heal();
        sim.fall_silent(120_000);
        sim.assert_keys([]);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_node_catches_up_over_short_lossy_messages_under_load() {
    let mut with_recent_changes_ms = Vec::new();
    for seed in seeds(4).take(300) {
        println!("seed {seed}");
        for (strategy, protocol) in each_strategy_with(Protocol::ALL) {
            let mut options = options(strategy, 5_000);
            options.config.max_message_bytes = 1_400;
            options.config.durable = false;
            options.protocol = protocol;
            let links = Links { delay: Delay::Uniform { least_us: 5_000, most_us: 30_000 }, loss: 0.1, ..LAN };
            let mut sim = Sim::start(Setup { nodes: vec![options; 3], links, seed, ..Setup::default() });

            sim.partition(&[2]);
            for key in 0..2_000 {
                sim.put(key as usize % 2, key, None);
                sim.run_for_ms(20);
            }

            sim.heal();
            let mut tick = 0;
            let took_ms = sim.run_until_true(120_000, &format!("{strategy:?} catches up with {protocol:?}"), |sim| {
                tick += 1;
                sim.put(tick as usize % 2, 2_000 + tick % 1_000, None);
                sim.run_for_ms(15);
                tick % 50 == 0 && (0..2_000).all(|key| sim.has(2, key))
            });

            println!("{strategy:?}, {protocol:?}: {took_ms} ms");
            if (strategy, protocol) == (Strategy::Rumor, Protocol::PlainMap) {
                with_recent_changes_ms.push(took_ms);
            }
        }
    }

    let mean_ms = with_recent_changes_ms.iter().sum::<u64>() / with_recent_changes_ms.len() as u64;
    assert!(mean_ms < 60_000, "pushes should leave the window to the transfer, which took {mean_ms} ms");
}
