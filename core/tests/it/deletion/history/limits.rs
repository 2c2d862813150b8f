//! Recognizes the documented limits by their causes. `docs/guarantees.md#limits` lists the cases.
//!
//! Every limit needs a purge: some node's watermark must have reached the value that is lost, or the deletion of the
//! value that returns. A run that has purged nothing therefore has no excuse.

use std::collections::BTreeSet;

use super::{Change, Item, Kind, Mark, Origin, Source, Version, Witness};
use crate::deletion::plan::Data;
use crate::support::Protocol;

/// The documented cases that the faults of the search can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::deletion) enum Limit {
    // A deleted value returns.
    LateMessageOfDeadProcess,
    LateMessageOfLivePeer,
    UnsavedDeletion,
    PurgeBehindGap,
    ForgottenNewcomer,
    StaleFormerMember,
    WriteOfFormerMember,
    SlowWriteAfterPurge,
    DeletedValueBeatsOlderOne,
    UnknownWriteAfterPurge,
    MissedEviction,
    UnseenWriteAfterEviction,
    EvictedDeletionLost,

    // A value is missing.
    NewerWriteLost,
    TiedWrites,
    NewerWriteOnItsWay,
    LaterEntriesOnTheirWay,
}

/// How long a wrong result lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::deletion) enum Span {
    Brief,
    /// Until the writes of the whole cluster pause.
    UntilPause,
    Permanent,
}

impl Limit {
    pub(in crate::deletion) const ALL: [Self; 17] = [
        Self::LateMessageOfDeadProcess,
        Self::LateMessageOfLivePeer,
        Self::UnsavedDeletion,
        Self::PurgeBehindGap,
        Self::ForgottenNewcomer,
        Self::StaleFormerMember,
        Self::WriteOfFormerMember,
        Self::SlowWriteAfterPurge,
        Self::DeletedValueBeatsOlderOne,
        Self::UnknownWriteAfterPurge,
        Self::MissedEviction,
        Self::UnseenWriteAfterEviction,
        Self::EvictedDeletionLost,
        Self::NewerWriteLost,
        Self::TiedWrites,
        Self::NewerWriteOnItsWay,
        Self::LaterEntriesOnTheirWay,
    ];

    /// The longest that the manual allows.
    pub(super) fn span(self) -> Span {
        match self {
            Self::PurgeBehindGap | Self::NewerWriteOnItsWay | Self::LaterEntriesOnTheirWay => Span::Brief,
            Self::LateMessageOfLivePeer | Self::UnsavedDeletion | Self::StaleFormerMember | Self::MissedEviction => {
                Span::UntilPause
            }
            Self::LateMessageOfDeadProcess
            | Self::ForgottenNewcomer
            | Self::WriteOfFormerMember
            | Self::SlowWriteAfterPurge
            | Self::DeletedValueBeatsOlderOne
            | Self::UnknownWriteAfterPurge
            | Self::UnseenWriteAfterEviction
            | Self::EvictedDeletionLost
            | Self::NewerWriteLost
            | Self::TiedWrites => Span::Permanent,
        }
    }

    pub(in crate::deletion) fn exists_in(self, protocol: Protocol) -> bool {
        match self {
            Self::SlowWriteAfterPurge | Self::NewerWriteOnItsWay => true,
            // The plain map's watermark stops such a write.
            Self::UnknownWriteAfterPurge => protocol == Protocol::Keyspace,
            // The plain map has one entry per node, which no addition removes.
            Self::LaterEntriesOnTheirWay => protocol == Protocol::Keyspace,
            _ => protocol == Protocol::PlainMap,
        }
    }
}

/// What the limits depend on, apart from the history of the item.
#[derive(Clone, Copy)]
pub(in crate::deletion) struct Circumstances {
    pub(in crate::deletion) protocol: Protocol,
    /// The highest watermark that any process has had; 0 while nothing is purged.
    pub(in crate::deletion) watermark_us: u64,
}

impl Circumstances {
    fn has_purged(self, version: Version) -> bool {
        self.watermark_us >= version.stamp_us
    }
}

