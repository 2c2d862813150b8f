use super::*;
use crate::replicated::{Replica, Space};
use crate::storage::{Heap, Small, Tiny};
use core::fmt::Write as _;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::string::String;
use std::vec::Vec;

fn replica<S: crate::replicated::Product>(limits: &Limits) -> Replica<S> {
    let mut replica = Replica::new(limits, 0);
    replica.causality.members.set("a", ["a", "b"].into_iter()).unwrap();
    replica.begin(1).unwrap();
    replica
}

fn key(number: u32) -> String {
    let mut key = String::new();
    write!(key, "key {number}").unwrap();
    key
}

/// Removes the `count` oldest tombstones.
fn purge<S: crate::replicated::Product>(replica: &mut Replica<S>, count: usize) {
    for _ in 0..count {
        let (at, _) = replica.store.map.oldest_tombstone().unwrap();
        replica.store.map.remove(&replica.causality, at);
    }
}

/// Runs writes, deletions and purges, and compares the map with a model.
fn run<S: crate::replicated::Product>(limits: &Limits, steps: &[(u8, u32)]) -> Result<(), TestCaseError> {
    let mut replica = replica::<S>(limits);
    // The value of a key, or the step in which it was deleted.
    let mut model: BTreeMap<u32, Result<i64, usize>> = BTreeMap::new();

    for (step, (what, number)) in steps.iter().enumerate() {
        let text = key(*number);
        let value = step as i64;
        let full = model.len() == limits.keys && !model.contains_key(number);

        // A step writes, deletes, or purges some of the oldest tombstones.
        let done = match what {
            0..5 => replica.write(Value::Text(&text), Value::Int(value)).map(|_| model.insert(*number, Ok(value))),
            5..8 => replica.delete(Value::Text(&text)).map(|_| model.insert(*number, Err(step))),
            _ => {
                let before = replica.sum();
                let mut deleted_in: Vec<usize> = model.values().filter_map(|held| held.err()).collect();
                deleted_in.sort_unstable();
                deleted_in.truncate(*number as usize % 4);

                purge(&mut replica, deleted_in.len());
                model.retain(|_, held| held.err().is_none_or(|step| !deleted_in.contains(&step)));
                prop_assert_eq!(replica.sum(), before);
                continue;
            }
        };
        prop_assert_eq!(done.is_err(), full);

        let map = &replica.store.map;
        let held = model.iter().filter_map(|(number, held)| Some((key(*number), held.ok()?)));
        let mut shown: Vec<_> = map.iter().map(|(key, value, _)| (std::format!("{key:?}"), value)).collect();
        shown.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        let mut held: Vec<_> =
            held.map(|(key, value)| (std::format!("{:?}", Value::Text(&key)), Value::Int(value))).collect();
        held.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        prop_assert_eq!(shown, held);

        prop_assert_eq!(map.room(), limits.keys - map.len());
        prop_assert_eq!(map.len() + map.tombstones(), model.len());
        for number in 0..24 {
            let value = model.get(&number).and_then(|held| held.ok()).map(Value::Int);
            prop_assert_eq!(map.get(Value::Text(&key(number))).map(|found| found.0), value);
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn map_matches_a_model_and_reuses_slots(steps in prop::collection::vec((0_u8..10, 0_u32..24), 0..300)) {
        run::<Tiny>(&Tiny::LIMITS, &steps)?;
        run::<Heap>(&Limits { keys: 9, store_text_bytes: 100, ..Heap::LIMITS }, &steps)?;
    }
}

#[test]
fn purging_tombstones_frees_slots_indefinitely() {
    let mut replica = replica::<Small>(&Small::LIMITS);
    for number in 0..100_000 {
        let text = key(number);
        replica.write(Value::Text(&text), Value::Text(&text)).unwrap();
        if let Some(old) = number.checked_sub(100) {
            replica.delete(Value::Text(&key(old))).unwrap();
            purge(&mut replica, 1);
        }
    }
    assert_eq!((replica.store.map.len(), replica.store.map.tombstones()), (100, 0));
}

#[test]
fn an_old_tombstone_is_queued_although_the_oldest_kept_one_has_been_purged() {
    let mut replica = replica::<Heap>(&Limits { keys: 16, ..Small::LIMITS });
    replica.store.map.keep_tombstones(Space { keys: 2, text_bytes: 0 }, Space { keys: 2, text_bytes: 0 });
    let deletion = |stamp_us: u64| LwwMap::<Heap>::delete(Value::Int(stamp_us as i64), stamp_us);

    // The last deletion passes the two that are kept, so the map remembers the older of those.
    for stamp_us in [10, 20, 30, 5] {
        replica.apply(&deletion(stamp_us)).unwrap();
    }
    for stamp_us in [10, 20, 5] {
        replica.store.map.replay_purge(&replica.causality, &deletion(stamp_us));
    }
    replica.apply(&deletion(4)).unwrap();

    purge(&mut replica, 2);
    assert_eq!(replica.store.map.oldest_tombstone(), None);
}

#[test]
fn scans_visit_only_the_slots_that_have_had_a_ttl_since_their_last_deletion() {
    let mut replica = replica::<Heap>(&Limits { keys: 200, ..Small::LIMITS });
    let watched = |map: &LwwMap<Heap>| -> Vec<u32> {
        core::iter::successors(map.next_watched(0), |at| map.next_watched(at + 1)).collect()
    };

    // The slots lie on both sides of a word's end, and beyond a word without any.
    let expiring = [0, 63, 64, 199];
    for at in 0..200 {
        let value = if expiring.contains(&at) { "\u{fdd0}x5svalue" } else { "value" };
        replica.write(Value::Int(at.into()), Value::Text(value)).unwrap();
    }
    assert_eq!(watched(&replica.store.map), expiring);

    replica.delete(Value::Int(63)).unwrap();
    for at in expiring {
        replica.store.map.unwatch_if_deleted(at);
    }
    assert_eq!(watched(&replica.store.map), [0, 64, 199]);
}
