//! A [chitchat](https://github.com/quickwit-oss/chitchat) node with the part of the `rumormill-net` interface that
//! `testing/campaigns/service/scale` uses, so that one script measures both in the same run.
//!
//! A value is stored as a key of the node that received the request. Nothing else is added to chitchat, so reading one
//! value means searching the keys of all nodes.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::extract::State;
use axum::response::sse::{Event, Sse};
use axum::routing::{get, post};
use chitchat::transport::{RecvOutcome, SendOutcome, Socket, Transport, UdpTransport};
use chitchat::{
    ChitchatConfig, ChitchatEnvelope, ChitchatHandle, ChitchatId, FailureDetectorConfig, ProtocolVersion,
    spawn_chitchat,
};
use futures_util::stream::{self, Stream};
use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::broadcast;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Counts of sent messages and bytes.
#[derive(Default)]
struct Sent {
    messages: AtomicU64,
    bytes: AtomicU64,
}

/// A UDP transport that counts its traffic.
struct Counted(Arc<Sent>);

struct CountedSocket(Box<dyn Socket>, Arc<Sent>);

#[async_trait]
impl Transport for Counted {
    async fn open(&self, address: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        Ok(Box::new(CountedSocket(UdpTransport.open(address).await?, Arc::clone(&self.0))))
    }
}

#[async_trait]
impl Socket for CountedSocket {
    fn local_addr(&self) -> anyhow::Result<SocketAddr> {
        self.0.local_addr()
    }

    async fn send(&mut self, to: SocketAddr, envelope: ChitchatEnvelope) -> anyhow::Result<SendOutcome> {
        let outcome = self.0.send(to, envelope).await?;
        self.1.messages.fetch_add(1, Relaxed);
        self.1.bytes.fetch_add(outcome.num_bytes_sent as u64, Relaxed);
        Ok(outcome)
    }

    async fn recv(&mut self) -> anyhow::Result<RecvOutcome> {
        self.0.recv().await
    }
}

struct Node {
    chitchat: ChitchatHandle,
    sent: Arc<Sent>,
    changes: broadcast::Sender<String>,
}

/// Parses options of the form `--name value`. Options that do not apply to chitchat are ignored.
fn options() -> HashMap<String, String> {
    let mut options = HashMap::new();
    let mut args = std::env::args().skip(1);
    while let Some(name) = args.next() {
        if let (Some(name), Some(value)) = (name.strip_prefix("--"), args.next()) {
            options.insert(name.to_owned(), value);
        }
    }
    options
}

async fn start(options: &HashMap<String, String>) -> Result<Node, Failure> {
    let option = |name: &str| options.get(name).ok_or_else(|| format!("--{name} is missing"));
    let listen: SocketAddr = option("listen")?.parse()?;
    let interval = options.get("gossip-interval-ms").map_or(Ok(200), |text| text.parse())?;
    let began = std::time::UNIX_EPOCH.elapsed()?.as_millis() as u64;
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(option("name")?.clone(), began, listen),
        cluster_id: "scale".into(),
        gossip_interval: Duration::from_millis(interval),
        listen_addr: listen,
        seed_nodes: options.get("join").iter().filter_map(|join| Some(join.split_once('@')?.1.to_owned())).collect(),
        failure_detector_config: FailureDetectorConfig::default(),
        marked_for_deletion_grace_period: Duration::from_secs(3600),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    };
    let sent = Arc::<Sent>::default();
    let chitchat = spawn_chitchat(config, Vec::new(), &Counted(Arc::clone(&sent))).await?;
    let changes = broadcast::channel(4096).0;
    let tell = changes.clone();
    let listener = move |change: chitchat::KeyChangeEvent<'_>| {
        // There may be no subscribers.
        let _ = tell.send(format!("{{\"value\":{},\"by\":\"{}\"}}", change.value, change.node.node_id));
    };
    chitchat.with_chitchat(|chitchat| chitchat.subscribe_event("", listener.clone()).forever()).await;
    Ok(Node { chitchat, sent, changes })
}

async fn add(State(node): State<Arc<Node>>, value: String) -> &'static str {
    node.chitchat.with_chitchat(|chitchat| chitchat.self_node_state().set(&value, &value)).await;
    // chitchat notifies listeners only of remote changes.
    let _ = node.changes.send(format!("{{\"value\":{value},\"by\":\"me\"}}"));
    "{}"
}

async fn count(State(node): State<Arc<Node>>) -> String {
    let count = |chitchat: &mut chitchat::Chitchat| {
        chitchat.node_states().values().map(chitchat::NodeState::num_key_values).sum::<usize>()
    };
    json!({"count": node.chitchat.with_chitchat(count).await}).to_string()
}

async fn links(State(node): State<Arc<Node>>) -> String {
    let others = |chitchat: &mut chitchat::Chitchat| {
        let me = chitchat.self_chitchat_id().clone();
        let others = chitchat.live_nodes().filter(|node| **node != me);
        others.map(|node| json!({"name": node.node_id})).collect::<Vec<_>>()
    };
    json!({"links": node.chitchat.with_chitchat(others).await}).to_string()
}

async fn stats(State(node): State<Arc<Node>>) -> String {
    let known = node.chitchat.with_chitchat(|chitchat| chitchat.node_states().len()).await;
    // chitchat never goes quiet, so there is nothing to wait for.
    json!({"members": known, "settled": 1}).to_string()
}

async fn metrics(State(node): State<Arc<Node>>) -> String {
    let (messages, bytes) = (node.sent.messages.load(Relaxed), node.sent.bytes.load(Relaxed));
    format!(
        "rumormill_messages_sent_total{{kind=\"datagram\"}} {messages}\nrumormill_messages_sent_total{{kind=\"stream\"}} 0\n\
         rumormill_bytes_total{{kind=\"sent\"}} {bytes}\n"
    )
}

async fn changes(State(node): State<Arc<Node>>) -> Sse<impl Stream<Item = Result<Event, Failure>>> {
    Sse::new(stream::unfold(node.changes.subscribe(), |mut changes| async move {
        let change = changes.recv().await.ok()?;
        Some((Ok(Event::default().data(change)), changes))
    }))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failure> {
    let options = options();
    let node = Arc::new(start(&options).await?);
    let app = Router::new()
        .route("/set", post(add).get(count))
        .route("/links", get(links))
        .route("/stats", get(stats))
        .route("/metrics", get(metrics))
        .route("/changes", get(changes))
        .with_state(node);
    let listener = TcpListener::bind(options.get("http").ok_or("--http is missing")?).await?;
    let mut stop = signal(SignalKind::terminate())?;
    tokio::select! {
        served = async { axum::serve(listener, app).await } => served?,
        _ = stop.recv() => {}
    }
    Ok(())
}
