//! The library's error type.

use std::collections::HashMap;
use std::fmt::{self, Display, Formatter};
use std::io;
use std::mem::{Discriminant, discriminant};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rumormill_core::typed::TypeError;
use tokio::time::Instant;
use tracing::Span;

/// Each kind of unobserved error is logged at most once in this interval.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

pub(crate) const NO_MAJORITY: &str = "this node reaches no Redis primary, so no majority of the voters can store a \
                                      write; retry, use another node, start the members that are down, or run \
                                      `rumormill-net ctl remove NAME` for those that are permanently gone";

/// Why an operation failed. A failed write may still have been applied, unless [`Error::nothing_changed`] is true.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Error {
    /// An argument or a [`Builder`](crate::Builder) option is invalid, or the port or data directory cannot be used.
    Options(String),
    /// The node has not joined its cluster yet. The message lists the members that it contacted and the outcome of each
    /// attempt. A write also returns this error when another process with the same name has its place.
    NotJoined(String),
    /// A stored value does not match the requested type, or a value cannot be serialized as JSON.
    #[non_exhaustive]
    Serde {
        /// The key within its map.
        key: String,
        /// The error from `serde_json`, which is also the [`source`](std::error::Error::source). For a value that is
        /// binary or a collection, this is instead the end of the message, which names the method to use.
        source: Arc<dyn std::error::Error + Send + Sync>,
    },
    /// A key or value exceeds a member's limit.
    #[non_exhaustive]
    TooLong {
        /// The limit in bytes, measured as JSON.
        max_bytes: usize,
        /// The member that imposes the limit.
        member: String,
    },
    /// A capacity limit was reached, or the disk is full.
    #[non_exhaustive]
    Full {
        /// What is full: `keys`, `text` (the memory budget, or the total size of keys and values), `members`, `disk` or
        /// an internal limit.
        table: &'static str,
        /// The end of the message, which names the option to raise. May be empty.
        #[doc(hidden)]
        advice: String,
    },
    /// The node cannot take the request right now, usually because too many writes are queued. It is safe to retry.
    Busy,
    /// The node is stopping, has stopped, or was removed from the cluster.
    Stopped,
    /// The disk failed and the node has stopped. The write may have been applied.
    Disk(Arc<io::Error>),
    /// The write may have been applied, but fewer members than requested have confirmed it.
    #[non_exhaustive]
    Unconfirmed {
        /// The number of members known to store the write, including this node. It is 0 if this node has not confirmed
        /// the write either.
        copies: usize,
    },
    /// One of the node's tasks ended unexpectedly, which is a bug. The node has stopped, and the write may have been
    /// applied.
    Internal(String),
    /// A [`Key`](crate::Key) has another type than the method needs, or its value is not an integer.
    WrongType(String),
    /// [`Node::leave`](crate::Node::leave) has stopped the node, but it remains a member, because the Redis primary has
    /// no majority without it. The message names the members at fault and the remedies.
    LeaveRefused(String),
    /// The cluster has a Redis primary, so a majority of its voters must store each write, and this node has not reached
    /// that primary for 5 s. It is safe to retry.
    NoMajority,
}

impl Error {
    pub(crate) fn of_type(error: TypeError) -> Self {
        match error {
            TypeError::Overflow => Self::Full { table: "counter", advice: String::new() },
            TypeError::NotANumber => Self::Options("a score must not be NaN".into()),
            _ => Self::WrongType(error.to_string()),
        }
    }

    /// Whether the write was certainly not applied, so that it is safe to retry.
    #[must_use]
    pub fn nothing_changed(&self) -> bool {
        !matches!(self, Self::Disk(_) | Self::Unconfirmed { .. } | Self::Internal(_))
    }
}

/// A node's rate-limited log of failed writes that nobody awaits.
#[derive(Debug)]
pub(crate) struct UnobservedErrors {
    logged_at: Mutex<HashMap<Discriminant<Error>, Instant>>,
    /// The node's span. A write can be dropped in any task.
    span: AssertUnwindSafe<Span>,
}

impl UnobservedErrors {
    /// Logs within the current span.
    pub(crate) fn new() -> Self {
        Self { logged_at: Mutex::default(), span: AssertUnwindSafe(Span::current()) }
    }

    pub(crate) fn log(&self, error: &Error) {
        let mut logged_at = self.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.get(&discriminant(error)).is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            logged_at.insert(discriminant(error), Instant::now());
            drop(logged_at);
            let cause = std::error::Error::source(error).map_or_default(|cause| format!(": {cause}"));
            self.span.in_scope(|| tracing::warn!("a write that was not awaited has failed: {error}{cause}"));
        }
    }
}

impl Display for Error {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Options(why)
            | Self::NotJoined(why)
            | Self::Internal(why)
            | Self::LeaveRefused(why)
            | Self::WrongType(why) => to.write_str(why),
            // A report of the chain would repeat the source.
            Self::Serde { key, source } if source.is::<serde_json::Error>() => {
                write!(to, "cannot convert the value of {key:?}")
            }
            Self::Serde { key, source } => write!(to, "cannot convert the value of {key:?}: {source}"),
            Self::TooLong { max_bytes, member } => {
                write!(to, "too long: {member} accepts at most {max_bytes} bytes, measured as JSON")
            }
            Self::Full { table, advice } => write!(to, "capacity exceeded: {table}{advice}"),
            Self::NoMajority => to.write_str(NO_MAJORITY),
            Self::Busy => to.write_str("the node is busy; retry the write"),
            Self::Stopped => to.write_str("the node is stopping, has stopped, or is no longer a member"),
            Self::Disk(why) => write!(to, "{why}"),
            Self::Unconfirmed { copies: 0 } => {
                to.write_str("no disk or no majority has confirmed the write in time; it may have been applied")
            }
            Self::Unconfirmed { copies: 1 } => to.write_str("only this node is known to store the latest writes"),
            Self::Unconfirmed { copies } => write!(to, "the write was applied, but only {copies} members confirmed it"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Serde { source, .. } if source.is::<serde_json::Error>() => Some(&**source),
            Self::Disk(why) => why.source(),
            _ => None,
        }
    }
}

/// Maps `TooLong` to 413, `Serde` and `WrongType` to 500, `Full` to 507, a write that may have been applied to 504, and the
/// rest to 503. The body is empty, because the messages contain member names and addresses.
#[cfg(feature = "axum-0_8")]
impl axum_core::response::IntoResponse for Error {
    fn into_response(self) -> axum_core::response::Response {
        let status = match self {
            Self::TooLong { .. } => http::StatusCode::PAYLOAD_TOO_LARGE,
            Self::Serde { .. } | Self::WrongType(_) => http::StatusCode::INTERNAL_SERVER_ERROR,
            Self::Full { .. } => http::StatusCode::INSUFFICIENT_STORAGE,
            _ if !self.nothing_changed() => http::StatusCode::GATEWAY_TIMEOUT,
            _ => http::StatusCode::SERVICE_UNAVAILABLE,
        };
        status.into_response()
    }
}
