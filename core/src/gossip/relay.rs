//! Strategy `relay`: one node, the relay, gathers changes from all and sends them to all. Any node can be the relay.
//!
//! - The *relay* of a node is the lowest-ranked member that it does not suspect, itself included. A node that is its
//!   own relay is a *root*. A node sends up to its relay (*uplink*), and down (*flush*) to its *children*, the peers
//!   whose latest message named it as their relay. A root sends down to all peers that it does not suspect.
//! - Flushes are an interval apart. Uplinks are timed to arrive just before a flush. Both carry acknowledgements.
//! - *Suspicion*: a peer that does not acknowledge entries is asked, and then suspected. Probes and random digests find
//!   out when it can be reached again.
//! - *Silence*: a node that knows that all members hold its state says so once to each peer that it sends down to. Then
//!   no node has anything left to say. A new session asks until it knows that.
//!
//! The parts: `tree` has the rules of a cluster without faults, `watch` those that faults need, `quiet` those for the
//! end of traffic.

mod delivery;
mod pace;
mod quiet;
mod snapshots;
mod tree;
mod watch;

use super::fanout::Draw;
use super::peers::Reasons;
use super::policy::{Assumed, Began, Counts, DotRange, Observed, Offer, Policy, Sent};
use super::rule::{Rule, Rules};
use super::shared::{SOURCE_MS, Shared, room};
use super::sparse_table::SparseTable;
use crate::causality::{RowId, Rows};
use crate::header::{Control, Want};
use crate::id::{NodeIndex, Ranks};
use crate::output::{Timer, Wakeup};
use crate::rare::{Rare, reached};
use crate::replicated::Lane;
use crate::storage::{Limits, Storage};
use crate::time::Instant;

use delivery::{Delivery, NEVER, Path, after, since};
use snapshots::Snapshots;

/// Milliseconds between two flushes, unless the configuration has a value.
const INTERVAL_MS: u32 = 460;
/// How much longer than an interval the acknowledgement of a flush may take, in microseconds.
const PATIENCE_US: u64 = 1_000_000;
/// How long a node waits after the first message that follows `init` before it asks a peer for anything, in
/// microseconds.
const FIRST_ASK_US: u64 = 1_000_000;
/// `SOURCE_MS`, in microseconds.
const SOURCE_US: u64 = SOURCE_MS * 1_000;
/// The longest pause between two attempts of any kind, in microseconds.
const LONGEST_US: u64 = 30_000_000;
/// A root hands the first rank on after this many flushes.
const FLUSHES_PER_TURN: u32 = 64;
/// How many messages may be sent at once, when one after the other is cut.
const BURST: u8 = 6;

/// Strategy `relay`.
#[derive(Clone)]
pub(super) struct Relay<S: Storage> {
    deliveries: SparseTable<S, Delivery>,
    ranks: Ranks<S>,
    snapshots: Snapshots<S>,
    me: NodeIndex,
    interval_us: u64,
    /// Whether nobody has chosen the interval: it follows the network.
    is_adapted: bool,
    /// The load as a leaky bucket: when it is empty if no change comes.
    drained_at: Instant,
    /// Whether the interval is adapted, and changes are too few to wait for each other.
    is_light: bool,
    /// How often the first rank was handed on.
    turn: u32,
    /// The first rank was handed on just now: the change of relay that follows is planned.
    handed_on: bool,
    /// This node's relay: for a root it is the node itself.
    relay: NodeIndex,
    uplink: Uplink,
    flush: Flush,
    watch: Watch,
    quiet: Quiet,
    /// The round trip over all peers. It stands for that of peers without samples.
    path: Path,
    /// When [`Relay::look`] has to run because something happened.
    look_at: Instant,
    /// A lower bound of the deadlines of all links: before it no link has to be looked at.
    deliveries_at: Instant,
    /// When a new session asks a peer for what it lacks, and the pause before it asks again.
    ask_at: Instant,
    ask_pause_us: u64,
    rounds: u64,
    rules: Rules,
    finished: bool,
}

