//! The consensus behind `--redis-primary`, as a state machine without I/O, a clock or threads. The API can change in
//! any release.
//!
//! Each member has one [`Voter`], which lists the inputs and outputs. It has two layers. The *election* picks a
//! member. With [`PrimaryMode::Majority`](ballot::PrimaryMode::Majority), that member then leads a *term*, and no
//! acknowledged write depends on the election being right. The data travels by the core's gossip, so there is no second
//! log. `rule.rs` states the safety rules, and `docs/internals/service.md` the decisions behind them.
//!
//! # Vocabulary
//!
//! - The *leader* is the member that claims a term. It is the Redis *primary* once it serves.
//! - A *command* is a write that runs on the primary, for a client of any interface.
//! - The *record* is Raft's persistent state: the term, the voters and the ceiling of timestamps.
//! - A member's *storage* is a random id, which changes if the member may have lost writes.
//! - A version vector has a *row* for each epoch of each writer. A row's *frontier* is the sequence number reached.
//! - A write is *durable* once this node has committed it, and *confirmed* once a quorum stores it. Raft calls the
//!   latter committed, which in the core means the former.
//!
//! # The path of a command
//!
//! 1. The driver calls [`Voter::admit_command`] before it, and [`Voter::end_batch`] after its batch (`voter/gate.rs`).
//! 2. Once it is durable here, `Leader::build_request` starts a *round*: it pushes the changes by gossip, and sends the
//!    version vector in a request.
//! 3. Each member, including this one, queues the round in `Follower::receive`, waits for its changes in
//!    `Follower::observe`, and confirms it in `Follower::poll_answer` once they are durable.
//! 4. `Leader::advance` counts the answers. Once a quorum has confirmed the round, [`Event::Reply`] returns the reply.
//!
//! A batch that only reads takes the same path, unless all that it has read is confirmed and the leader has a *lease*.

#![allow(missing_docs, reason = "only `rumormill-cluster` uses this crate, and a comment would repeat many names")]

// From the bottom layer to the top. A module may only use those before it, which `testing/layers` checks.
mod rule;

mod time;

mod random;

pub mod ballot;

pub mod stamp;

mod surroundings;

mod line;

mod roster;

mod record;

mod saver;

mod wire;

mod window;

mod unconfirmed;

mod promise;

mod asks;

mod holds;

mod follower;

mod leader;

mod lineage;

mod election;

mod voter;

#[cfg(test)]
mod search;

pub use election::Withdrawal;
pub use leader::Traffic;
pub use line::{Descent, Line};
pub use lineage::{Discard, Replacement};
pub use record::{Record, Saved};
pub use saver::{Loaded, Save};
pub use surroundings::{LeaveRequest, Names, Peer, Phase, Readiness, ReplicaState, Surroundings};
pub use voter::{
    Advice, Config, Event, HAND_OVER_TIMEOUT, Impediment, NoMajority, Pass, Primary, Refusal, Report, Transmit, Voter,
    WriteKind,
};
pub use wire::Message;
