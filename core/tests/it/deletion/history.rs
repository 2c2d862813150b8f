//! The changes of one key or element, what each node has shown of them, and the verdict.
//!
//! A change is *kept* if it cannot have been lost with a node: a process that is still running has shown it, or its
//! author has it on a disk. In the end, every node must show the newest kept change or a newer one, and no process may
//! go backwards before that. `limits.rs` recognizes the exceptions that the manual documents.
//!
//! A *dot* names a change by its author, epoch and sequence number. A node *marks* a dot by recording it in its version
//! vector. The marked dots of an epoch up to the first gap are its *frontier*.

mod limits;
mod near_misses;

use std::collections::BTreeSet;

pub(super) use limits::{Circumstances, Limit, Span};

use super::plan::Data;

/// The maximum number of nodes in a run.
pub(super) const SEATS_MAX: usize = 6;

/// A deletion wins over a write with the same timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Write,
    Deletion,
}

/// Orders the changes of an item as the nodes do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    pub(super) stamp_us: u64,
    pub(super) kind: Kind,
}

impl Version {
    fn of_write(stamp_us: u64) -> Self {
        Self { stamp_us, kind: Kind::Write }
    }
}

/// Where a change was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Origin {
    pub(super) author: usize,
    pub(super) epoch: u64,
    pub(super) seq: u64,
    pub(super) is_on_disk: bool,
}

#[derive(Clone, Debug)]
struct Change {
    version: Version,
    origin: Origin,
    /// Whether the author has lost its data since.
    is_orphaned: bool,
    /// For each seat, whether its running process had marked this change before its latest input. The plain map omits
    /// this.
    is_marked_by: [bool; SEATS_MAX],
    /// The seats in which a process has exited after it had marked this change.
    lost_by: BTreeSet<usize>,
    /// Whether all members have agreed on a state that includes this change.
    is_agreed: bool,
    /// The limits whose causes this write has met.
    causes: BTreeSet<Limit>,
}

/// What a process knows of a dot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mark {
    Missing,
    BehindGap,
    InFrontier,
}

/// The sender of a process's latest input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    DeadProcess,
    LivePeer { seat: usize },
}

/// The inner state of a process that is being read.
#[derive(Clone, Copy)]
pub(super) struct Witness<'a> {
    pub(super) seat: usize,
    /// Its watermark before the latest input.
    pub(super) watermark_us: u64,
    /// Whether the process has joined a running cluster without data.
    pub(super) has_started_empty: bool,
    /// `None` unless its latest input was a message.
    pub(super) source: Option<Source>,
    pub(super) mark_of: &'a dyn Fn(Origin) -> Mark,
}

impl<'a> Witness<'a> {
    /// A witness for the records that do not depend on where a value came from.
    pub(super) fn without_input(seat: usize, watermark_us: u64, mark_of: &'a dyn Fn(Origin) -> Mark) -> Self {
        Self { seat, watermark_us, has_started_empty: false, source: None, mark_of }
    }

    fn has_marked(&self, change: &Change) -> bool {
        (self.mark_of)(change.origin) != Mark::Missing
    }
}

/// What one process has shown of an item.
#[derive(Clone, Copy, Debug, Default)]
struct Shown {
    /// The timestamp of the value that it shows now.
    stamp_us: Option<u64>,
    /// The timestamp of the value that it has stopped showing, until a deletion explains that.
    missing_us: Option<u64>,
    newest: Option<Version>,
}

/// How a new reading relates to the earlier ones of the same process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Consistent,
    /// An older value, a deleted one, or no value although nobody has deleted it.
    Backwards,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Finding {
    Limit(Limit),
    Failure(String),
}

/// A key, or an element of the set.
#[derive(Debug)]
pub(super) struct Item {
    data: Data,
    /// In the order in which they were made.
    changes: Vec<Change>,
    shown: [Shown; SEATS_MAX],
    /// The newest change that an earlier process in each seat has shown.
    shown_before_restart: [Option<Version>; SEATS_MAX],
}

