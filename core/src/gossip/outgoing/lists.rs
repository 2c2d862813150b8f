//! The two lists that precede the entries of a message: the members' incarnations, and the rows of the digest.

use super::{Extent, Listed, Named, Outgoing};
use crate::causality::{Row, RowId};
use crate::gossip::peers::DigestProgress;
use crate::header::Want;
use crate::id::{NodeIndex, mix2};
use crate::replicated::Product;

/// The number of rows that a digest lists beyond those that it needs, and of incarnations in a push. The limit keeps
/// restarts and the cluster size from making messages longer.
const SAMPLE_LEN: u32 = 4;
/// Up to this many members, a push has a whole digest, because a sample would be hardly shorter.
const FULLY_LISTED_MEMBERS: usize = 8;

impl<S: Product> Outgoing<'_, S> {
    /// Whether the message is a push that starts no digest exchange, and so lists only a few rows and incarnations.
    #[inline(always)]
    fn is_brief(&self) -> bool {
        let is_push =
            self.selection.recent.is_some() && self.selection.includes_rows && !self.selection.rumors.is_empty();
        is_push && self.plan.reasons.want == Want::Nothing && self.gossip.shared.ranks.len() > FULLY_LISTED_MEMBERS
    }

    /// Lists the incarnations learned since the view that the peer is known to have. `write` returns false if an item
    /// does not fit; the next message then starts with that item.
    pub(crate) fn incarnations(&self, mut write: impl FnMut(NodeIndex, u64) -> bool) -> Named {
        let to = self.plan.to;
        let shared = &self.gossip.shared;
        let is_stale = shared.peers.is_old_incarnation(to);
        if !is_stale && !shared.is_missing_view(to) {
            return Named { incarnations: Extent::Whole, is_legend: false };
        }

        // A stale peer bumps its incarnation when it sees a higher one under its own name.
        if is_stale && let Some(incarnation) = shared.view.incarnation(to) {
            write(to, incarnation);
        }

        let known_version = if is_stale { 0 } else { shared.peers.view_version(to) };
        let newer = shared.view.since(known_version, shared.peers.incarnations_from(to));
        let others = newer.filter(|(node, _)| *node != shared.me() && *node != to);
        let max = if self.is_brief() { SAMPLE_LEN } else { u32::MAX };
        for ((node, incarnation), count) in others.zip(0..) {
            if count == max {
                return Named { incarnations: Extent::TruncatedAt(node.0), is_legend: false };
            }
            let fits = write(node, incarnation);
            if !fits {
                return Named { incarnations: Extent::TruncatedAt(node.0), is_legend: false };
            }
        }
        Named { incarnations: Extent::Whole, is_legend: false }
    }

    /// Lists the rows of the digest, starting with the row of the first entry.
    ///
    /// First come the rows that have advanced since they were last listed to the peer, the rows in which the peer is
    /// behind, and the rows of the members' current epochs. A few past-epoch rows follow, in rotation. `write` returns
    /// false if a row does not fit; the first row always fits.
    ///
    /// A brief push needs only the peer's own rows, as an acknowledgement, and the rows of its skips. The few other rows
    /// show a peer that it has missed older changes.
    pub(crate) fn digest(&self, mut write: impl FnMut(RowId, u64) -> bool) -> Listed {
        let progress = self.gossip.shared.peers.digest_progress(self.plan.to);
        let is_brief = self.is_brief();

        let required = self.list_required_rows(progress, is_brief, &mut write);
        let past_from = if required.is_whole() && self.plan.is_member {
            self.list_other_rows(progress, is_brief, &mut write)
        } else {
            progress.past_from
        };
        Listed { rows: required, past_from: (!is_brief).then_some(past_from) }
    }

    /// Whether the digest must list a row. The peer has been sent all frontiers up to `listed_version`.
    #[inline]
    fn is_required(&self, id: RowId, row: &Row, listed_version: u64, is_brief: bool) -> bool {
        let shared = &self.gossip.shared;
        if row.frontier == 0 {
            return false;
        }
        if !self.plan.is_member {
            // A non-member needs only this node's row and the row of the membership notice.
            let is_own_row = row.is_newest() && row.node == shared.me();
            return is_own_row || self.plan.notice.is_some_and(|notice| notice.row == id);
        }
        if is_brief && row.node != self.plan.to {
            return self.selection.needs_frontier(id, row);
        }

        let is_current_epoch = row.is_newest() && shared.ranks.contains(row.node);
        let has_advanced = row.moved > listed_version;
        is_current_epoch || has_advanced || self.selection.is_missing_data(id, row)
    }

    /// Lists the required rows, up to the first one that does not fit.
    #[inline]
    fn list_required_rows(
        &self,
        progress: DigestProgress,
        is_brief: bool,
        write: &mut impl FnMut(RowId, u64) -> bool,
    ) -> Extent {
        let rows = &self.selection.replica.causality.rows;
        let first_step = self.start.step_of_rows();
        for step in self.selection.steps(first_step, first_step + self.selection.row_count()) {
            let id = self.selection.row_at(step);
            let row = rows.get(id);
            if !self.is_required(id, row, progress.listed, is_brief) {
                continue;
            }

            let fits = write(id, row.frontier);
            if !fits {
                return Extent::TruncatedAt(step);
            }
        }
        Extent::Whole
    }

    /// Lists a sample of the rows that are not required, or all of them while a difference from the peer is
    /// unexplained. Returns the row at which the next digest resumes.
    #[inline]
    fn list_other_rows(
        &self,
        progress: DigestProgress,
        is_brief: bool,
        write: &mut impl FnMut(RowId, u64) -> bool,
    ) -> u32 {
        let rows = &self.selection.replica.causality.rows;
        let count = self.selection.row_count();
        let lists_all = progress.list_all && !is_brief;
        // A node pushes to each peer too rarely for a rotation, so the sample starts at a pseudorandom row.
        let me = self.gossip.shared.me();
        let start = if is_brief { mix2(self.plan.sum, me.0.into()) as u32 } else { progress.past_from };

        let mut next = progress.past_from;
        let mut left = SAMPLE_LEN;
        for step in 0..count {
            let id = RowId((start % count + step) % count);
            let row = rows.get(id);
            if row.frontier == 0 || self.is_required(id, row, progress.listed, is_brief) {
                continue;
            }

            // A dormant row cannot explain the difference, unless the peer may be missing such rows.
            let may_exceed_sample = lists_all && (self.selection.includes_dormant || !rows.is_dormant(id));
            if left == 0 && !may_exceed_sample {
                return id.0;
            }

            let fits = write(id, row.frontier);
            if !fits {
                return id.0;
            }
            next = id.0 + 1;
            left = left.saturating_sub(1);
        }
        next
    }
}
