//! Deadlines, hidden entries and horizons: the state that the map needs with the keyspace.
//!
//! An expired value, or a counter part that was reset, is *hidden*: it is still stored and replicated, but readers do
//! not see it and it does not count in the fingerprint. Like a tombstone it can then be freed at different times on
//! different nodes without making their digests differ. This module does not decide when an entry is freed.
//!
//! Times are microseconds on the node's uptime clock.

#[cfg(feature = "alloc")]
use super::heap::load_neighbours;
#[cfg(feature = "alloc")]
use super::stage::NO_DEADLINE;
use super::stage::Stage;
use crate::causality::{Causality, Dot, Entry, RowId};
use crate::replicated::chain::{Ends, Link};
use crate::replicated::map::reserved::Shape;
use crate::replicated::map::{Decoded, LwwMap, if_in_keyspace};
use crate::replicated::{Expiring, GcWatermark};
use crate::storage::{Buf, Limits, Part as _, Storage, Texts as _};

/// The link of a slot that is in no queue.
const UNQUEUED: Link = Link::new(0, u32::MAX);

#[derive(Clone)]
pub(crate) struct Lifetimes<S: Storage> {
    /// Indexed by slot. `seq` is the time and `note` the stage.
    links: S::PerKey<Link>,
    queues: [Ends; Stage::ALL.len()],
    lens: [u32; Stage::ALL.len()],
    /// For each row, the highest dot that may have been a deletion which this node cannot pass on.
    horizons: S::PerRow<u64>,
    now_us: u64,
    /// Deadlines up to this time have passed for readers. It is 0 during recovery.
    expired_us: u64,
    /// The latest timestamp of any head. New timestamps exceed it, so that a new generation beats a deleted one.
    pub(crate) latest_head_us: u64,
    #[cfg(feature = "alloc")]
    pub(crate) packed: super::heap::Packed<crate::replicated::map::Handle<S>>,
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) orders: super::heap::Orders,
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) text_cache: super::heap::TextCache,
}

impl<S: Storage> Lifetimes<S> {
    fn stage(&self, at: u32) -> Option<(Stage, u64)> {
        let link = self.links.get(at as usize)?;
        Some((*Stage::ALL.get(link.note as usize)?, link.seq))
    }

    fn dequeue(&mut self, at: u32) {
        let Some((stage, _)) = self.stage(at) else { return };
        self.queues[stage as usize].remove(&mut self.links, at);
        self.lens[stage as usize] -= 1;
        self.links[at as usize] = UNQUEUED;
    }

    /// An entry has moved to a lower slot.
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) fn move_slot(&mut self, from: u32, to: u32) {
        let Some((stage, _)) = self.stage(from) else { return };
        self.queues[stage as usize].move_entry(&mut self.links, from, to);
        self.links[from as usize] = UNQUEUED;
    }

    /// Drops the records of the slots from `len` on, which are free.
    pub(crate) fn truncate(&mut self, len: usize) {
        self.links.shrink_to(len);
    }

    /// Loads what moving these slots in their queues will touch.
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) fn prefetch(&self, slots: &[u32]) {
        load_neighbours(&self.links, slots);
    }

    pub(crate) fn prepare_to_shrink(&mut self) {
        self.links.prepare_to_shrink();
    }

    /// Makes space for `keys` slots and typed keys. Returns false if the memory is not available.
    pub(crate) fn try_grow(&mut self, keys: usize) -> bool {
        let has_grown = self.links.try_grow(keys);
        #[cfg(feature = "alloc")]
        let has_grown = has_grown && self.packed.try_grow(keys);
        has_grown
    }

    fn enqueue(&mut self, at: u32, stage: Stage, time_us: u64) {
        self.dequeue(at);
        let Some(link) = self.links.grown_to(at as usize, UNQUEUED) else { return };
        *link = Link::new(time_us, stage as u32);
        self.queues[stage as usize].insert(&mut self.links, at);
        self.lens[stage as usize] += 1;
    }
}

