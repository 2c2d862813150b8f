//! The limits that protect members of an older version.

use rumormill_core::storage::Limits;
use rumormill_store::node::Disk;
use serde_json::json;

use super::{Cluster, all_have, until};
use crate::memory::{Memory, MemoryOptions};

#[tokio::test(start_paused = true)]
async fn a_member_of_unknown_version_limits_clients_until_known() {
    let cluster = Cluster::default();
    let folder = std::env::temp_dir().join(format!("rumormill-older-limits-{}", std::process::id()));
    let start = |name, seeds| {
        cluster.start_with(name, seeds, |config| {
            // These capacities stand in for the defaults of version 0.1.1.
            let mut limits = Limits { keys: 2, ..config.core.limits.unwrap() };
            config.memory = Some(Memory::derive(MemoryOptions::default(), &mut limits));
            (config.core.limits, config.disk) = (Some(limits), Disk::new(Some(folder.clone())));
        })
    };
    let (one, two) = (start("n1", &[]), start("n2", &["n1"]));
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;
    two.stop().await;
    one.stop().await;

    let one = start("n1", &[]);
    let write = async |key: i64| one.ask(json!({"type": "write", "key": key, "value": 1})).await;
    for key in [1, 2, 2] {
        assert_eq!(write(key).await["type"], "write_ok");
    }
    let rejected = write(3).await;
    assert!(rejected["text"].as_str().unwrap().contains("at most 2 keys while member n2 may run"), "{rejected}");
    let two = start("n2", &["n1"]);
    until("the limit is lifted", async || write(3).await["type"] == "write_ok").await;
    two.stop().await;
    one.stop().await;
    std::fs::remove_dir_all(&folder).unwrap();
}
