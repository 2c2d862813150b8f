//! Mistakes of published solutions get their cause, and nodes that only look alike do not.

use super::*;

/// A correct counter. Each node writes its own sum to a store, and a read asks for all sums in parallel.
const SUMS_IN_STORE: &str = r#"
import json, sys
WRITE_TO, READ_FROM = "lin-kv", "lin-kv"
mine, count, waiting = 0, 0, {}
def send(dest, **body): print(json.dumps({"src": me, "dest": dest, "body": body}), flush=True)
def rpc(dest, then, **body):
    global count
    count += 1
    waiting[count] = then
    send(dest, msg_id=count, **body)
def handle(src, body):
    global mine, nodes
    parts = []
    def reply(**fields): send(src, type=body["type"] + "_ok", in_reply_to=body["msg_id"], **fields)
    def collect(part):
        parts.append(part.get("value", 0))
        if len(parts) == len(nodes): reply(value=sum(parts))
    if "in_reply_to" in body: waiting.pop(body["in_reply_to"])(body)
    elif body["type"] == "init": nodes = body["node_ids"]; reply()
    elif body["type"] == "add":
        mine += body["delta"]
        rpc(WRITE_TO, lambda _: reply(), type="write", key=me, value=mine)
    else: [rpc(READ_FROM, collect, type="read", key=node) for node in nodes]
buffer = []
for message in map(json.loads, sys.stdin):
    me = message["dest"]
    buffer.append((message["src"], message["body"]))
    if HOLDS: continue
    while buffer: handle(*buffer.pop(0))
"#;

/// As after one read that has taken two lines, the last reply of a store stays in the buffer until the next input.
const HOLDS_SOME_REPLIES: &str = "message['body'].get('in_reply_to') == count in range(20, 24)";

const COUNTER: &str = "test -w g-counter --node-count 3 --time-limit 12 --latency 1";

#[test]
fn a_line_that_waits_in_the_input_buffer_is_named() {
    let source = SUMS_IN_STORE.replace("HOLDS", HOLDS_SOME_REPLIES);

    let output = run("held", COUNTER, &source);

    assert_contains(&output, &["Likely cause: a line waits in the node's input buffer", "the next input"]);
}

#[test]
fn a_late_reply_is_not_blamed_on_the_buffer_if_the_node_may_have_waited() {
    // The node asks a peer that never answers, and gives up at the next request.
    let asks = format!("{HOLDS_SOME_REPLIES} and not send('n0', type='ping', msg_id=0)");
    let waits = SUMS_IN_STORE
        .replace("HOLDS", &asks)
        .replace("    buffer.append", "    if message['body']['type'] == 'ping': continue\n    buffer.append");
    // Every read is late, as with a sleep.
    let always = SUMS_IN_STORE.replace("HOLDS", "message['body'].get('in_reply_to') == count and is_read").replace(
        "    buffer.append",
        "    if message['src'][0] == 'c': is_read = message['body']['type'] == 'read'\n    buffer.append",
    );

    // The late reply is an error, as after a timeout in the node.
    let gives_up = SUMS_IN_STORE.replace("HOLDS", HOLDS_SOME_REPLIES).replace(
        "    def reply(**fields): ",
        "    def reply(**fields):
        if buffer: return send(src, type='error', code=0, in_reply_to=body['msg_id'])
        ",
    );

    for source in [waits, always, gives_up] {
        let output = run("waits", COUNTER, &source);

        assert!(output.contains("a client that had timed out") && !output.contains("input buffer"), "{output}");
    }
}

#[test]
fn a_key_that_is_read_from_another_store_is_named() {
    let cause = "to seq-kv, but read it from lin-kv";
    let split = SUMS_IN_STORE.replace("HOLDS", "False").replace(r#"= "lin-kv","#, r#"= "seq-kv","#);
    assert_contains(&run("split", COUNTER, &split), &["Likely cause: the nodes write", cause, "another store"]);

    // A node that passes on the store's error, and a log.
    let fails = split.replace(
        "        parts.append",
        "        if 'code' in part: return len(parts) or parts.append(send(src, **{**part, 'in_reply_to': body['msg_id']}))
        parts.append",
    );
    assert_contains(&run("split", COUNTER, &fails), &["No `read` succeeded", cause]);
    let log = source_of("mistakes.py").replace(r#""lin-kv", {"type": "write""#, r#""seq-kv", {"type": "write""#);
    assert_contains(&run("no_cas", "test -w kafka --node-count 1 --rate 50 --time-limit 1", &log), &[cause]);
}

#[test]
fn a_copy_in_another_store_is_not_blamed() {
    let copies = "        rpc('seq-kv', lambda _: 0, type='write', key=me, value=mine)\n        rpc(WRITE_TO";
    let source = SUMS_IN_STORE.replace("HOLDS", "False").replace("        rpc(WRITE_TO", copies);

    let output = run("copy", COUNTER, &source.replace("sum(parts)", "max(parts)"));

    assert!(output.starts_with("INVALID") && !output.contains("separate stores"), "{output}");
}

#[test]
fn a_total_that_is_sent_only_once_is_named() {
    let handlers = "elif kind == 'add': totals[me] = totals.get(me, 0) + body['delta']; \
                        [send(peer, type='total', total=totals[me]) for peer in peers]
    elif kind == 'total': totals[message['src']] = body['total']";
    let source = flood_with(handlers)
        .replace("seen = []", "totals = {}")
        .replace(r#"{"messages": seen or None}"#, "dict(value=sum(totals.values()))");
    // The totals after the heal make up for the first partition, but nothing follows the second.
    fs::write(path("twice.schedule"), "0 partition one n0\n4 heal\n8 partition one n0").unwrap();

    let output = run("once", &format!("{COUNTER} --recovery 30 --schedule @twice.schedule"), &source);

    assert_contains(&output, &["dropped by a partition", "Likely cause: n", "dropped, and never resent"]);
}

#[test]
fn a_logged_error_does_not_replace_the_advice_about_topology() {
    let logs = r"print('ERROR main loop stopped', file=sys.stderr); sys.exit(1)";
    let source = flood_with(&format!("elif kind == 'topology': {logs}"));

    let output = run("no-topology", "challenge 3a", &source);

    assert_contains(&output, &["Likely cause: `topology` got no valid reply", "logged an error, and then exited"]);
}

#[test]
fn an_exit_is_explained_by_the_error_before_the_routine_lines() {
    let logs = r"print('ERROR no handler' + '\nINFO stopping' * 20, file=sys.stderr); sys.exit(1)";

    let output = run("exits", "challenge 3a", &flood_with(&format!("elif kind == 'broadcast': {logs}")));

    let cause = "Likely cause: n0 logged an error, and then exited: ERROR no handler";
    assert_contains(&output, &["n0 logs ERROR no handler", cause]);

    let case = r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
        {"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1}}"#;
    fs::write(path("page.txt"), case).unwrap();
    fs::write(path("exits.py"), format!("import sys; {logs}")).unwrap();
    assert_contains(&lab("check @page.txt --bin @python3 -- -IS @exits.py").1, &["stderr: ERROR no handler"]);
}
