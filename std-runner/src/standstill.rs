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
const LIMIT: Duration = Duration::from_millis(4_250);

/// What the process was doing since the last clock check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    looked: Instant,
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
        Self { looked: Instant::now(), continued }
    }

    /// Returns whether the process was suspended since the last call.
    pub fn look(&mut self, doing: Doing) -> bool {
        let gone = std::mem::replace(&mut self.looked, Instant::now()).elapsed();
        let continued = self.continued.swap(false, Ordering::Relaxed);
        is_standstill(doing, gone, continued)
    }
}

fn is_standstill(doing: Doing, gone: Duration, continued: bool) -> bool {
    gone > LIMIT
        && match doing {
            Doing::Waiting | Doing::Handling => true,
            Doing::Blocked => continued,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [Doing; 3] = [Doing::Waiting, Doing::Handling, Doing::Blocked];

    #[test]
    fn what_takes_as_long_as_it_may_is_no_standstill() {
        for doing in ALL {
            for continued in [false, true] {
                assert!(!is_standstill(doing, BEAT, continued), "{doing:?}");
                assert!(!is_standstill(doing, LIMIT, continued), "{doing:?}");
            }
        }
    }

    #[test]
    fn a_stop_is_a_standstill_whatever_it_interrupted() {
        for doing in ALL {
            assert!(is_standstill(doing, Duration::from_secs(5), true), "{doing:?}");
        }
    }

    #[test]
    fn a_reader_that_takes_its_time_is_no_standstill() {
        assert!(!is_standstill(Doing::Blocked, Duration::from_secs(60), false));
    }

    #[test]
    fn each_look_begins_a_new_time() {
        let mut standstill = Standstill::watch();
        standstill.looked -= Duration::from_secs(10);
        assert!(standstill.look(Doing::Waiting));
        assert!(!standstill.look(Doing::Waiting));
    }
}
