//! Power cuts and kills at every disk operation.
//!
//! A log is opened, appended to and killed several times on one disk. After each run, a power cut is simulated at every
//! recorded operation. The surviving file must contain every durable record, and no other except the one in flight. The
//! next run starts from one of these files. `RUMORMILL_STORE_SEEDS` sets the number of seeds.

use rand::{RngExt as _, SeedableRng as _};
use rand_xorshift::XorShiftRng;

use super::{Event, MemoryDisk, after_power_cut, apply, as_disk, records, seeds};
use crate::log::Log;

/// All records that were ever handed to a log, and which of them it may drop.
#[derive(Debug, Default)]
struct History {
    records: Vec<Vec<u8>>,
    /// The first number that is kept once the record at the same place is durable.
    first: Vec<u64>,
}

impl History {
    /// Thinks of the next record. Returns its number, its bytes and from where on records are kept.
    fn add(&mut self, rng: &mut XorShiftRng) -> (u64, Vec<u8>, u64) {
        let len = match rng.random_range(0..10) {
            0 => 0,
            1 => rng.random_range(3_000..5_000),
            2 => rng.random_range(10_000..60_000),
            // Such a record has several segments.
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
        (number, bytes, forget_before)
    }

    /// What a log has when the first `durable` records are durable.
    fn kept(&self, durable: usize) -> Vec<(u64, Vec<u8>)> {
        let first = durable.checked_sub(1).map_or(1, |last| self.first[last]);
        (first..=durable as u64).map(|number| (number, self.records[number as usize - 1].clone())).collect()
    }

    /// Checks what a log has after its process ended. Returns how many records were durable.
    fn check(&self, log: &Log, durable: usize, is_under_way: bool) -> usize {
        let found = records(log).unwrap();
        let is_one_more = is_under_way && log.next_number() == durable as u64 + 2;
        let durable = durable + usize::from(is_one_more);
        assert!(found == self.kept(durable), "not the records that were durable: {durable} expected");
        assert_eq!(log.next_number(), durable as u64 + 1);
        durable
    }
}

/// One of the ends that a process could have had.
struct End {
    /// The durable content of the disk.
    synced: Vec<u8>,
    /// What is in the memory of the system. It is lost with the power, and not with the process.
    unsynced: Vec<Event>,
    durable: usize,
    is_under_way: bool,
}

/// Cuts the power at each event, and returns one of the ends.
fn cut_everywhere(history: &History, mut end: End, events: Vec<Event>, rng: &mut XorShiftRng, cuts: &mut u64) -> End {
    let chosen = rng.random_range(0..events.len());
    let mut next = None;
    for (place, event) in events.into_iter().enumerate() {
        if !matches!(event, Event::Mark(..)) {
            end.unsynced.push(event.clone());
            let file = after_power_cut(&end.synced, &end.unsynced, rng);
            *cuts += 1;
            let log = Log::open(as_disk(&MemoryDisk::new(file)), "n1")
                .unwrap_or_else(|refusal| panic!("event {place}: {refusal:?}"));
            history.check(&log, end.durable, end.is_under_way);
        }
        match event {
            Event::Mark(durable, is_under_way) => (end.durable, end.is_under_way) = (durable, is_under_way),
            Event::Sync => {
                apply(&mut end.synced, &end.unsynced);
                end.unsynced.clear();
            }
            Event::Write(..) | Event::SetLen(_) => {}
        }
        if place == chosen {
            let (durable, is_under_way) = (end.durable, end.is_under_way);
            next = Some(if rng.random_range(0..3) == 0 {
                End { synced: end.synced.clone(), unsynced: end.unsynced.clone(), durable, is_under_way }
            } else {
                let synced = after_power_cut(&end.synced, &end.unsynced, rng);
                End { synced, unsynced: Vec::new(), durable, is_under_way }
            });
        }
    }
    next.unwrap()
}

fn live(seed: u64, cuts: &mut u64) {
    let mut rng = XorShiftRng::seed_from_u64(seed);
    let mut history = History::default();
    let synced = MemoryDisk::with_log().state().bytes.clone();
    let mut end = End { synced, unsynced: Vec::new(), durable: 0, is_under_way: false };
    for _ in 0..4 {
        let mut file = end.synced.clone();
        apply(&mut file, &end.unsynced);
        let disk = MemoryDisk::new(file);
        let mut log = Log::open(as_disk(&disk), "n1").unwrap();
        let mut durable = history.check(&log, end.durable, end.is_under_way);
        disk.mark(durable, false);
        history.records.truncate(durable);
        history.first.truncate(durable);
        for _ in 0..rng.random_range(1..8) {
            let (number, bytes, forget_before) = history.add(&mut rng);
            disk.mark(durable, true);
            log.append(number, &bytes, forget_before).unwrap();
            durable += 1;
            disk.mark(durable, false);
        }
        drop(log);
        let events = std::mem::take(&mut disk.state().events);
        end = cut_everywhere(&history, end, events, &mut rng, cuts);
    }
}

#[test]
fn every_durable_record_is_there_after_a_power_cut_at_any_event() {
    let mut cuts = 0;
    for seed in 0..seeds(100) {
        println!("seed {seed}");
        live(seed, &mut cuts);
    }
    println!("{cuts} power cuts");
}

#[test]
fn a_new_log_is_durable_before_it_gets_its_name() {
    let disk = MemoryDisk::with_log();
    let events = &disk.state().events;
    assert!(matches!(events.last(), Some(Event::Sync)), "{:?} was not synced", events.last());
}
