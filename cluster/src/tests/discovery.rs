//! Discovery by address and clean departures, with tokio's paused clock.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use rumormill_store::node::Disk;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use super::lossy::{Faults, Lossy};
use super::{Guest, Node, SECRET, in_seconds, key, small_config};
use crate::clock::Clock;
use crate::config::Config;
use crate::config::address::seed;
use crate::counts::Count;
use crate::handle::Required;
use crate::identity::Identity;
use crate::protocol::{HELLO_BYTES_MAX, Hello, decode, encode};
use crate::replica::Op;
use crate::supervisor::Shutdown;
use crate::test_support::log::Log;
use crate::transport::memory::Network;
use crate::transport::{CloseReason, Connection as _, Disconnect, Transport as _};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

/// A lossy network with a name server, and a data directory for nodes that ask for one.
struct Site {
    network: Network,
    faults: Arc<Mutex<Faults>>,
    clock: Clock,
    folder: TempDir,
}

impl Site {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        let network = Network::default();
        network.set_latency(Duration::from_millis(2));
        Self { network, faults: Arc::default(), clock: Clock::simulated(in_seconds(0)), folder }
    }

    fn faults(&self) -> MutexGuard<'_, Faults> {
        self.faults.lock().unwrap()
    }

    fn publish(&self, host: &str, ports: &[u16]) {
        self.faults().records.insert(format!("{host}:7117"), ports.into());
    }

    fn config(&self, name: &str, seeds: &str) -> Config {
        let mut config = small_config(name);
        config.core.config.gossip_interval_ms = Some(200);
        config.core.config.incarnation = self.clock.wall_us();
        config.clock = Clock::simulated(self.clock.wall_us());
        config.seeds = seeds.split_whitespace().map(|text| seed(text).unwrap()).collect();
        config
    }

    fn launch(&self, config: Config, port: u16, identity: Identity) -> Node {
        self.network.heal(identity.public());
        let transport = Lossy::new(self.network.node(identity.public(), port), &self.faults);
        Node::start(config, identity, transport)
    }

    fn start_with(&self, name: &str, port: u16, seeds: &str, change: impl FnOnce(&mut Config)) -> Node {
        let mut config = self.config(name, seeds);
        change(&mut config);
        self.launch(config, port, Identity::derived(SECRET, name).unwrap())
    }

    fn start(&self, name: &str, port: u16, seeds: &str) -> Node {
        self.start_with(name, port, seeds, |_| {})
    }

    /// Starts a node as a `StatefulSet` does.
    fn start_on_disk(&self, name: &str, port: u16) -> Node {
        self.start_with(name, port, "peers", |config| {
            config.disk = Disk::new(Some(self.folder.path().into()));
            config.evict_after = Some(MINUTE);
        })
    }

    async fn kill(&self, node: &Node) {
        self.network.kill(key(node.handle.name()));
        node.supervisor.shut_down(Shutdown::Kill);
        node.handle.status().stopped().await.unwrap_err();
    }
}

/// The members and the values of a node at the moment when it becomes ready.
async fn when_ready(node: &Node) -> (usize, Vec<i64>) {
    let mut status = node.handle.status().clone();
    while let Err(why) = status.readiness() {
        let changed = timeout(2 * MINUTE, status.changed()).await;
        changed.unwrap_or_else(|_| panic!("{} is not ready: {why}", node.handle.name())).unwrap();
    }
    (node.members().len(), node.values().await)
}

