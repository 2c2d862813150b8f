//! Adds and removes generations and their entries, and splits and joins pages.

extern crate alloc;

use alloc::vec::Vec;

use super::generation::{Flag, Generation, Listing};
use super::reader::Reader;
use super::record::{Record, TAG_BITS, TAG_MASK, frames};
use super::{
    AllOwners, FURTHER, PACKED, PAGE_BYTES, PAGES_MAX, Packed, Page, TOMBSTONES, first_page, index_of, page_of,
};
use crate::causality::Dot;
use crate::keyspace::typed_entry::GenerationId;
use crate::replicated::map::slot::Slot;
use crate::storage::{Index as _, Texts};

/// A page is split when it exceeds this many records, or [`PAGE_BYTES`].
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
fn capacity_step(len: usize) -> usize {
    (len.next_power_of_two() / 16).clamp(8, STEP_MAX)
}

/// Where an entry is stored and listed.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    at: u32,
    span: (u32, u32),
    dot: Dot,
    /// A tombstone's place in the order of arrival.
    tombstone_number: Option<u64>,
}

impl Place {
    #[inline]
    pub(crate) fn of(record: &Record<'_>) -> Self {
        Self {
            at: record.at,
            span: record.span,
            dot: record.dot,
            tombstone_number: record.value.is_none().then_some(record.number),
        }
    }
}

/// Where a generation belongs in the index.
struct IndexEntry {
    listing: Listing,
    key_hash: u64,
    /// The hash of the key, or of the key and the id.
    hash: u64,
}

/// Write access to the packed entries. A write that fails has found the arena full, and changed nothing.
pub(crate) struct Editor<'a, T: Texts> {
    pub(in crate::keyspace::map::heap) packed: &'a mut Packed<T::Handle>,
    pub(in crate::keyspace::map::heap) texts: &'a mut T,
    /// Compaction also moves the strings of the slots.
    pub(in crate::keyspace::map::heap) slots: &'a mut [Slot<T::Handle>],
}

