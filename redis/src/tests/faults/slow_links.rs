//! One slow link or client harms only itself, and a successor has a state that its primary has had.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt as _;
use rumormill_cluster::front_end::{Policy, Topic};
use rumormill_cluster::test_support::log::Log;
use rumormill_cluster::test_support::nodes::key;
use rumormill_cluster::test_support::{Config, Memory, MemoryOptions};
use rumormill_core::Strategy;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::world::{Disks, NAMES, World};
use crate::tests::Port;
use crate::tests::seeds::seeds;

const SECOND: Duration = Duration::from_secs(1);
const FAILOVER_TIME: Duration = Duration::from_secs(4);
/// The members of the leaderboard, and those whose scores change after it was rebuilt.
const MEMBERS: usize = 100;
const UPDATED: usize = 10;
static VALUE: [u8; 720_000] = [b'v'; 720_000];

fn configure(config: &mut Config) {
    let options = MemoryOptions { max_memory: Some(40 << 20), ..Default::default() };
    config.memory = config.core.limits.as_mut().map(|limits| Memory::derive(options, limits));
    config.eviction = Policy::VolatileLru;
    config.core.config.strategy = Strategy::Relay;
    config.core.config.gossip_interval_ms = None;
    config.core.adaptive_interval = true;
    // As with the default budget, the window of unconfirmed changes has the size of four messages.
    config.core.config.max_message_bytes = 256 << 10;
}

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn set(key: &str, bytes: usize) -> Vec<&[u8]> {
    vec![b"SET", key.as_bytes(), &VALUE[..bytes], b"EX", b"999"]
}

/// A transaction that needs a huge message.
fn huge_transaction() -> Vec<Vec<&'static [u8]>> {
    vec![words("MULTI"), set("a", VALUE.len()), words("COPY a b REPLACE"), words("COPY a c REPLACE"), words("EXEC")]
}

/// Runs a pipeline, in which no command may return an error.
async fn succeed(port: &Port, commands: &[Vec<&[u8]>]) {
    for (command, reply) in commands.iter().zip(port.clone().pipeline(commands).await) {
        let is_right = reply.starts_with(['+', ':', '*', '\0']) && !reply.contains(" -");
        assert!(is_right, "{}: {reply:?}", command[0].escape_ascii());
    }
}

/// Rebuilds the leaderboard with an even score between two large writes, and raises some of the scores by one.
async fn rebuild_leaderboards(port: Port, acknowledged: Arc<AtomicUsize>) {
    let add = |score, count| (0..count).fold("ZADD board".to_owned(), |line, at| line + &format!(" {score} {at}"));
    for score in (0..).step_by(2) {
        let all = add(score, MEMBERS);
        let some = add(score + 1, UPDATED);
        let transaction = ["MULTI", "DEL board", &all, "EXEC"].map(words);

        // Short requests share a batch, so the scores change before the transaction is sent.
        let front = [set("front", 200_000)];
        let back = ["COPY report back REPLACE", &some].map(words);
        succeed(&port, &[&front[..], &transaction, &back].concat()).await;

        acknowledged.store(score + 1, Relaxed);
        sleep(SECOND / 4).await;
    }
}

/// Starts the clients of the primary. None of them ends unless it fails.
fn start_clients(world: &World, primary: usize, acknowledged: &Arc<AtomicUsize>) -> Vec<JoinHandle<()>> {
    let process = world.processes[primary].as_ref().unwrap();

    // Such a client repeats its commands after each pause, and fails if they take longer than the limit.
    let repeat = |commands: Vec<Vec<&'static [u8]>>, pause, limit| {
        let port = process.port.clone();
        process.runtime.spawn(async move {
            loop {
                let result = timeout(limit, succeed(&port, &commands)).await;
                assert!(result.is_ok(), "{} has waited for {limit:?}", commands[0][0].escape_ascii());
                sleep(pause).await;
            }
        })
    };

    let read_slowly = async |port: Port| {
        sleep(2 * SECOND).await;
        let mut stream = port.connect();
        stream.write_all(b"GET report\r\n").await.unwrap();
        while stream.read_exact(&mut [0; 20_000]).await.is_ok() {
            sleep(SECOND).await;
        }
    };

    let mut clients = vec![
        repeat(vec![vec![b"PUBLISH", b"video", &VALUE]], 2 * SECOND, Duration::MAX),
        repeat(vec![words("INCR visits")], SECOND / 10, FAILOVER_TIME),
        repeat(vec![words("GET row")], SECOND / 10, FAILOVER_TIME),
        repeat(vec![vec![b"PUBLISH", b"news", &VALUE[..20_000]]; 20], SECOND / 5, FAILOVER_TIME),
        repeat(huge_transaction(), 2 * SECOND, Duration::MAX),
        process.runtime.spawn(rebuild_leaderboards(process.port.clone(), Arc::clone(acknowledged))),
    ];
    for _ in 0..12 {
        clients.push(process.runtime.spawn(read_slowly(process.port.clone())));
    }
    clients
}

/// How much the nodes store at the start.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Store {
    NearlyEmpty,
    /// Further writes evict keys, and little memory is left for messages.
    Full,
}

