//! Expires values, purges confirmed entries, and evicts dead entries when the store is full.

use super::check_in::Confirmed;
use super::{BATCH_BYTES, BATCH_SIZE, Context, Engine, NEVER};
use crate::causality::{Dot, Entry, Range};
use crate::id::Value;
use crate::keyspace::journal::opening;
use crate::keyspace::map::{Anchor, Stage};
use crate::keyspace::typed_entry::Kind;
use crate::rare::{Rare, reached};
use crate::replicated::entry_id::EntryId;
use crate::replicated::{Bound, GcWatermark, LwwMap, Outcome, Product, Refused, ReservedKey};
use crate::time::Instant;

/// A full store evicts an entry that has waited this long for the rest of its typed key. The eviction leaves a hole,
/// and so loses nothing. The rest may never arrive, because it was evicted.
const WAITING_TIMEOUT_US: u64 = 1_000_000;
/// The same on a node without peers, which opens no holes.
const WAITING_WITHOUT_HOLES_TIMEOUT_US: u64 = 60_000_000;
/// Each freed entry takes space in the next log batch, so one write should not have to evict more than this many. Any
/// further dead entries are evicted in advance, until one part in `RESERVE_PARTS` of the budget is free. That is enough
/// for the service's largest value.
const EVICTIONS_PER_WRITE_MAX: usize = 8_192;
const RESERVE_PARTS: usize = 24;

/// What the dot of a freed entry becomes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FreedDot {
    Dead,
    Hole,
}

/// What an eviction has to provide.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Need {
    AnySpace,
    /// A hidden value provides more of it than a tombstone.
    StringSpace,
}

/// Whether an entry that is hidden here can be visible elsewhere. Deletions and counter resets are final.
pub(super) fn may_be_renewed(key: Value<'_>, value: Option<Value<'_>>) -> bool {
    let is_head = matches!(key, Value::Text(key) if EntryId::of_part(key).is_some_and(|id| id.is_head()));
    let is_counter =
        matches!(ReservedKey::of(key), Some(ReservedKey::CounterOffset { .. } | ReservedKey::Counter { .. }));
    let Some(value) = value else { return false };
    let is_deleted_head = is_head && Kind::of_head(value).is_none();
    !is_counter && !is_deleted_head
}

/// The bytes of dead entries to evict in advance: see [`EVICTIONS_PER_WRITE_MAX`].
fn missing_reserve<S: Product>(map: &LwwMap<S>) -> usize {
    let has_many = map.tombstones() + map.hidden() > EVICTIONS_PER_WRITE_MAX
        && map.tombstones() + map.queued(Stage::Hidden) + map.queued(Stage::Parked) > 0;
    if !has_many {
        return 0;
    }

    let Some((budget, used)) = map.budget() else { return 0 };
    used.saturating_sub(budget.bytes - budget.bytes / RESERVE_PARTS)
}