impl Item {
    pub(super) fn new(data: Data) -> Self {
        Self { data, changes: Vec::new(), shown: Default::default(), shown_before_restart: Default::default() }
    }

    /// Records a change that its author has acknowledged.
    pub(super) fn record_change(&mut self, version: Version, origin: Origin) {
        let (is_marked_by, lost_by, causes) = Default::default();
        self.changes.push(Change {
            version,
            origin,
            is_orphaned: false,
            is_marked_by,
            lost_by,
            is_agreed: false,
            causes,
        });

        let shown = &mut self.shown[origin.author];
        shown.newest = shown.newest.max(Some(version));
    }

    /// Records that a process shows the value with this timestamp, or none.
    pub(super) fn record_reading(
        &mut self,
        witness: &Witness<'_>,
        stamp_us: Option<u64>,
        circumstances: Circumstances,
    ) -> Reading {
        let before = self.shown[witness.seat];
        let Some(stamp_us) = stamp_us else { return self.record_absence(witness) };
        if before.stamp_us == Some(stamp_us) {
            return Reading::Consistent;
        }

        let version = Version::of_write(stamp_us);
        self.record_arrival(witness, version, circumstances);
        let newest = before.newest.max(Some(version));
        self.shown[witness.seat] = Shown { stamp_us: Some(stamp_us), missing_us: None, newest };

        if Some(version) < before.newest { Reading::Backwards } else { Reading::Consistent }
    }

    /// A missing value has no timestamp. This assumes the oldest deletion that explains its absence, because a later
    /// one would count as kept although it may never have arrived.
    fn record_absence(&mut self, witness: &Witness<'_>) -> Reading {
        let before = self.shown[witness.seat];
        let Some(missing_us) = before.stamp_us.or(before.missing_us) else { return Reading::Consistent };
        let value = Version::of_write(missing_us);

        let required_mark = self.mark_that_proves_deletion(value);
        let received = self.deletions_of(value).filter(|deletion| (witness.mark_of)(deletion.origin) >= required_mark);
        let deletion = received.map(|deletion| deletion.version).min();
        let missing_us = deletion.is_none().then_some(missing_us);
        self.shown[witness.seat] = Shown { stamp_us: None, missing_us, newest: before.newest.max(deletion) };

        let has_just_vanished = before.stamp_us.is_some();
        if has_just_vanished && !self.has_deletion_of(value) { Reading::Backwards } else { Reading::Consistent }
    }

    /// What a process must know of a deletion before the absence of `value` counts as that deletion.
    fn mark_that_proves_deletion(&self, value: Version) -> Mark {
        let first = self.changes[0].origin;
        let is_from_first_epoch =
            |write: &Change| (write.origin.author, write.origin.epoch) == (first.author, first.epoch);

        if self.data == Data::Elements && !self.writes().all(is_from_first_epoch) {
            // An element has an entry for each epoch that added it, and their tombstones can arrive separately.
            Mark::InFrontier
        } else if self.is_overwritten(value) {
            // An overwritten value can also be missing until its successor arrives.
            Mark::BehindGap
        } else {
            Mark::Missing
        }
    }

    /// Even with a disk, a node may not have saved the changes of its peers yet.
    pub(super) fn record_exit(&mut self, witness: &Witness<'_>) {
        let seat = witness.seat;
        self.record_lost_changes(witness);
        self.record_lost_evictions(seat);
        for change in &mut self.changes {
            change.is_marked_by[seat] = false;
        }

        self.shown_before_restart[seat] = self.shown_before_restart[seat].max(self.shown[seat].newest);
        self.shown[seat] = Shown::default();
    }

    pub(super) fn record_data_loss(&mut self, seat: usize) {
        self.shown_before_restart[seat] = None;
        for change in self.changes.iter_mut().filter(|change| change.origin.author == seat) {
            change.is_orphaned = true;
        }
    }

    pub(super) fn is_shown_by(&self, seat: usize) -> bool {
        self.shown[seat].stamp_us.is_some()
    }

