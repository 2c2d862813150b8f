//! Tests of the front end on in-memory streams, with paused time. `net-runner/tests` has those with real processes.

mod clock;
mod command_table;
mod eviction;
mod faults;
mod large_values;
mod limits;
mod memory;
mod monitoring;
mod parsing;
mod primary;
mod pubsub;
mod removals;
mod replies;
#[cfg(feature = "redis-scripts")]
mod scripts;
mod seeds;
mod sorted;
#[cfg(feature = "redis-scripts")]
mod throttled;
mod turns;
mod watched;

use std::sync::Arc;

use rumormill_cluster::front_end::{Handle, Pool};
use rumormill_cluster::test_support::{Clock, Config, Identity, Key, Network, Seed, Supervisor, Target};
use rumormill_core::storage::{Heap, Storage as _};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::sync::watch;

use crate::connection::serve;
use crate::context::{RedisConfig, Shared};

/// The buffer of a stream in each direction.
const SOCKET_BYTES: usize = 64 << 10;
/// The wall clock when a test starts.
const START_US: u64 = 1_800_000_000_000_000;

fn identity(name: &str) -> Identity {
    Identity::derived("a secret that only a test uses", name).unwrap()
}

/// The key by which the network knows a node.
fn key_of(name: &str) -> Key {
    identity(name).key_of(name).unwrap()
}

fn first_node() -> Seed {
    Seed::Node(Target { name: "n1".into(), host: Some("127.0.0.1:1".into()) })
}

fn core_options(config: rumormill_core::Config) -> rumormill_core::Options {
    let mut options = rumormill_core::Options::new(config);
    options.limits = Some(Heap::LIMITS);
    options
}

/// Starts a node that listens on this port of the network.
fn start_node(network: &Network, name: &str, port: u16, config: Config) -> Supervisor {
    let (_, identity) = watch::channel(identity(name));
    let transport = network.node(key_of(name), port);
    Supervisor::start(config.recover().unwrap(), identity, transport).unwrap()
}

/// A node that executes the commands of its own clients.
struct Server {
    node: Supervisor,
    shared: Arc<Shared>,
    stop: watch::Sender<bool>,
}

impl Server {
    async fn start(config: RedisConfig, pool_bytes: usize) -> Self {
        Self::start_in(&Network::default(), 1, config, pool_bytes, |_| {}).await
    }

    /// Starts the node with this number, which joins `n1`, after `change` has adjusted its configuration.
    async fn start_in(
        network: &Network,
        number: u16,
        config: RedisConfig,
        pool_bytes: usize,
        change: impl FnOnce(&mut Config),
    ) -> Self {
        let name = format!("n{number}");
        let mut node_config = Config {
            clock: Clock::simulated(START_US),
            seeds: if number > 1 { vec![first_node()] } else { Vec::new() },
            ..Config::new(&name, core_options(rumormill_core::Config::default()))
        };
        change(&mut node_config);

        let node = start_node(network, &name, number, node_config);
        node.handle().status().clone().wait_until_joined().await.unwrap();

        let shared = Shared::with_pool(node.handle().clone(), config, Pool::new(pool_bytes));
        Self { node, shared: Arc::new(shared), stop: watch::Sender::new(false) }
    }

    async fn with_defaults() -> Self {
        Self::start(RedisConfig::default(), 256 << 20).await
    }

    /// Applies to new connections.
    #[cfg(feature = "redis-scripts")]
    fn set_script_timeout(&mut self, ms: u64) {
        let shared = Shared::new(self.node.handle().clone(), self.shared.config.clone());
        self.shared = Arc::new(Shared { script_timeout: std::time::Duration::from_millis(ms), ..shared });
    }

    fn connect(&self) -> Client {
        Client::connect(self.shared.clone(), self.stop.subscribe())
    }
}

/// Runs [`Client::expect`] on a new connection to a node.
pub(crate) async fn expect_replies(handle: Handle, cases: &str) {
    let shared = Shared::new(handle, RedisConfig { runs_scripts: true, ..RedisConfig::default() });
    let stop = watch::Sender::new(false);
    Client::connect(Arc::new(shared), stop.subscribe()).expect(cases).await;
}

