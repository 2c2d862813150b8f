//! Peer messages: notifications between connected nodes that are neither stored nor replicated.
//!
//! Delivery is at most once, and in order per sender and [`Topic`]. Nothing is forwarded, or sent again after a
//! reconnection. A node only sends to peers that announce [support](crate::protocol::NodeMetadata::accepts_messages).
//!
//! On the wire, a *frame* is `!` followed by messages. A message is its topic in one byte, the length of its body in
//! four bytes, little-endian, and the body. A receiver skips topics that it does not know.

use std::collections::HashMap;
use std::fmt::{self, Debug, Formatter};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use tokio::sync::mpsc;

use crate::counts::{Count, Counts};
use crate::transport::Bytes;

/// Fits a published message with its channel. With [`FRAME_BYTES`], it is below the size that every transport accepts.
pub(crate) const BODY_BYTES_MAX: usize = (1 << 20) + (32 << 10);
/// The messages that may wait for one peer. Peers share the buffer of a broadcast.
pub(crate) const QUEUED_BYTES_MAX: usize = 8 << 20;
/// What a queued message takes in addition to its bytes.
pub(crate) const OVERHEAD_BYTES: usize = 96;
/// No further message is added to a frame of this size.
const FRAME_BYTES: usize = 256 << 10;
const FRAME_MARKER: u8 = b'!';

/// What a message is about. The value is its wire code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Topic {
    /// A `PUBLISH` of a Redis client. It is sent with [`Messenger::broadcast_after`].
    Publish = 1,
    /// Keys that clients have used, for LRU eviction.
    Touch = 2,
    /// Votes and confirmations for the Redis primary.
    Quorum = 3,
}

/// A change of the sender, by epoch and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) epoch: u64,
    pub(crate) seq: u64,
}

/// A received message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Message<'a> {
    pub(crate) topic: u8,
    /// The message must wait until the receiver has applied the sender's changes up to this one.
    pub(crate) after: Option<Position>,
    pub(crate) body: &'a [u8],
}

/// The messages of a frame, up to the first malformed one. Returns `None` if the bytes are not a frame.
pub(crate) fn parse_frame(frame: &[u8]) -> Option<impl Iterator<Item = Message<'_>>> {
    let mut rest = frame.strip_prefix(&[FRAME_MARKER])?;
    Some(std::iter::from_fn(move || {
        let (&[topic, length @ ..], tail) = rest.split_first_chunk::<5>()?;
        let (body, tail) = tail.split_at_checked(u32::from_le_bytes(length) as usize)?;
        rest = tail;
        if topic != Topic::Publish as u8 {
            return Some(Message { topic, after: None, body });
        }
        let (epoch, body) = body.split_first_chunk()?;
        let (seq, body) = body.split_first_chunk()?;
        let after = Position { epoch: u64::from_le_bytes(*epoch), seq: u64::from_le_bytes(*seq) };
        Some(Message { topic, after: Some(after), body })
    }))
}

/// Receives the sender's name and the body.
type Listener = Box<dyn Fn(&Arc<str>, &[u8]) + Send + Sync>;

/// The sending end of one connection's queue.
struct Link {
    id: u64,
    queue: mpsc::UnboundedSender<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
}

/// Sends and receives the peer messages of a node. Any task may use it.
pub(crate) struct Messenger {
    links: RwLock<HashMap<Arc<str>, Link>>,
    listeners: RwLock<HashMap<u8, Listener>>,
    /// Peers are waiting for this node's changes.
    needs_push: AtomicBool,
    counts: Arc<Counts>,
}

impl Debug for Messenger {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Messenger").finish_non_exhaustive()
    }
}

fn read<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.read().unwrap_or_else(PoisonError::into_inner)
}

fn write<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.write().unwrap_or_else(PoisonError::into_inner)
}

impl Messenger {
    pub(crate) fn new(counts: &Arc<Counts>) -> Arc<Self> {
        let (links, listeners, needs_push) = Default::default();
        Arc::new(Self { links, listeners, needs_push, counts: Arc::clone(counts) })
    }

