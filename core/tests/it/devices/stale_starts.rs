//! Diskless sensors that start with an outdated idea of their past: their boot counter lags, their gateway has lost its
//! data, or a second board uses their id. All follow the guide's two waits.

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Member, Now, Value, fixed_storage};

use crate::support::{Rng, assert_rare, for_seeds, reseeded, sample};

fixed_storage! {
    /// The guide's four rows for each diskless member.
    struct Plan { nodes: 4, rows: 16, keys: 24, id_bytes: 4, rumors: 4, ..Limits::LEAST }
}

const IDS: [&str; 4] = ["gate", "s1", "s2", "s3"];
const STAY_ON: &[&str] = &["gate"];
const SENSORS: std::ops::Range<usize> = 1..IDS.len();
/// With this many, a sensor needs several frames to catch up.
const KEYS_PER_SENSOR: u64 = 8;
const FRAME_BYTES: usize = 222;
const TICK_MS: u64 = 100;
/// A sensor takes new rows in its first starts, up to one and a half times its quota of two. A counter from 0 has one
/// more such start.
const ROWS_PER_SENSOR: u64 = 4;

fn join(at: usize, incarnation: u64, now: Now) -> Member<Plan> {
    let config = reseeded(Config { incarnation, max_message_bytes: 1_024, ..Config::default() });
    Member::join(config, IDS[at], IDS, now).unwrap()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    WaitsToWrite,
    WaitsToSleep,
    Asleep,
}

/// One waking of a sensor, in which it writes a key and adds 1.
struct Waking {
    member: Member<Plan>,
    key: u64,
    phase: Phase,
    raised_at_start: u64,
    has_twin: bool,
}

impl Waking {
    fn run_program(&mut self, now: Now) {
        let member = &mut self.member;
        if self.phase == Phase::WaitsToWrite && member.may_overwrite(now, STAY_ON) {
            let raised_at_start = member.stats().sessions_taken;
            self.raised_at_start = raised_at_start;

            let [key, value] = [self.key, now.at.as_micros()].map(|int| Value::Int(int as i64));
            member.update(now, Change::Write { key, value }).unwrap();
            member.update(now, Change::Add(1)).unwrap();
            self.phase = Phase::WaitsToSleep;
        }

        if self.phase == Phase::WaitsToSleep && member.may_power_down(now, STAY_ON) {
            let raised_at_start = self.raised_at_start;
            let has_twin = member.stats().sessions_taken > raised_at_start;
            self.has_twin = has_twin;
            self.phase = Phase::Asleep;
        }
    }
}

/// A reset of the gateway while a sensor is catching up. The numbers count the frames to that sensor from 1.
#[derive(Clone, Copy, Debug)]
struct Reset {
    /// With 0, no frame is lost.
    lost_frame: u64,
    last_frame: u64,
}

/// A diskless gateway and its radio.
#[derive(Clone)]
struct Station {
    gateway: Member<Plan>,
    now: Now,
    /// How often each sensor has woken.
    wakings: [u64; IDS.len()],
    reset: Option<Reset>,
    frames_sent: u64,
}

/// A sensor's wait has not ended.
#[derive(Debug)]
struct TimedOut;

/// Loses frames at random.
struct Loss {
    per_mille: u64,
    rng: Rng,
}

impl Loss {
    fn new(per_mille: u64, seed: u64) -> Self {
        Self { per_mille, rng: Rng::new(seed) }
    }

    /// Returns whether the next frame is lost.
    fn draw(&mut self) -> bool {
        self.rng.below(1_000) < self.per_mille
    }
}

impl Station {
    fn new() -> Self {
        let now = Now::monotonic_ms(0);
        Self { gateway: join(0, 1, now), now, wakings: [0; IDS.len()], reset: None, frames_sent: 0 }
    }

    fn start_sensor(&mut self, at: usize, incarnation: u64) -> Waking {
        self.wakings[at] += 1;
        Waking {
            member: join(at, incarnation, self.now),
            key: (at as u64 - 1) * KEYS_PER_SENSOR + self.wakings[at] % KEYS_PER_SENSOR,
            phase: Phase::WaitsToWrite,
            raised_at_start: 0,
            has_twin: false,
        }
    }

    /// Runs the gateway and these sensors for one tick.
    fn tick(&mut self, sensors: &mut [Waking], loss: &mut Loss) {
        let now = self.now;
        let mut frame = Vec::new();
        for sensor in sensors.iter_mut() {
            sensor.run_program(now);
        }

        for sensor in sensors.iter_mut().filter(|sensor| sensor.phase != Phase::Asleep) {
            sensor.member.handle_timeout(now);
            while let Some(to) = sensor.member.poll_compact(now, FRAME_BYTES, &mut frame).unwrap() {
                let is_lost = loss.draw();
                if to == self.gateway.me() && !is_lost {
                    self.gateway.handle_compact(now, IDS[sensor.member.me().at()], &frame).unwrap();
                }
                frame.clear();
            }
        }

        self.gateway.handle_timeout(now);
        while let Some(to) = self.gateway.poll_compact(now, FRAME_BYTES, &mut frame).unwrap() {
            for sensor in sensors.iter_mut().filter(|sensor| sensor.member.me() == to) {
                self.transmit(&frame, sensor, loss);
            }
            frame.clear();
        }
        self.now.at = now.at.plus_ms(TICK_MS);
    }

