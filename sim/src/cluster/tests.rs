use rumormill_core::storage::{Heap, Limits, Small, Storage as _, Tiny};
use rumormill_core::{Change, Config, Member, Node, Strategy, Value};

use super::*;
use crate::disk::Condition;
use crate::joined::Joined as _;
use crate::network::Delay;
use crate::seeds::reseed;
use crate::state::State;
use crate::toy::{BYTES_MAX, REFUSED, Toy};

const MS: Micros = 1_000;

fn toys(links: Links) -> Cluster<Toy> {
    Cluster::new(3, links, reseed(7), |_| Toy::default())
}

fn nodes(count: usize, links: Links, seed: u64) -> Cluster<Member<Tiny>> {
    Cluster::new(count, links, reseed(seed), |seat| seat.member(Config::default()))
}

fn broadcast(cluster: &mut Cluster<Member<Tiny>>, at: usize, value: i64) {
    let done = cluster.with(at, |node, now| node.update(now, Change::Broadcast(Value::Int(value))));
    assert!(done.is_ok_and(|dot| dot.is_some()));
}

// Tests with toys.

#[test]
fn events_run_in_time_order_with_messages_first() {
    let mut cluster = toys(Links::default());
    cluster.with(0, |toy, _| {
        toy.say(1, "late");
        toy.due_us = Some(150 * MS);
    });
    cluster.with(2, |toy, _| toy.due_us = Some(100 * MS));

    let order: Vec<usize> = std::iter::from_fn(|| cluster.step(200 * MS)).collect();

    // The message takes 100 ms, so it arrives just when the timer of n2 is due.
    assert_eq!(order, [1, 2, 0]);
    assert_eq!(cluster.node(1).log(), [(100 * MS, "late")]);
    assert_eq!(cluster.node(2).log(), [(100 * MS, "timer")]);
    assert_eq!(cluster.node(0).log(), [(150 * MS, "timer")]);
    assert_eq!(cluster.now_us(), 150 * MS);
    assert!(cluster.is_silent());
}

#[test]
#[ignore = "slow; the gate runs it"]
#[should_panic(expected = "an endless exchange at 0 µs")]
fn endless_exchange_without_delay_ends_at_the_step_limit() {
    let mut cluster = toys(Links { delay: Delay::Constant(0), ..Links::default() });
    cluster.with(0, |toy, _| toy.answers = Some(1));
    cluster.with(1, |toy, _| toy.answers = Some(0));

    cluster.with(0, |toy, _| toy.say(1, "first"));
    cluster.run_for_ms(1);
}

#[test]
fn nodes_in_range_overhear_a_message() {
    let mut cluster = toys(Links::default());
    cluster.let_nodes_overhear();

    cluster.with(0, |toy, _| toy.say(1, "near"));
    cluster.run_for_ms(100);

    cluster.cuts_mut().add(0, 2);
    cluster.with(0, |toy, _| toy.say(1, "far"));
    cluster.run_for_ms(100);

    assert_eq!(cluster.node(1).log(), [(100 * MS, "near"), (200 * MS, "far")]);
    assert_eq!(cluster.node(2).log(), [(100 * MS, "near for 1")]);
    assert!(cluster.node(0).log().is_empty());
    assert_eq!(cluster.counts().sent, 2, "an overheard message counts once");
}

#[test]
fn nodes_take_turns_on_a_shared_channel_and_are_polled_when_it_is_free() {
    let mut cluster = toys(Links::default());
    cluster.set_airtime(|bytes| bytes as Micros * MS);

    cluster.with(0, |toy, _| {
        for line in ["a", "b", "c"] {
            toy.say(2, line);
        }
    });
    cluster.with(1, |toy, _| {
        toy.say(2, "long");
        toy.due_us = Some(MS);
    });
    assert_eq!([0, 1].map(|at| cluster.node(at).outbox.len()), [2, 1], "only the first line is on the channel");

    cluster.fall_silent(1_000);

    // Each line occupies the channel for 1 ms per byte, including its newline, and then takes 100 ms.
    assert_eq!(cluster.node(1).log(), [(MS, "timer")]);
    assert_eq!(cluster.node(2).log(), [(102 * MS, "a"), (104 * MS, "b"), (109 * MS, "long"), (111 * MS, "c")]);
}

#[test]
fn run_until_includes_its_deadline() {
    let mut cluster = toys(Links::default());
    cluster.with(0, |toy, _| toy.say(1, "now"));
    cluster.run_until(1);
    cluster.with(0, |toy, _| toy.say(1, "later"));

    cluster.run_for_ms(99);
    assert!(cluster.node(1).log().is_empty());

    cluster.run_until(100 * MS);
    assert_eq!(cluster.node(1).log(), [(100 * MS, "now")]);
    assert!(cluster.is_under_way() && !cluster.is_silent());
}

