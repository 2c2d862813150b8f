//! Runs transactions on typed keys and applies their entries, all or none.

extern crate alloc;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write as _;

use super::Engine;
use crate::causality::Dot;
use crate::id::Value;
use crate::replicated::raw::Raw;
use crate::replicated::typed_entry::{BASE64_PREFIX, Class, TypedEntry, database_of};
use crate::replicated::{Accepted, Bound, Expiring, NO_DEADLINE, Needs, Product, Upkeep, WriteError};
use crate::time::{Instant, Now};
use crate::typed::{Clock, Overlay, Pending, Transaction, View, counter_key, spelled};

/// Maximum number of keys that one timer step checks for losing generations.
const CONTESTED_BATCH_SIZE: usize = 512;
const UPKEEP_BATCH_SIZE: usize = 32;

/// What a transaction has done.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transacted {
    /// The last change.
    pub(crate) accepted: Option<Accepted>,
    pub(crate) stamp_us: u64,
    /// Whether the results must be withheld until the staged changes are durable.
    pub(crate) awaits_disk: bool,
}

/// Whether an entry deletes something, and so must succeed in a full store.
fn is_deletion(entry: &Pending<'_>) -> bool {
    entry.value.is_none_or(|value| value == Raw::Text(&[]) && is_head(entry))
}

fn is_head(entry: &Pending<'_>) -> bool {
    TypedEntry::of(entry.key).is_some_and(|typed| typed.class == Class::Head)
}

/// An upper bound on the bytes that the open transaction needs in the staging buffer.
fn staged_bytes(overlay: &Overlay) -> usize {
    /// Lengths, the timestamp, and an integer or a TTL.
    const ENTRY_BYTES: usize = 40;
    let value_bytes = |entry: &Pending<'_>| entry.value.map_or(0, Raw::spelled_len);
    let entries = (0..overlay.pending_len()).filter_map(|place| overlay.pending(place));
    entries.map(|entry| ENTRY_BYTES + entry.key.len() + value_bytes(&entry)).sum()
}

/// The value of an entry as it is stored. `room` takes a value with a TTL.
#[inline]
fn stored_value<'a>(entry: &Pending<'a>, now_us: u64, room: &'a mut Vec<u8>) -> Option<Raw<'a>> {
    let value = entry.value?;
    if entry.deadline_us == NO_DEADLINE {
        return Some(value);
    }
    let (ttl_ms, mut start) = (entry.deadline_us.saturating_sub(now_us) / 1_000, heapless::String::<64>::new());
    let int = if let Raw::Int(int) = value { Value::Int(int) } else { Value::Text("") };
    // Cannot fail: the longest TTL and the longest integer fit.
    let _ = write!(start, "{}", Expiring::new(int, ttl_ms).stored());
    room.clear();
    room.extend_from_slice(start.as_bytes());
    if let Raw::Text(bytes) = value {
        room.extend_from_slice(bytes);
    }
    Some(if let Raw::Binary { bytes, .. } = value { Raw::Binary { prefix: room, bytes } } else { Raw::Text(room) })
}

impl<S: Product> Engine<S> {
    fn overlay(&self) -> Option<&Overlay> {
        self.overlay.as_deref()?.as_deref()
    }

    fn typed_clock(&self, now: Now) -> Clock {
        let wall_offset_us = self.overlay().map_or(0, |overlay| overlay.wall_offset_us);
        Clock::new(self.uptime_us(now.at), now.wall_us, wall_offset_us)
    }

