//! Failure detection and the cost of idling, in simulated time. Failures are silent, as on a real network.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rumormill_core::Strategy;
use rumormill_core::storage::Limits;
use rumormill_quorum::ballot::PrimaryMode;
use tokio::time::{Instant, sleep};

use super::lossy::{Faults, Lossy};
use super::{Node, SECRET, in_seconds, key, small_config, targets};
use crate::clock::Clock;
use crate::config::address::Seed;
use crate::counts::Count;
use crate::identity::Identity;
use crate::supervisor::Shutdown;
use crate::transport::memory::Network;

const SECOND: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a crash or a partition may go unnoticed.
const DETECTION: Duration = Duration::from_secs(5);
/// The same for the link between two nodes that are not ring peers.
const LINK_DETECTION: Duration = Duration::from_secs(24);
const KEEP_ALIVE: Duration = Duration::from_secs(20);
/// Large enough that not all links are watched.
const SIZE: u16 = 12;

/// The nodes have the ports from 1 on, and their names have the same order.
struct Fleet {
    nodes: Vec<(u16, Node)>,
    faults: Arc<Mutex<Faults>>,
}

fn name(port: u16) -> String {
    format!("n{port:03}")
}

impl Fleet {
    async fn start(size: u16, primary_mode: PrimaryMode) -> Self {
        let records = [("127.0.0.1:1".into(), vec![1])].into();
        let faults = Arc::new(Mutex::new(Faults { counts_packets: true, records, ..Faults::default() }));
        let network = Network::default();
        network.set_latency(Duration::from_millis(2));
        let clock = Clock::simulated(in_seconds(0));
        let mut fleet = Self { nodes: Vec::new(), faults };

        for port in 1..=size {
            let name = name(port);
            let mut config = small_config(&name);
            config.core.config.strategy = Strategy::Relay;
            config.core.config.gossip_interval_ms = Some(200);
            config.core.config.incarnation = clock.wall_us();
            config.core.limits =
                config.core.limits.map(|limits| Limits { nodes: 128, rows: 512, known_peers: 128, ..limits });
            config.clock = Clock::simulated(clock.wall_us());
            config.primary_mode = primary_mode;
            if port > 1 {
                config.seeds = targets(&["n001"]).into_iter().map(Seed::Node).collect();
            }

            let transport = Lossy::new(network.node(key(&name), port), &fleet.faults);
            fleet.nodes.push((port, Node::start(config, Identity::derived(SECRET, &name).unwrap(), transport)));
            // The nodes tick at different times.
            sleep(Duration::from_millis(17)).await;
        }

        fleet.heal().await;
        fleet
    }

    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    /// Drops the packets in the directions that `is_cut` selects, and no others.
    fn cut(&self, is_cut: impl Fn(u16, u16) -> bool) {
        let ports = || 1..=self.nodes.last().unwrap().0;
        let pairs = ports().flat_map(|from| ports().map(move |to| (from, to)));
        self.faults().cuts = pairs.filter(|(from, to)| is_cut(*from, *to)).collect();
    }

    /// Returns how long it takes until the condition holds.
    async fn until(&self, holds: impl Fn(&Self) -> bool) -> Duration {
        let started = Instant::now();
        while !holds(self) {
            assert!(started.elapsed() < 60 * SECOND, "the condition should hold within a minute");
            sleep(POLL_INTERVAL).await;
        }
        started.elapsed()
    }

    /// Whether each node is connected to exactly the running nodes to which it has a path in both directions.
    fn knows_the_network(&self) -> bool {
        let cuts = &self.faults().cuts;
        self.nodes.iter().all(|(port, node)| {
            let is_reachable = |to: &u16| to != port && !cuts.contains(&(*port, *to)) && !cuts.contains(&(*to, *port));
            let expected = self.nodes.iter().map(|(to, _)| *to).filter(is_reachable);
            let status = node.handle.status().peers();
            let connected = status.peers.iter().filter(|(_, peer)| peer.is_connected);
            connected.map(|(name, _)| super::port(name)).eq(expected)
        })
    }

