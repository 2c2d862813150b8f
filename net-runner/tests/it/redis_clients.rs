//! Redis clients against real processes: the `redis` crate, durability, replication and access.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::BufReader;
use std::sync::Arc;

use redis::Commands as _;
use rumormill_cluster::runner::transport::tls::provider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::support::resp::{REDIS, Resp};
use crate::support::{Folder, Node, binary, certificate, secret, until};

#[test]
fn the_redis_crate_works_with_both_protocols() {
    let node = Node::with_redis("n1", &[]);
    for (database, protocol) in [(0, "resp2"), (1, "resp3")] {
        let url = format!("redis://{}/{database}?protocol={protocol}", node.redis.unwrap());
        let mut client = redis::Client::open(url).unwrap().get_connection().unwrap();

        let name = &b"blob\xff\r\n"[..];
        let blob = (0..=255).cycle().take(1 << 20).collect::<Vec<u8>>();
        let () = client.set_ex(name, &blob, 100).unwrap();
        assert!(client.get::<_, Vec<u8>>(name).unwrap() == blob);
        assert!((1..=100).contains(&client.ttl::<_, i64>(name).unwrap()));

        let mut transaction = redis::pipe();
        transaction.atomic().incr("hits", 5).expire("hits", 60).get("hits").get("missing");
        assert_eq!(transaction.query(&mut client), Ok((5, true, "5".to_owned(), None::<String>)));

        let () = client.hset_multiple("hash", &[("a", 1), ("b", 2)]).unwrap();
        assert_eq!(client.hgetall("hash"), Ok(BTreeMap::from([("a".to_owned(), 1), ("b".to_owned(), 2)])));
        assert_eq!(client.sadd("set", &[1, 2, 2]), Ok(2));
        assert_eq!(client.smembers("set"), Ok(BTreeSet::from([1, 2])));
        assert_eq!(client.get::<_, String>("set").unwrap_err().code(), Some("WRONGTYPE"));

        let names: BTreeSet<String> = client.scan_match("h*").unwrap().map(Result::unwrap).collect();
        assert_eq!(names, ["hash".to_owned(), "hits".to_owned()].into());
    }

    // Each protocol had one connection, and one `WRONGTYPE`.
    assert_eq!(node.metric("rumormill_redis_errors_total{kind=\"command\"}"), 2);
    assert_eq!(node.metric("rumormill_redis_connections_total{kind=\"accepted\"}"), 2);
    until("the connections are closed", || node.metric("rumormill_redis_clients") == 0);

    assert_eq!(node.status("PUT", "/keys/shared", "over HTTP") / 100, 2);
    let mut client = node.resp();
    assert_eq!(client.ask("GET shared"), "over HTTP");

    assert!(node.stop().success());
    assert_eq!(client.reply(), "closed");
}

#[test]
fn a_pipeline_reads_its_own_writes_and_survives_a_kill() {
    let folder = Folder::new("redis-disk");
    let options = ["--data-dir", &folder.at("data")];
    let node = Node::with_redis("n1", &options);
    node.resp().expect(&[
        ("SET a 1", "+OK"),
        ("INCR a", ":2"),
        ("GET a", "2"),
        ("EXPIRE a 1000", ":1"),
        ("HSET h f v g w", ":2"),
        ("HDEL h g", ":1"),
        ("HGETALL h", "[f v]"),
        ("SET gone x", "+OK"),
        ("DBSIZE", ":3"),
        ("KEYS g*", "[gone]"),
        ("SADD s m", ":1"),
        ("SCAN 0 TYPE set", "[0 [s]]"),
        ("DEL gone", ":1"),
        ("SELECT 1", "+OK"),
        ("SET flushed x", "+OK"),
        ("FLUSHDB", "+OK"),
        ("EXISTS flushed", ":0"),
    ]);

    // The process is killed with most of these commands still in flight.
    let mut client = node.resp();
    client.send("MULTI\r\nINCR x\r\nINCR y\r\nEXEC\r\n".repeat(2_000));
    // These are the four replies of each of the first 100 transactions.
    let mut acknowledged = String::new();
    for _ in 0..400 {
        acknowledged = client.reply();
    }
    node.crash();
    assert_eq!(acknowledged, "[:100 :100]");

    let node = Node::with_redis("n1", &options);
    let mut client = node.resp();
    let x = client.ask("GET x");
    let y = client.ask("GET y");
    assert!(x.parse::<u32>().unwrap() >= 100 && x == y, "{x} {y}");
    client.expect(&[("MGET a gone", "[2 $-1]"), ("HGETALL h", "[f v]"), ("PERSIST a", ":1"), ("DBSIZE", ":5")]);
}

