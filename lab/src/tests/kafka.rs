//! Correct and defective logs: each anomaly is reported by name in simulation.

use clap::ValueEnum as _;

use crate::judge::judge;
use crate::judgement::{Judgement, Validity};
use crate::settings::{FaultKind, FaultPlan, SECOND, Settings, Workload};
use crate::sim::log_node::Defect;
use crate::sim::{self, Program};

fn anomaly(defect: Defect) -> Option<&'static str> {
    match defect {
        Defect::None => None,
        Defect::StoresTwice => Some("duplicate"),
        Defect::ReusesAnOffset => Some("inconsistent-offsets"),
        Defect::LeavesOutAMessage => Some("int-poll-skip"),
        Defect::ListsBackwards => Some("int-nonmonotonic-poll"),
        Defect::SkipsTheNext => Some("poll-skip"),
        Defect::RepeatsTheLast => Some("nonmonotonic-poll"),
        Defect::GivesLowerOffsets => Some("nonmonotonic-send"),
        Defect::ForgetsAMessage => Some("lost-write"),
        Defect::RefusesAndStores => Some("G1a"),
        Defect::InventsAMessage => Some("unknown message"),
    }
}

fn simulated(seed: u64, nodes: usize, log_defect: Defect, kinds: Vec<FaultKind>) -> Judgement {
    let settings = Settings {
        workload: Workload::Kafka,
        nodes,
        concurrency: 2 * nodes,
        rate: 200.0,
        time_limit_us: 5 * SECOND,
        latency_us: if seed.is_multiple_of(2) { 0 } else { SECOND / 100 },
        seed,
        faults: FaultPlan { kinds, interval_us: SECOND, ..FaultPlan::default() },
        ..Settings::default()
    };
    let done = sim::run(settings, &Program { log_defect, ..Program::default() }).unwrap();
    judge(&done.settings, &done.history, &done.trace)
}

#[test]
#[ignore = "slow; the gate runs it"]
fn correct_log_survives_partitions_and_pauses() {
    for seed in 0..20 {
        let kinds = match seed % 4 {
            0 => vec![],
            1 => vec![FaultKind::Partition],
            2 => vec![FaultKind::Partition, FaultKind::Loss],
            _ => vec![FaultKind::Pause, FaultKind::Duplicate],
        };
        let judgement = simulated(seed, 1 + seed as usize % 3, Defect::None, kinds);
        assert_eq!(judgement.validity, Validity::Valid, "seed {seed}: {:#?}", judgement.findings);
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn each_defect_is_detected_in_simulation() {
    for defect in Defect::value_variants() {
        let Some(name) = anomaly(*defect) else { continue };
        let judgement = simulated(2, 2, *defect, Vec::new());
        let is_reported = judgement.findings.iter().any(|found| found.message().starts_with(&format!("{name}, ")));
        assert!(is_reported && judgement.validity == Validity::Invalid, "{defect:?}: {:#?}", judgement.findings);
    }
}
