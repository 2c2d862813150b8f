//! Local state that follows the members of collections: indexes by score, and increments that have lost their field.
//!
//! An index is a cache. The map only records which members have changed, and `typed/sorted.rs` looks up their scores,
//! so nothing here knows the merge rules. Indexes are not charged to the store. The driver lends them unused memory,
//! and takes it back by lowering their limit.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::{Bound, Range};

use crate::causality::Dot;
use crate::id::fast_hash_bytes;
use crate::keyspace::name_set::NameSet;
use crate::keyspace::typed_entry::{FieldTag, GenerationId, is_member, name_in, scan_position};
use crate::replicated::entry_id::EntryId;
use crate::replicated::map::LwwMap;
use crate::replicated::raw::encode_full_key;
use crate::storage::Storage;

/// The memory of an index, and of each of its members in addition to the name.
const ORDER_BYTES: usize = 1_024;
const MEMBER_BYTES: usize = 40;
const TYPICAL_NAME_BYTES: usize = 16;
/// All indexes share this fraction of the store's budget, or these bytes without a budget. The one in use may exceed
/// it. Indexes consist of small allocations, whose memory the allocator cannot always return for data.
const BUDGET_SHARE: usize = 2;
const UNBUDGETED_BYTES: usize = 256 << 20;
/// An index that has missed this many changes is updated without waiting for a read.
const CHANGES_BEFORE_UPDATE: usize = 64;
/// An index is dropped when it has missed this many changes more than it has members.
const EXTRA_CHANGES_MAX: usize = 4_096;
/// Beyond this many, orphaned increments stay until their field or key is written or deleted.
const ENDED_FIELDS_MAX: usize = 1_024;

/// One in this many names makes the engine check whether its collection should get an index.
const SAMPLED_NAMES: u32 = 512;
const SUGGESTED_KEYS_MAX: usize = 1_024;

/// The index of one collection. Scores are integers here.
#[derive(Clone, Default)]
pub(crate) struct Order {
    /// The generations whose members are indexed, newest first.
    pub(crate) generations: Vec<GenerationId>,
    /// Each member as its score in big-endian order, followed by its name.
    members: NameSet,
    /// The hash of each member's name with its score, and how many members have both.
    scores: BTreeMap<(u32, [u8; 8]), u32>,
    name_bytes: usize,
    /// The cursor of the first page of members that is not indexed yet.
    pub(crate) cursor: Option<u64>,
    /// The encoded names of the members that have changed since they were indexed.
    pub(crate) changed: BTreeSet<Box<[u8]>>,
    /// Those of the members that were indexed from the overlay, and how often the overlay had been cleared by then.
    pub(crate) uncommitted: BTreeSet<Box<[u8]>>,
    pub(crate) overlay_clears: u64,
}

/// A member as [`Order::members`] stores it.
fn position(score: [u8; 8], name: &[u8]) -> Vec<u8> {
    [&score, name].concat()
}