impl Change {
    /// The limits by which this write can outlive its deletion. A write with the same timestamp has causes of its own.
    fn causes_of_return(&self) -> BTreeSet<Limit> {
        let mut limits = self.causes.clone();
        limits.remove(&Limit::NewerWriteLost);
        // An old copy must not return: one process that has applied the write suffices to delete it again.
        if limits.contains(&Limit::MissedEviction) {
            limits.remove(&Limit::UnseenWriteAfterEviction);
        }
        limits
    }
}

impl Item {
    /// Records how `value` has reached a process, if that lets it escape a deletion.
    pub(super) fn record_arrival(&mut self, witness: &Witness<'_>, value: Version, circumstances: Circumstances) {
        if !self.has_deletion_of(value) {
            return;
        }

        let causes = [
            self.find_late_message(witness, value, circumstances),
            self.follows_purge_behind_gap(witness, value).then_some(Limit::PurgeBehindGap),
            self.is_slow_write_after_purge(witness, value).then_some(Limit::SlowWriteAfterPurge),
            self.beats_older_value(witness, value).then_some(Limit::DeletedValueBeatsOlderOne),
            self.is_unknown_write_after_purge(witness, value).then_some(Limit::UnknownWriteAfterPurge),
        ];
        for write in self.changes.iter_mut().filter(|change| change.version == value) {
            write.causes.extend(causes.iter().flatten());
        }
    }

    /// A process that has started without data knows nothing of the deletions that its peers no longer send. Once it has
    /// learned the watermark, it must recognize their values.
    fn find_late_message(&self, witness: &Witness<'_>, value: Version, circumstances: Circumstances) -> Option<Limit> {
        let source = witness.source.filter(|_| witness.has_started_empty)?;
        let is_not_awaited =
            |deletion: &Change| deletion.lost_by.contains(&witness.seat) || circumstances.has_purged(deletion.version);
        if witness.watermark_us >= value.stamp_us || !self.deletions_of(value).any(is_not_awaited) {
            return None;
        }

        match source {
            Source::DeadProcess => Some(Limit::LateMessageOfDeadProcess),
            Source::LivePeer { seat } => {
                let is_late = self.shown[seat].stamp_us != Some(value.stamp_us);
                is_late.then_some(Limit::LateMessageOfLivePeer)
            }
        }
    }

    /// Whether the process has shown a deletion of `value`, and purged it while an earlier change of its author was
    /// missing.
    fn follows_purge_behind_gap(&self, witness: &Witness<'_>, value: Version) -> bool {
        self.deletions_of(value).any(|deletion| {
            self.shown[witness.seat].newest >= Some(deletion.version)
                && witness.watermark_us >= deletion.version.stamp_us
                && (witness.mark_of)(deletion.origin) != Mark::InFrontier
        })
    }

    /// Whether `value` was written after a deletion with a newer timestamp, and arrives after its purge.
    fn is_slow_write_after_purge(&self, witness: &Witness<'_>, value: Version) -> bool {
        // Several writes can have this timestamp, so the search starts with the latest.
        let mut earlier =
            self.changes.iter().rev().map(|change| change.version).skip_while(|version| *version != value);
        earlier.any(|version| {
            version.kind == Kind::Deletion && version > value && witness.watermark_us >= version.stamp_us
        })
    }

    /// Whether `value` replaces an older one that was written after the deletion, or has returned as a former member's.
    /// A key with an older value shows no sign of the purge, so a late copy counts as new.
    fn beats_older_value(&self, witness: &Witness<'_>, value: Version) -> bool {
        let Some(replaced) = self.shown[witness.seat].stamp_us.map(Version::of_write) else { return false };
        if replaced > value || witness.watermark_us < value.stamp_us {
            return false;
        }

        let since_value = self.changes.iter().map(|change| change.version).skip_while(|version| *version != value);
        let mut since_deletion = since_value.skip_while(|version| version.kind != Kind::Deletion || *version < value);
        let has_returned =
            |write: &Change| write.version == replaced && write.causes.contains(&Limit::WriteOfFormerMember);
        since_deletion.any(|version| version == replaced) || self.writes().any(has_returned)
    }

