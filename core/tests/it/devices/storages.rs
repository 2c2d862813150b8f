//! The same scenarios on the heap and on a fixed storage, with frames of 222 bytes and 10 % loss.

use rumormill_core::data_type::Application;
use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Config, Member, Now, Value, fixed_storage};
use rumormill_sim::{Cluster, Delay, Links, Speaker, State};

use crate::support::{Rng, for_seeds, reseed, reseeded, sample};

fixed_storage! {
    struct Board { nodes: 3, rows: 12, known_peers: 3, keys: 2_500, rumors: 64, id_bytes: 2, ..Limits::LEAST }
}

const FRAME_BYTES: usize = 222;

fn cluster<S: Application>(seed: u64) -> Cluster<Speaker<S>> {
    let links = Links { delay: Delay::Constant(20_000), loss: 0.1, ..Links::default() };
    let mut cluster = Cluster::new(3, links, reseed(seed), |seat| {
        Speaker::new(seat.member_with(Config::default(), Board::LIMITS), |_| true, FRAME_BYTES)
    });
    for at in 0..3 {
        cluster.set_clock(at, None);
    }
    cluster.fall_silent(60_000);
    cluster
}

/// One node misses `missed` keys, and returns while the others keep making 50 writes a second. Returns a hash of all
/// messages.
fn catch_up<S: Application>(seed: u64, missed: i64, within_s: i64) -> u64 {
    let mut cluster = cluster::<S>(seed);
    cluster.partition(&[0]);

    for number in 0..missed + 50 * within_s {
        if number == missed {
            cluster.heal();
        }
        let [key, value] = [if number < missed { number } else { missed + number % 500 }, number].map(Value::Int);
        cluster.with(1 + number as usize % 2, |node, now| node.update(now, Change::Write { key, value })).unwrap();
        cluster.run_for_ms(20);

        if number % 50 == 0 && (0..missed).all(|key| cluster.node(0).store().map.get(Value::Int(key)).is_some()) {
            return cluster.fingerprint();
        }
    }
    panic!("the node should catch up within {within_s} s: {}", cluster.summary());
}

#[test]
fn a_node_catches_up_under_load_with_the_same_messages_on_both_storages() {
    for_seeds(sample(10), |seed| assert_eq!(catch_up::<Board>(seed, 500, 30), catch_up::<Heap>(seed, 500, 30)));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn pushes_never_starve_a_node_that_catches_up() {
    for_seeds(sample(200), |seed| _ = catch_up::<Heap>(seed, 2_000, 90));
}

fn converge_and_delete<S: Application>(seed: u64) {
    let mut cluster = cluster::<S>(seed);
    let mut rng = Rng::new(seed);
    // The first round writes 20 keys, and the second deletes them.
    for keys in [20, 0] {
        for key in (0..20).map(Value::Int) {
            let edit = if keys > 0 { Change::Write { key, value: key } } else { Change::Delete { key } };
            cluster.with(rng.below(3) as usize, |node, now| {
                node.update(now, Change::Add(1)).unwrap();
                node.update(now, edit).unwrap();
            });
            cluster.partition(&[rng.below(3) as usize]);
            cluster.run_for_ms(rng.below(2_000));
            cluster.heal();
        }

        cluster.fall_silent(120_000);
        for node in cluster.nodes() {
            let store = node.store();
            assert_eq!(store.map.len(), keys);
            assert_eq!(store.map.tombstones(), 0);
            assert_eq!(store.counter.value(), 40 - keys as i128);
            assert!(State::of(node) == State::of(cluster.node(0)));
        }
    }
}

#[test]
fn writes_and_deletions_converge_across_partitions_on_both_storages() {
    for_seeds(sample(10), converge_and_delete::<Board>);
    for_seeds(sample(10), converge_and_delete::<Heap>);
}

#[test]
fn a_node_does_not_overhear_while_it_polls_for_its_earlier_rows() {
    let now = Now::monotonic_ms(0);
    let ids = ["a", "b", "c"];
    let mut frame = Vec::new();
    let join = |id, incarnation| {
        Member::<Board>::join(reseeded(Config { incarnation, ..Config::default() }), id, ids, now).unwrap()
    };

    let mut sender = join("a", 1);
    sender.update(now, Change::Write { key: Value::Int(1), value: Value::Int(1) }).unwrap();
    let to = sender.poll_compact(now, FRAME_BYTES, &mut frame).unwrap().unwrap();

    // Only a node that has started many times polls.
    for (incarnation, keys) in [(1, 1), (100, 0)] {
        let mut listener = join(ids[3 - to.at()], incarnation);
        listener.handle_overheard(now, "a", &frame).unwrap();
        assert_eq!(listener.store().map.len(), keys);
    }
}
