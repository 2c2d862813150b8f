//! The lab treats a node as Maelstrom does, and a challenge is passed only by a correct node.

use crate::cli::lab;
use crate::learners::run;

/// Sends each value once to all peers. It uses a service before it answers `init`, and exits on an unknown request.
pub(crate) const FLOOD: &str = r#"
import json, sys
seen = []
def send(dest, **body): print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
for message in map(json.loads, sys.stdin):
    me, body = message["dest"], message["body"]
    kind, more = body["type"], {}
    print(kind, file=sys.stderr, flush=True)
    if kind == "init":
        init, peers = message, set(body["node_ids"]) - {me}
        send("seq-kv", type="write", key=me, value=0, msg_id=1)
        continue
    if kind == "write_ok": message, body = init, init["body"]
    elif kind == "read": more = {"messages": seen or None}
    elif kind != "topology": seen.append(body["message"])
    if kind == "broadcast": [send(peer, type="push", message=body["message"]) for peer in peers]
    if "msg_id" in body: send(message["src"], type=body["type"] + "_ok", in_reply_to=body["msg_id"], **more)
"#;

pub(crate) fn result_file(name: &str, file: &str) -> String {
    std::fs::read_to_string(format!("{}/learners/{name}/latest/{file}", env!("CARGO_TARGET_TMPDIR"))).unwrap()
}

#[test]
fn a_failed_challenge_names_the_cause_and_ends_with_its_command() {
    let output = run("flood", "challenge 3c --seed 0", FLOOD);
    let lost = output.split_once("Likely cause: no node sent ").unwrap().1.split(' ').next().unwrap();
    let parts = [
        "values never reached n4.".to_owned(),
        format!("✗ n4 push {lost} dropped by a partition"),
        format!("without {lost} "),
        format!("{lost} to n4 again after the heal"),
        "3c: not passed To reproduce".to_owned(),
    ];
    parts.iter().for_each(|part| assert_eq!(output.matches(part).count(), 1, "{part}: {output}"));
    assert!(result_file("flood", "messages.tsv").contains("\tn0\tseq-kv\tdelivered\t"));
    assert!(output.ends_with("challenge 3c --seed 0 --results flood --bin python3 -- -IS flood.py"), "{output}");
}

#[test]
fn a_run_ends_early_only_if_reads_confirm_convergence() {
    let forgetful = FLOOD.replace("seen or None", "seen[1:]");
    for (name, source, is_early) in [("early", FLOOD, true), ("forgetful", &forgetful, false)] {
        let output = run(name, "test --node-count 1 --time-limit 0.1 --write-share 1", source);
        let results: serde_json::Value = serde_json::from_str(&result_file(name, "results.json")).unwrap();
        let time = |key| results["times"][key].as_u64().unwrap();
        assert_eq!(time("final_us") - time("healed_us") < 10_000_000, is_early, "{output}");
    }
}

#[test]
fn a_restarted_process_gets_ten_old_messages_and_no_topology() {
    std::fs::write(format!("{}/kill.schedule", env!("CARGO_TARGET_TMPDIR")), "0 kill n1").unwrap();
    let command = "test --node-count 2 --concurrency 1 --write-share 1 --time-limit 0.1 --recovery 0";
    let source = FLOOD.replace("in peers]", "in [*peers] * 20]");
    let output = run("restart", &format!("{command} --schedule ../kill.schedule"), &source);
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
    let output = run("unconfigurable", "experiment fanout", FLOOD);
    assert!(output.contains("needs a node that answers `configure`"), "{output}");
}

#[test]
fn published_options_are_accepted_and_each_test_has_a_fresh_seed() {
    let command = "test -w echo --nodes n1,n2 \u{2013}-nemesis partition --log-net-send --log-net-recv \
                   --topology tree --max-txn-length=4 --time-limit 0.1 --results published";
    let seeds = [(); 2].map(|()| {
        let (status, out, err) = lab(&command.split(' ').collect::<Vec<_>>());
        assert!(status == Some(0) && out.contains("2 nodes") && out.contains(" partition"), "{out}{err}");
        out.lines().find_map(|line| line.split_once("· seed ")).unwrap().1.to_owned()
    });
    assert_ne!(seeds[0], seeds[1]);
}

#[test]
fn stderr_is_a_pipe() {
    let log = "import os, stat; assert stat.S_ISFIFO(os.fstat(2).st_mode); print(kind, file=open('/dev/stderr', 'w'))";
    let source = FLOOD.replace("print(kind, file=sys.stderr, flush=True)", log);
    let output = run("pipe", "test --node-count 1 --time-limit 0.1 --write-share 1", &source);
    let log = result_file("pipe", "nodes/n0.log");
    assert!(output.starts_with("VALID") && log.starts_with("init\nwrite_ok\ntopology\nbroadcast\n"), "{log}{output}");
}
