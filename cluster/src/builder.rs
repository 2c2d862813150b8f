//! The options of a node, and its start.

use std::collections::BTreeMap;
use std::env;
use std::fmt::{self, Debug, Formatter};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Config, Options, Strategy};
use rumormill_store::node::Disk;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::life::{self, HAND_OVER};
use crate::runner::address::target;
use crate::runner::counts::Counts;
use crate::runner::identity::{Identity, check_name, read_secret};
use crate::runner::node::RealTime;
use crate::runner::protocol::{About, Form, check_labels, labels};
use crate::runner::start::{PROFILES, Plan, Prepared};
use crate::runner::tables::Tables;
use crate::runner::transport::quic::Quic;
#[cfg(feature = "test-util")]
use crate::test_util::Network;
use crate::{Error, Node};

/// Where a node listens, if nobody says otherwise.
const LISTEN: &str = "0.0.0.0:7117";

/// The bytes that a key or a value may have, as JSON prints it.
const TEXT_BYTES: usize = 64 << 10;
/// A restart of a member takes a while.
const FORGET_AFTER_MIN: Duration = Duration::from_mins(1);

/// The options of a node.
///
/// After [`Node::from_env`] what is not set here comes from the environment, with the names and defaults of `rumormill-net`: `RUMORMILL_NAME`, `_JOIN`,
/// `_LISTEN`, `_ADVERTISE`, `_SECRET`, `_SECRET_FILE`, `_KEY_FILE`, `_PEER`, `_DATA_DIR`, `_LABEL`, `_EXPECT_MEMBERS`, `_FORGET_AFTER`, `_PROFILE`,
/// `_STRATEGY`, `_FANOUT`, `_GOSSIP_INTERVAL_MS`, and all that begin with `_MAX_`, but `_MAX_LINE_BYTES`. Others belong to a process of its own:
/// its log, its clients, and `_CAPACITY_PROFILE`, `_SEED` and `_INCARNATION`. Lists have commas, and `_FORGET_AFTER` is in seconds:
///
/// ```sh
/// RUMORMILL_JOIN=n1@10.0.0.1:7117,n2@10.0.0.2:7117 RUMORMILL_LABEL=zone=a,role=web RUMORMILL_FORGET_AFTER=600
/// ```
#[derive(Clone, Default)]
#[must_use = "`start` starts the node"]
pub struct Builder {
    name: Option<String>,
    /// Whether the environment has the rest.
    reads_env: bool,
    join: Option<Vec<String>>,
    expect_members: Option<usize>,
    forget_after: Option<Duration>,
    listen: Option<SocketAddr>,
    advertise: Option<SocketAddr>,
    secret: Option<String>,
    data_dir: Option<PathBuf>,
    max_keys: Option<usize>,
    labels: BTreeMap<String, String>,
    #[cfg(feature = "test-util")]
    network: Option<Network>,
}

impl Debug for Builder {
    /// Shows no secret.
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Builder").field("name", &self.name).field("join", &self.join).finish_non_exhaustive()
    }
}

impl Builder {
    pub(crate) fn named(name: String) -> Self {
        Self { name: Some(name), ..Self::default() }
    }

    pub(crate) fn from_env() -> Self {
        Self { reads_env: true, ..Self::default() }
    }

    /// Members to join, each with its name and where it is: `n1@host:port`. One that answers is enough. All members can be given the same list: the
    /// first one in it begins the cluster if nobody else is there. Without any, this node begins one.
    pub fn join<T: Into<String>>(mut self, members: impl IntoIterator<Item = T>) -> Self {
        self.join = Some(members.into_iter().map(Into::into).collect());
        self
    }

    /// The node has not joined before so many members are there, itself included.
    pub fn expect_members(mut self, members: usize) -> Self {
        self.expect_members = Some(members);
        self
    }

