//! The service's options. Flags override the environment, which overrides the configuration file.

use std::ffi::OsString;
use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, Command, CommandFactory as _, FromArgMatches as _, Parser, ValueEnum};
use tokio::runtime::{Builder, Runtime};

use crate::client_address::{ClientAddress, address};
use crate::config_file::ConfigFile;
use crate::redis::RedisOptions;
use crate::{data_dir, environment, in_force, redact};
use rumormill_cluster::runner::address::{Seed, is_host, seed};
use rumormill_cluster::runner::duration::{parse_duration, parse_millis};
use rumormill_cluster::runner::eviction::Policy;
use rumormill_cluster::runner::http::in_force::InForce;
use rumormill_cluster::runner::identity::{Identity, check_name, host_name, read_key, read_secret};
use rumormill_cluster::runner::memory::{Memory, MemoryOptions, parse_budget};
use rumormill_cluster::runner::protocol;
use rumormill_cluster::runner::size::format_size;
use rumormill_store::path::{expand_home, is_off};

/// The variable with the secret itself. It has no flag, because other users can read a process's arguments.
const SECRET: &str = "RUMORMILL_SECRET";
/// The first line of `--help`.
const ABOUT: &str = "Runs one node of a replicated key-value store for Redis and HTTP clients";
const MORE: &str = "Other commands:
  rumormill-net demo        Runs a short demonstration with three local nodes
  rumormill-net ctl         Queries and changes a running node
  rumormill-net new-secret  Generates a cluster secret or a node's private key
  rumormill-net public-key  Prints a node's public key for --peer
  rumormill-net completion  Prints the completion script for bash, zsh or fish

Every option can also be set by its environment variable, or in the --config file under its long name: name = \"n1\"

Durations may have a unit: 250ms, 30s, 5m, 1h or 7d. A bare number is seconds, or milliseconds for options that end in -ms";

/// The sections of `--help` with their options, in order. All other options are capacities, which precede [`RARE`].
const SECTIONS: [(&str, &[&str]); 8] = [
    ("Node", &["name", "data-dir", "max-memory", "eviction", "config", "label", "threads", "log", "log-format"]),
    (
        "Cluster",
        &[
            "join",
            "cluster-name",
            "listen",
            "advertise",
            "expect-members",
            "forget-after",
            "drain-seconds",
            "hand-over-seconds",
        ],
    ),
    ("Authentication between nodes", &["secret-file", "key-file", "peer"]),
    ("HTTP and client authentication", &["http", "http-name", "tokens-file", "tls-cert-file", "tls-key-file"]),
    (
        "Redis clients",
        &[
            "redis",
            "redis-tls",
            "redis-primary",
            "redis-sentinel",
            "redis-advertise",
            "redis-local-nx",
            "redis-scripts",
        ],
    ),
    ("Gossip", &["profile", "strategy", "gossip-interval-ms", "fanout", "max-clock-ahead-ms"]),
    (RARE[0], &["form", "seed", "incarnation"]),
    (RARE[1], &["socket", "workload", "max-values", "max-set-text-bytes", "max-payload-bytes", "max-rows"]),
];
/// These sections come last, and `-h` omits them.
const RARE: [&str; 2] = ["Debugging", "Maelstrom interface (the unnamed set and counter, /store and /lines)"];

