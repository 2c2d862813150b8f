//! Removals that are too large for one transaction.
//!
//! All tasks share one thread, so another client's commands run between the steps of a removal, and never within one.

use std::ops::Range;
use std::time::Duration;

use tokio::time::sleep;

use super::memory::{index_bytes, set_budget, start};
use super::{Client, Server, encode, key_of};
use crate::config::Config;
use crate::memory::eviction::Policy;
use crate::protocol::ballot::PrimaryMode;
use crate::redis::context::RedisConfig;
use crate::redis::limits::ATOMIC_REMOVALS_MAX;
use crate::transport::memory::Network;

/// The size of a large set. Removing all but 1,000 members still takes steps.
const MEMBERS: usize = 68_000;
/// The smallest budget. Its store has 16 MiB, and its indexes may take 8 MiB.
const SMALL_BUDGET_MIB: usize = 32;
const LARGE_BUDGET_MIB: usize = 1_024;

/// The sorted set `z`. Its members are numbers, padded so that they sort like their scores.
#[derive(Clone, Copy)]
struct Board {
    name_bytes: usize,
    has_equal_scores: bool,
}

impl Board {
    const SHORT_NAMES: Self = Self { name_bytes: 6, has_equal_scores: false };
    /// The index of [`MEMBERS`] of these exceeds the small budget.
    const LONG_NAMES: Self = Self { name_bytes: 100, has_equal_scores: false };

    fn name(self, number: usize) -> String {
        format!("{number:0width$}", width = self.name_bytes)
    }

    async fn add(self, client: &mut Client, numbers: Range<usize>) {
        let numbers: Vec<_> = numbers.collect();
        for batch in numbers.chunks(100_000 / self.name_bytes.max(100)) {
            let mut words = vec!["ZADD".to_owned(), "z".to_owned()];
            for &number in batch {
                let score = if self.has_equal_scores { 0 } else { number };
                words.extend([score.to_string(), self.name(number)]);
            }
            client.send(request(&words)).await;
            assert_eq!(client.reply().await, format!(":{}", batch.len()));
        }
    }

    /// Checks that the members with these numbers are missing, and that their neighbors exist.
    async fn expect_gap(self, client: &mut Client, gap: Range<usize>) {
        let edges = [(gap.start - 1, true), (gap.start, false), (gap.end - 1, false), (gap.end, true)];
        for (number, should_exist) in edges {
            let score = client.ask(&[b"ZSCORE", b"z", self.name(number).as_bytes()]).await;
            assert_eq!(score != "$-1", should_exist, "member {number} at the gap {gap:?}");
        }
    }
}

fn request(words: &[String]) -> Vec<u8> {
    encode(&words.iter().map(String::as_bytes).collect::<Vec<_>>())
}

/// A command whose last arguments are the numbers below `count`.
fn listing(first_words: &[&str], count: usize) -> Vec<u8> {
    let first_words = first_words.iter().map(ToString::to_string);
    request(&first_words.chain((0..count).map(|number| number.to_string())).collect::<Vec<_>>())
}

async fn ask_count(client: &mut Client, command: &str) -> usize {
    client.send(format!("{command}\r\n")).await;
    let reply = client.reply().await;
    reply.strip_prefix(':').and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("{command}: {reply}"))
}

/// Repeats a command that counts until its reply differs from `before`, and returns that reply.
async fn first_other_count(client: &mut Client, command: &str, before: usize) -> usize {
    for _ in 0..10_000 {
        let count = ask_count(client, command).await;
        if count != before {
            return count;
        }
    }
    panic!("{command} stays at {before}");
}

/// A node with a large set, a client that removes from it, and another client.
async fn start_with(budget_mib: usize, board: Board) -> (Server, Client, Client) {
    let (server, mut job) = start(budget_mib, Policy::NoEviction).await;
    board.add(&mut job, 0..MEMBERS).await;
    let other = server.connect();
    (server, job, other)
}

