//! Boards with the default configuration, whose programs ignore the guide's rules.

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config, Now, UpdateError, Value, fixed_storage};
use rumormill_device::buffer_bytes;

use crate::support::Flash;
use crate::support::field::{Field, MINUTE_MS, Node, int, links, open, read, write};

fixed_storage! {
    struct Door { nodes: 3, rows: 6, keys: 4, text_bytes: 16, id_bytes: 4, rumors: 4, staged_bytes: 48, ..Limits::LEAST }
}

const BUFFER: usize = buffer_bytes(&Door::LIMITS);
const GATEWAY: usize = 0;
const SENSOR: usize = 1;
const KEY: usize = 0;

/// A gateway and a sensor that have run before. The third member always sleeps.
fn field() -> Field<Door, Flash, BUFFER> {
    let mut field = Field::new((0..3).map(|_| Flash::new(4)), Config::default(), links(0.0), 0);
    field.start(GATEWAY);
    field.start(SENSOR);
    field.radio.run_for_ms(MINUTE_MS);
    field.radio.crash(SENSOR);
    field
}

fn update(field: &mut Field<Door, Flash, BUFFER>, at: usize, change: Change<'_>) -> Result<(), UpdateError> {
    field.radio.with(at, |board, now| board.device.update(now, change)).map(drop)
}

#[test]
fn a_write_after_a_restart_is_refused_until_it_replaces_the_older_value() {
    let mut field = field();

    for waking in 1..=20 {
        for _ in 0..3 {
            update(&mut field, GATEWAY, write(KEY, 100)).unwrap();
        }
        field.radio.run_for_ms(MINUTE_MS);

        field.start(SENSOR);
        assert_eq!(update(&mut field, SENSOR, write(KEY, waking)), Err(UpdateError::NotCaughtUp));
        let end_us = field.radio.now_us() + MINUTE_MS * 1_000;
        while update(&mut field, SENSOR, write(KEY, waking)).is_err() {
            field.radio.step(end_us).expect("the refusal should end");
        }
        field.work(SENSOR, &[]);
        field.wait(SENSOR, MINUTE_MS);
        field.radio.crash(SENSOR);

        assert_eq!(read(field.device(GATEWAY), KEY), Some(int(waking)));
    }
}

#[test]
fn a_sensor_whose_gateway_is_down_counts_immediately_and_writes_once_it_has_given_up() {
    const TIMEOUT_MS: u64 = 5_000;
    let mut field = field();
    field.radio.crash(GATEWAY);

    field.wake(SENSOR).unwrap();
    assert_eq!(update(&mut field, SENSOR, Change::Add(1)), Ok(()));
    assert_eq!(update(&mut field, SENSOR, write(KEY, 7)), Err(UpdateError::NotCaughtUp));
    field.radio.run_for_ms(TIMEOUT_MS);
    assert_eq!(update(&mut field, SENSOR, write(KEY, 7)), Ok(()));
    assert!(field.radio.with(SENSOR, |board, now| board.device.may_power_down(now, &[])));

    field.start(GATEWAY);
    field.start(SENSOR);
    field.radio.run_for_ms(MINUTE_MS);
    assert_eq!(read(field.device(GATEWAY), KEY), Some(int(7)));
    assert_eq!(field.device(GATEWAY).member().store().counter.value(), 1);
}

#[test]
fn a_clock_that_is_behind_the_log_counts_as_none() {
    const DAY_US: i64 = 86_400_000_000;
    let mut field = field();
    field.radio.set_clock(SENSOR, Some(0));
    field.start(SENSOR);
    update(&mut field, SENSOR, write(KEY, 1)).unwrap();
    field.radio.run_for_ms(MINUTE_MS);

    field.radio.set_clock(SENSOR, Some(-DAY_US));
    field.start(SENSOR);

    assert_eq!(update(&mut field, SENSOR, write(KEY, 2)), Err(UpdateError::NotCaughtUp));
}

#[test]
fn an_addition_after_the_wait_survives_an_immediate_power_cut() {
    const WAKINGS: usize = 100;
    const NEIGHBOUR: usize = 2;
    let mut field: Field<Door, Flash, BUFFER> =
        Field::new((0..3).map(|_| Flash::new(4)), Config::default(), links(0.2), 0);
    field.start(GATEWAY);
    field.start(NEIGHBOUR);

    for waking in 0..WAKINGS {
        if waking % 4 == 0 {
            field.start_independent(SENSOR);
        } else {
            field.wake(SENSOR).unwrap();
        }
        field.wait(SENSOR, 10 * MINUTE_MS);
        update(&mut field, SENSOR, Change::Add(1)).unwrap();
        field.radio.crash(SENSOR);
        field.radio.run_for_ms(1_000);
    }

    field.start(SENSOR);
    field.radio.run_for_ms(10 * MINUTE_MS);
    assert_eq!(field.device(GATEWAY).member().store().counter.value(), WAKINGS as i128);
}

/// Starts a board with blank flash, and returns its first frame, which has `code`.
fn first_frame_after_erase(code: &str) -> Vec<u8> {
    let now = Now::monotonic_ms(0);
    let mut door: Node<Door, Flash, BUFFER> = open("door", ["door", "gate"], Flash::new(4)).unwrap();
    door.update(now, Change::Write { key: int(KEY), value: Value::Text(code) }).unwrap();
    door.handle_timeout(now);

    let mut frame = [0; 222];
    let (_, len) = door.poll(now, &mut frame).expect("the write should be pushed");
    frame[..len].to_vec()
}

#[test]
fn frames_before_and_after_a_chip_erase_share_no_key_stream() {
    /// The flags, the address, the incarnation and the sequence number.
    const HEADER_BYTES: usize = 4;

    let [before, after] = ["the code is 4710", "the code is 4711"].map(first_frame_after_erase);

    assert_eq!(before[..HEADER_BYTES], after[..HEADER_BYTES], "the nonce should be the same");
    // A shared key stream would leave most bytes equal. Independent ones agree in one of 256.
    let equal_bytes = before.iter().zip(&after).skip(HEADER_BYTES).filter(|(one, other)| one == other).count();
    assert!(equal_bytes < 4, "{equal_bytes} of {} bytes are equal", before.len());
}
