//! Merges raw values, and the heads and parts of [typed keys](crate::typed) into their generations.

extern crate alloc;

use alloc::vec::Vec;

use super::content::Content as _;
use super::fingerprint::term_of;
use super::generations::Cause;
use super::packed::{Editor, Flag, Generation, Packed, Place, Reader, Record, Share};
use super::slot::Stored;
use super::stage::NO_DEADLINE;
use super::usage::{Measure, Usage};
use super::{Decoded, Handle, LwwMap, Needs};
use crate::causality::{Causality, Dot};
use crate::id::{Value, fast_hash_bytes, hash_bytes, mix2};
use crate::replicated::raw::{Raw, spell_key};
use crate::replicated::reserved::is_reserved;
use crate::replicated::typed_entry::{Class, HEAD_PREFIX, HEADER_BYTES, Kind, TypedEntry, is_member};
use crate::replicated::{Bound, Merged, Refused};
use crate::storage::{Storage, Texts as _};

/// What an entry contributes to its generation and to the totals.
#[derive(Clone, Copy, Default)]
struct Contribution {
    share: Share,
    usage: Usage,
    is_tombstone: bool,
    is_field_part: bool,
}

/// An entry that is about to be replaced or removed.
#[derive(Clone, Copy)]
struct Old {
    place: Place,
    contribution: Contribution,
    /// Its place in the order of arrival, and its timestamp, if it has a value.
    value: Option<(u64, u64)>,
}

/// The key of a head or a part.
#[derive(Clone, Copy)]
pub(super) struct PackedKey<'a> {
    text: &'a str,
    pub(super) typed: TypedEntry<'a>,
    /// What follows the key of the head.
    name: &'a [u8],
}

impl<'a> PackedKey<'a> {
    #[inline]
    fn of(text: &'a str) -> Option<Self> {
        let typed = TypedEntry::of(text)?;
        Some(Self { text, typed, name: text.as_bytes().get(typed.head.len()..)? })
    }
}

