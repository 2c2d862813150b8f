//! Reads and writes the ranges of dots that probes carry.
//!
//! A list of ranges is written as chunks of skips, which alternate between a range and the gap before the next one.
//! The dots 3 to 5 and 8 of a row are thus a chunk that starts after 2, with the skips 3, 2 and 1.
//!
//! A *page* is the part of a list that one probe covers. `probe.rs` lists the probes, `resync.rs` defines *pass* and
//! *source*, and `holes.rs` defines *hole*.

use crate::causality::{Causality, Dot, Range, RowId, Rows};
use crate::id::{id_of_row, is_valid_id};
use crate::output::Sink;
use crate::replicated::{LwwMap, Product, Replica, Replicated as _};
use crate::storage::{Buf, ID_BYTES_MAX, Limits, Storage};
use crate::wire::gossip::{Data, Form, Lists, Name, ReadChunks as _, RowName};
use crate::wire::{Item, SEQ_MAX};

/// Maximum number of ranges in one response.
pub(super) const PAGE_RANGES: usize = 4_096;
/// Maximum number of entries and rows that one request covers.
pub(super) const PAGE_ENTRIES: usize = 16_384;

/// Where a page starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cursor {
    /// The first request lists no dots and only fetches the source's version vector. This node catches up with that
    /// vector before it lists anything. Otherwise a third node could send it a deleted value whose dot the pass has
    /// already checked.
    Start,
    After(Dot),
    End,
}

impl Cursor {
    pub(super) const FIRST: Self = Self::After(Dot { row: RowId(0), seq: 0 });
}

/// Frontiers that this node waits to reach. They are fixed, because a peer's current vector keeps moving under
/// constant writes.
#[derive(Clone)]
pub(super) struct Target<S: Storage>(S::Changing<(RowId, u64)>);

impl<S: Storage> Target<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self(S::Changing::with_limit(limits.rows))
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Adds the rows in which a digest is ahead. Returns false if it has a row that is unknown here or does not fit.
    /// The caller must then not rely on the target: it could be reached while that row's changes are still missing.
    pub(super) fn extend<'m>(&mut self, causality: &Causality<S>, lists: &impl Lists<'m>) -> bool {
        for (name, frontier) in lists.digest() {
            let Some(row) = find_row(causality, name) else { return false };
            if causality.rows.get(row).frontier >= frontier {
                continue;
            }
            if self.0.push((row, frontier)).is_err() {
                return false;
            }
        }
        true
    }

    pub(super) fn is_reached(&self, rows: &Rows<S>) -> bool {
        self.0.iter().all(|(row, frontier)| rows.get(*row).frontier >= *frontier)
    }
}

/// A row's name as text: the node's id and the epoch.
type RowText = heapless::String<{ ID_BYTES_MAX + 20 }>;

pub(super) fn find_row<S: Storage>(causality: &Causality<S>, name: RowName<'_>) -> Option<RowId> {
    let RowName::Text(name) = name else { return None };
    let mut scratch = RowText::new();
    causality.find_row(name.unescape(&mut scratch)?)
}

/// Calls `each` for the ranges of a probe, skipping unknown rows. Stops and returns false if `each` returns false or
/// the probe contains an entry.
pub(super) fn visit_ranges<'m, S: Storage>(
    causality: &Causality<S>,
    lists: &impl Lists<'m>,
    mut each: impl FnMut(Range) -> bool,
) -> bool {
    let Some(mut chunks) = lists.data() else { return true };
    // Bounded by the length of the message.
    while let Some((name, mut after)) = chunks.chunk() {
        let row = find_row(causality, name);
        let mut is_gap = false;
        while let Some(item) = chunks.item() {
            let Item::Skip(count) = item else { return false };
            let last = (after + count).min(SEQ_MAX);
            if !is_gap
                && let Some(row) = row
                && !each(Range { row, after, last })
            {
                return false;
            }

            after = last;
            is_gap = !is_gap;
        }
    }
    true
}

/// A dot in a row that this node does not know.
#[derive(Clone, Debug)]
pub(super) struct ForeignDot {
    row: RowText,
    pub(super) seq: u64,
}

impl ForeignDot {
    /// The last dot of a probe's ranges, if its row has a valid name and is unknown here.
    pub(super) fn at_end_of<'m, S: Storage>(causality: &Causality<S>, lists: &impl Lists<'m>) -> Option<Self> {
        let mut chunks = lists.data()?;
        let mut end = None;
        // Bounded by the length of the message.
        while let Some((name, mut seq)) = chunks.chunk() {
            while let Some(item) = chunks.item() {
                let Item::Skip(count) = item else { return None };
                seq = (seq + count).min(SEQ_MAX);
            }
            end = Some((name, seq));
        }

        let (RowName::Text(name), seq @ 1..) = end? else { return None };
        let row = RowText::try_from(name.unescape(&mut RowText::new())?).ok()?;
        let is_valid = is_valid_id(id_of_row(&row), causality.members.id_bytes_max());
        (is_valid && causality.find_row(&row).is_none()).then_some(Self { row, seq })
    }

    pub(super) fn row_name(&self) -> Name<'_> {
        // The text already includes the epoch, and an epoch of 0 adds nothing to it.
        Name::full(&self.row, 0)
    }
}

