//! The changes of one key or element, what each node has shown of them, and the verdict.
//!
//! A change is *kept* if it cannot have been lost with a node: a process that is still running has shown it, or its
//! author has it on a disk. In the end, every node must show the newest kept change or a newer one.
//!
//! The documented limits use three terms of the core. A *dot* names a change by its author, epoch and sequence number.
//! A node *marks* a dot by recording it in its version vector. A *hole* is a dot whose entry a node has dropped or
//! skipped without knowing that it is dead; the node asks the other members about it.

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

/// Where a change was made.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) author: usize,
    pub(super) epoch: u64,
    pub(super) seq: u64,
    pub(super) is_on_disk: bool,
}

#[derive(Clone, Copy, Debug)]
struct Change {
    version: Version,
    origin: Origin,
    /// Whether the author has lost its data since.
    is_orphaned: bool,
}

/// What one process has shown of an item.
#[derive(Clone, Copy, Debug, Default)]
struct Shown {
    /// The timestamp of the value that it shows now.
    stamp_us: Option<u64>,
    newest: Option<Version>,
}

/// How a new reading relates to the earlier ones of the same process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    Unchanged,
    Newer,
    /// An older value, a deleted one, or no value although nobody has deleted it.
    Backwards,
}

/// The cases that `docs/internals/level-0.md` lists, as far as the faults of the search can cause them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Limit {
    LateMessageOfDeadProcess,
    NewerWriteLost,
    ForgottenNewcomer,
    SlowClock,
    DeletionBeyondWindow,
    /// This one ends when the writes pause.
    UnsavedDeletion,
}

#[derive(Debug)]
pub(super) enum Finding {
    /// A node went backwards, and recovered.
    Brief,
    Limit(Limit),
    Failure(String),
}

/// What the limits depend on, apart from the history of the item.
#[derive(Clone, Copy)]
pub(super) struct Circumstances {
    pub(super) level: u8,
    /// The seat of a newcomer, if a member that knew it has lost its data before all others knew it too.
    pub(super) forgotten_newcomer: Option<usize>,
    /// Whether any node has marked the dot of the newest kept change, and can therefore pass it on.
    pub(super) is_marked: bool,
}

/// A key, or an element of the set.
#[derive(Debug, Default)]
pub(super) struct Item {
    /// In the order in which they were made.
    changes: Vec<Change>,
    shown: [Shown; SEATS_MAX],
    /// The newest change that an earlier process in each seat has shown.
    shown_before_restart: [Option<Version>; SEATS_MAX],
    has_gone_backwards: bool,
    /// The writes that a process has received from a dead one, after it had started without data.
    late_stamps_us: Vec<u64>,
    /// Whether a deletion has reached a node too far beyond its frontier to be marked.
    has_deletion_beyond_window: bool,
}

impl Item {
    /// Records a change that its author has acknowledged.
    pub(super) fn record_change(&mut self, version: Version, origin: Origin) {
        self.changes.push(Change { version, origin, is_orphaned: false });

        let shown = &mut self.shown[origin.author];
        shown.newest = shown.newest.max(Some(version));
    }

    /// Records that the process in `seat` shows the value with this timestamp, or none.
    pub(super) fn record_reading(&mut self, seat: usize, stamp_us: Option<u64>) -> Reading {
        let before = self.shown[seat];
        let version = match (before.stamp_us, stamp_us) {
            _ if before.stamp_us == stamp_us => return Reading::Unchanged,
            (_, Some(stamp_us)) => Some(Version { stamp_us, kind: Kind::Write }),
            // A missing value has no timestamp. Assume the oldest deletion that explains its absence, because a later
            // one would count as kept although it may never have arrived.
            (deleted_us, None) => self.deletions().filter(|deletion| Some(deletion.stamp_us) >= deleted_us).min(),
        };
        self.shown[seat] = Shown { stamp_us, newest: before.newest.max(version) };

        // A missing value may stand for any later deletion too, so it goes backwards only if none explains it.
        let is_backwards = version.is_none() || (stamp_us.is_some() && version < before.newest);
        self.has_gone_backwards |= is_backwards;
        if is_backwards { Reading::Backwards } else { Reading::Newer }
    }

    pub(super) fn record_late_write(&mut self, stamp_us: u64) {
        self.late_stamps_us.push(stamp_us);
    }

    pub(super) fn record_deletion_beyond_window(&mut self) {
        self.has_deletion_beyond_window = true;
    }

    /// Even with a disk, a node may not have saved the changes of its peers yet.
    pub(super) fn record_exit(&mut self, seat: usize) {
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
        self.deletions().next().is_some()
    }

    pub(super) fn latest_author(&self) -> usize {
        self.changes.last().unwrap().origin.author
    }