impl<S: Storage> LwwMap<S> {
    /// Sizes the memory of an empty map for the keyspace's string limit.
    pub(crate) fn reserve_keyspace_texts(&mut self, limits: &Limits) {
        debug_assert!(self.slots.is_empty(), "the map must be empty, or its strings would be lost");
        self.texts = S::Texts::with_limits(limits);
    }

    /// Makes an empty map a keyspace. `packed_sizes` is [`Options::packed_sizes`](crate::Options::packed_sizes).
    pub(crate) fn enable_keyspace(&mut self, limits: &Limits, packed_sizes: bool) {
        self.text_bytes = limits.text_bytes;
        self.holes = S::Chosen::new(super::holes::Holes::new(limits, self.key));
        self.lifetimes = S::Chosen::new(Lifetimes {
            links: S::PerKey::with_limit(self.slots.limit()),
            queues: [const { Ends::empty() }; Stage::ALL.len()],
            lens: [0; Stage::ALL.len()],
            horizons: S::PerRow::with_limit(limits.rows),
            now_us: 0,
            expired_us: 0,
            latest_head_us: 0,
            #[cfg(feature = "alloc")]
            packed: super::heap::Packed::new(self.key, self.slots.limit()),
            #[cfg(feature = "alloc")]
            orders: Default::default(),
            #[cfg(feature = "alloc")]
            text_cache: Default::default(),
        });

        #[cfg(feature = "alloc")]
        if packed_sizes && let Some(packed) = self.keyspace_packed_mut() {
            packed.measure = crate::replicated::map::usage::Measure::Packed;
        }
        #[cfg(not(feature = "alloc"))]
        let _ = packed_sizes;
    }

    /// Starts the whole TTL of each value again. Only for the values of a plain map, none of which is hidden.
    pub(in crate::keyspace) fn restart_keyspace_lifetimes(&mut self) {
        for at in 0..self.slots() {
            if self.stage(at).is_some_and(|(stage, _)| stage == Stage::Expiring) {
                self.restart_keyspace_lifetime(at);
            }
        }
    }

    #[inline(always)]
    pub(crate) fn uses_keyspace(&self) -> bool {
        self.lifetimes.is_some()
    }

    /// Sets the uptime. If `expires` is false, values that reach their deadline stay visible for now.
    #[inline]
    pub(in crate::keyspace) fn set_time(&mut self, now_us: u64, expires: bool) {
        if let Some(lifetimes) = self.lifetimes.as_deref_mut() {
            lifetimes.now_us = now_us;
            #[cfg(feature = "alloc")]
            lifetimes.text_cache.clear();
            if expires {
                lifetimes.expired_us = now_us;
            }
        }
    }

    pub(crate) fn keyspace_now_us(&self) -> u64 {
        self.lifetimes.as_deref().map_or(0, |lifetimes| lifetimes.now_us)
    }

    /// Deadlines up to this time have passed for readers.
    #[inline]
    pub(in crate::keyspace) fn expired_us(&self) -> u64 {
        self.lifetimes.as_deref().map_or(0, |lifetimes| lifetimes.expired_us)
    }

    #[inline(always)]
    pub(in crate::keyspace) fn stage(&self, at: u32) -> Option<(Stage, u64)> {
        if_in_keyspace!(at, self.packed_stage(at));
        self.lifetimes.as_deref()?.stage(at)
    }

    /// The visible slots that have a deadline, earliest first.
    #[cfg(feature = "alloc")]
    pub(in crate::keyspace) fn expiring_slots(&self) -> impl Iterator<Item = u32> {
        let first = self.lifetimes.as_deref().and_then(|lifetimes| lifetimes.queues[Stage::Expiring as usize].head());
        core::iter::successors(first, |at| Ends::next(&self.lifetimes.as_deref()?.links, *at))
    }

