//! Events that a node reports to its driver: state changes and convergence.
//!
//! This module owns the event queue. A change is queued as its dot and looked up in the state when it is polled. A long
//! value is therefore stored only once, and a change that was superseded in the meantime is not reported.

use super::Engine;
use crate::causality::packed::{Unpacker, pack};
use crate::causality::{Dot, Entry, RowId};
use crate::id::Value;
use crate::replicated::{Applied, Product, Replicated as _};
use crate::storage::{Buf, Limits, Part as _, Storage};

/// A notification from the node. Events are queued only if [`Config::events`](crate::Config::events) is on.
///
/// # Catching up
///
/// The queue stores up to [`Limits::events`] events. When it is full, further events are dropped until the driver
/// polls, and [`Event::Lagged`] reports how many. The dropped changes are all in the state: read the data you need from
/// [`Member::store`](crate::Member::store), then continue with the next event.
///
/// A change that was superseded before it was polled is not reported either. A key that was written twice reports its
/// last value, and the counter reports its last sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum Event<'n> {
    /// A local change or a change from another member was applied to the state.
    Changed {
        /// The id of the member that made the change.
        by: &'n str,
        /// The effect of the change.
        change: Applied<'n>,
    },
    /// The cluster has converged: every member is known to have exactly this state. The node sends nothing until the
    /// next change.
    Settled,
    /// Events were dropped because the queue was full: see [catching up](Event#catching-up).
    Lagged {
        /// The number of dropped events.
        missed: u64,
    },
}

/// Capacity in bytes of the buffer for keys that queued events still need after their entries were freed. It fits
/// the keys that one timer step frees, even if the last of them is a large one.
const REMOVED_KEYS_BYTES: usize = 3 << 20;

/// An event in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Queued {
    Applied(Dot),
    /// The deletion of a key whose slot was freed. `key` is an offset into [`Events::removed_keys`].
    Removed {
        row: RowId,
        key: u32,
    },
    Settled,
    Lagged {
        missed: u64,
    },
}

/// The event queue. After an overflow it returns the queued events, then the number of dropped events, then newer
/// events.
#[derive(Clone)]
pub(crate) struct Events<S: Storage> {
    /// A ring buffer.
    slots: S::PerEvent<Queued>,
    /// The slot of the oldest event.
    first: usize,
    /// The number of queued events.
    waiting: usize,
    /// The number of dropped events that have not been reported yet.
    missed: u64,
    /// The packed keys of [`Queued::Removed`].
    removed_keys: Option<S::Chosen<S::StagedBytes>>,
}

opaque_debug!(impl[S: Storage] Events<S>, "Events");

impl<S: Storage> Events<S> {
    const HAS_SLOTS: bool = S::ADJUSTABLE || S::LIMITS.events > 0;

    /// Creates a queue without slots. Call [`Events::init`] next.
    #[inline(always)]
    pub(super) fn uninit(limits: &Limits) -> Self {
        Self { slots: S::PerEvent::with_limit(limits.events), first: 0, waiting: 0, missed: 0, removed_keys: None }
    }

    /// Allocates the slots in place. Without this call, every event is dropped.
    pub(super) fn init(&mut self, limits: &Limits) {
        self.slots.fill_to(limits.events, Queued::Settled);
        self.removed_keys = S::Chosen::new(S::StagedBytes::with_limit(REMOVED_KEYS_BYTES));
    }

    /// Lets the queue grow to `limit` events beyond its `usual` slots, or shrinks it again. It has to be empty.
    fn set_limit(&mut self, usual: usize, limit: usize) {
        let limit = limit.max(usual);
        if S::ADJUSTABLE && self.waiting == 0 && limit != self.slots.limit() {
            self.slots = S::PerEvent::with_limit(limit);
            self.slots.fill_to(usual, Queued::Settled);
        }
    }

    /// Whether events are queued and none was dropped, which suggests that the driver is polling them.
    pub(crate) fn is_awaiting_poll(&self) -> bool {
        self.waiting > 0 && self.missed == 0
    }

