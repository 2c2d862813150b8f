//! The key-value store: a last-writer-wins map.
//!
//! An entry consists of a key, a value and a timestamp. The entry with the larger (timestamp, node id, epoch) wins.
//! This order is total, so all replicas choose the same winner.
//!
//! A deletion leaves a *tombstone*, which has a timestamp and a dot like a write. On equal timestamps, a deletion wins
//! over a write. Tombstones are invisible to readers and do not affect the fingerprint. A tombstone is purged once no
//! older write of its key can arrive; the caller of [`LwwMap::forget`] decides when that is.

use core::cmp::Ordering;

use super::chain::{Ends, Link};
use super::reserved::{is_reserved, plain};
use super::{Applied, At, Bound, Lane, Merged, Refused, Replicated, Waiting};
use crate::causality::{Arg, Causality, Dot, Entry, RowId, Tag};
use crate::id::{Value, json_len, mix};
use crate::storage::{Buf, Index, Limits, Part as _, Storage, Texts};

mod budget;
mod fingerprint;
mod generation_index;
mod generations;
mod hiding;
mod holes;
#[cfg(feature = "alloc")]
mod lent;
mod level0;
mod lifetimes;
mod names;
#[cfg(feature = "alloc")]
mod orders;
#[cfg(feature = "alloc")]
mod prefetch;
mod reserved;
mod slot;
mod stage;
mod tombstones;
mod totals;
use budget::Accounting;
pub use budget::StoreBudget;
use holes::Holes;
pub(crate) use holes::{Anchor, Queue};
use lifetimes::Lifetimes;
#[cfg(feature = "alloc")]
pub(crate) use orders::{Order, Upkeep};
#[cfg(feature = "alloc")]
pub use prefetch::PREFETCH_KEYS_MAX;
use reserved::{Reserved, Shape};
use slot::{NONE, Slot, SlotQueue, Stored, hashes, owner, text_len};
#[cfg(feature = "alloc")]
pub(crate) use stage::NO_DEADLINE;
pub(crate) use stage::Stage;
pub use tombstones::GcWatermark;
pub(crate) use totals::Known;

/// Tag of a write.
const WRITE: Tag = Tag(b'w');
/// Tag of a deletion.
const DELETE: Tag = Tag(b'd');

/// A decoded write or deletion.
struct Said<'a> {
    key: Value<'a>,
    /// `None`: the key is deleted.
    value: Option<Value<'a>>,
    stamp_us: u64,
}

impl<'a> Said<'a> {
    fn of(entry: &Entry<'a>) -> Option<Self> {
        let (key, value, stamp) = match entry.args() {
            [key, value, stamp] if entry.tag == WRITE => (key, Some(value.as_value()?), stamp),
            [key, stamp] if entry.tag == DELETE => (key, None, stamp),
            _ => return None,
        };
        Some(Self { key: key.as_value()?, value, stamp_us: stamp.as_unsigned()? })
    }
}

/// See [`LwwMap::before`].
#[derive(Clone, Copy)]
struct Replaced {
    term: u64,
    visible: Shape,
    /// The timestamp of the value, if there was one.
    value_us: Option<u64>,
}

impl Replaced {
    const NOTHING: Self = Self { term: 0, visible: Shape::NOTHING, value_us: None };
}

/// The string handle type of a storage.
type Handle<S> = <<S as Storage>::Texts as Texts>::Handle;

/// The space that a group of writes needs, computed before any of them is applied.
#[derive(Clone, Copy, Debug, Default)]
pub struct Needs {
    keys: usize,
    /// Bytes of the new keys.
    key_bytes: usize,
    /// Bytes of strings that the writes add. `freed` counts the bytes they overwrite.
    added: usize,
    freed: usize,
    /// The peak of `added - freed`.
    peak_bytes: usize,
    /// The latest timestamp among the replaced entries.
    latest_us: u64,
}

impl Needs {
    /// The latest timestamp among the replaced entries.
    #[must_use]
    pub fn latest_us(&self) -> u64 {
        self.latest_us
    }
}

