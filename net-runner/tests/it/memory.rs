//! The memory budget in the service: its options, its messages and `/usage`.

use std::fs;

use serde_json::{Value, json};

use crate::support::resp::Resp;
use crate::support::{Folder, Node, until};

fn line(node: &Node, mut body: Value) -> Value {
    body["msg_id"] = 1.into();
    let (_, reply) = node.ask("POST", "/lines", &json!({"src": "c1", "dest": "n1", "body": body}).to_string());
    serde_json::from_str::<Value>(&reply).unwrap()["body"].take()
}

/// Writes keys until the node refuses one, or `keys_max` are stored. Returns the number of stored keys.
fn fill(node: &Node, value: &str, keys_max: usize) -> usize {
    for at in 0..keys_max {
        if node.status("PUT", &format!("/keys/big/{at:03}"), value) != 200 {
            return at;
        }
    }
    keys_max
}

#[test]
fn a_full_node_names_the_option_on_every_route_and_recovers() {
    let folder = Folder::new("budget");
    fs::write(folder.at("node.toml"), "max_memory = '32 MiB'").unwrap();
    let node = Node::start("n1", &["--config", &folder.at("node.toml")]);

    // The store gets half of this budget. An entry counts 112 bytes, its key and its value.
    let value = "v".repeat(60_000);
    let stored = fill(&node, &value, 400);
    assert_eq!(stored, (16 << 20) / (112 + "big/000".len() + value.len()));

    let advice =
        "store full: its strings take at most 16777216 bytes (each key also counts 112 bytes); raise --max-memory";
    node.answers(&[
        ("PUT", "/keys/more", &value, 503, advice),
        ("PUT", "/store/more", &json!(value).to_string(), 503, advice),
        ("GET", "/", "", 200, "<b>Full:</b> 16 MiB of 16 MiB"),
    ]);

    let reply = line(&node, json!({"type": "txn", "txn": [["w", "small", 1], ["w", "more", value]]}));
    assert!(reply["text"].as_str().unwrap().starts_with(advice), "{reply}");
    assert_eq!(node.status("GET", "/keys/small", ""), 404, "no write of the transaction should be applied");
    // The write that ended the filling, two more over HTTP, and the transaction.
    assert_eq!(node.metric("rumormill_refused_full_writes_total{kind=\"store\"}"), 4);

    node.answers(&[("DELETE", "/keys/big/000", "", 200, ""), ("PUT", "/keys/more", &value, 200, "")]);
}

#[test]
fn usage_is_grouped_by_kind_and_prefix() {
    let node = Node::start("n1", &[]);
    for (method, path, body) in [
        ("PUT", "/keys/app/a/1", "12345"),
        ("PUT", "/keys/app/b/1", "1"),
        ("PUT", "/keys/%3Cb%3E:1", "1"),
        ("POST", "/counters/hits", "1"),
        ("PUT", "/sets/team/ann", ""),
    ] {
        assert_eq!(node.status(method, path, body), 200, "{path}");
    }

    // The two keys under `app/` count 112 bytes each, their 7-byte names, and 6 bytes of values.
    let usage = node.json("/usage");
    assert_eq!(
        usage["prefixes"][0],
        json!({"kind": "keys", "prefix": "app/", "entries": 2, "bytes": 2 * (112 + 7) + 6})
    );

    let kinds = usage["kinds"].as_array().unwrap();
    assert_eq!(kinds.len(), 3, "{usage}");
    let bytes = kinds.iter().map(|kind| kind["bytes"].as_u64().unwrap()).sum::<u64>();
    assert_eq!(bytes, node.metric("rumormill_used{table=\"store_memory_bytes\"}"));

    let below = node.json("/usage?prefix=app/&limit=1");
    assert_eq!((&below["prefixes"][0]["prefix"], &below["other_prefixes"]["entries"]), (&json!("app/a/"), &json!(1)));

    let text = String::from_utf8(node.ctl_output(&["usage"]).stdout).unwrap();
    assert!(
        ["of 809.6 MiB", "--max-memory is 1 GiB", "hits", "244 B"].iter().all(|part| text.contains(part)),
        "{text}"
    );
    node.answers(&[("GET", "/", "", 200, "&lt;b&gt;:"), ("GET", "/usage?ttl=1", "", 400, "unknown parameter")]);
}