/// The Redis port of a node in primary mode.
#[derive(Clone)]
pub(crate) struct Port(Arc<super::forward::Router>);

impl Port {
    pub(crate) fn open(handle: Handle) -> Self {
        let router = super::forward::Router::new(Shared::new(handle, RedisConfig::default()));
        let serving = Arc::clone(&router);
        tokio::spawn(async move { serving.serve_forwarded().await });
        Self(router)
    }

    pub(crate) fn connect(self) -> DuplexStream {
        let (ours, theirs) = tokio::io::duplex(SOCKET_BYTES);
        tokio::spawn(async move { self.0.serve(Box::new(theirs), None, watch::channel(false).1).await });
        ours
    }

    /// Sends all commands before it reads their replies.
    pub(crate) async fn pipeline(self, commands: &[Vec<&[u8]>]) -> Vec<String> {
        let mut client = Client(BufReader::new(self.connect()));
        for command in commands {
            // A closed connection shows in the replies.
            let _ = client.0.write_all(&encode(command)).await;
        }

        let mut replies = Vec::new();
        for _ in commands {
            replies.push(client.reply().await);
        }
        replies
    }

    /// Runs one command per line on a new connection, and returns the last reply. It is empty if there is none.
    pub(crate) async fn ask(self, command: String) -> String {
        let mut client = Client(BufReader::new(self.connect()));
        let mut reply = String::new();
        for line in command.lines() {
            let request = encode(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            // A closed connection shows in the reply.
            let _ = client.0.write_all(&request).await;
            reply = client.reply().await;
        }
        reply
    }
}

/// The client's end of a connection.
struct Client(BufReader<DuplexStream>);

fn encode(args: &[&[u8]]) -> Vec<u8> {
    let mut request = format!("*{}\r\n", args.len()).into_bytes();
    for argument in args {
        request.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        request.extend_from_slice(argument);
        request.extend_from_slice(b"\r\n");
    }
    request
}

impl Client {
    fn connect(shared: Arc<Shared>, stops: watch::Receiver<bool>) -> Self {
        let (ours, theirs) = tokio::io::duplex(SOCKET_BYTES);
        tokio::spawn(async move { serve(Box::new(theirs), None, &shared, stops, None).await });
        Self(BufReader::new(ours))
    }

    async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.unwrap();
    }

    /// The next reply, with spaces between its lines, and without the lengths of strings. Empty at the end.
    async fn reply(&mut self) -> String {
        let mut words = Vec::new();
        let mut missing = 1;
        while missing > 0 {
            let mut line = String::new();
            self.0.read_line(&mut line).await.unwrap();

            // A header announces the bytes of a string, the items of a list or the pairs of a map.
            let marker = line.get(..1);
            let len = line.get(1..).unwrap_or("").trim_end().parse::<usize>();
            match (marker, len) {
                (Some("$" | "="), Ok(len)) => {
                    let mut bytes = vec![0; len + 2];
                    self.0.read_exact(&mut bytes).await.unwrap();
                    line = String::from_utf8_lossy(&bytes).into_owned();
                }
                (Some("*" | "~" | ">"), Ok(len)) => missing += len,
                (Some("%"), Ok(len)) => missing += 2 * len,
                _ => {}
            }

            words.push(line.trim_suffix("\r\n").to_owned());
            missing -= 1;
        }
        words.join(" ")
    }

    async fn ask(&mut self, args: &[&[u8]]) -> String {
        self.send(encode(args)).await;
        self.reply().await
    }

    /// Sends the lines `COMMAND => REPLY` as one pipeline. `...` stands for any rest of a reply.
    async fn expect(&mut self, cases: &str) {
        let cases: Vec<_> = cases.trim().lines().map(|line| line.trim().split_once(" => ").unwrap()).collect();
        self.send(cases.iter().flat_map(|(command, _)| [command, "\r\n"]).collect::<String>()).await;

        for (command, expected) in cases {
            let reply = self.reply().await;
            let is_expected = expected.strip_suffix("...").map_or(reply == expected, |start| reply.starts_with(start));
            assert!(is_expected, "{command}: {reply}, not {expected}");
        }
    }
}
