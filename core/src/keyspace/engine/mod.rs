//! The engine's part of the keyspace: deletion by causal context, deadlines and transactions.
//! `docs/internals/deletion.md` has the rules.
//!
//! A dot that a node has seen and does not store is dead, so tombstones and expired values can be evicted whenever
//! space runs out. A node that may have missed a deletion resynchronizes with a peer.
//!
//! | module | job |
//! |---|---|
//! | `screen` | what happens to a message before it is merged |
//! | `merge`, `send` | what the keyspace adds to merging and sending entries |
//! | `resume` | continues from a log, and converts one of the plain map |
//! | `uptime` | the clock of deadlines, across restarts and suspensions |
//! | `wall_clocks` | the members' wall clocks |
//! | `freeing` | expires, purges and evicts entries |
//! | `check_in` | confirms that all reachable members store what is about to be purged |
//! | `resync` | finds and removes values that were deleted elsewhere |
//! | `handover` | passes deletions on before this node departs |
//! | `probe` | reads and writes the messages of `check_in` and `resync` |
//! | `ranges` | the lists of dots in those messages |
//! | `peers` | the state kept per member |
//! | `transactions` | keeps the entries of a transaction in one message |
//! | `unconfirmed` | the changes of a primary that travel in one message |
//! | `typed` | runs transactions on typed keys |
//! | `holes` | the dots that were dropped without confirmation |
//! | `inquiry` | asks the members whether holes are dead |
//! | `outages` | establishes which entries an unreachable member cannot have |

mod check_in;
mod freeing;
mod handover;
mod holes;
mod inquiry;
mod merge;
mod outages;
mod peers;
mod probe;
mod ranges;
mod resume;
mod resync;
mod screen;
mod send;
mod transactions;
#[cfg(feature = "alloc")]
mod typed;
mod unconfirmed;
#[cfg(feature = "alloc")]
mod unstaged;
mod uptime;
mod wall_clocks;

use crate::causality::Sum;
use crate::engine::Engine;
use crate::engine::events::Events;
use crate::gossip::{Gossip, Incoming};
use crate::id::NodeIndex;
use crate::journal::Journal;
use crate::replicated::{Product, Replica};
use crate::storage::{Limits, Storage};
use crate::time::{Instant, Now};
use check_in::CheckIn;
use holes::Skips;
use inquiry::Inquiry;
pub(crate) use merge::{ChunkSize, SkipNotes};
use peers::{Peer, Peers};
use probe::Outbox;
use resync::Resync;
pub(crate) use screen::Disposition;
pub(crate) use transactions::Transactions;
#[cfg(feature = "alloc")]
pub(crate) use typed::Untyped;
pub use unconfirmed::Unconfirmed;
pub(crate) use unconfirmed::{text_bytes, text_len};
use uptime::Uptime;
use wall_clocks::WallClocks;

const NEVER: Instant = Instant::from_micros(u64::MAX);
/// Maximum number of entries that one timer step expires or frees. It is below the default capacity of the event queue.
const BATCH_SIZE: usize = 512;
/// A step also ends once its entries have this many bytes of strings, because each string is hashed.
const BATCH_BYTES: usize = 512 << 10;

/// What the sender of a skip knows about its dots.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SkipKind {
    /// Their entries were superseded or deleted.
    #[default]
    Dead,
    /// They are holes of the sender.
    Hole,
}

/// Counters of the keyspace's deletion protocol. They start at 0 with each process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub struct DeletionStats {
    /// Values that reached their deadline.
    pub expired: u64,
    /// Tombstones and hidden entries that were freed early because the store was full.
    pub evicted: u64,
    /// Completed check-ins.
    pub check_ins: u64,
    /// Completed resync passes.
    pub resyncs: u64,
    /// Values that those passes removed.
    pub removed_by_resync: u64,
    /// The current number of records for holes, which are changes that this node has dropped without knowing that they
    /// are dead: one for each evicted key, and one for each block of up to 64 ranges of changes.
    pub holes: u64,
    /// Entries that members returned for holes.
    pub restored: u64,
    /// How often holes lost precision for lack of space. That loses no write, but can undo a deletion.
    pub hole_overflows: u64,
}

