//! The trees that order the heads and parts of [typed keys](crate::typed) by key, generation and class.
#![cfg_attr(not(feature = "alloc"), allow(dead_code, reason = "typed keys are read and written only on the heap"))]

use super::stage::{NO_DEADLINE, Stage};
use crate::replicated::chain::{Ends, Link, Linked};
use crate::replicated::typed_entry::{Class, DATABASES};
use crate::storage::{Buf, Storage};

/// The index has one tree per this many slots. The hash of a key selects its tree, so a search visits few records.
const SLOTS_PER_TREE: usize = 16;
/// A position in a tree consists of 40 bits for the key, 21 for the generation and 3 for the class.
pub(super) const KEY_BITS: u64 = !0 << 24;
pub(super) const CLASS_BITS: u64 = 7;
/// Set in `link.note` of the one anchor that stands for its key in `Generations::keys`.
pub(super) const COUNTED: u32 = 1 << 31;

#[derive(Clone, Copy)]
pub(super) struct Record {
    /// `seq` is 0 outside the trees. `note` has the number of a head's members and [`COUNTED`], or the scan position
    /// of a member, which orders the members of a generation.
    pub(super) link: Link,
    /// The deadline of a head or an override. The queues lose it while the entry is hidden for another reason.
    /// A member has its place in the order of arrival instead.
    pub(super) deadline_us: u64,
}

pub(super) const UNUSED: Record = Record { link: Link::new(0, 0), deadline_us: NO_DEADLINE };

impl Linked for Record {
    fn link(&self) -> &Link {
        &self.link
    }

    fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }
}

/// A generation whose parts are being hidden.
#[derive(Clone, Copy)]
pub(super) struct Hiding {
    /// The position and the scan position of the next part.
    pub(super) next: (u64, u32),
    /// The stage of parts without an anchor.
    pub(super) stage: Stage,
}

#[derive(Clone)]
pub(super) struct Generations<S: Storage> {
    /// Indexed by slot.
    pub(super) records: S::PerKey<Record>,
    pub(super) trees: S::PerKey<Ends>,
    /// The number of records in all trees.
    pub(super) len: usize,
    /// How many of them are heads or increments of fields.
    pub(super) field_parts: usize,
    /// The number of keys in each database, except for those that [`LwwMap::len`] counts.
    pub(super) keys: [u32; DATABASES],
    /// Heads whose key has had several visible generations since it was last checked for losers.
    pub(super) contested: S::Changing<u32>,
    pub(super) hiding: S::Changing<Hiding>,
    /// The number of members that were ever added.
    arrivals: u64,
    /// The latest timestamp of any head. New timestamps exceed it, so that a new generation beats a deleted one.
    pub(super) latest_head_us: u64,
}

impl<S: Storage> Generations<S> {
    pub(super) fn new(keys: usize) -> Self {
        Self {
            records: S::PerKey::with_limit(keys),
            trees: S::PerKey::with_limit(keys.div_ceil(SLOTS_PER_TREE)),
            len: 0,
            field_parts: 0,
            keys: [0; DATABASES],
            contested: S::Changing::with_limit(keys),
            hiding: S::Changing::with_limit(keys),
            arrivals: 0,
            latest_head_us: 0,
        }
    }

    pub(super) fn record(&self, at: u32) -> &Record {
        self.records.get(at as usize).unwrap_or(&UNUSED)
    }

    pub(super) fn edit(&mut self, at: u32, change: impl FnOnce(&mut Record)) {
        if let Some(record) = self.records.grown_to(at as usize, UNUSED) {
            change(record);
        }
    }

    /// The index of the tree for a position, or for the hash of its key.
    #[inline]
    pub(super) fn tree_index(&self, position: u64) -> usize {
        (((position >> 32) * self.trees.limit() as u64) >> 32) as usize
    }

    /// The first slot at or after a position, among those in the same tree.
    #[inline]
    pub(super) fn seek(&self, position: u64) -> Option<u32> {
        self.trees.get(self.tree_index(position))?.seek(&self.records, position.saturating_sub(1))
    }

    /// Like [`Generations::seek`], but skips the members before a scan position.
    pub(super) fn seek_part(&self, from: (u64, u32)) -> Option<u32> {
        let [_, first] =
            self.trees.get(self.tree_index(from.0))?.partition(&self.records, |it| (it.seq, it.note) < from);
        first
    }

    /// Adds a part to its tree.
    pub(super) fn add_part(&mut self, at: u32, position: u64, scan_position: u32) {
        let (tree, arrival) = (self.tree_index(position), self.arrivals);
        self.edit(at, |record| record.link = Link::new(position, scan_position));
        self.field_parts += usize::from(position & CLASS_BITS == Class::Field as u64);
        if position & CLASS_BITS >= Class::Member as u64 {
            self.edit(at, |record| record.deadline_us = arrival);
            self.arrivals += 1;
        }
        if let Some(tree) = self.trees.grown_to(tree, Ends::empty()) {
            let [before, _] = tree.partition(&self.records, |it| (it.seq, it.note) <= (position, scan_position));
            tree.insert_after(&mut self.records, before, at);
            self.len += 1;
        }
    }

    pub(super) fn remove_part(&mut self, at: u32) {
        self.field_parts -= usize::from(self.record(at).link.seq & CLASS_BITS == Class::Field as u64);
        self.place(at, 0);
        self.edit(at, |record| *record = UNUSED);
    }

    /// Moves a slot to a position in a tree, or with 0 out of its tree.
    pub(super) fn place(&mut self, at: u32, position: u64) {
        let before = self.record(at).link.seq;
        if before == position {
            return;
        }
        let [old, new] = [before, position].map(|position| self.tree_index(position));
        if let Some(tree) = self.trees.get_mut(old).filter(|_| before != 0) {
            tree.remove(&mut self.records, at);
            self.len -= 1;
        }
        self.edit(at, |record| record.link.seq = position);
        if position != 0
            && let Some(tree) = self.trees.grown_to(new, Ends::empty())
        {
            tree.insert(&mut self.records, at);
            self.len += 1;
        }
    }

    pub(super) fn set_counted(&mut self, at: u32, database: usize, is_counted: bool) {
        if (self.record(at).link.note & COUNTED != 0) != is_counted {
            self.edit(at, |record| record.link.note ^= COUNTED);
            if let Some(keys) = self.keys.get_mut(database) {
                *keys = if is_counted { *keys + 1 } else { keys.saturating_sub(1) };
            }
        }
    }
}
