//! A gateway on the heap, with the default options, never blocks its board with tombstones.

use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};
use rumormill_core::{Change, Config, Member, Now, Value};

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

fn at(ms: u64) -> Now {
    Now { wall_us: Some(START_US + 1_000 * ms), ..Now::monotonic_ms(ms) }
}

impl Pair {
    /// Starts only the gateway, with a capacity of `keys`.
    fn new(keys: usize) -> Self {
        let config = Config { incarnation: START_US, ..Config::default() };
        let limits = Limits { keys, text_bytes: 64, ..limits(2) };
        Self { gate: Member::join_with_limits(config, limits, "gate", IDS, at(0)).unwrap(), board: None, ms: 0 }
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
fn a_counter_that_a_gateway_resets_again_and_again_takes_one_slot_while_the_board_sleeps() {
    let mut pair = Pair::new(KEYS);

    for _ in 0..2 * KEYS {
        pair.run_for_5_s();
        pair.gate.add_to_counter(pair.now(), "today", 1).unwrap();
        assert_eq!(pair.gate.counter("today"), Some(1));
        pair.gate.delete_counter(pair.now(), "today").unwrap();
    }

    let map = &pair.gate.store().map;
    assert_eq!((map.room(), map.tombstones()), (KEYS, 1));
}
