//! Derives which generations of [typed keys](crate::typed) are hidden, and counts the keys.
//!
//! A generation's root or head is its *anchor*. The anchor is queued under the deadline of its override, if it has one.
//! It is hidden once that has passed, and while it is the head of an empty hash or set. The parts are hidden unless the
//! anchor is visible. None of this depends on the order in which entries arrive, so equal states have equal
//! fingerprints.
//!
//! | the anchor | listing | queue of the generation |
//! |---|---|---|
//! | is a visible head | by key | `Expiring` if it has a deadline |
//! | is an expired head | by key | `Hidden` |
//! | is the head of an empty collection | empty | `Waiting` for its first member, `Hidden` after its last |
//! | is a visible root | by key | none, because the root's slot is queued |
//! | is a hidden root | by key | `Hidden` |
//! | may still arrive | by id | `Waiting` |
//! | was deleted, replaced or freed | by id | `Hidden` |
//!
//! A head that meets a later root or tombstone of its key is *superseded*. It is not hidden, because nodes purge that
//! tombstone at different times, and their fingerprints would differ. Only readers ignore it, until the engine has
//! replaced it by a deleted head. The flag outlasts the tombstone, which a full store may evict before that.

extern crate alloc;

use alloc::vec::Vec;

use super::packed::{Flag, Generation, Listing, Record, first_page};
use crate::causality::{Causality, Dot};
use crate::keyspace::map::stage::{NO_DEADLINE, Stage};
use crate::keyspace::typed_entry::{Class, GenerationId, Kind, database_in};
use crate::replicated::map::LwwMap;
use crate::replicated::map::cursor::Location;
use crate::replicated::map::slot::{Slot, Stored};
use crate::replicated::raw::Raw;
use crate::storage::{Index as _, Storage, Texts as _};

/// What has happened to a generation. It decides whether a hidden one restarts its wait for a check-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The anchor got a value.
    Anchor,
    /// The anchor was deleted or freed.
    LostAnchor,
    /// A part got a value.
    Part,
    /// A part was deleted or freed, or a deadline has changed or passed.
    Other,
}

/// Chooses the queue of a generation that turns out to be hidden.
#[derive(Clone, Copy)]
struct Hiding {
    cause: Cause,
    /// The generation's queue so far, and its time there.
    current: Option<(Stage, u64)>,
    was_hidden: bool,
    now_us: u64,
}

impl Hiding {
    #[inline]
    fn is_in(self, stage: Stage) -> bool {
        self.current.is_some_and(|(current, _)| current == stage)
    }

    /// Restarts the wait in `stage`, unless the generation was hidden already and has got nothing new. Parts are thus
    /// hidden no earlier than their anchor, so that they are not confirmed before it.
    #[inline]
    fn queue(self, stage: Stage) -> Option<(Stage, u64)> {
        match self.cause {
            Cause::Other if self.was_hidden => self.current,
            Cause::LostAnchor if self.is_in(Stage::Hidden) => self.current,
            _ => Some((stage, self.now_us)),
        }
    }

    /// The queue of parts without an anchor. `stored_us` is the timestamp of the entry in the anchor's place.
    #[inline]
    fn queue_of_orphans(self, id: GenerationId, stored_us: Option<u64>) -> Option<(Stage, u64)> {
        let anchor_may_arrive = self.cause == Cause::Part && stored_us < Some(id.stamp_us);
        self.queue(if anchor_may_arrive { Stage::Waiting } else { Stage::Hidden })
    }
}

impl<S: Storage> LwwMap<S> {
    /// The key in a slot, if it is a string and there are generations that it could affect.
    #[inline]
    fn root_key(&self, at: u32) -> Option<&[u8]> {
        if self.keyspace_reader()?.packed.is_empty() {
            return None;
        }
        if let Stored::Text(key) = &self.slots.get(at as usize)?.key { Some(self.texts.bytes(key)) } else { None }
    }

