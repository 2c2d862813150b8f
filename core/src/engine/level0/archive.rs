//! What follows for gossip and the disk when an archive is made, or comes: see `replicated/archive.rs`.

use super::Engine;
use crate::causality::{Causality, RowId};
use crate::gossip::{DotRange, Incoming};
use crate::id::{NodeIndex, hash_bytes, mix2};
use crate::replicated::{Lane, Product, Refused, is_archive_node};
use crate::storage::Part as _;
use crate::time::Instant;

/// For this time, in milliseconds, a node ignores the rows that it has dropped: peers that do not have the markers yet still show them.
const IGNORED_MS: u64 = 5_000;

impl<S: Product> Engine<S> {
    /// See [`Member::archive`](crate::Member::archive).
    pub(crate) fn archive(&mut self, now: Instant) -> Result<bool, Refused> {
        // An event finds its entry by the dot.
        let is_allowed = S::ADJUSTABLE && !self.is_level_1() && !self.replica.is_retired();
        if !is_allowed || self.events.wait() || self.has_just_dropped(now) {
            return Ok(false);
        }
        let me = hash_bytes(self.replica.causality.members.id_bytes(self.me()));
        self.replica.store.map.begin_era(self.gossip.era());
        let made = self.replica.archive(mix2(mix2(me, self.gossip.session()), now.as_micros()));
        self.follow_members(now);
        let Some(row) = made? else { return Ok(false) };
        let range = DotRange { row, from: 0, to: self.replica.causality.rows.get(row).frontier, source: None };
        self.disk_lacks(range, now);
        self.follow_markers(row, true, now);
        self.gossip.news(Lane::Push, range, now);
        self.note_settled();
        Ok(true)
    }

    /// A message has brought more of an archive. A node that is still catching up drops nothing: the markers may be old, and the members may
    /// hold these rows again.
    #[cold]
    pub(in crate::engine) fn archive_came(&mut self, archive: RowId, has_missed: bool, now: Instant) {
        let has_caught_up = self.replica.causality.members.ranks().iter().any(|peer| self.gossip.has_caught_up(peer));
        if has_caught_up && has_missed {
            // This node was away, and cannot know which rows the others have dropped meanwhile.
            self.replica.causality.members.ranks().iter().for_each(|peer| self.gossip.forget_vector(peer));
        }
        self.follow_markers(archive, has_caught_up, now);
    }

    /// A peer's digest shows a row, and is about to be learned. If the peer has more of the last archive than before, it has dropped rows.
    #[inline]
    pub(in crate::engine) fn note_archive_of(
        &mut self,
        incoming: &Incoming,
        (node, epoch): (NodeIndex, u64),
        frontier: u64,
    ) {
        let causality = &self.replica.causality;
        if is_archive_node(causality, node)
            && let Some(archive) = causality.rows.find(node, epoch).filter(|row| causality.rows.is_newest(*row))
            && frontier > self.gossip.shown(incoming, archive)
        {
            self.forget_named(archive);
        }
    }

    fn follow_markers(&mut self, archive: RowId, drops: bool, now: Instant) {
        if drops && self.replica.apply_markers(archive) {
            self.ignores_until = S::Chosen::new(now.plus_ms(IGNORED_MS));
            if let Some(journal) = self.journal.as_deref_mut() {
                // The log has the rows until it is written anew.
                journal.restart();
            }
        }
        self.forget_named(archive);
    }

    /// Peers drop the rows that an archive names, so nothing is known of them any more. Those that stay here are sent again.
    #[cold]
    fn forget_named(&mut self, archive: RowId) {
        for node in self.replica.named_by(archive) {
            let rows = &mut self.replica.causality.rows;
            for place in rows.places_of(node) {
                let row = rows.at_place(place);
                if rows.get(row).frontier == 0 {
                    self.gossip.forget_row(row);
                    self.departure.forget_row(row);
                } else if node != rows.get(archive).node {
                    self.gossip.forget_row(row);
                    rows.wake(row);
                }
            }
        }
    }

    /// Whether an archive may still be on its way to some member.
    #[inline]
    fn has_just_dropped(&self, now: Instant) -> bool {
        self.ignores_until.as_deref().is_some_and(|until| now < *until)
    }

    /// Whether a row was dropped a moment ago.
    #[inline]
    pub(in crate::engine) fn is_ignored(&self, (node, epoch): (NodeIndex, u64), now: Instant) -> bool {
        let Causality { members, rows, .. } = &self.replica.causality;
        self.has_just_dropped(now)
            && !members.ranks().contains(node)
            && rows.find(node, epoch).is_some_and(|row| rows.get(row).highest() == 0 && !rows.is_provisional(row))
    }
}
