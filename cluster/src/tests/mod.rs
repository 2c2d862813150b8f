//! Tests of whole nodes on an in-memory network: joining, replication and authentication.
//!
//! A test polls for a condition, with a timeout that is generous on any machine.

mod capacity;
mod compatibility;
mod detection;
mod discovery;
mod election;
mod empty;
mod joining;
mod large_entries;
mod load;
mod lossy;
mod messages;
mod suspend;
mod wrong_clock;

use std::assert_matches;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use rumormill_core::storage::Limits;
use rumormill_store::node::Disk;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::config::Config;
use crate::counts::Count;
use crate::error::Error;
use crate::keyspace::Stored;
use crate::protocol::{AddressEntry, HELLO_BYTES_MAX, Hello, NodeMetadata, encode};
use crate::replica::{MALFORMED_REQUEST, NOT_SUPPORTED, Op, OpError, TEMPORARILY_UNAVAILABLE};
use crate::test_support::nodes::{
    Cluster, Node, SECRET, all_have, in_seconds, key, port, small_config, targets, until,
};
use crate::transport::memory::{Memory, MemoryConnection};
use crate::transport::{Bytes, CloseReason, Connection as _, Disconnect, Key, Transport as _};

#[tokio::test]
async fn nodes_join_through_one_seed_and_replicate_writes() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    one.add(1).await;

    let two = cluster.start("n2", &["n1"]);
    let three = cluster.start("n3", &["n1"]);
    all_have(&[&one, &two, &three], &["n1", "n2", "n3"], &[1]).await;

    three.add(3).await;
    all_have(&[&one, &two, &three], &["n1", "n2", "n3"], &[1, 3]).await;
}

#[tokio::test]
async fn nodes_with_the_same_seed_list_form_one_cluster() {
    let cluster = Cluster::default();
    let names = ["n1", "n2", "n3", "n4"];
    let nodes = names.map(|name| cluster.start(name, &names));
    let nodes: Vec<_> = nodes.iter().collect();
    all_have(&nodes, &names, &[]).await;
}

#[tokio::test]
async fn a_one_sided_join_merges_two_clusters() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let two = cluster.start("n2", &["n1"]);
    let three = cluster.start("n3", &[]);
    let four = cluster.start("n4", &["n3"]);

    one.add(1).await;
    three.add(3).await;
    all_have(&[&one, &two], &["n1", "n2"], &[1]).await;
    all_have(&[&three, &four], &["n3", "n4"], &[3]).await;

    let [target] = targets(&["n3"]).try_into().unwrap();
    one.handle.connect(target).await.unwrap();
    all_have(&[&one, &two, &three, &four], &["n1", "n2", "n3", "n4"], &[1, 3]).await;
}

#[tokio::test]
async fn a_node_waiting_to_join_reports_it_and_rejects_writes() {
    let cluster = Cluster::default();
    let two = cluster.start("n2", &["n1"]);

    let refused = two.ask(json!({"type": "broadcast", "message": 1})).await;
    assert_eq!(refused["code"], TEMPORARILY_UNAVAILABLE);
    assert_eq!(refused["in_reply_to"], 1);
    assert!(refused["text"].as_str().unwrap().contains("has not joined its cluster yet"), "{refused}");

    let one = cluster.start("n1", &[]);
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;
    until("requests are served", async || two.ask(json!({"type": "read"})).await["type"] == "read_ok").await;
}

#[tokio::test]
async fn a_node_that_lost_its_data_rejoins_without_seeds() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let two = cluster.start("n2", &["n1"]);
    one.add(1).await;
    all_have(&[&one, &two], &["n1", "n2"], &[1]).await;

    one.stop().await;
    let one = cluster.start("n1", &[]);

    all_have(&[&one, &two], &["n1", "n2"], &[1]).await;
}

#[tokio::test]
async fn a_partition_loses_no_writes_on_either_side() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let two = cluster.start("n2", &["n1"]);
    let three = cluster.start("n3", &["n1"]);
    all_have(&[&one, &two, &three], &["n1", "n2", "n3"], &[]).await;

    cluster.network.cut_off(key("n3"));
    one.add(1).await;
    three.add(3).await;
    all_have(&[&one, &two], &["n1", "n2", "n3"], &[1]).await;

    cluster.network.heal(key("n3"));
    all_have(&[&one, &two, &three], &["n1", "n2", "n3"], &[1, 3]).await;
}

