//! Drops the commands of a client that has given up. They would otherwise run after those that it has sent to another
//! node since.
//!
//! A client that has only closed its sending side looks the same, so this applies only to input that has had to wait.

use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use rumormill_cluster::front_end::{Status, Stream};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::task::unconstrained;

use super::batch::READ_AHEAD_BYTES;

/// A client that has closed after waiting this long has given up.
pub(super) const ABANDON_TIME: Duration = Duration::from_millis(100);

/// A client's stream. After a pause of the process, input is dropped if it ends within [`READ_AHEAD_BYTES`].
#[derive(Debug)]
pub(super) struct Screened {
    stream: Stream,
    status: Status,
    /// The first input has waited for another reason.
    has_waited: bool,
    /// Input that was read in search of its end.
    ahead: io::Cursor<Vec<u8>>,
}

impl Screened {
    pub(super) fn wrap(stream: Stream, status: &Status, has_waited: bool) -> Stream {
        Box::new(Self { stream, status: status.clone(), has_waited, ahead: io::Cursor::default() })
    }

    /// Reads the input that has arrived. Returns false if it has ended.
    fn read_ahead(&mut self, cx: &mut Context<'_>) -> bool {
        let mut input = Vec::new();
        while input.len() < READ_AHEAD_BYTES {
            match pin!(unconstrained(self.stream.read_buf(&mut input))).poll(cx) {
                Poll::Ready(Ok(0) | Err(_)) => return false,
                Poll::Ready(Ok(_)) => {}
                Poll::Pending => break,
            }
        }
        self.ahead = io::Cursor::new(input);
        true
    }

    fn has_input_ahead(&self) -> bool {
        self.ahead.position() < self.ahead.get_ref().len() as u64
    }
}

impl AsyncRead for Screened {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let may_be_old = std::mem::take(&mut self.has_waited) || self.status.has_just_resumed();
        // The clients of a single node have no other node to go to.
        if may_be_old && !self.has_input_ahead() && self.status.replica().members.len() > 1 {
            let is_open = self.read_ahead(cx);
            if !is_open {
                return Poll::Ready(Ok(()));
            }
        }
        if !self.has_input_ahead() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }

        let read = Pin::new(&mut self.ahead).poll_read(cx, buffer);
        if !self.has_input_ahead() {
            self.ahead = io::Cursor::default();
        }
        read
    }
}

impl AsyncWrite for Screened {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
