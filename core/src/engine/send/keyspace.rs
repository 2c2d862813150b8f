//! What the keyspace adds to the entries of a message: notes, and the rule that a transaction, or the unconfirmed
//! changes of a primary, travel in one message.

use super::{Draft, EntryWriter};
use crate::causality::{Dot, Entry, Range};
use crate::output::Sink;
use crate::replicated::Product;
use crate::wire::gossip::{Form, Note};

/// What an entry can take besides its own length: notes and a skip.
const fn framing_bytes<F: Form>() -> usize {
    F::FRAMING.entry + F::FRAMING.skip + F::LEVEL.notes
}

/// The size of changes in a message.
#[derive(Clone, Copy)]
struct Size {
    entries: usize,
    bytes: usize,
}

impl Size {
    /// An upper bound for a range that takes `log_bytes` in the log. JSON needs at most 6 bytes for each byte. The
    /// compact form differs from the log only in its numbers.
    const fn at_most<F: Form>(range: Range, log_bytes: usize) -> Self {
        let entries = (range.last - range.after) as usize;
        Self { entries, bytes: log_bytes * if F::IS_LINE { 6 } else { 2 } + entries * framing_bytes::<F>() }
    }
}

impl<S: Product, F: Form> Draft<'_, S, F> {
    /// The number of entries in a range and their size in a message, unless that exceeds `bytes_max`.
    fn measure(&self, range: Range, bytes_max: usize) -> Option<Size> {
        let (mut entries, mut size) = (self.engine.replica.entries(range), Size { entries: 0, bytes: 0 });
        while let Some((_, entry, _)) = entries.next() {
            size.entries += 1;
            size.bytes += F::entry_len(&entry) + framing_bytes::<F>();
            if size.bytes > bytes_max {
                return None;
            }
        }
        Some(size)
    }
}

impl<S: Product, W: Sink, F: Form> EntryWriter<'_, '_, '_, S, W, F> {
    /// Writes a skip and an entry with the notes of feature level 1.
    pub(super) fn annotated(&mut self, superseded: u64, entry: Option<&Entry<'_>>, deadline_us: Option<u64>) -> bool {
        let map = &self.draft.engine.replica.store.map;
        let horizon = (superseded > 0 && self.seq < self.horizon).then_some(Note::Horizon(self.horizon));
        let note = match entry {
            Some(_) => deadline_us.map(|deadline_us| Note::Remaining(map.remaining_ms(deadline_us))),
            None => map.first_hole(Range::of(Dot { row: self.row, seq: self.seq + 1 })).map(|_| Note::Hole),
        };
        if horizon.is_some() {
            self.horizon = 0;
        }
        self.seq += superseded + u64::from(entry.is_some());
        self.data.annotated([horizon, note], superseded, entry)
    }

    /// Whether the entry after `superseded` dots may be written. Changes that belong together and do not fit wait for
    /// the next message, unless they start this one.
    pub(super) fn may_start(&mut self, superseded: u64, entry: &Entry<'_>) -> bool {
        let (engine, dot) = (self.draft.engine, Dot { row: self.row, seq: self.seq + superseded + 1 });
        let Some(transactions) = engine.transactions().filter(|_| dot.seq > self.reserved_to) else { return true };
        if !self.data.has_data() && !self.is_allowed(F::entry_len(entry)) {
            return false;
        }
        if dot.seq > self.confirmed
            && let Some(fits) = self.start_unconfirmed(dot)
        {
            return fits;
        }
        self.reserved_to = transactions.end_of(dot);
        let range = Range { last: self.reserved_to, ..Range::of(dot) };
        let is_small = |bytes| self.has_space(Size::at_most::<F>(range, bytes));
        if range.last == dot.seq || transactions.bytes_max(dot).is_some_and(is_small) {
            return true;
        }
        // A transaction that exceeds every message is split.
        let Some(size) = self.draft.measure(range, self.data.space()) else { return !self.data.has_data() };
        // If later changes have superseded a part of the transaction, it is incomplete without them.
        if !self.data.has_data()
            && (size.entries as u64) < superseded + range.last - range.after
            && let Some(rest) = self.draft.measure(self.rest_from(dot), self.data.space().min(3 * size.bytes))
        {
            return self.reserve(self.rest_from(dot), rest);
        }
        self.reserve(range, size)
    }

    /// Like [`EntryWriter::may_start`], for the first unconfirmed change. Returns `None` if they have to be split.
    fn start_unconfirmed(&mut self, dot: Dot) -> Option<bool> {
        let (engine, range, space) = (self.draft.engine, self.rest_from(dot), self.data.space());
        let unconfirmed = engine.unconfirmed_in(dot.row)?;
        self.confirmed = u64::MAX;
        let estimate = unconfirmed.bytes.map(|bytes| Size::at_most::<F>(range, bytes));
        let is_small = |size: &Size| size.bytes <= space.min(engine.allowed_bytes());
        match estimate.filter(is_small).or_else(|| self.draft.measure(range, space.min(unconfirmed.bytes_max))) {
            Some(size) => Some(self.reserve(range, size)),
            None => self.data.has_data().then_some(false),
        }
    }

    /// The changes from `dot` up to the frontier of its row.
    fn rest_from(&self, dot: Dot) -> Range {
        Range { last: self.draft.engine.replica.causality.rows.get(dot.row).frontier.max(dot.seq), ..Range::of(dot) }
    }

    fn has_space(&self, size: Size) -> bool {
        self.entries_left.as_deref().is_none_or(|left| size.entries <= *left) && self.data.has_space(size.bytes)
    }

    /// Whether the driver has the memory for a message of this size. If not, the size is reported to the driver.
    fn is_allowed(&mut self, bytes: usize) -> bool {
        let is_allowed = bytes <= self.draft.engine.allowed_bytes();
        self.needed_bytes = if is_allowed { 0 } else { bytes };
        is_allowed
    }

    /// Returns whether a range fits. An empty message grows for it.
    fn reserve(&mut self, range: Range, size: Size) -> bool {
        self.reserved_to = range.last;
        if self.data.has_data() {
            return self.has_space(size);
        }
        self.data.reserve(size.bytes);
        self.entries_left.as_deref_mut().into_iter().for_each(|left| *left = size.entries.max(*left));
        self.is_allowed(size.bytes)
    }
}
