//! A TTL is a deadline.

use rumormill_core::ServiceApi as _;

use super::*;

const HOUR_MS: u64 = 3_600_000;

fn remaining_ms(sim: &mut Sim, at: usize, key: i64) -> Option<u64> {
    sim.with_member(at, |member, now| member.remaining_ms(now.at, Value::Int(key)))
}

#[test]
fn a_key_expires_on_time_and_its_copies_one_transit_later() {
    let mut sim = Sim::three(Strategy::Relay, 100);
    sim.put(0, 1, Some(1_250));

    sim.run_for_ms(1_249);
    assert!((0..3).all(|at| sim.has(at, 1)));

    sim.run_for_ms(4);
    assert!(!sim.has(0, 1));

    sim.run_for_ms(10);
    sim.assert_keys([]);
}

#[test]
fn a_deadline_survives_full_restarts_and_state_transfers() {
    for strategy in Strategy::ALL {
        for mut sim in Sim::three_of_each_start(strategy, 100) {
            let deadline_us = sim.now_us() + 8_000 * HOUR_MS;
            sim.put(0, 1, Some(8 * HOUR_MS));

            // In each hour, all nodes are down for 30 minutes, and one comes back with an empty disk.
            for hour in 0..7 {
                sim.run_for_ms(HOUR_MS / 2);
                for at in 0..3 {
                    sim.crash(at);
                }
                sim.run_for_ms(HOUR_MS / 2);
                for at in 0..3 {
                    sim.restart(at);
                }
                sim.restore(hour % 3, empty_disk(1));
            }

            sim.run_until(deadline_us - 100_000);
            sim.assert_keys([1]);

            sim.run_for_ms(300);
            sim.assert_keys([]);
        }
    }
}

#[test]
fn a_lone_node_counts_its_downtime() {
    let mut sim = Sim::start(Setup { nodes: vec![options(Strategy::Rumor, 10)], ..Setup::default() });
    sim.put(0, 1, Some(10_000));
    sim.put(0, 2, Some(100_000));
    sim.run_for_ms(1_000);

    sim.crash(0);
    sim.run_for_ms(29_000);
    sim.restart(0);

    assert!(!sim.has(0, 1));
    let left_ms = remaining_ms(&mut sim, 0, 2).unwrap();
    assert!((69_900..70_100).contains(&left_ms), "30 of the 100 s should have passed, but {left_ms} ms remain");
}

#[test]
fn one_wrong_clock_expires_nothing_early() {
    // The clock is wrong before the restart, after it, or all the time. The node may start without reaching anybody.
    let clocks = [(0, 365 * DAY_US), (-365 * DAY_US, 0), (365 * DAY_US, 365 * DAY_US), (0, -365 * DAY_US)];
    for ((before_us, after_us), alone_ms) in clocks.into_iter().flat_map(|clocks| [(clocks, 0), (clocks, 20_000)]) {
        for mut sim in Sim::three_of_each_start(Strategy::Relay, 100) {
            sim.set_clock(2, Some(before_us));
            sim.put(0, 1, Some(HOUR_MS));
            sim.put(2, 2, Some(HOUR_MS));
            sim.run_for_ms(5_000);

            sim.set_clock(2, Some(after_us));
            sim.partition(&[2]);
            sim.restart(2);
            sim.run_for_ms(alone_ms);
            sim.heal();

            sim.run_for_ms(HOUR_MS - 30_000);
            sim.assert_keys([1, 2]);

            sim.fall_silent(180_000);
            sim.assert_keys([]);
        }
    }
}

#[test]
fn a_clock_that_jumps_ahead_during_a_restart_expires_no_key_on_a_peer_that_is_behind() {
    for strategy in Strategy::ALL {
        for mut sim in Sim::three_of_each_start(strategy, 100) {
            sim.partition(&[0]);
            sim.put(0, 1, Some(HOUR_MS));
            sim.run_for_ms(1_000);

            sim.crash(0);
            sim.heal();
            sim.set_clock(0, Some(DAY_US));
            sim.restart(0);
            sim.put(0, 2, None);

            sim.run_for_ms(30_000);
            sim.assert_keys([1, 2]);
        }
    }
}

