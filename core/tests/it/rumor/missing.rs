//! The default strategy while members are missing. Each test shows a tuning rule, and fails without it.

use rumormill_core::id::NodeIndex;
use rumormill_core::time::Instant;
use rumormill_core::{Change, Config, Value};

use crate::devices::layouts::{self, Hearing, MINUTE_MS, Radio, line, link};
use crate::support::{CALM, Sim, for_seeds, messages_during, seeds};

/// Asserts that the mean of a figure over five clusters is within a limit. `unit` names what both count.
#[track_caller]
fn assert_mean_at_most(limit: u64, unit: &str, figure: impl Fn(u64) -> u64) {
    let figures = Vec::from_iter(seeds(5).map(figure));
    println!("figures: {figures:?}");
    let mean = figures.iter().sum::<u64>() / figures.len() as u64;
    assert!(mean <= limit, "the mean of {figures:?} should be at most {limit} {unit}");
}

/// A converged cluster in which every node reaches all others, 100 ms away.
fn mesh(nodes: usize, seed: u64) -> Sim {
    let mut sim = Sim::new(nodes, seed, CALM, Config::default());
    sim.run_for_ms(20_000);
    assert!(sim.is_silent());
    sim
}

/// A converged line of sensors without loss, each of which has found out that most members are out of range.
fn lossless_line(nodes: usize, hearing: Hearing, seed: u64) -> Radio {
    let mut radio = layouts::radio(nodes, line, hearing, seed);
    radio.links_mut().loss = 0.0;

    for at in 0..nodes {
        radio.run_for_ms(MINUTE_MS);
        write(&mut radio, at);
    }
    radio.fall_silent(30 * MINUTE_MS);
    radio
}

fn broadcast(sim: &mut Sim, at: usize) {
    let value = Value::Int(sim.now_us() as i64 + at as i64);
    sim.with(at, |node, now| node.update(now, Change::Broadcast(value))).unwrap();
}

fn write(radio: &mut Radio, at: usize) {
    let value = Value::Int(radio.now_us() as i64);
    layouts::update(radio, at, Change::Write { key: Value::Int(0), value });
}

/// Lets node 0 write three times, until the other nodes expect nothing more of a member that is out of range.
fn get_used_to_absence(radio: &mut Radio, at: usize) {
    radio.partition(&[at]);
    for _ in 0..3 {
        write(radio, 0);
        radio.run_for_ms(10 * MINUTE_MS);
    }
}

#[test]
fn a_writer_searches_again_after_a_long_partition() {
    assert_mean_at_most(2_000, "ms to converge", |seed| {
        let mut sim = mesh(2, seed);
        sim.partition(&[0]);
        broadcast(&mut sim, 0);
        sim.run_for_ms(10 * MINUTE_MS + 6_000 * (seed % 5));

        broadcast(&mut sim, 0);
        sim.run_for_ms(500);

        sim.heal();
        sim.converge(MINUTE_MS)
    });
}

#[test]
fn a_heal_is_found_within_a_third_of_the_time_since_the_last_write() {
    for seconds in (10..=60).step_by(5) {
        let mut sim = mesh(2, seconds);
        sim.partition(&[0]);
        broadcast(&mut sim, 0);
        sim.run_for_ms(1_000 * seconds);

        sim.heal();
        sim.converge(1_000 * seconds / 3 + 300);
    }
}

#[test]
fn a_node_that_has_just_lost_a_link_probes_soon_even_if_the_writer_is_gone() {
    assert_mean_at_most(7_000, "ms to converge", |seed| {
        let mut sim = mesh(3, seed);
        sim.run_for_ms(MINUTE_MS);
        sim.partition(&[2]);
        broadcast(&mut sim, 0);
        sim.run_for_ms(500);
        sim.crash(0);
        sim.run_for_ms(9_000);

        sim.heal();
        sim.converge(MINUTE_MS)
    });
}

#[test]
fn one_restored_link_makes_the_nodes_find_the_others() {
    const NODES: usize = 12;
    assert_mean_at_most(5, "links out of range", |seed| {
        let mut sim = mesh(NODES, seed);
        let load = |sim: &mut Sim, seconds| {
            for _ in 0..seconds {
                broadcast(sim, 0);
                broadcast(sim, NODES - 1);
                sim.run_for_ms(1_000);
            }
        };

        sim.partition(&Vec::from_iter(0..NODES / 2));
        load(&mut sim, 120);
        sim.heal();
        load(&mut sim, 15);

        // A link counts as out of range after eight unanswered messages.
        let links = sim.nodes().flat_map(|node| (0..NODES as u32).map(move |peer| (node, NodeIndex(peer))));
        links.filter(|(node, peer)| node.standing(*peer, Instant::ZERO).unanswered >= 8).count() as u64
    });
}

