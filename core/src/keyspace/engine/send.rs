//! What the keyspace adds to the entries of a message: notes, and the rule that a transaction, or the unconfirmed
//! changes of a primary, travel in one message.

use crate::causality::{Dot, Entry, Range, RowId};
use crate::engine::Engine;
use crate::engine::send::{Draft, EntryWriter};
use crate::gossip::Plan;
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
        let expansion = if F::IS_LINE { 6 } else { 2 };
        Self { entries, bytes: log_bytes * expansion + entries * framing_bytes::<F>() }
    }
}

impl<S: Product> Engine<S> {
    /// Limits the entries that a planned message may carry.
    #[inline(always)]
    pub(crate) fn restrict_plan_for_keyspace(&self, plan: &mut Plan) {
        if self.is_in_outage(plan.to()) || self.has_doubtful_deadlines() || self.keyspace_allowed_bytes() == 0 {
            plan.withhold_entries();
        }
        if self.is_primary() {
            plan.avoid_gaps();
        }
    }
}

impl<S: Product, F: Form> Draft<'_, S, F> {
    /// The number of entries in a range and their size in a message, unless that exceeds `bytes_max`.
    fn measure(&self, range: Range, bytes_max: usize) -> Option<Size> {
        let mut entries = self.engine.replica.entries(range);
        let mut size = Size { entries: 0, bytes: 0 };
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
    /// Resets the state for a chunk of `row` that follows the sequence number `from`.
    #[inline(always)]
    pub(crate) fn begin_keyspace_chunk(&mut self, row: RowId, from: u64) {
        let engine = self.draft.engine;
        self.row = row;
        self.seq = from;
        self.reserved_to = 0;
        if self.draft.uses_keyspace() {
            self.confirmed = engine.unconfirmed_in(row).map_or(u64::MAX, |unconfirmed| unconfirmed.after);
        }
        self.horizon = engine.replica.store.map.keyspace_horizon(row);
    }

    /// Writes a skip that no entry follows.
    #[inline(always)]
    pub(crate) fn write_keyspace_skip(&mut self, superseded: u64) -> bool {
        self.write_with_keyspace_notes(superseded, None, None)
    }

    /// Writes a skip and an entry with the notes of the keyspace.
    pub(crate) fn write_with_keyspace_notes(
        &mut self,
        superseded: u64,
        entry: Option<&Entry<'_>>,
        deadline_us: Option<u64>,
    ) -> bool {
        let map = &self.draft.engine.replica.store.map;
        let horizon = (superseded > 0 && self.seq < self.horizon).then_some(Note::Horizon(self.horizon));
        let note = match entry {
            Some(_) => deadline_us.map(|deadline_us| Note::Remaining(map.keyspace_remaining_ms(deadline_us))),
            None => map.first_keyspace_hole(Range::of(Dot { row: self.row, seq: self.seq + 1 })).map(|_| Note::Hole),
        };

        if horizon.is_some() {
            self.horizon = 0;
        }
        self.seq += superseded + u64::from(entry.is_some());
        self.data.annotated([horizon, note], superseded, entry)
    }

    /// Reserves space for the changes that belong together with the entry after `superseded` dots, and returns whether
    /// the entry may be written. Changes that do not fit wait for the next message, unless they start this one.
    pub(crate) fn reserve_keyspace_transaction(&mut self, superseded: u64, entry: &Entry<'_>) -> bool {
        let engine = self.draft.engine;
        let dot = Dot { row: self.row, seq: self.seq + superseded + 1 };
        let Some(transactions) = engine.transactions() else { return true };
        if dot.seq <= self.reserved_to {
            return true;
        }

        if !self.data.has_data() {
            let has_memory = self.request_memory(F::entry_len(entry));
            if !has_memory {
                return false;
            }
        }

        if dot.seq > self.confirmed {
            let reserved = self.reserve_unconfirmed(dot);
            if let Some(fits) = reserved {
                return fits;
            }
        }

        self.reserved_to = transactions.end_of(dot);
        let range = Range { last: self.reserved_to, ..Range::of(dot) };
        let is_single_entry = range.last == dot.seq;
        let surely_fits = |log_bytes| self.has_space(Size::at_most::<F>(range, log_bytes));
        if is_single_entry || transactions.bytes_max(dot).is_some_and(surely_fits) {
            return true;
        }

        // A transaction that exceeds every message is split.
        let starts_message = !self.data.has_data();
        let Some(size) = self.draft.measure(range, self.data.space()) else { return starts_message };

        // If later changes have superseded a part of the transaction, it is incomplete without them.
        let is_partly_superseded = || (size.entries as u64) < superseded + range.last - range.after;
        if starts_message
            && is_partly_superseded()
            && let Some(rest) = self.draft.measure(self.rest_from(dot), self.data.space().min(3 * size.bytes))
        {
            return self.reserve(self.rest_from(dot), rest);
        }
        self.reserve(range, size)
    }

    /// Reserves space for the unconfirmed changes from `dot` on. Returns whether they fit, or `None` if they are split.
    fn reserve_unconfirmed(&mut self, dot: Dot) -> Option<bool> {
        let engine = self.draft.engine;
        let range = self.rest_from(dot);
        let space = self.data.space();
        let unconfirmed = engine.unconfirmed_in(dot.row)?;
        self.confirmed = u64::MAX;

        let estimate = unconfirmed.bytes.map(|bytes| Size::at_most::<F>(range, bytes));
        let is_small = |size: &Size| size.bytes <= space.min(engine.keyspace_allowed_bytes());
        match estimate.filter(is_small).or_else(|| self.draft.measure(range, space.min(unconfirmed.bytes_max))) {
            Some(size) => Some(self.reserve(range, size)),
            None if self.data.has_data() => Some(false),
            None => None,
        }
    }

    /// The changes from `dot` up to the frontier of its row.
    fn rest_from(&self, dot: Dot) -> Range {
        let frontier = self.draft.engine.replica.causality.rows.get(dot.row).frontier;
        Range { last: frontier.max(dot.seq), ..Range::of(dot) }
    }

    fn has_space(&self, size: Size) -> bool {
        self.entries_left.as_deref().is_none_or(|left| size.entries <= *left) && self.data.has_space(size.bytes)
    }

    /// Whether the driver has the memory for a message of this size. If not, the size is reported to the driver.
    fn request_memory(&mut self, bytes: usize) -> bool {
        let is_allowed = bytes <= self.draft.engine.keyspace_allowed_bytes();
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
        if let Some(left) = self.entries_left.as_deref_mut() {
            *left = size.entries.max(*left);
        }
        self.request_memory(size.bytes)
    }
}