/// A last-writer-wins map.
#[derive(Clone)]
pub struct LwwMap<S: Storage> {
    slots: S::PerKey<Slot<Handle<S>>>,
    texts: S::Texts,
    index: S::KeyIndex,
    /// The secret key of the hashes in `index`.
    key: u64,
    ends: S::PerRow<Ends>,
    fingerprint: u64,
    text_bytes: usize,
    tombstones: SlotQueue,
    free: SlotQueue,
    /// `None` on fixed storage, where reserved keys are counted like ordinary keys.
    reserved: Option<S::Chosen<Reserved<S>>>,
    /// Present at feature level 1.
    lifetimes: Option<S::Chosen<Lifetimes<S>>>,
    /// Present at feature level 2.
    holes: Option<S::Chosen<Holes<S>>>,
    /// Present if the map has a memory budget.
    accounting: Option<S::Chosen<Accounting>>,
    /// The current era: see [`LwwMap::forget`].
    era: u32,
    watermark: GcWatermark,
}

impl<S: Storage> core::fmt::Debug for LwwMap<S> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("LwwMap").field("keys", &self.len()).finish_non_exhaustive()
    }
}

impl<S: Storage> LwwMap<S> {
    /// The number of keys. [Reserved keys](crate::ReservedKey) are not counted, although they use
    /// [capacity](LwwMap::room).
    #[must_use]
    pub fn len(&self) -> usize {
        let reserved = self.reserved.as_deref().map_or(0, |reserved| reserved.keys);
        self.slots.len() - (self.tombstones.len + self.free.len + reserved) as usize - self.hidden()
    }

    /// Whether the map has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many more keys fit.
    #[must_use]
    pub fn room(&self) -> usize {
        self.slots.room() + self.free.len as usize
    }

