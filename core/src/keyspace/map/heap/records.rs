//! Reads packed entries and raw values, and encodes them for the wire, the log and the text API.

use super::lookup::OpenKey;
use super::packed::{Flag, Generation, Parts, Record, first_page};
use crate::causality::{Dot, RowId};
use crate::id::Value;
use crate::keyspace::map::stage::Stage;
use crate::keyspace::typed_entry::{Class, GenerationId, Kind, database_of, name_in, scan_position};
use crate::replicated::At;
use crate::replicated::chain::Ends;
use crate::replicated::map::usage::Usage;
use crate::replicated::map::{LwwMap, StoreCharges};
use crate::replicated::raw::{Raw, encode_full_key};
use crate::storage::Storage;

/// A slot or a generation, with what it is charged.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Occupant<'a> {
    /// The key in a slot, or the typed key of a generation.
    pub key: Value<'a>,
    /// Whether it is a generation with a head.
    pub is_head: bool,
    /// Whether readers see it.
    pub is_visible: bool,
    /// The number of entries, without the tombstones of a generation.
    pub entries: usize,
    /// Its [`StoreCharges`], which `from` restores from this array.
    pub charges: [usize; 3],
}

/// What a generation has recorded about its head.
#[derive(Clone, Copy)]
pub(crate) struct Head {
    pub(crate) at: u32,
    pub(crate) id: GenerationId,
    pub(crate) kind: Kind,
    /// Including the override.
    pub(crate) deadline_us: u64,
    /// A field counts once for its root and for each of its heads.
    pub(crate) members: usize,
    /// See [`GenerationId::yields`].
    pub(crate) yields: bool,
    /// Whether the map has stored a later root or tombstone to which it yields.
    pub(crate) is_superseded: bool,
}

