//! Replies that the client has not taken yet, or that wait for the confirmation of a write.
//!
//! Many clients send a whole pipeline before they read. A connection therefore keeps executing while its socket is
//! blocked, until its replies take a quarter of the pool.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rumormill_cluster::front_end::Reservation;
use tokio::io::AsyncWrite;
use tokio::sync::oneshot;

/// Smaller chunks are joined.
const CHUNK_BYTES_MIN: usize = 16 << 10;
/// A connection keeps executing until the replies of this many batches are held.
const HELD_BATCHES_MAX: usize = 16;

/// Output that the client may not receive yet.
#[derive(Debug)]
struct Held {
    /// `None` if the output waits only for the held output before it.
    confirmation: Option<oneshot::Receiver<()>>,
    bytes: Vec<u8>,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Outbox {
    /// The output that waits only for the socket.
    chunks: VecDeque<Vec<u8>>,
    /// The output that follows the chunks.
    held: VecDeque<Held>,
    /// The bytes of the first chunk that have been written.
    written: usize,
    /// The total size of the chunks and of the held output.
    reservation: Reservation,
    /// TLS may still buffer what has been written.
    needs_flush: bool,
}

impl Outbox {
    pub(super) fn new(reservation: Reservation) -> Self {
        Self { chunks: VecDeque::new(), held: VecDeque::new(), written: 0, reservation, needs_flush: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.is_written() && self.held.is_empty()
    }

    /// Whether the client has taken everything that it may receive so far.
    pub(super) fn is_written(&self) -> bool {
        self.chunks.is_empty() && !self.needs_flush
    }

    /// Whether the connection has to wait before it executes more commands.
    pub(super) fn is_full(&self) -> bool {
        if self.held.len() >= HELD_BATCHES_MAX {
            return true;
        }
        let bytes = self.reservation.bytes();
        let pool = self.reservation.pool();
        bytes > 0 && (bytes >= pool.size() / 4 || pool.is_tight())
    }

    /// Writes replies as far as that is possible without waiting, and keeps the rest. Leaves `replies` empty.
    pub(super) fn send(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
        replies: &mut Vec<u8>,
        confirmation: Option<oneshot::Receiver<()>>,
    ) -> io::Result<()> {
        // No reply is sent before its write is confirmed, and none overtakes an earlier one.
        let must_hold = confirmation.is_some() || !self.held.is_empty();
        if must_hold && !replies.is_empty() {
            self.reservation.set(self.reservation.bytes() + replies.len());
            replies.shrink_to_fit();
            self.held.push_back(Held { confirmation, bytes: std::mem::take(replies) });
        }

        // If the socket takes all replies, the connection keeps their buffer.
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
            self.push(std::mem::take(replies));
        }

        while !self.is_empty() {
            let progress = self.poll_write(cx, stream)?;
            if progress.is_pending() {
                break;
            }
        }
        Ok(())
    }

    fn push(&mut self, mut chunk: Vec<u8>) {
        if let Some(last) = self.chunks.pop_back_if(|last| last.len().max(chunk.len()) < CHUNK_BYTES_MIN) {
            chunk = [last, chunk].concat();
        }
        chunk.shrink_to_fit();
        self.chunks.push_back(chunk);
    }

    /// Ready when the first held output has become a chunk. Fails if its write was not confirmed: the write may still
    /// take effect, so neither its reply nor an error would be true.
    fn poll_release(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(Held { confirmation: Some(confirmation), .. }) = self.held.front_mut() {
            ready!(Pin::new(confirmation).poll(cx)).map_err(|_| io::Error::other("a write was not confirmed"))?;
        }

        let Some(released) = self.held.pop_front() else { return Poll::Pending };
        self.push(released.bytes);
        self.needs_flush = true;
        Poll::Ready(Ok(()))
    }

    /// Ready when some output was written or released. The outbox must not be empty, and is unusable after an error.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut (impl AsyncWrite + Unpin),
    ) -> Poll<io::Result<()>> {
        if !self.is_written() && self.poll_chunk(cx, stream)?.is_ready() {
            return Poll::Ready(Ok(()));
        }
        self.poll_release(cx)
    }

    fn poll_chunk(&mut self, cx: &mut Context<'_>, stream: &mut (impl AsyncWrite + Unpin)) -> Poll<io::Result<()>> {
        let Some(chunk) = self.chunks.front() else {
            ready!(Pin::new(stream).poll_flush(cx))?;
            self.needs_flush = false;
            return Poll::Ready(Ok(()));
        };

        let unwritten = chunk.get(self.written..).unwrap_or_default();
        match ready!(Pin::new(stream).poll_write(cx, unwritten))? {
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
