//! Typed keys through the library and the HTTP API: results, errors, TTLs and limits.

use std::assert_matches;
use std::time::Duration;

use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Value};
use tokio::time::sleep;

use super::MINUTE;
use super::joined;
use super::typed::{Response, http};

#[tokio::test(start_paused = true)]
async fn partitioned_increments_add_up_and_expire_with_the_first_ttl() {
    let network = Network::new();
    let a = joined(network.builder("a")).await;
    let b = joined(network.builder("b")).await;
    let here = a.key("hits").with_ttl(MINUTE);
    let there = b.key("hits").with_ttl(MINUTE);
    let mut watch = here.watch();
    assert_eq!(there.increment(1).copies(2).await.unwrap(), 1);

    network.cut_off(&b);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(here.increment(2).await.unwrap(), 1 + 2);
    assert_eq!(there.increment(4).await.unwrap(), 1 + 4);
    let Response { status, body: problem, .. } = http(&a, "POST", "/keys/hits?members=2", "8").await;
    assert!(status == 409 && String::from_utf8(problem).unwrap().contains("maybe-counted"));

    network.heal(&b);
    network.settled().await;
    assert_eq!(there.count().await.unwrap(), 1 + 2 + 4 + 8);
    // The partition took 10 s, and the unconfirmed increment another 4 s.
    assert!(here.ttl().await.unwrap().unwrap() <= Duration::from_secs(60 - 14));
    assert_eq!(watch.next().await.unwrap(), Some(Value::String(b"15".into())));
    assert_eq!(watch.next().await.unwrap(), None);

    a.stop().await.unwrap();
    assert!(watch.next().await.is_err());
    assert_matches!(here.get().await, Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_later_deletion_ends_keys_that_its_node_has_not_received() {
    let network = Network::new();
    let a = joined(network.builder("a")).await;
    let b = joined(network.builder("b")).await;
    network.settled().await;

    network.cut_off(&b);
    sleep(Duration::from_secs(10)).await;
    b.key("hash").set_field("user", "ada").await.unwrap();
    b.key("set").insert("ada").await.unwrap();
    b.key("counter").increment(1).await.unwrap();
    b.counter("named").add(1).await.unwrap();
    let mut watch = b.key("counter").watch();
    assert_eq!(watch.next().await.unwrap(), Some(Value::String(b"1".into())));

    sleep(Duration::from_secs(1)).await;
    a.key("hash").delete().await.unwrap();
    http(&a, "DELETE", "/keys/set", "").await;
    http(&a, "DELETE", "/keys/counter", "").await;
    http(&a, "DELETE", "/counters/named", "").await;

    network.heal(&b);
    assert_eq!(watch.next().await.unwrap(), None);
    network.settled().await;
    for node in [&a, &b] {
        for name in ["hash", "set", "counter"] {
            assert_eq!(node.key(name).value().await.unwrap(), None, "{name}");
        }
        assert_eq!(node.counter("named").get(), 1, "a named counter keeps a concurrent addition");
    }
}

#[tokio::test(start_paused = true)]
async fn the_library_returns_results_and_type_errors() {
    let node = joined(Network::new().builder("a")).await;
    let map = node.map::<String>("m");
    let hash = map.key("hash");
    let board = node.key(b"\xff");

    // The result is whether the field is new.
    assert!(hash.set_field(b"\xff", b"\0").await.unwrap());
    assert!(!hash.set_field(b"\xff", b"\xfe").await.unwrap());
    assert_eq!(http(&node, "GET", "/keys/m/hash?field=%FF", "").await.body, b"\xfe");
    assert_eq!(hash.value().await.unwrap(), Some(Value::Hash([(vec![0xff], vec![0xfe])].into())));
    assert_eq!(map.len(), 1);
    assert_eq!(map.keys().map(Result::unwrap).collect::<Vec<_>>(), ["hash"]);

    assert!(map.get("hash").unwrap_err().to_string().contains("Map::key"));
    for error in [
        hash.get().await.unwrap_err(),
        hash.increment(1).await.unwrap_err(),
        hash.remove("a").await.unwrap_err(),
        hash.increment_field(b"\xff", 1).await.unwrap_err(),
    ] {
        assert!(matches!(error, Error::WrongType(_)) && error.nothing_changed(), "{error}");
    }

    for (member, score) in [("c", -0.5), ("b", f64::INFINITY), ("a", -0.5)] {
        assert_eq!(board.increment_score(member, score).await.unwrap(), score);
    }
    assert!(board.set_score("a", f64::NAN).await.is_err());
    assert!(board.increment_score("b", f64::NEG_INFINITY).await.is_err());
    let ranking = vec![("a".into(), -0.5), ("c".into(), -0.5), ("b".into(), f64::INFINITY)];
    assert_eq!(board.value().await.unwrap(), Some(Value::SortedSet(ranking)));

    assert_matches!(hash.set_field("a", vec![0; 65_537]).await, Err(Error::TooLong { max_bytes: 65_536, .. }));
    assert_matches!(node.key("set").insert(vec![0; 16_385]).await, Err(Error::TooLong { max_bytes: 16_384, .. }));
    assert!(node.key_in(16, "a").is_err());
}

#[tokio::test(start_paused = true)]
async fn http_edits_report_their_outcome_and_reject_bad_requests() {
    let node = joined(Network::new().builder("a")).await;
    for (method, path, body, status, part) in [
        ("PUT", "h?field=a+b", "text", 200, r#"{"added":true}"#),
        ("PUT", "h?field=a%20b", "x", 200, r#"{"added":false}"#),
        ("POST", "h?field=a+b", "1", 409, "not-a-number"),
        ("POST", "h", "1", 409, "wrong-type"),
        ("GET", "h?element=a", "", 409, "the key is a hash, not a set"),
        ("GET", "h?field=b", "", 404, "no such field"),
        ("DELETE", "h?field=b", "", 200, r#"{"removed":false}"#),
        ("DELETE", "h?field=b&element=b", "", 400, "only one"),
        ("DELETE", "h?fild=b", "", 400, "unknown parameter"),
        ("GET", "h?field=a&watch", "", 400, "unknown parameter"),
        ("PATCH", "h?field=a&ttl=1", "", 400, "unknown parameter"),
        ("PUT", "h?field=a&integer_value", "1", 400, "whole key"),
        ("GET", "h?field=a+b", "", 200, "x"),
        ("POST", "n", "9223372036854775807", 200, r#"{"value":9223372036854775807}"#),
        ("POST", "n?ttl=1", "1", 409, "overflow"),
        ("POST", "n", "1.5", 400, "64-bit integer"),
        ("POST", "", "1", 400, "is missing"),
        ("POST", "s?element=a", "1", 400, "unknown parameter"),
        ("PUT", "s?element=a", "1", 400, "must be empty"),
        ("POST", "z?score_of=a", "2", 200, r#"{"value":2}"#),
        ("POST", "z?score_of=a", "inf", 200, r#"{"value":"inf"}"#),
        ("POST", "z?score_of=a", "-inf", 409, "not-a-number"),
        ("PUT", "z?score_of=a", "nan", 400, "must be a number"),
    ] {
        let Response { status: found, body: answer, .. } = http(&node, method, &format!("/keys/{path}"), body).await;
        let answer = String::from_utf8(answer).unwrap();
        assert!(found == status && answer.contains(part), "{method} {path}: {found} {answer}");
    }

    assert_eq!(node.key("n").ttl().await.unwrap(), None, "a failed increment should not set a TTL");
    assert_eq!(http(&node, "PUT", "/keys/h?field=a", vec![0; 65_537]).await.status, 413);
}

#[tokio::test(start_paused = true)]
async fn a_full_store_refuses_additions_unless_it_evicts() {
    for (policy, evicts) in [("noeviction", false), ("allkeys-lru", true)] {
        let node = joined(Network::new().builder("a").max_keys(200).eviction(policy)).await;

        let mut refused = 0;
        for name in 0..300 {
            match node.key(name.to_string()).insert("a").await {
                Err(Error::Full { .. }) => refused += 1,
                added => assert!(added.unwrap()),
            }
            sleep(Duration::from_millis(100)).await;
        }

        assert_eq!(refused == 0, evicts, "{policy}: {refused}");
        assert_eq!(node.key("0").remove("a").await.unwrap(), !evicts, "{policy}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_succeeds_as_soon_as_a_cluster_has_formed() {
    let network = Network::new();
    network.set_latency(Duration::from_millis(50));
    let a = joined(network.builder("a")).await;
    let _b = network.builder("b").start().await.unwrap();
    let mut members = a.watch_members();
    while members.next().await.unwrap().len() < 2 {}

    assert_eq!(a.key("k").increment_field("a", 1).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_large_collection_is_read_in_steps_and_as_of_one_moment() {
    let network = Network::new();
    let node = joined(network.builder("a")).await;
    let key = node.key("scores");
    let scores: Vec<_> = (0..2_000).map(|at| (format!("m{at}").into_bytes(), f64::from(at))).collect();
    for (name, score) in &scores {
        key.set_score(name, *score).await.unwrap();
    }
    assert!(key.value().await.unwrap() == Some(Value::SortedSet(scores.clone())));

    // The first step precedes `ttl`, and the read is not polled again until the members are removed.
    let mut read = std::pin::pin!(key.value());
    assert!(futures_util::FutureExt::now_or_never(&mut read).is_none());
    key.ttl().await.unwrap();
    for (name, _) in &scores[..100] {
        key.remove_score(name).await.unwrap();
    }
    assert!(read.await.unwrap() == Some(Value::SortedSet(scores[100..].to_vec())));
}
