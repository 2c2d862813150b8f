//! A member without its clients: the state that it holds, what it knows of its peers, and the order in which each input passes through both.
//!
//! | input or output | function | what it does |
//! |---|---|---|
//! | a change of this node | `Engine::change`; for a client's request `Replica::apply`, then `Engine::made` | it is merged or, with a disk, staged; gossip and events learn of it |
//! | a message of a peer | `Engine::receive` | its entries are merged, and gossip learns what it shows |
//! | a message to a peer | `Engine::write` | it is made from the state as it is now |
//! | a batch for the disk | `Engine::write_batch` | it has what the disk lacks |
//! | a batch is durable | `Engine::handle_persisted` | its changes become part of the state |
//! | a timer | `Engine::handle_timeout` | what is due happens once |
//!
//! This module knows no requests and no replies: `service` stands above it. A change that waits for the disk has an *index* in the log, as in
//! any replicated log. Whoever waits for a change waits until `Engine::commit_index` has reached its index.

mod events;
mod full_tables;
mod interop;
mod level0;
mod level1;
mod members;
mod merge;
mod named;
#[cfg(feature = "alloc")]
mod owned;
mod persist;
mod reads;
mod receive;
mod send;

use rand_core::SeedableRng;
use rand_xorshift::XorShiftRng;

use crate::causality::{Entry, HybridClock, Tag};
use crate::config::{Config, Options};
use crate::gossip::{DotRange, Gossip};
use crate::id::{NodeIndex, Value, hash_bytes, json_len, mix2};
use crate::journal::Journal;
use crate::output::{Timer, Wakeup};
use crate::rare::{Rare, reached};
use crate::replicated::{Change, Expiring, Made, Product, Refused, Replica, Store, forgotten_session};
use crate::stats::{Standing, Stats};
use crate::storage::{Capacities, Limits, Part as _, Scratch as _, Text};
use crate::time::{Instant, Now};
use crate::wire::gossip::size::can_travel;

pub use events::Event;
use events::{Events, Queued};
use full_tables::FullTables;
pub use level0::Expiry;
use level1::Level1;
pub use level1::{DeletionStats, FEATURE_LEVEL_MAX};
use members::Departure;
#[cfg(feature = "alloc")]
pub use owned::OwnedEvent;
pub use reads::StaleReads;
pub(crate) use receive::Stranger;

/// A larger session waits for the batch that is being written, and is tried again after this time, in milliseconds.
const BATCH_MS: u64 = 10;

/// See the module.
#[derive(Clone)]
pub struct Engine<S: Product> {
    pub(crate) config: Config,
    pub(crate) limits: Capacities<S>,
    /// State, members and version vector.
    pub(crate) replica: Replica<S>,
    /// What is known of the peers, and who is sent what, and when.
    pub(crate) gossip: Gossip<S>,
    /// What the disk has and lacks; `None` without a disk.
    pub(crate) journal: Option<S::Durable<Journal<S>>>,
    pub(crate) stats: Stats,
    pub(crate) full_tables: FullTables,
    /// Reads of the store; `None` where nobody reads.
    pub(crate) reads: Option<S::Clients<StaleReads<S>>>,
    /// For the strings of the message that is read.
    pub(crate) scratch: S::Scratch,
    events: Events<S>,
    departure: Departure<S>,
    /// The tag of the first entry that a peer has brought.
    first_tag: Option<Tag>,
    /// Whether all members were known to hold this state when that was last looked at.
    settled: bool,
    /// See [`Options::adaptive_interval`].
    adaptive_interval: bool,
    /// See [`Options::tells_deletions`].
    tells_deletions: bool,
    /// See [`Options::raw_events`].
    raw_events: bool,
    /// Present if the options allow feature level 1.
    level1: Option<S::Chosen<Level1<S>>>,
    /// Keys that expire at feature level 0; `None` on fixed storage and at level 1.
    expiry: Option<S::Chosen<Expiry<S>>>,
    /// Until when rows that an archive has replaced are ignored.
    ignores_until: Option<S::Chosen<Instant>>,
}

names_itself!(impl[S: Product] Engine<S>, "Engine");

