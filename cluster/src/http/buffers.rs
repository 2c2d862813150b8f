//! Reserves the large bodies of requests and responses from the clients' pool.

use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, to_bytes};
use axum::http::header::EXPECT;
use axum::http::{Response, StatusCode};
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt as _, Either, Full};
use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now};
use tokio::time::{Instant, timeout};

use super::problem::{Problem, UNAVAILABLE};
use super::{App, REQUEST_TIMEOUT, Request, RequestBody, STREAMED_PATH};
use crate::memory::pool::{Direction, QUEUED_RETRY_INTERVAL, Reservation, WAIT_TIMEOUT};

/// A body up to this size needs no reservation, so small requests work while the pool is exhausted.
pub(super) const OWN_BYTES: usize = 32 << 10;

pub(super) fn exhausted() -> Problem {
    let detail = "the buffers for clients are full; retry later, or raise --max-memory";
    Problem { reason: Some("buffers-full"), ..Problem::coded(UNAVAILABLE, detail) }
}

/// The memory of a response that is being built.
#[derive(Debug)]
pub(super) struct Output {
    reservation: Reservation,
    /// The size that [`Output::reserve`] has refused.
    refused: Option<usize>,
}

impl Output {
    pub(super) fn new(app: &App) -> Self {
        Self { reservation: Reservation::new(&app.handle.status().pools.clients, Direction::Output), refused: None }
    }

    /// Records the size of what is already allocated.
    pub(super) fn set(&mut self, bytes: usize) {
        self.reservation.set(bytes.saturating_sub(OWN_BYTES));
    }

    pub(super) fn try_set(&mut self, bytes: usize) -> bool {
        self.reservation.try_set(bytes.saturating_sub(OWN_BYTES))
    }

    pub(super) async fn wait_for(&mut self, bytes: usize) -> bool {
        self.reservation.wait_for(bytes.saturating_sub(OWN_BYTES), WAIT_TIMEOUT).await
    }

    /// For the replica task, which cannot wait.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<(), Problem> {
        if self.try_set(bytes) {
            self.refused = None;
            Ok(())
        } else {
            self.refused = Some(bytes);
            Err(exhausted())
        }
    }

    /// Runs `read` in the replica task. If it cannot [reserve](Output::reserve) its result, it runs again in its turn.
    pub(super) async fn read<T: Send + 'static>(
        app: &App,
        mut read: impl Fn(&mut Member<Heap>, Now, &mut Self) -> Result<T, Problem> + Send + 'static,
    ) -> Result<(T, Self), Problem> {
        let mut output = Self::new(app);
        // The request's timeout bounds the loop.
        loop {
            // The task needs to own `read` and `output`, and returns them for the next attempt.
            let attempt = app.handle.read(move |member, now| {
                let result = read(member, now, &mut output);
                (result, read, output)
            });
            let result;
            (result, read, output) = attempt.await?;

            let should_retry = match output.refused.take() {
                Some(bytes) => output.wait_for(bytes).await,
                None => false,
            };
            if !should_retry {
                return Ok((result?, output));
            }
        }
    }

    /// Reserves memory for reading `bytes` bytes and one entry of any size, and returns whether there is some. A page
    /// that already has entries does not wait, because it can end here.
    pub(super) async fn extend(&mut self, app: &App, page_bytes: usize, bytes: usize) -> Result<bool, Problem> {
        let entry_bytes = app.handle.status().pools.entry_bytes.load(Relaxed);
        let needed = (page_bytes + bytes + entry_bytes).saturating_sub(OWN_BYTES);
        if page_bytes > 0 {
            return Ok(self.reservation.try_set(needed));
        }

        let is_reserved = self.reservation.wait_for_up_to(needed).await;
        if is_reserved { Ok(true) } else { Err(exhausted()) }
    }
}

/// Discards the body of a refused request in the background. Closing the connection instead would reset it, and a
/// client that is still sending would miss the response.
fn discard_body(app: &App, request: Request<impl RequestBody>) {
    // Such a client sends nothing unless its body is read.
    if request.headers().contains_key(EXPECT) {
        return;
    }

    let mut body = Box::pin(request.into_body());
    let discard = async move { while body.frame().await.is_some_and(|frame| frame.is_ok()) {} };
    app.handle.0.runtime.spawn(async { timeout(REQUEST_TIMEOUT, discard).await });
}

