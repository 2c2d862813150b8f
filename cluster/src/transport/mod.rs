//! The transport abstraction: connections to nodes that are identified by their public keys.
//!
//! [`quic`] is for real networks and [`memory`] for tests. Neither knows about gossip, names or membership.

#[cfg_attr(not(feature = "test-support"), allow(dead_code, reason = "only tests use it"))]
pub(crate) mod memory;
#[cfg(any(feature = "ring", feature = "aws-lc-rs"))]
pub(crate) mod quic;
#[cfg(any(feature = "ring", feature = "aws-lc-rs"))]
mod resolver;
pub(crate) mod stream;
pub(crate) mod tcp;
#[cfg(any(feature = "ring", feature = "aws-lc-rs"))]
pub(crate) mod tls;

use std::fmt::{self, Display, Formatter};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quinn::VarInt;
use tokio::sync::Notify;

pub use stream::Stream;

#[cfg(not(any(feature = "ring", feature = "aws-lc-rs")))]
pub(crate) const NO_TLS_PROVIDER: &str =
    "rumormill-cluster was built without a TLS provider; enable its feature `ring` or `aws-lc-rs`";

/// A public key.
pub type Key = [u8; 32];
/// A message. Clones share the buffer.
pub(crate) use bytes::Bytes;

/// A message of this size is a bulk transfer. A connection delivers it reliably, and keeps a clone of it until the peer
/// has received it, so that the sender can observe the progress.
pub(crate) const BULK_BYTES: usize = 32 << 10;
/// Only a message with a large value has this size, unless `--max-message-bytes` was raised.
pub(crate) const HUGE_BYTES: usize = 2 << 20;

/// Defines the close reasons, each with its wire code and its text.
macro_rules! close_reasons {
    ($($(#[$doc:meta])* $variant:ident = $code:literal $text:literal,)+) => {
        /// Why a node has closed a connection. It is sent to the peer.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum CloseReason {
            $($(#[$doc])* $variant = $code,)+
        }

        impl CloseReason {
            /// The reason with this wire code.
            pub(crate) fn of(code: VarInt) -> Option<Self> {
                match code.into_inner() {
                    $($code => Some(Self::$variant),)+
                    _ => None,
                }
            }

            pub(crate) const fn text(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }
    };
}

close_reasons! {
    /// The process is shutting down.
    Stopping = 1 "the node is shutting down",
    /// The two nodes have a preferred connection.
    Duplicate = 2 "the two nodes already have a connection",
    /// The key does not belong to the name.
    Stranger = 3 "the key does not belong to the name: the nodes have different secrets, or the name is not listed",
    /// A newer process has the same name.
    Replaced = 4 "a newer process has the same name",
    /// The first message was missing or malformed.
    NoHello = 5 "the node did not identify itself",
    /// The connection limit was reached.
    TooMany = 6 "the node has reached its connection limit",
    /// The node's secrets have changed.
    NewKey = 7 "the node is reconnecting with a new secret",
    /// The peer did not answer any probe.
    Silent = 8 "the connection timed out",
    /// The two nodes have different cluster identities.
    OtherCluster = 9 "the nodes belong to different clusters; `ctl join` merges them, including their data",
    /// The two nodes have different cluster names.
    OtherClusterName = 10 "the nodes belong to different clusters: their --cluster-name differs",
    /// The node has no cluster identity yet, and the peer is not one of its seeds.
    TryingSeeds = 11 "the node is still trying to join through its own seeds",
    /// The peer's version is no longer supported. Such a peer does not know this code, and shows the text that it gets.
    OldVersion = 12 "the node needs peers of version 0.2.0 or later; first do a rolling upgrade to 0.2.0",
    /// The node has started from a copy of a directory, and a process with its name is connected.
    Copy = 13 "this process runs on a copy of the data directory of a member that is still connected. Stop that member to \
               replace it, or test the copy with `ctl export --data-dir`",
}

impl CloseReason {
    pub(crate) const fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }
}

/// Why a connection failed or was closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// The peer closed it.
    Closed(CloseReason),
    /// The transport's error message.
    Failed(String),
}

impl Display for Disconnect {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed(why) => to.write_str(why.text()),
            Self::Failed(why) => to.write_str(why),
        }
    }
}

