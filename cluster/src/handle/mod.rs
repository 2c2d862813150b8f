//! The one way into a running node, shared by HTTP, the Unix socket and the library.
//!
//! Every write is an [`Op`]. It passes one admission check here, is queued for the replica task, and is validated by
//! the core. Reads have their own queue, so that back-pressure does not delay them. A [`Handle`] does not keep the node
//! running.

mod copies;
mod lines;
mod pipeline;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Node, Now, Receipt};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::Instant;

use crate::config::address::Target;
use crate::counts::Counts;
use crate::error::Error;
use crate::keyspace::{Index, Keyspace, Sizes};
use crate::memory::eviction::{AccessTimes, Policy};
use crate::peers::{ConnectionInfo, PeerCommand};
use crate::protocol::messages::Messenger;
use crate::quorum::Confirmed;
use crate::replica::{BatchResult, Command, OPEN_BATCHES_MAX, Op, OpError, OpenBatches, Queue, WriteResult};
use crate::status::{AWAITS_SECOND_MEMBER, Health, NotReady, PAIR, Phase, Status};
use crate::transport::Stream;

pub(crate) use copies::Required;
#[cfg(feature = "http")]
pub(crate) use lines::{is_data_request, is_write_request, readdress, refuse};
#[cfg(feature = "http")]
pub(crate) use pipeline::PIPELINE_DEPTH;

/// How long a client waits for the replica task. The core drops a reply line that has waited 4 s for the disk.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The text of [`NotReady::Unresponsive`] states this value.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(1);
/// [`Handle::try_submit`] fails when this many commands are queued, not counting counter batches.
const QUEUED_WRITES_MAX: usize = 16_384;
/// The steps and the time that one call of [`Handle::sizes`] spends if it can fall back on a recent result.
const CENSUS_STEPS: usize = 128;
const CENSUS_TIMEOUT: Duration = Duration::from_secs(1);
const STREAM_QUEUE_CAPACITY: usize = 64;
pub(crate) const COMMAND_QUEUE_CAPACITY: usize = QUEUED_WRITES_MAX + OPEN_BATCHES_MAX;

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
    /// A write whose result or effect depends on the stored value, such as an increment.
    Update,
    /// A change of the membership or of the node's options.
    Manage,
}

impl Access {
    fn of(op: &Op) -> Self {
        match op {
            _ if op.changes_members() => Self::Manage,
            Op::Edit { .. } | Op::Expire { .. } | Op::CounterAddWithTtl { .. } => Self::Update,
            // These remove only what this node has seen.
            Op::CounterDelete { .. } | Op::SetRemove { .. } | Op::SetDelete { .. } => Self::Update,
            _ => Self::Write,
        }
    }
}

/// A queued write. Dropping it cancels only a write that has to run on the primary, and only if it has not run yet.
#[derive(Debug)]
pub struct Pending(Reply);

#[derive(Debug)]
enum Reply {
    One(oneshot::Receiver<WriteResult>, Confirmation),
    Batch(BatchResult<WriteResult>),
}

impl Pending {
    /// Waits until the write is durable and visible to local readers.
    ///
    /// # Errors
    /// The write was rejected, or the node stopped first.
    pub(crate) async fn committed(self) -> WriteResult {
        let result = match self.0 {
            Reply::One(reply, confirmation) => {
                let result = reply.await.ok();
                if result.as_ref().is_some_and(|result| result.as_ref().err().is_none_or(OpError::shows_data)) {
                    confirmation.wait().await?;
                }
                result
            }
            Reply::Batch(mut batch) => batch.wait_for(Option::is_some).await.ok().and_then(|result| result.clone()),
        };
        result.unwrap_or(Err(OpError::Unanswered))
    }
}

/// The result of [`Handle::submit`].
pub(crate) struct Submitted {
    pending: Result<Pending, OpError>,
    deadline: Instant,
}

/// Sends requests to a node. Clones are cheap and refer to the same node.
#[derive(Clone)]
pub struct Handle(pub(crate) Arc<Shared>, Standpoint);

