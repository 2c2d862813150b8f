//! Which removals are atomic, and what the others do between their steps.

mod scene;

use std::time::Duration;

use rumormill_cluster::front_end::Policy;
use rumormill_cluster::test_support::{Config, Network, PrimaryMode};
use rumormill_core::ServiceApi as _;
use rumormill_core::typed::Key;
use tokio::time::sleep;

use self::scene::{Board, CASES, LARGE_BUDGET_MIB, MEMBERS, SMALL_BUDGET_MIB, Scene, Uses, ask_count, request};
use super::memory::{index_bytes, set_budget};
use super::{Server, key_of};
use crate::context::RedisConfig;
use crate::limits::ATOMIC_REMOVALS_MAX;

/// The largest atomic removal, and the smallest one in steps.
const AROUND_THE_LIMIT: [usize; 2] = [ATOMIC_REMOVALS_MAX, ATOMIC_REMOVALS_MAX + 1];
/// With the small budget, the other set's index displaces that of [`Board::MEDIUM_NAMES`].
const COMPETING_CASES: [Uses; 2] = [Uses::SameKey, Uses::OtherSet(Board { key: "w", ..Board::MEDIUM_NAMES })];
const NO_MEMORY: &str = "-OOM the command needs more memory than the data leaves, and nothing was changed";

/// A command whose last arguments are the numbers below `count`, padded like [`Board::SHORT_NAMES`].
fn listing(first_words: &[&str], count: usize) -> Vec<u8> {
    let first_words = first_words.iter().map(ToString::to_string);
    request(&first_words.chain((0..count).map(|number| Board::SHORT_NAMES.name(number))).collect::<Vec<_>>())
}

async fn drop_indexes(server: &Server) {
    server.node.handle().query(|member, _| member.limit_indexes(0)).await.unwrap();
}

