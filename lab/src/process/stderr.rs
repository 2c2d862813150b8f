//! Follows the file that receives a node's stderr. Unlike a pipe, a file never blocks the node, and whatever the node
//! logged before a message is already in it when the lab reads that message.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom, Write as _};
use std::path::Path;

/// The rest of a longer line is only in the file.
const MAX_LINE_BYTES: usize = 1_000;
/// Limits the time for which a node that floods its stderr can delay the lab.
const MAX_READ_BYTES: usize = 32 << 10;

pub(super) struct Tail<R = File> {
    file: BufReader<R>,
    /// The start of a line whose end has not been read.
    line: Vec<u8>,
}

impl Tail {
    /// Starts at the current end of the file.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Self { file: BufReader::with_capacity(MAX_READ_BYTES, file), line: Vec::new() })
    }
}

impl<R: Read> Tail<R> {
    /// Returns new lines, except blank ones. If the process `has_ended`, its last line needs no newline.
    pub(super) fn lines(&mut self, has_ended: bool) -> Vec<String> {
        let mut lines = Vec::new();
        let bytes = self.file.fill_buf().unwrap_or_default();
        let mut from = 0;
        for end in memchr::memchr_iter(b'\n', bytes).chain([bytes.len()]) {
            let free = MAX_LINE_BYTES + 1 - self.line.len();
            self.line.extend_from_slice(&bytes[from..end.min(from + free)]);
            from = end + 1;
            if end < bytes.len() || has_ended {
                let text = String::from_utf8_lossy(&self.line[..self.line.len().min(MAX_LINE_BYTES)]);
                let more = if self.line.len() > MAX_LINE_BYTES { "…" } else { "" };
                lines.extend(Some(text.trim_end()).filter(|text| !text.is_empty()).map(|text| [text, more].concat()));
                self.line.clear();
            }
        }
        self.file.consume(from - 1);
        lines
    }
}

/// Copies a node's stderr to its log, and to the lab's stderr with the node's id before each line.
pub(super) fn show(stderr: impl Read, mut log: File, id: &str) {
    let (mut stderr, mut line) = (BufReader::new(stderr), Vec::new());
    while (&mut stderr).take(super::LINE_MAX).read_until(b'\n', &mut line).is_ok_and(|read| read > 0) {
        // Nothing can be done about a log that cannot be written.
        let _ = log.write_all(&line);
        let _ = writeln!(io::stderr(), "{id}: {}", String::from_utf8_lossy(line.trim_ascii_end()));
        line.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_joined_across_reads_and_bounded() {
        let text = [b"one\r\n\n\xff\n", &[b'x'; 5_000][..], b"\nlast"].concat();
        let mut tail = Tail { file: BufReader::with_capacity(7, &text[..]), line: Vec::new() };
        let lines: Vec<String> = (0..1_000).flat_map(|_| tail.lines(false)).collect();
        assert_eq!(lines, ["one", "\u{fffd}", &("x".repeat(MAX_LINE_BYTES) + "…")]);
        assert_eq!(tail.lines(true), ["last"]);
    }
}
