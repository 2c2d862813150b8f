//! Real processes, and a hand-written HTTP client that can also send invalid requests.

pub(crate) mod ctl;
pub(crate) mod events;
pub(crate) mod resp;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

pub(crate) use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
#[cfg(target_os = "linux")]
use rustix::process::{Resource, Rlimit, getrlimit, prlimit};
use serde_json::Value;
use tempfile::TempDir;

/// A timeout that is generous on any machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// The secret of the current thread, and so of one test. A node can get the port of another test's stopped node, whose
/// peers must not take it for that member.
pub(crate) fn secret() -> &'static str {
    format!("a secret that only {:?} uses", thread::current().id()).leak()
}

/// A temporary directory whose paths are strings, for use in arguments.
pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new(name: &str) -> Self {
        Self(TempDir::with_prefix(format!("rumormill-{name}-")).unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn at(&self, name: &str) -> String {
        self.path().join(name).display().to_string()
    }
}

/// Copies a self-signed certificate for 127.0.0.1 and its key, and returns their paths. It is valid until 2119.
pub(crate) fn certificate(folder: &Folder, name: &str) -> (String, String) {
    let copy = |file: String| {
        let source = format!("{}/tests/certificates/{file}", env!("CARGO_MANIFEST_DIR"));
        std::fs::copy(source, folder.at(&file)).unwrap();
        folder.at(&file)
    };
    (copy(format!("{name}.pem")), copy(format!("{name}.key")))
}

/// The binary with these options and no others. Its default data directory cannot be created.
pub(crate) fn binary(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rumormill-net"));
    command.args(args).env_clear().env("XDG_STATE_HOME", "/dev/null").stdin(Stdio::null());
    command
}

/// Wraps a command of [`binary`], so that its process first runs Python statements that set limits or signal actions.
/// Rust would need `unsafe` for that.
pub(crate) fn limited(statements: &str, command: &Command) -> Command {
    let variables = command.get_envs().map(|(name, value)| (name.to_str().unwrap(), value.unwrap().to_str()));
    let script = format!(
        "import json, os, sys; from resource import *; from signal import *; signal(SIGXFSZ, SIG_DFL); {statements}; \
         os.execve(sys.argv[2], sys.argv[2:], json.loads(sys.argv[1]))"
    );

    let mut python = Command::new("python3");
    python.args(["-c", &script, &Value::from_iter(variables).to_string()]);
    python.arg(command.get_program()).args(command.get_args()).stdin(Stdio::null());
    python
}

pub(crate) fn kill(process: &Child, signal: Signal) {
    kill_process(Pid::from_child(process), signal).unwrap();
}

/// Runs a command to completion.
pub(crate) fn output(args: &[&str]) -> Output {
    binary(args).output().unwrap()
}

/// A running node.
pub(crate) struct Node {
    pub(crate) process: Child,
    /// The address for other nodes.
    pub(crate) gossip: SocketAddr,
    /// The address for clients.
    pub(crate) http: SocketAddr,
    /// The address for Redis clients, if `--redis` was given.
    pub(crate) redis: Option<SocketAddr>,
    /// The lines of the log since the node listens.
    pub(crate) log: Mutex<mpsc::Receiver<String>>,
    /// Contains the default data directory.
    _state: TempDir,
}

impl Node {
    /// Starts a node on free loopback ports, and waits until it listens. Without `--join`, it starts a cluster alone.
    pub(crate) fn start(name: &str, more: &[&str]) -> Self {
        Self::start_with_secret(name, secret(), more)
    }

    pub(crate) fn start_with_secret(name: &str, secret: &str, more: &[&str]) -> Self {
        Self::start_with_variables(name, more, &[("RUMORMILL_SECRET", secret)])
    }

    /// For tests that pass the secret in an option.
    pub(crate) fn start_without_secret(name: &str, more: &[&str]) -> Self {
        Self::start_with_variables(name, more, &[])
    }

    pub(crate) fn start_with_variables(name: &str, more: &[&str], variables: &[(&str, &str)]) -> Self {
        let usual = ["--name", name, "--log", "info"];
        let state = TempDir::new().unwrap();
        let mut command = binary(&usual);
        command.env("XDG_STATE_HOME", state.path());
        for port in ["--listen", "--http"] {
            if !more.iter().any(|option| option.split('=').next() == Some(port)) {
                command.args([port, "127.0.0.1:0"]);
            }
        }
        if !more.iter().any(|option| option.starts_with("--join")) {
            command.env("RUMORMILL_EXPECT_MEMBERS", "1");
        }
        let mut process = command.args(more).envs(variables.iter().copied()).stderr(Stdio::piped()).spawn().unwrap();

        // The log is drained so that the node never blocks on it.
        let log = BufReader::new(process.stderr.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            for line in log.lines().map_while(Result::ok) {
                eprintln!("{line}");
                let _ = sender.send(line);
            }
        });

        // The system chooses the ports, and the node logs the one for HTTP last.
        let mut gossip = None;
        let mut http = None;
        let mut redis = None;
        while http.is_none() {
            let line = lines.recv_timeout(TIMEOUT).expect("the node logs its listen addresses");
            let mut words = line.split_whitespace();
            if line.contains("serving Redis clients at ") {
                redis = words.find_map(|word| word.split_once("://")?.1.parse().ok());
            } else if line.contains(" listens to nodes at ") {
                gossip = words.clone().find_map(|word| word.parse().ok());
                http = words.find_map(|word| word.split_once("://")?.1.parse().ok());
            }
        }
        Self { process, gossip: gossip.unwrap(), http: http.unwrap(), redis, log: lines.into(), _state: state }
    }

    /// Waits for a line of the log with this text.
    pub(crate) fn await_log(&self, text: &str) {
        until(text, || self.log.lock().unwrap().try_iter().any(|line| line.contains(text)));
    }

    /// The option that makes another node join this one.
    pub(crate) fn join(&self, name: &str) -> String {
        format!("--join={name}@{}", self.gossip)
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.http).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    /// Sends a request, and returns the status and the body.
    pub(crate) fn ask(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        self.ask_with(method, path, "", body)
    }

    /// Sends a request, and returns only the status.
    pub(crate) fn status(&self, method: &str, path: &str, body: &str) -> u16 {
        self.ask(method, path, body).0
    }

    /// Sends a request, and returns only the body.
    pub(crate) fn body(&self, method: &str, path: &str, body: &str) -> String {
        self.ask(method, path, body).1
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.status("GET", "/ready", "") == 200
    }

    /// Like [`ask`](Self::ask), with further header lines. The status is 0 if there is no response.
    pub(crate) fn ask_with(&self, method: &str, path: &str, headers: &str, body: &str) -> (u16, String) {
        let mut stream = self.connect();
        let host = self.http;
        let len = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nhost: {host}\r\ncontent-length: {len}\r\nconnection: close\r\n{headers}\r\n"
        );
        // The node may reject a long body before all of it is sent.
        let _ = stream.write_all(format!("{head}{body}").as_bytes());

        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        let answer = String::from_utf8(answer).unwrap();

        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
        let status = head.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
        (status, body.to_owned())
    }

    /// Sends each method, path and body, and expects a status and a part of the response. Errors must be problem
    /// details.
    pub(crate) fn answers(&self, cases: &[(&str, &str, &str, u16, &str)]) {
        for (method, path, body, status, part) in cases {
            let (found, answer) = self.ask(method, path, body);
            assert!(found == *status && answer.contains(part), "{method} {path} {body}: {found} {answer}");
            if *status >= 400 {
                let problem: Value = serde_json::from_str(&answer).unwrap();
                assert_eq!(problem["status"], *status);
            }
        }
    }

    pub(crate) fn json(&self, path: &str) -> Value {
        serde_json::from_str(&self.body("GET", path, "")).unwrap()
    }

    /// The value of a series of `/metrics`.
    pub(crate) fn metric(&self, series: &str) -> u64 {
        let text = self.body("GET", "/metrics", "");
        let line = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{series} is not in\n{text}")).parse().unwrap()
    }

    /// Resident memory in bytes.
    pub(crate) fn memory(&self) -> u64 {
        if !cfg!(target_os = "linux") {
            let ps = Command::new("ps").args(["-o", "rss=", "-p", &self.process.id().to_string()]).output().unwrap();
            return String::from_utf8_lossy(&ps.stdout).trim().parse::<u64>().unwrap() * 1_024;
        }

        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1_024
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(&self.process, signal);
    }

    /// Makes a write fail if it would take a file beyond this size, as a full disk does.
    #[cfg(target_os = "linux")]
    pub(crate) fn limit_file_bytes(&self, bytes: u64) {
        let limit = Rlimit { current: Some(bytes), ..getrlimit(Resource::Fsize) };
        prlimit(Some(Pid::from_child(&self.process)), Resource::Fsize, limit).unwrap();
    }

    #[cfg(target_os = "linux")]
    pub(crate) fn lift_file_limit(&self) {
        prlimit(Some(Pid::from_child(&self.process)), Resource::Fsize, getrlimit(Resource::Fsize)).unwrap();
    }

    /// Sends SIGKILL and waits for the exit.
    pub(crate) fn crash(self) {
        drop(self);
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) fn stop(mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.process.wait().unwrap()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Waits until a condition holds.
pub(crate) fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting until: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

pub(crate) fn exists(path: &str) -> bool {
    Path::new(path).exists()
}