/// Three nodes in this mode. The first is the primary, if there is one.
async fn start_cluster(network: &Network, mode: PrimaryMode) -> Vec<Server> {
    let configure = |config: &mut Config| {
        config.primary_mode = mode;
        set_budget(config, LARGE_BUDGET_MIB, Policy::NoEviction);
    };
    let mut servers = Vec::new();
    for number in 1..=3 {
        servers.push(Server::start_in(network, number, RedisConfig::default(), 256 << 20, configure).await);
        sleep(Duration::from_secs(5)).await;
    }
    assert_eq!(servers[0].node.handle().counts().is_primary(), mode == PrimaryMode::Majority);
    servers
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Index {
    Built,
    Missing,
}

/// Checks the limit for a command that `removal` returns for a number of members.
async fn check_range_limit(board: Board, index: Index, removal: impl Fn(usize) -> String) {
    for uses in CASES {
        let (server, mut scene) = Scene::start_with(LARGE_BUDGET_MIB, board, uses).await;
        for count in AROUND_THE_LIMIT {
            match index {
                Index::Built => scene.job.expect("ZRANGE z 0 0 => *1 000000").await,
                Index::Missing => drop_indexes(&server).await,
            }

            let outcome = scene.run(&removal(count)).await;

            assert_eq!(outcome.removed(), count);
            assert_eq!(outcome.was_atomic(), count <= ATOMIC_REMOVALS_MAX, "{count} members, index {index:?}");
            if count == ATOMIC_REMOVALS_MAX {
                board.add(&mut scene.job, 0..count).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_range_of_scores_is_atomic_up_to_the_limit() {
    for index in [Index::Built, Index::Missing] {
        check_range_limit(Board::SHORT_NAMES, index, |count| format!("ZREMRANGEBYSCORE z -inf ({count}")).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn ranges_of_ranks_and_names_are_atomic_up_to_the_limit() {
    let board = Board { has_equal_scores: true, ..Board::SHORT_NAMES };

    check_range_limit(board, Index::Missing, |count| format!("ZREMRANGEBYRANK z 0 {}", count - 1)).await;
    check_range_limit(board, Index::Missing, |count| format!("ZREMRANGEBYLEX z - ({}", board.name(count))).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_whole_set_without_an_index_is_emptied_atomically_up_to_the_limit() {
    for uses in CASES {
        let (server, mut scene) = Scene::start(LARGE_BUDGET_MIB, uses).await;
        for count in AROUND_THE_LIMIT {
            Board::SHORT_NAMES.add(&mut scene.job, 0..count).await;
            drop_indexes(&server).await;

            let outcome = scene.run("ZREMRANGEBYRANK z 0 -1").await;

            assert_eq!(outcome.removed(), count);
            assert_eq!(outcome.was_atomic(), count <= ATOMIC_REMOVALS_MAX, "{count} members");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_of_keys_or_members_is_atomic_up_to_the_limit() {
    for uses in CASES {
        let (_server, mut scene) = Scene::start(LARGE_BUDGET_MIB, uses).await;
        for count in AROUND_THE_LIMIT {
            // Only the first and the last of the listed names exist.
            let first = Board::SHORT_NAMES.name(0);
            let last = Board::SHORT_NAMES.name(count - 1);
            let writes = format!("DEL s => :...\nSADD s {first} {last} kept => :3\nMSET {first} v {last} v => +OK");
            scene.job.expect(&writes).await;

            for (first_words, counting) in [(&["SREM", "s"][..], "SCARD s"), (&["DEL"], "DBSIZE")] {
                scene.count = counting.into();
                let outcome = scene.send_and_finish(listing(first_words, count)).await;

                assert_eq!(outcome.removed(), 2);
                assert_eq!(outcome.was_atomic(), count <= ATOMIC_REMOVALS_MAX, "{first_words:?} with {count} names");
            }

            let wrong_type = scene.send_and_finish(listing(&["HDEL", "s"], count)).await;
            assert!(wrong_type.reply.starts_with("-WRONGTYPE"), "{wrong_type:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_list_in_steps_applies_to_the_selected_database() {
    for uses in CASES {
        let (_server, mut scene) = Scene::start(LARGE_BUDGET_MIB, uses).await;
        scene.other.expect("SADD s 000000 => :1\nSET 000000 v => +OK").await;
        scene.job.expect("SELECT 1 => +OK\nSADD s 000000 000001 => :2\nMSET 000000 v 000001 v => +OK").await;

        for first_words in [&["SREM", "s"][..], &["DEL"]] {
            assert_eq!(scene.send_and_finish(listing(first_words, MEMBERS)).await.removed(), 2);
        }

        scene.other.expect("EXISTS s 000000 => :2").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_is_atomic_up_to_the_size_limit_of_a_transaction() {
    // Each member counts with its key, so the limit of 64 MiB lies between these two.
    let key = "k".repeat(16_000);
    let (fitting, exceeding) = (4_100, 4_200);

    for uses in CASES {
        let (_server, mut scene) = Scene::start(4 * LARGE_BUDGET_MIB, uses).await;
        scene.count = format!("SCARD {key}");
        for members in [fitting, exceeding] {
            for numbers in [0..members / 2, members / 2..members] {
                let mut words = vec!["SADD".to_owned(), key.clone()];
                words.extend(numbers.map(|number| Board::SHORT_NAMES.name(number)));
                scene.job.send(request(&words)).await;
                assert_eq!(scene.job.reply().await, format!(":{}", members / 2));
            }

            let outcome = scene.send_and_finish(listing(&["SREM", &key], members)).await;

            assert_eq!(outcome.removed(), members);
            assert_eq!(outcome.was_atomic(), members == fitting, "{members} members");
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_few_long_members_are_removed_in_steps_only_if_they_do_not_fit() {
    /// The precision with which the test finds the limit, in members.
    const MARGIN: usize = 25;
    let board = Board { name_bytes: 10_000, has_equal_scores: true, ..Board::SHORT_NAMES };
    let members = 700;
    let by_rank = |count: usize| format!("ZREMRANGEBYRANK z 10 {}", 9 + count);
    let by_name = |count: usize| format!("ZREMRANGEBYLEX z ({} [{}", board.name(9), board.name(9 + count));

    for uses in CASES {
        // Removed members occupy memory for a while, so each removal gets a new node.
        let start = async || {
            let (server, mut scene) = Scene::start(SMALL_BUDGET_MIB, uses).await;
            board.add(&mut scene.job, 0..members).await;
            (server, scene)
        };

        // A transaction cannot take steps, so it shows how many members fit.
        let (_server, mut scene) = start().await;
        let mut fitting = members - 2 * MARGIN;
        loop {
            scene.job.expect(&format!("MULTI => +OK\n{} => +QUEUED", by_rank(fitting))).await;
            if !scene.run("EXEC").await.reply.starts_with(NO_MEMORY) {
                break;
            }
            fitting -= MARGIN;
        }

        let exceeding = fitting + MARGIN;
        for (removal, count) in
            [(by_rank(fitting), fitting), (by_rank(exceeding), exceeding), (by_name(exceeding), exceeding)]
        {
            let (_server, mut scene) = start().await;

            let outcome = scene.run(&removal).await;

            assert_eq!(outcome.removed(), count);
            assert_eq!(outcome.was_atomic(), count == fitting, "{count} members, of which {fitting} fit");
            board.expect_gap(&mut scene.job, 10..10 + count).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_trim_ends_although_another_set_competes_for_the_memory_of_its_index() {
    for uses in COMPETING_CASES {
        let (server, mut scene) = Scene::start_with(SMALL_BUDGET_MIB, Board::MEDIUM_NAMES, uses).await;
        drop_indexes(&server).await;

        let outcome = scene.run("ZREMRANGEBYSCORE z -inf 9").await;

        assert_eq!(outcome.removed(), 10);
        assert!(outcome.rounds <= 5, "the removal should not yield: {outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_small_trims_without_an_index_remove_different_members() {
    for uses in CASES {
        let (server, mut scene) = Scene::start_with(SMALL_BUDGET_MIB, Board::LONG_NAMES, uses).await;
        let mut rival = server.connect();

        rival.send("ZREMRANGEBYRANK z 0 0\r\n").await;
        let outcome = scene.run("ZREMRANGEBYRANK z 0 0").await;

        assert_eq!(outcome.removed(), 1);
        assert_eq!(rival.reply().await, ":1");
        assert_eq!(ask_count(&mut rival, "ZCARD z").await, MEMBERS - 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_removal_drops_indexes_before_it_gives_up_being_atomic() {
    let half = 15_000;
    for uses in COMPETING_CASES {
        let (server, mut scene) = Scene::start(SMALL_BUDGET_MIB, uses).await;
        Board::MEDIUM_NAMES.add(&mut scene.job, 0..2 * half).await;
        scene.job.expect("ZCOUNT z 0 9 => :10").await;
        scene.run("PING").await;
        let mut rival = server.connect();
        let removal = format!("ZREMRANGEBYRANK z 0 {}", half - 1);

        rival.send(format!("{removal}\r\n")).await;
        let outcome = scene.run(&removal).await;

        assert_eq!(outcome.removed(), half);
        assert_eq!(rival.reply().await, format!(":{half}"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_removal_starts_without_building_an_index() {
    for uses in CASES {
        let (server, mut scene) = Scene::start_with(LARGE_BUDGET_MIB, Board::SHORT_NAMES, uses).await;
        drop_indexes(&server).await;
        scene.run("PING").await;
        let other_bytes = index_bytes(&server).await;

        scene.begin("ZREMRANGEBYSCORE z 1000 +inf\r\n").await;

        // A complete index takes 40 bytes per member. A part of it may have been built in the background.
        let built_bytes = index_bytes(&server).await - other_bytes;
        assert!(built_bytes < 40 * MEMBERS / 2, "{built_bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_stays_atomic_above_the_limit() {
    for uses in CASES {
        let (_server, mut scene) = Scene::start_with(LARGE_BUDGET_MIB, Board::SHORT_NAMES, uses).await;
        scene.job.expect("MULTI => +OK\nZREMRANGEBYSCORE z 1000 +inf => +QUEUED").await;

        let outcome = scene.run("EXEC").await;

        assert_eq!(outcome.reply, format!("*1 :{}", MEMBERS - 1_000));
        assert!(outcome.was_atomic());
    }
}

#[tokio::test(start_paused = true)]
async fn members_that_leave_the_range_between_steps_are_kept() {
    for uses in CASES {
        for removal in ["ZREMRANGEBYSCORE z -inf (67000", "ZREMRANGEBYRANK z 0 -1001"] {
            let board = Board::SHORT_NAMES;
            let (_server, mut scene) = Scene::start_with(LARGE_BUDGET_MIB, board, uses).await;
            let halfway = scene.begin(format!("{removal}\r\nPING\r\n")).await;
            assert!(halfway > MEMBERS - 5_000, "{removal}: one step has left {halfway} members");

            // Most of these are already selected for removal. `XX` skips the few that are gone.
            let renewals: String = (0..1_000).map(|number| format!(" 1e9 {}", board.name(number))).collect();
            let renewed = ask_count(&mut scene.other, &format!("ZADD z XX CH{renewals}")).await;
            scene.other.expect("ZADD z 1e9 new => :1").await;

            assert!(renewed > 500, "{removal}: {renewed}");
            assert_eq!(scene.finish().await.removed(), 67_000 - renewed);
            assert_eq!(scene.job.reply().await, "+PONG");
            assert_eq!(ask_count(&mut scene.other, "ZCOUNT z -inf (67000").await, 0);
            assert_eq!(ask_count(&mut scene.other, "ZCARD z").await, 1_000 + renewed + 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_does_not_continue_in_a_set_that_replaces_its_own() {
    let board = Board::SHORT_NAMES;
    let inline = |removal: &str| format!("{removal}\r\n").into_bytes();
    let removals = [
        inline("ZREMRANGEBYRANK z 0 -1001"),
        inline("ZREMRANGEBYSCORE z -inf +inf"),
        inline("ZREMRANGEBYLEX z - +"),
        listing(&["ZREM", "z"], MEMBERS),
    ];

    for uses in CASES {
        let (_server, mut scene) = Scene::start(LARGE_BUDGET_MIB, uses).await;
        for removal in &removals {
            // The replacement is the older set, and has members that the removal has not reached.
            Board { key: "next", ..board }.add(&mut scene.other, 50_000..51_000).await;
            board.add(&mut scene.job, 0..MEMBERS).await;
            scene.begin(removal).await;

            scene.other.expect("RENAME next z => +OK").await;

            assert!(scene.finish().await.removed() < MEMBERS / 2);
            scene.other.expect("ZCARD z => :1000\nDEL z => :1").await;
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_removal_covers_a_set_that_two_nodes_have_created_concurrently() {
    for uses in CASES {
        let network = Network::default();
        let servers = start_cluster(&network, PrimaryMode::Off).await;
        let mut scene = Scene::on(&servers[2], uses).await;
        sleep(Duration::from_secs(5)).await;

        // The clock of `n1` is ahead. The later creation has one member, which it loses before the removal ends.
        network.cut_off(key_of("n3"));
        Board::SHORT_NAMES.add(&mut scene.job, 1..MEMBERS).await;
        sleep(Duration::from_secs(1)).await;
        Board::SHORT_NAMES.add(&mut servers[0].connect(), 0..1).await;
        network.heal_all();
        sleep(Duration::from_secs(30)).await;
        scene.job.expect(&format!("ZCOUNT z -inf +inf => :{MEMBERS}")).await;

        assert_eq!(scene.run("ZREMRANGEBYSCORE z -inf +inf").await.removed(), MEMBERS);
    }
}

#[tokio::test(start_paused = true)]
async fn the_statistics_count_a_removal_once_with_the_time_of_all_its_steps() {
    for uses in CASES {
        let (server, mut scene) = Scene::start_with(LARGE_BUDGET_MIB, Board::SHORT_NAMES, uses).await;

        assert!(!scene.run("ZREMRANGEBYSCORE z 1000 +inf").await.was_atomic());

        // The last step only replies. No machine removes this many members within the slow log's 10 ms.
        let stats = &server.shared.stats;
        let slow = stats.slow();
        let logged: Vec<_> = slow.iter().filter(|entry| entry.arguments[0] == b"ZREMRANGEBYSCORE").collect();
        let counted = stats.commands.iter().find(|command| command.name == "zremrangebyscore").unwrap();
        assert_eq!((logged.len(), counted.calls.get()), (1, 1));
        assert_eq!(logged[0].duration, Duration::from_nanos(counted.nanos.get()));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn an_overdue_cleanup_succeeds_although_neither_the_index_nor_the_removal_fits() {
    for uses in CASES {
        let board = Board::LONG_NAMES;
        let (_server, mut scene) = Scene::start_with(SMALL_BUDGET_MIB, board, uses).await;

        // Steps would take this range in several parts.
        let small = scene.run("ZREMRANGEBYSCORE z (99 1599").await;
        assert!(small.removed() == 1_500 && small.was_atomic(), "{small:?}");
        board.expect_gap(&mut scene.job, 100..1_600).await;

        let large = scene.run("ZREMRANGEBYSCORE z -inf (60000").await;
        assert!(large.removed() == 58_500 && !large.was_atomic(), "{large:?}");
        scene.job.expect("ZCARD z => :8000").await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn ranks_are_exact_without_an_index() {
    for uses in CASES {
        let board = Board::LONG_NAMES;
        let (_server, mut scene) = Scene::start_with(SMALL_BUDGET_MIB, board, uses).await;

        for empty in ["68000 -1", "0 -68001", "30001 30000", "-5 -6"] {
            assert_eq!(scene.run(&format!("ZREMRANGEBYRANK z {empty}")).await.removed(), 0);
        }

        // Each gap is filled again, so that a member's rank is its number. The last one is searched in steps.
        let gaps = [
            ("1 1", 1..2),
            ("40000 40009", 40_000..40_010),
            ("-12 -2", MEMBERS - 12..MEMBERS - 1),
            ("1000 -1001", 1_000..MEMBERS - 1_000),
        ];
        for (ranks, gap) in gaps {
            assert_eq!(scene.run(&format!("ZREMRANGEBYRANK z {ranks}")).await.removed(), gap.len());
            board.expect_gap(&mut scene.job, gap.clone()).await;
            board.add(&mut scene.job, gap).await;
        }

        // These ranges extend beyond the set.
        for (ranks, removed) in [("67990 99999", 10), ("-99999 9", 10), ("-99999 -1001", 66_980)] {
            assert_eq!(scene.run(&format!("ZREMRANGEBYRANK z {ranks}")).await.removed(), removed);
        }
        scene.job.expect("ZCOUNT z 66990 67989 => :1000").await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn two_concurrent_large_trims_without_an_index_keep_the_highest_members() {
    for uses in CASES {
        let (server, mut scene) = Scene::start_with(SMALL_BUDGET_MIB, Board::LONG_NAMES, uses).await;
        let mut rival = server.connect();
        scene.begin("ZREMRANGEBYRANK z 0 -1001\r\n").await;

        rival.send("ZREMRANGEBYRANK z 0 -1001\r\n").await;

        let removed = scene.finish().await.removed();
        assert_eq!(rival.reply().await, format!(":{}", 67_000 - removed));
        scene.job.expect("ZCARD z => :1000\nZCOUNT z 67000 +inf => :1000").await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_primary_confirms_other_writes_during_a_removal_and_its_successor_finishes_it() {
    for uses in CASES {
        let network = Network::default();
        let servers = start_cluster(&network, PrimaryMode::Majority).await;
        let mut scene = Scene::on(&servers[0], uses).await;
        Board::SHORT_NAMES.add(&mut scene.job, 0..MEMBERS).await;
        let removal = "ZREMRANGEBYSCORE z -inf (67000";

        scene.begin(format!("{removal}\r\n")).await;
        scene.other.expect("SET flag on => +OK").await;
        let left = ask_count(&mut scene.other, "ZCARD z").await;
        assert!(left > MEMBERS / 2, "the write should not wait for the removal");

        network.kill(key_of("n1"));
        sleep(Duration::from_secs(15)).await;

        let successor = servers[1..].iter().find(|server| server.node.handle().counts().is_primary()).unwrap();
        scene.job = successor.connect();
        scene.other = successor.connect();
        let left = ask_count(&mut scene.job, "ZCARD z").await;
        assert!((MEMBERS / 2..MEMBERS).contains(&left), "{left}");
        assert_eq!(scene.run(removal).await.removed(), left - 1_000);
        scene.job.expect("GET flag => on\nZCARD z => :1000").await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_primary_with_followers_runs_a_transaction_that_removes_several_times_the_limit() {
    const REMOVALS: usize = 4;
    /// On its own, each removal would run in steps.
    const EACH: usize = ATOMIC_REMOVALS_MAX + 1;
    const KEPT: usize = 1_000;

    for uses in CASES {
        let servers = start_cluster(&Network::default(), PrimaryMode::Majority).await;
        let mut scene = Scene::on(&servers[0], uses).await;
        Board::SHORT_NAMES.add(&mut scene.job, 0..REMOVALS * EACH + KEPT).await;
        scene.job.expect("MULTI => +OK").await;
        for removal in 1..=REMOVALS {
            scene.job.expect(&format!("ZREMRANGEBYSCORE z -inf ({} => +QUEUED", removal * EACH)).await;
        }

        let outcome = scene.run("EXEC").await;

        assert_eq!(outcome.reply, format!("*{REMOVALS}{}", format!(" :{EACH}").repeat(REMOVALS)));
        assert!(outcome.was_atomic(), "{outcome:?}");

        sleep(Duration::from_secs(5)).await;
        assert!(servers[0].node.handle().counts().is_primary(), "the removal should not end the term");
        for server in &servers {
            // A follower executes no commands, so this reads its replica.
            let stored =
                server.node.handle().read(|member, now| member.keys(now).get(&Key::new(0, b"z")).map(|set| set.len()));
            assert_eq!(stored.await, Ok(Some(KEPT)));
        }
    }
}
