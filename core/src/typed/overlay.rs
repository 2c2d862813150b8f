//! The entries that a transaction reads in addition to the state: those waiting for the disk, and its own.
//!
//! The overlay is only an index. It catches up with the staged changes when a transaction starts, so it also has the
//! writes of other interfaces, and it can be rebuilt at any time.

extern crate alloc;

use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use hashbrown::HashTable;

use crate::causality::Sum;
use crate::id::{Value, mix2};
use crate::replicated::raw::Raw;
use crate::replicated::typed_entry::{Class, GenerationId, Kind, TypedEntry};
use crate::replicated::{Expiring, LwwMap, NO_DEADLINE, Product, Record, Replica};
use crate::storage::Storage;

/// Buffers that are emptied keep this much capacity: bytes of text, and items.
const KEPT_BYTES: usize = 1 << 20;
const KEPT_ITEMS: usize = 4_096;
/// The step by which the keys of a large transaction grow.
const LARGE_TEXT_BYTES: usize = 64 << 20;

#[derive(Clone, Debug)]
enum Held {
    Deleted,
    Int(i64),
    Text(Range<usize>),
    Binary(Range<usize>),
}

/// The latest entry of one key.
#[derive(Clone, Debug)]
struct Item {
    hash: u64,
    key: Range<usize>,
    value: Held,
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
    hash: u64,
    first: Option<u32>,
    last: Option<u32>,
    /// By how much the items change the number of members in the state.
    members: isize,
}

/// An entry of the overlay.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending<'a> {
    pub(crate) key: &'a str,
    /// Without a TTL prefix. `None` is a deletion.
    pub(crate) value: Option<Raw<'a>>,
    pub(crate) stamp_us: u64,
    pub(crate) deadline_us: u64,
}

impl Pending<'_> {
    /// Whether the entry will replace what the map stores under its key.
    pub(super) fn wins<S: Storage>(&self, map: &LwwMap<S>) -> bool {
        self.replaces(map.record_of(Value::Text(self.key)))
    }

    fn replaces(&self, stored: Option<Record<'_>>) -> bool {
        stored.is_none_or(|stored| (self.stamp_us, self.value.is_none()) >= (stored.stamp_us, stored.value.is_none()))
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
    /// The keys and the values of all items.
    text: String,
    values: Vec<u8>,
    items: Vec<Item>,
    by_key: HashTable<u32>,
    groups: HashTable<Group>,
    /// The heads and increments of fields, with a hash of their generation and name.
    field_parts: HashTable<(u64, u32)>,
    /// How often items were discarded.
    pub(super) clears: u64,
    /// How often an item has added a member that did not exist.
    pub(super) new_members: u64,
    /// The items that the open transaction has written, in order.
    pending: Vec<u32>,
    /// The commit index and the state for which the items were indexed. `None` forces a rebuild.
    basis: Option<(u64, Sum)>,
    /// The staged bytes before this offset are indexed.
    indexed_bytes: usize,
    has_members: bool,
    deadlines: VecDeque<StagedDeadline>,
    /// The index of the last staged head.
    pub(crate) last_head_index: u64,
    /// Unix time minus uptime, in microseconds.
    pub(crate) wall_offset_us: i64,
    /// Space for building keys, and for building values.
    pub(crate) scratch: String,
    pub(crate) buffer: Vec<u8>,
}

fn group_hash<S: Storage>(map: &LwwMap<S>, key: &str, id: Option<GenerationId>, class: Class) -> u64 {
    let generation = id.map_or(0, |id| mix2(id.stamp_us, id.writer));
    mix2(map.secret_hash(Value::Text(key)), generation ^ class as u64)
}

fn field_hash<S: Storage>(map: &LwwMap<S>, key: &str, id: GenerationId, name: &str) -> u64 {
    mix2(group_hash(map, key, Some(id), Class::Field), map.secret_hash(Value::Text(name)))
}

impl Overlay {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// The bytes of all keys and values that were written since the overlay was last emptied.
    pub(super) fn bytes(&self) -> usize {
        self.text.len() + self.values.len()
    }

