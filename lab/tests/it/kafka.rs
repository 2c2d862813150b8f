//! Correct and defective logs: each anomaly is reported by name, in simulation and with real processes.

use std::process::Command;

use clap::ValueEnum as _;
use rumormill_lab::judge::judge;
use rumormill_lab::judgement::{Judgement, Validity};
use rumormill_lab::settings::{FaultKind, FaultPlan, SECOND, Settings, Workload};
use rumormill_lab::sim::log_node::Defect;
use rumormill_lab::sim::{self, Program};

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

#[test]
#[ignore = "slow; the gate runs it"]
fn real_processes_get_the_same_verdicts() {
    let results = std::path::Path::new(env!("CARGO_TARGET_TMPDIR")).join("kafka");
    let run = |defect: &Defect| {
        let value = defect.to_possible_value().unwrap();
        let lab = Command::new(env!("CARGO_BIN_EXE_rumormill-lab"))
            .args(["test", "-w", "kafka", "--node-count", "2", "--rate", "100", "--time-limit", "4", "--recovery", "5"])
            .args(["--seed", "0", "--results"])
            .arg(results.join(value.get_name()))
            .args(["--", "--defect", value.get_name()])
            .output()
            .unwrap();

        let output = String::from_utf8(lab.stdout).unwrap();
        let flat = output.split_whitespace().collect::<Vec<_>>().join(" ");
        match anomaly(*defect) {
            None => assert_eq!(lab.status.code(), Some(0), "{output}"),
            Some(name) => {
                assert!(lab.status.code() == Some(1) && flat.contains(&format!("{name}, ")), "{defect:?}: {output}");
            }
        }
    };

    std::thread::scope(|scope| {
        for defect in Defect::value_variants() {
            scope.spawn(|| run(defect));
        }
    });
}