    fn transmit(&mut self, frame: &[u8], sensor: &mut Waking, loss: &mut Loss) {
        self.frames_sent += 1;
        let is_lost = loss.draw();
        let is_lost_before_reset = self.reset.is_some_and(|reset| reset.lost_frame == self.frames_sent);
        if !is_lost && !is_lost_before_reset {
            sensor.member.handle_compact(self.now, "gate", frame).unwrap();
        }

        if self.reset.is_some_and(|reset| reset.last_frame == self.frames_sent) {
            self.gateway = join(0, self.gateway.incarnation() + 1, self.now);
        }
    }

    /// Runs the gateway alone until it sends a frame to a sensor, for at most a minute.
    fn next_frame_to(&mut self, at: usize) -> Option<Vec<u8>> {
        let mut frame = Vec::new();
        for _ in 0..60_000 / TICK_MS {
            self.gateway.handle_timeout(self.now);
            while let Some(to) = self.gateway.poll_compact(self.now, FRAME_BYTES, &mut frame).unwrap() {
                if to.at() == at {
                    return Some(frame);
                }
                frame.clear();
            }
            self.now.at = self.now.at.plus_ms(TICK_MS);
        }
        None
    }

    /// Runs until these sensors have powered down, for at most ten minutes.
    fn finish(&mut self, sensors: &mut [Waking], loss: &mut Loss) -> Result<(), TimedOut> {
        let timeout = self.now.at.plus_ms(600_000);
        while sensors.iter().any(|sensor| sensor.phase != Phase::Asleep) {
            if self.now.at >= timeout {
                return Err(TimedOut);
            }
            self.tick(sensors, loss);
        }

        self.reset = None;
        self.now.at = self.now.at.plus_ms(20_000);
        Ok(())
    }

    fn wake(&mut self, at: usize, incarnation: u64, loss: &mut Loss) -> Waking {
        let mut sensors = [self.start_sensor(at, incarnation)];
        let ended = self.finish(&mut sensors, loss);
        assert!(ended.is_ok(), "the waits should end; wakings {:?}, {} rows", self.wakings, self.rows());

        let [sensor] = sensors;
        sensor
    }

    /// Wakes each sensor in turn, with a boot counter that counts from 1.
    fn wake_all(&mut self, rounds: u64, loss: &mut Loss) {
        for at in (0..rounds).flat_map(|_| SENSORS) {
            self.wake(at, self.wakings[at] + 1, loss);
        }
    }

    fn wake_with_reset(&mut self, at: usize, reset: Reset, loss: &mut Loss) {
        self.reset = Some(reset);
        self.frames_sent = 0;
        self.wake(at, self.wakings[at] + 1, loss);
        assert!(!self.stores_a_dot_twice());
    }

    /// Two entries under one dot can keep a later sensor from ever reaching the gateway's state.
    fn stores_a_dot_twice(&self) -> bool {
        let replica = self.gateway.replica();
        replica.causality.rows.iter().any(|(row, _)| {
            let mut cursor = replica.store.seek(row, 0);
            let entries = std::iter::from_fn(|| replica.store.next(&mut cursor, &replica.causality));
            !entries.map(|(seq, _)| seq).is_sorted_by(|one, next| one < next)
        })
    }

    fn count(&self) -> u64 {
        self.gateway.store().counter.value() as u64
    }

    fn rows(&self) -> u64 {
        self.gateway.stats().rows
    }
}

/// A boot counter, as a function of the number of the waking.
struct BootCounter {
    name: &'static str,
    read: fn(u64) -> u64,
}

const BOOT_COUNTERS: [BootCounter; 5] = [
    BootCounter { name: "is always 0", read: |_| 0 },
    BootCounter { name: "is stuck at a high number", read: |_| 1_000 },
    BootCounter { name: "starts again", read: |waking| waking % 20 },
    BootCounter { name: "goes back by 5", read: |waking| waking - waking / 20 * 5 },
    BootCounter { name: "sometimes repeats its last number", read: |waking| waking - u64::from(waking % 7 == 0) },
];

#[test]
fn a_boot_counter_that_lags_uses_up_no_rows_and_loses_no_addition() {
    const WAKINGS: u64 = 50;
    for_seeds(sample(10), |seed| {
        for BootCounter { name, read } in BOOT_COUNTERS {
            eprintln!("the boot counter {name}");
            let mut station = Station::new();
            let mut loss = Loss::new(200 * (seed % 2), seed);

            for waking in 1..=WAKINGS {
                let sensor = station.wake(1, read(waking), &mut loss);
                assert!(!sensor.has_twin, "a counter that lags should not look like a second board");
                station.wake(2, waking, &mut loss);
            }

            assert_eq!(station.count(), 2 * WAKINGS);
            assert!(station.rows() <= 1 + 2 * ROWS_PER_SENSOR, "{} rows", station.rows());
        }
    });
}

