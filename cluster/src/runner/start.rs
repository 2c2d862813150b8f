//! How a node begins and ends: everything is made here, and told to stop in the right order.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Node, Options};
use rumormill_store::node::Disk;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinHandle};

use super::book::Book;
use super::clients::{Clients, Joining, Others, Outside};
use super::counts::Counts;
use super::hub::{self, Command, Peers, Target};
use super::identity::{Identity, new_secret};
use super::node::{self, Ask, Input, RealTime, View};
use super::protocol::{About, Form};
use super::ready::Watch;
use super::tables::Tables;
use super::transport::Transport;

/// The profiles, each with the milliseconds between two rounds of gossip; `None`: the node finds them out.
pub const PROFILES: [(&str, Option<u32>); 5] = [
    ("adaptive", None),
    ("low-latency", Some(428)),
    ("balanced", Some(900)),
    ("low-traffic", Some(1_730)),
    ("lan", Some(100)),
];

/// How many names a cluster can have had in which members are forgotten. Memory is taken when there are so many.
const NAMES: usize = 1 << 16;
/// Of so many members the node remembers what they hold. Each takes memory for all names.
const VECTORS: usize = 64;
/// How many of them can be there at a time.
const PRESENT: usize = 1 << 12;
/// Messages of peers that wait for the node.
const NETWORK: usize = 64;
/// Requests that wait for the node.
const ASKS: usize = 16_384;
/// Commands that wait for the hub.
const COMMANDS: usize = 64;
/// Changes of one message that the node can tell of.
const EVENTS: usize = 16_384;
/// Changes that wait for a client that follows them.
const CHANGES: usize = 1_024;

/// A node with its links, before anybody connects to it.
pub struct Running {
    pub clients: Clients,
    pub hub: mpsc::Sender<Command>,
    pub peers: watch::Receiver<Peers>,
    pub counts: Arc<Counts>,
    asks: mpsc::Sender<Ask>,
    /// The task of the node. It ends when it was asked to stop, or cannot go on.
    node: JoinHandle<io::Result<u64>>,
    links: AbortHandle,
}

/// What a node is made from.
pub struct Plan {
    pub name: Arc<str>,
    /// The core as it is to be. Its events are switched on.
    pub options: Options,
    /// Whether clients write only strings that all members take.
    pub asks_for_lengths: bool,
    pub disk: Disk,
    pub identity: watch::Receiver<Identity>,
    pub targets: Vec<Target>,
    pub advertise: Vec<SocketAddr>,
    pub form: Form,
    pub counts: Arc<Counts>,
    /// How many members have to be there before the node is ready.
    pub expected: usize,
    pub hand_over: Duration,
    /// After this time members that nobody reaches are forgotten.
    pub forget_after: Option<Duration>,
    pub clock: RealTime,
    /// The copy for readers, if there are any.
    pub tables: Option<Arc<Tables>>,
    /// What the program says of itself. The node adds how long texts may be.
    pub about: watch::Receiver<About>,
}

/// What is needed to start a node, once its disk was read.
pub struct Prepared {
    plan: Plan,
    node: Node<Heap>,
}

impl Plan {
    /// Makes the node as the core has it: a cluster by itself, or what its disk knows. That takes as long as the disk takes.
    ///
    /// # Errors
    /// A sentence that says what is wrong with an option or the data directory.
    pub fn read(mut self) -> Result<Prepared, String> {
        let mut options = self.options;
        (options.config.events, options.tells_deletions, options.raw_events) = (true, true, true);
        // Where members are forgotten, each new one has a new name, and the core keeps them all.
        options.limits = options.limits.map(|limits| Limits { events: EVENTS, ..limits });
        if self.forget_after.is_some() {
            options.limits = options.limits.map(|limits| Limits {
                nodes: limits.nodes.max(NAMES),
                rows: limits.rows.max(2 * NAMES),
                known_peers: limits.known_peers.min(VECTORS),
                ..limits
            });
        }
        let mut node = Node::with_options(options).map_err(|why| why.to_string())?;
        let alone = [&*self.name];
        if self.disk.is_on() {
            drop(node.recover(&self.name, alone).map_err(|why| why.to_string())?);
            self.disk.recover(&mut node, || self.clock.now()).map_err(|why| why.to_string())?;
        } else {
            node.join(&self.name, alone, self.clock.now()).map_err(|why| why.to_string())?;
        }
        if let Some((tables, member)) = self.tables.as_ref().zip(node.member()) {
            tables.compare(member);
        }
        Ok(Prepared { plan: self, node })
    }

