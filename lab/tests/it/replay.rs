//! A failing run is replayed from its recording and shrunk to the fewest events that fail in the same way, in
//! simulation and with real processes.

use std::path::{Path, PathBuf};
use std::process::Command;

fn lab(args: &[&str]) -> (Option<i32>, String) {
    let done = Command::new(env!("CARGO_BIN_EXE_rumormill-lab")).args(args).output().unwrap();
    (done.status.code(), String::from_utf8(done.stdout).unwrap() + &String::from_utf8(done.stderr).unwrap())
}

/// An empty folder for results.
fn results(name: &str) -> String {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("replay-{name}"));
    let _ = std::fs::remove_dir_all(&folder);
    folder.display().to_string()
}

/// Writes the events of a run, and returns the folder for `--replay`.
pub(crate) fn save_events(name: &str, events: &str) -> String {
    let folder = results(name);
    std::fs::create_dir_all(&folder).unwrap();
    std::fs::write(format!("{folder}/events.txt"), events).unwrap();
    folder
}

/// The commands printed for reproducing a run, without the program name.
fn commands(out: &str) -> Vec<Vec<&str>> {
    let printed = out.lines().filter_map(|line| line.strip_prefix("To reproduce: rumormill-lab "));
    printed.map(|command| command.split(' ').collect()).collect()
}

/// The events in the folder that a command names.
fn events(command: &[&str]) -> Vec<String> {
    let text = std::fs::read_to_string(PathBuf::from(command.last().unwrap()).join("events.txt")).unwrap();
    text.lines().filter(|line| line.starts_with(|char: char| char.is_ascii_digit())).map(str::to_owned).collect()
}

/// The start of the first line without numbers, because the number of lost values may differ.
fn verdict(out: &str) -> String {
    let words = out.replace("values were", "value was");
    words.chars().filter(|char| !char.is_ascii_digit()).take(40).collect()
}

/// Tombstones are purged too early, so a deleted key is resurrected.
#[test]
#[ignore = "slow; the gate runs it"]
fn planted_bug_is_found_and_shrunk() {
    let folder = results("planted");
    let many = [
        ["sim", "-w", "kv", "--delete-share", "0.3", "--rate", "30", "--latency", "50", "--time-limit", "6"].as_slice(),
        &["--nemesis", "partition,kill,loss", "--nemesis-interval", "0.7", "--seeds", "20", "--without", "cut"],
        &["--results", &folder, "--shrink"],
    ]
    .concat();
    let (status, out) = lab(&many);
    assert_eq!(status, Some(1), "{out}");
    let commands = commands(&out);
    let smallest = commands.last().unwrap();
    assert!((1..=10).contains(&events(smallest).len()), "{out}");
    let (status, again) = lab(&[smallest.as_slice(), &["--results", &folder]].concat());
    assert_eq!(status, Some(1), "{again}");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn printed_commands_reproduce_seeds_and_schedules() {
    let folder = results("schedule");
    std::fs::create_dir_all(&folder).unwrap();
    let schedule = format!("{folder}/faults.schedule");
    std::fs::write(&schedule, "0.5 partition one n2\n1 heal\n2 kill n1\n3 restart n1\n").unwrap();

    for faults in [["--schedule", &schedule], ["--nemesis", "partition,loss"]] {
        // Only 30 values fit, so the next one is rejected and lost.
        let run = ["sim", "--rate", "40", "--latency", "50", "--time-limit", "4", "--results", &folder, "--shrink"];
        let (status, out) = lab(&[&run[..], &faults, &["--", "--max-values", "30"]].concat());
        assert_eq!(status, Some(1), "{out}");

        let commands = commands(&out);
        let [whole, smallest] = &commands[..] else { panic!("{out}") };
        // The smallest failing run has one request more than fits.
        assert!(events(whole).len() > 100 && events(smallest).len() == 31, "{out}");

        for command in [whole, smallest] {
            let (status, again) = lab(&[command.as_slice(), &["--results", &folder]].concat());
            assert_eq!((status, verdict(&again)), (Some(1), verdict(&out)), "{command:?}");
        }
    }
}

#[test]
#[ignore = "slow; the gate runs it"]
fn failure_of_real_processes_is_replayed_and_shrunk() {
    let folder = results("processes");
    let bin = Path::new(env!("CARGO_BIN_EXE_rumormill-lab")).parent().unwrap().join("examples/wrong_node");
    let bin = bin.display().to_string();

    let run = [
        ["test", "--bin", &bin, "--rate", "40", "--latency", "20", "--time-limit", "5", "--recovery", "3"].as_slice(),
        &["--seed", "0", "--nemesis", "partition", "--results", &folder, "--", "--defect", "unknown-destination"],
    ]
    .concat();
    let (status, out) = lab(&run);
    assert_eq!(status, Some(1), "{out}");

    let first = &commands(&out)[0];
    let (status, again) = lab(&[first.as_slice(), &["--results", &folder, "--shrink=300"]].concat());
    assert_eq!(status, Some(1), "{again}");
    let commands = commands(&again);
    let smallest = commands.last().unwrap();
    assert!(events(first).len() > 90, "{out}");
    // One in five requests makes a node send to a nonexistent node, so five requests to one node suffice.
    assert!((1..=10).contains(&events(smallest).len()), "{again}");

    let (status, last) = lab(&[smallest.as_slice(), &["--results", &folder]].concat());
    assert_eq!((status, verdict(&last)), (Some(1), verdict(&out)), "{last}");
}

#[test]
fn a_replay_of_few_requests_does_not_blame_the_machine() {
    let events = r#"rumormill-lab events, version 1
options --workload g-set --node-count 2 --rate 100 --time-limit 2 --seed 1
program {"args":[]}
0 c0 n0 add 7
"#;
    let folder = save_events("few-requests", events);

    let (status, out) = lab(&["sim", "--replay", &folder, "--results", &folder]);
    assert_eq!(status, Some(0), "{out}");
    assert!(!out.contains("Clients invoked"), "{out}");
}