#[test]
fn a_resumed_node_hides_expired_keys_and_fetches_renewals() {
    // The second suspension ends just after the deadline.
    for (strategy, suspended_ms) in each_strategy_with([30_000, 9_200]) {
        let mut sim = Sim::three(strategy, 100);
        sim.put(0, 1, Some(10_000));
        sim.put(0, 2, Some(10_000));
        sim.run_for_ms(1_000);

        sim.partition(&[2]);
        sim.pause(2);
        // Only key 1 is renewed.
        for _ in 0..suspended_ms / 100 {
            sim.put(0, 1, Some(10_000));
            sim.run_for_ms(100);
        }

        sim.heal();
        sim.resume(2);
        assert!(!sim.has(2, 2));

        sim.run_for_ms(100);
        for _ in 0..1_000 {
            assert!(sim.has(2, 1) && sim.node(2).mirror.contains_key(&1), "{strategy:?}, {suspended_ms} ms");
            sim.run_for_ms(5);
        }
        sim.assert_keys([1]);
    }
}

#[test]
fn a_resumed_node_reports_no_expiry_before_it_has_the_renewals() {
    for (strategy, seed) in each_strategy_with(0..6) {
        let mut sim =
            Sim::start(Setup { nodes: vec![options(strategy, 100); 3], seed, form: Form::Compact, ..Setup::default() });
        sim.warm_up();
        let paused = seed as usize % 3;
        let writer = (paused + 1) % 3;
        for key in 1..=2 {
            sim.put(writer, key, Some(2_000));
        }
        sim.run_for_ms(500);

        sim.pause(paused);
        for _ in 0..3 + 2 * seed {
            sim.put(writer, 1, Some(3_000));
            sim.run_for_ms(900);
        }

        sim.resume(paused);
        assert!(sim.member(paused).awaits_renewals());
        sim.run_until_true(500, &format!("{strategy:?}, seed {seed}: the wait ends"), |sim| {
            assert!(sim.node(paused).mirror.contains_key(&1), "{strategy:?}, seed {seed}: {}", sim.summary());
            !sim.member(paused).awaits_renewals()
        });
        sim.assert_keys([1]);
    }
}

#[test]
fn a_resumed_node_without_a_reachable_peer_waits_two_seconds() {
    let mut sim = Sim::three(Strategy::Relay, 100);
    sim.put(2, 1, Some(2_000));
    sim.run_for_ms(500);

    sim.partition(&[2]);
    sim.pause(2);
    sim.run_for_ms(10_000);
    sim.resume(2);

    let waited_ms = sim.run_until_true(3_000, "the wait ends", |sim| !sim.member(2).awaits_renewals());
    assert_eq!(waited_ms, 2_000);
    sim.assert_keys([]);
}

#[test]
fn an_expired_write_does_not_uncover_the_previous_value() {
    for strategy in Strategy::ALL {
        for mut sim in Sim::three_of_each_start(strategy, 100) {
            sim.put(0, 1, None);
            sim.fall_silent(10_000);

            sim.crash(2);
            sim.put(0, 2, Some(100));
            sim.run_for_ms(10_000);
            sim.put(0, 1, Some(100));
            sim.run_for_ms(10_000);
            assert_eq!(sim.used(0), 1, "only the key written before n2 became unreachable should use a slot");

            sim.restart(2);
            sim.fall_silent(60_000);
            sim.assert_keys([]);
        }
    }
}

#[test]
fn many_keys_expire_in_bounded_steps_without_losing_an_event() {
    let mut sim = Sim::start(Setup { nodes: vec![options(Strategy::Rumor, 20_000)], ..Setup::default() });
    sim.put(0, -1, None);
    sim.run_for_ms(10);
    for key in 0..10_000 {
        sim.put(0, key, Some(1_000));
    }
    sim.run_for_ms(900);

    let until_us = sim.now_us() + 1_000_000;
    while sim.step(until_us).is_some() {
        let expired = sim.member(0).deletion_stats().expired;
        let reported = 10_001 - sim.node(0).mirror.len();
        assert!(expired.abs_diff(reported as u64) <= 512, "events should lag expiry by at most 512 keys");
    }

    sim.assert_keys([-1]);
    assert_eq!(sim.used(0), 1);
}
