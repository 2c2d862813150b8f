//! The procedures and figures of `docs/guides/devices.md`, for boards with flash on one shared channel.

use std::collections::BTreeSet;

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config, NodeIndex, Now, RecoveryError, Value, fixed_storage};
use rumormill_device::{Device, Overheard, StartError, buffer_bytes};

use crate::support::PagedFlash;

fixed_storage! {
    /// One row for each of eight boards, and two for replacements.
    struct Sensor { nodes: 8, rows: 10, known_peers: 8, keys: 8, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}

type Flash = PagedFlash<4_096>;
type Board = Device<'static, Sensor, Flash, 7, { buffer_bytes(&Sensor::LIMITS) }>;

const IDS: [&str; 8] = ["s0", "s1", "s2", "s3", "s4", "s5", "s6", "s7"];
const GATEWAY: &[&str] = &["s0"];
const FRAME_BYTES: usize = 222;
const MINUTE_MS: u64 = 60_000;

fn start(me: &str, ids: &[&str], flash: &Flash, incarnation: u64, now: Now) -> Result<Board, StartError> {
    let config = Config { incarnation, max_message_bytes: FRAME_BYTES, ..Config::default() };
    let (place, secret) = (Box::leak(Box::new(None)), b"sixteen or more bytes");
    Board::new(place, config, me, ids.iter().copied(), secret, flash.clone(), FRAME_BYTES, now)
}

/// Boards that take turns on a channel without loss. Each is polled only when the channel is free.
struct Fleet {
    boards: Vec<Board>,
    flash: Vec<Flash>,
    /// The state of the boards that overhear, which are the first ones.
    overheard: Vec<Overheard<8>>,
    now: Now,
    airtime_ms: fn(usize) -> u64,
    turn: usize,
    frames: usize,
    /// The address and session of each start, which determine the seal's key.
    keys: BTreeSet<(NodeIndex, u64)>,
}

impl Fleet {
    fn new(members: usize, pages: usize) -> Self {
        let (flash, now) = (IDS.map(|_| Flash::new(pages)).into(), Now::monotonic_ms(0));
        let mut fleet = Self {
            boards: Vec::new(),
            overheard: Vec::new(),
            flash,
            now,
            airtime_ms: |_| 5,
            turn: 0,
            frames: 0,
            keys: BTreeSet::new(),
        };
        (0..members).for_each(|at| fleet.start(at, members, 0));
        fleet
    }

    fn start(&mut self, at: usize, members: usize, incarnation: u64) {
        let board = start(IDS[at], &IDS[..members], &self.flash[at], incarnation, self.now).unwrap();
        assert!(self.keys.insert((board.member().me(), board.member().incarnation())), "a key is used twice");
        match self.boards.get_mut(at) {
            Some(place) => *place = board,
            None => self.boards.push(board),
        }
    }

    /// Sends one frame. Returns false if no board has one.
    fn transmit(&mut self) -> bool {
        let (count, mut frame) = (self.boards.len(), [0; FRAME_BYTES]);
        let mut turns = (self.turn..self.turn + count).map(|at| at % count);
        let Some((from, (to, len))) = turns.find_map(|at| Some((at, self.boards[at].poll(self.now, &mut frame)?)))
        else {
            return false;
        };
        self.now.at = self.now.at.plus_ms((self.airtime_ms)(len));
        self.turn = from + 1;
        self.frames += 1;
        for (at, board) in self.boards.iter_mut().enumerate() {
            let mut copy = frame;
            // After a restart, a board cannot open short headers.
            let _ = match self.overheard.get_mut(at) {
                Some(overheard) => board.overhear(self.now, overheard, to, &mut copy[..len]),
                None if at == to.at() => board.receive(self.now, &mut copy[..len]),
                None => continue,
            };
        }
        true
    }

    /// Returns whether the condition became true in time.
    fn run_until(&mut self, within_ms: u64, mut condition: impl FnMut(&mut [Board], Now) -> bool) -> bool {
        let end = self.now.at.plus_ms(within_ms);
        while self.now.at < end {
            if condition(&mut self.boards, self.now) {
                return true;
            }
            if !self.transmit() {
                let timers = self.boards.iter().filter_map(Board::poll_timeout);
                self.now.at = timers.fold(end, |at, wakeup| at.min(wakeup.at)).max(self.now.at);
            }
            self.boards.iter_mut().for_each(|board| board.handle_timeout(self.now));
        }
        false
    }

    fn run(&mut self, ms: u64) {
        self.run_until(ms, |_, _| false);
    }

    /// Adds 1 on every board, and checks the total on each.
    fn count_to(&mut self, total: i128) {
        self.boards.iter_mut().for_each(|board| board.update_all(self.now, &[Change::Add(1)]).unwrap());
        self.run(MINUTE_MS);
        self.boards.iter().for_each(|board| assert_eq!(board.member().store().counter.value(), total));
    }

    fn is_quiet(&self) -> bool {
        self.boards.iter().all(|board| board.member().is_settled() && board.poll_timeout().is_none())
    }

    fn write(&mut self, at: usize, key: usize, value: usize) {
        let [key, value] = [key, value].map(|int| Value::Int(int as i64));
        self.boards[at].update(self.now, Change::Write { key, value }).unwrap();
    }

    /// The boards take turns to write one reading a minute, which must reach all of them within that minute.
    fn take_readings(&mut self, count: usize) {
        for reading in 0..count {
            let at = reading % self.boards.len();
            self.write(at, at, reading);
            self.run(MINUTE_MS);
            assert!(self.boards.iter().all(|board| has(board, at, reading)), "reading {reading} is late");
        }
    }
}

fn has(board: &Board, key: usize, value: usize) -> bool {
    board.member().store().map.get(Value::Int(key as i64)).is_some_and(|found| found.0 == Value::Int(value as i64))
}

#[test]
fn a_replacement_takes_over_the_id_with_a_higher_incarnation() {
    let mut fleet = Fleet::new(8, 2);
    fleet.count_to(8);
    for replacement in 1..=2 {
        fleet.flash[3] = Flash::new(2);
        for start in 0..2 {
            fleet.start(3, 8, replacement << 32);
            fleet.count_to((16 * replacement + 8 * start).into());
            assert!(fleet.is_quiet());
        }
    }
}

#[test]
fn a_sensor_is_added_after_a_rolling_restart_with_the_longer_list() {
    let mut fleet = Fleet::new(3, 2);
    fleet.count_to(3);
    for (at, id) in IDS[..3].iter().enumerate() {
        fleet.start(at, 4, 0);
        assert!(start(id, &IDS[..3], &fleet.flash[at], 0, fleet.now).is_err(), "the new list should be stored");
        fleet.count_to(6 + 3 * at as i128);
    }
    fleet.start(3, 4, 0);
    fleet.count_to(16);
    (0..4).for_each(|at| fleet.start(at, 4, 0));
    fleet.count_to(20);
    assert!(fleet.is_quiet());
}

#[test]
fn a_power_cut_during_the_first_start_with_a_longer_list_loses_nothing() {
    for bytes in (1..200).step_by(8) {
        let mut fleet = Fleet::new(2, 2);
        fleet.count_to(2);
        fleet.flash[0].cut_after(Some(bytes));
        let _ = start("s0", &IDS[..3], &fleet.flash[0], 0, fleet.now);
        fleet.flash[0].cut_after(None);
        fleet.start(0, 3, 0);
        assert_eq!(fleet.boards[0].member().store().counter.value(), 2, "after {bytes} bytes");
    }
}

#[test]
fn a_list_that_would_reassign_an_address_is_refused() {
    let fleet = Fleet::new(3, 2);
    for ids in [&["a", "s0", "s1", "s2"][..], &["s0", "s1", "s3"], &["s0", "s1"]] {
        let error = start("s0", ids, &fleet.flash[0], 0, fleet.now).unwrap_err();
        assert_eq!(error, StartError::Recovery(RecoveryError::OtherMembers));
        assert!(error.to_string().contains("keep its id and raise Config::incarnation"), "{error}");
    }
}

#[test]
fn a_board_overwrites_what_it_has_slept_through_and_powers_down() {
    let mut fleet = Fleet::new(3, 2);
    for reading in 1..5 {
        fleet.boards.pop();
        (100..110).for_each(|value| fleet.write(0, 2, value));
        fleet.run(MINUTE_MS);
        fleet.start(2, 3, 0);
        assert!(fleet.run_until(MINUTE_MS, |boards, now| boards[2].may_overwrite(now, GATEWAY)));
        fleet.write(2, 2, reading);
        assert!(fleet.run_until(MINUTE_MS, |boards, now| boards[2].may_power_down(now, GATEWAY)));
        assert!(has(&fleet.boards[0], 2, reading));
    }
}

#[test]
fn with_an_empty_list_a_board_waits_only_for_its_flash() {
    let mut fleet = Fleet::new(2, 2);
    fleet.boards.pop();
    fleet.start(0, 2, 0);
    fleet.write(0, 0, 7);
    assert!(fleet.run_until(2_000, |boards, now| boards[0].may_power_down(now, &[])));
    fleet.start(0, 2, 0);
    assert!(has(&fleet.boards[0], 0, 7));
}

#[test]
fn no_reading_is_late_on_a_slow_channel_that_is_polled_when_free() {
    let mut fleet = Fleet::new(8, 2);
    // About 1,700 bit/s, like LoRa with spreading factor 9.
    fleet.airtime_ms = |bytes| 100 + 46 * bytes as u64 / 10;
    fleet.take_readings(24);
}

#[test]
fn boards_that_overhear_save_frames_also_beside_boards_that_do_not() {
    let [none, half, all] = [0, 4, 8].map(|listeners| {
        let mut fleet = Fleet::new(8, 2);
        fleet.overheard = vec![Overheard::new(); listeners];
        fleet.take_readings(8);
        assert!(fleet.is_quiet());
        fleet.write(0, 0, 8);
        assert!(fleet.boards[0].may_overwrite(fleet.now, &IDS));
        fleet.start(1, 8, 0);
        assert!((0..8).all(|key| has(&fleet.boards[1], key, key)), "overheard readings should be in flash");
        fleet.frames
    });
    println!("{none} frames without overhearing, {half} if half of the boards overhear, and {all} if all do");
    assert!(all < half && half < none);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn flash_wears_as_the_guide_says() {
    let is_full = std::env::var_os("RUMORMILL_FULL").is_some();
    let (writes, sizes) = if is_full { (4_000, &[2, 12][..]) } else { (200, &[2][..]) };
    for &pages in sizes {
        let mut fleet = Fleet::new(8, pages);
        // Timestamps from a wall clock are the longest.
        fleet.now.wall_us = Some(1_800_000_000_000_000);
        fleet.take_readings(writes);
        // The first start erases one bank.
        let erased = fleet.flash.iter().map(Flash::erased_pages).max().unwrap() - pages / 2;
        let before = fleet.flash[0].erased_pages();
        (0..writes).for_each(|_| fleet.start(0, 8, 0));
        let by_starts = fleet.flash[0].erased_pages() - before;
        println!("{pages} pages: {writes} writes erase {erased} pages of a board, and as many starts {by_starts}");
        assert!(100 * erased <= 2 * writes && 100 * by_starts <= 8 * writes);
    }
}
