//! The wall clocks of the members. Their median is the cluster's time, which one wrong clock does not affect.

use super::{Context, KeyspaceState};
use crate::id::NodeIndex;
use crate::replicated::Product;
use crate::storage::{Buf, Limits, Storage};
use crate::time::Instant;

/// Two clocks agree if they differ by at most this.
pub(super) const CLOCK_TOLERANCE_US: u64 = 1_000_000;
/// A peer's offset is updated when it has changed by more than this.
const JITTER_US: u64 = 250_000;
/// A message is stale if it was sent more than this long before the end of a suspension.
const STALE_MS: u64 = 500;
/// The time between two requests for the members' clocks.
const ASK_INTERVAL_MS: u64 = 5_000;

/// The *offset* of a wall clock is its distance from this node's monotonic clock, in microseconds.
pub(super) fn offset_us(wall_us: u64, at: Instant) -> i64 {
    wall_us.wrapping_sub(at.as_micros()).cast_signed()
}

pub(super) fn wall_at(offset_us: i64, at: Instant) -> u64 {
    at.as_micros().saturating_add_signed(offset_us)
}

#[derive(Clone)]
pub(super) struct WallClocks<S: Storage> {
    /// The offsets of the peers that have reported a wall clock, in order.
    offsets: S::Changing<i64>,
    /// Whether this node's clock was far ahead of a peer's at the last input.
    is_ahead: bool,
    ask_at: Instant,
}

impl<S: Storage> WallClocks<S> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self { offsets: S::Changing::with_limit(limits.nodes), is_ahead: false, ask_at: Instant::ZERO }
    }

    pub(super) fn offsets(&self) -> &[i64] {
        &self.offsets
    }

    /// The median of this node's wall clock and those of its peers, or the later of the middle two. It is this node's
    /// clock if that agrees with the median.
    pub(super) fn median_us(&self, wall_us: Option<u64>, at: Instant) -> Option<u64> {
        let peer = |index: usize| self.offsets.get(index).map(|offset| wall_at(*offset, at));
        let Some(own_us) = wall_us else { return peer(self.offsets.len() / 2) };

        // The peers' clocks are sorted, so the median is this node's clock, limited to its two neighbours in the
        // middle.
        let middle = self.offsets.len().div_ceil(2);
        let upper_us = peer(middle).unwrap_or(u64::MAX);
        let lower_us = middle.checked_sub(1).and_then(peer).unwrap_or(0);
        let median_us = own_us.min(upper_us).max(lower_us);
        Some(if median_us.abs_diff(own_us) > CLOCK_TOLERANCE_US { median_us } else { own_us })
    }
}

impl<S: Storage> KeyspaceState<S> {
    /// Whether too few peers have reported their clocks to outvote a wrong one, although more could.
    pub(super) fn needs_second_opinion(&self) -> bool {
        self.wall_clocks.offsets.len() < self.peers.all().len().min(2)
    }
}

impl<S: Product> Context<'_, S> {
    /// O(peers · log peers).
    pub(super) fn sort_wall_clocks(&mut self) {
        let offsets = &mut self.state.wall_clocks.offsets;
        offsets.clear();
        for offset_us in self.state.peers.all().iter().filter_map(|peer| peer.wall_offset_us) {
            // Cannot fail: the table has capacity for every node.
            let _ = offsets.push(offset_us);
        }
        offsets.sort_unstable();
    }

    /// Whether a message may have waited while this node was suspended, so that the remaining times in it are too long.
    /// A peer whose clock is not known yet is expected to have this node's, `own_us`.
    pub(super) fn is_stale(&self, from: NodeIndex, wall_ms: u64, own_us: Option<u64>) -> bool {
        let Some(since_ms) = self.state.uptime.since_suspension_ms(self.now) else { return false };
        let peer_us = self.state.peers.get(from).and_then(|peer| Some(wall_at(peer.wall_offset_us?, self.now)));
        let Some(expected_us) = peer_us.or(own_us) else { return false };
        wall_ms > 0 && (expected_us / 1_000).abs_diff(wall_ms) > since_ms + STALE_MS
    }

    /// Records a peer's wall clock; `wall_ms` is 0 if it has none.
    pub(super) fn note_wall_clock(&mut self, from: NodeIndex, wall_ms: u64) {
        let new = (wall_ms > 0).then(|| offset_us(wall_ms.saturating_mul(1_000), self.now));
        let Some(old) = self.state.peers.get_mut(from).map(|peer| &mut peer.wall_offset_us) else { return };
        let has_changed = match (*old, new) {
            (Some(old), Some(new)) => old.abs_diff(new) > JITTER_US,
            (old, new) => old != new,
        };
        if has_changed {
            *old = new;
            self.sort_wall_clocks();
        }
    }

    /// Takes timestamps from the cluster's time while this node's clock is so far ahead of it that the peers' clocks
    /// would not follow. Otherwise this node's writes would raise the floor, and with it all later timestamps.
    #[inline]
    pub(super) fn correct_wall_clock(&mut self, wall_us: u64, max_ahead_us: u64) {
        let wall_clocks = &mut self.state.wall_clocks;
        let is_far_ahead_of = |other_us: u64| wall_us.saturating_sub(other_us) > max_ahead_us.max(CLOCK_TOLERANCE_US);
        let earliest_us = wall_clocks.offsets.first().map_or(wall_us, |earliest| wall_at(*earliest, self.now));
        let is_ahead = is_far_ahead_of(earliest_us);
        let was_ahead = core::mem::replace(&mut wall_clocks.is_ahead, is_ahead);
        if wall_us.saturating_sub(earliest_us) <= CLOCK_TOLERANCE_US {
            return;
        }

        // A node may rarely hear any member but its relay, so it has to ask for a current second opinion. A small lead
        // only shortens the next downtime. That is worth one request, but no more: the other peers may have no clock.
        let has_too_few = self.state.needs_second_opinion();
        let wall_clocks = &mut self.state.wall_clocks;
        let has_asked = wall_clocks.ask_at > Instant::ZERO;
        let needs_opinion = if is_ahead { !was_ahead || has_too_few } else { has_too_few && !has_asked };
        if needs_opinion && wall_clocks.ask_at <= self.now {
            wall_clocks.ask_at = self.now.plus_ms(ASK_INTERVAL_MS);
            self.gossip.ask_all();
        }

        if let Some(median_us) = wall_clocks.median_us(Some(wall_us), self.now)
            && is_far_ahead_of(median_us)
        {
            self.replica.causality.clock.set_wall(Some(median_us));
        }
    }
}
