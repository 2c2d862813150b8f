//! Tests of the overall verdict.

use std::path::Path;

use clap::ValueEnum as _;

use super::checkers;
use crate::check::testing::Run;
use crate::diagnostic::Event;
use crate::history::{Answer, Call, Doubt, Micro, Outcome};
use crate::judgement::Validity;
use crate::settings::{Settings, Workload};
use crate::sim;

#[test]
fn empty_run_is_unknown_in_every_workload() {
    for &workload in Workload::value_variants() {
        let judgement = Run::new(workload, 3).judge();
        assert_eq!(judgement.validity, Validity::Unknown, "{workload:?}");
    }
}

#[test]
fn checker_names_are_unique() {
    for &workload in Workload::value_variants() {
        let of_workload = workload.checkers();
        for checker in &of_workload {
            assert_eq!(of_workload.iter().filter(|other| other.name == checker.name).count(), 1, "{}", checker.name);
        }
    }
}

#[test]
fn valid_set_run_lists_the_passed_checkers() {
    let mut run = Run::new(Workload::Broadcast, 3);
    run.add(0, 100, 101, 7);
    run.read(0, 200, 201, &[7]);
    run.end(&[7]);
    run.passes();
    let passed = run.judge().passed;
    assert!(passed.contains(&"set-full") && passed.contains(&"silence") && !passed.contains(&"txn"));
}

#[test]
fn the_worst_findings_come_first() {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.info(0, 100, Call::Add(7));
    run.read(0, 20_000, 20_001, &[99]);
    run.read(1, 20_000, 20_001, &[99]);
    let findings = run.judge().findings;
    let order: Vec<_> = findings.iter().map(|finding| (finding.checker, finding.validity)).collect();
    assert_eq!(order[0], ("phantom", Validity::Invalid));
    assert!(order[1..].iter().all(|&(_, validity)| validity == Validity::Unknown) && order.len() > 1);
}

#[test]
fn divergence_after_a_short_recovery_is_unknown() {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.info(0, 100, Call::Add(7));
    run.read(0, 20_000, 20_001, &[7]);
    run.read(1, 20_000, 20_001, &[]);
    let hint = "could not be judged: after the last operation, nodes may need 4.0 s, and the recovery time was 2.5 s";
    assert!(!run.findings("final-state")[0].message().contains("judged"));
    assert_eq!(run.judge().validity, Validity::Invalid);
    run.trace.final_us = 12_500_000;
    run.finds("final-state", Validity::Unknown, &[hint, "--recovery 5 is enough"]);
    run.finds("set-full", Validity::Unknown, &[]);
}

#[test]
fn ignored_checker_is_shown_but_does_not_count() {
    let mut run = Run::new(Workload::Broadcast, 2);
    run.add(0, 100, 101, 7);
    run.end(&[7, 7]);
    assert_eq!(run.judge().validity, Validity::Invalid);
    run.settings.ignore.push("duplicates".to_owned());
    let judgement = run.judge();
    assert_eq!(judgement.validity, Validity::Valid);
    assert_eq!(judgement.findings.len(), 1);
}

#[test]
fn an_operation_in_flight_is_not_unavailable() {
    let mut run = Run::new(Workload::UniqueIds, 1);
    run.settings.availability = Some(1.0);
    let has_irreversible_failure =
        |run: &Run| super::has_irreversible_failure(&run.settings, &run.history, &run.trace, 0);
    run.op(0, 1, 1, Call::Generate, Outcome::Info { why: Doubt::InFlight });
    assert!(!has_irreversible_failure(&run));
    run.fail(0, 2, Call::Generate);
    assert!(has_irreversible_failure(&run));
}

#[test]
fn the_evidence_of_a_diverged_key_is_its_write_and_its_final_reads() {
    let mut run = Run::new(Workload::TxnRwRegister, 2);
    let steps = [
        (0, 1, Micro::Write(3, 1)),
        (0, 2, Micro::Write(4, 1)),
        (0, 20_500, Micro::Read(3, Some(1))),
        (1, 20_500, Micro::Read(3, None)),
    ];
    for (node, at, step) in steps {
        run.ok(node, at, at + 1, Call::Txn(vec![step.clone()]), Answer::Txn(vec![step]));
    }
    let events: Vec<Event> = run.diagnostic("final-state").evidence.events.iter().map(|(event, _)| *event).collect();
    assert_eq!(events, [Event::Request(0), Event::Reply(2), Event::Reply(3)]);
}

/// The answer of a node that acknowledges changes and never applies them.
fn without_effect(answer: &Answer) -> Answer {
    match answer {
        Answer::Elements(_) => Answer::Elements(Vec::new().into()),
        Answer::Total(_) => Answer::Total(0),
        Answer::Value(..) => Answer::Missing,
        Answer::Messages(_) => Answer::Messages(Vec::new()),
        Answer::Offsets(_) => Answer::Offsets(Vec::new()),
        Answer::Txn(steps) => {
            let mut buffer = std::collections::BTreeMap::new();
            let mut steps = steps.clone();
            for step in &mut steps {
                match step {
                    Micro::Write(key, value) => _ = buffer.insert(*key, *value),
                    Micro::Read(key, value) => *value = buffer.get(key).copied(),
                }
            }
            Answer::Txn(steps)
        }
        Answer::Done | Answer::Echo(_) | Answer::Id(_) | Answer::Stamp(_) | Answer::Missing | Answer::Offset(_) => {
            answer.clone()
        }
    }
}

#[test]
fn acknowledged_changes_without_an_effect_are_a_mistake_in_every_workload() {
    let has_state = |workload: &&Workload| ![Workload::Echo, Workload::UniqueIds].contains(workload);
    for &workload in Workload::value_variants().iter().filter(has_state) {
        let settings = Settings { workload, nodes: 2, concurrency: 2, rate: 30.0, ..Settings::default() };
        let config = rumormill_core::Config { workload: Some(workload.of_node()), ..Default::default() };
        let mut done = sim::run(settings, &sim::Program { config, ..Default::default() }).unwrap();
        let has_mistake = |done: &sim::Simulated| {
            let judgement = super::judge(&done.settings, &done.history, &done.trace);
            judgement.validity == Validity::Invalid || judgement.findings.iter().any(|found| found.mistake.is_some())
        };
        assert!(!has_mistake(&done), "{workload:?}");

        for op in &mut done.history.ops {
            if let Outcome::Ok { answer } = &mut op.outcome {
                *answer = without_effect(answer);
            }
        }

        assert!(has_mistake(&done), "{workload:?}");
    }
}

#[test]
fn docs_list_every_checker() {
    let docs = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/lab.md")).unwrap();
    for checker in checkers() {
        assert!(docs.contains(&format!("| `{}` | ", checker.name)), "{}", checker.name);
    }
}
