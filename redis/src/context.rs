//! What a command can use: the server's settings, the state of its connection, and a transaction.

use std::ops::Deref;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use rumormill_cluster::front_end::access::{self, Role, TokenHash};
use rumormill_cluster::front_end::{Handle, Policy, Pool, ScanIndex};
use rumormill_core::Receipt;
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Found, Key, Kind, Transaction, parse_integer};

use super::budget::{Mode, Rerun};
use super::clients::{Activity, Clients, Profile};
use super::error::{Cause, Error, Result, quoted};
use super::glob;
use super::limits::TRANSACTION_TIMEOUT;
use super::parser::Args;
use super::pubsub::{Hub, PubSub};
use super::reply::Replies;
use super::stats::Stats;
use super::watch::Watched;

/// The number of databases that `SELECT` accepts.
pub const DATABASES: u8 = 16;
/// Loops read the clock after this much work, in units of about one key lookup.
const WORK_BETWEEN_CHECKS: usize = 1_024;

/// The options of the Redis front end.
#[derive(Clone, Debug, Default)]
pub struct RedisConfig {
    /// Without tokens, clients are not authenticated.
    pub tokens: Option<access::InForce>,
    /// Glob patterns of the keys for which `NX` and `GETDEL` are allowed, although they check only this node.
    pub local_nx: Vec<String>,
    /// Whether `EVAL` is allowed. It also needs the feature `redis-scripts`.
    pub runs_scripts: bool,
    /// Clients that connect to this TCP port are served as by Redis Sentinel.
    pub sentinel_port: Option<u16>,
    /// The name by which Sentinel clients ask for the primary, if it is not `mymaster`.
    pub master_name: Option<Arc<str>>,
}

/// Runs `EVAL`, `EVALSHA` and `SCRIPT`.
pub(super) trait Interpreter: std::fmt::Debug + Send + Sync {
    fn run(&self, cx: &mut Context<'_, '_>, args: Args<'_>) -> Result;
}

/// The state that all connections share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) handle: Handle,
    pub(super) config: RedisConfig,
    pub(super) pool: Arc<Pool>,
    pub(super) hub: Arc<Hub>,
    pub(super) interpreter: Option<Box<dyn Interpreter>>,
    #[cfg_attr(not(feature = "redis-scripts"), allow(dead_code, reason = "only scripts use it"))]
    pub(super) script_timeout: Duration,
    pub(super) clients: Clients,
    pub(super) stats: Stats,
    pub(super) connections_max: usize,
    pub(super) last_client_id: AtomicU64,
}

/// The state of a connection that a transaction or script can change, and that is rolled back with it.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub(super) database: u8,
    pub(super) name: Vec<u8>,
    pub(super) is_resp3: bool,
    /// The token that the client has presented. Its role changes with the tokens file.
    pub(super) token: Option<TokenHash>,
    /// `None` until the client is authenticated.
    pub(super) role: Option<Role>,
}

/// The state of a connection. Its [`Settings`] can be read directly, but not written.
#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) id: u64,
    settings: Settings,
    /// The settings before a transaction that has changed them and is not durable yet.
    committed: Option<Box<Settings>>,
    pub(super) profile: Arc<Profile>,
    pub(super) watched: Watched,
    /// The tokens of the node that has forwarded the client, if that node has any.
    pub(super) entry_tokens: Option<Arc<access::Tokens>>,
    pub(super) pubsub: PubSub,
    /// The connection closes after the replies so far.
    pub(super) is_closing: bool,
}

impl Deref for Client {
    type Target = Settings;

    #[inline]
    fn deref(&self) -> &Settings {
        &self.settings
    }
}

impl Client {
    #[inline]
    pub(super) fn is_authenticated(&self) -> bool {
        self.role.is_some()
    }

    /// The settings, for a change that is part of the current transaction.
    pub(super) fn change(&mut self) -> &mut Settings {
        if self.committed.is_none() {
            self.committed = Some(Box::new(self.settings.clone()));
        }
        &mut self.settings
    }

    /// Replaces the settings between transactions.
    pub(super) fn configure(&mut self, settings: Settings) {
        self.settings = settings;
    }

