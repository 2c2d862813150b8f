//! With voters, the clients of every node and interface see one server.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::ctl::{ctl, ctl_with};
use crate::support::{Folder, Node, Signal, until};

/// Starts the primary `n1` and two followers. Only `n3` gets `options`.
fn start(options: &[&str]) -> [Node; 3] {
    let first = Node::with_redis("n1", &[]);
    let second = Node::with_redis("n2", &[&first.join("n1")]);
    let third = Node::with_redis("n3", &[&[&*first.join("n1")], options].concat());
    assert_eq!(second.json("/members")["redis_primary"], "n1");
    [first, second, third]
}

fn line(dest: &str, msg_id: u64, mut body: Value) -> String {
    body["msg_id"] = msg_id.into();
    format!("{}\n", json!({"src": "c1", "dest": dest, "body": body}))
}

/// The value of a header in the response to a `GET`.
fn header(node: &Node, path: &str, name: &str) -> Option<String> {
    let mut stream = node.connect();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(": ")?.to_owned()))
}

#[test]
fn a_client_that_changes_nodes_sees_its_writes_in_order() {
    let [first, second, third] = start(&[]);
    let without_redis = Node::start("n4", &[&first.join("n1")]);
    until("n4 is ready", || without_redis.is_ready());
    let nodes = [first, second, third, without_redis];

    for round in 0..100 {
        let node = |step: usize| &nodes[(round + step) % nodes.len()];
        let user = format!("user-{round}");

        assert_eq!(node(0).status("PUT", "/keys/session?field=user", &user), 200);
        assert_eq!(node(1).body("GET", "/keys/session?field=user", ""), user);
        assert_eq!(node(2).status("DELETE", "/keys/session", ""), 200);
        assert_eq!(node(3).status("GET", "/keys/session?field=user", ""), 404);

        let sum: Value = serde_json::from_str(&node(0).body("POST", "/keys/visits", "1")).unwrap();
        assert_eq!(sum["value"], round + 1);
    }
}