    /// The deadline of a typed key's root, including its override; 0 if it is hidden. With the plain map, `now_us` plus
    /// its TTL.
    #[cfg(feature = "alloc")]
    #[inline]
    pub(in crate::keyspace) fn root_deadline(&self, at: u32, now_us: u64) -> u64 {
        match self.stage(at) {
            Some((Stage::Expiring, deadline_us)) => deadline_us,
            Some((Stage::Hidden | Stage::Parked | Stage::Waiting | Stage::Unreplicated, _)) => 0,
            None if self.uses_keyspace() => NO_DEADLINE,
            None => self.ttl_us(at).map_or(NO_DEADLINE, |ttl_us| now_us.saturating_add(ttl_us)),
        }
    }

    /// The number of entries in a queue.
    pub(in crate::keyspace) fn queued(&self, stage: Stage) -> usize {
        let slots = self.lifetimes.as_deref().map_or(0, |lifetimes| lifetimes.lens[stage as usize] as usize);
        slots + self.keyspace_totals().queued[stage as usize]
    }

    /// The share of [`LwwMap::hidden`] that has slots.
    pub(crate) fn keyspace_hidden_slots(&self) -> usize {
        let Some(lifetimes) = self.lifetimes.as_deref() else { return 0 };
        lifetimes.lens[Stage::Hidden as usize..].iter().sum::<u32>() as usize
    }

    /// The first entry of a queue, and its time.
    pub(in crate::keyspace) fn first_queued(&self, stage: Stage) -> Option<(u32, u64)> {
        let lifetimes = self.lifetimes.as_deref()?;
        let first = lifetimes.queues[stage as usize].head().and_then(|at| Some((at, lifetimes.stage(at)?.1)));
        #[cfg(feature = "alloc")]
        let first = self.first_queued_packed(stage, first).or(first);
        first
    }

    /// The number of entries that are stored but hidden from readers: expired values, counter parts that were
    /// reset, and the parts of typed keys that are gone. They give way when their space is needed. Always 0 in the
    /// plain map.
    #[must_use]
    pub fn hidden(&self) -> usize {
        Stage::ALL[Stage::Hidden as usize..].iter().map(|stage| self.queued(*stage)).sum()
    }

    #[inline]
    pub(crate) fn is_hidden_in_keyspace(&self, at: u32) -> bool {
        self.stage(at).is_some_and(|(stage, _)| stage != Stage::Expiring)
    }

    /// Whether readers must not see a slot. Unlike [`LwwMap::is_hidden_in_keyspace`] this does not wait for the
    /// expiry timer.
    #[inline]
    pub(crate) fn is_gone_in_keyspace(&self, at: u32) -> bool {
        self.stage(at).is_some_and(|(stage, time)| stage != Stage::Expiring || time <= self.expired_us())
    }

    /// A slot got a new value or lost its value: its TTL, if any, starts now.
    pub(crate) fn restart_keyspace_lifetime(&mut self, at: u32) {
        if !self.uses_keyspace() {
            return;
        }

        let ttl_us = self.ttl_us(at);
        let Some(lifetimes) = self.lifetimes.as_deref_mut() else { return };
        match ttl_us {
            Some(ttl_us) => lifetimes.enqueue(at, Stage::Expiring, lifetimes.now_us.saturating_add(ttl_us)),
            None => lifetimes.dequeue(at),
        }
    }

    /// Moves a slot that has a value to another queue, or out of all, and updates what depends on its visibility.
    pub(crate) fn set_keyspace_stage(&mut self, causality: &Causality<S>, at: u32, stage: Option<(Stage, u64)>) {
        let was_hidden = self.is_hidden_in_keyspace(at);
        let Some(lifetimes) = self.lifetimes.as_deref_mut() else { return };
        match stage {
            Some((stage, time_us)) => lifetimes.enqueue(at, stage, time_us),
            None => lifetimes.dequeue(at),
        }
        if was_hidden == self.is_hidden_in_keyspace(at) {
            return;
        }

        // Only visible values count in the fingerprint and as live data.
        let term = self.visible_term(at, causality);
        self.fingerprint = self.fingerprint.wrapping_add(if was_hidden { term } else { term.wrapping_neg() });
        if let Some((reserved, slot)) = self.reserved.as_deref_mut().zip(self.slots.get(at as usize)) {
            let shape = Shape::of(&slot.value, &self.texts);
            let change = if was_hidden { [Shape::NOTHING, shape] } else { [shape, Shape::NOTHING] };
            reserved.note(&slot.key, &self.texts, self.key, change);
        }
    }

