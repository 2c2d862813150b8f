//! The methods of a member that only the service and the library need.

use crate::causality::{Row, RowId};
use crate::client::operation::Executed;
use crate::client::{
    Answer, Application, Call, Context, OperationError, OperationErrorKind, Problem, UNKNOWN_INCARNATION,
};
use crate::engine::MemberChange;
use crate::id::{NodeIndex, Value};
use crate::keyspace::engine::Unconfirmed;
#[cfg(feature = "alloc")]
use crate::keyspace::typed::{Transaction, View};
use crate::node::{Member, Receipt, UpdateError};
use crate::replicated::{Bound, StoreBudget};
use crate::time::Now;

/// What the service and the library need of a [`Member`] beyond the public API. It may change in any version.
pub trait ServiceApi<S: Application> {
    // Typed keys

    /// The committed typed keys.
    #[must_use]
    #[cfg(feature = "alloc")]
    fn keys(&self, now: Now) -> View<'_, S>;

    /// Runs a transaction. Returns the result of `body`, and a receipt or the reason why nothing was written.
    ///
    /// With a disk, the result may depend on changes that are not durable yet, so it must not be shown to a client
    /// until [`Member::is_committed`] returns true for the receipt. That is immediately the case for a transaction that
    /// has read only committed entries. Strings are limited by [`LwwMap::text_bytes`](crate::LwwMap::text_bytes), not
    /// by [`Self::limit_texts`]. Writes need the keyspace.
    #[cfg(feature = "alloc")]
    fn transact<T>(
        &mut self,
        now: Now,
        body: impl FnOnce(&mut Transaction<'_, S>) -> T,
    ) -> (T, Result<Receipt, OperationError>);

    /// Like [`Self::transact`], but reads the wall clock only if the time has advanced, and leaves the timers to
    /// [`Self::end_batch`], which must precede the next poll.
    #[cfg(feature = "alloc")]
    fn transact_in_batch<T>(
        &mut self,
        now: Now,
        body: impl FnOnce(&mut Transaction<'_, S>) -> T,
    ) -> (T, Result<Receipt, OperationError>);

    /// Runs and schedules the timers after [`Self::transact_in_batch`].
    #[cfg(feature = "alloc")]
    fn end_batch(&mut self, now: Now);

    // Requests

    /// Executes a request that is not an [`Operation`](crate::Operation), with the receipt and errors of
    /// [`Member::execute`].
    ///
    /// # Errors
    /// The request was rejected, and nothing changed.
    fn call(&mut self, now: Now, call: Call<'_>) -> Result<Receipt, OperationError>;

    /// Like [`Member::expel`], with the receipt and errors of [`Member::execute`]. Does nothing if `id` cannot be the
    /// id of another member.
    ///
    /// # Errors
    /// A table is full, or this node itself is no longer a member.
    fn execute_removal(&mut self, now: Now, id: &str) -> Result<Receipt, OperationError>;

    /// Like [`Member::read_key`], and also returns the value's timestamp in microseconds.
    ///
    /// # Errors
    /// As [`Member::read_key`].
    fn read_key_with_stamp(&mut self, now: Now, key: Value<'_>) -> Result<(Value<'_>, u64), OperationError>;

    /// The full table that the reply last returned by [`Member::poll_transmit`] reports, if it is such an error.
    #[must_use]
    fn full_table_of_reply(&self) -> Option<Bound>;

    /// Whether this node has just resumed from a suspension, and has not yet caught up with its peers. Keys that appear
    /// to have expired may have been renewed, so a driver should postpone requests. This lasts at most 2 s.
    #[must_use]
    fn awaits_renewals(&self) -> bool;

    /// Discards the queued changes of data up to the next event of another kind, such as a change of the membership.
    /// O(1) per event, whereas [`Member::poll_event`] has to look up each change.
    fn skip_data_events(&mut self);

    /// Lets the event queue grow to `limit` events, if that is above [`Limits::events`](crate::storage::Limits::events).
    /// It has no effect while events are queued. Heap storage only.
    fn extend_event_queue(&mut self, limit: usize);

    // Memory

    /// Limits the memory of the store, in addition to its capacities. Heap storage only.
    fn set_store_budget(&mut self, budget: StoreBudget);

    /// Limits the strings that clients write to `max` bytes, for a cluster in which some member accepts no longer
    /// strings. Strings from peers are still accepted up to the original
    /// [`Limits::text_bytes`](crate::storage::Limits::text_bytes). Heap storage only.
    fn limit_texts(&mut self, max: usize);

    /// Limits the memory of the indexes of collections, and drops those that no longer fit.
    #[cfg(feature = "alloc")]
    fn limit_indexes(&mut self, bytes: usize);

    /// Removes about `count` free slots by moving other keys into them, and returns whether there were any. Needs
    /// the keyspace. No reply may be waiting for [`Member::poll_transmit`].
    #[cfg(feature = "alloc")]
    fn compact_slots(&mut self, count: usize) -> bool;

    /// The bytes that the log needs for the entries that were freed, or have to be freed before the next large write.
    #[must_use]
    #[cfg(feature = "alloc")]
    fn purge_backlog(&self) -> usize;

    // Peers and their connections

    /// Like [`Member::add_member`], for a node whose [incarnation](Member::incarnation) is known. If the node is later
    /// removed, a delayed message from that incarnation cannot add it back, even if the node had not gossiped before
    /// its removal.
    ///
    /// # Errors
    /// The same as for [`Member::add_member`].
    fn add_incarnation(&mut self, now: Now, id: &str, incarnation: u64) -> Result<(), UpdateError>;

    /// Reports the shortest round-trip time to each peer, in microseconds. `round_trip_us` receives a member's id, and
    /// may return `None` to keep the previous value. Call this periodically: the values are discarded before gossip has
    /// started and when the strategy changes. O(members).
    ///
    /// Peers less than 10 ms away are in this node's site. If there are other sites, strategy `relay` with an
    /// [adaptive interval](crate::Options::adaptive_interval) uses one relay per site. Otherwise, and on fixed storage,
    /// the call has no effect.
    fn set_round_trips(&mut self, now: Now, round_trip_us: impl Fn(&str) -> Option<u64>);

    /// Like [`Member::copy_now`] for a single member, even one that has long been unresponsive. Call it when a
    /// connection to the member is restored. Does nothing for this node itself or for an unknown index.
    fn copy_now_to(&mut self, member: NodeIndex);

    /// Makes this node keep the role of the relay once it has it. If a node copies its changes to all members itself,
    /// any other relay only repeats them. Heap storage only.
    fn keep_relay_role(&mut self, keeps: bool);

    /// The sequence number up to which another member is known to store this node's changes. O(1).
    #[must_use]
    fn acknowledged_by(&self, member: NodeIndex) -> u64;

    /// Asks a member for its digest, which updates [`Self::acknowledged_by`]. With the `relay` strategy, most members
    /// otherwise talk only to their relay.
    fn request_digest(&mut self, member: NodeIndex);

    /// Reports that a reliable transport is still transmitting a message to a member, so that its entries are not sent
    /// again. Call it after each message to the member, and then twice per second. Needs
    /// [`Options::fast_transfers`](crate::Options::fast_transfers).
    fn note_transmitting(&mut self, now: Now, member: NodeIndex);

    /// Whether the next message to a peer belongs to a check-in, a resync pass or an inquiry.
    #[must_use]
    fn has_probe(&self) -> bool;

    /// Limits the entries of the following messages, except probes, to about `bytes` bytes. An entry or a transaction
    /// that is larger waits. The node must have the keyspace.
    fn limit_entries(&mut self, bytes: usize);

    /// The limit that the latest message would have needed for its first entry or transaction, or 0 if that did fit.
    #[must_use]
    fn needed_bytes(&self) -> usize;

    // Nodes and rows, for a driver that names peers and compares their progress

    /// The index of a current or former member. It is the inverse of [`Member::id`]. O(log members).
    #[must_use]
    fn index_of(&self, id: &str) -> Option<NodeIndex>;

    /// The indices of all members, including this node, in the order of [`Member::members`].
    fn member_indices(&self) -> impl Iterator<Item = NodeIndex>;

    /// The row in which this node writes. Its frontier does not include staged changes.
    #[must_use]
    fn own_row(&self) -> Option<&Row>;

    /// The epoch of [`Self::own_row`], or 0 without that row.
    #[must_use]
    fn own_epoch(&self) -> u64;

    /// The row of a node's epoch, if the version vector has it. O(log members + log rows).
    #[must_use]
    fn row_of(&self, id: &str, epoch: u64) -> Option<RowId>;

    /// The sequence number up to which this node has applied a row that [`Self::row_of`] has returned.
    #[must_use]
    fn frontier(&self, row: RowId) -> u64;

    /// The version vector without its dormant rows, which all members are known to store.
    fn awake_rows(&self) -> impl Iterator<Item = &Row>;

    /// The whole version vector.
    fn all_rows(&self) -> impl Iterator<Item = &Row>;

    // Confirming the writes of a primary, and succeeding it as the only writer

    /// Makes the peers' changes due for the disk now. Returns a ticket for [`Self::is_saved`].
    fn save_now(&mut self, now: Now) -> u64;

    /// Whether everything is durable that was visible when [`Self::save_now`] returned this ticket.
    #[must_use]
    fn is_saved(&self, ticket: u64) -> bool;

    /// While this is on, small transactions and writes of one key are visible and sent at once, as on a node without a
    /// disk. [`Self::save_now`] covers them like the changes of a peer, and a full disk does not roll them back. Their
    /// receipts count as committed, so the driver needs a proof of its own that they are durable. Keyspace only.
    #[cfg(feature = "alloc")]
    fn skip_staging(&mut self, is_allowed: bool);

    /// Sets the changes that are sent in one message, and accepted only in order.
    fn set_unconfirmed(&mut self, unconfirmed: Option<Unconfirmed>);

    /// While this is on, the keys of every row are accepted only in order, because any of them may be [`Unconfirmed`].
    /// A sender that has the same gaps is exempt.
    fn order_all_rows(&mut self, is_on: bool);

    /// A wrapping count of the bytes that local writes take in the log. It advances while there are [`Unconfirmed`]
    /// changes.
    #[must_use]
    fn written_bytes(&self) -> usize;

    /// The highest frontier of a row that a peer has reported. O(members).
    #[must_use]
    fn highest_reported(&self, row: RowId) -> u64;

    /// How often a peer has skipped changes that it is missing itself. Their successors may be beyond all reported
    /// frontiers.
    #[must_use]
    fn received_holes(&self) -> u64;

    /// Whether `member` has skipped superseded changes, and has yet to send the rest of its transfer. Until then, the
    /// version vector can cover a key of which this node has no version.
    #[must_use]
    fn awaits_successors_from(&self, member: NodeIndex) -> bool;

    /// Fetches the writes and deletions of a member that this node is missing although its version vector covers them.
    ///
    /// Pass `starts: true` in the first call, and then `false` until a call returns `true`. This node then has what
    /// its vector covered at the first call. The result is `false` for as long as `member` is not a peer.
    fn repair_from(&mut self, now: Now, member: NodeIndex, starts: bool) -> bool;

    /// Whether `member` has confirmed this node's deletions, as far as [`Member::is_handed_over`] requires that.
    #[must_use]
    fn has_handed_deletions_to(&self, member: NodeIndex) -> bool;

    /// Keeps timestamps above `floor_us`, however far that is ahead of the wall clock, until a call with `None`.
    /// Returns the clock's time.
    fn raise_clock(&mut self, now: Now, floor_us: Option<u64>) -> u64;
}

impl<S: Application> ServiceApi<S> for Member<S> {
    #[cfg(feature = "alloc")]
    fn keys(&self, now: Now) -> View<'_, S> {
        self.engine.keys(now)
    }

    #[cfg(feature = "alloc")]
    #[inline]
    fn transact<T>(
        &mut self,
        now: Now,
        body: impl FnOnce(&mut Transaction<'_, S>) -> T,
    ) -> (T, Result<Receipt, OperationError>) {
        self.engine.begin_input(now);
        let result = self.transact_in_batch(now, body);
        self.end_batch(now);
        result
    }

    #[cfg(feature = "alloc")]
    #[inline]
    fn transact_in_batch<T>(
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

    #[cfg(feature = "alloc")]
    fn end_batch(&mut self, now: Now) {
        self.run_due_timers(now);
    }

    fn call(&mut self, now: Now, call: Call<'_>) -> Result<Receipt, OperationError> {
        self.run_client_write(now, |member| {
            let no_clients = OperationError { kind: OperationErrorKind::Invalid, problem: Problem::UnknownType };
            let protocol = member.protocol.as_deref_mut().ok_or(no_clients)?;
            protocol.call(call, &mut Context { engine: &mut member.engine, now })?;

            // Without peers, all members have the change already.
            if !member.engine.gossip.has_peers() {
                member.measure_convergence(now.at);
            }
            Ok(Executed::default())
        })
    }

    fn execute_removal(&mut self, now: Now, id: &str) -> Result<Receipt, OperationError> {
        self.run_client_write(now, |member| {
            if S::MEMBERS_CHANGE && member.is_valid_peer_id(id) {
                let removed = member.engine.change_member(id, MemberChange::Remove, UNKNOWN_INCARNATION, now.at);
                removed.map_err(|refused| OperationError::refused(refused, "node_id", &member.engine))?;
            }
            Ok(Executed::default())
        })
    }

    fn read_key_with_stamp(&mut self, now: Now, key: Value<'_>) -> Result<(Value<'_>, u64), OperationError> {
        self.read_stamped(now, key)
    }

    fn full_table_of_reply(&self) -> Option<Bound> {
        if let Answer::Error(Problem::Full(bound)) = self.reply.answer { Some(bound) } else { None }
    }

    fn awaits_renewals(&self) -> bool {
        self.engine.awaits_renewals()
    }

    fn skip_data_events(&mut self) {
        self.engine.skip_data_events();
    }

    fn extend_event_queue(&mut self, limit: usize) {
        self.engine.extend_event_queue(limit);
    }

    fn set_store_budget(&mut self, budget: StoreBudget) {
        self.engine.replica.store.map.set_budget(budget);
    }

    fn limit_texts(&mut self, max: usize) {
        let max = max.min(self.engine.configured_text_bytes());
        self.engine.limits.set_text_bytes(max);
    }

    #[cfg(feature = "alloc")]
    fn limit_indexes(&mut self, bytes: usize) {
        self.engine.replica.store.map.limit_orders(bytes);
    }

    #[cfg(feature = "alloc")]
    fn compact_slots(&mut self, count: usize) -> bool {
        self.engine.compact_slots(count)
    }

    #[cfg(feature = "alloc")]
    fn purge_backlog(&self) -> usize {
        self.engine.purge_backlog()
    }

    fn add_incarnation(&mut self, now: Now, id: &str, incarnation: u64) -> Result<(), UpdateError> {
        self.change_member(now, id, MemberChange::Join, incarnation)
    }

    fn set_round_trips(&mut self, now: Now, round_trip_us: impl Fn(&str) -> Option<u64>) {
        self.engine.begin_input(now);

        let members = &self.engine.replica.causality.members;
        self.engine.gossip.set_round_trips(|peer| round_trip_us(members.id(peer)), now.at);

        self.run_due_timers(now);
    }

    fn copy_now_to(&mut self, member: NodeIndex) {
        self.engine.gossip.copy_to_one(member);
    }

    fn keep_relay_role(&mut self, keeps: bool) {
        self.engine.gossip.keep_relay_role(keeps);
    }

    fn acknowledged_by(&self, member: NodeIndex) -> u64 {
        self.engine.acknowledged_by(member)
    }

    fn request_digest(&mut self, member: NodeIndex) {
        self.engine.gossip.request_digest(member);
    }

    fn note_transmitting(&mut self, now: Now, member: NodeIndex) {
        self.engine.gossip.note_transmitting(member, now.at);
    }

    fn has_probe(&self) -> bool {
        self.engine.next_keyspace_probe().is_some()
    }

    fn limit_entries(&mut self, bytes: usize) {
        self.engine.limit_entries(bytes);
    }

    fn needed_bytes(&self) -> usize {
        self.engine.needed_bytes()
    }

    fn index_of(&self, id: &str) -> Option<NodeIndex> {
        self.engine.replica.causality.members.find(id)
    }

    fn member_indices(&self) -> impl Iterator<Item = NodeIndex> {
        self.engine.replica.causality.members.ranks().iter()
    }

    fn own_row(&self) -> Option<&Row> {
        self.engine.replica.own_row().map(|row| self.engine.replica.causality.rows.get(row))
    }

    fn own_epoch(&self) -> u64 {
        self.own_row().map_or(0, |row| row.epoch)
    }

    fn row_of(&self, id: &str, epoch: u64) -> Option<RowId> {
        self.engine.replica.causality.rows.find(self.index_of(id)?, epoch)
    }

    fn frontier(&self, row: RowId) -> u64 {
        self.engine.replica.causality.rows.get(row).frontier
    }

    fn awake_rows(&self) -> impl Iterator<Item = &Row> {
        self.engine.replica.causality.rows.awake(false).map(|(_, row)| row)
    }

    fn all_rows(&self) -> impl Iterator<Item = &Row> {
        self.engine.replica.causality.rows.iter().map(|(_, row)| row)
    }

    fn save_now(&mut self, now: Now) -> u64 {
        let Some(journal) = self.engine.journal.as_deref_mut() else { return 0 };
        journal.save_now(now.at)
    }

    fn is_saved(&self, ticket: u64) -> bool {
        self.engine.journal.as_deref().is_none_or(|journal| journal.has_saved(ticket))
    }

    #[cfg(feature = "alloc")]
    fn skip_staging(&mut self, is_allowed: bool) {
        self.engine.skip_staging(is_allowed);
    }

    fn set_unconfirmed(&mut self, unconfirmed: Option<Unconfirmed>) {
        self.engine.set_unconfirmed(unconfirmed);
    }

    fn order_all_rows(&mut self, is_on: bool) {
        self.engine.order_all_rows(is_on);
    }

    fn written_bytes(&self) -> usize {
        self.engine.written_bytes()
    }

    fn highest_reported(&self, row: RowId) -> u64 {
        self.engine.gossip.highest_reported(row)
    }

    fn received_holes(&self) -> u64 {
        self.engine.received_holes()
    }

    fn awaits_successors_from(&self, member: NodeIndex) -> bool {
        self.engine.awaits_successors_from(member)
    }

    fn repair_from(&mut self, now: Now, member: NodeIndex, starts: bool) -> bool {
        self.engine.repair_from(member, starts, now.at)
    }

    fn has_handed_deletions_to(&self, member: NodeIndex) -> bool {
        self.engine.has_handed_deletions_to(member)
    }

    fn raise_clock(&mut self, now: Now, floor_us: Option<u64>) -> u64 {
        self.engine.begin_input(now);
        let max_ahead_us = self.config().max_clock_ahead_ms.saturating_mul(1_000);
        self.engine.replica.causality.clock.raise(floor_us, max_ahead_us)
    }
}