/// Messages up to the relay.
#[derive(Clone)]
struct Uplink {
    /// When the next message to the relay leaves.
    slot: Instant,
    /// Whether there may be something to send up.
    dirty: bool,
    /// The relay is new: the uplink does not wait for its flush.
    urgent: bool,
    /// When the last uplink left, with entries or without.
    left_at: Instant,
    /// The slot is for an uplink without entries: the relay lacks the session of some member.
    only_view: bool,
    /// When the last flush of the relay came.
    down_at: Option<Instant>,
    /// The time from that flush to its next one, as the relay said.
    next_us: u64,
}

/// Messages down to children, or from a root to all.
#[derive(Clone)]
struct Flush {
    /// When the next flush leaves.
    at: Instant,
    /// Whether some peer may lack something.
    dirty: bool,
    last: Option<Instant>,
    /// Flushes since this node became the root.
    count: u32,
}

/// Suspected peers, and when they are probed.
#[derive(Clone)]
struct Watch {
    suspects: usize,
    last_suspicion: Instant,
    probe_at: Instant,
    probe_pause_us: u64,
    /// The peer that was probed last.
    cursor: u32,
    /// When all suspects were probed at once.
    all_at: Instant,
    /// All suspects are to be probed at once again, as soon as that is allowed.
    all_wanted: bool,
    digest_at: Instant,
    digest_pause_us: u64,
    /// The peers that have had a random digest since all of them had one.
    digest_round: Draw,
}

/// Knowledge about the end of traffic.
#[derive(Clone)]
struct Quiet {
    last_change: Instant,
    stable: bool,
    /// Some peer may have to be told that all members agree.
    tell: bool,
    ask_at: Instant,
    ask_pause_us: u64,
}

impl<S: Storage> Relay<S> {
    /// A strategy for a cluster of `nodes`, to which nothing has happened yet. [`Relay::fill`] has to follow.
    #[must_use]
    #[inline(always)]
    pub(super) fn unfilled(nodes: usize, me: NodeIndex, limits: &Limits, rules: Rules) -> Self {
        Self {
            deliveries: SparseTable::unfilled(room(nodes, limits)),
            ranks: Ranks::of(nodes),
            snapshots: Snapshots::new(limits.rows),
            me,
            interval_us: u64::from(INTERVAL_MS) * 1_000,
            is_adapted: false,
            drained_at: Instant::ZERO,
            is_light: false,
            turn: 0,
            handed_on: false,
            relay: NodeIndex(0),
            uplink: Uplink {
                slot: NEVER,
                dirty: false,
                urgent: false,
                left_at: Instant::ZERO,
                only_view: false,
                down_at: None,
                next_us: 0,
            },
            flush: Flush { at: NEVER, dirty: false, last: None, count: 0 },
            watch: Watch {
                suspects: 0,
                last_suspicion: Instant::ZERO,
                probe_at: NEVER,
                probe_pause_us: 0,
                cursor: 0,
                all_at: Instant::ZERO,
                all_wanted: false,
                digest_at: NEVER,
                digest_pause_us: 0,
                digest_round: Draw::default(),
            },
            quiet: Quiet { last_change: Instant::ZERO, stable: false, tell: false, ask_at: NEVER, ask_pause_us: 0 },
            path: Path::default(),
            look_at: NEVER,
            deliveries_at: NEVER,
            ask_at: NEVER,
            ask_pause_us: FIRST_ASK_US,
            rounds: 0,
            rules,
            finished: false,
        }
    }

    /// Fills the table of peers. Called once the node is where it stays in memory.
    pub(super) fn fill(&mut self, nodes: usize) {
        self.deliveries.fill(nodes);
    }

    /// Members have come or gone. O(nodes).
    pub(super) fn set_members(&mut self, ranks: &Ranks<S>, known: usize) {
        self.deliveries.grow(known);
        for node in (0..known as u32).map(NodeIndex).filter(|node| !ranks.contains(*node)) {
            self.watch.suspects -= usize::from(self.delivery(node).suspected);
            self.deliveries.forget(node);
        }
        if !ranks.contains(self.relay) {
            self.relay = self.me;
        }
        self.ranks = ranks.clone();
    }

    /// Switches a rule off.
    #[cfg(any(test, feature = "ablation"))]
    pub(super) fn switch_off(&mut self, rule: Rule) {
        self.rules.switch_off(rule);
    }

    fn keeps(&self, rule: Rule) -> bool {
        self.rules.keeps(rule)
    }

