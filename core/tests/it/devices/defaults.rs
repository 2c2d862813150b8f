//! Firmware that has the default configuration, or at most a boot counter, and does not wait for `may_overwrite`. Each
//! change is either refused or kept. No board has a wall clock.

use rumormill_core::data_type::Application;
use rumormill_core::storage::{Heap, Tiny};
use rumormill_core::{Change, Config, Member, Node, Now, UpdateError, Value};
use rumormill_sim::{Cluster, Delay, Links, Speaker};

use super::Durable;
use crate::support::{for_seeds, reseed, sample};

const IDS: [&str; 3] = ["gateway", "sensor", "sleeper"];
const STAY_ON: &[&str] = &["gateway"];
const GATEWAY: usize = 0;
const SENSOR: usize = 1;
const KEY: Value<'static> = Value::Text("celsius");
const FRAME_BYTES: usize = 222;
const MINUTE_MS: u64 = 60_000;
/// Enough for a sensor to use up its quota of rows, and to continue an earlier one.
const WAKINGS: i64 = 20;
const START: Now = Now::monotonic_ms(0);

/// The first `members` of `IDS` on a radio.
struct Fleet<S: Application> {
    radio: Cluster<Speaker<S>>,
    /// Whether the boards that start from now on send compact frames, or JSON.
    is_compact: bool,
}

impl<S: Application> Fleet<S> {
    /// Starts only the gateway.
    fn new(members: usize, loss: f64, seed: u64) -> Self {
        let links = Links { delay: Delay::Uniform { least_us: 10_000, most_us: 30_000 }, loss, ..Links::default() };
        let mut fleet =
            Self { radio: Cluster::vacant(IDS.into_iter().take(members), links, reseed(seed)), is_compact: true };
        for at in 0..members {
            fleet.radio.set_clock(at, None);
        }

        fleet.start(GATEWAY, 1);
        fleet
    }

    fn start(&mut self, at: usize, incarnation: i64) {
        let config = Config { incarnation: incarnation as u64, ..Config::default() };
        let config = if self.is_compact { config } else { Config { max_message_bytes: 1_024, ..config } };
        let is_compact: fn(&str) -> bool = if self.is_compact { |_| true } else { |_| false };
        let frame_bytes = FRAME_BYTES.max(config.min_compact_bytes(&S::LIMITS));
        self.radio.start(at, |seat| {
            let member = Member::join(config, seat.id, seat.ids(), seat.now).unwrap();
            Speaker::new(member, is_compact, frame_bytes)
        });
    }

    fn update(&mut self, at: usize, change: Change<'_>) -> Result<(), UpdateError> {
        self.radio.with(at, |member, now| member.update(now, change)).map(drop)
    }

    /// Runs until a call on the sensor returns true.
    fn until(&mut self, is_done: impl FnMut(&mut Member<S>, Now) -> bool) {
        self.until_on(SENSOR, is_done);
    }

    fn until_on(&mut self, at: usize, mut is_done: impl FnMut(&mut Member<S>, Now) -> bool) {
        let end_us = self.radio.now_us() + 10 * MINUTE_MS * 1_000;
        while !self.radio.with(at, |member, now| is_done(member, now)) {
            self.radio.step(end_us).expect("the wait should end");
        }
    }

    /// Starts the sensor, which retries a change until it is accepted, and switches off once that is confirmed.
    fn wake_for(&mut self, incarnation: i64, change: Change<'_>) {
        self.start(SENSOR, incarnation);
        self.until(|sensor, now| sensor.update(now, change).is_ok());
        self.until(|sensor, now| sensor.may_power_down(now, STAY_ON));

        self.radio.crash(SENSOR);
        self.radio.run_for_ms(MINUTE_MS);
    }

    /// Lets the gateway's timestamps run ahead of those of a sensor that has just started.
    fn overwrite_on_gateway(&mut self) {
        for value in 1..=3 {
            self.update(GATEWAY, write(-value)).unwrap();
        }
    }

    fn value(&self, at: usize) -> Option<Value<'_>> {
        self.radio.node(at).store().map.get(KEY).map(|(value, _)| value)
    }
}

fn write(value: i64) -> Change<'static> {
    Change::Write { key: KEY, value: Value::Int(value) }
}

/// Odd seeds lose a fifth of the frames.
fn loss(seed: u64) -> f64 {
    0.2 * (seed % 2) as f64
}

#[test]
fn a_sensor_without_a_boot_counter_loses_no_addition_and_no_write() {
    for_seeds(sample(6), |seed| {
        let mut fleet = Fleet::<Tiny>::new(2, loss(seed), seed);

        for waking in 1..=WAKINGS {
            fleet.wake_for(0, Change::Add(1));
            assert_eq!(fleet.radio.node(GATEWAY).store().counter.value(), waking.into());

            fleet.overwrite_on_gateway();
            fleet.wake_for(0, write(waking));
            assert_eq!(fleet.value(GATEWAY), Some(Value::Int(waking)));
        }
    });
}

