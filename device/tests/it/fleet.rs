//! The procedures and figures of `docs/guides/boards.md`, for boards with flash on one shared channel.

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Bound, Change, Config, RecoveryError, Undone, UpdateError, fixed_storage};
use rumormill_device::{StartError, buffer_bytes};
use rumormill_sim::seeds::is_full;

use crate::support::PagedFlash;
use crate::support::field::{Field, MINUTE_MS, int, links, open, read, slow_airtime_us, write};

fixed_storage! {
    /// One row for each of eight boards, and two spare rows.
    struct Sensor { nodes: 8, rows: 10, known_peers: 8, keys: 8, id_bytes: 4, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}

type Flash = PagedFlash<4_096>;
type Fleet = Field<Sensor, Flash, BUFFER>;

const BUFFER: usize = buffer_bytes(&Sensor::LIMITS);
const IDS: [&str; 8] = ["s00", "s01", "s02", "s03", "s04", "s05", "s06", "s07"];

/// Starts boards that take turns on a channel without loss.
fn fleet(members: usize, pages: usize) -> Fleet {
    let mut fleet = Field::new(IDS.iter().map(|_| Flash::new(pages)), Config::default(), links(0.0), 0);
    fleet.radio.set_airtime(|_| 5_000);
    fleet.listed = members;
    fleet.start_all();
    fleet
}

/// Starts eight boards with wall clocks, whose timestamps are the longest.
fn fleet_with_wall_clocks(pages: usize) -> Fleet {
    let mut fleet = fleet(8, pages);
    for at in 0..8 {
        fleet.radio.set_clock(at, Some(0));
    }
    fleet
}

impl Fleet {
    fn try_list(&self, at: usize, ids: &[&str]) -> Result<(), StartError> {
        open::<Sensor, _, BUFFER>(IDS[at], ids.iter().copied(), self.flash[at].clone()).map(drop)
    }

    fn update(&mut self, at: usize, change: Change<'_>) {
        self.radio.with(at, |board, now| board.device.update(now, change)).unwrap();
    }

    /// Adds 1 on every board, and checks the total on each.
    fn count_to(&mut self, total: i128) {
        let running = self.radio.nodes().count();
        for at in 0..running {
            self.update(at, Change::Add(1));
        }
        self.radio.run_for_ms(MINUTE_MS);

        for board in self.radio.nodes() {
            assert_eq!(board.device.member().store().counter.value(), total);
        }
    }

    fn is_quiet(&self) -> bool {
        self.radio.nodes().all(|board| board.device.member().is_settled() && board.device.poll_timeout().is_none())
    }

    /// The boards take turns to write one reading a minute, which must reach all of them within that minute.
    fn take_readings(&mut self, count: usize) {
        for reading in 0..count {
            let at = reading % self.listed;
            self.update(at, write(at, reading));
            self.radio.run_for_ms(MINUTE_MS);

            for board in self.radio.nodes() {
                assert_eq!(read(&board.device, at), Some(int(reading)), "reading {reading} is late");
            }
        }
    }
}

#[test]
fn a_replacement_takes_over_the_id_with_a_higher_incarnation() {
    const REPLACED: usize = 3;
    let mut fleet = fleet(8, 2);
    let mut total = 8;
    fleet.count_to(total);

    for replacement in 1..=2 {
        fleet.flash[REPLACED] = Flash::new(2);
        fleet.config.incarnation = replacement << 32;

        // The first start is on blank flash, and the second on the replacement's own log.
        for _ in 0..2 {
            fleet.start(REPLACED);
            total += 8;
            fleet.count_to(total);
            assert!(fleet.is_quiet());
        }
    }
}

#[test]
fn a_board_that_needs_a_row_refuses_to_start_until_the_firmware_has_one() {
    fixed_storage! { struct NoSpare { rows: 8, ..Sensor::LIMITS } }
    const CUT: usize = 6;
    const DAMAGED: usize = 7;

    // If the lost change was the board's first, its log has no trace of the row.
    for additions in [1, 2] {
        let flash = IDS.iter().map(|_| Flash::new(2));
        let mut old = Field::<NoSpare, _, BUFFER>::new(flash, Config::default(), links(0.0), 0);
        old.start_all();
        for _ in 0..additions {
            for at in 0..8 {
                old.work(at, &[Change::Add(1)]);
                old.radio.run_for_ms(5_000);
            }
        }

        // A power cut within a batch's header needs no row, although it looks the same.
        old.flash[CUT].cut_after(Some(9));
        old.work(CUT, &[Change::Add(1)]);
        old.flash[CUT].cut_after(None);
        old.flash[DAMAGED].damage_last_write();
        old.wake(CUT).unwrap();
        old.wake(DAMAGED).unwrap();
        old.radio.run_for_ms(MINUTE_MS);
        assert!(!old.device(CUT).has_failed());
        assert!(old.device(DAMAGED).has_failed());

        let refused = old.radio.with(DAMAGED, |board, now| board.device.update_all(now, &[Change::Add(1)]));
        assert_eq!(refused, Err(UpdateError::Full(Bound::Rows(8))));

        let error = old.wake(DAMAGED).unwrap_err();
        assert_eq!(error, StartError::Recovery(RecoveryError::Full(Bound::Rows(8))));
        assert!(error.to_string().contains("raise `rows` in the firmware of every member"), "{error}");

        let mut fleet = Fleet::new(old.flash.into_iter(), Config::default(), links(0.0), 0);
        fleet.wake_all();
        fleet.wait(DAMAGED, MINUTE_MS);
        fleet.count_to(8 * additions + 8);
    }
}

#[test]
fn a_board_that_has_lost_its_last_batch_reports_the_pending_change_that_it_drops() {
    let mut fleet = fleet(2, 2);
    fleet.update(1, Change::Add(1));
    fleet.radio.run_for_ms(MINUTE_MS);

    fleet.flash[1].damage_last_write();
    fleet.start(1);
    fleet.update(1, Change::Add(100));
    let ticket = fleet.device(1).member().ticket();
    fleet.radio.run_for_ms(MINUTE_MS);

    assert_eq!(fleet.device(1).member().is_durable(ticket), Err(Undone));
    // The first addition, and one more from each board.
    fleet.count_to(1 + 2);
}

#[test]
fn a_board_that_has_lost_its_last_batch_and_writes_out_of_range_converges_later() {
    let mut fleet = fleet(3, 2);
    fleet.update(1, write(0, 7));
    fleet.radio.run_for_ms(MINUTE_MS);

    // No peer can report the loss, so the second write reuses the dot of the first.
    fleet.flash[1].damage_last_write();
    fleet.radio.partition(&[1]);
    fleet.start_independent(1);
    fleet.update(1, write(1, 8));
    fleet.radio.run_for_ms(MINUTE_MS);

    fleet.radio.heal();
    fleet.radio.converge(10 * MINUTE_MS);
    assert_eq!([0, 1].map(|key| read(fleet.device(0), key)), [Some(int(7)), Some(int(8))]);
}

#[test]
fn a_sensor_is_added_after_a_rolling_restart_with_the_longer_list() {
    let mut fleet = fleet(3, 2);
    let mut total = 3;
    fleet.count_to(total);

    fleet.listed = 4;
    for at in 0..3 {
        fleet.start(at);
        assert!(fleet.try_list(at, &IDS[..3]).is_err(), "the new list should be stored");

        total += 3;
        fleet.count_to(total);
    }

    fleet.start(3);
    fleet.count_to(total + 4);

    fleet.start_all();
    fleet.count_to(total + 2 * 4);
    assert!(fleet.is_quiet());
}

#[test]
fn a_power_cut_during_the_first_start_with_a_longer_list_loses_nothing() {
    for bytes in (1..200).step_by(8) {
        let mut fleet = fleet(2, 2);
        fleet.count_to(2);

        fleet.flash[0].cut_after(Some(bytes));
        let _ = fleet.try_list(0, &IDS[..3]);
        fleet.flash[0].cut_after(None);
        fleet.listed = 3;
        fleet.start(0);

        assert_eq!(fleet.device(0).member().store().counter.value(), 2, "after {bytes} bytes");
    }
}

#[test]
fn a_list_that_would_reassign_an_address_is_refused() {
    let fleet = fleet(3, 2);
    for ids in [&["a", "s00", "s01", "s02"][..], &["s00", "s01", "s03"], &["s00", "s01"]] {
        let error = fleet.try_list(0, ids).unwrap_err();
        assert_eq!(error, StartError::Recovery(RecoveryError::OtherMembers));
        assert!(error.to_string().contains("keep its id and raise Config::incarnation"), "{error}");
    }
}

#[test]
fn a_board_overwrites_what_it_has_slept_through_and_powers_down() {
    let mut fleet = fleet(3, 2);
    for reading in 1..5 {
        fleet.radio.crash(2);
        // These writes take the key's timestamp far beyond the clock of the sleeping board.
        for value in 100..110 {
            fleet.update(0, write(2, value));
        }
        fleet.radio.run_for_ms(MINUTE_MS);

        fleet.wake(2).unwrap();
        fleet.wait(2, MINUTE_MS);
        fleet.work(2, &[write(2, reading)]);
        fleet.wait(2, MINUTE_MS);

        assert_eq!(read(fleet.device(0), 2), Some(int(reading)));
    }
}

#[test]
fn with_an_empty_list_a_board_waits_only_for_its_flash() {
    let mut fleet = fleet(2, 2);
    fleet.radio.crash(1);
    fleet.start_independent(0);
    fleet.update(0, write(0, 7));

    fleet.radio.with(0, |board, _| board.wait = Some(|device, now, _| device.may_power_down(now, &[])));
    fleet.wait(0, 2_000);
    fleet.start(0);

    assert_eq!(read(fleet.device(0), 0), Some(int(7)));
}

#[test]
fn two_small_pages_hold_a_reading_and_a_count_of_each_board() {
    let flash = IDS.iter().map(|_| PagedFlash::<1_024, 4>::new(2));
    let mut fleet = Field::<Sensor, _, BUFFER>::new(flash, Config::default(), links(0.0), 0);
    fleet.start_all();

    for reading in 0..16 {
        fleet.work(reading % 8, &[write(reading % 8, reading), Change::Add(1)]);
        fleet.radio.converge(MINUTE_MS);
    }

    assert_eq!(fleet.device(0).member().store().counter.value(), 16);
}

#[test]
fn no_reading_is_late_on_a_slow_channel_that_is_polled_when_free() {
    let mut fleet = fleet(8, 2);
    fleet.radio.set_airtime(slow_airtime_us);
    fleet.take_readings(24);
}

#[test]
fn boards_that_overhear_save_frames_also_beside_boards_that_do_not() {
    let [none, half, all] = [0, 4, 8].map(|listeners| {
        let mut fleet = fleet(8, 2);
        fleet.radio.let_nodes_overhear();
        for at in 0..listeners {
            fleet.radio.with(at, |board, _| board.overheard = Some(Box::default()));
        }

        fleet.take_readings(8);
        assert!(fleet.is_quiet());
        let frames = fleet.radio.counts().sent;

        fleet.update(0, write(0, 8));
        let may_overwrite = fleet.radio.with(0, |board, now| board.device.may_overwrite(now, &IDS));
        assert!(may_overwrite);

        fleet.start(1);
        assert!(
            (0..8).all(|key| read(fleet.device(1), key) == Some(int(key))),
            "overheard readings should be in flash"
        );
        frames
    });

    println!("{none} frames without overhearing, {half} if half of the boards overhear, and {all} if all do");
    assert!(all < half && half < none);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn flash_wears_as_the_guide_says() {
    let (writes, sizes) = if is_full() { (4_000, &[2, 12][..]) } else { (200, &[2][..]) };
    for &pages in sizes {
        let mut fleet = fleet_with_wall_clocks(pages);

        fleet.take_readings(writes);
        let erased = fleet.flash.iter().map(Flash::erased_pages).max().unwrap();

        let before = fleet.flash[0].erased_pages();
        for _ in 0..writes {
            fleet.start(0);
        }
        let by_starts = fleet.flash[0].erased_pages() - before;

        println!("{pages} pages: {writes} writes erase {erased} pages of a board, and as many starts {by_starts}");
        assert!(100 * erased <= 2 * writes, "the guide plans with 0.02 erases per write");
        assert!(100 * by_starts <= 8 * writes, "the guide plans with 0.08 erases per start");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn flash_wears_as_the_guide_says_when_keys_are_deleted() {
    let (keys, sizes) = if is_full() { (4_000, &[2, 12][..]) } else { (200, &[2][..]) };
    for &pages in sizes {
        let mut fleet = fleet_with_wall_clocks(pages);

        // The pauses let the boards purge each tombstone on its own, which takes the most batches.
        for key in 0..keys {
            fleet.update(key % 8, write(key, key));
            fleet.radio.run_for_ms(MINUTE_MS);
            fleet.update(key % 8, Change::Delete { key: int(key) });
            fleet.radio.run_for_ms(MINUTE_MS);
        }
        let erased = fleet.flash.iter().map(Flash::erased_pages).max().unwrap();

        println!("{pages} pages: {keys} keys that are created and deleted erase {erased} pages of a board");
        assert!(100 * erased <= 6 * keys, "the guide plans with 0.06 erases for each such key");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_missing_member_costs_each_board_a_few_frames_a_minute() {
    let mut fleet = fleet(8, 2);
    fleet.count_to(8);
    fleet.radio.crash(7);
    fleet.update(0, Change::Add(1));
    fleet.radio.run_for_ms(10 * MINUTE_MS);

    for at in 0..7 {
        fleet.radio.with(at, |board, _| board.sent = 0);
    }
    fleet.radio.run_for_ms(60 * MINUTE_MS);

    let frames: Vec<_> = fleet.radio.nodes().map(|board| board.sent).collect();
    println!("frames of each board in an hour: {frames:?}");
    assert!(frames.iter().all(|sent| *sent < 6 * 60));
}
