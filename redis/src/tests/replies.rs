//! The replies of one node.

use std::collections::BTreeSet;
use std::time::Duration;

use rumormill_cluster::test_support::Shutdown;

use super::Server;
use crate::context::RedisConfig;

#[tokio::test(start_paused = true)]
async fn strings_counters_and_deadlines() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    client
        .expect(
            "GET a => $-1
            SET a 1 XX => $-1
            set a 1 ex 10 get => $-1
            INCRBY a 9 => :10
            SET a x KEEPTTL GET => 10
            TTL a => :10
            INCR a => -ERR value is not an integer or out of range
            SET a x EX 1 PX 1 => -ERR syntax error
            SETEX a 0 x => -ERR invalid expire time in 'setex' command
            EXPIRE a 5 GT => :0
            PEXPIRE a 5000 LT => :1
            EXPIRE a 5 NX XX => -ERR NX and XX...
            GETEX a PERSIST => x
            PTTL a => :-1
            EXPIRE a 5 XX => :0
            PEXPIREAT a 4000000000123 => :1
            PEXPIRETIME a => :4000000000123
            RENAME a b => +OK
            EXPIRETIME b => :4000000000
            TTL a => :-2
            MSET a 9223372036854775807 b => -ERR wrong number of arguments for 'mset' command
            MSET a 9223372036854775807 c '' => +OK
            INCR a => -ERR increment or decrement would overflow
            DECR a => :9223372036854775806
            STRLEN a => :19
            MGET b missing a => *3 x $-1 9223372036854775806
            EXPIRE a -1 => :1
            DEL a b b => :1
            PSETEX brief 100 x => +OK
            EXISTS brief c c => :3",
        )
        .await;

    tokio::time::sleep(Duration::from_millis(101)).await;
    client.expect("GET brief => $-1 \n KEYS * => *1 c \n DBSIZE => :1 \n SELECT 1 => +OK \n DBSIZE => :0").await;
}

#[tokio::test(start_paused = true)]
async fn hashes_and_sets_in_both_protocols() {
    let server = Server::with_defaults().await;
    let cases = "HSET h f 1 f 2 => :1
        HMGET h f g => *2 2 $-1
        HGETALL h => *2 f 2
        HSCAN h 0 MATCH f => *2 0 *2 f 2
        SADD s x y => :2
        SREM s y z => :1
        SMISMEMBER s x y => *2 :1 :0
        SMEMBERS s => *1 x
        SMISMEMBER h x => -WRONGTYPE ...
        HELLO 4 => -NOPROTO ...
        HELLO 3 SETNAME me => %7 server redis version 7.0.0 proto :3 id :1 mode standalone role master modules *0
        CLIENT GETNAME => me
        HGETALL h => %1 f 2
        SMEMBERS s => ~1 x
        HGET h g => _
        INFO keyspace => txt:# Keyspace...
        CONFIG GET APPEND* => %1 appendonly no
        HDEL h f => :1
        TYPE h => +none
        TYPE s => +set";
    server.connect().expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn transactions() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let mut other = server.connect();
    client.expect("EXEC => -ERR EXEC without MULTI \n MULTI => +OK \n INCR a => +QUEUED").await;
    other.expect("GET a => $-1 \n SET b x => +OK").await;

    let cases = "MULTI => -ERR MULTI calls can not be nested
        SADD a x => +QUEUED
        KEYS a => +QUEUED
        SCAN 0 MATCH b => +QUEUED
        FLUSHDB => +QUEUED
        DBSIZE => +QUEUED
        EXEC => *6 :1 -WRONGTYPE Operation against a key holding the wrong kind of value *1 a *2 0 *1 b +OK :0
        MULTI => +OK
        SET a 1 => +QUEUED
        GET => -ERR wrong number of arguments for 'get' command
        EXEC => -EXECABORT ...
        MULTI => +OK
        SET a 1 => +QUEUED
        EXEC now => -EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command
        MULTI => +OK
        SET a 1 => +QUEUED
        DISCARD => +OK
        EXISTS a => :0";
    client.expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn refusals_name_a_reason_and_an_alternative() {
    let server = Server::start(RedisConfig { local_nx: vec!["cache:*".into()], ..Default::default() }, 1 << 20).await;
    let cases = r#"SET lock x NX => -ERR NX and GETDEL check only this node...
        SETNX lock x => -ERR NX and GETDEL...
        HSETNX lock f x => -ERR NX and GETDEL...
        GETDEL lock => -ERR NX and GETDEL...
        SET window 0 NX EX 9 => +OK
        SETNX cache:a x => :1
        SET cache:a y NX => $-1
        GETDEL cache:a => x
        XRANGE s - + => -ERR XRANGE is not supported: lists and streams...
        NOSUCH "a\r\n+OK" => -ERR unknown command 'NOSUCH', with args beginning with: 'a  +OK'...
        EVAL "return 1" 0 => -ERR scripts are disabled; start the node without --redis-scripts=false...
        DBSIZE => :1"#;
    server.connect().expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_database_is_listed_and_flushed_in_several_steps() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let names: BTreeSet<_> = (0..5_000).map(|number| format!("k{number}")).collect();
    let mut mset = vec![&b"MSET"[..]];
    mset.extend(names.iter().flat_map(|name| [name.as_bytes(), b"v"]));
    assert_eq!(client.ask(&mset).await, "+OK");
    client.expect("SELECT 1 => +OK \n SADD other x => :1 \n SELECT 0 => +OK").await;

    let listed = client.ask(&[b"KEYS", b"*"]).await;
    assert_eq!(listed.split(' ').skip(1).map(str::to_owned).collect::<BTreeSet<_>>(), names);

    // A page is `*2 CURSOR *COUNT NAME...`.
    let mut cursor = "0".to_owned();
    let mut scanned = Vec::new();
    while cursor != "0" || scanned.is_empty() {
        let page = client.ask(&[b"SCAN", cursor.as_bytes(), b"COUNT", b"999999"]).await;
        cursor = page.split(' ').nth(1).unwrap().to_owned();
        assert!(cursor != "0" || !scanned.is_empty(), "the first page should not cover all keys");
        scanned.extend(page.split(' ').skip(3).map(str::to_owned));
    }
    scanned.sort();
    assert_eq!(scanned, Vec::from_iter(names));

    let cases = "FLUSHDB => +OK
        INCR new => :1
        SCAN 0 => *2 0 *1 new
        SELECT 1 => +OK
        SCAN 0 => *2 0 *1 other
        FLUSHALL ASYNC => +OK
        KEYS * => *0";
    client.expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn a_draining_node_serves_and_a_stopped_one_disconnects() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let mut idle = server.connect();

    server.node.drain();
    client.expect("SET a 1 => +OK").await;

    server.node.shut_down(Shutdown::Stop);
    assert!(server.node.handle().status().stopped().await.is_err(), "stopping should report the loss of the only copy");
    assert_eq!(client.ask(&[b"GET", b"a"]).await, "");

    server.stop.send_replace(true);
    assert_eq!(idle.reply().await, "");
}
