//! Where the writes of all front ends meet the gate of `rumormill-quorum`, which decides whether a write may run and
//! when its reply may leave.
//!
//! The replica task takes both steps itself, in `writes.rs`, `lines.rs` and `jobs.rs`. Only a job knows which of its
//! commands write, so it calls [`JobContext::admit`] for those.

use rumormill_quorum::{Refusal, WriteKind};
use tokio::sync::watch;

use super::command::{JobContext, Op};
use super::edit::Edit;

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

impl JobContext<'_> {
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
        self.quorum.admit_command(Write::Command(command).kind(), self.member, self.now)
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
