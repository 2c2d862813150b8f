//! Power cuts and kills at every disk operation.
//!
//! A log is opened, appended to and killed several times on one disk. After each run, a power cut is simulated at every
//! recorded operation. The surviving file must contain every durable record, and no other except the one in flight. The
//! next run starts from one of these files. `RUMORMILL_SEEDS` sets the number of seeds.

use std::assert_matches;

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;
use rumormill_sim::seeds::{is_full, reseed, seeds};

use super::{Event, MemoryDisk, Progress, after_power_cut, apply, open, records};
use crate::log::Log;

/// All records ever appended to a log, and which of them it may drop.
#[derive(Debug, Default)]
struct History {
    records: Vec<Vec<u8>>,
    /// The oldest record to keep once the record at the same index is durable.
    first: Vec<u64>,
}

/// The arguments of one append.
struct Append {
    number: u64,
    bytes: Vec<u8>,
    forget_before: u64,
}

impl History {
    /// Generates the next record.
    fn add(&mut self, rng: &mut XorShiftRng) -> Append {
        let len = match rng.random_range(0..10) {
            0 => 0,
            1 => rng.random_range(3_000..5_000),
            2 => rng.random_range(10_000..60_000),
            // This record spans several segments.
            3 if rng.random_range(0..3) == 0 => rng.random_range(60_000..200_000),
            _ => rng.random_range(1..200),
        };
        let bytes: Vec<u8> = (0..len).map(|_| rng.random_range(0..=255_u8)).collect();

        let number = self.records.len() as u64 + 1;
        let kept = self.first.last().copied().unwrap_or(1);
        let forget_before = match rng.random_range(0..8) {
            0 => number,
            1..4 => rng.random_range(0..=number),
            _ => 0,
        };

        self.records.push(bytes.clone());
        self.first.push(kept.max(forget_before));
        Append { number, bytes, forget_before }
    }

    /// Returns the expected contents of the log when the first `durable` records are durable.
    fn kept(&self, durable: usize) -> Vec<(u64, Vec<u8>)> {
        let first = durable.checked_sub(1).map_or(1, |last| self.first[last]);
        (first..=durable as u64).map(|number| (number, self.records[number as usize - 1].clone())).collect()
    }

    /// Checks a log after its process exited. Returns the number of durable records.
    fn check(&self, log: &Log, progress: Progress) -> usize {
        let found = records(log).unwrap();
        let has_record_in_flight = progress.is_in_flight && log.next_number() == progress.durable as u64 + 2;
        let durable = progress.durable + usize::from(has_record_in_flight);

        assert!(found == self.kept(durable), "wrong records: expected {durable} durable ones");
        assert_eq!(log.next_number(), durable as u64 + 1);
        durable
    }
}

/// One possible state of the disk after a crash.
struct Crash {
    /// The durable content of the disk.
    synced: Vec<u8>,
    /// The page cache, which survives a kill but not a power cut.
    unsynced: Vec<Event>,
    progress: Progress,
}

/// Simulates a power cut at each event, and returns one of the resulting states.
fn cut_everywhere(
    history: &History,
    mut state: Crash,
    events: Vec<Event>,
    rng: &mut XorShiftRng,
    cuts: &mut u64,
) -> Crash {
    let chosen = rng.random_range(0..events.len());
    let mut next = None;

    for (place, event) in events.into_iter().enumerate() {
        // The power fails during the operation, so even a sync has not taken effect.
        if !matches!(event, Event::Mark(..)) {
            state.unsynced.push(event.clone());
            let file = after_power_cut(&state.synced, &state.unsynced, rng);
            *cuts += 1;

            let log = open(&MemoryDisk::new(file)).unwrap_or_else(|refusal| panic!("event {place}: {refusal:?}"));
            history.check(&log, state.progress);
        }

        match event {
            Event::Mark(progress) => state.progress = progress,
            Event::Sync => {
                apply(&mut state.synced, &state.unsynced);
                state.unsynced.clear();
            }
            Event::Write(..) | Event::SetLen(_) => {}
        }

        if place == chosen {
            let is_only_killed = rng.random_range(0..3) == 0;
            next = Some(if is_only_killed {
                Crash { synced: state.synced.clone(), unsynced: state.unsynced.clone(), progress: state.progress }
            } else {
                let synced = after_power_cut(&state.synced, &state.unsynced, rng);
                Crash { synced, unsynced: Vec::new(), progress: state.progress }
            });
        }
    }
    next.unwrap()
}

fn run_seed(seed: u64, cuts: &mut u64) {
    let mut rng = XorShiftRng::seed_from_u64(reseed(seed));
    let mut history = History::default();
    let synced = MemoryDisk::with_log().state().bytes.clone();
    let mut crash = Crash { synced, unsynced: Vec::new(), progress: Progress::default() };

    for _ in 0..4 {
        // Recover, and remove the records that the crash has lost from the history.
        let mut file = crash.synced.clone();
        apply(&mut file, &crash.unsynced);
        let disk = MemoryDisk::new(file);
        let mut log = open(&disk).unwrap();
        let recovered = history.check(&log, crash.progress);
        disk.mark(Progress { durable: recovered, is_in_flight: false });
        history.records.truncate(recovered);
        history.first.truncate(recovered);

        let appends: u32 = rng.random_range(1..8);
        for durable in recovered..recovered + appends as usize {
            let Append { number, bytes, forget_before } = history.add(&mut rng);
            disk.mark(Progress { durable, is_in_flight: true });
            log.append(number, &bytes, forget_before).unwrap();
            disk.mark(Progress { durable: durable + 1, is_in_flight: false });
        }
        drop(log);

        let events = std::mem::take(&mut disk.state().events);
        crash = cut_everywhere(&history, crash, events, &mut rng, cuts);
    }
}

#[test]
fn durable_records_survive_a_power_cut_at_any_event() {
    let mut cuts = 0;
    for seed in seeds(if is_full() { 100 } else { 10 }) {
        println!("seed {seed}");
        run_seed(seed, &mut cuts);
    }
    println!("{cuts} power cuts");
}

#[test]
fn a_new_log_is_durable_before_it_is_renamed() {
    let disk = MemoryDisk::with_log();
    let events = &disk.state().events;
    assert_matches!(events.last(), Some(Event::Sync), "{:?} was not synced", events.last());
}
