//! Runs transactions on typed keys and applies their entries, all or none.

extern crate alloc;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::unconfirmed::ENTRY_BYTES;
use crate::causality::Dot;
use crate::engine::Engine;
use crate::id::Value;
use crate::replicated::keyspace::typed_entry::{BASE64_PREFIX, Class, database_of};
use crate::replicated::raw::Raw;
use crate::replicated::{
    Accepted, Bound, Edit, Lane, NO_DEADLINE, Needs, OpenKey, Product, Replica, Upkeep, WriteError,
};
use crate::time::{Instant, Now};
use crate::typed::{Clock, Overlay, Pending, Transaction, View, counter_key, text_form};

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
#[inline]
fn is_deletion(edit: &Edit<'_>) -> bool {
    edit.value.is_none_or(|value| edit.id.is_head() && matches!(value, Raw::Text([])))
}

const fn pushed(dot: Dot) -> Accepted {
    Accepted { dot, lane: Lane::Push }
}

fn is_full(error: WriteError) -> bool {
    matches!(error, WriteError::Full(Bound::Keys(_) | Bound::StoreText(_)))
}

/// An upper bound on the bytes that the open transaction needs in the staging buffer.
fn staged_bytes(overlay: &Overlay) -> usize {
    overlay.all_pending().map(|Pending { edit, .. }| ENTRY_BYTES + encoded_len(&edit)).sum()
}

