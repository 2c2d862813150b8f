//! `ctl import --from`, with a node or a scripted server as the source. `testing/checks/redis` has a real Redis.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::thread;

use crate::secrets::certificate;
use crate::support::{Folder, Node, binary};

/// Returns the exit code and all output.
fn import(target: &Node, url: &str, variables: &[(&str, &str)]) -> (i32, String) {
    let mut command = binary(&["ctl", "--node", &target.http.to_string(), "import", "--from", url]);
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
            let count = lines.next()?[1..].parse().unwrap();
            let words: Vec<_> = (0..count).map_while(|_| lines.nth(1)).collect();
            let reply = reply(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
            (&stream).write_all(format!("{reply}\r\n").as_bytes()).ok()?;
        }
    });
    url
}

fn page(cursor: &str, strings: &[&str]) -> String {
    let bulks = strings.iter().map(|string| format!("\r\n${}\r\n{string}", string.len()));
    format!("*2\r\n+{cursor}\r\n*{}{}", strings.len(), bulks.collect::<Vec<_>>().concat())
}

#[test]
fn all_databases_are_copied_with_their_types_and_ttls() {
    let folder = Folder::new("migration");
    let (source, target) = (Node::with_redis("n1", &[]), Node::with_redis("n2", &["--data-dir", &folder.at("data")]));
    let mut writer = source.resp();
    writer.pipeline((0..2_500).flat_map(|at| [format!("SET key{at} {at}"), format!("HSET large field{at} {at}")]));
    writer.pipeline(["EXPIRE large 5000", r#"SET "\xff" "\x00" EX 5000"#, "SELECT 15", "SADD set a", "SET empty ''"]);
    target.resp().pipeline(["SET kept 1", "HSET large old 1"]);
    let url = format!("redis://{}", source.redis.unwrap());
    assert_eq!(import(&target, &format!("{url}/15"), &[]), (0, "ok: 2 keys\n".into()));
    assert_eq!(import(&target, &url, &[]), (0, "ok: 2504 keys\n".into()));
    let mut reader = target.resp();
    for key in ["large", r#""\xff""#] {
        assert!((4_000..=5_000).contains(&reader.ask(&format!("TTL {key}"))[1..].parse::<i64>().unwrap()), "{key}");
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
fn a_source_with_tls_and_a_password_is_copied_and_no_error_shows_the_password() {
    let folder = Folder::new("migration-tls");
    let (chain, key) = certificate(&folder, "source");
    let (tokens, password) = (folder.at("tokens"), "p@ss/word%41:0123456789");
    fs::write(&tokens, format!("read {password}")).unwrap();
    let options = ["--redis-tls", "--tls-cert-file", &chain, "--tls-key-file", &key, "--tokens-file", &tokens];
    let (source, target) = (Node::with_redis("n1", &options), Node::with_redis("n2", &[]));
    let (at, trusted) = (source.redis.unwrap(), ("SSL_CERT_FILE", &*chain));
    for (url, variables, code, part) in [
        (format!("rediss://default:{password}@{at}"), &[trusted][..], 0, "ok: 0 keys"),
        (format!("rediss://{at}"), &[trusted, ("REDISCLI_AUTH", password)], 0, "ok: 0 keys"),
        (format!("rediss://{at}"), &[trusted], 3, "set REDISCLI_AUTH"),
        (format!("rediss://:x{password}@{at}"), &[trusted], 3, "WRONGPASS"),
        (format!("rediss://:{password}@{at}"), &[], 3, "SSL_CERT_FILE"),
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
        r#"not copied: "queue" in database 0: the type list is not supported"#,
        r#"not copied: "denied" in database 0: the source replied: NOPERM not this key"#,
        r#"not copied: "fields" in database 0: TTLs of hash fields are not supported"#,
        r#"not copied: "broken" in database 0: the source replied: ERR no"#,
        "error: 1 keys were copied, but not the 4 listed above; expired or deleted meanwhile: 2",
    ];
    assert_eq!((code, text.lines().collect::<Vec<_>>()), (3, expected.into()));
    target.resp().expect(&[("KEYS *", "[good]")]);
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
    assert!(code == 3 && text.contains("closed the connection. The copy stopped"), "{text}");
}
