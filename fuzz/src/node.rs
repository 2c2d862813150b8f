//! Runs a script of lines, gossip, time steps, message loss and restarts on two nodes of one cluster.
//!
//! Each node runs twice with the same capacities: on fixed storage and on the heap. One run therefore shows that the
//! node is deterministic and that the storage does not affect its output. `pair.rs` and `answers.rs` check invariants
//! after every input. `end.rs` checks convergence if no line was forged.
//!
//! A script with the smallest tables, the keyspace or a heap-only request runs both copies on the heap.

mod answers;
mod end;
mod pair;
mod sinks;
mod world;

use rumormill_core::Protocol;
use rumormill_core::storage::{Heap, Limits, Storage as _, Tiny};

use crate::script::Setup;
use world::World;

/// The smallest useful tables.
const SMALLEST: Limits = Limits {
    nodes: 8,
    rows: 10,
    known_peers: 1,
    values: 12,
    set_text_bytes: 40,
    dense_values: 64,
    keys: 3,
    text_bytes: 8,
    store_text_bytes: 24,
    id_bytes: 5,
    rumors: 2,
    events: 2,
    payload_bytes: 64,
    staged_bytes: 0,
    held_replies: 0,
    changing_members: 1,
    clients: 1,
    relay: 1,
};

rumormill_core::fixed_storage! {
    /// `Tiny` with members that come and go, as on the heap.
    struct Changing { changing_members: 1, ..Tiny::LIMITS }
}

/// Checks one script.
///
/// # Panics
/// If an invariant is violated.
pub fn check(script: &[u8]) {
    let setup = Setup::of(script);
    if setup.smallest {
        World::<Heap>::new(setup, SMALLEST).run(script);
    } else if setup.protocol == Protocol::Keyspace || has_heap_only_request(script) {
        World::<Heap>::new(setup, Changing::LIMITS).run(script);
    } else {
        World::<Changing>::new(setup, Changing::LIMITS).run(script);
    }
}

/// Whether a script mentions a request that fixed storage rejects as unknown.
fn has_heap_only_request(script: &[u8]) -> bool {
    let text = String::from_utf8_lossy(script);
    ["\"kv_write\"", "\"counter_", "\"set_"].iter().any(|request| text.contains(request))
}
