//! Writes to the stdin of a process without blocking, and observes whether the process reads it.

use std::io::{self, PipeReader, Read as _, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use rustix::io::{ioctl_fionbio, ioctl_fionread};

/// The maximum number of bytes of unread input that are inspected.
const MAX_UNREAD_BYTES: u64 = 1 << 20;

pub(super) struct Stdin {
    /// `None` once the pipe is closed.
    lines: Option<Sender<Vec<u8>>>,
    reader: PipeReader,
    written_bytes: Arc<AtomicU64>,
    read_bytes: u64,
    last_read: Option<Instant>,
}

impl Stdin {
    /// Also returns the process's end of the pipe.
    pub(super) fn open() -> io::Result<(Self, PipeReader)> {
        let (reader, mut writer) = io::pipe()?;
        let (lines, queue) = mpsc::channel::<Vec<u8>>();
        let written_bytes = Arc::new(AtomicU64::new(0));
        let theirs = reader.try_clone()?;

        let written = Arc::clone(&written_bytes);
        thread::spawn(move || {
            for line in queue {
                if writer.write_all(&line).is_err() {
                    return;
                }
                written.fetch_add(line.len() as u64, Ordering::SeqCst);
            }
        });
        Ok((Self { lines: Some(lines), reader, written_bytes, read_bytes: 0, last_read: None }, theirs))
    }

    pub(super) fn send(&self, line: Vec<u8>) {
        if let Some(lines) = &self.lines {
            // The writer thread stops only after a failed write. `self.reader` keeps the pipe open even if the process
            // has exited, so an exit causes no such failure: it is detected at the end of stdout.
            let _ = lines.send(line);
        }
    }

    /// Records whether the process has read anything since the last call.
    pub(super) fn poll(&mut self) {
        // In this order, a concurrent write can only make the result too low.
        let written = self.written_bytes.load(Ordering::SeqCst);
        let read = written.saturating_sub(ioctl_fionread(&self.reader).unwrap_or(written));
        if read > self.read_bytes {
            self.read_bytes = read;
            self.last_read = Some(Instant::now());
        }
    }

    /// Waits until this many bytes in all have been written to the pipe.
    #[cfg(test)]
    pub(super) fn wait_until_written(&self, bytes: u64) {
        while self.written_bytes.load(Ordering::SeqCst) < bytes {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// The time since the process last read. `None` if it never did.
    pub(super) fn idle(&mut self) -> Option<Duration> {
        self.poll();
        self.last_read.map(|at| at.elapsed())
    }

    /// Closes the pipe once the queued input is written.
    pub(super) fn finish(&mut self) {
        self.lines = None;
    }

    /// Closes the pipe, and returns the input that the process has not read.
    pub(super) fn close(&mut self) -> Vec<u8> {
        let mut unread = Vec::new();
        // The process shares the non-blocking mode, so the stdin of one that is reading must stay unchanged.
        let has_unread = ioctl_fionread(&self.reader).is_ok_and(|bytes| bytes > 0);
        if has_unread && let Ok(()) = ioctl_fionbio(&self.reader, true) {
            // The read ends with `WouldBlock` once the pipe is empty.
            let _ = (&self.reader).take(MAX_UNREAD_BYTES).read_to_end(&mut unread);
        }

        self.lines = None;
        unread
    }
}
