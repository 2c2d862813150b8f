//! When a node fails, the first screen shows the cause.

use super::*;

const LOOP: &str = r#"
import json, os, sys, threading, time
me, lock = None, threading.Lock()
def send(dest, body, end="\n"):
    sys.stdout.write(json.dumps({"src": me, "dest": dest, "body": body}) + end)
    sys.stdout.flush()
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    if "in_reply_to" in body: continue
    me = body.get("node_id", me)
    answer = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    if body["type"] == "echo":
        answer["echo"] = body["echo"]
        MISTAKE
    send(message["src"], answer)
"#;

/// Raises an exception in a thread. The thread is joined, so its traceback is in the log before the node replies.
const RAISE: &str = "thread = threading.Thread(target=lambda: 1 / 0); thread.start(); thread.join()";

/// A Python node that runs this statement in its `echo` handler.
fn node_with(mistake: &str) -> String {
    LOOP.replace("MISTAKE", mistake)
}

fn first_screen(name: &str, source: &str) -> String {
    // A node counts as reading if it has read within half of the timeout, in real time. The lab watches it for at least
    // 0.3 s, so both results are certain.
    let timeout = if name == "slow" { 600.0 } else { 0.1 };
    run(name, &format!("test -w echo --node-count 1 --time-limit 1 --timeout {timeout}"), source)
}

#[test]
fn the_first_screen_names_the_cause() {
    let waits = "send('seq-kv', {'type': 'read', 'key': 'x', 'msg_id': 1}); stuck(); time.sleep(999)";
    let slow = "[send('lin-tso', {'type': 'ts', 'msg_id': 1}) for _ in range(20)]; stuck()\n        \
                while os.read(0, 1): time.sleep(0.1)";
    let no_flush = node_with("pass").replace("    sys.stdout.flush()\n", "");
    let no_newline = no_flush.replace("end=\"\\n\"", "end=\"\"");
    let rows = [
        ("dies", node_with("answer['x'] = body['y']"), "exited unexpectedly at"),
        ("error", node_with("answer['x'] = body['y']"), "KeyError: 'y' (node.py:"),
        ("thread", node_with(&format!("{RAISE}; continue")), "one of its threads failed: ZeroDivisionError"),
        ("lock", node_with("stuck(); lock.acquire(); lock.acquire()"), "wait for a lock"),
        ("waits", node_with(waits), "waits for the reply of seq-kv"),
        ("busy", node_with("stuck()\n        while True: pass"), "in an endless loop"),
        ("slow", node_with(slow), "still reading, but its input piles up"),
        ("flush", no_flush, "flush stdout after each line"),
        ("end", no_newline, "it prints no newline"),
    ];

    // The lab examines each node in real time, so the runs are parallel.
    std::thread::scope(|scope| {
        for (name, source, words) in rows {
            scope.spawn(move || {
                let output = first_screen(name, &source);

                assert!(output.starts_with("INVALID") || output.starts_with("NOT JUDGED"), "{name}: {output}");
                // The use of the CPU is measured in real time. The tests of `examine` cover each result.
                assert!(output.contains(words) || output.contains("gets almost no CPU time"), "{name}: {output}");
            });
        }
    });

    let string_id = node_with("pass").replace("body[\"msg_id\"]", "str(body[\"msg_id\"])");
    let output = first_screen("text", &string_id);
    assert!(output.contains("\"in_reply_to\" is a string"), "{output}");
}

#[test]
fn exception_in_a_thread_is_shown_under_every_verdict() {
    let rows = [
        ("VALID", "pass"),
        ("INVALID", "answer['echo'] = 'something else'"),
        ("NOT JUDGED", "answer = {'type': 'error', 'code': 13, 'in_reply_to': body['msg_id']}"),
    ];
    for (verdict, then) in rows {
        let output = first_screen(&verdict.replace(' ', "-"), &node_with(&format!("{RAISE}; {then}")));

        assert!(output.starts_with(verdict), "{output}");
        let (top, _) = output.split_once("echo · 1 node").unwrap();
        assert!(top.contains("n0 logged an exception: ZeroDivisionError: division by zero"), "{output}");
        assert!(output.contains("Stderr of n0: "), "{output}");
    }
}

#[test]
fn the_path_of_the_log_belongs_to_the_node_of_the_verdict() {
    let command = "test -w echo --node-count 2 --rate 20 --time-limit 2 --timeout 0.3";
    for (node, mistake) in [
        ("n0", "if me == 'n1': print(0, file=sys.stderr, flush=True); continue\n        RAISE; answer['x'] = 1"),
        ("n1", "RAISE\n        if me == 'n1': answer['echo'] = 'something else'"),
    ] {
        let output = run("two-logs", command, &node_with(&mistake.replace("RAISE", RAISE)));

        assert!(output.contains(&format!("Stderr of {node}: ")), "{output}");
    }
}
