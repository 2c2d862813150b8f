//! Eviction for Redis clients, on one node and across nodes.

use std::time::Duration;

use rumormill_cluster::front_end::Policy;
use rumormill_cluster::test_support::{Clock, Config, Network, Shutdown};
use tokio::time::sleep;

use super::memory::set_budget;
use super::{Client, START_US, Server, key_of};
use crate::context::RedisConfig;

const BUDGET_MIB: usize = 32;
const PAGE_BYTES: usize = 8_000;
const SESSIONS: usize = 300;
/// The pages that nearly fill the store, without causing an eviction.
const FITTING_PAGES: usize = 1_775;

async fn start(network: &Network, number: u16, policy: Policy) -> Server {
    start_at(network, number, policy, START_US).await
}

async fn start_at(network: &Network, number: u16, policy: Policy, wall_us: u64) -> Server {
    let configure = |config: &mut Config| {
        set_budget(config, BUDGET_MIB, policy);
        config.core.config.strategy = rumormill_core::Strategy::Relay;
        config.core.adaptive_interval = true;
        config.clock = Clock::simulated(wall_us);
        config.core.config.incarnation = wall_us;
    };
    Server::start_in(network, number, RedisConfig::default(), 16 << 20, configure).await
}

async fn three_nodes(network: &Network, policy: Policy) -> [Server; 3] {
    let nodes = [start(network, 1, policy).await, start(network, 2, policy).await, start(network, 3, policy).await];
    sleep(Duration::from_secs(10)).await;
    nodes
}

/// Sends a command for each session, whose key replaces `#`, and expects the same reply to all.
async fn for_sessions(client: &mut Client, command: &str, reply: &str) {
    let case = |number| format!("{} => {reply}\n", command.replace('#', &format!("session:{number}")));
    client.expect(&(0..SESSIONS).map(case).collect::<String>()).await;
}

async fn write_pages(client: &mut Client, prefix: &str, count: usize) {
    for number in 0..count {
        let key = format!("page:{prefix}:{number}");
        assert_eq!(client.ask(&[b"SET", key.as_bytes(), &[b'x'; PAGE_BYTES], b"EX", b"3600"]).await, "+OK", "{key}");
    }
}