#[tokio::test]
async fn a_stopping_node_hands_over_unreplicated_writes() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let two = cluster.start("n2", &["n1"]);
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;

    one.add(1).await;
    one.stop().await;

    assert_eq!(two.values().await, [1]);
}

#[tokio::test]
async fn a_node_resumes_from_its_data_directory() {
    let folder = TempDir::new().unwrap();
    let on_disk = |config: &mut Config| {
        config.disk = Disk::new(Some(folder.path().into()));
    };
    let cluster = Cluster::default();
    let one = cluster.start_with("n1", &[], on_disk);
    let two = cluster.start_with("n2", &["n1"], on_disk);
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;

    two.add(2).await;
    two.stop().await;
    one.add(1).await;

    // Without seeds, only its data directory tells the node of its cluster.
    let two = cluster.start_with("n2", &[], on_disk);
    assert_eq!(two.members(), ["n1", "n2"], "the status should list both members right after the restart");
    all_have(&[&one, &two], &["n1", "n2"], &[1, 2]).await;

    for node in [one, two] {
        node.stop().await;
    }
}

#[tokio::test]
async fn a_leaving_node_hands_over_and_does_not_rejoin_its_seeds() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let two = cluster.start("n2", &["n1"]);
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;

    two.add(2).await;
    assert_eq!(two.ask(json!({"type": "leave"})).await["type"], "leave_ok");
    all_have(&[&one], &["n1"], &[2]).await;
    until("the node knows that it has left", async || two.members() == ["n2"]).await;

    // A joining node would retry after a second.
    sleep(Duration::from_millis(1_500)).await;
    assert_eq!(one.members(), ["n1"]);
    assert_eq!(two.members(), ["n2"]);
    let refused = two.ask(json!({"type": "broadcast", "message": 1})).await;
    assert!(refused["text"].as_str().unwrap().contains("is no longer a member"), "{refused}");

    // A member can readmit it.
    assert_eq!(one.ask(json!({"type": "join", "node_id": "n2"})).await["type"], "join_ok");
    all_have(&[&one, &two], &["n1", "n2"], &[2]).await;
}

/// A fake peer that sends arbitrary messages.
struct Guest(Memory);

impl Guest {
    fn new(cluster: &Cluster, key: Key) -> Self {
        Self(cluster.network.node(key, 99))
    }

    fn hello(name: &str) -> Bytes {
        Self::hello_at(name, 1, None)
    }

    /// The `Hello` of a process that started at `born`, with its wall clock.
    fn hello_at(name: &str, born: u64, clock_us: Option<u64>) -> Bytes {
        let entry = AddressEntry { name: name.into(), born, revision: 0, addresses: Vec::new() };
        let metadata = NodeMetadata::default();
        encode(&Hello {
            entry,
            knows_others: true,
            knows_you: false,
            seen: None,
            clock_us,
            members: None,
            version: Some(env!("CARGO_PKG_VERSION").into()),
            metadata: Some(metadata.into()),
            cluster: None,
            is_probe: false,
            is_tunnel: false,
            is_copy: false,
        })
        .into()
    }

    /// Node `n1`'s reply to a first message.
    async fn greet(&self, first: Bytes) -> Result<Bytes, Disconnect> {
        let link = self.dial_and_send(first).await;
        link.receive_first(HELLO_BYTES_MAX).await
    }

    /// Completes a handshake with `n1`. The connection stays open until it is dropped.
    async fn connect(&self, hello: Bytes) -> MemoryConnection {
        let link = self.dial_and_send(hello).await;
        link.receive_first(HELLO_BYTES_MAX).await.unwrap();
        link
    }

    async fn dial_and_send(&self, first: Bytes) -> MemoryConnection {
        let link = self.0.dial(&[key("n1")], &[([127, 0, 0, 1], port("n1")).into()]).await.unwrap();
        link.send_reliable(first).await.unwrap();
        link
    }
}

