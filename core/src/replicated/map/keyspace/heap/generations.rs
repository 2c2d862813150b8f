//! Derives which generations of [typed keys](crate::typed) are hidden, and counts the keys.
//!
//! A generation's root or head is its *anchor*. The anchor is queued under the deadline of its override, if it has one.
//! It is hidden once that has passed, and while it is the head of an empty hash or set. The parts are hidden unless the
//! anchor is visible. None of this depends on the order in which entries arrive, so equal states have equal
//! fingerprints.

extern crate alloc;

use alloc::vec::Vec;

use super::packed::{Flag, Generation, Listing, Record, first_page};
use crate::causality::{Causality, Dot};
use crate::replicated::entry_id::EntryId;
use crate::replicated::keyspace::typed_entry::{Class, GenerationId, Kind, database_in};
use crate::replicated::map::LwwMap;
use crate::replicated::map::cursor::Location;
use crate::replicated::map::keyspace::stage::{NO_DEADLINE, Stage};
use crate::replicated::map::slot::{Slot, Stored};
use crate::replicated::raw::Raw;
use crate::storage::{Buf as _, Index as _, Storage, Texts as _};

/// What has happened to a generation. It decides whether a hidden one restarts its wait for a check-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The anchor got a value.
    Anchor,
    /// The anchor was deleted or freed.
    LostAnchor,
    /// A part got a value.
    Part,
    Other,
}

impl<S: Storage> LwwMap<S> {
    /// The key in a slot, if it is a string and there are generations that it could affect.
    #[inline]
    fn root_key(&self, at: u32) -> Option<&[u8]> {
        self.keyspace_reader().filter(|reader| !reader.packed.is_empty())?;
        if let Stored::Text(key) = &self.slots.get(at as usize)?.key { Some(self.texts.bytes(key)) } else { None }
    }

    /// The slot of a typed key's root, or of its tombstone.
    fn root_of(&self, key: &[u8]) -> Option<u32> {
        let is_it = |slot: &Slot<_>| matches!(&slot.key, Stored::Text(it) if self.texts.bytes(it) == key);
        self.index.find(self.secret_hash_bytes(key), |at| self.slots.get(at as usize).is_some_and(is_it))
    }

    /// The anchor of a part, if it is stored.
    pub(crate) fn anchor_of(&self, at: u32) -> Option<u32> {
        let reader = self.keyspace_reader().filter(|_| Self::is_packed(at))?;
        let generation = reader.packed.generation_of(at)?;
        let it = reader.generation(generation)?;
        if it.id().is_root() {
            return self.root_of(reader.key(it)).filter(|root| self.value_stamp_us(*root) == Some(it.id().stamp_us));
        }
        Some(first_page(generation)).filter(|head| it.kind.is_some() && *head != at)
    }

    /// Whether the TTL in a slot's value does not decide its queue. That is so for a root with an override.
    pub(in crate::replicated::map) fn is_queued_by_generation(&self, at: u32) -> bool {
        let Some((key, stamp_us)) = self.key_text(at).zip(self.value_stamp_us(at)) else { return false };
        EntryId::of_part(key).is_some()
            || self.has_parts(&self.open(key), GenerationId::root(stamp_us), Class::Override)
    }

    /// The number of typed keys in a database. Integer keys count for database 0.
    pub(crate) fn typed_keys(&self, database: usize) -> usize {
        let heads = self.keyspace_reader().and_then(|reader| reader.packed.keys.get(database));
        let roots = self.reserved.as_deref().and_then(|reserved| reserved.roots.get(database));
        heads.into_iter().chain(roots).sum::<u32>() as usize + if database == 0 { self.len() } else { 0 }
    }

    /// Whether [`LwwMap::typed_keys`] counts this key.
    pub(crate) fn counts_key(&self, key: &str) -> bool {
        let key = self.open(key);
        key.location.root.is_some_and(|at| self.is_visible(at)) || self.has_heads(&key, Class::Head)
    }

    fn is_visible(&self, at: u32) -> bool {
        self.has_value(at) && !self.is_hidden_in_keyspace(at)
    }

    /// Whether the engine has to check for losing generations, or to do other upkeep for typed keys.
    pub(crate) fn has_contested(&self) -> bool {
        self.has_upkeep() || self.keyspace_reader().is_some_and(|reader| !reader.packed.contested.is_empty())
    }

