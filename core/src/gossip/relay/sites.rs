//! Sites: groups of members with short round trips between them.
//!
//! A node that measures both near and remote peers prefers a near relay. The lowest-ranked node of a site has no such
//! candidate, so it becomes the *site relay*: it exchanges changes with the root and flushes to the rest of its site.
//!
//! Each node classifies its peers by itself, and nodes need not agree. A node's relay always ranks before it, so there
//! are no cycles, and a node skips a peer only on that peer's own report that it has another relay.

use super::delivery::{NEVER, after};
use super::{Cause, Relay, Want};
use crate::gossip::policy::SNAPSHOTS;
use crate::gossip::shared::Shared;
use crate::gossip::{Active, Gossip};
use crate::id::NodeIndex;
use crate::storage::{Buf as _, Storage};
use crate::time::Instant;

/// A peer with at least this round-trip time is in another site. Availability zones of one region stay below it.
const REMOTE_RTT_US: u64 = 10_000;
/// The time between two audits, in acknowledgement timeouts. A peer that an audit shows to be behind waits for one such
/// timeout before it requests the entries, and the next audit must not arrive during that wait.
const AUDIT_ACK_TIMEOUTS: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distance {
    /// Never measured. Treated as remote, but no evidence of a second site.
    Unknown,
    Near,
    Remote,
}

/// What this node knows about sites. Fixed storage omits it.
#[derive(Clone)]
pub(super) struct Sites<S: Storage> {
    /// Indexed by node.
    distances: S::Changing<Distance>,
    /// Whether the members include both a near and a remote peer.
    is_split: bool,
    /// The earliest time of the root's next audit; `NEVER` while the cluster has converged.
    audit_at: Instant,
    /// The last [`Shared::key`] for which this node has reported to its relay that all of its children agree.
    reported: u64,
}

impl<S: Storage> Sites<S> {
    #[inline(always)]
    pub(super) fn new(nodes: usize) -> Self {
        Self { distances: S::Changing::with_limit(nodes), is_split: false, audit_at: NEVER, reported: 0 }
    }

    fn distance(&self, node: NodeIndex) -> Distance {
        self.distances.get(node.at()).copied().unwrap_or(Distance::Unknown)
    }

    fn is_near(&self, node: NodeIndex) -> bool {
        self.distance(node) == Distance::Near
    }
}

impl<S: Storage> Gossip<S> {
    /// See [`ServiceApi::set_round_trips`](crate::ServiceApi::set_round_trips).
    pub(crate) fn set_round_trips(&mut self, rtt_us: impl Fn(NodeIndex) -> Option<u64>, now: Instant) {
        if let Active::Relay(relay) = &mut self.policy
            && self.started
        {
            relay.set_round_trips(&self.shared, rtt_us, now);
            self.arm_relay();
        }
    }
}

impl<S: Storage> Relay<S> {
    /// The sites, if there are several. A configured interval ignores them, because each level of the tree would add
    /// that interval to the latency.
    #[inline(always)]
    fn sites(&self) -> Option<&Sites<S>> {
        self.sites.as_deref().filter(|sites| sites.is_split && self.is_adapted)
    }

    #[inline(always)]
    pub(super) fn has_sites(&self) -> bool {
        self.sites().is_some()
    }

    /// Classifies the peers as near or remote, and chooses the relay again if the sites have changed. O(peers).
    fn set_round_trips(&mut self, shared: &Shared<S>, rtt_us: impl Fn(NodeIndex) -> Option<u64>, now: Instant) {
        let had_sites = self.has_sites();
        let Some(sites) = self.sites.as_deref_mut() else { return };

        let mut has_changed = false;
        let mut has_near = false;
        let mut has_remote = false;
        for peer in shared.peers_by_rank() {
            if let Some(rtt_us) = rtt_us(peer)
                && let Some(known) = sites.distances.grown_to(peer.at(), Distance::Unknown)
            {
                let measured = if rtt_us < REMOTE_RTT_US { Distance::Near } else { Distance::Remote };
                has_changed |= *known != measured;
                *known = measured;
            }
            has_near |= sites.is_near(peer);
            has_remote |= sites.distance(peer) == Distance::Remote;
        }
        sites.is_split = has_near && has_remote;

        if self.has_sites() {
            // The estimate across all peers mixes both distances, so it is a poor timeout for a failover.
            for peer in shared.peers_by_rank() {
                if let Some(rtt_us) = rtt_us(peer)
                    && !self.delivery(peer).path.is_measured()
                {
                    self.delivery_mut(peer).path.sample(rtt_us, now);
                }
            }
        }

        if self.has_sites() != had_sites || (had_sites && has_changed) {
            self.clear_delegations();
            self.pace(shared, now);
            self.flush.dirty = true;
            self.uplink.dirty = true;
            self.poll_at = now;
        }
    }

    /// The lowest-ranked near peer that ranks before this node and can be a relay.
    #[inline(always)]
    pub(super) fn near_relay(&self) -> Option<NodeIndex> {
        let sites = self.sites()?;
        let mut earlier = (0..self.rank(self.me)).map(|rank| self.of_rank(rank));
        earlier.find(|peer| sites.is_near(*peer) && self.can_relay(*peer))
    }

