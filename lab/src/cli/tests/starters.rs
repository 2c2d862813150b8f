//! A node that is built from an exercise's starter gets a remedy for what the exercise does not mention.

use super::*;

/// The ways in which a node treats a request that it does not know.
const UNKNOWN: [&str; 3] = [
    "continue",
    "raise KeyError(kind)",
    "send(message['src'], type='error', code=10, text='unknown', in_reply_to=body['msg_id']); continue",
];

/// A node with further branches in its handler.
fn with_branches(branches: &str) -> String {
    FLOOD.replace("elif kind ==", &format!("{branches}\n    elif kind =="))
}

#[test]
fn a_node_without_topology_is_shown_the_request_and_the_reply() {
    for reaction in UNKNOWN {
        let source = with_branches(&format!("elif kind == 'topology': {reaction}"));
        for command in ["challenge 3b", "test --node-count 2 --time-limit 1"] {
            let output = run("topology", command, &source);
            assert_contains(&output, &[r#"{"type":"topology","#, r#"{"type":"topology_ok","in_reply_to":1}"#]);
            assert_contains(&output, &["Maelstrom would report a crash", "may ignore these neighbours."]);
        }
    }
}

#[test]
fn the_lines_of_several_runs_end_with_whole_sentences() {
    let source = with_branches(&format!("elif kind == 'topology': {}", UNKNOWN[2]));
    let output = run("topology", "test --node-count 1 --time-limit 0.1 --seeds 2", &source);
    assert!(output.contains("3a: not passed: n0 did not answer `topology`") && !output.contains('…'), "{output}");
}

#[test]
fn an_error_from_a_handler_gets_no_advice_on_the_reply() {
    let fails = "send(message['src'], type='error', code=13, text='no disk', in_reply_to=body['msg_id']); continue";
    for (request, command, error) in [
        ("topology", "challenge 3a", "n0 rejected `topology` with error 13: no disk."),
        ("write_ok", "challenge 3a", "n0 rejected `init` with error 13: no disk."),
        ("read", "challenge 3a", "error 13: no disk"),
        ("bench_write", "experiment kv --node-count 2", r#"n0 rejected bench_write: "no disk""#),
    ] {
        // The node answers `init` when it receives `write_ok`.
        let restore = "message, body = (init, init['body']) if kind == 'write_ok' else (message, body)";
        let branch = format!("if kind == '{request}': {restore}; {fails}\n    if kind == \"write_ok\"");
        let output = run("error", command, &FLOOD.replace("if kind == \"write_ok\"", &branch));

        assert_contains(&output, &[error]);
        for advice in ["The reply needs", "answers with", "Answer {", "Reply:", "instead of", "expected ", "in time"] {
            assert!(!output.contains(advice), "{request}, {advice}: {output}");
        }
    }
}

#[test]
fn an_error_10_from_a_service_is_not_taken_for_a_missing_handler() {
    let asks = "elif kind == 'read': waiting = message; send('seq-kv', type='get', msg_id=2); continue";
    let passes_on =
        "elif kind == 'error': send(waiting['src'], **{**body, 'in_reply_to': waiting['body']['msg_id']}); continue";

    let output = run("relayed", "challenge 3a", &with_branches(&format!("{asks}\n    {passes_on}")));

    assert_contains(&output, &["No `read` succeeded: error 10", "→ seq-kv get"]);
    assert!(!output.contains("`in_reply_to`"), "{output}");
}

#[test]
fn a_later_crash_is_not_blamed_on_topology() {
    let output = run("crash", "challenge 3a", &with_branches("elif kind == 'read': 1 / 0"));
    assert!(output.contains("ZeroDivisionError") && !output.contains("`topology`"), "{output}");
}

#[test]
fn a_node_without_kv_read_is_shown_the_request_and_the_reply() {
    for reaction in UNKNOWN {
        let source =
            with_branches(&format!("elif kind == 'bench_write': pass\n    elif kind == 'kv_read': {reaction}"));
        let request = r#"Request: {"type":"kv_read","msg_id":1,"key":"0"}"#;
        let reply = r#"Reply: {"type":"kv_read_ok","in_reply_to":1,"value":"0"}"#;

        assert_contains(&run("kv", "experiment kv --node-count 2", &source), &[request, reply, r#""code":20"#]);
    }

    let source =
        with_branches(&format!("elif kind == 'write': more = dict(ts=1)\n    elif kind == 'kv_read': {}", UNKNOWN[2]));
    let output = run("kv", "test -w kv --node-count 1 --time-limit 1", &source);
    assert_contains(&output, &["→ n0 kv_read", "`kv_read_ok`, `key`, `value`, `ts` and `in_reply_to`."]);
}

#[test]
fn two_messages_on_one_line_get_the_advice_to_lock() {
    let source = FLOOD.replace("body}), flush", "body}), end='' if body['type'] == 'push' else '\\n', flush");
    for command in ["challenge 3b", "experiment broadcast --node-count 2 --rate 1"] {
        assert_contains(&run("joined", command, &source), &["two messages are on one line", "under one lock."]);
    }
}

#[test]
fn a_counter_that_gossips_from_the_start_is_told_how_to_wait() {
    let source = with_branches("elif kind == 'read': more = dict(value=0)\n    elif kind == 'hello': continue");
    let source = source.replace(r#"send("seq-kv""#, r#"send(peers[0], type="hello"); send("seq-kv""#);

    let output = run("early", "test -w g-counter --node-count 2 --write-share 0 --time-limit 1", &source);

    assert_contains(&output, &["n0 started to gossip directly after `init`. That is valid", "another message."]);
}
