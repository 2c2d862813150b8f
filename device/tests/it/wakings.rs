//! Sensors that wake in turn beside a gateway, and what that costs in time, frames and flash wear.

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config, fixed_storage};
use rumormill_device::buffer_bytes;
use rumormill_sim::seeds::is_full;

use crate::support::PagedFlash;
use crate::support::field::{Field, MINUTE_MS, int, links, read, slow_airtime_us, write};

fixed_storage! {
    struct Sensor { nodes: 24, rows: 24, known_peers: 4, keys: 24, id_bytes: 4, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}

type Flash = PagedFlash<4_096>;
type Sleepers = Field<Sensor, Flash, { buffer_bytes(&Sensor::LIMITS) }>;

/// Starts the gateway, on a channel of 250 kbit/s with 2 ms between frames.
fn sleepers(sensors: usize, pages: usize, gossip_interval_ms: Option<u32>, loss: f64) -> Sleepers {
    let config = Config { gossip_interval_ms, ..Config::default() };
    let mut field = Field::new((0..=sensors).map(|_| Flash::new(pages)), config, links(loss), 0);
    field.radio.set_airtime(|bytes| 2_000 + 32 * bytes as u64);
    field.start(0);
    field
}

/// The cost of one waking to its sensor.
#[derive(Clone, Copy, Debug)]
struct Cost {
    awake_ms: u64,
    sent: usize,
    received: usize,
}

/// Wakes the sensor whose turn it is, which writes a reading.
fn take_reading(field: &mut Sleepers, reading: usize) -> Cost {
    let at = 1 + reading % (field.listed - 1);
    let start_us = field.radio.now_us();

    field.wake(at).unwrap();
    field.wait(at, 30 * MINUTE_MS);
    field.work(at, &[write(at, reading)]);
    field.wait(at, 30 * MINUTE_MS);
    assert_eq!(read(field.device(0), at), Some(int(reading)));

    let board = field.radio.node(at);
    let cost = Cost { awake_ms: (field.radio.now_us() - start_us) / 1_000, sent: board.sent, received: board.received };
    field.radio.crash(at);
    cost
}

/// In each round, every sensor takes a reading.
fn take_readings(field: &mut Sleepers, rounds: usize, pause_ms: u64) -> Vec<Cost> {
    let mut costs = Vec::new();
    for reading in 0..rounds * (field.listed - 1) {
        let cost = take_reading(field, reading);
        costs.push(cost);
        field.radio.run_for_ms(pause_ms);
    }
    costs
}

#[test]
fn a_sensor_is_awake_for_under_a_second_at_any_interval() {
    for sensors in [7, 23] {
        for interval_ms in [None, Some(5_000), Some(60_000)] {
            let costs = take_readings(&mut sleepers(sensors, 4, interval_ms, 0.0), 2, 1_000);

            assert!(costs.iter().all(|cost| cost.awake_ms < 1_000), "{sensors} sensors, {interval_ms:?}: {costs:?}");
            assert!(costs.iter().all(|cost| cost.sent < sensors), "it should send nothing to sleepers: {costs:?}");
        }
    }
}

#[test]
fn a_deleted_key_stays_deleted_on_a_board_that_only_reads() {
    for work_ms in [0, 100, 200] {
        let mut field = sleepers(1, 2, None, 0.0);
        take_readings(&mut field, 1, 5_000);
        field.work(0, &[Change::Delete { key: int(1) }]);

        for _ in 0..5 {
            field.wake(1).unwrap();
            field.wait(1, 1_000);
            assert_eq!(read(field.device(1), 1), None);
            assert_eq!(read(&field.saved(1, field.flash[1].copy()), 1), None, "the flash should have the deletion");

            field.radio.run_for_ms(work_ms);
            field.radio.crash(1);
            field.radio.run_for_ms(5_000);
        }
    }
}

#[test]
fn a_sensor_that_keeps_its_ram_is_confirmed_within_a_second_of_its_return() {
    let mut field = sleepers(1, 2, None, 0.0);
    field.start(1);
    for reading in 0..4 {
        field.radio.heal();
        field.work(1, &[write(1, reading)]);
        field.wait(1, 1_000);

        // The sensor sleeps for an hour, while the gateway writes once a minute.
        field.radio.partition(&[1]);
        for minute in 0..60 {
            field.work(0, &[write(0, minute)]);
            field.radio.run_for_ms(MINUTE_MS);
        }
    }
}

/// LoRa with spreading factor 7, 125 kHz, coding rate 4/5, a header and a checksum.
fn lora_airtime_us(bytes: usize) -> u64 {
    20_736 + 5 * 1_024 * (8 * bytes as u64 + 16).div_ceil(28)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Driver {
    SendsAll,
    SkipsSleepers,
}

/// Seven sensors wake every ten minutes, for two hours. Returns the highest share of any hour for which one board
/// transmits.
fn duty_cycle_percent(driver: Driver, loss: f64) -> f64 {
    const HOUR_US: u64 = 3_600_000_000;
    const READINGS_PER_HOUR: u64 = 6 * 7;
    let mut field = sleepers(7, 4, None, loss);
    field.radio.set_airtime(lora_airtime_us);
    field.radio.keep_log();
    field.skips_sleepers = driver == Driver::SkipsSleepers;
    field.start(0);

    let mut longest_ms = 0;
    for reading in 0..2 * READINGS_PER_HOUR {
        let due_us = reading * HOUR_US / READINGS_PER_HOUR;
        field.radio.run_until(field.radio.now_us().max(due_us));
        let cost = take_reading(&mut field, reading as usize);
        longest_ms = longest_ms.max(cost.awake_ms);
    }

    // A board's busiest hour begins with one of its frames.
    let log = field.radio.log();
    let busy_us = log.iter().enumerate().map(|(at, first)| {
        let hour = log[at..].iter().take_while(|frame| frame.at_us < first.at_us + HOUR_US);
        hour.filter(|frame| frame.from == first.from).map(|frame| lora_airtime_us(frame.bytes)).sum::<u64>()
    });
    let percent = 100.0 * busy_us.max().unwrap() as f64 / HOUR_US as f64;

    println!("{driver:?}, loss {loss}: {percent:.2} % of an hour, wakings of up to {longest_ms} ms");
    percent
}

#[test]
fn a_gateway_that_drops_the_frames_for_sleepers_transmits_for_under_1_percent_of_any_hour() {
    assert!(duty_cycle_percent(Driver::SendsAll, 0.0) > 1.0, "the guide should no longer need this driver");
    for loss in [0.0, 0.1] {
        assert!(duty_cycle_percent(Driver::SkipsSleepers, loss) < 1.0);
    }
}

#[derive(Clone, Copy)]
enum Channel {
    Fast,
    Slow,
}

/// Prints the figures for `docs/results.md`.
#[test]
#[ignore = "slow; the gate runs it"]
fn every_waking_ends_with_loss_and_on_a_slow_channel() {
    for sensors in [7, 23] {
        for channel in [Channel::Fast, Channel::Slow] {
            for (loss_percent, interval_ms) in [(0, None), (0, Some(5_000)), (20, None)] {
                measure_wakings(sensors, channel, loss_percent, interval_ms);
            }
        }
    }
}

/// Prints one row of that table.
fn measure_wakings(sensors: usize, channel: Channel, loss_percent: u32, interval_ms: Option<u32>) {
    let mut field = sleepers(sensors, 4, interval_ms, f64::from(loss_percent) / 100.0);
    let kbit_per_s = match channel {
        Channel::Fast => 250.0,
        Channel::Slow => {
            field.radio.set_airtime(slow_airtime_us);
            1.7
        }
    };

    // The first round starts from blank flash, and is not measured. 161 is a multiple of both numbers of sensors.
    take_readings(&mut field, 1, MINUTE_MS);
    let sent_by_gateway_before = field.radio.node(0).sent;
    let mut costs = take_readings(&mut field, if is_full() { 161 / sensors } else { 1 }, MINUTE_MS);

    costs.sort_unstable_by_key(|cost| cost.awake_ms);
    let median_s = costs[costs.len() / 2].awake_ms as f64 / 1_000.0;
    let longest_s = costs[costs.len() - 1].awake_ms as f64 / 1_000.0;
    let sent = costs.iter().map(|cost| cost.sent as f64).sum::<f64>() / costs.len() as f64;
    let received = costs.iter().map(|cost| cost.received as f64).sum::<f64>() / costs.len() as f64;
    let of_gateway = (field.radio.node(0).sent - sent_by_gateway_before) / costs.len();

    let interval = interval_ms.map_or("default".into(), |ms| format!("{} s", ms / 1_000));
    println!(
        "| {sensors} | {kbit_per_s} | {loss_percent} % | {interval} | {median_s:.2} | {longest_s:.2} | {sent:.1} | {received:.1} | {of_gateway} |"
    );
}

#[test]
#[ignore = "slow; the gate runs it"]
fn flash_wears_as_the_guide_says_on_sleeping_sensors() {
    const PAGES: usize = 2;
    for sensors in [7, 23] {
        let mut field = sleepers(sensors, PAGES, None, 0.0);
        // Timestamps from a wall clock are the longest.
        for at in 0..=sensors {
            field.radio.set_clock(at, Some(0));
        }

        let rounds = if is_full() { 1_610 / sensors } else { 4 };
        let costs = take_readings(&mut field, rounds, 100);

        let per_write = field.flash[0].erased_pages() as f64 / costs.len() as f64;
        let per_waking = field.flash[1..].iter().map(Flash::erased_pages).sum::<usize>() as f64 / costs.len() as f64;
        let longest_ms = costs.iter().map(|cost| cost.awake_ms).max().unwrap();
        println!(
            "{sensors} sensors, {PAGES} pages: the gateway erases {per_write:.3} per write, and a sensor {per_waking:.3} per waking of up to {longest_ms} ms"
        );

        assert!(per_write <= 0.025);
        // The guide plans with 0.08 erases per start and 0.02 per write, and a sensor logs one write of each sensor.
        assert!(per_waking <= 0.08 + 0.02 * sensors as f64);
        assert!(longest_ms < 1_000);
    }
}

#[test]
fn a_sensor_accepts_additions_while_truncated_digests_omit_its_row() {
    let mut field = sleepers(23, 4, None, 0.0);
    take_readings(&mut field, 1, 100);

    // The first frame that the last sensor receives has no space for its row.
    field.wake(23).unwrap();
    while field.radio.node(23).received == 0 {
        field.radio.step(u64::MAX);
    }
    field.work(23, &[Change::Add(1)]);
    field.wait(23, MINUTE_MS);

    assert_eq!(field.device(0).member().store().counter.value(), 1);
}
