//! What the runner needs of a network: links to nodes that are known by their keys.
//!
//! There are two: [`quic`] for real networks and [`memory`] for tests. Neither knows gossip, names or members.

pub mod memory;
pub mod quic;
pub mod tls;

use std::fmt::{self, Display, Formatter};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quinn::VarInt;

/// A public key.
pub type Key = [u8; 32];
/// The bytes of a message. Clones share them.
pub use bytes::Bytes;

/// Makes the enum of reasons, each with its number on the wire and its text.
macro_rules! close_reasons {
    ($($(#[$doc:meta])* $variant:ident = $code:literal $text:literal,)+) => {
        /// Why a node has closed a link. The other one is told.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum CloseReason {
            $($(#[$doc])* $variant = $code,)+
        }

        impl CloseReason {
            /// The reason with this number.
            pub fn of(code: VarInt) -> Option<Self> {
                match code.into_inner() {
                    $($code => Some(Self::$variant),)+
                    _ => None,
                }
            }

            pub const fn text(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }
    };
}

close_reasons! {
    /// The process ends.
    Stopping = 1 "the node stops",
    /// There is a better link between the two.
    Duplicate = 2 "there is another link between the two nodes",
    /// The key does not belong to the name.
    Stranger = 3 "the key does not belong to the name: the nodes have different secrets, or the name is not listed",
    /// A process with the same name was started later.
    Replaced = 4 "another process with the same name was started later",
    /// The first message did not come, or was something else.
    NoHello = 5 "the node did not say its name",
    /// There are as many links as there may be.
    TooMany = 6 "the node has as many links as it may have",
    /// The secrets of the node have changed.
    NewKey = 7 "the node has another secret, and makes its links anew",
    /// Nothing was heard of the peer, although it was asked.
    Silent = 8 "nothing was heard on the link",
}

impl CloseReason {
    pub const fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }
}

/// Why there is no link, or none any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disconnect {
    /// The peer has closed it.
    Closed(CloseReason),
    /// What happened, as the network says it.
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

/// A network with this node on it.
pub trait Transport: Send + Sync + 'static {
    type Connection: Connection;

    /// Makes a link to the node with one of these keys, which is at one of the addresses.
    fn dial(
        &self,
        keys: &[Key],
        addresses: &[SocketAddr],
    ) -> impl Future<Output = Result<Self::Connection, Disconnect>> + Send;

    /// From now on this node has another secret key. Links that there are stay.
    ///
    /// # Errors
    /// It is no key.
    fn set_key(&self, secret: &Key) -> io::Result<()>;

    /// The next link that another node has made. Its key is proved, and nothing was said yet. None when the network was closed.
    fn accept(&self) -> impl Future<Output = Option<Self::Connection>> + Send;

    /// Where this node can be dialled, as far as it knows that itself.
    fn addresses(&self) -> Vec<SocketAddr>;

    /// Ends all links, and tells the peers.
    fn close(&self) -> impl Future<Output = ()> + Send;
}

/// Where the messages of a link go.
pub trait Inbox: Send + Sync + 'static {
    /// Takes a message, and waits while there is no room for it. False if nobody listens any more.
    fn deliver(&self, message: Bytes) -> impl Future<Output = bool> + Send;
}

/// A link to another node.
pub trait Connection: Send + Sync + 'static {
    /// The key that the peer has proved to have.
    fn key(&self) -> Key;

    /// Whether this node has shown the key that it has now. A link can come up while the key changes.
    fn is_current(&self) -> bool {
        true
    }

    /// Where the peer is now.
    fn address(&self) -> Option<SocketAddr>;

    /// The time of a round trip, in microseconds.
    fn round_trip_us(&self) -> Option<u64>;

    /// How many packets have come, if the network does not tell soon that a peer is gone.
    fn packets_received(&self) -> Option<u64> {
        None
    }

    /// Sends a message that has to arrive, and waits while the peer takes no more.
    fn send_reliable(&self, message: Bytes) -> impl Future<Output = Result<(), Disconnect>> + Send;

    /// Sends a message that may be lost, and waits while the peer takes no more.
    fn send_unreliable(&self, message: Bytes) -> impl Future<Output = Result<(), Disconnect>> + Send;

    /// The first message of the peer, of at most `most` bytes. To be called before [`Connection::receive`].
    fn receive_first(&self, most: usize) -> impl Future<Output = Result<Bytes, Disconnect>> + Send;

    /// Gives all further messages to `inbox`, in any order, until the link ends. While it makes one wait, few others are read.
    fn receive(&self, inbox: Arc<impl Inbox>) -> impl Future<Output = Disconnect> + Send;

    /// Ends the link. What was sent last may be lost.
    fn close(&self, why: CloseReason);
}
