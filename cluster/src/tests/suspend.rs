//! Expiry across a suspend of the machine, during which tokio's clock stands still.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::time::Duration;

use rumormill_core::ServiceApi as _;
use rumormill_core::typed::Key;
use tokio::time::sleep;

use super::{Cluster, Node, in_seconds};
use crate::clock::Clock;
use crate::keyspace::Stored;
use crate::replica::Op;

thread_local!(static SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) });

/// Starts a node with a session and a counter window that expire in 10 s, and a key that expires in 60 s.
async fn start() -> Node {
    let node = Cluster::default().start_with("n1", &[], |config| {
        config.core.limits = None;
        config.is_embedded = true;
        config.clock = Clock::simulated(in_seconds(0)).with_suspends(|| SUSPENDED.get());
    });

    let put = |key: &str, ttl_ms| Op::Put { key: key.into(), value: Stored::Int(1), ttl_ms: Some(ttl_ms) };
    let add = Op::CounterAdd { name: "hits".into(), delta: 1 };
    let add_to_window = Op::CounterAddWithTtl { name: "hits".into(), delta: 5, ttl_ms: 10_000 };
    for op in [add, add_to_window, put("sessions/ada", 10_000), put("sessions/bob", 60_000)] {
        node.handle.execute(op).await.unwrap();
    }

    sleep(Duration::from_millis(1_100)).await;
    assert_eq!(node.handle.index().map_len("sessions/"), 2);
    assert_eq!(node.handle.index().counter("hits"), Some(6));
    node
}

#[tokio::test(start_paused = true)]
async fn expired_values_are_hidden_before_the_replica_resumes() {
    let node = start().await;
    SUSPENDED.set(Duration::from_secs(20));
    let index = node.handle.index();

    for _ in ["before the task runs", "afterwards"] {
        assert_eq!(index.get("sessions/ada"), None);
        assert_eq!(index.ttl("sessions/ada"), None);
        assert_eq!(index.map_len("sessions/"), 1);
        assert_eq!(index.next_entry("sessions/", Unbounded).unwrap().0, "sessions/bob".into());
        // Of its 60 s, the key has spent 20 s suspended and between 1 and 2 s awake.
        assert_eq!(index.ttl("sessions/bob").unwrap().as_secs(), 38);

        assert_eq!(index.counter("hits"), Some(1));
        assert_eq!(index.counter_ttl("hits"), None);
        assert_eq!(index.next_counter(Unbounded), Some(("hits".into(), 1)));
        sleep(Duration::from_millis(450)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_request_after_a_suspend_sees_no_expired_value() {
    let node = start().await;
    SUSPENDED.set(Duration::from_secs(20));

    let seen = node.handle.query(|member, now| {
        let exists = |name: &&str| member.keys(now).get(&Key::new(0, name.as_bytes())).is_some();
        let sessions: Vec<_> = ["sessions/ada", "sessions/bob"].into_iter().filter(exists).collect();
        (sessions, member.counter("hits"))
    });

    let (sessions, hits) = seen.await.unwrap();
    assert_eq!(sessions, ["sessions/bob"]);
    assert_eq!(hits, Some(1));
}

#[tokio::test(start_paused = true)]
async fn readers_and_watchers_of_a_resumed_node_do_not_miss_a_renewed_key() {
    let cluster = Cluster::default();
    let clock = Clock::simulated(in_seconds(0)).with_suspends(|| SUSPENDED.get());
    let [writer, reader] = [("n1", &[][..]), ("n2", &["n1"])].map(|(name, seeds)| {
        cluster.start_with(name, seeds, |config| {
            config.core.limits = None;
            config.is_embedded = true;
            config.clock = clock;
        })
    });
    cluster.network.set_latency(Duration::from_millis(50));
    sleep(Duration::from_secs(5)).await;

    let names = ["sessions/ada", "sessions/bob"];
    for name in names {
        writer.handle.execute(Op::Put { key: name.into(), value: Stored::Int(1), ttl_ms: Some(10_000) }).await.unwrap();
    }
    sleep(Duration::from_secs(2)).await;

    let index = reader.handle.index();
    let watch = index.watch_map(&"sessions/".into(), BTreeMap::new());
    let changes = || std::iter::from_fn(|| watch.next(index, true)).map(|(key, value, _)| (key, value.is_some()));
    assert_eq!(changes().count(), 2);

    // The renewal of the first key is still in flight when both keys' first deadlines pass.
    writer.handle.execute(Op::Expire { key: Key::new(0, names[0].as_bytes()), ttl_ms: Some(60_000) }).await.unwrap();
    SUSPENDED.set(Duration::from_secs(20));

    let read = reader
        .handle
        .query(move |member, now| names.map(|name| member.keys(now).get(&Key::new(0, name.as_bytes())).is_some()));
    let watched = async {
        let mut reported = Vec::new();
        for _ in 0..300 {
            sleep(Duration::from_millis(10)).await;
            assert_eq!(index.get(names[1]), None);
            reported.extend(changes());
        }
        reported
    };
    let (exist, reported) = tokio::join!(read, watched);

    assert_eq!(exist, Ok([true, false]), "only the renewed key should exist");
    assert_eq!(reported, [(names[1].into(), false)], "only the other key should be reported as removed");
}
