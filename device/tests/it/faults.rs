//! Sleep, deletions, loss, failed writes, power cuts and flipped bits, checked against an independent record.
//!
//! The boards share their keys. A board changes a key only if the previous change was its own, or was confirmed before
//! the board started. If both waits keep their promises, the changes of a key thus take effect in the recorded order.

use rumormill_core::storage::{Limits, Storage as _};
use rumormill_core::{Change, Config, RecoveryError, Value, fixed_storage};
use rumormill_device::{StartError, buffer_bytes};
use rumormill_sim::seeds::{reseed, sample, seeds};
use rumormill_sim::{Delay, Links};

use crate::support::PagedFlash;
use crate::support::field::{Field, MINUTE_MS, Node, int, read};

fixed_storage! {
    /// The rows that the guide asks for: one for each board, and one for each damaged log or replacement.
    struct Sensor { nodes: BOARDS, rows: BOARDS + SPARE_ROWS, known_peers: 2, keys: 8, id_bytes: 4, rumors: 8, staged_bytes: 64, ..Limits::LEAST }
}

const BUFFER: usize = buffer_bytes(&Sensor::LIMITS);
const BOARDS: usize = 4;
/// The sensors may use all but one, and the gateway uses up the rest.
const SPARE_ROWS: usize = 3;
const KEYS: usize = 8;
const PAGES: usize = 6;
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

/// A write, or with the value `None` a deletion.
#[derive(Clone, Copy, Debug)]
struct RecordedChange {
    author: usize,
    value: Option<Value<'static>>,
}

/// Where a bit flips.
#[derive(Clone, Copy)]
enum Target {
    LastBatch,
    Anywhere,
}

struct Trial<const WORD: usize> {
    field: Field<Sensor, Flash<WORD>, BUFFER>,
    phases: [Phase; BOARDS],
    /// The changes of each key.
    history: [Vec<RecordedChange>; KEYS],
    additions: i128,
    confirmed: Confirmed,
    power_cuts: [usize; BOARDS],
    flipped_bits: usize,
    /// Whether a bit has flipped since the board last started.
    is_damaged: [bool; BOARDS],
    replacements: [u64; BOARDS],
    random: u64,
}

impl<const WORD: usize> Trial<WORD> {
    fn below(&mut self, bound: usize) -> usize {
        crate::support::next(&mut self.random) % bound
    }

    /// Checks that a board has nothing older than `least`.
    fn check(&self, device: &Node<Sensor, Flash<WORD>, BUFFER>, least: Confirmed, when: &str) {
        for (key, history) in self.history.iter().enumerate() {
            let found = read(device, key);
            let allowed = &history[least.changes[key]..];
            assert!(
                allowed.iter().any(|change| change.value == found),
                "{when}: key {key} is {found:?}, not in {allowed:?}"
            );
        }

        let count = device.member().store().counter.value();
        assert!((least.count..=self.additions).contains(&count), "{when}: {count} of {}", least.count);
    }

    /// Changes a random key, unless that could be concurrent with another change.
    fn work(&mut self, at: usize, known: Confirmed) {
        let key = self.below(KEYS);
        let is_write = self.below(3) > 0;
        let value = is_write.then_some(int(self.additions as usize));

        let unconfirmed = &self.history[key][known.changes[key] + 1..];
        let is_ordered = unconfirmed.iter().all(|change| change.author == at);
        if !is_ordered {
            self.field.work(at, &[]);
            self.phases[at] = Phase::Working(None);
            return;
        }

        self.history[key].push(RecordedChange { author: at, value });
        self.additions += 1;

        let change = value.map_or(Change::Delete { key: int(key) }, |value| Change::Write { key: int(key), value });
        self.field.work(at, &[change, Change::Add(1)]);
        self.phases[at] = Phase::Working(Some(key));
    }

    fn switch_off(&mut self, at: usize) {
        self.field.radio.crash(at);
        self.power_cuts[at] += usize::from(self.field.flash[at].is_off());
        self.field.flash[at].cut_after(None);
        self.phases[at] = Phase::Off;
    }

    /// Switches a board off, and flips a bit in its flash.
    fn flip_bit(&mut self, at: usize, target: Target) {
        self.switch_off(at);

        let flash = self.field.flash[at].clone();
        let range = match target {
            Target::LastBatch => flash.last_write(),
            Target::Anywhere => 0..flash.bytes().len(),
        };
        let offset = self.below(range.len());
        flash.damage(range.start + offset);

        self.flipped_bits += 1;
        self.is_damaged[at] = true;
    }

    /// Starts a board. Only a flipped bit may make it refuse, and then it is replaced.
    fn wake(&mut self, at: usize) {
        self.field.config.incarnation = self.replacements[at] << 32;
        let started = self.field.wake(at);

        let needs_replacement = self.is_damaged[at] && started == Err(StartError::Recovery(RecoveryError::Damaged));
        if needs_replacement {
            self.field.flash[at] = Flash::new(PAGES).with_ecc();
            self.is_damaged[at] = false;
            self.replacements[at] += 1;
            return self.wake(at);
        }

        assert!(started.is_ok() || self.field.flash[at].is_off(), "{started:?}");
        if started.is_ok() {
            self.is_damaged[at] = false;
        }
        self.phases[at] = Phase::Waking(self.confirmed);
    }

