//! Interoperability with other implementations of the Maelstrom workloads: reads their messages, and adds the fields
//! they expect to outgoing messages.
//!
//! Their messages have no header, and their data is applied as local changes.

use super::Engine;
use super::receive::Stranger;
use super::send::Draft;
use crate::causality::{Arg, Entry, Row};
use crate::gossip::Reached;
use crate::id::{Id, NodeIndex, Value, mix};
use crate::output::Sink;
use crate::replicated::{Lane, Outcome, Product, Replica, Replicated as _, Sign, WriteError};
use crate::storage::Scratch as _;
use crate::time::Now;
use crate::wire::gossip::{Foreign, Form, Name, Writer};
use crate::wire::{Pairs, Scalar, Str};

impl<S: Product> Engine<S> {
    /// Handles a message from `src`, a node of another implementation: either a bare value, or vectors keyed by node
    /// name. Data that changes the state becomes a local change with this node's next dot.
    pub(crate) fn receive_foreign(&mut self, now: Now, src: &str, message: Foreign<'_>) -> Result<(), Stranger> {
        let Some(from) = self.peer(src) else { return Err(self.refuse_stranger(src, now)) };
        self.stats.gossip_messages_received += 1;

        self.read_foreign(now, from, message);
        self.end_message(now, from);
        Ok(())
    }

    /// The peer that has sent a request, or `None` if `src` is a client.
    #[inline(always)]
    pub(crate) fn requesting_peer(&self, src: &Str<'_>) -> Option<NodeIndex> {
        if self.replica.causality.members.may_contain(src.raw()) { self.find_escaped_peer(src) } else { None }
    }

    #[cold]
    #[inline(never)]
    fn find_escaped_peer(&self, src: &Str<'_>) -> Option<NodeIndex> {
        self.peer(src.unescape(&mut Id::new())?)
    }

    /// Makes the change that a peer has requested as if it were a client. The change is not pushed back to that peer.
    ///
    /// # Errors
    /// The change was rejected, and nothing changed.
    pub(crate) fn apply_peer_request(
        &mut self,
        now: Now,
        from: NodeIndex,
        entry: &Entry<'_>,
    ) -> Result<(), WriteError> {
        if let Some(accepted) = self.apply(entry, now.at)? {
            self.on_accepted(accepted, Some(from), now.at);
        }
        self.gossip.mark_heard(from, now.at);
        Ok(())
    }

    fn read_foreign(&mut self, now: Now, from: NodeIndex, message: Foreign<'_>) {
        self.gossip.mark_heard(from, now.at);
        // Another implementation cannot report its rows.
        self.end_restart(Reached::Nobody, now.at);

        match message {
            Foreign::Value(value) => self.merge_foreign_value(now, from, value),
            Foreign::Vectors(increments, decrements) => self.merge_foreign_vectors(now, from, increments, decrements),
            Foreign::Nothing => {}
            Foreign::Unreadable => self.stats.refused_unreadable += 1,
        }
    }

    /// Merges a value of the set.
    fn merge_foreign_value(&mut self, now: Now, from: NodeIndex, value: Scalar<'_>) {
        let values_before = self.replica.store.set.len();
        let mut scratch = self.scratch.lend();
        let [buffer, ..] = scratch.as_mut();
        match value.value(buffer) {
            Some(value) => self.apply_foreign_entry(now, from, &Entry::bare(value.into())),
            None => self.stats.refused_unreadable += 1,
        }
        self.scratch.give_back(scratch);

        self.begin_feed(from, values_before);
    }

    /// Merges the two vectors of the counter.
    fn merge_foreign_vectors(&mut self, now: Now, from: NodeIndex, increments: Pairs<'_>, decrements: Pairs<'_>) {
        let mut equal_cells = 0;
        for (vector, sign) in [(increments, Sign::P), (decrements, Sign::N)] {
            for (name, number) in Foreign::numbers(vector) {
                let is_equal = self.merge_foreign_cell(now, from, sign, name, number);
                equal_cells += u64::from(is_equal);
            }
        }

        // Rejected numbers do not count as received data.
        if equal_cells == 0 {
            return;
        }
        self.record_first_tag(Sign::P.tag());

        // If the peer listed every cell of this node with the same number, both have the same state.
        let store = &self.replica.store;
        let stores_only_counter = store.fingerprint() == store.counter.fingerprint();
        if equal_cells == store.counter.cells() && stores_only_counter {
            self.gossip.record_equal_digest(from, self.replica.sum().short());
        }
    }

