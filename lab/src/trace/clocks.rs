//! Computes how far apart the wall clocks of a run have been.

use std::collections::BTreeMap;

use super::{FaultChange, Trace};
use crate::settings::{ClockChange, Micros, Settings};

/// A node does not follow a timestamp that is further ahead of its clock, and returns to its clock from such a lead.
const MAX_AHEAD_US: f64 = 60e6;

/// A node's wall clock at its last change.
struct Clock {
    changed_us: Micros,
    error_us: f64,
    rate: f64,
}

impl Clock {
    fn initial(error_us: i64) -> Self {
        Self { changed_us: 0, error_us: error_us as f64, rate: 1.0 }
    }
}

impl Trace {
    /// Whether the clocks have been too far apart for timestamps to keep increasing.
    pub(crate) fn has_far_clocks(&self, settings: &Settings) -> bool {
        settings.has_far_clocks() || self.clock_spread_us(settings) > MAX_AHEAD_US
    }

    /// The most that a clock has been ahead, plus the most that one has been behind. It can be the same clock.
    pub(crate) fn clock_spread_us(&self, settings: &Settings) -> f64 {
        let mut clocks: BTreeMap<usize, Clock> =
            settings.clocks_us.iter().map(|&(node, us)| (node, Clock::initial(us))).collect();

        // An error is linear between two changes, so its extremes are directly before and after them.
        let mut errors: Vec<f64> = clocks.values().map(|clock| clock.error_us).collect();
        for event in &self.faults {
            let FaultChange::Clock { node, change } = event.what else { continue };
            let clock = clocks.entry(node).or_insert(Clock::initial(0));
            clock.error_us += (clock.rate - 1.0) * (event.at_us - clock.changed_us) as f64;
            clock.changed_us = event.at_us;
            errors.push(clock.error_us);

            match change {
                ClockChange::Jump(us) => clock.error_us += us as f64,
                ClockChange::Rate(rate) => clock.rate = rate,
                ClockChange::Right => {
                    clock.error_us = 0.0;
                    clock.rate = 1.0;
                }
            }
            errors.push(clock.error_us);
        }

        let ahead_us = errors.iter().copied().fold(0.0, f64::max);
        let behind_us = errors.iter().copied().fold(0.0, f64::min);
        ahead_us - behind_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::SECOND;
    use crate::trace::FaultEvent;

    #[test]
    fn errors_in_opposite_directions_add_up() {
        let are_far = |changes: &[(u64, usize, ClockChange)]| {
            let event = |&(second, node, change): &(u64, usize, ClockChange)| FaultEvent {
                at_us: second * SECOND,
                what: FaultChange::Clock { node, change },
                label: String::new(),
            };
            Trace { faults: changes.iter().map(event).collect(), ..Trace::default() }
                .has_far_clocks(&Settings::default())
        };
        let jump = |seconds: i64| ClockChange::Jump(seconds * 1_000_000);
        assert!(!are_far(&[(1, 0, jump(50)), (2, 0, ClockChange::Right), (3, 0, jump(50)), (4, 1, jump(-10))]));
        assert!(are_far(&[(1, 0, jump(40)), (2, 0, ClockChange::Right), (3, 0, jump(-40))]));
        assert!(are_far(&[(1, 0, jump(40)), (2, 1, ClockChange::Rate(0.0)), (30, 1, ClockChange::Right)]));
    }
}
