//! The service's user interface: options, HTTP, the line protocol, `ctl` and shutdown.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::support::ctl::ctl;
use crate::support::{Folder, Node, Signal, TIMEOUT, binary, exists, kill, output, secret, until};

#[test]
fn invalid_options_are_reported_with_advice() {
    let folder = Folder::new("options");
    std::fs::write(folder.at("secret"), "short").unwrap();
    std::fs::write(folder.at("config"), "nme = 'n1'").unwrap();
    let secret_file = folder.at("secret");
    let config = folder.at("config");
    let cases: &[(&[&str], &[&str])] = &[
        (&["--name", "n1", "--join", "n2"], &["needs a secret", "new-secret"]),
        (&["--name", "n1", "--secret-file", "/nowhere"], &["/nowhere: No such file", "new-secret > /nowhere"]),
        (&["--name", "n1", "--secret-file", &secret_file], &["5 bytes", "at least 20", "new-secret"]),
        (&["--name", "n@1"], &["letters, digits"]),
        (&["--name", "n1", "--join", "http://10.0.0.1"], &["HOST or HOST:PORT"]),
        (&["--name", "n1", "--peer", "n2=x"], &["--key-file"]),
        (&["--name", "n1", "--fanout", "0"], &["1..=255"]),
        (&["--name", "n1", "--config", &config], &["unknown option nme"]),
        (&["--listen", "127.0.0.1:0"], &["needs a secret"]),
        (&["--expect-members", "3"], &["needs a secret"]),
        (&["--redis", "localhost:6379"], &["127.0.0.1:6379", "Unix socket"]),
        (&["--redis", "0,0.0.0.0:0"], &["0.0.0.0:0 is not a loopback address"]),
    ];

    for (args, parts) in cases {
        let done = output(args);
        let error = String::from_utf8(done.stderr).unwrap();
        assert!(done.status.code() == Some(2) && parts.iter().all(|part| error.contains(part)), "{args:?}: {error}");
    }

    // An address in use is not an invalid option, so it exits with 1.
    let node = Node::start("n1", &[]);
    let taken = node.http.to_string();
    let done = binary(&["--name", "n2", "--listen", "127.0.0.1:0", "--http", &taken])
        .env("RUMORMILL_SECRET", secret())
        .output()
        .unwrap();
    let error = String::from_utf8(done.stderr).unwrap();
    assert!(
        done.status.code() == Some(1) && error.contains(&format!("--http {taken}: Address already in use")),
        "{error}"
    );
}

