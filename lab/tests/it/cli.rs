//! Usage errors: the lab prints one sentence that says what to do, and exits with status 2.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use rustix::process::{Pid, Signal, kill_process};

/// Keeps requests from timing out on a slow machine.
const NO_TIMEOUT: [&str; 2] = ["--timeout", "600"];

pub(crate) fn lab(args: &[&str]) -> (Option<i32>, String, String) {
    let done = Command::new(env!("CARGO_BIN_EXE_rumormill-lab"))
        .args(args)
        .current_dir(env!("CARGO_TARGET_TMPDIR"))
        .output()
        .unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (done.status.code(), text(done.stdout), text(done.stderr))
}

fn file(name: &str, text: &str) -> String {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

#[test]
fn invalid_option_explains_what_is_allowed() {
    let schedule = file("bad.schedule", "1 partition one n2\n2 explode n1\n");
    let plain = file("not-executable", "x");

    let rows: [(&[&str], &[&str]); 35] = [
        (&["challenge", "1", "node.py"], &["--bin node.py"]),
        (&["test", "--bin", "python3", "node.py"], &["node.py", "after \"--\""]),
        (&["test", "--log-stderr", "true"], &["after \"--\""]),
        (&["test", "-w", "lin-kv"], &["use Maelstrom"]),
        (&["test", "--workload=txn-list-append"], &["use Maelstrom"]),
        (&["test", "--consistency-models", "serializable"], &["read-committed", "use Maelstrom"]),
        (&["test", "--max-txn-length", "8"], &["remove --max-txn-length"]),
        (&["test", "--no-ssh"], &["remove it"]),
        (&["serve"], &["report.html"]),
        (&["challenge", "3"], &["3a to 3e"]),
        (&["test", "--rate", "0"], &["--rate", "above 0"]),
        (&["test", "--node-count", "0"], &["--node-count", "from 1 to 100000"]),
        (&["test", "--latency=-1"], &["--latency", "from 0 to 60000"]),
        (&["test", "--latency", "1e9"], &["--latency", "from 0 to 60000"]),
        (&["test", "--time-limit", "0"], &["--time-limit", "above 0"]),
        (&["test", "--nemesis", "loss", "--loss-rate", "1.5"], &["--loss-rate", "from 0 to 1"]),
        (&["test", "--loss-rate", "0.5"], &["--loss-rate has no effect without --nemesis loss"]),
        (&["test", "--one-way", "--nemesis", "kill"], &["--one-way has no effect without --nemesis partition"]),
        (&["test", "--rate", "-5"], &["--rate must be above 0"]),
        (&["test", "--latency", "fast"], &["milliseconds", "100ms"]),
        (&["test", "--bin", "sh node.sh"], &["--bin sh -- node.sh"]),
        (&["sim", "--bin", "node"], &["rumormill-lab test --bin node"]),
        (&["test", "--concurrency", "0n"], &["--concurrency", "multiple of the node count"]),
        (&["test", "--workload", "queue"], &["queue", "broadcast", "txn-rw-register"]),
        (&["test", "--nemesis", "flood"], &["flood", "partition", "duplicate"]),
        (&["test", "--availability", "half"], &["--availability", "total"]),
        (&["test", "--ignore", "nothing"], &["--ignore", "nothing", "set-full"]),
        (&["test", "--bin", "/there/is/no/such/program"], &["cannot find the program", "build it first"]),
        (&["test", "--bin", &plain], &["cannot be executed", "chmod +x"]),
        (&["test", "--bin-for", "n1"], &["--bin-for", "n0 to n4", "not n1"]),
        (&["test", "--bin-for", "n1,n5=/bin/sh"], &["--bin-for", "n0 to n4", "n5"]),
        (&["test", "--bin-for", "n1="], &["--bin-for", "a command"]),
        (&["test", "--bin-for", "n1=/there/is/no/such/program -x"], &["cannot find the program", "build it first"]),
        (&["test", "--schedule", &schedule], &["line 2", "explode"]),
        (&["sim", "--", "--fanout", "0"], &["--fanout", "1..=255"]),
    ];

    for (args, expected) in rows {
        let (status, out, err) = lab(args);
        assert_eq!(status, Some(2), "{args:?}: {out}{err}");
        assert!(out.is_empty(), "{args:?}: {out}");
        for words in expected {
            assert!(err.contains(words), "the error for {args:?} should contain {words:?}: {err}");
        }
    }
}

#[test]
fn early_exit_shows_status_and_stderr() {
    let (status, out, _) =
        lab(&["test", "--bin", "/bin/sh", "--node-count", "2", "--", "-c", "echo no license >&2; exit 3"]);
    assert_eq!(status, Some(1), "{out}");
    assert!(out.starts_with("INVALID"), "{out}");
    let flat = out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(flat.contains("status 3") && flat.contains("no license"), "{out}");
}

#[test]
fn single_nodes_can_run_another_program() {
    file("other.sh", "echo \"I am $1\" >&2\nexit 3\n");
    let nodes = "n0,n2=/bin/sh other.sh another";
    let (status, out, _) = lab(&["test", "--node-count", "3", "--bin-for", nodes, "--time-limit", "1"]);
    assert_eq!(status, Some(1), "{out}");
    let flat = out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(flat.contains("n0") && flat.contains("n2") && flat.contains("I am another"), "{out}");
    assert!(!flat.contains("n1 exited"), "{out}");
}

#[test]
fn failing_seed_prints_its_replay_command() {
    // Nodes cannot converge in zero time, so such a run cannot be judged.
    let args = ["sim", "--seeds", "3", "--latency", "500", "--rate", "50", "--time-limit", "1", "--recovery", "0"];
    let (status, out, _) = lab(&[args.as_slice(), &["--jobs", "2"]].concat());
    assert_eq!(status, Some(2), "{out}");
    let replay = out.lines().find(|line| line.trim_start().starts_with("rumormill-lab sim")).unwrap().trim();
    assert!(replay.ends_with("--recovery 0 --seed 0"), "{replay}");
    let words: Vec<&str> = replay.split(' ').skip(1).collect();
    let (status, out, _) = lab(&words);
    assert_eq!(status, Some(2), "{out}");
    assert!(out.starts_with("NOT JUDGED"), "{out}");
}

/// Returns an empty results folder.
fn folder(name: &str) -> std::path::PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = std::fs::remove_dir_all(&folder);
    folder
}

