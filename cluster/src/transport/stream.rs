//! Byte streams between two nodes. They travel on a [tunnel](super::Transport::dial_tunnel), so that a stream that is
//! not read never delays gossip.

use tokio::io::{AsyncRead, AsyncWrite};

/// The unread bytes of all streams of a tunnel, per direction.
pub(crate) const TUNNEL_WINDOW_BYTES: u32 = 32 << 20;
/// The unread bytes of one stream, per direction.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The streams that may stay unread, so that half of the tunnel's window is free for the others.
pub const STALLED_STREAMS_MAX: usize = (TUNNEL_WINDOW_BYTES / STREAM_WINDOW_BYTES / 2) as usize;

/// Both directions of a stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + Sync + std::fmt::Debug> ByteStream for S {}

/// A reliable, ordered stream with flow control. The peer still receives what was written before it is dropped.
pub type Stream = Box<dyn ByteStream>;