    #[doc(hidden)]
    /// The maximum length of a stored string in bytes, measured as JSON. It can rise with the switch to feature level 1.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        self.text_bytes
    }

    /// Bytes left for strings.
    #[must_use]
    pub fn text_room(&self) -> usize {
        self.texts.room()
    }

    /// The number of tombstones. Each occupies the slot of one key.
    #[must_use]
    pub fn tombstones(&self) -> usize {
        if Self::IS_THERE { self.tombstones.len as usize } else { 0 }
    }

    #[doc(hidden)]
    /// Adds the space that a write needs to `needs`. `frees` credits the overwritten value; if a key is written several
    /// times, only the last write may set it.
    pub fn count(&self, needs: &mut Needs, key: Value<'_>, value: Value<'_>, frees: bool) {
        let found = self.find(key);
        needs.keys += usize::from(found.is_none());
        needs.latest_us = needs.latest_us.max(self.replaced_us(found));
        if !S::Texts::SHARED {
            return;
        }
        let key_bytes = if found.is_none() { text_len(Some(key)) } else { 0 };
        needs.key_bytes += key_bytes;
        needs.added += text_len(Some(value)) + key_bytes;
        let old = found.filter(|_| frees).and_then(|at| self.slots.get(at as usize));
        needs.freed += old.map_or(0, |old| old.value.bytes(&self.texts).len());
        needs.peak_bytes = needs.peak_bytes.max(needs.added.saturating_sub(needs.freed));
    }

    #[doc(hidden)]
    /// The timestamp that a write must exceed. For a missing key this is the GC watermark, because its tombstone may
    /// have been purged.
    fn replaced_us(&self, found: Option<u32>) -> u64 {
        let floor_us = self.watermark.stamp_us;
        let stamp_us = found.and_then(|at| self.slots.get(at as usize)).map_or(floor_us, |slot| slot.stamp_us);
        // At level 1 a node that missed a deletion still stores the old value, while others store the tombstone.
        let lifetimes = self.lifetimes.as_deref();
        lifetimes.map_or(stamp_us, |lifetimes| stamp_us.max(floor_us).max(lifetimes.generations.latest_head_us))
    }

    #[doc(hidden)]
    /// The timestamp that a write of `key` must exceed: that of its last write or deletion, or the GC watermark.
    #[must_use]
    pub fn before_us(&self, key: Value<'_>) -> u64 {
        self.replaced_us(self.find(key))
    }

    #[doc(hidden)]
    /// Checks that the writes counted in `needs` fit.
    ///
    /// # Errors
    /// The limit that would be exceeded.
    pub fn has_room(&self, needs: &Needs) -> Result<(), Bound> {
        if needs.keys > self.room() {
            return Err(Bound::Keys(self.slots.limit()));
        }
        if needs.peak_bytes > self.texts.room() {
            return Err(self.texts_full());
        }
        Ok(())
    }

    #[doc(hidden)]
    /// Doubles the capacity for strings while the log is replayed, or restores it.
    pub fn widen(&mut self, wide: bool) {
        self.texts.widen(wide);
    }

    fn texts_full(&self) -> Bound {
        Bound::StoreText(self.texts.limit())
    }

    #[doc(hidden)]
    /// The slot of a key or of its tombstone.
    #[must_use]
    pub fn find(&self, key: Value<'_>) -> Option<u32> {
        self.index.find(key.index_hash(self.key), |at| {
            self.slots.get(at as usize).is_some_and(|slot| slot.key.is(key, &self.texts))
        })
    }

    #[doc(hidden)]
    /// The key, value and timestamp in a slot from [`LwwMap::find`]. A tombstone has no value.
    #[must_use]
    pub fn slot(&self, at: u32) -> Option<(Value<'_>, Option<Value<'_>>, u64)> {
        let slot = self.slots.get(at as usize)?;
        Some((slot.key.get(&self.texts)?, slot.value.get(&self.texts), slot.stamp_us))
    }

    /// The value and timestamp of a key.
    #[must_use]
    pub fn get(&self, key: Value<'_>) -> Option<(Value<'_>, u64)> {
        let (_, value, stamp_us) = self.shown(self.find(key)?)?;
        Some((value, stamp_us))
    }

    #[doc(hidden)]
    /// The timestamp of the last known write or deletion of a key.
    #[must_use]
    pub fn stamp_us(&self, key: Value<'_>) -> Option<u64> {
        Some(self.slots.get(self.find(key)? as usize)?.stamp_us)
    }

    #[doc(hidden)]
    /// The slots of all keys from slot `first` on, excluding reserved keys. A key keeps its slot until it is deleted.
    pub fn places_from(&self, first: u32) -> impl Iterator<Item = u32> {
        let slots = self.slots.get(first as usize..).unwrap_or(&[]);
        let is_shown = |slot: &Slot<_>| {
            slot.value.get(&self.texts).is_some() && slot.key.get(&self.texts).is_some_and(|key| !is_reserved(key))
        };
        slots.iter().zip(first..).filter(move |(slot, at)| is_shown(slot) && !self.is_gone(*at)).map(|(_, at)| at)
    }

    #[doc(hidden)]
    /// The slots of all keys.
    pub fn places(&self) -> impl Iterator<Item = u32> {
        self.places_from(0)
    }

    /// All keys with their values and timestamps, in no particular order, excluding [reserved
    /// keys](crate::ReservedKey).
    pub fn iter(&self) -> impl Iterator<Item = (Value<'_>, Value<'_>, u64)> {
        self.stored().filter(|(key, ..)| !is_reserved(*key)).map(|(key, value, stamp_us)| (key, plain(value), stamp_us))
    }

    /// Like [`LwwMap::iter`], but includes [reserved keys](crate::ReservedKey) and returns values in their stored form:
    /// see [`Expiring`](crate::Expiring).
    pub fn stored(&self) -> impl Iterator<Item = (Value<'_>, Value<'_>, u64)> {
        let visible = self.slots.iter().zip(0..).filter(|(_, at)| !self.is_gone(*at));
        visible.filter_map(|(slot, _)| Some((slot.key.get(&self.texts)?, slot.value.get(&self.texts)?, slot.stamp_us)))
    }

    #[doc(hidden)]
    /// An entry that writes `value` under `key`.
    #[must_use]
    pub fn write<'a>(key: Value<'a>, value: Value<'a>, stamp_us: u64) -> Entry<'a> {
        Entry::three(WRITE, [key.into(), value.into(), Arg::unsigned(stamp_us)])
    }

    #[doc(hidden)]
    /// An entry that deletes `key`.
    #[must_use]
    pub fn delete(key: Value<'_>, stamp_us: u64) -> Entry<'_> {
        Entry::two(DELETE, [key.into(), Arg::unsigned(stamp_us)])
    }

    fn overwrite(&mut self, at: u32, dot: Dot, value: Option<Value<'_>>, stamp_us: u64) -> Result<(), Refused> {
        let old = self.slots.get(at as usize).map(|slot| &slot.value);
        let new = match (old, value) {
            (Some(Stored::Text(handle)), Some(Value::Text(text))) if self.texts.overwrite(handle, text) => None,
            _ => {
                self.make_room(text_len(value), old.map_or(0, |old| old.bytes(&self.texts).len()))?;
                Some(self.keep(value, owner(at, true))?)
            }
        };
        self.unlink(at);
        if let Some(slot) = self.slots.get_mut(at as usize) {
            if let Some(new) = new {
                slot.value.release(&mut self.texts);
                slot.value = new;
            }
            (slot.stamp_us, slot.link) = (stamp_us, Link::new(dot.seq, dot.row.0));
        }
        self.link(at, dot);
        Ok(())
    }

    fn insert(&mut self, dot: Dot, key: Value<'_>, value: Option<Value<'_>>, stamp_us: u64) -> Result<u32, Refused> {
        let full = Refused::Full(Bound::Keys(self.slots.limit()));
        if self.room() == 0 {
            return Err(full);
        }
        self.make_room(text_len(Some(key)) + text_len(value), 0)?;
        let free = self.free.first;
        let at = if free == NONE { self.slots.len() as u32 } else { free };
        let Self { slots, texts, index, .. } = self;
        if !index.insert(key.index_hash(self.key), at, hashes(slots, texts, self.key)) {
            return Err(full);
        }
        if let Some(accounting) = self.accounting.as_deref_mut() {
            accounting.key_bytes += text_len(Some(key));
        }
        let link = Link::new(dot.seq, dot.row.0);
        let (key, value) = (self.keep(Some(key), owner(at, false))?, self.keep(value, owner(at, true))?);
        let slot = Slot { key, value, stamp_us, link };
        if free == NONE {
            self.slots.push(slot).map_err(|_| full)?;
        } else {
            self.free.take(&mut self.slots, at);
            if let Some(place) = self.slots.get_mut(at as usize) {
                *place = slot;
            }
        }
        self.link(at, dot);
        Ok(at)
    }

    /// Removes a slot from its row's tree and, if it is a tombstone, from the tombstone queue.
    #[inline]
    fn unlink(&mut self, at: u32) {
        let old = self.slots.get(at as usize).map(Slot::row);
        if let Some(ends) = old.and_then(|row| self.ends.get_mut(row.at())) {
            ends.remove(&mut self.slots, at);
        }
        if self.slots.get(at as usize).is_some_and(Slot::is_tombstone) {
            self.tombstones.take(&mut self.slots, at);
        }
    }

    /// Inserts a slot into its row's tree and, if it is a tombstone, into the tombstone queue.
    fn link(&mut self, at: u32, dot: Dot) {
        if let Some(ends) = self.ends.grown_to(dot.row.at(), Ends::empty()) {
            ends.insert(&mut self.slots, at);
        }
        if self.slots.get(at as usize).is_some_and(Slot::is_tombstone) {
            self.tombstones.add(&mut self.slots, at, self.era);
        }
    }

    /// Turns a write into a tombstone that is not queued yet.
    fn take_value(&mut self, causality: &Causality<S>, at: u32) {
        let before = self.before(causality, at);
        if let Some(slot) = self.slots.get_mut(at as usize) {
            slot.value.release(&mut self.texts);
        }
        self.after(causality, at, before);
    }

    /// Frees a slot, whether it stores a value or a tombstone.
    fn remove(&mut self, causality: &Causality<S>, at: u32) {
        if self.slots.get(at as usize).is_some_and(Slot::is_tombstone) {
            self.tombstones.take(&mut self.slots, at);
        } else {
            self.take_value(causality, at);
        }
        self.free(at);
    }

    /// Captures what a slot contributes to the derived state, before its value changes.
    #[inline]
    fn before(&self, causality: &Causality<S>, at: u32) -> Replaced {
        let Some(slot) = self.slots.get(at as usize) else { return Replaced::NOTHING };
        let visible = if self.is_hidden(at) { Shape::NOTHING } else { Shape::of(&slot.value, &self.texts) };
        Replaced { term: self.term(at, causality), visible, value_us: (!slot.is_tombstone()).then_some(slot.stamp_us) }
    }

    /// Updates the fingerprint, the deadline, the counter totals and the name index after a slot's value has changed.
    #[inline]
    fn after(&mut self, causality: &Causality<S>, at: u32, before: Replaced) {
        self.restart_lifetime(at);
        self.fingerprint = self.fingerprint.wrapping_sub(before.term).wrapping_add(self.term(at, causality));
        if let Some((reserved, slot)) = self.reserved.as_deref_mut().zip(self.slots.get(at as usize)) {
            let shape = Shape::of(&slot.value, &self.texts);
            if let Some(key) = reserved.note(&slot.key, &self.texts, self.key, [before.visible, shape]) {
                if before.value_us.is_some() != shape.has_value {
                    reserved.names.update(at, key, self.key, shape.has_value);
                }
                self.apply_offset(causality, at);
            }
        }
        self.update_generation(causality, at, before.value_us, before.visible.has_value);
        #[cfg(feature = "alloc")]
        self.follow_change(at, before.value_us.filter(|_| before.visible.has_value));
    }

    /// Frees the slot of a tombstone that has already been removed from the queue.
    fn free(&mut self, at: u32) {
        let Self { slots, texts, index, .. } = self;
        let Some((row, key)) = slots.get(at as usize).and_then(|slot| Some((slot.row(), slot.key.get(texts)?))) else {
            return;
        };
        index.remove(key.index_hash(self.key), at, hashes(slots, texts, self.key));
        if let Some(accounting) = self.accounting.as_deref_mut() {
            accounting.key_bytes -= text_len(Some(key));
        }
        if let Some(ends) = self.ends.get_mut(row.at()) {
            ends.remove(&mut self.slots, at);
        }
        if let Some(slot) = self.slots.get_mut(at as usize) {
            slot.key.release(&mut self.texts);
        }
        self.free.add(&mut self.slots, at, 0);
    }

    /// Whether a value is within the string limit.
    pub(crate) fn fits(&self, value: Value<'_>) -> bool {
        match value {
            // JSON needs at most 6 bytes for each byte, so short strings are not scanned.
            Value::Text(text) => {
                S::ADJUSTABLE && text.len() <= self.text_bytes / 6 || json_len(text) <= self.text_bytes
            }
            Value::Int(_) => true,
        }
    }

    fn make_room(&mut self, bytes: usize, freed: usize) -> Result<(), Refused> {
        if self.accounting.is_some() {
            self.trim();
        }
        let fits = self.texts.make_room(bytes, freed, &mut *self.slots);
        if fits { Ok(()) } else { Err(Refused::Full(self.texts_full())) }
    }

    /// Stores a value. The caller must have called `make_room`.
    fn keep(&mut self, value: Option<Value<'_>>, owner: u32) -> Result<Stored<Handle<S>>, Refused> {
        match value {
            None => Ok(Stored::NOTHING),
            Some(Value::Int(int)) => Ok(Stored::Int(int)),
            Some(Value::Text(text)) => {
                let kept = self.texts.append(text, owner);
                debug_assert!(kept.is_some(), "room was made for the string");
                kept.map(Stored::Text).ok_or(Refused::Full(self.texts_full()))
            }
        }
    }
}

