//! What a program may rely on after adding `rumormill-cluster` as a dependency.

use std::assert_matches;
use std::time::Duration;

use rumormill_cluster::{Builder, Error, Node};

async fn joined(builder: Builder) -> Node {
    let node = builder.secret("a secret that only a test uses").start().await.unwrap();
    node.joined(Duration::from_mins(1)).await.unwrap();
    node
}

#[test]
fn json_maps_stay_sorted() {
    assert_eq!(serde_json::json!({"b": 1, "a": 2}).to_string(), r#"{"a":2,"b":1}"#);
}

#[cfg(feature = "none")]
#[tokio::test]
async fn without_a_provider_only_the_test_network_starts_nodes() {
    let builder = Node::builder("one").secret("a secret that only a test uses").listen("127.0.0.1:0".parse().unwrap());
    assert_matches!(builder.start().await, Err(Error::Options(why)) if why.contains("`ring` or `aws-lc-rs`"));
    let node = joined(rumormill_cluster::test_util::Network::new().builder("one")).await;
    node.map::<u8>("map").insert("key", &1).await.unwrap();
}

/// The builder panics if rustls was compiled with two providers.
#[cfg(not(feature = "none"))]
#[test]
#[allow(deprecated, reason = "existing programs use this builder")]
fn rustls_has_only_the_provider_that_the_program_chose() {
    let builder = rustls::ClientConfig::builder();
    assert!(!builder.crypto_provider().cipher_suites.is_empty());
}

#[cfg(not(feature = "none"))]
#[tokio::test]
async fn floats_replicate_exactly_and_must_be_finite() {
    let address = std::net::UdpSocket::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let one = joined(Node::builder("one").listen(address)).await;
    let two =
        joined(Node::builder("two").listen("127.0.0.1:0".parse().unwrap()).join([format!("one@{address}")])).await;

    // Without `float_roundtrip`, serde_json parses the first value as 97.4542451028294.
    let floats = vec![97.454_245_102_829_39, f64::MIN_POSITIVE, f64::MAX];
    let map = one.map::<Vec<f64>>("floats");
    map.insert("key", &floats).copies(2).within(Duration::from_mins(1)).await.unwrap();
    assert_eq!(two.map("floats").get("key").unwrap(), Some(floats.clone()));

    for float in [f64::NAN, f64::INFINITY] {
        assert_matches!(map.insert("key", &vec![float]).await, Err(Error::Serde { .. }));
    }
    assert_eq!(map.get("key").unwrap(), Some(floats));
}