impl<S: Product> Engine<S> {
    /// That of a member of no cluster, whose tables are empty: nothing of them goes over the stack.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(crate) fn unfilled(limits: &Limits) -> Self {
        Self {
            replica: Replica::unfilled(limits),
            gossip: Gossip::unfilled(0, NodeIndex(0), limits, XorShiftRng::from_seed([1; 16]), 0),
            reads: S::Clients::new(StaleReads::unfilled(limits)),
            scratch: S::Scratch::with_limits(limits),
            events: Events::unfilled(limits),
            stats: Stats::default(),
            full_tables: FullTables::default(),
            journal: None,
            departure: Departure::default(),
            first_tag: None,
            settled: false,
            adaptive_interval: false,
            tells_deletions: false,
            raw_events: false,
            level1: None,
            expiry: None,
            ignores_until: None,
            config: Config::default(),
            limits: Capacities::new(limits),
        }
    }

    /// Fills the tables that are never empty, in place.
    pub(crate) fn fill(&mut self, options: Options) {
        let Options { config, adaptive_interval, tells_deletions, raw_events, .. } = options;
        self.expiry = S::Chosen::new(Expiry::new(&self.limits));
        let tables = *self.limits;
        if S::ADJUSTABLE && options.feature_level > 0 {
            self.level1 = S::Chosen::new(Level1::new(&tables));
            self.limits = Capacities::new(&options.limits.unwrap_or(S::LIMITS));
        }
        self.raw_events = raw_events;
        self.replica.causality.clock = HybridClock::new(config.max_clock_ahead_ms.saturating_mul(1_000));
        // The seed itself shows in whom this node speaks to.
        self.replica.store.fill(&self.limits, mix2(config.seed, u64::from_be_bytes(*b"hashkeys")));
        if let Some(reads) = self.reads.as_deref_mut() {
            reads.fill(&self.limits);
        }
        if config.events {
            self.events.fill(&self.limits);
        }
        if config.durable {
            self.replica.stage_changes(&self.limits);
            self.journal = S::Durable::new(Journal::new(&tables));
        }
        (self.config, self.adaptive_interval, self.tells_deletions) = (config, adaptive_interval, tells_deletions);
    }

    /// The capacities of the tables. With feature level 1 they exceed [`Engine::limits`] by the history of the cluster.
    pub(crate) fn table_limits(&self) -> Limits {
        if self.level1.is_some() { self.limits.with_history() } else { *self.limits }
    }

    /// Whether the options allow feature level 1.
    pub(crate) fn supports_level_1(&self) -> bool {
        self.level1.is_some()
    }

    /// The cluster is known: a session begins, in an `epoch` that goes on or in a new one.
    #[cold]
    #[inline(never)]
    pub(crate) fn begin(&mut self, now: Now, epoch: Option<u64>) {
        let limits = &self.table_limits();
        let Self { config, replica, gossip, .. } = self;
        let members = &replica.causality.members;
        let (nodes, me) = (members.listed(), members.me());
        let salt = hash_bytes(members.id(me).as_bytes());
        let rng = XorShiftRng::seed_from_u64(mix2(config.seed ^ salt, config.incarnation));
        *gossip = Gossip::unfilled(nodes, me, limits, rng, config.incarnation);
        gossip.fill(members, now.at);
        let epoch = epoch.unwrap_or(config.incarnation);
        gossip.go_on_in(epoch);
        let begun = replica.begin(epoch);
        debug_assert!(begun.is_ok(), "an empty table has room for a row, and a full one has that of this node");
        gossip.adapt_interval(self.adaptive_interval);
        self.configure(Instant::ZERO);
        self.note_expiring(now.at);
        self.settled = nodes == 1;
    }

    /// The strategy, the fanout and the interval of the configuration are in force from now on.
    pub(crate) fn configure(&mut self, now: Instant) {
        let Self { config, gossip, .. } = self;
        gossip.use_strategy(config.strategy, now);
        gossip.configure(config.fanout, config.gossip_interval_ms, now);
    }

    /// The first message after the cluster was made known: from now on peers may be written to.
    #[inline]
    pub(crate) fn start_if_first(&mut self, now: Now) {
        if !self.gossip.is_started() {
            self.gossip.start(now.at);
        }
    }

    /// Makes a local change. `None` when the state includes it already. An entry that a program made itself has to be one that can travel:
    /// else it would be in the way of all later changes of this node.
    ///
    /// # Errors
    /// Why it cannot be made; nothing changed.
    pub(crate) fn change(&mut self, change: &Change<'_>, now: Instant) -> Result<Option<Made>, Refused> {
        if let Change::Entry(entry) = change
            && Store::<S>::is_own(entry.tag)
            && !can_travel(entry, &self.limits)
        {
            return Err(Refused::Unreadable);
        }
        let made = self.evicting(now, |engine| engine.replica.change(change))?;
        if let Some(made) = made {
            self.made(made, None, now);
        }
        Ok(made)
    }

    /// Writes a key, or deletes it if `value` is `None`. Returns the timestamp in microseconds.
    #[inline]
    pub(crate) fn write_key(&mut self, key: Value<'_>, value: Option<Value<'_>>, now: Instant) -> Result<u64, Refused> {
        let (made, stamp_us) = self.evicting(now, |engine| match value {
            Some(value) => engine.replica.write(key, value),
            None => engine.replica.delete(key),
        })?;
        if let Some(made) = made {
            self.made(made, None, now);
        }
        Ok(stamp_us)
    }

    /// Writes a value that expires. Level 0 rounds the TTL up to seconds. `room` is scratch space for the stored value.
    /// Returns the change and its timestamp in microseconds.
    pub(crate) fn write_with_ttl(
        &mut self,
        key: Value<'_>,
        value: Value<'_>,
        ttl_ms: u64,
        room: &mut impl Text,
        now: Instant,
    ) -> Result<(Option<Made>, u64), Refused> {
        let ttl_ms = if self.is_level_1() { ttl_ms } else { ttl_ms.div_ceil(1_000).saturating_mul(1_000) };
        room.clear();
        // Peers apply their string limit to the stored value, which includes the TTL prefix.
        if !Expiring::new(value, ttl_ms).write(room) || json_len(room.as_str()) > self.limits.text_bytes {
            return Err(Refused::Unreadable);
        }
        let written = self.evicting(now, |engine| engine.replica.write(key, Value::Text(room.as_str())))?;
        if let (Some(made), _) = written {
            self.made(made, None, now);
            self.note_expiring(now);
        }
        Ok(written)
    }

    /// Applies an entry as a local change. The caller passes it on with [`Engine::made`].
    pub(crate) fn apply(&mut self, entry: &Entry<'_>, now: Instant) -> Result<Option<Made>, Refused> {
        self.evicting(now, |engine| engine.replica.apply(entry))
    }

    /// Runs the timers that can remove values. No reply may be waiting, because it could refer to such a value.
    pub(crate) fn expire(&mut self, now: Now) {
        self.delete_expired_keys(now);
        if self.level1.is_some() {
            self.run_level_1_timers(now);
        }
    }

    /// A local change was made. If it was only staged, gossip and events learn of it when it is durable. `source`: the peer that asked for it,
    /// which need not be told.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(crate) fn made(&mut self, made: Made, source: Option<NodeIndex>, now: Instant) {
        if !self.replica.is_staging() {
            self.announce(made, source, now);
        }
    }

    /// A local change is part of the state: the one place from which gossip and events learn of it.
    #[cfg_attr(feature = "fast", inline(always))]
    fn announce(&mut self, made: Made, source: Option<NodeIndex>, now: Instant) {
        self.gossip.news(made.lane, DotRange::dot(made.dot, source), now);
        if self.config.events {
            self.events.push(Queued::Applied(made.dot));
        }
    }

    /// Runs the timers that are due. If changes that waited for the disk were undone, gives the commit index before them.
    #[inline]
    #[must_use = "whoever waits for these changes has to be told"]
    pub(crate) fn handle_timeout(&mut self, now: Now) -> Option<u64> {
        let undone_after = if self.gossip.is_due(now.at) { self.run_timers(now) } else { None };
        if self.replica.store.map.tombstones() > 0 && !self.gossip.has_peers() {
            self.collect_tombstones();
        }
        if self.level1.is_some() {
            self.end_input(now);
        }
        undone_after
    }

    #[inline(never)]
    fn run_timers(&mut self, now: Now) -> Option<u64> {
        let undone_after = self.take_session(now);
        self.gossip.timeout(self.replica.sum().short(), &self.replica.causality.rows, now.at);
        self.go_on_leaving(now.at);
        self.name_unnamed(now.at);
        self.note_settled();
        undone_after
    }

    /// Takes a larger session, and an epoch with it, if that is wanted and its time has come. Changes that wait for the disk have dots of the
    /// epoch before, so they are undone.
    fn take_session(&mut self, now: Now) -> Option<u64> {
        if self.replica.is_being_written() {
            // The changes in the batch have their dots in the present epoch.
            self.gossip.postpone_session(now.at.plus_ms(BATCH_MS));
            return None;
        }
        let epoch = self.gossip.take_session(now.at)?;
        let undone_after = self.undo_staged();
        self.stats.sessions_taken += 1;
        self.stop_adopting_parts();
        reached(Rare::SessionTaken, true);
        if self.replica.take_epoch(epoch).is_err() {
            // No room for a further epoch: the changes that are made now could not be told from others.
            self.replica.over_bound(true);
            // The disk must not be told of an epoch that has no row.
            if let Some(own) = self.replica.own_row() {
                self.gossip.go_on_in(self.replica.causality.rows.get(own).epoch);
            }
        }
        if S::MEMBERS_CHANGE && forgotten_session(self.replica.store.members.number(self.me())).is_some() {
            // It was forgotten, and is a member in this session.
            self.members_changed(now.at);
        }
        undone_after
    }

    /// When [`Engine::handle_timeout`] is to be called.
    pub(crate) fn next_timeout(&self) -> Option<Wakeup> {
        let level_1 = self.next_level_1_timer().map(|at| Wakeup { at, why: Timer::Session });
        Wakeup::earlier(Wakeup::earlier(self.gossip.next_timeout(), self.next_batch()), level_1)
    }

    /// The end: everything that waits for its push is queued for one, and no timer runs any more.
    pub(crate) fn finish(&mut self, now: Now) {
        let sum = self.replica.sum().short();
        self.finish_level_1();
        self.gossip.finish(sum, &self.replica.causality.rows, now.at);
    }

    /// Notes whether all members are known to hold this state, and says so once.
    fn note_settled(&mut self) {
        let sum = self.replica.sum().short();
        let settled = self.gossip.settle(sum);
        if settled && !self.settled {
            self.gossip.settled(&mut self.replica.causality.rows);
            if self.config.events {
                self.events.push(Queued::Settled);
            }
        }
        self.settled = settled;
        self.collect_tombstones();
    }

    /// See [`Member::is_settled`](crate::Member::is_settled).
    pub(crate) fn is_settled(&self) -> bool {
        let sum = self.replica.sum().short();
        self.replica.staged() == 0 && self.gossip.is_about(sum) && self.gossip.agreement().is_complete()
    }

    /// What was counted, and how this node stands.
    pub(crate) fn stats(&self) -> Stats {
        Stats {
            gossip_rounds: self.gossip.rounds(),
            rumors_forgotten: self.gossip.forgotten(),
            members: self.replica.causality.members.len() as u64,
            rows: self.replica.causality.rows.len() as u64,
            tombstones: self.replica.store.map.tombstones() as u64,
            settled: u64::from(self.is_settled()),
            staged: self.replica.staged(),
            ..self.stats
        }
    }

    /// See [`Member::standing`](crate::Member::standing).
    pub(crate) fn standing(&self, member: NodeIndex, now: Instant) -> Standing {
        if member == self.me() {
            return Standing { session: Some(self.gossip.session()), agrees: true, unanswered: 0, heard_ms: Some(0) };
        }
        let (unanswered, heard_at) = self.gossip.last_heard(member);
        let heard_ms = heard_at.map(|at| now.ms_since(at));
        let agrees = self.gossip.is_about(self.replica.sum().short()) && self.gossip.agreement().contains(member);
        Standing { session: self.gossip.session_of(member), agrees, unanswered, heard_ms }
    }

    /// This node among the members.
    pub(crate) fn me(&self) -> NodeIndex {
        self.replica.causality.members.me()
    }

    /// How many of this node's changes every member is known to hold. O(peers).
    pub(crate) fn everybody_has(&mut self) -> u64 {
        let own = self.replica.own_seq();
        self.gossip.everybody_has(self.replica.sum().short(), own)
    }

    /// Does at once what the next round would do: the number of peers chosen, and of messages that will leave.
    pub(crate) fn round_now(&mut self, now: Instant) -> (u64, u64) {
        let Self { replica, gossip, .. } = self;
        gossip.round_now(replica.sum().short(), &replica.causality.rows, now)
    }

    /// How many peers are known to hold this node's state.
    pub(crate) fn peers_that_agree(&mut self) -> u64 {
        self.gossip.peers_that_agree(self.replica.sum().short()) as u64
    }

    /// The tag of the first entry that a peer has brought.
    pub(crate) fn first_tag(&self) -> Option<Tag> {
        self.first_tag
    }
}
