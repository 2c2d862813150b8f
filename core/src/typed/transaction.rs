//! Turns writes of typed keys into entries. They are collected in the overlay, and the engine applies them together.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::vec::Vec;
use core::cell::Cell;

use super::encoding::{HEAD, Key, Name, OVERRIDE, Part, ROOT, encode_value};
use super::error::TypeError;
use super::found::Found;
use super::overlay::{Overlay, Pending};
use super::view::{Clock, Resolved, View};
use crate::id::Value;
use crate::replicated::keyspace::typed_entry::{Class, GenerationId, Kind};
use crate::replicated::raw::Raw;
use crate::replicated::{Bound, Edit, Location, NO_DEADLINE, OpenKey, Product, Replica, WriteError};

/// Size limit of the keys and values that one transaction can write.
pub const TRANSACTION_BYTES_MAX: usize = 64 << 20;
/// Beyond this size, each write of a transaction first checks that the transaction can still be accepted.
const UNCHECKED_BYTES: usize = 256 << 10;
const OUT_OF_MEMORY: WriteError = WriteError::Full(Bound::Own(&"the transaction does not fit into the free memory"));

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
    lacks_level_2: bool,
    /// The bytes and the memory that the overlay had at the start.
    start_bytes: usize,
    start_memory: usize,
    /// See [`Transaction::limit_memory`].
    memory_max: usize,
    is_evicting: bool,
    /// The bytes that the checked writes need when they are committed.
    commit_bytes: usize,
    /// The entries, bytes of keys and bytes of all strings that the checked writes add to the store.
    added: [usize; 3],
    /// The bytes of their strings in the log.
    logged_bytes: usize,
    pub(super) has_read_overlay: Cell<bool>,
    last_key: Cell<Option<Location>>,
    is_aborted: bool,
    failure: Option<WriteError>,
}

