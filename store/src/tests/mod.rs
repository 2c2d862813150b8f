//! Tests of whole logs on disks that lose power, corrupt bytes or fill up. This file has the simulated disk.

mod damage;
mod full;
mod power;
mod space;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;

use crate::disk::Disk;
use crate::log::{Log, Refusal};

/// What a disk writes in one piece or not at all.
const SECTOR: usize = 512;

/// What happened to a disk, in order.
#[derive(Clone, Debug)]
enum Event {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
    /// The test's count of records known to be durable, and whether another one is in flight.
    Mark(usize, bool),
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    events: Vec<Event>,
    /// The offset at which the disk is full. As on a real file system, the file can be longer, but writes beyond this
    /// fail.
    room: Option<u64>,
    /// With which error syncs fail.
    sync_error: Option<ErrorKind>,
}

/// A file in memory that remembers its events.
#[derive(Default)]
struct MemoryDisk(Mutex<State>);

impl fmt::Debug for MemoryDisk {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str("MemoryDisk")
    }
}

impl MemoryDisk {
    fn new(bytes: Vec<u8>) -> Arc<MemoryDisk> {
        Arc::new(MemoryDisk(Mutex::new(State { bytes, ..State::default() })))
    }

    /// The file of a new log.
    fn with_log() -> Arc<MemoryDisk> {
        let disk = MemoryDisk::new(Vec::new());
        Log::make(&as_disk(&disk), "n1", 7).unwrap();
        disk
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn mark(&self, durable: usize, is_under_way: bool) {
        self.state().events.push(Event::Mark(durable, is_under_way));
    }
}

fn as_disk(disk: &Arc<MemoryDisk>) -> Arc<dyn Disk> {
    Arc::<MemoryDisk>::clone(disk)
}

impl Disk for MemoryDisk {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state().bytes.len() as u64)
    }

    fn read(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        let at = at as usize;
        let state = self.state();
        let found = at.checked_add(bytes.len()).and_then(|end| state.bytes.get(at..end));
        bytes.copy_from_slice(found.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        let end = at as usize + bytes.len();
        if state.room.is_some_and(|room| end as u64 > room) {
            return Err(ErrorKind::StorageFull.into());
        }
        apply_write(&mut state.bytes, at, bytes);
        state.events.push(Event::Write(at, bytes.to_vec()));
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state();
        set_len(&mut state.bytes, len as usize);
        state.events.push(Event::SetLen(len));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state();
        if let Some(kind) = state.sync_error {
            return Err(kind.into());
        }
        state.events.push(Event::Sync);
        Ok(())
    }
}

/// As `Vec::resize`, which writes byte by byte in a debug build.
fn set_len(file: &mut Vec<u8>, len: usize) {
    file.truncate(len);
    file.append(&mut vec![0; len - file.len()]);
}

fn apply_write(file: &mut Vec<u8>, at: u64, bytes: &[u8]) {
    let (at, end) = (at as usize, at as usize + bytes.len());
    if file.len() < end {
        set_len(file, end);
    }
    file[at..end].copy_from_slice(bytes);
}

/// Makes the changes of `events`.
fn apply(file: &mut Vec<u8>, events: &[Event]) {
    for event in events {
        match event {
            Event::Write(at, bytes) => apply_write(file, *at, bytes),
            Event::SetLen(len) => set_len(file, *len as usize),
            Event::Sync | Event::Mark(..) => {}
        }
    }
}

/// What a power cut leaves of a file: `durable`, and of the events since the last sync what chance lets through. Sectors
/// reach a disk in any order. So an old version of a sector can survive a newer one, and a new length can be lost with
/// all that was written behind the old one.
fn after_power_cut(durable: &[u8], unsynced: &[Event], rng: &mut XorShiftRng) -> Vec<u8> {
    let mut len = durable.len();
    let mut sectors: BTreeMap<usize, Vec<(usize, &[u8])>> = BTreeMap::new();
    let survive_in_100 = [0, 2, 50, 98, 100][rng.random_range(0..5_usize)];
    for event in unsynced {
        match event {
            Event::Write(at, bytes) => {
                let (mut at, mut bytes) = (*at as usize, &bytes[..]);
                while !bytes.is_empty() {
                    let (head, rest) = bytes.split_at(bytes.len().min(SECTOR - at % SECTOR));
                    sectors.entry(at / SECTOR).or_default().push((at, head));
                    (at, bytes) = (at + head.len(), rest);
                }
            }
            Event::SetLen(new) if rng.random_range(0..100) < survive_in_100 => len = *new as usize,
            Event::SetLen(_) | Event::Sync | Event::Mark(..) => {}
        }
    }
    let mut file = durable.to_vec();
    set_len(&mut file, len);
    for versions in sectors.values() {
        // A sector reaches the disk as it was at some moment: with all writes up to then.
        let count = match rng.random_range(0..100) < survive_in_100 {
            true => versions.len(),
            false if survive_in_100 == 50 => rng.random_range(0..versions.len()),
            false => 0,
        };
        for (at, bytes) in &versions[..count] {
            if at + bytes.len() <= len {
                file[*at..at + bytes.len()].copy_from_slice(bytes);
            }
        }
    }
    file
}

/// How many seeds a test tries: `usual`, or what `RUMORMILL_STORE_SEEDS` says.
fn seeds(usual: u64) -> u64 {
    std::env::var("RUMORMILL_STORE_SEEDS").map_or(usual, |seeds| seeds.parse().unwrap())
}

/// All records of a log.
fn records(log: &Log) -> Result<Vec<(u64, Vec<u8>)>, Refusal> {
    let mut records = Vec::new();
    log.read(
        |number, bytes| {
            records.push((number, bytes.to_vec()));
            Ok(())
        },
        |refusal| refusal,
    )?;
    Ok(records)
}
