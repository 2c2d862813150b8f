//! Redis commands on a node whose writes are slowed down for another member.

use std::time::Duration;

use rumormill_cluster::test_support::load::throttled;
use tokio::time::Instant;

use crate::tests::expect_replies;

/// Runs a pipeline, checks its replies, and returns how long it took.
async fn time(cases: &str) -> Duration {
    let (handle, _cluster) = throttled().await;
    let started = Instant::now();
    expect_replies(handle, cases).await;
    started.elapsed()
}

#[tokio::test(start_paused = true)]
async fn reads_and_read_only_transactions_and_scripts_do_not_wait() {
    let cases = r#"
        PING => +PONG
        STRLEN 0 => :500
        SCAN 0 COUNT 1 => *2 ...
        MULTI => +OK
        EXISTS 0 => +QUEUED
        EVAL "return redis.call('exists', 0)" 0 => +QUEUED
        EXEC => *2 :1 :1
        EVAL "return redis.call('strlen', 0)" 0 => :500"#;
    assert_eq!(time(cases).await, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn writes_wait_for_their_turn_and_run_once() {
    let command = "
        EXISTS n => :0
        INCR n => :1
        GET n => 1";
    let script = r#"
        EVAL "return redis.call('incr', 'n')" 0 => :1
        GET n => 1"#;
    let transaction = r#"
        MULTI => +OK
        EVAL "return redis.call('incr', 'n')" 0 => +QUEUED
        SELECT 1 => +QUEUED
        EXEC => *2 :1 +OK
        EXISTS n => :0
        SELECT 0 => +OK
        GET n => 1"#;
    for cases in [command, script, transaction] {
        assert!(time(cases).await > Duration::from_millis(500), "{cases}");
    }
}