    /// The committed typed keys.
    pub(crate) fn keys(&self, now: Now) -> View<'_, S> {
        View::new(&self.replica.store.map, None, self.typed_clock(now))
    }

    /// Runs `body` and commits its writes. `Err` means that nothing has changed.
    #[inline]
    pub(crate) fn transact<T>(
        &mut self,
        now: Now,
        body: impl FnOnce(&mut Transaction<'_, S>) -> T,
    ) -> (T, Result<Transacted, WriteError>) {
        let clock = self.typed_clock(now);
        let mut overlay: Box<Overlay> = self.overlay.as_deref_mut().and_then(Option::take).unwrap_or_default();
        overlay.wall_offset_us = clock.wall_offset_us;
        let adopts_parts = self.is_level_1() && self.may_adopt_parts(now.at);
        let mut transaction = Transaction::begin(&mut self.replica, &mut overlay, clock);
        transaction.adopts_parts = adopts_parts;
        let result = body(&mut transaction);
        let done = transaction.end().and_then(|has_read_staged| {
            let done = Transacted { accepted: None, stamp_us: 0, awaits_disk: has_read_staged };
            if overlay.pending_len() == 0 { Ok(done) } else { self.commit(&mut overlay, clock.now_us, now.at) }
        });
        if let Some(place) = self.overlay.as_deref_mut() {
            *place = Some(overlay);
        }
        (result, done)
    }

    fn commit(&mut self, overlay: &mut Overlay, now_us: u64, now: Instant) -> Result<Transacted, WriteError> {
        let (mark, mut room) = (self.replica.staged_mark(), core::mem::take(&mut overlay.buffer));
        let before = self.replica.last_seq();
        let done = self.check_transaction(overlay, now_us, &mut room, now).and_then(|()| {
            let mut done = Transacted { accepted: None, stamp_us: 0, awaits_disk: true };
            for place in 0..overlay.pending_len() {
                let Some(entry) = overlay.pending(place) else { break };
                let Pending { stamp_us, deadline_us, .. } = entry;
                let expires = deadline_us != NO_DEADLINE && !is_deletion(&entry);
                let is_staged_head = self.replica.is_staging() && is_head(&entry);
                done.stamp_us = done.stamp_us.max(stamp_us);
                let Some(accepted) = self.apply_typed(&entry, now_us, &mut room, now)? else { continue };
                done.accepted = Some(accepted);
                if is_staged_head {
                    overlay.last_head_index = self.replica.staged_index();
                }
                if self.replica.is_staging() && expires {
                    overlay.note_deadline(self.replica.staged_index(), stamp_us, deadline_us);
                }
            }
            Ok(done)
        });
        overlay.buffer = room;
        let done = match done {
            Err(WriteError::Full(Bound::Disk(_))) if staged_bytes(overlay) > self.replica.staging_limit() => {
                Err(WriteError::TransactionTooLargeToLog)
            }
            done => done,
        };
        if done.is_ok() {
            overlay.committed(&self.replica);
            self.end_transaction(before);
        } else {
            self.replica.unstage(mark);
            overlay.truncate_deadlines(self.replica.staged_index());
            overlay.clear();
        }
        done
    }

    /// Checks that all entries will be accepted, and evicts dead entries until they fit.
    #[inline]
    fn check_transaction(
        &mut self,
        overlay: &Overlay,
        now_us: u64,
        room: &mut Vec<u8>,
        now: Instant,
    ) -> Result<(), WriteError> {
        if !self.is_level_1() {
            return Err(WriteError::NeedsLevel1);
        }
        // Staged changes can be taken back, and a single change fails as a whole.
        if self.replica.is_staging() || overlay.pending_len() == 1 {
            return Ok(());
        }
        self.evicting(now, |engine| {
            let (map, mut needs) = (&engine.replica.store.map, Needs::default());
            for entry in (0..overlay.pending_len()).filter_map(|place| overlay.pending(place)) {
                let value = stored_value(&entry, now_us, room).filter(|_| !is_deletion(&entry));
                if !map.fits(Value::Text(entry.key)) || value.is_some_and(|value| !map.fits(value)) {
                    return Err(WriteError::TooLong);
                }
                if let Some(value) = value {
                    map.count_raw(&mut needs, Value::Text(entry.key), value);
                }
            }
            map.admit_group(&needs).and_then(|()| map.check_capacity(&needs)).map_err(WriteError::Full)
        })
    }

    #[inline]
    fn apply_typed(
        &mut self,
        entry: &Pending<'_>,
        now_us: u64,
        room: &mut Vec<u8>,
        now: Instant,
    ) -> Result<Option<Accepted>, WriteError> {
        let key = Value::Text(entry.key);
        let is_full = |done: &Result<_, _>| matches!(done, Err(WriteError::Full(Bound::Keys(_) | Bound::StoreText(_))));
        if let Some(value) = stored_value(entry, now_us, room) {
            let done = self
                .write_with(now, |replica| Ok((replica.write_raw(key, value, entry.stamp_us)?, 0)))
                .map(|(accepted, _)| accepted);
            if !(is_full(&done) && is_deletion(entry)) {
                return done;
            }
        }
        let done = self.write_entry(key, None, Some(entry.stamp_us), now).map(|(accepted, _)| accepted);
        // The tombstone of a missing key would be the first entry that a full store evicts.
        let is_missing = || self.replica.latest_with_staged(key).is_none_or(|(value, _)| value.is_none());
        if is_full(&done) && is_missing() && self.drop_dead(key, entry.stamp_us, None, now) { Ok(None) } else { done }
    }

    /// Restores the deadline that a transaction chose for a change that has just become durable.
    #[inline]
    pub(super) fn restore_deadline(&mut self, dot: Dot) {
        let (index, overlay) = (self.replica.commit_index(), self.overlay.as_deref_mut().and_then(Option::as_mut));
        let map = &mut self.replica.store.map;
        if let Some(deadline_us) = overlay.and_then(|overlay| overlay.take_deadline(index))
            && let Some(at) = map.slot_of(dot)
        {
            map.set_deadline(&self.replica.causality, at, deadline_us);
        }
    }

    /// Deletes a batch of generations that have lost against concurrent ones, and does a batch of other upkeep.
    pub(super) fn end_losing_generations(&mut self, now: Now) {
        for _ in 0..UPKEEP_BATCH_SIZE {
            let Some(upkeep) = self.replica.store.map.pop_upkeep() else { break };
            let _ = self.transact(now, |transaction| match upkeep {
                Upkeep::Order(key) => transaction.catch_up_order(&key),
                Upkeep::EndedField(entry, stamp_us) => transaction.end_orphaned_increments(&entry, stamp_us),
            });
        }
        for _ in 0..CONTESTED_BATCH_SIZE {
            let Some(at) = self.replica.store.map.pop_contested() else { return };
            if let Some(key) = self.replica.store.map.typed_key(at).map(String::from) {
                // If this node cannot write, another node deletes the loser.
                let _ = self.transact(now, |transaction| transaction.end_losers(&key));
            }
        }
    }

    /// Whether a key may have a head, in the state or staged.
    #[inline]
    pub(super) fn may_have_heads(&self, key: &str) -> bool {
        if !self.is_level_1() {
            return false;
        }
        self.replica.store.map.heads(key, Class::EmptyHead).next().is_some()
            || self.overlay().is_some_and(|overlay| overlay.last_head_index > self.replica.commit_index())
                && database_of(key).is_some()
    }

    /// When a counter, hash or set was created under a key. That also counts if it is still staged.
    #[inline]
    pub(crate) fn created_us(&mut self, key: Value<'_>, now: Now) -> Option<u64> {
        match key {
            Value::Text(key) if self.may_have_heads(key) => {
                self.transact(now, |transaction| transaction.view().found(key).map(|found| found.stamp_us())).0
            }
            Value::Text(_) | Value::Int(_) => None,
        }
    }

    /// [`Engine::write_key`] for a key that may have heads.
    #[cold]
    pub(super) fn write_over_heads(
        &mut self,
        key: Value<'_>,
        value: Option<Value<'_>>,
        stamp_us: Option<u64>,
        now: Instant,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let mark = self.replica.staged_mark();
        let written = self.write_entry(key, value, stamp_us, now)?;
        // Only the deletion of a head that is still staged needs space, so the root can be taken back.
        self.end_heads(key, now).inspect_err(|_| self.replica.unstage(mark))?;
        Ok(written)
    }

    /// Deletes the heads of a key outside a transaction.
    #[inline]
    fn end_heads(&mut self, key: Value<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        match key {
            Value::Text(key) if self.may_have_heads(key) => {
                let now = Now { at: now, wall_us: None };
                Ok(self.transact(now, |transaction| transaction.end_generations(key, false)).1?.accepted)
            }
            Value::Text(_) | Value::Int(_) => Ok(None),
        }
    }

    /// The value of a plain key for interfaces without types: see [`Untyped`].
    pub(crate) fn untyped(&self, key: Value<'_>) -> Untyped {
        let (map, Value::Text(text)) = (&self.replica.store.map, key) else { return Untyped::Root };
        let now = Now { at: Instant::ZERO, wall_us: None };
        let Some(found) = self.is_level_1().then(|| self.keys(now).found(text)).flatten() else { return Untyped::Root };
        let root = || map.get(key).map(|(value, _)| value);
        match found.raw_string() {
            Some(Raw::Text(text)) if !text.starts_with(BASE64_PREFIX.as_bytes()) && !found.is_counter() => {
                Untyped::Root
            }
            Some(Raw::Int(int)) if root() == Some(Value::Int(int)) => Untyped::Root,
            Some(Raw::Int(int)) => Untyped::Counter(int, found.stamp_us()),
            _ => Untyped::Other,
        }
    }

    /// The sum of a named counter's generations with a TTL, which are its *windows*.
    pub(super) fn window_total(&self, name: &str) -> Option<i128> {
        let key = self.is_level_1().then(|| counter_key(name))??;
        self.keys(Now { at: Instant::ZERO, wall_us: None }).found(&key)?.sum()
    }

    /// Adds to a named counter's newest window, or opens one if there is none and `ttl_ms` is given. Returns `None` if
    /// it did neither, otherwise what [`Engine::add_to_counter`] returns.
    pub(crate) fn add_to_window(
        &mut self,
        name: &str,
        delta: i64,
        ttl_ms: Option<u64>,
        now: Instant,
    ) -> Result<Option<(Option<Accepted>, i128)>, WriteError> {
        let Some(text) = counter_key(name).filter(|key| ttl_ms.is_some() || self.may_have_heads(key)) else {
            return Ok(None);
        };
        let key = spelled(&text);
        let (total, done) = self.transact(Now { at: now, wall_us: None }, |transaction| {
            match (transaction.get(&key).is_some(), ttl_ms) {
                (true, _) => transaction.increment(&key, delta).map(Some).map_err(|_| WriteError::Overflow),
                (false, Some(ttl_ms)) => {
                    transaction.create_counter(&key, delta, Some(transaction.now_ms().saturating_add(ttl_ms)));
                    Ok(Some(delta))
                }
                (false, None) => Ok(None),
            }
        });
        let accepted = done?.accepted;
        Ok(total?.map(|total| (accepted, i128::from(total) - self.window_total(name).unwrap_or(0))))
    }

    /// Deletes the windows of a named counter.
    pub(super) fn end_windows(&mut self, name: &str, now: Instant) -> Result<Option<Accepted>, WriteError> {
        counter_key(name).map_or(Ok(None), |key| self.end_heads(Value::Text(&key), now))
    }
}

/// How a typed key appears to interfaces that know only integers and text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Untyped {
    /// As the plain key, which may be missing.
    Root,
    /// As this integer, with the timestamp of its creation.
    Counter(i64, u64),
    /// Not at all: it is a collection, a decimal counter or binary.
    Other,
}