    /// Merges one element of a foreign vector. Returns whether this node's cell now has that number.
    fn merge_foreign_cell(&mut self, now: Now, from: NodeIndex, sign: Sign, name: Str<'_>, number: u64) -> bool {
        let Some((node, incarnation)) = self.resolve_escaped_row_name(name) else {
            self.stats.refused_rows += 1;
            return false;
        };

        let mut id = Id::new();
        // A member's id always fits.
        let _ = id.push_str(self.replica.causality.members.id(node));
        let args = [Arg::Row { node: &id, incarnation }, Arg::unsigned(number)];
        self.apply_foreign_entry(now, from, &Entry::two(sign.tag(), args));

        let row = self.replica.causality.rows.find(node, incarnation);
        number > 0 && row.is_some_and(|row| self.replica.store.counter.cell(row, sign) == number)
    }

    fn apply_foreign_entry(&mut self, now: Now, from: NodeIndex, entry: &Entry<'_>) {
        if self.replica.is_staging() && self.replica.includes(entry) {
            // No client is waiting for a reply, so an entry that is already known need not be made durable.
            self.stats.entries_known += 1;
            return;
        }

        match self.replica.apply(entry) {
            Ok(Some(accepted)) => {
                self.stats.entries_applied += 1;
                self.record_first_tag(entry.tag);
                self.on_accepted(accepted, Some(from), now.at);
            }
            Ok(None) => self.stats.entries_known += 1,
            Err(refused) => self.count_outcome(Outcome::Refused(refused.for_peer())),
        }
    }
}

impl<S: Product, F: Form> Draft<'_, S, F> {
    /// Whether the receiver may be another implementation that fails on a `gossip` without `value`.
    fn may_require_value(&self) -> bool {
        let may_be_foreign = || self.outgoing.incarnation_of_peer().is_none() || self.engine.is_fed(self.to);
        F::IS_LINE && self.engine.feeds.is_some() && may_be_foreign()
    }

    /// The lane that the message's type names. A node without any data has no value to repeat, so it sends an empty
    /// counter to a receiver that may require one.
    pub(super) fn stated_lane(&self) -> Lane {
        if self.may_require_value() && self.engine.replica.sum().is_empty() { Lane::Tick } else { self.lane }
    }

    /// A value of the set for a receiver that may require one. It varies with the message id `number`, so that the
    /// receiver eventually gets a value that it has missed.
    fn repeated_value(&self, number: u64) -> Option<Value<'_>> {
        if !self.may_require_value() {
            return None;
        }

        let set = &self.engine.replica.store.set;
        let skipped = mix(number).checked_rem(set.len() as u64)?;
        set.values_from(skipped as usize).next()
    }

    /// Writes the fields at the start of a line that only other implementations read.
    pub(super) fn write_foreign_fields<W: Sink>(&self, writer: &mut Writer<'_, '_, W, F>, number: u64) {
        if self.lane == Lane::Push
            && let Some(value) = self.outgoing.only_value().or_else(|| self.repeated_value(number))
        {
            writer.value(value);
        }
        self.write_vectors(writer);
    }

    /// Writes the vectors of the lane's data types for other implementations, truncated to the size budget. A rumormill
    /// peer ignores them, so rows of past epochs are omitted for such a peer.
    fn write_vectors<W: Sink>(&self, writer: &mut Writer<'_, '_, W, F>) {
        let end = writer.end_of_vectors();
        let Replica { store, causality, .. } = &self.engine.replica;
        let needs_all_rows = self.outgoing.incarnation_of_peer().is_none();

        store.vectors(self.stated_lane(), |name, number_of| {
            let mut list = writer.vector(name, end);
            let ranks = causality.members.ranks();
            let is_current = |row: &Row| row.is_newest() && ranks.contains(row.node);
            for (row, _) in causality.rows.awake(needs_all_rows).filter(|(_, row)| is_current(row) || needs_all_rows) {
                let Some(number) = number_of(row) else { continue };
                let fits = list.row(Name { rank: None, ..self.name(row) }, number);
                if !fits {
                    break;
                }
            }
            list.end();
        });
    }
}
