//! Executes the commands of one connection inside the replica task, and withholds replies until they are durable.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumormill_cluster::front_end::access::Role;
use rumormill_cluster::front_end::{Capacity, Count, Direction, JobContext, Policy, Refusal};
use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, PREFETCH_KEYS_MAX};
use rumormill_core::{Member, Receipt, ServiceApi as _};

use super::budget::{Attempts, CommandMemory, Mode, Rerun};
use super::commands::client::{Wait, allow_watch};
use super::context::{Client, Context, Restrictions, Settings, Shared, TimeLimit};
use super::error::{Cause, Error, Result};
use super::observer::{record_call, record_limit, record_refusal, run_handler};
use super::parser::{Args, Requests, Skip};
use super::pubsub::Scope;
use super::reply::Replies;
use super::spec::{Action, Class, Command, Stepwise, admit};
use super::steps::Progress;
use super::transaction::QueuedCommands;
use super::watch::Watched;

/// A batch ends when its replies have this size.
const BATCH_OUTPUT_BYTES: usize = 256 << 10;
/// A batch also ends when its writes have this size, because the free memory was computed before it.
const BATCH_WRITTEN_BYTES: usize = 1 << 20;
/// A larger command needs no free memory to move into a transaction.
const MOVED_BYTES_MIN: usize = 64 << 10;
/// A batch also ends after this time, so that other clients and the core's timers get their turn.
const BATCH_TIME_US: u64 = 1_000;
/// The same for a batch that will wait for the disk, which would otherwise idle for most of a pipeline's time.
const LOGGED_BATCH_TIME_US: u64 = 20_000;
/// A longer argument, such as a script, is not prefetched.
const PREFETCH_NAME_BYTES_MAX: usize = 256;

/// What the connection must wait for before its next batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Pause {
    /// Its turn among the writers, after which the same command is tried again.
    Write,
    /// A short time, in which the primary may regain its right to write. The same command is then tried again.
    Retry,
    /// Memory to become free, after which the same command is tried again.
    Memory(Duration),
    /// Its turn for this much of the pool, after which the same command is tried again.
    Buffers(Direction, usize),
    /// `WAIT`, to which the connection replies. A timeout of 0 means none.
    Copies { receipt: Receipt, other_members: usize, timeout_ms: u64 },
}

/// How a batch continues after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flow {
    /// The command has finished. From a function that only prepares a command, it means that the command may proceed.
    Done,
    /// The command has not finished. It starts the next batch.
    Yield,
}

/// A reply that depends on changes that are not durable yet.
#[derive(Debug)]
struct Uncommitted {
    /// Its position in the batch's replies.
    reply: Range<usize>,
    receipt: Receipt,
}

/// What has happened inside a transaction of the core, before its commit.
struct Executed {
    result: Result,
    /// The command has asked to run again, so `result` means nothing.
    rerun: Option<Rerun>,
    has_writes: bool,
    /// The space that the writes need in the store.
    needed_space: usize,
    /// The transaction was rolled back instead of committed.
    is_discarded: bool,
}

/// The state of a connection's commands.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) client: Client,
    pub(super) restrictions: Restrictions,
    pub(super) replies: Replies,
    pub(super) pause: Option<Pause>,
    /// The commands since `MULTI`.
    queue: Option<QueuedCommands>,
    /// The memory that `queue` may have.
    pub(super) queue_limit: usize,
    /// What the connection has reserved for everything but replies.
    pub(super) input_bytes: usize,
    pub(super) attempts: Attempts,
    /// The size of this batch's writes.
    written_bytes: usize,
    /// Up to this size they need no check for eviction. The second write of a batch determines it.
    allowance: Option<usize>,
    progress: Progress,
    uncommitted: Vec<Uncommitted>,
    /// A change that the next batch waits for, although no reply depends on it.
    barrier: Option<Receipt>,
    last_write: Option<Receipt>,
    /// Whether no command of this batch has run yet.
    is_batch_start: bool,
    /// The name of the current or latest command, if it is known.
    command: Option<&'static str>,
}

fn initial_settings(shared: &Shared) -> Settings {
    Settings { role: shared.config.tokens.is_none().then_some(Role::Admin), ..Settings::default() }
}

