//! Faults of whole clusters, in simulated time. Where the rule that handles a fault can be disabled, the test also runs
//! without it.

use rumormill_core::config::{control_bytes, min_message_bytes};
use rumormill_core::gossip::Rule;
use rumormill_core::storage::Limits;
use rumormill_core::{Change, Config, Strategy, Value};
use rumormill_sim::{Delay, Links, State};

use crate::support::{CALM, Rng, Sim, limits};

fn config(strategy: Strategy) -> Config {
    let gossip_interval_ms = (strategy == Strategy::Relay).then_some(460);
    Config { strategy, gossip_interval_ms, ..Config::default() }
}

/// The default row capacity of a heap node.
fn many_rows(nodes: usize) -> Limits {
    Limits { rows: 2_048, ..limits(nodes) }
}

/// Adds `values` values to the second node in one step.
fn fill(sim: &mut Sim, values: i64) {
    sim.with(1, |node, now| {
        for value in 0..values {
            node.update(now, Change::Broadcast(Value::Int(value * 1_000_003))).unwrap();
        }
    });
}

/// The number of values on each node.
fn set_sizes(sim: &Sim) -> Vec<usize> {
    sim.nodes().map(|node| node.store().set.len()).collect()
}

#[test]
fn two_of_three_nodes_restarted_together_recover_all_data() {
    for strategy in Strategy::ALL {
        // The number of seeds, out of 60, with which the nodes stay apart.
        let wrong = |without: &[Rule]| {
            let mut diverged = 0;
            for seed in 0..60 {
                let mut sim = Sim::new(3, seed, CALM, config(strategy));
                sim.switch_off(without);
                for value in 0..5 {
                    sim.broadcast(value % 3, value);
                }
                sim.run_for_ms(30_000);

                sim.restart(1, None);
                sim.restart(2, None);
                sim.run_for_ms(120_000);
                if !sim.is_converged() {
                    diverged += 1;
                }
            }
            diverged
        };

        assert_eq!(wrong(&[]), 0, "{strategy:?}");

        let asking = wrong(&[Rule::Asking]);
        let all = wrong(&[Rule::Asking, Rule::Views, Rule::ShowsAnother]);
        eprintln!("{strategy:?}: {asking} of 60 end wrong without asking, {all} with agreement by names as well");
        // With `relay`, the flush that announces the new incarnation would also repair this, unless agreement is
        // tracked by name only.
        assert!(asking > 0 || strategy == Strategy::Relay);
        assert_eq!(all, 60, "{strategy:?}");
    }
}

#[test]
fn a_restarted_node_catches_up_without_further_traffic() {
    for strategy in Strategy::ALL {
        for nodes in [2, 3, 5] {
            for seed in 0..40 {
                let mut sim = Sim::new(nodes, seed, CALM, config(strategy));
                for value in 0..5 {
                    sim.broadcast(value as usize % nodes, value);
                }
                sim.run_for_ms(1_000 + 300 * seed);

                sim.restart(seed as usize % nodes, None);
                sim.converge(45_000);
                sim.fall_silent(120_000);
            }
        }
    }
}

#[test]
fn a_backward_clock_jump_costs_one_incarnation() {
    for strategy in Strategy::ALL {
        let run = |without: &[Rule]| {
            let mut sim = Sim::new(3, 5, CALM, config(strategy));
            sim.switch_off(without);
            sim.broadcast(1, 1);
            sim.run_for_ms(20_000);

            sim.restart(1, Some(500));
            sim.broadcast(1, 2);
            sim.run_for_ms(120_000);
            sim
        };

        // The node started as incarnation 1,000,001, and learns that number as incarnation 500.
        let mut sim = run(&[]);
        assert_eq!(sim.node(1).gossip().incarnation(), 1_000_002, "{strategy:?}");
        assert_eq!(set_sizes(&sim), [2, 2, 2], "{strategy:?}");
        assert!(sim.is_silent(), "{strategy:?}");

        // Without the rule, the node stays in an older incarnation, so its headers are never trusted.
        let mut sim = run(&[Rule::HigherSession]);
        assert_eq!(sim.node(1).gossip().incarnation(), 500, "{strategy:?}");
        assert_eq!(set_sizes(&sim), [2, 1, 2], "{strategy:?}");
        assert!(!sim.is_silent(), "{strategy:?}");
    }
}

