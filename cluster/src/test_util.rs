//! An in-memory network for testing your service with several members in one process.
//!
//! With tokio's paused clock, sleeps and timeouts take no real time, which needs tokio's `test-util` feature. The
//! nodes still do their periodic work, so a simulated hour takes seconds of CPU time in a debug build.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::builder::{Builder, Launcher, Starting, recover};
use crate::api::node::Node;
use crate::clock::Clock;
use crate::config::Config;
use crate::config::address::{Seed, Target};
use crate::handle::Handle;
use crate::identity::Identity;
use crate::supervisor::{Shutdown, Supervisor};
use crate::transport::{Key, memory};

const SECRET: &str = "a secret that only tests use";
/// How long nodes may take to join or to converge.
const TIMEOUT: Duration = Duration::from_mins(2);
/// How long a new member that has the data may take to learn that it has caught up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// The first and the longest interval between two convergence checks.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// An in-memory network: no ports, no secret, and only the faults that you inject. Clones refer to the same network.
///
/// ```
/// use rumormill_cluster::test_util::Network;
///
/// // In a test: #[tokio::test(start_paused = true)], with tokio's `test-util` feature.
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() {
/// let network = Network::new();
/// let [one, two] = network.start(["one", "two"]).await;
/// network.cut_off(&two);
/// one.counter("requests").add(1).await.unwrap();
/// network.heal(&two);
/// network.settled().await;
/// assert_eq!(two.counter("requests").get(), 1);
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Network(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    links: memory::Network,
    /// The nodes' wall clocks start at the real time and then advance with tokio's clock.
    clock: Clock,
    nodes: Mutex<Nodes>,
}

#[derive(Debug, Default)]
struct Nodes {
    /// Ports are numbered from 1, and a name keeps its port across restarts.
    ports: BTreeMap<Arc<str>, u16>,
    running: BTreeMap<Arc<str>, Handle>,
    /// Killed nodes that may not have released their data directory yet.
    killed: BTreeMap<Arc<str>, Handle>,
    starts: u64,
}

impl Default for Network {
    fn default() -> Self {
        Self::new()
    }
}

fn identity(name: &str) -> Identity {
    Identity::derived(SECRET, name).expect("the secret is long enough")
}

fn key(name: &str) -> Key {
    identity(name).key_of(name).expect("every name has a key")
}

impl Builder {
    /// Uses an in-memory network instead of the real one. The node joins all nodes that are running on it, and needs no
    /// port or secret.
    pub fn network(mut self, network: &Network) -> Self {
        self.launcher = Some(Arc::clone(&network.0) as Arc<dyn Launcher>);
        self
    }
}

impl Network {
    /// An empty network.
    #[must_use]
    pub fn new() -> Self {
        let clock = Clock::simulated(Clock::system().wall_us());
        Self(Arc::new(Inner { links: memory::Network::default(), clock, nodes: Mutex::default() }))
    }

    /// Starts members with these names, and waits until they have joined and converged.
    ///
    /// # Panics
    /// A name is invalid, or a node does not join.
    pub async fn start<const N: usize>(&self, names: [&str; N]) -> [Node; N] {
        let mut nodes = Vec::new();
        for name in names {
            nodes.push(
                self.builder(name).start_empty().await.unwrap_or_else(|why| panic!("cannot start {name}: {why}")),
            );
        }
        for node in &nodes {
            node.joined(TIMEOUT).await.unwrap_or_else(|why| panic!("{} failed to join: {why}", node.name()));
        }
        self.settled().await;
        nodes.try_into().expect("there is one node per name")
    }

    /// A builder for a node on this network.
    pub fn builder(&self, name: &str) -> Builder {
        Node::builder(name).network(self)
    }

    /// Waits until all members that can reach each other have the same state. That state includes all writes that were
    /// started before this call. New members then answer reads, unless they are isolated or expect further members.
    /// Such a member delays each call by 5 s.
    ///
    /// # Panics
    /// They do not converge within two minutes.
    pub async fn settled(&self) {
        let started = Instant::now();
        let mut pause = POLL_INTERVAL_MIN;
        while !self.is_settled().await {
            assert!(started.elapsed() < TIMEOUT, "the members should converge before the timeout");
            sleep(pause).await;
            pause = (2 * pause).min(POLL_INTERVAL_MAX);
        }

        // A new member has the data before its peers have confirmed that, and refuses reads in between.
        let running: Vec<_> = self.0.nodes().running.values().cloned().collect();
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        for handle in running.iter().filter(|handle| handle.check_readable().is_err()) {
            // A test may keep a node from joining on purpose.
            let _ = timeout_at(deadline, handle.status().clone().wait_until_joined()).await;
        }
    }

    async fn is_settled(&self) -> bool {
        let running: Vec<_> = self.0.nodes().running.values().cloned().collect();
        let mut digests = BTreeMap::new();
        for handle in running {
            let Some(group) = self.0.links.group_of(key(handle.name())) else { continue };
            // The query runs after all writes that are already queued.
            let digest = handle.query(|member, _| (!member.is_waiting_for_disk()).then(|| member.digest().short()));
            let Ok(Some(digest)) = digest.await else { return false };

            let group_digest = *digests.entry(group).or_insert(digest);
            if digest != group_digest {
                return false;
            }
        }
        true
    }

    /// Delays every message that is sent from now on by this one-way latency. The default is zero.
    pub fn set_latency(&self, latency: Duration) {
        self.0.links.set_latency(latency);
    }

    /// Splits the network, replacing any earlier partition. Nodes reach only the nodes in their own group. All nodes that
    /// are not listed form one further group. They notice the split immediately, as after a [`kill`](Self::kill).
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() {
    /// let network = rumormill_cluster::test_util::Network::new();
    /// let [a, b, c, d] = network.start(["a", "b", "c", "d"]).await;
    /// network.partition(&[&[&a, &b], &[&c, &d]]);
    /// a.counter("votes").add(1);
    /// network.settled().await;
    /// assert_eq!((b.counter("votes").get(), c.counter("votes").get()), (1, 0));
    /// network.heal_all();
    /// # }
    /// ```
    pub fn partition(&self, groups: &[&[&Node]]) {
        self.0.links.partition(groups.iter().map(|group| group.iter().map(|node| key(node.name())).collect()));
    }

    /// Isolates a node from all others. It keeps running.
    pub fn cut_off(&self, node: &Node) {
        self.0.links.cut_off(key(node.name()));
    }

    /// Undoes [`cut_off`](Self::cut_off).
    pub fn heal(&self, node: &Node) {
        self.0.links.heal(key(node.name()));
    }

    /// Undoes every [`partition`](Self::partition) and [`cut_off`](Self::cut_off).
    pub fn heal_all(&self) {
        self.0.links.heal_all();
    }

    /// Stops a node without a hand-over, like `kill -9`. The others notice immediately, not
    /// [after seconds](crate::Member::is_reachable) as on a real network.
    ///
    /// A node with the same name can be started right away. Without a [disk](Builder::data_dir), it gets its data from
    /// the others.
    pub fn kill(&self, node: &Node) {
        self.0.links.kill(key(node.name()));
        node.supervisor.shut_down(Shutdown::Kill);

        let mut nodes = self.0.nodes();
        nodes.running.remove(node.name());
        nodes.killed.insert(node.name().into(), node.supervisor.handle().clone());
    }
}

impl Inner {
    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        let mut nodes = self.nodes.lock().unwrap_or_else(PoisonError::into_inner);
        nodes.running.retain(|_, handle| !handle.status().has_stopped());
        nodes.killed.retain(|_, handle| !handle.status().has_stopped());
        nodes
    }

    /// Assigns the port, the clock and the seeds of a starting node.
    fn attach(&self, config: &mut Config) -> memory::Memory {
        let mut nodes = self.nodes();
        let next_port = (nodes.ports.len() + 1) as u16;
        let port = *nodes.ports.entry(Arc::clone(&config.name)).or_insert(next_port);

        nodes.starts += 1;
        let wall_us = self.clock.wall_us();
        // Two starts at the same instant still need different incarnations.
        config.core.config.incarnation = wall_us + nodes.starts;
        config.core.config.seed = nodes.starts;
        config.clock = Clock::simulated(wall_us);

        config.advertise.clear();
        let seed = |name: &Arc<str>| Target {
            name: Arc::clone(name),
            host: nodes.ports.get(name).map(|port| format!("127.0.0.1:{port}").into()),
        };
        config.seeds = nodes.running.keys().filter(|name| **name != config.name).map(seed).map(Seed::Node).collect();

        let key = key(&config.name);
        self.links.heal(key);
        self.links.node(key, port)
    }
}

impl Launcher for Inner {
    fn launch(self: Arc<Self>, mut config: Config) -> Starting<Supervisor> {
        Box::pin(async move {
            let name = Arc::clone(&config.name);
            let killed = self.nodes().killed.get(&name).cloned();
            if let Some(killed) = killed {
                let _ = killed.status().stopped().await;
            }

            let transport = self.attach(&mut config);
            let recovered = recover(config).await?;
            let (_sender, identity) = watch::channel(identity(&name));
            let supervisor = Supervisor::start(recovered, identity, transport)?;
            self.nodes().running.insert(name, supervisor.handle().clone());
            Ok(supervisor)
        })
    }
}
