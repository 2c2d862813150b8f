//! The buffers of a connection, which travel to the replica task and back once per batch of commands.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumormill_core::Member;
use rumormill_core::storage::Heap;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::budget::CONNECTION_BYTES;
use super::clients::Profile;
use super::context::Shared;
use super::parser::Requests;
use super::session::{Pause, Session};
use crate::memory::pool::{Direction, Reservation, Turn};
use crate::replica::{Job, JobContext};

/// The first size of the input buffer.
const INPUT_BYTES_MIN: usize = 4 << 10;
/// The input buffer grows to this size while reads fill it, and further only for a single large request.
pub(super) const READ_AHEAD_BYTES: usize = 64 << 10;
/// The largest step by which the input buffer grows.
const INPUT_GROWTH_BYTES_MAX: usize = 1 << 20;
/// A busy connection keeps buffers up to this size, unless the pool is tight.
const RETAINED_BYTES_MAX: usize = 512 << 10;
/// The output that needs nothing from the pool.
const OWN_OUTPUT_BYTES: usize = CONNECTION_BYTES / 2;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) requests: Requests,
    pub(super) session: Session,
    /// What the replies wait for, if the primary's writes are confirmed.
    pub(super) confirmation: Option<oneshot::Receiver<()>>,
    /// What a `WAIT` counts in that case.
    pub(super) copies: Option<watch::Receiver<Vec<u64>>>,
    /// For the replies, and for everything else.
    output: Reservation,
    reservation: Reservation,
    /// What the next command has waited for.
    pub(super) grant: Option<Reservation>,
    /// Lets the current request or transaction grow in a crowded pool.
    pub(super) turn: Option<Turn>,
    growing_since: Option<Instant>,
    /// In primary mode, becomes true when the term in which the client has connected ends.
    stops: watch::Receiver<bool>,
    /// The way back to the connection. The channel closes if the replica task drops the batch.
    connection: mpsc::Sender<Box<Self>>,
}

impl Batch {
    pub(super) fn new(
        shared: &Arc<Shared>,
        profile: &Arc<Profile>,
        stops: watch::Receiver<bool>,
    ) -> (Box<Self>, mpsc::Receiver<Box<Self>>) {
        let (connection, returns) = mpsc::channel(1);
        let (session, reservation) = (Session::new(shared), profile.reservation(&shared.pool, Direction::Input));
        let output = Reservation::new(&shared.pool, Direction::Output);
        let (requests, confirmation, copies) = (Requests::default(), None, None);
        (
            Box::new(Self {
                requests,
                session,
                confirmation,
                copies,
                output,
                reservation,
                grant: None,
                turn: None,
                growing_since: None,
                stops,
                connection,
            }),
            returns,
        )
    }

    fn memory(&self) -> usize {
        self.requests.memory() + self.session.memory()
    }

    /// Records the current size of the buffers in the pool.
    pub(super) fn account(&mut self) {
        // Large replies count in full, as they will in the outbox.
        self.output.set(Some(self.session.replies.bytes.capacity()).filter(|it| *it > CONNECTION_BYTES).unwrap_or(0));
        self.reservation.set(self.reserved_with(0));
    }

    /// The size of `reservation` after the input buffer has grown.
    fn reserved_with(&self, growth: usize) -> usize {
        (self.memory() + growth).saturating_sub(CONNECTION_BYTES + self.output.bytes())
    }

    /// A large argument is reserved as a whole. Otherwise many clients could each get a part, and none could finish.
    fn input_growth(&mut self) -> usize {
        let capacity = self.requests.input().capacity();
        let awaited = self.requests.awaited_len().filter(|len| *len > READ_AHEAD_BYTES);
        let missing = awaited.map_or(0, |len| (len + INPUT_BYTES_MIN).saturating_sub(capacity));
        capacity.clamp(INPUT_BYTES_MIN, INPUT_GROWTH_BYTES_MAX).max(missing)
    }

    /// Whether an unfinished request or transaction has to wait for its turn before more of it is read.
    pub(super) fn needs_turn(&mut self) -> bool {
        let is_full = self.requests.input().len() == self.requests.input().capacity();
        let grows = is_full && self.requests.is_incomplete() && !self.requests.is_skipping();
        let growth = if grows { self.input_growth() } else { 0 };
        // Such a request holds next to nothing while it waits for all of its memory.
        let is_reserved_at_once = || self.reserved() <= 2 * READ_AHEAD_BYTES && self.requests.is_size_known();
        (grows && !is_reserved_at_once() || self.session.queued().is_some())
            && self.turn.is_none()
            && self.reservation.is_crowded(self.reserved_with(growth), &mut self.growing_since)
    }

