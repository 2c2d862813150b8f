//! The options that a node gives its core, which always uses the keyspace.

use rumormill_core::storage::{Heap, Limits, Storage as _};
use rumormill_core::{Options, Protocol};

use super::Config;

/// Events that the core can queue for one message.
const CORE_EVENTS: usize = 16_384;
/// Fits a value of 32 MiB as base64, in addition to the backlog at which the replica task stops taking commands.
const STAGED_BYTES: usize = 48 << 20;
/// With eviction every new instance has a new name, and those that have crashed remain members until they are evicted.
const MEMBERS_WITH_EVICTION: usize = 1 << 16;
/// The number of peer version vectors kept with eviction. Each grows with the number of names.
const VECTORS_WITH_EVICTION: usize = 64;

impl Config {
    /// The configured options of the core, with those that the replica task relies on.
    pub(crate) fn core_options(&self) -> Options {
        let mut options = self.core;
        options.config.events = true;
        options.config.durable = self.disk.is_on();
        options.raw_events = true;
        options.fast_transfers = true;
        // The disk is written on another thread, so a steady stream of changes would keep the node silent.
        options.saves_before_sending = false;

        options.protocol = Protocol::Keyspace;
        options.keeps_tombstones = true;
        options.large_entries = true;
        options.huge_values = true;
        options.packed_sizes = self.memory.is_some_and(|memory| memory.charges_packed_sizes);
        // A log of the plain map can hold five times the explicit capacities. Derived ones include its headroom.
        options.store_headroom = self.memory.is_some_and(|memory| memory.has_explicit_store());

        let limits = self.core_limits();
        options.limits = Some(limits);
        fit_keyspace_header(&mut options, &limits);
        options
    }

    fn core_limits(&self) -> Limits {
        let mut limits = self.core.limits.unwrap_or(Heap::LIMITS);
        limits.events = CORE_EVENTS;
        limits.staged_bytes = limits.staged_bytes.max(STAGED_BYTES);
        if self.evict_after.is_some() {
            limits.nodes = limits.nodes.max(MEMBERS_WITH_EVICTION);
            limits.known_peers = limits.known_peers.min(VECTORS_WITH_EVICTION);
        }
        limits
    }
}

/// Raises a message size that has space for the longest entry, but not for the keyspace's header too. The core refuses
/// a smaller one.
fn fit_keyspace_header(options: &mut Options, limits: &Limits) {
    let needed = options.min_message_bytes(limits);
    let configured = options.config.max_message_bytes;
    if (options.config.min_message_bytes(limits)..needed).contains(&configured) {
        tracing::warn!("raising max-message-bytes from {configured} to {needed}, which the longest entry needs");
        options.config.max_message_bytes = needed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_size_without_space_for_the_header_is_raised() {
        let mut options = Options::new(rumormill_core::Config::default());
        let without_header = options.config.min_message_bytes(&Heap::LIMITS);
        options.config.max_message_bytes = without_header;

        let config = Config::new("n1", options);

        assert!(config.core_options().config.max_message_bytes > without_header);
        assert!(config.recover().is_ok());
    }
}