#[test]
fn several_seeds_get_a_verdict_and_a_report_each() {
    let results = folder("seeds");
    let args = ["test", "-w", "echo", "--node-count", "1", "--rate", "20", "--time-limit", "0.1", "--recovery", "0"];
    let seeds = ["--seed", "7", "--test-count", "2", "--results", results.to_str().unwrap()];

    let (status, out, err) = lab(&[&args[..], &NO_TIMEOUT, &seeds].concat());

    assert_eq!(status, Some(0), "{out}{err}");
    assert!(out.contains("seed 7: VALID") && out.contains("seed 8: VALID"), "{out}");
    let reports: BTreeSet<&str> = out.lines().filter_map(|line| line.strip_prefix("Report: ")).collect();
    assert_eq!(reports.iter().filter(|report| Path::new(report).is_file()).count(), 2, "{out}");
}

#[test]
fn ctrl_c_stops_the_clients_and_reports() {
    let results = folder("interrupted");
    let args = ["test", "--node-count", "1", "--rate", "100", "--time-limit", "3600", "--recovery", "0", "--results"];
    let mut lab = Command::new(env!("CARGO_BIN_EXE_rumormill-lab"))
        .args(args)
        .arg(&results)
        .arg("--log-net-send")
        .args(NO_TIMEOUT)
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();

    let has_acknowledged = || {
        let run = std::fs::read_dir(&results).ok()?.next()?.ok()?;
        std::fs::read_to_string(run.path().join("messages.log")).ok()?.find("broadcast_ok")
    };
    while has_acknowledged().is_none() {
        assert!(lab.try_wait().unwrap().is_none(), "the lab should not exit before the run starts");
        std::thread::sleep(std::time::Duration::from_millis(10));
    }

    kill_process(Pid::from_child(&lab), Signal::INT).unwrap();
    let done = lab.wait_with_output().unwrap();

    let out = String::from_utf8(done.stdout).unwrap();
    assert_eq!(done.status.code(), Some(0), "{out}");
    assert!(out.starts_with("VALID") && out.contains("Interrupted"), "{out}");
    assert!(results.join("latest/report.html").is_file(), "{out}");
}

#[test]
fn diagram_can_select_a_node_that_joins() {
    file("joins.schedule", "0 join n2\n0.9 leave n0\n1.8 join n3\n2.7 leave n1\n");
    let run = |range: &str| {
        let command = "sim --node-count 2 --schedule joins.schedule --time-limit 4 --results joined --diagram";
        lab(&command.split(' ').chain([range]).collect::<Vec<_>>())
    };
    let (status, out, error) = run("0..4,n3");
    assert_eq!(status, Some(0), "{out}{error}");
    let diagram = Path::new(env!("CARGO_TARGET_TMPDIR")).join("joined/latest/spacetime.svg");
    let diagram = std::fs::read_to_string(diagram).unwrap();
    assert!(diagram.contains(">n3<"), "{diagram}");
    let (_, _, error) = run("0..4,n4");
    assert!(error.contains("nodes from n0 to n3"), "{error}");
}

#[test]
fn help_starts_with_the_commands_of_a_newcomer() {
    let (_, out, _) = lab(&["--help"]);
    let (top, commands) = out.split_once("Commands:").unwrap();
    assert!(["cargo install", "rumormill-lab new", "rumormill-lab challenge 1"].iter().all(|part| top.contains(part)));
    assert!(commands.trim_start().starts_with("new "), "{out}");
}

#[test]
fn published_options_are_accepted_and_each_test_has_a_fresh_seed() {
    let command = "test -w echo --nodes n1,n2 \u{2013}-nemesis partition --log-net-send --log-net-recv \
                   --topology tree --max-txn-length=4 --time-limit 0.1 --recovery 0 --results published";
    let seeds = [(); 2].map(|()| {
        let (status, out, err) = lab(&command.split(' ').chain(NO_TIMEOUT).collect::<Vec<_>>());
        assert!(status == Some(0) && out.contains("2 nodes") && out.contains(" partition"), "{out}{err}");
        out.lines().find_map(|line| line.split_once("· seed ")).unwrap().1.to_owned()
    });
    assert_ne!(seeds[0], seeds[1]);
}
