//! What a connection and a command may use of the memory budget, and what happens to a command that needs more.
//!
//! A connection has [`CONNECTION_BYTES`] of its own. Anything beyond comes from the clients' [`Pool`], so clients with
//! small requests and replies keep working while others have exhausted it. Commands run one at a time, and each may use
//! the whole workspace. A command that is short of memory has changed nothing, so it can run again. A removal that
//! still does not fit runs in steps.

use std::time::Duration;

use rumormill_cluster::front_end::{JobContext, Policy, Pool};
use rumormill_core::ServiceApi as _;

use super::error::{Cause, Error, Result};
use super::limits::ATOMIC_REMOVALS_MAX;

/// The buffer memory that a connection may use without the pool.
pub(super) const CONNECTION_BYTES: usize = 16 << 10;
/// A connection returns its spare buffers after this long without a command.
pub(super) const IDLE_TIME: Duration = Duration::from_millis(100);
const ATTEMPTS_MAX: u32 = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How often a command checks whether messages and the disk have returned its memory, which takes 5 s.
const WORKSPACE_POLLS_MAX: u32 = 500;

/// The memory that the next command may use while it runs.
pub(super) struct CommandMemory {
    pub(super) total_bytes: usize,
    /// The part for intermediate results.
    pub(super) scratch_bytes: usize,
}

impl CommandMemory {
    #[inline]
    pub(super) fn of(node: &JobContext<'_>) -> Self {
        let index_bytes = node.member.store().map.order_bytes();
        let total_bytes = node.workspace.bytes.saturating_sub(index_bytes);

        let object_bytes = node.workspace.object_bytes;
        let free_object_bytes = object_bytes.saturating_sub(index_bytes).max(object_bytes / 8);
        // Until the commit, the writes take at most the other half.
        Self { total_bytes, scratch_bytes: free_object_bytes.min(total_bytes / 2) }
    }
}

/// Whether a command runs as one transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// It does at every size, like a transaction or script with all its removals.
    #[default]
    Atomic,
    /// A removal on its own, which has not turned out too large so far.
    AtomicIfSmall,
    /// A removal that was too large for one transaction.
    InSteps,
}

impl Mode {
    /// Whether a removal of this many members or keys has to run in steps. The time limit of a transaction cannot
    /// decide that, because it misses the commit.
    pub(super) fn needs_steps(self, count: usize) -> bool {
        self == Self::AtomicIfSmall && count > ATOMIC_REMOVALS_MAX
    }
}

/// How a command asks to run again, after its transaction has been discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rerun {
    /// By scanning a collection, whose index does not fit.
    WithoutIndex,
    /// Once the index of `SCAN` is current.
    WithScanIndex,
    /// In steps, because it removes too much for one transaction.
    InSteps,
}

/// The earlier attempts and steps of the current command.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    count: u32,
    has_dropped_indexes: bool,
    /// See [`Context::may_scan`](super::context::Context::may_scan).
    pub(super) may_scan: bool,
    pub(super) mode: Mode,
    /// For how long the earlier attempts and steps have run.
    pub(super) spent: Duration,
    needs_scan_index: bool,
    awaits_workspace: bool,
    polls: u32,
    has_awaited_idle: bool,
    /// The buffer memory for which the command has waited last, or `usize::MAX` if that was in vain.
    pub(super) awaited_bytes: usize,
    /// What eviction has to free before the next attempt.
    pub(super) needed_space: usize,
}

impl Attempts {
    /// Prepares another attempt. Returns the delay until the next call, or `None` if the command can run.
    #[inline]
    pub(super) fn prepare(&mut self, node: &mut JobContext<'_>) -> Option<Duration> {
        if self.count == 0 {
            return None;
        }

        if self.awaits_workspace && node.workspace.is_reduced && self.polls < WORKSPACE_POLLS_MAX {
            self.polls += 1;
            return Some(RETRY_INTERVAL);
        }

        if self.needs_scan_index {
            let is_complete = node.scan_index.build(node.member.keys(node.now));
            if !is_complete {
                return Some(Duration::ZERO);
            }
        }
        None
    }

