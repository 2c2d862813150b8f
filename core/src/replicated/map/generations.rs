//! Indexes the heads and parts of [typed keys](crate::typed), and derives which of them are hidden.
//!
//! A generation's root or head is its *anchor*. The anchor is queued under the deadline of its override, if it has one.
//! It is hidden once that has passed, and while it is the head of an empty hash or set. A part is hidden unless its
//! anchor is visible. None of this depends on the order in which entries arrive, so equal states have equal
//! fingerprints.
#![cfg_attr(not(feature = "alloc"), allow(dead_code, reason = "typed keys are read and written only on the heap"))]

use core::ops::RangeInclusive;

use super::LwwMap;
use super::generation_index::{CLASS_BITS, COUNTED, Generations, KEY_BITS, Record, UNUSED};
use super::stage::{NO_DEADLINE, Stage};
use crate::causality::Causality;
use crate::id::{Value, mix2};
use crate::replicated::chain::Ends;
use crate::replicated::reserved::{has_mark, is_reserved};
use crate::replicated::typed_entry::{
    Class, GenerationId, HEAD_PREFIX, HEADER_BYTES, Kind, TypedEntry, database_of, header_of, name_in, scan_position,
};
use crate::storage::{Buf, Storage};

const PARTS: RangeInclusive<Class> = Class::Override..=Class::Field;

impl<S: Storage> LwwMap<S> {
    pub(super) fn generations(&self) -> Option<&Generations<S>> {
        self.lifetimes.as_deref().map(|lifetimes| &lifetimes.generations)
    }

    pub(super) fn edit_generations(&mut self, change: impl FnOnce(&mut Generations<S>)) {
        if let Some(lifetimes) = self.lifetimes.as_deref_mut() {
            change(&mut lifetimes.generations);
        }
    }

    pub(super) fn record(&self, at: u32) -> &Record {
        self.generations().map_or(&UNUSED, |generations| generations.record(at))
    }

