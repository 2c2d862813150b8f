//! Resynchronization: removes values that were deleted while this node could not receive the tombstone.
//!
//! In a *pass* the node lists, page by page, the dots under which it stores values. One peer, the *source*, responds
//! with the dots that it has seen and does not store. The node first catches up with the source, to receive any writes
//! that superseded these values, and then frees the values that remain. A response stays true forever, so lost, late
//! and half-finished passes do no harm.
//!
//! A *task* records that this node may have missed a deletion and needs a pass. Tasks are numbered in order. A
//! finished pass completes the tasks that existed when it started.

use super::peers::{Peer, ResyncState, Stuck, Tasks};
use super::ranges::{Cursor, PAGE_RANGES, Target, find_row, visit_ranges};
use super::{BATCH_SIZE, Context, Engine, NEVER};
use crate::causality::{Dot, Range, Sum};
use crate::header::ProbeKind;
use crate::id::NodeIndex;
use crate::replicated::{Bound, Outcome, Product, Refused, Replicated as _};
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;
use crate::wire::gossip::{Lists, Received};

/// A request is repeated after this time, multiplied by the number of attempts.
pub(super) const RETRY_INTERVAL_MS: u64 = 500;
/// A pass is abandoned after `SILENT_ATTEMPTS` requests without any message from the source, or after `ATTEMPTS_MAX`
/// requests without a response.
const SILENT_ATTEMPTS: u8 = 3;
const ATTEMPTS_MAX: u8 = 10;
/// While catching up with the source: the polling interval, and the timeout after which the page is requested again.
pub(super) const POLL_MS: u64 = 10;
pub(super) const CATCH_UP_TIMEOUT_MS: u64 = 3_000;
/// The pause between two passes, unless readiness or a repair depends on the next one.
const PASS_INTERVAL_MS: u64 = 1_000;
/// The time between two passes with a peer whose entries this node refuses, usually because its store is full.
const FULL_INTERVAL_MS: u64 = 5_000;
/// How long entries are still deferred after a pass that has freed little. The remains of a key can keep their space
/// for a second.
const DEFER_MS: u64 = 2_000;
/// A pass that frees this share of the store shows that deleted values had filled it.
const STALE_SHARE: f64 = 1.0 / 32.0;
/// If a peer's state has differed from this node's for this long, a pass is scheduled as a precaution (a *scrub*).
const SCRUB_AFTER_MS: u64 = 30_000;
/// How long a peer may have the same version vector but a different state before a pass is scheduled.
const STUCK_PASS_AFTER_MS: u64 = 1_500;
/// How long such a mismatch must last before a repair may start. The pass must also have completed.
const STUCK_REPAIR_AFTER_MS: u64 = 4_000;
/// Each second of an interval between passes grows by 1 ms per this many keys, so that passes take a bounded share of
/// the time.
const KEYS_PER_MS: usize = 100;
/// A newcomer receives skips in all past rows. Only this many are remembered, because each is searched for in a digest.
const MISSED_ROWS_MAX: usize = 32;

/// How often a request of a pass or an inquiry was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempts {
    pub(super) sent: u8,
    /// The attempts since the last message of any kind from the receiver.
    silent: u8,
}

impl Attempts {
    pub(super) const NONE: Self = Self { sent: 0, silent: 0 };

    pub(super) const fn plus_one(self) -> Self {
        Self { sent: self.sent + 1, silent: self.silent + 1 }
    }

    pub(super) const fn note_heard(&mut self) {
        self.silent = 0;
    }

    pub(super) const fn are_exhausted(self) -> bool {
        self.silent >= SILENT_ATTEMPTS || self.sent >= ATTEMPTS_MAX
    }
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// Waiting for the response to request `id`.
    Asking { id: u32, attempts: Attempts },
    /// Waiting for the dots that the source had when it responded.
    CatchingUp { until: Instant },
    /// Freeing the values in the dead ranges, from this index on.
    Freeing { next: usize },
}

#[derive(Clone, Copy, Debug)]
struct Pass {
    source: NodeIndex,
    /// The latest task at the start of the pass.
    completes: u64,
    phase: Phase,
    cursor: Cursor,
    /// Where the page after this one starts.
    next: Cursor,
    /// This node refuses the source's entries, so the pass frees dead values without catching up first.
    is_full: bool,
    /// True while no response has shown that the source has tasks of its own, or has yet to record this node's.
    is_clean: bool,
    /// The share of the store that the pass has freed.
    freed: f64,
}