/// Three nodes with `--redis-primary majority`. The first is the primary.
async fn start_cluster(network: &Network) -> Vec<Server> {
    let configure = |config: &mut Config| {
        config.primary_mode = PrimaryMode::Majority;
        set_budget(config, LARGE_BUDGET_MIB, Policy::NoEviction);
    };
    let mut servers = Vec::new();
    for number in 1..=3 {
        servers.push(Server::start_in(network, number, RedisConfig::default(), 256 << 20, configure).await);
        sleep(Duration::from_secs(5)).await;
    }
    assert!(servers[0].node.handle().counts().is_primary());
    servers
}

#[tokio::test(start_paused = true)]
async fn a_removal_up_to_the_limit_is_atomic_and_an_index_is_built_in_steps() {
    let (server, mut job, mut other) = start_with(LARGE_BUDGET_MIB, Board::SHORT_NAMES).await;
    job.expect("ZCOUNT z 0 9 => :10").await;
    let complete_bytes = index_bytes(&server).await;
    let drop_indexes = server.node.handle().query(|member, _| member.limit_indexes(0));
    drop_indexes.await.unwrap();

    job.send(format!("ZREMRANGEBYRANK z 0 {}\r\n", ATOMIC_REMOVALS_MAX - 1)).await;

    let mut partial_bytes = 0;
    while partial_bytes == 0 {
        partial_bytes = index_bytes(&server).await;
    }
    assert!((complete_bytes / 100..complete_bytes / 2).contains(&partial_bytes), "{partial_bytes}");
    assert_eq!(first_other_count(&mut other, "ZCARD z", MEMBERS).await, MEMBERS - ATOMIC_REMOVALS_MAX);
    assert_eq!(job.reply().await, format!(":{ATOMIC_REMOVALS_MAX}"));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_stays_atomic_above_the_limit() {
    let (_server, mut job, mut other) = start_with(LARGE_BUDGET_MIB, Board::SHORT_NAMES).await;
    job.expect("MULTI => +OK\nZREMRANGEBYSCORE z 1000 +inf => +QUEUED").await;

    job.send("EXEC\r\n").await;

    assert_eq!(first_other_count(&mut other, "ZCARD z", MEMBERS).await, 1_000);
    assert_eq!(job.reply().await, format!("*1 :{}", MEMBERS - 1_000));
}

#[tokio::test(start_paused = true)]
async fn members_that_leave_the_range_between_steps_are_kept() {
    for removal in ["ZREMRANGEBYSCORE z -inf (67000", "ZREMRANGEBYRANK z 0 -1001"] {
        let board = Board::SHORT_NAMES;
        let (_server, mut job, mut other) = start_with(LARGE_BUDGET_MIB, board).await;
        job.send(format!("{removal}\r\nPING\r\n")).await;
        let halfway = first_other_count(&mut other, "ZCARD z", MEMBERS).await;
        assert!(halfway > MEMBERS - 5_000, "{removal}: one step has left {halfway} members");

        // Most of these are already selected for removal. `XX` skips the few that are gone.
        let renewals: String = (0..1_000).map(|number| format!(" 1e9 {}", board.name(number))).collect();
        let renewed = ask_count(&mut other, &format!("ZADD z XX CH{renewals}")).await;
        other.expect("ZADD z 1e9 new => :1").await;

        assert!(renewed > 500, "{removal}: {renewed}");
        assert_eq!(job.reply().await, format!(":{}", 67_000 - renewed));
        assert_eq!(job.reply().await, "+PONG");
        assert_eq!(ask_count(&mut other, "ZCOUNT z -inf (67000").await, 0);
        assert_eq!(ask_count(&mut other, "ZCARD z").await, 1_000 + renewed + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn ranks_do_not_apply_to_a_set_that_replaces_theirs_between_steps() {
    let board = Board::SHORT_NAMES;
    let (_server, mut job, mut other) = start_with(LARGE_BUDGET_MIB, board).await;
    job.send("ZREMRANGEBYRANK z 0 -1001\r\n").await;
    first_other_count(&mut other, "ZCARD z", MEMBERS).await;

    other.expect("DEL z => :1").await;
    board.add(&mut other, 0..1_000).await;

    assert!(job.reply().await.starts_with(':'));
    other.expect("ZCARD z => :1000").await;
}

#[tokio::test(start_paused = true)]
async fn an_overdue_cleanup_succeeds_although_neither_the_index_nor_the_removal_fits() {
    let board = Board::LONG_NAMES;
    let (server, mut job, mut other) = start_with(SMALL_BUDGET_MIB, board).await;

    // A small range still disappears all at once, although it takes more than one step of a split removal.
    job.send("ZREMRANGEBYSCORE z (99 1599\r\n").await;
    assert_eq!(first_other_count(&mut other, "ZCARD z", MEMBERS).await, MEMBERS - 1_500);
    assert_eq!(job.reply().await, ":1500");
    board.expect_gap(&mut job, 100..1_600).await;
    assert_eq!(index_bytes(&server).await, 0);

    job.expect("ZREMRANGEBYSCORE z -inf (60000 => :58500\nZCARD z => :8000").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn ranks_are_exact_without_an_index() {
    let board = Board::LONG_NAMES;
    let (server, mut job, _other) = start_with(SMALL_BUDGET_MIB, board).await;

    for empty in ["68000 -1", "0 -68001", "30001 30000", "-5 -6"] {
        job.expect(&format!("ZREMRANGEBYRANK z {empty} => :0")).await;
    }

    // Each gap is filled again, so that a member's rank is its number.
    for (ranks, gap) in [("1 1", 1..2), ("40000 40009", 40_000..40_010), ("-12 -2", MEMBERS - 12..MEMBERS - 1)] {
        job.expect(&format!("ZREMRANGEBYRANK z {ranks} => :{}", gap.len())).await;
        board.expect_gap(&mut job, gap.clone()).await;
        board.add(&mut job, gap).await;
    }

    // The first two ranges extend beyond the set.
    job.expect("ZREMRANGEBYRANK z 67990 99999 => :10\nZREMRANGEBYRANK z -99999 9 => :10").await;
    assert_eq!(index_bytes(&server).await, 0);
    job.expect("ZREMRANGEBYRANK z 0 -1001 => :66980\nZCOUNT z 66990 67989 => :1000").await;
}

#[tokio::test(start_paused = true)]
async fn two_concurrent_trims_without_an_index_keep_the_highest_members() {
    let (_server, mut job, mut other) = start_with(SMALL_BUDGET_MIB, Board::LONG_NAMES).await;
    job.send("ZREMRANGEBYRANK z 0 -1001\r\n").await;
    first_other_count(&mut other, "ZCARD z", MEMBERS).await;

    let removed_by_other = ask_count(&mut other, "ZREMRANGEBYRANK z 0 -1001").await;

    assert_eq!(job.reply().await, format!(":{}", 67_000 - removed_by_other));
    job.expect("ZCARD z => :1000\nZCOUNT z 67000 +inf => :1000").await;
}

#[tokio::test(start_paused = true)]
async fn a_few_long_members_are_removed_in_steps_if_they_do_not_fit() {
    let board = Board { name_bytes: 10_000, has_equal_scores: true };
    let by_name = format!("ZREMRANGEBYLEX z ({} [{}", board.name(9), board.name(1_189));
    for removal in [&by_name, "ZREMRANGEBYRANK z 10 -11"] {
        let (_server, mut job) = start(SMALL_BUDGET_MIB, Policy::NoEviction).await;
        board.add(&mut job, 0..1_200).await;

        // A transaction cannot take steps.
        let refusal = "-OOM the command needs more memory than the data leaves, and nothing was changed; split it...";
        job.expect(&format!("MULTI => +OK\n{removal} => +QUEUED\nEXEC => {refusal}")).await;

        job.expect(&format!("{removal} => :1180")).await;
        board.expect_gap(&mut job, 10..1_190).await;
    }
}

#[tokio::test(start_paused = true)]
async fn long_lists_of_keys_and_members_are_removed_in_steps() {
    let (server, mut job) = start(LARGE_BUDGET_MIB, Policy::NoEviction).await;
    let mut other = server.connect();
    // Only the first and the last of the listed names exist.
    let last = MEMBERS - 1;
    job.expect(&format!("SELECT 1 => +OK\nSADD s 0 {last} kept => :3\nMSET 0 v {last} v => +OK")).await;
    other.expect("SELECT 1 => +OK").await;

    for (first_words, count) in [(&["SREM", "s"][..], "SCARD s"), (&["DEL"], "DBSIZE")] {
        job.send(listing(first_words, MEMBERS)).await;

        assert_eq!(first_other_count(&mut other, count, 3).await, 2, "{first_words:?}");
        assert_eq!(job.reply().await, ":2");
        assert_eq!(ask_count(&mut other, count).await, 1);
    }

    job.send(listing(&["HDEL", "s"], MEMBERS)).await;
    assert!(job.reply().await.starts_with("-WRONGTYPE"));
}

#[tokio::test(start_paused = true)]
async fn a_removal_beyond_the_size_limit_of_a_transaction_succeeds() {
    // Each member counts with its key, so these are more than 64 MiB.
    let key = "k".repeat(16_000);
    let members = 4_400;
    let (_server, mut job) = start(LARGE_BUDGET_MIB, Policy::NoEviction).await;
    for count in [members / 2, members] {
        let mut words = vec!["SADD".to_owned(), key.clone()];
        words.extend((count - members / 2..count).map(|number| number.to_string()));
        job.send(request(&words)).await;
        assert_eq!(job.reply().await, format!(":{}", members / 2));
    }

    job.send(listing(&["SREM", &key], members)).await;

    assert_eq!(job.reply().await, format!(":{members}"));
}

#[tokio::test(start_paused = true)]
async fn a_primary_confirms_other_writes_during_a_removal_and_its_successor_finishes_it() {
    let network = Network::default();
    let servers = start_cluster(&network).await;
    let mut job = servers[0].connect();
    let mut other = servers[0].connect();
    Board::SHORT_NAMES.add(&mut job, 0..MEMBERS).await;
    let removal = "ZREMRANGEBYSCORE z -inf (67000";

    job.send(format!("{removal}\r\n")).await;
    first_other_count(&mut other, "ZCARD z", MEMBERS).await;
    other.expect("SET flag on => +OK").await;
    assert!(ask_count(&mut other, "ZCARD z").await > MEMBERS / 2, "the write should not wait for the removal");

    network.kill(key_of("n1"));
    sleep(Duration::from_secs(15)).await;

    let successor = servers[1..].iter().find(|server| server.node.handle().counts().is_primary()).unwrap();
    let mut job = successor.connect();
    let left = ask_count(&mut job, "ZCARD z").await;
    assert!((MEMBERS / 2..MEMBERS).contains(&left), "{left}");
    job.expect(&format!("GET flag => on\n{removal} => :{}\nZCARD z => :1000", left - 1_000)).await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_with_followers_runs_a_transaction_that_removes_several_times_the_limit() {
    let servers = start_cluster(&Network::default()).await;
    let mut job = servers[0].connect();
    job.expect("SADD s 0 => :1\nMULTI => +OK").await;

    for _ in 0..2 {
        job.send(listing(&["SREM", "s"], 2 * ATOMIC_REMOVALS_MAX)).await;
        assert_eq!(job.reply().await, "+QUEUED");
    }

    job.expect("EXEC => *2 :1 :0\nSCARD s => :0").await;
}
