//! Resolves a key's generations into its value.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::Cell;

use super::decimal::Decimal;
use super::encoding::{Bytes, Key, decode_name};
use super::overlay::{Overlay, Pending};
use crate::causality::RowId;
use crate::id::Value;
use crate::replicated::raw::{Raw, spell_key};
use crate::replicated::typed_entry::{BASE64_PREFIX, Class, GenerationId, HEADER_BYTES, Kind, header_of, name_in};
use crate::replicated::{Expiring, LwwMap, NO_DEADLINE, PREFETCH_KEYS_MAX, Record};
use crate::storage::Storage;

/// [`View::len`] may count expired keys beyond this many until the expiry timer has run.
const OVERDUE_KEYS_MAX: usize = 512;
/// A string is parsed as a number only if this many bytes at its start could belong to one.
const NUMBER_CHECK_BYTES: usize = 44;

/// Converts between the uptime clock, on which deadlines are kept, and Unix time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub(crate) now_us: u64,
    pub(crate) wall_offset_us: i64,
}

impl Clock {
    /// The offset stays fixed while the wall clock is within this distance, so that a deadline reads back unchanged.
    const TOLERANCE_US: u64 = 100_000;

    /// A clock that keeps `wall_offset_us` unless the wall clock has stepped.
    pub(crate) fn new(now_us: u64, wall_us: Option<u64>, wall_offset_us: i64) -> Self {
        let actual = wall_us.map(|wall_us| wall_us.wrapping_sub(now_us).cast_signed());
        let stepped = actual.filter(|actual| actual.abs_diff(wall_offset_us) > Self::TOLERANCE_US);
        Self { now_us, wall_offset_us: stepped.unwrap_or(wall_offset_us) }
    }

    pub(super) fn unix_ms(self, uptime_us: u64) -> u64 {
        uptime_us.saturating_add_signed(self.wall_offset_us) / 1_000
    }

    pub(super) fn now_ms(self) -> u64 {
        self.unix_ms(self.now_us)
    }

    /// The deadline, if it lies beyond the longest TTL. Such a deadline is never reached and only has to read back
    /// unchanged, so it is stored as the value of an override without a TTL.
    #[inline]
    pub(super) fn distant(self, deadline_ms: Option<u64>) -> Option<i64> {
        let is_distant = |deadline_ms: &u64| deadline_ms.saturating_sub(self.now_ms()) > Expiring::TTL_MS_MAX;
        deadline_ms.filter(is_distant).map(|deadline_ms| i64::try_from(deadline_ms).unwrap_or(i64::MAX))
    }

    /// The uptime of a deadline, which is a whole number of milliseconds from now.
    #[inline]
    pub(super) fn deadline_us(self, deadline_ms: Option<u64>) -> u64 {
        let ttl_ms = deadline_ms.map(|deadline_ms| deadline_ms.saturating_sub(self.now_ms()));
        let ttl_ms = ttl_ms.filter(|ttl_ms| *ttl_ms <= Expiring::TTL_MS_MAX);
        ttl_ms.map_or(NO_DEADLINE, |ttl_ms| self.now_us.saturating_add(ttl_ms * 1_000))
    }
}

/// An entry of the state or the overlay.
#[derive(Clone, Copy)]
pub(super) struct Live<'a> {
    pub(super) stamp_us: u64,
    pub(super) id: GenerationId,
    /// What its key has after the key of its generation's head.
    pub(super) name: &'a [u8],
    /// Without its TTL.
    pub(super) value: Raw<'a>,
    pub(super) source: Source,
}

#[derive(Clone, Copy)]
pub(super) enum Source {
    /// `arrival` grows with the time at which a member was added on this node.
    Stored {
        at: u32,
        row: RowId,
        arrival: u64,
    },
    Overlay {
        deadline_us: u64,
    },
}

impl<'a> Live<'a> {
    #[inline]
    fn stored(Record { at, id, name, value, stamp_us, dot, number, .. }: Record<'a>) -> Option<Self> {
        let source = Source::Stored { at, row: dot.row, arrival: number };
        Some(Self { stamp_us, id, name, value: value?.plain(), source })
    }

