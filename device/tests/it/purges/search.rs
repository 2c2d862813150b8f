//! Random histories of new keys, deletions, sleep and power cuts, after which the emptied store must accept new keys.

use std::collections::BTreeSet;

use rumormill_core::{LwwMap, Value};
use rumormill_sim::seeds::{are_default, assert_rare, is_full, reseed, seeds};

use super::{
    BOARDS, Events, Fleet, GATEWAY, Jobs, KEYS, SENSORS, begin_power_down, delete, restart_all, start_fleet, update,
};
use crate::support::field::{MINUTE_MS, int, write};
use crate::support::next;

const TURNS: usize = 100;
/// Longer than any retry interval, by enough to outlast a series of lost frames.
const RECOVERY_MS: u64 = 5 * MINUTE_MS;

/// The reserve that `docs/guides/embedding.md` asks for if no key is permanent.
const fn advised_reserve(writers: usize) -> usize {
    KEYS - KEYS / (writers + 1)
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    /// The first boards create and delete keys.
    writers: usize,
    /// A board creates a key only while more slots than this are free.
    reserve: usize,
    events: Events,
    loss: f64,
}

impl Setup {
    fn new(writers: usize, reserve: usize, seed: u64) -> Self {
        let events = if seed & 1 == 0 { Events::Off } else { Events::Polled };
        let loss = if seed & 2 == 0 { 0.0 } else { 0.2 };
        Self { writers, reserve, events, loss }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    AcceptsKeys,
    /// The boards together store more keys and tombstones than one table holds, so they cannot converge and purge.
    Overcommitted {
        /// How many of those slots their writers have not purged.
        unpurged: usize,
    },
}

struct Trial {
    setup: Setup,
    fleet: Fleet,
    is_on: [bool; BOARDS],
    /// The occupied slots of each board when it went off, unless that interrupted a write to its flash.
    slots_at_switch_off: [Option<BTreeSet<usize>>; BOARDS],
    /// How many slots the boards have freed, and found occupied again after a start.
    returned_slots: usize,
    /// The board that has created each key.
    writer_of_key: Vec<usize>,
    random: u64,
}

impl Trial {
    fn new(setup: Setup, seed: u64) -> Self {
        Self {
            setup,
            fleet: start_fleet(setup.events, setup.loss, seed),
            is_on: [true; BOARDS],
            slots_at_switch_off: Default::default(),
            returned_slots: 0,
            writer_of_key: Vec::new(),
            random: reseed(seed),
        }
    }

    fn run(setup: Setup, seed: u64) -> Outcome {
        let mut trial = Self::new(setup, seed);
        for _ in 0..TURNS {
            trial.take_turn();
        }
        trial.end_faults();

        let outcome = trial.empty_and_refill();
        assert_eq!(trial.returned_slots, 0, "a start should not undo a purge; the outcome is {outcome:?}");
        outcome
    }

    fn below(&mut self, bound: usize) -> usize {
        next(&mut self.random) % bound
    }

    fn next_key(&self) -> usize {
        self.writer_of_key.len()
    }

    fn map(&self, at: usize) -> &LwwMap<Jobs> {
        &self.fleet.device(at).member().store().map
    }

    /// The keys that have a value or a tombstone on a board.
    fn occupied_slots(&self, at: usize) -> BTreeSet<usize> {
        let map = self.map(at);
        (0..self.next_key()).filter(|key| map.find(int(*key)).is_some()).collect()
    }

    fn take_turn(&mut self) {
        let at = self.below(BOARDS);
        if self.is_on[at] {
            self.act_on_running_board(at);
        } else {
            self.switch_on(at);
        }

        let pause_ms = [5, 50, 300, 2_000, 30_000][self.below(5)];
        self.fleet.radio.run_for_ms(pause_ms);

        for at in 0..BOARDS {
            if self.fleet.flash[at].is_off() {
                self.switch_off(at);
            }
        }
    }

    fn act_on_running_board(&mut self, at: usize) {
        let writer = at % self.setup.writers;
        match self.below(24) {
            0 => self.switch_off(at),
            1 => self.sleep(at),
            2 => {
                let bytes = 1 + self.below(100);
                self.fleet.flash[at].cut_after(Some(bytes));
            }
            // A board that sleeps with its RAM powered is only out of reach.
            3 => self.fleet.radio.partition(&[at]),
            4..7 => self.fleet.radio.heal(),
            7 => self.switch_off_when_quiet(),
            _ if !self.may_change(writer) => {}
            8..16 => {
                let backlog = 1 + self.below(KEYS);
                self.create_keys(writer, backlog);
            }
            _ => self.delete_keys(writer),
        }
    }

    /// Whether a board is on, and its wait for `may_overwrite` has ended.
    fn may_change(&self, at: usize) -> bool {
        self.is_on[at] && self.fleet.radio.node(at).wait.is_none()
    }

