//! Whether the node should receive requests, and if not, why.
//!
//! `/ready`, `Node::is_ready` and the flag that peers receive all come from [`Status::readiness`].

use std::fmt::{self, Display, Formatter};
use std::sync::Arc;

use rumormill_quorum::ballot::PrimaryMode;

use super::{Phase, Status};

/// See [`PeerStatus::awaits_second_member`](super::PeerStatus::awaits_second_member).
pub(crate) const AWAITS_SECOND_MEMBER: &str = "this node is empty and alone, so it may be a member that has lost its \
    data. It serves no data until a second node has joined it; for a cluster of one node, pass --expect-members 1";
/// What the operator of two members with a majority has to know.
pub(crate) const PAIR: &str = "a cluster of two stops all reads and writes while one node is down; add a third \
    node, or pass --redis-primary any or off";

/// Whether the local replica has the data of the other members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum CatchUp {
    Done,
    /// Fewer than `expected` members have been connected at once since the start.
    TooFewMembers {
        expected: usize,
    },
    #[default]
    Behind,
    /// A full table made this node reject entries that other members store.
    MissingEntries,
}

/// Why clients should not be sent to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotReady {
    /// The replica task did not answer the liveness probe.
    Unresponsive,
    /// Another process with this node's name has its connections.
    Replaced,
    Joining(Arc<str>),
    /// The node has left or was removed, or is still handing its data over.
    Left {
        is_leaving: bool,
    },
    DiskFull,
    DirectoryDeleted,
    Stopping,
    TooFewMembers {
        expected: usize,
    },
    Behind,
    MissingEntries,
    /// The application has called `set_ready(false)`.
    Application,
    /// The node cannot confirm the writes of the Redis primary, for this reason.
    NotVoting(&'static str),
}

impl CatchUp {
    /// Whether the replica has the data of its cluster, as far as it fits.
    pub(crate) fn has_data(self) -> bool {
        matches!(self, Self::Done | Self::MissingEntries)
    }

    /// # Errors
    /// Why the replica is not usable yet.
    pub(crate) fn check(self) -> Result<(), NotReady> {
        match self {
            Self::Done => Ok(()),
            Self::TooFewMembers { expected } => Err(NotReady::TooFewMembers { expected }),
            Self::Behind => Err(NotReady::Behind),
            Self::MissingEntries => Err(NotReady::MissingEntries),
        }
    }
}

impl Status {
    /// Whether requests should be sent to this node.
    ///
    /// # Errors
    /// The main reason why not.
    pub fn readiness(&self) -> Result<(), NotReady> {
        self.health()?;
        self.readiness_if_healthy()
    }

    pub(crate) fn readiness_if_healthy(&self) -> Result<(), NotReady> {
        if self.process().phase > Phase::Serving || self.has_stopped() {
            return Err(NotReady::Stopping);
        }
        self.check_data()?;
        if !self.process().is_application_ready {
            return Err(NotReady::Application);
        }
        match self.process().election.impediment {
            Some(why) => Err(NotReady::NotVoting(why)),
            None => Ok(()),
        }
    }

    /// Whether the node serves without having caught up with the members or seeds that it knows of.
    pub(crate) fn may_be_stale(&self) -> bool {
        let is_seeking_cluster = self.peers().is_seeking_cluster;
        is_seeking_cluster || self.replica().may_be_stale
    }

    /// Whether the node is one of two members that both have to store each write.
    pub(crate) fn is_in_pair(&self) -> bool {
        self.role.mode == PrimaryMode::Majority && self.replica().members.len() == 2
    }

    /// The part of readiness that decides whether the node can accept writes.
    pub(crate) fn health(&self) -> Result<(), NotReady> {
        if self.peers().is_replaced {
            return Err(NotReady::Replaced);
        }
        self.check_membership()?;
        if self.replica().is_directory_deleted {
            return Err(NotReady::DirectoryDeleted);
        }
        if self.replica().is_disk_full { Err(NotReady::DiskFull) } else { Ok(()) }
    }

