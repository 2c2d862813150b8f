//! How a cluster that uses [trees](super::tree) learns that it has converged.
//!
//! Exchanges with random peers need about five messages per member until all know that all agree. Trees usually leave
//! nothing to repair, so two are enough: when its patience ends, each node reports to the *collector*, which all derive
//! from their state. Once the collector has heard everyone, it notifies everyone.
//!
//! A node whose state differs reports to another member, and a report or the collector can be lost. A node that gets no
//! notice in time therefore starts the usual exchanges.

use super::{Rumor, Timer, min_pause_ms};
use crate::gossip::Cause;
use crate::gossip::observed::{Comparison, Observed};
use crate::gossip::peers::Reasons;
use crate::gossip::shared::Shared;
use crate::header::Want;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

impl<S: Storage> Rumor<S> {
    /// Ends this node's patience with a report, unless the collector cannot hear everyone. Returns true if it did, and
    /// the exchanges have to wait for the notice. O(peers).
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

    /// If this node is the collector and a report has just completed the agreement, notifies all peers. O(peers).
    pub(super) fn collect_report(&self, shared: &mut Shared<S>, report: &Observed, now: Instant) {
        let is_report = report.want == Want::Nothing && report.comparison == Comparison::Agreed;
        let is_last_report = self.uses_trees(shared, now) && is_report && Self::has_just_converged(shared);
        if !is_last_report || collector(shared) != Some(shared.me()) {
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
