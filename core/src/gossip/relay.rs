//! Strategy `relay`: one node collects changes from all nodes and forwards them to all nodes. Any node can be the
//! relay.
//!
//! - A node's *relay* is the lowest-ranked member that it does not suspect, possibly itself. A node that is its own
//!   relay is a *root*. A node sends *uplinks* to its relay and *flushes* to its *children*, the peers whose latest
//!   message named it as their relay. A root flushes to all peers that it does not suspect.
//! - Flushes are one interval apart. Uplinks are timed to arrive just before a flush. Both carry acknowledgements.
//! - *Suspicion*: a peer that does not acknowledge entries is asked for a reply, and is suspected if none arrives.
//!   Probes and random digests detect when it is reachable again.
//! - *Quiescence*: a node that knows that all members have its state announces this once to each peer that it flushes
//!   to. After that, no node sends anything. A new incarnation keeps polling peers until it has converged.
//!
//! Most inputs only record what has happened, and mark the uplink or the flush as `dirty`. [`Relay::poll`] then finds
//! out whether a peer is really missing something, sets the timers, and queues the messages that are due.
//!
//! `tree` implements fault-free operation, `watch` failure handling, and `quiet` quiescence. `sites` adds a relay per
//! site, `mesh` routes changes around failed links, and `late` forwards uplinks that miss their flush.

mod delivery;
mod late;
mod mesh;
mod pace;
mod quiet;
mod sites;
mod snapshots;
mod tree;
mod watch;

use super::Cause;
use super::fanout::Draw;
use super::observed::Observed;
use super::peers::Reasons;
use super::policy::{Assumed, Counts, DotRange, Offer, Policy, Sent, StartReason};
use super::rule::{Rule, Rules};
use super::shared::{SOURCE_TIMEOUT_MS, Shared, node_capacity};
use super::sparse_table::SparseTable;
use crate::causality::{RowId, Rows};
use crate::header::{Control, Want};
use crate::id::{NodeIndex, Ranks};
use crate::rare::{Rare, reached};
use crate::replicated::Lane;
use crate::storage::{Limits, Part as _, Storage};
use crate::time::Instant;

use delivery::{Delivery, NEVER, RttEstimator, after, since};
use mesh::Mesh;
use sites::Sites;
use snapshots::Snapshots;

/// The default flush interval.
const INTERVAL_MS: u32 = 460;
/// How much longer than one interval the acknowledgement of a flush may take.
const ACK_GRACE_US: u64 = 1_000_000;
/// The delay between the first message after `init` and this node's first pull request.
const FIRST_PULL_DELAY_US: u64 = 1_000_000;
/// [`SOURCE_TIMEOUT_MS`] in microseconds.
const SOURCE_TIMEOUT_US: u64 = SOURCE_TIMEOUT_MS * 1_000;
/// The maximum interval between retries of any kind.
const MAX_RETRY_INTERVAL_US: u64 = 30_000_000;
/// A node that is its own relay hands that role to the next member after this many flushes (rounds of forwarding).
const FLUSHES_PER_TURN: u32 = 64;
/// The maximum number of messages sent back to back if the data does not fit into one.
const MAX_BURST: u8 = 6;

