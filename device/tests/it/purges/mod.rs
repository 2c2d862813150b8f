//! Fleets that create and delete keys. The slots of deleted keys must become free, and stay free after a restart.

mod search;

use rumormill_core::storage::{Limits, Storage as _, Tiny};
use rumormill_core::{Change, Config, Now, UpdateError, fixed_storage};
use rumormill_device::buffer_bytes;
use rumormill_sim::seeds::{sample, seeds};

use crate::support::Flash;
use crate::support::field::{Field, MINUTE_MS, Node, int, links, write};

fixed_storage! {
    /// A batch records the purge of only a few keys.
    struct Jobs { nodes: BOARDS, rows: 2 * BOARDS, keys: KEYS, events: 32, id_bytes: 4, rumors: 4, staged_bytes: 32, ..Limits::LEAST }
}

const BOARDS: usize = 4;
const KEYS: usize = Tiny::LIMITS.keys;
const GATEWAY: usize = 0;
const SENSORS: std::ops::Range<usize> = 1..BOARDS;
const BUFFER: usize = buffer_bytes(&Jobs::LIMITS);

type Fleet = Field<Jobs, Flash, BUFFER>;
type Board = Node<Jobs, Flash, BUFFER>;

/// A board that polls events keeps each tombstone until its event is polled, so it purges outside of any input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Events {
    Off,
    Polled,
}

fn start_fleet(events: Events, loss: f64, seed: u64) -> Fleet {
    let config = Config { events: events == Events::Polled, ..Config::default() };
    let mut fleet = Fleet::new((0..BOARDS).map(|_| Flash::new(8)), config, links(loss), seed);
    fleet.polls_events = config.events;
    fleet.radio.set_airtime(|_| 5_000);

    restart_all(&mut fleet);
    fleet
}

fn restart_all(fleet: &mut Fleet) {
    fleet.start_all();
    fleet.radio.run_for_ms(5_000);
}

fn update(fleet: &mut Fleet, at: usize, change: Change<'_>) -> Result<(), UpdateError> {
    fleet.radio.with(at, |board, now| {
        let made = board.device.update(now, change);
        board.end_input(now);
        made.map(drop)
    })
}

fn delete(key: usize) -> Change<'static> {
    Change::Delete { key: int(key) }
}

/// Has a board call `may_power_down` after each input. Unlike [`Field::work`], this makes no other call that saves.
fn begin_power_down(fleet: &mut Fleet, at: usize) {
    fleet.radio.with(at, |board, now| {
        board.wait = Some(Board::may_power_down);
        board.end_input(now);
    });
}

/// Switches a board off as soon as `may_power_down` allows it.
fn power_down(fleet: &mut Fleet, at: usize) {
    begin_power_down(fleet, at);
    fleet.wait(at, 10 * MINUTE_MS);
    fleet.radio.crash(at);
}

/// Once a minute, the gateway posts a job, and deletes it half a minute later. Returns how many jobs were accepted.
fn post_jobs(fleet: &mut Fleet, jobs: std::ops::Range<usize>) -> usize {
    let mut accepted = 0;
    for job in jobs {
        let posted = update(fleet, GATEWAY, write(job, 1));
        fleet.radio.run_for_ms(MINUTE_MS / 2);

        if posted.is_ok() {
            update(fleet, GATEWAY, delete(job)).unwrap();
            accepted += 1;
        }
        fleet.radio.run_for_ms(MINUTE_MS / 2);
    }
    accepted
}

#[test]
fn a_fleet_accepts_keys_while_a_board_is_absent() {
    const ABSENT: usize = BOARDS - 1;
    for seed in seeds(sample(10)) {
        eprintln!("seed {seed}");
        let mut fleet = start_fleet(Events::Off, 0.0, seed);
        assert_eq!(post_jobs(&mut fleet, 0..5), 5);

        power_down(&mut fleet, ABSENT);
        assert_eq!(post_jobs(&mut fleet, 100..130), 30);

        fleet.wake(ABSENT).unwrap();
        fleet.wait(ABSENT, 10 * MINUTE_MS);
        fleet.radio.fall_silent(10 * MINUTE_MS);
        restart_all(&mut fleet);

        assert_eq!(post_jobs(&mut fleet, 200..210), 10);
    }
}

