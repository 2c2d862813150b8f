//! Random histories of new keys, deletions, sleep and power cuts, after which the emptied store must accept new keys.
//! The boards create keys until their tables are full, and no deleted key may return.

use std::collections::BTreeSet;

use rumormill_core::{Change, LwwMap, Value};
use rumormill_sim::seeds::{is_full, reseed, seeds};

use super::{
    BOARDS, Events, Fleet, GATEWAY, Jobs, KEYS, SENSORS, begin_power_down, delete, restart_all, start_fleet, update,
};
use crate::support::field::{MINUTE_MS, int, write};
use crate::support::next;

const TURNS: usize = 100;
/// Longer than any retry interval, by enough to outlast a series of lost frames.
const RECOVERY_MS: u64 = 5 * MINUTE_MS;

#[derive(Clone, Copy, Debug)]
struct Setup {
    /// The first boards create and delete keys.
    writers: usize,
    events: Events,
    loss: f64,
}

impl Setup {
    fn new(seed: u64) -> Self {
        let events = if seed & 1 == 0 { Events::Off } else { Events::Polled };
        let loss = if seed & 2 == 0 { 0.0 } else { 0.2 };
        Self { writers: 1 + (seed >> 2) as usize % 3, events, loss }
    }
}

struct Trial {
    setup: Setup,
    fleet: Fleet,
    is_on: [bool; BOARDS],
    /// The occupied slots of each board when it went off, unless that interrupted a write to its flash.
    slots_at_switch_off: [Option<BTreeSet<usize>>; BOARDS],
    /// How many slots the boards have freed, and found occupied again after a start.
    returned_slots: usize,
    next_key: usize,
    /// The keys whose creation, and whose deletion, is in the flash of the board that made it.
    created: BTreeSet<usize>,
    deleted: BTreeSet<usize>,
    /// The keys that any board has tried to delete.
    doomed: BTreeSet<usize>,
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
            next_key: 0,
            created: BTreeSet::new(),
            deleted: BTreeSet::new(),
            doomed: BTreeSet::new(),
            random: reseed(seed),
        }
    }

    fn run(setup: Setup, seed: u64) {
        let mut trial = Self::new(setup, seed);
        for _ in 0..TURNS {
            trial.take_turn();
        }
        trial.end_faults();

        trial.assert_right_keys();
        trial.empty_and_refill();
        assert_eq!(trial.returned_slots, 0, "a start should not undo a purge");
    }

    fn below(&mut self, bound: usize) -> usize {
        next(&mut self.random) % bound
    }

    fn map(&self, at: usize) -> &LwwMap<Jobs> {
        &self.fleet.device(at).member().store().map
    }

    /// The keys that have a value or a tombstone on a board.
    fn occupied_slots(&self, at: usize) -> BTreeSet<usize> {
        let map = self.map(at);
        (0..self.next_key).filter(|key| map.find(int(*key)).is_some()).collect()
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
            if self.map(at).room() <= pending {
                return;
            }

            let key = self.next_key;
            self.next_key += 1;
            if self.save(at, write(key, 1)) {
                self.created.insert(key);
            }
        }
    }

    /// Makes a change, and returns whether it is in the flash. A power cut may interrupt it.
    fn save(&mut self, at: usize, change: Change<'_>) -> bool {
        let is_accepted = update(&mut self.fleet, at, change).is_ok();
        is_accepted && !self.fleet.device(at).is_waiting() && !self.fleet.flash[at].is_off()
    }

    /// Deletes all keys that a board stores.
    fn delete_keys(&mut self, at: usize) {
        let keys: Vec<_> = self.map(at).iter().map(|(key, ..)| number(key)).collect();
        for key in keys {
            self.doomed.insert(key);
            if self.save(at, delete(key)) {
                self.deleted.insert(key);
            }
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

    /// Each kept key is on some board. Unless the keys exceed a table, the boards agree, and none shows a deleted one.
    fn assert_right_keys(&self) {
        let keys_of = |at| self.map(at).iter().map(|(key, ..)| number(key));
        let shown: BTreeSet<usize> = (0..BOARDS).flat_map(keys_of).collect();

        let lost: Vec<_> = self.created.difference(&self.doomed).filter(|key| !shown.contains(key)).collect();
        assert!(lost.is_empty(), "the keys {lost:?} are lost");
        if shown.difference(&self.deleted).count() <= KEYS {
            assert!(
                shown.is_disjoint(&self.deleted),
                "{:?} are back",
                Vec::from_iter(shown.intersection(&self.deleted))
            );
            assert!(self.fleet.radio.is_converged());
        }
    }

    /// Deletes all keys, restarts all boards, and checks that the whole table is available on each.
    fn empty_and_refill(&mut self) {
        for at in 0..BOARDS {
            self.delete_keys(at);
            self.fleet.radio.run_for_ms(5_000);
        }
        self.fleet.radio.run_for_ms(RECOVERY_MS);

        assert!((0..BOARDS).all(|at| self.map(at).is_empty()), "a deleted key is back");

        restart_all(&mut self.fleet);
        for key in self.next_key..self.next_key + KEYS {
            update(&mut self.fleet, GATEWAY, write(key, 1)).expect("the emptied store should accept keys");
        }
        self.fleet.radio.converge(RECOVERY_MS);
    }
}

fn number(key: Value<'_>) -> usize {
    let Value::Int(number) = key else { panic!("{key:?} should be an integer") };
    number as usize
}

#[test]
fn an_emptied_store_accepts_keys_after_sleep_and_power_cuts() {
    for seed in seeds(if is_full() { 240 } else { 12 }) {
        let setup = Setup::new(seed);
        eprintln!("seed {seed}: {setup:?}");
        Trial::run(setup, seed);
    }
}
