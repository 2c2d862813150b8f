//! Extra flushes: an uplink that misses its flush is forwarded when it arrives, not an interval later.
//!
//! A node marks an uplink that it has timed for a flush. The relay could not tell otherwise, because a delay in the
//! sender's process looks like an uplink that was not timed at all. An extra flush does not move the regular ones.

use super::Relay;
use super::delivery::{after, since, unless_never};
use crate::gossip::observed::Observed;
use crate::id::NodeIndex;
use crate::storage::Storage;
use crate::time::Instant;

/// With a shorter interval, waiting for the next flush costs little, and scheduling noise would cause many extra ones.
const MIN_INTERVAL_US: u64 = 250_000;
/// The margin by which an uplink precedes its flush if there is no jitter.
const MIN_GUARD_US: u64 = 33_000;
/// Up to this margin for jitter, uplinks stay aligned even if the interval leaves less.
const MAX_COVERED_GUARD_US: u64 = 100_000;
/// A flush that is late by more than an interval divided by this starts a new schedule.
const MAX_FLUSH_DELAY_DIVISOR: u64 = 6;
/// How long an extra flush waits for uplinks that were held up by the same cause.
const GATHER_US: u64 = 1_000;
/// Extra flushes are at least an interval divided by this apart.
const MIN_SPACING_DIVISOR: u64 = 20;

impl<S: Storage> Relay<S> {
    fn uses_extra_flushes(&self) -> bool {
        self.interval_us >= MIN_INTERVAL_US
    }

    /// Adjusts the margin by which an uplink precedes its flush. The minimum avoids most extra flushes. Extra flushes
    /// cover jitter above the maximum, where giving up alignment would delay changes by up to a third of an interval.
    pub(super) fn covered_guard_us(&self, guard_us: u64) -> u64 {
        let is_covered = self.uses_extra_flushes() && guard_us <= MAX_COVERED_GUARD_US;
        if is_covered { guard_us.max(MIN_GUARD_US).min(self.interval_us / 10) } else { guard_us }
    }

    /// Measures how late a flush is that announces the next one for `next_at`. Call before storing the announcement.
    /// Earlier flushes may have been skipped or extra ones, so only the phase counts.
    pub(super) fn measure_flush_delay(&mut self, next_at: Instant) {
        if self.uses_extra_flushes() {
            // The delay is 0 if no flush has arrived before.
            let delay_us = since(next_at, after(self.uplink.flush_heard_at, self.uplink.next_us)) % self.interval_us;
            let is_delay = delay_us <= self.interval_us / MAX_FLUSH_DELAY_DIVISOR;
            self.uplink.flush_delay_us = if is_delay { delay_us as u32 } else { 0 };
        }
    }

    /// How much earlier an uplink is sent because the flush from which it is timed was late.
    pub(super) fn flush_delay_us(&self) -> u64 {
        if self.uses_extra_flushes() { self.uplink.flush_delay_us.into() } else { 0 }
    }

    /// Records that an uplink sent at `slot` should arrive just before a flush.
    pub(super) fn time_uplink(&mut self, slot: Instant) {
        if self.uses_extra_flushes() {
            self.uplink.timed_slot = slot;
        }
    }

    /// Marks the uplink that is about to be queued, if it was timed for a flush.
    pub(super) fn mark_uplink(&mut self) {
        if self.uses_extra_flushes() {
            self.uplink.is_marked = self.uplink.timed_slot == self.uplink.slot;
        }
    }

    /// Called after a message to `to` was written.
    pub(super) fn unmark_uplink(&mut self, to: NodeIndex) {
        self.uplink.is_marked &= to != self.relay;
    }

    /// The `flush` field of a message to `to` that is not part of a flush.
    pub(super) fn uplink_mark(&self, to: NodeIndex) -> Option<u32> {
        (self.uplink.is_marked && to == self.relay).then_some(0)
    }

    /// Whether the scheduled flush is an extra one.
    pub(super) fn is_extra_flush(&self) -> bool {
        unless_never(self.flush.extra_at) == Some(self.flush.at)
    }

    /// Schedules an extra flush if a marked uplink with new entries has missed its flush. A punctual uplink arrives in
    /// the last eighth of an interval. The spacing grows with the lateness, which allows six extra flushes per
    /// interval.
    pub(super) fn handle_late_uplink(&mut self, observed: &Observed, now: Instant) {
        if !self.uses_extra_flushes() {
            return;
        }
        let Some(last_flush) = unless_never(self.flush.last) else { return };

        let is_marked =
            observed.control.is_some_and(|control| control.flush_ms == Some(0) && control.relay == Some(self.me));
        let has_missed_flush = is_marked && since(now, last_flush) < self.interval_us * 3 / 4;
        if !has_missed_flush || !observed.contents.has_new_entries {
            return;
        }

        let earliest = match unless_never(self.flush.extra_at) {
            Some(previous) => {
                let spacing_us = (since(previous, last_flush) * 2 / 3).max(self.interval_us / MIN_SPACING_DIVISOR);
                after(previous, spacing_us)
            }
            None => now,
        };
        let at = earliest.max(after(now, GATHER_US));
        let next_flush = self.flush.at.min(after(last_flush, self.interval_us));
        if at < next_flush {
            self.flush.extra_at = at;
            self.flush.at = at;
        }

        if !self.is_root() {
            // This node may have handed over the relay role with the missed flush.
            self.uplink.slot = now;
            self.time_uplink(now);
        }
    }
}
