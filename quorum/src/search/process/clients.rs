//! Passes the clients' requests through the gate, and records their outcomes.

use rumormill_core::ServiceApi as _;

use super::{Process, subject};
use crate::search::assertions::Subject;
use crate::search::history::{Outcome, REGISTERS, Write, WriteId, assignments, has_marker};
use crate::search::network::Frontiers;
use crate::search::outside::Outside;
use crate::{Pass, WriteKind};

/// One in this many commands reads all keys, and so does the first one of a term.
const READ_INTERVAL: u64 = 8;

/// What follows once a write is durable.
pub(super) enum Sequel {
    /// The voter has the reply already.
    Nothing,
    Hold(Pass),
    /// The reply needs no quorum.
    Reply,
}

/// A write that is not durable yet.
pub(super) struct Uncommitted {
    id: WriteId,
    sequel: Sequel,
}

impl Process {
    fn accepts_writes(&self) -> bool {
        !self.voter.is_refetching() && !self.voter.is_window_full(self.member())
    }

    fn note_write(&self, outside: &mut Outside, what: std::fmt::Arguments<'_>) {
        if outside.logs_writes {
            outside.note(self.seat, what);
        }
    }

    /// A Redis command. A node in mode `off` runs it without a term.
    pub(in crate::search) fn run_command(&mut self, outside: &mut Outside) {
        // The core always stages large commands.
        let is_large = outside.dice.one_in(8);
        self.run_sized_command(is_large, outside);
    }

    pub(in crate::search) fn run_small_command(&mut self, outside: &mut Outside) {
        self.run_sized_command(false, outside);
    }

    fn run_sized_command(&mut self, is_large: bool, outside: &mut Outside) {
        let now = self.now(outside);
        if !self.accepts_writes() {
            return;
        }
        let member = self.node.member_mut().unwrap();
        if let Err(refusal) = self.voter.admit_command(WriteKind::Data, member, now, || now.at) {
            return self.note_write(outside, format_args!("refuses a command: {refusal:?}"));
        }

        if !is_large {
            self.voter.overlap_syncs(member);
        }

        let term = self.voter.role.leader().and_then(|leader| Some(leader.line.as_ref()?.id));
        let is_first = std::mem::replace(&mut self.read_in, term) != term;
        let reads = term.is_some() && (is_first || outside.dice.one_in(READ_INTERVAL));
        let before = member.latest_change();
        let executed = outside.history.execute(self.seat, term, reads, member, now).ok();
        // No read names a marker.
        if let Some(id) = executed.filter(|_| !reads) {
            self.voter.note_written(before, assignments(id).into_iter().map(|(at, _)| REGISTERS[at]), member);
        }

        let mut sequel = Sequel::Reply;
        self.voter.end_batch(executed.is_some(), member, now.at, || {
            sequel = Sequel::Nothing;
            executed.unwrap()
        });

        let Some(id) = executed else { return };
        self.note_write(outside, format_args!("runs command {id}"));
        self.uncommitted.push_back(Uncommitted { id, sequel });
        if term.is_some() {
            let resumed_ago_us = self.resumed_us.map(|us| outside.now_us - us);
            let checked = outside.assertions.check_command(subject!(self, now), &outside.history, id, resumed_ago_us);
            outside.heed(self.seat, checked);
        }
    }

    /// A read of one register, or else of all keys, on a node that considers itself the primary.
    pub(in crate::search) fn run_read(&mut self, register: Option<usize>, outside: &mut Outside) {
        let now = self.now(outside);
        if let Err(refusal) = self.voter.admit_batch(now.at) {
            return self.note_write(outside, format_args!("refuses a read: {refusal:?}"));
        }
        // A blocked leader has the documented exception.
        if self.voter.role.leader().is_none_or(|leader| leader.is_blocked) {
            return;
        }

        let member = self.node.member_mut().unwrap();
        let Ok((id, shown)) = outside.history.read(self.seat, register, member, now) else { return };
        self.voter.note_read(register.map(|at| [REGISTERS[at]].into_iter()), member);
        let mut is_held = false;
        self.voter.end_batch(true, member, now.at, || {
            is_held = true;
            id
        });

        self.note_write(outside, format_args!("runs read {id}"));
        if !is_held {
            let checked = outside.assertions.check_read(subject!(self, now), &outside.history, shown);
            outside.heed(self.seat, checked);
            self.answer_read(id, outside);
        }
    }

