//! What the driver reports about the node and its peers. All of it is plain data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::ballot::Ballot;

/// A set of node names, cheap to clone.
pub type Names = Arc<BTreeSet<Arc<str>>>;

/// The state of the local replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaState {
    /// All members, including this node.
    pub members: Names,
    /// The replica is missing data of the connected members.
    pub is_catching_up: bool,
    /// The store has rejected entries that other members have.
    pub is_full: bool,
    /// The last write to the log has failed for lack of space.
    pub is_disk_full: bool,
}

/// Another node, as it has last described itself.
#[derive(Clone, Debug, Default)]
pub struct Peer {
    pub is_connected: bool,
    /// The peer is connected, or about to reconnect with another key.
    pub is_linked: bool,
    /// The peer is connected and ready.
    pub is_ready: bool,
    /// See [`ReplicaState::is_full`].
    pub is_full: bool,
    pub ballot: Option<Arc<Ballot>>,
}

/// Whether the node is ready for requests, apart from the [`Impediment`](crate::Impediment) that it has as a voter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// Only a full disk keeps the node from being ready.
    DiskFull,
    #[default]
    NotReady,
}

/// The stages of a graceful shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Serving,
    Draining,
    /// A primary hands over even without a successor.
    Resigning,
}

/// Whether someone is waiting for this node to leave the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaveRequest {
    #[default]
    Absent,
    /// No [`Event::Leave`](crate::Event::Leave) has answered the request yet.
    New,
    Waiting,
}

/// The input of one step of the election.
#[derive(Clone, Debug, Default)]
pub struct Surroundings {
    /// Other members, and connected nodes that are not members yet.
    pub peers: BTreeMap<Arc<str>, Peer>,
    /// Members that have shut down cleanly and will be evicted.
    pub departed: Names,
    /// How many members are a majority if no voters confirm the writes.
    pub majority: usize,

    pub readiness: Readiness,
    pub phase: Phase,
    pub leave: LeaveRequest,
    /// The disk has rejected a batch, and has not shown enough free space since.
    pub is_disk_short: bool,

    /// The node is a member, and has the cluster's data.
    pub has_joined: bool,
    /// The node refuses requests until it has joined.
    pub is_joining: bool,
    /// The node is alone and knows of a cluster to join, even if it serves on its own meanwhile.
    pub is_seeking_cluster: bool,
    /// The node is empty and alone, and must not serve like that.
    pub awaits_second_member: bool,
    /// The number of seed addresses that do not answer.
    pub silent_seeds: usize,
    /// See [`Ballot::serves_requests`].
    pub serves_requests: bool,
}
