//! A node that is behind does not harm the others.

use rumormill_core::ServiceApi as _;

use super::*;

const USERS: usize = 40;

/// Creates a session for each user, alternately as a string and as a hash.
fn log_in(sim: &mut Sim, at: usize, ttl_ms: u64) {
    for user in 0..USERS {
        let login = if user % 2 == 0 { format!("set u{user} x") } else { format!("hset u{user} f x") };
        sim.send(at, &format!("{login} & expire u{user} {ttl_ms}"));
    }
}

/// Runs the command once per user, with the session's key in place of `USER`.
fn for_each_user(sim: &mut Sim, at: usize, command: &str) {
    for user in 0..USERS {
        sim.send(at, &command.replace("USER", &format!("u{user}")));
    }
    sim.run_for_ms(100);
}

/// Runs the command `count` times, with another key in place of `PAGE` each time.
fn fill(sim: &mut Sim, at: usize, count: usize, command: &str) {
    for page in 0..count {
        sim.send(at, &command.replace("PAGE", &format!("p{page}")));
        sim.run_for_ms(3);
    }
}

/// How many sessions a node shows.
fn sessions(sim: &Sim, at: usize) -> usize {
    (0..USERS).filter(|user| sim.show(at, &format!("u{user}")) != "-").count()
}

/// The last node is down. It stores sessions that have expired there, and has no space for the others' new keys.
fn after_maintenance(strategy: Strategy, nodes: usize) -> Sim {
    let mut options = options(strategy, 300);
    options.config.max_message_bytes = min_message_bytes(&options) + 500;
    let links = Links { delay: Delay::Uniform { least_us: 5_000, most_us: 10_000 }, ..LAN };
    let mut sim = Sim::start(Setup { nodes: vec![options; nodes], links, form: Form::Compact, ..Setup::default() });
    sim.warm_up();

    log_in(&mut sim, 0, 5_000);
    fill(&mut sim, 0, 190, "set old-PAGE x 5000");
    sim.run_for_ms(2_000);

    sim.crash(nodes - 1);
    sim.run_for_ms(500);
    for_each_user(&mut sim, 0, "expire USER 1000000");
    sim.run_for_ms(10_000);

    fill(&mut sim, 0, 190, "set PAGE x");
    for_each_user(&mut sim, 0, "expire USER 1000000");
    sim
}

#[test]
fn a_returning_node_is_ready_only_with_its_evicted_sessions() {
    for (strategy, nodes) in each_strategy_with([3, 5]) {
        let mut sim = after_maintenance(strategy, nodes);
        let last = nodes - 1;

        sim.restart(last);
        sim.run_until_true(30_000, "the node is ready", |sim| (0..last).any(|peer| sim.is_ready(last, peer)));

        assert_eq!(sessions(&sim, last), USERS, "{strategy:?}: {}", sim.summary());
        assert!(sim.member(last).deletion_stats().restored > 0, "evicted entries should have been restored");

        sim.run_for_ms(60_000);
        assert!((0..nodes).all(|at| (sessions(&sim, at), holes(&sim, at)) == (USERS, 0)), "{}", sim.summary());
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn sessions_survive_a_kill_at_any_moment_of_the_catch_up() {
    for (after_ms, checkpoints) in (100..1_700).step_by(200).flat_map(|ms| [(ms, false), (ms + 100, true)]) {
        let mut sim = after_maintenance(Strategy::Relay, 3);
        sim.restart(2);
        sim.run_for_ms(after_ms);
        if checkpoints {
            sim.compact_log(2);
            sim.run_for_ms(20);
        }

        sim.restart(2);
        sim.run_for_ms(60_000);

        assert!((0..3).all(|at| sessions(&sim, at) == USERS), "{after_ms} ms: {}", sim.summary());
    }
}

/// Node 2 is partitioned, and has evicted ten sets of 100 members with scattered dots that node 0 has renewed.
fn after_evicting_sets(max_hole_bytes: Option<usize>) -> Sim {
    let mut options = options(Strategy::Relay, 100);
    options.packed_sizes = true;
    options.limits = options.limits.map(|limits| Limits { store_text_bytes: 1 << 16, ..limits });
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], form: Form::Compact, ..Setup::default() });
    sim.warm_up();

    for member in 0..1_000 {
        sim.send(0, &format!("sadd u{} m{member}; sadd permanent m{member}", member % 10));
        sim.run_for_ms(1);
    }

    for_each_user(&mut sim, 0, "expire USER 3000");
    sim.run_for_ms(1_000);
    sim.partition(&[2]);
    for_each_user(&mut sim, 0, "expire USER 1000000");
    if let Some(max_bytes) = max_hole_bytes {
        sim.with_member(2, |member, _| member.limit_holes(max_bytes));
    }

    sim.run_for_ms(10_000);
    fill(&mut sim, 2, 99, "set PAGE x 2000");
    assert_eq!(sim.member(2).store().map.hidden(), 0);
    sim
}

