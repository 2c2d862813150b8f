//! Notices when the lab itself is delayed, so that the nodes are not blamed for the latency.

use crate::settings::Micros;

/// The lab counts as late when it wakes this long after its deadline.
const LATE_US: Micros = 20_000;
/// The lab also counts as late if its own work before a wait takes this long.
const STALLED_WORK_US: Micros = 1_000_000;

/// Follows a loop that alternates between work and waiting.
#[derive(Default)]
pub(super) struct StallDetector {
    work_began_us: Micros,
    /// The deadline of the latest wait. `None` during the first work, which starts the nodes and may take long.
    deadline_us: Option<Micros>,
}

impl StallDetector {
    /// Returns the delay, if the lab has woken late.
    pub(super) fn begin_work(&mut self, now_us: Micros) -> Option<Micros> {
        self.work_began_us = now_us;

        let late_us = now_us.saturating_sub(self.deadline_us?);
        (late_us >= LATE_US).then_some(late_us)
    }

    /// Returns the duration of the work, if it has stalled. Such a stall misses no deadline, because the next one is
    /// set only now.
    pub(super) fn begin_wait(&mut self, now_us: Micros, wait_us: Micros) -> Option<Micros> {
        let is_first_wait = self.deadline_us.is_none();
        self.deadline_us = Some(now_us + wait_us);

        let worked_us = now_us - self.work_began_us;
        (worked_us >= STALLED_WORK_US && !is_first_wait).then_some(worked_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::SECOND;

    #[test]
    fn a_stall_counts_once_during_work_or_a_wait_but_not_while_the_nodes_start() {
        let mut stalls = StallDetector::default();
        assert_eq!(stalls.begin_work(SECOND), None);
        assert_eq!(stalls.begin_wait(5 * SECOND, SECOND), None);

        assert_eq!(stalls.begin_work(8 * SECOND), Some(2 * SECOND));
        assert_eq!(stalls.begin_wait(8 * SECOND, SECOND), None);

        assert_eq!(stalls.begin_work(9 * SECOND), None);
        assert_eq!(stalls.begin_wait(12 * SECOND, SECOND), Some(3 * SECOND));
        assert_eq!(stalls.begin_work(13 * SECOND), None);
    }
}
