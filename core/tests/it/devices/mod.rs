//! Nodes with fixed storage, on a radio.

mod defaults;
mod deletions;
mod gateways;
pub(crate) mod layouts;
mod parts;
mod radio;
mod restarts;
mod sizes;
mod stale_starts;
mod storages;
mod stream;
mod waits;

use rumormill_core::fixed_storage;
use rumormill_core::storage::Tiny;

fixed_storage! {
    /// `Tiny` with the buffers that a disk needs.
    struct Durable { staged_bytes: 256, held_replies: 1, ..Tiny::LIMITS }
}
