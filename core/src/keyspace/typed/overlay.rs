//! The entries that a transaction reads in addition to the state: those waiting for the disk, and its own.
//!
//! The overlay is only an index. It catches up with the staged changes when a transaction starts, so it also has the
//! writes of other interfaces, and it can be rebuilt at any time.

extern crate alloc;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use super::encoding::{HEAD, Part};
use super::hashed_list::{HashedList, KEPT_ITEMS};
use crate::causality::Sum;
use crate::id::{Value, fast_hash_bytes, mix};
use crate::keyspace::map::{NO_DEADLINE, OpenKey, Record};
use crate::keyspace::typed_entry::{Class, GenerationId, Kind, is_member, name_in};
use crate::replicated::entry_id::EntryId;
use crate::replicated::raw::Raw;
use crate::replicated::{Edit, EntryCursor, Expiring, Location, LwwMap, Position, Product, Replica};
use crate::storage::Storage;

/// Buffers that are emptied keep this capacity.
const KEPT_BYTES: usize = 256 << 10;

/// A string is a range of [`Overlay::bytes`](field@Overlay::bytes).
#[derive(Clone, Debug)]
enum ItemValue {
    Deleted,
    Int(i64),
    Text(Range<usize>),
    Binary(Range<usize>),
}

#[derive(Clone, Debug)]
struct ItemKey {
    /// A range of [`Overlay::text`].
    text: Range<usize>,
    location: Location,
}

/// What the overlay was built on.
#[derive(Clone, Copy, Debug)]
struct Basis {
    commit_index: u64,
    sum: Sum,
}

impl Basis {
    #[inline]
    fn of<S: Product>(replica: &Replica<S>) -> Self {
        Self { commit_index: replica.commit_index(), sum: replica.sum() }
    }
}

/// The latest edit of one entry.
#[derive(Clone, Debug)]
struct Item {
    /// An index into [`Overlay::keys`].
    key: u32,
    generation: GenerationId,
    name: Range<usize>,
    position: Position,
    value: ItemValue,
    stamp_us: u64,
    deadline_us: u64,
    /// Whether the open transaction has written the entry.
    is_pending: bool,
    /// The next item of the same group.
    next: Option<u32>,
}

/// The heads of a key in one class, or the parts of a generation in one class, in the order of their first write.
#[derive(Clone, Debug)]
struct Group {
    first: Option<u32>,
    last: Option<u32>,
    /// By how much the items change the number of members in the state.
    members: isize,
}

/// An entry of the overlay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending<'a> {
    /// The value has no TTL prefix, and the cursor may be outdated.
    pub(crate) edit: Edit<'a>,
    pub(crate) deadline_us: u64,
}

impl<'a> Pending<'a> {
    /// Adds the TTL prefix, which the map expects. `buffer` takes the bytes that change.
    #[inline(always)]
    pub(crate) fn add_ttl(&mut self, now_us: u64, buffer: &'a mut Vec<u8>) {
        if self.deadline_us != NO_DEADLINE
            && let Some(value) = &mut self.edit.value
        {
            *value = value.with_ttl(self.deadline_us.saturating_sub(now_us) / 1_000, buffer);
        }
    }

    /// Whether the entry will replace what the map stores under its id.
    pub(super) fn wins<S: Storage>(&self, map: &LwwMap<S>) -> bool {
        let Edit { id, mut cursor, .. } = self.edit;
        map.refresh(&id, &mut cursor);
        self.replaces(map.keyspace_record_at(&id, &cursor))
    }

    #[inline(always)]
    fn replaces(&self, stored: Option<Record<'_>>) -> bool {
        let Some(stored) = stored else { return true };
        // With equal timestamps, a deletion beats a value.
        (self.edit.stamp_us, self.edit.value.is_none()) >= (stored.stamp_us, stored.value.is_none())
    }
}

