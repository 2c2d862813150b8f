//! Keys of all types through `ctl`: reads, TTLs, watches, export and import.

use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::support::ctl::{ctl, ctl_with};
use crate::support::events::watch;
use crate::support::{Folder, Node};

fn lines(lines: &[Value]) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn hash(name: &str, fields: usize) -> Value {
    let entries: Vec<_> = (0..fields).map(|at| json!({"field": format!("{at:04}"), "value": "v"})).collect();
    json!({"type": "hash", "db": 0, "name": name, "entries": entries})
}

/// The lines of an export without its markers and deadlines, and the deadlines.
fn exported(node: &Node) -> (Vec<Value>, Vec<u64>) {
    let mut lines: Vec<Value> = ctl(node, &["export"]).lines().map(|line| line.parse().unwrap()).skip(1).collect();
    let mut deadlines = Vec::new();
    for line in lines.iter_mut().map(|line| line.as_object_mut().unwrap()) {
        deadlines.extend(line.get("expires_at_ms").and_then(Value::as_u64));
        line.retain(|name, _| !["export_lines", "ttl", "expires_at_ms"].contains(&name.as_str()));
    }
    (lines, deadlines)
}

#[test]
fn every_type_survives_an_import_into_a_node_with_a_disk_and_an_export() {
    let folder = Folder::new("typed-backup");
    let node = Node::start("n1", &["--data-dir", &folder.at("data")]);
    let expected = [
        json!({"counter": "hits", "value": 10, "expiring_value": 3}),
        json!({"type": "string", "db": 0, "name": "binary", "value_base64": BASE64_STANDARD.encode(vec![0xff; 1 << 20])}),
        json!({"type": "string", "db": 0, "name": "long", "value": "x".repeat(1 << 20)}),
        json!({"type": "set", "db": 0, "name": "set", "entries": [{"value": "a"}, {"value_base64": "/w=="}]}),
        hash("wide", 2_100),
        json!({"type": "string", "db": 0, "name_base64": "/w==", "value": 5}),
        json!({"type": "hash", "db": 15, "name": "set", "entries": [{"field_base64": "/w==", "value": ""}]}),
    ];
    let deadline_ms = 4_000_000_000_000_u64;
    let mut backup = expected.clone();
    for expiring in [0, 1, 4] {
        backup[expiring]["expires_at_ms"] = deadline_ms.into();
    }

    for _ in 0..2 {
        assert_eq!(ctl_with(&node, &["import"], &lines(&backup)), "ok: 7 lines\n");
    }

    let (found, deadlines) = exported(&node);
    assert_eq!((found.len(), deadlines.len()), (expected.len(), 3));
    for (at, (found, expected)) in found.iter().zip(&expected).enumerate() {
        assert!(found == expected, "line {at}: {:.300}", found.to_string());
    }
    assert!(deadlines.iter().all(|found| found.abs_diff(deadline_ms) < 60_000), "{deadlines:?}");

    // A line without a type has the size limit of HTTP.
    let untyped = lines(&[json!({"key": "long", "value": "x".repeat(70_000)})]);
    assert!(ctl_with(&node, &["import"], &untyped).contains("line 1: not written: value: a text may have at most"));
    assert_eq!(ctl(&node, &["get", "--raw", "long"]).len(), 1 << 20);

    assert_eq!(ctl(&node, &["get", "set"]), "a\n\\xff\n");
    assert_eq!(ctl(&node, &["keys", "--db", "15"]), "set\t(hash of 1)\n");
    assert_eq!(ctl(&node, &["keys", "--keys-only"]), "\\xff\nbinary\nlong\nset\nwide\n");
}

#[test]
fn long_names_at_the_end_of_a_page_do_not_break_an_export() {
    let node = Node::start("n1", &[]);
    let name = "%".repeat(16 << 10);
    let field = "~".repeat(16_000);
    let entries: Vec<_> = (0..300).map(|at| json!({"field": format!("{field}{at:03}"), "value": "v"})).collect();
    let mut backup = vec![json!({"type": "hash", "db": 0, "name": name, "entries": entries})];
    backup.extend(["a", "b"].map(|start| json!({"key": start.repeat(60_000), "value": "v"})));
    assert_eq!(ctl_with(&node, &["import"], &lines(&backup)), "ok: 3 lines\n");

    for path in ["/keys?limit=2".into(), format!("/keys/{}?key_base64&entries&limit=1", BASE64_STANDARD.encode(name))] {
        let next = format!("{path}&from={}", node.json(&path)["next"].as_str().unwrap());
        assert_eq!(node.json(&next)["entries"].as_array().unwrap().len(), 1);
    }

    assert!(exported(&node).0 == backup);
}

