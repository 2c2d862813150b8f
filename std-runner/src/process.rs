//! The work between two waits of the event loop: lines go into the node, and messages come out.

use std::io;
use std::time::{Duration, Instant as Clock, SystemTime, UNIX_EPOCH};

use rumormill_core::data_type::Application;
use rumormill_core::gossip::Cause;
use rumormill_core::{Instant, Member, Node, NodeIndex, Now, Skipped, Stats, Transmit};
use rumormill_store::clock::since_boot;
use rumormill_store::node::{Disk, Write, Written};

use crate::backpressure::Backpressure;
use crate::input::{Lines, Next};
use crate::restart::OldRequests;
use crate::stdio::Stdio;
use crate::warnings::Warnings;

/// Output is flushed at this size, even in the middle of an input block.
const FLUSH: usize = 256 << 10;

/// How many times the final messages are sent to running peers at end of input. The last time ignores a peer's window,
/// and sends everything beyond its last digest.
const FINAL_SENDS: usize = 5;

/// A node with its input and output. The waiting for input and for the disk is in [`crate::threads`].
pub(crate) struct Process<S: Application> {
    node: Node<S>,
    stdio: Stdio,
    warnings: Warnings,
    old_requests: OldRequests,
    /// The [time since boot](since_boot) at the start.
    started: Duration,
    disk: Disk,
    durable: bool,
    backpressure: Backpressure,
    /// Whether the log level includes each gossip message.
    logs_gossip: bool,
}

impl<S: Application> Process<S> {
    #[must_use]
    pub(crate) fn new(node: Node<S>, max_line: usize, disk: Disk) -> Self {
        Self {
            warnings: Warnings::new(node.incarnation()),
            old_requests: OldRequests::default(),
            node,
            stdio: Stdio::new(max_line),
            started: since_boot(),
            durable: disk.is_on(),
            disk,
            backpressure: Backpressure::default(),
            logs_gossip: tracing::enabled!(tracing::Level::DEBUG),
        }
    }

    /// Handles buffered lines and due timers, and writes the output. Lines that must wait for the disk are left for the
    /// next call.
    ///
    /// # Errors
    /// Writing failed, or the node cannot continue.
    pub(crate) fn handle_input(&mut self) -> io::Result<()> {
        let now = self.now();
        while !self.must_wait() && self.handle_line(now, Lines::next_line)? {}
        self.node.handle_timeout(now);
        self.transmit(now)?;
        self.stdio.flush(&mut self.node)?;
        Warnings::log_refusals(&mut self.node);
        self.warnings.log_incarnation(&self.node)
    }

    /// Passes a line to the node, and buffers its reply and gossip. Returns false if `next` has no complete line.
    #[inline(always)]
    fn handle_line(&mut self, now: Now, next: impl FnOnce(&mut Lines) -> Next<'_>) -> io::Result<bool> {
        match next(&mut self.stdio.lines) {
            Next::Line(line) if self.old_requests.is_old(line) => self.skip_old_request(),
            Next::Line(line) => {
                if let Err(why) = self.node.handle_line(now, line) {
                    self.warnings.handle_rejected(&self.node, why, line);
                }
            }
            Next::TooLong => self.warnings.report_too_long(&mut self.node),
            Next::Stale => {}
            Next::More => return Ok(false),
        }
        if self.durable {
            // The line may have been `init`.
            self.disk.recover(&mut self.node, || self::now(self.started))?;
        }
        self.transmit(now)?;
        Ok(true)
    }

    #[cold]
    fn skip_old_request(&mut self) {
        self.node.skipped(Skipped::Stale, 1);
        tracing::info!("skipped a request whose \"id\" shows that it was sent before init");
    }

    /// Moves all pending messages into the output buffer.
    #[inline]
    fn transmit(&mut self, now: Now) -> io::Result<()> {
        loop {
            // The cause is gone once its message is written.
            let cause = if self.logs_gossip { self.node.member().and_then(Member::next_cause) } else { None };

            // The output buffer grows, so it is never full.
            let Ok(Some(transmit)) = self.node.poll_transmit(now, &mut self.stdio.out) else { return Ok(()) };
            if let (Transmit::Gossip(peer), Some(cause)) = (transmit, cause) {
                self.log_gossip(peer, cause);
            }

            if self.stdio.out.len() > FLUSH {
                self.stdio.flush(&mut self.node)?;
            }
        }
    }

