//! The web service of `cluster/examples/flags.rs`, built on chitchat, where a node writes only its own keys and reads
//! those of all nodes.

use std::env;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use chitchat::transport::UdpTransport;
use chitchat::{Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, ProtocolVersion, spawn_chitchat};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;

#[derive(Serialize, Deserialize)]
struct Flag {
    enabled: bool,
    percent: u8,
}

/// One node's write of a flag. The latest write among all nodes wins.
#[derive(Serialize, Deserialize)]
struct Written {
    at_ms: u64,
    flag: Flag,
}

#[derive(Clone)]
struct App(Arc<ChitchatHandle>);

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let listen: SocketAddr = env::var("LISTEN")?.parse()?;
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(env::var("NAME")?, now_ms(), listen),
        cluster_id: "flags".into(),
        gossip_interval: Duration::from_millis(200),
        listen_addr: listen,
        seed_nodes: env::var("JOIN")?.split(',').map(str::to_owned).collect(),
        failure_detector_config: Default::default(),
        marked_for_deletion_grace_period: Duration::from_mins(15),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    };
    let chitchat = spawn_chitchat(config, Vec::new(), &UdpTransport).await?;
    let ended = chitchat.termination_watcher();

    let router = Router::new()
        .route("/flags/{name}", get(read_flag).put(write_flag))
        .route("/status", get(status))
        .with_state(App(Arc::new(chitchat)));
    let listener = TcpListener::bind(env::var("ADDRESS")?).await?;
    tokio::select! {
        served = async { axum::serve(listener, router).await } => Ok(served?),
        ended = ended => ended,
    }
}

/// Sums the per-node request counts.
fn requests<'a>(nodes: impl IntoIterator<Item = &'a chitchat::NodeState>) -> u64 {
    nodes.into_iter().filter_map(|node| node.get("requests")?.parse::<u64>().ok()).sum()
}

async fn read_flag(State(app): State<App>, Path(name): Path<String>) -> Result<Json<Flag>, StatusCode> {
    let key = format!("flags/{name}");
    let read = |chitchat: &mut Chitchat| {
        let own = chitchat.self_node_state();
        own.set("requests", requests([&*own]) + 1);
        let all = chitchat.node_states().values().filter_map(|node| serde_json::from_str(node.get(&key)?).ok());
        all.max_by_key(|written: &Written| written.at_ms)
    };
    let newest = app.0.with_chitchat(read).await.ok_or(StatusCode::NOT_FOUND)?;
    Ok(Json(newest.flag))
}

async fn write_flag(State(app): State<App>, Path(name): Path<String>, Json(flag): Json<Flag>) {
    let written = json!(Written { at_ms: now_ms(), flag });
    app.0.with_chitchat(|chitchat| chitchat.self_node_state().set(format!("flags/{name}"), &written)).await;
}

async fn status(State(app): State<App>) -> Json<Value> {
    let status = |chitchat: &mut Chitchat| {
        let members: Vec<_> = chitchat.live_nodes().collect();
        json!({ "requests": requests(chitchat.node_states().values()), "members": members })
    };
    Json(app.0.with_chitchat(status).await)
}
