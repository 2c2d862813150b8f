//! Limits the rate of local writes to what the slowest responding member can replicate.
//!
//! A member *lags* if it has not acknowledged the changes that this node made a few seconds ago. If it is still making
//! progress, writes are limited to three quarters of its rate, so that the backlog drains. Afterwards the limit rises
//! until the writers no longer reach it. A member that has stopped acknowledging never lowers the limit, and neither
//! does one that has been behind ever since it connected. If only a majority has to keep up, the fastest members count.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::TICK;

/// A member's rate is measured over this many ticks.
const RATE_TICKS: usize = 6;
/// The tolerated lag, in addition to the normal delivery time. It exceeds [`RATE_TICKS`], so a member that stops
/// abruptly has a rate of 0 by the time it lags.
const LAG_TICKS: usize = RATE_TICKS + 1;

/// What is known about a connected and ready member at a tick.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// The sequence number up to which the member stores this node's changes.
    pub(super) acknowledged: u64,
    pub(super) is_responding: bool,
}

#[derive(Debug, Default)]
struct Follower {
    /// [`Progress::acknowledged`] at the latest ticks, oldest first.
    acknowledged: VecDeque<u64>,
    /// Whether the member has been within the tolerated lag since it became ready.
    has_kept_up: bool,
    /// Whether it is responding and within that lag now.
    keeps_up: bool,
    /// The changes per tick that this member allows.
    limit: Option<u64>,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Throttle {
    /// This node's latest sequence number at the latest ticks, oldest first.
    latest: VecDeque<u64>,
    followers: HashMap<Arc<str>, Follower>,
    ticked_at: Instant,
    /// The lowest limit among the followers that are needed.
    limit: Option<u64>,
    paused_until: Option<Instant>,
}

/// Appends a sample, keeps those of the last `ticks` ticks, and returns the oldest.
fn record(samples: &mut VecDeque<u64>, sample: u64, ticks: usize) -> u64 {
    samples.push_back(sample);
    samples.drain(..samples.len().saturating_sub(ticks + 1));
    samples.front().copied().unwrap_or(sample)
}

impl Follower {
    /// `due` is the sequence number that the member should have reached, and `written` counts the last tick's changes.
    fn update(&mut self, progress: Progress, due: u64, written: u64) {
        let earlier = record(&mut self.acknowledged, progress.acknowledged, RATE_TICKS);
        let gained = progress.acknowledged.saturating_sub(earlier);
        let lags = progress.acknowledged < due;
        self.has_kept_up |= !lags;
        self.keeps_up = progress.is_responding && !lags;

        self.limit = if !progress.is_responding || !self.has_kept_up {
            None
        } else if lags && gained > 0 {
            // Three quarters of the member's rate let its backlog drain. The rate falls by at most half per tick, so
            // that one low measurement does little harm.
            Some((gained / RATE_TICKS as u64 * 3 / 4).max(written / 2).max(1))
        } else {
            // A limit rises by a quarter while the writers use at least half of it, and is lifted otherwise.
            self.limit.filter(|limit| written >= limit / 2 && written > 0).map(|limit| limit + limit / 4 + 1)
        };
    }
}

impl Throttle {
    pub(super) fn new() -> Self {
        Self {
            latest: VecDeque::new(),
            followers: HashMap::new(),
            ticked_at: Instant::now(),
            limit: None,
            paused_until: None,
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.limit.is_some()
    }

    /// The member whose limit applies.
    pub(super) fn slowest(&self) -> Option<&Arc<str>> {
        let limit = self.limit?;
        self.followers.iter().filter(|(_, follower)| follower.limit == Some(limit)).map(|(name, _)| name).min()
    }

    /// The number of changes since the last tick. `latest` is the sequence number of this node's latest change.
    pub(super) fn written(&self, latest: u64) -> u64 {
        latest.saturating_sub(self.latest.back().copied().unwrap_or(latest))
    }

    /// Sets the limit for the next tick. `delivery` is how long an acknowledgement may take without overload, and
    /// `needed` how many members have to keep up. A larger number than there are members means all of them.
    pub(super) fn tick(&mut self, latest: u64, delivery: Duration, members: Vec<(&Arc<str>, Progress)>, needed: usize) {
        if self.latest.back().is_some_and(|before| latest < *before) {
            // A new epoch restarts the sequence numbers, and a rollback reuses some.
            *self = Self::new();
        }

        let written = self.written(latest);
        let lag_ticks = LAG_TICKS + delivery.as_millis().div_ceil(TICK.as_millis()) as usize;
        let due = record(&mut self.latest, latest, lag_ticks);

        let mut before = std::mem::take(&mut self.followers);
        for (name, progress) in members {
            let mut follower = before.remove(name).unwrap_or_default();
            follower.update(progress, due, written);
            self.followers.insert(Arc::clone(name), follower);
        }

        // The slowest of the `needed` fastest members sets the limit. A member that keeps up without one allows any
        // rate.
        let limits =
            self.followers.values().filter_map(|follower| follower.limit.or(follower.keeps_up.then_some(u64::MAX)));
        let mut limits: Vec<_> = limits.collect();
        limits.sort_unstable();
        self.limit = limits.get(limits.len().saturating_sub(needed)).copied().filter(|limit| *limit < u64::MAX);
        self.ticked_at = Instant::now();
    }

    /// Decides whether writes have to pause now. The limit is spread evenly over the tick, and a pause ends with the
    /// tick.
    pub(super) fn update_pause(&mut self, latest: u64) {
        self.paused_until = self.limit.and_then(|limit| {
            let used_share = (self.written(latest) as f64 / limit as f64).min(1.0);
            let next_write_at = self.ticked_at + TICK.mul_f64(used_share);
            (next_write_at > Instant::now()).then_some(next_write_at)
        });
    }

    /// When the pause ends that [`Throttle::update_pause`] has found.
    pub(super) fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }
}
