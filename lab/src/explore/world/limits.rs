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
                Rc::make_mut(&mut self.writes)[position].fate.lost_by.insert(at);
            }
        }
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
        } else {
            return;
        };
        Rc::make_mut(&mut self.writes)[position].fate.escape = Some(limit);
    }

    /// Whether a dead process has sent a value to a node that lost its deletion in a crash. Once that node has learned
    /// the watermark, it must drop such a message.
    fn meets_dead_sender(&self, value: &Write, at: usize, source: Source<'_>, before: &Before) -> bool {
        let is_from_dead_process = matches!(source, Source::Message(flight) if flight.is_from_dead_process);
        let is_lost_deletion = |write: &Write| write.stamp_us >= value.stamp_us && write.fate.lost_by.contains(at);

        is_from_dead_process && before.watermark_us < value.stamp_us && self.writes.iter().any(is_lost_deletion)
    }

    /// Whether a value comes from a removed node after the purge of its deletion. A removal covers only the incarnations
    /// that its author knew, and any other one makes the node a member again. Even then, a value that the deleting node
    /// had applied must stay deleted.
    fn meets_removed_sender(&self, value: &Write, at: usize, source: Source<'_>, before: &Before) -> bool {
        let sender = match source {
            Source::Message(flight) => usize::from(flight.packet.from),
            Source::OwnDisk => at,
        };
        let is_removal_undone = self.removed.contains(sender) && self.snapshots[at].members.contains(sender);

        is_removal_undone && before.watermark_us >= value.stamp_us && value.fate.is_deleted_unseen
    }

    /// The limit by which a live node stores a deleted value, if any.
    pub(in crate::explore) fn met_limit(&self) -> Option<Limit> {
        let is_stored = |write: &Write| self.live_nodes().any(|(_, node)| node.contents.holds(write, &self.writes));
        self.writes.iter().find_map(|write| write.fate.escape.filter(|_| is_stored(write)))
    }

    /// A hash of the fates of all writes. They depend on the order of steps at different nodes, which no node's history
    /// shows.
    pub(super) fn fates_key(&self) -> u128 {
        let marked = self.writes.iter().filter(|write| write.fate.word() != 0);
        let parts = marked.map(|write| hash::part(hash::word(write.number.into(), write.fate.word()), 98));
        parts.fold(0, u128::wrapping_add)
    }
}