    fn deletions(&self) -> impl Iterator<Item = Version> {
        self.changes.iter().map(|change| change.version).filter(|version| version.kind == Kind::Deletion)
    }

    fn newest_kept(&self) -> Option<Version> {
        let shown = self.shown.iter().filter_map(|shown| shown.newest);
        let on_disk = self.changes.iter().filter(|change| change.origin.is_on_disk && !change.is_orphaned);
        shown.chain(on_disk.map(|change| change.version)).max()
    }

    pub(super) fn origin_of_newest_kept(&self) -> Option<Origin> {
        let position = self.position(self.newest_kept()?)?;
        Some(self.changes[position].origin)
    }

    /// Whether the process in `seat` shows a value that a kept deletion has removed.
    pub(super) fn shows_deleted_value(&self, seat: usize) -> bool {
        let is_kept_deletion = self.newest_kept().is_some_and(|kept| kept.kind == Kind::Deletion);
        is_kept_deletion && self.is_shown_by(seat) && !self.is_right_on(seat)
    }

    fn is_right_on(&self, seat: usize) -> bool {
        let Some(kept) = self.newest_kept() else { return true };
        let Some(stamp_us) = self.shown[seat].stamp_us else {
            return self.deletions().any(|deletion| deletion >= kept);
        };

        // A write from a slow clock has an old timestamp, but stays if the newer entries were purged before it.
        let shown = Version { stamp_us, kind: Kind::Write };
        shown >= kept || self.position(shown) > self.position(kept)
    }

    fn position(&self, version: Version) -> Option<usize> {
        self.changes.iter().position(|change| change.version == version)
    }

    /// Judges a deleted value that the process in `seat` still shows after a long time of constant writes.
    pub(super) fn judge_under_load(&self, seat: usize, circumstances: Circumstances) -> Finding {
        let shown = self.shown[seat].stamp_us.map(|stamp_us| Version { stamp_us, kind: Kind::Write });
        let is_from_old_disk = self.shown_before_restart[seat] > shown;
        if circumstances.level == 0 && is_from_old_disk {
            return Finding::Limit(Limit::UnsavedDeletion);
        }

        self.explain(seat, circumstances, "a deletion does not spread while writes go on")
    }

    /// Judges what the process in `seat` shows once the cluster is silent.
    pub(super) fn judge_at_end(&self, seat: usize, circumstances: Circumstances) -> Option<Finding> {
        if self.is_right_on(seat) {
            return self.has_gone_backwards.then_some(Finding::Brief);
        }

        Some(self.explain(seat, circumstances, "the final state is wrong"))
    }

    /// Finds the documented cause of a wrong result, or else reports it as `failure`.
    fn explain(&self, seat: usize, circumstances: Circumstances, failure: &str) -> Finding {
        let stamp_us = self.shown[seat].stamp_us;
        let limit = match stamp_us {
            Some(stamp_us) => self.cause_of_return(stamp_us, circumstances),
            None => self.cause_of_loss(circumstances),
        };
        let kept = self.newest_kept();
        let story = || format!("{failure}: n{seat} shows {stamp_us:?} instead of {kept:?}, after {:?}", self.changes);
        limit.map_or_else(|| Finding::Failure(story()), Finding::Limit)
    }

    /// The documented cause for which the write with this timestamp has outlived a newer change.
    fn cause_of_return(&self, stamp_us: u64, circumstances: Circumstances) -> Option<Limit> {
        if circumstances.level > 0 {
            return None;
        }
        let position = self.position(Version { stamp_us, kind: Kind::Write })?;
        let is_from_slow_clock = |later: &Change| later.version.stamp_us < stamp_us;

        if self.late_stamps_us.contains(&stamp_us) {
            Some(Limit::LateMessageOfDeadProcess)
        } else if circumstances.forgotten_newcomer == Some(self.changes[position].origin.author) {
            Some(Limit::ForgottenNewcomer)
        } else if self.changes[position..].iter().any(is_from_slow_clock) {
            Some(Limit::SlowClock)
        } else if self.has_deletion_beyond_window && !circumstances.is_marked {
            Some(Limit::DeletionBeyondWindow)
        } else {
            None
        }
    }

    /// The documented cause for which a kept value is missing. Only level 2 has the holes that prevent it.
    fn cause_of_loss(&self, circumstances: Circumstances) -> Option<Limit> {
        let kept = self.newest_kept()?;
        let later_changes = &self.changes[self.position(kept)? + 1..];

        let is_lost_successor = |later: &Change| later.is_orphaned && later.version >= kept;
        let is_replaced = circumstances.level < 2 && later_changes.iter().any(is_lost_successor);
        is_replaced.then_some(Limit::NewerWriteLost)
    }
}