    /// The part of readiness that decides whether the node is a member and has the cluster's data.
    pub(crate) fn joined(&self) -> Result<(), NotReady> {
        self.check_membership()?;
        self.check_data()
    }

    /// Whether the node has the data of its cluster, as far as it fits.
    pub(crate) fn has_caught_up(&self) -> bool {
        // A join first sets the replica back, and then ends the peer manager's waits, so the replica is read last.
        let awaits_second_member = self.peers().awaits_second_member;
        let is_joining = self.joining().is_some();
        let replica = self.replica();
        !awaits_second_member && !is_joining && !replica.is_refetching && replica.catch_up.has_data()
    }

    /// What a node that has started without data still waits for. `None` once it may serve reads.
    pub(crate) fn why_empty(&self) -> Option<String> {
        // The peer manager clears this flag only after the node has caught up.
        let is_empty = self.peers().is_empty;
        if !is_empty || self.has_caught_up() {
            return None;
        }

        // The state can change between these reads, so they only choose the text.
        Some(match self.joined() {
            Err(why) => self.reword(why),
            Ok(()) if self.peers().awaits_second_member => AWAITS_SECOND_MEMBER.into(),
            Ok(()) => NotReady::Behind.to_string(),
        })
    }

    pub(crate) fn check_data(&self) -> Result<(), NotReady> {
        let replica = self.replica();
        if replica.is_refetching { Err(NotReady::Behind) } else { replica.catch_up.check() }
    }

    /// Why the other members no longer send their writes to this node.
    pub fn exclusion(&self) -> Option<NotReady> {
        if self.peers().is_replaced { Some(NotReady::Replaced) } else { self.departure() }
    }

    fn departure(&self) -> Option<NotReady> {
        let replica = self.replica();
        replica.is_retired.then(|| NotReady::Left { is_leaving: replica.members.len() > 1 })
    }

    fn check_membership(&self) -> Result<(), NotReady> {
        if let Some(progress) = self.joining() {
            return Err(NotReady::Joining(progress));
        }
        self.departure().map_or(Ok(()), Err)
    }
}

impl Display for NotReady {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.write_str(match self {
            Self::Unresponsive => "the node did not answer within 1 s",
            Self::Replaced => "another process with this node's name has its place in the cluster; stop one of the two",
            Self::Joining(progress) => progress,
            Self::Left { is_leaving: true } => "the node is leaving: it is handing over its data and rejects writes",
            Self::Left { is_leaving: false } => "the node is no longer a member and rejects writes; it can be stopped",
            Self::DiskFull => "the disk is full; free some space to resume writes",
            Self::DirectoryDeleted => {
                "the data directory has been deleted, so writes are rejected. If no other node has the data, save it \
                 with `ctl export` before you restart this one"
            }
            Self::Stopping => "the node is shutting down",
            Self::TooFewMembers { expected } => {
                return write!(
                    to,
                    "--expect-members wants {expected} members, but fewer have been connected since the start"
                );
            }
            Self::Behind => "the node does not hold all that the other members hold yet",
            Self::MissingEntries => {
                "a table is full, so this node is missing entries that other members store; delete keys, wait until \
                 they expire, or raise the capacities on all nodes"
            }
            Self::NotVoting(why) => why,
            Self::Application => "the application has reported that it is not ready",
        })
    }
}

/// The answer of `/health`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    pub problem: Option<NotReady>,
    pub(crate) members: usize,
    pub(crate) clock_ahead_s: i64,
    pub(crate) throttled_by: Option<Arc<str>>,
    /// Unlike a `problem`, this leaves the node ready, so that clients can still read.
    pub(crate) full_disks: Option<String>,
    /// Why the node may refuse clients although it is healthy.
    pub(crate) caveat: Option<&'static str>,
    pub(crate) unreachable: Vec<Arc<str>>,
    /// With voters: whether the others are a quorum without this node.
    pub(crate) can_stop: Option<bool>,
}