#[test]
fn the_members_of_an_evicted_key_take_no_records_of_their_own() {
    let sim = after_evicting_sets(None);

    // One record for each of the ten keys, and at most one more per 32 members.
    assert!((10..=10 + 1_000 / 32).contains(&holes(&sim, 2)), "{}", sim.summary());
    assert_eq!(sim.member(2).deletion_stats().hole_overflows, 0);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn overflowed_holes_are_repaired_also_after_a_restart() {
    for (restarts, checkpoints) in [(false, false), (true, false), (true, true)] {
        let mut sim = after_evicting_sets(Some(0));
        assert!(sim.member(2).deletion_stats().hole_overflows > 0);
        let expected = sim.snapshot(0);

        if checkpoints {
            sim.compact_log(2);
        }
        sim.run_for_ms(3_000);
        if restarts {
            sim.restart(2);
        }

        sim.heal();
        sim.run_for_ms(60_000);

        assert!((0..3).all(|at| sim.snapshot(at) == expected && holes(&sim, at) == 0), "{}", sim.summary());
    }
}

/// About every second response arrives just after the first timeout, and one such response prevents a verdict.
#[test]
fn holes_that_no_member_knows_close_on_many_slow_links() {
    const NODES: usize = 25;
    let mut options = options(Strategy::Rumor, 10);
    options.limits = options.limits.map(|limits| Limits { nodes: NODES, rows: 4 * NODES, ..limits });
    let mut sim = Sim::start(Setup { nodes: vec![options; NODES], form: Form::Compact, ..Setup::default() });
    sim.warm_up();

    // A member is down when the session expires, so the others evict it without a confirmation.
    sim.send(0, "set session x 5000");
    sim.run_for_ms(3_000);
    sim.crash(1);
    sim.run_for_ms(30_000);
    fill(&mut sim, 0, 10, "set PAGE x");
    sim.run_for_ms(30_000);
    assert!((2..NODES).all(|at| holes(&sim, at) > 0), "{}", sim.summary());

    sim.links_mut().delay = Delay::Uniform { least_us: 1_200_000, most_us: 1_900_000 };
    sim.restore(1, empty_disk(1));
    sim.fall_silent(600_000);

    assert!((0..NODES).all(|at| holes(&sim, at) == 0), "{}", sim.summary());
}

#[test]
fn an_inquiry_ends_if_its_holes_close_before_the_response() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 200);

        // n2 evicts the expired sessions during a partition, which leaves a hole for each.
        for_each_user(&mut sim, 0, "set USER x 3000");
        sim.run_for_ms(1_000);
        sim.partition(&[2]);
        sim.run_for_ms(10_000);
        fill(&mut sim, 2, 200, "set PAGE x 2000");

        sim.heal();
        let check_ins = |sim: &Sim| sim.member(2).deletion_stats().check_ins;
        let before = check_ins(&sim);
        let deadline_us = sim.now_us() + 30_000_000;
        while check_ins(&sim) == before {
            assert!(sim.step(deadline_us).is_some(), "no check-in completes: {}", sim.summary());
        }

        // The first request of the inquiry is lost.
        sim.partition(&[2]);
        assert!(holes(&sim, 2) >= USERS as u64);
        for_each_user(&mut sim, 2, "del USER");
        assert_eq!(holes(&sim, 2), 0);

        sim.heal();
        sim.run_until_true(3_000, "the next check-in completes", |sim| check_ins(sim) > before + 1);
    }
}

