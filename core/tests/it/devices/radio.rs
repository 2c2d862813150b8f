//! The rules and figures of `docs/guides/embedding.md`, for diskless sensors on a radio.

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Value, fixed_storage};
use rumormill_sim::{Cluster, Delay, Links, Seat, Speaker};

use super::parts::Broadcast;
use crate::support::{Rng, assert_rare, for_seeds, reseed, sample};

fixed_storage! {
    /// Four rows for each of eight nodes.
    struct Field { nodes: 8, rows: 32, known_peers: 8, keys: 8, rumors: 8, ..Limits::LEAST }
}

type Radio = Cluster<Speaker<Field>>;

const FRAME_BYTES: usize = 222;
const MINUTE_MS: u64 = 60_000;
/// A long interval, to compare with the default that the guide recommends.
const RADIO_INTERVAL_MS: u32 = 5_000;

fn links(loss: f64) -> Links {
    Links { delay: Delay::Uniform { least_us: 10_000, most_us: 30_000 }, loss, ..Links::default() }
}

/// Returns a cluster in which no node runs yet.
fn radio(members: usize, loss: f64, seed: u64) -> Radio {
    let mut radio = Radio::vacant((0..members).map(|at| format!("s{at}")), links(loss), reseed(seed));
    for at in 0..members {
        radio.set_clock(at, None);
    }
    radio
}

fn boot(radio: &mut Radio, at: usize, gossip_interval_ms: Option<u32>) {
    let config = Config { gossip_interval_ms, ..Config::default() };
    radio.start(at, |seat| Speaker::new(seat.member(config), |_| true, FRAME_BYTES));
}

fn wake_and_add(radio: &mut Radio, at: usize) {
    boot(radio, at, None);
    radio.with(at, |node, now| node.update(now, Change::Add(1))).unwrap();
}

fn may_power_down(radio: &mut Radio, sensor: usize, gateway: usize) -> bool {
    radio.with(sensor, |node, now| node.may_power_down(now, &[&format!("s{gateway}")]))
}

/// Wakes seven sensors at random, and powers each down by a rule. Returns how many additions the gateway is missing.
fn lost_by_sleepers(seed: u64, additions: i128, may_sleep: fn(&mut Radio, usize) -> bool) -> i128 {
    let mut radio = radio(8, 0.2, seed);
    let mut rng = Rng::new(seed);
    let mut awake = Vec::new();
    let mut left = additions;
    boot(&mut radio, 0, None);

    while left > 0 || !awake.is_empty() {
        assert!(radio.now_us() < additions as u64 * MINUTE_MS * 1_000, "sensors {awake:?} should be asleep by now");
        let sensor = 1 + rng.below(7) as usize;
        if left > 0 && rng.chance(10) && !awake.contains(&sensor) {
            wake_and_add(&mut radio, sensor);
            awake.push(sensor);
            left -= 1;
        }

        radio.run_for_ms(10);
        let mut sleepers = Vec::new();
        for sensor in awake.clone() {
            if may_sleep(&mut radio, sensor) {
                sleepers.push(sensor);
            }
        }
        awake.retain(|sensor| !sleepers.contains(sensor));
        for sensor in sleepers {
            radio.crash(sensor);
        }
    }

    radio.run_for_ms(MINUTE_MS);
    additions - radio.node(0).store().counter.value()
}

