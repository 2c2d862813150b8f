//! Waits until enough members store a write.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::Receipt;
use tokio::time::Instant;

use super::Handle;
use crate::status::Peer;

/// How often a waiting write checks whether it needs fewer copies.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many members have to store a write, including this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Required {
    Members(usize),
    /// The [majority](Handle::majority) when the write arrived. It shrinks if members depart during the wait.
    Majority(usize),
}

impl Required {
    pub(crate) fn members(self) -> usize {
        let (Self::Members(members) | Self::Majority(members)) = self;
        members
    }
}

/// A member that is catching up confirms nothing until its transfer ends, which can take minutes. A member that has
/// rejected an entry confirms no later write until it has space, not even the deletions that would free some.
fn can_confirm(peer: &Peer) -> bool {
    peer.is_connected && !peer.metadata.as_ref().is_some_and(|metadata| metadata.is_behind || metadata.is_full)
}

impl Handle {
    /// The size of a majority of the actual or the expected members, whichever is larger. Members that have shut down
    /// cleanly and await eviction are not counted, but they never reduce the majority to this node alone.
    pub fn majority(&self) -> usize {
        self.status().majority(self.0.expected_members)
    }

    /// Like [`Handle::await_copies`]. Returns the number of copies, and the number that was required in the end.
    pub(crate) async fn await_required(
        &self,
        receipt: Receipt,
        required: Required,
        deadline: Instant,
    ) -> (usize, usize) {
        let mut members = match required {
            Required::Members(members) => return (self.await_copies(receipt, members, deadline).await, members),
            Required::Majority(members) => members,
        };

        // The wait starts again whenever the majority shrinks.
        loop {
            let mut copied = pin!(self.await_copies(receipt, members, deadline));
            members = loop {
                let copies = self.until(Instant::now() + POLL_INTERVAL, copied.as_mut()).await;
                let has_enough = copies.is_some_and(|copies| copies >= members);
                if !has_enough && let Some(smaller) = self.majority_below(members) {
                    break smaller;
                }
                if let Some(copies) = copies {
                    return (copies, members);
                }
            };
        }
    }

    /// Waits until a second member stores a write, or no connected member could. Returns false if neither has happened
    /// at the deadline.
    pub(crate) async fn await_second_copy(&self, receipt: Receipt, deadline: Instant) -> bool {
        if !self.has_member(|peer| peer.is_connected) {
            return true;
        }

        let mut copied = pin!(self.await_copies(receipt, 2, deadline));
        loop {
            // Every connected member gets one interval, because it may have recovered without this node knowing.
            let next_poll = Instant::now() + POLL_INTERVAL;
            let copies = self.until(next_poll, copied.as_mut()).await;
            if copies.is_some_and(|copies| copies >= 2) {
                return true;
            }
            if self.status().has_stopped() {
                // A shutdown succeeds only if another member stores all writes.
                return self.status().stopped().await.is_ok();
            }
            if !self.has_member(can_confirm) {
                return true;
            }
            if copies.is_none() {
                continue;
            }
            if Instant::now() >= deadline {
                return false;
            }

            // The replica task has dropped the request, because too many writes wait or the node is stopping.
            self.until(next_poll.min(deadline), self.status().stopped()).await;
            copied.set(self.await_copies(receipt, 2, deadline));
        }
    }

    /// Whether another member satisfies a condition.
    fn has_member(&self, condition: impl Fn(&Peer) -> bool) -> bool {
        let members = Arc::clone(&self.status().replica().members);
        self.status().peers().peers.iter().any(|(name, peer)| condition(peer) && members.contains(name))
    }

    /// The current majority, if it is smaller than `members`.
    fn majority_below(&self, members: usize) -> Option<usize> {
        let majority = self.majority().max(2);
        // A node that has left lists only itself, which says nothing about the cluster's size.
        (majority < members && !self.status().replica().is_retired).then_some(majority)
    }
}
