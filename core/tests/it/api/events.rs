//! A program can mirror the store by consuming events.

use std::collections::BTreeMap;

use rumormill_core::storage::{Heap, Limits};
use rumormill_core::{Applied, Change, Config, Event, Instant, Member, Now, Options, ServiceApi as _, Strategy, Value};
use rumormill_sim::{Cluster, Delay, Links};

use crate::support::disk::limits;
use crate::support::{for_seeds, reseed, sample};

type Keys = BTreeMap<i64, i64>;

/// Applies a member's pending events to a copy of its keys.
fn apply_events(member: &mut Member<Heap>, copy: &mut Keys) {
    while let Some(event) = member.poll_event() {
        match event {
            Event::Changed { change: Applied::Written { key: Value::Int(key), value: Value::Int(value) }, .. } => {
                copy.insert(key, value);
            }
            Event::Changed { change: Applied::Deleted { key: Value::Int(key) }, .. } => _ = copy.remove(&key),
            other => assert_eq!(other, Event::Settled),
        }
    }
}

fn stored(member: &Member<Heap>) -> Keys {
    let int = |value| if let Value::Int(int) = value { int } else { panic!("{value:?} was never written") };
    member.store().map.iter().map(|(key, value, _)| (int(key), int(value))).collect()
}

/// A message has so many changes that, after one message is lost, the following changes are too far ahead for their
/// dots to be marked.
#[test]
#[ignore = "slow; the gate runs it"]
fn events_report_every_change_despite_a_lost_message() {
    for strategy in Strategy::ALL {
        for_seeds(sample(4), |seed| {
            let links =
                Links { delay: Delay::Uniform { least_us: 1_000, most_us: 60_000 }, loss: 0.2, ..Links::default() };
            let ids = ["n0", "n1", "n2"];
            let mut cluster = Cluster::<Member<Heap>>::vacant(ids.map(String::from), links, reseed(seed));
            for at in 0..ids.len() {
                cluster.start(at, |seat| {
                    let mut options = Options::new(seat.config(Config { strategy, events: true, ..Config::default() }));
                    options.limits = Some(Limits { keys: 4_096, events: 16_384, ..limits() });
                    let mut member = Member::join_with_options(options, seat.id, ids, seat.now).unwrap();
                    member.report_all_deletions();
                    member
                });
            }

            let mut copies = ids.map(|_| Keys::new());
            for step in 0..200_i64 {
                let writes = if step < 60 { 100 } else { 0 };
                for number in (step * 100..).take(writes) {
                    let key = Value::Int(number * 7 % 3_001);
                    let value = Value::Int(number);
                    let change = if number % 9 == 0 { Change::Delete { key } } else { Change::Write { key, value } };
                    cluster.with(step as usize % 2, |member, now| member.update(now, change)).unwrap();
                }
                cluster.run_for_ms(100);

                for (at, copy) in copies.iter_mut().enumerate() {
                    cluster.with(at, |member, _| apply_events(member, copy));
                    assert!(*copy == stored(cluster.node(at)), "{strategy:?}: n{at} in step {step}");
                }
            }

            assert!(copies[2].len() > 2_000 && copies[0] == copies[2], "{strategy:?}");
        });
    }
}

#[test]
fn skipping_data_events_stops_at_a_membership_change() {
    let now = Now { at: Instant::ZERO, wall_us: Some(1) };
    let options = Options::new(Config { incarnation: 1, events: true, ..Config::default() });
    let mut member = Member::<Heap>::join_with_options(options, "n0", ["n0", "n1"], now).unwrap();
    let write = |member: &mut Member<Heap>, key| {
        member.update(now, Change::Write { key: Value::Int(key), value: Value::Int(0) }).unwrap();
    };

    write(&mut member, 1);
    member.execute_removal(now, "n1").unwrap();
    write(&mut member, 2);

    let mut changes = Vec::new();
    loop {
        member.skip_data_events();
        match member.poll_event() {
            Some(Event::Changed { change, .. }) => changes.push(format!("{change:?}")),
            Some(_) => {}
            None => break,
        }
    }

    assert_eq!(changes, [format!("{:?}", Applied::Member { node: "n1", is_in: false })]);
}
