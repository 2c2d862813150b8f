//! Measures how much of the requested load has succeeded. The checkers can find little in a sliver of it, so a pass
//! needs a further run, or states the count.
//!
//! Maelstrom has no such rule, and a sliver fails no run: a correct node may be slow, or wait during a partition.

use std::fmt;

use crate::history::{History, Phase};
use crate::settings::{SECOND, Settings};
use crate::trace::Trace;

/// A sliver is less than this fraction of the requested operations.
const SLIVER_BELOW: f64 = 0.1;
/// This many operations are no sliver at any rate. At 1,000 per second, the fraction depends on the machine.
const ENOUGH_OPERATIONS: usize = 1_000;

/// The number of operations that the rate asks for while the load lasts.
pub(crate) fn requested(settings: &Settings, trace: &Trace) -> f64 {
    let lasted_us = trace.main_until_us.saturating_sub(trace.main_from_us);
    let loaded_us = settings.ops_until_us.map_or(lasted_us, |until| until.min(lasted_us));
    settings.rate * loaded_us as f64 / SECOND as f64
}

/// Whether chance explains a count. The gaps between operations are random, so this tolerates four standard deviations.
pub(crate) fn is_noise(count: usize, requested: f64) -> bool {
    requested - (count as f64) < 4.0 * (requested / 3.0).sqrt() + 1.0
}

/// The counts of a run in which hardly any operation has succeeded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sliver {
    succeeded: usize,
    requested: f64,
}

impl Sliver {
    pub(crate) fn of(settings: &Settings, history: &History, trace: &Trace) -> Option<Self> {
        let main = history.ops.iter().filter(|op| op.phase == Phase::Main && !op.call.is_part());
        let succeeded = main.clone().filter(|op| op.answer().is_some()).count();
        // A replay makes its recorded requests, whatever the rate.
        let requested = if trace.journeys.is_replay { main.count() as f64 } else { requested(settings, trace) };

        let is_few = succeeded < ENOUGH_OPERATIONS && (succeeded as f64) < SLIVER_BELOW * requested;
        (is_few && !is_noise(succeeded, requested)).then_some(Self { succeeded, requested })
    }
}

impl fmt::Display for Sliver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "only {} of about {:.0} operations succeeded", self.succeeded, self.requested)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::testing::Run;
    use crate::history::Call;
    use crate::settings::Workload;

    /// A load of 10 s.
    fn run(rate: f64, succeeded: u64) -> Run {
        let mut run = Run::new(Workload::GCounter, 1);
        run.settings.rate = rate;
        for at_ms in 0..succeeded {
            run.increment(0, at_ms, 1);
        }
        run
    }

    fn is_sliver(run: &Run) -> bool {
        Sliver::of(&run.settings, &run.history, &run.trace).is_some()
    }

    #[test]
    fn a_sliver_is_under_a_tenth_of_the_load_and_under_a_thousand_operations() {
        assert!(is_sliver(&run(100.0, 99)) && !is_sliver(&run(100.0, 100)));
        assert!(is_sliver(&run(5_000.0, 999)) && !is_sliver(&run(5_000.0, 1_000)));
        assert!(!is_sliver(&run(0.1, 0)), "one missing operation is chance");
    }

    #[test]
    fn rejected_operations_do_not_count() {
        let mut run = run(10.0, 5);
        for at_ms in 5..100 {
            run.fail(0, at_ms, Call::Read);
        }

        assert!(is_sliver(&run));
    }

    #[test]
    fn a_short_replay_is_no_sliver() {
        let mut run = run(100.0, 2);
        run.trace.journeys.is_replay = true;

        assert!(!is_sliver(&run));
    }
}
