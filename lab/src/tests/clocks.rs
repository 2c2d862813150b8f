//! Wall clocks that are wrong by up to 40 years, while processes are killed and restarted 100 ms later.

use rumormill_core::{Config, Strategy};

use crate::judge;
use crate::judgement::Validity;
use crate::settings::{FaultKind, FaultPlan, SECOND, Settings, Workload};
use crate::sim::{self, Program};

/// The seed also selects the cluster size, whether nodes have disks, and the pace of the faults.
fn settings(workload: Workload, seed: u64) -> Settings {
    let kinds = vec![FaultKind::ClockYears, FaultKind::Kill, FaultKind::Loss];
    let interval_us = if seed % 4 < 2 { SECOND / 10 } else { SECOND / 2 };
    Settings {
        workload,
        seed,
        faults: FaultPlan { kinds, interval_us, ..FaultPlan::default() },
        nodes: 2 + seed as usize % 4,
        has_disks: seed % 2 == 1,
        latency_us: 20_000,
        time_limit_us: 10 * SECOND,
        recovery_us: 30 * SECOND,
        ..Settings::default()
    }
}

#[test]
fn wrong_clocks_do_not_block_replication() {
    for workload in [Workload::Broadcast, Workload::PnCounter, Workload::Kv] {
        for strategy in Strategy::ALL {
            for seed in super::scale::seeds(20) {
                let config = Config { workload: Some(workload.of_node()), strategy, ..Config::default() };

                let done = sim::run(settings(workload, seed), &Program { config, ..Program::default() }).unwrap();

                let judgement = judge::judge(&done.settings, &done.history, &done.trace);
                let context = format!("{workload:?}, {strategy:?}, seed {seed}");
                assert_ne!(judgement.validity, Validity::Invalid, "{context}: {:#?}", judgement.findings);
            }
        }
    }
}
