//! Service discovery: workers publish their address and their shards as labels, and a router follows them.

use std::env;

use axum::{Router, extract::State, routing::put};
use rumormill_cluster::{Error, Member, Node};
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Node::from_env().start().await?;
    let Ok(address) = env::var("ADDRESS") else {
        return Ok(follow(&node).await?);
    };
    let listener = TcpListener::bind(address).await?;
    node.set_label("http", listener.local_addr()?.to_string())?;
    let app = Router::new().route("/shards", put(assign)).with_state(node);
    Ok(axum::serve(listener, app).await?)
}

async fn assign(node: State<Node>, shards: String) -> Result<(), Error> {
    node.set_label("shards", shards)
}

/// Prints the workers that can take requests, whenever a member changes.
async fn follow(node: &Node) -> Result<(), Error> {
    let mut changes = node.watch_members();
    loop {
        let members = changes.next().await?;
        let workers: Vec<_> = members.iter().filter(|member| member.is_ready()).filter_map(describe).collect();
        println!("workers: [{}]", workers.join(", "));
    }
}

fn describe(member: &Member) -> Option<String> {
    let address = member.label("http")?;
    let shards = member.label("shards").unwrap_or("none");
    Some(format!("{} at {address} has shards {shards}", member.name()))
}