/// The state of strategy `relay`.
#[derive(Clone)]
pub(super) struct Relay<S: Storage> {
    deliveries: SparseTable<S, Delivery>,
    ranks: Ranks<S>,
    snapshots: Snapshots<S>,
    me: NodeIndex,
    interval_us: u64,
    /// Whether the interval adapts to the network, which requires that none is configured.
    is_adapted: bool,
    /// The load as a leaky bucket: the time at which the bucket is empty unless more changes arrive.
    drained_at: Instant,
    /// Whether the interval is adaptive and changes are too rare to be worth batching.
    is_light: bool,
    /// The number of times the relay role has rotated.
    turn: u32,
    rotation: Rotation,
    /// This node's relay. A root is its own relay.
    relay: NodeIndex,
    uplink: Uplink,
    flush: Flush,
    watch: Watch,
    quiet: Quiet,
    sites: Option<S::Chosen<Sites<S>>>,
    mesh: Option<S::Chosen<Mesh<S>>>,
    /// The RTT estimate across all peers, used for peers without samples of their own.
    path: RttEstimator,
    /// When [`Relay::poll`] must run to handle an event.
    poll_at: Instant,
    /// A lower bound on all per-peer deadlines. No peer needs to be checked before this time.
    deliveries_at: Instant,
    /// When a new incarnation next pulls from a random peer. `pull_pause_us` is the retry interval.
    pull_at: Instant,
    pull_pause_us: u64,
    rounds: u64,
    rules: Rules,
    finished: bool,
}

/// Whether the relay role has just rotated, which makes the next change of relay planned rather than a failover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rotation {
    None,
    Planned,
    /// The previous relay announced the rotation in a message that followed its last flush, and may report more.
    MissedLastFlush,
}

/// The schedule of messages to the relay.
#[derive(Clone)]
struct Uplink {
    /// When the next uplink is sent.
    slot: Instant,
    /// Whether there may be data to send to the relay.
    dirty: bool,
    /// The relay has changed, so the next uplink does not wait for its flush.
    urgent: bool,
    /// When the last uplink was sent, with or without entries.
    last_sent_at: Instant,
    /// The scheduled uplink has no entries and only updates the relay's view.
    only_view: bool,
    /// When the relay's last flush arrived, or `NEVER`.
    flush_heard_at: Instant,
    /// The time from that flush to the next one, as announced by the relay.
    next_us: u64,
    /// How much later than announced that flush arrived.
    flush_delay_us: u32,
    /// The send time of the last uplink that was timed for a flush.
    timed_slot: Instant,
    /// The queued message to the relay is such an uplink.
    is_marked: bool,
}

/// The schedule of messages to children or, on a root, to all peers.
#[derive(Clone)]
struct Flush {
    /// When the next flush is sent.
    at: Instant,
    /// Whether some peer may be missing data.
    dirty: bool,
    /// When the last regular flush was sent, or `NEVER`.
    last: Instant,
    /// The time of the scheduled or last extra flush, or `NEVER`.
    extra_at: Instant,
    /// The number of flushes since this node became a root, that is, its own relay.
    count: u32,
}

/// The number of suspected peers, and the schedule of probes and random digests.
#[derive(Clone)]
struct Watch {
    suspects: usize,
    last_suspicion: Instant,
    probe_at: Instant,
    probe_pause_us: u64,
    /// The rank of the last peer probed.
    cursor: u32,
    /// When all suspects were last probed together.
    probed_all_at: Instant,
    /// All suspects must be probed together as soon as the rate limit allows.
    must_probe_all: bool,
    digest_at: Instant,
    digest_pause_us: u64,
    /// Draws the peers that get a digest, in random order. Each peer is drawn once before any is drawn again.
    digest_round: Draw,
}

/// The state of quiescence detection.
#[derive(Clone)]
struct Quiet {
    last_change: Instant,
    stable: bool,
    /// Some peer may still need to be notified that the cluster has converged.
    notify: bool,
    /// When this node polls for agreement, unless `stable` is announced first.
    ask_at: Instant,
    ask_pause_us: u64,
}

