//! Turns writes of typed keys into entries. They are collected in the overlay, and the engine applies them together.
//!
//! ```text
//!          ┌─ overlay ──────────────────────────────────┐
//! write ─> │ pending: the entries of this transaction   │ ─┐ commit (without a disk, into the map)
//!          │ staged: earlier ones, waiting for the disk │ <┘ ─┐
//!          └────────────────────────────────────────────┘     │ durable
//!            map: the committed entries                   <───┘
//! ```
//!
//! A read sees the newest version of an entry in these layers. A *generation* is one lifetime of a key, and starts with
//! a *root* (a plain string) or a *head*. Each write becomes a few entries, which all pass through `push`:
//!
//! | write | entries |
//! |---|---|
//! | set a string, delete a key | the root or its tombstone, and a deleted head in place of each head |
//! | add a field or member | a head if the key is missing, and one part |
//! | remove a field or member | a tombstone for each of its parts |
//! | set a deadline | an override in each generation that is part of the value |
//!
//! # Invariants
//!
//! **The map's entries do not change during a transaction.** A lookup therefore stays valid, and discarding the
//! overlay undoes all writes. Only the clock, the timestamp of the latest head and the local indexes of collections are
//! updated immediately.
//!
//! **A failure is final.** A [`TypeError`] is found before the first entry of its write, so the transaction can
//! continue. A [`WriteError`] can occur between two entries. It is kept in `failure`, `push` ignores all further
//! entries, and `end` discards the earlier ones. The writes in between need not check for it.
//!
//! **A write gets a new timestamp; a deletion *as seen* does not.** A new timestamp exceeds that of the replaced entry
//! and of every head, so the write wins against all that this node has seen. A deletion as seen has the timestamp of
//! its entry, and wins only the tie with it. A later write on another node survives it. A head is written only once, so
//! its deletion simply has the timestamp after that of its generation.
//!
//! **A result that depends on the overlay waits for the disk.** A crash can lose staged changes. Each read that uses
//! one sets `has_read_overlay`, so that the reply is withheld even if the transaction has written nothing.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::cell::Cell;

use super::charges::Charge;
use super::encoding::{HEAD, Key, Name, OVERRIDE, Part, ROOT, encode_value};
use super::error::TypeError;
use super::found::Found;
use super::overlay::{Overlay, Pending};
use super::view::{Anchors, Clock, Resolved, View};
use crate::id::Value;
use crate::keyspace::map::{NO_DEADLINE, OpenKey};
use crate::keyspace::typed_entry::{Class, GenerationId, Kind};
use crate::replicated::raw::Raw;
use crate::replicated::{Bound, Edit, Location, Product, Replica, WriteError};

/// Size limit of the keys and values that one transaction can write.
pub(crate) const TRANSACTION_BYTES_MAX: usize = 64 << 20;
/// Beyond this size, each write of a transaction first checks that the transaction can still be accepted.
const UNCHECKED_BYTES: usize = 256 << 10;
const OUT_OF_MEMORY: WriteError = WriteError::Full(Bound::Own(&"the transaction does not fit into the free memory"));

/// Sums over the writes that [`Transaction::check_size`] has seen.
struct Checked {
    /// The memory that the writes need when they are committed.
    commit_bytes: usize,
    /// What the new entries among them add to the store.
    added: Charge,
    /// The bytes of the new entries' strings in the log.
    logged_bytes: usize,
}

/// The generations in which [`Transaction::remove_member`] deletes the root of a member.
#[derive(Clone, Copy)]
enum Removal {
    All,
    /// The caller overwrites the root in the newest generation.
    Older,
}

/// Reads and writes that are isolated on this node and atomic on its disk. Peers receive the writes in one
/// message, which can use the space for a [large](crate::Options::large_entries) or
/// [huge](crate::Options::huge_values) entry. Beyond that size they are split.
///
/// A transaction reads its own writes and those that wait for the disk. Deadlines are milliseconds since 1970. One
/// that has passed deletes the key.
pub struct Transaction<'a, S: Product> {
    pub(super) replica: &'a mut Replica<S>,
    pub(super) overlay: &'a mut Overlay,
    pub(super) clock: Clock,
    /// Whether counter parts of this node's earlier epochs may be continued.
    pub(crate) adopts_parts: bool,
    /// The bytes and the memory that the overlay had at the start.
    start_bytes: usize,
    start_memory: usize,
    /// See [`Transaction::limit_memory`].
    memory_max: usize,
    is_evicting: bool,
    checked: Checked,
    pub(super) has_read_overlay: Cell<bool>,
    /// The result of the last lookup of a key.
    last_key: Cell<Option<Location>>,
    is_aborted: bool,
    failure: Option<WriteError>,
}