/// The state of a node with the keyspace.
#[derive(Clone)]
pub(crate) struct KeyspaceState<S: Storage> {
    peers: Peers<S>,
    outbox: Outbox<S>,
    uptime: Uptime,
    check_in: CheckIn<S>,
    resync: Resync<S>,
    inquiry: Inquiry<S>,
    skips: Skips<S>,
    /// How often a peer has passed on one of its holes.
    received_holes: u64,
    wall_clocks: WallClocks<S>,
    transactions: Transactions<S>,
    unconfirmed: Option<Unconfirmed>,
    /// See [`ServiceApi::order_all_rows`](crate::ServiceApi::order_all_rows).
    orders_all_rows: bool,
    /// See [`ServiceApi::written_bytes`](crate::ServiceApi::written_bytes).
    written_bytes: usize,
    /// See [`ServiceApi::skip_staging`](crate::ServiceApi::skip_staging).
    #[cfg(feature = "alloc")]
    may_skip_staging: bool,
    /// See [`ServiceApi::limit_entries`](crate::ServiceApi::limit_entries).
    pub(crate) allowed_bytes: usize,
    pub(crate) needed_bytes: usize,
    /// When a departure has to be advanced, because a handover request is due or was answered.
    handover_at: Instant,
    /// See [`Engine::try_adopt_keyspace_parts`].
    adopts_parts: Option<bool>,
    /// The timers have been stopped.
    is_finished: bool,
    /// When [`Context::run_timers`] is due.
    wake_at: Instant,
    stats: DeletionStats,
}

impl<S: Storage> KeyspaceState<S> {
    /// `tables` are the capacities including the history of rows and names.
    pub(crate) fn new(tables: &Limits) -> Self {
        Self {
            peers: Peers::new(tables),
            outbox: Outbox::new(tables),
            uptime: Uptime::default(),
            check_in: CheckIn::new(tables),
            resync: Resync::new(tables),
            inquiry: Inquiry::new(tables),
            skips: Skips::new(tables),
            received_holes: 0,
            wall_clocks: WallClocks::new(tables),
            transactions: Transactions::new(),
            unconfirmed: None,
            orders_all_rows: false,
            written_bytes: 0,
            #[cfg(feature = "alloc")]
            may_skip_staging: false,
            allowed_bytes: usize::MAX,
            needed_bytes: 0,
            handover_at: NEVER,
            adopts_parts: None,
            is_finished: false,
            wake_at: NEVER,
            stats: DeletionStats::default(),
        }
    }
}

/// The parts of an [`Engine`] that the keyspace's rules work on.
struct Context<'e, S: Product> {
    state: &'e mut KeyspaceState<S>,
    replica: &'e mut Replica<S>,
    gossip: &'e mut Gossip<S>,
    journal: Option<&'e mut Journal<S>>,
    /// `None` if the driver wants no events.
    events: Option<&'e mut Events<S>>,
    now: Instant,
}

impl<S: Product> Context<'_, S> {
    /// Brings the per-member state up to date with the members and their incarnations.
    fn refresh_peers(&mut self) {
        let has_changed = self.state.peers.refresh(&self.replica.causality.members, self.gossip);
        if has_changed {
            self.restart_check_in();
            self.sort_wall_clocks();
            self.save_clocks();
            self.state.resync.wake(self.now);
        }
    }

    /// Whether a peer is known to store exactly this node's state.
    fn agrees(&self, peer: NodeIndex) -> bool {
        self.gossip.is_for_digest(self.replica.sum().short()) && self.gossip.agreement().contains(peer)
    }

    /// Whether all members are known to store exactly this node's state.
    fn is_settled(&self) -> bool {
        self.gossip.is_for_digest(self.replica.sum().short()) && self.gossip.agreement().is_complete()
    }

    /// Computes when the next timer is due. O(1).
    fn schedule(&mut self) {
        // A batch that leaves work is due again immediately. The millisecond lets inputs run between two batches.
        let soonest = self.now.plus_ms(1);
        let passes = self.state.resync.wake_at().min(self.state.inquiry.wake_at());
        let freeing = self.next_expiry().min(self.next_purge()).min(self.next_closing());
        let due = passes.min(freeing).min(self.next_check_in()).min(self.state.handover_at);

        // A timer that is about to fire is kept, or a steady stream of inputs would postpone it forever.
        if self.state.wake_at > soonest {
            self.state.wake_at = due.max(soonest);
        }
    }

    fn run_timers(&mut self) {
        // This comes first, or a round could end without a new member, or with the confirmation of a dead process.
        self.refresh_peers();

        let before = self.replica.sum();
        self.advance_check_in();
        let awaits_renewals = self.wait_for_renewals();
        if !awaits_renewals {
            self.expire();
        }

        self.advance_resync();
        self.advance_inquiry();
        self.close_dead_holes();
        self.purge();
        self.free_reserve();

        // Expiry and resync passes change the state without a dot, so gossip would not notice.
        if self.replica.sum() != before {
            self.gossip.handle_state_change(self.now);
        }

        self.state.wake_at = NEVER;
        self.state.handover_at = NEVER;
        self.schedule();
    }
}