    /// Runs a board's program after an input.
    fn advance(&mut self, at: usize) {
        match self.phases[at] {
            _ if self.field.flash[at].is_off() => self.handle_power_cut(at),
            Phase::Off | Phase::Idle => {}
            _ if self.field.radio.node(at).wait.is_some() => {}
            Phase::Waking(known) => {
                self.check(self.field.device(at), known, "may_overwrite");
                self.work(at, known);
                self.advance(at);
            }
            Phase::Working(key) => {
                if let Some(key) = key {
                    self.confirm(key);
                }
                self.end_work(at);
            }
        }
    }

    fn handle_power_cut(&mut self, at: usize) {
        self.switch_off(at);

        // Further cuts often interrupt the repair of the log, most of all its first erase.
        let cuts_again = self.below(4) > 0;
        if cuts_again {
            let spares_first_call = self.below(2) == 1;
            let calls = self.below(8);
            self.field.flash[at].cut_after_calls(if spares_first_call { calls } else { 0 });
        }
    }

    /// Records that `may_power_down` has confirmed the latest change of a key, which the gateway must have saved.
    fn confirm(&mut self, key: usize) {
        self.confirmed.changes[key] = self.history[key].len() - 1;
        self.confirmed.count += 1;

        let saved = self.field.saved(0, self.field.flash[0].copy());
        self.check(&saved, self.confirmed, "may_power_down, in the gateway's flash");
    }

    /// Lets a sensor stay on, or switches it off, sometimes with a flipped bit.
    fn end_work(&mut self, at: usize) {
        self.phases[at] = Phase::Idle;

        // The gateway has all changes of this board, so the damage may lose none of them.
        let is_sensor = at > 0;
        let may_flip = is_sensor && self.flipped_bits + 1 < SPARE_ROWS;
        match self.below(16) {
            0 if may_flip => self.flip_bit(at, Target::Anywhere),
            1 | 2 if may_flip => self.flip_bit(at, Target::LastBatch),
            0..8 if is_sensor => self.switch_off(at),
            _ => {}
        }
    }

    /// Draws a board's fault or change for this tick.
    fn disturb(&mut self, at: usize) {
        let flash = self.field.flash[at].clone();
        match (self.phases[at], self.below(100)) {
            (_, 0) => flash.cut_after(Some(1 + self.below(200))),
            (_, 1) => flash.fail_after(self.below(20)),
            (Phase::Off, 2..20) => self.wake(at),
            (Phase::Idle, 2..8) if at == 0 => self.work(at, self.confirmed),
            (Phase::Idle, 2..6) | (_, 20) => self.switch_off(at),
            _ => {}
        }
        self.advance(at);
    }

    /// With all boards on, lets one add 1, and waits until all have that.
    fn add(&mut self, at: usize) {
        self.field.wait(at, 10 * MINUTE_MS);
        self.field.work(at, &[Change::Add(1)]);
        self.field.wait(at, 10 * MINUTE_MS);

        self.additions += 1;
        self.confirmed.count += 1;
        self.field.radio.converge(10 * MINUTE_MS);
    }

    /// Starts all boards, and damages the gateway's last batch until no row is left.
    fn use_up_rows(&mut self) {
        for at in 0..BOARDS {
            self.switch_off(at);
            self.wake(at);
        }
        self.field.radio.converge(10 * MINUTE_MS);

        // A board takes its row with its first change.
        for at in (0..BOARDS).rev() {
            self.add(at);
        }

        while self.field.device(0).member().stats().rows < Sensor::LIMITS.rows as u64 {
            assert!(self.flipped_bits < 100, "a flipped bit should take a row");
            self.flip_bit(0, Target::LastBatch);
            self.wake(0);
            self.field.radio.converge(10 * MINUTE_MS);
            self.add(0);
        }
    }

    fn run(seed: u64) {
        let delay = Delay::Uniform { least_us: 1_000, most_us: 60_000 };
        let links = Links { delay, loss: 0.2, duplicates: 0.05, ..Links::default() };
        let mut trial = Self {
            field: Field::new((0..BOARDS).map(|_| Flash::new(PAGES).with_ecc()), Config::default(), links, seed),
            phases: [Phase::Off; BOARDS],
            history: std::array::from_fn(|_| vec![RecordedChange { author: 0, value: None }]),
            additions: 0,
            confirmed: Confirmed::default(),
            power_cuts: [0; BOARDS],
            flipped_bits: 0,
            is_damaged: [false; BOARDS],
            replacements: [0; BOARDS],
            random: reseed(seed),
        };

        while trial.confirmed.count < 40 || trial.power_cuts.contains(&0) {
            let until_us = trial.field.radio.now_us() + TICK_US;
            assert!(until_us < 20_000 * TICK_US, "the waits should end: {:?}", trial.confirmed);

            for at in 0..BOARDS {
                trial.disturb(at);
            }
            while let Some(at) = trial.field.radio.step(until_us) {
                trial.advance(at);
            }
            trial.field.radio.run_until(until_us);
        }
        trial.use_up_rows();

        for board in trial.field.radio.nodes() {
            trial.check(&board.device, trial.confirmed, "at the end");
        }
    }
}

#[test]
fn both_waits_keep_their_promises_and_no_sequence_number_repeats() {
    let trials =
        [Trial::<1>::run, Trial::<2>::run, Trial::<4>::run, Trial::<8>::run, Trial::<16>::run, Trial::<32>::run];
    for seed in seeds(sample(30)) {
        eprintln!("seed {seed}");
        trials[seed as usize % trials.len()](seed);
    }
}
