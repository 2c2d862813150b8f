//! Runs whole commands on Python nodes in virtual time, and checks their output.

mod causes;
mod diagnostics;
mod experiments;
mod last_line;
mod learners;
mod maelstrom;
mod schedules;
mod shrink;
mod slivers;
mod starters;
mod unfinished;

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::LazyLock;

use tempfile::TempDir;

use super::host::{ARGS, OUTPUT};

const NODES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/nodes");

/// Sends each value once to all peers. It uses a service before it answers `init`, and exits on an unknown request.
const FLOOD: &str = r#"
import json, sys
seen = []
def send(dest, **body): print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
for message in map(json.loads, sys.stdin):
    me, body = message["dest"], message["body"]
    kind, more = body["type"], {}
    print(kind, file=sys.stderr, flush=True)
    if kind == "init":
        init, peers = message, sorted(set(body["node_ids"]) - {me})
        send("seq-kv", type="write", key=me, value=0, msg_id=1)
        continue
    if kind == "write_ok": message, body = init, init["body"]
    elif kind == "read": more = {"messages": seen or None}
    elif kind != "topology": seen.append(body["message"])
    if kind == "broadcast": [send(peer, type="push", message=body["message"]) for peer in peers]
    if "msg_id" in body: send(message["src"], type=body["type"] + "_ok", in_reply_to=body["msg_id"], **more)
"#;

/// [`FLOOD`] with a further `elif` branch, which precedes the one that stores a value.
fn flood_with(branch: &str) -> String {
    FLOOD.replace("elif kind !=", &format!("{branch}\n    elif kind !="))
}

/// The interpreter itself. `python3` may be a version manager's script, which takes longer than most runs.
static PYTHON: LazyLock<String> = LazyLock::new(|| {
    let found = Command::new("python3").args(["-c", "import sys; print(sys.executable, end='')"]).output().unwrap();
    String::from_utf8(found.stdout).unwrap()
});

thread_local! {
    /// The files of one test.
    static FOLDER: TempDir = {
        let folder = TempDir::with_prefix("lab-").unwrap();
        std::os::unix::fs::symlink(&*PYTHON, folder.path().join("python3")).unwrap();
        folder
    };
}

pub(super) fn path(name: &str) -> PathBuf {
    FOLDER.with(|folder| folder.path().join(name))
}

/// Returns the exit status, and the output with any error. In `command`, `@name` is the test's file of that name.
fn lab(command: &str) -> (ExitCode, String) {
    let word = |word: &str| word.strip_prefix('@').map_or_else(|| OsString::from(word), |name| path(name).into());
    ARGS.set(["rumormill-lab"].into_iter().chain(command.split(' ')).map(word).collect());

    let result = super::run();
    let output = String::from_utf8(OUTPUT.take()).unwrap().replace(path("").to_str().unwrap(), "");
    match result {
        Ok(status) => (status, output),
        Err(error) => (ExitCode::from(2), format!("{output}error: {error}")),
    }
}

/// Runs a command on a Python node, which receives `name` as its argument.
fn run_unseeded(name: &str, command: &str, source: &str) -> (ExitCode, String) {
    fs::write(path("lockstep.py"), source_of("lockstep.py")).unwrap();
    fs::write(path("node.py"), source).unwrap();
    lab(&format!("{command} --results @{name} --bin @python3 -- -IS @lockstep.py @node.py {name}"))
}

fn run_with_status(name: &str, command: &str, source: &str) -> (ExitCode, String) {
    run_unseeded(name, &format!("{command} --seed 0"), source)
}

/// Returns the output as one line.
fn run(name: &str, command: &str, source: &str) -> String {
    one_line(&run_with_status(name, command, source).1)
}

fn one_line(output: &str) -> String {
    output.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn source_of(node: &str) -> String {
    fs::read_to_string(Path::new(NODES).join(node)).unwrap()
}

/// The parsed `results.json` of the latest run with this name.
fn results_of(name: &str) -> serde_json::Value {
    result_file(name, "results.json").parse().unwrap()
}

/// The text between the first `start` and the next `end`.
#[track_caller]
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("{start} is not in {text}"));
    rest.split_once(end).map_or(rest, |(inside, _)| inside)
}

fn result_file(name: &str, file: &str) -> String {
    fs::read_to_string(path(name).join("latest").join(file)).unwrap()
}

#[track_caller]
fn assert_contains(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "{part} is not in {output}");
    }
}