/// Calls `each` for the parts of `range` that are dead: seen by this node, and neither in the map nor holes. Stops and
/// returns false if `each` returns false or `budget`, the number of entries to visit, runs out.
pub(super) fn visit_dead<S: Product>(
    replica: &Replica<S>,
    range: Range,
    budget: &mut usize,
    mut each: impl FnMut(Range) -> bool,
) -> bool {
    let map = &replica.store.map;
    let row = replica.causality.rows.get(range.row);

    // A hole may be alive. A peer would free its value if it were reported as dead.
    let mut visit_without_holes = |mut dead: Range| {
        for hole in map.keyspace_holes().into_iter().flat_map(move |holes| holes.within(dead)) {
            if hole.after > dead.after && !each(Range { last: hole.after, ..dead }) {
                return false;
            }
            dead.after = hole.last;
        }
        dead.after == dead.last || each(dead)
    };

    // All dots up to the frontier were seen, so the candidates are the gaps between the stored entries.
    let last = range.last.min(row.frontier);
    let mut after = range.after;
    let mut next = map.seek(range.row, after);
    while after < last {
        if *budget == 0 {
            return false;
        }
        let stored = next.map_or(u64::MAX, |at| map.seq(at)).min(last + 1);
        let has_gap = stored > after + 1;
        if has_gap && !visit_without_holes(Range { after, last: stored - 1, ..range }) {
            return false;
        }

        after = stored;
        next = next.and_then(|at| map.next(at));
        *budget -= 1;
    }

    // Beyond the frontier, only single dots were seen.
    for seq in row.beyond().filter(|seq| *seq > range.after && *seq <= range.last) {
        let dot = Dot { row: range.row, seq };
        if map.slot_of(dot).is_none() && !visit_without_holes(Range::of(dot)) {
            return false;
        }
    }
    true
}

/// Writes ranges that ascend within each row.
pub(super) struct RangeWriter<'o, 'w, 'n, S: Storage, W: Sink, F: Form> {
    pub(super) data: Data<'o, 'w, 'n, W, F>,
    pub(super) causality: &'n Causality<S>,
    pub(super) last: Option<Dot>,
}

impl<S: Storage, W: Sink, F: Form> RangeWriter<'_, '_, '_, S, W, F> {
    /// Returns false if the range does not fit.
    pub(super) fn push(&mut self, Range { row, after, last }: Range) -> bool {
        if let Some(previous) = self.last.filter(|previous| previous.row == row && previous.seq < after) {
            let gap_fits = self.data.skip(after - previous.seq);
            if !gap_fits {
                return false;
            }
        } else {
            self.data.end();
            self.data.begin(row_name(self.causality, row), after);
        }

        let fits = self.data.skip(last - after);
        if fits {
            self.last = Some(Dot { row, seq: last });
        }
        fits
    }

    /// Lists the dots of the map's entries from `start` on, and returns where the next page starts.
    pub(super) fn write_holdings(&mut self, map: &LwwMap<S>, start: Dot) -> Cursor {
        let mut budget = PAGE_ENTRIES;
        for row in (start.row.0..self.causality.rows.len() as u32).map(RowId) {
            let mut listed = Dot { row, seq: if row == start.row { start.seq } else { 0 } };
            let mut next = map.seek(row, listed.seq);
            budget = budget.saturating_sub(1);

            // Each iteration writes a run of consecutive dots.
            while budget > 0
                && let Some(first) = next
            {
                let mut run = Range { row, after: map.seq(first) - 1, last: map.seq(first) - 1 };
                while budget > 0
                    && let Some(at) = next
                    && map.seq(at) <= run.last + 1
                {
                    run.last = map.seq(at);
                    next = map.next(at);
                    budget -= 1;
                }

                if !self.push(run) {
                    return Cursor::After(listed);
                }
                listed.seq = run.last;
            }

            if budget == 0 {
                return Cursor::After(listed);
            }
        }
        Cursor::End
    }
}

pub(super) fn row_name<S: Storage>(causality: &Causality<S>, row: RowId) -> Name<'_> {
    let (node, epoch) = causality.name(row);
    Name::full(node, epoch)
}
