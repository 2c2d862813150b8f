//! Strategy `rumor` with [`Options::spanning_trees`]. Nodes are 100 ms apart, and most tests have 25.

use std::collections::BTreeSet;

use rumormill_core::gossip::Rule;
use rumormill_core::{Config, Options};
use rumormill_sim::Cuts;

use super::rare_changes::{NODES, broadcast, options, quiet_cluster};
use crate::support::{CALM, HOSTILE, Sim, abuse, for_seeds, messages_during, sample};

const PEERS: u64 = NODES as u64 - 1;
/// The limit of the exercise.
const MESSAGES_PER_VALUE_MAX: u64 = 30;

fn with_trees() -> Options {
    options(true)
}

/// Broadcasts values on random nodes, at random times that are `mean_gap_ms` apart. Returns the messages until the
/// cluster is quiet.
fn messages_of_load(sim: &mut Sim, values: usize, mean_gap_ms: u64) -> u64 {
    messages_during(sim, |sim| {
        for value in 0..values {
            let at = sim.rng.below(sim.len() as u64) as usize;
            broadcast(sim, at, value);
            let gap_ms = sim.rng.below(2 * mean_gap_ms);
            sim.run_for_ms(gap_ms);
        }
        sim.fall_silent(60_000);
    })
}

#[test]
fn an_isolated_value_reaches_each_node_with_one_message() {
    // A binary tree of 25 nodes has four levels below its root.
    const DEPTH_MS: u64 = 4 * 100;

    for_seeds(sample(4), |seed| {
        for without in [&[][..], &[Rule::SpanningTree]] {
            let mut sim = quiet_cluster(seed, with_trees());
            sim.switch_off(without);
            sim.keep_log();

            broadcast(&mut sim, 7, 1);
            sim.run_for_ms(DEPTH_MS);

            // A push also tests a link that has been silent. The answer goes back up the tree.
            let log = sim.log();
            let is_answer = |at: usize| log[..at].iter().any(|sent| (sent.to, sent.from) == (log[at].from, log[at].to));
            let pushes = (0..log.len()).filter(|at| !is_answer(*at)).count() as u64;
            assert_eq!(pushes == PEERS && sim.is_converged(), without.is_empty(), "without {without:?}");
        }
    });
}

#[test]
fn the_agreement_on_an_isolated_value_takes_a_report_and_a_notice_per_node() {
    for_seeds(sample(4), |seed| {
        let mut sim = quiet_cluster(seed, with_trees());

        broadcast(&mut sim, 7, 1);
        // The value has arrived by then, and the author has its acknowledgement.
        sim.run_for_ms(2_000);

        let messages = messages_during(&mut sim, |sim| _ = sim.fall_silent(60_000));

        assert_eq!(messages, 2 * PEERS);
        assert!(sim.nodes().all(rumormill_core::Member::is_settled));
    });
}

#[test]
fn an_idle_cluster_goes_quiet_within_10_s_of_a_heal() {
    for_seeds(sample(8), |seed| {
        let mut sim = quiet_cluster(seed, with_trees());
        sim.partition(&[1]);
        // The isolated node adds no value, so the heal does not change the state of the others.
        for value in 0..20 {
            broadcast(&mut sim, 2 + value, value);
            sim.run_for_ms(800);
        }
        sim.run_for_ms(35_000);

        sim.heal();
        sim.run_for_ms(10_000);

        assert!(sim.is_silent());
    });
}

#[test]
fn an_author_pushes_each_value_to_k_peers_and_in_time_to_all() {
    for_seeds(sample(2), |seed| {
        let mut sim = quiet_cluster(seed, with_trees());
        sim.keep_log();
        let mut all_receivers = BTreeSet::new();

        for value in 0..200 {
            let sent_before = sim.log().len();
            broadcast(&mut sim, 0, value);
            sim.run_for_ms(1);

            let pushes = sim.log()[sent_before..].iter().filter(|sent| sent.from == 0);
            let receivers: BTreeSet<usize> = pushes.map(|sent| sent.to).collect();
            assert_eq!(receivers.len(), usize::from(Config::default().fanout), "value {value}");
            all_receivers.extend(receivers);
            sim.run_for_ms(700);
        }

        assert_eq!(all_receivers, (1..NODES).collect());
    });
}

#[test]
fn a_value_reaches_all_other_nodes_whichever_node_is_down() {
    for_seeds(sample(1), |seed| {
        for down in 1..NODES {
            // The same seed gives the same tree, so each of its places is down once.
            let mut sim = quiet_cluster(seed, with_trees());
            sim.crash(down);

            broadcast(&mut sim, 0, 1);
            sim.run_for_ms(7_000);

            assert!(sim.nodes().all(|node| node.store().set.len() == 1), "n{down} is down");
        }
    });
}

