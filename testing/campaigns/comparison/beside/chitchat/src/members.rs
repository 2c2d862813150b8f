//! Prints `+n1` when node `n1` is up and `-n1` when it is down, according to chitchat's failure detector with its
//! default settings. The environment variables are `NAME`, `LISTEN`, `JOIN` and `INTERVAL_MS`.

use std::collections::BTreeSet;
use std::env;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use chitchat::transport::UdpTransport;
use chitchat::{ChitchatConfig, ChitchatId, ProtocolVersion, spawn_chitchat};

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let listen: SocketAddr = env::var("LISTEN")?.parse()?;
    let config = ChitchatConfig {
        chitchat_id: ChitchatId::new(env::var("NAME")?, UNIX_EPOCH.elapsed()?.as_millis() as u64, listen),
        cluster_id: "members".into(),
        gossip_interval: Duration::from_millis(env::var("INTERVAL_MS")?.parse()?),
        listen_addr: listen,
        seed_nodes: env::var("JOIN")?.split(',').map(str::to_owned).collect(),
        failure_detector_config: Default::default(),
        marked_for_deletion_grace_period: Duration::from_mins(15),
        catchup_callback: None,
        extra_liveness_predicate: None,
        protocol_version: ProtocolVersion::V1,
    };
    let chitchat = spawn_chitchat(config, Vec::new(), &UdpTransport).await?;
    let mut nodes = chitchat.with_chitchat(|chitchat| chitchat.live_nodes_watcher()).await;
    let mut before = BTreeSet::new();
    loop {
        let now: BTreeSet<Arc<str>> = nodes.borrow_and_update().keys().map(|id| Arc::clone(&id.node_id)).collect();
        before.difference(&now).for_each(|name| println!("-{name}"));
        now.difference(&before).for_each(|name| println!("+{name}"));
        before = now;
        nodes.changed().await?;
    }
}
