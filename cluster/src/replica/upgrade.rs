//! Decides when this node must not initiate a switch of the feature level, and when writes wait for one.
//!
//! The core switches when all members support the level, which is trivially true for a node that is alone. If that node
//! then found a cluster with older members, it could not join them.

use std::task::Poll;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::typed::TypeError;
use rumormill_core::{FEATURE_LEVEL_MAX, Member, Node, Now};
use rumormill_store::node::Disk;
use tokio::time::Instant;

use super::command::OpError;
use crate::config::Config;
use crate::status::Status;

/// A diskless node that has restarted does not know its cluster until a member dials it. This covers two dial backoffs.
const REDIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long writes wait for each switch.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

fn is_alone(member: &Member<Heap>) -> bool {
    member.members().nth(1).is_none()
}

/// Prepares for a write that needs feature level 1. A node that is alone switches once it serves, even if its seeds
/// are still down. Otherwise it would be ready, but refuse every typed write.
pub(crate) fn require_level_1(member: &mut Member<Heap>, status: &Status, now: Now) -> Result<(), OpError> {
    if member.feature_level() > 0 {
        return Ok(());
    }

    if status.joining().is_none() {
        let has_switched = member.require_level_1(now);
        if has_switched {
            return Ok(());
        }
    }
    Err(OpError::FeatureLevel(status.level_1_error()))
}

/// Like [`require_level_1`], for feature level 2. That waits for the seeds, because they may run version 0.1.2.
pub(crate) fn require_level_2(member: &mut Member<Heap>, status: &Status, now: Now) -> Result<(), OpError> {
    if member.feature_level() >= 2 {
        return Ok(());
    }

    if status.joining().is_none() && !status.peers().is_seeking_cluster {
        let has_switched = member.require_level_2(now);
        if has_switched {
            return Ok(());
        }
    }
    Err(OpError::FeatureLevel(TypeError::FeatureLevel.to_string()))
}

/// Limits how long a queue of writes waits for a switch. A new cluster is ready slightly before it has switched.
#[derive(Debug, Default)]
pub(crate) struct LevelWait {
    /// The level at which a write has last waited.
    level: u8,
    /// When the first write waited at that level.
    since: Option<Instant>,
}

impl LevelWait {
    /// Whether a write that needs `level` should wait: the node is below it, no member is known to be too old, and
    /// time is left.
    #[inline]
    pub(crate) fn should_wait(&self, level: u8, member: &Member<Heap>, status: &Status) -> bool {
        let current = member.feature_level();
        current < level
            && self.since.is_none_or(|since| self.level < current || since.elapsed() < LEVEL_TIMEOUT)
            && member.members().all(|name| status.level_allowed_by(name).is_none_or(|allowed| allowed >= level))
    }

    /// Starts the timer, unless a write has already waited at the current level.
    pub(crate) fn start(&mut self, member: &Member<Heap>) {
        if self.since.is_none() || self.level < member.feature_level() {
            self.level = member.feature_level();
            self.since = Some(Instant::now());
        }
    }
}

/// The replica task's part in a switch of the feature level.
pub(super) struct LevelSwitch {
    /// The node may have been a member of a cluster before it started, and has no disk that would show it.
    may_have_lost_members: bool,
    /// The core is set not to initiate a switch.
    is_held: bool,
    wait: LevelWait,
}

impl LevelSwitch {
    pub(super) fn new(config: &Config, disk: &Disk) -> Self {
        let may_have_lost_members = !config.is_standalone && !disk.is_on();
        Self { may_have_lost_members, is_held: false, wait: LevelWait::default() }
    }

    /// Keeps a node that is alone from switching while it may still find a cluster, or be found by one.
    pub(super) fn hold_while_alone(&mut self, node: &mut Node<Heap>, status: &Status, now: Now) {
        let Some(member) = node.member_mut() else { return };
        if member.feature_level() >= FEATURE_LEVEL_MAX {
            return;
        }

        let may_be_dialed = self.may_have_lost_members && status.started.elapsed() < REDIAL_TIMEOUT;
        let is_held = is_alone(member) && (may_be_dialed || status.peers().is_seeking_cluster);
        if self.is_held != is_held {
            self.is_held = is_held;
            member.hold_feature_level(now, is_held);
        }
    }

    /// Makes a write wait, for a limited time, until the cluster has switched to `level`.
    pub(super) fn poll_level(&mut self, level: u8, member: &Member<Heap>, status: &Status) -> Poll<()> {
        // A node that is alone has nobody to wait for. The write itself makes it switch, or is refused.
        if self.wait.should_wait(level, member, status) && !is_alone(member) {
            self.wait.start(member);
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}
