//! The event loop, which waits for input, timers and the disk.
//!
//! Without a data directory there is one thread. With one, two threads take turns (the *leader/followers* pattern). The
//! leader waits for input and handles it. When a batch is due, the leader hands its role to the other thread, writes
//! the batch, and sends the replies that waited for it. No thread wake-up lies between a change and its
//! acknowledgement, and a slow disk blocks neither reads nor gossip.
//!
//! There are two exceptions: input pauses briefly while the queue of staged changes is full, and at end of input the
//! process waits until all changes are durable.

use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsFd as _;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use rumormill_core::Node;
use rumormill_core::data_type::Application;
use rumormill_store::node::{Disk, Write};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::process::Process;

/// How long input pauses for a slow disk before changes are rejected.
const BACKLOG_TIMEOUT: Duration = Duration::from_millis(1_000);
/// On shutdown, how often the process checks whether remote changes are due for the disk.
const SHUTDOWN_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Drives a node on stdin and stdout until stdin ends or stdout is closed.
///
/// Reads large blocks, handles all complete lines in each, and writes once per block. At end of input, it handles a
/// last line without a newline and pushes pending rumors. Lines queued during a suspension are dropped (see
/// `standstill.rs`).
///
/// # Errors
/// Reading or writing failed. A closed stdout is not an error.
pub fn run<S: Application>(node: Node<S>, max_line: usize, disk: Disk) -> io::Result<()>
where
    Node<S>: Send,
{
    crate::platform::make_stdin_pollable()?;

    let signal = if disk.is_on() { Some(nonblocking_pipe()?) } else { None };
    let shared =
        Shared { process: Process::new(node, max_line, disk), has_leader: false, is_exiting: false, polls_until: None };
    let threads = Threads { shared: Mutex::new(shared), change: Condvar::new(), signal };

    let result = if threads.signal.is_some() { run_on_two_threads(&threads) } else { threads.take_turns() };
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

fn run_on_two_threads<S: Application>(threads: &Threads<S>) -> io::Result<()>
where
    Node<S>: Send,
{
    thread::scope(|scope| {
        let second = thread::Builder::new().name("second".into()).spawn_scoped(scope, || threads.take_turns())?;
        let first_result = threads.take_turns();

        // Only test builds survive a panic, and the panic hook has already reported it.
        let second_result = second.join().unwrap_or_else(|_| Err(io::Error::other("a thread has panicked")));
        first_result.and(second_result)
    })
}

fn nonblocking_pipe() -> io::Result<(PipeReader, PipeWriter)> {
    let (reader, writer) = io::pipe()?;
    rustix::io::ioctl_fionbio(&reader, true)?;
    rustix::io::ioctl_fionbio(&writer, true)?;
    Ok((reader, writer))
}

struct Shared<S: Application> {
    process: Process<S>,
    /// Whether a thread is currently the leader.
    has_leader: bool,
    /// Tells both threads to exit.
    is_exiting: bool,
    /// When the leader's poll times out.
    polls_until: Option<Instant>,
}

struct Threads<S: Application> {
    shared: Mutex<Shared<S>>,
    /// Signalled when the leader role is free, a batch completes, or the process is exiting.
    change: Condvar,
    /// A pipe that wakes the leader to recheck its timers. `None` with a single thread.
    signal: Option<(PipeReader, PipeWriter)>,
}

type Guard<'a, S> = MutexGuard<'a, Shared<S>>;

/// A guard that stops the other thread when this one exits for any reason.
struct ExitGuard<'a, S: Application>(&'a Threads<S>);

impl<S: Application> Drop for ExitGuard<'_, S> {
    fn drop(&mut self) {
        self.0.lock().is_exiting = true;
        self.0.change.notify_all();
        self.0.wake_leader();
    }
}

