//! Deletions on nodes of the core alone.

use rumormill_core::storage::{Storage as _, Tiny};
use rumormill_core::{Applied, Change, Config, Event, Member, Node, Value};
use rumormill_sim::{Cluster, Disk, Links, Seat};

use super::Durable;
use crate::support::{for_seeds, reseed, sample};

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

/// Nodes that poll their events after each input.
struct Listeners {
    cluster: Cluster<Member<Tiny>>,
    /// How many deletions each node has reported.
    deletions: Vec<usize>,
}

impl Listeners {
    fn start(nodes: usize, loss: f64, seed: u64) -> Self {
        let config = Config { events: true, max_message_bytes: 1_024, ..Config::default() };
        let cluster = Cluster::new(nodes, Links { loss, ..Links::default() }, reseed(seed), |seat| seat.member(config));
        Self { cluster, deletions: vec![0; nodes] }
    }

    /// Makes a change on the first node, and runs until the cluster is silent.
    fn spread(&mut self, change: Change<'_>) {
        self.cluster.with(0, |member, now| member.update(now, change)).unwrap();
        self.poll_events(0);

        let end_us = self.cluster.now_us() + 10 * MINUTE_MS * 1_000;
        while let Some(at) = self.cluster.step(end_us) {
            self.poll_events(at);
        }
    }

    fn poll_events(&mut self, at: usize) {
        self.cluster.with(at, |member, _| {
            while let Some(event) = member.poll_event() {
                if matches!(event, Event::Changed { change: Applied::Deleted { key: KEY }, .. }) {
                    self.deletions[at] += 1;
                }
            }
        });
    }
}

#[test]
fn a_node_that_never_polls_its_events_still_purges() {
    let mut cluster = Listeners::start(2, 0.0, 0).cluster;

    cluster.with(0, |member, now| member.update(now, Change::Delete { key: KEY })).unwrap();
    cluster.fall_silent(MINUTE_MS);

    assert!(cluster.nodes().all(|member| member.store().map.tombstones() == 0));
    assert!(cluster.with(1, |member, _| {
        std::iter::from_fn(|| Some(matches!(member.poll_event()?, Event::Lagged { .. }))).any(|is_lagged| is_lagged)
    }));
}

#[test]
fn a_node_that_polls_its_events_misses_no_deletion_and_still_purges() {
    const DELETIONS: usize = 20;
    for_seeds(sample(5), |seed| {
        for (nodes, loss) in [(2, 0.0), (3, 0.0), (3, 0.2)] {
            let mut listeners = Listeners::start(nodes, loss, seed);

            for _ in 0..DELETIONS {
                listeners.spread(Change::Write { key: KEY, value: Value::Text("open") });
                listeners.spread(Change::Delete { key: KEY });
            }

            assert_eq!(listeners.deletions, vec![DELETIONS; nodes], "with loss {loss}");
            assert!(listeners.cluster.nodes().all(|member| member.store().map.tombstones() == 0));
        }
    });
}
