//! Resolves a key's generations into its value.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::Cell;

use super::decimal::{Decimal, Total};
use super::encoding::{Bytes, HEAD, Key, OVERRIDE, Part, ROOT};
use super::overlay::{Overlay, Pending};
use crate::causality::RowId;
use crate::id::Value;
use crate::keyspace::map::{Head, NO_DEADLINE, OpenKey, PREFETCH_KEYS_MAX, Record};
use crate::keyspace::typed_entry::{BASE64_PREFIX, Class, GenerationId, Kind};
use crate::replicated::raw::Raw;
use crate::replicated::{Expiring, Location, LwwMap};
use crate::storage::Storage;

/// [`View::len`] may count expired keys beyond this many until the expiry timer has run.
const OVERDUE_KEYS_MAX: usize = 512;
/// A string is parsed as a number only if this many bytes at its start could belong to one.
const NUMBER_CHECK_BYTES: usize = 44;
/// A [draft](super::draft) expires this long after its last step.
pub(super) const DRAFT_TTL_MS: u64 = 10_000;
/// The value of a draft's override.
pub(super) const DRAFT_MARK: i64 = -1;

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
    pub(super) fn beyond_ttl_max(self, deadline_ms: Option<u64>) -> Option<i64> {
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
        row: RowId,
        arrival: u64,
    },
    Overlay,
}

impl<'a> Live<'a> {
    #[inline(always)]
    fn stored(Record { id, name, value, stamp_us, dot, number, .. }: Record<'a>) -> Option<Self> {
        Some(Self {
            stamp_us,
            id,
            name,
            value: value?.plain(),
            source: Source::Stored { row: dot.row, arrival: number },
        })
    }

    fn pending(Pending { edit, .. }: Pending<'a>) -> Option<Self> {
        Some(Self {
            stamp_us: edit.stamp_us,
            id: edit.id.generation,
            name: edit.id.name,
            value: edit.value?,
            source: Source::Overlay,
        })
    }

    /// The value, for reading a number or a type from it. A binary value has neither. O(length).
    #[inline]
    pub(super) fn text(&self) -> Value<'a> {
        self.value.as_value().unwrap_or(Value::Text(BASE64_PREFIX))
    }
}

/// Selects the generations of a key by the entry that starts them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Anchors {
    Heads,
    RootAndHeads,
}

/// A root or a head.
#[derive(Clone, Copy, Debug)]
pub(super) struct Generation {
    pub(super) id: GenerationId,
    pub(super) kind: Kind,
    pub(super) deadline_us: u64,
    pub(super) members: usize,
    /// See [`GenerationId::yields`].
    yields: bool,
    /// Whether a later root or tombstone of the key has ended it, although its head is not deleted yet.
    pub(super) is_superseded: bool,
}

impl Generation {
    #[inline(always)]
    const fn root(stamp_us: u64, deadline_us: u64) -> Self {
        let id = GenerationId::root(stamp_us);
        Self { id, kind: Kind::String, deadline_us, members: 0, yields: false, is_superseded: false }
    }

    /// The generation that a root or head of the overlay starts.
    fn pending(Pending { edit, deadline_us }: Pending<'_>) -> Option<Self> {
        let value = edit.value?;
        if edit.id.is_root() {
            return Some(Self::root(edit.stamp_us, deadline_us));
        }

        let id = edit.id.generation;
        let kind = Kind::of_head(value.start())?;
        Some(Self { id, kind, deadline_us, members: 0, yields: id.yields(edit.stamp_us), is_superseded: false })
    }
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
        (0..self.merged + 1).map(|at| if at == 0 { &self.newest } else { &self.older[at - 1] })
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
    /// The key that the transaction has opened last.
    pub(super) last_key: Option<&'a Cell<Option<Location>>>,
    pub(super) clock: Clock,
}

