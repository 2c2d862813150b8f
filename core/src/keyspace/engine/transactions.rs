//! Remembers which of this node's recent changes belong to one transaction, so that a message does not end between
//! them. Peers then have all of a transaction or none of it, even if this node is lost.
//!
//! Messages do not mark transactions. For other rows, a node therefore keeps together what has arrived in one oversized
//! message. The log records these ranges, and those of this node's large transactions.

use super::{Engine, KeyspaceState};
use crate::causality::{Dot, Range, RowId};
use crate::replicated::Product;
use crate::storage::{Buf, Storage};

/// How many of the latest changes are remembered.
const WINDOW: u64 = 1 << 20;
/// Up to this size, a transaction is measured only near the end of a message.
const SMALL_BYTES: usize = 4 << 10;
/// A transaction of this size in the log may exceed the smallest window of a peer.
const LARGE_BYTES: usize = 16 << 10;
/// How many large transactions are remembered as ranges: the latest ones, and the longest of the earlier ones.
const LATEST_RANGES: usize = 16;
const LONGEST_RANGES: usize = 16;

/// One bit per change of this node, set if it continues the transaction of the previous change.
#[derive(Clone)]
pub(crate) struct Transactions<S: Storage> {
    /// A ring of [`WINDOW`] bits, indexed by sequence number.
    bits: S::PerKey<u64>,
    /// The last change whose bit was written.
    last: Dot,
    /// All transactions after this change have at most [`SMALL_BYTES`].
    last_large: u64,
    /// Large transactions of all rows, oldest first.
    ranges: heapless::Vec<Range, { LATEST_RANGES + LONGEST_RANGES }>,
}

impl<S: Storage> Transactions<S> {
    pub(super) fn new() -> Self {
        Self {
            bits: S::PerKey::with_limit((WINDOW / 64) as usize),
            last: Dot { row: RowId(0), seq: 0 },
            last_large: 0,
            ranges: heapless::Vec::new(),
        }
    }

    /// Records that the changes after `after` up to `last` are one transaction. Amortized O(1) per change.
    fn record(&mut self, after: u64, last: Dot, bytes: usize) {
        if last.row != self.last.row {
            self.bits.clear();
            self.last.seq = 0;
            self.last_large = 0;
        }
        if after < self.last.seq {
            // A full disk has rolled changes back.
            self.ranges.retain(|range| range.row != last.row || range.last <= after);
        }

        // Single changes are not recorded, so the bits since the previous transaction are cleared too.
        let unchanged_to = self.last.seq.min(after).max(last.seq.saturating_sub(WINDOW));
        for seq in unchanged_to + 1..=last.seq {
            if let Some(word) = self.bits.grown_to((seq % WINDOW / 64) as usize, 0) {
                let continues = seq > after + 1;
                *word &= !(1 << (seq % 64));
                *word |= u64::from(continues) << (seq % 64);
            }
        }
        self.last = last;

        if bytes > SMALL_BYTES {
            self.last_large = self.last_large.max(last.seq);
        }
        if bytes > LARGE_BYTES {
            self.keep_together(Range { row: last.row, after, last: last.seq });
        }
    }

    fn keep_together(&mut self, range: Range) {
        // A checkpoint repeats the ranges of earlier batches.
        self.ranges.retain(|known| *known != range);

        // Dropping a range loses no change, but its transaction may be split between messages.
        if self.ranges.is_full() {
            let earlier = self.ranges.iter().take(LONGEST_RANGES + 1).enumerate();
            let shortest = earlier.min_by_key(|(_, range)| range.last - range.after).map_or(0, |(at, _)| at);
            self.ranges.remove(shortest);
        }
        let _ = self.ranges.push(range);
    }

    /// An upper bound on the size of the transaction that includes this change, if one is known.
    pub(in crate::keyspace) fn bytes_max(&self, dot: Dot) -> Option<usize> {
        (self.range_of(dot).is_none() && dot.seq > self.last_large).then_some(SMALL_BYTES)
    }

    fn continues(&self, row: RowId, seq: u64) -> bool {
        row == self.last.row
            && self.last.seq.checked_sub(seq).is_some_and(|age| age < WINDOW)
            && self.bits.get((seq % WINDOW / 64) as usize).is_some_and(|word| word >> (seq % 64) & 1 == 1)
    }

    fn range_of(&self, dot: Dot) -> Option<&Range> {
        self.ranges.iter().find(|range| range.row == dot.row && range.after < dot.seq && dot.seq <= range.last)
    }

    /// The last change of the transaction that includes `dot`.
    pub(in crate::keyspace) fn end_of(&self, dot: Dot) -> u64 {
        if let Some(range) = self.range_of(dot) {
            return range.last;
        }

        let later_changes = (dot.seq + 1..).take_while(|seq| self.continues(dot.row, *seq)).count();
        dot.seq + later_changes as u64
    }
}

impl<S: Storage> KeyspaceState<S> {
    pub(crate) fn large_keyspace_transactions(&self) -> &[Range] {
        &self.transactions.ranges
    }
}

impl<S: Product> Engine<S> {
    #[inline]
    pub(in crate::keyspace) fn transactions(&self) -> Option<&Transactions<S>> {
        self.keyspace.as_deref().map(|state| &state.transactions)
    }

    /// Records that a range of a peer's row, or of a past epoch, may be one large transaction.
    pub(crate) fn keep_keyspace_range_together(&mut self, range: Range) {
        let has_several_changes = range.last > range.after + 1;
        if has_several_changes && let Some(state) = self.keyspace.as_deref_mut() {
            state.transactions.keep_together(range);
        }
    }

    /// Records that the changes made since [`Replica::last_seq`](crate::replicated::Replica::last_seq) was `after` are
    /// one transaction. `bytes` returns an upper bound on its size in the log.
    #[inline]
    pub(crate) fn end_keyspace_transaction(&mut self, after: u64, bytes: impl FnOnce() -> usize) {
        if let Some(state) = self.keyspace.as_deref_mut()
            && let Some(row) = self.replica.own_row()
            && self.replica.last_seq() > after + 1
        {
            state.transactions.record(after, Dot { row, seq: self.replica.last_seq() }, bytes());
        }
    }
}
