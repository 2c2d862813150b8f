//! Makes local changes, and announces them to gossip and events.

use super::events::Queued;
use super::{Engine, NO_SOURCE_PEER};
use crate::causality::Entry;
use crate::gossip::DotRange;
use crate::id::{NodeIndex, Value, json_len};
use crate::keyspace::engine as keyspace;
use crate::plain::engine::Writer;
use crate::replicated::{
    Accepted, Bound, Change, Expiring, LwwMap, Product, Replica, Replicated as _, Store, WriteError,
};
use crate::storage::Text;
use crate::time::Instant;
use crate::wire::gossip::size::fits_in_message;

/// Lets [`Engine::write_key`] take the timestamp from this node's clock.
const NEW_TIMESTAMP: Option<u64> = None;
/// The value with which [`Engine::write_key`] deletes a key.
const NO_VALUE: Option<Value<'static>> = None;

impl<S: Product> Engine<S> {
    /// Makes a local change. Returns `None` if the state already includes it. An entry of a custom data type must fit
    /// into a message, or it would block all later changes of this node.
    ///
    /// # Errors
    /// The change was rejected, and nothing changed.
    pub(crate) fn change(&mut self, change: &Change<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        if let Change::Entry(entry) = change
            && Store::<S>::is_own(entry.tag)
        {
            if !fits_in_message(entry, &self.limits) {
                return Err(WriteError::InvalidEntry);
            }
            self.require_new_row()?;
        }

        // Fixed storage has no typed keys, and is smaller with a single path for all changes.
        match *change {
            Change::Write { key, value } if S::ADJUSTABLE => {
                let (accepted, _) = self.write_key(key, Some(value), NEW_TIMESTAMP, now)?;
                return Ok(accepted);
            }
            Change::Delete { key } if S::ADJUSTABLE => {
                let (accepted, _) = self.write_key(key, NO_VALUE, NEW_TIMESTAMP, now)?;
                return Ok(accepted);
            }
            Change::Broadcast(value) if S::ADJUSTABLE => self.count_keyspace_write(|| keyspace::text_len(value)),
            _ => {}
        }

        let accepted = self.retry_with_eviction(now, |engine| engine.replica.change(change))?;
        if let Some(accepted) = accepted {
            self.on_accepted(accepted, NO_SOURCE_PEER, now);
        }
        Ok(accepted)
    }

    /// Replaces a key of any type by a value, or deletes it if `value` is `None`. Every write outside a transaction on
    /// typed keys ends here. Returns the change and its timestamp in microseconds, which is new unless it is given.
    #[inline(always)]
    pub(crate) fn write_key(
        &mut self,
        key: Value<'_>,
        value: Option<Value<'_>>,
        stamp_us: Option<u64>,
        now: Instant,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let (accepted, stamp_us) = self.put_key(key, value, stamp_us, now)?;
        self.judge_reads(key, stamp_us);
        Ok((accepted, stamp_us))
    }

    /// [`Engine::write_key`] in the protocol that this node uses.
    #[inline(always)]
    fn put_key(
        &mut self,
        key: Value<'_>,
        value: Option<Value<'_>>,
        stamp_us: Option<u64>,
        now: Instant,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        #[cfg(feature = "alloc")]
        if self.uses_keyspace() {
            return self.write_keyspace_key(key, value, stamp_us, now);
        }

        let Some(stamp_us) = stamp_us else {
            return self.write_with(now, |replica| match value {
                Some(value) => replica.write(key, value),
                None => replica.delete(key),
            });
        };

        let entry = LwwMap::<S>::entry_of(key, value, stamp_us);
        self.write_with(now, |replica| Ok((replica.apply(&entry)?, stamp_us)))
    }

    /// [`Engine::write_key`] with a new timestamp, which it returns. Its callers share one copy of the code.
    #[inline]
    pub(crate) fn write_key_now(
        &mut self,
        key: Value<'_>,
        value: Option<Value<'_>>,
        now: Instant,
    ) -> Result<u64, WriteError> {
        let (_, stamp_us) = self.write_key(key, value, NEW_TIMESTAMP, now)?;
        Ok(stamp_us)
    }

