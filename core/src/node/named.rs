//! Counters and sets by name, and keys that expire, for programs that drive a member. `engine/named.rs` says how they are kept.

use super::{Member, UpdateError};
use crate::causality::Dot;
use crate::engine::Expiry;
use crate::id::Value;
use crate::replicated::{Made, NAMES_BYTES_MAX, Named, Refused};
use crate::service::Application;
use crate::storage::Scratch as _;
use crate::time::{Instant, Now};

impl<S: Application> Member<S> {
    /// Adds to a counter, which begins at 0. Gives the dot of the change; `None` if there is nothing to add.
    ///
    /// # Errors
    /// As [`Member::update`].
    pub fn add_to_counter(&mut self, now: Now, name: &str, delta: i64) -> Result<Option<Dot>, UpdateError> {
        self.change_named(now, &Named::Counter(name), |member, now| {
            member.engine.add_to_counter(name, delta, now).map(|(made, _)| made)
        })
    }

    /// The value of a counter, as far as this node knows; `None` if nobody has counted. O(log counters) for up to 4,096 counters on the
    /// heap, O(parts) for further ones, and O(keys) on fixed storage.
    #[must_use]
    pub fn counter(&self, name: &str) -> Option<i128> {
        self.engine.counter(name)
    }

    /// Resets a counter. Concurrent additions survive; at feature level 0 they also bring back their writer's earlier total. Gives the dot of the last change,
    /// `None` if there was nothing to delete.
    ///
    /// # Errors
    /// As [`Member::update`]; a part may be deleted.
    pub fn delete_counter(&mut self, now: Now, name: &str) -> Result<Option<Dot>, UpdateError> {
        let named = Named::Counter(name);
        self.change_named(now, &named, |member, now| member.engine.delete_named(&named, now))
    }

    /// Adds an element to a set. If another node removes it meanwhile, it stays.
    ///
    /// # Errors
    /// As [`Member::update`].
    pub fn insert_into_set(&mut self, now: Now, set: &str, element: &str) -> Result<Option<Dot>, UpdateError> {
        self.change_named(now, &Named::Element { set, element }, |member, now| member.engine.insert(set, element, now))
    }

    /// Removes an element from a set, as this node sees it. `None` if it is not there.
    ///
    /// # Errors
    /// As [`Member::update`]; a part may be deleted.
    pub fn remove_from_set(&mut self, now: Now, set: &str, element: &str) -> Result<Option<Dot>, UpdateError> {
        let named = Named::Element { set, element };
        self.change_named(now, &named, |member, now| member.engine.delete_named(&named, now))
    }

    /// Whether an element is in a set, as far as this node knows. O(log keys) on the heap, O(keys) on fixed storage.
    #[must_use]
    pub fn set_contains(&self, set: &str, element: &str) -> bool {
        self.engine.contains(set, element)
    }

    /// Removes all elements that this node sees in a set. `None` if there are none.
    ///
    /// # Errors
    /// As [`Member::update`]; a part may be deleted.
    pub fn delete_set(&mut self, now: Now, set: &str) -> Result<Option<Dot>, UpdateError> {
        let named = Named::Set(set);
        self.change_named(now, &named, |member, now| member.engine.delete_named(&named, now))
    }

    /// Writes a value under a key that is deleted after a time, unless it is written again. Programs that know nothing of times see an
    /// ordinary key.
    ///
    /// At feature level 1 the TTL is a deadline on all nodes, and survives restarts. At level 0 each node counts from the
    /// moment it received the write or restarted; the key lasts up to half a second longer, or 2 to 6 seconds if its
    /// writer is down.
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
        self.change_in_time(now, |member, now| {
            let mut lent = member.engine.scratch.lend();
            let [room, ..] = lent.as_mut();
            let written = member.engine.write_with_ttl(key, value, u64::from(ttl_s) * 1_000, room, now);
            member.engine.scratch.give_back(lent);
            written.map(|(made, _)| made)
        })
    }

    /// Deletes the keys whose time is over, for a member on fixed storage: call it every second. (On the heap
    /// [`Member::handle_timeout`] does this.) O(keys).
    pub fn expire(&mut self, now: Now, expiry: &mut Expiry<S>) {
        self.engine.begin_input(now);
        self.engine.expire_with(expiry, now.at);
        self.run_due(now);
    }

    fn change_named(
        &mut self,
        now: Now,
        named: &Named<'_>,
        change: impl FnOnce(&mut Self, Instant) -> Result<Option<Made>, Refused>,
    ) -> Result<Option<Dot>, UpdateError> {
        if !named.is_allowed() {
            return Err(UpdateError::BadName { max_bytes: NAMES_BYTES_MAX });
        }
        self.change_in_time(now, change)
    }

    fn change_in_time(
        &mut self,
        now: Now,
        change: impl FnOnce(&mut Self, Instant) -> Result<Option<Made>, Refused>,
    ) -> Result<Option<Dot>, UpdateError> {
        self.engine.begin_input(now);
        let made = change(self, now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))?;
        self.run_due(now);
        Ok(made.map(|made| made.dot))
    }
}
