//! The peer messages of a term, as JSON. The field names are part of the wire format.

use std::collections::BTreeMap;
use std::ops::Range;

use rumormill_core::causality::Row;
use rumormill_core::storage::Heap;
use rumormill_core::{Member, ServiceApi as _};
use serde::{Deserialize, Serialize};

use crate::ballot::{ConfirmedRound, Frontiers};
use crate::line::Line;
use crate::record::Record;
use crate::stamp::LineId;

/// Keeps a version vector within the size limit of a peer message. See [`frontiers`] for the rows beyond it.
const ROWS_MAX: usize = 16_384;

/// A message from one [`Voter`](crate::Voter) to another.
#[derive(Clone, Debug)]
pub struct Message(pub(crate) Body);

impl Message {
    /// Returns `None` if the bytes are no message. The driver treats that as a loss.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().map(Self)
    }

    pub fn encode(&self) -> Vec<u8> {
        // No part of a message can fail to serialize.
        serde_json::to_vec(&self.0).unwrap_or_default()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Body {
    Request(Request),
    Answer(Answer),
    Seal(Seal),
    /// The sender has received gossip from a later line, or is fetching the data of its own.
    WantSeal,
    Ask(Ask),
    /// An operator asks the primary of this term to hand over.
    StepAside {
        term: u64,
    },
    /// A quorum of `line` stores the changes of the ask with this id.
    Confirmed {
        id: u64,
        line: Line,
    },
}

/// What a member stores that has all the data with which its line has started.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Seal {
    pub(crate) line: Line,
    pub(crate) frontiers: Frontiers,
}

/// Asks the primary to have these changes confirmed. See [`crate::holds`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Ask {
    pub(crate) id: u64,
    pub(crate) frontiers: Frontiers,
    /// The frontiers are all that the sender has.
    #[serde(skip)]
    pub(crate) is_cover: bool,
}

/// Asks for a vote or, with a round, for a confirmation. A later request replaces a lost one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    /// A random number that tells two claims to one term apart.
    pub(crate) claim: u64,
    /// Increases with each request. It is also the time of sending on the leader's monotonic clock, in microseconds.
    pub(crate) id: u64,
    /// The voters are empty if all receivers have saved them.
    pub(crate) record: Record,
    pub(crate) round: Option<Round>,
    /// Between the votes of a quorum and the take-over: the highest base among the votes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) best_base: Option<u64>,
}

impl Request {
    /// The terms that the votes for this claim have shown to be without writes.
    pub(crate) fn void_terms(&self) -> Range<u64> {
        self.best_base.map_or(0..0, |best| best.saturating_add(1)..self.record.term)
    }
}

/// What the leader stores.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Round {
    /// With `seq`, the leader's own latest change.
    pub(crate) epoch: u64,
    pub(crate) seq: u64,
    /// The changes after this one [travel together](rumormill_core::Unconfirmed).
    pub(crate) confirmed: Option<u64>,
    /// Each [`Answer::challenge`] that the leader had received.
    pub(crate) challenges: Vec<u64>,
    pub(crate) line: Option<Line>,
    pub(crate) frontiers: Frontiers,
    /// The leader had no lease, so a successor may have acknowledged writes that this round is missing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) may_be_stale: bool,
}

/// A member's whole state in a term. A later answer replaces a lost one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) claim: u64,
    /// The member's term, if it has voted for another claim.
    pub(crate) refusal: Option<u64>,
    pub(crate) storage: u64,
    /// The id of the latest request.
    pub(crate) heard: u64,
    /// The latest round that is durable.
    pub(crate) stored: StoredRound,
    /// The ceiling that is durable.
    pub(crate) ceiling_us: u64,
    /// The rank of the voters that are durable: their term, and their version in that term.
    pub(crate) rank: (u64, u64),
    /// The member has rejected entries for lack of memory.
    pub(crate) is_full: bool,
    /// A random number. The member confirms no further round until one repeats it.
    pub(crate) challenge: Option<u64>,
    pub(crate) vote: Option<Vote>,
    /// The term of the member's line.
    #[serde(default)]
    pub(crate) line: Option<u64>,
    /// The member keeps rule *Promise*.
    #[serde(default)]
    pub(crate) promises: bool,
}

/// A round that a member stores. On the wire, it is the pair `[id, seq]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub(crate) struct StoredRound {
    /// See [`Request::id`].
    pub(crate) id: u64,
    /// See [`Round::seq`].
    pub(crate) seq: u64,
}

impl From<(u64, u64)> for StoredRound {
    fn from((id, seq): (u64, u64)) -> Self {
        Self { id, seq }
    }
}

impl From<StoredRound> for (u64, u64) {
    fn from(round: StoredRound) -> Self {
        (round.id, round.seq)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) record: Record,
    /// What the member stored when it voted.
    pub(crate) frontiers: Frontiers,
    /// The short digest of its current state.
    pub(crate) digest: u64,
    /// The latest round that it has confirmed.
    pub(crate) confirmed: Option<ConfirmedRound>,
    /// The latest term of which it has stored a round, if it is in a line.
    #[serde(default)]
    pub(crate) base: Option<LineId>,
    /// The vote describes a replica that the member has set aside, so nothing can be fetched from it.
    #[serde(default)]
    pub(crate) is_set_aside: bool,
}

/// The rows of the version vector to consider.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rows {
    /// Without the dormant rows, which all members store.
    Awake,
    All,
}

/// The version vector, starting with the rows that have changed last.
///
/// Only the first [`ROWS_MAX`] rows are listed, and the receiver does not wait for the others. A round still covers the
/// primary's own writes, because [`Round::seq`] is checked separately. A vote has no such field. Rule *Leader
/// completeness* therefore assumes that fewer than [`ROWS_MAX`] rows come before one with an acknowledged write that
/// the claimant is missing. Otherwise the claimant may start to serve before gossip has delivered that write.
pub(crate) fn frontiers(member: &Member<Heap>, rows: Rows) -> Frontiers {
    // The receiver need not know a row without changes, so `stores` could never succeed with one.
    let has_changes = |row: &&Row| row.frontier > 0;
    let mut rows: Vec<_> = match rows {
        Rows::Awake => member.awake_rows().filter(has_changes).collect(),
        Rows::All => member.all_rows().filter(has_changes).collect(),
    };

    rows.sort_unstable_by_key(|row| std::cmp::Reverse((row.moved, row.epoch)));
    rows.iter().take(ROWS_MAX).map(|row| (row.hash, row.frontier)).collect()
}

/// Whether a node has reached these frontiers. O(rows).
pub(crate) fn stores(member: &Member<Heap>, frontiers: &Frontiers) -> bool {
    let frontiers: BTreeMap<_, _> = frontiers.iter().copied().collect();
    let is_reached = |row: &&Row| frontiers.get(&row.hash).is_some_and(|frontier| row.frontier >= *frontier);

    // The awake rows usually suffice, but a row can be dormant here and awake at the sender.
    member.awake_rows().filter(is_reached).count() >= frontiers.len()
        || member.all_rows().filter(is_reached).count() >= frontiers.len()
}

/// Sends a member its missing changes now. The relay would take up to a second.
pub(crate) fn push(member: &mut Member<Heap>, name: &str) {
    if let Some(peer) = member.index_of(name) {
        member.copy_now_to(peer);
    }
}