    /// All other members.
    fn peers(&self) -> impl Iterator<Item = NodeIndex> {
        self.ranks.iter().filter(|peer| *peer != self.me)
    }

    /// The member at a place in the list, unless it is this node.
    fn peer(&self, at: u32) -> Option<NodeIndex> {
        self.ranks.node(at).filter(|peer| *peer != self.me)
    }

    fn delivery(&self, peer: NodeIndex) -> &Delivery {
        self.deliveries.get(peer)
    }

    fn delivery_mut(&mut self, peer: NodeIndex) -> &mut Delivery {
        self.deliveries.get_mut(peer)
    }

    /// The round trip to a peer.
    fn path(&self, peer: NodeIndex) -> Path {
        let path = self.delivery(peer).path;
        if path.is_measured() { path } else { self.path }
    }

    /// How long the acknowledgement of a flush may take, in microseconds.
    fn acknowledged_us(&self) -> u64 {
        self.interval_us + PATIENCE_US
    }

    fn is_root(&self) -> bool {
        self.relay == self.me
    }

    /// Looks at what has happened, and decides what follows. O(1) if there is nothing to decide, but O(peers) under a light load.
    fn look(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        self.look_at = NEVER;
        self.choose_relay(shared, now);
        self.look_down(shared, rows, now);
        self.look_up(shared, rows, now);
        self.look_for_suspects(shared, now);
        self.look_for_silence(shared, now);
        if self.is_light {
            // Most deadlines are met. To wake for one that is gone would cost as much as a message.
            self.deliveries_at = self.peers().map(|peer| self.delivery(peer).next()).min().unwrap_or(NEVER);
        }
    }

    /// Queues a message without entries.
    fn write(shared: &mut Shared<S>, to: NodeIndex, want: Want) {
        shared.peers.want_to_send(to, Reasons { want, lane: Some(Lane::Push), ..Reasons::default() });
    }

    /// Queues a message with all that the peer is believed to lack.
    fn write_full(shared: &mut Shared<S>, to: NodeIndex, want: Want) {
        let why = Reasons { want, lane: Some(Lane::Push), delta: true, burst: BURST, ..Reasons::default() };
        shared.peers.want_to_send(to, why);
    }

    /// Whether a peer is believed to lack an entry, or only the session of some member. O(rows).
    fn lacks(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        shared.peers.is_untold(peer, shared.view_name()) || self.lacks_entry(shared, rows, peer)
    }

    /// Whether a peer is believed to lack an entry. O(rows).
    fn lacks_entry(&self, shared: &Shared<S>, rows: &Rows<S>, peer: NodeIndex) -> bool {
        let sum = shared.agreement.sum();
        if shared.agreement.contains(peer) || self.snapshots.is_of(self.delivery(peer).snapshot, sum) {
            return false;
        }
        let assumed = self.assumed_of(shared, peer);
        let vector = shared.peers.vector(peer).unwrap_or(&[]);
        let shown = |id: RowId| vector.get(id.at()).copied().unwrap_or(0);
        let all = shared.peers.lacks_dormant(peer);
        rows.awake(all).any(|(id, row)| row.frontier > shown(id) && row.frontier > assumed.frontier(peer, id, row))
    }