impl<S: Product> Context<'_, S> {
    /// Hides a batch of values whose deadline has passed.
    pub(super) fn expire(&mut self) {
        let mut bytes = 0;
        for _ in 0..BATCH_SIZE {
            let Some((at, _)) = self.replica.store.map.first_queued(Stage::Expiring) else { break };
            let has_expired = self.expire_next();
            if !has_expired {
                break;
            }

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

    /// Hides the value with the earliest deadline, and returns false if that has not passed.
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
        match map.anchor_of(at) {
            Some(anchor) if map.is_hidden_in_keyspace(at) && map.is_hidden_in_keyspace(anchor) => anchor,
            _ => at,
        }
    }

    /// Frees a slot. Returns false if the next log batch has no space to record that; retry after the batch.
    pub(super) fn free(&mut self, at: u32) -> bool {
        // A reset offset cancels a counter part. Free the part first: without its offset, it would count again.
        let part = self.spent_part(at);
        if part != at {
            let is_freed = self.free_slot(part, FreedDot::Dead);
            if !is_freed {
                return false;
            }
        }
        self.free_slot(at, FreedDot::Dead)
    }

    /// Like [`Context::free`], for an entry that no check-in has confirmed. Its dot becomes a hole if the entry may be
    /// visible on another member.
    fn free_unconfirmed(&mut self, at: u32) -> bool {
        let map = &self.replica.store.map;
        let may_be_visible = map.outline(at).is_some_and(|(key, value, _)| may_be_renewed(key, value));
        if may_be_visible && self.opens_holes() { self.free_slot(at, FreedDot::Hole) } else { self.free(at) }
    }

    fn opens_holes(&self) -> bool {
        self.gossip.has_peers()
    }

    fn free_slot(&mut self, at: u32, freed_dot: FreedDot) -> bool {
        let map = &self.replica.store.map;
        let Some((key, value, stamp_us)) = map.outline(at) else { return false };
        let Some(dot) = map.dot(at) else { return false };
        let hole = (freed_dot == FreedDot::Hole).then(|| (Range::of(dot), Anchor::of(key, stamp_us)));

        // The hole is logged together with the purge, or the dot would count as dead after a crash.
        if let Some(journal) = &mut self.journal {
            let opening = hole.into_iter().flat_map(|(range, anchor)| opening(&self.replica.causality, range, anchor));
            let is_logged = journal.log_purges([LwwMap::<S>::delete(key, stamp_us)].into_iter().chain(opening));
            if !is_logged {
                return false;
            }
        }

        let is_visible = value.is_some() && !map.is_hidden_in_keyspace(at);
        if let Some(events) = &mut self.events {
            if is_visible {
                events.push_removed(dot, key);
            } else {
                events.keep_key(dot, key);
            }
        }

        // A purge record alone causes no batch. Without one, a restart would show the value again.
        if is_visible && let Some(journal) = &mut self.journal {
            journal.touched(dot.row, u64::MAX, self.now);
        }

        self.replica.store.map.free_dead(&self.replica.causality, at);
        #[cfg(feature = "alloc")]
        self.replica.store.map.clear_keyspace_text_cache();
        if let Some((range, anchor)) = hole
            && let Some(holes) = self.replica.store.map.keyspace_holes_mut()
        {
            holes.open(range, anchor);
        }
        true
    }

    /// Frees the oldest tombstone if `confirmed` or the agreement of all members includes it, unless the map keeps it.
    fn purge_tombstone(&mut self, confirmed: Confirmed) -> bool {
        let map = &self.replica.store.map;
        if map.surplus_tombstones() == 0 {
            return false;
        }

        // A tombstone of a later era is not in the snapshot, so the members may not have it.
        let Some((at, _)) = map.oldest_tombstone().filter(|(_, since)| *since <= confirmed.era) else { return false };

        // An unreachable member may have an older write of the key, which only the tombstone can supersede.
        let dot = map.dot(at);
        let is_confirmed = confirmed.by_all && !dot.is_some_and(|dot| self.needs_next_check_in(dot));
        if !is_confirmed && !dot.is_some_and(|dot| self.is_tombstone_agreed(dot)) {
            return false;
        }

        // Keep the tombstone while a staged write may be older, because the tombstone has to supersede that write.
        let is_needed = map.written(at).is_none_or(|(_, stamp_us)| stamp_us >= self.replica.staged_since_us());
        let is_purged = if is_needed { false } else { self.free(at) };
        reached(Rare::TombstoneForgotten, is_purged);
        is_purged
    }

    /// Frees one hidden entry that a check-in has confirmed. If an unreachable member may store the entry, *parks* it
    /// instead: it is kept until all members confirm, or until it is evicted. Returns whether it did either.
    fn purge_hidden(&mut self, confirmed: Confirmed) -> bool {
        let map = &self.replica.store.map;

        // An entry that was hidden after the start of the round may have been renewed by a member that had already
        // confirmed.
        let first_confirmed = |stage| map.first_queued(stage).filter(|(_, since_us)| *since_us < confirmed.before_us);
        let set_aside = if confirmed.by_all {
            map.first_queued(Stage::Parked).or_else(|| first_confirmed(Stage::Unreplicated))
        } else {
            None
        };
        let next = set_aside.or_else(|| first_confirmed(Stage::Hidden)).or_else(|| first_confirmed(Stage::Waiting));
        let Some((at, _)) = next else { return false };

        let first = self.first_of_generation(at);

        // An unreachable member may have renewed the entry, and a freed entry counts as deleted everywhere.
        let must_park = !confirmed.by_all && map.dot(self.spent_part(first)).is_some_and(|dot| self.is_shared(dot));
        if must_park {
            self.replica.store.map.park(at, Stage::Parked);
            return true;
        }
        self.free(first)
    }

    /// Whether the agreement of all members includes the tombstone with this dot.
    ///
    /// No digest shows a tombstone behind a gap, so the agreement may predate it, and the deleted write may still be in
    /// flight. Such a tombstone waits until the gap closes, or for a check-in.
    fn is_tombstone_agreed(&self, dot: Dot) -> bool {
        !self.replica.causality.rows.is_beyond_frontier(dot) && self.is_settled()
    }

    /// Whether the last check-in has missed the tombstone with this dot, and the next one will cover it.
    ///
    /// Its snapshot omits a tombstone that was behind a gap. If the gap has closed since, the next check-in covers the
    /// tombstone. If it is still open, no member can close it, because this node has caught up with all of them.
    fn needs_next_check_in(&self, dot: Dot) -> bool {
        let rows = &self.replica.causality.rows;
        self.gossip.has_peers()
            && !self.state.check_in.is_stable(dot)
            && !rows.is_dormant(dot.row)
            && !rows.is_beyond_frontier(dot)
    }

    /// What may be purged without a check-in: everything on a node without peers, and tombstones once all members
    /// agree. Both wait for the disk, because a staged change may renew a hidden value, or be older than a tombstone.
    fn purgeable_without_check_in(&self) -> Option<Confirmed> {
        let map = &self.replica.store.map;
        if self.gossip.has_peers() {
            // This runs after every input, so the cheap conditions precede the lookup.
            if map.surplus_tombstones() == 0 || self.replica.staged() > 0 || !self.is_settled() {
                return None;
            }

            let (oldest, _) = map.oldest_tombstone()?;
            let tombstones = Confirmed { era: u32::MAX, before_us: 0, by_all: false, frees_hidden: false };
            self.is_tombstone_agreed(map.dot(oldest)?).then_some(tombstones)
        } else {
            let all = Confirmed { era: u32::MAX, before_us: u64::MAX, by_all: true, frees_hidden: true };
            (map.surplus_tombstones() + map.hidden() > 0 && self.replica.staged() == 0).then_some(all)
        }
    }

    /// Frees a batch of the entries that no member needs any more.
    pub(super) fn purge(&mut self) {
        let Some(confirmed) = self.state.check_in.confirmed.or_else(|| self.purgeable_without_check_in()) else {
            return;
        };
        let free_text_bytes = self.replica.store.map.text_room();

        for _ in 0..BATCH_SIZE {
            if self.has_freed_batch(free_text_bytes) {
                return;
            }

            let mut is_purged = self.purge_tombstone(confirmed);
            if !is_purged && confirmed.frees_hidden {
                is_purged = self.purge_hidden(confirmed);
            }
            if !is_purged {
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
            if !self.needs_reserve() || self.is_log_full() {
                break;
            }
            let has_progressed = self.evict(Need::AnySpace);
            if !has_progressed {
                break;
            }
        }
    }

    /// Freed entries have to be logged. While that is not possible, the end of the next batch schedules the timer.
    pub(super) fn is_log_full(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_crowded())
    }

    pub(super) fn next_purge(&self) -> Instant {
        let has_work = self.state.check_in.confirmed.is_some()
            || self.purgeable_without_check_in().is_some()
            || self.needs_reserve();
        let can_purge = has_work && !self.is_log_full();
        if can_purge || self.replica.store.map.has_contested() { self.now } else { NEVER }
    }

    /// Whether a member may have renewed the key of a hidden entry without having all of its parts. No inquiry could
    /// restore those.
    fn is_unreplicated(&self, at: u32) -> bool {
        let map = &self.replica.store.map;
        let anchor = self.first_of_generation(at);
        self.opens_holes()
            && map.is_hidden_in_keyspace(at)
            && map.dot(anchor).is_some_and(|dot| self.is_shared(dot))
            && map.has_part(anchor, |dot| !self.state.check_in.is_stable(dot))
    }

    /// Frees one dead entry without waiting for a check-in, or sets one aside. Returns false if it did neither.
    fn evict(&mut self, need: Need) -> bool {
        let oldest = self.oldest_tombstone_or_parked(need);

        // A value may have passed its deadline since the last timer.
        if oldest.is_none() && self.replica.store.map.queued(Stage::Hidden) == 0 {
            let has_expired = self.expire_next();
            if has_expired {
                self.gossip.handle_state_change(self.now);
            }
        }

        let chosen = oldest.or_else(|| self.oldest_hidden());
        if let Some(at) = chosen
            && self.is_unreplicated(at)
        {
            self.replica.store.map.park(at, Stage::Unreplicated);
            return true;
        }

        let Some(at) = chosen.or_else(|| self.last_resort()) else { return false };
        let is_evicted = self.free_unconfirmed(self.first_of_generation(at));
        self.state.stats.evicted += u64::from(is_evicted);
        is_evicted
    }

    /// The first choice for an eviction.
    fn oldest_tombstone_or_parked(&self, need: Need) -> Option<u32> {
        let map = &self.replica.store.map;
        let tombstone = map.oldest_tombstone().map(|(at, _)| at);
        let parked = map.first_queued(Stage::Parked).map(|(at, _)| at);
        let prefers_parked = need == Need::StringSpace || map.queued(Stage::Parked) > map.tombstones();
        if prefers_parked { parked.or(tombstone) } else { tombstone.or(parked) }
    }

    /// The second choice: an entry that waits for a check-in, or has waited too long for the rest of its key.
    fn oldest_hidden(&self) -> Option<u32> {
        let map = &self.replica.store.map;
        if let Some((at, _)) = map.first_queued(Stage::Hidden) {
            return Some(at);
        }

        let (at, since_us) = map.first_queued(Stage::Waiting)?;
        let timeout_us = if self.opens_holes() { WAITING_TIMEOUT_US } else { WAITING_WITHOUT_HOLES_TIMEOUT_US };
        (since_us.saturating_add(timeout_us) < map.keyspace_now_us()).then_some(at)
    }

    /// The last choice: an entry that was set aside, or a waiting one whose space an inquiry needs.
    fn last_resort(&self) -> Option<u32> {
        let map = &self.replica.store.map;
        if let Some((at, _)) = map.first_queued(Stage::Unreplicated) {
            return Some(at);
        }

        // A returned entry is known to be visible, and its key is incomplete without it. A waiting one is usually dead.
        let (at, since_us) = map.first_queued(Stage::Waiting)?;
        (since_us < self.state.inquiry.displaces_before_us).then_some(at)
    }
}

