//! What the keyspace adds to merging: notes, the order of a primary's changes, holes, and large transactions.

use super::SkipKind;
use crate::causality::{Dot, Entry, Range, Row};
use crate::engine::Engine;
use crate::engine::receive::Reading;
use crate::engine::send::MESSAGE_ENTRIES_MAX;
use crate::gossip::DotRange;
use crate::header::Refuses;
#[cfg(feature = "alloc")]
use crate::keyspace::map::PREFETCH_KEYS_MAX;
use crate::replicated::{LwwMap, Outcome, Product};
#[cfg(feature = "alloc")]
use crate::wire::gossip::ReadChunks;
use crate::wire::gossip::{Lists, Note};

/// What the notes of a chunk have stated about its next skip.
#[derive(Clone, Copy, Default)]
pub(crate) struct SkipNotes {
    /// The sender's horizon for the chunk's row.
    horizon: u64,
    /// What the sender knows about the skipped dots. They are dead unless a note has declared them holes.
    kind: SkipKind,
}

impl SkipNotes {
    /// Returns the notes for a skip. Only the horizon also applies to later skips.
    #[inline(always)]
    pub(crate) fn take_for_skip(&mut self) -> Self {
        let notes = *self;
        self.kind = SkipKind::Dead;
        notes
    }
}

/// The size of a chunk, not counting bare integers.
#[derive(Clone, Copy, Default)]
pub(crate) struct ChunkSize {
    entries: usize,
    text_bytes: usize,
    /// All items so far, including notes and skips.
    #[cfg(feature = "alloc")]
    items: usize,
}

impl ChunkSize {
    #[inline(always)]
    pub(crate) fn add_entry(&mut self, text_bytes: usize) {
        self.entries += 1;
        self.text_bytes += text_bytes;
    }
}

impl<'m, L: Lists<'m>> Reading<'_, 'm, L> {
    #[inline(always)]
    pub(crate) fn record_note(&mut self, note: Note, skip_notes: &mut SkipNotes) {
        match note {
            Note::Remaining(ms) => self.remaining_ms = Some(ms),
            Note::Horizon(last) => skip_notes.horizon = last,
            Note::Hole => skip_notes.kind = SkipKind::Hole,
        }
    }
}

impl<S: Product> Engine<S> {
    /// Called for each item of a chunk. Loads the keys of the items after it, a batch at a time.
    #[cfg(feature = "alloc")]
    #[inline(always)]
    pub(crate) fn prefetch_keyspace_items<'m>(&self, size: &mut ChunkSize, later_items: &impl ReadChunks<'m>) {
        if size.items.is_multiple_of(PREFETCH_KEYS_MAX) {
            self.replica.store.map.prefetch_keyspace_entries(later_items.peek_keys());
        }
        size.items += 1;
    }

    /// [`Engine::merge`] with the keyspace.
    #[cfg_attr(feature = "fast", inline(always))]
    #[cfg_attr(not(feature = "fast"), inline)]
    pub(crate) fn merge_with_keyspace<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        dot: Dot,
        entry: &Entry<'_>,
    ) -> Outcome {
        // Only keys need an order. A removed member is sent only its membership entry, and could never close a gap.
        if self.violates_keyspace_order(dot, reading.same_vector) && LwwMap::<S>::parts_of(entry).is_some() {
            reading.remaining_ms = None;
            reading.incoming.note_gap();
            // This sender cannot close the gap, so each repair is answered with another unless one node refuses. If
            // both did, neither could be the relay.
            if reading.same_vector && reading.message.header.refuses == Refuses::Nothing {
                reading.incoming.refuse();
            }
            self.stats.too_far_ahead += 1;
            return Outcome::TooFarAhead { news: false };
        }

        let only_moves = reading.may_only_move && self.replica.store.map.holds(entry);
        let remaining_ms = reading.remaining_ms.take();
        let outcome = match self.merge_keyspace_entry(dot, entry, remaining_ms, reading.same_vector, reading.now.at) {
            Outcome::News if only_moves => Outcome::Covered,
            Outcome::Refused(why) => self.resync_after_refusal(reading.incoming.from(), why, reading.now.at),
            outcome => outcome,
        };
        if outcome == (Outcome::TooFarAhead { news: false }) {
            reading.incoming.note_gap();
        }

        let range = DotRange::dot(dot, Some(reading.incoming.from()));
        self.report_outcome(reading, range, outcome, Some(entry));
        outcome
    }

    /// Handles a skip that has marked new dots, which may be holes or include a purged deletion.
    #[inline]
    pub(crate) fn merge_keyspace_skip<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        row_before: &Row,
        skip: Range,
        notes: SkipNotes,
    ) {
        reading.has_new_skip = true;
        self.record_keyspace_skip(row_before, skip, notes.kind, reading.now.at);

        let starts_below_horizon = skip.after.max(row_before.frontier) < notes.horizon;
        if starts_below_horizon {
            let last = Dot { row: skip.row, seq: notes.horizon.min(skip.last) };
            self.resync_after_missed_deletion(reading.incoming.from(), last, reading.now.at);
        }
    }

    /// A chunk that exceeds an ordinary message may be one large transaction, so it is forwarded in one message too.
    #[inline]
    pub(crate) fn end_keyspace_chunk(&mut self, range: Range, size: ChunkSize) {
        let exceeds_byte_limit = size.text_bytes > self.config.max_message_bytes;
        let exceeds_entry_limit = size.entries > MESSAGE_ENTRIES_MAX && self.fast_transfers.is_on();
        if exceeds_byte_limit || exceeds_entry_limit {
            self.keep_keyspace_range_together(range);
        }
    }
}
