//! Every kind of watch: it converges to the store, starves no key, and lets other tasks run.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt as _;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Change, Error, Member, Node, Value, Watch};
use rumormill_sim::seeds::{reseed, seeds};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::MINUTE;

/// The pause between writes. Every reader needs longer for a change.
const STEP: Duration = Duration::from_millis(40);
/// Sorts before, among and after the other keys of the map.
const BUSY_KEYS: [&str; 3] = ["a-busy", "k3-busy", "z-busy"];

struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }
}

/// What the watches of one node have reported, or what its reads return.
#[derive(Clone, Debug, Default, PartialEq)]
struct View {
    watched: BTreeMap<String, u64>,
    reconciled: BTreeMap<String, u64>,
    key: Option<Value>,
    total: i64,
    members: Vec<Member>,
}

impl View {
    async fn of(node: &Node) -> Self {
        let watched: BTreeMap<_, _> = node.map("map").iter().map(Result::unwrap).collect();
        let key = node.key("key").value().await.unwrap();
        let total = node.counter("counter").get();
        Self { reconciled: watched.clone(), watched, key, total, members: node.members() }
    }

    fn without_busy_keys(mut self) -> Self {
        for entries in [&mut self.watched, &mut self.reconciled] {
            entries.retain(|key, _| !BUSY_KEYS.contains(&key.as_str()));
        }
        self
    }
}

fn apply(entries: &mut BTreeMap<String, u64>, change: Change<u64>) {
    let value = change.value.unwrap();
    assert_ne!(entries.get(&change.key), value.as_ref(), "{} has not changed", change.key);
    match value {
        Some(value) => entries.insert(change.key, value),
        None => entries.remove(&change.key),
    };
}

/// The view that a reader updates, and the source of its pauses.
struct Reader {
    seen: Arc<Mutex<View>>,
    random: Random,
}

/// Reads slowly, and cancels a call of `next` whenever it takes long.
async fn read<T>(mut watch: Watch<T>, Reader { seen, mut random }: Reader, apply: fn(&mut View, T)) {
    loop {
        if let Ok(item) = timeout(STEP * random.below(4) as u32, watch.next()).await {
            apply(&mut seen.lock().unwrap(), item.unwrap());
        }
        sleep(STEP * (2 + random.below(4) as u32)).await;
    }
}

/// A reader of each kind. The one that reconciles has processed the current entries, and starts after a further write.
async fn start_readers(node: &Node, readers: &mut JoinSet<()>, random: &mut Random) -> Arc<Mutex<View>> {
    let map = node.map::<u64>("map");
    let mut view = View::default();
    let mut known = BTreeMap::new();

    let mut earlier = map.watch();
    while let Ok(change) = timeout(STEP, earlier.next()).await {
        let change = change.unwrap();
        known.insert(change.key.clone(), change.version);
        apply(&mut view.reconciled, change);
    }
    known.retain(|key, _| view.reconciled.contains_key(key));
    let resumed = map.reconcile(known);
    map.remove("k0").await.unwrap();

    let seen = Arc::new(Mutex::new(view));
    let mut reader = || Reader { seen: Arc::clone(&seen), random: Random(random.below(1 << 30)) };
    readers.spawn(read(map.watch(), reader(), |view, change| apply(&mut view.watched, change)));
    readers.spawn(read(resumed, reader(), |view, change| apply(&mut view.reconciled, change)));
    readers.spawn(read(node.key("key").watch(), reader(), |view, value| view.key = value));
    readers.spawn(read(node.counter("counter").watch(), reader(), |view, total| view.total = total));
    readers.spawn(read(node.watch_members(), reader(), |view, members| view.members = members));
    seen
}

fn change_something(network: &Network, node: &Node, random: &mut Random) {
    let map = node.map::<u64>("map");
    let key = node.key("key");
    let counter = node.counter("counter");
    let name = format!("k{}", random.below(12));
    let value = random.below(1_000);
    let ttl = Duration::from_millis(1 + random.below(2_000));

    match random.below(20) {
        0..4 => map.insert(&name, &value).detach(),
        4..6 => map.insert_with_ttl(&name, &value, ttl).detach(),
        6..8 => map.remove(&name).detach(),
        8 => map.expire(&name, ttl).detach(),
        9 => key.set(value.to_string()).detach(),
        10 => key.with_ttl(ttl).set_field(name, value.to_string()).detach(),
        11 => key.delete().detach(),
        12 => counter.add(value as i64).detach(),
        13 => counter.add_with_ttl(value as i64, ttl).detach(),
        14 => counter.reset().detach(),
        15 => node.set_label("load", value.to_string()).unwrap(),
        16 => node.remove_label("load"),
        17 => node.set_ready(value.is_multiple_of(2)),
        18 => network.cut_off(node),
        _ => network.heal_all(),
    }
}

