//! Diskless devices that restart more often than their cluster has rows.

use std::assert_matches;

use rumormill_core::storage::Tiny;
use rumormill_core::{Change, Config, Event, Member, Strategy, UpdateError, Value};
use rumormill_sim::{Cluster, Delay, Links, Seat};

use crate::support::{CALM, Rng, each_strategy_with, for_seeds, reseed, sample};

type Devices = Cluster<Member<Tiny>>;

const LOSSY: Links =
    Links { delay: Delay::Uniform { least_us: 1_000, most_us: 150_000 }, loss: 0.2, duplicates: 0.1, ..CALM };
const DEVICE: usize = 2;
/// The rows that one of three `Tiny` nodes takes before it continues them: those of incarnations 2 to 7.
const DEVICE_ROWS: u64 = 6;

fn member(seat: Seat<'_>, strategy: Strategy) -> Member<Tiny> {
    let config = seat.config(Config { strategy, max_message_bytes: 1_024, events: true, ..Config::default() });
    Member::join(config, seat.id, seat.ids(), seat.now).unwrap()
}

fn devices(strategy: Strategy, links: Links, seed: u64) -> Devices {
    let mut cluster = Cluster::new(3, links, reseed(seed), |seat| member(seat, strategy));
    for at in 0..3 {
        cluster.set_clock(at, None);
    }
    cluster
}

fn update(cluster: &mut Devices, at: usize, change: Change<'_>) {
    cluster.with(at, |node, now| node.update(now, change)).unwrap();
}

fn restart_and_add(cluster: &mut Devices, at: usize) {
    let strategy = cluster.node(at).config().strategy;
    cluster.start(at, |seat| member(seat, strategy));
    update(cluster, at, Change::Add(1));
}

/// Restarts the device repeatedly, each time as soon as it knows that a peer stores its addition.
fn cycle(cluster: &mut Devices, starts: u64) {
    for _ in 0..starts {
        restart_and_add(cluster, DEVICE);
        let change = cluster.node(DEVICE).latest_change();

        let deadline_us = cluster.now_us() + 20_000_000;
        cluster.run_for_ms(50);
        while cluster.with(DEVICE, |node, _| node.copies(change)) <= 1 {
            assert!(cluster.now_us() < deadline_us, "{}", cluster.summary());
            cluster.run_for_ms(50);
        }
    }
}