impl<S: Storage> Relay<S> {
    /// Creates the initial state for a cluster of `nodes`. Call [`Relay::init`] before use.
    #[must_use]
    #[inline(always)]
    pub(super) fn uninit(nodes: usize, me: NodeIndex, limits: &Limits, rules: Rules) -> Self {
        Self {
            deliveries: SparseTable::uninit(node_capacity(nodes, limits)),
            ranks: Ranks::of(nodes),
            snapshots: Snapshots::new(limits.rows),
            me,
            interval_us: u64::from(INTERVAL_MS) * 1_000,
            is_adapted: false,
            drained_at: Instant::ZERO,
            is_light: false,
            turn: 0,
            rotation: Rotation::None,
            relay: NodeIndex(0),
            uplink: Uplink {
                slot: NEVER,
                dirty: false,
                urgent: false,
                last_sent_at: Instant::ZERO,
                only_view: false,
                flush_heard_at: NEVER,
                next_us: 0,
                flush_delay_us: 0,
                timed_slot: NEVER,
                is_marked: false,
            },
            flush: Flush { at: NEVER, dirty: false, last: NEVER, extra_at: NEVER, count: 0 },
            watch: Watch {
                suspects: 0,
                last_suspicion: Instant::ZERO,
                probe_at: NEVER,
                probe_pause_us: 0,
                cursor: 0,
                probed_all_at: Instant::ZERO,
                must_probe_all: false,
                digest_at: NEVER,
                digest_pause_us: 0,
                digest_round: Draw::default(),
            },
            quiet: Quiet { last_change: Instant::ZERO, stable: false, notify: false, ask_at: NEVER, ask_pause_us: 0 },
            sites: S::Chosen::new(Sites::new(node_capacity(nodes, limits))),
            mesh: S::Chosen::new(Mesh::new(node_capacity(nodes, limits), me)),
            path: RttEstimator::default(),
            poll_at: NEVER,
            deliveries_at: NEVER,
            pull_at: NEVER,
            pull_pause_us: FIRST_PULL_DELAY_US,
            rounds: 0,
            rules,
            finished: false,
        }
    }

    /// Initializes the peer table. Call once, after the node has reached its final location in memory.
    pub(super) fn init(&mut self, nodes: usize) {
        self.deliveries.init(nodes);
    }

    /// Applies a membership change. O(nodes).
    pub(super) fn set_members(&mut self, ranks: &Ranks<S>, known: usize) {
        self.deliveries.grow(known);
        for node in (0..known as u32).map(NodeIndex).filter(|node| !ranks.contains(*node)) {
            if self.delivery(node).suspected {
                self.watch.suspects -= 1;
            }
            self.deliveries.forget(node);
        }

        if !ranks.contains(self.relay) {
            self.relay = self.me;
        }
        self.ranks = ranks.clone();
    }

    #[cfg(any(test, feature = "ablation"))]
    pub(super) fn switch_off(&mut self, rule: Rule) {
        self.rules.switch_off(rule);
    }

    fn follows(&self, rule: Rule) -> bool {
        self.rules.follows(rule)
    }

    /// All other members.
    fn peers(&self) -> impl Iterator<Item = NodeIndex> {
        self.ranks.iter().filter(|peer| *peer != self.me)
    }

    /// The member at index `at` of the member list, unless it is this node.
    fn peer(&self, at: u32) -> Option<NodeIndex> {
        self.ranks.node(at).filter(|peer| *peer != self.me)
    }

    fn delivery(&self, peer: NodeIndex) -> &Delivery {
        self.deliveries.get(peer)
    }

    fn delivery_mut(&mut self, peer: NodeIndex) -> &mut Delivery {
        self.deliveries.get_mut(peer)
    }

    /// The RTT estimate for a peer, or the estimate across all peers if it has no samples.
    fn path(&self, peer: NodeIndex) -> RttEstimator {
        let path = self.delivery(peer).path;
        if path.is_measured() { path } else { self.path }
    }

    /// How long the acknowledgement of a flush may take.
    fn ack_timeout_us(&self) -> u64 {
        self.interval_us + ACK_GRACE_US
    }

    fn is_root(&self) -> bool {
        self.relay == self.me
    }

