//! The plain map: the deletion protocol of the Maelstrom node, of gateways and of boards. It needs no allocator.
//!
//! A deletion leaves a tombstone, which is purged only when every member stores it. One unreachable member therefore
//! blocks all purging. The other protocol is the [keyspace](crate::keyspace). `docs/internals/deletion.md` has the
//! rules of both.
//!
//! Each part extends one layer of the crate, and imports only what that layer may. The lowest come first:
//!
//! | part | layer | job |
//! |---|---|---|
//! | `map.rs` | `replicated` | purges tombstones, and recognizes the writes that they had deleted |
//! | `rounds.rs` | `gossip` | establishes which tombstones all members store, even under constant writes |
//! | `engine/` | `engine` | decides when to purge, deletes expired keys, and lets a board continue a row |
//!
//! Two files for the plain map are in `gossip`, because they need its private state: `purge_rounds.rs` drives the
//! rounds, and `confirm/restart.rs` polls the peers before a row is continued. What both protocols use is outside too:
//! the tombstone queue, kept tombstones, headroom and archives.

pub(crate) mod engine;
pub(crate) mod map;
pub(crate) mod rounds;
