//! A network in memory, for tests of your service with several members in one process.
//!
//! With tokio's paused clock such a test takes milliseconds, whatever it waits for. That needs the feature `test-util` of tokio too.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::life::{Order, Shared};
use crate::runner::hub::Target;
use crate::runner::identity::Identity;
use crate::runner::node::RealTime;
use crate::runner::start::Plan;
use crate::runner::transport::{Key, memory};
use crate::{Builder, Node};

/// All nodes on a network in memory have it.
const SECRET: &str = "a secret that only tests use";
/// How long nodes may take until they have joined, and until all hold the same.
const PATIENCE: Duration = Duration::from_mins(2);
/// The shortest and the longest time between two looks.
const LOOK: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(100));

/// Links in memory: no ports, no secret, and no loss but where you want it. Clones are the same network.
///
/// ```
/// use rumormill_cluster::test_util::Network;
///
/// // In a test: #[tokio::test(start_paused = true)], with the feature `test-util` of tokio.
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
    /// Microseconds since 1970 when the network was made. From then on its clocks go with those of tokio.
    wall_us: u64,
    began: Instant,
    places: Mutex<Places>,
}

#[derive(Debug, Default)]
struct Places {
    /// Nodes have the ports 1, 2, and so on.
    ports: BTreeMap<Arc<str>, u16>,
    running: BTreeMap<Arc<str>, Running>,
    starts: u64,
}

#[derive(Debug)]
struct Running {
    shared: Arc<Shared>,
    is_cut_off: bool,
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
    identity(name).key_of(name).expect("each name has a key")
}

impl Network {
    /// A network without nodes.
    #[must_use]
    pub fn new() -> Self {
        let wall_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
        let (links, places) = (memory::Network::default(), Mutex::default());
        Self(Arc::new(Inner { links, wall_us, began: Instant::now(), places }))
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.0.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts members with these names, and waits until they have joined.
    ///
    /// # Panics
    /// A name cannot be used, or they do not join.
    pub async fn start<const N: usize>(&self, names: [&str; N]) -> [Node; N] {
        let mut nodes = Vec::new();
        for name in names {
            nodes.push(self.builder(name).start().await.unwrap_or_else(|why| panic!("{name} does not start: {why}")));
        }
        for node in &nodes {
            node.joined(PATIENCE).await.unwrap_or_else(|why| panic!("{} does not join: {why}", node.name()));
        }
        self.settled().await;
        nodes.try_into().expect("there are as many nodes as names")
    }

    /// A further member, which joins those that are there.
    pub fn builder(&self, name: &str) -> Builder {
        Node::builder(name).network(self)
    }

    /// Waits until all members that reach each other hold the same.
    ///
    /// # Panics
    /// They do not, for a long time.
    pub async fn settled(&self) {
        let began = Instant::now();
        let mut pause = LOOK.0;
        loop {
            let running: Vec<_> = {
                let mut places = self.places();
                places.running.retain(|_, running| !running.shared.has_ended());
                places.running.values().filter(|one| !one.is_cut_off).map(|one| Arc::clone(&one.shared)).collect()
            };
            let mut held = Vec::new();
            for shared in &running {
                // What was begun before is done before this.
                let held_here = shared.clients.with_node(|node, _| {
                    node.member().filter(|member| !member.is_waiting_for_disk()).map(|member| member.digest().short())
                });
                held.push(held_here.await.ok().flatten());
            }
            if held.iter().all(|here| here.is_some() && *here == held[0]) {
                return;
            }
            assert!(began.elapsed() < PATIENCE, "the members do not come to hold the same");
            sleep(pause).await;
            pause = (2 * pause).min(LOOK.1);
        }
    }

    /// Cuts the links of a node: it goes on alone.
    pub fn cut_off(&self, node: &Node) {
        self.0.links.cut_off(key(node.name()));
        self.note(node.name(), true);
    }

    /// The node can reach the others again.
    pub fn heal(&self, node: &Node) {
        self.0.links.heal(key(node.name()));
        self.note(node.name(), false);
    }

    fn note(&self, name: &str, is_cut_off: bool) {
        if let Some(running) = self.places().running.get_mut(name) {
            running.is_cut_off = is_cut_off;
        }
    }

    /// Ends a node without a hand-over, as `kill -9` does. The others notice at once, not [after seconds](crate::Member::is_reachable) as on a real
    /// network. A node with its name can be started again; without a [disk](Builder::data_dir) it gets its data from the others.
    pub fn kill(&self, node: &Node) {
        self.0.links.end(key(node.name()));
        self.places().running.remove(node.name());
        // If it ends already, that is as good.
        let _ = node.0.orders.try_send(Order::Kill);
    }

    /// Puts a node on the network that is about to start.
    pub(crate) fn admit(&self, plan: &mut Plan) -> memory::Memory {
        let mut places = self.places();
        places.running.retain(|_, running| !running.shared.has_ended());
        let next = places.ports.len() as u16 + 1;
        let port = *places.ports.entry(Arc::clone(&plan.name)).or_insert(next);
        places.starts += 1;
        let key = key(&plan.name);
        self.0.links.heal(key);
        let wall_us = self.0.wall_us + self.0.began.elapsed().as_micros() as u64;
        // Two starts at the same moment are two.
        plan.options.config.incarnation = wall_us + places.starts;
        plan.options.config.seed = places.starts;
        plan.clock = RealTime::from(wall_us);
        plan.identity = watch::channel(identity(&plan.name)).1;
        let target = |name: &Arc<str>| {
            let host = places.ports.get(name).map(|port| format!("127.0.0.1:{port}").into());
            Target { name: Arc::clone(name), host }
        };
        plan.targets = places.running.keys().filter(|name| **name != plan.name).map(target).collect();
        self.0.links.node(key, port)
    }

    /// A node has begun.
    pub(crate) fn began(&self, shared: &Arc<Shared>) {
        let running = Running { shared: Arc::clone(shared), is_cut_off: false };
        self.places().running.insert(Arc::clone(&shared.name), running);
    }
}
