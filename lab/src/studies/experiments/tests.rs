//! Compares the nodes' figures with the lab's in virtual time. With five default nodes, these tolerances hold:
//!
//! | the nodes report | difference from the lab |
//! |---|---|
//! | messages, broadcasts, writes, the counter's value | none |
//! | `convergence_ms` | up to 0.3 s longer |
//! | `confirmed_ms_median`, `confirmed_ms_max` | up to 1 s and 1.5 s longer |
//! | `stale_reads`, and its sum with `unjudged_reads` | the lab's count lies between them |
//!
//! The times differ because a node waits for acknowledgements. Their tolerances do not hold for 25 nodes, where
//! confirmations take longer. A report therefore accepts any longer confirmation. It also grants another program some
//! slack, such as 15 % of all reads, and calls `convergence_ms` right up to twice the lab's time.

use std::cell::{Cell, RefCell};

use clap::Parser as _;
use rumormill::options::Options;
use rumormill_core::Config;

use super::bounds::Bounds;
use super::observation::{audit, operation_times};
use super::{Answer, broadcast, counter, fanout, kv};
use crate::bench::Bench;
use crate::history::History;
use crate::settings::{FaultKind, SECOND, Settings, Workload};
use crate::sim::{self, Program};
use crate::trace::Trace;

/// The lab polls each of five nodes this often.
const POLL_MS: f64 = 10.0;

fn simulated(config: Config) -> impl Fn(Bench) -> Result<(Settings, History, Trace), String> {
    move |bench| {
        let config = Config { workload: Some(bench.settings().workload.of_node()), ..config };
        let done = sim::simulate(bench, &Program { config, ..Program::default() }).unwrap();
        Ok((done.settings, done.history, done.trace))
    }
}

fn settings(workload: Workload, seed: u64) -> Settings {
    Settings {
        workload,
        nodes: 5,
        concurrency: 5,
        rate: 100.0,
        time_limit_us: 10 * SECOND,
        seed,
        ..Settings::default()
    }
}

#[test]
fn broadcast_is_judged_against_the_limit_and_nodes_count_exactly() {
    // The smaller cluster uses no trees, so each node pushes each value to all others.
    for (nodes, fanout, verdict) in [(25, 1, "Yes"), (11, 10, "No")] {
        let mut settings = Settings { nodes, rate: 5.0, ..settings(Workload::Broadcast, 0) };
        settings.faults.kinds = vec![FaultKind::Partition];
        let answer = broadcast::run(&settings, &simulated(Config { fanout, ..Config::default() })).unwrap();
        assert!(answer.verdict.starts_with(verdict) && answer.passed == (verdict == "Yes"), "{}", answer.verdict);
        assert!(answer.passed || answer.verdict.contains("meets the limit with `--"), "{}", answer.verdict);
        assert!(answer.audits[0].ends_with(
            "stats is right in broadcasts_received, gossip_messages_sent, messages_per_op, unique_messages."
        ));
        assert!(answer.table[1..4].iter().all(|row| row[1] == row[2]), "{:?}", answer.table);
    }
}

/// The answer of `experiment broadcast`, with its delay and duration, for simulated nodes.
fn broadcast_answer(nodes: usize, rate: f64, config: Config) -> Answer {
    let settings = Settings {
        nodes,
        concurrency: nodes,
        rate,
        latency_us: SECOND / 10,
        time_limit_us: 20 * SECOND,
        recovery_us: 10 * SECOND,
        ignore: vec!["silence".to_owned()],
        falls_silent: false,
        ..settings(Workload::Broadcast, 0)
    };
    broadcast::run(&settings, &simulated(config)).unwrap()
}

#[test]
fn an_answer_under_both_limits_has_one_figure() {
    let verdict = broadcast_answer(5, 10.0, Config::default()).verdict;

    assert!(verdict.starts_with("Yes: "), "{verdict}");
    assert!(verdict.ends_with(" per operation, against a limit of 30. Every value reached every node."), "{verdict}");
}

#[test]
fn an_answer_over_30_per_broadcast_has_both_figures_and_a_setting_that_meets_the_limit() {
    for (nodes, rate) in [(30, 2.0), (35, 5.0)] {
        let answer = broadcast_answer(nodes, rate, Config::default());
        let per_broadcast = &answer.table.iter().find(|row| row[0] == "messages per broadcast").unwrap()[1];
        assert!(
            answer.passed && answer.verdict.contains(&format!("but {per_broadcast} per broadcast")),
            "{}",
            answer.verdict
        );

        let options = answer.verdict.split('`').nth(1).unwrap();
        let node = Options::parse_from(std::iter::once("rumormill").chain(options.split(' ')));
        let followed = broadcast_answer(nodes, rate, node.shared.config()).verdict;
        assert!(followed.ends_with("against a limit of 30. Every value reached every node."), "{options}: {followed}");
    }
}

