//! A transaction that exceeds an ordinary message arrives whole. The checks follow every message.

use rumormill_core::{ServiceApi as _, Unconfirmed};

use super::*;

const MEMBERS: usize = 4_200;

/// The command that replaces the set `s` by this many members.
fn replace_set(members: usize, padding: &str) -> String {
    let members: String = (0..members).map(|member| format!(" {member}{padding}")).collect();
    format!("del s & sadd s{members}")
}

/// Three nodes with the service's options. Node 0 is cut off, and has replaced a set of one member.
fn after_swap(strategy: Strategy, members: usize, member_bytes: usize) -> Sim {
    let mut options = options(strategy, 3 * MEMBERS);
    options.large_entries = true;
    options.huge_values = true;
    options.fast_transfers = true;
    options.limits =
        options.limits.map(|limits| Limits { staged_bytes: 8 << 20, store_text_bytes: 16 << 20, ..limits });
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], form: Form::Compact, ..Setup::default() });
    sim.warm_up();
    sim.send(0, "sadd s old");
    sim.run_for_ms(1_000);

    sim.partition(&[0]);
    sim.send(0, &replace_set(members, &"x".repeat(member_bytes)));
    sim
}

/// Runs until a node's set changes, and asserts that it then has all new members.
fn await_whole(sim: &mut Sim, at: usize, members: usize) {
    let deadline_us = sim.now_us() + 60_000_000;
    loop {
        let len = sim.member(at).keys(Now::monotonic_ms(0)).get(&key("s")).map(|found| found.len());
        if len != Some(1) || sim.now_us() > deadline_us {
            return assert_eq!(len, Some(members));
        }
        sim.step(u64::MAX);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_large_transaction_stays_whole_when_a_member_forwards_it() {
    for (strategy, (members, bytes)) in each_strategy_with([(MEMBERS, 0), (50, 100_000)]) {
        let mut sim = after_swap(strategy, members, bytes);

        sim.heal();
        sim.partition(&[2]);
        await_whole(&mut sim, 1, members);

        sim.crash(0);
        sim.heal();
        await_whole(&mut sim, 2, members);
    }
}

#[test]
fn a_large_transaction_stays_whole_when_its_writer_restarts() {
    for checkpoints in 0..3 {
        let mut sim = after_swap(Strategy::Relay, MEMBERS, 0);
        sim.run_for_ms(100);

        for _ in 0..checkpoints {
            sim.compact_log(0);
            sim.run_for_ms(100);
            sim.restart(0);
            sim.run_for_ms(100);
        }

        sim.restart(0);
        sim.heal();
        await_whole(&mut sim, 1, MEMBERS);
    }
}

#[test]
fn a_large_transaction_arrives_with_the_write_that_has_superseded_a_member() {
    let mut sim = after_swap(Strategy::Relay, MEMBERS, 0);
    // Adding member 7 again supersedes its entry in the transaction, which is then incomplete without this write.
    sim.send(0, "sadd s 7");
    sim.run_for_ms(100);

    sim.heal();
    await_whole(&mut sim, 1, MEMBERS);
}

#[test]
fn ordinary_writes_do_not_displace_the_record_of_a_large_transaction() {
    for command in ["set page", "sadd pages a"] {
        let mut sim = after_swap(Strategy::Relay, MEMBERS, 0);

        // A node records the ranges of 32 large transactions, so that it can keep them whole after a restart. These are
        // more writes than that, and each exceeds the 16 KiB from which a transaction counts as large.
        for number in 0..40 {
            sim.send(0, &format!("{command} {number}{}", "x".repeat(20_000)));
            sim.send(0, "set other 1");
            sim.run_for_ms(20);
        }

        sim.restart(0);
        sim.heal();
        await_whole(&mut sim, 1, MEMBERS);
    }
}

/// Makes node 0 a primary whose confirmed changes end where the partition of [`after_swap`] began. The set of one
/// member is confirmed, and its replacement is not.
fn leave_unconfirmed(sim: &mut Sim) {
    let node = sim.member(0).me();
    let epoch = sim.member(0).incarnation();
    let rows = &sim.member(2).replica().causality.rows;
    let after = rows.get(rows.find(node, epoch).unwrap()).frontier;

    for at in 0..3 {
        let unconfirmed = Unconfirmed { node, epoch, after, bytes: (at == 0).then_some(4 << 20), bytes_max: 8 << 20 };
        sim.with_member(at, |member, _| member.set_unconfirmed(Some(unconfirmed)));
    }
}

#[test]
fn unconfirmed_changes_arrive_together_also_when_they_are_forwarded() {
    for strategy in Strategy::ALL {
        let mut sim = after_swap(strategy, 100, 0);
        leave_unconfirmed(&mut sim);
        for page in 0..3 {
            sim.send(0, &format!("set {page} {}", "x".repeat(100_000)));
        }
        // This supersedes a member of the replacement. The set is whole only with this write, which follows the pages.
        sim.send(0, "sadd s 7");
        sim.run_for_ms(100);

        sim.heal();
        sim.partition(&[2]);
        await_whole(&mut sim, 1, 100);

        sim.crash(0);
        sim.heal();
        await_whole(&mut sim, 2, 100);
    }
}

#[test]
fn unconfirmed_changes_are_not_accepted_after_a_lost_message() {
    for strategy in Strategy::ALL {
        let mut sim = after_swap(strategy, 1, 0);
        leave_unconfirmed(&mut sim);

        // Node 0 is still partitioned, so the message with its first replacement is lost.
        sim.run_for_ms(20);

        // The second replacement follows that gap, and node 1 must not show a part of it.
        sim.heal();
        sim.send(0, &replace_set(100, ""));
        await_whole(&mut sim, 1, 100);
    }
}

#[test]
fn unconfirmed_changes_behind_a_lasting_gap_cause_no_endless_repair() {
    // Only `relay` sends a change without the lost one before it.
    let mut sim = after_swap(Strategy::Relay, 1, 0);
    leave_unconfirmed(&mut sim);
    let has_key = |sim: &Sim, at, name: &str| sim.member(at).keys(Now::monotonic_ms(0)).get(&key(name)).is_some();

    // Node 1 keeps no order, as if its store were full.
    sim.with_member(1, |member, _| member.set_unconfirmed(None));

    // It receives only the second of two changes, and its request for the first is lost. That can take another attempt,
    // because node 0 sometimes sends both together.
    let second = (0..10).map(|attempt| format!("second{attempt}")).find(|second| {
        sim.partition(&[0]);
        sim.send(0, &format!("set first {second}"));
        sim.run_for_ms(20);
        sim.cuts_mut().remove(0, 1);
        sim.send(0, &format!("set {second} 1"));
        sim.run_for_ms(100);

        let vector = |at| sim.member(at).replica().sum().vector;
        has_key(&sim, 1, second) && vector(1) != vector(0)
    });
    sim.crash(0);
    sim.heal();

    sim.run_for_ms(60_000);
    let before = sim.counts().sent;
    sim.run_for_ms(120_000);
    let sent = sim.counts().sent - before;

    assert!(!has_key(&sim, 2, &second.unwrap()));
    assert!(sent < 1_200, "{sent}");
}

#[test]
fn a_transaction_waits_whole_until_the_driver_has_memory_for_it() {
    // The transaction has 500,000 bytes, which is between the two limits.
    let mut sim = after_swap(Strategy::Relay, 50, 10_000);
    sim.with_member(0, |member, _| member.limit_entries(100_000));

    sim.heal();
    sim.run_for_ms(2_000);
    assert!(sim.take_longest() < 10_000, "no message should carry even one member");

    sim.with_member(0, |member, _| member.limit_entries(600_000));
    await_whole(&mut sim, 1, 50);
}