async fn check_against_the_store<const N: usize>(names: [&str; N], seed: u64) {
    println!("seed {seed}, nodes {names:?}");
    let network = Network::new();
    let mut random = Random(seed);
    let mut readers = JoinSet::new();
    let mut seen = Vec::new();
    let nodes = network.start(names).await;
    let map = nodes[0].map::<u64>("map");
    for key in 0..8 {
        map.insert(&format!("k{key}"), &key).await.unwrap();
    }
    for node in &nodes {
        seen.push(start_readers(node, &mut readers, &mut random).await);
    }

    let mut turn = 0;
    let mut write_busy_keys = async || {
        turn += 1;
        for key in BUSY_KEYS {
            map.insert(key, &turn).detach();
        }
        sleep(STEP).await;
    };
    for _ in 0..120 {
        change_something(&network, &nodes[random.below(N as u64) as usize], &mut random);
        write_busy_keys().await;
    }
    network.heal_all();

    // The deadlines pass, and each node has to report all other changes although the busy keys keep changing.
    let started = Instant::now();
    for (node, seen) in nodes.iter().zip(&seen) {
        loop {
            write_busy_keys().await;
            let stored = View::of(node).await.without_busy_keys();
            let seen = seen.lock().unwrap().clone().without_busy_keys();
            if seen == stored && started.elapsed() > Duration::from_secs(3) {
                break;
            }
            assert!(started.elapsed() < MINUTE / 2, "{} has seen {seen:?} of {stored:?}", node.name());
        }
    }

    // Once all writes have ended, the busy keys have to agree too.
    network.settled().await;
    sleep(MINUTE / 2).await;
    for (node, seen) in nodes.iter().zip(&seen) {
        let stored = View::of(node).await;
        assert_eq!(*seen.lock().unwrap(), stored, "{}", node.name());
    }
    assert!(readers.try_join_next().is_none(), "a reader has failed");
}

#[tokio::test(start_paused = true)]
async fn slow_readers_of_a_lone_node_see_what_it_stores() {
    for seed in seeds(3) {
        check_against_the_store(["one"], reseed(seed)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_readers_see_what_their_nodes_store_despite_partitions() {
    for seed in seeds(2) {
        check_against_the_store(["one", "two", "three"], reseed(seed)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_of_new_keys_hides_neither_current_entries_nor_a_removal() {
    let [node] = Network::new().start(["one"]).await;
    let map = node.map::<u64>("map");
    let mut seen = BTreeMap::new();
    for key in ["a", "b", "y", "z"] {
        map.insert(key, &0).await.unwrap();
    }
    let mut watch = map.watch();

    // Two keys arrive for each one that the watch reports.
    for turn in 0..200 {
        for new in 0..2 {
            map.insert(&format!("order-{turn:03}-{new}"), &0).await.unwrap();
        }
        if seen.contains_key("z") {
            map.remove("a").await.unwrap();
        }
        apply(&mut seen, watch.next().await.unwrap());
    }

    assert!(!seen.contains_key("a"));
    assert!(["b", "y", "z"].iter().all(|key| seen.contains_key(*key)));
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_withholds_only_the_removal_of_a_key_that_it_never_had() {
    let [node] = Network::new().start(["one"]).await;
    let map = node.map::<u64>("map");
    let mut watch = map.reconcile([("never", 5), ("briefly", 5)]);
    assert!(timeout(MINUTE, watch.next()).await.is_err());

    map.insert("briefly", &1).await.unwrap();
    map.remove("briefly").await.unwrap();
    let change = timeout(MINUTE, watch.next()).await.unwrap().unwrap();
    assert_eq!((change.key.as_str(), change.value.unwrap()), ("briefly", None));
    assert!(timeout(MINUTE, watch.next()).await.is_err());
}

/// Whether another task runs while `step` is repeated a thousand times.
async fn yields(mut step: impl AsyncFnMut()) -> bool {
    let other = tokio::spawn(async {});
    for _ in 0..1_000 {
        step().await;
    }
    other.is_finished()
}

#[tokio::test(start_paused = true)]
async fn loops_over_ready_results_let_other_tasks_run() {
    let [node] = Network::new().start(["one"]).await;
    let map = node.map::<f64>("map");
    for key in 0..1_000 {
        map.insert(&key.to_string(), &1.0).detach();
    }
    map.insert("last", &1.0).await.unwrap();

    let mut watch = map.watch();
    let mut known = Vec::new();
    assert!(yields(async || known.push(watch.next().await.unwrap())).await);
    assert!(yields(async || assert!(map.insert("rejected", &f64::NAN).await.is_err())).await);
    assert!(yields(async || node.joined(MINUTE).await.unwrap()).await);

    // The comparison continues after each batch of unchanged keys.
    let mut resumed = map.reconcile(known.into_iter().map(|change| (change.key, change.version)));
    assert_eq!(timeout(MINUTE, resumed.next()).await.unwrap().unwrap().key, "last");

    let mut members = node.watch_members();
    node.stop().await.unwrap_err();
    assert!(yields(async || assert_matches!(members.next().await, Err(Error::Stopped))).await);
}

#[tokio::test(start_paused = true)]
async fn as_a_stream_a_watch_ends_after_its_first_error() {
    let [node] = Network::new().start(["one"]).await;
    let mut totals = node.counter("counter").watch();
    assert_matches!(totals.next().now_or_never(), Some(Ok(0)));

    node.stop().await.unwrap();
    let rest: Vec<_> = futures_util::StreamExt::collect(totals).await;
    assert_matches!(rest[..], [Err(Error::Stopped)], "{rest:?}");
}
