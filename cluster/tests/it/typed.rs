//! Binary values, renewals, counter windows, hashes and sets through the library and the HTTP API.

use std::assert_matches;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Error, Node};
use serde_json::{Value, json};
use tokio::time::sleep;
use tower::ServiceExt as _;

use super::{MINUTE, SECOND, joined};

#[derive(Debug, PartialEq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    /// The header with the key's remaining time.
    remaining_ms: Option<u64>,
    pub(crate) body: Vec<u8>,
}

pub(crate) async fn http(node: &Node, method: &str, path: &str, body: impl Into<Body>) -> Response {
    let request = Request::builder().method(method).uri(path).body(body.into()).unwrap();
    let (head, body) = node.admin_service().oneshot(request).await.unwrap().into_parts();
    let remaining_ms = head.headers.get("rumormill-remaining-ms").map(|ms| ms.to_str().unwrap().parse().unwrap());
    let body = to_bytes(Body::new(body), usize::MAX).await.unwrap().into();
    Response { status: head.status.as_u16(), remaining_ms, body }
}

async fn get(node: &Node, path: &str) -> Value {
    serde_json::from_slice(&http(node, "GET", path, "").await.body).unwrap()
}

async fn import(node: &Node, line: Value) -> Value {
    serde_json::from_slice(&http(node, "POST", "/import", line.to_string()).await.body).unwrap()
}

