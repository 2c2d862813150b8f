//! What a member reports to its driver as it happens, and its shutdown.

use super::Member;
use crate::client::Application;
use crate::engine::Event;
use crate::gossip::FinalReceivers;
use crate::plain::engine::Writer;
use crate::replicated::Bound;
use crate::time::Now;

/// # Events and shutdown
impl<S: Application> Member<S> {
    /// The next event, if [`Config::events`](crate::Config::events) is on. To keep it, call `Event::to_owned`.
    ///
    /// An event finds a deleted key through its tombstone. From the first call on, the node therefore keeps a tombstone
    /// while its event is queued, unless the queue has overflowed. **Poll until `None` after each input,** or deleted
    /// keys keep their slots. A deletion whose tombstone was purged before the first call is reported as
    /// [`Event::Lagged`].
    pub fn poll_event(&mut self) -> Option<Event<'_>> {
        // Not at the start, because a program that never polls its events must still free the slots of deleted keys.
        self.engine.report_all_deletions();
        self.engine.poll_event()
    }

    /// Keeps tombstones for their events from now on, instead of from the first call of [`Member::poll_event`]. A
    /// deletion before that call is then reported with its key, and not as [`Event::Lagged`].
    pub fn report_all_deletions(&mut self) {
        self.engine.report_all_deletions();
    }

    /// If events are queued, undoes [`Member::report_all_deletions`], and purges the tombstones that were kept for them.
    #[doc(hidden)]
    pub fn release_deleted_keys(&mut self) {
        self.engine.release_deleted_keys();
    }

    /// Evicts a tombstone of the plain map, for a driver whose disk is full. Returns false if none can be evicted now.
    #[doc(hidden)]
    pub fn evict_tombstone(&mut self) -> bool {
        self.engine.evict_tombstone(Writer::ThisNode)
    }

    /// Like [`Member::evict_tombstone`], but keeps this node's own deletions until a peer has them.
    #[doc(hidden)]
    pub fn evict_shared_tombstone(&mut self) -> bool {
        self.engine.evict_tombstone(Writer::Peer)
    }

    /// Returns the next table that has rejected data from a client or peer because it was full. Each table is reported
    /// once. O(1).
    pub fn poll_refusal(&mut self) -> Option<Bound> {
        self.engine.full_tables.pop(&self.engine.limits)
    }

    /// Shuts down: queues all pending pushes and stops the timers. Drain [`Member::poll_transmit`] afterwards, then
    /// drop the node.
    ///
    /// A node may exit at any time without this call, but loses the changes it has not sent yet. Even if this node
    /// knows that the cluster has converged, its peers may not know yet; they find out from each other.
    ///
    /// The pushes can be lost. A node without a disk should first wait for [`Member::is_handed_over`].
    pub fn finish(&mut self, now: Now) {
        self.engine.finish(FinalReceivers::All, now);
    }

    /// Queues a pending push without waiting for its interval. Send it before [`Member::finish_input`].
    #[doc(hidden)]
    pub fn push_now(&mut self, now: Now) {
        self.engine.gossip.advance_push(now.at);
        self.handle_timeout(now);
    }

    /// Like [`Member::finish`], for a process whose peers may exist only in its `init`: a change that was pushed is
    /// repeated only to peers that are known to run.
    #[doc(hidden)]
    pub fn finish_input(&mut self, now: Now) {
        self.engine.finish(FinalReceivers::Running, now);
    }

    /// Like [`Member::finish_input`], but ignores flow control on the heap: each receiver gets all that it has not
    /// confirmed, in as many messages as that takes.
    #[doc(hidden)]
    pub fn finish_input_with_backlog(&mut self, now: Now) {
        self.finish_input(now);
        self.engine.gossip.extend_final_messages();
    }

    /// After [`Member::finish_input`] and its messages, the number of running peers that may be missing changes.
    #[doc(hidden)]
    #[must_use]
    pub fn unconfirmed_peers(&self) -> usize {
        self.engine.gossip.unconfirmed_peers(&self.engine.replica.causality.rows)
    }
}
