//! The feature level of a member, and what only feature level 1 can report.

use crate::client::Application;
use crate::engine::DeletionStats;
use crate::id::{NodeIndex, Value};
use crate::node::Member;
use crate::time::{Instant, Now};

/// # Feature levels
impl<S: Application> Member<S> {
    /// The feature level in force. See [`Options::feature_level`](crate::Options::feature_level).
    #[must_use]
    pub fn feature_level(&self) -> u8 {
        self.engine.feature_level()
    }

    /// The highest feature level that a member allows. `None` if the member was not heard since it started, or if this
    /// node is itself limited to level 0. The cluster cannot switch while a member's level is 0 or unknown.
    #[must_use]
    pub fn supported_level(&self, member: NodeIndex) -> Option<u8> {
        self.engine.supported_level(member)
    }

    /// Keeps this node from initiating a switch of the feature level, or allows that again. A node that is still
    /// trying to join a cluster holds the level, because that cluster may have older members. It still follows a
    /// cluster that has switched.
    pub fn hold_feature_level(&mut self, now: Now, is_held: bool) {
        self.engine.hold_feature_level(is_held, now);
        self.run_due_timers(now);
    }

    /// The milliseconds until a key expires. `None` if the key does not exist or has no TTL, and at feature level 0.
    #[must_use]
    pub fn remaining_ms(&self, now: Instant, key: Value<'_>) -> Option<u64> {
        self.engine.remaining_ms(key, now)
    }

    #[doc(hidden)]
    /// Whether this node has just resumed from a suspension, and has not yet caught up with its peers. Keys that appear
    /// to have expired may have been renewed, so a driver should postpone requests. This lasts at most 2 s.
    #[must_use]
    pub fn awaits_renewals(&self) -> bool {
        self.engine.awaits_renewals()
    }

    #[doc(hidden)]
    /// Replaces the memory limit for holes, so that a small simulation can reach it. Needs feature level 2.
    #[cfg(all(feature = "ablation", feature = "alloc"))]
    pub fn limit_holes(&mut self, max_bytes: usize) {
        if let Some(holes) = self.engine.replica.store.map.keyspace_holes_mut() {
            holes.set_max_bytes(max_bytes);
        }
    }

    /// Counters of expiry, eviction and resynchronization. All are 0 at feature level 0.
    #[must_use]
    pub fn deletion_stats(&self) -> DeletionStats {
        self.engine.deletion_stats()
    }
}
