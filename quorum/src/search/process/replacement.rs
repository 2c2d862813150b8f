//! Discards a replica, and returns to the one that was set aside, as the replica task does.

use rumormill_core::Node;
use rumormill_core::storage::Heap;
use rumormill_sim::{Condition, Micros, Written};

use super::membership::CatchUp;
use super::{Process, build_core, subject};
use crate::search::assertions::Subject;
use crate::search::directory::Directory;
use crate::search::outside::{Milestone, Outside};
use crate::{Discard, Replacement};

impl Process {
    /// Returns whether the core has changed.
    pub(super) fn replace_if_due(&mut self, outside: &mut Outside) -> bool {
        if !self.voter.has_old_replica() {
            self.aside = None;
        }

        let condition = self.directory.as_ref().map_or(Condition::Works, Directory::condition);
        let is_busy = self.directory.as_mut().is_some_and(|it| it.log().is_busy()) || condition == Condition::Stands;
        let Some(replacement) = self.voter.due_replacement().filter(|_| !is_busy).cloned() else { return false };
        match replacement {
            Replacement::Discard(_) if self.is_disk_full || (self.is_disk_short && condition == Condition::Full) => {
                self.voter.postpone_discard();
                return false;
            }
            Replacement::Discard(discard) => self.discard(discard, outside),
            Replacement::Restore => {
                outside.milestones.push((Milestone::Restore, self.seat));
                self.restore(outside);
            }
        }

        self.logged.has_old_replica = self.voter.has_old_replica();
        outside.assertions.note_replacement(subject!(self, self.now(outside)));
        true
    }

    fn discard(&mut self, discard: Discard, outside: &mut Outside) {
        outside.note(self.seat, "sets its replica aside");
        outside.milestones.push((Milestone::Discard, self.seat));

        let now = self.now(outside);
        let mut members = (*self.replica.members).clone();
        members.insert(discard.source.clone());
        self.voter.note_discard(discard, self.node.member().unwrap(), now.at);

        if let Some(directory) = &mut self.directory {
            directory.start_next_log(&mut outside.dice);
        }
        let old = self.replace_core(None, CatchUp::after_join(outside.now_us), outside);
        if self.directory.is_none() {
            self.aside.get_or_insert(old);
        }

        // A node that is alone would ask to join, and the others would first remove it.
        for name in &members {
            self.member_mut().add_member(now, name).unwrap();
        }
        let Some(directory) = &mut self.directory else { return };
        let mut bytes = Vec::new();
        while let Some(batch) = self.node.poll_persist(now, &mut bytes).unwrap() {
            directory.log().write(outside.now_us, batch, &std::mem::take(&mut bytes));
            if directory.log().poll(Micros::MAX) != Some((batch.number, Written::Durable)) {
                self.is_disk_short = true;
                return self.restore(outside);
            }
            self.node.handle_persisted(now, batch.number);
        }
    }

    fn restore(&mut self, outside: &mut Outside) {
        outside.note(self.seat, "returns to its old replica");
        if let Some(directory) = &mut self.directory {
            directory.drop_next_log();
        }
        let aside = self.aside.take();
        self.replace_core(aside, CatchUp::after_start(outside.now_us), outside);
        self.voter.note_restore();
    }

    /// Puts `core` in place, or else one with the log in use. The writes that wait for the old core stay unanswered.
    fn replace_core(&mut self, core: Option<Node<Heap>>, catch_up: CatchUp, outside: &mut Outside) -> Node<Heap> {
        self.incarnation = self.incarnation.max(self.member().incarnation()) + 1;
        self.catch_up = catch_up;
        self.is_disk_full = false;
        self.accepted_early.clear();
        self.uncommitted.clear();
        self.readmissions.clear();

        let core = core.unwrap_or_else(|| build_core(self.seat, self.incarnation, self.directory.as_mut(), outside));
        std::mem::replace(&mut self.node, core)
    }
}