    /// Like [`Batch::reserve_input`] after it has failed, but waits for other clients to return memory.
    pub(super) async fn await_input_memory(&mut self, timeout: Duration) -> bool {
        self.session.shrink();
        self.account();
        let growth = self.input_growth();
        self.reserve_input(false)
            || self.reservation.wait_for(self.reserved_with(growth), timeout).await && self.reserve_input(false)
    }

    /// Releases large buffers between two requests.
    pub(super) fn trim(&mut self) {
        let memory = self.memory();
        if memory > RETAINED_BYTES_MAX || memory > CONNECTION_BYTES && self.reservation.pool().is_tight() {
            return self.release();
        }
        self.account();
    }

    /// Releases all memory that is not in use.
    pub(super) fn release(&mut self) {
        self.requests.shrink();
        self.session.shrink();
        self.account();
    }

    /// Whether an open transaction takes memory from the pool.
    pub(super) fn has_large_transaction(&self) -> bool {
        self.reserved() > 0 && self.session.queued().is_some()
    }

    /// The bytes that the buffers take from the pool.
    pub(super) fn reserved(&self) -> usize {
        self.output.bytes() + self.reservation.bytes()
    }

    /// Makes sure that the input buffer has free space. Returns false if the pool is exhausted. `is_busy` means that
    /// the previous read has filled the buffer.
    pub(super) fn reserve_input(&mut self, is_busy: bool) -> bool {
        let is_tight = || self.session.shared.pool.is_tight();
        let input = self.requests.input();
        let capacity = input.capacity();
        if input.len() < capacity && !(is_busy && capacity < READ_AHEAD_BYTES && !is_tight()) {
            return true;
        }
        let growth = self.input_growth();
        let fits = self.reservation.try_set(self.reserved_with(growth));
        if fits {
            let input = self.requests.input();
            input.reserve_exact(capacity + growth - input.len());
        }
        fits
    }
}

impl Job for Batch {
    fn run(&mut self, node: &mut JobContext<'_>) {
        // Checked here, because a batch can wait in a queue until after the hand-over has begun.
        if node.status.role.is_on() {
            self.session.client.is_closing |= *self.stops.borrow() || node.quorum.is_deposed();
            if self.session.client.is_closing || node.now.at.as_micros() > node.status.role.lease_us.load(Relaxed) {
                self.session.pause = Some(Pause::FeatureLevel);
                return;
            }
        }
        // Batches run one at a time, so two of them never count on the same free memory.
        let reserved = self.session.unfinished_memory().min(self.reservation.bytes());
        let (pool, granted) = (self.reservation.pool(), self.grant.as_ref().map_or(0, Reservation::bytes));
        let free = pool.uncontended(Direction::Output);
        let own = OWN_OUTPUT_BYTES + reserved + granted;
        self.session.replies.limit = own + free + self.output.bytes();
        self.session.queue_limit = own + pool.free_for(Direction::Input) + pool.withheld();
        self.session.input_bytes = self.reservation.bytes();
        let queued = self.session.queued();
        self.session.run_batch(&mut self.requests, node);
        if self.session.queued() > queued && self.session.unfinished_memory() > self.session.queue_limit {
            self.requests.release_executed();
        }
        if self.growing_since.is_some() && self.session.queued() < queued.or(Some(0)) {
            (self.turn, self.growing_since) = (None, None);
        }
        self.grant.take_if(|_| self.session.attempts.awaited_bytes == 0);
        self.confirmation = node.quorum.end_batch(!self.session.replies.bytes.is_empty(), node.member);
        self.copies = self.session.pause.and_then(|_| node.quorum.copies());
        let replies = &mut self.session.replies.bytes;
        if replies.capacity() > RETAINED_BYTES_MAX {
            replies.shrink_to_fit();
        }
        // A large request must not wait for the disk beside the copies of its value.
        if self.requests.memory() > RETAINED_BYTES_MAX
            && self.requests.peek().is_none()
            && !self.requests.is_incomplete()
        {
            self.requests = Requests::default();
        }
        self.account();
    }

    fn poll_committed(&mut self, member: &Member<Heap>) -> bool {
        self.session.poll_committed(member)
    }

    fn finish(self: Box<Self>) {
        // The connection may have closed.
        let _ = self.connection.clone().try_send(self);
    }
}
