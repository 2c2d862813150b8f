//! Resets of named counters, and the parts that counters and sets keep.

use super::*;

/// Deletes the counter `hits`, which all tests here use.
fn reset(sim: &mut Sim, at: usize) {
    sim.execute(at, Operation::CounterDelete { name: "hits" }).unwrap();
}

/// The counter on each node.
fn totals(sim: &Sim) -> Vec<Option<i128>> {
    sim.members().map(|member| member.counter("hits")).collect()
}

#[test]
fn a_reset_removes_all_it_saw_despite_concurrent_additions() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 1_000);
        let mut added = 0;
        let mut removed = 0;

        for step in 1..=2_000 {
            sim.add(0, "hits", 1);
            added += 1;
            if step % 150 == 0 {
                removed += sim.member(1).counter("hits").unwrap();
                reset(&mut sim, 1);
            }
            sim.run_for_ms(10);
        }

        sim.fall_silent(60_000);
        assert_eq!(totals(&sim), [Some(added - removed); 3], "{strategy:?}");

        reset(&mut sim, 2);
        sim.fall_silent(60_000);
        assert_eq!(totals(&sim), [None; 3], "{strategy:?}");
        assert_eq!(sim.used(0), 0, "{strategy:?}: a reset should free all slots");
    }
}

#[test]
fn only_partitioned_additions_survive_a_reset() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 100);
        sim.add(2, "hits", 1_000);
        sim.fall_silent(10_000);

        sim.partition(&[2]);
        reset(&mut sim, 0);
        sim.run_for_ms(60_000);
        sim.add(2, "hits", 1);

        sim.heal();
        sim.fall_silent(120_000);

        assert_eq!(totals(&sim), [Some(1); 3], "{strategy:?}");
    }
}

#[test]
fn a_reset_covers_additions_that_still_wait_for_the_disk() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    sim.add(0, "hits", 100);
    sim.run_for_ms(100);

    for _ in 0..3 {
        sim.add(0, "hits", 10);
    }
    reset(&mut sim, 0);
    sim.add(0, "hits", 1);

    sim.fall_silent(10_000);
    assert_eq!(totals(&sim), [Some(1); 3]);
}

#[test]
fn a_reset_works_in_a_full_store() {
    let mut sim = Sim::three(Strategy::Rumor, 4);
    sim.add(0, "hits", 5);
    for key in 0..3 {
        sim.put(0, key, None);
    }
    sim.fall_silent(10_000);

    reset(&mut sim, 1);
    sim.fall_silent(10_000);

    assert_eq!(totals(&sim), [None; 3]);
}

#[test]
fn a_deleted_counter_does_not_return_with_an_old_disk() {
    for strategy in Strategy::ALL {
        for mut sim in Sim::three_of_each_start(strategy, 100) {
            sim.add(2, "hits", 1_000);
            sim.fall_silent(10_000);
            let old = sim.backup(2);

            reset(&mut sim, 0);
            sim.fall_silent(60_000);

            sim.restore(2, old);
            sim.add(2, "hits", 1);
            sim.fall_silent(60_000);

            assert_eq!(totals(&sim), [Some(1); 3], "{strategy:?}");
        }
    }
}

#[test]
fn restarts_with_a_disk_add_no_counter_parts_and_no_set_entries() {
    for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
        for _ in 0..10 {
            sim.add(2, "hits", 1);
            sim.execute(2, Operation::SetAdd { set: "days", element: "monday" }).unwrap();
            sim.fall_silent(10_000);
            sim.restart(2);
            sim.fall_silent(10_000);
        }

        assert_eq!(totals(&sim), [Some(10); 3]);
        assert_eq!(sim.used(0), 1 + 2, "one part of the counter, and the element of the last two epochs");
        assert!(sim.member(0).set_contains("days", "monday"));
    }
}

#[test]
fn counters_beyond_the_cached_totals_subtract_their_offsets() {
    let mut sim = Sim::three(Strategy::Rumor, 5_000);
    // These counters fill the cache of totals, so `hits` has to be summed from its entries.
    for number in 0..4_200 {
        sim.add(0, &format!("other {number}"), 1);
        sim.run_for_ms(1);
    }

    sim.add(0, "hits", 100);
    sim.add(1, "hits", 20);
    sim.fall_silent(30_000);

    reset(&mut sim, 2);
    sim.add(0, "hits", 3);
    sim.fall_silent(30_000);

    assert_eq!(totals(&sim), [Some(3); 3]);
}
