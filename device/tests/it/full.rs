//! A fleet that fills each of its capacities in turn, and its flash.

use std::assert_matches;

use rumormill_core::data_type::Application;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Applied, Bound, Change, Config, Event, UpdateError, Value, fixed_storage};
use rumormill_device::{StartError, buffer_bytes};
use rumormill_sim::seeds::{is_full, reseed};

use crate::support::field::{Field, MINUTE_MS, Node, int, links, open, read, write};
use crate::support::{PagedFlash, next};

fixed_storage! {
    /// Small tables, and one spare row.
    struct Narrow { rows: BOARDS + 1, values: 6, set_text_bytes: 96, keys: 6, ..Wide::LIMITS }
}
fixed_storage! {
    /// More than two pages hold.
    struct Wide {
        nodes: BOARDS, rows: 2 * BOARDS, values: 16, set_text_bytes: 256, keys: 512, text_bytes: 24, id_bytes: 4,
        rumors: 8, events: 2, staged_bytes: 128, ..Limits::LEAST
    }
}

const BOARDS: usize = 4;
const PAGE: usize = 4_096;
const BUFFER: usize = buffer_bytes(&Wide::LIMITS);

type Flash = PagedFlash<PAGE>;
type Fleet<S> = Field<S, Flash, BUFFER>;
/// Returns a different new entry for each number.
type NewEntry = fn(usize) -> Change<'static>;

/// Each table of `Narrow`, with the number of entries that fill it.
const TABLES: [(Bound, usize, NewEntry); 3] = [
    (Bound::Values(6), 6, |number| Change::Broadcast(int(number))),
    (Bound::SetText(96), 4, |number| Change::Broadcast(text(number))),
    (Bound::Keys(6), 6, |number| write(number, 0)),
];

fn text(number: usize) -> Value<'static> {
    Value::Text(format!("{number:024}").leak())
}

fn write_text(key: usize, value: usize) -> Change<'static> {
    Change::Write { key: text(key), value: text(value) }
}

fn fleet<S: Application>() -> Fleet<S> {
    let config = Config { events: true, ..Config::default() };
    let mut fleet = Field::new((0..BOARDS).map(|_| Flash::new(2)), config, links(0.0), 0);
    restart(&mut fleet);
    fleet
}

/// Restarts all boards, whose waits must end.
fn restart<S: Application>(fleet: &mut Fleet<S>) {
    fleet.radio.set_airtime(|_| 5_000);
    fleet.wake_all();
    for at in 0..BOARDS {
        fleet.wait(at, 10 * MINUTE_MS);
    }
    fleet.radio.run_for_ms(2_000);
    fleet.radio.converge(10 * MINUTE_MS);
}

fn update<S: Application>(fleet: &mut Fleet<S>, at: usize, change: Change<'_>) -> Result<(), UpdateError> {
    fleet.radio.with(at, |board, now| board.device.update(now, change)).map(drop)
}

fn refusals<S: Application>(fleet: &mut Fleet<S>, at: usize) -> Vec<Bound> {
    fleet.radio.with(at, |board, _| std::iter::from_fn(|| board.device.poll_refusal()).take(10).collect())
}

/// Makes changes on one board until it rejects one. Returns how many it has accepted.
fn fill(fleet: &mut Fleet<Wide>, at: usize, entry: impl Fn(usize) -> Change<'static>) -> usize {
    let mut accepted = 0;
    while update(fleet, at, entry(accepted)).is_ok() {
        accepted += 1;
    }
    accepted
}

fn count_on_all<S: Application>(fleet: &mut Fleet<S>) {
    for at in 0..BOARDS {
        update(fleet, at, Change::Add(1)).unwrap();
    }
    fleet.radio.converge(10 * MINUTE_MS);
}

#[test]
fn sleeping_sensors_that_fill_a_table_are_told_so_and_can_still_write() {
    for (bound, capacity, entry) in TABLES {
        let mut fleet = fleet::<Narrow>();
        for at in 1..BOARDS {
            fleet.radio.crash(at);
        }
        for turn in 0..capacity + BOARDS {
            let at = 1 + turn % (BOARDS - 1);
            fleet.wake(at).unwrap();
            fleet.wait(at, MINUTE_MS);

            let expected = (turn >= capacity).then_some(bound);
            assert_eq!(update(&mut fleet, at, entry(turn)).err(), expected.map(UpdateError::Full));
            assert_eq!(refusals(&mut fleet, at), expected.as_slice());

            fleet.work(at, &[write(0, turn)]);
            fleet.wait(at, MINUTE_MS);
            assert_eq!(read(fleet.device(0), 0), Some(int(turn)));
            fleet.radio.crash(at);
        }
    }
}

