//! Redis clients of a store that is nearly full, and of a full disk.

use std::assert_matches;

use crate::support::{Folder, Node, until};

/// Runs a check on a node without a disk and on one with a disk. Each can store 200 keys.
fn with_and_without_disk(name: &str, options: &[&str], check: impl Fn(&Node)) {
    let folder = Folder::new(name);
    for disk in [&["--data-dir=off"][..], &["--data-dir", &folder.at("data")]] {
        check(&Node::with_redis("n1", &[&["--max-keys=200"], options, disk].concat()));
    }
}

#[test]
fn growth_is_refused_at_95_percent() {
    with_and_without_disk("redis-oom", &[], |node| {
        let mut client = node.resp();
        assert!(client.pipeline(["SET k0 overwritten"; 300]).iter().all(|reply| reply == "+OK"));

        // 95 % of 200 keys are 190.
        let replies = client.pipeline((0..200).map(|number| format!("SET k{number} v EX 1000")));
        assert!(replies[..190].iter().all(|reply| reply == "+OK"), "{replies:?}");
        assert!(replies[190..].iter().all(|reply| reply.starts_with("-OOM ")), "{replies:?}");
        assert_eq!(node.metric("rumormill_redis_errors_total{kind=\"oom\"}"), 10);
        assert_eq!(node.metric("rumormill_refused_full_writes_total{kind=\"store\"}"), 10);

        let info = client.ask("INFO memory");
        assert!(
            info.contains("\nused_memory:") && !info.contains("\nused_memory:0") && info.contains("\nmaxmemory:"),
            "{info}"
        );

        client.expect(&[
            ("GET k0", "v"),
            ("MULTI", "+OK"),
            ("INCR n", "+QUEUED"),
            ("EXEC", "-EXECABORT Transaction discarded because of: OOM ..."),
            ("DEL k0 k1", ":2"),
            ("INCR n", ":1"),
        ]);

        // Other interfaces can use the rest.
        for number in 0..5 {
            assert_eq!(node.status("PUT", &format!("/keys/http{number}"), "v") / 100, 2);
        }
        client.expect(&[("INCR n", "-OOM ..."), ("FLUSHDB", "+OK"), ("DBSIZE", ":0"), ("SET a b", "+OK")]);
    });
}

#[test]
#[cfg(feature = "redis-scripts")]
fn a_script_in_a_full_store_can_delete_but_not_add() {
    with_and_without_disk("redis-scripts", &[], |node| {
        node.resp().expect(&[
            (r#"EVAL "for i = 1, 190 do redis.call('SET', i, i) end return redis.call('DBSIZE')" 0"#, ":190"),
            (r#"EVAL "return redis.call('INCR', 'n')" 0"#, "-OOM ..."),
            (r#"EVAL "return redis.call('DEL', 1)" 0"#, ":1"),
            (r#"EVAL "return redis.call('INCR', 'n')" 0"#, ":1"),
        ]);
    });
}

#[test]
fn eviction_deletes_the_keys_nearest_their_deadlines() {
    with_and_without_disk("redis-eviction", &["--eviction=volatile-ttl"], |node| {
        let mut client = node.resp();
        client.expect(&[("SET forever v", "+OK"), ("SET late v EX 99999", "+OK")]);

        let replies = client.pipeline((0..500).map(|number| format!("SET k{number} v EX {}", 1_000 + 100 * number)));
        assert!(replies.iter().all(|reply| reply == "+OK"), "{replies:?}");

        // Of the 502 keys, those with the latest deadlines remain.
        client.expect(&[("EXISTS forever late k330 k499", ":4"), ("EXISTS k0 k300", ":0")]);
        let keys: u64 = client.ask("DBSIZE")[1..].parse().unwrap();
        assert!((175..=190).contains(&keys), "{keys}");
        assert_eq!(node.metric("rumormill_redis_evicted_keys_total{kind=\"volatile_ttl\"}"), 502 - keys);

        // Keys without a deadline are never evicted.
        let replies = client.pipeline((0..200).map(|number| format!("SET p{number} v")));
        // With `forever`, 189 keys reach 95 % of the store.
        assert_eq!(replies.iter().position(|reply| reply.starts_with("-OOM ")), Some(189));
        client.expect(&[("EXISTS forever", ":1")]);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn replies_that_depend_on_a_failed_disk_write_become_errors() {
    let folder = Folder::new("redis-full-disk");
    let node = Node::with_redis("n1", &["--data-dir", &folder.at("data")]);
    let mut client = node.resp();

    // A busy machine can split the pipeline. After the rollback, reads succeed and `PING` reports the full disk.
    until("a read depends on the failed write", || {
        node.lift_file_limit();
        until("the disk accepts writes", || client.ask("MSET a 1 b 1") == "+OK");
        node.limit_file_bytes(0);

        let replies = client.pipeline(["GET a", "INCR a", "GET b", "GET a", "PING"]);
        let words: Vec<_> = replies.iter().filter_map(|reply| reply.split(' ').next()).collect();
        assert_matches!(words[..], ["1", "-MISCONF", "1", "-MISCONF" | "1", _], "{replies:?}");
        words[3..] == ["-MISCONF", "+PONG"]
    });
    client.expect(&[("GET a", "1"), ("SET b 2", "-MISCONF ...")]);

    // A failed transaction also undoes its `SELECT`.
    node.lift_file_limit();
    until("the disk accepts writes again", || client.ask("INCR a") == ":2");
    node.limit_file_bytes(0);
    client.expect(&[
        ("MULTI", "+OK"),
        ("SELECT 1", "+QUEUED"),
        ("SET c 1", "+QUEUED"),
        ("EXEC", "-MISCONF ..."),
        ("GET b", "1"),
    ]);
}

#[test]
fn a_large_set_is_scanned_in_pages_and_renamed() {
    let node = Node::with_redis("n1", &[]);
    let mut client = node.resp();
    let sadd =
        |first: usize| (first..first + 1_000).fold("SADD large".into(), |line: String, at| format!("{line} {at}"));
    assert!(client.pipeline((0..10).map(|at| sadd(1_000 * at))).iter().all(|reply| reply == ":1000"));

    let page = client.ask("SSCAN large 0 COUNT 5");
    assert!(page.len() < 200, "{page}");

    client.expect(&[
        ("RENAME large other", "+OK"),
        ("SCARD other", ":10000"),
        ("UNLINK other", ":1"),
        ("DBSIZE", ":0"),
    ]);
}

#[test]
#[cfg(target_os = "linux")]
fn a_node_uses_no_transparent_huge_pages() {
    let node = Node::start("n1", &[]);
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.process.id())).unwrap();
    assert!(!status.contains("THP_enabled:\t1"), "{status}");
}
