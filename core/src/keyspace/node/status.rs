//! Whether a member has the keyspace, and what only the keyspace can report.

use crate::client::Application;
use crate::config::Protocol;
use crate::id::Value;
use crate::keyspace::engine::DeletionStats;
use crate::node::Member;
use crate::time::Instant;

/// # The keyspace
impl<S: Application> Member<S> {
    /// The protocol in use, which is the plain map with fixed storage.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        if self.engine.uses_keyspace() { Protocol::Keyspace } else { Protocol::PlainMap }
    }

    /// The milliseconds until a key expires. `None` if the key does not exist or has no TTL, and with the plain map.
    #[must_use]
    pub fn remaining_ms(&self, now: Instant, key: Value<'_>) -> Option<u64> {
        self.engine.remaining_ms(key, now)
    }

    #[doc(hidden)]
    /// Replaces the memory limit for holes, so that a small simulation can reach it. Needs the keyspace.
    #[cfg(all(feature = "ablation", feature = "alloc"))]
    pub fn limit_holes(&mut self, max_bytes: usize) {
        if let Some(holes) = self.engine.replica.store.map.keyspace_holes_mut() {
            holes.set_max_bytes(max_bytes);
        }
    }

    #[doc(hidden)]
    /// Whether this node may store values that were deleted. They use its capacity until a resync pass removes them.
    #[must_use]
    pub fn needs_resync(&self) -> bool {
        self.engine.needs_resync()
    }

    /// Counters of expiry, eviction and resynchronization. All are 0 with the plain map.
    #[must_use]
    pub fn deletion_stats(&self) -> DeletionStats {
        self.engine.deletion_stats()
    }
}
