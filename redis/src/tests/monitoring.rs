//! What monitoring tools and operators see.

use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::{Client, Server};
use crate::context;
use crate::observer::record_call;
use crate::parser::Commands;
use crate::spec::Command;
use crate::stats::{SLOW_ENTRIES_MAX, Timer};

async fn expect_info(client: &mut Client, lines: &[&str]) {
    let info = client.ask(&[b"INFO", b"ALL"]).await;
    for start in lines {
        assert!(info.lines().any(|line| line.starts_with(start)), "{start} is not in {info}");
    }
}

#[tokio::test(start_paused = true)]
async fn info_counts_hits_misses_and_expiry() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let cases = "SET a 1 => +OK
        SET b 1 EX 100 => +OK
        SET brief 1 PX 1 => +OK
        GET a => 1
        GET none => $-1
        MGET a b none => *3 1 1 $-1
        HGET a f => -WRONGTYPE ...
        MULTI => +OK
        TTL none => +QUEUED
        EXEC => *1 :-2";
    client.expect(cases).await;
    sleep(Duration::from_secs(2)).await;

    let lines = [
        "keyspace_hits:3",
        "keyspace_misses:3",
        "expired_keys:1",
        "blocked_clients:0",
        "total_error_replies:1",
        "instantaneous_ops_per_sec:5",
        "db0:keys=2,expires=1,avg_ttl=98000",
        "cmdstat_get:calls=2,",
        "cmdstat_ttl:calls=1,",
    ];
    expect_info(&mut client, &lines).await;
}

#[tokio::test(start_paused = true)]
async fn the_share_of_many_expiring_keys_is_estimated() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    for round in 0..12 {
        let set = |key| format!("SET {round}:{key} v {} => +OK\n", if key % 2 == 0 { "EX 100" } else { "" });
        client.expect(&(0..500).map(set).collect::<String>()).await;
    }

    let info = client.ask(&[b"INFO", b"keyspace"]).await;
    let (_, after_keys) = info.split_once("keys=6000,expires=").unwrap();
    let (expires, rest) = after_keys.split_once(',').unwrap();

    // Half of the keys have a TTL, and the estimate is within 10 %.
    assert!((2_700..3_300).contains(&expires.parse().unwrap()), "{info}");
    assert_eq!(rest.trim(), "avg_ttl=100000");
}

#[tokio::test(start_paused = true)]
async fn clients_are_listed_and_killed() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let mut other = server.connect();
    other.expect("CLIENT SETNAME other => +OK \n SELECT 3 => +OK \n MULTI => +OK \n GET a => +QUEUED").await;
    sleep(Duration::from_secs(5)).await;

    let cases =
        "CLIENT LIST ID 2 => id=2 addr=client-2:0 laddr=?:0 fd=-1 name=other age=5 idle=5 flags=x db=3 sub=0 psub=0 ssub=0 multi=1 ...
        CLIENT INFO => id=1 addr=client-1:0 laddr=?:0 fd=-1 name= age=5 idle=0 flags=N db=0 ...
        CLIENT KILL 127.0.0.1:1 => -ERR No such client
        CLIENT KILL TYPE pubsub => :0
        CLIENT KILL TYPE normal => :1";
    client.expect(cases).await;

    assert_eq!(other.reply().await, "");
    assert_eq!(client.ask(&[b"CLIENT", b"LIST"]).await.lines().count(), 1);

    client.expect("CLIENT KILL ID 1 SKIPME no => :1").await;
    assert_eq!(client.reply().await, "");
}

#[tokio::test(start_paused = true)]
async fn the_slow_log_is_bounded_and_has_no_passwords() {
    let server = Server::with_defaults().await;
    // The log shows 128 bytes of an argument.
    let long = "k".repeat(130);
    let mut commands = Commands::default();
    for words in [["GET", &long]; SLOW_ENTRIES_MAX + 1].into_iter().chain([["AUTH", "secret"]]) {
        commands.push(words, usize::MAX);
    }

    // Each command seems to have taken a second.
    let timer = Timer { started: Instant::now().checked_sub(Duration::from_secs(1)).unwrap(), weight: 1 };
    let has_failed = false;
    for args in commands.iter() {
        let command = Command::find(args).unwrap();
        record_call(&server.shared, &context::Client::default(), command, args, Some(timer), has_failed);
    }

    // The newest entry is the last `GET`, and not `AUTH`.
    let mut client = server.connect();
    let newest = client.ask(&[b"SLOWLOG", b"GET", b"1"]).await;
    assert!(newest.starts_with("*1 *6 :128 ") && newest.ends_with("kk... (2 more bytes) client-0:0 "), "{newest}");
    client.expect("SLOWLOG LEN => :128 \n SLOWLOG RESET => +OK").await;
}

#[tokio::test(start_paused = true)]
async fn tools_get_their_replies_and_only_refusals_are_counted() {
    let server = Server::with_defaults().await;
    let cases = "ROLE => *3 master :0 *0
        LATENCY LATEST => *0
        MODULE LIST => *0
        HSET h a 12345 b 12345 => :2
        MEMORY USAGE h => :171
        MEMORY USAGE none SAMPLES 0 => $-1
        CLUSTER NODES => -ERR This instance has cluster support disabled...
        CLIENT MAINT_NOTIFICATIONS ON => -ERR unknown subcommand...
        GET h => -WRONGTYPE ...
        CONFIG SET notify-keyspace-events KEA => -ERR keyspace notifications are not supported...
        PSUBSCRIBE __keyspace*:routes* => -ERR keyspace notifications are not supported...
        EVAL 'return 1' 0 => -ERR scripts are disabled...
        PFADD a b => -ERR PFADD is not supported: HyperLogLog...
        WATCH a => -ERR ...
        SET a b NX => -ERR ...
        MULTI => +OK
        set a b NX => +QUEUED
        EXEC => *1 -ERR ...
        NOSUCH => -ERR unknown command...
        NOSUCH2 => -ERR unknown command...";
    server.connect().expect(cases).await;

    let expected =
        [("config", 1), ("eval", 1), ("other", 2), ("pfadd", 1), ("psubscribe", 1), ("set", 2), ("watch", 1)];
    assert_eq!(server.shared.handle.counts().refusals(), expected.into());
}