    fn create_keys(&mut self, at: usize, count: usize) {
        for _ in 0..count {
            // A pending change takes a slot that `room` does not show.
            let pending = self.fleet.device(at).member().stats().staged as usize;
            if self.map(at).room() <= self.setup.reserve + pending {
                return;
            }

            let key = self.next_key();
            self.writer_of_key.push(at);

            // A power cut may interrupt the write.
            let _ = update(&mut self.fleet, at, write(key, 1));
        }
    }

    /// Lets each writer create keys until it reaches the reserve, before any of them hears from another.
    fn create_keys_concurrently(&mut self) {
        for at in 0..self.setup.writers {
            self.create_keys(at, KEYS);
        }
    }

    /// Fills the writers' shares, and deletes the keys. Returns a board that still has their tombstones when the writers
    /// have purged them.
    fn run_until_writers_have_purged(&mut self) -> Option<usize> {
        self.create_keys_concurrently();
        self.fleet.radio.run_for_ms(RECOVERY_MS);
        self.delete_keys(GATEWAY);

        let writers = self.setup.writers;
        while (0..writers).any(|at| !self.occupied_slots(at).is_empty()) {
            self.fleet.radio.step(u64::MAX).expect("the writers should purge");
        }
        self.fleet.radio.run_for_ms(0);

        (writers..BOARDS).find(|at| !self.occupied_slots(*at).is_empty())
    }

    /// Deletes all keys that a board stores.
    fn delete_keys(&mut self, at: usize) {
        let keys: Vec<_> = self.map(at).iter().map(|(key, ..)| number(key)).collect();
        for key in keys {
            // A power cut may interrupt the deletion.
            let _ = update(&mut self.fleet, at, delete(key));
        }
    }

    /// Switches a board off as soon as `may_power_down` allows it, or after a minute.
    fn sleep(&mut self, at: usize) {
        begin_power_down(&mut self.fleet, at);

        let timeout_us = self.fleet.radio.now_us() + MINUTE_MS * 1_000;
        while self.fleet.radio.node(at).wait.is_some() {
            let Some(_) = self.fleet.radio.step(timeout_us) else { break };
        }
        self.switch_off(at);
    }

    /// Lets the fleet finish its work without faults, and then switches all sensors off, as for a night.
    fn switch_off_when_quiet(&mut self) {
        self.reunite();
        self.fleet.radio.run_for_ms(MINUTE_MS);

        for at in SENSORS {
            self.sleep(at);
        }
    }

    fn switch_off(&mut self, at: usize) {
        // The last input may have made a timer due. A board that loses power before that call also loses its purge.
        self.fleet.radio.run_for_ms(0);

        let is_write_interrupted = self.fleet.flash[at].is_off();
        self.slots_at_switch_off[at] = (!is_write_interrupted).then(|| self.occupied_slots(at));

        self.fleet.radio.crash(at);
        self.fleet.flash[at].cut_after(None);
        self.is_on[at] = false;
    }

    fn switch_on(&mut self, at: usize) {
        self.fleet.wake(at).unwrap();
        self.is_on[at] = true;

        if let Some(before) = self.slots_at_switch_off[at].take() {
            self.returned_slots += self.occupied_slots(at).difference(&before).count();
        }
    }

    fn end_faults(&mut self) {
        self.reunite();
        self.fleet.radio.links_mut().loss = 0.0;
        self.fleet.radio.run_for_ms(RECOVERY_MS);
    }

    /// Heals all partitions, cancels the planned power cuts, and switches all boards on.
    fn reunite(&mut self) {
        self.fleet.radio.heal();
        for at in 0..BOARDS {
            self.fleet.flash[at].cut_after(None);
            if !self.is_on[at] {
                self.switch_on(at);
            }
        }
    }

    /// Deletes all keys, restarts all boards, and checks that the whole table is available on each.
    fn empty_and_refill(&mut self) -> Outcome {
        for at in 0..BOARDS {
            self.delete_keys(at);
            self.fleet.radio.run_for_ms(5_000);
        }
        self.fleet.radio.run_for_ms(RECOVERY_MS);

        if let Some(outcome) = self.find_overcommitment() {
            return outcome;
        }

        restart_all(&mut self.fleet);
        for key in self.next_key()..self.next_key() + KEYS {
            update(&mut self.fleet, GATEWAY, write(key, 1)).expect("the emptied store should accept keys");
        }
        self.fleet.radio.converge(RECOVERY_MS);
        Outcome::AcceptsKeys
    }

    fn find_overcommitment(&self) -> Option<Outcome> {
        let all_slots: BTreeSet<_> = (0..BOARDS).flat_map(|at| self.occupied_slots(at)).collect();
        let unpurged = all_slots.iter().filter(|key| !self.is_purged_by_writer(**key)).count();
        (all_slots.len() > KEYS).then_some(Outcome::Overcommitted { unpurged })
    }