/// Help for the options of the `rumormill` program that have another meaning or default in the service, by id.
const SERVICE_HELP: [(&str, &str); 12] = [
    (
        "data_dir",
        "Data directory, in which acknowledged writes survive a crash or power cut. --data-dir off keeps the data in \
         memory only. Each node uses the subdirectory with its name, so nodes on one machine can share it [default: \
         $XDG_STATE_HOME/rumormill, or ~/.local/state/rumormill]",
    ),
    ("strategy", "Gossip strategy [default: set by --profile]"),
    (
        "gossip_interval_ms",
        "Time between two gossip rounds, or between two flushes with strategy relay, 1 to 60000 [default: set by \
         --profile]",
    ),
    (
        "max_nodes",
        "Maximum number of members, 1 to 1048576. --forget-after raises it to at least 65536 [default: large 256, \
         small 32, tiny 8]",
    ),
    ("max_rows", "Has no effect, because the service's version vector grows on demand"),
    (
        "max_keys",
        "Maximum number of keys, 1 to 16777216. With this option, each field of a hash and each member of a set counts \
         as a key [default: set by --max-memory; small 256, tiny 16]",
    ),
    (
        "max_store_text_bytes",
        "Maximum total size of all keys and values, 0 to 2147483648 [default: set by --max-memory; small 32768, tiny \
         768]",
    ),
    (
        "max_text_bytes",
        "Maximum size of a key or value that is written over HTTP, after JSON escaping, 8 to 65536. It does not apply \
         to Redis clients [default: large 65536, small 64, tiny 24; with large, the lowest limit among the members \
         applies]",
    ),
    ("max_line_bytes", "Maximum size of an HTTP request body or a JSON line, 1024 to 1073741824"),
    (
        "max_values",
        "Maximum number of values in the unnamed set, 1 to 1073741824. Use the same value on all nodes [default: large \
         1048576, small 4096, tiny 128; with large, at most one per KiB of --max-memory]",
    ),
    (
        "max_set_text_bytes",
        "Maximum total size of the strings in the unnamed set, 0 to 2147483648. Use the same value on all nodes \
         [default: large 16777216, small 16384, tiny 512; with large, at most 1/64 of --max-memory]",
    ),
    (
        "max_payload_bytes",
        "Maximum size of the payload of an `echo` or `txn` reply, 64 to 1073741824 [default: large 524288, small 2048, \
         tiny 256; with large, a lower --max-text-bytes lowers it, but not below 65536]",
    ),
];

fn eviction_parser() -> impl TypedValueParser<Value = Policy> {
    let describe = |policy: Policy| {
        PossibleValue::new(policy.name()).help(match policy {
            Policy::AllKeysLru => "The least recently used keys",
            Policy::VolatileLru => "The least recently used keys that have a TTL",
            Policy::VolatileTtl => "The keys that expire first, except recently written ones",
            Policy::NoEviction => "None: a full store rejects writes",
        })
    };
    let find = |name: String| Policy::ALL.into_iter().find(|policy| policy.name() == name).unwrap_or_default();
    PossibleValuesParser::new(Policy::ALL.map(describe)).map(find)
}

/// The options of a node.
#[derive(Clone, Debug, Parser)]
#[command(name = "rumormill-net", version, max_term_width = 110)]
pub(crate) struct ServiceOptions {
    /// Unique name of this node: 1 to 64 letters, digits and the characters . - _ [default: the host name]
    #[arg(short, long, env = "RUMORMILL_NAME", value_parser = name)]
    pub(crate) name: String,

    /// Seed nodes through which to join the cluster; one reachable seed is enough. A HOST without a NAME means every node
    /// that it resolves to. All nodes can use the same list: if no cluster exists yet, one of the seeds starts it
    #[arg(short, long, env = "RUMORMILL_JOIN", value_name = "[NAME@]HOST[:PORT]", value_delimiter = ',', value_parser = seed)]
    pub(crate) join: Vec<Seed>,