/// Gives node 1 a hole beyond a gap, in the row of an earlier epoch of node 0. No digest names such a row.
fn receive_hole_beyond_gap(sim: &mut Sim, epoch: u64) {
    let row = format!("n0@{epoch}");
    let body = serde_json::json!({
        "type": "gossip",
        "inc": [sim.member(0).incarnation(), 2, 0],
        "digest": {&row: 7},
        "data": [[row, 6, ["!", 3, 0], [1]]],
    });
    let line = serde_json::json!({"src": "n0", "dest": "n1", "body": body});
    sim.deliver(1, line.to_string().as_bytes()).unwrap();
}

#[test]
fn holes_close_in_rows_that_no_member_knows() {
    for (strategy, form) in each_strategy_with(Form::ALL) {
        let mut sim = Sim::start(Setup { nodes: vec![options(strategy, 200); 3], form, ..Setup::default() });
        sim.warm_up();

        // The partition keeps node 1 from forwarding the skips.
        sim.partition(&[1]);
        receive_hole_beyond_gap(&mut sim, 5);
        receive_hole_beyond_gap(&mut sim, 6);
        sim.run_for_ms(60_000);
        assert_eq!(holes(&sim, 1), 2);

        sim.heal();
        sim.fall_silent(600_000);

        assert_eq!(sim.member(2).replica().causality.find_row("n0@6"), None);
        assert_eq!(holes(&sim, 1), 0, "{}", sim.summary());
    }
}

#[test]
fn a_logout_of_an_evicted_session_outlasts_tombstone_and_restart() {
    for logs_out in [false, true] {
        let mut sim = Sim::three(Strategy::Relay, 200);
        log_in(&mut sim, 0, 3_000);
        sim.run_for_ms(1_000);

        // Only n0 renews the sessions. They expire on n2, whose full store evicts them.
        sim.partition(&[2]);
        for_each_user(&mut sim, 0, "expire USER 1000000");
        sim.run_for_ms(10_000);
        fill(&mut sim, 2, 200, "set PAGE x 2000");
        assert!(holes(&sim, 2) >= USERS as u64);

        if logs_out {
            for_each_user(&mut sim, 2, "del USER");
        }
        sim.run_for_ms(10_000);
        // These deletions evict all earlier tombstones.
        fill(&mut sim, 2, 600, "del gone-PAGE");

        sim.restart(2);
        sim.heal();
        sim.run_for_ms(20_000);

        assert_eq!([0, 1, 2].map(|at| sessions(&sim, at)), [if logs_out { 0 } else { USERS }; 3]);
    }
}

#[test]
fn partitioned_updates_survive_the_local_expiry_of_their_key() {
    for strategy in Strategy::ALL {
        let mut sim =
            Sim::start(Setup { nodes: vec![options(strategy, 200); 4], form: Form::Compact, ..Setup::default() });
        sim.warm_up();

        sim.send(0, "hset h f old & expire h 4000; set n 1 4000; set brief x 1");
        log_in(&mut sim, 0, 5_000);
        sim.run_for_ms(3_000);

        // One side renews the keys, and the other updates them before they expire there.
        sim.partition(&[2, 3]);
        sim.send(0, "expire h 1000000; expire n 1000000");
        sim.send(2, "hset h f new g new; incr n 1");
        sim.run_for_ms(10_000);
        fill(&mut sim, 3, 180, "set PAGE x 2000");
        sim.run_for_ms(10_000);
        assert!(holes(&sim, 3) > 0, "the full store should have left holes on n3: {}", sim.summary());

        sim.heal();
        sim.run_for_ms(20_000);

        sim.assert_shown("h", "{f=new,g=new} expires", "");
        sim.assert_shown("n", "2 expires", "");
        assert!((0..4).all(|at| sim.member(at).store().map.hidden() == 0), "{}", sim.summary());
    }
}

