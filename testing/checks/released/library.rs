//! A program with a node inside, which takes its options from the environment.
//!
//! `members.py` describes the requests on stdin. The checks build this file against the checkout, and with
//! `--cfg released` against a release.

use std::time::Duration;

use rumormill_cluster::{Error, Node, Value};
use serde_json::{Map, Value as Json, json};

const JOIN_TIMEOUT: Duration = Duration::from_secs(45);

async fn show(node: &Node) -> Result<Json, Error> {
    let set: Vec<_> = match node.key("set").value().await? {
        Some(Value::Set(members)) => {
            members.iter().map(|member| String::from_utf8_lossy(member).into_owned()).collect()
        }
        _ => Vec::new(),
    };
    let map: Map<_, _> = node.map::<Json>("map").iter().collect::<Result<_, _>>()?;
    Ok(json!({"set": set, "counter": node.key("counter").count().await?, "map": map}))
}

async fn answer(node: &Node, request: &Json) -> Result<Json, Error> {
    if request["type"] == "show" {
        return match show(node).await {
            // This equals no state, so the checks ask again.
            Err(Error::NotJoined(_)) => Ok(json!({"set": [], "counter": null, "map": null})),
            shown => shown,
        };
    }

    node.joined(JOIN_TIMEOUT).await?;
    let field = |name: &str| request[name].as_str().expect("the field is a string");
    let map = node.map::<String>("map");
    match field("type") {
        "broadcast" => drop(node.key("set").insert(field("message")).await?),
        "add" => drop(node.key("counter").increment(request["delta"].as_i64().expect("an integer")).await?),
        "write" => drop(map.insert(field("key"), field("value")).await?),
        "kv_delete" => drop(map.remove(field("key")).await?),
        "joined" => {}
        other => panic!("unknown request {other}"),
    }
    Ok(json!({}))
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let node = runtime.block_on(Node::from_env().start())?;

    for line in std::io::stdin().lines() {
        let request: Json = serde_json::from_str(&line?)?;
        let reply = runtime.block_on(answer(&node, &request["body"]));
        println!("{}", reply.unwrap_or_else(|why| json!({"error": why.to_string()})));
    }
    Ok(())
}