#[test]
fn many_neighbours_share_the_search_for_a_dead_member() {
    assert_mean_at_most(400, "messages to the dead member", |seed| {
        let mut sim = mesh(12, seed);
        sim.crash(11);
        for second in 0..120 {
            for at in (0..11).filter(|at| (at + second) % 2 == 0) {
                broadcast(&mut sim, at);
            }
            sim.run_for_ms(1_000);
        }

        sim.counts().to_dead
    });
}

#[test]
fn a_former_neighbour_is_found_first() {
    assert_mean_at_most(120, "seconds to converge", |seed| {
        let mut radio = lossless_line(16, Hearing::Addressed, seed);

        // Half of the members are missing, so that the returning one is not the only one that does not agree.
        for at in 9..16 {
            radio.crash(at);
        }
        get_used_to_absence(&mut radio, 8);

        link(&mut radio, 7, 8);
        radio.converge(30 * MINUTE_MS) / 1_000
    });
}

#[test]
fn a_member_that_returns_elsewhere_is_found_because_it_does_not_agree() {
    assert_mean_at_most(120, "seconds to converge", |seed| {
        let mut radio = lossless_line(16, Hearing::Addressed, seed);
        get_used_to_absence(&mut radio, 15);

        link(&mut radio, 2 * seed as usize % 14, 15);
        radio.converge(30 * MINUTE_MS) / 1_000
    });
}

#[test]
fn a_writer_that_has_moved_tries_all_members() {
    assert_mean_at_most(60, "seconds to converge", |seed| {
        let mut radio = lossless_line(24, Hearing::Addressed, seed);

        radio.partition(&[23]);
        write(&mut radio, 23);
        radio.run_for_ms(MINUTE_MS);

        link(&mut radio, 4 * seed as usize % 22, 23);
        radio.converge(30 * MINUTE_MS) / 1_000
    });
}

#[test]
fn a_member_that_was_overheard_is_probed_like_a_former_neighbour() {
    assert_mean_at_most(120, "seconds per probe", |seed| {
        let mut radio = lossless_line(16, Hearing::Overhearing, seed);
        let listener = seed as usize % 6;

        for at in 9..16 {
            radio.crash(at);
        }
        radio.partition(&[8]);
        // The listener hears the member's frames to others, but cannot reach it yet.
        radio.cuts_mut().remove(8, listener);
        write(&mut radio, 8);
        radio.run_for_ms(500);
        radio.crash(8);
        get_used_to_absence(&mut radio, 8);

        let unanswered = |radio: &Radio| radio.node(listener).standing(NodeIndex(8), Instant::ZERO).unanswered;
        let before = unanswered(&radio);
        let start_us = radio.now_us();
        while unanswered(&radio) < before + 5 {
            radio.run_for_ms(10_000);
        }

        (radio.now_us() - start_us) / 5_000_000
    });
}

#[test]
fn a_resting_node_polls_the_neighbour_whose_announcement_was_lost() {
    assert_mean_at_most(300, "seconds to fall silent", |seed| {
        let mut radio = lossless_line(8, Hearing::Addressed, seed);
        get_used_to_absence(&mut radio, 7);

        link(&mut radio, 6, 7);
        radio.cuts_mut().add(6, 5);
        while !radio.node(6).is_settled() {
            radio.run_for_ms(100);
        }

        radio.run_for_ms(100);
        link(&mut radio, 5, 6);
        radio.fall_silent(30 * MINUTE_MS) / 1_000
    });
}

#[test]
fn a_peer_that_agrees_and_was_never_tried_can_be_the_only_link() {
    const NODES: usize = 24;
    assert_mean_at_most(3_600, "seconds to fall silent", |seed| {
        let mut sim = Sim::new(NODES, seed, CALM, Config::default());
        sim.keep_log();
        sim.run_for_ms(20_000);

        sim.partition(&[0]);
        broadcast(&mut sim, 1);
        sim.run_for_ms(10_000);

        let have_met = |pair| sim.log().iter().any(|sent| [(sent.from, sent.to), (sent.to, sent.from)].contains(&pair));
        let mut pairs = (1..NODES).flat_map(|node| (1..node).map(move |peer| (node, peer)));
        let (node, peer) = pairs.find(|pair| !have_met(*pair)).unwrap();

        // All others learn that the missing member agrees, and go quiet.
        sim.heal();
        sim.partition(&[node]);
        sim.run_for_ms(2 * MINUTE_MS);

        sim.cuts_mut().remove(node, peer);
        sim.cuts_mut().remove(peer, node);
        sim.fall_silent(24 * 60 * MINUTE_MS) / 1_000
    });
}

#[test]
fn a_peer_that_agrees_and_was_out_of_range_can_become_the_only_link() {
    for_seeds(5, |seed| {
        let mut radio = lossless_line(4, Hearing::Addressed, seed);
        get_used_to_absence(&mut radio, 3);

        // Node 0 loses its only neighbour, and misses that the others converge and go quiet.
        radio.partition(&[0]);
        link(&mut radio, 2, 3);
        radio.run_for_ms(60 * MINUTE_MS);

        // Its probes prefer node 1, which is lost, and node 3, which is not known to agree.
        link(&mut radio, 0, 2);
        radio.fall_silent(10 * MINUTE_MS);
    });
}