    /// The slot of a typed key's root, or of its tombstone.
    fn root_of(&self, key: &[u8]) -> Option<u32> {
        let has_key = |slot: &Slot<_>| matches!(&slot.key, Stored::Text(text) if self.texts.bytes(text) == key);
        self.index.find(self.secret_hash_bytes(key), |at| self.slots.get(at as usize).is_some_and(has_key))
    }

    /// The anchor of a part, if it is stored.
    pub(in crate::keyspace) fn anchor_of(&self, at: u32) -> Option<u32> {
        if !Self::is_packed(at) {
            return None;
        }
        let reader = self.keyspace_reader()?;
        let generation = reader.packed.generation_of(at)?;
        let state = reader.generation(generation)?;

        if state.id().is_root() {
            let root = self.root_of(reader.key(state))?;
            return (self.value_stamp_us(root) == Some(state.id().stamp_us)).then_some(root);
        }
        let head = first_page(generation);
        (state.has_head() && head != at).then_some(head)
    }

    /// The number of typed keys in a database. Integer keys count for database 0.
    pub(in crate::keyspace) fn typed_keys(&self, database: usize) -> usize {
        let heads = self.keyspace_reader().and_then(|reader| reader.packed.keys.get(database));
        let roots = self.reserved.as_deref().and_then(|reserved| reserved.roots.get(database));
        let plain_keys = if database == 0 { self.len() } else { 0 };
        heads.into_iter().chain(roots).sum::<u32>() as usize + plain_keys
    }

    /// Whether [`LwwMap::typed_keys`] counts this key.
    pub(in crate::keyspace) fn counts_key(&self, key: &str) -> bool {
        let key = self.open(key);
        key.location.root.is_some_and(|at| self.is_visible(at)) || self.has_heads(&key, Class::Head)
    }

    fn is_visible(&self, at: u32) -> bool {
        self.has_value(at) && !self.is_hidden_in_keyspace(at)
    }

    /// Whether the engine has to check for losing generations, or to do other upkeep for typed keys.
    pub(in crate::keyspace) fn has_contested(&self) -> bool {
        self.has_upkeep() || self.keyspace_reader().is_some_and(|reader| !reader.packed.contested.is_empty())
    }

    /// Removes and returns a head whose key may have generations that lose.
    pub(in crate::keyspace) fn pop_contested(&mut self) -> Option<u32> {
        self.keyspace_packed_mut()?.contested.pop_last()
    }

    /// Makes all later timestamps exceed that of a head.
    pub(in crate::keyspace) fn note_head(&mut self, stamp_us: u64) {
        if let Some(lifetimes) = self.lifetimes.as_deref_mut() {
            lifetimes.latest_head_us = lifetimes.latest_head_us.max(stamp_us);
        }
    }

    /// Outdates all cursors, because a key got a slot or lost it.
    #[inline]
    pub(crate) fn invalidate_keyspace_cursors(&mut self) {
        if let Some(packed) = self.keyspace_packed_mut() {
            packed.index_version += 1;
        }
    }

    /// Updates the generations of a key, after its slot got a value or a tombstone.
    #[inline]
    pub(crate) fn settle_keyspace_after_write(&mut self, causality: &Causality<S>, at: u32, key: &Location) {
        if key.listed.is_some() || self.keyspace_reader().is_some_and(|reader| reader.packed.has_unlisted()) {
            let cause = if self.has_value(at) { Cause::Anchor } else { Cause::LostAnchor };
            self.settle_root(causality, at, Some(key), cause);
        }
    }

    /// Updates the generations of the key in a slot, after its value was freed.
    pub(crate) fn settle_keyspace_after_removal(&mut self, causality: &Causality<S>, at: u32) {
        self.settle_root(causality, at, None, Cause::LostAnchor);
    }

    /// Updates the generations of the key in a slot, after the slot was moved to another queue.
    pub(in crate::keyspace) fn root_restaged(&mut self, causality: &Causality<S>, at: u32) {
        self.settle_root(causality, at, None, Cause::Other);
    }