/// Broadcasts on `n0` until that node takes the place of the dead one. Counts the messages that went unanswered.
fn messages_before_adoption(seed: u64, dead: usize) -> Option<usize> {
    let mut sim = Sim::with_options(NODES, seed, CALM, with_trees());
    sim.keep_log();
    sim.run_for_ms(20_000);
    sim.crash(dead);

    for value in 0..200 {
        let sent_before = sim.log().len();
        broadcast(&mut sim, 0, value);
        sim.run_for_ms(1);

        let (earlier, latest) = sim.log().split_at(sent_before);
        let receivers: BTreeSet<usize> = latest.iter().filter(|sent| sent.from == 0).map(|sent| sent.to).collect();
        if receivers.contains(&dead) && receivers.len() > usize::from(Config::default().fanout) {
            let since_answer = earlier.iter().rev().take_while(|sent| (sent.from, sent.to) != (dead, 0));
            return Some(since_answer.filter(|sent| (sent.from, sent.to) == (0, dead)).count());
        }
        sim.run_for_ms(700);
    }
    None
}

#[test]
fn a_node_takes_the_place_of_a_dead_child_after_three_unanswered_messages() {
    for_seeds(sample(1), |seed| {
        // It takes longer if the fourth message is no push, or none of the three was a request.
        let fewest = (1..NODES).filter_map(|dead| messages_before_adoption(seed, dead)).min();

        assert_eq!(fewest, Some(3));
    });
}

#[test]
fn nodes_that_reach_only_four_neighbours_spread_most_values_within_two_seconds() {
    const VALUES: usize = 40;

    for_seeds(sample(2), |seed| {
        let mut sim = Sim::with_options(NODES, seed, CALM, with_trees());
        let order: Vec<usize> = (0..NODES).collect();
        *sim.cuts_mut() = Cuts::ring(&order, 2, None);
        let mut late = 0;

        for value in 0..2 * VALUES {
            broadcast(&mut sim, value % NODES, value);
            sim.run_for_ms(2_000);
            // During the first half, the nodes learn which peers answer.
            if value >= VALUES && !sim.is_converged() {
                late += 1;
            }
        }

        assert!(late < VALUES / 2, "{late} of {VALUES} values were late");
    });
}

#[test]
fn every_size_up_to_25_needs_fewer_than_30_messages_per_value() {
    const VALUES: usize = 150;

    for_seeds(sample(1), |seed| {
        for nodes in 2..=NODES {
            let mut sim = Sim::with_options(nodes, seed, CALM, with_trees());

            // Maelstrom's default rate is 2.5 broadcasts per second.
            let messages = messages_of_load(&mut sim, VALUES, 400);

            assert!(messages < MESSAGES_PER_VALUE_MAX * VALUES as u64, "{nodes} nodes: {messages} messages");
        }
    });
}

#[test]
fn under_load_a_lower_fanout_or_a_longer_interval_sends_less() {
    for_seeds(sample(1), |seed| {
        let messages_with = |fanout, interval_ms| {
            let mut options = with_trees();
            options.config.fanout = fanout;
            options.config.gossip_interval_ms = Some(interval_ms);
            messages_of_load(&mut Sim::with_options(NODES, seed, CALM, options), 500, 20)
        };

        let by_default = messages_with(2, 200);

        assert!(messages_with(1, 200) < by_default);
        assert!(messages_with(2, 400) < by_default);
        // Trees would need one message per value and peer.
        assert!(by_default < 500 * PEERS / 2, "{by_default} messages");
    });
}

#[test]
fn nodes_with_and_without_trees_converge_despite_faults() {
    const MEMBERS: usize = 14;

    for_seeds(sample(4), |seed| {
        let mut sim = Sim::with_options(MEMBERS, seed, HOSTILE, with_trees());
        let without_trees = 1 + sim.rng.below(MEMBERS as u64 - 1) as usize;
        for at in 0..without_trees {
            let mut options = options(false);
            options.config.incarnation = 2_000_000;
            options.config.seed = sim.rng.next();
            sim.start_with(at, options);
        }

        let total = abuse(&mut sim, 60, 400_000, |rng| rng.below(2));
        sim.heal();
        *sim.links_mut() = CALM;
        sim.fall_silent(120_000);

        sim.assert_equal_states();
        assert_eq!(sim.node(0).store().counter.value(), total);
    });
}
