//! Request errors, with their codes and messages.

use crate::replicated::{Bound, WriteError};
use crate::storage::Limits;
use crate::wire::{BadField, Why};

/// Why a request fails. Nothing changed, unless the error is a [`Problem::Own`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// The message type is unknown. The reply names it.
    UnknownType,
    /// A field is missing or unusable.
    Field(BadField),
    /// A field of a request for the custom data type is missing or unusable.
    OwnField {
        /// The field.
        name: &'static str,
        /// What is wrong with it.
        why: Why,
    },
    /// An error with its own code and message, as returned by a custom handler.
    Own {
        /// The code of the Maelstrom protocol.
        code: u64,
        /// The error message.
        text: &'static str,
    },
    /// The envelope has a field twice.
    EnvelopeTwice(&'static str),
    /// A table is full.
    Full(Bound),
    /// A request whose feature was left out when the node was built.
    #[cfg(not(feature = "serde"))]
    NotInThisBuild,
    /// A request before `init`.
    NotInitialised,
    /// A repeated `init` differs from the first.
    OtherCluster,
    /// No such key.
    KeyNotFound,
    /// The workload does not support `read`.
    NoBareRead,
    /// `add` has both `element` and `delta`.
    ElementAndDelta,
    /// `add` has neither `element` nor `delta`.
    ElementOrDelta,
    /// `configure` has none of `fanout`, `gossip_interval_ms` and `strategy`.
    FanoutOrInterval,
    /// The clock has no later timestamp.
    EndOfTime,
}

impl Problem {
    // The error codes of the Maelstrom protocol, under its names.
    pub(crate) const NOT_SUPPORTED: u64 = 10;
    pub(crate) const TEMPORARILY_UNAVAILABLE: u64 = 11;
    pub(crate) const MALFORMED_REQUEST: u64 = 12;
    /// Indefinite: the request may have taken effect.
    pub(crate) const CRASH: u64 = 13;
    pub(crate) const KEY_DOES_NOT_EXIST: u64 = 20;
    pub(crate) const PRECONDITION_FAILED: u64 = 22;

    /// This node is leaving the cluster or was removed from it.
    pub(crate) const REMOVED: Self = Self::unavailable(WriteError::REMOVED);

    pub(super) const UNKNOWN_WORKLOAD: Self =
        Self::unavailable("the workload is not known until this node has data; retry, or set --workload");
    pub(super) const UNEXPECTED_TTL: Self =
        Self::malformed("this request does not take a ttl; use kv_write for a key that expires");
    pub(super) const UNEXPECTED_MEMBERS: Self =
        Self::malformed("this request does not take members; use the HTTP API of the service to wait for replicas");

    const fn malformed(text: &'static str) -> Self {
        Self::Own { code: Self::MALFORMED_REQUEST, text }
    }

    const fn unavailable(text: &'static str) -> Self {
        Self::Own { code: Self::TEMPORARILY_UNAVAILABLE, text }
    }

    /// The problem of a rejected change, for a request that has no field to blame.
    // Inlined, so that a board links only the messages of the causes that its caller leaves to this function.
    #[inline(always)]
    pub(crate) fn of_rejected_change(error: WriteError, limits: &Limits) -> Self {
        match error {
            WriteError::Full(bound) => Self::Full(bound),
            WriteError::ClockAhead | WriteError::EndOfTime => Self::EndOfTime,
            WriteError::Overflow => Self::malformed("the result would overflow its integer type"),
            WriteError::TooLong | WriteError::InvalidEntry => {
                Self::malformed("no data type accepts the change, or it is too long")
            }
            // A local change goes to this node's own row.
            WriteError::Row(_) | WriteError::Impostor => Self::Full(Bound::Rows(limits.rows)),
            WriteError::Removed => Self::REMOVED,
            #[cfg(feature = "alloc")]
            WriteError::NeedsKeyspace => {
                Self::unavailable("this write needs the keyspace; start all members with feature level 2")
            }
            #[cfg(feature = "alloc")]
            WriteError::TransactionTooLarge => Self::unavailable("the transaction writes more than 64 MiB; split it"),
            #[cfg(feature = "alloc")]
            WriteError::TransactionTooLargeToLog => Self::unavailable(
                "the transaction writes more than fits into one batch of the log (48 MiB in the service); split it",
            ),
        }
    }

