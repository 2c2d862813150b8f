//! Named counters and sets, which consist of reserved keys of the store.
//!
//! - Each key has a single writer, so its last write is correct whatever the clocks say.
//! - A deletion has the timestamp of the write that it saw, so a concurrent addition wins.
//! - With the keyspace a reset writes an offset for each part instead of deleting it. A concurrent addition then
//!   survives without bringing back what its writer had counted before.

use super::Engine;
use crate::causality::RowRefused;
use crate::id::Value;
use crate::replicated::{Accepted, Bound, Change, KeyText, Known, LwwMap, Named, Product, WriteError, counterpart};
use crate::time::Instant;

/// The generation of a key whose writer needs only one in each epoch.
pub(super) const NO_GENERATION: u64 = 0;

/// How a write is cancelled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Removal {
    Tombstone,
    /// By an offset if the write is a counter's part and the store has space, otherwise by a tombstone.
    PreferOffset,
}

/// A copy of an entry of a counter or set.
struct EntryCopy {
    key: KeyText,
    value: i64,
    stamp_us: u64,
}

impl EntryCopy {
    fn of((key, value, stamp_us): (Value<'_>, Option<Value<'_>>, u64)) -> Option<Self> {
        let Value::Text(key) = key else { return None };
        Some(Self { key: key.try_into().ok()?, value: integer(value?), stamp_us })
    }
}

fn integer(value: Value<'_>) -> i64 {
    if let Value::Int(int) = value { int } else { 0 }
}

impl<S: Product> Engine<S> {
    /// Adds to this node's part of a counter. Also returns how much of that part still waits for the disk.
    pub(crate) fn add_to_counter(
        &mut self,
        name: &str,
        delta: i64,
        now: Instant,
    ) -> Result<(Option<Accepted>, i128), WriteError> {
        let key = if self.uses_keyspace() {
            #[cfg(feature = "alloc")]
            {
                let added = self.add_to_keyspace_window(name, delta, None, now)?;
                if let Some(added) = added {
                    return Ok(added);
                }
            }
            self.open_keyspace_part(name, now)?
        } else {
            self.own_key(&Named::Counter(name), NO_GENERATION)?
        };

        // Adding 0 only creates a counter that does not exist yet.
        if delta == 0 && self.counter(name).is_some() {
            let key = Value::Text(&key);
            return Ok((None, self.staged_share(key, self.replica.counted(key))));
        }
        self.add_to_part(&key, delta, now)
    }

    /// Adds to the counter part with this key.
    pub(super) fn add_to_part(
        &mut self,
        key: &str,
        delta: i64,
        now: Instant,
    ) -> Result<(Option<Accepted>, i128), WriteError> {
        let key = Value::Text(key);
        let total = self.replica.counted(key).checked_add(delta).ok_or(WriteError::Overflow)?;

        let accepted = self.change(&Change::Write { key, value: Value::Int(total) }, now)?;
        self.replica.note_counted(key, Some(total));
        Ok((accepted, self.staged_share(key, total)))
    }

    /// How much of a counter part's `total` is not in the store yet.
    fn staged_share(&self, key: Value<'_>, total: i64) -> i128 {
        let stored = self.replica.store.map.get(key).map_or(0, |(part, _)| integer(part));
        i128::from(total) - i128::from(stored)
    }

    /// The key of the part that this node adds to with the keyspace.
    fn open_keyspace_part(&mut self, name: &str, now: Instant) -> Result<KeyText, WriteError> {
        let map = &self.replica.store.map;
        let open = map.open_part(name, self.replica.causality.members.id(self.me()));
        let is_from_this_epoch = open.and_then(|at| map.dot(at)).map(|dot| dot.row) == self.replica.own_row();

        if let Some(part) = open.and_then(|at| EntryCopy::of(map.slot(at)?)) {
            if is_from_this_epoch {
                return Ok(part.key);
            }
            let is_adopted = self.try_adopt_keyspace_parts(now);
            if is_adopted {
                return Ok(part.key);
            }
        }

        self.own_key(&Named::Counter(name), self.replica.store.map.part_generation())
    }

    /// The value of a counter; `None` if it does not exist. O(log counters), or O(parts) if its total is not cached.
    pub(crate) fn counter(&self, name: &str) -> Option<i128> {
        #[cfg(feature = "alloc")]
        if let Some(windows) = self.keyspace_window_total(name) {
            return Some(windows.saturating_add(self.total_without_ttl(name).unwrap_or(0)));
        }
        self.total_without_ttl(name)
    }

    /// The sum of what was added to a counter without a TTL.
    fn total_without_ttl(&self, name: &str) -> Option<i128> {
        let map = &self.replica.store.map;
        let value = |at| map.shown(at).map_or(0, |(_, value, _)| i128::from(integer(value)));
        let has_offsets = self.uses_keyspace();
        let offset = |at| if has_offsets { map.counterpart(at).map_or(0, value) } else { 0 };
        let net = |at| value(at) - offset(at);

        match map.total(name) {
            Known::Sum(sum) => Some(sum),
            Known::Absent => None,
            Known::Unknown => map.named(Named::Counter(name)).map(net).reduce(|sum, part| sum + part),
        }
    }