#[test]
#[ignore = "slow; the gate runs it"]
fn sensors_that_wait_for_the_gateway_lose_no_addition() {
    for_seeds(sample(2), |seed| assert_eq!(lost_by_sleepers(seed, 1_000, |radio, at| may_power_down(radio, at, 0)), 0));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_copy_on_another_sleeping_sensor_is_not_enough() {
    assert!((0..10).any(|seed| lost_by_sleepers(seed, 300, |radio, at| radio.node(at).changes_only_here() == 0) > 0));
}

/// The last member wakes 30 times and adds 1. For the last 20, it alternates between two partitioned gateways. Returns
/// their count after the partition has healed.
fn counted_after_roaming(members: usize, gateways: [usize; 2], seed: u64) -> i128 {
    let mut radio = radio(members, 0.0, seed);
    let sensor = members - 1;
    for gateway in gateways {
        boot(&mut radio, gateway, None);
    }

    for start in 0..30 {
        let gateway = gateways[if start < 10 { 0 } else { start % 2 }];
        if start >= 10 {
            radio.heal();
            radio.partition(&[gateway, sensor]);
        }

        wake_and_add(&mut radio, sensor);
        radio.run_for_ms(30_000);
        assert!(may_power_down(&mut radio, sensor, gateway), "start {start}");
        radio.crash(sensor);
        radio.run_for_ms(1_000);
    }

    radio.heal();
    radio.run_for_ms(10 * MINUTE_MS);
    let [one, other] = gateways.map(|gateway| radio.node(gateway));
    assert_eq!(one.digest(), other.digest());
    one.store().counter.value()
}

#[test]
fn a_roaming_sensor_loses_nothing_with_enough_rows_and_the_gateways_first() {
    // Five members with two gateways need 2 * 5 * (2 + 1) rows.
    for_seeds(sample(5), |seed| assert_eq!(counted_after_roaming(5, [0, 1], seed), 30));
}

#[test]
fn gateways_converge_after_a_roaming_sensor_has_used_one_row_on_both_sides() {
    assert_eq!(counted_after_roaming(8, [0, 2], 0), 20);
}

#[test]
fn a_set_keeps_the_values_of_a_roaming_sensor_with_one_row_and_the_smallest_frames() {
    const SENSOR: usize = 7;
    const MIN_FRAME_BYTES: usize = 150;
    assert_eq!(Config::default().min_compact_bytes(&Limits::LEAST), MIN_FRAME_BYTES);

    let make = |seat: Seat<'_>| Speaker::<Broadcast>::new(seat.member(Config::default()), |_| true, MIN_FRAME_BYTES);
    for_seeds(sample(5), |seed| {
        let mut radio = Cluster::new(8, links(0.2), reseed(seed), make);
        let mut rng = Rng::new(seed);
        for value in 0..20 {
            let gateway = rng.below(2) as usize;
            radio.heal();
            radio.partition(&[gateway, SENSOR]);
            radio.start(SENSOR, make);
            radio.with(SENSOR, |node, now| node.update(now, Change::Broadcast(Value::Int(value)))).unwrap();

            let deadline_us = radio.now_us() + 10 * MINUTE_MS * 1_000;
            radio.run_for_ms(100);
            while !radio.node(gateway).store().set.contains(Value::Int(value)) {
                assert!(radio.now_us() < deadline_us, "value {value}");
                radio.run_for_ms(100);
            }
        }

        radio.heal();
        radio.fall_silent(10 * MINUTE_MS);
        assert!(radio.nodes().all(|node| node.store().set.len() == 20));
    });
}

/// What all nodes send per reading.
struct Cost {
    frames: u64,
    /// Without the headers of the frames.
    bytes: u64,
}

/// The sensors that are alive take turns to write one reading a minute, which must reach the others within that minute.
/// With a long interval and loss, a few may take longer.
fn cost_per_reading(alive: usize, loss: f64, interval_ms: Option<u32>, seed: u64) -> Cost {
    const READINGS: u64 = 50;
    let mut radio = radio(8, loss, seed);
    for at in 0..alive {
        boot(&mut radio, at, interval_ms);
    }
    radio.run_for_ms(10 * MINUTE_MS);

    let frames_before = radio.counts().sent;
    let bytes_before = radio.counts().bytes;
    // A long interval leaves time for only a few retries, and chance can lose all of them.
    let may_be_late = interval_ms.is_some() && loss > 0.0;
    let mut are_late = Vec::new();
    for reading in 0..READINGS as usize {
        let at = reading % alive;
        let [key, value] = [at, reading].map(|int| Value::Int(int as i64));
        radio.with(at, |node, now| node.update(now, Change::Write { key, value })).unwrap();
        radio.run_for_ms(MINUTE_MS);

        let has_arrived = |radio: &Radio| {
            (0..alive).all(|at| radio.node(at).store().map.get(key).is_some_and(|(found, _)| found == value))
        };
        let is_late = may_be_late && !has_arrived(&radio);
        if is_late {
            radio.run_for_ms(3 * MINUTE_MS);
        }
        assert!(has_arrived(&radio), "reading {reading}");
        are_late.push(is_late);
    }
    if may_be_late {
        assert_rare("a long interval delays a reading by over a minute", 0.0005, are_late);
    }

    let frames = radio.counts().sent - frames_before;
    let bytes = radio.counts().bytes - bytes_before - frames * radio.node(0).frame_len() as u64;
    Cost { frames: frames / READINGS, bytes: bytes / READINGS }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_dead_sensor_makes_a_reading_at_most_three_times_as_expensive() {
    for interval_ms in [None, Some(RADIO_INTERVAL_MS)] {
        let [lossless, lossy, one_dead] =
            [(8, 0.0), (8, 0.2), (7, 0.2)].map(|(alive, loss)| cost_per_reading(alive, loss, interval_ms, 0));

        for (case, cost) in [("without loss", &lossless), ("with loss", &lossy), ("with a dead sensor", &one_dead)] {
            println!("interval {interval_ms:?}, {case}: {} frames, {} bytes", cost.frames, cost.bytes);
        }
        assert!(one_dead.bytes <= 3 * lossy.bytes);
    }
}