    /// Every local write of the map ends here. Evicts dead entries until `write` succeeds, and announces its change.
    #[inline(always)]
    pub(crate) fn write_with(
        &mut self,
        now: Instant,
        mut write: impl FnMut(&mut Replica<S>) -> Result<(Option<Accepted>, u64), WriteError>,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let written = self.retry_with_eviction(now, |engine| write(&mut engine.replica))?;
        if let (Some(accepted), _) = written {
            self.on_accepted(accepted, NO_SOURCE_PEER, now);
        }
        Ok(written)
    }

    /// Writes a value that expires. The plain map rounds the TTL up to seconds. The stored value is built in `scratch`.
    /// Returns the change and its timestamp in microseconds.
    pub(crate) fn write_with_ttl(
        &mut self,
        key: Value<'_>,
        value: Value<'_>,
        ttl_ms: u64,
        scratch: &mut impl Text,
        now: Instant,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let ttl_ms = self.storable_ttl_ms(ttl_ms);
        scratch.clear();
        let fits_in_scratch = Expiring::new(value, ttl_ms).write(scratch);
        // Peers apply their string limit to the stored value, which includes the TTL prefix.
        if !fits_in_scratch || json_len(scratch.as_str()) > self.limits.text_bytes {
            return Err(WriteError::TooLong);
        }

        let written = self.write_key(key, Some(Value::Text(scratch.as_str())), NEW_TIMESTAMP, now)?;
        self.schedule_expiry_scan(now);
        Ok(written)
    }

    /// The plain map stores a TTL in whole seconds.
    #[inline(always)]
    fn storable_ttl_ms(&self, ttl_ms: u64) -> u64 {
        if self.uses_keyspace() { ttl_ms } else { ttl_ms.div_ceil(1_000).saturating_mul(1_000) }
    }

    /// Applies an entry as a local change. The caller passes it on with [`Engine::on_accepted`].
    pub(crate) fn apply(&mut self, entry: &Entry<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        self.count_keyspace_write(|| keyspace::text_bytes(entry));
        let accepted = self.retry_with_eviction(now, |engine| engine.replica.apply(entry))?;
        self.judge_reads_by_entry(entry, None);
        Ok(accepted)
    }

    /// Makes a change. Frees the space of dead entries and retries for as long as the store is full.
    #[inline]
    pub(crate) fn retry_with_eviction<T, E: Copy + Into<WriteError>>(
        &mut self,
        now: Instant,
        mut change: impl FnMut(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut attempt = 0;
        // Terminates because each retry follows the eviction of an entry, its one move to the last queue, or growth
        // that has a limit.
        loop {
            let error = match change(self) {
                Err(error) if LwwMap::<S>::IS_THERE => error,
                result => return result,
            };
            let WriteError::Full(bound) = error.into() else { return Err(error) };

            let has_freed = self.try_free_capacity(bound, attempt, now);
            if !has_freed {
                return Err(error);
            }
            attempt += 1;
        }
    }

    /// Frees some of the capacity that is `full`, if dead entries take it. Returns false if none does.
    #[inline]
    pub(crate) fn try_free_capacity(&mut self, full: Bound, attempt: u32, now: Instant) -> bool {
        if self.uses_keyspace() {
            self.evict_from_keyspace(full, attempt, now)
        } else {
            self.try_free_tombstone_space(full, Writer::ThisNode)
        }
    }

    /// Announces a local change to gossip and events. A staged change is announced later, when it is durable. `source`
    /// is the peer that supplied the change and therefore need not receive it.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(crate) fn on_accepted(&mut self, accepted: Accepted, source: Option<NodeIndex>, now: Instant) {
        if !self.replica.is_staging() {
            self.announce(accepted, source, now);
        } else if let Some(peer) = source
            && let Some(sources) = self.staged_sources.as_deref_mut()
        {
            sources.record(self.replica.staged_index(), peer);
        }
    }

    /// The only place where gossip and events learn that a local change has been merged.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(super) fn announce(&mut self, accepted: Accepted, source: Option<NodeIndex>, now: Instant) {
        if self.gossip.is_restarting() {
            self.withhold(accepted.dot, now);
        } else {
            self.gossip.spread_change(accepted.lane, DotRange::dot(accepted.dot, source), now);
        }

        if self.config.events {
            self.events.push(Queued::Applied(accepted.dot));
        }
    }
}
