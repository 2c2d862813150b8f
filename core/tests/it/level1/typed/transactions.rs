//! A transaction that exceeds an ordinary message arrives whole. The checks follow every message.

use super::*;

const MEMBERS: usize = 4_200;

/// Three nodes with the service's options. Node 0 is cut off, and has replaced a set of one member.
fn after_swap(strategy: Strategy, members: usize, member_bytes: usize) -> Sim {
    let mut options = options(strategy, 3 * MEMBERS);
    (options.large_entries, options.huge_values, options.fast_transfers) = (true, true, true);
    options.limits = options.limits.map(|it| Limits { staged_bytes: 8 << 20, store_text_bytes: 16 << 20, ..it });
    let mut sim = Sim::start_with(vec![options; 3], LAN, 1, true);
    sim.wait_for_switch();
    sim.send(0, "sadd s old");
    sim.run_for_ms(1_000);
    sim.partition(&[0]);
    let padding = "x".repeat(member_bytes);
    sim.send(0, &(0..members).fold("del s & sadd s".into(), |line: String, at| line + &format!(" {at}{padding}")));
    sim
}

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
fn a_large_transaction_stays_whole_when_a_member_forwards_it() {
    for (strategy, members, bytes) in Strategy::ALL.into_iter().flat_map(|it| [(it, MEMBERS, 0), (it, 50, 100_000)]) {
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
            sim.with(0, |watched, _| watched.node.member_mut().unwrap().compact_log());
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
    sim.send(0, "sadd s 7");
    sim.run_for_ms(100);
    sim.heal();
    await_whole(&mut sim, 1, MEMBERS);
}