#[test]
fn a_race_for_the_last_slot_is_reported_and_larger_tables_end_the_wait() {
    for (bound, capacity, entry) in TABLES {
        let mut fleet = fleet::<Narrow>();
        for number in 1..capacity {
            update(&mut fleet, 0, entry(number)).unwrap();
        }
        fleet.radio.converge(MINUTE_MS);
        for at in 0..2 {
            update(&mut fleet, at, entry(100 + at)).unwrap();
        }
        for at in 2..BOARDS {
            fleet.radio.crash(at);
        }

        for _ in 0..2 {
            fleet.wake(1).unwrap();
            fleet.radio.run_for_ms(MINUTE_MS);
            assert!(fleet.radio.node(1).wait.is_some());
            assert_eq!(refusals(&mut fleet, 1), [bound]);
        }
        assert_eq!(refusals(&mut fleet, 0), [bound]);

        let mut fleet: Fleet<Wide> = fleet.reprogram();
        restart(&mut fleet);
        let store = fleet.device(3).member().store();
        assert_eq!(store.set.len() + store.map.len(), capacity + 1);
    }
}

#[test]
fn a_replacement_without_a_spare_row_is_reported_and_more_rows_end_the_wait() {
    for replaced in [0, 1] {
        let mut fleet = fleet::<Narrow>();
        count_on_all(&mut fleet);

        // The first replacement takes the spare row.
        fleet.config.incarnation = 1 << 32;
        fleet.flash[3] = Flash::new(2);
        fleet.wake(3).unwrap();
        fleet.wait(3, MINUTE_MS);
        count_on_all(&mut fleet);
        for at in 0..BOARDS {
            assert_eq!(refusals(&mut fleet, at), []);
        }

        for at in 2..BOARDS {
            fleet.radio.crash(at);
        }
        fleet.flash[replaced] = Flash::new(2);
        fleet.start(replaced);
        fleet.config.incarnation = 0;
        fleet.wake(1).unwrap();
        fleet.radio.run_for_ms(MINUTE_MS);
        assert!(fleet.radio.node(1).wait.is_some());
        assert_eq!(refusals(&mut fleet, 1), [Bound::Rows(BOARDS + 1)], "board {replaced} was replaced");

        let mut fleet: Fleet<Wide> = fleet.reprogram();
        restart(&mut fleet);
        count_on_all(&mut fleet);
        // Each board has counted three times.
        assert_eq!(fleet.device(replaced).member().store().counter.value(), 3 * BOARDS as i128);
    }
}

#[test]
fn a_sensor_that_is_out_of_range_does_not_blame_the_rows() {
    fixed_storage! { struct NoSpare { rows: BOARDS, ..Narrow::LIMITS } }
    let mut fleet = fleet::<NoSpare>();
    count_on_all(&mut fleet);
    fleet.radio.partition(&[1]);
    fleet.wake(1).unwrap();
    fleet.radio.run_for_ms(2 * MINUTE_MS);
    fleet.radio.heal();
    fleet.wait(1, MINUTE_MS);
    assert_eq!(refusals(&mut fleet, 1), []);
}