    /// UDP address for other nodes. Accepts one IPv4 and one IPv6 address. If none of --listen, --join and a secret is
    /// set, the node runs standalone and does not open this port
    #[arg(
        long,
        env = "RUMORMILL_LISTEN",
        default_value = "0.0.0.0:7117",
        value_name = "ADDRESS:PORT",
        value_delimiter = ',',
        value_parser = address
    )]
    listen: Vec<SocketAddr>,

    /// Address at which other nodes reach this node, if it cannot be detected, for example behind port forwarding
    #[arg(long, env = "RUMORMILL_ADVERTISE", value_name = "ADDRESS:PORT", value_delimiter = ',', value_parser = address)]
    advertise: Vec<SocketAddr>,

    /// File with the cluster's shared secret; alternatively, set RUMORMILL_SECRET. With several secrets, one per line,
    /// the first is used and all are accepted. SIGHUP reloads the file
    #[arg(
        long,
        env = "RUMORMILL_SECRET_FILE",
        hide_env_values = true,
        value_name = "FILE",
        conflicts_with = "key_file"
    )]
    secret_file: Option<PathBuf>,

    /// File with this node's private key, instead of a shared secret. --peer then lists the other nodes
    #[arg(long, env = "RUMORMILL_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// Public key of another node, for use with --key-file. `rumormill-net public-key` prints it
    #[arg(long, env = "RUMORMILL_PEER", value_name = "NAME=KEY", value_delimiter = ',')]
    peer: Vec<String>,

    /// HTTP address for clients, or `off`. An address that other machines can reach requires --tokens-file
    #[arg(long, env = "RUMORMILL_HTTP", default_value = "127.0.0.1:7118", value_name = "ADDRESS:PORT")]
    http: ClientAddress,

    /// Host names that clients may use besides localhost and IP addresses, such as that of a reverse proxy
    #[arg(long, env = "RUMORMILL_HTTP_NAME", value_name = "HOST", value_delimiter = ',', value_parser = host)]
    pub(crate) http_name: Vec<String>,

    /// File with one role (metrics, read, write or admin) and token per line. Clients then need a token. Reloaded when
    /// it changes. With `off`, anyone who reaches --http has full access, as behind a proxy that authenticates
    /// [default: systemd's credential `tokens`, if there is one]
    #[arg(long, env = "RUMORMILL_TOKENS_FILE", hide_env_values = true, value_name = "FILE")]
    pub(crate) tokens_file: Option<PathBuf>,

    /// PEM certificate that enables HTTPS. Reloaded when it changes
    #[arg(long, env = "RUMORMILL_TLS_CERT_FILE", value_name = "FILE")]
    tls_cert_file: Option<PathBuf>,

    /// PEM private key of that certificate
    #[arg(long, env = "RUMORMILL_TLS_KEY_FILE", hide_env_values = true, value_name = "FILE")]
    tls_key_file: Option<PathBuf>,

    /// Unix socket that accepts Maelstrom requests as JSON lines, like POST /lines
    #[arg(long, env = "RUMORMILL_SOCKET", value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,

    /// Encoding of outgoing gossip. Nodes accept both, so they may differ
    #[arg(long, env = "RUMORMILL_FORM", value_enum, default_value = "compact")]
    pub(crate) form: Form,

    /// Log format
    #[arg(long, env = "RUMORMILL_LOG_FORMAT", value_enum, default_value = "text", value_name = "FORMAT")]
    pub(crate) log_format: LogFormat,

    /// Threads for peers and clients, 1 to 64. One thread uses the least CPU
    #[arg(long, env = "RUMORMILL_THREADS", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64), value_name = "N")]
    threads: u8,

    /// Refuse nodes that have a different cluster name. Nodes without one are accepted
    #[arg(long, env = "RUMORMILL_CLUSTER_NAME", value_parser = rumormill_cluster::runner::protocol::cluster_name, value_name = "NAME")]
    pub(crate) cluster_name: Option<std::sync::Arc<str>>,

    /// Number of members, including this node, that must be connected before this node first becomes ready. With 1,
    /// an empty node starts a cluster alone, without waiting for members that may have its data [default: not set]
    #[arg(long, env = "RUMORMILL_EXPECT_MEMBERS", value_name = "N")]
    pub(crate) expect_members: Option<usize>,

    /// Labels that other members can read, such as the address of a service on this machine
    #[arg(long, env = "RUMORMILL_LABEL", value_name = "NAME=VALUE", value_delimiter = ',')]
    pub(crate) label: Vec<String>,

    /// Remove members that have been unreachable for this long, at least 60s. Use it when every instance has a new name. A
    /// removed node that is still running rejoins when it reaches the cluster. With --data-dir off, the node also leaves
    /// the cluster on SIGTERM [default: never remove them]
    #[arg(long, env = "RUMORMILL_FORGET_AFTER", value_parser = seconds(60..=u64::MAX), value_name = "DURATION")]
    pub(crate) forget_after: Option<Duration>,

    /// How long the node keeps serving after SIGTERM while it reports that it is not ready
    #[arg(long, env = "RUMORMILL_DRAIN_SECONDS", default_value = "0", value_parser = seconds(0..=3_600), value_name = "DURATION")]
    pub(crate) drain_seconds: Duration,

    /// How long a stopping node waits for other members to store its data
    #[arg(long, env = "RUMORMILL_HAND_OVER_SECONDS", default_value = "60", value_parser = seconds(0..=3_600),
        value_name = "DURATION")]
    pub(crate) hand_over_seconds: Duration,

    /// Memory budget, such as 512MiB or 1.5GB; at least 32MiB. It determines the capacities that are not set. Use the
    /// same value on all nodes [default: 1GiB]
    #[arg(long, env = "RUMORMILL_MAX_MEMORY", value_parser = parse_budget, value_name = "SIZE")]
    max_memory: Option<usize>,

    /// Which keys to evict from all nodes once the store is 90 % full. Use the same value on all nodes
    #[arg(long, env = "RUMORMILL_EVICTION", value_parser = eviction_parser(), default_value = "noeviction")]
    #[arg(value_name = "POLICY")]
    pub(crate) eviction: Policy,

    /// TOML file with options. Flags and environment variables override it
    #[arg(long, env = "RUMORMILL_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// Each option's value and source.
    #[arg(skip)]
    pub(crate) in_force: Vec<InForce>,

    /// The data directory, once the options are [resolved](Self::resolved). [`Self::core`] has the option as written.
    #[arg(skip)]
    pub(crate) data_path: Option<PathBuf>,

    /// Problems that were found before the log started.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,

    #[command(flatten)]
    pub(crate) redis: RedisOptions,

    /// The options that the service shares with the `rumormill` program.
    #[command(flatten)]
    pub(crate) core: rumormill::options::SharedOptions,
}

