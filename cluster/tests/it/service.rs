//! A test of a service with three instances: one process, no sockets, no waiting.

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::Request;
use axum::routing::get;
use axum::{Router, response::Result};
use rumormill_cluster::{Map, Node, test_util::Network};
use tower::ServiceExt as _;

fn service(node: &Node) -> Router {
    Router::new().route("/greetings/{name}", get(read).put(write)).with_state(node.map("greetings"))
}

async fn read(State(greetings): State<Map<String>>, Path(name): Path<String>) -> Result<String> {
    Ok(greetings.get(&name)?.unwrap_or_default())
}

async fn write(State(greetings): State<Map<String>>, Path(name): Path<String>, text: String) -> Result<()> {
    greetings.insert(&name, &text).await?;
    Ok(())
}

async fn call(node: &Node, method: &str, body: &'static str) -> String {
    let request = Request::builder().method(method).uri("/greetings/ann").body(Body::from(body)).unwrap();
    let response = service(node).oneshot(request).await.unwrap();
    let body = axum::body::to_bytes(response.into_body(), 1_024).await.unwrap();
    String::from_utf8(body.to_vec()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_greeting_is_the_same_on_all_instances() {
    let network = Network::new();
    let [one, two, three] = network.start(["one", "two", "three"]).await;

    call(&one, "PUT", "hello").await;
    network.settled().await;
    assert_eq!(call(&two, "GET", "").await, "hello");

    network.cut_off(&three);
    call(&one, "PUT", "good day").await;
    assert_eq!(call(&three, "GET", "").await, "hello");

    network.heal(&three);
    network.settled().await;
    assert_eq!(call(&three, "GET", "").await, "good day");
}

#[cfg(feature = "http")]
#[tokio::test(start_paused = true)]
async fn the_service_mounts_the_routes_of_the_node() {
    let network = Network::new();
    let one = network.builder("one").label("zone", "\"a\"").start().await.unwrap();
    one.joined(std::time::Duration::from_mins(1)).await.unwrap();
    let service = Router::new().nest_service("/cluster", one.admin_service());
    let ask = async |method: &str, path: &str, body: &'static str| {
        let request = Request::builder().method(method).uri(path).body(Body::from(body)).unwrap();
        let response = service.clone().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
        (status, String::from_utf8(body.to_vec()).unwrap())
    };

    assert_eq!(ask("PUT", "/cluster/keys/greetings%2Fann", "hello").await.0, 200);
    assert_eq!(one.map::<String>("greetings").get("ann").unwrap().as_deref(), Some("hello"));
    assert_eq!(ask("GET", "/cluster/keys/greetings%2Fann", "").await, (200, "hello".into()));

    let members: serde_json::Value = serde_json::from_str(&ask("GET", "/cluster/members", "").await.1).unwrap();
    let shown = &members["members"]["one"];
    assert!(shown["ready"] == true && shown["labels"]["zone"] == "\"a\"", "{members}");

    let metrics = one.metrics().await.unwrap();
    assert!(metrics.contains(r#"rumormill_node_info{name="one",label_zone="\"a\""} 1"#), "{metrics}");
    assert!(metrics.contains("\nrumormill_members 1\n") && !metrics.contains("# EOF"), "{metrics}");
}

#[tokio::test(start_paused = true)]
async fn readers_of_a_large_value_wait_for_each_other() {
    let network = Network::new();
    let node = network.builder("one").max_memory(32 << 20).start().await.unwrap();
    node.joined(super::MINUTE).await.unwrap();
    node.map::<String>("pages").insert("a", &"v".repeat(60_000)).await.unwrap();
    let service = Router::new().fallback_service(node.admin_service());

    // Each reader keeps its response for a second, so together they need more than the working memory.
    let read = async |number: u64| {
        tokio::time::sleep(std::time::Duration::from_millis(number)).await;
        let request = Request::get("/keys/pages%2Fa").body(Body::empty()).unwrap();
        let response = service.clone().oneshot(request).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(response.status(), 200);
    };
    futures_util::future::join_all((0..300).map(read)).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_with_a_ttl_expires_unless_renewed() {
    use serde_json::{Value, json};
    use tokio::time::{Duration, sleep};

    let network = Network::new();
    let [node] = network.start(["one"]).await;
    let service = Router::new().fallback_service(node.admin_service());
    let ask = async |method: &str, path: &str| {
        let body = Body::from(if method == "PUT" { "7" } else { "" });
        let request = Request::builder().method(method).uri(path).body(body).unwrap();
        let response = service.clone().oneshot(request).await.unwrap();
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
        (status, serde_json::from_slice::<Value>(&body).unwrap())
    };

    for path in ["/keys/renewed?ttl=2", "/keys/kept?ttl=1", "/keys/kept", "/keys/gone?ttl=1&integer_value"] {
        assert_eq!(ask("PUT", path).await.0, 200, "{path}");
    }

    let entry = &ask("GET", "/keys?prefix=gone").await.1["entries"][0];
    assert_eq!(entry["value"], "7");
    assert_eq!(entry["integer_value"], true);
    assert_eq!(entry["ttl"], 1);
    let store = ask("GET", "/store").await.1;
    let values: Vec<_> = store["entries"].as_array().unwrap().iter().map(|entry| entry["value"].clone()).collect();
    assert_eq!(values, [json!("7"), json!("7"), json!(7)]);
    assert_eq!(store["count"], 3);

    // The renewals go on for longer than either TTL.
    for _ in 0..4 {
        sleep(Duration::from_millis(700)).await;
        assert_eq!(ask("GET", "/keys/renewed").await.0, 200);
        assert_eq!(ask("PUT", "/keys/renewed?ttl=2").await.0, 200);
    }
    assert_eq!(ask("GET", "/keys/gone").await.0, 404);
    assert_eq!(ask("GET", "/keys?keys_only").await.1["entries"], json!([{"key": "kept"}, {"key": "renewed"}]));

    sleep(Duration::from_millis(2_100)).await;
    assert_eq!(ask("GET", "/keys/renewed").await.0, 404);
    assert_eq!(ask("GET", "/keys/kept").await, (200, json!(7)));
}
