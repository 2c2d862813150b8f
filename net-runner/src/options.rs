//! The options: flags over environment over file.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::{ArgMatches, Command, CommandFactory as _, FromArgMatches as _, Parser, ValueEnum};
use tokio::runtime::{Builder, Runtime};
use toml::{Table, Value};

use crate::in_force;
use rumormill_cluster::runner::address::{Target, is_host, target};
use rumormill_cluster::runner::http::in_force::InForce;
use rumormill_cluster::runner::identity::{Identity, check_name, read_secret};
use rumormill_cluster::runner::protocol;

/// The variable with the secret itself. There is no such flag, because other users can read the flags of a process.
const SECRET: &str = "RUMORMILL_SECRET";
/// What `--help` says first.
const ABOUT: &str = "A gossip node as a service: set, counter and key-value store on all machines of a cluster";
const MORE: &str = "Other commands:
  rumormill-net demo        Shows in a few seconds what a cluster does
  rumormill-net ctl         Asks a node that runs, and changes what it holds
  rumormill-net new-secret  Makes the secret of a cluster, or the key of a node
  rumormill-net public-key  Shows the public key of a node for --peer
  rumormill-net completion  Prints what bash, zsh or fish need to complete commands

Every option can also be given as an environment variable, or in the file of --config under its long name: name = \"n1\"";

/// The options of a node.
#[derive(Clone, Debug, Parser)]
#[command(name = "rumormill-net", version, max_term_width = 110)]
pub struct ServiceOptions {
    /// Name of this node in its cluster: 1 to 64 letters, digits and the signs . - _
    #[arg(short, long, env = "RUMORMILL_NAME", value_parser = name)]
    pub name: String,

    /// Member to join, and where it is. Several can be given; one that answers is enough. The same list can be given to all nodes: the first
    /// one in it begins the cluster if nobody else is there
    #[arg(short, long, env = "RUMORMILL_JOIN", value_name = "NAME@HOST[:PORT]", value_delimiter = ',', value_parser = target)]
    join: Vec<Target>,

    /// Address for other nodes (UDP). Two can be given, one of IPv4 and one of IPv6
    #[arg(
        long,
        env = "RUMORMILL_LISTEN",
        default_value = "0.0.0.0:7117",
        value_name = "ADDRESS:PORT",
        value_delimiter = ',',
        value_parser = address
    )]
    listen: Vec<SocketAddr>,

    /// Address at which others reach this node, if it cannot know that itself, as behind a port that is forwarded
    #[arg(long, env = "RUMORMILL_ADVERTISE", value_name = "ADDRESS:PORT", value_delimiter = ',', value_parser = address)]
    advertise: Vec<SocketAddr>,

    /// File with the secret of the cluster, which all its nodes have. The variable RUMORMILL_SECRET can have the secret itself. With several
    /// secrets, one per line, the first is used and all are accepted. SIGHUP has the file read again
    #[arg(long, env = "RUMORMILL_SECRET_FILE", value_name = "FILE", conflicts_with = "key_file")]
    secret_file: Option<PathBuf>,

    /// File with a key of this node alone, instead of a secret that all nodes have. Then --peer lists the others
    #[arg(long, env = "RUMORMILL_KEY_FILE", value_name = "FILE")]
    key_file: Option<PathBuf>,

    /// Public key of another node, with --key-file. `rumormill-net public-key` shows it
    #[arg(long, env = "RUMORMILL_PEER", value_name = "NAME=KEY", value_delimiter = ',')]
    peer: Vec<String>,

    /// Address for clients (HTTP), or `off`. If others can reach it, --tokens-file says who may ask, and --tls-cert-file encrypts
    #[arg(long, env = "RUMORMILL_HTTP", default_value = "127.0.0.1:7118", value_name = "ADDRESS:PORT")]
    http: Http,

    /// Name under which clients may ask this node, besides localhost and addresses: that of a proxy in front of it. Several can be given
    #[arg(long, env = "RUMORMILL_HTTP_NAME", value_name = "HOST", value_delimiter = ',', value_parser = host)]
    pub(crate) http_name: Vec<String>,

    /// File with a right (metrics, read, write or admin) and a token per line. Then clients need a token. The file is read again when it changes
    #[arg(long, env = "RUMORMILL_TOKENS_FILE", value_name = "FILE")]
    pub(crate) tokens_file: Option<PathBuf>,

    /// File with the certificate of this node for clients (PEM), which then use HTTPS. It is read again when it changes
    #[arg(long, env = "RUMORMILL_TLS_CERT_FILE", value_name = "FILE", requires = "tls_key_file")]
    tls_cert_file: Option<PathBuf>,

    /// File with the key of that certificate (PEM)
    #[arg(long, env = "RUMORMILL_TLS_KEY_FILE", value_name = "FILE", requires = "tls_cert_file")]
    tls_key_file: Option<PathBuf>,

    /// Unix socket for clients that send requests as lines
    #[arg(long, env = "RUMORMILL_SOCKET", value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,

    /// Form of gossip that this node sends. It reads both, so the nodes of a cluster may differ
    #[arg(long, env = "RUMORMILL_FORM", value_enum, default_value = "compact")]
    pub(crate) form: Form,

    /// Form of the log
    #[arg(long, env = "RUMORMILL_LOG_FORMAT", value_enum, default_value = "text")]
    pub(crate) log_format: LogFormat,

    /// Threads for links and clients, 1 to 64. One costs the least
    #[arg(long, env = "RUMORMILL_THREADS", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64), value_name = "N")]
    threads: u8,

    /// Members that have to be there before this node is ready for clients, itself included
    #[arg(long, env = "RUMORMILL_EXPECT_MEMBERS", default_value_t = 1, value_name = "N")]
    pub(crate) expect_members: usize,

    /// Something that others can read beside this member, as the address of a service on this machine. Several can be given
    #[arg(long, env = "RUMORMILL_LABEL", value_name = "NAME=VALUE", value_delimiter = ',')]
    pub(crate) label: Vec<String>,

    /// Seconds after which members that nobody reaches are forgotten: for nodes that come and go, each with a new name. One that was forgotten
    /// and lives is a member again when it reaches one
    #[arg(long, env = "RUMORMILL_FORGET_AFTER", value_parser = clap::value_parser!(u64).range(60..), value_name = "SECONDS")]
    pub(crate) forget_after: Option<u64>,

    /// After SIGTERM, seconds for which the node serves on and says that it is not ready, so that clients take another one
    #[arg(long, env = "RUMORMILL_DRAIN_SECONDS", default_value_t = 0, value_parser = clap::value_parser!(u64).range(0..=3_600),
        value_name = "SECONDS")]
    pub(crate) drain_seconds: u64,

    /// Seconds for which a node that stops waits until others hold what it holds
    #[arg(long, env = "RUMORMILL_HAND_OVER_SECONDS", default_value_t = 60, value_parser = clap::value_parser!(u64).range(0..=3_600),
        value_name = "SECONDS")]
    pub(crate) hand_over_seconds: u64,

    /// File with options (TOML). Environment and flags go before it
    #[arg(long, env = "RUMORMILL_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,

    /// What each option was, and who said so.
    #[arg(skip)]
    pub(crate) in_force: Vec<InForce>,

    /// The options of the node itself.
    #[command(flatten)]
    pub core: rumormill::options::Options,
}

