//! Failure handling: acknowledgements, reply requests, suspicion, probes, random digests and gap requests.

use super::delivery::{NEVER, after, since};
use super::{Cause, MAX_RETRY_INTERVAL_US, Relay, Rule, SOURCE_TIMEOUT_US, Want};
use crate::causality::Rows;
use crate::gossip::fanout::Draw;
use crate::gossip::observed::Observed;
use crate::gossip::shared::Shared;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// A root probes its suspects in turn. The interval between probes is this value divided by the number of suspects, but
/// at least `MIN_ROOT_PROBE_INTERVAL_US`.
const ROOT_PROBE_INTERVAL_US: u64 = 500_000;
const MIN_ROOT_PROBE_INTERVAL_US: u64 = 250_000;
/// The initial interval at which a non-root node probes the suspects ranked before its relay.
const UPSTREAM_PROBE_INTERVAL_US: u64 = 2_000_000;
/// When one suspect responds, all others are probed immediately, but at most once per this interval.
const PROBE_ALL_INTERVAL_US: u64 = 500_000;
/// The initial interval between random digests.
const DIGEST_INTERVAL_US: u64 = 1_500_000;
/// Above this RTT deviation a gap request is delayed, because reordered messages may still close the gap.
const JITTER_THRESHOLD_US: u64 = 30_000;
/// After this many requests for a gap that stays open, the retry interval starts doubling.
const GAP_RETRIES_BEFORE_BACKOFF: u8 = 4;
/// The minimum interval between replies to one peer, unless the flush interval is adaptive. Replies that become due
/// within the interval are delayed and coalesced into one.
const MIN_REPLY_INTERVAL_US: u64 = 100_000;
/// Under light load, how long the acknowledgement of an uplink waits to be piggybacked on another change. The sender
/// allows twice this on top of the round trip. With several sites, the acknowledgement of a flush waits equally long.
const DELAYED_ACK_US: u64 = 50_000;

impl<S: Storage> Relay<S> {
    /// Schedules an acknowledgement if the message had entries or incarnations.
    pub(super) fn handle_data(&mut self, observed: &Observed, now: Instant) {
        if !observed.contents.has_entries && !observed.contents.has_incarnations {
            return;
        }

        let from = observed.from;
        if self.is_target(from) {
            if self.is_light && observed.want == Want::Nothing {
                // The immediate flush has nothing new for this peer, so let a later one carry the acknowledgement.
                self.acknowledge_by(from, after(now, DELAYED_ACK_US));
            } else {
                self.delivery_mut(from).unanswered = true;
            }
            self.flush.dirty = true;
            return;
        }

        let flushed = observed.control.is_some_and(|control| control.flush_ms.is_some());
        // The flush that rotates the relay role names the next relay, which then gets the acknowledgement. Sites do not
        // rotate: there the sender is a former relay, which keeps flushing until it is acknowledged.
        let rotated =
            flushed && !self.has_sites() && observed.control.is_some_and(|control| control.relay == Some(self.relay));
        let to = if rotated { self.relay } else { from };

        // Entries from another site arrive in bursts, which can fill the send window on every level of the tree.
        let flush_hold_us = if self.has_sites() { DELAYED_ACK_US } else { self.ack_timeout_us() };
        let hold_us = if to == self.relay && flushed { flush_hold_us } else { self.interval_us };
        self.acknowledge_by(to, after(now, hold_us));
    }

    /// Ensures that a message is sent to `peer` no later than `at`.
    pub(super) fn acknowledge_by(&mut self, peer: NodeIndex, at: Instant) {
        let delivery = self.delivery_mut(peer);
        delivery.ack_due = delivery.ack_due.min(at);
        self.deliveries_at = self.deliveries_at.min(self.delivery(peer).ack_due);
    }

    /// Detects entries that this node or the sender is missing, and schedules a request or a response.
    pub(super) fn handle_gaps(&mut self, shared: &mut Shared<S>, observed: &Observed, rows: &Rows<S>, now: Instant) {
        let from = observed.from;
        let delivery = self.delivery_mut(from);
        delivery.has_unknown_rows = observed.missing.has_unknown_rows;
        if observed.contents.has_new_entries {
            delivery.gap_tries = 0;
        }

        if observed.missing.is_behind() {
            self.delivery_mut(from).gap_due = self.gap_request_time(shared, observed, now);
        } else {
            delivery.gap_due = NEVER;
            delivery.gap_tries = 0;
            delivery.gap_asked = false;
        }

        if self.delivery(from).gap_due <= now {
            self.ask_for_gap(shared, from, now);
        }
        self.deliveries_at = self.deliveries_at.min(self.delivery(from).gap_due);
        self.fill_gaps(shared, observed, rows, now);
    }

