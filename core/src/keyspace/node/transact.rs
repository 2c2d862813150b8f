//! Reads and writes [typed keys](crate::typed).

use crate::client::operation::Executed;
use crate::client::{Application, OperationError};
use crate::keyspace::typed::{Transaction, View};
use crate::node::{Member, Receipt};
use crate::time::Now;

/// # Typed keys
impl<S: Application> Member<S> {
    /// The committed typed keys.
    #[must_use]
    pub fn keys(&self, now: Now) -> View<'_, S> {
        self.engine.keys(now)
    }

    /// Runs a transaction. Returns the result of `body`, and a receipt or the reason why nothing was written.
    ///
    /// With a disk, the result may depend on changes that are not durable yet, so it must not be shown to a client
    /// until [`Member::is_committed`] returns true for the receipt. That is immediately the case for a transaction that
    /// has read only committed entries. Strings are limited by [`LwwMap::text_bytes`](crate::LwwMap::text_bytes), not
    /// by [`Member::limit_texts`]. Writes need the keyspace.
    #[inline]
    pub fn transact<T>(
        &mut self,
        now: Now,
        body: impl FnOnce(&mut Transaction<'_, S>) -> T,
    ) -> (T, Result<Receipt, OperationError>) {
        self.engine.begin_input(now);
        let result = self.transact_in_batch(now, body);
        self.end_batch(now);
        result
    }

    #[doc(hidden)]
    /// Like [`Member::transact`], but reads the wall clock only if the time has advanced, and leaves the timers to
    /// [`Member::end_batch`], which must precede the next poll.
    #[inline]
    pub fn transact_in_batch<T>(
        &mut self,
        now: Now,
        body: impl FnOnce(&mut Transaction<'_, S>) -> T,
    ) -> (T, Result<Receipt, OperationError>) {
        self.engine.stats.lines += 1;
        self.engine.continue_input(now);
        self.engine.ensure_gossip_started(now);
        self.engine.close_if_full(|| None);

        let (result, done) = self.engine.transact(now, body);
        let receipt = match done {
            Ok(done) => {
                let executed = Executed { stamp_us: done.stamp_us, counter: 0 };
                Ok(if done.awaits_disk { self.issue_receipt(executed) } else { self.issue_committed_receipt(executed) })
            }
            Err(refused) => Err(self.count_error(OperationError::refused_by_keyspace(refused, &self.engine))),
        };
        (result, receipt)
    }

    #[doc(hidden)]
    /// Runs and schedules the timers after [`Member::transact_in_batch`].
    pub fn end_batch(&mut self, now: Now) {
        self.run_due_timers(now);
    }

    #[doc(hidden)]
    /// Limits the memory of the indexes of collections, and drops those that no longer fit.
    pub fn limit_indexes(&mut self, bytes: usize) {
        self.engine.replica.store.map.limit_orders(bytes);
    }

    #[doc(hidden)]
    /// Removes about `count` free slots by moving other keys into them, and returns whether there were any. Needs
    /// the keyspace. No reply may be waiting for [`Member::poll_transmit`].
    pub fn compact_slots(&mut self, count: usize) -> bool {
        self.engine.compact_slots(count)
    }

    #[doc(hidden)]
    /// The bytes that the log needs for the entries that were freed, or have to be freed before the next large write.
    #[must_use]
    pub fn purge_backlog(&self) -> usize {
        self.engine.purge_backlog()
    }
}
