//! The monotonic clock from which a driver derives a node's time.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// On macOS, `CLOCK_MONOTONIC` runs during a suspend.
const BOOT_CLOCK: ClockId = cfg_select! {
    any(target_os = "linux", target_os = "android", target_os = "openbsd") => ClockId::Boottime,
    _ => ClockId::Monotonic,
};

/// The time since the machine started. Unlike [`std::time::Instant`], it includes suspends, during which TTLs must keep
/// running.
#[must_use]
pub fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(BOOT_CLOCK)).unwrap_or_default()
}

/// The processor time that this process has used.
#[must_use]
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