/// Breaks the tie between two writes, or two deletions, with the same timestamp. The order is total.
#[cold]
pub(super) fn order<S: Storage>(causality: &Causality<S>, one: RowId, other: RowId) -> Ordering {
    let Causality { members, rows, .. } = causality;
    let (one, other) = (rows.get(one), rows.get(other));
    // The indices of the initial members are sorted by id, and a fixed membership has no other indices.
    let ids = if S::MEMBERS_CHANGE {
        members.id_bytes(one.node).cmp(members.id_bytes(other.node))
    } else {
        one.node.cmp(&other.node)
    };
    ids.then(one.epoch.cmp(&other.epoch))
}

impl<S: Storage> LwwMap<S> {
    /// Whether the slot's entry is at least as new as `said`.
    fn is_superseded(causality: &Causality<S>, dot: Dot, said: &Said<'_>, slot: &Slot<Handle<S>>) -> bool {
        let stamps = (said.stamp_us, said.value.is_none()).cmp(&(slot.stamp_us, slot.is_tombstone()));
        stamps.then_with(|| order(causality, dot.row, slot.row())).is_le()
    }
}

impl<S: Storage> Replicated<S> for LwwMap<S> {
    const LANE: Lane = Lane::Push;
    const IS_THERE: bool = S::ADJUSTABLE || S::LIMITS.keys > 0;

