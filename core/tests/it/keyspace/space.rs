//! Space is proportional to live data, and a full store recovers.

use super::*;

#[test]
#[ignore = "slow; the gate runs it"]
fn ttl_keys_cycle_through_a_small_store_with_a_member_down() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 1_000);
        sim.crash(2);

        // The peak number of slots in use in the first and the second half of the run.
        let mut peaks = [0; 2];
        for key in 0..12_000 {
            sim.put(key as usize % 2, key, Some(200));
            sim.run_for_ms(10);
            let peak = &mut peaks[key as usize / 6_000];
            *peak = sim.used(0).max(*peak);
        }

        // A peak depends on when gossip runs, and a round of 200 ms sees 20 writes.
        assert!(peaks[1] <= peaks[0] + 20, "{strategy:?}: slot usage should not grow: {peaks:?}");
        assert_eq!(sim.member(0).deletion_stats().evicted, 0, "{strategy:?}: slots should be freed without eviction");
    }
}

/// Such a member starts no check-in, so it reports no outage.
#[test]
fn check_ins_back_off_beside_a_member_that_has_nothing_to_free() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 100);
        sim.put(0, 1, Some(5_000));
        sim.run_for_ms(3_000);
        sim.cuts_mut().add(0, 2);
        sim.run_for_ms(30_000);
        assert_eq!([0, 1].map(|at| sim.used(at)), [1, 0], "{strategy:?}: only n1 gets all confirmations");

        sim.crash(2);
        let before = sim.member(0).deletion_stats().check_ins;
        sim.run_for_ms(100_000);

        let check_ins = sim.member(0).deletion_stats().check_ins - before;
        // The interval has reached its limit of about 10 s.
        assert!((9..=10).contains(&check_ins), "{strategy:?}: {check_ins}");
    }
}

#[test]
fn tombstones_give_way_to_new_keys_while_a_member_is_down() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 50);
        sim.crash(2);

        // Twenty times as many keys as there are slots, of which only every hundredth stays.
        for key in 0..1_000 {
            sim.put(0, key, None);
            sim.run_for_ms(20);
            if key % 100 != 0 {
                sim.delete(0, key);
            }
        }

        sim.restart(2);
        sim.fall_silent(60_000);

        sim.assert_keys((0..1_000).step_by(100));
        assert_eq!([0, 1, 2].map(|at| sim.used(at)), [10; 3]);
    }
}

#[test]
fn dead_entries_give_way_to_a_long_string() {
    let mut sim = Sim::three(Strategy::Rumor, 1_000);
    sim.crash(2);

    let text = "x".repeat(90);
    for number in 0..2_000 {
        let key = Value::Text(&format!("{number:090}"));
        sim.execute(0, Operation::Put { key, value: Value::Text(&text), ttl_ms: None }).unwrap();
        sim.execute(0, Operation::Delete { key }).unwrap();
        sim.run_for_ms(5);
    }

    assert!(sim.member(0).store().map.tombstones() < 1_000, "string space should run out before the slots");
}

#[test]
fn tombstones_are_purged_under_constant_writes() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 10_000);

        for key in 0..3_000 {
            sim.put(key as usize % 3, key, None);
            sim.delete(key as usize % 3, key);
            sim.run_for_ms(5);
            assert!(sim.used(0) < 1_000, "{strategy:?}: {}", sim.summary());
        }

        assert_eq!(sim.member(0).deletion_stats().removed_by_resync, 0, "no purge should be premature");
    }
}

#[test]
fn a_tombstone_waits_for_a_down_member_with_an_older_write() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 100);

        sim.partition(&[2]);
        sim.put(2, 1, None);
        sim.run_for_ms(100);

        sim.delete(0, 1);
        sim.run_for_ms(60_000);

        sim.heal();
        sim.fall_silent(120_000);
        sim.assert_keys([]);
    }
}

/// Two nodes write 60 keys each into stores of 100.
fn overfilled(strategy: Strategy, ttl_ms: Option<u64>) -> Sim {
    let mut sim = Sim::three(strategy, 100);
    for key in 0..120 {
        sim.put(key as usize / 60, key, ttl_ms);
    }
    sim.run_for_ms(10_000);
    assert!(!sim.is_converged());
    sim
}

#[test]
fn an_overfilled_cluster_recovers_when_its_keys_expire() {
    for strategy in Strategy::ALL {
        let mut sim = overfilled(strategy, Some(20_000));

        sim.run_for_ms(10_100);
        for at in 0..3 {
            sim.put(at, 200 + at as i64, None);
        }

        sim.fall_silent(120_000);
        sim.assert_keys(200..203);
    }
}

#[test]
fn a_full_node_sees_a_deletion_behind_rejected_entries() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 200);
        sim.put(0, 0, None);
        sim.fall_silent(10_000);

        // Each side almost fills its store, so neither has space for the other's keys.
        sim.partition(&[2]);
        for key in 1..190 {
            sim.put(0, key, None);
        }
        for key in 200..390 {
            sim.put(2, key, None);
        }
        sim.run_for_ms(1_000);

        sim.heal();
        sim.run_for_ms(10_000);

        sim.delete(0, 0);
        sim.run_until_true(12_000, "the deletion arrives", |sim| !sim.has(2, 0));
    }
}

#[test]
fn a_full_restarted_node_drops_a_key_with_an_evicted_tombstone() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 20);
        let fill = |sim: &mut Sim, at, keys: std::ops::Range<i64>| {
            for key in keys {
                sim.put(at, key, None);
                sim.run_for_ms(50);
            }
        };
        sim.put(0, 0, None);
        sim.fall_silent(10_000);

        sim.partition(&[2]);
        fill(&mut sim, 2, 1..20);

        // The new keys need every slot of n0, including the tombstone's.
        sim.delete(0, 0);
        sim.run_for_ms(1_000);
        sim.restart(0);
        fill(&mut sim, 0, 100..120);

        sim.restart(2);
        sim.heal();
        sim.run_until_true(30_000, "the deleted key is dropped", |sim| !sim.has(2, 0));
    }
}

#[test]
fn a_converged_cluster_with_nothing_to_free_sends_nothing() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 100);
        sim.put(0, 1, Some(3_600_000));
        sim.put(1, 2, Some(100));
        sim.delete(2, 3);
        sim.run_for_ms(20_000);

        let sent = sim.counts().sent;
        sim.run_for_ms(3_000_000);

        assert_eq!(sim.counts().sent, sent, "{strategy:?}");
        assert_eq!(sim.used(0), 1, "{strategy:?}");
    }
}