fn assert_restarts_replace_older_values<S: Application>(members: usize, seed: u64) {
    let mut fleet = Fleet::<S>::new(members, loss(seed), seed);
    fleet.wake_for(1, write(0));

    for start in 2..=WAKINGS {
        let deletes = start % 4 == 0;
        // Otherwise the older value is the sensor's own.
        if start % 3 > 0 {
            fleet.overwrite_on_gateway();
        }

        fleet.wake_for(start, if deletes { Change::Delete { key: KEY } } else { write(-100 - start) });

        assert_eq!(fleet.value(GATEWAY), (!deletes).then_some(Value::Int(-100 - start)), "start {start}");
    }
}

#[test]
fn a_write_or_deletion_after_a_restart_replaces_every_older_value() {
    for_seeds(sample(6), |seed| {
        for members in [2, 3] {
            assert_restarts_replace_older_values::<Tiny>(members, seed);
        }
        assert_restarts_replace_older_values::<Heap>(2, seed);
    });
}

/// The sensor hears the gateway's push first. That short message shows only its rows, so it raises its incarnation to
/// that of its previous start, which has continued a row. The gateway sees no restart, and keeps that start's frontiers.
#[test]
fn a_sensor_that_repeats_the_number_of_a_start_without_a_row_catches_up_with_its_only_peer() {
    let mut fleet = Fleet::<Tiny> { is_compact: false, ..Fleet::new(2, 0.0, 0) };
    fleet.start(GATEWAY, 1);
    let mut most_raises = 0;

    for waking in 1..=WAKINGS {
        fleet.update(GATEWAY, write(0)).unwrap();
        let push_us = fleet.radio.now_us();
        fleet.start(SENSOR, 0);
        fleet.until(|sensor, now| sensor.update(now, write(waking)).is_ok());
        fleet.until(|sensor, now| sensor.may_power_down(now, STAY_ON));

        assert!(fleet.radio.now_us() - push_us < MINUTE_MS * 1_000, "the polls should not run out");
        assert_eq!(fleet.value(GATEWAY), Some(Value::Int(waking)));
        most_raises = most_raises.max(fleet.radio.node(SENSOR).stats().sessions_taken);
        fleet.radio.crash(SENSOR);
        fleet.radio.run_for_ms(MINUTE_MS);
    }

    assert_eq!(most_raises, 2, "some start should have repeated a number");
}

#[test]
fn incarnation_0_refuses_every_kind_of_change_and_names_the_wait() {
    let mut sensor = Member::<Tiny>::join(Config::default(), "sensor", IDS, START).unwrap();
    let empty = sensor.digest();

    let results = [
        sensor.update(START, Change::Add(1)),
        sensor.update(START, Change::Broadcast(KEY)),
        sensor.update(START, write(1)),
        sensor.update(START, Change::Delete { key: KEY }),
        sensor.write_with_ttl(START, KEY, KEY, 1),
        sensor.add_to_counter(START, "c", 1),
        sensor.insert_into_set(START, "s", "e"),
    ];

    assert_eq!(results, [Err(UpdateError::NotCaughtUp); 7]);
    assert_eq!(sensor.digest(), empty);
    assert!(UpdateError::NotCaughtUp.to_string().contains("until may_overwrite is true"));
}

#[test]
fn the_wait_ends_the_refusal_although_a_member_sleeps() {
    let mut fleet = Fleet::<Tiny>::new(3, 0.0, 0);
    fleet.start(SENSOR, 0);
    assert_eq!(fleet.update(SENSOR, Change::Add(1)), Err(UpdateError::NotCaughtUp));

    fleet.until(|sensor, now| sensor.may_overwrite(now, STAY_ON));

    assert_eq!(fleet.update(SENSOR, Change::Add(1)), Ok(()));
}

#[test]
fn a_restart_refuses_only_what_depends_on_a_missing_wall_clock() {
    let config = Config { incarnation: 2, ..Config::default() };
    let mut sensor = Member::<Heap>::join(config, "sensor", IDS, START).unwrap();
    let with_wall_clock = Now { wall_us: Some(1_700_000_000_000_000), ..START };

    assert_eq!(sensor.update(START, write(1)), Err(UpdateError::NotCaughtUp));
    assert_eq!(sensor.write_with_ttl(START, KEY, KEY, 1), Err(UpdateError::NotCaughtUp));

    assert!(sensor.update(START, Change::Add(1)).is_ok());
    assert!(sensor.update(START, Change::Broadcast(KEY)).is_ok());
    assert!(sensor.add_to_counter(START, "c", 1).is_ok());
    assert!(sensor.update(with_wall_clock, write(1)).is_ok());
}

