//! A node's outputs: the byte sink, message destinations and timers.

use crate::id::NodeIndex;
use crate::time::Instant;

/// A message or batch did not fit into the sink, or the size limit of a message is below the minimum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct SinkFull;

impl core::fmt::Display for SinkFull {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(
            "the buffer or frame is too small; a compact message needs at least Config::min_compact_bytes, and a JSON \
             message Config::min_message_bytes",
        )
    }
}

impl core::error::Error for SinkFull {}

/// The caller's writer. A node writes one message at a time, in one or more pieces.
///
/// [`SliceSink`] and `heapless::Vec<u8, N>` of heapless 0.9 implement it, and with the feature `alloc` also `Vec<u8>`.
pub trait Sink {
    /// Whether the sink exposes its spare capacity: see [`Sink::room`].
    const LENDS: bool = false;

    /// Returns the spare capacity after the sink's contents, which may have any length. If it is large enough, the node
    /// writes a message there directly and commits it with [`Sink::take`], which avoids a copy.
    fn room(&mut self) -> &mut [u8] {
        &mut []
    }

    /// Commits the first `len` bytes of [`Sink::room`]. `len` never exceeds that slice's length.
    fn take(&mut self, _len: usize) {}

    /// Appends all of `bytes`.
    ///
    /// # Errors
    /// The sink is full. The message is lost, and the caller must discard the part already written.
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull>;
}

/// A [`Sink`] that fills a byte slice from its start.
///
/// ```
/// use rumormill_core::{Sink, SinkFull, SliceSink};
///
/// let mut buffer = [0; 8];
/// let mut sink = SliceSink::new(&mut buffer);
/// sink.put(b"hello")?;
/// assert_eq!(sink.put(b"world"), Err(SinkFull));
/// assert_eq!(sink.written(), b"hello");
///
/// sink.clear();
/// sink.put(b"8 bytes!")?;
/// assert_eq!(sink.written(), b"8 bytes!");
/// # Ok::<(), SinkFull>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct SliceSink<'b> {
    bytes: &'b mut [u8],
    len: usize,
}

impl<'b> SliceSink<'b> {
    /// Creates an empty sink whose capacity is the length of `bytes`.
    #[inline]
    #[must_use]
    pub const fn new(bytes: &'b mut [u8]) -> Self {
        Self { bytes, len: 0 }
    }

    /// Returns the bytes that were written since the sink was created or cleared.
    #[inline]
    #[must_use]
    pub fn written(&self) -> &[u8] {
        self.bytes.get(..self.len).unwrap_or_default()
    }

    /// Empties the sink for the next message.
    #[inline]
    pub fn clear(&mut self) {
        self.len = 0;
    }
}

impl Sink for SliceSink<'_> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        let place = self.bytes.get_mut(self.len..).and_then(|rest| rest.get_mut(..bytes.len())).ok_or(SinkFull)?;
        // Unless the compiler inlines it, `copy_from_slice` links a panic into firmware that must have none.
        for (to, from) in place.iter_mut().zip(bytes) {
            *to = *from;
        }
        self.len += bytes.len();
        Ok(())
    }
}

impl<const N: usize> Sink for heapless::Vec<u8, N> {
    fn put(&mut self, bytes: &[u8]) -> Result<(), SinkFull> {
        self.extend_from_slice(bytes).map_err(|_| SinkFull)
    }
}

#[cfg(feature = "alloc")]
mod on_heap {
    extern crate alloc;

    impl super::Sink for alloc::vec::Vec<u8> {
        #[inline]
        fn put(&mut self, bytes: &[u8]) -> Result<(), super::SinkFull> {
            self.extend_from_slice(bytes);
            Ok(())
        }
    }
}

/// The destination of a message that [`Member::poll_transmit`](crate::Member::poll_transmit) wrote. The message
/// includes its newline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
// The enum is exhaustive: a driver that does not know a variant would lose the message.
pub enum Transmit {
    /// The message is a reply to the sender of the most recently handled line. On a node with a disk it may answer an
    /// earlier line, so route it by its `dest` field.
    Reply,
    /// The message goes to this peer.
    Gossip(NodeIndex),
}

/// The timers of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum Timer {
    /// The next push of rumors.
    Push,
    /// The next tick of the counter.
    Tick,
    /// The next exchange of digests.
    AntiEntropy,
    /// The next action of strategy `relay`: an uplink, flush, acknowledgement, request or probe.
    Relay,
    /// The node announces itself, or moves to a larger incarnation number.
    Incarnation,
    /// A batch is due for the disk: call [`Member::poll_persist`](crate::Member::poll_persist).
    Persist,
}

impl Timer {
    /// All timers.
    pub const ALL: [Self; 6] =
        [Self::Push, Self::Tick, Self::AntiEntropy, Self::Relay, Self::Incarnation, Self::Persist];
}

/// When and why [`Member::handle_timeout`](crate::Member::handle_timeout) has to be called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Wakeup {
    /// The deadline. An early call does nothing. A late call is allowed and runs each overdue timer once.
    pub at: Instant,
    /// The timer that is due.
    pub why: Timer,
}

impl Wakeup {
    /// Returns the earlier wakeup, or the first argument on a tie.
    #[cfg_attr(not(feature = "fast"), inline(never))]
    pub(crate) fn earlier(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        match (one, other) {
            (Some(first), Some(second)) if second.at < first.at => Some(second),
            (None, only) | (only, _) => only,
        }
    }
}
