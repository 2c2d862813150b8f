//! Notices that a client has gone.
//!
//! The server answers clients that have closed their sending side, so hyper does not read while it responds. An event
//! stream has no end, and would keep its place among the watchers until a second heartbeat fails.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use axum::http::Response;
use axum::http::header::CONTENT_TYPE;
use tokio::io::{AsyncBufRead as _, AsyncRead, BufReader, ReadBuf, ReadHalf};

use crate::transport::Stream;

/// The receiving side of a connection. One task must do all reading and waiting, because the stream stores one waker.
pub(super) struct Input {
    /// The buffer of one byte allows a peek. Larger reads bypass it.
    reader: Mutex<BufReader<ReadHalf<Stream>>>,
    is_sending_events: AtomicBool,
}

impl Input {
    pub(super) fn new(reader: ReadHalf<Stream>) -> Self {
        Self { reader: Mutex::new(BufReader::with_capacity(1, reader)), is_sending_events: AtomicBool::new(false) }
    }

    fn reader(&self) -> MutexGuard<'_, BufReader<ReadHalf<Stream>>> {
        self.reader.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_request(&self) {
        self.is_sending_events.store(false, Relaxed);
    }

    pub(super) fn note_response<B>(&self, response: &Response<B>) {
        let is_event_stream = response.headers().get(CONTENT_TYPE).is_some_and(|media| media == "text/event-stream");
        self.is_sending_events.store(is_event_stream, Relaxed);
    }

    /// Whether the input has ended after the current request, whose body must have been read. It does not wait, so
    /// hyper has to poll the stream again before it does.
    pub(super) fn has_ended(&self) -> bool {
        let mut reader = self.reader();
        let peeked = Pin::new(&mut *reader).poll_fill_buf(&mut Context::from_waker(Waker::noop()));
        matches!(peeked, Poll::Ready(Ok([]) | Err(_)))
    }

    /// Resolves when the input ends during an event stream. The start of such a stream wakes nobody, so this must be
    /// polled after the connection each time.
    pub(super) async fn hung_up(&self) {
        poll_fn(|context| {
            if !self.is_sending_events.load(Relaxed) {
                return Poll::Pending;
            }

            let mut reader = self.reader();
            match Pin::new(&mut *reader).poll_fill_buf(context) {
                Poll::Ready(Ok([]) | Err(_)) => Poll::Ready(()),
                // A byte belongs to the next request, which hyper reads after the stream.
                Poll::Ready(Ok(_)) | Poll::Pending => Poll::Pending,
            }
        })
        .await;
    }
}

impl AsyncRead for &Input {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut reader = self.reader();
        Pin::new(&mut *reader).poll_read(context, buffer)
    }
}
