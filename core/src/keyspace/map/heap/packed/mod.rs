//! The heads and parts of [typed keys](crate::typed), packed by generation.
//!
//! A generation stores its typed key once, at the start of its first *page*. Its entries follow as [records](record).
//! A page is a string of the map's arena. One that outgrows about a kilobyte is split by a hash of the names, so
//! finding an entry costs O(log pages) and a scan of one page. A generation is visible or hidden as a whole, and keeps
//! the sums over its entries, so hiding it is O(log generations) at any size.
//!
//! The map refers to a packed entry like to a slot, by a number `at`. That consists of [`PACKED`], the page, and the
//! record's tag in the page. It is valid only until the map changes, except that a head with a value always has the
//! number of its generation's first page.
//!
//! ```text
//! bit  31       30        29 … 6                                       5 … 0
//!    │ PACKED │ FURTHER │ index of the generation or the further page │ tag   │
//! ```
//!
//! This module only stores. `heap/generations.rs` has the rules.

extern crate alloc;

mod chunks;
mod editor;
mod generation;
mod ordered;
mod reader;
mod record;
mod table;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use crate::id::{index_hash_bytes, mix2};
use crate::keyspace::map::stage::Stage;
use crate::keyspace::typed_entry::{DATABASES, GenerationId};
use crate::replicated::chain::Ends;
use crate::replicated::map::slot::{PACKED, Slot};
use crate::replicated::map::usage::{Measure, PackedTotals, Usage};
use crate::storage::{Index as _, LinearIndex, Owners};
pub(super) use editor::{Editor, Place};
pub(super) use generation::{Flag, Generation, Listing, Share};
pub(super) use ordered::ListItems;
use ordered::Ordered;
pub(super) use reader::{Parts, Reader};
pub(crate) use record::Record;
use record::{TAG_BITS, TAG_MASK};
use table::Table;

/// Set if the page is not the first of its generation.
const FURTHER: u32 = 1 << 30;
/// A page is split when its records exceed this size. A single record can be larger.
const PAGE_BYTES: usize = 1_024;
/// Below this, no entry has the number `u32::MAX`.
const PAGES_MAX: usize = (1 << 24) - 1;
/// The list of tombstones in [`Packed::lists`]. All other lists are rows.
const TOMBSTONES: u32 = u32::MAX;

/// The number of a generation's first page, and of its head.
#[inline]
pub(super) const fn first_page(generation: u32) -> u32 {
    PACKED | generation << TAG_BITS
}

/// The index of an entry's page in its table.
#[inline]
const fn index_of(at: u32) -> usize {
    ((at & !(PACKED | FURTHER)) >> TAG_BITS) as usize
}

/// A page after the first of a generation. It is never empty.
#[derive(Clone)]
struct Page<H> {
    /// `None` if the page was released.
    records: Option<H>,
    generation: u32,
    /// The page has the records whose order is at least this, up to the next page.
    from: u64,
}

#[derive(Clone)]
pub(crate) struct Packed<H> {
    generations: Table<Generation<H>>,
    pages: Table<Page<H>>,
    /// The further pages, by generation and lower bound.
    directory: BTreeMap<(u32, u64), u32>,
    /// Finds generations: see [`Listing`].
    index: LinearIndex,
    /// The hash of the key, and the generation, of each empty hash or set.
    empty: BTreeSet<(u64, u32)>,
    /// The number of generations that are not listed by key.
    unlisted: usize,
    /// The entries of each row by sequence number, and the tombstones by arrival.
    lists: Ordered,
    queues: [Ends; Stage::ALL.len()],
    secret: u64,
    /// Changes when a slot or a generation enters or leaves its index. Never 0.
    pub(crate) index_version: u64,
    /// Changes when records move, or are added or removed.
    pub(crate) page_version: u64,
    /// How often a slot or a generation has changed its number.
    pub(super) moved_keys: u64,
    /// Space for building a page or a key.
    pub(super) scratch: Vec<u8>,
    pub(crate) measure: Measure,
    pub(crate) totals: PackedTotals,
    /// The number of tombstones that were ever stored.
    pub(super) tombstones_added: u64,
    /// The number of keys in each database that have no visible root.
    pub(super) keys: [u32; DATABASES],
    /// Heads whose key has had a superseded generation, or several visible ones, since it was last checked for losers.
    /// There is at most one for each number of a generation.
    pub(super) contested: BTreeSet<u32>,
}

