//! Replies that wait until the changes of their requests are durable.
//!
//! Each staged change has a log index. A reply is released when the commit index reaches the last change of its
//! request. Until then it is stored as data, and it is rendered like any other reply. Replies are released in request
//! order.

use super::{Answer, Done, JsonId, Problem, Reply};
use crate::replicated::{Bound, Merged, Refused};
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;

/// Replies older than this are dropped, because the client has timed out. In Maelstrom, a late reply would mute the
/// node.
const REPLY_TIMEOUT_MS: u64 = 4_000;

/// The error message for clients while the reply queue is full.
const TOO_SLOW: &str = "this node's disk is too slow: too many replies are pending";
/// The error for a change that is durable but could not be merged. Only a custom data type can cause this.
const DURABLE_ONLY: Problem = Problem::Own {
    code: Problem::CRASH,
    text: "the write is on disk but did not fit in memory; it may appear after a restart",
};

#[derive(Clone, Debug)]
struct QueuedReply {
    to: JsonId,
    in_reply_to: i64,
    answer: Answer,
    /// The length of the reply's payload in bytes.
    payload_len: usize,
    /// When the request arrived.
    since: Instant,
    /// The request's changes have the log indices in `(from, until]`.
    from: u64,
    until: u64,
}

/// A FIFO queue of replies that wait for the disk.
#[derive(Clone)]
pub(crate) struct ReplyQueue<S: Storage> {
    /// The replies before `first` have been released.
    replies: S::PerHeld<QueuedReply>,
    first: usize,
    /// The replies' payloads, concatenated. The bytes before `payload_from` have been released.
    payload: S::StagedBytes,
    payload_from: usize,
    /// The maximum size of one payload, capped at the size of the buffer.
    max_payload_len: usize,
}

opaque_debug!(impl[S: Storage] ReplyQueue<S>, "ReplyQueue");

impl<S: Storage> ReplyQueue<S> {
    pub(crate) fn new(limits: &Limits) -> Self {
        let payload = S::StagedBytes::with_limit(limits.staged_bytes);
        let max_payload_len = limits.payload_bytes.min(payload.limit());
        Self {
            replies: S::PerHeld::with_limit(limits.held_replies),
            first: 0,
            payload,
            payload_from: 0,
            max_payload_len,
        }
    }

    /// Makes space for a reply with the largest possible payload. Returns the error for clients if that fails.
    #[inline]
    pub(crate) fn make_space(&mut self) -> Option<Bound> {
        if self.has_space() {
            return None;
        }

        // Compaction frees at least half of the entries, so it costs amortized O(1) per reply.
        let is_half_released = self.first >= self.replies.len().div_ceil(2);
        if is_half_released {
            self.compact();
        }

        if self.has_space() { None } else { Some(Bound::Disk(&TOO_SLOW)) }
    }

    #[inline]
    fn has_space(&self) -> bool {
        self.replies.room() > 0 && self.payload.room() >= self.max_payload_len
    }

    /// Moves the queued replies and payloads to the front of their buffers.
    #[cold]
    fn compact(&mut self) {
        let waiting = self.replies.len() - self.first;
        self.replies.rotate_left(self.first);
        self.replies.truncate(waiting);
        self.first = 0;

        let from = self.payload_from;
        let len = self.payload.len();
        self.payload.copy_within(from..len, 0);
        self.payload.truncate(len - from);
        self.payload_from = 0;
    }

    /// Queues a reply until the changes in `(from, until]` are committed. Returns false if the queue is full.
    pub(crate) fn push(&mut self, reply: &Reply, payload: &[u8], (from, until): (u64, u64), since: Instant) -> bool {
        let payload = if reply.answer.has_payload() { payload } else { &[] };
        if self.payload.room() < payload.len() {
            return false;
        }

        let queued = QueuedReply {
            to: reply.to,
            in_reply_to: reply.in_reply_to,
            answer: reply.answer,
            payload_len: payload.len(),
            since,
            from,
            until,
        };
        let Ok(_) = self.replies.push(queued) else { return false };
        self.payload.extend_all(payload)
    }

    /// Called when the change with this index is committed. Corrects the reply if the change was superseded or
    /// rejected.
    #[inline]
    pub(crate) fn record_commit(&mut self, index: u64, merged: Result<Merged, Refused>) {
        if merged != Ok(Merged::Applied) {
            self.correct_reply(index, merged);
        }
    }

    #[cold]
    fn correct_reply(&mut self, index: u64, merged: Result<Merged, Refused>) {
        let waiting = self.replies.get_mut(self.first..).unwrap_or(&mut []);
        // The replies are sorted by their indices.
        let at = waiting.partition_point(|reply| reply.until < index);
        let Some(reply) = waiting.get_mut(at).filter(|reply| reply.from < index) else { return };

        reply.answer = match merged {
            Ok(_) => reply.answer.with_one_change_less(),
            Err(_) => Answer::Error(DURABLE_ONLY),
        };
    }

    /// Replaces the reply with `why` for each request whose changes after `commit_index` were rolled back. Earlier
    /// replies stay queued.
    pub(crate) fn refuse_after(&mut self, commit_index: u64, why: Problem) {
        for reply in self.replies.iter_mut().skip(self.first).filter(|reply| reply.until > commit_index) {
            reply.answer = Answer::Error(why);
            // The request has no changes left to wait for.
            reply.until = reply.from;
        }
    }

    /// Whether the first reply can be released.
    #[inline(always)]
    pub(crate) fn is_ready(&self, commit_index: u64, has_logged_start: bool) -> bool {
        let Some(reply) = self.replies.get(self.first) else { return false };

        let is_committed = reply.until <= commit_index;
        // After a crash, the node could reuse an incarnation that the log has not recorded.
        is_committed && (has_logged_start || !reply.answer.names_incarnation())
    }

    /// Moves the first reply into `reply` and `payload`. Returns false if it has timed out and must be dropped.
    pub(crate) fn release(&mut self, reply: &mut Reply, payload: &mut S::Payload, now: Instant) -> bool {
        let Some(queued) = self.replies.get(self.first) else { return false };

        // The reply to `init` is never dropped: its timeout is longer than a client's, and nothing else can precede it.
        let is_init = matches!(queued.answer, Answer::Done(Done::Init));
        let is_in_time = is_init || now.ms_since(queued.since) < REPLY_TIMEOUT_MS;

        reply.to = queued.to;
        reply.in_reply_to = queued.in_reply_to;
        reply.answer = queued.answer;

        let payload_end = self.payload_from + queued.payload_len;
        if queued.answer.has_payload() {
            payload.clear();
            payload.extend_all(self.payload.get(self.payload_from..payload_end).unwrap_or(&[]));
        }

        self.payload_from = payload_end;
        self.first += 1;
        if self.first == self.replies.len() {
            self.clear();
        }

        is_in_time
    }

    fn clear(&mut self) {
        self.first = 0;
        self.payload_from = 0;
        self.replies.clear();
        self.payload.clear();
    }
}
