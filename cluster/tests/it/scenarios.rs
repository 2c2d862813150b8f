//! The same scenarios through HTTP and through the library, with and without a disk.

use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Node};
use tempfile::TempDir;
use tokio::time::sleep;
use tower::ServiceExt as _;

use crate::MINUTE;

#[derive(Clone, Copy, Debug)]
enum Write<'a> {
    Put { key: &'a str, value: &'a str, ttl_s: Option<u64>, copies: usize },
    Delete(&'a str),
    Add(i64),
    Reset,
    Insert(&'a str),
    Remove(&'a str),
    Clear,
}

fn put<'a>(key: &'a str, value: &'a str) -> Write<'a> {
    Write::Put { key, value, ttl_s: None, copies: 1 }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    TooLong,
    /// Nothing was written, and the node cannot take the write now.
    Unavailable,
    Unconfirmed,
}

/// The map `map`, the counter `counter` and the set `set`, as one node shows them.
#[derive(Debug, Default, PartialEq, Eq)]
struct State {
    map: Vec<(String, String)>,
    counter: i64,
    set: Vec<String>,
}

struct Client {
    node: Node,
    uses_http: bool,
}

impl Client {
    async fn http(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let request = Request::builder().method(method).uri(path).body(Body::from(body.to_owned())).unwrap();
        let response = self.node.admin_service().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        (status, String::from_utf8(to_bytes(Body::new(response.into_body()), 1 << 20).await.unwrap().into()).unwrap())
    }

    async fn write(&self, write: Write<'_>) -> Outcome {
        if self.uses_http { self.write_over_http(write).await } else { self.write_with_library(write).await }
    }

    async fn write_over_http(&self, write: Write<'_>) -> Outcome {
        let (status, body) = match write {
            Write::Put { key, value, ttl_s, copies } => {
                let ttl = ttl_s.map_or_default(|ttl_s| format!("&ttl={ttl_s}"));
                self.http("PUT", &format!("/keys/map/{key}?members={copies}{ttl}"), value).await
            }
            Write::Delete(key) => self.http("DELETE", &format!("/keys/map/{key}"), "").await,
            Write::Add(delta) => self.http("POST", "/counters/counter", &delta.to_string()).await,
            Write::Reset => self.http("DELETE", "/counters/counter", "").await,
            Write::Insert(element) => self.http("PUT", &format!("/sets/set/{element}"), "").await,
            Write::Remove(element) => self.http("DELETE", &format!("/sets/set/{element}"), "").await,
            Write::Clear => self.http("DELETE", "/sets/set?all", "").await,
        };
        match status {
            200 => Outcome::Done,
            413 => Outcome::TooLong,
            503 => Outcome::Unavailable,
            504 => Outcome::Unconfirmed,
            _ => panic!("{write:?}: {status} {body}"),
        }
    }

    async fn write_with_library(&self, write: Write<'_>) -> Outcome {
        let map = self.node.map::<String>("map");
        let counter = self.node.counter("counter");
        let set = self.node.set_of::<String>("set");
        let pending = match write {
            Write::Put { key, value, ttl_s: None, copies } => map.insert(key, value).copies(copies),
            Write::Put { key, value, ttl_s: Some(ttl_s), copies } => {
                map.insert_with_ttl(key, value, Duration::from_secs(ttl_s)).copies(copies)
            }
            Write::Delete(key) => map.remove(key),
            Write::Add(delta) => counter.add(delta),
            Write::Reset => counter.reset(),
            Write::Insert(element) => set.insert(element),
            Write::Remove(element) => set.remove(element),
            Write::Clear => set.clear(),
        };
        match pending.await {
            Ok(()) => Outcome::Done,
            Err(Error::TooLong { .. }) => Outcome::TooLong,
            Err(Error::Full { .. } | Error::Stopped | Error::NotJoined(_)) => Outcome::Unavailable,
            Err(Error::Unconfirmed { .. }) => Outcome::Unconfirmed,
            Err(error) => panic!("{write:?}: {error}"),
        }
    }

    /// Starts the writes in order without waiting in between, and expects all of them to succeed.
    async fn pipeline(&self, writes: &[Write<'_>]) {
        let outcomes = futures_util::future::join_all(writes.iter().map(|write| self.write(*write))).await;
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{writes:?}: {outcomes:?}");
    }

    async fn state(&self) -> State {
        if !self.uses_http {
            let map = self.node.map("map").iter();
            let set = self.node.set_of("set").iter();
            let counter = self.node.counter("counter").get();
            return State { map: map.map(Result::unwrap).collect(), counter, set: set.map(Result::unwrap).collect() };
        }

        let list = async |path| {
            let page: serde_json::Value = serde_json::from_str(&self.http("GET", path, "").await.1).unwrap();
            page["entries"].as_array().unwrap().clone().into_iter()
        };
        let text = |value: &serde_json::Value| value.as_str().unwrap().trim_start_matches("map/").to_owned();
        let (status, counter) = self.http("GET", "/counters/counter", "").await;
        State {
            map: list("/keys?prefix=map/").await.map(|entry| (text(&entry["key"]), text(&entry["value"]))).collect(),
            counter: if status == 404 { 0 } else { counter.parse().unwrap() },
            set: list("/sets/set").await.map(|entry| text(&entry["value"])).collect(),
        }
    }

    async fn is_ready(&self) -> bool {
        if self.uses_http { self.http("GET", "/ready", "").await.0 == 200 } else { self.node.is_ready() }
    }
}

/// Runs a scenario on two members, once for each front end, with and without disks.
async fn run(scenario: impl AsyncFn(&Network, [Client; 2])) {
    for (uses_http, has_disk) in [(false, false), (false, true), (true, false), (true, true)] {
        println!("HTTP: {uses_http}, disk: {has_disk}");
        let network = Network::new();
        let folder = TempDir::new().unwrap();

        let start = async |name| {
            let builder = network.builder(name).max_keys(8).max_text_bytes(1_000);
            let node = if has_disk { builder.data_dir(folder.path()) } else { builder }.start().await.unwrap();
            node.joined(MINUTE).await.unwrap();
            Client { node, uses_http }
        };

        let clients = [start("one").await, start("two").await];
        network.settled().await;
        scenario(&network, clients).await;
    }
}

#[tokio::test(start_paused = true)]
async fn pipelined_writes_apply_in_order_and_replicate() {
    run(async |network, [one, two]| {
        one.pipeline(&[put("a", "first"), put("a", "second"), put("b", "gone"), Write::Delete("b")]).await;
        one.pipeline(&[Write::Add(5), Write::Reset, Write::Add(2)]).await;
        one.pipeline(&[Write::Insert("x"), Write::Clear, Write::Insert("y"), Write::Insert("z"), Write::Remove("z")])
            .await;

        let expected = State { map: vec![("a".into(), "second".into())], counter: 2, set: vec!["y".into()] };
        assert_eq!(one.state().await, expected, "a caller should read its own writes");
        network.settled().await;
        assert_eq!(two.state().await, expected);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_key_with_a_ttl_expires_on_all_members() {
    run(async |_, [one, two]| {
        one.pipeline(&[Write::Put { key: "a", value: "lease", ttl_s: Some(30), copies: 2 }]).await;
        sleep(Duration::from_secs(29)).await;
        assert_eq!(two.state().await.map, [("a".into(), "lease".into())]);
        sleep(Duration::from_secs(10)).await;
        assert_eq!([one.state().await, two.state().await], [State::default(), State::default()]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn writes_beyond_the_limits_change_nothing() {
    run(async |_, [one, _two]| {
        let value = "x".repeat(1_001);
        assert_eq!(one.write(put("a", &value)).await, Outcome::TooLong);
        let with_ttl = Write::Put { key: "a", value: &value[..1_000], ttl_s: Some(30), copies: 1 };
        assert_eq!(one.write(with_ttl).await, Outcome::TooLong, "the TTL should count toward the size limit");
        assert_eq!(one.state().await, State::default());

        // Eight keys fill the store.
        for key in 0..8 {
            assert_eq!(one.write(put(&key.to_string(), &value[..1_000])).await, Outcome::Done);
        }
        for write in [put("a", "value"), Write::Add(1), Write::Insert("x")] {
            assert_eq!(one.write(write).await, Outcome::Unavailable, "{write:?}");
        }
        let state = one.state().await;
        assert_eq!(state.map.len(), 8);
        assert_eq!(state.counter, 0);
        assert!(state.set.is_empty());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_write_without_enough_copies_is_unconfirmed_and_stays() {
    run(async |network, [one, two]| {
        network.cut_off(&two.node);
        let write = Write::Put { key: "a", value: "kept", ttl_s: None, copies: 2 };
        assert_eq!(one.write(write).await, Outcome::Unconfirmed);

        network.heal(&two.node);
        network.settled().await;
        assert_eq!(two.state().await.map, [("a".into(), "kept".into())]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn removed_and_stopped_nodes_are_not_ready_and_reject_writes() {
    run(async |_, [one, two]| {
        assert!(one.is_ready().await && two.is_ready().await);

        one.node.remove_member("two").await.unwrap();
        sleep(MINUTE).await;
        // The only member cannot hand its data over, so the result depends on the disk.
        let _ = one.node.stop().await;

        for client in [one, two] {
            assert!(!client.is_ready().await);
            for write in [put("a", "value"), Write::Add(1), Write::Insert("x")] {
                assert_eq!(client.write(write).await, Outcome::Unavailable, "{write:?}");
            }
        }
    })
    .await;
}
