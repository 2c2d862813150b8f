//! Writes the next batch of the log.

use super::places::Places;
use super::record::{Writer, version};
use super::{Batch, Clocks, InFlight, Incarnation, Journal};
use crate::causality::{Causality, Dot, Range, RowId, Rows};
use crate::keyspace::journal as keyspace;
use crate::output::{Sink, SinkFull};
use crate::plain::deadlines::Deadlines;
use crate::replicated::{Product, Replica};
use crate::storage::Buf as _;
use crate::time::Instant;

/// How far the entries of a row were written.
#[derive(Clone, Copy)]
struct Written {
    /// The last dot that was written.
    last: u64,
    /// False if the batch became too large first.
    is_complete: bool,
}

impl<S: Product> Journal<S> {
    /// Writes the next batch: the incarnation if it is new, the local changes, and as much unsaved state as fits.
    /// `clocks` are present if the log has deadlines, and `deadlines` with the plain map on the heap. The bounds of each local one of the `transactions` follow its
    /// changes, and a checkpoint ends with the bounds of all. O(batch length + non-dormant rows).
    ///
    /// # Errors
    /// The sink is full. The batch counts as unwritten and will be rewritten from the start.
    pub(crate) fn write<W: Sink>(
        &mut self,
        replica: &mut Replica<S>,
        (incarnation, epoch): (u64, u64),
        (clocks, deadlines): (Option<Clocks>, Option<&Deadlines<S>>),
        transactions: &[Range],
        now: Instant,
        sink: &mut W,
    ) -> Result<Batch, SinkFull> {
        let clock_us = replica.causality.clock.last();
        let floor_us = replica.watermark().stamp_us;
        let incarnation = Incarnation { incarnation, epoch, clock_us, floor_us };

        // Node names can only be written at the start of a checkpoint.
        let nodes = replica.causality.members.known();
        let is_missing_names =
            || nodes > self.nodes || (self.has_unsaved_state() && self.places.is_missing_name(replica));
        if self.next != self.progress.checkpoint && is_missing_names() {
            self.begin_checkpoint();
        }

        // Everything from here on can be rolled back.
        self.saved_before.clear();
        self.saved_before.extend_all(&self.saved);
        let before = self.progress;

        let mut writer = Writer::new(sink);
        self.write_preamble(&mut writer, replica, incarnation, clocks);
        if !self.purged.is_empty() {
            // The slots of these keys may have been reused, so recovery must free them first.
            writer.packed_purge_record(&self.purged);
        }

        self.write_unstaged(&mut writer, replica, transactions);
        let has_all_new_entries = self.write_new_entries(&mut writer, replica, deadlines);
        let is_complete = self.write_state(&mut writer, replica, deadlines);

        let may_write_changes = !self.waits_for_peers_at(now);
        if may_write_changes {
            self.write_local_changes(&mut writer, replica, transactions);
        }

        if is_complete {
            self.write_frontiers(&mut writer, replica);
            if self.progress.checkpointing {
                for range in transactions {
                    writer.purge_record([keyspace::transaction(&replica.causality, *range)].into_iter());
                }
                writer.whole(self.progress.checkpoint, self.progress.bytes + writer.written() as u64);
            }
        }

        let Ok(written_bytes) = writer.finish() else {
            self.undo(before);
            return Err(SinkFull);
        };

        // The batch is now in flight.
        if may_write_changes {
            replica.take_staged();
        }
        self.purged_in_flight = self.purged.len();
        self.progress.bytes += written_bytes as u64;

        let completes_save = is_complete && self.progress.save_at.is_some();
        if is_complete {
            self.mark_state_written();
        }
        if let Some(demand) = self.demand.as_deref_mut()
            && (is_complete || has_all_new_entries)
        {
            demand.written = self.next;
        }

        let batch = Batch { number: self.next, forget_before: self.progress.first };
        self.next += 1;
        self.in_flight = Some(InFlight { batch, incarnation, completes_save, nodes, before });
        Ok(batch)
    }

    fn has_unsaved_state(&self) -> bool {
        self.progress.save_at.is_some() || self.progress.checkpointing
    }

    /// Records that no state is left for later batches, which completes any checkpoint.
    fn mark_state_written(&mut self) {
        self.progress.save_at = None;
        if self.progress.checkpointing {
            self.progress.checkpointing = false;
            self.progress.first = self.progress.checkpoint;
            self.progress.checkpoint_bytes = self.progress.bytes;
        }
        if let Some(demand) = self.demand.as_deref_mut() {
            demand.logged = None;
        }
    }

