//! Finds generations and their entries.

extern crate alloc;

use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};
use core::ops::RangeInclusive;

use super::generation::{Flag, Generation, Listing};
use super::record::{Frame, Frames, Record, TAG_MASK, frames};
use super::{FURTHER, PAGE_BYTES, Packed, first_page, index_of, page_of};
use crate::keyspace::map::heap::prefetch::{PREFETCH_KEYS_MAX, load, load_lines};
use crate::keyspace::typed_entry::{Class, GenerationId, name_in, scan_position};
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

/// The highest order of the values with this class and scan position.
const fn order_to(class: Class, position: u32) -> u64 {
    order_from(class, position) | ((1 << SECRET_BITS) - 1)
}

/// See [`Reader::parts`].
pub(crate) struct Parts<'a, T: Texts> {
    reader: Reader<'a, T>,
    id: GenerationId,
    class: Class,
    page: u32,
    frames: Frames<'a>,
    /// The highest order; `None` if the generation has only one page.
    to: Option<u64>,
}

impl<'a, T: Texts> Iterator for Parts<'a, T> {
    type Item = Record<'a>;

    #[inline(always)]
    fn next(&mut self) -> Option<Record<'a>> {
        loop {
            match self.frames.next() {
                Some(frame) if self.class.has_name(frame.name) && frame.has_value() => {
                    return Some(frame.decode(self.page, self.id));
                }
                Some(_) => {}
                None => {
                    self.page = self.reader.page_after(self.page, self.to?)?;
                    self.frames = self.reader.frames(self.page);
                }
            }
        }
    }
}