#[test]
fn resumed_node_gets_queued_input_then_timers() {
    let mut cluster = toys(Links::default());
    cluster.with(1, |toy, _| toy.due_us = Some(50 * MS));
    cluster.pause(1);

    cluster.with(0, |toy, _| toy.say(1, "one"));
    cluster.run_for_ms(30);
    cluster.with(2, |toy, _| toy.say(1, "two"));
    cluster.run_for_ms(1_000);
    assert_eq!(cluster.deliver(1, b"three"), Ok(None));
    assert!(cluster.node(1).log().is_empty() && !cluster.is_silent());

    cluster.resume(1);

    let at = cluster.now_us();
    assert_eq!(at, 1_030 * MS);
    assert_eq!(cluster.node(1).log(), [(at, "one"), (at, "two"), (at, "three"), (at, "timer")]);
    assert!(cluster.is_silent());
}

#[test]
fn crash_drops_input_and_restart_is_a_new_incarnation() {
    let mut cluster = toys(Links::default());
    cluster.with(1, |toy, _| toy.due_us = Some(50 * MS));
    cluster.with(0, |toy, _| toy.say(1, "lost"));

    cluster.crash(1);
    assert_eq!(cluster.deliver(1, b"lost as well"), Ok(None));
    cluster.run_for_ms(200);
    assert_eq!(cluster.counts().to_dead, 1);
    assert_eq!(cluster.nodes().count(), 2);

    let mut starts = Vec::new();
    for _ in 0..2 {
        cluster.start(1, |seat| {
            starts.push((seat.at, seat.id.to_owned(), seat.life, seat.now.at.as_micros()));
            Toy::default()
        });
    }
    assert_eq!(starts, [(1, "n1".to_owned(), 2, 200 * MS), (1, "n1".to_owned(), 3, 200 * MS)]);

    assert_eq!(cluster.try_start(1, |_| Err("no node")), Err("no node"));
    cluster.run_for_ms(200);
    assert!(cluster.node(1).log().is_empty());
}

#[test]
fn wall_clocks_can_be_skewed_or_absent() {
    let mut cluster = toys(Links::default());
    cluster.set_clock(1, Some(-5));
    cluster.set_clock(2, None);
    cluster.run_for_ms(1);

    // A toy records the time of each input.
    for at in 0..3 {
        assert_eq!(cluster.deliver(at, b"look"), Ok(None));
    }

    let walls: Vec<Option<u64>> = cluster.nodes().map(|toy| toy.happened[0].0.wall_us).collect();
    assert_eq!(walls, [Some(crate::EPOCH_US + MS), Some(crate::EPOCH_US + MS - 5), None]);
}

#[test]
fn peers_are_indexed_in_id_order() {
    // Nodes number each other by the order of their ids, in which n10 comes before n2.
    let mut cluster = Cluster::vacant(["n2", "n10", "b"], Links::default(), reseed(0));
    for at in 0..3 {
        cluster.start(at, |seat| {
            assert!(seat.ids().eq(["b", "n10", "n2"]));
            Toy::default()
        });
    }

    cluster.with(2, |toy, _| {
        toy.say(1, "n10");
        toy.say(2, "n2");
    });
    cluster.run_for_ms(100);

    assert_eq!(cluster.node(0).log(), [(100 * MS, "n2")]);
    assert_eq!(cluster.node(1).log(), [(100 * MS, "n10")]);
}

#[test]
fn deliver_returns_the_reply() {
    let mut cluster = toys(Links::default());
    cluster.with(0, |toy, _| toy.outbox.push_back((Transmit::Reply, "nobody asked")));
    assert_eq!(cluster.deliver(0, b"a request\n"), Ok(None));

    // This bypasses the cluster, which would poll the reply before the request arrives.
    cluster.nodes.with(0, 0, |toy, _| toy.outbox.push_back((Transmit::Reply, "an answer")));
    assert_eq!(cluster.deliver(0, b"a request\n"), Ok(Some("an answer".to_owned())));
    assert_eq!(cluster.node(0).log(), [(0, "a request"); 2]);

    assert!(cluster.deliver(0, REFUSED).is_err());
}

#[test]
fn messages_are_counted_and_listed() {
    let mut cluster = toys(Links { loss: 1.0, ..Links::default() });
    cluster.with(0, |toy, _| toy.say(1, "unlisted"));

    cluster.keep_log();
    cluster.run_for_ms(5);
    cluster.with(0, |toy, _| toy.say(2, "12"));

    // Each length includes a newline.
    assert_eq!(cluster.log(), [Sent { at_us: 5 * MS, from: 0, to: 2, bytes: 3 }]);
    assert_eq!(cluster.take_longest(), "unlisted\n".len());
    assert_eq!(cluster.take_longest(), 0);
    assert_eq!(cluster.last_sent_us(), 5 * MS);
    let counts = Counts { sent: 2, lost: 2, bytes: 12, ..Counts::default() };
    assert_eq!(*cluster.counts(), counts);
    assert_eq!(cluster.traffic()[0].sent, 2);
}

#[test]
#[should_panic(expected = "17 bytes, 16 are allowed: 0123456789abcdef")]
fn oversized_message_panics() {
    assert_eq!(BYTES_MAX, 16);
    toys(Links::default()).with(0, |toy, _| toy.say(1, "0123456789abcdef"));
}