fn start(size: usize, disks: Disks, store: Store, seed: u64) -> World {
    let mut world = World::new(size, disks, seed);
    world.configure = configure;
    world.restart(0..size);

    let primary = world.primaries()[0];
    world.ask(primary, "SETRANGE row 20000 x\nSETRANGE report 700000 x");
    if store == Store::Full {
        for page in 0..24 {
            assert_eq!(world.ask(primary, &format!("SETRANGE {page} 850000 x\nEXPIRE {page} 999")), ":1");
        }
    }
    world.run(1);

    world.set_all_bandwidths(10_000_000);
    world
}

/// Runs commands on the first node, which must answer them in time.
#[track_caller]
fn succeed_within(world: &mut World, seconds: u64, commands: Vec<Vec<&'static [u8]>>) {
    let process = world.processes[0].as_ref().unwrap();
    let port = process.port.clone();
    let client = process.runtime.spawn(async move { succeed(&port, &commands).await });
    world.until(seconds, |_| client.is_finished());
    client.now_or_never().unwrap().unwrap();
}

#[test]
fn writes_overtake_a_long_published_message() {
    let mut world = start(3, Disks::Off, Store::NearlyEmpty, 0);
    let received = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&received);
    world.node(1).handle.messenger().listen(Topic::Publish, move |_, body| {
        count.fetch_add(body.ends_with(&VALUE).into(), Relaxed);
    });

    // At this rate, the message takes nearly five seconds.
    world.cluster.network.set_bandwidth(key(NAMES[0]), 150_000);
    succeed_within(&mut world, 2, vec![vec![b"PUBLISH", b"video", &VALUE]]);
    succeed_within(&mut world, 2, vec![words("INCR visits")]);

    assert_eq!(received.load(Relaxed), 0);
    world.until(10, |_| received.load(Relaxed) == 1);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn two_slow_followers_of_five_members_do_not_delay_a_huge_write() {
    let mut world = start(5, Disks::Off, Store::Full, 0);
    for slow in [[1, 2], [3, 4], [1, 3]] {
        for (at, name) in NAMES.iter().enumerate() {
            world.cluster.network.set_bandwidth(key(name), if slow.contains(&at) { 200_000 } else { 10_000_000 });
        }
        succeed_within(&mut world, FAILOVER_TIME.as_secs(), huge_transaction());
        world.run(40);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_slow_link_and_slow_clients_delay_no_others_and_a_crash_tears_nothing() {
    // Any 16 consecutive seeds cover all configurations.
    for seed in seeds(16) {
        let [has_five, has_disks, is_full, is_broken] = [1, 2, 4, 8].map(|bit| seed & bit > 0);
        let _log = Log::capture();
        let size = if has_five { 5 } else { 3 };
        let disks = if has_disks { Disks::On } else { Disks::Off };
        let store = if is_full { Store::Full } else { Store::NearlyEmpty };
        let mut world = start(size, disks, store, seed);
        let primary = world.primaries()[0];
        let network = world.cluster.network.clone();

        // One link is slow or broken, and most often one of the primary's.
        let one = if world.below(4) > 0 { primary } else { world.below(size) };
        let other = (one + 1 + world.below(size - 1)) % size;
        let ends = [one, other].map(|at| key(NAMES[at]));
        let bandwidth = if is_broken { 0 } else { 50_000 << world.below(4) };
        network.set_link_bandwidth(ends[0], ends[1], bandwidth);
        let acknowledged = Arc::default();
        let clients = start_clients(&world, primary, &acknowledged);
        world.run(7);

        // The crash falls among the messages that carry the next leaderboard.
        let before = acknowledged.load(Relaxed);
        world.until(20, |_| acknowledged.load(Relaxed) > before);
        world.advance_by(4);
        network.silence_after(key(NAMES[primary]), world.below(4 * size));
        world.until(20, |_| network.is_silenced(key(NAMES[primary])));
        world.advance();
        assert!(!clients.iter().any(JoinHandle::is_finished), "a client has failed");
        world.crash(primary);

        // The two survivors of three need their link, and a real one would not stay open while it is broken.
        if one != primary {
            network.set_link_bandwidth(ends[0], ends[1], 2_000_000);
            network.partition([vec![ends[0]]].into_iter());
            network.heal_all();
        }
        world.until(30, |world| !world.primaries().is_empty());

        // The successor has one whole leaderboard, with or without its update, and at least the acknowledged one.
        for _ in 0..5 {
            let board = world.ask(world.primaries()[0], "ZRANGE board 0 -1 WITHSCORES");
            let scores: Vec<usize> = board.split(' ').step_by(2).skip(1).map(|score| score.parse().unwrap()).collect();
            assert_eq!(scores.len(), MEMBERS, "{board}");

            let latest = scores[MEMBERS - 1];
            assert_eq!(scores, [vec![latest / 2 * 2; MEMBERS - UPDATED], vec![latest; UPDATED]].concat());
            assert!(
                (1..=latest).contains(&acknowledged.load(Relaxed)),
                "{latest}, but {acknowledged:?} was acknowledged"
            );
        }
    }
}