    /// Sets the only listener of a topic. It runs in the node's own tasks, so it must not block. The sender is an
    /// authenticated node, but not necessarily a member.
    pub(crate) fn listen(&self, topic: Topic, listener: impl Fn(&Arc<str>, &[u8]) + Send + Sync + 'static) {
        write(&self.listeners).insert(topic as u8, Box::new(listener));
    }

    /// Queues a message for one peer. Returns false if it is dropped: the peer is not connected or does not accept
    /// messages, its queue is full, or the body exceeds [`BODY_BYTES_MAX`].
    pub(crate) fn send(&self, peer: &str, topic: Topic, body: &[u8]) -> bool {
        let links = read(&self.links);
        links.get(peer).is_some_and(|link| encode(topic, &[body]).is_some_and(|message| self.enqueue(link, message)))
    }

    /// Queues the concatenation of `parts` for all connected peers.
    pub(crate) fn broadcast(&self, topic: Topic, parts: &[&[u8]]) {
        let links = read(&self.links);
        if let Some(message) = (!links.is_empty()).then(|| encode(topic, parts)).flatten() {
            links.values().for_each(|link| _ = self.enqueue(link, message.clone()));
        }
    }

    /// Broadcasts a message of [`Topic::Publish`], which each receiver holds back until it has applied this node's
    /// changes up to `after`. Call it in the replica task, which then pushes those changes.
    pub(crate) fn broadcast_after(&self, after: Position, body: &[u8]) {
        self.broadcast(Topic::Publish, &[&after.epoch.to_le_bytes(), &after.seq.to_le_bytes(), body]);
        self.needs_push.store(true, Relaxed);
    }

    /// Whether [`Messenger::broadcast_after`] was called since the last call.
    pub(crate) fn take_push_request(&self) -> bool {
        self.needs_push.load(Relaxed) && self.needs_push.swap(false, Relaxed)
    }

    /// The size of the longest queue. Peers share the buffers of broadcasts. O(peers).
    pub(crate) fn queued_bytes(&self) -> usize {
        read(&self.links).values().map(|link| link.queued_bytes.load(Relaxed)).max().unwrap_or(0)
    }

    fn enqueue(&self, link: &Link, message: Bytes) -> bool {
        let cost = message.len() + OVERHEAD_BYTES;
        let add = |queued: usize| Some(queued + cost).filter(|queued| *queued <= QUEUED_BYTES_MAX);
        if link.queued_bytes.fetch_update(Relaxed, Relaxed, add).is_err() {
            self.counts.one(Count::PeerMessageDropped);
            return false;
        }
        link.queue.send(message).is_ok()
    }

    /// Passes a received message to its listener, if there is one.
    pub(crate) fn deliver(&self, peer: &Arc<str>, topic: u8, body: &[u8]) {
        if let Some(listener) = read(&self.listeners).get(&topic) {
            listener(peer, body);
        }
    }

    /// Makes connection `id` carry a peer's messages until the registration is dropped. Unless the peer `accepts`
    /// messages, the queue is closed from the start.
    pub(crate) fn register(self: &Arc<Self>, peer: &Arc<str>, id: u64, accepts: bool) -> (Registration, Outgoing) {
        let ((queue, messages), queued_bytes) = (mpsc::unbounded_channel(), Arc::default());
        if accepts {
            write(&self.links).insert(Arc::clone(peer), Link { id, queue, queued_bytes: Arc::clone(&queued_bytes) });
        }
        (Registration { messenger: Arc::clone(self), peer: Arc::clone(peer), id }, Outgoing { messages, queued_bytes })
    }

    /// Whether a connection is the peer's latest. The rest of an earlier one would arrive out of order.
    pub(crate) fn is_current(&self, peer: &str, id: u64) -> bool {
        read(&self.links).get(peer).is_some_and(|link| link.id == id)
    }
}

fn encode(topic: Topic, parts: &[&[u8]]) -> Option<Bytes> {
    let length = Some(parts.iter().map(|part| part.len()).sum::<usize>()).filter(|length| *length <= BODY_BYTES_MAX)?;
    let mut message = Vec::with_capacity(5 + length);
    message.push(topic as u8);
    message.extend_from_slice(&(length as u32).to_le_bytes());
    parts.iter().for_each(|part| message.extend_from_slice(part));
    Some(message.into())
}

