//! Updates gossip and the journal when an archive is created or received. See `replicated/archive.rs`.

use super::Engine;
use crate::causality::{Causality, RowId};
use crate::engine::receive::Reading;
use crate::gossip::Incoming;
use crate::id::NodeIndex;
use crate::replicated::{Product, is_archive_node};
use crate::storage::Part as _;
use crate::time::Instant;
use crate::wire::gossip::Lists;

/// How long a node ignores rows after dropping them. Peers that have not received the markers yet still list these
/// rows.
const IGNORE_DROPPED_ROWS_MS: u64 = 5_000;

impl<S: Product> Engine<S> {
    /// Called when a message has extended an archive. A node that is still catching up drops no rows, because the
    /// markers may be outdated and the members may store those rows again.
    #[cold]
    pub(super) fn handle_extended_archive(&mut self, archive: RowId, has_missed_markers: bool, now: Instant) {
        let has_caught_up = self.replica.causality.members.ranks().iter().any(|peer| self.gossip.has_caught_up(peer));
        if has_caught_up && has_missed_markers {
            // This node missed markers, so it cannot know which rows its peers have dropped.
            for peer in self.replica.causality.members.ranks().iter() {
                self.gossip.clear_vector(peer);
            }
        }

        if has_caught_up {
            self.drop_archived_rows(archive, now);
        }
        self.reset_archived_rows(archive);
    }

    /// Called for each row of a peer's digest, before the frontier is recorded. If the peer's frontier in the latest
    /// archive has advanced, the peer has dropped rows.
    #[inline]
    pub(super) fn check_peer_archive(&mut self, incoming: &Incoming, (node, epoch): (NodeIndex, u64), frontier: u64) {
        let causality = &self.replica.causality;
        if is_archive_node(causality, node)
            && let Some(archive) = causality.rows.find(node, epoch).filter(|row| causality.rows.is_newest(*row))
            && frontier > self.gossip.reported_frontier(incoming, archive)
        {
            self.reset_archived_rows(archive);
        }
    }

    /// Drops the rows that an archive's markers replace.
    fn drop_archived_rows(&mut self, archive: RowId, now: Instant) {
        let has_dropped = self.replica.apply_markers(archive);
        if !has_dropped {
            return;
        }

        self.ignores_dropped_rows_until = S::Chosen::new(now.plus_ms(IGNORE_DROPPED_ROWS_MS));
        if let Some(journal) = self.journal.as_deref_mut() {
            // The log keeps the dropped rows until it is rewritten.
            journal.restart();
        }
    }

    /// Discards the peers' known frontiers for the rows that an archive names, because peers drop those rows. Rows that
    /// remain on this node are sent again.
    #[cold]
    fn reset_archived_rows(&mut self, archive: RowId) {
        for node in self.replica.named_by(archive) {
            let rows = &mut self.replica.causality.rows;
            for place in rows.places_of(node) {
                let row = rows.at_place(place);
                if rows.get(row).frontier == 0 {
                    self.gossip.clear_row(row);
                    self.departure.clear_row(row);
                } else if node != rows.get(archive).node {
                    self.gossip.clear_row(row);
                    rows.wake(row);
                }
            }
        }
    }

    /// Whether rows were dropped so recently that some members may not have the archive yet.
    #[inline]
    fn has_just_dropped(&self, now: Instant) -> bool {
        self.ignores_dropped_rows_until.as_deref().is_some_and(|until| now < *until)
    }

    /// Whether the row was dropped recently, so that peers' references to it must be ignored. This node would otherwise
    /// relearn the row from the first peer that has not received the archive.
    #[inline]
    pub(super) fn is_ignored_row(&self, row: (NodeIndex, u64), now: Instant) -> bool {
        self.has_just_dropped(now) && self.is_dropped(row)
    }

    /// Like [`Engine::is_ignored_row`], for a row of a digest. The sender of an overtaken message may have dropped the
    /// row since. Nothing would correct its frontier, and the members would never agree.
    #[inline]
    pub(super) fn is_ignored_in_digest<'m, L: Lists<'m>>(
        &self,
        reading: &Reading<'_, 'm, L>,
        row: (NodeIndex, u64),
    ) -> bool {
        let has_dropped = self.ignores_dropped_rows_until.is_some();
        let is_overtaken = || self.gossip.is_overtaken(&reading.incoming, &reading.message.header);
        let may_predate_archive = self.has_just_dropped(reading.now.at) || (has_dropped && is_overtaken());
        may_predate_archive && self.is_dropped(row)
    }

    fn is_dropped(&self, (node, epoch): (NodeIndex, u64)) -> bool {
        let Causality { members, rows, .. } = &self.replica.causality;
        let was_emptied = |row| rows.get(row).highest() == 0 && !rows.is_provisional(row);
        !members.ranks().contains(node) && rows.find(node, epoch).is_some_and(was_emptied)
    }
}