impl<H> Packed<H> {
    /// `secret` is the key of the hashes, and `limit` the maximum number of generations.
    pub(in crate::keyspace) fn new(secret: u64, limit: usize) -> Self {
        Self {
            generations: Table::new(),
            pages: Table::new(),
            directory: BTreeMap::new(),
            index: LinearIndex::with_limit(limit),
            empty: BTreeSet::new(),
            unlisted: 0,
            lists: Ordered::default(),
            queues: [const { Ends::empty() }; Stage::ALL.len()],
            secret,
            index_version: 1,
            page_version: 0,
            moved_keys: 0,
            scratch: Vec::new(),
            measure: Measure::TextForm,
            totals: PackedTotals::NONE,
            tombstones_added: 0,
            keys: [0; DATABASES],
            contested: BTreeSet::new(),
        }
    }

    /// Makes space for `limit` keys. Returns false if the memory is not available.
    pub(in crate::keyspace) fn try_grow(&mut self, limit: usize) -> bool {
        self.index.try_grow(limit)
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.generations.used() == 0
    }

    /// Whether any generation is not listed by key.
    #[inline]
    pub(super) fn has_unlisted(&self) -> bool {
        self.unlisted > 0
    }

    /// An upper bound on the numbers of the generations.
    pub(super) fn generations(&self) -> u32 {
        self.generations.items.len() as u32
    }

    pub(crate) fn free_generations(&self) -> usize {
        self.generations.items.len() - self.generations.used()
    }

    /// `None` if the generation was released.
    #[inline]
    pub(super) fn generation(&self, generation: u32) -> Option<&Generation<H>> {
        self.generations.items.get(generation as usize).filter(|state| state.page.is_some())
    }

    /// The generation of a packed entry.
    #[inline]
    pub(super) fn generation_of(&self, at: u32) -> Option<u32> {
        if at & FURTHER == 0 { Some(index_of(at) as u32) } else { Some(self.pages.items.get(index_of(at))?.generation) }
    }

    #[inline]
    fn key_hash(&self, key: &[u8]) -> u64 {
        index_hash_bytes(self.secret, key)
    }

    fn id_hash(key_hash: u64, id: GenerationId) -> u64 {
        mix2(key_hash ^ id.stamp_us, id.writer)
    }

    #[inline]
    fn handle(&self, page: u32) -> Option<&H> {
        let index = index_of(page);
        if page & FURTHER == 0 {
            self.generations.items.get(index)?.page.as_ref()
        } else {
            self.pages.items.get(index)?.records.as_ref()
        }
    }

    #[inline]
    fn handle_mut(&mut self, page: u32) -> Option<&mut Option<H>> {
        let index = index_of(page);
        Some(if page & FURTHER == 0 {
            &mut self.generations.items.get_mut(index)?.page
        } else {
            &mut self.pages.items.get_mut(index)?.records
        })
    }

    /// What the entries of a generation that have a value are charged, together with the generation itself.
    #[inline]
    pub(super) fn usage(&self, state: &Generation<H>) -> Usage {
        let Share { values, key_bytes, bytes, .. } = state.share;
        let own = self.measure.generation(state.key_len as usize);
        let entries = if self.measure == Measure::TextForm { values as usize } else { 0 };
        own.plus(Usage { entries, key_bytes: key_bytes as usize, bytes: bytes as usize })
    }

    #[inline]
    fn add_to_totals(&mut self, generation: u32) {
        let Some(state) = self.generations.items.get(generation as usize) else { return };
        if state.share.values == 0 {
            return;
        }

        if let Some(stage) = state.stage {
            self.totals.queued[stage as usize] += state.queued_entries();
        }
        if !state.is_hidden() {
            self.totals.term = self.totals.term.wrapping_add(state.share.term);
            self.totals.live = self.totals.live.plus(self.usage(state));
        }
    }

