//! The API for named counters, named sets and expiring keys. See `engine/named.rs` for how they are stored.

use super::{Member, UpdateError};
use crate::causality::Dot;
use crate::client::Application;
use crate::engine::Effect;
use crate::id::Value;
use crate::plain::engine::Expiry;
use crate::replicated::{Accepted, NAMES_BYTES_MAX, Named, WriteError};
use crate::storage::Scratch as _;
use crate::time::{Instant, Now};

/// # Named counters and sets, and keys that expire
impl<S: Application> Member<S> {
    /// Adds to a counter, which starts at 0. Returns the dot of the change, or `None` if nothing changed.
    ///
    /// # Errors
    /// As [`Member::update`].
    pub fn add_to_counter(&mut self, now: Now, name: &str, delta: i64) -> Result<Option<Dot>, UpdateError> {
        self.change_named(now, &Named::Counter(name), Effect::Merge, |member, now| {
            member.engine.add_to_counter(name, delta, now).map(|(accepted, _)| accepted)
        })
    }

    /// The value of a counter on this node; `None` if the counter does not exist. O(log counters) for up to 4,096
    /// counters on the heap, O(parts) for further counters, and O(keys) on fixed storage.
    #[must_use]
    pub fn counter(&self, name: &str) -> Option<i128> {
        self.engine.counter(name)
    }

    /// Resets a counter. Additions that are concurrent with the reset survive alone. The reset takes a key for each other
    /// node that has added, until that node frees both of its keys; a board does so when it next adds to a counter or
    /// resets one. In a full store, a concurrent addition also restores what its node had added before. Returns the dot
    /// of the last change, or `None` if there was nothing to delete.
    ///
    /// # Errors
    /// As [`Member::update`]. The counter may be partly deleted.
    pub fn delete_counter(&mut self, now: Now, name: &str) -> Result<Option<Dot>, UpdateError> {
        self.remove_named(now, &Named::Counter(name))
    }

    /// Adds an element to a set. The addition wins over a concurrent removal.
    ///
    /// # Errors
    /// As [`Member::update`].
    pub fn insert_into_set(&mut self, now: Now, set: &str, element: &str) -> Result<Option<Dot>, UpdateError> {
        let named = Named::Element { set, element };
        self.change_named(now, &named, Effect::Merge, |member, now| member.engine.insert(set, element, now))
    }

    /// Removes an element from a set, cancelling the additions that this node has seen. Returns `None` if the element
    /// is absent.
    ///
    /// # Errors
    /// As [`Member::update`]. Some of the additions may have been cancelled.
    pub fn remove_from_set(&mut self, now: Now, set: &str, element: &str) -> Result<Option<Dot>, UpdateError> {
        self.remove_named(now, &Named::Element { set, element })
    }

    /// Whether a set contains an element on this node. O(log keys) on the heap, O(keys) on fixed storage.
    #[must_use]
    pub fn set_contains(&self, set: &str, element: &str) -> bool {
        self.engine.contains(set, element)
    }

    /// Removes all elements that this node has seen in a set. Returns `None` if the set is empty.
    ///
    /// # Errors
    /// As [`Member::update`]. The set may be partly deleted.
    pub fn delete_set(&mut self, now: Now, set: &str) -> Result<Option<Dot>, UpdateError> {
        self.remove_named(now, &Named::Set(set))
    }

    /// Writes a key that expires after `ttl_s` seconds unless it is written again. Readers that are unaware of TTLs see
    /// an ordinary key.
    ///
    /// The deadline survives restarts on the heap. On fixed storage, a node counts from the moment it received the write.
    /// With the plain map, the key lasts up to half a second longer, or 2 to 6 seconds if its writer is down.
    ///
    /// # Errors
    /// As [`Member::update`].
    pub fn write_with_ttl(
        &mut self,
        now: Now,
        key: Value<'_>,
        value: Value<'_>,
        ttl_s: u32,
    ) -> Result<Option<Dot>, UpdateError> {
        let ttl_ms = u64::from(ttl_s) * 1_000;
        self.apply_change(now, Effect::Write, |member, now| {
            let mut borrowed = member.engine.scratch.lend();
            let [buffer, ..] = borrowed.as_mut();
            let written = member.engine.write_with_ttl(key, value, ttl_ms, buffer, now);
            member.engine.scratch.give_back(borrowed);

            written.map(|(accepted, _)| accepted)
        })
    }

    /// Deletes expired keys on fixed storage. Call it every second. On the heap, [`Member::handle_timeout`] does this
    /// automatically. O(keys).
    pub fn expire(&mut self, now: Now, expiry: &mut Expiry<S>) {
        self.engine.begin_input(now);
        self.engine.expire_with(expiry, now.at);
        self.run_due_timers(now);
    }

    fn remove_named(&mut self, now: Now, named: &Named<'_>) -> Result<Option<Dot>, UpdateError> {
        self.change_named(now, named, Effect::Remove, |member, now| member.engine.delete_named(named, now))
    }

    /// Like [`Member::apply_change`], but first validates the name.
    fn change_named(
        &mut self,
        now: Now,
        named: &Named<'_>,
        effect: Effect,
        change: impl FnOnce(&mut Self, Instant) -> Result<Option<Accepted>, WriteError>,
    ) -> Result<Option<Dot>, UpdateError> {
        if !named.is_allowed() {
            return Err(UpdateError::BadName { max_bytes: NAMES_BYTES_MAX });
        }
        self.apply_change(now, effect, change)
    }

    /// Runs `change` as one input of the node, and returns the dot that it made.
    fn apply_change(
        &mut self,
        now: Now,
        effect: Effect,
        change: impl FnOnce(&mut Self, Instant) -> Result<Option<Accepted>, WriteError>,
    ) -> Result<Option<Dot>, UpdateError> {
        self.begin_change(now, effect)?;
        let accepted = change(self, now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))?;
        self.run_due_timers(now);
        Ok(accepted.map(|accepted| accepted.dot))
    }
}
