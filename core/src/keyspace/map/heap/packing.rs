//! Stores the heads and parts of [typed keys](crate::typed) in their generations.

extern crate alloc;

use alloc::string::String;
use alloc::vec::Vec;

use super::generations::Cause;
use super::packed::{Editor, Flag, Generation, Packed, Place, Reader, Record, Share};
use crate::causality::{Causality, Dot};
use crate::id::{Value, fast_hash_bytes};
use crate::keyspace::map::stage::NO_DEADLINE;
use crate::keyspace::typed_entry::{Class, Kind, is_member};
use crate::replicated::entry_id::EntryId;
use crate::replicated::map::budget::LOCAL_WRITE;
use crate::replicated::map::content::Content as _;
use crate::replicated::map::cursor::EntryCursor;
use crate::replicated::map::fingerprint::term_of;
use crate::replicated::map::needs::CREDIT_OLD_VALUE;
use crate::replicated::map::put::Edit;
use crate::replicated::map::usage::Usage;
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

impl Contribution {
    #[inline]
    fn entries(&self) -> usize {
        self.share.values as usize + usize::from(self.is_tombstone)
    }

    #[inline]
    fn tombstone_usage(&self) -> Usage {
        if self.is_tombstone { self.usage } else { Usage::NONE }
    }
}

/// An entry that is about to be replaced or removed.
#[derive(Clone, Copy)]
struct Old {
    place: Place,
    contribution: Contribution,
    /// `None` for a tombstone.
    value: Option<OldValue>,
}

#[derive(Clone, Copy)]
struct OldValue {
    /// See [`Record::number`].
    arrival: u64,
    stamp_us: u64,
}

/// See [`LwwMap::term_hash`]. Leaves the encoded key in `text`.
fn term_hash(id: &EntryId<'_>, text: &mut Vec<u8>) -> u64 {
    encode_full_key_into(text, id.typed_key().as_bytes(), id.generation, id.name);
    fast_hash_bytes(0, text)
}

