//! The key-value API: single keys, lists and backups.

use std::collections::BTreeSet;
use std::fs;
use std::thread;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use crate::support::ctl::{ctl, ctl_with};
use crate::support::events::watch;
use crate::support::{Folder, Node, until};

#[test]
fn values_round_trip_byte_for_byte() {
    let node = Node::start("n1", &[]);
    let values = ["{\n  \"port\": 80\r\n}\n", "", "\u{feff}é\t\"\\\0", "<script>", "007"];
    let keys =
        [("app.json", "app.json"), ("a/b", "a/b"), ("/a//b/", "/a//b/"), ("%C3%A9%2F%3F", "é/?"), ("a%252Fb", "a%2Fb")];

    for ((path, key), value) in keys.iter().zip(values) {
        let (status, answer) = node.ask("PUT", &format!("/keys/{path}"), value);
        assert_eq!(status, 200, "{key}: {answer}");
        assert_eq!(node.ask("GET", &format!("/keys/{path}"), ""), (200, value.to_owned()), "{key}");
        assert_eq!(ctl(&node, &["get", "--raw", key]), value, "{key}");
    }

    assert_eq!(node.status("DELETE", "/keys/a/b", ""), 200);
    node.ask("PUT", "/store/5?integer", "1");

    let long = "x".repeat(65_537);
    let cases = [
        ("GET", "/keys/a/b", "", 404, "Key not found"),
        ("GET", "/keys/5", "", 404, "/store/5?integer"),
        ("GET", "/keys/%FF", "", 400, "UTF-8"),
        ("PUT", "/keys/", "x", 400, "the key after /keys/ is missing"),
        ("PUT", "/keys/a?ttl=0", "x", 400, "ttl must be from 1"),
        ("PUT", "/keys/a?members=2", "x", 503, "the cluster has 1: nothing was written"),
        ("PUT", "/keys/a?members=most", "x", 400, "or majority"),
        ("PUT", "/keys/a?integer_value", "x", 400, "64-bit integer"),
        ("PUT", "/keys/a", &long, 413, "at most 65536 bytes. Bytes are counted after JSON escaping"),
        ("GET", "/keys?prefx=a", "", 400, "Allowed: prefix, from, limit, keys_only"),
        ("GET", "/keys?prefix=a&prefix=b", "", 400, "duplicate parameter `prefix`"),
        ("GET", "/keys?limit=0", "", 400, "limit must be from 1 to 100000"),
    ];
    node.answers(&cases);
    assert_eq!(node.ask_with("PUT", "/keys/a", "if-none-match: *\r\n", "x").0, 400);
}

#[test]
fn keys_are_listed_counted_and_deleted_by_prefix() {
    let node = Node::start("n1", &[]);
    for key in ["b/2", "a", "b/10", "b/1", "c/1"] {
        assert_eq!(ctl(&node, &["put", key, "5"]), "ok\n");
    }
    node.ask("PUT", "/keys/b/text", "5");

    let list = node.json("/keys?prefix=b/&limit=3");
    assert_eq!((&list["count"], list["entries"].as_array().unwrap().len()), (&json!(4), 3));
    assert_eq!(list["entries"][0]["integer_value"], true);

    let rest = node.json(&format!("/keys?prefix=b/&keys_only&from={}", list["next"].as_str().unwrap()));
    assert_eq!(rest, json!({"entries": [{"key": "b/text"}], "count": 4}));

    assert!(
        ctl(&node, &["keys", "b/", "--limit", "3"])
            .ends_with(&format!("--from {} shows more)\n", list["next"].as_str().unwrap()))
    );
    assert_eq!(ctl(&node, &["keys", "b/", "--from", list["next"].as_str().unwrap()]), "b/text\t5\n");

    assert_eq!(ctl(&node, &["keys", "b/"]), "b/1\t5\nb/10\t5\nb/2\t5\nb/text\t5\n");
    assert_eq!(ctl(&node, &["keys", "--keys-only"]), "a\nb/1\nb/10\nb/2\nb/text\nc/1\n");
    assert_eq!(ctl(&node, &["keys", "--count", "b/"]), "4\n");

    assert!(ctl(&node, &["delete", "--prefix", "b"]).contains("must end in /"));
    assert_eq!(ctl(&node, &["delete", "--prefix", "b/"]), "ok: 4 keys deleted\n");
    assert_eq!(ctl(&node, &["keys"]), "a\t5\nc/1\t5\n");
}

