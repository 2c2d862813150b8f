//! Peers that have to be upgraded first are refused, and the operator learns why.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::{Cluster, Guest, Node, all_have, key, port, until};
use crate::counts::Count;
use crate::protocol::{HELLO_BYTES_MAX, Hello, decode, encode};
use crate::replica::TEMPORARILY_UNAVAILABLE;
use crate::test_support::log::Log;
use crate::transport::{Bytes, CloseReason, Connection as _, Disconnect, Transport as _};

/// Recorded from version 0.1.2, which was started as `n2` with `--join n1@127.0.0.1`.
const HELLO_OF_0_1_2: &str = r##"#{"entry":{"name":"n2","born":1799144310036034,"revision":0,"addresses":["127.0.0.1:7127"]},"knows_others":false,"knows_you":false,"seen":"127.0.0.1:7117","clock_us":1799144310044524,"members":1,"version":"0.1.2","about":{"ready":false,"labels":{},"text_bytes":65536,"others_take":65536,"allowed_level":1,"revision":1799144310036035,"joining_hops":0,"is_behind":true},"cluster":{"name":null,"ids":[],"merge":false,"missing":[],"found":false,"new":true}}"##;
const REFUSAL: &str = "cannot replicate with n2: it runs version 0.1.2, and this node needs 0.2.0 or later. First do a \
                       rolling upgrade to 0.2.0, or stop all nodes and start them with this version";
const REFUSED: Result<Bytes, Disconnect> = Err(Disconnect::Closed(CloseReason::OldVersion));
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

/// The recorded `Hello` after `change`.
fn old_hello(change: impl FnOnce(&mut Hello)) -> Bytes {
    let mut hello = decode(HELLO_OF_0_1_2.as_bytes()).unwrap();
    change(&mut hello);
    encode(&hello).into()
}

/// The `Hello` of an old node that has `n1` among its members.
fn old_members_hello() -> Bytes {
    old_hello(|hello| hello.knows_you = true)
}

fn is_ready(node: &Node) -> bool {
    node.handle.status().readiness().is_ok()
}

fn reports(node: &Node, why: &str) -> bool {
    node.handle.status().readiness().is_err_and(|reason| reason.to_string().contains(why))
}

#[tokio::test(start_paused = true)]
async fn an_old_node_cannot_join_and_is_logged_every_five_minutes() {
    let log = Log::capture();
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let old = Guest::new(&cluster, key("n2"));

    // The attempts take six minutes, which is enough for one reminder.
    let attempts = 36;
    for _ in 0..attempts {
        assert_eq!(old.greet(HELLO_OF_0_1_2.into()).await, REFUSED);
        sleep(Duration::from_secs(10)).await;
    }

    assert_eq!(log.count(REFUSAL), 2);
    assert_eq!(one.counts.get(Count::Incompatible), attempts);
    assert!(is_ready(&one), "a node that was never a member should not affect readiness");
}

#[tokio::test(start_paused = true)]
async fn the_refusal_names_the_version_of_the_peer() {
    let log = Log::capture();
    let cluster = Cluster::default();
    let _one = cluster.start("n1", &[]);

    // The newest release that is refused, and the first one, which states no version.
    for (stated, version) in [(Some("0.1.12"), "0.1.12"), (None, "0.1.0")] {
        let hello = old_hello(|hello| hello.version = stated.map(Into::into));

        let reply = Guest::new(&cluster, key("n2")).greet(hello).await;

        assert_eq!(reply, REFUSED);
        assert_eq!(log.count(&format!("cannot replicate with n2: it runs version {version},")), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_among_old_members_serves_nobody_until_they_are_upgraded() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let old = Guest::new(&cluster, key("n2"));
    // The node has no disk and no seeds, so it serves until a member dials it.
    sleep(MINUTE).await;
    assert!(is_ready(&one));

    assert_eq!(old.greet(old_members_hello()).await, REFUSED);
    until("the node reports the old member", async || reports(&one, REFUSAL)).await;
    assert_eq!(one.ask(json!({"type": "broadcast", "message": 1})).await["code"], TEMPORARILY_UNAVAILABLE);

    let two = cluster.start("n2", &["n1"]);
    sleep(Duration::from_secs(10)).await;
    assert!(is_ready(&one) && is_ready(&two));
}

#[tokio::test(start_paused = true)]
async fn a_node_serves_again_after_the_old_member_has_stopped() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    assert_eq!(Guest::new(&cluster, key("n2")).greet(old_members_hello()).await, REFUSED);
    until("the node reports the old member", async || reports(&one, REFUSAL)).await;

    sleep(MINUTE).await;

    assert!(is_ready(&one));
}

#[tokio::test(start_paused = true)]
async fn the_first_seed_does_not_serve_beside_an_old_seed() {
    let log = Log::capture();
    let cluster = Cluster::default();
    let old = cluster.network.node(key("n2"), port("n2"));
    tokio::spawn(async move {
        while let Some(connection) = old.accept().await {
            connection.receive_first(HELLO_BYTES_MAX).await.unwrap();
            connection.send_reliable(HELLO_OF_0_1_2.into()).await.unwrap();
            assert_eq!(connection.receive_first(HELLO_BYTES_MAX).await, REFUSED);
        }
    });

    // If its seed did not answer, this node would start a cluster.
    let one = cluster.start("n1", &["n1", "n2"]);
    sleep(4 * MINUTE).await;

    assert!(reports(&one, REFUSAL));
    assert_eq!(log.count("ERROR"), 1);
    assert_eq!(log.count("this node starts one"), 0);
}

#[tokio::test(start_paused = true)]
async fn an_old_member_that_returns_does_not_stop_a_running_cluster() {
    let log = Log::capture();
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let three = cluster.start("n3", &["n1"]);
    all_have(&[&one, &three], &["n1", "n3"], &[]).await;
    sleep(MINUTE).await;

    assert_eq!(Guest::new(&cluster, key("n2")).greet(old_members_hello()).await, REFUSED);
    sleep(SECOND).await;

    assert!(is_ready(&one));
    assert_eq!(log.count(REFUSAL), 1);
}

#[tokio::test(start_paused = true)]
async fn probes_and_tunnels_need_no_version() {
    let cluster = Cluster::default();
    let one = cluster.start("n1", &[]);
    let _clients = one.handle.accept_clients();
    let guest = Guest::new(&cluster, key("n2"));
    let hello = Hello { version: None, ..decode(&Guest::hello("n2")).unwrap() };

    let probe = Hello { is_probe: true, ..hello.clone() };
    assert!(guest.greet(encode(&probe).into()).await.is_ok());

    // A tunnel needs a gossip connection, whose version was checked.
    let _link = guest.connect(Guest::hello("n2")).await;
    let tunnel = Hello { is_tunnel: true, ..hello };
    assert!(guest.greet(encode(&tunnel).into()).await.is_ok());
}