    /// Settles the generations that depend on the root in slot `at`. `known` saves the lookup of its key.
    fn settle_root(&mut self, causality: &Causality<S>, at: u32, known: Option<&Location>, cause: Cause) {
        let Some((reader, key)) = self.keyspace_reader().zip(self.root_key(at)) else { return };
        let hash = known.map_or_else(|| self.secret_hash_bytes(key), |known| known.hash);
        let first = known.map_or_else(|| reader.first_listed(key, hash), |known| known.listed);

        let mut of_root = None;
        let mut of_head = None;
        for (generation, state) in reader.listed(first) {
            if state.id().is_root() {
                of_root = Some(generation);
            } else {
                of_head = Some(generation);
            }
        }

        // Parts can arrive before their root.
        let new_root_us = if cause == Cause::Anchor { self.value_stamp_us(at) } else { None };
        let early = new_root_us.and_then(|stamp_us| reader.unlisted(key, hash, GenerationId::root(stamp_us)));

        for generation in of_root.into_iter().chain(early) {
            self.settle(causality, generation, Some(at), cause);
        }
        if let Some(generation) = of_head {
            self.recount(generation);
        }
    }

    /// Derives a generation's queue and listing, and the queue of its root, whose slot the caller may know. O(log
    /// keys).
    pub(super) fn settle(&mut self, causality: &Causality<S>, generation: u32, root: Option<u32>, cause: Cause) {
        let Some(reader) = self.keyspace_reader() else { return };
        let Some(state) = reader.generation(generation) else { return };
        let id = state.id();
        let has_values = state.share.values > 0;
        let has_head = state.has_head();
        let is_expired = state.deadline_us <= self.expired_us();
        let expiring = (state.deadline_us != NO_DEADLINE).then_some((Stage::Expiring, state.deadline_us));
        let now_us = self.keyspace_now_us();
        let hiding = Hiding { cause, current: state.stage(), was_hidden: state.is_hidden(), now_us };

        // The table in the module's header has these cases.
        let mut needs_recount = !id.is_root() && matches!(cause, Cause::Anchor | Cause::LostAnchor);
        let listing;
        let stage;
        if let Some(kind) = state.kind {
            let is_empty = state.share.members == 0 && kind != Kind::String;
            let is_hidden = is_expired || is_empty;
            let awaits_members = if cause == Cause::Anchor { !is_expired } else { hiding.is_in(Stage::Waiting) };
            let hidden_stage = if awaits_members { Stage::Waiting } else { Stage::Hidden };

            needs_recount |= hiding.was_hidden != is_hidden;
            listing = if is_empty { Listing::Empty } else { Listing::ByKey };
            stage = if is_hidden { hiding.queue(hidden_stage) } else { expiring };
        } else if !id.is_root() {
            // The head is missing or deleted. Which of the two matters only for a new part.
            let deleted_head = if cause == Cause::Part { reader.entry(generation, &[]) } else { None };
            listing = Listing::ById;
            stage = hiding.queue_of_orphans(id, deleted_head.map(|head| head.stamp_us));
        } else {
            match root.or_else(|| self.root_of(reader.key(state))) {
                Some(root) if self.value_stamp_us(root) == Some(id.stamp_us) => {
                    // A root without an override stays in the queue of its own TTL.
                    let root_was_hidden = self.is_hidden_in_keyspace(root);
                    let stays_hidden = is_expired && root_was_hidden;
                    let root_stage = if is_expired { Some((Stage::Hidden, now_us)) } else { expiring };
                    if state.is(Flag::HasOverride) && !stays_hidden && self.stage(root) != root_stage {
                        self.set_keyspace_stage(causality, root, root_stage);
                    }

                    let root_is_hidden = self.is_hidden_in_keyspace(root);
                    needs_recount = root_was_hidden != root_is_hidden;
                    listing = Listing::ByKey;
                    stage = if root_is_hidden { hiding.queue(Stage::Hidden) } else { None };
                }
                // The key has no slot, a tombstone, or the root of another generation.
                slot => {
                    let stored_us = slot.and_then(|slot| self.written(slot)).map(|(_, stamp_us)| stamp_us);
                    listing = Listing::ById;
                    stage = hiding.queue_of_orphans(id, stored_us);
                }
            }
        }

        // Tombstones have a list of their own, so a generation without values is in no queue.
        let Some(mut editor) = self.editor() else { return };
        editor.set_listing(generation, listing);
        editor.packed.set_stage(generation, if has_values { stage } else { None });

        let is_hidden = stage.is_some_and(|(stage, _)| stage != Stage::Expiring);
        if !has_head || is_hidden {
            self.set_counted(generation, false);
        }
        if needs_recount {
            self.recount(generation);
        }
    }