impl<T: Texts> Editor<'_, T> {
    #[inline]
    fn reader(&self) -> Reader<'_, T> {
        Reader { packed: self.packed, texts: self.texts }
    }

    /// Makes space in the arena for `len` bytes on this many pages. Pages are not charged, so this ignores the limit
    /// for strings.
    fn reserve(&mut self, len: usize, pages: usize) -> bool {
        let bytes = len + pages * (STEP_MAX + 8);
        self.texts.make_room(bytes, bytes, &mut AllOwners { slots: self.slots, packed: self.packed })
    }

    /// Replaces the contents of a page. The caller must have reserved space unless they fit into its capacity.
    fn store(&mut self, page: u32, contents: &[u8]) {
        self.packed.page_version += 1;
        let Some(place) = self.packed.handle_mut(page) else { return };
        let step = capacity_step(contents.len());
        let wanted = contents.len().next_multiple_of(step);

        // The page stays where it is, unless it has to grow and the arena cannot extend it there.
        if let Some(handle) = place {
            let capacity = self.texts.bytes(handle).len();
            if !(contents.len()..wanted + 2 * step).contains(&capacity) {
                self.texts.resize(handle, wanted);
            }
            if let Some((used, unused)) = self.texts.bytes_mut(handle).split_at_mut_checked(contents.len()) {
                used.copy_from_slice(contents);
                unused.fill(0);
                return;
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
        if !self.reserve(key.len(), 1) {
            return None;
        }

        let generation = self.packed.generations.insert(Generation::new(id, key.len()));
        self.store(first_page(generation), key);
        self.list(generation);
        Some(generation)
    }

    /// Releases a generation if it has no entries, and returns whether it did.
    pub(crate) fn release_if_unused(&mut self, generation: u32) -> bool {
        let reader = self.reader();
        let is_unused =
            reader.generation(generation).is_some_and(|state| state.share.values == 0 && !state.is(Flag::Paged))
                && reader.frames(first_page(generation)).next().is_none();
        if is_unused {
            self.unlist(generation);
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
        let id = moved.id();
        let stage = moved.stage;
        let old_page = first_page(from);
        let places: Vec<_> =
            self.reader().frames(old_page).map(|frame| Place::of(&frame.decode(old_page, id))).collect();

        self.unlist(from);
        let to = self.packed.generations.insert(moved);
        self.list(to);

        // Only the records of the first page have the generation's number in their own.
        for place in places {
            self.relink(place, first_page(to) | place.at & TAG_MASK);
        }

        // Point the further pages, the queue and the arena to the new number.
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

    /// Adds a generation to the index.
    fn list(&mut self, generation: u32) {
        let Some(IndexEntry { listing, key_hash, hash }) = self.index_entry(generation) else { return };
        self.packed.index_version += 1;
        let is_listed = self.packed.index.insert(hash, generation, |_| 0);
        debug_assert!(is_listed, "the index must have space: each generation counts against the key limit");

        self.packed.unlisted += usize::from(listing != Listing::ByKey);
        if listing == Listing::Empty {
            self.packed.empty.insert((key_hash, generation));
        }
    }

    /// Removes a generation from the index.
    fn unlist(&mut self, generation: u32) {
        let Some(IndexEntry { listing, key_hash, hash }) = self.index_entry(generation) else { return };
        self.packed.index_version += 1;
        self.packed.index.remove(hash, generation, |_| 0);

        self.packed.unlisted -= usize::from(listing != Listing::ByKey);
        if listing == Listing::Empty {
            self.packed.empty.remove(&(key_hash, generation));
        }
    }

    #[inline]
    fn index_entry(&self, generation: u32) -> Option<IndexEntry> {
        let state = self.reader().generation(generation)?;
        let listing = state.listing();
        let key_hash = self.packed.key_hash(self.reader().key(state));
        let hash =
            if listing == Listing::ByKey { key_hash } else { Packed::<T::Handle>::id_hash(key_hash, state.id()) };
        Some(IndexEntry { listing, key_hash, hash })
    }

    #[inline]
    pub(crate) fn set_listing(&mut self, generation: u32, listing: Listing) {
        if self.packed.generation(generation).is_some_and(|state| state.listing() != listing) {
            self.unlist(generation);
            self.packed.edit(generation, |state| state.set_listing(listing));
            self.list(generation);
        }
    }

    /// Adds a record to the list of its row, and a tombstone also to the list of tombstones.
    #[inline]
    fn link(&mut self, Place { at, dot, tombstone_number, .. }: Place) {
        self.packed.lists.insert(dot.row.0, dot.seq, at);
        if let Some(number) = tombstone_number {
            self.packed.lists.insert(TOMBSTONES, number, at);
        }
    }

    #[inline]
    fn unlink(&mut self, Place { at, dot, tombstone_number, .. }: Place) {
        self.packed.lists.remove(dot.row.0, dot.seq, at);
        if let Some(number) = tombstone_number {
            self.packed.lists.remove(TOMBSTONES, number, at);
        }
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
        if let Some(old) = old {
            let is_written = self.overwrite(old, record);
            if is_written {
                return true;
            }
        }
        self.rebuild_page(generation, old, *record)
    }

    /// Replaces a record in place if the new one has the same length and belongs to the same page.
    #[inline(always)]
    fn overwrite(&mut self, old: Place, record: &Record<'_>) -> bool {
        // Tombstones are ordered after all values, so they may belong to another page.
        if old.tombstone_number.is_some() != record.value.is_none() {
            return false;
        }

        let record = Record { at: old.at, ..*record };
        let (start, end) = old.span;
        let page = self.packed.handle(page_of(old.at));
        let place = page.and_then(|page| self.texts.bytes_mut(page).get_mut(start as usize..end as usize));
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
        let is_written = self.with_scratch(|editor, contents| editor.write_into(page, replaced, &record, contents));

        // An old record on another page is removed last, so that a failure changes nothing.
        if is_written
            && replaced.is_none()
            && let Some(old) = old
        {
            self.remove(old);
        }
        is_written
    }

    /// Adds a record to a page, or replaces `old` there. The new page is built in `contents`, which must be empty.
    #[inline]
    fn write_into(&mut self, page: u32, old: Option<Place>, record: &Record<'_>, contents: &mut Vec<u8>) -> bool {
        // Find the end of the records, the tags in use, and the bytes of the old record.
        let (bytes, start) = self.reader().page(page);
        let old_tag = old.map(|old| old.at & TAG_MASK);
        let mut end = start;
        let mut tags = 0_u64;
        let mut replaced = None;
        for frame in frames(bytes, start) {
            end = frame.range.end;
            tags |= 1 << frame.tag();
            if replaced.is_none() && Some(frame.tag()) == old_tag {
                replaced = Some(frame.range);
            }
        }

        // Tag 0 is that of the head.
        let tag = old_tag.unwrap_or(if record.name.is_empty() { 0 } else { (tags | 1).trailing_ones() });
        if tag > TAG_MASK || self.packed.pages.used() + PIECES_MAX > PAGES_MAX {
            return false;
        }

        let record = Record { at: page | tag, ..*record };
        let replaced = replaced.unwrap_or(end..end);
        contents.extend_from_slice(&bytes[..replaced.start]);
        record.encode(contents);
        contents.extend_from_slice(&bytes[replaced.end..end]);

        let records = (tags | 1 << tag).count_ones() as usize;
        let splits = records > PAGE_RECORDS || (records > 1 && contents.len() - start > PAGE_BYTES);
        if splits || contents.len() > bytes.len() {
            let pages = if splits { PIECES_MAX } else { 1 };
            if !self.reserve(contents.len(), pages) {
                return false;
            }
        }

        // Nothing can fail from here on.
        self.link(Place::of(&record));
        if let Some(old) = old {
            self.unlink(old);
        }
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
            frames(contents, start).map(|frame| (reader.order(frame.name, frame.has_value()), frame)).collect();
        sorted.sort_unstable_by_key(|(order, _)| *order);

        // `piece` collects the contents of `target`. A first page keeps its key.
        let mut target = page;
        let mut piece = contents[..start].to_vec();
        let mut records = 0;
        let mut bytes = 0;
        let mut previous_order = 0;
        for (order, frame) in sorted {
            // A lookup searches one page for an order, so records with the same order stay together.
            let may_end_page = records > 0 && order > previous_order;
            let is_full = records >= NEW_PAGE_RECORDS || bytes + frame.range.len() > NEW_PAGE_BYTES;
            if may_end_page && is_full {
                self.store(target, &piece);
                target = self.add_page(generation, order);
                piece.clear();
                records = 0;
                bytes = 0;
            }

            if target != page {
                self.relink(Place::of(&frame.decode(page, id)), target | frame.tag());
            }
            records += 1;
            bytes += frame.range.len();
            previous_order = order;
            piece.extend_from_slice(&contents[frame.range]);
        }
        self.store(target, &piece);
    }

    /// Adds a further page for the orders from `from` on. The caller must store its contents.
    fn add_page(&mut self, generation: u32, from: u64) -> u32 {
        let index = self.packed.pages.insert(Page { records: None, generation, from });
        let page = PACKED | FURTHER | index << TAG_BITS;
        self.packed.directory.insert((generation, from), page);
        self.packed.edit(generation, |state| state.set(Flag::Paged, true));
        page
    }

    pub(crate) fn remove(&mut self, place: Place) {
        self.unlink(place);
        self.with_scratch(|editor, contents| {
            let page = page_of(place.at);
            let (bytes, start) = editor.reader().page(page);
            contents.extend_from_slice(&bytes[..start]);
            for frame in frames(bytes, start) {
                if frame.tag() != place.at & TAG_MASK {
                    contents.extend_from_slice(&bytes[frame.range]);
                }
            }
            editor.store(page, contents);

            if page & FURTHER != 0 && contents.len() < PAGE_BYTES / 4 {
                editor.join_previous(page, contents);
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
            let mut end = start;
            // Tag 0 is reserved for the head.
            let mut tags = 1_u64;
            for frame in frames(bytes, start) {
                end = frame.range.end;
                tags |= 1 << frame.tag();
            }

            let records = tags.count_ones() as usize + frames(contents, 0).count();
            if records > NEW_PAGE_RECORDS || end - start + contents.len() > NEW_PAGE_BYTES {
                return;
            }
            let mut joined = bytes[..end].to_vec();
            if !self.reserve(joined.len() + contents.len(), 1) {
                return;
            }

            // Tags are unique only within a page, so the records get new ones.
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
        self.packed.edit(generation, |state| state.set(Flag::Paged, is_paged));
    }
}