    /// Adds an element to a set. It is written even if it exists, or a concurrent removal would win.
    pub(crate) fn insert(&mut self, set: &str, element: &str, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let named = Named::Element { set, element };
        let key = self.own_key(&named, NO_GENERATION)?;
        let accepted = self.change(&Change::Write { key: Value::Text(&key), value: Value::Int(1) }, now)?;
        if !self.uses_keyspace() {
            return Ok(accepted);
        }

        // The entries of ended epochs are removed, or each restart would leave one behind. The newest of them has to
        // stay, because the new entry cannot stand in for it: another addition supersedes the new entry and moves it
        // behind the removals, so a peer can receive those alone, and keeps no entry if this node is then lost.
        let ended = self.replica.store.map.named(named).filter_map(|at| self.stamp_in_ended_epoch(at));
        let newest_us = ended.max().unwrap_or(0);
        let is_replaced = |engine: &Self, at| engine.stamp_in_ended_epoch(at).is_some_and(|at_us| at_us < newest_us);

        match self.remove_stored(&named, Removal::Tombstone, now, is_replaced) {
            Ok(Some(last_removal)) => Ok(Some(last_removal)),
            // The element was added even if an old entry could not be removed.
            Ok(None) | Err(_) => Ok(accepted),
        }
    }

    /// The timestamp of the entry in a slot, if its epoch has ended.
    fn stamp_in_ended_epoch(&self, at: u32) -> Option<u64> {
        let (_, stamp_us) = self.replica.store.map.written(at)?;
        self.is_from_ended_epoch(at).then_some(stamp_us)
    }

    /// Whether the entry in a slot belongs to an earlier epoch of its writer, or to a former member.
    fn is_from_ended_epoch(&self, at: u32) -> bool {
        let Some(dot) = self.replica.store.map.dot(at) else { return false };

        // A node whose incarnation is too low still writes its row, although it may store a later one of its name.
        if Some(dot.row) == self.replica.own_row() {
            return false;
        }

        let causality = &self.replica.causality;
        let row = causality.rows.get(dot.row);
        !row.is_newest() || !causality.members.ranks().contains(row.node)
    }

    /// Whether an element is in a set.
    pub(crate) fn contains(&self, set: &str, element: &str) -> bool {
        self.first_slot_of(&Named::Element { set, element }).is_some()
    }

    /// The slot of the first entry of a counter, a set or an element.
    #[inline(always)]
    pub(super) fn first_slot_of(&self, named: &Named<'_>) -> Option<u32> {
        self.replica.store.map.next_named(named, None)
    }

    /// Removes a counter, a set or an element as this node sees it, including this node's writes that still wait for
    /// the disk. Returns the last change; `None` if there was nothing to remove.
    pub(crate) fn delete_named(&mut self, named: &Named<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        // The cursor is taken first, because the removals below are staged too.
        let mut staged = self.replica.staged_cursor();
        let removal = if self.uses_keyspace() { Removal::PreferOffset } else { Removal::Tombstone };
        let every_slot = |_: &Self, _| true;
        let mut last = self.remove_stored(named, removal, now, every_slot)?;

        let mut pending: Option<EntryCopy> = None;
        // Bounded by the changes that were staged before this call.
        loop {
            let writes = core::iter::from_fn(|| self.replica.next_staged_key(&mut staged));
            let next = writes.filter(|(key, ..)| named.matches(*key)).find_map(EntryCopy::of);

            // Of consecutive writes of one key only the last matters.
            let is_last_write = |seen: &EntryCopy| next.as_ref().is_none_or(|next| next.key != seen.key);
            if let Some(seen) = pending.filter(is_last_write) {
                let accepted = self.remove_seen(&seen, removal, now)?;
                last = accepted.or(last);
            }

            pending = next;
            if pending.is_none() {
                break;
            }
        }

        #[cfg(feature = "alloc")]
        if let Named::Counter(name) = named {
            let accepted = self.end_keyspace_windows(name, now)?;
            last = accepted.or(last);
        }
        Ok(last)
    }

    /// Cancels the stored writes of `named` in the chosen slots. Returns the last change.
    fn remove_stored(
        &mut self,
        named: &Named<'_>,
        removal: Removal,
        now: Instant,
        is_chosen: impl Fn(&Self, u32) -> bool,
    ) -> Result<Option<Accepted>, WriteError> {
        let mut next = self.first_slot_of(named);
        let mut last = None;

        while let Some(at) = next {
            next = self.replica.store.map.next_named(named, Some(at));
            if let Some(slot) = self.replica.store.map.slot(at)
                && is_chosen(self, at)
                && let Some(seen) = EntryCopy::of(slot)
            {
                let accepted = self.remove_seen(&seen, removal, now)?;
                last = accepted.or(last);
            }
        }
        Ok(last)
    }

    /// Cancels one write, and no later write of its key.
    fn remove_seen(
        &mut self,
        seen: &EntryCopy,
        removal: Removal,
        now: Instant,
    ) -> Result<Option<Accepted>, WriteError> {
        let key = Value::Text(&seen.key);
        if S::ADJUSTABLE
            && removal == Removal::PreferOffset
            && let Some(offset) = counterpart(key)
        {
            let entry = LwwMap::<S>::write(Value::Text(&offset), Value::Int(seen.value), seen.stamp_us);
            match self.change(&Change::Entry(entry), now) {
                // A tombstone needs no additional space.
                Err(WriteError::Full(Bound::Keys(_) | Bound::StoreText(_))) => {}
                done => return done,
            }
        }

        let accepted = self.change(&Change::Entry(LwwMap::<S>::delete(key, seen.stamp_us)), now)?;
        self.replica.note_counted(key, None);
        Ok(accepted)
    }

    /// The key that this node writes in its present epoch.
    pub(super) fn own_key(&mut self, named: &Named<'_>, generation: u64) -> Result<KeyText, WriteError> {
        // The key names this node's row, so it has to be rewritten if the node continues an earlier row.
        self.named_rewriter = Some(Self::rewrite_named);

        let own_row = self.replica.own_row().ok_or(WriteError::Row(RowRefused::Stranger))?;
        let (node, epoch) = self.replica.causality.name(own_row);
        named.key(node, epoch, generation).ok_or(WriteError::TooLong)
    }
}