#[test]
fn an_answer_promises_no_setting_if_none_meets_the_limit() {
    // One value alone needs 49 messages, and at this rate few values share one.
    let verdict = broadcast_answer(50, 1.0, Config::default()).verdict;

    assert!(verdict.contains("no setting that the lab simulates") && !verdict.contains("meets"), "{verdict}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn counter_convergence_matches_the_true_time_and_the_reported_one() {
    for seed in 0..3 {
        let settings = settings(Workload::PnCounter, seed);
        let run = counter::observe(&settings, operation_times(&settings), &simulated(Config::default())).unwrap();
        let counter::Figures { increments, observed, reported_ms, .. } = counter::Figures::of(&run);
        let observed_ms = observed.max_ms;
        let true_ms = (run.trace.converged_us.unwrap() - run.history.ops[999].completed_us) as f64 / 1e3;
        println!("seed {seed}: true {true_ms}, observed {observed_ms}, reported {reported_ms}");
        assert_eq!(increments, 1_000);
        assert!((0.0..=POLL_MS).contains(&(observed_ms - true_ms)));
        assert!((-POLL_MS..=300.0).contains(&(reported_ms - observed_ms)));
    }
}

#[test]
fn a_convergence_time_is_right_up_to_twice_the_observed_one() {
    let settings = Settings { time_limit_us: SECOND, ..settings(Workload::PnCounter, 0) };
    let run = counter::observe(&settings, operation_times(&settings), &simulated(Config::default())).unwrap();
    let mut figures = counter::Figures::of(&run);

    for (factor, grade) in [(1.9, "is right in"), (2.1, "differs from the lab's measurement in")] {
        figures.reported_ms = factor * figures.observed.max_ms;
        let audits = counter::audit_gossip_status(&run, &figures);
        assert!(audits[0].contains(&format!("{grade} convergence_ms")), "{audits:?}");
    }
}

#[test]
fn a_slow_counter_misses_the_limit() {
    let settings = Settings { latency_us: SECOND, recovery_us: 40 * SECOND, ..settings(Workload::PnCounter, 0) };
    let answer = counter::run(&settings, &simulated(Config::default())).unwrap();
    assert!(!answer.passed && answer.verdict.contains("over the limit"), "{}", answer.verdict);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn key_value_figures_of_the_nodes_match_those_of_the_lab() {
    for (seed, rate) in [(0, 100.0), (1, 30.0), (2, 60.0)] {
        let calm = Settings { rate, recovery_us: 2 * SECOND, ..settings(Workload::Kv, seed) };
        let [split, calm] = [kv::partitioned(&calm), calm].map(|settings| {
            let run = kv::observe(&settings, operation_times(&settings), true, &simulated(Config::default())).unwrap();
            let (lab, nodes) = (kv::Figures::observed(&run), kv::Figures::reported(&run));
            println!("seed {seed}: {lab:?}, {nodes:?}");
            assert_eq!(lab.messages_per_write, nodes.messages_per_write);
            assert_eq!(nodes.error_of_stale_reads(lab.stale_share), 0.0);
            assert!(lab.median.error_of(nodes.median.max_ms).abs() <= 1_000.0);
            assert!(lab.max.error_of(nodes.max.max_ms).abs() <= 1_500.0);
            lab
        });
        assert!(split.stale_share > calm.stale_share && split.max.max_ms > calm.max.max_ms);
    }
}

#[test]
fn the_figures_of_bench_stats_are_wrong_only_if_they_exclude_the_truth() {
    let confirmed = |max_ms| Bounds { min_ms: 0.0, max_ms };
    let truth = Bounds { min_ms: 100.0, max_ms: 110.0 };
    assert_eq!([40.0, 105.0, 9_000.0].map(|ms| kv::error_of_confirmation(truth, confirmed(ms))), [-60.0, 0.0, 0.0]);
    assert!(kv::error_of_confirmation(truth, confirmed(f64::NAN)).is_nan());

    let error = |stale_share, unjudged_share| {
        let nodes = kv::Figures { median: truth, max: truth, messages_per_write: 1.0, stale_share, unjudged_share };
        nodes.error_of_stale_reads(0.5)
    };
    assert_eq!(
        [error(0.25, 0.5), error(0.25, 0.125), error(0.25, f64::NAN), error(0.75, 0.125)],
        [0.0, -0.125, -0.25, 0.25]
    );
    assert!(error(f64::NAN, f64::NAN).is_nan());
}

#[test]
fn broadcast_is_mostly_partitioned_and_shows_its_warnings() {
    let overloaded = |bench| {
        let (settings, history, mut trace) = simulated(Config::default())(bench)?;
        let partitioned_us: u64 = trace.faults.chunks(2).map(|pair| pair[1].at_us - pair[0].at_us).sum();
        assert_eq!(partitioned_us, 9 * SECOND);
        trace.lateness.worst_us = SECOND;
        Ok((settings, history, trace))
    };
    let settings = Settings { rate: 5.0, recovery_us: 30 * SECOND, ..settings(Workload::Broadcast, 0) };
    let screen = broadcast::run(&settings, &overloaded).unwrap().screen(100);
    assert!(screen.contains("Warning: The machine was overloaded") && screen.contains("is right"), "{screen}");
}

#[test]
fn an_audit_names_wrong_and_missing_figures() {
    let deviation = |field, error| super::observation::Deviation { field, error, tolerance: 1.0 };
    let audited = |error| audit("stats", &[deviation("a", 1.0), deviation("b", error)]);
    assert_eq!(audited(-2.0), "The nodes' stats differs from the lab's measurement in b; it is right in a.");
    assert_eq!(audited(f64::NAN), "The nodes' stats does not report b; it is right in a.");
}

/// The answer of `experiment fanout` for simulated nodes that are tuned through `configure`.
fn fanout_answer(settings: &Settings) -> Answer {
    let driver = simulated(Config::default());
    let pool = |names: &[String], job: fanout::Job<'_>| {
        (0..names.len()).try_for_each(|index| job(index, &driver))?;
        Ok(fanout::Order::InTurns)
    };
    fanout::run(settings, &driver, &pool).unwrap()
}

#[test]
fn fanout_configures_each_setting() {
    let settings = Settings { time_limit_us: SECOND, recovery_us: 60 * SECOND, ..settings(Workload::Broadcast, 0) };
    let Answer { table, audits, .. } = fanout_answer(&settings);
    let cost = |label| table.iter().find(|row| row[0] == label).unwrap()[1].parse::<f64>().unwrap();
    assert!(cost("6/50") > 2.0 * cost("1/200"), "{table:?}");
    assert!(audits.is_empty(), "the node uses the interval, and the lab reads its messages: {audits:?}");
}

#[test]
fn fanout_repeats_disturbed_runs_alone_until_that_does_not_help() {
    let settings = Settings { nodes: 2, rate: 5.0, time_limit_us: SECOND, ..settings(Workload::Broadcast, 0) };
    let disturbed = ["1-100-calm", "2-50-calm", "6-200-calm"];
    // The second of these runs is also late on its own.
    let is_late = |name: &str, is_alone: bool| disturbed.contains(&name) && (!is_alone || name == disturbed[1]);
    let repeated = RefCell::new(Vec::new());
    let pool = |names: &[String], job: fanout::Job<'_>| {
        let is_alone = names.len() == 1;
        if is_alone {
            repeated.borrow_mut().extend_from_slice(names);
        }
        (0..names.len()).try_for_each(|index| {
            job(index, &|bench| {
                let (settings, history, mut trace) = simulated(Config::default())(bench)?;
                trace.lateness.worst_us = if is_late(&names[index], is_alone) { SECOND / 2 } else { 0 };
                Ok((settings, history, trace))
            })
        })?;
        Ok(fanout::Order::Overlapping)
    };

    let answer = fanout::run(&settings, &simulated(Config::default()), &pool).unwrap();

    assert_eq!(repeated.take(), disturbed[..2]);
    let late = answer.warnings.iter().filter_map(|warning| Some(warning.split_once(": The machine")?.0));
    assert_eq!(late.collect::<Vec<_>>(), ["2/50, calm", "6/200, calm"]);
}

