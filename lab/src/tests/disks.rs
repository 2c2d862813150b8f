//! Simulated nodes with disks: acknowledged data survives every crash, and the lab reports any that does not.

use clap::ValueEnum as _;
use rumormill_core::{Config, Strategy};

use crate::explore::{self, Ended, Kind, Reach, Strategies, Trail, Violation};
use crate::judge;
use crate::judgement::{Judgement, Validity};
use crate::settings::{FaultKind, FaultPlan, Planned, SECOND, Scheduled, Settings, Workload};
use crate::sim::{self, Program};
use crate::trace::Trace;

/// Five nodes with disks, 80 operations per second for 4 s, 50 ms.
fn settings(workload: Workload, kinds: &[FaultKind], seed: u64) -> Settings {
    let faults = FaultPlan { kinds: kinds.to_vec(), interval_us: SECOND / 3, at_once: 3, ..FaultPlan::default() };
    Settings {
        workload,
        rate: 80.0,
        time_limit_us: 4 * SECOND,
        latency_us: 50_000,
        recovery_us: 60 * SECOND,
        has_disks: true,
        faults,
        seed,
        ..Settings::default()
    }
}

fn run(settings: Settings, strategy: Strategy) -> (Trace, Judgement) {
    let config = Config { workload: Some(settings.workload.of_node()), strategy, ..Config::default() };
    let done = sim::run(settings, &Program { config, ..Program::default() }).unwrap();
    let judgement = judge::judge(&done.settings, &done.history, &done.trace);
    (done.trace, judgement)
}

#[test]
#[ignore = "slow; the gate runs it"]
fn acknowledged_data_survives_crashes_and_disk_faults() {
    let plans: [&[FaultKind]; 5] = [
        &[FaultKind::Kill],
        &[FaultKind::Kill, FaultKind::DiskSlow],
        &[FaultKind::Kill, FaultKind::DiskStall],
        &[FaultKind::Kill, FaultKind::DiskFull],
        &[FaultKind::Kill, FaultKind::DiskFail],
    ];

    let mut faults = 0;
    for workload in Workload::value_variants().iter().copied().filter(|workload| workload.is_replicated()) {
        for strategy in Strategy::ALL {
            for seed in 0..12 {
                let kinds = plans[seed as usize % plans.len()];
                let (trace, judgement) = run(settings(workload, kinds, seed), strategy);

                let context = format!("{workload:?}, {strategy:?}, seed {seed}, {kinds:?}: {:#?}", judgement.findings);
                assert_ne!(judgement.validity, Validity::Invalid, "{context}");
                assert!(trace.deaths.is_empty(), "{context}");
                faults += trace.faults.len();
            }
        }
    }

    assert!(faults > 2_000, "only {faults} faults were injected");
}

#[test]
fn only_a_lost_disk_excuses_a_lost_value() {
    let at = |seconds, what| Scheduled { at_us: seconds * SECOND, what };

    for (loses_disk, workload) in
        [(false, Workload::Broadcast), (true, Workload::Broadcast), (true, Workload::GCounter)]
    {
        // No other node receives what n0 acknowledges.
        let mut schedule = vec![at(0, Planned::Isolate(vec![0])), at(3, Planned::Kill(0))];
        if loses_disk {
            schedule.push(at(3, Planned::LoseDisk(0)));
        }
        schedule.extend([at(3, Planned::Restart(0)), at(3, Planned::Heal)]);
        let faults = FaultPlan { schedule, ..FaultPlan::default() };

        let (trace, judgement) = run(Settings { faults, ..settings(workload, &[], 1) }, Strategy::Rumor);

        assert_eq!(judgement.validity, Validity::Valid, "{:#?}", judgement.findings);
        let died = trace.deaths.iter().map(|death| death.unsent.len() + death.undelivered.len()).sum::<usize>();
        assert_eq!(died > 10, loses_disk, "{died} operations died");
    }
}

#[test]
fn changes_on_the_disk_of_a_member_that_stays_down_are_not_called_lost() {
    let schedule = [(1, Planned::Isolate(vec![0])), (3, Planned::Kill(0))];
    let schedule = Vec::from(schedule.map(|(second, what)| Scheduled { at_us: second * SECOND, what }));
    for workload in [Workload::Broadcast, Workload::GCounter, Workload::Kv, Workload::NamedSet] {
        let faults = FaultPlan { schedule: schedule.clone(), keep_dead: true, ..FaultPlan::default() };
        let (trace, judgement) = run(Settings { faults, ..settings(workload, &[], 1) }, Strategy::Rumor);
        assert_eq!(judgement.validity, Validity::Valid, "{workload:?}: {:#?}", judgement.findings);
        assert!(trace.deaths.iter().any(|death| !death.unsent.is_empty() || !death.undelivered.is_empty()));
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn crash_around_any_batch_loses_no_visible_write() {
    for strategies in [Strategies::Rumor, Strategies::Relay] {
        for writes in [vec![Kind::Set, Kind::Counter], vec![Kind::Store, Kind::Store]] {
            let crashes = explore::Options { disks: true, crashes: 1, crashes_disk: 1, ..explore::Options::default() };
            let options = explore::Options { nodes: 2, strategies, writes, reach: Reach::Detours(2), ..crashes };
            let report = explore::run(&options, &mut |_| true).unwrap();

            assert!(report.found.is_none(), "{:?}", report.found);
            assert_eq!(report.ended, Ended::Complete);
        }
    }
}

/// The write is older than the deletion, and becomes durable after all members have purged the tombstone.
#[test]
fn late_durable_write_does_not_resurrect_a_key() {
    let text = "nodes 2\nstrategy rumor\ndisks true\nsteps\ncrash n0\nwrite store n0\nwrite delete n1\n";
    let trail: Trail = text.parse().unwrap();
    let done = explore::replay(&trail, false).unwrap();
    assert!(!matches!(done.violation, Some(Violation::Forgot { .. })), "{}", done.told);
}
