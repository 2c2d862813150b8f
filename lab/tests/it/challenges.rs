//! Runs challenges in real time. `src/cli/tests` checks their wording in virtual time.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::cli::lab;

#[test]
#[ignore = "slow; the gate runs it"]
fn a_correct_node_passes_under_partitions() {
    let node = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/challenges/broadcast_acknowledged.py");
    let (status, out, err) = lab(&["challenge", "3c", "--results", "correct", "--bin", "python3", "--", "-B", node]);
    assert!(status == Some(0) && out.ends_with("Gossip Glomers 3c: passed\n"), "{out}{err}");
    assert_eq!(out.matches("Report: ").count(), 1, "{out}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn gossip_that_never_ends_is_only_a_warning() {
    let node = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/nodes/periodic_counter.py");

    let (status, out, err) = lab(&["challenge", "4", "--results", "periodic", "--bin", "python3", "--", "-B", node]);

    assert!(out.contains("Warning: Nodes were still sending"), "{out}{err}");
    assert!(status == Some(0) && out.ends_with("Gossip Glomers 4: passed\n"), "{out}{err}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn the_python_template_passes_the_first_challenge() {
    let _ = std::fs::remove_dir_all(concat!(env!("CARGO_TARGET_TMPDIR"), "/first"));
    lab(&["new", "python", "first"]);
    let (status, out, err) = lab(&["challenge", "1", "--bin", "first/node.py", "--results", "first/results"]);
    assert!(status == Some(0) && out.ends_with("Gossip Glomers 1: passed\n"), "{out}{err}");
}

#[test]
fn stderr_can_be_shown_during_a_run() {
    let mut lab = Command::new(env!("CARGO_BIN_EXE_rumormill-lab"))
        .args("challenge 3a --log-stderr --results shown --bin sh -- -c".split(' '))
        .arg("echo starting >&2; cat >/dev/null")
        .current_dir(env!("CARGO_TARGET_TMPDIR"))
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let first = BufReader::new(lab.stderr.take().unwrap()).lines().next();

    lab.kill().unwrap();
    lab.wait().unwrap();
    assert_eq!(first.unwrap().unwrap(), "n0: starting");
}