/// Makes the named runs of `fanout` invalid while they overlap. Returns the answer, and how many runs were repeated.
fn fanout_with_invalid_runs(invalid: &[&str], are_invalid_alone: bool) -> (Answer, usize) {
    let settings = Settings { nodes: 2, rate: 5.0, time_limit_us: SECOND, ..settings(Workload::Broadcast, 0) };
    let repeated = Cell::new(0);
    let pool = |names: &[String], job: fanout::Job<'_>| {
        let is_alone = names.len() == 1;
        repeated.update(|count| count + usize::from(is_alone));
        (0..names.len()).try_for_each(|index| {
            job(index, &|bench| {
                let (settings, history, mut trace) = simulated(Config::default())(bench)?;
                if invalid.contains(&&*names[index]) && (!is_alone || are_invalid_alone) {
                    trace.views.returned.push((0, 0, 1));
                }
                Ok((settings, history, trace))
            })
        })?;
        Ok(fanout::Order::Overlapping)
    };

    let answer = fanout::run(&settings, &simulated(Config::default()), &pool).unwrap();
    (answer, repeated.get())
}

#[test]
fn fanout_repeats_all_runs_only_if_several_are_invalid_and_the_first_passes_alone() {
    let invalid_rows = |answer: &Answer| answer.table.iter().filter(|row| row.concat().contains("invalid")).count();
    let several = ["1-100-calm", "2-50-calm"];

    let (single, repeated) = fanout_with_invalid_runs(&several[..1], false);
    assert_eq!((invalid_rows(&single), repeated), (1, 0));

    let (persistent, repeated) = fanout_with_invalid_runs(&several, true);
    assert_eq!((invalid_rows(&persistent), repeated), (2, 1));

    // Each of the twelve settings has two runs.
    let (disturbed, repeated) = fanout_with_invalid_runs(&several, false);
    assert_eq!((invalid_rows(&disturbed), repeated), (0, 24));
    assert!(disturbed.warnings.concat().contains("repeated in turns, because 2 failed"), "{:?}", disturbed.warnings);
}

