//! Merges a peer's entry into the plain map, and keeps a deleted write from returning after its tombstone was purged.
//!
//! Only the *GC watermark* remains of purged tombstones: their latest timestamp. It names no key, so an entry at or
//! below it is only suspect, and further evidence decides:
//!
//! | evidence | conclusion | function |
//! |---|---|---|
//! | the entry's dot was applied, and its key is gone | the sender has missed the deletion | `delete_again` |
//! | a delayed message carries an entry of an ended epoch | the entry may have been deleted everywhere | `drop_late` |
//! | a peer with the same version vector skips a stored value | this node has missed the deletion | `remove_skipped_values` |
//! | any peer skips a stored value | the value is deleted or replaced, so a full node drops it | `remove_skipped_values` |

use super::Writer;
use crate::causality::{Dot, Entry, Range};
use crate::engine::events::Queued;
use crate::engine::receive::Reading;
use crate::engine::{Engine, NO_SOURCE_PEER};
use crate::gossip::{DotRange, Rule};
use crate::rare::{Rare, reached};
use crate::replicated::{
    Accepted, Bound, GcWatermark, LwwMap, Outcome, Product, Refused, Replica, Replicated as _, WriteError,
};
use crate::wire::gossip::Lists;

impl<S: Product> Engine<S> {
    /// Called for every message, before its entries are merged.
    ///
    /// The sender's watermark is adopted first, because its skips may stand for evicted tombstones. A node that had such
    /// a skip without the watermark would accept the deleted value from an old copy.
    #[inline(always)]
    pub(crate) fn begin_plain_merge<'m, L: Lists<'m>>(&mut self, reading: &Reading<'_, 'm, L>) {
        let stamp_us = reading.message.header.floor_us;
        if !LwwMap::<S>::IS_THERE || self.uses_keyspace() {
            return;
        }

        if stamp_us > self.replica.watermark().stamp_us && self.gossip.follows(Rule::FloorsJoin) {
            self.replica.join_watermark(GcWatermark { stamp_us });
        }
        self.plain.is_full = self.plain.is_full && self.gossip.refuses_entries(&reading.incoming);
    }