impl Order {
    pub(crate) fn new(generations: Vec<GenerationId>, overlay_clears: u64) -> Self {
        Self { generations, overlay_clears, ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    fn bytes(&self) -> usize {
        ORDER_BYTES + MEMBER_BYTES * self.len() + self.name_bytes
    }

    /// Adds a member that is not in the index. `hash` is that of its name.
    pub(crate) fn insert(&mut self, hash: u32, name: &[u8], score: u64) {
        self.members.insert(&position(score.to_be_bytes(), name));
        *self.scores.entry((hash, score.to_be_bytes())).or_default() += 1;
        self.name_bytes += name.len();
    }

    fn remove(&mut self, hash: u32, name: &[u8]) {
        // Names can have the same hash, so each score under this hash is tried.
        for (&(_, score), count) in self.scores.range_mut((hash, [0; 8])..=(hash, [u8::MAX; 8])) {
            let existed = self.members.remove(&position(score, name));
            if !existed {
                continue;
            }

            *count -= 1;
            if *count == 0 {
                self.scores.remove(&(hash, score));
            }
            self.name_bytes -= name.len();
            return;
        }
    }

    /// Sets the score of a member, or removes the member.
    pub(crate) fn set(&mut self, hash: u32, name: &[u8], score: Option<u64>) {
        self.remove(hash, name);
        if let Some(score) = score {
            self.insert(hash, name, score);
        }
    }

    pub(crate) fn count_below(&self, score: u64, name: &[u8]) -> usize {
        self.members.rank(&position(score.to_be_bytes(), name))
    }

    pub(crate) fn for_each(&self, ranks: Range<usize>, mut visit: impl FnMut(u64, &[u8])) {
        self.members.visit_ranks(ranks, |member| {
            if let Some((score, name)) = member.split_first_chunk() {
                visit(u64::from_be_bytes(*score), name);
            }
        });
    }
}

/// Work for the engine's timer.
pub(crate) enum Upkeep {
    /// The index of this key has missed many changes, is incomplete, or may be worth building.
    Order(Box<str>),
    /// The root or head of a field under this key of the store and with this timestamp has ended, and the field has
    /// increments.
    EndedField(Box<str>, u64),
}

#[derive(Clone, Default)]
pub(in crate::keyspace) struct Orders {
    by_key: BTreeMap<Box<str>, Box<Order>>,
    bytes: usize,
    /// The keys that wait for [`Upkeep::Order`].
    outdated: BTreeSet<Box<str>>,
    /// The driver's limit for `bytes`, which also applies to the index in use.
    limit: Option<usize>,
    /// The keys and timestamps that wait for [`Upkeep::EndedField`].
    ended_fields: Vec<(Box<str>, u64)>,
}

impl Orders {
    fn take(&mut self, key: &str) -> Option<(Box<str>, Box<Order>)> {
        let (key, order) = self.by_key.remove_entry(key)?;
        self.bytes -= order.bytes() + key.len();
        self.outdated.remove(&key);
        Some((key, order))
    }

    /// Drops indexes until the rest has at most `bytes` bytes.
    fn shrink_to(&mut self, bytes: usize, first_key: &str) {
        while self.bytes > bytes {
            // The next key in the alphabet is as good as a random one.
            let later = self.by_key.range::<str, _>((Bound::Excluded(first_key), Bound::Unbounded));
            let Some(victim) = later.chain(&self.by_key).next().map(|(key, _)| key.clone()) else { break };
            self.take(&victim);
        }
    }
}

impl<S: Storage> LwwMap<S> {
    fn orders(&self) -> Option<&Orders> {
        self.lifetimes.as_deref().map(|lifetimes| &lifetimes.orders)
    }

    fn orders_mut(&mut self) -> Option<&mut Orders> {
        self.lifetimes.as_deref_mut().map(|lifetimes| &mut lifetimes.orders)
    }

    #[doc(hidden)]
    /// The memory of all indexes of collections.
    #[must_use]
    #[inline]
    pub fn order_bytes(&self) -> usize {
        self.orders().map_or(0, |orders| orders.bytes)
    }

    pub(in crate::keyspace) fn limit_orders(&mut self, bytes: usize) {
        if let Some(orders) = self.orders_mut() {
            orders.limit = Some(bytes);
            orders.shrink_to(bytes, "");
        }
    }

    fn order_limit(&self) -> usize {
        self.orders().and_then(|orders| orders.limit).unwrap_or(usize::MAX)
    }

    /// Drops other indexes for one that is not stored, and that will get `more` further members. Returns false, and
    /// drops nothing, if it cannot fit.
    pub(in crate::keyspace) fn make_space_for_order(&mut self, key: &str, order: &Order, more: usize) -> bool {
        let member_bytes = MEMBER_BYTES + order.name_bytes / order.len().max(1);
        let bytes = key.len() + order.bytes() + more * member_bytes;
        if bytes > self.order_limit() {
            return false;
        }

        let bytes_for_others = self.order_bytes_max().saturating_sub(bytes);
        let Some(orders) = self.orders_mut() else { return false };
        orders.shrink_to(bytes_for_others, key);
        true
    }

    pub(in crate::keyspace) fn name_hash(&self, name: &[u8]) -> u32 {
        (fast_hash_bytes(self.key, name) >> 32) as u32
    }

    pub(in crate::keyspace) fn order(&self, key: &str) -> Option<&Order> {
        self.orders()?.by_key.get(key).map(|order| &**order)
    }

    pub(in crate::keyspace) fn take_order(&mut self, key: &str) -> Option<(Box<str>, Box<Order>)> {
        self.orders_mut()?.take(key)
    }

    pub(in crate::keyspace) fn drop_order(&mut self, key: &str) {
        self.take_order(key);
    }

    /// Stores the index of a key that has none, if it fits.
    pub(in crate::keyspace) fn store_order(&mut self, key: Box<str>, order: Box<Order>) {
        let fits = self.make_space_for_order(&key, &order, 0);
        if !fits {
            return;
        }

        let Some(orders) = self.orders_mut() else { return };
        orders.bytes += order.bytes() + key.len();
        if order.cursor.is_some() {
            orders.outdated.insert(key.clone());
        }
        orders.by_key.insert(key, order);
    }

    fn order_bytes_max(&self) -> usize {
        self.budget().map_or(UNBUDGETED_BYTES, |(budget, _)| budget.bytes / BUDGET_SHARE).min(self.order_limit())
    }

    /// Whether an index of this size is likely to fit beside the others.
    pub(in crate::keyspace) fn has_space_for_order(&self, members: usize) -> bool {
        self.order_bytes() + ORDER_BYTES + members * (MEMBER_BYTES + TYPICAL_NAME_BYTES) <= self.order_bytes_max()
    }

    /// Whether the change of an entry should make the engine check if its collection has become large. Sampling by name
    /// finds those collections without counting anything.
    #[inline]
    fn is_sampled(&self, id: &EntryId<'_>) -> bool {
        is_member(id.name) && scan_position(name_in(id.name)).is_multiple_of(SAMPLED_NAMES)
    }

    #[cold]
    fn suggest_order(&mut self, key: Box<str>) {
        if let Some(orders) = self.orders_mut().filter(|orders| orders.outdated.len() < SUGGESTED_KEYS_MAX) {
            orders.outdated.insert(key);
        }
    }

    /// Records that an entry has changed, or is about to, if it is a member of an indexed collection.
    #[inline]
    pub(in crate::keyspace) fn note_member(&mut self, id: &EntryId<'_>) {
        let Some(orders) = self.orders_mut().filter(|orders| !orders.by_key.is_empty()) else { return };
        let Some(name) = id.member() else { return };
        let key = id.typed_key();
        let Some(order) = orders.by_key.get_mut(key) else { return };

        order.changed.insert(name.into());
        if order.changed.len() > order.len() + EXTRA_CHANGES_MAX {
            orders.take(key);
        } else if order.changed.len() >= CHANGES_BEFORE_UPDATE && !orders.outdated.contains(key) {
            orders.outdated.insert(key.into());
        }
    }

    /// Called when a head or a part has changed. `has_head` is whether its generation still has a head, and `ended_us`
    /// the timestamp of a visible value that the entry no longer has.
    #[inline]
    pub(super) fn note_change(&mut self, generation: u32, id: &EntryId<'_>, has_head: bool, ended_us: Option<u64>) {
        let key = id.typed_key();
        if self.is_sampled(id) {
            self.suggest_order(key.into());
        }

        let may_orphan_increments = ended_us.is_some() && self.has_field_parts() && is_member(id.name);
        if !may_orphan_increments && self.orders().is_none_or(|orders| orders.by_key.is_empty()) {
            return;
        }

        let is_indexed = self.order(key).is_some_and(|order| order.generations.contains(&id.generation));
        let orphans_increments = may_orphan_increments
            && self.field_parts(generation, name_in(id.name)).is_some_and(|mut parts| parts.next().is_some());
        if id.is_head() && is_indexed && !has_head {
            self.drop_order(key);
        } else if is_indexed || orphans_increments {
            self.note_member(id);
            if orphans_increments && let Some(stamp_us) = ended_us {
                self.note_ended_field(encode_full_key(key, id.generation, id.name).into(), stamp_us);
            }
        }
    }

    /// Called when a change of this node has become durable. An increment's root or head may have ended while the
    /// increment was staged, and [`Self::note_change`] did not see it then.
    #[inline]
    pub(crate) fn follow_commit_in_keyspace(&mut self, dot: Dot) {
        if self.has_field_parts()
            && let Some((entry, stamp_us)) = self.slot_of(dot).and_then(|at| self.missing_anchor(at))
        {
            self.note_ended_field(entry, stamp_us);
        }
    }

    /// If this entry is an increment whose root or head is not visible, returns the key and timestamp of that anchor.
    fn missing_anchor(&self, at: u32) -> Option<(Box<str>, u64)> {
        if !Self::is_packed(at) {
            return None;
        }
        let reader = self.keyspace_reader()?;
        let part = reader.record(at).filter(|part| part.value.is_some())?;
        let FieldTag { anchor, .. } = FieldTag::of(part.name).filter(|tag| !tag.is_head())?;

        let field = name_in(part.name);
        let head = FieldTag { anchor, writer: 0 };
        let name = if anchor.is_root() { Cow::from(field) } else { [&head.encode(), field].concat().into() };

        // All roots of a field have the same name, so only the timestamp identifies the increment's own.
        let stored = reader.entry(reader.packed.generation_of(at)?, &name).filter(|record| record.value.is_some());
        if stored.is_some_and(|record| !anchor.is_root() || record.stamp_us == anchor.stamp_us) {
            return None;
        }
        Some((encode_full_key(self.typed_key(at)?, part.id, &name).into(), anchor.stamp_us))
    }

    fn note_ended_field(&mut self, entry: Box<str>, stamp_us: u64) {
        if let Some(orders) = self.orders_mut().filter(|orders| orders.ended_fields.len() < ENDED_FIELDS_MAX) {
            orders.ended_fields.push((entry, stamp_us));
        }
    }

    pub(super) fn has_upkeep(&self) -> bool {
        self.orders().is_some_and(|orders| !orders.outdated.is_empty() || !orders.ended_fields.is_empty())
    }

    pub(in crate::keyspace) fn pop_upkeep(&mut self) -> Option<Upkeep> {
        let orders = self.orders_mut()?;
        if let Some((entry, stamp_us)) = orders.ended_fields.pop() {
            return Some(Upkeep::EndedField(entry, stamp_us));
        }
        orders.outdated.pop_first().map(Upkeep::Order)
    }
}