/// Read access to the packed entries.
pub(crate) struct Reader<'a, T: Texts> {
    pub(crate) packed: &'a Packed<T::Handle>,
    pub(in crate::keyspace::map::heap) texts: &'a T,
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
    pub(crate) fn key(self, state: &'a Generation<T::Handle>) -> &'a [u8] {
        let page = state.page.as_ref().map(|page| self.texts.bytes(page));
        page.and_then(|page| page.get(..state.key_len as usize)).unwrap_or(&[])
    }

    /// The bytes of a page, and the offset of its first record.
    #[inline(always)]
    pub(super) fn page(self, page: u32) -> (&'a [u8], usize) {
        // Only a first page starts with the key.
        let state = if page & FURTHER == 0 { self.packed.generations.items.get(index_of(page)) } else { None };
        let bytes = self.packed.handle(page).map_or(&[][..], |handle| self.texts.bytes(handle));
        (bytes, state.map_or(0, |state| state.key_len as usize))
    }

    #[inline(always)]
    pub(super) fn frames(self, page: u32) -> Frames<'a> {
        let (bytes, start) = self.page(page);
        frames(bytes, start)
    }

    /// The entry with this number.
    #[inline]
    pub(crate) fn record(self, at: u32) -> Option<Record<'a>> {
        let frame = self.frames(page_of(at)).find(|frame| frame.tag() == at & TAG_MASK)?;
        Some(frame.decode(page_of(at), self.generation_at(at)?.id()))
    }

    /// The entry with this number, whose offset in its page is known.
    #[inline(always)]
    pub(crate) fn record_at(self, at: u32, offset: u32, id: GenerationId) -> Option<Record<'a>> {
        let frame = frames(self.texts.bytes(self.packed.handle(page_of(at))?), offset as usize).next()?;
        debug_assert_eq!(frame.tag(), at & TAG_MASK, "the cursor must not be stale");
        Some(frame.decode(page_of(at), id))
    }

    #[inline(always)]
    pub(crate) fn is_listed(self, generation: u32, key: &[u8]) -> bool {
        self.generation(generation).is_some_and(|state| state.listing() == Listing::ByKey && self.key(state) == key)
    }

    /// The first generation that is listed under a key with this hash.
    #[inline(always)]
    pub(crate) fn first_listed(self, key: &[u8], hash: u64) -> Option<u32> {
        self.packed.index.find(hash, |generation| self.is_listed(generation, key))
    }

    /// The generations of a key that are listed by key, given the [first](Reader::first_listed).
    #[inline(always)]
    pub(crate) fn listed(self, first: Option<u32>) -> impl Iterator<Item = (u32, &'a Generation<T::Handle>)> {
        let mut previous = None;
        core::iter::from_fn(move || {
            let generation = match previous {
                None => first?,
                Some((at, state)) => {
                    self.packed.index.find_after(at, |other| self.is_listed(other, self.key(state)))?
                }
            };
            previous = Some((generation, self.generation(generation)?));
            previous
        })
    }

    /// Visits the generations of a key that are empty hashes or sets.
    #[inline(never)]
    pub(crate) fn for_each_empty(self, key: &[u8], hash: u64, visit: &mut dyn FnMut(u32, &Generation<T::Handle>)) {
        for &(_, generation) in self.packed.empty.range((hash, 0)..=(hash, u32::MAX)) {
            if let Some(state) = self.generation(generation)
                && self.key(state) == key
            {
                visit(generation, state);
            }
        }
    }

    /// Finds a generation that is not listed by key.
    #[inline]
    pub(crate) fn unlisted(self, key: &[u8], key_hash: u64, id: GenerationId) -> Option<u32> {
        if !self.packed.has_unlisted() {
            return None;
        }

        let hash = Packed::<T::Handle>::id_hash(key_hash, id);
        let matches =
            |state: &'a Generation<_>| state.id() == id && state.listing() != Listing::ByKey && self.key(state) == key;
        self.packed.index.find(hash, |generation| self.generation(generation).is_some_and(matches))
    }

    /// The order of a record: see [`TOMBSTONE`].
    pub(super) fn order(self, name: &[u8], has_value: bool) -> u64 {
        let class_and_position = order_from(Class::of_name(name), scan_position(name_in(name)));
        let secret_hash = self.packed.key_hash(name) >> (64 - SECRET_BITS);
        let tombstone = if has_value { 0 } else { TOMBSTONE };
        tombstone | class_and_position | secret_hash
    }

    #[inline(always)]
    fn is_paged(self, generation: u32) -> bool {
        self.generation(generation).is_some_and(|state| state.is(Flag::Paged))
    }

    /// The page for the records with an order, which is computed only if there is a choice.
    #[inline(always)]
    pub(super) fn route(self, generation: u32, order: impl FnOnce() -> u64) -> u32 {
        if self.is_paged(generation) { self.page_for(generation, order()) } else { first_page(generation) }
    }

    #[inline(never)]
    fn page_for(self, generation: u32, order: u64) -> u32 {
        match self.packed.directory.range(..=(generation, order)).next_back() {
            Some((&(owner, _), &page)) if owner == generation => page,
            _ => first_page(generation),
        }
    }

    /// The page after another one, if it is for records with orders up to `to`.
    #[inline(never)]
    fn page_after(self, page: u32, to: u64) -> Option<u32> {
        let generation = self.packed.generation_of(page).filter(|generation| self.is_paged(*generation))?;
        let from = if page & FURTHER == 0 { 0 } else { self.packed.pages.items.get(index_of(page))?.from };
        let (from, next) = self.packed.directory.range((Excluded((generation, from)), Unbounded)).next()?;
        (*from <= (generation, to)).then_some(*next)
    }

    /// The pages for the records with orders in `from..=to`.
    fn pages(self, generation: u32, from: u64, to: u64) -> impl Iterator<Item = u32> {
        core::iter::successors(Some(self.route(generation, || from)), move |page| self.page_after(*page, to))
    }

    /// The number of a generation's entry with this name, and its offset in its page.
    #[inline]
    pub(crate) fn search(self, generation: u32, name: &[u8]) -> Option<(u32, u32)> {
        if self.is_paged(generation) {
            self.search_pages(generation, name)
        } else {
            self.search_page(first_page(generation), name)
        }
    }

    #[inline(always)]
    fn search_page(self, page: u32, name: &[u8]) -> Option<(u32, u32)> {
        for frame in self.frames(page) {
            // Names often differ only in their ends.
            if frame.name.len() == name.len()
                && frame.name.last() == name.last()
                && (name.len() < 2 || frame.name == name)
            {
                return Some((page | frame.tag(), frame.range.start as u32));
            }
        }
        None
    }

    #[inline(never)]
    fn search_pages(self, generation: u32, name: &[u8]) -> Option<(u32, u32)> {
        // Values and tombstones sort separately. Search for a value first.
        let order = self.order(name, true);
        let page = self.page_for(generation, order);
        // Each record's length leads to the next, so the search would wait for one cache miss after another.
        load_lines(self.page(page).0, PAGE_BYTES);
        let found = self.search_page(page, name);
        if found.is_some() || self.packed.totals.tombstones == 0 {
            return found;
        }

        let tombstone_page = self.page_for(generation, order | TOMBSTONE);
        if tombstone_page == page { None } else { self.search_page(tombstone_page, name) }
    }

    /// The entry of a generation with this name.
    pub(crate) fn entry(self, generation: u32, name: &[u8]) -> Option<Record<'a>> {
        let (at, offset) = self.search(generation, name)?;
        self.record_at(at, offset, self.generation(generation)?.id())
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

    /// The entries of a class that have a value, in no particular order: at least those with the scan positions, which
    /// are computed only if there is a choice of pages.
    #[inline(always)]
    pub(crate) fn parts(
        self,
        generation: u32,
        class: Class,
        positions: impl FnOnce() -> RangeInclusive<u32>,
    ) -> Parts<'a, T> {
        let mut page = first_page(generation);
        let mut to = None;
        if self.is_paged(generation) {
            let (first, last) = positions().into_inner();
            page = self.page_for(generation, order_from(class, first));
            to = Some(order_to(class, last));
        }

        let id = self.generation(generation).map_or(GenerationId::NONE, Generation::id);
        Parts { reader: self, id, class, page, frames: self.frames(page), to }
    }

    /// The entries of a class that have a value, with their scan positions, in that order from `from` on.
    pub(crate) fn parts_from(
        self,
        generation: u32,
        class: Class,
        from: u32,
    ) -> impl Iterator<Item = (u32, Record<'a>)> {
        self.pages(generation, order_from(class, from), order_to(class, u32::MAX)).flat_map(move |page| {
            // Pages are ordered, but the records within a page are not.
            let parts = self.select(page, move |frame| frame.has_value() && Class::of_name(frame.name) == class);
            let parts = parts.map(|part| (scan_position(name_in(part.name)), part));
            let mut parts: Vec<_> = parts.filter(|(position, _)| *position >= from).collect();
            parts.sort_unstable_by_key(|(position, _)| *position);
            parts
        })
    }

    /// An entry of a generation that has a value: the head, if that has one.
    #[inline]
    pub(crate) fn first_value(self, generation: u32) -> Option<u32> {
        if self.generation(generation)?.has_head() {
            return Some(first_page(generation));
        }
        let first = |page| Some(page | self.frames(page).filter(Frame::has_value).map(|frame| frame.tag()).min()?);
        self.pages(generation, 0, TOMBSTONE - 1).find_map(first)
    }

    /// Loads the pages of up to [`PREFETCH_KEYS_MAX`] entries.
    pub(crate) fn prefetch_records(self, entries: impl Iterator<Item = u32>) {
        let pages = entries.take(PREFETCH_KEYS_MAX).map(|at| self.page(page_of(at)).0);
        for page in pages.collect::<heapless::Vec<_, PREFETCH_KEYS_MAX>>() {
            load_lines(page, PAGE_BYTES);
        }
    }

    /// Loads the generations that are listed under these hashes of keys, and the start of their pages.
    pub(crate) fn prefetch(self, hashes: &[u64]) {
        if self.packed.is_empty() {
            return;
        }
        self.packed.index.prefetch(hashes);

        let found = hashes.iter().take(PREFETCH_KEYS_MAX).filter_map(|hash| self.packed.index.find(*hash, |_| true));
        let found = found.filter_map(|at| self.packed.generations.items.get(at as usize));
        let found: heapless::Vec<_, PREFETCH_KEYS_MAX> = found.collect();
        load(found.iter().map(|state| state.key_len ^ state.link.note ^ state.share.values));

        let pages = found.iter().filter_map(|state| state.page.as_ref()).map(|page| self.texts.bytes(page));
        for page in pages {
            load_lines(page, PAGE_BYTES / 2);
        }
    }
}
