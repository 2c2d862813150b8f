//! The data directory of a real process: what survives a kill, and which directories are refused.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::support::{Finished, Node, TIMEOUT, assert_error};

fn temp_dir() -> TempDir {
    TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

fn path(folder: &TempDir) -> &str {
    folder.path().to_str().unwrap()
}

/// The log file of node `n1`.
fn log_file(folder: &TempDir) -> PathBuf {
    folder.path().join("n1/records")
}

fn start(folder: &TempDir, nodes: usize) -> Node {
    Node::start(nodes, &["--data-dir", path(folder)])
}

fn kill(node: Node) {
    // The process is killed with SIGKILL when it is dropped.
    drop(node);
}

/// A node that receives `init` and exits without a reply, because it cannot use its directory.
#[track_caller]
fn refused(folder: &TempDir) -> Finished {
    let mut node = Node::spawn(&["--data-dir", path(folder)]);
    node.send(r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#);
    let finished = node.finish();
    assert!(!finished.status.success() && finished.stdout.is_empty(), "{finished:?}");
    assert!(!finished.stderr.contains("panicked"), "{}", finished.stderr);
    finished
}

#[test]
fn the_variable_means_what_it_means_to_the_service() {
    let home = temp_dir();

    for (value, values_after_restart) in [("off", 0), (" OFF\r", 0), ("", 0), ("~/data", 1)] {
        let start = || {
            let mut node = Node::spawn_with_env(&[], &[("RUMORMILL_DATA_DIR", value), ("HOME", path(&home))]);
            node.init(1);
            node
        };
        let mut node = start();
        node.expect(r#""type":"broadcast","message":7"#, r#""type": "broadcast_ok""#);
        node.finish_cleanly();

        assert_eq!(start().ask(r#""type":"digest""#).integer("count"), values_after_restart, "{value:?}");
    }
    assert!(home.path().join("data/n1/records").is_file());
}

/// Requests, and what their replies contain after [`write_everything`].
const READS: [(&str, &str); 3] = [
    (r#""type":"kv_read","key":"k""#, r#""value": "v""#),
    (r#""type":"digest""#, r#""count": 2"#),
    (r#""type":"gossip_status""#, r#""local_value": 5"#),
];

/// Writes two values, a counter total of 5, and a key.
fn write_everything(node: &mut Node) {
    node.expect(r#""type":"broadcast","message":1"#, r#""type": "broadcast_ok""#);
    node.expect(r#""type":"broadcast","message":"two""#, r#""type": "broadcast_ok""#);
    node.expect(r#""type":"add","delta":7"#, r#""type": "add_ok""#);
    node.expect(r#""type":"add","delta":-2"#, r#""type": "add_ok""#);
    node.ask(r#""type":"write","key":"k","value":"old""#);
    node.ask(r#""type":"write","key":"k","value":"v""#);
}

#[track_caller]
fn assert_has_everything(node: &mut Node) {
    for (request, part) in READS {
        let reply = node.ask(request);
        assert!(reply.text.contains(part), "{part} is not in {}", reply.text);
    }
}

/// Broadcasts this many values in one write, without waiting for the replies.
fn send_broadcasts(node: &mut Node, count: usize) {
    let mut lines = String::new();
    for value in 0..count {
        let (line, _) = node.request(&format!(r#""type":"broadcast","message":{value}"#));
        lines += &line;
        lines.push('\n');
    }
    node.send_bytes(lines.as_bytes());
}

#[test]
fn acknowledged_writes_survive_a_kill() {
    let folder = temp_dir();
    let mut node = start(&folder, 1);
    write_everything(&mut node);

    for _ in 0..5 {
        kill(node);
        node = start(&folder, 1);
        assert_has_everything(&mut node);
    }

    let stats = node.ask(r#""type":"stats""#);
    assert!(stats.text.contains(r#""rows":1"#), "restarts should not add rows: {}", stats.text);
    node.finish_cleanly();
}

#[test]
fn killing_the_whole_cluster_loses_nothing() {
    let folder = temp_dir();
    let mut node = start(&folder, 3);
    write_everything(&mut node);
    kill(node);

    // No other node is running.
    let mut node = start(&folder, 3);
    assert_has_everything(&mut node);
    node.finish_cleanly();
}

#[test]
fn all_writes_are_acknowledged_and_durable_at_end_of_input() {
    let folder = temp_dir();
    let mut node = start(&folder, 1);

    send_broadcasts(&mut node, 20_000);
    let finished = node.finish();
    assert_eq!(finished.rest.iter().filter(|line| line.kind() == "broadcast_ok").count(), 20_000);

    let mut node = start(&folder, 1);
    assert!(node.ask(r#""type":"digest""#).text.contains(r#""count": 20000"#));
}

#[test]
fn a_second_process_on_the_same_directory_is_refused() {
    let folder = temp_dir();
    let mut node = start(&folder, 1);
    let finished = refused(&folder);
    assert!(finished.stderr.contains("n1") && finished.stderr.contains("another process"), "{}", finished.stderr);

    // The first process is not disturbed.
    write_everything(&mut node);
    assert_has_everything(&mut node);
}

#[test]
fn the_directory_of_another_node_is_rejected_unchanged() {
    let folder = temp_dir();
    let mut other = Node::spawn(&["--data-dir", path(&folder)]);
    other.allow_source("n2");
    other.send(r#"{"src":"c1","dest":"n2","body":{"type":"init","msg_id":1,"node_id":"n2","node_ids":["n2"]}}"#);
    other.reply();
    kill(other);

    fs::rename(folder.path().join("n2"), folder.path().join("n1")).unwrap();
    let before = fs::read(log_file(&folder)).unwrap();
    let finished = refused(&folder);

    assert!(finished.stderr.contains("n2"), "{}", finished.stderr);
    assert!(before == fs::read(log_file(&folder)).unwrap());
}

#[test]
fn a_directory_of_another_cluster_gets_error_22() {
    let folder = temp_dir();
    let mut node = start(&folder, 2);
    write_everything(&mut node);
    kill(node);

    let mut node = Node::spawn(&["--data-dir", path(&folder)]);
    let other = r#""type":"init","node_id":"n1","node_ids":["n1","n3","n4"]"#;
    node.expect_error(other, 22, &["other node_ids"]);
    node.expect_error(other, 22, &["other node_ids"]);

    // The refusals have left the directory usable.
    node.init(2);
    assert_has_everything(&mut node);
    node.finish_cleanly();
}

#[test]
fn a_restart_combines_current_and_stored_members() {
    let folder = temp_dir();
    let mut node = start(&folder, 2);
    write_everything(&mut node);
    kill(node);

    for ids in [r#"["n3","n2","n1"]"#, r#"["n1","n2"]"#, r#"["n4","n1","n3"]"#] {
        let mut node = Node::spawn(&["--data-dir", path(&folder)]);
        node.allow_destination("n2");
        node.allow_destination("n3");

        let reply = node.ask(&format!(r#""type":"init","node_id":"n1","node_ids":{ids}"#));
        assert_eq!(reply.kind(), "init_ok", "{ids}: {}", reply.text);
        assert_has_everything(&mut node);

        // The reply waits until the incarnation and the member names are durable.
        assert_eq!(node.ask(r#""type":"generate""#).kind(), "generate_ok");
        kill(node);
    }
}

#[test]
fn an_uncreatable_directory_is_named_in_the_error() {
    let folder = temp_dir();
    fs::write(folder.path().join("n1"), "no folder").unwrap();
    let finished = refused(&folder);
    assert!(finished.stderr.contains("n1"), "{}", finished.stderr);
}

#[test]
fn a_corrupt_byte_is_rejected_or_harmless() {
    let folder = temp_dir();
    let mut node = start(&folder, 1);
    write_everything(&mut node);
    kill(node);

    let records = fs::read(log_file(&folder)).unwrap();
    let mut refusals = 0;
    // The store's own tests corrupt every byte.
    for at in (0..records.len()).step_by(records.len() / 150) {
        let mut damaged = records.clone();
        damaged[at] ^= 1 << (at % 8);
        fs::write(log_file(&folder), &damaged).unwrap();
        let mut node = Node::spawn(&["--data-dir", path(&folder)]);
        node.send(r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}"#);

        match node.next_line(TIMEOUT) {
            Some(_) => assert_has_everything(&mut node),
            None => {
                refusals += 1;
                let finished = node.finish();
                assert!(
                    !finished.status.success() && finished.stderr.contains("damaged"),
                    "byte {at}: {}",
                    finished.stderr
                );
            }
        }
    }

    assert!(refusals > 0);
}

#[test]
#[ignore = "needs permission to mount a file system; the gate runs it"]
fn a_full_disk_rejects_writes_until_space_is_freed() {
    let folder = temp_dir();
    let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", "size=1m", "tmpfs", path(&folder)]).output();
    assert!(mounted.as_ref().is_ok_and(|mounted| mounted.status.success()), "{mounted:?}");
    let mut node = start(&folder, 1);
    write_everything(&mut node);

    // Another file fills the rest of the disk.
    let mut size = 4 << 20;
    let filler = folder.path().join("filler");
    let mut fill = vec![0_u8; 0];
    while size >= 1 {
        fill.resize(fill.len() + size, 1);
        if fs::write(&filler, &fill).is_err() {
            fill.truncate(fill.len() - size);
            size /= 2;
        }
    }
    let _ = fs::write(&filler, vec![1; 4 << 20]);

    let text = "x".repeat(200);
    let mut acknowledged = 0;
    let refused = loop {
        let reply = node.ask(&format!(r#""type":"broadcast","message":"{acknowledged}{text}""#));
        if reply.kind() == "error" {
            break reply;
        }
        acknowledged += 1;
        assert!(acknowledged < 20_000, "the disk should have filled up");
    };

    assert_error(&refused, 11, &["disk is full"], "a broadcast");
    node.expect_error(r#""type":"add","delta":1"#, 11, &["disk is full"]);
    assert_has_acknowledged(&mut node, acknowledged);

    fs::remove_file(&filler).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    while node.ask(r#""type":"broadcast","message":"later""#).kind() == "error" {
        assert!(Instant::now() < deadline, "writes should resume once there is free space");
        std::thread::sleep(Duration::from_millis(50));
    }
    kill(node);
    let mut node = start(&folder, 1);
    assert_has_acknowledged(&mut node, acknowledged + 1);
    drop(node);

    // Lazily, because a process that another test is starting holds copies of our file descriptors until its `exec`.
    assert!(Command::new("umount").arg("-l").arg(folder.path()).status().unwrap().success());
}

/// Checks for the key and the two values of [`write_everything`], and for this many further values.
#[track_caller]
fn assert_has_acknowledged(node: &mut Node, values: usize) {
    let digest = node.ask(r#""type":"digest""#);
    assert_eq!(digest.integer("count"), 2 + values as i64);
    assert!(node.ask(r#""type":"kv_read","key":"k""#).text.contains(r#""value": "v""#));
}

/// Starts a node whose disk has the faults named by the files in `faults`.
fn with_faults(folder: &TempDir, faults: &TempDir) -> Node {
    let library = Path::new(env!("CARGO_TARGET_TMPDIR"))
        .join(format!("disk-{}.so", faults.path().file_name().unwrap().display()));
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/support/disk.c");
    let built =
        Command::new("cc").args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(source).arg("-ldl").status();
    assert!(built.unwrap().success(), "cc should build the fault injection library");

    let env = [("LD_PRELOAD", library.to_str().unwrap()), ("DISK_FAULTS", path(faults))];
    let mut node = Node::spawn_with_env(&["--data-dir", path(folder)], &env);
    node.init(2);
    node
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn a_stalled_disk_delays_only_acknowledgements() {
    let folder = temp_dir();
    let faults = temp_dir();
    let mut node = with_faults(&folder, &faults);
    write_everything(&mut node);

    fs::write(faults.path().join("stall"), "").unwrap();
    let (line, held) = node.request(r#""type":"broadcast","message":3"#);
    node.send(&line);
    node.send(r#"{"src":"n2","dest":"n1","body":{"type":"gossip","inc":5,"digest":{"n2@5":1},"data":[["n2@5",0,77]],"want":1,"msg_id":1}}"#);

    // The peer's value is visible, and the staged value is not.
    let read = node.expect(r#""type":"digest""#, &node_digest(&[1, 77]));
    assert_eq!(read.integer("count"), 3);
    assert_has_key_and_counter(&mut node);

    // The node acknowledges the peer's entry, and does not send its staged value.
    let answered = |node: &Node| node.peer_lines.iter().any(|line| line.text.contains(r#""n2@5": 1"#));
    let deadline = Instant::now() + TIMEOUT;
    while !answered(&node) {
        assert!(Instant::now() < deadline, "gossip should not wait for the disk");
        if let Some(line) = node.next_line(Duration::from_millis(20)) {
            assert!(line.in_reply_to().is_none(), "{}", line.text);
            node.peer_lines.push(line);
        }
    }
    let has_staged_value = |text: &str| text.contains("[\"n1") && text.contains(", 3]");
    assert!(!node.peer_lines.iter().any(|line| has_staged_value(&line.text)));

    fs::remove_file(faults.path().join("stall")).unwrap();
    assert_eq!(node.reply().in_reply_to(), Some(held));
}

/// The reply to `digest` for a set with the string `two` and these integers.
fn node_digest(integers: &[i64]) -> String {
    let mut node = Node::start(1, &[]);
    node.ask(r#""type":"broadcast","message":"two""#);
    for int in integers {
        node.ask(&format!(r#""type":"broadcast","message":{int}"#));
    }

    let reply = node.ask(r#""type":"digest""#);
    format!(r#""type": "digest_ok", "digest": "{}", "count": {}"#, reply.string("digest"), 1 + integers.len())
}

fn assert_has_key_and_counter(node: &mut Node) {
    for (request, part) in READS.iter().filter(|(request, _)| !request.contains("digest")) {
        let reply = node.ask(request);
        assert!(reply.text.contains(part), "{part} is not in {}", reply.text);
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn a_failed_sync_exits_and_loses_no_acknowledged_write() {
    let folder = temp_dir();
    let faults = temp_dir();
    let mut node = with_faults(&folder, &faults);
    write_everything(&mut node);

    fs::write(faults.path().join("fail"), "").unwrap();
    let (line, _) = node.request(r#""type":"broadcast","message":3"#);
    node.send(&line);
    let finished = node.finish();
    assert!(
        !finished.status.success() && finished.rest.iter().all(|line| line.in_reply_to().is_none()),
        "{finished:?}"
    );
    assert!(finished.stderr.contains("disk"), "{}", finished.stderr);

    let mut node = start(&folder, 2);
    assert_has_key_and_counter(&mut node);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn reads_continue_while_the_staging_queue_is_full() {
    let folder = temp_dir();
    let faults = temp_dir();
    let mut node = with_faults(&folder, &faults);
    write_everything(&mut node);

    fs::write(faults.path().join("stall"), "").unwrap();
    // More changes than can be staged.
    send_broadcasts(&mut node, 17_000);
    for _ in 0..20 {
        let (read, _) = node.request(r#""type":"kv_read","key":"k""#);
        node.send(&read);
    }

    let mut answered = 0;
    while answered < 20 {
        let line = node.next_line(TIMEOUT).expect("reads should not wait for the disk");
        answered += u32::from(line.kind() == "kv_read_ok");
    }
    fs::remove_file(faults.path().join("stall")).unwrap();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn a_slow_disk_does_not_prevent_the_final_push() {
    let folder = temp_dir();
    let faults = temp_dir();
    let mut node = with_faults(&folder, &faults);
    write_everything(&mut node);

    fs::write(faults.path().join("stall"), "").unwrap();
    let (line, _) = node.request(r#""type":"broadcast","message":333"#);
    node.send(&line);

    let stall = faults.path().join("stall");
    // A process that is suspended for this long drops its queued input.
    let heals = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(5_500));
        fs::remove_file(stall).unwrap();
    });
    let finished = node.finish();
    heals.join().unwrap();

    assert!(finished.rest.iter().any(|line| line.text.contains("333")), "{:?}", finished.rest);
}

#[test]
fn a_directory_with_more_than_the_capacity_opens_with_the_same_options_and_with_the_keyspace() {
    for capacity in ["--max-keys=4", "--max-store-text-bytes=20"] {
        let folder = temp_dir();
        let options = ["--data-dir", path(&folder), capacity];
        let entries = Vec::from_iter((10..28).map(|number| format!(r#"["w","key{number}",1,{number}]"#))).join(",");

        let mut node = Node::start(2, &options);
        let body = format!(r#"{{"type":"gossip","inc":5,"digest":{{"n2@5":18}},"data":[["n2@5",0,{entries}]]}}"#);
        node.send(&format!(r#"{{"src":"n2","dest":"n1","body":{body}}}"#));
        assert!(node.finish().status.success());

        for level in ["--feature-level=0", "--feature-level=2"] {
            let mut node = Node::start(2, &[&options[..], &[level]].concat());
            assert_eq!(node.ask(r#""type":"bench_report""#).integer("keys_stored"), 18, "{capacity} {level}");
            node.expect_error(r#""type":"write","key":"new","value":1"#, 11, &["store full"]);
        }
    }
}

#[test]
fn a_peer_with_the_other_protocol_is_logged_as_an_error_with_the_upgrade_step() {
    let of_plain_map = r#""inc":5,"digest":{}"#;
    let of_keyspace = r#""inc":[5,2,0],"digest":{}"#;

    for (options, fields) in [(&[][..], of_keyspace), (&["--feature-level=2"], of_plain_map)] {
        let mut node = Node::start(2, options);
        node.send(&format!(r#"{{"src":"n2","dest":"n1","body":{{"type":"gossip",{fields}}}}}"#));

        let log = node.finish().stderr;
        let error = log.lines().find(|line| line.contains("ERROR")).unwrap_or_else(|| panic!("{log}"));
        assert!(error.contains("--feature-level 2") && error.contains("to 0.2.0 first"), "{error}");
    }
}

/// Graders of exercises may limit the address space, and the headroom of a full store would not fit.
#[test]
#[cfg(target_os = "linux")]
fn the_default_node_starts_with_little_address_space() {
    let init = r#"{"src":"c1","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1","n2"]}}"#;
    let script = r#"ulimit -v 160000 && echo "$1" | "$0""#;

    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_rumormill"), init]).env_remove("RUST_MIN_STACK");
    let output = shell.output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("init_ok"), "{output:?}");
}

#[test]
fn a_named_set_that_exceeds_the_payload_is_read_whole() {
    let folder = temp_dir();
    // With their quotes and commas, these take 80 kB. The default payload has 64 KiB.
    let elements: Vec<String> = (0..2_000).map(|number| format!("{number:036}")).collect();

    for options in [&[][..], &["--data-dir", path(&folder)], &["--feature-level", "2"]] {
        let mut node = Node::start(1, options);
        node.ask(r#""type":"set_add","set":"other","element":1"#);
        for element in &elements {
            let (line, _) = node.request(&format!(r#""type":"set_add","set":"s","element":"{element}""#));
            node.send(&line);
        }
        for _ in &elements {
            assert_eq!(node.reply().kind(), "set_add_ok");
        }

        let reply = node.ask(r#""type":"set_read","set":"s""#);
        let mut read: Vec<String> = serde_json::from_value(reply.field("value").clone()).unwrap();
        read.sort_unstable();
        assert!(read == elements, "{options:?}: {} elements", read.len());
    }
}
