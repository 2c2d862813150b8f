//! The error of the local write path. [`Refused`] is the error of a merge, and cannot gain variants.

use super::{Bound, Refused};
use crate::causality::RowRefused;

const REMOVED: &str = "this node is leaving or is no longer a member; rejoin or restart it to resume writes";
#[cfg(feature = "alloc")]
const NEEDS_LEVEL_1: &str =
    "this write needs feature level 1, which starts when every member is reachable and runs version 0.1.2 or later";
#[cfg(feature = "alloc")]
const TOO_LARGE: &str = "the transaction writes more than 64 MiB; split it";
#[cfg(feature = "alloc")]
const TOO_LARGE_TO_LOG: &str =
    "the transaction writes more than fits into one batch of the log (48 MiB in the service); split it";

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
    /// Typed keys need feature level 1.
    #[cfg(feature = "alloc")]
    NeedsLevel1,
    /// A transaction exceeds [`TRANSACTION_BYTES_MAX`](crate::typed::TRANSACTION_BYTES_MAX).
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
    /// The form in which released interfaces report the error. They have no variants for the newer causes.
    #[inline]
    pub(crate) fn as_released(self) -> Refused {
        match self {
            Self::Full(bound) => Refused::Full(bound),
            Self::ClockAhead => Refused::ClockAhead,
            Self::Overflow => Refused::Overflow,
            Self::EndOfTime => Refused::EndOfTime,
            Self::TooLong | Self::InvalidEntry => Refused::Unreadable,
            Self::Row(row) => Refused::Row(row),
            Self::Impostor => Refused::Impostor,
            Self::Removed => Refused::Full(Bound::Own(&REMOVED)),
            #[cfg(feature = "alloc")]
            Self::NeedsLevel1 => Refused::Full(Bound::Own(&NEEDS_LEVEL_1)),
            #[cfg(feature = "alloc")]
            Self::TransactionTooLarge => Refused::Full(Bound::Own(&TOO_LARGE)),
            #[cfg(feature = "alloc")]
            Self::TransactionTooLargeToLog => Refused::Full(Bound::Own(&TOO_LARGE_TO_LOG)),
        }
    }
}