/// The encoding of gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// Binary
    Compact,
    /// Readable lines, as described in docs/internals/wire.md
    Json,
}

impl From<Form> for protocol::Form {
    fn from(form: Form) -> Self {
        match form {
            Form::Compact => Self::Compact,
            Form::Json => Self::Json,
        }
    }
}

/// The log format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Human-readable lines
    Text,
    /// One JSON object per line
    Json,
}

fn name(text: &str) -> Result<String, String> {
    check_name(text).map_err(|why| why.to_string())?;
    Ok(text.to_owned())
}

/// A parser for a duration within a range of seconds.
fn seconds(allowed: RangeInclusive<u64>) -> impl Fn(&str) -> Result<Duration, String> + Clone {
    move |text| match parse_duration(text)? {
        duration if duration < Duration::from_secs(*allowed.start()) => {
            Err(format!("the minimum is {}s", allowed.start()))
        }
        duration if duration > Duration::from_secs(*allowed.end()) => Err(format!("the maximum is {}s", allowed.end())),
        duration => Ok(duration),
    }
}

/// A parser for a duration within a range of milliseconds.
fn millis(allowed: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| match parse_millis(text)? {
        ms if allowed.contains(&ms) => Ok(ms),
        _ => Err(format!("the range is {} to {} ms", allowed.start(), allowed.end())),
    }
}

/// Parses a host name without a port.
fn host(text: &str) -> Result<String, String> {
    let name = text.trim().trim_end_matches('.');
    if name.is_empty() || !is_host(name) {
        return Err("expected a host name without https:// and port, such as data.example.org".into());
    }
    Ok(name.to_owned())
}

