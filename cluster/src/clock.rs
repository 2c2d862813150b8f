//! The clocks of a node.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rumormill_core::Now;
use tokio::time::Instant;

/// The core's monotonic and wall clocks. The monotonic clock is tokio's, so a test can pause it.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
    /// The wall time at `started`, if the wall clock is simulated.
    simulated_wall_us: Option<u64>,
}

impl Clock {
    pub fn system() -> Self {
        Self { started: Instant::now(), simulated_wall_us: None }
    }

    /// A wall clock that shows `wall_us` now and advances with tokio's clock.
    pub fn simulated(wall_us: u64) -> Self {
        Self { started: Instant::now(), simulated_wall_us: Some(wall_us) }
    }

    /// Microseconds since 1970.
    pub fn wall_us(self) -> u64 {
        match self.simulated_wall_us {
            Some(wall_us) => wall_us + self.started.elapsed().as_micros() as u64,
            None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64,
        }
    }

    pub fn now(self) -> Now {
        let at = rumormill_core::Instant::from_micros(self.started.elapsed().as_micros() as u64);
        Now { at, wall_us: Some(self.wall_us()) }
    }

    /// Converts a time of the core to tokio's clock.
    pub(crate) fn instant_of(self, at: rumormill_core::Instant) -> Instant {
        self.started + Duration::from_micros(at.as_micros()).min(FOREVER)
    }
}

/// Longer than any process runs, and short enough that no `Instant` overflows.
const FOREVER: Duration = Duration::from_hours(24 * 365 * 100);

/// The deadline for a timeout that starts now. Accepts `Duration::MAX`.
pub(crate) fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(FOREVER)
}