#[tokio::test]
async fn a_process_on_a_copy_gives_way_to_its_original_whichever_connects_first() {
    let cluster = Cluster::default();
    let _one = cluster.start("n1", &[]);
    let guest = Guest::new(&cluster, key("n2"));
    let of_original = Guest::hello_at("n2", 1, None);
    let newer: Hello = crate::protocol::decode(&Guest::hello_at("n2", 2, None)).unwrap();
    let of_copy = Bytes::from(encode(&Hello { is_copy: true, ..newer }));

    let _copy = guest.connect(of_copy.clone()).await;
    let _original = guest.connect(of_original).await;

    assert_eq!(guest.greet(of_copy).await, Err(Disconnect::Closed(CloseReason::Copy)));
}

#[tokio::test]
async fn a_stranger_gets_no_data_and_is_counted_by_reason() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    one.add(1).await;
    let guest = Guest::new(&cluster, [7; 32]);

    // A valid name with a wrong key, the node's own name, gossip, and malformed JSON.
    for (first, why) in [
        (Guest::hello("n2"), CloseReason::Stranger),
        (Guest::hello("n1"), CloseReason::Stranger),
        (br#"{"src": "n2", "dest": "n1", "body": {"type": "gossip", "value": 5}}"#[..].into(), CloseReason::NoHello),
        (b"#{\"entry\":"[..].into(), CloseReason::NoHello),
    ] {
        assert_eq!(guest.greet(first).await, Err(Disconnect::Closed(why)));
    }

    assert_eq!(one.counts.get(Count::Stranger), 2);
    assert_eq!(one.counts.get(Count::NoHello), 2);
    assert_eq!(one.values().await, [1]);

    // With the right key, the same guest gets a reply.
    assert!(Guest::new(&cluster, key("n2")).greet(Guest::hello("n2")).await.is_ok());
}

#[tokio::test]
async fn a_peer_cannot_impersonate_others_or_send_client_requests() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    assert_eq!(one.ask(json!({"type": "join", "node_id": "n2"})).await["type"], "join_ok");
    let guest = Guest::new(&cluster, key("n2"));
    let link = guest.connect(Guest::hello("n2")).await;

    // Another node's gossip, a client's request, a malformed control message, and finally valid gossip.
    for message in [
        r#"{"src": "n3", "dest": "n1", "body": {"type": "gossip", "value": 3}}"#,
        r#"{"src": "n2", "dest": "n1", "body": {"type": "broadcast", "message": 4, "msg_id": 1}}"#,
        r#"#{"join":5}"#,
        r#"{"src": "n2", "dest": "n1", "body": {"type": "gossip", "value": 5}}"#,
    ] {
        link.send_unreliable(message.as_bytes().into()).await.unwrap();
    }

    until("the last message was read", async || !one.values().await.is_empty()).await;
    assert_eq!(one.values().await, [5]);
    assert_eq!(one.counts.get(Count::Foreign), 3);
}

#[tokio::test]
async fn the_newer_process_wins_the_connection_despite_its_clock() {
    const YEAR: u64 = 365 * 86_400;
    for ahead in [30, YEAR] {
        let cluster = Cluster::default();
        let one = cluster.start("n1", &[]);

        // A killed process whose connection has not timed out yet.
        let killed = Guest::new(&cluster, key("n2"));
        let _link = killed.connect(Guest::hello_at("n2", in_seconds(ahead), None)).await;

        let two = cluster.start("n2", &["n1"]);
        all_have(&[&one, &two], &["n1", "n2"], &[]).await;
    }
}

#[tokio::test]
async fn clock_skew_is_reported_in_the_health_status() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let health = async || one.handle.health().await.to_string();
    assert!(!health().await.contains("clock"));

    assert_eq!(one.ask(json!({"type": "join", "node_id": "n2"})).await["type"], "join_ok");
    let guest = Guest::new(&cluster, key("n2"));
    let _link = guest.connect(Guest::hello_at("n2", 1, Some(in_seconds(605)))).await;

    // The peer is 605 s ahead. The last digit depends on the time that the test takes.
    until("the skew is reported", async || health().await.contains("the clock of this machine is 60")).await;
    assert!(health().await.contains(" s behind those of most members"), "{}", health().await);
}

