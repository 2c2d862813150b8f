//! How the plain map reclaims space: it purges tombstones, deletes expired keys, and drops or reuses rows.
//! `docs/internals/plain-map.md` has the rules.
//!
//! A tombstone is purged only when every member stores it, so one unreachable member blocks all purging. The GC rounds
//! that establish this are in `plain/rounds.rs`, and the map's part is in `plain/map.rs`. With
//! [`Options::keeps_tombstones`](crate::Options::keeps_tombstones), the newest are exempt: see `replicated/map/kept.rs`.

mod age;
mod expiry;
mod restart;
mod spent;

use crate::causality::{Arg, Dot, Entry, RowId};
use crate::config::Options;
use crate::engine::events::Queued;
use crate::engine::receive::Reading;
use crate::engine::{Engine, NO_SOURCE_PEER};
use crate::gossip::{DotRange, Rule};
use crate::plain::map::Purge;
use crate::rare::{Rare, reached};
use crate::replicated::{LwwMap, Outcome, Product, Replicated as _, Space};
use crate::storage::{INCARNATIONS_COUNTED, Limits, Part as _, Storage};
use crate::time::Instant;
use crate::wire::gossip::Lists;
pub use expiry::Expiry;

/// The GC rounds for which a tombstone waits for its gap to close, counted from its arrival or the start of the view.
///
/// A running author has the deletion in its frontier when the second of these rounds starts, so nothing else can be
/// missing then. The dots of a dead author may be spread over several members, and need these rounds to come together.
const GAP_ROUNDS: u32 = 2;

/// The space by which the map's tables exceed its capacities, if the node has the plain map and keeps tombstones.
pub(crate) fn kept_space<S: Storage>(options: &Options) -> Option<Space> {
    let keeps_tombstones = S::ADJUSTABLE && options.keeps_tombstones && options.feature_level == 0;
    keeps_tombstones.then(|| Space::for_kept_tombstones(&options.limits.unwrap_or(S::LIMITS)))
}

/// The state that only the plain map needs.
#[derive(Clone)]
pub(crate) struct PlainState<S: Storage> {
    /// Keys that expire; `None` on fixed storage and with the keyspace.
    pub(crate) expiry: Option<S::Chosen<Expiry<S>>>,
}

impl<S: Storage> PlainState<S> {
    pub(crate) const UNINIT: Self = Self { expiry: None };

    pub(crate) fn init(&mut self, limits: &Limits) {
        self.expiry = S::Chosen::new(Expiry::new(limits));
    }
}

impl<S: Product> Engine<S> {
    /// Tags the tombstones that are stored from now on with the current GC era.
    ///
    /// Rounds compare only frontiers, so the wait of a tombstone starts with the first round that finds it in the
    /// frontier. A new view starts the wait for a gap again, because changes of the view advance the era without
    /// completing a round.
    #[inline(always)]
    pub(crate) fn set_tombstone_era(&mut self) {
        if LwwMap::<S>::IS_THERE && !self.uses_keyspace() {
            let era = self.gossip.era();
            let gap_era = self.gossip.first_era_of_view().saturating_add(GAP_ROUNDS);
            self.replica.store.map.advance_era(era, gap_era, &self.replica.causality.rows);
        }
    }

    /// If the chunk that follows `previous` lies behind a gap, the message's remaining tombstones wait for
    /// [`GAP_ROUNDS`] more rounds. [`LwwMap::advance_era`] ends that delay as soon as the gap has closed.
    #[inline(always)]
    pub(crate) fn delay_tombstones_behind_gap(&mut self, previous: Dot) {
        if LwwMap::<S>::IS_THERE && !self.uses_keyspace() && self.replica.causality.rows.is_beyond_frontier(previous) {
            let gap_era = self.gossip.era().saturating_add(GAP_ROUNDS);
            self.replica.store.map.begin_era(gap_era);
        }
    }

    /// Whether the skips of a message prove deletions: see [`Engine::infer_deletions`].
    #[inline(always)]
    pub(crate) fn may_infer_deletions<'m, L: Lists<'m>>(&self, reading: &Reading<'_, 'm, L>) -> bool {
        reading.same_vector && self.journal.is_some() && !self.uses_keyspace() && self.gossip.keeps(Rule::DeletedAgain)
    }

    /// Purges the tombstones that no member needs any more. O(1), plus O(log keys) per purged tombstone. Once the
    /// cluster has converged, each call also takes O(members) per tombstone that waits behind a gap. When an era
    /// ends, its tombstones are visited once.
    pub(crate) fn purge_tombstones(&mut self) {
        if self.uses_keyspace() {
            return;
        }

        // Even if nothing is purged now: a local deletion that got an earlier era would be purged a round too soon.
        self.set_tombstone_era();

        // A queued event finds its key through the tombstone.
        let events_need_tombstones = self.reports_all_deletions && self.events.is_awaiting_poll();
        if events_need_tombstones {
            return;
        }

        let done_era = self.gossip.done_era(self.replica.sum().short());
        self.replica.store.map.confirm_up_to(done_era);
        if self.replica.store.map.surplus_tombstones() > 0 {
            self.purge_tombstones_up_to(done_era);
        }
    }

    /// Stops keeping tombstones if the sender of a compact message counts its starts, and so is probably a board. A
    /// board that has lost its data would fetch them, fill its few slots, and never converge again.
    #[inline]
    pub(crate) fn adapt_to_board(&mut self, sender: &str) {
        if self.replica.store.map.kept_space() == Space::default() {
            return;
        }

        let incarnation = self.peer(sender).and_then(|peer| self.gossip.incarnation_of(peer));
        if incarnation.is_some_and(|number| number <= INCARNATIONS_COUNTED) {
            self.replica.store.map.stop_keeping_tombstones();
        }
    }

