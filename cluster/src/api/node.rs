//! The public handle of a node.

use std::fmt::{self, Debug, Formatter};
use std::net::SocketAddr;
use std::ops::Bound::Unbounded;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::typed::{self, COUNTER_DATABASE};
use tokio::time::sleep;

use super::counter::{Counter, saturate};
use super::iter::Iter;
use super::key::Key;
use super::map::Map;
use super::set::Set;
use super::watch::{Source, Watch};
use super::write::PendingWrite;
use crate::clock::deadline_after;
use crate::error::Error;
use crate::handle::Handle;
use crate::replica::Op;
use crate::status::{Member, NotReady, Status};
use crate::supervisor::{Shutdown, Supervisor};
use crate::task;

/// After a start that has waited for data, the program has this long to declare that it is warming up.
const DECLARATION_TIME: Duration = Duration::from_millis(50);

/// This process as a member of its cluster. Clones refer to the same node.
///
/// The node runs until [`stop`](Self::stop) or [`leave`](Self::leave). If the last `Node`, [`Key`], [`Map`], [`Set`]
/// or [`Counter`] is dropped first, the node stops as if it had crashed, and logs a warning.
#[derive(Clone)]
pub struct Node {
    pub(crate) supervisor: Arc<Supervisor>,
    #[cfg(feature = "http")]
    admin: Arc<std::sync::OnceLock<crate::http::App>>,
}

/// Omits the stored data, which may be confidential.
impl Debug for Node {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Node").field("name", &self.name()).finish_non_exhaustive()
    }
}

impl Node {
    pub(super) fn new(supervisor: Supervisor) -> Self {
        Self {
            supervisor: Arc::new(supervisor),
            #[cfg(feature = "http")]
            admin: Arc::default(),
        }
    }

    fn handle(&self) -> &Handle {
        self.supervisor.handle()
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.handle().name()
    }

