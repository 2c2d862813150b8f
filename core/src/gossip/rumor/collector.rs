//! How a cluster that uses [trees](super::tree) learns that it has converged.
//!
//! Exchanges with random peers need about five messages per member until all know that all agree. Trees usually leave
//! nothing to repair, so two are enough: when its patience ends, each node reports to the *collector*, which all derive
//! from their state. Once the collector has heard everyone, it notifies everyone.
//!
//! A node whose state differs reports to another member, and a report or the collector can be lost. A node that gets no
//! notice in time therefore starts the usual exchanges, and whoever completes the agreement that way sends the notices.

use super::{Rumor, Timer, min_pause_ms};
use crate::gossip::Cause;
use crate::gossip::observed::Comparison;
use crate::gossip::peers::Reasons;
use crate::gossip::shared::Shared;
use crate::header::Want;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

impl<S: Storage> Rumor<S> {
    /// Ends this node's patience with a report, unless the collector cannot hear everyone. Returns true if it did, and
    /// the exchanges have to wait for the notice. O(peers).
    #[inline(always)]
    pub(super) fn try_report(&mut self, shared: &mut Shared<S>, now: Instant) -> bool {
        let expects_agreement = self.uses_trees(shared, now) && self.may_wait() && shared.view.is_complete();
        if !expects_agreement || shared.distant_peers().next().is_some() {
            return false;
        }

        self.is_patient = false;
        if let Some(collector) = collector(shared).filter(|collector| *collector != shared.me()) {
            shared.peers.enqueue(collector, Reasons::digest(Cause::Report, Want::Nothing));
        }
        shared.timers.set(Timer::Exchange, now.plus_ms(min_pause_ms(shared)));
        true
    }

    /// Whether this node is the collector, and its timer runs. A report must not advance that timer: after an exchange
    /// with the last node to report, both would complete the agreement, and both would send notices.
    #[inline(always)]
    pub(super) fn is_collecting(&self, shared: &Shared<S>, now: Instant) -> bool {
        self.uses_trees(shared, now)
            && shared.timers.is_armed(Timer::Exchange)
            && collector(shared) == Some(shared.me())
    }

    /// If a peer's message has just completed the agreement, notifies all peers. This node is then the collector, or has
    /// ended an outage that the others would notice only with their next probe. O(peers).
    #[inline(always)]
    pub(super) fn notify_if_complete(&self, shared: &mut Shared<S>, comparison: Comparison) {
        let is_first_to_know = comparison == Comparison::Agreed && Self::has_just_converged(shared);
        if self.allowed_trees(shared).is_none() || !is_first_to_know {
            return;
        }

        let me = shared.me();
        for peer in shared.ranks.iter().filter(|node| *node != me) {
            shared.peers.enqueue(peer, Reasons { cause: Cause::Converged, ..Reasons::default() });
        }
    }
}

/// The collector for this node's state and view.
fn collector<S: Storage>(shared: &Shared<S>) -> Option<NodeIndex> {
    let rank = shared.key().checked_rem(shared.ranks.len() as u64)?;
    shared.ranks.node(rank as u32)
}
