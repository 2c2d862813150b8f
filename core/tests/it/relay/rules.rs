//! Shows what fails when each rule of the `relay` strategy is disabled, in simulated time.

use rumormill_core::gossip::Rule;
use rumormill_core::{Config, Strategy};
use rumormill_sim::Links;

use crate::support::{CALM, Rng, Sim};

const LOSS: Links = Links { loss: 0.1, ..CALM };
const NODES: usize = 15;

fn sim(seed: u64, links: Links, without: Option<Rule>) -> Sim {
    slow_sim(seed, links, without, 460)
}

fn slow_sim(seed: u64, links: Links, without: Option<Rule>, interval_ms: u32) -> Sim {
    let config = Config { strategy: Strategy::Relay, gossip_interval_ms: Some(interval_ms), ..Config::default() };
    let mut sim = Sim::new(NODES, seed, links, config);
    if let Some(rule) = without {
        sim.switch_off(&[rule]);
    }
    sim
}

/// Load of 60 operations per second, half of them broadcasts. Returns the number of operations.
fn load(sim: &mut Sim, rng: &mut Rng, ms: u64) -> usize {
    let end = sim.now_us() + ms * 1_000;
    let mut ops = 0;
    while sim.now_us() < end {
        let due = sim.now_us() + rng.below(33_000);
        sim.run_until(due);
        ops += 1;
        if rng.chance(500) {
            let value = sim.now_us();
            sim.broadcast(ops % NODES, value);
        }
    }
    ops
}

/// Partitions links so that every node reaches a different majority. Reachability is then not transitive.
fn cut_to_a_ring(sim: &mut Sim) {
    let reach = NODES / 4 + 1;
    let mut place: Vec<usize> = (0..NODES).collect();
    Rng::new(sim.rng.0).shuffle(&mut place);

    for a in 0..NODES {
        for b in 0..NODES {
            let apart = (a + NODES - b) % NODES;
            if apart.min(NODES - apart) > reach {
                sim.cuts_mut().add(place[a], place[b]);
            }
        }
    }
}

/// Returns the messages per operation over several seeds: 6 s of load, 10 s of load with a fault, then quiescence.
fn messages_per_op(links: Links, without: Option<Rule>, fault: impl Fn(&mut Sim)) -> f64 {
    let mut sent = 0;
    let mut ops = 0;
    for seed in 0..8 {
        let mut sim = sim(seed, links, without);
        let mut rng = Rng::new(seed);
        ops += load(&mut sim, &mut rng, 6_000);

        fault(&mut sim);
        ops += load(&mut sim, &mut rng, 10_000);

        sim.heal();
        sim.run_for_ms(10_000);
        sent += sim.counts().sent;
    }
    sent as f64 / ops as f64
}