#[test]
fn wait_counts_other_members_and_a_scan_can_change_nodes() {
    let first = Node::with_redis("n1", &["--redis-primary=off"]);
    let second = Node::with_redis("n2", &["--redis-primary=off", &first.join("n1")]);
    let mut clients = [first.resp(), second.resp()];
    until("the first node knows the second", || first.metric("rumormill_members") == 2);

    let names: BTreeSet<_> = (0..60).map(|number| format!("k{number}")).collect();
    assert!(clients[0].pipeline(names.iter().map(|name| format!("INCR {name}"))).iter().all(|reply| reply == ":1"));
    clients[0].expect(&[("WAIT 1 0", ":1"), ("WAIT 5 0", ":1")]);

    // The two nodes serve the pages in turns.
    let mut cursor = "0".to_owned();
    let mut seen = Vec::new();
    for page in 0.. {
        let client = &mut clients[page % 2];
        // A counter that becomes a plain string moves to another slot.
        client.expect(&[(&format!("SET k{} x", page * 7 % 60), "+OK"), ("WAIT 1 0", ":1")]);

        let reply = client.ask(&format!("SCAN {cursor} COUNT 7")).replace(['[', ']'], "");
        let mut words = reply.split_whitespace().map(str::to_owned);
        cursor = words.next().unwrap();
        seen.extend(words);
        if cursor == "0" {
            // 60 keys need at least nine pages of 7.
            assert!(page >= 8);
            break;
        }
    }
    seen.sort();
    assert_eq!(seen, Vec::from_iter(names));

    second.crash();
    clients[0].expect(&[("SET alone x", "+OK"), ("WAIT 1 50", ":0")]);
}

#[test]
fn a_node_is_loading_until_its_cluster_is_ready() {
    let waiting = Node::start("n3", &[REDIS, "--redis-primary=off", "--expect-members=2"]);
    waiting.resp().expect(&[
        ("PING", "-LOADING ..."),
        ("GET a", "-LOADING ..."),
        ("SET a 1", "-LOADING ..."),
        ("INFO persistence", "# Persistence\r\nloading:1..."),
    ]);
}

#[test]
fn a_token_is_the_password_and_every_command_checks_its_role() {
    let folder = Folder::new("redis-tokens");
    let tokens = "read reader-0123456789\nadmin admin-0123456789\n";
    fs::write(folder.at("tokens"), format!("{tokens}write writer-0123456789")).unwrap();
    let node = Node::with_redis("n1", &["--tokens-file", &folder.at("tokens")]);

    node.resp().expect(&[
        ("GET a", "-NOAUTH ..."),
        ("HELLO 3", "-NOAUTH ..."),
        ("AUTH wrong", "-WRONGPASS ..."),
        ("HELLO 2 AUTH anyone reader-0123456789", "[server redis ..."),
        ("GET a", "$-1"),
        ("SET a 1", "-NOPERM ..."),
        ("MULTI", "+OK"),
        ("DEL a", "-NOPERM ..."),
        ("EXEC", "-EXECABORT ..."),
        ("AUTH admin-0123456789", "+OK"),
        ("FLUSHALL", "+OK"),
    ]);

    // Only an authenticated client may send a long argument.
    let large = format!("*2\r\n$4\r\nECHO\r\n$20000\r\n{}", "x".repeat(20_000));
    node.resp().expect(&[(&large, "-ERR Protocol error: unauthenticated bulk length...")]);

    let mut writer = node.resp();
    writer.expect(&[
        ("AUTH default writer-0123456789", "+OK"),
        (&large, "xxx..."),
        ("FLUSHDB", "-NOPERM ..."),
        ("SELECT 1", "+OK"),
        ("FLUSHDB", "+OK"),
        ("FLUSHALL", "-NOPERM ..."),
    ]);

    fs::write(folder.at("tokens"), tokens).unwrap();
    until("the token is revoked", || writer.ask("SET a 1").starts_with("-NOAUTH"));
}

