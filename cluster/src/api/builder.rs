//! Configures and starts a node.

use std::fmt::{self, Debug, Formatter};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tracing::Instrument as _;

use super::node::Node;
use super::settings::{Settings, invalid};
use crate::config::Config;
use crate::error::Error;
use crate::supervisor::{Recovered, Supervisor};
use crate::task;
#[cfg(any(feature = "ring", feature = "aws-lc-rs"))]
use crate::transport::quic::Quic;

/// How long [`Builder::start`] waits without receiving any more of the cluster's data.
const DATA_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) type Starting<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + Sync>>;

/// Starts a node on something other than the real network.
pub(crate) trait Launcher: Send + Sync + std::panic::RefUnwindSafe {
    fn launch(self: Arc<Self>, config: Config) -> Starting<Supervisor>;
}

/// The options of a node.
///
/// With [`Node::from_env`], an option that is not set in code comes from the environment, with the names of
/// `rumormill-net`. The variable is `RUMORMILL_` followed by the method's name in upper case, unless the method says
/// otherwise. Lists are separated by commas, and durations may have a unit (`ms`, `s`, `m`, `h` or `d`):
///
/// ```sh
/// RUMORMILL_JOIN=n1@10.0.0.1:7117,n2@10.0.0.2:7117 RUMORMILL_LABEL=zone=a,role=web RUMORMILL_FORGET_AFTER=10m
/// ```
///
/// The `rumormill-net` variables for logging and clients are ignored, as are `RUMORMILL_MAX_LINE_BYTES`,
/// `RUMORMILL_CAPACITY_PROFILE`, `RUMORMILL_SEED` and `RUMORMILL_INCARNATION`.
#[derive(Clone, Default)]
#[must_use = "`start` starts the node"]
pub struct Builder {
    settings: Settings,
    pub(crate) launcher: Option<Arc<dyn Launcher>>,
}

/// Omits the secret.
impl Debug for Builder {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        let name = self.settings.values.get("NAME");
        let join = self.settings.lists.get("JOIN");
        to.debug_struct("Builder").field("name", &name).field("join", &join).finish_non_exhaustive()
    }
}

impl Node {
    /// A builder that takes its options from the environment. See [`Builder`].
    pub fn from_env() -> Builder {
        Builder { settings: Settings { reads_env: true, ..Settings::default() }, launcher: None }
    }

    /// A builder for a node with this [name](Builder::name).
    pub fn builder(name: impl Into<String>) -> Builder {
        Builder::default().name(name)
    }
}

