//! Replicated maps, counters and sets, and cluster membership, inside your own async program. There is no separate
//! server and no leader.
//!
//! Each instance of your service starts a [`Node`]. Every node stores all data, so reads are local and never wait, and
//! every node accepts writes. A write usually reaches the other nodes within milliseconds. Members can
//! [shard work](Member::score).
//!
//! The data are [`Key`]s: strings, counters, hashes, sets and sorted sets, each with an optional TTL. A [`Map`] stores
//! your own types as JSON in the keys under a prefix. A named [`Counter`] or [`Set`] is separate from the keys, and keeps
//! additions that are concurrent with its deletion.
//!
//! ```
//! use std::time::Duration;
//!
//! use rumormill_cluster::Node;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder("n1")
//!     .secret("the same on all members, and hard to guess")
//!     .listen("127.0.0.1:0".parse()?)
//!     // On the other members: .join(["n1@HOST:PORT"])
//!     .start()
//!     .await?;
//! node.joined(Duration::from_secs(60)).await?;
//!
//! let flags = node.map::<bool>("flags");
//! flags.insert("dark mode", &true).await?;
//! assert_eq!(flags.get("dark mode")?, Some(true));
//!
//! let requests = node.key("requests/alice").with_ttl(Duration::from_secs(60));
//! println!("{} in this minute", requests.increment(1).await?);
//!
//! for member in node.members() {
//!     println!("{} is {}", member.name(), if member.is_reachable() { "up" } else { "down" });
//! }
//! # flags.remove("dark mode").await?;
//! // `stop` hands the data over to other members. This node is alone and diskless, so it reports that its data is lost.
//! assert!(node.stop().await.is_err());
//! # Ok(())
//! # }
//! ```
//!
//! A passphrase, as in this example, cannot be rotated: an attempt splits the cluster. A random secret of 64
//! hexadecimal digits can; see [`Builder::secret`].
//!
//! In production, the options usually come from the environment: see [`Node::from_env`]. A cluster can also include
//! standalone `rumormill-net` nodes, which see the same data. If those serve Redis clients in their default mode, every
//! member's writes need a majority, and fail with [`Error::NoMajority`] without one.
//!
//! `examples/` has seven axum services: a rate limiter, service discovery, feature flags, work sharded by key, a search
//! index, orders that survive a crash, and a graceful shutdown.
//!
//! # Guarantees
//!
//! **Durability.** With a [`data_dir`](Builder::data_dir), a completed write is on this node's disk. Without one it is on a
//! second member too, if one is connected; [`copies(1)`](PendingWrite::copies) does not wait for that. A write starts
//! when you call the method, not when you await it, and a timeout does not cancel it. A failed write may still have
//! been applied, unless [`Error::nothing_changed`] is true.
//!
//! **Ordering.** The writes of one caller apply in call order, whether or not they are awaited.
//!
//! **Conflicts.** The last write of a key wins. There are no locks, not even with `copies`: two members can both find a
//! key absent and write it. Concurrent additions to counters and sets all count, but deleting a key discards
//! concurrent updates to it.
//!
//! **Watches.** [`Map::watch`] has no queue: a slow reader skips intermediate values, but always sees the latest one.
//! If every event matters, give each its own key. [`Map::reconcile`] reports what changed while your program was down.
//!
//! **Readiness.** [`Node::joined`] waits until the node has the cluster's data, and [`Node::set_ready`] declares
//! whether your program accepts requests. Other members see the node as ready when it has joined and your program is
//! ready. Your program is ready by default, so requests may arrive as soon as the node has joined: bind your listener
//! first.
//!
//! **Membership.** [`Node::watch_members`] follows the members, and the labels that each [publishes](Node::set_label).
//! If every instance has a new name, give [`Builder::join`] a DNS name of all instances, call [`Node::leave`] on
//! shutdown, and set [`Builder::forget_after`]. Without that option, an instance that exits without leaving
//! remains an unreachable member.
//!
//! **Restarts.** Reads return the contents of the disk immediately. The node is ready once it has caught up with the
//! members that it reaches, or after 30 s if it reaches none; its data may then be stale. For a node that has seeds and no
//! data, [`Builder::start`] returns only once it has caught up.
//!
//! **Shutdown.** [`Node::stop`] and [`Node::leave`] are graceful. Dropping the last handle is like a crash. If one of the
//! node's tasks fails, the node stops, and [`Node::stopped`] resolves.
//!
//! | Dropping this future | Effect |
//! |---|---|
//! | [`Builder::start`] | no node is left running, but the data directory stays locked until a read in progress ends |
//! | [`PendingWrite`] | the write continues |
//! | [`Watch::next`] | no change is lost |
//! | [`Node::stop`], [`Node::leave`] | the shutdown continues if the future was polled |
//!
//! The node logs through `tracing`, within a span `node` that has its `name`. Install a subscriber such as
//! `tracing-subscriber` before the start to see the log.
//!
//! # Limits
//!
//! The default memory budget of 1 GiB ([`Builder::max_memory`]) is enough for a million keys with 200-byte values. A
//! value may have 64 KiB of JSON. If members have different limits for the size of a value, the lowest applies to the
//! whole cluster.
//!
//! A full node rejects writes, unless it is a cache with an [eviction policy](Builder::eviction).
//!
//! Each map entry and set element uses one key. A counter uses one key per writer until it is [reset](Counter::reset),
//! and a diskless node is a new writer after each restart. A counter's name is limited to 160 bytes. The same limit
//! applies to a set's name plus one element.
//!
//! Values are stored as JSON, so `curl` and other languages can read them: entry `beta` of the map `flags` is the key
//! `flags/beta`. Floats read back exactly. NaN and the infinities are rejected. [`Map::insert_bytes`] stores raw bytes.
//!
//! # Features
//!
//! | Feature | Provides |
//! |---|---|
//! | `ring` (default) | TLS between members with `ring` |
//! | `aws-lc-rs` | TLS between members with `aws-lc-rs`; it is used if both are enabled |
//! | `axum-0_8` | [`Error`] as an axum response |
//! | `http` | `Node::admin_service`, the node's HTTP API |
//! | `metrics` | `Node::metrics`, for Prometheus |
//! | `test-util` | `test_util::Network`, an in-memory network for tests with tokio's paused clock |
//!
//! ## Choosing the TLS provider
//!
//! If rustls is built with both of its providers, `rustls::ClientConfig::builder()` and `ServerConfig::builder()` panic
//! with "Could not automatically determine the process-level CryptoProvider". Cargo unifies features, so this happens in
//! your own TLS code if you use rustls's default, `aws-lc-rs`, while this crate enables `ring`. Use one provider for both:
//!
//! ```toml
//! rumormill-cluster = { version = "0.2", default-features = false, features = ["aws-lc-rs"] }
//! ```
//!
//! Alternatively, call `CryptoProvider::install_default` at the start of `main`. This crate neither uses nor sets the
//! process-wide provider, and members with different providers work together.
//!
//! The crate also compiles with neither feature, so a library can leave the choice to its users. Nodes then run only on
//! the in-memory network: on a real one, [`Builder::start`] fails and names the features.

