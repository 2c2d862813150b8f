//! How commands, buffers and indexes share the memory that the data leaves.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{JoinAll, join_all};
use rumormill_cluster::front_end::{Direction, Policy, Reservation};
use rumormill_cluster::test_support::{Config, Memory, MemoryOptions, Network};
use rumormill_core::storage::{Heap, Storage as _};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Client, Server, encode};
use crate::context::{RedisConfig, Shared};

const MIB: usize = 1 << 20;
/// The size of a member that [`write_board`] writes.
const MEMBER_BYTES: usize = 10_000;

/// Configures `--max-memory` and `--eviction`.
pub(super) fn set_budget(config: &mut Config, budget_mib: usize, policy: Policy) {
    let options = MemoryOptions { max_memory: Some(budget_mib * MIB), ..Default::default() };
    let mut limits = Heap::LIMITS;
    config.memory = Some(Memory::derive(options, &mut limits));
    config.eviction = policy;
    config.core.limits = Some(limits);
}

/// A node whose clients use its own pool.
pub(super) async fn start(budget_mib: usize, policy: Policy) -> (Server, Client) {
    let configure = |config: &mut Config| set_budget(config, budget_mib, policy);
    let mut server = Server::start_in(&Network::default(), 1, RedisConfig::default(), 0, configure).await;
    let redis = RedisConfig { runs_scripts: true, local_nx: vec!["*".into()], ..RedisConfig::default() };
    server.shared = Arc::new(Shared::new(server.node.handle().clone(), redis));

    let client = server.connect();
    (server, client)
}

/// Writes pages of 100 kB.
pub(super) async fn write_pages(client: &mut Client, count: usize) {
    for number in 0..count {
        assert_eq!(client.ask(&[b"SET", format!("page:{number}").as_bytes(), &vec![b'x'; 100_000]]).await, "+OK");
    }
}

/// Writes a sorted set of long members, which all have the score 1.
async fn write_board(client: &mut Client, key: &str, members: usize) {
    for number in 0..members {
        let member = format!("{number:010}").repeat(MEMBER_BYTES / 10);
        assert_eq!(client.ask(&[b"ZADD", key.as_bytes(), b"1", member.as_bytes()]).await, ":1");
    }
}

