//! A demo node: a child process on loopback that writes only to the demo's directory. Both are cleaned up on drop.

use std::env;
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::time::{sleep, timeout};
use toml::Table;

use super::ports::Addresses;
use super::redis;
use crate::ctl;
use rumormill_cluster::runner::identity::new_secret;

/// The first argument of a demo node's process. The node's options follow.
pub(crate) const NODE: &str = "demo-node";
/// How long a node may take to give the expected answer.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The number of log lines shown in an error.
const LOG_LINES: usize = 20;

/// The directory with the secret and all nodes' data.
#[derive(Debug)]
pub(super) struct Folder(TempDir);

impl Folder {
    /// Creates the directory, accessible only to this user, and a secret in it.
    pub(super) fn new() -> Result<Self, String> {
        let parent = env::temp_dir();
        let failed = |why: &str| format!("{}: {why}. Set TMPDIR to use another directory", parent.display());
        if parent.to_str().is_none() {
            return Err(failed("the path is not valid UTF-8"));
        }

        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new().prefix("rumormill-demo-").permissions(private).tempdir_in(&parent);
        let folder = Self(folder.map_err(|error| failed(&error.to_string()))?);

        let secret = File::options().write(true).create_new(true).mode(0o600).open(folder.path("secret"));
        let written = secret.and_then(|mut secret| secret.write_all(new_secret().as_bytes()));
        written.map_err(|error| failed(&error.to_string()))?;
        Ok(folder)
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Node<'f> {
    folder: &'f Folder,
    pub(super) name: &'static str,
    pub(super) at: Addresses,
    process: Child,
}

impl<'f> Node<'f> {
    /// Starts a node, which joins the other node's cluster if one is given.
    pub(super) fn start(
        folder: &'f Folder,
        name: &'static str,
        at: Addresses,
        other: Option<&Self>,
    ) -> Result<Self, String> {
        let options = [
            ("name", name.to_owned()),
            ("listen", at.gossip.to_string()),
            ("http", at.http.to_string()),
            ("redis", at.redis.to_string()),
            ("secret_file", folder.path("secret")),
            ("data_dir", folder.path("data")),
        ];
        let join = other.map(|other| ("join", format!("{}@{}", other.name, other.at.gossip)));
        let options: Table =
            options.into_iter().chain(join).map(|(key, value)| (key.to_owned(), value.into())).collect();

        let path = config_path(folder, name);
        fs::write(&path, options.to_string()).map_err(|error| format!("{path}: {error}"))?;
        Ok(Self { folder, name, at, process: spawn(folder, name)? })
    }

    /// The node's configuration file.
    pub(super) fn config(&self) -> String {
        config_path(self.folder, self.name)
    }

    /// The process id.
    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    /// Kills the process, like `kill -9`.
    pub(super) fn kill(&mut self) -> Result<(), String> {
        let killed = self.process.kill().and_then(|()| self.process.wait());
        killed.map(drop).map_err(|error| format!("{} cannot be killed: {error}", self.name))
    }

    /// Restarts a killed node.
    pub(super) fn restart(&mut self) -> Result<(), String> {
        self.process = spawn(self.folder, self.name)?;
        Ok(())
    }

    /// Sends a Redis command, and returns what `redis-cli` would print.
    pub(super) async fn call(&self, command: &str) -> Result<String, String> {
        let reply = timeout(TIMEOUT, redis::call(self.at.redis, command)).await.unwrap_or_else(|late| Err(late.into()));
        reply.map_err(|why| format!("{}: {command}: {why}", self.name))
    }

    /// Waits until a command of `ctl` describes the node with a text that starts like this.
    pub(super) async fn await_ctl(&mut self, command: &'static str, detail: &str) -> Result<(), String> {
        let line = format!("{}: {detail}", self.name);
        let ask = async |node: &Self| ctl::answer(&node.at.http.to_string(), command).await;
        self.repeat_until(&format!("ctl {command}"), &line, ask).await
    }

    async fn repeat_until(
        &mut self,
        command: &str,
        line: &str,
        run: impl AsyncFn(&Self) -> Result<String, String>,
    ) -> Result<(), String> {
        let started = Instant::now();
        let why = loop {
            let answer = run(self).await.unwrap_or_else(|why| why);
            if answer.starts_with(line) {
                return Ok(());
            }
            if let Ok(Some(status)) = self.process.try_wait() {
                break format!("{} has exited ({status})", self.name);
            }
            if started.elapsed() > TIMEOUT {
                break format!("`{command}` should print {line:?}, but printed {:?}", answer.trim_end());
            }
            sleep(POLL_INTERVAL).await;
        };
        Err(format!("{why}. The end of its log:\n{}", self.log()))
    }

    /// The end of the node's log.
    fn log(&self) -> String {
        let path = log_path(self.folder, self.name);
        let text = fs::read(path).map_or_else(|error| error.to_string(), |text| String::from_utf8_lossy(&text).into());
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    }
}

impl Drop for Node<'_> {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.kill();
    }
}

fn config_path(folder: &Folder, name: &str) -> String {
    folder.path(&format!("{name}.toml"))
}

fn log_path(folder: &Folder, name: &str) -> String {
    folder.path(&format!("{name}.log"))
}

fn spawn(folder: &Folder, name: &str) -> Result<Child, String> {
    let process = env::current_exe().and_then(|program| {
        let log = File::options().create(true).append(true).open(log_path(folder, name))?;
        // This process's environment may configure other nodes. Ctrl-C must reach only the demo, which stops its nodes
        // itself.
        let mut command = Command::new(program);
        command.args([NODE, "--config", &config_path(folder, name)]).env_clear().process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn()
    });
    process.map_err(|error| format!("cannot start {name}: {error}"))
}
