//! The keyspace keeps its newest tombstones.

use super::*;

const KEYS: usize = 40;
/// A quarter of the capacity.
const KEPT: usize = KEYS / 4;

fn keeping(strategy: Strategy) -> Options {
    let mut options = options(strategy, KEYS);
    options.keeps_tombstones = true;
    options
}

fn three(options: Options) -> Sim {
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], ..Setup::default() });
    sim.warm_up();
    sim
}

fn tombstones(sim: &Sim) -> Vec<usize> {
    sim.members().map(|member| member.store().map.tombstones()).collect()
}

/// Writes and deletes each key in turn.
fn churn(sim: &mut Sim, keys: std::ops::Range<i64>) {
    for key in keys {
        sim.put(0, key, None);
        sim.delete(0, key);
        sim.run_for_ms(50);
    }
    sim.fall_silent(60_000);
}

/// Lets n0 make the change `write`, and crash before any peer has it. Then n2 makes the change `delete`. Once all have
/// confirmed that, n1 receives the messages of the dead process.
fn deliver_late(sim: &mut Sim, write: impl FnOnce(&mut Sim), delete: impl FnOnce(&mut Sim)) {
    sim.partition(&[0]);
    let late = sim.record_messages(0, 1, |sim| {
        write(sim);
        sim.run_for_ms(3_000);
    });

    sim.restore(0, empty_disk(1));
    sim.heal();
    delete(sim);
    sim.fall_silent(60_000);

    for message in late {
        sim.deliver(1, message.to_string().as_bytes()).unwrap();
    }
    sim.fall_silent(60_000);
}

#[test]
fn a_confirmed_deletion_beats_the_late_write_of_a_crashed_process() {
    for keeps_tombstones in [true, false] {
        let mut options = options(Strategy::Rumor, KEYS);
        options.keeps_tombstones = keeps_tombstones;
        let mut sim = three(options);

        deliver_late(&mut sim, |sim| sim.put(0, 7, None), |sim| sim.delete(2, 7));

        // The key returns without the option, which shows that the write has arrived.
        sim.assert_keys((!keeps_tombstones).then_some(7));
    }
}

#[test]
fn a_confirmed_removal_beats_the_late_write_of_a_field() {
    for (keeps_tombstones, expected) in [(true, "{g=1}"), (false, "{f=2,g=1}")] {
        let mut options = options(Strategy::Rumor, KEYS);
        options.keeps_tombstones = keeps_tombstones;
        let mut sim = three(options);
        sim.send(2, "hset k f 1 g 1");
        sim.fall_silent(60_000);

        // A removal covers the writes up to the one that it has seen.
        let overwrite_and_remove = |sim: &mut Sim| {
            sim.send(2, "hset k f 3");
            sim.send(2, "hdel k f");
        };
        deliver_late(&mut sim, |sim| _ = sim.send(0, "hset k f 2"), overwrite_and_remove);

        assert_eq!([0, 1, 2].map(|at| sim.show(at, "k")), [expected; 3]);
    }
}

#[test]
fn only_the_newest_tombstones_stay_and_they_need_no_check_in() {
    for strategy in Strategy::ALL {
        let mut sim = three(keeping(strategy));

        churn(&mut sim, 0..KEPT as i64);
        assert_eq!(tombstones(&sim), [KEPT; 3]);
        assert!(sim.members().all(|member| member.deletion_stats().check_ins == 0));

        churn(&mut sim, 100..100 + 3 * KEPT as i64);
        assert_eq!(tombstones(&sim), [KEPT; 3]);
        let stats = sim.member(1).stats();
        assert_eq!((stats.tombstones, stats.kept_tombstones), (0, KEPT as u64));
    }
}

#[test]
fn the_keys_of_kept_tombstones_take_at_most_a_quarter_of_the_strings() {
    const KEY_BYTES: usize = 90;
    const KEPT_KEYS: usize = 3;
    let mut options = keeping(Strategy::Rumor);
    options.limits = options.limits.map(|limits| Limits { store_text_bytes: 4 * KEPT_KEYS * KEY_BYTES, ..limits });
    let mut sim = three(options);

    for number in 0..KEPT {
        let key = format!("{number:KEY_BYTES$}");
        sim.execute(0, Operation::Delete { key: Value::Text(&key) }).unwrap();
        sim.fall_silent(60_000);
    }

    assert_eq!(tombstones(&sim), [KEPT_KEYS; 3]);
}

#[test]
fn kept_tombstones_give_way_to_keys_while_a_member_is_down() {
    let mut sim = three(keeping(Strategy::Relay));
    churn(&mut sim, 100..100 + KEPT as i64);
    sim.crash(2);

    for key in 0..KEYS as i64 {
        sim.put(0, key, None);
        sim.run_for_ms(50);
    }
    sim.run_for_ms(1_000);

    sim.assert_keys(0..KEYS as i64);
}