opaque_debug!(impl[S: Product] Transaction<'_, S>, "Transaction");

impl<'a, S: Product> Transaction<'a, S> {
    #[inline]
    pub(crate) fn begin(replica: &'a mut Replica<S>, overlay: &'a mut Overlay, clock: Clock) -> Self {
        overlay.catch_up(replica, clock.now_us);
        let (start_bytes, start_memory) = (overlay.bytes(), overlay.memory());
        Self {
            replica,
            overlay,
            clock,
            adopts_parts: false,
            lacks_level_2: false,
            start_bytes,
            start_memory,
            memory_max: usize::MAX,
            is_evicting: false,
            commit_bytes: 0,
            added: [0; 3],
            logged_bytes: 0,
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
        self.failure.filter(|_| !self.is_aborted).map_or(Ok(self.has_read_overlay.get()), Err)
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

    #[doc(hidden)]
    /// Makes the transaction fail if all copies of its writes need more than `bytes` bytes. If the caller `is_evicting`, a
    /// full store fails it only at the end, so that [`Transaction::needed_space`] is complete.
    pub fn limit_memory(&mut self, bytes: usize, is_evicting: bool) {
        (self.memory_max, self.is_evicting) = (bytes, is_evicting);
    }

    #[doc(hidden)]
    /// Whether the transaction has exceeded [`Transaction::limit_memory`].
    #[must_use]
    #[inline]
    pub fn is_out_of_memory(&self) -> bool {
        self.failure == Some(OUT_OF_MEMORY)
    }

    #[doc(hidden)]
    /// The free bytes of the store's budget with which the writes are admitted. O(writes) for a large transaction, and an
    /// estimate in O(1) for others.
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
            // A staged change counts as a whole entry, all of whose bytes may be in its key.
            let logged = edit.id.encoded_len() + edit.value.map_or(0, Raw::encoded_len);
            let [entries, key_bytes, bytes] =
                if self.replica.is_staging() { [1, logged, logged] } else { map.charge_of(&edit.id, edit.value?) };
            Some(budget.cost(entries, key_bytes, bytes))
        };
        self.overlay.all_pending().filter_map(cost).sum()
    }

    /// Whether a write has failed with [`TypeError::FeatureLevel`].
    #[must_use]
    pub fn lacks_level_2(&self) -> bool {
        self.lacks_level_2
    }

    /// Checks that the cluster is at feature level 2.
    ///
    /// # Errors
    /// It is not.
    pub fn require_level_2(&mut self) -> Result<(), TypeError> {
        self.lacks_level_2 = !self.replica.store.map.uses_keyspace_level_2();
        if self.lacks_level_2 { Err(TypeError::FeatureLevel) } else { Ok(()) }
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

    /// Deletes a key, and returns whether it existed. The deletion also beats an older write that is still in flight.
    pub fn delete(&mut self, key: &Key<'_>) -> bool {
        let key = &self.open(key);
        let existed = self.view().resolve(key).is_some();
        self.replace(key, None, None);
        existed
    }

    /// Deletes only the generations of a key that this node has seen. Needs no space.
    pub fn discard(&mut self, key: &Key<'_>) {
        self.end_generations(&self.open(key), true);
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
        Ok(names.into_iter().filter(|name| self.remove_member(key, &resolved, 0, &Name::of(name))).count())
    }

    /// Sets or removes the deadline of a key without writing its value again. Returns false if the key does not exist.
    pub fn set_deadline(&mut self, key: &Key<'_>, deadline_ms: Option<u64>) -> bool {
        let key = &self.open(key);
        let Some(resolved) = self.view().resolve(key) else { return false };
        if self.clock.deadline_us(deadline_ms) <= self.clock.now_us {
            self.replace(key, None, None);
        } else {
            resolved.merged().for_each(|generation| self.renew(key, generation.id, deadline_ms));
        }
        true
    }

    /// Copies a key with its deadline over another key, and deletes it. Returns false if it does not exist. O(size
    /// of the key).
    pub fn rename(&mut self, from: &Key<'_>, to: &Key<'_>) -> bool {
        self.copy(from, to) && (from == to || self.delete(from))
    }

    /// Copies a key with its deadline over another key. Returns false if it does not exist. O(size of the key).
    pub fn copy(&mut self, from: &Key<'_>, to: &Key<'_>) -> bool {
        let Some(found) = self.get(from) else { return false };
        if from == to {
            return true;
        }
        let (kind, deadline_ms) = (found.kind(), found.deadline_ms());
        match found.raw_string() {
            Some(Raw::Int(int)) => self.set_integer(to, int, deadline_ms),
            Some(value) => {
                let bytes = value.to_bytes().into_owned();
                self.set(to, &bytes, deadline_ms);
            }
            None => {
                self.delete(to);
                let mut next = Some(0);
                while let Some((cursor, found)) = next.filter(|_| self.failure.is_none()).zip(self.get(from)) {
                    let (page, cursor) = found.scan_bytes(cursor, usize::MAX);
                    let page: Vec<_> = page.into_iter().map(|field| field.map(Cow::into_owned)).collect();
                    let fields = page.iter().map(|[name, value]| (&name[..], &value[..]));
                    // Cannot fail: the key was just deleted.
                    let _ = self.insert(&self.open(to), kind, fields, deadline_ms);
                    next = Some(cursor).filter(|cursor| *cursor > 0);
                }
            }
        }
        true
    }

    /// Deletes the generations of a key that have lost against a newer one, so that they cannot reappear.
    pub(crate) fn end_losers(&mut self, key: &OpenKey<'_>) {
        let Some(resolved) = self.view().resolve(key) else { return };
        resolved.losers().for_each(|loser| self.end_generation(key, loser.id));
    }

    /// Deletes all heads of a key, and its root as seen if `with_root` is set.
    #[inline]
    pub(crate) fn end_generations(&mut self, key: &OpenKey<'_>, with_root: bool) {
        self.generations(key, with_root).into_iter().for_each(|id| self.end_generation(key, id));
    }

    #[inline(always)]
    pub(super) fn generations(&self, key: &OpenKey<'_>, with_root: bool) -> Vec<GenerationId> {
        let mut ids = self.view().select(key, with_root, Class::EmptyHead, |_| true);
        // Another member may have renewed a head that this node has evicted.
        if let Some(holes) = self.replica.store.map.keyspace_holes() {
            let rows = &self.replica.causality.rows;
            holes.for_each_head(key.text, |row, stamp_us| ids.push(GenerationId::head(stamp_us, rows.get(row).hash)));
        }
        ids
    }

    /// A head is replaced by a value that has already expired. Unlike a tombstone, that is freed while a member is down.
    /// No tombstone is needed, because no older write of a head exists.
    pub(super) fn end_generation(&mut self, key: &OpenKey<'_>, id: GenerationId) {
        if id.is_root() {
            self.push(key, ROOT, None, id.stamp_us, NO_DEADLINE);
        } else {
            self.push(key, (id, HEAD), Some(Raw::Text(&[])), id.stamp_us.saturating_add(1), self.clock.now_us);
        }
    }

    pub(super) fn renew(&mut self, key: &OpenKey<'_>, id: GenerationId, deadline_ms: Option<u64>) {
        let (deadline_us, distant_ms) = (self.clock.deadline_us(deadline_ms), self.clock.distant(deadline_ms));
        let anchor = if id.is_root() { ROOT } else { (id, HEAD) };
        // A generation of this transaction gets the deadline itself, so that no peer sees it without one.
        let may_amend = self.has_writes() && distant_ms.is_none() && self.overlay.get(key, (id, OVERRIDE)).is_none();
        if !(may_amend && self.overlay.amend_deadline(key, anchor, id.stamp_us, deadline_us)) {
            self.write(key, (id, OVERRIDE), Raw::Int(distant_ms.unwrap_or(0)), deadline_us);
        }
    }

    #[inline(always)]
    pub(super) fn resolve(&self, key: &OpenKey<'_>, kind: Kind) -> Result<Option<Resolved>, TypeError> {
        match self.view().resolve(key) {
            Some(resolved) if resolved.newest.kind != kind => Err(TypeError::WrongType),
            resolved => Ok(resolved),
        }
    }

    #[inline]
    fn replace(&mut self, key: &OpenKey<'_>, value: Option<Raw<'_>>, deadline_ms: Option<u64>) {
        let deadline_us = self.clock.deadline_us(deadline_ms);
        let value = value.filter(|_| deadline_us > self.clock.now_us);
        let (heads, stamp_us) = (self.generations(key, false), self.stamp(key, ROOT));
        self.push(key, ROOT, value, stamp_us, value.map_or(NO_DEADLINE, |_| deadline_us));
        if self.clock.distant(deadline_ms).is_some() {
            self.renew(key, GenerationId::root(stamp_us), deadline_ms);
        }
        heads.into_iter().for_each(|id| self.end_generation(key, id));
    }

    pub(super) fn create(&mut self, key: &OpenKey<'_>, value: Value<'_>, deadline_ms: Option<u64>) -> GenerationId {
        let view = self.view();
        let is_kept = |kind: Kind| kind == Kind::SortedSet && value == kind.head();
        for id in view.select(key, true, Class::ExpiredHead, |it| view.is_expired(it) && !is_kept(it.kind)) {
            self.end_generation(key, id);
        }
        let id = self.new_head(key);
        let deadline_us = self.clock.deadline_us(deadline_ms);
        self.push(key, (id, HEAD), Some(value.into()), id.stamp_us, deadline_us);
        if self.clock.distant(deadline_ms).is_some() {
            self.renew(key, id, deadline_ms);
        }
        id
    }

    /// A unique id for a head of a key or of one of its fields.
    pub(super) fn new_head(&mut self, key: &OpenKey<'_>) -> GenerationId {
        let id = GenerationId::head(self.stamp(key, ROOT), self.writer());
        self.replica.store.map.note_head(id.stamp_us);
        id
    }

    /// `deadline_ms` applies only if the key is created.
    pub(super) fn insert<'f>(
        &mut self,
        key: &OpenKey<'_>,
        kind: Kind,
        fields: impl Iterator<Item = (&'f [u8], impl AsRef<[u8]>)>,
        deadline_ms: Option<u64>,
    ) -> Result<usize, TypeError> {
        let resolved = self.resolve(key, kind)?;
        let (mut id, mut added) = (resolved.as_ref().map(|resolved| resolved.newest.id), 0);
        for (name, value) in fields {
            if self.failure.is_some() {
                break;
            }
            let id = *id.get_or_insert_with(|| self.create(key, kind.head(), deadline_ms));
            let name = Name::of(name);
            let was_older = resolved.as_ref().is_some_and(|resolved| self.remove_member(key, resolved, 1, &name));
            // An existing member is written again, so that it survives a concurrent removal.
            let is_new = self.write(key, (id, &name), encode_value(value.as_ref()), NO_DEADLINE);
            added += usize::from(!was_older && is_new);
        }
        Ok(added)
    }

    /// Deletes a member as seen, except its roots in the `skipped` newest generations. Returns whether it existed.
    fn remove_member(&mut self, key: &OpenKey<'_>, resolved: &Resolved, skipped: usize, name: &Name) -> bool {
        let mut existed = self.end_field_counters(key, resolved, name);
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
    fn stamp(&mut self, key: &OpenKey<'_>, part: Part<'_>) -> u64 {
        let (map, overlay) = (&self.replica.store.map, &*self.overlay);
        let replaced_us = || {
            let id = key.entry(part);
            let stored_us = map.keyspace_record_at(&id, &map.cursor(key.location, &id)).map(|it| it.stamp_us);
            map.replaced_us(stored_us).max(overlay.get(key, part).map_or(0, |it| it.edit.stamp_us))
        };
        self.replica.causality.clock.tick_after(replaced_us).unwrap_or_else(|| {
            self.failure = Some(WriteError::EndOfTime);
            0
        })
    }

    #[inline]
    pub(super) fn write(&mut self, key: &OpenKey<'_>, part: Part<'_>, value: Raw<'_>, deadline_us: u64) -> bool {
        let stamp_us = self.stamp(key, part);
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
        if self.memory() + value.map_or(0, Raw::len) > UNCHECKED_BYTES && self.failure.is_none() {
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
        let (stored, logged) = entry.value.map_or((0, 0), |value| (value.len(), value.encoded_len()));
        let log_copies = if self.replica.is_staging() { 2 } else { 0 };
        self.commit_bytes += entry.id.encoded_len() + stored + log_copies * (entry.id.encoded_len() + logged);
        if self.memory() + stored + self.commit_bytes > self.memory_max {
            return Err(OUT_OF_MEMORY);
        }
        let is_known = self.overlay.get(key, (entry.id.generation, entry.id.name)).is_some()
            || map.keyspace_record_at(&entry.id, &entry.cursor).is_some();
        let Some(value) = entry.value.filter(|_| !is_known) else { return Ok(()) };
        let charge = map.charge_of(&entry.id, value);
        self.added = core::array::from_fn(|at| self.added[at] + charge[at]);
        self.logged_bytes += entry.id.encoded_len() + value.encoded_len();
        let [entries, key_bytes, bytes] = self.added;
        if let Some(((budget, _), (live, _))) = map.budget().zip(self.view().memory())
            && budget.cost(entries, key_bytes, bytes) + if self.is_evicting { 0 } else { live } > budget.bytes
        {
            return Err(WriteError::Full(Bound::StoreText(budget.bytes)));
        }
        if self.logged_bytes > self.replica.staging_limit() {
            Err(WriteError::TransactionTooLargeToLog)
        } else {
            Ok(())
        }
    }
}
