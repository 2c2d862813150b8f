//! Finds generations and their entries.

extern crate alloc;

use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Included};
use core::ops::RangeInclusive;

use super::generation::{Flag, Generation, Listing};
use super::record::{Frame, Record, TAG_MASK, frames};
use super::{FURTHER, Packed, first_page, page_of};
use crate::replicated::map::prefetch::{CACHE_LINE_BYTES, load};
use crate::replicated::typed_entry::{Class, GenerationId, name_in, scan_position};
use crate::storage::{Index as _, Texts};

/// The *order* of a record decides its page. From the top it has this bit, four bits for the class, the scan position,
/// and a secret hash, because clients can choose names with the same scan position. Tombstones come last, so that they
/// do not slow down the search for values.
const TOMBSTONE: u64 = 1 << 63;
const SECRET_BITS: u32 = 27;

/// The lowest order of the values with this class and scan position.
const fn order_from(class: Class, position: u32) -> u64 {
    ((class as u64) << 32 | position as u64) << SECRET_BITS
}

/// Read access to the packed entries.
pub(crate) struct Reader<'a, T: Texts> {
    pub(in crate::replicated::map) packed: &'a Packed<T::Handle>,
    pub(in crate::replicated::map) texts: &'a T,
}

impl<T: Texts> Clone for Reader<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T: Texts> Copy for Reader<'_, T> {}

