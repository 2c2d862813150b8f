//! The buffers of a connection, which travel to the replica task and back once per batch of commands.

use std::sync::Arc;
use std::time::Duration;

use rumormill_cluster::front_end::{Direction, Job, JobContext, Refusal, Reservation, Turn};
use rumormill_core::Member;
use rumormill_core::storage::Heap;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::budget::CONNECTION_BYTES;
use super::clients::Profile;
use super::context::Shared;
use super::parser::Requests;
use super::session::{Pause, Session};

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

/// Whether an input buffer that still has free space should grow, so that later reads are larger.
#[derive(Clone, Copy)]
pub(super) enum ReadSize {
    Keep,
    /// Up to [`READ_AHEAD_BYTES`], unless the pool is tight.
    Grow,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Batch {
    pub(super) requests: Requests,
    pub(super) session: Session,
    /// What the replies wait for, if the primary's writes need a majority.
    pub(super) confirmation: Option<oneshot::Receiver<()>>,
    /// For a `WAIT` in that case: the sequence number that each other member has confirmed.
    pub(super) confirmed_seqs: Option<watch::Receiver<Vec<u64>>>,
    /// The pool's memory for the replies.
    output: Reservation,
    /// The pool's memory for everything else: requests, an open transaction, watched keys and subscriptions.
    input: Reservation,
    /// The pool's memory for which the next command has waited.
    pub(super) grant: Option<Reservation>,
    /// Lets the current request or transaction grow in a crowded pool.
    pub(super) turn: Option<Turn>,
    /// When the current request or transaction first took memory from the pool.
    growing_since: Option<Instant>,
    /// In primary mode, becomes true when the term in which the client has connected ends.
    stops: watch::Receiver<bool>,
    /// The way back to the connection. The channel closes if the replica task drops the batch.
    connection: mpsc::Sender<Box<Self>>,
}

impl Batch {
    /// Also returns the channel on which the batch comes back from the replica task.
    pub(super) fn new(
        shared: &Arc<Shared>,
        profile: &Arc<Profile>,
        stops: watch::Receiver<bool>,
    ) -> (Box<Self>, mpsc::Receiver<Box<Self>>) {
        let (connection, returns) = mpsc::channel(1);
        let batch = Self {
            requests: Requests::default(),
            session: Session::new(shared),
            confirmation: None,
            confirmed_seqs: None,
            input: profile.reservation(&shared.pool, Direction::Input),
            output: Reservation::new(&shared.pool, Direction::Output),
            grant: None,
            turn: None,
            growing_since: None,
            stops,
            connection,
        };
        (Box::new(batch), returns)
    }

    fn memory(&self) -> usize {
        self.requests.memory() + self.session.memory()
    }

    /// Records the current size of the buffers in the pool.
    pub(super) fn account(&mut self) {
        // Large replies count in full, as they will in the outbox.
        let reply_bytes = self.session.replies.bytes.capacity();
        self.output.set(if reply_bytes > CONNECTION_BYTES { reply_bytes } else { 0 });
        self.input.set(self.reserved_with(0));
    }

    /// The size of the reservation `input` after the input buffer has grown.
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

    /// Returns whether an unfinished request or transaction has to wait for its turn before more of it is read, and
    /// records when it has started to grow.
    pub(super) fn poll_needs_turn(&mut self) -> bool {
        let is_full = self.requests.input().len() == self.requests.input().capacity();
        let grows = is_full && self.requests.is_incomplete() && !self.requests.is_skipping();
        let growth = if grows { self.input_growth() } else { 0 };

        // Such a request holds next to nothing while it waits for all of its memory.
        let is_reserved_at_once = || self.reserved() <= 2 * READ_AHEAD_BYTES && self.requests.is_size_known();
        let grows_in_steps = (grows && !is_reserved_at_once()) || self.session.queued().is_some();
        if !grows_in_steps || self.turn.is_some() {
            return false;
        }

        let needed = self.reserved_with(growth);
        if needed == 0 {
            return false;
        }
        let since = *self.growing_since.get_or_insert_with(Instant::now);
        self.input.is_crowded(needed, since)
    }

    /// Like [`Batch::reserve_input`] after it has failed, but waits for other clients to return memory.
    pub(super) async fn await_input_memory(&mut self, timeout: Duration) -> bool {
        self.session.shrink();
        self.account();
        let growth = self.input_growth();
        if self.reserve_input(ReadSize::Keep) {
            return true;
        }

        let is_granted = self.input.wait_for(self.reserved_with(growth), timeout).await;
        if !is_granted {
            return false;
        }
        self.reserve_input(ReadSize::Keep)
    }