impl<S: Storage> LwwMap<S> {
    /// The entry in a slot, or a packed one.
    #[inline]
    pub(crate) fn record(&self, at: u32) -> Option<Record<'_>> {
        if Self::is_packed(at) {
            return self.keyspace_reader()?.record(at);
        }
        self.slot_record(at)
    }

    #[inline(always)]
    pub(super) fn slot_record(&self, at: u32) -> Option<Record<'_>> {
        let slot = self.slots.get(at as usize).filter(|slot| !slot.is_free())?;
        let id = GenerationId::root(slot.stamp_us);
        let dot = Dot { row: slot.row(), seq: slot.link.seq };
        Some(Record { at, ..Record::new(id, &[], slot.value.raw(&self.texts), slot.stamp_us, dot) })
    }

    /// The typed key to which a root, a head or a part belongs.
    pub(in crate::keyspace) fn typed_key(&self, at: u32) -> Option<&str> {
        if !Self::is_packed(at) {
            return self.key_text(at).filter(|key| database_of(key).is_some());
        }
        let reader = self.keyspace_reader()?;
        core::str::from_utf8(reader.key(reader.generation_at(at)?)).ok()
    }

    /// Visits the heads of a key in the classes up to `class`. O(1) for each.
    #[inline]
    pub(in crate::keyspace) fn for_each_head(&self, key: &OpenKey<'_>, class: Class, mut visit: impl FnMut(Head)) {
        let Some(reader) = self.keyspace_reader() else { return };
        let includes_hidden = class > Class::Head;
        let mut visit = |generation, state: &Generation<_>| {
            let Some(kind) = state.kind else { return };
            let is_superseded = state.is(Flag::Superseded);
            if includes_hidden || !(state.is_hidden() || is_superseded) {
                let members = state.share.members as usize;
                visit(Head {
                    at: first_page(generation),
                    id: state.id(),
                    kind,
                    deadline_us: state.deadline_us,
                    members,
                    yields: state.is(Flag::Yields),
                    is_superseded,
                });
            }
        };

        for (generation, state) in reader.listed(key.location.listed) {
            visit(generation, state);
        }
        if class >= Class::EmptyHead && reader.packed.has_unlisted() {
            reader.for_each_empty(key.text.as_bytes(), key.location.hash, &mut visit);
        }
    }

    pub(in crate::keyspace) fn has_heads(&self, key: &OpenKey<'_>, class: Class) -> bool {
        let mut has_heads = false;
        self.for_each_head(key, class, |_| has_heads = true);
        has_heads
    }

    /// The parts of a generation in one class that have a value, even if they are hidden.
    #[inline(always)]
    pub(in crate::keyspace) fn parts(
        &self,
        key: &OpenKey<'_>,
        id: GenerationId,
        class: Class,
    ) -> Option<Parts<'_, S::Texts>> {
        Some(self.keyspace_reader()?.parts(self.generation_of(key, id)?, class, || 0..=u32::MAX))
    }

    #[inline]
    pub(in crate::keyspace) fn has_parts(&self, key: &OpenKey<'_>, id: GenerationId, class: Class) -> bool {
        self.parts(key, id, class).is_some_and(|mut parts| parts.next().is_some())
    }

    /// Like [`LwwMap::parts`], but with their scan positions, and in that order from `from` on.
    pub(in crate::keyspace) fn parts_from<'s>(
        &'s self,
        key: &OpenKey<'_>,
        id: GenerationId,
        class: Class,
        from: u32,
    ) -> impl Iterator<Item = (u32, Record<'s>)> + use<'s, S> {
        let found = self.keyspace_reader().zip(self.generation_of(key, id));
        found.into_iter().flat_map(move |(reader, generation)| reader.parts_from(generation, class, from))
    }

    /// Whether any field has a head or an increment.
    #[inline]
    pub(in crate::keyspace) fn has_field_parts(&self) -> bool {
        self.keyspace_totals().field_parts > 0
    }

    /// The heads and increments that the field with this encoded name has in a generation.
    #[inline]
    pub(in crate::keyspace) fn field_parts<'s>(
        &'s self,
        generation: u32,
        name: &[u8],
    ) -> Option<impl Iterator<Item = Record<'s>>> {
        let parts =
            self.keyspace_reader()?.parts(generation, Class::Field, || scan_position(name)..=scan_position(name));
        Some(parts.filter(move |part| name_in(part.name) == name))
    }

    /// The queue of a packed entry. Of a visible generation, only the head is queued.
    #[inline(never)]
    pub(in crate::keyspace) fn packed_stage(&self, at: u32) -> Option<(Stage, u64)> {
        let reader = self.keyspace_reader()?;
        let state = reader.generation_at(at)?;
        let stage = state.stage()?;

        let is_head = reader.packed.generation_of(at).map(first_page) == Some(at);
        if !is_head && !state.is_hidden() {
            return None;
        }

        // A live head needs no scan of its page.
        let is_live_head = is_head && state.has_head();
        let has_value = is_live_head || reader.record(at).is_some_and(|record| record.value.is_some());
        has_value.then_some(stage)
    }

    /// The first entry of the first generation in a queue, if it is ahead of `slot`.
    #[inline]
    pub(in crate::keyspace) fn first_queued_packed(
        &self,
        stage: Stage,
        slot: Option<(u32, u64)>,
    ) -> Option<(u32, u64)> {
        let reader = self.keyspace_reader()?;
        let (generation, time_us) = reader.packed.queue(stage).next()?;
        if slot.is_some_and(|(_, slot_us)| slot_us <= time_us) {
            return None;
        }
        Some((reader.first_value(generation)?, time_us))
    }

    /// The visible roots and heads that have a deadline, earliest first.
    pub(in crate::keyspace) fn expiring_anchors(&self) -> impl Iterator<Item = u32> {
        let mut slots = self.expiring_slots().peekable();
        let mut heads =
            self.keyspace_reader().into_iter().flat_map(|reader| reader.packed.queue(Stage::Expiring)).peekable();
        core::iter::from_fn(move || {
            let slot_us = slots.peek().and_then(|slot| self.stage(*slot)).map_or(u64::MAX, |(_, time_us)| time_us);
            match heads.next_if(|(_, head_us)| *head_us < slot_us) {
                Some((generation, _)) => Some(first_page(generation)),
                None => slots.next(),
            }
        })
    }

    /// A row's first packed entry with a sequence number of at least `seq`, and that number.
    #[inline]
    pub(crate) fn first_keyspace_entry(&self, row: RowId, seq: u64) -> Option<(u64, u32)> {
        self.keyspace_reader().filter(|reader| !reader.packed.is_empty())?.packed.first_in_row(row.0, seq, 0)
    }

    /// A position in a row, from its next slot and its next packed entry. A row merges those two sequences, so the
    /// position needs both: `slot` is the earlier entry, and `step` is 1 more than the later one, or 0 without one.
    pub(crate) fn keyspace_position(&self, slot: Option<u32>, packed: Option<(u64, u32)>) -> Option<At> {
        let slot = slot.and_then(|at| Some((self.dot(at)?.seq, at)));
        match (slot, packed) {
            (Some(slot), Some(packed)) => {
                let (_, earlier) = slot.min(packed);
                let (_, later) = slot.max(packed);
                Some(At { slot: earlier, step: later + 1 })
            }
            (Some((_, only)), None) | (None, Some((_, only))) => Some(At { slot: only, step: 0 }),
            (None, None) => None,
        }
    }

    /// [`Replicated::next`](crate::replicated::Replicated::next) in a row with packed entries.
    pub(crate) fn next_keyspace_position(&self, At { slot: at, step }: At) -> Option<At> {
        let reader = self.keyspace_reader()?;
        let later = step.checked_sub(1);
        if !Self::is_packed(at) {
            let next_slot = Ends::next(&self.slots, at);
            let next_packed = later.and_then(|at| Some((reader.record(at)?.dot.seq, at)));
            return self.keyspace_position(next_slot, next_packed);
        }

        let dot = reader.record(at)?.dot;
        self.keyspace_position(later, reader.packed.first_in_row(dot.row.0, dot.seq, at + 1))
    }

    /// A value as entries have it. A binary one is kept until the map is next given the time.
    #[inline]
    pub(crate) fn keyspace_text_form<'s>(&'s self, value: Raw<'s>) -> Value<'s> {
        value.as_value().unwrap_or_else(|| Value::Text(self.cache_text(value.encode())))
    }

    /// The key of a packed entry as entries have it, which is kept like a [binary value](LwwMap::keyspace_text_form).
    pub(crate) fn key_text_form(&self, record: &Record<'_>) -> Option<Value<'_>> {
        Some(Value::Text(self.cache_text(encode_full_key(self.typed_key(record.at)?, record.id, record.name))))
    }

    /// [`LwwMap::slot`] for a packed entry.
    pub(crate) fn packed_slot(&self, at: u32) -> Option<(Value<'_>, Option<Value<'_>>, u64)> {
        let record = self.record(at)?;
        Some((self.key_text_form(&record)?, record.value.map(|value| self.keyspace_text_form(value)), record.stamp_us))
    }

    /// The packed entries that [`LwwMap::stored`] returns.
    pub(crate) fn stored_in_keyspace(&self) -> impl Iterator<Item = (Value<'_>, Value<'_>, u64)> {
        let entries = self
            .keyspace_reader()
            .into_iter()
            .flat_map(|reader| (0..reader.packed.generations()).flat_map(move |generation| reader.entries(generation)));
        let visible = entries.filter(|record| !self.is_gone_in_keyspace(record.at));
        visible.filter_map(|record| {
            Some((self.key_text_form(&record)?, self.keyspace_text_form(record.value?), record.stamp_us))
        })
    }

    /// Slots and generations are numbered together for scans: even *places* are slots, and odd ones generations. This
    /// returns the number of places.
    pub(in crate::keyspace) fn place_count(&self) -> u32 {
        2 * self.slots().max(self.keyspace_reader().map_or(0, |reader| reader.packed.generations()))
    }

    /// The slot or the head in a place.
    pub(in crate::keyspace) const fn at_place(place: u32) -> Option<u32> {
        // The index of a generation has 24 bits.
        if place >= 1 << 25 {
            return None;
        }
        Some(if place.is_multiple_of(2) { place / 2 } else { first_page(place / 2) })
    }

    /// The place of a slot, or of a packed entry's generation.
    pub(in crate::keyspace) fn place_of(&self, at: u32) -> Option<u32> {
        if Self::is_packed(at) { Some(2 * self.keyspace_reader()?.packed.generation_of(at)? + 1) } else { Some(2 * at) }
    }

    /// See [`Occupant::charges`].
    fn charges(&self, Usage { entries, key_bytes, bytes }: Usage) -> [usize; 3] {
        let memory_bytes = self.budget().map_or(bytes, |(budget, _)| budget.cost(entries, key_bytes, bytes));
        StoreCharges { entries, text_bytes: bytes, memory_bytes }.into()
    }

    #[doc(hidden)]
    /// What is in a place of [`View::slots`](crate::typed::View::slots). Does not read values. O(length of the key).
    #[must_use]
    pub fn occupant(&self, place: u32) -> Option<Occupant<'_>> {
        let at = Self::at_place(place)?;
        if !Self::is_packed(at) {
            let slot = self.slots.get(at as usize)?;
            let key = slot.key.get(&self.texts)?;
            let charges = self.charges(Usage::entry(slot.key.size(&self.texts), slot.value.size(&self.texts)));
            return Some(Occupant { key, is_head: false, is_visible: self.is_shown(at), entries: 1, charges });
        }

        let reader = self.keyspace_reader()?;
        let state = reader.generation_at(at)?;
        Some(Occupant {
            key: Value::Text(self.typed_key(at)?),
            is_head: state.has_head(),
            is_visible: state.share.values > 0 && !state.is_hidden() && !self.is_gone_in_keyspace(at),
            entries: state.share.values as usize,
            charges: self.charges(reader.packed.usage(state)),
        })
    }

    /// The charges of a generation, including its root. O(1).
    pub(in crate::keyspace) fn charges_of(
        &self,
        key: &OpenKey<'_>,
        id: GenerationId,
    ) -> impl Iterator<Item = [usize; 3]> {
        let root = if id.is_root() { key.location.root } else { None };
        let packed = self.generation_of(key, id).map(first_page);
        root.into_iter().chain(packed).filter_map(|at| Some(self.occupant(self.place_of(at)?)?.charges))
    }

    #[doc(hidden)]
    /// The number of tombstones of heads and parts, and their [charges](Occupant::charges).
    #[must_use]
    pub fn packed_tombstones(&self) -> (usize, [usize; 3]) {
        (self.keyspace_totals().tombstones, self.charges(self.keyspace_totals().buried))
    }

    /// The typed key and the id of the generation in a place.
    pub(in crate::keyspace) fn generation_in(&self, place: u32) -> Option<(&str, GenerationId)> {
        let at = Self::at_place(place).filter(|at| Self::is_packed(*at))?;
        Some((self.typed_key(at)?, self.keyspace_reader()?.generation_at(at)?.id()))
    }
}
