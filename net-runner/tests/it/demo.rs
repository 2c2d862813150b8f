//! `rumormill-net demo` as a new user runs it.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::support::{Folder, Signal, binary, kill, limited, until};

/// The number of processes with this directory in their command line.
fn processes(folder: &Folder) -> usize {
    let folder = folder.path().to_str().unwrap();
    if !cfg!(target_os = "linux") {
        let all = Command::new("ps").args(["-A", "-ww", "-o", "command="]).output().unwrap();
        return String::from_utf8_lossy(&all.stdout).lines().filter(|line| line.contains(folder)).count();
    }

    let all = fs::read_dir("/proc").unwrap().flatten();
    let command_lines = all.filter_map(|process| fs::read(process.path().join("cmdline")).ok());
    command_lines.filter(|line| String::from_utf8_lossy(line).contains(folder)).count()
}

fn is_empty(folder: &Folder) -> bool {
    fs::read_dir(folder.path()).unwrap().next().is_none()
}

#[test]
fn the_demo_ignores_the_environment_and_cleans_up() {
    let folder = Folder::new("demo");
    let environment = [
        ("TMPDIR", &*folder.at("")),
        ("RUMORMILL_CONFIG", "/nowhere"),
        ("RUMORMILL_CTL", "nowhere:1"),
        ("RUMORMILL_HTTP", "off"),
        ("RUMORMILL_MAX_VALUES", "none"),
        ("http_proxy", "http://127.0.0.1:1"),
        ("NOTIFY_SOCKET", "/nowhere"),
    ];

    let done = binary(&["demo"]).envs(environment).output().unwrap();
    let text = String::from_utf8(done.stdout).unwrap();
    let error = String::from_utf8(done.stderr).unwrap();
    assert!(done.status.success() && error.is_empty(), "{text}{error}");

    let mut rest = &*text;
    for part in [
        "Three nodes start",
        "n3.toml\n",
        "They formed a cluster in ",
        " SET session:42 ada EX 3600\n  OK\n",
        " GET session:42\n  \"ada\"\n",
        " TTL session:42\n  (integer) 3",
        "kill -9 ",
        " INCRBY visits 5\n  (integer) 5\n",
        " INCRBY visits 2\n  (integer) 7\n",
        " HSET user:ada name Ada plan free\n  (integer) 2\n",
        "n3 restarts",
        " GET session:42\n  \"ada\"\n",
        " GET visits\n  \"7\"\n",
        " HGET user:ada plan\n  \"free\"\n",
        "n3 caught up ",
        "demo --keep-running\n",
        "--redis 6379\n",
    ] {
        let at = rest.find(part).unwrap_or_else(|| panic!("{part:?} is missing or out of order in\n{text}"));
        rest = &rest[at + part.len()..];
    }
    assert!(is_empty(&folder) && processes(&folder) == 0);
}

#[test]
fn a_failed_demo_reports_the_cause_and_the_node_log() {
    let folder = Folder::new("demo-fails");
    let error = |command: &mut Command| {
        let done = command.output().unwrap();
        assert_eq!(done.status.code(), Some(1));
        String::from_utf8(done.stderr).unwrap()
    };

    let nowhere = error(binary(&["demo"]).env("TMPDIR", folder.at("nowhere")));
    assert!(nowhere.contains("No such file") && nowhere.contains("TMPDIR"), "{nowhere}");

    // The demo's own files fit this limit, and a node's data does not.
    let limit = "signal(SIGXFSZ, SIG_IGN); setrlimit(RLIMIT_FSIZE, (1024, 1024))";
    let full = error(&mut limited(limit, binary(&["demo"]).env("TMPDIR", folder.at(""))));
    assert!(full.contains("n1 has exited (exit status: 1)") && full.contains("data/n1 cannot be used: "), "{full}");
    assert!(is_empty(&folder) && processes(&folder) == 0);
}

#[test]
fn a_stopped_or_killed_demo_leaves_no_process() {
    for (signal, last_line, code) in [
        (Signal::INT, "They formed a cluster", Some(1)),
        (Signal::INT, "  n3  http://", Some(0)),
        (Signal::HUP, "  n3  http://", Some(0)),
        (Signal::KILL, "  n3  http://", None),
    ] {
        let folder = Folder::new("demo-stopped");
        let mut command = binary(&["demo", "--keep-running"]);
        let mut demo = command.env("TMPDIR", folder.at("")).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.starts_with(last_line)));

        // Before its last step, the demo does not wait for this test. It may have killed a node, or even have finished.
        let is_early = code == Some(1);
        let running = processes(&folder);
        assert!(running == 3 || is_early && running == 2, "{running}");

        kill(&demo, signal);
        let has_finished = is_early && lines.any(|line| line.starts_with("The cluster runs until"));
        let code = if has_finished { Some(0) } else { code };

        assert_eq!(demo.wait().unwrap().code(), code);
        if signal == Signal::KILL {
            until("the nodes end by themselves", || processes(&folder) == 0);
        } else {
            assert!(is_empty(&folder) && processes(&folder) == 0, "{signal:?}");
        }
    }
}
