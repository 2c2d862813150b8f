//! A deletion ends the earlier generations of its key that its node has not seen.

use rumormill_core::{Change, LwwMap};

use super::*;
use crate::support::{Rng, seeds};

const CREATIONS: [&str; 4] = ["incr k 1", "hset k f a", "sadd k a", "zadd k a 1"];

/// Node 0 creates `k` behind a partition, and node 1 then deletes it.
fn delete_unseen(sim: &mut Sim, creation: &str) {
    sim.partition(&[0]);
    sim.send(0, creation);
    sim.run_for_ms(10);
    assert_eq!(sim.send(1, "del k"), "false");
}

/// The nodes agree that `k` is missing, and free all its entries.
fn assert_ended(sim: &mut Sim, context: &str) {
    sim.fall_silent(120_000);
    sim.assert_shown("k", "-", context);
    assert_eq!([0, 1, 2].map(|at| sim.used(at)), [0; 3], "{context}: {}", sim.summary());
}

/// Writes the hash `k` as versions up to 0.2 did: the entry of its head has the timestamp of its generation.
fn write_released_hash(sim: &mut Sim, at: usize) {
    sim.with_member(at, |member, now| {
        let stamp_us = now.wall_us.unwrap();
        let head = format!("\u{fdd0}g{}{}{}k", model::base32(stamp_us, 13), model::base32(99, 7), model::base32(1, 5));
        for (key, value) in [(head.clone(), "h"), (head + "sf", "a")] {
            let entry = LwwMap::<Heap>::write(Value::Text(&key), Value::Text(value), stamp_us);
            member.update(now, Change::Entry(entry)).unwrap();
        }
    });
}

#[test]
fn a_deletion_holds_after_a_long_partition_and_restarts() {
    for (strategy, creation) in each_strategy_with(CREATIONS) {
        let mut sim = Sim::three(strategy, 100);
        delete_unseen(&mut sim, creation);
        sim.run_for_ms(600_000);
        for at in 0..3 {
            sim.compact_log(at);
            sim.run_for_ms(1_000);
            sim.restart(at);
        }

        sim.heal();
        assert_ended(&mut sim, creation);
    }
}

#[test]
fn a_deletion_holds_without_the_node_that_made_it() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    delete_unseen(&mut sim, "hset k f a");
    sim.run_for_ms(1_000);
    sim.restore(1, empty_disk(1));

    sim.heal();
    assert_ended(&mut sim, "");
}

#[test]
fn a_deletion_outside_a_transaction_holds() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    sim.partition(&[0]);
    sim.send(0, "hset k f a");
    sim.run_for_ms(10);
    sim.execute(1, Operation::Delete { key: Value::Text("k") }).unwrap();

    sim.heal();
    assert_ended(&mut sim, "");
}

#[test]
fn a_string_that_has_expired_still_ends_an_earlier_hash() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    sim.partition(&[0]);
    sim.send(0, "hset k f a");
    sim.run_for_ms(10);
    sim.send(1, "set k a 1");
    sim.run_for_ms(10);

    sim.heal();
    assert_ended(&mut sim, "");
}

#[test]
fn a_published_draft_replaces_an_earlier_hash() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    sim.partition(&[0]);
    sim.send(0, "hset k f a");
    sim.run_for_ms(10);
    let draft = sim.send(1, "draft k g");
    sim.send(1, &format!("publish k {draft}"));

    sim.heal();
    sim.fall_silent(120_000);
    sim.assert_shown("k", "{g=new}", "");
}

#[test]
fn the_deleting_node_never_shows_or_counts_the_generation() {
    for creation in CREATIONS {
        let mut sim = Sim::three(Strategy::Rumor, 100);
        delete_unseen(&mut sim, creation);
        sim.run_for_ms(10);

        sim.heal();
        let until_us = sim.now_us() + 20_000_000;
        while sim.step(until_us).is_some() {
            assert_eq!(sim.snapshot(1), BTreeMap::new(), "{creation}");
        }
    }
}

