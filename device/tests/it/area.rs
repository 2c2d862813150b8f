//! Random histories that fill every table with the longest entries: an area of `area_bytes` rejects none of them, and a
//! smaller area stops no board.

use std::assert_matches;

use embedded_storage::nor_flash::NorFlash;
use rumormill_core::data_type::Application;
use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Bound, Change, Config, UpdateError, Value, fixed_storage};
use rumormill_device::{area_bytes, buffer_bytes};
use rumormill_sim::seeds::{assert_rare, is_full, reseed, seeds};

use crate::support::field::{Field, MINUTE_MS, links};
use crate::support::{PagedFlash, next};

fixed_storage! {
    /// A batch holds one or two entries.
    struct Numbers { nodes: 2, rows: 4, values: 40, keys: 12, id_bytes: 3, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}
fixed_storage! {
    struct Strings { values: 8, set_text_bytes: 192, keys: 40, text_bytes: 24, staged_bytes: 256, ..Numbers::LIMITS }
}

/// With small pages, rounding adds little to the area.
const PAGE: usize = 64;

/// Returns the longest value of the storage, a different one for each number.
fn longest<S: Application>(number: usize) -> Value<'static> {
    match S::LIMITS.set_text_bytes {
        0 => Value::Int(i64::MIN + number as i64),
        _ => Value::Text(format!("{number:0width$}", width = S::LIMITS.text_bytes).leak()),
    }
}

/// Returns changes that fill the set and the store in a random order, with overwrites.
fn history<S: Application>(random: &mut u64) -> Vec<Change<'static>> {
    let Limits { values, keys, .. } = S::LIMITS;
    let additions = (0..values).map(|number| Change::Broadcast(longest::<S>(number)));
    let writes = (0..2 * keys).map(|turn| Change::Write { key: longest::<S>(turn % keys), value: longest::<S>(turn) });

    let mut changes: Vec<_> = additions.chain(writes).collect();
    changes.sort_by_cached_key(|_| next(random));
    changes
}

/// How many of the two banks have no space for a batch of `buffer` bytes.
fn banks_without_space<F: NorFlash>(flash: &mut F, buffer: usize) -> usize {
    let mut bytes = vec![0; flash.capacity()];
    flash.read(0, &mut bytes).unwrap();

    // One more byte, because a batch may end with an end marker, which looks erased.
    let margin = buffer.next_multiple_of(F::WRITE_SIZE.max(4)) + 1;
    let banks = bytes.chunks_exact(bytes.len() / 2 / PAGE * PAGE);
    banks.filter(|bank| bank.iter().rev().take(margin).any(|byte| *byte != 0xff)).count()
}

/// What a flash has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Accepted {
    Everything,
    /// Not the whole history, but all additions to the counter that followed it.
    Counting,
    /// Not even those additions, because overwrites and counters have used up the margin.
    NoCounting,
}