    /// [`Overlay::bytes`], and the memory of the items with their share of the tables.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        self.bytes() + self.items.len() * (size_of::<Item>() + 32)
    }

    /// Indexes the changes that were staged since the last call. Amortized O(1) per change.
    #[inline]
    pub(crate) fn catch_up<S: Product>(&mut self, replica: &Replica<S>, now_us: u64) {
        if replica.staged() == 0 {
            return self.clear();
        }
        let (mut cursor, basis) = (replica.staged_cursor(), (replica.commit_index(), replica.sum()));
        // Member counts are relative to the state, so they become wrong when that changes.
        if self.basis.is_some_and(|(index, sum)| index == basis.0 && (sum == basis.1 || !self.has_members)) {
            cursor.start = self.indexed_bytes;
        } else {
            self.clear();
        }
        // The deadlines are in the order of the staged changes, which is not that of their timestamps.
        let mut next = self.deadlines.partition_point(|known| known.index <= basis.0);
        while let Some((key, value, stamp_us)) = replica.next_staged_key(&mut cursor) {
            let Value::Text(key) = key else { continue };
            let expiring = value.and_then(Expiring::of);
            let deadline_us = expiring.map_or(NO_DEADLINE, |expiring| {
                // A deleted head has the TTL 0, and may share its timestamp with another entry.
                let known = self.deadlines.get(next).filter(|known| known.stamp_us == stamp_us && expiring.ttl_ms > 0);
                next += usize::from(known.is_some());
                known.map_or(now_us.saturating_add(expiring.ttl_ms * 1_000), |known| known.deadline_us)
            });
            let value = expiring.map(|expiring| expiring.value).or(value).map(Raw::from);
            self.insert(&replica.store.map, Pending { key, value, stamp_us, deadline_us });
        }
        (self.basis, self.indexed_bytes) = (Some(basis), cursor.end);
    }

    /// Discards all items. The next [`Overlay::catch_up`] indexes the staged changes again.
    #[inline]
    pub(crate) fn clear(&mut self) {
        self.basis = None;
        if self.items.is_empty() {
            return;
        }
        // Clearing a table costs as much as its capacity, so one large transaction must not slow down all later ones.
        if self.by_key.capacity() > 8 * self.items.len().max(16) || self.items.len() > 16 * KEPT_ITEMS {
            (self.by_key, self.groups) = (HashTable::new(), HashTable::new());
        }
        self.clears += 1;
        if !self.field_parts.is_empty() {
            self.field_parts = HashTable::new();
        }
        self.by_key.clear();
        self.groups.clear();
        self.text.clear();
        self.text.shrink_to(KEPT_BYTES);
        self.values.clear();
        self.values.shrink_to(KEPT_BYTES);
        self.buffer.clear();
        self.buffer.shrink_to(KEPT_BYTES);
        self.items.clear();
        self.items.shrink_to(KEPT_ITEMS);
        self.pending.clear();
        self.pending.shrink_to(KEPT_ITEMS);
        self.has_members = false;
    }

    /// Ends a transaction whose entries the replica has accepted.
    #[inline]
    pub(crate) fn committed<S: Product>(&mut self, replica: &Replica<S>) {
        if replica.staged() == 0 {
            return self.clear();
        }
        for at in self.pending.drain(..) {
            if let Some(item) = self.items.get_mut(at as usize) {
                item.is_pending = false;
            }
        }
        (self.basis, self.indexed_bytes) = (Some((replica.commit_index(), replica.sum())), replica.staged_cursor().end);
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
        let due = core::iter::from_fn(|| self.deadlines.pop_front_if(|known| known.index <= index));
        due.last().filter(|known| known.index == index).map(|known| known.deadline_us)
    }

    fn key(&self, item: &Item) -> &str {
        self.text.get(item.key.clone()).unwrap_or("")
    }

    #[inline]
    fn entry(&self, at: u32) -> Option<Pending<'_>> {
        let item = self.items.get(at as usize)?;
        let value = match &item.value {
            Held::Deleted => None,
            Held::Int(int) => Some(Raw::Int(*int)),
            Held::Text(bytes) => Some(Raw::Text(self.values.get(bytes.clone())?)),
            Held::Binary(bytes) => Some(Raw::Binary { prefix: &[], bytes: self.values.get(bytes.clone())? }),
        };
        Some(Pending { key: self.key(item), value, stamp_us: item.stamp_us, deadline_us: item.deadline_us })
    }

    fn find(&self, hash: u64, key: &str) -> Option<u32> {
        self.by_key.find(hash, |at| self.items.get(*at as usize).is_some_and(|item| self.key(item) == key)).copied()
    }

    #[inline]
    pub(super) fn get<S: Storage>(&self, map: &LwwMap<S>, key: &str) -> Option<Pending<'_>> {
        if self.is_empty() {
            return None;
        }
        self.entry(self.find(map.secret_hash(Value::Text(key)), key)?)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = Pending<'_>> {
        (0..self.items.len() as u32).filter_map(|at| self.entry(at))
    }

    /// The number of entries that the open transaction has written.
    pub(crate) fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The entry that the open transaction wrote in this place.
    #[inline]
    pub(crate) fn pending(&self, place: usize) -> Option<Pending<'_>> {
        self.entry(*self.pending.get(place)?)
    }

    #[inline]
    fn group<S: Storage>(&self, map: &LwwMap<S>, key: &str, id: Option<GenerationId>, class: Class) -> Option<&Group> {
        if self.groups.is_empty() {
            return None;
        }
        let hash = group_hash(map, key, id, class);
        self.groups.find(hash, |group| group.hash == hash)
    }

    /// The heads of a key if `id` is `None`, otherwise the parts of a generation, including deleted parts.
    #[inline]
    pub(super) fn related<S: Storage>(
        &self,
        map: &LwwMap<S>,
        key: &str,
        id: Option<GenerationId>,
        class: Class,
    ) -> impl Iterator<Item = Pending<'_>> + use<'_, S> {
        let first = self.group(map, key, id, class).and_then(|group| group.first);
        core::iter::successors(first, |at| self.items.get(*at as usize)?.next).filter_map(|at| self.entry(at))
    }

    #[inline]
    pub(super) fn has_field_parts(&self) -> bool {
        !self.field_parts.is_empty()
    }

    /// The heads and increments of a field in a generation, including deleted ones.
    pub(super) fn field_parts<S: Storage>(
        &self,
        map: &LwwMap<S>,
        key: &str,
        id: GenerationId,
        name: &str,
    ) -> impl Iterator<Item = Pending<'_>> + use<'_, S> {
        let hash = field_hash(map, key, id, name);
        self.field_parts.iter_hash(hash).filter(move |part| part.0 == hash).filter_map(|part| self.entry(part.1))
    }

    /// By how much the overlay changes the number of a generation's members. `None` if it has none of them.
    pub(super) fn added_members<S: Storage>(&self, map: &LwwMap<S>, key: &str, id: GenerationId) -> Option<isize> {
        self.group(map, key, Some(id), Class::Member).map(|group| group.members)
    }

    /// Changes the deadline of an entry of the open transaction. Returns false if there is none with this timestamp.
    pub(super) fn amend_deadline<S: Storage>(&mut self, map: &LwwMap<S>, key: &str, stamp_us: u64, to_us: u64) -> bool {
        let item = self.find(map.secret_hash(Value::Text(key)), key).and_then(|at| self.items.get_mut(at as usize));
        item.filter(|item| item.is_pending && item.stamp_us == stamp_us).map(|item| item.deadline_us = to_us).is_some()
    }

    /// Adds an entry to the open transaction.
    #[inline]
    pub(super) fn write<S: Storage>(&mut self, map: &LwwMap<S>, entry: Pending<'_>) {
        let at = self.insert(map, entry);
        if self.items.get_mut(at as usize).is_some_and(|item| !core::mem::replace(&mut item.is_pending, true)) {
            self.pending.push(at);
        }
    }

    fn keep(&mut self, bytes: &[u8]) -> Range<usize> {
        self.values.extend_from_slice(bytes);
        self.values.len() - bytes.len()..self.values.len()
    }

    fn insert<S: Storage>(&mut self, map: &LwwMap<S>, entry: Pending<'_>) -> u32 {
        let Pending { key, value, stamp_us, deadline_us } = entry;
        let (hash, typed) = (map.secret_hash(Value::Text(key)), TypedEntry::of(key));
        let found = self.find(hash, key);
        let added = typed.filter(|typed| typed.is_member).map(|_| {
            let stored = map.record_of(Value::Text(key));
            let is_member = |entry: Option<Pending<'_>>| match entry.filter(|entry| entry.replaces(stored)) {
                Some(entry) => entry.value.is_some(),
                None => stored.is_some_and(|stored| stored.value.is_some()),
            };
            isize::from(is_member(Some(entry))) - isize::from(is_member(found.and_then(|at| self.entry(at))))
        });
        let held = match value {
            None => Held::Deleted,
            Some(Raw::Int(int)) => Held::Int(int),
            Some(Raw::Text(bytes)) => Held::Text(self.keep(bytes)),
            Some(Raw::Binary { bytes, .. }) => Held::Binary(self.keep(bytes)),
        };
        let at = found.unwrap_or(self.items.len() as u32);
        if let Some(item) = self.items.get_mut(at as usize) {
            (item.value, item.stamp_us, item.deadline_us) = (held, stamp_us, deadline_us);
        } else {
            if self.text.len() + key.len() > self.text.capacity().max(KEPT_BYTES) {
                // Doubling would leave several copies resident. Pages that stay unused cost nothing.
                let _ = self.text.try_reserve(LARGE_TEXT_BYTES);
            }
            self.text.push_str(key);
            let key = self.text.len() - key.len()..self.text.len();
            self.items.push(Item { hash, key, value: held, stamp_us, deadline_us, is_pending: false, next: None });
            let items = &self.items;
            self.by_key.insert_unique(hash, at, |at| items.get(*at as usize).map_or(0, |item| item.hash));
        }
        let Some(typed) = typed else { return at };
        let heads = |class| group_hash(map, typed.key, None, class);
        if typed.class == Class::Head {
            // Deleted and empty heads leave the group that every command walks.
            if value.and_then(|value| Kind::of_head(value.start())).is_none() {
                let _ = self.unlink(heads(Class::Head), at) || self.unlink(heads(Class::EmptyHead), at);
            } else if found.is_none() {
                self.link(heads(Class::Head), at);
            }
            return at;
        }
        let group = group_hash(map, typed.key, Some(typed.id), typed.class);
        if found.is_none() {
            self.link(group, at);
            if typed.class == Class::Field {
                let hash = field_hash(map, typed.key, typed.id, typed.name);
                self.field_parts.insert_unique(hash, (hash, at), |part| part.0);
            }
        }
        if let Some(added) = added {
            self.has_members = true;
            self.new_members += u64::from(added > 0);
            let group = self.group_mut(group_hash(map, typed.key, Some(typed.id), Class::Member));
            group.members += added;
            // A transaction may stage the removal of the last member before the addition of another.
            let moves = match (group.members, added) {
                (0, -1) => Some((Class::Head, Class::EmptyHead)),
                (1, 1) => Some((Class::EmptyHead, Class::Head)),
                _ => None,
            };
            if let Some((from, to)) = moves
                && let Some(head) = self.find(map.secret_hash(Value::Text(typed.head)), typed.head)
                && self.unlink(heads(from), head)
            {
                self.link(heads(to), head);
            }
        }
        at
    }

    fn group_mut(&mut self, hash: u64) -> &mut Group {
        let entry = self.groups.entry(hash, |group| group.hash == hash, |group| group.hash);
        entry.or_insert(Group { hash, first: None, last: None, members: 0 }).into_mut()
    }

    fn link(&mut self, hash: u64, at: u32) {
        let group = self.group_mut(hash);
        group.first.get_or_insert(at);
        if let Some(last) = group.last.replace(at).and_then(|last| self.items.get_mut(last as usize)) {
            last.next = Some(at);
        }
    }

    /// Returns false if the item is not in the group.
    fn unlink(&mut self, hash: u64, at: u32) -> bool {
        let Some(group) = self.groups.find_mut(hash, |group| group.hash == hash) else { return false };
        let (mut before, mut current) = (None, group.first);
        while let Some(other) = current.filter(|other| *other != at) {
            (before, current) = (Some(other), self.items.get(other as usize).and_then(|item| item.next));
        }
        let Some(item) = current.and_then(|at| self.items.get_mut(at as usize)) else { return false };
        let next = item.next.take();
        match before.and_then(|before: u32| self.items.get_mut(before as usize)) {
            Some(before) => before.next = next,
            None => group.first = next,
        }
        if next.is_none() {
            group.last = before;
        }
        true
    }
}
