//! The state of the election of the Redis primary.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::protocol::ballot::{Ballot, Endpoint, PrimaryMode};

/// A node refuses Redis clients once it has been without a primary for this long. Until then, they wait.
pub(crate) const VACANCY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The member that executes Redis commands.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only the Redis front end uses the primary"))]
pub(crate) struct Primary {
    pub(crate) name: Arc<str>,
    /// The term.
    pub(crate) since: u64,
    pub(crate) endpoint: Endpoint,
}

/// What the election task publishes.
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only the Redis front end uses the primary"))]
pub(crate) struct ElectionStatus {
    pub(crate) ballot: Arc<Ballot>,
    /// The linked member that serves, which may be this node, or else the time since which there is none.
    pub(crate) primary: Result<Primary, Instant>,
    /// The latest primary, even if it is no longer linked.
    pub(crate) last_primary: Option<Primary>,
    /// While there is no primary: the cause and the remedy, if they are known.
    pub(crate) advice: Option<String>,
    /// While full disks keep the primary from confirming writes: their members and the remedy.
    pub(crate) full_disks: Option<String>,
    /// Why the node must not be ready as a voter.
    pub(crate) impediment: Option<&'static str>,
    /// While this node is the primary: becomes true when it must stop executing.
    pub(crate) term_ended: Option<watch::Receiver<bool>>,
    /// The node is about to stop. It hands over even without a successor, and accepts no more clients.
    pub(crate) is_resigning: bool,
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
    #[cfg(feature = "http")]
    pub(crate) fn voters(&self, mode: PrimaryMode) -> Option<Arc<crate::protocol::ballot::Voters>> {
        let standing = self.ballot.standing.as_ref().filter(|_| mode != PrimaryMode::Any)?;
        (!standing.voters.new.is_empty()).then(|| Arc::clone(&standing.voters))
    }
}

/// What the election shares with the Redis front end, apart from its status.
#[derive(Debug, Default)]
pub(crate) struct PrimaryRole {
    pub(crate) mode: PrimaryMode,
    /// The time of the core's clock, in microseconds, until which a primary may execute. The election task keeps
    /// extending it, so that a process that was suspended does not execute before it has checked its followers.
    pub(crate) lease_us: AtomicU64,
    /// Each forwarded connection holds a receiver, so that shutdown can wait for its last replies.
    pub(crate) forwarded: watch::Sender<()>,
}

impl PrimaryRole {
    /// Whether this node's Redis clients are served by the primary.
    pub(crate) fn is_on(&self) -> bool {
        self.mode != PrimaryMode::Off
    }
}
