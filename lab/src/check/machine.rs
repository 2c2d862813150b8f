//! Checks that the lab itself ran on time. Nodes are not blamed for slow replies while the lab was delayed, unless
//! their own flood delayed it.
//!
//! Maelstrom does not check this. The finding is only a warning, but can make a failed challenge "not judged".

use super::Found;
use super::flood::Flood;
use super::view::View;
use super::words::{millis, seconds};
use crate::diagnostic::Maelstrom;
use crate::settings::{Micros, SECOND};
use crate::trace::Trace;

/// Warn if the lab ran at least this late.
const WARN_DELAY_US: Micros = SECOND / 4;
/// If the lab ran at least this late, timing findings do not make a run invalid.
const STALL_US: Micros = SECOND;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let late = view.trace.lateness;
    if was_late(view.trace) && Flood::of(view.settings, view.history, view.trace).is_none() {
        let symptom = format!(
            "The machine was overloaded or suspended: the lab itself ran up to {:.0} ms late ({}; {:.1} s in total). \
             This, and not the nodes, may have caused slow replies and timeouts.",
            millis(late.worst_us),
            view.time(late.at_us),
            seconds(late.sum_us)
        );
        let warning = found.warn("overloaded", symptom);
        warning.maelstrom = Maelstrom::Unrelated;
    }
    found
}

/// Whether the lab ran so late that it may have caused slow replies and timeouts.
pub(super) fn was_late(trace: &Trace) -> bool {
    let late = trace.lateness;
    // Many short delays count too, if they add up to a tenth of the run.
    late.worst_us >= WARN_DELAY_US || late.sum_us >= STALL_US.max(trace.end_us / 10)
}

/// Whether the machine stalled for so long that timing findings prove nothing.
pub(crate) fn was_stalled(trace: &Trace) -> bool {
    trace.lateness.worst_us >= STALL_US
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::settings::Workload;
    use crate::trace::{Lateness, Violation};

    #[test]
    fn late_lab_produces_a_warning() {
        let mut run = Run::new(Workload::Broadcast, 1);
        // This delay is just below the 250 ms from which the checker warns.
        run.trace.lateness = Lateness { worst_us: 249_000, at_us: 5_000_000, sum_us: 300_000 };
        run.is_silent("machine");

        run.trace.lateness.worst_us = 1_300_000;
        run.warns("machine", &["up to 1300 ms late", "0.3 s in total"]);
        assert_eq!(run.diagnostic("machine").scope(), None, "the warning is not about the node");
    }

    #[test]
    fn many_short_delays_are_reported_even_beside_a_silent_node() {
        let mut run = Run::new(Workload::Broadcast, 1);
        run.trace.lateness = Lateness { worst_us: 90_000, at_us: 0, sum_us: 5_000_000 };
        run.complain(100, 0, Violation::Silent, "no reply");
        assert!(!run.findings("machine")[0].follows);
    }
}
