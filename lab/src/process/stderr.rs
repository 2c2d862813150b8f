//! Copies a node's stderr to its log file, and follows that file.
//!
//! Stderr is a pipe, as in Maelstrom. A thread empties it, so that the node never blocks for long. The lab also empties
//! it before each read of the file, so it sees whatever the node logged before a message when it reads that message.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, PipeReader, PipeWriter, Read, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::ioctl_fionbio;

/// The rest of a longer line is only in the file.
const MAX_LINE_BYTES: usize = 1_000;
/// Limits the time for which a node that floods its stderr can delay the lab.
const MAX_READ_BYTES: usize = 32 << 10;
/// The usual capacity of a pipe, so that one read empties it.
const PIPE_BYTES: usize = 64 << 10;
/// The longest delay until a line is shown, if the lab and not the thread has copied it.
const SHOW_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

pub(super) struct Stderr {
    pipe: Arc<Pipe>,
    tail: Tail,
}

impl Stderr {
    /// Appends to the file `log`, and also returns the process's end of the pipe. With `shown_as`, each line is also
    /// printed on the lab's stderr, after that name.
    pub(super) fn open(log: &Path, shown_as: Option<String>) -> io::Result<(Self, PipeWriter)> {
        let file = OpenOptions::new().create(true).append(true).open(log)?;
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&reader, true)?;
        let pipe = Arc::new(Pipe { reader, log: Mutex::new((file, vec![0; PIPE_BYTES])) });

        let shown = shown_as.map(|id| Tail::open(log).map(|tail| (id, tail))).transpose()?;
        let stderr = Self { pipe: Arc::clone(&pipe), tail: Tail::open(log)? };
        thread::spawn(move || pipe.copy_all(shown));
        Ok((stderr, writer))
    }

    /// Brings the log file up to date.
    pub(super) fn flush(&self) {
        self.pipe.copy();
    }

    /// Returns the new complete lines, except blank ones.
    pub(super) fn read_lines(&mut self) -> Vec<String> {
        self.flush();
        self.tail.lines(false)
    }

    /// Like [`Stderr::read_lines`] at the end of a process, whose last line needs no newline.
    pub(super) fn read_last_lines(&mut self) -> Vec<String> {
        self.flush();
        self.tail.lines(true)
    }
}

struct Pipe {
    reader: PipeReader,
    /// The file and a buffer. The lock keeps the bytes in order.
    log: Mutex<(File, Vec<u8>)>,
}

impl Pipe {
    /// Moves the pipe's content to the file, without waiting for more. Returns whether the pipe is still open.
    fn copy(&self) -> bool {
        let (file, buffer) = &mut *self.log.lock().unwrap_or_else(PoisonError::into_inner);
        match (&self.reader).read(buffer) {
            Ok(read) => {
                // Nothing can be done about a log that cannot be written.
                let _ = file.write_all(&buffer[..read]);
                read > 0
            }
            Err(error) => matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted),
        }
    }

    /// Copies until all writers have exited.
    fn copy_all(&self, mut shown: Option<(String, Tail)>) {
        let mut is_open = true;
        while is_open {
            let timeout = shown.is_some().then_some(&SHOW_INTERVAL);
            // An interrupted wait only leads to an early read.
            let _ = poll(&mut [PollFd::new(&self.reader, PollFlags::IN)], timeout);

            is_open = self.copy();
            if let Some((id, tail)) = &mut shown {
                tail.show(id, !is_open);
            }
        }
    }
}

struct Tail<R = File> {
    file: BufReader<R>,
    /// The start of a line whose end has not been read.
    line: Vec<u8>,
}

impl Tail {
    /// Starts at the current end of the file.
    fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::End(0))?;
        Ok(Self { file: BufReader::with_capacity(MAX_READ_BYTES, file), line: Vec::new() })
    }

    /// Prints the new lines in full on the lab's stderr, each after the node's id.
    fn show(&mut self, id: &str, has_ended: bool) {
        loop {
            let free = super::LINE_MAX - self.line.len() as u64;
            let read = (&mut self.file).take(free).read_until(b'\n', &mut self.line).unwrap_or(0) as u64;
            let is_complete = self.line.ends_with(b"\n") || read == free || has_ended;
            if self.line.is_empty() || !is_complete {
                return;
            }

            let _ = writeln!(io::stderr(), "{id}: {}", String::from_utf8_lossy(self.line.trim_ascii_end()));
            self.line.clear();
        }
    }
}

impl<R: Read> Tail<R> {
    /// Returns new lines, except blank ones. If the process `has_ended`, its last line needs no newline.
    fn lines(&mut self, has_ended: bool) -> Vec<String> {
        let mut lines = Vec::new();
        let bytes = self.file.fill_buf().unwrap_or_default();
        let mut from = 0;
        for end in memchr::memchr_iter(b'\n', bytes).chain([bytes.len()]) {
            // One byte beyond the limit shows that the line was truncated.
            let free = MAX_LINE_BYTES + 1 - self.line.len();
            self.line.extend_from_slice(&bytes[from..end.min(from + free)]);
            from = end + 1;

            if end < bytes.len() || has_ended {
                let text = String::from_utf8_lossy(&self.line[..self.line.len().min(MAX_LINE_BYTES)]);
                let more = if self.line.len() > MAX_LINE_BYTES { "…" } else { "" };
                let text = text.trim_end();
                if !text.is_empty() {
                    lines.push([text, more].concat());
                }
                self.line.clear();
            }
        }

        // The last iteration has skipped a newline that does not exist.
        self.file.consume(from - 1);
        lines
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
