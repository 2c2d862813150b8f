//! Executes the commands of one connection inside the replica task, and withholds replies until they are durable.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::typed::{Key, PREFETCH_KEYS_MAX};
use rumormill_core::{Member, Receipt};

use super::budget::{Attempts, workspace};
use super::commands::client::{allow_watch, parse_wait};
use super::context::{Client, Context, Restrictions, Settings, Shared, TimeLimit};
use super::error::{Cause, Error, Result};
use super::observer::{observe, record_call, record_limit, record_refusal};
use super::parser::{Args, Requests, Skip};
use super::pubsub::Scope;
use super::reply::Replies;
use super::slices::Progress;
use super::spec::{Action, Class, Command, Sliced, admit};
use super::transaction::Queue;
use super::watch::Watched;
use crate::counts::Count;
use crate::http::access::Role;
use crate::memory::eviction::Policy;
use crate::memory::pool::Direction;
use crate::quorum::Permit;
use crate::replica::{Capacity, JobContext, LevelWait, require_level_1, require_level_2};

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
    /// A short time, after which the same command is tried again.
    FeatureLevel,
    /// Memory to become free, after which the same command is tried again.
    Memory(Duration),
    /// Its turn for this much of the pool, after which the same command is tried again.
    Buffers(Direction, usize),
    /// `WAIT`, to which the connection replies. A timeout of 0 means none.
    Copies { receipt: Receipt, other_members: usize, timeout_ms: u64 },
}

/// How a batch continues after a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Done,
    /// The command has not finished. It starts the next batch.
    Yield,
}

