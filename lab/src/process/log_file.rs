//! Saves a bounded part of a node's stderr: its start, and its end, which has the cause of a crash.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

/// The nodes of a run share this many bytes for the starts of their logs.
const RUN_HEAD_BYTES: u64 = 64 << 20;
/// The length of the end of a log.
const END_BYTES: usize = 1 << 20;
const GAP: &[u8] = b"\n[rumormill-lab: this log was too long, so only its start and its end are saved]\n";

/// The length of the start of each log in a cluster of this size.
pub(super) fn head_bytes(nodes: usize) -> u64 {
    RUN_HEAD_BYTES / nodes.max(1) as u64
}

/// The part of a node's log that one process writes. A later process that overflows the file replaces its end.
pub(super) struct LogFile {
    /// `None` once it is closed.
    file: Option<File>,
    head_bytes: u64,
    /// The length that the file would have without a limit.
    length: u64,
    /// The last bytes of this process.
    recent: VecDeque<u8>,
}

impl LogFile {
    pub(super) fn open(path: &Path, head_bytes: u64) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        Ok(Self { length: file.metadata()?.len(), file: Some(file), head_bytes, recent: VecDeque::new() })
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        let Some(file) = &mut self.file else { return };

        let fitting = self.head_bytes.saturating_sub(self.length).min(bytes.len() as u64) as usize;
        // Nothing can be done about a log that cannot be written.
        let _ = file.write_all(&bytes[..fitting]);
        self.length += bytes.len() as u64;

        self.recent.extend(bytes);
        self.recent.drain(..self.recent.len().saturating_sub(END_BYTES));
    }

    pub(super) fn recent(&mut self) -> String {
        String::from_utf8_lossy(self.recent.make_contiguous()).into_owned()
    }

    /// Adds the end to the file, and ignores all later bytes.
    pub(super) fn close(&mut self) {
        if let Some(mut file) = self.file.take() {
            let _ = self.write_end(&mut file);
        }
    }

    fn write_end(&mut self, file: &mut File) -> io::Result<()> {
        let recent = self.recent.make_contiguous();
        let excess = self.length.saturating_sub(self.head_bytes);
        let unsaved = &recent[recent.len() - excess.min(recent.len() as u64) as usize..];

        if excess > END_BYTES as u64 && !unsaved.is_empty() {
            file.set_len(self.head_bytes)?;
            file.write_all(GAP)?;
        }
        file.write_all(unsaved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &[u8] = b"start";

    /// The log after several processes have each printed one text.
    fn saved(name: &str, texts: &[&[u8]]) -> Vec<u8> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join(name);
        for text in texts {
            let mut log = LogFile::open(&path, HEAD.len() as u64).unwrap();
            for chunk in text.chunks(4_096) {
                log.append(chunk);
            }
            log.close();
            log.append(b"too late");
        }

        std::fs::read(&path).unwrap()
    }

    #[test]
    fn a_log_that_fits_into_the_start_and_the_end_is_complete() {
        assert_eq!(saved("short", &[b"sta", b"rted", b"", b" again"]), b"started again");
    }

    #[test]
    fn a_long_log_keeps_its_start_and_its_end_however_often_the_node_restarts() {
        let flood = |last: &[u8]| [HEAD, &vec![b'x'; 3 * END_BYTES], last].concat();

        let saved = saved("long", &[&flood(b"first crash"), &flood(b"second crash"), b""]);

        assert_eq!(saved.len(), HEAD.len() + GAP.len() + END_BYTES);
        assert!(saved.starts_with(&[HEAD, GAP].concat()) && saved.ends_with(b"second crash"));
    }
}