    fn pending(Pending { key, value, stamp_us, deadline_us }: Pending<'a>) -> Option<Self> {
        let (id, key_len) = header_of(key.as_bytes()).unwrap_or((GenerationId::root(stamp_us), key.len()));
        let name = key.as_bytes().get(HEADER_BYTES + key_len..).unwrap_or(&[]);
        Some(Self { stamp_us, id, name, value: value?, source: Source::Overlay { deadline_us } })
    }

    /// The value, for reading a number or a type from it. A binary value has neither. O(length).
    #[inline]
    pub(super) fn text(&self) -> Value<'a> {
        self.value.as_value().unwrap_or(Value::Text(BASE64_PREFIX))
    }
}

/// A root or a head.
#[derive(Clone, Copy, Debug)]
pub(super) struct Generation {
    pub(super) id: GenerationId,
    pub(super) kind: Kind,
    /// The number in the root or head.
    base: Option<Decimal>,
    pub(super) deadline_us: u64,
    pub(super) members: usize,
}

/// The visible generations of a key. Allocates only if there are several.
#[derive(Clone, Debug)]
pub(super) struct Resolved {
    pub(super) newest: Generation,
    /// Newest first. The first `merged` are part of the value, and the others lose.
    older: Vec<Generation>,
    pub(super) merged: usize,
}

impl Resolved {
    /// The generations that make up the value, newest first.
    pub(super) fn merged(&self) -> impl Iterator<Item = &Generation> {
        core::iter::once(&self.newest).chain(self.older.iter().take(self.merged))
    }

    pub(super) fn losers(&self) -> impl Iterator<Item = &Generation> {
        self.older.iter().skip(self.merged)
    }
}

/// Read access to typed keys. Times are milliseconds since 1970.
pub struct View<'a, S: Storage> {
    pub(super) map: &'a LwwMap<S>,
    /// The overlay, and a flag that is set when it has affected a result.
    overlay: Option<(&'a Overlay, &'a Cell<bool>)>,
    pub(super) clock: Clock,
}

