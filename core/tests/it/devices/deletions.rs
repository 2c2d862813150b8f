//! Deletions on nodes of the core alone.

use rumormill_core::storage::Storage as _;
use rumormill_core::{Change, Config, Node, Value};
use rumormill_sim::{Cluster, Disk, Links, Seat};

use super::Durable;
use crate::support::reseed;

const KEY: Value<'static> = Value::Text("valve");
const MINUTE_MS: u64 = 60_000;

#[test]
fn a_node_that_may_power_down_restarts_without_the_tombstones_that_it_has_purged() {
    const SENSOR: usize = 1;
    let config = Config { durable: true, max_message_bytes: 1_024, ..Config::default() };
    let start = |seat: Seat<'_>| seat.node::<Durable>(config, Durable::LIMITS);
    let mut pair = Cluster::<Node<Durable>>::vacant(["gateway", "sensor"], Links::default(), reseed(0));
    for at in 0..2 {
        pair.set_disk(at, Disk::new(1_000, 0));
        pair.start(at, start);
    }
    let tombstones = |pair: &Cluster<Node<Durable>>| pair.node(SENSOR).member().unwrap().store().map.tombstones();

    pair.with(SENSOR, |node, now| node.member_mut().unwrap().update(now, Change::Delete { key: KEY })).unwrap();
    pair.fall_silent(MINUTE_MS);
    assert_eq!(tombstones(&pair), 0);

    while !pair.with(SENSOR, |node, now| node.member_mut().unwrap().may_power_down(now, &["gateway"])) {
        pair.step(u64::MAX).expect("the wait should end");
    }
    pair.crash(SENSOR);
    pair.start(SENSOR, start);

    assert_eq!(tombstones(&pair), 0);
}
