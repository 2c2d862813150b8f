//! The entries that counters keep: across restarts, and after a field has ended.

use rumormill_sim::Condition;

use super::*;

const INCREMENTS: &str = "incr k 1 & incrf d 0.5 & hincr h f 1 & zincr z a 1";

fn assert_counted(sim: &Sim, count: u32) {
    sim.assert_shown("k", &count.to_string(), "");
    sim.assert_shown("d", &(f64::from(count) / 2.0).to_string(), "");
    sim.assert_shown("h", &format!("{{f={count}}}"), "");
    sim.assert_shown("z", &format!("<a={count}>"), "");
}

fn count_twice(sim: &mut Sim) {
    sim.send(0, INCREMENTS);
    sim.send(0, INCREMENTS);
    sim.run_for_ms(2_000);
}

#[test]
fn counters_do_not_grow_with_restarts() {
    for mut sim in Sim::three_of_each_start(Strategy::Rumor, 100) {
        count_twice(&mut sim);
        let used = sim.used(1);

        for _ in 0..5 {
            sim.restart(0);
            sim.run_for_ms(3_000);
            count_twice(&mut sim);
        }

        assert_counted(&sim, 12);
        assert_eq!(sim.used(1), used);
    }
}

#[test]
fn an_old_disk_does_not_lower_a_total() {
    for mut sim in Sim::three_of_each_start(Strategy::Rumor, 100) {
        count_twice(&mut sim);
        let backup = sim.backup(0);
        count_twice(&mut sim);

        sim.partition(&[0]);
        sim.restore(0, backup);
        sim.run_for_ms(3_000);
        count_twice(&mut sim);

        sim.heal();
        sim.run_for_ms(40_000);
        count_twice(&mut sim);

        assert_counted(&sim, 8);
    }
}

#[test]
fn increments_that_were_concurrent_to_the_end_of_their_field_are_freed() {
    // The first and the last command on the field, and the entries that remain: the hash, and its live fields.
    let cases = [("hset k f 1", "hdel k f", 2), ("hincr k f 1", "hdel k f", 2), ("hset k f 1", "hset k f 2", 3)];
    for ((start, end, entries), is_staged) in cases.into_iter().flat_map(|case| [(case, false), (case, true)]) {
        let mut sim = Sim::three(Strategy::Rumor, 100);
        sim.send(0, &format!("hset k other x & {start}"));
        sim.run_for_ms(500);

        // A stalled disk keeps the increment staged until the field has ended.
        sim.with_disk(1, |disk| disk.set_condition(if is_staged { Condition::Stands } else { Condition::Works }));

        sim.send(0, end);
        sim.send(1, "hincr k f 1");
        sim.run_for_ms(100);

        sim.with_disk(1, |disk| disk.set_condition(Condition::Works));
        sim.run_for_ms(20_000);

        assert_eq!([0, 1, 2].map(|at| sim.used(at)), [entries; 3], "{start}, {end}, staged: {is_staged}");
    }
}
