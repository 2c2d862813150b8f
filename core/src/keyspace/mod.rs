//! The keyspace: the deletion protocol of the service and the library, and the typed keys that are built on it.
//!
//! **A reader of the gossip node can skip this folder.** A member has the keyspace only if it is created on the heap
//! with [`Protocol::Keyspace`](crate::Protocol::Keyspace). Otherwise it has the [plain
//! map](crate::plain).
//!
//! A dot that a node has seen and does not store is dead. Unlike the plain map, the keyspace can therefore evict
//! tombstones while a member is down. `docs/internals/deletion.md` has the rules.
//!
//! Each part extends one layer of the crate, and imports only what that layer may. The lowest come first:
//!
//! | part | layer | job |
//! |---|---|---|
//! | `typed_entry.rs` | `replicated` | how a typed key is encoded as entries of the map |
//! | `name_set.rs` | `replicated` | the ordered set behind the indexes of collections |
//! | `map/` | `replicated` | what the map stores in addition: deadlines, holes and packed entries |
//! | `typed/` | its own | reads and transactions on strings, counters, hashes, sets and sorted sets |
//! | `journal.rs` | `journal` | holes and large transactions in the log |
//! | `engine/` | `engine` | the protocol: expiry, check-ins, eviction and resynchronization |
//! | `node/` | `node` | the methods of a member that need the keyspace, and the trait of those that only the service calls |
//!
//! Start at `engine/mod.rs` for the protocol, and at `typed/mod.rs` for the data model. The fields that the keyspace
//! adds to a message are in `header.rs` and `wire`, because every node has to recognize them.
//!
//! Keep an item at most `pub(in crate::keyspace)` unless other code needs it: a reader of the gossip node has to step
//! over each use. `testing/layers/core.rs` checks the imports of each part.

pub(crate) mod engine;
pub(crate) mod journal;
pub(crate) mod map;
#[cfg(feature = "alloc")]
mod name_set;
pub(crate) mod node;
#[cfg(feature = "alloc")]
pub mod typed;
pub(crate) mod typed_entry;