    /// Whether `value` exists only in the message of a dead process that has just delivered it, after the purge of its
    /// deletion. The keyspace ignores a write at or below its watermark only if it has marked the dot.
    fn is_unknown_write_after_purge(&self, witness: &Witness<'_>, value: Version) -> bool {
        let is_known = |write: &Change| {
            let is_on_disk = write.origin.is_on_disk && !write.is_orphaned;
            is_on_disk || write.is_marked_by.contains(&true)
        };
        let is_shown = self.shown.iter().any(|shown| shown.stamp_us == Some(value.stamp_us));
        let exists_elsewhere = is_shown || self.writes().filter(|write| write.version == value).any(is_known);
        let follows_purge = self.deletions_of(value).any(|deletion| witness.watermark_us >= deletion.version.stamp_us);

        self.data == Data::Keys && witness.source == Some(Source::DeadProcess) && follows_purge && !exists_elsewhere
    }

    /// Records which changes a process has marked. Call this after the reading, which needs the earlier marks.
    pub(in crate::deletion) fn record_marks(&mut self, witness: &Witness<'_>) {
        for change in self.changes.iter_mut().filter(|change| !change.is_marked_by[witness.seat]) {
            change.is_marked_by[witness.seat] = witness.has_marked(change);
        }
    }

    /// Records which changes an exiting process had marked, and which values it had replaced by newer ones.
    pub(super) fn record_lost_changes(&mut self, witness: &Witness<'_>) {
        let newest = self.shown[witness.seat].newest;

        for position in 0..self.changes.len() {
            let change = &self.changes[position];
            if !witness.has_marked(change) {
                continue;
            }

            // A write that is far beyond a gap is shown without being marked.
            let is_here = |successor: &Change| {
                witness.has_marked(successor)
                    || (successor.version > change.version && newest == Some(successor.version))
            };
            let is_replaced = change.version.kind == Kind::Write && self.successors(change).any(is_here);

            let change = &mut self.changes[position];
            change.lost_by.insert(witness.seat);
            change.causes.extend(is_replaced.then_some(Limit::NewerWriteLost));
        }
    }

    /// Records that the members may purge without the newcomer's writes so far.
    pub(in crate::deletion) fn record_forgotten_newcomer(&mut self, newcomer: usize) {
        for change in self.changes.iter_mut().filter(|change| change.origin.author == newcomer) {
            change.causes.insert(Limit::ForgottenNewcomer);
        }
    }

    /// Records the deletions that a process has purged, although a running node that is not among its members has not
    /// received them. `stored_us` is the timestamp of the value or tombstone that the process has.
    pub(in crate::deletion) fn record_purges_without(
        &mut self,
        witness: &Witness<'_>,
        stored_us: Option<u64>,
        outsider_mark_of: &dyn Fn(Origin) -> Mark,
    ) {
        // A purge behind a gap clears the mark.
        let has_had =
            |change: &Change| witness.has_marked(change) || self.shown[witness.seat].newest == Some(change.version);
        let is_purged_early = |change: &&Change| {
            change.version.kind == Kind::Deletion
                && stored_us < Some(change.version.stamp_us)
                && has_had(change)
                && outsider_mark_of(change.origin) == Mark::Missing
        };
        let Some(deletion) = self.changes.iter().filter(is_purged_early).max_by_key(|change| change.version) else {
            return;
        };
        let (deletion, is_marked) = (deletion.version, witness.has_marked(deletion));

        for change in self.changes.iter_mut().filter(|change| change.version < deletion) {
            // The process deletes a value again if it has applied it before, and has not purged behind a gap.
            let limit = if is_marked && witness.has_marked(change) {
                Limit::StaleFormerMember
            } else {
                Limit::WriteOfFormerMember
            };
            change.causes.insert(limit);
        }
    }