    /// Whether a key's writer has freed its slot, and no board shows a value for it.
    fn is_purged_by_writer(&self, key: usize) -> bool {
        let is_freed = self.map(self.writer_of_key[key]).find(int(key)).is_none();
        is_freed && (0..BOARDS).all(|at| self.map(at).get(int(key)).is_none())
    }
}

fn number(key: Value<'_>) -> usize {
    let Value::Int(number) = key else { panic!("{key:?} should be an integer") };
    number as usize
}

/// The guide's reserve limits each writer to one share of the table, and leaves one more for old tombstones. It fails
/// only if the boards that have missed purges keep more than that. Panics if a fleet is blocked for another reason.
fn assert_blocked_only_by_missed_purges(outcome: Outcome, writers: usize) {
    let Outcome::Overcommitted { unpurged } = outcome else { return };
    let shares_of_writers = writers * (KEYS - advised_reserve(writers));
    assert!(unpurged <= shares_of_writers, "{unpurged} keys exceed the writers' shares of {shares_of_writers}");
}

fn assert_rarely_blocked(outcomes_with_reserve: &[Outcome]) {
    // This ceiling is more than `docs/results.md` measures.
    let is_blocked = outcomes_with_reserve.iter().map(|outcome| *outcome != Outcome::AcceptsKeys);
    assert_rare("boards block each other despite the guide's reserve", 1.0 / 300.0, is_blocked);

    if are_default() {
        assert_eq!(count_blocked(outcomes_with_reserve), 0, "the default seeds block no fleet");
    }
}

fn count_blocked(outcomes: &[Outcome]) -> usize {
    outcomes.iter().filter(|outcome| **outcome != Outcome::AcceptsKeys).count()
}

#[test]
fn an_emptied_store_accepts_keys_after_sleep_and_power_cuts() {
    let mut outcomes_with_reserve = Vec::new();

    for seed in seeds(if is_full() { 240 } else { 8 }) {
        // `Setup::new` takes the two lowest bits of the seed.
        let writers = 1 + (seed >> 2) as usize % 3;
        let keeps_reserve = (seed >> 2) % 4 != 3;
        let setup = Setup::new(writers, if keeps_reserve { advised_reserve(writers) } else { 0 }, seed);
        eprintln!("seed {seed}: {setup:?}");

        let outcome = Trial::run(setup, seed);

        if keeps_reserve {
            assert_blocked_only_by_missed_purges(outcome, writers);
            outcomes_with_reserve.push(outcome);
        }
    }

    assert_rarely_blocked(&outcomes_with_reserve);
}

#[test]
fn a_board_that_misses_the_purge_of_two_shares_blocks_the_fleet_despite_the_reserve() {
    const WRITERS: usize = 2;
    let mut trial = Trial::new(Setup::new(WRITERS, advised_reserve(WRITERS), 0), 0);

    // The boards purge in a random order, so it can take a few attempts until the writers are not the last.
    let mut late_board = None;
    for _ in 0..100 {
        late_board = trial.run_until_writers_have_purged();
        if late_board.is_some() {
            break;
        }
    }
    trial.switch_off(late_board.expect("some board should purge after the writers"));

    // All running boards get the new keys, so that the late board finds no peer with its own state.
    trial.create_keys_concurrently();
    trial.fleet.radio.run_for_ms(RECOVERY_MS);
    trial.end_faults();

    assert!(!trial.fleet.radio.is_converged());
    let outcome = trial.find_overcommitment().expect("the old tombstones and the new keys should exceed a table");
    assert_blocked_only_by_missed_purges(outcome, WRITERS);
}

#[test]
#[should_panic(expected = "exceed the writers' shares")]
fn a_fleet_that_is_blocked_without_a_missed_purge_is_not_excused() {
    const WRITERS: usize = 2;
    // Together the writers exceed the table by two keys.
    let mut trial = Trial::new(Setup::new(WRITERS, KEYS / WRITERS - 1, 0), 0);
    trial.create_keys_concurrently();
    trial.end_faults();

    let outcome = trial.empty_and_refill();

    assert_blocked_only_by_missed_purges(outcome, WRITERS);
}

#[test]
#[should_panic(expected = "9 of 180 trials meet a limit")]
fn one_blocked_fleet_in_twenty_is_not_excused() {
    let mut outcomes = [Outcome::AcceptsKeys; 180];
    outcomes[..9].fill(Outcome::Overcommitted { unpurged: 0 });

    assert_rarely_blocked(&outcomes);
}

/// Prints the figures for `docs/results.md`.
#[test]
#[ignore = "slow; the gate runs it"]
fn a_reserve_of_keys_keeps_boards_from_blocking_each_other() {
    let runs = if is_full() { 40 } else { 2 };
    let mut outcomes_with_reserve = Vec::new();

    for writers in 1..=3 {
        let advised = advised_reserve(writers);
        for reserve in [0, KEYS / 4, advised - 2, advised - 1, advised] {
            let outcomes: Vec<_> = (0..runs).map(|seed| Trial::run(Setup::new(writers, reserve, seed), seed)).collect();
            println!("| {writers} | {reserve} | {} of {runs} |", count_blocked(&outcomes));

            if reserve == advised {
                for outcome in &outcomes {
                    assert_blocked_only_by_missed_purges(*outcome, writers);
                }
                outcomes_with_reserve.extend(outcomes);
            }
        }
    }

    assert_rarely_blocked(&outcomes_with_reserve);
}