    /// A node's position in the order in which this node tries relays: the near peers that rank before it, then all
    /// other members. With one site, it equals the rank.
    #[inline(always)]
    pub(super) fn preference(&self, node: NodeIndex) -> u32 {
        let rank = self.rank(node);
        let is_later = self.sites().is_some_and(|sites| !sites.is_near(node) || rank >= self.rank(self.me));
        if is_later { rank + self.member_count() } else { rank }
    }

    /// Whether this node's relay is in another site.
    #[inline(always)]
    pub(super) fn is_site_relay(&self) -> bool {
        self.sites().is_some_and(|sites| !self.is_root() && !sites.is_near(self.relay))
    }

    /// Whether this node is responsible for a peer that has not named it as its relay: a root for all peers, and a site
    /// relay for its site.
    #[inline(always)]
    pub(super) fn is_responsible_for(&self, peer: NodeIndex) -> bool {
        self.is_root() || (self.is_site_relay() && self.sites().is_some_and(|sites| sites.is_near(peer)))
    }

    /// Whether a peer has reported that it is served by a relay in another site than this node's. The report is ignored
    /// while this node suspects that relay, because an idle peer would not notice the failure.
    #[inline(always)]
    pub(super) fn is_delegated(&self, peer: NodeIndex) -> bool {
        let Some(sites) = self.sites() else { return false };
        self.delivery(peer).relay.is_some_and(|relay| {
            relay != self.me
                && !sites.is_near(relay)
                && self.ranks.contains(relay)
                && self.can_relay(relay)
                && self.rank(relay) < self.rank(peer)
        })
    }

    /// Discards the peers' reports of other relays, which may be out of date when this node's role changes. Each peer
    /// repeats its report when it acknowledges the next flush.
    #[inline(always)]
    pub(super) fn clear_delegations(&mut self) {
        if self.has_sites() {
            for delivery in self.deliveries.all_mut() {
                if delivery.relay != Some(self.me) {
                    delivery.relay = None;
                }
            }
        }
    }

    #[inline(always)]
    pub(super) fn poll_sites(&mut self, shared: &mut Shared<S>, now: Instant) {
        if !self.has_sites() {
            return;
        }

        if self.is_root() { self.audit(shared, now) } else { self.report_agreement(shared, now) }
    }

    /// Sends a digest to the delegated peers if the cluster has not converged for some time. A peer whose relay does
    /// not serve it then requests what it is missing. The audit needs no timer: under load there are other events, and
    /// afterwards the root polls for agreement.
    fn audit(&mut self, shared: &mut Shared<S>, now: Instant) {
        let next = if shared.is_settled() { NEVER } else { after(now, AUDIT_ACK_TIMEOUTS * self.ack_timeout_us()) };
        let Some(sites) = self.sites.as_deref_mut() else { return };
        let is_due = sites.audit_at <= now;
        if is_due || sites.audit_at == NEVER || next == NEVER {
            sites.audit_at = next;
        }
        if !is_due {
            return;
        }

        for peer in self.peers().filter(|peer| self.is_delegated(*peer) && !self.delivery(*peer).suspected) {
            if !shared.agreement.contains(peer) {
                Self::queue_digest(shared, peer, Cause::Poll, Want::Reply);
            }
        }
    }

    /// Notifies the relay once all children have this node's state. The root does not hear from them directly, and
    /// would otherwise detect convergence only in the next audit.
    fn report_agreement(&mut self, shared: &Shared<S>, now: Instant) {
        if !self.has_only_agreeing_children(shared) {
            return;
        }

        if let Some(sites) = self.sites.as_deref_mut()
            && sites.reported != shared.key()
        {
            sites.reported = shared.key();
            self.acknowledge_by(self.relay, after(now, self.interval_us));
        }
    }

    /// False if this node has no children.
    fn has_only_agreeing_children(&self, shared: &Shared<S>) -> bool {
        let mut children = self.peers().filter(|peer| self.is_target(*peer)).peekable();
        children.peek().is_some() && children.all(|peer| shared.agreement.contains(peer))
    }

    /// Keeps the snapshot for a message to `to` from overwriting one that another peer still uses. Many local flushes
    /// fit into one round trip between sites, and without its snapshot a remote peer would be sent all unacknowledged
    /// entries again. O(peers) if `sum` has no snapshot yet.
    #[inline(always)]
    pub(super) fn retain_snapshots(&mut self, to: NodeIndex, sum: u64) {
        if !self.has_sites() {
            return;
        }

        for _ in 0..SNAPSHOTS {
            let Some(oldest) = self.snapshots.overwritten_by(sum) else { return };
            let uses_oldest = |peer| peer != to && self.delivery(peer).snapshot == oldest && self.is_watched(peer);
            if !self.peers().any(uses_oldest) {
                return;
            }

            let Some(renewed) = self.snapshots.renew_oldest() else { return };
            for delivery in self.deliveries.all_mut().filter(|delivery| delivery.snapshot == oldest) {
                delivery.snapshot = renewed;
            }
        }
    }
}
