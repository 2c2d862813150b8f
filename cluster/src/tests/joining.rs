//! Cluster identity and readiness, with tokio's paused clock.

use std::time::Duration;

use rumormill_core::storage::Limits;
use rumormill_core::typed::Key;
use rumormill_store::node::Disk;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::{Cluster, Guest, Node, all_have, in_seconds, key, targets, until};
use crate::clock::Clock;
use crate::config::Config;
use crate::config::address::seed;
use crate::counts::Count;
use crate::protocol::{ControlMessage, HELLO_BYTES_MAX, encode};
use crate::replica::{Edit, Op, Outcome};
use crate::supervisor::Shutdown;
use crate::test_support::log::Log;
use crate::transport::{Connection as _, Transport as _};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

/// A network whose wall clock follows tokio's, and a data directory for nodes that ask for one.
struct Site {
    cluster: Cluster,
    clock: Clock,
    folder: TempDir,
}

impl Site {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        Self { cluster: Cluster::default(), clock: Clock::simulated(in_seconds(0)), folder }
    }

    fn start_with(&self, name: &str, seeds: &[&str], change: impl FnOnce(&mut Config)) -> Node {
        self.cluster.network.heal(key(name));
        self.cluster.start_with(name, seeds, |config| {
            config.clock = Clock::simulated(self.clock.wall_us());
            change(config);
        })
    }

    fn start(&self, name: &str, seeds: &[&str]) -> Node {
        self.start_with(name, seeds, |_| {})
    }

    fn start_on_disk(&self, name: &str, seeds: &[&str]) -> Node {
        self.start_with(name, seeds, |config| {
            config.disk = Disk::new(Some(self.folder.path().into()));
            let limits = config.core.limits.unwrap();
            config.core.limits =
                Some(Limits { text_bytes: 1_000, payload_bytes: 8_000, store_text_bytes: 1 << 20, ..limits });
        })
    }

    /// Starts a cluster on disks that stores one value.
    async fn form<const N: usize>(&self, names: [&str; N], value: i64) -> [Node; N] {
        let nodes = names.map(|name| self.start_on_disk(name, &names[..1]));
        all_have(&nodes.each_ref(), &names, &[]).await;
        nodes[0].add(value).await;
        all_have(&nodes.each_ref(), &names, &[value]).await;
        sleep(5 * SECOND).await;
        nodes
    }

    async fn kill(&self, node: &Node) {
        self.cluster.network.kill(key(node.handle.name()));
        node.supervisor.shut_down(Shutdown::Kill);
        node.handle.status().stopped().await.unwrap_err();
    }
}

fn is_ready(node: &Node) -> bool {
    node.handle.status().readiness().is_ok()
}

/// The node's values at the moment when it becomes ready.
async fn values_when_ready(node: &Node) -> Vec<i64> {
    let (mut status, started) = (node.handle.status().clone(), Instant::now());
    while !is_ready(node) {
        tokio::time::timeout_at(started + MINUTE, status.changed()).await.expect("the node should be ready").unwrap();
    }
    assert!(!status.may_be_stale());
    node.values().await
}

