//! Adds and removes generations and their entries, and splits and joins pages.

extern crate alloc;

use alloc::vec::Vec;

use super::generation::{Flag, Generation, Listing};
use super::reader::Reader;
use super::record::{Record, TAG_BITS, TAG_MASK, frames};
use super::{AllOwners, FURTHER, PACKED, PAGES_MAX, Packed, Page, TOMBSTONES, first_page, index_of, page_of};
use crate::causality::Dot;
use crate::replicated::keyspace::typed_entry::GenerationId;
use crate::replicated::map::slot::Slot;
use crate::storage::{Index as _, Texts};

/// A page is split when its records exceed one of these. A single record can be larger.
const PAGE_BYTES: usize = 1_024;
const PAGE_RECORDS: usize = TAG_MASK as usize - 1;
/// The limits of a page that a split or a join creates.
const NEW_PAGE_BYTES: usize = PAGE_BYTES * 5 / 8;
const NEW_PAGE_RECORDS: usize = PAGE_RECORDS * 5 / 8;
/// More than the pages that one split creates.
const PIECES_MAX: usize = 8;
/// The maximum amount by which a page's capacity is rounded up.
const STEP_MAX: usize = 64;
/// The scratch buffer keeps this much capacity.
const KEPT_BYTES: usize = 128 << 10;

/// A capacity is a multiple of this, so that most changes fit in place.
fn step(len: usize) -> usize {
    (len.next_power_of_two() / 16).clamp(8, STEP_MAX)
}

/// Where an entry is stored and listed.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    at: u32,
    span: (u32, u32),
    dot: Dot,
    /// The number of a tombstone.
    burial: Option<u64>,
}

impl Place {
    #[inline]
    pub(crate) fn of(record: &Record<'_>) -> Self {
        Self {
            at: record.at,
            span: record.span,
            dot: record.dot,
            burial: record.value.is_none().then_some(record.number),
        }
    }
}

/// Write access to the packed entries. A method that returns false has found the arena full, and changed nothing.
pub(crate) struct Editor<'a, T: Texts> {
    pub(in crate::replicated::map::keyspace::heap) packed: &'a mut Packed<T::Handle>,
    pub(in crate::replicated::map::keyspace::heap) texts: &'a mut T,
    /// Compaction also moves the strings of the slots.
    pub(in crate::replicated::map::keyspace::heap) slots: &'a mut [Slot<T::Handle>],
}

