//! A wall clock with injectable faults.

use crate::Micros;

/// A wall clock's offset from true time. The clock can jump, run fast or slow, or stop.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct WallClock {
    /// The offset without faults.
    offset_us: i64,
    /// The offset at `since_us`.
    ahead_us: i64,
    /// Clock seconds per true second.
    rate: f64,
    since_us: Micros,
}

impl WallClock {
    /// Creates a clock with a constant offset, positive if ahead.
    #[must_use]
    pub const fn new(offset_us: i64) -> Self {
        Self { offset_us, ahead_us: offset_us, rate: 1.0, since_us: 0 }
    }

    /// Returns the offset at `now`.
    #[must_use]
    pub fn ahead_us(&self, now: Micros) -> i64 {
        let drift_us = now.saturating_sub(self.since_us) as f64 * (self.rate - 1.0);
        self.ahead_us.saturating_add(drift_us as i64)
    }

    /// Returns whether [`WallClock::ahead_us`] changes over time.
    #[must_use]
    pub fn drifts(&self) -> bool {
        self.rate != 1.0
    }

    /// Steps the clock forward, or back if `us` is negative.
    pub fn jump(&mut self, us: i64) {
        self.ahead_us = self.ahead_us.saturating_add(us);
    }

    /// Sets the clock's rate from `now` on: 1 is correct, and 0 stops it.
    pub fn run_at(&mut self, now: Micros, rate: f64) {
        *self = Self { ahead_us: self.ahead_us(now), rate, since_us: now, ..*self };
    }

    /// Restores the initial offset and the correct rate.
    pub fn put_right(&mut self) {
        *self = Self::new(self.offset_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_jumps_stops_drifts_and_resets() {
        let mut clock = WallClock::new(-5);

        clock.jump(105);
        assert_eq!(clock.ahead_us(0), 100);
        assert_eq!(clock.ahead_us(9_000), 100);
        assert!(!clock.drifts());

        // A stopped clock falls behind by the time that passes.
        clock.run_at(1_000, 0.0);
        assert_eq!(clock.ahead_us(1_000), 100);
        assert_eq!(clock.ahead_us(4_000), 100 - 3_000);
        assert!(clock.drifts());

        // At twice the speed, it makes up for that in the same time.
        clock.run_at(4_000, 2.0);
        clock.jump(-100);
        assert_eq!(clock.ahead_us(7_000), 0);

        clock.put_right();
        assert_eq!(clock.ahead_us(9_000), -5);
        assert!(!clock.drifts());
    }
}