    /// Sets whether a generation stands for its key in the number of keys.
    fn set_counted(&mut self, generation: u32, is_counted: bool) {
        let Some(reader) = self.keyspace_reader() else { return };
        let Some(state) = reader.generation(generation) else { return };
        if state.is(Flag::Counted) == is_counted {
            return;
        }

        let Some(database) = database_in(reader.key(state)) else { return };
        let Some(packed) = self.keyspace_packed_mut() else { return };
        packed.edit(generation, |state| state.set(Flag::Counted, is_counted));
        if is_counted {
            packed.keys[database] += 1;
        } else {
            packed.keys[database] -= 1;
        }
    }

    /// Counts the key of a generation exactly once if it has a visible anchor, and notes if a generation may lose.
    fn recount(&mut self, generation: u32) {
        let Some(reader) = self.keyspace_reader() else { return };
        let Some(state) = reader.generation(generation) else { return };
        let key = reader.key(state);

        let listed = reader.listed(reader.first_listed(key, self.secret_hash_bytes(key)));
        let mut visible = listed.filter(|(_, state)| state.has_head() && !state.is_hidden()).map(|(number, _)| number);
        let Some(first) = visible.next() else { return };
        let others = Vec::from_iter(visible);

        let root = self.root_of(key);
        let has_root = root.is_some_and(|root| self.is_visible(root));
        let root_us = root.and_then(|root| self.written(root)).map_or(0, |(_, stamp_us)| stamp_us);

        // A visible root is already counted with the slots.
        let mut is_key_counted = has_root;
        let mut is_contested = has_root || !others.is_empty();
        for head in core::iter::once(first).chain(others) {
            let is_superseded = self.supersede(head, root_us);
            self.set_counted(head, !is_key_counted && !is_superseded);
            is_key_counted |= !is_superseded;
            is_contested |= is_superseded;
        }

        if is_contested && let Some(packed) = self.keyspace_packed_mut() {
            packed.contested.insert(first_page(first));
        }
    }

    /// Flags a generation that yields to a root or tombstone with this timestamp. Returns whether it has the flag.
    fn supersede(&mut self, generation: u32, root_us: u64) -> bool {
        let Some(packed) = self.keyspace_packed_mut() else { return false };
        let is_superseded = packed.edit(generation, |state| {
            if state.is(Flag::Yields) && state.id().stamp_us < root_us {
                state.set(Flag::Superseded, true);
            }
            state.is(Flag::Superseded)
        });
        is_superseded == Some(true)
    }

    /// The deadline of a head or an override that has a TTL.
    pub(in crate::keyspace) fn packed_deadline(&self, record: &Record<'_>) -> Option<u64> {
        if Class::of_name(record.name) > Class::Override {
            return None;
        }
        let ttl_us = record.value?.ttl_us()?;
        let state = self.keyspace_reader()?.generation_at(record.at)?;

        // An override does not apply to a deleted head.
        let is_deleted_head = record.name.is_empty() && !state.has_head();
        let latest_us = if is_deleted_head { self.keyspace_now_us().saturating_add(ttl_us) } else { NO_DEADLINE };
        let deadline_us = state.deadline_us.min(latest_us);
        (deadline_us != NO_DEADLINE).then_some(deadline_us)
    }

