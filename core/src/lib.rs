//! A gossip node as a state machine: no I/O, no clock, no threads, no allocator.
//!
//! Each node has a full copy of a set, a counter and a key-value map, and the nodes keep these in sync over any network
//! that carries datagrams. The crate is `no_std`, and needs a target with at least 32 bits.
//!
//! | your program supplies | as |
//! |---|---|
//! | capacities, which fix the node's size | [`Tiny`](storage::Tiny), [`Small`](storage::Small) or your own [`fixed_storage!`]; on a server, `storage::Heap` (feature `alloc`) |
//! | a monotonic clock | [`Now`] |
//! | a number that grows with each start | [`Config::incarnation`] |
//! | a buffer for one message | a [`Sink`], such as a [`SliceSink`] over a byte array |
//! | the [event loop](#driving-a-node) | calls to a [`Member`] |
//!
//! **The set is permanent.** [`Change::Broadcast`] adds a value that is never removed, so `Tiny` accepts 128 values in
//! the cluster's lifetime. To broadcast without end, let each sender reuse a few keys of the map. The example
//! `core/examples/stream` in the repository has a short file to copy for that.
//!
//! For a board with flash and a radio, start with `rumormill-device`, which adds a log and encryption. A board that
//! sleeps needs [`Member::may_overwrite`] and [`Member::may_power_down`]. Turn off the default [features](#features) to
//! save flash. `docs/guides/embedding.md` in the repository is the guide.
//!
//! # Two nodes
//!
//! ```
//! use rumormill_core::storage::Tiny;
//! use rumormill_core::{Change, Config, Member, Now, SliceSink, Transmit, Value};
//!
//! // A real program reads its clocks; this example advances time by hand.
//! let mut now = Now::monotonic_ms(0);
//! let config = Config { incarnation: 1, max_message_bytes: 1_024, ..Config::default() };
//! let join = |me| Member::<Tiny>::join(config, me, ["ann", "bob"], now);
//! let (mut ann, mut bob) = (join("ann")?, join("bob")?);
//!
//! ann.update(now, Change::Broadcast(Value::Text("hello")))?;
//! bob.update(now, Change::Add(42))?;
//!
//! while !(ann.is_settled() && bob.is_settled()) {
//!     // Deliver each node's messages to the other. A real program sends them over a network.
//!     let mut buffer = [0; 1_024];
//!     let mut line = SliceSink::new(&mut buffer);
//!     while let Some(Transmit::Gossip(_)) = ann.poll_transmit(now, &mut line)? {
//!         bob.handle_gossip(now, line.written())?;
//!         line.clear();
//!     }
//!     while let Some(Transmit::Gossip(_)) = bob.poll_transmit(now, &mut line)? {
//!         ann.handle_gossip(now, line.written())?;
//!         line.clear();
//!     }
//!     // Then nothing happens until a timer is due.
//!     let timers = [ann.poll_timeout(), bob.poll_timeout()];
//!     if let Some(at) = timers.into_iter().flatten().map(|wakeup| wakeup.at).min() {
//!         now.at = now.at.max(at);
//!         ann.handle_timeout(now);
//!         bob.handle_timeout(now);
//!     }
//! }
//! for member in [&ann, &bob] {
//!     assert!(member.store().set.contains(Value::Text("hello")));
//!     assert_eq!(member.store().counter.value(), 42);
//! }
//! # Ok::<(), Box<dyn core::error::Error>>(())
//! ```
//!
//! # Driving a node
//!
//! 1. Call [`Member::handle_gossip`] for each datagram that arrives, [`Member::handle_timeout`] when the deadline from
//!    [`Member::poll_timeout`] is reached, and [`Member::update`] for each local change. ([`Member::handle_line`] also
//!    answers clients.)
//! 2. After each of these, call [`Member::poll_transmit`] until it returns `None`, and send each message to the peer
//!    that it names. On a slow link, poll one message whenever the radio is free, and keep no queue: the node merges
//!    pending messages, and builds each from its latest state.
//! 3. Call [`Member::poll_timeout`] to get the next deadline.
//! 4. If [`Config::events`] is set, [`Member::poll_event`] reports what changed and who changed it. Poll until
//!    `None` after each input.
//! 5. With a disk ([`Config::durable`]), store each batch from [`Member::poll_persist`] with a checksum, sync it, and
//!    call [`Member::handle_persisted`]. [`Member::is_durable`] reports whether a change is on disk. On startup, pass
//!    all complete batches to [`Node::recover`]. Each batch names the oldest one still needed; reserve enough space for
//!    [`Member::compact_log`] even after repeated power cuts. `rumormill-store` and `rumormill-device` do all this.
//!    Write all due batches before you poll messages, because the node confirms only what it has saved.
//! 6. After a start, run the loop until [`Member::may_overwrite`] before any change. An earlier
//!    change that could be lost gets [`UpdateError::NotCaughtUp`].
//! 7. To shut down, run the loop until [`Member::may_power_down`], which waits for each member that stays on, or until
//!    your own timeout. A server on the heap whose peers all stay on can wait for [`Member::is_handed_over`] instead,
//!    which accepts any two of them, or one after 5 s. Then call [`Member::finish`] and drain
//!    [`Member::poll_transmit`].
//!
//! The example `service.rs` in the repository is a complete program: three nodes that gossip over UDP.
//!
//! Messages may be lost, duplicated and reordered: the node does not need a reliable transport. A message is one line
//! of JSON of at most [`Config::max_message_bytes`]. [`Member::poll_compact`] encodes the same message in a fraction of
//! the bytes, for radio links. Each process start needs a larger [`Config::incarnation`] than all earlier starts;
//! otherwise its changes can be lost.
//!
//! [`Node`] waits for an `init` message and then becomes a member, as the Maelstrom protocol requires.
//!
//! # The model in three minutes
//!
//! A cluster is a list of nodes, which can change while it runs. Each node has a full copy of three data types: a
//! *broadcast set*, a *PN-counter* and a *last-writer-wins map*. A local change gets a *dot* (node, epoch, sequence
//! number) and is applied immediately; an *entry* carries it to the other nodes. Merging entries is commutative,
//! associative and idempotent, so lost, duplicated and reordered messages cannot make nodes diverge permanently.
//!
//! A node's *version vector* records what it has seen. For each *row* (one node in one epoch), it stores the sequence
//! number up to which all changes were applied. The vector and a hash of the state form the node's *digest*. A node
//! computes what a peer is missing from the peer's digest, so there is no per-peer queue.
//!
//! New changes are pushed to `fanout` random peers (*rumor mongering*); digests find and repair what the pushes missed
//! (*anti-entropy*). A node that knows that all members have its state has converged and sends nothing. (Demers et al.,
//! "Epidemic algorithms for replicated database maintenance", 1987.)
//!
//! `ARCHITECTURE.md` in the repository follows one broadcast through the bounded parser (`wire/parser.rs`), the seen
//! set (`replicated/seen.rs`) and the choice of K peers (`gossip/fanout.rs`). It also has the modules and a glossary.
//!
//! # Main types
//!
//! | purpose | items |
//! |---|---|
//! | a node | [`Member`], [`Node`], [`Config`] with [`Strategy`] and [`Workload`], [`Options`] |
//! | its capacities | [`storage`]: [`Storage`](storage::Storage), [`Limits`](storage::Limits), [`fixed_storage!`] |
//! | inputs | [`Now`], [`Instant`], [`Change`], [`Operation`], [`Value`] |
//! | outputs | [`Sink`], [`SliceSink`], [`Transmit`], [`NodeIndex`], [`Wakeup`], [`Timer`], [`Event`], `OwnedEvent`, [`Applied`], [`Ticket`], [`Receipt`], [`Bound`] |
//! | the disk | [`Batch`], [`Recovery`], [`Recovered`] |
//! | state and status | [`Store`] with [`BroadcastSet`], [`Counter`], [`LwwMap`] and [`Membership`]; [`Sum`], [`Stats`] with [`Skipped`], [`Standing`] of a member |
//! | custom data types | [`data_type`]: [`Replicated`](data_type::Replicated), [`Requests`](data_type::Requests), [`With`](data_type::With) |
//! | errors | [`ConfigError`], [`JoinError`], [`UpdateError`], [`OperationError`], [`RecoveryError`], [`Undone`], [`Rejected`], [`Malformed`], [`SinkFull`] |
//!
//! # Features
//!
//! | feature | on by default | provides |
//! |---|---|---|
//! | `fast` | yes | faster parsing and encoding, at a cost of 784 bytes per node and 3.6 KB of code |
//! | `serde` | yes | `Serialize` for [`Config`], [`Limits`](storage::Limits) and [`Stats`], and the request `stats` |
//! | `alloc` | no | `storage::Heap`: storage whose capacities are chosen at start |
//! | `defmt` | no | `defmt::Format` for errors, events, statistics and all that the event loop returns |
//! | `ablation` | no | switches that disable individual gossip rules, for simulations |
//! | `rare` | no | coverage counters for rarely executed code paths, for simulations |
//!
//! Except for [`storage`] and [`data_type`], the modules are hidden. What is hidden is public only for this project's
//! other crates, tests and tools, and may change in any version.