/// See [`Messenger::register`].
pub(crate) struct Registration {
    messenger: Arc<Messenger>,
    peer: Arc<str>,
    id: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut links = write(&self.messenger.links);
        if links.get(&self.peer).is_some_and(|link| link.id == self.id) {
            links.remove(&self.peer);
        }
    }
}

/// The receiving end of one connection's queue.
pub(crate) struct Outgoing {
    messages: mpsc::UnboundedReceiver<Bytes>,
    queued_bytes: Arc<AtomicUsize>,
}

impl Outgoing {
    /// Waits for messages, and joins them into a frame. Returns `None` once the queue is closed and empty. Cancelling
    /// the call loses nothing.
    pub(crate) async fn next_frame(&mut self) -> Option<Bytes> {
        let (mut next, mut frame) = (Some(self.messages.recv().await?), vec![FRAME_MARKER]);
        while let Some(message) = next {
            self.queued_bytes.fetch_sub(message.len() + OVERHEAD_BYTES, Relaxed);
            frame.extend_from_slice(&message);
            next = if frame.len() < FRAME_BYTES { self.messages.try_recv().ok() } else { None };
        }
        Some(frame.into())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use rumormill_core::storage::LARGE_ENTRY_BYTES;

    use super::*;

    const AFTER: Position = Position { epoch: 2, seq: 3 };

    #[tokio::test]
    async fn queued_messages_share_a_frame_in_order() {
        let messenger = Messenger::new(&Arc::default());
        let (registration, mut outgoing) = messenger.register(&"n2".into(), 1, true);
        messenger.broadcast_after(AFTER, b"a");
        messenger.broadcast_after(AFTER, b"");
        drop(registration);
        let frame = outgoing.next_frame().await.unwrap();
        assert_eq!(&frame[..23], b"!\x01\x11\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0a");
        let messages: Vec<_> = parse_frame(&frame).unwrap().map(|message| (message.after, message.body)).collect();
        assert_eq!(messages, [(Some(AFTER), &b"a"[..]), (Some(AFTER), b"")]);
        assert_eq!(outgoing.next_frame().await, None);
    }

    #[tokio::test]
    async fn a_full_queue_drops_and_counts_until_it_drains() {
        let counts = Arc::default();
        let (messenger, body) = (Messenger::new(&counts), vec![0; BODY_BYTES_MAX + 1]);
        let (_registration, mut outgoing) = messenger.register(&"n2".into(), 1, true);
        assert!(!messenger.send("n2", Topic::Publish, &body));
        assert_eq!((0..10).filter(|_| messenger.send("n2", Topic::Publish, &body[1..])).count(), 7);
        assert_eq!(counts.get(Count::PeerMessageDropped), 3);
        assert!(outgoing.next_frame().await.unwrap().len() + FRAME_BYTES <= LARGE_ENTRY_BYTES);
        assert!(messenger.send("n2", Topic::Publish, &body[1..]));
    }

    #[tokio::test]
    async fn only_the_latest_connection_of_a_peer_that_accepts_messages_is_used() {
        let (messenger, peer) = (Messenger::new(&Arc::default()), "n2".into());
        let (first, second) = (messenger.register(&peer, 1, true), messenger.register(&peer, 2, true));
        drop(first);
        assert!(messenger.is_current("n2", 2) && !messenger.is_current("n2", 1));
        let (_released, mut outgoing) = messenger.register(&peer, 3, false);
        drop(second);
        assert!(!messenger.send("n2", Topic::Publish, b"a"));
        assert_eq!(outgoing.next_frame().await, None);
    }

    proptest! {
        #[test]
        fn any_frame_parses_to_messages_within_it(bytes in prop::collection::vec(prop_oneof![0..2_u8, 0..24_u8], 0..64)) {
            let frame = [&[FRAME_MARKER][..], &bytes].concat();
            let parsed: usize = parse_frame(&frame).unwrap().map(|message| 5 + message.body.len()).sum();
            prop_assert!(parsed <= bytes.len());
        }
    }
}
