//! A deterministic simulator for clusters of gossip nodes. Tests run in virtual time, without processes, sockets or a
//! real clock.
//!
//! ```
//! use rumormill_core::storage::Tiny;
//! use rumormill_core::{Change, Config, Member, Value};
//! use rumormill_sim::{Cluster, Delay, Links};
//!
//! // Five nodes; a message takes up to 200 ms, one in ten is lost, and one in twenty arrives twice.
//! let delay = Delay::Uniform { least_us: 0, most_us: 200_000 };
//! let links = Links { delay, loss: 0.1, duplicates: 0.05, ..Links::default() };
//! let make = |seat: rumormill_sim::Seat<'_>| seat.member::<Tiny>(Config::default());
//! let mut cluster = Cluster::<Member<Tiny>>::new(5, links, 7, make);
//!
//! // Changes on both sides of a partition, and a node that loses its memory.
//! cluster.partition(&[3, 4]);
//! cluster.with(0, |node, now| node.update(now, Change::Broadcast(Value::Text("here")))).unwrap();
//! cluster.with(4, |node, now| node.update(now, Change::Broadcast(Value::Text("there")))).unwrap();
//! cluster.run_for_ms(2_000);
//! assert!(!cluster.is_converged());
//! cluster.start(1, make);
//!
//! // Heal the network: all nodes converge and go quiet.
//! cluster.heal();
//! cluster.links_mut().loss = 0.0;
//! let took_ms = cluster.converge(30_000);
//! cluster.fall_silent(60_000);
//! assert!(cluster.nodes().all(|node| node.is_settled() && node.store().set.len() == 2));
//! println!("equal after {took_ms} ms and {} messages", cluster.counts().sent);
//! ```
//!
//! There are three layers, each usable without the one above it. All are state machines that take the time as an input
//! and return their next deadline, so the same inputs give the same outputs.
//!
//! | type | owns | used by |
//! |---|---|---|
//! | [`Network`] | messages in flight: delay, loss, duplication, partitions, bandwidth, counters. Independent of nodes | the lab, tests with real processes |
//! | [`Nodes`] | starting, pausing and crashing nodes; their clocks, timers and [disks](Disk). Independent of the network | the lab, single-node tests |
//! | [`Cluster`] | both, and the event loop that advances time | cluster tests |
//!
//! Any type that implements [`Machine`] can be a node: [`rumormill_core::Member`] and [`rumormill_core::Node`] with any
//! storage, a `Box<dyn …>` for mixed clusters, or your own. The [`Crowd`] storage allows clusters of 100,000 members.

mod channel;
mod cluster;
mod crowd;
mod cuts;
mod disk;
mod frame;
mod joined;
mod machine;
mod network;
mod nodes;
mod rewrite;
mod seat;
#[doc(hidden)]
pub mod seeds;
mod speaker;
mod state;
#[cfg(test)]
mod toy;
mod wall;

pub use cluster::{Cluster, Sent};
pub use crowd::Crowd;
pub use cuts::Cuts;
pub use disk::{Condition, Disk, Written};
pub use machine::Machine;
pub use network::{Arrival, Counts, Delay, Delivery, Links, Network, Traffic};
pub use nodes::{Fate, Nodes, Suspension};
pub use seat::Seat;
pub use wall::WallClock;

// For the lab, the fuzzer and the tests of this workspace. These can change in any release.
#[doc(hidden)]
pub use self::{frame::Frame, joined::Joined, rewrite::rewrite, speaker::Speaker, state::State};

/// Microseconds of virtual time, since the start of a run.
pub type Micros = u64;

/// Wall time at the start of every run, in microseconds since 1970.
pub const EPOCH_US: u64 = 1_700_000_000_000_000;