    #[cold]
    fn log_gossip(&self, peer: NodeIndex, cause: Cause) {
        if let Some(member) = self.node.member() {
            let [from, to] = [member.me(), peer].map(|node| member.id(node).escape_debug());
            tracing::debug!("{from} -> {to} {}", cause.name());
        }
    }

    /// Handles a last line that has no newline.
    ///
    /// # Errors
    /// Writing failed.
    pub(crate) fn handle_last_line(&mut self) -> io::Result<()> {
        self.handle_line(self.now(), Lines::rest)?;
        self.stdio.flush(&mut self.node)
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
        self.send_pending_push(now)?;
        self.send_final_messages(now)?;

        let unconfirmed_peers = self.node.member().map_or(0, Member::unconfirmed_peers);
        if unconfirmed_peers > 0 {
            // Losses can no longer be detected, so the messages are repeated. Only the last time is without a limit.
            for _ in 2..FINAL_SENDS {
                self.send_final_messages(now)?;
            }
            self.send_backlog(now)?;

            tracing::warn!(
                unconfirmed_peers,
                "the input ended before all peers had confirmed this node's data, so they may be missing \
                 acknowledged changes; keep stdin open until `stats` reports \"settled\": 1."
            );
        }

        Warnings::log_refusals(&mut self.node);
        let Stats { lines, errors_sent, gossip_messages_sent, gossip_messages_received, .. } = self.node.stats();
        tracing::info!(lines, errors_sent, gossip_messages_sent, gossip_messages_received, "end of input");
        self.stdio.flush(&mut self.node)
    }

    fn send_pending_push(&mut self, now: Now) -> io::Result<()> {
        if let Some(member) = self.node.member_mut() {
            member.push_now(now);
        }
        self.transmit(now)
    }

    fn send_final_messages(&mut self, now: Now) -> io::Result<()> {
        if let Some(member) = self.node.member_mut() {
            member.finish_input(now);
        }
        self.transmit(now)
    }

    fn send_backlog(&mut self, now: Now) -> io::Result<()> {
        if let Some(member) = self.node.member_mut() {
            member.finish_input_with_backlog(now);
        }
        self.transmit(now)
    }

    /// See [`Stdio::read`].
    pub(crate) fn read(&mut self, is_ready: bool) -> io::Result<bool> {
        self.stdio.read(&mut self.node, is_ready)
    }

    /// See [`Stdio::time_to_wait`].
    pub(crate) fn time_to_wait(&mut self) -> Option<Duration> {
        let timer = self.next_timer();
        self.stdio.time_to_wait(timer, !self.durable)
    }

    pub(crate) fn next_timer(&mut self) -> Option<Clock> {
        let remaining_us = self.node.poll_timeout()?.at.as_micros().saturating_sub(monotonic(self.started).as_micros());
        Some(Clock::now() + Duration::from_micros(remaining_us))
    }

    #[inline]
    fn must_wait(&mut self) -> bool {
        self.durable && self.backpressure.must_wait(&mut self.node, &mut self.disk, || now(self.started))
    }

    /// Whether input is paused because the queue of staged changes is full.
    #[must_use]
    pub(crate) fn is_paused(&self) -> bool {
        self.backpressure.is_paused
    }

    /// Whether the queue of staged changes is full.
    pub(crate) fn is_backlogged(&mut self) -> bool {
        self.durable && self.node.is_backlogged()
    }

    /// Records a wait for the disk.
    pub(crate) fn record_wait(&mut self) {
        self.stdio.record_wait();
    }

    /// Records that the disk did not catch up during a wait.
    pub(crate) fn record_backlog_timeout(&mut self) {
        self.backpressure.has_timed_out = true;
    }

    /// Returns the next batch if one is due.
    pub(crate) fn next_write(&mut self) -> Option<Write> {
        if !self.durable {
            return None;
        }
        let now = self.now();
        self.backpressure.write.take().or_else(|| self.disk.next_write(&mut self.node, now))
    }

    /// Reports a batch's result to the node, and sends the replies and gossip that waited for it.
    ///
    /// # Errors
    /// The disk or stdout failed.
    pub(crate) fn handle_written(&mut self, written: Written) -> io::Result<()> {
        let now = self.now();
        self.backpressure.has_timed_out = false;
        self.disk.handle_written(&mut self.node, now, written)?;
        self.transmit(now)?;
        self.stdio.flush(&mut self.node)
    }

    /// Whether changes are still pending on a disk that is not full.
    #[must_use]
    pub(crate) fn is_waiting_for_disk(&self) -> bool {
        self.durable && self.node.is_waiting_for_disk() && !self.disk.is_full()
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
