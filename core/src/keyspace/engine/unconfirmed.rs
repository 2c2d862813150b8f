//! The changes of a primary that no quorum has confirmed yet.
//!
//! A message skips superseded entries, so a part of a row need not be a state that its writer has had. That is harmless
//! for confirmed changes, because a quorum stores such a state. The unconfirmed ones therefore travel in one message, up
//! to the sender's frontier, and a receiver does not accept them beyond a gap. The driver keeps them few.

use super::Engine;
use crate::causality::{Arg, Dot, Entry, RowId};
use crate::id::{NodeIndex, Value};
use crate::replicated::Product;

/// The log's bytes for the lengths of an entry, its timestamp, and an integer or a TTL.
pub(in crate::keyspace) const ENTRY_BYTES: usize = 40;

pub(crate) const fn text_len(value: Value<'_>) -> usize {
    if let Value::Text(text) = value { text.len() } else { 0 }
}

/// The bytes of an entry's strings.
pub(crate) fn text_bytes(entry: &Entry<'_>) -> usize {
    entry.args().iter().map(|arg| if let Arg::Text(text) = arg { text.len() } else { 0 }).sum()
}

/// The changes in a primary's row that follow the sequence number `after`.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Unconfirmed {
    pub node: NodeIndex,
    pub epoch: u64,
    pub after: u64,
    /// Their size in the log, which only the primary knows.
    pub bytes: Option<usize>,
    /// They are split beyond this size. A member that no longer hears the primary has an outdated `after`.
    pub bytes_max: usize,
}

impl<S: Product> Engine<S> {
    pub(in crate::keyspace) fn set_unconfirmed(&mut self, unconfirmed: Option<Unconfirmed>) {
        if let Some(state) = self.keyspace.as_deref_mut() {
            state.unconfirmed = unconfirmed;
        }
    }

    pub(in crate::keyspace) fn order_all_rows(&mut self, is_on: bool) {
        if let Some(state) = self.keyspace.as_deref_mut() {
            state.orders_all_rows = is_on;
        }
    }

    #[inline(always)]
    pub(in crate::keyspace) fn unconfirmed_in(&self, row: RowId) -> Option<&Unconfirmed> {
        let unconfirmed = self.keyspace.as_deref()?.unconfirmed.as_ref()?;
        let row = self.replica.causality.rows.get(row);
        (row.node == unconfirmed.node && row.epoch == unconfirmed.epoch).then_some(unconfirmed)
    }

    #[inline(always)]
    pub(in crate::keyspace) fn is_primary(&self) -> bool {
        self.keyspace.as_deref().and_then(|state| state.unconfirmed?.bytes).is_some()
    }

    /// Whether a change may be in the primary's row, and this node is missing an earlier one.
    ///
    /// A sender with the `same_vector` has the gap too. Unless its store is full, it keeps the primary's row in order,
    /// so this is another one, whose gap may never close.
    #[inline(always)]
    pub(crate) fn violates_keyspace_order(&self, dot: Dot, same_vector: bool) -> bool {
        let is_ordered = self.keyspace.as_deref().is_some_and(|state| state.orders_all_rows && !same_vector)
            || self.unconfirmed_in(dot.row).is_some_and(|unconfirmed| unconfirmed.node != self.me());
        is_ordered && dot.seq > self.replica.causality.rows.get(dot.row).frontier + 1
    }

    /// Counts a local write whose key and value have `bytes` bytes.
    #[inline(always)]
    pub(crate) fn count_keyspace_write(&mut self, bytes: impl FnOnce() -> usize) {
        if let Some(state) = self.keyspace.as_deref_mut().filter(|state| state.unconfirmed.is_some()) {
            state.written_bytes = state.written_bytes.wrapping_add(ENTRY_BYTES + bytes());
        }
    }

    /// See [`ServiceApi::written_bytes`](crate::ServiceApi::written_bytes).
    pub(in crate::keyspace) fn written_bytes(&self) -> usize {
        self.keyspace.as_deref().map_or(0, |state| state.written_bytes)
    }
}
