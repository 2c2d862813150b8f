//! Fault-free operation: choosing the relay, and scheduling uplinks and flushes.

use super::delivery::{NEVER, after, unless_never};
use super::{Cause, FLUSHES_PER_TURN, Relay, Rotation, Rule, Want};
use crate::causality::Rows;
use crate::gossip::observed::Observed;
use crate::gossip::policy::Policy as _;
use crate::gossip::shared::Shared;
use crate::header::{Ack, Control};
use crate::id::NodeIndex;
use crate::rare::{Rare, reached};
use crate::storage::Storage;
use crate::time::Instant;

/// The margin by which an uplink is timed to arrive before its flush.
const GUARD_US: u64 = 15_000;
/// Uplinks are aligned with flushes only if the interval leaves at least this much spare time.
const SPARE_US: u64 = 20_000;
/// The cap on the time to the next flush that a relay may announce, in local intervals. Without it, a relay could delay
/// this node's writes forever.
const MAX_FLUSH_WAIT_INTERVALS: u64 = 4;
/// How late a flush may be before this node stops waiting for it.
const FLUSH_GRACE_US: u64 = 10_000;
/// The number of uplinks allowed per assumed round trip until the RTT is measured.
const UPLINKS_PER_ASSUMED_RTT: u64 = 5;
/// The minimum interval between retransmissions.
const MIN_RETRANSMIT_INTERVAL_US: u64 = 500_000;

impl<S: Storage> Relay<S> {
    /// A node's position in the current order of relay candidates. Rank 0 is preferred.
    pub(super) fn rank(&self, node: NodeIndex) -> u32 {
        let members = self.member_count();
        (self.ranks.rank(node).unwrap_or(0) + members - self.turn % members) % members
    }

    pub(super) fn of_rank(&self, rank: u32) -> NodeIndex {
        self.ranks.node((rank + self.turn % self.member_count()) % self.member_count()).unwrap_or(self.me)
    }

    pub(super) fn member_count(&self) -> u32 {
        self.ranks.len().max(1) as u32
    }

    /// Whether a peer is not suspected, uses this strategy and does not refuse entries.
    #[inline(always)]
    pub(super) fn can_relay(&self, peer: NodeIndex) -> bool {
        let delivery = self.delivery(peer);
        !(delivery.suspected || delivery.unordered || delivery.refuses)
    }

    /// The lowest-ranked node that can be a relay, preferably in this node's site.
    fn best_relay(&self, refuses_entries: bool) -> NodeIndex {
        if let Some(near) = self.near_relay() {
            return near;
        }

        let is_fit = |node: &NodeIndex| if *node == self.me { !refuses_entries } else { self.can_relay(*node) };
        (0..self.member_count()).map(|rank| self.of_rank(rank)).find(is_fit).unwrap_or(self.me)
    }

