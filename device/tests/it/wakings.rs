//! What a waking costs in time, frames and flash wear.

use rumormill_core::{Change, Config};
use rumormill_sim::{Delay, Links};

use super::{Field, int, read};
use crate::support::PagedFlash;

type Flash = PagedFlash<4_096>;

const MINUTE_MS: u64 = 60_000;

fn links(loss: f64) -> Links {
    Links { delay: Delay::Uniform { least_us: 9_000, most_us: 11_000 }, loss, ..Links::default() }
}

impl Field<Flash> {
    fn wait(&mut self, at: usize) {
        let end_us = self.radio.now_us() + 30 * MINUTE_MS * 1_000;
        while self.radio.node(at).wait.is_some() {
            self.radio.step(end_us).expect("the wait should end");
        }
    }

    /// The sensors wake in turn and write a reading. Returns the milliseconds, and the frames that the sensor has sent
    /// and received, for each waking.
    fn take_readings(&mut self, count: usize, pause_ms: u64) -> Vec<[usize; 3]> {
        let sensors = self.flash.len() - 1;
        let wake = |reading| {
            let (at, start_us) = (1 + reading % sensors, self.radio.now_us());
            self.start(at).unwrap();
            self.wait(at);
            self.work(at, &[Change::Write { key: int(at), value: int(reading) }]);
            self.wait(at);
            assert_eq!(read(&self.radio.node(0).device, at), Some(int(reading)));
            let board = self.radio.node(at);
            let cost = [(self.radio.now_us() - start_us) as usize / 1_000, board.sent, board.received];
            self.radio.crash(at);
            self.radio.run_for_ms(pause_ms);
            cost
        };
        (0..count).map(wake).collect()
    }
}

#[test]
fn a_sensor_is_awake_for_under_a_second_at_any_interval() {
    for (sensors, gossip_interval_ms) in
        [7, 23].into_iter().flat_map(|sensors| [None, Some(5_000), Some(60_000)].map(|ms| (sensors, ms)))
    {
        let config = Config { gossip_interval_ms, ..Config::default() };
        let costs = Field::new(sensors, || Flash::new(4), config, links(0.0), 0).take_readings(3 * sensors, 1_000);
        println!("{costs:?}");
        assert!(costs.iter().all(|[ms, ..]| *ms < 1_000), "{sensors} sensors, {gossip_interval_ms:?}: {costs:?}");
    }
}

#[test]
fn a_deleted_key_stays_deleted_on_a_board_that_only_reads() {
    for work_ms in [0, 100, 200] {
        let mut field = Field::new(1, || Flash::new(2), Config::default(), links(0.0), 0);
        field.take_readings(1, 5_000);
        field.work(0, &[Change::Delete { key: int(1) }]);
        for _ in 0..5 {
            field.start(1).unwrap();
            field.wait(1);
            assert_eq!(read(&field.radio.node(1).device, 1), None);
            let saved = super::open(
                field.radio.ids(),
                1,
                Config::default(),
                field.flash[1].copy(),
                rumormill_core::Now::monotonic_ms(0),
            );
            assert_eq!(read(&saved.unwrap(), 1), None);
            field.radio.run_for_ms(work_ms);
            field.radio.crash(1);
            field.radio.run_for_ms(5_000);
        }
    }
}

#[test]
fn a_sensor_that_keeps_its_ram_is_confirmed_within_a_second_of_its_return() {
    let mut field = Field::new(1, || Flash::new(2), Config::default(), links(0.0), 0);
    field.start(1).unwrap();
    for reading in 0..4 {
        field.radio.heal();
        field.work(1, &[Change::Write { key: int(1), value: int(reading) }]);
        field.radio.run_for_ms(1_000);
        assert!(field.radio.node(1).wait.is_none(), "reading {reading}");
        field.radio.partition(&[1]);
        for minute in 0..30 {
            field.work(0, &[Change::Write { key: int(0), value: int(minute) }]);
            field.radio.run_for_ms(MINUTE_MS);
        }
    }
}