    /// Writes what recovery needs in order to read the entries: node names, the incarnation and the clocks.
    fn write_preamble<W: Sink>(
        &mut self,
        writer: &mut Writer<'_, W>,
        replica: &Replica<S>,
        incarnation: Incarnation,
        clocks: Option<Clocks>,
    ) {
        if self.next_batch_starts_checkpoint() {
            let members = &replica.causality.members;
            let version = version(replica.store.map.uses_keyspace(), S::ADJUSTABLE && clocks.is_some());
            writer.cluster(version, members.id(members.me()), members.listed(), members.all().take(members.listed()));

            self.places = Places::of(replica);
            if members.known() > members.listed() {
                let further = || self.places.further(&replica.causality);
                writer.nodes(further().count(), further());
            }
        }

        if incarnation != self.incarnation || self.next == self.progress.checkpoint {
            writer.incarnation(incarnation);
            if let Some(own) = replica.own_row()
                && replica.causality.rows.get(own).epoch != incarnation.epoch
            {
                // The epoch has found no row. Recovery must not give it the previous epoch's, even if that is empty.
                writer.covered(self.places.name(&replica.causality, own), 0);
            }
        }

        if S::ADJUSTABLE
            && let Some(Clocks { own, cluster }) = clocks
        {
            writer.clock(own);
            if cluster != own {
                writer.clock(cluster);
            }
        }
    }

    /// Writes the staged changes, and the bounds of the transactions among them.
    fn write_local_changes<W: Sink>(&self, writer: &mut Writer<'_, W>, replica: &Replica<S>, transactions: &[Range]) {
        let Some(own) = replica.own_row() else { return };
        if replica.staged() == 0 {
            return;
        }

        writer.changes(self.places.name(&replica.causality, own), replica.own_seq() + 1, replica.staged_bytes());
        for range in transactions.iter().filter(|range| range.row == own && range.after >= replica.own_seq()) {
            writer.purge_record([keyspace::transaction(&replica.causality, *range)].into_iter());
        }
    }

    /// Writes the local changes that have skipped staging. They are never split between batches, so that a crash leaves
    /// each transaction whole or absent.
    fn write_unstaged<W: Sink>(&mut self, writer: &mut Writer<'_, W>, replica: &Replica<S>, transactions: &[Range]) {
        let Some(demand) = self.demand.as_deref_mut() else { return };
        demand.unstaged_before = demand.unstaged.take();
        let Some(Dot { row, seq }) = demand.unstaged_before.map(|unstaged| unstaged.first) else { return };
        let after = seq - 1;
        let frontier = replica.causality.rows.get(row).frontier;

        let logged = demand.logged.as_mut().and_then(|logged| logged.grown_to(row.at(), 0));
        if let Some(logged) = logged.filter(|logged| **logged >= after) {
            *logged = frontier;
        }
        if self.saved_up_to(row) >= after {
            self.set_saved(row, frontier);
        }

        self.write_row(writer, replica, None, Range { row, after, last: u64::MAX }, usize::MAX);
        self.write_marks(writer, &replica.causality, row, u64::MAX);
        for range in transactions.iter().filter(|range| range.row == row && range.after >= after) {
            writer.purge_record([keyspace::transaction(&replica.causality, *range)].into_iter());
        }
    }

    /// During a checkpoint, writes the entries that the older batches are missing too, if the driver saves on demand.
    /// Returns true if none remain.
    fn write_new_entries<W: Sink>(
        &mut self,
        writer: &mut Writer<'_, W>,
        replica: &Replica<S>,
        deadlines: Option<&Deadlines<S>>,
    ) -> bool {
        let Some(logged) = self.demand.as_deref_mut().and_then(|demand| demand.logged.take()) else { return false };

        // `write_state` continues from `saved`, so the vector of the whole log takes its place for this call.
        let checkpointed = core::mem::replace(&mut self.saved, logged);
        let is_complete = self.write_state(writer, replica, deadlines);
        let logged = core::mem::replace(&mut self.saved, checkpointed);
        if let Some(demand) = self.demand.as_deref_mut() {
            demand.logged = Some(logged);
        }
        is_complete
    }

    /// Writes unsaved entries row by row, until they take `batch_bytes`. Returns true if none remain.
    fn write_state<W: Sink>(
        &mut self,
        writer: &mut Writer<'_, W>,
        replica: &Replica<S>,
        deadlines: Option<&Deadlines<S>>,
    ) -> bool {
        if !self.has_unsaved_state() {
            return true;
        }

        let max_bytes = writer.written() + self.batch_bytes;
        let Replica { causality, store, .. } = replica;
        for (id, row) in causality.rows.awake(self.may_miss_dormant(&causality.rows)) {
            let unsaved = Range { row: id, after: self.saved_up_to(id), last: u64::MAX };
            let Written { last, is_complete } = self.write_row(writer, replica, deadlines, unsaved, max_bytes);
            if store.map.uses_keyspace() && last > unsaved.after {
                // An entry must never be recovered without its dot: once deleted, it could be accepted again.
                self.write_marks(writer, causality, id, last);
            }

            // Entries may lie beyond the frontier. If a gap between them is filled later, `touched` reports it.
            self.set_saved(id, if is_complete { row.frontier.max(last) } else { last });
            if !is_complete {
                return false;
            }
        }
        true
    }