    /// The decoded key of the head or part in a slot.
    #[inline]
    pub(crate) fn typed_entry(&self, at: u32) -> Option<TypedEntry<'_>> {
        TypedEntry::of(self.key_bytes(at).starts_with(HEAD_PREFIX.as_bytes()).then(|| self.key_text(at))??)
    }

    /// The typed key to which the root, head or part in a slot belongs.
    pub(crate) fn typed_key(&self, at: u32) -> Option<&str> {
        let text = self.key_text(at)?;
        TypedEntry::of(text).map(|entry| entry.key).or_else(|| database_of(text).map(|_| text))
    }

    /// The position of a key's heads if `id` is `None`, otherwise that of a generation's parts, without the class.
    pub(super) fn position(&self, key: &str, id: Option<GenerationId>) -> u64 {
        let generation = id.map_or(0, |id| mix2(id.stamp_us, id.writer) & !KEY_BITS & !CLASS_BITS);
        self.secret_hash(Value::Text(key)) & KEY_BITS | generation
    }

    /// The slots of a key's heads if `id` is `None`, otherwise those of a generation's parts. Includes hidden slots.
    /// O(log keys) for the first.
    #[inline]
    pub(crate) fn related<'s>(
        &'s self,
        key: &'s str,
        id: Option<GenerationId>,
        classes: RangeInclusive<Class>,
    ) -> impl Iterator<Item = u32> {
        self.related_after(key, id, classes, None)
    }

    #[inline]
    fn related_after<'s>(
        &'s self,
        key: &'s str,
        id: Option<GenerationId>,
        classes: RangeInclusive<Class>,
        after: Option<u32>,
    ) -> impl Iterator<Item = u32> {
        let index = self.generations().filter(|generations| generations.len > 0);
        let position = index.map_or(0, |_| self.position(key, id));
        let (lowest, highest) = (position | *classes.start() as u64, position | *classes.end() as u64);
        let first =
            index.and_then(|index| after.map_or_else(|| index.seek(lowest), |at| Ends::next(&index.records, at)));
        core::iter::successors(first, move |at| Ends::next(&index?.records, *at))
            .take_while(move |at| self.record(*at).link.seq <= highest)
            .filter(move |at| self.generation_in(*at, key).is_some_and(|found| id.is_none_or(|id| id == found)))
    }

    /// The generation of the head or part in a slot, if that belongs to `key`.
    #[inline]
    pub(crate) fn generation_in(&self, at: u32, key: &str) -> Option<GenerationId> {
        let bytes = self.key_bytes(at);
        let (id, key_bytes) = header_of(bytes)?;
        (bytes.get(HEADER_BYTES..HEADER_BYTES + key_bytes)? == key.as_bytes()).then_some(id)
    }

    /// The scan positions and slots of a generation's members or field parts from a scan position on, in that order.
    pub(crate) fn members_from<'s>(
        &'s self,
        key: &'s str,
        id: GenerationId,
        class: Class,
        from: u32,
    ) -> impl Iterator<Item = (u32, u32)> {
        let (index, position) = (self.generations(), self.position(key, Some(id)) | class as u64);
        let first = index.and_then(|index| index.seek_part((position, from)));
        core::iter::successors(first, move |at| Ends::next(&index?.records, *at))
            .take_while(move |at| self.record(*at).link.seq == position)
            .filter(move |at| self.generation_in(*at, key) == Some(id))
            .map(|at| (self.record(at).link.note, at))
    }

    /// Whether any field has a head or an increment.
    #[inline]
    pub(crate) fn has_field_parts(&self) -> bool {
        self.generations().is_some_and(|generations| generations.field_parts > 0)
    }

    /// The slots of the heads and increments that a field has in a generation. O(log keys) for the first.
    pub(crate) fn field_parts<'s>(
        &'s self,
        key: &'s str,
        id: GenerationId,
        name: &'s str,
    ) -> impl Iterator<Item = u32> {
        let from = scan_position(name.as_bytes());
        let has_name =
            move |at: &u32| self.key_bytes(*at).get(HEADER_BYTES + key.len()..).map(name_in) == Some(name.as_bytes());
        let parts = self.members_from(key, id, Class::Field, from).take_while(move |(position, _)| *position == from);
        parts.map(|(_, at)| at).filter(has_name)
    }

    /// A number that grows with the time at which the member in a slot was added on this node.
    pub(crate) fn arrival(&self, member: u32) -> u64 {
        self.record(member).deadline_us
    }

    /// Prefetches the roots of the trees for these hashes of keys.
    #[cfg(feature = "alloc")]
    pub(super) fn prefetch_trees(&self, hashes: &[u64]) {
        let Some(index) = self.generations().filter(|generations| generations.len > 0) else { return };
        let roots = || hashes.iter().map(|hash| index.trees.get(index.tree_index(*hash)).map_or(0, Ends::root));
        super::prefetch::load(roots());
        super::prefetch::load(roots().map(|at| index.record(at).link.note));
        let children = roots().flat_map(|at| index.record(at).link.neighbours());
        super::prefetch::load(children.map(|at| index.record(at).link.note));
    }

    #[cfg(feature = "alloc")]
    pub(super) fn is_counter_part(&self, at: u32) -> bool {
        self.record(at).link.seq & CLASS_BITS == Class::Count as u64
    }

    /// The slots of the heads and parts of the key with this hash, and rarely of other keys.
    pub(super) fn slots_by_hash(&self, hash: u64) -> impl Iterator<Item = u32> {
        let index = self.generations().filter(|generations| generations.len > 0);
        let first = index.and_then(|index| index.seek(hash & KEY_BITS));
        core::iter::successors(first, move |at| Ends::next(&index?.records, *at))
            .take_while(move |at| self.record(*at).link.seq <= hash | !KEY_BITS)
    }

    /// The anchor of the part in a slot, if it is stored.
    pub(crate) fn anchor_of(&self, at: u32) -> Option<u32> {
        self.anchor_for(self.typed_entry(at).filter(|entry| entry.class != Class::Head)?)
    }

    fn anchor_for(&self, TypedEntry { key, id, head, .. }: TypedEntry<'_>) -> Option<u32> {
        if id.is_root() {
            let is_same = |root: &u32| self.value_stamp_us(*root) == Some(id.stamp_us);
            self.find(Value::Text(key)).filter(is_same)
        } else {
            self.find(Value::Text(head)).filter(|head| self.record(*head).link.seq != 0)
        }
    }

    /// Whether a slot is a head, a part, or a root with an override. The TTL in its value then does not decide its queue.
    pub(super) fn is_queued_by_generation(&self, at: u32) -> bool {
        let Some((key, stamp_us)) = self.key_text(at).zip(self.value_stamp_us(at)) else { return false };
        let mut overrides = self.related(key, Some(GenerationId::root(stamp_us)), Class::Override..=Class::Override);
        TypedEntry::of(key).is_some() || overrides.next().is_some()
    }

    /// The number of members of the head in a slot. A field counts once for its root and for each of its heads.
    pub(crate) fn members(&self, head: u32) -> usize {
        (self.record(head).link.note & !COUNTED) as usize
    }

    /// The deadline of a head or an override.
    pub(crate) fn recorded_deadline(&self, at: u32) -> u64 {
        self.record(at).deadline_us
    }

    /// The number of typed keys in a database. Integer keys count for database 0.
    pub(crate) fn typed_keys(&self, database: usize) -> usize {
        let others = self.generations().and_then(|generations| generations.keys.get(database));
        others.map_or(0, |keys| *keys as usize) + if database == 0 { self.len() } else { 0 }
    }

    /// Whether [`LwwMap::typed_keys`] counts this key.
    pub(crate) fn counts_key(&self, key: &str) -> bool {
        self.find(Value::Text(key)).is_some_and(|at| self.is_visible(at))
            || self.related(key, None, Class::Head..=Class::Head).next().is_some()
    }

    fn is_visible(&self, at: u32) -> bool {
        self.has_value(at) && !self.is_hidden(at)
    }

    #[inline]
    fn has_typed_entries(&self) -> bool {
        self.generations().is_some_and(|generations| generations.len > 0)
    }

    /// Whether the engine has to check for losing generations, or to do other upkeep for typed keys.
    pub(crate) fn has_contested(&self) -> bool {
        #[cfg(feature = "alloc")]
        if self.has_upkeep() {
            return true;
        }
        self.generations().is_some_and(|generations| !generations.contested.is_empty())
    }

    /// Removes and returns a slot whose key may have generations that lose.
    pub(crate) fn pop_contested(&mut self) -> Option<u32> {
        let contested = &mut self.lifetimes.as_deref_mut()?.generations.contested;
        let at = *contested.last()?;
        contested.truncate(contested.len() - 1);
        Some(at)
    }

    /// Makes all later timestamps exceed that of a head.
    pub(crate) fn note_head(&mut self, stamp_us: u64) {
        self.edit_generations(|generations| generations.latest_head_us = generations.latest_head_us.max(stamp_us));
    }

    /// Whether the slot has a root that can affect the index. A plain key can only if it has heads or parts.
    #[inline]
    fn is_tracked_root(&self, at: u32) -> bool {
        if has_mark(self.key_bytes(at)) {
            return self.key_text(at).and_then(database_of).is_some();
        }
        let key = self.has_typed_entries().then(|| self.key_text(at)).flatten();
        key.is_some_and(|key| self.slots_by_hash(self.position(key, None)).next().is_some())
    }

    /// Updates the index after the value in a slot has changed. `replaced_us` is the timestamp of the previous value.
    #[inline]
    pub(super) fn update_generation(
        &mut self,
        causality: &Causality<S>,
        at: u32,
        replaced_us: Option<u64>,
        was_visible: bool,
    ) {
        if !self.is_level_1() {
            return;
        }
        let has_value = self.has_value(at);
        // A new value for a visible field or counter part changes nothing else.
        if was_visible && has_value && self.record(at).link.seq & CLASS_BITS > Class::Override as u64 {
            return;
        }
        if let Some(TypedEntry { id, class, .. }) = self.typed_entry(at) {
            if class <= Class::Override {
                let deadline_us = self.ttl_us(at).map_or(NO_DEADLINE, |ttl_us| self.now_us().saturating_add(ttl_us));
                self.edit_generations(|generations| generations.edit(at, |record| record.deadline_us = deadline_us));
            }
            if class == Class::Head {
                self.update_head(causality, at, id);
            } else {
                self.update_part(causality, at, id, class);
            }
        } else if self.is_tracked_root(at) {
            if let Some(replaced_us) = replaced_us {
                self.hide_parts(causality, at, GenerationId::root(replaced_us), Stage::Hidden);
            }
            if has_value { self.settle(causality, at, None) } else { self.recount(at) }
        }
    }

    fn update_head(&mut self, causality: &Causality<S>, at: u32, id: GenerationId) {
        let Some(((_, stamp_us), key)) = self.written(at).zip(self.typed_key(at)) else { return };
        let value = self.value_start(at);
        let (has_value, is_deleted) = (value.is_some(), value.and_then(Kind::of_head).is_none());
        let is_member = |at: &u32| self.typed_entry(*at).is_some_and(|part| part.is_member);
        let members = if is_deleted {
            0
        } else {
            self.related(key, Some(id), Class::Member..=Class::Field).filter(is_member).count()
        };
        let database = database_of(key).unwrap_or(0);
        self.note_head(stamp_us);
        self.edit_generations(|generations| {
            generations.set_counted(at, database, false);
            generations.edit(at, |record| record.link.note = members as u32);
            generations.place(at, 0);
        });
        if !is_deleted {
            return self.settle(causality, at, None);
        }
        if has_value {
            self.restage(causality, at, Some(Stage::Hidden));
        }
        self.hide_parts(causality, at, id, Stage::Hidden);
        self.recount(at);
    }

    fn update_part(&mut self, causality: &Causality<S>, at: u32, id: GenerationId, class: Class) {
        #[cfg(feature = "alloc")]
        if let Some(entry) = self.typed_entry(at).filter(|entry| self.is_sampled(entry)) {
            self.suggest_order(entry.key.into());
        }
        let Some(entry) = self.typed_entry(at) else { return };
        let (has_value, had_value) = (self.has_value(at), self.record(at).link.seq != 0);
        let (anchor, is_member) = (self.anchor_for(entry), entry.is_member);
        let is_superseded = anchor.is_none()
            && self.stamp_us(Value::Text(if id.is_root() { entry.key } else { entry.head })) >= Some(id.stamp_us);
        if has_value && !had_value {
            let position = self.position(entry.key, Some(id)) | class as u64;
            let order = if class >= Class::Member { scan_position(entry.name.as_bytes()) } else { 0 };
            self.edit_generations(|generations| generations.add_part(at, position, order));
        } else if had_value && !has_value {
            self.edit_generations(|generations| generations.remove_part(at));
        }
        if let Some(anchor) = anchor {
            let mut may_change = class == Class::Override && has_value;
            if is_member && has_value != had_value && !id.is_root() {
                let members = (self.members(anchor) + usize::from(has_value)).saturating_sub(had_value.into()) as u32;
                self.edit_generations(|generations| {
                    generations.edit(anchor, |record| record.link.note = record.link.note & COUNTED | members);
                });
                may_change = members == u32::from(has_value);
            }
            if may_change {
                self.settle(causality, anchor, Some(self.is_hidden(anchor)));
            }
        }
        if has_value {
            let orphan = if is_superseded { Stage::Hidden } else { Stage::Waiting };
            self.restage(causality, at, anchor.map_or(Some(orphan), |anchor| self.stage_of_parts(anchor)));
        }
    }

    /// Sets the deadline of a head or an override. Returns false for any other slot.
    pub(super) fn record_deadline(&mut self, causality: &Causality<S>, at: u32, deadline_us: u64) -> bool {
        let Some(class) = self.typed_entry(at).map(|entry| entry.class) else { return false };
        if class > Class::Override {
            return true;
        }
        self.edit_generations(|generations| generations.edit(at, |record| record.deadline_us = deadline_us));
        let anchor = if class == Class::Head { Some(at).filter(|_| self.record(at).link.seq != 0) } else { None };
        if let Some(anchor) = anchor.or_else(|| self.anchor_of(at)) {
            self.settle(causality, anchor, Some(self.is_hidden(anchor)));
        }
        true
    }

    /// Updates the generation of the slot, if it is an anchor, after the slot was moved to another queue.
    #[inline]
    pub(super) fn settle_if_anchor(&mut self, causality: &Causality<S>, at: u32, was_hidden: bool) {
        if self.record(at).link.seq != 0 || self.is_tracked_root(at) {
            self.settle(causality, at, Some(was_hidden));
        }
    }

    /// Derives an anchor's queue and class, and then those of its parts. `was_hidden` is `None` for a new anchor.
    /// O(log keys), and O(parts · log keys) if the anchor arrives after its parts or becomes visible again.
    fn settle(&mut self, causality: &Causality<S>, at: u32, was_hidden: Option<bool>) {
        let Some((stamp_us, text)) = self.value_stamp_us(at).zip(self.key_text(at)) else { return };
        let (key, id) = TypedEntry::of(text).map_or((text, GenerationId::root(stamp_us)), |head| (head.key, head.id));
        let mut overrides = self.related(key, Some(id), Class::Override..=Class::Override);
        let renewed_us = overrides.next().map(|at| self.recorded_deadline(at));
        drop(overrides);
        // A root without an override stays in the queue of its own TTL.
        if let Some(deadline_us) = renewed_us.or_else(|| (!id.is_root()).then(|| self.recorded_deadline(at))) {
            let is_expired = deadline_us <= self.expired_us();
            let is_collection = || self.value_start(at).and_then(Kind::of_head) != Some(Kind::String);
            let is_empty = !id.is_root() && self.members(at) == 0 && is_collection();
            if !id.is_root() {
                let class = [Class::Head, Class::ExpiredHead][usize::from(is_expired)];
                let position = self.position(key, None) | if is_empty { Class::EmptyHead } else { class } as u64;
                let database = database_of(key).unwrap_or(0);
                self.edit_generations(|generations| {
                    generations.edit(at, |record| record.deadline_us = deadline_us);
                    generations.place(at, position);
                    if is_expired || is_empty {
                        generations.set_counted(at, database, false);
                    }
                });
            }
            if !is_expired && !is_empty {
                let stage = (deadline_us != NO_DEADLINE).then_some((Stage::Expiring, deadline_us));
                if self.stage(at) != stage {
                    self.set_stage(causality, at, stage);
                }
            } else if !self.is_hidden(at) {
                let awaits_members = was_hidden.is_none() && !is_expired;
                self.restage(causality, at, Some(if awaits_members { Stage::Waiting } else { Stage::Hidden }));
            }
        }
        if was_hidden != Some(self.is_hidden(at)) {
            match self.stage_of_parts(at) {
                Some(stage) if was_hidden == Some(false) => self.hide_parts(causality, at, id, stage),
                stage => self.restage_parts(causality, at, id, stage),
            }
            self.recount(at);
        }
    }

    pub(super) fn stage_of_parts(&self, anchor: u32) -> Option<Stage> {
        match self.stage(anchor)?.0 {
            Stage::Expiring => None,
            Stage::Waiting => Some(Stage::Waiting),
            Stage::Hidden | Stage::Parked => Some(Stage::Hidden),
        }
    }

    /// Hides a slot from now on, or with `None` makes it visible without a deadline.
    pub(super) fn restage(&mut self, causality: &Causality<S>, at: u32, stage: Option<Stage>) {
        if self.stage(at).map(|(stage, _)| stage) != stage {
            self.set_stage(causality, at, stage.map(|stage| (stage, self.now_us())));
        }
    }

    /// Restages all parts of the anchor in slot `of`. They are hidden no earlier than the anchor, so that they are not
    /// confirmed before it.
    fn restage_parts(&mut self, causality: &Causality<S>, of: u32, id: GenerationId, stage: Option<Stage>) {
        let next = |map: &Self, after| map.related_after(map.typed_key(of)?, Some(id), PARTS, after).next();
        let mut part = next(self, None);
        while let Some(at) = part {
            self.set_stage(causality, at, stage.map(|stage| (stage, self.now_us())));
            part = next(self, Some(at));
        }
    }

    /// Counts the key in slot `of` exactly once if it has a visible anchor, and notes if it has several.
    fn recount(&mut self, of: u32) {
        let Some((key, database)) = self.typed_key(of).and_then(|key| Some((key, database_of(key)?))) else { return };
        let root = self.find(Value::Text(key));
        let mut is_counted = root.is_some_and(|at| self.is_visible(at));
        if let Some(root) = root.filter(|_| is_reserved(Value::Text(key))) {
            self.edit_generations(|generations| generations.set_counted(root, database, is_counted));
        }
        let next =
            |map: &Self, after| map.related_after(map.typed_key(of)?, None, Class::Head..=Class::Head, after).next();
        let (mut head, mut contested) = (next(self, None), None);
        while let Some(at) = head {
            self.edit_generations(|generations| generations.set_counted(at, database, !is_counted));
            contested = Some(at).filter(|_| is_counted);
            (is_counted, head) = (true, next(self, Some(at)));
        }
        if let Some(at) = contested {
            // If the list is full, the loser stays invisible behind the winner until the key is written again.
            self.edit_generations(|generations| _ = generations.contested.push(at));
        }
    }
}