/// The form of gossip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Form {
    /// Few bytes
    Compact,
    /// Lines that people can read, as WIRE.md shows them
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

/// The form of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// For people
    Text,
    /// One JSON object per line
    Json,
}

/// Where clients find the node.
#[derive(Clone, Copy, Debug)]
struct Http(Option<SocketAddr>);

impl FromStr for Http {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.trim().eq_ignore_ascii_case("off") {
            return Ok(Self(None));
        }
        address(text).map(|address| Self(Some(address))).map_err(|why| format!("{why}, or off"))
    }
}

fn name(text: &str) -> Result<String, String> {
    check_name(text).map_err(|why| why.to_string())?;
    Ok(text.to_owned())
}

fn address(text: &str) -> Result<SocketAddr, String> {
    text.trim().parse().map_err(|_| "it must be an address and a port, as 127.0.0.1:7118 or [::1]:7118".into())
}

/// A name as browsers send it, but without a port.
fn host(text: &str) -> Result<String, String> {
    let name = text.trim().trim_end_matches('.');
    if name.is_empty() || !is_host(name) {
        return Err("it must be the name alone, without https:// and port, as data.example.org".into());
    }
    Ok(name.to_owned())
}

impl ServiceOptions {
    /// Reads the options. Prints help or an error, and ends the process, where that is due.
    #[must_use]
    pub fn read(args: &[OsString]) -> Self {
        let mut command = command();
        let mut in_file = BTreeSet::new();
        let with_file = from_file(command.clone(), args, &mut in_file);
        let with_file = with_file.unwrap_or_else(|why| command.error(clap::error::ErrorKind::Io, why).exit());
        let matches = with_file.get_matches_from(args);
        let mut options = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.format(&mut command).exit());
        options.in_force = in_force::list(&command, &matches, &in_file);
        options
    }

    /// The key of this node, and how those of others are known.
    ///
    /// # Errors
    /// A sentence that says what is missing or wrong.
    pub fn identity(&self) -> Result<Identity, String> {
        let read = |path: &Path| read_secret(path).map_err(|why| why.to_string());
        if let Some(path) = &self.key_file {
            return Identity::listed(&read(path)?, &self.peer).map_err(|why| why.to_string());
        }
        if !self.peer.is_empty() {
            return Err("--peer lists the keys of other nodes and needs --key-file, the key of this one".into());
        }
        let secret = match (&self.secret_file, std::env::var(SECRET)) {
            (Some(path), _) => read(path)?,
            (None, Ok(secret)) => secret,
            (None, Err(_)) => {
                return Err(format!(
                    "the cluster needs a secret: `rumormill-net new-secret > secret` makes one, and --secret-file secret uses it. The \
                     variable {SECRET} can have it too"
                ));
            }
        };
        Identity::derived(&secret, &self.name).map_err(|why| why.to_string())
    }

    /// The threads of the process, besides one for the disk and one for the log.
    ///
    /// # Errors
    /// The system gives none.
    pub fn runtime(&self) -> std::io::Result<Runtime> {
        match self.threads {
            1 => Builder::new_current_thread().enable_all().build(),
            threads => Builder::new_multi_thread().worker_threads(threads.into()).enable_all().build(),
        }
    }

    /// The nodes of `--join`.
    ///
    /// # Errors
    /// A sentence that says which one cannot be found.
    pub(crate) fn targets(&self) -> Result<Vec<Target>, String> {
        match self.join.iter().find(|target| target.host.is_none()) {
            Some(Target { name, .. }) => {
                Err(format!("--join {name}: it must be the name of a node and where it is, as n1@{name}"))
            }
            _ => Ok(self.join.clone()),
        }
    }

    /// The files of certificate and key, if clients use HTTPS.
    pub(crate) fn tls(&self) -> Option<(PathBuf, PathBuf)> {
        self.tls_cert_file.clone().zip(self.tls_key_file.clone())
    }

    pub(crate) fn listen(&self) -> &[SocketAddr] {
        &self.listen
    }

    pub(crate) fn advertise(&self) -> &[SocketAddr] {
        &self.advertise
    }

    pub(crate) fn http(&self) -> Option<SocketAddr> {
        self.http.0
    }
}

