//! Named counters, named sets and expiring keys.

use std::collections::{BTreeMap, BTreeSet};

use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};
use rumormill_core::{
    Applied, Change, Config, Event, Expiring, Expiry, Member, Options, ReservedKey, Strategy, UpdateError, Value,
};
use rumormill_sim::{Joined as _, Links};

use crate::support::disk::{self, Disk, at, begun, sync};
use crate::support::one::One;
use crate::support::{CALM, HOSTILE, Rng, Sim, for_seeds, limits};

fn large_limits(nodes: usize) -> Limits {
    Limits { keys: 2_000, text_bytes: 256, store_text_bytes: 200_000, payload_bytes: 8_192, ..limits(nodes) }
}

fn cluster(nodes: usize, seed: u64, links: Links, strategy: Strategy) -> Sim {
    Sim::with_limits(nodes, seed, links, Config { strategy, ..Config::default() }, large_limits(nodes))
}

fn elements(node: &Member<Heap>, set: &str) -> BTreeSet<String> {
    let keys = node.store().map.stored().filter_map(|(key, ..)| ReservedKey::of(key));
    keys.filter_map(|key| match key {
        ReservedKey::Element { set: found, element, .. } if found == set => Some(element.to_owned()),
        _ => None,
    })
    .collect()
}

