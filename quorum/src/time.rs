//! Durations on the core's monotonic clock.

use std::time::Duration;

use rumormill_core::Instant;

/// Saturating arithmetic.
pub(crate) trait InstantExt {
    fn since(self, earlier: Instant) -> Duration;
    fn after(self, duration: Duration) -> Instant;
}

impl InstantExt for Instant {
    fn since(self, earlier: Instant) -> Duration {
        Duration::from_micros(self.as_micros().saturating_sub(earlier.as_micros()))
    }

    fn after(self, duration: Duration) -> Instant {
        Self::from_micros(self.as_micros().saturating_add(duration.as_micros() as u64))
    }
}
