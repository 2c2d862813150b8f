//! Where the requests of all front ends meet the gate of `rumormill-quorum`, which decides whether one may run and when
//! its reply may leave.
//!
//! The replica task takes both steps itself: here, and in `writes.rs`, `lines.rs` and `jobs.rs`. Only a job knows what its
//! commands do, so it calls [`JobContext::admit`] or [`JobContext::note_read`] for each.

use rumormill_core::Now;
use rumormill_quorum::{NoMajority, Pass, Refusal, WriteKind};
use tokio::sync::watch;

use super::Replica;
use super::command::{JobContext, Op, OpError, Read};
use super::edit::Edit;
use crate::quorum::Confirmed;

/// A write in the terms of its front end.
#[derive(Clone, Copy)]
pub(crate) enum Write<'a> {
    /// From HTTP or the library.
    Op(&'a Op),
    /// The type of a request line.
    Line(&'a str),
    /// The name of a Redis command, in lower case.
    Command(&'a str),
}

impl Write<'_> {
    /// The only list of deletions. While full stores prevent confirmations, these run without one.
    pub(crate) fn kind(self) -> WriteKind {
        match self {
            Self::Op(
                Op::Delete { .. }
                | Op::Remove { .. }
                | Op::Write { value: None, .. }
                | Op::Edit { edit: Edit::Remove { .. }, .. }
                | Op::CounterDelete { .. }
                | Op::SetRemove { .. }
                | Op::SetDelete { .. },
            )
            | Self::Line("kv_delete" | "counter_delete" | "set_remove" | "set_delete")
            | Self::Command("del" | "unlink" | "flushdb" | "flushall") => WriteKind::Deletion,
            Self::Op(op) if op.changes_members() => WriteKind::Membership,
            Self::Op(_) | Self::Line(_) | Self::Command(_) => WriteKind::Data,
        }
    }
}

/// Why a write does not run.
pub(super) enum Denial {
    /// It has to be tried again soon, before any later write.
    Postponed,
    Refused(OpError),
}

impl Replica {
    /// Call it before a write. One that comes with `confirmed` runs as a command of the primary, and then needs
    /// [`Replica::end_request`]. Any other one gets a pass.
    pub(super) fn admit_write(
        &mut self,
        kind: WriteKind,
        confirmed: Option<&Confirmed>,
        now: Now,
    ) -> Result<Option<Pass>, Denial> {
        let Some(confirmed) = confirmed else {
            let pass = self.quorum.voter.admit(kind, now.at);
            return pass.map(Some).map_err(|NoMajority| Denial::Refused(OpError::NoMajority));
        };
        // The client has been told that the request has timed out, and may have made newer writes since.
        if confirmed.is_closed() {
            return Err(Denial::Refused(OpError::Unanswered));
        }

        let member = self.node.member_mut().ok_or(Denial::Refused(OpError::Stopping))?;
        match self.quorum.admit_command(kind, member, now) {
            Ok(()) => Ok(None),
            Err(Refusal::Later) => Err(Denial::Postponed),
            Err(Refusal::Deposed | Refusal::NoMajority) => Err(Denial::Refused(OpError::NotPrimary)),
            Err(Refusal::Full | Refusal::DisksFull) => Err(Denial::Refused(OpError::VotersFull)),
        }
    }

    /// Call it before a read, and [`Replica::end_request`] afterwards.
    pub(super) fn admit_read(&self, confirmed: Option<&Confirmed>, now: Now) -> Result<(), OpError> {
        if confirmed.is_some() && self.quorum.voter.admit_batch(now.at).is_err() {
            return Err(OpError::NotPrimary);
        }
        // The request may have been queued before a discard.
        if self.keyspace.is_suspended() { Err(OpError::Refetching) } else { Ok(()) }
    }

    /// Sends `confirmed` once the result of a request that has run may be used. It may have read any key.
    pub(super) fn end_request(&mut self, confirmed: Option<Confirmed>, now: Now) {
        if let Some((confirmed, member)) = confirmed.zip(self.node.member_mut()) {
            self.quorum.voter.note_read(None::<std::iter::Empty<_>>, member);
            self.quorum.end_request(confirmed, member, now.at);
        }
    }

    pub(super) fn read(&mut self, read: Read, confirmed: Option<Confirmed>, now: Now) {
        let admitted = self.admit_read(confirmed.as_ref(), now);
        let Some(member) = self.node.member_mut() else { return };
        let shows_data = read(admitted.map(|()| (member, &mut self.keyspace, now)));
        if shows_data {
            self.end_request(confirmed, now);
        } else if let Some(confirmed) = confirmed {
            // The client may have gone.
            let _ = confirmed.send(());
        }
    }
}

impl JobContext<'_> {
    /// Call it for each Redis command that only reads data. Without `keys`, it may read any.
    #[inline]
    pub fn note_read<'k>(&mut self, keys: Option<impl Iterator<Item = &'k [u8]>>) {
        self.quorum.voter.note_read(keys, self.member);
    }

    /// Reports that the changes after `before` concern only these keys, so that reads of others need not wait for them.
    #[inline]
    pub fn note_written<'k>(&mut self, before: u64, keys: impl Iterator<Item = &'k [u8]>) {
        self.quorum.voter.note_written(before, keys, self.member);
    }

    /// Call it before each Redis command that may write. The job's replies then wait for a majority, if there are
    /// voters.
    ///
    /// # Errors
    /// The command must not run.
    #[inline]
    pub fn admit(&mut self, command: &str) -> Result<(), Refusal> {
        if !self.quorum.gates_commands() {
            return Ok(());
        }
        self.quorum.admit_command(Write::Command(command).kind(), self.member, self.now)?;
        self.quorum.voter.overlap_syncs(self.member);
        Ok(())
    }

    /// Whether the replica is new, and is missing data that this node has served before.
    pub fn is_refetching(&self) -> bool {
        self.quorum.voter.is_refetching()
    }

    /// The sequence number up to which each other member has confirmed this node's changes, until the term ends.
    pub fn copies(&mut self) -> Option<watch::Receiver<Vec<u64>>> {
        self.quorum.copies()
    }
}
