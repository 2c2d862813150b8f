//! Runs the experiments as a user does. Only counts are asserted; the unit tests compare times in virtual time.

use std::path::Path;

use crate::cli::lab;

/// Runs an experiment on three nodes, checks its report, and returns its output.
fn experiment(name: &str) -> String {
    let results = format!("experiment-{name}");
    let (status, out, err) = lab(&["experiment", name, "--node-count", "3", "--rate", "10", "--results", &results]);
    // A busy machine can make the counter miss its time limit.
    assert_eq!(status, Some(out.contains("over the limit").into()), "{out}{err}");
    let report = out.lines().find_map(|line| line.strip_prefix("Report: ")).unwrap();
    let report = std::fs::read_to_string(Path::new(env!("CARGO_TARGET_TMPDIR")).join(report)).unwrap();
    assert!(report.contains("<svg") && report.contains(out.lines().next().unwrap()));
    assert!(report.contains(" data-name="), "cells should be labelled for narrow screens");
    out
}

/// Asserts that each of the lab's figures in a row equals the nodes' figure beside it.
#[track_caller]
fn assert_agree(out: &str, row: &str) {
    let cells = out.lines().find_map(|line| line.trim().strip_prefix(row)).unwrap();
    let cells: Vec<f64> = cells.split_whitespace().map(|cell| cell.replace(',', "").parse().unwrap()).collect();
    assert!(cells[0] > 0.0 && cells.chunks(2).all(|pair| pair[0] == pair[1]), "{out}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn broadcast_ends_with_its_verdict() {
    let out = experiment("broadcast");
    assert_agree(&out, "messages between nodes");
    assert_agree(&out, "broadcasts");
    assert!(out.rsplit("\n\n").next().unwrap().starts_with("Yes: "), "{out}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn fanout_judges_each_setting() {
    let out = experiment("fanout");
    assert_eq!(out.lines().filter(|line| line.ends_with(" yes")).count(), 13, "{out}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn counter_reaches_the_sum_of_its_increments() {
    assert_agree(&experiment("counter"), "final value");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn kv_counts_the_messages_of_both_runs() {
    assert_agree(&experiment("kv"), "messages per write (bench_report)");
}