    fn assumed_of(&self, shared: &Shared<S>, peer: NodeIndex) -> Assumed<'_> {
        Assumed {
            frontiers: self.snapshots.frontiers(),
            at: self.snapshots.place(self.delivery(peer).snapshot),
            epoch: shared.epoch(peer),
            refuses: self.delivery(peer).unfit,
        }
    }

    /// A new session asks random peers that do not agree with it for what it lacks, at growing intervals, until it is
    /// settled. It does not ask while it is in touch with its relay, which knows of it and sends what it lacks, nor
    /// while it sends random digests, which ask as well.
    fn ask_anybody(&mut self, shared: &mut Shared<S>, now: Instant) {
        self.ask_at = NEVER;
        if shared.is_settled() {
            return;
        }
        if !self.is_in_touch(now) && self.watch.digest_at == NEVER && shared.source(now).is_none() {
            let mut draw = Draw::default();
            while let Some(peer) = shared.draw(&mut draw) {
                if !shared.agreement.contains(peer) {
                    reached(Rare::AsksAgain, self.ask_pause_us > FIRST_ASK_US);
                    Self::write(shared, peer, Want::Gap);
                    break;
                }
            }
            self.ask_pause_us = (2 * self.ask_pause_us).min(LONGEST_US);
        }
        self.ask_at = after(now, self.ask_pause_us);
    }

    /// Whether this node exchanges messages with its relay, or is about to; for a root, with any peer.
    fn is_in_touch(&self, now: Instant) -> bool {
        // A peer that has nothing else to say answers within the time for an acknowledgement.
        let lately =
            |delivery: &Delivery| delivery.heard_ord > 0 && since(now, delivery.heard_at) <= 2 * self.acknowledged_us();
        if self.is_root() {
            return self.flush.at != NEVER || self.deliveries.all().any(lately);
        }
        self.uplink.slot != NEVER || lately(self.delivery(self.relay))
    }

    /// The part of the header of a message to a peer that is about messages.
    fn control(&self, to: NodeIndex, now: Instant) -> Control {
        let delivery = self.delivery(to);
        let next_flush = self.flush.last.map_or(NEVER, |last| after(last, self.interval_us));
        let flush_ms = u32::try_from(since(next_flush, now).saturating_add(500) / 1_000).unwrap_or(u32::MAX);
        Control {
            ord: delivery.next_ord(),
            echoed: delivery.echo(now),
            relay: Some(self.relay),
            flush_ms: delivery.flushed.then_some(flush_ms),
            stable: self.quiet.stable && self.is_target(to),
            random: delivery.random,
            turn: self.turn,
        }
    }

    fn timers(&self) -> [Instant; 8] {
        [
            self.look_at,
            self.deliveries_at,
            self.ask_at,
            self.uplink.slot,
            self.flush.at,
            self.watch.probe_at,
            self.watch.digest_at,
            self.quiet.ask_at,
        ]
    }
}

impl<S: Storage> Policy<S> for Relay<S> {
    fn start(&mut self, shared: &mut Shared<S>, began: Began, now: Instant) {
        self.reconfigured(shared, now);
        if !shared.has_peers() {
            return;
        }
        self.no_longer_stable(now);
        self.ask_at = if began == Began::ByItself { now } else { after(now, FIRST_ASK_US) };
        if began == Began::Replaced {
            self.changed(shared, now);
        }
    }

    fn reconfigured(&mut self, shared: &Shared<S>, now: Instant) {
        self.pace(shared, now);
        let latest = after(now, self.interval_us);
        for timer in [&mut self.uplink.slot, &mut self.flush.at] {
            if *timer != NEVER {
                *timer = latest.min(*timer);
            }
        }
    }

    #[inline]
    fn news(&mut self, shared: &mut Shared<S>, _: Lane, _: DotRange, now: Instant) {
        if self.is_adapted {
            self.count_load(shared, now);
        }
        // If the strategy is to look already, nothing is left to arrange.
        let arranged = !self.quiet.stable && now <= self.quiet.last_change && self.look_at != NEVER;
        if !arranged && shared.has_peers() {
            self.changed(shared, now);
        }
    }

    fn received(&mut self, shared: &mut Shared<S>, observed: Observed, rows: &Rows<S>, now: Instant) {
        if !self.keeps(Rule::Asking) {
            self.ask_at = NEVER;
        }
        if observed.news && observed.truncated {
            shared.handed_over(observed.from, now);
        }
        if observed.newest {
            let unfit = observed.refuses && self.keeps(Rule::FitRelay);
            self.delivery_mut(observed.from).unfit = unfit;
        }
        self.clear_suspicion(shared, observed.from, now);
        self.hear_control(shared, &observed, rows, now);
        // The relay is chosen before the message is read further: its word `stable` counts only from the relay.
        self.choose_relay(shared, now);
        self.hear_data(&observed, now);
        self.hear_stable(shared, &observed);
        self.hear_gaps(shared, &observed, rows, now);
        self.hear_questions(shared, &observed, now);
        self.look(shared, rows, now);
    }

