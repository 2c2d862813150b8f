//! Real `rumormill` processes for tests: one alone ([`Node`]), or several wired together ([`Cluster`]).
//!
//! Every line that a process prints goes through [`Check`], whatever the test is about, since one malformed line mutes
//! a node in Maelstrom for the rest of a run.

pub(crate) mod bad_lines;
mod cluster;
mod node;

pub(crate) use cluster::Cluster;
pub(crate) use node::{Finished, Node, assert_error, without_thousands_separators};

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Map, Value};

/// The timeout for anything that must happen. It is generous, because only a failing test waits this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// The program under test, with nothing in its environment that would change its options.
pub(crate) fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rumormill"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RUMORMILL_") {
            command.env_remove(name);
        }
    }
    command
}

/// Node ids `n1` … `n<count>`.
pub(crate) fn node_ids(count: usize) -> Vec<String> {
    (1..=count).map(|n| format!("n{n}")).collect()
}

/// One line of a node that passed [`Check`].
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) text: String,
    pub(crate) src: String,
    pub(crate) dest: String,
    pub(crate) body: Map<String, Value>,
}

impl Line {
    pub(crate) fn kind(&self) -> &str {
        self.body["type"].as_str().unwrap_or_default()
    }

    /// The request this line answers; a line between nodes answers none.
    pub(crate) fn in_reply_to(&self) -> Option<u64> {
        self.body.get("in_reply_to").and_then(Value::as_u64)
    }

    pub(crate) fn keys(&self) -> Vec<&str> {
        self.body.keys().map(String::as_str).collect()
    }

    #[track_caller]
    pub(crate) fn field(&self, name: &str) -> &Value {
        self.body.get(name).unwrap_or_else(|| panic!("no `{name}` in {}", self.text))
    }

    #[track_caller]
    pub(crate) fn integer(&self, name: &str) -> i64 {
        self.field(name).as_i64().unwrap_or_else(|| panic!("`{name}` is not an integer in {}", self.text))
    }

    #[track_caller]
    pub(crate) fn string(&self, name: &str) -> &str {
        self.field(name).as_str().unwrap_or_else(|| panic!("`{name}` is not a string in {}", self.text))
    }

    /// The bytes of a top-level field as they were printed, for fields whose text matters.
    #[track_caller]
    pub(crate) fn raw(&self, name: &str) -> &str {
        let start = format!("\"{name}\": ");
        let from = self.text.find(&start).unwrap_or_else(|| panic!("no `{name}` in {}", self.text)) + start.len();
        let rest = &self.text[from..];
        &rest[..rest.find([',', '}']).unwrap_or(rest.len())]
    }
}

/// The rules for every line of one process, and the expected next `msg_id`.
#[derive(Debug)]
pub(crate) struct Check {
    /// Names that the process may use as `src`: its own, and before `init` the destinations of its requests.
    pub(crate) sources: BTreeSet<String>,
    /// Valid destinations: clients that have sent a request, and the nodes of the cluster.
    pub(crate) known: BTreeSet<String>,
    next_msg_id: u64,
}

impl Check {
    pub(crate) fn new(id: &str) -> Self {
        Self { sources: BTreeSet::from([id.to_owned()]), known: ["c0", "c1"].map(str::to_owned).into(), next_msg_id: 0 }
    }