    fn answer_read(&self, id: WriteId, outside: &mut Outside) {
        // A read of a change that a full disk has rolled back gets an error.
        let is_rolled_back = self.member().is_committed(&outside.history.writes[id].receipt).is_err();
        if !is_rolled_back && !self.voter.role.leader().is_some_and(|leader| leader.is_blocked) {
            self.note_write(outside, format_args!("answers read {id}"));
            outside.history.writes[id].outcome = Outcome::Read { is_answered: true };
        }
    }

    /// A write from the library.
    pub(in crate::search) fn run_write(&mut self, outside: &mut Outside) {
        let now = self.now(outside);
        if !self.accepts_writes() {
            return;
        }
        let Ok(pass) = self.voter.admit(WriteKind::Data, now.at) else {
            return self.note_write(outside, format_args!("refuses a write"));
        };

        if let Ok(id) = outside.history.execute(self.seat, None, false, self.node.member_mut().unwrap(), now) {
            self.note_write(outside, format_args!("runs write {id}"));
            self.uncommitted.push_back(Uncommitted { id, sequel: Sequel::Hold(pass) });
        }
    }

    pub(super) fn acknowledge_writes(&mut self, outside: &mut Outside) {
        while let Some(Uncommitted { id, .. }) = self.uncommitted.front() {
            let is_committed = self.member().is_committed(&outside.history.writes[*id].receipt);
            if is_committed == Ok(false) {
                return;
            }

            let Uncommitted { id, sequel } = self.uncommitted.pop_front().unwrap();
            if is_committed.is_err() {
                outside.history.writes[id].outcome = Outcome::Failed;
                continue;
            }
            match sequel {
                Sequel::Nothing => {}
                Sequel::Hold(pass) => {
                    if let Some(id) = self.voter.hold(pass, id) {
                        self.reply(id, outside);
                    }
                }
                Sequel::Reply => outside.history.writes[id].outcome = Outcome::AcknowledgedAlone,
            }
        }
    }

    pub(super) fn reply(&mut self, id: WriteId, outside: &mut Outside) {
        if matches!(outside.history.writes[id].outcome, Outcome::Read { .. }) {
            return self.answer_read(id, outside);
        }
        // When the voters are dissolved, a reply is released before its write is durable. The front end still waits.
        if let Some(uncommitted) = self.uncommitted.iter_mut().find(|uncommitted| uncommitted.id == id) {
            uncommitted.sequel = Sequel::Reply;
            return;
        }
        // The client of such a write has got an error.
        if outside.history.writes[id].outcome == Outcome::Failed {
            return;
        }

        let checked = outside.assertions.check_reply(subject!(self, self.now(outside)), &outside.history, id);
        outside.heed(self.seat, checked);
        self.note_write(outside, format_args!("acknowledges {id}"));

        let before = outside.history.writes.len();
        let write = &mut outside.history.writes[id];
        let is_confirmed = write.term.is_some() || self.voter.holds_replies();
        write.outcome = if is_confirmed { Outcome::Acknowledged { before } } else { Outcome::AcknowledgedAlone };
    }

    /// Call it when this node sends gossip without having a line.
    pub(super) fn note_carried(&self, outside: &mut Outside) {
        // The documented limit does not cover a node that has had a line since it was empty.
        if self.has_started_in_line && self.voter.record.voters.version() != u64::MAX {
            return;
        }

        let keys = self.member().keys(self.now(outside));
        for (id, write) in unanswered_commands(outside) {
            write.is_carried = write.is_carried || has_marker(&keys, id);
        }
    }

    /// Call it after gossip whose sender or receiver cannot know which changes are unconfirmed.
    pub(super) fn note_split(&self, senders: &Frontiers, outside: &mut Outside) {
        let keys = self.member().keys(self.now(outside));
        for (id, write) in unanswered_commands(outside) {
            let own = self.frontier(write.seat, write.receipt.epoch);
            let has_more = senders.get(&(write.seat, write.receipt.epoch)).is_some_and(|theirs| *theirs > own);
            write.is_split = write.is_split || (has_more && has_marker(&keys, id));
        }
    }
}

fn unanswered_commands(outside: &mut Outside) -> impl Iterator<Item = (WriteId, &mut Write)> {
    let writes = outside.history.writes.iter_mut().enumerate();
    writes.filter(|(_, write)| write.term.is_some() && write.outcome == Outcome::Unanswered)
}
