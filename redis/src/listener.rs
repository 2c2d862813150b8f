//! Accepts clients on several TCP addresses and Unix sockets.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// A bound socket for Redis clients.
#[derive(Debug)]
pub enum Listener {
    /// Uses TLS if the node has a certificate.
    Tcp(TcpListener),
    /// Never uses TLS.
    Unix(UnixListener),
}

/// An accepted connection.
pub(super) enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Listener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Stream>> {
        match self {
            Self::Tcp(listener) => listener.poll_accept(cx).map_ok(|(stream, _)| Stream::Tcp(stream)),
            Self::Unix(listener) => listener.poll_accept(cx).map_ok(|(stream, _)| Stream::Unix(stream)),
        }
    }
}

impl Stream {
    pub(super) fn socket(&self) -> SockRef<'_> {
        match self {
            Self::Tcp(stream) => stream.into(),
            Self::Unix(stream) => stream.into(),
        }
    }
}

/// Waits for a connection on any listener. The listeners take turns, so that a busy one starves no other.
pub(super) async fn accept(listeners: &mut [Listener]) -> io::Result<Stream> {
    listeners.rotate_left(listeners.len().min(1));
    poll_fn(|cx| {
        for listener in &*listeners {
            if let Poll::Ready(accepted) = listener.poll_accept(cx) {
                return Poll::Ready(accepted);
            }
        }
        Poll::Pending
    })
    .await
}