/// For whom a handle reads and writes data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standpoint {
    /// For the local replica.
    Replica,
    /// For the cluster. Requests fail with [`OpError::NotPrimary`] on any other node than the primary.
    Primary,
}

/// Resolves when the result of a request may be used.
#[derive(Debug, Default)]
struct Confirmation(Option<oneshot::Receiver<()>>);

impl Confirmation {
    async fn wait(self) -> Result<(), OpError> {
        let Some(confirmed) = self.0 else { return Ok(()) };
        confirmed.await.map_err(|_| OpError::Unanswered)
    }
}

pub(crate) struct Shared {
    pub(crate) status: Status,
    /// [`Queue::Writes`].
    pub(crate) commands: mpsc::Sender<Command>,
    /// [`Queue::Reads`].
    pub(crate) reads: mpsc::Sender<Command>,
    pub(crate) peer_commands: mpsc::Sender<PeerCommand>,
    pub(crate) open_batches: Arc<OpenBatches<WriteResult>>,
    pub(crate) index: Arc<Index>,
    pub(crate) events: broadcast::Sender<Arc<str>>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) messenger: Arc<Messenger>,
    pub(crate) eviction: Policy,
    /// Only the LRU policies have it.
    pub(crate) access_times: Option<Arc<AccessTimes>>,
    pub(crate) expected_members: usize,
    pub(crate) has_disk: bool,
    pub(crate) line_tag: Arc<str>,
    pub(crate) next_line_id: AtomicU64,
    /// Provides timers to callers on other executors.
    pub(crate) runtime: tokio::runtime::Handle,
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Handle").field("name", &self.name()).finish_non_exhaustive()
    }
}

impl Handle {
    pub(crate) fn new(shared: Shared) -> Self {
        Self(Arc::new(shared), Standpoint::Replica)
    }

    /// A handle whose reads and writes are linearizable, and succeed only on the primary.
    #[cfg(feature = "http")]
    pub(crate) fn as_primary(&self) -> Self {
        Self(Arc::clone(&self.0), Standpoint::Primary)
    }

    /// Whether a client's requests for data have to go to [`Handle::as_primary`], on this node or another. Those of the
    /// library stay local.
    #[cfg(feature = "http")]
    pub(crate) fn needs_primary(&self) -> bool {
        self.1 == Standpoint::Replica && !self.status().is_embedded && self.status().replica().needs_primary
    }

    /// Both ends of a request's confirmation.
    fn confirmation(&self) -> (Option<Confirmed>, Confirmation) {
        let (confirmed, confirmation) = (self.1 == Standpoint::Primary).then(oneshot::channel).unzip();
        (confirmed, Confirmation(confirmation))
    }

    pub fn name(&self) -> &str {
        &self.0.status.name
    }

    pub fn status(&self) -> &Status {
        &self.0.status
    }

    pub fn counts(&self) -> &Arc<Counts> {
        &self.0.counts
    }

    pub fn messenger(&self) -> &Messenger {
        &self.0.messenger
    }