opaque_debug!(impl[S: Product] Transaction<'_, S>, "Transaction");

impl<'a, S: Product> Transaction<'a, S> {
    #[inline]
    pub(crate) fn begin(replica: &'a mut Replica<S>, overlay: &'a mut Overlay, clock: Clock) -> Self {
        overlay.catch_up(replica, clock.now_us);
        let start_bytes = overlay.bytes();
        let start_memory = overlay.memory();

        Self {
            replica,
            overlay,
            clock,
            adopts_parts: false,
            start_bytes,
            start_memory,
            memory_max: usize::MAX,
            is_evicting: false,
            checked: Checked { commit_bytes: 0, added: Charge::NONE, logged_bytes: 0 },
            has_read_overlay: Cell::new(false),
            last_key: Cell::new(None),
            is_aborted: false,
            failure: None,
        }
    }

    /// Leaves the entries to commit in the overlay. Returns whether a result depends on changes that are not durable.
    #[inline]
    pub(crate) fn end(&mut self) -> Result<bool, WriteError> {
        if self.is_aborted || self.failure.is_some() {
            self.overlay.clear();
        }
        match self.failure {
            Some(failure) if !self.is_aborted => Err(failure),
            _ => Ok(self.has_read_overlay.get()),
        }
    }

    /// Discards all writes of the transaction, including later ones.
    pub fn abort(&mut self) {
        self.is_aborted = true;
    }

    /// Whether the transaction has written anything.
    #[must_use]
    pub fn has_writes(&self) -> bool {
        self.overlay.pending_len() > 0
    }

    /// Makes the transaction fail if all copies of its writes need more than `bytes` bytes. If the caller
    /// `is_evicting`, a full store fails it only at the end, so that [`Transaction::needed_space`] is complete.
    pub fn limit_memory(&mut self, bytes: usize, is_evicting: bool) {
        self.memory_max = bytes;
        self.is_evicting = is_evicting;
    }

    /// Whether the transaction has exceeded [`Transaction::limit_memory`].
    #[must_use]
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.failure == Some(OUT_OF_MEMORY)
    }

    /// The free bytes of the store's budget with which the writes are admitted. O(writes) for a large transaction, and
    /// an estimate in O(1) for others.
    #[must_use]
    #[inline]
    pub fn needed_space(&self) -> usize {
        let memory = self.memory();
        if memory > UNCHECKED_BYTES { self.count_needed_space() } else { memory }
    }

    #[cold]
    fn count_needed_space(&self) -> usize {
        let map = &self.replica.store.map;
        let Some((budget, _)) = map.budget() else { return 0 };

        let cost = |Pending { edit, .. }| {
            if self.replica.is_staging() {
                // A staged change counts as a whole entry, all of whose bytes may be in its key.
                let logged = edit.id.encoded_len() + edit.value.map_or(0, Raw::encoded_len);
                return Some(budget.cost(1, logged, logged));
            }
            let [entries, key_bytes, bytes] = map.charge_of(&edit.id, edit.value?);
            Some(budget.cost(entries, key_bytes, bytes))
        };
        self.overlay.all_pending().filter_map(cost).sum()
    }

    /// The keys as this transaction sees them.
    #[must_use]
    #[inline]
    pub fn view(&self) -> View<'_, S> {
        let mut view = View::new(&self.replica.store.map, Some((self.overlay, &self.has_read_overlay)), self.clock);
        view.last_key = Some(&self.last_key);
        view
    }

    #[inline(always)]
    pub(super) fn open<'k>(&self, key: &'k Key<'_>) -> OpenKey<'k> {
        self.view().open(key.as_str())
    }

    /// See [`View::get`].
    #[must_use]
    #[inline]
    pub fn get<'k>(&self, key: &'k Key<'_>) -> Option<Found<'_, 'k, S>> {
        self.view().get(key)
    }

    /// See [`View::now_ms`].
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Replaces a key of any type by a string.
    #[inline]
    pub fn set(&mut self, key: &Key<'_>, value: &[u8], deadline_ms: Option<u64>) {
        self.replace(&self.open(key), Some(encode_value(value)), deadline_ms);
    }

    /// Replaces a key of any type by an integer.
    pub fn set_integer(&mut self, key: &Key<'_>, value: i64, deadline_ms: Option<u64>) {
        self.replace(&self.open(key), Some(Raw::Int(value)), deadline_ms);
    }

    /// Deletes a key, and returns whether it existed. The deletion also ends a value of any type that was created
    /// earlier and is still in flight.
    pub fn delete(&mut self, key: &Key<'_>) -> bool {
        let key = &self.open(key);
        let existed = self.view().resolve(key).is_some();
        self.replace(key, None, None);
        existed
    }

    /// Deletes only the generations of a key that this node has seen. Needs no space.
    pub fn discard(&mut self, key: &Key<'_>) {
        self.end_generations(&self.open(key), Anchors::RootAndHeads);
    }

    /// Creates a counter under a key that must not exist. Counters that nodes create concurrently are added up.
    pub fn create_counter(&mut self, key: &Key<'_>, value: i64, deadline_ms: Option<u64>) {
        self.create(&self.open(key), Value::Int(value), deadline_ms);
    }

    /// Sets fields of a hash, and returns how many are new.
    ///
    /// # Errors
    /// The key is not a hash.
    pub fn set_fields<'f>(
        &mut self,
        key: &Key<'_>,
        fields: impl IntoIterator<Item = (&'f [u8], &'f [u8])>,
    ) -> Result<usize, TypeError> {
        self.insert(&self.open(key), Kind::Hash, fields.into_iter(), None)
    }

    /// Adds members to a set, and returns how many are new.
    ///
    /// # Errors
    /// The key is not a set.
    pub fn add_members<'f>(
        &mut self,
        key: &Key<'_>,
        members: impl IntoIterator<Item = &'f [u8]>,
    ) -> Result<usize, TypeError> {
        self.insert(&self.open(key), Kind::Set, members.into_iter().map(|member| (member, &[][..])), None)
    }

    /// Removes fields of a hash or members of a set or sorted set, and returns how many existed.
    ///
    /// # Errors
    /// The key is not of this type.
    pub fn remove<'f>(
        &mut self,
        key: &Key<'_>,
        kind: Kind,
        names: impl IntoIterator<Item = &'f [u8]>,
    ) -> Result<usize, TypeError> {
        let key = &self.open(key);
        let Some(resolved) = self.resolve(key, kind)? else { return Ok(0) };

        let mut removed = 0;
        for name in names {
            let existed = self.remove_member(key, &resolved, Removal::All, &Name::of(name));
            removed += usize::from(existed);
        }
        Ok(removed)
    }

    /// Sets or removes the deadline of a key without writing its value again. Returns false if the key does not exist.
    pub fn set_deadline(&mut self, key: &Key<'_>, deadline_ms: Option<u64>) -> bool {
        let key = &self.open(key);
        let Some(resolved) = self.view().resolve(key) else { return false };

        if self.clock.deadline_us(deadline_ms) <= self.clock.now_us {
            self.replace(key, None, None);
        } else {
            for generation in resolved.merged() {
                self.renew(key, generation.id, deadline_ms);
            }
        }
        true
    }

    /// Copies a key with its deadline over another key, and deletes it. Returns false if it does not exist. O(size
    /// of the key).
    pub fn rename(&mut self, from: &Key<'_>, to: &Key<'_>) -> bool {
        let exists = self.copy(from, to);
        if !exists || from == to {
            return exists;
        }
        self.delete(from)
    }

    /// Copies a key with its deadline over another key. Returns false if it does not exist. O(size of the key).
    pub fn copy(&mut self, from: &Key<'_>, to: &Key<'_>) -> bool {
        let Some(found) = self.get(from) else { return false };
        if from == to {
            return true;
        }

        let kind = found.kind();
        let deadline_ms = found.deadline_ms();
        match found.raw_string() {
            Some(Raw::Int(int)) => self.set_integer(to, int, deadline_ms),
            Some(value) => {
                let bytes = value.to_bytes().into_owned();
                self.set(to, &bytes, deadline_ms);
            }
            None => self.copy_collection(from, to, kind, deadline_ms),
        }
        true
    }

    fn copy_collection(&mut self, from: &Key<'_>, to: &Key<'_>, kind: Kind, deadline_ms: Option<u64>) {
        self.delete(to);

        let mut next = Some(0);
        while let Some(found) = self.get(from)
            && let Some(cursor) = next
            && self.failure.is_none()
        {
            // The page is copied, because it may borrow from the overlay.
            let (page, next_cursor) = found.scan_bytes(cursor, usize::MAX);
            let page: Vec<_> = page.into_iter().map(|field| field.map(Cow::into_owned)).collect();
            let fields = page.iter().map(|[name, value]| (&name[..], &value[..]));

            // Cannot fail: the key was just deleted.
            let _ = self.insert(&self.open(to), kind, fields, deadline_ms);
            next = (next_cursor > 0).then_some(next_cursor);
        }
    }

    /// Deletes the generations of a key that have lost against a newer one or a deletion, so that they cannot reappear.
    pub(crate) fn end_losers(&mut self, key: &OpenKey<'_>) {
        for id in self.view().select(key, Anchors::Heads, Class::ExpiredHead, |head| head.is_superseded) {
            self.end_generation(key, id);
        }

        let Some(resolved) = self.view().resolve(key) else { return };
        for loser in resolved.losers() {
            self.end_generation(key, loser.id);
        }
    }

    /// Deletes generations of a key as seen.
    #[inline]
    pub(crate) fn end_generations(&mut self, key: &OpenKey<'_>, anchors: Anchors) {
        for id in self.generations(key, anchors) {
            self.end_generation(key, id);
        }
    }

    /// The generations that a deletion has to end, including expired, empty and evicted ones.
    #[inline(always)]
    pub(super) fn generations(&self, key: &OpenKey<'_>, anchors: Anchors) -> Vec<GenerationId> {
        let mut ids = self.view().select(key, anchors, Class::EmptyHead, |_| true);

        // Another node may have renewed a head that this node has evicted.
        if let Some(holes) = self.replica.store.map.keyspace_holes() {
            let rows = &self.replica.causality.rows;
            holes.for_each_head(key.text, |row, stamp_us| ids.push(GenerationId::head(stamp_us, rows.get(row).hash)));
        }
        ids
    }

    /// Deletes a root or a head as seen, which hides all its parts.
    ///
    /// A head is replaced by a value that has already expired. Unlike a tombstone, that is freed while a node is
    /// down. No tombstone is needed, because no older write of a head exists.
    pub(super) fn end_generation(&mut self, key: &OpenKey<'_>, id: GenerationId) {
        if id.is_root() {
            self.push(key, ROOT, None, id.stamp_us, NO_DEADLINE);
        } else {
            self.push(key, (id, HEAD), Some(Raw::Text(&[])), id.stamp_us.saturating_add(1), self.clock.now_us);
        }
    }

    /// Sets or removes the deadline of a generation.
    pub(super) fn renew(&mut self, key: &OpenKey<'_>, id: GenerationId, deadline_ms: Option<u64>) {
        let deadline_us = self.clock.deadline_us(deadline_ms);
        let distant_ms = self.clock.beyond_ttl_max(deadline_ms);

        // A generation of this transaction gets the deadline itself, so that no peer sees it without one.
        let may_amend = self.has_writes() && distant_ms.is_none() && self.overlay.get(key, (id, OVERRIDE)).is_none();
        if may_amend {
            let anchor = if id.is_root() { ROOT } else { (id, HEAD) };
            let is_amended = self.overlay.amend_deadline(key, anchor, id.anchor_stamp_us(), deadline_us);
            if is_amended {
                return;
            }
        }

        // A deadline beyond the longest TTL is stored as the override's value. Otherwise that value is 0.
        self.write(key, (id, OVERRIDE), Raw::Int(distant_ms.unwrap_or(0)), deadline_us);
    }

    /// The visible generations of a key, which must be missing or of this type.
    #[inline(always)]
    pub(super) fn resolve(&self, key: &OpenKey<'_>, kind: Kind) -> Result<Option<Resolved>, TypeError> {
        match self.view().resolve(key) {
            Some(resolved) if resolved.newest.kind != kind => Err(TypeError::WrongType),
            resolved => Ok(resolved),
        }
    }

    /// Writes the root of a key, or its tombstone, and deletes all heads.
    #[inline]
    fn replace(&mut self, key: &OpenKey<'_>, value: Option<Raw<'_>>, deadline_ms: Option<u64>) {
        let deadline_us = self.clock.deadline_us(deadline_ms);
        let value = if deadline_us > self.clock.now_us { value } else { None };
        let deadline_us = if value.is_some() { deadline_us } else { NO_DEADLINE };
        let heads = self.generations(key, Anchors::Heads);

        let stamp_us = self.next_stamp(key, ROOT);
        self.push(key, ROOT, value, stamp_us, deadline_us);
        if self.clock.beyond_ttl_max(deadline_ms).is_some() {
            self.renew(key, GenerationId::root(stamp_us), deadline_ms);
        }

        for id in heads {
            self.end_generation(key, id);
        }
    }

    /// Starts a generation of a missing key with a head that has this value.
    pub(super) fn create(&mut self, key: &OpenKey<'_>, value: Value<'_>, deadline_ms: Option<u64>) -> GenerationId {
        // Expired generations are deleted, or a late renewal would merge them into the new one. A sorted set keeps
        // expired sorted sets, to which another node may have added members. This is rule 4 in `mod.rs`.
        let view = self.view();
        let is_kept = |kind: Kind| kind == Kind::SortedSet && value == kind.head();
        let expired = view
            .select(key, Anchors::RootAndHeads, Class::ExpiredHead, |old| view.is_expired(old) && !is_kept(old.kind));
        for id in expired {
            self.end_generation(key, id);
        }

        let id = self.new_head(key);
        let deadline_us = self.clock.deadline_us(deadline_ms);
        self.push(key, (id, HEAD), Some(value.into()), id.anchor_stamp_us(), deadline_us);
        if self.clock.beyond_ttl_max(deadline_ms).is_some() {
            self.renew(key, id, deadline_ms);
        }
        id
    }

    /// A unique id for a head of a key or of one of its fields.
    pub(super) fn new_head(&mut self, key: &OpenKey<'_>) -> GenerationId {
        let id = GenerationId::head(self.next_stamp(key, ROOT), self.writer());
        self.replica.store.map.note_head(id.stamp_us);
        id
    }

    /// Writes fields or members, and returns how many are new. `deadline_ms` applies only if the key is created.
    pub(super) fn insert<'f>(
        &mut self,
        key: &OpenKey<'_>,
        kind: Kind,
        fields: impl Iterator<Item = (&'f [u8], impl AsRef<[u8]>)>,
        deadline_ms: Option<u64>,
    ) -> Result<usize, TypeError> {
        let resolved = self.resolve(key, kind)?;
        let mut newest = resolved.as_ref().map(|resolved| resolved.newest.id);

        let mut added = 0;
        for (name, value) in fields {
            if self.failure.is_some() {
                break;
            }

            // A missing key is created only with its first member.
            let id = match newest {
                Some(id) => id,
                None => self.create(key, kind.head(), deadline_ms),
            };
            newest = Some(id);

            let name = Name::of(name);
            let had_other_entries = match &resolved {
                Some(resolved) => self.remove_member(key, resolved, Removal::Older, &name),
                None => false,
            };

            // An existing member is written again, so that it survives a concurrent removal.
            let is_new = self.write(key, (id, &name), encode_value(value.as_ref()), NO_DEADLINE);
            added += usize::from(is_new && !had_other_entries);
        }
        Ok(added)
    }

    /// Deletes the heads, increments and roots of a member as seen. Returns whether it has deleted a head or a root.
    ///
    /// A field is a small key, with its own root and heads: see `fields.rs`.
    fn remove_member(&mut self, key: &OpenKey<'_>, resolved: &Resolved, removal: Removal, name: &Name) -> bool {
        let mut existed = self.end_field_counters(key, resolved, name);

        let skipped = match removal {
            Removal::All => 0,
            Removal::Older => 1,
        };
        for generation in resolved.merged().skip(skipped) {
            if let Some(stamp_us) = self.view().live(key, (generation.id, name)).map(|live| live.stamp_us) {
                self.push(key, (generation.id, name), None, stamp_us, NO_DEADLINE);
                existed = true;
            }
        }
        existed
    }

    /// A hash of this node's row. Each start of a node is another writer: see [`Transaction::may_continue`].
    pub(super) fn writer(&self) -> u64 {
        self.replica.own_row().map_or(0, |row| self.replica.causality.rows.get(row).hash)
    }

    /// A timestamp that is later than an entry of a key, and than every head.
    #[inline]
    fn next_stamp(&mut self, key: &OpenKey<'_>, part: Part<'_>) -> u64 {
        let map = &self.replica.store.map;
        let overlay = &*self.overlay;
        let replaced_us = || {
            let id = key.entry(part);
            let stored_us = map.keyspace_record_at(&id, &map.cursor(key.location, &id)).map(|record| record.stamp_us);
            let overlaid_us = overlay.get(key, part).map_or(0, |entry| entry.edit.stamp_us);
            map.replaced_us(stored_us).max(overlaid_us)
        };

        let Some(stamp_us) = self.replica.causality.clock.tick_after(replaced_us) else {
            self.failure = Some(WriteError::EndOfTime);
            return 0;
        };
        stamp_us
    }

    /// [`Transaction::push`] with a new timestamp.
    #[inline]
    pub(super) fn write(&mut self, key: &OpenKey<'_>, part: Part<'_>, value: Raw<'_>, deadline_us: u64) -> bool {
        let stamp_us = self.next_stamp(key, part);
        self.push(key, part, Some(value), stamp_us, deadline_us)
    }

    /// Adds a write or a deletion to the transaction. Returns whether it adds a new member.
    pub(super) fn push(
        &mut self,
        key: &OpenKey<'_>,
        part: Part<'_>,
        value: Option<Raw<'_>>,
        stamp_us: u64,
        deadline_us: u64,
    ) -> bool {
        let id = key.entry(part);
        let cursor = self.replica.store.map.cursor(key.location, &id);
        let entry = Pending { edit: Edit { id, cursor, value, stamp_us }, deadline_us };

        let is_large = self.memory() + value.map_or(0, Raw::len) > UNCHECKED_BYTES;
        if is_large && self.failure.is_none() {
            self.failure = self.check_size(key, &entry.edit).err();
        }
        if self.failure.is_some() {
            return false;
        }

        self.replica.store.map.note_member(&entry.edit.id);
        self.overlay.write(&self.replica.store.map, &entry)
    }

    /// See [`Overlay::memory`].
    #[inline]
    fn memory(&self) -> usize {
        self.overlay.memory() - self.start_memory
    }

    /// Fails as soon as it is certain that the commit would, so that a refused transaction uses little memory.
    #[cold]
    fn check_size(&mut self, key: &OpenKey<'_>, entry: &Edit<'_>) -> Result<(), WriteError> {
        let map = &self.replica.store.map;
        if self.overlay.bytes() - self.start_bytes > TRANSACTION_BYTES_MAX {
            return Err(WriteError::TransactionTooLarge);
        }

        // The store has one copy. With a disk, the staging buffer and the batch each have another.
        let key_len = entry.id.encoded_len();
        let value_len = entry.value.map_or(0, Raw::len);
        let logged_len = key_len + entry.value.map_or(0, Raw::encoded_len);
        let log_copies = if self.replica.is_staging() { 2 } else { 0 };
        self.checked.commit_bytes += key_len + value_len + log_copies * logged_len;
        if self.memory() + value_len + self.checked.commit_bytes > self.memory_max {
            return Err(OUT_OF_MEMORY);
        }

        // Only a new entry is certain to need space.
        let Some(value) = entry.value else { return Ok(()) };
        let is_known = self.overlay.get(key, (entry.id.generation, entry.id.name)).is_some()
            || map.keyspace_record_at(&entry.id, &entry.cursor).is_some();
        if is_known {
            return Ok(());
        }
        self.checked.added.add(map.charge_of(&entry.id, value));
        self.checked.logged_bytes += logged_len;

        if let Some((budget, _)) = map.budget()
            && let Some((live_bytes, _)) = self.view().memory()
        {
            let Charge { entries, key_bytes, bytes } = self.checked.added;
            let kept_bytes = if self.is_evicting { 0 } else { live_bytes };
            if kept_bytes + budget.cost(entries, key_bytes, bytes) > budget.bytes {
                return Err(WriteError::Full(Bound::StoreText(budget.bytes)));
            }
        }
        if self.checked.logged_bytes > self.replica.staging_limit() {
            return Err(WriteError::TransactionTooLargeToLog);
        }
        Ok(())
    }
}