    #[cfg_attr(not(debug_assertions), inline(always))]
    fn unfilled(limits: &Limits) -> Self {
        Self {
            slots: S::PerKey::with_limit(limits.keys),
            texts: S::Texts::with_limits(limits),
            index: S::KeyIndex::with_limit(limits.keys),
            key: 0,
            ends: S::PerRow::with_limit(limits.rows),
            fingerprint: 0,
            text_bytes: limits.text_bytes,
            tombstones: SlotQueue::EMPTY,
            free: SlotQueue::EMPTY,
            reserved: if S::ADJUSTABLE { S::Chosen::new(Reserved::new(limits.keys)) } else { None },
            lifetimes: None,
            holes: None,
            accounting: None,
            era: 1,
            watermark: GcWatermark::default(),
        }
    }

    fn fill(&mut self, _: &Limits, key: u64) {
        self.key = key;
    }

    fn owns(tag: Tag) -> bool {
        tag == WRITE || tag == DELETE
    }

    #[inline(never)]
    fn merge(&mut self, causality: &mut Causality<S>, dot: Dot, entry: &Entry<'_>) -> Result<Merged, Refused> {
        let said = Said::of(entry).filter(|said| said.value.is_none_or(|value| self.fits(value)));
        let said = said.ok_or(Refused::Unreadable)?;
        let Said { key, value, stamp_us } = said;
        if !causality.clock.is_possible(stamp_us) {
            return Err(Refused::ClockAhead);
        }
        let found = self.find(key);
        let (at, before) = match found.and_then(|at| Some((at, self.slots.get(at as usize)?))) {
            Some((at, slot)) => {
                if Self::is_superseded(causality, dot, &said, slot) {
                    let _ = causality.clock.observe(stamp_us);
                    self.close_holes(dot, key, stamp_us);
                    return Ok(Merged::Superseded);
                }
                let before = self.before(causality, at);
                self.overwrite(at, dot, value, stamp_us)?;
                (at, before)
            }
            None => {
                if !self.fits(key) {
                    return Err(Refused::Unreadable);
                }
                (self.insert(dot, key, value, stamp_us)?, Replaced::NOTHING)
            }
        };
        self.after(causality, at, before);
        self.close_holes(dot, key, stamp_us);
        // The clock ignores a timestamp that is far ahead.
        let _ = causality.clock.observe(stamp_us);
        Ok(Merged::Applied)
    }