#[test]
fn a_hash_that_does_not_fit_leaves_the_key_as_it_was() {
    let node = Node::start("n1", &["--max-keys", "1500"]);
    // Importing again needs no space.
    for _ in 0..2 {
        assert_eq!(ctl_with(&node, &["import"], &lines(&[hash("wide", 1_200)])), "ok: 1 lines\n");
    }

    // A different value has to fit beside the old one.
    let mut changed = hash("wide", 1_200);
    changed["entries"][0]["value"] = "changed".into();
    assert!(ctl_with(&node, &["import"], &lines(&[changed])).contains("beside any value that it replaces"));

    // Failed lines do not stop the others.
    let bad = json!({"type": "string", "name": "a", "value_base64": "!"});
    let output = ctl_with(&node, &["import"], &lines(&[bad, hash("wide", 2_000), json!({"key": "b", "value": 1})]));
    for part in ["1 of 3 lines", "line 1: not written: value_base64", "line 2: not written: store full"] {
        assert!(output.contains(part), "{output}");
    }
    assert_eq!(ctl_with(&node, &["get", "wide"], "").lines().count(), 1_200);
}

#[test]
fn ctl_stores_bytes_and_changes_ttls() {
    let node = Node::start("n1", &[]);
    let folder = Folder::new("typed-ctl");
    let run = |args: &[&str]| node.ctl_output(args);
    fs::write(folder.at("file"), b"\xff\0\n").unwrap();

    for db in ["0", "3"] {
        let ctl = |args: &[&str]| ctl(&node, &[args, &["--db", db]].concat());
        assert_eq!(ctl(&["put", "a/b", "--file", &folder.at("file")]), "ok\n");
        assert_eq!(run(&["get", "--raw", "a/b", "--db", db]).stdout, b"\xff\0\n");

        assert_eq!(ctl(&["expire", "a/b", "1d"]), "ok\n");
        assert!((80_000..=86_400).contains(&ctl(&["ttl", "a/b"]).trim().parse::<u32>().unwrap()));
        assert_eq!([ctl(&["persist", "a/b"]), ctl(&["ttl", "a/b"])], ["ok\n", "none\n"]);

        assert_eq!(ctl(&["delete", "--prefix", "a/"]), "ok: 1 keys deleted\n");
    }

    assert_eq!(run(&["ttl", "a/b"]).status.code(), Some(1));
    assert_eq!(run(&["expire", "a/b", "1"]).status.code(), Some(1));

    assert_eq!(ctl(&node, &["counters", "add", "hits", "2", "--ttl", "1h"]), "2\n");
    assert_eq!(node.json("/counters")["entries"][0]["expiring_value"], 2);
}

#[test]
fn sorted_sets_are_imported_listed_watched_and_exported() {
    let node = Node::start("n1", &[]);
    let sorted = |name: &str, entries: Value| json!({"type": "zset", "db": 0, "name": name, "entries": entries});
    let large = (0..2_100).map(|at| json!({"value": format!("{at:04}"), "score": f64::from(at) * 1.1e-9 + 0.1}));
    let small =
        json!([{"value": "a", "score": 2}, {"value": "b", "score": "-inf"}, {"value_base64": "/w==", "score": 1e300}]);
    let backup = [sorted("large", large.collect()), sorted("small", small.clone())];

    assert_eq!(ctl_with(&node, &["import"], &lines(&backup)), "ok: 2 lines\n");
    assert!(exported(&node).0 == backup);
    assert_eq!(ctl(&node, &["get", "small"]), "a\t2\nb\t-inf\n\\xff\t1e+300\n");
    assert_eq!(ctl(&node, &["keys"]), "large\t(zset of 2100)\nsmall\t(zset of 3)\n");
    assert!(ctl(&node, &["usage"]).contains("sorted sets"));

    let mut changes = Vec::new();
    watch(&node, "/keys?prefix=new&watch", "", |_, name, data| {
        match name {
            "reset" => {}
            "current" => assert_eq!(node.body("POST", "/import", &sorted("new", small.clone()).to_string()), "{}\n"),
            _ => changes.push(data.parse::<Value>().unwrap()),
        }
        !changes.is_empty()
    });
    assert_eq!(changes[0], json!({"key": "new", "type": "zset", "count": 3, "entries": small}));

    let invalid = sorted("new", json!([{"value": "a", "score": "nan"}]));
    assert!(node.body("POST", "/import", &invalid.to_string()).contains("score must be a number"));
}

#[test]
fn a_watch_reports_a_hash_and_its_deletion() {
    let node = Node::start("n1", &[]);
    let mut changes = Vec::new();

    // The hash is created once the watch is current, and deleted at its first event.
    watch(&node, "/keys?watch", "", |_, name, data| {
        match name {
            "reset" => {}
            "current" => assert_eq!(node.body("POST", "/import", &hash("h", 1).to_string()), "{}\n"),
            _ => {
                changes.push(data.parse::<Value>().unwrap());
                if changes.len() == 1 {
                    assert_eq!(node.status("DELETE", "/keys/h", ""), 200);
                }
            }
        }
        changes.last().is_some_and(|change| change.get("value").is_some())
    });

    // The root and the head of a key can each report the same change.
    changes.dedup();
    let created = json!({"key": "h", "type": "hash", "count": 1, "entries": [{"field": "0000", "value": "v"}]});
    assert_eq!(changes, [created, json!({"key": "h", "value": null})]);
}