    /// Releases large buffers between two requests.
    pub(super) fn trim(&mut self) {
        let memory = self.memory();
        let is_too_large = memory > RETAINED_BYTES_MAX || (memory > CONNECTION_BYTES && self.input.pool().is_tight());
        if is_too_large {
            self.release();
        } else {
            self.account();
        }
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
        self.output.bytes() + self.input.bytes()
    }

    /// Makes sure that the input buffer has free space. Returns false if the pool is exhausted.
    pub(super) fn reserve_input(&mut self, read_size: ReadSize) -> bool {
        let input = self.requests.input();
        let capacity = input.capacity();
        let reads_ahead = || {
            matches!(read_size, ReadSize::Grow) && capacity < READ_AHEAD_BYTES && !self.session.shared.pool.is_tight()
        };
        if input.len() < capacity && !reads_ahead() {
            return true;
        }

        let growth = self.input_growth();
        let reserved = self.reserved_with(growth);
        // The first buffer is part of the connection's own memory, even if a transaction has taken all the rest.
        // Without it, the next request could not even be read and refused.
        let is_first_buffer = capacity < INPUT_BYTES_MIN && growth == INPUT_BYTES_MIN;
        if is_first_buffer {
            self.input.set(reserved);
        }

        let fits = is_first_buffer || self.input.try_set(reserved);
        if fits {
            let input = self.requests.input();
            input.reserve_exact(capacity + growth - input.len());
        }
        fits
    }

    /// Sets the memory that the session's replies and its transaction may take. Batches run one at a time, so two of
    /// them never count on the same free memory.
    fn set_memory_limits(&mut self) {
        let pool = self.input.pool();
        let reserved = self.session.unfinished_memory().min(self.input.bytes());
        let granted = self.grant.as_ref().map_or(0, Reservation::bytes);
        let own = OWN_OUTPUT_BYTES + reserved + granted;

        self.session.replies.limit = own + pool.uncontended(Direction::Output) + self.output.bytes();
        self.session.queue_limit = own + pool.free_for(Direction::Input) + pool.withheld();
        self.session.input_bytes = self.input.bytes();
    }

    /// Releases what the executed commands have taken from the pool and no longer need. `queued_before` is the length
    /// of the open transaction before they ran.
    fn release_borrowed_memory(&mut self, queued_before: Option<usize>) {
        // A queued command was copied, so the input buffer no longer needs it.
        let queued = self.session.queued();
        if queued > queued_before && self.session.unfinished_memory() > self.session.queue_limit {
            self.requests.release_executed();
        }

        let continues_transaction = queued.is_some() && queued >= queued_before;
        if self.growing_since.is_some() && !continues_transaction {
            self.turn = None;
            self.growing_since = None;
        }

        if self.session.attempts.awaited_bytes == 0 {
            self.grant = None;
        }
    }

    fn shrink_large_buffers(&mut self) {
        let replies = &mut self.session.replies.bytes;
        if replies.capacity() > RETAINED_BYTES_MAX {
            replies.shrink_to_fit();
        }

        // A large request must not wait for the disk beside the copies of its value.
        let is_consumed = || self.requests.peek().is_none() && !self.requests.is_incomplete();
        if self.requests.memory() > RETAINED_BYTES_MAX && is_consumed() {
            self.requests = Requests::default();
        }
    }
}

impl Job for Batch {
    fn run(&mut self, node: &mut JobContext<'_>) -> bool {
        // The node may lead a later term than the one in which the client has connected.
        if node.status.role.is_on() && (self.session.client.is_closing || *self.stops.borrow()) {
            self.refuse(Refusal::Deposed);
            return false;
        }

        // The batch may have been queued before a discard.
        self.session.restrictions.is_loading |= node.is_refetching();

        self.set_memory_limits();
        let queued_before = self.session.queued();
        self.session.run_batch(&mut self.requests, node);
        self.release_borrowed_memory(queued_before);

        self.confirmed_seqs = if self.session.pause.is_some() { node.copies() } else { None };

        self.shrink_large_buffers();
        self.account();
        !self.session.replies.bytes.is_empty()
    }

    fn refuse(&mut self, refusal: Refusal) {
        self.session.client.is_closing |= refusal == Refusal::Deposed || *self.stops.borrow();
        self.session.pause = Some(Pause::Retry);
    }

    fn hold_replies(&mut self, confirmation: oneshot::Receiver<()>) {
        self.confirmation = Some(confirmation);
    }

    fn poll_committed(&mut self, member: &Member<Heap>) -> bool {
        self.session.poll_committed(member)
    }

    fn finish(self: Box<Self>) {
        // The connection may have closed.
        let _ = self.connection.clone().try_send(self);
    }
}
