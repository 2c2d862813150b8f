//! Clients that send too much, too slowly, or do not read.

use std::time::Duration;

use rumormill_cluster::front_end::{Direction, Reservation};
use rumormill_cluster::test_support::log::Log;
use tokio::io::AsyncWriteExt as _;
use tokio::time::sleep;

use super::{Server, encode};
use crate::connection::CLIENT_TIMEOUT;
use crate::context::RedisConfig;
use crate::limits::{COLLECTION_KEY_BYTES_MAX, NAME_BYTES_MAX};
use crate::parser::ARGUMENT_BYTES_MAX;

const POOL_BYTES: usize = 2 << 20;

#[tokio::test(start_paused = true)]
async fn an_invalid_request_disconnects_after_earlier_replies() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    client.send("PING\r\n*1\r\n$100000000000\r\nPING\r\n").await;
    assert_eq!(client.reply().await, "+PONG");
    assert!(client.reply().await.starts_with("-ERR Protocol error: invalid bulk length"));
    assert_eq!(client.reply().await, "");

    let mut browser = server.connect();
    browser.send("POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET a 1\r\n").await;
    assert_eq!(browser.reply().await, "");

    let mut truncated = server.connect();
    truncated.send("PING\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$5\r\nab").await;
    truncated.0.shutdown().await.unwrap();
    assert_eq!(truncated.reply().await, "+PONG");
    assert_eq!(truncated.reply().await, "");

    server.connect().expect("DBSIZE => :0").await;
}

#[tokio::test(start_paused = true)]
async fn names_can_be_long_and_the_first_refusal_for_each_limit_is_logged() {
    let log = Log::capture();
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let long = vec![b'n'; NAME_BYTES_MAX + 1];
    let longest_key = &long[..COLLECTION_KEY_BYTES_MAX];
    let oversized_key = &long[..=COLLECTION_KEY_BYTES_MAX];

    assert_eq!(client.ask(&[b"SET", &long[..500_000], b"v"]).await, "+OK");
    assert_eq!(client.ask(&[b"HSET", longest_key, &long[..500_000], b"v"]).await, ":1");

    // Two limits are exceeded twice each.
    for _ in 0..2 {
        assert!(client.ask(&[b"HSET", b"h", &long, b"v"]).await.starts_with("-ERR a key, field or member"));
        assert!(client.ask(&[b"HSET", oversized_key, b"f", b"v"]).await.starts_with("-ERR the key of a hash"));
    }
    assert_eq!([log.count("\"HSET\""), log.count("use a hash of the name")], [2, 2]);

    assert!(client.ask(&[b"RENAME", longest_key, oversized_key]).await.starts_with("-ERR the key of a hash"));
    client.expect("DBSIZE => :2").await;
}

#[tokio::test(start_paused = true)]
async fn stalled_requests_time_out_but_slow_and_idle_clients_do_not() {
    let server = Server::with_defaults().await;
    let mut idle = server.connect();
    let mut slow = server.connect();
    idle.expect("PING => +PONG").await;

    // The first request takes twice the timeout, but keeps arriving. The second never continues.
    for piece in ["*2\r\n", "$4\r\n", "EC", "HO"] {
        slow.send(piece).await;
        sleep(CLIENT_TIMEOUT / 2).await;
    }
    slow.send("\r\n$1\r\nx\r\n*1").await;

    assert_eq!(slow.reply().await, "x");
    assert!(slow.reply().await.contains("stalled for 15 s"));
    assert_eq!(slow.reply().await, "");
    idle.expect("PING => +PONG").await;
}

#[tokio::test(start_paused = true)]
async fn a_client_may_send_a_whole_pipeline_before_it_reads() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let value = "v".repeat(1_000);

    client.send(encode(&[b"ECHO", value.as_bytes()]).repeat(2_000)).await;

    for _ in 0..2_000 {
        assert_eq!(client.reply().await, value);
    }
}

