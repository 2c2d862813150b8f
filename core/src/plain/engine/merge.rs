//! Merges a peer's entry into the plain map, and keeps a deleted write from returning after its tombstone was purged.
//!
//! Only the *GC watermark* remains of purged tombstones: their latest timestamp. It names no key, so an entry at or
//! below it is only suspect, and further evidence decides:
//!
//! | evidence | conclusion | function |
//! |---|---|---|
//! | the entry's dot was applied, and its key is gone | the sender has missed the deletion | `delete_again` |
//! | a delayed message carries an entry of an ended epoch | the entry may have been deleted everywhere | `drop_late` |
//! | a peer with the same version vector skips a stored value | this node has missed the deletion | `infer_deletions` |

use crate::causality::{Dot, Entry, RowId};
use crate::engine::events::Queued;
use crate::engine::receive::Reading;
use crate::engine::{Engine, NO_SOURCE_PEER};
use crate::gossip::{DotRange, Rule};
use crate::rare::{Rare, reached};
use crate::replicated::{LwwMap, Outcome, Product, Refused, Replica, Replicated as _};
use crate::wire::gossip::Lists;

impl<S: Product> Engine<S> {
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
            Outcome::Refused(Refused::Full(full)) if is_key_on_heap => {
                return self.grow_and_merge(reading, full, dot, entry);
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

    /// Whether the skips of a message prove deletions: see [`Engine::infer_deletions`].
    #[inline(always)]
    pub(crate) fn may_infer_deletions<'m, L: Lists<'m>>(&self, reading: &Reading<'_, 'm, L>) -> bool {
        reading.same_vector
            && self.journal.is_some()
            && !self.uses_keyspace()
            && self.gossip.follows(Rule::DeletedAgain)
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

        let deleted_from = self.replica.store.map.infer_deletions(&self.replica.causality, row, from, to, notify);
        if let Some(from) = deleted_from {
            self.mark_unsaved(DotRange { row, from, to, source: None }, reading.now.at);
        }
    }
}
