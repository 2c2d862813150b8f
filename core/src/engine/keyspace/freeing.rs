//! Expires values, purges confirmed entries, and evicts dead entries when the store is full.

use super::check_in::Confirmed;
use super::{BATCH_BYTES, BATCH_SIZE, Context, Engine, NEVER};
use crate::causality::{Dot, Entry, Range};
use crate::id::Value;
use crate::journal::keyspace::opening;
use crate::rare::{Rare, reached};
use crate::replicated::entry_id::EntryId;
use crate::replicated::keyspace::typed_entry::Kind;
use crate::replicated::{Anchor, Bound, GcWatermark, LwwMap, Merged, Outcome, Product, Refused, ReservedKey, Stage};
use crate::time::Instant;

/// A full store evicts an entry that has waited this long for the rest of its typed key.
const WAITING_TIMEOUT_US: u64 = 60_000_000;
/// The same if the eviction leaves a hole, and so loses nothing. The rest may never arrive, because it was evicted.
const WAITING_WITH_HOLES_TIMEOUT_US: u64 = 1_000_000;
/// Each freed entry takes space in the next log batch, so one write should not have to evict more than this many. Any
/// further dead entries are evicted in advance, until one part in `RESERVE_PARTS` of the budget is free. That is enough
/// for the service's largest value.
const EVICTIONS_PER_WRITE_MAX: usize = 8_192;
const RESERVE_PARTS: usize = 24;

/// Whether an entry that is hidden here can be visible elsewhere. Deletions and counter resets are final.
pub(super) fn may_be_renewed(key: Value<'_>, value: Option<Value<'_>>) -> bool {
    let is_head = matches!(key, Value::Text(key) if EntryId::of_part(key).is_some_and(|id| id.is_head()));
    let is_counter =
        matches!(ReservedKey::of(key), Some(ReservedKey::CounterOffset { .. } | ReservedKey::Counter { .. }));
    value.is_some_and(|value| !is_counter && (!is_head || Kind::of_head(value).is_some()))
}

/// The bytes of dead entries to evict in advance: see [`EVICTIONS_PER_WRITE_MAX`].
fn missing_reserve<S: Product>(map: &LwwMap<S>) -> usize {
    let has_many = map.tombstones() + map.hidden() > EVICTIONS_PER_WRITE_MAX
        && map.tombstones() + map.queued(Stage::Hidden) + map.queued(Stage::Parked) > 0;
    let budget = if has_many { map.budget() } else { None };
    budget.map_or(0, |(budget, used)| used.saturating_sub(budget.bytes - budget.bytes / RESERVE_PARTS))
}