/// Needs two rules: a node polls in every round after a change, and a short absence does not make it rest.
#[test]
fn a_node_that_cannot_reach_a_returning_member_soon_learns_of_it_from_the_others() {
    const UNLUCKY: usize = 10;
    const RETURNING: usize = 11;
    assert_mean_at_most(2_000, "ms to fall silent", |seed| {
        let mut sim = mesh(12, seed);
        sim.partition(&[RETURNING]);
        for ms in [15_000, 4_500] {
            broadcast(&mut sim, 0);
            sim.run_for_ms(ms);
        }

        // The others converge, and their announcements to one node are lost.
        sim.heal();
        sim.partition(&[UNLUCKY]);
        for at in 0..UNLUCKY {
            sim.with(at, |node, _| node.copy_now(RETURNING));
        }
        sim.run_for_ms(500);

        for at in 0..UNLUCKY {
            sim.cuts_mut().remove(at, UNLUCKY);
            sim.cuts_mut().remove(UNLUCKY, at);
        }
        sim.fall_silent(60 * MINUTE_MS)
    });
}

/// Needs two rules: a resting node does not poll until it is idle, and does not sweep even then.
#[test]
fn changes_are_cheap_once_the_nodes_expect_a_member_to_be_missing() {
    // The minutes between changes, and the limit for the messages of each.
    for (minutes, limit) in [(1, 170), (5, 370)] {
        assert_mean_at_most(limit, "messages per change", |seed| {
            let mut radio = lossless_line(12, Hearing::Addressed, seed);
            get_used_to_absence(&mut radio, 11);
            radio.crash(11);

            let before = radio.counts().sent;
            for at in 0..4 {
                write(&mut radio, at);
                radio.run_for_ms(minutes * MINUTE_MS);
            }
            (radio.counts().sent - before) / 4
        });
    }
}

#[test]
fn idle_nodes_in_range_of_each_other_send_little_more_than_their_probes() {
    assert_mean_at_most(950, "messages per hour", |seed| {
        let mut sim = mesh(8, seed);
        sim.crash(7);
        for at in 0..7 {
            broadcast(&mut sim, at);
            sim.run_for_ms(MINUTE_MS);
        }

        sim.count_messages_for_ms(60 * MINUTE_MS)
    });
}

#[test]
fn polls_for_a_member_that_has_just_died_are_paced() {
    // The nodes, the number of changes, the seconds after each, and the limit for the messages of the last one.
    for (nodes, changes, seconds, limit) in [(3, 1, 60, 72), (16, 5, 8, 335)] {
        assert_mean_at_most(limit, "messages", |seed| {
            let mut sim = mesh(nodes, seed);
            sim.crash(nodes - 1);

            let mut messages = 0;
            for _ in 0..changes {
                messages = messages_during(&mut sim, |sim| {
                    broadcast(sim, 0);
                    sim.run_for_ms(1_000 * seconds);
                });
            }
            messages
        });
    }
}

#[test]
fn a_lost_push_does_not_wait_for_a_timer_that_has_backed_off() {
    assert_mean_at_most(2_500, "ms to converge", |seed| {
        let mut sim = mesh(3, seed);
        sim.crash(2);
        broadcast(&mut sim, 0);
        sim.run_for_ms(10 * MINUTE_MS);

        sim.partition(&[0]);
        broadcast(&mut sim, 0);
        sim.run_for_ms(200);

        sim.heal();
        sim.converge(MINUTE_MS)
    });
}

/// Makes 30 writes per second, on the nodes in turn.
fn load_large_cluster(sim: &mut Sim, seconds: usize) {
    for step in 0..10 * seconds {
        for at in 0..3 {
            broadcast(sim, 1 + (3 * step + at) % (sim.len() - 1));
        }
        sim.run_for_ms(100);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_large_cluster_under_load_exchanges_fewer_digests() {
    assert_mean_at_most(8_000, "messages", |seed| {
        messages_during(&mut mesh(130, seed), |sim| load_large_cluster(sim, 6))
    });
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_node_of_a_large_cluster_that_is_behind_skips_no_exchange() {
    assert_mean_at_most(200, "missing values", |seed| {
        let mut sim = mesh(130, seed);
        sim.partition(&Vec::from_iter(0..20));
        load_large_cluster(&mut sim, 5);

        sim.heal();
        // The values that the nodes are missing, apart from the newest, after each of three seconds.
        let mut missing = 0;
        for _ in 0..3 {
            load_large_cluster(&mut sim, 1);
            let newest = sim.nodes().map(|node| node.store().set.len()).max().unwrap();
            missing += sim.nodes().map(|node| (newest - node.store().set.len()).saturating_sub(40)).sum::<usize>();
        }
        missing as u64
    });
}
