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
    let output = run("unconfigurable", "experiment fanout --node-count 2 --rate 10", FLOOD);

    assert_contains(&output, &["your node", "To compare twelve settings, answer `configure`"]);
    assert!(!output.contains("exited") && !output.contains("invalid"), "{output}");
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
fn a_node_that_floods_its_stderr_gets_a_bounded_log_with_the_cause_of_its_crash() {
    // One of eight nodes may save 8 MiB and its last MiB.
    let floods =
        "elif kind == 'read' and me == 'n0': sys.stderr.write(('x' * 1023 + '\\n') * 20_480); raise KeyError('late')";

    let output = run(
        "chatty",
        "test --node-count 8 --time-limit 0.1 --write-share 1",
        &FLOOD.replace(r#"elif kind == "read""#, &format!("{floods}\n    elif kind == 'read'")),
    );

    let log = result_file("chatty", "nodes/n0.log");
    assert_eq!(log.len() >> 20, 9);
    assert!(log.starts_with("init\n") && log.ends_with("KeyError: 'late'\n"));
    assert_contains(&output, &["n0 exited", "KeyError: 'late'"]);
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

/// A node that counts in a file with its own name, which `init` resets. `folder` and `id` are Python expressions.
/// The node exits as soon as another process has changed the count, so that the test does not depend on a race.
fn node_with_a_file(folder: &str, id: &str) -> String {
    let source = r#"
import json, os, sys
for message in map(json.loads, sys.stdin):
    me, body = message["dest"], message["body"]
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    if body["type"] == "init":
        file, count = os.open(f"{FOLDER}/{me}.count", os.O_RDWR | os.O_CREAT), 0
    else:
        assert int(os.pread(file, 12, 0)) == count
        count += 1
        reply["id"] = ID
    os.pwrite(file, b"%012d" % count, 0)
    print(json.dumps({"src": me, "dest": message["src"], "body": reply}), flush=True)
"#;
    source.replace("ID", id).replace("FOLDER", folder)
}

#[test]
#[ignore = "slow; the gate runs it"]
fn overlapping_runs_share_no_file_in_the_working_directory_or_the_temporary_one() {
    // An earlier run has left these files.
    fs::write(path("n0.count"), "old").unwrap();
    fs::write(path("n1.count"), "old").unwrap();

    for folder in ["'.'", "os.environ['TMPDIR']"] {
        let output = run("file", "challenge 2", &node_with_a_file(folder, "f'{me}-{count}'"));

        assert!(output.ends_with("Gossip Glomers 2: passed"), "{folder}: {output}");
    }
    assert_eq!(fs::read_to_string(path("n0.count")).unwrap(), "old");
}

#[test]
fn a_failure_stays_whatever_files_have_changed() {
    // The ids repeat only after the short run without faults, and only while the user's folder has no n0.state.
    let folder = format!("'{}'", path("").display());
    let source = node_with_a_file("'.'", "f'{me}-{count % period}'").replace(
        "        count += 1\n",
        &format!(
            "        count += 1
        if count == 1: period = 10**9 if os.path.exists({folder} + 'n0.state') else 200
        if count == 201: [open({folder} + f'n{{node}}.state', 'w').close() for node in range(3)]\n"
        ),
    );

    let (status, output) = run_with_status("foreign", "challenge 2", &source);

    assert!(path("n0.state").exists());
    assert_eq!(status, ExitCode::from(1), "{output}");
    assert_contains(&output, &["issued twice", "Gossip Glomers 2: not passed"]);
}

#[test]
fn runs_take_turns_if_the_nodes_keep_their_state_in_an_existing_folder() {
    fs::create_dir(path("data")).unwrap();
    // The ids repeat in the first of the three runs, which keeps the test short.
    let source = node_with_a_file("'data'", "f'{me}-{count % 200}'");

    let output = run("shared", "challenge 2", &source);

    assert_contains(&output, &["The runs take turns, because they would share data/n", "issued twice"]);
}

#[test]
fn logs_and_old_files_of_nodes_let_the_runs_overlap() {
    fs::create_dir(path("data")).unwrap();
    fs::write(path("data/n0.count"), "old").unwrap();
    let logs = "open(f'data/{me}.log', 'w').close()\n        init, peers =";

    let output = run("logs", "challenge 3c", &FLOOD.replace("init, peers =", logs));

    assert!(path("data/n0.log").exists());
    assert!(output.contains("values never reached") && !output.contains("take turns"), "{output}");
}

#[test]
fn overlapping_runs_reach_the_users_files_and_keep_new_ones_in_the_results() {
    fs::create_dir(path("settings")).unwrap();
    fs::write(path("settings/greeting"), "hello").unwrap();
    fs::write(path("lockstep.py"), source_of("lockstep.py")).unwrap();
    let copies = "open('copy', 'w').write(open('settings/greeting').read())\nseen = []";
    for script in ["node.py", "n1.py"] {
        fs::write(path(script), FLOOD.replace("seen = []", copies)).unwrap();
    }
    let through_parent = format!("../{}/node.py", path("").file_name().unwrap().display());

    for script in ["node.py", "./node.py", "n1.py", &through_parent] {
        let (_, output) =
            lab(&format!("challenge 3c --seed 0 --results @relative --bin @python3 -- -IS lockstep.py {script}"));

        assert!(output.contains("values never reached"), "{script}: {output}");
        let left: Vec<_> = fs::read_dir(path("relative/latest/work")).unwrap().flatten().collect();
        assert!(left.len() == 1 && result_file("relative", "work/copy") == "hello", "{left:?}");
    }
    assert!(!path("copy").exists() && path("settings/greeting").exists());
}

/// [`FLOOD`], which first opens a file through the parent of the user's directory.
fn flood_that_needs_the_parent() -> String {
    format!("open('../{}/node.py').close(){FLOOD}", path("").file_name().unwrap().display())
}

#[test]
fn a_run_that_is_alone_starts_in_the_users_directory() {
    let output = run("alone", "test --node-count 1 --time-limit 0.1 --write-share 1", &flood_that_needs_the_parent());

    assert!(output.starts_with("VALID"), "{output}");
}

#[test]
fn runs_take_turns_if_the_nodes_work_only_in_the_users_directory() {
    let output = run("parent", "challenge 3c", &flood_that_needs_the_parent());

    assert_contains(&output, &["take turns, because the nodes work only in this directory", "values never reached"]);
}

#[test]
fn runs_take_turns_if_a_later_request_needs_the_users_directory() {
    let parent = path("").file_name().unwrap().display().to_string();
    let exits = format!("elif open('../{parent}/node.py').close(): pass");
    let stays_silent = format!("elif not __import__('os').path.exists('../{parent}/node.py'): continue");

    for (name, branch) in [("later-exit", exits), ("later-silence", stays_silent)] {
        let output = run(name, "challenge 3c", &flood_with(&branch));

        assert_contains(&output, &["take turns, because", "values never reached"]);
    }
}

#[test]
fn a_failure_is_shrunk_in_the_users_directory_if_the_nodes_need_it() {
    let program = flood_that_needs_the_parent()
        .replace("elif kind !=", "elif kind == 'generate': more = {'id': 1}\n    elif kind !=");

    let output = run("shrunk", "test -w unique-ids --node-count 1 --time-limit 0.2 --rate 50 --shrink=1", &program);

    assert_contains(&output, &["5 failed in the same way"]);
}

#[test]
fn a_crash_is_not_shrunk_to_one_for_a_missing_file() {
    let crashes = "elif kind == 'generate': raise KeyError('real')\n    elif kind !=";
    let raises = flood_that_needs_the_parent().replace("elif kind !=", crashes);
    let exits = format!("try: {}", raises.replacen('\n', "\nexcept OSError: raise SystemExit(1)\n", 1));

    for (name, program) in [("raises", raises), ("exits", exits)] {
        let output = run(name, "test -w unique-ids --node-count 1 --time-limit 0.2 --rate 50 --shrink=5", &program);

        let (_, after_shrinking) = output.split_once("failed in the same way").unwrap();
        assert_contains(after_shrinking, &["KeyError: 'real'"]);
    }
}

#[test]
fn a_crash_at_the_start_that_does_not_repeat_still_fails() {
    let crashes_once = format!(
        "import os\ntry: os.mkdir('{}')\nexcept FileExistsError: pass\nelse: raise KeyError('once'){FLOOD}",
        path("crashed").display()
    );

    let output = run("once", "challenge 3c", &crashes_once);

    assert_contains(&output, &["KeyError: 'once'", "3c: not passed"]);
    assert!(!output.contains("take turns"), "{output}");
}

#[test]
fn overlapping_runs_can_create_sockets_however_deep_the_results_are() {
    let binds = "import os, socket\nsocket.socket(socket.AF_UNIX).bind(f'{os.environ[\"TMPDIR\"]}/{os.getpid()}')";
    // The path of a socket has at most 108 bytes.
    let results = "x".repeat(108);

    let output = run(&results, "challenge 3c", &format!("{binds}{FLOOD}"));

    assert!(output.contains("values never reached") && !output.contains("take turns"), "{output}");
}

/// A counter and a set on one node. It answers its first request of the type `KIND` with error 11, and executes it.
const REJECTS_ONCE: &str = r#"
import json, sys
total, elements, has_rejected = 0, set(), False
for message in map(json.loads, sys.stdin):
    body = message["body"]
    reply = {"type": body["type"] + "_ok"}
    total += body.get("delta", 0)
    if "element" in body: elements.add(body["element"])
    if body["type"] == "read": reply["value"] = [*elements] if sys.argv[1] == "g-set" else total
    if body["type"] == "KIND" and body.get("delta") != 0 and not has_rejected:
        reply, has_rejected = {"type": "error", "code": 11, "text": "not yet"}, True
    print(json.dumps({"src": "n0", "dest": message["src"], "body": {**reply, "in_reply_to": body["msg_id"]}}), flush=True)
"#;

#[test]
fn an_error_that_crashes_maelstroms_client_is_a_warning_and_an_unknown_outcome() {
    for workload in ["g-counter", "pn-counter", "g-set"] {
        let command = format!("test -w {workload} --node-count 1 --time-limit 2");
        let source = REJECTS_ONCE.replace("KIND", "read");

        let output = run(workload, &command, &source);

        let warning =
            format!("VALID But: Maelstrom's {workload} client handles no error reply, and would crash 1 time");
        assert_contains(&output, &[&warning, "for `read`: \"error 11: not yet\""]);
        let history = result_file(workload, "history.jsonl");
        assert_eq!([r#""type":"info""#, r#""type":"fail""#].map(|outcome| history.matches(outcome).count()), [1, 0]);

        // The crashed client is never heard of again.
        let messages = result_file(workload, "messages.tsv");
        let (before, after) = messages.split_once("not yet").unwrap();
        let client = before.lines().last().unwrap().split('\t').nth(2).unwrap();
        assert!(!after.contains(&format!("\t{client}\t")), "{messages}");

        assert!(run(workload, &format!("{command} --availability total"), &source).starts_with("INVALID"));
    }
}

#[test]
fn a_rejected_add_must_have_no_effect_although_it_crashes_the_client() {
    for workload in ["g-counter", "g-set"] {
        let command = format!("test -w {workload} --node-count 1 --time-limit 1");

        let output = run(workload, &command, &REJECTS_ONCE.replace("KIND", "add"));

        assert!(output.starts_with("INVALID"), "{output}");
        assert_contains(&output, &["Maelstrom would accept this run", "would crash 1 time"]);
    }
}