    #[inline]
    fn subtract_from_totals(&mut self, generation: u32) {
        let Some(state) = self.generations.items.get(generation as usize) else { return };
        if state.share.values == 0 {
            return;
        }

        if let Some(stage) = state.stage {
            self.totals.queued[stage as usize] -= state.queued_entries();
        }
        if !state.is_hidden() {
            self.totals.term = self.totals.term.wrapping_sub(state.share.term);
            self.totals.live = self.totals.live.minus(self.usage(state));
        }
    }

    /// Changes a generation, and keeps the totals right.
    #[inline]
    pub(super) fn update<T>(&mut self, generation: u32, change: impl FnOnce(&mut Generation<H>) -> T) -> Option<T> {
        self.subtract_from_totals(generation);
        let result = self.edit(generation, change);
        self.add_to_totals(generation);
        result
    }

    /// Like [`Packed::update`], for a change of the term alone.
    #[inline]
    pub(super) fn add_term(&mut self, generation: u32, term: u64) {
        let Some(state) = self.generations.items.get_mut(generation as usize) else { return };
        state.share.term = state.share.term.wrapping_add(term);
        if !state.is_hidden() {
            self.totals.term = self.totals.term.wrapping_add(term);
        }
    }

    /// Like [`Packed::update`], for a change that leaves the share alone.
    #[inline]
    pub(super) fn edit<T>(&mut self, generation: u32, change: impl FnOnce(&mut Generation<H>) -> T) -> Option<T> {
        self.generations.items.get_mut(generation as usize).map(change)
    }

    /// Moves a generation to a queue, or out of all.
    pub(super) fn set_stage(&mut self, generation: u32, stage: Option<(Stage, u64)>) {
        let Some(before) = self.generation(generation).map(Generation::stage) else { return };
        if before == stage {
            return;
        }

        if let Some((before, _)) = before {
            self.queues[before as usize].remove(&mut self.generations.items, generation);
        }
        self.update(generation, |state| {
            state.stage = stage.map(|(stage, _)| stage);
            state.link.seq = stage.map_or(0, |(_, time_us)| time_us);
        });
        if let Some((stage, _)) = stage {
            self.queues[stage as usize].insert(&mut self.generations.items, generation);
        }
    }

    /// The generations in a queue, with their times.
    #[inline]
    pub(super) fn queue(&self, stage: Stage) -> impl Iterator<Item = (u32, u64)> {
        let items = &self.generations.items;
        let mut previous = None;
        core::iter::from_fn(move || {
            let at = previous.map_or(self.queues[stage as usize].head(), |at| Ends::next(items, at))?;
            previous = Some(at);
            Some((at, items.get(at as usize)?.link.seq))
        })
    }

    /// The sequence number and the number of a row's first entry that are not below the given ones.
    #[inline]
    pub(super) fn first_in_row(&self, row: u32, seq: u64, at: u32) -> Option<(u64, u32)> {
        self.lists.items_from(row, seq, at).next()
    }

    /// The sequence numbers and the numbers of a row's entries after `seq`.
    pub(super) fn row_after(&self, row: u32, seq: u64) -> ListItems<'_> {
        self.lists.items_from(row, seq, u32::MAX)
    }

    pub(crate) fn oldest_tombstone(&self) -> Option<u32> {
        self.lists.items_from(TOMBSTONES, 0, 0).next().map(|(_, at)| at)
    }

    /// Returns some of the memory that a much larger store has left behind.
    #[inline]
    pub(crate) fn trim(&mut self) {
        self.pages.trim();
        if let Some(generations) = self.generations.trim() {
            self.index.shrink_to(generations);
        }
    }
}

/// Everything that has strings in the arena.
pub(crate) struct AllOwners<'a, H> {
    pub(crate) slots: &'a mut [Slot<H>],
    pub(crate) packed: &'a mut Packed<H>,
}

impl<H> Owners<H> for AllOwners<'_, H> {
    #[inline]
    fn handle_mut(&mut self, owner: u32) -> Option<&mut H> {
        if owner & PACKED == 0 { self.slots.handle_mut(owner) } else { self.packed.handle_mut(owner)?.as_mut() }
    }
}

/// The page of a packed entry.
#[inline]
const fn page_of(at: u32) -> u32 {
    at & !TAG_MASK
}
