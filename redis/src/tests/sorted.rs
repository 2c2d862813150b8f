//! Sorted sets, field counters and decimals, where the differential check cannot compare them with Redis.

use std::collections::BTreeSet;

use rumormill_cluster::test_support::Network;

use super::Server;
use crate::context::RedisConfig;

async fn start() -> Server {
    let config = RedisConfig { local_nx: vec!["open*".into()], ..RedisConfig::default() };
    Server::start_in(&Network::default(), 1, config, 256 << 20, |_| {}).await
}

#[tokio::test(start_paused = true)]
async fn the_first_transaction_of_a_new_node_can_write_a_sorted_set() {
    let cases = "MULTI => +OK
        INCR hits => +QUEUED
        ZADD z 1.5 a 2 b => +QUEUED
        EXEC => *2 :1 :2
        ZRANGE z +inf (1 BYSCORE REV WITHSCORES => *4 b 2 a 1.5
        TYPE z => +zset";
    start().await.connect().expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn decimals_are_exact_within_their_range() {
    let cases = "SET k 1000.1 EX 50 => +OK
        INCRBYFLOAT k 0.1 => 1000.2
        INCR k => -ERR value is not an integer or out of range
        INCRBYFLOAT k -0.2 => 1000
        INCR k => :1001
        TTL k => :50
        INCRBYFLOAT k 1e20 => 100000000000000001001
        STRLEN k => :21
        INCRBYFLOAT k 1e21 => -ERR a decimal must stay between -1e21 and 1e21
        HINCRBYFLOAT h f 0.1 => 0.1
        HINCRBYFLOAT h f 0.2 => 0.3
        HINCRBYFLOAT h f 1e50 => -ERR a decimal must stay between -1e21 and 1e21
        RENAME h g => +OK
        HGETALL g => *2 f 0.3";
    start().await.connect().expect(cases).await;
}

#[tokio::test(start_paused = true)]
async fn commands_that_two_nodes_can_both_win_need_the_option() {
    let refused = "ZADD z NX 1 a,ZPOPMIN z,ZPOPMAX z 2,ZMPOP 2 open z MIN,SPOP s,SMOVE s open a,MSETNX open 1 k 1,\
        RENAMENX open k,COPY open k,MOVE k 1,APPEND k x,SETRANGE k 0 x";
    let server = start().await;
    let mut client = server.connect();
    for command in refused.split(',') {
        client.expect(&format!("{command} => -ERR NX and GETDEL...")).await;
    }

    client.expect("ZADD open NX 1 a => :1 \n COPY open k REPLACE => :1 \n ZPOPMIN open => *2 a 1").await;
}

#[tokio::test(start_paused = true)]
async fn random_choices_are_distinct_reach_every_member_and_are_bounded() {
    let server = start().await;
    let mut client = server.connect();
    let members: String = (0..40).map(|member| format!(" {member}")).collect();
    client.expect(&format!("SADD open{members} => :40")).await;
    let words = |reply: &str| reply.split(' ').skip(1).map(str::to_owned).collect::<BTreeSet<_>>();

    // The chance that 30 draws of 30 all miss one of 40 members is negligible.
    let mut seen = BTreeSet::new();
    for _ in 0..30 {
        let chosen = words(&client.ask(&[b"SRANDMEMBER", b"open", b"30"]).await);
        assert_eq!(chosen.len(), 30);
        seen.extend(chosen);
    }
    assert_eq!(seen.len(), 40);

    // A negative count allows repeats.
    assert_eq!(words(&client.ask(&[b"SRANDMEMBER", b"open", b"-2000"]).await), seen);

    let popped = words(&client.ask(&[b"SPOP", b"open", b"15"]).await);
    assert_eq!(words(&client.ask(&[b"SMEMBERS", b"open"]).await), &seen - &popped);

    assert_eq!(client.ask(&[b"SADD", b"long", &[b'x'; 16_000]]).await, ":1");
    client.expect("SRANDMEMBER long -9000000000000 => -OOM the buffers...").await;
}
