//! The state of the election of the Redis primary.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rumormill_quorum::Primary;
use rumormill_quorum::ballot::{Ballot, PrimaryMode};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::pauses::Pauses;
use super::{Peer, Status};
use crate::transport::Stream;

/// A node refuses clients once it has been without a primary for this long. Until then, they wait.
pub const VACANCY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leave waits for its approval. This covers a change of the voters after another node's leave.
const LEAVE_APPROVAL_TIMEOUT: Duration = Duration::from_secs(4);

/// What the election publishes.
#[derive(Clone, Debug)]
pub struct ElectionStatus {
    pub ballot: Arc<Ballot>,
    /// The linked member that serves, which may be this node, or else the time since which there is none.
    pub primary: Result<Primary, Instant>,
    /// The latest primary, even if it is no longer linked.
    pub last_primary: Option<Primary>,
    /// While there is no primary: the cause and the remedy, if they are known.
    pub(crate) advice: Option<String>,
    /// While full disks keep the primary from confirming writes: their members and the remedy.
    pub full_disks: Option<String>,
    /// Why the node must not be ready as a voter.
    pub(crate) impediment: Option<&'static str>,
    /// While this node is the primary: becomes true when it must stop executing.
    pub term_ended: Option<watch::Receiver<bool>>,
    /// The node is about to stop. It hands over even without a successor, and accepts no more clients.
    pub is_resigning: bool,
}

impl Default for ElectionStatus {
    fn default() -> Self {
        Self {
            ballot: Arc::default(),
            primary: Err(Instant::now()),
            last_primary: None,
            advice: None,
            full_disks: None,
            impediment: None,
            term_ended: None,
            is_resigning: false,
        }
    }
}

impl ElectionStatus {
    pub(crate) fn describe_vacancy(&self) -> String {
        let advice = self.advice.as_ref().map(|advice| format!(": {advice}"));
        format!("the node cannot reach a Redis primary{}", advice.unwrap_or_default())
    }

    /// Whether the node has been without a primary for so long that it refuses Redis clients.
    pub(crate) fn is_vacant(&self) -> bool {
        self.primary.as_ref().is_err_and(|at| at.elapsed() >= VACANCY_TIMEOUT)
    }

    /// The voters that confirm each write, if any.
    pub(crate) fn voters(&self, mode: PrimaryMode) -> Option<Arc<rumormill_quorum::ballot::Voters>> {
        if mode == PrimaryMode::Any {
            return None;
        }
        let standing = self.ballot.standing.as_ref()?;
        (!standing.voters.new.is_empty()).then(|| Arc::clone(&standing.voters))
    }
}

/// What the election shares with other tasks, apart from its status.
#[derive(Debug, Default)]
pub struct PrimaryRole {
    pub(crate) mode: PrimaryMode,
    /// Each forwarded connection holds a receiver, so that shutdown can wait for its last replies.
    pub forwarded: watch::Sender<()>,
    /// Each request to leave holds a receiver, to which the election sends its verdicts. `None` starts a new check.
    pub(crate) leave: watch::Sender<Option<Result<(), String>>>,
    /// The queues for the streams that other members open. That of a Redis client comes with its first word.
    pub(crate) clients: OnceLock<mpsc::Sender<(u16, Stream)>>,
    pub(crate) requests: OnceLock<mpsc::Sender<Stream>>,
    /// In microseconds on the core's clock, or 0. See [`Status::staleness`].
    current_at: AtomicU64,
    pub(crate) pauses: Pauses,
}

impl PrimaryRole {
    pub(crate) fn new(mode: PrimaryMode) -> Self {
        Self { mode, ..Self::default() }
    }

    pub(crate) fn set_current_at(&self, at: Option<rumormill_core::Instant>) {
        self.current_at.store(at.map_or(0, rumormill_core::Instant::as_micros), Relaxed);
    }

    /// Whether this node's Redis clients are served by the primary.
    pub fn is_on(&self) -> bool {
        self.mode != PrimaryMode::Off
    }
}

impl Peer {
    /// The ballot of a connected peer.
    fn ballot(&self) -> Option<&Ballot> {
        self.metadata.as_ref().filter(|_| self.is_connected)?.ballot.as_deref()
    }
}