    /// When to request the entries that a message shows this node to be missing.
    fn gap_request_time(&self, shared: &Shared<S>, observed: &Observed, now: Instant) -> Instant {
        let from = observed.from;
        let delivery = self.delivery(from);
        // Request a small gap immediately, even during a bulk transfer from another peer.
        let has_other_source =
            observed.missing.is_far_behind() && shared.source(now).is_some_and(|source| source != from);

        // The part that this node has requested may have arrived from another peer first.
        let may_skip_part = shared.fast_transfers.is_on() && !shared.refuses(now) && delivery.gap_tries == 1;
        if observed.contents.is_truncated && (observed.contents.has_new_entries || may_skip_part) {
            // The rest is sent only on request, and one source is enough.
            return if has_other_source {
                after(now, SOURCE_TIMEOUT_US)
            } else if shared.fast_transfers.is_on() {
                now
            } else {
                now.max(after(delivery.sent_at, MIN_REPLY_INTERVAL_US))
            };
        }

        if delivery.gap_asked {
            return delivery.gap_due;
        }

        let wait_us = if observed.contents.is_full && !has_other_source {
            // On an ordered transport the deviation comes from pauses, and can be as old as the peer's last turn as
            // relay.
            let var_us = self.path(from).var_us();
            let may_be_reordered = !shared.fast_transfers.is_on() && var_us > JITTER_THRESHOLD_US;
            if may_be_reordered { 4 * var_us } else { 0 }
        } else if self.is_alert(shared, observed) {
            // Most alerts reach nodes that the relay serves, and show only entries that are in flight.
            self.mesh_interval_us() / 4
        } else if observed.control.is_some_and(|control| control.stable || control.random) {
            0
        } else {
            // The missing entries may still arrive from the relay.
            self.ack_timeout_us()
        };
        delivery.gap_due.min(after(now, wait_us))
    }

    /// Sends a peer its missing entries if it requested them or its random digest shows a gap.
    fn fill_gaps(&mut self, shared: &mut Shared<S>, observed: &Observed, rows: &Rows<S>, now: Instant) {
        let from = observed.from;
        let path = self.path(from);
        let may_send_entries = shared.peers.may_send_entries(from, now) || !self.follows(Rule::Window);
        let delivery = self.delivery(from);

        // The peer detected the gap from a message that has already arrived, so only an earlier response still in
        // flight can fill it. If that response was truncated, the peer requests the next part.
        let has_arrived =
            observed.control.and_then(|control| control.echoed).is_some_and(|echo| echo.ord >= delivery.filled_ord);
        let is_response_in_flight = !has_arrived
            && since(now, delivery.filled_at) <= path.rtt_us() + 2 * path.var_us()
            && delivery.data_ord > 0;
        let requests_gap = observed.want == Want::Gap && !is_response_in_flight;

        let is_random_digest =
            observed.control.is_some_and(|control| control.random) && !self.is_alert(shared, observed);
        let shows_gap =
            is_random_digest && !delivery.in_flight(path, now) && self.digest_is_missing_data(shared, from, rows);

        // If either node is full, the two may still differ after a repair, and would answer each one with another.
        let is_request = observed.want != Want::Nothing && !observed.contents.has_entries;
        if !is_request && (observed.sender.refuses || shared.refuses(now)) {
            shared.peers.pause_repair(from);
        }
        let needs_repair = shared.peers.is_diverged(from);

        if may_send_entries && (requests_gap || shows_gap || needs_repair) {
            let delivery = self.delivery_mut(from);
            delivery.snapshot = 0;
            delivery.filled_at = now;
            delivery.filled_ord = delivery.next_ord();
            Self::queue_delta(shared, from, Cause::Answer, Want::Nothing);
        } else if observed.want == Want::Gap {
            self.answer(shared, from, now);
        }
    }