#[track_caller]
fn assert_total(cluster: &mut Devices, total: u64) {
    cluster.fall_silent(200_000);
    assert_eq!(cluster.nodes().map(|node| node.store().counter.value()).collect::<Vec<_>>(), [total.into(); 3]);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_counter_is_exact_after_a_thousand_starts() {
    for strategy in Strategy::ALL {
        let mut cluster = devices(strategy, CALM, 0);
        cycle(&mut cluster, 1_000);
        assert_total(&mut cluster, 1_000);
        assert_eq!(cluster.node(0).stats().rows, 1 + DEVICE_ROWS);
    }
}

#[test]
fn a_peer_may_stay_down_for_any_number_of_starts() {
    for (strategy, down) in each_strategy_with([0, 1]) {
        let mut cluster = devices(strategy, CALM, 0);
        cycle(&mut cluster, 2);

        cluster.partition(&[down]);
        cycle(&mut cluster, 40);

        cluster.heal();
        assert_total(&mut cluster, 42);
    }
}

#[test]
fn a_device_may_start_on_either_side_of_a_partition() {
    let mut cluster = devices(Strategy::Rumor, CALM, 0);
    cycle(&mut cluster, 10);

    cluster.partition(&[1]);
    update(&mut cluster, DEVICE, Change::Add(100));
    cluster.run_for_ms(5_000);
    for start in 0..30 {
        cluster.heal();
        cluster.partition(&[start % 2]);
        cycle(&mut cluster, 1);
    }

    cluster.heal();
    assert_total(&mut cluster, 10 + 100 + 30);
}

#[test]
fn devices_that_restart_together_wait_for_the_member_with_the_data() {
    let mut cluster = devices(Strategy::Rumor, CALM, 0);
    for start in 1..=20 {
        cluster.partition(&[0]);
        for at in 1..3 {
            restart_and_add(&mut cluster, at);
        }
        cluster.run_for_ms(10_000);
        cluster.heal();
        assert_total(&mut cluster, 2 * start);
    }

    // If that member never returns, they continue without it.
    cluster.crash(0);
    for at in 1..3 {
        restart_and_add(&mut cluster, at);
    }
    cluster.run_for_ms(65_000);
    assert_eq!([1, 2].map(|at| cluster.node(at).store().counter.value()), [2, 2]);
}

#[test]
fn an_isolated_device_keeps_its_changes_and_reports_them_as_unsent() {
    let mut cluster = devices(Strategy::Rumor, CALM, 0);
    cycle(&mut cluster, 10);

    cluster.partition(&[DEVICE]);
    restart_and_add(&mut cluster, DEVICE);
    cluster.run_for_ms(600_000);
    cluster.with(DEVICE, |node, now| {
        assert_eq!(node.changes_only_here(), 1);
        assert!(!node.is_handed_over(now, now.at));
    });

    cluster.heal();
    assert_total(&mut cluster, 11);
    assert_eq!(cluster.node(0).stats().rows, 1 + DEVICE_ROWS);
    assert!(cluster.with(DEVICE, |node, _| matches!(node.poll_event(), Some(Event::Changed { by: "n2", .. }))));
}

#[test]
fn a_device_recovers_in_a_cluster_whose_rows_it_has_exhausted() {
    let mut cluster = devices(Strategy::Rumor, CALM, 0);
    // A device that exits before any peer has responded needs a new row.
    let start_and_finish = |cluster: &mut Devices| {
        restart_and_add(cluster, DEVICE);
        cluster.with(DEVICE, Member::finish);
        cluster.run_for_ms(5_000);
    };

    for _ in 0..23 {
        start_and_finish(&mut cluster);
    }
    assert_matches!(cluster.with(DEVICE, |node, now| node.update(now, Change::Add(1))), Err(UpdateError::Full(_)));

    cycle(&mut cluster, 5);
    update(&mut cluster, DEVICE, Change::Add(1));
    assert_total(&mut cluster, 22 + 5 + 1);
}

#[test]
fn first_changes_of_every_type_survive_lossy_links() {
    const STARTS: i64 = 40;
    for_seeds(sample(6), |seed| {
        let mut cluster = devices(Strategy::ALL[seed as usize % 2], LOSSY, seed);
        let mut rng = Rng::new(seed);
        let key = Value::Text("k");
        let mut total = 0;

        for start in 1..=STARTS {
            restart_and_add(&mut cluster, DEVICE);
            update(&mut cluster, DEVICE, Change::Write { key, value: Value::Int(start) });
            cluster.with(DEVICE, |node, now| node.add_to_counter(now, "c", 1)).unwrap();
            cluster.with(DEVICE, |node, now| node.insert_into_set(now, "s", "e")).unwrap();

            if rng.chance(300) {
                restart_and_add(&mut cluster, 1);
                total += 1;
            }

            for (value, delta) in [(start, 3), (-start, -2)] {
                update(&mut cluster, DEVICE, Change::Broadcast(Value::Int(value)));
                update(&mut cluster, rng.below(3) as usize, Change::Add(delta));
                cluster.run_for_ms(rng.below(600));
            }
            total += 2;

            assert_total(&mut cluster, total);
            for node in cluster.nodes() {
                assert_eq!(node.store().map.get(key).map(|(value, _)| value), Some(Value::Int(start)));
                assert_eq!(node.counter("c"), Some(start.into()));
                assert_eq!(node.store().set.len(), 2 * start as usize);
            }
        }
    });
}

#[test]
fn a_reset_at_any_moment_loses_no_addition_that_a_peer_has_confirmed() {
    for_seeds(sample(6), |seed| {
        let strategy = Strategy::ALL[seed as usize % 2];
        let mut cluster = devices(strategy, LOSSY, seed);
        let mut rng = Rng::new(seed);
        let mut confirmed = 0;

        for start in 0..60 {
            // A reboot takes longer than a message.
            cluster.crash(DEVICE);
            cluster.run_for_ms(150);
            cluster.start(DEVICE, |seat| member(seat, strategy));
            update(&mut cluster, DEVICE, Change::Add(1 << start));
            for _ in 0..rng.below(12) {
                update(
                    &mut cluster,
                    rng.below(3) as usize,
                    Change::Write { key: Value::Int(0), value: Value::Int(start) },
                );
                cluster.run_for_ms(rng.below(600));
            }

            let copies = cluster.with(DEVICE, |node, _| node.copies(1));
            if copies > 1 {
                confirmed |= 1 << start;
            }
        }

        cluster.fall_silent(200_000);
        assert!(confirmed > 0);
        assert!(cluster.is_converged());
        assert_eq!(cluster.node(0).store().counter.value() & confirmed, confirmed);
        // Each peer has one row.
        assert!(cluster.node(0).stats().rows <= 2 + DEVICE_ROWS);
    });
}

#[test]
fn restarts_during_one_outage_at_a_time_lose_no_addition() {
    for_seeds(sample(6), |seed| {
        let links = Links { loss: 0.0, ..LOSSY };
        let mut cluster = devices(Strategy::ALL[seed as usize % 2], links, seed);
        let mut rng = Rng::new(seed);
        let mut total = 0;

        for _ in 0..12 {
            let peer = rng.below(2) as usize;
            let starts_before = rng.below(3);
            let starts_during = 1 + rng.below(3);

            // The outage can begin while this peer alone has the last addition.
            cycle(&mut cluster, starts_before);
            match rng.below(3) {
                0 => cluster.partition(&[peer]),
                1 => cluster.cuts_mut().add(DEVICE, peer),
                _ => cluster.cuts_mut().add(peer, DEVICE),
            }
            cycle(&mut cluster, starts_during);

            cluster.heal();
            total += starts_before + starts_during;
            assert_total(&mut cluster, total);
        }
    });
}
