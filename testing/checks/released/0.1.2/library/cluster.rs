//! What 0.1.2 added to `rumormill-cluster`: bytes, TTLs, counter windows and builder options.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use axum::response::IntoResponse;
use rumormill_cluster::test_util::Network;
use rumormill_cluster::{Builder, Error, Map, Node, PendingWrite};
use tokio::time::sleep;
use tower::ServiceExt;

use crate::{Done, ascii};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const PNG: &[u8] = b"\x89PNG\x00\xff";

fn show<T: Debug>(what: &str, result: Result<T, Error>) {
    let error = match result {
        Ok(value) => return println!("{what}: {value:?}"),
        Err(error) => error,
    };
    let kind = match &error {
        Error::FeatureLevel(why) => format!("FeatureLevel({})", !String::is_empty(why)),
        Error::Internal(why) => format!("Internal({})", !String::is_empty(why)),
        Error::Serde { key, .. } => format!("Serde({key})"),
        Error::Options(_) => "Options".into(),
        Error::NotJoined(_) => "NotJoined".into(),
        Error::TooLong { .. } => "TooLong".into(),
        _ => "another".into(),
    };
    println!("{what}: {kind}, nothing changed {}, status {}", error.nothing_changed(), error.clone().into_response().status().as_u16());
}

fn stored<V>(map: &Map<V>, key: &str) -> String {
    map.get_bytes(key).unwrap().map_or("missing".into(), |bytes: Vec<u8>| ascii(&bytes))
}

/// Rounded to tens of seconds, because a copy may expire late by the transit time.
fn about(ttl: Option<Duration>) -> Option<u64> {
    ttl.map(|ttl| (ttl.as_secs() + 5) / 10 * 10)
}

async fn joined(builder: Builder) -> Result<Node, Error> {
    let node = builder.start().await?;
    node.joined(MINUTE).await?;
    Ok(node)
}

/// Two nodes that have had time to switch their feature level.
async fn pair(network: &Network) -> Result<(Node, Node), Error> {
    let nodes = (joined(network.builder("n1")).await?, joined(network.builder("n2")).await?);
    sleep(MINUTE).await;
    Ok(nodes)
}

pub async fn bytes() -> Done {
    let network = Network::new();
    let (n1, n2) = pair(&network).await?;
    let (here, there) = (n1.map::<String>("files"), n2.map::<String>("files"));
    let large: Vec<u8> = (0..40_000).map(|at| (at % 251) as u8).collect();
    let values = [("binary", PNG), ("digits", b"42"), ("empty", b""), ("json", b"\"quoted\""), ("large", &large), ("reserved", "\u{fdd0}bAA".as_bytes()), ("text", b"hello")];
    for (key, value) in values {
        let write: PendingWrite = here.insert_bytes(key, value, None);
        write.copies(2).within(MINUTE).await?;
        show(&format!("{key} is {}, as a string", stored(&there, key)), there.get(key));
    }
    n1.map::<i64>("files").insert("integer", &-7).copies(2).await?;
    n1.map::<Vec<u8>>("files").insert("list", &vec![1, 2]).copies(2).await?;
    println!("written as JSON: {} {}, missing: {}", stored(&there, "integer"), stored(&there, "list"), stored(&there, "none"));
    println!("{} keys, contains {}", there.len(), there.contains_key("binary"));
    show("iterated", there.iter().map(|entry| entry.map(|(key, _)| key)).collect::<Result<Vec<_>, _>>());

    let mut watch = n2.map::<String>("watched").watch();
    n1.map::<String>("watched").insert_bytes("key", PNG, Some(20 * SECOND)).await?;
    for what in ["watched", "expired"] {
        show(what, watch.next().await?.value);
    }
    here.remove("binary").copies(2).await?;
    println!("removed: {}", stored(&there, "binary"));
    Ok(())
}

pub async fn ttls() -> Done {
    let network = Network::new();
    let (n1, n2) = pair(&network).await?;
    let (here, there) = (n1.map::<String>("sessions"), n2.map::<String>("sessions"));
    for key in ["expires", "renewed", "shortened", "persisted", "logged out"] {
        here.insert_with_ttl(key, "ada", MINUTE).copies(2).await?;
    }
    here.insert_bytes("binary", PNG, Some(MINUTE)).await?;
    here.insert("permanent", "ada").await?;
    here.insert("limited", "ada").copies(2).await?;
    let renewal: PendingWrite<bool> = there.expire("renewed", HOUR);
    show("renew", renewal.copies(2).within(MINUTE).await);
    show("renew bytes", there.expire("binary", HOUR).majority().await);
    show("shorten", there.expire("shortened", 20 * SECOND).await);
    show("persist", there.persist("persisted").await);
    show("renew a missing key", there.expire("missing", HOUR).await);
    show("persist a missing key", there.persist("missing").await);
    there.expire("limited", 2 * MINUTE).detach();
    sleep(SECOND).await;
    let print = |map: &Map<String>| {
        for key in ["expires", "renewed", "binary", "shortened", "persisted", "permanent", "limited", "logged out"] {
            println!("  {key}: {} {:?}", stored(map, key), about(map.ttl(key)));
        }
    };
    print(&here);

    network.partition(&[&[&n1], &[&n2]]);
    here.remove("logged out").await?;
    sleep(SECOND).await;
    show("renew during a logout", there.expire("logged out", HOUR).await);
    network.heal_all();
    sleep(178 * SECOND).await;
    print(&there);
    println!("a new member:");
    print(&joined(network.builder("n3")).await?.map("sessions"));

    here.insert_with_ttl("brief", "ada", Duration::from_millis(300)).await?;
    sleep(Duration::from_millis(200)).await;
    let before = here.contains_key("brief");
    sleep(Duration::from_millis(300)).await;
    println!("a TTL of 300 ms: {before}, then {}", here.contains_key("brief"));
    Ok(())
}

