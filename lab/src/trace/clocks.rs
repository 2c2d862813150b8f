//! Tells whether the wall clocks of a run have been too far apart for timestamps to keep increasing.

use std::collections::BTreeMap;

use super::{FaultChange, Trace};
use crate::settings::{ClockChange, Settings};

/// A node does not follow a timestamp that is further ahead of its clock, and returns to its clock from such a lead.
const MAX_AHEAD_US: f64 = 60e6;

impl Trace {
    /// Whether one clock has been ahead and one behind, by more than nodes tolerate in sum. It can be the same clock.
    pub(crate) fn has_far_clocks(&self, settings: &Settings) -> bool {
        // For each node: its error at its last change, the time of that change, and its rate since.
        let mut clocks: BTreeMap<usize, (f64, u64, f64)> =
            settings.clocks_us.iter().map(|&(node, us)| (node, (us as f64, 0, 1.0))).collect();
        let mut errors: Vec<f64> = clocks.values().map(|(error_us, ..)| *error_us).collect();
        for event in &self.faults {
            let FaultChange::Clock { node, change } = event.what else { continue };
            let (error_us, since_us, rate) = clocks.entry(node).or_insert((0.0, 0, 1.0));
            *error_us += (*rate - 1.0) * (event.at_us - std::mem::replace(since_us, event.at_us)) as f64;
            errors.push(*error_us);
            match change {
                ClockChange::Jump(us) => *error_us += us as f64,
                ClockChange::Rate(new) => *rate = new,
                ClockChange::Right => (*error_us, *rate) = (0.0, 1.0),
            }
            errors.push(*error_us);
        }
        let [ahead_us, behind_us] = [f64::max, f64::min].map(|extreme| errors.iter().copied().fold(0.0, extreme));
        settings.has_far_clocks() || ahead_us - behind_us > MAX_AHEAD_US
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
