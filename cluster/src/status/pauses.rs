//! Notices that the process was paused, as by `SIGSTOP` or a frozen machine.
//!
//! A long command also delays the replica task, but uses the processor meanwhile, so its time does not count.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The process was paused if it has neither run the replica task nor worked for this long.
const PAUSE_US: u64 = 750_000;
/// How long the connections may take to read the input that has arrived during a pause.
const RESUME_US: u64 = 250_000;
/// Reading the processor time takes a system call, so most steps of a busy task are not recorded.
const SAMPLE_INTERVAL_US: u64 = 10_000;

/// Times are microseconds on the core's clock, or 0. `worked_us` reads the processor time of the process.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    ran_at: AtomicU64,
    /// The processor time at `ran_at`.
    worked_us: AtomicU64,
    resumed_at: AtomicU64,
}

impl Pauses {
    /// The replica task calls this at least twice a second.
    pub(crate) fn note_running(&self, now_us: u64, worked_us: impl FnOnce() -> u64) {
        let ran_at = self.ran_at.load(Relaxed);
        if ran_at > 0 && now_us < ran_at + SAMPLE_INTERVAL_US {
            return;
        }

        let worked_us = worked_us();
        if ran_at > 0 && self.is_pause(now_us, || worked_us) {
            self.resumed_at.store(now_us, Relaxed);
        }
        self.worked_us.store(worked_us, Relaxed);
        self.ran_at.store(now_us, Relaxed);
    }

    /// Whether the time since the replica task has last run was a pause.
    fn is_pause(&self, now_us: u64, worked_us: impl FnOnce() -> u64) -> bool {
        let gap_us = now_us.saturating_sub(self.ran_at.load(Relaxed));
        gap_us >= PAUSE_US && gap_us >= PAUSE_US + worked_us().saturating_sub(self.worked_us.load(Relaxed))
    }

    pub(super) fn has_just_resumed(&self, now_us: u64, worked_us: impl FnOnce() -> u64) -> bool {
        let resumed_at = self.resumed_at.load(Relaxed);
        // The replica task need not be the first to run.
        self.is_pause(now_us, worked_us) || (resumed_at > 0 && now_us < resumed_at + RESUME_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_part_of_a_gap_without_work_is_a_pause() {
        const START_US: u64 = 5_000_000;
        const WORKED_BEFORE_US: u64 = 3_000_000;
        const GAP_US: u64 = 2 * PAUSE_US;

        for (work_us, is_pause) in [(0, true), (PAUSE_US, true), (PAUSE_US + 1, false), (GAP_US, false)] {
            let pauses = Pauses::default();
            let worked_us = || WORKED_BEFORE_US + work_us;
            pauses.note_running(START_US, || WORKED_BEFORE_US);
            let now_us = START_US + GAP_US;

            assert_eq!(pauses.has_just_resumed(now_us, worked_us), is_pause, "before the next step");
            pauses.note_running(now_us, worked_us);
            assert_eq!(pauses.has_just_resumed(now_us, worked_us), is_pause, "after that step");
            assert!(!pauses.has_just_resumed(now_us + RESUME_US, worked_us));
        }
    }
}