    /// Removes and returns a head whose key may have generations that lose.
    pub(crate) fn pop_contested(&mut self) -> Option<u32> {
        self.keyspace_packed_mut()?.contested.pop()
    }

    /// Makes all later timestamps exceed that of a head.
    pub(crate) fn note_head(&mut self, stamp_us: u64) {
        if let Some(lifetimes) = self.lifetimes.as_deref_mut() {
            lifetimes.latest_head_us = lifetimes.latest_head_us.max(stamp_us);
        }
    }

    /// Outdates all cursors, because a key got a slot or lost it.
    #[inline]
    pub(in crate::replicated::map) fn invalidate_keyspace_cursors(&mut self) {
        self.keyspace_packed_mut().into_iter().for_each(|packed| packed.index_version += 1);
    }

    /// Updates the generations of a key, after its slot got a value or a tombstone.
    #[inline]
    pub(in crate::replicated::map) fn settle_keyspace_after_write(
        &mut self,
        causality: &Causality<S>,
        at: u32,
        key: &Location,
    ) {
        if key.listed.is_some() || self.keyspace_reader().is_some_and(|reader| reader.packed.has_unlisted()) {
            let cause = if self.has_value(at) { Cause::Anchor } else { Cause::LostAnchor };
            self.settle_root(causality, at, Some(key), cause);
        }
    }

    /// Updates the generations of the key in a slot, after its value was freed.
    pub(in crate::replicated::map) fn settle_keyspace_after_removal(&mut self, causality: &Causality<S>, at: u32) {
        self.settle_root(causality, at, None, Cause::LostAnchor);
    }

    /// Updates the generations of the key in a slot, after the slot was moved to another queue.
    pub(in crate::replicated::map) fn root_restaged(&mut self, causality: &Causality<S>, at: u32) {
        self.settle_root(causality, at, None, Cause::Other);
    }

    fn settle_root(&mut self, causality: &Causality<S>, at: u32, known: Option<&Location>, cause: Cause) {
        let Some((reader, key)) = self.keyspace_reader().zip(self.root_key(at)) else { return };
        let hash = known.map_or_else(|| self.secret_hash_bytes(key), |known| known.hash);
        let first = known.map_or_else(|| reader.first_listed(key, hash), |known| known.listed);
        let (mut attached, mut head) = (None, None);
        for (generation, it) in reader.listed(first) {
            *(if it.id().is_root() { &mut attached } else { &mut head }) = Some(generation);
        }
        // Parts can arrive before their root.
        let stamp_us = self.value_stamp_us(at).filter(|_| cause == Cause::Anchor);
        let early = stamp_us.and_then(|stamp_us| reader.unlisted(key, hash, GenerationId::root(stamp_us)));
        attached.into_iter().chain(early).for_each(|generation| self.settle(causality, generation, Some(at), cause));
        head.into_iter().for_each(|head| self.recount(head));
    }