impl<S: Application> Threads<S> {
    fn lock(&self) -> Guard<'_, S> {
        // A panic aborts the process, so poisoning is ignored.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_leader(&self) {
        if let Some((_, writer)) = &self.signal {
            // This fails only if the pipe is full, in which case it is already readable.
            let _ = rustix::io::write(writer, &[0]);
        }
    }

    /// Alternates between the roles of leader and writer.
    fn take_turns(&self) -> io::Result<()> {
        let _exit_guard = ExitGuard(self);
        let mut shared = self.lock();
        loop {
            while shared.has_leader && !shared.is_exiting {
                shared = self.change.wait(shared).unwrap_or_else(PoisonError::into_inner);
            }
            if shared.is_exiting {
                return Ok(());
            }

            shared.has_leader = true;
            let Some(write) = self.main_loop(shared)? else { return Ok(()) };
            shared = self.write_batches(write)?;
        }
    }

    /// Handles input until a batch is due, then gives up the leader role and returns the batch. Returns `None` on exit.
    fn main_loop<'a>(&'a self, mut shared: Guard<'a, S>) -> io::Result<Option<Write>> {
        loop {
            if !shared.process.is_paused() {
                let mut is_ready = true;
                if let Some(max_wait) = shared.process.time_to_wait() {
                    shared.polls_until = Some(Instant::now() + max_wait);
                    // Unlock, so that the other thread can complete its batch during the wait.
                    drop(shared);
                    is_ready = self.wait_for_input(max_wait)?;
                    shared = self.lock();
                    shared.polls_until = None;
                }
                if shared.is_exiting {
                    return Ok(None);
                }

                let is_open = shared.process.read(is_ready)?;
                if !is_open {
                    self.shut_down(shared)?;
                    return Ok(None);
                }
            }

            shared.process.handle_input()?;

            if let Some(write) = shared.process.next_write() {
                shared.has_leader = false;
                drop(shared);
                self.change.notify_all();
                return Ok(Some(write));
            }

            if shared.process.is_paused() {
                shared = self.wait_for_capacity(shared);
            }
        }
    }

    /// Writes batches until none is due, while the other thread leads.
    fn write_batches(&self, mut write: Write) -> io::Result<Guard<'_, S>> {
        loop {
            let written = write.run();
            let mut shared = self.lock();
            shared.process.handle_written(written)?;

            if let Some(next) = shared.process.next_write() {
                write = next;
                self.change.notify_all();
                continue;
            }

            // A newly durable change may have armed a timer.
            if let Some(polls_until) = shared.polls_until
                && let Some(timer) = shared.process.next_timer()
                && timer < polls_until
            {
                self.wake_leader();
            }
            self.change.notify_all();
            return Ok(shared);
        }
    }

    /// Waits until more changes can be staged, or the timeout expires.
    fn wait_for_capacity<'a>(&self, shared: Guard<'a, S>) -> Guard<'a, S> {
        let is_full = |shared: &mut Shared<S>| shared.process.is_backlogged() && !shared.is_exiting;
        let (mut shared, result) =
            self.change.wait_timeout_while(shared, BACKLOG_TIMEOUT, is_full).unwrap_or_else(PoisonError::into_inner);
        shared.process.record_wait();
        if result.timed_out() {
            shared.process.record_backlog_timeout();
        }
        shared
    }

    /// At end of input, handles the last line and writes batches until everything is durable.
    fn shut_down(&self, mut shared: Guard<'_, S>) -> io::Result<()> {
        let since = Instant::now();
        while shared.process.is_backlogged() && since.elapsed() < BACKLOG_TIMEOUT {
            shared = self.drive_disk(shared)?;
        }

        shared.process.handle_last_line()?;

        while shared.process.is_waiting_for_disk() && !shared.is_exiting {
            shared = self.drive_disk(shared)?;
        }
        shared.process.finish()
    }

    /// Writes the next batch if one is due, or else waits briefly.
    fn drive_disk<'a>(&self, mut shared: Guard<'a, S>) -> io::Result<Guard<'a, S>> {
        if let Some(write) = shared.process.next_write() {
            let written = write.run();
            shared.process.handle_written(written)?;
            return Ok(shared);
        }

        let (mut shared, _) =
            self.change.wait_timeout(shared, SHUTDOWN_POLL_INTERVAL).unwrap_or_else(PoisonError::into_inner);
        shared.process.record_wait();
        Ok(shared)
    }

    /// Waits for input or a wake-up. Returns true if stdin is readable or closed.
    fn wait_for_input(&self, max_wait: Duration) -> io::Result<bool> {
        let stdin = rustix::stdio::stdin();
        // Without a pipe the second slot is a placeholder and is not polled.
        let signal = self.signal.as_ref().map_or(stdin, |(reader, _)| reader.as_fd());
        let mut fds = [PollFd::from_borrowed_fd(stdin, PollFlags::IN), PollFd::from_borrowed_fd(signal, PollFlags::IN)];
        let polled = if self.signal.is_some() { 2 } else { 1 };
        let fds = &mut fds[..polled];

        let timeout = Timespec { tv_sec: max_wait.as_secs() as i64, tv_nsec: i64::from(max_wait.subsec_nanos()) };
        match poll(fds, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        let was_woken = fds.get(1).is_some_and(|signal| !signal.revents().is_empty());
        if was_woken {
            // Any wake-ups that remain only end the next poll early.
            let _ = rustix::io::read(signal, &mut [0; 64]);
        }
        Ok(!fds[0].revents().is_empty())
    }
}