impl Health {
    pub(crate) fn is_ok(&self) -> bool {
        self.problem.is_none() && self.full_disks.is_none()
    }

    /// A stable keyword for programs.
    pub(crate) fn name(&self) -> &'static str {
        match self.problem {
            None if self.is_ok() => "ok",
            Some(NotReady::Joining(_)) => "joining",
            Some(NotReady::Left { .. }) => "left",
            None | Some(NotReady::DiskFull | NotReady::DirectoryDeleted) => "disk_full",
            Some(NotReady::Replaced) => "replaced",
            Some(_) => "lags",
        }
    }
}

impl Display for Health {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        if let Some(problem) = &self.problem {
            problem.fmt(to)?;
        } else if self.members == 1 {
            to.write_str("the node is a cluster by itself")?;
        } else {
            write!(to, "the node is one of {} members", self.members)?;
            if self.clock_ahead_s != 0 {
                write!(to, ", but the clock of this machine is {}", describe_clock_skew(self.clock_ahead_s))?;
            }
        }

        if !self.unreachable.is_empty() && self.problem.is_none() {
            write!(to, "; unreachable: {}", self.unreachable.join(", "))?;
        }
        // The caveats have said more.
        if let Some(can_stop) = self.can_stop.filter(|_| self.problem.is_none() && self.caveat.is_none()) {
            to.write_str(if can_stop { "; writes continue if it stops" } else { "; writes stop if it stops" })?;
        }
        if let Some(caveat) = self.caveat.filter(|_| self.problem.is_none()) {
            write!(to, "; {caveat}")?;
        }
        if let Some(disks) = &self.full_disks {
            write!(to, "; {disks}")?;
        }
        if let Some(member) = &self.throttled_by {
            write!(to, "; {}", describe_throttling(member))?;
        }
        Ok(())
    }
}

pub(crate) fn describe_throttling(member: &str) -> String {
    format!("writes are slowed down because member {member} cannot keep up")
}

/// Completes the sentence "the clock of this machine is ...".
pub(crate) fn describe_clock_skew(ahead_s: i64) -> String {
    let direction = if ahead_s > 0 { "ahead of" } else { "behind" };
    format!(
        "{} s {direction} those of most members, so the older of two writes to a key can win",
        ahead_s.unsigned_abs()
    )
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
    use std::thread;

    use tokio::sync::watch;

    use super::super::{PeerStatus, ProcessStatus, ReplicaStatus};
    use super::*;

    /// The join falls between two of the reader's reads at random, so it is repeated.
    const JOINS: usize = 200;

    #[test]
    fn an_empty_node_serves_no_read_while_another_thread_joins_it_to_a_cluster() {
        for _ in 0..JOINS {
            let replica = watch::Sender::new(ReplicaStatus { catch_up: CatchUp::Done, ..ReplicaStatus::default() });
            let alone = PeerStatus { is_empty: true, awaits_second_member: true, ..PeerStatus::default() };
            let peers = watch::Sender::new(alone);
            let status = Status::new("n1".into(), 0, &replica, &peers, &watch::Sender::new(ProcessStatus::default()));
            let is_reading = AtomicBool::new(false);

            thread::scope(|scope| {
                scope.spawn(|| {
                    while !is_reading.load(SeqCst) {
                        thread::yield_now();
                    }
                    // The lock stops the reader at its next read of the peers, until both parts have changed.
                    peers.send_modify(|peers| {
                        replica.send_modify(|replica| replica.catch_up = CatchUp::Behind);
                        peers.awaits_second_member = false;
                    });
                });

                is_reading.store(true, SeqCst);
                while status.peers().awaits_second_member {
                    assert!(status.why_empty().is_some());
                }
            });
        }
    }
}
