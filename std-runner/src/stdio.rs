//! Reads blocks from stdin and writes blocks to stdout. Drops the lines that a suspension has made stale.

use std::io;
use std::time::{Duration, Instant};

use rumormill_core::data_type::Application;
use rumormill_core::{Node, Skipped};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::FileType;
use rustix::io::Errno;

use crate::backlog;
use crate::input::{BLOCK, Lines};
use crate::output::Output;
use crate::standstill::{Activity, BEAT, Standstill};

/// The buffers of stdin and stdout.
pub(crate) struct Stdio {
    pub(crate) lines: Lines,
    pub(crate) out: Output,
    standstill: Standstill,
    /// Whether clients may be waiting for replies, which is assumed unless stdin is a regular file.
    clients_wait: bool,
    /// The last block was large, so the next one has probably arrived already.
    more_is_likely: bool,
}

impl Stdio {
    pub(crate) fn new(max_line: usize) -> Self {
        Self {
            lines: Lines::new(max_line),
            out: Output::default(),
            standstill: Standstill::watch(),
            clients_wait: !is_stdin_regular_file(),
            more_is_likely: false,
        }
    }

    /// Returns the poll timeout, or `None` to block in `read` directly, which saves a system call per block.
    pub(crate) fn time_to_wait(&mut self, timer: Option<Instant>, may_block: bool) -> Option<Duration> {
        if timer.is_none() && self.more_is_likely && may_block {
            return None;
        }

        self.more_is_likely = false;
        Some(timer.map_or(BEAT, |timer| timer.saturating_duration_since(Instant::now()).min(BEAT)))
    }

    /// Records a wait for the disk, so that it is not mistaken for a suspension.
    pub(crate) fn record_wait(&mut self) {
        self.standstill.look(Activity::Blocked);
    }

    /// Reads the available input after a poll. Returns false at end of input.
    ///
    /// # Errors
    /// Reading failed.
    pub(crate) fn read(&mut self, node: &mut Node<impl Application>, is_ready: bool) -> io::Result<bool> {
        if self.more_is_likely {
            // The poll was skipped, so this read can block.
            let is_open = self.read_block()?;
            if self.detect_suspension(node, Activity::Blocked) {
                self.drop_stale_input(node);
            }
            return Ok(is_open);
        }

        if self.detect_suspension(node, Activity::Waiting) {
            self.drop_stale_input(node);
            return Ok(true);
        }

        if is_ready { self.read_block() } else { Ok(true) }
    }

    /// Whether the process was suspended since the last check, which makes queued lines stale. Before `init` no client
    /// is waiting, so nothing is stale.
    fn detect_suspension(&mut self, node: &Node<impl Application>, activity: Activity) -> bool {
        let was_suspended = self.standstill.look(activity);
        was_suspended && self.clients_wait && node.member().is_some()
    }

    /// Reads a block. Returns false at end of input.
    fn read_block(&mut self) -> io::Result<bool> {
        self.more_is_likely = false;
        match rustix::io::read(rustix::stdio::stdin(), self.lines.room()) {
            Ok(0) => return Ok(false),
            Ok(count) => {
                self.lines.filled(count);
                self.more_is_likely = count >= BLOCK / 4;
            }
            // Another process sharing stdin may have made it non-blocking and consumed the input.
            Err(Errno::INTR | Errno::AGAIN) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    /// Writes the output. After a suspension, completes a partly written line and drops the rest.
    pub(crate) fn flush(&mut self, node: &mut Node<impl Application>) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }

        let mut written = 0;
        let mut end = self.out.len();
        if self.detect_suspension(node, Activity::Handling) {
            end = self.drop_stale_output(node, written);
        }

        while written < end {
            let count = write_stdout(&self.out.bytes()[written..end])?;
            written += count;
            if self.detect_suspension(node, Activity::Blocked) {
                end = self.drop_stale_output(node, written);
            }
        }

        self.out.clear();
        Ok(())
    }

    /// After a suspension, drops unwritten output lines and queued input. Returns the new end of the output.
    #[cold]
    fn drop_stale_output(&mut self, node: &mut Node<impl Application>, written: usize) -> usize {
        let end = self.end_of_line(written);
        let late = memchr::memchr_iter(b'\n', &self.out.bytes()[end..]).count() as u64;
        node.skipped(Skipped::Stale, late);

        self.drop_stale_input(node);
        end
    }

    /// Returns the end of the line that contains offset `written`, or `written` itself at a line boundary.
    fn end_of_line(&self, written: usize) -> usize {
        let out = self.out.bytes();
        if written == 0 || out[written - 1] == b'\n' {
            return written;
        }
        memchr::memchr(b'\n', &out[written..]).map_or(out.len(), |at| written + at + 1)
    }

    /// After a suspension, drops the input that is already readable.
    #[cold]
    fn drop_stale_input(&mut self, node: &mut Node<impl Application>) {
        let buffered = self.lines.discard();
        let unread = backlog::discard(&mut Stdin { lines: &mut self.lines, since: Instant::now() });

        let lines = buffered + unread;
        node.skipped(Skipped::Stale, lines);
        tracing::warn!(lines, "the process was suspended for more than 4 s; dropped the queued lines");
    }
}

fn is_stdin_regular_file() -> bool {
    rustix::fs::fstat(rustix::stdio::stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file())
}

/// Stdin while its backlog is discarded.
struct Stdin<'a> {
    lines: &'a mut Lines,
    since: Instant,
}

impl backlog::Pipe for Stdin<'_> {
    fn elapsed(&self) -> Duration {
        self.since.elapsed()
    }

    fn wait(&mut self, timeout: Duration) {
        wait_for_input(timeout);
    }

    fn readable(&self) -> u64 {
        rustix::io::ioctl_fionread(rustix::stdio::stdin()).unwrap_or(0)
    }

    fn discard(&mut self, bytes: u64) -> Option<u64> {
        let free = self.lines.room();
        let len = usize::try_from(bytes).map_or(free.len(), |bytes| bytes.min(free.len()));
        let count = rustix::io::read(rustix::stdio::stdin(), &mut free[..len]).ok()?;

        self.lines.filled(count);
        Some(self.lines.discard())
    }
}

/// Waits until stdin is readable or the timeout expires.
fn wait_for_input(max_wait: Duration) {
    let timeout = Timespec { tv_sec: max_wait.as_secs() as i64, tv_nsec: i64::from(max_wait.subsec_nanos()) };
    let _ = poll(&mut [PollFd::new(&rustix::stdio::stdin(), PollFlags::IN)], Some(&timeout));
}

/// Blocks until stdout accepts some of the bytes. Returns the number written.
fn write_stdout(bytes: &[u8]) -> io::Result<usize> {
    match rustix::io::write(rustix::stdio::stdout(), bytes) {
        Ok(count) => Ok(count),
        Err(Errno::INTR) => Ok(0),
        Err(Errno::AGAIN) => {
            let stdout = rustix::stdio::stdout();
            let mut fds = [PollFd::new(&stdout, PollFlags::OUT)];
            match poll(&mut fds, None) {
                Ok(_) | Err(Errno::INTR) => Ok(0),
                Err(error) => Err(error.into()),
            }
        }
        Err(error) => Err(error.into()),
    }
}
