//! The error of the local write path. [`Refused`] is the error of a merge.

use super::{Bound, Refused};
use crate::causality::RowRefused;

/// Why a local change was rejected. Nothing changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteError {
    /// A table or the disk is full.
    Full(Bound),
    /// The given timestamp is too far ahead of the wall clock.
    ClockAhead,
    /// A counter would overflow.
    Overflow,
    /// The clock has no later timestamp.
    EndOfTime,
    /// A string exceeds its limit.
    TooLong,
    /// The change's row is unknown or does not fit.
    Row(RowRefused),
    /// The entry refers to a change in one of this node's rows that this node did not make.
    Impostor,
    /// No data type accepts the caller's own entry, or it does not fit into a message.
    InvalidEntry,
    /// This node is leaving the cluster or was removed from it.
    Removed,
    /// Typed keys need the keyspace.
    #[cfg(feature = "alloc")]
    NeedsKeyspace,
    /// A transaction exceeds `TRANSACTION_BYTES_MAX` of the keyspace.
    #[cfg(feature = "alloc")]
    TransactionTooLarge,
    /// A transaction does not fit into one batch of the log.
    #[cfg(feature = "alloc")]
    TransactionTooLargeToLog,
}

impl From<Refused> for WriteError {
    #[inline]
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Full(bound) => Self::Full(bound),
            Refused::ClockAhead => Self::ClockAhead,
            Refused::Overflow => Self::Overflow,
            Refused::EndOfTime => Self::EndOfTime,
            // The entries that this crate builds are well formed. `Replica::change` handles those of the caller.
            Refused::Unreadable => Self::TooLong,
            Refused::Row(row) => Self::Row(row),
            Refused::Impostor => Self::Impostor,
        }
    }
}

impl WriteError {
    /// The message of [`WriteError::Removed`].
    pub(crate) const REMOVED: &str =
        "this node is leaving or is no longer a member; rejoin or restart it to resume writes";

    /// Why a peer's entry is refused, if accepting it takes a local change that has failed with this error.
    #[inline]
    pub(crate) fn for_peer(self) -> Refused {
        match self {
            Self::Full(bound) => Refused::Full(bound),
            Self::ClockAhead => Refused::ClockAhead,
            Self::Overflow => Refused::Overflow,
            Self::EndOfTime => Refused::EndOfTime,
            Self::Row(row) => Refused::Row(row),
            Self::Impostor => Refused::Impostor,
            // Peers back off from a node that refuses entries as they do from a full one.
            Self::Removed => Refused::Full(Bound::Own(&Self::REMOVED)),
            Self::TooLong | Self::InvalidEntry => Refused::Unreadable,
            #[cfg(feature = "alloc")]
            Self::NeedsKeyspace | Self::TransactionTooLarge | Self::TransactionTooLargeToLog => Refused::Unreadable,
        }
    }
}
