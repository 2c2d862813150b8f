//! The published messages that wait for a subscriber.
//!
//! All subscribers share one copy of a message. Each connection takes it in small pieces, as fast as its socket drains.

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use rumormill_cluster::front_end::{Direction, Pool, Reservation};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::budget::CONNECTION_BYTES;
use super::limits::backlog_bytes;
use super::reply::Replies;

/// The messages that may wait while the pool is exhausted, and the size of a piece while it is tight.
const OWN_BYTES: usize = CONNECTION_BYTES / 2;
const PIECE_BYTES: usize = 64 << 10;
/// An upper bound on the memory of a subscription or of a message, besides its strings.
pub(super) const ITEM_BYTES: usize = 256;
/// How often a subscriber with a backlog checks whether data needs that memory.
const RECLAIM_INTERVAL: Duration = Duration::from_millis(500);

/// The subscriber has missed a message, and has to be disconnected.
#[derive(Debug)]
pub(super) struct Overflow;

/// A message for the subscribers of one channel or pattern.
#[derive(Debug)]
pub(super) struct Message {
    /// Everything before the payload, in RESP2.
    head: Vec<u8>,
    /// Has its own reservation.
    payload: Bytes,
    _reservation: Reservation,
}

impl Message {
    pub(super) fn new(words: &[&[u8]], payload: Bytes, pool: &Arc<Pool>) -> Arc<Self> {
        let mut head = Replies::new(usize::MAX);
        head.array(words.len() + 1);
        for word in words {
            head.bulk(word);
        }
        // Writing to a `Vec` cannot fail.
        let _ = write!(head.bytes, "${}\r\n", payload.len());

        let mut reservation = Reservation::new(pool, Direction::Output);
        reservation.set(head.len() + ITEM_BYTES);
        Arc::new(Self { head: head.bytes, payload, _reservation: reservation })
    }

    fn len(&self) -> usize {
        self.head.len() + self.payload.len() + 2
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Mailbox {
    state: Mutex<Mail>,
    changed: Notify,
}

/// A message in one subscriber's queue.
#[derive(Debug)]
struct Queued {
    /// Replaces the message's first byte, which depends on the subscriber's protocol.
    marker: u8,
    message: Arc<Message>,
}

#[derive(Debug)]
struct Mail {
    messages: VecDeque<Queued>,
    /// The bytes of the first message that have been taken.
    taken: usize,
    /// The bytes that have not been taken.
    backlog: usize,
    /// The part of the backlog that precedes the next reply.
    sealed: usize,
    is_resp3: bool,
    has_overflowed: bool,
    /// For the queue itself.
    reservation: Reservation,
}

impl Mail {
    fn overflow(&mut self) {
        self.messages = VecDeque::new();
        self.has_overflowed = true;
        self.account();
    }

    fn account(&mut self) {
        let queue_bytes = self.messages.capacity() * size_of::<Queued>();
        self.reservation.set(queue_bytes.saturating_sub(OWN_BYTES));
    }

    /// Takes a piece of at most `len` bytes, which the backlog must have.
    fn take(&mut self, len: usize) -> Vec<u8> {
        let piece_bytes_max = if self.reservation.pool().is_tight() { OWN_BYTES } else { PIECE_BYTES };
        let len = len.min(piece_bytes_max);
        self.backlog -= len;
        self.sealed = self.sealed.saturating_sub(len);

        let mut piece = Vec::with_capacity(len);
        while piece.len() < len
            && let Some(Queued { marker, message }) = self.messages.front()
        {
            let mut to_skip = self.taken;
            for part in [&[*marker][..], &message.head[1..], &message.payload, b"\r\n"] {
                let rest = part.get(to_skip..).unwrap_or_default();
                to_skip = to_skip.saturating_sub(part.len());

                let copied = rest.len().min(len - piece.len());
                piece.extend_from_slice(&rest[..copied]);
                self.taken += copied;
            }

            // No reply may interrupt a message.
            self.sealed = self.sealed.max(message.len() - self.taken);
            if self.taken == message.len() {
                self.taken = 0;
                self.messages.pop_front();
            }
        }

        if self.messages.is_empty() && self.reservation.bytes() > 0 {
            self.messages.shrink_to_fit();
            self.account();
        }
        piece
    }
}

impl Mailbox {
    pub(super) fn new(pool: &Arc<Pool>) -> Arc<Self> {
        let mail = Mail {
            messages: VecDeque::new(),
            taken: 0,
            backlog: 0,
            sealed: 0,
            is_resp3: false,
            has_overflowed: false,
            reservation: Reservation::new(pool, Direction::Output),
        };
        Arc::new(Self { state: Mutex::new(mail), changed: Notify::new() })
    }

    fn mail(&self) -> MutexGuard<'_, Mail> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `is_exhausted` means that the pool had no memory left when the message arrived.
    pub(super) fn push(&self, message: &Arc<Message>, is_exhausted: bool) {
        let mut mail = self.mail();
        let was_empty = mail.backlog == 0;
        let limit = if is_exhausted { OWN_BYTES } else { backlog_bytes(mail.reservation.pool()).max(message.len()) };
        if mail.has_overflowed || mail.backlog + message.len() > limit {
            mail.overflow();
        } else {
            let marker = if mail.is_resp3 { b'>' } else { b'*' };
            mail.messages.push_back(Queued { marker, message: Arc::clone(message) });
            mail.backlog += message.len();
            mail.account();
        }

        if was_empty || mail.has_overflowed {
            self.changed.notify_one();
        }
    }

    /// Makes the messages so far precede the next reply, and sets the protocol of later ones.
    pub(super) fn seal(&self, is_resp3: bool) {
        let mut mail = self.mail();
        mail.sealed = mail.backlog;
        mail.is_resp3 = is_resp3;
    }

    /// Waits for the next piece if it is `wanted`, and otherwise only for an overflow.
    pub(super) async fn receive(&self, wanted: bool) -> Result<Vec<u8>, Overflow> {
        let mut is_stalled = false;
        loop {
            let has_backlog = match &mut *self.mail() {
                Mail { has_overflowed: true, .. } => return Err(Overflow),
                mail if wanted && mail.backlog > 0 => return Ok(mail.take(mail.backlog)),
                mail if is_stalled && mail.backlog > PIECE_BYTES && mail.reservation.pool().has_excess() => {
                    return Err(Overflow);
                }
                mail => mail.backlog > 0,
            };

            if has_backlog {
                is_stalled = timeout(RECLAIM_INTERVAL, self.changed.notified()).await.is_err();
            } else {
                self.changed.notified().await;
            }
        }
    }

    /// Takes the next piece that has to be sent before a reply, if there is one.
    pub(super) fn take_sealed(&self) -> Option<Result<Vec<u8>, Overflow>> {
        match &mut *self.mail() {
            Mail { has_overflowed: true, .. } => Some(Err(Overflow)),
            Mail { sealed: 0, .. } => None,
            mail => Some(Ok(mail.take(mail.sealed))),
        }
    }
}