    /// Starts the node and its links.
    ///
    /// # Errors
    /// See [`Plan::read`].
    pub fn start<T: Transport>(self, transport: Arc<T>) -> Result<Running, String> {
        Ok(self.read()?.start(transport))
    }
}

impl Prepared {
    /// Starts the node and its links. Needs a runtime.
    #[must_use]
    pub fn start<T: Transport>(self, transport: Arc<T>) -> Running {
        let Self { plan, node } = self;
        let Plan {
            name, disk, identity, targets, mut advertise, form, counts, expected, hand_over, forget_after, ..
        } = plan;
        let (clock, tables, about) = (plan.clock, plan.tables, plan.about);
        let (peers, seen_peers) = watch::channel(Peers::default());
        let born = node.config().incarnation;
        // Names that were forgotten need no links.
        let present = if forget_after.is_some() { PRESENT } else { usize::MAX };
        let (links_max, text_bytes) = (2 * node.limits().nodes.min(present), node.limits().text_bytes);
        advertise.extend(transport.addresses());
        let book = Book::open(Arc::clone(&name), born, advertise, disk.folder().map(Into::into));

        let (network, from_network) = mpsc::channel::<Input>(NETWORK);
        let (asks, asked) = mpsc::channel(ASKS);
        let (hub, commands) = mpsc::channel(COMMANDS);
        let (view, seen) = watch::channel(View::default());
        let waits = targets.iter().any(|target| target.name != name);
        let joining = if waits {
            Joining::Waits("this node has not joined its cluster yet: it begins".into())
        } else {
            Joining::No
        };
        let (outside, seen_outside) = watch::channel(Outside { joining, ..Outside::default() });
        let changes = broadcast::Sender::new(CHANGES);
        let mark: Arc<str> = format!("{}.", &new_secret()[..16]).into();
        let clients = Clients::new(
            (Arc::clone(&name), Arc::clone(&mark), expected),
            asks.clone(),
            seen.clone(),
            seen_outside.clone(),
            changes.clone(),
            Others { peers: seen_peers.clone(), about: about.clone(), asks_for_lengths: plan.asks_for_lengths },
        );

        let settings =
            Arc::new(hub::Settings { name: Arc::clone(&name), identity, links_max, text_bytes, forget_after });
        let ready = Watch::new(expected, seen_peers.clone());
        let parts = node::Parts {
            name,
            node,
            disk,
            clock,
            mark,
            form,
            ready,
            hand_over,
            view,
            changes: changes.clone(),
            outside: seen_outside,
            tables,
            counts: Arc::clone(&counts),
        };
        let node = tokio::spawn(node::run(parts, from_network, asked));
        let parts = hub::Parts {
            changes,
            settings,
            transport,
            book,
            targets,
            node: network,
            asks: asks.clone(),
            view: seen,
            outside,
            counts: Arc::clone(&counts),
            clock,
            about,
            peers,
        };
        let links = tokio::spawn(hub::run(parts, commands)).abort_handle();
        Running { clients, hub, peers: seen_peers, counts, asks, node, links }
    }
}

impl Running {
    /// Ends when the node cannot go on.
    pub async fn failed(&mut self) -> io::Error {
        match (&mut self.node).await {
            Ok(Ok(_)) => io::Error::other("the node has ended"),
            Ok(Err(error)) => error,
            Err(error) => io::Error::other(error),
        }
    }

    /// Ends it as a crash does: both tasks, or that of the node alone. Then its links end when nobody can command them any more.
    pub fn killer(&self) -> impl Fn(bool) + Send + use<> {
        let (node, links) = (self.node.abort_handle(), self.links.clone());
        move |links_too| {
            node.abort();
            if links_too {
                links.abort();
            }
        }
    }

    /// Hands over what waits, and ends. Gives how many changes end with the node.
    pub async fn stop(mut self) -> io::Result<u64> {
        // If the node has ended already, there is nothing to hand over.
        let _ = self.asks.send(Ask::Stop).await;
        let ended = (&mut self.node).await.map_err(io::Error::other)?;
        self.end_links().await;
        ended
    }

    /// Closes the links of a node that has ended.
    pub async fn end_links(&self) {
        let (done, is_done) = oneshot::channel();
        // If the hub is gone, so are its links.
        let _ = self.hub.send(Command::Stop(done)).await;
        let _ = is_done.await;
    }
}
