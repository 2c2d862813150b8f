//! Detects scheduling delays of the lab itself. Nodes are not blamed for slow replies while the lab was delayed.

use super::Found;
use super::view::View;
use super::words::{millis, seconds};
use crate::settings::{Micros, SECOND};

/// Warn if the lab ran at least this late.
const WARN_DELAY_US: Micros = SECOND / 4;
/// If the lab ran at least this late, timing findings do not make a run invalid.
const STALL_US: Micros = SECOND;

pub(crate) fn check(view: &View<'_>) -> Found {
    let mut found = Found::default();
    let late = view.trace.lateness;
    if late.worst_us >= WARN_DELAY_US {
        found.warn(format!(
            "The machine was overloaded or suspended: the lab itself ran up to {:.0} ms late ({}; {:.1} s in \
             total). This, and not the nodes, may have caused slow replies and timeouts.",
            millis(late.worst_us),
            view.time(late.at_us),
            seconds(late.sum_us)
        ));
    }
    found
}

/// Whether the machine stalled for so long that timing findings prove nothing.
pub(crate) fn was_stalled(view: &View<'_>) -> bool {
    view.trace.lateness.worst_us >= STALL_US
}

#[cfg(test)]
mod tests {
    use crate::check::testing::Run;
    use crate::settings::Workload;
    use crate::trace::Lateness;

    #[test]
    fn late_lab_produces_a_warning() {
        let mut run = Run::new(Workload::Broadcast, 1);
        run.trace.lateness = Lateness { worst_us: 249_000, at_us: 5_000_000, sum_us: 300_000 };
        run.is_silent("machine");
        run.trace.lateness.worst_us = 1_300_000;
        run.warns("machine", &["up to 1300 ms late", "0.3 s in total"]);
    }
}