impl<S: Product> Engine<S> {
    #[inline]
    fn context(&mut self, now: Instant) -> Option<Context<'_, S>> {
        Some(Context {
            state: self.keyspace.as_deref_mut()?,
            replica: &mut self.replica,
            gossip: &mut self.gossip,
            journal: self.journal.as_deref_mut(),
            events: self.config.events.then_some(&mut self.events),
            now,
        })
    }

    /// Called after each input of a node with the keyspace.
    #[inline(never)]
    pub(crate) fn end_keyspace_input(&mut self, now: Now) {
        if let Some(mut cx) = self.context(now.at) {
            cx.schedule();
        }
    }

    /// Runs the keyspace's timers, if they are due. They can remove values, so the caller must first send all replies
    /// that could refer to one.
    pub(crate) fn run_keyspace_timers(&mut self, now: Now) {
        let Some(mut cx) = self.context(now.at) else { return };
        if now.at < cx.state.wake_at || cx.state.is_finished {
            return;
        }

        cx.run_timers();
        self.advance_departure(now.at);
        self.check_convergence();
    }

    pub(crate) fn next_keyspace_timer(&self) -> Option<Instant> {
        self.keyspace.as_deref().filter(|state| !state.is_finished && state.wake_at != NEVER).map(|state| state.wake_at)
    }

    pub(crate) fn stop_keyspace_timers(&mut self) {
        if let Some(state) = self.keyspace.as_deref_mut() {
            state.is_finished = true;
        }
    }

    /// Compares the sender's digest, `theirs`, with this node's, and forbids a repair unless a resync pass has failed
    /// to remove the difference. Called after the entries of a gossip message were merged.
    pub(crate) fn compare_keyspace_with_peer(&mut self, incoming: &mut Incoming, theirs: Option<Sum>, now: Instant) {
        let Some(mut cx) = self.context(now) else { return };
        let Some(theirs) = theirs else { return };
        cx.check_renewals(incoming.from(), theirs.vector);

        let may_repair = cx.compare(incoming.from(), theirs, incoming.is_behind());
        if !may_repair {
            incoming.forbid_repair();
        }
    }

    /// Called after a message with new skips that leaves this node behind its sender.
    pub(crate) fn distrust_keyspace_confirmation(&mut self, from: NodeIndex, now: Instant) {
        if let Some(mut cx) = self.context(now) {
            cx.distrust_confirmation(from);
        }
    }

    /// Called after gossip has processed a peer's message, which may have let this node catch up with the peer.
    pub(crate) fn end_keyspace_message(&mut self, from: NodeIndex, now: Now) {
        if let Some(mut cx) = self.context(now.at) {
            cx.note_caught_up(from);
        }
    }

    /// Whether the resync pass and the inquiry that this node needs in order to catch up with a peer have completed.
    pub(crate) fn is_keyspace_synced_with(&self, peer: NodeIndex) -> bool {
        let Some(state) = self.keyspace.as_deref() else { return false };
        let has_holes = state.inquiry.is_pending(&self.replica.store.map);
        let is_restored = |peer: &Peer| !has_holes || state.inquiry.has_completed(peer.required_inquiry);
        state.peers.get(peer).is_some_and(|peer| state.resync.is_synced(peer) && is_restored(peer))
    }

    /// Whether this node may store values that were deleted, until a resync pass removes them.
    pub(crate) fn needs_resync(&self) -> bool {
        self.keyspace.as_deref().is_some_and(|state| state.resync.has_open_task(state.peers.all()))
    }

    /// Whether this node may keep adding to counter parts that it wrote before its restart. The disk may be an old copy
    /// with outdated totals, so this is safe only after the node has caught up with every member.
    pub(crate) fn try_adopt_keyspace_parts(&mut self, now: Instant) -> bool {
        if let Some(decided) = self.keyspace.as_deref().and_then(|state| state.adopts_parts) {
            return decided;
        }

        let me = self.me();
        let ranks = self.replica.causality.members.ranks();
        let is_safe = self.journal.is_some()
            && ranks.iter().all(|peer| peer == me || self.has_caught_up(peer) || self.standing(peer, now).agrees);
        if is_safe && let Some(state) = self.keyspace.as_deref_mut() {
            state.adopts_parts = Some(true);
        }
        is_safe
    }

    /// Stops adding to counter parts from before the restart. Called when another process may be using this node's
    /// name, because that process could add to the same parts.
    pub(crate) fn stop_adopting_keyspace_parts(&mut self) {
        if let Some(state) = self.keyspace.as_deref_mut() {
            state.adopts_parts = Some(false);
        }
    }

    pub(in crate::keyspace) fn deletion_stats(&self) -> DeletionStats {
        let (holes, hole_overflows) = self.replica.store.map.hole_counts();
        DeletionStats { holes, hole_overflows, ..self.keyspace.as_deref().map_or_default(|state| state.stats) }
    }
}