    /// The UDP address to which the node is bound. If [`Builder::listen`](crate::Builder::listen) had port 0, it has the
    /// port that the system has assigned. With two addresses, this is the first one that could be used.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.supervisor.local_addr
    }

    /// The key with this name: a string, counter, hash, set or sorted set that Redis and HTTP clients share.
    #[must_use]
    pub fn key(&self, name: impl AsRef<[u8]>) -> Key {
        Key::new(&self.supervisor, typed::Key::new(0, name.as_ref()).into_owned())
    }

    /// Like [`key`](Self::key), in the database that Redis clients choose with `SELECT`.
    ///
    /// # Errors
    /// [`Error::Options`] if the database is above 15.
    pub fn key_in(&self, database: u8, name: impl AsRef<[u8]>) -> Result<Key, Error> {
        if database >= COUNTER_DATABASE {
            return Err(Error::Options(format!("the database must be below {COUNTER_DATABASE}")));
        }
        Ok(Key::new(&self.supervisor, typed::Key::new(database, name.as_ref()).into_owned()))
    }

    /// The map with this name. Maps need not be created, and an empty one uses no memory.
    #[must_use]
    pub fn map<V>(&self, name: &str) -> Map<V> {
        Map::new(&self.supervisor, name)
    }

    /// The named counter with this name. It is separate from the [key](Self::key) of that name.
    #[must_use]
    pub fn counter(&self, name: &str) -> Counter {
        Counter::new(&self.supervisor, name)
    }

    /// The named set of integers or strings with this name. It is separate from the [key](Self::key) of that name.
    #[must_use]
    pub fn set_of<T>(&self, name: &str) -> Set<T> {
        Set::new(&self.supervisor, name)
    }

    /// The names and totals of all counters, sorted by name.
    ///
    /// ```
    /// # async fn example(node: rumormill_cluster::Node) -> Result<(), rumormill_cluster::Error> {
    /// for counter in node.counters() {
    ///     let (name, total) = counter?;
    ///     println!("{name}: {total}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn counters(&self) -> Iter<(String, i64)> {
        Iter::new(self.handle(), &"counters".into(), Unbounded, Unbounded, |index, _, from| {
            let (name, total) = index.next_counter(from)?;
            Some((Arc::clone(&name), Ok((name.to_string(), saturate(total)))))
        })
    }

    /// The names of all sets that have elements, sorted. Pass a name to [`set_of`](Self::set_of).
    #[must_use]
    pub fn sets(&self) -> Iter<String> {
        Iter::new(self.handle(), &"sets".into(), Unbounded, Unbounded, |index, _, from| {
            index.next_set(from).map(|name| (Arc::clone(&name), Ok(name.to_string())))
        })
    }

    /// All members, including this node, sorted by name. After this node has stopped, none is reachable or ready.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.handle().status().members()
    }

    /// Reports the members now, and again whenever the membership or a member's reachability, readiness, labels,
    /// address or [generation](Member::generation) changes.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), rumormill_cluster::Error> {
    /// # let network = rumormill_cluster::test_util::Network::new();
    /// # let [node, other] = network.start(["one", "two"]).await;
    /// let mut changes = node.watch_members();
    /// other.set_label("role", "worker")?;
    /// loop {
    ///     let members = changes.next().await?;
    ///     if let Some(worker) = members.iter().find(|member| member.label("role") == Some("worker")) {
    ///         assert_eq!(worker.name(), other.name());
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn watch_members(&self) -> Watch<Vec<Member>> {
        Watch::new(MemberChanges { status: self.handle().status().clone(), reported: None })
    }

    /// Adds or replaces a [label](Member::label) of this node, such as its load or its shards. Connected members receive
    /// it immediately, and the others when they connect. Labels are not stored: a restarted node has those of its
    /// [builder](crate::Builder::label).
    ///
    /// Each change sends all labels to every member. Use a [`Map`] for large or rapidly changing data. Peers can see
    /// the first of two calls without the second, so put facts that belong together into one label.
    ///
    /// # Errors
    /// [`Error::Options`] if all labels together would have more than 1 KiB of JSON. They are then unchanged.
    pub fn set_label(&self, name: impl Into<String>, value: impl Into<String>) -> Result<(), Error> {
        let name = name.into();
        let value = value.into();
        self.supervisor.edit_labels(|labels| {
            labels.insert(name, value);
        })
    }

    /// Removes a label of this node, if it exists. See [`set_label`](Self::set_label).
    pub fn remove_label(&self, name: &str) {
        // Fewer labels always fit.
        let _ = self.supervisor.edit_labels(|labels| {
            labels.remove(name);
        });
    }

    /// Removes a member that will not come back. Data that only this member stores is lost. If it is still running, it
    /// rejects writes from then on. Removing a name that is not a member does nothing.
    #[must_use = "await it, or `detach` it"]
    pub fn remove_member(&self, name: &str) -> PendingWrite {
        if name == self.name() {
            let error = Error::Options("a node cannot remove itself; use `leave`".into());
            return PendingWrite::rejected(self.handle(), error);
        }
        PendingWrite::submit(self.handle(), Op::RemoveMember { name: name.into() })
    }

    /// Waits until the node has caught up with the members that it reaches.
    ///
    /// Until then, a node that restarts with its disk reads what that has. One without data has caught up already when
    /// [`Builder::start`](crate::Builder::start) returns it.
    ///
    /// The node may still be connecting to other members when this returns. For about a second, [`members`](Self::members)
    /// can therefore show most of them as not ready.
    ///
    /// # Errors
    /// [`Error::NotJoined`] after `limit`, with the members that were contacted and the outcome of each attempt. The
    /// node keeps trying, so this can be called again.
    pub fn joined(&self, limit: Duration) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let handle = self.handle().clone();
        let deadline = deadline_after(limit);
        async move {
            // The result may be ready immediately, and callers retry in a loop.
            tokio::task::coop::consume_budget().await;

            let mut status = handle.status().clone();
            if let Some(joined) = handle.until(deadline, status.wait_until_joined()).await {
                return joined;
            }

            // The deadline has passed. Report what the node still waits for.
            status.joined().map_err(not_joined)
        }
    }

    /// Waits until a node that has started without data has the cluster's. Stops the node if `limit` passes without any
    /// more data, or without the expected members.
    pub(super) async fn wait_for_data(&self, limit: Duration) -> Result<(), Error> {
        let mut status = self.handle().status().clone();
        if status.why_empty().is_none() {
            return Ok(());
        }
        let announce_readiness = self.supervisor.withhold_readiness();

        // The loop ends, because the memory budget limits the number of entries.
        let mut most_entries = self.count_entries().await;
        loop {
            let ended = self.handle().until(deadline_after(limit), status.wait_for_data()).await;
            ended.transpose()?;
            let Some(why) = status.why_empty() else { break };

            let entries = self.count_entries().await;
            let is_missing_members = matches!(status.joined(), Err(NotReady::TooFewMembers { .. }));
            if entries <= most_entries || is_missing_members {
                // A stop frees the port and the directory before it returns, so the caller can start again.
                let error = status.joined().map_or_else(not_joined, |()| Error::NotJoined(why));
                let _ = self.stop().await;
                return Err(error);
            }
            most_entries = entries;
        }

        task::spawn(async {
            sleep(DECLARATION_TIME).await;
            announce_readiness();
        });
        Ok(())
    }

    /// The entries in the replica, or 0 if its task does not answer.
    async fn count_entries(&self) -> usize {
        let handle = self.handle().clone();
        // The future of a start is `Sync`, and that of a query is not.
        let counted = task::spawn(async move { handle.inspect(|member, _| member.store().map.used().0).await });
        counted.await.ok().and_then(Result::ok).unwrap_or(0)
    }

    /// Declares whether your program accepts requests. The default is `true`, so requests may arrive as soon as the
    /// node has joined: bind your listener before starting the node. A program that has to warm up sets `false` right
    /// after the start.
    pub fn set_ready(&self, ready: bool) {
        self.supervisor.set_ready(ready);
    }

    /// Whether requests should be sent here: the node has joined, can accept writes and is not stopping, and your program
    /// is [ready](Self::set_ready). The `/ready` endpoint and other members see the same answer.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.handle().status().readiness().is_ok()
    }

    /// The HTTP API of `rumormill-net`, to mount in your own server. With axum:
    /// `.nest_service("/cluster", node.admin_service())`.
    ///
    /// Any caller can change all data and the membership, so wrap the service in an authentication layer.
    #[cfg(feature = "http")]
    #[must_use]
    pub fn admin_service(&self) -> super::admin::AdminService {
        super::admin::AdminService::new(self.handle(), &self.admin)
    }

    /// The node's Prometheus metrics as OpenMetrics text. The final `# EOF` is omitted so that you can append your own.
    ///
    /// # Errors
    /// The node has stopped or does not answer.
    #[cfg(feature = "metrics")]
    pub fn metrics(&self) -> impl Future<Output = Result<String, Error>> + Send + use<> {
        let handle = self.handle().clone();
        async move {
            let text = crate::metrics::render(&handle).await.map_err(|_| handle.status().stop_error())?;
            Ok(text.strip_suffix("# EOF\n").map(str::to_owned).unwrap_or(text))
        }
    }

    /// Shuts down gracefully: the node reports that it is not ready, rejects writes, hands its data over to other
    /// members, and closes its connections. This takes at most 10 s. Once polled, it continues even if it is dropped.
    ///
    /// The future keeps the node running like a handle, so it can be spawned. When it has resolved, with any result,
    /// another node can use the port and the data directory.
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] if writes may be lost, because the node has no disk and no other member is known to store
    /// them. If the node had already failed, every caller gets the error that stopped it.
    pub fn stop(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.shut_down(Shutdown::Stop)
    }

    /// Like [`stop`](Self::stop), and also leaves the cluster. Use it for an instance that will not come back under this
    /// name. If it is started again anyway, it joins as a new member.
    ///
    /// # Errors
    /// See [`stop`](Self::stop). In a cluster with `--redis-primary majority`, also [`Error::LeaveRefused`].
    pub fn leave(&self) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        self.shut_down(Shutdown::Leave)
    }

    fn shut_down(&self, how: Shutdown) -> impl Future<Output = Result<(), Error>> + Send + use<> {
        let supervisor = Arc::clone(&self.supervisor);
        async move {
            supervisor.shut_down(how);
            supervisor.handle().status().stopped().await
        }
    }

    /// Waits until the node has stopped for any reason. [`stop`](Self::stop) then returns the reason.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let handle = self.handle().clone();
        async move {
            let _ = handle.status().stopped().await;
        }
    }
}

struct MemberChanges {
    status: Status,
    reported: Option<Vec<Member>>,
}

impl Source<Vec<Member>> for MemberChanges {
    async fn next(&mut self) -> Result<Vec<Member>, Error> {
        loop {
            if self.status.has_stopped() {
                return Err(self.status.stop_error());
            }

            let members = self.status.members();
            if self.reported.as_ref() != Some(&members) {
                self.reported = Some(members.clone());
                return Ok(members);
            }
            self.status.changed().await?;
        }
    }
}

fn not_joined(why: NotReady) -> Error {
    Error::NotJoined(match why {
        NotReady::TooFewMembers { expected } => {
            format!("`expect_members` wants {expected} members, but fewer have been connected since the start")
        }
        why => why.to_string(),
    })
}