#[tokio::test(start_paused = true)]
async fn clients_that_never_read_are_bounded_and_disconnected() {
    let server = Server::start(RedisConfig::default(), POOL_BYTES).await;
    let mut polite = server.connect();
    assert_eq!(polite.ask(&[b"SET", b"a", &[b'v'; 100_000]]).await, "+OK");

    let mut hogs: Vec<_> = (0..3).map(|_| server.connect()).collect();
    for hog in &mut hogs {
        hog.send("GET a\r\n".repeat(1_000)).await;
    }
    sleep(CLIENT_TIMEOUT / 2).await;
    assert!((1..POOL_BYTES / 2).contains(&server.shared.pool.free()), "{}", server.shared.pool.free());
    polite.expect("STRLEN a => :100000").await;

    sleep(CLIENT_TIMEOUT).await;
    assert_eq!(server.shared.pool.free(), POOL_BYTES);
    for hog in &mut hogs {
        assert!(hog.0.write_all(b"PING\r\n").await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn an_exhausted_pool_rejects_large_requests_and_replies() {
    let server = Server::start(RedisConfig::default(), POOL_BYTES).await;
    let mut client = server.connect();
    // Two of these fit into the pool, but not three.
    let value = vec![b'v'; 900_000];
    assert_eq!(client.ask(&[b"SET", b"a", &value]).await, "+OK");

    let cases = "MULTI => +OK
        SET b 1 => +QUEUED
        MGET a a a => +QUEUED
        EXEC => -OOM the buffers for Redis clients are full...
        EXISTS b => :0
        MULTI => +OK";
    client.expect(cases).await;

    assert_eq!(client.ask(&[b"SET", b"b", &value]).await, "+QUEUED");
    assert_eq!(client.ask(&[b"SET", b"c", &value]).await, "+QUEUED");
    assert!(server.shared.pool.used() <= POOL_BYTES);
    assert!(client.ask(&[b"SET", b"d", &value]).await.starts_with("-OOM"));
    client.expect("EXEC => -EXECABORT ...").await;

    assert!(client.ask(&[b"MSET", b"a", &value, b"b", &value, b"c", &value]).await.starts_with("-OOM"));
    client.expect("EXISTS b => :0").await;

    drop(client);
    sleep(Duration::from_millis(1)).await;
    assert_eq!(server.shared.pool.free(), POOL_BYTES);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_that_leaves_no_memory_for_its_next_request_fails_and_its_connection_continues() {
    let server = Server::start(RedisConfig::default(), POOL_BYTES).await;
    let mut client = server.connect();
    let value = vec![b'v'; 900_000];
    client.expect("MULTI => +OK").await;

    // The first command moves from the input buffer into the transaction, and leaves nothing for a new buffer.
    let mut rest = Reservation::new(&server.shared.pool, Direction::Input);
    let request = encode(&[b"SET", b"a", &value]);
    let (start, end) = request.split_at(request.len() - 1);
    client.send(start).await;
    rest.set(POOL_BYTES);
    client.send(end).await;
    assert_eq!(client.reply().await, "+QUEUED");

    assert!(client.ask(&[b"SET", b"b", &value]).await.starts_with("-OOM"));
    client.expect("EXEC => -EXECABORT ...\nEXISTS a => :0").await;
}

#[tokio::test(start_paused = true)]
async fn a_transaction_and_a_reply_are_limited_only_by_the_pool() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let value = vec![b'v'; 1 << 20];
    assert_eq!(client.ask(&[b"SET", b"a", &value]).await, "+OK");

    // The pool has 256 MiB, which is too little for 10,000 values, and enough for 70.
    client.expect(&format!("MGET{} => -OOM the buffers... \n MULTI => +OK", " a".repeat(10_000))).await;
    for _ in 0..70 {
        assert_eq!(client.ask(&[b"ECHO", &value]).await, "+QUEUED");
    }
    assert!(client.ask(&[b"EXEC"]).await.len() > 70 << 20);
}

#[tokio::test(start_paused = true)]
async fn an_oversized_argument_fails_only_its_command_and_takes_no_memory() {
    let server = Server::start(RedisConfig::default(), POOL_BYTES).await;
    let mut client = server.connect();
    let request = encode(&[b"SET", b"a", &vec![0; ARGUMENT_BYTES_MAX + 1]]);

    let (start, end) = request.split_at(request.len() - 1);
    client.send(start).await;
    assert!(server.shared.pool.free() > POOL_BYTES - (128 << 10));

    // The same request also fails a transaction.
    client.send([end, b"MULTI\r\n", &request, b"SET b 1\r\nEXEC\r\nDBSIZE\r\n"].concat()).await;
    for expected in ["-ERR the command is too large", "+OK", "-ERR the command is too", "+QUEUED", "-EXECABORT", ":0"] {
        assert!(client.reply().await.starts_with(expected), "{expected}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_that_exceeds_the_buffers_ends_with_an_error() {
    let server = Server::start(RedisConfig::default(), POOL_BYTES).await;
    let mut client = server.connect();
    let value = "v".repeat(1_000);

    client.send(encode(&[b"ECHO", value.as_bytes()]).repeat(5_000)).await;
    assert!(server.shared.pool.free() > 0);

    let mut reply = client.reply().await;
    while reply == value {
        reply = client.reply().await;
    }
    assert!(reply.starts_with("-ERR the pipeline exceeds the buffers"), "{reply}");
    assert_eq!(client.reply().await, "");
}

#[tokio::test(start_paused = true)]
async fn the_rest_of_a_pipeline_is_buffered_while_64_mib_of_replies_wait() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let key = [b'k'; 10_000];
    assert_eq!(client.ask(&[b"SET", &key, &vec![b'v'; 1_000_000]]).await, "+OK");

    client.send(encode(&[b"GET", &key]).repeat(100)).await;
    for _ in 0..100 {
        assert_eq!(client.reply().await.len(), 1_000_000);
    }
}
