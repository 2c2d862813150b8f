//! The experiments give a learner's node figures, and never ignore an option.

use super::*;

#[test]
fn an_option_of_the_node_that_would_have_no_effect_is_refused() {
    for (command, refusal) in [
        ("experiment fanout -- --profile low-latency", "cannot take --profile"),
        ("experiment fanout -- -s relay", "cannot take --strategy"),
        ("experiment fanout -- --seed=1", "--seed after `--` would have no effect"),
        ("experiment coverage --rate 5", "has no --rate"),
        ("experiment coverage --bin sh", "`experiment fanout --bin`"),
        ("experiment coverage -- -f 3", "--fanout after `--` would have no effect"),
        ("coverage -- --feature-level 2", "only with the plain map"),
        ("coverage --interval-ms 50 -- --profile lan", "conflicts with"),
        ("sim -- --log debug", "--log after `--` would have no effect"),
    ] {
        let (status, output) = lab(command);

        assert_eq!(status, ExitCode::from(2), "{command}: {output}");
        assert!(output.contains(refusal) && !output.contains("--strategies"), "{command}: {output}");
    }
}

#[test]
fn coverage_honours_the_interval_of_the_node() {
    let table = |options: &str| {
        let (_, output) = lab(&format!("coverage --node-counts 20 --fanouts 1 --seeds 1 --results @interval{options}"));
        output.lines().find(|line| line.starts_with(" 20 ")).unwrap().to_owned()
    };

    assert_eq!(table(" -- --gossip-interval-ms 2000"), table(" --interval-ms 2000"));
    assert_ne!(table(" -- --gossip-interval-ms 2000"), table(""));
}

/// Pushes each new value once to `fanout` random peers, as the exercise says. `UNKNOWN` handles `topology`.
const PUSHES_ONCE: &str = r#"
import json, random, sys
seen, fanout = set(), 2
def send(dest, **body): print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
for message in map(json.loads, sys.stdin):
    me, body, more = message["dest"], message["body"], {}
    if body["type"] == "init": peers = [peer for peer in body["node_ids"] if peer != me]
    elif body["type"] == "configure": fanout = min(body["fanout"], len(peers))
    elif body["type"] == "read": more = {"messages": list(seen)}
    elif "message" not in body:
        UNKNOWN
        continue
    elif body["message"] not in seen:
        seen.add(body["message"])
        for peer in random.Random(f"{me} {body['message']}").sample(peers, fanout):
            send(peer, type="push", message=body["message"])
    if "msg_id" in body: send(message["src"], type=body["type"] + "_ok", in_reply_to=body["msg_id"], **more)
"#;

#[test]
#[ignore = "slow; the gate runs it"]
fn a_node_that_pushes_once_gets_the_share_that_each_fanout_delivers() {
    let source = PUSHES_ONCE.replace("UNKNOWN", "pass");

    let (status, output) = run_with_status("pushes", "experiment fanout --node-count 7 --rate 10", &source);

    // The columns are the setting, the messages per operation and the share.
    let delivered = |setting: &str| {
        let row = output.lines().find(|line| line.trim_start().starts_with(setting)).unwrap();
        row.split_whitespace().nth(2).unwrap().parse::<f64>().unwrap()
    };
    assert!(delivered("1/50") < delivered("2/50") && delivered("2/50") < 100.0, "{output}");
    assert_eq!(delivered("6/50"), 100.0, "a push to all six peers misses none");
    assert_eq!(status, ExitCode::from(1));
    assert!(
        !output.contains("invalid") && one_line(&output).contains("a value reaches 100 % of the nodes"),
        "{output}"
    );
    assert_contains(&result_file("pushes", "report.html"), &["Delivery against messages"]);
    let exercise = format!("K = 2, as fanout 2 every 200 ms, reaches {:.1} % of the nodes", delivered("2/200"));
    assert_contains(&one_line(&output), &[&exercise, "ignores `gossip_interval_ms`"]);
    assert!(!output.contains('≤') && !output.contains("take turns"), "{output}");
    assert_contains(&result_file("pushes", "2-200-calm/messages.tsv"), &["push"]);
}

