//! No pass rests on a sliver of the load, and a correct node that waits for its peers still passes.

use super::*;

/// A counter in `lin-kv`. A `read` first waits until every link has carried a request, so any partition blocks it.
const WAITS_FOR_PEERS: &str = r#"
import json, sys
waiting, count = {}, 0
def send(dest, **body): print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
def handle(body):
    if body["type"] in ("read", "ping"):
        for peer in peers: yield peer, dict(type="ping" if body["type"] == "read" else "pong")
    while body["type"] in ("add", "read"):
        old = (yield "lin-kv", dict(type="read", key="sum")).get("value", 0)
        if body["type"] == "read": return dict(value=old)
        new = old + body["delta"]
        change = {"type": "cas", "key": "sum", "from": old, "to": new, "create_if_not_exists": True}
        if (yield "lin-kv", change)["type"] != "error": break
    return {}
for message in map(json.loads, sys.stdin):
    me, body = message["dest"], message["body"]
    if body["type"] == "init": peers = sorted(set(body["node_ids"]) - {me})
    is_reply = "in_reply_to" in body
    request, task = waiting.pop(body["in_reply_to"]) if is_reply else (message, handle(body))
    try: dest, call = task.send(body if is_reply else None)
    except StopIteration as done:
        send(request["src"], type=request["body"]["type"] + "_ok", in_reply_to=request["body"]["msg_id"], **done.value)
        continue
    count += 1
    waiting[count] = request, task
    send(dest, msg_id=count, **call)
"#;

#[test]
#[ignore = "slow; the gate runs it"]
fn blocked_reads_do_not_hide_lost_updates() {
    // The whole load adds about 1,300, so only that provokes the loss.
    let loses_updates = WAITS_FOR_PEERS.replace(r#""to": new"#, r#""to": min(new, 1000)"#);

    let output = run("lossy", "challenge 4", &loses_updates);

    let (partitioned, last) = output.split_once("With no faults:").unwrap_or_else(|| panic!("{output}"));
    assert_contains(partitioned, &["With n0 isolated: ok", "of about 2000 operations succeeded"]);
    assert_contains(last, &["returned 1000, but", "4: not passed"]);
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_counter_that_waits_passes_with_the_run_without_faults() {
    let (status, output) = run_with_status("waits", "challenge 4", WAITS_FOR_PEERS);

    assert_eq!(status, ExitCode::SUCCESS, "{output}");
    assert!(between(&output, "With no faults: ok", "\n").ends_with("msgs/op"), "{output}");
    assert!(!output.lines().last().unwrap().contains("succeeded"), "{output}");
}

#[test]
fn a_test_on_a_sliver_states_the_count_and_passes_no_challenge_with_partitions() {
    fs::write(path("split.schedule"), "0 partition one n0").unwrap();
    let command = "test -w g-counter --node-count 3 --rate 100 --time-limit 20 --schedule @split.schedule";

    let output = run("split", command, WAITS_FOR_PEERS);
    assert!(output.starts_with("VALID But only "), "{output}");
    assert_contains(&output, &["4: valid so far; only ", "operations succeeded. For a verdict, run"]);

    let output = run("split", &format!("{command} --seeds 2"), WAITS_FOR_PEERS);
    assert_contains(&output, &["seed 0: VALID. But only "]);
}

#[test]
fn a_pass_on_a_sliver_without_faults_names_the_count_in_its_last_line() {
    // The node ignores any `read` after the second request of a client, which then waits for its timeout.
    let ignores = "    if body['type'] == 'read' and body['msg_id'] > 2: continue\n    kind, more =";
    let source = FLOOD.replace("    kind, more =", ignores);

    for command in ["challenge 3a", "test --node-count 1 --time-limit 20"] {
        let (status, output) = run_with_status("slow", command, &source);

        assert_eq!(status, ExitCode::SUCCESS, "{output}");
        assert_contains(output.lines().last().unwrap(), &["3a: passed ", " of about 200 operations succeeded)"]);
    }
}
