//! What archives add to merging. Only version 0.1.1 created them; see `engine/archive.rs`.

use super::Chunk;
use crate::causality::{Entry, RowId};
use crate::engine::Engine;
use crate::engine::receive::Reading;
use crate::replicated::{Product, Replica, is_archive};
use crate::time::Instant;
use crate::wire::gossip::Lists;

/// What the chunks of one message have done to archives.
pub(super) struct ArchiveMerge {
    /// A queued event cannot find an entry that has moved to an archive, so in that case the move is reported as an
    /// event.
    had_queued_events: bool,
    /// The epoch and the row index of the newest archive whose frontier has advanced.
    newest_extended: Option<(u64, u32)>,
    has_missed_markers: bool,
}

impl ArchiveMerge {
    #[inline(always)]
    pub(super) fn begin_chunk<'m, L: Lists<'m>>(&self, reading: &mut Reading<'_, 'm, L>, chunk: &Chunk<'_>) {
        reading.may_only_move = chunk.archive_frontier.is_some() && !self.had_queued_events;
    }

    /// `row` is the chunk's row, if it still exists.
    #[inline(always)]
    pub(super) fn end_chunk<S: Product>(&mut self, replica: &Replica<S>, chunk: &Chunk<'_>, row: Option<RowId>) {
        let rows = &replica.causality.rows;
        if let Some(row) = row
            && let Some(frontier_before) = chunk.archive_frontier
            && rows.get(row).frontier > frontier_before
        {
            self.newest_extended = self.newest_extended.max(Some((rows.get(row).epoch, row.0)));
            self.has_missed_markers |= replica.has_missed_markers(row);
        }
    }
}

impl<S: Product> Engine<S> {
    #[inline(always)]
    pub(super) fn begin_archive_merge(&self) -> ArchiveMerge {
        ArchiveMerge {
            had_queued_events: self.events.is_awaiting_poll(),
            newest_extended: None,
            has_missed_markers: false,
        }
    }

    /// Must follow the last chunk, because markers can change the ranks that chunks use to name rows.
    #[inline(always)]
    pub(super) fn finish_archive_merge(&mut self, archives: &ArchiveMerge, now: Instant) {
        if let Some((_, row)) = archives.newest_extended {
            self.handle_extended_archive(RowId(row), archives.has_missed_markers, now);
        }
    }

    /// The frontier of a row, if it is an archive.
    #[inline(always)]
    pub(super) fn archive_frontier(&self, row: Option<RowId>) -> Option<u64> {
        let causality = &self.replica.causality;
        let archive = row.filter(|row| is_archive(causality, *row))?;
        Some(causality.rows.get(archive).frontier)
    }

    /// Whether the item after `previous_seq` would leave a gap in an archive. That is never accepted: peers only send
    /// what is below a frontier, and the archive's author may exit before filling the gap.
    #[inline(always)]
    pub(super) fn is_gap_in_archive(&self, chunk: &Chunk<'_>, row: RowId, previous_seq: u64) -> bool {
        chunk.archive_frontier.is_some() && previous_seq > self.replica.causality.rows.get(row).frontier
    }

    /// Whether an archive's entry is already stored under another dot, and needs no event.
    #[inline(always)]
    pub(crate) fn only_moves_to_archive<'m, L: Lists<'m>>(
        &self,
        reading: &Reading<'_, 'm, L>,
        entry: &Entry<'_>,
    ) -> bool {
        S::ADJUSTABLE && reading.may_only_move && self.replica.store.map.holds(entry)
    }
}