    #[inline]
    pub(super) fn has_uncommitted_settings(&self) -> bool {
        self.committed.is_some()
    }

    /// Makes the latest transaction's changes to the settings final.
    #[inline]
    pub(super) fn commit(&mut self) {
        self.committed = None;
    }

    /// Undoes what the latest transaction has done to the connection, unless it has a receipt.
    #[inline]
    pub(super) fn end_transaction(&mut self, receipt: Option<&Receipt>, replies: &mut Replies) {
        // A new field does not compile until it is listed here. `EXEC` ends a watch even if it fails, and a killed
        // connection stays killed.
        let Self { settings, committed, pubsub, watched: _, is_closing: _, id: _, profile: _, entry_tokens: _ } = self;
        pubsub.end_transaction(receipt);
        if receipt.is_some() {
            return;
        }

        if let Some(committed) = committed.take() {
            *settings = *committed;
            replies.is_resp3 = settings.is_resp3;
        }
    }

    /// Shows the state of the connection and its latest command to other connections.
    pub(super) fn publish_activity(
        &self,
        replies: &Replies,
        command: Option<&'static str>,
    ) -> MutexGuard<'_, Activity> {
        let mut activity = self.profile.activity();
        activity.receiving_since = None;
        activity.name.clone_from(&self.name);
        activity.database = self.database;
        activity.is_resp3 = replies.is_resp3;
        activity.command = command.or(activity.command);
        activity.at = Some(tokio::time::Instant::now());
        activity
    }

    /// The role of a token. It never exceeds the role on the node that the client has reached.
    pub(super) fn role_of(&self, token: &TokenHash, tokens: &access::Tokens) -> Option<Role> {
        let role = tokens.role(token);
        self.entry_tokens.as_ref().map_or(role, |entry| role.min(entry.role(token)))
    }

    pub(super) fn require(&self, needed: Role, command: &[u8]) -> Result {
        match self.role {
            Some(role) if role >= needed => Ok(()),
            Some(_) => Err(Error::new(format!(
                "NOPERM this token has no permissions to run the '{}' command; it needs the role {}",
                quoted(command).to_lowercase(),
                access::name(needed)
            ))
            .caused_by(Cause::Denied)),
            None => Err(Error::fixed("NOAUTH Authentication required. The password is a token from --tokens-file")
                .caused_by(Cause::Denied)),
        }
    }
}

/// Why the node currently refuses some commands.
#[derive(Debug, Default)]
pub(super) struct Restrictions {
    /// The node has not caught up with its cluster.
    pub(super) is_loading: bool,
    /// The error for all reads, because the node no longer receives the writes of its cluster.
    pub(super) reads: Option<Error>,
    /// The error for all writes.
    pub(super) writes: Option<Error>,
    /// Writes that add data are refused, because this policy finds nothing to evict.
    pub(super) full: Option<Policy>,
}

/// The time limit of a transaction, which blocks the whole node.
#[derive(Debug, Default)]
pub(super) struct TimeLimit {
    /// Set on first use, so that simple commands do not read the clock.
    deadline: Option<Instant>,
    work: usize,
}

impl TimeLimit {
    #[cfg(feature = "redis-scripts")]
    pub(super) fn until(deadline: Instant) -> Self {
        Self { deadline: Some(deadline), work: 0 }
    }

    pub(super) fn check(&mut self) -> Result {
        let now = Instant::now();
        let deadline = *self.deadline.get_or_insert(now + TRANSACTION_TIMEOUT);
        if now <= deadline { Ok(()) } else { Err(Error::TIMED_OUT) }
    }

    /// Like [`TimeLimit::check`], but only after enough work.
    pub(super) fn spend(&mut self, work: usize) -> Result {
        self.work += work;
        if self.work < WORK_BETWEEN_CHECKS {
            return Ok(());
        }
        self.work = 0;
        self.check()
    }
}