    /// [`Engine::merge`] with the plain map: merges a peer's entry, unless the entry has already been deleted.
    #[cfg_attr(feature = "fast", inline(always))]
    #[cfg_attr(not(feature = "fast"), inline)]
    pub(crate) fn merge_with_plain_map<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        dot: Dot,
        entry: &Entry<'_>,
    ) -> Outcome {
        // Only with a fixed membership and no disk: see `restart.rs`.
        if self.gossip.is_restarting() {
            self.replica.store.map.keep_tentative_write(&mut self.replica.causality, dot, entry);
        }
        self.skip_earlier_change(dot, entry, reading.now.at);

        let Replica { causality, store, .. } = &self.replica;
        if reading.is_late && store.map.may_be_deleted(causality, dot, entry) {
            return self.drop_late(reading, dot, entry);
        }

        let is_key_on_heap = S::ADJUSTABLE && LwwMap::<S>::owns(entry.tag);
        let only_moves = is_key_on_heap && self.only_moves_to_archive(reading, entry);
        let outcome = match self.replica.merge(dot, entry) {
            Outcome::News if only_moves => Outcome::Covered,
            Outcome::Refused(Refused::Full(full)) if LwwMap::<S>::IS_THERE && LwwMap::<S>::owns(entry.tag) => {
                return self.make_space_and_merge(reading, full, dot, entry);
            }
            Outcome::TooFarAhead { news: false } if LwwMap::<S>::is_deletion(entry) && self.may_keep_gap(reading) => {
                self.replica.merge_unmarked(dot, entry).unwrap_or_else(Outcome::Refused)
            }
            outcome => outcome,
        };
        if LwwMap::<S>::IS_THERE && outcome == Outcome::Forgotten {
            return self.delete_again(reading, dot, entry);
        }

        let range = DotRange::dot(dot, Some(reading.incoming.from()));
        self.report_outcome(reading, range, outcome, Some(entry));
        outcome
    }

    /// Merges a peer's entry for which a capacity was `full`, if there is a way to make space, and reports the outcome.
    #[cold]
    #[inline(never)]
    fn make_space_and_merge<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        full: Bound,
        dot: Dot,
        entry: &Entry<'_>,
    ) -> Outcome {
        // The loop ends, because each turn evicts a tombstone, or grows a capacity that has a limit.
        let mut outcome = Outcome::Refused(Refused::Full(full));
        while let Outcome::Refused(Refused::Full(full)) = outcome
            && self.try_make_space_for_peer(full)
        {
            outcome = self.replica.merge(dot, entry);
        }

        if outcome == Outcome::Forgotten {
            // The evictions have raised the watermark above the entry.
            return self.delete_again(reading, dot, entry);
        }
        if let Outcome::Refused(Refused::Full(_)) = outcome {
            if self.try_evict_on_arrival(dot, entry) {
                outcome = self.replica.cover(dot);
            } else if self.replica.store.map.room() > 0 && self.replica.store.map.tombstones() > 0 {
                // The tombstones wait for the disk, the program or a peer, so the table is not reported as full.
                self.stats.refused_full += 1;
                reading.incoming.refuse();
                return outcome;
            } else {
                self.plain.is_full = true;
            }
        }

        let range = DotRange::dot(dot, Some(reading.incoming.from()));
        self.report_outcome(reading, range, outcome, Some(entry));
        outcome
    }

    /// The store grows for live keys beyond its capacities. Other tombstones go only once it cannot.
    fn try_make_space_for_peer(&mut self, full: Bound) -> bool {
        if self.try_free_tombstone_space(full, Writer::Peer) {
            return true;
        }
        S::ADJUSTABLE && (self.try_grow_store(full) || self.evict_tombstone(Writer::Peer))
    }

    /// Applies a deletion that this node repeats. Like the peer's entry that has caused it, it may use the headroom.
    /// Otherwise a full node could never make that peer drop the key.
    fn apply_repeated_deletion(&mut self, deletion: &Entry<'_>) -> Result<Option<Accepted>, WriteError> {
        // The loop ends like that of `make_space_and_merge`.
        loop {
            self.replica.store.map.set_headroom_open(true);
            let applied = self.replica.apply(deletion);
            self.replica.store.map.set_headroom_open(false);

            let Err(WriteError::Full(full @ (Bound::Keys(_) | Bound::StoreText(_)))) = applied else { return applied };
            let has_space = self.try_make_space_for_peer(full);
            if !has_space {
                return applied;
            }
        }
    }

    /// Whether a gap may never close, so that a deletion must not wait for that. A sender with the same version vector
    /// has the gap too, and a node that refuses an entry, as one with a full set does, makes its own.
    fn may_keep_gap<'m, L: Lists<'m>>(&self, reading: &Reading<'_, 'm, L>) -> bool {
        reading.same_vector || self.gossip.refuses_entries(&reading.incoming)
    }

    /// Handles a write that was deleted and whose tombstone this node has purged. The nodes that store the write missed
    /// the deletion, so the key is deleted again. The new tombstone has the write's timestamp and cannot remove a newer
    /// value.
    #[cold]
    fn delete_again<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        dot: Dot,
        entry: &Entry<'_>,
    ) -> Outcome {
        let range = DotRange::dot(dot, NO_SOURCE_PEER);

        if let Some(deletion) = self.replica.store.map.deletion_to_repeat(entry)
            && self.gossip.follows(Rule::DeletedAgain)
        {
            match self.apply_repeated_deletion(&deletion) {
                Ok(Some(accepted)) => {
                    self.stats.deleted_again += 1;
                    reached(Rare::DeletedAgain, true);
                    self.on_accepted(accepted, NO_SOURCE_PEER, reading.now.at);
                }
                // A node that is leaving makes no change. Its repair removes the value instead, which a refusal would pause.
                Ok(None) | Err(WriteError::Removed) => {}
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

    /// Drops a delayed entry that may have been deleted on all members, as if the network had lost it. A peer that
    /// still stores the entry will resend it.
    #[cold]
    fn drop_late<'m, L: Lists<'m>>(
        &mut self,
        reading: &mut Reading<'_, 'm, L>,
        dot: Dot,
        entry: &Entry<'_>,
    ) -> Outcome {
        if !self.gossip.follows(Rule::LateOnly) {
            return self.delete_again(reading, dot, entry);
        }

        self.count_outcome(Outcome::Forgotten);
        Outcome::Forgotten
    }

    /// Removes the values that a peer has skipped, as far as the peer may have purged their tombstones.
    ///
    /// If the peer has the same version vector, they were deleted. The peer cannot always delete them again: it may be
    /// leaving, or have no slot for a tombstone.
    ///
    /// A full node cannot reach the peer's vector, so it may be missing a write that has replaced the value. It drops the
    /// value without a tombstone, which would beat such a write if the timestamps are equal.
    #[inline(always)]
    pub(crate) fn remove_skipped_values<'m, L: Lists<'m>>(&mut self, reading: &Reading<'_, 'm, L>, skip: Range) {
        let applies = self.replica.store.map.has_purged_plain_tombstones() && self.gossip.follows(Rule::DeletedAgain);
        if !applies || !(reading.same_vector || self.plain.is_full) {
            return;
        }

        let Range { row, mut after, last } = skip;
        while let Some((at, dot)) = self.replica.store.map.next_value_below_watermark(row, after, last) {
            after = dot.seq;
            if reading.same_vector {
                self.replica.store.map.bury_value(&self.replica.causality, at);
                // The log still has the value.
                self.mark_unsaved(DotRange::dot(dot, NO_SOURCE_PEER), reading.now.at);
                if self.config.events {
                    self.events.push(Queued::Applied(dot));
                }
            } else if self.try_purge(at) && self.config.events {
                self.events.count_missed();
            }
        }
    }
}
