//! The clocks of a node.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rumormill_core::Now;
use rumormill_store::clock::{cpu_time, since_boot};
use tokio::time::Instant;

/// The core's monotonic and wall clocks.
///
/// The monotonic clock is tokio's, so a test can pause it. It also counts the time for which the machine was suspended,
/// because TTLs keep running on the other members.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    started: Instant,
    /// The wall time at `started`, if the wall clock is simulated.
    simulated_wall_us: Option<u64>,
    /// Returns the time that tokio's clock has not counted.
    suspended: fn() -> Duration,
}

impl Clock {
    pub(crate) fn system() -> Self {
        Self { started: Instant::now(), simulated_wall_us: None, suspended: time_suspended }
    }

    /// A wall clock that shows `wall_us` now and advances with tokio's clock.
    pub fn simulated(wall_us: u64) -> Self {
        Self { started: Instant::now(), simulated_wall_us: Some(wall_us), suspended: || Duration::ZERO }
    }

    /// Replaces the measurement of suspends.
    #[cfg(any(test, feature = "test-support"))]
    pub fn with_suspends(self, suspended: fn() -> Duration) -> Self {
        Self { suspended, ..self }
    }

    /// Microseconds since 1970.
    pub(crate) fn wall_us(self) -> u64 {
        match self.simulated_wall_us {
            Some(wall_us) => wall_us + self.monotonic().as_micros(),
            None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64,
        }
    }

    pub(crate) fn monotonic(self) -> rumormill_core::Instant {
        rumormill_core::Instant::from_micros((self.started.elapsed() + (self.suspended)()).as_micros() as u64)
    }

    /// The microseconds for which the process has worked. With a simulated clock, work takes no time.
    pub(crate) fn worked_us(self) -> u64 {
        if self.simulated_wall_us.is_some() { 0 } else { cpu_time().as_micros() as u64 }
    }

    pub(crate) fn now(self) -> Now {
        Now { at: self.monotonic(), wall_us: Some(self.wall_us()) }
    }

    pub(crate) fn stopwatch(self) -> Stopwatch {
        // In this order, the stopwatch is never ahead of the clock.
        Stopwatch { start: self.now(), started: Instant::now() }
    }

    /// Converts a time of the core to tokio's clock. A later suspend makes the result too late.
    pub(crate) fn instant_of(self, at: rumormill_core::Instant) -> Instant {
        self.started + Duration::from_micros(at.as_micros()).min(FOREVER).saturating_sub((self.suspended)())
    }
}

/// Continues both clocks for a short time, with one system clock reading instead of four.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch {
    pub(crate) start: Now,
    started: Instant,
}

impl Stopwatch {
    /// The current time, and the microseconds since the start.
    #[inline]
    pub fn read(&self) -> (Now, u64) {
        let elapsed_us = self.started.elapsed().as_micros() as u64;
        let at = rumormill_core::Instant::from_micros(self.start.at.as_micros() + elapsed_us);
        (Now { at, wall_us: self.start.wall_us.map(|wall_us| wall_us + elapsed_us) }, elapsed_us)
    }
}

/// The time for which the machine was suspended since the first call. It never decreases.
fn time_suspended() -> Duration {
    static START: LazyLock<(std::time::Instant, Duration)> =
        LazyLock::new(|| (std::time::Instant::now(), since_boot()));
    static SUSPENDED_US: AtomicU64 = AtomicU64::new(0);

    // The readings of `Instant` enclose those of the boot clock, so a delay between two readings is never counted.
    let (started, booted) = *START;
    let measured_us = since_boot().saturating_sub(booted).saturating_sub(started.elapsed()).as_micros() as u64;

    let known_us = SUSPENDED_US.load(Relaxed);
    if measured_us <= known_us {
        return Duration::from_micros(known_us);
    }
    let previous_us = SUSPENDED_US.fetch_max(measured_us, Relaxed);
    Duration::from_micros(previous_us.max(measured_us))
}

/// Longer than any process runs, and short enough that no `Instant` overflows.
const FOREVER: Duration = Duration::from_hours(24 * 365 * 100);

/// The deadline for a timeout that starts now. Accepts `Duration::MAX`.
pub fn deadline_after(timeout: Duration) -> Instant {
    Instant::now() + timeout.min(FOREVER)
}
