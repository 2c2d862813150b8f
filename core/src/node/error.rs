//! Errors for rejected lines, failed joins and rejected changes.

use crate::config::ConfigError;
use crate::id::NotACluster;
use crate::replicated::{Bound, WriteError};
use crate::storage::Limits;
use crate::wire::Malformed;

/// Why a line got no reply. Only a counter in [`Stats`](crate::Stats) changed, and the next line is read normally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum Rejected {
    /// The line is not a valid message. The sender is faulty or hostile.
    Malformed(Malformed),
    /// The request has no usable `src` or `msg_id`, so it cannot be answered. The sender is faulty.
    Unanswerable,
    /// The message is addressed to another node. The sender or the transport is faulty.
    Misdelivered,
    /// Gossip arrived from a node outside the cluster. The sender is misconfigured or hostile.
    Stranger,
    /// Gossip arrived from a node with the other protocol: see
    /// [`Protocol`](crate::Protocol). The two nodes exchange no data until both have the
    /// same one, so the driver must report this.
    OtherProtocol,
    /// A request or reply arrived where only gossip is accepted. The sender is faulty or hostile.
    NotGossip,
    /// Driver bug: the reply to the previous line has not been polled. The line was not read.
    ReplyPending,
    /// Driver bug: the node is waiting for [`Node::recovery`](crate::Node::recovery). The line was not read.
    Recovering,
}

impl Rejected {
    /// The reason as a static string, for drivers that do not use formatting.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::Malformed(why) => why.reason(),
            Self::Unanswerable => "it has no valid src or msg_id to reply to",
            Self::Misdelivered => "it is for another node",
            Self::Stranger => "it is a message between nodes, and its sender is no other member of the cluster",
            Self::OtherProtocol => "its sender has another protocol; give all members the same one",
            Self::NotGossip => "it is not a peer message; only those are accepted here",
            Self::ReplyPending => "the previous line's reply was not polled",
            Self::Recovering => "the node is loading its data",
        }
    }
}

impl core::fmt::Display for Rejected {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Malformed(why) => why.fmt(f),
            Self::Unanswerable
            | Self::Misdelivered
            | Self::Stranger
            | Self::OtherProtocol
            | Self::NotGossip
            | Self::ReplyPending
            | Self::Recovering => f.write_str(self.reason()),
        }
    }
}

impl core::error::Error for Rejected {}

/// Why a node did not become a member of a cluster. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum JoinError {
    /// A setting is out of range.
    Config(ConfigError),
    /// The list has more ids than the storage can hold.
    TooManyNodes {
        /// The maximum number of members.
        max: usize,
    },
    /// An id is empty, too long, or ends in `@` and digits, a form reserved for rows of past epochs.
    BadId {
        /// The maximum length of an id in bytes, measured as JSON.
        max_bytes: usize,
    },
    /// An id is listed twice.
    DuplicateId,
    /// This node's own id is not in the list.
    Absent,
    /// The node is already a member of a cluster.
    JoinedAlready,
    /// Recovery was requested without [`Config::durable`](crate::Config::durable), so the node would never write to the
    /// disk it recovered from.
    NotDurable,
}

impl JoinError {
    pub(super) fn new(why: NotACluster, limits: &Limits) -> Self {
        match why {
            NotACluster::TooMany => Self::TooManyNodes { max: limits.nodes },
            NotACluster::BadId => Self::BadId { max_bytes: limits.id_bytes },
            NotACluster::Twice => Self::DuplicateId,
            NotACluster::Absent => Self::Absent,
        }
    }
}

impl From<ConfigError> for JoinError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

impl core::fmt::Display for JoinError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Config(error) => error.fmt(f),
            Self::TooManyNodes { max } => write!(f, "a cluster has at most {max} nodes"),
            Self::BadId { max_bytes } => describe_bad_id(*max_bytes, f),
            Self::DuplicateId => f.write_str("an id is listed twice"),
            Self::Absent => f.write_str("this node's own id is not in the list of members"),
            Self::JoinedAlready => f.write_str("the node is already a cluster member"),
            Self::NotDurable => f.write_str("recovering from disk requires `durable` in the configuration"),
        }
    }
}

impl core::error::Error for JoinError {
    fn source(&self) -> Option<&(dyn core::error::Error + 'static)> {
        match self {
            Self::Config(error) => Some(error),
            Self::TooManyNodes { .. }
            | Self::BadId { .. }
            | Self::DuplicateId
            | Self::Absent
            | Self::JoinedAlready
            | Self::NotDurable => None,
        }
    }
}

fn describe_bad_id(max_bytes: usize, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
    write!(f, "a node id must have from 1 to {max_bytes} bytes and may not end in @ and digits")
}