    /// Whether the event of a change is queued. O(events).
    pub(crate) fn contains(&self, dot: Dot) -> bool {
        let mut queued = (0..self.waiting).filter_map(|behind| self.slots.get(self.ring_index(behind)));
        queued.any(|event| matches!(event, Queued::Applied(applied) if *applied == dot))
    }

    /// Counts a change that no event can describe.
    pub(crate) fn count_missed(&mut self) {
        self.missed += 1;
    }

    pub(crate) fn push(&mut self, event: Queued) {
        // A ring that has wrapped cannot grow at its end.
        if S::ADJUSTABLE && self.first == 0 && self.waiting > 0 && self.waiting == self.slots.len() {
            let _ = self.slots.push(event);
        }

        // To preserve order, every event after a dropped one is dropped too, until `pop` has reported the gap.
        let has_space = Self::HAS_SLOTS && self.missed == 0 && self.waiting < self.slots.len();

        let at = self.ring_index(self.waiting);
        match self.slots.get_mut(at) {
            Some(slot) if has_space => {
                *slot = event;
                self.waiting += 1;
            }
            Some(_) | None => self.missed += 1,
        }
    }

    pub(crate) fn push_applied(&mut self, dot: Dot) {
        self.push(Queued::Applied(dot));
    }

    /// Follows the changes of `from`, which have moved behind `last`.
    pub(crate) fn move_row(&mut self, from: RowId, last: Dot) {
        for event in self.slots.iter_mut() {
            if let Queued::Applied(dot) = event
                && dot.row == from
            {
                *dot = Dot { seq: last.seq + dot.seq, ..last };
            }
        }
    }

    /// Queues the deletion of a value that is about to be freed without a tombstone.
    pub(crate) fn push_removed(&mut self, dot: Dot, key: Value<'_>) {
        match self.store_removed_key(dot, key) {
            Some(event) => self.push(event),
            None => self.missed += 1,
        }
    }

    /// Called before a dead entry is freed. If the entry's event is still queued, gives the event its own copy of the
    /// key. O(queued events).
    pub(crate) fn keep_key(&mut self, dot: Dot, key: Value<'_>) {
        let mut slots = (0..self.waiting).map(|behind| self.ring_index(behind));
        let Some(at) = slots.find(|at| self.slots.get(*at) == Some(&Queued::Applied(dot))) else { return };

        match self.store_removed_key(dot, key) {
            Some(event) => self.slots[at] = event,
            None => self.missed += 1,
        }
    }

    /// Copies a key, and returns the event of its deletion. Returns `None` if the buffer is full.
    fn store_removed_key(&mut self, dot: Dot, key: Value<'_>) -> Option<Queued> {
        let keys = self.removed_keys.as_deref_mut()?;
        if self.waiting == 0 {
            keys.clear();
        }

        let event = Queued::Removed { row: dot.row, key: keys.len() as u32 };
        let fits = pack(&Entry::bare(key.into()), |piece| keys.extend_all(piece));
        fits.then_some(event)
    }

    fn removed_key(&self, offset: u32) -> Option<Value<'_>> {
        let packed = self.removed_keys.as_deref()?.get(offset as usize..)?;
        let entry = Unpacker::new(packed).entry()?;
        entry.args().first()?.as_value()
    }

    pub(super) fn pop(&mut self) -> Option<Queued> {
        if self.waiting > 0 {
            let event = self.slots.get(self.first).copied();
            self.waiting -= 1;
            self.first = if S::ADJUSTABLE && self.waiting == 0 { 0 } else { self.ring_index(1) };
            return event;
        }

        let missed = core::mem::take(&mut self.missed);
        (missed > 0).then_some(Queued::Lagged { missed })
    }

    /// The ring index of the event that is `behind` positions after the first.
    fn ring_index(&self, behind: usize) -> usize {
        let at = self.first + behind;
        // One subtraction is enough: `first < len` and `behind <= len`, unless the ring has no slots.
        if at < self.slots.len() { at } else { at.saturating_sub(self.slots.len()) }
    }
}

impl<S: Product> Engine<S> {
    /// See [`Member::poll_event`](crate::Member::poll_event).
    pub(crate) fn poll_event(&mut self) -> Option<Event<'_>> {
        #[cfg(feature = "alloc")]
        self.replica.store.map.clear_keyspace_text_cache();

