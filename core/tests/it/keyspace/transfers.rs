//! Bulk transfers with `Options::fast_transfers`, and what a push carries.

use rumormill_core::storage::Limits;
use rumormill_core::{Change, Strategy, Value};
use rumormill_sim::Links;

use super::{Form, LAN, Setup, Sim, options};
use crate::support::HOSTILE;

/// What sets the speed of a transfer.
#[derive(Clone, Copy, PartialEq)]
enum Pace {
    Timers,
    RoundTrips,
}

/// Two nodes, of which the first has written `keys` keys during a partition that has just healed.
fn behind(strategy: Strategy, keys: i64, message_bytes: usize, pace: Pace, links: Links) -> Sim {
    let mut options = options(strategy, keys as usize);
    options.config.durable = false;
    options.config.events = false;
    options.config.max_message_bytes = message_bytes;
    options.fast_transfers = pace == Pace::RoundTrips;
    let mut sim = Sim::start(Setup { nodes: vec![options; 2], form: Form::Compact, ..Setup::default() });
    sim.warm_up();

    sim.partition(&[0]);
    for key in 0..keys {
        sim.put(0, key, None);
    }
    sim.run_for_ms(3_000);

    *sim.links_mut() = links;
    sim.heal();
    sim
}

#[test]
fn a_transfer_is_paced_by_round_trips_instead_of_timers() {
    let links = Links { delay: rumormill_sim::Delay::Uniform { least_us: 1_000, most_us: 1_000 }, ..LAN };
    for strategy in Strategy::ALL {
        let [slow_ms, fast_ms] = [Pace::Timers, Pace::RoundTrips].map(|pace| {
            let mut sim = behind(strategy, 10_000, 4_000, pace, links);
            sim.run_until_true(60_000, "the transfer starts", |sim| !sim.member(1).store().map.is_empty());
            sim.run_until_true(60_000, "the transfer ends", |sim| sim.member(1).store().map.len() == 10_000)
        });

        assert!(fast_ms <= 50 && slow_ms >= 1_000, "{strategy:?}: {fast_ms} ms, and {slow_ms} ms with pauses");
    }
}

#[test]
fn entries_per_message_are_bounded_and_the_rest_follows() {
    for strategy in Strategy::ALL {
        let mut sim = behind(strategy, 40_000, 1 << 20, Pace::RoundTrips, HOSTILE);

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
    let mut sim = Sim::start(Setup { nodes: vec![options; NODES], ..Setup::default() });
    sim.warm_up();
    for at in 0..NODES {
        sim.put(at, at as i64, None);
    }
    sim.run_for_ms(10_000);

    let mut line = Vec::new();
    sim.with_member(0, |member, now| {
        member.update(now, Change::Broadcast(Value::Int(1))).unwrap();
        member.poll_transmit(now, &mut line).unwrap();
    });

    let push: serde_json::Value = serde_json::from_slice(&line).unwrap();
    assert_eq!(push["body"]["digest"].as_object().unwrap().len(), NODES, "{push}");
}