#[tokio::test(start_paused = true)]
async fn any_bytes_up_to_the_limit_are_stored() {
    let node = joined(Network::new().builder("a")).await;
    let map = node.map::<String>("m");

    for value in [vec![0xff; 1 << 16], vec![0; 1 << 16], "\u{fdd0}bAAAA".into()] {
        assert_eq!(http(&node, "PUT", "/keys/m/k?ttl=60", value.clone()).await.status, 200);
        let expected = Response { status: 200, remaining_ms: Some(60_000), body: value.clone() };
        assert!(http(&node, "GET", "/keys/m/k", "").await == expected);
        assert!(map.get_bytes("k").unwrap() == Some(value));
    }

    assert_eq!(http(&node, "PUT", "/keys/m/k", vec![0xff; (1 << 16) + 1]).await.status, 413);
    assert_matches!(map.insert_bytes("k", &[0xff; (1 << 16) + 1], None).await, Err(Error::TooLong { .. }));

    // Interfaces for text skip a binary value, or report it.
    map.insert_bytes("k", b"\xff", None).await.unwrap();
    map.insert_bytes("text", b"plain", None).await.unwrap();
    assert!(map.get("k").unwrap_err().to_string().contains("get_bytes"));
    assert_eq!(map.iter().map(Result::unwrap).collect::<Vec<_>>(), [("text".into(), "plain".into())]);
    assert_eq!(get(&node, "/keys").await["entries"][0]["value_base64"], "/w==");
    assert_eq!(http(&node, "GET", "/store/m%2Fk", "").await.status, 409);
    assert_eq!(get(&node, "/store").await["entries"].as_array().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_renewal_replicates_but_does_not_revive_a_key() {
    let network = Network::new();
    let a = joined(network.builder("a")).await;
    let b = joined(network.builder("b")).await;
    sleep(5 * SECOND).await;
    let here = a.map::<u8>("s");
    let there = b.map::<u8>("s");
    here.insert_with_ttl("k", &1, 10 * SECOND).copies(2).await.unwrap();

    assert!(there.expire("k", MINUTE).copies(2).await.unwrap());
    sleep(20 * SECOND).await;
    assert!((39..=40).contains(&here.ttl("k").unwrap().as_secs()), "{:?}", here.ttl("k"));
    assert!(get(&a, "/keys").await["entries"][0]["ttl"].as_u64() >= Some(40));

    assert!(here.persist("k").await.unwrap());
    assert_eq!(here.ttl("k"), None);
    assert_eq!(http(&a, "GET", "/keys/s/k", "").await, Response { status: 200, remaining_ms: None, body: b"1".into() });

    for (path, body, status) in
        [("?ttl=5&members=2", "", 200), ("", "", 400), ("?ttl=5", "2", 400), ("2?ttl=5", "", 404)]
    {
        assert_eq!(http(&a, "PATCH", &format!("/keys/s/k{path}"), body).await.status, status, "{path}");
    }
    sleep(6 * SECOND).await;
    assert!(!there.expire("k", MINUTE).await.unwrap());
    assert!(here.is_empty() && there.is_empty());
}

#[tokio::test(start_paused = true)]
async fn additions_leave_a_counter_with_their_window() {
    let node = joined(Network::new().builder("a")).await;
    let counter = node.counter("hits");

    // The 100 precede the window and last. The later additions belong to the window.
    counter.add(100).detach();
    let window = counter.add_with_ttl(1, MINUTE);
    counter.add(2).await.unwrap();
    assert_eq!(window.await.unwrap(), 101);

    sleep(10 * SECOND).await;
    assert_eq!(http(&node, "POST", "/counters/hits?ttl=1h", "4").await.body, b"{\"value\":107}\n");
    assert_eq!(counter.ttl(), Some(50 * SECOND));
    assert_eq!(http(&node, "GET", "/counters/hits", "").await.remaining_ms, Some(50_000));
    assert_eq!(get(&node, "/counters").await["entries"][0]["expiring_value"], 1 + 2 + 4);

    node.counter("brief").add_with_ttl(1, SECOND).await.unwrap();
    node.set_of::<u8>("set").insert(&1).await.unwrap();
    assert_eq!(node.counters().count(), 2);

    sleep(51 * SECOND).await;
    assert_eq!(node.counters().map(Result::unwrap).collect::<Vec<_>>(), [("hits".into(), 100)]);
    assert_eq!(node.sets().map(Result::unwrap).collect::<Vec<_>>(), ["set"]);
    assert_eq!(counter.ttl(), None);
    assert_eq!(get(&node, "/counters").await["count"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_hash_is_listed_in_pages_and_is_a_type_error_elsewhere() {
    let node = joined(Network::new().builder("a")).await;
    let hash = |fields: std::ops::Range<usize>| {
        let entries: Vec<_> = fields.map(|at| json!({"field": format!("{at:04}"), "value": "v"})).collect();
        json!({"type": "hash", "name": "m/h", "entries": entries, "append": false})
    };
    let mut continuation = hash(0..1);
    continuation["append"] = true.into();
    assert_eq!(import(&node, continuation).await["error"], "the key has expired or was replaced");

    // Each import replaces the previous one. `next` is the first field of the second page.
    for (fields, next) in [(0..1_100, "0500"), (400..1_500, "0900"), (0..600, "0500")] {
        assert_eq!(import(&node, hash(fields.clone())).await, json!({}));

        let first = get(&node, "/keys/m/h?entries&limit=500").await;
        let rest = get(&node, &format!("/keys/m/h?entries&from={}", first["next"].as_str().unwrap())).await;
        assert_eq!(first["count"], fields.len());
        assert_eq!(rest["entries"][0]["field"], next);
        assert_eq!(rest["entries"].as_array().unwrap().len(), fields.len() - 500);
        assert_eq!(rest.get("next"), None);
    }

    let listed = &get(&node, "/keys").await["entries"][0];
    assert_eq!(listed["type"], "hash");
    assert_eq!(listed["count"], 600);
    assert_eq!(listed.get("entries"), None);
    assert_eq!(get(&node, "/keys/m/h").await["reason"], "wrong-type");
    assert_eq!(get(&node, "/usage").await["prefixes"][0]["kind"], "hashes");

    let map = node.map::<String>("m");
    assert!(map.get("h").unwrap_err().to_string().contains("is a hash") && map.iter().count() == 0);
    assert!(map.watch().next().await.unwrap().value.is_err());

    map.insert("h", "text").await.unwrap();
    assert_eq!(get(&node, "/keys").await["entries"][0]["value"], "text");
}