    /// Replies with a digest and no entries.
    fn answer(&mut self, shared: &mut Shared<S>, to: NodeIndex, now: Instant) {
        let delivery = self.delivery(to);
        let at = after(delivery.sent_at, if self.is_adapted { self.interval_us } else { MIN_REPLY_INTERVAL_US });
        if delivery.sent_ord > 0 && at > now {
            self.acknowledge_by(to, at);
        } else {
            Self::queue_digest(shared, to, Cause::Answer, Want::Nothing);
        }
    }

    fn ask_for_gap(&mut self, shared: &mut Shared<S>, peer: NodeIndex, now: Instant) {
        let doublings = self.delivery(peer).gap_tries.saturating_sub(GAP_RETRIES_BEFORE_BACKOFF).min(6);
        let pause_us = self.path(peer).rto_us() << doublings;

        let delivery = self.delivery_mut(peer);
        delivery.gap_tries = delivery.gap_tries.saturating_add(1);
        delivery.gap_asked = true;
        delivery.gap_due = after(now, pause_us.min(MAX_RETRY_INTERVAL_US));
        if self.follows(Rule::Gaps) {
            Self::queue_digest(shared, peer, Cause::Gap, Want::Gap);
        }
    }

    /// Whether a peer's digests confirm everything it is assumed to have. Also true if its vector is not kept, because
    /// there is then no evidence of loss.
    pub(super) fn has_shown(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        let assumed = self.assumed_of(shared, peer);
        let Some(vector) = shared.peers.vector(peer) else { return true };
        rows.awake(shared.peers.is_missing_dormant(peer)).all(|(id, row)| {
            let frontier = assumed.frontier(peer, id, row);
            frontier == u64::MAX || frontier <= vector.get(id.at()).copied().unwrap_or(0)
        })
    }

    /// Whether a peer's digests show everything this node has.
    pub(super) fn covers(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        rows.awake(shared.peers.is_missing_dormant(peer))
            .all(|(id, row)| row.frontier <= vector.get(id.at()).copied().unwrap_or(0))
    }

    /// Whether a peer's digests are missing any of this node's data, apart from the peer's own changes.
    fn digest_is_missing_data(&self, shared: &Shared<S>, peer: NodeIndex, rows: &Rows<S>) -> bool {
        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        let epoch = shared.epoch(peer);
        !shared.agreement.contains(peer)
            && rows.awake(shared.peers.is_missing_dormant(peer)).any(|(id, row)| {
                let own = row.node == peer && Some(row.epoch) == epoch;
                !own && row.frontier > vector.get(id.at()).copied().unwrap_or(0)
            })
    }

    /// Responds to a reply request. Gap requests are handled in `fill_gaps`.
    pub(super) fn handle_reply_request(&mut self, shared: &mut Shared<S>, observed: &Observed, now: Instant) {
        if observed.want != Want::Reply {
            return;
        }

        // While there is traffic, entries travel in the regular uplinks and flushes.
        // The sender of an alert pulls what it is missing, because it has polled many peers.
        let is_quiet = since(now, self.quiet.last_change) > self.ack_timeout_us() && !self.is_alert(shared, observed);
        let in_flight = self.delivery(observed.from).in_flight(self.path(observed.from), now);
        let needs_entries = is_quiet && !observed.comparison.same_state() && !in_flight;

        let retransmits = if needs_entries { self.retransmit(observed.from, now) } else { false };
        if retransmits {
            Self::queue_delta(shared, observed.from, Cause::Answer, Want::Nothing);
        } else {
            self.answer(shared, observed.from, now);
        }
    }

