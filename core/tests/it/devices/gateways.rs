//! A gateway on the heap, with the default options, never blocks its board with tombstones, and resets counters
//! with it.

use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};
use rumormill_core::{Change, Config, Member, Now, UpdateError, Value};

use crate::support::limits;

const IDS: [&str; 2] = ["board", "gate"];
const KEYS: usize = Tiny::LIMITS.keys;
const FRAME_BYTES: usize = 1_000;
const START_US: u64 = 1_800_000_000_000_000;

struct Pair {
    gate: Member<Heap>,
    /// `None` while the board sleeps.
    board: Option<Member<Tiny>>,
    ms: u64,
}

#[derive(Clone, Copy, Debug)]
enum Side {
    Gate,
    Board,
}

fn at(ms: u64) -> Now {
    Now { wall_us: Some(START_US + 1_000 * ms), ..Now::monotonic_ms(ms) }
}

fn start_gate(keys: usize, incarnation: u64, now: Now) -> Member<Heap> {
    let config = Config { incarnation, ..Config::default() };
    let limits = Limits { keys, text_bytes: 64, ..limits(2) };
    Member::join_with_limits(config, limits, "gate", IDS, now).unwrap()
}

impl Pair {
    /// Starts only the gateway, with a capacity of `keys`.
    fn new(keys: usize) -> Self {
        Self { gate: start_gate(keys, START_US, at(0)), board: None, ms: 0 }
    }

    /// Starts both members with the board's capacity, and lets them catch up.
    fn with_board() -> Self {
        // The key of a counter's part contains the incarnation, and has to fit the board's strings.
        let mut pair = Self { gate: start_gate(KEYS, 1, at(0)), board: None, ms: 0 };
        pair.start_board(1);
        pair.run_for_5_s();
        pair
    }

    fn add(&mut self, side: Side, name: &str, delta: i64) {
        let now = self.now();
        let added = match side {
            Side::Gate => self.gate.add_to_counter(now, name, delta),
            Side::Board => self.board.as_mut().unwrap().add_to_counter(now, name, delta),
        };
        added.unwrap();
    }

    fn reset(&mut self, side: Side, name: &str) {
        let now = self.now();
        let reset = match side {
            Side::Gate => self.gate.delete_counter(now, name),
            Side::Board => self.board.as_mut().unwrap().delete_counter(now, name),
        };
        reset.unwrap();
    }

    fn counts(&self, name: &str) -> [Option<i128>; 2] {
        [self.gate.counter(name), self.board.as_ref().unwrap().counter(name)]
    }

    fn now(&self) -> Now {
        at(self.ms)
    }

    fn start_board(&mut self, incarnation: u64) {
        let config = Config { incarnation, ..Config::default() };
        self.board = Some(Member::join(config, "board", IDS, self.now()).unwrap());
    }

    fn run_for_5_s(&mut self) {
        let mut frame = Vec::new();
        for _ in 0..500 {
            self.ms += 10;
            let now = self.now();

            self.gate.handle_timeout(now);
            while self.gate.poll_compact(now, FRAME_BYTES, &mut frame).unwrap().is_some() {
                if let Some(board) = &mut self.board {
                    board.handle_compact(now, "gate", &frame).unwrap();
                }
                frame.clear();
            }

            let Some(board) = &mut self.board else { continue };
            board.handle_timeout(now);
            while board.poll_compact(now, FRAME_BYTES, &mut frame).unwrap().is_some() {
                self.gate.handle_compact(now, "board", &frame).unwrap();
                frame.clear();
            }
        }
    }

    /// Tries to delete twice as many keys as the board has slots, and returns how many the gateway has accepted.
    fn delete_many_keys(&mut self) -> usize {
        let mut accepted = 0;
        for key in 0..2 * KEYS as i64 {
            self.run_for_5_s();
            let deleted = self.gate.update(self.now(), Change::Delete { key: Value::Int(key) });
            accepted += usize::from(deleted.is_ok());
        }
        accepted
    }

    fn assert_new_key_reaches_board(&mut self) {
        let key = Value::Int(-1);
        self.gate.update(self.now(), Change::Write { key, value: key }).unwrap();
        self.run_for_5_s();

        let board = self.board.as_ref().unwrap();
        assert!(board.is_settled() && board.store().map.get(key).is_some());
    }
}