#[test]
fn a_full_flash_rejects_growth_and_leaves_a_margin_for_concurrent_changes() {
    let alone = fill(&mut fleet(), 0, |key| write_text(key, 0));
    let mut fleet = fleet::<Wide>();
    for key in 0..alone - 2 {
        update(&mut fleet, 0, write_text(key, 0)).unwrap();
    }
    fleet.radio.converge(10 * MINUTE_MS);

    // No time passes here, so each board fills the same free space with its own keys.
    let mut concurrent = 0;
    for at in 0..BOARDS {
        concurrent += fill(&mut fleet, at, |key| write_text(100 * (at + 1) + key, 0));
    }
    assert!(concurrent >= BOARDS);
    fleet.radio.converge(10 * MINUTE_MS);

    for change in [write_text(999, 0), Change::Delete { key: text(999) }, Change::Broadcast(int(1))] {
        let error = update(&mut fleet, 1, change).unwrap_err();
        assert!(error.to_string().starts_with("flash full"), "{error}");
    }
    assert_matches!(refusals(&mut fleet, 1)[..], [Bound::Disk(_)]);
    let too_long = Change::Broadcast(Value::Text("a string of more than 24 bytes"));
    assert_eq!(update(&mut fleet, 1, too_long), Err(UpdateError::TooLong { max_bytes: 24 }));

    let before = fleet.flash[0].erased_pages();
    for turn in 0..24 {
        update(&mut fleet, turn % BOARDS, write_text(turn, 1)).unwrap();
        fleet.radio.converge(MINUTE_MS);
    }
    let erased = fleet.flash[0].erased_pages() - before;
    println!("{alone} keys fit; with {concurrent} for the last two, 24 overwrites erase {erased} pages");
    assert!(erased <= 8);

    count_on_all(&mut fleet);
    restart(&mut fleet);
    assert_eq!(fleet.device(3).member().store().map.len(), alone - 2 + concurrent);

    for key in 0..20 {
        update(&mut fleet, 0, Change::Delete { key: text(key) }).unwrap();
    }
    fleet.radio.run_for_ms(MINUTE_MS);
    assert_eq!(update(&mut fleet, 0, write_text(999, 0)), Ok(()), "deletions should free space");
}

/// Restarts a board with a damaged mark, so that it copies its state to both banks. Returns the free bytes after a copy.
fn measure_free_bytes(fleet: &mut Fleet<Wide>, at: usize) -> usize {
    fleet.flash[at].damage(0);
    fleet.start(at);
    fleet.radio.run_for_ms(2_000);
    fleet.flash[at].bytes().iter().rev().take_while(|byte| **byte == 0xff).count()
}

#[test]
fn a_full_flash_rejects_new_keys_at_the_margin_and_then_overwrites_but_no_deletion() {
    /// One change, and what the estimate of a copy rounds up.
    const ROUNDING: usize = 64;
    let mut fleet = fleet::<Wide>();
    for at in 1..BOARDS {
        fleet.radio.crash(at);
    }

    let keys = fill(&mut fleet, 0, |key| write(key, 0));
    println!("{keys} integer keys fit");
    let free = measure_free_bytes(&mut fleet, 0);
    assert!((BUFFER - ROUNDING..BUFFER + 8).contains(&free), "{free}");

    // Timestamps from a wall clock are longer, and writing each key twice leaves a gap before each entry.
    fleet.radio.set_clock(0, Some(0));
    let lengthened = fill(&mut fleet, 0, |key| Change::Write { key: int(key), value: text(0) });
    let free = measure_free_bytes(&mut fleet, 0);
    assert!(free.abs_diff(BUFFER / 3 + BOARDS * 24) < ROUNDING, "{free}");

    let overwritten = fill(&mut fleet, 0, |turn| write(lengthened + turn / 2, 1));
    let free = measure_free_bytes(&mut fleet, 0);
    assert!(overwritten > 0 && free.abs_diff(BUFFER / 3) < ROUNDING, "{free}");
    update(&mut fleet, 0, Change::Add(1)).unwrap();

    // These tombstones are longer than their values, and are evicted although the peers are down.
    for key in (0..keys).rev() {
        update(&mut fleet, 0, Change::Delete { key: int(key) }).unwrap();
    }
    assert!(fleet.device(0).member().store().map.tombstones() < keys);
    assert!(fleet.device(0).free_flash_bytes() > 0);
    assert_eq!(update(&mut fleet, 0, write(keys, 0)), Ok(()), "an eviction should free space");

    restart(&mut fleet);
    assert_eq!(update(&mut fleet, 0, write(0, 0)), Ok(()), "the purge should free space");
}

#[test]
fn tombstones_do_not_fill_a_small_area_while_a_board_is_down() {
    /// Fewer than the table holds.
    const DELETIONS: usize = 200;
    let mut fleet = fleet::<Wide>();
    fleet.radio.crash(BOARDS - 1);

    for key in 0..DELETIONS {
        update(&mut fleet, 0, write_text(key, 0)).unwrap();
        update(&mut fleet, 0, Change::Delete { key: text(key) }).unwrap();
        fleet.radio.run_for_ms(200);
    }

    for at in 0..BOARDS - 1 {
        let device = fleet.device(at);
        assert!(device.member().store().map.tombstones() < DELETIONS, "the flash should be the limit");
        assert!(device.free_flash_bytes() > 0, "board {at}");
    }
}