/// Why [`Member::update`](crate::Member::update) did not make a change. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
#[non_exhaustive]
pub enum UpdateError {
    /// Caller bug: a string is longer than [`Limits::text_bytes`].
    TooLong {
        /// The maximum length of a string in bytes, measured as JSON.
        max_bytes: usize,
    },
    /// A table is full. This can happen in normal operation.
    Full(Bound),
    /// The node has just started, and the change could be lost. Run the event loop until
    /// [`Member::may_overwrite`](crate::Member::may_overwrite) is true, and retry. A node without peers refuses nothing.
    ///
    /// | a node that has | refuses | or until |
    /// |---|---|---|
    /// | no disk, and [`Config::incarnation`](crate::Config::incarnation) 0 | every change, because an earlier start may have used its number | all members have its state |
    /// | restarted without a wall clock, or with one that is before 2023 or behind its data | writes and deletions of keys, because an older value could win | it has caught up with a peer |
    /// | restarted without a disk | removals from named counters and sets, which cancel only what it has seen | the same |
    ///
    /// In the second case, a diskless node with fixed storage accepts a write, withholds it until it has heard its
    /// peers, and orders it after their values. Such a node, and one with a disk, refuse nothing once a wait has had no
    /// answer for about 3 s. A change is then concurrent with those that it has not received, as in any partition.
    NotCaughtUp,
    /// The counter or one of its cells would overflow.
    Overflow,
    /// Caller bug: no data type accepts the entry of [`Change::Entry`](crate::Change::Entry), or the entry is too long
    /// for a message.
    Unreadable,
    /// The clock has no later timestamp.
    EndOfTime,
    /// This node has no row for its changes. This can happen in normal operation or through misconfiguration.
    NoRow,
    /// This node is leaving the cluster or was removed from it.
    Removed,
    /// The change has more entries than one transaction may write.
    TransactionTooLarge,
    /// [`Member::leave`](crate::Member::leave) was called on a node without another member to take over its data.
    LastMember,
    /// Caller bug: [`Member::expel`](crate::Member::expel) was given this node's own id.
    OwnId,
    /// Caller bug: the membership can only change on storage whose
    /// [`MEMBERS_CHANGE`](crate::storage::Storage::MEMBERS_CHANGE) is true, such as `Heap`.
    FixedMembers,
    /// Caller bug: an id is empty, too long, or ends in `@` and digits, a form reserved for rows of past epochs.
    BadId {
        /// The maximum length of an id in bytes, measured as JSON.
        max_bytes: usize,
    },
    /// Caller bug: the name of a counter, or of a set and its element together, is too long or contains U+FDD0.
    BadName {
        /// The maximum combined length of the names in bytes, measured as JSON.
        max_bytes: usize,
    },
}

impl UpdateError {
    pub(super) fn new(error: WriteError, limits: &Limits) -> Self {
        match error {
            WriteError::Full(bound) => Self::Full(bound),
            WriteError::ClockAhead | WriteError::EndOfTime => Self::EndOfTime,
            WriteError::Overflow => Self::Overflow,
            WriteError::TooLong => Self::TooLong { max_bytes: limits.text_bytes },
            WriteError::InvalidEntry => Self::Unreadable,
            // A local change goes to this node's own row.
            WriteError::Row(_) | WriteError::Impostor => Self::NoRow,
            WriteError::Removed => Self::Removed,
            #[cfg(feature = "alloc")]
            WriteError::NeedsKeyspace => Self::Unreadable,
            #[cfg(feature = "alloc")]
            WriteError::TransactionTooLarge | WriteError::TransactionTooLargeToLog => Self::TransactionTooLarge,
        }
    }
}

impl core::fmt::Display for UpdateError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::TooLong { max_bytes } => write!(f, "a string is longer than {max_bytes} bytes"),
            Self::Full(bound) => bound.fmt(f),
            Self::NotCaughtUp => f.write_str(
                "this node has not caught up since its start, so the change could be lost; run the event loop until \
                 may_overwrite is true, and retry",
            ),
            Self::Overflow => f.write_str("the result would overflow its integer type"),
            Self::Unreadable => f.write_str("no data type takes this entry, or it is too long"),
            Self::EndOfTime => f.write_str("the clock is exhausted"),
            Self::NoRow => f.write_str("this node has no row for its writes"),
            Self::Removed => f.write_str(WriteError::REMOVED),
            Self::TransactionTooLarge => f.write_str("the change is too large for one transaction; split it"),
            Self::LastMember => f.write_str("no other member remains to take over this node's data"),
            Self::OwnId => f.write_str("a node cannot expel itself; let it leave instead"),
            Self::FixedMembers => f.write_str("this node's storage has a fixed membership"),
            Self::BadId { max_bytes } => describe_bad_id(*max_bytes, f),
            Self::BadName { max_bytes } => {
                write!(f, "a name must have at most {max_bytes} bytes, including the element, and no U+FDD0")
            }
        }
    }
}

impl core::error::Error for UpdateError {}

/// A staged change was rolled back, because the disk was full or peers had newer data from this node. It is safe to
/// retry. See [`Member::is_durable`](crate::Member::is_durable).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "defmt", derive(defmt::Format))]
pub struct Undone;

impl core::fmt::Display for Undone {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("the write was rolled back before it was durable")
    }
}

impl core::error::Error for Undone {}