    /// Members that nobody has reached for so long are forgotten: for instances that come and go, each with a new name. At least a minute, and the
    /// same at all members.
    ///
    /// A member that was forgotten and lives is a member again when it reaches one, and brings what only it has. Nobody is forgotten while this
    /// node misses as many members as it reaches, because then the network may be cut.
    ///
    /// The names of those who have gone are dropped after a while. What they wrote stays, and so does one key for each counter that they added to.
    pub fn forget_after(mut self, unreachable: Duration) -> Self {
        self.forget_after = Some(unreachable);
        self
    }

    /// The address for other members (UDP), instead of `0.0.0.0:7117`.
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.listen = Some(address);
        self
    }

    /// The address at which others reach this node, if it cannot know that itself, as behind a port that is forwarded.
    pub fn advertise(mut self, address: SocketAddr) -> Self {
        self.advertise = Some(address);
        self
    }

    /// The secret of the cluster, which all its members have: at least 20 bytes that nobody can guess.
    pub fn secret(mut self, secret: impl Into<String>) -> Self {
        self.secret = Some(secret.into());
        self
    }

    /// The folder in which the node keeps its data. Then a change is on the disk when its wait is over. Each node has a folder of its own in it.
    pub fn data_dir(mut self, path: impl Into<PathBuf>) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Something that others can read beside this member, as an address for requests: see [`Member::label`](crate::Member::label). All labels together
    /// have at most 1 KiB.
    pub fn label(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.labels.insert(name.into(), value.into());
        self
    }

    /// How many keys all maps may have together, instead of 65,536. The same at all members.
    pub fn max_keys(mut self, keys: usize) -> Self {
        self.max_keys = Some(keys);
        self
    }

    /// Links in memory instead of a real network: for tests. The node joins all others that are there, and needs no ports and no secret.
    #[cfg(feature = "test-util")]
    pub fn network(mut self, network: &Network) -> Self {
        self.network = Some(network.clone());
        self
    }

    /// A variable of the environment, if it counts.
    fn var(&self, name: &str) -> Option<String> {
        env::var(name).ok().filter(|value| self.reads_env && !value.trim().is_empty())
    }

    /// The same as a list.
    fn list(&self, name: &str) -> Vec<String> {
        let value = self.var(name).unwrap_or_default();
        value.split(',').map(|part| part.trim().to_owned()).filter(|part| !part.is_empty()).collect()
    }

    /// The same as a number or an address.
    fn parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, Error> {
        let parse = |value: String| {
            value.trim().parse().map_err(|_| Error::Options(format!("{name}: {value:?} is not what is expected there")))
        };
        self.var(name).map(parse).transpose()
    }

    fn identity(&self, name: &str) -> Result<Identity, Error> {
        let wrong = |why: &dyn fmt::Display| Error::Options(why.to_string());
        let read = |path: String| read_secret(Path::new(&path)).map_err(|why| wrong(&why));
        if self.secret.is_none()
            && let Some(path) = self.var("RUMORMILL_KEY_FILE")
        {
            return Identity::listed(&read(path)?, &self.list("RUMORMILL_PEER")).map_err(|why| wrong(&why));
        }
        let secret = match (&self.secret, self.var("RUMORMILL_SECRET_FILE")) {
            (Some(secret), _) => secret.clone(),
            (None, Some(path)) => read(path)?,
            (None, None) => self.var("RUMORMILL_SECRET").ok_or_else(|| {
                wrong(&"the cluster needs a secret, the same at all members: `Builder::secret`, RUMORMILL_SECRET or RUMORMILL_SECRET_FILE")
            })?,
        };
        Identity::derived(&secret, name).map_err(|why| wrong(&why))
    }

    /// The core as it is to be.
    fn core(&self) -> Result<Options, Error> {
        let mut limits = Limits { text_bytes: TEXT_BYTES, payload_bytes: 8 * TEXT_BYTES, ..Heap::LIMITS };
        for (name, limit) in [
            ("RUMORMILL_MAX_VALUES", &mut limits.values),
            ("RUMORMILL_MAX_SET_TEXT_BYTES", &mut limits.set_text_bytes),
            ("RUMORMILL_MAX_KEYS", &mut limits.keys),
            ("RUMORMILL_MAX_TEXT_BYTES", &mut limits.text_bytes),
            ("RUMORMILL_MAX_ID_BYTES", &mut limits.id_bytes),
            ("RUMORMILL_MAX_NODES", &mut limits.nodes),
            ("RUMORMILL_MAX_ROWS", &mut limits.rows),
            ("RUMORMILL_MAX_KNOWN_PEERS", &mut limits.known_peers),
            ("RUMORMILL_MAX_RUMORS", &mut limits.rumors),
            ("RUMORMILL_MAX_PAYLOAD_BYTES", &mut limits.payload_bytes),
        ] {
            *limit = self.parsed(name)?.unwrap_or(*limit);
        }
        limits.keys = self.max_keys.unwrap_or(limits.keys);
        // Room for keys and values of the usual length.
        let usual = limits.keys.saturating_mul(2 * Heap::LIMITS.text_bytes).max(Heap::LIMITS.store_text_bytes);
        limits.store_text_bytes = self.parsed("RUMORMILL_MAX_STORE_TEXT_BYTES")?.unwrap_or(usual);

        let strategy = self.var("RUMORMILL_STRATEGY").map(|name| {
            let known = Strategy::ALL.into_iter().find(|strategy| strategy.name().eq_ignore_ascii_case(name.trim()));
            known.ok_or_else(|| Error::Options(format!("RUMORMILL_STRATEGY: there is no strategy {name}")))
        });
        let strategy = strategy.transpose()?.unwrap_or(Strategy::Relay);
        let interval_ms = match self.var("RUMORMILL_PROFILE") {
            Some(name) => {
                let known = PROFILES.into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name.trim()));
                known.ok_or_else(|| Error::Options(format!("RUMORMILL_PROFILE: there is no profile {name}")))?.1
            }
            None => None,
        };
        let mut seed = [0; 8];
        // Without random numbers the clock has to do.
        let _ = getrandom::fill(&mut seed);
        let usual = Config::default();
        let now_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
        let mut options = Options::new(Config {
            strategy,
            fanout: self.parsed("RUMORMILL_FANOUT")?.unwrap_or(usual.fanout),
            gossip_interval_ms: self.parsed("RUMORMILL_GOSSIP_INTERVAL_MS")?.or(interval_ms),
            max_message_bytes: self.parsed("RUMORMILL_MAX_MESSAGE_BYTES")?.unwrap_or(usual.max_message_bytes),
            max_clock_ahead_ms: self.parsed("RUMORMILL_MAX_CLOCK_AHEAD_MS")?.unwrap_or(usual.max_clock_ahead_ms),
            incarnation: now_us,
            seed: u64::from_le_bytes(seed) ^ now_us,
            ..usual
        });
        options.limits = Some(limits);
        options.adaptive_interval = interval_ms.is_none();
        Ok(options)
    }

    /// Starts the node: its port is bound and its disk was read, but no other member was asked yet. [`Node::joined`] waits for that. Needs a runtime of
    /// tokio with time and network. If this is dropped before its end, nothing is left running.
    ///
    /// # Errors
    /// [`Error::Options`]: which one is wrong, and what is allowed.
    pub async fn start(self) -> Result<Node, Error> {
        self.boxed_start().await
    }

    /// The body of an `async fn` is compiled by each crate that awaits it. Behind `dyn`, the node is compiled here, once.
    #[inline(never)]
    fn boxed_start(self) -> Pin<Box<dyn Future<Output = Result<Node, Error>> + Send + Sync>> {
        Box::pin(self.start_node())
    }

    async fn start_node(self) -> Result<Node, Error> {
        let runtime = Handle::try_current()
            .map_err(|_| Error::Options("a node has to be started in a runtime of tokio".into()))?;
        let name = self.name.clone().or_else(|| self.var("RUMORMILL_NAME"));
        let name = name.ok_or_else(|| Error::Options("the node needs a name: RUMORMILL_NAME is not set".into()))?;
        check_name(&name).map_err(|why| Error::Options(why.to_string()))?;
        let data_dir = self.data_dir.clone().or_else(|| self.var("RUMORMILL_DATA_DIR").map(Into::into));
        let has_disk = data_dir.is_some();
        let tables = Arc::new(Tables::default());
        let mut named =
            labels(&self.list("RUMORMILL_LABEL")).map_err(|why| Error::Options(format!("RUMORMILL_LABEL: {why}")))?;
        named.extend(self.labels.clone());
        check_labels(&named).map_err(Error::Options)?;
        let about = watch::Sender::new(About { ready: true, labels: named, ..About::default() });
        let forget_after = match self.forget_after {
            Some(after) => Some(after),
            None => self.parsed("RUMORMILL_FORGET_AFTER")?.map(Duration::from_secs),
        };
        if forget_after.is_some_and(|after| after < FORGET_AFTER_MIN) {
            return Err(Error::Options("members can be forgotten after 60 s at the earliest".into()));
        }
        let join = self.join.clone().unwrap_or_else(|| self.list("RUMORMILL_JOIN"));
        let join = join.iter().map(|text| target(text).map_err(|why| Error::Options(format!("join {text:?}: {why}"))));
        let mut plan = Plan {
            name: name.as_str().into(),
            options: self.core()?,
            asks_for_lengths: true,
            disk: Disk::new(data_dir),
            identity: watch::channel(
                Identity::derived(&"-".repeat(20), &name).map_err(|why| Error::Options(why.to_string()))?,
            )
            .1,
            targets: join.collect::<Result<_, _>>()?,
            advertise: Vec::new(),
            form: Form::Compact,
            counts: Arc::new(Counts::default()),
            expected: self
                .expect_members
                .map_or_else(|| self.parsed("RUMORMILL_EXPECT_MEMBERS"), |some| Ok(Some(some)))?
                .unwrap_or(1),
            hand_over: HAND_OVER,
            forget_after,
            clock: RealTime::start(),
            tables: Some(Arc::clone(&tables)),
            about: about.subscribe(),
        };
        plan.options.config.durable = has_disk;

        #[cfg(feature = "test-util")]
        if let Some(network) = &self.network {
            let transport = network.admit(&mut plan);
            let running = read(plan).await?.start(Arc::new(transport));
            let life = life::begin(running, (tables, about), has_disk, runtime);
            network.began(&life.shared);
            return Ok(Node(life));
        }

        let identity = self.identity(&name)?;
        let key = *identity.own();
        plan.identity = watch::channel(identity).1;
        plan.advertise = match self.advertise {
            Some(address) => vec![address],
            None => addresses("RUMORMILL_ADVERTISE", &self.list("RUMORMILL_ADVERTISE"))?,
        };
        let listen = match self.listen {
            Some(address) => vec![address],
            None => addresses("RUMORMILL_LISTEN", &self.list("RUMORMILL_LISTEN"))?,
        };
        let listen = if listen.is_empty() { addresses("", &[LISTEN.into()])? } else { listen };
        let (counts, message_bytes) = (Arc::clone(&plan.counts), plan.options.config.max_message_bytes);
        let prepared = read(plan).await?;
        // From here on nothing waits, so whoever drops this future leaves nothing behind.
        let quic = Quic::bind(&key, &listen, message_bytes, counts).map_err(|why| {
            Error::Options(format!(
                "listen at {}: {why}",
                listen.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
            ))
        })?;
        let running = prepared.start(Arc::new(quic));
        Ok(Node(life::begin(running, (tables, about), has_disk, runtime)))
    }
}

fn addresses(name: &str, texts: &[String]) -> Result<Vec<SocketAddr>, Error> {
    let parse = |text: &String| {
        text.parse()
            .map_err(|_| Error::Options(format!("{name}: {text:?} must be an address and a port, as 127.0.0.1:7117")))
    };
    texts.iter().map(parse).collect()
}

/// Makes the node, and reads its disk where that holds up nobody.
async fn read(plan: Plan) -> Result<Prepared, Error> {
    let read = if plan.disk.is_on() {
        tokio::task::spawn_blocking(move || plan.read()).await.map_err(|why| Error::Options(why.to_string()))?
    } else {
        plan.read()
    };
    read.map_err(Error::Options)
}