#[test]
#[should_panic(expected = "n1 refused (Stranger): refused")]
fn rejected_message_panics() {
    let mut cluster = toys(Links::default());
    cluster.with(0, |toy, _| toy.say(1, "refused"));
    cluster.run_for_ms(100);
}

#[test]
#[should_panic(expected = "not silent after 500 ms: at 500 ms\nn0: ")]
fn fall_silent_panics_on_timeout() {
    let mut cluster = toys(Links::default());
    cluster.with(0, |toy, _| toy.due_us = Some(u64::MAX));
    cluster.fall_silent(500);
}

#[test]
#[should_panic(expected = "two nodes of the cluster have the same id")]
fn duplicate_ids_panic() {
    drop(Cluster::<Toy>::vacant(["a", "b", "a"], Links::default(), reseed(0)));
}

// Tests with nodes.

#[test]
fn seed_determines_the_run() {
    let run = |seed| {
        let delay = Delay::Exponential { mean_us: 50 * MS };
        let mut cluster = nodes(5, Links { delay, loss: 0.2, duplicates: 0.1, ..Links::default() }, seed);
        for value in 0..20 {
            broadcast(&mut cluster, value as usize % 5, value);
            cluster.run_for_ms(100);
        }
        (cluster.fingerprint(), *cluster.counts(), cluster.now_us())
    };
    assert_eq!(run(3), run(3));
    assert_ne!(run(3).0, run(4).0);
}

#[test]
fn partition_blocks_values_until_healed() {
    let mut cluster = nodes(5, Links::default(), 1);
    cluster.partition(&[0, 1]);

    broadcast(&mut cluster, 0, 1);
    broadcast(&mut cluster, 4, 2);
    cluster.run_for_ms(5_000);
    let held: Vec<usize> = cluster.nodes().map(|node| node.store().set.len()).collect();
    assert_eq!(held, [1; 5]);
    assert!(cluster.counts().cut > 0 && !cluster.is_converged());

    cluster.heal();
    assert!(cluster.converge(10_000) > 0);
    cluster.fall_silent(10_000);
    assert!(cluster.nodes().all(|node| node.is_settled() && State::of(node) == State::of(cluster.node(0))));
}

#[test]
fn muted_node_receives_but_cannot_send() {
    let mut cluster = nodes(3, Links::default(), 1);
    cluster.mute(&[2]);

    broadcast(&mut cluster, 0, 1);
    broadcast(&mut cluster, 2, 2);
    cluster.run_for_ms(5_000);
    let held: Vec<usize> = cluster.nodes().map(|node| node.store().set.len()).collect();
    assert_eq!(held, [1, 1, 2]);

    cluster.cuts_mut().remove(2, 0);
    cluster.converge(10_000);
}

#[test]
fn mixed_storages_and_strategies_converge() {
    let mut cluster = Cluster::<Box<dyn Machine>>::new(3, Links::default(), reseed(1), |seat| match seat.at {
        0 => Box::new(seat.member::<Tiny>(Config::default())),
        1 => Box::new(seat.member::<Small>(Config { strategy: Strategy::Relay, ..Config::default() })),
        _ => Box::new(seat.member_with::<Heap>(Config::default(), Small::LIMITS)),
    });

    let request = br#"{"src":"c1","dest":"n0","body":{"type":"broadcast","message":1,"msg_id":1}}"#;
    let reply = cluster.deliver(0, request);
    assert!(reply.is_ok_and(|reply| reply.is_some_and(|reply| reply.contains("broadcast_ok"))));
    assert!(!cluster.is_converged());

    cluster.converge(10_000);
    cluster.fall_silent(10_000);
    assert!(cluster.nodes().all(|node| node.is_settled() && !node.summary().is_empty()));
}

#[test]
fn restart_recovers_only_durable_changes() {
    let make = |seat: Seat<'_>| {
        let config = Config { durable: true, ..Config::default() };
        seat.node::<Heap>(config, Limits { nodes: 4, staged_bytes: 1_024, held_replies: 16, ..Heap::LIMITS })
    };
    let mut cluster = Cluster::<Node<Heap>>::vacant(["n0"], Links::default(), reseed(7));
    let values = |cluster: &Cluster<Node<Heap>>| cluster.node(0).store().set.len();
    cluster.set_disk(0, Disk::new(1_000, reseed(7)));
    cluster.start(0, make);
    cluster.run_for_ms(10);

    cluster.with(0, |node, now| node.update(now, Change::Broadcast(Value::Int(1)))).unwrap();
    assert_eq!(values(&cluster), 0, "the value should not be visible before the disk write completes");
    cluster.run_for_ms(10);
    assert_eq!(values(&cluster), 1);

    cluster.with_disk(0, |disk| disk.set_condition(Condition::Full));
    cluster.with(0, |node, now| node.update(now, Change::Broadcast(Value::Int(2)))).unwrap();
    cluster.crash(0);
    cluster.with_disk(0, |disk| disk.set_condition(Condition::Works));
    cluster.start(0, make);
    assert_eq!(values(&cluster), 1);

    cluster.set_disk(0, Disk::new(1_000, reseed(8)));
    cluster.start(0, make);
    assert_eq!(values(&cluster), 0);
}
