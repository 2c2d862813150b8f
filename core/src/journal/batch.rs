//! Writes the next batch of the log.

use super::places::Places;
use super::record::Writer;
use super::{Batch, Clocks, InFlight, Incarnation, Journal, VERSION, keyspace};
use crate::causality::{Causality, Range, RowId, Rows};
use crate::output::{Sink, SinkFull};
use crate::replicated::{Product, Replica};
use crate::storage::{Buf as _, Storage};
use crate::time::Instant;

impl<S: Storage> Journal<S> {
    /// Writes the next batch: the incarnation if it is new, the local changes, and as much unsaved state as fits.
    /// `clocks` are present from feature level 1 on. The bounds of each local one of the `transactions` follow its
    /// changes, and a checkpoint ends with the bounds of all. O(batch length + non-dormant rows).
    ///
    /// # Errors
    /// The sink is full. The batch counts as unwritten and will be rewritten from the start.
    pub(crate) fn write<W: Sink>(
        &mut self,
        replica: &mut Replica<S>,
        (incarnation, epoch): (u64, u64),
        clocks: Option<Clocks>,
        transactions: &[Range],
        now: Instant,
        sink: &mut W,
    ) -> Result<Batch, SinkFull>
    where
        S: Product,
    {
        let (clock_us, floor_us) = (replica.causality.clock.last(), replica.watermark().stamp_us);
        let incarnation = Incarnation { incarnation, epoch, clock_us, floor_us };
        let nodes = replica.causality.members.known();
        let has_state = self.progress.save_at.is_some() || self.progress.checkpointing;
        let is_missing_names = || nodes > self.nodes || has_state && self.places.is_missing_name(replica);
        if self.next != self.progress.checkpoint && is_missing_names() {
            // Node names can only be written at the start of a checkpoint.
            self.begin_checkpoint();
        }
        self.saved_before.clear();
        self.saved_before.extend_all(&self.saved);
        let before = self.progress;
        let mut writer = Writer::new(sink);
        if self.progress.checkpointing && self.next == self.progress.checkpoint {
            let members = &replica.causality.members;
            let version = VERSION + u64::from(replica.store.map.feature_level());
            writer.cluster(version, members.id(members.me()), members.listed(), members.all().take(members.listed()));
            self.places = Places::of(replica);
            if members.known() > members.listed() {
                let further = || self.places.further(&replica.causality);
                writer.nodes(further().count(), further());
            }
        }
        if incarnation != self.incarnation || self.next == self.progress.checkpoint {
            writer.incarnation(incarnation);
            if let Some(own) = replica.own_row().filter(|own| replica.causality.rows.get(*own).epoch != epoch) {
                // The epoch has found no row. Recovery must not give it the previous epoch's, even if that is empty.
                writer.covered(self.places.name(&replica.causality, own), 0);
            }
        }
        if let Some(Clocks { own, cluster }) = clocks.filter(|_| S::ADJUSTABLE) {
            writer.clock(own);
            if cluster != own {
                writer.clock(cluster);
            }
        }
        if !self.purged.is_empty() {
            // The slots of these keys may have been reused, so recovery must free them first.
            writer.purged(&self.purged);
        }
        let has_new_entries = self.write_new_entries(&mut writer, replica);
        let max_bytes = writer.written() + self.batch_bytes;
        let complete = self.write_state(&mut writer, replica, max_bytes);
        let is_checked = self.unchecked_until.is_none_or(|until| until <= now);
        if let Some(own) = replica.own_row().filter(|_| is_checked && replica.staged() > 0) {
            writer.changes(self.places.name(&replica.causality, own), replica.own_seq() + 1, replica.staged_bytes());
            for range in transactions.iter().filter(|range| range.row == own && range.after >= replica.own_seq()) {
                writer.range([keyspace::transaction(&replica.causality, *range)].into_iter());
            }
        }
        if complete {
            self.write_frontiers(&mut writer, replica);
            if self.progress.checkpointing {
                for range in transactions {
                    writer.range([keyspace::transaction(&replica.causality, *range)].into_iter());
                }
                writer.whole(self.progress.checkpoint, self.progress.bytes + writer.written() as u64);
            }
        }
        let written = writer.finish().inspect_err(|_| self.undo(before))?;
        if is_checked {
            replica.take_staged();
        }
        self.purged_in_flight = self.purged.len();
        self.progress.bytes += written as u64;
        let completes_save = complete && self.progress.save_at.is_some();
        if complete {
            self.progress.save_at = None;
            if core::mem::take(&mut self.progress.checkpointing) {
                (self.progress.first, self.progress.checkpoint_bytes) = (self.progress.checkpoint, self.progress.bytes);
            }
        }
        if let Some(demand) = self.demand.as_deref_mut().filter(|_| complete || has_new_entries) {
            demand.written = self.next;
            demand.logged.take_if(|_| complete);
        }
        let batch = Batch { number: self.next, forget_before: self.progress.first };
        self.next += 1;
        self.in_flight = Some(InFlight { batch, incarnation, completes_save, nodes, before });
        Ok(batch)
    }

