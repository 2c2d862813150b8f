//! Decides when the replica task stops taking writes: while the disk or a reachable member is falling behind.

use std::sync::Arc;
use std::time::Duration;

use rumormill_core::storage::Heap;
use rumormill_core::{Member, Node, ServiceApi as _};
use rumormill_quorum::ballot::PrimaryMode;
use tokio::time::Instant;

use super::TICK;
use super::disk::DiskWriter;
use super::throttle::{Progress, Throttle};
use crate::status::{Peer, Phase, Status, describe_throttling};

/// While the disk is backlogged, writes wait for at most this long, so that a stalled disk does not block the queue
/// forever. After that the core stages writes again, and rejects them once its staging buffer is full. Writes keep
/// waiting if the backlog takes more than a small part of the free memory.
const DISK_BACKLOG_TIMEOUT: Duration = Duration::from_secs(1);
/// That part is one in this many. A staged change is in memory three times, so the backlog then takes a quarter.
const BACKLOG_WORKSPACE_PARTS: usize = 12;
/// The disk is backlogged when this many changes or bytes wait for it. A batch is committed in one step, so these
/// limits bound that step. They also keep its events within the core's queue.
const BACKLOG_CHANGES: u64 = 8_192;
const BACKLOG_BYTES: usize = 2 << 20;
/// A node that sends this much gossip in one tick is busy. It then requests a digest from each silent member that has
/// not acknowledged its changes.
const BUSY_BYTES: usize = 64 << 10;
/// A member that has been silent for this long may be down, although its connection has not timed out yet.
const SILENCE_MAX_MS: u64 = 2_000;
/// The longest adaptive gossip interval.
const ADAPTIVE_INTERVAL_MS: u32 = 100;
/// Without overload, a change and its acknowledgement take up to this many gossip intervals.
const DELIVERY_INTERVALS: u32 = 3;
/// How often the log names the member for which writes are slowed down.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// See the [module](self).
pub(super) struct Backpressure {
    /// Since when writes have been waiting because of the disk.
    backlogged_since: Option<Instant>,
    throttle: Throttle,
    throttle_logged_at: Option<Instant>,
}

impl Backpressure {
    pub(super) fn new() -> Self {
        Self { backlogged_since: None, throttle: Throttle::new(), throttle_logged_at: None }
    }

    /// When the pause ends that [`Backpressure::poll`] has imposed for a lagging member.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.throttle.paused_until()
    }

    /// The member for which writes are slowed down.
    pub(super) fn throttled_by(&self) -> Option<&Arc<str>> {
        self.throttle.slowest()
    }

    /// Updates the throttle and the timer of the disk backlog, and returns whether both allow another write.
    pub(super) fn poll(&mut self, node: &mut Node<Heap>, disk: &DiskWriter, workspace_bytes: usize) -> bool {
        self.throttle.update_pause(node.member().map_or(0, Member::latest_change));
        let disk_admits = self.poll_disk_backlog(node, disk, workspace_bytes);
        disk_admits && self.paused_until().is_none()
    }

    /// Times the backlog of the disk, and returns whether it allows another write.
    fn poll_disk_backlog(&mut self, node: &mut Node<Heap>, disk: &DiskWriter, workspace_bytes: usize) -> bool {
        let is_batch_full = node.member().is_some_and(|member| {
            member.replica().staged() >= BACKLOG_CHANGES || member.replica().staged_bytes().len() >= BACKLOG_BYTES
        });
        let is_backlogged = is_batch_full || (disk.is_writing() && node.is_backlogged());
        if !is_backlogged {
            self.backlogged_since = None;
            return true;
        }

        let staged_bytes = node.member().map_or(0, |member| member.replica().staged_bytes().len());
        let since = self.backlogged_since.get_or_insert_with(Instant::now);
        let has_timed_out = since.elapsed() >= DISK_BACKLOG_TIMEOUT;
        let has_memory_for_more = staged_bytes < workspace_bytes / BACKLOG_WORKSPACE_PARTS;
        has_timed_out && has_memory_for_more
    }

    /// Passes each member's progress to the throttle. Called once per tick, with the bytes of gossip since the last
    /// one. O(members).
    pub(super) fn measure_lag(
        &mut self,
        member: &mut Member<Heap>,
        status: &Status,
        sent_bytes: usize,
        now: rumormill_core::Instant,
    ) {
        let latest = member.latest_change();
        let is_busy = self.throttle.is_active() || (sent_bytes >= BUSY_BYTES && self.throttle.written(latest) > 0);
        let is_stopping = status.process().phase == Phase::Stopping;
        let peers = Arc::clone(&status.peers().peers);

        // A member that is joining, full or stopping reports that it is not ready. It sets no pace, or each join would
        // slow the whole cluster down. A follower that lags is not ready either, but the majority may need it.
        let is_majority = status.role.mode == PrimaryMode::Majority;
        let follows = |peer: &Peer| {
            peer.is_connected && peer.metadata.as_ref().is_some_and(|metadata| !metadata.is_behind && !metadata.is_full)
        };

        // While this node itself is stopping, no member sets the pace: a limit would only delay its last writes.
        let sets_pace = |peer: &Peer| !is_stopping && (peer.is_ready() || (is_majority && follows(peer)));

        // How many other members have to keep up: those that make a majority with this node, or else all of them.
        let needed = if is_majority { status.replica().members.len() / 2 } else { usize::MAX };

        let mut progress = Vec::new();
        for (name, _) in peers.iter().filter(|(_, peer)| sets_pace(peer)) {
            let Some(peer) = member.index_of(name) else { continue };
            let silent_ms = member.standing(peer, now).heard_ms.unwrap_or(u64::MAX);
            let acknowledged = member.acknowledged_by(peer);

            // Most members talk only to their relay. Without a request, one that lags would look down, and set no
            // limit.
            if is_busy && acknowledged < latest && u128::from(silent_ms) >= TICK.as_millis() / 2 {
                member.request_digest(peer);
            }
            progress.push((name, Progress { acknowledged, is_responding: silent_ms <= SILENCE_MAX_MS }));
        }

        let interval_ms = member.config().gossip_interval_ms.unwrap_or(ADAPTIVE_INTERVAL_MS);
        self.throttle.tick(latest, Duration::from_millis(interval_ms.into()) * DELIVERY_INTERVALS, progress, needed);

        if let Some(slowest) = self.throttle.slowest()
            && self.throttle_logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL)
        {
            self.throttle_logged_at = Some(Instant::now());
            tracing::warn!("{}; check its network, disk and CPU, or stop it", describe_throttling(slowest));
        }
    }
}
