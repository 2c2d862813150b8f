//! How long the disks take. Slow ones make answers slow, and only a disk that is much slower than another member's
//! costs a primary its role.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rumormill_core::Instant;

use super::Voter;
use crate::ballot::Ballot;
use crate::leader::{STALL_TIMEOUT_US, SYNCS_PER_STEP};
use crate::time::InstantExt as _;

/// A faster sync extends no timeout.
const ORDINARY_SYNC_TIME: Duration = Duration::from_millis(250);
/// A slower sync counts as this many seconds. That keeps a ceiling within the clock skew that members tolerate.
const SYNC_S_MAX: u64 = 4;
/// A slow disk has fast syncs too, so its time falls by only a second in this interval.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(15);
/// A write of the record syncs both of its copies.
const SYNCS_PER_SAVE: u32 = 2;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct DiskTimes {
    /// Since when a batch of the log has been waiting for the disk.
    logging_since: Option<Instant>,
    /// See [`Standing::sync_s`](crate::ballot::Standing::sync_s).
    pub(super) sync_s: u64,
    /// When a sync has last confirmed or changed that.
    rated_at: Option<Instant>,
}

impl DiskTimes {
    fn note_sync(&mut self, time: Duration, now: Instant) {
        let sync_s = if time < ORDINARY_SYNC_TIME { 0 } else { (time.as_secs() + 1).min(SYNC_S_MAX) };
        let is_outdated = self.rated_at.is_none_or(|at| now.since(at) >= RECOVERY_INTERVAL);
        if sync_s >= self.sync_s || is_outdated {
            self.sync_s = sync_s.max(self.sync_s.saturating_sub(1));
            self.rated_at = Some(now);
        }
    }
}

impl<R> Voter<R> {
    /// Call it when a batch of the core's log starts on its way to the disk.
    pub fn note_log_write(&mut self, now: Instant) {
        self.disk.logging_since = Some(now);
    }

    /// Call it when the disk has stored or rejected that batch.
    pub fn note_logged(&mut self, now: Instant) {
        if let Some(since) = self.disk.logging_since.take() {
            self.disk.note_sync(now.since(since), now);
        }
    }

    /// Reports that the latest [`Save`](crate::Save) is durable.
    pub fn handle_saved(&mut self, now: Instant) {
        if let Some(since) = self.saver.unsaved_since {
            self.disk.note_sync(now.since(since) / SYNCS_PER_SAVE, now);
        }
        self.saver.handle_saved();
        self.follower.is_due = true;
    }

    /// The time that each other linked member needs for a sync, in microseconds.
    fn others_sync_us(&self) -> impl Iterator<Item = u64> {
        let standings = self.elector.ballots.values().filter_map(|ballot| ballot.standing.as_ref());
        standings.map(|standing| standing.sync_s.min(SYNC_S_MAX) * 1_000_000)
    }

    pub(super) fn members_with_disks(&self) -> BTreeSet<Arc<str>> {
        let has_disk = |ballot: &Ballot| ballot.standing.as_ref().is_some_and(|standing| standing.has_disk);
        self.elector.ballots.iter().filter(|(_, ballot)| has_disk(ballot)).map(|(name, _)| Arc::clone(name)).collect()
    }

    pub(super) fn slowest_sync_us(&self) -> u64 {
        self.others_sync_us().fold(self.disk.sync_s * 1_000_000, u64::max)
    }

    /// Whether the log or the record has been waiting for the disk for so long that another member should lead.
    pub fn is_disk_stalled(&self, now: Instant) -> bool {
        let timeout_us = || STALL_TIMEOUT_US + SYNCS_PER_STEP * self.others_sync_us().min().unwrap_or(0);
        let is_overdue = |since: Instant| now.since(since) >= Duration::from_micros(timeout_us());

        // A full copy-on-write file system cannot even overwrite the record. That must not count as a stall, or with
        // full disks everywhere each leader would give up its term, and no primary would serve reads.
        let is_record_stalled = !self.replica.is_disk_full && self.saver.unsaved_since.is_some_and(is_overdue);
        is_record_stalled || self.disk.logging_since.is_some_and(is_overdue)
    }
}
