//! Shares a tunnel's send window among its streams.
//!
//! When space becomes free in a full window, `quinn` wakes the blocked writers, the latest first, and the first one
//! takes all of it. The others can starve, and their callers cannot tell that from a peer that has stopped reading. A
//! blocked writer therefore hands its stream and its next few bytes to one task, which serves the oldest write first.
//!
//! The task owns those bytes, so a caller that cancels its write delays nobody. Nor does a stream that is not read,
//! because the task tries every write in each pass.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use quinn::SendStream;
use tokio::io::AsyncWrite;
use tokio::sync::{mpsc, oneshot};

use crate::task;

/// The size limit of a queued write. Small writes keep a pass through thousands of streams short.
pub(super) const QUEUED_BYTES_MAX: usize = 4 << 10;

type QueuedWrite = BoxFuture<'static, ()>;

/// The blocked writes of one tunnel. Each stream has at most one, so the limit of streams bounds the queue.
#[derive(Clone, Debug)]
pub(super) struct WriteQueue(mpsc::UnboundedSender<QueuedWrite>);

impl WriteQueue {
    /// Starts the task, which ends once the queue and its writers are dropped and no write is left.
    pub(super) fn start() -> Self {
        let (sender, arrivals) = mpsc::unbounded_channel();
        task::spawn(serve_in_order(arrivals));
        Self(sender)
    }

    pub(super) fn writer(&self, stream: SendStream) -> Writer {
        Writer { stream: Some(stream), queued: None, queue: self.clone(), resets: false }
    }
}

async fn serve_in_order(mut arrivals: mpsc::UnboundedReceiver<QueuedWrite>) {
    let mut writes = Vec::new();
    poll_fn(|cx| {
        let is_closed = loop {
            match arrivals.poll_recv(cx) {
                Poll::Ready(Some(write)) => writes.push(write),
                Poll::Ready(None) => break true,
                Poll::Pending => break false,
            }
        };

        writes.retain_mut(|write| write.as_mut().poll(cx).is_pending());
        if is_closed && writes.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// The sending half of a tunnel's stream. A queued write is completed even if the writer is dropped.
#[derive(Debug)]
pub(super) struct Writer {
    /// `None` while a write is queued, and after that write has failed.
    stream: Option<SendStream>,
    /// Returns the stream when its queued write is complete.
    queued: Option<oneshot::Receiver<io::Result<SendStream>>>,
    queue: WriteQueue,
    /// Dropping the writer discards the bytes that the peer has not received.
    pub(super) resets: bool,
}

impl Drop for Writer {
    fn drop(&mut self) {
        if let Some(stream) = self.stream.as_mut().filter(|_| self.resets) {
            // This fails if the peer has all bytes already.
            let _ = stream.reset(0_u32.into());
        }
    }
}

impl Writer {
    /// Ready once no write is queued.
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut SendStream>>> {
        if let Some(queued) = &mut self.queued {
            let returned = ready!(Pin::new(queued).poll(cx));
            self.queued = None;
            self.stream = returned.ok().transpose()?;
        }
        Poll::Ready(self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::BrokenPipe.into()))
    }

    /// Queues the start of `bytes`, and returns its length.
    fn enqueue(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut stream = self.stream.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let len = bytes.len().min(QUEUED_BYTES_MAX);
        let chunk = bytes[..len].to_vec();
        let (done, queued) = oneshot::channel();
        let write = async move {
            let written = stream.write_chunk(chunk.into()).await;
            // If the writer is gone, this drops the stream, which finishes it.
            let _ = done.send(written.map(|()| stream).map_err(io::Error::from));
        };

        self.queue.0.send(Box::pin(write)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        self.queued = Some(queued);
        Ok(len)
    }
}

impl AsyncWrite for Writer {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        // This write can overtake the queue, but only until the window is full. The stream then goes to the back.
        let stream = ready!(self.poll_stream(cx))?;
        match AsyncWrite::poll_write(stream, cx, bytes) {
            Poll::Ready(written) => Poll::Ready(written),
            Poll::Pending => Poll::Ready(self.enqueue(bytes)),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_stream(cx))?.poll_shutdown(cx)
    }
}
