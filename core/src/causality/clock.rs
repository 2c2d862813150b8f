//! Hybrid logical clock in integer microseconds (Kulkarni et al., "Logical Physical Clocks", 2014). The logical part is
//! folded into the microseconds: a timestamp is the wall time, or the largest timestamp seen plus one if that is later.
//!
//! Wall clocks can be wrong by years. A timestamp far in the future is ordered like any other, but does not advance
//! this clock; otherwise one wrong clock would skew all the others for years. A write that replaces such a value still
//! gets a later timestamp.

/// Timestamps more than 100 years ahead are rejected. A limit is needed because a value with the largest possible
/// timestamp could never be overwritten.
const MAX_PLAUSIBLE_SKEW_US: u64 = 100 * 365 * 86_400 * 1_000_000;
/// If the wall clock jumps back by more than this, its earlier time is assumed wrong and timestamps jump back too.
const RESET_THRESHOLD_US: u64 = 60_000_000;
/// A wall clock before this time, the start of 2023, has not been set. Clock chips start at 1970, 2000 or the like.
const WALL_CLOCK_MIN_US: u64 = 1_672_531_200_000_000;
/// The timestamps that a raised clock can issue before it has to be raised again.
const RAISED_SLACK_US: u64 = 1_000_000;

/// A timestamp is further ahead of the local wall clock than the limit allows. The clock did not advance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockAhead;

/// Issues unique timestamps that are later than every observed timestamp, except those too far in the future.
/// Timestamps go backwards only when a wrong wall clock is corrected.
#[derive(Clone, Debug)]
pub struct HybridClock {
    /// The largest timestamp issued or accepted.
    last_us: u64,
    /// The largest timestamp observed, including those too far ahead to accept.
    seen_us: u64,
    wall_us: Option<u64>,
    max_ahead_us: u64,
}

impl HybridClock {
    /// Exclusive upper bound on timestamps, in microseconds, so that each fits in an `i64`.
    pub(crate) const STAMP_MAX_US: u64 = i64::MAX as u64;

    /// Creates a clock. A timestamp that is more than `max_ahead_us` ahead of the wall clock does not advance it.
    #[must_use]
    pub(crate) fn new(max_ahead_us: u64) -> Self {
        Self { last_us: 0, seen_us: 0, wall_us: None, max_ahead_us }
    }

    /// Sets the wall time of the current input, in microseconds. A device without a wall clock passes `None`.
    pub(crate) fn set_wall(&mut self, wall_us: Option<u64>) {
        self.wall_us = wall_us;
    }

    /// The wall clock that was set last.
    pub(crate) const fn wall_us(&self) -> Option<u64> {
        self.wall_us
    }

    /// Whether a reading of the wall clock can order a write: it has been set, and is not behind a known timestamp by
    /// more than the allowed skew.
    pub(crate) fn is_plausible(&self, wall_us: Option<u64>) -> bool {
        let known_us = self.last_us.max(self.seen_us).saturating_sub(self.max_ahead_us);
        wall_us >= Some(known_us.max(WALL_CLOCK_MIN_US))
    }

