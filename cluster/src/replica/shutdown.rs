//! Graceful shutdown: wait until the disk and other members store this node's data.

use std::io;
use std::time::Duration;

use rumormill_core::ServiceApi as _;
use tokio::time::{Instant, timeout};

use super::Replica;

/// How long a diskless node without connections waits for one.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(3);

impl Replica {
    /// Continues a shutdown that began at `since`. Returns whether it can complete: the data is handed over, no peer is
    /// reachable, or the time is up.
    pub(super) fn poll_hand_over(&mut self, since: Instant) -> bool {
        let now = self.clock.now();
        let since_us = now.at.as_micros().saturating_sub(since.elapsed().as_micros() as u64);
        let Some(member) = self.node.member_mut() else { return true };

        // A new replica has nothing that the others are missing.
        if self.quorum.voter.is_refetching() {
            self.is_handed_over = true;
            return true;
        }

        // Peers receive only committed changes. While writes are queued or staged, a peer that agrees is missing them.
        let is_saved = self.counter_batches.is_empty() && !member.is_waiting_for_disk();
        if is_saved && !self.quorum.voter.has_held_replies() {
            // With a single connection, the core would wait for unreachable members that cannot take the data anyway.
            let only_peer = if self.outbox.peers().len() == 1 { self.outbox.peers().next() } else { None };
            let only_peer = only_peer.and_then(|peer| member.index_of(peer));
            let only_peer_agrees = only_peer
                .is_some_and(|peer| member.standing(peer, now.at).agrees && member.has_handed_deletions_to(peer));
            let is_handed_over = member.is_handed_over(now, rumormill_core::Instant::from_micros(since_us));
            if is_handed_over || only_peer_agrees {
                // A sole member has nobody to hand over to.
                self.is_handed_over = member.members().count() > 1;
                return true;
            }
        }

        let unconfirmed = member.changes_only_here();
        // `is_handed_over` queues requests for the peers' digests.
        self.transmit(now);

        let is_isolated = self.outbox.peers().len() == 0;
        let would_lose_writes = is_isolated && unconfirmed > 0 && !self.disk.is_on();
        // A connection may be about to return, and these writes have no other copy.
        if would_lose_writes && since.elapsed() < RECONNECT_TIMEOUT {
            return false;
        }
        let is_late = since.elapsed() >= self.hand_over_timeout;
        // Writes of peers reach the disk with a delay, and this may be their last copy.
        if !is_saved && !is_late && self.disk.is_on() && !self.disk.is_full() {
            return false;
        }

        if is_late {
            let limit =
                self.status.reword(format_args!("{} s (--hand-over-seconds)", self.hand_over_timeout.as_secs()));
            tracing::warn!(
                "the hand-over timed out after {limit}: no other member has confirmed {unconfirmed} of this node's \
                 writes"
            );
        } else if is_isolated && unconfirmed > 0 {
            tracing::warn!(
                "stopping without a connection: no other member has confirmed {unconfirmed} of this node's writes"
            );
        }
        is_late || is_isolated
    }

    /// Sends the remaining gossip and finishes the last disk write. Returns the number of lost writes.
    pub(super) async fn shut_down(mut self) -> io::Result<u64> {
        let now = self.clock.now();
        self.node.finish(now);
        self.transmit(now);
        if self.disk.is_writing() {
            let Ok(written) = timeout(LAST_WRITE_TIMEOUT, self.disk.finished()).await else {
                return Err(io::Error::other("the last disk write timed out"));
            };
            self.handle_written(written?)?;
        }

        // The last commit may have completed writes, whose clients would otherwise not learn that they have succeeded.
        self.apply_events();
        self.acknowledge_writes();
        tracing::info!("the node has stopped");
        tracing::debug!(stats = ?self.node.stats());

        let lost = self.node.member().map_or(0, |member| {
            // A node that has left has handed everything over, and no longer tracks any peer.
            let has_left = member.replica().is_retired() && member.members().count() <= 1;
            if has_left { 0 } else { member.changes_only_here() }
        });
        Ok(if self.disk.is_on() || self.is_handed_over { 0 } else { lost })
    }
}