    /// Derives a generation's queue and listing, and the queue of its root, whose slot the caller may know. O(log keys).
    pub(super) fn settle(&mut self, causality: &Causality<S>, generation: u32, root: Option<u32>, cause: Cause) {
        let Some((reader, it)) =
            self.keyspace_reader().and_then(|reader| Some((reader, reader.generation(generation)?)))
        else {
            return;
        };
        let (id, current, was_hidden, deadline_us) = (it.id(), it.stage(), it.is_hidden(), it.deadline_us);
        let (is_expired, has_values, is_head) =
            (deadline_us <= self.expired_us(), it.share.values > 0, it.kind.is_some());
        let expiring = (deadline_us != NO_DEADLINE).then_some((Stage::Expiring, deadline_us));
        let (now_us, is_in) = (self.keyspace_now_us(), |stage| current.is_some_and(|(current, _)| current == stage));
        // Parts are hidden no earlier than their anchor, so that they are not confirmed before it.
        let hidden = |stage| match cause {
            Cause::Other if was_hidden => current,
            Cause::LostAnchor if is_in(Stage::Hidden) => current,
            _ => Some((stage, now_us)),
        };
        let orphaned = |anchor_us: Option<u64>| {
            let may_come = cause == Cause::Part && anchor_us < Some(id.stamp_us);
            (Listing::ById, hidden(if may_come { Stage::Waiting } else { Stage::Hidden }))
        };
        let mut recounts = !id.is_root() && matches!(cause, Cause::Anchor | Cause::LostAnchor);
        let (listing, stage) = if let Some(kind) = it.kind {
            let is_empty = it.share.members == 0 && kind != Kind::String;
            let awaits_members = if cause == Cause::Anchor { !is_expired } else { is_in(Stage::Waiting) };
            let ended = hidden(if awaits_members { Stage::Waiting } else { Stage::Hidden });
            recounts |= was_hidden != (is_expired || is_empty);
            (
                if is_empty { Listing::Empty } else { Listing::ByKey },
                if is_expired || is_empty { ended } else { expiring },
            )
        } else if !id.is_root() {
            orphaned((cause == Cause::Part).then(|| reader.entry(generation, &[])).flatten().map(|head| head.stamp_us))
        } else {
            let root = root.or_else(|| self.root_of(reader.key(it)));
            match root.filter(|root| self.value_stamp_us(*root) == Some(id.stamp_us)) {
                None => orphaned(root.and_then(|root| self.written(root)).map(|(_, stamp_us)| stamp_us)),
                Some(root) => {
                    // A root without an override stays in the queue of its own TTL.
                    let root_was_hidden = self.is_hidden_in_keyspace(root);
                    let stage = if is_expired { Some((Stage::Hidden, now_us)) } else { expiring };
                    if it.is(Flag::HasOverride) && !(is_expired && root_was_hidden) && self.stage(root) != stage {
                        self.set_keyspace_stage(causality, root, stage);
                    }
                    recounts = root_was_hidden != self.is_hidden_in_keyspace(root);
                    (Listing::ByKey, hidden(Stage::Hidden).filter(|_| self.is_hidden_in_keyspace(root)))
                }
            }
        };
        let Some(mut editor) = self.editor() else { return };
        editor.set_listing(generation, listing);
        editor.packed.set_stage(generation, stage.filter(|_| has_values));
        if !is_head || stage.is_some_and(|(stage, _)| stage != Stage::Expiring) {
            self.set_counted(generation, false);
        }
        if recounts {
            self.recount(generation);
        }
    }

    fn set_counted(&mut self, generation: u32, is_counted: bool) {
        let Some(reader) = self.keyspace_reader() else { return };
        let it = reader.generation(generation).filter(|it| it.is(Flag::Counted) != is_counted);
        let Some((database, packed)) = it.and_then(|it| database_in(reader.key(it))).zip(self.keyspace_packed_mut())
        else {
            return;
        };
        packed.edit(generation, |it| it.set(Flag::Counted, is_counted));
        packed.keys[database] = if is_counted { packed.keys[database] + 1 } else { packed.keys[database] - 1 };
    }

    /// Counts the key of a generation exactly once if it has a visible anchor, and notes if it has several.
    fn recount(&mut self, of: u32) {
        let Some((reader, key)) =
            self.keyspace_reader().and_then(|reader| Some((reader, reader.key(reader.generation(of)?))))
        else {
            return;
        };
        let listed = reader.listed(reader.first_listed(key, self.secret_hash_bytes(key)));
        let mut heads = listed.filter(|(_, it)| it.kind.is_some() && !it.is_hidden()).map(|(at, _)| at);
        let Some(first) = heads.next() else { return };
        let (others, has_root) = (Vec::from_iter(heads), self.root_of(key).is_some_and(|root| self.is_visible(root)));
        self.set_counted(first, !has_root);
        others.iter().for_each(|other| self.set_counted(*other, false));
        let (is_contested, limit) = (has_root || !others.is_empty(), self.slots.limit());
        // If the list is full, the loser stays invisible behind the winner until the key is written again.
        if let Some(packed) = self.keyspace_packed_mut().filter(|packed| is_contested && packed.contested.len() < limit)
        {
            packed.contested.push(first_page(first));
        }
    }

    /// The deadline of a head or an override that has a TTL.
    pub(in crate::replicated::map) fn packed_deadline(&self, record: &Record<'_>) -> Option<u64> {
        let ttl_us = record.value.filter(|_| Class::of_name(record.name) <= Class::Override)?.ttl_us()?;
        let it = self.keyspace_reader()?.generation_at(record.at)?;
        // An override does not apply to a deleted head.
        let is_deleted = record.name.is_empty() && it.kind.is_none();
        let latest_us = if is_deleted { self.keyspace_now_us().saturating_add(ttl_us) } else { NO_DEADLINE };
        Some(it.deadline_us.min(latest_us)).filter(|deadline_us| *deadline_us != NO_DEADLINE)
    }

