//! Checks the OpenAPI document against the routes, methods and parameters of the HTTP API, in both directions.

use std::collections::BTreeSet;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use rumormill_cluster::Node;
use rumormill_cluster::test_util::Network;
use serde_json::Value;
use tower::ServiceExt as _;

use super::joined;
use super::typed::http;

/// The strings that directly follow `start` in a source file of the HTTP API.
fn literals(file: &str, start: &str) -> BTreeSet<String> {
    let source = std::fs::read_to_string(format!("{}/src/http/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
    source
        .split(start)
        .skip(1)
        .filter_map(|rest| Some(rest.trim_start().strip_prefix('"')?.split_once('"')?.0.into()))
        .collect()
}

/// Returns the status, and the detail of an error. The body of a success can be an endless stream.
async fn probe(node: &Node, method: &str, path: &str) -> (u16, String) {
    let request = Request::builder().method(&*method.to_uppercase()).uri(path).body(Body::empty()).unwrap();
    let (head, body) = node.admin_service().oneshot(request).await.unwrap().into_parts();
    let body = if head.status.is_success() { Body::empty() } else { Body::new(body) };
    let problem: Value = serde_json::from_slice(&to_bytes(body, usize::MAX).await.unwrap()).unwrap_or_default();
    (head.status.as_u16(), problem["detail"].as_str().unwrap_or_default().into())
}

#[tokio::test(start_paused = true)]
async fn the_document_has_exactly_the_routes_methods_and_parameters_of_the_api() {
    let node = joined(Network::new().builder("a")).await;
    let document: Value = serde_json::from_slice(&http(&node, "GET", "/openapi.json", "").await.body).unwrap();
    assert_eq!(document["info"]["version"], env!("CARGO_PKG_VERSION"));
    let paths = document["paths"].as_object().unwrap();

    // Axum cannot list its routes, and paths with these prefixes bypass it.
    let mut routes = literals("mod.rs", ".route(");
    let dispatched = ["keys.rs", "named.rs"].map(|file| literals(file, "PREFIX: &str ="));
    for prefix in dispatched.iter().flatten() {
        let below: Vec<_> = paths.keys().filter(|path| path.starts_with(prefix)).cloned().collect();
        assert!(!below.is_empty(), "{prefix} is not documented");
        routes.extend(below);
    }
    routes.extend(literals("mod.rs", "PATH: &str ="));
    assert_eq!(routes, paths.keys().cloned().collect());

    for (path, item) in paths {
        // A probe can change the node, as `/leave` does.
        let node = joined(Network::new().builder("a")).await;
        let path = path.replace(['{', '}'], "");
        for method in ["get", "head", "put", "post", "patch", "delete", "options"] {
            let operation = &item[if method == "head" { "get" } else { method }];
            let (status, _) = probe(&node, method, &path).await;
            assert_eq!(status != 405, operation.is_object(), "{method} {path}");
            let ignores_parameters = ["/", "/page.css", "/page.js"].contains(&&*path);
            if method == "head" || !operation.is_object() || ignores_parameters {
                continue;
            }

            let name = |parameter: &Value| {
                let parameter = document.pointer(&parameter["$ref"].as_str().unwrap()[1..]).unwrap();
                parameter["name"].as_str().unwrap().to_owned()
            };
            let mut documented: BTreeSet<_> =
                operation["parameters"].as_array().into_iter().flatten().map(name).collect();

            // This parameter chooses the node, and does not reach the endpoint.
            if documented.remove("stale") {
                let (_, detail) = probe(&node, method, &format!("{path}?stale&unknown")).await;
                assert!(detail.contains("unknown parameter `unknown`"), "{method} {path}: {detail}");
            }

            // The error for an unknown parameter lists the allowed ones.
            let (_, detail) = probe(&node, method, &format!("{path}?unknown")).await;
            let (_, allowed) = detail.split_once("Allowed: ").unwrap_or_else(|| panic!("{method} {path}: {detail}"));
            let allowed = allowed.split(", ").filter(|name| *name != "none").map(String::from).collect();
            assert_eq!(documented, allowed, "{method} {path}");
        }
    }
}
