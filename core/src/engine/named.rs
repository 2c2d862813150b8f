//! Named counters and sets, which consist of reserved keys of the store.
//!
//! - Each key has a single writer, so its last write is correct whatever the clocks say.
//! - A deletion has the timestamp of the write that it saw, so a concurrent addition wins.
//! - A reset writes an offset for a part that its writer may still add to, instead of deleting it. A concurrent
//!   addition then survives without bringing back what its writer had counted before. A part whose offset covers its
//!   last write is *spent*. The keyspace hides and frees such a pair, and the plain map deletes it
//!   (`plain/engine/spent.rs`).
//! - An offset would be wrong for a key that starts from 0 again. A writer on the heap therefore begins a new
//!   *generation* of its key. Boards and their gateways have no space for that: they continue the key, and delete its
//!   offset together with it.

use super::Engine;
use crate::causality::RowRefused;
use crate::id::{Value, json_len};
use crate::replicated::{
    Accepted, Bound, Change, KeyText, Known, LwwMap, Named, Product, WriteError, counterpart, has_generation,
};
use crate::time::Instant;

/// The generation of a key whose writer needs only one in each epoch.
pub(crate) const NO_GENERATION: u64 = 0;

/// Who has made a write that is to be cancelled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// This node in its present epoch, so that no addition can be concurrent.
    ThisNode,
    Other,
}

/// A copy of an entry of a counter or set.
pub(crate) struct EntryCopy {
    pub(crate) key: KeyText,
    value: i64,
    stamp_us: u64,
}

impl EntryCopy {
    pub(crate) fn of((key, value, stamp_us): (Value<'_>, Option<Value<'_>>, u64)) -> Option<Self> {
        let Value::Text(key) = key else { return None };
        Some(Self { key: key.try_into().ok()?, value: integer(value?), stamp_us })
    }
}

fn integer(value: Value<'_>) -> i64 {
    if let Value::Int(int) = value { int } else { 0 }
}

/// The value and the timestamp of a key's latest change.
type Version<'a> = (Option<Value<'a>>, u64);

/// What a part adds to its counter.
fn net(part: Option<Version<'_>>, offset: Option<Version<'_>>) -> i128 {
    let Some((Some(total), part_us)) = part else { return 0 };
    match offset {
        Some((_, offset_us)) if offset_us >= part_us => 0,
        Some((Some(offset), _)) => i128::from(integer(total)) - i128::from(integer(offset)),
        Some((None, _)) | None => integer(total).into(),
    }
}

