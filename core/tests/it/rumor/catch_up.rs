//! A peer that has missed a push, and receives the later ones.

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Config, Value};

use crate::support::{CALM, Sim, for_seeds};

/// More than fits into the initial send window.
const BURST: i64 = 50_000;

fn broadcast(sim: &mut Sim, values: std::ops::Range<i64>) {
    sim.with(0, |node, now| {
        for value in values {
            node.update(now, Change::Broadcast(Value::Int(value))).unwrap();
        }
    });
}

/// The time until the peer has a burst of values, which follows a single one.
fn catch_up_ms(seed: u64, loses_first_push: bool) -> u64 {
    let config = Config { gossip_interval_ms: Some(100), ..Config::default() };
    let mut sim = Sim::with_limits(2, seed, CALM, config, Limits { nodes: 2, ..Heap::LIMITS });
    broadcast(&mut sim, -2..-1);
    sim.fall_silent(60_000);

    if loses_first_push {
        sim.partition(&[0]);
    }
    broadcast(&mut sim, -1..0);
    sim.run_for_ms(150);
    sim.heal();

    broadcast(&mut sim, 0..BURST);
    let started_us = sim.now_us();
    while sim.node(1).store().set.len() < sim.node(0).store().set.len() {
        sim.step(started_us + 60_000_000).unwrap();
    }
    (sim.now_us() - started_us) / 1_000
}

#[test]
fn a_lost_push_does_not_stall_the_burst_behind_it() {
    for_seeds(3, |seed| {
        let calm_ms = catch_up_ms(seed, false);
        let lossy_ms = catch_up_ms(seed, true);
        println!("{calm_ms} ms without the loss, {lossy_ms} ms with it");

        // A stall would last until the send window times out, after 1.9 s.
        assert!(lossy_ms < calm_ms + 1_500, "{lossy_ms} ms against {calm_ms} ms");
    });
}