/// Asserts that disabling a rule costs at least `at_least` times as many messages per operation.
fn costs_more_without(rule: Rule, at_least: f64, links: Links, fault: impl Fn(&mut Sim)) {
    let with = messages_per_op(links, None, &fault);
    let without = messages_per_op(links, Some(rule), &fault);

    eprintln!("{rule:?}: {with:.3} messages per operation with the rule, {without:.3} without");
    assert!(without > at_least * with, "{rule:?}: {with:.3} with, {without:.3} without");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn without_the_tree_rule_every_node_flushes_to_all() {
    costs_more_without(Rule::Tree, 1.2, CALM, cut_to_a_ring);
}

#[test]
fn without_alignment_uplinks_are_not_batched() {
    costs_more_without(Rule::Alignment, 1.05, CALM, |_| {});
}

#[test]
fn without_pacing_every_value_is_sent_to_a_dead_relay() {
    let sent_up = |seed, without| {
        let mut sim = slow_sim(seed, CALM, without, 1_730);
        let mut rng = Rng::new(seed);
        load(&mut sim, &mut rng, 6_000);

        sim.partition(&[0]);
        let before = sim.counts().sent;
        load(&mut sim, &mut rng, 3_000);
        sim.counts().sent - before
    };
    // The saving depends on how many broadcasts a seed draws in those 3 s.
    let total = |without| (0..8).map(|seed| sent_up(seed, without)).sum::<u64>();

    let with = total(None);
    let without = total(Some(Rule::Pacing));
    eprintln!("messages in the 3 s after the relay is gone: {with} with pacing, {without} without");
    assert!(100 * without > 135 * with);
}

#[test]
fn with_state_based_acks_traffic_causes_suspicion() {
    costs_more_without(Rule::Echo, 1.05, CALM, |_| {});
}

#[test]
#[ignore = "slow; the gate runs it"]
fn without_reply_requests_any_loss_causes_suspicion() {
    // With 10 % loss, the rule saves too little to stand out from chance.
    costs_more_without(Rule::Question, 1.05, Links { loss: 0.2, ..CALM }, |_| {});
}

#[test]
#[ignore = "slow; the gate runs it"]
fn data_in_every_ack_causes_extra_messages() {
    costs_more_without(Rule::EmptyAcknowledgements, 1.05, CALM, |sim| {
        // The relay is partitioned for a while. Another node takes over the role and later returns it.
        sim.partition(&[0, 4, 8]);
        load(sim, &mut Rng::new(sim.rng.0), 4_000);
        sim.heal();
    });
}

#[test]
fn without_probes_a_partitioned_relay_does_not_return() {
    let converges = |without| {
        let mut sim = sim(1, CALM, without);
        let mut rng = Rng::new(1);
        load(&mut sim, &mut rng, 4_000);

        sim.partition(&[0]);
        load(&mut sim, &mut rng, 6_000);
        sim.heal();
        sim.run_for_ms(60_000);
        sim.is_converged()
    };

    assert!(converges(None));
    assert!(!converges(Some(Rule::Probes)), "without probes the relay should not return");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn without_random_digests_two_roots_diverge_under_load() {
    let apart = |without| -> usize {
        let behind = |seed| {
            let mut sim = sim(seed, CALM, without);
            let mut rng = Rng::new(seed);
            load(&mut sim, &mut rng, 3_000);

            // Every other node reaches both, and is the child of one of them.
            sim.cuts_mut().add(0, 1);
            sim.cuts_mut().add(1, 0);
            load(&mut sim, &mut rng, 10_000);

            // The difference fluctuates, so it is sampled 20 times.
            let sample = |_| {
                load(&mut sim, &mut rng, 500);
                let sizes: Vec<usize> = sim.nodes().map(|node| node.store().set.len()).collect();
                sizes.iter().max().unwrap() - sizes.iter().min().unwrap()
            };
            (0..20).map(sample).sum::<usize>()
        };
        (0..10).map(behind).sum()
    };

    // Ten seeds with twenty samples each.
    let with = apart(None) / 200;
    let without = apart(Some(Rule::RandomDigests)) / 200;
    eprintln!("values by which nodes differ under load, mean: {with} with random digests, {without} without");
    // The difference is small, because a lagging node eventually requests the missing entries.
    assert!(5 * without > 6 * with);
}

#[test]
fn the_last_changes_cross_a_partial_partition_in_seconds() {
    let crossed_ms = |seed| {
        let config = Config { strategy: Strategy::Relay, gossip_interval_ms: Some(100), ..Config::default() };
        let mut sim = Sim::new(5, seed, CALM, config);
        sim.run_for_ms(5_000);

        // Only n2 reaches both sides.
        for (one, other) in [(0, 3), (0, 4), (1, 3), (1, 4)] {
            sim.cuts_mut().add(one, other);
            sim.cuts_mut().add(other, one);
        }
        sim.run_for_ms(15_000);

        sim.broadcast(0, 1);
        sim.broadcast(4, 2);
        sim.converge(600_000)
    };

    let mut times: Vec<u64> = (0..200).map(crossed_ms).collect();
    times.sort_unstable();
    eprintln!("everywhere after {} ms in the median, {} ms at most", times[100], times[199]);
    assert!(times[199] < 6_000);
}

#[test]
fn without_echo_checks_a_lost_value_waits_for_quiescence() {
    let caught_up_ms = |without| {
        let mut sim = sim(6, CALM, without);
        load(&mut sim, &mut Rng::new(6), 4_000);
        sim.converge(5_000);
        sim.fall_silent(10_000);

        // n7 misses a flush, and just before the next one its own uplink is lost.
        sim.cuts_mut().add(0, 7);
        sim.broadcast(0, 1);
        sim.run_for_ms(400);
        sim.broadcast(0, 2);

        sim.heal();
        sim.cuts_mut().add(7, 0);
        let before = sim.traffic()[7].sent;
        sim.broadcast(7, 3);
        sim.run_for_ms(10);
        assert_eq!(sim.traffic()[7].sent, before + 1);
        sim.heal();

        // The next flush shows n7 that it missed one. It sends a request, which the response echoes.
        sim.converge(120_000)
    };

    let with = caught_up_ms(None);
    let without = caught_up_ms(Some(Rule::HiddenLoss));
    eprintln!("a value that was lost is everywhere after {with} ms, {without} ms without the rule");
    assert!(without > with * 3 / 2);
}

#[test]
fn without_gap_requests_lost_entries_wait_for_a_deadline() {
    let caught_up_ms = |without| {
        let mut total_ms = 0;
        for seed in 0..20 {
            let mut sim = sim(seed, LOSS, without);
            load(&mut sim, &mut Rng::new(seed), 6_000);
            total_ms += sim.converge(120_000);
        }
        total_ms
    };

    let with = caught_up_ms(None) / 20;
    let without = caught_up_ms(Some(Rule::Gaps)) / 20;
    eprintln!("converged after the load, mean: {with} ms with questions for gaps, {without} ms without");
    assert!(without > with * 3 / 2);
}

#[test]
fn without_stable_a_flush_lost_with_its_relay_stays_lost() {
    let converges = |without| {
        let mut sim = sim(5, CALM, without);
        sim.run_for_ms(5_000);

        sim.cuts_mut().add(0, 3);
        sim.broadcast(0, 1);
        // The flush reaches all nodes but n3. Then the relay is partitioned.
        sim.run_for_ms(150);
        sim.partition(&[0]);
        sim.run_for_ms(60_000);
        sim.nodes().skip(1).all(|node| node.digest() == sim.node(1).digest())
    };

    assert!(converges(None));
    assert!(!converges(Some(Rule::StableWord)), "without `stable` the lost flush should go unnoticed");
}

#[test]
fn without_takeover_a_new_relay_retransmits_everything() {
    let longest_line = |without| {
        let mut sim = sim(2, CALM, without);
        let mut rng = Rng::new(2);
        load(&mut sim, &mut rng, 20_000);
        sim.take_longest();

        sim.partition(&[0]);
        load(&mut sim, &mut rng, 6_000);
        sim.take_longest()
    };

    let with = longest_line(None);
    let without = longest_line(Some(Rule::TakeOver));
    eprintln!("longest message after the relay is gone: {with} bytes, {without} without taking over");
    assert!(5 * without > 6 * with);
}