#![allow(missing_docs, reason = "`runner` and `front_end` expose internals; the public modules enable the lint again")]
#![cfg_attr(
    not(all(feature = "http", any(feature = "ring", feature = "aws-lc-rs"))),
    allow(dead_code, unused_imports, reason = "some code serves only the HTTP API, or only a real network")
)]
#![cfg_attr(not(feature = "test-support"), allow(unreachable_pub, reason = "some items are public only for tests"))]

// A write starts in `api/key.rs` or `http/keys.rs` as an `Op`. `handle/mod.rs` queues it for the replica task, where
// `replica/writes.rs` calls `replica/operations.rs`, which calls `rumormill_core::Member::execute` or `transact`. The
// core's `Node` and `Member` are the local state machine, not the types that this crate exports under those names.
//
// Module headers describe the other paths: `peers/mod.rs` a join, and the crate `rumormill-quorum` the confirmation of a
// Redis command by a majority. The crate `rumormill-redis` runs those commands, through `front_end.rs`.
//
// From the bottom layer to the top. A module may only use those before it, which `testing/layers` checks.
#[warn(missing_docs)]
mod error;

mod clock;

mod counts;

mod task;

mod text;

mod memory;

mod transport;

mod identity;

mod protocol;

mod config;

mod status;

mod keyspace;

mod quorum;

mod replica;

mod peers;

mod handle;

mod supervisor;

#[cfg(feature = "metrics")]
mod metrics;

#[cfg(feature = "http")]
mod access;

#[cfg(feature = "http")]
mod http;

#[warn(missing_docs)]
mod api;

#[cfg(feature = "test-util")]
#[warn(missing_docs)]
pub mod test_util;

#[doc(hidden)]
pub mod runner;

#[doc(hidden)]
pub mod front_end;

#[cfg(any(test, feature = "test-support"))]
#[doc(hidden)]
pub mod test_support;

#[cfg(test)]
mod tests;

#[cfg(feature = "http")]
pub use api::admin::{AdminBody, AdminService};
pub use api::builder::Builder;
pub use api::counter::Counter;
pub use api::iter::Iter;
pub use api::key::Key;
pub use api::map::{Change, Map};
pub use api::node::Node;
pub use api::set::Set;
pub use api::snapshot::Value;
pub use api::watch::Watch;
pub use api::write::PendingWrite;
pub use error::Error;
pub use status::Member;

/// The public types are `Send` and `Sync` regardless of what a map stores.
const _: () = {
    const fn is_shared<T: Send + Sync + 'static>() {}
    type Local = std::rc::Rc<()>;
    is_shared::<(Node, Member, Key, Map<Local>, Set<Local>, Counter, Builder, Error, PendingWrite)>();
    is_shared::<(Watch<Local>, Iter<Local>)>();
};

/// Programs rely on these auto traits, which a field with a lock of Tokio would remove.
const _: () = {
    const fn is_unwind_safe<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    is_unwind_safe::<(Map<String>, Set<String>, Counter)>();
    #[cfg(not(feature = "http"))]
    is_unwind_safe::<Node>();
};