/// The deadline that a transaction gave to a staged entry. Its TTL alone would start only when it is durable.
#[derive(Clone, Copy, Debug)]
struct StagedDeadline {
    index: u64,
    stamp_us: u64,
    deadline_us: u64,
}

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct Overlay {
    /// The keys of the items. Consecutive items share theirs.
    keys: Vec<ItemKey>,
    text: String,
    /// The names and the values of the items.
    bytes: Vec<u8>,
    /// See [`Overlay::bytes`].
    written_bytes: usize,
    items: HashedList<Item>,
    groups: HashedList<Group>,
    /// The heads and increments of fields, by generation and name.
    field_parts: HashedList<u32>,
    /// How often items were discarded.
    pub(super) clears: u64,
    /// The items that the open transaction has written, in order.
    pending: Vec<u32>,
    /// `None` forces a rebuild.
    basis: Option<Basis>,
    /// The staged bytes before this offset are indexed.
    indexed_bytes: usize,
    /// Whether any item is a member, and thus counts in [`Group::members`].
    has_members: bool,
    deadlines: VecDeque<StagedDeadline>,
    /// The index of the last staged head.
    pub(crate) last_head_index: u64,
    /// Unix time minus uptime, in microseconds.
    pub(crate) wall_offset_us: i64,
    /// Space for adding a TTL to a value.
    pub(crate) buffer: Vec<u8>,
}

/// Heads are grouped under [`GenerationId::NONE`]. Like all hashes here, it is derived from the secret hash of the key.
#[inline(always)]
fn group_hash(key: &Location, id: GenerationId, class: Class) -> u64 {
    mix(mix(key.hash ^ id.stamp_us) ^ id.writer << 8 ^ class as u64)
}

#[inline(always)]
fn item_hash(key: &Location, (id, name): Part<'_>) -> u64 {
    let generation = || mix(key.hash ^ id.stamp_us) ^ id.writer << 8;
    match name {
        [] if id.is_root() => key.hash,
        [byte] => mix(generation() ^ u64::from(*byte)),
        _ => fast_hash_bytes(generation(), name),
    }
}

impl Overlay {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The bytes of all encoded keys and values that were written since the overlay was last emptied.
    pub(in crate::keyspace) fn bytes(&self) -> usize {
        self.written_bytes
    }

