//! How many HTTP connections may be open, and for how long one may be idle.
//!
//! A request that crosses the close of its connection gets no reply, and the client cannot retry it unless it is
//! idempotent. The client or its proxy should therefore be the side that closes an idle connection. But idle
//! connections must neither exhaust the memory nor keep a health check out.
//!
//! Every connection has [`HEADER_TIMEOUT`] for its next request. One that has served a request then *lingers* until
//! [`IDLE_TIMEOUT`], unless others need its slot or its memory.
//!
//! A load balancer may move only new connections, so a node that is not ready makes its clients connect again. It closes
//! those that were idle when it stopped being ready. It asks the others to close in a response, which loses no request.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper::rt::{Sleep, Timer};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{sleep_until, timeout};

/// The time limit for the headers of a connection's first request, and the shortest idle timeout.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// This outlasts the 60 s for which many proxies keep an idle connection.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// While the node is not ready, a response ends a connection of this age. Ending younger ones too would make a client
/// that has chosen this node connect for each request.
pub(super) const UNREADY_AGE_MAX: Duration = Duration::from_secs(1);
/// About the memory that an idle connection occupies.
pub(super) const IDLE_CONNECTION_BYTES: usize = 32 << 10;

/// The connection slots of a port.
#[derive(Debug)]
pub(super) struct Slots {
    free: Arc<Semaphore>,
    max: usize,
    lingering_max: usize,
    state: Mutex<State>,
}

/// These share a lock, so that a connection that has to close either does not start to linger, or is dropped.
#[derive(Debug, Default)]
struct State {
    /// The lingering connections, starting with the longest idle. Dropping a sender closes its connection.
    lingering: VecDeque<oneshot::Sender<()>>,
    /// A client has connected, and has no slot yet.
    is_client_waiting: bool,
    /// `None` while the node is ready.
    unready_since: Option<tokio::time::Instant>,
}

impl Slots {
    /// Lingering connections get a quarter of the `max` slots, and at most `lingering_bytes` of memory.
    pub(super) fn new(max: usize, lingering_bytes: usize) -> Self {
        let lingering_max = (max / 4).min(lingering_bytes / IDLE_CONNECTION_BYTES);
        Self { free: Arc::new(Semaphore::new(max)), max, lingering_max, state: Mutex::default() }
    }

    /// Waits for the slot of a client that has connected. Only one call may wait at a time.
    pub(super) async fn acquire(&self) -> Option<OwnedSemaphorePermit> {
        if let Ok(slot) = Arc::clone(&self.free).try_acquire_owned() {
            return Some(slot);
        }

        // Closing only one might free no slot, because its next request can arrive at the same moment.
        self.state().is_client_waiting = true;
        self.state().lingering.clear();

        let slot = Arc::clone(&self.free).acquire_owned().await;
        self.state().is_client_waiting = false;
        slot.ok()
    }

    /// Records whether the node is ready, and closes the lingering connections if that has just ended.
    pub(super) fn set_ready(&self, is_ready: bool) {
        let mut state = self.state();
        if is_ready {
            state.unready_since = None;
        } else if state.unready_since.is_none() {
            state.unready_since = Some(tokio::time::Instant::now());
            state.lingering.clear();
        }
    }

    /// Waits until the last connection has closed.
    pub(super) async fn all_free(&self) {
        let _ = self.free.acquire_many(self.max as u32).await;
    }

    /// Adds a lingering connection, which stays one until it drops the receiver. The receiver resolves if the
    /// connection has to close.
    fn linger(&self) -> oneshot::Receiver<()> {
        let (keeps_open, must_close) = oneshot::channel();
        let mut state = self.state();

        // The connection has been idle for `HEADER_TIMEOUT`.
        let was_idle_when_readiness_ended = state.unready_since.is_some_and(|since| since.elapsed() <= HEADER_TIMEOUT);
        if state.is_client_waiting || was_idle_when_readiness_ended {
            return must_close;
        }

        // The longest idle gives way, so that abandoned connections cannot displace those of periodic clients.
        let lingering = &mut state.lingering;
        lingering.retain(|other| !other.is_closed());
        lingering.push_back(keeps_open);
        if lingering.len() > self.lingering_max {
            lingering.pop_front();
        }
        must_close
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The timer of one connection. Hyper has a single timeout for idling and for reading headers, which this timer extends
/// while the connection lingers.
#[derive(Clone, Debug)]
pub(super) struct HeaderTimer {
    slots: Arc<Slots>,
    opened: tokio::time::Instant,
    has_served: Arc<AtomicBool>,
}

impl HeaderTimer {
    pub(super) fn new(slots: &Arc<Slots>) -> Self {
        Self { slots: Arc::clone(slots), opened: tokio::time::Instant::now(), has_served: Arc::default() }
    }

    pub(super) fn note_request(&self) {
        self.has_served.store(true, Relaxed);
    }

    pub(super) fn has_served(&self) -> bool {
        self.has_served.load(Relaxed)
    }

    /// Whether a response that is sent now has to be the last one of the connection.
    pub(super) fn must_close(&self) -> bool {
        let is_unready = self.slots.state().unready_since.is_some();
        is_unready && self.opened.elapsed() >= UNREADY_AGE_MAX
    }
}

impl Timer for HeaderTimer {
    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Sleep>> {
        self.sleep_until(self.now() + duration)
    }

    fn sleep_until(&self, deadline: Instant) -> Pin<Box<dyn Sleep>> {
        let timer = self.clone();
        let wait = async move {
            sleep_until(deadline.into()).await;
            if timer.has_served() {
                let _ = timeout(IDLE_TIMEOUT.saturating_sub(HEADER_TIMEOUT), timer.slots.linger()).await;
            }
        };
        Box::pin(HeaderWait(Box::pin(wait)))
    }

    fn now(&self) -> Instant {
        tokio::time::Instant::now().into()
    }
}

/// Adapts a future to the trait that hyper requires.
struct HeaderWait(Pin<Box<dyn Future<Output = ()> + Send + Sync>>);

impl Future for HeaderWait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}

impl Sleep for HeaderWait {}