    /// The largest timestamp that this clock has issued or accepted.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.last_us
    }

    /// Resumes from a timestamp that this node issued or saw earlier. All later timestamps are larger.
    pub(crate) fn restore(&mut self, last_us: u64) {
        self.last_us = self.last_us.max(last_us.min(Self::STAMP_MAX_US - 1));
    }

    /// See [`ServiceApi::raise_clock`](crate::ServiceApi::raise_clock). `max_ahead_us` is the configured limit.
    pub(crate) fn raise(&mut self, floor_us: Option<u64>, max_ahead_us: u64) -> u64 {
        self.max_ahead_us = max_ahead_us;
        if let Some(floor_us) = floor_us.filter(|floor_us| self.wall_us < Some(*floor_us)) {
            self.restore(floor_us);
            // A wider limit keeps the lead from counting as a wall clock that was corrected.
            let lead_us = self.last_us.saturating_sub(self.wall_us.unwrap_or(0));
            self.max_ahead_us = max_ahead_us.max(lead_us + RAISED_SLACK_US);
        }

        self.reset_if_corrected();
        self.read()
    }

    /// Issues a timestamp in microseconds. Returns `None` if it would reach [`HybridClock::STAMP_MAX_US`].
    pub(crate) fn tick(&mut self) -> Option<u64> {
        self.reset_if_corrected();
        let stamp = self.wall_us.unwrap_or(0).max(self.last_us + 1);
        if stamp >= Self::STAMP_MAX_US {
            // Peers would reject this timestamp, because their clocks could not issue a later one.
            return None;
        }

        self.last_us = stamp;
        Some(stamp)
    }

    /// Like [`HybridClock::tick`], but the result is also later than the timestamp of the value being replaced.
    /// `replaced_us` is called only if the clock has seen a timestamp ahead of its current time.
    pub(crate) fn tick_after(&mut self, replaced_us: impl FnOnce() -> u64) -> Option<u64> {
        let stamp = self.tick()?;
        if stamp > self.seen_us || stamp > replaced_us() {
            return Some(stamp);
        }

        // Staged changes may already have replaced the value, so the timestamp must also be later than theirs.
        let later_us = self.seen_us + 1;
        if later_us >= Self::STAMP_MAX_US {
            return None;
        }
        self.seen_us = later_us;
        Some(later_us)
    }

    /// Lets the timestamps that follow one from the far future advance at half the speed of time. They are then ordered
    /// by real time on all nodes that have seen it, and the wall clock still catches up with them.
    #[inline]
    pub(crate) fn advance_future(&mut self, elapsed_us: u64) {
        if self.wall_us.is_some() && self.seen_us > self.read() {
            self.seen_us = self.seen_us.saturating_add(elapsed_us / 2);
        }
    }

    /// Resets the clock if a wall clock that was far ahead has been corrected.
    fn reset_if_corrected(&mut self) {
        let limit_us = self.max_ahead_us.max(RESET_THRESHOLD_US);
        if self.wall_us.is_some_and(|wall| self.last_us > wall.saturating_add(limit_us)) {
            self.seen_us = self.seen_us.max(self.last_us);
            self.last_us = 0;
        }
    }

    /// Returns the current time in microseconds without issuing a timestamp.
    #[must_use]
    pub fn read(&self) -> u64 {
        self.wall_us.unwrap_or(0).max(self.last_us)
    }

    /// Observes another node's timestamp, so that later local timestamps are larger.
    ///
    /// # Errors
    /// The timestamp is too far ahead of the local wall clock to be accepted.
    pub(crate) fn observe(&mut self, stamp_us: u64) -> Result<(), ClockAhead> {
        if self.is_possible(stamp_us) {
            self.seen_us = self.seen_us.max(stamp_us);
        }
        self.check(stamp_us)?;
        self.last_us = self.last_us.max(stamp_us);
        Ok(())
    }

    /// Whether the timestamp is plausible, even for a badly wrong clock.
    #[must_use]
    #[inline]
    pub(crate) fn is_possible(&self, stamp_us: u64) -> bool {
        stamp_us < Self::STAMP_MAX_US
            && self.wall_us.is_none_or(|wall| stamp_us <= wall.saturating_add(MAX_PLAUSIBLE_SKEW_US))
    }

    /// Checks whether [`HybridClock::observe`] would accept the timestamp. The clock's own latest timestamp is exempt
    /// from the limit, because it was already issued or accepted.
    ///
    /// # Errors
    /// The timestamp is too far ahead of the local wall clock.
    #[inline]
    pub(crate) fn check(&self, stamp_us: u64) -> Result<(), ClockAhead> {
        if stamp_us == self.last_us { Ok(()) } else { self.check_skew(stamp_us) }
    }

    fn check_skew(&self, stamp_us: u64) -> Result<(), ClockAhead> {
        let limit = self.wall_us.map_or(Self::STAMP_MAX_US, |wall| wall.saturating_add(self.max_ahead_us));
        if stamp_us > limit.min(Self::STAMP_MAX_US - 1) { Err(ClockAhead) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_increase_when_the_wall_clock_stalls_or_goes_back() {
        let mut clock = HybridClock::new(1_000);
        clock.set_wall(Some(500));
        assert_eq!((clock.tick(), clock.tick()), (Some(500), Some(501)));
        clock.set_wall(Some(100));
        assert_eq!(clock.tick(), Some(502));
        clock.set_wall(Some(900));
        assert_eq!(clock.tick(), Some(900));
    }

    #[test]
    fn far_future_timestamp_does_not_advance_the_clock() {
        let mut clock = HybridClock::new(1_000);
        clock.set_wall(Some(500));
        assert_eq!(clock.observe(1_501), Err(ClockAhead));
        assert_eq!(clock.tick(), Some(500));
        assert_eq!(clock.observe(1_500), Ok(()));
        assert_eq!(clock.tick(), Some(1_501));
    }

    #[test]
    fn own_timestamps_are_exempt_from_the_skew_limit() {
        let mut clock = HybridClock::new(0);
        for wall_us in [100, 100, 100, 5, 0] {
            clock.set_wall(Some(wall_us));
            let stamp = clock.tick().unwrap();
            assert_eq!(clock.observe(stamp), Ok(()), "{stamp} at {wall_us}");
            assert_eq!(clock.check(stamp + 1), Err(ClockAhead), "a later stamp should be rejected at {wall_us}");
        }
        assert_eq!(clock.read(), 104);
    }

    #[test]
    fn peers_accept_every_issued_timestamp() {
        let mut clock = HybridClock::new(0);
        assert_eq!(clock.observe(HybridClock::STAMP_MAX_US - 2), Ok(()));
        let last = clock.tick().unwrap();
        assert_eq!(clock.tick(), None);
        assert_eq!(HybridClock::new(0).observe(last), Ok(()));
    }

    #[test]
    fn reading_issues_no_timestamp() {
        let mut clock = HybridClock::new(1_000);
        clock.set_wall(Some(500));
        assert_eq!((clock.read(), clock.read(), clock.tick()), (500, 500, Some(500)));
        assert_eq!((clock.observe(900), clock.read(), clock.tick()), (Ok(()), 900, Some(901)));
    }

    #[test]
    fn a_device_without_a_wall_clock_uses_its_peers_time() {
        let mut clock = HybridClock::new(1_000);
        assert_eq!(clock.observe(1_700_000_000_000_000), Ok(()));
        assert_eq!(clock.tick(), Some(1_700_000_000_000_001));
        assert_eq!(clock.observe(u64::MAX), Err(ClockAhead));
    }
}