/// Writes `budgets` times the budget in cold pages, and reads all sessions every 200 pages.
async fn flood(reader: &Server, writer: &Server, budgets: usize) {
    const PAGES_PER_ROUND: usize = 200;

    let mut reader = reader.connect();
    let mut writer = writer.connect();
    let pages = budgets * (BUDGET_MIB << 20) / PAGE_BYTES;
    for round in 0..pages / PAGES_PER_ROUND {
        write_pages(&mut writer, &round.to_string(), PAGES_PER_ROUND).await;
        for_sessions(&mut reader, "GET #", "ada").await;
        sleep(Duration::from_millis(100)).await;
    }

    for_sessions(&mut writer, "EXISTS #", ":1").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn sessions_that_another_node_reads_survive_a_flood_of_cold_pages() {
    let network = Network::default();
    let [one, two, three] = three_nodes(&network, Policy::AllKeysLru).await;
    for_sessions(&mut one.connect(), "SET # ada EX 1800", "+OK").await;

    flood(&one, &two, 3).await;

    let evicted = [&one, &two, &three].map(|server| server.node.handle().counts().evicted_keys());
    assert!(evicted[0] == 0 && evicted[1] > 9_000 && evicted[2] == 0, "only the writer should evict: {evicted:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn sessions_also_survive_while_the_third_node_is_down() {
    let network = Network::default();
    let [one, two, _three] = three_nodes(&network, Policy::VolatileLru).await;
    for_sessions(&mut one.connect(), "SET # ada EX 1800", "+OK").await;

    network.kill(key_of("n3"));
    flood(&one, &two, 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_writer_knows_which_keys_were_used_before_it_started() {
    let network = Network::default();
    let one = start(&network, 1, Policy::AllKeysLru).await;
    let two = start(&network, 2, Policy::AllKeysLru).await;

    // The sessions are the oldest keys, but were read last.
    let mut client = one.connect();
    for_sessions(&mut client, "SET # ada", "+OK").await;
    write_pages(&mut client, "old", FITTING_PAGES).await;
    sleep(Duration::from_secs(20)).await;
    for_sessions(&mut client, "GET #", "ada").await;

    two.node.shut_down(Shutdown::Stop);
    two.node.handle().status().stopped().await.unwrap();
    let time = client.ask(&[b"TIME"]).await;
    let now_s: u64 = time.split(' ').nth(1).unwrap().parse().unwrap();
    let two = start_at(&network, 2, Policy::AllKeysLru, (now_s + 1) * 1_000_000).await;
    sleep(Duration::from_secs(10)).await;

    write_pages(&mut two.connect(), "new", 1_000).await;
    assert!(two.node.handle().counts().evicted_keys() > 500);
    for_sessions(&mut two.connect(), "EXISTS #", ":1").await;
}

#[tokio::test(start_paused = true)]
async fn two_full_sides_of_a_partition_converge_without_further_writes() {
    let network = Network::default();
    let nodes = three_nodes(&network, Policy::AllKeysLru).await;
    network.cut_off(key_of("n3"));
    write_pages(&mut nodes[0].connect(), "left", FITTING_PAGES).await;
    write_pages(&mut nodes[2].connect(), "right", FITTING_PAGES).await;

    // Together, the two sides have twice what fits.
    network.heal_all();
    sleep(Duration::from_secs(120)).await;

    let mut states = Vec::new();
    for node in &nodes {
        let state = node.node.handle().read(|member, _| (member.digest(), member.store().map.live_fraction()));
        states.push(state.await.unwrap());
    }
    let (_, live_fraction) = states[0];
    assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
    assert!((0.5..0.95).contains(&live_fraction), "{states:?}");
}

#[tokio::test(start_paused = true)]
async fn volatile_ttl_spares_the_window_of_a_rate_limit() {
    let server = start(&Network::default(), 1, Policy::VolatileTtl).await;
    let mut client = server.connect();
    write_pages(&mut client, "old", 2_500).await;

    // The store is full, so each page evicts a key. The window has the earliest deadline.
    for hit in 1..=150 {
        client.expect(&format!("INCR limit => :{hit}\nEXPIRE limit 60 NX => :...")).await;
        write_pages(&mut client, &hit.to_string(), 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn volatile_lru_keeps_keys_without_a_ttl_and_reports_a_full_store() {
    let server = start(&Network::default(), 1, Policy::VolatileLru).await;
    let mut client = server.connect();
    write_pages(&mut client, "cold", 100).await;

    let mut stored = 0;
    let refusal = loop {
        match client.ask(&[b"SET", stored.to_string().as_bytes(), &[b'x'; PAGE_BYTES]]).await {
            reply if reply == "+OK" => stored += 1,
            refusal => break refusal,
        }
    };

    assert!(refusal.starts_with("-OOM") && refusal.contains("no key with a TTL is left"), "{refusal}");
    client
        .expect(&format!("DBSIZE => :{stored}\nCONFIG GET maxmemory-policy => *2 maxmemory-policy volatile-lru"))
        .await;
    assert!(client.ask(&[b"INFO", b"stats"]).await.contains("evicted_keys:100\r"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn hashes_are_evicted_whole_and_stay_while_they_are_updated() {
    let server = start(&Network::default(), 1, Policy::AllKeysLru).await;
    let mut client = server.connect();

    for round in 0..30 {
        client.expect(&format!("HSET hot {round} v => :1")).await;
        for number in 0..100 {
            let key = format!("cold:{round}:{number}");
            let value = [b'x'; PAGE_BYTES];
            assert_eq!(client.ask(&[b"HSET", key.as_bytes(), b"a", &value, b"b", &value]).await, ":2");
        }
        sleep(Duration::from_millis(100)).await;
    }

    client.expect("HLEN hot => :30\nHLEN cold:0:0 => :0\nHLEN cold:29:0 => :2").await;
}
