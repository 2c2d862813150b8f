//! Keeps published messages behind the writes that preceded them, so that an invalidation follows its write.
//!
//! The sender pushes its changes along with the message. The receiver holds the message until it has applied them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, ServiceApi as _};
use tokio::time::Instant;

use super::Replica;
use crate::protocol::messages::{OVERHEAD_BYTES, Position, parse_frame};

/// A message is delivered after this time even if its writes are still missing.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// A push can be lost, and the core sends no entries to a peer that has not answered recently.
const PUSH_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Beyond this total, or two values of the largest size, messages are delivered early.
const HELD_BYTES_MAX: usize = 8 << 20;

struct HeldMessage {
    topic: u8,
    after: Position,
    body: Box<[u8]>,
    deadline: Instant,
}

/// Changes that are pushed until every connected member has acknowledged them.
#[derive(Clone, Copy)]
struct Push {
    seq: u64,
    due: Instant,
    until: Instant,
}

/// See the [module](self).
#[derive(Default)]
pub(super) struct Held {
    /// By sender, oldest first. No queue is empty.
    queues: HashMap<Arc<str>, VecDeque<HeldMessage>>,
    bytes: usize,
    /// This node's latest change that was pushed for a message.
    pushed: Option<Position>,
    push: Option<Push>,
}

impl Held {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.queues
            .values()
            .filter_map(|queue| Some(queue.front()?.deadline))
            .chain(self.push.map(|push| push.due))
            .min()
    }
}

/// This node's latest committed change.
pub fn own_position(member: &Member<Heap>) -> Position {
    Position { epoch: member.own_epoch(), seq: member.replica().own_seq() }
}

fn has_applied(member: &Member<Heap>, peer: &str, Position { epoch, seq }: Position) -> bool {
    // A sender that has not written anything has no row here, and its messages would always wait for the timeout.
    seq == 0 || member.row_of(peer, epoch).is_some_and(|row| member.frontier(row) >= seq)
}

impl Replica {
    /// Takes the messages of a frame that follow writes. Those of a node that is not a member are dropped.
    pub(super) fn hold_messages(&mut self, peer: &Arc<str>, frame: &[u8]) {
        if !self.status.replica().members.contains(peer) {
            return;
        }

        let deadline = Instant::now() + HOLD_TIMEOUT;
        for message in parse_frame(frame).into_iter().flatten() {
            // The connection has already delivered the messages that follow no write.
            let Some(after) = message.after else { continue };
            self.held.bytes += message.body.len() + OVERHEAD_BYTES;
            let held = HeldMessage { topic: message.topic, after, body: message.body.into(), deadline };
            self.held.queues.entry(Arc::clone(peer)).or_default().push_back(held);
        }
    }

    /// Delivers the messages that no longer have to wait. Events must have been applied first.
    pub(super) fn release_messages(&mut self) {
        let Some(member) = self.node.member() else { return };
        let Held { queues, bytes, .. } = &mut self.held;
        let max_bytes = HELD_BYTES_MAX.min(2 * self.status.value_bytes_max());

        for (peer, queue) in queues.iter_mut() {
            let now = Instant::now();
            let is_due = |message: &HeldMessage| message.deadline <= now || has_applied(member, peer, message.after);

            // Only the front is released, so that a sender's messages stay in order.
            while let Some(message) = queue.pop_front_if(|message| *bytes > max_bytes || is_due(message)) {
                *bytes -= message.body.len() + OVERHEAD_BYTES;
                self.messenger.deliver(peer, message.topic, &message.body);
            }
        }
        queues.retain(|_, queue| !queue.is_empty());
    }

    /// Sends the changes for which peers hold this node's messages, without waiting for the next gossip round.
    pub(super) fn push_awaited_changes(&mut self) {
        let is_requested = self.messenger.take_push_request();
        let held = &mut self.held;
        if !is_requested && held.push.is_none() {
            return;
        }
        let Some(member) = self.node.member_mut() else { return };

        let now = Instant::now();
        let latest = own_position(member);
        if is_requested && held.pushed != Some(latest) {
            held.pushed = Some(latest);
            held.push = Some(Push { seq: latest.seq, due: now, until: now + HOLD_TIMEOUT });
        }

        // The push is scheduled again only if a peer is still missing the changes.
        let Some(push) = held.push.take_if(|push| push.due <= now) else { return };
        for name in self.outbox.peers() {
            let Some(peer) = member.index_of(name) else { continue };
            if member.acknowledged_by(peer) < push.seq {
                member.copy_now_to(peer);
                held.push = (now < push.until).then_some(Push { due: now + PUSH_RETRY_INTERVAL, ..push });
            }
        }
        self.transmit(self.clock.now());
    }
}
