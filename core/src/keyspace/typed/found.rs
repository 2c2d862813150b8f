//! Reads the value of a key that exists.

extern crate alloc;

use alloc::borrow::Cow;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::decimal::{Decimal, Total};
use super::encoding::{Bytes, Key, Name, ROOT, decode_name};
use super::score::score_in;
use super::view::{Generation, Live, Resolved, Source, View};
use crate::keyspace::map::{NO_DEADLINE, OpenKey};
use crate::keyspace::typed_entry::{Class, GenerationId, Kind, is_member, name_in, scan_position};
use crate::replicated::raw::Raw;
use crate::storage::Storage;

/// A collection up to this size is listed in the order in which its members arrived, and scanned in one page unless its
/// strings exceed [`SMALL_BYTES`].
const SMALL_MEMBERS: usize = 128;
const SMALL_BYTES: usize = 32 << 10;
/// A page of a scan ends when a generation has contributed this many members, or bytes of strings.
const PAGE_MEMBERS_MAX: usize = 4_096;
const PAGE_BYTES: usize = 1 << 20;
/// Above all scan positions.
const END: u64 = 1 << 32;

/// The scan positions in `from..end`. A member's position is a hash of its name.
#[derive(Clone, Copy)]
pub(super) struct Page {
    from: u32,
    end: u64,
}

impl Page {
    const ALL: Self = Self { from: 0, end: END };

    /// Where the next page starts; `None` after the last.
    #[inline]
    pub(super) fn next_start(self) -> Option<u32> {
        u32::try_from(self.end).ok()
    }

    /// [`Page::next_start`] for a client, which expects 0 after the last page.
    #[inline]
    fn next_cursor(self) -> u64 {
        self.end % END
    }
}

impl<'a, S: Storage> View<'a, S> {
    /// Looks up a key. O(log keys).
    #[must_use]
    #[inline]
    pub fn get<'k>(&self, key: &'k Key<'_>) -> Option<Found<'a, 'k, S>> {
        self.found(key.as_str())
    }

    #[inline]
    pub(crate) fn found<'k>(&self, key: &'k str) -> Option<Found<'a, 'k, S>> {
        let key = self.open(key);
        Some(Found { view: *self, key, resolved: self.resolve(&key)? })
    }
}

/// A key that exists.
pub struct Found<'a, 'k, S: Storage> {
    view: View<'a, S>,
    key: OpenKey<'k>,
    resolved: Resolved,
}

opaque_debug!(impl[S: Storage] Found<'_, '_, S>, "Found");