impl ServiceOptions {
    /// Parses the options. Exits the process after printing the help or an error.
    #[must_use]
    pub(crate) fn read(args: &[OsString]) -> Self {
        let mut command = command();
        let file = ConfigFile::read(&command, args);
        let mut file =
            file.unwrap_or_else(|why| redact::exit_with(&command.error(clap::error::ErrorKind::Io, why), args));
        let matches = file.apply(command.clone()).try_get_matches_from(args).unwrap_or_else(|error| {
            let inputs: Vec<_> = args.iter().cloned().chain(file.values()).collect();
            redact::exit_with(&error, &inputs)
        });

        let mut options = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command).exit());
        options.in_force = in_force::list(&command, &matches, &file);
        options.data_path = matches.get_one::<PathBuf>("data_dir").cloned();
        if let Some(path) = file.data_dir_over_unit(&matches) {
            for option in options.in_force.iter_mut().filter(|option| option.name == "data-dir") {
                option.value = Some(path.clone());
                option.from = "--config".into();
            }
            options.data_path = Some(path.into());
        }
        options.warnings = file.warnings;
        if let Err(why) = environment::check_spelling(&variables()) {
            redact::exit_with(&command.error(clap::error::ErrorKind::UnknownArgument, why), args);
        }
        options
    }

    /// These options with the defaults that depend on the machine or on other options. A path that is `off` becomes
    /// `None`.
    ///
    /// # Errors
    /// The node has no safe default for an option.
    pub(crate) fn resolved(&self) -> Result<Self, String> {
        let mut options = self.clone();
        options.expand_home()?;
        options.resolve_tokens()?;
        options.resolve_data_dir()?;
        if let Some(mut limits) = self.core.of_node_that_asks().0.limits {
            options.show_default("max-memory", format_size(Memory::derive(self.memory(), &mut limits).bytes));
        }
        options.show_default("redis-primary", self.redis.mode_name());
        options.show_default("redis-scripts", self.redis.runs_scripts());
        Ok(options)
    }

    fn resolve_tokens(&mut self) -> Result<(), String> {
        if self.tokens_file.is_some() {
            self.tokens_file.take_if(|path| is_off(path));
            return Ok(());
        }

        // A credential that cannot be examined counts as present, so that the node fails instead of admitting everyone.
        let credential = environment::variable("CREDENTIALS_DIRECTORY").map(|folder| Path::new(&folder).join("tokens"));
        if let Some(credential) = credential.filter(|path| path.try_exists().unwrap_or(true)) {
            self.show_default("tokens-file", credential.display());
            self.tokens_file = Some(credential);
            return Ok(());
        }

        match self.http() {
            Some(address) if !address.ip().to_canonical().is_loopback() => Err(format!(
                "--http {address} is not a loopback address, so it requires --tokens-file. If a proxy or a firewall \
                 already restricts access, pass --tokens-file off"
            )),
            _ => Ok(()),
        }
    }

    fn resolve_data_dir(&mut self) -> Result<(), String> {
        let path = match self.data_path.take() {
            Some(path) if is_off(&path) => return Ok(()),
            Some(path) => path,
            None => data_dir::default()?,
        };
        self.show_default("data-dir", path.display());

        if self.is_default("name") {
            self.name = data_dir::name(&path, &self.name, self.is_standalone())?;
            self.show_default("name", self.name.clone());
        }
        self.data_path = Some(path);
        Ok(())
    }

    /// Sets the value that `ctl options` shows for an option, unless the user has set it.
    fn show_default(&mut self, name: &str, value: impl Display) {
        if let Some(option) = self.in_force.iter_mut().find(|option| option.name == name && option.from == "default") {
            option.value = Some(value.to_string());
        }
    }

    /// Expands `~` in all paths.
    fn expand_home(&mut self) -> Result<(), String> {
        let Self { data_path, secret_file, key_file, tokens_file, tls_cert_file, tls_key_file, socket, .. } = self;
        for path in
            [data_path, secret_file, key_file, tokens_file, tls_cert_file, tls_key_file, socket].into_iter().flatten()
        {
            *path = expand_home(path)?;
        }
        Ok(())
    }

    /// Whether an option, by its long name, was not set.
    pub(crate) fn is_default(&self, name: &str) -> bool {
        self.in_force.iter().any(|option| option.name == name && option.from == "default")
    }

    /// Whether nothing suggests that the node belongs to a cluster.
    pub(crate) fn is_standalone(&self) -> bool {
        let of_cluster = ["secret-file", "key-file", "peer", "join", "listen", "advertise"];
        of_cluster.iter().all(|name| self.is_default(name))
            && self.expect_members.is_none_or(|members| members <= 1)
            && environment::variable(SECRET).is_none()
    }

    /// Whether an empty node can be sure that it is not a member that has lost its data.
    pub(crate) fn may_start_alone(&self) -> bool {
        self.is_standalone() || self.expect_members.is_some_and(|members| members <= 1)
    }

    /// This node's key, and the source of the other nodes' public keys.
    ///
    /// # Errors
    /// The secret or key is missing or invalid.
    pub(crate) fn identity(&self) -> Result<Identity, String> {
        if let Some(path) = &self.key_file {
            return read_key(path).and_then(|key| Identity::listed(&key, &self.peer)).map_err(|why| why.to_string());
        }
        if !self.peer.is_empty() {
            return Err("--peer requires --key-file, this node's private key".into());
        }

        let secret = match (&self.secret_file, environment::variable(SECRET)) {
            (Some(path), _) => read_secret(path).map_err(|why| why.to_string())?,
            (None, Some(secret)) => secret,
            (None, None) => {
                return Err(format!(
                    "the cluster needs a secret: generate one with `rumormill-net new-secret > secret`, and pass it with \
                     --secret-file secret or in {SECRET}"
                ));
            }
        };
        Identity::derived(&secret, &self.name).map_err(|why| why.to_string())
    }

    /// Builds the runtime. The disk and the log each use one more thread.
    ///
    /// # Errors
    /// The system cannot create the runtime.
    pub(crate) fn runtime(&self) -> std::io::Result<Runtime> {
        match self.threads {
            1 => Builder::new_current_thread().enable_all().build(),
            threads => Builder::new_multi_thread().worker_threads(threads.into()).enable_all().build(),
        }
    }

    /// The certificate and key files, if HTTPS is enabled.
    ///
    /// # Errors
    /// Only one of them is set. clap cannot check that, because it takes the configuration file's values for defaults.
    pub(crate) fn tls(&self) -> Result<Option<(PathBuf, PathBuf)>, String> {
        match (self.tls_cert_file.clone(), self.tls_key_file.clone()) {
            (Some(_), None) => Err("--tls-cert-file requires --tls-key-file, which may be the same file".into()),
            (None, Some(_)) => Err("--tls-key-file requires --tls-cert-file, which may be the same file".into()),
            (chain, key) => Ok(chain.zip(key)),
        }
    }

    pub(crate) fn memory(&self) -> MemoryOptions {
        let [has_keys, has_store_text_bytes, has_values, has_set_text_bytes] = self.core.explicit_capacities();
        let max_memory = self.max_memory;
        MemoryOptions { max_memory, has_keys, has_store_text_bytes, has_values, has_set_text_bytes, is_embedded: false }
    }

    pub(crate) fn listen(&self) -> &[SocketAddr] {
        if self.is_standalone() { &[] } else { &self.listen }
    }

    pub(crate) fn advertise(&self) -> &[SocketAddr] {
        &self.advertise
    }

    pub(crate) fn http(&self) -> Option<SocketAddr> {
        self.http.0
    }
}