#[test]
fn a_wall_clock_that_was_never_set_counts_as_none() {
    const YEAR_2000_US: u64 = 946_684_800_000_000;
    let config = Config { incarnation: 2, ..Config::default() };
    let mut sensor = Member::<Heap>::join(config, "sensor", IDS, START).unwrap();

    let written = sensor.update(Now { wall_us: Some(YEAR_2000_US), ..START }, write(1));

    assert_eq!(written, Err(UpdateError::NotCaughtUp));
}

fn assert_gateway_without_a_disk_loses_nothing<S: Application>(counts_boots: bool, seed: u64) {
    let mut fleet = Fleet::<S>::new(3, loss(seed), seed);
    fleet.start(SENSOR, 1);

    for boot in 2..=6 {
        fleet.update(SENSOR, write(boot)).unwrap();
        fleet.radio.run_for_ms(MINUTE_MS);

        fleet.start(GATEWAY, if counts_boots { boot } else { 0 });
        assert!(!fleet.radio.with(GATEWAY, |gateway, now| gateway.may_overwrite(now, &[])));
        assert_eq!(fleet.update(GATEWAY, Change::Delete { key: KEY }), Err(UpdateError::NotCaughtUp));

        fleet.until_on(GATEWAY, |gateway, now| gateway.may_overwrite(now, &[]));
        fleet.update(GATEWAY, Change::Delete { key: KEY }).unwrap();
        fleet.update(GATEWAY, Change::Add(1)).unwrap();
        fleet.radio.run_for_ms(10 * MINUTE_MS);

        assert_eq!(fleet.value(SENSOR), None, "boot {boot}");
        assert_eq!(fleet.radio.node(SENSOR).store().counter.value(), (boot - 1).into());
    }
}

#[test]
fn an_empty_list_makes_a_member_without_a_disk_wait_for_any_peer() {
    for_seeds(sample(4), |seed| {
        for counts_boots in [false, true] {
            assert_gateway_without_a_disk_loses_nothing::<Heap>(counts_boots, seed);
            assert_gateway_without_a_disk_loses_nothing::<Tiny>(counts_boots, seed);
        }
    });
}

#[test]
fn a_board_that_has_only_read_catches_up_after_a_reset_although_a_member_sleeps() {
    let mut fleet = Fleet::<Tiny>::new(3, 0.0, 0);

    for reset in 0..5 {
        let started_us = fleet.radio.now_us();
        fleet.start(SENSOR, 0);
        fleet.until(|sensor, now| sensor.may_overwrite(now, STAY_ON));
        assert!(fleet.radio.now_us() - started_us < 10_000_000, "reset {reset}");
        assert_eq!(fleet.value(SENSOR), fleet.value(GATEWAY));

        for minute in 0..3 {
            fleet.update(GATEWAY, Change::Write { key: Value::Int(minute), value: Value::Int(reset) }).unwrap();
            fleet.update(GATEWAY, write(reset)).unwrap();
            fleet.radio.run_for_ms(MINUTE_MS);
        }
    }
}

#[test]
fn a_cluster_of_one_and_a_first_start_refuse_nothing() {
    for incarnation in [0, 2] {
        let config = Config { incarnation, ..Config::default() };
        let mut alone = Member::<Tiny>::join(config, "gateway", ["gateway"], START).unwrap();
        let mut gateway = Member::<Tiny>::join(Config { incarnation: 1, ..config }, "gateway", IDS, START).unwrap();

        for member in [&mut alone, &mut gateway] {
            assert!(member.may_overwrite(START, STAY_ON));
            for change in [Change::Add(1), write(1), Change::Delete { key: KEY }] {
                assert!(member.update(START, change).is_ok(), "{change:?} in incarnation {incarnation}");
            }
        }
    }
}

#[test]
fn the_boards_of_a_new_fleet_make_and_send_changes_without_waiting() {
    let mut fleet = Fleet::<Tiny>::new(3, 0.0, 0);
    fleet.start(SENSOR, 1);

    fleet.update(GATEWAY, Change::Delete { key: Value::Int(0) }).unwrap();
    fleet.update(SENSOR, write(7)).unwrap();
    fleet.radio.run_for_ms(1_000);

    assert_eq!(fleet.value(GATEWAY), Some(Value::Int(7)));
}

