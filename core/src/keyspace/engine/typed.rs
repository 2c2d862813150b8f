//! Runs transactions on typed keys and applies their entries, all or none.

extern crate alloc;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use super::unconfirmed::{ENTRY_BYTES, text_len};
use crate::causality::Dot;
use crate::engine::Engine;
use crate::id::Value;
use crate::keyspace::map::{NO_DEADLINE, OpenKey, Upkeep};
use crate::keyspace::typed::{Anchors, Clock, Overlay, Pending, Transaction, View, counter_key, text_form};
use crate::keyspace::typed_entry::{BASE64_PREFIX, Class, database_of};
use crate::replicated::raw::Raw;
use crate::replicated::{Accepted, Bound, Edit, Lane, Needs, Product, Replica, WriteError};
use crate::time::{Instant, Now};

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
    pub(in crate::keyspace) fn keys(&self, now: Now) -> View<'_, S> {
        View::new(&self.replica.store.map, None, self.typed_clock(now))
    }

    /// Runs `body` and commits its writes. `Err` means that nothing has changed.
    #[inline]
    pub(in crate::keyspace) fn transact<T>(
        &mut self,
        now: Now,
        body: impl FnOnce(&mut Transaction<'_, S>) -> T,
    ) -> (T, Result<Transacted, WriteError>) {
        // The overlay leaves the engine meanwhile, because the commit needs both.
        let clock = self.typed_clock(now);
        let mut overlay: Box<Overlay> = self.overlay.as_deref_mut().and_then(Option::take).unwrap_or_default();
        overlay.wall_offset_us = clock.wall_offset_us;

        let adopts_parts = if self.uses_keyspace() { self.try_adopt_keyspace_parts(now.at) } else { false };
        let mut transaction = Transaction::begin(&mut self.replica, &mut overlay, clock);
        transaction.adopts_parts = adopts_parts;
        let result = body(&mut transaction);

        let done = match transaction.end() {
            Ok(_) if overlay.pending_len() > 0 => {
                let bytes = overlay.bytes() + ENTRY_BYTES * overlay.pending_len();
                self.unstaged_if_allowed(bytes, now.at, |engine| engine.commit(&mut overlay, clock.now_us, now.at))
            }
            Ok(has_read_staged) => Ok(Transacted { accepted: None, stamp_us: 0, awaits_disk: has_read_staged }),
            Err(error) => Err(error),
        };
        if let Some(place) = self.overlay.as_deref_mut() {
            *place = Some(overlay);
        }
        (result, done)
    }

    fn commit(&mut self, overlay: &mut Overlay, now_us: u64, now: Instant) -> Result<Transacted, WriteError> {
        let mark = self.replica.staged_mark();
        let before = self.replica.last_seq();

        let mut buffer = core::mem::take(&mut overlay.buffer);
        self.replica.store.map.lend_used_headroom();
        let done = self.apply_transaction(overlay, now_us, &mut buffer, now);
        self.replica.store.map.end_headroom_loan();
        overlay.buffer = buffer;

        // A retry cannot help if the transaction alone exceeds the staging buffer.
        let done = match done {
            Err(WriteError::Full(Bound::Disk(_))) if staged_bytes(overlay) > self.replica.staging_limit() => {
                Err(WriteError::TransactionTooLargeToLog)
            }
            done => done,
        };

        if done.is_ok() {
            self.end_keyspace_transaction(before, || staged_bytes(overlay));
            overlay.note_committed(&self.replica);
        } else {
            self.replica.unstage(mark);
            overlay.truncate_deadlines(self.replica.staged_index());
            overlay.clear();
        }
        done
    }

    /// Stores or stages the pending entries. After an error, the caller must take back those that were staged.
    #[inline(always)]
    fn apply_transaction(
        &mut self,
        overlay: &mut Overlay,
        now_us: u64,
        buffer: &mut Vec<u8>,
        now: Instant,
    ) -> Result<Transacted, WriteError> {
        self.check_transaction(overlay, now_us, buffer, now)?;

        let mut done = Transacted { accepted: None, stamp_us: 0, awaits_disk: true };
        for place in 0..overlay.pending_len() {
            let mut entry = overlay.pending(place);
            let stamp_us = entry.edit.stamp_us;
            let deadline_us = entry.deadline_us;
            let deletes = is_deletion(&entry.edit);
            let expires = deadline_us != NO_DEADLINE && !deletes;
            let is_staged_head = self.replica.is_staging() && entry.edit.id.is_head();

            // The entry of a new head is older than its generation, whose timestamp readers see.
            done.stamp_us = done.stamp_us.max(stamp_us).max(entry.edit.id.generation.stamp_us);

            entry.add_ttl(now_us, buffer);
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
    }

    /// Checks that all entries will be accepted, and evicts dead entries until they fit. Without a disk, a stored entry
    /// cannot be taken back, so a later refusal would leave a part of the transaction.
    #[inline]
    fn check_transaction(
        &mut self,
        overlay: &Overlay,
        now_us: u64,
        buffer: &mut Vec<u8>,
        now: Instant,
    ) -> Result<(), WriteError> {
        if !self.uses_keyspace() {
            return Err(WriteError::NeedsKeyspace);
        }
        // Staged changes can be taken back, and a single change fails as a whole.
        if self.replica.is_staging() || overlay.pending_len() == 1 {
            return Ok(());
        }

        self.retry_with_eviction(now, |engine| {
            let map = &engine.replica.store.map;
            let mut needs = Needs::default();
            for place in 0..overlay.pending_len() {
                let mut entry = overlay.pending(place);
                if is_deletion(&entry.edit) {
                    // A deleted head needs no space: see `delete_without_space`.
                    entry.edit.value = None;
                }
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

            map.admit_group_in_keyspace(&needs).map_err(WriteError::Full)?;
            map.check_capacity(&needs).map_err(WriteError::Full)
        })
    }

    fn put(&mut self, edit: &mut Edit<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        self.count_keyspace_write(|| encoded_len(edit));
        let (accepted, _) = self.write_with(now, |replica| Ok((replica.put(edit)?.map(pushed), 0)))?;
        Ok(accepted)
    }

    /// Applies a deletion that a full store has refused. A head gets a tombstone, which needs no space.
    #[cold]
    fn delete_without_space(&mut self, edit: Edit<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let done = self.put(&mut Edit { value: None, ..edit }, now);
        if !done.is_err_and(is_full) {
            return done;
        }

        edit.id.with_text(|key| {
            let exists = self.replica.latest_with_staged(key).is_some_and(|(value, _)| value.is_some());

            // Success would acknowledge a deletion that leaves the value visible.
            if exists {
                return done;
            }

            // The tombstone of a missing key would be the first entry that a full store evicts.
            let is_dropped = self.drop_dead(key, edit.stamp_us, None, now);
            if is_dropped { Ok(None) } else { done }
        })
    }

    /// Restores the deadline that a transaction chose for a change that has just become durable. The entry has only
    /// a TTL, so the key would otherwise live longer by the time that the disk has taken.
    #[inline]
    pub(crate) fn restore_keyspace_deadline(&mut self, dot: Dot) {
        let Some(overlay) = self.overlay.as_deref_mut().and_then(Option::as_mut) else { return };
        let Some(deadline_us) = overlay.take_deadline(self.replica.commit_index()) else { return };

        let map = &mut self.replica.store.map;
        if let Some(at) = map.slot_of(dot) {
            map.set_keyspace_deadline(&self.replica.causality, at, deadline_us);
        }
    }

    /// Deletes a batch of generations that have lost against concurrent writes, and does a batch of other upkeep.
    pub(crate) fn run_keyspace_upkeep(&mut self, now: Now) {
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
        if self.replica.store.map.has_heads(key, Class::EmptyHead) {
            return true;
        }

        let is_any_head_staged =
            self.overlay().is_some_and(|overlay| overlay.last_head_index > self.replica.commit_index());
        is_any_head_staged && database_of(key.text).is_some()
    }

    /// When a counter, hash or set was created under a key. That also counts if it is still staged.
    #[inline]
    pub(crate) fn keyspace_created_us(&mut self, key: Value<'_>, now: Now) -> Option<u64> {
        let Value::Text(key) = key else { return None };
        if !self.uses_keyspace() || !self.may_have_heads(&self.replica.store.map.open(key)) {
            return None;
        }

        let (created_us, _) = self.transact(now, |transaction| Some(transaction.view().found(key)?.stamp_us()));
        created_us
    }

    /// [`Engine::write_key`] with the keyspace, where a key may have heads.
    #[inline(never)]
    pub(crate) fn write_keyspace_key(
        &mut self,
        key: Value<'_>,
        value: Option<Value<'_>>,
        stamp_us: Option<u64>,
        now: Instant,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let bytes = text_len(key) + value.map_or(0, text_len);
        self.count_keyspace_write(|| bytes);
        self.unstaged_if_allowed(ENTRY_BYTES + bytes, now, |engine| engine.write_root(key, value, stamp_us, now))
    }

    fn write_root(
        &mut self,
        key: Value<'_>,
        value: Option<Value<'_>>,
        stamp_us: Option<u64>,
        now: Instant,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let mark = self.replica.staged_mark();
        let mut buffer = Vec::new();
        let edit = self.replica.store.map.edit_of(key, value, 0, &mut buffer);
        let has_heads = match key {
            Value::Text(text) => edit.id.is_root() && self.may_have_heads(&OpenKey { text, location: edit.cursor.key }),
            Value::Int(_) => false,
        };

        let put = |replica: &mut Replica<S>, stamp_us| Ok(replica.put(&mut Edit { stamp_us, ..edit })?.map(pushed));
        let written = self.write_with(now, |replica| match stamp_us {
            Some(stamp_us) => Ok((put(replica, stamp_us)?, stamp_us)),
            None => replica.stamped(key, put),
        })?;

        if has_heads {
            let ended = self.end_heads(edit.id.typed_key(), now);
            if let Err(error) = ended {
                // Only the deletion of a head that is still staged needs space, so the root can be taken back.
                self.replica.unstage(mark);
                return Err(error);
            }
        }
        Ok(written)
    }

    /// Deletes the heads of a key outside a transaction.
    #[cold]
    fn end_heads(&mut self, key: &str, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let ((), done) = self.transact(Now { at: now, wall_us: None }, |transaction| {
            transaction.end_generations(&transaction.view().open(key), Anchors::Heads);
        });
        Ok(done?.accepted)
    }

    /// The value of a plain key for interfaces without types: see [`Untyped`].
    pub(crate) fn untyped_keyspace_value(&self, key: Value<'_>) -> Untyped {
        let Value::Text(text) = key else { return Untyped::Root };
        if !self.uses_keyspace() {
            return Untyped::Root;
        }
        let now = Now { at: Instant::ZERO, wall_us: None };
        let Some(found) = self.keys(now).found(text) else { return Untyped::Root };

        let root = || self.replica.store.map.get(key).map(|(value, _)| value);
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
    pub(crate) fn keyspace_window_total(&self, name: &str) -> Option<i128> {
        if !self.uses_keyspace() {
            return None;
        }
        let key = counter_key(name)?;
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
        let Some(text) = counter_key(name) else { return Ok(None) };
        if ttl_ms.is_none() && !self.may_have_heads(&self.replica.store.map.open(&text)) {
            return Ok(None);
        }

        let key = text_form(&text);
        let (total, done) = self.transact(Now { at: now, wall_us: None }, |transaction| {
            if transaction.get(&key).is_some() {
                return transaction.increment(&key, delta).map(Some).map_err(|_| WriteError::Overflow);
            }
            let Some(ttl_ms) = ttl_ms else { return Ok(None) };
            transaction.create_counter(&key, delta, Some(transaction.now_ms().saturating_add(ttl_ms)));
            Ok(Some(delta))
        });

        let accepted = done?.accepted;
        let Some(total) = total? else { return Ok(None) };
        let uncommitted = i128::from(total) - self.keyspace_window_total(name).unwrap_or(0);
        Ok(Some((accepted, uncommitted)))
    }

    /// Deletes the windows of a named counter.
    pub(crate) fn end_keyspace_windows(&mut self, name: &str, now: Instant) -> Result<Option<Accepted>, WriteError> {
        let Some(key) = counter_key(name) else { return Ok(None) };
        if !self.may_have_heads(&self.replica.store.map.open(&key)) {
            return Ok(None);
        }
        self.end_heads(&key, now)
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