        // Bounded by the length of the queue.
        let event = loop {
            let Some(event) = self.events.pop() else {
                // Tombstones that were kept for their events can be purged now.
                if self.reports_all_deletions && self.replica.store.map.tombstones() > 0 {
                    self.purge_tombstones();
                }
                return None;
            };

            match event {
                Queued::Settled => return Some(Event::Settled),
                Queued::Lagged { missed } => {
                    self.replica.store.members.mark_all_reported();
                    return Some(Event::Lagged { missed });
                }
                Queued::Applied(_) | Queued::Removed { .. } => {
                    let is_news = self.mark_reported(event);
                    if is_news {
                        break event;
                    }
                }
            }
        };

        let (row, change) = self.look_up_change(event)?;
        let (by, _) = self.replica.causality.name(row);
        Some(Event::Changed { by, change })
    }

    /// See [`Member::report_all_deletions`](crate::Member::report_all_deletions).
    pub(crate) fn report_all_deletions(&mut self) {
        if self.reports_all_deletions {
            return;
        }
        self.reports_all_deletions = true;

        let has_purged = self.replica.watermark().stamp_us > 0;
        if !has_purged {
            return;
        }

        // A purged entry cannot be distinguished from a superseded one, so both count as missed.
        for behind in 0..self.events.waiting {
            if let Some(&event @ Queued::Applied(_)) = self.events.slots.get(self.events.ring_index(behind))
                && self.look_up_change(event).is_none()
            {
                self.events.missed += 1;
            }
        }
    }

    /// See [`Member::release_deleted_keys`](crate::Member::release_deleted_keys).
    pub(crate) fn release_deleted_keys(&mut self) {
        if self.events.is_awaiting_poll() {
            self.reports_all_deletions = false;
            self.purge_tombstones();
        }
    }

    /// See [`ServiceApi::extend_event_queue`](crate::ServiceApi::extend_event_queue).
    pub(crate) fn extend_event_queue(&mut self, limit: usize) {
        self.events.set_limit(self.limits.events, limit);
    }

    /// See [`ServiceApi::skip_data_events`](crate::ServiceApi::skip_data_events).
    pub(crate) fn skip_data_events(&mut self) {
        let members = &self.replica.store.members;
        let is_data = |event: &Queued| match *event {
            Queued::Applied(dot) => {
                members.seek(dot.row, dot.seq.saturating_sub(1)).is_none_or(|at| members.seq(at) != dot.seq)
            }
            Queued::Removed { .. } => true,
            Queued::Settled | Queued::Lagged { .. } => false,
        };

        while self.events.waiting > 0 && self.events.slots.get(self.events.first).is_some_and(is_data) {
            self.events.pop();
        }
    }

    /// Returns whether a change is worth reporting, and marks a membership entry as reported. Such an entry is not
    /// worth it if it only confirms an existing member or updates the member's incarnation.
    fn mark_reported(&mut self, event: Queued) -> bool {
        let Some((_, change)) = self.look_up_change(event) else { return false };
        let member = match change {
            Applied::Member { node, .. } if S::MEMBERS_CHANGE => self.replica.causality.members.find(node),
            _ => None,
        };

        let Some(member) = member else { return true };
        self.replica.store.members.mark_reported(member)
    }

    /// Finds the change of a queued event in the state. Returns `None` if there is none to report.
    fn look_up_change(&self, event: Queued) -> Option<(RowId, Applied<'_>)> {
        let map = &self.replica.store.map;
        let is_hidden = |key| map.hidden() > 0 && map.find(key).is_some_and(|at| map.is_hidden_in_keyspace(at));
        let (row, change) = match event {
            Queued::Applied(dot) => match self.replica.store.applied(dot, &self.replica.causality)? {
                Applied::Written { key, .. } if is_hidden(key) => (dot.row, Applied::Deleted { key }),
                change => (dot.row, change),
            },
            Queued::Removed { row, key } => (row, Applied::Deleted { key: self.events.removed_key(key)? }),
            Queued::Settled | Queued::Lagged { .. } => return None,
        };

        let change = if self.raw_events { change } else { change.plain()? };
        Some((row, change))
    }
}
