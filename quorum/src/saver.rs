//! Decides when the driver saves a member's [record](crate::record), and knows what is durable.

use std::sync::Arc;
use std::time::Duration;

use rumormill_core::Instant;

use crate::line::Descent;
use crate::random::Random;
use crate::record::{Record, Saved};
use crate::roster::Kinds;
use crate::time::InstantExt as _;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What the previous process has saved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loaded {
    pub saved: Saved,
    /// `None` if the disk is new or a copy, and so may be missing writes.
    pub storage: Option<u64>,
}

/// A write for the driver. After a crash, either all of it has to be loaded or none.
#[derive(Clone, Debug)]
pub struct Save {
    pub saved: Saved,
    pub storage: u64,
    /// Rule *Swap*: the next log replaces the current one, which has this descent. A crash may leave the current log
    /// and this descent with the rest of `saved`.
    pub replaces: Option<Descent>,
}

/// Only one write is in flight, because two could finish out of order.
#[derive(Debug)]
enum State {
    Idle,
    Writing(Save),
    /// The write may still be what a restart loads.
    Failed {
        save: Save,
        retry_at: Instant,
    },
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Saver {
    pub(crate) has_disk: bool,
    /// The random id of this node's storage. A node that may have lost writes gets a new one.
    pub(crate) storage: u64,
    pub(crate) saved: Saved,
    /// The kinds of the voters, for the next write.
    pub(crate) kinds: Arc<Kinds>,
    state: State,
    /// Since when the record has been waiting for the disk.
    pub(crate) unsaved_since: Option<Instant>,
    /// The next log has to replace the current one.
    is_swapping: bool,
}

impl Saver {
    pub(crate) fn new(has_disk: bool, Loaded { saved, storage }: &Loaded, random: &mut Random) -> Self {
        // A new storage id has yet to be saved, together with the record.
        let record = if storage.is_some() { saved.record.clone() } else { Record::default() };
        Self {
            has_disk,
            storage: storage.unwrap_or_else(|| random.id()),
            saved: Saved { record, ..saved.clone() },
            kinds: Arc::clone(&saved.kinds),
            state: State::Idle,
            unsaved_since: None,
            is_swapping: false,
        }
    }

    /// Rule *Swap*: makes the next write replace the log too.
    pub(crate) fn swap_logs(&mut self) {
        self.is_swapping = self.has_disk;
    }

    pub(crate) fn is_swapping(&self) -> bool {
        self.is_swapping
    }

    pub(crate) fn retry_at(&self) -> Option<Instant> {
        if let State::Failed { retry_at, .. } = self.state { Some(retry_at) } else { None }
    }

    /// The records that a restart could load now.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = &Saved> {
        let unfinished = match &self.state {
            State::Idle => None,
            State::Writing(save) | State::Failed { save, .. } => Some(&save.saved),
        };
        [&self.saved].into_iter().chain(unfinished)
    }

    fn is_saved(&self, record: &Record, descent: &Descent) -> bool {
        self.saved.record == *record && self.saved.descent == *descent && self.saved.kinds == self.kinds
    }

    fn snapshot(&self, record: &Record, descent: &Descent) -> Saved {
        Saved { record: record.clone(), descent: descent.clone(), kinds: Arc::clone(&self.kinds) }
    }

    /// Counts the record of a diskless node as saved. Such a node forgets its vote in a restart. It also gets a new
    /// storage id, so no majority of the current voters counts it.
    pub(crate) fn save_in_memory(&mut self, record: &Record, descent: &Descent) {
        if !self.has_disk && !self.is_saved(record, descent) {
            self.saved = self.snapshot(record, descent);
        }
    }

    /// Starts a write if one is needed, and none is in flight.
    pub(crate) fn poll(&mut self, record: &Record, descent: &Descent, now: Instant) -> Option<Save> {
        let is_due = match self.state {
            State::Idle => self.has_disk && (self.is_swapping || !self.is_saved(record, descent)),
            State::Writing(_) => false,
            State::Failed { retry_at, .. } => now >= retry_at,
        };
        if !is_due {
            return None;
        }

        let replaces = self.is_swapping.then(|| self.saved.descent.clone());
        let save = Save { saved: self.snapshot(record, descent), storage: self.storage, replaces };
        self.state = State::Writing(save.clone());
        self.unsaved_since.get_or_insert(now);
        Some(save)
    }

    pub(crate) fn handle_saved(&mut self) {
        let State::Writing(save) = std::mem::replace(&mut self.state, State::Idle) else { return };
        self.saved = save.saved;
        self.unsaved_since = None;
        self.is_swapping &= save.replaces.is_none();
    }

    pub(crate) fn handle_failed(&mut self, now: Instant) {
        let State::Writing(save) = std::mem::replace(&mut self.state, State::Idle) else { return };
        self.state = State::Failed { save, retry_at: now.after(RETRY_INTERVAL) };
    }
}