    /// Re-evaluates the choice of relay and all schedules after an event. O(1) if there is nothing to do, but O(peers)
    /// under light load.
    fn poll(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        self.poll_at = NEVER;
        self.choose_relay(shared, now);
        self.poll_flush(shared, rows, now);
        self.poll_uplink(shared, rows, now);
        self.poll_suspects(shared, now);
        self.poll_quiescence(shared, now);
        self.poll_sites(shared, now);

        if self.is_light {
            // Most deadlines are cancelled in time, and a spurious wakeup would cost as much as a message.
            self.deliveries_at = self.peers().map(|peer| self.delivery(peer).next_deadline()).min().unwrap_or(NEVER);
        }
    }

    /// Queues a message without entries.
    fn queue_digest(shared: &mut Shared<S>, to: NodeIndex, cause: Cause, want: Want) {
        shared.peers.enqueue(to, Reasons::digest(cause, want));
    }

    /// Queues a message with everything the peer is believed to be missing.
    fn queue_delta(shared: &mut Shared<S>, to: NodeIndex, cause: Cause, want: Want) {
        shared.peers.enqueue(to, Reasons { delta: true, burst: MAX_BURST, ..Reasons::digest(cause, want) });
    }

    /// Whether a peer is believed to be missing an entry or a member's incarnation. O(rows).
    fn is_missing_data(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        shared.peers.needs_view(peer, shared.view_name()) || self.is_missing_entry(shared, rows, peer)
    }

    /// Whether a peer is believed to be missing an entry. O(rows).
    fn is_missing_entry(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        let sum = shared.agreement.sum();
        if shared.agreement.contains(peer) || self.snapshots.is_of(self.delivery(peer).snapshot, sum) {
            return false;
        }

        let assumed = self.assumed_of(shared, peer);
        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        let shown = |id: RowId| vector.get(id.at()).copied().unwrap_or(0);
        let includes_dormant = shared.peers.is_missing_dormant(peer);
        rows.awake(includes_dormant)
            .any(|(id, row)| row.frontier > shown(id) && row.frontier > assumed.frontier(peer, id, row))
    }

    fn assumed_of(&self, shared: &Shared<S>, peer: NodeIndex) -> Assumed<'_> {
        Assumed {
            frontiers: self.snapshots.frontiers(),
            at: self.snapshots.place(self.delivery(peer).snapshot),
            epoch: shared.epoch(peer),
            refuses: self.delivery(peer).refuses,
        }
    }

    /// Pulls from a random peer that is not known to agree. A new incarnation repeats this with exponential backoff
    /// until it has converged.
    ///
    /// The pull is skipped while this node is in contact with its relay, which sends the missing data anyway, and while
    /// it sends random digests, which serve the same purpose.
    fn pull_from_random_peer(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.pull_at = NEVER;
        if shared.is_settled() {
            return;
        }

        let needs_pull = !self.is_in_contact(now) && self.watch.digest_at == NEVER && shared.source(now).is_none();
        if needs_pull {
            let mut draw = Draw::default();
            while let Some(peer) = shared.draw(&mut draw) {
                if !shared.agreement.contains(peer) {
                    reached(Rare::AsksAgain, self.pull_pause_us > FIRST_PULL_DELAY_US);
                    Self::queue_digest(shared, peer, Cause::Exchange, Want::Gap);
                    break;
                }
            }
            self.pull_pause_us = (2 * self.pull_pause_us).min(MAX_RETRY_INTERVAL_US);
        }

        self.pull_at = after(now, self.pull_pause_us);
    }

    /// Whether this node is exchanging messages with its relay, or is about to. For a root, any peer counts.
    fn is_in_contact(&self, now: Instant) -> bool {
        // Even an idle peer responds within the acknowledgement timeout.
        let heard_recently =
            |delivery: &Delivery| delivery.heard_ord > 0 && since(now, delivery.heard_at) <= 2 * self.ack_timeout_us();
        if self.is_root() {
            return self.flush.at != NEVER || self.deliveries.all().any(heard_recently);
        }
        self.uplink.slot != NEVER || heard_recently(self.delivery(self.relay))
    }

    /// Builds the delivery control fields for a message to `to`.
    fn control(&self, to: NodeIndex, now: Instant) -> Control {
        let delivery = self.delivery(to);
        let next_flush = after(self.flush.last, self.interval_us);
        let flush_ms = u32::try_from(since(next_flush, now).saturating_add(500) / 1_000).unwrap_or(u32::MAX);
        Control {
            ord: delivery.next_ord(),
            echoed: delivery.echo(now),
            relay: Some(self.relay),
            flush_ms: delivery.flushed.then_some(flush_ms).or(self.uplink_mark(to)),
            stable: self.quiet.stable && self.is_target(to),
            random: delivery.random,
            turn: self.turn,
        }
    }

    fn timers(&self) -> [Instant; 8] {
        [
            self.poll_at,
            self.deliveries_at,
            self.pull_at,
            self.uplink.slot,
            self.flush.at,
            self.watch.probe_at,
            self.watch.digest_at,
            self.quiet.ask_at,
        ]
    }
}

