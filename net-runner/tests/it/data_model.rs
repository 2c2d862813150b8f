//! Redis, HTTP, `ctl` and the library share one data model.

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::process::{Child, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use rumormill_cluster::{self as library, Key, Value};
use serde_json::Value as Json;
use tokio::runtime::Runtime;

use crate::support::ctl::ctl;
use crate::support::{Folder, Node, TIMEOUT, output, secret};

#[derive(Clone, Copy, Debug)]
enum Interface {
    Redis,
    Http,
    Ctl,
    Library,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Type {
    String,
    Counter,
    Hash,
    Set,
    SortedSet,
}

/// A change of a key. In a collection it concerns the entry `a`.
#[derive(Clone, Copy, Debug)]
enum Step {
    Put(i64),
    Add(i64),
    Remove,
}

/// What each interface's form of a key is converted to: the value, `a` in a set, or `a=VALUE`. `None` is a missing key.
type State = Option<String>;

impl Type {
    /// The changes to make, and the state after each.
    fn steps(self) -> &'static [(Step, Option<&'static str>)] {
        match self {
            Self::String => &[(Step::Put(1), Some("v1")), (Step::Put(2), Some("v2")), (Step::Remove, None)],
            Self::Counter => &[(Step::Add(5), Some("5")), (Step::Add(-7), Some("-2")), (Step::Remove, None)],
            Self::Set => &[(Step::Put(0), Some("a")), (Step::Remove, None)],
            Self::Hash | Self::SortedSet => {
                &[(Step::Put(1), Some("a=1")), (Step::Add(2), Some("a=3")), (Step::Remove, None)]
            }
        }
    }

    /// The HTTP parameter that selects an entry.
    fn selector(self) -> Option<&'static str> {
        match self {
            Self::String | Self::Counter => None,
            Self::Hash => Some("field"),
            Self::Set => Some("element"),
            Self::SortedSet => Some("score_of"),
        }
    }

    fn body(self, step: Step) -> String {
        match (self, step) {
            (Self::Set, _) | (_, Step::Remove) => String::new(),
            (Self::String, Step::Put(number)) => format!("v{number}"),
            (_, Step::Put(number) | Step::Add(number)) => number.to_string(),
        }
    }

    /// The state, given the value of the key or of its entry.
    fn state(self, value: &str) -> String {
        match self {
            Self::String | Self::Counter => value.into(),
            Self::Set => "a".into(),
            Self::Hash | Self::SortedSet => format!("a={value}"),
        }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn state_of_value(value: Value) -> String {
    match value {
        Value::String(value) => text(&value),
        Value::Hash(all) => all.iter().map(|(name, value)| format!("{}={}", text(name), text(value))).collect(),
        Value::Set(all) => all.iter().map(|name| text(name)).collect(),
        Value::SortedSet(all) => all.iter().map(|(name, score)| format!("{}={score}", text(name))).collect(),
        other => panic!("{other:?}"),
    }
}

/// The state in an entry of an HTTP or `ctl` watch.
fn state_of_entry(entry: &Json) -> State {
    let first = &entry["entries"][0];
    let value = || first["value"].as_str().unwrap();
    match entry["type"].as_str() {
        None => entry["value"].as_str().map(Into::into),
        Some("hash") => Some(format!("{}={}", first["field"].as_str().unwrap(), value())),
        Some("set") => Some(value().into()),
        Some(_) => Some(format!("{}={}", value(), first["score"])),
    }
}

/// The JSON objects in a stream of lines or of server-sent events.
fn entries(stream: impl Read + Send + 'static) -> Receiver<Json> {
    let (sender, entries) = mpsc::channel();
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let objects = lines.filter_map(|line| line.trim_start_matches("data:").parse().ok());
    thread::spawn(move || objects.into_iter().try_for_each(|entry| sender.send(entry)));
    entries
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A service and a library member in one cluster.
struct Cluster {
    service: Node,
    member: library::Node,
    runtime: Runtime,
}

impl Cluster {
    fn start() -> Self {
        let service = Node::with_redis("n1", &[]);
        let runtime = Runtime::new().unwrap();
        let builder = library::Node::builder("n2").secret(secret()).listen("127.0.0.1:0".parse().unwrap());
        let member = runtime.block_on(builder.join([format!("n1@{}", service.gossip)]).start()).unwrap();
        runtime.block_on(member.joined(TIMEOUT)).unwrap();
        Self { service, member, runtime }
    }

    /// Runs `ctl` on a key or its entry. Returns `None` if that does not exist.
    fn ctl(&self, command: &str, kind: Type, name: &str, value: &str) -> Option<String> {
        let address = self.service.http.to_string();
        let selector = kind.selector().map(|it| it.replace('_', "-"));
        let selector = selector.map_or_default(|selector| format!("--{selector}=a"));
        let mut args = vec!["ctl", "--node", &address, command, name, value, &selector];
        args.retain(|arg| !arg.is_empty());

        let done = output(&args);
        assert!(done.status.success() || command == "get" && done.status.code() == Some(1), "{args:?}: {done:?}");
        done.status.success().then(|| text(done.stdout.trim_ascii_end()))
    }

    fn http(&self, method: &str, kind: Type, name: &str, body: &str) -> Option<String> {
        let selector = kind.selector().map_or_default(|selector| format!("?{selector}=a"));
        let (status, body) = self.service.ask(method, &format!("/keys/{name}{selector}"), body);
        assert!(status == 200 || method == "GET" && status == 404, "{method} {name}: {body}");
        (status == 200).then_some(body)
    }

    fn write(&self, through: Interface, kind: Type, name: &str, step: Step) {
        let body = kind.body(step);
        let (method, command) = match step {
            Step::Put(_) => ("PUT", "put"),
            Step::Add(_) => ("POST", "incr"),
            Step::Remove => ("DELETE", "delete"),
        };

        match through {
            Interface::Http => drop(self.http(method, kind, name, &body)),
            Interface::Ctl => drop(self.ctl(command, kind, name, &body)),
            Interface::Library => self.runtime.block_on(write(&self.member.key(name), kind, step)).unwrap(),
            Interface::Redis => {
                let reply = self.service.resp().ask(&match (kind, step) {
                    (Type::String | Type::Counter, Step::Put(_)) => format!("SET {name} {body}"),
                    (Type::String | Type::Counter, Step::Add(_)) => format!("INCRBY {name} {body}"),
                    (Type::String | Type::Counter, Step::Remove) => format!("DEL {name}"),
                    (Type::Hash, Step::Put(_)) => format!("HSET {name} a {body}"),
                    (Type::Hash, Step::Add(_)) => format!("HINCRBY {name} a {body}"),
                    (Type::Hash, Step::Remove) => format!("HDEL {name} a"),
                    (Type::Set, Step::Remove) => format!("SREM {name} a"),
                    (Type::Set, _) => format!("SADD {name} a"),
                    (Type::SortedSet, Step::Put(_)) => format!("ZADD {name} {body} a"),
                    (Type::SortedSet, Step::Add(_)) => format!("ZINCRBY {name} {body} a"),
                    (Type::SortedSet, Step::Remove) => format!("ZREM {name} a"),
                });
                assert!(!reply.starts_with("-ERR"), "{name}: {reply}");
            }
        }
    }

    fn read(&self, through: Interface, kind: Type, name: &str) -> State {
        let value = match through {
            Interface::Http => self.http("GET", kind, name, ""),
            Interface::Ctl => self.ctl("get", kind, name, ""),
            Interface::Library => self.runtime.block_on(read(&self.member.key(name), kind)).unwrap(),
            Interface::Redis => {
                let command = match kind {
                    Type::String | Type::Counter => format!("GET {name}"),
                    Type::Hash => format!("HGET {name} a"),
                    Type::Set => format!("SISMEMBER {name} a"),
                    Type::SortedSet => format!("ZSCORE {name} a"),
                };
                let reply = self.service.resp().ask(&command);
                let is_missing = reply == "$-1" || reply == ":0";
                (!is_missing).then_some(reply)
            }
        };
        value.map(|value| kind.state(&value))
    }
}

async fn write(key: &Key, kind: Type, step: Step) -> Result<(), library::Error> {
    match (kind, step) {
        (Type::String | Type::Counter, Step::Put(_)) => key.set(kind.body(step)).await,
        (Type::String | Type::Counter, Step::Add(delta)) => key.increment(delta).await.map(drop),
        (Type::String | Type::Counter, Step::Remove) => key.delete().await,
        (Type::Hash, Step::Put(_)) => key.set_field("a", kind.body(step)).await.map(drop),
        (Type::Hash, Step::Add(delta)) => key.increment_field("a", delta).await.map(drop),
        (Type::Hash, Step::Remove) => key.remove_field("a").await.map(drop),
        (Type::Set, Step::Remove) => key.remove("a").await.map(drop),
        (Type::Set, _) => key.insert("a").await.map(drop),
        (Type::SortedSet, Step::Put(score)) => key.set_score("a", score as f64).await.map(drop),
        (Type::SortedSet, Step::Add(delta)) => key.increment_score("a", delta as f64).await.map(drop),
        (Type::SortedSet, Step::Remove) => key.remove_score("a").await.map(drop),
    }
}

async fn read(key: &Key, kind: Type) -> Result<Option<String>, library::Error> {
    Ok(match kind {
        Type::String => key.get().await?.as_deref().map(text),
        Type::Counter => Some(key.count().await?).filter(|count| *count != 0).map(|count| count.to_string()),
        Type::Hash => key.field("a").await?.as_deref().map(text),
        Type::Set => key.contains("a").await?.then(String::new),
        Type::SortedSet => key.score("a").await?.map(|score| score.to_string()),
    })
}

#[test]
#[ignore = "slow; the gate runs it"]
fn every_interface_reads_and_watches_each_type_that_any_interface_writes() {
    const INTERFACES: [Interface; 4] = [Interface::Redis, Interface::Http, Interface::Ctl, Interface::Library];
    let cluster = Cluster::start();
    let Cluster { service, member, runtime } = &cluster;

    let mut stream = service.connect();
    // A response to HTTP/1.0 is not chunked.
    write!(stream, "GET /keys?watch HTTP/1.0\r\n\r\n").unwrap();
    let watcher = service.ctl_command(&["watch"]).stdout(Stdio::piped()).spawn();
    let mut watcher = KillOnDrop(watcher.unwrap());
    let watches = [entries(stream), entries(watcher.0.stdout.take().unwrap())];

    for kind in [Type::String, Type::Counter, Type::Hash, Type::Set, Type::SortedSet] {
        for writer in INTERFACES {
            let name = format!("{kind:?}-{writer:?}");
            let mut watch = member.key(&name).watch();
            let mut next_value = || {
                let next = runtime.block_on(async { tokio::time::timeout(TIMEOUT, watch.next()).await });
                next.expect("the library's watch reports a change").unwrap().map(state_of_value)
            };
            let mut previous = next_value();

            for (step, expected) in kind.steps() {
                let expected = expected.map(String::from);
                cluster.write(writer, kind, &name, *step);

                // Once the watches of both nodes have reported the change, every read must show it.
                assert_eq!(next_value(), expected, "the library's watch of {name} after {step:?}");
                for watch in &watches {
                    let reported =
                        std::iter::repeat_with(|| watch.recv_timeout(TIMEOUT).expect("a change is reported"));
                    let mut states = reported.filter(|entry| entry["key"] == *name).map(|entry| state_of_entry(&entry));
                    // A watch may repeat an entry.
                    let changed = states.find(|state| *state != previous);
                    assert_eq!(changed, Some(expected.clone()), "{name} after {step:?}");
                }
                for reader in INTERFACES {
                    assert_eq!(cluster.read(reader, kind, &name), expected, "{reader:?} reads {name} after {step:?}");
                }
                previous = expected;
            }
        }
    }

    // TTLs and databases are shared as well.
    let hour = Duration::from_hours(1);
    service.resp().expect(&[("SELECT 3", "+OK"), ("SADD redis a", ":1"), ("EXPIRE redis 3600", ":1")]);
    assert_eq!(service.body("POST", "/keys/http?db=3&ttl=1h&members=2", "1"), "{\"value\":1,\"members\":2}\n");
    assert_eq!(ctl(service, &["put", "ctl", "x", "--field=a", "--db=3", "--ttl=1h", "--members=majority"]), "ok\n");
    runtime.block_on(member.key_in(3, "library").unwrap().with_ttl(hour).set_score("a", 1.0).copies(2)).unwrap();

    for name in ["redis", "http", "ctl", "library"] {
        let seconds = [
            service.resp().pipeline(["SELECT 3", &format!("TTL {name}")])[1][1..].parse().unwrap(),
            service.json(&format!("/keys/{name}?db=3&info"))["remaining_ms"].as_u64().unwrap() / 1_000,
            ctl(service, &["ttl", name, "--db=3"]).trim().parse().unwrap(),
            runtime.block_on(member.key_in(3, name).unwrap().ttl()).unwrap().unwrap().as_secs(),
        ];
        assert!(seconds.iter().all(|seconds| (1..=3_601).contains(seconds)), "{name}: {seconds:?}");
    }
}

#[test]
fn acknowledged_edits_survive_a_kill() {
    let folder = Folder::new("edits");
    let start = || Node::start("n1", &["--data-dir", &folder.at("data")]);
    let node = start();
    node.answers(&[
        ("POST", "/keys/n?ttl=1h", "5", 200, r#"{"value":5}"#),
        ("PUT", "/keys/h?field=a", "1", 200, r#"{"added":true}"#),
        ("POST", "/keys/h?field=a", "2", 200, r#"{"value":3}"#),
        ("PUT", "/keys/s?element=a", "", 200, r#"{"added":true}"#),
        ("PUT", "/keys/s?element=b", "", 200, r#"{"added":true}"#),
        ("POST", "/keys/z?score_of=a", "1.5", 200, r#"{"value":1.5}"#),
        ("DELETE", "/keys/s?element=a", "", 200, r#"{"removed":true}"#),
    ]);

    node.crash();
    let node = start();

    node.answers(&[
        ("POST", "/keys/n", "1", 200, r#"{"value":6}"#),
        ("GET", "/keys/h?field=a", "", 200, "3"),
        ("GET", "/keys/s?element=a", "", 404, "no such field or member"),
        ("GET", "/keys/s?element=b", "", 200, ""),
        ("GET", "/keys/z?score_of=a", "", 200, "1.5"),
    ]);
    assert!(node.json("/keys/n?info")["remaining_ms"].is_u64());
}

#[test]
fn ctl_reports_a_refused_increment_as_a_failure_that_changed_nothing() {
    let node = Node::start("n1", &[]);
    let code = |args: &[&str]| node.ctl_output(args).status.code();
    assert_eq!(ctl(&node, &["incr", "n"]), "1\n");
    assert_eq!(ctl(&node, &["incr", "z", "-1.5", "--score-of=a"]), "-1.5\n");

    // 3 means that nothing was counted, as opposed to 4.
    for refused in [&["incr", "z"][..], &["get", "n", "--field=a"], &["incr", "n", "x"]] {
        assert_eq!(code(refused), Some(3), "{refused:?}");
    }

    for usage in [
        &["get", "n", "--field=a", "--element=a"][..],
        &["put", "n", "x", "--element=a"],
        &["put", "n", "--field=a"],
        &["delete", "--prefix=a/", "--field=a"],
        &["delete", "5", "--integer-key", "--field=a"],
    ] {
        assert_eq!(code(usage), Some(2), "{usage:?}");
    }
}

#[test]
fn the_help_of_ctl_starts_with_keys_and_ends_with_maelstrom() {
    let help = text(&output(&["ctl", "--help"]).stdout);
    let groups: Vec<_> = help.split("\n\n").filter(|group| group.starts_with("Commands")).collect();
    assert_eq!(groups.len(), 5, "{help}");
    assert!(groups[0].contains("\n  incr ") && groups[1].contains("\n  counters "), "{help}");
    assert!(groups[4].contains("Maelstrom") && groups[4].contains("\n  counter "), "{help}");
}
