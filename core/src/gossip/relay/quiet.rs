//! Quiescence: every node is notified that all members have the same state, and then traffic stops.
//!
//! A node announces `stable` only when it knows that all members have its state in the same view. Announcing it while a
//! member is partitioned would stop the other nodes' timers. If the relay then crashed, that member would miss a value
//! permanently.

use super::delivery::{NEVER, after};
use super::{ACK_GRACE_US, Cause, MAX_RETRY_INTERVAL_US, Relay, Rule, Want};
use crate::gossip::observed::Observed;
use crate::gossip::shared::Shared;
use crate::storage::Storage;
use crate::time::Instant;

impl<S: Storage> Relay<S> {
    /// Leaves the stable state after a change, because the members may no longer agree.
    pub(super) fn clear_stable(&mut self, now: Instant) {
        self.quiet.ask_pause_us = 4 * self.ack_timeout_us();
        if !self.follows(Rule::StableWord) {
            return;
        }

        self.quiet.ask_at = after(now, 3 * self.ack_timeout_us() + ACK_GRACE_US);
        if self.quiet.stable {
            self.quiet.stable = false;
            for delivery in self.deliveries.all_mut() {
                delivery.notified = false;
            }
        }
    }

    /// Adopts and forwards the relay's `stable` flag. This requires the same digest and view as the relay, so that this
    /// node itself knows that all members agree.
    pub(super) fn handle_stable(&mut self, shared: &Shared<S>, observed: &Observed) {
        let is_announced = observed.from == self.relay && observed.control.is_some_and(|control| control.stable);
        let all_agree = shared.is_settled() || !self.follows(Rule::StableByAll);
        if is_announced && observed.comparison.same_state() && all_agree && !self.quiet.stable {
            self.quiet.stable = true;
            self.quiet.notify = true;
        }
    }

    /// Enters or leaves the stable state, and announces it to the peers that this node flushes to.
    pub(super) fn poll_quiescence(&mut self, shared: &mut Shared<S>, now: Instant) {
        // Only with the rule switched off does a root disregard its suspects.
        let is_busy = self.flush.at != NEVER || self.flush.dirty;
        if !self.follows(Rule::StableByAll) && self.is_root() && !self.quiet.stable && !is_busy {
            let is_stable = self.peers().all(|peer| self.delivery(peer).suspected || shared.agreement.contains(peer));
            self.quiet.stable = is_stable;
            self.quiet.notify = is_stable;
        }

        if shared.is_settled() && !self.quiet.stable {
            self.quiet.stable = true;
            self.quiet.notify = true;
            self.pull_at = NEVER;
        } else if self.quiet.stable && !shared.is_settled() && self.follows(Rule::StableByAll) {
            // Some member has since reported a different digest or view.
            self.clear_stable(now);
        }
        if !self.quiet.stable {
            return;
        }

        self.quiet.ask_at = NEVER;
        if self.quiet.notify {
            self.quiet.notify = false;
            for at in 0..self.member_count() {
                let Some(peer) = self.peer(at) else { continue };
                if self.is_target(peer) && !self.delivery(peer).notified {
                    Self::queue_digest(shared, peer, Cause::Converged, Want::Nothing);
                }
            }
        }
    }

    /// Polls the relay, or on a root the peers that do not agree, when traffic has stopped without a `stable`
    /// announcement.
    pub(super) fn request_agreement(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.quiet.ask_at = after(now, self.quiet.ask_pause_us);
        self.quiet.ask_pause_us = (2 * self.quiet.ask_pause_us).min(MAX_RETRY_INTERVAL_US);

        if !self.is_root() {
            // A relay that agrees with this node is waiting for another member. Skip it if this node is already polling
            // other peers: whether the relay is alive matters only at the next change.
            let asks_others = self.watch.digest_at != NEVER || self.pull_at != NEVER;
            if !shared.agreement.contains(self.relay) || !asks_others {
                Self::queue_delta(shared, self.relay, Cause::Poll, Want::Reply);
            }
            return;
        }

        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at) else { continue };
            if self.is_target(peer) && !shared.agreement.contains(peer) {
                Self::queue_delta(shared, peer, Cause::Poll, Want::Reply);
            }
        }
    }
}
