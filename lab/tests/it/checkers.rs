//! Runs deliberately defective nodes as real processes and expects the intended checker to reject each. A correct
//! third-party node must pass.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Mutex;

/// The number of parallel runs. They spend most of their time waiting.
const PARALLEL_RUNS: usize = 8;

fn example(name: &str) -> PathBuf {
    let built = Path::new(env!("CARGO_BIN_EXE_rumormill-lab")).parent().unwrap().join("examples").join(name);
    assert!(built.exists(), "{} should have been built by `cargo test`", built.display());
    built
}

fn results(name: &str) -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join(name)
}

fn lab(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_rumormill-lab")).args(args).output().unwrap()
}

/// Parses `wrong_node --list` into name, workload and the checker that must detect the defect.
fn defects() -> Vec<(String, String, String)> {
    let listed = Command::new(example("wrong_node")).arg("--list").output().unwrap();
    let text = String::from_utf8(listed.stdout).unwrap();
    let cells = |line: &str| line.split('\t').map(str::to_owned).collect::<Vec<_>>();
    text.lines().map(cells).map(|row| (row[0].clone(), row[1].clone(), row[2].clone())).collect()
}

/// Runs a defective node. Returns the exit status, and the checker and message of each invalid or unknown finding.
fn found(defect: &str, workload: &str) -> (Option<i32>, Vec<(String, String)>) {
    let folder = results(&format!("wrong-{defect}"));
    let _ = std::fs::remove_dir_all(&folder);
    let bin = example("wrong_node");
    let folder_name = folder.display().to_string();

    let (seconds, rate, concurrency, keys) = match defect {
        // The late reply arrives after six seconds.
        "late-reply" => ("8", "60", "1n", "10"),
        // Transactions must overlap.
        "txn-circular" => ("8", "100", "4n", "3"),
        _ if workload == "txn-rw-register" => ("4", "120", "1n", "10"),
        _ => ("4", "60", "1n", "10"),
    };

    let keys = ["--keys", keys];
    let run = [
        ["test", "--seed", "0", "--workload", workload, "--bin", bin.to_str().unwrap()].as_slice(),
        &["--node-count", "5", "--rate", rate, "--latency", "20", "--time-limit", seconds, "--recovery", "5"],
        // The loss is visible only if no other node has the acknowledged data.
        match defect {
            "acknowledges-early" => {
                ["--disk", "--nemesis", "kill", "--at-once", "all", "--nemesis-interval", "0.7"].as_slice()
            }
            "floods-when-cut" => ["--nemesis", "partition", "--nemesis-interval", "2", "--storm-above", "0"].as_slice(),
            // Other programs may keep sending forever, unless their interval is known.
            "chats-for-ever" => &["--interval", "100"],
            _ => &[],
        },
        if workload == "txn-rw-register" { &keys } else { &[] },
        &["--concurrency", concurrency, "--results", &folder_name, "--", "--defect", defect],
    ]
    .concat();

    let run = lab(&run);
    let results = std::fs::read(folder.join("latest/results.json"));
    let results: serde_json::Value = serde_json::from_slice(&results.unwrap_or_else(|error| {
        panic!("{defect}: {error}: {}", String::from_utf8_lossy(&run.stderr));
    }))
    .unwrap();

    let findings = results["judgement"]["findings"].as_array().unwrap().iter();
    let bad = findings.filter(|finding| finding["validity"] != "valid");
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let found = bad.map(|finding| (text(&finding["checker"]), text(&finding["message"]))).collect();
    (run.status.code(), found)
}

#[test]
#[ignore = "slow; the gate runs it"]
fn each_defect_is_detected_by_its_checker() {
    let defects = defects();
    assert!(defects.len() >= 9, "{defects:?}");

    let next = Mutex::new(defects.iter());
    let missed = Mutex::new(Vec::new());

    std::thread::scope(|scope| {
        for _ in 0..PARALLEL_RUNS {
            scope.spawn(|| {
                loop {
                    let Some((defect, workload, checker)) = next.lock().unwrap().next() else { return };
                    let (status, found) = found(defect, workload);
                    if defect == "early-gossip" {
                        assert_eq!((status, found), (Some(0), Vec::new()), "early gossip should be valid");
                        continue;
                    }

                    let finding = found.iter().find(|(name, _)| name == checker);
                    match finding {
                        Some((_, message)) => println!("{defect}\t{checker}\t{message}"),
                        None => missed.lock().unwrap().push(format!("{defect}: not by {checker}, but: {found:?}")),
                    }
                    if status != Some(1) && status != Some(2) {
                        missed.lock().unwrap().push(format!("{defect}: exit status {status:?}"));
                    }
                }
            });
        }
    });

    let missed = missed.into_inner().unwrap();
    assert!(missed.is_empty(), "{}", missed.join("\n"));
}

#[test]
#[ignore = "slow; the gate runs it"]
fn python_and_built_in_nodes_pass() {
    let python = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/python_node.py");
    let folder = results("right");

    for program in [&["--bin", python.to_str().unwrap()][..], &[]] {
        let args = [
            ["test", "--workload", "broadcast", "--results", folder.to_str().unwrap()].as_slice(),
            &["--node-count", "5", "--rate", "40", "--latency", "20", "--time-limit", "3", "--seed", "0"],
            program,
        ]
        .concat();
        let run = lab(&args);

        let output = String::from_utf8_lossy(&run.stdout);
        assert_eq!(run.status.code(), Some(0), "{output}{}", String::from_utf8_lossy(&run.stderr));
        assert!(output.starts_with("VALID"), "{output}");
    }
}

#[test]
fn relay_has_a_shorter_deadline_than_rumor() {
    for (strategy, is_short) in [("relay", true), ("rumor", false)] {
        let command = format!(
            "sim --node-count 25 --latency 100 --time-limit 1 --recovery 0.1 --results deadline -- --strategy {strategy}"
        );
        let (_, out, err) = crate::cli::lab(&command.split(' ').collect::<Vec<_>>());
        let out = out.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(out.contains("nodes may need") && out.contains("may need 4.0 s") == is_short, "{out}{err}");
    }
}
