//! `ctl import --from`, with a node or a scripted server as the source. `testing/checks/redis` has a real Redis.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::support::{Folder, Node, Signal, certificate, output, until};

/// Returns the exit code and all output.
fn import(target: &Node, url: &str, variables: &[(&str, &str)]) -> (i32, String) {
    let mut command = target.ctl_command(&["import", "--from", url]);
    let done = command.envs(variables.iter().copied()).output().unwrap();
    (done.status.code().unwrap(), String::from_utf8([done.stdout, done.stderr].concat()).unwrap())
}

/// Serves one client, and returns the URL. `reply` gets the words of each command, and `None` closes the connection.
fn scripted(mut reply: impl FnMut(&[&str]) -> Option<String> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    thread::spawn(move || -> Option<()> {
        let stream = listener.accept().unwrap().0;
        let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
        loop {
            // A command is a line with its number of words, and then two lines per word: its length and its text.
            let count = lines.next()?[1..].parse().unwrap();
            let words: Vec<_> = (0..count).map_while(|_| lines.nth(1)).collect();

            let reply = reply(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
            (&stream).write_all(format!("{reply}\r\n").as_bytes()).ok()?;
        }
    });
    url
}

/// A reply to one of the `SCAN` commands.
fn page(cursor: &str, strings: &[&str]) -> String {
    let bulks = strings.iter().map(|string| format!("\r\n${}\r\n{string}", string.len()));
    format!("*2\r\n+{cursor}\r\n*{}{}", strings.len(), bulks.collect::<Vec<_>>().concat())
}

#[test]
fn all_databases_are_copied_with_their_types_and_ttls() {
    let folder = Folder::new("migration");
    let source = Node::with_redis("n1", &[]);
    let target = Node::with_redis("n2", &["--data-dir", &folder.at("data")]);
    let mut writer = source.resp();
    writer.pipeline((0..2_500).flat_map(|at| [format!("SET key{at} {at}"), format!("HSET large field{at} {at}")]));
    writer.pipeline(["EXPIRE large 5000", r#"SET "\xff" "\x00" EX 5000"#, "SELECT 15", "SADD set a", "SET empty ''"]);
    target.resp().pipeline(["SET kept 1", "HSET large old 1"]);

    // Database 15 has 2 keys, and database 0 has 2,502. With `kept`, the target's database 0 then has 2,503.
    let url = format!("redis://{}", source.redis.unwrap());
    assert_eq!(import(&target, &format!("{url}/15"), &[]), (0, "ok: 2 keys\n".into()));
    assert_eq!(import(&target, &url, &[]), (0, "ok: 2504 keys\n".into()));
    assert_eq!(import(&target, &format!("redis://{}/0", target.redis.unwrap()), &[]), (0, "ok: 2503 keys\n".into()));
    let (code, text) = import(&target, &format!("{url}/99"), &[]);
    assert!(code == 3 && text.contains("cannot select database 99"), "{text}");

    let mut reader = target.resp();
    for key in ["large", r#""\xff""#] {
        let ttl_s: i64 = reader.ask(&format!("TTL {key}"))[1..].parse().unwrap();
        assert!((4_000..=5_000).contains(&ttl_s), "{key}");
    }
    reader.expect(&[
        ("DBSIZE", ":2503"),
        ("INCR key2499", ":2500"),
        ("TTL key0", ":-1"),
        (r#"GET "\xff""#, "\0"),
        ("HLEN large", ":2500"),
        ("HGET large field2499", "2499"),
        ("SELECT 15", "+OK"),
        ("SMEMBERS set", "[a]"),
        ("STRLEN empty", ":0"),
        ("DBSIZE", ":2"),
    ]);
}

#[test]
fn a_tls_source_is_copied_and_no_error_shows_its_password() {
    let folder = Folder::new("migration-tls");
    let (chain, key) = certificate(&folder, "first");
    let tokens = folder.at("tokens");
    let password = "p@ss/word%41:0123456789";
    fs::write(&tokens, format!("read {password}")).unwrap();
    let options = ["--redis-tls", "--tls-cert-file", &chain, "--tls-key-file", &key, "--tokens-file", &tokens];
    let source = Node::with_redis("n1", &options);
    let target = Node::with_redis("n2", &[]);
    let at = source.redis.unwrap();
    let trusted = ("SSL_CERT_FILE", &*chain);

    for (url, variables, code, part) in [
        (format!("rediss://default:{password}@{at}"), &[trusted][..], 0, "ok: 0 keys"),
        (format!("rediss://{at}"), &[trusted, ("REDISCLI_AUTH", password)], 0, "ok: 0 keys"),
        (format!("rediss://{at}"), &[trusted], 3, "set REDISCLI_AUTH"),
        (format!("rediss://:x{password}@{at}"), &[trusted], 3, "WRONGPASS"),
        (format!("rediss://:{password}@{at}"), &[], 3, "SSL_CERT_FILE"),
        (format!("rediss://:{password}@{at}"), &[], 3, "ssl_cert_reqs=none"),
        (format!("rediss://:{password}@{at}?ssl_cert_reqs=none"), &[], 0, "is not verified"),
        (format!("redis://:{password}@{at}?ssl=true"), &[trusted], 0, "ok: 0 keys"),
        (format!("rediss://{at}"), &[trusted, ("REDISCLI_AUTH", password), ("RUMORMILL_TOKEN", password)], 3, "NOAUTH"),
        (format!("redis://:{password}@{at}"), &[], 3, "rediss://"),
        (format!("redis://:{password}@{at}/x"), &[], 3, "must have the form"),
    ] {
        let (found, text) = import(&target, &url, variables);
        assert!(found == code && text.contains(part) && !text.contains("0123456789"), "{url}: {found} {text}");
    }
}

#[test]
fn each_key_that_cannot_be_copied_is_named_and_leaves_no_part_behind() {
    let target = Node::with_redis("n1", &[]);
    let mut is_deleted = false;
    let url = scripted(move |words| {
        Some(match words {
            ["INFO", "keyspace"] => "+db0:keys=7,subexpiry=1".into(),
            ["SCAN", ..] => page("0", &["queue", "denied", "gone", "good", "fields", "broken", "deleted"]),
            ["TYPE", "queue"] => "+list".into(),
            ["TYPE", "denied"] => "-NOPERM not this key".into(),
            ["TYPE", "fields"] => "+hash".into(),
            ["TYPE", "broken" | "deleted"] => "+set".into(),
            ["TYPE", _] | ["GET", "good"] => "+string".into(),
            ["GET", _] => "$-1".into(),
            ["PTTL", "deleted"] if is_deleted => ":-2".into(),
            ["PTTL", _] => ":-1".into(),
            ["HSCAN", ..] => page("0", &["field", "value"]),
            ["HPTTL", ..] => "*1\r\n:500".into(),
            ["SSCAN", _, "0", ..] => page("1", &["first"]),
            ["SSCAN", "deleted", ..] => {
                is_deleted = true;
                page("0", &[])
            }
            _ => "-ERR no".into(),
        })
    });

    let (code, text) = import(&target, &url, &[]);

    let expected = [
        "warning: the source has keys that cannot be copied (lists: 1); job queues and other users of these types will not work",
        r#"not copied: "queue" in database 0: the type list is not supported"#,
        r#"not copied: "denied" in database 0: the source replied: NOPERM not this key"#,
        r#"not copied: "fields" in database 0: TTLs of hash fields are not supported"#,
        r#"not copied: "broken" in database 0: the source replied: ERR no"#,
        "error: 1 keys were copied, but not the 4 listed above; expired or deleted meanwhile: 2",
    ];
    assert_eq!(code, 3);
    assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    target.resp().expect(&[("KEYS *", "[good]")]);
}

#[test]
fn fields_that_expire_during_an_import_are_no_change() {
    let target = Node::with_redis("n1", &[]);
    let mut readings = 0;
    let url = scripted(move |words| {
        readings += usize::from(words[0] == "SCAN");
        let is_first = readings == 1;
        Some(match words {
            ["INFO", "keyspace"] => "+db0:keys=4,subexpiry=3".into(),
            ["SCAN", ..] if is_first => page("0", &["emptied", "good", "racing", "shrunk"]),
            ["SCAN", ..] => page("0", &["good", "racing", "shrunk"]),
            ["TYPE", "good"] | ["GET", _] => "+string".into(),
            ["TYPE", _] => "+hash".into(),
            ["PTTL", _] => ":-1".into(),
            ["HSCAN", "shrunk", ..] if !is_first => page("0", &["lasting", "1"]),
            ["HSCAN", ..] => page("0", &["lasting", "1", "expiring", "2"]),
            ["HPTTL", ..] if is_first => "*2\r\n:-1\r\n:500".into(),
            // The field has expired between the two commands.
            ["HPTTL", "racing", ..] => "*2\r\n:-1\r\n:-2".into(),
            ["HPTTL", ..] => "*1\r\n:-1".into(),
            _ => "-ERR no".into(),
        })
    });

    let (_, text) = import(&target, &url, &[]);

    assert!(text.contains(r#"not copied: "racing" in database 0: TTLs of hash fields"#), "{text}");
    target.resp().expect(&[("GET good", "string"), ("HKEYS shrunk", "[lasting]"), ("EXISTS racing", ":0")]);
}

#[test]
fn a_source_that_disconnects_fails_the_import() {
    let target = Node::with_redis("n1", &[]);
    let url = scripted(|words| match words {
        ["SCAN", "0", ..] => Some(page("5", &[])),
        ["SCAN", ..] => None,
        _ => Some("-ERR no".into()),
    });

    let (code, text) = import(&target, &url, &[]);
    assert!(code == 3 && text.contains("closed the connection. Nothing was changed"), "{text}");
}

#[test]
fn a_source_that_fails_or_changes_in_the_second_reading_leaves_no_keys() {
    let target = Node::with_redis("n1", &[]);
    // These are more keys than one request to the node takes.
    let names: Vec<_> = (0..2_500).map(|at| format!("key{at}")).collect();

    for last_page in [None, Some(page("0", &["new"]))] {
        let first_page = page("5", &names.iter().map(String::as_str).collect::<Vec<_>>());
        let mut last_pages = [Some(page("0", &[])), last_page].into_iter();
        let url = scripted(move |words| match words {
            ["SCAN", "0", ..] => Some(first_page.clone()),
            ["SCAN", ..] => last_pages.next()?,
            ["TYPE" | "GET", _] => Some("+string".into()),
            ["PTTL", _] => Some(":-1".into()),
            _ => Some("-ERR no".into()),
        });

        let (code, text) = import(&target, &url, &[]);

        target.resp().expect(&[("DBSIZE", ":0")]);
        assert!(code == 3 && text.contains("Nothing was changed"), "{text}");
    }
}

/// A source with one set of two pages. `member` returns the member of a page, given the number of pages served so far.
fn paged_set(member: fn(usize) -> Option<String>) -> String {
    let mut pages = 0..;
    scripted(move |words| {
        Some(match words {
            ["SCAN", ..] => page("0", &["set"]),
            ["TYPE", _] => "+set".into(),
            ["MEMORY", ..] => ":9000000".into(),
            ["PTTL", _] => ":-1".into(),
            ["SSCAN", _, at, ..] => page(if *at == "0" { "1" } else { "0" }, &[&(member(pages.next()?)? + at)]),
            _ => "-ERR no".into(),
        })
    })
}

#[test]
fn a_large_collection_is_replaced_only_by_a_complete_copy_and_must_not_change() {
    let target = Node::with_redis("n1", &[]);

    let stable = paged_set(|_| Some("new".into()));
    assert_eq!(import(&target, &stable, &[]), (0, "ok: 1 keys\n".into()));

    // The first reading takes two pages. The source disconnects within the second, which leaves the previous copy.
    let dying = paged_set(|page| (page < 3).then(|| "lost".into()));
    assert_eq!(import(&target, &dying, &[]).0, 3);
    target.resp().expect(&[("SCARD set", ":2"), ("SMISMEMBER set new0 new1", "[:1 :1]")]);

    let (code, text) = import(&target, &paged_set(|page| Some(page.to_string())), &[]);
    assert!(code == 3 && text.contains(r#""set" in database 0 has changed"#), "{text}");
}

/// A string in a scripted source.
#[derive(Clone, Copy, Debug)]
struct Stored {
    name: &'static str,
    value: &'static str,
    ttl_ms: i64,
}

/// A source that has the first keys until `ctl` has read them, and then the others.
fn changing(first: Vec<Stored>, second: Vec<Stored>) -> String {
    let mut readings = 0;
    scripted(move |words| {
        // The scans that test the connection ask for one key.
        if matches!(words, ["SCAN", .., "1000"]) {
            readings += 1;
        }
        let keys = if readings <= 1 { &first } else { &second };
        let find = |name: &str| keys.iter().find(|key| key.name == name);

        Some(match words {
            ["SCAN", ..] => page("0", &keys.iter().map(|key| key.name).collect::<Vec<_>>()),
            ["TYPE", _] => "+string".into(),
            ["GET", name] => format!("+{}", find(name)?.value),
            ["PTTL", name] => format!(":{}", find(name)?.ttl_ms),
            _ => "-ERR no".into(),
        })
    })
}

#[test]
fn a_source_that_is_written_during_the_copy_fails_it_unless_that_is_accepted() {
    let target = Node::with_redis("n1", &[]);
    let a = Stored { name: "a", value: "1", ttl_ms: -1 };
    let b = Stored { name: "b", ..a };
    let expiring = |ttl_ms| Stored { ttl_ms, ..a };

    for (first, second, changed) in [
        (vec![a, b], vec![a, Stored { value: "2", ..b }], "b"),
        (vec![a, b], vec![b], "a"),
        (vec![a, b], vec![a], "b"),
        (vec![b], vec![a, b], "a"),
        (vec![a], vec![a, b], "b"),
        (vec![a], vec![expiring(5_000_000)], "a"),
        (vec![expiring(5_000_000)], vec![expiring(9_000_000)], "a"),
        (vec![expiring(5_000_000)], vec![], "a"),
    ] {
        let (code, text) = import(&target, &changing(first.clone(), second.clone()), &[]);
        let names_key = text.contains(&format!("\"{changed}\" in database 0 has changed"));
        assert!(code == 3 && names_key && text.contains("Stop its writers"), "{first:?} {second:?}: {text}");

        let accepted = target.ctl_output(&["import", "--no-verify", "--from", &changing(first, second)]);
        assert!(accepted.status.success(), "{accepted:?}");
    }

    // Neither expiry, nor a scan that repeats keys or changes their order, is a write.
    for (first, second) in [(vec![expiring(1), b], vec![b]), (vec![a, b, a], vec![b, a])] {
        let (code, text) = import(&target, &changing(first, second), &[]);
        assert_eq!(code, 0, "{text}");
    }
}

#[test]
fn a_source_that_counts_writes_fails_the_copy_after_the_first_reading_or_after_an_undone_change() {
    let target = Node::with_redis("n1", &[]);
    // The counts are those before, between and after the readings. A save lowers the count.
    for (counts, code, part, copied) in [
        ([5, 6, 6], 3, "is being written", ":0"),
        ([5, 5, 7], 3, "a key has changed", ":0"),
        ([5, 0, 0], 0, "ok: 1 keys", ":1"),
    ] {
        let mut counts = counts.into_iter();
        let url = scripted(move |words| {
            Some(match words {
                ["INFO", "persistence"] => format!("+rdb_changes_since_last_save:{}", counts.next()?),
                ["SCAN", ..] => page("0", &["key"]),
                ["TYPE" | "GET", _] => "+string".into(),
                ["PTTL", _] => ":-1".into(),
                _ => "-ERR no".into(),
            })
        });

        let (found, text) = import(&target, &url, &[]);

        assert!(found == code && text.contains(part), "{found} {text}");
        target.resp().expect(&[("DEL key", copied)]);
    }
}

/// A line for `/import/key` with one field of a hash.
fn part(name: &str, field: usize, value: &str) -> String {
    format!(r#"{{"type":"hash","name":"{name}","ttl_ms":5000000,"entries":[{{"field":"{field}","value":"{value}"}}]}}"#)
        + "\n"
}

#[test]
fn an_upload_that_is_interrupted_or_refused_changes_nothing() {
    let target = Node::with_redis("n1", &["--max-memory", "32MiB"]);
    let large = |count| (0..count).map(|at| part("key", at, &"v".repeat(500_000))).collect::<String>();
    // This is too large for one transaction.
    target.answers(&[("POST", "/import/key", &large(5), 200, "{}")]);

    // This upload ends without its last chunk.
    let first = part("key", 0, "v");
    let mut stream = target.connect();
    let head = "POST /import/key HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked";
    write!(stream, "{head}\r\n\r\n{:x}\r\n{first}\r\n", first.len()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let _ = stream.read_to_end(&mut Vec::new());

    // These uploads fail after their first line.
    for (rest, error) in [
        (part("other", 1, "v"), "the same hash, set or sorted set"),
        (r#"{"type":"set","name":"key","entries":[{"value":"v"}]}"#.into(), "the same hash, set or sorted set"),
        ("{".into(), "error"),
        ("x".repeat(6 << 20), "a line may have at most"),
        (part("key", 1, &"v".repeat(2 << 20)), "may have at most"),
        (large(44), "store full"),
    ] {
        let (_, reply) = target.ask("POST", "/import/key", &(first.clone() + &rest));
        assert!(reply.contains(error), "{error}: {reply}");
        target.resp().expect(&[("HLEN key", ":5"), ("HSTRLEN key 0", ":500000"), ("DBSIZE", ":1")]);
    }

    // The key still has its TTL too.
    target.resp().expect(&[("PERSIST key", ":1")]);
}

#[test]
fn a_node_that_crashes_while_it_writes_an_upload_keeps_the_old_value() {
    let folder = Folder::new("draft");
    let start = || Node::with_redis("n1", &["--max-memory", "32MiB", "--data-dir", &folder.at("data")]);
    let body = |count| (0..count).map(|at| part("key", at, &"v".repeat(2_000_000 / count))).collect::<String>();
    let target = start();
    let mut client = target.resp();
    let mut stream = target.connect();
    let slow = body(2_000);

    client.expect(&[("SET key text", "+OK")]);
    assert!(target.body("POST", "/import/key", &body(5)).contains("another type"));
    client.expect(&[("GET key", "text"), ("DEL key", ":1"), ("HSET key 0 old other old", ":2")]);

    let mut used_bytes = || -> usize {
        let info = client.ask("INFO memory");
        let digits = info.split("used_memory:").nth(1).unwrap().chars().take_while(char::is_ascii_digit);
        digits.collect::<String>().parse().unwrap()
    };
    let before = used_bytes();
    write!(stream, "POST /import/key HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{slow}", slow.len())
        .unwrap();
    until("the node writes", || used_bytes() > before + 10_000);
    target.crash();

    let target = start();
    let state = target.resp().pipeline(["HLEN key", "HGET key 0", "HGET key other", "TTL key"]);
    let is_old = state == [":2", "old", "old", ":-1"];
    let is_complete = state[0] == ":2000";
    assert!(is_old || is_complete, "{state:?}");

    // The remains of the crashed upload do not hinder the next one.
    target.answers(&[("POST", "/import/key", &body(5), 200, "{}")]);
    target.resp().expect(&[("HLEN key", ":5"), ("EXPIRE key 4000 GT", ":0")]);
}

#[test]
fn a_counter_whose_window_is_refused_does_not_keep_its_lasting_part() {
    let target = Node::with_redis("n1", &[]);
    let line =
        |value: i64, ttl| format!("{{\"type\":\"counter\",\"name\":\"c\",\"value\":{value},\"ttl_ms\":{ttl}}}\n");
    target.answers(&[("POST", "/import/key", &(line(7, "null") + &line(3, "900000")), 200, "{}")]);

    // The window is missing, or would overflow.
    for rest in [String::new(), line(i64::MAX, "900000")] {
        assert!(target.body("POST", "/import/key", &(line(1, "null") + &rest)).contains("error"));
        target.answers(&[("GET", "/counters/c", "", 200, "10")]);
    }
}

#[test]
fn a_full_cache_evicts_for_an_upload() {
    let target = Node::with_redis("n1", &["--max-memory", "32MiB", "--eviction", "allkeys-lru"]);
    for name in ["a", "b", "c", "d"] {
        let body: String = (0..12).map(|at| part(name, at, &"v".repeat(500_000))).collect();
        assert_eq!(target.body("POST", "/import/key", &body), "{}\n");
        target.resp().expect(&[(&format!("HLEN {name}"), ":12")]);
    }
}

#[test]
fn a_source_with_only_part_of_the_data_is_reported() {
    const DENIED: &str = "-NOPERM";
    let target = Node::with_redis("n1", &[]);
    for (replication, hello, keys, code, part) in [
        ("+master_link_status:down master_link_down_since_seconds:-1", DENIED, 5, 3, "has not synchronized"),
        ("+master_link_status:down master_link_down_since_seconds:9", DENIED, 5, 0, "miss recent writes"),
        ("+master_link_status:up", DENIED, 0, 0, "ok"),
        (DENIED, "*2\r\n+role\r\n+replica", 0, 3, "has not synchronized"),
        (DENIED, "*2\r\n+role\r\n+replica", 5, 0, "miss recent writes"),
        (DENIED, "*2\r\n+mode\r\n+cluster", 5, 0, "one shard"),
    ] {
        let url = scripted(move |words| match words {
            ["SCAN", ..] => Some(page("0", &[])),
            ["INFO", "replication"] => Some(replication.into()),
            ["HELLO", _] => Some(hello.into()),
            ["DBSIZE"] => Some(format!(":{keys}")),
            _ => Some("-ERR no".into()),
        });

        let (found, text) = import(&target, &url, &[]);
        assert!(found == code && text.contains(part), "{replication} {hello}: {found} {text}");
    }
}

#[test]
fn a_source_without_a_password_is_not_sent_the_one_in_the_environment() {
    let url = scripted(|words| match words {
        ["SCAN", ..] => Some(page("0", &[])),
        ["AUTH", ..] => None,
        _ => Some("-ERR no".into()),
    });

    assert_eq!(import(&Node::with_redis("n1", &[]), &url, &[("REDISCLI_AUTH", "secret")]), (0, "ok: 0 keys\n".into()));
}

/// What is delayed between the reading of a TTL and its write.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Delayed {
    Reply,
    Target,
}

#[test]
fn a_late_reply_or_a_suspended_target_does_not_lengthen_a_ttl() {
    const DELAY: Duration = Duration::from_secs(2);
    let check = |delayed: Delayed| {
        let target = Arc::new(Node::with_redis("n1", &[]));
        let node = Arc::downgrade(&target);
        let mut readings = 0;
        let url = scripted(move |words| {
            readings += usize::from(words[0] == "PTTL");
            Some(match words {
                ["SCAN", ..] => page("0", &["key"]),
                ["TYPE" | "GET", _] => "+string".into(),
                ["PTTL", _] if readings == 1 => ":5000000".into(),
                ["PTTL", _] => {
                    let node = node.upgrade()?;
                    node.signal(Signal::STOP);
                    let resumed = thread::spawn(move || {
                        thread::sleep(DELAY);
                        node.signal(Signal::CONT);
                    });
                    if delayed == Delayed::Reply {
                        resumed.join().ok()?;
                    }
                    ":5000000".into()
                }
                _ => "-ERR no".into(),
            })
        });

        // The scripted TTL does not run down, which on a slow machine would look like a renewal.
        assert!(target.ctl_output(&["import", "--no-verify", "--from", &url]).status.success());

        // A slow machine only lowers the TTL.
        let ttl_ms: u64 = target.resp().ask("PTTL key")[1..].parse().unwrap();
        assert!(ttl_ms <= 4_999_000, "{delayed:?}: {ttl_ms}");
    };

    thread::scope(|scope| {
        scope.spawn(|| check(Delayed::Reply));
        check(Delayed::Target);
    });
}

#[test]
fn no_usage_error_repeats_a_password() {
    for url in ["redis://ada:\"Hunter2@127.0.0.1:1/0", "redis://127.0.0.1:1?password=Hunter2", ":Hunter2@127.0.0.1:1"] {
        for args in ["import URL", "import --wait URL", "import --wait=URL", "import --stale=URL", "URL import"] {
            let args = format!("ctl {}", args.replace("URL", url));
            let done = output(&args.split(' ').collect::<Vec<_>>());
            let text = String::from_utf8(done.stderr).unwrap().to_lowercase();
            assert!(
                done.status.code() == Some(2) && text.contains("***") && !text.contains("unter2"),
                "{args}: {text}"
            );
        }
    }

    let done = output(&["ctl", "--node", "redis://ada:Hunter2@127.0.0.1:1/0", "get", "key"]);
    assert!(String::from_utf8(done.stderr).unwrap().contains("at ***@127.0.0.1"));
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs Debian, as the image's build does; the gate runs it"]
fn the_image_has_the_root_certificates_of_its_build_system() {
    const ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";
    let roots = fs::read(ROOTS).unwrap();
    let folder = Folder::new("image");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/image-files");

    assert!(std::process::Command::new(script).args(["/bin/sh", &folder.at("out")]).status().unwrap().success());

    assert!(fs::read(folder.at(&format!("out/system{ROOTS}"))).unwrap() == roots);
}