/// The disks are slow, so that the head, the tombstone and the later increments meet while some of them are staged.
#[test]
fn no_increment_goes_into_a_generation_whose_deletion_its_node_has_seen() {
    for slow in [0, 1] {
        let mut sim = Sim::three(Strategy::Rumor, 100);
        sim.restore(slow, Disk::new(200_000, reseed(1)));
        sim.warm_up();

        sim.partition(&[0]);
        sim.send(0, "incr k 100");
        sim.run_for_ms(10);
        sim.heal();
        sim.send(1, "del k");
        // This write makes node 0 push again, together with the head.
        sim.send(0, "set other x");
        sim.run_for_ms(50);

        assert_eq!(sim.send(slow, "incr k 1"), "Ok(1)", "node {slow}");
        sim.fall_silent(120_000);
        sim.assert_shown("k", "1", &format!("node {slow}"));
    }
}

/// Each increment is a distinct bit, so the total tells which generations have survived.
#[test]
fn exactly_the_generations_after_the_last_deletion_survive_in_any_order_of_arrival() {
    for (strategy, seed) in each_strategy_with(seeds(40)) {
        let mut options = options(strategy, 200);
        options.keeps_tombstones = seed % 2 == 0;
        let mut sim = Sim::start(Setup { nodes: vec![options; 4], seed, ..Setup::default() });
        sim.warm_up();
        let mut rng = Rng::new(reseed(seed));
        let mut deleted_us = 0;
        let mut increments = Vec::new();

        for bit in 0..40 {
            let at = rng.below(4) as usize;
            match rng.below(10) {
                0 => sim.heal(),
                1 | 2 => sim.partition(&[at]),
                3 => {
                    sim.run_until_true(5_000, "the writes are durable", |sim| sim.member(at).stats().staged == 0);
                    sim.restart(at);
                }
                4 => {
                    let (_, receipt) =
                        sim.with_member(at, |member, now| member.transact(now, |tx| tx.delete(&key("k"))));
                    deleted_us = receipt.unwrap().stamp_us;
                }
                _ => {
                    let (generation_us, receipt) = sim.with_member(at, |member, now| {
                        member.transact(now, |tx| {
                            tx.increment(&key("k"), 1 << bit).unwrap();
                            tx.get(&key("k")).unwrap().stamp_us()
                        })
                    });
                    receipt.unwrap();
                    increments.push((generation_us, 1_i64 << bit));
                }
            }
            sim.run_for_ms([1, 1, 3, 100, 20_000][rng.below(5) as usize]);
        }

        sim.heal();
        sim.fall_silent(300_000);
        let total: i64 = increments.iter().filter(|(since_us, _)| *since_us > deleted_us).map(|(_, bit)| bit).sum();
        let expected = if total == 0 { "-".into() } else { total.to_string() };
        sim.assert_shown("k", &expected, &format!("{strategy:?}, seed {seed}"));
    }
}

#[test]
fn a_hash_of_an_earlier_release_stays_beside_a_later_tombstone() {
    let mut options = options(Strategy::Rumor, 100);
    options.keeps_tombstones = true;
    let mut sim = Sim::start(Setup { nodes: vec![options; 3], ..Setup::default() });
    sim.warm_up();

    sim.partition(&[0]);
    write_released_hash(&mut sim, 0);
    sim.run_for_ms(10);
    sim.send(1, "del k");
    sim.heal();
    sim.fall_silent(120_000);

    // The hash and the tombstone are loaded from a disk, and sent to an empty node.
    sim.restart(1);
    sim.restore(2, empty_disk(1));
    sim.send(1, "hset k g b");
    sim.fall_silent(120_000);
    assert_eq!([0, 1, 2].map(|at| sim.member(at).store().map.tombstones()), [1; 3]);
    sim.assert_shown("k", "{f=a,g=b}", "");

    sim.send(2, "del k");
    sim.fall_silent(120_000);
    sim.assert_shown("k", "-", "after a deletion that has seen the hash");
}

#[test]
fn a_receipt_has_the_timestamp_that_readers_see() {
    let mut sim = Sim::three(Strategy::Rumor, 100);
    let ((), receipt) =
        sim.with_member(0, |member, now| member.transact(now, |tx| tx.create_counter(&key("k"), 1, None)));
    sim.run_for_ms(100);

    let stamp_us = sim.member(1).keys(Now::monotonic_ms(0)).get(&key("k")).map(|found| found.stamp_us());
    assert_eq!(stamp_us, Some(receipt.unwrap().stamp_us));
}