/// The options that the core of a node has by default.
pub(crate) fn default_core() -> Result<rumormill_core::Options, String> {
    let command = ServiceOptions::command().mut_args(|arg| arg.env(None));
    let matches =
        command.try_get_matches_from(["rumormill-net", "--name=unused"]).map_err(|error| error.to_string())?;
    let options = ServiceOptions::from_arg_matches(&matches).map_err(|error| error.to_string())?;
    Ok(options.core.of_node_that_asks().0)
}

fn command() -> Command {
    // The flattened options would otherwise supply their own program description.
    let command = ServiceOptions::command().name("rumormill-net").about(ABOUT).long_about(ABOUT).after_help(MORE);
    let command = command.mut_args(environment::ignore_empty).mut_args(|arg| {
        let is_choice = arg.get_action().takes_values() && !arg.get_possible_values().is_empty();
        if is_choice { arg.ignore_case(true) } else { arg }
    });
    let command = command.mut_arg("name", |name| match host_name() {
        Some(host) => name.required(false).default_value(host).hide_default_value(true),
        None => name,
    });

    // Unlike the stdin node, a service logs by default.
    let command = command.mut_arg("log", |log| log.default_value("info").value_name("LEVEL"));
    let command = command.mut_arg("profile", |profile| profile.default_value("adaptive"));
    let command = command.mut_arg("gossip_interval_ms", |arg| arg.value_parser(millis(1..=60_000).map(|ms| ms as u32)));
    let command = command.mut_arg("max_clock_ahead_ms", |arg| arg.value_parser(millis(0..=31_536_000_000)));
    let command = command.mut_arg("capacity_profile", |arg| arg.value_name("PROFILE"));

    let reword = |command: Command, (id, help)| command.mut_arg(id, |arg| arg.help(help).long_help(None));
    in_sections(SERVICE_HELP.into_iter().fold(command, reword))
}