/// Kills one node 64 times, with a write and an addition before each kill. Also returns the length of the longest
/// message in each epoch.
fn crash_loop(nodes: usize, strategy: Strategy, victim: usize) -> (Sim, Vec<usize>) {
    let mut sim = Sim::with_limits(nodes, 7, CALM, config(strategy), many_rows(nodes));
    let mut longest = Vec::new();
    for epoch in 0..64 {
        sim.take_longest();
        sim.broadcast(victim, 1_000 + epoch);
        sim.add(victim, 1);
        // Another node writes as well, so that there are messages that list rows.
        sim.broadcast((victim + 1) % nodes, 5_000 + epoch);
        sim.run_for_ms(5_000);
        longest.push(sim.take_longest());
        sim.restart(victim, None);
    }

    sim.converge(60_000);
    sim.assert_equal_states();
    (sim, longest)
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_node_killed_64_times_loses_nothing_it_had_sent() {
    for strategy in Strategy::ALL {
        for (nodes, victim) in [(5, 0), (5, 3), (25, 0), (25, 7)] {
            let (mut sim, longest) = crash_loop(nodes, strategy, victim);
            for node in sim.nodes() {
                assert_eq!(node.store().set.len(), 128, "{strategy:?}, {nodes}");
                assert_eq!(node.store().counter.value(), 64, "{strategy:?}, {nodes}");
            }

            sim.fall_silent(120_000);

            // A line that sends a value to converged peers is barely longer than in a cluster without kills. Peers that
            // have sent nothing since get one listing of all rows, so the test waits for that first.
            let line = |sim: &mut Sim, value: u64| {
                sim.take_longest();
                sim.broadcast((victim + 1) % nodes, value);
                sim.run_for_ms(10_000);
                sim.take_longest()
            };
            for value in 0..16 * nodes as u64 {
                line(&mut sim, 10_000 + value);
            }

            // With `rumor`, few lines have all optional fields, and both maxima must come from such a line.
            let samples = if strategy == Strategy::Rumor { 100 } else { 20 };
            let killed = (0..samples).map(|value| line(&mut sim, 20_000 + value)).max().unwrap();

            let mut fresh = Sim::with_limits(nodes, 7, CALM, config(strategy), many_rows(nodes));
            fresh.broadcast(victim, 1_000);
            for value in 0..50 {
                line(&mut fresh, 10_000 + value);
            }
            let before = (0..samples).map(|value| line(&mut fresh, 20_000 + value)).max().unwrap();

            eprintln!(
                "{strategy:?}, {nodes} nodes, n{victim} killed: lines of {killed} bytes, {before} without a crash"
            );
            // The digest rotates through the rows of past epochs, four at a time. Whether the longest line also asks
            // for a reply is a matter of chance.
            assert!(
                killed <= before + 4 * r#", "n0@1000000": 1"#.len() + r#", "want": 1"#.len() + 8,
                "{strategy:?}, {nodes}: {killed}, {before}"
            );

            // A restarted node is sent everything. With each epoch, that line grows by a value, a row and a digest row.
            let grown = (longest[63] - longest[0]) / 63;
            assert!(grown <= 60, "{strategy:?}, {nodes}: {grown} bytes per epoch");
        }
    }
}

#[test]
fn a_node_without_free_rows_rejects_writes() {
    for strategy in Strategy::ALL {
        // Two rows are reserved for each node. Further rows come from the shared half.
        let mut sim = Sim::with_limits(3, 7, CALM, config(strategy), Limits { rows: 12, ..limits(3) });
        let mut taken = Vec::new();
        let mut refused = 0;

        for value in 0..40 {
            sim.run_for_ms(15_000);
            let reply = sim.ask(1, &format!(r#""type":"broadcast","message":{value}"#));
            match reply["body"]["code"].as_u64() {
                None => taken.push(format!("Int({value})")),
                Some(code) => {
                    assert_eq!(code, 11, "{reply}");
                    refused += 1;
                }
            }
            sim.run_for_ms(5_000);
            sim.restart(1, None);
        }

        sim.broadcast(0, 100);
        sim.broadcast(2, 200);
        // The node also needs its current row, which displaces one of the others, so it never converges.
        sim.run_for_ms(60_000);
        assert_eq!(sim.node(0).digest(), sim.node(2).digest());
        assert!(!sim.node(1).is_settled());

        eprintln!("{strategy:?}: {} taken, {refused} refused", taken.len());
        let known = State::of(sim.node(0)).set;
        assert!(taken.iter().all(|value| known.contains(value)), "{strategy:?}: {taken:?} {known:?}");
        assert!(refused >= 28 && known.len() == taken.len() + 2, "{strategy:?}");
    }
}

#[test]
fn a_full_relay_blocks_no_other_node() {
    // Returns the set sizes after 25 s in which n1 keeps writing, and at the end. The relay role has not rotated yet.
    let sizes = |small: usize, without: &[Rule]| {
        let mut sim = Sim::new(5, 3, CALM, config(Strategy::Relay));
        sim.switch_off(without);
        sim.replace(small, Limits { values: 1_000, ..limits(5) });

        for value in 0..2_500 {
            sim.broadcast(1, value);
            sim.run_for_ms(10);
        }
        let early = set_sizes(&sim);

        for value in 2_500..3_000 {
            sim.broadcast(1, value);
            sim.run_for_ms(10);
        }
        sim.run_for_ms(5_000);
        (early, set_sizes(&sim))
    };

    let (early, late) = sizes(0, &[]);
    assert!(early[2..].iter().all(|size| *size > 2_400), "{early:?}");
    assert_eq!(late, [1_000, 3_000, 3_000, 3_000, 3_000]);

    // The small node has another rank. Rotation would make it the relay later.
    let (_, late) = sizes(2, &[]);
    assert_eq!(late, [3_000, 3_000, 1_000, 3_000, 3_000]);

    let (early, _) = sizes(0, &[Rule::FitRelay]);
    assert_eq!(early, [1_000, 2_500, 1_000, 1_000, 1_000]);
}

/// The maximum number of messages within any second.
#[derive(Debug)]
struct Peak {
    on_a_link: usize,
    from_a_node: usize,
}

#[test]
fn truncation_and_loss_cause_no_storm() {
    let worst = |strategy: Strategy, without: &[Rule]| {
        let links = Links { loss: 0.1, delay: Delay::Uniform { least_us: 1_000, most_us: 400_000 }, ..CALM };
        let small = many_rows(5);
        let control = if strategy == Strategy::Relay { control_bytes(&small) } else { 0 };
        let max_message_bytes = (min_message_bytes(&small) + control).max(850);
        let mut sim = Sim::with_limits(5, 1, links, Config { max_message_bytes, ..config(strategy) }, small);
        sim.switch_off(without);
        sim.keep_log();

        let mut rng = Rng::new(1);
        // 250 writes a second, for four seconds.
        for op in 0..2_000 {
            let at = rng.below(5) as usize;
            let key = rng.below(40);
            if rng.chance(500) {
                sim.ask(at, &format!(r#""type":"write","key":"a-longer-key-{key}","value":"value-{op:010}""#));
            }
            sim.run_for_ms(2);
        }

        sim.links_mut().loss = 0.0;
        sim.run_for_ms(10_000);
        assert!(sim.is_converged(), "{}", sim.summary());
        assert!(sim.take_longest() + 60 > max_message_bytes, "the longest message should be near the size limit");

        Peak { on_a_link: sim.worst_second(|from, to| (from, to)), from_a_node: sim.worst_second(|from, _| from) }
    };

    for strategy in Strategy::ALL {
        let with = worst(strategy, &[]);
        let without = worst(strategy, &[Rule::Window]);
        eprintln!("{strategy:?}: in the worst second {with:?}, {without:?} without the rule");

        // The per-link limit of docs/internals/gossip.md. Even messages split into six pieces stay below it.
        assert!(with.on_a_link <= 28 && with.from_a_node <= 4 * 28, "{strategy:?}: {with:?}");
        if strategy == Strategy::Rumor {
            assert!(without.from_a_node > 2 * with.from_a_node);
        }
    }
}

#[test]
fn a_suspension_is_not_an_rtt_sample() {
    let caught_up_ms = |stopped_ms: u64| {
        let mut sim = Sim::new(5, 9, CALM, config(Strategy::Relay));
        let busy = |sim: &mut Sim, ms: u64, at: usize| {
            for _ in 0..ms / 100 {
                let value = sim.now_us();
                sim.broadcast(at, value);
                sim.run_for_ms(100);
            }
        };

        busy(&mut sim, 6_000, 3);

        for at in 1..5 {
            sim.pause(at);
        }
        sim.run_for_ms(stopped_ms);
        for at in 1..5 {
            sim.resume(at);
        }
        busy(&mut sim, 3_000, 3);

        sim.pause(0);
        busy(&mut sim, 1_000, 3);

        let start_us = sim.now_us();
        while (2..5).any(|at| sim.node(at).digest() != sim.node(1).digest()) {
            assert!(sim.now_us() < start_us + 60_000_000, "the cluster should converge within a minute");
            sim.run_for_ms(10);
        }
        (sim.now_us() - start_us) / 1_000
    };

    let without = caught_up_ms(0);
    let with = caught_up_ms(15_000);
    eprintln!("caught up after {with} ms, {without} ms without the suspension");
    // As a sample, the suspension would add an eighth of itself to the round trip, and far more to the timeout.
    assert!(with < without + 15_000 / 8);
}

/// A member that sends unlimited values fills the tables up to their capacities. Refused values are retried with
/// backoff.
#[test]
#[ignore = "slow; the gate runs it"]
fn offers_to_a_full_node_back_off() {
    for strategy in Strategy::ALL {
        // Returns the bytes sent to the full node: per second under load, and in each idle minute after it.
        let offered = |without: &[Rule], minutes| {
            let large = Limits { values: 41_000, dense_values: 41_000, ..limits(5) };
            let mut sim = Sim::with_limits(5, 4, CALM, config(strategy), large);
            sim.switch_off(without);
            sim.replace(4, Limits { values: 1_000, dense_values: 1_000, ..large });
            fill(&mut sim, 40_000);
            // A peer backs off by one step per request, and the full node asks random peers. One of them may thus
            // still send its first windows, which are the largest, after a minute.
            sim.run_for_ms(300_000);

            // Under load, with ten values per second.
            let before = sim.traffic()[4].addressed_bytes;
            for value in 0..900 {
                sim.broadcast(1, value + 1);
                sim.run_for_ms(100);
            }
            let loaded = (sim.traffic()[4].addressed_bytes - before) / 90;

            sim.run_for_ms(30_000);
            let mut spans = Vec::new();
            for _ in 0..minutes {
                let before = sim.traffic()[4].addressed_bytes;
                sim.run_for_ms(60_000);
                spans.push(sim.traffic()[4].addressed_bytes - before);
            }

            assert!(sim.nodes().take(4).all(|node| node.store().set.len() == 40_900));
            assert_eq!(sim.node(4).store().set.len(), 1_000);
            (loaded, spans)
        };

        let (loaded, with) = offered(&[], 8);
        let (old_loaded, without) = offered(&[Rule::Window], 1);
        eprintln!("{strategy:?}: {loaded} bytes a second under load, {old_loaded} without the rule");
        eprintln!("{strategy:?}: in each minute after it {with:?}, without {without:?}");
        // Each peer sends 16 KiB, the smallest window, every 30 s.
        assert!(with.iter().all(|bytes| *bytes <= 4 * 3 * (18 << 10)), "{strategy:?}: {with:?}");
        // The traffic does not grow. Minutes with more and fewer offers alternate, so each half has an even number.
        let [early, late] = [&with[..4], &with[4..]].map(|minutes| minutes.iter().sum::<u64>() / 4);
        assert!(late <= early + (20 << 10), "{strategy:?}: {with:?}");
        // Under load, pushes add about 3,000 bytes a second. Offers that do not shrink or slow down exceed the bound.
        assert!(loaded < 6_000 && old_loaded > 10 * loaded, "{strategy:?}: {loaded}, {old_loaded}");
        assert!(without.iter().all(|bytes| *bytes > 1_000_000), "{strategy:?}: {without:?}");
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_join_over_a_slow_link_sends_at_most_thrice_the_state() {
    for strategy in Strategy::ALL {
        let handed = |without: &[Rule]| {
            let large = Limits { values: 200_000, dense_values: 8, ..limits(5) };
            let mut sim = Sim::with_limits(5, 4, CALM, config(strategy), large);
            sim.switch_off(without);
            fill(&mut sim, 100_000);
            sim.converge(60_000);
            sim.run_for_ms(20_000);

            sim.links_mut().bytes_per_second = Some(200_000.0);
            sim.restart(4, None);
            let before = sim.traffic()[4].addressed_bytes;
            sim.run_for_ms(180_000);
            (sim.traffic()[4].addressed_bytes - before, sim.is_converged())
        };

        let state: usize = (0..100_000_i64).map(|value| (value * 1_000_003).to_string().len() + 2).sum();
        let (with, has_converged) = handed(&[]);
        let (without, _) = handed(&[Rule::Window]);

        eprintln!("{strategy:?}: {with} bytes of a state of {state}, {without} without the rule");
        assert!(with <= 3 * state as u64 && has_converged, "{strategy:?}: {with}");
        assert!(without > 5 * state as u64, "{strategy:?}: {without}");
    }
}

#[test]
fn unequal_cells_under_equal_vectors_converge() {
    for strategy in Strategy::ALL {
        let mut sim = Sim::new(3, 8, CALM, config(strategy));

        // n2 sends n0 and n1 different numbers, and is then partitioned. n0 and n1 are partitioned from each other
        // until their rumors have been dropped.
        sim.partition(&[2]);
        sim.partition(&[0]);
        for (at, number) in [(0, 6), (1, 5)] {
            let data = format!(r#""digest":{{"n2@1000002":1}},"data":[["n2@1000002",0,["p",{number}]]]"#);
            let line = format!(r#"{{"src":"n2","dest":"n{at}","body":{{"type":"gossip","inc":1000002,{data}}}}}"#);
            sim.deliver(at, line.as_bytes()).unwrap();
        }

        sim.run_for_ms(60_000);
        sim.cuts_mut().remove(0, 1);
        sim.cuts_mut().remove(1, 0);
        let equal_vectors = |sim: &Sim| sim.node(0).digest().vector == sim.node(1).digest().vector;
        assert!(equal_vectors(&sim));
        assert!(sim.node(0).digest() != sim.node(1).digest());

        sim.run_for_ms(60_000);
        assert_eq!(sim.node(0).digest(), sim.node(1).digest(), "{strategy:?}: {}", sim.summary());
        let repairs: u64 = sim.nodes().map(|node| node.stats().repairs).sum();
        assert!(repairs > 0, "{strategy:?}: a repair should be counted");
        assert_eq!(sim.node(1).store().counter.value(), 6);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_counter_catches_up_within_two_seconds_of_a_heal() {
    for nodes in [3, 5] {
        for seed in 0..100 {
            let mut sim = Sim::new(nodes, seed, CALM, config(Strategy::Rumor));
            sim.partition(&[0, 1]);
            for _ in 0..16 {
                for at in 0..nodes {
                    sim.add(at, 1);
                }
                sim.run_for_ms(500);
            }

            sim.heal();
            let ms = sim.converge(2_000);
            assert!(ms <= 2_000, "seed {seed}");
        }
    }
}

#[test]
fn any_late_entry_of_a_past_epoch_reaches_all_nodes() {
    let entries = [r#"42"#, r#""text""#, r#"["p",42]"#, r#"["n",42]"#, r#"["w","k","v",1700000000000000]"#];
    for strategy in Strategy::ALL {
        for nodes in [2, 3, 5] {
            for entry in entries {
                // Dots beyond the frontier, both within the window and beyond it. The cluster is quiescent beforehand.
                for dot in [1, 7, 60, 166] {
                    let mut sim = Sim::new(nodes, dot, CALM, config(strategy));
                    sim.broadcast(1, 7);
                    sim.fall_silent(120_000);

                    let before = sim.node(0).digest();
                    let header = r#""type":"gossip","inc":100,"sum":"00000000000000000000000000000007""#;
                    let data = format!(r#""digest":{{"n1@100":{dot}}},"data":[["n1@100",{},{entry}]]"#, dot - 1);
                    let line = format!(r#"{{"src":"n1","dest":"n0","body":{{{header},{data},"msg_id":231}}}}"#);
                    sim.deliver(0, line.as_bytes()).unwrap();
                    assert_ne!(sim.node(0).digest(), before);

                    sim.run_for_ms(30_000);
                    assert!(sim.is_converged(), "{strategy:?}, {nodes}, {entry} at {dot}: {}", sim.summary());
                    sim.fall_silent(120_000);
                }
            }
        }
    }
}