impl<S: Product> Context<'_, S> {
    /// Hides a batch of values whose deadline has passed.
    pub(super) fn expire(&mut self) {
        let mut bytes = 0;
        for _ in 0..BATCH_SIZE {
            let next = self.replica.store.map.first_queued(Stage::Expiring);
            let Some((at, _)) = next.filter(|_| self.expire_next()) else { break };
            bytes += self.replica.store.map.slot_bytes(at);
            if bytes >= BATCH_BYTES {
                break;
            }
        }
    }

    /// Whether a step has freed its share of strings since the map had `free_text_bytes` bytes left.
    pub(super) fn has_freed_batch(&self, free_text_bytes: usize) -> bool {
        self.replica.store.map.text_room().saturating_sub(free_text_bytes) >= BATCH_BYTES
    }

    fn expire_next(&mut self) -> bool {
        let Some(dot) = self.replica.store.map.expire_next(&self.replica.causality) else { return false };
        self.state.stats.expired += 1;
        // A batch records the uptime. Without one, a restart with a clock that has gone back would revive the value.
        if let Some(journal) = &mut self.journal {
            journal.touched(dot.row, u64::MAX, self.now);
        }
        if let Some(events) = &mut self.events {
            events.push_applied(dot);
        }
        true
    }

    /// If `at` is a hidden counter offset, returns the slot of the counter part that it cancels. Otherwise returns
    /// `at`.
    fn spent_part(&self, at: u32) -> u32 {
        let map = &self.replica.store.map;
        let key = map.key_text(at).and_then(|key| ReservedKey::of(Value::Text(key)));
        let is_spent_offset = matches!(key, Some(ReservedKey::CounterOffset { .. })) && map.is_hidden_in_keyspace(at);
        if is_spent_offset { map.counterpart(at).unwrap_or(at) } else { at }
    }

    /// The entry to free in place of a dead one. A hidden generation can return for as long as its root or head is
    /// stored, so that entry has to go before the parts.
    fn first_of_generation(&self, at: u32) -> u32 {
        let map = &self.replica.store.map;
        map.anchor_of(at)
            .filter(|anchor| map.is_hidden_in_keyspace(at) && map.is_hidden_in_keyspace(*anchor))
            .unwrap_or(at)
    }

    /// Frees a slot. Returns false if the next log batch has no space to record that; retry after the batch.
    pub(super) fn free(&mut self, at: u32) -> bool {
        // A reset offset cancels a counter part. Free the part first: without its offset, it would count again.
        let part = self.spent_part(at);
        (part == at || self.free_slot(part, false)) && self.free_slot(at, false)
    }

    /// Like [`Context::free`], for an entry that no check-in has confirmed. Its dot becomes a hole if the entry may be
    /// visible on another member.
    fn forget(&mut self, at: u32) -> bool {
        let map = &self.replica.store.map;
        let may_be_visible = map.outline(at).is_some_and(|(key, value, _)| may_be_renewed(key, value));
        if may_be_visible && self.opens_holes() { self.free_slot(at, true) } else { self.free(at) }
    }

    fn opens_holes(&self) -> bool {
        self.replica.store.map.uses_keyspace_level_2() && self.gossip.has_peers()
    }

    fn free_slot(&mut self, at: u32, leaves_hole: bool) -> bool {
        let map = &self.replica.store.map;
        let Some(((key, value, stamp_us), dot)) = map.outline(at).zip(map.dot(at)) else { return false };
        let hole = leaves_hole.then(|| (Range::of(dot), Anchor::of(key, stamp_us)));
        let opening = hole.into_iter().flat_map(|(range, anchor)| opening(&self.replica.causality, range, anchor));
        let entries = [LwwMap::<S>::delete(key, stamp_us)].into_iter().chain(opening);
        if self.journal.as_mut().is_some_and(|journal| !journal.log_purges(entries)) {
            return false;
        }
        let is_visible = value.is_some() && !map.is_hidden_in_keyspace(at);
        if let Some(events) = &mut self.events {
            if is_visible {
                events.push_removed(dot, key);
            } else {
                events.keep_key(dot, key);
            }
        }
        if let Some(journal) = self.journal.as_mut().filter(|_| is_visible) {
            journal.touched(dot.row, u64::MAX, self.now);
        }
        if let Some(reads) = &mut self.reads {
            reads.clear_slot(at);
        }
        self.replica.store.map.free_dead(&self.replica.causality, at);
        #[cfg(feature = "alloc")]
        self.replica.store.map.clear_keyspace_text_cache();
        if let Some(((range, anchor), holes)) = hole.zip(self.replica.store.map.keyspace_holes_mut()) {
            holes.open(range, anchor);
        }
        true
    }

    /// Frees the oldest tombstone if it is from `era` or before.
    fn purge_tombstone(&mut self, era: u32) -> bool {
        let map = &self.replica.store.map;
        let Some((at, _)) = map.oldest_tombstone().filter(|(_, since)| *since <= era) else { return false };
        // Keep the tombstone while a staged write may be older, because the tombstone has to supersede that write.
        let is_needed = map.written(at).is_none_or(|(_, stamp_us)| stamp_us >= self.replica.staged_since_us());
        let is_purged = !is_needed && self.free(at);
        reached(Rare::TombstoneForgotten, is_purged);
        is_purged
    }

    /// Frees one hidden entry that a check-in has confirmed. If an unreachable member may store the entry, *parks* it
    /// instead: it is kept until all members confirm, or until it is evicted. Returns whether it did either.
    fn purge_hidden(&mut self, confirmed: Confirmed) -> bool {
        let map = &self.replica.store.map;
        let parked = map.first_queued(Stage::Parked).filter(|_| confirmed.by_all);
        let first = |stage| map.first_queued(stage).filter(|(_, since_us)| *since_us < confirmed.before_us);
        let parked = parked.or_else(|| first(Stage::Unreplicated).filter(|_| confirmed.by_all));
        let Some((at, _)) = parked.or_else(|| first(Stage::Hidden)).or_else(|| first(Stage::Waiting)) else {
            return false;
        };
        let first = self.first_of_generation(at);
        if !confirmed.by_all && map.dot(self.spent_part(first)).is_some_and(|dot| self.is_shared(dot)) {
            self.replica.store.map.park(at, Stage::Parked);
            return true;
        }
        self.free(first)
    }

    /// What may be purged without a check-in: everything on a node without peers, and tombstones once all members agree.
    fn unconfirmed(&self) -> Option<Confirmed> {
        let map = &self.replica.store.map;
        if self.gossip.has_peers() {
            let tombstones = Confirmed { era: u32::MAX, before_us: 0, by_all: false, frees_hidden: false };
            (map.tombstones() > 0 && self.replica.staged() == 0 && self.is_settled()).then_some(tombstones)
        } else {
            let all = Confirmed { era: u32::MAX, before_us: u64::MAX, by_all: true, frees_hidden: true };
            (map.tombstones() + map.hidden() > 0 && self.replica.staged() == 0).then_some(all)
        }
    }

    /// Frees a batch of the entries that no member needs any more.
    pub(super) fn purge(&mut self) {
        let Some(confirmed) = self.state.check_in.confirmed.or_else(|| self.unconfirmed()) else { return };
        let purges_tombstones = confirmed.by_all || self.is_settled();
        let free_text_bytes = self.replica.store.map.text_room();
        for _ in 0..BATCH_SIZE {
            if self.has_freed_batch(free_text_bytes) {
                return;
            }
            let is_purged = purges_tombstones && self.purge_tombstone(confirmed.era);
            if !(is_purged || confirmed.frees_hidden && self.purge_hidden(confirmed)) {
                self.state.check_in.confirmed = None;
                return;
            }
        }
    }

    fn needs_reserve(&self) -> bool {
        self.journal.is_some() && missing_reserve(&self.replica.store.map) > 0
    }

    /// Evicts a batch of dead entries from a store that is nearly full.
    pub(super) fn free_reserve(&mut self) {
        for _ in 0..BATCH_SIZE {
            if !(self.needs_reserve() && !self.is_log_full() && self.evict(false)) {
                break;
            }
        }
    }

    /// Freed entries have to be logged. While that is not possible, the end of the next batch schedules the timer.
    pub(super) fn is_log_full(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_crowded())
    }

    pub(super) fn next_purge(&self) -> Instant {
        let has_work = self.state.check_in.confirmed.is_some() || self.unconfirmed().is_some() || self.needs_reserve();
        let map = &self.replica.store.map;
        if has_work && !self.is_log_full() || map.has_contested() { self.now } else { NEVER }
    }

    /// Whether a member may have renewed the key of a hidden entry without having all of its parts. No inquiry could
    /// restore those.
    fn is_unreplicated(&self, at: u32) -> bool {
        let (map, check_in, anchor) = (&self.replica.store.map, &self.state.check_in, self.first_of_generation(at));
        self.opens_holes()
            && map.is_hidden_in_keyspace(at)
            && map.dot(anchor).is_some_and(|dot| self.is_shared(dot))
            && map.has_part(anchor, |dot| !check_in.is_stable(dot))
    }

    /// Frees one dead entry without waiting for a check-in, or sets one aside. Returns false if it did neither.
    fn evict(&mut self, needs_string_space: bool) -> bool {
        let map = &self.replica.store.map;
        let tombstone = map.oldest_tombstone().map(|(at, _)| at);
        let parked = map.first_queued(Stage::Parked).map(|(at, _)| at);
        let prefers_parked = needs_string_space || map.queued(Stage::Parked) > map.tombstones();
        let oldest = if prefers_parked { parked.or(tombstone) } else { tombstone.or(parked) };
        if oldest.is_none() && map.queued(Stage::Hidden) == 0 && self.expire_next() {
            self.gossip.handle_state_change(self.now);
        }
        let map = &self.replica.store.map;
        let timeout_us = if self.opens_holes() { WAITING_WITH_HOLES_TIMEOUT_US } else { WAITING_TIMEOUT_US };
        let is_overdue = |(_, since_us): &(u32, u64)| since_us.saturating_add(timeout_us) < map.keyspace_now_us();
        let hidden = || map.first_queued(Stage::Hidden).or_else(|| map.first_queued(Stage::Waiting).filter(is_overdue));
        let chosen = oldest.or_else(|| hidden().map(|(at, _)| at));
        if let Some(at) = chosen.filter(|at| self.is_unreplicated(*at)) {
            self.replica.store.map.park(at, Stage::Unreplicated);
            return true;
        }
        // A returned entry is known to be visible, and its key is incomplete without it. A waiting one is usually dead.
        let gives_way = |(_, since_us): &(u32, u64)| *since_us < self.state.inquiry.displaces_before_us;
        let last = || map.first_queued(Stage::Unreplicated).or(map.first_queued(Stage::Waiting).filter(gives_way));
        let chosen = chosen.or_else(|| last().map(|(at, _)| at));
        let is_evicted = chosen.is_some_and(|at| self.forget(self.first_of_generation(at)));
        self.state.stats.evicted += u64::from(is_evicted);
        is_evicted
    }
}

