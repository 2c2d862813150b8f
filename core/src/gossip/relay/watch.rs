//! The rules that faults need: acknowledgements, questions, suspicion, probes, random digests, gaps.

use super::delivery::{NEVER, after, since};
use super::{LONGEST_US, Relay, Rule, SOURCE_US, Want};
use crate::causality::Rows;
use crate::gossip::fanout::Draw;
use crate::gossip::policy::Observed;
use crate::gossip::shared::Shared;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// A root probes its suspects in turn. The pause between two probes, in microseconds, is `PROBE_ONE_US` divided by the
/// number of suspects, and at least `PROBE_LEAST_US`.
const PROBE_ONE_US: u64 = 500_000;
const PROBE_LEAST_US: u64 = 250_000;
/// Other nodes probe the suspects that are ranked before their relay. This is the first pause, in microseconds.
const PROBE_UP_US: u64 = 2_000_000;
/// When a suspect answers, all others are probed at once, but at most once in this time, in microseconds.
const PROBE_ALL_US: u64 = 500_000;
/// The first pause between two random digests, in microseconds.
const DIGEST_US: u64 = 1_500_000;
/// If delays vary more than this, in microseconds, a gap is not asked for at once: it may close by itself.
const JITTER_US: u64 = 30_000;
/// After this many questions for a gap that stays open, the pause between two of them doubles each time.
const GAP_TRIES: u8 = 4;
/// The least time between two answers to one peer, in microseconds, unless the interval follows the network. Answers that would leave
/// sooner become one.
const APART_US: u64 = 100_000;
/// How long the acknowledgement of an uplink waits for another change under a light load, in microseconds. Its sender allows twice that
/// beyond the round trip.
const DELAYED_ACK_US: u64 = 50_000;
/// How much longer than the time for an answer a node waits before it asks for a gap again, in microseconds.
const GAP_SLACK_US: u64 = 100_000;

impl<S: Storage> Relay<S> {
    /// Notes that entries or sessions came, which have to be acknowledged.
    pub(super) fn hear_data(&mut self, observed: &Observed, now: Instant) {
        if !observed.data && !observed.sessions {
            return;
        }
        let from = observed.from;
        if self.is_target(from) {
            if self.is_light && observed.want == Want::Nothing {
                // The flush leaves at once, and has nothing new for this peer. A later one can carry the acknowledgement.
                self.acknowledge_by(from, after(now, DELAYED_ACK_US));
            } else {
                self.delivery_mut(from).unanswered = true;
            }
            self.flush.dirty = true;
            return;
        }
        let flushed = observed.control.is_some_and(|control| control.flush_ms.is_some());
        // The flush with which a relay hands its rank on names the next relay. It is acknowledged to that one.
        let handed_on = flushed && observed.control.is_some_and(|control| control.relay == Some(self.relay));
        let to = if handed_on { self.relay } else { from };
        let hold_us = if to == self.relay && flushed { self.acknowledged_us() } else { self.interval_us };
        self.acknowledge_by(to, after(now, hold_us));
    }

    /// A peer is written to at this time, unless a message leaves for it earlier.
    fn acknowledge_by(&mut self, peer: NodeIndex, at: Instant) {
        let delivery = self.delivery_mut(peer);
        delivery.ack_due = delivery.ack_due.min(at);
        self.deliveries_at = self.deliveries_at.min(self.delivery(peer).ack_due);
    }

    /// Looks for entries that are missing here, or at the peer.
    pub(super) fn hear_gaps(&mut self, shared: &mut Shared<S>, observed: &Observed, rows: &Rows<S>, now: Instant) {
        let from = observed.from;
        let path = self.path(from);
        let acknowledged_us = self.acknowledged_us();
        // What is little is asked for at once, also while another peer hands over much.
        let elsewhere = observed.far_behind && shared.source(now).is_some_and(|source| source != from);
        let delivery = self.delivery_mut(from);
        delivery.unknown = observed.unknown;
        if observed.news {
            delivery.gap_tries = 0;
        }
        if !observed.behind {
            delivery.gap_due = NEVER;
            delivery.gap_tries = 0;
            delivery.gap_asked = false;
        } else if observed.truncated && observed.news {
            // The rest comes only when it is asked for, and one peer is enough.
            delivery.gap_due =
                if elsewhere { after(now, SOURCE_US) } else { now.max(after(delivery.sent_at, APART_US)) };
        } else if !delivery.gap_asked {
            let told = observed.control.is_some_and(|control| control.stable);
            let wait_us = if observed.full && !elsewhere {
                if path.var_us() > JITTER_US { 4 * path.var_us() } else { 0 }
            } else if told || observed.control.is_some_and(|control| control.random) {
                0
            } else {
                // The missing entries may still come from the relay.
                acknowledged_us
            };
            delivery.gap_due = delivery.gap_due.min(after(now, wait_us));
        }
        if self.delivery(from).gap_due <= now {
            self.ask_for_gap(shared, from, now);
        }
        self.deliveries_at = self.deliveries_at.min(self.delivery(from).gap_due);
        self.fill_gaps(shared, observed, rows, now);
    }