impl<'a, T: Texts> Reader<'a, T> {
    #[inline]
    pub(crate) fn generation(self, generation: u32) -> Option<&'a Generation<T::Handle>> {
        self.packed.generation(generation)
    }

    /// The generation of a packed entry.
    #[inline]
    pub(crate) fn generation_at(self, at: u32) -> Option<&'a Generation<T::Handle>> {
        self.generation(self.packed.generation_of(at)?)
    }

    /// The typed key of a generation.
    #[inline]
    pub(crate) fn key(self, generation: &'a Generation<T::Handle>) -> &'a [u8] {
        let page = generation.page.as_ref().map(|page| self.texts.bytes(page));
        page.and_then(|page| page.get(..generation.key_len as usize)).unwrap_or(&[])
    }

    /// The bytes of a page, and the offset of its first record.
    #[inline]
    pub(super) fn page(self, page: u32) -> (&'a [u8], usize) {
        let first = self.generation_at(page).filter(|_| page & FURTHER == 0);
        (self.packed.handle(page).map_or(&[], |it| self.texts.bytes(it)), first.map_or(0, |it| it.key_len as usize))
    }

    #[inline]
    pub(super) fn frames(self, page: u32) -> impl Iterator<Item = Frame<'a>> {
        let (bytes, start) = self.page(page);
        frames(bytes, start)
    }

    /// The entry with this number.
    #[inline]
    pub(crate) fn record(self, at: u32) -> Option<Record<'a>> {
        let frame = self.frames(page_of(at)).find(|frame| frame.tag() == at & TAG_MASK)?;
        Some(frame.decode(page_of(at), self.generation_at(at)?.id()))
    }

    /// The generations of a key that are listed by key.
    #[inline]
    pub(crate) fn listed(self, key: &[u8]) -> impl Iterator<Item = (u32, &'a Generation<T::Handle>)> {
        let hash = if self.packed.is_empty() { 0 } else { self.packed.key_hash(key) };
        self.matching(key, self.packed.index.matches(hash)).filter(|(_, it)| it.listing() == Listing::ByKey)
    }

    /// The generations of a key that are empty hashes or sets.
    #[inline]
    pub(crate) fn empty(self, key: &[u8]) -> impl Iterator<Item = (u32, &'a Generation<T::Handle>)> {
        let hash = (!self.packed.empty.is_empty()).then(|| self.packed.key_hash(key));
        let listed = hash.into_iter().flat_map(move |hash| self.packed.empty.range((hash, 0)..=(hash, u32::MAX)));
        self.matching(key, listed.map(|(_, generation)| *generation))
    }

    #[inline]
    fn matching(
        self,
        key: &[u8],
        generations: impl Iterator<Item = u32>,
    ) -> impl Iterator<Item = (u32, &'a Generation<T::Handle>)> {
        generations.filter_map(move |at| Some((at, self.generation(at).filter(|it| self.key(it) == key)?)))
    }

    /// Finds a generation that is not listed by key.
    #[inline]
    pub(crate) fn unlisted(self, key: &[u8], id: GenerationId) -> Option<u32> {
        let hash = (self.packed.unlisted > 0).then(|| Packed::<T::Handle>::id_hash(self.packed.key_hash(key), id))?;
        let is_it = |it: &Generation<_>| it.id() == id && it.listing() != Listing::ByKey;
        self.matching(key, self.packed.index.matches(hash)).find(|(_, it)| is_it(it)).map(|(at, _)| at)
    }

    #[inline]
    pub(crate) fn find(self, key: &[u8], id: GenerationId) -> Option<u32> {
        self.listed(key).find(|(_, it)| it.id() == id).map(|(at, _)| at).or_else(|| self.unlisted(key, id))
    }

    pub(super) fn order(self, name: &[u8], has_value: bool) -> u64 {
        let order = order_from(Class::of_name(name), scan_position(name_in(name)));
        order | self.packed.key_hash(name) >> (64 - SECRET_BITS) | if has_value { 0 } else { TOMBSTONE }
    }

    /// The page for the records with an order, which is computed only if there is a choice.
    #[inline]
    pub(super) fn route(self, generation: u32, order: impl FnOnce() -> u64) -> u32 {
        let is_paged = self.generation(generation).is_some_and(|it| it.is(Flag::Paged));
        let further =
            is_paged.then(|| self.packed.directory.range((generation, 0)..=(generation, order())).next_back());
        further.flatten().map_or(first_page(generation), |(_, page)| *page)
    }

    /// The pages for the records with orders in `from..=to`.
    #[inline]
    fn pages(self, generation: u32, from: u64, to: u64) -> impl Iterator<Item = u32> {
        let is_paged = self.generation(generation).is_some_and(|it| it.is(Flag::Paged));
        let bounds = (Excluded((generation, from)), Included((generation, to)));
        let further = is_paged.then(|| self.packed.directory.range(bounds).map(|(_, page)| *page));
        core::iter::once(self.route(generation, || from)).chain(further.into_iter().flatten())
    }

    /// The entry of a generation with this name.
    #[inline]
    pub(crate) fn entry(self, generation: u32, name: &[u8]) -> Option<Record<'a>> {
        let id = self.generation(generation)?.id();
        let within = |page| self.frames(page).find(|frame| frame.name == name).map(|frame| frame.decode(page, id));
        let page = self.route(generation, || self.order(name, true));
        within(page)
            .or_else(|| within(Some(self.route(generation, || self.order(name, false))).filter(|it| *it != page)?))
    }

    /// The entries of a page that pass a filter.
    #[inline]
    fn select(self, page: u32, filter: impl Fn(&Frame<'a>) -> bool) -> impl Iterator<Item = Record<'a>> {
        let id = self.generation_at(page).map_or(GenerationId::root(0), Generation::id);
        self.frames(page).filter(filter).map(move |frame| frame.decode(page, id))
    }

    /// All entries of a generation.
    pub(crate) fn entries(self, generation: u32) -> impl Iterator<Item = Record<'a>> {
        self.pages(generation, 0, u64::MAX).flat_map(move |page| self.select(page, |_| true))
    }

    /// The entries of a class that have a value, in each of the pages for these scan positions.
    #[inline]
    fn parts_by_page(
        self,
        generation: u32,
        class: Class,
        positions: RangeInclusive<u32>,
    ) -> impl Iterator<Item = impl Iterator<Item = Record<'a>>> {
        let last = order_from(class, *positions.end()) | ((1 << SECRET_BITS) - 1);
        self.pages(generation, order_from(class, *positions.start()), last)
            .map(move |page| self.select(page, move |frame| frame.has_value() && Class::of_name(frame.name) == class))
    }

    /// The entries of a class that have a value, in no particular order: at least those with these scan positions.
    #[inline]
    pub(crate) fn parts(
        self,
        generation: u32,
        class: Class,
        positions: RangeInclusive<u32>,
    ) -> impl Iterator<Item = Record<'a>> {
        self.parts_by_page(generation, class, positions).flatten()
    }

    /// The entries of a class that have a value, with their scan positions, in that order from `from` on.
    pub(crate) fn parts_from(
        self,
        generation: u32,
        class: Class,
        from: u32,
    ) -> impl Iterator<Item = (u32, Record<'a>)> {
        self.parts_by_page(generation, class, from..=u32::MAX).flat_map(move |page| {
            let mut parts: Vec<_> =
                page.map(|it| (scan_position(name_in(it.name)), it)).filter(|it| it.0 >= from).collect();
            parts.sort_unstable_by_key(|(position, _)| *position);
            parts
        })
    }

    /// An entry of a generation that has a value: the head, if that has one.
    #[inline]
    pub(crate) fn first_value(self, generation: u32) -> Option<u32> {
        if self.generation(generation)?.kind.is_some() {
            return Some(first_page(generation));
        }
        let first = |page| Some(page | self.frames(page).filter(Frame::has_value).map(|frame| frame.tag()).min()?);
        self.pages(generation, 0, TOMBSTONE - 1).find_map(first)
    }

    /// Loads the generations that are listed under these hashes of keys, and the start of their pages.
    pub(crate) fn prefetch(self, hashes: &[u64], lines: usize) {
        if self.packed.is_empty() {
            return;
        }
        self.packed.index.prefetch(hashes);
        let found = || hashes.iter().filter_map(|hash| self.packed.index.matches(*hash).next());
        let found = || found().filter_map(|at| self.packed.generations.items.get(at as usize));
        load(found().map(|it| it.key_len ^ it.link.note ^ it.share.values));
        let pages = found().filter_map(|it| it.page.as_ref()).map(|page| self.texts.bytes(page));
        load(pages.flat_map(|page| page.iter().step_by(CACHE_LINE_BYTES).take(lines)).map(|byte| u32::from(*byte)));
    }
}
