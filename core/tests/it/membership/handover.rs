//! Handover and catch-up: at shutdown a node verifies that its peers store its data, and at startup that it stores
//! theirs.

use rumormill_core::storage::Heap;
use rumormill_core::{Change, Config, Instant, Member, ServiceApi as _, Strategy, Value};
use rumormill_sim::{Delay, Links};

use crate::support::disk::{self, Disk, at};
use crate::support::{CALM, Sim, for_seeds};

fn cluster(nodes: usize, seed: u64, loss: f64, strategy: Strategy) -> Sim {
    let links = Links { delay: Delay::Constant(5_000), loss, ..CALM };
    Sim::new(nodes, seed, links, Config { strategy, ..Config::default() })
}

#[test]
fn remaining_members_keep_a_stopped_nodes_increments() {
    for strategy in Strategy::ALL {
        for_seeds(200, |seed| {
            let mut sim = cluster(2 + seed as usize % 2, seed, 0.1, strategy);
            sim.run_for_ms(500);
            for _ in 0..100 {
                sim.with(0, |node, now| node.update(now, Change::Add(1))).unwrap();
                sim.run_for_ms(10);
            }

            // A process tries five times at end of input. Random loss could drop all five, so exactly one gets through.
            for attempt in 0..5 {
                sim.links_mut().loss = if attempt == seed % 5 { 0.0 } else { 1.0 };
                sim.with(0, Member::finish);
            }
            sim.links_mut().loss = 0.1;

            sim.run_for_ms(50);
            sim.crash(0);
            sim.run_for_ms(5_000);
            assert_eq!(sim.node(1).store().counter.value(), 100, "{strategy:?}");
        });
    }
}

fn is_handed_over(sim: &mut Sim, since: Instant) -> bool {
    sim.with(0, |node, now| node.is_handed_over(now, since))
}

#[test]
fn a_hand_over_completes_when_two_peers_have_the_data() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(4, 3, 0.0, strategy);
        sim.run_for_ms(1_000);

        // Only one peer receives the change.
        sim.partition(&[0, 1]);
        sim.with(0, |node, now| node.update(now, Change::Broadcast(Value::Int(1)))).unwrap();
        let since = sim.with(0, |_, now| now.at);
        for _ in 0..40 {
            sim.run_for_ms(100);
            assert!(!is_handed_over(&mut sim, since), "{strategy:?}: the hand-over should wait for a second peer");
        }

        sim.heal();
        let mut is_done = false;
        for _ in 0..60 {
            sim.run_for_ms(100);
            // One peer is enough 5 s after `since`, which can be before the next poll of the others.
            let since = sim.with(0, |_, now| now.at);
            is_done = is_handed_over(&mut sim, since);
            if is_done {
                break;
            }
        }

        assert!(is_done, "{strategy:?}");

        assert!(sim.nodes().filter(|node| node.store().set.len() == 1).count() >= 3, "{strategy:?}");
    }
}

#[test]
fn a_hand_over_does_not_delay_the_retry_of_a_wait() {
    let mut sim = cluster(3, 3, 0.0, Strategy::Rumor);
    sim.fall_silent(60_000);
    sim.partition(&[0]);
    sim.with(0, |node, now| node.update(now, Change::Broadcast(Value::Int(1)))).unwrap();
    // By then, the handover's own pause is several seconds.
    sim.run_for_ms(60_000);

    // A probe or a poll of the handover that is almost due would hide the retry's deadline, so let those pass.
    for _ in 0..10 {
        let now = sim.with(0, |_, now| now.at);
        assert!(!is_handed_over(&mut sim, now));
        if sim.node(0).poll_timeout().unwrap().at > now.plus_ms(200) {
            break;
        }
        sim.run_for_ms(200);
    }

    sim.with(0, |node, now| {
        assert!(!node.may_power_down(now, &["n1"]));
        assert!(!node.is_handed_over(now, now.at));
        assert_eq!(node.poll_timeout().map(|wakeup| wakeup.at), Some(now.at.plus_ms(200)));
    });
}

#[test]
fn a_write_during_a_hand_over_is_handed_over_too() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(3, 3, 0.0, strategy);
        let since = sim.with(0, |_, now| now.at);
        for value in 1..3 {
            sim.with(0, |node, now| node.update(now, Change::Broadcast(Value::Int(value)))).unwrap();
            assert!(!is_handed_over(&mut sim, since), "{strategy:?}: the hand-over should wait for {value}");
            sim.run_for_ms(2_000);
            assert!(is_handed_over(&mut sim, since), "{strategy:?}");
        }
    }
}

fn has_caught_up(node: &Member<Heap>) -> bool {
    (0..3)
        .map(rumormill_core::NodeIndex)
        .filter(|other| *other != node.me())
        .all(|other| node.has_caught_up_with(other))
}