#[derive(Clone)]
pub(super) struct Resync<S: Storage> {
    /// The number of the latest task.
    latest: u64,
    /// `due` is the latest task that is not tied to one peer. Those up to `completed` were finished by a pass with a
    /// source that had no tasks, or by convergence.
    due: u64,
    completed: u64,
    /// For each row, the last skipped dot that has caused a pending task.
    missed: S::Changing<Dot>,
    pass: Option<Pass>,
    /// The dead ranges in the last response, and the frontiers that this node must reach before it frees them.
    dead: S::Changing<Range>,
    target: Target<S>,
    /// The index of the peer that is considered first for the next pass.
    turn: usize,
    next_pass_at: Instant,
    next_scrub_at: Instant,
    wake_at: Instant,
}

impl<S: Storage> Resync<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            latest: 0,
            due: 0,
            completed: 0,
            missed: S::Changing::with_limit(MISSED_ROWS_MAX),
            pass: None,
            dead: S::Changing::with_limit(PAGE_RANGES),
            target: Target::new(limits),
            turn: 0,
            next_pass_at: Instant::ZERO,
            next_scrub_at: Instant::ZERO,
            wake_at: NEVER,
        }
    }

    pub(super) fn wake_at(&self) -> Instant {
        self.wake_at
    }

    /// Schedules a check for due passes after tasks or peers have changed. A running pass keeps its own timer.
    pub(super) fn wake(&mut self, now: Instant) {
        if self.pass.is_none() {
            self.wake_at = now;
        }
    }

    pub(super) fn add_task(&mut self, with_peer: &mut ResyncState, now: Instant) {
        self.latest += 1;
        with_peer.due = self.latest;
        self.wake(now);
    }

    /// Records a task that is not tied to one peer. One pass completes it if the source has no tasks of its own.
    /// Otherwise a pass with every reachable peer is needed.
    pub(super) fn add_task_for_any_peer(&mut self, now: Instant) {
        self.latest += 1;
        self.due = self.latest;
        self.wake(now);
    }

    fn is_completed(&self, with_peer: &ResyncState, tasks: Tasks) -> bool {
        with_peer.completed >= tasks.with_peer && with_peer.completed.max(self.completed) >= tasks.with_any
    }

    fn latest_tasks(&self, with_peer: &ResyncState) -> Tasks {
        Tasks { with_peer: with_peer.due, with_any: self.due }
    }

    fn is_pending(&self, with_peer: &ResyncState) -> bool {
        with_peer.is_reachable && !self.is_completed(with_peer, self.latest_tasks(with_peer))
    }

    /// Whether a pass with some peer is outstanding, even if that peer does not respond.
    pub(super) fn has_open_task(&self, peers: &[Peer]) -> bool {
        peers.iter().any(|peer| !self.is_completed(&peer.resync, self.latest_tasks(&peer.resync)))
    }

    /// When the next pass with a peer is due, but not before `now`. `None` if none is needed.
    fn pass_due_at(&self, peer: &Peer, now: Instant) -> Option<Instant> {
        let delays_repair = peer.repair.is_some_and(|repair| peer.resync.completed < repair.task);
        let delays_readiness = peer.resync.required.is_some() && !self.is_synced(peer);
        let task_at = if delays_repair || delays_readiness { now } else { self.next_pass_at };

        let for_task = self.is_pending(&peer.resync).then_some(task_at);
        let for_space = if peer.resync.is_reachable { peer.resync.full_pass_at } else { None };
        let earliest = for_task.into_iter().chain(for_space).min()?;
        Some(earliest.max(now))
    }

    /// Whether this node has completed the tasks that it had when it caught up with `peer`.
    pub(super) fn is_synced(&self, peer: &Peer) -> bool {
        peer.resync.required.is_some_and(|required| self.is_completed(&peer.resync, required))
    }

    /// The page that request `id` has to list; `None` if the request is obsolete.
    pub(super) fn cursor(&self, id: u32) -> Option<Cursor> {
        let pass = self.pass?;
        matches!(pass.phase, Phase::Asking { id: open, .. } if open == id).then_some(pass.cursor)
    }

    /// Records that the request just written lists the dots before `next`.
    pub(super) fn note_listed(&mut self, next: Cursor) {
        if let Some(pass) = &mut self.pass {
            pass.next = next;
        }
    }
}