    #[inline]
    pub fn eviction_policy(&self) -> Policy {
        self.0.eviction
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn evicts_keys(&self) -> bool {
        self.0.eviction != Policy::NoEviction
    }

    pub fn has_disk(&self) -> bool {
        self.0.has_disk
    }

    /// Notes for LRU eviction that a client has read the key with this stored form.
    #[inline]
    pub fn touch(&self, key: &str) {
        if let Some(access_times) = &self.0.access_times {
            access_times.touch(key);
        }
    }

    /// The index for direct reads. Only an embedded node fills it.
    pub(crate) fn index(&self) -> &Index {
        &self.0.index
    }

    /// Subscribes to all future events, as JSON.
    pub fn events(&self) -> broadcast::Receiver<Arc<str>> {
        self.0.events.subscribe()
    }

    /// The admission check. The core itself rejects writes on a node that was removed.
    ///
    /// # Errors
    /// The node does not accept such requests now.
    pub fn admit(&self, access: Access) -> Result<(), OpError> {
        if self.1 == Standpoint::Primary && self.status().process().election.term_ended.is_none() {
            return Err(OpError::NotPrimary);
        }

        let is_change = access != Access::Read;
        if is_change && self.is_stopping() {
            return Err(OpError::Stopping);
        }
        if is_change && self.status().peers().is_replaced {
            return Err(OpError::Replaced);
        }
        if let Some(progress) = self.status().joining() {
            return Err(OpError::Joining(progress));
        }

        match access {
            Access::Read | Access::Update => self.check_has_data(),
            Access::Write if self.status().peers().awaits_second_member => self.check_has_data(),
            Access::Write if self.status().replica().is_refetching => Err(OpError::Refetching),
            Access::Write | Access::Manage => Ok(()),
        }
    }

    /// Keeps an empty node from reporting the keys of its cluster as missing.
    ///
    /// # Errors
    /// The node has not caught up since its start, or since it has discarded its replica.
    pub(crate) fn check_has_data(&self) -> Result<(), OpError> {
        if self.status().replica().is_refetching {
            return Err(OpError::Refetching);
        }

        match self.status().why_empty() {
            Some(why) => Err(OpError::Joining(why.into())),
            None => Ok(()),
        }
    }

    /// [`Handle::check_has_data`] for the library's reads.
    pub(crate) fn check_readable(&self) -> Result<(), Error> {
        self.check_has_data().map_err(|why| why.into_error(self.status()))
    }

    /// Whether the node has the data of its cluster, as far as it fits. Unlike readiness, this also holds while the
    /// node is full or shutting down.
    pub fn has_caught_up(&self) -> bool {
        self.status().has_caught_up()
    }

    fn is_stopping(&self) -> bool {
        self.status().process().phase == Phase::Stopping
    }

    /// Queues a write, waits for it to commit, and applies the request timeout.
    ///
    /// # Errors
    /// See [`OpError`].
    pub async fn execute(&self, op: Op) -> WriteResult {
        self.await_commit(self.submit(op).await).await
    }

    /// The first half of [`Handle::execute`]. It returns once the write is queued, so the caller can queue the next.
    pub(crate) async fn submit(&self, op: Op) -> Submitted {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let queued = async {
            self.admit(Access::of(&op))?;
            let permit = self.0.commands.reserve().await.map_err(|_| OpError::Stopping)?;
            Ok(self.enqueue(permit, op))
        };
        Submitted { pending: self.until(deadline, queued).await.unwrap_or(Err(OpError::Unanswered)), deadline }
    }

    pub(crate) async fn await_commit(&self, Submitted { pending, deadline }: Submitted) -> WriteResult {
        self.until(deadline, pending?.committed()).await.unwrap_or(Err(OpError::Unanswered))
    }

    /// Queues a write without waiting.
    ///
    /// # Errors
    /// The node does not accept writes now, or its queue is full.
    pub fn try_submit(&self, op: Op) -> Result<Pending, OpError> {
        self.admit(Access::of(&op))?;

        // The first comparison usually saves taking the lock of the batches.
        let queued = COMMAND_QUEUE_CAPACITY - self.0.commands.capacity();
        if queued >= QUEUED_WRITES_MAX && queued >= QUEUED_WRITES_MAX + self.0.open_batches.len() {
            return Err(OpError::QueueFull);
        }

        match self.0.commands.try_reserve() {
            Ok(permit) => Ok(self.enqueue(permit, op)),
            Err(TrySendError::Full(())) => Err(OpError::QueueFull),
            Err(TrySendError::Closed(())) => Err(OpError::Stopping),
        }
    }

    /// Sends the write to the replica task, where `Replica::write` (`replica/writes.rs`) executes it.
    fn enqueue(&self, permit: mpsc::Permit<'_, Command>, op: Op) -> Pending {
        let counter = match &op {
            Op::CounterDelete { name } | Op::CounterAddWithTtl { name, .. } => Some(Arc::clone(name)),
            _ => None,
        };

        let (reply, result) = oneshot::channel();
        let (confirmed, confirmation) = self.confirmation();
        permit.send(Command::Write { op, reply, confirmed });
        if let Some(name) = counter {
            // Later additions must not join a batch that is queued ahead of the reset or of a new window.
            self.0.open_batches.close(&name);
        }
        Pending(Reply::One(result, confirmation))
    }

    /// Queues a job, waiting for space if necessary. The job checks admission itself, and is dropped if the node stops.
    pub async fn submit_job(&self, queue: Queue, job: Box<dyn crate::replica::Job>) {
        let _ = self.sender(queue).send(Command::Job(job)).await;
    }

    /// Like [`Op::CounterAdd`], but merges with other queued additions, and waits in memory while the node is joining.
    pub(crate) fn add_to_counter(&self, name: &Arc<str>, delta: i64) -> Result<Pending, OpError> {
        if self.is_stopping() {
            return Err(OpError::Stopping);
        }

        let enqueue = |batch| self.0.commands.try_send(Command::AddToCounter(batch)).is_ok();
        match self.0.open_batches.add(name, delta, enqueue) {
            Some(batch) => Ok(Pending(Reply::Batch(batch))),
            None if self.0.commands.is_closed() => Err(OpError::Stopping),
            None => Err(OpError::QueueFull),
        }
    }

    /// Waits until `members` members store a committed write, counting this node, and returns their number. Returns a
    /// smaller number at the deadline, or immediately if the cluster is too small.
    pub async fn await_copies(&self, receipt: Receipt, members: usize, deadline: Instant) -> usize {
        let copied = self.call(Queue::Reads, |reply| Command::AwaitCopies { receipt, members, reply });
        if let Some(Some(copies)) = self.until(deadline, copied).await {
            return copies;
        }
        self.inspect(move |member, _| member.copies_of(&receipt)).await.unwrap_or(1)
    }

    /// Runs a short function on the core, after all writes queued before it. Back-pressure delays it.
    ///
    /// # Errors
    /// The replica task did not answer.
    pub async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Member<Heap>, Now) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        self.run(Queue::Writes, |member, _, now| query(member, now)).await
    }

    /// Runs a short function that writes nothing. It sees all acknowledged writes, and does not wait for queued ones.
    ///
    /// # Errors
    /// The replica task did not answer.
    pub async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Member<Heap>, Now) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        self.read_keyspace(|member, _, now| read(member, now)).await
    }

    /// Like [`Handle::read`], for the state of the node instead of its data. It also runs while the data is fetched
    /// again.
    ///
    /// # Errors
    /// The replica task did not answer.
    pub(crate) async fn inspect<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Member<Heap>, Now) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        self.run(Queue::Reads, |member, _, now| read(member, now)).await
    }

    /// Like [`Handle::read`], with access to the keyspace.
    ///
    /// # Errors
    /// The replica task did not answer.
    pub(crate) async fn read_keyspace<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Member<Heap>, &mut Keyspace, Now) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        self.read_partly(read, |_| true).await
    }

    /// Like [`Handle::read_keyspace`], for one step of a long read. On the primary, it waits for a confirmation only if
    /// its result `shows_data`. That covers the earlier steps too.
    ///
    /// It then yields, because the runtime would otherwise poll the sockets only every few dozen steps.
    #[cfg(feature = "http")]
    pub(crate) async fn read_step<T: Send + 'static>(
        &self,
        step: impl FnOnce(&mut Member<Heap>, &mut Keyspace, Now) -> T + Send + 'static,
        shows_data: fn(&T) -> bool,
    ) -> Result<T, OpError> {
        let result = self.read_partly(step, shows_data).await;
        tokio::task::yield_now().await;
        result
    }

    async fn read_partly<T: Send + 'static>(
        &self,
        read: impl FnOnce(&mut Member<Heap>, &mut Keyspace, Now) -> T + Send + 'static,
        shows_data: fn(&T) -> bool,
    ) -> Result<T, OpError> {
        let (confirmed, confirmation) = self.confirmation();
        let answer = self.call(Queue::Reads, |reply| Command::Read {
            read: Box::new(move |admitted| {
                let result = admitted.map(|(member, keyspace, now)| read(member, keyspace, now));
                let needs_confirmation = result.as_ref().is_ok_and(shows_data);
                let _ = reply.send(result);
                needs_confirmation
            }),
            confirmed,
        });
        let confirmed_answer = async {
            let result = answer.await.ok_or(OpError::Unanswered)??;
            // The term has ended, and a read can be repeated elsewhere.
            confirmation.wait().await.map_err(|_| OpError::NotPrimary)?;
            Ok(result)
        };
        self.until(Instant::now() + REQUEST_TIMEOUT, confirmed_answer).await.unwrap_or(Err(OpError::Unanswered))
    }

    /// Runs a short function inside the replica task, and applies the request timeout.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        queue: Queue,
        query: impl FnOnce(&mut Member<Heap>, &mut Keyspace, Now) -> T + Send + 'static,
    ) -> Result<T, OpError> {
        let answer = self.call(queue, |reply| {
            Command::Query(Box::new(move |node: &mut Node<Heap>, keyspace: &mut Keyspace, now| {
                if let Some(member) = node.member_mut() {
                    let _ = reply.send(query(member, keyspace, now));
                }
            }))
        });
        self.until(Instant::now() + REQUEST_TIMEOUT, answer).await.flatten().ok_or(OpError::Unanswered)
    }

    /// Counts the named counters, the named sets and the keys with a TTL. A scan of a large store is spread over
    /// several calls, which return the previous result meanwhile.
    ///
    /// # Errors
    /// The replica task did not answer.
    pub(crate) async fn sizes(&self) -> Result<Sizes, OpError> {
        let started = Instant::now();
        let mut steps = 0;
        loop {
            steps += 1;
            let is_last = steps >= CENSUS_STEPS || started.elapsed() >= CENSUS_TIMEOUT;
            let step = self.run(Queue::Reads, move |member, keyspace, now| {
                let census = keyspace.census();
                let sizes = census.step(member, now);
                if sizes.is_none() && is_last { census.latest() } else { sizes }
            });
            if let Some(sizes) = step.await? {
                return Ok(sizes);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Probes the replica task, and reports whether the node can accept writes.
    pub async fn health(&self) -> Health {
        let is_alive = self.until(Instant::now() + LIVENESS_TIMEOUT, self.inspect(|_, _| ())).await == Some(Ok(()));
        let problem = if is_alive { self.status().health().err() } else { Some(NotReady::Unresponsive) };
        let members = self.status().replica().members.len();
        let throttled_by = self.status().replica().throttled_by.clone();
        let full_disks = self.status().process().election.full_disks.clone();
        let clock_ahead_s = self.status().peers().clock_ahead_s;
        let awaits_second_member = self.status().peers().awaits_second_member;
        let lacks_majority = self.status().replica().lacks_majority;
        let caveat = if awaits_second_member {
            Some(AWAITS_SECOND_MEMBER)
        } else if self.status().is_in_pair() {
            Some(PAIR)
        } else {
            lacks_majority.then_some(crate::error::NO_MAJORITY)
        };
        let names = Arc::clone(&self.status().replica().members);
        let peers = Arc::clone(&self.status().peers().peers);
        let is_unreachable = |name: &&Arc<str>| peers.get(*name).is_some_and(|peer| !peer.is_connected);
        let unreachable = names.iter().filter(is_unreachable).cloned().collect();
        let can_stop = self.status().can_stop();
        Health { problem, members, clock_ahead_s, throttled_by, full_disks, caveat, unreachable, can_stop }
    }

    /// Asks the primary to hand its role over, and returns its name. The request can be lost.
    ///
    /// # Errors
    /// Why the role cannot move.
    pub fn start_failover(&self) -> Result<Arc<str>, &'static str> {
        let primary = self.status().movable_primary()?;
        self.0.reads.try_send(Command::FailOver).map_err(|_| "this node is busy or stopping; retry")?;
        Ok(primary)
    }

    /// [`Status::readiness`], preceded by a probe of the replica task.
    ///
    /// # Errors
    /// Why requests should not be sent to this node.
    pub(crate) async fn readiness(&self) -> Result<(), NotReady> {
        match self.health().await.problem {
            Some(problem) => Err(problem),
            None => self.status().readiness(),
        }
    }

    /// The open connections, sorted by peer name.
    ///
    /// # Errors
    /// The node has stopped.
    pub(crate) async fn connections(&self) -> Result<Vec<ConnectionInfo>, OpError> {
        let (reply, connections) = oneshot::channel();
        self.0.peer_commands.send(PeerCommand::List(reply)).await.map_err(|_| OpError::Unanswered)?;
        connections.await.map_err(|_| OpError::Unanswered)
    }

    /// Makes the peer manager connect to a node.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn connect(&self, target: Target) -> Result<(), OpError> {
        self.0.peer_commands.send(PeerCommand::Connect(target)).await.map_err(|_| OpError::Unanswered)
    }

    /// Whether the node `name` answers at `host` with a cluster name that differs from this node's.
    ///
    /// # Errors
    /// The node has stopped.
    pub(crate) async fn has_other_cluster_name(&self, name: Arc<str>, host: Arc<str>) -> Result<bool, OpError> {
        let (reply, differs) = oneshot::channel();
        let command = PeerCommand::HasOtherClusterName { name, host, reply };
        self.0.peer_commands.send(command).await.map_err(|_| OpError::Unanswered)?;
        differs.await.map_err(|_| OpError::Unanswered)
    }

    /// Opens a byte stream to the Redis primary. Returns `None` if the member is unreachable.
    pub async fn open_stream(&self, primary: Arc<str>) -> Option<Stream> {
        // The clients of a backup that is being tested must not reach the live data.
        if self.status().peers().is_replaced {
            return None;
        }
        let (reply, stream) = oneshot::channel();
        self.0.peer_commands.send(PeerCommand::OpenStream(primary, reply)).await.ok()?;
        stream.await.ok()
    }

    /// Lets peers forward Redis clients to this node, and returns the queue of their streams, each with its first word.
    /// Only the first call gets any.
    pub fn accept_clients(&self) -> mpsc::Receiver<(u16, Stream)> {
        let (sender, streams) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let _ = self.status().role.clients.set(sender);
        streams
    }

    /// The same for HTTP requests.
    #[cfg(feature = "http")]
    pub(crate) fn accept_requests(&self) -> mpsc::Receiver<Stream> {
        let (sender, streams) = mpsc::channel(STREAM_QUEUE_CAPACITY);
        let _ = self.status().role.requests.set(sender);
        streams
    }

    fn sender(&self, queue: Queue) -> &mpsc::Sender<Command> {
        match queue {
            Queue::Reads => &self.0.reads,
            Queue::Writes => &self.0.commands,
        }
    }

    /// Sends a command and waits for its reply. Returns `None` if the replica task drops it.
    async fn call<T>(&self, queue: Queue, command: impl FnOnce(oneshot::Sender<T>) -> Command) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        self.sender(queue).send(command(reply)).await.ok()?;
        answer.await.ok()
    }

    /// Runs a future until a deadline. Works on any executor, and after the node's runtime has shut down.
    pub(crate) async fn until<T>(&self, deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
        let timed = {
            let _runtime = self.0.runtime.enter();
            // The future is polled first. It resolves once the runtime is gone, so the dead timer is never polled.
            tokio::time::timeout_at(deadline, future)
        };
        timed.await.ok()
    }
}
