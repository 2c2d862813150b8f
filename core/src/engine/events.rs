//! What a node tells its user: changes of the state, and that all members agree.
//!
//! Owns the queue of what is to be told. A change waits as its dot, and is shown as it is in the state when it is polled: so a long value
//! is kept once, and a change that was superseded meanwhile is not shown.

use super::Engine;
use crate::causality::packed::{Unpacker, pack};
use crate::causality::{Dot, Entry, RowId};
use crate::id::Value;
use crate::replicated::{Applied, Product};
use crate::storage::{Buf, Limits, Part as _, Storage};

/// Something that happened; kept only while [`Config::events`](crate::Config::events) is on.
///
/// # Catching up
///
/// The first [`Limits::events`] events wait, then events are dropped and counted until somebody polls. [`Event::Lagged`] says how many
/// events are not told of. All of them are in the state: read what you follow from [`Member::store`](crate::Member::store), and go on with the events
/// that come after. A change that another one superseded before it was polled is not told of either: a key that was written twice shows
/// its last value, the counter its last sum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event<'n> {
    /// A change was applied to the state: one that was made here, or one of another member.
    Changed {
        /// The id of the member that made it.
        by: &'n str,
        /// What it did.
        change: Applied<'n>,
    },
    /// Every member is known to hold exactly this state. Until the next change the node is silent.
    Settled,
    /// Events were dropped because nobody polled: see [catching up](Event#catching-up).
    Lagged {
        /// How many.
        missed: u64,
    },
}

/// The most bytes of keys that waiting events can refer to after their entries were freed.
const REMOVED_KEYS_BYTES: usize = 1 << 20;

/// What waits to be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queued {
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

/// Events that wait to be polled: as many as there is room for, then how many were missed, then those that come after.
#[derive(Clone)]
pub(super) struct Events<S: Storage> {
    /// A ring.
    places: S::PerEvent<Queued>,
    first: usize,
    waiting: usize,
    missed: u64,
    /// The packed keys of [`Queued::Removed`].
    removed_keys: Option<S::Chosen<S::StagedBytes>>,
}

names_itself!(impl[S: Storage] Events<S>, "Events");

impl<S: Storage> Events<S> {
    /// No event. Before [`Events::fill`].
    #[inline(always)]
    pub(super) fn unfilled(limits: &Limits) -> Self {
        Self { places: S::PerEvent::with_limit(limits.events), first: 0, waiting: 0, missed: 0, removed_keys: None }
    }

    /// Makes the places, where they are to stay. Without this each event is missed.
    pub(super) fn fill(&mut self, limits: &Limits) {
        self.places.fill_to(limits.events, Queued::Settled);
        self.removed_keys = S::Chosen::new(S::StagedBytes::with_limit(REMOVED_KEYS_BYTES));
    }

    /// Whether events wait for a driver that polls them: none was missed.
    pub(super) fn wait(&self) -> bool {
        self.waiting > 0 && self.missed == 0
    }

    pub(super) fn push(&mut self, event: Queued) {
        // After an event was missed, no event is kept until `pop` has reported the gap: events are told in their order.
        let has_room = self.missed == 0 && self.waiting < self.places.len();
        let at = self.place(self.waiting);
        match self.places.get_mut(at).filter(|_| has_room) {
            Some(place) => {
                *place = event;
                self.waiting += 1;
            }
            None => self.missed += 1,
        }
    }

    pub(super) fn push_applied(&mut self, dot: Dot) {
        self.push(Queued::Applied(dot));
    }

    /// Queues the deletion of a value that is about to be freed without a tombstone.
    pub(super) fn push_removed(&mut self, dot: Dot, key: Value<'_>) {
        match self.removed(dot, key) {
            Some(event) => self.push(event),
            None => self.missed += 1,
        }
    }

