//! A program against the API that release 0.1.4 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts.

use std::error::Error;
use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::Request;
use rumormill_cluster::Node;
use rumormill_cluster::test_util::Network;
use tower::ServiceExt;

const _: fn(&[OsString]) -> ExitCode = rumormill_net::ctl::exit_code;

async fn request(node: &Node, method: &str, path: &str, body: String) -> Result<String, Box<dyn Error>> {
    let request = Request::builder().method(method).uri(path).header("host", "localhost").body(Body::from(body))?;
    let response = node.admin_service().oneshot(request).await?;
    Ok(String::from_utf8(to_bytes(Body::new(response.into_body()), 10_000).await?.into())?)
}

fn line(field: &str) -> String {
    format!(r#"{{"type":"hash","name":"cart","entries":[{{"field":"{field}","value":"1"}}]}}"#) + "\n"
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn main() -> Result<(), Box<dyn Error>> {
    let network = Network::new();
    let (n1, n2) = (network.builder("n1").start().await?, network.builder("n2").start().await?);
    tokio::time::sleep(Duration::from_secs(60)).await;
    let imports = [
        ("a new key", line("apple") + &line("pear")),
        ("a replacement", line("pear") + &line("plum")),
        ("a broken body", line("fig") + "{\n"),
    ];
    for (title, body) in imports {
        let has_failed = request(&n1, "POST", "/import/key", body).await?.contains("\"error\"");
        tokio::time::sleep(Duration::from_secs(10)).await;
        let stored = request(&n2, "GET", "/keys/cart?entries", String::new()).await?;
        let fields: Vec<_> = ["apple", "fig", "pear", "plum"].into_iter().filter(|field| stored.contains(field)).collect();
        println!("{title}: failed {has_failed}, the peer has {fields:?}");
    }
    Ok(())
}