#[tokio::test(start_paused = true)]
async fn a_departed_seed_is_dialed_with_backoff_unless_it_is_the_only_one() {
    let names = ["n1", "n2", "n3"];
    for seeds in [&names[..1], &names[..2], &names[..]] {
        let site = Site::new();
        let nodes = names.map(|name| site.start(name, seeds));
        all_have(&nodes.each_ref(), &names, &[]).await;
        sleep(5 * SECOND).await;
        nodes[0].supervisor.shut_down(Shutdown::Leave);
        nodes[0].handle.status().stopped().await.unwrap();
        site.cluster.network.kill(key("n1"));
        sleep(MINUTE).await;

        site.cluster.network.heal(key("n1"));
        let silent = site.cluster.network.node(key("n1"), 1);
        let deadline = Instant::now() + MINUTE;
        let mut dials = Vec::new();
        while let Ok(Some(connection)) = tokio::time::timeout_at(deadline, silent.accept()).await {
            dials.push(connection);
        }

        // Two members dial, either every 2 s, or after a backoff of more than 11 s. An idle member skips three ticks of
        // 250 ms, so a dial can be that late, which leaves each member at least 21 dials in the minute.
        let expected = if seeds.len() == 1 { 42..=62 } else { 2..=12 };
        assert!(expected.contains(&dials.len()), "{} dials with the seeds {seeds:?}", dials.len());
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_seed_finds_its_cluster_again_after_it_has_left() {
    for address in ["n1@127.0.0.1:1", "127.0.0.1:1"] {
        // The absences cover the phases of the longest backoff.
        for (size, absence_s) in [(2, 1), (3, 50), (2, 54), (3, 58), (2, 62), (3, 200)] {
            let log = Log::capture();
            let site = Site::new();
            let start = |name| site.start_with(name, &[], |config| config.seeds = vec![seed(address).unwrap()]);
            let names = &["n1", "n2", "n3"][..size];
            let nodes: Vec<_> = names.iter().copied().map(start).collect();
            all_have(&nodes.iter().collect::<Vec<_>>(), names, &[]).await;
            sleep(5 * SECOND).await;
            nodes[1].add(1).await;
            nodes[0].supervisor.shut_down(Shutdown::Leave);
            nodes[0].handle.status().stopped().await.unwrap();
            site.cluster.network.kill(key("n1"));
            sleep(absence_s * SECOND).await;

            let [returned, new] = ["n1", "n4"].map(start);
            let values = tokio::join!(values_when_ready(&returned), values_when_ready(&new));
            assert_eq!(values, (vec![1], vec![1]), "{address} after {absence_s} s");
            assert_eq!(log.count("so this node starts one"), 1, "{address} after {absence_s} s");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reusing_a_dead_members_name_does_not_merge_clusters() {
    let site = Site::new();
    let [one, two, three] = site.form(["n1", "n2", "n3"], 1).await;
    site.kill(&two).await;
    let staging = site.start("n4", &[]);
    staging.add(4).await;
    let two = site.start("n2", &["n4"]);
    sleep(MINUTE).await;
    // The identity survives a restart.
    site.kill(&one).await;
    site.kill(&three).await;
    let one = site.start_on_disk("n1", &[]);
    sleep(MINUTE).await;
    assert_eq!((one.values().await, two.values().await), (vec![1], vec![4]));
    assert_eq!(two.members(), ["n2", "n4"]);
    assert!(one.counts.get(Count::OtherCluster) > 0 && two.counts.get(Count::OtherCluster) > 0);
    assert!(one.handle.connections().await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_seed_in_another_cluster_needs_an_explicit_join() {
    let site = Site::new();
    let [one, two] = site.form(["n1", "n2"], 1).await;
    let [three, four] = site.form(["n3", "n4"], 3).await;
    site.kill(&two).await;
    let two = site.start_on_disk("n2", &["n3"]);
    sleep(MINUTE).await;
    assert_eq!((two.values().await, three.values().await), (vec![1], vec![3]));
    // A member that is down during the merge is still recognized.
    site.kill(&four).await;
    one.handle.connect(targets(&["n3"]).remove(0)).await.unwrap();
    let all = ["n1", "n2", "n3", "n4"];
    all_have(&[&one, &two, &three], &all, &[1, 3]).await;
    sleep(MINUTE).await;
    site.kill(&three).await;
    let four = site.start_on_disk("n4", &[]);
    all_have(&[&four], &all, &[1, 3]).await;
}

#[tokio::test(start_paused = true)]
async fn cluster_names_must_match_unless_one_is_missing() {
    let site = Site::new();
    let start = |name, cluster: Option<&str>| {
        site.start_with(name, &["n1"], |config| config.cluster_name = cluster.map(Into::into))
    };
    let (one, two) = (start("n1", Some("production")), start("n2", Some("staging")));
    let (three, four) = (start("n3", Some("production")), start("n4", None));
    one.handle.connect(targets(&["n2"]).remove(0)).await.unwrap();
    sleep(MINUTE).await;
    all_have(&[&one, &three, &four], &["n1", "n3", "n4"], &[]).await;
    let why = two.handle.status().readiness().unwrap_err().to_string();
    assert!(why.contains("--cluster-name differs"), "{why}");
}

#[tokio::test(start_paused = true)]
async fn restarted_diskless_members_rejoin_the_survivor() {
    let site = Site::new();
    let [one, two, three] = site.form(["n1", "n2", "n3"], 1).await;
    site.cluster.network.cut_off(key("n3"));
    site.kill(&one).await;
    site.kill(&two).await;
    let (one, two) = (site.start("n1", &[]), site.start("n2", &["n1"]));
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;
    sleep(5 * SECOND).await;
    site.cluster.network.heal(key("n3"));
    all_have(&[&one, &two, &three], &["n1", "n2", "n3"], &[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_diskless_member_rejoins_while_its_seed_is_down() {
    let site = Site::new();
    let [one, two, _three] = site.form(["n1", "n2", "n3"], 1).await;
    site.kill(&one).await;
    site.kill(&two).await;
    assert_eq!(values_when_ready(&site.start("n2", &["n1"])).await, [1]);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_gets_an_id_once_all_members_are_connected() {
    let site = Site::new();
    let names = ["n1", "n2", "n3"];
    for node in site.form(names, 1).await {
        site.kill(&node).await;
    }

    // Without this file, the directories are those of a cluster that has no id.
    let file = |name: &str| site.folder.path().join(name).join("cluster.json");
    for name in names {
        std::fs::remove_file(file(name)).unwrap();
    }
    let ids =
        |name| serde_json::from_slice::<serde_json::Value>(&std::fs::read(file(name)).unwrap()).unwrap()["ids"].take();

    let _first = ["n1", "n2"].map(|name| site.start_on_disk(name, &[]));
    sleep(10 * SECOND).await;
    assert_eq!(ids("n1"), json!([]));

    let _last = site.start_on_disk("n3", &[]);
    sleep(10 * SECOND).await;
    assert_eq!(ids("n1").as_array().unwrap().len(), 1);
    assert_eq!(names.map(ids), [(); 3].map(|()| ids("n1")));
}

#[tokio::test(start_paused = true)]
async fn newcomers_wait_for_their_seed_instead_of_joining_each_other() {
    let lists: [[&[&str]; 3]; 2] = [[&["n9", "n1", "n2", "n3"]; 3], [&["n2"], &["n3"], &["n9"]]];
    for [first, second, third] in lists {
        let site = Site::new();
        let seed = site.start("n9", &[]);
        seed.add(9).await;
        site.cluster.network.cut_off(key("n9"));
        let nodes = [site.start("n1", first), site.start("n2", second), site.start("n3", third)];
        sleep(MINUTE).await;
        assert!(!nodes.iter().any(is_ready));
        site.cluster.network.heal(key("n9"));
        assert_eq!(futures_util::future::join_all(nodes.iter().map(values_when_ready)).await, [[9]; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_that_only_list_each_other_form_one_cluster() {
    let lists: [[&[&str]; 3]; 2] = [[&["n2", "n3"], &["n1", "n3"], &["n1", "n2"]], [&["n2"], &["n3"], &["n1"]]];
    for [first, second, third] in lists {
        let site = Site::new();
        let nodes = [site.start("n1", first), site.start("n2", second), site.start("n3", third)];
        all_have(&nodes.each_ref(), &["n1", "n2", "n3"], &[]).await;
        until("all are ready", async || nodes.iter().all(is_ready)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_returning_member_needs_its_missed_writes_to_be_ready() {
    let site = Site::new();
    let [one, two] = site.form(["n1", "n2"], 1).await;
    assert_eq!(two.ask(json!({"type": "leave"})).await["type"], "leave_ok");
    until("n2 has left", async || two.members() == ["n2"]).await;
    sleep(5 * SECOND).await;
    one.add(2).await;
    site.cluster.network.set_latency(SECOND / 10);
    assert_eq!(one.ask(json!({"type": "join", "node_id": "n2"})).await["type"], "join_ok");
    assert_eq!(values_when_ready(&two).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn returning_removed_members_do_not_vouch_for_each_other() {
    for (second_seeds, outage) in [(&["n4"][..], 0), (&["n4"], 10), (&[], 0), (&[], 10)] {
        let site = Site::new();
        let [one, two, three] = site.form(["n1", "n2", "n3"], 1).await;

        // A newcomer takes over, and removes all three founders.
        site.kill(&one).await;
        site.kill(&two).await;
        let four = site.start_on_disk("n4", &["n3"]);
        all_have(&[&four], &["n1", "n2", "n3", "n4"], &[1]).await;
        site.kill(&three).await;
        for name in ["n1", "n2", "n3"] {
            assert_eq!(four.ask(json!({"type": "remove", "node_id": name})).await["type"], "remove_ok");
        }
        four.add(2).await;

        // Two of them return, and at first reach only each other.
        site.cluster.network.set_latency(SECOND / 100);
        site.cluster.network.cut_off(key("n4"));
        let returners = [site.start_on_disk("n1", &["n4"]), site.start_on_disk("n2", second_seeds)];
        let heal = async {
            sleep(outage * SECOND).await;
            site.cluster.network.heal(key("n4"));
        };
        let (values, ()) = tokio::join!(futures_util::future::join_all(returners.iter().map(values_when_ready)), heal);

        assert_eq!(values, [[1, 2]; 2], "{second_seeds:?}, {outage} s");
    }
}

#[tokio::test(start_paused = true)]
async fn restarted_members_do_not_wait_for_a_dead_seed() {
    let site = Site::new();
    for node in site.form(["n1", "n2"], 1).await {
        site.kill(&node).await;
    }
    let nodes = ["n1", "n2"].map(|name| site.start_on_disk(name, &["n9"]));
    sleep(2 * SECOND).await;
    assert!(nodes.iter().all(is_ready));
}

#[tokio::test(start_paused = true)]
async fn a_cloned_member_needs_its_missed_writes_to_be_ready() {
    let site = Site::new();
    let [one, two] = site.form(["n1", "n2"], 1).await;
    let clone = site.start("n2", &["n1"]);
    until("the original node is no longer ready", async || !is_ready(&two)).await;
    one.add(2).await;
    assert_eq!(values_when_ready(&clone).await, [1, 2]);
    sleep(5 * SECOND).await;
    clone.stop().await;
    site.cluster.network.set_latency(SECOND / 10);
    assert_eq!(values_when_ready(&two).await, [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_lone_restarted_node_may_be_stale_and_keeps_peer_limits() {
    let site = Site::new();
    for node in site.form(["n1", "n2"], 1).await {
        site.kill(&node).await;
    }
    let one = site.start_on_disk("n1", &[]);
    until("n1 is ready", async || is_ready(&one)).await;
    assert!(one.handle.status().may_be_stale());
    let written = one.ask(json!({"type": "write", "key": "k", "value": "x".repeat(300)})).await;
    assert_eq!(written["type"], "write_ok", "{written}");
    let _two = site.start_on_disk("n2", &[]);
    until("n1 has caught up", async || !one.handle.status().may_be_stale()).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_clock_sample_replaces_that_of_the_handshake() {
    let site = Site::new();
    let one = site.start("n1", &[]);
    let guest = Guest::new(&site.cluster, key("n2"));
    let link = guest.0.dial(&[key("n1")], &[([127, 0, 0, 1], 1).into()]).await.unwrap();
    link.send_reliable(Guest::hello_at("n2", 1, Some(in_seconds(3_600)))).await.unwrap();
    link.receive_first(HELLO_BYTES_MAX).await.unwrap();
    until("the skew is reported", async || one.handle.status().peers().clock_ahead_s < 0).await;
    link.send_reliable(encode(&ControlMessage::Clock { us: site.clock.wall_us() }).into()).await.unwrap();
    until("the skew is gone", async || one.handle.status().peers().clock_ahead_s == 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_node_counts_without_its_seeds_and_merges_later() {
    let (cluster, clock) = (Cluster::default(), Clock::simulated(in_seconds(0)));
    let start = |name| {
        cluster.start_with(name, &["n1", "n2"], |config| {
            config.clock = clock;
            config.core.config.incarnation = clock.wall_us();
        })
    };
    let edit = async |node: &Node, name: &'static [u8], edit| {
        let receipt = node.handle.execute(Op::Edit { key: Key::new(0, name), edit, ttl_ms: None }).await;
        receipt.map(|receipt| Outcome::of(&receipt).sum())
    };
    let add = async |node: &Node, delta| edit(node, b"hits", Edit::Increment { delta }).await;
    let add_to_field = async |node: &Node| edit(node, b"hash", Edit::IncrementField { name: vec![], delta: 1 }).await;

    let one = start("n1");
    sleep(MINUTE).await;
    assert_eq!(add(&one, 1).await, Ok(1));
    assert_eq!(add_to_field(&one).await, Ok(1));
    let two = start("n2");
    sleep(MINUTE).await;
    assert_eq!((add(&two, 1).await, add_to_field(&two).await), (Ok(2), Ok(2)));

    // It loses its data, and cannot reach its cluster.
    one.stop().await;
    cluster.network.cut_off(key("n2"));
    sleep(SECOND).await;
    let one = start("n1");
    sleep(MINUTE).await;
    assert_eq!(add(&one, 4).await, Ok(4));
    cluster.network.heal(key("n2"));
    sleep(MINUTE).await;
    assert_eq!((add(&one, 0).await, add(&two, 0).await, add_to_field(&one).await), (Ok(6), Ok(6), Ok(3)));
}