    fn covers(&self, causality: &Causality<S>, dot: Dot, entry: &Entry<'_>) -> bool {
        let Some(said) = Said::of(entry) else { return true };
        let slot = self.find(said.key).and_then(|at| self.slots.get(at as usize));
        slot.is_some_and(|slot| Self::is_superseded(causality, dot, &said, slot))
    }

    fn check(
        &self,
        causality: &Causality<S>,
        dot: Dot,
        entry: &Entry<'_>,
        waiting: Waiting,
    ) -> Result<Merged, Refused> {
        let Said { key, value, stamp_us } = Said::of(entry).ok_or(Refused::Unreadable)?;
        if !self.fits(key) || value.is_some_and(|value| !self.fits(value)) {
            return Err(Refused::Unreadable);
        }
        if !causality.clock.is_possible(stamp_us) {
            return Err(Refused::ClockAhead);
        }
        if self.covers(causality, dot, entry) {
            return Ok(Merged::Superseded);
        }
        let mut needs = Needs::default();
        // An integer stands in for a tombstone, since neither uses string space.
        self.count(&mut needs, key, value.unwrap_or(Value::Int(0)), true);
        // The deletion of a stored key only frees space, so it never competes with the staged changes.
        if value.is_some() || needs.keys > 0 {
            needs.peak_bytes += waiting.bytes;
        }
        if needs.keys > 0 {
            needs.keys += waiting.entries;
        }
        self.has_room(&needs).map_err(Refused::Full)?;
        Ok(Merged::Applied)
    }

    fn seek(&self, row: RowId, after: u64) -> Option<At> {
        self.ends.get(row.at())?.seek(&self.slots, after).map(At::slot)
    }

    fn next(&self, at: At) -> Option<At> {
        Ends::next(&self.slots, at.slot).map(At::slot)
    }

    fn seq(&self, at: At) -> u64 {
        self.slots.get(at.slot as usize).map_or(0, |slot| slot.link.seq)
    }

    fn entry<'a>(&'a self, at: At, _: &'a Causality<S>) -> Entry<'a> {
        let slot = self.slot(at.slot);
        debug_assert!(slot.is_some(), "a place that `seek` or `next` gave has a slot");
        match slot {
            Some((key, Some(value), stamp_us)) => Self::write(key, value, stamp_us),
            Some((key, None, stamp_us)) => Self::delete(key, stamp_us),
            None => Entry::NOTHING,
        }
    }

    fn applied<'a>(&self, entry: &Entry<'a>) -> Applied<'a> {
        match Said::of(entry) {
            Some(Said { key, value: Some(value), .. }) => Applied::Written { key, value },
            Some(Said { key, value: None, .. }) => Applied::Deleted { key },
            None => Applied::Other(*entry),
        }
    }

    fn fingerprint(&self) -> u64 {
        mix(self.fingerprint.rotate_left(2))
    }
}

#[cfg(test)]
mod tests;