/// The variables that the node and `ctl` read.
fn variables() -> Vec<String> {
    let command = ServiceOptions::command();
    let of_options = command.get_arguments().filter_map(|arg| arg.get_env()?.to_str());
    of_options.chain([SECRET, "RUMORMILL_TOKEN", "RUMORMILL_CTL"]).map(str::to_owned).collect()
}

/// Where `--help` lists an option.
#[derive(Clone, Copy)]
struct Placement {
    /// Orders the sections. The capacities, which have no placement, have the rank `SECTIONS.len()`.
    rank: usize,
    heading: &'static str,
    /// The position within the section.
    position: usize,
}

fn placement(arg: &Arg) -> Option<Placement> {
    SECTIONS.into_iter().enumerate().find_map(|(section, (heading, names))| {
        let position = names.iter().position(|name| arg.get_long() == Some(name))?;
        let rank = if RARE.contains(&heading) { SECTIONS.len() + section } else { section };
        Some(Placement { rank, heading, position })
    })
}

/// Sorts the options into [`SECTIONS`].
fn in_sections(mut command: Command) -> Command {
    let mut args: Vec<_> = command.get_arguments().map(|arg| (placement(arg), arg.get_id().clone())).collect();
    args.sort_by_key(|(placement, _)| placement.map_or(SECTIONS.len(), |placement| placement.rank));

    // clap prints headings in the order of the arguments, and `mut_arg` moves an argument to the end.
    for (placement, id) in args {
        command = command.mut_arg(id, |arg| match placement {
            Some(Placement { heading, position, .. }) => {
                arg.help_heading(heading).display_order(position).hide_short_help(RARE.contains(&heading))
            }
            None => arg,
        });
    }
    command
}

