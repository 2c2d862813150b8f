//! The lab helps with a node that is not finished.

use serde_json::Value;

use super::*;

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
    let command = "test -w g-counter --node-count 3 --rate 200 --time-limit 1 --latency 5 --recovery 4.1";
    let source = &source_of("lost_update.py");

    let output = run("lost-update", command, source);

    assert_contains(
        &output,
        &["a read and then a write loses updates", r#""total" in seq-kv"#, "[Maelstrom checks this]"],
    );

    // The evidence has both updates.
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
        let (status, output) = lab(&format!("sim -w {workload} --node-count=1 --rate=200 --results @mix"));
        assert_eq!(status, ExitCode::SUCCESS, "{output}");
        let ops: Vec<Value> = result_file("mix", "history.jsonl").lines().map(|op| op.parse().unwrap()).collect();
        ops.into_iter().filter(|op| op["phase"] == "main")
    };
    let assert_third = |hits: Vec<bool>| {
        let percent = 100 * hits.iter().filter(|hit| **hit).count() / hits.len();
        assert!((29..37).contains(&percent), "{percent}");
    };

    // A third of a counter's operations are writes.
    assert_third(history("g-counter").map(|op| op["f"] != "read").collect());

    // Keys are so skewed that a third of the steps have the key of the previous one.
    let micros = history("txn-rw-register").flat_map(|op| op["value"].as_array().unwrap().clone());
    let keys: Vec<_> = micros.map(|micro| micro["read"][0].as_u64().or(micro["write"][0].as_u64())).collect();
    assert_third(keys.array_windows().map(|[earlier, later]| earlier == later).collect());
}

#[test]
fn a_lossy_node_gets_its_figures() {
    let source = flood_with("elif kind == 'gossip_stats': more = dict(messages_per_op=0.5, unique_messages=0)");

    let output = run("lossy", "experiment broadcast --node-count 3 --rate 10", &source);

    assert_contains(
        &output,
        &["No: ", "never reached", "messages per operation", "measurement in messages_per_op, unique_messages"],
    );
    assert_contains(&result_file("lossy", "report.html"), &["never reached", "<table", "\tdropped by a partition\t"]);
}

#[test]
fn the_terminal_shows_the_very_replies_that_a_finding_names() {
    // The ids are 1, 2, 2, 4 and so on.
    let source = flood_with("elif kind == 'generate': seen.append(0); more = {'id': len(seen) - (len(seen) == 3)}");
    let command = "test -w unique-ids --node-count 1 --concurrency 4 --rate 1000 --time-limit 1";

    let output = run("twice", command, &source);

    assert_eq!(output.matches("generate_ok 2 ").count(), 2, "{output}");
    assert_eq!(output.matches("generate_ok ").count(), 2, "{output}");
}