pub async fn windows() -> Done {
    let network = Network::new();
    let (n1, n2) = pair(&network).await?;
    let (here, there) = (n1.counter("logins"), n2.counter("logins"));
    println!("no window: {:?}", here.ttl());
    let first: PendingWrite<i64> = here.add_with_ttl(1, MINUTE);
    show("first", first.copies(2).await);
    sleep(20 * SECOND).await;
    show("second", there.add_with_ttl(2, HOUR).copies(2).await);
    here.add(4).copies(2).await?;
    println!("total {}, TTL {:?}", there.get(), about(there.ttl()));
    show("listed", n2.counters().collect::<Result<Vec<_>, _>>());
    sleep(MINUTE).await;
    println!("after the window: {} {:?}", there.get(), there.ttl());

    network.partition(&[&[&n1], &[&n2]]);
    show("concurrent windows", Ok([here.add_with_ttl(1, HOUR).await?, there.add_with_ttl(2, HOUR).await?]));
    network.heal_all();
    sleep(MINUTE).await;
    println!("merged: {} {}", here.get(), there.get());
    here.reset().copies(2).await?;
    println!("reset: {} {:?}", there.get(), there.ttl());
    Ok(())
}

pub async fn builder() -> Done {
    show::<()>("built", Err(Error::Internal("why".into())));
    show::<()>("built", Err(Error::FeatureLevel("why".into())));
    let network = Network::new();
    show("a small budget", Network::new().builder("n1").max_memory("1MiB").start().await.map(drop));
    let address = "127.0.0.1:7117".parse()?;
    let _: Builder = Node::builder("unused").listen_all([address]).advertise_all([address]);
    let n1 = joined(network.builder("n1").max_memory("64MiB").cluster_name("shop").feature_level(0)).await?;
    let n2 = joined(network.builder("n2").max_memory(64 << 20).cluster_name(String::from("shop"))).await?;
    sleep(MINUTE).await;
    let map = n2.map::<String>("map");
    show("text", map.insert_bytes("text", b"hello", Some(HOUR)).copies(2).await);
    println!("at the other member: {}, has a TTL {}", stored(&n1.map::<()>("map"), "text"), map.ttl("text").is_some());
    show("binary", map.insert_bytes("binary", PNG, None).await);
    show("expire", map.expire("text", MINUTE).await);
    show("persist", map.persist("text").await);
    show("window", n2.counter("counter").add_with_ttl(1, MINUTE).await);
    Ok(())
}

pub async fn disk(folder: &Path) -> Done {
    let node = joined(Network::new().builder("n1").data_dir(folder)).await?;
    let map = node.map::<String>("map");
    map.insert_bytes("binary", PNG, None).await?;
    map.insert_with_ttl("renewed", "ada", HOUR).await?;
    map.expire("renewed", 48 * HOUR).await?;
    map.insert_with_ttl("persisted", "ada", HOUR).await?;
    map.persist("persisted").await?;
    node.counter("window").add_with_ttl(3, 48 * HOUR).await?;
    node.stop().await?;

    let node = joined(Network::new().builder("n1").data_dir(folder)).await?;
    let (map, window) = (node.map::<String>("map"), node.counter("window"));
    let days = |ttl: Option<Duration>| ttl.map(|ttl| (ttl.as_secs() + 43_200) / 86_400);
    for key in ["binary", "renewed", "persisted"] {
        println!("{key}: {} {:?}", stored(&map, key), days(map.ttl(key)));
    }
    println!("window: {} {:?}", window.get(), days(window.ttl()));
    Ok(node.stop().await?)
}

/// HTTP clients and the library share the bytes of a key.
pub async fn http() -> Done {
    let network = Network::new();
    let (n1, n2) = pair(&network).await?;
    n1.map::<()>("icons").insert_bytes("logo", PNG, None).copies(2).await?;
    let request = |method: &str, path: &str| Request::builder().method(method).uri(path).header("host", "localhost");
    let response = n2.admin_service().oneshot(request("GET", "/keys/icons/logo").body(Body::empty())?).await?;
    println!("GET: {} {}", response.status().as_u16(), ascii(&to_bytes(Body::new(response.into_body()), 1_000).await?));
    let put = request("PUT", "/keys/icons/upload").body(Body::from(PNG))?;
    println!("PUT: {} {}", n2.admin_service().oneshot(put).await?.status().as_u16(), stored(&n2.map::<()>("icons"), "upload"));
    Ok(())
}
