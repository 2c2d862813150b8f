//! The future that a write returns.

use std::fmt::{self, Debug, Formatter};
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rumormill_core::Receipt;
use tokio::task::coop;
use tokio::time::Instant;

use crate::clock::deadline_after;
use crate::error::Error;
use crate::handle::{Handle, Pending, Required};
use crate::replica::{Op, OpError};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(4);
/// The default timeout for the second copy. It outlasts the detection of a crash, which takes up to 6 s, so that the
/// crash of the only other member delays a write instead of failing it.
const SECOND_COPY_TIMEOUT: Duration = Duration::from_secs(8);

/// A TTL in whole milliseconds, rounded up.
pub(super) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX).max(1)
}

/// A write that has already started. Awaiting it waits until the write survives this process: it is on this node's disk
/// or, without a disk, on a second member. If all other members are unreachable, catching up or full, a diskless node
/// has the write only in its memory. In a cluster with a Redis primary, a majority stores the write in either case.
///
/// Local reads see a completed write. Dropping this future, for example in a timeout, does not cancel the write.
/// [`copies`](Self::copies) waits for more members, or for fewer. `T` is what the write returns.
pub struct PendingWrite<T = ()> {
    handle: Handle,
    /// `None` stands for the default.
    copies: Option<Required>,
    started: Instant,
    /// `None` stands for the default timeouts.
    deadline: Option<Instant>,
    state: State,
    output: fn(&Receipt) -> T,
}

type Confirmation = Pin<Box<dyn Future<Output = Result<Receipt, Error>> + Send>>;

enum State {
    Rejected(Error),
    Queued(Pending),
    /// The mutex is never locked. It only makes the type `Sync`.
    Polling(Mutex<Confirmation>),
    Done,
}

impl PendingWrite {
    /// Starts a write.
    pub(super) fn submit(handle: &Handle, op: Op) -> Self {
        Self::submitted(handle, handle.try_submit(op))
    }

    pub(super) fn submitted(handle: &Handle, submitted: Result<Pending, OpError>) -> Self {
        Self::new(handle, State::of(handle, submitted), |_| ())
    }

    pub(super) fn rejected(handle: &Handle, error: Error) -> Self {
        Self::new(handle, State::Rejected(error), |_| ())
    }
}

impl State {
    fn of(handle: &Handle, submitted: Result<Pending, OpError>) -> Self {
        match submitted {
            Ok(pending) => Self::Queued(pending),
            Err(error) => Self::Rejected(error.into_error(handle.status())),
        }
    }
}

impl<T> PendingWrite<T> {
    /// Starts a write whose result follows from its receipt.
    pub(super) fn returning(handle: &Handle, op: Op, output: fn(&Receipt) -> T) -> Self {
        Self::new(handle, State::of(handle, handle.try_submit(op)), output)
    }

    fn new(handle: &Handle, state: State, output: fn(&Receipt) -> T) -> Self {
        Self { handle: handle.clone(), copies: None, started: Instant::now(), deadline: None, state, output }
    }

    /// Waits until this many members store the write, including this node. The other members have it at least in
    /// memory. With `copies(1)`, a diskless node saves the round trip, and loses the write if it crashes right away.
    ///
    /// If the cluster has fewer members, the wait fails immediately, but the write remains. If it has enough members
    /// but too few are reachable, the wait continues until the [timeout](Self::within).
    #[must_use = "a write waits for copies only if it is awaited"]
    pub fn copies(mut self, members: usize) -> Self {
        self.copies = Some(Required::Members(members));
        self
    }

    /// Like [`copies`](Self::copies), for a majority of the members, or of
    /// [`expect_members`](crate::Builder::expect_members) if that is larger.
    ///
    /// Members that leave during the wait are not counted. With [`forget_after`](crate::Builder::forget_after), neither
    /// are those that have [stopped](crate::Node::stop). Neither case reduces the majority below two.
    #[must_use = "a write waits for copies only if it is awaited"]
    pub fn majority(mut self) -> Self {
        self.copies = Some(Required::Majority(self.handle.majority()));
        self
    }

    /// Sets the timeout, measured from this call. The default is 4 s, and 8 s for the second copy that a diskless node
    /// awaits by default. A timeout returns [`Error::Unconfirmed`].
    #[must_use = "a write waits only if it is awaited"]
    pub fn within(mut self, limit: Duration) -> Self {
        self.deadline = Some(deadline_after(limit));
        self
    }

    /// Lets the write continue without waiting for it. A failure is logged.
    pub fn detach(self) {}
}

/// Waits for the local commit, and then for the copies on other members.
async fn confirm(
    handle: Handle,
    pending: Pending,
    copies: Option<Required>,
    started: Instant,
    chosen_deadline: Option<Instant>,
) -> Result<Receipt, Error> {
    let deadline = chosen_deadline.unwrap_or(started + DEFAULT_TIMEOUT);
    let committed = handle.until(deadline, pending.committed()).await.unwrap_or(Err(OpError::Unanswered));
    let receipt = committed.map_err(|error| error.into_error(handle.status()))?;

    if copies.is_none() && !handle.has_disk() {
        let deadline = chosen_deadline.unwrap_or(started + SECOND_COPY_TIMEOUT);
        let is_safe = handle.await_second_copy(receipt, deadline).await;
        return if is_safe { Ok(receipt) } else { Err(Error::Unconfirmed { copies: 1 }) };
    }
    let Some(copies) = copies.filter(|copies| copies.members() > 1) else { return Ok(receipt) };

    let (confirmed, required) = handle.await_required(receipt, copies, deadline).await;
    if confirmed >= required { Ok(receipt) } else { Err(Error::Unconfirmed { copies: confirmed }) }
}

impl<T> Future for PendingWrite<T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        // A loop that retries a rejected write must let the node run.
        if matches!(this.state, State::Rejected(_)) {
            ready!(coop::poll_proceed(context)).made_progress();
        }

        let mut confirmation: Confirmation = match std::mem::replace(&mut this.state, State::Done) {
            State::Rejected(error) => return Poll::Ready(Err(error)),
            State::Queued(pending) => {
                Box::pin(confirm(this.handle.clone(), pending, this.copies, this.started, this.deadline))
            }
            State::Polling(confirmation) => confirmation.into_inner().unwrap_or_else(PoisonError::into_inner),
            State::Done => return Poll::Pending,
        };

        let poll = confirmation.as_mut().poll(context);
        if poll.is_pending() {
            this.state = State::Polling(Mutex::new(confirmation));
        }
        poll.map_ok(|receipt| (this.output)(&receipt))
    }
}

impl<T> Drop for PendingWrite<T> {
    fn drop(&mut self) {
        if let State::Rejected(error) = &self.state {
            self.handle.status().unobserved.log(error);
        }
    }
}

impl<T> Debug for PendingWrite<T> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("PendingWrite").field("copies", &self.copies.map(Required::members)).finish_non_exhaustive()
    }
}