#[test]
fn a_sensor_that_repeats_the_number_of_a_start_without_a_row_learns_the_view() {
    let mut no_loss = Loss::new(0, 0);
    let mut station = Station::new();
    station.wake_all(8, &mut no_loss);
    station.wake(1, 9, &mut no_loss);
    let count_before = station.count();
    let rows_before = station.rows();

    let sensor = station.wake(1, 9, &mut no_loss);

    assert_eq!(sensor.member.incarnation(), 10);
    assert!(!sensor.has_twin);
    assert_eq!(station.count(), count_before + 1);
    assert_eq!(station.rows(), rows_before);
}

/// The gateway's digest shows the sensor that its number is in use, but not the number of its previous start. The sensor
/// then exceeds only its newest row, as that start has done.
#[test]
fn sensors_with_constant_boot_counters_can_hear_the_gateway_before_their_first_poll() {
    const WAKINGS: u64 = 30;
    for_seeds(sample(10), |seed| {
        let mut station = Station::new();
        let mut loss = Loss::new(200 * (seed % 2), seed);

        for at in SENSORS.cycle().take(WAKINGS as usize) {
            let frame = station.next_frame_to(at);
            let mut sensors = [station.start_sensor(at, 50)];
            if let Some(frame) = frame {
                station.transmit(&frame, &mut sensors[0], &mut loss);
            }
            station.finish(&mut sensors, &mut loss).unwrap();

            assert!(!sensors[0].has_twin, "a counter that lags should not look like a second board");
        }

        assert_eq!(station.count(), WAKINGS);
        assert!(station.rows() <= 1 + SENSORS.len() as u64 * ROWS_PER_SENSOR, "{} rows", station.rows());
    });
}

#[test]
fn the_sensors_keep_their_rows_after_a_reset_of_the_gateway_while_one_is_catching_up() {
    const ROUNDS_AFTER: u64 = 12;
    let mut no_loss = Loss::new(0, 0);
    let mut before = Station::new();
    // Each start skips 65 dots, so the entries end up further beyond a gap than the later starts would reach.
    before.wake_all(5 * ROUNDS_AFTER, &mut no_loss);

    let resets = (2..6).flat_map(|last_frame| (0..last_frame).map(move |lost_frame| Reset { lost_frame, last_frame }));
    for (at, reset) in resets.flat_map(|reset| SENSORS.map(move |at| (at, reset))) {
        eprintln!("sensor {at}: {reset:?}");
        let mut station = before.clone();
        station.wake_with_reset(at, reset, &mut no_loss);
        let kept = station.count();

        station.wake_all(ROUNDS_AFTER, &mut no_loss);

        assert!(station.count() >= kept + ROUNDS_AFTER * SENSORS.len() as u64);
        assert!(station.rows() <= before.rows(), "{} rows, and {} before", station.rows(), before.rows());
    }
}

#[test]
fn the_sensors_survive_repeated_resets_of_the_gateway() {
    for_seeds(sample(10), |seed| {
        let mut station = Station::new();
        let mut loss = Loss::new(200 * (seed % 2), seed);
        let mut rng = Rng::new(!seed);

        for _ in 0..20 {
            station.wake_all(4 + rng.below(8), &mut loss);
            assert!(station.rows() <= 1 + SENSORS.len() as u64 * ROWS_PER_SENSOR, "{} rows", station.rows());

            let last_frame = 2 + rng.below(6);
            let at = 1 + rng.below(SENSORS.len() as u64) as usize;
            let lost_frame = rng.below(last_frame);
            station.wake_with_reset(at, Reset { lost_frame, last_frame }, &mut loss);
        }
    });
}

#[test]
fn one_of_two_boards_with_one_id_notices_the_other_whenever_an_addition_is_lost() {
    for_seeds(sample(10), |seed| {
        let mut station = Station::new();
        let mut loss = Loss::new(200, seed);
        let mut rng = Rng::new(!seed);
        let mut reports = 0;
        let mut is_blocked = Vec::new();

        for round in 1..=100 {
            let count_before = station.count();

            // The second board wakes while the first is probably still awake. Its counter is far behind.
            let mut twins = vec![station.start_sensor(1, 1_000 + round)];
            for _ in 0..rng.below(8) {
                station.tick(&mut twins, &mut loss);
            }
            twins.push(station.start_sensor(1, round));
            let ended = station.finish(&mut twins, &mut loss);

            // A sensor that continues its row before the second entry of a dot has arrived refuses that entry.
            if station.stores_a_dot_twice() {
                is_blocked.push(ended.is_err());
            }
            if ended.is_err() {
                assert!(station.stores_a_dot_twice(), "the waits of round {round} should end");
                break;
            }

            let is_noticed = twins.iter().any(|twin| twin.has_twin);
            let is_lost = station.count() < count_before + 2;
            assert!(is_noticed || !is_lost, "round {round} has lost an addition silently");
            reports += u32::from(is_noticed);
        }

        assert!(reports > 0, "the wakings should overlap");
        assert_rare("two changes under one dot keep a wait from ending", 0.005, is_blocked);
    });
}
