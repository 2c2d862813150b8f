//! The lab helps with a node that is not finished.

use serde_json::Value;

use crate::cli::lab;
use crate::learners::run;
use crate::maelstrom::{FLOOD, result_file};

const PAGE: &str = r#"Timeout: 60 s
Input
{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
{"src":"c1","dest":"n1","body":{"type":"broadcast","msg_id":2,"message":7}}
{"src":"c1","dest":"n1","body":{"type":"read","msg_id":3}}
Expected Output
{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1,"msg_id":0}}
{"dest":"c1","src":"n1","body":{"type":"read_ok","in_reply_to":3,"msg_id":2,"messages":[7]}}
"#;

#[track_caller]
pub(crate) fn assert_contains(output: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert!(output.contains(part), "{part} is not in {output}"));
}

#[test]
fn check_plays_each_case_with_a_fresh_process() {
    let check = |page: &str, args: &[&str], status, parts: &[&str]| {
        std::fs::write(concat!(env!("CARGO_TARGET_TMPDIR"), "/page.txt"), page).unwrap();
        let (found, out, err) = lab(&[&["check", "page.txt"], args].concat());
        assert_eq!(found, Some(status), "{out}{err}");
        assert_contains(&(out + &err), parts);
    };
    let script = |text| ["--bin", "sh", "--", "-c", text];
    check(
        &(PAGE.replace('7', "8") + PAGE),
        &[],
        0,
        &["2 of 2 cases passed", "not compared:", "broadcast_ok", "The built-in node ran"],
    );
    let clipped = PAGE.replace("[7]", "[8]").replace(r#"{"dest""#, r#""dest""#);
    check(&clipped, &[], 2, &["Case 1 not judged", "line 8 looks like expected output", "0 of 1 case passed"]);
    check(&PAGE.replace("[7]", "[8]"), &[], 1, &["body.messages[0]: expected 8, got 7"]);
    check(PAGE, &script("sed -n 8p page.txt; sed -n 7p page.txt"), 1, &["before a line that must precede it"]);
    check(PAGE, &script("cat >/dev/null; echo broken >&2; exit 3"), 1, &["exit status: 3", "stderr: broken"]);
    check(&PAGE.replace("60 s", "50ms"), &script("sleep 999"), 1, &["within 50 ms"]);
    let only_init = PAGE.split_once(r#"{"dest""#).unwrap().0;
    let reply = |body: &str| format!(r#"echo '{{"src":"n1","dest":"c1","body":{{{body}}}}}'"#);
    let after_init = |then: &str, status, parts: &[&str]| {
        check(only_init, &["--bin", "sh", "--", "-c", &format!("sed -n 7p page.txt; {then}")], status, parts);
    };
    after_init("echo broken >&2; exit 3", 1, &["exit status: 3", "stderr: broken"]);
    after_init("cat >/dev/null", 0, &["1 of 1 case passed; 2 requests got no reply\n"]);
    let (first, error) = (reply(r#""in_reply_to":2"#), reply(r#""type":"error","code":10,"in_reply_to":3"#));
    after_init(&format!("{first}; {error}"), 1, &[r#""read" with error 10"#]);
    let late = format!("(sleep 2; {first}; {}) & cat >/dev/null; kill $!", reply(r#""in_reply_to":3"#));
    after_init(&late, 0, &["loses replies in case 1", "1 of 1 case passed\n"]);
    check("Only prose", &[], 2, &["has no cases", "Expected Output"]);
}

#[test]
fn a_wrong_key_is_named_before_the_long_runs() {
    let source = FLOOD.replace(r#"{"messages":"#, r#"{"message":"#);
    let mistake = r#"No `read` succeeded: read_ok has the key "message" and lacks "messages""#;
    let output = run("wrong-key", "challenge 3c", &source);
    assert_contains(&output, &["With no faults", mistake]);
    assert_contains(output.split_once("3c: not passed").unwrap().1, &["no valid `read_ok`"]);
    assert!(!output.contains("Checked only by the lab"), "{output}");
    assert_contains(&run("wrong-key", "experiment broadcast --node-count 2", &source), &["experiment needs", mistake]);
    assert_contains(&run("wrong-key", "experiment kv --node-count 2", &source), &["node that answers `bench_write`"]);
}

#[test]
fn a_lost_update_is_named() {
    let command = "test -w g-counter --node-count 3 --rate 200 --time-limit 1 --latency 5 --recovery 4.1 --seed 1";
    let source = include_str!("../nodes/lost_update.py");
    let output = run("lost-update", command, source);
    assert_contains(
        &output,
        &["a read and then a write loses updates", r#""total" in seq-kv"#, "[Maelstrom checks this]"],
    );
    let messages = output.split_once("The messages behind the failure:").unwrap().1;
    for kind in ["→ seq-kv read ", "seq-kv → n", "seq-kv write key"] {
        assert_eq!(messages.matches(kind).count(), 2, "{output}");
    }
    assert_contains(&result_file("lost-update", "spacetime.svg"), &[">seq-kv<", "n0 to seq-kv"]);
}

#[test]
fn a_value_that_nobody_sent_is_named() {
    let source = FLOOD.replace("- {me}", r#"- {me, "n2"}"#);
    let output = run("unsent", "test --node-count 3 --write-share 1 --time-limit 0.5 --recovery 4.1", &source);
    assert_contains(&output, &["no node ever sent 0 to n2, only to n1"]);
}

#[test]
fn endless_forwarding_is_not_called_silent() {
    let source =
        FLOOD.replace(r#"if kind == "broadcast""#, r#"if "message" in body"#).replace("seen or None", "[*{*seen}]");
    let output = run("endless", "test --node-count 2 --write-share 1 --latency 5 --time-limit 1 --recovery 1", &source);
    assert_contains(&output, &["Likely cause: an endless forwarding loop", "→ n1 push"]);
    assert!(!result_file("endless", "report.html").contains("Silent after"));
}

#[test]
fn generators_have_the_mix_and_the_keys_of_maelstrom() {
    let history = |workload| {
        lab(&["sim", "-w", workload, "--node-count=1", "--rate=200", "--results=learners/mix"]);
        let ops: Vec<Value> = result_file("mix", "history.jsonl").lines().map(|op| op.parse().unwrap()).collect();
        ops.into_iter().filter(|op| op["phase"] == "main")
    };
    let assert_third = |hits: Vec<bool>| {
        let percent = 100 * hits.iter().filter(|hit| **hit).count() / hits.len();
        assert!((29..37).contains(&percent), "{percent}");
    };
    assert_third(history("g-counter").map(|op| op["f"] != "read").collect());
    let micros = history("txn-rw-register").flat_map(|op| op["value"].as_array().unwrap().clone());
    let keys: Vec<_> = micros.map(|micro| micro["read"][0].as_u64().or(micro["write"][0].as_u64())).collect();
    assert_third(keys.windows(2).map(|pair| pair[0] == pair[1]).collect());
}

/// Both runs mostly wait, so they share a test.
#[test]
#[ignore = "slow; the gate runs it"]
fn under_partitions_a_correct_node_passes_and_a_lossy_one_gets_its_figures() {
    let correct = std::thread::spawn(|| {
        let node = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/challenges/broadcast_acknowledged.py");
        lab(&["challenge", "3c", "--results", "correct", "--bin", "python3", "--", "-B", node])
    });
    let stats = "elif kind == 'gossip_stats': more = dict(messages_per_op=0.5, unique_messages=0)\n    elif kind !=";
    let output = run("lossy", "experiment broadcast --node-count 3 --rate 10", &FLOOD.replace("elif kind !=", stats));
    assert_contains(
        &output,
        &["No: ", "never reached", "messages per operation", "measurement in messages_per_op, unique_messages"],
    );
    assert_contains(&result_file("lossy", "report.html"), &["never reached", "<table", "\tdropped by a partition\t"]);
    let (status, out, err) = correct.join().unwrap();
    assert!(status == Some(0) && out.ends_with("Gossip Glomers 3c: passed\n"), "{out}{err}");
    assert_eq!(out.matches("Report: ").count(), 1, "{out}");
}

#[test]
fn the_terminal_shows_the_very_replies_that_a_finding_names() {
    let generate =
        "elif kind == 'generate': seen.append(0); more = {'id': len(seen) - (len(seen) == 3)}\n    elif kind !=";
    let command = "test -w unique-ids --node-count 1 --concurrency 4 --rate 1000 --time-limit 1";
    let output = run("twice", command, &FLOOD.replace("elif kind !=", generate));
    assert_eq!(["generate_ok 2 ", "generate_ok "].map(|text| output.matches(text).count()), [2, 2], "{output}");
}
