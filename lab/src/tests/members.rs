//! Simulated membership changes pass all checkers.

use std::collections::BTreeSet;

use rumormill_core::{Config, Strategy};

use crate::bench::Bench;
use crate::fault::parse_schedule;
use crate::judge;
use crate::judgement::{Judgement, Validity};
use crate::recording;
use crate::settings::{FaultKind, FaultPlan, SECOND, Settings, Workload};
use crate::shrink::Case;
use crate::sim::{self, Program, Simulated};

fn settings(workload: Workload, seed: u64, faults: FaultPlan) -> Settings {
    Settings {
        workload,
        rate: 20.0,
        time_limit_us: 10 * SECOND,
        latency_us: 50_000,
        recovery_us: 32 * SECOND,
        faults,
        seed,
        ..Settings::default()
    }
}

fn program(workload: Workload, strategy: Strategy) -> Program {
    Program {
        config: Config { workload: Some(workload.of_node()), strategy, ..Config::default() },
        ..Program::default()
    }
}

/// Runs a simulation, which must be valid.
fn run(settings: Settings, strategy: Strategy) -> (Simulated, Judgement) {
    let program = program(settings.workload, strategy);
    let done = sim::run(settings, &program).unwrap();
    let judgement = judge::judge(&done.settings, &done.history, &done.trace);

    let Settings { workload, seed, .. } = done.settings;
    let findings = &judgement.findings;
    assert_eq!(judgement.validity, Validity::Valid, "{workload:?}, {strategy:?}, seed {seed}: {findings:#?}");
    (done, judgement)
}

#[test]
#[ignore = "slow; the gate runs it"]
fn membership_changes_under_load_lose_nothing() {
    let workloads = [Workload::Broadcast, Workload::PnCounter, Workload::Kv];
    for (workload, strategy) in workloads.into_iter().flat_map(|workload| Strategy::ALL.map(|all| (workload, all))) {
        for seed in 0..6 {
            let has_disks = seed % 2 == 1;
            let kinds = vec![FaultKind::Membership, FaultKind::Partition, FaultKind::Pause, FaultKind::Loss];
            let faults = FaultPlan { kinds, interval_us: SECOND, ..FaultPlan::default() };

            let (done, judgement) = run(Settings { has_disks, ..settings(workload, seed, faults) }, strategy);

            let members = judgement.members.unwrap();
            assert!(members.joined + members.left + members.removed + members.replaced > 0, "seed {seed}");
            assert_eq!(members.over_time.last().unwrap().1, done.trace.views.wanted.len(), "seed {seed}");
        }
    }
}

#[test]
fn rolling_replacement_fails_no_operation() {
    // Every 3.6 s a new node joins, and 1.8 s later one of the five initial nodes is asked to leave.
    let replace = |node: u32| {
        let joins_s = 3.6 * f64::from(node);
        format!("{joins_s:.1} join n{}\n{:.1} leave n{node}\n", 5 + node, joins_s + 1.8)
    };
    let schedule: String = (0..5).map(replace).collect();

    for strategy in Strategy::ALL {
        let faults = FaultPlan { schedule: parse_schedule(&schedule, 5).unwrap(), ..FaultPlan::default() };
        let load = Settings { time_limit_us: 20 * SECOND, ..settings(Workload::Broadcast, 1, faults) };

        let (done, judgement) = run(load, strategy);

        assert!(done.history.ops.iter().all(|op| op.answer().is_some()), "{strategy:?}");
        assert_eq!(done.trace.views.wanted, BTreeSet::from_iter(5..10), "{strategy:?}");
        let members = judgement.members.unwrap();
        assert_eq!((members.joined, members.left, members.repeated), (5, 5, 0), "{strategy:?}");
    }
}

/// Runs two nodes with disks through this schedule of membership changes.
fn run_schedule(schedule: &str) {
    for strategy in Strategy::ALL {
        for seed in 0..5 {
            let schedule = parse_schedule(schedule, 2).unwrap();
            let faults = FaultPlan { schedule, ..FaultPlan::default() };
            let load = Settings {
                nodes: 2,
                rate: 5.0,
                time_limit_us: 5 * SECOND,
                has_disks: true,
                ..settings(Workload::Kv, seed, faults)
            };
            run(load, strategy);
        }
    }
}

#[test]
fn join_while_disks_are_still_writing() {
    run_schedule("0.5 join n2");
}

/// The last event never happens. It only reserves capacity for more nodes.
#[test]
fn replaced_members_relearn_the_membership() {
    run_schedule("0.5 join n2\n2 leave n2\n2 replace n0\n2 replace n1\n100 join n9");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn row_of_an_unknown_node_causes_no_crash() {
    let faults = FaultPlan { kinds: vec![FaultKind::Membership], interval_us: SECOND / 2, ..FaultPlan::default() };
    for seed in 2_010..2_030 {
        let load = Settings {
            nodes: 3,
            rate: 5.0,
            latency_us: 300_000,
            time_limit_us: 30 * SECOND,
            has_disks: true,
            ..settings(Workload::GSet, seed, faults.clone())
        };
        // Members that change this fast can lose track of each other, which is irrelevant here.
        assert!(sim::run(load, &program(Workload::GSet, Strategy::Rumor)).unwrap().steps > 0);
    }
}

#[test]
fn replay_reproduces_the_membership() {
    let kinds = vec![FaultKind::Membership, FaultKind::Kill];
    let faults = FaultPlan { kinds, interval_us: SECOND, ..FaultPlan::default() };
    let (first, _) = run(settings(Workload::Broadcast, 4, faults), Strategy::Rumor);

    let case = Case::new(&first.settings, recording::events(&first.history, &first.trace));
    let (settings, requests) = case.parts();
    let bench = Bench::repeating(settings, requests);
    let again = sim::simulate(bench, &program(Workload::Broadcast, Strategy::Rumor)).unwrap();

    let ops = |done: &Simulated| serde_json::to_string(&done.history).unwrap();
    assert_eq!(first.trace.views.listed, again.trace.views.listed);
    assert_eq!(ops(&first), ops(&again));
}
