//! What a voter must remember across restarts, and the two files that store it.
//!
//! The files have the same contents. They are overwritten one after the other, so a power cut damages at most one, and
//! in place, so that a node can still vote when its disk is full.

use std::fs::{self, OpenOptions};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use rumormill_store::sync;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::protocol::ballot::Voters;

const FILES: [&str; 2] = ["voter.1", "voter.2"];

/// Each field only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) term: u64,
    /// The highest timestamp that a primary has asked to use.
    pub(super) ceiling_us: u64,
    pub(super) voters: Arc<Voters>,
}

impl Record {
    pub(super) fn merge(&mut self, other: &Self) {
        // Voters prove that their term has begun, so rule *Fencing* applies to it even if no request has arrived.
        self.term = self.term.max(other.term).max(other.voters.term());
        self.ceiling_us = self.ceiling_us.max(other.ceiling_us);
        self.voters = Arc::clone((&self.voters).max(&other.voters));
    }
}

/// A random number other than 0.
pub(super) fn random_id() -> u64 {
    RandomState::new().hash_one(0) | 1
}

/// The inode and the creation time of the log. Both change when a directory is restored from a copy.
fn origin(folder: &Path) -> Option<(u64, Option<u128>)> {
    let log = fs::metadata(folder.join("records")).ok()?;
    let created = log.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Some((log.ino(), created.map(|since_epoch| since_epoch.as_nanos())))
}

fn checksum(json: &str) -> String {
    Sha256::digest(json).iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)).to_string()
}

/// Returns the record, and the id of the storage unless the directory is a copy, which may be missing writes.
pub(super) fn load(folder: &Path) -> Option<(Record, Option<u64>)> {
    // The first file is written first, so if it is intact, it is never older than the second.
    FILES.iter().find_map(|name| {
        let text = fs::read_to_string(folder.join(name)).ok()?;
        // The end of a longer, earlier record may follow the first line.
        let (saved_checksum, json) = text.lines().next()?.split_once(' ')?;
        if saved_checksum != checksum(json) {
            return None;
        }

        let (record, storage, saved_in): (_, _, Option<_>) = serde_json::from_str(json).ok()?;
        let is_original = saved_in == origin(folder);
        Some((record, is_original.then_some(storage)))
    })
}

/// Blocks until the record is durable.
pub(super) fn save(folder: &Path, record: &Record, storage: u64) -> io::Result<()> {
    let json = serde_json::to_string(&(record, storage, origin(folder)))?;
    for name in FILES {
        let mut file = OpenOptions::new().create(true).write(true).truncate(false).open(folder.join(name))?;
        if file.metadata()?.len() == 0 {
            // The name of a new file has to be durable too.
            sync::folder(folder)?;
        }
        file.write_all(format!("{} {json}\n", checksum(&json)).as_bytes())?;
        // The next file is not touched until this one is durable, or a power cut could damage both.
        sync::file(&file)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_survives_a_torn_write_and_a_restore_drops_its_storage_id() {
        let folder = std::env::temp_dir().join(format!("rumormill-voter-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("records"), "log").unwrap();
        assert_eq!(load(&folder), None);

        // The record overwrites a longer one, whose end remains in the files.
        let storage = 5;
        let record = Record { term: 7, ..Record::default() };
        save(&folder, &Record { ceiling_us: u64::MAX, ..record.clone() }, storage).unwrap();
        save(&folder, &record, storage).unwrap();

        // The first file no longer matches its checksum.
        let first = folder.join(FILES[0]);
        let damaged = fs::read_to_string(&first).unwrap().replace("\"term\":7", "\"term\":1");
        fs::write(&first, damaged).unwrap();
        assert_eq!(load(&folder), Some((record.clone(), Some(storage))));

        // The log is restored from a copy.
        fs::copy(folder.join("records"), folder.join("copy")).unwrap();
        fs::rename(folder.join("copy"), folder.join("records")).unwrap();
        assert_eq!(load(&folder), Some((record, None)));

        fs::remove_dir_all(folder).unwrap();
    }
}
