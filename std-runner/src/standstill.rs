//! Detects that the process was suspended: stopped by a signal, or starved of CPU.
//!
//! Requests queued during a suspension have timed out, and a late reply mutes a node in Maelstrom. A process is
//! notified only when it resumes (`SIGCONT`), so the event loop checks the clock at least once per [`BEAT`] and treats
//! a long gap between two checks as a suspension.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The maximum time to wait for input between two clock checks.
pub(crate) const BEAT: Duration = Duration::from_millis(500);

/// A longer gap between two checks is a suspension. The threshold is 4 s plus half a [`BEAT`], because a suspension can
/// start up to one [`BEAT`] after a check. Suspensions over 4.25 s are always detected, those under 3.75 s never.
const SUSPENSION_THRESHOLD: Duration = Duration::from_millis(4_250);

/// What the process was doing since the last clock check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// Waiting for input, for at most one [`BEAT`].
    Waiting,
    /// Handling lines and timers.
    Handling,
    /// Blocked in a read or write. This can legitimately take any time, so a gap counts only together with `SIGCONT`.
    Blocked,
}

/// A suspension detector, based on the time of the last check and on `SIGCONT`.
#[derive(Debug)]
pub(crate) struct Standstill {
    checked: Instant,
    continued: Arc<AtomicBool>,
}

impl Standstill {
    /// Starts the detector. If the signal handler cannot be installed, a suspension during a blocked read or write goes
    /// undetected.
    #[must_use]
    pub(crate) fn watch() -> Self {
        let continued = Arc::new(AtomicBool::new(false));
        if let Err(error) = signal_hook::flag::register(signal_hook::consts::SIGCONT, Arc::clone(&continued)) {
            tracing::warn!(%error, "cannot listen for SIGCONT");
        }
        Self { checked: Instant::now(), continued }
    }

    /// Returns whether the process was suspended since the last call.
    pub(crate) fn look(&mut self, activity: Activity) -> bool {
        let previous_check = std::mem::replace(&mut self.checked, Instant::now());
        let gap = previous_check.elapsed();
        let continued = self.continued.swap(false, Ordering::Relaxed);
        is_suspension(activity, gap, continued)
    }
}

fn is_suspension(activity: Activity, gap: Duration, continued: bool) -> bool {
    match activity {
        Activity::Waiting | Activity::Handling => gap > SUSPENSION_THRESHOLD,
        Activity::Blocked => gap > SUSPENSION_THRESHOLD && continued,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Activity; 3] = [Activity::Waiting, Activity::Handling, Activity::Blocked];

    #[test]
    fn a_gap_within_the_limit_is_not_a_suspension() {
        for activity in ALL {
            for continued in [false, true] {
                assert!(!is_suspension(activity, BEAT, continued), "{activity:?}");
                assert!(!is_suspension(activity, Duration::from_millis(3_750) + BEAT, continued), "{activity:?}");
            }
        }
    }

    #[test]
    fn a_long_stop_is_a_suspension_in_any_state() {
        for activity in ALL {
            assert!(is_suspension(activity, Duration::from_secs(5), true), "{activity:?}");
        }
    }

    #[test]
    fn a_slow_reader_is_not_a_suspension() {
        assert!(!is_suspension(Activity::Blocked, Duration::from_secs(60), false));
    }

    #[test]
    fn each_check_resets_the_gap() {
        let mut standstill = Standstill::watch();
        standstill.checked -= Duration::from_secs(10);
        assert!(standstill.look(Activity::Waiting));
        assert!(!standstill.look(Activity::Waiting));
    }
}