/// The completion script for a shell.
///
/// # Errors
/// The shell is not supported.
pub(crate) fn completion(shell: &str) -> Result<String, String> {
    let shell: clap_complete::Shell =
        shell.to_ascii_lowercase().parse().map_err(|_| "rumormill-net completion needs a shell: bash, zsh or fish")?;
    let others = ["demo", "new-secret", "public-key", "completion"].map(Command::new);
    let mut command = command().subcommand(crate::ctl::command().name("ctl")).subcommands(others);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "rumormill-net", &mut script);
    String::from_utf8(script).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use rumormill_core::Strategy;

    use super::*;

    #[test]
    fn the_option_definitions_are_consistent() {
        command().debug_assert();
    }

    #[test]
    fn the_help_is_grouped_and_states_the_defaults_in_force() {
        let short = command().render_help().to_string();
        let long = command().render_long_help().to_string();
        let headings: Vec<_> = long.lines().filter(|line| line.ends_with(':') && !line.starts_with(' ')).collect();
        assert_eq!(headings[1], "Node:", "{headings:?}");
        assert_eq!(headings[headings.len() - 2], format!("{}:", RARE[1]), "{headings:?}");

        let (before, maelstrom) = long.split_once(RARE[1]).unwrap();
        for part in ["--workload", "--socket", "--max-values", "--max-set-text-bytes", "--max-payload-bytes", "unnamed"]
        {
            assert!(maelstrom.contains(part) && !before.contains(part) && !short.contains(part), "{part}");
        }

        let command = command();
        assert!(command.get_arguments().all(|arg| arg.get_help_heading().is_some()));

        let matches = command.clone().get_matches_from(["x", "--name", "n1"]);
        let (core, _) = ServiceOptions::from_arg_matches(&matches).unwrap().core.of_node_that_asks();
        let limits = core.limits.unwrap();
        for (id, default) in [("max_text_bytes", limits.text_bytes), ("max_payload_bytes", limits.payload_bytes)] {
            let help = command.get_arguments().find(|arg| arg.get_id() == id).unwrap().get_help().unwrap().to_string();
            assert!(help.contains(&format!("[default: large {default}")), "{help}");
        }
    }

    #[test]
    fn whitespace_and_case_are_ignored_and_bad_hosts_rejected() {
        let read = |more: &[&str]| {
            let args = ["x", "--name", "n1"].iter().chain(more);
            command().try_get_matches_from(args).and_then(|found| ServiceOptions::from_arg_matches(&found))
        };

        let listen =
            read(&["--listen", "127.0.0.1:5, [::1]:5", "--log", "INFO", "--form", "Json", "--http", "OFF"]).unwrap();
        assert_eq!(listen.listen.len(), 2);
        assert_eq!(listen.form, Form::Json);
        assert_eq!(listen.http(), None);

        let join = read(&["--join", "n2@a, n3@b", "--http-name", "a.example, B.example."]).unwrap();
        assert_eq!(join.join[1], seed("n3@b").unwrap());
        assert_eq!(join.http_name, ["a.example", "B.example"]);

        for name in ["https://a.example", "a.example:443", "a.example/", "*.example", ""] {
            assert!(read(&["--http-name", name]).unwrap_err().to_string().contains("without https://"), "{name}");
        }
        for address in ["localhost:7118", ":7118", "7118"] {
            assert!(read(&["--http", address]).unwrap_err().to_string().contains("as 127.0.0.1:7118"), "{address}");
        }
    }

    #[test]
    fn embedding_programs_have_the_same_profiles() {
        for (profile, interval_ms) in rumormill_cluster::runner::PROFILES {
            let found = command().try_get_matches_from(["x", "--name", "n1", "--profile", profile]).unwrap();
            let options = ServiceOptions::from_arg_matches(&found).unwrap();
            assert_eq!(options.core.config().gossip_interval_ms, interval_ms, "{profile}");
        }
    }

    #[test]
    fn flags_override_the_file() {
        let path = std::env::temp_dir().join(format!("rumormill-options-{}.toml", std::process::id()));
        std::fs::write(&path, "name = 'n7'\nfanout = 3\nmax_keys = 9\njoin = ['n1@a', 'n2@b:5']\n").unwrap();
        let args = |more: &[&str]| {
            let config = OsString::from(format!("--config={}", path.display()));
            [OsString::from("x"), config].into_iter().chain(more.iter().map(OsString::from)).collect::<Vec<_>>()
        };

        let options = ServiceOptions::read(&args(&["--fanout", "4"]));
        assert_eq!(options.name, "n7");
        assert_eq!(options.core.config().fanout, 4);
        assert_eq!(options.core.limits().keys, 9);
        assert_eq!(options.core.config().strategy, Strategy::Relay);
        assert_eq!(options.core.config().gossip_interval_ms, None);
        assert_eq!(options.join, ["n1@a", "n2@b:5"].map(|text| seed(text).unwrap()));

        for (text, part) in [("nme = 'a'", "unknown option nme"), ("name = 1.5", "name must be"), ("name", "expected")]
        {
            std::fs::write(&path, text).unwrap();
            let error = ConfigFile::read(&command(), &args(&[])).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
        std::fs::remove_file(path).unwrap();
    }
}