impl<S: Storage> LwwMap<S> {
    /// `None` with the plain map.
    #[inline(always)]
    pub(crate) fn keyspace_reader(&self) -> Option<Reader<'_, S::Texts>> {
        self.lifetimes.as_deref().map(|lifetimes| Reader { packed: &lifetimes.packed, texts: &self.texts })
    }

    #[inline(always)]
    pub(crate) fn keyspace_packed_mut(&mut self) -> Option<&mut Packed<Handle<S>>> {
        self.lifetimes.as_deref_mut().map(|lifetimes| &mut lifetimes.packed)
    }

    #[inline]
    pub(super) fn editor(&mut self) -> Option<Editor<'_, S::Texts>> {
        let Self { lifetimes, texts, slots, .. } = self;
        lifetimes.as_deref_mut().map(|lifetimes| Editor { packed: &mut lifetimes.packed, texts, slots })
    }

    /// The share of [`LwwMap::put`] for a head or a part.
    #[inline(never)]
    pub(crate) fn put_keyspace_part(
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
        let Edit { id, cursor, .. } = edit;
        let hash = self.term_hash(id);
        let old = match self.keyspace_record_at(id, cursor) {
            Some(old) if Self::is_older_than(causality, dot, &edit.decoded(), &old) => return Ok(Merged::Superseded),
            Some(old) => Some(self.old(causality, id, hash, &old)),
            None if !self.fits_edit(id, None) => return Err(Refused::Unreadable),
            None => None,
        };

        // Only an entry that is new or grows needs space.
        let new = Record::new(id.generation, id.name, edit.value, edit.stamp_us, dot);
        let contribution = self.contribution(causality, id.typed_key().len(), hash, &new);
        if old.is_none_or(|old| old.contribution.usage.bytes < contribution.usage.bytes) {
            let mut needs = Needs::default();
            self.count_keyspace_part(&mut needs, id, cursor, self.size_of(edit.value), CREDIT_OLD_VALUE);
            if !is_admitted {
                self.admit_needs(&needs, Usage::NONE, LOCAL_WRITE).map_err(Refused::Full)?;
            }
            self.check_capacity(&needs).map_err(Refused::Full)?;
        }

        let full = Refused::Full(self.texts_full());
        let generation = match cursor.position.generation {
            Some(generation) => generation,
            None => self.add_generation(id).ok_or(full)?,
        };
        let is_stored = self.store(generation, old, new, contribution);
        if !is_stored {
            self.release_if_unused(generation);
            return Err(full);
        }
        self.update_generation(causality, generation, cursor.key.root, id, old, Some(&new));
        Ok(Merged::Applied)
    }

    /// [`LwwMap::count`] for a head or a part, whose value is charged `size` bytes.
    pub(crate) fn count_keyspace_part(
        &self,
        needs: &mut Needs,
        id: &EntryId<'_>,
        cursor: &EntryCursor,
        size: usize,
        frees: bool,
    ) {
        let measure = self.measure();
        let key_len = id.typed_key().len();
        let charge = |value_bytes| measure.part(key_len, id.name.len(), value_bytes);
        let mut added = charge(size);
        let old = self.keyspace_record_at(id, cursor);

        // The writes to a new generation mostly follow each other.
        if cursor.position.generation.is_none() && needs.new_generation != Some(id.generation) {
            needs.new_generation = Some(id.generation);
            added = added.plus(measure.generation(key_len));
        }

        // An existing entry is already charged for everything but the new value.
        let mut freed = 0;
        if let Some(old) = old {
            let kept = charge(0);
            let freed_bytes = if frees { old.value.map_or(0, |value| value.size(measure)) } else { 0 };
            added = added.minus(kept);
            freed = charge(freed_bytes).minus(kept).bytes;
        }

        needs.keys += added.entries;
        needs.key_bytes += added.key_bytes;
        needs.count_bytes(added.bytes, freed);
        needs.latest_us = needs.latest_us.max(self.replaced_us(old.map(|old| old.stamp_us)));
    }

    /// The hash of an entry's encoded key in its term of the fingerprint.
    #[inline]
    fn term_hash(&mut self, id: &EntryId<'_>) -> u64 {
        self.keyspace_packed_mut().map_or(0, |packed| term_hash(id, &mut packed.scratch))
    }

    #[inline(always)]
    fn contribution(&self, causality: &Causality<S>, key_len: usize, hash: u64, record: &Record<'_>) -> Contribution {
        let measure = self.measure();
        let usage = measure.part(key_len, record.name.len(), record.value.map_or(0, |value| value.size(measure)));
        if record.value.is_none() {
            return Contribution { usage, is_tombstone: true, ..Default::default() };
        }

        let share = Share {
            term: term_of(causality, hash, record.stamp_us, record.dot.row),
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
        let value = record.value.is_some().then_some(OldValue { arrival: record.number, stamp_us: record.stamp_us });
        Old { place: Place::of(record), contribution, value }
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
        packed.update(generation, |state| state.share.replace(old.share, new.share));

        let totals = &mut packed.totals;
        totals.buried = totals.buried.plus(new.tombstone_usage()).minus(old.tombstone_usage());
        totals.tombstones = totals.tombstones + usize::from(new.is_tombstone) - usize::from(old.is_tombstone);
        totals.entries = totals.entries + new.entries() - old.entries();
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
        let Some(mut editor) = self.editor() else { return };
        let is_released = editor.release_if_unused(generation);
        if is_released {
            self.recharge(self.measure().generation(key_len.unwrap_or(0)), Usage::NONE);
        }
    }

    /// Numbers an entry and stores it in place of `old`. Returns false if the arena is full.
    #[inline(always)]
    fn store(&mut self, generation: u32, old: Option<Old>, mut new: Record<'_>, contribution: Contribution) -> bool {
        let era = self.era;
        let Some(mut editor) = self.editor() else { return false };
        if new.value.is_none() {
            editor.packed.tombstones_added += 1;
            new.number = editor.packed.tombstones_added;
            new.era = era;
        } else if Class::of_name(new.name) >= Class::Member {
            // A member that is overwritten keeps its place in the order of arrival.
            new.number = match old.and_then(|old| old.value) {
                Some(value) => value.arrival,
                None => editor.packed.edit(generation, Generation::next_arrival).unwrap_or(0),
            };
        }

        let is_written = editor.write(generation, old.map(|old| old.place), &new);
        if !is_written {
            return false;
        }

        // An overwrite of the same size changes only the fingerprint.
        let old = old.map_or_default(|old| old.contribution);
        if old.usage == contribution.usage && old.is_tombstone == contribution.is_tombstone {
            editor.packed.add_term(generation, contribution.share.term.wrapping_sub(old.share.term));
        } else {
            self.replace_contribution(generation, old, contribution);
        }
        true
    }

    /// Updates what follows from an entry, after `old` was replaced by `new` or removed. The caller may know the slot
    /// of the key's root.
    #[inline(always)]
    fn update_generation(
        &mut self,
        causality: &Causality<S>,
        generation: u32,
        root: Option<u32>,
        id: &EntryId<'_>,
        old: Option<Old>,
        new: Option<&Record<'_>>,
    ) {
        let class = Class::of_name(id.name);
        let value = new.and_then(|new| new.value);
        let now_us = self.keyspace_now_us();
        let Some(packed) = self.keyspace_packed_mut() else { return };
        let was_visible = packed.generation(generation).is_some_and(|state| !state.is_hidden());
        let visible_us = if was_visible { old.and_then(|old| old.value).map(|value| value.stamp_us) } else { None };

        // The generation keeps a copy of its type and deadline, so that lookups need not decode records.
        let is_head_or_override = class <= Class::Override;
        let yields = new.is_some_and(|new| id.generation.yields(new.stamp_us));
        if is_head_or_override {
            packed.edit(generation, |state| {
                if class == Class::Head {
                    state.kind = value.and_then(|value| Kind::of_head(value.start()));
                    state.set(Flag::Yields, yields);
                } else {
                    state.set(Flag::HasOverride, value.is_some());
                }

                let decides_deadline = class == Class::Override || !state.is(Flag::HasOverride);
                if decides_deadline && let Some(value) = value {
                    state.deadline_us = value.ttl_us().map_or(NO_DEADLINE, |ttl_us| now_us.saturating_add(ttl_us));
                }
            });
        }
        let has_head = packed.generation(generation).is_some_and(Generation::has_head);

        let cause = match (class, value) {
            (Class::Head, Some(_)) => Cause::Anchor,
            (Class::Head, None) if new.is_some() || old.is_some_and(|old| old.value.is_some()) => Cause::LostAnchor,
            (_, Some(_)) => Cause::Part,
            (_, None) => Cause::Other,
        };
        if class == Class::Head
            && let Some(head) = new
        {
            self.note_head(if yields { id.generation.stamp_us } else { head.stamp_us });
        }

        // A new value for a visible field or counter part changes nothing else.
        if is_head_or_override || value.is_none() || visible_us.is_none() {
            self.settle(causality, generation, root, cause);
        }

        let ended_us = visible_us.filter(|old_us| new.is_none_or(|new| new.value.is_none() || new.stamp_us != *old_us));
        self.note_change(generation, id, has_head, ended_us);
    }

    /// Calls `body` with the generation and the id of a packed entry, the hash of its key, and the entry.
    fn with_entry(
        &mut self,
        causality: &Causality<S>,
        at: u32,
        body: impl FnOnce(&mut Self, u32, &EntryId<'_>, u64, Old),
    ) {
        let Some(reader) = self.keyspace_reader() else { return };
        let Some((record, generation)) = reader.record(at).zip(reader.packed.generation_of(at)) else { return };

        // `body` changes the pages, so the id borrows copies. The name is the end of the encoded key.
        let key = String::from(self.typed_key(at).unwrap_or(""));
        let key = Value::Text(&key);
        let stored_id = EntryId { key, generation: record.id, name: record.name };
        let mut encoded = Vec::new();
        let hash = term_hash(&stored_id, &mut encoded);
        let id = EntryId { key, generation: record.id, name: &encoded[encoded.len() - record.name.len()..] };

        let old = self.old(causality, &id, hash, &record);
        body(self, generation, &id, hash, old);
    }

    /// Frees a head or a part, or its tombstone.
    pub(crate) fn remove_packed(&mut self, causality: &Causality<S>, at: u32) {
        self.with_entry(causality, at, |map, generation, id, _, old| {
            if let Some(mut editor) = map.editor() {
                editor.remove(old.place);
            }
            map.replace_contribution(generation, old.contribution, Contribution::default());
            map.update_generation(causality, generation, None, id, Some(old), None);
            map.release_if_unused(generation);
        });
    }

    /// [`LwwMap::move_to`] for a packed entry.
    pub(crate) fn move_packed(&mut self, causality: &Causality<S>, at: u32, dot: Dot) {
        let Some(Record { value, stamp_us, .. }) = self.keyspace_reader().and_then(|reader| reader.record(at)) else {
            return;
        };

        // The value is copied, because its page is about to change.
        let bytes = value.map_or_default(|value| value.pieces().concat());
        let value = value.map(|value| match value {
            Raw::Int(int) => Raw::Int(int),
            Raw::Text(_) => Raw::Text(&bytes),
            Raw::Binary { .. } => Raw::binary(&bytes),
        });

        self.with_entry(causality, at, |map, generation, id, hash, old| {
            let new = Record::new(id.generation, id.name, value, stamp_us, dot);
            let contribution = map.contribution(causality, id.typed_key().len(), hash, &new);
            let is_stored = map.store(generation, Some(old), new, contribution);
            if !is_stored {
                // The old entry must leave its row in any case.
                map.remove_packed(causality, at);
            }
        });
    }

    /// The entries, bytes of keys and bytes of all strings that a new entry would add, if the generation of a part
    /// exists.
    pub(in crate::keyspace) fn charge_of(&self, id: &EntryId<'_>, value: Raw<'_>) -> [usize; 3] {
        let measure = self.measure();
        let key_len = id.typed_key().len();
        let size = value.size(measure);

        let own = if id.is_root() { Usage::entry(key_len, size) } else { measure.part(key_len, id.name.len(), size) };
        let Usage { entries, key_bytes, bytes } =
            if id.is_head() { own.plus(measure.generation(key_len)) } else { own };
        [entries, key_bytes, bytes]
    }
}