#[test]
fn a_metrics_token_sees_no_names() {
    let folder = Folder::new("usage-tokens");
    let metrics = "m".repeat(32);
    let write = "w".repeat(32);
    fs::write(folder.at("tokens"), format!("metrics {metrics}\nwrite {write}\n")).unwrap();
    let node = Node::start("n1", &["--tokens-file", &folder.at("tokens")]);
    let ask = |token, method, path| node.ask_with(method, path, &format!("Authorization: Bearer {token}\r\n"), "");
    assert_eq!(ask(&write, "PUT", "/keys/private/1").0, 200);

    assert!(ask(&write, "GET", "/").1.contains("private/") && ask(&write, "GET", "/usage").1.contains("private/"));

    let (status, page) = ask(&metrics, "GET", "/");
    assert!(status == 200 && page.contains("<td>keys") && !page.contains("private/"), "{page}");
    assert_eq!(ask(&metrics, "GET", "/usage").0, 403);
}

#[test]
fn a_set_that_exceeds_the_payload_is_read_whole() {
    let node = Node::start("n1", &[]);
    // These take 600 kB, and the service's payload has 512 KiB.
    let elements: Vec<String> = (0..4_000).map(|number| format!("{number:0150}")).collect();
    for batch in elements.chunks(500) {
        let add = |element| json!({"type": "set_add", "set": "s", "element": element, "msg_id": 1});
        let lines = batch.iter().map(|element| json!({"src": "c1", "dest": "n1", "body": add(element)}).to_string());
        assert_eq!(node.status("POST", "/lines", &Vec::from_iter(lines).join("\n")), 200);
    }

    let reply = line(&node, json!({"type": "set_read", "set": "s"}));

    let mut read: Vec<String> = serde_json::from_value(reply["value"].clone()).unwrap();
    read.sort_unstable();
    assert!(read == elements, "{} elements", read.len());
}

#[test]
fn a_line_with_an_unsupported_ttl_or_members_is_rejected() {
    let node = Node::start("n1", &[]);
    for (request, part) in [
        (json!({"type": "write", "key": "a", "value": 1, "ttl": 5}), "use kv_write"),
        (json!({"type": "set_add", "set": "a", "element": "b", "ttl": 5}), "use kv_write"),
        (json!({"type": "kv_write", "key": "a", "value": 1, "ttl": 5, "members": 2}), "use the HTTP"),
    ] {
        let reply = line(&node, request);
        assert!(reply["code"] == 12 && reply["text"].as_str().unwrap().contains(part), "{reply}");
    }
    assert_eq!(node.status("GET", "/keys/a", ""), 404);

    assert_eq!(line(&node, json!({"type": "write", "key": "a", "value": 1, "ttl": null}))["type"], "write_ok");
    assert_eq!(line(&node, json!({"type": "kv_write", "key": "a", "value": 1, "ttl": 5}))["type"], "kv_write_ok");
}

#[test]
fn a_page_of_large_values_ends_early_and_the_next_continues_it() {
    let node = Node::start("n1", &["--max-memory", "32MiB"]);
    let value = "v".repeat(60_000);
    for at in 0..25 {
        assert_eq!(node.status("PUT", &format!("/keys/{at:02}"), &value), 200);
    }

    for path in ["/keys", "/store"] {
        let first = node.json(path);
        let second = node.json(&format!("{path}?from={}", first["next"].to_string().trim_matches('"')));

        let entries = [&first, &second].into_iter().flat_map(|page| page["entries"].as_array().unwrap());
        let keys: Vec<_> = entries.map(|entry| entry["key"].as_str().unwrap().parse::<u8>().unwrap()).collect();
        assert_eq!(keys, Vec::from_iter(0..25), "{path}");
        assert_eq!(first["count"], 25, "{path}");
        assert!(second["next"].is_null(), "{path}");
    }
}