impl<S: Storage> LwwMap<S> {
    /// `None` at feature level 0.
    #[inline(always)]
    pub(super) fn packed(&self) -> Option<Reader<'_, S::Texts>> {
        self.lifetimes.as_deref().map(|lifetimes| Reader { packed: &lifetimes.packed, texts: &self.texts })
    }

    #[inline(always)]
    pub(super) fn packed_mut(&mut self) -> Option<&mut Packed<Handle<S>>> {
        self.lifetimes.as_deref_mut().map(|lifetimes| &mut lifetimes.packed)
    }

    #[inline]
    pub(super) fn editor(&mut self) -> Option<Editor<'_, S::Texts>> {
        let Self { lifetimes, texts, slots, .. } = self;
        lifetimes.as_deref_mut().map(|lifetimes| Editor { packed: &mut lifetimes.packed, texts, slots })
    }

    /// Decodes a key whose entry is packed.
    #[inline(always)]
    pub(super) fn packed_key<'k>(&self, key: Value<'k>) -> Option<PackedKey<'k>> {
        match key {
            Value::Text(text) if self.is_level_1() && text.starts_with(HEAD_PREFIX) => PackedKey::of(text),
            Value::Text(_) | Value::Int(_) => None,
        }
    }

    /// The generation that a key names, and the entry in it.
    #[inline]
    pub(super) fn locate(&self, key: PackedKey<'_>) -> (Option<u32>, Option<Record<'_>>) {
        let Some(reader) = self.packed() else { return (None, None) };
        let generation = reader.find(key.typed.key.as_bytes(), key.typed.id);
        (generation, generation.and_then(|generation| reader.entry(generation, key.name)))
    }

    /// The slot of a head or a part that was stored as an opaque key at feature level 0.
    #[inline]
    pub(super) fn unpacked(&self, key: PackedKey<'_>) -> Option<u32> {
        self.reserved.as_deref().filter(|it| it.has_unpacked).and_then(|_| self.find_slot(Value::Text(key.text)))
    }

    /// Whether an entry may have a packed key or a binary value.
    #[inline(always)]
    pub(super) fn needs_decoding(&self, decoded: &Decoded<'_>) -> bool {
        self.is_level_1() && (is_reserved(decoded.key) || decoded.value.is_some_and(is_reserved))
    }

    #[inline(never)]
    pub(super) fn merge_spelled(
        &mut self,
        causality: &mut Causality<S>,
        dot: Dot,
        Decoded { key, value, stamp_us }: Decoded<'_>,
    ) -> Result<Merged, Refused> {
        let mut buffer = Vec::new();
        let value = value.map(|value| Raw::decode(value, &mut buffer));
        self.merge_raw(causality, dot, Decoded { key, value, stamp_us })
    }

    /// Like [`Replicated::merge`](crate::replicated::Replicated::merge). Needs feature level 1.
    #[inline]
    pub(crate) fn merge_raw(
        &mut self,
        causality: &mut Causality<S>,
        dot: Dot,
        decoded: Decoded<'_, Raw<'_>>,
    ) -> Result<Merged, Refused> {
        let Some(key) = self.packed_key(decoded.key) else { return self.merge_slot(causality, dot, decoded) };
        self.validate(causality, &decoded)?;
        let unpacked = self.unpacked(key);
        let merged = if unpacked.is_some() && self.includes(causality, dot, &decoded) {
            Merged::Superseded
        } else {
            self.merge_packed(causality, dot, key, &decoded)?
        };
        unpacked.filter(|_| merged == Merged::Applied).into_iter().for_each(|at| self.remove(causality, at));
        self.close_holes(dot, decoded.key, decoded.stamp_us);
        let _ = causality.clock.observe(decoded.stamp_us);
        Ok(merged)
    }

    fn merge_packed(
        &mut self,
        causality: &Causality<S>,
        dot: Dot,
        key: PackedKey<'_>,
        decoded: &Decoded<'_, Raw<'_>>,
    ) -> Result<Merged, Refused> {
        let ((generation, old), Decoded { value, stamp_us, .. }) = (self.locate(key), *decoded);
        match old {
            Some(old) if Self::is_older(causality, dot, decoded, (old.stamp_us, old.value.is_none()), old.dot.row) => {
                return Ok(Merged::Superseded);
            }
            None if !self.fits(decoded.key) => return Err(Refused::Unreadable),
            Some(_) | None => {}
        }
        let (mut needs, size) = (Needs::default(), value.map_or(0, |value| value.size(self.measure())));
        self.count_packed(&mut needs, key, (generation, old), size, true);
        self.check_capacity(&needs).map_err(Refused::Full)?;
        let (full, hash) = (Refused::Full(self.texts_full()), self.term_hash(key.text));
        let old = old.map(|old| self.old(causality, key, hash, &old));
        let generation = generation.or_else(|| self.add_generation(key)).ok_or(full)?;
        let new = Record { at: 0, id: key.typed.id, name: key.name, value, stamp_us, dot, number: 0, era: 0 };
        let is_stored = self.store(causality, generation, (key, hash), old, new);
        if is_stored {
            self.follow(causality, generation, key, old, Some(&new));
        } else {
            self.release_if_unused(generation);
        }
        if is_stored { Ok(Merged::Applied) } else { Err(full) }
    }

    /// [`LwwMap::count`] for a head or a part, whose value is charged `size` bytes.
    #[inline]
    pub(super) fn count_packed(
        &self,
        needs: &mut Needs,
        key: PackedKey<'_>,
        (generation, old): (Option<u32>, Option<Record<'_>>),
        size: usize,
        frees: bool,
    ) {
        let (measure, TypedEntry { id, key: typed_key, .. }) = (self.measure(), key.typed);
        let mut added = measure.part(typed_key.len(), key.name.len(), size);
        // The writes to a new generation mostly follow each other.
        if generation.is_none() && needs.new_generation.replace(id) != Some(id) {
            added = added.plus(measure.generation(typed_key.len()));
        }
        if let Some(old) = old {
            let part = |size| measure.part(typed_key.len(), key.name.len(), size);
            let kept = part(0);
            added = added.minus(kept);
            needs.freed += part(old.value.filter(|_| frees).map_or(0, |old| old.size(measure))).minus(kept).bytes;
        }
        needs.keys += added.entries;
        needs.key_bytes += added.key_bytes;
        needs.added += added.bytes;
        needs.peak_bytes = needs.peak_bytes.max(needs.added.saturating_sub(needs.freed));
        needs.latest_us = needs.latest_us.max(self.replaced_us(old.map(|old| old.stamp_us)));
    }

    /// The hash of an entry's key in its term of the fingerprint.
    fn term_hash(&self, key: &str) -> u64 {
        if self.is_level_2() { fast_hash_bytes(0, key.as_bytes()) } else { hash_bytes(key.as_bytes()) }
    }

    #[inline]
    fn contribution(&self, causality: &Causality<S>, key_len: usize, hash: u64, record: &Record<'_>) -> Contribution {
        let measure = self.measure();
        let usage = measure.part(key_len, record.name.len(), record.value.map_or(0, |value| value.size(measure)));
        let Some(value) = record.value else { return Contribution { usage, is_tombstone: true, ..Default::default() } };
        let contents = if self.is_level_2() { hash } else { mix2(hash, value.hash()) };
        let share = Share {
            term: term_of(causality, contents, record.stamp_us, record.dot.row),
            values: 1,
            members: is_member(record.name).into(),
            key_bytes: usage.key_bytes as u32,
            bytes: usage.bytes as u32,
        };
        Contribution { share, usage, is_tombstone: false, is_field_part: Class::of_name(record.name) == Class::Field }
    }

    #[inline]
    fn old(&self, causality: &Causality<S>, key: PackedKey<'_>, hash: u64, record: &Record<'_>) -> Old {
        let contribution = self.contribution(causality, key.typed.key.len(), hash, record);
        Old { place: Place::of(record), contribution, value: record.value.map(|_| (record.number, record.stamp_us)) }
    }

    /// Replaces what is charged for something.
    #[inline]
    fn recharge(&mut self, old: Usage, new: Usage) {
        self.texts.charge(old.bytes, new.bytes);
        if let Some(packed) = self.packed_mut() {
            packed.totals.used = packed.totals.used.plus(new).minus(old);
        }
    }

    #[inline]
    fn replace_contribution(&mut self, generation: u32, old: Contribution, new: Contribution) {
        self.recharge(old.usage, new.usage);
        let Some(packed) = self.packed_mut() else { return };
        packed.update(generation, |it| it.share.replace(old.share, new.share));
        let (totals, buried) =
            (&mut packed.totals, |it: Contribution| if it.is_tombstone { it.usage } else { Usage::NONE });
        totals.buried = totals.buried.plus(buried(new)).minus(buried(old));
        totals.tombstones = totals.tombstones + usize::from(new.is_tombstone) - usize::from(old.is_tombstone);
        let entries = |it: Contribution| it.share.values as usize + usize::from(it.is_tombstone);
        totals.entries = totals.entries + entries(new) - entries(old);
        totals.field_parts = totals.field_parts + usize::from(new.is_field_part) - usize::from(old.is_field_part);
    }

    fn add_generation(&mut self, key: PackedKey<'_>) -> Option<u32> {
        let generation = self.editor()?.add_generation(key.typed.key.as_bytes(), key.typed.id)?;
        self.recharge(Usage::NONE, self.measure().generation(key.typed.key.len()));
        Some(generation)
    }

    fn release_if_unused(&mut self, generation: u32) {
        let key_len = self.packed().and_then(|reader| Some(reader.key(reader.generation(generation)?).len()));
        if self.editor().is_some_and(|mut editor| editor.release_if_unused(generation)) {
            self.recharge(self.measure().generation(key_len.unwrap_or(0)), Usage::NONE);
        }
    }

    /// Numbers an entry and stores it in place of `old`. Returns false if the arena is full.
    #[inline]
    fn store(
        &mut self,
        causality: &Causality<S>,
        generation: u32,
        (key, hash): (PackedKey<'_>, u64),
        old: Option<Old>,
        mut new: Record<'_>,
    ) -> bool {
        let (contribution, era) = (self.contribution(causality, key.typed.key.len(), hash, &new), self.era);
        let Some(mut editor) = self.editor() else { return false };
        if new.value.is_none() {
            editor.packed.burials += 1;
            (new.number, new.era) = (editor.packed.burials, era);
        } else if key.typed.class >= Class::Member {
            let arrival = old.and_then(|old| old.value).map(|(number, _)| number);
            new.number = arrival.or_else(|| editor.packed.edit(generation, Generation::next_arrival)).unwrap_or(0);
        }
        let is_stored = editor.write(generation, old.map(|old| old.place), &new);
        if is_stored {
            self.replace_contribution(generation, old.map(|old| old.contribution).unwrap_or_default(), contribution);
        }
        is_stored
    }

    /// Updates what follows from an entry, after `old` was replaced by `new` or removed.
    #[inline]
    fn follow(
        &mut self,
        causality: &Causality<S>,
        generation: u32,
        key: PackedKey<'_>,
        old: Option<Old>,
        new: Option<&Record<'_>>,
    ) {
        let (class, value, now_us) = (key.typed.class, new.and_then(|new| new.value), self.now_us());
        let Some(packed) = self.packed_mut() else { return };
        let was_visible = packed.generation(generation).is_some_and(|it| !it.is_hidden());
        let visible_us = old.and_then(|old| old.value).filter(|_| was_visible).map(|(_, stamp_us)| stamp_us);
        if class <= Class::Override {
            packed.edit(generation, |it| {
                if class == Class::Head {
                    it.kind = value.and_then(|value| Kind::of_head(value.start()));
                } else {
                    it.set(Flag::HasOverride, value.is_some());
                }
                if let Some(value) = value.filter(|_| class == Class::Override || !it.is(Flag::HasOverride)) {
                    it.deadline_us = value.ttl_us().map_or(NO_DEADLINE, |ttl_us| now_us.saturating_add(ttl_us));
                }
            });
        }
        let is_live_head = packed.generation(generation).is_some_and(|it| it.kind.is_some());
        let cause = match (class, value) {
            (Class::Head, Some(_)) => Cause::Anchor,
            (Class::Head, None) if new.is_some() || old.is_some_and(|old| old.value.is_some()) => Cause::LostAnchor,
            (_, Some(_)) => Cause::Part,
            (_, None) => Cause::Other,
        };
        if let Some(head) = new.filter(|_| class == Class::Head) {
            self.note_head(head.stamp_us);
        }
        // A new value for a visible field or counter part changes nothing else.
        if class <= Class::Override || value.is_none() || visible_us.is_none() {
            self.settle(causality, generation, cause);
        }
        let ended_us = visible_us.filter(|old_us| new.is_none_or(|new| new.value.is_none() || new.stamp_us != *old_us));
        self.follow_change(key.text, key.typed, is_live_head, ended_us);
    }

    /// Calls `body` with the generation and the key of a packed entry, the hash of that key, and the entry.
    fn with_entry(
        &mut self,
        causality: &Causality<S>,
        at: u32,
        body: impl FnOnce(&mut Self, u32, (PackedKey<'_>, u64), Old),
    ) {
        let Some(reader) = self.packed() else { return };
        let Some((record, generation)) = reader.record(at).zip(reader.packed.generation_of(at)) else { return };
        let text = spell_key(self.typed_key(at).unwrap_or(""), record.id, record.name);
        let Some(key) = PackedKey::of(&text) else { return };
        let hash = self.term_hash(&text);
        let old = self.old(causality, key, hash, &record);
        body(self, generation, (key, hash), old);
    }

    /// Frees a head or a part, or its tombstone.
    pub(super) fn remove_packed(&mut self, causality: &Causality<S>, at: u32) {
        self.with_entry(causality, at, |map, generation, (key, _), old| {
            map.editor().into_iter().for_each(|mut editor| editor.remove(old.place));
            map.replace_contribution(generation, old.contribution, Contribution::default());
            map.follow(causality, generation, key, Some(old), None);
            map.release_if_unused(generation);
        });
    }

    /// [`LwwMap::move_to`] for a packed entry.
    pub(super) fn move_packed(&mut self, causality: &Causality<S>, at: u32, dot: Dot) {
        let Some(Record { value, stamp_us, .. }) = self.packed().and_then(|reader| reader.record(at)) else { return };
        let bytes = value.map(|value| value.pieces().concat()).unwrap_or_default();
        let value = value.map(|value| match value {
            Raw::Int(int) => Raw::Int(int),
            Raw::Text(_) => Raw::Text(&bytes),
            Raw::Binary { .. } => Raw::binary(&bytes),
        });
        self.with_entry(causality, at, |map, generation, (key, hash), old| {
            let new = Record { at, id: key.typed.id, name: key.name, value, stamp_us, dot, number: 0, era: 0 };
            // The old entry must leave its row in any case.
            if !map.store(causality, generation, (key, hash), Some(old), new) {
                map.remove_packed(causality, at);
            }
        });
    }

    /// Sets whether the switch to feature level 2 also switches to [`Measure::Packed`].
    pub(crate) fn prefer_packed_measure(&mut self, prefers: bool) {
        self.reserved.iter_mut().for_each(|reserved| reserved.prefers_packed = prefers);
    }

    /// Recomputes the terms and charges of packed entries and binary values for the feature level. O(entries).
    pub(super) fn remeasure(&mut self, causality: &Causality<S>) {
        let is_packed = self.is_level_2() && self.reserved.as_deref().is_some_and(|reserved| reserved.prefers_packed);
        let measure = if is_packed { Measure::Packed } else { Measure::Spelled };
        let Some(packed) = self.packed_mut() else { return };
        let (used, generations) = (packed.totals.used, packed.generations());
        (0..generations).for_each(|generation| _ = packed.update(generation, |it| it.share = Share::default()));
        (packed.measure, packed.totals) = (measure, super::usage::PackedTotals::NONE);
        self.texts.charge(used.bytes, 0);
        for generation in 0..generations {
            let Some(reader) = self.packed() else { return };
            let Some(key) = reader.generation(generation).and_then(|it| core::str::from_utf8(reader.key(it)).ok())
            else {
                continue;
            };
            let contribution = |record: Record<'_>| {
                self.contribution(
                    causality,
                    key.len(),
                    self.term_hash(&spell_key(key, record.id, record.name)),
                    &record,
                )
            };
            let contributions: Vec<_> = reader.entries(generation).map(contribution).collect();
            self.recharge(Usage::NONE, measure.generation(key.len()));
            contributions.into_iter().for_each(|it| self.replace_contribution(generation, Contribution::default(), it));
        }
        for at in 0..self.slots() {
            let is_visible = !self.is_hidden(at);
            let Stored::Binary(handle, size) = &mut self.slots[at as usize].value else { continue };
            let new = Raw::binary(self.texts.bytes(handle)).size(measure);
            let old = core::mem::replace(size, new as u32) as usize;
            self.texts.charge(old, new);
            if let Some(reserved) = self.reserved.as_deref_mut().filter(|_| is_visible) {
                reserved.live.replace(0, Some(old), Some(new));
            }
        }
    }

    /// What a new entry with this key and value would add, if its generation exists.
    pub(crate) fn charge_of(&self, key: &str, value: Raw<'_>) -> [usize; 3] {
        let (measure, size) = (self.measure(), value.size(self.measure()));
        let Usage { entries, key_bytes, bytes } = match self.packed_key(Value::Text(key)) {
            None => Usage::entry(key.len(), size),
            Some(PackedKey { typed, name, .. }) => {
                let own = if name.is_empty() { measure.generation(key.len() - HEADER_BYTES) } else { Usage::NONE };
                own.plus(measure.part(typed.key.len(), name.len(), size))
            }
        };
        [entries, key_bytes, bytes]
    }

    /// Checks that a local write fits into the budget. The merge checks the capacities.
    pub(crate) fn admit_raw(
        &self,
        causality: &Causality<S>,
        dot: Dot,
        decoded: Decoded<'_, Raw<'_>>,
    ) -> Result<(), Bound> {
        if self.accounting.is_none() { Ok(()) } else { self.admit_decoded(causality, dot, decoded, Default::default()) }
    }
}
