//! How members describe the lines of [`crate::lineage`], to each other and on their disks. The field names are part of
//! both formats.

use std::sync::Arc;

use rumormill_core::causality::Row;
use rumormill_core::storage::Heap;
use rumormill_core::{Member, ServiceApi as _};
use serde::{Deserialize, Serialize};

use crate::stamp::LineId;

/// The members that exchange the data of one term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    pub id: LineId,
    /// Present once a quorum is known to store a round of the term. No other node's commands can then be late.
    pub primary: Option<Writer>,
}

impl Line {
    pub fn unconfirmed(id: LineId) -> Self {
        Self { id, primary: None }
    }
}

/// Names the row in which a primary writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Writer {
    pub(crate) name: Arc<str>,
    pub(crate) epoch: u64,
}

impl Writer {
    pub(crate) fn writes_in(&self, row: &Row, member: &Member<Heap>) -> bool {
        row.epoch == self.epoch && *member.id(row.node) == *self.name
    }

    /// The highest sequence number of this row that a member has, including its own staged changes.
    pub(crate) fn highest(&self, member: &Member<Heap>) -> u64 {
        if member.own_row().is_some_and(|row| self.writes_in(row, member)) {
            return member.latest_change();
        }
        member.row_of(&self.name, self.epoch).map_or(0, |row| member.replica().causality.rows.get(row).highest())
    }
}

/// Which term's data a replica has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descent {
    pub line: Option<Line>,
    /// The latest term of which the replica has stored a round, or 0.
    pub base: u64,
}

impl Descent {
    pub(crate) fn line_id(&self) -> Option<LineId> {
        self.line.as_ref().map(|line| line.id)
    }
}