impl<S: Storage> Policy<S> for Relay<S> {
    fn start(&mut self, shared: &mut Shared<S>, reason: StartReason, now: Instant) {
        self.apply_config(shared, now);
        if !shared.has_peers() {
            return;
        }

        self.clear_stable(now);
        self.pull_at = if reason == StartReason::Timeout { now } else { after(now, FIRST_PULL_DELAY_US) };
        if reason == StartReason::Replaced {
            self.changed(shared, now);
        }
    }

    fn apply_config(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.pace(shared, now);

        // The interval may have become shorter.
        let latest = after(now, self.interval_us);
        for timer in [&mut self.uplink.slot, &mut self.flush.at] {
            if *timer != NEVER {
                *timer = latest.min(*timer);
            }
        }
    }

    #[inline]
    fn spread_change(&mut self, shared: &mut Shared<S>, _: Lane, _: DotRange, now: Instant) {
        if self.is_adapted {
            self.count_load(shared, now);
        }

        // Nothing more needs to be done if a poll is already scheduled for this change.
        let is_scheduled = !self.quiet.stable && now <= self.quiet.last_change && self.poll_at != NEVER;
        if !is_scheduled && shared.has_peers() {
            self.changed(shared, now);
        }
    }

    fn handle_received(&mut self, shared: &mut Shared<S>, observed: Observed, rows: &Rows<S>, now: Instant) {
        if !self.follows(Rule::Asking) {
            self.pull_at = NEVER;
        }
        if observed.contents.advances_transfer() {
            shared.record_transfer_from(observed.from, now);
        }
        if observed.is_newest {
            let refuses = observed.sender.refuses && self.follows(Rule::FitRelay);
            self.delivery_mut(observed.from).refuses = refuses;
        }

        self.clear_suspicion(shared, observed.from, now);
        self.handle_control(shared, &observed, rows, now);

        // Choose the relay first, because the `stable` flag is accepted only from the relay.
        self.choose_relay(shared, now);
        self.handle_data(&observed, now);
        self.handle_late_uplink(&observed, now);
        self.handle_mesh(&observed);
        self.handle_stable(shared, &observed);
        self.handle_gaps(shared, &observed, rows, now);
        self.handle_reply_request(shared, &observed, now);

        self.poll(shared, rows, now);
    }

    fn handle_view_change(&mut self, shared: &mut Shared<S>, member: NodeIndex, now: Instant) {
        if member == shared.me() {
            // Echoes addressed to the previous incarnation no longer count.
            self.deliveries.all_mut().for_each(Delivery::clear_echoes);
            self.changed(shared, now);
        } else {
            if let Some(delivery) = self.deliveries.find_mut(member) {
                delivery.on_new_incarnation();
            }
            self.flush.dirty = true;
            self.uplink.dirty = true;
            self.clear_stable(now);
        }
        self.poll_at = now;
    }

    #[inline]
    fn own_deadline(&self) -> Instant {
        if self.finished { NEVER } else { self.timers().into_iter().fold(NEVER, Instant::min) }
    }

