//! The two files that store what a voter must remember across restarts.
//!
//! The files have the same contents. They are overwritten one after the other, so a power cut damages at most one, and
//! in place, so that a node can still vote when its disk is full.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rumormill_quorum::{Descent, Loaded, Save, Saved};
use rumormill_store::{LogFile, sync};
use sha2::{Digest as _, Sha256};

const FILES: [&str; 2] = ["voter.1", "voter.2"];

/// The inode and the creation time of a file or a directory. Both change in a copy, and neither in a rename.
pub(crate) type Origin = (u64, Option<u128>);

/// The first line of a file describes the current log. During a swap, a second line describes the next one.
type Entry = (Saved, u64, Option<Origin>);

/// `None` if the log does not exist.
fn origin(folder: &Path, log: LogFile) -> io::Result<Option<Origin>> {
    origin_of(&log.path(folder))
}

pub(crate) fn origin_of(path: &Path) -> io::Result<Option<Origin>> {
    let file = match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let created = file.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Ok(Some((file.ino(), created.map(|since_epoch| since_epoch.as_nanos()))))
}

fn checksum(json: &str) -> String {
    Sha256::digest(json).iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte)).to_string()
}

fn parse(line: &str) -> Option<Entry> {
    let (saved_checksum, json) = line.split_once(' ')?;
    if saved_checksum == checksum(json) { serde_json::from_str(json).ok() } else { None }
}

fn render(entry: &Entry) -> io::Result<String> {
    let json = serde_json::to_string(entry)?;
    Ok(format!("{} {json}\n", checksum(&json)))
}

/// Returns what was saved, and the id of the storage unless the directory is a copy, which may be missing writes.
pub(super) fn load(folder: &Path) -> Option<Loaded> {
    // A log of unknown origin counts as a copy, which is the safe choice.
    let log = origin(folder, LogFile::Current).unwrap_or(None);

    // The first file is written first, so if it is intact, it is never older than the second.
    FILES.iter().find_map(|name| {
        let bytes = fs::read(folder.join(name)).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        // The end of a longer, earlier record may follow these lines.
        let mut lines = text.lines().map(parse);
        let first = lines.next()??;
        let second = lines.next().flatten().filter(|(.., saved_in)| first.2 != log && *saved_in == log);

        let (mut saved, storage, saved_in) = second.unwrap_or(first);
        if saved_in == log {
            return Some(Loaded { saved, storage: Some(storage) });
        }

        // The log may have been copied at another time. It stays in its line, because it can have late commands.
        saved.descent.base = 0;
        Some(Loaded { saved, storage: None })
    })
}

/// Blocks until the record is durable.
pub(super) fn write_save(folder: &Path, Save { saved, storage, replaces }: &Save) -> io::Result<()> {
    match replaces {
        Some(old) => swap_logs(folder, old, saved, *storage),
        None => save(folder, saved, *storage),
    }
}

fn save(folder: &Path, saved: &Saved, storage: u64) -> io::Result<()> {
    write(folder, &render(&(saved.clone(), storage, origin(folder, LogFile::Current)?))?)
}

/// Rule *Swap*: replaces the current log, which `old` describes, by the next one. The record first describes both, so
/// that the rename switches the log and its descent in one step. After an error, the call can be repeated.
fn swap_logs(folder: &Path, old: &Descent, saved: &Saved, storage: u64) -> io::Result<()> {
    if let Some(next) = origin(folder, LogFile::Next)? {
        let current = (Saved { descent: old.clone(), ..saved.clone() }, storage, origin(folder, LogFile::Current)?);
        write(folder, &(render(&current)? + &render(&(saved.clone(), storage, Some(next)))?))?;
        fs::rename(LogFile::Next.path(folder), LogFile::Current.path(folder))?;
    }
    sync::folder(folder)?;
    save(folder, saved, storage)
}

