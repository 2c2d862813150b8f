//! Values of 1 MiB as base64, on nodes with small limits for strings and messages.

use std::sync::Arc;

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Change, Options, Strategy, Value};
use rumormill_store::node::Disk;
use serde_json::json;
use tempfile::TempDir;

use super::{Node, SECRET, in_seconds, until};
use crate::config::Config;
use crate::config::address::{Seed, Target};
use crate::identity::Identity;
use crate::replica::MALFORMED_REQUEST;
use crate::supervisor::Supervisor;
use crate::transport::quic::Quic;

const BASE64_BYTES: usize = (1_usize << 20).div_ceil(3) * 4;
const MESSAGE_BYTES: usize = 4_000;

/// Starts a node on a loopback port. Returns it with its address.
fn start(name: &str, seeds: Vec<Target>, disk: Disk) -> (Node, Target) {
    let mut options = Options::new(rumormill_core::Config {
        strategy: Strategy::Relay,
        incarnation: in_seconds(0),
        max_message_bytes: MESSAGE_BYTES,
        ..Default::default()
    });
    options.limits = Some(Limits { keys: 100, values: 16, ..Heap::LIMITS });
    options.adaptive_interval = true;
    let config = Config { seeds: seeds.into_iter().map(Seed::Node).collect(), disk, ..Config::new(name, options) };

    let identity = Identity::derived(SECRET, name).unwrap();
    let counts = Arc::clone(&config.counts);
    let quic = Quic::bind(identity.own(), &[([127, 0, 0, 1], 0).into()], MESSAGE_BYTES, Arc::clone(&counts)).unwrap();
    let target = Target { name: name.into(), host: Some(quic.listens_at()[0].to_string().into()) };
    let supervisor =
        Supervisor::start(config.recover().unwrap(), tokio::sync::watch::channel(identity).1, quic).unwrap();
    (Node { handle: supervisor.handle().clone(), supervisor, counts }, target)
}

fn value(key: i64) -> String {
    key.to_string().repeat(BASE64_BYTES)
}

/// How many of the eight large values a node stores intact.
async fn large_values(node: &Node) -> usize {
    let count = node.handle.query(|member, _| {
        let stored = |key| member.store().map.get(Value::Int(key)).map(|(stored, _)| stored);
        (0..8).filter(|key| stored(*key).is_some_and(|stored| stored == Value::Text(&value(*key)))).count()
    });
    count.await.unwrap()
}

#[tokio::test]
async fn an_8_mib_transaction_is_recovered_and_sent_over_quic() {
    let folder = TempDir::new().unwrap();
    let (one, _) = start("n1", Vec::new(), Disk::new(Some(folder.path().into())));
    let write = |key: &str, bytes: usize| json!({"type": "write", "key": key, "value": "x".repeat(bytes)});
    assert_eq!(one.ask(write("before", 256)).await["type"], "write_ok");

    // The store accepts large values, while the limit for clients stays.
    let staged = one.handle.query(|member, now| {
        (0..8).try_for_each(|key| {
            member.update(now, Change::Write { key: Value::Int(key), value: Value::Text(&value(key)) }).map(drop)
        })
    });
    assert_eq!(staged.await, Ok(Ok(())));
    assert_eq!(one.ask(write("after", 256)).await["type"], "write_ok");
    assert_eq!(one.ask(write("after", 257)).await["code"], MALFORMED_REQUEST);
    one.stop().await;

    let (one, seed) = start("n1", Vec::new(), Disk::new(Some(folder.path().into())));
    assert_eq!(large_values(&one).await, 8);

    // The keys are the eight large ones, `before` and `after`.
    let (two, _) = start("n2", vec![seed], Disk::new(None));
    until("n2 has all keys", async || two.handle.query(|member, _| member.store().map.len()).await == Ok(10)).await;
    assert_eq!(large_values(&two).await, 8);

    one.stop().await;
}
