//! Expiry at feature level 0, where an expired key is deleted like any other.
//!
//! Each node counts a key's time from the moment in which it saw the write, on its monotonic clock, so no wall clock matters. The node that
//! wrote the key deletes it first, the others a second later, one after the other. Such a deletion has the stamp of the write that it saw: it
//! deletes nothing newer, so no late deletion harms a key that was renewed.

use super::Engine;
use crate::id::{NodeIndex, Value};
use crate::replicated::{Change, Expiring, LwwMap, Product, Replica};
use crate::storage::{Buf, Limits, Scratch as _, Storage, Text};
use crate::time::{Instant, Now};

/// New writes are looked for at most this often, in milliseconds. A key expires later by up to twice as much.
const LOOK_MS: u64 = 250;
/// When the first of the nodes that did not write a key deletes it, and the time between two of them.
const OTHERS_MS: u64 = 1_000;
const TURN_MS: u64 = 200;
/// From this one on the nodes do not wait for each other.
const TURNS: u32 = 20;
/// A deletion that was refused, or waits for the disk, is tried again after this time.
const AGAIN_MS: u64 = 1_000;
/// So many keys are deleted at once.
const AT_ONCE: usize = 1_000;

const NEVER: Instant = Instant::from_micros(u64::MAX);

/// What a slot of the store held when it was looked at.
#[derive(Clone, Copy, Debug)]
struct Seen {
    stamp_us: u64,
    /// When it is deleted.
    due: Instant,
}

/// When keys expire, for a member on fixed storage: see [`Member::expire`](crate::Member::expire). It takes 16 bytes for each key of the
/// storage. A member on the heap has its own.
#[derive(Clone)]
pub struct Expiry<S: Storage> {
    seen: S::PerKey<Seen>,
    /// When the next key is due.
    due: Instant,
    /// When new writes are looked for, if there are any.
    look_at: Option<Instant>,
    looked_at: Instant,
}

names_itself!(impl[S: Storage] Expiry<S>, "Expiry");

impl<S: Storage> Expiry<S> {
    /// For a member with these limits, which has no such keys yet.
    #[must_use]
    pub fn new(limits: &Limits) -> Self {
        Self { seen: S::PerKey::with_limit(limits.keys), due: NEVER, look_at: None, looked_at: Instant::ZERO }
    }
}

impl<S: Product> Expiry<S> {
    fn next(&self) -> Instant {
        self.look_at.unwrap_or(NEVER).min(self.due)
    }

    /// Looks at all that was written since the last time. O(keys).
    fn look(&mut self, replica: &Replica<S>, now: Instant) {
        self.due = NEVER;
        for at in 0..replica.store.map.slots() {
            let Some((row, stamp_us)) = replica.store.map.written(at) else { continue };
            if self.seen.len() <= at as usize && self.seen.push(Seen { stamp_us: 0, due: NEVER }).is_err() {
                return;
            }
            let Some(seen) = self.seen.get_mut(at as usize) else { return };
            if seen.stamp_us != stamp_us {
                let value = replica.store.map.slot(at).and_then(|(_, value, _)| value);
                let due = value.and_then(Expiring::of).map_or(NEVER, |expiring| {
                    let node = replica.causality.rows.get(row).node;
                    now.plus_ms(u64::from(expiring.ttl_s) * 1_000 + turn_ms(replica, node))
                });
                *seen = Seen { stamp_us, due };
            }
            self.due = self.due.min(seen.due);
        }
    }
}

/// How long this node leaves the deletion to others.
fn turn_ms<S: Product>(replica: &Replica<S>, writer: NodeIndex) -> u64 {
    let members = &replica.causality.members;
    if writer == members.me() {
        return 0;
    }
    let rank = members.ranks().rank(members.me()).unwrap_or(0);
    OTHERS_MS + TURN_MS * u64::from(rank.min(TURNS))
}

