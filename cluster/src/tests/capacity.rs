//! The limit of members, and the limits that protect members of an older version.

use rumormill_core::storage::Limits;
use rumormill_store::node::Disk;
use serde_json::json;

use super::{Cluster, all_have, until};
use crate::memory::{Memory, MemoryOptions};
use crate::test_support::log::Log;

#[tokio::test(start_paused = true)]
async fn a_member_of_unknown_version_limits_clients_until_known() {
    let cluster = Cluster::default();
    let folder = std::env::temp_dir().join(format!("rumormill-older-limits-{}", std::process::id()));
    let start = |name, seeds| {
        cluster.start_with(name, seeds, |config| {
            // These capacities stand in for the defaults of version 0.1.1.
            let mut limits = Limits { keys: 2, ..config.core.limits.unwrap() };
            config.memory = Some(Memory::derive(MemoryOptions::default(), &mut limits));
            config.core.limits = Some(limits);
            config.disk = Disk::new(Some(folder.clone()));
        })
    };

    let one = start("n1", &[]);
    let two = start("n2", &["n1"]);
    all_have(&[&one, &two], &["n1", "n2"], &[]).await;
    two.stop().await;
    one.stop().await;

    // After its restart, n1 does not know which version n2 runs. Overwriting a key needs no space.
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

#[tokio::test(start_paused = true)]
async fn at_the_limit_of_members_both_sides_name_the_remedy() {
    for (feature_level, remedy) in [(0, "former members; raise --max-nodes"), (2, "ctl remove NAME")] {
        let cluster = Cluster::default();
        let log = Log::capture();
        let start = |name, seeds| {
            cluster.start_with(name, seeds, |config| {
                config.core.feature_level = feature_level;
                config.core.limits = config.core.limits.map(|limits| Limits { nodes: 2, ..limits });
            })
        };
        let one = start("n1", &[]);
        let two = start("n2", &["n1"]);
        all_have(&[&one, &two], &["n1", "n2"], &[]).await;

        // A member that has stopped keeps its place.
        two.stop().await;
        let three = start("n3", &["n1"]);
        let is_advised = || three.handle.status().readiness().is_err_and(|why| why.to_string().contains(remedy));
        until("the new node reports the remedy", async || is_advised()).await;
        assert_eq!(log.count("refusing to admit n3: the cluster has reached its limit of 2 nodes"), 1);

        if feature_level > 0 {
            assert_eq!(one.ask(json!({"type": "remove", "node_id": "n2"})).await["type"], "remove_ok");
            all_have(&[&one, &three], &["n1", "n3"], &[]).await;
        }
    }
}
