//! The lab treats a node as Maelstrom does, and a challenge is passed only by a correct node.

use super::*;

#[test]
fn a_failed_challenge_names_the_cause_and_ends_with_its_command() {
    let output = run("flood", "challenge 3c", FLOOD);

    // The symptom, the evidence and the cause are all about one value, and each appears once.
    let lost = between(&output, "Likely cause: no node sent ", " ");
    let parts = [
        "values never reached n4.".to_owned(),
        format!("✗ n4 push {lost} dropped by a partition"),
        format!("without {lost} "),
        format!("{lost} to n4 again after the heal"),
        "3c: not passed To reproduce".to_owned(),
    ];
    for part in &parts {
        assert_eq!(output.matches(part).count(), 1, "{part}: {output}");
    }

    assert!(result_file("flood", "messages.tsv").contains("\tn0\tseq-kv\tdelivered\t"));
    assert!(
        output.ends_with("challenge 3c --seed 0 --results flood --bin python3 -- -IS lockstep.py node.py flood"),
        "{output}"
    );
}

#[test]
fn a_run_ends_early_only_if_reads_confirm_convergence() {
    let forgetful = FLOOD.replace("seen or None", "seen[1:]");
    for (name, source, is_early) in [("early", FLOOD, true), ("forgetful", &forgetful, false)] {
        let output = run(name, "test --node-count 1 --time-limit 0.1 --write-share 1", source);

        // The full recovery time is 10 s.
        let times = &results_of(name)["times"];
        let recovery_us = times["final_us"].as_u64().unwrap() - times["healed_us"].as_u64().unwrap();
        assert_eq!(recovery_us < 10_000_000, is_early, "{output}");
    }
}

#[test]
fn a_restarted_process_gets_ten_old_messages_and_no_topology() {
    fs::write(path("kill.schedule"), "0 kill n1").unwrap();
    let command = "test --node-count 2 --concurrency 1 --write-share 1 --time-limit 0.1 --recovery 0";
    // n0 sends each value 20 times to n1, which is down.
    let source = FLOOD.replace("in peers]", "in [*peers] * 20]");

    let output = run("restart", &format!("{command} --schedule @kill.schedule"), &source);

    let log = result_file("restart", "nodes/n1.log");
    assert!(log.ends_with(&format!("topology\ninit\n{}write_ok\nread\n", "push\n".repeat(10))), "{log}{output}");
}