pub(super) async fn index_bytes(server: &Server) -> usize {
    server.node.handle().read(|member, _| member.store().map.order_bytes()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn indexes_use_idle_memory_and_give_way_to_buffers_and_data() {
    let (server, mut client) = start(64, Policy::AllKeysLru).await;
    let reads = "ZCOUNT a 1 1 => :700\nZCOUNT b 1 1 => :700";
    write_board(&mut client, "a", 700).await;
    write_board(&mut client, "b", 700).await;
    write_pages(&mut client, 150).await;
    client.expect(reads).await;
    assert!(index_bytes(&server).await > 2 * 700 * MEMBER_BYTES, "both indexes should fit in memory");

    // Nothing else may wake the replica task.
    sleep(Duration::from_millis(30_100)).await;
    let mut buffers = Reservation::new(&server.shared.pool, Direction::Input);
    buffers.set(server.shared.pool.size());
    sleep(Duration::from_millis(1)).await;
    assert!(index_bytes(&server).await < 800 * MEMBER_BYTES, "at most one index should be left");
    drop(buffers);

    // The indexes are built again, and give way to data before any key is evicted.
    client.expect(reads).await;
    write_pages(&mut client, 230).await;
    assert_eq!(server.node.handle().counts().evicted_keys(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_command_that_cannot_fit_is_refused_and_changes_nothing() {
    let (_server, mut client) = start(32, Policy::NoEviction).await;
    write_board(&mut client, "a", 780).await;

    let cases = "ZUNION 1 a => -OOM the command needs more memory...
        COPY a b => -OOM the command needs more memory...
        ZCARD a => :780
        EXISTS b => :0";
    client.expect(cases).await;
    #[cfg(feature = "redis-scripts")]
    client.expect("EVAL \"return #('x'):rep(1e7)\" 0 => -OOM the command needs more memory...").await;
}

#[tokio::test(start_paused = true)]
async fn a_sorted_set_whose_index_does_not_fit_can_be_read_and_trimmed() {
    let (server, mut client) = start(32, Policy::NoEviction).await;
    write_board(&mut client, "a", 780).await;

    // These short members rank after the long ones, two for each score.
    let members: String = (0..300).map(|at| format!(" {} {at:03}", 2 + at / 2)).collect();
    let reversed: String = (0..300).rev().map(|at| format!(" {at:03}")).collect();
    let cases = format!(
        "ZADD a{members} -0 first => :301
        ZREVRANGE a 0 299 => *300{reversed}
        ZRANK a 001 => :782
        ZCOUNT a 0 1 => :781
        ZPOPMIN a => *2 first ...
        ZREMRANGEBYRANK a 781 -2 => :298
        ZRANGEBYSCORE a (1 +inf => *2 000 299"
    );

    client.expect(&cases).await;
    assert_eq!(index_bytes(&server).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_drops_the_indexes_whose_memory_it_needs() {
    let (_server, mut client) = start(32, Policy::NoEviction).await;
    write_board(&mut client, "a", 550).await;
    client.expect("ZCOUNT a 1 1 => :550\nCOPY a b => :1").await;
}

#[tokio::test(start_paused = true)]
async fn a_full_cache_evicts_for_what_a_command_writes() {
    let (server, mut client) = start(32, Policy::AllKeysLru).await;
    write_pages(&mut client, 150).await;
    sleep(Duration::from_secs(1)).await;
    write_board(&mut client, "a", 250).await;

    client.expect("MULTI => +OK\nRENAME a b => +QUEUED\nSELECT 1 => +QUEUED\nEXEC => *2 +OK +OK").await;

    client.expect("SELECT 0 => +OK\nZCARD a => :0\nZCARD b => :250").await;
    assert!(server.node.handle().counts().evicted_keys() < 60, "most of the 150 pages should stay");
}

/// Sends a request on four new connections at once. Each task returns the length of its reply.
fn ask_concurrently(server: &Server, request: &[u8]) -> JoinAll<JoinHandle<usize>> {
    let mut tasks = Vec::new();
    for _ in 0..4 {
        let mut client = server.connect();
        let request = request.to_vec();
        tasks.push(tokio::spawn(async move {
            client.send(request).await;
            client.reply().await.len()
        }));
    }
    join_all(tasks)
}

#[tokio::test(start_paused = true)]
async fn large_requests_and_replies_take_turns() {
    // Unread replies take all of the pool, except for one value of 1 MiB.
    let (server, _) = start(32, Policy::NoEviction).await;
    let mut unread = Reservation::new(&server.shared.pool, Direction::Output);
    let mut fits = true;
    while fits {
        fits = unread.try_set(unread.bytes() + 4_096);
    }
    unread.set(unread.bytes() - MIB - MIB / 4);

    let writes = ask_concurrently(&server, &encode(&[b"SET", b"a", &vec![b'v'; MIB]])).await;
    assert!(writes.iter().all(|len| len.as_ref().is_ok_and(|len| *len == "+OK".len())), "{writes:?}");

    let reads = ask_concurrently(&server, &encode(&[b"GET", b"a"]));
    sleep(Duration::from_millis(100)).await;
    drop(unread);
    assert!(reads.await.iter().all(|len| matches!(len, Ok(MIB))));
}

#[tokio::test(start_paused = true)]
async fn data_takes_the_memory_of_unread_replies() {
    let (server, mut client) = start(32, Policy::NoEviction).await;
    write_pages(&mut client, 1).await;
    let mut stalled = server.connect();
    stalled.send(format!("MGET{}\r\n", " page:0".repeat(70))).await;
    sleep(Duration::from_secs(2)).await;
    assert!(server.shared.pool.used() > 6 * MIB, "the pool should have the reply of 7 MB");

    // These nearly fill the store.
    write_pages(&mut client, 140).await;

    assert!(server.shared.pool.used() < MIB);
}

#[tokio::test(start_paused = true)]
async fn a_collection_of_several_pages_is_read_completely() {
    let (_server, mut client) = start(64, Policy::NoEviction).await;
    let members: String = (0..5_000).map(|member| format!(" {member}")).collect();
    client.expect(&format!("SADD s{members} => :5000\nSINTERCARD 1 s => :5000")).await;

    for request in ["SMEMBERS s\r\n", "SRANDMEMBER s 6000\r\n"] {
        client.send(request).await;
        let reply = client.reply().await;

        let mut listed: Vec<u32> = reply.split(' ').skip(1).map(|member| member.parse().unwrap()).collect();
        listed.sort_unstable();
        assert!(listed.into_iter().eq(0..5_000), "{request}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_transaction_leaves_the_connection_as_it_was() {
    let (_server, mut client) = start(32, Policy::NoEviction).await;
    write_board(&mut client, "a", 200).await;
    write_pages(&mut client, 133).await;

    // The first fails at its commit, and the second before it.
    for failing in ["COPY a b", "SETRANGE c 2000000 x"] {
        let cases = format!(
            "MULTI => +OK
            HELLO 3 SETNAME other => +QUEUED
            {failing} => +QUEUED
            SELECT 1 => +QUEUED
            EXEC => -...
            CLIENT GETNAME => $-1
            EXISTS a b => :1"
        );
        client.expect(&cases).await;
    }
}

/// Leaves one key behind this many free slots.
async fn strand_key(client: &mut Client, free_slots: usize) {
    let keys: Vec<_> = (0..free_slots).map(|at| at.to_string()).collect();
    for keys in keys.chunks(1_000) {
        client.expect(&format!("MSET {} x => +OK", keys.join(" x "))).await;
    }
    client.expect("SET last x => +OK").await;

    for keys in keys.chunks(1_000) {
        client.expect(&format!("DEL {} => :1000", keys.join(" "))).await;
    }
    sleep(Duration::from_secs(5)).await;
}

#[tokio::test(start_paused = true)]
async fn a_scan_finds_a_key_that_moves_behind_it() {
    let scan = "SCAN 0 MATCH la* COUNT 1000";
    for (command, reply, left) in [("KEYS la*", "*1 last", "*1 last"), ("FLUSHDB", "+OK", "*0")] {
        let (server, mut client) = start(32, Policy::NoEviction).await;
        strand_key(&mut client, 20_000).await;

        // The writer prepares a value that needs the memory of the free slots, and so compacts them.
        let mut writer = server.connect();
        writer.expect(&format!("{scan} => *2 0 *1 last\nSELECT 1 => +OK")).await;
        write_pages(&mut writer, 150).await;
        writer.expect("MULTI => +OK").await;
        assert_eq!(writer.ask(&[b"SET", b"large", &vec![b'x'; 800_000]]).await, "+QUEUED");

        let case = format!("{command} => {reply}");
        tokio::join!(biased; client.expect(&case), writer.expect("EXEC => *1 +OK"));

        client.expect(&format!("{scan} => *2 0 {left}")).await;
        sleep(Duration::from_millis(50)).await;
        // A compaction ends when less than one batch of slots is free.
        let free_slots = server.node.handle().read(|member, _| member.store().map.free_slots()).await.unwrap();
        assert!(free_slots < 2_048, "{command}: {free_slots}");
    }
}