#[allow(clippy::len_without_is_empty, reason = "an empty hash or set does not exist")]
impl<'a, S: Storage> Found<'a, '_, S> {
    /// The data type.
    #[must_use]
    pub fn kind(&self) -> Kind {
        self.resolved.newest.kind
    }

    /// The timestamp at which the key was set or created, in microseconds.
    #[must_use]
    pub fn stamp_us(&self) -> u64 {
        self.resolved.newest.id.stamp_us
    }

    /// Like [`Found::stamp_us`], but the earliest timestamp if the value unites several that were created concurrently.
    #[must_use]
    pub fn earliest_stamp_us(&self) -> u64 {
        self.resolved.merged().last().unwrap_or(&self.resolved.newest).id.stamp_us
    }

    /// The timestamp and the writer of each generation that is part of the value. While they stay the same, a field or
    /// member changes only with an event of its own.
    pub fn generations(&self) -> impl Iterator<Item = (u64, u64)> {
        self.resolved.merged().map(|generation| (generation.id.stamp_us, generation.id.writer))
    }

    /// When the key expires, in milliseconds since 1970. It is never in the past. With the plain map, which has no
    /// deadlines, the whole TTL is assumed to remain.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        let mut latest_ms = 0;
        for generation in self.resolved.merged() {
            latest_ms = latest_ms.max(self.deadline_ms_of(generation)?);
        }
        Some(latest_ms)
    }

    #[inline]
    fn deadline_ms_of(&self, generation: &Generation) -> Option<u64> {
        let clock = self.view.clock;
        if generation.deadline_us != NO_DEADLINE {
            return Some(clock.unix_ms(generation.deadline_us.max(clock.now_us)));
        }

        // A deadline beyond the longest TTL is the value of the override.
        let mut distant_ms = 0;
        self.view.for_each(&self.key, generation.id, Class::Override, |renewal| {
            distant_ms = Decimal::of_part(renewal.text()).whole;
        });
        u64::try_from(distant_ms).ok().filter(|distant_ms| *distant_ms > 0)
    }

    /// The milliseconds until the key expires.
    #[must_use]
    pub fn remaining_ms(&self) -> Option<u64> {
        Some(self.deadline_ms()?.saturating_sub(self.view.now_ms()))
    }

    /// The value of a string or counter; `None` for other types. An integer counter saturates at the limits of `i64`.
    #[must_use]
    #[inline]
    pub fn string(&self) -> Option<Bytes<'a>> {
        self.raw_string().map(|value| self.view.text_form(value))
    }

    /// The bytes of [`Found::string`]. This is faster for a binary value, which it does not convert.
    #[must_use]
    #[inline]
    pub fn string_bytes(&self) -> Option<Cow<'a, [u8]>> {
        self.raw_string().map(Raw::to_bytes)
    }

    #[inline]
    pub(crate) fn raw_string(&self) -> Option<Raw<'a>> {
        if self.kind() != Kind::String {
            return None;
        }

        let Self { view, key, resolved } = self;
        let id = resolved.newest.id;
        let may_be_counter = !id.is_root() || view.has_parts(key, id, Class::Count);
        if may_be_counter && let Some(Total { sum, is_counter: true }) = view.sum(key, resolved) {
            return Some(sum.to_raw(view.map));
        }
        view.live(key, ROOT).map(|root| root.value)
    }

    /// Whether [`Found::string`] would return base64. Does not read a long value.
    #[must_use]
    pub fn is_binary(&self) -> bool {
        self.raw_string().is_some_and(Raw::is_base64)
    }

    /// The length in bytes of [`Found::string`], or 0 for other types. Does not read a long value.
    #[must_use]
    pub fn string_len(&self) -> usize {
        self.string_bytes().map_or(0, |bytes| bytes.len())
    }

    /// What the key's committed entries count in each field of [`LwwMap::live_fill`](crate::LwwMap::live_fill). O(1).
    #[must_use]
    pub fn charges(&self) -> [usize; 3] {
        let all = self.resolved.merged().flat_map(|generation| self.view.map.charges_of(&self.key, generation.id));
        all.fold([0; 3], |sum, charges| core::array::from_fn(|at| sum[at] + charges[at]))
    }

    /// The exact value of a counter.
    pub(crate) fn sum(&self) -> Option<i128> {
        self.view.sum(&self.key, &self.resolved).map(|total| total.sum.whole)
    }

    /// Whether [`Found::string`] is a sum, and not the value of the root.
    pub(crate) fn is_counter(&self) -> bool {
        self.view.sum(&self.key, &self.resolved).is_some_and(|total| total.is_counter)
    }

    /// The number of fields or members. O(1), or O(members) if the key was created concurrently on several nodes or
    /// has field counters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.known_len().unwrap_or_else(|| self.pages().map(|page| self.members_in(page).len()).sum())
    }

    /// [`Found::len`], if no member can have several entries.
    pub(super) fn known_len(&self) -> Option<usize> {
        (self.resolved.merged == 0 && !self.has_counters()).then_some(self.resolved.newest.members)
    }

    fn has_counters(&self) -> bool {
        self.view.may_have_field_parts()
            && self.resolved.merged().any(|generation| self.view.has_parts(&self.key, generation.id, Class::Field))
    }

    /// An upper bound on [`Found::len`], which is exact unless the key or a field was created concurrently. O(1).
    #[must_use]
    pub fn len_at_most(&self) -> usize {
        self.resolved.merged().map(|generation| generation.members).sum()
    }

    /// The value of a field of a hash. For a member of a set it is empty, and of a sorted set the score.
    #[must_use]
    pub fn field(&self, name: &[u8]) -> Option<Bytes<'a>> {
        self.raw_field(name).map(|value| self.view.text_form(value))
    }

    /// The bytes of [`Found::field`]. This is faster for a binary value, which it does not convert.
    #[must_use]
    pub fn field_bytes(&self, name: &[u8]) -> Option<Cow<'a, [u8]>> {
        self.raw_field(name).map(Raw::to_bytes)
    }

    fn raw_field(&self, name: &[u8]) -> Option<Raw<'a>> {
        self.view.field(&self.key, &self.resolved, &Name::of(name)).map(|field| field.value(self.kind()))
    }

    /// The score of a member of a sorted set, or 0 for a field or member of another type. It is never NaN.
    #[must_use]
    pub fn score(&self, name: &[u8]) -> Option<f64> {
        let field = self.view.field(&self.key, &self.resolved, &Name::of(name))?;
        Some(if self.kind() == Kind::SortedSet { field.score() } else { 0.0 })
    }

    /// All names with their [scores](Found::score), in no particular order.
    #[must_use]
    pub fn scores(&self) -> Vec<(Bytes<'a>, f64)> {
        self.iter_scores().collect()
    }

    /// [`Found::scores`] in bounded memory.
    pub fn iter_scores(&self) -> impl Iterator<Item = (Bytes<'a>, f64)> {
        self.pages().flat_map(|page| self.scores_in(page))
    }

    pub(super) fn scores_in(&self, page: Page) -> Vec<(Bytes<'a>, f64)> {
        let has_scores = self.kind() == Kind::SortedSet;
        let has_counters = self.has_counters();
        let score = |live: &Live<'a>| {
            if !has_scores {
                0.0
            } else if has_counters {
                self.score(&self.name_of(live).to_bytes()).unwrap_or(0.0)
            } else {
                let score = score_in(live.text());
                if score.is_nan() { 0.0 } else { score }
            }
        };

        self.members_in(page).iter().map(|live| (self.name_of(live), score(live))).collect()
    }

    /// Whether a field or member exists. Does not read its value.
    #[must_use]
    pub fn contains(&self, name: &[u8]) -> bool {
        let name = Name::of(name);
        let has_root =
            self.resolved.merged().any(|generation| self.view.live(&self.key, (generation.id, &name)).is_some());
        has_root || (self.view.may_have_field_parts() && self.view.field(&self.key, &self.resolved, &name).is_some())
    }

    /// The names and values of all fields or members, in no particular order.
    #[must_use]
    pub fn fields(&self) -> Vec<(Bytes<'a>, Bytes<'a>)> {
        self.fields_in(Page::ALL).map(|field| self.text_form(field)).collect()
    }

    /// The bytes of [`Found::fields`], in bounded memory. This is faster, because it converts no value.
    pub fn iter_fields(&self) -> impl Iterator<Item = [Cow<'a, [u8]>; 2]> {
        let fields = self.pages().flat_map(|page| self.fields_in(page));
        fields.map(|(name, value)| [decode_name(name), value.to_bytes()])
    }

    /// Ranges of scan positions that cover the collection.
    fn pages(&self) -> impl Iterator<Item = Page> {
        core::iter::successors(Some(self.large_page(0)), |page| Some(self.large_page(page.next_start()?)))
    }

    /// The scan positions from `from` on that have about [`PAGE_MEMBERS_MAX`] members, because positions are hashes.
    pub(super) fn large_page(&self, from: u32) -> Page {
        let pages = self.len_at_most().div_ceil(PAGE_MEMBERS_MAX).max(1);
        Page { from, end: END.min(u64::from(from) + END.div_ceil(pages as u64)) }
    }

    fn text_form(&self, (name, value): (&'a [u8], Raw<'a>)) -> (Bytes<'a>, Bytes<'a>) {
        (Bytes::of_name(core::str::from_utf8(name).unwrap_or("")), self.view.text_form(value))
    }

    /// A page of about `count` fields or members from `cursor` on, and the cursor of the next page, which is 0 after
    /// the last. A scan starts at 0, and returns each member that exists throughout exactly once, even if it continues
    /// on another node. O(log keys + `count`), plus O(uncommitted members) in a transaction.
    #[must_use]
    pub fn scan(&self, cursor: u64, count: usize) -> (Vec<(Bytes<'a>, Bytes<'a>)>, u64) {
        let page = self.page(cursor, count);
        let fields = self.fields_in(page).map(|field| self.text_form(field));
        (fields.collect(), page.next_cursor())
    }

    /// The bytes of [`Found::scan`]. This is faster, because it converts no value.
    #[must_use]
    pub fn scan_bytes(&self, cursor: u64, count: usize) -> (Vec<[Cow<'a, [u8]>; 2]>, u64) {
        let page = self.page(cursor, count);
        let fields = self.fields_in(page).map(|(name, value)| [decode_name(name), value.to_bytes()]);
        (fields.collect(), page.next_cursor())
    }

    /// Like [`Found::scan`], with the [scores](Found::score) in place of the values.
    #[must_use]
    pub fn scan_scores(&self, cursor: u64, count: usize) -> (Vec<(Bytes<'a>, f64)>, u64) {
        let page = self.page(cursor, count);
        (self.scores_in(page), page.next_cursor())
    }

    /// The page of a scan that starts at `cursor`. It is empty for an invalid cursor.
    fn page(&self, cursor: u64, count: usize) -> Page {
        let Ok(from) = u32::try_from(cursor) else { return Page { from: 0, end: 0 } };
        let mut end = END;
        for generation in self.resolved.merged() {
            for class in [Class::Member, Class::Field] {
                end = end.min(self.page_end(generation.id, class, from, count));
            }
        }
        Page { from, end }
    }

    /// The scan position before which the stored parts of one generation and class fill a page.
    fn page_end(&self, id: GenerationId, class: Class, from: u32, count: usize) -> u64 {
        let is_small = self.len_at_most() <= SMALL_MEMBERS;
        let mut bytes = 0;
        let mut previous = None;
        for (members, (position, part)) in self.view.map.parts_from(&self.key, id, class, from).enumerate() {
            let has_count = members >= count.min(PAGE_MEMBERS_MAX) && (!is_small || bytes >= SMALL_BYTES);
            let is_full = has_count || bytes >= PAGE_BYTES;
            // A cursor cannot point between two members with the same position.
            if is_full && previous.is_some_and(|previous| previous < position) {
                return position.into();
            }

            bytes += part.name.len() + part.value.map_or(0, Raw::len);
            previous = Some(position);
        }
        END
    }

    /// The encoded names and the values of the fields or members of a page.
    fn fields_in(&self, page: Page) -> impl Iterator<Item = (&'a [u8], Raw<'a>)> {
        let has_counters = self.has_counters();
        self.members_in(page).into_iter().map(move |live| {
            let name = name_in(live.name);
            let with_increments = if has_counters { self.raw_field(&decode_name(name)) } else { None };
            (name, with_increments.unwrap_or(live.value))
        })
    }

    fn name_of(&self, live: &Live<'a>) -> Bytes<'a> {
        Bytes::of_name(core::str::from_utf8(name_in(live.name)).unwrap_or(""))
    }

    /// The newest root or head of each field or member of a page.
    fn members_in(&self, Page { from, end }: Page) -> Vec<Live<'a>> {
        let view = &self.view;
        let has_counters = self.has_counters();
        let is_small_and_whole = from == 0 && end == END && self.len_at_most() <= SMALL_MEMBERS;
        let is_within = |live: &Live<'a>| (from.into()..end).contains(&u64::from(scan_position(name_in(live.name))));

        let mut members = Vec::with_capacity(self.len_at_most().min(SMALL_MEMBERS));
        for generation in self.resolved.merged() {
            for class in core::iter::once(Class::Member).chain(has_counters.then_some(Class::Field)) {
                if is_small_and_whole {
                    view.for_each(&self.key, generation.id, class, |live| members.push(live));
                    continue;
                }

                let stored = view.map.parts_from(&self.key, generation.id, class, from);
                let stored = stored.take_while(|(position, _)| u64::from(*position) < end);
                members.extend(stored.filter_map(|(_, part)| view.stored(&self.key, part)));
                members.extend(view.uncommitted_parts(&self.key, generation.id, class).filter(is_within));
            }
        }

        // Increments are not members, and a member can have several roots and heads.
        if has_counters {
            members.retain(|live| is_member(live.name));
        }
        if self.resolved.merged > 0 || has_counters {
            members = newest_by_name(members);
        }

        if self.resolved.merged == 0 && members.len() <= SMALL_MEMBERS {
            members.sort_by_key(|live| match live.source {
                Source::Stored { arrival, .. } => arrival,
                Source::Overlay => u64::MAX,
            });
        }
        members
    }
}

fn newest_by_name(members: Vec<Live<'_>>) -> Vec<Live<'_>> {
    let mut newest = BTreeMap::new();
    for live in members {
        let known = newest.entry(name_in(live.name)).or_insert(live);
        if live.stamp_us > known.stamp_us {
            *known = live;
        }
    }
    newest.into_values().collect()
}