/// The context of one command, or of all commands of a transaction or script.
///
/// A command that fails must not have written anything. Whatever it has appended to `out` is replaced by the error.
pub(super) struct Context<'c, 't> {
    pub(super) tx: &'c mut Transaction<'t, Heap>,
    pub(super) out: &'c mut Replies,
    pub(super) client: &'c mut Client,
    pub(super) shared: &'c Shared,
    pub(super) restrictions: &'c Restrictions,
    pub(super) time_limit: TimeLimit,
    pub(super) mode: Mode,
    /// The memory for intermediate results, which are freed before the commit.
    pub(super) scratch_bytes: usize,
    /// An earlier attempt had no memory for the index of a collection.
    pub(super) may_scan: bool,
    /// See [`Context::run_again`].
    pub(super) rerun: Option<Rerun>,
    /// Microseconds since 1970.
    pub(super) wall_us: u64,
    /// `None` if the index is missing earlier writes of this batch.
    pub(super) scan_index: Option<&'c mut ScanIndex>,
    pub(super) unindexed_keys: Option<UnindexedKeys>,
}

/// The uncommitted keys at the start of the latest `SCAN` of a transaction or script.
pub(super) struct UnindexedKeys {
    pub(super) database: u8,
    /// Each with its position in the scan, and sorted by it.
    pub(super) keys: Vec<(u64, Key<'static>)>,
}

impl Context<'_, '_> {
    /// A key in the selected database.
    #[inline]
    pub(super) fn key<'k>(&self, name: &'k [u8]) -> Key<'k> {
        Key::new(self.client.database, name)
    }

    /// Ends a handler that has to run again in another way. No further command of its transaction or script runs, and
    /// the session discards their writes and replies.
    pub(super) fn run_again(&mut self, rerun: Rerun) -> Result {
        self.rerun = Some(rerun);
        Ok(())
    }

    /// Checks that the node may store a value of this size.
    #[inline]
    pub(super) fn allow_value(&self, bytes: usize) -> Result {
        let limit = self.shared.handle.status().value_bytes_max();
        if bytes <= limit { Ok(()) } else { Err(Error::value_too_large(limit)) }
    }

    /// Checks that an intermediate result of this size fits.
    pub(super) fn allow_scratch(&self, bytes: usize) -> Result {
        if bytes <= self.scratch_bytes { Ok(()) } else { Err(Error::WORKSPACE_FULL) }
    }

    /// Checks that a command that looks like a lock is allowed for a key.
    pub(super) fn allow_local_check(&self, name: &[u8]) -> Result {
        let is_listed = || self.shared.config.local_nx.iter().any(|pattern| glob::matches(pattern.as_bytes(), name));
        if self.shared.handle.status().role.is_on() || is_listed() {
            return Ok(());
        }
        Err(Error::fixed(
            "ERR NX and GETDEL check only this node, as do commands that pop, move or edit a value. Two nodes can both \
             grant a lock or redeem a token, and an edit can be lost. If that is harmless for this key, allow it with \
             --redis-local-nx PATTERN. Otherwise remove --redis-primary off",
        )
        .caused_by(Cause::Refused))
    }
}

/// Looks up a key that must have a type.
#[inline]
pub(super) fn find<'a, 'k>(
    tx: &'a Transaction<'_, Heap>,
    key: &'k Key<'_>,
    kind: Kind,
) -> Result<Option<Found<'a, 'k, Heap>>> {
    match tx.get(key) {
        Some(found) if found.kind() != kind => Err(Error::WRONG_TYPE),
        found => Ok(found),
    }
}

#[inline]
pub(super) fn integer(argument: &[u8]) -> Result<i64> {
    parse_integer(argument).ok_or(Error::NOT_AN_INTEGER)
}

/// A command name or an option in lower case, without an allocation.
pub(super) struct Keyword {
    buffer: [u8; Self::BYTES_MAX],
    len: usize,
}

impl Keyword {
    const BYTES_MAX: usize = 24;

    /// A word that is longer than any keyword becomes empty.
    #[inline]
    pub(super) fn new(word: &[u8]) -> Self {
        let len = if word.len() <= Self::BYTES_MAX { word.len() } else { 0 };
        let mut keyword = Self { buffer: [0; Self::BYTES_MAX], len };
        for (lower, byte) in keyword.buffer.iter_mut().zip(word) {
            *lower = byte.to_ascii_lowercase();
        }
        keyword
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        self.buffer.get(..self.len).unwrap_or_default()
    }
}
