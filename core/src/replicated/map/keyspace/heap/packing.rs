//! Stores the heads and parts of [typed keys](crate::typed) in their generations.

extern crate alloc;

use alloc::string::String;
use alloc::vec::Vec;

use super::generations::Cause;
use super::packed::{Editor, Flag, Generation, Packed, Place, Reader, Record, Share};
use crate::causality::{Causality, Dot};
use crate::id::{Value, fast_hash_bytes, hash_bytes, mix2};
use crate::replicated::entry_id::EntryId;
use crate::replicated::keyspace::typed_entry::{Class, Kind, is_member};
use crate::replicated::map::content::Content as _;
use crate::replicated::map::cursor::EntryCursor;
use crate::replicated::map::fingerprint::term_of;
use crate::replicated::map::keyspace::stage::NO_DEADLINE;
use crate::replicated::map::put::Edit;
use crate::replicated::map::slot::Stored;
use crate::replicated::map::usage::{Measure, Usage};
use crate::replicated::map::{Handle, LwwMap, Needs};
use crate::replicated::raw::{Raw, encode_full_key_into};
use crate::replicated::{Merged, Refused};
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

fn term_hash(id: &EntryId<'_>, uses_keyspace_level_2: bool, text: &mut Vec<u8>) -> u64 {
    encode_full_key_into(text, id.typed_key().as_bytes(), id.generation, id.name);
    if uses_keyspace_level_2 { fast_hash_bytes(0, text) } else { hash_bytes(text) }
}

