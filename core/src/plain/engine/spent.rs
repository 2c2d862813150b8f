//! Deletes the spent parts of named counters and their offsets, which the plain map cannot hide and free.
//!
//! A part may be deleted only once nobody can add to it, because an addition would outlive the deletion and bring back
//! the whole count. Its writer knows that at once. The last addition of an ended epoch, however, may be on any member.
//! Such a part waits until all members agree: this node then has all that they had from the ended epochs. The parts of
//! boards and their gateways do not wait, because a fleet that sleeps may never agree, and has few keys.

use crate::engine::Engine;
use crate::engine::named::EntryCopy;
use crate::id::Value;
use crate::replicated::{LwwMap, Product, Replicated as _, ReservedKey, counterpart, has_generation, writer_node};
use crate::time::Instant;

/// Maximum number of offsets that one call deletes.
const BATCH_SIZE: usize = 4_096;

/// What remains to do after [`Engine::delete_spent_parts`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remains {
    Nothing,
    /// Parts that wait for the members or the disk.
    Waiting,
    /// More than one batch.
    More,
}

impl<S: Product> Engine<S> {
    /// Fixed storage has no timer for [`Engine::delete_spent_parts`], so its changes of counters call this. O(keys).
    pub(crate) fn free_spent_parts_of_board(&mut self, now: Instant) {
        if !S::ADJUSTABLE {
            self.free_own_parts = Some(Self::delete_own_spent_parts);
            self.delete_spent_parts(now);
        }
    }

    /// Called after a peer's message, which may include a reset. Its offsets would otherwise keep their slots on all
    /// members until this board next changes a counter. O(keys) on a board that has done so since its start.
    #[inline(always)]
    pub(crate) fn free_reset_parts_of_board(&mut self, now: Instant) {
        if LwwMap::<S>::IS_THERE
            && !S::ADJUSTABLE
            && let Some(free_own_parts) = self.free_own_parts
        {
            free_own_parts(self, now);
        }
    }

    /// Deletes the spent parts in this node's row, and their offsets once all members agree. The program does not know of
    /// these changes, and may cut the power. A peer that had only the deletion of an offset would count its part again.
    fn delete_own_spent_parts(&mut self, now: Instant) {
        if self.replica.staged() > 0 {
            return;
        }
        let has_converged = self.gossip.has_converged(self.replica.sum().short());

        for at in 0..self.replica.store.map.slots() {
            let Some(offset) = self.obsolete_offset(at) else { continue };
            let map = &self.replica.store.map;
            let spent = match map.counterpart(at) {
                Some(part) => map.slot(part).filter(|_| self.is_in_own_row(part)).and_then(EntryCopy::of),
                None => has_converged.then_some(offset),
            };
            if let Some(seen) = spent {
                // The next message repeats a deletion that was refused.
                let _ = self.delete_seen(&seen, now);
            }
        }
    }

    /// Deletes the spent parts for which this node is responsible, and the offsets that have no part. O(keys), unless a
    /// map on the heap has no offsets.
    pub(super) fn delete_spent_parts(&mut self, now: Instant) -> Remains {
        if S::ADJUSTABLE && !self.replica.store.map.has_offsets() {
            return Remains::Nothing;
        }
        let has_converged = self.gossip.has_converged(self.replica.sum().short());

        let mut remains = Remains::Nothing;
        let mut deleted = 0;
        let mut from = 0;
        while let Some(at) = self.replica.store.map.next_watched(from) {
            from = at + 1;
            let Some(offset) = self.obsolete_offset(at) else { continue };
            let map = &self.replica.store.map;
            let part = map.counterpart(at);
            let is_of_board =
                counterpart(Value::Text(&offset.key)).is_some_and(|key| !has_generation(Value::Text(&key)));
            if !has_converged && !is_of_board && !part.is_some_and(|part| self.is_in_own_row(part)) {
                remains = Remains::Waiting;
                continue;
            }
            if deleted == BATCH_SIZE {
                return Remains::More;
            }

            // The part goes first, because it would count again without its offset.
            let part = part.and_then(|part| EntryCopy::of(map.slot(part)?));
            for seen in part.iter().chain([&offset]) {
                let Ok(_) = self.delete_seen(seen, now) else { return Remains::Waiting };
            }
            deleted += 1;
        }

        // A staged deletion can be rolled back.
        if deleted > 0 && self.replica.is_staging() { Remains::Waiting } else { remains }
    }

    /// The offset in a slot, if this node is responsible for it, and its part has no later addition.
    fn obsolete_offset(&self, at: u32) -> Option<EntryCopy> {
        let slot @ (key, _, offset_us) = self.replica.store.map.slot(at)?;
        let ReservedKey::CounterOffset { writer, .. } = ReservedKey::of(key)? else { return None };
        let is_undeleted = self.replica.latest_with_staged(key).is_some_and(|(value, _)| value.is_some());
        if !is_undeleted || !self.is_responsible_for(writer_node(writer)) {
            return None;
        }

        let part = counterpart(key)?;
        let part = Value::Text(&part);
        let is_later = |(value, stamp_us): (Option<Value<'_>>, u64)| value.is_some() && stamp_us > offset_us;
        let has_later_addition = self.replica.latest_with_staged(part).is_some_and(is_later);
        if has_later_addition { None } else { EntryCopy::of(slot) }
    }

    /// Each member deletes its own parts, and the first member those of former members.
    fn is_responsible_for(&self, writer: &str) -> bool {
        let members = &self.replica.causality.members;
        match members.find(writer).filter(|node| members.ranks().contains(*node)) {
            Some(node) => node == members.me(),
            None => members.ranks().rank(members.me()) == Some(0),
        }
    }
}