    /// Handles the per-peer deadlines that have expired. O(peers).
    pub(super) fn handle_due_deliveries(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        self.deliveries_at = NEVER;
        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at) else { continue };
            if self.delivery(peer).next_deadline() <= now {
                self.handle_deadlines(shared, rows, peer, now);
            }
            self.deliveries_at = self.deliveries_at.min(self.delivery(peer).next_deadline());
        }
    }

    fn handle_deadlines(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, peer: NodeIndex, now: Instant) {
        let rto_us = self.path(peer).rto_us();
        let is_watched = self.is_watched(peer);
        let ack_has_entries = peer == self.relay || !self.follows(Rule::EmptyAcknowledgements);
        let asks_before_suspecting = self.follows(Rule::Question);

        let delivery = self.delivery_mut(peer);
        if delivery.ack_due <= now {
            delivery.ack_due = NEVER;
            if ack_has_entries {
                Self::queue_delta(shared, peer, Cause::Ack, Want::Nothing);
            } else {
                Self::queue_digest(shared, peer, Cause::Ack, Want::Nothing);
            }
        }

        // The first missed deadline causes a query, and the second one suspicion.
        if delivery.deadline <= now {
            if !is_watched {
                delivery.deadline = NEVER;
                delivery.asked = false;
            } else if delivery.asked || !asks_before_suspecting {
                self.suspect(shared, peer, now);
            } else {
                // The entries may have been lost, so retransmit them with the reply request.
                delivery.asked = true;
                delivery.deadline = after(now, rto_us);
                if !shared.fast_transfers.is_on() || !shared.peers.is_transmitting(peer, now) {
                    shared.peers.record_loss(peer);
                }

                let retransmits = self.retransmit(peer, now);
                if retransmits {
                    Self::queue_delta(shared, peer, Cause::Query, Want::Reply);
                } else {
                    Self::queue_digest(shared, peer, Cause::Query, Want::Reply);
                }
            }
        }

        if self.delivery(peer).gap_due <= now {
            if !self.is_behind(shared, rows, peer) {
                let delivery = self.delivery_mut(peer);
                delivery.gap_due = NEVER;
                delivery.gap_asked = false;
            } else if self.awaits_transfer(shared, rows, peer, now) {
                self.delivery_mut(peer).gap_due = after(now, self.ack_timeout_us());
            } else {
                self.ask_for_gap(shared, peer, now);
            }
        }
    }

    /// Whether a peer's digests show entries that this node is missing. O(rows).
    #[inline(always)]
    pub(super) fn is_behind(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        rows.awake(false).any(|(id, row)| vector.get(id.at()).is_some_and(|theirs| *theirs > row.frontier))
            || self.delivery(peer).has_unknown_rows
    }

    fn suspect(&mut self, shared: &mut Shared<S>, peer: NodeIndex, now: Instant) {
        self.delivery_mut(peer).suspect();
        self.watch.suspects += 1;
        self.watch.last_suspicion = now;
        self.alert();

        self.watch.probe_pause_us = UPSTREAM_PROBE_INTERVAL_US;
        self.flush.dirty = true;
        self.uplink.dirty = true;
        self.reset_digest_backoff(shared, now);
    }

    pub(super) fn unsuspect(&mut self, peer: NodeIndex) {
        let was_suspected = core::mem::take(&mut self.delivery_mut(peer).suspected);
        if was_suspected {
            self.watch.suspects -= 1;
            self.flush.dirty = true;
            self.uplink.dirty = true;
            self.quiet.notify = true;
        }
    }

    /// Clears the suspicion of the sender of any message. A root then probes the other suspects, which may have
    /// recovered too.
    pub(super) fn clear_suspicion(&mut self, shared: &mut Shared<S>, from: NodeIndex, now: Instant) {
        if !self.delivery(from).suspected {
            return;
        }
        self.unsuspect(from);

        if self.is_root() {
            let next = after(self.watch.probed_all_at, PROBE_ALL_INTERVAL_US);
            if next <= now {
                self.probe_all(shared, now);
            } else if self.watch.suspects > 0 {
                self.watch.must_probe_all = true;
                self.watch.probe_at = self.watch.probe_at.min(next);
            }
        }
    }

    fn probe_all(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.watch.probed_all_at = now;
        self.watch.must_probe_all = false;
        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at).filter(|peer| self.delivery(*peer).suspected) else { continue };
            Self::ask_suspect(shared, peer);
        }
    }

    /// Asks a suspect for a reply. A suspect that has never been heard may not have this node in its member list yet,
    /// so it is also sent the membership notice.
    fn ask_suspect(shared: &mut Shared<S>, peer: NodeIndex) {
        if shared.peers.link(peer).heard_at().is_none() {
            shared.peers.link_mut(peer).mark_suspected();
        }
        Self::queue_digest(shared, peer, Cause::Probe, Want::Reply);
    }

    /// Whether a peer is suspected and needed by this node. A node needs the peers that it is responsible for, and those
    /// that it would prefer to its relay.
    pub(super) fn is_relevant(&self, peer: NodeIndex) -> bool {
        self.delivery(peer).suspected
            && (self.is_responsible_for(peer) || self.preference(peer) < self.preference(self.relay))
    }

    /// Arms or cancels the timers for probes and random digests.
    pub(super) fn poll_suspects(&mut self, shared: &mut Shared<S>, now: Instant) {
        let needs_a_suspect = self.watch.suspects > 0 && self.peers().any(|peer| self.is_relevant(peer));
        let has_mesh = self.has_mesh(shared);
        if has_mesh {
            self.schedule_mesh(shared, needs_a_suspect, now);
        }

        if !needs_a_suspect {
            self.watch.probe_at = NEVER;
            if !has_mesh {
                self.watch.digest_at = NEVER;
            }
            return;
        }

        if self.watch.probe_at == NEVER && self.follows(Rule::Probes) {
            self.schedule_probe(shared, now);
        }
        if self.watch.digest_at == NEVER && !has_mesh && self.follows(Rule::RandomDigests) {
            self.watch.digest_pause_us = DIGEST_INTERVAL_US;
            self.watch.digest_at = after(now, jittered(shared, DIGEST_INTERVAL_US));
        }
    }

    /// A node that serves others backs off with the time since the last change or suspicion. Any other node doubles
    /// its pause.
    fn schedule_probe(&mut self, shared: &mut Shared<S>, now: Instant) {
        if !self.is_root() && !self.is_site_relay() {
            let pause_us = self.watch.probe_pause_us.max(UPSTREAM_PROBE_INTERVAL_US);
            self.watch.probe_pause_us = (2 * pause_us).min(MAX_RETRY_INTERVAL_US);
            self.watch.probe_at = after(now, pause_us);
            return;
        }

        let min_pause_us = (ROOT_PROBE_INTERVAL_US / self.watch.suspects.max(1) as u64).max(MIN_ROOT_PROBE_INTERVAL_US);
        let quiet_us = since(now, self.quiet.last_change.max(self.watch.last_suspicion));
        let pause_us = min_pause_us.max((quiet_us / 2).min(MAX_RETRY_INTERVAL_US));
        self.watch.probe_at = after(now, jittered(shared, pause_us));
    }

    /// Probes the next suspect that this node needs.
    pub(super) fn probe(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.watch.probe_at = NEVER;
        if self.watch.must_probe_all && self.is_root() {
            self.probe_all(shared, now);
            return;
        }

        let members = self.member_count();
        let mut turns = (1..=members).map(|step| (self.watch.cursor + step) % members);
        let relevant_peer = |at| self.peer(at).filter(|peer| self.is_relevant(*peer)).map(|peer| (at, peer));
        let Some((at, peer)) = turns.find_map(relevant_peer) else { return };

        self.watch.cursor = at;
        Self::ask_suspect(shared, peer);
        self.schedule_probe(shared, now);
    }

    /// Resets the backoff of random digests after a change.
    pub(super) fn reset_digest_backoff(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.watch.digest_pause_us = DIGEST_INTERVAL_US;
        if self.watch.digest_at == NEVER {
            return;
        }

        if self.has_mesh(shared) {
            self.expedite_mesh(now);
        } else if self.watch.digest_at > after(now, DIGEST_INTERVAL_US * 5 / 4) {
            self.watch.digest_at = after(now, jittered(shared, DIGEST_INTERVAL_US));
        }
    }

    /// Picks an unsuspected peer that has had no random digest in this pass. A new pass starts when all peers have had
    /// one.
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

    pub(super) fn send_random_digest(&mut self, shared: &mut Shared<S>, now: Instant) {
        if let Some(peer) = self.next_for_digest(shared) {
            self.delivery_mut(peer).random = true;
            Self::queue_digest(shared, peer, Cause::Exchange, Want::Nothing);
        }

        let pause = self.watch.digest_pause_us;
        self.watch.digest_pause_us = (pause * 3 / 2).min(MAX_RETRY_INTERVAL_US);
        self.watch.digest_at = after(now, jittered(shared, pause));
    }
}

fn jittered<S: Storage>(shared: &mut Shared<S>, us: u64) -> u64 {
    shared.jittered(us / 1_000) * 1_000
}