impl<S: Product> Engine<S> {
    /// See [`Member::compact_slots`](crate::Member::compact_slots).
    #[cfg(feature = "alloc")]
    pub(crate) fn compact_slots(&mut self, count: usize) -> bool {
        let map = &mut self.replica.store.map;
        map.uses_keyspace_level_2()
            && !self.level0.is_migrating()
            && map.compact(count, |at| self.reads.iter_mut().for_each(|reads| reads.clear_slot(at)))
    }

    /// See [`Member::purge_backlog`](crate::Member::purge_backlog). The record of a small member repeats its key, and so has
    /// about twice its size.
    #[cfg(feature = "alloc")]
    pub(crate) fn purge_backlog(&self) -> usize {
        self.journal.as_deref().map_or(0, |journal| journal.purge_backlog(2 * missing_reserve(&self.replica.store.map)))
    }

    /// Evicts up to 2^`attempt` dead entries, at most `BATCH_SIZE`, because a table is full. The number grows with each
    /// attempt because a long string may need the space of many entries. Returns false if nothing was evicted.
    #[cold]
    pub(crate) fn evict_from_keyspace(&mut self, full: Bound, attempt: u32, now: Instant) -> bool {
        if !self.uses_keyspace() || !matches!(full, Bound::Keys(_) | Bound::StoreText(_)) {
            return false;
        }
        let Some(mut cx) = self.context(now) else { return false };
        let max = 1 << attempt.min(BATCH_SIZE.ilog2());
        let needs_string_space = cx.replica.store.map.needs_string_space(full);
        (0..max).take_while(|_| cx.evict(needs_string_space)).count() > 0
    }