#[test]
fn a_latency_that_only_reads_reveal_is_marked_as_a_bound() {
    let encodes = FLOOD
        .replace(r#"message=body["message"])"#, r#"text=f"<{body['message']}>")"#)
        .replace("elif kind !=", "elif kind == 'push': seen.append(int(body['text'][1:-1]))\n    elif kind !=");

    let output = run("encodes", "experiment fanout --node-count 2 --rate 10", &encodes);

    assert_contains(between(&output, "your node", "lossy"), &["≤"]);
    assert_contains(&output, &["includes the wait for a client's read"]);
}

#[test]
fn fanout_reports_a_node_that_crashes_once_and_keeps_its_log() {
    // Only the runs of the settings have their working directory in a folder with this name.
    let crashes_once = format!(
        "import os\nif 'your-node-calm' in os.getcwd():\n    try: os.mkdir('{}')\n    except FileExistsError: pass\n    \
         else: CRASH = True{}",
        path("crashed").display(),
        flood_with("elif kind == 'broadcast' and 'CRASH' in globals(): raise KeyError('once')")
    );

    let output = run("once", "experiment fanout --node-count 2 --rate 10", &crashes_once);

    assert_contains(between(&output, "your node", "Warning"), &["invalid"]);
    let logs = ["n0", "n1"].map(|node| result_file("once", &format!("your-node-calm/nodes/{node}.log")));
    assert_contains(&logs.concat(), &["KeyError: 'once'"]);
}

#[test]
fn the_runs_of_fanout_take_turns_if_the_nodes_need_the_users_directory() {
    let output = run(
        "turns",
        "experiment fanout --node-count 2 --rate 10",
        &format!("open('../{}/node.py'){FLOOD}", path("").file_name().unwrap().display()),
    );

    assert_contains(&output, &["take turns, because the nodes work only in this directory", "your node"]);
    assert!(!output.contains("invalid"), "{output}");
}

#[test]
fn a_node_without_a_handler_for_topology_gets_figures() {
    for unknown in ["pass", "raise KeyError", "send(message['src'], type='error', code=10, in_reply_to=body['msg_id'])"]
    {
        let output =
            run("plain", "experiment broadcast --node-count 4 --rate 2", &PUSHES_ONCE.replace("UNKNOWN", unknown));

        assert_contains(&output, &["does not answer `topology`", "messages per operation", "never reached"]);
    }
}

#[test]
fn fanout_has_a_row_for_the_profile_and_a_column_for_bytes() {
    let (_, output) = lab("experiment fanout --node-count 3 --rate 5 --results @profile");

    assert_contains(&output, &["\n low-latency ", "bytes/op", "`--profile low-latency`"]);
}

#[test]
fn coverage_is_an_experiment_with_the_same_answer_as_the_command() {
    let (status, experiment) = lab("experiment coverage --node-count 30 --results @coverage");
    let (_, command) = lab("coverage --node-counts 30 --seeds 10 --results @coverage");

    let answer = |output: &str| output.split_once("report.html").unwrap().1.to_owned();
    assert_eq!(status, ExitCode::SUCCESS, "{experiment}");
    assert_eq!(answer(&experiment), answer(&command));
    assert_contains(&one_line(&experiment), &["How many nodes", "Of 30 nodes, pushes alone reach", "% with K = 2"]);
    assert_contains(&result_file("coverage", "report.html"), &["Push alone: nodes reached", "<table"]);
}

/// A counter and a store. A node sends all of its state to its peers whenever a client changes it.
const SHARES_STATE: &str = r#"
import json, sys
totals, store, clock = {}, {}, 0
def send(dest, **body): print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
for message in map(json.loads, sys.stdin):
    me, body, more = message["dest"], message["body"], {}
    kind = body["type"]
    if kind == "init": peers = [peer for peer in body["node_ids"] if peer != me]
    elif kind == "add": totals[me] = totals.get(me, 0) + body["delta"]
    elif kind == "read": more = {"value": sum(totals.values())}
    elif kind == "bench_write": store[str(body["key"])] = body["value"]
    elif kind == "kv_read": more = {"value": store.get(str(body["key"]))}
    elif kind == "txn": more = {"txn": [["r", key, store.get(str(key))] for _, key, _ in body["txn"]]}
    elif kind == "state":
        for own, other in (totals, body["totals"]), (store, body["store"]):
            own |= {key: max(value, own.get(key, value)) for key, value in other.items()}
    if kind in ("add", "bench_write"): [send(peer, type="state", totals=totals, store=store) for peer in peers]
    if "msg_id" in body: send(message["src"], type=kind + "_ok", in_reply_to=body["msg_id"], **more)
"#;

#[test]
#[ignore = "slow; the gate runs it"]
fn the_diagrams_of_the_counter_and_the_store_open_at_the_slowest_write() {
    for (experiment, request) in [("counter", "add"), ("kv", "bench_write")] {
        let command = format!("experiment {experiment} --node-count 2 --rate 20 --latency 30");

        let output = run(experiment, &command, SHARES_STATE);

        let page = result_file(experiment, "report.html");
        let evidence = between(&page, r#""evidence":"#, "</script>");
        assert!(page.contains("The slowest write"), "{output}");
        assert_contains(
            evidence,
            &[&format!(r#""the slowest write","{request}"#), "first message after the write", "has caught up"],
        );
    }
}
