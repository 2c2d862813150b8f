//! Writes that wait to be replicated to a number of members.

use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Receipt};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Maximum number of writes that can wait.
const WAITERS_MAX: usize = 10_000;
/// Covers a lost message or a peer that went down.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Waiter {
    receipt: Receipt,
    members: usize,
    since: Instant,
    reply: oneshot::Sender<usize>,
}

/// Sequence numbers restart with each epoch, so writes are ordered by both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    epoch: u64,
    seq: u64,
}

fn position(receipt: &Receipt) -> Position {
    Position { epoch: receipt.epoch, seq: receipt.seq }
}

/// The latest time that peers were sent their missing entries.
#[derive(Clone, Copy, Debug)]
struct Push {
    at: Instant,
    up_to: Position,
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct PendingCopies {
    /// Sorted by position.
    waiters: Vec<Waiter>,
    pushed: Option<Push>,
}

impl PendingCopies {
    /// `reply` receives the number of copies once it reaches `members`. It is dropped if too many writes wait.
    pub(super) fn add(&mut self, receipt: Receipt, members: usize, reply: oneshot::Sender<usize>) {
        if self.waiters.len() < WAITERS_MAX {
            let at = self.waiters.partition_point(|waiter| position(&waiter.receipt) <= position(&receipt));
            self.waiters.insert(at, Waiter { receipt, members, since: Instant::now(), reply });
        }
    }

    /// Answers the writes that have enough copies, and pushes the others to peers.
    pub(super) fn poll(&mut self, member: &mut Member<Heap>) {
        // A waiter has no deadline of its own. It ends when its caller stops waiting.
        self.waiters.retain(|waiter| !waiter.reply.is_closed());
        let Some(last) = self.waiters.last().map(|waiter| position(&waiter.receipt)) else { return };

        // A later write cannot have more copies than an earlier one, which saves most of the counting.
        // `unreached` is the fewest copies for which an earlier write is still waiting.
        let mut unreached = usize::MAX;
        for waiter in std::mem::take(&mut self.waiters) {
            let copies = if waiter.members < unreached { member.copies_of(&waiter.receipt) } else { 0 };
            if copies >= waiter.members {
                // The caller may have stopped waiting.
                let _ = waiter.reply.send(copies);
            } else {
                unreached = unreached.min(waiter.members);
                self.waiters.push(waiter);
            }
        }

        let Some(max) = self.waiters.iter().map(|waiter| waiter.members).max() else { return };
        if self.pushed.is_none_or(|push| push.up_to < last || push.at.elapsed() >= RETRY_INTERVAL) {
            // The most recently heard peers are tried first, but may be down, so each retry adds as many again.
            let waited = self.waiters.iter().map(|waiter| waiter.since.elapsed()).max().unwrap_or_default();
            let retries = (waited.as_millis() / RETRY_INTERVAL.as_millis()) as usize;
            member.copy_now(max.saturating_mul(1 + retries));
            self.pushed = Some(Push { at: Instant::now(), up_to: last });
        }
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        if self.waiters.is_empty() {
            return None;
        }
        self.pushed.map(|push| push.at + RETRY_INTERVAL)
    }
}