/// Defines a builder method for each numeric option.
macro_rules! numeric_options {
    ($($(#[$doc:meta])+ $method:ident($argument:ident: $type:ty) = $option:literal;)+) => {
        $($(#[$doc])+
        pub fn $method(self, $argument: $type) -> Self {
            self.set($option, $argument.to_string())
        })+
    };
}

impl Builder {
    fn set(mut self, option: &'static str, value: String) -> Self {
        self.settings.values.insert(option, value);
        self
    }

    fn set_list(mut self, option: &'static str, values: impl Iterator<Item = String>) -> Self {
        self.settings.lists.insert(option, values.collect());
        self
    }

    fn set_path(mut self, option: &'static str, path: PathBuf) -> Self {
        self.settings.paths.insert(option, path);
        self
    }

    /// The node's name: 1 to 64 letters, digits, `.`, `-` and `_`. It must be unique in the cluster. A node that restarts
    /// under the same name is the same member. With [`Node::from_env`] on Linux, the default is the host name.
    pub fn name(self, name: impl Into<String>) -> Self {
        self.set("NAME", name.into())
    }

    /// The members to join, each as `host`, `host:port` or `name@host:port`. One that answers is enough, and all
    /// members can use the same list. Without a list, this node starts a new cluster.
    ///
    /// A host without a name stands for the nodes at all of its addresses, such as the Pods of a headless Kubernetes
    /// Service, and is resolved again periodically. If none of them has a cluster yet, those that find their own
    /// address in the list form one after 5 s. A bare word that is the name of a known member also refers to that member.
    ///
    /// In a list of names, the member listed first starts the cluster if no other answers.
    pub fn join<T: Into<String>>(self, members: impl IntoIterator<Item = T>) -> Self {
        self.set_list("JOIN", members.into_iter().map(Into::into))
    }

    /// The name of the cluster, in the form of a [node's name](Self::name). Nodes with different cluster names never
    /// connect, even if they share a secret. A node without one connects to any, so it can be added in a rolling restart.
    pub fn cluster_name(self, name: impl Into<String>) -> Self {
        self.set("CLUSTER_NAME", name.into())
    }

    /// Evicts members that no node has reached for this long. Use it when every instance has a new name. It must be at
    /// least a minute, and the same on all members. `Duration::MAX` never evicts.
    ///
    /// An evicted member that is still running rejoins when it reaches the cluster, and brings its data. A node evicts
    /// members only while it reaches a majority, so that the two sides of a partition do not evict each other.
    ///
    /// The writes of an evicted member remain. It also still uses one key in each counter that it added to.
    pub fn forget_after(self, unreachable: Duration) -> Self {
        self.set("FORGET_AFTER", unreachable.as_secs().to_string())
    }

    /// The UDP address for other members. The default is `0.0.0.0:7117`. With port 0, the system assigns a port,
    /// which [`Node::local_addr`] returns.
    pub fn listen(self, address: SocketAddr) -> Self {
        self.listen_all([address])
    }

    /// Like [`listen`](Self::listen), with one IPv4 and one IPv6 address. The variable is `RUMORMILL_LISTEN`.
    pub fn listen_all(self, addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.set_list("LISTEN", addresses.into_iter().map(|address| address.to_string()))
    }

    /// The address at which others reach this node. Set it if the node cannot detect it, such as behind port
    /// forwarding.
    pub fn advertise(self, address: SocketAddr) -> Self {
        self.advertise_all([address])
    }

    /// Like [`advertise`](Self::advertise), with several addresses. The variable is `RUMORMILL_ADVERTISE`.
    pub fn advertise_all(self, addresses: impl IntoIterator<Item = SocketAddr>) -> Self {
        self.set_list("ADVERTISE", addresses.into_iter().map(|address| address.to_string()))
    }

    /// The secret that all members share: at least 20 unguessable bytes.
    ///
    /// Prefer 64 random hexadecimal digits, as from `openssl rand -hex 32`. You can list several such secrets, one per
    /// line: a node uses the first and accepts all. To rotate one, restart all nodes after each of these steps: append
    /// the new secret, move it to the top, and remove the old one.
    ///
    /// Any other text is a single secret as a whole, so a passphrase cannot be rotated. Adding a line changes the
    /// secret, and splits the cluster until all nodes have the same text.
    pub fn secret(self, secret: impl Into<String>) -> Self {
        self.set("SECRET", secret.into())
    }

    /// A file with the shared secret. It takes precedence over [`secret`](Self::secret).
    pub fn secret_file(self, path: impl Into<PathBuf>) -> Self {
        self.set_path("SECRET_FILE", path.into())
    }

    /// A file with this node's private key, for a cluster without a shared secret. [`peers`](Self::peers) then lists the
    /// other nodes. It takes precedence over any secret.
    pub fn key_file(self, path: impl Into<PathBuf>) -> Self {
        self.set_path("KEY_FILE", path.into())
    }

    /// The public keys of the other nodes, each as `name=KEY`. The variable is `RUMORMILL_PEER`.
    pub fn peers<T: Into<String>>(self, keys: impl IntoIterator<Item = T>) -> Self {
        self.set_list("PEER", keys.into_iter().map(Into::into))
    }

    /// The data directory. With it, a completed write is on disk. Unlike in `rumormill-net`, the default is `off`,
    /// which keeps the data in memory.
    ///
    /// Each node uses its own subdirectory. A node that is named after its host does not start if only other names
    /// have data there, because its host name may have changed.
    pub fn data_dir(self, path: impl Into<PathBuf>) -> Self {
        self.set_path("DATA_DIR", path.into())
    }

    /// Adds a label that other members can [read](crate::Member::label), such as the address of your service. All labels
    /// together may have at most 1 KiB. [`Node::set_label`] changes them later.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.settings.labels.insert(name.into(), value.into());
        self
    }

    /// The trade-off between latency and traffic: `adaptive` (the default), `lan`, `low-latency`, `balanced` or
    /// `low-traffic`.
    pub fn profile(self, name: impl Into<String>) -> Self {
        self.set("PROFILE", name.into())
    }

    /// The gossip strategy: `relay` (the default) sends all changes through one member, and needs fewer messages.
    /// `rumor` passes them from peer to peer.
    pub fn strategy(self, name: impl Into<String>) -> Self {
        self.set("STRATEGY", name.into())
    }

    /// The memory budget, as a size such as `"512MiB"` or `"1.5GB"`, or as a number of bytes. The default is 1 GiB,
    /// which is enough for a million keys with 200-byte values, and the minimum is 32 MiB. Memory is used only as data
    /// arrives. A full node rejects writes with [`Error::Full`]. Use the same value on all members.
    ///
    /// The budget determines [`max_keys`](Self::max_keys) and [`max_store_text_bytes`](Self::max_store_text_bytes),
    /// unless they are set.
    pub fn max_memory(self, size: impl fmt::Display) -> Self {
        self.set("MAX_MEMORY", size.to_string())
    }

    /// Which keys and map entries a write deletes, on all members, when the store is 90 % full. Use the same policy on
    /// all members. A named [`Set`](crate::Set) is never evicted, and of a [`Counter`](crate::Counter) only its window.
    ///
    /// | Policy | Deletes |
    /// |---|---|
    /// | `noeviction` (the default) | nothing: a write that does not fit fails with [`Error::Full`] |
    /// | `allkeys-lru` | the entries that no member has read or written for the longest time |
    /// | `volatile-lru` | the same, among the entries with a TTL |
    /// | `volatile-ttl` | the older entries and windows of counters that expire first |
    ///
    /// [`Map::get`](crate::Map::get) and [`Map::get_bytes`](crate::Map::get_bytes) count as reads; iterating and
    /// watching do not.
    pub fn eviction(self, policy: impl Into<String>) -> Self {
        self.set("EVICTION", policy.into())
    }

    numeric_options! {
        /// Makes [`Node::joined`] wait until this many members have been connected since the start, including this
        /// node. The default is 1.
        expect_members(members: usize) = "EXPECT_MEMBERS";
        /// The number of peers per round of the `rumor` strategy.
        fanout(peers: usize) = "FANOUT";
        /// The time between two gossip rounds. It overrides the [profile](Self::profile).
        gossip_interval_ms(milliseconds: u32) = "GOSSIP_INTERVAL_MS";
        /// The maximum number of keys in all maps, counters and sets together. By default, only
        /// [`max_memory`](Self::max_memory) limits it. Use the same value on all members.
        max_keys(keys: usize) = "MAX_KEYS";
        /// The maximum length of a key or value, measured as JSON. The default is 65,536.
        max_text_bytes(bytes: usize) = "MAX_TEXT_BYTES";
        /// The maximum total size of all keys and values. By default, only [`max_memory`](Self::max_memory) limits it.
        max_store_text_bytes(bytes: usize) = "MAX_STORE_TEXT_BYTES";
        /// The maximum number of members. The default is 256; `forget_after` raises the limit to at least 65,536.
        max_nodes(nodes: usize) = "MAX_NODES";
        /// The maximum number of peers for which this node tracks which writes they have received. The default is 256;
        /// `forget_after` lowers the limit to at most 64.
        max_known_peers(peers: usize) = "MAX_KNOWN_PEERS";
        /// The maximum number of entries in the queue of changes to gossip. A range of consecutive changes uses one
        /// entry. The default is 1,024.
        max_rumors(ranges: usize) = "MAX_RUMORS";
        /// The maximum length of a node's name. The default is 64.
        max_id_bytes(bytes: usize) = "MAX_ID_BYTES";
        /// The maximum size of a message between nodes. The default is 1 MiB.
        max_message_bytes(bytes: usize) = "MAX_MESSAGE_BYTES";
        /// The maximum time by which a peer's timestamps may be ahead of the local clock. The default is 60,000.
        max_clock_ahead_ms(milliseconds: u64) = "MAX_CLOCK_AHEAD_MS";
        /// The maximum number of values in the HTTP API's `/set`. The default is 1,048,576, or less with a memory
        /// budget below 1 GiB. It does not limit a [`Set`](crate::Set).
        max_values(values: usize) = "MAX_VALUES";
        /// The maximum total size of the strings in the HTTP API's `/set`. The default is 16 MiB, or less with a
        /// memory budget below 1 GiB. It does not limit a [`Set`](crate::Set).
        max_set_text_bytes(bytes: usize) = "MAX_SET_TEXT_BYTES";
        /// The maximum size of the data in a reply to an `echo` or `txn` request, which clients send to the HTTP API's
        /// `/lines` endpoint. The default is 512 KiB.
        max_payload_bytes(bytes: usize) = "MAX_PAYLOAD_BYTES";
    }

    /// Starts the node: loads its data and binds its port. A node that has seeds and no data also fetches the cluster's,
    /// so that no read misses it. Requires a tokio runtime with the time and I/O drivers.
    ///
    /// The first seed starts a new cluster if no member answers. Nodes that wait for each other, as with
    /// [`expect_members`](Self::expect_members), therefore have to be started concurrently.
    ///
    /// Dropping this future leaves no node running. A read of the data directory that has begun still runs to its end,
    /// and keeps the directory locked until then.
    ///
    /// # Errors
    /// [`Error::Options`] describes the invalid option, or why the port or the data directory cannot be used.
    /// [`Error::NotJoined`] if such a node receives nothing more in a period of 60 s, or still has too few members, with
    /// the members that it has contacted and the outcome of each attempt. That node is stopped.
    #[cfg_attr(
        not(any(feature = "ring", feature = "aws-lc-rs", feature = "test-util")),
        deprecated = "this fails without a TLS provider; enable the feature `ring` or `aws-lc-rs` of rumormill-cluster"
    )]
    pub async fn start(self) -> Result<Node, Error> {
        self.boxed_start(Some(DATA_TIMEOUT)).await
    }

    /// Like [`Builder::start`], for the tests of a node that has not joined yet.
    #[cfg(feature = "test-util")]
    #[doc(hidden)]
    pub async fn start_empty(self) -> Result<Node, Error> {
        self.boxed_start(None).await
    }

    /// Every crate that awaits an `async fn` compiles its body. Behind `dyn`, the node is compiled once, here.
    #[inline(never)]
    fn boxed_start(self, data_timeout: Option<Duration>) -> Starting<Node> {
        Box::pin(async move {
            if tokio::runtime::Handle::try_current().is_err() {
                return Err(invalid("a node must be started inside a tokio runtime"));
            }
            let config = self.settings.config()?;

            // Any filter that passes a line of the node passes this level. The node outlives its caller's span.
            let span = tracing::error_span!(target: "rumormill_cluster", parent: None, "node", name = %config.name);
            let supervisor = match self.launcher {
                Some(launcher) => launcher.launch(config).instrument(span).await,
                None => launch_on_quic(&self.settings, config).instrument(span).await,
            };

            let node = Node::new(supervisor?);
            if let Some(limit) = data_timeout {
                node.wait_for_data(limit).await?;
            }
            Ok(node)
        })
    }
}