    /// Restores all links, and waits until the cluster is idle.
    async fn heal(&self) {
        self.cut(|_, _| false);
        self.until(Self::knows_the_network).await;
        sleep(6 * SECOND).await;
    }

    async fn time_to_notice(&self, is_cut: impl Fn(u16, u16) -> bool) -> Duration {
        self.cut(is_cut);
        self.until(Self::knows_the_network).await
    }

    fn crash(&mut self, ports: &[u16]) {
        self.cut(|from, to| ports.contains(&from) || ports.contains(&to));
        for (_, node) in self.nodes.extract_if(.., |(port, _)| ports.contains(port)) {
            node.supervisor.shut_down(Shutdown::Kill);
        }
    }

    /// The pairs of which the first node has lost or regained the second since `since`.
    fn changed_links(&self, since: Instant) -> BTreeSet<(u16, u16)> {
        let changed = |(port, node): &(u16, Node)| -> Vec<_> {
            let peers = Arc::clone(&node.handle.status().peers().peers);
            peers.iter().filter(|(_, peer)| peer.since >= since).map(|(name, _)| (*port, super::port(name))).collect()
        };
        self.nodes.iter().flat_map(changed).collect()
    }

    async fn assert_idles_cheaply(&self, packets_per_second: u64) {
        let started = Instant::now();
        self.faults().packets_sent.clear();
        sleep(KEEP_ALIVE).await;

        let max = self.faults().packets_sent.values().max().unwrap() / KEEP_ALIVE.as_secs();
        println!("{} nodes: an idle node sends at most {max} packets per second", self.nodes.len());
        assert!(max <= packets_per_second, "{max}");
        assert_eq!(self.changed_links(started), [].into());
        assert!(self.nodes.iter().all(|(_, node)| node.counts.get(Count::Foreign) == 0));
    }

    async fn assert_notices_crash(&mut self, ports: &[u16]) {
        self.crash(ports);
        let took = self.until(Self::knows_the_network).await;
        println!("all nodes notice the crash of {ports:?} after {took:?}");
        assert!(took <= DETECTION, "{ports:?}: {took:?}");
    }

    async fn assert_notices_partition(&self, is_cut: impl Fn(u16, u16) -> bool) {
        let took = self.time_to_notice(is_cut).await;
        println!("both sides notice the partition after {took:?}");
        assert!(took <= DETECTION, "{took:?}");
    }