impl Status {
    /// With voters: the replica has every write that was acknowledged this long ago, give or take the delay of one
    /// message. `None` if it has never been known to be current.
    pub fn staleness(&self) -> Option<Duration> {
        let at_us = Some(self.role.current_at.load(Relaxed)).filter(|us| *us > 0)?;
        Some(Duration::from_micros(self.clock.monotonic().as_micros().saturating_sub(at_us)))
    }

    /// Whether the process has just continued after a pause, so that unread input may be old.
    pub fn has_just_resumed(&self) -> bool {
        self.role.pauses.has_just_resumed(self.clock.monotonic().as_micros(), || self.clock.worked_us())
    }

    /// Waits until this node can leave the cluster without stopping Redis writes, for at most `limit` or 4 s.
    ///
    /// # Errors
    /// Names the members that prevent the leave, and the remedies.
    pub(crate) async fn approve_leave(&self, limit: Duration) -> Result<(), String> {
        if !self.is_voter() || self.replica().is_retired || self.replica().members.len() <= 1 {
            return Ok(());
        }

        if self.role.leave.is_closed() {
            self.role.leave.send_replace(None);
        }
        let mut verdict = self.role.leave.subscribe();
        let _ = timeout(limit.min(LEAVE_APPROVAL_TIMEOUT), verdict.wait_for(|verdict| *verdict == Some(Ok(())))).await;

        let verdict = verdict.borrow().clone().unwrap_or_else(|| Err("the voters were not checked in time".into()));
        verdict.map_err(|why| format!("this node cannot leave, because no majority would confirm Redis writes: {why}"))
    }

    /// In a cluster with voters: whether a majority of them is ready without this node, and one of those can lead.
    pub(crate) fn can_stop(&self) -> Option<bool> {
        let voters = self.process().election.voters(self.role.mode).filter(|_| self.replica().members.len() > 1)?;
        let peers = Arc::clone(&self.peers().peers);
        let is_ready = |name: &&Arc<str>| peers.get(*name).is_some_and(Peer::is_ready);
        let has_majority =
            [&voters.old, &voters.new].iter().all(|set| 2 * set.keys().filter(is_ready).count() > set.len());
        Some(has_majority && self.eligible().iter().any(|name| *name != self.name))
    }

    /// The connected nodes that could be the primary, including this one.
    fn eligible(&self) -> Vec<Arc<str>> {
        let peers = Arc::clone(&self.peers().peers);
        let is_eligible = |peer: &Peer| peer.ballot().is_some_and(|ballot| ballot.is_eligible);
        let others = peers.iter().filter(|(_, peer)| is_eligible(peer)).map(|(name, _)| name);
        others.chain(self.process().election.ballot.is_eligible.then_some(&self.name)).cloned().collect()
    }

    /// The primary, if another member could take its role over.
    ///
    /// # Errors
    /// Why the role cannot move.
    pub(crate) fn movable_primary(&self) -> Result<Arc<str>, &'static str> {
        let primary = self.process().election.primary.clone().map_err(|_| "this node reaches no Redis primary")?;
        let has_successor = self.eligible().iter().any(|name| *name != primary.name);
        if has_successor { Ok(primary.name) } else { Err("no other member is ready to be the Redis primary") }
    }

    /// The number of connected members that follow this node as their primary.
    pub fn followers(&self) -> usize {
        let follows = |peer: &&Peer| peer.ballot().is_some_and(|ballot| ballot.claim_of(&self.name).is_some());
        self.peers().peers.values().filter(follows).count()
    }

    /// Whether a primary counts on this node. The saved voters outlast a change of the mode, so they are no proof.
    fn is_voter(&self) -> bool {
        let may_lead = |ballot: &Ballot| ballot.is_eligible && !ballot.is_unconfirmed;
        let peers = Arc::clone(&self.peers().peers);
        let confirms = self.role.mode == PrimaryMode::Majority || peers.values().filter_map(Peer::ballot).any(may_lead);
        let voters = self.process().election.voters(self.role.mode);
        confirms && voters.is_some_and(|voters| voters.names().any(|name| *name == self.name))
    }
}