#[tokio::test]
async fn a_stalled_member_does_not_slow_down_the_others() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let two = cluster.start("n2", &["n1"]);
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;

    // The third member never reads from its connection.
    let guest = Guest::new(&cluster, key("n3"));
    let _link = guest.connect(Guest::hello("n3")).await;
    assert_eq!(one.ask(json!({"type": "join", "node_id": "n3"})).await["type"], "join_ok");

    // Each round sends to both peers, so the guest's queue fills up.
    let mut count = 0;
    while one.counts.get(Count::QueueFull) == 0 {
        one.add(count).await;
        one.ask(json!({"type": "gossip_round"})).await;
        count += 1;
        assert!(count < 10_000, "the queue to a member that never reads should fill up");
    }

    let all: Vec<_> = (0..count).collect();
    until("the other member has everything", async || two.values().await == all).await;
}

#[tokio::test]
async fn clients_may_share_an_id_and_init_is_rejected() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let handle = &one.handle;
    let line = |body: Value| json!({"src": "c1", "dest": "n1", "body": body}).to_string().into_bytes();
    let ask = async |line: &[u8]| handle.clone().lines(stream::iter([line])).collect::<Vec<_>>().await.pop();

    // All of these concurrent requests have the same `src` and `msg_id`.
    let echo = |at: usize| line(json!({"type": "echo", "msg_id": 1, "echo": at}));
    let replies = futures_util::future::join_all((0..50).map(|at| {
        let line = echo(at);
        async move { ask(&line).await.unwrap() }
    }));
    for (at, reply) in replies.await.into_iter().enumerate() {
        let text = String::from_utf8(reply).unwrap();
        let expected = format!(
            "{{\"src\": \"n1\", \"dest\": \"c1\", \"body\": {{\"type\": \"echo_ok\", \"echo\": {at}, \"in_reply_to\": 1, "
        );
        assert!(text.starts_with(&expected) && text.ends_with("}}\n"), "{text}");
    }

    for kind in ["init", "topology"] {
        let refused = one.ask(json!({"type": kind, "node_id": "n1", "node_ids": ["n1"]})).await;
        assert_eq!(refused["code"], NOT_SUPPORTED);
        assert!(refused["text"].as_str().unwrap().contains("`join`"), "{refused}");
    }

    // Replies and garbage get no answer. A malformed envelope gets the core's error.
    assert_eq!(ask(&line(json!({"type": "echo", "msg_id": 1, "in_reply_to": 5, "echo": 1}))).await, None);
    assert_eq!(ask(b"hello").await, None);
    let twice = br#"{"src":"c1","src":"c2","dest":"n1","body":{"type":"echo","msg_id":2,"echo":1}}"#;
    let refused = String::from_utf8(ask(twice).await.unwrap()).unwrap();
    assert!(refused.contains("\"dest\": \"c1\"") && refused.contains("duplicate field src"), "{refused}");
}

#[tokio::test]
async fn a_long_value_is_accepted_once_all_members_support_it() {
    const LONG_BYTES: usize = 60_000;
    const DEFAULT_BYTES: usize = 256;
    let allow_long_values = |config: &mut Config| {
        let limits = config.core.limits.unwrap();
        config.core.limits =
            Some(Limits { text_bytes: LONG_BYTES, payload_bytes: 8 * LONG_BYTES, store_text_bytes: 1 << 20, ..limits });
    };
    let write = |bytes: usize| json!({"type": "write", "key": "k", "value": "x".repeat(bytes)});

    for all_support_it in [true, false] {
        let cluster = Cluster::default();
        let one = cluster.start_with("n1", &[], allow_long_values);
        let two = cluster.start_with("n2", &["n1"], |config| {
            if all_support_it {
                allow_long_values(config);
            }
        });
        all_have(&[&one, &two], &["n1", "n2"], &[]).await;

        let written = one.ask(write(50_000)).await;

        if all_support_it {
            assert_eq!(written["type"], "write_ok", "{written}");
            let has_value = async || two.ask(json!({"type": "kv_read", "key": "k"})).await["type"] == "kv_read_ok";
            until("the write is replicated", has_value).await;
            assert_eq!(one.ask(write(LONG_BYTES + 1)).await["code"], MALFORMED_REQUEST);
        } else {
            assert_eq!(written["code"], MALFORMED_REQUEST, "{written}");
            assert!(written["text"].as_str().unwrap().contains(&DEFAULT_BYTES.to_string()), "{written}");
            assert_eq!(one.handle.status().peers().text_limit, Some((DEFAULT_BYTES, "n2".into())));
        }
        assert_eq!(one.ask(write(50)).await["type"], "write_ok");
    }
}