fn command() -> Command {
    // The options of the core bring their own description of a program.
    let command = ServiceOptions::command().name("rumormill-net").about(ABOUT).long_about(ABOUT).after_help(MORE);
    let command =
        command.mut_args(|arg| if arg.get_possible_values().is_empty() { arg } else { arg.ignore_case(true) });
    // A service that says nothing is hard to run.
    let command = command.mut_arg("log", |log| log.default_value("info"));
    let command = command.mut_arg("profile", |profile| profile.default_value("adaptive"));
    let of_profile = |arg: clap::Arg, text: &str| {
        let text = format!("{text} [default: that of --profile]");
        arg.help(text.clone()).long_help(text)
    };
    let command = command.mut_arg("strategy", |strategy| of_profile(strategy, "Strategy that spreads the state"));
    command.mut_arg("gossip_interval_ms", |interval| {
        of_profile(interval, "Milliseconds between two rounds of gossip, 1 to 60000. With strategy relay it is the time between two flushes")
    })
}

/// The command with the options of the file as its defaults. Their names go to `in_file`.
fn from_file(command: Command, args: &[OsString], in_file: &mut BTreeSet<String>) -> Result<Command, String> {
    let Some(path) = config_path(args) else { return Ok(command) };
    let shown = path.display();
    let text = std::fs::read_to_string(&path).map_err(|error| format!("{shown}: {error}"))?;
    let table: Table = text.parse().map_err(|error| format!("{shown}: {error}"))?;
    let mut command = command;
    for (key, value) in table {
        let long = key.replace('_', "-");
        let known = command.get_arguments().find(|arg| arg.get_long() == Some(&long)).map(|arg| arg.get_id().clone());
        let Some(id) = known.filter(|_| !["config", "help", "version"].contains(&&*long)) else {
            return Err(format!("{shown}: there is no option {key}. --help lists all options"));
        };
        let values =
            texts(&value).ok_or_else(|| format!("{shown}: {key} must be a string, a number or a list of them"))?;
        command = command.mut_arg(id, |arg| arg.required(false).default_values(values));
        in_file.insert(long);
    }
    Ok(command)
}

/// The file of options, if one is given: it has to be read before the other options.
fn config_path(args: &[OsString]) -> Option<PathBuf> {
    let finder = Command::new("").disable_help_flag(true).disable_version_flag(true).ignore_errors(true).arg(
        clap::Arg::new("config").long("config").env("RUMORMILL_CONFIG").value_parser(clap::value_parser!(PathBuf)),
    );
    // Other flags are unknown here, so only this one and what follows it are looked at.
    let at =
        args.iter().position(|arg| arg.to_string_lossy().split('=').next() == Some("--config")).unwrap_or(args.len());
    let found = args.iter().skip(at).take(2);
    let matches: ArgMatches = finder.get_matches_from([OsString::new()].iter().chain(found));
    matches.get_one::<PathBuf>("config").cloned()
}