#[test]
fn tls_uses_the_certificate_of_https() {
    let folder = Folder::new("redis-tls");
    let (chain, key) = certificate(&folder, "first");
    fs::write(folder.at("node.toml"), format!("redis-tls = true\ntls-cert-file = '{chain}'\ntls-key-file = '{key}'"))
        .unwrap();
    let node = Node::with_redis("n1", &["--config", &folder.at("node.toml")]);
    node.resp().expect(&[("PING", "-ERR this port requires TLS...")]);

    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(&chain).unwrap()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let mut config = config.with_no_client_auth();
    config.alpn_protocols = vec![b"redis".to_vec()];
    let tls = rustls::ClientConnection::new(Arc::new(config), "127.0.0.1".try_into().unwrap());
    let mut client = Resp(BufReader::new(rustls::StreamOwned::new(tls.unwrap(), node.resp().0.into_inner())));

    until("the node has caught up", || client.ask("PING") == "+PONG");
    let value = "v".repeat(60_000);
    client.expect(&[(&format!("SET a {value}"), "+OK"), ("MGET a a a", &format!("[{value} {value} {value}]"))]);
    client.expect(&[("QUIT", "+OK"), ("", "closed")]);
}

#[test]
fn unsafe_or_incomplete_options_exit_with_2() {
    for (options, part) in [
        (&["--redis=0.0.0.0:0"][..], "requires --tokens-file"),
        (&["--redis=0.0.0.0:0", "--tokens-file=off"], "requires --tokens-file with a file"),
        (&[REDIS, "--redis-tls"], "requires --tls-cert-file"),
        (&[REDIS, "--eviction=allkeys-lfu"], "volatile-ttl"),
    ] {
        let mut command = binary(&["--name=n1", "--listen=127.0.0.1:0", "--http=off"]);
        let output = command.args(options).env("RUMORMILL_SECRET", secret()).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(2) && error.contains(part), "{error}");
    }
}

#[test]
fn the_first_refusal_of_each_command_is_logged_with_its_remedy() {
    let node = Node::with_redis("n1", &["--redis-primary=off", "--redis-scripts=false"]);

    node.resp().pipeline(["EVAL secret 0", "EVAL secret 0", "NOSUCH secret", "SET lock secret NX"]);

    let mut refusals = Vec::new();
    until("the last refusal is logged", || {
        refusals.extend(node.log.lock().unwrap().try_iter().filter(|line| line.contains("refused the Redis command")));
        refusals.last().is_some_and(|line| line.contains("--redis-local-nx"))
    });
    assert!(refusals.len() == 3 && refusals[0].contains("--redis-scripts"), "{refusals:?}");
    assert!(!refusals.concat().contains("secret"), "{refusals:?}");
    assert_eq!(node.metric(r#"rumormill_redis_refusals_total{command="eval"}"#), 2);
}

#[test]
fn watch_sees_the_writes_of_other_nodes_and_loses_no_update_with_a_disk() {
    let first = Node::with_redis("n1", &["--redis-primary=off", "--redis-local-nx=*"]);
    let second = Node::with_redis("n2", &["--redis-primary=off", &first.join("n1")]);
    until("the second node knows the first", || second.metric("rumormill_members") == 2);

    let mut client = first.resp();
    client.expect(&[("WATCH n", "+OK")]);
    second.resp().expect(&[("SET n 0", "+OK"), ("WAIT 1 0", ":1")]);
    client.expect(&[("MULTI", "+OK"), ("SET n 100", "+QUEUED"), ("EXEC", "*-1")]);

    // Four clients add 10 each, and retry after every conflict.
    std::thread::scope(|scope| {
        for mut client in [(); 4].map(|()| first.resp()) {
            scope.spawn(move || {
                let mut added = 0;
                while added < 10 {
                    let value: u32 = client.pipeline(["WATCH n", "GET n"])[1].parse().unwrap();
                    let replies = client.pipeline(["MULTI", &format!("SET n {}", value + 1), "EXEC"]);
                    if replies[2] == "[+OK]" {
                        added += 1;
                    }
                }
            });
        }
    });
    client.expect(&[("GET n", "40")]);
}