    /// A starved node receives and sends in bursts, and meanwhile reports its healthy ring peers.
    async fn assert_tolerates_starvation(&self, port: u16) {
        let started = Instant::now();
        for _ in 0..3 {
            self.cut(|from, to| from == port || to == port);
            sleep(SECOND * 5 / 2).await;
            self.cut(|_, _| false);
            sleep(SECOND / 2).await;
        }
        assert_eq!(self.changed_links(started), [].into());

        // Now its reports arrive immediately, but it hears no answer.
        self.cut(|_, to| to == port);
        sleep(DETECTION).await;
        let changed = self.changed_links(started);
        assert!(!changed.is_empty());
        assert!(changed.iter().all(|(from, to)| *from == port || *to == port), "{changed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_probes_only_its_ring_peers_often() {
    Fleet::start(SIZE, PrimaryMode::Off).await.assert_idles_cheaply(5).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn all_members_notice_a_crash_even_if_its_ring_peers_crash_too() {
    let mut fleet = Fleet::start(20, PrimaryMode::Off).await;
    fleet.assert_notices_crash(&[12]).await;
    fleet.assert_notices_crash(&[3, 4, 5, 6, 7]).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn both_sides_notice_a_partition_of_any_shape() {
    let fleet = Fleet::start(24, PrimaryMode::Off).await;
    let sides: [fn(u16) -> bool; 4] = [|port| port == 5, |port| port <= 2, |port| port <= 12, |port| port % 2 == 0];
    for is_inside in sides {
        fleet.assert_notices_partition(|from, to| is_inside(from) != is_inside(to)).await;
        fleet.heal().await;
        fleet.assert_notices_partition(|from, to| is_inside(from) && !is_inside(to)).await;
        fleet.heal().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_starved_member_disconnects_no_healthy_ones() {
    Fleet::start(SIZE, PrimaryMode::Off).await.assert_tolerates_starvation(7).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_broken_link_is_noticed_only_by_its_ends() {
    // The link is watched in a small cluster and between ring peers, but not in the last case.
    for (size, link, limit) in [(10, [2, 7], DETECTION), (SIZE, [2, 3], DETECTION), (SIZE, [2, 9], LINK_DETECTION)] {
        let fleet = Fleet::start(size, PrimaryMode::Off).await;
        let started = Instant::now();

        let took = fleet.time_to_notice(|from, to| link.contains(&from) && link.contains(&to)).await;

        assert!(took <= limit, "{link:?} of {size}: {took:?}");
        assert_eq!(fleet.changed_links(started), [(link[0], link[1]), (link[1], link[0])].into());
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_is_noticed_by_a_node_that_missed_the_last_packet() {
    let mut fleet = Fleet::start(SIZE, PrimaryMode::Off).await;

    fleet.cut(|from, to| [from, to] == [2, 9] || [from, to] == [9, 2]);
    let (_, ninth) = fleet.nodes.remove(8);
    ninth.stop().await;

    let took = fleet.until(Fleet::knows_the_network).await;
    assert!(took <= DETECTION, "{took:?}");
}

impl Fleet {
    /// The primary, if all nodes that `counts` selects reach the same one.
    fn primary(&self, counts: impl Fn(u16) -> bool) -> Option<u16> {
        let primary =
            |node: &Node| Some(super::port(&node.handle.status().process().election.primary.clone().ok()?.name));
        let mut all = self.nodes.iter().filter(|(port, _)| counts(*port)).map(|(_, node)| primary(node));
        let first = all.next()?;
        first.filter(|_| all.all(|other| other == first))
    }

    /// The time until the others have a new primary, after the primary and `followers` nodes are cut off.
    async fn failover(size: u16, followers: u16) -> Duration {
        let fleet = Self::start(size, PrimaryMode::Majority).await;
        let old = fleet.primary(|_| true).unwrap();

        // The followers are the next nodes on the ring.
        let is_lost = |port| (port + size - old) % size <= followers;
        fleet.cut(|from, to| is_lost(from) != is_lost(to));
        let took = fleet.until(|fleet| fleet.primary(|port| !is_lost(port)).is_some_and(|new| new != old)).await;
        println!("{size} nodes, the primary and {followers} followers cut off: failover after {took:?}");
        took
    }
}

/// In a small cluster all links are watched. The margin is one tick, because the nodes' phases differ.
async fn assert_fails_over_like_a_small_cluster(size: u16, followers: u16) {
    let small = Fleet::failover(9, followers.min(3)).await;
    let large = Fleet::failover(size, followers).await;
    assert!(large <= small + SECOND / 4 && large <= DETECTION, "{large:?} against {small:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_failover_is_as_fast_as_in_a_small_cluster() {
    assert_fails_over_like_a_small_cluster(16, 0).await;
    assert_fails_over_like_a_small_cluster(16, 5).await;
}

/// `RUMORMILL_NODES` sets the size.
#[tokio::test(start_paused = true)]
#[ignore = "slow; the gate runs it"]
async fn a_large_cluster_idles_cheaply_and_notices_failures() {
    let size = std::env::var("RUMORMILL_NODES").map_or(16, |size| size.parse().unwrap());
    let mut fleet = Fleet::start(size, PrimaryMode::Off).await;
    fleet.assert_idles_cheaply(10).await;
    fleet.assert_tolerates_starvation(7).await;
    fleet.heal().await;
    fleet.assert_notices_crash(&[12]).await;
    fleet.assert_notices_partition(|from, to| (from <= size / 2) != (to <= size / 2)).await;
    drop(fleet);
    assert_fails_over_like_a_small_cluster(size, size / 3).await;
}
