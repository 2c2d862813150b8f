//! Counters in the fields of a hash and in the scores of a sorted set.
//!
//! A field is a small key without a deadline. Setting it writes its root. Incrementing a missing field writes a head,
//! and any other increment updates its writer's part of the newest root or head. Rules 1, 2, 3 and 5 of the
//! [module](super) apply, across all merged generations of the key. Setting or removing a field deletes all its heads
//! and increments as seen.

extern crate alloc;

use alloc::vec::Vec;

use super::decimal::{Decimal, Total};
use super::encoding::{Key, Name};
use super::error::TypeError;
use super::score::{encode_score, score_in};
use super::transaction::Transaction;
use super::view::{Live, Resolved, View};
use crate::id::Value;
use crate::keyspace::map::{NO_DEADLINE, OpenKey};
use crate::keyspace::typed_entry::{FieldTag, GenerationId, Kind, name_in};
use crate::replicated::Product;
use crate::replicated::entry_id::EntryId;
use crate::replicated::raw::Raw;
use crate::storage::Storage;

/// A head or an increment of a field.
#[derive(Clone, Copy)]
struct Part<'a> {
    generation: GenerationId,
    tag: FieldTag,
    live: Live<'a>,
}

/// A root or a head of a field.
#[derive(Clone, Copy)]
struct Anchor<'a> {
    generation: GenerationId,
    id: GenerationId,
    live: Live<'a>,
}

/// A field that exists.
pub(super) struct Field<'a, S: Storage> {
    view: View<'a, S>,
    newest: Anchor<'a>,
    /// The other anchors that are part of the value, newest first.
    older: Vec<Anchor<'a>>,
    /// Ordered by writer.
    parts: Vec<Part<'a>>,
}

impl<'a, S: Storage> View<'a, S> {
    /// Appends the heads and increments that a field has in one generation.
    fn collect_parts(&self, key: &OpenKey<'_>, generation: GenerationId, name: &[u8], parts: &mut Vec<Part<'a>>) {
        self.for_each_field_part(key, (generation, name), |live| {
            if let Some(tag) = FieldTag::of(live.name) {
                parts.push(Part { generation, tag, live });
            }
        });
    }

    /// Looks up a field or member by its encoded name. O(log keys), plus its writers.
    pub(super) fn field(&self, key: &OpenKey<'_>, resolved: &Resolved, name: &[u8]) -> Option<Field<'a, S>> {
        // The newest anchor is kept apart, so that a field with a single one allocates no list of them.
        let mut newest = None::<Anchor<'a>>;
        let mut older = Vec::new();
        let mut add = |anchor: Anchor<'a>| {
            let is_older = newest.is_some_and(|newest| anchor.id <= newest.id);
            if is_older {
                older.push(anchor);
            } else if let Some(previous) = newest.replace(anchor) {
                older.push(previous);
            }
        };

        let mut parts = Vec::new();
        for generation in resolved.merged().map(|generation| generation.id) {
            if let Some(root) = self.live(key, (generation, name)) {
                add(Anchor { generation, id: GenerationId::root(root.stamp_us), live: root });
            }
            self.collect_parts(key, generation, name, &mut parts);
        }
        for Part { generation, tag, live } in parts.iter().filter(|part| part.tag.is_head()) {
            add(Anchor { generation: *generation, id: tag.anchor, live: *live });
        }
        let newest = newest?;

        // Rule 2 in `mod.rs`: older anchors join until a root has been taken, and a root joins only if it is a number.
        older.sort_unstable_by_key(|anchor| core::cmp::Reverse((anchor.id, anchor.generation)));
        let is_number = |value| resolved.newest.kind == Kind::SortedSet || Decimal::of_root(value).is_some();
        let joins = |(newer, older): &(&Anchor<'a>, &Anchor<'a>)| {
            !newer.id.is_root() && (!older.id.is_root() || is_number(older.live.text()))
        };
        let joined = core::iter::once(&newest).chain(&older).zip(&older).take_while(joins).count();
        older.truncate(joined);

        parts.sort_unstable_by_key(|part| part.tag.writer);
        Some(Field { view: *self, newest, older, parts })
    }
}