#[test]
fn a_gateway_keeps_no_tombstones_that_would_fill_a_restarted_board() {
    let boot_counter = 1;
    for incarnation in [boot_counter, START_US] {
        let mut pair = Pair::new(4_096);
        pair.start_board(incarnation);
        assert_eq!(pair.delete_many_keys(), 2 * KEYS);
        pair.run_for_5_s();

        pair.start_board(incarnation + 1);

        pair.assert_new_key_reaches_board();
    }
}

#[test]
fn a_board_catches_up_with_more_tombstones_than_it_can_store() {
    let mut pair = Pair::new(4_096);

    assert_eq!(pair.delete_many_keys(), 2 * KEYS);

    pair.start_board(1);
    pair.run_for_5_s();
    pair.assert_new_key_reaches_board();
}

#[test]
fn a_counter_that_a_gateway_resets_again_and_again_takes_two_tombstones_while_the_board_sleeps() {
    let mut pair = Pair::with_board();
    pair.board = None;

    for _ in 0..2 * KEYS {
        pair.run_for_5_s();
        pair.gate.add_to_counter(pair.now(), "today", 1).unwrap();
        assert_eq!(pair.gate.counter("today"), Some(1));
        pair.gate.delete_counter(pair.now(), "today").unwrap();
    }

    let map = &pair.gate.store().map;
    assert_eq!((map.room(), map.tombstones()), (KEYS, 2));
}

#[test]
fn an_addition_that_is_concurrent_with_a_reset_survives_alone() {
    for (adder, resetter) in [(Side::Board, Side::Gate), (Side::Gate, Side::Board)] {
        let mut pair = Pair::with_board();
        pair.add(adder, "in", 1_000);
        pair.run_for_5_s();

        pair.reset(resetter, "in");
        pair.add(adder, "in", 1);
        pair.run_for_5_s();
        assert_eq!(pair.counts("in"), [Some(1); 2], "{adder:?} adds");

        pair.reset(adder, "in");
        pair.add(adder, "in", 2);
        pair.run_for_5_s();
        assert_eq!(pair.counts("in"), [Some(2); 2], "{adder:?} adds");
    }
}

#[test]
fn two_concurrent_resets_subtract_a_count_once() {
    for (adder, other) in [(Side::Board, Side::Gate), (Side::Gate, Side::Board)] {
        let mut pair = Pair::with_board();
        pair.add(adder, "in", 1_000);
        pair.run_for_5_s();

        pair.reset(other, "in");
        pair.reset(adder, "in");
        pair.add(adder, "in", 1);
        pair.run_for_5_s();

        assert_eq!(pair.counts("in"), [Some(1); 2], "{adder:?} adds");
    }
}

#[test]
fn counters_that_were_reset_leave_no_keys_behind() {
    for (adder, resetter) in [(Side::Board, Side::Gate), (Side::Gate, Side::Board)] {
        let mut pair = Pair::with_board();

        for day in 0..2 * KEYS {
            let name = format!("d{day}");
            pair.add(adder, &name, 7);
            pair.run_for_5_s();
            assert_eq!(pair.counts(&name), [Some(7); 2]);
            assert_eq!(pair.gate.store().map.room(), KEYS - 1, "only the part of day {day} should be left");

            pair.reset(resetter, &name);
            pair.run_for_5_s();
            assert_eq!(pair.counts(&name), [None; 2]);
        }
    }
}

#[test]
fn a_board_frees_the_keys_of_a_reset_counter_without_adding_again() {
    let mut pair = Pair::with_board();
    pair.add(Side::Board, "in", 7);
    pair.run_for_5_s();

    pair.reset(Side::Gate, "in");
    pair.run_for_5_s();

    assert_eq!(pair.gate.store().map.room(), KEYS);
    pair.add(Side::Board, "in", 1);
    pair.run_for_5_s();
    assert_eq!(pair.counts("in"), [Some(1); 2]);
}

#[test]
fn a_restarted_gateway_without_a_disk_removes_nothing_until_it_has_the_data() {
    let mut pair = Pair::with_board();
    pair.add(Side::Board, "in", 5);
    pair.run_for_5_s();

    pair.gate = start_gate(KEYS, 2, pair.now());
    assert!(!pair.gate.may_overwrite(pair.now(), &[]));
    assert_eq!(pair.gate.delete_counter(pair.now(), "in"), Err(UpdateError::NotCaughtUp));

    pair.run_for_5_s();
    pair.reset(Side::Gate, "in");
    pair.run_for_5_s();
    assert_eq!(pair.counts("in"), [None; 2]);
}
