//! Recognizes the documented limits by their causes.

use std::rc::Rc;

use rumormill_core::data_type::Application;

use super::{Before, Flight, World};
use crate::explore::contents::{Kind, Write};
use crate::explore::hash;
use crate::explore::limit::Limit;

/// How a value has reached a node.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Message(&'a Flight),
    /// The node has written the value itself, and it was waiting for the disk.
    OwnDisk,
}

impl<S: Application> World<S> {
    /// Marks the values that a node has just deleted without having applied them.
    pub(super) fn note_deletion(&mut self, at: usize, deleted_us: u64, before: &Before) {
        for write in Rc::make_mut(&mut self.writes) {
            let is_deleted = write.kind == Kind::Store && write.stamp_us <= deleted_us;
            let is_own = write.is_in_row(at, self.snapshots[at].own.epoch);
            if is_deleted && !is_own && !before.contents.has_applied(write) {
                write.fate.is_deleted_unseen = true;
            }
        }
    }

    /// Records the deletions that a node had before it crashed. Its peers may count on that.
    pub(super) fn note_lost_deletions(&mut self, at: usize, before: &Before) {
        for position in 0..self.writes.len() {
            let write = &self.writes[position];
            let is_lost = before.contents.has_applied(write) && !self.snapshots[at].contents.has_applied(write);
            if write.kind == Kind::Delete && is_lost {
                let fate = &mut Rc::make_mut(&mut self.writes)[position].fate;
                fate.lost_by.insert(at);
                fate.skipped_by.remove(at);
            }
        }
    }

    /// Records the replaced deletions that a message has brought into a node's frontier without their tombstones.
    pub(super) fn note_skips(&mut self, at: usize, source: Source<'_>, before: &Before) {
        let Source::Message(flight) = source else { return };

        for position in 0..self.writes.len() {
            let contents = &self.snapshots[at].contents;
            let write = &self.writes[position];
            let is_new =
                write.kind == Kind::Delete && contents.has_applied(write) && !before.contents.has_applied(write);

            // The tombstone may have arrived earlier, behind a gap, or may have been purged in this step.
            let is_skipped = is_new && !contents.has_tombstone_of(write) && !write.is_deletion_in(&flight.packet.line);
            if is_skipped && self.is_missing_successor(at, write) {
                Rc::make_mut(&mut self.writes)[position].fate.skipped_by.insert(at);
            }
        }
    }

    /// Whether a node has received only a skip for a deletion, and is still missing a value that has replaced it.
    pub(super) fn awaits_successor(&self, at: usize, deletion: &Write) -> bool {
        deletion.fate.skipped_by.contains(at) && self.is_missing_successor(at, deletion)
    }

    fn is_missing_successor(&self, at: usize, deletion: &Write) -> bool {
        let is_missing_successor = |later: &Write| {
            later.kind == Kind::Store && !deletion.deletes(later) && !self.snapshots[at].contents.has_applied(later)
        };
        self.writes.iter().any(is_missing_successor)
    }

    /// Marks the values that wait for a node's disk, although the node has already received their deletion.
    pub(super) fn note_staged_values(&mut self, at: usize) {
        for position in 0..self.writes.len() {
            let epoch = self.snapshots[at].own.epoch;
            let contents = &self.snapshots[at].contents;
            let value = &self.writes[position];
            let is_staged = value.kind == Kind::Store && value.is_in_row(at, epoch) && !contents.has_applied(value);
            let deletes_it = |write: &Write| write.deletes(value) && contents.has_applied(write);

            if is_staged && self.writes.iter().any(deletes_it) {
                Rc::make_mut(&mut self.writes)[position].fate.is_deleted_while_staged = true;
            }
        }
    }

    /// Marks the value that a node has recovered without the deletion that arrived during its disk write. The node has
    /// confirmed that deletion with a digest that did not show the value, so its peers may have purged it.
    pub(super) fn note_recovered_value(&mut self, at: usize) {
        let contents = &self.snapshots[at].contents;
        let has_escaped = |value: &Write| {
            value.node == at
                && value.fate.is_deleted_while_staged
                && contents.holds(value, &self.writes)
                && self.has_lost_deletion_of(value, at)
        };

        if let Some(position) = self.writes.iter().position(has_escaped) {
            Rc::make_mut(&mut self.writes)[position].fate.escape = Some(Limit::UnsavedDeletion);
        }
    }