/// This node's endpoint on a network.
pub trait Transport: Send + Sync + 'static {
    type Connection: Connection;

    /// Connects to the node at one of the addresses. It has to prove one of the keys.
    fn dial(
        &self,
        keys: &[Key],
        addresses: &[SocketAddr],
    ) -> impl Future<Output = Result<Self::Connection, Disconnect>> + Send;

    /// Connects to whichever node is at the address. The caller has to check the connection's key.
    fn dial_unknown(&self, address: SocketAddr) -> impl Future<Output = Result<Self::Connection, Disconnect>> + Send;

    /// Like [`Transport::dial`], for a connection that carries [streams](Connection::open_stream).
    fn dial_tunnel(
        &self,
        key: Key,
        address: SocketAddr,
    ) -> impl Future<Output = Result<Self::Connection, Disconnect>> + Send {
        async move { self.dial(&[key], &[address]).await }
    }

    /// Looks up the addresses of `host:port`.
    fn resolve(&self, host: &str) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + Send {
        async move { Ok(tokio::net::lookup_host(host).await?.collect()) }
    }

    /// Uses another private key for future connections.
    ///
    /// # Errors
    /// The key is invalid.
    fn set_key(&self, secret: &Key) -> io::Result<()>;

    /// The next incoming connection. Its key is verified, and nothing has been read yet. Returns `None` after `close`.
    fn accept(&self) -> impl Future<Output = Option<Self::Connection>> + Send;

    /// The local addresses at which this node can be dialed.
    fn addresses(&self) -> Vec<SocketAddr>;

    /// The first address to which the transport is bound. Unlike [`Transport::addresses`], it may be a wildcard.
    fn local_addr(&self) -> Option<SocketAddr> {
        self.addresses().first().copied()
    }

    /// Closes all connections and notifies the peers.
    fn close(&self) -> impl Future<Output = ()> + Send;

    /// Resolves once the transport has been dropped, and its ports are free.
    fn released(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// The receiver of a connection's messages.
pub trait Inbox: Send + Sync + 'static {
    /// Accepts a message, waiting while the queue is full. Returns false if the receiver is gone.
    fn deliver(&self, message: Bytes) -> impl Future<Output = bool> + Send;

    /// Waits for the memory to receive a huge message. It stays reserved until the result is dropped.
    fn reserve(&self) -> impl Future<Output = impl Send> + Send {
        async {}
    }
}

/// A connection to another node.
pub trait Connection: Send + Sync + 'static {
    /// The peer's verified public key.
    fn key(&self) -> Key;

    /// Whether this node used its current key. The key can change during a handshake.
    fn is_current(&self) -> bool {
        true
    }

    /// The peer's current address.
    fn address(&self) -> Option<SocketAddr>;

    /// The round-trip time in microseconds.
    fn round_trip_us(&self) -> Option<u64>;

    /// The shortest round-trip time seen on this connection, which load does not inflate.
    fn min_round_trip_us(&self) -> Option<u64> {
        self.round_trip_us()
    }

    /// The number of packets received, for failure detection. `None` if the transport reports failures promptly itself.
    fn packets_received(&self) -> Option<u64> {
        None
    }

    /// Sends a message reliably, subject to flow control.
    fn send_reliable(&self, message: Bytes) -> impl Future<Output = Result<(), Disconnect>> + Send;

    /// Sends a message that may be lost, subject to flow control.
    fn send_unreliable(&self, message: Bytes) -> impl Future<Output = Result<(), Disconnect>> + Send;

    /// `notify_waiters` makes the connection drop the huge messages in flight. The peer gets all of each, or nothing.
    fn abandon_signal(&self) -> Arc<Notify> {
        Arc::default()
    }

    /// Receives the peer's first message, of at most `max` bytes. Call it before [`Connection::receive`].
    fn receive_first(&self, max: usize) -> impl Future<Output = Result<Bytes, Disconnect>> + Send;

    /// Delivers all further messages to `inbox` until the connection closes. Reliable messages keep their order. A full
    /// inbox applies backpressure.
    fn receive(&self, inbox: Arc<impl Inbox>) -> impl Future<Output = Disconnect> + Send;

    /// Lets the peer open streams. Call it only for an authenticated peer, because streams take memory.
    fn allow_streams(&self) {}

    /// Opens a stream, once the peer allows it. The peer may not notice the stream before its first byte.
    fn open_stream(&self) -> impl Future<Output = Result<Stream, Disconnect>> + Send;

    /// The next stream that the peer has opened.
    fn accept_stream(&self) -> impl Future<Output = Result<Stream, Disconnect>> + Send;

    /// Closes the connection. Messages that are still in flight may be lost.
    fn close(&self, why: CloseReason);
}
