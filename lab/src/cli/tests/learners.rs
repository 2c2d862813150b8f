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

/// Returns the first screen for a Python node with this mistake in its `echo` handler.
fn first_screen(name: &str, mistake: &str, change: impl Fn(String) -> String) -> String {
    // A node counts as reading if it has read within half of the timeout, in real time. The lab watches it for at least
    // 0.3 s, so both results are certain.
    let timeout = if name == "slow" { 600.0 } else { 0.1 };
    run(
        name,
        &format!("test -w echo --node-count 1 --time-limit 1 --timeout {timeout}"),
        &change(LOOP.replace("MISTAKE", mistake)),
    )
}

#[test]
fn the_first_screen_names_the_cause() {
    let same = |text: String| text;
    let no_flush = |text: String| text.replace("    sys.stdout.flush()\n", "");
    let no_end = |text: String| no_flush(text).replace("end=\"\\n\"", "end=\"\"");
    let number = |text: String| text.replace("body[\"msg_id\"]", "str(body[\"msg_id\"])");
    let slow = "[send('lin-tso', {'type': 'ts', 'msg_id': 1}) for _ in range(20)]; stuck()\n        \
                while os.read(0, 1): time.sleep(0.1)";
    type Change<'a> = &'a (dyn Fn(String) -> String + Sync);
    let rows: [(&str, &str, Change<'_>, &str); 9] = [
        ("dies", "answer['x'] = body['y']", &same, "exited unexpectedly at"),
        ("error", "answer['x'] = body['y']", &same, "KeyError: 'y' (node.py:"),
        (
            "thread",
            "thread = threading.Thread(target=lambda: 1 / 0); thread.start(); thread.join(); continue",
            &same,
            "one of its threads failed: ZeroDivisionError",
        ),
        ("lock", "stuck(); lock.acquire(); lock.acquire()", &same, "wait for a lock"),
        (
            "waits",
            "send('seq-kv', {'type': 'read', 'key': 'x', 'msg_id': 1}); stuck(); time.sleep(999)",
            &same,
            "waits for the reply of seq-kv",
        ),
        ("busy", "stuck()\n        while True: pass", &same, "in an endless loop"),
        ("slow", slow, &same, "still reading, but its input piles up"),
        ("flush", "pass", &no_flush, "flush stdout after each line"),
        ("end", "pass", &no_end, "it prints no newline"),
    ];
    std::thread::scope(|scope| {
        for (name, mistake, change, words) in rows {
            scope.spawn(move || {
                let output = first_screen(name, mistake, change);
                assert!(output.starts_with("INVALID") || output.starts_with("NOT JUDGED"), "{name}: {output}");
                // The use of the CPU is measured in real time. The tests of `examine` cover each result.
                assert!(output.contains(words) || output.contains("gets almost no CPU time"), "{name}: {output}");
            });
        }
    });
    let output = first_screen("text", "pass", number);
    assert!(output.contains("\"in_reply_to\" is a string"), "{output}");
}

#[test]
fn exception_in_a_thread_is_shown_under_every_verdict() {
    // The thread is joined, so its traceback is in the log before the node replies.
    let raise = "thread = threading.Thread(target=lambda: 1 / 0); thread.start(); thread.join()";
    let rows = [
        ("VALID", "pass"),
        ("INVALID", "answer['echo'] = 'something else'"),
        ("NOT JUDGED", "answer = {'type': 'error', 'code': 13, 'in_reply_to': body['msg_id']}"),
    ];
    for (verdict, then) in rows {
        let output = first_screen(&verdict.replace(' ', "-"), &format!("{raise}; {then}"), |text| text);
        assert!(output.starts_with(verdict), "{output}");
        let (top, _) = output.split_once("echo · 1 node").unwrap();
        assert!(top.contains("n0 logged an exception: ZeroDivisionError: division by zero"), "{output}");
        assert!(output.contains("Stderr of n0: "), "{output}");
    }
}

#[test]
fn the_path_of_the_log_belongs_to_the_node_of_the_verdict() {
    let raise = "thread = threading.Thread(target=lambda: 1 / 0); thread.start(); thread.join()";
    let command = "test -w echo --node-count 2 --rate 20 --time-limit 2 --timeout 0.3";
    for (node, mistake) in [
        ("n0", "if me == 'n1': print(0, file=sys.stderr, flush=True); continue\n        RAISE; answer['x'] = 1"),
        ("n1", "RAISE\n        if me == 'n1': answer['echo'] = 'something else'"),
    ] {
        let output = run("two-logs", command, &LOOP.replace("MISTAKE", &mistake.replace("RAISE", raise)));
        assert!(output.contains(&format!("Stderr of {node}: ")), "{output}");
    }
}