#[test]
fn tombstones_in_a_small_area_do_not_multiply_the_wear() {
    const KEYS: usize = 600;
    let [purged, kept] = [false, true].map(|is_one_down| {
        let mut fleet = fleet::<Wide>();
        if is_one_down {
            fleet.radio.crash(BOARDS - 1);
        }

        for key in 0..KEYS {
            update(&mut fleet, 0, write_text(key, 0)).unwrap();
            update(&mut fleet, 0, Change::Delete { key: text(key) }).unwrap();
            fleet.radio.run_for_ms(10_000);
        }
        [0, 1].map(|at| fleet.flash[at].erased_pages())
    });

    println!("the writer and a peer erase {kept:?} pages, and {purged:?} with all boards up");
    assert!(kept.iter().zip(purged).all(|(kept, purged)| *kept <= 3 * purged));
}

#[test]
fn the_free_flash_reaches_0_before_a_write_is_rejected_and_returns_after_deletions() {
    let mut fleet = fleet::<Wide>();
    let free_at_start = fleet.device(0).free_flash_bytes();

    let mut keys = 0;
    while fleet.device(0).free_flash_bytes() > 0 {
        update(&mut fleet, 0, write_text(keys, 0)).unwrap();
        keys += 1;
    }
    // One more key is accepted if the state ends exactly at the margin.
    let further_keys = fill(&mut fleet, 0, |number| write_text(keys + number, 0));
    assert!(further_keys <= 1, "{further_keys} keys fit after the flash was reported as full");

    for key in 0..keys + further_keys {
        update(&mut fleet, 0, Change::Delete { key: text(key) }).unwrap();
        fleet.radio.fall_silent(MINUTE_MS);
    }
    // A peer that has repeated a deletion has a row now, whose record has a kind, a node, an epoch and a frontier.
    const ROW_BYTES: usize = 4;
    let peer_rows = fleet.device(0).member().replica().causality.rows.iter().count() - 1;
    // The own frontier and the two timestamps of the preamble can each be a byte longer.
    const LONGER_NUMBERS: usize = 3;
    let missing = free_at_start - fleet.device(0).free_flash_bytes();
    assert!(missing <= peer_rows * ROW_BYTES + LONGER_NUMBERS, "{missing} bytes have not returned");

    fleet.flash[0].cut_after(Some(0));
    update(&mut fleet, 0, write_text(0, 0)).unwrap_err();
    assert_eq!(fleet.device(0).free_flash_bytes(), 0, "the flash has failed");
}

/// The guide's check before a new key.
fn may_create_key(device: &Node<Wide, Flash, BUFFER>) -> bool {
    const KEY_RESERVE: usize = Wide::LIMITS.keys / 2;
    let map = &device.member().store().map;
    let pending = device.member().stats().staged as usize;
    let has_slots = map.room() > KEY_RESERVE + pending;
    let has_flash = device.free_flash_bytes() > 8 * map.len();
    has_slots && has_flash
}

#[test]
fn keys_that_pass_the_check_of_the_guide_stay_writable() {
    let mut random = reseed(0);
    let mut fleet = fleet::<Wide>();
    let mut keys = 0;
    while may_create_key(fleet.device(0)) {
        update(&mut fleet, 0, write(keys, 1)).unwrap();
        keys += 1;
    }
    assert!(keys < Wide::LIMITS.keys / 2, "the flash should be the limit");
    fleet.radio.converge(10 * MINUTE_MS);

    for turn in 0..4 * keys {
        let key = next(&mut random) % keys;
        update(&mut fleet, turn % BOARDS, write(key, 1_800 + turn)).unwrap();
        fleet.radio.run_for_ms(50);
    }

    fleet.radio.converge(10 * MINUTE_MS);
    assert!(fleet.radio.nodes().all(|board| !board.device.has_failed()));
}

#[test]
fn a_status_can_lengthen_in_a_full_flash() {
    let mut fleet = fleet::<Wide>();
    let set = |key, status| Change::Write { key: text(key), value: Value::Text(status) };
    let keys = fill(&mut fleet, 0, |key| set(key, "open"));
    for status in ["closed", "open", "closed"] {
        for key in 0..keys {
            update(&mut fleet, 0, set(key, status)).unwrap();
        }
    }
    restart(&mut fleet);
}