/// Replaces two boards in turn until the rows are full, and lets each make a part of the history.
fn fill<S: Application + 'static, F: NorFlash + Clone, const BUFFER: usize>(
    blank: impl Fn() -> F,
    random: &mut u64,
) -> Accepted {
    let Limits { rows, values, keys, .. } = S::LIMITS;
    let config = Config { incarnation: 100 << 32, ..Config::default() };
    let mut field = Field::<S, F, BUFFER>::new([blank(), blank()].into_iter(), config, links(0.0), *random);
    field.radio.set_airtime(|_| 5_000);
    for at in 0..2 {
        // Timestamps from a wall clock are the longest.
        field.radio.set_clock(at, Some(0));
        field.start(at);
    }

    let changes = history::<S>(random);
    let mut is_complete = true;
    for (row, part) in changes.chunks(changes.len().div_ceil(rows)).enumerate() {
        let at = row % 2;
        if row >= 2 {
            field.flash[at] = blank();
            field.config.incarnation += 1 << 32;
            field.wake(at).unwrap();
            field.radio.converge(10 * MINUTE_MS);
        }

        // In this order, the final additions cannot overflow if the second change is rejected.
        for change in [Change::Add(-i64::MAX), Change::Add(i64::MAX)].iter().chain(part) {
            let made = field.radio.with(at, |board, now| board.device.update(now, *change));
            assert_matches!(made, Ok(_) | Err(UpdateError::Full(Bound::Disk(_))));
            assert!(!field.device(at).has_failed());
            assert!(made.is_ok() || banks_without_space(&mut field.flash[at], BUFFER) == 2, "{made:?}");
            is_complete &= made.is_ok();
        }
        field.radio.converge(10 * MINUTE_MS);
    }

    let mut accepted = if is_complete { Accepted::Everything } else { Accepted::Counting };

    // A batch has at least 16 bytes, so these additions make the last board copy its final state.
    for _ in 0..blank().capacity() / 2 / 16 {
        let made = field.try_work(1, &[Change::Add(1)]);
        if let Err(error) = made {
            // Counting must outlast overwriting, which ends at a third of the margin.
            assert_matches!(error, UpdateError::Full(Bound::Disk(_)));
            assert!(!is_complete && banks_without_space(&mut field.flash[1], BUFFER / 3) > 0, "{error:?}");
            accepted = Accepted::NoCounting;
            break;
        }
    }
    assert!(!field.device(1).has_failed());
    field.start(1);

    let member = field.device(1).member();
    let stored = (member.store().set.len(), member.store().map.len(), member.stats().rows as usize);
    assert_eq!(stored == (values, keys, rows), is_complete, "{stored:?}");
    accepted
}

/// Fills the computed area and a smaller one. Returns what the smaller one has accepted.
fn check<S: Application + 'static, const WORD: usize, const BUFFER: usize>(seed: u64) -> Accepted {
    let mut random = reseed(seed);
    let pages = area_bytes::<PagedFlash<PAGE, WORD>>(&S::LIMITS, BUFFER) / PAGE;
    assert_eq!(fill::<S, _, BUFFER>(|| PagedFlash::<PAGE, WORD>::new(pages), &mut random), Accepted::Everything);

    // A quarter of the area is headroom, and the rest assumes longer numbers and more padding than a history has.
    let fewer = pages * (25 + next(&mut random) % 8) / 100;
    let accepted = fill::<S, _, BUFFER>(|| PagedFlash::<PAGE, WORD>::new(fewer), &mut random);
    assert_ne!(accepted, Accepted::Everything, "{fewer} pages are enough, so {pages} are wasteful");
    accepted
}

#[test]
fn the_computed_areas_keep_their_released_sizes() {
    let fleet = Limits { nodes: 24, rows: 24, ..Strings::LIMITS };
    let few_keys = Limits { keys: 1, text_bytes: 256, ..fleet };
    let areas = [Numbers::LIMITS, Strings::LIMITS, fleet, few_keys]
        .map(|limits| area_bytes::<PagedFlash<PAGE, 4>>(&limits, buffer_bytes(&limits)));
    assert_eq!(areas, [9_856, 12_928, 18_304, 16_896]);
}

#[test]
fn the_computed_area_holds_all_tables_in_full_and_a_smaller_one_stops_no_board() {
    const NUMBERS: usize = buffer_bytes(&Numbers::LIMITS);
    const STRINGS: usize = buffer_bytes(&Strings::LIMITS);
    let checks = [
        check::<Numbers, 4, NUMBERS>,
        check::<Numbers, 32, NUMBERS>,
        check::<Strings, 1, STRINGS>,
        check::<Strings, 16, STRINGS>,
    ];

    let stops_counting = seeds(if is_full() { 40 } else { 8 }).map(|seed| {
        eprintln!("seed {seed}");
        checks[seed as usize % checks.len()](seed) == Accepted::NoCounting
    });

    assert_rare("overwrites and counters use up the margin of a flash", 0.05, stops_counting);
}
