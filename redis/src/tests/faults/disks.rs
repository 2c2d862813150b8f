//! Simulated full disks.

use std::fs;
use std::path::Path;

use rumormill_store::LogFile;

const QUOTA_FILE: &str = "quota";

/// The size of the logs in a node's directory.
pub(crate) fn log_bytes(folder: &Path) -> u64 {
    [LogFile::Current, LogFile::Next]
        .iter()
        .filter_map(|log| fs::metadata(log.path(folder)).ok())
        .map(|log| log.len())
        .sum()
}

/// Makes a node's disk reject batches while its logs take this much or more.
pub(crate) fn set_quota(folder: &Path, bytes: u64) {
    fs::write(folder.join(QUOTA_FILE), bytes.to_string()).unwrap();
}

pub(crate) fn is_full(folder: &Path) -> bool {
    let quota = fs::read_to_string(folder.join(QUOTA_FILE)).ok();
    quota.is_some_and(|quota| log_bytes(folder) >= quota.parse().unwrap())
}
