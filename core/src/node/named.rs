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
    /// heap, and else O(rows).
    #[must_use]
    pub fn counter(&self, name: &str) -> Option<i128> {
        self.engine.counter(name)
    }

    /// Deletes a counter. What other nodes add meanwhile stays, and brings back all that they had counted. Gives the dot of the last change,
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

    /// Whether an element is in a set, as far as this node knows. O(rows).
    #[must_use]
    pub fn set_contains(&self, set: &str, element: &str) -> bool {
        self.engine.contains(set, element)
    }

    /// Removes all elements that this node sees in a set. `None` if there are none. O(keys).
    ///
    /// # Errors
    /// As [`Member::update`]; a part may be deleted.
    pub fn delete_set(&mut self, now: Now, set: &str) -> Result<Option<Dot>, UpdateError> {
        let named = Named::Element { set, element: "" };
        self.change_named(now, &named, |member, now| {
            let mut lent = member.engine.scratch.lend();
            let [room, ..] = lent.as_mut();
            let deleted = member.engine.delete_set(set, room, now);
            member.engine.scratch.give_back(lent);
            deleted
        })
    }

    /// Writes a value under a key that is deleted after a time, unless it is written again. Programs that know nothing of times see an
    /// ordinary key.
    ///
    /// No node deletes it earlier, counted from the moment in which it got the write, and no wall clock decides. It takes up to half a second
    /// longer where it was written, and 2 to 6 seconds if that node is gone.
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
            let written = member.engine.write_with_ttl(key, value, ttl_s, room, now);
            member.engine.scratch.give_back(lent);
            written.map(|(made, _)| made)
        })
    }

    /// Deletes the keys whose time is over, for a member on fixed storage: call it every second. (On the heap
    /// [`Member::handle_timeout`] does this.) O(keys).
    pub fn expire(&mut self, now: Now, expiry: &mut Expiry<S>) {
        self.engine.replica.causality.clock.set_wall(now.wall_us);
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
        self.engine.replica.causality.clock.set_wall(now.wall_us);
        let made = change(self, now.at).map_err(|refused| UpdateError::new(refused, &self.engine.limits))?;
        self.run_due(now);
        Ok(made.map(|made| made.dot))
    }
}
