//! Exports a data directory without starting a node. Nothing in the directory changes.

use std::path::Path;

use rumormill_core::storage::{Heap, ID_BYTES_MAX, Storage as _, TEXT_BYTES_MAX};
use rumormill_core::{Node, Options, RecoveryError};
use rumormill_store::Salvage;

use crate::config::Config;
use crate::keyspace::export::{Exports, Time};
use crate::memory::{Memory, MemoryOptions};

/// Lets the tables grow to their largest sizes, whichever budget the node has had.
const UNLIMITED_BYTES: usize = usize::MAX / 8;
/// The error names this many of the damaged records.
const NAMED_RECORDS_MAX: usize = 10;

/// The records of a log that are damaged.
#[derive(Default)]
struct Damage {
    records: u64,
    missing: u64,
    first_missing: Vec<String>,
}

impl Damage {
    fn note(&mut self, number: u64, is_intact: bool) {
        self.records += 1;
        self.missing += u64::from(!is_intact);
        if !is_intact && self.first_missing.len() < NAMED_RECORDS_MAX {
            self.first_missing.push(number.to_string());
        }
    }

    fn describe(&self) -> Option<String> {
        let Self { records, missing, first_missing } = self;
        let more = if *missing > first_missing.len() as u64 { " and more" } else { "" };
        (*missing > 0)
            .then(|| format!("{missing} of its {records} records are damaged: {}{more}", first_missing.join(", ")))
    }
}

/// Passes the records of an export to `sink`. `core` are the default options of a node. Returns what is missing from a
/// damaged log.
///
/// # Errors
/// Nothing can be read, or `sink` has failed.
pub fn export_directory(
    folder: &Path,
    mut core: Options,
    mut sink: impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<Option<String>, String> {
    let log = Salvage::open(folder).map_err(|why| why.to_string())?;
    let memory = MemoryOptions { max_memory: Some(UNLIMITED_BYTES), ..MemoryOptions::default() };
    let limits = core.limits.get_or_insert(Heap::LIMITS);
    limits.text_bytes = TEXT_BYTES_MAX;
    limits.id_bytes = ID_BYTES_MAX;
    let memory = Memory::derive(memory, limits);
    // The log may have any number of members, as one with eviction does.
    let config =
        Config { memory: Some(memory), evict_after: Some(std::time::Duration::MAX), ..Config::new(log.node(), core) };
    let mut options = config.core_options();
    options.config.durable = true;
    options.config.events = false;

    let mut node = Node::<Heap>::with_options(options).map_err(|why| why.to_string())?;
    let mut recovery = node.recover(log.node(), [log.node()]).map_err(|why| why.to_string())?;
    let mut damage = Damage::default();
    let read = log.read(|number, batch| {
        damage.note(number, batch.is_some());
        recovery.read(number, batch.unwrap_or_default()).map_err(|why| match why {
            RecoveryError::OtherMembers => "the log is that of a Maelstrom node with peers".into(),
            why => why.to_string(),
        })
    });
    let now = config.clock.now();
    let recovered =
        read.map_err(|why| why.to_string()).and_then(|()| recovery.finish(now).map_err(|why| why.to_string()));
    recovered.map_err(|why| {
        let damage = damage.describe().map_or_default(|damage| format!("; {damage}"));
        format!("nothing was exported from {}: {why}{damage}", folder.display())
    })?;

    let member = node.member().ok_or("the log belongs to no cluster")?;
    let time = Time { now, unix_ms: config.clock.wall_us() / 1_000 };
    let mut exports = Exports::default();
    let ticket = exports.start(UNLIMITED_BYTES).ok_or("the export cannot start")?;
    loop {
        let chunk = exports.step(&ticket, member, time).map_err(|why| why.to_string())?;
        sink(&chunk.records)?;
        if chunk.is_last {
            return Ok(damage.describe());
        }
    }
}