    /// [`LwwMap::set_keyspace_deadline`] for a packed entry.
    pub(in crate::keyspace) fn set_packed_deadline(
        &mut self,
        causality: &Causality<S>,
        at: u32,
        deadline_us: u64,
    ) -> bool {
        let Some(reader) = self.keyspace_reader() else { return false };
        let Some((record, generation)) = reader.record(at).zip(reader.packed.generation_of(at)) else { return false };
        let has_override = reader.generation(generation).is_some_and(|state| state.is(Flag::HasOverride));
        let deciding_class = if has_override { Class::Override } else { Class::Head };
        if Class::of_name(record.name) != deciding_class {
            return false;
        }

        let Some(ttl_us) = record.value.and_then(Raw::ttl_us) else { return false };
        let deadline_us = deadline_us.min(self.keyspace_now_us().saturating_add(ttl_us));

        let was_hidden = self.is_hidden_in_keyspace(at);
        if let Some(packed) = self.keyspace_packed_mut() {
            packed.edit(generation, |state| state.deadline_us = deadline_us);
        }
        self.settle(causality, generation, None, Cause::Other);
        was_hidden != self.is_hidden_in_keyspace(at)
    }

    /// Hides the generation of a head whose deadline has passed.
    pub(in crate::keyspace) fn expire_head(&mut self, causality: &Causality<S>, head: u32) {
        if let Some(generation) = self.keyspace_reader().and_then(|reader| reader.packed.generation_of(head)) {
            self.settle(causality, generation, None, Cause::Other);
        }
    }

    /// Parks the whole generation of a hidden entry.
    pub(in crate::keyspace) fn park_generation(&mut self, at: u32, stage: Stage) {
        let Some((_, time_us)) = self.stage(at) else { return };
        let Some(packed) = self.keyspace_packed_mut() else { return };
        if let Some(generation) = packed.generation_of(at) {
            packed.set_stage(generation, Some((stage, time_us)));
        }
    }

    /// Whether an entry is a root or a live head with a member or an increment whose dot matches. O(parts).
    pub(in crate::keyspace) fn has_part(&self, anchor: u32, matches: impl Fn(Dot) -> bool) -> bool {
        let Some(reader) = self.keyspace_reader() else { return false };
        let Some(generation) = self.generation_of_anchor(anchor) else { return false };
        let mut entries = reader.entries(generation);
        entries.any(|part| part.value.is_some() && Class::of_name(part.name) > Class::Override && matches(part.dot))
    }

    fn generation_of_anchor(&self, anchor: u32) -> Option<u32> {
        let reader = self.keyspace_reader()?;
        if Self::is_packed(anchor) {
            let generation = reader.packed.generation_of(anchor)?;
            return reader.generation(generation)?.has_head().then_some(generation);
        }

        let key = self.root_key(anchor)?;
        let mut listed = reader.listed(reader.first_listed(key, self.secret_hash_bytes(key)));
        listed.find(|(_, state)| state.id().is_root()).map(|(generation, _)| generation)
    }

    /// The share of [`LwwMap::rewind`] for packed entries.
    pub(in crate::keyspace) fn rewind_generations(&mut self, causality: &Causality<S>, changed: &mut impl FnMut(Dot)) {
        for generation in 0..self.keyspace_reader().map_or(0, |reader| reader.packed.generations()) {
            // Setting the deadline of the head and the override again limits it to their TTL.
            let entry =
                |name: &[u8]| self.keyspace_reader()?.entry(generation, name).map(|record| (record.at, record.dot));
            for (at, dot) in [entry(b""), entry(b"t")].into_iter().flatten() {
                let Some(deadline_us) = self.deadline(at) else { continue };
                let has_changed_visibility = self.set_keyspace_deadline(causality, at, deadline_us);
                if has_changed_visibility {
                    changed(dot);
                }
            }

            // A hidden generation restarts its wait.
            let now_us = self.keyspace_now_us();
            let Some(packed) = self.keyspace_packed_mut() else { return };
            let hidden = packed.generation(generation).filter(|state| state.is_hidden());
            if let Some((stage, _)) = hidden.and_then(Generation::stage) {
                let stage = if stage == Stage::Waiting { stage } else { Stage::Hidden };
                packed.set_stage(generation, Some((stage, now_us)));
            }
        }
    }
}
