//! Bulk transfers with `Options::fast_transfers`, and what a push carries.

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Strategy, Value};
use rumormill_sim::Links;

use super::{LAN, Sim, options};
use crate::support::HOSTILE;

/// Two nodes, of which the first has written `keys` keys during a partition that has just healed.
fn behind(strategy: Strategy, keys: i64, message_bytes: usize, is_fast: bool, links: Links) -> Sim {
    let mut options = options(strategy, keys as usize);
    (options.config.durable, options.config.events) = (false, false);
    (options.config.max_message_bytes, options.fast_transfers) = (message_bytes, is_fast);
    let mut sim = Sim::start_with(vec![options; 2], LAN, 1, true);
    sim.wait_for_switch();
    sim.partition(&[0]);
    (0..keys).for_each(|key| sim.put(0, key, None));
    sim.run_for_ms(3_000);
    *sim.links_mut() = links;
    sim.heal();
    sim
}

#[test]
fn a_transfer_is_paced_by_round_trips_instead_of_timers() {
    let links = Links { delay: rumormill_sim::Delay::Uniform { least_us: 1_000, most_us: 1_000 }, ..LAN };
    for strategy in Strategy::ALL {
        let [slow_ms, fast_ms] = [false, true].map(|is_fast| {
            let mut sim = behind(strategy, 10_000, 4_000, is_fast, links);
            sim.run_until_true(60_000, "the transfer starts", |sim| !sim.member(1).store().map.is_empty());
            sim.run_until_true(60_000, "the transfer ends", |sim| sim.member(1).store().map.len() == 10_000)
        });
        assert!(fast_ms <= 50 && slow_ms >= 1_000, "{strategy:?}: {fast_ms} ms, and {slow_ms} ms with pauses");
    }
}

#[test]
fn entries_per_message_are_bounded_and_the_rest_follows() {
    for strategy in Strategy::ALL {
        let mut sim = behind(strategy, 40_000, 1 << 20, true, HOSTILE);
        let deadline_us = sim.now_us() + 300_000_000;
        while sim.member(1).store().map.len() < 40_000 {
            let before = sim.member(1).store().map.len();
            assert!(sim.step(deadline_us).is_some(), "{}", sim.summary());
            assert!(sim.member(1).store().map.len() - before <= 4_096);
        }
        sim.converge(60_000);
        sim.fall_silent(60_000);
    }
}

/// A receiver trusts the sender's skips if the digest shows nothing that it is missing, so a sample is not enough.
#[test]
fn a_push_among_many_members_lists_every_row() {
    const NODES: usize = 12;
    let mut options = options(Strategy::Rumor, 100);
    options.config.durable = false;
    options.limits = options.limits.map(|limits| Limits { nodes: NODES, known_peers: NODES, ..limits });
    let mut sim = Sim::start_with(vec![options; NODES], LAN, 1, false);
    sim.wait_for_switch();
    (0..NODES).for_each(|at| sim.put(at, at as i64, None));
    sim.run_for_ms(10_000);
    let mut line = Vec::new();
    sim.with(0, |watched, now| {
        let member = watched.node.member_mut().unwrap();
        member.update(now, Change::Broadcast(Value::Int(1))).unwrap();
        member.poll_transmit(now, &mut line).unwrap();
    });
    let push: serde_json::Value = serde_json::from_slice(&line).unwrap();
    assert_eq!(push["body"]["digest"].as_object().unwrap().len(), NODES, "{push}");
}
