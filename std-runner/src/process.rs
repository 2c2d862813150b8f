//! The node with its input and output buffers: the work done between two waits of the event loop.

use rumormill_core::data_type::Application;
use std::io;
use std::time::{Duration, Instant as Clock, SystemTime, UNIX_EPOCH};

use rumormill_core::{Instant, Member, Node, Now, Rejected, Skipped};
use rumormill_store::clock::since_boot;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::FileType;
use rustix::io::Errno;

use crate::backlog;
use crate::disk::{Disk, Write, Written};
use crate::first_line::{EXAMPLE, explain, without_mark};
use crate::input::{BLOCK, Lines, Next};
use crate::output::Output;
use crate::report::RateLimit;
use crate::standstill::{BEAT, Doing, Standstill};

/// Output is flushed at this size, even in the middle of an input block.
const FLUSH: usize = 256 << 10;

/// How many times the final messages are sent at end of input.
const FINAL_SENDS: usize = 5;

/// A node with its input and output. The waiting for input and for the disk is in [`crate::threads`].
pub(crate) struct Process<S: Application> {
    node: Node<S>,
    lines: Lines,
    out: Output,
    /// The [time since boot](since_boot) at the start.
    started: Duration,
    limit: RateLimit,
    standstill: Standstill,
    /// Whether clients may be waiting for replies, which is assumed unless stdin is a regular file.
    clients_wait: bool,
    /// The incarnation that was logged last.
    session: u64,
    /// The last block was large, so the next one has probably arrived already.
    more_is_likely: bool,
    disk: Disk,
    durable: bool,
    /// A batch that is due to be written.
    write: Option<Write>,
    /// Input is paused because the queue of staged changes is full.
    paused: bool,
    /// A wait for the disk timed out, so input does not pause again until a batch completes.
    slow: bool,
    /// Whether the hint for an invalid first line has been logged.
    has_logged_hint: bool,
    /// Whether the hint to pass `--workload` has been logged.
    has_logged_guess: bool,
}

/// Logs a rejected line. Before `init`, retries without a byte order mark and logs a hint for the user.
#[cold]
fn refused<S: Application>(
    node: &mut Node<S>,
    limit: &mut RateLimit,
    has_logged_hint: &mut bool,
    now: Now,
    (mut why, mut line): (Rejected, &[u8]),
) {
    if node.member().is_none() {
        if let Some(rest) = without_mark(line) {
            match node.handle_line(now, rest) {
                Ok(_) => return,
                Err(other) => (why, line) = (other, rest),
            }
        }
        if !std::mem::replace(has_logged_hint, true) {
            tracing::warn!("{}. Example: {EXAMPLE}", explain(&why, line));
        }
    }
    limit.rejected(&why, line);
}

impl<S: Application> Process<S> {
    #[must_use]
    pub(crate) fn new(node: Node<S>, max_line: usize, disk: Disk) -> Self {
        Process {
            session: node.session(),
            node,
            lines: Lines::new(max_line),
            out: Output::default(),
            started: since_boot(),
            limit: RateLimit::default(),
            standstill: Standstill::watch(),
            clients_wait: !is_file(),
            more_is_likely: false,
            durable: disk.is_on(),
            disk,
            write: None,
            paused: false,
            slow: false,
            has_logged_hint: false,
            has_logged_guess: false,
        }
    }

    /// Handles buffered lines and due timers, and writes the output. Lines that must wait for the disk are left for the
    /// next call.
    ///
    /// # Errors
    /// Writing failed, or the node cannot continue.
    pub(crate) fn handle_input(&mut self) -> io::Result<()> {
        let now = self.now();
        self.handle_lines(now)?;
        self.node.handle_timeout(now);
        self.transmit(now)?;
        self.flush()?;
        self.log_warnings();
        self.log_session()
    }

    /// Whether input is paused because the queue of staged changes is full.
    #[must_use]
    pub(crate) fn is_paused(&self) -> bool {
        self.paused
    }

    /// Whether the queue of staged changes is full.
    pub(crate) fn is_backlogged(&mut self) -> bool {
        self.durable && self.node.is_backlogged()
    }

    /// Records a wait for the disk, so that it is not mistaken for a suspension. `timed_out` means that it timed out.
    pub(crate) fn record_wait(&mut self, timed_out: bool) {
        self.slow |= timed_out;
        self.standstill.look(Doing::Blocked);
    }