opaque_debug!(impl[S: Storage] View<'_, S>, "View");

impl<S: Storage> Clone for View<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: Storage> Copy for View<'_, S> {}

impl<'a, S: Storage> View<'a, S> {
    #[inline]
    pub(crate) fn new(map: &'a LwwMap<S>, overlay: Option<(&'a Overlay, &'a Cell<bool>)>, clock: Clock) -> Self {
        Self { map, overlay: overlay.filter(|(overlay, _)| !overlay.is_empty()), last_key: None, clock }
    }

    /// Looks up a key, unless the transaction has just done so. The map does not change during a transaction.
    #[inline(always)]
    pub(crate) fn open<'k>(&self, text: &'k str) -> OpenKey<'k> {
        OpenKey { text, location: Self::locate(self.map, self.last_key, text) }
    }

    fn locate(map: &LwwMap<S>, last_key: Option<&Cell<Option<Location>>>, text: &str) -> Location {
        if let Some(last) = last_key.and_then(Cell::get)
            && map.is_at(&last, text)
        {
            return last;
        }

        let location = map.open(text).location;
        if let Some(last_key) = last_key {
            last_key.set(Some(location));
        }
        location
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

    /// [`View::prefetch`] for names in one database. ASCII names in database 0 need no conversion.
    pub fn prefetch_names<'k>(&self, database: u8, names: impl Iterator<Item = &'k [u8]>, writes: bool) {
        let hash = |name: &[u8]| {
            if database == 0 && name.is_ascii() {
                self.map.secret_hash_bytes(name)
            } else {
                self.map.secret_hash(Value::Text(Key::new(database, name).as_str()))
            }
        };
        let hashes: heapless::Vec<_, PREFETCH_KEYS_MAX> = names.take(PREFETCH_KEYS_MAX).map(hash).collect();
        self.map.prefetch(&hashes, writes);
    }

    /// The number of keys in a database. O(1), plus O(uncommitted entries) in a transaction.
    #[must_use]
    pub fn len(&self, database: u8) -> usize {
        // The stored count is corrected for the overlay, and for keys that the expiry timer has not hidden yet.
        let overdue = self.expiring_keys().take(OVERDUE_KEYS_MAX).take_while(|key| self.slot_of(key).is_none());
        let mut keys = self.uncommitted_keys();
        keys.extend(overdue);

        let mut len = self.map.typed_keys(database.into());
        for key in keys.iter().filter(|key| key.database() == database) {
            let exists = self.resolve(&self.open(key.as_str())).is_some();
            let is_counted = self.map.counts_key(key.as_str());
            len = (len + usize::from(exists)).saturating_sub(is_counted.into());
        }
        len
    }

    /// The bytes of the memory budget that live data uses, and its limit. `None` without a budget.
    #[must_use]
    pub fn memory(&self) -> Option<(usize, usize)> {
        self.map.live_fill().memory_bytes.map(|fill| (fill.used, fill.limit))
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
        let is_root = self.map.generation_in(slot).is_none();
        (is_root || self.slot_of(&key) == Some(slot)).then_some(key)
    }

    /// See [`View::key_in`].
    #[must_use]
    pub fn slot_of(&self, key: &Key<'_>) -> Option<u32> {
        let key = self.open(key.as_str());
        let mut oldest = None;
        self.map.for_each_head(&key, Class::Head, |head| {
            let is_shown = self.map.is_shown(head.at) && !self.is_draft(&key, head.id, head.deadline_us);
            if is_shown && oldest.is_none_or(|(id, _)| head.id < id) {
                oldest = Some((head.id, head.at));
            }
        });

        let root = key.location.root.filter(|at| self.map.is_shown(*at));
        let oldest_head = oldest.map(|(_, at)| at);
        self.map.place_of(root.or(oldest_head)?)
    }

    /// The keys with entries that are not committed yet. Listings add those that exist to the keys of the slots.
    #[must_use]
    pub fn uncommitted_keys(&self) -> BTreeSet<Key<'a>> {
        let Some((overlay, was_read)) = self.overlay else { return BTreeSet::new() };
        was_read.set(true);
        overlay.ids().filter_map(|id| Key::of_entry(id.key)).collect()
    }

    /// The committed keys that have a deadline, earliest first. A key with several generations appears once for each.
    pub fn expiring_keys(&self) -> impl Iterator<Item = Key<'a>> + use<'a, S> {
        let map = self.map;
        map.expiring_anchors().filter_map(move |slot| Some(Key(Cow::Borrowed(map.typed_key(slot)?))))
    }

    /// Returns whether an entry of the overlay takes effect. If so, records that the result depends on the overlay.
    fn try_use(&self, entry: &Pending<'_>) -> bool {
        let wins = entry.wins(self.map);
        if wins && let Some((_, was_read)) = self.overlay {
            was_read.set(true);
        }
        wins
    }

    /// The overlay's version of an entry, if it takes effect.
    #[inline(always)]
    fn overlaid(&self, key: &OpenKey<'_>, part: Part<'_>) -> Option<Pending<'a>> {
        let (overlay, _) = self.overlay?;
        let entry = overlay.get(key, part)?;
        let is_used = self.try_use(&entry);
        is_used.then_some(entry)
    }

    /// A value without a TTL, as the text API encodes it. O(length).
    #[inline]
    pub(super) fn text_form(&self, value: Raw<'a>) -> Bytes<'a> {
        Bytes::of_value(self.map.keyspace_text_form(value))
    }

    /// A part of `key` in the state, unless the overlay replaces it.
    #[inline(always)]
    pub(super) fn stored(&self, key: &OpenKey<'_>, record: Record<'a>) -> Option<Live<'a>> {
        if self.overlaid(key, (record.id, record.name)).is_some() { None } else { Live::stored(record) }
    }

    /// An entry of a key, even if it is hidden.
    #[inline(always)]
    pub(super) fn live(&self, key: &OpenKey<'_>, part: Part<'_>) -> Option<Live<'a>> {
        if let Some(entry) = self.overlaid(key, part) {
            return Live::pending(entry);
        }
        let id = key.entry(part);
        Live::stored(self.map.keyspace_record_at(&id, &self.map.cursor(key.location, &id))?)
    }

    /// Visits a generation's parts of one class.
    #[inline(always)]
    pub(super) fn for_each(&self, key: &OpenKey<'_>, id: GenerationId, class: Class, mut visit: impl FnMut(Live<'a>)) {
        if let Some(parts) = self.map.parts(key, id, class) {
            for part in parts {
                if let Some(live) = self.stored(key, part) {
                    visit(live);
                }
            }
        }
        if self.overlay.is_some() {
            self.uncommitted_parts(key, id, class).for_each(visit);
        }
    }

    /// The share of [`View::for_each`] that is in the overlay.
    pub(super) fn uncommitted_parts(
        &self,
        key: &OpenKey<'_>,
        id: GenerationId,
        class: Class,
    ) -> impl Iterator<Item = Live<'a>> {
        self.uncommitted(key, id, class).filter_map(Live::pending)
    }

    /// The entries of [`Overlay::related`] that take effect.
    #[inline]
    fn uncommitted(&self, key: &OpenKey<'_>, id: GenerationId, class: Class) -> impl Iterator<Item = Pending<'a>> {
        let mut related = self.overlay.map(|(overlay, _)| overlay.related(key, id, class));
        core::iter::from_fn(move || related.as_mut()?.find(|entry| self.try_use(entry)))
    }

    /// Whether any field has a head or an increment.
    #[inline]
    pub(super) fn may_have_field_parts(&self) -> bool {
        self.map.has_field_parts() || self.overlay.is_some_and(|(overlay, _)| overlay.has_field_parts())
    }

    /// Visits the heads and increments of a field, which is given by its generation and its encoded name.
    #[inline]
    pub(super) fn for_each_field_part(&self, key: &OpenKey<'_>, field: Part<'_>, mut visit: impl FnMut(Live<'a>)) {
        let (id, name) = field;
        if self.map.has_field_parts()
            && let Some(generation) = self.map.generation_of(key, id)
            && let Some(parts) = self.map.field_parts(generation, name)
        {
            parts.filter_map(|part| self.stored(key, part)).for_each(&mut visit);
        }

        if let Some((overlay, _)) = self.overlay.filter(|(overlay, _)| overlay.has_field_parts()) {
            overlay.for_each_field_part(key, field, |entry| {
                let is_used = self.try_use(&entry);
                if is_used && let Some(live) = Live::pending(entry) {
                    visit(live);
                }
            });
        }
    }

    /// Whether a generation has parts of a class. It may also have had them before this transaction.
    #[inline]
    pub(super) fn has_parts(&self, key: &OpenKey<'_>, id: GenerationId, class: Class) -> bool {
        self.map.has_parts(key, id, class)
            || self.overlay.is_some_and(|(overlay, _)| overlay.related(key, id, class).next().is_some())
    }

    /// Visits a key's stored generations. Of the heads, it visits those in the classes up to `class`.
    #[inline(always)]
    fn for_each_stored(&self, key: &OpenKey<'_>, anchors: Anchors, class: Class, mut visit: impl FnMut(Generation)) {
        if anchors == Anchors::RootAndHeads
            && let Some(at) = key.location.root
            && let Some(stamp_us) = self.map.value_stamp_us(at)
        {
            let deadline_us = self.map.root_deadline(at, self.clock.now_us);
            visit(Generation::root(stamp_us, deadline_us));
        }

        self.map.for_each_head(key, class, |Head { id, kind, deadline_us, members, yields, is_superseded, .. }| {
            visit(Generation { id, kind, deadline_us, members, yields, is_superseded });
        });
    }

    /// Like [`View::for_each_stored`], with the changes of the overlay.
    #[inline(never)]
    fn for_each_overlaid(&self, key: &OpenKey<'_>, anchors: Anchors, class: Class, visit: &mut dyn FnMut(Generation)) {
        let Some((overlay, was_read)) = self.overlay else { return };

        // The overlay can change the deadline and the size of any generation. The map cannot flag one as superseded
        // while either its head or the key's root is still in the overlay.
        let mut visit = |mut generation: Generation| {
            if generation.yields && generation.id.stamp_us < self.root_stamp_us(key) {
                generation.is_superseded = true;
            }
            if let Some(renewal) = self.uncommitted(key, generation.id, Class::Override).next() {
                generation.deadline_us = renewal.deadline_us;
            }
            if let Some(added) = overlay.added_members(key, generation.id) {
                was_read.set(true);
                generation.members = generation.members.saturating_add_signed(added);
            }
            visit(generation);
        };

        let root = if anchors == Anchors::RootAndHeads { self.overlaid(key, ROOT) } else { None };
        if let Some(generation) = root.and_then(Generation::pending) {
            visit(generation);
        }

        // A stored root or head counts unless the overlay replaces it.
        let stored_anchors = if root.is_some() { Anchors::Heads } else { anchors };
        self.for_each_stored(key, stored_anchors, class, |stored| {
            if stored.id.is_root() || self.overlaid(key, (stored.id, HEAD)).is_none() {
                visit(stored);
            }
        });

        self.uncommitted(key, GenerationId::NONE, Class::Head).filter_map(Generation::pending).for_each(&mut visit);
        if overlay.related(key, GenerationId::NONE, Class::EmptyHead).next().is_some() {
            // A key whose only head is empty is missing because of the overlay.
            was_read.set(true);
            if class == Class::EmptyHead {
                self.uncommitted(key, GenerationId::NONE, class).filter_map(Generation::pending).for_each(visit);
            }
        }
    }

    /// The timestamp of a key's root or tombstone; 0 if it has neither.
    fn root_stamp_us(&self, key: &OpenKey<'_>) -> u64 {
        match self.overlaid(key, ROOT) {
            Some(root) => root.edit.stamp_us,
            None => key.location.root.and_then(|at| self.map.record(at)).map_or(0, |root| root.stamp_us),
        }
    }

    #[inline(always)]
    fn for_each_generation(
        &self,
        key: &OpenKey<'_>,
        anchors: Anchors,
        class: Class,
        mut visit: impl FnMut(Generation),
    ) {
        if self.overlay.is_some() {
            self.for_each_overlaid(key, anchors, class, &mut visit);
        } else {
            self.for_each_stored(key, anchors, class, visit);
        }
    }

    pub(super) fn is_expired(&self, generation: &Generation) -> bool {
        generation.deadline_us <= self.map.expired_us()
    }

    #[inline]
    pub(super) fn is_draft(&self, key: &OpenKey<'_>, id: GenerationId, deadline_us: u64) -> bool {
        // Most collections are ruled out without a lookup.
        let expires_soon = deadline_us.saturating_sub(self.map.keyspace_now_us()) <= 2 * DRAFT_TTL_MS * 1_000;
        expires_soon
            && self.live(key, (id, OVERRIDE)).is_some_and(|renewal| matches!(renewal.value, Raw::Int(DRAFT_MARK)))
    }

    /// The generations of a key that pass a filter, visible or not. Those that are empty need `Class::EmptyHead`.
    #[inline]
    pub(super) fn select(
        &self,
        key: &OpenKey<'_>,
        anchors: Anchors,
        class: Class,
        filter: impl Fn(&Generation) -> bool,
    ) -> Vec<GenerationId> {
        let mut ids = Vec::new();
        self.for_each_generation(key, anchors, class, |generation| {
            if filter(&generation) {
                ids.push(generation.id);
            }
        });
        ids
    }

    /// The visible generations of a key; `None` if the key does not exist.
    pub(super) fn resolve(&self, key: &OpenKey<'_>) -> Option<Resolved> {
        let mut first = None;
        let mut older = Vec::new();

        // A renewal in the overlay can bring back a head that has expired in the state.
        self.for_each_generation(key, Anchors::RootAndHeads, Class::ExpiredHead, |generation| {
            let has_members = || generation.members > 0 && !self.is_draft(key, generation.id, generation.deadline_us);
            let has_ended = generation.is_superseded || self.is_expired(&generation);
            let is_visible = !has_ended && (generation.kind == Kind::String || has_members());
            if !is_visible {
                return;
            }
            if first.is_none() {
                first = Some(generation);
            } else {
                older.push(generation);
            }
        });

        let newest = first?;
        Some(if older.is_empty() { Resolved { newest, older, merged: 0 } } else { self.merge(key, newest, older) })
    }

    /// Applies rule 2 of the [module](super) to several visible generations.
    #[cold]
    fn merge(&self, key: &OpenKey<'_>, first: Generation, mut older: Vec<Generation>) -> Resolved {
        older.push(first);
        older.sort_unstable_by_key(|generation| core::cmp::Reverse(generation.id));
        let newest = older.remove(0);

        let pairs = core::iter::once(&newest).chain(&older).zip(&older);
        let joins = |(newer, older): &(&Generation, &Generation)| {
            !newer.id.is_root()
                && older.kind == newest.kind
                && (!older.id.is_root() || self.base(key, older.id).is_some())
        };
        let merged = pairs.take_while(joins).count();
        Resolved { newest, older, merged }
    }

    /// The number in a root or head.
    #[inline]
    fn base(&self, key: &OpenKey<'_>, id: GenerationId) -> Option<Decimal> {
        let anchor = self.live(key, if id.is_root() { ROOT } else { (id, HEAD) })?;
        let is_numeric = |byte: &u8| matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
        match anchor.value {
            Raw::Int(int) => Some(Decimal::integer(int)),
            Raw::Text(text) if text.iter().take(NUMBER_CHECK_BYTES).all(is_numeric) => Decimal::of_root(anchor.text()),
            Raw::Text(_) | Raw::Binary { .. } => None,
        }
    }

    /// The exact sum of a counter. `None` if the string is not a number.
    pub(super) fn sum(&self, key: &OpenKey<'_>, resolved: &Resolved) -> Option<Total> {
        self.sum_visiting(key, resolved, |_, _| ())
    }

    /// [`View::sum`], which also visits each writer's part and its total.
    #[inline(always)]
    pub(super) fn sum_visiting(
        &self,
        key: &OpenKey<'_>,
        resolved: &Resolved,
        mut visit: impl FnMut(&Live<'a>, Decimal),
    ) -> Option<Total> {
        let mut sum = Decimal::ZERO;
        let mut is_counter = !resolved.newest.id.is_root();
        for generation in resolved.merged() {
            sum = sum.plus(self.base(key, generation.id)?);
            self.for_each(key, generation.id, Class::Count, |part| {
                let total = Decimal::of_part(part.text());
                sum = sum.plus(total);
                is_counter = true;
                visit(&part, total);
            });
        }
        Some(Total { sum, is_counter })
    }
}