#[test]
fn http_routes_use_the_error_messages_of_the_core() {
    let node = Node::start("n1", &["--max-text-bytes", "8"]);
    let cases = [
        ("POST", "/set", "42", 200, "{}"),
        ("POST", "/set", "\"hello\"", 200, "{}"),
        ("POST", "/set", "1.5", 400, "message must be a 64-bit integer or a string"),
        ("POST", "/set", "\"nine byte\"", 400, "message: a text may have at most 8 bytes"),
        ("POST", "/set", "1,\"type\":\"leave\"", 400, "the body must be one JSON value"),
        ("GET", "/set", "", 200, r#"{"values":[42,"hello"],"count":2}"#),
        ("GET", "/set?limit=1", "", 200, r#"{"values":[42],"count":2,"next":1}"#),
        ("GET", "/set?limit=x", "", 400, "limit must be from 0 to 100000"),
        ("POST", "/counter", "-5", 200, "{}"),
        ("GET", "/counter", "", 200, r#"{"value":-5}"#),
        ("GET", "/store", "", 200, r#"{"entries":[],"count":0}"#),
        ("GET", "/store?from=5368709119", "", 200, r#"{"entries":[],"count":0}"#),
        ("GET", "/store/lamp", "", 404, "Key not found"),
        ("PUT", "/store/lamp", "\"on\"", 200, "\"ts\":"),
        ("GET", "/store/lamp", "", 200, r#"{"key":"lamp","value":"on","ts":"#),
        ("PUT", "/store/7?integer", "1", 200, "\"ts\":"),
        ("GET", "/store/7?integer", "", 200, r#"{"key":7,"value":1,"#),
        ("GET", "/store/7", "", 404, "Key not found"),
        ("DELETE", "/store/lamp", "", 200, "\"ts\":"),
        ("GET", "/store/lamp", "", 404, "Key not found"),
        ("GET", "/store", "", 200, r#""count":1}"#),
        ("POST", "/leave", "", 503, "no other member remains to take over this node's data"),
        ("DELETE", "/members/n1", "", 400, "node_id must be the id of another node"),
        ("GET", "/nothing", "", 404, "no such endpoint"),
        ("PATCH", "/set", "", 405, "this endpoint does not support this method"),
    ];
    node.answers(&cases);
}

#[test]
fn changes_are_streamed_and_health_and_stats_are_served() {
    let node = Node::start("n1", &[]);
    let mut events = node.connect();
    write!(events, "GET /changes HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
    let mut events = BufReader::new(events).lines().map_while(Result::ok);
    assert!(events.next().unwrap().contains("200 OK"));
    // The headers end with an empty line.
    events.find(String::is_empty).unwrap();

    node.ask("POST", "/set", "7");
    node.ask("PUT", "/store/a", "1");

    let mut changes =
        events.filter_map(|line| line.strip_prefix("data: ").map(|data| serde_json::from_str::<Value>(data).unwrap()));
    assert_eq!(changes.next().unwrap(), json!({"change": "set", "value": 7, "by": "n1"}));
    assert_eq!(changes.next().unwrap(), json!({"change": "store", "key": "a", "value": 1, "by": "n1"}));

    assert_eq!(
        node.json("/health"),
        json!({"name": "n1", "status": "ok", "detail": "the node is a cluster by itself", "unreachable": []})
    );
    assert_eq!((node.metric("rumormill_healthy"), node.metric("rumormill_broadcasts_received_total")), (1, 1));
    assert_eq!(node.json("/stats")["broadcasts_received"], 1);
}

#[test]
fn lines_are_answered_in_order_over_http_and_the_socket() {
    let folder = Folder::new("lines");
    let socket = folder.at("socket");
    let node =
        Node::start("n1", &["--socket", &socket, "--data-dir", &folder.at("data"), "--max-line-bytes", "1000000"]);
    let request = |id: usize, body: &str| format!(r#"{{"src":"c1","dest":"n1","body":{{"msg_id":{id},{body}}}}}"#);
    // A write waits for the disk, and a read does not.
    let body = |id| match id % 2 {
        0 => format!(r#""type":"add","delta":{id}"#),
        _ => r#""type":"generate""#.to_owned(),
    };
    let lines: Vec<_> = (0..40).map(|id| request(id, &body(id))).collect();
    let check = |replies: &str| {
        let replies: Vec<Value> = replies.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        let ids: Vec<_> = replies.iter().map(|reply| reply["body"]["in_reply_to"].as_u64().unwrap()).collect();
        assert_eq!(ids, (0..40).collect::<Vec<_>>());
        assert!(replies.iter().all(|reply| reply["dest"] == "c1" && reply["src"] == "n1"));
    };

    check(&node.body("POST", "/lines", &lines.join("\n")));

    let mut client = UnixStream::connect(&socket).unwrap();
    client.write_all(format!("{}\n", lines.join("\n")).as_bytes()).unwrap();
    client.shutdown(std::net::Shutdown::Write).unwrap();
    let mut replies = String::new();
    client.read_to_string(&mut replies).unwrap();
    check(&replies);
    // Both rounds have added the even ids.
    assert_eq!(node.json("/counter")["value"], 2 * (0..40).step_by(2).sum::<i64>());

    // An overlong line only closes its connection.
    let mut client = UnixStream::connect(&socket).unwrap();
    let _ = client.write_all(&vec![b'x'; 2_000_000]);
    assert_eq!(client.read(&mut [0; 10]).unwrap_or(0), 0);

    assert!(exists(&socket));
    assert!(node.stop().success());
    assert!(!exists(&socket), "the socket should be removed on exit");
}

#[test]
fn client_input_cannot_split_a_log_line() {
    let folder = Folder::new("log");
    let socket = folder.at("socket");
    for form in ["text", "json"] {
        let args =
            ["--name", "n1", "--listen", "127.0.0.1:0", "--http", "off", "--socket", &socket, "--log-format", form];
        let node = binary(&args)
            .args(["--data-dir=off", "--expect-members=1"])
            .env("RUMORMILL_SECRET", secret())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        until("the socket is there", || UnixStream::connect(&socket).is_ok());

        let mut client = UnixStream::connect(&socket).unwrap();
        client.write_all("no request\r2026-01-01 ERROR forged \x1b[2J \u{85} \u{2028}\n".as_bytes()).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        client.read_to_end(&mut Vec::new()).unwrap();

        kill(&node, Signal::TERM);
        let log = String::from_utf8(node.wait_with_output().unwrap().stderr).unwrap();
        assert!(log.contains("line not answered") && !log.contains("forged"), "{log}");
        assert!(!log.contains(['\r', '\x1b', '\u{85}', '\u{2028}']), "{log:?}");
    }
}

#[test]
fn a_killed_node_keeps_every_acknowledged_value() {
    let folder = Folder::new("killed");
    let data = folder.at("data");
    let node = Node::start("n1", &["--data-dir", &data]);
    for value in 0..50 {
        assert_eq!(node.status("POST", "/set", &value.to_string()), 200);
    }

    node.crash();
    let node = Node::start("n1", &["--data-dir", &data]);

    assert_eq!(node.json("/set")["values"], json!((0..50).collect::<Vec<_>>()));
}

#[test]
fn ctl_queries_a_node_and_reports_errors() {
    let one = Node::start("n1", &[]);
    let two = Node::start("n2", &[]);
    let ctl = |args: &[&str]| {
        let done = one.ctl_output(args);
        let text = String::from_utf8(if done.status.success() { done.stdout } else { done.stderr }).unwrap();
        if done.status.success() { Ok(text) } else { Err(text) }
    };
    let join = format!("n2@{}", two.gossip);

    let cases: &[(&[&str], Result<&str, &str>)] = &[
        (&["add", "5"], Ok("ok\n")),
        (&["add", "--text", "5"], Ok("ok\n")),
        (&["set"], Ok("5\n5\n")),
        (&["--json", "set"], Ok("{\"values\":[5,\"5\"],\"count\":2}\n")),
        (&["put", "a/b ?", "on"], Ok("ok\n")),
        (&["get", "a/b ?"], Ok("on\n")),
        (&["delete", "a/b ?"], Ok("ok\n")),
        (&["get", "a/b ?"], Err("error: Key not found\n")),
        (&["counter", "-3"], Ok("ok\n")),
        (&["counter"], Ok("-3\n")),
        (&["health"], Ok("n1: the node is a cluster by itself\n")),
        (&["join", &join], Ok("ok\n")),
    ];
    for (args, expected) in cases {
        assert_eq!(ctl(args), expected.map(str::to_owned).map_err(str::to_owned), "{args:?}");
    }

    until("the node that was joined has the values", || two.json("/set")["count"] == 2);
    let members = ctl(&["members"]).unwrap();
    assert!(members.contains("n1") && members.contains("n2") && members.contains("holds the same"), "{members}");

    let done = output(&["ctl", "--node", "127.0.0.1:1", "set"]);
    let error = String::from_utf8(done.stderr).unwrap();
    assert!(error.contains("no node answers at 127.0.0.1:1") && error.contains("--node"), "{error}");
}

#[test]
fn ctl_stores_arguments_verbatim() {
    let node = Node::start("n1", &[]);
    let ctl = |args: &[&str]| ctl(&node, args);

    for word in ["01234", "+5", "-0", "-5", "9223372036854775808", "5"] {
        assert_eq!(ctl(&["put", "-7", word]), "ok\n", "{word}");
        assert_eq!(ctl(&["get", "-7"]), format!("{word}\n"));
    }

    // A program has written an integer key.
    assert_eq!(node.status("PUT", "/store/5?integer", r#""five""#), 200);
    for command in ["get", "delete"] {
        let output = ctl(&[command, "5"]);
        assert!(output.contains("--integer-key"), "{output}");
    }
    assert_eq!(ctl(&["get", "5", "--integer-key"]), "five\n");
    assert_eq!(ctl(&["delete", "5", "--integer-key"]), "ok\n");

    // Only the line protocol can write the empty key.
    node.ask("POST", "/lines", r#"{"src":"c","dest":"n1","body":{"type":"write","msg_id":1,"key":"","value":"none"}}"#);
    assert_eq!((ctl(&["get", ""]), ctl(&["delete", ""])), ("none\n".into(), "ok\n".into()));
    assert_eq!(node.json("/store")["count"], 1);

    assert!(ctl(&["remove", "nosuch"]).contains("nosuch was not a member"));
}

#[test]
fn pagination_resumes_correctly_after_deletions() {
    let node = Node::start("n1", &[]);
    for key in 0..10 {
        assert_eq!(node.status("PUT", &format!("/store/k{key}"), "1"), 200);
    }

    let mut seen = Vec::new();
    let mut from = Value::from(0);
    while !from.is_null() {
        let page = node.json(&format!("/store?from={from}&limit=3"));
        seen.extend(page["entries"].as_array().unwrap().iter().map(|entry| entry["key"].as_str().unwrap().to_owned()));
        from = page["next"].clone();
        // Keys of earlier pages are deleted, and new keys may reuse their slots.
        node.ask("DELETE", &format!("/store/{}", seen[0]), "");
    }

    assert_eq!(seen, (0..10).map(|key| format!("k{key}")).collect::<Vec<_>>());
    assert_eq!(node.json("/store?from=2&limit=1")["entries"][0]["key"], "k3", "a small `from` should be an offset");
}

#[test]
fn a_full_table_is_reported_and_the_node_keeps_running() {
    let folder = Folder::new("full");
    let node = Node::start("n1", &["--max-values", "1", "--data-dir", &folder.at("data")]);
    assert_eq!(node.status("POST", "/set", "1"), 200);
    assert_eq!(node.status("POST", "/set", "2"), 507);

    let mode = fs::metadata(folder.at("data")).unwrap().permissions().mode();
    assert_eq!(mode & 0o077, 0, "other users should have no access to the data");

    // The signal that exceeding `ulimit -f` raises.
    node.signal(Signal::XFSZ);
    node.signal(Signal::HUP);
    assert_eq!(node.status("PUT", "/keys/a", "1"), 200);
}

#[test]
#[ignore = "needs bash; the gate runs it"]
fn bash_completes_commands_and_their_options() {
    let script = String::from_utf8(output(&["completion", "bash"]).stdout).unwrap();
    for (words, last, expected) in
        [("ctl wa", 2, "watch"), ("ctl keys --keys", 3, "--keys-only"), ("--data", 1, "--data-dir")]
    {
        let word = words.rsplit(' ').next().unwrap();
        let ask = format!(
            "{script}\nCOMP_WORDS=(rumormill-net {words}); COMP_CWORD={last}; _rumormill-net rumormill-net {word} x; echo ${{COMPREPLY[@]}}"
        );
        let done = Command::new("bash").args(["-c", &ask]).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&done.stdout).trim(), expected, "{words}");
    }

    assert!(!output(&["completion", "tcsh"]).status.success());
}

#[test]
fn a_socket_does_not_replace_a_file() {
    let folder = Folder::new("socket");
    std::fs::write(folder.at("precious"), "data").unwrap();

    let more = ["--name", "n1", "--listen", "127.0.0.1:0", "--http", "off", "--socket", &folder.at("precious")];
    let done = binary(&more).env("RUMORMILL_SECRET", secret()).output().unwrap();

    assert!(!done.status.success() && String::from_utf8_lossy(&done.stderr).contains("not a socket"));
    assert_eq!(std::fs::read(folder.at("precious")).unwrap(), b"data");
}

#[test]
fn a_join_reports_a_cluster_merge() {
    let one = Node::start("n1", &[]);
    let three = Node::start("n3", &[]);
    let two = Node::start("n2", &[&one.join("n1")]);
    let four = Node::start("n4", &[&three.join("n3")]);
    until("there are two clusters", || [&two, &four].iter().all(|node| node.json("/health")["status"] == "ok"));

    let done = one.ctl_output(&["join", &format!("n3@{}", three.gossip)]);

    let text = String::from_utf8(done.stdout).unwrap();
    assert_eq!(text, "ok: merging this cluster of 2 members with one of 2\n");
    until("they are one", || four.json("/members")["members"].as_object().is_some_and(|members| members.len() == 4));
}

#[test]
fn a_replaced_process_rejects_writes_with_a_reason() {
    let one = Node::start("n1", &[]);
    let older = Node::start("n2", &[&one.join("n1")]);
    // A process that has never been connected counts as the newer one, whatever its clock says.
    until("the older one has joined", || older.is_ready());

    let _younger = Node::start("n2", &[&one.join("n1")]);
    until("the older one knows", || older.json("/health")["status"] == "replaced");

    let (status, text) = older.ask("POST", "/set", "1");
    assert!(status == 503 && text.contains("has its place in the cluster"), "{status} {text}");
    assert_eq!((older.status("GET", "/ready", ""), older.status("GET", "/live", "")), (503, 200));
}

#[test]
fn a_draining_node_serves_but_reports_not_ready() {
    let one = Node::start("n1", &[]);
    let mut two = Node::start("n2", &[&one.join("n1"), "--drain-seconds", "3600"]);
    until("both are ready", || [&one, &two].into_iter().all(Node::is_ready));

    two.signal(Signal::TERM);
    until("it is not ready", || two.status("GET", "/ready", "") == 503);
    assert_eq!(two.status("GET", "/live", ""), 200);
    assert_eq!(two.status("POST", "/set", "7"), 200, "a draining node should still serve requests");

    // A second signal skips the drain.
    two.signal(Signal::TERM);
    assert!(two.process.wait().unwrap().success());
    assert_eq!(one.json("/set")["values"], json!([7]), "n2 should have handed over its write");
}

#[test]
fn a_node_is_ready_once_the_expected_members_connect() {
    let one = Node::start("n1", &["--expect-members", "2"]);
    until("it waits", || one.json("/ready")["detail"].as_str().is_some_and(|why| why.contains("--expect-members")));
    let done = one.ctl_output(&["ready"]);
    assert!(!done.status.success());

    let two = Node::start("n2", &[&one.join("n1")]);
    for node in [&one, &two] {
        assert!(node.ctl_output(&["ready", "--wait", "60"]).status.success());
    }

    let left = two.ctl_output(&["leave", "--wait", "60"]);
    assert_eq!(String::from_utf8(left.stdout).unwrap(), "ok: the node has left, and can be stopped\n");
    assert_eq!(one.json("/members")["members"].as_object().unwrap().len(), 1);
}

#[test]
fn a_node_with_smaller_tables_is_unready_if_it_misses_entries() {
    let one = Node::start("n1", &[]);
    let two = Node::start("n2", &["--max-keys", "10", &one.join("n1")]);
    until("both are members", || two.is_ready());

    for key in 0..40 {
        assert_eq!(one.status("PUT", &format!("/keys/{key}"), "x"), 200);
    }

    until("it reports missing entries", || two.body("GET", "/ready", "").contains("this node is missing entries"));
    assert_eq!((two.status("GET", "/live", ""), one.status("GET", "/ready", "")), (200, 200));
}

#[test]
fn with_listed_keys_only_listed_nodes_are_members() {
    let folder = Folder::new("keys");
    let mut keys = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let secret = output(&["new-secret"]).stdout;
        std::fs::write(folder.at(name), secret).unwrap();
        let key = String::from_utf8(output(&["public-key", &folder.at(name)]).stdout).unwrap();
        keys.push(format!("--peer={name}={}", key.trim()));
    }

    // n1 lists only n2, and both others list n1.
    let one = Node::start("n1", &["--key-file", &folder.at("n1"), &keys[1]]);
    let two = Node::start("n2", &["--key-file", &folder.at("n2"), &keys[0], &one.join("n1")]);
    let three = Node::start("n3", &["--key-file", &folder.at("n3"), &keys[0], &one.join("n1")]);

    until("the listed node joins", || two.json("/health")["status"] == "ok");
    until("the other one is refused", || one.metric("rumormill_links_refused_total{kind=\"stranger\"}") > 0);
    let health = three.json("/health");
    assert_eq!(health["status"], "joining", "{health}");
    assert_eq!(one.json("/members")["members"].as_object().unwrap().len(), 2);
}

#[test]
fn systemd_is_notified_of_readiness_liveness_and_shutdown() {
    let folder = Folder::new("notify");
    let socket = std::os::unix::net::UnixDatagram::bind(folder.at("socket")).unwrap();
    socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    let await_notice = |what: &str| {
        let mut text = [0; 100];
        loop {
            let len = socket.recv(&mut text).expect("systemd is notified");
            if str::from_utf8(&text[..len]).unwrap().lines().any(|line| line == what) {
                return;
            }
        }
    };

    let mut process = binary(&["--name=n1", "--listen=127.0.0.1:0", "--http=127.0.0.1:0", "--data-dir=off"])
        .env("RUMORMILL_SECRET", secret())
        .env("NOTIFY_SOCKET", folder.at("socket"))
        .env("WATCHDOG_USEC", "300000")
        .spawn()
        .unwrap();
    await_notice("READY=1");
    await_notice("WATCHDOG=1");
    await_notice("WATCHDOG=1");

    kill(&process, Signal::TERM);
    await_notice("STOPPING=1");
    assert!(process.wait().unwrap().success());
}
