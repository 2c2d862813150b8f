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