impl<T: Texts> Editor<'_, T> {
    #[inline]
    fn reader(&self) -> Reader<'_, T> {
        Reader { packed: self.packed, texts: self.texts }
    }

    /// Pages are not charged, so this ignores the limit for strings.
    fn make_room(&mut self, len: usize, pages: usize) -> bool {
        let bytes = len + pages * (STEP_MAX + 8);
        self.texts.make_room(bytes, bytes, &mut AllOwners { slots: self.slots, packed: self.packed })
    }

    /// Replaces the contents of a page. The caller must have reserved space unless they fit into its capacity.
    fn store(&mut self, page: u32, contents: &[u8]) {
        self.packed.page_version += 1;
        let (step, Some(place)) = (step(contents.len()), self.packed.handle_mut(page)) else { return };
        let wanted = contents.len().next_multiple_of(step);
        if let Some(handle) = place {
            let capacity = self.texts.bytes(handle).len();
            if !(contents.len()..wanted + 2 * step).contains(&capacity) {
                self.texts.resize(handle, wanted);
            }
            if let Some((used, unused)) = self.texts.bytes_mut(handle).split_at_mut_checked(contents.len()) {
                used.copy_from_slice(contents);
                return unused.fill(0);
            }
            self.texts.release_bytes(handle);
        }
        *place = self.texts.append_bytes(&[contents, &[0; STEP_MAX][..wanted - contents.len()]], page);
        debug_assert!(place.is_some(), "space for the page must have been reserved");
    }

    fn release(&mut self, page: u32) {
        if let Some(handle) = self.packed.handle_mut(page).and_then(Option::take) {
            self.texts.release_bytes(&handle);
        }
    }

    /// Adds a generation without entries.
    pub(crate) fn add_generation(&mut self, key: &[u8], id: GenerationId) -> Option<u32> {
        if !self.make_room(key.len(), 1) {
            return None;
        }
        let generation = self.packed.generations.insert(Generation::new(id, key.len()));
        self.store(first_page(generation), key);
        self.list(generation, true);
        Some(generation)
    }

    /// Releases a generation if it has no entries, and returns whether it did.
    pub(crate) fn release_if_unused(&mut self, generation: u32) -> bool {
        let is_unused =
            self.reader().generation(generation).is_some_and(|it| it.share.values == 0 && !it.is(Flag::Paged))
                && self.reader().frames(first_page(generation)).next().is_none();
        if is_unused {
            self.list(generation, false);
            self.release(first_page(generation));
            self.packed.generations.release(generation);
            self.packed.trim();
        }
        is_unused
    }

    /// Removes about `count` released generations from their table.
    pub(crate) fn compact(&mut self, count: usize) {
        let target = self.packed.free_generations().saturating_sub(count);
        // Each iteration shortens the table. The engine's next timer empties `contested`, which has the old numbers.
        while self.packed.free_generations() > target && self.packed.contested.is_empty() {
            self.move_down(self.packed.generations() - 1);
            self.packed.trim();
        }
    }

    /// Gives a generation the lowest free number, unless it was released. O(pages · log pages).
    fn move_down(&mut self, from: u32) {
        let Some(moved) = self.packed.generation(from).cloned() else { return };
        let (id, stage) = (moved.id(), moved.stage);
        let places: Vec<_> =
            self.reader().frames(first_page(from)).map(|it| Place::of(&it.decode(first_page(from), id))).collect();
        self.list(from, false);
        let to = self.packed.generations.insert(moved);
        self.list(to, true);
        for place in places {
            self.relink(place, first_page(to) | place.at & TAG_MASK);
        }
        let Packed { generations, pages, directory, queues, .. } = self.packed;
        while let Some((&(_, order), &page)) = directory.range((from, 0)..=(from, u64::MAX)).next() {
            directory.remove(&(from, order));
            directory.insert((to, order), page);
            pages.items[index_of(page)].generation = to;
        }
        if let Some(stage) = stage {
            queues[stage as usize].move_entry(&mut generations.items, from, to);
        }
        if let Some(handle) = generations.items[from as usize].page.take() {
            self.texts.set_owner(&handle, first_page(to));
        }
        generations.items[from as usize] = Generation::new(id, 0);
        generations.release(from);
        self.packed.page_version += 1;
        self.packed.moved_keys += 1;
    }

    /// Adds a generation to the index, or removes it.
    fn list(&mut self, generation: u32, adds: bool) {
        let Some(it) = self.reader().generation(generation) else { return };
        let (listing, key_hash) = (it.listing(), self.packed.key_hash(self.reader().key(it)));
        let hash = if listing == Listing::ByKey { key_hash } else { Packed::<T::Handle>::id_hash(key_hash, it.id()) };
        self.packed.index_version += 1;
        let Packed { index, empty, unlisted, .. } = self.packed;
        if adds {
            let is_listed = index.insert(hash, generation, |_| 0);
            debug_assert!(is_listed, "the index must have space: each generation counts against the key limit");
            *unlisted += usize::from(listing != Listing::ByKey);
            empty.extend((listing == Listing::Empty).then_some((key_hash, generation)));
        } else {
            index.remove(hash, generation, |_| 0);
            *unlisted -= usize::from(listing != Listing::ByKey);
            if listing == Listing::Empty {
                empty.remove(&(key_hash, generation));
            }
        }
    }

    #[inline]
    pub(crate) fn set_listing(&mut self, generation: u32, listing: Listing) {
        if self.packed.generation(generation).is_some_and(|it| it.listing() != listing) {
            self.list(generation, false);
            self.packed.edit(generation, |it| it.set_listing(listing));
            self.list(generation, true);
        }
    }

    #[inline]
    fn link(&mut self, Place { at, dot, burial, .. }: Place) {
        self.packed.lists.insert(dot.row.0, dot.seq, at);
        burial.into_iter().for_each(|number| self.packed.lists.insert(TOMBSTONES, number, at));
    }

    #[inline]
    fn unlink(&mut self, Place { at, dot, burial, .. }: Place) {
        self.packed.lists.remove(dot.row.0, dot.seq, at);
        burial.into_iter().for_each(|number| self.packed.lists.remove(TOMBSTONES, number, at));
    }

    fn relink(&mut self, place: Place, at: u32) {
        // In the other order, full chunks would split.
        self.unlink(place);
        self.link(Place { at, ..place });
    }

    fn with_scratch<R>(&mut self, body: impl FnOnce(&mut Self, &mut Vec<u8>) -> R) -> R {
        let mut scratch = core::mem::take(&mut self.packed.scratch);
        scratch.clear();
        let result = body(self, &mut scratch);
        scratch.clear();
        scratch.shrink_to(KEPT_BYTES);
        self.packed.scratch = scratch;
        result
    }

    /// Stores an entry in place of `old`, which has the same name. Ignores `record.at`.
    #[inline(always)]
    pub(crate) fn write(&mut self, generation: u32, old: Option<Place>, record: &Record<'_>) -> bool {
        old.is_some_and(|old| self.overwrite(old, record)) || self.rebuild_page(generation, old, *record)
    }

    /// Replaces a record in place if the new one has the same length and belongs to the same page.
    #[inline(always)]
    fn overwrite(&mut self, old: Place, record: &Record<'_>) -> bool {
        let (record, span) = (Record { at: old.at, ..*record }, old.span.0 as usize..old.span.1 as usize);
        let page = self.packed.handle(page_of(old.at)).filter(|_| old.burial.is_none() == record.value.is_some());
        let place = page.and_then(|page| self.texts.bytes_mut(page).get_mut(span));
        let fits = record.encode_into(|len| place.filter(|place| place.len() == len));
        if fits {
            self.link(Place::of(&record));
            self.unlink(old);
        }
        fits
    }

    #[inline(never)]
    fn rebuild_page(&mut self, generation: u32, old: Option<Place>, record: Record<'_>) -> bool {
        let reader = self.reader();
        let page = reader.route(generation, || reader.order(record.name, record.value.is_some()));
        let replaced = old.filter(|old| page_of(old.at) == page);
        let is_written = self.with_scratch(|this, contents| this.write_into(page, replaced, &record, contents));
        if let Some(old) = old.filter(|_| is_written && replaced.is_none()) {
            self.remove(old);
        }
        is_written
    }

    #[inline]
    fn write_into(&mut self, page: u32, old: Option<Place>, record: &Record<'_>, contents: &mut Vec<u8>) -> bool {
        let ((bytes, start), old_tag) = (self.reader().page(page), old.map(|old| old.at & TAG_MASK));
        let (mut end, mut tags, mut replaced) = (start, 0_u64, None);
        for frame in frames(bytes, start) {
            (end, tags) = (frame.range.end, tags | 1 << frame.tag());
            replaced = replaced.or((Some(frame.tag()) == old_tag).then_some(frame.range));
        }
        // Tag 0 is that of the head.
        let tag = old_tag.unwrap_or(if record.name.is_empty() { 0 } else { (tags | 1).trailing_ones() });
        if tag > TAG_MASK || self.packed.pages.used() + PIECES_MAX > PAGES_MAX {
            return false;
        }
        let (record, replaced) = (Record { at: page | tag, ..*record }, replaced.unwrap_or(end..end));
        contents.extend_from_slice(&bytes[..replaced.start]);
        record.encode(contents);
        contents.extend_from_slice(&bytes[replaced.end..end]);
        let records = (tags | 1 << tag).count_ones() as usize;
        let splits = records > PAGE_RECORDS || records > 1 && contents.len() - start > PAGE_BYTES;
        if (splits || contents.len() > bytes.len())
            && !self.make_room(contents.len(), if splits { PIECES_MAX } else { 1 })
        {
            return false;
        }
        self.link(Place::of(&record));
        old.into_iter().for_each(|old| self.unlink(old));
        if splits {
            self.split(page, record.id, contents, start);
        } else {
            self.store(page, contents);
        }
        true
    }

    /// Distributes the new contents of a page over it and new pages.
    #[cold]
    fn split(&mut self, page: u32, id: GenerationId, contents: &[u8], start: usize) {
        let Some(generation) = self.packed.generation_of(page) else { return };
        let reader = self.reader();
        let mut sorted: Vec<_> =
            frames(contents, start).map(|it| (reader.order(it.name, it.has_value()), it)).collect();
        sorted.sort_unstable_by_key(|(order, _)| *order);
        let (mut target, mut piece, mut records, mut bytes, mut previous) = (page, contents[..start].to_vec(), 0, 0, 0);
        for (order, frame) in sorted {
            if records > 0
                && order > previous
                && (records >= NEW_PAGE_RECORDS || bytes + frame.range.len() > NEW_PAGE_BYTES)
            {
                self.store(target, &piece);
                piece.clear();
                let index = self.packed.pages.insert(Page { records: None, generation, from: order });
                (target, records, bytes) = (PACKED | FURTHER | index << TAG_BITS, 0, 0);
                self.packed.directory.insert((generation, order), target);
                self.packed.edit(generation, |it| it.set(Flag::Paged, true));
            }
            if target != page {
                self.relink(Place::of(&frame.decode(page, id)), target | frame.tag());
            }
            (records, bytes, previous) = (records + 1, bytes + frame.range.len(), order);
            piece.extend_from_slice(&contents[frame.range]);
        }
        self.store(target, &piece);
    }

    pub(crate) fn remove(&mut self, place: Place) {
        self.unlink(place);
        self.with_scratch(|this, contents| {
            let page = page_of(place.at);
            let (bytes, start) = this.reader().page(page);
            contents.extend_from_slice(&bytes[..start]);
            let others = frames(bytes, start).filter(|frame| frame.tag() != place.at & TAG_MASK);
            others.for_each(|frame| contents.extend_from_slice(&bytes[frame.range]));
            this.store(page, contents);
            if page & FURTHER != 0 && contents.len() < PAGE_BYTES / 4 {
                this.join_previous(page, contents);
            }
        });
    }

    /// Releases a further page if it is empty, or if its records fit into its predecessor.
    fn join_previous(&mut self, page: u32, contents: &[u8]) {
        let Some(&Page { generation, from, .. }) = self.packed.pages.items.get(index_of(page)) else { return };
        let Some(id) = self.packed.generation(generation).map(Generation::id) else { return };
        if !contents.is_empty() {
            let previous = self.reader().route(generation, || from - 1);
            let (bytes, start) = self.reader().page(previous);
            let (end, mut tags) =
                frames(bytes, start).fold((start, 1_u64), |(_, tags), it| (it.range.end, tags | 1 << it.tag()));
            let records = tags.count_ones() as usize + frames(contents, 0).count();
            if records > NEW_PAGE_RECORDS || end - start + contents.len() > NEW_PAGE_BYTES {
                return;
            }
            let mut joined = bytes[..end].to_vec();
            if !self.make_room(joined.len() + contents.len(), 1) {
                return;
            }
            for record in frames(contents, 0).map(|frame| frame.decode(page, id)) {
                let tag = if record.name.is_empty() { 0 } else { tags.trailing_ones() };
                tags |= 1 << tag;
                self.relink(Place::of(&record), previous | tag);
                Record { at: tag, ..record }.encode(&mut joined);
            }
            self.store(previous, &joined);
        }
        self.release(page);
        self.packed.pages.release(index_of(page) as u32);
        self.packed.directory.remove(&(generation, from));
        let is_paged = self.packed.directory.range((generation, 0)..=(generation, u64::MAX)).next().is_some();
        self.packed.edit(generation, |it| it.set(Flag::Paged, is_paged));
    }
}