    fn has_lost_deletion_of(&self, value: &Write, at: usize) -> bool {
        self.writes.iter().any(|write| write.stamp_us >= value.stamp_us && write.fate.lost_by.contains(at))
    }

    /// Marks the value that has become visible on a node, if a documented limit lets it escape a deletion.
    pub(super) fn note_arrival(&mut self, at: usize, source: Source<'_>, before: &Before) {
        let contents = &self.snapshots[at].contents;
        let has_arrived = |write: &Write| {
            write.kind == Kind::Store
                && contents.holds(write, &self.writes)
                && !before.contents.holds(write, &self.writes)
        };
        let Some(position) = self.writes.iter().position(has_arrived) else { return };

        let value = &self.writes[position];
        let limit = if self.meets_dead_sender(value, at, source, before) {
            Limit::DeadSender
        } else if self.meets_removed_sender(value, at, source, before) {
            Limit::RemovedSender
        } else if self.beats_surviving_write(position, before) {
            Limit::LateCopy
        } else if self.writes.iter().any(|write| write.deletes(value) && self.awaits_successor(at, write)) {
            Limit::SkippedDeletion
        } else {
            return;
        };

        let fate = &mut Rc::make_mut(&mut self.writes)[position].fate;
        if limit == Limit::SkippedDeletion {
            fate.is_shown_after_skip = true;
        } else {
            fate.escape = Some(limit);
        }
    }

    /// Whether a dead process has sent a value to a node that lost its deletion in a crash. Once that node has learned
    /// the watermark, it must drop such a message.
    fn meets_dead_sender(&self, value: &Write, at: usize, source: Source<'_>, before: &Before) -> bool {
        let is_from_dead_process = matches!(source, Source::Message(flight) if flight.is_from_dead_process);
        is_from_dead_process && before.watermark_us < value.stamp_us && self.has_lost_deletion_of(value, at)
    }

    /// Whether a value comes from a removed or departed node after the purge of its deletion. A removal or departure
    /// covers only the incarnations that its author knew, and any other one makes the node a member again. Even then, a
    /// value that the deleting node had applied must stay deleted.
    fn meets_removed_sender(&self, value: &Write, at: usize, source: Source<'_>, before: &Before) -> bool {
        let sender = match source {
            Source::Message(flight) => usize::from(flight.packet.from),
            Source::OwnDisk => at,
        };
        let is_removal_undone =
            self.removed.union(self.leaving).contains(sender) && self.snapshots[at].members.contains(sender);

        is_removal_undone && before.watermark_us >= value.stamp_us && value.fate.is_deleted_unseen
    }

    /// Whether the value at `position` has replaced a write that was made after the value's deletion, but with an
    /// older timestamp, or one that a removed node has brought back. A key with an older value shows no sign of the
    /// purge, so a late copy counts as new.
    fn beats_surviving_write(&self, position: usize, before: &Before) -> bool {
        let value = &self.writes[position];
        let mut since_deletion = self.writes[position..].iter().skip_while(|write| !write.deletes(value));

        let was_stored = |write: &Write| write.kind == Kind::Store && before.contents.holds(write, &self.writes);
        let mut brought_back = self.writes.iter().filter(|write| write.fate.escape == Some(Limit::RemovedSender));
        let replaces_survivor = since_deletion.any(was_stored) || brought_back.any(was_stored);
        before.watermark_us >= value.stamp_us && replaces_survivor
    }

    /// The limit by which a live node stores a deleted value, or has shown one for a while, if any.
    pub(in crate::explore) fn met_limit(&self) -> Option<Limit> {
        let is_stored = |write: &Write| self.live_nodes().any(|(_, node)| node.contents.holds(write, &self.writes));
        let escape = self.writes.iter().find_map(|write| write.fate.escape.filter(|_| is_stored(write)));

        let was_shown = self.writes.iter().any(|write| write.fate.is_shown_after_skip);
        escape.or(was_shown.then_some(Limit::SkippedDeletion))
    }

    /// A hash of the fates of all writes. They depend on the order of steps at different nodes, which no node's history
    /// shows.
    pub(super) fn fates_key(&self) -> u128 {
        let marked = self.writes.iter().filter(|write| write.fate.word() != 0);
        let parts = marked.map(|write| hash::part(hash::word(write.number.into(), write.fate.word()), 98));
        parts.fold(0, u128::wrapping_add)
    }
}