#[test]
#[ignore = "slow; the gate runs it"]
fn long_lists_and_backups_are_complete() {
    let node = Node::start("n1", &[]);
    let folder = Folder::new("backup");
    let mut lines: Vec<_> = (0..12_000).map(|key| format!("{{\"key\":\"k{key}\",\"value\":{key}}}\n")).collect();
    lines.push("{\"set\":null,\"value\":\"a\\nb\"}\r\n\n".into());
    lines.push("{\"counter\":null,\"value\":-7}".into());
    let file = format!("\u{feff}{}", lines.concat());

    for _ in 0..2 {
        assert_eq!(ctl_with(&node, &["import"], &file), "ok: 12002 lines\n");
        assert_eq!(node.json("/counter")["value"], -7, "the counter should be imported only once");
    }
    assert_eq!(ctl(&node, &["keys"]).lines().count(), 12_000);
    assert_eq!(node.json("/keys?prefix=k11")["count"], 1 + 10 + 100 + 1_000);

    let other = Node::start("n2", &[]);
    let backup = ctl(&node, &["export"]);
    assert_eq!(ctl_with(&other, &["import"], &backup), "ok: 12002 lines\n");
    let sorted = |text: &str| {
        let mut lines: Vec<_> = text.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    assert_eq!(sorted(&ctl(&other, &["export"])), sorted(&backup));

    // One invalid line rejects the whole file.
    for (line, why) in [
        ("{\"key\":\"new\",\"value\":1}\n{\"key\":\"new\",\"value\":1.5}", "line 2: value must be"),
        ("new=1", "line 1: expected a JSON object"),
        ("{\"kee\":\"new\",\"value\":1}", "line 1: beside value"),
    ] {
        let output = ctl_with(&other, &["import"], line);
        assert!(output.contains(why) && output.contains("Nothing was changed"), "{output}");
    }
    assert!(ctl(&other, &["get", "new"]).contains("Key not found"));

    // A value can come from a file or from stdin, and need not be text.
    let path = folder.at("config");
    fs::write(&path, "a = 1\r\n").unwrap();
    assert_eq!(ctl(&other, &["put", "config", "--file", &path]), "ok\n");
    assert_eq!(ctl_with(&other, &["put", "config2", "--file", "-"], "a = 1\r\n"), "ok\n");
    assert_eq!(ctl(&other, &["get", "--raw", "config"]), "a = 1\r\n");
    assert_eq!(ctl(&other, &["get", "--raw", "config2"]), "a = 1\r\n");
    fs::write(&path, [0xff]).unwrap();
    assert_eq!(ctl(&other, &["put", "config", "--file", &path]), "ok\n");
    assert_eq!(ctl(&other, &["get", "config"]), "\\xff\n");
}

#[test]
fn a_repeatedly_interrupted_watch_misses_no_change() {
    const CHANGES: usize = 5_000;
    // With a disk, the writes of one key that are synced together are one change.
    let node = Node::start("n1", &["--data-dir=off"]);
    node.ask("PUT", "/keys/w/first", "0");
    node.ask("PUT", "/keys/other", "0");

    // The first watch gets the snapshot. `CHANGES` stands for its one entry, which no later value equals.
    let mut last_id = String::new();
    let mut seen = BTreeSet::new();
    let mut resets = 0;
    watch(&node, "/keys?prefix=w/&watch", "", |id, name, data| {
        resets += usize::from(name == "reset");
        assert!(!data.contains("other"), "{data}");
        if data.contains("\"w/first\"") {
            seen.insert(CHANGES);
        }
        id.clone_into(&mut last_id);
        name == "current"
    });

    thread::scope(|scope| {
        scope.spawn(|| {
            for from in (0..CHANGES).step_by(100) {
                let line = |new| {
                    let body = json!({"type": "write", "msg_id": 1, "key": format!("w/{}", new % 7), "value": new});
                    format!("{}\n", json!({"src": "c", "dest": "n1", "body": body}))
                };
                let lines: String = (from..from + 100).map(line).collect();
                assert_eq!(node.status("POST", "/lines", &lines), 200);
            }
        });

        // The watcher disconnects after every 250 events, and resumes.
        while seen.len() <= CHANGES {
            let mut events = 0;
            watch(&node, "/keys?prefix=w/&watch=1", &last_id.clone(), |id, name, data| {
                resets += usize::from(name == "reset");
                let entry: Value = serde_json::from_str(data).unwrap();
                seen.insert(entry["value"].as_str().unwrap().parse::<usize>().unwrap());
                id.clone_into(&mut last_id);
                events += 1;
                events == 250 || seen.len() > CHANGES
            });
        }
    });
    assert_eq!(seen.len(), CHANGES + 1);
    assert_eq!(resets, 1, "only the first watch should start with a reset");

    node.ask("DELETE", "/keys/w/first", "");
    watch(&node, "/keys/w%2Ffirst?watch", &last_id, |_, _, data| data == r#"{"key":"w/first","value":null}"#);

    // A client with another process's event id starts over.
    watch(&node, "/keys/w/6?watch", "00000000-5", |_, name, _| name == "reset");
}

#[test]
fn a_confirmed_write_survives_its_node() {
    let one = Node::start("n1", &[]);
    let two = Node::start("n2", &[&one.join("n1")]);

    for round in 0..5 {
        let name = format!("writer{round}");
        let writer = Node::start(&name, &[&one.join("n1")]);
        until("all are members", || [&one, &two, &writer].into_iter().all(Node::is_ready));

        let key = format!("k{round}");
        if round % 2 == 0 {
            let (status, answer) = writer.ask("PUT", &format!("/keys/{key}?members=majority"), "x");
            assert!(status == 200 && answer.contains("\"members\":"), "{status} {answer}");
        } else {
            assert_eq!(ctl(&writer, &["put", &key, "x", "--members", "2"]), "ok\n");
        }
        writer.crash();

        until("others have it", || {
            [&one, &two].iter().all(|node| node.status("GET", &format!("/keys/{key}"), "") == 200)
        });
        assert_eq!(one.status("DELETE", &format!("/members/{name}"), ""), 200);
    }

    // A member that is down cannot confirm the write, but the write stays.
    two.crash();
    until("one is left", || one.json("/members")["members"]["n2"]["reachable"] == false);
    one.answers(&[
        ("PUT", "/keys/late?members=2", "x", 504, "only 1 of 2 required members"),
        ("GET", "/keys/late", "", 200, "x"),
    ]);
}

#[test]
fn a_watch_sees_deletions_on_other_members() {
    let one = Node::start("n1", &[]);
    let joins = one.join("n1");
    let nodes = [Node::start("n2", &[&joins]), Node::start("n3", &[&joins]), one];
    until("all are ready", || nodes.iter().all(Node::is_ready));

    for (writer, reader) in [(0, 1), (1, 0), (2, 1), (0, 2)] {
        for round in 0..3 {
            let key = format!("/keys/{writer}-{reader}-{round}");
            assert_eq!(nodes[writer].status("PUT", &key, "x"), 200);

            // The key is deleted as soon as the reader has it, whether from its snapshot or from an event.
            let mut is_deleted = false;
            watch(&nodes[reader], &format!("{key}?watch"), "", |_, name, data| {
                if name == "current" || (!is_deleted && data.contains("\"value\":\"x\"")) {
                    is_deleted = nodes[reader].status("GET", &key, "") == 200;
                    if is_deleted {
                        assert_eq!(nodes[writer].status("DELETE", &key, ""), 200);
                    }
                }
                data.contains("\"value\":null")
            });
        }
    }
}

#[test]
fn a_list_stays_sorted_across_pages_under_writes() {
    let node = Node::start("n1", &[]);
    assert_eq!(node.json("/keys"), json!({"entries": [], "count": 0}));

    let keys = ["k/9", "k", "k/10", "k-", "é", "k/1", "5", "a b", "k/2"];
    for key in keys {
        let path = utf8_percent_encode(key, NON_ALPHANUMERIC);
        assert_eq!(node.status("PUT", &format!("/keys/{path}?ttl=600"), "x"), 200);
    }
    node.ask("PUT", "/store/5?integer", "1");

    let mut from = String::new();
    let mut found = Vec::new();
    loop {
        let part = node.json(&format!("/keys?keys_only&limit=2{from}"));
        found.extend(part["entries"].as_array().unwrap().iter().map(|entry| entry["key"].as_str().unwrap().to_owned()));
        // The key at the cursor is deleted before the next page is requested.
        node.ask("DELETE", "/keys/k/1", "");
        let Some(next) = part["next"].as_str() else { break };
        from = format!("&from={next}");
    }

    // The integer key and the string key "5" are both listed.
    assert_eq!(found, ["5", "5", "a b", "k", "k-", "k/10", "k/2", "k/9", "é"]);
    assert_eq!(node.json("/keys?prefix=k/&limit=1")["count"], 3);
    assert_eq!(node.json("/keys?prefix=k&from=_____w").get("next"), None);
}

#[test]
fn ctl_lists_keys_of_every_type_in_every_format() {
    let node = Node::start("n1", &[]);
    node.answers(&[
        ("PUT", "/keys/text", "a", 200, ""),
        ("PUT", "/keys/cart?field=f", "v", 200, ""),
        ("PUT", "/keys/tags?element=a", "", 200, ""),
        ("PUT", "/keys/scores?score_of=a", "1", 200, ""),
        ("PUT", "/keys/session", "\u{fdd0}\u{4}", 200, ""),
    ]);
    let names = ["cart", "scores", "session", "tags", "text"];

    for args in [&["keys"][..], &["keys", "--limit", "100"]] {
        let rows = ctl(&node, args);
        assert_eq!(rows.lines().map(|row| row.split('\t').next().unwrap()).collect::<Vec<_>>(), names, "{args:?}");
    }

    let page: serde_json::Value = serde_json::from_str(&ctl(&node, &["keys", "--json"])).unwrap();
    let listed: Vec<_> = page["entries"].as_array().unwrap().iter().map(|entry| &entry["key"]).collect();
    assert_eq!(listed, names);
}
