//! The end of a primary's term. `rumormill-redis` tests the election under faults.

use rumormill_quorum::ballot::PrimaryMode;

use super::{Cluster, key, until};
use crate::counts::Count;
use crate::test_support::log::Log;

#[tokio::test(start_paused = true)]
async fn an_unconfirmed_primary_warns_of_no_hand_over_only_after_a_write() {
    const WARNING: &str = "without a complete hand-over";
    let log = Log::capture();

    // The log is shared, so the case that warns comes last.
    for (mode, writes, warnings) in [(PrimaryMode::Any, 0, 0), (PrimaryMode::Majority, 1, 0), (PrimaryMode::Any, 1, 1)]
    {
        let cluster = Cluster::default();
        let first = cluster.start_with("n1", &[], |config| config.primary_mode = mode);
        let second = cluster.start("n2", &["n1"]);
        until("n2 follows n1", async || second.counts.has_primary() && first.counts.is_primary()).await;

        first.counts.add(Count::RedisWrite, writes);
        cluster.network.kill(key("n2"));
        first.stop().await;

        assert_eq!(log.count(WARNING), warnings);
    }
}
