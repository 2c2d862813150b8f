//! Detects a node that keeps working while virtual time hardly advances, such as in an endless exchange at latency 0.
//! Such a run would never reach the checkers.

use crate::settings::{Micros, SECOND};

/// The steps that a node may take in one virtual second, and what each node and operation of the run adds to them.
const BASE_STEPS: u64 = 100_000;
const STEPS_PER_NODE: u64 = 5_000;
const STEPS_PER_OPERATION: u64 = 10;

/// Counts the steps of each node in the current virtual second.
pub(super) struct StepLimit {
    counts: Vec<Count>,
}

#[derive(Clone, Copy, Default)]
struct Count {
    second: u64,
    steps: u64,
}

impl StepLimit {
    pub(super) fn new(nodes: usize) -> Self {
        Self { counts: vec![Count::default(); nodes] }
    }

    /// Counts a step of a node, after the clients have invoked this many operations.
    ///
    /// # Errors
    /// The limit that the node has exceeded.
    pub(super) fn count(&mut self, node: usize, now: Micros, operations: usize) -> Result<(), u64> {
        let limit = BASE_STEPS + STEPS_PER_NODE * self.counts.len() as u64 + STEPS_PER_OPERATION * operations as u64;
        let count = &mut self.counts[node];
        if count.second != now / SECOND {
            *count = Count { second: now / SECOND, steps: 0 };
        }

        count.steps += 1;
        if count.steps > limit { Err(limit) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Program, Sim};
    use super::*;
    use crate::bench::Bench;
    use crate::judge::judge;
    use crate::judgement::Validity;
    use crate::settings::Settings;

    /// How many of 150,000 steps of one of two nodes are within the limit.
    fn allowed_steps(apart_us: Micros, operations: usize) -> usize {
        let mut limit = StepLimit::new(2);
        (0..150_000).map(|step| limit.count(1, step * apart_us, operations)).take_while(Result::is_ok).count()
    }

    #[test]
    fn limit_applies_per_virtual_second_and_grows_with_the_load() {
        assert_eq!(allowed_steps(0, 0), 110_000);
        assert_eq!(allowed_steps(1, 0), 110_000, "a timer that is always due advances the time by 1 µs");
        assert_eq!(allowed_steps(10, 0), 150_000);
        assert_eq!(allowed_steps(0, 1_000), 120_000);
    }

    #[test]
    fn run_ends_at_the_limit_and_is_invalid() {
        let settings = Settings { nodes: 2, concurrency: 2, ..Settings::default() };
        let mut sim = Sim::new(Bench::new(settings), &Program::default(), crate::sim::Tombstones::Kept).unwrap();
        sim.step_limit.counts[1].steps = 2 * BASE_STEPS;

        sim.run();
        let done = sim.finish();

        let judgement = judge(&done.settings, &done.history, &done.trace);
        assert_eq!(judgement.validity, Validity::Invalid, "{:#?}", judgement.findings);
        assert!(judgement.findings[0].message().contains("steps in one virtual second"), "{:#?}", judgement.findings);
        assert!(done.trace.end_us < SECOND);
    }
}