    fn timeout(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        if self.deliveries_at <= now {
            self.handle_due_deliveries(shared, rows, now);
        }
        if self.pull_at <= now {
            self.pull_from_random_peer(shared, now);
        }
        if self.watch.probe_at <= now {
            self.probe(shared, now);
        }
        if self.watch.digest_at <= now {
            if self.has_mesh(shared) {
                self.poll_mesh(shared, rows, now);
            } else {
                self.send_random_digest(shared, now);
            }
        }
        if self.quiet.ask_at <= now {
            self.request_agreement(shared, now);
        }

        self.poll(shared, rows, now);
    }

    fn stop_if_converged(&mut self, shared: &mut Shared<S>) -> bool {
        shared.is_settled()
    }

    fn round_now(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) -> (u64, u64) {
        let mut chosen = 0_u32;
        let mut sent = 0;
        for at in 0..self.member_count() {
            let Some(peer) = self.peer(at) else { continue };
            if self.is_target(peer) || peer == self.relay {
                chosen += 1;
                sent += u32::from(self.is_missing_data(shared, rows, peer));
            }
        }

        self.send_now(shared, rows, now);
        (chosen.into(), sent.into())
    }

    fn finish(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        // Unacknowledged data may have been lost, and this node will not be running to find out.
        self.deliveries.all_mut().for_each(Delivery::reset_assumed);
        self.send_now(shared, rows, now);
        self.finished = true;
    }

    fn loss_timeout_us(&self, peer: NodeIndex) -> u64 {
        let path = self.path(peer);
        path.rtt_us() + 2 * path.var_us()
    }

    fn offer(&self, shared: &Shared<S>, to: NodeIndex, now: Instant) -> Offer<'_> {
        Offer { assumed: Some(self.assumed_of(shared, to)), control: Some(self.control(to, now)), ..Offer::default() }
    }

    fn handle_sent(&mut self, shared: &mut Shared<S>, sent: Sent, rows: &Rows<S>, now: Instant) {
        let Sent { to, data, delta, full, want, sum, .. } = sent;

        // After a complete delta, the peer is assumed to have this node's current vector. Refused entries are
        // retransmitted in the same way as lost ones.
        let is_complete = full || (delta && self.delivery(to).refuses);
        if is_complete {
            self.retain_snapshots(to, sum);
            let snapshot = self.snapshots.take(sum, rows, shared.peers.is_missing_dormant(to));
            self.delivery_mut(to).snapshot = snapshot;
        }

        let hold_us = if want == Want::Nothing { self.hold_us(to) } else { 0 };
        let deadline = after(now, hold_us + self.path(to).rto_us());
        let expects_echo = self.is_watched(to) && (data || want != Want::Nothing);
        let announces_stable = self.quiet.stable && self.is_target(to);

        // Every message carries the acknowledgement.
        let delivery = self.delivery_mut(to);
        delivery.record_send(now);
        delivery.ack_due = NEVER;
        delivery.unanswered = false;
        delivery.flushed = false;
        delivery.random = false;
        delivery.notified |= announces_stable;
        if delta {
            delivery.was_withheld = !data && !is_complete;
        }
        if data {
            delivery.data_ord = delivery.sent_ord;
            delivery.data_at = now;
        }

        // A later message does not postpone a running deadline.
        if expects_echo && delivery.deadline == NEVER {
            delivery.deadline = deadline;
            delivery.awaited_ord = delivery.sent_ord;
        }
        self.deliveries_at = self.deliveries_at.min(self.delivery(to).deadline);

        self.unmark_uplink(to);
        if to == self.relay && delta {
            self.uplink.slot = NEVER;
            self.uplink.urgent = false;
            self.uplink.last_sent_at = now;
        }
    }

    fn counts(&self) -> Counts {
        Counts { rounds: self.rounds, forgotten: 0 }
    }
}

#[cfg(test)]
mod tests;
