//! Replies that the client has not taken yet.
//!
//! Many clients send a whole pipeline before they read. A connection therefore keeps executing while its socket is
//! blocked, until [`OUTPUT_BYTES_MAX`] are waiting.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::AsyncWrite;

use super::reply::OUTPUT_BYTES_MAX;
use crate::pool::Reservation;

/// Smaller chunks are joined.
const CHUNK_BYTES_MIN: usize = 16 << 10;

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Outbox {
    chunks: VecDeque<Vec<u8>>,
    /// The bytes of the first chunk that have been written.
    written: usize,
    /// The total size of the chunks.
    reservation: Reservation,
    /// TLS may still buffer what has been written.
    needs_flush: bool,
}

impl Outbox {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self { chunks: VecDeque::new(), written: 0, reservation, needs_flush: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty() && !self.needs_flush
    }

    /// Whether the connection has to wait for the client before it executes more commands.
    pub(super) fn is_full(&self) -> bool {
        !self.chunks.is_empty() && (self.reservation.bytes() >= OUTPUT_BYTES_MAX || self.reservation.pool().is_tight())
    }

    /// Writes replies as far as that is possible without waiting, and keeps the rest. Leaves `replies` empty.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
        replies: &mut Vec<u8>,
    ) -> io::Result<()> {
        if self.chunks.is_empty() && !replies.is_empty() {
            self.needs_flush = true;
            if let Poll::Ready(written) = Pin::new(&mut *stream).poll_write(cx, replies) {
                self.written = written?;
            }
            if self.written == replies.len() {
                self.written = 0;
                replies.clear();
            }
        }
        if !replies.is_empty() {
            self.reservation.set(self.reservation.bytes() + replies.len());
            let mut chunk = std::mem::take(replies);
            if let Some(last) = self.chunks.pop_back_if(|last| last.len().max(chunk.len()) < CHUNK_BYTES_MIN) {
                chunk = [last, chunk].concat();
            }
            chunk.shrink_to_fit();
            self.chunks.push_back(chunk);
        }
        while !self.is_empty() && self.poll_write(cx, stream)?.is_ready() {}
        Ok(())
    }

    /// Ready when some output was written. The outbox must not be empty.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        let Some(chunk) = self.chunks.front() else {
            ready!(Pin::new(stream).poll_flush(cx))?;
            self.needs_flush = false;
            return Poll::Ready(Ok(()));
        };
        match ready!(Pin::new(stream).poll_write(cx, chunk.get(self.written..).unwrap_or_default()))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => self.written += written,
        }
        if self.written >= chunk.len() {
            self.reservation.set(self.reservation.bytes() - chunk.len());
            self.written = 0;
            self.chunks.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}