    /// Switches to the best relay, after a rotation or as a failover.
    pub(super) fn choose_relay(&mut self, shared: &mut Shared<S>, now: Instant) {
        let rotation = core::mem::replace(&mut self.rotation, Rotation::None);
        let relay = self.best_relay(shared.refuses(now) && self.follows(Rule::FitRelay));
        if relay == self.relay {
            return;
        }
        let previous = core::mem::replace(&mut self.relay, relay);
        self.clear_delegations();

        // Clear the suspicion of nodes ranked after the new relay. Such a node may be silent only because it is, or
        // was, the child of another relay.
        let rank = self.preference(relay);
        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at) else { continue };
            if self.delivery(peer).suspected && self.preference(peer) > rank {
                self.unsuspect(peer);
            }
        }

        // A new root that has missed the last flush does not know what that flush has sent to the peers.
        let has_missed_flush = rotation == Rotation::MissedLastFlush && self.is_root();
        if previous != self.me && !has_missed_flush && self.follows(Rule::TakeOver) {
            self.take_over(shared, previous);
        }

        if rotation == Rotation::None {
            // After a failover, the new relay's schedule is unknown.
            self.uplink.flush_heard_at = NEVER;
            self.uplink.slot = NEVER;
            self.uplink.urgent = !self.is_root();
        } else if self.is_root() {
            // Continue the previous relay's flush schedule.
            let flushed_us = now.as_micros().saturating_sub(self.path(previous).rtt_us() / 2);
            self.flush.last = Instant::from_micros(flushed_us);
            self.flush.at = NEVER;
        }

        self.uplink.dirty = true;
        self.flush.dirty = true;
        self.flush.count = 0;
        self.clear_stable(now);
    }

    /// Assumes that the previous relay has sent all of its data to all peers. A node assumes this of its new relay
    /// and of the peers that it is now responsible for.
    fn take_over(&mut self, shared: &Shared<S>, previous: NodeIndex) {
        let number = self.snapshots.take_over(shared.peers.vector(previous).unwrap_or(&[]));
        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at) else { continue };
            if !self.is_responsible_for(peer) && peer != self.relay {
                continue;
            }

            // An overwritten snapshot carries no information, so it can be replaced.
            let has_snapshot = self.snapshots.place(self.delivery(peer).snapshot).is_some();
            let delivery = self.delivery_mut(peer);
            if !has_snapshot && !delivery.suspected {
                delivery.snapshot = number;
            }
        }
    }

    /// Counts a flush, and after enough flushes passes the relay role to the next member, which continues the flush
    /// schedule. The role does not rotate while any peer is suspected, because that peer might be the next relay.
    /// Nor does it rotate between sites, where a hand-over would take longer than many flushes.
    fn rotate_relay(&mut self, shared: &mut Shared<S>, now: Instant) {
        if self.has_sites() || shared.keeps_relay_role.is_on() {
            return;
        }

        self.flush.count += 1;
        if self.flush.count < FLUSHES_PER_TURN || self.watch.suspects > 0 || self.turn == u32::MAX {
            return;
        }

        // The next relay assumes that all peers were sent what the first message of the new turn shows. That holds only
        // for a flush.
        if !self.delivery(self.of_rank(1)).flushed {
            return;
        }

        self.turn += 1;
        reached(Rare::RankHandedOn, true);
        if self.rotation == Rotation::None {
            self.rotation = Rotation::Planned;
        }
        self.choose_relay(shared, now);

        // The peers learn of the rotation from the queued flush, and will choose the same relay.
        let relay = self.relay;
        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at) else { continue };
            self.delivery_mut(peer).relay = Some(relay);
        }

        let path = self.path(relay);
        self.uplink.flush_heard_at = after(now, path.rtt_us() / 2);
        self.uplink.next_us = self.interval_us;
    }

    /// Whether this node flushes to a peer.
    pub(super) fn is_target(&self, peer: NodeIndex) -> bool {
        let delivery = self.delivery(peer);
        let by_default = self.is_responsible_for(peer) && !self.is_delegated(peer);
        let is_child = by_default || delivery.relay == Some(self.me) || !self.follows(Rule::Tree);
        !delivery.suspected && self.ranks.contains(peer) && peer != self.me && peer != self.relay && is_child
    }

    /// Whether a peer must acknowledge entries, and becomes suspected if it does not.
    pub(super) fn is_watched(&self, peer: NodeIndex) -> bool {
        let delivery = self.delivery(peer);
        !delivery.suspected && !delivery.unordered && (peer == self.relay || self.is_target(peer))
    }

    /// How long a peer may delay its acknowledgement.
    pub(super) fn hold_us(&self, peer: NodeIndex) -> u64 {
        if peer == self.relay { self.interval_us } else { self.ack_timeout_us() }
    }

    /// Schedules an uplink and a flush after a local or replicated change.
    pub(in crate::gossip) fn changed(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.quiet.last_change = now;
        self.clear_stable(now);
        self.flush.dirty = true;
        self.uplink.dirty = true;
        self.reset_digest_backoff(shared, now);

        if self.poll_at == NEVER && (self.flush.at == NEVER || self.uplink.slot == NEVER) {
            self.poll_at = now;
        }
    }

    /// Processes the delivery control fields of a message: the sender's relay, ordinal and echo and, if the sender is
    /// this node's relay, the time of its next flush.
    pub(super) fn handle_control(&mut self, shared: &Shared<S>, observed: &Observed, rows: &Rows<S>, now: Instant) {
        let from = observed.from;
        let turn = self.turn;
        let delivery = self.delivery_mut(from);
        let Some(control) = observed.control else {
            // The peer sends no acknowledgements, so assume that it has only what its digests show.
            delivery.unordered = true;
            delivery.relay = None;
            delivery.deadline = NEVER;
            delivery.data_ord = 0;
            delivery.snapshot = 0;
            return;
        };

        delivery.unordered = false;
        if control.ord > delivery.heard_ord {
            delivery.heard_ord = control.ord;
            delivery.heard_at = now;
            // A message sent before its sender learned of the rotation still names the previous relay.
            if control.turn >= turn {
                delivery.relay = control.relay;
            }
        }

        self.handle_acknowledgement(shared, rows, from, control.echoed, now);
        self.follow_rotation(from, &control);
        if from == self.relay
            && let Some(flush_ms) = control.flush_ms
        {
            self.handle_flush_announcement(u64::from(flush_ms) * 1_000, now);
        }
    }

    /// Updates the RTT estimates from a message's echo, and retransmits the entries that the message shows to be lost.
    fn handle_acknowledgement(
        &mut self,
        shared: &Shared<S>,
        rows: &Rows<S>,
        from: NodeIndex,
        echo: Option<Ack>,
        now: Instant,
    ) {
        let acknowledges = self.follows(Rule::Echo) || self.covers(shared, rows, from);
        let hold_us = self.hold_us(from);
        let rto_us = self.path(from).rto_us();
        // A flush gets the whole timeout, because a new relay has measured the round trip with much smaller messages.
        let loss_timeout_us = if from == self.relay { self.loss_timeout_us(from) } else { rto_us };

        let delivery = self.delivery_mut(from);
        let mut echoes_later_message = false;
        let mut sample_us = None;
        if let Some(echo) = echo {
            echoes_later_message = delivery.data_ord > 0 && echo.ord > delivery.data_ord;
            let exact_us = delivery.handle_echo(echo, acknowledges, now, hold_us + rto_us);
            // A timeout far below the RTT causes so many queries that no echo yields an exact sample to correct it.
            sample_us =
                exact_us.or_else(|| delivery.rtt_lower_bound_us(echo, now).filter(|bound_us| *bound_us > rto_us));
        }

        // Entries count as lost if the peer's digest is missing them although a round trip has passed, or although the
        // peer echoes a later message.
        let is_overdue = delivery.data_ord > 0 && now > after(delivery.data_at, loss_timeout_us);
        if self.has_shown(shared, rows, from) {
            self.delivery_mut(from).retransmissions = 0;
            self.delivery_mut(from).retransmit_at = now;
        } else if is_overdue || (echoes_later_message && self.follows(Rule::HiddenLoss)) {
            let retransmits = self.retransmit(from, now);
            self.flush.dirty |= retransmits;
            self.uplink.dirty |= retransmits;
        }

        if let Some(sample_us) = sample_us {
            let is_accepted = self.delivery_mut(from).path.sample(sample_us, now);
            if is_accepted {
                self.path.sample(sample_us, now);
                self.pace(shared, now);
            }
        }
        self.deliveries_at = self.deliveries_at.min(self.delivery(from).next_deadline());
    }

    /// Adopts the sender's turn if it is later. [`Relay::choose_relay`] then switches to that turn's relay.
    fn follow_rotation(&mut self, from: NodeIndex, control: &Control) {
        if control.turn > self.turn {
            reached(Rare::RankHandedOnInDoubt, self.watch.suspects > 0);
            self.turn = control.turn;
            let missed_last_flush = from == self.relay && control.flush_ms.is_none_or(|ms| ms == 0);
            self.rotation = if missed_last_flush { Rotation::MissedLastFlush } else { Rotation::Planned };
        }
    }

    /// Records that the relay's flush has arrived, and that the next one follows in `next_us`.
    fn handle_flush_announcement(&mut self, next_us: u64, now: Instant) {
        let is_uplink_waiting = self.uplink.slot != NEVER
            && unless_never(self.uplink.flush_heard_at)
                .is_none_or(|flush_heard_at| self.uplink.slot > after(flush_heard_at, self.uplink.next_us));

        self.measure_flush_delay(after(now, next_us));
        self.uplink.flush_heard_at = now;
        self.uplink.next_us = next_us.min(MAX_FLUSH_WAIT_INTERVALS * self.interval_us);

        // An uplink that has waited for this flush can now be timed for the next one.
        if is_uplink_waiting {
            self.uplink.slot = NEVER;
            self.uplink.dirty = true;
        }
    }

    /// Marks unacknowledged entries for retransmission, with exponential backoff. Returns false while backing off.
    pub(super) fn retransmit(&mut self, peer: NodeIndex, now: Instant) -> bool {
        let min_us = if self.follows(Rule::Window) { MIN_RETRANSMIT_INTERVAL_US } else { 0 };
        self.delivery_mut(peer).retransmit(min_us, now)
    }

    fn needs_flush(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        self.is_target(peer) && (self.delivery(peer).unanswered || self.is_missing_data(shared, rows, peer))
    }

    /// Schedules a flush if a peer needs one, and sends it when it is due.
    pub(super) fn poll_flush(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        if self.flush.dirty && self.flush.at == NEVER {
            self.flush.dirty = false;
            if self.peers().any(|peer| self.needs_flush(shared, rows, peer)) {
                self.flush.at =
                    unless_never(self.flush.last).map_or(now, |last| after(last, self.interval_us).max(now));
            }
        }

        if self.flush.at <= now {
            self.flush(shared, rows, now);
        }
    }

    /// Flushes to those children (on a root, peers) that are missing data or waiting for an acknowledgement. Peers
    /// served by another relay may wait for the next flush.
    fn flush(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        let is_regular = !self.is_extra_flush();
        self.flush.at = NEVER;
        self.flush.dirty = false;
        if is_regular {
            self.flush.last = now;
        }
        self.rounds += 1;

        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at) else { continue };
            if !self.needs_flush(shared, rows, peer) {
                continue;
            }

            if !self.window_is_open(shared, peer, now) {
                self.flush.dirty = true;
                if self.delivery(peer).unanswered {
                    Self::queue_digest(shared, peer, Cause::Ack, Want::Nothing);
                }
            } else {
                self.delivery_mut(peer).flushed = true;
                Self::queue_delta(shared, peer, Cause::Flush, Want::Nothing);
            }
        }

        if self.is_root() && is_regular {
            self.rotate_relay(shared, now);
        }
    }

    /// Schedules an uplink if the relay needs one, and sends it when it is due.
    pub(super) fn poll_uplink(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        if self.is_root() {
            self.uplink.slot = NEVER;
            return;
        }

        if self.uplink.dirty && (self.uplink.slot == NEVER || self.uplink.only_view) {
            self.uplink.dirty = false;
            let is_missing_entry = self.is_missing_entry(shared, rows, self.relay);
            let is_missing_view = shared.peers.needs_view(self.relay, shared.view_name());
            let needs_empty_uplink = self.uplink.slot == NEVER && (self.uplink.urgent || is_missing_view);
            if is_missing_entry || needs_empty_uplink {
                self.uplink.only_view = !is_missing_entry;
                self.uplink.slot = self.plan_uplink(now);
            }
        }

        if self.uplink.slot <= now {
            self.mark_uplink();
            self.uplink.slot = NEVER;
            let may_send = self.window_is_open(shared, self.relay, now);
            self.uplink.dirty = !may_send;
            if may_send {
                self.rounds += 1;
                Self::queue_delta(shared, self.relay, Cause::Uplink, Want::Nothing);
            }
        }
    }

    /// Whether a peer may be sent entries. If its send window is full, it will reply soon and reopen the window.
    fn window_is_open(&self, shared: &Shared<S>, peer: NodeIndex, now: Instant) -> bool {
        shared.peers.window_is_open(peer, now)
            || !self.follows(Rule::Window)
            || self.assumed_of(shared, peer).is_stuck()
    }

    /// The send time for a newly needed uplink: just in time for the next flush, if possible.
    ///
    /// Both directions count. The next flush leaves the relay half a round trip before it arrives here, and the uplink
    /// needs another half to get there. So the uplink leaves one round trip and a guard before that arrival.
    fn plan_uplink(&mut self, now: Instant) -> Instant {
        let may_align = self.uplink.flush_heard_at != NEVER && !self.uplink.urgent && self.follows(Rule::Alignment);
        if !may_align {
            return self.unaligned_slot(now);
        }

        // Scale both margins down for short intervals, or no uplink could ever be aligned.
        let min_guard_us = GUARD_US.min(self.interval_us / 8);
        let spare_us = SPARE_US.min(self.interval_us / 4);

        let path = self.path(self.relay);
        let guard_us = self.covered_guard_us(min_guard_us.max(path.var_us() * 5 / 2));
        let lead_us = path.rtt_us() + guard_us;
        let fits_interval = guard_us <= self.interval_us / 8 && lead_us + guard_us + spare_us <= self.interval_us;
        if !fits_interval {
            return self.unaligned_slot(now);
        }

        let next_flush = after(self.uplink.flush_heard_at, self.uplink.next_us);
        let flush_overdue_at = after(next_flush, guard_us + FLUSH_GRACE_US.min(spare_us));
        let just_in_time = Instant::from_micros(next_flush.as_micros().saturating_sub(lead_us + self.flush_delay_us()));
        if now <= just_in_time {
            if path.is_measured() {
                self.time_uplink(just_in_time);
            }
            just_in_time
        } else if now < flush_overdue_at && path.is_measured() {
            // It is too late for this flush, whose arrival schedules the uplink again. Without a measured RTT, a long
            // one is assumed, so the uplink may still make it and does not wait.
            flush_overdue_at
        } else {
            self.unaligned_slot(now)
        }
    }

    /// The send time for an uplink that is not aligned with a flush, normally immediately.
    ///
    /// While the relay's flush is overdue, one uplink per interval is enough because the relay may be unreachable. If
    /// the relay has never flushed, each uplink waits one round trip for a response to the previous one.
    fn unaligned_slot(&self, now: Instant) -> Instant {
        if self.uplink.urgent || !self.follows(Rule::Pacing) {
            return now;
        }

        let delivery = self.delivery(self.relay);
        let path = self.path(self.relay);
        let (flush_due_at, pause_us) = match unless_never(self.uplink.flush_heard_at) {
            // Without an RTT, the latest send time that still makes the next flush is unknown, so send several uplinks.
            // The flush echoes the last one to arrive, which provides an RTT sample.
            Some(flush_heard_at) if !path.is_measured() => {
                let awaited = now < after(flush_heard_at, self.uplink.next_us);
                (now, if awaited { path.rtt_us() / UPLINKS_PER_ASSUMED_RTT } else { self.interval_us })
            }
            Some(flush_heard_at) => (after(flush_heard_at, self.uplink.next_us), self.interval_us),
            None => (now, path.rtt_us().min(self.interval_us)),
        };

        // Keep a minimum gap between uplinks even when jitter prevents alignment.
        let max_gap_us = self.interval_us / 3;
        let gap_us = path.rtt_us().min(max_gap_us);
        let gap_us = gap_us.max(max_gap_us / 2);

        // An uplink with entries is spaced from the last entries; one that may have none is spaced from any uplink.
        let may_be_empty = self.uplink.only_view || delivery.was_withheld;
        let last = if may_be_empty { delivery.data_at.max(self.uplink.last_sent_at) } else { delivery.data_at };
        let is_flush_overdue = delivery.asked || (flush_due_at <= now && delivery.data_ord > 0);
        if is_flush_overdue {
            now.max(after(last, pause_us))
        } else if delivery.sent_ord > 0 {
            now.max(after(last, gap_us))
        } else {
            now
        }
    }

    /// Sends the pending uplink and flush immediately.
    pub(super) fn send_now(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        if !self.is_root() && self.is_missing_data(shared, rows, self.relay) {
            self.uplink.slot = NEVER;
            self.rounds += 1;
            Self::queue_delta(shared, self.relay, Cause::Uplink, Want::Nothing);
        }
        self.flush(shared, rows, now);
    }
}