    /// Records the deletions that a process has marked and does not store, before all members have agreed on them. It has
    /// evicted their tombstones, or received skips from a node that has.
    pub(in crate::deletion) fn record_evictions(
        &mut self,
        witness: &Witness<'_>,
        is_settled: bool,
        stores: &dyn Fn(Origin) -> bool,
    ) {
        if is_settled {
            for change in &mut self.changes {
                change.is_agreed |= (witness.mark_of)(change.origin) == Mark::InFrontier;
            }
            return;
        }

        let is_evicted = |deletion: &&Change| {
            // An eviction behind a gap clears the mark.
            let has_had = witness.has_marked(deletion) || self.shown[witness.seat].newest == Some(deletion.version);
            let is_stored = self.changes.iter().any(|other| other.version >= deletion.version && stores(other.origin));
            let is_gone = has_had && !is_stored && witness.watermark_us >= deletion.version.stamp_us;
            deletion.version.kind == Kind::Deletion && !deletion.is_agreed && is_gone
        };
        let Some(deletion) = self.changes.iter().filter(is_evicted).map(|change| change.version).max() else { return };

        let shown_us = self.shown[witness.seat].stamp_us;
        let is_unshown = |write: &&mut Change| write.version < deletion && shown_us != Some(write.version.stamp_us);
        for write in self.changes.iter_mut().filter(is_unshown) {
            // The process deletes a value again if it has applied it before. One that it stores has only just arrived.
            let has_applied = witness.has_marked(write) && !stores(write.origin);
            write.causes.insert(if has_applied { Limit::MissedEviction } else { Limit::UnseenWriteAfterEviction });
        }
    }

    /// Records the values whose evicted deletion no other process knows of, when the one in `seat` exits.
    pub(super) fn record_lost_evictions(&mut self, seat: usize) {
        let shown = self.shown;
        for write in self.changes.iter_mut().filter(|change| change.causes.contains(&Limit::MissedEviction)) {
            let knows = |other: usize| shown[other].stamp_us.is_none() && shown[other].newest > Some(write.version);
            if !(0..shown.len()).any(|other| other != seat && knows(other)) {
                write.causes.insert(Limit::EvictedDeletionLost);
            }
        }
    }

    /// The limits by which the process in `seat` can show `value` in spite of a newer change.
    pub(super) fn causes_of_return(
        &self,
        seat: usize,
        value: Version,
        circumstances: Circumstances,
    ) -> BTreeSet<Limit> {
        if !self.deletions_of(value).any(|deletion| circumstances.has_purged(deletion.version)) {
            return BTreeSet::new();
        }

        let writes = self.writes().filter(|write| write.version == value);
        let mut limits: BTreeSet<Limit> = writes.flat_map(Change::causes_of_return).collect();

        let is_from_old_disk = self.shown_before_restart[seat] > Some(value);
        limits.extend(is_from_old_disk.then_some(Limit::UnsavedDeletion));

        limits.retain(|limit| limit.exists_in(circumstances.protocol));
        limits
    }

    /// Whether `value` is an entry of an element that an addition may have removed. That takes two other epochs, because
    /// an addition keeps the newest of the old entries.
    fn is_replaced_entry(&self, value: Version) -> bool {
        let epoch_of = |write: &Change| (write.origin.author, write.origin.epoch);
        let has_two_later_epochs = |write: &Change| {
            let later: BTreeSet<_> = self.successors(write).map(epoch_of).filter(|it| *it != epoch_of(write)).collect();
            later.len() >= 2
        };
        self.data == Data::Elements && self.writes().filter(|write| write.version == value).any(has_two_later_epochs)
    }

    /// The limits by which `value` can be missing although nobody has deleted it.
    pub(super) fn causes_of_loss(&self, value: Version, circumstances: Circumstances) -> BTreeSet<Limit> {
        let mut limits = self.causes_of_loss_after_skip(value, circumstances);
        limits.extend(self.is_replaced_entry(value).then_some(Limit::LaterEntriesOnTheirWay));
        limits.retain(|limit| limit.exists_in(circumstances.protocol));
        limits
    }

    /// A node has a skip for `value`, and takes it for deleted because it lies at or below the watermark.
    fn causes_of_loss_after_skip(&self, value: Version, circumstances: Circumstances) -> BTreeSet<Limit> {
        if !circumstances.has_purged(value) {
            return BTreeSet::new();
        }

        let writes = || self.writes().filter(|write| write.version == value);
        let has_lost_successor = |write: &Change| {
            write.causes.contains(&Limit::NewerWriteLost) && self.successors(write).any(|newer| newer.is_orphaned)
        };
        let limits = [
            writes().any(has_lost_successor).then_some(Limit::NewerWriteLost),
            (self.data == Data::Keys && writes().count() > 1).then_some(Limit::TiedWrites),
            self.is_overwritten(value).then_some(Limit::NewerWriteOnItsWay),
        ];
        limits.into_iter().flatten().collect()
    }
}
