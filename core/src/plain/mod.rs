//! The plain map: the deletion protocol of the Maelstrom node, of gateways and of boards. It needs no allocator.
//!
//! A deletion leaves a tombstone, which is purged when all members agree, or evicted when its space is needed. The other
//! protocol is the [keyspace](crate::keyspace). `docs/internals/deletion.md` has the rules of both.
//!
//! Each part extends one layer of the crate, and imports only what that layer may. The lowest come first:
//!
//! | part | layer | job |
//! |---|---|---|
//! | `map.rs` | `replicated` | purges tombstones, and recognizes the writes that they had deleted |
//! | `deadlines.rs` | `replicated` | keeps the deadlines of keys, for messages and the log too |
//! | `engine/` | `engine` | decides when to purge, deletes expired keys, and lets a board continue a row |
//!
//! Two files for the plain map are in `gossip`, because they need its private state: `purging.rs` reports what
//! the peers have, and `confirm/restart.rs` polls the peers before a row is continued. What both protocols use is outside too:
//! the tombstone queue, kept tombstones, headroom and archives.

pub(crate) mod deadlines;
pub(crate) mod engine;
pub(crate) mod map;
