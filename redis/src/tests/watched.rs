//! `WATCH`.

use std::time::Duration;

use super::Server;
use crate::context::RedisConfig;

async fn start() -> Server {
    Server::start(RedisConfig { local_nx: vec!["k*".into()], ..Default::default() }, 1 << 20).await
}

/// A transaction, up to the expected reply of its `EXEC`. That is `*-1` if it was aborted.
const EXEC: &str = "MULTI => +OK \n INCR n => +QUEUED \n EXEC =>";

#[tokio::test(start_paused = true)]
async fn any_write_to_a_watched_key_aborts_the_transaction() {
    let server = start().await;
    let mut client = server.connect();
    let mut other = server.connect();

    // Some of these leave the value as it was.
    for write in [
        "SET k 1 => +OK",
        "SET k 1 => +OK",
        "INCR k => :2 \n DECR k => :1",
        "EXPIRE k 100 => :1",
        "DEL k => :1",
        "SET k 1 => +OK \n DEL k => :1",
        "HSET k f v => :1",
        "HSET k f w => :0",
        "FLUSHALL => +OK",
    ] {
        client.expect("WATCH k2 k => +OK").await;
        other.expect(write).await;
        client.expect(&format!("WATCH k => +OK \n {EXEC} *-1 \n EXISTS n => :0")).await;
    }

    // So do the client's own write, and the expiry of the key.
    client.expect(&format!("WATCH k => +OK \n SET k 1 PX 50 => +OK \n {EXEC} *-1 \n WATCH k => +OK")).await;
    tokio::time::sleep(Duration::from_millis(51)).await;
    client.expect(&format!("{EXEC} *-1")).await;
}

#[tokio::test(start_paused = true)]
async fn other_writes_do_not_abort_it_and_a_watch_ends_with_its_transaction() {
    let server = start().await;
    let cases = format!(
        "SET k 1 => +OK
        WATCH k => +OK
        SET k2 1 => +OK
        SELECT 1 => +OK
        SET k 2 => +OK
        SELECT 0 => +OK
        {EXEC} *1 :1
        SET k 3 => +OK
        {EXEC} *1 :2
        WATCH k => +OK
        SET k 4 => +OK
        UNWATCH => +OK
        {EXEC} *1 :3
        WATCH k => +OK
        SET k 5 => +OK
        MULTI => +OK
        WATCH k => -ERR WATCH inside MULTI is not allowed
        DISCARD => +OK
        WATCH k lock => -ERR ...
        SET k 6 => +OK
        {EXEC} *1 :4"
    );
    server.connect().expect(&cases).await;
}

#[tokio::test(start_paused = true)]
async fn watched_keys_take_their_memory_from_the_pool() {
    let server = start().await;
    let keys: String = (0..5_000).map(|number| format!(" k{number}")).collect();
    server.connect().expect(&format!("WATCH{keys} => -OOM the buffers...")).await;
}
