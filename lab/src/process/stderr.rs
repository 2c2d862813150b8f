//! Copies a node's stderr to its log file, and follows that file.
//!
//! Stderr is a pipe, as in Maelstrom. A thread empties it, so that the node never blocks for long. The lab also empties
//! it before each read of the file, so it sees whatever the node logged before a message when it reads that message.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, PipeReader, PipeWriter, Read, Seek as _, SeekFrom, Take, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::ioctl_fionbio;

use super::log_file::LogFile;

/// The rest of a longer line is only in the file.
const MAX_LINE_BYTES: usize = 1_000;
/// Limits the time for which a node that floods its stderr can delay the lab.
const MAX_READ_BYTES: usize = 32 << 10;
/// The usual capacity of a pipe, so that one read empties it.
const PIPE_BYTES: usize = 64 << 10;
/// Linux lets a process enlarge its pipe to this size.
const MAX_PIPE_BYTES: usize = 1 << 20;
/// While this many bytes wait for a slow terminal, the pipe is not read. That delays the node, but not the lab.
const MAX_UNSHOWN_BYTES: usize = 4 << 20;
/// The longest delay until a line is shown, if the lab and not the thread has copied it.
const SHOW_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

pub(super) struct Stderr {
    pipe: Arc<Pipe>,
    tail: Tail,
}

impl Stderr {
    /// Appends to the file `log`, which keeps `head_bytes` before it omits any, and also returns the process's end of
    /// the pipe. With `shown_as`, each line is also printed on the lab's stderr, after that name.
    pub(super) fn open(log: &Path, head_bytes: u64, shown_as: Option<String>) -> io::Result<(Self, PipeWriter)> {
        let file = LogFile::open(log, head_bytes)?;
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&reader, true)?;
        let sinks = Sinks { file, unshown: shown_as.is_some().then(Vec::new), buffer: vec![0; PIPE_BYTES] };
        let pipe = Arc::new(Pipe { reader, sinks: Mutex::new(sinks) });

        let stderr = Self { pipe: Arc::clone(&pipe), tail: Tail::open(log, head_bytes)? };
        thread::spawn(move || pipe.copy_all(shown_as.as_deref()));
        Ok((stderr, writer))
    }

    /// Brings the log file up to date.
    fn flush(&self) {
        self.pipe.copy();
    }

    /// The end of what this process has printed.
    pub(super) fn recent(&self) -> String {
        self.flush();
        self.pipe.lock().file.recent()
    }

    /// Completes the log file. It gets nothing that the process prints later.
    pub(super) fn close_log(&self) {
        for _ in 0..MAX_PIPE_BYTES / PIPE_BYTES {
            self.flush();
        }
        self.pipe.lock().file.close();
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
    /// The lock keeps the bytes in order.
    sinks: Mutex<Sinks>,
}

struct Sinks {
    file: LogFile,
    /// What has yet to be shown, if the user wants to see it.
    unshown: Option<Vec<u8>>,
    buffer: Vec<u8>,
}

impl Pipe {
    fn lock(&self) -> MutexGuard<'_, Sinks> {
        self.sinks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Moves the pipe's content to the file, without waiting for more. Returns whether the pipe is still open.
    fn copy(&self) -> bool {
        let Sinks { file, unshown, buffer } = &mut *self.lock();
        if unshown.as_ref().is_some_and(|unshown| unshown.len() >= MAX_UNSHOWN_BYTES) {
            return true;
        }

        match (&self.reader).read(buffer) {
            Ok(read) => {
                file.append(&buffer[..read]);
                if let Some(unshown) = unshown {
                    unshown.extend_from_slice(&buffer[..read]);
                }
                read > 0
            }
            Err(error) => matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted),
        }
    }

    /// Copies until all writers have exited.
    fn copy_all(&self, shown_as: Option<&str>) {
        let mut is_open = true;
        while is_open {
            let timeout = shown_as.is_some().then_some(&SHOW_INTERVAL);
            // An interrupted wait only leads to an early read.
            let _ = poll(&mut [PollFd::new(&self.reader, PollFlags::IN)], timeout);

            is_open = self.copy();
            if let Some(id) = shown_as {
                self.show(id, !is_open);
            }
        }
    }

    /// Prints the new complete lines on the lab's stderr, each after the node's id. A line that fills the buffer is
    /// printed in parts.
    fn show(&self, id: &str, has_ended: bool) {
        let lines: Vec<u8> = {
            let Some(unshown) = &mut self.lock().unshown else { return };
            let complete = memchr::memrchr(b'\n', unshown).map_or(0, |newline| newline + 1);
            let is_blocked = unshown.len() - complete >= MAX_UNSHOWN_BYTES;
            let length = if has_ended || is_blocked { unshown.len() } else { complete };
            unshown.drain(..length).collect()
        };

        for line in String::from_utf8_lossy(&lines).lines() {
            let _ = writeln!(io::stderr(), "{id}: {}", line.trim_end());
        }
    }
}

struct Tail<R = Take<File>> {
    file: BufReader<R>,
    /// The start of a line whose end has not been read.
    line: Vec<u8>,
}

impl Tail {
    /// Follows the file from its current end up to the offset `until`.
    fn open(path: &Path, until: u64) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let from = file.seek(SeekFrom::End(0))?;
        let file = BufReader::with_capacity(MAX_READ_BYTES, file.take(until.saturating_sub(from)));
        Ok(Self { file, line: Vec::new() })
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
