//! Publish and subscribe, on one node and across nodes.

use std::time::Duration;

use rumormill_cluster::front_end::access::Tokens;
use rumormill_cluster::test_support::Network;
use rumormill_core::ServiceApi as _;
use rumormill_store::node::Disk;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::{Client, Server};
use crate::context::RedisConfig;

const POOL_BYTES: usize = 16 << 20;

fn with_scripts() -> RedisConfig {
    RedisConfig { runs_scripts: true, ..RedisConfig::default() }
}

async fn subscriber(server: &Server, channel: &str) -> Client {
    let mut client = server.connect();
    client.expect(&format!("SUBSCRIBE {channel} => *3 subscribe {channel} :1")).await;
    client
}

async fn assert_silent(client: &mut Client) {
    assert_eq!(timeout(Duration::from_secs(5), client.reply()).await.ok(), None);
}

#[tokio::test(start_paused = true)]
async fn a_subscribed_resp2_client_can_only_subscribe_ping_and_reset() {
    let server = Server::with_defaults().await;
    let cases = "
        SELECT 1 => +OK
        SET k v => +OK
        SUBSCRIBE a => *3 subscribe a :1
        GET k => -ERR Can't execute 'get': only (P|S)SUBSCRIBE...
        PING => *2 pong ...
        PING x => *2 pong x
        RESET => +RESET
        PING => +PONG
        GET k => $-1
        PUBLISH a m => :0
        MULTI => +OK
        SUBSCRIBE a => +QUEUED
        EXEC => *1 -ERR Command not allowed inside a transaction or script
        MULTI => +OK
        RESET => +RESET
        EXEC => -ERR EXEC without MULTI";
    server.connect().expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn no_message_follows_the_end_of_its_subscription() {
    let server = Server::with_defaults().await;
    let mut slow = subscriber(&server, "a").await;
    let mut publisher = server.connect();

    // The first message blocks the socket, so the second stays in the mailbox.
    assert_eq!(publisher.ask(&[b"PUBLISH", b"a", &[b'x'; 200_000]]).await, ":1");
    publisher.expect("PUBLISH a second => :1").await;

    slow.send("UNSUBSCRIBE\r\nPING\r\n").await;
    sleep(Duration::from_secs(1)).await;
    publisher.expect("PUBLISH a third => :0").await;

    assert!(slow.reply().await.starts_with("*3 message a xxx"));
    for expected in ["*3 message a second", "*3 unsubscribe a :0", "+PONG"] {
        assert_eq!(slow.reply().await, expected);
    }
    assert_silent(&mut slow).await;
}

#[tokio::test(start_paused = true)]
async fn all_subscribers_receive_messages_in_order_and_after_their_writes() {
    // Gossip is so slow that a message would otherwise overtake its write.
    let network = Network::default();
    let mut servers = Vec::new();
    for number in 1..=3 {
        let slow_gossip =
            |config: &mut rumormill_cluster::test_support::Config| config.core.config.gossip_interval_ms = Some(1_650);
        servers.push(Server::start_in(&network, number, with_scripts(), POOL_BYTES, slow_gossip).await);
    }
    sleep(Duration::from_secs(30)).await;
    network.set_latency(Duration::from_millis(20));

    let mut publisher = servers[1].connect();
    let mut direct = subscriber(&servers[0], "news").await;
    let mut by_pattern = servers[2].connect();
    by_pattern.expect("HELLO 3 => %7 ...\nPSUBSCRIBE n* => >3 psubscribe n* :1").await;

    for round in 0..20 {
        publisher.expect(&format!("SET k {round} => +OK\nPUBLISH news {round} => :0")).await;
        assert_eq!(by_pattern.reply().await, format!(">4 pmessage n* news {round}"));
        by_pattern.expect(&format!("GET k => {round}")).await;
    }

    // A shard channel is another channel, although it has the same name.
    publisher.expect("SPUBLISH news shard => :0").await;
    publisher.expect(&(20..2_000).map(|round| format!("PUBLISH news {round} => :0\n")).collect::<String>()).await;
    for round in 0..2_000 {
        assert_eq!(direct.reply().await, format!("*3 message news {round}"));
    }
    assert_silent(&mut direct).await;
}

#[cfg(feature = "redis-scripts")]
#[tokio::test(start_paused = true)]
async fn a_discarded_transaction_or_script_publishes_nothing() {
    let server = Server::start(with_scripts(), 8 << 20).await;
    let mut listener = subscriber(&server, "a").await;
    let cases = r#"
        MULTI => +OK
        PUBLISH a discarded => +QUEUED
        DISCARD => +OK
        EVAL "redis.call('publish', 'a', 'deep') local t = {} t[1] = t return t" 0 => -ERR ...
        EVAL "local m = string.rep('x', 1e6) for i = 1, 9 do redis.call('publish', 'a', m) end" 0 => -OOM the buffers...
        EVAL "redis.call('subscribe', 'a')" 0 => -ERR This Redis command is not allowed from script...
        EVAL "return redis.call('publish', 'a', 'kept')" 0 => :1"#;
    server.connect().expect(cases).await;

    assert_eq!(listener.reply().await, "*3 message a kept");
    assert_silent(&mut listener).await;
}

#[tokio::test]
async fn a_message_waits_for_the_disk_with_the_writes_before_it() {
    let folder = std::env::temp_dir().join(format!("rumormill-pubsub-{}", std::process::id()));
    let on_disk = |config: &mut rumormill_cluster::test_support::Config| config.disk = Disk::new(Some(folder.clone()));
    let server = Server::start_in(&Network::default(), 1, with_scripts(), POOL_BYTES, on_disk).await;
    let mut listener = subscriber(&server, "a").await;
    let mut publisher = server.connect();

    for round in 1..=10 {
        publisher.send(format!("SET {round} v\r\nPUBLISH a {round}\r\n")).await;
        assert_eq!(listener.reply().await, format!("*3 message a {round}"));
        assert_eq!(server.node.handle().read(|member, now| member.keys(now).len(0)).await, Ok(round));
        assert_eq!([publisher.reply().await, publisher.reply().await], ["+OK", ":1"]);
    }

    std::fs::remove_dir_all(folder).unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_slow_subscriber_is_disconnected_and_others_miss_nothing() {
    let server = Server::start(RedisConfig::default(), POOL_BYTES).await;
    let _slow = subscriber(&server, "a").await;
    let mut fast = subscriber(&server, "a").await;
    let mut publisher = server.connect();
    let backlog_bytes_max = POOL_BYTES / 8 * 7;

    let mut receivers = Vec::new();
    for _ in 0..200 {
        receivers.push(publisher.ask(&[b"PUBLISH", b"a", &[b'x'; 100_000]]).await);
        assert_eq!(fast.reply().await.len(), "*3 message a ".len() + 100_000);
        assert!(POOL_BYTES - server.shared.pool.free() < backlog_bytes_max + (1 << 20));
    }

    // The slow subscriber's backlog is full after about 147 messages.
    assert_eq!([&receivers[140], &receivers[160]], [":2", ":1"]);

    drop((fast, publisher));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(server.shared.pool.free(), POOL_BYTES);
    server.connect().expect("PUBSUB CHANNELS => *0").await;
}

#[tokio::test(start_paused = true)]
async fn huge_patterns_and_too_many_subscriptions_are_refused_as_a_whole() {
    let server = Server::start(RedisConfig::default(), POOL_BYTES).await;
    let mut client = server.connect();
    let mut ask = async |command: &str, count: usize, bytes: usize| {
        let names: Vec<_> = (0..count).map(|name| format!("{name}{}", "*".repeat(bytes))).collect();
        let words = [command].into_iter().chain(names.iter().map(String::as_str));
        client.ask(&words.map(str::as_bytes).collect::<Vec<_>>()).await
    };

    assert!(ask("PSUBSCRIBE", 1, 65_535).await.starts_with("-ERR a channel may have 65535 bytes"));
    assert!(ask("PUBLISH", 2, 65_535).await.starts_with("-ERR a channel may have 65535 bytes"));
    assert!(ask("PSUBSCRIBE", 9_000, 1_024).await.starts_with("-OOM the buffers"));
    assert!(ask("SUBSCRIBE", 33_000, 8).await.starts_with("-OOM the buffers"));
    client.expect("PUBSUB NUMPAT => :0\nPUBSUB CHANNELS => *0").await;
}

#[tokio::test(start_paused = true)]
async fn pub_sub_needs_roles_and_a_revoked_subscriber_is_disconnected() {
    let writer = "w".repeat(32);
    let reader = "r".repeat(32);
    let monitor = "m".repeat(32);
    let tokens = |text: String| Tokens::parse(&text).unwrap();
    let file = watch::Sender::new(tokens(format!("write {writer}\nread {reader}\nmetrics {monitor}")));
    let server = Server::start(RedisConfig { tokens: Some(file.subscribe()), ..with_scripts() }, POOL_BYTES).await;
    let mut listener = server.connect();
    let mut publisher = server.connect();

    let cases = format!(
        "AUTH {monitor} => +OK
        SUBSCRIBE a => -NOPERM ...
        PUBSUB CHANNELS => -NOPERM ...
        RESET => +RESET
        SUBSCRIBE a => -NOAUTH ...
        AUTH {reader} => +OK
        PUBLISH a m => -NOPERM ...
        SUBSCRIBE a => *3 subscribe a :1"
    );
    listener.expect(&cases).await;

    file.send_replace(tokens(format!("write {writer}")));
    publisher.expect(&format!("AUTH {writer} => +OK\nPUBLISH a secret => :1")).await;
    assert_eq!(listener.reply().await, "");
}

#[tokio::test(start_paused = true)]
async fn subscribers_on_all_nodes_share_one_copy_of_a_large_message() {
    let network = Network::default();
    let mut servers = Vec::new();
    for number in 1..=2 {
        servers.push(Server::start_in(&network, number, with_scripts(), POOL_BYTES, |_| {}).await);
    }
    sleep(Duration::from_secs(30)).await;

    let mut subscribers = Vec::new();
    for server in servers.iter().cycle().take(16) {
        subscribers.push(subscriber(server, "a").await);
    }

    let payload = "0123456789a".repeat(300_000);
    assert_eq!(servers[0].connect().ask(&[b"PUBLISH", b"a", payload.as_bytes()]).await, ":8");
    sleep(Duration::from_secs(2)).await;

    // Each node has eight subscribers, and one copy of the 3.3 MB.
    assert!(servers.iter().all(|server| server.shared.pool.used() < 4 << 20));
    for subscriber in &mut subscribers {
        assert!(subscriber.ask(&[b"PING", b"x"]).await == format!("*3 message a {payload}"));
        assert_eq!(subscriber.reply().await, "*2 pong x");
    }
}