    /// Hides the value with the earliest deadline if that has passed, and returns its dot. O(log keys).
    pub(in crate::keyspace) fn expire_next(&mut self, causality: &Causality<S>) -> Option<Dot> {
        let (at, deadline_us) = self.first_queued(Stage::Expiring).filter(|(at, _)| self.is_gone_in_keyspace(*at))?;
        if_in_keyspace!(at, {
            self.expire_head(causality, at);
            self.dot(at)
        });

        self.set_keyspace_stage(causality, at, Some((Stage::Hidden, deadline_us)));
        self.root_restaged(causality, at);
        self.dot(at)
    }

    /// Moves a hidden slot to another queue of hidden entries.
    pub(in crate::keyspace) fn park(&mut self, at: u32, stage: Stage) {
        if_in_keyspace!(at, self.park_generation(at, stage));
        let Some((_, time_us)) = self.stage(at) else { return };
        if let Some(lifetimes) = self.lifetimes.as_deref_mut() {
            lifetimes.enqueue(at, stage, time_us);
        }
    }

    /// The deadline of the value in a slot.
    pub(in crate::keyspace) fn deadline(&self, at: u32) -> Option<u64> {
        if_in_keyspace!(at, self.packed_deadline(&self.record(at)?));
        self.ttl_us(at)?;
        self.stage(at).map(|(_, time_us)| time_us)
    }

    /// The deadline of a stored entry. Looks up the key only if the entry has a TTL.
    #[inline]
    pub(crate) fn keyspace_deadline_of(&self, entry: &Entry<'_>) -> Option<u64> {
        if !self.uses_keyspace() {
            return None;
        }
        let Decoded { key, value, .. } = Decoded::of(entry)?;
        Expiring::of(value?)?;
        self.deadline(self.find(key)?)
    }

    /// The milliseconds until the deadline of a stored entry.
    #[inline]
    pub(in crate::keyspace) fn remaining_ms_of(&self, entry: &Entry<'_>) -> Option<u64> {
        self.keyspace_deadline_of(entry).map(|deadline_us| self.keyspace_remaining_ms(deadline_us))
    }

    #[inline]
    pub(in crate::keyspace) fn keyspace_remaining_ms(&self, deadline_us: u64) -> u64 {
        deadline_us.saturating_sub(self.keyspace_now_us()).div_ceil(1_000)
    }

    /// Sets the deadline of the entry with this dot from its remaining time, if it has one.
    pub(in crate::keyspace) fn set_remaining(&mut self, causality: &Causality<S>, dot: Dot, remaining_ms: Option<u64>) {
        let Some(remaining_ms) = remaining_ms else { return };
        let Some(at) = self.slot_of(dot) else { return };
        let deadline_us = self.keyspace_now_us().saturating_add(remaining_ms.saturating_mul(1_000));
        self.set_keyspace_deadline(causality, at, deadline_us);
    }

    /// Whether a slot has a value that is visible, or was hidden only after `since_us`.
    pub(in crate::keyspace) fn was_visible_since(&self, at: u32, since_us: u64) -> bool {
        self.has_value(at) && self.stage(at).is_none_or(|(_, time_us)| time_us > since_us)
    }

