//! The limits of commands, and their errors.
//!
//! **What Redis 7.0 accepts by default works if the memory budget allows it.** Whatever a connection keeps, such as
//! requests, replies, transactions, subscriptions and messages, is limited only by the clients' [`Pool`]. Whatever a
//! command needs while it runs is limited only by the workspace. This module has the exceptions, each with its reason.
//!
//! Every error of this module is [fatal](Error::is_fatal), and the session logs its first occurrence.
#![cfg_attr(not(feature = "redis-scripts"), allow(dead_code, reason = "some limits concern only scripts"))]

use std::time::Duration;

use rumormill_cluster::front_end::{Pool, Status, VALUE_BYTES_MAX, name_bytes_max};

use super::error::{Cause, Error};

/// The size limit of a key, field or member with the default budget or a larger one.
pub const NAME_BYTES_MAX: usize = name_bytes_max(VALUE_BYTES_MAX);
/// The log and the messages repeat the key of a collection for each member, and a list of its entries names it in a URL.
pub(super) const COLLECTION_KEY_BYTES_MAX: usize = rumormill_cluster::front_end::NAME_BYTES_MAX;
/// Messages between nodes have two bytes for this length.
pub(super) const CHANNEL_BYTES_MAX: usize = u16::MAX as usize;
/// The name is part of the memory that a connection has without the pool.
pub(super) const CLIENT_NAME_BYTES_MAX: usize = 4 << 10;
/// The compiler cannot be interrupted, and takes quadratic time for some programs.
pub(super) const SCRIPT_BYTES_MAX: usize = 256 << 10;
/// The nesting of a script's result, and of encoded or decoded tables, which take native stack for each level.
pub(super) const DEPTH_MAX: usize = 128;
/// The bytes that are compared to match one name with a glob pattern, or one channel with all subscribed patterns.
pub(super) const MATCH_STEPS_MAX: usize = 32 << 20;
/// A transaction or script blocks replication too. After this time, Redis starts to refuse its other clients.
pub(super) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(5);
/// A removal of more keys or members runs in steps, unless it has to be atomic.
pub(super) const ATOMIC_REMOVALS_MAX: usize = 65_536;

/// An endless script must not outlast the primary's lease, or each attempt would cause a failover.
pub(super) fn script_timeout(status: &Status) -> Duration {
    if status.role.is_on() { Duration::from_secs(1) } else { TRANSACTION_TIMEOUT }
}

/// Loaded scripts cannot give way to data, so they get only a small part of the budget.
pub(super) fn script_cache_bytes(status: &Status) -> usize {
    status.value_bytes_max() / 2
}

/// The published messages that may wait for a subscriber or another node. Redis allows 32 MiB.
pub(super) fn backlog_bytes(pool: &Pool) -> usize {
    (pool.capacity() / 8 * 7).min(32 << 20)
}

const fn exceeded(text: &'static str) -> Error {
    Error::fixed(text).caused_by(Cause::Limit)
}

impl Error {
    pub(super) const BUFFERS_FULL: Self = Self::fixed(
        "OOM the buffers for Redis clients are full, and nothing was changed; retry later, send and request less, or \
         raise --max-memory",
    )
    .caused_by(Cause::BuffersFull);
    pub(super) const WORKSPACE_FULL: Self = Self::fixed(
        "OOM the command needs more memory than the data leaves, and nothing was changed; split it, or raise \
         --max-memory",
    )
    .caused_by(Cause::WorkspaceFull);
    pub(super) const REQUEST_TOO_LARGE: Self = exceeded(
        "ERR the command is too large, and nothing was changed: an argument may have 32 MiB, and a command 1 GiB; split it",
    );
    pub(super) const COLLECTION_KEY_TOO_LONG: Self =
        exceeded("ERR the key of a hash, set or sorted set may have 16 KiB; use a hash of the name");
    pub(super) const CHANNEL_TOO_LONG: Self = exceeded("ERR a channel may have 65535 bytes; use a hash of the name");
    pub(super) const CLIENT_NAME_TOO_LONG: Self = exceeded("ERR a client name may have 4 KiB; shorten it");
    pub(super) const MATCH_TOO_SLOW: Self =
        exceeded("ERR matching a name with the patterns takes too long; use shorter or fewer patterns");
    pub(super) const TIMED_OUT: Self = exceeded(
        "ERR the time limit is 5 s, or 1 s for a script on a primary, and nothing was changed; split the work",
    );
    pub(super) const SCRIPT_TOO_LARGE: Self = exceeded("ERR a script may have 256 KiB; pass data as arguments");
    pub(super) const SCRIPT_CACHE_FULL: Self =
        exceeded("OOM loaded scripts may take 1/64 of --max-memory, up to 16 MiB; use EVAL or SCRIPT FLUSH");
    pub(super) const RESULT_TOO_DEEP: Self =
        exceeded("ERR the script's result has more than 128 levels, and nothing was changed; flatten it");
    pub(super) const LUA_PATTERN_TOO_DEEP: Self =
        exceeded("ERR a Lua pattern may have about 200 repetitions, and nothing was changed; split it");

    /// For a value or a published message.
    #[cold]
    pub(super) fn value_too_large(limit: usize) -> Self {
        Self::new(format!(
            "ERR the value is too large, and nothing was changed: it may have 1/32 of --max-memory, which is {limit} \
             bytes on this node; split it"
        ))
        .caused_by(Cause::Limit)
    }

    #[cold]
    pub(super) fn name_too_long(limit: usize) -> Self {
        Self::new(format!("ERR a key, field or member may have {limit} bytes on this node; use a hash of the name"))
            .caused_by(Cause::Limit)
    }
}