/// Waits until exactly these nodes are the members, are ready and connected, and have one identity and the values.
async fn one_cluster(nodes: &[&Node], values: &[i64]) {
    let mut names: Vec<_> = nodes.iter().map(|node| node.handle.name()).collect();
    names.sort_unstable();
    let started = Instant::now();

    loop {
        let mut identities = BTreeSet::new();
        let mut is_done = true;
        for node in nodes {
            let peers = Arc::clone(&node.handle.status().peers().peers);
            let ready = peers.values().filter(|peer| peer.is_ready()).filter_map(|peer| peer.metadata.clone());
            is_done &= ready.clone().count() == nodes.len() - 1 && node.members() == names;
            is_done = is_done && node.values().await == values;
            identities.extend(ready.map(|metadata| metadata.cluster_ids.clone()));
        }

        // All peers have to report the same cluster id.
        if is_done && identities.len() == 1 && !identities.contains(&BTreeSet::new()) {
            return;
        }

        let state = || nodes.iter().map(|node| (node.members(), node.handle.status().readiness())).collect::<Vec<_>>();
        assert!(started.elapsed() < 5 * MINUTE, "{identities:?} {:#?}", state());
        sleep(SECOND / 2).await;
    }
}

fn not_ready(node: &Node) -> String {
    node.handle.status().readiness().unwrap_err().to_string()
}

async fn start_together(seed: u64) {
    let site = Site::new();
    *site.faults() = Faults { random_state: seed, ..Faults::default() };
    let random = |max| site.faults().random(max);
    let loss_percent = 5 + random(25);
    let lookup_ms = 1_000 + random(8_000);
    let cache_ms = random(1) * 30_000;
    let count = 2 + seed as u16 % 6;
    let spread_ms = random(1) * 3_000;
    println!("seed {seed}: {count} nodes, {loss_percent} % loss, lookups {lookup_ms} ms, cache {cache_ms} ms");
    *site.faults() = Faults { random_state: !seed, loss_percent, lookup_ms, cache_ms, ..Faults::default() };

    // The name may still have stale addresses. Each node starts, and is published, at a random time.
    site.publish("peers", &[101, 102][..random(2) as usize]);
    let start = async |port: u16| {
        let name = format!("web-{:05x}{port}", random(0xf_ffff));
        let publish = async {
            sleep(Duration::from_millis(random(spread_ms))).await;
            site.faults().records.get_mut("peers:7117").unwrap().push(port);
        };
        let run = async {
            sleep(Duration::from_millis(random(spread_ms))).await;
            let node = site.start(&name, port, "peers");
            when_ready(&node).await;
            node.add(port.into()).await;
            node
        };
        tokio::join!(publish, run).1
    };

    let nodes = join_all((1..=count).map(start)).await;
    one_cluster(&nodes.iter().collect::<Vec<_>>(), &(1..=count.into()).collect::<Vec<_>>()).await;
}

/// A seed fixes the names and the faults, but not the nodes' own jitter.
#[test]
fn nodes_form_one_cluster_despite_slow_dns_and_packet_loss() {
    for seed in rumormill_sim::seeds::seeds(6) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(start_together(seed));
    }
}