#[test]
fn a_board_that_only_transmits_sends_its_changes_when_it_finishes() {
    const STARTS: i64 = 5;
    let mut fleet = Fleet::<Tiny>::new(2, 0.0, 0);
    fleet.radio.cuts_mut().add(GATEWAY, SENSOR);

    for start in 1..=STARTS {
        fleet.start(SENSOR, start);
        fleet.update(SENSOR, Change::Add(1)).unwrap();
        fleet.update(SENSOR, Change::Write { key: Value::Int(start), value: KEY }).unwrap();
        fleet.radio.with(SENSOR, |sensor, now| sensor.finish(now));
        fleet.radio.run_for_ms(MINUTE_MS);
    }

    let store = fleet.radio.node(GATEWAY).store();
    assert_eq!(store.counter.value(), STARTS.into());
    assert_eq!(store.map.len(), STARTS as usize);
}

#[test]
fn a_sensor_whose_gateway_is_down_accepts_changes_and_delivers_them_later() {
    let mut fleet = Fleet::<Tiny>::new(2, 0.0, 0);
    fleet.wake_for(1, write(1));
    fleet.overwrite_on_gateway();
    fleet.radio.partition(&[GATEWAY]);

    fleet.start(SENSOR, 2);
    fleet.update(SENSOR, Change::Add(1)).unwrap();
    fleet.update(SENSOR, write(2)).unwrap();
    fleet.radio.run_for_ms(10 * MINUTE_MS);
    assert_eq!(fleet.value(SENSOR), Some(Value::Int(2)));

    fleet.radio.heal();
    fleet.until(|sensor, now| sensor.may_power_down(now, STAY_ON));
    assert_eq!(fleet.value(GATEWAY), Some(Value::Int(2)));
    assert_eq!(fleet.radio.node(GATEWAY).store().counter.value(), 1);
}

#[test]
fn a_withheld_write_does_not_undo_the_answer_to_it() {
    let mut fleet = Fleet::<Tiny>::new(2, 0.0, 0);
    fleet.overwrite_on_gateway();
    fleet.start(SENSOR, 2);
    fleet.update(SENSOR, write(1)).unwrap();
    while fleet.value(GATEWAY) != Some(Value::Int(1)) {
        fleet.radio.step(MINUTE_MS * 1_000).expect("the write should arrive");
    }

    fleet.update(GATEWAY, write(0)).unwrap();
    fleet.radio.fall_silent(MINUTE_MS);

    assert_eq!([GATEWAY, SENSOR].map(|at| fleet.value(at)), [Some(Value::Int(0)); 2]);
}

/// A gateway with `Config::durable`, whose disk takes no time.
struct DurableGateway {
    node: Node<Durable>,
    batches: Vec<(u64, Vec<u8>)>,
}

impl DurableGateway {
    fn start(batches: Vec<(u64, Vec<u8>)>) -> Self {
        let mut node = Node::new(Config { durable: true, ..Config::default() }).unwrap();
        let mut recovery = node.recover("gateway", IDS).unwrap();
        for (number, batch) in &batches {
            recovery.read(*number, batch).unwrap();
        }
        recovery.finish(START).unwrap();
        Self { node, batches }
    }

    fn member(&mut self) -> &mut Member<Durable> {
        self.node.member_mut().unwrap()
    }

    fn write_due_batches(&mut self, now: Now) {
        let mut bytes = Vec::new();
        while let Some(batch) = self.node.poll_persist(now, &mut bytes).unwrap() {
            self.batches.push((batch.number, std::mem::take(&mut bytes)));
            self.node.handle_persisted(now, batch.number);
        }
    }
}

/// Runs the timers of `from`, and delivers its frames for `to`.
fn deliver(from: &mut Member<Durable>, to: &mut Member<Durable>, now: Now) {
    from.handle_timeout(now);

    let mut frame = Vec::new();
    while let Some(peer) = from.poll_compact(now, FRAME_BYTES, &mut frame).unwrap() {
        if peer == to.me() {
            to.handle_compact(now, IDS[from.me().at()], &frame).unwrap();
        }
        frame.clear();
    }
}

#[test]
fn a_durable_gateway_keeps_a_confirmed_change_through_an_immediate_power_cut() {
    let mut gateway = DurableGateway::start(Vec::new());
    let mut sensor = Member::<Durable>::join(Config::default(), "sensor", IDS, START).unwrap();
    let mut now = START;
    let mut has_added = false;

    while !has_added || !sensor.may_power_down(now, STAY_ON) {
        assert!(now.at.ms_since(START.at) < MINUTE_MS, "the waits should end");
        if !has_added && sensor.may_overwrite(now, STAY_ON) {
            sensor.update(now, Change::Add(1)).unwrap();
            has_added = true;
        }

        now.at = now.at.plus_ms(5);
        deliver(&mut sensor, gateway.member(), now);
        gateway.write_due_batches(now);
        deliver(gateway.member(), &mut sensor, now);
    }

    let mut restarted = DurableGateway::start(gateway.batches);
    assert_eq!(restarted.member().store().counter.value(), 1);
}
