//! Named counters, named sets and expiring keys, through the HTTP API.

use std::io::Read as _;
use std::net::TcpListener;
use std::thread;
use std::time::Instant;

use serde_json::json;

use crate::support::ctl::{ctl, ctl_with};
use crate::support::events::watch;
use crate::support::{Node, output, until};

#[test]
fn two_nodes_share_a_named_counter_and_a_set() {
    let one = Node::start("n1", &[]);
    let other = Node::start("n2", &[&one.join("n1")]);
    until("the second node has joined", || other.is_ready());

    for (path, delta, value) in
        [("jobs/a", "5", 5), ("jobs/a", " -7\n", -2), ("jobs%2Fa", "1", -1), ("%F0%9F%90%91", "0", 0)]
    {
        let (status, answer) = one.ask("POST", &format!("/counters/{path}"), delta);
        assert_eq!((status, &*answer), (200, &*format!("{{\"value\":{value}}}\n")), "{path}");
    }

    for path in ["/sets/a%2Fb/1", "/sets/a%2Fb/x%2Fy", "/sets/other/1"] {
        assert_eq!(one.ask("PUT", &format!("{path}?members=2"), ""), (200, "{\"members\":2}\n".into()), "{path}");
    }
    // Another node adds the same element, which counts once.
    assert_eq!(other.status("PUT", "/sets/other/1", ""), 200);
    until("the counter is there", || other.ask("GET", "/counters/jobs/a", "") == (200, "-1".into()));

    // One node's own sum must fit 64 bits, but the total of two nodes need not.
    other.ask("POST", "/counters/jobs/a", "9223372036854775807");

    other.answers(&[("POST", "/counters/jobs/a", "1", 400, "would overflow")]);
    one.ask("POST", "/counters/jobs/a", "3");
    until("the sum is beyond 64 bits", || other.body("GET", "/counters/jobs/a", "") == "9223372036854775809");
    other.answers(&[
        ("GET", "/counters", "", 200, r#"{"entries":[{"counter":"jobs/a","value":"9223372036854775809"},"#),
        ("GET", "/counters?prefix=%F0%9F%90%91", "", 200, r#"{"entries":[{"counter":"🐑","value":0}],"count":1}"#),
        ("GET", "/sets", "", 200, r#"{"entries":[{"set":"a/b","count":2},{"set":"other","count":1}],"count":2}"#),
        ("GET", "/sets/a%2Fb", "", 200, r#"{"entries":[{"value":"1"},{"value":"x/y"}],"count":2}"#),
        ("GET", "/sets/a%2Fb?prefix=x", "", 200, r#"{"entries":[{"value":"x/y"}],"count":1}"#),
        ("GET", "/sets/a%2Fb/x%2Fy", "", 200, "{}"),
        ("GET", "/sets/a%2Fb/x", "", 404, "not in the set"),
        ("GET", "/counters/jobs", "", 404, "counter not found"),
        // The endpoints of the Maelstrom interface do not show them.
        ("GET", "/keys", "", 200, r#"{"entries":[],"count":0}"#),
        ("GET", "/store", "", 200, r#"{"entries":[],"count":0}"#),
        ("GET", "/set", "", 200, r#"{"values":[],"count":0}"#),
        ("GET", "/counter", "", 200, r#"{"value":0}"#),
    ]);

    let part = other.json("/sets/a%2Fb?limit=1");
    let rest = format!("/sets/a%2Fb?from={}", part["next"].as_str().unwrap());
    assert_eq!(other.json(&rest), json!({"entries": [{"value": "x/y"}], "count": 2}));

    other.answers(&[
        ("DELETE", "/sets/a%2Fb/1", "", 200, "{}"),
        ("DELETE", "/sets/a%2Fb/1", "", 200, "{}"),
        ("DELETE", "/sets/other?all", "", 200, "{}"),
        ("DELETE", "/counters/jobs/a", "", 200, "{}"),
        ("GET", "/sets", "", 200, r#"{"entries":[{"set":"a/b","count":1}],"count":1}"#),
        ("GET", "/counters", "", 200, r#"{"entries":[{"counter":"🐑","value":0}],"count":1}"#),
    ]);
}

#[test]
fn invalid_counter_and_set_requests_fail_with_advice() {
    let node = Node::start("n1", &[]);
    let long = format!("/counters/{}", "x".repeat(161));
    node.answers(&[
        ("POST", "/counters/", "1", 400, "the name after /counters/ is missing"),
        ("POST", "/counters/a", "", 400, "64-bit integer"),
        ("POST", "/counters/a", "1.5", 400, "64-bit integer"),
        ("POST", "/counters/a?members=2", "1", 400, "unknown parameter `members`"),
        ("POST", "/counters/a%EF%B7%90", "1", 400, "no U+FDD0"),
        ("POST", &long, "1", 400, "at most 160 bytes"),
        ("PUT", "/counters/a", "1", 405, "method"),
        ("POST", "/sets/a/b", "", 405, "method"),
        ("PUT", "/sets/a", "", 405, "method"),
        ("PUT", "/sets/a/", "", 400, "a name is missing"),
        ("PUT", "/sets//a", "", 400, "a name is missing"),
        ("PUT", "/sets/a/b/c", "", 400, "%2F"),
        ("PUT", "/sets/a/b?members=2", "", 503, "nothing was written"),
        ("DELETE", "/sets/a", "", 400, "?all deletes the whole set"),
        ("GET", "/sets?from=!", "", 400, "from must be the `next`"),
        ("GET", "/sets?limit=0", "", 400, "limit must be from 1"),
        ("GET", "/counters", "", 200, r#""count":0"#),
        ("GET", "/sets", "", 200, r#""count":0"#),
    ]);
    assert_eq!(node.ask_with("PUT", "/sets/a/b", "if-none-match: *\r\n", "").0, 400);
}

#[test]
fn ctl_handles_counters_sets_and_ttls() {
    let node = Node::start("n1", &[]);
    let started = Instant::now();

    for (args, answer) in [
        ("counters add jobs 5", "5\n"),
        ("counters add jobs -7", "-2\n"),
        ("counters get jobs", "-2\n"),
        ("counters add a/b? 1", "1\n"),
        ("counters", "a/b?\t1\njobs\t-2\n"),
        ("counters remove a/b?", "ok\n"),
        ("counters --json", "{\"entries\":[{\"counter\":\"jobs\",\"value\":-2}],\"count\":1}\n"),
        ("sets add backups 2026/01", "ok\n"),
        ("sets add backups -1 --members 1", "ok\n"),
        ("sets has backups -1", "yes\n"),
        ("sets", "backups\t2\n"),
        ("sets get backups", "-1\n2026/01\n"),
        ("sets remove backups 2026/01", "ok\n"),
        ("sets remove backups --all", "ok\n"),
        ("sets get backups", ""),
        ("put web/1 10.0.0.5 --ttl 3000", "ok\n"),
        ("put web/2 5 --ttl 3000 --members majority", "ok\n"),
    ] {
        assert_eq!(ctl(&node, &args.split(' ').collect::<Vec<_>>()), answer, "{args}");
    }

    let list = node.json("/keys");
    let elapsed_s = started.elapsed().as_secs() + 1;
    assert!((3_000 - elapsed_s..=3_000).contains(&list["entries"][0]["ttl"].as_u64().unwrap()), "{list}");
    assert_eq!(list["entries"][1]["integer_value"], true);

    let exit_code = |address: &str, args: &str| {
        output(&["ctl", "--node", address].into_iter().chain(args.split(' ')).collect::<Vec<_>>()).status.code()
    };
    for (args, code) in [
        ("sets has backups 1", 1),
        ("counters get none", 1),
        ("sets remove backups", 2),
        ("sets remove backups 1 --all", 2),
        ("sets add backups 1 --members 2", 3),
        ("counters add jobs 9223372036854775807", 0),
        ("counters add jobs 9223372036854775807", 3),
    ] {
        assert_eq!(exit_code(&node.http.to_string(), args), Some(code), "{args}");
    }

    // A node that exits before it answers may have applied the addition.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let node = thread::spawn(move || {
        for _ in 0..2 {
            let (mut connection, _) = listener.accept().unwrap();
            let _ = connection.read(&mut [0; 1_000]).unwrap();
        }
    });
    assert_eq!(exit_code(&address, "counters add jobs 1"), Some(4));
    assert_eq!(exit_code(&address, "sets add backups 1"), Some(3));
    node.join().unwrap();
}

#[test]
fn a_backup_includes_counters_sets_and_ttls() {
    let lines = [
        r#"{"counter":null,"value":3}"#,
        r#"{"set":null,"value":7}"#,
        r#"{"counter":"jobs","value":-5}"#,
        r#"{"counter":"none","value":0}"#,
        r#"{"set":"a/b","value":"1"}"#,
        r#"{"set":"a/b","value":"x/y"}"#,
        r#"{"key":5,"value":"7"}"#,
        r#"{"key":"a","value":7}"#,
        r#"{"key":"web/1","value":8,"ttl":300}"#,
    ];
    let backup = lines.join("\n") + "\n";
    let node = Node::start("n1", &[]);

    for _ in 0..2 {
        let started = Instant::now();
        // The file has every line twice, and each counts once.
        assert_eq!(ctl_with(&node, &["import"], &(backup.clone() + &backup)), "ok: 18 lines\n");

        // Apart from its markers and the remaining TTL, the export equals the file.
        let exported = ctl(&node, &["export"]);
        let (data, markers) = exported.split_once(r#","expires_at_ms":"#).unwrap();
        let (data, ttl_s) = data.rsplit_once(':').unwrap();
        let elapsed_s = started.elapsed().as_secs() + 1;
        assert!((300 - elapsed_s..=300).contains(&ttl_s.parse().unwrap()), "{exported}");
        assert_eq!(data.replace(r#","export_format":1"#, "") + ":300}\n", backup);
        assert!(markers.ends_with(",\"export_lines\":9}\n"), "{markers}");
    }

    node.ask("POST", "/counters/jobs", "2");
    ctl_with(&node, &["import"], &backup);
    assert_eq!(node.body("GET", "/counters/jobs", ""), "-5", "the import should add the missing amount");

    node.ask("POST", "/counters/jobs", "-4");
    ctl_with(&node, &["import"], &backup);
    assert_eq!(node.body("GET", "/counters/jobs", ""), "-9", "the import should keep later additions");

    for line in [r#"{"key":"a","value":1,"ttl":0}"#, r#"{"set":"a","value":1,"ttl":9}"#, r#"{"counter":5,"value":1}"#] {
        assert!(ctl_with(&node, &["import"], line).contains("Nothing was changed"), "{line}");
    }
}

#[test]
fn watches_of_remote_counters_and_sets_survive_interruptions() {
    let one = Node::start("n1", &[]);
    let other = Node::start("n2", &[&one.join("n1")]);
    until("the second node has joined", || other.is_ready());

    // Each watch has its changes: a method, a path and a body, and the event that the request causes.
    let watches: [(&str, &[[&str; 4]]); 3] = [
        (
            "/counters/jobs?watch",
            &[
                ["POST", "/counters/jobs", "5", r#"{"counter":"jobs","value":5}"#],
                ["POST", "/counters/jobs", "-7", r#"{"counter":"jobs","value":-2}"#],
                ["DELETE", "/counters/jobs", "", r#"{"counter":"jobs","value":null}"#],
                ["POST", "/counters/jobs", "1", r#"{"counter":"jobs","value":1}"#],
            ],
        ),
        (
            "/counters?prefix=jo&watch",
            &[
                ["POST", "/counters/job", "1", r#"{"counter":"job","value":1}"#],
                ["POST", "/counters/jobs", "1", r#"{"counter":"jobs","value":2}"#],
            ],
        ),
        (
            "/sets/a%2Fb?watch",
            &[
                ["PUT", "/sets/a%2Fb/5", "", r#"{"value":"5","is_in":true}"#],
                ["PUT", "/sets/a%2Fb/x", "", r#"{"value":"x","is_in":true}"#],
                ["DELETE", "/sets/a%2Fb/5", "", r#"{"value":"5","is_in":false}"#],
            ],
        ),
    ];

    for (path, changes) in watches {
        let mut last_id = String::new();
        let mut before = Vec::new();
        watch(&other, path, "", |id, name, data| {
            id.clone_into(&mut last_id);
            before.push(data.to_owned());
            name == "current"
        });
        // The snapshot is between the events `reset` and `current`.
        let entries = if path.starts_with("/counters?") { &[r#"{"counter":"jobs","value":1}"#][..] } else { &[] };
        assert_eq!(before[1..before.len() - 1], *entries, "{path}");

        for [method, changed, body, event] in changes {
            // No client is watching at this point.
            for (method, path, body) in
                [("POST", "/counters/none", "1"), ("PUT", "/sets/none/5", ""), (*method, *changed, *body)]
            {
                assert_eq!(one.status(method, path, body), 200, "{method} {path}");
            }
            watch(&other, path, &last_id.clone(), |id, name, data| {
                id.clone_into(&mut last_id);
                assert_eq!((name, data), ("", *event), "{path}");
                true
            });
        }
    }

    let mut elements = Vec::new();
    watch(&other, "/sets/a%2Fb?watch", "", |_, name, data| {
        elements.push(data.to_owned());
        name == "current"
    });
    assert_eq!(elements, ["{}", r#"{"value":"x","is_in":true}"#, "{}"]);

    other.answers(&[
        ("GET", "/counters?watch&limit=5", "", 400, "watch can only be combined with prefix"),
        ("GET", "/sets?watch", "", 400, "Allowed: prefix, from, limit"),
    ]);
}

#[test]
fn metrics_count_counters_sets_and_expiring_keys() {
    let node = Node::start("n1", &[]);
    let sizes = || {
        let metrics = node.body("GET", "/metrics", "");
        ["named_counters", "named_sets", "expiring_keys"].map(|name| {
            let line = metrics.lines().find_map(|line| line.strip_prefix(&format!("rumormill_{name} ")));
            line.unwrap().parse::<usize>().unwrap()
        })
    };
    assert_eq!(sizes(), [0; 3]);

    for (method, path, body) in [
        ("POST", "/counters/a", "1"),
        ("POST", "/counters/b", "1"),
        ("PUT", "/sets/a/1", ""),
        ("PUT", "/sets/a/2", ""),
        ("PUT", "/keys/a?ttl=600", "x"),
        ("PUT", "/keys/a?ttl=600", "y"),
        ("PUT", "/keys/b?ttl=600", "x"),
        ("PUT", "/keys/c", "x"),
    ] {
        assert_eq!(node.status(method, path, body), 200, "{method} {path}");
    }
    assert_eq!(sizes(), [2, 1, 2]);

    for (method, path) in [
        ("DELETE", "/counters/a"),
        ("DELETE", "/sets/a/1"),
        ("DELETE", "/sets/a/2"),
        ("PUT", "/keys/a"),
        ("DELETE", "/keys/b"),
    ] {
        assert_eq!(node.status(method, path, ""), 200, "{method} {path}");
    }
    assert_eq!(sizes(), [1, 0, 0]);
}