impl<S: Product> Context<'_, S> {
    /// Scales an interval with the size of the store: see [`KEYS_PER_MS`].
    fn interval_ms(&self, base_ms: u64) -> u64 {
        base_ms + (self.replica.store.map.len() / KEYS_PER_MS) as u64 * (base_ms / PASS_INTERVAL_MS)
    }

    /// Whether this node may itself store values that were deleted.
    pub(super) fn needs_resync(&self) -> bool {
        self.state.peers.all().iter().any(|peer| self.state.resync.is_pending(&peer.resync))
    }

    /// The latest task that an equal digest completes. A digest omits hidden values, which a renewal can make visible
    /// again.
    fn completed_by_digest(&self) -> u64 {
        if self.replica.store.map.hidden() == 0 { self.state.resync.latest } else { 0 }
    }

    /// Marks a peer as reachable after a message from it.
    pub(super) fn note_heard(&mut self, from: NodeIndex) {
        self.note_reachable(from);
        self.state.inquiry.note_heard(from);

        let resync = &mut self.state.resync;
        if let Some(peer) = self.state.peers.get_mut(from)
            && !peer.resync.is_reachable
        {
            peer.resync.is_reachable = true;
            resync.wake(self.now);
        }
        if let Some(pass) = &mut resync.pass
            && pass.source == from
            && let Phase::Asking { attempts, .. } = &mut pass.phase
        {
            attempts.note_heard();
        }
    }

    /// Compares a peer's digest with this node's after its entries were merged. Returns whether a repair may start.
    pub(super) fn compare(&mut self, from: NodeIndex, theirs: Sum, is_behind: bool) -> bool {
        let now = self.now;
        let ours = self.replica.sum();
        let scrub_ms = self.interval_ms(SCRUB_AFTER_MS);
        let completed = self.completed_by_digest();
        let resync = &mut self.state.resync;
        let Some(with_peer) = self.state.peers.get_mut(from).map(|peer| &mut peer.resync) else { return false };

        if !is_behind {
            with_peer.full_pass_at = None;
        }
        if theirs == ours {
            with_peer.completed = with_peer.completed.max(completed);
            with_peer.differs_since = None;
            with_peer.stuck = None;
            return false;
        }

        // A node that has evicted a tombstone can accept an older concurrent write that other nodes reject. No message
        // reports this, so a lasting difference triggers a pass.
        let differs_since = *with_peer.differs_since.get_or_insert(now);
        if now.ms_since(differs_since) >= scrub_ms && resync.next_scrub_at <= now {
            with_peer.differs_since = None;
            resync.next_scrub_at = now.plus_ms(scrub_ms);
            resync.add_task(with_peer, now);
        }

        if theirs.vector != ours.vector {
            with_peer.stuck = None;
            return false;
        }

        // With equal vectors, gossip has nothing to send. A pass is tried first, because the usual cause is a missed
        // deletion. A repair would send the whole state, and could not remove the value.
        let mut stuck =
            with_peer.stuck.filter(|stuck| stuck.sum == ours).unwrap_or(Stuck { sum: ours, since: now, task: None });
        if stuck.task.is_none() && now.ms_since(stuck.since) >= STUCK_PASS_AFTER_MS {
            resync.add_task(with_peer, now);
            stuck.task = Some(with_peer.due);
        }
        with_peer.stuck = Some(stuck);

        let has_completed_pass = stuck.task.is_some_and(|task| with_peer.completed >= task);
        has_completed_pass && now.ms_since(stuck.since) >= STUCK_REPAIR_AFTER_MS
    }

    /// Once this node has caught up with a peer, records what has to complete before the node is ready.
    /// Later tasks do not count, or a node under constant deletions might never be ready.
    pub(super) fn note_caught_up(&mut self, from: NodeIndex) {
        let inquiry =
            if self.state.inquiry.is_pending(&self.replica.store.map) { self.state.inquiry.next_number() } else { 0 };
        let resync = &mut self.state.resync;
        if let Some(peer) = self.state.peers.get_mut(from)
            && peer.resync.required.is_none()
            && self.gossip.has_caught_up(from)
        {
            peer.resync.required = Some(resync.latest_tasks(&peer.resync));
            peer.required_inquiry = inquiry;
            resync.wake(self.now);
        }
    }

    pub(super) fn advance_resync(&mut self) {
        if self.state.resync.wake_at > self.now {
            return;
        }

        if let Some(pass) = self.state.resync.pass.take() {
            self.state.resync.pass = self.advance_pass(pass);
        }
        if self.state.resync.pass.is_none() {
            self.start_pass();
        }
    }

    /// Completes the tasks with the peers that are known to have this node's digest.
    fn complete_tasks_by_agreement(&mut self) {
        let completed = self.completed_by_digest();
        for at in 0..self.state.peers.all().len() {
            if self.agrees(self.state.peers.all()[at].node) {
                let with_peer = &mut self.state.peers.all_mut()[at].resync;
                with_peer.completed = with_peer.completed.max(completed);
                with_peer.full_pass_at = None;
            }
        }

        if self.is_settled() {
            self.state.resync.completed = self.state.resync.completed.max(completed);
        }
        if self.state.resync.completed == self.state.resync.latest {
            self.state.resync.missed.clear();
        }
    }

    /// Starts the most urgent pass that is due, or sets the timer for it.
    fn start_pass(&mut self) {
        self.complete_tasks_by_agreement();

        // Among the passes that are due, one for a full store comes first. Otherwise the peers take turns.
        let resync = &mut self.state.resync;
        let peers = self.state.peers.all();
        let in_turn = (0..peers.len()).map(|step| (resync.turn + step) % peers.len());
        let first = in_turn
            .filter_map(|at| Some((resync.pass_due_at(&peers[at], self.now)?, at)))
            .min_by_key(|(due, at)| (*due, !peers[*at].resync.is_full_pass_due(self.now)));
        resync.wake_at = first.map_or(NEVER, |(due, _)| due);
        let Some((_, at)) = first.filter(|(due, _)| *due <= self.now) else { return };
        resync.turn = at + 1;

        // A full node cannot catch up, so its pass omits `Cursor::Start`. A deleted value can then still arrive behind
        // the cursor, so the pass is not clean: it completes no task with other peers.
        let is_full = peers[at].resync.full_pass_at.is_some();
        let cursor = if is_full { Cursor::FIRST } else { Cursor::Start };
        let pass = Pass {
            source: peers[at].node,
            completes: resync.latest,
            // The request replaces this phase.
            phase: Phase::Freeing { next: 0 },
            cursor,
            next: cursor,
            is_full,
            is_clean: !is_full,
            freed: 0.0,
        };
        self.state.resync.pass = Some(self.request_page(pass, Attempts::NONE));
    }

    fn request_page(&mut self, pass: Pass, earlier: Attempts) -> Pass {
        // Each attempt has its own id, because it lists the dots again, and `pass.next` is the end of the latest list.
        let id = self.state.outbox.next_id(self.gossip.incarnation());
        self.state.outbox.push(pass.source, ProbeKind::Holdings, id);

        let attempts = earlier.plus_one();
        self.state.resync.wake_at = self.now.plus_ms(RETRY_INTERVAL_MS * u64::from(attempts.sent));
        Pass { phase: Phase::Asking { id, attempts }, ..pass }
    }

    /// Takes the next step of a pass whose timer has fired. Returns `None` when it is over, or its source has departed.
    fn advance_pass(&mut self, mut pass: Pass) -> Option<Pass> {
        let with_peer = &mut self.state.peers.get_mut(pass.source)?.resync;
        if with_peer.completed >= pass.completes && !pass.is_full {
            // The source has shown an equal digest meanwhile.
            return None;
        }

        match pass.phase {
            // A full node can neither catch up nor learn new rows, so this pass yields to one that does not wait.
            Phase::Asking { .. } | Phase::CatchingUp { .. } if !pass.is_full && with_peer.full_pass_at.is_some() => {
                None
            }
            Phase::Asking { attempts, .. } if attempts.are_exhausted() => {
                with_peer.is_reachable = false;
                None
            }
            Phase::Asking { attempts, .. } => Some(self.request_page(pass, attempts)),
            Phase::CatchingUp { .. } if self.state.resync.target.is_reached(&self.replica.causality.rows) => {
                self.advance_pass(Pass { phase: Phase::Freeing { next: 0 }, ..pass })
            }
            Phase::CatchingUp { until } if until <= self.now => {
                // The missing dots may be those of another peer, which this node refuses.
                let is_full = self.state.peers.all().iter().any(|peer| peer.resync.is_full_pass_due(self.now));
                if is_full { None } else { Some(self.request_page(pass, Attempts::NONE)) }
            }
            Phase::CatchingUp { .. } => {
                self.state.resync.wake_at = self.now.plus_ms(POLL_MS);
                Some(pass)
            }
            Phase::Freeing { next } => match self.free_dead(next, &mut pass) {
                Some(next) => Some(Pass { phase: Phase::Freeing { next }, ..pass }),
                None if pass.next == Cursor::End => {
                    self.end_pass(&pass);
                    None
                }
                None => Some(self.request_page(Pass { cursor: pass.next, ..pass }, Attempts::NONE)),
            },
        }
    }

    /// Frees a batch of values in the dead ranges. Returns the range to continue with, if any.
    fn free_dead(&mut self, mut next: usize, pass: &mut Pass) -> Option<usize> {
        self.state.resync.wake_at = self.now;
        let free_text_bytes = self.replica.store.map.text_room();
        for _ in 0..BATCH_SIZE {
            if self.has_freed_batch(free_text_bytes) {
                break;
            }

            let Range { row, after, last } = *self.state.resync.dead.get(next)?;
            let map = &self.replica.store.map;
            let Some(at) = map.seek(row, after).filter(|at| map.seq(*at) <= last) else {
                next += 1;
                continue;
            };
            let seq = map.seq(at);

            // A value above the floor was not deleted. It was overwritten, and the new write was lost with its author.
            // Keep the value; a repair will restore it on the source. A full node has not caught up, so the new write
            // may just be one that it refuses. It frees the value, or it might never have space for that write.
            let is_dead = map.written(at.slot).is_some_and(|(_, stamp_us)| {
                map.has_value(at.slot) && (pass.is_full || stamp_us <= map.watermark().stamp_us)
            });
            if is_dead {
                let live_before = map.live_fraction();
                let is_freed = self.free(at.slot);
                if !is_freed {
                    self.state.resync.wake_at = self.now.plus_ms(POLL_MS);
                    break;
                }
                pass.freed += live_before - self.replica.store.map.live_fraction();
                self.state.stats.removed_by_resync += 1;
            }
            self.state.resync.dead[next].after = seq;
        }
        Some(next)
    }

    fn end_pass(&mut self, pass: &Pass) {
        let pause_ms = self.interval_ms(PASS_INTERVAL_MS);
        let full_ms = self.interval_ms(FULL_INTERVAL_MS);

        let resync = &mut self.state.resync;
        if let Some(with_peer) = self.state.peers.get_mut(pass.source).map(|peer| &mut peer.resync) {
            with_peer.completed = with_peer.completed.max(pass.completes);
            if let Some(full_pass_at) = &mut with_peer.full_pass_at {
                *full_pass_at = self.now.plus_ms(full_ms);
            }
            with_peer.defers_until = with_peer.defers_until.map(|until| until.min(self.now.plus_ms(DEFER_MS)));
        }
        if pass.freed >= STALE_SHARE {
            // A busy cache can fill the store again before this node has caught up.
            for peer in self.state.peers.all_mut() {
                peer.resync.full_pass_at = None;
            }
        }

        // A source that has missed the same deletions reports none of them, so its pass cannot stand for the others.
        if pass.is_clean {
            resync.completed = resync.completed.max(pass.completes);
        }
        resync.next_pass_at = self.now.plus_ms(pause_ms);
        self.state.stats.resyncs += 1;
    }

    /// Handles the source's response to a page.
    pub(super) fn handle_dead<'m, L: Lists<'m>>(
        &mut self,
        from: NodeIndex,
        id: u32,
        is_clean: bool,
        message: &Received<'m, L>,
    ) {
        let resync = &mut self.state.resync;
        let causality = &self.replica.causality;
        let Some(mut pass) = resync.pass.filter(|pass| pass.source == from && resync.cursor(id).is_some()) else {
            return;
        };

        // After an incomplete response, the next page starts where the response ends. The dead values in the rest of
        // the request would otherwise survive the pass.
        resync.dead.clear();
        let has_read_all = visit_ranges(causality, &message.lists, |range| resync.dead.push(range).is_ok());
        let is_whole = has_read_all && message.header.full;
        if !is_whole {
            let last = resync.dead.last().map(|range| Cursor::After(Dot { row: range.row, seq: range.last }));
            pass.next = last.unwrap_or(pass.cursor);
        }

        // A source that has not received the skips either has no task yet, although it may store the same dead values.
        let has_seen = |dot: &Dot| {
            let mut digest = message.lists.digest();
            digest.any(|(name, frontier)| frontier >= dot.seq && find_row(causality, name) == Some(dot.row))
        };
        pass.is_clean &= is_clean && (pass.cursor != Cursor::Start || resync.missed.iter().all(has_seen));

        // The source also reports overwritten values as dead. Freeing one before its successor has arrived would show
        // the key as deleted, and lose it if the source is lost meanwhile.
        resync.target.clear();
        let must_wait = !pass.is_full && (pass.cursor == Cursor::Start || !resync.dead.is_empty());
        let makes_progress = pass.next != pass.cursor;
        let can_continue =
            if makes_progress && must_wait { resync.target.extend(causality, &message.lists) } else { makes_progress };
        if can_continue {
            pass.phase = Phase::CatchingUp { until: self.now.plus_ms(CATCH_UP_TIMEOUT_MS) };
            resync.wake_at = self.now;
        } else {
            // The source has rows that have not arrived here yet, or it was busy. Ask again shortly. No response has
            // this id.
            pass.phase = Phase::Asking { id: id.wrapping_sub(1), attempts: Attempts::NONE };
            resync.wake_at = self.now.plus_ms(RETRY_INTERVAL_MS / 5);
        }
        resync.pass = Some(pass);
    }

    /// Schedules a pass with a peer whose entry this node has refused, unless one is scheduled.
    fn schedule_full_pass(&mut self, from: NodeIndex, is_store_full: bool) {
        let Some(peer) = self.state.peers.get(from) else { return };
        if peer.resync.full_pass_at.is_some() {
            return;
        }

        // The store may be full only because staged writes reserve space. The peer then gets time to retry.
        let is_starting = peer.resync.required.is_none();
        let is_stale = is_store_full && self.replica.staged() == 0 && (self.needs_resync() || is_starting);
        let defers_until = is_stale.then(|| self.now.plus_ms(self.interval_ms(FULL_INTERVAL_MS)));

        let Some(peer) = self.state.peers.get_mut(from) else { return };
        peer.resync.full_pass_at = Some(self.now.plus_ms(if is_stale { 0 } else { PASS_INTERVAL_MS }));
        peer.resync.defers_until = defers_until;

        let resync = &mut self.state.resync;
        if is_stale && resync.pass.is_some_and(|pass| !pass.is_full) {
            resync.pass = None;
        }
        resync.wake(self.now);
    }
}