    /// Writes the holes and entries in `range` until the batch reaches `max_bytes`. They are written in the order of
    /// their dots, so that no dot is marked before either.
    fn write_row<W: Sink>(
        &self,
        writer: &mut Writer<'_, W>,
        replica: &Replica<S>,
        deadlines: Option<&Deadlines<S>>,
        range: Range,
        max_bytes: usize,
    ) -> Written {
        let map = &replica.store.map;
        let mut after = range.after;
        if S::ADJUSTABLE
            && let Some(holes) = map.keyspace_holes()
        {
            for (hole, anchor) in map.keyspace_holes_within(range).flat_map(|hole| holes.split_at_anchors(hole)) {
                let written = self.write_entries(
                    writer,
                    replica,
                    deadlines,
                    Range { after, last: hole.last, ..range },
                    max_bytes,
                );
                if !written.is_complete || writer.written() >= max_bytes {
                    return Written { last: written.last, is_complete: false };
                }

                writer.purge_record(keyspace::opening(&replica.causality, hole, anchor));
                after = hole.last;
            }
        }

        self.write_entries(writer, replica, deadlines, Range { after, ..range }, max_bytes)
    }

    /// Writes the entries in `range` until the batch reaches `max_bytes`.
    fn write_entries<W: Sink>(
        &self,
        writer: &mut Writer<'_, W>,
        replica: &Replica<S>,
        deadlines: Option<&Deadlines<S>>,
        range: Range,
        max_bytes: usize,
    ) -> Written {
        let name = self.places.name(&replica.causality, range.row);
        let mut entries = replica.entries(range);
        let mut last = range.after;
        let mut is_record_open = false;
        let mut is_complete = true;
        while let Some((seq, entry, deadline_us)) = entries.next() {
            if writer.written() >= max_bytes {
                is_complete = false;
                break;
            }
            if !is_record_open {
                writer.state(name, last + 1);
                is_record_open = true;
            }

            // A faulty peer can send two entries with the same dot. The second entry gets its own record.
            if seq == last {
                writer.end();
                writer.state(name, seq);
            } else {
                writer.skip(seq - last - 1);
            }

            let plain_deadline_us = || deadlines.filter(|_| S::ADJUSTABLE)?.logged_us(&replica.store.map, &entry);
            if let Some(deadline_us) = deadline_us.or_else(plain_deadline_us) {
                writer.deadline(deadline_us);
            }
            writer.entry(&entry);
            last = seq;
        }

        if is_record_open {
            writer.end();
        }
        Written { last, is_complete }
    }

    /// Writes the frontiers that have advanced. Call this only once the log contains all entries that they cover. This
    /// node's own frontiers follow from its change records, so they are written only by a checkpoint, which makes those
    /// records obsolete.
    fn write_frontiers<W: Sink>(&mut self, writer: &mut Writer<'_, W>, replica: &mut Replica<S>) {
        let rows = &replica.causality.rows;
        let uses_keyspace = replica.store.map.uses_keyspace();
        for (id, row) in rows.awake(self.may_miss_dormant(rows)) {
            let has_advanced = row.moved > self.progress.sealed && row.frontier > 0;
            if uses_keyspace && row.highest() > row.frontier {
                self.write_marks(writer, &replica.causality, id, u64::MAX);
            } else if has_advanced && (self.progress.checkpointing || !rows.is_immune(id)) {
                writer.covered(self.places.name(&replica.causality, id), row.frontier);
            }
        }

        self.progress.dormancy = rows.dormancy_version();
        self.progress.sealed = replica.causality.rows.seal();
    }

    /// Writes which dots of a row were applied, up to `last`.
    fn write_marks<W: Sink>(&self, writer: &mut Writer<'_, W>, causality: &Causality<S>, id: RowId, last: u64) {
        let row = causality.rows.get(id);
        let name = self.places.name(causality, id);
        writer.covered(name, row.frontier.min(last));
        for seq in row.beyond().take_while(|seq| *seq <= last) {
            writer.marked(name, seq);
        }
    }

    fn may_miss_dormant(&self, rows: &Rows<S>) -> bool {
        self.progress.checkpointing || self.progress.dormancy != rows.dormancy_version()
    }
}