#[test]
fn an_empty_node_catches_up_when_it_has_all_data() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(3, 4, 0.0, strategy);
        sim.links_mut().bytes_per_second = Some(40_000.0);
        for value in 0..3_000 {
            sim.with(0, |node, now| node.update(now, Change::Broadcast(Value::Int(value * 1_000)))).unwrap();
            sim.run_for_ms(10);
        }
        sim.converge(60_000);

        sim.restart(2, None);
        let mut behind = 0;
        while !has_caught_up(sim.node(2)) {
            // The others keep writing.
            sim.with(1, |node, now| node.update(now, Change::Add(1))).unwrap();
            sim.run_for_ms(20);
            if sim.node(2).store().set.len() < 3_000 {
                behind += 1;
            }
            assert!(behind < 1_000, "{strategy:?}");
        }

        assert_eq!(sim.node(2).store().set.len(), 3_000, "{strategy:?}");
        assert!(behind > 5, "{strategy:?}: catching up should take over 5 steps, not {behind}");
    }
}

#[test]
fn a_write_has_the_expected_copies_after_one_round_trip() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(5, 3, 0.0, strategy);
        for members in 1..4 {
            // With `relay`, a peer delays its reply if it has just sent another message.
            sim.fall_silent(60_000);
            sim.run_for_ms(1_000);

            sim.with(1, |node, now| node.update(now, Change::Broadcast(Value::Int(members)))).unwrap();
            let change = sim.node(1).latest_change();
            assert_eq!(sim.with(1, |node, _| node.copies(change)), 1, "{strategy:?}");

            // One more than needed, because the relay itself answers with its next flush.
            sim.with(1, |node, _| node.copy_now(members as usize + 1));
            sim.run_for_ms(11);
            let copies = sim.with(1, |node, _| node.copies(change));
            assert!(copies > members as usize, "{strategy:?}: {copies} copies should exceed {members}");
        }

        // A partitioned node has no copy.
        sim.partition(&[1]);
        sim.with(1, |node, now| node.update(now, Change::Broadcast(Value::Int(9)))).unwrap();
        let change = sim.node(1).latest_change();
        sim.with(1, |node, _| node.copy_now(4));
        sim.run_for_ms(2_000);
        assert_eq!(sim.with(1, |node, _| node.copies(change)), 1, "{strategy:?}");
    }
}

#[test]
fn a_long_silent_member_catches_up_when_its_link_recovers() {
    for strategy in Strategy::ALL {
        let mut sim = cluster(3, 3, 0.0, strategy);
        sim.run_for_ms(1_000);

        sim.partition(&[2]);
        sim.with(0, |node, now| node.update(now, Change::Broadcast(Value::Int(1)))).unwrap();
        sim.run_for_ms(60_000);

        sim.heal();
        // The node ignores its own index, and one that is no member's.
        sim.with(0, |node, _| {
            for member in [0, 2, 99] {
                node.copy_now_to(rumormill_core::NodeIndex(member));
            }
        });
        sim.run_for_ms(20);
        assert_eq!(sim.node(2).store().set.len(), 1, "{strategy:?}");
    }
}

#[test]
fn a_staged_write_has_no_remote_copies() {
    let mut disk = Disk::default();
    let mut peer = disk::peer();
    let mut node = disk::begun(disk::limits(), &mut disk, r#"["n1","n2"]"#);
    for second in [0, 20] {
        let member = node.member_mut().unwrap();
        member.update(at(second * 1_000), Change::Add(1)).unwrap();
        let change = member.latest_change();
        assert_eq!(member.copies(change), 1, "second {second}");
        assert_eq!(member.changes_only_here(), 1, "second {second}");

        for ms in (second * 1_000..).step_by(100).take(200) {
            disk::sync(&mut node, &mut disk, at(ms));
            disk::talk_once(&mut node, &mut peer, ms);
        }
        let member = node.member_mut().unwrap();
        assert_eq!(member.copies(change), 2, "second {second}");
        assert_eq!(member.changes_only_here(), 0, "second {second}");
    }
}

#[test]
fn no_write_is_unreplicated_when_a_peer_has_the_same_state() {
    for strategy in Strategy::ALL {
        for_seeds(20, |seed| {
            let mut sim = cluster(7, seed, 0.2, strategy);
            for step in 0..1_000 {
                match step % 250 {
                    0 => _ = sim.with(3, |node, now| node.update(now, Change::Add(1))).unwrap(),
                    // A node's acknowledgements are discarded when it restarts.
                    100 => sim.restart(step / 250 % 3, None),
                    _ => sim.run_for_ms(10),
                }

                let copies = sim.with(3, |node, _| node.copies(node.latest_change()));
                let only_here = sim.node(3).changes_only_here();
                assert_eq!(copies > 1, only_here == 0, "{strategy:?}, step {step}");
            }
        });
    }
}