#[tokio::test]
async fn subscribers_receive_reachability_and_labels() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let mut changes = one.handle.events();
    let labels = [("zone".to_owned(), "\"a\"".to_owned())].into();
    let _two = cluster.start_with("n2", &["n1"], |config| {
        config.labels = labels;
    });
    let mut await_change = async |mut expected: Value| {
        expected["change"] = "reached".into();
        expected["name"] = "n2".into();
        expected["labels"] = json!({"zone": "\"a\""});
        loop {
            let change = changes.recv().await.unwrap();
            if serde_json::from_str::<Value>(&change).unwrap() == expected {
                return;
            }
        }
    };
    await_change(json!({"reachable": true, "ready": true})).await;

    cluster.network.cut_off(key("n2"));
    await_change(json!({"reachable": false, "ready": false})).await;
}

#[tokio::test(start_paused = true)]
async fn subscribers_do_not_see_the_storage_encoding() {
    let node = Cluster::default().start("n1", &[]);
    let mut changes = node.handle.events();

    for body in [
        json!({"type": "counter_add", "counter": "jobs", "delta": 1}),
        json!({"type": "set_add", "set": "s", "element": "e"}),
        json!({"type": "kv_write", "key": "lease", "value": "x", "ttl": 600}),
        json!({"type": "set_remove", "set": "s", "element": "e"}),
        json!({"type": "kv_delete", "key": "lease"}),
    ] {
        let reply = node.ask(body).await;
        assert_ne!(reply["type"], "error", "{reply}");
    }

    // Only the plain key is reported, and its value has no TTL prefix.
    for value in [json!("x"), json!(null)] {
        let change: Value = serde_json::from_str(&changes.recv().await.unwrap()).unwrap();
        assert_eq!(change, json!({"change": "store", "key": "lease", "value": value, "by": "n1"}));
    }
    assert!(changes.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_batch_applies_in_order_and_each_write_has_its_own_result() {
    let node = Cluster::default().start("n1", &[]);
    let add = |delta| Op::CounterAdd { name: "jobs".into(), delta };
    let reserved = Op::Put { key: "\u{fdd0}cjobs".into(), value: Stored::Int(1), ttl_ms: Some(30_000) };
    let ops = [add(5), reserved, Op::CounterDelete { name: "jobs".into() }, add(2)];

    let queued = ops.map(|op| node.handle.try_submit(op).unwrap());
    let mut results = Vec::new();
    for pending in queued {
        results.push(pending.committed().await.map(|receipt| receipt.counter).map_err(|error| error.code()));
    }

    assert_eq!(results, [Ok(5), Err(Some(MALFORMED_REQUEST)), Ok(0), Ok(2)]);
}

#[tokio::test(start_paused = true)]
async fn the_node_fails_when_either_task_ends() {
    for is_replica in [true, false] {
        let node = Cluster::default().start("n1", &[]);

        if is_replica {
            assert_eq!(node.handle.query::<()>(|_, _| panic!("a bug")).await, Err(OpError::Unanswered));
        } else {
            node.handle.0.peer_commands.send(crate::peers::PeerCommand::Stop).await.unwrap();
        }

        let outcome = node.handle.status().stopped().await;
        assert_matches!(outcome, Err(Error::Internal(_)));
        assert!(node.handle.health().await.problem.is_some());
        assert!(node.handle.status().readiness().is_err());
        assert_eq!(node.handle.execute(Op::Delete { key: "key".into() }).await, Err(OpError::Stopping));
    }
}