    /// Gives the purges that wait for a batch a deadline, if the node keeps tombstones. After a crash, the tombstones of
    /// unsaved purges would exceed the kept space, and take the place of new keys until all members are up.
    #[inline(always)]
    pub(crate) fn save_purges_soon(&mut self, now: Instant) {
        if let Some(journal) = self.journal.as_deref_mut()
            && self.replica.store.map.kept_space().keys > 0
        {
            journal.schedule_purges(now);
        }
    }

    /// Purges the tombstones that the members have confirmed. `docs/internals/deletion.md` states when that is safe.
    #[inline]
    fn purge_tombstones_up_to(&mut self, done_era: u32) {
        let Self { replica, gossip, reads, journal, .. } = self;
        let mut journal = journal.as_deref_mut();
        let staged_since_us = replica.staged_since_us();
        let has_past_epochs = replica.causality.rows.len() > replica.causality.members.len();
        let has_converged = gossip.agreement().is_complete();

        let watermark = replica.store.map.purge_up_to(done_era, |slot, dot, tombstone| {
            // No digest shows a tombstone behind a gap, so the agreement may predate it, and older writes of its key
            // may still be in flight. A peer that can close the gap does not converge before it has done so.
            let rows = &mut replica.causality.rows;
            let is_outside_agreement = has_converged && rows.is_beyond_frontier(dot);
            if is_outside_agreement && gossip.has_supplier(dot, rows) {
                return Purge::Skip;
            }

            // A newer tombstone may have to supersede a staged write.
            let stamp_us = tombstone.args().last().and_then(Arg::as_unsigned);
            let predates_staged = stamp_us.is_some_and(|stamp_us| stamp_us < staged_since_us);
            if !predates_staged {
                return Purge::Stop;
            }

            // Without a record of the purge, a restart would restore the tombstone, or the value before it.
            if let Some(journal) = journal.as_mut() {
                let is_logged = journal.log_purge(tombstone);
                if !is_logged {
                    return Purge::Stop;
                }
            }

            // Should the gap close after all, this node must not report a deletion that it cannot pass on. With its
            // mark cleared, the tombstone counts as lost, and a member that has it sends it again.
            if is_outside_agreement {
                rows.unmark_behind_gap(dot);
            }

            reached(Rare::TombstoneForgotten, true);
            reached(Rare::TombstoneForgottenAfterLoss, has_past_epochs);
            if let Some(reads) = reads.as_deref_mut() {
                reads.clear_slot(slot);
            }
            Purge::Now
        });

        if gossip.keeps(Rule::Floor) {
            replica.store.map.raise_watermark(watermark);
        }
    }

    /// Deletes values that a peer knows to be deleted: see [`LwwMap::infer_deletions`]. Only needed with a disk, which
    /// can restore such values. Without a disk, the peer may instead be missing a newer write that was lost with its
    /// author.
    ///
    /// The range is marked as unsaved, because the log still has the values and the tombstones may be purged
    /// immediately.
    pub(crate) fn infer_deletions<'m, L: Lists<'m>>(
        &mut self,
        reading: &Reading<'_, 'm, L>,
        row: RowId,
        from: u64,
        to: u64,
    ) {
        let notify = |dot| {
            if self.config.events {
                self.events.push(Queued::Applied(dot));
            }
        };

        let deleted_from = self.replica.store.map.infer_each_deletion(&self.replica.causality, row, from, to, notify);
        if let Some(from) = deleted_from {
            self.mark_unsaved(DotRange { row, from, to, source: None }, reading.now.at);
        }
    }

    /// Drops a delayed entry that may have been deleted on all members, as if the network had lost it. A peer that
    /// still stores the entry will resend it.
    #[cold]
    pub(crate) fn drop_late<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        dot: Dot,
        entry: &Entry<'_>,
    ) -> Outcome {
        if !self.gossip.keeps(Rule::LateOnly) {
            return self.delete_again(reading, dot, entry);
        }

        self.count_outcome(Outcome::Forgotten);
        Outcome::Forgotten
    }

    /// Handles a write that was deleted and whose tombstone this node has purged. The nodes that store the write missed
    /// the deletion, so the key is deleted again. The new tombstone has the write's timestamp and cannot remove a newer
    /// value.
    #[cold]
    pub(crate) fn delete_again<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        dot: Dot,
        entry: &Entry<'_>,
    ) -> Outcome {
        let range = DotRange::dot(dot, NO_SOURCE_PEER);

        if let Some(deletion) = self.replica.store.map.deletion_to_repeat(entry)
            && self.gossip.keeps(Rule::DeletedAgain)
        {
            match self.apply_repeated_deletion(&deletion) {
                Ok(Some(accepted)) => {
                    self.stats.deleted_again += 1;
                    reached(Rare::DeletedAgain, true);
                    self.on_accepted(accepted, NO_SOURCE_PEER, reading.now.at);
                }
                Ok(None) => {}
                Err(error) => {
                    // The dot stays unmarked, so the peer resends the write.
                    let outcome = Outcome::Refused(error.for_peer());
                    self.report_outcome(reading, range, outcome, Some(entry));
                    return outcome;
                }
            }

            // The states differ until the deletion is on disk, and each repair would be answered with another.
            if self.replica.staged() > 0 {
                reading.incoming.forbid_repair();
            }
        }

        let outcome = self.replica.cover(dot);
        self.report_outcome(reading, range, outcome, Some(entry));
        outcome
    }
}