impl<S: Product> Engine<S> {
    /// Adds to this node's part of a counter. Also returns how much the staged changes will add to the counter.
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
            self.free_spent_parts_of_board(now);
            self.open_plain_part(name)?
        };

        // Adding 0 only creates a counter that does not exist yet.
        let is_redundant = delta == 0 && self.counter(name).is_some() && !self.replica.may_have_staged_reset(name);
        let accepted = if is_redundant { None } else { self.add_to_part(&key, delta, now)? };
        Ok((accepted, self.staged_share(name)))
    }

    /// Adds to the counter part with this key.
    pub(crate) fn add_to_part(&mut self, key: &str, delta: i64, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let key = Value::Text(key);
        let value = |key: Value<'_>| self.replica.latest_with_staged(key).and_then(|(value, _)| value).map(integer);
        // A new part continues from an offset that has outlived its predecessor, or the counter would be negative.
        let offset = || value(Value::Text(&counterpart(key).filter(|_| !self.uses_keyspace())?));
        let counted = value(key).or_else(offset).unwrap_or(0);
        let total = counted.checked_add(delta).ok_or(WriteError::Overflow)?;

        self.change(&Change::Write { key, value: Value::Int(total) }, now)
    }

    /// How much the staged changes will add to a counter. O(staged parts), or O(parts) while a reset is staged.
    fn staged_share(&self, name: &str) -> i128 {
        if self.replica.staged() == 0 {
            return 0;
        }

        let replica = &self.replica;
        let map = &replica.store.map;
        let named = Named::Counter(name);
        let stored = |key: Value<'_>| map.slot(map.find(key)?).map(|(_, value, stamp_us)| (value, stamp_us));
        let share = |key: Value<'_>| {
            let Some(offset) = counterpart(key) else { return 0 };
            let offset = Value::Text(&offset);
            net(replica.latest_with_staged(key), replica.latest_with_staged(offset)) - net(stored(key), stored(offset))
        };

        let first = replica.next_staged_write(&named, None);
        let places = || core::iter::successors(first, |at| replica.next_staged_write(&named, Some(*at)));
        let staged_keys = || places().filter_map(|at| Some(replica.staged_write(at)?.0));
        let of_staged_parts: i128 = staged_keys().map(share).sum();
        if !replica.may_have_staged_reset(name) {
            return of_staged_parts;
        }

        let stored_keys = map.named(named).filter_map(|at| Some(map.slot(at)?.0));
        let other_keys = stored_keys.filter(|key| staged_keys().all(|staged| staged != *key));
        of_staged_parts + other_keys.map(share).sum::<i128>()
    }

    /// The key of the part that this node adds to in the plain map.
    fn open_plain_part(&mut self, name: &str) -> Result<KeyText, WriteError> {
        let named = Named::Counter(name);
        if !S::ADJUSTABLE {
            return self.own_key(&named, NO_GENERATION);
        }

        let map = &self.replica.store.map;
        let me = self.replica.causality.members.id(self.me());
        let open = map.open_part(name, me).filter(|at| self.is_in_own_row(*at));
        let is_kept = |part: &EntryCopy| {
            let key = Value::Text(&part.key);
            has_generation(key) && self.replica.latest_with_staged(key).is_some_and(|(value, _)| value.is_some())
        };
        if let Some(part) = open.and_then(|at| EntryCopy::of(map.slot(at)?)).filter(is_kept) {
            return Ok(part.key);
        }

        // A part that still waits for the disk has no offset, because no peer has seen it.
        let first = self.replica.next_staged_write(&named, None);
        let staged = first.and_then(|at| EntryCopy::of(self.replica.staged_write(at)?));
        if let Some(part) = staged.filter(|part| map.find(Value::Text(&part.key)).is_none()) {
            return Ok(part.key);
        }

        // Each generation leaves a tombstone, which needs space of its own while a member sleeps.
        if !map.keeps_tombstones() {
            return self.own_key(&named, NO_GENERATION);
        }

        // The key has the incarnation, because an epoch can outlast the process that counts the generations. If the
        // string limit is as low as on a board, the key is too long, and the part is like that of a board.
        let key = named.key(me, self.gossip.incarnation(), map.part_generation() + 1);
        match key.filter(|key| json_len(key) <= map.text_bytes()) {
            Some(key) => Ok(key),
            None => self.own_key(&named, NO_GENERATION),
        }
    }

    pub(crate) fn is_in_own_row(&self, at: u32) -> bool {
        self.replica.store.map.dot(at).is_some_and(|dot| Some(dot.row) == self.replica.own_row())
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
        let offset = |at| map.counterpart(at).map_or(0, value);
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

        match self.remove_stored(&named, now, is_replaced) {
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
        if matches!(named, Named::Counter(_)) {
            self.free_spent_parts_of_board(now);
        }

        let every_slot = |_: &Self, _| true;
        let mut last = self.remove_stored(named, now, every_slot)?;

        let mut next = self.replica.next_staged_write(named, None);
        while let Some(at) = next {
            next = self.replica.next_staged_write(named, Some(at));
            if let Some(seen) = self.replica.staged_write(at).and_then(EntryCopy::of) {
                let accepted = self.remove_seen(&seen, Writer::ThisNode, now)?;
                last = accepted.or(last);
            }
        }

        #[cfg(feature = "alloc")]
        if let Named::Counter(name) = named {
            let accepted = self.end_keyspace_windows(name, now)?;
            last = accepted.or(last);
            // The scan deletes the parts that are spent now.
            self.schedule_expiry_scan(now);
        }
        Ok(last)
    }

    /// Cancels the stored writes of `named` in the chosen slots. Returns the last change.
    fn remove_stored(
        &mut self,
        named: &Named<'_>,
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
                let writer = if self.is_in_own_row(at) { Writer::ThisNode } else { Writer::Other };
                let accepted = self.remove_seen(&seen, writer, now)?;
                last = accepted.or(last);
            }
        }
        Ok(last)
    }

    /// Cancels one write, and no later write of its key.
    fn remove_seen(&mut self, seen: &EntryCopy, writer: Writer, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let key = Value::Text(&seen.key);
        let Some(offset) = counterpart(key) else { return self.delete_seen(seen, now) };
        let offset = Value::Text(&offset);

        let needs_offset = self.uses_keyspace() || writer == Writer::Other;
        if needs_offset {
            let entry = LwwMap::<S>::write(offset, Value::Int(seen.value), seen.stamp_us);
            match self.change(&Change::Entry(entry), now) {
                // A tombstone needs no additional space.
                Err(WriteError::Full(Bound::Keys(_) | Bound::StoreText(_))) => {}
                done => return done,
            }
        }

        let accepted = self.delete_seen(seen, now)?;
        // A staged deletion has not advanced the generation yet, and the next addition must not reuse the key.
        self.replica.store.map.advance_part_generation();
        if needs_offset || has_generation(key) {
            return Ok(accepted);
        }

        // This key starts from 0 again, so the offset of a concurrent reset must lose. A full store cannot ensure that.
        let barrier = self.change(&Change::Entry(LwwMap::<S>::delete(offset, seen.stamp_us)), now);
        Ok(barrier.ok().flatten().or(accepted))
    }

    /// Deletes a key with the timestamp of the write that was seen.
    pub(crate) fn delete_seen(&mut self, seen: &EntryCopy, now: Instant) -> Result<Option<Accepted>, WriteError> {
        self.change(&Change::Entry(LwwMap::<S>::delete(Value::Text(&seen.key), seen.stamp_us)), now)
    }

    /// The key that this node writes in its present epoch.
    pub(crate) fn own_key(&mut self, named: &Named<'_>, generation: u64) -> Result<KeyText, WriteError> {
        // The key names this node's row, so it has to be rewritten if the node continues an earlier row.
        self.named_rewriter = Some(Self::rewrite_named);

        let own_row = self.replica.own_row().ok_or(WriteError::Row(RowRefused::Stranger))?;
        let (node, epoch) = self.replica.causality.name(own_row);
        named.key(node, epoch, generation).ok_or(WriteError::TooLong)
    }
}