#[test]
fn a_board_that_is_full_of_deleted_values_replaces_them_with_the_new_keys() {
    const ABSENT: usize = BOARDS - 1;
    for (seed, events) in seeds(sample(10)).zip([Events::Off, Events::Polled].into_iter().cycle()) {
        eprintln!("seed {seed}");
        let mut fleet = start_fleet(events, 0.0, seed);
        let replace_keys = |fleet: &mut Fleet, keys: std::ops::Range<usize>| {
            for key in keys {
                if let Some(old) = key.checked_sub(KEYS) {
                    update(fleet, GATEWAY, delete(old)).unwrap();
                }
                update(fleet, GATEWAY, write(key, 1)).unwrap();
                fleet.radio.run_for_ms(1_000);
            }
        };
        replace_keys(&mut fleet, 0..KEYS);

        power_down(&mut fleet, ABSENT);
        replace_keys(&mut fleet, KEYS..3 * KEYS);
        fleet.wake(ABSENT).unwrap();
        fleet.wait(ABSENT, 10 * MINUTE_MS);
        fleet.radio.converge(10 * MINUTE_MS);

        for at in 0..BOARDS {
            let map = &fleet.device(at).member().store().map;
            assert!((2 * KEYS..3 * KEYS).all(|key| map.get(int(key)).is_some()), "board {at}");
        }
    }
}

#[test]
fn sensors_that_poll_events_wake_without_purged_tombstones_and_receive_new_keys() {
    /// Leaves a quarter of the table free.
    const STEPS: usize = KEYS * 3 / 4;
    for seed in seeds(sample(10)) {
        eprintln!("seed {seed}");
        let mut fleet = start_fleet(Events::Polled, 0.0, seed);
        for key in 0..STEPS {
            update(&mut fleet, GATEWAY, write(key, 1)).unwrap();
        }
        fleet.radio.fall_silent(10 * MINUTE_MS);
        for key in 0..STEPS {
            update(&mut fleet, GATEWAY, delete(key)).unwrap();
        }
        fleet.radio.fall_silent(10 * MINUTE_MS);

        for at in SENSORS {
            power_down(&mut fleet, at);
        }
        for key in STEPS..2 * STEPS {
            update(&mut fleet, GATEWAY, write(key, 1)).unwrap();
        }

        for at in SENSORS {
            fleet.wake(at).unwrap();
            assert_eq!(fleet.device(at).member().store().map.tombstones(), 0);

            fleet.wait(at, 10 * MINUTE_MS);
            assert_eq!(fleet.device(at).member().store().map.len(), STEPS);
        }
    }
}

#[test]
fn a_purge_by_the_last_poll_of_events_is_saved_by_whichever_call_comes_next() {
    let next_calls: [fn(&mut Board, Now); 3] = [
        |board, now| assert!(board.may_power_down(now, &[])),
        |board, now| _ = board.poll(now, &mut [0; 222]),
        |board, now| {
            assert!(board.poll_timeout().is_some_and(|wakeup| wakeup.at <= now.at));
            board.handle_timeout(now);
        },
    ];

    for next_call in next_calls {
        let mut fleet = start_fleet(Events::Polled, 0.0, 0);
        fleet.radio.with(GATEWAY, |board, _| board.polls_events = false);
        update(&mut fleet, GATEWAY, delete(0)).unwrap();

        // The gateway polls its events after each input but the one with which it converges.
        while !fleet.device(GATEWAY).member().is_settled() {
            fleet.radio.with(GATEWAY, |board, _| while board.device.poll_event().is_some() {});
            fleet.radio.step(u64::MAX).expect("the fleet should converge");
        }
        assert_eq!(fleet.device(GATEWAY).member().store().map.tombstones(), 1);

        let flash = fleet.flash[GATEWAY].clone();
        let flash_after_call = fleet.radio.with(GATEWAY, |board, now| {
            while board.device.poll_event().is_some() {}
            next_call(&mut board.device, now);
            flash.copy()
        });

        assert_eq!(fleet.saved(GATEWAY, flash_after_call).member().store().map.tombstones(), 0);
    }
}

/// The boards take turns to create a key, and to delete the one that is `live_keys` older.
struct Churn {
    pause_ms: u64,
    loss: f64,
    has_restarts: bool,
    live_keys: usize,
}

impl Churn {
    fn assert_accepted(&self, seed: u64) {
        let mut fleet = start_fleet(Events::Off, self.loss, seed);
        for key in 0..4 * KEYS {
            let at = key % BOARDS;
            if self.has_restarts && key % 5 == 0 {
                fleet.wake(at).unwrap();
                fleet.wait(at, 10 * MINUTE_MS);
            }

            update(&mut fleet, at, write(key, 1)).unwrap();
            if let Some(oldest) = key.checked_sub(self.live_keys) {
                update(&mut fleet, at, delete(oldest)).unwrap();
            }
            fleet.radio.run_for_ms(self.pause_ms);
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_small_store_accepts_a_steady_churn_of_keys_despite_loss_and_restarts() {
    for seed in seeds(16) {
        eprintln!("seed {seed}");
        // The four lowest bits of the seed select one of 16 settings.
        let has_bit = |bit: u32| seed >> bit & 1 == 1;
        let churn = Churn {
            pause_ms: if has_bit(0) { 10_000 } else { MINUTE_MS },
            loss: if has_bit(1) { 0.2 } else { 0.0 },
            has_restarts: has_bit(2),
            live_keys: if has_bit(3) { KEYS / 4 } else { 1 },
        };
        churn.assert_accepted(seed);
    }
}