impl<S: Storage> LwwMap<S> {
    /// `None` at feature level 0.
    #[inline(always)]
    pub(in crate::replicated::map) fn keyspace_reader(&self) -> Option<Reader<'_, S::Texts>> {
        self.lifetimes.as_deref().map(|lifetimes| Reader { packed: &lifetimes.packed, texts: &self.texts })
    }

    #[inline(always)]
    pub(in crate::replicated::map) fn keyspace_packed_mut(&mut self) -> Option<&mut Packed<Handle<S>>> {
        self.lifetimes.as_deref_mut().map(|lifetimes| &mut lifetimes.packed)
    }

    #[inline]
    pub(super) fn editor(&mut self) -> Option<Editor<'_, S::Texts>> {
        let Self { lifetimes, texts, slots, .. } = self;
        lifetimes.as_deref_mut().map(|lifetimes| Editor { packed: &mut lifetimes.packed, texts, slots })
    }

    /// The share of [`LwwMap::put`] for a head or a part.
    #[inline(never)]
    pub(in crate::replicated::map) fn put_keyspace_part(
        &mut self,
        causality: &mut Causality<S>,
        dot: Dot,
        edit: &Edit<'_>,
        is_admitted: bool,
    ) -> Result<Merged, Refused> {
        self.validate(causality, &edit.decoded())?;
        let merged = self.replace_if_newer(causality, dot, edit, is_admitted)?;
        if self.keyspace_holes().is_some() {
            edit.id.with_text(|key| self.close_keyspace_holes(dot, key, edit.stamp_us));
        }
        let _ = causality.clock.observe(edit.stamp_us);
        Ok(merged)
    }

    #[inline(always)]
    fn replace_if_newer(
        &mut self,
        causality: &Causality<S>,
        dot: Dot,
        edit: &Edit<'_>,
        is_admitted: bool,
    ) -> Result<Merged, Refused> {
        let (Edit { id, cursor, .. }, hash) = (edit, self.term_hash(&edit.id));
        let old = match self.keyspace_record_at(id, cursor) {
            Some(old) if Self::is_older_than(causality, dot, &edit.decoded(), &old) => return Ok(Merged::Superseded),
            Some(old) if Self::is_packed(old.at) => Some(self.old(causality, id, hash, &old)),
            None if !self.fits_edit(id, None) => return Err(Refused::Unreadable),
            Some(_) | None => None,
        };
        let new = Record::new(id.generation, id.name, edit.value, edit.stamp_us, dot);
        let contribution = self.contribution(causality, id.typed_key().len(), hash, &new);
        if old.is_none_or(|old| old.contribution.usage.bytes < contribution.usage.bytes) {
            let mut needs = Needs::default();
            self.count_keyspace_part(&mut needs, id, cursor, self.size_of(edit.value), true);
            if !is_admitted {
                self.admit_needs(&needs, Usage::NONE, true).map_err(Refused::Full)?;
            }
            self.check_capacity(&needs).map_err(Refused::Full)?;
        }
        let full = Refused::Full(self.texts_full());
        let generation = cursor.position.generation.or_else(|| self.add_generation(id)).ok_or(full)?;
        if !self.store(generation, old, new, contribution) {
            self.release_if_unused(generation);
            return Err(full);
        }
        self.follow(causality, (generation, cursor.key.root), id, old, Some(&new));
        if let Some(unpacked) = cursor.position.at.filter(|at| !Self::is_packed(*at)) {
            self.remove(causality, unpacked);
        }
        Ok(Merged::Applied)
    }

    /// [`LwwMap::count`] for a head or a part, whose value is charged `size` bytes.
    pub(in crate::replicated::map) fn count_keyspace_part(
        &self,
        needs: &mut Needs,
        id: &EntryId<'_>,
        cursor: &EntryCursor,
        size: usize,
        frees: bool,
    ) {
        let (measure, key_len) = (self.measure(), id.typed_key().len());
        let part = |size| measure.part(key_len, id.name.len(), size);
        let (mut added, old) = (part(size), self.keyspace_record_at(id, cursor).filter(|old| Self::is_packed(old.at)));
        // The writes to a new generation mostly follow each other.
        if cursor.position.generation.is_none() && needs.new_generation.replace(id.generation) != Some(id.generation) {
            added = added.plus(measure.generation(key_len));
        }
        if let Some(old) = old {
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

    /// The hash of an entry's encoded key in its term of the fingerprint.
    #[inline]
    fn term_hash(&mut self, id: &EntryId<'_>) -> u64 {
        let uses_keyspace_level_2 = self.uses_keyspace_level_2();
        self.keyspace_packed_mut().map_or(0, |packed| term_hash(id, uses_keyspace_level_2, &mut packed.scratch))
    }

    #[inline(always)]
    fn contribution(&self, causality: &Causality<S>, key_len: usize, hash: u64, record: &Record<'_>) -> Contribution {
        let measure = self.measure();
        let usage = measure.part(key_len, record.name.len(), record.value.map_or(0, |value| value.size(measure)));
        let Some(value) = record.value else { return Contribution { usage, is_tombstone: true, ..Default::default() } };
        let contents = if self.uses_keyspace_level_2() { hash } else { mix2(hash, value.hash()) };
        let share = Share {
            term: term_of(causality, contents, record.stamp_us, record.dot.row),
            values: 1,
            members: is_member(record.name).into(),
            key_bytes: usage.key_bytes as u32,
            bytes: usage.bytes as u32,
        };
        Contribution { share, usage, is_tombstone: false, is_field_part: Class::of_name(record.name) == Class::Field }
    }

    #[inline(always)]
    fn old(&self, causality: &Causality<S>, id: &EntryId<'_>, hash: u64, record: &Record<'_>) -> Old {
        let contribution = self.contribution(causality, id.typed_key().len(), hash, record);
        Old { place: Place::of(record), contribution, value: record.value.map(|_| (record.number, record.stamp_us)) }
    }

    /// Replaces what is charged for something.
    #[inline]
    fn recharge(&mut self, old: Usage, new: Usage) {
        self.texts.charge(old.bytes, new.bytes);
        if let Some(packed) = self.keyspace_packed_mut() {
            packed.totals.used = packed.totals.used.plus(new).minus(old);
        }
    }

    #[inline]
    fn replace_contribution(&mut self, generation: u32, old: Contribution, new: Contribution) {
        self.recharge(old.usage, new.usage);
        let Some(packed) = self.keyspace_packed_mut() else { return };
        packed.update(generation, |it| it.share.replace(old.share, new.share));
        let (totals, buried) =
            (&mut packed.totals, |it: Contribution| if it.is_tombstone { it.usage } else { Usage::NONE });
        totals.buried = totals.buried.plus(buried(new)).minus(buried(old));
        totals.tombstones = totals.tombstones + usize::from(new.is_tombstone) - usize::from(old.is_tombstone);
        let entries = |it: Contribution| it.share.values as usize + usize::from(it.is_tombstone);
        totals.entries = totals.entries + entries(new) - entries(old);
        totals.field_parts = totals.field_parts + usize::from(new.is_field_part) - usize::from(old.is_field_part);
    }

    #[inline(never)]
    fn add_generation(&mut self, id: &EntryId<'_>) -> Option<u32> {
        let generation = self.editor()?.add_generation(id.typed_key().as_bytes(), id.generation)?;
        self.recharge(Usage::NONE, self.measure().generation(id.typed_key().len()));
        Some(generation)
    }

    fn release_if_unused(&mut self, generation: u32) {
        let key_len = self.keyspace_reader().and_then(|reader| Some(reader.key(reader.generation(generation)?).len()));
        if self.editor().is_some_and(|mut editor| editor.release_if_unused(generation)) {
            self.recharge(self.measure().generation(key_len.unwrap_or(0)), Usage::NONE);
        }
    }

    /// Numbers an entry and stores it in place of `old`. Returns false if the arena is full.
    #[inline(always)]
    fn store(&mut self, generation: u32, old: Option<Old>, mut new: Record<'_>, contribution: Contribution) -> bool {
        let era = self.era;
        let Some(mut editor) = self.editor() else { return false };
        if new.value.is_none() {
            editor.packed.burials += 1;
            (new.number, new.era) = (editor.packed.burials, era);
        } else if Class::of_name(new.name) >= Class::Member {
            let arrival = old.and_then(|old| old.value).map(|(number, _)| number);
            new.number = arrival.or_else(|| editor.packed.edit(generation, Generation::next_arrival)).unwrap_or(0);
        }
        if !editor.write(generation, old.map(|old| old.place), &new) {
            return false;
        }
        let old = old.map(|old| old.contribution).unwrap_or_default();
        if (old.usage, old.is_tombstone) == (contribution.usage, contribution.is_tombstone) {
            editor.packed.add_term(generation, contribution.share.term.wrapping_sub(old.share.term));
        } else {
            self.replace_contribution(generation, old, contribution);
        }
        true
    }

    /// Updates what follows from an entry, after `old` was replaced by `new` or removed. The caller may know the slot of
    /// the key's root.
    #[inline(always)]
    fn follow(
        &mut self,
        causality: &Causality<S>,
        (generation, root): (u32, Option<u32>),
        id: &EntryId<'_>,
        old: Option<Old>,
        new: Option<&Record<'_>>,
    ) {
        let (class, value, now_us) = (Class::of_name(id.name), new.and_then(|new| new.value), self.keyspace_now_us());
        let Some(packed) = self.keyspace_packed_mut() else { return };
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
            self.settle(causality, generation, root, cause);
        }
        let ended_us = visible_us.filter(|old_us| new.is_none_or(|new| new.value.is_none() || new.stamp_us != *old_us));
        self.follow_change(generation, id, is_live_head, ended_us);
    }

    /// Calls `body` with the generation and the id of a packed entry, the hash of its key, and the entry.
    fn with_entry(
        &mut self,
        causality: &Causality<S>,
        at: u32,
        body: impl FnOnce(&mut Self, u32, (&EntryId<'_>, u64), Old),
    ) {
        let Some(reader) = self.keyspace_reader() else { return };
        let Some((record, generation)) = reader.record(at).zip(reader.packed.generation_of(at)) else { return };
        let (key, mut text) = (String::from(self.typed_key(at).unwrap_or("")), Vec::new());
        let (key, name_len) = (Value::Text(&key), record.name.len());
        let hash = term_hash(
            &EntryId { key, generation: record.id, name: record.name },
            self.uses_keyspace_level_2(),
            &mut text,
        );
        let id = EntryId { key, generation: record.id, name: &text[text.len() - name_len..] };
        let old = self.old(causality, &id, hash, &record);
        body(self, generation, (&id, hash), old);
    }

    /// Frees a head or a part, or its tombstone.
    pub(in crate::replicated::map) fn remove_packed(&mut self, causality: &Causality<S>, at: u32) {
        self.with_entry(causality, at, |map, generation, (id, _), old| {
            map.editor().into_iter().for_each(|mut editor| editor.remove(old.place));
            map.replace_contribution(generation, old.contribution, Contribution::default());
            map.follow(causality, (generation, None), id, Some(old), None);
            map.release_if_unused(generation);
        });
    }

    /// [`LwwMap::move_to`] for a packed entry.
    pub(in crate::replicated::map) fn move_packed(&mut self, causality: &Causality<S>, at: u32, dot: Dot) {
        let Some(Record { value, stamp_us, .. }) = self.keyspace_reader().and_then(|reader| reader.record(at)) else {
            return;
        };
        let bytes = value.map(|value| value.pieces().concat()).unwrap_or_default();
        let value = value.map(|value| match value {
            Raw::Int(int) => Raw::Int(int),
            Raw::Text(_) => Raw::Text(&bytes),
            Raw::Binary { .. } => Raw::binary(&bytes),
        });
        self.with_entry(causality, at, |map, generation, (id, hash), old| {
            let new = Record::new(id.generation, id.name, value, stamp_us, dot);
            let contribution = map.contribution(causality, id.typed_key().len(), hash, &new);
            // The old entry must leave its row in any case.
            if !map.store(generation, Some(old), new, contribution) {
                map.remove_packed(causality, at);
            }
        });
    }

    /// Sets whether the switch to feature level 2 also switches to [`Measure::Packed`].
    pub(crate) fn prefer_packed_keyspace_measure(&mut self, prefers: bool) {
        self.reserved.iter_mut().for_each(|reserved| reserved.prefers_packed = prefers);
    }

    /// Recomputes the terms and charges of packed entries and binary values for the feature level. O(entries).
    pub(in crate::replicated::map) fn remeasure_keyspace(&mut self, causality: &Causality<S>) {
        let is_packed =
            self.uses_keyspace_level_2() && self.reserved.as_deref().is_some_and(|reserved| reserved.prefers_packed);
        let measure = if is_packed { Measure::Packed } else { Measure::TextForm };
        let Some(packed) = self.keyspace_packed_mut() else { return };
        let (used, generations) = (packed.totals.used, packed.generations());
        (0..generations).for_each(|generation| _ = packed.update(generation, |it| it.share = Share::default()));
        (packed.measure, packed.totals) = (measure, crate::replicated::map::usage::PackedTotals::NONE);
        self.texts.charge(used.bytes, 0);
        for generation in 0..generations {
            let Some(reader) = self.keyspace_reader() else { return };
            let Some(key) = reader.generation(generation).and_then(|it| core::str::from_utf8(reader.key(it)).ok())
            else {
                continue;
            };
            let contribution = |record: Record<'_>| {
                let id = EntryId { key: Value::Text(key), generation: record.id, name: record.name };
                self.contribution(
                    causality,
                    key.len(),
                    term_hash(&id, self.uses_keyspace_level_2(), &mut Vec::new()),
                    &record,
                )
            };
            let contributions: Vec<_> = reader.entries(generation).map(contribution).collect();
            self.recharge(Usage::NONE, measure.generation(key.len()));
            contributions.into_iter().for_each(|it| self.replace_contribution(generation, Contribution::default(), it));
        }
        for at in 0..self.slots() {
            let is_visible = !self.is_hidden_in_keyspace(at);
            let Stored::Binary(handle, size) = &mut self.slots[at as usize].value else { continue };
            let new = Raw::binary(self.texts.bytes(handle)).size(measure);
            let old = core::mem::replace(size, new as u32) as usize;
            self.texts.charge(old, new);
            if let Some(reserved) = self.reserved.as_deref_mut().filter(|_| is_visible) {
                reserved.live.replace(0, Some(old), Some(new));
            }
        }
    }

    /// What a new entry would add, if the generation of a part exists.
    pub(crate) fn charge_of(&self, id: &EntryId<'_>, value: Raw<'_>) -> [usize; 3] {
        let (measure, key_len, size) = (self.measure(), id.typed_key().len(), value.size(self.measure()));
        let own = if id.is_root() { Usage::entry(key_len, size) } else { measure.part(key_len, id.name.len(), size) };
        let Usage { entries, key_bytes, bytes } =
            if id.is_head() { own.plus(measure.generation(key_len)) } else { own };
        [entries, key_bytes, bytes]
    }
}
