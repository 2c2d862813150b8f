//! Makes local changes, and announces them to gossip and events.

use super::events::Queued;
use super::{Engine, keyspace};
use crate::causality::Entry;
use crate::gossip::DotRange;
use crate::id::{NodeIndex, Value, json_len};
use crate::replicated::{Accepted, Change, Expiring, LwwMap, Product, Replica, Store, WriteError};
use crate::storage::Text;
use crate::time::Instant;
use crate::wire::gossip::size::fits_in_message;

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
            Change::Write { key, value } if S::ADJUSTABLE => return Ok(self.write_key(key, Some(value), None, now)?.0),
            Change::Delete { key } if S::ADJUSTABLE => return Ok(self.write_key(key, None, None, now)?.0),
            Change::Broadcast(value) if S::ADJUSTABLE => self.count_written(|| keyspace::text_len(value)),
            _ => {}
        }
        let accepted = self.evicting(now, |engine| engine.replica.change(change))?;
        if let Some(accepted) = accepted {
            self.on_accepted(accepted, None, now);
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
        #[cfg(feature = "alloc")]
        if self.is_level_1() {
            self.count_written(|| keyspace::text_len(key) + value.map_or(0, keyspace::text_len));
            return self.write_over_heads(key, value, stamp_us, now);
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
        Ok(self.write_key(key, value, None, now)?.1)
    }

    /// Every local write of the map ends here. Evicts dead entries until `write` succeeds, and announces its change.
    #[inline(always)]
    pub(super) fn write_with(
        &mut self,
        now: Instant,
        mut write: impl FnMut(&mut Replica<S>) -> Result<(Option<Accepted>, u64), WriteError>,
    ) -> Result<(Option<Accepted>, u64), WriteError> {
        let written = self.evicting(now, |engine| write(&mut engine.replica))?;
        if let (Some(accepted), _) = written {
            self.on_accepted(accepted, None, now);
        }
        Ok(written)
    }

    /// Writes a value that expires. Level 0 rounds the TTL up to seconds. The stored value is built in `scratch`.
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
        // Peers apply their string limit to the stored value, which includes the TTL prefix.
        if !Expiring::new(value, ttl_ms).write(scratch) || json_len(scratch.as_str()) > self.limits.text_bytes {
            return Err(WriteError::TooLong);
        }
        let written = self.write_key(key, Some(Value::Text(scratch.as_str())), None, now)?;
        self.note_expiring(now);
        Ok(written)
    }

    /// Level 0 stores a TTL in whole seconds.
    #[inline(always)]
    fn storable_ttl_ms(&self, ttl_ms: u64) -> u64 {
        if self.is_level_1() { ttl_ms } else { ttl_ms.div_ceil(1_000).saturating_mul(1_000) }
    }

    /// Applies an entry as a local change. The caller passes it on with [`Engine::on_accepted`].
    pub(crate) fn apply(&mut self, entry: &Entry<'_>, now: Instant) -> Result<Option<Accepted>, WriteError> {
        self.count_written(|| keyspace::text_bytes(entry));
        self.evicting(now, |engine| engine.replica.apply(entry))
    }

    /// Makes a change, and evicts dead entries for as long as it is refused for lack of space.
    #[inline]
    pub(crate) fn evicting<T, E: Copy + Into<WriteError>>(
        &mut self,
        now: Instant,
        mut change: impl FnMut(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut attempt = 0;
        // Terminates because each retry follows the eviction of an entry, or its one move to the last queue.
        loop {
            match change(self) {
                Err(error)
                    if self.is_level_1()
                        && matches!(error.into(), WriteError::Full(bound) if self.evict(bound, attempt, now)) =>
                {
                    attempt += 1;
                }
                done => return done,
            }
        }
    }

    /// Announces a local change to gossip and events. A staged change is announced later, when it is durable. `source`
    /// is the peer that supplied the change and therefore need not receive it.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(crate) fn on_accepted(&mut self, accepted: Accepted, source: Option<NodeIndex>, now: Instant) {
        if !self.replica.is_staging() {
            self.announce(accepted, source, now);
        }
    }

    /// The only place where gossip and events learn that a local change has been merged.
    #[cfg_attr(feature = "fast", inline(always))]
    pub(super) fn announce(&mut self, accepted: Accepted, source: Option<NodeIndex>, now: Instant) {
        if self.gossip.is_restarting() {
            self.withhold(accepted.dot, now);
        } else {
            self.gossip.news(accepted.lane, DotRange::dot(accepted.dot, source), now);
        }
        if self.config.events {
            self.events.push(Queued::Applied(accepted.dot));
        }
    }
}