#[tokio::test(start_paused = true)]
async fn no_node_is_ready_alone_while_others_answer() {
    for seeds in ["peers", "a b c"] {
        let site = Site::new();
        site.faults().lookup_ms = 4_500;
        site.publish("peers", &[1, 2, 3, 4]);
        [("a", 1), ("b", 2), ("c", 3)].into_iter().for_each(|(host, port)| site.publish(host, &[port]));
        let nodes = [site.start("z", 1, seeds), site.start("x", 2, seeds), site.start("y", 3, seeds)];
        assert!(join_all(nodes.iter().map(when_ready)).await.iter().all(|(members, _)| *members > 1));
        one_cluster(&nodes.each_ref(), &[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn dead_addresses_and_unknown_hosts_do_not_delay_a_join() {
    let site = Site::new();
    site.publish("peers", &(1..=40).collect::<Vec<_>>());
    let first = site.start("z", 40, "");
    first.add(1).await;
    let started = Instant::now();
    assert_eq!(when_ready(&site.start("a", 1, "unknown peers")).await, (2, vec![1]));
    assert!(started.elapsed() < 3 * SECOND, "{:?} of virtual time", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn bootstrapping_needs_a_listed_node_and_the_expected_members() {
    let site = Site::new();
    site.publish("peers", &[9]);
    let start = |name, port| site.start_with(name, port, "peers", |config| config.expected_members = 3);
    let nodes = [start("a", 1), start("b", 2)];
    sleep(MINUTE).await;
    assert!(not_ready(&nodes[0]).contains("none of the addresses is this node's own"), "{}", not_ready(&nodes[0]));
    site.publish("peers", &[1, 2, 3]);
    sleep(MINUTE).await;
    assert!(not_ready(&nodes[0]).contains("wants 3 nodes to start a cluster"), "{}", not_ready(&nodes[0]));
    one_cluster(&[&nodes[0], &nodes[1], &start("c", 3)], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_that_list_only_each_others_addresses_form_one_cluster() {
    let site = Site::new();
    site.publish("one", &[1]);
    site.publish("two", &[2]);
    one_cluster(&[&site.start("a", 1, "two"), &site.start("b", 2, "one")], &[]).await;
}

#[tokio::test(start_paused = true)]
async fn ip_addresses_are_not_resolved_again_before_a_cycle_is_broken() {
    let site = Site::new();
    site.publish("127.0.0.1", &[1]);
    site.publish("127.0.0.2", &[2]);
    let started = Instant::now();

    let nodes = [site.start("a", 1, "127.0.0.2"), site.start("b", 2, "127.0.0.1")];
    join_all(nodes.iter().map(when_ready)).await;

    // The answer for a name counts as complete only after 2 s.
    assert!(started.elapsed() < 2 * SECOND, "{:?}", started.elapsed());
    one_cluster(&nodes.each_ref(), &[]).await;
}

#[tokio::test(start_paused = true)]
async fn two_clusters_under_one_name_merge_only_while_one_is_new() {
    for (apart, merges) in [(SECOND, true), (3 * MINUTE, false)] {
        let site = Site::new();
        site.publish("peers", &[1, 2, 3, 4, 5, 6]);
        site.network.partition([vec![key("a"), key("b"), key("e")]].into_iter());
        let [a, b, c, d] = [("a", 1), ("b", 2), ("c", 3), ("d", 4)].map(|(name, port)| site.start(name, port, "peers"));
        one_cluster(&[&a, &b], &[]).await;
        one_cluster(&[&c, &d], &[]).await;
        a.add(1).await;
        c.add(3).await;
        sleep(apart).await;
        if merges {
            site.network.heal_all();
            one_cluster(&[&a, &b, &c, &d], &[1, 3]).await;
            continue;
        }
        // Two newcomers connect to each other before each of them reaches a different cluster.
        site.network.partition([vec![key("e"), key("f")]].into_iter());
        let (e, f) = (site.start("e", 5, "peers"), site.start("f", 6, "peers"));
        sleep(2 * SECOND).await;
        site.network.heal_all();
        sleep(MINUTE).await;
        assert_eq!((b.values().await, d.values().await), (vec![1], vec![3]));
        assert!([e.values().await, f.values().await].iter().all(|values| values.len() == 1));
        assert!(a.counts.get(Count::OtherCluster) > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_stranger_at_a_seeds_address_is_ignored() {
    let site = Site::new();
    site.publish("peers", &[1, 2, 3]);
    let (a, b) = (site.start("a", 1, "peers"), site.start("b", 2, "peers"));
    one_cluster(&[&a, &b], &[]).await;
    let stranger = site.start("s", 3, "");
    stranger.add(9).await;
    sleep(MINUTE).await;
    one_cluster(&[&a, &b], &[]).await;
    assert_eq!(stranger.members(), ["s"]);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_another_secret_neither_joins_nor_bootstraps() {
    let site = Site::new();
    site.publish("peers", &[1, 2]);
    let member = site.start("a", 1, "");
    let stranger = site.launch(site.config("b", "peers"), 2, Identity::derived(&"x".repeat(32), "b").unwrap());
    sleep(MINUTE).await;
    assert!(not_ready(&stranger).contains("different secrets"), "{}", not_ready(&stranger));
    assert!(member.counts.get(Count::Stranger) > 0 && member.handle.connections().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_probe_have_to_prove_their_names() {
    let site = Site::new();
    site.publish("peers", &[1, 2]);
    // The impostor has a valid key, but that of another name.
    let impostor = site.network.node(key("n3"), 2);
    let node = site.start("n1", 1, "peers");
    let probe = impostor.accept().await.unwrap();
    let request: Hello = decode(&probe.receive_first(HELLO_BYTES_MAX).await.unwrap()).unwrap();
    assert!(request.is_probe && request.cluster.is_none() && request.entry.addresses.is_empty());
    probe.send_reliable(Guest::hello("n2")).await.unwrap();
    assert!(probe.receive_first(HELLO_BYTES_MAX).await.is_err(), "the node should send nothing more");
    sleep(SECOND / 2).await;
    assert!(not_ready(&node).contains("the key does not belong to the name"), "{}", not_ready(&node));

    for (name, is_answered) in [("n1", false), ("n2", false), ("n3", true)] {
        let mut request = request.clone();
        request.entry.name = name.into();
        let probe = impostor.dial_unknown(([127, 0, 0, 1], 1).into()).await.unwrap();
        probe.send_reliable(encode(&request).into()).await.unwrap();
        let refusal = probe.receive_first(HELLO_BYTES_MAX).await.err();
        assert_eq!(refusal, (!is_answered).then_some(Disconnect::Closed(CloseReason::Stranger)), "{name}");
    }
    assert!(node.handle.connections().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_replaced_node_that_is_the_only_seed_is_not_ready_while_empty() {
    for (seeds, published_after) in [("a@first b@second", 1), ("a@first", 20), ("first", 1), ("first", 20)] {
        let site = Site::new();
        site.publish("first", &[1]);
        let (a, b) = (site.start("a", 1, seeds), site.start("b", 2, seeds));
        when_ready(&b).await;
        b.add(2).await;
        one_cluster(&[&a, &b], &[2]).await;

        site.kill(&a).await;
        sleep(MINUTE).await;

        // The replacement has another address, and only itself as a seed.
        let a = site.start("a", 3, seeds.split(' ').next().unwrap());
        let publish = async {
            sleep(published_after * SECOND).await;
            site.publish("first", &[3]);
        };
        let (when_first_ready, ()) = tokio::join!(when_ready(&a), publish);

        assert_eq!(when_first_ready, (2, vec![2]), "{seeds} {published_after}");
    }
}

#[tokio::test(start_paused = true)]
async fn members_find_each_other_after_all_addresses_have_changed() {
    let site = Site::new();
    site.publish("peers", &[1, 2]);
    let (a, b) = (site.start_on_disk("a", 1), site.start_on_disk("b", 2));
    one_cluster(&[&a, &b], &[]).await;
    a.add(1).await;
    a.stop().await;
    b.stop().await;
    site.publish("peers", &[3, 4]);
    one_cluster(&[&site.start_on_disk("a", 3), &site.start_on_disk("b", 4)], &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn scaling_down_removes_members_and_a_restart_does_not() {
    let site = Site::new();
    site.publish("peers", &[1, 2, 3, 4, 5]);
    let [a, b, c, d, e] =
        [("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)].map(|(name, at)| site.start_on_disk(name, at));
    one_cluster(&[&a, &b, &c, &d, &e], &[]).await;
    e.add(5).await;
    assert_eq!(a.handle.majority(), 3);
    tokio::join!(d.stop(), e.stop());
    c.stop().await;
    sleep(SECOND).await;
    assert_eq!((a.members().len(), a.handle.majority()), (5, 2));
    // A new process learns from its peers which members have departed.
    let c = site.start_on_disk("c", 3);
    when_ready(&c).await;
    sleep(SECOND).await;
    assert_eq!((c.members().len(), c.handle.majority()), (5, 2));
    one_cluster(&[&a, &b, &c], &[5]).await;

    // One returns with its data directory, and one without.
    a.add(1).await;
    std::fs::remove_dir_all(site.folder.path().join("e")).unwrap();
    let (d, e) = (site.start_on_disk("d", 4), site.start_on_disk("e", 5));
    one_cluster(&[&a, &b, &c, &d, &e], &[1, 5]).await;

    // A crashed member still counts, and departures leave a majority of at least two.
    site.kill(&e).await;
    d.stop().await;
    sleep(SECOND).await;
    assert_eq!(a.handle.majority(), 3);
    let e = site.start_on_disk("e", 5);
    when_ready(&e).await;
    sleep(SECOND).await;
    for node in [b, c, e] {
        node.stop().await;
    }
    sleep(SECOND).await;
    assert_eq!(a.handle.majority(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_leaves_although_another_member_is_down() {
    let site = Site::new();
    site.publish("peers", &[1, 2, 3]);
    let [a, b, c] = [("a", 1), ("b", 2), ("c", 3)].map(|(name, port)| site.start(name, port, "peers"));
    one_cluster(&[&a, &b, &c], &[]).await;
    site.kill(&c).await;
    b.add(2).await;
    b.supervisor.shut_down(Shutdown::Leave);
    b.handle.status().stopped().await.unwrap();
    assert_eq!((a.members(), a.values().await), (vec!["a".into(), "c".into()], vec![2]));
}

#[tokio::test(start_paused = true)]
async fn departures_shrink_the_write_majority_but_crashes_do_not() {
    for (how, expected) in [(Shutdown::Stop, (2, 2)), (Shutdown::Leave, (2, 2)), (Shutdown::Kill, (2, 3))] {
        let site = Site::new();
        site.publish("peers", &[1, 2, 3, 4, 5]);
        let start = |(name, port)| site.start_with(name, port, "peers", |config| config.evict_after = Some(MINUTE));
        let nodes = [("a", 1), ("b", 2), ("c", 3), ("d", 4), ("e", 5)].map(start);
        one_cluster(&nodes.each_ref(), &[]).await;
        let required = Required::Majority(nodes[0].handle.majority());

        for node in &nodes[2..] {
            node.supervisor.shut_down(how);
        }
        join_all(nodes[2..].iter().map(|node| node.handle.status().stopped())).await;

        // The outcome is the number of members that store the write, and the number that is required.
        let receipt = nodes[0].handle.execute(Op::CounterAdd { name: "jobs".into(), delta: 1 }).await.unwrap();
        let outcome = nodes[0].handle.await_required(receipt, required, Instant::now() + 4 * SECOND).await;
        assert_eq!(outcome, expected, "{how:?}");
    }
}

/// Where a node keeps its data.
#[derive(Clone, Copy, Debug)]
enum Storage {
    Memory,
    Disk,
}

/// The two seeds `a` and `b`, by name and by address.
const SEED_LISTS: [&str; 2] = ["a@one b@two", "one two"];

/// Runs a cluster of four with the value 1. Its two seeds leave, and start a second cluster with the value 2 before the
/// other members reach them. Returns the seeds, followed by those members.
async fn restart_seeds_empty(site: &Site, list: &str, seeds: Storage, others: Storage) -> [Node; 4] {
    site.publish("one", &[1]);
    site.publish("two", &[2]);
    let start = |name, port, storage| {
        site.start_with(name, port, list, |config| {
            config.evict_after = Some(10 * MINUTE);
            if let Storage::Disk = storage {
                config.disk = Disk::new(Some(site.folder.path().into()));
            }
        })
    };
    let [a, b, c, d] = [start("a", 1, seeds), start("b", 2, seeds), start("c", 3, others), start("d", 4, others)];
    one_cluster(&[&a, &b, &c, &d], &[]).await;
    c.add(1).await;
    one_cluster(&[&a, &b, &c, &d], &[1]).await;

    for seed in [b, a] {
        seed.supervisor.shut_down(Shutdown::Leave);
        seed.handle.status().stopped().await.unwrap();
        let _ = std::fs::remove_dir_all(site.folder.path().join(seed.handle.name()));
    }
    sleep(MINUTE).await;

    site.network.partition([vec![key("a"), key("b")]].into_iter());
    let [a, b] = [start("a", 1, seeds), start("b", 2, seeds)];
    one_cluster(&[&a, &b], &[]).await;
    a.add(2).await;
    site.network.heal_all();
    [a, b, c, d]
}

#[tokio::test(start_paused = true)]
async fn diskless_seeds_that_have_left_rejoin_the_members_that_kept_running() {
    for list in SEED_LISTS {
        for others in [Storage::Memory, Storage::Disk] {
            println!("seeds {list}, other members with {others:?}");
            let site = Site::new();

            let nodes = restart_seeds_empty(&site, list, Storage::Memory, others).await;

            one_cluster(&nodes.each_ref(), &[1, 2]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn seeds_with_wiped_disks_stay_apart_from_the_cluster_that_they_have_left() {
    for list in SEED_LISTS {
        for others in [Storage::Memory, Storage::Disk] {
            println!("seeds {list}, other members with {others:?}");
            let site = Site::new();

            let [a, b, c, d] = restart_seeds_empty(&site, list, Storage::Disk, others).await;
            sleep(2 * MINUTE).await;

            one_cluster(&[&a, &b], &[2]).await;
            one_cluster(&[&c, &d], &[1]).await;
        }
    }
}

/// What a node logs when it starts a cluster.
const STARTS_CLUSTER: &str = "so this node starts one";
const SAMPLED_NODES: u16 = 10;

/// Starts nodes at these ports. Each lookup returns a random `answer_size` of the ports 1 to [`SAMPLED_NODES`].
fn start_with_partial_answers(site: &Site, ports: impl Iterator<Item = u16>, answer_size: usize) -> Vec<Node> {
    // Each node has a host of its own, so that simultaneous lookups get independent answers.
    let draw_answers = move |faults: &mut Faults| {
        for node in 1..=SAMPLED_NODES {
            let mut all: Vec<_> = (1..=SAMPLED_NODES).collect();
            let answer = (0..answer_size).map(|_| all.swap_remove(faults.random(all.len() as u64 - 1) as usize));
            let answer = answer.collect();
            faults.records.insert(format!("peers{node}:7117"), answer);
        }
    };
    draw_answers(&mut site.faults());

    let faults = Arc::clone(&site.faults);
    tokio::spawn(async move {
        loop {
            sleep(SECOND / 10).await;
            draw_answers(&mut faults.lock().unwrap());
        }
    });
    ports.map(|port| site.start(&format!("n{port}"), port, &format!("peers{port}"))).collect()
}

/// Runs a test on a fresh site for each of a few seeds, which fix the DNS answers.
fn for_each_seed(test: impl AsyncFn(Site)) {
    for seed in rumormill_sim::seeds::seeds(3) {
        println!("seed {seed}");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(async {
            let site = Site::new();
            site.faults().random_state = seed;
            test(site).await;
        });
    }
}

#[test]
fn partial_dns_answers_start_one_cluster_about_as_soon_as_full_ones() {
    for_each_seed(async |site| {
        let started = Instant::now();

        let nodes = start_with_partial_answers(&site, 1..=SAMPLED_NODES, 3);
        join_all(nodes.iter().map(when_ready)).await;

        // Full answers need 5 s. One of the 60 lookups in three times as long has a node's address almost surely.
        let elapsed = started.elapsed();
        println!("ready after {elapsed:?} of virtual time");
        assert!(elapsed < 15 * SECOND);
        one_cluster(&nodes.iter().collect::<Vec<_>>(), &[]).await;
    });
}

#[test]
fn partial_dns_answers_start_no_cluster_beside_a_member() {
    for_each_seed(async |site| {
        let log = Log::capture();
        let member = site.start("z", SAMPLED_NODES, "");
        member.add(1).await;

        let nodes = start_with_partial_answers(&site, 1..SAMPLED_NODES, 3);

        for (_, values) in join_all(nodes.iter().map(when_ready)).await {
            assert_eq!(values, [1]);
        }
        assert_eq!(log.count(STARTS_CLUSTER), 0);
    });
}

#[tokio::test(start_paused = true)]
async fn first_answers_that_look_like_a_cycle_start_no_cluster_beside_a_member() {
    let site = Site::new();
    let member = site.start("z", 3, "");
    member.add(1).await;
    site.publish("one", &[2]);
    site.publish("two", &[1]);
    let nodes = [site.start("a", 1, "one"), site.start("b", 2, "two")];

    let list_member = async {
        sleep(SECOND).await;
        site.publish("two", &[3]);
    };
    let (ready, ()) = tokio::join!(join_all(nodes.iter().map(when_ready)), list_member);

    assert!(ready.iter().all(|(_, values)| *values == [1]), "{ready:?}");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_have_found_each_other_start_one_cluster_during_a_dns_outage() {
    let log = Log::capture();
    let site = Site::new();
    site.publish("one", &[1]);
    site.publish("two", &[1, 2]);
    let a = site.start("a", 1, "one");
    sleep(SECOND / 2).await;
    let b = site.start("b", 2, "two");

    // Only `b` finds the other node, and its last answer before the outage omits that node.
    for ports in [&[1][..], &[2], &[]] {
        sleep(SECOND).await;
        site.publish("two", ports);
    }

    one_cluster(&[&a, &b], &[]).await;
    assert_eq!(log.count(STARTS_CLUSTER), 1);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_outlasts_a_dns_outage_and_ends_when_the_answers_settle_without_it() {
    // The long outage exceeds the 30 s of an omitted address. The answers of the host `healthy` continue.
    for (seeds, outage) in [("peers", SECOND / 2), ("peers", 2 * MINUTE), ("peers healthy", 2 * MINUTE)] {
        println!("seeds {seeds}, outage of {outage:?}");
        let site = Site::new();
        let other_secret = Identity::derived("another secret that only a test uses", "stranger").unwrap();
        let _stranger = site.launch(site.config("stranger", ""), 9, other_secret);
        site.publish("healthy", &[1]);
        site.publish("peers", &[1, 9]);
        let node = site.start("a", 1, seeds);
        sleep(10 * SECOND).await;

        // One answer omits the stranger, and then the lookups fail.
        site.publish("peers", &[1]);
        sleep(SECOND * 3 / 2).await;
        site.publish("peers", &[]);
        sleep(outage).await;
        assert!(not_ready(&node).contains("different secrets"), "{}", not_ready(&node));

        site.publish("peers", &[1]);
        assert_eq!(when_ready(&node).await, (1, vec![]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_withdrawn_node_starts_no_cluster_and_hardly_delays_the_others() {
    let site = Site::new();
    site.publish("peers", &[1, 2]);
    let withdrawn = site.start("a", 1, "peers");
    let listed = site.start("b", 2, "peers");

    // The lowest name is withdrawn a second before it would start the cluster, so the answers have not settled by then.
    sleep(4 * SECOND).await;
    site.publish("peers", &[2]);
    sleep(2 * SECOND).await;
    assert!(withdrawn.handle.status().readiness().is_err());

    let started = Instant::now();
    when_ready(&listed).await;
    assert!(started.elapsed() < 3 * SECOND, "{:?} of virtual time", started.elapsed());
    one_cluster(&[&withdrawn, &listed], &[]).await;
}