#[cfg(not(any(feature = "ring", feature = "aws-lc-rs")))]
async fn launch_on_quic(_: &Settings, _: Config) -> Result<Supervisor, Error> {
    Err(invalid(crate::transport::NO_TLS_PROVIDER))
}

#[cfg(any(feature = "ring", feature = "aws-lc-rs"))]
async fn launch_on_quic(settings: &Settings, config: Config) -> Result<Supervisor, Error> {
    let identity = settings.identity(&config.name)?;
    let listen = settings.listen()?;
    let counts = Arc::clone(&config.counts);
    let message_bytes = config.core.config.max_message_bytes;
    let recovered = recover(config).await?;

    // Nothing is awaited from here on, so cancellation cannot leave a task behind.
    let quic = Quic::bind(identity.own(), &listen, message_bytes, counts).map_err(|why| {
        let addresses: Vec<_> = listen.iter().map(ToString::to_string).collect();
        invalid(format!("cannot listen on {}: {why}", addresses.join(", ")))
    })?;
    let (_sender, identity) = watch::channel(identity);
    Supervisor::start_on_quic(recovered, identity, quic)
}

/// Loads the node's data without blocking the runtime.
pub(crate) async fn recover(config: Config) -> Result<Recovered, Error> {
    if !config.disk.is_on() {
        return config.recover();
    }
    task::spawn_blocking(|| config.recover()).await.map_err(|why| Error::Internal(why.to_string()))?
}