    fn view_changed(&mut self, shared: &mut Shared<S>, member: NodeIndex, now: Instant) {
        if member == shared.me() {
            // Echoes that were meant for the session before do not count any more.
            self.deliveries.all_mut().for_each(Delivery::forget_echoes);
            self.changed(shared, now);
        } else {
            if let Some(delivery) = self.deliveries.find_mut(member) {
                delivery.reborn();
            }
            self.flush.dirty = true;
            self.uplink.dirty = true;
            self.no_longer_stable(now);
        }
        self.look_at = now;
    }

    #[inline]
    fn next_timeout(&self) -> Option<Wakeup> {
        let at = self.timers().into_iter().min().filter(|at| *at != NEVER && !self.finished)?;
        Some(Wakeup { at, why: Timer::Relay })
    }

    #[inline]
    fn is_due(&self, now: Instant) -> bool {
        !self.finished && self.timers().into_iter().any(|at| at <= now)
    }

    fn timeout(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        if self.deliveries_at <= now {
            self.deliveries_due(shared, rows, now);
        }
        if self.ask_at <= now {
            self.ask_anybody(shared, now);
        }
        if self.watch.probe_at <= now {
            self.probe(shared, now);
        }
        if self.watch.digest_at <= now {
            self.random_digest(shared, now);
        }
        if self.quiet.ask_at <= now {
            self.ask_for_silence(shared, now);
        }
        self.look(shared, rows, now);
    }

    fn settle(&mut self, shared: &Shared<S>) -> bool {
        shared.is_settled()
    }

    fn round_now(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) -> (u64, u64) {
        let mut chosen = 0;
        let mut sent = 0;
        for at in 0..self.members() {
            let Some(peer) = self.peer(at) else { continue };
            if self.is_target(peer) || peer == self.relay {
                chosen += 1;
                sent += u64::from(self.lacks(shared, rows, peer));
            }
        }
        self.leave_now(shared, rows, now);
        (chosen, sent)
    }

    fn finish(&mut self, shared: &mut Shared<S>, rows: &Rows<S>, now: Instant) {
        // What was sent and not acknowledged may be lost, and nobody will say so.
        for at in 0..self.members() {
            if let Some(peer) = self.peer(at) {
                self.delivery_mut(peer).assume_nothing();
            }
        }
        self.leave_now(shared, rows, now);
        self.finished = true;
    }

    fn patience_us(&self, peer: NodeIndex) -> u64 {
        let path = self.path(peer);
        path.rtt_us() + 2 * path.var_us()
    }

    fn offer(&self, shared: &Shared<S>, to: NodeIndex, now: Instant) -> Offer<'_> {
        Offer { rumors: &[], assumed: Some(self.assumed_of(shared, to)), control: Some(self.control(to, now)) }
    }

    fn sent(&mut self, shared: &mut Shared<S>, sent: Sent, rows: &Rows<S>, now: Instant) {
        let Sent { to, data, delta, full, want, sum, .. } = sent;
        // What a peer refuses is offered again as entries that were lost.
        let full = full || (delta && self.delivery(to).unfit);
        let snapshot = if full { self.snapshots.take(sum, rows, shared.peers.lacks_dormant(to)) } else { 0 };
        let hold_us = if want == Want::Nothing { self.hold_us(to) } else { 0 };
        let deadline = after(now, hold_us + self.path(to).rto_us());
        let watched = self.is_watched(to);
        let told = self.quiet.stable && self.is_target(to);
        let delivery = self.delivery_mut(to);
        delivery.leaves(now);
        delivery.ack_due = NEVER;
        delivery.unanswered = false;
        delivery.flushed = false;
        delivery.random = false;
        delivery.told |= told;
        if full {
            delivery.snapshot = snapshot;
        }
        if data {
            delivery.data_ord = delivery.sent_ord;
            delivery.data_at = now;
        }
        if watched && (data || want != Want::Nothing) && delivery.deadline == NEVER {
            delivery.deadline = deadline;
            delivery.awaited_ord = delivery.sent_ord;
        }
        self.deliveries_at = self.deliveries_at.min(self.delivery(to).deadline);
        if to == self.relay && delta {
            self.uplink.slot = NEVER;
            self.uplink.urgent = false;
            self.uplink.left_at = now;
        }
    }

    fn counts(&self) -> Counts {
        Counts { rounds: self.rounds, forgotten: 0 }
    }
}

#[cfg(test)]
mod tests;