impl<S: Product> Engine<S> {
    /// Records a task because a peer skipped new dots at or below its horizon. They may include a deletion whose
    /// tombstone the peer has freed.
    #[cold]
    pub(in crate::keyspace) fn resync_after_missed_deletion(&mut self, from: NodeIndex, last: Dot, now: Instant) {
        let Some(cx) = self.context(now) else { return };

        // This node passes the skip on, and without the horizon its peers would not resynchronize.
        cx.replica.store.map.raise_horizon(last);
        match cx.state.resync.missed.iter_mut().find(|dot| dot.row == last.row) {
            Some(dot) => dot.seq = last.seq.max(dot.seq),
            // For further rows, the scrub remains.
            None => _ = cx.state.resync.missed.push(last),
        }

        // The task is also recorded for all peers, in case this one does not respond.
        cx.state.resync.add_task_for_any_peer(now);
        if let Some(peer) = cx.state.peers.get_mut(from) {
            peer.resync.due = cx.state.resync.latest;
        }
    }

    /// Schedules a pass because this node refused a peer's entry. That blocks the later dots of the row, so the
    /// deletions that would free space may never arrive. Returns the outcome to report: a deferred entry counts as a
    /// gap, which is requested again without a backoff, and is no sign of a store that is too small.
    #[cold]
    pub(in crate::keyspace) fn resync_after_refusal(&mut self, from: NodeIndex, why: Refused, now: Instant) -> Outcome {
        let is_full = matches!(why, Refused::Full(Bound::Keys(_) | Bound::StoreText(_)));
        let Some(mut cx) = self.context(now) else { return Outcome::Refused(why) };
        cx.schedule_full_pass(from, is_full);

        let defers_until = cx.state.peers.get(from).and_then(|peer| peer.resync.defers_until);
        let is_deferred = is_full && defers_until.is_some_and(|until| now < until);
        if is_deferred { Outcome::TooFarAhead { news: false } } else { Outcome::Refused(why) }
    }
}
