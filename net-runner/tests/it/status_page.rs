//! The status page reports what Redis clients and Prometheus see.

use crate::support::Node;

/// The text of a figure at the top of the page.
fn figure(page: &str, term: &str) -> String {
    let (_, rest) = page.split_once(&format!("<dt>{term}</dt><dd>")).unwrap_or_else(|| panic!("no {term} in {page}"));
    rest.split("</dd>").next().unwrap().replace("<small>", "").replace("</small>", "").replace("&nbsp;", " ")
}

#[test]
fn the_page_ignores_the_parameters_that_browsers_and_proxies_add() {
    let node = Node::start("n1", &[]);
    for path in ["/?authuser=0", "/page.css?v=2", "/page.js?v=2"] {
        assert_eq!(node.status("GET", path, ""), 200, "{path}");
    }
}

#[test]
fn the_page_agrees_with_dbsize_info_and_the_metrics() {
    let node = Node::with_redis("n1", &[]);
    let mut client = node.resp();
    client.expect(&[
        ("SET session token", "+OK"),
        ("EXPIRE session 600", ":1"),
        ("INCR visits", ":1"),
        ("HSET user name Ada plan free", ":2"),
        ("SET deleted 1", "+OK"),
        ("DEL deleted", ":1"),
        ("MGET session visits deleted", "[token 1 $-1]"),
        ("GET session", "token"),
        ("LPUSH queue job", "-ERR LPUSH is not supported..."),
        ("DBSIZE", ":3"),
        ("SELECT 2", "+OK"),
        ("SADD tags a b c", ":3"),
    ]);

    let page = node.body("GET", "/", "");
    let info = client.ask("INFO");
    for (term, expected) in [
        ("Keys", "4 db0: 3 · db2: 1"),
        ("Redis clients", "1"),
        ("Hit rate", "75.0 % of 4 reads"),
        ("Evictions", "0"),
        ("Refusals", "1 LPUSH: 1"),
    ] {
        assert_eq!(figure(&page, term), expected);
    }
    assert!(!page.to_lowercase().contains("unnamed") && !page.contains("Store entries"), "{page}");

    assert!(info.contains("keyspace_hits:3\r\nkeyspace_misses:1\r\n"), "{info}");
    let series = ["keys", "redis_lookups_total{kind=\"hit\"}", "redis_lookups_total{kind=\"miss\"}"];
    assert_eq!(series.map(|series| node.metric(&format!("rumormill_{series}"))), [4, 3, 1]);
    assert_eq!(node.json("/keys")["count"], 3);
}

#[test]
fn the_page_counts_evictions_and_writes_to_a_full_store() {
    let value = "v".repeat(60_000);
    for (policy, term, series) in [
        ("allkeys-lru", "Evictions", "rumormill_redis_evicted_keys_total{kind=\"allkeys_lru\"}"),
        ("noeviction", "Refusals", "rumormill_refused_full_writes_total{kind=\"store\"}"),
    ] {
        let node = Node::start("n1", &["--max-memory", "32MiB", "--eviction", policy]);
        // These 18 MB exceed the store's share of the budget.
        for key in 0..300 {
            node.ask("PUT", &format!("/keys/{key}"), &value);
        }

        let shown = figure(&node.body("GET", "/", ""), term);
        let count = node.metric(series);
        assert!(count > 0 && shown.split(' ').next() == Some(&count.to_string()), "{shown}, {count}");
    }
}