#[test]
fn a_full_flash_loses_no_write_to_a_power_cut_and_repeats_no_incarnation_after_losing_a_bank() {
    let mut random = reseed(0);
    let mut fleet = fleet::<Wide>();
    for at in 1..BOARDS {
        fleet.radio.crash(at);
    }
    let keys = fill(&mut fleet, 0, |key| write_text(key, 0));
    let flash = fleet.flash[0].clone();

    for turn in 0..if is_full() { 200 } else { 10 } {
        update(&mut fleet, 0, write_text(0, 0)).unwrap();
        let used = fleet.device(0).member().incarnation();
        for bank in [0..PAGE, PAGE..2 * PAGE] {
            let mut bytes = flash.bytes();
            bytes[bank].fill(0xff);
            assert!(fleet.saved(0, Flash::of(bytes)).member().incarnation() > used, "turn {turn}");
        }

        flash.cut_after(Some(1 + next(&mut random) % (2 * PAGE)));
        let saved = fill(&mut fleet, 0, |number| write_text(0, number + 1));
        assert!(flash.is_off());
        flash.cut_after(Some(1 + next(&mut random) % (2 * PAGE)));
        let _ = fleet.wake(0);

        flash.cut_after(None);
        fleet.start_independent(0);
        fleet.radio.run_for_ms(2_000);
        let map = &fleet.device(0).member().store().map;
        let (value, _) = map.get(text(0)).unwrap();
        assert!(map.len() == keys && [text(saved), text(saved + 1)].contains(&value), "turn {turn}");
    }
}

#[test]
fn a_sleeper_with_a_full_flash_erases_little_and_skips_no_incarnation() {
    const SENSOR: usize = 1;
    const WAKINGS: usize = 30;
    // With a few keys less, the state ends just before the margin.
    for spare_keys in 0..3 {
        let keys = fill(&mut fleet(), 0, |key| write_text(key, 0)) - spare_keys;
        let mut fleet = fleet::<Wide>();
        for key in 0..keys {
            update(&mut fleet, 0, write_text(key, 0)).unwrap();
        }
        fleet.radio.converge(10 * MINUTE_MS);
        let erased_before = fleet.flash[SENSOR].erased_pages();
        let incarnation_before = fleet.device(SENSOR).member().incarnation();

        for _ in 0..WAKINGS {
            fleet.wake(SENSOR).unwrap();
            fleet.wait(SENSOR, MINUTE_MS);
            fleet.work(SENSOR, &[Change::Add(1)]);
            fleet.wait(SENSOR, MINUTE_MS);
        }

        let erased = fleet.flash[SENSOR].erased_pages() - erased_before;
        println!("with {keys} keys, {WAKINGS} wakings erase {erased} pages");
        assert!(erased <= WAKINGS / 3);
        assert_eq!(fleet.device(0).member().store().counter.value(), WAKINGS as i128);
        assert_eq!(fleet.device(SENSOR).member().incarnation(), incarnation_before + WAKINGS as u64);
    }
}

#[test]
fn a_full_flash_repeats_no_incarnation_after_an_interrupted_erase_and_the_loss_of_a_bank() {
    let mut fleet = fleet::<Wide>();
    fill(&mut fleet, 0, |key| write_text(key, 0));

    // These starts fill the margins of both banks several times.
    for start in 0..60 {
        fleet.start(0);
        let used = fleet.device(0).member().incarnation();

        let active_start = fleet.flash[0].last_write().start / PAGE * PAGE;
        let inactive_end = 2 * PAGE - active_start;

        // An erase has spared the mark and the copy of the state, but not the batches at the end of the bank.
        let mut bytes = fleet.flash[0].bytes();
        let blank_from = inactive_end - BUFFER / 3;
        bytes[blank_from..inactive_end].fill(0xff);
        let has_lost_batches = bytes != fleet.flash[0].bytes();

        // Such a bank is further behind than a skip reaches, so the start must skip and rewrite it.
        let flash = Flash::of(bytes);
        let next = fleet.saved(0, flash.clone()).member().incarnation();
        assert_eq!(next > used + 1, has_lost_batches, "start {start}: {next} follows {used}");

        let mut after_loss = flash.bytes();
        after_loss[active_start..active_start + PAGE].fill(0xff);
        assert!(fleet.saved(0, Flash::of(after_loss)).member().incarnation() > next, "start {start}");
    }
}