    /// The buffer memory to wait for, after a command has found that it needs at least `needed` bytes. `None` if it
    /// would not fit into the `attainable` bytes either.
    pub(super) fn next_wait(&mut self, needed: usize, attainable: usize) -> Option<usize> {
        // Most commands stop at the limit, so their size is a guess. Other clients always use a little.
        let guess_max = attainable - attainable / 16;
        if needed > attainable || self.awaited_bytes >= guess_max {
            return None;
        }

        let guess = (2 * self.awaited_bytes).min(guess_max);
        self.awaited_bytes = needed.max(guess);
        Some(self.awaited_bytes)
    }

    /// Makes the next attempt run in the way that the command has asked for.
    ///
    /// Each way is tried once. A command that may scan, or that runs in steps, does not ask for that again.
    pub(super) fn grant(&mut self, rerun: Rerun) -> Result {
        self.count += 1;
        match rerun {
            Rerun::WithoutIndex => self.may_scan = true,
            Rerun::WithScanIndex if self.needs_scan_index => return Err(Error::NO_SCAN_INDEX),
            Rerun::WithScanIndex => self.needs_scan_index = true,
            Rerun::InSteps => self.mode = Mode::InSteps,
        }
        Ok(())
    }

    /// Makes memory for a command that was rolled back with `error`. If its commit has failed, the writes need
    /// `needed_space` in the store.
    /// Returns the delay before the next attempt, or `None` if the error is final.
    #[cold]
    pub(super) fn retry(
        &mut self,
        error: &Error,
        policy: Policy,
        needed_space: Option<usize>,
        pool: &Pool,
        node: &mut JobContext<'_>,
    ) -> Option<Duration> {
        self.count += 1;
        let delay = self.free_memory(error, policy, needed_space, pool, node);
        delay.or_else(|| self.resort_to_steps(error))
    }

    /// Starts the next remedy for a lack of memory. Returns how long it takes, or `None` if none is left.
    fn free_memory(
        &mut self,
        error: &Error,
        policy: Policy,
        needed_space: Option<usize>,
        pool: &Pool,
        node: &mut JobContext<'_>,
    ) -> Option<Duration> {
        if self.count > ATTEMPTS_MAX {
            return None;
        }

        match error.cause {
            // Only the commit fails for the size of the writes. An earlier error means that nothing is left to evict.
            Cause::StoreFull if policy != Policy::NoEviction && self.count <= ATTEMPTS_MAX / 2 => {
                self.needed_space = needed_space?;
                Some(Duration::ZERO)
            }
            Cause::WorkspaceFull if node.workspace.is_reduced && self.polls < WORKSPACE_POLLS_MAX => {
                self.awaits_workspace = true;
                Some(RETRY_INTERVAL)
            }
            Cause::WorkspaceFull if !self.has_dropped_indexes && node.member.store().map.order_bytes() > 0 => {
                self.has_dropped_indexes = true;
                node.member.limit_indexes(0);
                Some(Duration::ZERO)
            }
            // Idle connections are about to return their spare buffers.
            Cause::WorkspaceFull if pool.used() > 0 && !self.has_awaited_idle => {
                self.has_awaited_idle = true;
                Some(2 * IDLE_TIME)
            }
            _ => None,
        }
    }

    /// Makes a removal that has failed for its size run in steps. That is the last resort, because it is not atomic.
    fn resort_to_steps(&mut self, error: &Error) -> Option<Duration> {
        let is_too_large = matches!(error.cause, Cause::WorkspaceFull | Cause::TransactionTooLarge);
        if self.mode != Mode::AtomicIfSmall || !is_too_large {
            return None;
        }

        self.mode = Mode::InSteps;
        Some(Duration::ZERO)
    }
}
