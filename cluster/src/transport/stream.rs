//! Byte streams between two nodes. They travel on a [tunnel](super::Transport::dial_tunnel), so that a stream that is
//! not read never delays gossip.

use tokio::io::{AsyncRead, AsyncWrite};

/// The unread bytes of all streams of a tunnel, per direction.
pub(crate) const TUNNEL_WINDOW_BYTES: u32 = 32 << 20;
/// The unread bytes of one stream, per direction.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The streams that may stay unread, so that half of the tunnel's window is free for the others.
pub const STALLED_STREAMS_MAX: usize = (TUNNEL_WINDOW_BYTES / STREAM_WINDOW_BYTES / 2) as usize;

/// A stream starts with a big-endian `u16`. This value announces an HTTP request, and any other a Redis client.
pub const REQUEST_STREAM: u16 = u16::MAX;

/// Both directions of a stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug> ByteStream for S {}

/// A reliable, ordered stream with flow control. If the side that has accepted it drops it, the peer still receives
/// what was written. If the side that has opened it does, the bytes that are still on their way may be discarded.
pub type Stream = Box<dyn ByteStream>;