    /// Records the names in a request that is about to be sent.
    pub(crate) fn sending(&mut self, line: &str) {
        let Ok(message) = serde_json::from_str::<Value>(line) else {
            return;
        };
        if let Some(src) = message["src"].as_str() {
            self.known.insert(src.to_owned());
        }
        if message["body"]["type"] == "init" {
            let ids = message["body"]["node_ids"].as_array();
            self.known.extend(ids.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned));
        }
    }

    /// Checks one line, newline included.
    pub(crate) fn line(&mut self, raw: &[u8]) -> Result<Line, String> {
        let text = std::str::from_utf8(raw).map_err(|e| format!("{e} in {:?}", String::from_utf8_lossy(raw)))?;
        let Some(text) = text.strip_suffix('\n') else {
            return Err(format!("the last line has no newline: {text:?}"));
        };
        self.text(text).map_err(|why| format!("{why}: {text}"))
    }

    fn text(&mut self, text: &str) -> Result<Line, String> {
        let mut message: Map<String, Value> = serde_json::from_str(text).map_err(|e| e.to_string())?;

        // Unlike the rest of the reply, the counters contain no whitespace.
        let counters =
            text.split_once("\"stats\": {").and_then(|(_, rest)| rest.split_once('}')).map_or("", |(all, _)| all);
        let without_counters = if counters.is_empty() { text.to_owned() } else { text.replacen(counters, "", 1) };
        if !separators_are_canonical(&without_counters) {
            return Err("separators are not `, ` and `: `".into());
        }

        if message.keys().ne(["src", "dest", "body"]) {
            return Err("envelope keys are not src, dest, body".into());
        }
        let Some(Value::Object(body)) = message.remove("body") else {
            return Err("`body` is no object".into());
        };
        let [src, dest] = ["src", "dest"].map(|key| message[key].as_str().unwrap_or_default().to_owned());
        if !self.sources.contains(&src) {
            return Err(format!("`src` is not one of {:?}", self.sources));
        }
        if !self.known.contains(&dest) || self.sources.contains(&dest) {
            return Err(format!("`dest` is not one of {:?}", self.known));
        }

        if body.keys().next().is_none_or(|key| key != "type") || !body["type"].is_string() {
            return Err("the body does not begin with `type`".into());
        }
        if body.keys().next_back().is_none_or(|key| key != "msg_id") {
            return Err("the body does not end with `msg_id`".into());
        }
        if body.contains_key("in_reply_to") && body.keys().nth_back(1).is_none_or(|key| key != "in_reply_to") {
            return Err("`in_reply_to` is not right before `msg_id`".into());
        }
        if body["msg_id"].as_u64() != Some(self.next_msg_id) {
            return Err(format!("`msg_id` is not {}", self.next_msg_id));
        }

        self.next_msg_id += 1;
        Ok(Line { text: text.to_owned(), src, dest, body })
    }
}

/// Whether there is one space after every comma and colon outside of strings, and no other white space.
fn separators_are_canonical(text: &str) -> bool {
    let bytes = text.as_bytes();
    let mut in_string = false;
    let mut at = 0;

    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'\\' if in_string => at += 1,
            b'"' => in_string = !in_string,
            b',' | b':' if !in_string => {
                if bytes.get(at + 1) != Some(&b' ') {
                    return false;
                }
                at += 1;
            }
            b' ' | b'\t' | b'\r' | b'\n' if !in_string => return false,
            _ => {}
        }
        at += 1;
    }
    true
}

/// Returns the lines of a pipe, including newlines. A thread reads them, so that a test can wait with a timeout.
fn lines_of(pipe: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || for_each_line(pipe, |line| sender.send(line).is_ok()));
    receiver
}

/// Passes each line to `wanted`, until that returns false or the pipe is closed.
fn for_each_line(pipe: impl Read, mut wanted: impl FnMut(Vec<u8>) -> bool) {
    let mut pipe = BufReader::new(pipe);
    loop {
        let mut line = Vec::new();
        match pipe.read_until(b'\n', &mut line) {
            Ok(0) | Err(_) => return,
            Ok(_) => {
                if !wanted(line) {
                    return;
                }
            }
        }
    }
}

/// The stderr of a process.
pub(crate) struct Log {
    lines: Receiver<Vec<u8>>,
    text: String,
}

impl Log {
    pub(crate) fn of(child: &mut Child) -> Self {
        Self { lines: lines_of(child.stderr.take().expect("stderr is a pipe")), text: String::new() }
    }

    /// Waits until the log contains `needle`.
    #[track_caller]
    pub(crate) fn wait_for(&mut self, needle: &str) {
        while !self.text.contains(needle) {
            let Ok(line) = self.lines.recv_timeout(TIMEOUT) else { panic!("expected `{needle}` in: {}", self.text) };
            self.text += &String::from_utf8_lossy(&line);
        }
    }

    /// Waits until the process closes stderr, and returns the whole log.
    fn read_to_end(&mut self) -> String {
        for line in &self.lines {
            self.text += &String::from_utf8_lossy(&line);
        }
        std::mem::take(&mut self.text)
    }
}

/// Returns the exit status, or `None` if the process is still running after `timeout`.
pub(crate) fn wait_for_exit(child: &mut Child, timeout: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(status) = child.try_wait().expect("the child can be waited for") {
            return Some(status);
        }
        if Instant::now() > deadline {
            return None;
        }
        thread::sleep(Duration::from_millis(5));
    }
}