#[test]
fn a_renewal_survives_on_a_node_that_got_the_session_through_a_third_one() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 1_000);
        sim.cuts_mut().add(0, 2);
        sim.cuts_mut().add(2, 0);
        for _ in 0..10 {
            sim.send(0, "set churn x 100");
            sim.send(2, "incr busy 1");
            sim.run_for_ms(1_000);
        }

        sim.send(0, "set s x 8000");
        sim.run_until_true(7_000, "the session arrives", |sim| sim.show(2, "s") != "-");

        sim.partition(&[2]);
        assert_eq!(sim.send(2, "expire s 1000000"), "true");
        sim.run_for_ms(30_000);

        sim.heal();
        sim.run_for_ms(60_000);
        sim.assert_shown("s", "x expires", "");
    }
}

#[test]
fn a_value_survives_if_its_successor_is_lost_during_a_catch_up() {
    let mut options = options(Strategy::Relay, 1_000);
    options.config.max_message_bytes = min_message_bytes(&options);
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], form: Form::Compact, ..Setup::default() });
    sim.warm_up();

    // Only n0 and n1 store the first value.
    sim.crash(2);
    sim.send(0, "set name ada; set brief x 50");
    sim.run_for_ms(10_000);
    sim.send(0, "set later x 50");
    sim.run_for_ms(15_000);

    // Only n0 has the successor, which follows 500 other writes.
    sim.crash(1);
    fill(&mut sim, 0, 500, "set PAGE x");
    sim.send(0, "set name bob; del floor");
    sim.run_for_ms(100);

    sim.restart(2);
    while sim.show(2, "p0") == "-" {
        sim.step(u64::MAX);
    }

    // n0 crashes after the first message of the transfer, in which it has skipped the superseded value.
    sim.crash(0);
    sim.run_for_ms(1_000);
    assert_eq!(sim.show(2, "name"), "-");
    assert!(holes(&sim, 2) > 0);

    for at in 1..3 {
        sim.restart(at);
    }
    sim.run_for_ms(60_000);
    assert_eq!([1, 2].map(|at| sim.show(at, "name")), ["ada"; 2]);
}

#[test]
fn a_repair_fetches_what_a_relayed_partial_transfer_has_skipped() {
    for restarts in [false, true] {
        let mut options = options(Strategy::Relay, 1_000);
        options.config.max_message_bytes = min_message_bytes(&options);
        let mut sim = Sim::start(Setup { nodes: vec![options; 4], form: Form::Compact, ..Setup::default() });
        sim.warm_up();

        sim.send(0, "set lock first");
        sim.run_for_ms(3_000);
        for at in [2, 3] {
            sim.crash(at);
        }
        sim.send(0, "set name ada; del lock");
        sim.run_for_ms(8_000);
        sim.crash(1);
        fill(&mut sim, 0, 500, "set PAGE x");
        sim.send(0, "set name bob; set lock second");
        sim.run_for_ms(100);

        sim.restart(2);
        while sim.show(2, "p0") == "-" {
            sim.step(u64::MAX);
        }

        sim.crash(0);
        sim.restart(3);
        sim.run_for_ms(20_000);
        assert!(sim.member(3).received_holes() > 0);

        sim.crash(2);
        sim.restart(1);
        if restarts {
            sim.restart(3);
        }

        let holder = sim.member(1).me();
        let mut starts = true;
        sim.run_until_true(30_000, "the repair ends", |sim| {
            sim.send(1, "incr busy 1");
            let is_done = sim.with_member(3, |member, now| member.repair_from(now, holder, starts));
            starts = false;
            is_done
        });

        assert_eq!(["name", "lock"].map(|key| sim.show(3, key)), ["ada", "-"]);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn holes_do_not_accumulate_while_a_member_is_down() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::three(strategy, 400);
        fill(&mut sim, 0, 380, "set flag-PAGE x");
        sim.crash(2);

        // The peak number of holes in the first and the second half of the run.
        let mut peaks = [0; 2];
        for page in 0..3_000 {
            sim.send(page % 2, &format!("set p{page} x 100"));
            sim.run_for_ms(40);
            peaks[page / 1_500] = holes(&sim, 0).max(peaks[page / 1_500]);
        }

        assert!(peaks[0] > 0 && peaks[1] <= peaks[0] + 10 && peaks[1] < 300, "{strategy:?}: {peaks:?}");
    }
}