names_itself!(impl[S: Storage] View<'_, S>, "View");

impl<S: Storage> Clone for View<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: Storage> Copy for View<'_, S> {}

impl<'a, S: Storage> View<'a, S> {
    #[inline]
    pub(crate) fn new(map: &'a LwwMap<S>, overlay: Option<(&'a Overlay, &'a Cell<bool>)>, clock: Clock) -> Self {
        Self { map, overlay: overlay.filter(|(overlay, _)| !overlay.is_empty()), clock }
    }

    /// The current time. It does not advance during a transaction.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Speeds up the commands that follow by loading up to [`PREFETCH_KEYS_MAX`] keys into the processor's cache.
    /// `writes` says whether they will be written.
    pub fn prefetch<'k>(&self, keys: impl IntoIterator<Item = Key<'k>>, writes: bool) {
        let hashes =
            keys.into_iter().take(PREFETCH_KEYS_MAX).map(|key| self.map.secret_hash(Value::Text(key.as_str())));
        self.map.prefetch(&hashes.collect::<heapless::Vec<_, PREFETCH_KEYS_MAX>>(), writes);
    }

    /// The number of keys in a database. O(1), plus O(uncommitted entries) in a transaction.
    #[must_use]
    pub fn len(&self, database: u8) -> usize {
        // The stored count is corrected for the overlay, and for keys that the expiry timer has not hidden yet.
        let overdue = self.expiring_keys().take(OVERDUE_KEYS_MAX).take_while(|key| self.slot_of(key).is_none());
        let mut keys = self.uncommitted_keys();
        keys.extend(overdue);
        keys.iter().filter(|key| key.database() == database).fold(self.map.typed_keys(database.into()), |len, key| {
            (len + usize::from(self.resolve(key.as_str()).is_some()))
                .saturating_sub(self.map.counts_key(key.as_str()).into())
        })
    }

    /// The bytes of the memory budget that live data uses, and its limit. `None` without a budget.
    #[must_use]
    pub fn memory(&self) -> Option<(usize, usize)> {
        let [_, _, memory] = self.map.live_use();
        memory
    }

    /// The number of slots, for [`View::key_in`].
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.map.place_count()
    }

    /// The key that this slot stands for. Each committed key has exactly one such slot, which [`View::slot_of`]
    /// returns. It changes only when the key gets another generation. Use [`View::get`] to find out whether the key
    /// still exists in a transaction.
    #[must_use]
    pub fn key_in(&self, slot: u32) -> Option<Key<'a>> {
        let at = LwwMap::<S>::at_place(slot).filter(|at| self.map.is_shown(*at))?;
        let key = Key(Cow::Borrowed(self.map.typed_key(at)?));
        (self.map.generation_in(slot).is_none() || self.slot_of(&key) == Some(slot)).then_some(key)
    }

    /// See [`View::key_in`].
    #[must_use]
    pub fn slot_of(&self, key: &Key<'_>) -> Option<u32> {
        let root = self.map.find(Value::Text(key.as_str())).filter(|at| self.map.is_shown(*at));
        let heads = || self.map.heads(key.as_str(), Class::Head).filter(|head| self.map.is_shown(head.at));
        self.map.place_of(root.or_else(|| Some(heads().min_by_key(|head| head.id)?.at))?)
    }

    #[doc(hidden)]
    /// Visits the stored fields or members of the generation in a slot from `cursor` on, even hidden ones, until `visit`
    /// returns false. Returns the cursor at which to continue, unless none are left. A name may be visited again.
    pub fn visit_stored_names(
        &self,
        slot: u32,
        cursor: u64,
        mut visit: impl FnMut(&Key<'a>, &[u8]) -> bool,
    ) -> Option<u64> {
        let (key, id) = self.map.generation_in(slot)?;
        let (typed_key, mut stop) = (Key(Cow::Borrowed(key)), None);
        for (class, base) in [(Class::Member, 0), (Class::Field, 1 << 32)] {
            let Ok(from) = u32::try_from(cursor.saturating_sub(base)) else { continue };
            for (position, record) in self.map.parts_from(key, id, class, from) {
                let position = base + u64::from(position);
                if stop.is_some_and(|stop| stop < position) {
                    return Some(position);
                } else if !visit(&typed_key, &decode_name(name_in(record.name))) {
                    stop = Some(position);
                }
            }
        }
        None
    }

    /// The keys with entries that are not committed yet. Listings add those that exist to the keys of the slots.
    #[must_use]
    pub fn uncommitted_keys(&self) -> BTreeSet<Key<'a>> {
        let Some((overlay, was_read)) = self.overlay else { return BTreeSet::new() };
        was_read.set(true);
        overlay.entries().filter_map(|entry| Key::of_entry(Value::Text(entry.key))).collect()
    }

    /// The committed keys that have a deadline, earliest first. A key with several generations appears once for each.
    pub fn expiring_keys(&self) -> impl Iterator<Item = Key<'a>> + use<'a, S> {
        let map = self.map;
        map.expiring_anchors().filter_map(move |slot| Some(Key(Cow::Borrowed(map.typed_key(slot)?))))
    }

    /// Whether an entry of the overlay takes effect.
    fn uses(&self, entry: &Pending<'_>) -> bool {
        let wins = entry.wins(self.map);
        if let Some((_, was_read)) = self.overlay.filter(|_| wins) {
            was_read.set(true);
        }
        wins
    }

    #[inline]
    fn overlaid(&self, key: &str) -> Option<Pending<'a>> {
        self.overlay?.0.get(self.map, key).filter(|entry| self.uses(entry))
    }

    /// A value without a TTL, as the text API spells it. O(length).
    #[inline]
    pub(super) fn spelled(&self, value: Raw<'a>) -> Bytes<'a> {
        Bytes::of_value(self.map.spelled(value))
    }

    /// A head or a part of `key` in the state, unless the overlay replaces it.
    #[inline]
    pub(super) fn stored(&self, key: &str, record: Record<'a>) -> Option<Live<'a>> {
        let is_replaced = self.overlay.is_some() && self.overlaid(&spell_key(key, record.id, record.name)).is_some();
        Live::stored(record).filter(|_| !is_replaced)
    }

    /// The entry under a key of the store, even if it is hidden.
    #[inline]
    pub(super) fn live(&self, key: &str) -> Option<Live<'a>> {
        match self.overlaid(key) {
            Some(entry) => Live::pending(entry),
            None => Live::stored(self.map.record_of(Value::Text(key))?),
        }
    }

    /// The heads of a key in the classes up to `class` if `id` is `None`, otherwise a generation's parts of that class.
    #[inline]
    pub(super) fn for_each(&self, key: &str, id: Option<GenerationId>, class: Class, mut visit: impl FnMut(Live<'a>)) {
        let stored = |record| self.stored(key, record);
        match id {
            None => self.map.heads(key, class).filter_map(stored).for_each(&mut visit),
            Some(id) => self.map.parts(key, id, class).filter_map(stored).for_each(&mut visit),
        }
        self.for_each_uncommitted(key, id, class, visit);
    }

    /// The share of [`View::for_each`] that is in the overlay.
    #[inline]
    pub(super) fn for_each_uncommitted(
        &self,
        key: &str,
        id: Option<GenerationId>,
        class: Class,
        mut visit: impl FnMut(Live<'a>),
    ) {
        let first = if id.is_some() { class } else { Class::Head };
        let Some((overlay, was_read)) = self.overlay else { return };
        // A key whose only head is empty is missing because of the overlay.
        was_read.set(
            was_read.get() || id.is_none() && overlay.related(self.map, key, id, Class::EmptyHead).next().is_some(),
        );
        for class in core::iter::once(first).chain((class == Class::EmptyHead).then_some(class)) {
            let entries = overlay.related(self.map, key, id, class).filter(|entry| self.uses(entry));
            entries.filter_map(Live::pending).for_each(&mut visit);
        }
    }

    /// Whether any field has a head or an increment.
    #[inline]
    pub(super) fn may_have_field_parts(&self) -> bool {
        self.map.has_field_parts() || self.overlay.is_some_and(|(overlay, _)| overlay.has_field_parts())
    }

    /// Visits the heads and increments that the field with this spelled name has in a generation.
    #[inline]
    pub(super) fn for_each_field_part(&self, key: &str, id: GenerationId, name: &str, mut visit: impl FnMut(Live<'a>)) {
        if self.map.has_field_parts() {
            self.map.field_parts(key, id, name).filter_map(|part| self.stored(key, part)).for_each(&mut visit);
        }
        if let Some((overlay, _)) = self.overlay.filter(|(overlay, _)| overlay.has_field_parts()) {
            let entries = overlay.field_parts(self.map, key, id, name).filter(|entry| self.uses(entry));
            entries.filter_map(Live::pending).for_each(visit);
        }
    }

    /// Whether a generation has heads or increments of fields. It may also have had them before this transaction.
    pub(super) fn has_field_parts(&self, key: &str, id: GenerationId) -> bool {
        let is_uncommitted =
            |(overlay, _): (&Overlay, _)| overlay.related(self.map, key, Some(id), Class::Field).next().is_some();
        self.may_have_field_parts()
            && (self.map.parts(key, id, Class::Field).next().is_some() || self.overlay.is_some_and(is_uncommitted))
    }

    #[inline]
    fn generation(&self, key: &str, anchor: Live<'a>, id: GenerationId) -> Option<Generation> {
        let kind = if id.is_root() { Kind::String } else { Kind::of_head(anchor.value.start())? };
        let is_numeric = |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        let base = match anchor.value {
            Raw::Int(int) => Some(Decimal::integer(int)),
            Raw::Text(text) if text.iter().take(NUMBER_CHECK_BYTES).all(is_numeric) => Decimal::of_root(anchor.text()),
            Raw::Text(_) | Raw::Binary { .. } => None,
        };
        let (mut deadline_us, mut members) = match anchor.source {
            Source::Overlay { deadline_us } => (deadline_us, 0),
            Source::Stored { at, .. } if id.is_root() => (self.map.root_deadline(at, self.clock.now_us), 0),
            Source::Stored { at, .. } => self.map.deadline_and_members(at)?,
        };
        if let Some((overlay, was_read)) = self.overlay {
            let renewal = overlay.related(self.map, key, Some(id), Class::Override).find(|entry| self.uses(entry));
            deadline_us = renewal.map_or(deadline_us, |entry| entry.deadline_us);
            if let Some(added) = overlay.added_members(self.map, key, id) {
                was_read.set(true);
                members = members.saturating_add_signed(added);
            }
        }
        Some(Generation { id, kind, base, deadline_us, members })
    }

    /// Visits a key's root, and its heads in the classes up to `class`.
    #[inline]
    fn for_each_generation(&self, key: &str, root: Option<Live<'a>>, class: Class, mut visit: impl FnMut(Generation)) {
        let root = root.and_then(|root| self.generation(key, root, GenerationId::root(root.stamp_us)));
        root.into_iter().for_each(&mut visit);
        self.for_each(key, None, class, |head| self.generation(key, head, head.id).into_iter().for_each(&mut visit));
    }

    pub(super) fn is_expired(&self, generation: &Generation) -> bool {
        generation.deadline_us <= self.map.expired_us()
    }

    /// The generations of a key that pass a filter, visible or not. Those that are empty need `Class::EmptyHead`.
    #[inline]
    pub(super) fn select(
        &self,
        key: &str,
        has_root: bool,
        class: Class,
        filter: impl Fn(&Generation) -> bool,
    ) -> Vec<GenerationId> {
        let (mut ids, root) = (Vec::new(), has_root.then(|| self.live(key)).flatten());
        self.for_each_generation(key, root, class, |it| ids.extend(filter(&it).then_some(it.id)));
        ids
    }

    #[inline]
    pub(super) fn resolve(&self, key: &str) -> Option<Resolved> {
        self.resolve_with(key, self.live(key))
    }

    #[inline]
    pub(super) fn resolve_with(&self, key: &str, root: Option<Live<'a>>) -> Option<Resolved> {
        let (mut newest, mut older) = (None::<Generation>, Vec::new());
        // A renewal in the overlay can bring back a head that has expired in the state.
        self.for_each_generation(key, root, Class::ExpiredHead, |generation| {
            if !self.is_expired(&generation) && (generation.kind == Kind::String || generation.members > 0) {
                let is_older = newest.is_some_and(|newest| generation.id < newest.id);
                older.extend(if is_older { Some(generation) } else { newest.replace(generation) });
            }
        });
        let newest = newest?;
        older.sort_unstable_by_key(|generation| core::cmp::Reverse(generation.id));
        let pairs = core::iter::once(&newest).chain(&older).zip(&older);
        let is_summand = |base: Decimal| base.is_integer || self.map.is_level_2();
        let joins = |(newer, older): &(&Generation, &Generation)| {
            !newer.id.is_root()
                && older.kind == newest.kind
                && (!older.id.is_root() || older.base.is_some_and(is_summand))
        };
        let merged = pairs.take_while(joins).count();
        Some(Resolved { newest, older, merged })
    }

    /// The exact sum of a counter, and whether anything was added to a root. `None` if the string is not a number.
    pub(super) fn sum(&self, key: &str, resolved: &Resolved) -> Option<(Decimal, bool)> {
        self.sum_visiting(key, resolved, |_| ())
    }

    /// [`View::sum`], which also visits each writer's part.
    #[inline]
    pub(super) fn sum_visiting(
        &self,
        key: &str,
        resolved: &Resolved,
        mut visit: impl FnMut(Live<'a>),
    ) -> Option<(Decimal, bool)> {
        let (mut sum, mut is_counter) = (Decimal::ZERO, !resolved.newest.id.is_root());
        for generation in resolved.merged() {
            sum = sum.plus(generation.base?);
            self.for_each(key, Some(generation.id), Class::Count, |part| {
                (sum, is_counter) = (sum.plus(Decimal::of_part(part.text())), true);
                visit(part);
            });
        }
        Some((sum, is_counter))
    }
}