    /// Whether a process that shows the item has certainly received all of its writes.
    pub(super) fn is_fully_seen_by(&self, seat: usize) -> bool {
        self.changes.len() == 1 || self.changes.iter().all(|change| change.origin.author == seat && !change.is_orphaned)
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.changes.iter().any(|change| change.version.kind == Kind::Deletion)
    }

    /// How many keys the item takes at most, once all of its changes have arrived.
    pub(super) fn keys(&self) -> usize {
        let writers = || self.writes().map(|write| (write.origin.author, write.origin.epoch));
        match (self.changes.last().unwrap().version.kind, self.data) {
            (Kind::Deletion, _) => 0,
            (Kind::Write, Data::Keys) => 1,
            (Kind::Write, Data::Elements) => writers().collect::<BTreeSet<_>>().len(),
        }
    }

    pub(super) fn latest_author(&self) -> usize {
        self.changes.last().unwrap().origin.author
    }

    fn writes(&self) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter(|change| change.version.kind == Kind::Write)
    }

    /// The deletions that are at least as new as `version`.
    fn deletions_of(&self, version: Version) -> impl Iterator<Item = &Change> {
        self.changes.iter().filter(move |change| change.version.kind == Kind::Deletion && change.version >= version)
    }

    fn has_deletion_of(&self, version: Version) -> bool {
        self.deletions_of(version).next().is_some()
    }

    /// The other writes that replace `write`. Clients cannot tell the additions of an element apart.
    fn successors<'a>(&'a self, write: &'a Change) -> impl Iterator<Item = &'a Change> {
        self.writes().filter(move |other| other.origin != write.origin && other.version >= write.version)
    }

    fn is_overwritten(&self, value: Version) -> bool {
        self.writes().any(|write| write.version == value && self.successors(write).next().is_some())
    }

    fn newest_kept(&self) -> Option<Version> {
        let shown = self.shown.iter().filter_map(|shown| shown.newest);
        let on_disk = self.changes.iter().filter(|change| change.origin.is_on_disk && !change.is_orphaned);
        shown.chain(on_disk.map(|change| change.version)).max()
    }

    /// Whether the process in `seat` shows a value that a kept deletion has removed.
    pub(super) fn shows_deleted_value(&self, seat: usize) -> bool {
        let is_kept_deletion = self.newest_kept().is_some_and(|kept| kept.kind == Kind::Deletion);
        is_kept_deletion && self.is_shown_by(seat) && !self.is_right_on(seat)
    }

    /// Whether the process in `seat` shows the newest kept change, or a newer one.
    pub(super) fn is_right_on(&self, seat: usize) -> bool {
        let Some(kept) = self.newest_kept() else { return true };
        match self.shown[seat].stamp_us {
            Some(stamp_us) => Version::of_write(stamp_us) >= kept,
            None => self.has_deletion_of(kept),
        }
    }

    /// Finds the documented cause of a wrong result in `seat` that has lasted for `span`, or else reports a failure.
    pub(super) fn judge(&self, seat: usize, span: Span, circumstances: Circumstances) -> Finding {
        let Shown { stamp_us, missing_us, .. } = self.shown[seat];
        let kept = self.newest_kept();
        let lost = if span == Span::Brief { missing_us.map(Version::of_write) } else { kept };

        let limits = match stamp_us {
            Some(stamp_us) => self.causes_of_return(seat, Version::of_write(stamp_us), circumstances),
            None => lost.map_or_default(|lost| self.causes_of_loss(lost, circumstances)),
        };
        if let Some(limit) = limits.into_iter().find(|limit| limit.span() >= span) {
            return Finding::Limit(limit);
        }

        let failure = match span {
            Span::Brief => "a node goes backwards",
            Span::UntilPause => "a deletion does not spread while writes go on",
            Span::Permanent => "the final state is wrong",
        };
        let changes = &self.changes;
        Finding::Failure(format!("{failure}: n{seat} shows {stamp_us:?} instead of {kept:?}, after {changes:?}"))
    }
}