#![no_std]

#[cfg(test)]
extern crate std;

/// Implements `Debug` by printing only the type's name, for types that are too large or borrow too much to print.
macro_rules! opaque_debug {
    ($(#[$attribute:meta])* impl[$($generics:tt)*] $type:ty, $name:literal) => {
        $(#[$attribute])*
        impl<$($generics)*> core::fmt::Debug for $type {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.debug_struct($name).finish_non_exhaustive()
            }
        }
    };
}

#[doc(hidden)]
pub mod causality;
#[doc(hidden)]
pub mod client;
#[doc(hidden)]
pub mod config;
pub mod data_type;
mod engine;
#[doc(hidden)]
pub mod gossip;
mod header;
#[doc(hidden)]
pub mod id;
#[doc(hidden)]
pub mod journal;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod rare;
#[doc(hidden)]
pub mod replicated;
mod stats;
pub mod storage;
#[doc(hidden)]
pub mod time;
#[doc(hidden)]
pub mod wire;

// The two deletion protocols. They come last, so that the page of `Member` starts with the methods in `node`.
mod keyspace;
mod plain;

#[doc(inline)]
pub use causality::{Dot, Sum};
#[doc(hidden)]
pub use client::Call;
#[doc(inline)]
pub use client::{Operation, OperationError, OperationErrorKind};
#[doc(inline)]
pub use config::{Config, ConfigError, Options, Protocol, Strategy, Workload};
#[doc(inline)]
pub use engine::Event;
#[cfg(feature = "alloc")]
#[doc(inline)]
pub use engine::OwnedEvent;
#[doc(inline)]
pub use id::{NodeIndex, Value};
#[doc(inline)]
pub use journal::Batch;
#[doc(inline)]
pub use keyspace::engine::DeletionStats;
#[doc(hidden)]
pub use keyspace::engine::Unconfirmed;
#[doc(hidden)]
pub use keyspace::node::ServiceApi;
#[cfg(feature = "alloc")]
#[doc(hidden)]
pub use keyspace::typed;
#[doc(inline)]
pub use node::{
    JoinError, Member, Node, Receipt, Recovered, Recovery, RecoveryError, Rejected, Ticket, Undone, UpdateError,
};
#[doc(inline)]
pub use output::{Sink, SinkFull, SliceSink, Timer, Transmit, Wakeup};
#[doc(inline)]
pub use plain::engine::Expiry;
#[doc(hidden)]
pub use replicated::StoreBudget;
#[doc(inline)]
pub use replicated::{Applied, Bound, BroadcastSet, Change, Counter, Expiring, LwwMap, Membership, ReservedKey, Store};
#[doc(inline)]
pub use stats::{Skipped, Standing, Stats};
#[doc(inline)]
pub use time::{Instant, Now};
#[doc(inline)]
pub use wire::Malformed;