impl<S: Product> Engine<S> {
    /// See [`ServiceApi::compact_slots`](crate::ServiceApi::compact_slots).
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) fn compact_slots(&mut self, count: usize) -> bool {
        let map = &mut self.replica.store.map;
        if !map.uses_keyspace() {
            return false;
        }

        map.compact(count)
    }

    /// See [`ServiceApi::purge_backlog`](crate::ServiceApi::purge_backlog). The record of a small member repeats its
    /// key, and so has about twice its size.
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) fn purge_backlog(&self) -> usize {
        self.journal.as_deref().map_or(0, |journal| journal.purge_backlog(2 * missing_reserve(&self.replica.store.map)))
    }

    /// Evicts up to 2^`attempt` dead entries, at most `BATCH_SIZE`, because a table is full. The number grows with each
    /// attempt because a long string may need the space of many entries. Returns false if nothing was evicted.
    #[cold]
    pub(crate) fn evict_from_keyspace(&mut self, full: Bound, attempt: u32, now: Instant) -> bool {
        if !matches!(full, Bound::Keys(_) | Bound::StoreText(_)) {
            return false;
        }
        let Some(mut cx) = self.context(now) else { return false };
        let max = 1 << attempt.min(BATCH_SIZE.ilog2());
        let need = if cx.replica.store.map.needs_string_space(full) { Need::StringSpace } else { Need::AnySpace };

        for evicted in 0..max {
            let has_progressed = cx.evict(need);
            if !has_progressed {
                return evicted > 0;
            }
        }
        true
    }

    /// Merges a peer's write or deletion in the keyspace. `remaining_ms` is the entry's remaining TTL, as sent by the
    /// peer.
    ///
    /// An entry whose dot cannot be marked is merged only from a peer with the same version vector. That peer has not
    /// marked it either, but has kept it from the plain map, and the gap before it may never close. Such a message
    /// predates no deletion that this node has seen, because a deletion changes the vector.
    pub(in crate::keyspace) fn merge_keyspace_entry(
        &mut self,
        dot: Dot,
        entry: &Entry<'_>,
        remaining_ms: Option<u64>,
        same_vector: bool,
        now: Instant,
    ) -> Outcome {
        let merged = self.retry_with_eviction(now, |engine| match engine.replica.merge(dot, entry) {
            Outcome::TooFarAhead { news: false } if same_vector => engine.replica.merge_unmarked(dot, entry),
            Outcome::Refused(refused) => Err(refused),
            outcome => Ok(outcome),
        });

        let map = &mut self.replica.store.map;
        let refused = match merged {
            Ok(outcome) => {
                let is_applied = matches!(outcome, Outcome::News | Outcome::TooFarAhead { news: true });
                if is_applied {
                    map.set_remaining(&self.replica.causality, dot, remaining_ms);
                }
                return outcome;
            }
            Err(refused) => refused,
        };

        // If the store is full and the entry is already dead, treat it as stored and immediately evicted. That is wrong
        // if the key is stored: the older value would stay, although the dot that replaces it counts as applied.
        let Some((key, value, stamp_us)) = LwwMap::<S>::parts_of(entry) else { return Outcome::Refused(refused) };
        let is_full = matches!(refused, Refused::Full(_));
        let is_dead = remaining_ms == Some(0) || value.is_none();
        if !is_full || !is_dead || map.find(key).is_some() {
            return Outcome::Refused(refused);
        }

        let hole = may_be_renewed(key, value).then_some(dot);
        let is_dropped = self.drop_dead(key, stamp_us, hole, now);
        if !is_dropped {
            return Outcome::Refused(refused);
        }

        // As for any freed entry: the horizon makes peers that are sent the skip resynchronize, and the floor lets them
        // free the older value.
        self.replica.store.map.raise_horizon(dot);
        self.replica.restore_watermark(GcWatermark { stamp_us });
        self.replica.cover(dot)
    }

    /// Accounts for a dead entry that a full store cannot take: closes the holes of the generations that it ends, and
    /// opens `hole`. Returns false if the next log batch has no space to record that.
    pub(in crate::keyspace) fn drop_dead(
        &mut self,
        key: Value<'_>,
        stamp_us: u64,
        hole: Option<Dot>,
        now: Instant,
    ) -> bool {
        let Some(cx) = self.context(now).filter(Context::opens_holes) else { return true };
        if let Some(journal) = cx.journal
            && cx.replica.store.map.keyspace_holes().is_some()
        {
            let is_logged = journal.log_purge(&LwwMap::<S>::delete(key, stamp_us));
            if !is_logged {
                return false;
            }

            // This record is the only trace of the deletion in the log. Until it is durable, a crash reopens the holes,
            // and a member can return the deleted key.
            journal.expedite(now);
        }

        if let Some(holes) = cx.replica.store.map.keyspace_holes_mut() {
            holes.close_replaced(key, stamp_us);
            if let Some(dot) = hole {
                holes.open(Range::of(dot), Anchor::of(key, stamp_us));
            }
        }
        true
    }
}