impl<S: Product> Engine<S> {
    /// Values that expire may have been written: they are looked for soon.
    #[inline]
    pub(in crate::engine) fn note_expiring(&mut self, now: Instant) {
        if let Some(expiry) = self.expiry.as_deref_mut()
            && self.replica.store.map.take_expiring_news()
            && expiry.look_at.is_none()
        {
            expiry.look_at = Some(expiry.looked_at.plus_ms(LOOK_MS).max(now));
            self.gossip.call_at(expiry.next());
        }
    }

    /// The node has switched to level 1, where each value with a TTL keeps the deadline that this node was counting.
    pub(in crate::engine) fn keep_level_0_deadlines(&mut self) {
        let Some(expiry) = self.expiry.take() else { return };
        for (seen, at) in expiry.seen.iter().zip(0..).filter(|(seen, _)| seen.due != NEVER) {
            if let Some((row, _)) =
                self.replica.store.map.written(at).filter(|(_, stamp_us)| *stamp_us == seen.stamp_us)
            {
                let turn_us = 1_000 * turn_ms(&self.replica, self.replica.causality.rows.get(row).node);
                // The timer of level 1 hides an overdue value, and emits its event.
                let deadline_us = seen.due.as_micros().saturating_sub(turn_us).max(self.replica.store.map.now_us() + 1);
                self.replica.store.map.set_deadline(&self.replica.causality, at, deadline_us);
            }
        }
        self.gossip.call_at(NEVER);
    }

    /// Deletes the keys whose time is over, if this node has its own [`Expiry`] and something is due.
    pub(in crate::engine) fn delete_expired_keys(&mut self, now: Now) {
        if self.expiry.as_deref().is_none_or(|expiry| expiry.next() > now.at) {
            return;
        }
        let Some(mut expiry) = self.expiry.take() else { return };
        self.expire_with(&mut expiry, now.at);
        self.gossip.call_at(expiry.next());
        self.expiry = Some(expiry);
        // A node without peers needs no tombstones.
        self.collect_tombstones();
    }

    /// Looks at what was written, and deletes the keys whose time is over. O(keys).
    pub(crate) fn expire_with(&mut self, expiry: &mut Expiry<S>, now: Instant) {
        if self.is_level_1() {
            return;
        }
        (expiry.look_at, expiry.looked_at) = (None, now);
        expiry.look(&self.replica, now);
        if expiry.due > now {
            return;
        }
        let due = expiry.seen.iter_mut().zip(0..).filter(|(seen, _)| seen.due <= now);
        for (seen, at) in due.take(AT_ONCE) {
            let is_gone = self.delete_expired(at, seen.stamp_us, now);
            seen.due = if is_gone { NEVER } else { now.plus_ms(AGAIN_MS) };
        }
        expiry.due = expiry.seen.iter().map(|seen| seen.due).min().unwrap_or(NEVER);
    }

    /// Deletes what a slot holds, if it is still the write of this stamp. False if that has to be tried again.
    fn delete_expired(&mut self, at: u32, stamp_us: u64, now: Instant) -> bool {
        let mut lent = self.scratch.lend();
        let [room, ..] = lent.as_mut();
        room.clear();
        let held = |map: &LwwMap<S>| map.slot(at).is_some_and(|slot| slot.1.is_some() && slot.2 == stamp_us);
        let map = &self.replica.store.map;
        let slot = map.slot(at).filter(|_| held(map));
        let key = slot.and_then(|(key, ..)| match key {
            Value::Int(int) => Some(Some(int)),
            Value::Text(text) => text.chars().all(|char| room.push(char)).then_some(None),
        });
        if let Some(int) = key {
            let key = int.map_or(Value::Text(room.as_str()), Value::Int);
            // It may be refused, or wait for the disk.
            let _ = self.change(&Change::Entry(LwwMap::<S>::delete(key, stamp_us)), now);
        }
        self.scratch.give_back(lent);
        !held(&self.replica.store.map)
    }
}