fn encoded_len(edit: &Edit<'_>) -> usize {
    edit.id.encoded_len() + edit.value.map_or(0, Raw::encoded_len)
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
        let adopts_parts = self.uses_keyspace() && self.try_adopt_keyspace_parts(now.at);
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
        let (mark, mut buffer) = (self.replica.staged_mark(), core::mem::take(&mut overlay.buffer));
        let before = self.replica.last_seq();
        let done = self.check_transaction(overlay, now_us, &mut buffer, now).and_then(|()| {
            let mut done = Transacted { accepted: None, stamp_us: 0, awaits_disk: true };
            for place in 0..overlay.pending_len() {
                let mut entry = overlay.pending(place);
                let (stamp_us, deadline_us, deletes) =
                    (entry.edit.stamp_us, entry.deadline_us, is_deletion(&entry.edit));
                let expires = deadline_us != NO_DEADLINE && !deletes;
                let is_staged_head = self.replica.is_staging() && entry.edit.id.is_head();
                done.stamp_us = done.stamp_us.max(stamp_us);
                entry.add_ttl(now_us, &mut buffer);
                let accepted = match self.put(&mut entry.edit, now) {
                    Err(error) if deletes && is_full(error) => self.delete_without_space(entry.edit, now),
                    accepted => accepted,
                };
                let Some(accepted) = accepted? else { continue };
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
        overlay.buffer = buffer;
        let done = match done {
            Err(WriteError::Full(Bound::Disk(_))) if staged_bytes(overlay) > self.replica.staging_limit() => {
                Err(WriteError::TransactionTooLargeToLog)
            }
            done => done,
        };
        if done.is_ok() {
            self.end_keyspace_transaction(before, || staged_bytes(overlay));
            overlay.committed(&self.replica);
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
        buffer: &mut Vec<u8>,
        now: Instant,
    ) -> Result<(), WriteError> {
        if !self.uses_keyspace() {
            return Err(WriteError::NeedsLevel1);
        }
        // Staged changes can be taken back, and a single change fails as a whole.
        if self.replica.is_staging() || overlay.pending_len() == 1 {
            return Ok(());
        }
        self.retry_with_eviction(now, |engine| {
            let (map, mut needs) = (&engine.replica.store.map, Needs::default());
            for place in 0..overlay.pending_len() {
                let mut entry = overlay.pending(place);
                entry.edit.value = entry.edit.value.filter(|_| !is_deletion(&entry.edit));
                entry.add_ttl(now_us, buffer);
                let edit = &mut entry.edit;
                if !map.fits_edit(&edit.id, edit.value) {
                    return Err(WriteError::TooLong);
                }
                if edit.value.is_some() {
                    map.refresh(&edit.id, &mut edit.cursor);
                    map.count_edit(&mut needs, edit);
                }
            }
            map.admit_group_in_keyspace(&needs).and_then(|()| map.check_capacity(&needs)).map_err(WriteError::Full)
        })
    }

    fn put(&mut self, edit: &mut Edit<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        self.count_keyspace_write(|| encoded_len(edit));
        Ok(self.write_with(now, |replica| Ok((replica.put(edit)?.map(pushed), 0)))?.0)
    }

    /// Applies a deletion that a full store has refused. A head gets a tombstone, which needs no space.
    #[cold]
    fn delete_without_space(&mut self, edit: Edit<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let done = self.put(&mut Edit { value: None, ..edit }, now);
        edit.id.with_text(|key| {
            // The tombstone of a missing key would be the first entry that a full store evicts.
            let is_missing = || self.replica.latest_with_staged(key).is_none_or(|(value, _)| value.is_none());
            let is_dropped = done.is_err_and(is_full) && is_missing() && self.drop_dead(key, edit.stamp_us, None, now);
            if is_dropped { Ok(None) } else { done }
        })
    }

    /// Restores the deadline that a transaction chose for a change that has just become durable.
    #[inline]
    pub(in crate::engine) fn restore_keyspace_deadline(&mut self, dot: Dot) {
        let (index, overlay) = (self.replica.commit_index(), self.overlay.as_deref_mut().and_then(Option::as_mut));
        let map = &mut self.replica.store.map;
        if let Some(deadline_us) = overlay.and_then(|overlay| overlay.take_deadline(index))
            && let Some(at) = map.slot_of(dot)
        {
            map.set_keyspace_deadline(&self.replica.causality, at, deadline_us);
        }
    }

    /// Deletes a batch of generations that have lost against concurrent ones, and does a batch of other upkeep.
    pub(in crate::engine) fn run_keyspace_upkeep(&mut self, now: Now) {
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
                let _ = self.transact(now, |transaction| transaction.end_losers(&transaction.view().open(&key)));
            }
        }
    }

    /// Whether a key may have a head, in the state or staged.
    #[inline]
    fn may_have_heads(&self, key: &OpenKey<'_>) -> bool {
        self.replica.store.map.has_heads(key, Class::EmptyHead)
            || self.overlay().is_some_and(|overlay| overlay.last_head_index > self.replica.commit_index())
                && database_of(key.text).is_some()
    }

    /// When a counter, hash or set was created under a key. That also counts if it is still staged.
    #[inline]
    pub(crate) fn keyspace_created_us(&mut self, key: Value<'_>, now: Now) -> Option<u64> {
        match key {
            Value::Text(key) if self.uses_keyspace() && self.may_have_heads(&self.replica.store.map.open(key)) => {
                self.transact(now, |transaction| transaction.view().found(key).map(|found| found.stamp_us())).0
            }
            Value::Text(_) | Value::Int(_) => None,
        }
    }

    /// [`Engine::write_key`] from feature level 1 on, where a key may have heads.
    #[inline(never)]
    pub(in crate::engine) fn write_keyspace_key(
        &mut self,
        key: Value<'_>,
        value: Option<Value<'_>>,
        stamp_us: Option<u64>,
        now: Instant,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let (mark, mut buffer) = (self.replica.staged_mark(), Vec::new());
        let edit = self.replica.store.map.edit_of(key, value, 0, &mut buffer);
        let put = |replica: &mut Replica<S>, stamp_us| Ok(replica.put(&mut Edit { stamp_us, ..edit })?.map(pushed));
        let has_heads = |text| edit.id.is_root() && self.may_have_heads(&OpenKey { text, location: edit.cursor.key });
        let has_heads = matches!(key, Value::Text(text) if has_heads(text));
        let written = self.write_with(now, |replica| match stamp_us {
            Some(stamp_us) => Ok((put(replica, stamp_us)?, stamp_us)),
            None => replica.stamped(key, put),
        })?;
        if has_heads {
            // Only the deletion of a head that is still staged needs space, so the root can be taken back.
            self.end_heads(edit.id.typed_key(), now).inspect_err(|_| self.replica.unstage(mark))?;
        }
        Ok(written)
    }

    /// Deletes the heads of a key outside a transaction.
    #[cold]
    fn end_heads(&mut self, key: &str, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let end =
            |transaction: &mut Transaction<'_, S>| transaction.end_generations(&transaction.view().open(key), false);
        Ok(self.transact(Now { at: now, wall_us: None }, end).1?.accepted)
    }

    /// The value of a plain key for interfaces without types: see [`Untyped`].
    pub(crate) fn untyped_keyspace_value(&self, key: Value<'_>) -> Untyped {
        let (map, Value::Text(text)) = (&self.replica.store.map, key) else { return Untyped::Root };
        let now = Now { at: Instant::ZERO, wall_us: None };
        let Some(found) = self.uses_keyspace().then(|| self.keys(now).found(text)).flatten() else {
            return Untyped::Root;
        };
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
    pub(in crate::engine) fn keyspace_window_total(&self, name: &str) -> Option<i128> {
        let key = self.uses_keyspace().then(|| counter_key(name))??;
        self.keys(Now { at: Instant::ZERO, wall_us: None }).found(&key)?.sum()
    }

    /// Adds to a named counter's newest window, or opens one if there is none and `ttl_ms` is given. Returns `None` if
    /// it did neither, otherwise what [`Engine::add_to_counter`] returns.
    pub(crate) fn add_to_keyspace_window(
        &mut self,
        name: &str,
        delta: i64,
        ttl_ms: Option<u64>,
        now: Instant,
    ) -> Result<Option<(Option<Accepted>, i128)>, WriteError> {
        let Some(text) =
            counter_key(name).filter(|key| ttl_ms.is_some() || self.may_have_heads(&self.replica.store.map.open(key)))
        else {
            return Ok(None);
        };
        let key = text_form(&text);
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
        Ok(total?.map(|total| (accepted, i128::from(total) - self.keyspace_window_total(name).unwrap_or(0))))
    }

    /// Deletes the windows of a named counter.
    pub(in crate::engine) fn end_keyspace_windows(
        &mut self,
        name: &str,
        now: Instant,
    ) -> Result<Option<Accepted>, WriteError> {
        let key = counter_key(name).filter(|key| self.may_have_heads(&self.replica.store.map.open(key)));
        key.map_or(Ok(None), |key| self.end_heads(&key, now))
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