    /// The error code of the Maelstrom protocol.
    #[must_use]
    pub(crate) const fn code(self) -> u64 {
        match self {
            Self::UnknownType | Self::NoBareRead => Self::NOT_SUPPORTED,
            #[cfg(not(feature = "serde"))]
            Self::NotInThisBuild => Self::NOT_SUPPORTED,
            Self::Full(_) | Self::NotInitialised | Self::EndOfTime => Self::TEMPORARILY_UNAVAILABLE,
            Self::Own { code, .. } => code,
            Self::Field(_)
            | Self::OwnField { .. }
            | Self::EnvelopeTwice(_)
            | Self::ElementAndDelta
            | Self::ElementOrDelta
            | Self::FanoutOrInterval => Self::MALFORMED_REQUEST,
            Self::KeyNotFound => Self::KEY_DOES_NOT_EXIST,
            Self::OtherCluster => Self::PRECONDITION_FAILED,
        }
    }
}

/// Formats a problem as an error message.
pub(super) struct ProblemText<'a> {
    pub(super) problem: Problem,
    /// The message type, for [`Problem::UnknownType`].
    pub(super) name: &'a str,
}

impl core::fmt::Display for ProblemText<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self.problem {
            Problem::UnknownType => write!(f, "unknown type {}", self.name),
            Problem::Field(BadField { key, why }) => describe_field(f, key.name(), why),
            Problem::OwnField { name, why } => describe_field(f, name, why),
            Problem::Own { text, .. } => f.write_str(text),
            Problem::EnvelopeTwice(name) => write!(f, "duplicate field {name}"),
            Problem::Full(bound) => bound.fmt(f),
            #[cfg(not(feature = "serde"))]
            Problem::NotInThisBuild => f.write_str("not part of this build"),
            Problem::NotInitialised => f.write_str("not initialised"),
            Problem::OtherCluster => f.write_str("already initialised with another node_id or other node_ids"),
            Problem::KeyNotFound => f.write_str("Key not found"),
            Problem::NoBareRead => {
                f.write_str("read is not supported by this workload; the key-value store has kv_read")
            }
            Problem::ElementAndDelta => f.write_str("add takes either element or delta, not both"),
            Problem::ElementOrDelta => f.write_str("element or delta is missing"),
            Problem::FanoutOrInterval => f.write_str("fanout, gossip_interval_ms or strategy is missing"),
            Problem::EndOfTime => f.write_str("the clock is exhausted"),
        }
    }
}

fn describe_field(f: &mut core::fmt::Formatter<'_>, name: &str, why: Why) -> core::fmt::Result {
    match why {
        Why::Missing => write!(f, "{name} is missing"),
        Why::Twice => write!(f, "duplicate field {name}"),
        Why::Not(what) => write!(f, "{name} must be {what}"),
        Why::OutOfRange { min, max } => write!(f, "{name} must be from {min} to {max}"),
        Why::TooLong { max, unit } => write!(f, "{name} is too long: at most {max} {unit}"),
        Why::TextTooLong { max } => write!(f, "{name}: a text may have at most {max} bytes"),
        Why::NotAnId { max } => {
            write!(f, "{name}: a node id must have from 1 to {max} bytes and may not end in @ and digits")
        }
        Why::Overflow => write!(f, "{name} would overflow the counter, which holds 64-bit integers"),
        Why::ClockAhead { max_ms } => write!(f, "{name}: ts is more than {max_ms} ms ahead of this node's clock"),
    }
}