    /// Returns the next batch if one is due.
    pub(crate) fn next_write(&mut self) -> Option<Write> {
        if !self.durable {
            return None;
        }
        let now = self.now();
        self.write.take().or_else(|| self.disk.next_write(&mut self.node, now))
    }

    /// Reports a batch's result to the node, and sends the replies and gossip that waited for it.
    ///
    /// # Errors
    /// The disk or stdout failed.
    pub(crate) fn handle_written(&mut self, written: Written) -> io::Result<()> {
        let now = self.now();
        self.slow = false;
        self.disk.handle_written(&mut self.node, now, written)?;
        self.transmit(now)?;
        self.flush()
    }

    /// Whether changes are still pending on a disk that is not full.
    #[must_use]
    pub(crate) fn is_waiting_for_disk(&self) -> bool {
        self.durable && self.node.is_waiting_for_disk() && !self.disk.is_full()
    }

    pub(crate) fn next_timer(&mut self) -> Option<Clock> {
        let remaining_us = self.node.poll_timeout()?.at.as_micros().saturating_sub(monotonic(self.started).as_micros());
        Some(Clock::now() + Duration::from_micros(remaining_us))
    }

    /// Logs a warning if the node had to bump its incarnation.
    ///
    /// # Errors
    /// The incarnation is at its maximum, so the process must exit.
    fn log_session(&mut self) -> io::Result<()> {
        if self.node.is_name_used_up() {
            return Err(io::Error::other(
                "a peer has seen this node id with the maximum incarnation, so peers would ignore this process; \
                 give the node another id",
            ));
        }
        let session = self.node.session();
        if session != self.session {
            tracing::warn!(
                session,
                before = self.session,
                "peers know a higher incarnation of this node; check for a clock set back or a duplicate node id"
            );
            self.session = session;
        }
        Ok(())
    }

    /// Returns the poll timeout, or `None` to block in `read` directly, which saves a system call per block.
    pub(crate) fn time_to_wait(&mut self) -> Option<Duration> {
        let timer = self.next_timer();
        if timer.is_none() && self.more_is_likely && !self.durable {
            return None;
        }
        self.more_is_likely = false;
        Some(timer.map_or(BEAT, |timer| timer.saturating_duration_since(Clock::now()).min(BEAT)))
    }

    /// Reads the available input after a poll. Returns false at end of input.
    ///
    /// # Errors
    /// Reading failed.
    pub(crate) fn read(&mut self, is_ready: bool) -> io::Result<bool> {
        if self.more_is_likely {
            let is_open = self.read_block()?;
            if self.was_suspended(Doing::Blocked) {
                self.drop_stale_input();
            }
            return Ok(is_open);
        }
        if self.was_suspended(Doing::Waiting) {
            self.drop_stale_input();
            return Ok(true);
        }
        if is_ready { self.read_block() } else { Ok(true) }
    }

