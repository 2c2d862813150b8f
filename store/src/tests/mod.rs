//! Tests of whole logs on disks that lose power, corrupt bytes or fill up. This file has the simulated disk.

mod damage;
mod full;
mod power;
mod same_bytes;
mod space;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard};

use rand::RngExt as _;
use rand_xorshift::XorShiftRng;

use crate::disk::Disk;
use crate::log::{Log, Refusal};

/// The unit of atomic writes.
const SECTOR: usize = 512;

/// A recorded disk operation.
#[derive(Clone, Debug)]
enum Event {
    Write(u64, Vec<u8>),
    SetLen(u64),
    Sync,
    /// Not an operation: the test notes how far its appends have come.
    Mark(Progress),
}

/// Which records a log must contain after a crash.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The number of records whose append has returned.
    durable: usize,
    /// Whether another append has started. Its record may or may not survive.
    is_in_flight: bool,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    events: Vec<Event>,
    /// The offset at which the disk is full. As on a real file system, the file can be longer, but writes beyond this
    /// fail.
    capacity: Option<u64>,
    /// The error that syncs return.
    sync_error: Option<ErrorKind>,
}

/// An in-memory file that records its operations.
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

    /// Returns a disk with an empty log.
    fn with_log() -> Arc<MemoryDisk> {
        let disk = MemoryDisk::new(Vec::new());
        Log::create(&as_disk(&disk), "n1", 7).unwrap();
        disk
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    fn mark(&self, progress: Progress) {
        self.state().events.push(Event::Mark(progress));
    }
}

fn as_disk(disk: &Arc<MemoryDisk>) -> Arc<dyn Disk> {
    Arc::<MemoryDisk>::clone(disk)
}

/// Opens the log of node `n1`.
fn open(disk: &Arc<MemoryDisk>) -> Result<Log, Refusal> {
    Log::open(as_disk(disk), "n1")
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
        if state.capacity.is_some_and(|capacity| end as u64 > capacity) {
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

/// A faster `Vec::resize`, which writes byte by byte in a debug build.
fn set_len(file: &mut Vec<u8>, len: usize) {
    file.truncate(len);
    file.append(&mut vec![0; len - file.len()]);
}

fn apply_write(file: &mut Vec<u8>, at: u64, bytes: &[u8]) {
    let at = at as usize;
    let end = at + bytes.len();
    if file.len() < end {
        set_len(file, end);
    }
    file[at..end].copy_from_slice(bytes);
}

fn apply(file: &mut Vec<u8>, events: &[Event]) {
    for event in events {
        match event {
            Event::Write(at, bytes) => apply_write(file, *at, bytes),
            Event::SetLen(len) => set_len(file, *len as usize),
            Event::Sync | Event::Mark(..) => {}
        }
    }
}

/// Returns the file after a power cut: `durable` plus a random subset of the events since the last sync. Sectors reach
/// the disk in any order, so an old version of a sector can outlast a newer one, and a new length can be lost along
/// with everything written beyond the old length.
fn after_power_cut(durable: &[u8], unsynced: &[Event], rng: &mut XorShiftRng) -> Vec<u8> {
    let survival_percent = [0, 2, 50, 98, 100][rng.random_range(0..5_usize)];

    // Choose the length, and split the writes by sector.
    let mut len = durable.len();
    let mut sectors: BTreeMap<usize, Vec<(usize, &[u8])>> = BTreeMap::new();
    for event in unsynced {
        match event {
            Event::Write(at, bytes) => {
                let mut at = *at as usize;
                let mut bytes = &bytes[..];
                while !bytes.is_empty() {
                    let (head, rest) = bytes.split_at(bytes.len().min(SECTOR - at % SECTOR));
                    sectors.entry(at / SECTOR).or_default().push((at, head));
                    at += head.len();
                    bytes = rest;
                }
            }
            Event::SetLen(new) => {
                let survives = rng.random_range(0..100) < survival_percent;
                if survives {
                    len = *new as usize;
                }
            }
            Event::Sync | Event::Mark(..) => {}
        }
    }

    let mut file = durable.to_vec();
    set_len(&mut file, len);
    for versions in sectors.values() {
        // A sector reaches the disk with a prefix of its writes.
        let survives = rng.random_range(0..100) < survival_percent;
        let count = if survives {
            versions.len()
        } else if survival_percent == 50 {
            rng.random_range(0..versions.len())
        } else {
            0
        };

        for (at, bytes) in &versions[..count] {
            if at + bytes.len() <= len {
                file[*at..at + bytes.len()].copy_from_slice(bytes);
            }
        }
    }
    file
}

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
