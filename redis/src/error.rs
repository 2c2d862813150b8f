//! Error replies.

use std::borrow::Cow;

use rumormill_cluster::front_end::{Count, NotReady, Policy, Status};
use rumormill_core::typed::TypeError;
use rumormill_core::{Bound, OperationError, OperationErrorKind};

/// Maximum number of bytes of a client's argument that an error repeats.
const QUOTED_BYTES_MAX: usize = 128;

/// An error reply. The first word of its text is its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Error {
    pub(super) text: Cow<'static, str>,
    pub(super) cause: Cause,
}

/// Why a command failed. It determines [`Error::is_fatal`] and the metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// Redis fails too: the command is invalid, or does not apply to its key.
    Command,
    /// The command is not supported, or needs an option of the node.
    Refused,
    /// The client has no token, or its role does not suffice.
    Denied,
    /// One of the errors in `limits.rs`, or a limit of the core.
    Limit,
    /// The writes exceed what one transaction may have.
    TransactionTooLarge,
    StoreFull,
    BuffersFull,
    WorkspaceFull,
    /// The node cannot serve the command now.
    Unavailable,
}

pub(super) type Result<T = ()> = std::result::Result<T, Error>;

impl Error {
    pub(super) const SYNTAX: Self = Self::fixed("ERR syntax error");
    pub(super) const VOTERS_FULL: Self = Self::fixed(
        "OOM the stores are too full to exchange their data, so no write can be confirmed; delete keys with DEL, or \
         raise --max-memory",
    )
    .caused_by(Cause::StoreFull);
    pub(super) const DISKS_FULL: Self =
        Self::fixed("MISCONF no majority can store the write; free space on the full disks, which /health names")
            .caused_by(Cause::Unavailable);
    pub(super) const NO_MAJORITY: Self =
        Self::fixed("NOREPLICAS this node reaches no Redis primary, so no majority of the voters can store the write")
            .caused_by(Cause::Unavailable);
    pub(super) const NO_SCAN_INDEX: Self =
        Self::fixed("TRYAGAIN the keys are being indexed").caused_by(Cause::Unavailable);
    pub(super) const NOT_AN_INTEGER: Self = Self::fixed("ERR value is not an integer or out of range");
    pub(super) const WRONG_TYPE: Self =
        Self::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");

    pub(super) const fn fixed(text: &'static str) -> Self {
        Self { text: Cow::Borrowed(text), cause: Cause::Command }
    }

    pub(super) fn new(text: String) -> Self {
        Self { text: text.into(), cause: Cause::Command }
    }

    pub(super) const fn caused_by(mut self, cause: Cause) -> Self {
        self.cause = cause;
        self
    }

    /// Whether the error discards the whole transaction or script. That is so for all that depend on sizes or on the
    /// node's state, because a program that was written for Redis does not expect them halfway.
    pub(super) fn is_fatal(&self) -> bool {
        match self.cause {
            Cause::Command | Cause::Refused | Cause::Denied => false,
            Cause::Limit
            | Cause::TransactionTooLarge
            | Cause::StoreFull
            | Cause::BuffersFull
            | Cause::WorkspaceFull
            | Cause::Unavailable => true,
        }
    }

    /// The text without the code.
    pub(super) fn reason(&self) -> &str {
        self.text.split_once(' ').map_or("", |(_, reason)| reason)
    }

    pub(super) fn arity(command: &[u8]) -> Self {
        Self::new(format!("ERR wrong number of arguments for '{}' command", quoted(command).to_lowercase()))
    }

    /// The refusal of a write that adds data, if `policy` finds no key to evict.
    #[cold]
    pub(super) fn store_full(policy: Policy) -> Self {
        let advice = match policy {
            Policy::NoEviction => "raise --max-memory, delete keys, or run a cache with --eviction allkeys-lru",
            Policy::VolatileLru | Policy::VolatileTtl => {
                "no key with a TTL is left to evict, so raise --max-memory, set TTLs, or use --eviction allkeys-lru"
            }
            Policy::AllKeysLru => "no key was found to evict, so raise --max-memory, or delete named counters and sets",
        };
        let text = format!("OOM command not allowed when live data exceeds 95 % of the capacity; {advice}");
        Self::new(text).caused_by(Cause::StoreFull)
    }

    /// Translates the core's rejection of a transaction.
    pub(super) fn rejected(error: OperationError, status: &Status) -> Self {
        match error.kind() {
            OperationErrorKind::Full(bound @ (Bound::Keys(_) | Bound::StoreText(_))) => {
                Self::new(format!("OOM {error}{}", status.advice(bound))).caused_by(Cause::StoreFull)
            }
            OperationErrorKind::Full(Bound::Disk(_)) if status.replica().is_disk_full => {
                Self::new(format!("MISCONF {error}")).caused_by(Cause::Unavailable)
            }
            OperationErrorKind::TransactionTooLarge => {
                Self::new(format!("ERR {error}")).caused_by(Cause::TransactionTooLarge)
            }
            OperationErrorKind::Removed => Self::new(format!("READONLY {error}")).caused_by(Cause::Unavailable),
            OperationErrorKind::RolledBack => Self::new(format!("TRYAGAIN {error}")).caused_by(Cause::Unavailable),
            _ => Self::new(format!("ERR {error}")).caused_by(Cause::Limit),
        }
    }

    /// The reply to `PING` while `/ready` fails, with the code that Redis has for the nearest condition.
    pub(super) fn not_ready(why: &NotReady) -> Self {
        let code = match why {
            NotReady::Joining(_) | NotReady::TooFewMembers { .. } | NotReady::Behind => "LOADING",
            NotReady::Left { .. } | NotReady::Replaced => "MASTERDOWN",
            NotReady::DiskFull | NotReady::DirectoryDeleted => "MISCONF",
            NotReady::MissingEntries => "OOM",
            NotReady::Stopping | NotReady::Unresponsive | NotReady::Application | NotReady::NotVoting(_) => "READONLY",
        };
        Self::new(format!("{code} {why}")).caused_by(Cause::Unavailable)
    }

    /// The metric that counts this error.
    pub(super) fn count(&self) -> Count {
        match self.cause {
            Cause::Command | Cause::Refused | Cause::Limit | Cause::TransactionTooLarge => Count::RedisCommandError,
            Cause::Denied => Count::RedisDenied,
            Cause::StoreFull | Cause::BuffersFull | Cause::WorkspaceFull => Count::RedisOutOfMemory,
            Cause::Unavailable => Count::RedisUnavailable,
        }
    }
}

impl From<TypeError> for Error {
    fn from(error: TypeError) -> Self {
        match error {
            TypeError::WrongType => Self::WRONG_TYPE,
            TypeError::NotAnInteger => Self::NOT_AN_INTEGER,
            TypeError::Overflow => Self::fixed("ERR increment or decrement would overflow"),
            TypeError::OutOfMemory => Self::fixed("OOM the index does not fit").caused_by(Cause::WorkspaceFull),
            TypeError::NotANumber => Self::new(format!("ERR {error}")),
            other => Self::new(format!("ERR {other}")).caused_by(Cause::Limit),
        }
    }
}

/// The start of a client's argument, for an error text.
pub(super) fn quoted(argument: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(argument.get(..QUOTED_BYTES_MAX).unwrap_or(argument))
}