#[test]
fn replies_to_lines_are_bounded_and_their_memory_is_returned() {
    let node = Node::start("n1", &["--max-memory", "32MiB"]);
    assert_eq!(node.status("PUT", "/keys/a", &"v".repeat(60_000)), 200);
    let read =
        format!("{}\n", json!({"src": "c1", "dest": "n1", "body": {"type": "kv_read", "key": "a", "msg_id": 1}}));
    let write = json!({"src": "c1", "dest": "n1", "body": {"type": "write", "key": "b", "value": 1, "msg_id": 2}});

    // The replies to 300 reads exceed the working memory. Those to 100 fit each time, if the memory is returned.
    for (reads, fits) in [(300, false), (100, true), (100, true)] {
        let (status, replies) = node.ask("POST", "/lines", &format!("{}{write}", read.repeat(reads)));

        let bodies: Vec<_> =
            replies.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["body"].take()).collect();
        let is_last_read_answered = bodies[reads - 1]["code"] != 11;
        assert_eq!(status, 200);
        assert_eq!(is_last_read_answered, fits, "{reads} reads");
        assert_eq!(bodies[reads]["type"], "write_ok");
    }
}

#[test]
fn paging_through_the_store_finds_a_key_that_has_moved() {
    let node = Node::with_redis("n1", &["--max-memory", "32MiB"]);
    let mut client = node.resp();
    let keys = Vec::from_iter((0..20_000).map(|at| at.to_string()));

    // Deleted keys leave a gap between the slots of `first` and `last`.
    client.expect(&[("SET first x", "+OK")]);
    client.pipeline(keys.chunks(1_000).map(|keys| format!("MSET {} x", keys.join(" x "))));
    client.expect(&[("SET last x", "+OK")]);
    client.pipeline(keys.chunks(1_000).map(|keys| format!("DEL {}", keys.join(" "))));
    until("only the kept tombstones remain", || node.metric("rumormill_tombstones") == 0);

    let next = node.json("/store?limit=1")["next"].take();

    // Large values make the store compact its slots, which moves `last` to before the cursor.
    client.expect(&[("SELECT 1", "+OK")]);
    client.pipeline((0..265).map(|at| format!("SET {at} {}", "x".repeat(60_000))));
    until("the keys have moved", || node.json("/store?limit=1")["next"] != next);

    assert!(node.body("GET", &format!("/store?from={next}"), "").contains("last"));
}

#[test]
fn kept_tombstones_count_neither_as_keys_nor_as_used_memory() {
    let node = Node::with_redis("n1", &["--max-memory", "32MiB"]);
    let mut client = node.resp();
    let figures = |client: &mut Resp| {
        let info = client.ask("INFO memory keyspace");
        let lines = info.lines().filter(|line| line.starts_with("used_memory:") || line.starts_with("db0:"));
        let used = node.metric("rumormill_used{table=\"store_memory_bytes\"}");
        (client.ask("DBSIZE"), lines.collect::<String>(), used, node.metric("rumormill_keys"))
    };
    client.expect(&[("SET live x", "+OK")]);
    let before = figures(&mut client);

    let deleted = 500;
    client.pipeline((0..deleted).flat_map(|at| [format!("SET gone:{at} x"), format!("DEL gone:{at}")]));

    assert_eq!(node.metric("rumormill_kept_tombstones"), deleted);
    assert_eq!(node.metric("rumormill_tombstones"), 0);
    assert_eq!(figures(&mut client), before);
    client.expect(&[("KEYS *", "[live]"), ("RANDOMKEY", "live")]);
}