#[test]
fn requests_update_named_counters_and_sets() {
    let mut one = One::new(Config { incarnation: 7, ..Config::default() }, &[]);
    one.join("n1", &["n1"]);
    for (asked, answered) in [
        (r#""type":"counter_read","counter":"jobs""#, r#"{"type":"error","code":20,"text":"key does not exist""#),
        (r#""type":"counter_add","counter":"jobs","delta":5"#, r#"{"type":"counter_add_ok","value":5"#),
        (r#""type":"counter_add","counter":"jobs","delta":-7"#, r#"{"type":"counter_add_ok","value":-2"#),
        (r#""type":"counter_add","counter":5,"delta":0"#, r#"{"type":"counter_add_ok","value":0"#),
        (r#""type":"counter_read","counter":"5""#, r#"{"type":"counter_read_ok","value":0"#),
        (r#""type":"counter_read","counter":"jobs""#, r#"{"type":"counter_read_ok","value":-2"#),
        (r#""type":"set_add","set":"days","element":"mon\"day""#, r#"{"type":"set_add_ok""#),
        (r#""type":"set_add","set":"days","element":5"#, r#"{"type":"set_add_ok""#),
        (r#""type":"set_add","set":"days","element":"5""#, r#"{"type":"set_add_ok""#),
        (r#""type":"set_add","set":"other","element":"x""#, r#"{"type":"set_add_ok""#),
        (r#""type":"set_read","set":"days""#, r#"{"type":"set_read_ok","value":["mon\"day","5"]"#),
        (r#""type":"set_remove","set":"days","element":"5""#, r#"{"type":"set_remove_ok""#),
        (r#""type":"set_read","set":"days""#, r#"{"type":"set_read_ok","value":["mon\"day"]"#),
        (r#""type":"set_delete","set":"days""#, r#"{"type":"set_delete_ok""#),
        (r#""type":"set_read","set":"days""#, r#"{"type":"set_read_ok","value":[]"#),
        (r#""type":"counter_delete","counter":"jobs""#, r#"{"type":"counter_delete_ok""#),
        (r#""type":"counter_read","counter":"jobs""#, r#"{"type":"error","code":20,"text":"key does not exist""#),
        (r#""type":"counter_add","counter":"jobs","delta":1"#, r#"{"type":"counter_add_ok","value":1"#),
    ] {
        let mut body = one.ask(asked);
        let fields = body.as_object_mut().unwrap();
        fields.retain(|name, _| name != "in_reply_to" && name != "msg_id");
        let expected: serde_json::Value = serde_json::from_str(&format!("{answered}}}")).unwrap();
        if expected["code"] == 20 {
            assert_eq!(body["code"], 20, "{asked}: {body}");
        } else {
            assert_eq!(body, expected, "{asked}");
        }
    }

    let store = one.node().store();
    assert_eq!(store.map.len(), 0);
    assert_eq!(store.map.iter().count(), 0);
    assert_eq!(store.map.stored().count(), 3);
}

#[test]
fn long_or_reserved_names_are_rejected_without_effect() {
    let mut one = One::new(Config { incarnation: 7, ..Config::default() }, &[]);
    one.join("n1", &["n1"]);
    let long = "n".repeat(161);
    for (body, field) in [
        (format!(r#""type":"counter_add","counter":"{long}","delta":1"#), "name"),
        (format!(r#""type":"set_add","set":"a","element":"{}""#, &long[..160]), "name"),
        (r#""type":"set_add","set":"a\ufdd0b","element":"c""#.to_owned(), "name"),
        (r#""type":"write","key":"\ufdd0cjobs\ufdd0n1@7","value":1"#.to_owned(), "key"),
        (r#""type":"write","key":"a","value":"\ufdd0x1sb""#.to_owned(), "value"),
        (r#""type":"txn","txn":[["w","\ufdd0a",1]]"#.to_owned(), "txn"),
        (r#""type":"kv_write","key":"a","value":"b","ttl":0"#.to_owned(), "ttl"),
        (r#""type":"kv_write","key":"a","value":"b""#.to_owned(), "ttl"),
    ] {
        let reply = one.ask(&body);
        assert!(reply["code"] == 12 && reply["text"].as_str().unwrap().contains(field), "{body}: {reply}");
    }

    let refused = one.with(|node, now| node.member_mut().unwrap().add_to_counter(now, &long, 1));
    assert_eq!(refused, Err(UpdateError::BadName { max_bytes: 160 }));

    let max = "n".repeat(160);
    assert!(one.with(|node, now| node.member_mut().unwrap().add_to_counter(now, &max, i64::MAX)).is_ok());
    let over = one.with(|node, now| node.member_mut().unwrap().add_to_counter(now, &max, 1));
    assert_eq!(over, Err(UpdateError::Overflow));
    assert_eq!(one.node().store().map.stored().count(), 1);
}

#[test]
fn a_lone_node_frees_an_expired_key_immediately() {
    let mut member = Member::<Heap>::join_with_options(Options::new(Config::default()), "n1", ["n1"], at(0)).unwrap();
    let free = member.store().map.room();
    member.write_with_ttl(at(0), Value::Text("here"), Value::Int(1), 1).unwrap();
    member.handle_timeout(at(500));
    assert_eq!(member.store().map.room(), free - 1);

    member.handle_timeout(at(2_000));
    assert_eq!(member.store().map.room(), free);
}

#[test]
fn staged_additions_are_all_counted() {
    let limits = Limits { staged_bytes: 4_096, ..large_limits(3) };
    let mut disk = Disk::default();
    let mut node = begun(limits, &mut disk, r#"["n1"]"#);
    let add = |node: &mut rumormill_core::Node<Heap>, ms, name: &str, delta| {
        node.member_mut().unwrap().add_to_counter(at(ms), name, delta).unwrap();
    };
    let value = |node: &rumormill_core::Node<Heap>, name: &str| node.member().unwrap().counter(name);

    for turn in 0..3 {
        // One counter many times, and two in turn.
        for _ in 0..5 {
            add(&mut node, turn, "a", 1);
        }
        for by in 0..5 {
            add(&mut node, turn, "a", by);
            add(&mut node, turn, "b", by);
        }
        assert_eq!(
            value(&node, "b"),
            (turn > 0).then_some(10 * i128::from(turn)),
            "only durable additions should count"
        );
        sync(&mut node, &mut disk, at(turn));
        assert_eq!(value(&node, "a"), Some(15 * i128::from(turn + 1)));
    }

    // A deleted counter restarts at 0, even while the deletion is staged. An addition rejected by a full disk is not
    // counted.
    node.member_mut().unwrap().delete_counter(at(9), "b").unwrap();
    add(&mut node, 9, "b", 4);
    sync(&mut node, &mut disk, at(9));
    assert_eq!(value(&node, "b"), Some(4));

    add(&mut node, 10, "b", 100);
    let full = node.poll_persist(at(10), &mut Vec::new()).unwrap().unwrap();
    node.handle_disk_full(at(10), full.number);
    sync(&mut node, &mut disk, at(2_000));
    add(&mut node, 2_001, "b", 1);
    sync(&mut node, &mut disk, at(2_001));
    assert_eq!(value(&node, "b"), Some(5));

    let back = disk::node_with(limits, &disk, 9, r#"["n1"]"#, at(3_000));
    assert_eq!(value(&back, "a"), Some(45));
    assert_eq!(value(&back, "b"), Some(5));
}

#[test]
fn deleting_a_set_removes_its_elements_and_keeps_other_sets() {
    let mut member = Member::<Heap>::join_with_limits(Config::default(), large_limits(1), "n1", ["n1"], at(0)).unwrap();
    for (set, element) in [("days", "mon"), ("days", "tue"), ("other", "mon")] {
        member.insert_into_set(at(0), set, element).unwrap();
    }

    assert!(member.delete_set(at(1), "days").unwrap().is_some());
    assert_eq!(elements(&member, "days").len(), 0);
    assert_eq!(elements(&member, "other").len(), 1);
    assert_eq!(member.delete_set(at(2), "days"), Ok(None), "deleting an empty set should change nothing");
}

/// What an event reports about a key.
#[derive(Debug, Default, PartialEq)]
struct Reported {
    is_reserved: bool,
    ttl_s: Option<u64>,
    /// Empty for a deletion.
    value: String,
}

#[test]
fn raw_events_show_named_and_expiring_keys_as_they_are_stored() {
    let events = |raw_events| {
        let mut options = Options::new(Config { events: true, incarnation: 5, ..Config::default() });
        options.limits = Some(Limits { events: 64, ..large_limits(1) });
        options.raw_events = raw_events;
        let mut member = Member::<Heap>::join_with_options(options, "n1", ["n1"], at(0)).unwrap();
        member.report_all_deletions();

        member.add_to_counter(at(0), "jobs", 3).unwrap();
        member.insert_into_set(at(0), "days", "mon").unwrap();
        member.write_with_ttl(at(0), Value::Text("here"), Value::Text("host"), 30).unwrap();
        member.write_with_ttl(at(0), Value::Text("port"), Value::Int(-80), 30).unwrap();
        member.remove_from_set(at(0), "days", "mon").unwrap();

        let mut events = Vec::new();
        while let Some(event) = member.poll_event() {
            match event {
                Event::Changed { change: Applied::Written { key, value }, .. } => {
                    let ttl_s = Expiring::of(value).map(|expiring| expiring.ttl_s.into());
                    events.push(Reported {
                        is_reserved: ReservedKey::of(key).is_some(),
                        ttl_s,
                        value: format!("{value:?}"),
                    });
                }
                Event::Changed { change: Applied::Deleted { key }, .. } => {
                    events.push(Reported { is_reserved: ReservedKey::of(key).is_some(), ..Reported::default() });
                }
                _ => {}
            }
        }

        let mut seen: Vec<_> = member.store().map.iter().map(|(key, value, _)| format!("{key:?} {value:?}")).collect();
        seen.sort();
        assert_eq!(seen, [r#"Text("here") Text("host")"#, r#"Text("port") Int(-80)"#]);
        assert_eq!(member.store().map.len(), 2);
        assert_eq!(member.store().map.stored().count(), 3);
        events
    };

    let [plain, raw] = [false, true].map(events);

    assert_eq!(
        plain,
        [r#"Text("host")"#, "Int(-80)"].map(|value| Reported { value: value.into(), ..Reported::default() })
    );
    // The element was removed before events were polled, so only its deletion is reported.
    assert_eq!(raw.iter().filter(|event| event.is_reserved).count(), 2, "{raw:?}");
    assert_eq!(raw.iter().filter(|event| event.ttl_s == Some(30)).count(), 2, "{raw:?}");
}

/// Counters, sets and removals on all nodes, with lost, late and duplicate messages, partitions, wrong clocks and
/// diskless restarts.
#[test]
#[ignore = "slow; the gate runs it"]
fn counters_and_sets_stay_exact_under_faults() {
    for strategy in Strategy::ALL {
        for_seeds(12, |seed| random_run(seed, strategy));
    }
}

/// An insertion into the set of [`random_run`].
struct Insertion {
    key: String,
    stamp_us: u64,
    /// Whether a removal has observed it.
    is_removed: bool,
}

/// The entries that a node stores under the wanted reserved keys.
fn insertions(node: &Member<Heap>, is_wanted: impl Fn(ReservedKey<'_>) -> bool) -> Vec<Insertion> {
    let entries = node.store().map.stored().filter(|(key, ..)| ReservedKey::of(*key).is_some_and(&is_wanted));
    entries.map(|(key, _, stamp_us)| Insertion { key: format!("{key:?}"), stamp_us, is_removed: false }).collect()
}

fn random_run(seed: u64, strategy: Strategy) {
    let mut sim = cluster(5, seed, HOSTILE, strategy);
    let mut rng = Rng::new(seed ^ 0x5e75);
    for node in 0..5 {
        sim.set_clock(node, Some(rng.below(40_000_000) as i64 - 20_000_000));
    }

    let mut sums = BTreeMap::<String, i128>::new();
    let mut added: Vec<Insertion> = Vec::new();

    for phase in 0..3 {
        for _ in 0..60 {
            let node = rng.below(5) as usize;
            let name = format!("c{}", rng.below(3));
            let element = format!("e{}", rng.below(4));

            match rng.below(10) {
                0..4 => {
                    let by = rng.below(20) as i64 - 5;
                    sim.with(node, |member, now| member.add_to_counter(now, &name, by)).unwrap();
                    *sums.entry(name).or_default() += i128::from(by);
                }
                4..7 => {
                    sim.with(node, |member, now| member.insert_into_set(now, "s", &element)).unwrap();
                    let me = format!("n{node}@{}", sim.node(node).incarnation());
                    let own = ReservedKey::Element { set: "s", element: &element, writer: &me };
                    added.push(insertions(sim.node(node), |key| key == own).remove(0));
                }
                7 => {
                    let is_of_element = |key: ReservedKey<'_>| match key {
                        ReservedKey::Element { element: found, .. } => found == element,
                        _ => false,
                    };
                    let seen = insertions(sim.node(node), is_of_element);
                    let cancelled = match sim.with(node, |member, now| member.remove_from_set(now, "s", &element)) {
                        Ok(_) => seen,
                        Err(UpdateError::NotCaughtUp) => Vec::new(),
                        Err(error) => panic!("{error}"),
                    };
                    for stored in cancelled {
                        for insertion in &mut added {
                            insertion.is_removed |=
                                insertion.key == stored.key && insertion.stamp_us <= stored.stamp_us;
                        }
                    }
                }
                _ => {
                    let side: Vec<usize> = (0..5).filter(|_| rng.chance(300)).collect();
                    if rng.chance(400) { sim.partition(&side) } else { sim.heal() }
                }
            }

            sim.run_for_ms(rng.below(300));
        }

        sim.heal();
        sim.converge(120_000);
        // The nodes have no disks, so one of them has to keep the state.
        let keeper = rng.below(5) as usize;
        for node in (0..5).filter(|node| *node != keeper) {
            if phase < 2 && rng.chance(375) {
                sim.restart(node, None);
                sim.run_for_ms(rng.below(3_000));
            }
        }
    }

    sim.converge(300_000);
    sim.assert_equal_states();
    let left: BTreeSet<String> =
        added.into_iter().filter(|insertion| !insertion.is_removed).map(|insertion| insertion.key).collect();

    for node in 0..5 {
        let member = sim.node(node);
        for (name, sum) in &sums {
            assert_eq!(member.counter(name), Some(*sum), "seed {seed}: {name} at n{node}");
        }
        let stored = insertions(member, |key| matches!(key, ReservedKey::Element { .. }));
        let held: BTreeSet<String> = stored.into_iter().map(|insertion| insertion.key).collect();
        assert_eq!(held, left, "seed {seed}: n{node}");
        let found = elements(member, "s");
        assert!((0..4).all(|at| member.set_contains("s", &format!("e{at}")) == found.contains(&format!("e{at}"))));
    }
}

#[test]
fn a_renewed_key_stays_and_an_abandoned_one_expires() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(5, 3, Links { loss: 0.1, ..CALM }, strategy);
        let key = Value::Text("here/0");
        let gone_after = |sim: &mut Sim, node: usize| {
            let since_us = sim.now_us();
            while sim.node(node).store().map.get(key).is_some() {
                sim.run_for_ms(50);
                assert!(sim.now_us() < since_us + 60_000_000, "the key never expires");
            }
            (sim.now_us() - since_us) / 1_000
        };

        // Clocks that are wrong by a year change nothing, once the nodes have caught up after their start.
        sim.fall_silent(60_000);
        sim.set_clock(0, Some(-31_536_000_000_000));
        sim.set_clock(1, Some(31_536_000_000_000));
        for _ in 0..40 {
            sim.with(0, |member, now| member.write_with_ttl(now, key, Value::Int(1), 3)).unwrap();
            for _ in 0..10 {
                sim.run_for_ms(100);
                assert!(
                    sim.node(0).store().map.get(key).is_some(),
                    "{strategy:?}: the key expired although it was renewed"
                );
            }
        }
        assert!(sim.nodes().all(|node| node.store().map.get(key).is_some()), "{strategy:?}");

        let renewed_us = sim.now_us() - 1_000_000;
        // The last renewal was a second ago, and the TTL is three seconds.
        let late_ms = gone_after(&mut sim, 0) + 1_000 - 3_000;
        assert!(late_ms <= 600, "{strategy:?}: {late_ms} ms late at its writer");

        // The deletion may have been lost, but its repetition must arrive.
        sim.links_mut().loss = 0.0;
        sim.run_for_ms(2_000);
        assert!(sim.nodes().all(|node| node.store().map.get(key).is_none()), "{strategy:?}");
        assert!(renewed_us < sim.now_us());

        // Every node must have the key before its writer dies.
        sim.with(0, |member, now| member.write_with_ttl(now, key, Value::Int(2), 3)).unwrap();
        sim.run_for_ms(1_000);
        sim.links_mut().loss = 0.1;
        sim.crash(0);
        let late_ms = gone_after(&mut sim, 4) + 1_000 - 3_000;
        assert!((500..=4_000).contains(&late_ms), "{strategy:?}: {late_ms} ms late, its writer being dead");
        sim.run_for_ms(3_000);
        assert!((1..5).all(|node| sim.node(node).store().map.get(key).is_none()), "{strategy:?}");
    }
}

#[test]
fn a_later_write_without_a_ttl_makes_a_key_persistent() {
    let mut one = One::new(Config { incarnation: 7, ..Config::default() }, &[]);
    one.join("n1", &["n1"]);
    assert_eq!(one.ask(r#""type":"kv_write","key":"a","value":"b","ttl":2"#)["type"], "kv_write_ok");
    assert_eq!(one.ask(r#""type":"kv_write","key":"c","value":5,"ttl":2"#)["type"], "kv_write_ok");
    assert_eq!(one.ask(r#""type":"kv_read","key":"c""#)["value"], 5);

    one.run_for_ms(1_000);
    one.update(Change::Write { key: Value::Text("a"), value: Value::Text("b") });
    one.run_for_ms(2_000);

    assert_eq!(one.ask(r#""type":"kv_read","key":"a""#)["value"], "b");
    assert_eq!(one.ask(r#""type":"kv_read","key":"c""#)["code"], 20);

    one.run_for_ms(500);
    assert_eq!(one.node().poll_timeout(), None, "no timer should remain armed");
    assert_eq!(Heap::LIMITS.keys, one.node().store().map.room() + 1);
}

#[test]
fn a_device_deletes_expired_keys_when_its_driver_asks() {
    let mut member = Member::<Tiny>::join(Config { incarnation: 5, ..Config::default() }, "n1", ["n1"], at(0)).unwrap();
    let mut expiry = Expiry::new(&Tiny::LIMITS);
    member.write_with_ttl(at(0), Value::Text("here"), Value::Text("yes"), 3).unwrap();
    member.update(at(0), Change::Write { key: Value::Text("stays"), value: Value::Int(1) }).unwrap();
    let keys = |member: &Member<Tiny>| member.store().map.iter().count();

    for second in 0..3 {
        member.expire(at(1_000 * second), &mut expiry);
        assert_eq!(keys(&member), 2, "after {second} s");
    }

    member.expire(at(3_000), &mut expiry);
    assert_eq!(keys(&member), 1);
}

#[test]
fn counters_beyond_the_cached_totals_are_correct() {
    let limits = Limits { keys: 5_000, ..large_limits(1) };
    let mut sim = Sim::with_limits(1, 1, CALM, Config::default(), limits);
    sim.with(0, |node, now| {
        for _ in 0..2 {
            for at in 0..4_200 {
                node.add_to_counter(now, &at.to_string(), at).unwrap();
            }
        }

        for at in [7, 4_199] {
            node.delete_counter(now, &at.to_string()).unwrap();
        }

        for at in 0..4_201 {
            let expected = (at != 7 && at < 4_199).then_some(2 * at);
            assert_eq!(node.counter(&at.to_string()), expected, "{at}");
        }
    });
}
