//! Sleep, deletions, loss, failed writes and power cuts on every board, checked against an independent record.
//!
//! The boards share their keys. A board changes a key only if the previous change was its own, or was confirmed before
//! the board started. If both waits keep their promises, the changes of a key thus take effect in the recorded order.

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config, Value, fixed_storage};
use rumormill_device::buffer_bytes;
use rumormill_sim::seeds::{reseed, sample, seeds};
use rumormill_sim::{Delay, Links};

use crate::support::PagedFlash;
use crate::support::field::{Field, Node, int, read};

fixed_storage! {
    struct Sensor { nodes: 4, rows: 4, known_peers: 2, keys: 8, id_bytes: 4, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}

const BUFFER: usize = buffer_bytes(&Sensor::LIMITS);
const BOARDS: usize = 4;
const KEYS: usize = 8;
const TICK_US: u64 = 100_000;

type Flash<const WORD: usize> = PagedFlash<512, WORD>;

/// What `may_power_down` has confirmed: the position of each key's latest change, and the number of additions.
#[derive(Clone, Copy, Debug, Default)]
struct Confirmed {
    changes: [usize; KEYS],
    count: i128,
}

#[derive(Clone, Copy)]
enum Phase {
    Off,
    /// Waiting for `may_overwrite`, with what was confirmed at the start.
    Waking(Confirmed),
    /// Waiting for `may_power_down`, after changing this key and adding 1.
    Working(Option<usize>),
    /// Staying on, which lets the cluster purge tombstones.
    Idle,
}

struct Trial<const WORD: usize> {
    field: Field<Sensor, Flash<WORD>, BUFFER>,
    phases: [Phase; BOARDS],
    /// For each key, the author and the value of each change.
    history: [Vec<(usize, Option<Value<'static>>)>; KEYS],
    additions: i128,
    confirmed: Confirmed,
    power_cuts: [usize; BOARDS],
    random: u64,
}

impl<const WORD: usize> Trial<WORD> {
    fn below(&mut self, bound: usize) -> usize {
        crate::support::next(&mut self.random) % bound
    }

    /// Checks that a board has nothing older than `least`.
    fn check(&self, device: &Node<Sensor, Flash<WORD>, BUFFER>, least: Confirmed, when: &str) {
        for (key, history) in self.history.iter().enumerate() {
            let (found, allowed) = (read(device, key), &history[least.changes[key]..]);
            assert!(
                allowed.iter().any(|(_, value)| *value == found),
                "{when}: key {key} is {found:?}, not in {allowed:?}"
            );
        }
        let count = device.member().store().counter.value();
        assert!((least.count..=self.additions).contains(&count), "{when}: {count} of {}", least.count);
    }

    /// Changes a random key, unless that could be concurrent with another change.
    fn work(&mut self, at: usize, known: Confirmed) {
        let (key, value) = (self.below(KEYS), (self.below(3) > 0).then_some(int(self.additions as usize)));
        let history = &mut self.history[key];
        let is_ordered = history[known.changes[key] + 1..].iter().all(|(author, _)| *author == at);
        if is_ordered {
            history.push((at, value));
            self.additions += 1;
        }
        let change = value.map_or(Change::Delete { key: int(key) }, |value| Change::Write { key: int(key), value });
        self.field.work(at, &[change, Change::Add(1)][..2 * usize::from(is_ordered)]);
        self.phases[at] = Phase::Working(is_ordered.then_some(key));
    }

    fn switch_off(&mut self, at: usize) {
        self.field.radio.crash(at);
        self.power_cuts[at] += usize::from(self.field.flash[at].is_off());
        self.field.flash[at].cut_after(None);
        self.phases[at] = Phase::Off;
    }

    /// Runs a board's program after an input.
    fn advance(&mut self, at: usize) {
        match self.phases[at] {
            _ if self.field.flash[at].is_off() => self.switch_off(at),
            Phase::Off | Phase::Idle => {}
            _ if self.field.radio.node(at).wait.is_some() => {}
            Phase::Waking(known) => {
                self.check(self.field.device(at), known, "may_overwrite");
                self.work(at, known);
                self.advance(at);
            }
            Phase::Working(key) => {
                if let Some(key) = key {
                    self.confirmed.changes[key] = self.history[key].len() - 1;
                    self.confirmed.count += 1;
                    let saved = self.field.saved(0, self.field.flash[0].copy());
                    self.check(&saved, self.confirmed, "may_power_down, in the gateway's flash");
                }
                self.phases[at] = Phase::Idle;
                if at > 0 && self.below(2) == 0 {
                    self.switch_off(at);
                }
            }
        }
    }

    fn disturb(&mut self, at: usize) {
        let flash = self.field.flash[at].clone();
        match (self.phases[at], self.below(100)) {
            (_, 0) => flash.cut_after(Some(1 + self.below(200))),
            (_, 1) => flash.fail_after(self.below(20)),
            (Phase::Off, 2..20) => {
                let started = self.field.wake(at);
                assert!(started.is_ok() || flash.is_off(), "{started:?}");
                self.phases[at] = Phase::Waking(self.confirmed);
            }
            (Phase::Idle, 2..8) if at == 0 => self.work(at, self.confirmed),
            (Phase::Idle, 2..6) | (_, 20) => self.switch_off(at),
            _ => {}
        }
        self.advance(at);
    }

    fn run(seed: u64) {
        let delay = Delay::Uniform { least_us: 1_000, most_us: 60_000 };
        let links = Links { delay, loss: 0.2, duplicates: 0.05, ..Links::default() };
        let mut trial = Self {
            field: Field::new((0..BOARDS).map(|_| Flash::new(6).with_ecc()), Config::default(), links, seed),
            phases: [Phase::Off; BOARDS],
            history: std::array::from_fn(|_| vec![(0, None)]),
            additions: 0,
            confirmed: Confirmed::default(),
            power_cuts: [0; BOARDS],
            random: reseed(seed),
        };
        while trial.confirmed.count < 40 || trial.power_cuts.contains(&0) {
            let until_us = trial.field.radio.now_us() + TICK_US;
            assert!(until_us < 20_000 * TICK_US, "the waits should end: {:?}", trial.confirmed);
            (0..BOARDS).for_each(|at| trial.disturb(at));
            while let Some(at) = trial.field.radio.step(until_us) {
                trial.advance(at);
            }
            trial.field.radio.run_until(until_us);
        }
        for at in 0..BOARDS {
            trial.switch_off(at);
            trial.field.start(at);
        }
        trial.field.radio.converge(600_000);
        trial.field.radio.nodes().for_each(|board| trial.check(&board.device, trial.confirmed, "at the end"));
    }
}

#[test]
fn both_waits_keep_their_promises_and_no_nonce_repeats() {
    let trials =
        [Trial::<1>::run, Trial::<2>::run, Trial::<4>::run, Trial::<8>::run, Trial::<16>::run, Trial::<32>::run];
    for seed in seeds(sample(30)) {
        eprintln!("seed {seed}");
        trials[seed as usize % trials.len()](seed);
    }
}