/// The state of a connection's commands.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) client: Client,
    pub(super) restrictions: Restrictions,
    pub(super) replies: Replies,
    pub(super) pause: Option<Pause>,
    queue: Option<Queue>,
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
    /// The replies that depend on changes that are not durable yet.
    uncommitted: Vec<(Range<usize>, Receipt)>,
    /// A change that the next batch waits for, although no reply depends on it.
    barrier: Option<Receipt>,
    last_write: Option<Receipt>,
    level_wait: LevelWait,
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
            level_wait: LevelWait::default(),
            is_batch_start: true,
            command: None,
        }
    }

    /// The allocated bytes.
    pub(super) fn memory(&self) -> usize {
        let uncommitted = self.uncommitted.capacity() * size_of::<(Range<usize>, Receipt)>();
        self.replies.bytes.capacity() + uncommitted + self.unfinished_memory() + self.client.pubsub.unsent_bytes()
    }

    /// The bytes that a transaction, a sliced command or subscriptions have allocated in earlier batches.
    pub(super) fn unfinished_memory(&self) -> usize {
        self.queue.as_ref().map_or(0, Queue::memory)
            + self.progress.memory()
            + self.client.watched.memory()
            + self.client.pubsub.subscription_bytes()
    }

    /// The number of commands in the open transaction.
    pub(super) fn queued(&self) -> Option<usize> {
        self.queue.as_ref().map(Queue::len)
    }

    pub(super) fn shrink(&mut self) {
        self.replies.bytes.shrink_to_fit();
        self.uncommitted.shrink_to_fit();
    }

    /// Executes parsed commands until one has to wait, or the batch has done enough.
    pub(super) fn run_batch(&mut self, requests: &mut Requests, node: &mut JobContext<'_>) {
        let (first_change, output_bytes) =
            (node.member.latest_change(), BATCH_OUTPUT_BYTES.min(self.replies.limit / 4));
        let (mut reads, mut writes, mut others) = (0_u64, 0_u64, 0_u64);
        (self.is_batch_start, self.written_bytes, self.allowance) = (true, 0, None);
        let mut was_timed = false;
        while let Some(args) = requests.peek() {
            let command = match (args.len(), requests.skip) {
                (0, Skip::TooLarge) => Err(Error::REQUEST_TOO_LARGE),
                (0, Skip::NoMemory) => Err(Error::BUFFERS_FULL),
                _ => Command::find(args),
            };
            let (start, row) = (self.replies.len(), command.as_ref().ok().copied());
            let class = row.map_or(Class::Open, |command| command.class);
            if requests.executed().is_multiple_of(PREFETCH_KEYS_MAX) && class >= Class::Read {
                self.prefetch(requests, class, node);
            }
            // A queued command is counted when it runs.
            let counted =
                row.filter(|row| self.queue.is_none() || matches!(row.action, Action::Exec | Action::Discard));
            let timer = counted.and_then(|row| self.shared.stats.start(row.id, args));
            // Commands without a timer take about a microsecond and see only milliseconds, so a few can share a reading.
            let follows_timed = std::mem::replace(&mut was_timed, timer.is_some());
            if (follows_timed || was_timed) && !self.is_batch_start && !self.advance_clock(node) {
                break;
            }
            self.command = row.map(|row| row.name);
            match self.dispatch(command, args, node) {
                Ok(Step::Done) => {}
                Ok(Step::Yield) => break,
                Err(error) => self.reply_error(start, &error),
            }
            if let Some(row) = counted {
                record_call(&self.shared, &self.client, row, args, timer, self.replies.bytes.get(start) == Some(&b'-'));
            }
            requests.advance();
            (self.is_batch_start, self.attempts) = (false, Attempts::default());
            match class {
                Class::Open | Class::Connection | Class::Probe => others += 1,
                Class::Read => reads += 1,
                Class::Write | Class::Script | Class::Grow => writes += 1,
            }
            let may_have_written = class != Class::Read;
            let has_written_enough = may_have_written
                && (node.member.latest_change().wrapping_sub(first_change) >= node.changes_max
                    || self.written_bytes >= BATCH_WRITTEN_BYTES
                    || node.member.is_backlogged());
            if has_written_enough
                || self.replies.len() + self.client.pubsub.unsent_bytes() >= output_bytes
                || self.pause.is_some()
                || self.client.is_closing
                || self.client.has_uncommitted_settings()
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

    /// Returns whether the batch has time for another command.
    fn advance_clock(&self, node: &mut JobContext<'_>) -> bool {
        let elapsed_us;
        (node.now, elapsed_us) = node.stopwatch.read();
        elapsed_us < if self.uncommitted.is_empty() { BATCH_TIME_US } else { LOGGED_BATCH_TIME_US }
    }

    fn publish_activity(&self, latest_command: Option<&'static str>) {
        let mut activity = self.client.publish_activity(&self.replies, latest_command);
        (activity.queued, activity.memory) = (self.queued(), self.memory());
        let count = |scope| self.client.pubsub.names(scope).len();
        activity.subscriptions = (count(Scope::Channel) + count(Scope::Shard), count(Scope::Pattern));
        activity.is_blocked = matches!(self.pause, Some(Pause::Copies { .. }));
    }

    /// Prefetches the keys of the next commands of a pipeline. The first argument of most commands is a key.
    fn prefetch(&self, requests: &Requests, class: Class, node: &JobContext<'_>) {
        if requests.ahead().nth(1).is_some() {
            let names = requests.ahead().take(PREFETCH_KEYS_MAX).map(|args| args.get(1));
            let names = names.filter(|name| name.len() <= PREFETCH_NAME_BYTES_MAX);
            node.member.keys(node.now).prefetch_names(self.client.database, names, class >= Class::Write);
        }
    }

    /// Returns whether the replies may be sent. Replaces those whose changes were rolled back by errors.
    pub(super) fn poll_committed(&mut self, member: &Member<Heap>) -> bool {
        // Changes commit in order, and a rollback takes all that are left.
        let last = self.uncommitted.last().map(|(_, receipt)| member.is_committed(receipt));
        if last == Some(Ok(false)) || self.barrier.is_some_and(|receipt| member.is_committed(&receipt) == Ok(false)) {
            return false;
        }
        if matches!(last, Some(Err(_))) {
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
        let (old, mut copied) = (std::mem::take(&mut self.replies.bytes), 0);
        for (reply, receipt) in std::mem::take(&mut self.uncommitted) {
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

    #[inline]
    fn dispatch(&mut self, command: Result<&Command>, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Step> {
        if self.client.pubsub.is_subscribed() && !self.replies.is_resp3 {
            command.clone()?.allow_while_subscribed(args)?;
        }
        let checked = command.and_then(|it| it.authorize(args, &self.client, &self.restrictions).map(|()| it));
        let command @ &Command { action, class, .. } = checked.map_err(|error| self.reject(args, error))?;
        if class == Class::Connection {
            self.shared.stats.expired.set(node.member.deletion_stats().expired);
        }
        if node.status.role.is_on() && self.await_permit(command, args, node)? == Step::Yield {
            return Ok(Step::Yield);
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
                self.queue = Some(Queue::new());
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
                let moved = Some(args.size()).filter(|size| *size > MOVED_BYTES_MIN).unwrap_or(0);
                if let Err(error) = queue.push(class, args, self.queue_limit.saturating_add(moved)) {
                    let step = self.await_buffers(Direction::Input, args.size()).ok_or(error);
                    return step.inspect_err(|_| self.queue.iter_mut().for_each(Queue::fail));
                }
                if moved > 0 && queue.memory() > self.queue_limit {
                    self.pause = Some(Pause::Memory(Duration::ZERO));
                }
                self.replies.status(b"QUEUED");
            }
            (Action::Run(handler) | Action::Subscribe(handler), None) => {
                if self.prepare(class, args.size(), node)? == Step::Yield {
                    return Ok(Step::Yield);
                }
                admit(class, &self.restrictions)?;
                return self.transact(node, |cx| observe(cx, command, handler, args));
            }
            (Action::Sliced(command, _), None) => return self.run_slice(command, class, args, node),
            (Action::Wait, None) => {
                let (other_members, timeout_ms) = parse_wait(args)?;
                if !self.uncommitted.is_empty() {
                    return Ok(Step::Yield);
                }
                // Without a write of its own, the connection waits for all writes of this node.
                let latest = self.last_write.map_or_else(|| node.member.transact(node.now, |_| ()).1, Ok);
                let receipt = latest.map_err(|error| Error::rejected(error, node.status))?;
                self.pause = Some(Pause::Copies { receipt, other_members, timeout_ms });
            }
        }
        Ok(Step::Done)
    }

    /// In primary mode, checks the term before a command that may write. Its reply then waits for a confirmation.
    fn await_permit(&mut self, command: &Command, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Step> {
        let class = match (command.action, &self.queue) {
            (Action::Exec, Some(queue)) => queue.class(),
            (_, Some(_)) => Class::Open,
            (_, None) => command.class,
        };
        if class < Class::Write {
            return Ok(Step::Done);
        }
        let is_deletion = matches!(command.name, "del" | "unlink" | "flushdb" | "flushall");
        match node.quorum.permit(is_deletion, node.member, node.now) {
            Permit::Now => Ok(Step::Done),
            Permit::Later => {
                self.pause = Some(Pause::FeatureLevel);
                Ok(Step::Yield)
            }
            Permit::Full => Err(self.reject(args, Error::VOTERS_FULL)),
            Permit::DisksFull => Err(self.reject(args, Error::DISKS_FULL)),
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

    /// Abandons the transaction or the sliced command to which a rejected command belongs. Returns the reply.
    #[cold]
    fn reject(&mut self, args: Args<'_>, error: Error) -> Error {
        record_refusal(&self.shared, &self.client, args, &error);
        self.queue.iter_mut().for_each(Queue::fail);
        self.progress = Progress::default();
        if args.get(0).eq_ignore_ascii_case(b"exec") { self.abort_exec(&error) } else { error }
    }

    fn end_transaction(&mut self) {
        (self.queue, self.client.watched) = (None, Watched::default());
    }

    #[cold]
    fn abort_exec(&mut self, error: &Error) -> Error {
        self.end_transaction();
        let reason = error.text.strip_prefix("ERR ").unwrap_or(&error.text);
        Error::new(format!("EXECABORT Transaction discarded because of: {reason}")).caused_by(error.cause)
    }

    fn watch(&mut self, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Step> {
        if !self.is_batch_start {
            return Ok(Step::Yield);
        }
        let mut is_allowed = false;
        let step = self.transact(node, |cx| {
            allow_watch(cx, args).inspect_err(|error| record_refusal(cx.shared, cx.client, args, error))?;
            is_allowed = true;
            Ok(())
        });
        for name in args.skip(1).filter(|_| is_allowed) {
            self.client.watched.add(Key::new(self.client.database, name), node);
        }
        step
    }

    fn exec(&mut self, class: Class, node: &mut JobContext<'_>) -> Result<Step> {
        if !self.is_batch_start && !self.client.watched.is_empty() {
            return Ok(Step::Yield);
        }
        let prepared = self.prepare(class, self.queue.as_ref().map_or(0, Queue::memory), node);
        if prepared == Ok(Step::Yield) {
            return prepared;
        }
        prepared.and_then(|_| admit(class, &self.restrictions)).map_err(|error| self.abort_exec(&error))?;
        let Some(queue) = self.queue.take() else { return Ok(Step::Done) };
        let watched = std::mem::take(&mut self.client.watched);
        let step = self.transact(node, |cx| queue.execute(cx, &watched));
        if step == Ok(Step::Yield) {
            (self.queue, self.client.watched) = (Some(queue), watched);
        }
        step
    }

    fn run_slice(&mut self, command: Sliced, class: Class, args: Args<'_>, node: &mut JobContext<'_>) -> Result<Step> {
        // At the start of a batch, this connection's writes are committed and the scan index has them.
        if !self.is_batch_start || self.prepare(class, 0, node)? == Step::Yield {
            return Ok(Step::Yield);
        }
        let start = self.replies.len();
        let is_done = admit(class, &self.restrictions)
            .and_then(|()| self.progress.step(command, args, (&self.client, &mut self.replies), node));
        if is_done == Ok(false) {
            self.barrier = self.progress.receipt;
            self.last_write = self.progress.receipt.or(self.last_write);
            return Ok(Step::Yield);
        }
        self.progress = Progress::default();
        is_done.map(|_| Step::Done).or_else(|error| self.await_output(start, &error).ok_or(error))
    }

    /// Makes a command wait its turn if `error` means that its reply from `start` on has to wait for other clients.
    #[cold]
    fn await_output(&mut self, start: usize, error: &Error) -> Option<Step> {
        let needed = (error.cause == Cause::BuffersFull).then(|| self.replies.needed(start))?;
        self.replies.truncate(start);
        self.await_buffers(Direction::Output, needed)
    }

    #[cold]
    fn await_buffers(&mut self, direction: Direction, needed: usize) -> Option<Step> {
        let pool = &self.shared.pool;
        let shared = if matches!(direction, Direction::Input) { pool.capacity() } else { pool.size() };
        let bytes = self.attempts.next_wait(needed, shared.saturating_sub(self.input_bytes).min(pool.capacity()))?;
        self.pause = Some(Pause::Buffers(direction, bytes));
        Some(Step::Yield)
    }

    /// Makes the node ready for a write of this class and size as far as possible. [`admit`] then decides.
    #[inline]
    fn prepare(&mut self, class: Class, bytes: usize, node: &mut JobContext<'_>) -> Result<Step> {
        if class < Class::Write || self.restrictions.writes.is_some() {
            return Ok(Step::Done);
        }
        // Whether a script writes is only known after it has run.
        if !node.may_write && class != Class::Script {
            self.pause = Some(Pause::Write);
            return Ok(Step::Yield);
        }
        if let Err(why) = require_level_1(node.member, node.status, node.now) {
            return self.await_level_1(node).ok_or_else(|| Error::new(format!("ERR {why}")));
        }
        if (class >= Class::Script || self.attempts.needed_space > 0) && node.may_write {
            let uncommitted = self.uncommitted.last().map(|(_, receipt)| receipt);
            let bytes = bytes.max(self.attempts.needed_space);
            let (written, allowance) = (self.written_bytes, &mut self.allowance);
            let is_allowed = written > 0
                && written + bytes < *allowance.get_or_insert_with(|| written + node.evictor.allowance(node.member));
            let capacity = if is_allowed {
                Capacity::Available
            } else {
                node.evictor.make_space(node.member, bytes, uncommitted, node.now)
            };
            self.restrictions.full = matches!(capacity, Capacity::Full).then_some(self.shared.handle.0.eviction);
            if let Capacity::After(receipt) = capacity {
                self.barrier = Some(receipt);
                return Ok(Step::Yield);
            }
        }
        Ok(Step::Done)
    }

    #[cold]
    fn await_level_1(&mut self, node: &JobContext<'_>) -> Option<Step> {
        self.level_wait.should_wait(1, node.member, node.status).then(|| self.pause_for_level(node))
    }

    fn pause_for_level(&mut self, node: &JobContext<'_>) -> Step {
        self.level_wait.start(node.member);
        self.pause = Some(Pause::FeatureLevel);
        Step::Yield
    }

    /// Runs `body` in a transaction of the core. Returns an error only if it does not depend on the data. If
    /// `body` writes although the job may not, or needs a feature level that is about to start, it is rolled back and
    /// has to run again. So does one that is short of memory that can be freed.
    #[inline]
    fn transact(
        &mut self,
        node: &mut JobContext<'_>,
        body: impl FnOnce(&mut Context<'_, '_>) -> Result,
    ) -> Result<Step> {
        if let Some(delay) = self.attempts.prepare(node) {
            self.pause = Some(Pause::Memory(delay));
            return Ok(Step::Yield);
        }
        let mut awaits_level = self.level_wait.should_wait(2, node.member, node.status);
        let Self { shared, client, restrictions, replies, .. } = self;
        let (start, may_write) = (replies.len(), node.may_write);
        let ((workspace, scratch_bytes), policy, mut needed_space) = (workspace(node), shared.handle.0.eviction, 0);
        let ((result, has_writes, is_discarded), receipt) = node.member.transact_in_batch(node.now, |tx| {
            tx.limit_memory(workspace, policy != Policy::NoEviction);
            let mut cx = Context {
                tx,
                out: replies,
                client,
                shared,
                restrictions,
                time_limit: TimeLimit::default(),
                scratch_bytes,
                may_scan: self.attempts.may_scan,
                wall_us: node.now.wall_us.unwrap_or(0),
                scan_index: self.is_batch_start.then_some(&mut *node.scan_index),
                unindexed_keys: None,
            };
            let result = body(&mut cx).and_then(|()| cx.out.check_size());
            let result = if tx.is_out_of_memory() { Err(Error::WORKSPACE_FULL) } else { result };
            needed_space = tx.needed_space();
            let is_aborted = result.as_ref().is_err_and(Error::is_fatal);
            let has_writes = !is_aborted && tx.has_writes();
            awaits_level &= tx.lacks_level_2();
            let is_discarded = is_aborted || awaits_level || has_writes && !may_write;
            if is_discarded {
                tx.abort();
            }
            (result, has_writes, is_discarded)
        });
        self.client.end_transaction(receipt.as_ref().ok().filter(|_| !is_discarded), &mut self.replies);
        if awaits_level || has_writes && !may_write {
            self.replies.truncate(start);
            if awaits_level && require_level_2(node.member, node.status, node.now).is_err() {
                return Ok(self.pause_for_level(node));
            }
            self.pause = Some(Pause::Write);
            return Ok(Step::Yield);
        }
        let receipt = receipt.map_err(|error| Error::rejected(error, node.status));
        if let Some(error) = receipt.as_ref().err().or(result.as_ref().err().filter(|_| is_discarded)) {
            if let Some(step) = self.await_output(start, error) {
                return Ok(step);
            }
            let space = (policy, receipt.is_err().then_some(needed_space));
            if let Some(delay) = self.attempts.retry(error, space, &self.shared.pool, node) {
                self.replies.truncate(start);
                self.pause = Some(Pause::Memory(delay));
                return Ok(Step::Yield);
            }
        }
        let receipt = receipt?;
        self.written_bytes += needed_space;
        if let Err(error) = result {
            self.reply_error(start, &error);
        }
        if has_writes {
            self.last_write = Some(receipt);
        }
        if node.member.is_committed(&receipt) == Ok(true) {
            self.client.commit();
        } else {
            self.uncommitted.push((start..self.replies.len(), receipt));
        }
        Ok(Step::Done)
    }
}