impl<'a, S: Storage> Field<'a, S> {
    fn anchors(&self) -> impl Iterator<Item = Anchor<'a>> {
        core::iter::once(self.newest).chain(self.older.iter().copied())
    }

    fn increments(&self, of: Anchor<'a>) -> impl Iterator<Item = &Part<'a>> {
        let belongs = move |part: &&Part<'a>| part.generation == of.generation && part.tag.anchor == of.id;
        self.parts.iter().filter(belongs).filter(|part| !part.tag.is_head())
    }

    fn is_counter(&self) -> bool {
        !self.newest.id.is_root() || self.increments(self.newest).next().is_some()
    }

    /// `None` if the root is not a number.
    fn sum(&self) -> Option<Decimal> {
        let mut sum = Decimal::ZERO;
        for anchor in self.anchors() {
            let base = if anchor.id.is_root() {
                Decimal::of_root(anchor.live.text())?
            } else {
                Decimal::of_part(anchor.live.text())
            };
            sum = sum.plus(base);
            for increment in self.increments(anchor) {
                sum = sum.plus(Decimal::of_part(increment.live.text()));
            }
        }
        Some(sum)
    }

    /// An increment of a score stores its anchor's value plus its writer's total, so that a single writer gets exactly
    /// the result of its floating-point additions. The order of the remaining additions is the same on every node.
    pub(super) fn score(&self) -> f64 {
        let or_zero = |number: f64| if number.is_nan() { 0.0 } else { number };
        let scores = self.anchors().map(|anchor| {
            let base = score_in(anchor.live.text());
            let scores = self.increments(anchor).map(|part| score_in(part.live.text()));
            scores.reduce(|sum, score| sum + or_zero(score - base)).unwrap_or(base)
        });
        // Adding to 0 also turns -0 into 0.
        or_zero(scores.fold(0.0, |sum, score| sum + score))
    }

    pub(super) fn value(&self, kind: Kind) -> Raw<'a> {
        if !self.is_counter() {
            return self.newest.live.value;
        }
        if kind == Kind::SortedSet {
            return Raw::Text(self.view.map.cache_text(encode_score(self.score())).as_bytes());
        }
        self.sum().map_or(self.newest.live.value, |sum| sum.to_raw(self.view.map))
    }
}

/// The entry that a local increment writes.
#[derive(Clone, Copy)]
struct Target {
    generation: GenerationId,
    tag: FieldTag,
}

