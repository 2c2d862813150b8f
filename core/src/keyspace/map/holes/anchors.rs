//! The keys behind holes: one record for each evicted root or head, however many parts its generation had.

use crate::causality::{Dot, Range, RowId};
use crate::id::{Value, mix2};
pub(crate) use crate::replicated::chain::{Ends, Link, Linked};
use crate::replicated::entry_id::EntryId;
use crate::storage::{Buf, Index, Limits, Storage};

/// The memory of an anchor in the index.
const INDEX_BYTES: usize = 12;
/// A table that has had more anchors than this returns its memory when it becomes empty.
const RETAINED_SLOTS: usize = 4_096;
/// The lowest bits of [`Anchor::key`].
const HEAD_BIT: u64 = 1;
const NON_ZERO_BIT: u64 = 2;

/// Identifies the generation whose root or head was evicted, so that a later write of its key closes the hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Anchor {
    /// The hash of the key with bit 1 set. Bit 0 is set for a head.
    pub(crate) key: u64,
    pub(crate) stamp_us: u64,
}

impl Anchor {
    /// The anchor of the entry under a key of the store; `None` for a part.
    pub(crate) fn of(key: Value<'_>, stamp_us: u64) -> Option<Self> {
        let typed = if let Value::Text(text) = key { EntryId::of_part(text) } else { None };
        match typed {
            None => Some(Self { key: key.hash() & !HEAD_BIT | NON_ZERO_BIT, stamp_us }),
            Some(EntryId { key, generation, name: [] }) => {
                Some(Self { key: key.hash() | HEAD_BIT | NON_ZERO_BIT, stamp_us: generation.stamp_us })
            }
            Some(_) => None,
        }
    }

    const fn is_head(self) -> bool {
        self.key & HEAD_BIT != 0
    }

    /// Whether this entry ends the generation of `other`, or is its anchor.
    const fn replaces(self, other: Self) -> bool {
        if self.is_head() {
            other.key == self.key && other.stamp_us == self.stamp_us
        } else {
            other.key & !HEAD_BIT == self.key && other.stamp_us <= self.stamp_us
        }
    }

    /// The same for the root and the heads of a key.
    const fn index_hash(self, secret: u64) -> u64 {
        mix2(secret, self.key >> 1)
    }
}

#[derive(Clone, Copy)]
struct Slot {
    /// `seq` and `note` are the dot and its row. In a free slot, `note` is the next free one.
    pub(crate) link: Link,
    anchor: Anchor,
}

impl Linked for Slot {
    fn link(&self) -> &Link {
        &self.link
    }

    fn link_mut(&mut self) -> &mut Link {
        &mut self.link
    }
}

impl Slot {
    const fn dot(&self) -> Dot {
        Dot { row: RowId(self.link.note), seq: self.link.seq }
    }
}

/// Anchors, ordered by dot and indexed by key. There are at most as many as the map has slots.
#[derive(Clone)]
pub(super) struct Anchors<S: Storage> {
    slots: S::PerKey<Slot>,
    rows: S::PerRow<Ends>,
    by_key: S::KeyIndex,
    secret: u64,
    len: usize,
    /// The first free slot, if there are more slots than anchors.
    free: u32,
    /// How many anchors a full table has replaced. It takes its slots in turn, which approximates their age.
    replaced: usize,
}

impl<S: Storage> Anchors<S> {
    pub(super) fn new(limits: &Limits, secret: u64) -> Self {
        Self {
            slots: S::PerKey::with_limit(limits.keys),
            rows: S::PerRow::with_limit(limits.rows),
            by_key: S::KeyIndex::with_limit(limits.keys),
            secret,
            len: 0,
            free: 0,
            replaced: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn bytes(&self) -> usize {
        self.slots.len() * (size_of::<Slot>() + INDEX_BYTES)
    }

    fn seek(&self, range: Range) -> Option<u32> {
        let first = self.rows.get(range.row.at())?.seek(&self.slots, range.after);
        first.filter(|at| self.slots[*at as usize].link.seq <= range.last)
    }

    /// The anchors in a range, in order and with their sequence numbers.
    pub(super) fn within(&self, range: Range) -> impl Iterator<Item = (u64, Anchor)> {
        let slots = core::iter::successors(self.seek(range), |at| Ends::next(&self.slots, *at));
        let anchors = slots.map(|at| &self.slots[at as usize]).map(|slot| (slot.link.seq, slot.anchor));
        anchors.take_while(move |(seq, _)| *seq <= range.last)
    }

    /// Returns false if an anchor was lost for lack of space.
    pub(super) fn insert(&mut self, dot: Dot, anchor: Anchor) -> bool {
        self.remove(Range::of(dot));
        let is_full = self.len > 0 && self.len == self.slots.limit();
        if is_full {
            self.release((self.replaced % self.len) as u32);
            self.replaced = self.replaced.wrapping_add(1);
        }

        let Self { slots, rows, by_key, secret, len, free, .. } = self;
        let Some(tree) = rows.grown_to(dot.row.at(), Ends::empty()) else { return false };
        let slot = Slot { link: Link::new(dot.seq, dot.row.0), anchor };
        let mut at = *len as u32;
        if *len < slots.len() {
            at = *free;
            *free = slots[at as usize].link.note;
            slots[at as usize] = slot;
        } else if slots.push(slot).is_err() {
            return false;
        }

        tree.insert(slots, at);
        by_key.insert(anchor.index_hash(*secret), at, |at| slots[at as usize].anchor.index_hash(*secret));
        *len += 1;
        !is_full
    }

    fn release(&mut self, at: u32) {
        let Self { slots, rows, by_key, secret, len, free, .. } = self;
        let Slot { link, anchor } = slots[at as usize];
        if let Some(tree) = rows.get_mut(link.note as usize) {
            tree.remove(slots, at);
        }
        by_key.remove(anchor.index_hash(*secret), at, |at| slots[at as usize].anchor.index_hash(*secret));

        slots[at as usize].link.note = *free;
        *free = at;
        *len -= 1;
    }

    /// O(log anchors) for each anchor in the range.
    pub(super) fn remove(&mut self, range: Range) {
        while let Some(at) = self.seek(range) {
            self.release(at);
        }
        if self.len == 0 && self.slots.len() > RETAINED_SLOTS {
            self.by_key = S::KeyIndex::with_limit(self.slots.limit());
            self.slots = S::PerKey::with_limit(self.slots.limit());
        }
    }

    /// The dot of an anchor that a write or deletion replaces.
    pub(super) fn replaced_by(&self, key: Value<'_>, stamp_us: u64) -> Option<Dot> {
        if self.len == 0 {
            return None;
        }

        let new = Anchor::of(key, stamp_us)?;
        let at = self.by_key.find(new.index_hash(self.secret), |at| new.replaces(self.slots[at as usize].anchor))?;
        Some(self.slots[at as usize].dot())
    }

    /// See [`Holes::for_each_head`](super::Holes::for_each_head).
    #[cfg(feature = "alloc")]
    pub(super) fn for_each_head(&self, key: &str, mut visit: impl FnMut(RowId, u64)) {
        if self.len == 0 {
            return;
        }
        let Some(root) = Anchor::of(Value::Text(key), 0) else { return };

        // The index has no iterator. A search that accepts nothing visits all candidates.
        self.by_key.find(root.index_hash(self.secret), |at| {
            let slot = &self.slots[at as usize];
            if slot.anchor.key == root.key | HEAD_BIT {
                visit(slot.dot().row, slot.anchor.stamp_us);
            }
            false
        });
    }
}