    /// Sends a peer what it lacks, if it asked for that or shows it in a random digest.
    fn fill_gaps(&mut self, shared: &mut Shared<S>, observed: &Observed, rows: &Rows<S>, now: Instant) {
        let from = observed.from;
        let path = self.path(from);
        let may_fill = shared.peers.may_fill(from, now) || !self.keeps(Rule::Window);
        let random = observed.control.is_some_and(|control| control.random);
        let delivery = self.delivery(from);
        // A peer sees a gap by a message that has arrived, so only an earlier answer under way can fill it. If that
        // answer was cut, the peer asks for the next part.
        let has_arrived =
            observed.control.and_then(|control| control.echoed).is_some_and(|echo| echo.ord >= delivery.filled_ord);
        let answered = !has_arrived
            && since(now, delivery.filled_at) <= path.rtt_us() + 2 * path.var_us()
            && delivery.data_ord > 0;
        let gap = observed.want == Want::Gap && !answered;
        let lacks = random && !delivery.in_flight(path, now) && self.lacks_shown(shared, from, rows);
        let repair = shared.peers.is_diverged(from);
        if may_fill && (gap || lacks || repair) {
            let delivery = self.delivery_mut(from);
            delivery.snapshot = 0;
            (delivery.filled_at, delivery.filled_ord) = (now, delivery.next_ord());
            Self::write_full(shared, from, Want::Nothing);
        } else if observed.want == Want::Gap {
            self.answer(shared, from, now);
        }
    }

    /// Answers with a message that has a digest and no entries.
    fn answer(&mut self, shared: &mut Shared<S>, to: NodeIndex, now: Instant) {
        let delivery = self.delivery(to);
        let at = after(delivery.sent_at, if self.is_adapted { self.interval_us } else { APART_US });
        if delivery.sent_ord > 0 && at > now {
            self.acknowledge_by(to, at);
        } else {
            Self::write(shared, to, Want::Nothing);
        }
    }

    fn ask_for_gap(&mut self, shared: &mut Shared<S>, peer: NodeIndex, now: Instant) {
        let pause_us =
            (self.path(peer).rto_us() + GAP_SLACK_US) << self.delivery(peer).gap_tries.saturating_sub(GAP_TRIES).min(6);
        let delivery = self.delivery_mut(peer);
        delivery.gap_tries = delivery.gap_tries.saturating_add(1);
        delivery.gap_asked = true;
        delivery.gap_due = after(now, pause_us.min(LONGEST_US));
        if self.keeps(Rule::Gaps) {
            Self::write(shared, peer, Want::Gap);
        }
    }

    /// Whether a peer has shown all that it is assumed to hold. True also if its vector is not kept, since then nobody
    /// can tell.
    pub(super) fn has_shown(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        let assumed = self.assumed_of(shared, peer);
        let Some(vector) = shared.peers.vector(peer) else { return true };
        rows.awake(shared.peers.lacks_dormant(peer)).all(|(id, row)| {
            let frontier = assumed.frontier(peer, id, row);
            frontier == u64::MAX || frontier <= vector.get(id.at()).copied().unwrap_or(0)
        })
    }

    /// Whether a peer has shown all that this node holds.
    pub(super) fn covers(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        rows.awake(shared.peers.lacks_dormant(peer))
            .all(|(id, row)| row.frontier <= vector.get(id.at()).copied().unwrap_or(0))
    }

    /// Whether a peer has not shown all that this node holds, its own changes aside.
    fn lacks_shown(&self, shared: &Shared<S>, peer: NodeIndex, rows: &Rows<S>) -> bool {
        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        let epoch = shared.epoch(peer);
        !shared.agreement.contains(peer)
            && rows.awake(shared.peers.lacks_dormant(peer)).any(|(id, row)| {
                let own = row.node == peer && Some(row.epoch) == epoch;
                !own && row.frontier > vector.get(id.at()).copied().unwrap_or(0)
            })
    }

