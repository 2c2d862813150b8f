//! Detects that the process was suspended: stopped by a signal, or starved of CPU.
//!
//! Requests queued during a suspension have timed out, and a late reply mutes a node in Maelstrom. A process is
//! notified only when it resumes (`SIGCONT`), so the event loop checks the clock at least once per [`BEAT`] and treats
//! a long gap between two checks as a suspension.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The maximum time to wait for input between two clock checks.
pub const BEAT: Duration = Duration::from_millis(500);

/// A longer gap between two checks is a suspension. The threshold is 4 s plus half a [`BEAT`], because a suspension can
/// start up to one [`BEAT`] after a check. Suspensions over 4.25 s are always detected, those under 3.75 s never.
const SUSPENSION_THRESHOLD: Duration = Duration::from_millis(4_250);

/// What the process was doing since the last clock check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias = "Activity")]
pub enum Doing {
    /// Waiting for input, for at most one [`BEAT`].
    Waiting,
    /// Handling lines and timers.
    Handling,
    /// Blocked in a read or write. This can legitimately take any time, so a gap counts only together with `SIGCONT`.
    Blocked,
}

/// A suspension detector, based on the time of the last check and on `SIGCONT`.
#[derive(Debug)]
pub struct Standstill {
    checked: Instant,
    continued: Arc<AtomicBool>,
}

impl Standstill {
    /// Starts the detector. If the signal handler cannot be installed, a suspension during a blocked read or write goes
    /// undetected.
    #[must_use]
    pub fn watch() -> Self {
        let continued = Arc::new(AtomicBool::new(false));
        if let Err(error) = signal_hook::flag::register(signal_hook::consts::SIGCONT, Arc::clone(&continued)) {
            tracing::warn!(%error, "cannot listen for SIGCONT");
        }
        Self { checked: Instant::now(), continued }
    }

    /// Returns whether the process was suspended since the last call.
    pub fn look(&mut self, doing: Doing) -> bool {
        let previous_check = std::mem::replace(&mut self.checked, Instant::now());
        let gap = previous_check.elapsed();
        let continued = self.continued.swap(false, Ordering::Relaxed);
        is_suspension(doing, gap, continued)
    }
}

fn is_suspension(doing: Doing, gap: Duration, continued: bool) -> bool {
    match doing {
        Doing::Waiting | Doing::Handling => gap > SUSPENSION_THRESHOLD,
        Doing::Blocked => gap > SUSPENSION_THRESHOLD && continued,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Doing; 3] = [Doing::Waiting, Doing::Handling, Doing::Blocked];

    #[test]
    fn a_gap_within_the_limit_is_not_a_suspension() {
        for doing in ALL {
            for continued in [false, true] {
                assert!(!is_suspension(doing, BEAT, continued), "{doing:?}");
                assert!(!is_suspension(doing, Duration::from_millis(3_750) + BEAT, continued), "{doing:?}");
            }
        }
    }

    #[test]
    fn a_long_stop_is_a_suspension_in_any_state() {
        for doing in ALL {
            assert!(is_suspension(doing, Duration::from_secs(5), true), "{doing:?}");
        }
    }

    #[test]
    fn a_slow_reader_is_not_a_suspension() {
        assert!(!is_suspension(Doing::Blocked, Duration::from_secs(60), false));
    }

    #[test]
    fn each_check_resets_the_gap() {
        let mut standstill = Standstill::watch();
        standstill.checked -= Duration::from_secs(10);
        assert!(standstill.look(Doing::Waiting));
        assert!(!standstill.look(Doing::Waiting));
    }
}
