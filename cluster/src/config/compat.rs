//! The core's options for a node that may have to run at feature level 0.

use rumormill_core::Options;
use rumormill_core::storage::{Heap, Storage as _};

/// With eviction every new instance has a new name, and at feature level 0 all of them count against the limit of nodes.
const NAMES_WITH_EVICTION: usize = 1 << 16;
/// The number of peer version vectors kept with eviction. Each grows with the number of names.
const VECTORS_WITH_EVICTION: usize = 64;

pub(crate) fn adapt(options: &mut Options, evicts_members: bool) {
    if evicts_members && let Some(limits) = &mut options.limits {
        limits.nodes = limits.nodes.max(NAMES_WITH_EVICTION);
        limits.rows = limits.rows.max(2 * NAMES_WITH_EVICTION);
        limits.known_peers = limits.known_peers.min(VECTORS_WITH_EVICTION);
    }

    // Level 1 has a longer header. A message size that was valid before has to remain so.
    let message_bytes = options.min_message_bytes(&options.limits.unwrap_or(Heap::LIMITS));
    if options.feature_level > 0 && options.config.max_message_bytes < message_bytes {
        tracing::warn!(
            target: "rumormill_cluster::level0",
            "staying at feature level 0: level 1 needs a max-message-bytes of at least {message_bytes}"
        );
        options.feature_level = 0;
    }
}
