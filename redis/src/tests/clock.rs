//! Time passes between the commands of a pipeline. Paused time would not, so these tests use the real clock, and rely
//! only on slow commands taking more than a millisecond.

use super::{Client, Server};

/// Writes a set, and returns a slow command that reads it.
async fn slow_command(client: &mut Client) -> String {
    let members: String = (0..2_000).map(|member| format!(" {member}")).collect();
    client.expect(&format!("SADD s{members} => :2000")).await;
    format!("SINTERCARD 50{}", " s".repeat(50))
}

#[tokio::test]
async fn each_command_reads_the_clock_and_a_transaction_does_so_once() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let slow = slow_command(&mut client).await;

    // The key expires during the slow command, unless that is in its transaction.
    client.expect(&format!("SET a 1 PX 1 => +OK\n{slow} => :2000\nGET a => $-1")).await;
    client
        .expect(&format!(
            "MULTI => +OK\nSET a 1 PX 1 => +QUEUED\n{slow} => +QUEUED\nPTTL a => +QUEUED\nEXEC => *3 +OK :2000 :1"
        ))
        .await;

    // No two commands of a pipeline see the same time.
    client.send("TIME\r\nSSCAN s 0\r\n".repeat(100)).await;
    let mut times = std::collections::HashSet::new();
    for _ in 0..100 {
        let time = client.reply().await;
        let _page = client.reply().await;
        let is_new = times.insert(time);
        assert!(is_new);
    }
}

#[tokio::test]
async fn a_slow_pipeline_lets_other_clients_run() {
    let server = Server::with_defaults().await;
    let mut client = server.connect();
    let mut other = server.connect();
    let slow = slow_command(&mut client).await;

    client.send(format!("INCR n\r\n{slow}\r\n").repeat(8)).await;
    assert_eq!(client.reply().await, ":1");

    assert_ne!(other.ask(&[b"GET", b"n"]).await, "8");
}