    /// During a checkpoint, writes the entries that the older batches are missing too, if the driver saves on demand.
    /// Returns true if none remain.
    fn write_new_entries<W: Sink>(&mut self, writer: &mut Writer<'_, W>, replica: &Replica<S>) -> bool
    where
        S: Product,
    {
        let Some(logged) = self.demand.as_deref_mut().and_then(|demand| demand.logged.take()) else { return false };
        let checkpointed = core::mem::replace(&mut self.saved, logged);
        let is_complete = self.write_state(writer, replica, writer.written() + self.batch_bytes);
        let logged = core::mem::replace(&mut self.saved, checkpointed);
        if let Some(demand) = self.demand.as_deref_mut() {
            demand.logged = Some(logged);
        }
        is_complete
    }

    /// Writes unsaved entries row by row until the batch reaches `max_bytes`. Returns true if none remain.
    fn write_state<W: Sink>(&mut self, writer: &mut Writer<'_, W>, replica: &Replica<S>, max_bytes: usize) -> bool
    where
        S: Product,
    {
        if self.progress.save_at.is_none() && !self.progress.checkpointing {
            return true;
        }
        let Replica { causality, store, .. } = replica;
        for (id, row) in causality.rows.awake(self.may_miss_dormant(&causality.rows)) {
            let saved = self.saved.get(id.at()).copied().unwrap_or(0);
            let (mut last, mut is_complete) = (saved, true);
            // Holes and entries are written in the order of their dots, so that no dot is marked before either.
            let mut holes = store.map.keyspace_holes().map(|it| {
                let unsaved = store.map.keyspace_holes_within(Range { row: id, after: saved, last: u64::MAX });
                unsaved.flat_map(|hole| it.split_at_anchors(hole))
            });
            while is_complete {
                let hole = holes.as_mut().filter(|_| S::ADJUSTABLE).and_then(Iterator::next);
                let entries = Range { row: id, after: last, last: hole.map_or(u64::MAX, |(hole, _)| hole.last) };
                (last, is_complete) = self.write_entries(writer, replica, entries, max_bytes);
                let Some((hole, anchor)) = hole.filter(|_| is_complete) else { break };
                is_complete = writer.written() < max_bytes;
                if is_complete {
                    writer.range(keyspace::opening(causality, hole, anchor));
                    last = hole.last;
                }
            }
            if store.map.uses_keyspace() && last > saved {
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

    /// Writes the entries in `range` until the batch reaches `max_bytes`. Returns the last dot that was written, and
    /// whether no entry remains.
    fn write_entries<W: Sink>(
        &self,
        writer: &mut Writer<'_, W>,
        replica: &Replica<S>,
        range: Range,
        max_bytes: usize,
    ) -> (u64, bool)
    where
        S: Product,
    {
        let (name, mut entries) = (self.places.name(&replica.causality, range.row), replica.entries(range));
        let (mut last, mut is_open, mut is_complete) = (range.after, false, true);
        while let Some((seq, entry, deadline_us)) = entries.next() {
            if writer.written() >= max_bytes {
                is_complete = false;
                break;
            }
            if !core::mem::replace(&mut is_open, true) {
                writer.state(name, last + 1);
            }
            // A faulty peer can send two entries with the same dot. The second entry gets its own record.
            if seq == last {
                writer.end();
                writer.state(name, seq);
            } else {
                writer.skip(seq - last - 1);
            }
            if let Some(deadline_us) = deadline_us {
                writer.deadline(deadline_us);
            }
            writer.entry(&entry);
            last = seq;
        }
        if is_open {
            writer.end();
        }
        (last, is_complete)
    }

    /// Writes the frontiers that have advanced. Call this only once the log contains all entries that they cover. This
    /// node's own frontiers follow from its change records, so they are written only by a checkpoint, which makes those
    /// records obsolete.
    fn write_frontiers<W: Sink>(&mut self, writer: &mut Writer<'_, W>, replica: &mut Replica<S>)
    where
        S: Product,
    {
        let rows = &replica.causality.rows;
        let is_exact = replica.store.map.uses_keyspace();
        for (id, row) in rows.awake(self.may_miss_dormant(rows)) {
            if is_exact && row.highest() > row.frontier {
                self.write_marks(writer, &replica.causality, id, u64::MAX);
            } else if row.moved > self.progress.sealed
                && row.frontier > 0
                && (self.progress.checkpointing || !rows.is_immune(id))
            {
                writer.covered(self.places.name(&replica.causality, id), row.frontier);
            }
        }
        self.progress.dormancy = rows.dormancy_version();
        self.progress.sealed = replica.causality.rows.seal();
    }

    /// Writes which dots of a row were applied, up to `last`.
    fn write_marks<W: Sink>(&self, writer: &mut Writer<'_, W>, causality: &Causality<S>, id: RowId, last: u64) {
        let (row, name) = (causality.rows.get(id), self.places.name(causality, id));
        writer.covered(name, row.frontier.min(last));
        row.beyond().take_while(|seq| *seq <= last).for_each(|seq| writer.marked(name, seq));
    }

    fn may_miss_dormant(&self, rows: &Rows<S>) -> bool {
        self.progress.checkpointing || self.progress.dormancy != rows.dormancy_version()
    }
}