/// The number in a cell such as "1,250 ms".
fn number(cell: &str) -> f64 {
    cell.trim_end_matches(" ms").replace(',', "").parse().unwrap()
}

#[test]
fn fanout_names_the_fastest_setting_by_both_counts() {
    // At this rate, the fastest setting under 30 messages per operation exceeds 30 per broadcast.
    let settings = Settings {
        nodes: 10,
        concurrency: 10,
        rate: 20.0,
        latency_us: SECOND / 10,
        time_limit_us: 2 * SECOND,
        recovery_us: 10 * SECOND,
        falls_silent: false,
        ..settings(Workload::Broadcast, 0)
    };

    let Answer { table, verdict, .. } = fanout_answer(&settings);

    // The columns are the setting, the two counts, the bytes and the latency.
    let fastest = |marks: &[&str]| {
        let kept = table.iter().filter(|row| marks.contains(&row.last().unwrap().as_str()));
        kept.min_by(|a, b| number(&a[4]).total_cmp(&number(&b[4]))).unwrap_or_else(|| panic!("{table:?}"))
    };
    let per_op = fastest(&["yes", "per op"]);
    let per_broadcast = fastest(&["yes"]);
    assert!(number(&per_op[2]) >= 30.0 && number(&per_broadcast[2]) < 30.0, "{table:?}");

    for (row, count) in [(per_op, "per operation"), (per_broadcast, "as gossip_stats counts")] {
        let setting = row[0].replace('/', " every ");
        assert!(verdict.contains(&format!("{count}, the fastest is fanout {setting} ms")), "{verdict}");
    }
}

#[test]
fn the_verdict_compares_the_slowest_write_with_and_without_the_partition() {
    let settings = Settings { time_limit_us: 2 * SECOND, recovery_us: 3 * SECOND, ..settings(Workload::Kv, 0) };

    let Answer { table, verdict, .. } = kv::run(&settings, &simulated(Config::default())).unwrap();

    let maxima = table.iter().find(|row| row[0].starts_with("convergence, max")).unwrap();
    let [_, calm, _, split, _] = &maxima[..] else { panic!("{table:?}") };
    assert!(verdict.contains(&format!("slowest write took {split} to converge instead of {calm}.")), "{verdict}");

    // The partition lasts eight tenths of the load, and clients write every 20 ms. So the first write within it waits
    // almost that long for the heal, and no write waits as long on a calm network.
    let until_heal_ms = 1_600.0 - 20.0;
    assert!(number(split) >= until_heal_ms && number(calm) < until_heal_ms, "{verdict}");
}

#[test]
fn polling_without_txn_measures_the_same_run() {
    let settings = Settings { time_limit_us: 2 * SECOND, recovery_us: 3 * SECOND, ..settings(Workload::Kv, 0) };
    let observe =
        |has_txn| kv::observe(&settings, operation_times(&settings), has_txn, &simulated(Config::default())).unwrap();
    let [fine, coarse] = [true, false].map(|has_txn| kv::Figures::observed(&observe(has_txn)));
    assert_eq!(fine.stale_share, coarse.stale_share);
    assert!(
        coarse.median.min_ms <= fine.median.max_ms && fine.median.min_ms <= coarse.median.max_ms,
        "{fine:?}, {coarse:?}"
    );
}