#[test]
fn an_area_without_space_for_any_entry_is_refused() {
    let start = |pages| open::<Wide, _, BUFFER>("s00", ["s00", "s01"], PagedFlash::<512>::new(pages)).map(drop);
    assert_eq!([start(2), start(4)], [Err(StartError::Flash), Ok(())]);
}

#[test]
fn changes_that_exceed_the_staging_buffer_get_an_error_that_names_it() {
    let mut fleet = fleet::<Wide>();
    fleet.radio.set_clock(0, Some(0));
    let changes = [0, 1, 2].map(|key| write_text(key, 0));
    let error = fleet.radio.with(0, |board, now| board.device.update_all(now, &changes)).unwrap_err();
    assert!(error.to_string().contains("raise staged_bytes"), "{error}");

    let Limits { staged_bytes, text_bytes, .. } = Wide::LIMITS;
    assert_eq!(fleet.device(0).member().store().map.len(), staged_bytes / (2 * text_bytes + 16));
}

#[test]
fn a_fleet_that_outgrows_its_flash_in_a_partition_recovers_in_a_larger_area() {
    let mut fleet = fleet::<Wide>();
    fleet.radio.partition(&[0, 1]);
    let mut keys = 0;
    for at in [0, 2] {
        keys += fill(&mut fleet, at, |key| write_text(100 * at + key, 0));
    }
    fleet.radio.run_for_ms(MINUTE_MS);

    // The refusals of local changes are not the subject here.
    for at in 0..BOARDS {
        refusals(&mut fleet, at);
    }
    fleet.radio.heal();
    fleet.radio.run_for_ms(5 * MINUTE_MS);

    let failed = (0..BOARDS).find(|at| fleet.device(*at).has_failed()).unwrap();
    assert_matches!(refusals(&mut fleet, failed)[..], [Bound::Disk(_)]);

    // The board starts with what it had saved, and fails again when it receives the rest.
    fleet.wake_all();
    fleet.radio.run_for_ms(5 * MINUTE_MS);
    assert!((0..BOARDS).any(|at| fleet.device(at).has_failed()));

    let mut fleet: Fleet<Wide> = fleet.reprogram();
    for flash in &mut fleet.flash {
        let chip = Flash::of([flash.bytes(), vec![0xff; 4 * PAGE]].concat());
        *flash = enlarge(chip).unwrap();
    }
    restart(&mut fleet);
    update(&mut fleet, failed, write_text(999, 0)).unwrap();
    fleet.radio.converge(MINUTE_MS);
    for at in 0..BOARDS {
        assert_eq!(fleet.device(at).member().store().map.len(), keys + 1);
    }
}

/// The guide's step before `Device::open`.
fn enlarge(mut flash: Flash) -> Result<Flash, StartError> {
    type MyDevice = Node<Wide, Flash, BUFFER>;
    // The earlier firmware used the first two pages of this partition.
    MyDevice::enlarge_log(&mut flash, 0..0x2000)?;
    Ok(flash)
}

#[test]
fn a_board_reports_a_changed_key_and_a_full_event_queue() {
    let mut fleet = fleet::<Wide>();
    fleet.radio.with(1, |board, _| while board.device.poll_event().is_some() {});
    fleet.work(0, &[0, 1, 2, 3].map(|key| write(key, 7)));
    fleet.radio.converge(MINUTE_MS);

    fleet.radio.with(1, |board, _| {
        for key in [0, 1].map(int) {
            let change = Applied::Written { key, value: int(7) };
            assert_eq!(board.device.poll_event(), Some(Event::Changed { by: "s00", change }));
        }
        assert_matches!(board.device.poll_event(), Some(Event::Lagged { missed: 2.. }));
        assert_eq!(board.device.poll_event(), None);
    });
}

#[test]
fn an_addition_after_the_first_wait_survives_a_flipped_bit() {
    let mut fleet = fleet::<Wide>();
    update(&mut fleet, 1, Change::Add(1)).unwrap();
    fleet.radio.converge(MINUTE_MS);
    fleet.flash[1].damage_last_write();

    fleet.wake(1).unwrap();
    fleet.wait(1, MINUTE_MS);
    fleet.work(1, &[Change::Add(100)]);
    fleet.wait(1, MINUTE_MS);
    assert_eq!(fleet.device(0).member().store().counter.value(), 101);
}