/// Reads a large body into reserved memory. One that declares more than its limit is refused unread. One of unknown
/// size is cut off beyond that, which the endpoint then rejects.
pub(super) async fn buffer_request<B: RequestBody>(
    app: &App,
    request: Request<B>,
) -> Result<(Request<Either<B, Full<Bytes>>>, Option<Reservation>), Problem> {
    let size = request.body().size_hint();
    // That body is streamed, so the limits of size and time apply to each of its lines.
    if request.method().is_safe() || request.uri().path() == STREAMED_PATH {
        return Ok((request.map(Either::Left), None));
    }

    let limit = app.body_limit(request.uri().path());
    if size.lower() > limit as u64 {
        discard_body(app, request);
        return Err(Problem::body_too_large(limit));
    }
    if size.upper().is_some_and(|bytes| bytes <= OWN_BYTES as u64) {
        return Ok((request.map(Either::Left), None));
    }

    let (head, body) = request.into_parts();
    let pool = &app.handle.status().pools.clients;
    let mut reservation = Reservation::new(pool, Direction::Input);
    let read = async {
        let mut body = pin!(body);
        let mut bytes = Some(Vec::new());
        let mut received = 0;
        let mut turn = None;
        let mut growing_since = None;
        while received <= limit {
            let frame = body.frame().await.transpose().map_err(|error| {
                Problem::bad(format!("the request body is incomplete or malformed: {}", error.into()))
            })?;
            let Some(frame) = frame else { break };
            let Ok(data) = frame.into_data() else { continue };
            received += data.len();

            // Without memory the rest is discarded, because a client that is still sending would miss the response.
            let Some(buffer) = &mut bytes else { continue };
            if received > buffer.capacity() {
                let capacity = (size.lower() as usize).max(2 * buffer.capacity()).min(limit).max(received);
                let needed = capacity.saturating_sub(OWN_BYTES);

                // Bodies of unknown size grow in steps. In a crowded pool they take turns, so that one can finish.
                let mut queued = Box::pin(pool.turns.wait());
                while size.exact().is_none() && turn.is_none() && needed > 0 {
                    let since = *growing_since.get_or_insert_with(Instant::now);
                    if !reservation.is_crowded(needed, since) {
                        break;
                    }
                    turn = timeout(QUEUED_RETRY_INTERVAL, &mut queued).await.ok();
                }
                drop(queued);

                if !reservation.wait_for_up_to(needed).await {
                    bytes = None;
                    continue;
                }
                buffer.reserve_exact(capacity - buffer.len());
            }
            buffer.extend_from_slice(&data);
        }
        bytes.ok_or_else(exhausted)
    };

    let bytes = Box::pin(timeout(REQUEST_TIMEOUT, read)).await;
    let bytes =
        bytes.map_err(|_| Problem::new(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body"))??;
    Ok((Request::from_parts(head, Either::Right(Full::new(bytes.into()))), Some(reservation)))
}

/// Keeps the memory of a large response reserved until the client has read it.
pub(super) async fn hold_response(app: &App, response: Response<Body>) -> Response<Body> {
    if response.body().size_hint().exact().is_none_or(|bytes| bytes <= OWN_BYTES as u64) {
        return response;
    }

    let (head, body) = response.into_parts();
    // A body of a known size is one buffer, so this neither fails nor copies.
    let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let len = bytes.len();

    // The bytes own the reservation, so its callback must not keep them alive.
    let rest = Arc::new(Mutex::new(None));
    let weak_rest = Arc::downgrade(&rest);
    let revoke = move || {
        let Some(rest) = weak_rest.upgrade() else { return false };
        let unread = lock(&rest).take();
        unread.is_some()
    };
    let pool = &app.handle.status().pools.clients;
    *lock(&rest) = Some(Reservation::revocable(pool, Direction::Output, revoke).attach(bytes));
    Response::from_parts(head, Body::new(Unread { rest, len }))
}

fn lock(rest: &Mutex<Option<Bytes>>) -> MutexGuard<'_, Option<Bytes>> {
    rest.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A body that fails once its memory is revoked. The server gets small copies, so that it never keeps the buffer alive.
struct Unread {
    rest: Arc<Mutex<Option<Bytes>>>,
    len: usize,
}

impl http_body::Body for Unread {
    type Data = Bytes;
    type Error = &'static str;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let len = self.len.min(OWN_BYTES);
        if len == 0 {
            return Poll::Ready(None);
        }
        self.len -= len;

        let frame = match lock(&self.rest).as_mut() {
            Some(rest) => Ok(Frame::data(Bytes::copy_from_slice(&rest.split_to(len)))),
            None => Err("data needs the memory of this unread response"),
        };
        Poll::Ready(Some(frame))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.len as u64)
    }
}