    /// A dead entry is about to be freed. If its event still waits, the event gets its own copy of the key.
    /// O(events that wait).
    pub(super) fn keep_key(&mut self, dot: Dot, key: Value<'_>) {
        let mut places = (0..self.waiting).map(|behind| self.place(behind));
        let Some(at) = places.find(|at| self.places.get(*at) == Some(&Queued::Applied(dot))) else { return };
        match self.removed(dot, key) {
            Some(event) => self.places[at] = event,
            None => self.missed += 1,
        }
    }

    fn removed(&mut self, dot: Dot, key: Value<'_>) -> Option<Queued> {
        let keys = self.removed_keys.as_deref_mut()?;
        if self.waiting == 0 {
            keys.clear();
        }
        let event = Queued::Removed { row: dot.row, key: keys.len() as u32 };
        pack(&Entry::bare(key.into()), |piece| keys.extend_all(piece)).then_some(event)
    }

    fn removed_key(&self, offset: u32) -> Option<Value<'_>> {
        Unpacker::new(self.removed_keys.as_deref()?.get(offset as usize..)?).entry()?.args().first()?.as_value()
    }

    pub(super) fn pop(&mut self) -> Option<Queued> {
        if self.waiting > 0 {
            let event = self.places.get(self.first).copied();
            (self.first, self.waiting) = (self.place(1), self.waiting - 1);
            return event;
        }
        let missed = core::mem::take(&mut self.missed);
        (missed > 0).then_some(Queued::Lagged { missed })
    }

    /// The place of the event that is so many behind the first.
    fn place(&self, behind: usize) -> usize {
        let at = self.first + behind;
        // `first` is below the number of places, and `behind` not above it, unless there is no place at all.
        if at < self.places.len() { at } else { at.saturating_sub(self.places.len()) }
    }
}

impl<S: Product> Engine<S> {
    /// See [`Member::poll_event`](crate::Member::poll_event).
    pub(crate) fn poll_event(&mut self) -> Option<Event<'_>> {
        // Bounded by the length of the queue.
        let event = loop {
            let Some(event) = self.events.pop() else {
                // Those that waited for their events can go now.
                if self.tells_deletions && self.replica.store.map.tombstones() > 0 {
                    self.collect_tombstones();
                }
                return None;
            };
            match event {
                Queued::Settled => return Some(Event::Settled),
                Queued::Lagged { missed } => {
                    self.replica.store.members.tell_all();
                    return Some(Event::Lagged { missed });
                }
                Queued::Applied(_) | Queued::Removed { .. } if self.is_news(event) => break event,
                Queued::Applied(_) | Queued::Removed { .. } => {}
            }
        };
        let (row, change) = self.applied(event)?;
        Some(Event::Changed { by: self.replica.causality.name(row).0, change })
    }

    /// Whether there is something to tell about a change. Entries about members also say what all know: who was a member before, and in which
    /// session a node is one.
    fn is_news(&mut self, event: Queued) -> bool {
        let member = match self.applied(event).map(|(_, change)| change) {
            Some(Applied::Member { node, .. }) if S::MEMBERS_CHANGE => self.replica.causality.members.find(node),
            Some(_) => None,
            None => return false,
        };
        member.is_none_or(|node| self.replica.store.members.tell(node))
    }

    fn applied(&self, event: Queued) -> Option<(RowId, Applied<'_>)> {
        let map = &self.replica.store.map;
        let (row, applied) = match event {
            Queued::Applied(dot) => match self.replica.store.applied(dot, &self.replica.causality)? {
                Applied::Written { key, .. }
                    if map.hidden() > 0 && map.find(key).is_some_and(|at| map.is_hidden(at)) =>
                {
                    (dot.row, Applied::Deleted { key })
                }
                applied => (dot.row, applied),
            },
            Queued::Removed { row, key } => (row, Applied::Deleted { key: self.events.removed_key(key)? }),
            Queued::Settled | Queued::Lagged { .. } => return None,
        };
        Some((row, if self.raw_events { applied } else { applied.plain()? }))
    }
}