    /// [`LwwMap::set_keyspace_deadline`] for a packed entry.
    pub(in crate::replicated::map) fn set_packed_deadline(
        &mut self,
        causality: &Causality<S>,
        at: u32,
        deadline_us: u64,
    ) -> bool {
        let Some(reader) = self.keyspace_reader() else { return false };
        let Some((record, generation)) = reader.record(at).zip(reader.packed.generation_of(at)) else { return false };
        let has_override = reader.generation(generation).is_some_and(|it| it.is(Flag::HasOverride));
        let decides = Class::of_name(record.name) == if has_override { Class::Override } else { Class::Head };
        let Some(ttl_us) = record.value.filter(|_| decides).and_then(Raw::ttl_us) else { return false };
        let (deadline_us, was_hidden) =
            (deadline_us.min(self.keyspace_now_us().saturating_add(ttl_us)), self.is_hidden_in_keyspace(at));
        self.keyspace_packed_mut().and_then(|packed| packed.edit(generation, |it| it.deadline_us = deadline_us));
        self.settle(causality, generation, None, Cause::Other);
        was_hidden != self.is_hidden_in_keyspace(at)
    }

    /// Hides the generation of a head whose deadline has passed.
    pub(in crate::replicated::map) fn expire_head(&mut self, causality: &Causality<S>, head: u32) {
        if let Some(generation) = self.keyspace_reader().and_then(|reader| reader.packed.generation_of(head)) {
            self.settle(causality, generation, None, Cause::Other);
        }
    }

    /// Parks the whole generation of a hidden entry.
    pub(in crate::replicated::map) fn park_generation(&mut self, at: u32, stage: Stage) {
        let Some(((_, time_us), packed)) = self.stage(at).zip(self.keyspace_packed_mut()) else { return };
        if let Some(generation) = packed.generation_of(at) {
            packed.set_stage(generation, Some((stage, time_us)));
        }
    }

    /// Whether an entry is a root or a live head with a member or an increment whose dot matches. O(parts).
    pub(crate) fn has_part(&self, anchor: u32, matches: impl Fn(Dot) -> bool) -> bool {
        let Some(reader) = self.keyspace_reader() else { return false };
        let generation = if Self::is_packed(anchor) {
            reader.packed.generation_of(anchor).filter(|it| reader.generation(*it).is_some_and(|it| it.kind.is_some()))
        } else {
            self.root_key(anchor)
                .and_then(|key| {
                    reader
                        .listed(reader.first_listed(key, self.secret_hash_bytes(key)))
                        .find(|(_, it)| it.id().is_root())
                })
                .map(|(at, _)| at)
        };
        let mut parts = generation.into_iter().flat_map(|it| reader.entries(it));
        parts.any(|it| it.value.is_some() && Class::of_name(it.name) > Class::Override && matches(it.dot))
    }

    /// The share of [`LwwMap::rewind`] for packed entries.
    pub(in crate::replicated::map) fn rewind_generations(
        &mut self,
        causality: &Causality<S>,
        changed: &mut impl FnMut(Dot),
    ) {
        for generation in 0..self.keyspace_reader().map_or(0, |reader| reader.packed.generations()) {
            let entry =
                |name: &[u8]| self.keyspace_reader()?.entry(generation, name).map(|record| (record.at, record.dot));
            for (at, dot) in [entry(b""), entry(b"t")].into_iter().flatten() {
                if self.deadline(at).is_some_and(|deadline_us| self.set_keyspace_deadline(causality, at, deadline_us)) {
                    changed(dot);
                }
            }
            let now_us = self.keyspace_now_us();
            let Some(packed) = self.keyspace_packed_mut() else { return };
            if let Some((stage, _)) =
                packed.generation(generation).filter(|it| it.is_hidden()).and_then(Generation::stage)
            {
                let stage = if stage == Stage::Waiting { stage } else { Stage::Hidden };
                packed.set_stage(generation, Some((stage, now_us)));
            }
        }
    }
}