impl<S: Product> Transaction<'_, S> {
    /// Adds to a field of a hash, and returns the sum. A missing key or field counts as 0. Concurrent increments all
    /// count.
    ///
    /// # Errors
    /// The key is not a hash, the field is not an integer, or the sum would overflow.
    pub fn increment_field(&mut self, key: &Key<'_>, name: &[u8], delta: i64) -> Result<i64, TypeError> {
        self.increment_field_decimal(key, name, Decimal::integer(delta)).map(|sum| sum.whole as i64)
    }

    /// Like [`Transaction::increment_field`], for any number.
    ///
    /// # Errors
    /// The key is not a hash, the field is not a number, or the sum would exceed ±10²¹.
    pub fn increment_field_decimal(
        &mut self,
        key: &Key<'_>,
        name: &[u8],
        delta: Decimal,
    ) -> Result<Decimal, TypeError> {
        let key = &self.open(key);
        let name = &Name::of(name);
        let resolved = self.resolve(key, Kind::Hash)?;

        let Some(field) = resolved.as_ref().and_then(|resolved| self.view().field(key, resolved, name)) else {
            let sum = delta.added_to(Some(Total::MISSING))?;
            delta.with_stored(|value| self.create_field(key, Kind::Hash, resolved.as_ref(), name, value));
            return Ok(sum);
        };

        let sum = delta.added_to(field.sum().map(|sum| Total { sum, is_counter: field.is_counter() }))?;
        let (target, total) = self.own_increment(&field);
        let total = total.map_or(Decimal::ZERO, Decimal::of_part).plus(delta);
        total.with_stored(|total| self.write_part(key, target, name, total));
        Ok(sum)
    }

    /// Adds to the score of a member of a sorted set, and returns the sum. A missing key or member counts as 0.
    /// Concurrent increments all count.
    ///
    /// # Errors
    /// The key is not a sorted set, or the sum would be NaN.
    pub fn increment_score(&mut self, key: &Key<'_>, name: &[u8], delta: f64) -> Result<f64, TypeError> {
        let key = &self.open(key);
        let name = &Name::of(name);
        let resolved = self.resolve(key, Kind::SortedSet)?;

        let field = resolved.as_ref().and_then(|resolved| self.view().field(key, resolved, name));
        let sum = field.as_ref().map_or(0.0, Field::score) + delta;
        if sum.is_nan() {
            return Err(TypeError::NotANumber);
        }
        let Some((field, resolved)) = field.zip(resolved.as_ref()) else {
            self.create_field(key, Kind::SortedSet, resolved.as_ref(), name, Value::Text(&encode_score(delta)));
            return Ok(sum);
        };

        let (target, score) = self.own_increment(&field);
        let score = score_in(score.unwrap_or(field.newest.live.text())) + delta;
        self.write_part(key, target, name, Value::Text(&encode_score(score)));

        // Several writers' scores are added in another order, which can round differently.
        Ok(self.view().field(key, resolved, name).map_or(sum, |field| field.score()))
    }

    /// Where this node's increments of a field go, and the value that is there.
    fn own_increment<'v>(&self, field: &Field<'v, S>) -> (Target, Option<Value<'v>>) {
        let Anchor { generation, id: anchor, .. } = field.newest;
        let writer = GenerationId::head(0, self.writer()).writer;
        let own =
            field.increments(field.newest).find(|part| part.tag.writer == writer || self.may_continue(&part.live));
        let tag = own.map_or(FieldTag { anchor, writer }, |part| part.tag);
        (Target { generation, tag }, own.map(|part| part.live.text()))
    }

    fn create_field(
        &mut self,
        key: &OpenKey<'_>,
        kind: Kind,
        resolved: Option<&Resolved>,
        name: &[u8],
        value: Value<'_>,
    ) {
        let generation = match resolved {
            Some(resolved) => resolved.newest.id,
            None => self.create(key, kind.head(), None),
        };
        let anchor = self.new_head(key);
        self.write_part(key, Target { generation, tag: FieldTag { anchor, writer: 0 } }, name, value);
    }

    fn write_part(&mut self, key: &OpenKey<'_>, Target { generation, tag }: Target, name: &[u8], value: Value<'_>) {
        self.write(key, (generation, &Name::concat(&tag.encode(), name)), value.into(), NO_DEADLINE);
    }

    /// Deletes the heads and increments of a field as seen. Returns whether it had a head.
    #[inline]
    pub(super) fn end_field_counters(&mut self, key: &OpenKey<'_>, resolved: &Resolved, name: &[u8]) -> bool {
        if !self.view().may_have_field_parts() {
            return false;
        }

        let mut had_head = false;
        for generation in resolved.merged() {
            let has_deleted_head = self.delete_parts(key, generation.id, name, |_| true);
            had_head |= has_deleted_head;
        }
        had_head
    }

    /// Deletes the increments of a root or head that has ended. They were concurrent to its end, and no longer count.
    /// `entry` is the key of that root or head in the store.
    pub(crate) fn end_orphaned_increments(&mut self, entry: &str, stamp_us: u64) {
        let Some(id) = EntryId::of_part(entry) else { return };
        let key = &self.view().open(id.typed_key());
        let anchor = FieldTag::of(id.name).map_or(GenerationId::root(stamp_us), |head| head.anchor);

        // The anchor may be staged, and thus unknown to the map.
        let live = self.view().live(key, (id.generation, id.name));
        let has_ended = live.is_none_or(|live| anchor.is_root() && live.stamp_us != stamp_us);
        if has_ended && self.view().resolve(key).is_some() {
            self.delete_parts(key, id.generation, name_in(id.name), |tag| tag.anchor == anchor && !tag.is_head());
        }
    }

    /// Returns whether a head was among the deleted parts.
    fn delete_parts(
        &mut self,
        key: &OpenKey<'_>,
        id: GenerationId,
        name: &[u8],
        filter: impl Fn(FieldTag) -> bool,
    ) -> bool {
        let mut parts = Vec::new();
        self.view().collect_parts(key, id, name, &mut parts);
        let mut parts: Vec<_> =
            parts.iter().filter(|part| filter(part.tag)).map(|part| (part.tag, part.live.stamp_us)).collect();

        // Increments go first, so that no node takes them for orphans.
        parts.sort_unstable_by_key(|(tag, _)| tag.is_head());
        for (tag, stamp_us) in parts.iter().copied() {
            self.push(key, (id, &Name::concat(&tag.encode(), name)), None, stamp_us, NO_DEADLINE);
        }
        parts.last().is_some_and(|(tag, _)| tag.is_head())
    }
}