    /// Sets the deadline of the value in a slot, at most its whole TTL from now. Returns whether that hid the value or
    /// made it visible again.
    pub(crate) fn set_keyspace_deadline(&mut self, causality: &Causality<S>, at: u32, deadline_us: u64) -> bool {
        if_in_keyspace!(at, self.set_packed_deadline(causality, at, deadline_us));
        let Some(ttl_us) = self.ttl_us(at) else { return false };
        let now_us = self.keyspace_now_us();
        let deadline_us = deadline_us.min(now_us.saturating_add(ttl_us));
        let stage = if deadline_us <= now_us { Stage::Hidden } else { Stage::Expiring };

        let was_hidden = self.is_hidden_in_keyspace(at);
        self.set_keyspace_stage(causality, at, Some((stage, deadline_us)));
        self.root_restaged(causality, at);
        was_hidden != self.is_hidden_in_keyspace(at)
    }

    /// Adapts all queues after the uptime clock was set back. `changed` receives the dot of each value whose
    /// visibility changes. O(keys · log keys).
    pub(in crate::keyspace) fn rewind(&mut self, causality: &Causality<S>, mut changed: impl FnMut(Dot)) {
        for at in 0..self.slots() {
            // Setting a deadline again limits it to the value's TTL.
            let deadline_us = self.deadline(at);
            if let Some(deadline_us) = deadline_us {
                let has_changed_visibility = self.set_keyspace_deadline(causality, at, deadline_us);
                if has_changed_visibility && let Some(dot) = self.dot(at) {
                    changed(dot);
                }
            }

            // A hidden value restarts its wait, unless its time in the queue is a deadline that has passed.
            if let Some((stage, time_us)) = self.stage(at)
                && stage != Stage::Expiring
                && (deadline_us.is_none() || time_us > self.keyspace_now_us())
            {
                let stage = if stage == Stage::Waiting { stage } else { Stage::Hidden };
                self.set_keyspace_stage(causality, at, Some((stage, self.keyspace_now_us())));
            }
        }

        #[cfg(feature = "alloc")]
        self.rewind_generations(causality, &mut changed);
    }

    /// The bytes of the strings in a slot, or of a packed entry's typed key.
    pub(in crate::keyspace) fn slot_bytes(&self, at: u32) -> usize {
        if_in_keyspace!(
            at,
            self.keyspace_reader()
                .and_then(|reader| Some(reader.key(reader.generation_at(at)?)))
                .map_or(0, <[u8]>::len)
        );
        self.slots.get(at as usize).map_or(0, |slot| slot.key.size(&self.texts) + slot.value.size(&self.texts))
    }

    /// A skip of this row up to the returned dot may hide a deletion.
    #[inline]
    pub(in crate::keyspace) fn keyspace_horizon(&self, row: RowId) -> u64 {
        self.lifetimes.as_deref().and_then(|lifetimes| lifetimes.horizons.get(row.at()).copied()).unwrap_or(0)
    }

    pub(in crate::keyspace) fn raise_horizon(&mut self, dot: Dot) {
        let lifetimes = self.lifetimes.as_deref_mut();
        if let Some(horizon) = lifetimes.and_then(|lifetimes| lifetimes.horizons.grown_to(dot.row.at(), 0)) {
            *horizon = dot.seq.max(*horizon);
        }
    }

    /// Records that the entry with this dot and timestamp is dead, although no tombstone says so.
    pub(in crate::keyspace) fn note_dead(&mut self, dot: Dot, stamp_us: u64) {
        self.raise_watermark(GcWatermark { stamp_us });
        self.raise_horizon(dot);
    }

    /// Frees the slot of a tombstone or a value. From then on the causal context is the only record of the deletion.
    pub(in crate::keyspace) fn free_dead(&mut self, causality: &Causality<S>, at: u32) {
        if let Some((dot, (_, stamp_us))) = self.dot(at).zip(self.written(at)) {
            self.note_dead(dot, stamp_us);
            self.remove(causality, at);
        }
        // The caller has encoded the key, and one input can evict many entries.
        #[cfg(feature = "alloc")]
        self.clear_keyspace_text_cache();
    }
}