    /// [`Overlay::bytes`], and the memory of the items with their share of the tables.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        self.written_bytes + size_of_val(&self.keys[..]) + self.items.len() * (size_of::<Item>() + 24)
    }

    /// Indexes the changes that were staged since the last call. Amortized O(1) per change.
    #[inline]
    pub(crate) fn catch_up<S: Product>(&mut self, replica: &Replica<S>, now_us: u64) {
        if replica.staged() == 0 { self.clear() } else { self.index_staged(replica, now_us) }
    }

    #[inline(never)]
    fn index_staged<S: Product>(&mut self, replica: &Replica<S>, now_us: u64) {
        let mut cursor = replica.staged_cursor();
        let basis = Basis::of(replica);

        // Member counts are relative to the state, so they become wrong when that changes.
        let is_valid =
            |old: Basis| old.commit_index == basis.commit_index && (old.sum == basis.sum || !self.has_members);
        if self.basis.is_some_and(is_valid) {
            cursor.start = self.indexed_bytes;
        } else {
            self.clear();
        }

        // The deadlines are in the order of the staged changes, which is not that of their timestamps.
        let mut next_deadline = self.deadlines.partition_point(|known| known.index <= basis.commit_index);
        while let Some((key, value, stamp_us)) = replica.next_staged_key(&mut cursor) {
            let Value::Text(_) = key else { continue };
            let expiring = value.and_then(Expiring::of);
            let deadline_us = match (expiring, self.deadlines.get(next_deadline)) {
                (None, _) => NO_DEADLINE,
                // A deleted head has the TTL 0, and may share its timestamp with another entry.
                (Some(expiring), Some(known)) if known.stamp_us == stamp_us && expiring.ttl_ms > 0 => {
                    next_deadline += 1;
                    known.deadline_us
                }
                (Some(expiring), _) => now_us.saturating_add(expiring.ttl_ms * 1_000),
            };

            let value = expiring.map(|expiring| expiring.value).or(value).map(Raw::from);
            let map = &replica.store.map;
            let id = map.entry_id(key);
            self.insert(map, &Pending { edit: Edit { id, cursor: map.locate(&id), value, stamp_us }, deadline_us });
        }

        self.basis = Some(basis);
        self.indexed_bytes = cursor.end;
    }

    /// Discards all items. The next [`Overlay::catch_up`] indexes the staged changes again.
    #[inline(always)]
    pub(crate) fn clear(&mut self) {
        self.basis = None;
        if !self.items.is_empty() {
            self.clear_items();
        }
    }

    fn clear_items(&mut self) {
        let is_large = self.written_bytes > KEPT_BYTES / 2 || self.items.len() > KEPT_ITEMS;
        self.clears += 1;

        self.written_bytes = 0;
        self.has_members = false;
        self.items.clear();
        self.groups.clear();
        self.field_parts.clear();
        self.keys.clear();
        self.text.clear();
        self.bytes.clear();
        self.buffer.clear();
        self.pending.clear();

        if is_large {
            self.keys.shrink_to(KEPT_ITEMS);
            self.text.shrink_to(KEPT_BYTES);
            self.bytes.shrink_to(KEPT_BYTES);
            self.buffer.shrink_to(KEPT_BYTES);
            self.pending.shrink_to(KEPT_ITEMS);
        }
    }

    /// Ends a transaction whose entries the replica has accepted.
    #[inline]
    pub(crate) fn note_committed<S: Product>(&mut self, replica: &Replica<S>) {
        if replica.staged() == 0 {
            return self.clear();
        }

        for at in self.pending.drain(..) {
            self.items[at].is_pending = false;
        }
        self.basis = Some(Basis::of(replica));
        self.indexed_bytes = replica.staged_cursor().end;
    }

    /// Remembers the deadline of the staged change with this index.
    pub(crate) fn note_deadline(&mut self, index: u64, stamp_us: u64, deadline_us: u64) {
        self.deadlines.push_back(StagedDeadline { index, stamp_us, deadline_us });
    }

    /// Forgets the deadlines of changes after `index`, which were discarded.
    pub(crate) fn truncate_deadlines(&mut self, index: u64) {
        self.deadlines.truncate(self.deadlines.partition_point(|known| known.index <= index));
    }

    /// Returns the deadline of the change with this index, and forgets all up to it.
    pub(crate) fn take_deadline(&mut self, index: u64) -> Option<u64> {
        let mut last = None;
        while let Some(known) = self.deadlines.pop_front_if(|known| known.index <= index) {
            last = Some(known);
        }
        last.filter(|known| known.index == index).map(|known| known.deadline_us)
    }

    #[inline(always)]
    fn id(&self, item: &Item) -> EntryId<'_> {
        let key = Value::Text(&self.text[self.keys[item.key as usize].text.clone()]);
        EntryId { key, generation: item.generation, name: &self.bytes[item.name.clone()] }
    }

    #[inline(always)]
    fn entry(&self, at: u32) -> Pending<'_> {
        let item = &self.items[at];
        let value = match &item.value {
            ItemValue::Deleted => None,
            ItemValue::Int(int) => Some(Raw::Int(*int)),
            ItemValue::Text(bytes) => Some(Raw::Text(&self.bytes[bytes.clone()])),
            ItemValue::Binary(bytes) => Some(Raw::Binary { prefix: &[], bytes: &self.bytes[bytes.clone()] }),
        };

        let cursor = EntryCursor { key: self.keys[item.key as usize].location, position: item.position };
        Pending {
            edit: Edit { id: self.id(item), cursor, value, stamp_us: item.stamp_us },
            deadline_us: item.deadline_us,
        }
    }

    #[inline(never)]
    fn find(&self, key: &Location, id: &EntryId<'_>) -> Option<u32> {
        self.items.find(item_hash(key, (id.generation, id.name)), |item| self.id(item) == *id)
    }

    pub(super) fn get(&self, key: &OpenKey<'_>, part: Part<'_>) -> Option<Pending<'_>> {
        self.find(&key.location, &key.entry(part)).map(|at| self.entry(at))
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = EntryId<'_>> {
        (0..self.items.len() as u32).map(|at| self.id(&self.items[at]))
    }

    /// The number of entries that the open transaction has written.
    #[inline]
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The entry that the open transaction wrote in a place below [`Overlay::pending_len`].
    #[inline(always)]
    pub(crate) fn pending(&self, place: usize) -> Pending<'_> {
        self.entry(self.pending[place])
    }

    /// The entries that the open transaction has written, in order.
    pub(crate) fn all_pending(&self) -> impl Iterator<Item = Pending<'_>> {
        self.pending.iter().map(|at| self.entry(*at))
    }

    fn group(&self, key: &OpenKey<'_>, id: GenerationId, class: Class) -> Option<&Group> {
        self.groups.find(group_hash(&key.location, id, class), |_| true).map(|at| &self.groups[at])
    }

    /// The parts of a generation including deleted ones, or with [`GenerationId::NONE`] the heads of a key.
    #[inline]
    pub(super) fn related(
        &self,
        key: &OpenKey<'_>,
        id: GenerationId,
        class: Class,
    ) -> impl Iterator<Item = Pending<'_>> + use<'_> {
        let first =
            if self.groups.is_empty() { None } else { self.group(key, id, class).and_then(|group| group.first) };
        core::iter::successors(first, |at| self.items[*at].next).map(|at| self.entry(at))
    }

    #[inline]
    pub(super) fn has_field_parts(&self) -> bool {
        !self.field_parts.is_empty()
    }

    /// Visits the heads and increments of a field in a generation, including deleted ones.
    pub(super) fn for_each_field_part<'s>(
        &'s self,
        key: &OpenKey<'_>,
        field: Part<'_>,
        mut visit: impl FnMut(Pending<'s>),
    ) {
        // A search that accepts nothing visits all items with the hash.
        self.field_parts.find(item_hash(&key.location, field), |at| {
            visit(self.entry(*at));
            false
        });
    }

    /// By how much the overlay changes the number of a generation's members. `None` if it has none of them.
    pub(super) fn added_members(&self, key: &OpenKey<'_>, id: GenerationId) -> Option<isize> {
        self.group(key, id, Class::Member).map(|group| group.members)
    }

    /// Changes the deadline of an entry of the open transaction. Returns false if there is none with this timestamp.
    pub(super) fn amend_deadline(&mut self, key: &OpenKey<'_>, part: Part<'_>, stamp_us: u64, to_us: u64) -> bool {
        let Some(at) = self.find(&key.location, &key.entry(part)) else { return false };
        let item = &mut self.items[at];
        if !item.is_pending || item.stamp_us != stamp_us {
            return false;
        }

        item.deadline_us = to_us;
        true
    }

    /// Adds an entry with a current cursor to the open transaction. Returns whether it adds a new member.
    #[inline(always)]
    pub(super) fn write<S: Storage>(&mut self, map: &LwwMap<S>, entry: &Pending<'_>) -> bool {
        let (at, is_new_member) = self.insert(map, entry);
        let item = &mut self.items[at];
        if !item.is_pending {
            item.is_pending = true;
            self.pending.push(at);
        }
        is_new_member
    }

    #[inline(always)]
    fn keep(&mut self, bytes: &[u8]) -> Range<usize> {
        self.bytes.extend_from_slice(bytes);
        self.bytes.len() - bytes.len()..self.bytes.len()
    }

    #[inline(always)]
    fn keep_key(&mut self, key: &str, location: Location) -> u32 {
        if self.keys.last().is_none_or(|last| last.location != location || self.text[last.text.clone()] != *key) {
            self.keys.push(ItemKey { text: self.text.len()..self.text.len() + key.len(), location });
            self.text.push_str(key);
        }
        self.keys.len() as u32 - 1
    }

    /// Adds the item of an entry, or replaces it. Returns its number, and whether it adds a new member.
    #[inline(always)]
    fn insert<S: Storage>(&mut self, map: &LwwMap<S>, entry: &Pending<'_>) -> (u32, bool) {
        let Pending { edit: Edit { ref id, ref cursor, value, stamp_us }, deadline_us } = *entry;
        let hash = item_hash(&cursor.key, (id.generation, id.name));
        let found = self.items.find(hash, |item| self.id(item) == *id);
        let added = is_member(id.name).then(|| self.member_change(map, entry, found));

        self.written_bytes += value.map_or(0, Raw::len);
        let value = match value {
            None => ItemValue::Deleted,
            Some(Raw::Int(int)) => ItemValue::Int(int),
            Some(Raw::Text(bytes)) => ItemValue::Text(self.keep(bytes)),
            Some(Raw::Binary { bytes, .. }) => ItemValue::Binary(self.keep(bytes)),
        };

        let at = if let Some(at) = found {
            let item = &mut self.items[at];
            item.value = value;
            item.stamp_us = stamp_us;
            item.deadline_us = deadline_us;
            at
        } else {
            self.written_bytes += id.encoded_len();
            let key = self.keep_key(id.typed_key(), cursor.key);
            let name = self.keep(id.name);
            let item = Item {
                key,
                generation: id.generation,
                name,
                position: cursor.position,
                value,
                stamp_us,
                deadline_us,
                is_pending: false,
                next: None,
            };
            self.items.push(hash, item)
        };

        if !id.is_root() {
            self.regroup(&entry.edit, at, found.is_none());
        }
        if let Some(added) = added {
            self.count_member(&entry.edit, added);
        }
        (at, added == Some(1))
    }

    /// Whether an entry adds its member (1), removes it (-1) or does neither, if it replaces the item `found`.
    #[inline(never)]
    fn member_change<S: Storage>(&self, map: &LwwMap<S>, entry: &Pending<'_>, found: Option<u32>) -> isize {
        let stored = map.keyspace_record_at(&entry.edit.id, &entry.edit.cursor);
        let is_stored = stored.is_some_and(|stored| stored.value.is_some());
        let exists = |entry: &Pending<'_>| if entry.replaces(stored) { entry.edit.value.is_some() } else { is_stored };
        let existed = found.map_or(is_stored, |at| exists(&self.entry(at)));
        isize::from(exists(entry)) - isize::from(existed)
    }

    /// Puts the item of a head or a part into its group.
    fn regroup(&mut self, Edit { id, cursor, value, .. }: &Edit<'_>, at: u32, is_new: bool) {
        let class = Class::of_name(id.name);
        let heads = |class| group_hash(&cursor.key, GenerationId::NONE, class);
        let is_deleted_head = class == Class::Head && value.and_then(|value| Kind::of_head(value.start())).is_none();

        if is_deleted_head {
            // Deleted and empty heads leave the group that every command walks.
            let was_linked = self.unlink(heads(Class::Head), at);
            if !was_linked {
                self.unlink(heads(Class::EmptyHead), at);
            }
        } else if is_new {
            let generation = if class == Class::Head { GenerationId::NONE } else { id.generation };
            self.link(group_hash(&cursor.key, generation, class), at);
            if class == Class::Field {
                self.field_parts.push(item_hash(&cursor.key, (generation, name_in(id.name))), at);
            }
        }
    }

    /// Counts a change of a member, and regroups the head if its collection becomes empty or stops being so.
    fn count_member(&mut self, Edit { id, cursor, .. }: &Edit<'_>, added: isize) {
        self.has_members = true;
        let group = self.group_mut(group_hash(&cursor.key, id.generation, Class::Member));
        group.members += added;

        // A transaction may stage the removal of the last member before the addition of another.
        let (from, to) = match (group.members, added) {
            (0, -1) => (Class::Head, Class::EmptyHead),
            (1, 1) => (Class::EmptyHead, Class::Head),
            _ => return,
        };

        let heads = |class| group_hash(&cursor.key, GenerationId::NONE, class);
        let Some(head) = self.find(&cursor.key, &EntryId { name: HEAD, ..*id }) else { return };
        let was_linked = self.unlink(heads(from), head);
        if was_linked {
            self.link(heads(to), head);
        }
    }

    #[inline(always)]
    fn group_mut(&mut self, hash: u64) -> &mut Group {
        let at = match self.groups.find(hash, |_| true) {
            Some(at) => at,
            None => self.groups.push(hash, Group { first: None, last: None, members: 0 }),
        };
        &mut self.groups[at]
    }

    /// Appends an item to a group.
    #[inline]
    fn link(&mut self, hash: u64, at: u32) {
        let group = self.group_mut(hash);
        group.first.get_or_insert(at);
        if let Some(last) = group.last.replace(at) {
            self.items[last].next = Some(at);
        }
    }

    /// Returns false if the item is not in the group.
    fn unlink(&mut self, hash: u64, at: u32) -> bool {
        let Some(group) = self.groups.find(hash, |_| true).map(|group| &mut self.groups[group]) else { return false };

        let mut before = None;
        let mut current = group.first;
        while current != Some(at) {
            let Some(other) = current else { return false };
            before = Some(other);
            current = self.items[other].next;
        }

        let next = self.items[at].next.take();
        match before {
            Some(before) => self.items[before].next = next,
            None => group.first = next,
        }
        if next.is_none() {
            group.last = before;
        }
        true
    }
}
