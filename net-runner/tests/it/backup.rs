//! Export, import and watches on nodes that are behind, full or guarded by tokens.

use std::fs;
use std::io::{BufRead as _, BufReader, Seek as _, Write as _};
use std::process::{Child, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::thread;

use serde_json::{Value, json};

use crate::support::ctl::{ctl, ctl_with};
use crate::support::{Folder, Node, Signal, limited, until};

/// Starts `ctl` with its standard input still open.
fn spawn(node: &Node, args: &[&str], token: &str) -> Child {
    let mut command = node.ctl_command(args);
    command.env("RUMORMILL_TOKEN", token).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().unwrap()
}

fn feed(process: &mut Child, input: &str) {
    process.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
}

fn stdout(process: Child) -> String {
    let done = process.wait_with_output().unwrap();
    assert!(done.status.success(), "{done:?}");
    String::from_utf8(done.stdout).unwrap()
}

fn line(body: &Value) -> String {
    format!("{}\n", json!({"src": "c1", "dest": "n1", "body": body}))
}

#[test]
fn a_backup_restores_edge_cases_and_rejects_truncation() {
    let node = Node::start("n1", &[]);
    let other = Node::start("n2", &[]);
    for body in [
        json!({"type": "set_add", "msg_id": 1, "set": "", "element": ""}),
        json!({"type": "counter_add", "msg_id": 1, "counter": "", "delta": 2}),
        json!({"type": "write", "msg_id": 1, "key": "", "value": 3}),
    ] {
        assert!(node.body("POST", "/lines", &line(&body)).contains("_ok"), "{body}");
    }
    assert_eq!(ctl(&node, &["put", "lease", "x", "--ttl", "1h"]), "ok\n");

    // An empty backup is rejected, and so is one without its last line.
    let backup = ctl(&node, &["export"]);
    let (head, last) = backup.trim_end().rsplit_once('\n').unwrap();
    for broken in ["", head] {
        assert!(ctl_with(&other, &["import"], broken).contains("Nothing was changed"));
    }
    assert_eq!(other.json("/keys")["count"], 0);

    // The key has an hour to live. Moving its deadline stands for importing that much later.
    let deadline_ms = serde_json::from_str::<Value>(last).unwrap()["expires_at_ms"].as_u64().unwrap();
    let aged = |ms: u64| backup.replace(&deadline_ms.to_string(), &(deadline_ms - ms).to_string());
    assert_eq!(ctl_with(&other, &["import"], &aged(3_601_000)), "ok: 4 lines; expired keys skipped: 1\n");
    assert_eq!(other.status("GET", "/keys/lease", ""), 404);
    assert_eq!(ctl_with(&other, &["import"], &aged(1_800_000)), "ok: 5 lines\n");
    assert!(other.json("/keys?prefix=lease")["entries"][0]["ttl"].as_u64().unwrap() <= 1_801);

    // Entries with empty names have survived too.
    assert!(ctl(&other, &["export"]).starts_with(head));
    assert_eq!(ctl(&other, &["sets", "remove", "", "--all"]), "ok\n");
    assert_eq!(other.json("/sets")["count"], 0);
}

#[test]
fn an_export_during_transactions_is_a_state_that_the_node_had() {
    const ACCOUNTS: usize = 3_000;
    let node = Node::with_redis("n1", &[]);
    let mut client = node.resp();
    client.pipeline((0..ACCOUNTS).flat_map(|at| {
        [format!("SET account:{at} 100"), format!("SET session:{at}:0 ada"), format!("HSET ledger {at} 100")]
    }));

    // Each transaction moves money between keys and within a large hash, and renames a session.
    let transactions = AtomicUsize::new(0);
    let is_done = AtomicBool::new(false);
    let write = || {
        while !is_done.load(SeqCst) {
            let number = transactions.fetch_add(1, SeqCst);
            let (from, round) = (number % ACCOUNTS, number / ACCOUNTS);
            let to = ACCOUNTS - 1 - from;
            let replies = client.pipeline([
                "MULTI".into(),
                format!("DECRBY account:{from} 7"),
                format!("INCRBY account:{to} 7"),
                format!("HINCRBY ledger {from} -7"),
                format!("HINCRBY ledger {to} 7"),
                format!("RENAME session:{from}:{round} session:{from}:{}", round + 1),
                "EXEC".into(),
            ]);
            assert!(replies.last().unwrap().ends_with("+OK]"), "{replies:?}");
        }
    };
    let backups = thread::scope(|scope| {
        scope.spawn(write);
        until("the writer runs", || transactions.load(SeqCst) > 1);
        let backups = [(); 3].map(|()| ctl(&node, &["export"]));
        is_done.store(true, SeqCst);
        backups
    });

    let amount =
        |entry: &Value| entry["value"].as_i64().unwrap_or_else(|| entry["value"].as_str().unwrap().parse().unwrap());
    for backup in backups {
        let lines: Vec<Value> = backup.lines().map(|line| line.parse().expect(line)).collect();
        let keys =
            |prefix| lines.iter().filter(move |line| line["key"].as_str().is_some_and(|key| key.starts_with(prefix)));
        let ledger = lines.iter().find(|line| line["name"] == "ledger").unwrap()["entries"].as_array().unwrap();

        assert_eq!(keys("session:").count(), ACCOUNTS);
        assert_eq!(keys("account:").map(amount).sum::<i64>(), 100 * ACCOUNTS as i64);
        // Both are in the order of the accounts' numbers as text.
        assert!(keys("account:").map(amount).eq(ledger.iter().map(amount)));
    }
}

#[test]
fn only_an_export_fails_if_its_reader_has_gone() {
    let node = Node::start("n1", &[]);
    let into_closed_pipe = |command: &str| {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        node.ctl_command(&[command]).stdout(writer).output().unwrap()
    };

    // An export of an empty node has a single write. The others fill its buffer of 64 KiB on the way.
    for keys in [0, 3] {
        for key in 0..keys {
            assert_eq!(node.status("PUT", &format!("/keys/{key}"), &"v".repeat(50_000)), 200);
        }

        let export = into_closed_pipe("export");

        assert_eq!(export.status.code(), Some(3), "{export:?}");
        assert!(String::from_utf8_lossy(&export.stderr).contains("the export is incomplete"), "{export:?}");
    }
    assert!(into_closed_pipe("keys").status.success());
}

/// Runs `ctl` with 20 MiB of data memory, and no temporary directory except a data directory.
fn with_little_memory(node: &Node, folder: &Folder, args: &[&str], input: impl Into<Stdio>) -> String {
    let mut command = node.ctl_command(args);
    command.env("TMPDIR", folder.at("missing")).env("RUMORMILL_DATA_DIR", folder.at(""));
    let mut command = limited("setrlimit(RLIMIT_DATA, (20 << 20, 20 << 20))", &command);
    let done = command.current_dir(folder.at("")).stdin(input).output().unwrap();
    assert!(done.status.success() && done.stderr.is_empty(), "{args:?}: {done:?}");
    String::from_utf8(done.stdout).unwrap()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a limit of data memory")]
#[ignore = "slow; the gate runs it"]
fn a_backup_may_exceed_the_memory_of_ctl() {
    // Pages end at a size that follows the budget.
    let node = Node::start("n1", &["--max-memory", "128MiB"]);
    let folder = Folder::new("large-backup");

    let entries: Vec<_> = (0..2_500).map(|at| json!({"field": format!("{at:04}"), "value": "v".repeat(900)})).collect();
    let mut lines = vec![json!({"counter": null, "value": 0, "export_format": 1})];
    lines.extend((0..22_000).map(|at| json!({"key": format!("{at:05}"), "value": "v".repeat(900)})));
    lines.push(json!({"type": "hash", "db": 0, "name": "wide", "entries": entries, "export_lines": 22_002}));
    let backup: String = lines.iter().map(|line| format!("{line}\n")).collect();
    assert!(backup.len() > 20 << 20);

    let (pipe, mut writer) = std::io::pipe().unwrap();
    let bytes = backup.clone().into_bytes();
    std::thread::spawn(move || writer.write_all(&bytes));
    assert_eq!(with_little_memory(&node, &folder, &["import"], pipe), "ok: 22002 lines\n");

    assert!(with_little_memory(&node, &folder, &["export"], Stdio::null()) == backup);
    assert_eq!(fs::read_dir(folder.at("")).unwrap().count(), 0, "no temporary file should remain");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs a limit of data memory")]
fn a_counter_that_a_file_repeats_much_later_counts_once() {
    let node = Node::start("n1", &[]);
    let folder = Folder::new("counter-groups");
    let counter = "{\"counter\":\"a\",\"value\":7}\n";
    // Expired windows fill the first group of counters without a request each.
    let filler = "{\"counter\":\"b\",\"value\":1,\"expiring_value\":1,\"expires_at_ms\":1}\n".repeat(20_000);

    // The import must start at the file's current position.
    fs::write(folder.at("backup"), format!("skipped\n{counter}{filler}{counter}")).unwrap();
    let mut file = fs::File::open(folder.at("backup")).unwrap();
    file.seek_relative("skipped\n".len() as i64).unwrap();

    let output = with_little_memory(&node, &folder, &["import", "--no-verify"], file);
    assert_eq!(output, "ok: 2 lines; expired keys skipped: 20000\n");
    assert_eq!(node.body("GET", "/counters/a", ""), "7");
}

#[test]
fn a_failed_import_lists_the_lines_that_were_not_written() {
    let node = Node::start("n1", &["--max-text-bytes", "64"]);
    let value = |number| "x".repeat(if [2, 1_000, 1_001, 1_002].contains(&number) { 65 } else { 1 });
    let lines: Vec<_> = (1..=1_100).map(|number| json!({"key": number, "value": value(number)}).to_string()).collect();

    let output = ctl_with(&node, &["import"], &lines.join("\n"));

    assert!(output.contains("1096 of 1100 lines were written"), "{output}");
    assert!(output.contains("lines 2, 1000-1002: not written: value: a text may have at most 64 bytes"), "{output}");
    assert_eq!(node.json("/keys")["count"], 1_096);

    // JSON escaping doubles each quote.
    let output = ctl(&node, &["put", "a", &"\"".repeat(40)]);
    assert!(output.contains("JSON") && output.contains("80"), "{output}");
}

#[test]
fn concurrent_imports_at_two_nodes_count_once() {
    let one = Node::start("n1", &["--expect-members", "2"]);
    let two = Node::start("n2", &[&one.join("n1")]);
    until("both are ready", || [&one, &two].into_iter().all(Node::is_ready));

    let mut imports = [&one, &two].map(|node| spawn(node, &["import"], ""));
    for import in &mut imports {
        feed(import, "{\"counter\":null,\"value\":5}\n{\"counter\":\"jobs\",\"value\":7}");
    }
    assert_eq!(imports.map(stdout), ["ok: 2 lines\n"; 2]);

    until("the nodes converge", || [&one, &two].iter().all(|node| node.json("/stats")["settled"] == 1));
    for node in [&one, &two] {
        assert_eq!((node.json("/counter")["value"].as_i64(), &*node.body("GET", "/counters/jobs", "")), (Some(5), "7"));
        until("the claims are deleted", || node.json("/keys")["count"] == 0);
    }
}

#[test]
fn export_import_and_watches_wait_until_the_node_has_caught_up() {
    // An empty node would refuse even `--stale`.
    let folder = Folder::new("not-caught-up");
    assert_eq!(Node::start("n1", &["--data-dir", &folder.at("")]).status("PUT", "/keys/early", "1"), 200);
    let one = Node::start("n1", &["--data-dir", &folder.at(""), "--expect-members", "2"]);
    until("it serves its own data", || one.status("GET", "/keys/early", "") == 200);

    let mut watch = one.connect();
    write!(watch, "GET /keys?watch HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut events = BufReader::new(watch).lines().map(Result::unwrap);
    assert!(events.next().unwrap().contains("200"));

    // Until the second member arrives, only `--stale` without `--wait` gets an answer.
    let export = spawn(&one, &["export"], "");
    assert!(ctl(&one, &["export", "--wait", "100ms"]).contains("has not caught up"));
    assert!(ctl_with(&one, &["import", "--wait", "0"], r#"{"key":"b","value":1}"#).contains("Nothing was changed"));
    assert!(ctl(&one, &["export", "--stale", "--wait", "100ms"]).contains("has not caught up"));
    assert!(ctl(&one, &["export", "--stale"]).contains("early"));
    assert_eq!(one.status("PUT", "/keys/late", "1"), 200);

    let _two = Node::start("n2", &[&one.join("n1")]);

    assert!(stdout(export).contains("late"));
    let snapshot: Vec<_> = events.take_while(|line| !line.contains("current")).collect();
    assert!(snapshot.iter().any(|line| line.contains("late")), "{snapshot:?}");
}

#[test]
fn deleting_by_prefix_fails_on_a_node_that_may_be_missing_keys() {
    let folder = Folder::new("prefix-behind");
    assert_eq!(Node::start("n1", &["--data-dir", &folder.at("")]).status("PUT", "/keys/a/1", "1"), 200);
    let node = Node::start("n1", &["--data-dir", &folder.at(""), "--expect-members", "2"]);
    until("it serves its own data", || node.status("GET", "/keys/a/1", "") == 200);

    let done = node.ctl_output(&["delete", "--prefix", "a/"]);

    let error = String::from_utf8(done.stderr).unwrap();
    assert_eq!(done.status.code(), Some(3), "{error}");
    assert!(error.contains("1 keys were deleted, but others may remain"), "{error}");
    assert_eq!(node.status("GET", "/keys/a/1", ""), 404);
}

#[test]
fn a_full_node_that_is_draining_serves_exports_and_deletions() {
    let node = Node::start("n1", &["--max-keys", "4", "--drain-seconds", "600"]);
    let stored = (0..5).filter(|key| node.status("PUT", &format!("/keys/a/{key}"), "1") == 200).count();
    assert!(stored < 5);
    until("it is ready", || node.is_ready());

    node.signal(Signal::TERM);
    until("it drains", || node.status("GET", "/ready", "") == 503);

    assert_eq!(ctl(&node, &["export", "--wait", "0"]).lines().count(), 1 + stored);
    assert_eq!(ctl(&node, &["delete", "--prefix", "a/"]), format!("ok: {stored} keys deleted\n"));
}

#[test]
fn a_write_token_can_change_data_but_not_the_membership() {
    const TOKEN: &str = "write-write-write";
    let folder = Folder::new("write-token");
    fs::write(folder.at("tokens"), format!("write {TOKEN}")).unwrap();
    let node = Node::start("n1", &["--tokens-file", &folder.at("tokens")]);

    let mut import = spawn(&node, &["import"], TOKEN);
    feed(&mut import, "{\"key\":\"a/1\",\"value\":1}\n{\"counter\":\"jobs\",\"value\":7}");
    assert_eq!(stdout(import), "ok: 2 lines\n");

    // One line that is not known to be a data request makes the whole body need `admin`.
    let write = line(&json!({"type": "write", "msg_id": 1, "key": "a/2", "value": 1}));
    for other in [
        line(&json!({"type": "leave", "msg_id": 2})),
        line(&json!({"type": "configure", "msg_id": 2, "fanout": 1})),
        r#"{"src":"c1","dest":"n1","body":{"type":"write","type":"leave","msg_id":2}}"#.into(),
        r#"{"src":"c1","dest":"n1","body":["write"]}"#.into(),
        "not JSON".into(),
    ] {
        let header = format!("authorization: Bearer {TOKEN}\r\n");
        assert_eq!(node.ask_with("POST", "/lines", &header, &format!("{write}{other}")).0, 403, "{other}");
    }

    assert_eq!(stdout(spawn(&node, &["delete", "--prefix", "a/"], TOKEN)), "ok: 1 keys deleted\n");
}