impl Session {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        let mut client = Client::default();
        client.id = shared.last_client_id.fetch_add(1, Relaxed) + 1;
        client.configure(initial_settings(shared));
        Self {
            shared: Arc::clone(shared),
            client,
            restrictions: Restrictions::default(),
            replies: Replies::default(),
            pause: None,
            queue: None,
            queue_limit: 0,
            input_bytes: 0,
            attempts: Attempts::default(),
            written_bytes: 0,
            allowance: None,
            progress: Progress::default(),
            uncommitted: Vec::new(),
            barrier: None,
            last_write: None,
            is_batch_start: true,
            command: None,
        }
    }

    /// The allocated bytes.
    pub(super) fn memory(&self) -> usize {
        let uncommitted = self.uncommitted.capacity() * size_of::<Uncommitted>();
        self.replies.bytes.capacity() + uncommitted + self.unfinished_memory() + self.client.pubsub.unsent_bytes()
    }

    /// The bytes that a transaction, a stepwise command or subscriptions have allocated in earlier batches.
    pub(super) fn unfinished_memory(&self) -> usize {
        self.queue.as_ref().map_or(0, QueuedCommands::memory)
            + self.progress.memory()
            + self.client.watched.memory()
            + self.client.pubsub.subscription_bytes()
    }

    /// The number of commands in the open transaction.
    pub(super) fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(QueuedCommands::len)
    }

    pub(super) fn shrink(&mut self) {
        self.replies.bytes.shrink_to_fit();
        self.uncommitted.shrink_to_fit();
    }

    /// Executes parsed commands until one has to wait, or the batch has done enough.
    pub(super) fn run_batch(&mut self, requests: &mut Requests, node: &mut JobContext<'_>) {
        self.is_batch_start = true;
        self.written_bytes = 0;
        self.allowance = None;

        let first_change = node.member.latest_change();
        let output_bytes_max = BATCH_OUTPUT_BYTES.min(self.replies.limit / 4);
        let mut reads = 0_u64;
        let mut writes = 0_u64;
        let mut others = 0_u64;
        let mut follows_timed = false;
        while let Some(args) = requests.peek() {
            // The parser turns a request that it has skipped into a command without arguments.
            let command = match (args.len(), requests.skip) {
                (0, Skip::TooLarge) => Err(Error::REQUEST_TOO_LARGE),
                (0, Skip::NoMemory) => Err(Error::BUFFERS_FULL),
                _ => Command::find(args),
            };
            let start = self.replies.len();
            let spec = command.as_ref().ok().copied();
            let class = spec.map_or(Class::Open, |command| command.class);
            if requests.executed().is_multiple_of(PREFETCH_KEYS_MAX) && class >= Class::Read {
                self.prefetch(requests, class, node);
            }

            // A queued command is counted when it runs.
            let counted =
                spec.filter(|spec| self.queue.is_none() || matches!(spec.action, Action::Exec | Action::Discard));
            let timer = counted.and_then(|spec| self.shared.stats.start(spec.id, args));

            // Commands without a timer take about a microsecond and see only milliseconds, so a few share a reading.
            if (follows_timed || timer.is_some()) && !self.is_batch_start {
                let has_time = self.advance_clock(node);
                if !has_time {
                    break;
                }
            }
            follows_timed = timer.is_some();

            self.command = spec.map(|spec| spec.name);
            match self.dispatch(command, args, node) {
                Ok(Flow::Done) => {}
                Ok(Flow::Yield) => {
                    self.attempts.spent += timer.map_or(Duration::ZERO, |timer| timer.started.elapsed());
                    break;
                }
                Err(error) => self.reply_error(start, &error),
            }

            if let Some(spec) = counted {
                let has_failed = self.replies.bytes.get(start) == Some(&b'-');
                let timer = timer.map(|timer| timer.with_earlier(self.attempts.spent));
                record_call(&self.shared, &self.client, spec, args, timer, has_failed);
            }
            requests.advance();
            self.is_batch_start = false;
            self.attempts = Attempts::default();
            match class {
                Class::Open | Class::Connection | Class::Probe => others += 1,
                Class::Read => reads += 1,
                Class::Write | Class::Script | Class::Grow => writes += 1,
            }

            let may_have_written = class != Class::Read;
            if (may_have_written && self.has_written_enough(first_change, node))
                || self.must_end_batch(output_bytes_max)
            {
                break;
            }
        }

        node.member.end_batch(node.now);
        self.client.pubsub.end_batch(self.replies.is_resp3);
        let counts = [(Count::RedisRead, reads), (Count::RedisWrite, writes), (Count::RedisOther, others)];
        for (count, commands) in counts.into_iter().filter(|(_, commands)| *commands > 0) {
            self.shared.handle.counts().add(count, commands);
        }
        self.publish_activity(self.command);
    }

    /// `first_change` is the node's latest change before the batch.
    #[inline]
    fn has_written_enough(&self, first_change: u64, node: &mut JobContext<'_>) -> bool {
        node.member.latest_change().wrapping_sub(first_change) >= node.changes_max
            || self.written_bytes >= BATCH_WRITTEN_BYTES
            || node.member.is_backlogged()
    }

    /// Whether the connection has to act before the next command. Changed settings end a batch because they can still
    /// be rolled back, and later commands would depend on them.
    #[inline]
    fn must_end_batch(&self, output_bytes_max: usize) -> bool {
        self.replies.len() + self.client.pubsub.unsent_bytes() >= output_bytes_max
            || self.pause.is_some()
            || self.client.is_closing
            || self.client.has_uncommitted_settings()
    }

    /// Returns whether the batch has time for another command.
    fn advance_clock(&self, node: &mut JobContext<'_>) -> bool {
        let (now, elapsed_us) = node.stopwatch.read();
        node.now = now;
        let limit_us = if self.uncommitted.is_empty() { BATCH_TIME_US } else { LOGGED_BATCH_TIME_US };
        elapsed_us < limit_us
    }

    fn publish_activity(&self, latest_command: Option<&'static str>) {
        let mut activity = self.client.publish_activity(&self.replies, latest_command);
        activity.queued = self.queued();
        activity.memory = self.memory();
        let count = |scope| self.client.pubsub.names(scope).len();
        activity.subscribed_channels = count(Scope::Channel) + count(Scope::Shard);
        activity.subscribed_patterns = count(Scope::Pattern);
        activity.is_blocked = matches!(self.pause, Some(Pause::Copies { .. }));
    }

    /// Prefetches the keys of the next commands of a pipeline. The first argument of most commands is a key.
    fn prefetch(&self, requests: &Requests, class: Class, node: &JobContext<'_>) {
        let is_pipeline = requests.ahead().nth(1).is_some();
        if is_pipeline {
            let names = requests.ahead().take(PREFETCH_KEYS_MAX).map(|args| args.get(1));
            let names = names.filter(|name| name.len() <= PREFETCH_NAME_BYTES_MAX);
            node.member.keys(node.now).prefetch_names(self.client.database, names, class >= Class::Write);
        }
    }

    /// Returns whether the batch no longer waits for this node's disk; it may still need a majority. A reply whose
    /// changes were rolled back becomes an error.
    pub(super) fn poll_committed(&mut self, member: &Member<Heap>) -> bool {
        // Changes commit in order, and a rollback takes all that are left.
        let last = self.uncommitted.last().map(|last| member.is_committed(&last.receipt));
        let awaits_disk =
            last == Some(Ok(false)) || self.barrier.is_some_and(|receipt| member.is_committed(&receipt) == Ok(false));
        if awaits_disk {
            return false;
        }

        let is_rolled_back = matches!(last, Some(Err(_)));
        if is_rolled_back {
            // A transaction that has changed the settings is the last of its batch.
            self.client.end_transaction(None, &mut self.replies);
            self.replace_rolled_back(member);
        }

        self.client.commit();
        self.uncommitted.clear();
        self.barrier = None;
        self.client.pubsub.send(&self.shared.hub, self.shared.handle.messenger(), member);
        true
    }

    #[cold]
    fn replace_rolled_back(&mut self, member: &Member<Heap>) {
        let old = std::mem::take(&mut self.replies.bytes);
        let mut copied = 0;
        for Uncommitted { reply, receipt } in std::mem::take(&mut self.uncommitted) {
            if let Err(error) = member.is_committed(&receipt) {
                self.replies.bytes.extend_from_slice(old.get(copied..reply.start).unwrap_or_default());
                self.reply_error(self.replies.len(), &Error::rejected(error, self.shared.handle.status()));
                copied = reply.end;
            }
        }
        self.replies.bytes.extend_from_slice(old.get(copied..).unwrap_or_default());

        // The sequence number of a write that was rolled back will be used again.
        self.last_write = None;
    }

    /// Replaces the output from `start` on by an error.
    #[cold]
    pub(super) fn reply_error(&mut self, start: usize, error: &Error) {
        self.shared.handle.counts().one(error.count());
        if error.cause == Cause::StoreFull {
            self.shared.handle.counts().one(Count::StoreFull);
        }
        record_limit(&self.shared, self.command, error);
        self.replies.replace(start, error);
    }

    /// Checks that a command may run, and then runs it or adds it to the open transaction.
    #[inline]
    fn dispatch(&mut self, command: Result<&Command>, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Flow> {
        if self.client.pubsub.is_subscribed() && !self.replies.is_resp3 {
            command.clone()?.allow_while_subscribed(args)?;
        }
        let command = match command {
            Ok(command) => command,
            Err(error) => return Err(self.reject(args, error)),
        };
        if let Err(error) = command.authorize(args, &self.client, &self.restrictions) {
            return Err(self.reject(args, error));
        }

        let Command { action, class, .. } = *command;
        // `INFO` reports this count, and cannot read it from inside its transaction.
        if class == Class::Connection {
            self.shared.stats.expired.set(node.member.deletion_stats().expired);
        }

        if self.pass_gate(command, args, node)? == Flow::Yield {
            return Ok(Flow::Yield);
        }

        match (action, &mut self.queue) {
            (Action::Quit, _) => {
                self.client.is_closing = true;
                self.replies.ok();
            }
            (Action::Reset, _) => self.reset(),
            (Action::Http, _) => {
                self.client.is_closing = true;
                self.shared.handle.counts().one(Count::RedisProtocolError);
            }
            (Action::Multi, Some(_)) => return Err(Error::fixed("ERR MULTI calls can not be nested")),
            (Action::Multi, None) => {
                self.queue = Some(QueuedCommands::new());
                self.replies.ok();
            }
            (Action::Discard, None) => return Err(Error::fixed("ERR DISCARD without MULTI")),
            (Action::Discard, Some(_)) => {
                self.end_transaction();
                self.replies.ok();
            }
            (Action::Watch, Some(_)) => return Err(Error::fixed("ERR WATCH inside MULTI is not allowed")),
            (Action::Watch, None) => return self.watch(args, node),
            (Action::Exec, None) => return Err(Error::fixed("ERR EXEC without MULTI")),
            (Action::Exec, Some(queue)) => {
                let class = queue.class();
                return self.exec(class, node);
            }
            (_, Some(queue)) => {
                // A large command takes its memory from the input buffer, which is released when this batch ends.
                // Waiting for memory beside that buffer could deadlock with other uploads.
                let moved = if args.size() > MOVED_BYTES_MIN { args.size() } else { 0 };
                if let Err(error) = queue.push(class, args, self.queue_limit.saturating_add(moved)) {
                    if let Some(flow) = self.pause_for_buffers(Direction::Input, args.size()) {
                        return Ok(flow);
                    }
                    self.fail_transaction();
                    return Err(error);
                }
                if moved > 0 && queue.memory() > self.queue_limit {
                    self.pause = Some(Pause::Memory(Duration::ZERO));
                }
                self.replies.status(b"QUEUED");
            }
            (Action::Remove(removal, _), None) if self.attempts.mode == Mode::InSteps => {
                return self.run_step(Stepwise::Remove(removal), class, args, node);
            }
            // The usual case: a command such as `GET` or `SET`, outside of `MULTI`.
            (Action::Run(handler) | Action::Subscribe(handler) | Action::Remove(_, handler), None) => {
                if self.prepare_write(class, args.size(), node)? == Flow::Yield {
                    return Ok(Flow::Yield);
                }
                admit(class, &self.restrictions)?;
                if matches!(action, Action::Remove(..)) {
                    self.attempts.mode = Mode::AtomicIfSmall;
                }
                let before = node.member.latest_change();
                let flow = self.transact(node, |cx| run_handler(cx, command, handler, args));
                if class >= Class::Write && command.names_all_keys() {
                    node.note_written(before, command.keys(args));
                }
                return flow;
            }
            (Action::Stepwise(command, _), None) => return self.run_step(command, class, args, node),
            (Action::Wait, None) => return self.start_wait(args, node),
        }
        Ok(Flow::Done)
    }

    /// Hands a `WAIT` to the connection, once the earlier writes of the batch are committed.
    fn start_wait(&mut self, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Flow> {
        let Wait { other_members, timeout_ms } = Wait::parse(args)?;
        if !self.uncommitted.is_empty() {
            return Ok(Flow::Yield);
        }

        let receipt = match self.last_write {
            Some(receipt) => receipt,
            // Without a write of its own, the connection waits for all writes of this node.
            None => {
                let ((), receipt) = node.member.transact(node.now, |_| ());
                receipt.map_err(|error| Error::rejected(error, node.status))?
            }
        };
        self.pause = Some(Pause::Copies { receipt, other_members, timeout_ms });
        Ok(Flow::Done)
    }

    /// Tells the node's gate about a command that uses data, and asks it before one that may write.
    #[inline]
    fn pass_gate(&mut self, command: &Command, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Flow> {
        let class = match (command.action, &self.queue) {
            // The outcome depends on the watched keys.
            (Action::Exec, Some(queue)) if !self.client.watched.is_empty() => queue.class().max(Class::Read),
            (Action::Exec, Some(queue)) => queue.class(),
            // The command is only queued.
            (_, Some(_)) => Class::Open,
            (_, None) => command.class,
        };
        if class == Class::Read {
            node.note_read(command.names_all_keys().then(|| command.keys(args)));
        }
        if class < Class::Write {
            return Ok(Flow::Done);
        }

        match node.admit(command.name) {
            Ok(()) => Ok(Flow::Done),
            Err(Refusal::Later | Refusal::Deposed) => {
                self.pause = Some(Pause::Retry);
                Ok(Flow::Yield)
            }
            Err(Refusal::Full) => Err(self.reject(args, Error::VOTERS_FULL)),
            Err(Refusal::DisksFull) => Err(self.reject(args, Error::DISKS_FULL)),
            Err(Refusal::NoMajority) => Err(self.reject(args, Error::NO_MAJORITY)),
        }
    }

    /// Returns the connection to its initial state.
    #[cold]
    fn reset(&mut self) {
        self.client.pubsub.unsubscribe_all();
        self.client.configure(initial_settings(&self.shared));
        self.end_transaction();
        self.replies.is_resp3 = false;
        self.replies.status(b"RESET");
    }

    /// Abandons the transaction or the stepwise command to which a rejected command belongs. Returns the reply.
    #[cold]
    fn reject(&mut self, args: Args<'_>, error: Error) -> Error {
        record_refusal(&self.shared, &self.client, args, &error);
        self.fail_transaction();
        self.progress = Progress::default();
        if args.get(0).eq_ignore_ascii_case(b"exec") { self.abort_exec(&error) } else { error }
    }

    /// Makes the `EXEC` of the open transaction fail, if there is one.
    fn fail_transaction(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.fail();
        }
    }

    fn end_transaction(&mut self) {
        self.queue = None;
        self.client.watched = Watched::default();
    }

    #[cold]
    fn abort_exec(&mut self, error: &Error) -> Error {
        self.end_transaction();
        let reason = error.text.trim_prefix("ERR ");
        Error::new(format!("EXECABORT Transaction discarded because of: {reason}")).caused_by(error.cause)
    }

    fn watch(&mut self, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Flow> {
        // The versions of keys are current only at the start of a batch.
        if !self.is_batch_start {
            return Ok(Flow::Yield);
        }

        let mut is_allowed = false;
        let flow = self.transact(node, |cx| {
            let result = allow_watch(cx, args);
            match &result {
                Ok(()) => is_allowed = true,
                Err(error) => record_refusal(cx.shared, cx.client, args, error),
            }
            result
        });

        if is_allowed {
            for name in args.skip(1) {
                self.client.watched.add(Key::new(self.client.database, name), node);
            }
        }
        flow
    }

    fn exec(&mut self, class: Class, node: &mut JobContext<'_>) -> Result<Flow> {
        // The versions of the watched keys are current only at the start of a batch.
        if !self.is_batch_start && !self.client.watched.is_empty() {
            return Ok(Flow::Yield);
        }

        let queued_bytes = self.queue.as_ref().map_or(0, QueuedCommands::memory);
        match self.prepare_write(class, queued_bytes, node) {
            Ok(Flow::Done) => {}
            Ok(Flow::Yield) => return Ok(Flow::Yield),
            Err(error) => return Err(self.abort_exec(&error)),
        }
        if let Err(error) = admit(class, &self.restrictions) {
            return Err(self.abort_exec(&error));
        }

        let Some(queue) = self.queue.take() else { return Ok(Flow::Done) };
        let watched = std::mem::take(&mut self.client.watched);
        let before = node.member.latest_change();
        let flow = self.transact(node, |cx| queue.execute(cx, &watched));
        if node.status.role.is_on()
            && let Some(keys) = queue.written_keys()
        {
            node.note_written(before, keys);
        }
        if flow == Ok(Flow::Yield) {
            // The next batch runs this `EXEC` again.
            self.queue = Some(queue);
            self.client.watched = watched;
        }
        flow
    }

    fn run_step(&mut self, command: Stepwise, class: Class, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Flow> {
        // At the start of a batch, this connection's writes are committed and the scan index has them.
        if !self.is_batch_start {
            return Ok(Flow::Yield);
        }
        if self.prepare_write(class, 0, node)? == Flow::Yield {
            return Ok(Flow::Yield);
        }

        let start = self.replies.len();
        let is_done = match admit(class, &self.restrictions) {
            Ok(()) => self.progress.step(command, args, &self.client, &mut self.replies, node),
            Err(error) => Err(error),
        };
        if is_done == Ok(false) {
            self.barrier = self.progress.receipt;
            self.last_write = self.progress.receipt.or(self.last_write);
            return Ok(Flow::Yield);
        }

        self.progress = Progress::default();
        match is_done {
            Ok(_) => Ok(Flow::Done),
            Err(error) => self.pause_for_output(start, &error).ok_or(error),
        }
    }

    /// Discards the reply from `start` on, and makes its command run again in the way that it has asked for.
    #[cold]
    fn pause_for_rerun(&mut self, start: usize, rerun: Rerun) -> Result<Flow> {
        self.attempts.grant(rerun)?;
        self.replies.truncate(start);
        self.pause = Some(Pause::Memory(Duration::ZERO));
        Ok(Flow::Yield)
    }

    /// Discards the reply from `start` on, and makes its command run again, if the memory that it lacks can be freed.
    /// If its commit has failed, the writes need `needed_space` in the store. Returns `None` if `error` is final.
    #[cold]
    fn pause_for_retry(
        &mut self,
        start: usize,
        error: &Error,
        needed_space: Option<usize>,
        node: &mut JobContext<'_>,
    ) -> Option<Flow> {
        if let Some(flow) = self.pause_for_output(start, error) {
            return Some(flow);
        }

        let policy = self.shared.handle.eviction_policy();
        let delay = self.attempts.retry(error, policy, needed_space, &self.shared.pool, node)?;
        self.replies.truncate(start);
        self.pause = Some(Pause::Memory(delay));
        Some(Flow::Yield)
    }

    /// Makes a command wait its turn if `error` means that its reply from `start` on has to wait for other clients.
    #[cold]
    fn pause_for_output(&mut self, start: usize, error: &Error) -> Option<Flow> {
        if error.cause != Cause::BuffersFull {
            return None;
        }
        let needed = self.replies.needed(start);
        self.replies.truncate(start);
        self.pause_for_buffers(Direction::Output, needed)
    }

    /// Makes a command wait for at least `needed` bytes of the pool. Returns `None` if it could never get them.
    #[cold]
    fn pause_for_buffers(&mut self, direction: Direction, needed: usize) -> Option<Flow> {
        let pool = &self.shared.pool;
        let pool_bytes = if matches!(direction, Direction::Input) { pool.capacity() } else { pool.size() };
        let attainable = pool_bytes.saturating_sub(self.input_bytes).min(pool.capacity());
        let bytes = self.attempts.next_wait(needed, attainable)?;
        self.pause = Some(Pause::Buffers(direction, bytes));
        Some(Flow::Yield)
    }

    /// Makes the node ready for a write of this class and size as far as possible. [`admit`] then decides.
    #[inline]
    fn prepare_write(&mut self, class: Class, bytes: usize, node: &mut JobContext<'_>) -> Result<Flow> {
        if class < Class::Write || self.restrictions.writes.is_some() {
            return Ok(Flow::Done);
        }

        // Whether a script writes is only known after it has run.
        if !node.may_write && class != Class::Script {
            self.pause = Some(Pause::Write);
            return Ok(Flow::Yield);
        }

        let may_add_data = class >= Class::Script || self.attempts.needed_space > 0;
        if may_add_data && node.may_write {
            let capacity = self.make_space(bytes.max(self.attempts.needed_space), node);
            self.restrictions.full = matches!(capacity, Capacity::Full).then_some(self.shared.handle.eviction_policy());
            if let Capacity::After(receipt) = capacity {
                self.barrier = Some(receipt);
                return Ok(Flow::Yield);
            }
        }
        Ok(Flow::Done)
    }

    /// Evicts keys if a write of this size needs that.
    #[inline]
    fn make_space(&mut self, bytes: usize, node: &mut JobContext<'_>) -> Capacity {
        let written = self.written_bytes;
        if written > 0 {
            let allowance = *self.allowance.get_or_insert_with(|| written + node.evictor.allowance(node.member));
            if written + bytes < allowance {
                return Capacity::Available;
            }
        }

        let uncommitted = self.uncommitted.last().map(|last| &last.receipt);
        node.evictor.make_space(node.member, bytes, uncommitted, node.now)
    }

    /// Runs `body` in a transaction of the core. Returns an error only if it does not depend on the data. If
    /// `body` writes although the job may not, it is rolled back and has to run again. So does
    /// one that is short of memory that can be freed, or that asks for it.
    #[inline]
    fn transact(
        &mut self,
        node: &mut JobContext<'_>,
        body: impl FnOnce(&mut Context<'_, '_>) -> Result,
    ) -> Result<Flow> {
        if let Some(delay) = self.attempts.prepare(node) {
            self.pause = Some(Pause::Memory(delay));
            return Ok(Flow::Yield);
        }

        let Self { shared, client, restrictions, replies, .. } = self;
        let start = replies.len();
        let may_write = node.may_write;
        let memory = CommandMemory::of(node);
        let policy = shared.handle.eviction_policy();
        let (executed, receipt) = node.member.transact_in_batch(node.now, |tx| {
            tx.limit_memory(memory.total_bytes, policy != Policy::NoEviction);
            let mut cx = Context {
                tx,
                out: replies,
                client,
                shared,
                restrictions,
                time_limit: TimeLimit::default(),
                mode: self.attempts.mode,
                scratch_bytes: memory.scratch_bytes,
                may_scan: self.attempts.may_scan,
                rerun: None,
                wall_us: node.now.wall_us.unwrap_or(0),
                scan_index: self.is_batch_start.then_some(&mut *node.scan_index),
                unindexed_keys: None,
            };
            let result = body(&mut cx).and_then(|()| cx.out.check_size());
            let rerun = cx.rerun.filter(|_| !cx.tx.is_out_of_memory());
            let result = if tx.is_out_of_memory() { Err(Error::WORKSPACE_FULL) } else { result };

            let needed_space = tx.needed_space();
            let is_aborted = rerun.is_some() || result.as_ref().is_err_and(Error::is_fatal);
            let has_writes = !is_aborted && tx.has_writes();
            let is_discarded = is_aborted || (has_writes && !may_write);
            if is_discarded {
                tx.abort();
            }
            Executed { result, rerun, has_writes, needed_space, is_discarded }
        });
        let Executed { result, rerun, has_writes, needed_space, is_discarded } = executed;
        let kept_receipt = if is_discarded { None } else { receipt.as_ref().ok() };
        self.client.end_transaction(kept_receipt, &mut self.replies);

        // The command came too early. It runs again in its turn among the writers.
        if has_writes && !may_write {
            self.replies.truncate(start);
            self.pause = Some(Pause::Write);
            return Ok(Flow::Yield);
        }

        let receipt = receipt.map_err(|error| Error::rejected(error, node.status));
        if let (Ok(_), Some(rerun)) = (&receipt, rerun) {
            return self.pause_for_rerun(start, rerun);
        }

        // Only a command that has failed without a change can run again.
        let retry = match (&receipt, &result) {
            (Err(error), _) => self.pause_for_retry(start, error, Some(needed_space), node),
            (Ok(_), Err(error)) if is_discarded => self.pause_for_retry(start, error, None, node),
            (Ok(_), _) => None,
        };
        if let Some(flow) = retry {
            return Ok(flow);
        }

        let receipt = receipt?;
        self.written_bytes += needed_space;
        if let Err(error) = result {
            self.reply_error(start, &error);
        }
        if has_writes {
            self.last_write = Some(receipt);
        }

        // `poll_committed` withholds the reply until the changes on which it depends are durable.
        if node.member.is_committed(&receipt) == Ok(true) {
            self.client.commit();
        } else {
            self.uncommitted.push(Uncommitted { reply: start..self.replies.len(), receipt });
        }
        Ok(Flow::Done)
    }
}