    /// Answers a peer that asks for a reply. Questions for a gap are answered in `fill_gaps`.
    pub(super) fn hear_questions(&mut self, shared: &mut Shared<S>, observed: &Observed, now: Instant) {
        if observed.want != Want::Reply {
            return;
        }
        // While there is traffic, entries take the usual way, with uplinks and flushes.
        let quiet = since(now, self.quiet.last_change) > self.acknowledged_us();
        let in_flight = self.delivery(observed.from).in_flight(self.path(observed.from), now);
        if quiet && !observed.equal && !in_flight && self.refill(observed.from, now) {
            Self::write_full(shared, observed.from, Want::Nothing);
        } else {
            self.answer(shared, observed.from, now);
        }
    }

    /// Runs the deadlines of links that are due. O(peers).
    pub(super) fn deliveries_due(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        self.deliveries_at = NEVER;
        for at in 0..self.members() {
            let Some(peer) = self.peer(at) else { continue };
            if self.delivery(peer).next() <= now {
                self.link_due(shared, rows, peer, now);
            }
            self.deliveries_at = self.deliveries_at.min(self.delivery(peer).next());
        }
    }

    fn link_due(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, peer: NodeIndex, now: Instant) {
        let rto_us = self.path(peer).rto_us();
        let watched = self.is_watched(peer);
        let full = peer == self.relay || !self.keeps(Rule::EmptyAcknowledgements);
        let asks = self.keeps(Rule::Question);
        let delivery = self.delivery_mut(peer);
        if delivery.ack_due <= now {
            delivery.ack_due = NEVER;
            if full {
                Self::write_full(shared, peer, Want::Nothing);
            } else {
                Self::write(shared, peer, Want::Nothing);
            }
        }
        if delivery.deadline <= now {
            if !watched {
                delivery.deadline = NEVER;
                delivery.asked = false;
            } else if delivery.asked || !asks {
                self.suspect(shared, peer, now);
            } else {
                // The entries may be lost, so the question carries them again.
                delivery.asked = true;
                delivery.deadline = after(now, rto_us);
                shared.peers.lost(peer);
                if self.refill(peer, now) {
                    Self::write_full(shared, peer, Want::Reply);
                } else {
                    Self::write(shared, peer, Want::Reply);
                }
            }
        }
        if self.delivery(peer).gap_due <= now {
            let vector = shared.peers.vector(peer).unwrap_or(&[]);
            let behind =
                rows.awake(false).any(|(id, row)| vector.get(id.at()).is_some_and(|theirs| *theirs > row.frontier));
            if behind || self.delivery(peer).unknown {
                self.ask_for_gap(shared, peer, now);
            } else {
                let delivery = self.delivery_mut(peer);
                delivery.gap_due = NEVER;
                delivery.gap_asked = false;
            }
        }
    }

    fn suspect(&mut self, shared: &mut Shared<S>, peer: NodeIndex, now: Instant) {
        self.delivery_mut(peer).suspect();
        self.watch.suspects += 1;
        self.watch.last_suspicion = now;
        self.watch.probe_pause_us = PROBE_UP_US;
        self.flush.dirty = true;
        self.uplink.dirty = true;
        self.hurry_digests(shared, now);
    }

    pub(super) fn forgive(&mut self, peer: NodeIndex) {
        if core::mem::take(&mut self.delivery_mut(peer).suspected) {
            self.watch.suspects -= 1;
            self.flush.dirty = true;
            self.uplink.dirty = true;
            self.quiet.tell = true;
        }
    }

    /// Any message from a suspect clears the suspicion. The fault may be over for other suspects too, so a root probes
    /// them.
    pub(super) fn clear_suspicion(&mut self, shared: &mut Shared<S>, from: NodeIndex, now: Instant) {
        if !self.delivery(from).suspected {
            return;
        }
        self.forgive(from);
        if self.is_root() {
            self.quiet.stable = false;
            let next = after(self.watch.all_at, PROBE_ALL_US);
            if next <= now {
                self.probe_all(shared, now);
            } else if self.watch.suspects > 0 {
                self.watch.all_wanted = true;
                self.watch.probe_at = self.watch.probe_at.min(next);
            }
        }
    }

