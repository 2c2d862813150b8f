//! Programs that follow the store through events, and some that poll them rarely or never.

use std::collections::BTreeMap;

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Applied, Change, Config, Event, Value, fixed_storage};
use rumormill_device::buffer_bytes;
use rumormill_sim::seeds::{is_full, reseed, seeds};

use crate::support::field::{Field, MINUTE_MS, int, links, read, write};
use crate::support::{Flash, next};

fixed_storage! {
    /// A batch records the purge of only a few keys.
    struct Valves { nodes: 4, rows: 8, keys: KEYS, events: 48, id_bytes: 4, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

const KEYS: usize = 16;

type Fleet = Field<Valves, Flash, { buffer_bytes(&Valves::LIMITS) }>;
type Contents = BTreeMap<i64, i64>;

fn fleet(boards: usize, loss: f64, seed: u64) -> Fleet {
    let config = Config { events: true, ..Config::default() };
    let mut fleet = Fleet::new((0..boards).map(|_| Flash::new(8)), config, links(loss), seed);
    fleet.radio.set_airtime(|_| 5_000);
    fleet.start_all();
    fleet.radio.run_for_ms(2_000);
    fleet
}

fn update(fleet: &mut Fleet, at: usize, change: Change<'_>) {
    fleet.radio.with(at, |board, now| board.device.update(now, change)).unwrap();
}

fn stored(fleet: &Fleet, at: usize) -> Contents {
    let entry = |key| match read(fleet.device(at), key) {
        Some(Value::Int(value)) => Some((key as i64, value)),
        _ => None,
    };
    (0..KEYS).filter_map(entry).collect()
}

/// Applies a board's events to a copy of its store. Returns whether it has missed some.
fn follow(fleet: &mut Fleet, at: usize, copy: &mut Contents) -> bool {
    let mut has_lagged = false;
    fleet.radio.with(at, |board, _| {
        while let Some(event) = board.device.poll_event() {
            match event {
                Event::Changed {
                    change: Applied::Written { key: Value::Int(key), value: Value::Int(value) }, ..
                } => {
                    copy.insert(key, value);
                }
                Event::Changed { change: Applied::Deleted { key: Value::Int(key) }, .. } => _ = copy.remove(&key),
                Event::Lagged { .. } => has_lagged = true,
                _ => {}
            }
        }
    });
    has_lagged
}

#[test]
fn a_copy_that_is_kept_from_events_equals_the_store_despite_outages() {
    for seed in seeds(if is_full() { 120 } else { 6 }) {
        let mut random = reseed(seed);
        let boards = 2 + seed as usize % 3;
        let mut fleet = fleet(boards, [0.0, 0.2][seed as usize % 2], seed);
        let mut copies = vec![Contents::new(); boards];

        for turn in 0..150 {
            let at = next(&mut random) % boards;
            let key = next(&mut random) % 4;
            match next(&mut random) % 12 {
                0 => fleet.radio.partition(&[at]),
                1 | 2 => fleet.radio.heal(),
                3 => {
                    fleet.start_independent(at);
                    copies[at] = stored(&fleet, at);
                }
                _ if fleet.device(at).is_waiting() => {}
                4..8 => update(&mut fleet, at, write(key, turn)),
                _ => update(&mut fleet, at, Change::Delete { key: int(key) }),
            }
            fleet.radio.run_for_ms([5, 300, 10_000][next(&mut random) % 3]);

            let reader = next(&mut random) % boards;
            let has_lagged = follow(&mut fleet, reader, &mut copies[reader]);
            if has_lagged {
                copies[reader] = stored(&fleet, reader);
            }
            assert_eq!(copies[reader], stored(&fleet, reader), "seed {seed}, turn {turn}");
        }
    }
}

#[test]
fn deletions_are_reported_by_key_and_free_their_slots_once_polled() {
    let mut fleet = fleet(2, 0.0, 0);
    let mut copies = [Contents::new(), Contents::new()];
    let mut follow_all = |fleet: &mut Fleet| {
        for (at, copy) in copies.iter_mut().enumerate() {
            let has_lagged = follow(fleet, at, copy);
            assert!(!has_lagged);
            assert_eq!(fleet.radio.with(at, |board, _| board.device.poll_refusal()), None);
        }
        copies.each_ref().map(Contents::len)
    };
    let mut apply = |fleet: &mut Fleet, changes: Vec<Change<'_>>, expected_keys| {
        for change in changes {
            update(fleet, 0, change);
            follow_all(fleet);
        }

        // A frame takes 5 ms, so the boards poll after each one.
        for _ in 0..5_000 {
            fleet.radio.run_for_ms(2);
            follow_all(fleet);
        }

        fleet.radio.converge(MINUTE_MS);
        assert_eq!(follow_all(fleet), [expected_keys; 2]);
    };

    for keys in [0..KEYS, KEYS..2 * KEYS] {
        apply(&mut fleet, keys.clone().map(|key| write(key, 1)).collect(), KEYS);
        apply(&mut fleet, keys.map(|key| Change::Delete { key: int(key) }).collect(), 0);
    }
}

#[test]
fn deletions_before_the_first_poll_free_their_slots_and_are_reported_as_missed() {
    let mut fleet = fleet(2, 0.0, 0);
    for key in 0..=KEYS {
        update(&mut fleet, 0, Change::Delete { key: int(key) });
        fleet.radio.converge(MINUTE_MS);
    }

    let has_lagged = follow(&mut fleet, 1, &mut Contents::new());
    assert!(has_lagged);
}

#[test]
fn a_board_that_stops_polling_gives_the_slots_of_deleted_keys_to_new_ones() {
    for idle in 0..2 {
        let mut fleet = fleet(2, 0.0, 0);
        let attentive = 1 - idle;
        let has_lagged = follow(&mut fleet, idle, &mut Contents::new());
        assert!(!has_lagged);

        // Too few events to overflow the queue, which would also free the slots.
        for key in 0..KEYS {
            update(&mut fleet, 0, Change::Delete { key: int(key) });
        }
        fleet.radio.converge(MINUTE_MS);
        fleet.radio.run_for_ms(MINUTE_MS);
        follow(&mut fleet, attentive, &mut Contents::new());

        update(&mut fleet, 0, write(KEYS, 1));
        fleet.radio.converge(MINUTE_MS);
        assert_eq!(read(fleet.device(1), KEYS), Some(Value::Int(1)), "board {idle} is idle");

        let has_lagged = follow(&mut fleet, idle, &mut Contents::new());
        assert!(has_lagged, "board {idle} is idle");
    }
}