    /// Merges a peer's write or deletion at level 1. `remaining_ms` is the entry's remaining TTL, as sent by the peer.
    ///
    /// An entry whose dot cannot be marked is merged only from a peer with the same version vector. That peer has not
    /// marked it either, but has kept it from level 0, and the gap before it may never close. Such a message predates
    /// no deletion that this node has seen, because a deletion changes the vector.
    pub(in crate::engine) fn merge_keyspace_entry(
        &mut self,
        dot: Dot,
        entry: &Entry<'_>,
        remaining_ms: Option<u64>,
        same_vector: bool,
        now: Instant,
    ) -> Outcome {
        let merged = self.retry_with_eviction(now, |engine| match engine.replica.merge(dot, entry) {
            Outcome::TooFarAhead { news: false } if same_vector => {
                engine.replica.remerge(dot, entry).map(|it| Outcome::TooFarAhead { news: it == Merged::Applied })
            }
            Outcome::Refused(refused) => Err(refused),
            outcome => Ok(outcome),
        });
        let map = &mut self.replica.store.map;
        let refused = match merged {
            Ok(outcome) => {
                let is_applied = matches!(outcome, Outcome::News | Outcome::TooFarAhead { news: true });
                map.set_remaining(&self.replica.causality, dot, remaining_ms.filter(|_| is_applied));
                return outcome;
            }
            Err(refused) => refused,
        };
        // If the store is full and the entry is already dead, treat it as stored and immediately evicted.
        let Some((key, value, stamp_us)) = LwwMap::<S>::parts_of(entry) else { return Outcome::Refused(refused) };
        let is_dead = matches!(refused, Refused::Full(_)) && (remaining_ms == Some(0) || value.is_none());
        let hole = Some(dot).filter(|_| may_be_renewed(key, value));
        if !(is_dead && map.find(key).is_none() && self.drop_dead(key, stamp_us, hole, now)) {
            return Outcome::Refused(refused);
        }
        self.replica.store.map.raise_horizon(dot);
        self.replica.restore_watermark(GcWatermark { stamp_us });
        self.replica.cover(dot)
    }

    /// Accounts for a dead entry that a full store cannot take: closes the holes of the generations that it ends, and
    /// opens `hole`. Returns false if the next log batch has no space to record that.
    pub(in crate::engine) fn drop_dead(
        &mut self,
        key: Value<'_>,
        stamp_us: u64,
        hole: Option<Dot>,
        now: Instant,
    ) -> bool {
        let Some(cx) = self.context(now).filter(Context::opens_holes) else { return true };
        if let Some(journal) = cx.journal.filter(|_| cx.replica.store.map.keyspace_holes().is_some()) {
            if !journal.log_purge(&LwwMap::<S>::delete(key, stamp_us)) {
                return false;
            }
            journal.expedite(now);
        }
        if let Some(holes) = cx.replica.store.map.keyspace_holes_mut() {
            holes.close_replaced(key, stamp_us);
            hole.into_iter().for_each(|dot| holes.open(Range::of(dot), Anchor::of(key, stamp_us)));
        }
        true
    }
}