    fn probe_all(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.watch.all_at = now;
        self.watch.all_wanted = false;
        for at in 0..self.members() {
            let Some(peer) = self.peer(at).filter(|peer| self.delivery(*peer).suspected) else { continue };
            Self::ask_suspect(shared, peer);
        }
    }

    /// Asks a suspect for an answer. One that was never heard may not have this node in its list yet, and listens once it is told that both are
    /// members.
    fn ask_suspect(shared: &mut Shared<S>, peer: NodeIndex) {
        if !shared.peers.was_heard(peer) {
            shared.peers.suspect(peer);
        }
        Self::write(shared, peer, Want::Reply);
    }

    /// Whether a peer is suspected and this node needs it: a root needs all peers, another node those ranked before its
    /// relay.
    fn is_relevant(&self, peer: NodeIndex) -> bool {
        self.delivery(peer).suspected && (self.is_root() || self.rank(peer) < self.rank(self.relay))
    }

    /// Sets or clears the timers of probes and random digests.
    pub(super) fn look_for_suspects(&mut self, shared: &mut Shared<S>, now: Instant) {
        let relevant = self.watch.suspects > 0 && self.peers().any(|peer| self.is_relevant(peer));
        if !relevant {
            self.watch.probe_at = NEVER;
            self.watch.digest_at = NEVER;
            return;
        }
        if self.watch.probe_at == NEVER && self.keeps(Rule::Probes) {
            self.watch.probe_at = after(now, self.probe_pause_us(shared, now));
        }
        if self.watch.digest_at == NEVER && self.keeps(Rule::RandomDigests) {
            self.watch.digest_pause_us = DIGEST_US;
            self.watch.digest_at = after(now, jittered(shared, DIGEST_US));
        }
    }

    fn probe_pause_us(&mut self, shared: &mut Shared<S>, now: Instant) -> u64 {
        if !self.is_root() {
            let pause = self.watch.probe_pause_us.max(PROBE_UP_US);
            self.watch.probe_pause_us = (2 * pause).min(LONGEST_US);
            return pause;
        }
        let base = (PROBE_ONE_US / self.watch.suspects.max(1) as u64).max(PROBE_LEAST_US);
        let quiet = since(now, self.quiet.last_change.max(self.watch.last_suspicion));
        jittered(shared, base.max((quiet / 2).min(LONGEST_US)))
    }

    pub(super) fn probe(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.watch.probe_at = NEVER;
        if self.watch.all_wanted && self.is_root() {
            self.probe_all(shared, now);
            return;
        }
        let members = self.members();
        let mut turns = (1..=members).map(|step| (self.watch.cursor + step) % members);
        let is_relevant = |at| self.peer(at).filter(|peer| self.is_relevant(*peer)).map(|peer| (at, peer));
        let Some((at, peer)) = turns.find_map(is_relevant) else { return };
        self.watch.cursor = at;
        Self::ask_suspect(shared, peer);
        self.watch.probe_at = after(now, self.probe_pause_us(shared, now));
    }

    /// After a change, random digests are sent at short intervals again.
    pub(super) fn hurry_digests(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.watch.digest_pause_us = DIGEST_US;
        if self.watch.digest_at != NEVER && self.watch.digest_at > after(now, DIGEST_US * 5 / 4) {
            self.watch.digest_at = after(now, jittered(shared, DIGEST_US));
        }
    }

    /// A peer that is not suspected, and has had no random digest in this round. The next round begins when all have had one.
    fn next_for_digest(&mut self, shared: &mut Shared<S>) -> Option<NodeIndex> {
        for _ in 0..2 {
            while let Some(peer) = shared.draw(&mut self.watch.digest_round) {
                if !self.delivery(peer).suspected {
                    return Some(peer);
                }
            }
            self.watch.digest_round = Draw::default();
        }
        None
    }

    pub(super) fn random_digest(&mut self, shared: &mut Shared<S>, now: Instant) {
        if let Some(peer) = self.next_for_digest(shared) {
            self.delivery_mut(peer).random = true;
            Self::write(shared, peer, Want::Nothing);
        }
        let pause = self.watch.digest_pause_us;
        self.watch.digest_pause_us = (pause * 3 / 2).min(LONGEST_US);
        self.watch.digest_at = after(now, jittered(shared, pause));
    }
}

fn jittered<S: Storage>(shared: &mut Shared<S>, us: u64) -> u64 {
    shared.jittered(us / 1_000) * 1_000
}