    /// Whether the process was suspended since the last check, which makes queued lines stale. Before `init` no client
    /// is waiting, so nothing is stale.
    fn was_suspended(&mut self, doing: Doing) -> bool {
        self.standstill.look(doing) && self.clients_wait && self.node.member().is_some()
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

    #[inline]
    fn handle_lines(&mut self, now: Now) -> io::Result<()> {
        if self.durable && self.must_wait() {
            return Ok(());
        }
        loop {
            match self.lines.next_line() {
                Next::Line(line) => {
                    if let Err(why) = self.node.handle_line(now, line) {
                        refused(&mut self.node, &mut self.limit, &mut self.has_logged_hint, now, (why, line));
                    }
                }
                Next::TooLong => self.too_long(),
                Next::Stale => {}
                Next::More => return Ok(()),
            }
            if self.durable {
                // The line may have been `init`.
                let started = self.started;
                self.disk.recover(&mut self.node, || self::now(started))?;
                if self.must_wait() {
                    return self.transmit(now);
                }
            }
            self.transmit(now)?;
        }
    }

    /// Whether the next line must wait because a change in it could not be staged.
    fn must_wait(&mut self) -> bool {
        self.paused = self.node.is_backlogged() && {
            self.write = self.next_write();
            self.disk.is_busy() && !self.slow
        };
        self.paused
    }

    fn too_long(&mut self) {
        self.node.skipped(Skipped::TooLong, 1);
        self.limit.rejected(&Skipped::TooLong, b"");
    }

    /// Moves all pending messages into the output buffer.
    #[inline]
    fn transmit(&mut self, now: Now) -> io::Result<()> {
        // The output buffer grows, so it is never full.
        while let Ok(Some(_)) = self.node.poll_transmit(now, &mut self.out) {
            if self.out.len() > FLUSH {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Writes the output. After a suspension, completes a partly written line and drops the rest.
    fn flush(&mut self) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }
        let (mut written, mut end) = (0, self.out.len());
        if self.was_suspended(Doing::Handling) {
            end = self.drop_stale_output(written);
        }
        while written < end {
            written += write(&self.out.bytes()[written..end])?;
            if self.was_suspended(Doing::Blocked) {
                end = self.drop_stale_output(written);
            }
        }
        self.out.clear();
        Ok(())
    }

    /// After a suspension, drops unwritten output lines and queued input. Returns the new end of the output.
    #[cold]
    fn drop_stale_output(&mut self, written: usize) -> usize {
        let end = self.end_of_line(written);
        let late = memchr::memchr_iter(b'\n', &self.out.bytes()[end..]).count() as u64;
        self.node.skipped(Skipped::Stale, late);
        self.drop_stale_input();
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
    fn drop_stale_input(&mut self) {
        let lines = self.lines.discard() + backlog::discard(&mut Stdin { lines: &mut self.lines, since: Clock::now() });
        self.node.skipped(Skipped::Stale, lines);
        tracing::warn!(lines, "the process was suspended for more than 4 s; dropped the queued lines");
    }

    /// Logs each full table once, and the first `read` whose workload was unknown.
    fn log_warnings(&mut self) {
        if !self.has_logged_guess && self.node.member().is_some_and(Member::has_guessed_workload) {
            self.has_logged_guess = true;
            tracing::warn!(
                "a read arrived before the workload was known, and was answered as in broadcast. Other workloads need \
                 --workload g-counter, pn-counter or g-set, or the variable RUMORMILL_WORKLOAD"
            );
        }
        while let Some(bound) = self.node.poll_refusal() {
            tracing::warn!("refused, capacity exceeded (logged only once): {bound}");
        }
    }

    /// Handles a last line that has no newline.
    ///
    /// # Errors
    /// Writing failed.
    pub(crate) fn handle_last_line(&mut self) -> io::Result<()> {
        let now = self.now();
        match self.lines.rest() {
            Next::Line(line) => {
                if let Err(why) = self.node.handle_line(now, line) {
                    refused(&mut self.node, &mut self.limit, &mut self.has_logged_hint, now, (why, line));
                }
            }
            Next::TooLong => self.too_long(),
            Next::Stale | Next::More => {}
        }
        if self.durable {
            let started = self.started;
            self.disk.recover(&mut self.node, || self::now(started))?;
        }
        self.transmit(now)?;
        self.flush()
    }

    /// Pushes all pending rumors, since no timer will fire again.
    ///
    /// # Errors
    /// Writing failed, or the disk was too full for the last changes.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        if self.disk.is_full() {
            return Err(io::Error::other("the disk is full; the last changes were rejected"));
        }
        let now = self.now();
        self.transmit(now)?;
        // Losses can no longer be detected, so each message is sent several times.
        for _ in 0..FINAL_SENDS {
            self.node.finish(now);
            self.transmit(now)?;
        }
        self.log_warnings();
        tracing::info!(stats = ?self.node.stats(), "end of input");
        self.flush()
    }

    fn now(&self) -> Now {
        now(self.started)
    }
}

fn now(started: Duration) -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { at: monotonic(started), wall_us: Some(wall.as_micros() as u64) }
}

fn monotonic(started: Duration) -> Instant {
    Instant::from_micros(since_boot().saturating_sub(started).as_micros() as u64)
}

/// Whether stdin is a regular file.
fn is_file() -> bool {
    rustix::fs::fstat(rustix::stdio::stdin()).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file())
}

/// Stdin while its backlog is discarded.
struct Stdin<'a> {
    lines: &'a mut Lines,
    since: Clock,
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
        let room = self.lines.room();
        let len = usize::try_from(bytes).map_or(room.len(), |bytes| bytes.min(room.len()));
        let count = rustix::io::read(rustix::stdio::stdin(), &mut room[..len]).ok()?;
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
fn write(bytes: &[u8]) -> io::Result<usize> {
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
