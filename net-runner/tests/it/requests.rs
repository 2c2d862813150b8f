//! Requests are either honored in full or rejected, and rejections are visible in the metrics.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::Shutdown;

use crate::support::{Folder, Node, until};

/// The status line and the headers of the response to a `GET`, in lower case.
fn head(node: &Node, path: &str, headers: &str) -> String {
    let mut stream = node.connect();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\n{headers}\r\n").unwrap();
    let lines = BufReader::new(stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join("\n").to_lowercase()
}

#[test]
fn no_write_ignores_a_condition_a_range_a_ttl_or_members() {
    let node = Node::start("n1", &[]);
    node.answers(&[("PUT", "/keys/k", "old", 200, "")]);
    let maelstrom =
        ["PUT /store/k", "DELETE /store/k", "POST /set", "POST /counter", "POST /lines", "DELETE /members/n2"];
    let others = ["PUT /keys/k", "DELETE /keys/k", "POST /counters/c", "DELETE /counters/c", "PUT /sets/s/e"];

    for (method, path) in maelstrom.iter().chain(&others).map(|request| request.split_once(' ').unwrap()) {
        for header in ["if-match: \"a\"", "if-none-match: *", "if-unmodified-since: x", "content-range: bytes 6-6/7"] {
            let (status, text) = node.ask_with(method, path, &format!("{header}\r\n"), "1");
            assert!(status == 400 && text.contains("not supported"), "{method} {path} {header}: {text}");
        }
    }

    for (method, path) in maelstrom.map(|request| request.split_once(' ').unwrap()) {
        for name in ["ttl", "members"] {
            node.answers(&[(method, &format!("{path}?{name}=1"), "1", 400, name)]);
        }
    }

    // None of those requests has written anything. Reads may have a condition.
    assert_eq!(node.ask_with("GET", "/keys/k", "if-none-match: \"a\"\r\n", ""), (200, "old".into()));
    node.answers(&[
        ("GET", "/counter", "", 200, r#"{"value":0}"#),
        ("PUT", "/store/5?integer=false", "7", 200, "ts"),
        ("GET", "/keys/5", "", 200, "7"),
    ]);
}

#[test]
fn a_misspelled_parameter_is_rejected() {
    let node = Node::start("n1", &[]);

    node.answers(&[
        ("PUT", "/store/5?integr", "7", 400, "unknown parameter `integr`. Allowed: integer"),
        ("PUT", "/store/5?integer=maybe", "7", 400, "integer must be true or false"),
        ("GET", "/store?prefix=a", "", 400, "Allowed: from, limit"),
        ("GET", "/ready?rediss", "", 400, "Allowed: redis"),
        ("POST", "/leave?dry_run", "", 400, "Allowed: none"),
        ("GET", "/store", "", 200, r#""count":0"#),
    ]);
}

#[test]
fn a_ttl_may_have_a_unit() {
    let node = Node::start("n1", &[]);
    node.answers(&[
        ("PUT", "/keys/long?ttl=1.5h", "x", 200, "ts"),
        ("PUT", "/keys/short?ttl=250ms", "x", 200, "ts"),
        ("PUT", "/keys/a?ttl=1w", "x", 400, "ms, s, m, h or d"),
        ("PUT", "/keys/a?ttl=99999d", "x", 400, "to 4294967295 seconds"),
    ]);

    let ttl_s = node.json("/keys?prefix=long")["entries"][0]["ttl"].as_u64().unwrap();
    assert!((5_000..=5_400).contains(&ttl_s), "{ttl_s}");
    until("the key expires", || node.status("GET", "/keys/short", "") == 404);
}

#[test]
fn size_errors_explain_counting_and_exclude_truncated_bodies() {
    let node = Node::start("n1", &["--max-text-bytes", "32"]);
    node.answers(&[
        ("PUT", "/keys/k", &"\n".repeat(17), 413, "the key has 1 bytes and the value 34. To allow more"),
        ("PUT", "/keys/k?ttl=9", &"x".repeat(32), 413, "for the TTL"),
        ("PUT", "/store/k", &format!("\"{}\"", "\\n".repeat(17)), 400, "after JSON escaping"),
    ]);

    // A truncated or malformed body is a bad request, and not a large one.
    for rest in ["content-length: 9\r\n\r\nx", "transfer-encoding: chunked\r\n\r\nzz\r\n"] {
        let mut stream = node.connect();
        let mut response = String::new();
        write!(stream, "PUT /keys/k HTTP/1.1\r\nhost: localhost\r\n{rest}").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.1 400"), "{rest}: {response}");
    }
}

#[test]
fn metrics_show_capacity_use_and_rejected_writes() {
    let node = Node::start("n1", &["--max-keys", "1", "--max-values", "1"]);
    node.answers(&[
        ("PUT", "/keys/a", "1", 200, ""),
        ("PUT", "/keys/b", "1", 503, "store full"),
        ("PUT", "/store/b", "1", 503, "store full"),
        ("POST", "/counters/b", "1", 503, "store full"),
        ("POST", "/set", "1", 200, ""),
        ("POST", "/set", "2", 507, "set full"),
    ]);

    let keys =
        ["capacity", "used", "free"].map(|name| node.metric(&format!("rumormill_{name}{{table=\"store_keys\"}}")));
    let rejected =
        ["store", "set"].map(|kind| node.metric(&format!("rumormill_refused_full_writes_total{{kind=\"{kind}\"}}")));
    assert_eq!(keys, [1, 1, 0]);
    assert_eq!(rejected, [3, 1]);
}

#[test]
fn metrics_have_the_format_that_the_client_accepts() {
    let node = Node::start("n1", &[]);
    let accept = "accept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5\r\n";
    let open = node.ask_with("GET", "/metrics", accept, "").1;
    let plain = node.body("GET", "/metrics", "");

    assert!(open.contains("# TYPE rumormill_lines counter\n") && open.ends_with("# EOF\n"), "{open}");
    assert!(plain.contains("# TYPE rumormill_lines_total counter\n") && !plain.contains("# EOF"), "{plain}");
    assert!([open, plain].iter().all(|text| text.contains("# TYPE rumormill_build_info gauge\n")));

    assert!(head(&node, "/metrics", accept).contains("content-type: application/openmetrics-text"));
    assert!(head(&node, "/metrics", "").contains("content-type: text/plain; version=0.0.4"));
}

#[test]
fn proxies_and_clients_get_the_headers_that_they_need() {
    let folder = Folder::new("headers");
    std::fs::write(folder.at("tokens"), "read read-read-read-1").unwrap();
    let node = Node::start("n1", &["--tokens-file", &folder.at("tokens")]);

    let challenge = head(&node, "/changes", "");
    assert!(["basic", "bearer"].iter().all(|scheme| challenge.contains(&format!("www-authenticate: {scheme} "))));
    assert!(head(&node, "/changes", "authorization: Bearer read-read-read-1\r\n").contains("x-accel-buffering: no"));
}

#[test]
fn a_member_that_shut_down_counts_as_departed_if_it_will_be_evicted() {
    let one = Node::start("n1", &["--forget-after=1h"]);
    let folder = Folder::new("departed");
    let two = Node::start("n2", &["--forget-after=1h", "--data-dir", &folder.at("data"), &one.join("n1")]);
    until("the node joins", || two.is_ready());
    assert_eq!(one.metric("rumormill_departed_members"), 0);

    assert!(two.stop().success());

    until("it has departed", || one.metric("rumormill_departed_members") == 1);
}