#[test]
fn a_follower_answers_every_kind_of_request_as_the_primary_does() {
    let [primary, _second, follower] = start(&[]);
    let large = "x".repeat(60_000);

    follower.answers(&[
        ("PUT", "/keys/large?ttl=1h", &large, 200, ""),
        ("PUT", "/keys/copied?members=3", "1", 200, r#""members":3"#),
        ("POST", "/keys/large", "1", 409, "not-a-number"),
        ("POST", "/counters/hits", "2", 200, r#""value":2"#),
        ("PUT", "/sets/tags/red", "", 200, ""),
        ("PUT", "/store/seven", "7", 200, "ts"),
        ("POST", "/counter", "5", 200, ""),
        ("PUT", "/keys/a?stale", "1", 400, "unknown parameter `stale`"),
        ("GET", "/keys/a?stale=perhaps", "", 400, "stale must be true or false"),
    ]);
    let paths = ["/keys/large", "/keys/none", "/keys?keys_only", "/counters", "/sets/tags", "/store/seven", "/counter"];
    for path in paths {
        assert_eq!(follower.ask("GET", path, ""), primary.ask("GET", path, ""), "{path}");
    }
    assert_eq!(follower.ask("HEAD", "/keys/large", ""), (200, String::new()));
    assert!(header(&follower, "/keys/large", "rumormill-remaining-ms").is_some());

    // This many members take the endpoint whose body is streamed.
    let members = (0..5_000).map(|member| format!("sadd crowd {member}"));
    primary.resp().pipeline(members);
    let backup = ctl(&follower, &["export"]);
    assert_eq!(primary.resp().ask("flushall"), "+OK");
    ctl_with(&follower, &["import"], &backup);
    primary.resp().expect(&[("scard crowd", ":5000"), ("strlen large", ":60000")]);
}

#[test]
fn the_tokens_and_limits_of_the_entry_node_apply() {
    let folder = Folder::new("entry-tokens");
    let [reader, writer] = ["r", "w"].map(|letter| letter.repeat(32));
    std::fs::write(folder.at("tokens"), format!("read {reader}\nwrite {writer}\n")).unwrap();
    let [primary, _second, entry] = start(&["--tokens-file", &folder.at("tokens"), "--max-line-bytes=100000"]);
    let put = |token: &str, body: &str| {
        entry.ask_with("PUT", "/keys/a", &format!("authorization: Bearer {token}\r\n"), body).0
    };

    assert_eq!(entry.status("GET", "/keys/a", ""), 401);
    assert_eq!(put(&reader, "1"), 403);
    assert_eq!(put(&writer, &"x".repeat(100_001)), 413);
    assert_eq!(primary.status("GET", "/keys/a", ""), 404);

    assert_eq!(put(&writer, "1"), 200);
    assert_eq!(primary.body("GET", "/keys/a", ""), "1");
}

#[test]
fn lines_for_data_run_on_the_primary_and_the_others_on_their_node() {
    let folder = Folder::new("forwarded-lines");
    let [primary, _second, follower] = start(&["--socket", &folder.at("socket")]);
    let requests = [
        line("n3", 1, json!({"type": "kv_write", "key": "a", "value": "new", "ttl": 600})),
        line("n3", 2, json!({"type": "echo", "echo": "here"})),
        line("n3", 3, json!({"type": "kv_read", "key": "a"})),
        line("n1", 4, json!({"type": "kv_delete", "key": "a"})),
        line("n3", 5, json!({"type": "kv_read", "key": "b"})),
    ]
    .concat();
    let summary = |reply: &str| {
        let reply: Value = serde_json::from_str(reply).unwrap();
        let body = &reply["body"];
        format!("{} {} {} {}", reply["src"], body["in_reply_to"], body["type"], body["value"]).replace('"', "")
    };
    // The line with another node's address gets no reply.
    let expected = |b| {
        [
            "n3 1 kv_write_ok null".into(),
            "n3 2 echo_ok null".into(),
            "n3 3 kv_read_ok new".into(),
            format!("n3 5 kv_read_ok {b}"),
        ]
    };

    assert_eq!(primary.resp().ask("set b first"), "+OK");
    let replies = follower.body("POST", "/lines", &requests);
    assert_eq!(Vec::from_iter(replies.lines().map(summary)), expected("first"));

    assert_eq!(primary.resp().ask("set b second"), "+OK");
    let mut socket = UnixStream::connect(folder.at("socket")).unwrap();
    socket.write_all(requests.as_bytes()).unwrap();
    socket.shutdown(Shutdown::Write).unwrap();
    let replies = BufReader::new(socket).lines().map(|reply| summary(&reply.unwrap()));
    assert_eq!(Vec::from_iter(replies), expected("second"));
}

#[test]
fn a_cut_off_node_serves_its_data_only_on_request_and_says_how_stale_it_is() {
    let [first, second, alone] = start(&[]);
    assert_eq!(alone.status("PUT", "/keys/session?members=3", "valid"), 200);
    until("n3 has been current", || alone.json("/ready")["stale_ms"].is_u64());

    first.signal(Signal::STOP);
    second.signal(Signal::STOP);
    until("n3 calls itself stale", || alone.json("/ready")["stale"] == true);

    let read = line("n3", 1, json!({"type": "kv_read", "key": "session"}));
    alone.answers(&[
        ("GET", "/keys/session", "", 503, "no-primary"),
        ("DELETE", "/keys/session", "", 503, "no-primary"),
        ("POST", "/lines", &read, 200, r#""code":11"#),
        ("GET", "/keys/session?stale", "", 200, "valid"),
        ("GET", "/keys?stale&keys_only", "", 200, "session"),
        ("GET", "/members", "", 200, "n1"),
        ("GET", "/metrics", "", 200, "rumormill_"),
        ("GET", "/usage", "", 200, "max_memory"),
    ]);
    let stale_ms: u64 = header(&alone, "/keys/session?stale", "rumormill-stale-ms").unwrap().parse().unwrap();
    assert!(stale_ms >= 5_000, "the node calls itself stale only after 5 s without a round: {stale_ms}");

    for command in [&["export"][..], &["get", "session"]] {
        assert!(!alone.ctl_output(command).status.success());
        let output = alone.ctl_output(&[command, &["--stale"]].concat());
        assert!(String::from_utf8_lossy(&output.stdout).contains("valid"));
        assert!(String::from_utf8_lossy(&output.stderr).contains("may be missing the writes of the last"));
    }
}

#[test]
fn a_primary_shows_no_write_that_is_only_on_its_own_disk() {
    let [primary, second, third] = start(&[]);
    let [mut writer, mut reader] = [primary.resp(), primary.resp()];
    assert_eq!(writer.ask("set state confirmed"), "+OK");
    assert_eq!(reader.ask("get state"), "confirmed");

    second.signal(Signal::STOP);
    third.signal(Signal::STOP);
    writer.send("set state unconfirmed\r\n");
    until("the write has run", || primary.body("GET", "/keys/state?stale", "") == "unconfirmed");

    assert_eq!(reader.ask("get state"), "closed");
    assert_eq!(primary.status("GET", "/keys/state", ""), 503);
}

#[test]
fn a_planned_stop_of_the_primary_fails_no_request_at_another_node() {
    let [primary, second, third] = start(&[]);
    let has_stopped = AtomicBool::new(false);
    let add_until_stopped = |node: &Node| {
        let mut additions = 0;
        while !has_stopped.load(Relaxed) {
            let (status, body) = node.ask("POST", "/keys/sum", "1");
            assert_eq!(status, 200, "{body}");
            additions += 1;
        }
        additions
    };

    let additions: u64 = thread::scope(|scope| {
        let clients = [&second, &third].map(|node| scope.spawn(|| add_until_stopped(node)));
        until("the clients run", || second.status("GET", "/keys/sum", "") == 200);
        assert!(primary.stop().success());
        has_stopped.store(true, Relaxed);
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    });

    assert_eq!(third.body("GET", "/keys/sum", ""), additions.to_string());
}

#[test]
fn a_paused_node_drops_the_commands_of_clients_that_have_given_up() {
    let [primary, _second, paused] = start(&[]);
    let mut connected = paused.resp();
    assert_eq!(connected.ask("ping"), "+PONG");
    let mut patient = paused.resp();

    paused.signal(Signal::STOP);
    for (mut client, key) in [(connected, "a"), (paused.resp(), "b")] {
        client.send(format!("set {key} old\r\n"));
    }
    patient.send("set c waited\r\n");
    assert_eq!(primary.resp().ask("mset a new b new"), "+OK");
    thread::sleep(Duration::from_millis(1_500));
    paused.signal(Signal::CONT);

    assert_eq!(patient.reply(), "+OK");
    // This outlasts the time in which the node takes a closed connection for an abandoned one.
    thread::sleep(Duration::from_millis(500));
    let mut half_closed = paused.resp();
    half_closed.send("mget a b c\r\n");
    half_closed.0.get_ref().shutdown(Shutdown::Write).unwrap();
    assert_eq!(half_closed.reply(), "[new new waited]");
}

#[test]
fn a_paused_primary_drops_the_commands_of_new_clients_that_have_given_up() {
    const KEYS: [&str; 3] = ["a", "b", "c"];
    let [primary, second, _third] = start(&[]);

    primary.signal(Signal::STOP);
    for key in KEYS {
        primary.resp().send(format!("set {key} old\r\n"));
    }
    thread::sleep(Duration::from_millis(1_500));
    primary.signal(Signal::CONT);

    // The primary has handled those clients by then.
    thread::sleep(Duration::from_millis(500));
    for key in KEYS {
        assert_eq!(second.status("GET", &format!("/keys/{key}"), ""), 404, "{key}");
    }
}