#[test]
fn an_extra_key_in_topology_ok_fails_the_challenge() {
    let source = FLOOD.replace(r#"body["type"], {}"#, r#"body["type"], {"x": 1} if "topology" in body else {}"#);
    let output = run("topology", "test --node-count 1 --time-limit 0.1 --recovery 0", &source);
    assert!(output.contains("3a: not passed") && output.contains(r#"topology_ok has the key "x""#), "{output}");
}

#[test]
fn a_node_that_exits_on_an_optional_request_is_not_blamed() {
    let output = run("unconfigurable", "experiment fanout --node-count 2", FLOOD);
    assert!(output.contains("needs a node that answers `configure`"), "{output}");
}

#[test]
fn stderr_is_a_pipe() {
    let log = "import os, stat; assert stat.S_ISFIFO(os.fstat(2).st_mode); print(kind, file=open('/dev/stderr', 'w'))";
    let source = FLOOD.replace("print(kind, file=sys.stderr, flush=True)", log);

    let output = run("pipe", "test --node-count 1 --time-limit 0.1 --write-share 1", &source);

    let log = result_file("pipe", "nodes/n0.log");
    assert!(output.starts_with("VALID") && log.starts_with("init\nwrite_ok\ntopology\nbroadcast\n"), "{log}{output}");
}

#[test]
fn the_command_of_a_failed_challenge_has_the_seed_that_was_drawn() {
    let (_, output) = run_unseeded("drawn", "challenge 1", FLOOD);

    let seed = between(&output, ", seed ", ":");
    for text in [&output, &result_file("drawn", "report.html")] {
        assert_contains(text, &[&format!("python3 --seed {seed} -- ")]);
    }
}

#[test]
fn a_new_key_is_polled_from_zero_whatever_offset_is_listed() {
    for listed in [-1, 99] {
        // The node polls correctly, but crashes on an offset outside 0 to 98. It lists `listed` for every key.
        let lists = format!(r#"{{"offsets": dict.fromkeys(body["keys"], {listed})}} if"#);
        let source = source_of("mistakes.py")
            .replace("[at + 1 :]", "[range(99).index(at) :]")
            .replace(r#"{"offsets": {}} if"#, &lists);

        let output = run("late_poll", "test -w kafka --node-count 1 --rate 500 --time-limit 1", &source);

        assert!(output.starts_with("VALID") && output.contains("never committed"), "{output}");
    }
}

/// A store that answers a read of a missing key with this Python expression.
fn store_whose_missing_keys_are(missing: &str) -> String {
    let handler = format!(
        "elif kind == 'txn':
        for step in body['txn']:
            if step[0] == 'w': seen[step[1]] = step[2]
            else: step[2] = seen.get(step[1], {missing})
        more = dict(txn=body['txn'])"
    );
    flood_with(&handler).replace("seen = []", "seen = {}")
}

#[test]
fn a_string_in_a_transaction_fails_by_a_rule_of_the_lab_alone() {
    let mixed = store_whose_missing_keys_are("'none'");
    let only_strings = mixed.replace("txn=body['txn']", "txn=[[f, key, str(value)] for f, key, value in body['txn']]");

    for source in [mixed, only_strings] {
        for command in ["challenge 6a", "test -w txn-rw-register --node-count 1 --time-limit 2 --availability total"] {
            let output = run("string", command, &source);

            assert_contains(&output, &["6a: not passed", "only the lab requires integers"]);
            assert!(!output.contains("would reject") && !output.contains("[Maelstrom checks this]"), "{output}");
            assert!(!result_file("string", "report.html").contains("would reject"));
        }
    }
}

#[test]
fn a_step_without_a_value_is_malformed_for_maelstrom_too() {
    let source = store_whose_missing_keys_are("None").replace("txn=body['txn']", "txn=[s[:2] for s in body['txn']]");

    let output = run("short", "challenge 6a", &source);

    assert!(output.contains("6a: not passed") && !output.contains("only the lab requires"), "{output}");
    assert_contains(&result_file("short", "report.html"), &["would reject the reply"]);
}

/// A set that only n0 stores. The other nodes pass each request on, and n0 answers the client.
const ONE_OWNER: &str = r#"
import json, sys
seen = []
def send(dest, body): print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
for message in map(json.loads, sys.stdin):
    me, body = message["dest"], message["body"]
    kind, client = body["type"], body.get("client", message["src"])
    if me != "n0" and kind in ("broadcast", "read"):
        send("n0", {**body, "client": client})
        continue
    if kind == "broadcast": seen.append(body["message"])
    more = {"messages": seen} if kind == "read" else {}
    send(client, {"type": kind + "_ok", "in_reply_to": body["msg_id"], **more})
"#;

#[test]
fn a_node_may_answer_a_client_that_asked_another_node() {
    let output = run("direct", "challenge 3b", ONE_OWNER);

    assert!(output.ends_with("Gossip Glomers 3b: passed"), "{output}");
}

#[test]
fn a_reply_from_both_nodes_is_a_second_reply() {
    let acknowledges = r#"if kind == "broadcast": send(client, {"type": "broadcast_ok", "in_reply_to": body["msg_id"]})
        continue"#;

    let output = run("both", "challenge 3b", &ONE_OWNER.replace("continue", acknowledges));

    assert!(output.ends_with("but n0 replied to a request a second time"), "{output}");
}

/// A node that counts in a file with its own name, which `init` resets. `id` is the Python expression of its ids. The
/// node exits as soon as another process has changed the count, so that the test does not depend on a race.
fn node_with_a_file(id: &str) -> String {
    let source = r#"
import json, os, sys
for message in map(json.loads, sys.stdin):
    me, body = message["dest"], message["body"]
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    if body["type"] == "init":
        file, count = os.open(f"FOLDER{me}.count", os.O_RDWR | os.O_CREAT), 0
    else:
        assert int(os.pread(file, 12, 0)) == count
        count += 1
        reply["id"] = ID
    os.pwrite(file, b"%012d" % count, 0)
    print(json.dumps({"src": me, "dest": message["src"], "body": reply}), flush=True)
"#;
    source.replace("ID", id).replace("FOLDER", path("").to_str().unwrap())
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_node_with_a_file_of_its_own_passes_because_its_runs_take_turns() {
    let output = run("file", "challenge 2", &node_with_a_file("f'{me}-{count}'"));

    assert_contains(&output, &["The runs overlapped and may have shared n", ".count, so they now take turns"]);
    let verdict = "Gossip Glomers 2: passed (with the runs in turn; an overlapping run failed, see above)";
    assert!(output.ends_with(verdict), "{output}");
}

#[test]
fn a_wrong_node_with_a_file_of_its_own_still_fails() {
    // The ids repeat only after the short run without faults.
    let output = run("file", "challenge 2", &node_with_a_file("f'{me}-{count % 200}'"));

    assert_contains(&output, &["so they now take turns", "issued twice", "Gossip Glomers 2: not passed"]);
}

#[test]
fn a_failure_that_is_repeated_in_turn_keeps_its_finding_and_its_report() {
    let writes = format!("open(f'{}{{me}}.txt', 'w').close()\n        init, peers =", path("").display());

    let output = run("kept", "challenge 3c", &FLOOD.replace("init, peers =", &writes));

    let (overlapping, in_turn) = output.split_once("so they now take turns").unwrap();
    let finding = between(overlapping, ": failed. ", " Report: ");
    let report = between(overlapping, "Report: ", " ");
    assert_contains(finding, &["values never reached"]);
    assert!(path(report).exists() && !in_turn.contains(report), "{output}");
}

#[test]
fn an_old_file_of_a_node_repeats_no_run() {
    fs::write(path("n0.count"), "0").unwrap();
    fs::write(path("n1.count"), "0").unwrap();

    let output = run("old", "challenge 3c", FLOOD);

    assert!(output.contains("3c: not passed") && !output.contains("take turns"), "{output}");
}