#[test]
fn a_budget_evicts_tombstones_before_expired_sessions() {
    let mut sim = Sim::three(Strategy::Relay, 10_000);
    let budget = StoreBudget { bytes: 100_000, headroom: 0, entry_bytes: 320, key_copies: 1, value_copies: 1 };
    sim.budget = Some(budget);
    sim.restart(2);

    log_in(&mut sim, 0, 2_000);
    sim.run_for_ms(1_000);
    sim.partition(&[2]);
    sim.run_for_ms(10_000);

    fill(&mut sim, 2, 1_000, "del PAGE");
    assert!(sim.member(2).deletion_stats().evicted > 0);
    assert_eq!(holes(&sim, 2), 0);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_transaction_arrives_whole_if_it_fits_into_a_message() {
    #[derive(Clone, Copy)]
    struct Size {
        spare_message_bytes: usize,
        keys: usize,
        value_bytes: usize,
    }
    const SIZES: [Size; 3] = [
        Size { spare_message_bytes: 1_000, keys: 7, value_bytes: 1 },
        Size { spare_message_bytes: 12_000, keys: 7, value_bytes: 90 },
        Size { spare_message_bytes: 50_000, keys: 170, value_bytes: 90 },
    ];

    for (strategy, Size { spare_message_bytes, keys, value_bytes }) in each_strategy_with(SIZES) {
        let mut options = options(strategy, 600 * keys);
        options.config.max_message_bytes = min_message_bytes(&options) + spare_message_bytes;
        // A receiver that has missed an earlier message accepts only a part of the next, so these links keep the order.
        let links = Links { delay: Delay::Constant(2_000), ..LAN };
        let mut sim = Sim::start(Setup { nodes: vec![options; 2], links, form: Form::Compact, ..Setup::default() });
        sim.warm_up();

        sim.partition(&[0]);
        let lines: Vec<_> = (0..keys).map(|key| format!("set PAGE-{key} {}", "x".repeat(value_bytes))).collect();
        fill(&mut sim, 0, 100, &lines.join("&"));

        sim.heal();
        let mut counts = std::collections::BTreeSet::new();
        while counts.last() != Some(&(100 * keys)) {
            sim.step(u64::MAX);
            counts.insert(sim.member(1).store().map.len());
        }

        assert!(counts.len() > 5 && counts.iter().all(|count| count % keys == 0), "{strategy:?}: {counts:?}");
    }
}

#[test]
fn a_node_that_restarts_into_a_busy_cache_refuses_no_entry() {
    const LIVE: usize = 300;
    let mut options = options(Strategy::Relay, 1_000);
    options.fast_transfers = true;
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], form: Form::Compact, ..Setup::default() });
    sim.warm_up();

    let mut pages = 0_usize..;
    let mut write = |sim: &mut Sim| {
        let page = pages.next().unwrap();
        if let Some(evicted) = page.checked_sub(LIVE) {
            sim.send(0, &format!("del p{evicted}"));
        }
        sim.send(0, &format!("hset p{page} head x body y"));
        sim.run_for_ms(20);
    };

    for _ in 0..LIVE {
        write(&mut sim);
    }
    sim.crash(2);
    for _ in 0..LIVE {
        write(&mut sim);
    }

    sim.restart(2);
    sim.run_until_true(10_000, "the node catches up", |sim| {
        write(sim);
        sim.is_ready(2, 0)
    });

    assert!(sim.member(2).deletion_stats().removed_by_resync > 0);
    assert_eq!(sim.member(2).stats().refused_full, 0);
}
