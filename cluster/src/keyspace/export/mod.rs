//! Consistent exports: [records](record) that add up to a state which the store had at one moment.
//!
//! The core reports a change only after it has happened, so an export cannot preserve the state at its start. It
//! arrives at the state at its end instead. [`reader`] reads the store in bounded steps, notes the names that change
//! meanwhile, and reads those again. It ends in a step after which no name is left, so the last record of every name
//! then shows its current value. The node keeps only names; `ctl` sorts the records, and discards the outdated ones.

mod line;
mod reader;
pub(crate) mod record;
#[cfg(test)]
mod tests;

use std::fmt::{self, Display, Formatter};
use std::sync::{Arc, Weak};

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Now, Value};

use reader::Reader;

/// The exports that may run at once. They share one allowance of memory.
const EXPORTS_MAX: usize = 2;
/// The entries that one commit may change during an export. The core needs up to 24 bytes for each.
const CHANGES_PER_COMMIT_MAX: usize = 1 << 18;

/// Identifies an export, and keeps it running.
#[derive(Clone, Debug)]
pub(crate) struct Ticket(Arc<()>);

/// Why an export cannot be consistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Abort {
    MissedChanges,
    OutOfMemory,
    Outpaced,
}

impl Display for Abort {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Self::MissedChanges => "the node has changed more data at once than it can track",
            Self::OutOfMemory => "the names of the keys that have changed exceed the memory for an export",
            Self::Outpaced => "the data changes faster than the node can read it",
        })
    }
}

/// The time of a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time {
    pub(crate) now: Now,
    /// The same moment on the clock by which the backup states deadlines.
    pub(crate) unix_ms: u64,
}

/// The result of a step.
#[derive(Debug)]
pub(crate) struct Chunk {
    /// Frames of records, possibly none.
    pub(crate) records: Vec<u8>,
    /// The records so far add up to the current state.
    pub(crate) is_last: bool,
}

#[derive(Debug)]
struct Export {
    ticket: Weak<()>,
    reader: Result<Reader, Abort>,
}

/// The running exports. Dropping this aborts them.
#[derive(Debug, Default)]
pub(crate) struct Exports(Vec<Export>);

impl Exports {
    /// Returns `None` if too many exports are running. All of them together may use `max_bytes` for names.
    pub(crate) fn start(&mut self, max_bytes: usize) -> Option<Ticket> {
        self.release_abandoned();
        if self.0.len() >= EXPORTS_MAX {
            return None;
        }

        let ticket = Ticket(Arc::new(()));
        self.0.push(Export { ticket: Arc::downgrade(&ticket.0), reader: Ok(Reader::new(max_bytes / EXPORTS_MAX)) });
        Some(ticket)
    }

    /// Does a bounded amount of work. All events of the core must have been [noted](Self::note_change).
    pub(crate) fn step(&mut self, ticket: &Ticket, member: &Member<Heap>, time: Time) -> Result<Chunk, Abort> {
        let is_own = |export: &Export| export.ticket.as_ptr() == Arc::as_ptr(&ticket.0);
        let at = self.0.iter().position(is_own).ok_or(Abort::MissedChanges)?;

        let reader = self.0[at].reader.as_mut().map_err(|abort| *abort);
        let chunk = reader.and_then(|reader| reader.step(member, time));
        let continues = chunk.as_ref().is_ok_and(|chunk| !chunk.is_last);
        if !continues {
            self.0.remove(at);
        }
        chunk
    }

    /// Whether [`Exports::note_change`] needs the store's events.
    pub(super) fn is_active(&self) -> bool {
        !self.0.is_empty()
    }

    /// How many events the core has to be able to queue. A watch can start again after a gap, but an export would meet
    /// the next large command too.
    pub(super) fn events_needed(&self) -> usize {
        if self.is_active() { CHANGES_PER_COMMIT_MAX } else { 0 }
    }

    /// Records that the entry of the store with this key was written or deleted.
    pub(super) fn note_change(&mut self, entry: Value<'_>, member: &Member<Heap>) {
        for export in &mut self.0 {
            if let Ok(reader) = &mut export.reader
                && let Err(abort) = reader.note_change(entry, member)
            {
                export.reader = Err(abort);
            }
        }
    }

    /// An estimate of the allocated bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.iter().flat_map(|export| &export.reader).map(Reader::bytes).sum()
    }

    /// Ends the exports whose clients have gone.
    pub(super) fn release_abandoned(&mut self) {
        self.0.retain(|export| export.ticket.strong_count() > 0);
    }
}
