//! What a driver needs to confirm another member's writes, and to succeed that member as the only writer.

use crate::causality::RowId;
use crate::client::Application;
use crate::id::NodeIndex;
use crate::keyspace::engine::Unconfirmed;
use crate::node::Member;
use crate::time::Now;

#[doc(hidden)]
/// # Confirming the writes of a primary
impl<S: Application> Member<S> {
    /// Makes the peers' changes due for the disk now. Returns a ticket for [`Member::is_saved`].
    pub fn save_now(&mut self, now: Now) -> u64 {
        let Some(journal) = self.engine.journal.as_deref_mut() else { return 0 };
        journal.save_now(now.at)
    }

    /// Whether everything is durable that was visible when [`Member::save_now`] returned this ticket.
    #[must_use]
    pub fn is_saved(&self, ticket: u64) -> bool {
        self.engine.journal.as_deref().is_none_or(|journal| journal.has_saved(ticket))
    }

    /// Sets the changes that are sent in one message, and accepted only in order.
    pub fn set_unconfirmed(&mut self, unconfirmed: Option<Unconfirmed>) {
        self.engine.set_unconfirmed(unconfirmed);
    }

    /// A wrapping count of the bytes that local writes take in the log. It advances while there are [`Unconfirmed`]
    /// changes.
    #[must_use]
    pub fn written_bytes(&self) -> usize {
        self.engine.written_bytes()
    }

    /// The highest frontier of a row that a peer has reported. O(members).
    #[must_use]
    pub fn highest_reported(&self, row: RowId) -> u64 {
        self.engine.gossip.highest_reported(row)
    }

    /// How often a peer has skipped changes that it is missing itself. Their successors may be beyond all reported
    /// frontiers.
    #[must_use]
    pub fn received_holes(&self) -> u64 {
        self.engine.received_holes()
    }

    /// Whether `member` has skipped superseded changes, and has yet to send the rest of its transfer. Until then, the
    /// version vector can cover a key of which this node has no version.
    #[must_use]
    pub fn awaits_successors_from(&self, member: NodeIndex) -> bool {
        self.engine.awaits_successors_from(member)
    }

    /// Fetches the writes and deletions of a member that this node is missing although its version vector covers them.
    ///
    /// Pass `starts: true` in the first call, and then `false` until a call returns `true`. This node then has what
    /// its vector covered at the first call. The result is `false` for as long as `member` is not a peer.
    pub fn repair_from(&mut self, now: Now, member: NodeIndex, starts: bool) -> bool {
        self.engine.repair_from(member, starts, now.at)
    }

    /// Whether `member` has confirmed this node's deletions, as far as [`Member::is_handed_over`] requires that.
    #[must_use]
    pub fn has_handed_deletions_to(&self, member: NodeIndex) -> bool {
        self.engine.has_handed_deletions_to(member)
    }

    /// Keeps timestamps above `floor_us`, however far that is ahead of the wall clock, until a call with `None`.
    /// Returns the clock's time.
    pub fn raise_clock(&mut self, now: Now, floor_us: Option<u64>) -> u64 {
        self.engine.begin_input(now);
        let max_ahead_us = self.config().max_clock_ahead_ms.saturating_mul(1_000);
        self.engine.replica.causality.clock.raise(floor_us, max_ahead_us)
    }
}
