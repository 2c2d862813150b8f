//! Wall clocks that are wrong by up to 40 years, while processes are killed and restarted 100 ms later.

use rumormill_core::{Config, Strategy};
use rumormill_lab::judge;
use rumormill_lab::judgement::Validity;
use rumormill_lab::settings::{FaultKind, FaultPlan, SECOND, Settings, Workload};
use rumormill_lab::sim::{self, Program};

#[test]
fn wrong_clocks_do_not_block_replication() {
    for (workload, strategy) in [Workload::Broadcast, Workload::PnCounter, Workload::Kv]
        .into_iter()
        .flat_map(|one| Strategy::ALL.map(|all| (one, all)))
    {
        for seed in crate::scale::seeds(20) {
            let kinds = vec![FaultKind::ClockYears, FaultKind::Kill, FaultKind::Loss];
            let faults =
                FaultPlan { kinds, interval_us: SECOND / [10, 2][seed as usize / 2 % 2], ..FaultPlan::default() };
            let settings = Settings {
                workload,
                seed,
                faults,
                nodes: 2 + seed as usize % 4,
                has_disks: seed % 2 == 1,
                latency_us: 20_000,
                time_limit_us: 10 * SECOND,
                recovery_us: 30 * SECOND,
                ..Settings::default()
            };
            let config = Config { workload: Some(workload.of_node()), strategy, ..Config::default() };
            let done = sim::run(settings, &Program { config, ..Program::default() }).unwrap();
            let judgement = judge::judge(&done.settings, &done.history, &done.trace);
            let findings = &judgement.findings;
            assert_ne!(judgement.validity, Validity::Invalid, "{workload:?}, {strategy:?}, seed {seed}: {findings:#?}");
        }
    }
}