fn write(folder: &Path, text: &str) -> io::Result<()> {
    for name in FILES {
        let mut file = OpenOptions::new().create(true).write(true).truncate(false).open(folder.join(name))?;
        if file.metadata()?.len() == 0 {
            // The name of a new file has to be durable too.
            sync::folder(folder)?;
        }
        file.write_all(text.as_bytes())?;
        // The next file is not touched until this one is durable, or a power cut could damage both.
        sync::file(&file)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use rumormill_quorum::stamp::LineId;
    use rumormill_quorum::{Line, Record};

    use super::*;

    const STORAGE: u64 = 5;

    fn load(folder: &Path) -> Option<(Saved, Option<u64>)> {
        super::load(folder).map(|loaded| (loaded.saved, loaded.storage))
    }

    /// A new directory with a log.
    fn folder(test: &str) -> PathBuf {
        let folder = std::env::temp_dir().join(format!("rumormill-voter-{test}-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        fs::write(LogFile::Current.path(&folder), "old").unwrap();
        folder
    }

    /// The record of a member that has stored a round of `term`.
    fn in_term(term: u64) -> Saved {
        let descent = Descent { line: Some(Line::unconfirmed(LineId { family: 9, term })), base: term };
        Saved { record: Record { term, ..Record::default() }, descent, ..Saved::default() }
    }

    #[test]
    fn a_record_survives_a_torn_write_and_a_restore_drops_its_storage_id_and_base() {
        let folder = folder("torn");
        assert_eq!(load(&folder), None);

        // The record overwrites a longer one, whose end remains in the files.
        let mut saved = in_term(7);
        save(&folder, &in_term(u64::MAX), STORAGE).unwrap();
        save(&folder, &saved, STORAGE).unwrap();

        // The first file no longer matches its checksum.
        let first = folder.join(FILES[0]);
        let damaged = fs::read_to_string(&first).unwrap().replace("\"term\":7", "\"term\":1");
        fs::write(&first, damaged).unwrap();
        assert_eq!(load(&folder), Some((saved.clone(), Some(STORAGE))));

        // The log is restored from a copy.
        fs::copy(folder.join("records"), folder.join("copy")).unwrap();
        fs::rename(folder.join("copy"), folder.join("records")).unwrap();
        saved.descent.base = 0;
        assert_eq!(load(&folder), Some((saved, None)));

        fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_next_log_that_cannot_be_examined_fails_the_swap() {
        let folder = folder("unreadable");
        let (old, new) = (in_term(7), in_term(8));
        save(&folder, &old, STORAGE).unwrap();
        let next_log = LogFile::Next.path(&folder);
        std::os::unix::fs::symlink(&next_log, &next_log).unwrap();

        assert!(swap_logs(&folder, &old.descent, &new, STORAGE).is_err());

        assert_eq!(load(&folder), Some((old, Some(STORAGE))));
        fs::remove_dir_all(folder).unwrap();
    }

    #[test]
    fn a_swap_that_stops_at_any_step_leaves_a_log_with_its_own_descent() {
        let folder = folder("swap");
        let (old, new) = (in_term(7), in_term(8));
        let next_log = LogFile::Next.path(&folder);
        save(&folder, &old, STORAGE).unwrap();
        fs::write(&next_log, "new").unwrap();

        // A directory in place of the second file stops the swap before the rename.
        let second = folder.join(FILES[1]);
        fs::remove_file(&second).unwrap();
        fs::create_dir(&second).unwrap();
        assert!(swap_logs(&folder, &old.descent, &new, STORAGE).is_err());
        assert_eq!(load(&folder), Some((Saved { descent: old.descent.clone(), ..new.clone() }, Some(STORAGE))));

        // The process crashes after the rename.
        fs::rename(&next_log, LogFile::Current.path(&folder)).unwrap();
        assert_eq!(load(&folder), Some((new.clone(), Some(STORAGE))));

        fs::remove_dir(&second).unwrap();
        swap_logs(&folder, &old.descent, &new, STORAGE).unwrap();
        assert_eq!(load(&folder), Some((new, Some(STORAGE))));

        fs::remove_dir_all(folder).unwrap();
    }
}