/// A value of the file as the texts that a flag would have.
fn texts(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Integer(number) => Some(vec![number.to_string()]),
        Value::Array(values) => values.iter().map(texts).collect::<Option<Vec<_>>>().map(|texts| texts.concat()),
        Value::Boolean(_) | Value::Float(_) | Value::Datetime(_) | Value::Table(_) => None,
    }
}

/// What a shell needs to complete commands and options.
///
/// # Errors
/// There are none for this shell.
pub fn completion(shell: &str) -> Result<String, String> {
    let shell: clap_complete::Shell =
        shell.to_ascii_lowercase().parse().map_err(|_| "rumormill-net completion needs a shell: bash, zsh or fish")?;
    let others = ["demo", "new-secret", "public-key", "completion"].map(Command::new);
    let mut command = command().subcommand(crate::ctl::command().name("ctl")).subcommands(others);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "rumormill-net", &mut script);
    String::from_utf8(script).map_err(|error| error.to_string())
}

/// The names of all options, for a test of the pages.
#[must_use]
pub fn names() -> BTreeSet<String> {
    command().get_arguments().filter_map(|arg| arg.get_long().map(str::to_owned)).collect()
}

#[cfg(test)]
mod tests {
    use rumormill_core::Strategy;

    use super::*;

    #[test]
    fn the_options_fit_together() {
        command().debug_assert();
    }

    #[test]
    fn blanks_and_letter_case_mean_nothing_and_a_name_that_no_browser_sends_is_refused() {
        let read = |more: &[&str]| {
            let args = ["x", "--name", "n1"].iter().chain(more);
            command().try_get_matches_from(args).and_then(|found| ServiceOptions::from_arg_matches(&found))
        };
        let listen =
            read(&["--listen", "127.0.0.1:5, [::1]:5", "--log", "INFO", "--form", "Json", "--http", "OFF"]).unwrap();
        assert_eq!((listen.listen.len(), listen.form, listen.http()), (2, Form::Json, None));
        let join = read(&["--join", "n2@a, n3@b", "--http-name", "a.example, B.example."]).unwrap();
        assert_eq!((&*join.join[1].name, join.http_name), ("n3", vec!["a.example".to_owned(), "B.example".to_owned()]));
        for name in ["https://a.example", "a.example:443", "a.example/", "*.example", ""] {
            assert!(read(&["--http-name", name]).unwrap_err().to_string().contains("without https://"), "{name}");
        }
        for address in ["localhost:7118", ":7118", "7118"] {
            assert!(read(&["--http", address]).unwrap_err().to_string().contains("as 127.0.0.1:7118"), "{address}");
        }
    }

    #[test]
    fn programs_with_a_node_have_the_same_profiles() {
        for (profile, interval_ms) in rumormill_cluster::runner::PROFILES {
            let found = command().try_get_matches_from(["x", "--name", "n1", "--profile", profile]).unwrap();
            let options = ServiceOptions::from_arg_matches(&found).unwrap();
            assert_eq!(options.core.config().gossip_interval_ms, interval_ms, "{profile}");
        }
    }

    #[test]
    fn flags_go_before_the_file() {
        let path = std::env::temp_dir().join(format!("rumormill-options-{}.toml", std::process::id()));
        std::fs::write(&path, "name = 'n7'\nfanout = 3\nmax_keys = 9\njoin = ['n1@a', 'n2@b:5']\n").unwrap();
        let args = |more: &[&str]| {
            let config = OsString::from(format!("--config={}", path.display()));
            [OsString::from("x"), config].into_iter().chain(more.iter().map(OsString::from)).collect::<Vec<_>>()
        };
        let options = ServiceOptions::read(&args(&["--fanout", "4"]));
        assert_eq!((&*options.name, options.core.config().fanout, options.core.limits().keys), ("n7", 4, 9));
        assert_eq!((options.core.config().strategy, options.core.config().gossip_interval_ms), (Strategy::Relay, None));
        assert_eq!(options.join.iter().map(|target| &*target.name).collect::<Vec<_>>(), ["n1", "n2"]);
        for (text, part) in [("nme = 'a'", "no option nme"), ("name = 1.5", "name must be"), ("name", "expected")] {
            std::fs::write(&path, text).unwrap();
            let error = from_file(command(), &args(&[]), &mut BTreeSet::new()).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
        std::fs::remove_file(path).unwrap();
    }
}
